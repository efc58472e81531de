//! Checks on the machines of joining hosts: installation, processes, disks, limits and clock. See also the
//! modules `certificates` and `network`.

use std::path::Path;

use jiff::SignedDuration;

use super::clones::ClonedHost;
use super::subjects::{Joining, comma_separated, joining_machines, lacks_unit};
use super::{Cause, Check, InRepair, Input, PAGE, Problem, Severities, When};
use crate::assess::disks::node_of;
use crate::assess::{Context, Retry, Severity};
use crate::fact::Fact;
use crate::host_facts::{
    ClockOffset, DirectoryUse, InstallMethod, Installed, MODE_FILE, Machine, Owner, PROGRAM, UNIT,
};
use crate::start_command::compose;
use crate::topology::{HostName, NodeClass};
use crate::words;

/// The smallest `size=` that kwbase accepts for a store (`MinimumStoreSize`, base/store_spec.go). It does not
/// check the disk itself.
pub(super) const MIN_STORE_BYTES: u64 = 640 << 20;
/// The number of open files that kwbase requires, as (per store, for connections). `FILES_RECOMMENDED` is
/// what it recommends (server/config_unix.go, storage/rocksdb.go).
const FILES_REQUIRED: (u64, u64) = (1_700, 256);
const FILES_RECOMMENDED: (u64, u64) = (10_000, 5_000);
/// The value of `vm.max_map_count` that KWDB's service sets (kaiwudb_install/utils/kaiwudb_install.sh).
const MAX_MAP_COUNT: u64 = 10_000_000;

impl Joining<'_> {
    /// Returns `true` if the installer's record describes the new node, and not another node on the same
    /// machine.
    fn is_installed_as(&self, installed: &Installed) -> bool {
        let bare = installed.method == InstallMethod::Bare && !self.machine.inside;
        let has_its_program =
            bare && self.machine.program.starts_with(&format!("{}/", installed.place.trim_end_matches('/')));
        has_its_program || self.facts.has_store(&installed.data_root) || self.machine.inside
    }

    fn own_installation(&self) -> Option<&Installed> {
        self.machine.installed.known()?.as_ref().filter(|i| self.is_installed_as(i))
    }

    fn retry_when_changed(&self, what: &str) -> Retry {
        Retry::WhenFactChanges(format!("{what} of host {}", self.host))
    }
}

pub(super) fn member_machines<'a>(cx: &Context<'a>) -> Vec<(&'a HostName, &'a Machine)> {
    let mut found: Vec<(&HostName, &Machine)> = Vec::new();
    for node in cx.obs.of_class(NodeClass::Member) {
        if let Some(host) = cx.hosts.host_of(node)
            && let Some(machine) = cx.host_facts(host).and_then(|facts| facts.machine.as_deref())
            && !found.iter().any(|(name, _)| *name == host)
        {
            found.push((host, machine));
        }
    }
    found
}

pub(super) const HOST_INSTALLED: Check = Check {
    name: "host-installed",
    what: "commands run the way KWDB is installed on a new host: bare or in a container",
    source: "/etc/kaiwudb/info/MODE, line 1 (kaiwudb_install.sh)",
    severities: Severities::for_joins(Severity::Warn),
    inputs: &[Input::Cluster, Input::Hosts],
    run: check_install_method,
    ..Check::DEFAULT
};

/// Finds new hosts whose commands run outside a container although KWDB is installed in one, or the reverse.
fn check_install_method(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    // For deploy.sh hosts, the inspection already compares the installation with the configuration.
    for new in joining_machines(cx).into_iter().filter(|new| new.facts.script.is_none()) {
        let Some(installed) = new.own_installation() else { continue };
        let commands_enter_container = new.machine.inside;
        let has_containers_program = new.machine.program == compose::PROGRAM;
        let (installed_where, runs) = match (installed.method, commands_enter_container) {
            (InstallMethod::Container, false) if !has_containers_program => {
                ("in a container", "outside of it")
            }
            (InstallMethod::Bare, true) => ("bare", "behind a prefix"),
            _ => continue,
        };
        found.push(
            Problem::new(format!(
                "KWDB is installed {installed_where} on host {}, and its commands run {runs}",
                new.host
            ))
            .evidence([format!("{MODE_FILE}: {}, {}", installed.method, installed.place)])
            .cure("give the host the program and the exec_prefix that fit its installation"),
        );
    }
    found
}

pub(super) const HOST_MODE: Check = Check {
    name: "host-mode",
    what: "KWDB is installed on a new host for the cluster's start mode and security",
    source: "/etc/kaiwudb/info/MODE, lines 2 and 8 (kaiwudb_install.sh)",
    severities: Severities::for_joins(Severity::Refuse),
    repair: InRepair::Refuses(Cause::Failure),
    inputs: &[Input::Cluster, Input::Hosts],
    when: &[When::Plan, When::Start, When::Installed],
    run: check_installed_modes,
    ..Check::DEFAULT
};

fn check_installed_modes(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for new in joining_machines(cx) {
        let host = new.host;
        // The installer's file matters only if the host uses the kwbase at the installer's path.
        if let Fact::Unknown(why) = &new.machine.installed
            && new.machine.program == PROGRAM
        {
            let what = format!("how KWDB was installed on host {host} ({MODE_FILE})");
            found.push(Problem::unknown(&what, why).retry(new.retry_when_changed("MODE file")));
        }

        let Some(installed) = new.own_installation() else { continue };
        if let Fact::Known(mode) = &cx.mode
            && installed.start_mode != *mode
        {
            let was = &installed.start_mode;
            found.push(
                Problem::new(format!("host {host} is installed for {was}, the cluster runs with {mode}"))
                    .evidence([format!("{MODE_FILE}, line 2")])
                    .cure(format!(
                        "install KWDB on host {host} with the cluster's method, and start nothing there"
                    ))
                    .retry(new.retry_when_changed("MODE file")),
            );
        }

        if installed.secure() != new.facts.secure {
            let word = |secure| if secure { "secure" } else { "insecure" };
            found.push(
                Problem::new(format!(
                    "host {host} is installed {}, but configured as {}",
                    word(installed.secure()),
                    word(new.facts.secure)
                ))
                .evidence([format!("{MODE_FILE}, line 8: {}", installed.security)])
                .cure("install the host as the cluster runs: a node with the other security mode never joins")
                .retry(new.retry_when_changed("MODE file")),
            );
        }
    }
    found
}

pub(super) const HOST_NOT_RUNNING: Check = Check {
    name: "host-not-running",
    what: "no node, `kaiwudb` service or KWDB container runs on a new host",
    source: PAGE,
    severities: Severities::for_joins(Severity::Refuse),
    repair: InRepair::Refuses(Cause::WrongTarget),
    inputs: &[Input::Cluster, Input::Hosts],
    when: &[When::Plan, When::Start, When::Installed],
    run: check_not_running,
    ..Check::DEFAULT
};

fn check_not_running(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for new in joining_machines(cx) {
        let mut lines = describe_node_processes(new);
        lines.extend(describe_running_unit(new));
        lines.extend(describe_running_container(new));
        if lines.is_empty() {
            continue;
        }

        let mut message = format!("KWDB is already running on host {}", new.host);
        let cure = if let Some(clone) = ClonedHost::find(cx, new.facts) {
            message.push_str(&format!(": it is {}", clone.describe()));
            clone.cure()
        } else if let Some(node) = new.facts.stores.iter().find_map(|store| node_of(cx.obs, store)) {
            format!("that is {} of this cluster: leave it alone, and name another host", node.id)
        } else {
            "check which cluster it belongs to; stop it only if it has none, and otherwise name another host"
                .to_owned()
        };
        found.push(
            Problem::new(message).evidence(lines).cure(cure).retry(new.retry_when_changed("processes")),
        );
    }
    found
}

fn describe_node_processes(new: Joining<'_>) -> Vec<String> {
    let processes = new.machine.processes.known().map_or(&[][..], Vec::as_slice);
    let mut lines = Vec::new();
    for process in processes.iter().filter(|process| new.facts.runs_as(process)) {
        lines.push(format!(
            "process {} of {}: kwbase {} --store={}",
            process.pid,
            process.user,
            process.start_mode,
            process.stores.join(",")
        ));
    }

    // A node that is missing from the process list, because it was started in another way, still holds
    // its store's lock.
    for user in new.facts.users.known().into_iter().flatten() {
        if user.is_node() && !processes.iter().any(|process| process.pid == user.pid) {
            lines.push(user.to_string());
        }
    }
    lines
}

fn describe_running_unit(new: Joining<'_>) -> Option<String> {
    let machine = new.machine;
    let Fact::Known(Some(unit)) = &machine.unit else { return None };
    // The machine's unit does not matter if commands run inside a container.
    if machine.inside || !unit.is_up() {
        return None;
    }

    // The unit may run another node, with different stores.
    let mut processes = machine.processes.known().into_iter().flatten();
    let main = processes.find(|process| Some(process.pid) == unit.main_pid);
    if main.is_some_and(|process| !new.facts.runs_as(process)) {
        return None;
    }
    Some(format!("{} is {}", machine.unit_name(), unit.active))
}

fn describe_running_container(new: Joining<'_>) -> Option<String> {
    let machine = new.machine;
    let Fact::Known(Some(container)) = &machine.container else { return None };
    if !container.is_up() {
        return None;
    }

    // A container that is configured as the owner always belongs to this host, however commands reach it.
    if let Owner::Container { name, .. } = &machine.owner {
        return Some(format!("container {name} of {} is {}", container.image, container.state));
    }

    // Otherwise it is the installer's container. Ignore it if it has another store, or if our commands run
    // inside a container.
    let installed = machine.installed.known().and_then(Option::as_ref);
    let has_other_store = installed.is_some_and(|installed| !new.facts.has_store(&installed.data_root));
    if machine.inside || has_other_store {
        return None;
    }
    Some(format!("the container of {} is {}", container.image, container.state))
}

pub(super) const HOST_WRITABLE: Check = Check {
    name: "host-writable",
    what: "the node's user can write in the store directories and in that of `output_file`",
    source: "a node makes its store at the first start",
    severities: Severities::for_joins(Severity::Refuse),
    repair: InRepair::Refuses(Cause::Failure),
    inputs: &[Input::Cluster, Input::Hosts],
    when: &[When::Plan, When::Start, When::Installed],
    run: check_writable,
    ..Check::DEFAULT
};

fn check_writable(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for new in joining_machines(cx) {
        if let Some(fault) = &new.machine.output_fault {
            let message = format!("the output of the start on host {} cannot be written: {fault}", new.host);
            let cure = "set output_file for the host to a file that its user can create, outside the stores";
            found.push(
                Problem::new(message).cure(cure).retry(new.retry_when_changed("directory of output_file")),
            );
        }
        found.extend(unwritable_stores_problem(new));
    }
    found
}

fn unwritable_stores_problem(new: Joining<'_>) -> Option<Problem> {
    let machine = new.machine;
    let service_user = if new.facts.by_service { Some(machine.service_user()?) } else { None };

    let mut lines = Vec::new();
    for store in machine.writable.iter().filter(|dir| new.facts.has_store(&dir.directory)) {
        let is_unwritable = match service_user {
            Some(_) if is_made_by_systemd(new, &store.directory) => false,
            // Write access was not tested for the user of a service. Use the permission bits instead.
            Some(user) => store.rights.as_ref().is_some_and(|rights| rights.shut_out(user)),
            None => store.writable == Fact::Known(false),
        };
        if is_unwritable {
            let rights = store.rights.as_ref().map(|rights| format!(": {rights}")).unwrap_or_default();
            lines.push(format!("{}{rights}", store.directory));
        }
    }
    if lines.is_empty() {
        return None;
    }

    let who = match service_user {
        Some(user) => format!("{user}, as whom {} runs", machine.unit_name()),
        None => machine.user.to_string(),
    };
    let message = format!("the store directories of host {} are not writable by {who}", new.host);
    let cure = "make the directory and give it to the user that runs kwbase, or run as another user";
    Some(Problem::new(message).evidence(lines).cure(cure).retry(new.retry_when_changed("writable")))
}

pub(super) const HOST_DISK_FULL: Check = Check {
    name: "host-disk-full",
    what: "a new host has 640 MiB free for each store",
    source: "MinimumStoreSize (base/store_spec.go)",
    severities: Severities::for_joins(Severity::Refuse),
    repair: InRepair::Refuses(Cause::Failure),
    inputs: &[Input::Cluster, Input::Hosts],
    when: &[When::Plan, When::Start, When::Installed],
    run: find_full_disks,
    ..Check::DEFAULT
};

fn find_full_disks(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for new in joining_machines(cx) {
        for file_system in new.machine.file_systems.iter().filter(|f| f.purpose != DirectoryUse::External) {
            let Fact::Known(space) = &file_system.space else { continue };
            if space.free < MIN_STORE_BYTES {
                found.push(
                    Problem::new(format!(
                        "{} of host {} has {} free, less than KWDB's smallest store ({})",
                        file_system.directory,
                        new.host,
                        words::size(space.free),
                        words::size(MIN_STORE_BYTES)
                    ))
                    .evidence([format!("{} on {}, {}", space.source, space.mount, words::size(space.size))])
                    .cure("free disk space, or name a directory of another file system")
                    .retry(new.retry_when_changed("disk")),
                );
            }
        }
    }
    found
}

pub(super) const HOST_DISK_SMALL: Check = Check {
    name: "host-disk-small",
    what: "a new host's disk is not much smaller than the members' (`min_disk_percent`)",
    source: "the allocator counts replicas, not bytes",
    severities: Severities::for_joins(Severity::Warn),
    inputs: &[Input::Cluster, Input::Hosts],
    run: find_small_disks,
    ..Check::DEFAULT
};

fn find_small_disks(cx: &Context<'_>) -> Vec<Problem> {
    let members = cx.obs.of_class(NodeClass::Member);
    let mut sizes: Vec<u64> =
        members.flat_map(|n| cx.disks().of_stores(n)).filter_map(|(_, disk)| Some(disk?.size)).collect();
    sizes.sort_unstable();
    let Some(median) = sizes.get(sizes.len() / 2).copied().filter(|m| *m > 0) else { return Vec::new() };
    let wanted = u128::from(median) * u128::from(cx.policy.min_disk_percent) / 100;

    let mut found = Vec::new();
    for new in joining_machines(cx) {
        for file_system in new.machine.file_systems.iter().filter(|f| f.purpose == DirectoryUse::Store) {
            let Fact::Known(space) = &file_system.space else { continue };
            if u128::from(space.size) < wanted {
                found.push(
                    Problem::new(format!(
                        "store {} of host {} is on {} of disk, less than {} % of the median store of the \
                         members ({})",
                        file_system.directory,
                        new.host,
                        words::size(space.size),
                        cx.policy.min_disk_percent,
                        words::size(median)
                    ))
                    .cure(
                        "give the node a disk like those of the others: it gets as many replicas as they \
                         have",
                    ),
                );
            }
        }
    }
    found
}

/// Returns the number of open files that a host needs: `each` for every store, plus `more`.
fn open_files_needed(new: &Joining<'_>, (each, more): (u64, u64)) -> u64 {
    let stores = u64::try_from(new.facts.stores.len()).unwrap_or(u64::MAX);
    stores.saturating_mul(each).saturating_add(more)
}

fn open_files_limit_below(new: &Joining<'_>, wanted: u64) -> Option<u64> {
    let limit = if new.facts.by_service {
        new.facts.setup.open_files.as_ref()
    } else {
        new.machine.limits.open_files.known()
    };
    limit?.hard.filter(|hard| *hard < wanted)
}

pub(super) const HOST_OPEN_FILES: Check = Check {
    name: "host-open-files",
    what: "a new host allows enough open files: 1700 for each store, and 256",
    source: "server/config_unix.go",
    severities: Severities::for_joins(Severity::Refuse),
    repair: InRepair::Refuses(Cause::Failure),
    inputs: &[Input::Cluster, Input::Hosts],
    when: &[When::Plan, When::Start, When::Installed],
    run: check_open_files,
    ..Check::DEFAULT
};

/// Only the hard limit counts, because kwbase raises its soft limit up to it (observed on V3.2.1).
fn check_open_files(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for new in joining_machines(cx).into_iter().filter(|new| !new.facts.by_service) {
        let least = open_files_needed(&new, FILES_REQUIRED);
        let Some(hard) = open_files_limit_below(&new, least) else { continue };

        let host = new.host;
        let message = format!(
            "a session on host {host} may open {hard} files, and kwbase does not start below {least}"
        );
        let cure = format!(
            "raise the hard limit of open files (nofile) for the user that runs kwbase, or start the node \
             with {UNIT}, which sets it"
        );
        found.push(Problem::new(message).cure(cure).retry(new.retry_when_changed("limit of open files")));
    }
    found
}

pub(super) const HOST_LIMITS: Check = Check {
    name: "host-limits",
    what: "open files, locked memory and `vm.max_map_count` are as in KWDB's service",
    source: "server/config_unix.go; kaiwudb.service (kaiwudb_install.sh)",
    severities: Severities::for_joins(Severity::Warn),
    inputs: &[Input::Cluster, Input::Hosts],
    when: &[When::Plan, When::Start, When::Installed],
    run: check_limits,
    ..Check::DEFAULT
};

fn check_limits(cx: &Context<'_>) -> Vec<Problem> {
    // Hosts often have the same limits, so report those together.
    let mut groups: Vec<(Vec<String>, Vec<&HostName>)> = Vec::new();
    // Skip deploy.sh hosts: the installed service sets all three limits at every start.
    for new in
        joining_machines(cx).into_iter().filter(|new| new.facts.script.is_none() && !lacks_unit(new.facts))
    {
        let lines = describe_low_limits(&new);
        if lines.is_empty() {
            continue;
        }
        match groups.iter_mut().find(|(others, _)| *others == lines) {
            Some((_, hosts)) => hosts.push(new.host),
            None => groups.push((lines, vec![new.host])),
        }
    }

    let mut found = Vec::new();
    for (lines, hosts) in groups {
        let which = if hosts.len() == 1 { "host" } else { "hosts" };
        let hosts = comma_separated(hosts);
        let message = format!("limits of {which} {hosts} are lower than KWDB's service sets them");
        let cure = format!(
            "raise them in the node's unit, or for the user that runs kwbase; the installer's {UNIT} sets \
             them"
        );
        found.push(Problem::new(message).evidence(lines).cure(cure));
    }
    found
}

/// Returns a line for each limit of a new host that is lower than KWDB wants: open files, locked memory and
/// memory maps. If a service starts the node, its limits count instead of the login's.
fn describe_low_limits(new: &Joining<'_>) -> Vec<String> {
    let limits = &new.machine.limits;
    let setup = &new.facts.setup;
    let by_service = new.facts.by_service;
    let mut lines = Vec::new();

    // A simulated node needs none of these. A unit is still checked, because it would run a real one too.
    if setup.is_simulated && !by_service {
        return lines;
    }

    let recommended = open_files_needed(new, FILES_RECOMMENDED);
    // The check `host-open-files` reports a login whose limit is below even the minimum.
    if let Some(hard) = open_files_limit_below(new, recommended)
        && (by_service || hard >= open_files_needed(new, FILES_REQUIRED))
    {
        lines.push(format!("open files: {hard}; kwbase recommends {recommended}"));
    }

    let locked_memory = if by_service { setup.locked_memory.as_ref() } else { limits.locked_memory.known() };
    if let Some(hard) = locked_memory.and_then(|limit| limit.hard) {
        lines.push(format!("locked memory: {hard} bytes; KWDB's service has no limit"));
    }

    let service_sets_map_count = by_service && setup.sets_map_count;
    if let Fact::Known(maps) = &limits.max_map_count
        && *maps < MAX_MAP_COUNT
        && !service_sets_map_count
    {
        lines.push(format!("vm.max_map_count: {maps}; KWDB's service sets {MAX_MAP_COUNT}"));
    }
    lines
}

fn milliseconds(distance: jiff::SignedDuration) -> String {
    format!("{} ms", distance.as_millis())
}

/// A new host whose clock is known to differ from other clocks by more than the allowed skew.
struct Skewed<'a> {
    host: &'a HostName,
    /// One line for each clock that is too far from the host's.
    far: Vec<String>,
    /// The number of clocks that it was compared with.
    others: usize,
    /// `true` if a node would shut down on this host, because its clock is too far from those of more than
    /// half of the members.
    ends_itself: bool,
}

/// Returns the new hosts whose clock is too far from a member's, even allowing for the error of measurement.
fn skewed_hosts<'a>(cx: &Context<'a>) -> Vec<Skewed<'a>> {
    let max_skew = cx.policy.max_clock_skew;
    let peers: Vec<(String, ClockOffset)> = member_machines(cx)
        .into_iter()
        .filter_map(|(host, machine)| Some((format!("host {host}"), *machine.clock.known()?)))
        .collect();

    let mut found = Vec::new();
    for new in joining_machines(cx) {
        let Fact::Known(new_clock) = &new.machine.clock else { continue };
        // The operator's clock does not matter to the cluster. Use it only if no member's clock is known.
        let operator = [("the operator's machine".to_owned(), ClockOffset::OPERATOR)];
        let others = if peers.is_empty() { &operator[..] } else { &peers[..] };
        let mut far = Vec::new();
        for (name, other_clock) in others {
            let least_skew = new_clock.surely_from(*other_clock);
            if least_skew > max_skew {
                far.push(format!("{} from {name}, or more", milliseconds(least_skew)));
            }
        }

        if !far.is_empty() {
            let members = cx.obs.of_class(NodeClass::Member).count();
            // A node shuts itself down if its clock is too far from those of more than half of the members.
            let ends_itself = !peers.is_empty() && far.len() * 2 > members;
            found.push(Skewed { host: new.host, far, others: others.len(), ends_itself });
        }
    }
    found
}

fn clock_problem(cx: &Context<'_>, skewed: Skewed<'_>) -> Problem {
    let message = format!(
        "the clock of host {} differs by more than {} from {} of {} others",
        skewed.host,
        milliseconds(cx.policy.max_clock_skew),
        skewed.far.len(),
        skewed.others
    );
    Problem::new(message)
        .evidence(skewed.far)
        .cure(
            "set up time synchronisation (chrony, ntp): a node shuts down if its clock differs from half \
             of the others by 80 % of the maximum offset (500 ms)",
        )
        .retry(Retry::WhenFactChanges(format!("the clock of host {}", skewed.host)))
}

pub(super) const HOST_CLOCK_UNCLEAR: Check = Check {
    name: "host-clock-unclear",
    what: "the link is fast enough to judge a new host's clock",
    source: "a measurement is only as exact as its round trips",
    severities: Severities::for_joins(Severity::Warn),
    inputs: &[Input::Cluster, Input::Hosts],
    run: find_unjudged_clocks,
    ..Check::DEFAULT
};

/// Over a slow link, the error of the measurement can hide a skew that ends the node.
fn find_unjudged_clocks(cx: &Context<'_>) -> Vec<Problem> {
    const LARGEST_HIDDEN_SKEW: SignedDuration = SignedDuration::from_secs(1);

    let skewed = skewed_hosts(cx);
    let members = member_machines(cx);
    let mut found = Vec::new();
    for new in joining_machines(cx).into_iter().filter(|new| skewed.iter().all(|far| far.host != new.host)) {
        let Fact::Known(own) = &new.machine.clock else { continue };
        let others = members.iter().filter_map(|(_, machine)| machine.clock.known());
        let Some(most) = others.map(|other| own.at_most_from(*other)).min() else { continue };

        if most > LARGEST_HIDDEN_SKEW.max(cx.policy.max_clock_skew) {
            let message = format!(
                "the clock of host {} could not be judged over this link: it may differ from the members' by up to {}",
                new.host,
                milliseconds(most)
            );
            let cure = "check there that it is synchronized, with timedatectl or chronyc tracking";
            found.push(Problem::new(message).cure(cure));
        }
    }
    found
}

pub(super) const HOST_CLOCK: Check = Check {
    name: "host-clock",
    what: "a new host's clock agrees with those of the members' hosts",
    source: "nodes end themselves at 80 % of --max-offset (500 ms)",
    severities: Severities::for_joins(Severity::Warn),
    inputs: &[Input::Cluster, Input::Hosts],
    run: find_mild_clock_skew,
    ..Check::DEFAULT
};

fn find_mild_clock_skew(cx: &Context<'_>) -> Vec<Problem> {
    skewed_hosts(cx).into_iter().filter(|s| !s.ends_itself).map(|s| clock_problem(cx, s)).collect()
}

pub(super) const HOST_CLOCK_FAR: Check = Check {
    name: "host-clock-far",
    what: "a new host's clock is within `max_clock_skew` of the members'",
    source: "nodes end themselves at 80 % of --max-offset (500 ms)",
    severities: Severities::for_joins(Severity::Refuse),
    repair: InRepair::Refuses(Cause::Harm),
    inputs: &[Input::Cluster, Input::Hosts],
    when: &[When::Plan, When::Start, When::Installed],
    run: find_fatal_clock_skew,
    ..Check::DEFAULT
};

fn find_fatal_clock_skew(cx: &Context<'_>) -> Vec<Problem> {
    skewed_hosts(cx).into_iter().filter(|s| s.ends_itself).map(|s| clock_problem(cx, s)).collect()
}

pub(super) const HOST_LEFTOVERS: Check = Check {
    name: "host-leftovers",
    what: "no host has leftover private keys or temporary certificates",
    source: "/tmp/kaiwudb_certs, kaiwudb_certs.tar.gz (KWDB pages); <certs_dir>.new-*, .gone-*, \
             kwdb-scale-* (ours)",
    severities: Severities::for_changes(Severity::Warn),
    inputs: &[Input::Cluster, Input::Hosts],
    run: find_leftovers,
    ..Check::DEFAULT
};

fn find_leftovers(cx: &Context<'_>) -> Vec<Problem> {
    let mut lines = Vec::new();
    for (host, facts) in &cx.obs.hosts {
        let machine = facts.known().and_then(|f| f.machine.as_deref());
        for left in machine.and_then(|m| m.leftovers.known()).into_iter().flatten() {
            let what = if left.path.ends_with("/before-join") {
                ", saved by a running or interrupted deploy.sh join; an undo or the next join restores it"
            } else if left.is_temporary() {
                ", left by a running or interrupted operation; resuming it or the next operation removes it"
            } else {
                ""
            };
            lines.push(format!(
                "host {host}: {} (mode {:03o}, of {}{what})",
                left.path, left.mode, left.owner
            ));
        }
    }
    if lines.is_empty() {
        return Vec::new();
    }

    vec![
        Problem::new("hosts have leftover files that may contain private keys, including a CA's")
            .evidence(super::truncated_list(lines, cx.policy.list_ranges))
            .cure(
                "keep the CA's key in at least two safe places, and remove these files when no operation \
                 is running",
            ),
    ]
}

pub(super) const HOST_UNTOLD: Check = Check {
    name: "host-untold",
    what: "what could not be read on a new host",
    source: "unknown is never a pass",
    severities: Severities::for_joins(Severity::Info),
    inputs: &[Input::Cluster, Input::Hosts],
    run: report_unknown_facts,
    ..Check::DEFAULT
};

fn report_unknown_facts(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for host in &cx.change.add {
        let Some(Fact::Known(facts)) = cx.obs.hosts.get(host) else { continue };
        let mut lines = match &facts.machine {
            None => vec!["its machine was not inspected".to_owned()],
            Some(machine) => machine.unknowns(),
        };
        lines.extend(super::certificates::unknown_facts(cx, facts));
        lines.extend(super::script::unknown_facts(cx, host));
        lines.extend(super::network::unknown_facts(cx, host));

        if !lines.is_empty() {
            found.push(
                Problem::new(format!("some facts about host {host} could not be read"))
                    .evidence(super::truncated_list(lines, cx.policy.list_ranges)),
            );
        }
    }
    found
}

/// Returns `true` if the store is in a `StateDirectory=` of the unit, which systemd creates for the unit's
/// user.
fn is_made_by_systemd(new: Joining<'_>, store: &str) -> bool {
    let Ok(relative) = Path::new(store).strip_prefix("/var/lib") else { return false };
    new.facts.setup.state_directories.iter().any(|directory| relative.starts_with(directory))
}

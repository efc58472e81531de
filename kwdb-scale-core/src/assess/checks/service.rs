//! Checks that a new node survives a logout and a reboot, and that the members can find each other
//! afterwards.

use super::authority::creates_certificates;
use super::subjects::{Joining, is_installed_by, joining_machines};
use super::{Cause, Check, InRepair, Input, Problem, Severities, When};
use crate::assess::{Context, Retry, Severity};
use crate::fact::Fact;
use crate::host_facts::logout::Logout;
use crate::host_facts::{HostFacts, Owner, StoreContent, UNIT, Unit, same_path};
use crate::observation::{HostMap, Observation};
use crate::topology::release::Defect;
use crate::topology::{Address, HostName, NodeClass};

/// Maximum number of `--join` addresses that KWDB's manual recommends.
const MAX_JOIN_ADDRESSES: usize = 5;

pub(super) fn running_unit(facts: &HostFacts) -> Option<&Unit> {
    let machine = facts.machine.as_deref()?;
    let unit = machine.unit.known()?.as_ref().filter(|unit| unit.is_up())?;
    let mut processes = machine.processes.known().into_iter().flatten();
    let is_main = processes.any(|process| Some(process.pid) == unit.main_pid && facts.runs_as(process));
    (matches!(machine.owner, Owner::Systemd { .. }) || is_main).then_some(unit)
}

fn member_units<'a>(hosts: &HostMap<'a>) -> impl Iterator<Item = (&'a HostName, &'a Unit)> {
    let obs = hosts.observation;
    obs.of_class(NodeClass::Member).filter_map(move |node| {
        let (host, facts) = obs.hosts.get_key_value(hosts.host_of(node)?)?;
        Some((host, running_unit(facts.known()?)?))
    })
}

fn is_enabled(unit: &Unit) -> bool {
    unit.enabled == "enabled"
}

/// Returns `true` if the plan enables the unit of the new node on `host`, which it does if a member's unit is
/// enabled.
pub(crate) fn enables_unit(hosts: &HostMap<'_>, host: &HostName) -> bool {
    let machine = hosts.observation.hosts.get(host).and_then(|facts| facts.known()?.machine.as_deref());
    machine.is_some_and(|machine| matches!(machine.owner, Owner::Systemd { .. }))
        && member_units(hosts).any(|(_, unit)| is_enabled(unit))
}

pub(super) const HOST_UNIT_DISABLED: Check = Check {
    name: "host-unit-disabled",
    what: "the cluster survives a reboot: a member's unit is enabled, and so a new one will be",
    source: "KWDB's installer enables no unit",
    severities: Severities::for_joins(Severity::Warn),
    inputs: &[Input::Cluster, Input::Hosts],
    run: find_disabled_units,
    ..Check::DEFAULT
};

/// Warns if no member's unit starts at boot. If the members have no units, warns of the disabled units of new
/// nodes instead.
fn find_disabled_units(cx: &Context<'_>) -> Vec<Problem> {
    let members: Vec<(&HostName, &Unit)> = member_units(&cx.hosts).collect();
    // If one member's unit is enabled, the plan enables those of the new nodes.
    if members.iter().any(|(_, unit)| is_enabled(unit)) {
        return Vec::new();
    }
    if !members.is_empty() {
        let hosts: Vec<&str> = members.iter().map(|(host, _)| host.as_str()).collect();
        let cure = format!(
            "run systemctl enable for the unit on {}, and plan again to have new units enabled too",
            hosts.join(", ")
        );
        return vec![
            Problem::new("no member's unit is enabled, so the cluster does not survive a reboot").cure(cure),
        ];
    }

    let mut found = Vec::new();
    for new in joining_machines(cx) {
        if new.facts.by_service
            && let Fact::Known(Some(unit)) = &new.machine.unit
            && unit.enabled == "disabled"
        {
            let host = new.host;
            let message = format!(
                "the unit that starts the node of host {host} is disabled, so the node would not \
                 start after a reboot"
            );
            found.push(Problem::new(message).cure("systemctl enable it there, unless that is wanted"));
        }
    }
    found
}

pub(super) const HOST_OWNER: Check = Check {
    name: "host-owner",
    what: "if units run the members, a new host has an `owner`; only a warning with `owner = \"quit\"`",
    source: "a node without a unit does not survive a reboot",
    severities: Severities::for_joins(Severity::Refuse),
    repair: InRepair::Warns,
    inputs: &[Input::Cluster, Input::Hosts, Input::Configuration],
    when: &[When::Plan, When::Start, When::Installed],
    run: check_has_service_manager,
    ..Check::DEFAULT
};

fn check_has_service_manager(cx: &Context<'_>) -> Vec<Problem> {
    let Some(config) = cx.configuration() else { return Vec::new() };
    let Some((member, _)) = member_units(&cx.hosts).next() else { return Vec::new() };

    let mut found = Vec::new();
    for Joining { host, facts, .. } in joining_machines(cx) {
        if facts.by_service || is_installed_by(cx.request, facts) {
            continue;
        }
        let Some(configured) = config.hosts.get(host) else { continue };

        if let Some(command) = &configured.start_command {
            let message =
                format!("no unit runs the node of host {host}, so it will not come back after a reboot");
            found.push(Problem::new(message).cure(format!("start it then with: {command}")).warn_if(true));
        } else {
            let message = format!("a unit runs the node of host {member}, but host {host} has no owner");
            let cure = format!(
                "set owner = \"systemd\" for host {host}, and add --install if KWDB is not installed \
                 there; or set owner = \"quit\" to run its node without a unit"
            );
            found.push(Problem::new(message).cure(cure));
        }
    }
    found
}

fn hosts_started_by_login<'a>(cx: &Context<'a>) -> impl Iterator<Item = Joining<'a>> {
    joining_machines(cx).into_iter().filter(|new| !new.facts.by_service && !new.machine.inside)
}

pub(super) const HOST_LOGOUT: Check = Check {
    name: "host-logout",
    what: "a node that no service manager starts outlives the login",
    source: "KillUserProcesses (logind.conf)",
    severities: Severities::for_joins(Severity::Refuse),
    repair: InRepair::Refuses(Cause::Failure),
    inputs: &[Input::Cluster, Input::Hosts],
    when: &[When::Plan, When::Start, When::Installed],
    run: check_survives_logout,
    ..Check::DEFAULT
};

fn check_survives_logout(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for Joining { host, facts, machine } in hosts_started_by_login(cx) {
        if facts.setup.logout == Logout::Killed {
            let user = &machine.user;
            let message = format!(
                "host {host} ends the processes of {user} at logout (KillUserProcesses=yes), and \
                 would end the node"
            );
            let cure =
                format!("set owner = \"systemd\" for the host, or run loginctl enable-linger {user} there");
            found.push(Problem::new(message).cure(cure).inspect(host));
        }
    }
    found
}

/// Returns `true` if nodes mount their compressed time-series data, with `sudo` unless they run as root.
pub(super) fn mounts_segments(obs: &Observation) -> bool {
    obs.capabilities().suffers(Defect::MountsSegments)
}

pub(super) const HOST_SUDO: Check = Check {
    name: "host-sudo",
    what: "before V3.0.0: the login that starts a node can use sudo without a password; only a warning \
           without time-series data",
    source: "mount (kwdbts2/mmap/src/utils/compress_utils.cpp, V2.2)",
    severities: Severities::for_joins(Severity::Refuse),
    repair: InRepair::Refuses(Cause::DataLoss),
    inputs: &[Input::Cluster, Input::Hosts],
    when: &[When::Plan, When::Start, When::Installed],
    run: check_may_mount,
    ..Check::DEFAULT
};

/// Before V3.0.0, checks that the login user can run `sudo mount`. A node that no service manager starts runs
/// as that user.
fn check_may_mount(cx: &Context<'_>) -> Vec<Problem> {
    if !mounts_segments(cx.obs) {
        return Vec::new();
    }

    let mut found = Vec::new();
    for Joining { host, machine, .. } in hosts_started_by_login(cx) {
        let user = &machine.user;
        let problem = match &machine.sudo {
            Fact::Known(true) => continue,
            Fact::Known(false) => {
                Problem::new(format!("{user} cannot use sudo without a password on host {host}"))
            }
            Fact::Unknown(why) => {
                Problem::unknown(&format!("whether {user} can use sudo on host {host}"), why)
            }
        };

        let reason = "before V3.0.0, a node reads compressed time-series data only through sudo mount";
        let cure = "allow that user sudo without a password, as KWDB's installer does";
        found.push(problem.evidence([reason.to_owned()]).cure(cure).inspect(host).warn_if(!cx.has_series));
    }
    found
}

pub(super) const HOST_ROOT: Check = Check {
    name: "host-root",
    what: "the commands of a new host have the rights that its unit and its new certificates need",
    source: "KWDB's installer gives both to other users",
    severities: Severities::for_joins(Severity::Warn),
    inputs: &[Input::Cluster, Input::Hosts],
    run: find_lack_of_root,
    ..Check::DEFAULT
};

/// Finds new hosts whose unit or certificates need root, while their commands run as another user.
fn find_lack_of_root(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for Joining { host, facts, machine, .. } in joining_machines(cx) {
        let Some(user) = machine.user.known().filter(|user| *user != "root") else { continue };
        // deploy.sh calls sudo itself.
        if facts.script.is_some() {
            continue;
        }

        let certificates = machine
            .writable
            .iter()
            .find(|dir| facts.setup.certs_dir.as_ref().is_some_and(|path| same_path(path, &dir.directory)));
        let unwritable = certificates.filter(|dir| dir.writable == Fact::Known(false));
        let work = match (unwritable, &machine.owner) {
            (Some(dir), _) if creates_certificates(cx) => format!("cannot write in {}", dir.directory),
            (_, unit @ Owner::Systemd { .. }) if machine.sudo != Fact::Known(true) => {
                format!("starts {unit} only if sudo allows that without a password")
            }
            _ => continue,
        };
        let problem = Problem::new(format!("commands on host {host} run as {user}, who {work}"));
        found.push(problem.cure(format!("set sudo = true for host {host}")));
    }
    found
}

pub(super) const HOST_STORE_OWNER: Check = Check {
    name: "host-store-owner",
    what: "a node does not run as root on a store that another user owns",
    source: "its unit could not start it afterwards (observed)",
    severities: Severities::for_joins(Severity::Refuse),
    repair: InRepair::Warns,
    inputs: &[Input::Cluster, Input::Hosts],
    when: &[When::Plan, When::Start, When::Installed],
    run: check_store_owner,
    ..Check::DEFAULT
};

/// Finds new nodes that would run as root on a store that another user owns. That user could not use the
/// files afterwards.
fn check_store_owner(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for new in hosts_started_by_login(cx) {
        if new.machine.user.known().is_none_or(|user| user != "root") {
            continue;
        }

        for store in &new.facts.stores {
            let path = store.path.trim_end_matches('/');
            if store.content != Fact::Known(StoreContent::Absent)
                && let Some(directory) = new.machine.writable.iter().find(|dir| dir.directory == path)
                && let Some(rights) = &directory.rights
                && rights.owner != "root"
            {
                let owner = &rights.owner;
                let message = format!(
                    "the node on host {} would run as root, but {} belongs to {owner}",
                    new.host, store.path
                );
                let cure = format!("set owner = \"systemd\" or sudo = \"{owner}\" for the host");
                found.push(Problem::new(message).cure(cure).inspect(new.host));
            }
        }
    }
    found
}

pub(super) const HOST_UNIT_BROKEN: Check = Check {
    name: "host-unit-broken",
    what: "the unit of a new host has the program that sets `vm.max_map_count`",
    source: "create_service (kaiwudb_install.sh) on Debian",
    severities: Severities::for_joins(Severity::Refuse),
    repair: InRepair::Refuses(Cause::Failure),
    inputs: &[Input::Cluster, Input::Hosts],
    when: &[When::Plan, When::Start, When::Installed],
    run: find_broken_units,
    ..Check::DEFAULT
};

/// Finds units of new nodes in which the installer has left `sysctl` out of the command `sudo sysctl`.
fn find_broken_units(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for Joining { host, facts, machine } in joining_machines(cx) {
        if facts.by_service && facts.setup.lacks_sysctl {
            let unit = machine.unit_name();
            let message =
                format!("{unit} of host {host} cannot start: its ExecStartPre runs sudo without a program");
            let evidence = format!("KWDB's installer writes that into {UNIT} if sysctl is not on its PATH");
            let cure = "write ExecStartPre=+/usr/sbin/sysctl -w vm.max_map_count=10000000 instead, and \
                        run systemctl daemon-reload";
            let retry = Retry::WhenFactChanges(format!("{unit} of host {host}"));
            found.push(Problem::new(message).evidence([evidence]).cure(cure).retry(retry));
        }
    }
    found
}

pub(super) fn locate_join_list(facts: &HostFacts) -> String {
    let files = match facts.setup.join_files.as_slice() {
        [] => facts.machine.as_deref().map_or(UNIT, |machine| machine.unit_name()).to_owned(),
        files => files.join(" and "),
    };
    format!("{files} on host {}", facts.host)
}

pub(super) fn join_flag<'a>(addresses: impl IntoIterator<Item = &'a Address>) -> String {
    let list = Vec::from_iter(addresses.into_iter().take(MAX_JOIN_ADDRESSES).map(Address::as_str));
    format!("--join={}", list.join(","))
}

/// Returns a flag with members that a new node can reach when it starts. Those that stay longest come first.
pub(super) fn advised_join_flag(cx: &Context<'_>) -> String {
    let mut members = if cx.staying.is_empty() { cx.leaving.clone() } else { cx.staying.clone() };
    members.sort_by_key(|node| cx.leaving_later.contains(&node.id));
    join_flag(members.into_iter().filter_map(|node| node.address.known()))
}

/// Returns the cure for a new node whose unit or container would not reach a member.
pub(super) fn join_cure(cx: &Context<'_>, facts: &HostFacts) -> String {
    let flag = advised_join_flag(cx);
    let Some(machine) =
        facts.machine.as_deref().filter(|machine| matches!(machine.owner, Owner::Systemd { .. }))
    else {
        return format!("create it again, with {flag}");
    };

    let mut cure =
        format!("write {flag} in {}, and run systemctl daemon-reload there", locate_join_list(facts));
    if machine.installed != Fact::Known(None) {
        cure.push_str(
            "; or, if deploy.sh has installed it, let that script do so, with method = \"deploy.sh\" as in \"Hosts of \
             deploy.sh\" in docs/machines.md",
        );
    }
    cure
}

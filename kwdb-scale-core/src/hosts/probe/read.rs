//! Parses the probe's reply. Any input has a result: a fact that is missing or incomplete is unknown.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};

use super::certificates::{authority_key, certificate_directory, parse_key_match};
use super::installed::{self, InfoError};
use super::items::{Facts, NOT_REPORTED, parse_limit};
use super::launch::{self, Launch};
use super::network::{addresses, listener, resolved_ips};
use super::processes::processes;
use super::{Question, users};
use crate::fact::Fact;
use crate::host_facts::site::SiteAnswer;
use crate::host_facts::{
    ClockOffset, Container, DirectoryUse, DirectoryUser, FileSystem, Installed, KeyMatch, Leftover, Limits,
    Listener, Machine, NodeProcess, Owner, Rights, SUDO_NOT_ASKED, Setup, Space, StoreContent, StoreFacts,
    System, Unit, Writable, exports_in, text,
};
use crate::hosts::command::output;
use crate::hosts::reply::{self, Reply};
use crate::start_command::{Arguments, file_name};
use crate::topology::{Address, ClusterId};

/// The reason if no node is visible, but some may be hidden.
const HIDDEN: &str = "/proc hides the processes of other users; let commands run as root there (sudo)";

/// The reason if the reply lacks its end.
const CUT_OFF: &str = "the answer of the host was cut off";

/// The operator's clock before the probe was sent, and after it was answered.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RoundTrip {
    pub(crate) sent: Timestamp,
    pub(crate) answered: Timestamp,
}

#[derive(Clone)]
pub(crate) struct Report {
    pub(crate) build: Fact<String>,
    pub(crate) stores: Vec<StoreFacts>,
    /// `true` if the three files with which commands log in are readable.
    pub(crate) can_authenticate: Fact<bool>,
    pub(crate) machine: Machine,
    /// The command of the container if one owns the node, and otherwise of the unit.
    pub(crate) command: Launch,
    pub(crate) setup: Setup,
    /// The processes that use the node's directories.
    pub(crate) users: Fact<Vec<DirectoryUser>>,
    /// The items of the extra script. Empty if the question had none.
    pub(crate) also: Fact<Vec<String>>,
    /// A unit's environment or a container could not be read without root.
    pub(crate) was_denied: bool,
    pub(crate) has_skipped_sudo: bool,
}

pub(crate) fn all_unknown(question: &Question, why: &str) -> Report {
    let mut report = read_items(question, &[], &[], None, why);
    report.setup.failure = Some(why.to_owned());
    report
}

/// Parses the output of the probe, the script that inspects a host. `question` says what it was asked, and
/// `trip` when it was sent and answered.
///
/// The output is a list of items, each ending with NUL. The outer part, outside.sh, reports on the machine.
/// The inner part, inside.sh, runs where kwbase does, which may be a container. If that part has failed, its
/// facts are unknown, and `stderr` provides the reason.
pub(crate) fn read(question: &Question, stdout: &str, stderr: &str, trip: Option<RoundTrip>) -> Report {
    // `X` marks the items of an extra script. The last item, `Z`, has the exit code of the inner part.
    let (extra_items, items): (Vec<&str>, Vec<&str>) =
        Reply::read(stdout).items().iter().partition(|item| item.starts_with('X'));
    let Some(exit_code) = items.last().and_then(|last| last.strip_prefix('Z')) else {
        return all_unknown(question, &with_error(CUT_OFF, stderr));
    };
    if !stdout.ends_with('\0') {
        return all_unknown(question, &with_error(CUT_OFF, stderr));
    }

    // The outer part comes first, and begins with the clock. The inner part ends with `E`; if that is
    // missing, its items are dropped.
    let inner_end = items.iter().rposition(|item| *item == "E");
    let inner_begin = items.iter().position(|item| begins_inner_part(item));
    let report = if let (Some(begin), Some(end)) = (inner_begin, inner_end) {
        let (head, rest) = items.split_at_checked(begin).unwrap_or((&[], &[]));
        let (inner, tail) = rest.split_at_checked(end.saturating_sub(begin)).unwrap_or((rest, &[]));
        let outer = [head, tail].concat();
        read_items(question, &outer, inner, trip, NOT_REPORTED)
    } else {
        let outer = items.get(..inner_begin.unwrap_or(items.len())).unwrap_or_default();
        read_without_inner_part(question, outer, exit_code, stderr, trip)
    };

    let also = extra_items.iter().filter_map(|item| item.strip_prefix('X')).map(str::to_owned).collect();
    Report { also: Fact::Known(also), ..report }
}

/// Returns `true` if an item can be the first from the part of the probe that runs where kwbase does. That
/// part begins with a store, whose items have no key, or else with the version.
fn begins_inner_part(item: &str) -> bool {
    reply::keyed(item).is_none_or(|(key, _)| key == "version-state")
}

/// Builds the report if the probe has printed nothing from where kwbase runs. Only the prefix may have failed, as
/// `docker exec` does for a stopped container. Otherwise the machine itself could not be inspected.
fn read_without_inner_part(
    question: &Question,
    outer: &[&str],
    exit_code: &str,
    stderr: &str,
    trip: Option<RoundTrip>,
) -> Report {
    // With `noexec` in sudoers, the shell runs, but can start no program, not even `id`.
    let starts_programs = Facts::from_items(outer).one("user").is_none_or(|user| !user.trim().is_empty());
    if starts_programs && let Some(prefix) = question.prefix.first() {
        let ended = format!("'{prefix}' ended with exit code {}", text(exit_code));
        return read_items(question, outer, &[], trip, &with_error(&ended, stderr));
    }

    let why = with_error(CUT_OFF, stderr);
    let mut report = read_items(question, outer, &[], trip, &why);
    if !starts_programs {
        // A search that could not run has found nothing, which proves nothing.
        report.users = Fact::unknown(&why);
        report.machine.user = Fact::unknown(&why);
        report.machine.sudo = Fact::unknown(&why);
        report.machine.deploy_scripts = Fact::unknown(&why);
    }
    report.setup.failure = Some(why);
    report
}

fn with_error(what: &str, stderr: &str) -> String {
    let last_error = output::last_lines(stderr, 1);
    if last_error.is_empty() { what.to_owned() } else { format!("{what}: {}", text(&last_error)) }
}

/// Builds the report on a host from the items that its inspection has printed. A fact without an item is
/// unknown, for the reason `why_missing`.
///
/// `outer_items` describe the machine, and `inner_items` the place where kwbase runs, which may be a
/// container.
fn read_items(
    question: &Question,
    outer_items: &[&str],
    inner_items: &[&str],
    trip: Option<RoundTrip>,
    why_missing: &str,
) -> Report {
    let outer = Facts::from_items(outer_items);
    let inner = Facts::from_items(inner_items);
    // `why_missing` explains an absent fact about the machine only if the probe printed nothing about the
    // machine at all.
    let why_unreported = if outer_items.is_empty() { why_missing } else { NOT_REPORTED };
    let secure = question.certs_dir.is_some();

    let unit_command = Launch::read_unit(&outer, !question.prefix.is_empty());
    // The item is `ENGINE STATE IMAGE COMMAND`, with the command in JSON.
    let json = outer.one("container").and_then(|line| line.splitn(4, ' ').nth(3));
    let container_command = Launch::of_container(json.unwrap_or_default());
    let (processes, surroundings) = processes(inner_items);

    let machine = Machine {
        program: question.program.clone(),
        inside: !question.prefix.is_empty(),
        system: Fact::from_option(operating_system(&outer), why_unreported),
        user: outer.non_blank("user", why_unreported),
        sudo: match outer.one("sudo") {
            Some("unasked") => Fact::unknown(SUDO_NOT_ASKED),
            answer => Fact::from_option(answer.map(|answer| answer == "yes"), why_unreported),
        },
        installed: installer_file(&outer, "mode", why_unreported, |text| {
            installed::mode(text).map(Installed::from)
        }),
        peers: installer_file(&outer, "node", why_unreported, installed::peers),
        deploy_scripts: deploy_scripts(&outer, why_unreported),
        unit: unit_state(&outer, &unit_command, why_unreported),
        container: container_state(question, &outer, &container_command, why_unreported),
        owner: question.owner.clone(),
        described: question.described.clone(),
        ports: listening_sockets(inner_items, why_missing),
        addresses: addresses(&inner, why_missing),
        binds: question.binds.clone(),
        clashes: Vec::new(),
        output_fault: output_fault(question, &outer),
        file_systems: file_systems(question, &inner, why_missing),
        writable: write_access(question, &inner, why_missing),
        limits: Limits {
            open_files: parse_limit(inner.one("session-files"), why_missing),
            locked_memory: parse_limit(inner.one("session-memory"), why_missing),
            max_map_count: Fact::from_option(
                outer.one("maps").and_then(|v| v.trim().parse().ok()),
                why_unreported,
            ),
        },
        clock: clock_offset(outer.all("clock"), trip, why_unreported),
        certificates: if secure {
            certificate_directory(question, inner_items, &inner, why_missing)
        } else {
            Fact::Known(None)
        },
        authority_key: authority_key(question, &inner, why_missing),
        leftovers: leftover_files(&outer, &inner, why_missing),
        processes: visible_processes(processes, inner_items, &inner, why_missing),
    };

    let mut setup = launch::setup(&outer, &unit_command);
    let has_container = machine.inside || setup.mapping.is_some();
    if matches!(question.owner, Owner::Systemd { .. }) && !has_container {
        add_what_unit_starts(&mut setup, &question.program, &unit_command.words, &inner);
    }

    let can_authenticate = match &machine.certificates {
        _ if !secure => Fact::Known(true),
        Fact::Known(Some(dir)) if !dir.damage(&["ca", "client.root"]).is_empty() => Fact::Known(false),
        _ => are_credentials_readable(inner_items, why_missing),
    };

    Report {
        build: kwbase_release(&question.program, &inner, "version", why_missing),
        stores: store_facts(question, inner_items, why_missing),
        can_authenticate,
        machine,
        setup: Setup {
            site: outer.one("cluster").map(SiteAnswer::parse).unwrap_or_default(),
            logged_clusters: inner.all("logged-cluster").iter().map(|id| ClusterId::new(text(id))).collect(),
            own_ips: resolved_ips(&inner),
            is_simulated: is_simulator(&inner),
            reserved_bytes: reserved_bytes_by_mount(&inner),
            unmounted: inner.all("unmounted").iter().map(|point| escape_file_name(point)).collect(),
            read_only: inner.all("read-only").iter().map(|point| text(point)).collect(),
            processes: surroundings,
            exports: Some(export_directories(question, &inner, why_missing)),
            ..setup
        },
        command: if matches!(question.owner, Owner::Container { .. }) {
            container_command
        } else {
            unit_command
        },
        users: match outer.one("use-looked") {
            Some(_) => users::read(outer.all("use").iter().copied()),
            None => Fact::unknown(why_unreported),
        },
        also: Fact::unknown(why_missing),
        has_skipped_sudo: outer.one("sudo") == Some("unasked"),
        was_denied: !outer.all("needs-root").is_empty(),
    }
}

/// Records in `setup` which release of KWDB the unit's start `command` runs, and which address the node
/// advertises if no flag names one. `configured` is the path of kwbase in the host's configuration, and
/// `inner` is what inside.sh has reported.
fn add_what_unit_starts(setup: &mut Setup, configured: &str, command: &[String], inner: &Facts<'_>) {
    let Some(program) = command.first() else { return };

    // inside.sh reports this item only if the unit's program has another path than `configured`.
    if inner.one("unit-version-state").is_some() {
        setup.unit_build = Some(kwbase_release(&text(program), inner, "unit-version", NOT_REPORTED));
    } else {
        setup.starts_unknown_program = !command.iter().any(|word| word == configured);
    }

    // The default address follows from the machine's name only if kwbase runs directly. Any other program may
    // add flags, or run the node in a container.
    if file_name(program) == "kwbase" {
        setup.default_address =
            setup.name.as_deref().map(|name| Arguments::parse(command).default_address(name));
    }
}

fn escape_file_name(name: &str) -> String {
    let mut text = String::new();
    for c in name.chars() {
        if c.is_control() || c == '\\' { text.extend(c.escape_debug()) } else { text.push(c) }
    }
    text
}

fn operating_system(facts: &Facts<'_>) -> Option<System> {
    Some(System {
        id: facts.one("os-ID").map(text),
        version: facts.one("os-VERSION_ID").map(text),
        kernel: text(facts.one("kernel")?),
        architecture: text(facts.one("arch")?),
    })
}

/// Returns the paths at which `deploy.sh` was found. They are unknown unless the probe says that it has
/// searched.
fn deploy_scripts(facts: &Facts<'_>, why_unreported: &str) -> Fact<Vec<String>> {
    match facts.one("deploy-looked") {
        Some(_) => Fact::Known(facts.all("deploy").iter().map(|path| text(path)).collect()),
        None if facts.is_empty() => Fact::unknown(NOT_REPORTED),
        None => Fact::unknown(why_unreported),
    }
}

/// Returns the reason why the host cannot create the file for the output of `kwbase start`, if one is known.
fn output_fault(question: &Question, facts: &Facts<'_>) -> Option<String> {
    let dir = question.output_dir.as_ref()?;
    match facts.one("output")? {
        "absent" if !question.creates_output_dir => Some(format!("the directory {dir} is not there")),
        "denied" => Some(format!("cannot create a file in {dir}")),
        _ => None,
    }
}

/// Returns `found`, the node processes on a host, as a fact. Finding none proves nothing if /proc hides the
/// processes of other accounts, so the fact is then unknown.
fn visible_processes(
    found: Vec<NodeProcess>,
    items: &[&str],
    facts: &Facts<'_>,
    why_missing: &str,
) -> Fact<Vec<NodeProcess>> {
    // This item is `yes` if the probe could see every process, and otherwise `hidden`.
    match facts.one("proc-looked") {
        Some("yes") => Fact::Known(found),
        // A visible node is running, even if others may be hidden.
        Some(_) if !found.is_empty() => Fact::Known(found),
        Some(_) => Fact::unknown(HIDDEN),
        None if items.is_empty() => Fact::unknown(why_missing),
        None => Fact::unknown("the host has no /proc"),
    }
}

/// Returns the bytes of each file system that are neither used nor available.
fn reserved_bytes_by_mount(facts: &Facts<'_>) -> BTreeMap<String, u64> {
    let spaces = facts.all("space").iter().filter_map(|line| parse_df_line(line));
    spaces
        .map(|(space, used)| (space.mount, space.size.saturating_sub(space.free).saturating_sub(used)))
        .collect()
}

/// Returns the facts of each store directory that `question` asks about. The host's reply has them in the
/// same order, without their paths.
fn store_facts(question: &Question, items: &[&str], why_missing: &str) -> Vec<StoreFacts> {
    let mut reported = parse_stores(items).into_iter();
    let unreported = || StoreFacts {
        mounts: Fact::unknown(why_missing),
        ..StoreFacts::new("", Fact::unknown(why_missing))
    };

    let mut stores = Vec::new();
    for (path, _) in question.directories.iter().take(question.store_count()) {
        let store = reported.next().unwrap_or_else(unreported);
        stores.push(StoreFacts { path: path.clone(), ..store });
    }
    stores
}

/// Parses what the inspection script reports about store directories. An item is a letter and a value. An `S`
/// item begins a store, and the items after it describe that store: `NLOCK` says that it has a file `LOCK`.
fn parse_stores(items: &[&str]) -> Vec<StoreFacts> {
    const STATE: &str = "S";
    const TOO_MANY_ENTRIES: &str = "M";
    const RESOLVED_PATH: &str = "R";
    const PARENT_IS_UNWRITABLE: &str = "W";
    const ADVERTISED_ADDRESS: &str = "B";
    const DATA_MOVED_ASIDE: &str = "A";
    const MOUNT_POINT: &str = "P";
    const ENTRY: &str = "N";

    let mut stores = Vec::new();
    let mut seen_names = BTreeSet::new();

    for (tag, value) in items.iter().filter_map(|item| item.split_at_checked(1)) {
        if tag == STATE {
            seen_names.clear();
            stores.push(store_from_state(value));
            continue;
        }

        let Some(store) = stores.last_mut() else { continue };
        match tag {
            TOO_MANY_ENTRIES => store.content = Fact::unknown("it holds more entries than can be listed"),
            RESOLVED_PATH => store.leads_to = Some(escape_file_name(value)),
            PARENT_IS_UNWRITABLE => store.unmovable = true,
            ADVERTISED_ADDRESS => store.advertised = parse_advertised_address(value),
            DATA_MOVED_ASIDE => store.asides.push(escape_file_name(value)),
            MOUNT_POINT => match &mut store.mounts {
                Fact::Known(mounts) => mounts.push(escape_file_name(value)),
                // The first such item only says that the mount points can be read.
                Fact::Unknown(_) => store.mounts = Fact::Known(Vec::new()),
            },
            ENTRY => {
                // The names that KWDB uses are listed twice.
                let name = escape_file_name(value);
                let is_new = seen_names.insert(name.clone());
                if is_new {
                    add_directory_entry(&mut store.content, name);
                }
            }
            _ => {}
        }
    }
    stores
}

/// Returns the facts of a store whose directory the probe found in `state`. The caller adds its path and its
/// entries, so a directory starts as empty.
fn store_from_state(state: &str) -> StoreFacts {
    let content = match state {
        "dir" => Fact::Known(StoreContent::Empty),
        "absent" => Fact::Known(StoreContent::Absent),
        "denied" => Fact::unknown("the user that runs kwbase cannot read it"),
        "other" => Fact::unknown("it is not a directory (a file, or a broken link)"),
        other => Fact::unknown(format!("the host reported '{}'", text(other).escape_debug())),
    };
    let mut store = StoreFacts::new("", content);

    // The probe reports mount points only for a directory that it can enter. If it does, the caller replaces
    // this reason.
    if state == "dir" {
        store.mounts = Fact::unknown("the host has no /proc/self/mountinfo");
    }
    store
}

fn parse_advertised_address(value: &str) -> Fact<Option<Address>> {
    let address = text(value);
    if address.is_empty() {
        return Fact::unknown("kwbase.advertise-addr cannot be read");
    }
    Fact::Known(Some(Address::new(address)))
}

fn add_directory_entry(content: &mut Fact<StoreContent>, name: String) {
    match content {
        Fact::Known(StoreContent::InUse(names)) => names.push(name),
        Fact::Known(_) => *content = Fact::Known(StoreContent::InUse(vec![name])),
        Fact::Unknown(_) => {}
    }
}

/// Returns `true` if the host can read ca.crt, client.root.crt and client.root.key, with which kwbase
/// commands log in to the cluster.
fn are_credentials_readable(items: &[&str], why_missing: &str) -> Fact<bool> {
    // Each file has an item `C+NAME` if it is readable, and `C-NAME` otherwise.
    let mut readable = 0;
    for file in items.iter().filter_map(|item| item.strip_prefix('C')) {
        if !file.starts_with('+') {
            return Fact::Known(false);
        }
        readable += 1;
    }
    if readable == 3 { Fact::Known(true) } else { Fact::unknown(why_missing) }
}

/// Returns the listening sockets, each of which is an `L` item of the probe. They follow a `T` item, which
/// says that the kernel's table is readable.
fn listening_sockets(items: &[&str], why_missing: &str) -> Fact<Vec<Listener>> {
    let Some(table_start) = items.iter().position(|item| item.starts_with('T')) else {
        return Fact::unknown(if items.is_empty() { why_missing } else { "the host has no /proc/net/tcp" });
    };

    let rows = items.iter().skip(table_start).filter_map(|item| item.strip_prefix('L'));
    let mut sockets: Vec<Listener> = rows.filter_map(listener).collect();
    sockets.sort_unstable();
    sockets.dedup();
    Fact::Known(sockets)
}

/// Parses the output of the shell functions `version` and `pair` in looks.sh. Returns the release of
/// `program`, such as `V3.2.1`, and whether a private key belongs to its certificate. The latter is `None` if
/// no key was compared.
pub(crate) fn parse_release_and_key_match(
    program: &str,
    items: &[&str],
) -> (Fact<String>, Option<Fact<KeyMatch>>) {
    let facts = Facts::from_items(items);
    (kwbase_release(program, &facts, "version", NOT_REPORTED), facts.one("pair").map(parse_key_match))
}

/// Returns `true` if the program is our simulator, which prints `TWIN` in place of its commit.
fn is_simulator(facts: &Facts<'_>) -> bool {
    let version = facts.one("version").and_then(|printed| output::version(printed).ok());
    version.is_some_and(|version| version.sha1.as_deref() == Some("TWIN"))
}

/// Returns the release that `kwbase version` printed.
///
/// The item `key` has the output, and `KEY-state` the exit code or the reason why it did not run. 124 is the
/// code of `timeout`.
fn kwbase_release(program: &str, facts: &Facts<'_>, key: &str, why_missing: &str) -> Fact<String> {
    let printed = facts.one(key).unwrap_or_default();
    match facts.one(&format!("{key}-state")) {
        None => Fact::unknown(why_missing),
        Some("absent") => {
            Fact::unknown(format!("{program}: the program is not there; install KWDB, or name its path"))
        }
        Some("denied") => Fact::unknown(format!("{program}: it is not an executable file")),
        Some("124") => Fact::unknown(format!("{program} version did not end in time")),
        Some("0") => match output::version(printed) {
            Ok(version) => Fact::Known(text(&version.build)),
            Err(e) => Fact::unknown(format!("{program} version: {e}")),
        },
        Some(code) => Fact::unknown(format!(
            "{program} version ended with exit code {}: {}",
            text(code),
            text(&output::last_lines(printed, 1))
        )),
    }
}

/// Parses with `read` a file in which KWDB's installer has recorded its choices. `name` is its key in the
/// host's reply: `mode` for the file MODE, or `node` for NODE. Returns `Known(None)` if the file does not
/// exist.
fn installer_file<T>(
    facts: &Facts<'_>,
    name: &str,
    why_unreported: &str,
    read: impl FnOnce(&str) -> Result<T, InfoError>,
) -> Fact<Option<T>> {
    match facts.one(&format!("{name}-state")) {
        Some("absent") => Fact::Known(None),
        Some("there") => match read(&facts.all(name).join("\n")) {
            Ok(found) => Fact::Known(Some(found)),
            Err(e) => Fact::Unknown(e.to_string()),
        },
        Some(_) => Fact::unknown("it is not readable"),
        None => Fact::unknown(why_unreported),
    }
}

/// Returns the state of the unit. It is `Known(None)` if the host has no systemd, or no such unit.
fn unit_state(facts: &Facts<'_>, command: &Launch, why_unreported: &str) -> Fact<Option<Unit>> {
    let property = |name: &str| facts.unit(name).map(text);
    // `unit-state` is `absent` without systemd, and `there` if systemctl has answered.
    match (facts.one("unit-state"), property("LoadState").as_deref()) {
        (None, _) => return Fact::unknown(why_unreported),
        (Some("absent"), _) | (Some("there"), Some("not-found")) => return Fact::Known(None),
        (Some("there"), Some(_)) => {}
        _ => return Fact::unknown("systemctl did not answer"),
    }

    let main_pid = property("MainPID").and_then(|pid| pid.parse::<u32>().ok());
    let Some((active, main_pid)) = property("ActiveState").zip(main_pid) else {
        return Fact::unknown("systemctl show left out a part of its state");
    };

    let enabled = property("UnitFileState").filter(|state| !state.is_empty());
    Fact::Known(Some(Unit {
        active,
        enabled: enabled.unwrap_or_else(|| "none".to_owned()),
        main_pid: (main_pid != 0).then_some(main_pid),
        user: property("User").map(|user| if user.is_empty() { "root".to_owned() } else { user }),
        starts: command.start_line(),
    }))
}

/// Returns the state of the container, from the item `ENGINE STATE IMAGE COMMAND`. It is `Known(None)` if
/// there is no such container.
fn container_state(
    question: &Question,
    facts: &Facts<'_>,
    command: &Launch,
    why_unreported: &str,
) -> Fact<Option<Container>> {
    if let Some(line) = facts.one("container") {
        let mut words = line.splitn(4, ' ');
        return match (words.next(), words.next()) {
            (Some(engine), Some(state)) => Fact::Known(Some(Container {
                engine: text(engine),
                state: text(state),
                image: text(words.next().unwrap_or_default()),
                returns: facts.one("container-returns").map(text),
                starts: command.start_line(),
            })),
            _ => Fact::unknown("the engine answered in an unexpected format"),
        };
    }

    // `container-absent` names the engine that lacks the container, or is `none` if no engine is installed.
    if let Owner::Container { engine, .. } = &question.owner
        && facts.one("container-absent") == Some("none")
    {
        return Fact::Unknown(format!("there is no program {engine} on the host"));
    }
    match (facts.one("container-unknown"), facts.one("container-absent")) {
        (Some(why), _) => Fact::unknown(text(why)),
        (None, Some(_)) => Fact::Known(None),
        (None, None) => Fact::unknown(why_unreported),
    }
}

/// Returns the size and the free disk space for each of `question.directories`. The host's reply has one line
/// of `df` for each, in the same order.
fn file_systems(question: &Question, facts: &Facts<'_>, why_missing: &str) -> Vec<FileSystem> {
    let mut spaces = facts
        .all("space")
        .iter()
        .map(|line| Fact::from_option(parse_df_line(line).map(|(space, _)| space), "df did not answer"));

    let mut all = Vec::new();
    for (directory, purpose) in &question.directories {
        let space = spaces.next().unwrap_or_else(|| Fact::unknown(why_missing));
        all.push(FileSystem { directory: directory.clone(), purpose: *purpose, space });
    }

    // The default time-series directory is probed last. It is listed only if its mount is not the store's.
    let mount = |space: &Fact<Space>| space.known().map(|space| space.mount.clone());
    if let Some((directory, space)) = question.default_series().zip(spaces.next())
        && all.first().is_some_and(|store| mount(&store.space) != mount(&space))
    {
        all.push(FileSystem { directory, purpose: DirectoryUse::TimeSeries, space });
    }
    all
}

/// Returns each directory to which the node writes exports, with `true` if it is not empty.
fn export_directories(
    question: &Question,
    facts: &Facts<'_>,
    why_missing: &str,
) -> Vec<(String, Fact<bool>)> {
    let mut directories = Vec::new();
    for (index, (directory, purpose)) in question.directories.iter().enumerate() {
        let path = match purpose {
            DirectoryUse::Store => exports_in(directory),
            DirectoryUse::External => directory.clone(),
            DirectoryUse::TimeSeries => continue,
        };
        // The probe prints an `exports` item for each directory of the question, in the same order.
        let is_used = match facts.all("exports").get(index).copied() {
            Some("yes") => Fact::Known(true),
            Some("no") => Fact::Known(false),
            Some(_) => Fact::unknown("the login cannot read it"),
            None => Fact::unknown(why_missing),
        };
        directories.push((path, is_used));
    }
    directories
}

/// Parses a line of `df -Pk`: source, 1024-byte blocks, used, available, percentage and mount point. The
/// first and the last may contain spaces. Also returns the used bytes.
fn parse_df_line(line: &str) -> Option<(Space, u64)> {
    let words: Vec<&str> = line.split_whitespace().collect();
    // Find the column of the size: the first of three numbers that a percentage follows.
    let size_at = words.windows(4).position(|columns| match columns {
        [size, used, free, share] => {
            [size, used, free].iter().all(|n| n.parse::<u64>().is_ok()) && share.ends_with('%')
        }
        _ => false,
    })?;

    let bytes_at = |at: usize| words.get(at)?.parse::<u64>().ok()?.checked_mul(1024);
    let space = Space {
        source: text(&words.get(..size_at)?.join(" ")),
        mount: text(&words.get(size_at + 4..)?.join(" ")),
        size: bytes_at(size_at)?,
        free: bytes_at(size_at + 2)?,
    };
    Some((space, bytes_at(size_at + 1)?))
}

/// Returns the write access to each directory that the probe has tested, from the items `yes|no PATH`.
fn write_access(question: &Question, facts: &Facts<'_>, why_missing: &str) -> Vec<Writable> {
    // These items have the mode, the owner and the group of a directory.
    let rights = facts.all("rights");
    let reported = facts.all("write").iter().filter_map(|item| {
        let (answer, directory) = item.split_once(' ')?;
        Some(Writable {
            directory: text(directory),
            writable: Fact::Known(answer == "yes"),
            rights: rights.iter().find_map(|item| read_rights(item, directory)),
        })
    });
    let mut all: Vec<Writable> = reported.collect();

    // Every store gets an entry, even if the host did not report it.
    for (directory, _) in question.directories.iter().take(question.store_count()) {
        let path = directory.trim_end_matches('/');
        if !all.iter().any(|w| w.directory == path) {
            all.push(Writable {
                directory: path.to_owned(),
                writable: Fact::unknown(why_missing),
                rights: None,
            });
        }
    }
    all
}

/// Parses `MODE OWNER GROUP PATH`. Returns `None` if the path is not `directory`.
fn read_rights(value: &str, directory: &str) -> Option<Rights> {
    let mut words = value.splitn(4, ' ');
    let mode = parse_octal(words.next()?)?;
    let owner = words.next()?;
    let group = words.next()?;
    let path = words.next()?;
    (path == directory).then(|| Rights { mode, owner: text(owner), group: text(group) })
}

/// Computes how far a host's clock is ahead of ours. `readings` are the host's times at the start and the end
/// of a script. `trip` has our times of sending the script and of receiving its reply. If we sent it at 90
/// and had the reply at 92, and the host read 100 and 101, the host is 9 to 10 seconds ahead.
fn clock_offset(readings: &[&str], trip: Option<RoundTrip>, why_unreported: &str) -> Fact<ClockOffset> {
    let Some(trip) = trip else { return Fact::unknown("no clock to compare with was given") };
    let [first, .., last] = readings else { return Fact::unknown(why_unreported) };
    let first = parse_clock_reading(first);
    let last = parse_clock_reading(last);
    let (Some((first, truncation)), Some((last, _))) = (first, last) else {
        return Fact::unknown("the host reported its time in an unexpected format");
    };

    // The offset is at most `first - sent`, and at least `last - answered`. A reading in whole seconds may be
    // early by `truncation`. The result is the middle between these bounds.
    let most = first.saturating_add(truncation).ok().map(|latest| latest.duration_since(trip.sent));
    let least = last.duration_since(trip.answered);
    match most {
        Some(most) if most >= least => {
            let width = most.saturating_sub(least);
            let uncertainty = width.checked_div(2).unwrap_or(width);
            Fact::Known(ClockOffset { offset: least.saturating_add(uncertainty), uncertainty })
        }
        _ => Fact::unknown("one of the two clocks was changed during the measurement"),
    }
}

/// Parses the output of `date +%s.%N`. Also returns by how much it may be early: a second, if it has no
/// fraction.
fn parse_clock_reading(value: &str) -> Option<(Timestamp, SignedDuration)> {
    let (seconds, fraction) = value.split_once('.').unwrap_or((value, ""));
    let is_number = |t: &str| !t.is_empty() && t.bytes().all(|b| b.is_ascii_digit());
    if !is_number(seconds) {
        return None;
    }
    let seconds: i64 = seconds.parse().ok()?;

    if is_number(fraction) {
        // Pad or cut the fraction to the nine digits of nanoseconds.
        let nanos: i32 = format!("{fraction:0<9}").get(..9)?.parse().ok()?;
        return Some((Timestamp::new(seconds, nanos).ok()?, SignedDuration::ZERO));
    }
    Some((Timestamp::from_second(seconds).ok()?, SignedDuration::from_secs(1)))
}

fn parse_octal(word: &str) -> Option<u32> {
    u32::from_str_radix(word, 8).ok()
}

/// Merges the temporary files that the probe found on the machine (`outer`) and where kwbase runs (`inner`).
/// The list counts as empty only if both searches ran.
fn leftover_files(outer: &Facts<'_>, inner: &Facts<'_>, why_missing: &str) -> Fact<Vec<Leftover>> {
    match (reported_leftovers(outer, NOT_REPORTED), reported_leftovers(inner, why_missing)) {
        (Fact::Known(found), Fact::Known(more)) => Fact::Known([found, more].concat()),
        (Fact::Known(found), _) | (_, Fact::Known(found)) if !found.is_empty() => Fact::Known(found),
        (Fact::Unknown(why), _) | (_, Fact::Unknown(why)) => Fact::Unknown(why),
    }
}

/// Returns the stray files that may hold private keys. They are unknown unless the probe says that it has
/// searched.
fn reported_leftovers(facts: &Facts<'_>, why_missing: &str) -> Fact<Vec<Leftover>> {
    if facts.one("left-looked").is_none() {
        return Fact::unknown(if facts.is_empty() { why_missing } else { "there is no `stat` on the host" });
    }

    // The login's home is searched twice: by itself, and as one of /home/*.
    let mut seen = BTreeSet::new();
    let distinct = facts.all("left").iter().filter(|line| seen.insert(**line));
    Fact::Known(distinct.filter_map(|line| parse_leftover(line)).collect())
}

fn parse_leftover(value: &str) -> Option<Leftover> {
    let (mode, rest) = value.split_once(' ')?;
    let (owner, path) = rest.split_once(' ')?;
    Some(Leftover { path: text(path), mode: parse_octal(mode)?, owner: text(owner) })
}

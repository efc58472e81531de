//! Parses the probe's reply. Any input has a result: a fact that is missing or incomplete is unknown.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};

use super::certificates::{authority_key, directory, pair};
use super::installed::{self, InfoError};
use super::items::{Facts, SILENT, limit};
use super::launch::Launch;
use super::network::{addresses, listener};
use super::processes::processes;
use super::{Question, users};
use crate::fact::Fact;
use crate::host_facts::{
    ClockOffset, Container, DirectoryUse, DirectoryUser, FileSystem, Installed, KeyMatch, Leftover, Limits,
    Listener, Machine, Owner, Rights, Setup, Space, StoreContent, StoreFacts, System, Unit, Writable,
    exports_in, text,
};
use crate::hosts::command::output;
use crate::hosts::reply::{self, Reply};
use crate::topology::Address;

/// The reason if no node is visible, but some may be hidden.
const HIDDEN: &str = "/proc hides the processes of other users; let commands run as root there (sudo)";

/// The operator's clock before the probe was sent, and after it was answered.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RoundTrip {
    pub(crate) sent: Timestamp,
    pub(crate) answered: Timestamp,
}

/// The result of the probe.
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
}

/// Returns a result in which every fact is unknown for the same reason.
pub(crate) fn nothing(question: &Question, why: &str) -> Report {
    read_items(question, &[], &[], None, why)
}

/// Parses the reply. If the inner part is missing, `stderr` provides the reason.
pub(crate) fn read(question: &Question, stdout: &str, stderr: &str, trip: Option<RoundTrip>) -> Report {
    let (also, items): (Vec<&str>, Vec<&str>) =
        Reply::read(stdout).items().iter().partition(|item| item.starts_with('X'));
    let code = items.last().and_then(|last| last.strip_prefix('Z'));
    let (Some(code), true) = (code, stdout.ends_with('\0')) else {
        return nothing(question, "the answer of the host was cut off");
    };
    // The outer part comes first, and begins with the clock. The inner part ends with `E`; if that is
    // missing, its items are dropped.
    let end = items.iter().rposition(|item| *item == "E");
    let begin = items.iter().position(|item| reply::keyed(item).is_none_or(|(key, _)| INNER.contains(&key)));
    let found = match (begin, end) {
        (Some(begin), Some(end)) => {
            let (outer, rest) = items.split_at_checked(begin).unwrap_or((&[], &[]));
            let (inner, tail) = rest.split_at_checked(end.saturating_sub(begin)).unwrap_or((rest, &[]));
            let outer: Vec<&str> = outer.iter().chain(tail).copied().collect();
            read_items(question, &outer, inner, trip, SILENT)
        }
        (begin, _) => {
            let outer = items.get(..begin.unwrap_or(items.len())).unwrap_or_default();
            let said = output::last_lines(stderr, 1);
            let why = match (question.prefix.first(), said.is_empty()) {
                (Some(prefix), true) => format!("'{prefix}' ended with exit code {}", text(code)),
                (Some(prefix), false) => {
                    format!("'{prefix}' ended with exit code {}: {}", text(code), text(&said))
                }
                (None, _) => "the answer of the host was cut off".to_owned(),
            };
            read_items(question, outer, &[], trip, &why)
        }
    };
    let also = also.iter().filter_map(|item| item.strip_prefix('X')).map(str::to_owned).collect();
    Report { also: Fact::Known(also), ..found }
}

/// The keys with which the inner part begins if there are no stores.
const INNER: [&str; 1] = ["version-state"];

/// Builds the result from the items of both parts. `missing` is the reason for facts whose items are absent.
fn read_items(
    question: &Question,
    outer: &[&str],
    inner: &[&str],
    trip: Option<RoundTrip>,
    missing: &str,
) -> Report {
    let (out, within) = (Facts::of(outer), Facts::of(inner));
    // `missing` explains an absent fact about the machine only if the probe printed nothing about the machine
    // at all.
    let silent = if outer.is_empty() { missing } else { SILENT };
    let secure = question.certs_dir.is_some();
    let (stores, can_authenticate, ports) = listed(question, inner, missing);
    let of_unit = Launch::read_unit(&out, !question.prefix.is_empty());
    let json = out.one("container").and_then(|line| line.splitn(4, ' ').nth(3));
    let of_container = Launch::of_container(json.unwrap_or_default());
    let (processes, surroundings) = processes(inner);
    let machine = Machine {
        program: question.program.clone(),
        inside: !question.prefix.is_empty(),
        system: match (out.one("kernel"), out.one("arch")) {
            (Some(kernel), Some(architecture)) => Fact::Known(System {
                id: out.one("os-ID").map(text),
                version: out.one("os-VERSION_ID").map(text),
                kernel: text(kernel),
                architecture: text(architecture),
            }),
            _ => Fact::unknown(silent),
        },
        user: out.word("user", silent),
        sudo: Fact::from_option(out.one("sudo").map(|v| v == "yes"), silent),
        installed: file(&out, "mode", silent, |text| installed::mode(text).map(Installed::from)),
        peers: file(&out, "node", silent, installed::peers),
        deploy_scripts: listed_if(&out, "deploy-looked", silent, || {
            out.all("deploy").iter().map(|p| text(p)).collect()
        }),
        unit: unit(&out, &of_unit, silent),
        container: container(question, &out, &of_container, silent),
        owner: question.owner.clone(),
        described: question.described.clone(),
        ports,
        addresses: addresses(&within, missing),
        binds: question.binds.clone(),
        clashes: Vec::new(),
        output_fault: match (&question.output_dir, out.one("output")) {
            (Some(dir), Some("absent")) => Some(format!("the directory {dir} is not there")),
            (Some(dir), Some("denied")) => Some(format!("cannot create a file in {dir}")),
            _ => None,
        },
        file_systems: file_systems(question, &within, missing),
        writable: writable(question, &within, missing),
        limits: Limits {
            open_files: limit(within.one("session-files"), missing),
            locked_memory: limit(within.one("session-memory"), missing),
            max_map_count: Fact::from_option(out.one("maps").and_then(|v| v.trim().parse().ok()), silent),
        },
        clock: clock(out.all("clock"), trip, silent),
        certificates: if secure { directory(question, inner, &within, missing) } else { Fact::Known(None) },
        authority_key: authority_key(question, &within, missing),
        leftovers: leftovers(&out, &within, missing),
        processes: match (within.one("proc-looked"), processes) {
            (Some("yes"), found) => Fact::Known(found),
            // A visible node is running, even if others may be hidden.
            (Some(_), found) if !found.is_empty() => Fact::Known(found),
            (Some(_), _) => Fact::unknown(HIDDEN),
            _ if inner.is_empty() => Fact::unknown(missing),
            _ => Fact::unknown("the host has no /proc"),
        },
    };
    Report {
        build: build(&question.program, &within, missing),
        stores,
        can_authenticate: match &machine.certificates {
            _ if !secure => Fact::Known(true),
            Fact::Known(Some(dir)) if !dir.damage(&["ca", "client.root"]).is_empty() => Fact::Known(false),
            _ => can_authenticate,
        },
        machine,
        setup: Setup {
            reserved: out
                .all("space")
                .iter()
                .filter_map(|line| space(line))
                .map(|(space, used)| {
                    (space.mount, space.size.saturating_sub(space.free).saturating_sub(used))
                })
                .collect(),
            unmounted: within.all("unmounted").iter().map(|point| shown(point)).collect(),
            processes: surroundings,
            exports: Some(exports(question, &within, missing)),
            ..super::launch::setup(&out, &of_unit)
        },
        command: if matches!(question.owner, Owner::Container { .. }) { of_container } else { of_unit },
        users: match out.one("use-looked") {
            Some(_) => users::read(out.all("use").iter().copied()),
            None => Fact::unknown(silent),
        },
        also: Fact::unknown(missing),
    }
}

/// Escapes the control characters and backslashes in a file name.
fn shown(name: &str) -> String {
    let mut text = String::new();
    for c in name.chars() {
        if c.is_control() || c == '\\' { text.extend(c.escape_debug()) } else { text.push(c) }
    }
    text
}

fn listed_if<T>(facts: &Facts<'_>, looked: &str, why: &str, list: impl FnOnce() -> Vec<T>) -> Fact<Vec<T>> {
    match facts.one(looked) {
        Some(_) => Fact::Known(list()),
        None if facts.is_empty() => Fact::unknown(SILENT),
        None => Fact::unknown(why),
    }
}

/// Parses the items that are not keyed: the stores, the readable certificates and the listening sockets.
fn listed(
    question: &Question,
    items: &[&str],
    missing: &str,
) -> (Vec<StoreFacts>, Fact<bool>, Fact<Vec<Listener>>) {
    let mut told: Vec<StoreFacts> = Vec::new();
    let mut seen: BTreeSet<String> = BTreeSet::new();
    let (mut readable, mut unreadable) = (0, 0);
    let mut ports: Option<Vec<Listener>> = None;
    for item in items {
        let mut rest = item.chars();
        let tag = rest.next();
        let value = rest.as_str();
        match tag {
            Some('S') => {
                seen.clear();
                let mut store = StoreFacts::new(
                    "",
                    match value {
                        "dir" => Fact::Known(StoreContent::Empty),
                        "absent" => Fact::Known(StoreContent::Absent),
                        "denied" => Fact::unknown("the user that runs kwbase cannot read it"),
                        "other" => Fact::unknown("it is not a directory (a file, or a broken link)"),
                        other => Fact::unknown(format!("the host reported '{}'", text(other).escape_debug())),
                    },
                );
                // Mount points are probed only for a directory that can be entered.
                if value == "dir" {
                    store.mounts = Fact::unknown("the host has no /proc/self/mountinfo");
                }
                told.push(store);
            }
            Some('M') => {
                if let Some(store) = told.last_mut() {
                    store.content = Fact::unknown("it holds more entries than can be listed");
                }
            }
            Some('R') => {
                if let Some(store) = told.last_mut() {
                    store.leads_to = Some(shown(value));
                }
            }
            Some('W') => {
                if let Some(store) = told.last_mut() {
                    store.unmovable = true;
                }
            }
            Some('B') => {
                if let Some(store) = told.last_mut() {
                    store.advertised = match text(value) {
                        address if address.is_empty() => {
                            Fact::unknown("kwbase.advertise-addr cannot be read")
                        }
                        address => Fact::Known(Some(Address::new(address))),
                    };
                }
            }
            Some('A') => {
                if let Some(store) = told.last_mut() {
                    store.asides.push(shown(value));
                }
            }
            Some('P') => match told.last_mut().map(|store| &mut store.mounts) {
                Some(Fact::Known(places)) => places.push(shown(value)),
                Some(last) => *last = Fact::Known(Vec::new()),
                None => {}
            },
            Some('N') => {
                let name = shown(value);
                if !seen.insert(name.clone()) {
                    continue;
                }
                match told.last_mut().map(|store| &mut store.content) {
                    Some(Fact::Known(StoreContent::InUse(names))) => {
                        names.push(name);
                    }
                    Some(last @ Fact::Known(_)) => *last = Fact::Known(StoreContent::InUse(vec![name])),
                    Some(Fact::Unknown(_)) | None => {}
                }
            }
            Some('C') if value.starts_with('+') => readable += 1,
            Some('C') => unreadable += 1,
            Some('T') => {
                ports.get_or_insert_default();
            }
            Some('L') => {
                if let (Some(ports), Some(listener)) = (&mut ports, listener(value)) {
                    ports.push(listener);
                }
            }
            _ => {}
        }
    }
    if let Some(ports) = &mut ports {
        ports.sort_unstable();
        ports.dedup();
    }
    let mut told = told.into_iter();
    let untold =
        || StoreFacts { mounts: Fact::unknown(missing), ..StoreFacts::new("", Fact::unknown(missing)) };
    let stores = question
        .directories
        .iter()
        .take(question.stores())
        .map(|(path, _)| StoreFacts { path: path.clone(), ..told.next().unwrap_or_else(untold) });
    let can = match (readable, unreadable) {
        (3, 0) => Fact::Known(true),
        (_, 1..) => Fact::Known(false),
        _ => Fact::unknown(missing),
    };
    let no_table = if items.is_empty() { missing } else { "the host has no /proc/net/tcp" };
    (stores.collect(), can, Fact::from_option(ports, no_table))
}

/// Parses the items of `probe::LOOKS`: the program's release, and the comparison of the key with the
/// certificate if there is a key.
pub(crate) fn looks(program: &str, items: &[&str]) -> (Fact<String>, Option<Fact<KeyMatch>>) {
    let facts = Facts::of(items);
    (build(program, &facts, SILENT), facts.one("pair").map(pair))
}

/// Returns the release that `kwbase version` printed.
fn build(program: &str, facts: &Facts<'_>, missing: &str) -> Fact<String> {
    let said = facts.one("version").unwrap_or_default();
    match facts.one("version-state") {
        None => Fact::unknown(missing),
        Some("absent") => {
            Fact::unknown(format!("{program}: the program is not there; install KWDB, or name its path"))
        }
        Some("denied") => Fact::unknown(format!("{program}: it is not an executable file")),
        Some("124") => Fact::unknown(format!("{program} version did not end in time")),
        Some("0") => match output::version(said) {
            Ok(version) => Fact::Known(text(&version.build)),
            Err(e) => Fact::unknown(format!("{program} version: {e}")),
        },
        Some(code) => Fact::unknown(format!(
            "{program} version ended with exit code {}: {}",
            text(code),
            text(&output::last_lines(said, 1))
        )),
    }
}

fn file<T>(
    facts: &Facts<'_>,
    name: &str,
    silent: &str,
    read: impl FnOnce(&str) -> Result<T, InfoError>,
) -> Fact<Option<T>> {
    match facts.one(&format!("{name}-state")) {
        Some("absent") => Fact::Known(None),
        Some("there") => match read(&facts.all(name).join("\n")) {
            Ok(found) => Fact::Known(Some(found)),
            Err(e) => Fact::Unknown(e.to_string()),
        },
        Some(_) => Fact::unknown("it is not readable"),
        None => Fact::unknown(silent),
    }
}

fn unit(facts: &Facts<'_>, command: &Launch, silent: &str) -> Fact<Option<Unit>> {
    let value = |name: &str| facts.unit(name).map(text);
    match (facts.one("unit-state"), value("LoadState").as_deref()) {
        (None, _) => Fact::unknown(silent),
        (Some("absent"), _) | (Some("there"), Some("not-found")) => Fact::Known(None),
        (Some("there"), Some(_)) => {
            match (value("ActiveState"), value("MainPID").map(|v| v.parse::<u32>())) {
                (Some(active), Some(Ok(pid))) => Fact::Known(Some(Unit {
                    active,
                    enabled: value("UnitFileState")
                        .filter(|v| !v.is_empty())
                        .unwrap_or_else(|| "none".to_owned()),
                    main_pid: Some(pid).filter(|pid| *pid != 0),
                    user: value("User").map(|user| if user.is_empty() { "root".to_owned() } else { user }),
                    starts: command.start_line(),
                })),
                _ => Fact::unknown("systemctl show left out a part of its state"),
            }
        }
        _ => Fact::unknown("systemctl did not answer"),
    }
}

fn container(
    question: &Question,
    facts: &Facts<'_>,
    command: &Launch,
    silent: &str,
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
    if let (Owner::Container { engine, .. }, Some("none")) = (&question.owner, facts.one("container-absent"))
    {
        return Fact::Unknown(format!("there is no program {engine} on the host"));
    }
    match (facts.one("container-unknown"), facts.one("container-absent")) {
        (Some(why), _) => Fact::unknown(text(why)),
        (None, Some(_)) => Fact::Known(None),
        (None, None) => Fact::unknown(silent),
    }
}

fn file_systems(question: &Question, facts: &Facts<'_>, missing: &str) -> Vec<FileSystem> {
    let mut spaces = facts
        .all("space")
        .iter()
        .map(|line| Fact::from_option(space(line).map(|(space, _)| space), "df did not answer"));
    let all = question.directories.iter().map(|(directory, purpose)| FileSystem {
        directory: directory.clone(),
        purpose: *purpose,
        space: spaces.next().unwrap_or_else(|| Fact::unknown(missing)),
    });
    let mut all: Vec<FileSystem> = all.collect();
    let mount = |space: &Fact<Space>| space.known().map(|space| space.mount.clone());
    if let Some((directory, space)) = question.default_series().zip(spaces.next())
        && all.first().is_some_and(|store| mount(&store.space) != mount(&space))
    {
        all.push(FileSystem { directory, purpose: DirectoryUse::TimeSeries, space });
    }
    all
}

/// Returns each directory for exports, with `true` if it is not empty.
fn exports(question: &Question, facts: &Facts<'_>, missing: &str) -> Vec<(String, Fact<bool>)> {
    let directories = question.directories.iter().enumerate().filter_map(|(index, (directory, purpose))| {
        let path = match purpose {
            DirectoryUse::Store => exports_in(directory),
            DirectoryUse::External => directory.clone(),
            DirectoryUse::TimeSeries => return None,
        };
        let is_used = match facts.all("exports").get(index).copied() {
            Some("yes") => Fact::Known(true),
            Some("no") => Fact::Known(false),
            Some(_) => Fact::unknown("the login cannot read it"),
            None => Fact::unknown(missing),
        };
        Some((path, is_used))
    });
    directories.collect()
}

/// Parses a line of `df -Pk`: source, 1024-byte blocks, used, available, percentage and mount point. The
/// first and the last may contain spaces. Also returns the used bytes.
fn space(line: &str) -> Option<(Space, u64)> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let at = words.windows(4).position(|w| match w {
        [size, used, free, share] => {
            [size, used, free].iter().all(|n| n.parse::<u64>().is_ok()) && share.ends_with('%')
        }
        _ => false,
    })?;
    let kilobytes = |at: usize| words.get(at)?.parse::<u64>().ok()?.checked_mul(1024);
    let space = Space {
        source: text(&words.get(..at)?.join(" ")),
        mount: text(&words.get(at + 4..)?.join(" ")),
        size: kilobytes(at)?,
        free: kilobytes(at + 2)?,
    };
    Some((space, kilobytes(at + 1)?))
}

fn writable(question: &Question, facts: &Facts<'_>, missing: &str) -> Vec<Writable> {
    let rights = facts.all("rights");
    let told = facts.all("write").iter().filter_map(|v| {
        let (answer, directory) = v.split_once(' ')?;
        Some(Writable {
            directory: text(directory),
            writable: Fact::Known(answer == "yes"),
            rights: rights.iter().find_map(|v| read_rights(v, directory)),
        })
    });
    let mut all: Vec<Writable> = told.collect();
    for (directory, _) in question.directories.iter().take(question.stores()) {
        let bare = directory.trim_end_matches('/');
        if !all.iter().any(|w| w.directory == bare) {
            all.push(Writable { directory: bare.to_owned(), writable: Fact::unknown(missing), rights: None });
        }
    }
    all
}

fn read_rights(value: &str, of: &str) -> Option<Rights> {
    let mut words = value.splitn(4, ' ');
    let (mode, owner, group) = (words.next()?, words.next()?, words.next()?);
    let mode = u32::from_str_radix(mode, 8).ok()?;
    (words.next()? == of).then(|| Rights { mode, owner: text(owner), group: text(group) })
}

/// Computes the clock offset from the machine's two readings. The first was taken after the probe was sent,
/// and the second before it was answered, so together they bound the offset.
fn clock(readings: &[&str], trip: Option<RoundTrip>, silent: &str) -> Fact<ClockOffset> {
    let Some(trip) = trip else { return Fact::unknown("no clock to compare with was given") };
    let ([first, .., last], true) = (readings, readings.len() > 1) else { return Fact::unknown(silent) };
    let (Some(first), Some(last)) = (reading(first), reading(last)) else {
        return Fact::unknown("the host reported its time in an unexpected format");
    };
    // A reading without a fraction may be up to a second early.
    let most = first.0.saturating_add(first.1).ok().map(|t| t.duration_since(trip.sent));
    let least = last.0.duration_since(trip.answered);
    match most {
        Some(most) if most >= least => {
            let width = most.saturating_sub(least);
            let uncertainty = width.checked_div(2).unwrap_or(width);
            Fact::Known(ClockOffset { offset: least.saturating_add(uncertainty), uncertainty })
        }
        _ => Fact::unknown("one of the two clocks was changed during the measurement"),
    }
}

fn reading(value: &str) -> Option<(Timestamp, SignedDuration)> {
    let (seconds, fraction) = value.split_once('.').unwrap_or((value, ""));
    let digits = |t: &str| !t.is_empty() && t.bytes().all(|b| b.is_ascii_digit());
    if !digits(seconds) {
        return None;
    }
    let seconds: i64 = seconds.parse().ok()?;
    if digits(fraction) {
        let nanos: i32 = format!("{fraction:0<9}").get(..9)?.parse().ok()?;
        return Some((Timestamp::new(seconds, nanos).ok()?, SignedDuration::ZERO));
    }
    Some((Timestamp::from_second(seconds).ok()?, SignedDuration::from_secs(1)))
}

fn octal(word: &str) -> Option<u32> {
    u32::from_str_radix(word, 8).ok()
}

/// Merges the temporary files that the probe found on the machine (`out`) and where kwbase runs (`within`).
/// The list counts as empty only if both searches ran.
fn leftovers(out: &Facts<'_>, within: &Facts<'_>, missing: &str) -> Fact<Vec<Leftover>> {
    let list = |facts: &Facts<'_>, silent: &str| match facts.one("left-looked") {
        Some(_) => {
            // The login's home is searched twice: by itself, and as one of /home/*.
            let mut seen = BTreeSet::new();
            let once = facts.all("left").iter().filter(|line| seen.insert(**line));
            Fact::Known(once.filter_map(|v| leftover(v)).collect::<Vec<_>>())
        }
        None if facts.is_empty() => Fact::unknown(silent),
        None => Fact::unknown("there is no `stat` on the host"),
    };
    match (list(out, SILENT), list(within, missing)) {
        (Fact::Known(found), Fact::Known(more)) => Fact::Known([found, more].concat()),
        (Fact::Known(found), _) | (_, Fact::Known(found)) if !found.is_empty() => Fact::Known(found),
        (Fact::Unknown(why), _) | (_, Fact::Unknown(why)) => Fact::Unknown(why),
    }
}

fn leftover(value: &str) -> Option<Leftover> {
    let (mode, rest) = value.split_once(' ')?;
    let (owner, path) = rest.split_once(' ')?;
    Some(Leftover { path: text(path), mode: octal(mode)?, owner: text(owner) })
}

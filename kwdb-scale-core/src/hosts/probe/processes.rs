//! Finds the nodes on a host by their command lines. The scripts start no process per node, because a machine
//! may run many.

use std::collections::BTreeMap;

use super::items::{NOT_REPORTED, parse_limit};
use crate::fact::Fact;
use crate::host_facts::{DEFAULT_STORE, Limit, NodeProcess, OtherService, Surroundings, text};
use crate::start_command::{Arguments, MemoryFlags};
use crate::topology::Address;

const START_SUBCOMMANDS: [&str; 3] = ["start", "start-single-replica", "start-single-node"];

/// Sets `nodes` to the `cmdline` files of the nodes, and prints them all in one item: a header with each
/// file's name, then one argument per line. The check for a running node uses it too.
/// [`SEES_ALL`](super::SEES_ALL) must precede it.
pub(crate) const PROCESSES: &str = include_str!("processes.sh");

/// Reports the user, the working directory and the limits of each process in `nodes`, and the container or
/// unit that its control group names.
///
/// A unit owns a node that is its main process or runs under its start script, or if it has no main process
/// and runs kwbase. Any other service, such as cron or a supervisor, is reported apart, because stopping it
/// would end more than the node. The container in which the script itself runs does not count.
pub(super) const PROCESS_DETAILS: &str = include_str!("kept.sh");

/// Returns the arguments of each node by its pid, from the item of [`PROCESSES`]. An argument with a line
/// break is split, but no flag of kwbase has one.
///
/// That item is the output of `head`: a line `==> /proc/PID/cmdline <==` for each process, and then one
/// argument a line.
pub(crate) fn command_lines<'a>(items: &[&'a str]) -> BTreeMap<u32, Vec<&'a str>> {
    let mut all: BTreeMap<u32, Vec<&str>> = BTreeMap::new();
    for listing in items.iter().filter_map(|item| item.strip_prefix("Knodes ")) {
        let mut current_pid = None;
        for line in listing.lines() {
            if let Some(file) = line.strip_prefix("==> ").and_then(|rest| rest.strip_suffix(" <==")) {
                current_pid = pid_in_path(file);
            } else if let Some(pid) = current_pid {
                all.entry(pid).or_default().push(line);
            }
        }
    }

    // `head` separates two files with a blank line.
    for words in all.values_mut() {
        words.pop_if(|word| word.is_empty());
    }
    all.retain(|_, words| words.get(1).is_some_and(|command| START_SUBCOMMANDS.contains(command)));
    all
}

/// Returns the pid in a path such as `/proc/7/cmdline`.
fn pid_in_path(file: &str) -> Option<u32> {
    file.strip_prefix("/proc/")?.split('/').next()?.parse().ok()
}

/// Returns the facts about each running node in the probe's `items`. Also returns, by pid, its surroundings,
/// such as its working directory and the service that it runs in.
pub(super) fn processes(items: &[&str]) -> (Vec<NodeProcess>, BTreeMap<u32, Surroundings>) {
    let mut processes = Vec::new();
    let mut all_surroundings = BTreeMap::new();

    for (pid, words) in command_lines(items) {
        let arguments = Arguments::parse(&words).without_old_flags();
        let Some(start_mode) = arguments.mode.clone() else { continue };
        let items = ProcessItems { items, pid };

        let container = items.value("Kin-container ");
        let surroundings = Surroundings {
            // A container's directories are not the machine's.
            directory: if container.is_none() { items.value("Kdirectory ") } else { None },
            advertised: arguments.address(),
            memory_flags: MemoryFlags::read(&arguments),
            service: items.other_service(),
        };
        let default_store = arguments.get("store").is_none().then_some(DEFAULT_STORE);

        processes.push(NodeProcess {
            pid,
            user: items.user().unwrap_or_default(),
            start_mode,
            stores: arguments
                .stores()
                .chain(default_store)
                .map(|path| text(&surroundings.absolute(path)))
                .collect(),
            listen_addr: arguments.get("listen-addr").map(text).map(Address::new),
            unit: items.value("Kof-unit "),
            container,
            open_files: items.limit("Max open files"),
            locked_memory: items.limit("Max locked memory"),
        });
        all_surroundings.insert(pid, surroundings);
    }
    (processes, all_surroundings)
}

/// The items of [`PROCESS_DETAILS`] about one process.
struct ProcessItems<'a> {
    items: &'a [&'a str],
    pid: u32,
}

impl ProcessItems<'_> {
    /// Returns the value of the item `KEY PID VALUE`.
    fn value(&self, key: &str) -> Option<String> {
        let mut values = self.items.iter().filter_map(|item| item.strip_prefix(key)?.split_once(' '));
        values.find(|(pid, _)| pid.parse() == Ok(self.pid)).map(|(_, value)| text(value))
    }

    /// Reads the item `key`, whose lines have the form `/proc/PID/FILE`, `separator`, text. Returns the texts
    /// of this process.
    fn lines(&self, key: &str, separator: char) -> impl Iterator<Item = &str> {
        let table = self.items.iter().find_map(|item| item.strip_prefix(key)).unwrap_or_default();
        let rows = table.lines().filter_map(move |line| line.split_once(separator));
        rows.filter(|(file, _)| pid_in_path(file) == Some(self.pid)).map(|(_, rest)| rest)
    }

    /// Returns the service in which the process runs, if that cannot be configured as its owner.
    fn other_service(&self) -> Option<OtherService> {
        match self.value("Kin-user-service ") {
            Some(unit) => Some(OtherService::User { unit, user: self.user().unwrap_or_default() }),
            None => self.value("Kin-service ").map(OtherService::System),
        }
    }

    fn user(&self) -> Option<String> {
        self.lines("Kowners ", ' ').next().map(text)
    }

    /// Parses a line such as `/proc/7/limits:Max open files    1024    524288    files`.
    fn limit(&self, name: &str) -> Fact<Limit> {
        let row = self.lines("Klimits ", ':').find_map(|row| row.strip_prefix(name));
        let numbers = row.map(|row| row.split_whitespace().take(2).collect::<Vec<_>>().join(" "));
        parse_limit(numbers.as_deref(), NOT_REPORTED)
    }
}

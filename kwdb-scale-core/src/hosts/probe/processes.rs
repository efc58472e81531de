//! Finds the nodes on a host by their command lines. The scripts start no process per node, because a machine
//! may run many.

use std::collections::BTreeMap;

use super::items::{SILENT, limit};
use crate::host_facts::{NodeProcess, text};
use crate::start_command::Arguments;
use crate::topology::Address;

/// The subcommands that start a node.
const STARTS: [&str; 3] = ["start", "start-single-replica", "start-single-node"];

/// Sets `nodes` to the `cmdline` files of the nodes, and prints them all in one item: a header with each
/// file's name, then one argument per line. The check for a running node uses it too.
/// [`SEES_ALL`](super::SEES_ALL) must precede it.
pub(crate) const PROCESSES: &str = include_str!("processes.sh");

/// Reports the user and the limits of each process in `nodes`, and the container or unit that its control
/// group names.
///
/// A login may run in a service too. So a unit counts only for its main process, or if it has none and runs
/// kwbase. The container in which the script itself runs does not count.
pub(super) const KEPT: &str = include_str!("kept.sh");

/// Returns the arguments of each node by its pid, from the item of [`PROCESSES`]. An argument with a line
/// break is split, but no flag of kwbase has one.
pub(crate) fn command_lines<'a>(items: &[&'a str]) -> BTreeMap<u32, Vec<&'a str>> {
    let mut all: BTreeMap<u32, Vec<&str>> = BTreeMap::new();
    for told in items.iter().filter_map(|item| item.strip_prefix("Knodes ")) {
        let mut at = None;
        for line in told.lines() {
            if let Some(file) = line.strip_prefix("==> ").and_then(|rest| rest.strip_suffix(" <==")) {
                at = process(file);
            } else if let Some(pid) = at {
                all.entry(pid).or_default().push(line);
            }
        }
    }
    // `head` separates two files with a blank line.
    for words in all.values_mut() {
        words.pop_if(|word| word.is_empty());
    }
    all.retain(|_, words| words.get(1).is_some_and(|command| STARTS.contains(command)));
    all
}

/// Returns the pid in a path such as `/proc/7/cmdline`.
fn process(file: &str) -> Option<u32> {
    file.strip_prefix("/proc/")?.split('/').next()?.parse().ok()
}

/// Returns the facts about each running node.
pub(super) fn processes(items: &[&str]) -> Vec<NodeProcess> {
    let told = |key: &str| items.iter().find_map(|item| item.strip_prefix(key)).unwrap_or_default();
    let owners: BTreeMap<u32, &str> = told("Kowners ")
        .lines()
        .filter_map(|line| line.split_once(' ').and_then(|(file, user)| Some((process(file)?, user))))
        .collect();
    let kept = |key: &str, pid: u32| {
        let mut values = items.iter().filter_map(|item| item.strip_prefix(key)?.split_once(' '));
        values.find(|(of, _)| of.parse() == Ok(pid)).map(|(_, value)| text(value))
    };
    // `/proc/7/limits:Max open files            1024                 524288               files`
    let limited = |what: &str, pid: u32| {
        let row = told("Klimits ").lines().find_map(|line| {
            let (file, row) = line.split_once(':')?;
            row.strip_prefix(what).filter(|_| process(file) == Some(pid))
        });
        let row = row.map(|row| row.split_whitespace().take(2).collect::<Vec<_>>().join(" "));
        limit(row.as_deref(), SILENT)
    };
    let read = |(pid, words): (u32, Vec<&str>)| {
        let arguments = Arguments::parse(&words);
        Some(NodeProcess {
            pid,
            user: text(owners.get(&pid).copied().unwrap_or_default()),
            start_mode: arguments.mode.clone()?,
            stores: arguments.stores().map(text).collect(),
            listen_addr: arguments.get("listen-addr").map(text).map(Address::new),
            unit: kept("Kof-unit ", pid),
            container: kept("Kin-container ", pid),
            open_files: limited("Max open files", pid),
            locked_memory: limited("Max locked memory", pid),
        })
    };
    command_lines(items).into_iter().filter_map(read).collect()
}

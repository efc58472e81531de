//! Checks the free space of disks. KWDB's own ratio ignores other files, such as backups, so it fills a disk
//! until the node dies.

use super::capacity::{FULL, store_load};
use super::machine::MIN_STORE_BYTES;
use super::{Check, InRepair, Input, Problem, Severities, When};
use crate::assess::disks::{Disk, store_disks};
use crate::assess::{Context, Member, Retry, Severity};
use crate::words;

const NEARLY_FULL_PERCENT: u32 = 95;

pub(super) const DISK_FREE: Check = Check {
    name: "disk-free",
    what: "counting all files, each receiver keeps 640 MiB free; only a warning for a disk that \
           ends 95 % full",
    source: "members died with 13 MiB free (observed)",
    severities: Severities {
        scale_out: Some(Severity::Warn),
        scale_in: Some(Severity::Refuse),
        replace: Some(Severity::Refuse),
        nothing: Some(Severity::Warn),
    },
    repair: InRepair::Warns,
    inputs: &[Input::Cluster, Input::Hosts],
    when: &[When::Plan, When::Start, When::Round, When::Mark, When::Status],
    run: check_disks,
    ..Check::DEFAULT
};

fn check_disks(cx: &Context<'_>) -> Vec<Problem> {
    let inflow = cx.flow().inflow(cx.leaving.iter().map(|node| store_load(cx, node)));
    let is_removal = !cx.leaving.is_empty();
    let bytes_arriving_on = |member| {
        if !is_removal {
            return None;
        }
        let share = inflow.onto(&member)?;
        Some(share.expected.unwrap_or(share.forced))
    };

    let mut found = Vec::new();
    for node in &cx.staying {
        // The check `disk-full` reports a store that KWDB itself counts as full.
        let mut stores = cx.disks().of_stores(node).into_iter().filter_map(|(_, disk)| disk);
        if is_removal && stores.any(|disk| disk.fraction() >= FULL) {
            continue;
        }
        let disks = cx.disks().as_host_sees(node);
        found.extend(check_node(&cx.name_of(node), &disks, bytes_arriving_on(Member::Node(node.id))));
    }

    // Other checks refuse a new host without room, and know if its old data is deleted first.
    for host in &cx.change.add {
        let disks = store_disks(cx.obs, host);
        if disks.iter().flatten().any(|disk| disk.free() < MIN_STORE_BYTES) {
            continue;
        }
        let problem =
            check_node(&format!("host {host}"), &disks, bytes_arriving_on(Member::Host(host.clone())));
        found.extend(problem.map(|problem| problem.warn_if(true)));
    }
    found
}

/// Refuses if the `arriving` bytes leave too little space on a disk of one node, and warns if a disk is
/// nearly full with them. `arriving` is `None` if the node receives nothing from leaving nodes.
fn check_node(name: &str, disks: &[Option<Disk>], arriving: Option<u64>) -> Option<Problem> {
    let gain_per_disk = arriving.unwrap_or(0).checked_div(disks.len() as u64)?;
    let left = |disk: &Disk| disk.free().saturating_sub(gain_per_disk);

    let too_small = disks.iter().flatten().find(|disk| arriving.is_some() && left(disk) < MIN_STORE_BYTES);
    let nearly_full =
        disks.iter().flatten().find(|disk| disk.percent_with(gain_per_disk as f64) >= NEARLY_FULL_PERCENT);
    let disk = too_small.or(nearly_full)?;

    let percent = disk.percent_with(0.0);
    let mut message = format!("a disk of {name} is {percent} % full, with {} free", words::size(disk.free()));
    if gain_per_disk > 0 {
        message.push_str(&format!(", and gets about {}", words::size(gain_per_disk)));
    }
    if too_small.is_some() {
        message.push_str(&format!("; {} must stay free", words::size(MIN_STORE_BYTES)));
    }

    let problem = Problem::new(message)
        .cure("add disk space, or delete any other files there: a node dies when its disk is full")
        .retry(Retry::WhenFactChanges(format!("disk of {name}")));
    Some(problem.warn_if(too_small.is_none()))
}

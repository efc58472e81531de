//! Checks on the free space in the stores of remaining members and new hosts.

use std::collections::BTreeMap;

use super::stores::OldDataOf;
use super::take_over::recommission_first;
use super::{Check, InRepair, Input, Problem, Severities, When};
use crate::assess::disks::{Disk, is_never_measured};
use crate::assess::flow::{Data, Inflow, Load, Share};
use crate::assess::{Context, Member, Retry, Severity};
use crate::fact::Fact;
use crate::host_facts::DirectoryUse;
use crate::host_facts::Space;
use crate::observation::Node;
use crate::rows::StoreRow;
use crate::topology::{HostName, StoreId};
use crate::words;

/// Disk usage from which a store receives no replicas at all (`maxFractionUsedThreshold`).
pub(in crate::assess) const FULL: f64 = 0.95;
/// Disk usage from which a store receives no replicas by rebalancing (`rebalanceToMaxFractionUsedThreshold`).
pub(crate) const REBALANCE_LIMIT: f64 = PROJECTED_PERMILLE as f64 / 1000.0;
/// [`REBALANCE_LIMIT`] in thousandths.
pub(super) const PROJECTED_PERMILLE: u64 = 925;

fn staying_stores<'a>(cx: &Context<'a>) -> Vec<(&'a Node, StoreId, Option<Disk>)> {
    let mut stores = Vec::new();
    for &node in &cx.staying {
        for (store, disk) in cx.disks().of_stores(node) {
            stores.push((node, store, disk));
        }
    }
    stores
}

pub(super) fn percent(fraction: f64) -> String {
    format!("{:.1} %", fraction * 100.0)
}

pub(super) const DISK_FULL: Check = Check {
    name: "disk-full",
    what: "every disk that remains is less than 95 % full",
    source: "maxFractionUsedThreshold (allocator_scorer.go)",
    severities: Severities::for_removals(Severity::Refuse),
    repair: InRepair::Warns,
    inputs: &[Input::Cluster, Input::Hosts],
    when: &[When::Plan, When::Start, When::Round, When::Mark],
    run: find_full_stores,
    ..Check::DEFAULT
};

fn find_full_stores(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for (node, store, disk) in staying_stores(cx) {
        let Some(disk) = disk else { continue };
        let fraction = disk.fraction();
        if fraction >= FULL {
            let name = cx.name_of(node);
            let store =
                if cx.newcomers.contains_key(&node.id) { "a store".to_owned() } else { format!("{store:#}") };
            let message = format!(
                "{store} of {name} is {} full, and a store that is {} full takes no replica",
                percent(fraction),
                percent(FULL)
            );
            let cure = format!("free or add disk space, or {}", recommission_first(cx, "scale out first"));
            let retry = Retry::WhenFactChanges(format!("disk of {name}"));
            found.push(Problem::new(message).cure(cure).retry(retry));
        }
    }
    found
}

/// Returns the bytes that move off a leaving store. KWDB reports `used` as 0 in the first minute after a
/// start, so 0 means unknown unless the store has no replicas.
fn bytes_to_move(row: &StoreRow, replicas: &Fact<u64>) -> Option<u64> {
    match (row.used?, replicas) {
        (0, Fact::Known(0)) => Some(0),
        (0, _) => None,
        (used, _) => Some(used),
    }
}

/// Returns each store of the leaving nodes, with the bytes that move off it if those are known.
fn leaving_stores<'a>(cx: &'a Context<'_>) -> impl Iterator<Item = (&'a Node, StoreId, Option<u64>)> {
    cx.leaving
        .iter()
        .flat_map(|n| n.stores.values().map(|s| (*n, s.id, bytes_to_move(&s.status, &s.replicas))))
}

/// Returns the bytes in a node's stores. Missing figures are skipped, and the check `disk-unknown` reports
/// them.
pub(super) fn stored_bytes(node: &Node) -> u64 {
    node.stores.values().filter_map(|store| store.status.used).fold(0, u64::saturating_add)
}

/// Returns how many of a dead node's `bytes` KWDB still has to copy to other nodes. If the node last reported
/// 100 replicas and 40 are not yet replaced, that is 40 %. For a live node it is all of them.
pub(super) fn unreplaced_bytes(node: &Node, bytes: u64) -> u64 {
    let reported: u64 = node.stores.values().filter_map(|store| store.status.range_count).sum();
    match (&node.is_live, &node.replicas) {
        (Fact::Known(false), Fact::Known(left)) if *left < reported => bytes / reported * left,
        _ => bytes,
    }
}

/// Returns the data that has to leave a node's stores. It includes time-series data, unless that is known to
/// be outside the stores.
pub(in crate::assess) fn store_load(cx: &Context<'_>, node: &Node) -> Load {
    let data: &[Data] = match cx.disks().of_series(node) {
        Ok(Some(_)) => &[Data::Relational],
        Ok(None) | Err(_) => &[Data::Relational, Data::Series],
    };
    Load { node: node.id, bytes: unreplaced_bytes(node, stored_bytes(node)), data }
}

/// A remaining or a new node that can take some of the data.
struct Receiver {
    name: String,
    /// The sum of its stores, or `None` if a figure is unknown.
    disk: Option<Disk>,
    share: Share,
}

/// Returns the sum of the file systems on which a new node has its stores.
fn new_host_disk(cx: &Context<'_>, host: &HostName) -> Option<Disk> {
    let facts = cx.host_facts(host)?;
    let machine = facts.machine.as_deref()?;
    let is_old_data_deleted = OldDataOf::is_deleted(&cx.hosts, cx.request, host);
    let as_disk = |space: &Space| {
        let room = if is_old_data_deleted { space.size } else { space.free };
        Disk { used: 0, room, size: space.size }
    };

    // Stores on the same file system have at most all of that.
    let mut mounts = BTreeMap::new();
    for store in machine.file_systems.iter().filter(|system| system.purpose == DirectoryUse::Store) {
        let space = store.space.known()?;
        let whole = as_disk(space);
        let own = as_disk(&facts.setup.space_of_store(store)?);

        let sum = mounts.get(&space.mount).map_or(own, |earlier| own.plus(*earlier));
        mounts.insert(
            &space.mount,
            Disk { used: 0, room: sum.room.min(whole.room), size: sum.size.min(whole.size) },
        );
    }
    mounts.into_values().reduce(Disk::plus).filter(|disk| disk.room > 0)
}

pub(super) const DISK_PROJECTED: Check = Check {
    name: "disk-projected",
    what: "the data that moves [fits into the stores](placement.md#disk-space) that can take it",
    source: "maxFractionUsedThreshold (allocator_scorer.go)",
    severities: Severities::for_removals(Severity::Refuse),
    repair: InRepair::Warns,
    inputs: &[Input::Cluster, Input::Hosts],
    when: &[When::Plan, When::Start, When::Round, When::Mark],
    run: check_data_fits,
    ..Check::DEFAULT
};

/// KWDB places no replica on a full store, so the decommission would hang otherwise.
fn check_data_fits(cx: &Context<'_>) -> Vec<Problem> {
    let inflow = cx.flow().inflow(cx.leaving.iter().map(|node| store_load(cx, node)));
    let receivers = receivers(cx, &inflow);

    let total_room: Option<u64> = receivers.iter().map(|receiver| receiver.disk.map(room_until_full)).sum();
    if let Some(total_room) = total_room
        && inflow.total() > total_room
    {
        let names = receivers.iter().map(|receiver| &receiver.name);
        let message = format!(
            "about {} must move, but the nodes that can take it ({}) have room for {} until they are {} \
             full",
            words::size(inflow.total()),
            super::truncated_list(names, cx.policy.list_ranges).join(", "),
            words::size(total_room),
            percent(FULL)
        );
        return vec![space_problem(cx, message)];
    }

    receivers.iter().filter_map(|receiver| check_share_fits(cx, receiver)).collect()
}

/// Returns the remaining members and new hosts that can take a part of `inflow`, the data of the leaving
/// nodes. Each comes with its share, and with the sum of its stores' disks.
fn receivers(cx: &Context<'_>, inflow: &Inflow<'_>) -> Vec<Receiver> {
    let mut receivers = Vec::new();
    for node in &cx.staying {
        let Some(share) = inflow.onto(&Member::Node(node.id)) else { continue };
        let disk = cx.disks().sum_of_stores(node);
        receivers.push(Receiver { name: cx.name_of(node), disk, share });
    }

    for host in &cx.change.add {
        let Some(share) = inflow.onto(&Member::Host(host.clone())) else { continue };
        receivers.push(Receiver { name: format!("host {host}"), disk: new_host_disk(cx, host), share });
    }
    receivers
}

fn room_until_full(disk: Disk) -> u64 {
    ((disk.room as f64 * FULL) as u64).saturating_sub(disk.used)
}

/// Checks the disk of one node that receives data from the leaving nodes. Refuses if the bytes that no other
/// node can take (`forced`) do not fit. Warns if the bytes that it will probably get (`expected`) nearly fill
/// it.
fn check_share_fits(cx: &Context<'_>, receiver: &Receiver) -> Option<Problem> {
    let Receiver { name, disk, share } = receiver;
    // The check `disk-full` reports stores that are already full.
    let disk = disk.filter(|disk| disk.fraction() < FULL)?;
    let now = percent(disk.fraction());
    let afterwards = disk.with_added(share.expected?).fraction();

    let room = room_until_full(disk);
    if share.forced > room {
        let message = format!(
            "{name} is {now} full and has room for {} until it is {} full, but about {} can move to no \
             other node",
            words::size(room),
            percent(FULL),
            words::size(share.forced)
        );
        return Some(space_problem(cx, message));
    }

    if afterwards > REBALANCE_LIMIT {
        let message = format!(
            "{name} is {now} full and would be about {} full with its share of the moved data",
            percent(afterwards)
        );
        return Some(space_problem(cx, message).warn_if(true));
    }
    None
}

fn space_problem(cx: &Context<'_>, message: String) -> Problem {
    let cure = if cx.change.add.is_empty() {
        format!("free or add disk space, {}", recommission_first(cx, "scale out first, or replace instead"))
    } else {
        "free or add disk space".to_owned()
    };
    Problem::new(message).cure(cure).retry(Retry::WhenFactChanges("free disk space".to_owned()))
}

pub(super) const DISK_OF_NEW_HOST: Check = Check {
    name: "disk-of-new-host",
    what: "with [zones](placement.md#zones): the stores of a new host have room for its share",
    source: "diversity ranks above balance (allocator_scorer.go)",
    severities: Severities::for_joins(Severity::Warn),
    inputs: &[Input::Cluster, Input::Hosts],
    when: &[When::Plan, When::Start, When::Round],
    run: check_new_stores_fit,
    ..Check::DEFAULT
};

/// Checks that each new host has room for its share in a cluster with locality zones. That share can be far
/// above average: a node that is alone in one of three zones gets a replica of every range.
fn check_new_stores_fit(cx: &Context<'_>) -> Vec<Problem> {
    if cx.single_replica() || !cx.layout_after().has_zones() {
        return Vec::new();
    }

    let bytes = cx.staying.iter().map(|node| stored_bytes(node)).fold(0, u64::saturating_add);
    let mut found = Vec::new();
    for host in &cx.change.add {
        if let Some(disk) = new_host_disk(cx, host)
            && let Some(share) = cx.bytes_on_new_host(host, &cx.staying, bytes)
            && disk.with_added(share).fraction() > REBALANCE_LIMIT
        {
            let message = format!(
                "host {host} gets about {} because of its locality, but its stores have room for {}",
                words::size(share),
                words::size((disk.room as f64 * REBALANCE_LIMIT) as u64)
            );
            let cure = "add disk space there, or add more hosts with that locality";
            found.push(Problem::new(message).cure(cure));
        }
    }
    found
}

pub(super) const DISK_UNKNOWN: Check = Check {
    name: "disk-unknown",
    what: "how full the disks are is known",
    source: "unknown is never zero",
    severities: Severities::for_removals(Severity::Warn),
    inputs: &[Input::Cluster, Input::Hosts],
    run: find_unknown_usage,
    ..Check::DEFAULT
};

fn find_unknown_usage(cx: &Context<'_>) -> Vec<Problem> {
    let mut missing = Vec::new();
    for (node, store, disk) in staying_stores(cx) {
        if disk.is_none() {
            missing.push(format!("{store:#} of {}", node.id));
        }
    }
    for (node, store, bytes) in leaving_stores(cx) {
        if bytes.is_none() {
            missing.push(format!("{store:#} of {}", node.id));
        }
    }
    if missing.is_empty() {
        return Vec::new();
    }

    let mut stores = cx.leaving.iter().flat_map(|node| node.stores.values());
    let is_gone_store_unknown = cx.is_repair() && leaving_stores(cx).any(|(_, _, bytes)| bytes.is_none());
    let cure = if is_gone_store_unknown {
        "a node that is gone can no longer measure its store: check with df that the other members have room for its share"
    } else if stores.any(|store| is_never_measured(&store.status)) {
        "KWDB has not measured the store, and never does if it is a symbolic link: check with du that the other \
         members have room for it"
    } else {
        "try again a minute after the node's start, when it has measured its disk"
    };
    vec![Problem::new(format!("the disk usage is unknown: {}", missing.join(", "))).cure(cure)]
}

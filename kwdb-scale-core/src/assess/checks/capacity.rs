//! Checks on the free space in the stores of remaining members and new hosts.

use std::collections::BTreeMap;

use super::Problem;
use super::machine::amount;
use super::stores::OldDataOf;
use super::take_over::recommission_first;
use crate::assess::disks::{Disk, is_never_measured};
use crate::assess::flow::{Data, Load, Share};
use crate::assess::{Context, Member, Retry};
use crate::fact::Fact;
use crate::host_facts::DirectoryUse;
use crate::observation::Node;
use crate::request::OldData;
use crate::rows::StoreRow;
use crate::topology::{HostName, StoreId};

/// Disk usage from which a store receives no replicas at all (`maxFractionUsedThreshold`).
const FULL: f64 = 0.95;
/// Disk usage from which a store receives no replicas by rebalancing (`rebalanceToMaxFractionUsedThreshold`).
pub(crate) const PROJECTED: f64 = PROJECTED_PERMILLE as f64 / 1000.0;
pub(super) const PROJECTED_PERMILLE: u64 = 925;

/// Returns the stores of the remaining members.
fn staying<'a>(cx: &Context<'a>) -> Vec<(&'a Node, StoreId, Option<Disk>)> {
    let of = |node: &&'a Node| {
        let node = *node;
        cx.disks().of_stores(node).into_iter().map(move |(store, disk)| (node, store, disk))
    };
    cx.staying.iter().flat_map(of).collect()
}

pub(super) fn percent(fraction: f64) -> String {
    format!("{:.1} %", fraction * 100.0)
}

pub(super) fn full(cx: &Context<'_>) -> Vec<Problem> {
    staying(cx)
        .into_iter()
        .filter_map(|(node, store, disk)| Some((node, store, disk?.fraction())))
        .filter(|(_, _, fraction)| *fraction >= FULL)
        .map(|(node, store, fraction)| {
            Problem::new(format!(
                "{store} of {} is {} full, and a store that is {} full takes no replica",
                node.id,
                percent(fraction),
                percent(FULL)
            ))
            .cure(format!("free or add disk space, or {}", recommission_first(cx, "scale out first")))
            .retry(Retry::WhenFactChanges(format!("disk of {}", node.id)))
            .warn_if(cx.is_gone())
        })
        .collect()
}

/// Returns the bytes that move off a leaving store. KWDB reports `used` as 0 in the first minute after a
/// start, so 0 means unknown unless the store has no replicas.
fn moving(row: &StoreRow, replicas: &Fact<u64>) -> Option<u64> {
    match (row.used?, replicas) {
        (0, Fact::Known(0)) => Some(0),
        (0, _) => None,
        (used, _) => Some(used),
    }
}

fn leaving<'a>(cx: &'a Context<'_>) -> impl Iterator<Item = (&'a Node, StoreId, Option<u64>)> {
    cx.leaving.iter().flat_map(|n| n.stores.values().map(|s| (*n, s.id, moving(&s.status, &s.replicas))))
}

/// Returns the bytes in a node's stores. Missing figures are skipped, and the check `disk-unknown` reports
/// them.
pub(super) fn stored(node: &Node) -> u64 {
    node.stores.values().filter_map(|store| store.status.used).fold(0, u64::saturating_add)
}

/// Reduces the `bytes` of a dead node in proportion to the replicas that KWDB has replaced since the node's
/// last status.
pub(super) fn still_there(node: &Node, bytes: u64) -> u64 {
    let reported: u64 = node.stores.values().filter_map(|store| store.status.range_count).sum();
    match (&node.is_live, &node.replicas) {
        (Fact::Known(false), Fact::Known(left)) if *left < reported => bytes / reported * left,
        _ => bytes,
    }
}

pub(super) fn store_load(cx: &Context<'_>, node: &Node) -> Load {
    let data: &[Data] = match cx.disks().of_series(node) {
        Ok(Some(_)) => &[Data::Relational],
        Ok(None) | Err(_) => &[Data::Relational, Data::Series],
    };
    Load { node: node.id, bytes: still_there(node, stored(node)), data }
}

/// A remaining or a new node that can take some of the data.
struct Receiver {
    name: String,
    /// The sum of its stores, or `None` if a figure is unknown.
    disk: Option<Disk>,
    share: Share,
}

/// Returns the sum of the file systems on which a new node has its stores.
fn new_disk(cx: &Context<'_>, host: &HostName) -> Option<Disk> {
    let machine = cx.obs.hosts.get(host)?.known()?.machine.as_deref()?;
    let is_freed = cx.request.options.old_data == OldData::Delete
        && OldDataOf::on(&cx.hosts, cx.request, host).is_some();
    let mut mounts = BTreeMap::new();
    for store in machine.file_systems.iter().filter(|system| system.purpose == DirectoryUse::Store) {
        let space = store.space.known()?;
        let room = if is_freed { space.size } else { space.free };
        mounts.insert(&space.mount, Disk { used: 0, room, size: space.size });
    }
    mounts.into_values().reduce(Disk::and).filter(|disk| disk.room > 0)
}

/// Checks that the data of the leaving nodes fits on the other nodes. KWDB places no replica on a full store,
/// so the decommission would hang otherwise.
pub(super) fn projected(cx: &Context<'_>) -> Vec<Problem> {
    let inflow = cx.flow().inflow(cx.leaving.iter().map(|node| store_load(cx, node)));
    let members = cx.staying.iter().filter_map(|node| {
        let disks: Option<Vec<Disk>> = cx.disks().of_stores(node).into_iter().map(|(_, disk)| disk).collect();
        let disk = disks.and_then(|disks| disks.into_iter().reduce(Disk::and));
        Some(Receiver { name: node.id.to_string(), disk, share: inflow.onto(&Member::Node(node.id))? })
    });
    let new = cx.change.add.iter().filter_map(|host| {
        Some(Receiver {
            name: format!("host {host}"),
            disk: new_disk(cx, host),
            share: inflow.onto(&Member::Host(host.clone()))?,
        })
    });
    let receivers: Vec<Receiver> = members.chain(new).collect();
    let cure = match cx.change.add.is_empty() {
        true => format!(
            "free or add disk space, {}",
            recommission_first(cx, "scale out first, or replace instead")
        ),
        false => "free or add disk space".to_owned(),
    };
    let problem = |message: String, is_mild: bool| {
        let retry = Retry::WhenFactChanges("free disk space".to_owned());
        Problem::new(message).cure(cure.clone()).retry(retry).warn_if(is_mild || cx.is_gone())
    };
    let room = |disk: Disk| ((disk.room as f64 * FULL) as u64).saturating_sub(disk.used);
    let all_room: Option<u64> = receivers.iter().map(|receiver| receiver.disk.map(room)).sum();
    if let Some(all_room) = all_room.filter(|all_room| inflow.total() > *all_room) {
        let names: Vec<&str> = receivers.iter().map(|receiver| receiver.name.as_str()).collect();
        let message = format!(
            "about {} must move, but the nodes that can take it ({}) have room for {} until they are {} full",
            amount(inflow.total()),
            super::some(names, cx.policy.list_ranges).join(", "),
            amount(all_room),
            percent(FULL)
        );
        return vec![problem(message, false)];
    }
    let judge = |Receiver { name, disk, share }: &Receiver| {
        // The check `disk-full` reports stores that are already full.
        let disk = disk.filter(|disk| disk.fraction() < FULL)?;
        let (now, then) = (percent(disk.fraction()), disk.with(share.expected?).fraction());
        if share.forced > room(disk) {
            let message = format!(
                "{name} is {now} full and has room for {} until it is {} full, but about {} can move to no other node",
                amount(room(disk)),
                percent(FULL),
                amount(share.forced)
            );
            return Some(problem(message, false));
        }
        let message = format!(
            "{name} is {now} full and would be about {} full with its share of the moved data",
            percent(then)
        );
        (then > PROJECTED).then(|| problem(message, true))
    };
    receivers.iter().filter_map(judge).collect()
}

/// Checks that each new host has room for its share in a cluster with locality zones. That share can be far
/// above average: a node that is alone in one of three zones gets a replica of every range.
pub(super) fn new_stores(cx: &Context<'_>) -> Vec<Problem> {
    if cx.single_replica() || !cx.layout_after().has_zones() {
        return Vec::new();
    }
    let bytes = cx.staying.iter().map(|node| stored(node)).fold(0, u64::saturating_add);
    let problem = |host: &HostName| {
        let (disk, share) = (new_disk(cx, host)?, cx.bytes_on_new_host(host, &cx.staying, bytes)?);
        let message = format!(
            "host {host} gets about {} because of its locality, but its stores have room for {}",
            amount(share),
            amount((disk.room as f64 * PROJECTED) as u64)
        );
        let cure = "add disk space there, or add more hosts with that locality";
        (disk.with(share).fraction() > PROJECTED).then(|| Problem::new(message).cure(cure))
    };
    cx.change.add.iter().filter_map(problem).collect()
}

pub(super) fn unknown(cx: &Context<'_>) -> Vec<Problem> {
    let staying = staying(cx).into_iter().filter(|(_, _, disk)| disk.is_none()).map(|(n, s, _)| (n, s));
    let leaving = leaving(cx).filter(|(_, _, bytes)| bytes.is_none()).map(|(n, s, _)| (n, s));
    let missing: Vec<String> =
        staying.chain(leaving).map(|(node, store)| format!("{store} of {}", node.id)).collect();
    if missing.is_empty() {
        return Vec::new();
    }
    let cure = match cx
        .leaving
        .iter()
        .flat_map(|node| node.stores.values())
        .any(|store| is_never_measured(&store.status))
    {
        true => {
            "KWDB does not measure a store that is a symbolic link: check with du that the other members have room for it"
        }
        false => "try again a minute after the node's start, when it has measured its disk",
    };
    vec![Problem::new(format!("the disk usage is unknown: {}", missing.join(", "))).cure(cure)]
}

//! Checks on disks.
//!
//! `used` is what the node's own files take; what else is on the disk counts as not there, as the allocator sees
//! it (`FractionUsed`, roachpb/metadata.go).

use super::Problem;
use super::machine::amount;
use crate::assess::{Context, Retry};
use crate::fact::Fact;
use crate::host_facts::{DirectoryUse, Space, StoreContent, StoreFacts};
use crate::observation::Node;
use crate::rows::{RangeKind, StoreRow};
use crate::topology::{HostName, StoreId};

/// At and above this fraction a store gets no replica (`maxFractionUsedThreshold`).
const FULL: f64 = 0.95;
/// At and above this fraction a store gets no replica for balance (`rebalanceToMaxFractionUsedThreshold`).
const PROJECTED: f64 = PROJECTED_PERMILLE as f64 / 1000.0;
const PROJECTED_PERMILLE: u64 = 925;

/// Bytes of KWDB's own files, and bytes that they may take in all.
#[derive(Clone, Copy)]
struct Disk {
    used: u64,
    room: u64,
}

impl Disk {
    /// `None` when unknown. `used` is 0 in the first minute of a process; then all that is not available counts.
    fn of(row: &StoreRow) -> Option<Self> {
        let (capacity, available) = (row.capacity?, row.available?);
        let disk = match row.used? {
            0 => Self { used: capacity.saturating_sub(available), room: capacity },
            used => Self { used, room: available.saturating_add(used) },
        };
        (disk.room > 0).then_some(disk)
    }

    fn fraction(self) -> f64 {
        self.used as f64 / self.room as f64
    }

    fn with(self, more: u64) -> Self {
        Self { used: self.used.saturating_add(more), ..self }
    }
}

fn disks<'a>(nodes: &'a [&'a Node]) -> impl Iterator<Item = (&'a Node, StoreId, Option<Disk>)> {
    nodes.iter().flat_map(|n| n.stores.values().map(|s| (*n, s.id, Disk::of(&s.status))))
}

fn percent(fraction: f64) -> String {
    format!("{:.1} %", fraction * 100.0)
}

pub(super) fn full(cx: &Context<'_>) -> Vec<Problem> {
    disks(&cx.staying)
        .filter_map(|(node, store, disk)| Some((node, store, disk?.fraction())))
        .filter(|(_, _, fraction)| *fraction >= FULL)
        .map(|(node, store, fraction)| {
            Problem::new(format!(
                "{store} of {} is {} full, and a store that is {} full takes no replica",
                node.id,
                percent(fraction),
                percent(FULL)
            ))
            .cure("free or add disk space, or scale out first")
            .retry(Retry::WhenFactChanges(format!("disk of {}", node.id)))
        })
        .collect()
}

/// Bytes that move when a node leaves. `used` is 0 in the first minute of a process: then unknown, unless it holds
/// no replica.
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

pub(super) fn projected(cx: &Context<'_>) -> Vec<Problem> {
    let bytes: Option<Vec<u64>> = leaving(cx).map(|(_, _, bytes)| bytes).collect();
    let staying: Vec<_> = disks(&cx.staying).collect();
    let (Some(bytes), Ok(stores)) = (bytes, u64::try_from(staying.len())) else { return Vec::new() };
    if stores == 0 {
        return Vec::new();
    }
    let share = bytes.into_iter().fold(0, u64::saturating_add) / stores;
    staying
        .into_iter()
        .filter_map(|(node, store, disk)| Some((node, store, disk?)))
        .filter(|(_, _, now)| now.fraction() < FULL && now.with(share).fraction() > PROJECTED)
        .map(|(node, store, now)| {
            Problem::new(format!(
                "{store} of {} is {} full and would be about {} full with its share of what leaves",
                node.id,
                percent(now.fraction()),
                percent(now.with(share).fraction())
            ))
            .cure("free or add disk space, or replace instead")
        })
        .collect()
}

/// A file system that has time-series data and no store. The server's figures leave it out, or add it to the store's.
struct SeriesDisk<'a> {
    host: &'a HostName,
    directory: &'a str,
    space: &'a Space,
}

impl SeriesDisk<'_> {
    fn used(&self) -> u64 {
        self.space.size.saturating_sub(self.space.free)
    }
}

/// The time-series disk of a node, as its host tells it. `None` where the data shares the disk of the store.
fn series_disk<'a>(cx: &Context<'a>, node: &Node) -> Result<Option<SeriesDisk<'a>>, String> {
    let host = cx.host_of(node).ok_or("no host is described for it")?;
    let facts = match cx.obs.hosts.get(host) {
        Some(Fact::Known(facts)) => facts,
        Some(Fact::Unknown(why)) => return Err(format!("host {host}: {why}")),
        None => return Err(format!("host {host} was not looked at")),
    };
    let machine =
        facts.machine.as_deref().ok_or_else(|| format!("host {host}: its machine was not looked at"))?;
    let of = |purpose: DirectoryUse| machine.file_systems.iter().filter(move |f| f.purpose == purpose);
    let stores: Vec<&str> =
        of(DirectoryUse::Store).filter_map(|f| Some(f.space.known()?.mount.as_str())).collect();
    // Only the first directory holds such data (server/config.go).
    let Some(series) = of(DirectoryUse::TimeSeries).next() else {
        // The disk of a directory that is not the node's says nothing.
        if let Some(store) = facts.stores.first().filter(|s| s.content == Fact::Known(StoreContent::Absent)) {
            return Err(format!("host {host}: its described store {} does not exist", store.path));
        }
        return match facts.stores.first().and_then(StoreFacts::series_mount) {
            Some(mount) => Err(format!("host {host}: {mount} is a disk of its own, whose room was not read")),
            None => Ok(None),
        };
    };
    match &series.space {
        Fact::Unknown(why) => Err(format!("{} of host {host}: {why}", series.directory)),
        Fact::Known(space) if stores.contains(&space.mount.as_str()) => Ok(None),
        Fact::Known(space) => Ok(Some(SeriesDisk { host, directory: &series.directory, space })),
    }
}

fn has_series(cx: &Context<'_>) -> bool {
    cx.obs.ranges.known().is_some_and(|ranges| ranges.iter().any(|r| r.kind == RangeKind::TimeSeries))
}

/// The most that a node can hold of time-series data: all on its disk for such data, or else all in its stores.
fn series_bytes(cx: &Context<'_>, node: &Node) -> u64 {
    match series_disk(cx, node) {
        Ok(Some(disk)) => disk.used(),
        // `disk-unknown` and `ts-disk-unknown` name the figures that are missing.
        _ if has_series(cx) => {
            node.stores.values().filter_map(|s| s.status.used).fold(0, u64::saturating_add)
        }
        _ => 0,
    }
}

/// KWDB guards no time-series disk: a node whose disk is full ends itself.
pub(super) fn series_full(cx: &Context<'_>) -> Vec<Problem> {
    let moving = cx.leaving.iter().map(|node| series_bytes(cx, node)).fold(0, u64::saturating_add);
    let takers = u64::try_from(cx.staying.len() + cx.change.add.len()).unwrap_or(u64::MAX).max(1);
    let share = moving / takers;
    let mut found = Vec::new();
    for node in &cx.staying {
        let Ok(Some(disk)) = series_disk(cx, node) else { continue };
        let after = disk.used().saturating_add(share);
        let most = disk.space.size / 1000 * PROJECTED_PERMILLE;
        if after <= most {
            continue;
        }
        let names: Vec<String> = node.stores.keys().map(ToString::to_string).collect();
        found.push(
            Problem::new(format!(
                "the time-series disk of {} (host {}, {}) has too little room for its share of what leaves: {} bytes ({}) are missing",
                names.join(", "),
                disk.host,
                disk.directory,
                after - most,
                amount(after - most),
            ))
            .evidence([format!(
                "{} on {}: {} of {} used, and up to {} would come; at most {} are to be used",
                disk.space.source,
                disk.space.mount,
                amount(disk.used()),
                amount(disk.space.size),
                amount(share),
                percent(PROJECTED)
            )])
            // Where it is too full as it is, fewer bytes that come are no help.
            .cure(match disk.used() > most || !cx.change.add.is_empty() {
                true => "free or add disk space there",
                false => "free or add disk space there, scale out first, or replace instead",
            })
            .retry(Retry::WhenFactChanges(format!("disk of host {}", disk.host))),
        );
    }
    found
}

/// Nodes whose time-series disk cannot be told, on a cluster that has such data or such disks.
pub(super) fn series_unknown(cx: &Context<'_>) -> Vec<Problem> {
    let nodes = cx.staying.iter().chain(&cx.leaving);
    if !has_series(cx) && !nodes.clone().any(|node| matches!(series_disk(cx, node), Ok(Some(_)))) {
        return Vec::new();
    }
    let lines: Vec<String> =
        nodes.filter_map(|node| Some(format!("{}: {}", node.id, series_disk(cx, node).err()?))).collect();
    if lines.is_empty() {
        return Vec::new();
    }
    vec![
        Problem::new(
            "how full the disks of time-series data are is unknown where they are not those of the stores",
        )
        .evidence(super::some(lines, cx.policy.list_ranges))
        .cure("describe the hosts, and let them be looked at; or look at the disks yourself"),
    ]
}

pub(super) fn unknown(cx: &Context<'_>) -> Vec<Problem> {
    let staying = disks(&cx.staying).filter(|(_, _, disk)| disk.is_none()).map(|(n, s, _)| (n, s));
    let leaving = leaving(cx).filter(|(_, _, bytes)| bytes.is_none()).map(|(n, s, _)| (n, s));
    let missing: Vec<String> =
        staying.chain(leaving).map(|(node, store)| format!("{store} of {}", node.id)).collect();
    if missing.is_empty() {
        return Vec::new();
    }
    vec![
        Problem::new(format!("how much of the disk is used is unknown: {}", missing.join(", ")))
            .cure("ask again a minute after the node's start, when it has measured its disk"),
    ]
}

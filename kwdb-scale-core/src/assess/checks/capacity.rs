//! Checks on the room that the disks of the remaining members and of new hosts have.

use super::Problem;
use super::machine::amount;
use super::stores::OldDataOf;
use crate::assess::disks::Disk;
use crate::assess::{Context, Retry, SeriesDisk};
use crate::fact::Fact;
use crate::observation::Node;
use crate::policy::{MIN_MEMBERS, TS_REBALANCE};
use crate::request::{OldData, Redistribution};
use crate::rows::StoreRow;
use crate::topology::{HostName, StoreId};

/// At and above this fraction a store gets no replica (`maxFractionUsedThreshold`).
const FULL: f64 = 0.95;
/// At and above this fraction a store gets no replica for balance (`rebalanceToMaxFractionUsedThreshold`).
const PROJECTED: f64 = PROJECTED_PERMILLE as f64 / 1000.0;
const PROJECTED_PERMILLE: u64 = 925;

/// The stores of the remaining members.
fn staying<'a>(cx: &Context<'a>) -> Vec<(&'a Node, StoreId, Option<Disk>)> {
    let of = |node: &&'a Node| {
        let node = *node;
        cx.disks().of_stores(node).into_iter().map(move |(store, disk)| (node, store, disk))
    };
    cx.staying.iter().flat_map(of).collect()
}

fn percent(fraction: f64) -> String {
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
    let staying = staying(cx);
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
                "{store} of {} is {} full and would be about {} full with its share of the moved data",
                node.id,
                percent(now.fraction()),
                percent(now.with(share).fraction())
            ))
            .cure("free or add disk space, or replace instead")
        })
        .collect()
}

/// The most that a leaving node gives to the disks of time-series data: all on its own such disk, or else all in its stores. Its stores
/// count too where `with_relational`.
fn leaving_bytes(cx: &Context<'_>, node: &Node, with_relational: bool) -> u64 {
    // `disk-unknown` and `ts-disk-unknown` name the figures that are missing.
    let stores = node.stores.values().filter_map(|s| s.status.used).fold(0, u64::saturating_add);
    match cx.disks().of_series(node) {
        Ok(Some(own)) if own.is_own => {
            cx.disks().series_bytes(node, &own).saturating_add(if with_relational { stores } else { 0 })
        }
        _ if cx.has_series => stores,
        _ => 0,
    }
}

/// The disk to which a node writes time-series data.
struct Target {
    disk: Disk,
    /// Its host and directory, or else its node.
    place: String,
    /// Who has told the figures.
    source: String,
    /// `true` if a store is on it too.
    is_shared: bool,
}

impl Target {
    fn of(series: &SeriesDisk<'_>) -> Self {
        Self {
            disk: series.disk(),
            place: format!("host {}, {}", series.host, series.directory),
            source: format!("{} on {}", series.space.source, series.space.mount),
            is_shared: !series.is_own,
        }
    }

    /// Returns the most bytes that may be used.
    fn limit(&self) -> u64 {
        self.disk.room / 1000 * PROJECTED_PERMILLE
    }

    /// Returns a problem if the disk has no room for `share` more bytes, which are a share of `what`.
    fn lacks_room(&self, owner: &str, share: u64, what: &str) -> Option<Problem> {
        let Self { disk, place, source, .. } = self;
        let missing = disk.with(share).used.checked_sub(self.limit()).filter(|missing| *missing > 0)?;
        let message = format!(
            "the time-series disk of {owner} ({place}) has too little room for its share of {what}: {missing} bytes ({}) are missing",
            amount(missing),
        );
        let evidence = format!(
            "{source}: {} of {} used, and up to {} would be added; the limit is {}",
            amount(disk.used),
            amount(disk.room),
            amount(share),
            percent(PROJECTED)
        );
        Some(Problem::new(message).evidence([evidence]))
    }
}

/// Returns `None` where the node gets no time-series data, or its disk is unknown.
fn target(cx: &Context<'_>, node: &Node) -> Option<Target> {
    let disks = cx.disks();
    if let Ok(Some(series)) = disks.of_series(node) {
        return (series.is_own || cx.has_series).then(|| Target::of(&series));
    }
    // KWDB guards the disk of a store, so that new nodes take what it has no room for.
    if !cx.has_series || !cx.change.add.is_empty() {
        return None;
    }
    let (_, disk) = disks.of_stores(node).into_iter().next()?;
    let place = disks.first_store(node).map(|(host, directory)| format!("host {host}, {directory}"));
    Some(Target {
        disk: disk?,
        place: place.unwrap_or_else(|| node.id.to_string()),
        source: "as reported by KWDB".to_owned(),
        is_shared: true,
    })
}

/// A node ends itself when its time-series disk is full. Where KWDB guards that disk, the decommission hangs instead.
pub(super) fn series_full(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = if cx.leaving.is_empty() { Vec::new() } else { full_on_members(cx) };
    found.extend(cx.change.add.iter().filter_map(|host| full_on_new_host(cx, host)));
    found
}

fn full_on_members(cx: &Context<'_>) -> Vec<Problem> {
    let takers = u64::try_from(cx.staying.len() + cx.change.add.len()).unwrap_or(u64::MAX).max(1);
    let [series_alone, with_relational] = [false, true].map(|with_relational| {
        let moving = cx.leaving.iter().map(|node| leaving_bytes(cx, node, with_relational));
        moving.fold(0, u64::saturating_add) / takers
    });
    let problem = |node: &&Node| {
        let target = target(cx, node)?;
        let each = if target.is_shared { with_relational } else { series_alone };
        let share = each.saturating_mul(cx.disks().sharing(node, cx.staying.iter().copied()));
        let store = node.stores.keys().next().map_or_else(|| node.id.to_string(), ToString::to_string);
        // Where it is too full as it is, fewer bytes that come are no help.
        let cure = match target.disk.used > target.limit() || !cx.change.add.is_empty() {
            true => "free or add disk space there",
            false => "free or add disk space there, scale out first, or replace instead",
        };
        let whose = cx.hosts.host_of(node).map_or_else(|| node.id.to_string(), |host| format!("host {host}"));
        let retry = Retry::WhenFactChanges(format!("disk of {whose}"));
        Some(target.lacks_room(&store, share, "the moved data")?.cure(cure).retry(retry))
    };
    cx.staying.iter().filter_map(problem).collect()
}

/// A new node starts empty, so it takes far more than an even share of what leaves: it ends with as much as every other member.
fn full_on_new_host(cx: &Context<'_>, host: &HostName) -> Option<Problem> {
    let disks = cx.disks();
    let series = disks.of_new_host(host).ok()?;
    let before = (cx.staying.len() + cx.leaving.len()).max(MIN_MEMBERS) as u64;
    let after = (cx.staying.len() + cx.change.add.len()).max(MIN_MEMBERS) as u64;
    let mut peers: Vec<&Node> = cx.leaving.iter().copied().filter(|node| !cx.states_gone(node)).collect();
    // KWDB guards the disk of a store. Other members take what it has no room for, unless every node needs every range.
    if !series.is_own && (peers.is_empty() || after > MIN_MEMBERS as u64 || !cx.has_series) {
        return None;
    }
    if cx.leaving.is_empty() && !balances_series(cx) {
        return None;
    }
    if peers.is_empty() {
        peers.extend(
            cx.staying.iter().filter(|node| matches!(disks.of_series(node), Ok(Some(disk)) if disk.is_own)),
        );
    }
    let bytes = peers.iter().map(|node| leaving_bytes(cx, node, !series.is_own)).fold(0, u64::saturating_add);
    let each = bytes.checked_div(peers.len() as u64)?.saturating_mul(before) / after;
    let new_disks = cx.change.add.iter().filter_map(|host| disks.of_new_host(host).ok());
    let mut target = Target::of(&series);
    if series.is_own
        && cx.request.options.old_data == OldData::Delete
        && OldDataOf::on(&cx.hosts, cx.request, host).is_some()
    {
        target.disk.used = 0;
    }
    let problem = target.lacks_room(
        "the new node",
        each.saturating_mul(disks.count_same(&series, new_disks)),
        "the data",
    )?;
    Some(
        problem
            .cure("free or add disk space there")
            .retry(Retry::WhenFactChanges(format!("disk of host {host}"))),
    )
}

/// Returns `true` if KWDB moves time-series ranges to a new node although no node leaves.
fn balances_series(cx: &Context<'_>) -> bool {
    let is_off =
        super::settings::is_off(cx, TS_REBALANCE) || cx.request.options.redistribution == Redistribution::Off;
    cx.has_series && !cx.single_replica() && !is_off
}

/// Nodes whose time-series disk or data cannot be measured, on a cluster that has such data or such disks.
pub(super) fn series_unknown(cx: &Context<'_>) -> Vec<Problem> {
    let disks = cx.disks();
    let mut found = Vec::new();
    // Nothing is read from a machine that is gone.
    let leaving = cx.leaving.iter().filter(|node| !cx.states_gone(node));
    let mut lines = disks.unknown_series(&cx.staying.iter().chain(leaving).copied().collect::<Vec<_>>());
    if cx.has_series {
        lines.extend(cx.change.add.iter().filter_map(|host| disks.of_new_host(host).err()));
    }
    if !lines.is_empty() {
        found.push(
            Problem::new("the usage of some time-series disks is unknown")
                .evidence(super::some(lines, cx.policy.list_ranges))
                .cure("configure the hosts and make them reachable, or check the disks yourself"),
        );
    }
    let uncounted = cx.leaving.iter().filter_map(|node| disks.of_series(node).ok()?).filter(|d| !d.is_own);
    found.extend(uncounted.filter(|_| cx.has_series).map(|series| {
        Problem::new(format!(
            "how much time-series data leaves host {} is unknown: KWDB does not count {}, which shares the disk of a store",
            series.host, series.directory
        ))
        .cure("measure that directory, and check that the remaining members have room for it")
    }));
    found
}

pub(super) fn unknown(cx: &Context<'_>) -> Vec<Problem> {
    let staying = staying(cx).into_iter().filter(|(_, _, disk)| disk.is_none()).map(|(n, s, _)| (n, s));
    let leaving = leaving(cx).filter(|(_, _, bytes)| bytes.is_none()).map(|(n, s, _)| (n, s));
    let missing: Vec<String> =
        staying.chain(leaving).map(|(node, store)| format!("{store} of {}", node.id)).collect();
    if missing.is_empty() {
        return Vec::new();
    }
    vec![
        Problem::new(format!("the disk usage is unknown: {}", missing.join(", ")))
            .cure("try again a minute after the node's start, when it has measured its disk"),
    ]
}

//! Checks on the free space for time-series data. KWDB does not stop a disk from filling up if it holds only
//! such data.

use super::capacity::{
    PROJECTED_PERMILLE, REBALANCE_LIMIT, percent, store_load, stored_bytes, unreplaced_bytes,
};
use super::stores::OldDataOf;
use super::unpacked::{advise_packing, footprint};
use super::{Cause, Check, InRepair, Input, Problem, Severities, When};
use crate::assess::disks::Disk;
use crate::assess::flow::{Data, Inflow, Load, series_replicas};
use crate::assess::{Context, Member, Retry, SeriesDisk, Severity};
use crate::observation::Node;
use crate::observation::unpacking::Footprint;
use crate::policy::{MIN_MEMBERS, TS_DEAD_REBALANCE, TS_REBALANCE};
use crate::request::Redistribution;
use crate::topology::HostName;
use crate::words;

pub(in crate::assess) fn separate_disk_bytes(cx: &Context<'_>, node: &Node) -> Option<u64> {
    let own = cx.disks().of_series(node).ok()?.filter(|disk| disk.is_own)?;
    Some(cx.disks().series_bytes(node, &own))
}

/// Returns an upper bound of a node's time-series data: all bytes on its separate disk, or else all bytes in
/// its stores.
fn series_bytes(cx: &Context<'_>, node: &Node) -> u64 {
    separate_disk_bytes(cx, node).unwrap_or_else(|| if cx.has_series { stored_bytes(node) } else { 0 })
}

/// Estimates the time-series data of a node whose host cannot be inspected, from the bytes per replica on the
/// separate disks of the remaining members.
fn estimate_bytes_from_peers(cx: &Context<'_>, node: &Node) -> Option<u64> {
    if cx.disks().of_series(node).is_ok() {
        return None;
    }

    let (peers, bytes): (Vec<&Node>, Vec<u64>) =
        cx.staying.iter().filter_map(|peer| Some((*peer, separate_disk_bytes(cx, peer)?))).unzip();
    if peers.is_empty() {
        return None;
    }

    let ranges = cx.obs.ranges.known()?;
    let total = bytes.into_iter().fold(0, u64::saturating_add);
    let per_replica = total.checked_div(series_replicas(ranges, &peers))?;
    Some(per_replica.saturating_mul(series_replicas(ranges, &[node])))
}

fn series_load(cx: &Context<'_>, node: &Node) -> Load {
    let bytes =
        estimate_bytes_from_peers(cx, node).unwrap_or_else(|| unreplaced_bytes(node, series_bytes(cx, node)));
    // If no range is listed as time-series, assume that the data on a time-series disk moves like relational
    // data.
    Load { node: node.id, bytes, data: if cx.has_series { &[Data::Series] } else { &[Data::Relational] } }
}

/// The disk to which a node writes time-series data.
struct ReceivingDisk {
    disk: Disk,
    /// Its host and directory for messages, or the node id if those are unknown.
    place: String,
    /// The origin of the usage figures, for messages.
    source: String,
    /// `true` if a store is on the same disk.
    is_shared: bool,
}

/// The bytes that arrive on one disk.
#[derive(Clone, Copy)]
struct Need {
    /// Their size on the senders.
    packed: u64,
    expected: u64,
    most: u64,
}

impl Need {
    /// Each of `nodes` receives `packed` bytes, which grow as `footprint` says.
    fn new(packed: u64, footprint: Footprint, nodes: u64) -> Self {
        let most_growth = footprint.peak.saturating_sub(footprint.packed);
        let with = |growth: u64| packed.saturating_add(growth).saturating_mul(nodes);
        Self {
            packed: with(0),
            expected: with(footprint.growth),
            most: with(most_growth.max(footprint.growth)),
        }
    }

    fn add_cure(self, cx: &Context<'_>, cure: &str) -> String {
        match advise_packing(cx) {
            Some(packing) if self.most > self.packed => format!("{cure}; or {packing}"),
            _ => cure.to_owned(),
        }
    }
}

impl ReceivingDisk {
    fn new(series: &SeriesDisk<'_>) -> Self {
        Self {
            disk: series.disk(),
            place: format!("host {}, {}", series.host, series.directory),
            source: format!("{} on {}", series.space.source, series.space.mount),
            is_shared: !series.is_own,
        }
    }

    fn limit(&self) -> u64 {
        self.disk.room / 1000 * PROJECTED_PERMILLE
    }

    /// Returns a problem if `need` can fill the disk beyond its limit, and `true` if it fits unless its copies grow
    /// more than expected. `owner` and `what` are only for the message: the store or host that has the disk, and the
    /// data, such as "the moved data".
    fn check_room(&self, owner: &str, need: Need, what: &str) -> Option<(Problem, bool)> {
        let Self { disk, place, source, .. } = self;
        let may_fit = disk.with_added(need.expected).used <= self.limit();
        let share = if may_fit { need.most } else { need.expected };
        let missing = disk.with_added(share).used.saturating_sub(self.limit());
        if missing == 0 {
            return None;
        }

        let has = if may_fit { "may have" } else { "has" };
        let message = format!(
            "the time-series disk of {owner} ({place}) {has} too little room for its share of {what}: \
             {missing} bytes ({}) are missing",
            words::size(missing),
        );
        let evidence = format!(
            "{source}: {} of {} used, and up to {} would be added; the limit is {}",
            words::size(disk.used),
            words::size(disk.room),
            words::size(share),
            percent(REBALANCE_LIMIT)
        );
        let growth = (share > need.packed).then(|| {
            format!(
                "{} of that is for copies that are stored uncompressed at first",
                words::size(share - need.packed)
            )
        });
        Some((Problem::new(message).evidence([evidence]).evidence(growth), may_fit))
    }
}

/// Returns the disk that receives a remaining node's time-series data, or `None` if it needs no check or is
/// unknown.
fn receiving_disk(cx: &Context<'_>, node: &Node) -> Option<ReceivingDisk> {
    let disks = cx.disks();
    // A disk that holds no store is always checked, and a shared one only if the cluster has time-series
    // data.
    if let Ok(Some(series)) = disks.of_series(node) {
        return (series.is_own || cx.has_series).then(|| ReceivingDisk::new(&series));
    }

    // Otherwise the data goes to the first store. That needs no check if hosts join: KWDB stops placing
    // replicas on a full store, so the new nodes take what does not fit.
    if !cx.has_series || !cx.change.add.is_empty() {
        return None;
    }

    let (_, disk) = disks.of_stores(node).into_iter().next()?;
    let place = disks.first_store(node).map(|(host, directory)| format!("host {host}, {directory}"));
    Some(ReceivingDisk {
        disk: disk?,
        place: place.unwrap_or_else(|| node.id.to_string()),
        source: "as reported by KWDB".to_owned(),
        is_shared: true,
    })
}

pub(super) const TS_DISK_FULL: Check = Check {
    name: "ts-disk-full",
    what: "the time-series disks of remaining members and new hosts have room for their share; with \
           `replace --gone`, those of the members only warn unless `ts_store_dead_rebalance` is off",
    source: "KWDB guards no such disk outside a store (storage/mvcc.go)",
    severities: Severities::for_changes(Severity::Refuse),
    repair: InRepair::Refuses(Cause::Harm),
    inputs: &[Input::Cluster, Input::Hosts, Input::Series],
    when: &[When::Plan, When::Start, When::Round, When::Mark],
    run: check_data_fits,
    ..Check::DEFAULT
};

/// Checks that the time-series disks have room for the data that moves. A node shuts down if its separate
/// time-series disk fills up. If the disk is a store's, KWDB stops using it and the decommission hangs
/// instead.
fn check_data_fits(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = if cx.leaving.is_empty() { Vec::new() } else { check_members_have_room(cx) };
    found.extend(cx.change.add.iter().filter_map(|host| check_new_host_room(cx, host)));
    found
}

fn check_members_have_room(cx: &Context<'_>) -> Vec<Problem> {
    let series_inflow = cx.flow().inflow(cx.leaving.iter().map(|node| series_load(cx, node)));

    // KWDB's used bytes of a store leave out a separate time-series disk, so add that.
    let store_loads = cx.leaving.iter().map(|node| store_load(cx, node));
    let with_series_disk = cx.leaving.iter().filter(|node| separate_disk_bytes(cx, node).is_some());
    let separate_loads = with_series_disk.map(|node| series_load(cx, node));
    let total_inflow = cx.flow().inflow(store_loads.chain(separate_loads));

    let mut found = Vec::new();
    for node in &cx.staying {
        let Some(target) = receiving_disk(cx, node) else { continue };
        // A disk that also has a store receives every kind of data.
        let inflow = if target.is_shared { &total_inflow } else { &series_inflow };
        found.extend(check_member_room(cx, node, &target, inflow));
    }
    found
}

fn check_member_room(
    cx: &Context<'_>,
    node: &Node,
    target: &ReceivingDisk,
    inflow: &Inflow<'_>,
) -> Option<Problem> {
    let expected = inflow.onto(&Member::Node(node.id)).and_then(|share| share.expected);
    let is_plain_scale_in = cx.change.add.is_empty() && !cx.is_repair();
    let per_node = match expected {
        Some(bytes) => bytes,
        // Without time-series ranges there is no share to estimate. A plain scale-in still checks that the
        // disk is not over the limit already.
        None if !cx.has_series && is_plain_scale_in => 0,
        None => return None,
    };
    // A disk that several nodes use receives the share of each.
    let sharing = cx.disks().sharing(node, cx.staying.iter().copied());
    let share = Need::new(per_node, footprint(cx, &Member::Node(node.id)), sharing);
    let store = match node.stores.keys().next() {
        Some(store) if !cx.newcomers.contains_key(&node.id) => store.to_string(),
        _ => cx.name_of(node),
    };
    let (problem, may_fit) = target.check_room(&store, share, "the moved data")?;

    // If the disk is already over the limit, adding nodes to reduce its share does not help.
    let cure = if target.disk.used > target.limit() || !cx.change.add.is_empty() {
        "free or add disk space there"
    } else {
        "free or add disk space there, scale out first, or replace instead"
    };

    let whose = cx.hosts.host_of(node).map_or_else(|| node.id.to_string(), |host| format!("host {host}"));
    let retry = Retry::WhenFactChanges(format!("disk of {whose}"));
    // A repair only warns in two cases: the disk also has a store, so KWDB stops filling it in time; or the
    // repair adds nodes, without which KWDB would put even more data on this disk.
    let only_warns = (target.is_shared && cx.is_repair()) || relieves_members(cx);
    Some(problem.cure(share.add_cure(cx, cure)).retry(retry).warn_if(only_warns || may_fit))
}

pub(super) const TS_DISK_SLOWS: Check = Check {
    name: "ts-disk-slows",
    what: "members whose time-series disk is so full that such ranges are [left to \
           KWDB](placement.md#time-series-ranges)",
    source: "the allocator, not the request, chooses the receiver",
    severities: Severities::for_changes(Severity::Info),
    inputs: &[Input::Cluster, Input::Hosts],
    run: find_full_receivers,
    ..Check::DEFAULT
};

/// Finds members whose time-series disk is over the limit already, and that lack a replica of some
/// time-series range, so that they could receive one.
fn find_full_receivers(cx: &Context<'_>) -> Vec<Problem> {
    let ranges = cx.obs.ranges.known().map_or(&[][..], Vec::as_slice);
    let series_ranges = ranges.iter().filter(|range| Data::of_range(range) == Data::Series).count() as u64;

    let mut problems = Vec::new();
    for node in &cx.staying {
        if let Some(target) = receiving_disk(cx, node)
            && target.disk.used > target.limit()
            && series_replicas(ranges, &[node]) < series_ranges
        {
            problems.push(Problem::new(format!(
                "the time-series disk of {} ({}) is over {} full, so time-series ranges move only at \
                 KWDB's own pace",
                node.id,
                target.place,
                percent(REBALANCE_LIMIT)
            )));
        }
    }
    problems
}

/// Returns `true` if a refusal would only fill the members' disks further. KWDB repairs the ranges of a dead
/// node by itself unless that is switched off, and without the new node all of that data goes to the members.
fn relieves_members(cx: &Context<'_>) -> bool {
    cx.is_repair() && !cx.change.add.is_empty() && !super::settings::is_off(cx, TS_DEAD_REBALANCE)
}

/// Checks the time-series disk of a new host. A new node starts empty and ends with as much data as the
/// members of its zone, which is far more than an even share of the leaving data.
fn check_new_host_room(cx: &Context<'_>, host: &HostName) -> Option<Problem> {
    let disks = cx.disks();
    let series = disks.of_new_host(host).ok()?;
    // KWDB measures a store only once a minute, which is too late for copies that grow. So those are always checked.
    let footprint = footprint(cx, &Member::Host(host.clone()));
    let per_node =
        bytes_to_fit_on_new_host(cx, &series).or((footprint.peak > 0).then_some(footprint.packed))?;
    let new_disks = cx.change.add.iter().filter_map(|host| disks.of_new_host(host).ok());
    // A disk that several new nodes use receives the share of each.
    let share = Need::new(per_node, footprint, disks.count_same(&series, new_disks));

    let mut target = ReceivingDisk::new(&series);
    if series.is_own && OldDataOf::is_deleted(&cx.hosts, cx.request, host) {
        target.disk.used = 0;
    }

    let (problem, may_fit) = target.check_room("the new node", share, "the data")?;
    // Do not refuse a repair for a disk that also has a store, because KWDB stops filling such a disk.
    let only_warns = target.is_shared && cx.is_repair();
    let retry = Retry::WhenFactChanges(format!("disk of host {host}"));
    let cure = share.add_cure(cx, "free or add disk space there");
    Some(problem.cure(cure).retry(retry).warn_if(only_warns || may_fit))
}

/// Estimates the bytes that a new node writes to its time-series disk, from those of the leaving nodes or
/// else of the members. Returns `None` if the disk needs no check, or if there is no node to compare with.
fn bytes_to_fit_on_new_host(cx: &Context<'_>, series: &SeriesDisk<'_>) -> Option<u64> {
    let mut peers: Vec<&Node> = cx.leaving.iter().copied().filter(|node| !cx.states_gone(node)).collect();

    // `is_own` means that no store is on this disk. If one is, KWDB stops filling the disk in time, and other
    // members take the rest. They cannot if live nodes leave and so few members remain that each needs every
    // range, so only that case is checked.
    let must_take_all = !peers.is_empty() && cx.live_after() <= MIN_MEMBERS && cx.has_series;
    if !series.is_own && !must_take_all {
        return None;
    }
    // In a scale-out, only balancing brings time-series data to the new node.
    if cx.leaving.is_empty() && !balances_series(cx) {
        return None;
    }

    if peers.is_empty() {
        peers.extend(cx.staying.iter().filter(|node| cx.disks().has_own_series_disk(node)));
    }
    let peer_bytes = peers.iter().map(|node| match separate_disk_bytes(cx, node) {
        // The new node has one disk for what this peer keeps on two.
        Some(bytes) if !series.is_own => bytes.saturating_add(stored_bytes(node)),
        _ => series_bytes(cx, node),
    });
    let total = peer_bytes.fold(0, u64::saturating_add);
    cx.bytes_on_new_host(series.host, &peers, total)
}

/// Returns `true` if KWDB moves time-series ranges to a new node although no node leaves.
fn balances_series(cx: &Context<'_>) -> bool {
    let is_off =
        super::settings::is_off(cx, TS_REBALANCE) || cx.request.options.redistribution == Redistribution::Off;
    cx.moves_series() && !is_off
}

pub(super) const TS_DISK_UNKNOWN: Check = Check {
    name: "ts-disk-unknown",
    what: "how full the disks for time-series data are is known",
    source: "unknown is never zero",
    severities: Severities::for_removals(Severity::Warn),
    inputs: &[Input::Cluster, Input::Hosts],
    run: find_unknown_usage,
    ..Check::DEFAULT
};

fn find_unknown_usage(cx: &Context<'_>) -> Vec<Problem> {
    let disks = cx.disks();
    let mut found = Vec::new();

    // Nothing is read from a machine that is gone.
    let leaving = cx.leaving.iter().filter(|node| !cx.states_gone(node));
    let nodes: Vec<&Node> = cx.staying.iter().chain(leaving).copied().collect();
    let mut lines = disks.unknown_series(&nodes);
    if cx.has_series {
        lines.extend(cx.change.add.iter().filter_map(|host| disks.of_new_host(host).err()));
    }
    if !lines.is_empty() {
        found.push(
            Problem::new("the usage of some time-series disks is unknown")
                .evidence(super::truncated_list(lines, cx.policy.list_ranges))
                .cure("configure the hosts and make them reachable, or check the disks yourself"),
        );
    }

    if cx.has_series {
        for node in &cx.leaving {
            if let Ok(Some(series)) = disks.of_series(node)
                && !series.is_own
            {
                let message = format!(
                    "how much time-series data leaves host {} is unknown: KWDB does not count {}, which \
                     shares the disk of a store",
                    series.host, series.directory
                );
                let cure = "measure that directory, and check that the remaining members have room for it";
                found.push(Problem::new(message).cure(cure));
            }
        }
    }
    found
}

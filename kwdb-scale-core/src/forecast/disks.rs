//! Estimates disk usage before and after a plan. Unlike KWDB's own figure, this counts all files on a disk.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::bytes::{Holdings, display_name, sum_if_known, used_bytes};
use super::data::{Moves, remaining_members};
use crate::assess::{Disk, Disks, Member, store_disks, without_reserved_blocks};
use crate::comparison::series_ranges;
use crate::fact::Fact;
use crate::observation::unpacking::Unpacking;
use crate::observation::{HostMap, Node, Observation};
use crate::plan::Plan;
use crate::topology::{HostName, NodeId};

/// The fullest disk of the members that stay.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Fullest {
    /// The member.
    pub node: NodeId,
    /// Its host, if that is configured.
    pub host: Option<HostName>,
    /// The directory of time-series data, if the fullest disk is a separate one for that.
    pub directory: Option<String>,
    /// Expected usage, in percent.
    pub percent: u32,
}

impl fmt::Display for Fullest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.host {
            Some(host) => write!(f, "{host}'s")?,
            None => write!(f, "that of node {}", self.node.0)?,
        }
        if let Some(directory) = &self.directory {
            write!(f, " {directory}")?;
        }
        write!(f, ", {} % full", self.percent)
    }
}

/// The role of a node in a plan.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// It is a new node.
    Joins,
    /// It is removed.
    Leaves,
    /// It remains a member.
    Stays,
}

/// The usage of a node's fullest disk.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[non_exhaustive]
pub struct DiskUse {
    /// The node, unless it has yet to join.
    pub node: Option<NodeId>,
    /// Its host, if that is configured.
    pub host: Option<HostName>,
    /// Its role in the plan.
    pub role: Role,
    /// The directory of time-series data, if the disk is a separate one for that.
    pub directory: Option<String>,
    /// Current usage, in percent.
    pub now: u32,
    /// Expected usage after the plan, in percent.
    pub after: u32,
}

/// Returns the disk of a remaining member that is fullest after the plan. Of equal ones, that is the first.
pub(super) fn fullest(disks: &Fact<Vec<DiskUse>>) -> Fact<Fullest> {
    let disks = match disks {
        Fact::Known(disks) => disks,
        Fact::Unknown(why) => return Fact::Unknown(why.clone()),
    };
    let disk =
        disks.iter().rev().filter(|disk| disk.role == Role::Stays).max_by_key(|disk| disk.after).cloned();
    let fullest = disk.and_then(|disk| {
        Some(Fullest { node: disk.node?, host: disk.host, directory: disk.directory, percent: disk.after })
    });
    Fact::from_option(fullest, "no remaining member has reported its disks")
}

/// Returns the usage of each node's fullest disk before and after the plan. It is unknown if the moves are.
pub(super) fn estimate(
    obs: &Observation,
    plan: &Plan,
    moves: &Fact<Moves>,
    holdings: &Holdings,
    unpacking: Option<&Unpacking>,
) -> Fact<Vec<DiskUse>> {
    match moves {
        Fact::Known(moves) => {
            disk_uses(obs, plan, moves, holdings, unpacking).map_or_else(Fact::Unknown, Fact::Known)
        }
        Fact::Unknown(why) => Fact::Unknown(why.clone()),
    }
}

/// Returns the usage of the fullest disk of each remaining, leaving and new node, or why that is unknown.
fn disk_uses(
    obs: &Observation,
    plan: &Plan,
    moves: &Moves,
    holdings: &Holdings,
    unpacking: Option<&Unpacking>,
) -> Result<Vec<DiskUse>, String> {
    let staying = &remaining_members(obs, plan);
    let hosts = HostMap::new(obs, &plan.request.inventory);
    let disks = Disks::new(&hosts);
    // A finding names the hosts and the causes.
    if !disks.unknown_series(staying).is_empty() {
        return Err("a time-series disk was not read".to_owned());
    }
    let leaving: Vec<&Node> = plan.leaving.iter().filter_map(|l| obs.nodes.get(&l.node)).collect();

    // `arriving` is the data that moves off the leaving nodes. Their other replicas are dropped.
    let arriving = DataBytes::on_nodes(&leaving, plan, holdings)?.times(moves.kept);
    // With new nodes, KWDB spreads all data anew. `balanced` is that total: the members' data and what
    // arrives, plus the replicas that ranges gain in a larger cluster (`added`).
    let held = if plan.change.add.is_empty() {
        DataBytes::default()
    } else {
        DataBytes::on_nodes(staying, plan, holdings)?
    };
    let balanced = held.plus(arriving).times(1.0 + moves.added);
    let growth = unpacking
        .map(|unpacking| growth_of_copies(obs, plan, moves, &leaving, unpacking))
        .unwrap_or_default();
    let estimator = Estimator { hosts: &hosts, plan, moves, holdings, staying, arriving, balanced, growth };

    let mut uses = Vec::new();
    for node in staying {
        uses.extend(estimator.node_use(node, Role::Stays)?);
    }
    for node in leaving {
        uses.extend(estimator.node_use(node, Role::Leaves)?);
    }
    for host in &plan.change.add {
        uses.extend(estimator.new_host_use(host));
    }
    Ok(uses)
}

/// Returns the bytes by which the time-series copies on each receiver outgrow their source.
fn growth_of_copies(
    obs: &Observation,
    plan: &Plan,
    moves: &Moves,
    leaving: &[&Node],
    unpacking: &Unpacking,
) -> BTreeMap<Member, f64> {
    let ranges = Vec::from_iter(series_ranges(obs));
    let per_range = |replicas: usize| replicas as f64 / ranges.len().max(1) as f64;
    let all = per_range(ranges.iter().map(|range| range.replicas.len()).sum());
    let left =
        per_range(leaving.iter().map(|node| ranges.iter().filter(|range| node.holds(range)).count()).sum());

    let mut growth = BTreeMap::new();
    for (member, shares) in &moves.shares {
        let share = match member {
            Member::Host(_) => all * shares.of_data,
            Member::Node(_) if plan.change.add.is_empty() => left * moves.kept * shares.of_leaving,
            Member::Node(_) => 0.0,
        };
        growth.insert(member.clone(), unpacking.on_receiver(share).growth as f64);
    }
    growth
}

/// Bytes of data, by the kind of disk that holds them.
#[derive(Clone, Copy, Default)]
struct DataBytes {
    in_stores: f64,
    on_series_disks: f64,
}

impl DataBytes {
    fn on_nodes(nodes: &[&Node], plan: &Plan, holdings: &Holdings) -> Result<Self, String> {
        let in_stores = match sum_if_known(nodes.iter().map(|node| data_in_stores(plan, node, holdings))) {
            Fact::Known(bytes) => bytes as f64,
            Fact::Unknown(why) => return Err(why),
        };
        let on_series_disks = nodes.iter().map(|node| holdings.separate_series_bytes(node) as f64).sum();
        Ok(Self { in_stores, on_series_disks })
    }

    fn plus(self, other: Self) -> Self {
        Self {
            in_stores: self.in_stores + other.in_stores,
            on_series_disks: self.on_series_disks + other.on_series_disks,
        }
    }

    fn times(self, factor: f64) -> Self {
        Self { in_stores: self.in_stores * factor, on_series_disks: self.on_series_disks * factor }
    }
}

struct Estimator<'a> {
    hosts: &'a HostMap<'a>,
    plan: &'a Plan,
    moves: &'a Moves,
    holdings: &'a Holdings,
    staying: &'a [&'a Node],
    /// The data that moves off the leaving nodes.
    arriving: DataBytes,
    /// The data that is spread over all members if nodes join.
    balanced: DataBytes,
    growth: BTreeMap<Member, f64>,
}

impl Estimator<'_> {
    fn growth_on(&self, member: &Member) -> f64 {
        self.growth.get(member).copied().unwrap_or(0.0)
    }

    fn node_use(&self, node: &Node, role: Role) -> Result<Option<DiskUse>, String> {
        let mut uses = self.store_uses(node, role)?;
        uses.extend(self.series_disk_use(node, role));

        let fullest = uses.into_iter().max_by_key(|disk| (disk.after, disk.now));
        Ok(fullest.map(|disk| DiskUse { host: self.plan.host_of(node.id).cloned(), ..disk }))
    }

    /// Returns the usage of each store's disk. Fails if one is unknown, unless the node leaves.
    fn store_uses(&self, node: &Node, role: Role) -> Result<Vec<DiskUse>, String> {
        let Self { hosts, plan, holdings, .. } = *self;
        let freed = freed_fraction(plan, node, holdings);
        // Some bytes of a store, such as its write-ahead logs, never move. A leaving node gives up all of
        // them.
        let movable_fraction = match (data_in_stores(plan, node, holdings), used_bytes(plan, node)) {
            (Fact::Known(data), Fact::Known(used @ 1..)) if role == Role::Stays => data as f64 / used as f64,
            _ => 1.0,
        };

        // The stores of a node get equal parts of its share.
        let stores = node.stores.len() as f64;
        let arriving = self.arriving.in_stores / stores;
        let balanced = self.balanced.in_stores / stores;

        let has_series_disk = matches!(Disks::new(hosts).of_series(node), Ok(Some(series)) if series.is_own);
        let growth = if has_series_disk { 0.0 } else { self.growth_on(&Member::Node(node.id)) / stores };

        let mut uses = Vec::new();
        for (disk, store) in Disks::new(hosts).as_host_sees(node).into_iter().zip(node.stores.values()) {
            let disk = match disk {
                Some(disk) => disk,
                None if role == Role::Leaves => continue,
                None => return Err(format!("{} does not report its disk usage", display_name(plan, node))),
            };

            let held = store.status.used.unwrap_or(0) as f64 * movable_fraction;
            let gain = self.bytes_gained(node, role, held, arriving, balanced, freed);
            let (now, after) = percent_before_and_after(disk, gain + growth);
            uses.push(DiskUse { node: Some(node.id), host: None, role, directory: None, now, after });
        }
        Ok(uses)
    }

    /// Returns the usage of a node's time-series disk, if it has a separate one.
    fn series_disk_use(&self, node: &Node, role: Role) -> Option<DiskUse> {
        let disks = Disks::new(self.hosts);
        let series = disks.of_series(node).ok().flatten().filter(|series| series.is_own)?;

        let held = disks.series_bytes(node, &series) as f64;
        let arriving = self.arriving.on_series_disks;
        let balanced = self.balanced.on_series_disks;
        // Time-series files stay until a vacuum, so balancing frees nothing.
        let freed = 0.0;
        let gain = self.bytes_gained(node, role, held, arriving, balanced, freed)
            + self.growth_on(&Member::Node(node.id));

        // Several nodes may share this disk. Each is assumed to gain as much as this one.
        let nodes_on_disk = disks.sharing(node, self.staying.iter().copied()) as f64;
        let disk = without_reserved_blocks(self.hosts.observation, series.host, series.space);
        let (now, after) = percent_before_and_after(disk, nodes_on_disk * gain);
        let directory = Some(series.directory.to_owned());
        Some(DiskUse { node: Some(node.id), host: None, role, directory, now, after })
    }

    /// Returns the bytes that a disk of `node` gains, or a negative number if it loses some. It has `held`
    /// bytes of data now, and a leaving node loses them all.
    ///
    /// In a scale-in, the disk gains the node's share of `arriving`, the bytes from the leaving nodes. If
    /// nodes join, it ends with the node's share of `balanced`, the bytes of all nodes afterwards. Only the
    /// fraction `freed` of a loss then becomes free space: from 100 GB to 60 GB with 0.5 gives -20 GB.
    fn bytes_gained(
        &self,
        node: &Node,
        role: Role,
        held: f64,
        arriving: f64,
        balanced: f64,
        freed: f64,
    ) -> f64 {
        if role == Role::Leaves {
            return -held;
        }

        let shares = self.moves.shares_of(&Member::Node(node.id));
        if self.plan.change.add.is_empty() || self.moves.shares.is_empty() {
            return arriving * shares.of_leaving;
        }

        let change = balanced * shares.of_data - held;
        if change < 0.0 { change * freed } else { change }
    }

    /// Estimates how full the store disks of the joining `host` are now and after the change. Returns the
    /// disk that ends up fullest. The data that the host gains is divided equally among its disks.
    fn new_host_use(&self, host: &HostName) -> Option<DiskUse> {
        let disks: Vec<Disk> = store_disks(self.hosts.observation, host).into_iter().flatten().collect();
        let has_series_disk = Disks::new(self.hosts).of_new_host(host).is_ok_and(|disk| disk.is_own);

        let series_in_stores = if has_series_disk { 0.0 } else { self.balanced.on_series_disks };
        let member = Member::Host(host.clone());
        let growth = if has_series_disk { 0.0 } else { self.growth_on(&member) };
        let gain =
            (self.balanced.in_stores + series_in_stores) * self.moves.shares_of(&member).of_data + growth;
        let gain_per_disk = gain / disks.len() as f64;

        let (now, after) = disks
            .iter()
            .map(|disk| percent_before_and_after(*disk, gain_per_disk))
            .max_by_key(|(_, after)| *after)?;
        Some(DiskUse { node: None, host: Some(host.clone()), role: Role::Joins, directory: None, now, after })
    }
}

/// Returns the bytes in the stores of a node that can move. Others, such as write-ahead logs, do not.
fn data_in_stores(plan: &Plan, node: &Node, holdings: &Holdings) -> Fact<u64> {
    let held = holdings.amount(node);
    let data = if holdings.separate_series_bytes(node) > 0 { held.relational } else { held.bytes };
    used_bytes(plan, node).map(|used| data.known().map_or(used, |data| used.min(*data)))
}

/// Returns the fraction of the bytes that leave a node's stores which becomes free space. Only relational
/// data does, because time-series files stay until a vacuum. Returns 0 if the split is unknown.
fn freed_fraction(plan: &Plan, node: &Node, holdings: &Holdings) -> f64 {
    // With time-series data on a disk of its own, the stores hold only relational data.
    if holdings.separate_series_bytes(node) > 0 {
        return 1.0;
    }

    // The size of relational data on disk is not reported, so take all data minus the time-series files.
    let series = holdings.amount(node).series;
    match (series, data_in_stores(plan, node, holdings)) {
        (Fact::Known(series), Fact::Known(data @ 1..)) => data.saturating_sub(series) as f64 / data as f64,
        _ => 0.0,
    }
}

fn percent_before_and_after(disk: Disk, gain: f64) -> (u32, u32) {
    (disk.percent_with(0.0), disk.percent_with(gain))
}

//! Estimates disk usage before and after a plan. Unlike KWDB's own figure, this counts all files on a disk.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::bytes::{Holdings, display_name, sum_if_known, used_bytes};
use super::data::{Moves, remaining_members, round_to_u64};
use crate::assess::{Disk, Disks, Member};
use crate::fact::Fact;
use crate::host_facts::{DirectoryUse, Space};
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

pub(super) fn estimate(
    obs: &Observation,
    plan: &Plan,
    moves: &Fact<Moves>,
    holdings: &Holdings,
) -> Fact<Vec<DiskUse>> {
    match moves {
        Fact::Known(moves) => disk_uses(obs, plan, moves, holdings).map_or_else(Fact::Unknown, Fact::Known),
        Fact::Unknown(why) => Fact::Unknown(why.clone()),
    }
}

fn disk_uses(
    obs: &Observation,
    plan: &Plan,
    moves: &Moves,
    holdings: &Holdings,
) -> Result<Vec<DiskUse>, String> {
    let staying = &remaining_members(obs, plan);
    let hosts = HostMap::new(obs, &plan.request.inventory);
    let disks = Disks::new(&hosts);
    if let Some(why) = disks.unknown_series(staying).into_iter().next() {
        return Err(format!("a time-series disk was not read: {why}"));
    }
    let leaving: Vec<&Node> = plan.leaving.iter().filter_map(|l| obs.nodes.get(&l.node)).collect();
    let data = |node: &Node| data_in_stores(plan, node, holdings);
    let sum = |nodes: &[&Node]| match sum_if_known(nodes.iter().map(|node| data(node))) {
        Fact::Known(bytes) => Ok(bytes as f64),
        Fact::Unknown(why) => Err(why),
    };
    let series =
        |nodes: &[&Node]| nodes.iter().map(|node| holdings.separate_series_bytes(node) as f64).sum::<f64>();
    let new = plan.change.add.len();
    // Each pair holds the bytes in the stores, and the bytes on separate time-series disks.
    let coming = [sum(&leaving)? * moves.kept, series(&leaving) * moves.kept];
    let held = if new > 0 { [sum(staying)?, series(staying)] } else { [0.0; 2] };
    // With new nodes, KWDB balances all the data.
    let in_all = [(held[0] + coming[0]) * (1.0 + moves.added), (held[1] + coming[1]) * (1.0 + moves.added)];
    let mut found = Vec::new();
    for (node, role) in
        staying.iter().map(|node| (node, Role::Stays)).chain(leaving.iter().map(|node| (node, Role::Leaves)))
    {
        let shares = moves.shares_of(&Member::Node(node.id));
        let freed = freed_fraction(plan, node, holdings);
        let gain = |own: f64, coming: f64, in_all: f64, freed: f64| match role {
            Role::Leaves => -own,
            _ if new > 0 && !moves.shares.is_empty() => {
                let change = in_all * shares.of_data - own;
                if change < 0.0 { change * freed } else { change }
            }
            _ => coming * shares.of_leaving,
        };
        let data_part = match (data(node), used_bytes(plan, node)) {
            (Fact::Known(data), Fact::Known(used @ 1..)) if role == Role::Stays => data as f64 / used as f64,
            _ => 1.0,
        };
        let mut all = Vec::new();
        let mut by_df =
            hosts.host_of(node).map(|host| store_disks(obs, host)).unwrap_or_default().into_iter();
        for ((_, disk), store) in disks.of_stores(node).into_iter().zip(node.stores.values()) {
            let (count, own) = (node.stores.len() as f64, store.status.used.unwrap_or(0) as f64 * data_part);
            match by_df.next().flatten().or(disk) {
                Some(disk) => all.push((
                    None,
                    percent_before_and_after(disk, gain(own, coming[0] / count, in_all[0] / count, freed)),
                )),
                None if role == Role::Leaves => {}
                None => return Err(format!("{} does not report its disk usage", display_name(plan, node))),
            }
        }
        if let Ok(Some(own)) = disks.of_series(node)
            && own.is_own
        {
            let sharing = disks.sharing(node, staying.iter().copied()) as f64;
            let gain = gain(disks.series_bytes(node, &own) as f64, coming[1], in_all[1], 0.0);
            all.push((
                Some(own.directory.to_owned()),
                percent_before_and_after(without_reserved_blocks(obs, own.host, own.space), sharing * gain),
            ));
        }
        if let Some((directory, (now, after))) =
            all.into_iter().max_by_key(|(_, (now, after))| (*after, *now))
        {
            found.push(DiskUse {
                node: Some(node.id),
                host: plan.host_of(node.id).cloned(),
                role,
                directory,
                now,
                after,
            });
        }
    }
    let joining = |host: &HostName| {
        let spaces: Vec<Disk> = store_disks(obs, host).into_iter().flatten().collect();
        let has_own = disks.of_new_host(host).is_ok_and(|disk| disk.is_own);
        let part = moves.shares_of(&Member::Host(host.clone())).of_data;
        let each = (in_all[0] + if has_own { 0.0 } else { in_all[1] }) * part / spaces.len() as f64;
        let (now, after) = spaces
            .iter()
            .map(|disk| percent_before_and_after(*disk, each))
            .max_by_key(|(_, after)| *after)?;
        Some(DiskUse { node: None, host: Some(host.clone()), role: Role::Joins, directory: None, now, after })
    };
    found.extend(plan.change.add.iter().filter_map(joining));
    Ok(found)
}

/// Returns the bytes in the stores of a node that can move. Others, such as write-ahead logs, do not.
fn data_in_stores(plan: &Plan, node: &Node, holdings: &Holdings) -> Fact<u64> {
    let held = holdings.amount(node);
    let data = if holdings.separate_series_bytes(node) > 0 { held.relational } else { held.bytes };
    used_bytes(plan, node).map(|used| data.known().map_or(used, |data| used.min(*data)))
}

/// Returns the fraction of the data that leaves a node's stores whose space is freed. Time-series files stay
/// until a vacuum, so nothing is promised if their share is unknown.
fn freed_fraction(plan: &Plan, node: &Node, holdings: &Holdings) -> f64 {
    if holdings.separate_series_bytes(node) > 0 {
        return 1.0;
    }

    // The size of relational data on disk is not reported, so take it as what the time-series files leave.
    let series = holdings.amount(node).series;
    match (series, data_in_stores(plan, node, holdings)) {
        (Fact::Known(series), Fact::Known(data @ 1..)) => data.saturating_sub(series) as f64 / data as f64,
        _ => 0.0,
    }
}

/// Returns the file systems of a host's stores, if the host was inspected.
fn store_disks(obs: &Observation, host: &HostName) -> Vec<Option<Disk>> {
    let machine = obs.hosts.get(host).and_then(|facts| facts.known()?.machine.as_deref());
    let stores = machine
        .into_iter()
        .flat_map(|machine| &machine.file_systems)
        .filter(|f| f.purpose == DirectoryUse::Store);
    stores.map(|store| Some(without_reserved_blocks(obs, host, store.space.known()?))).collect()
}

/// Returns a disk's size without reserved blocks, so that its percentage matches that of `df`.
fn without_reserved_blocks(obs: &Observation, host: &HostName, space: &Space) -> Disk {
    let reserved = obs.hosts.get(host).and_then(|facts| facts.known()?.setup.reserved.get(&space.mount));
    Disk { used: 0, room: space.free, size: space.size.saturating_sub(reserved.copied().unwrap_or(0)) }
}

/// Returns how full a disk is before and after it gains some bytes, rounded up as `df` does.
fn percent_before_and_after(disk: Disk, gain: f64) -> (u32, u32) {
    let taken = disk.size.saturating_sub(disk.room.saturating_sub(disk.used)) as f64;
    let percent = |bytes: f64| {
        u32::try_from(round_to_u64((100.0 * bytes / disk.size.max(1) as f64).ceil())).unwrap_or(u32::MAX)
    };
    (percent(taken), percent(taken + gain))
}

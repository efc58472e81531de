//! Estimates how much data moves, and to which nodes.

use std::collections::{BTreeMap, BTreeSet};

use super::bytes::{Amount, Holdings, sum_if_known, used_bytes};
use crate::assess::{
    Data, Flow, Layout, Load, Member, Members, balances_series, count_factors, table_factors,
};
use crate::fact::Fact;
use crate::health::needed;
use crate::observation::{Node, Observation};
use crate::plan::{Plan, Step};
use crate::rows::{RangeKind, RangeRow};
use crate::topology::{NodeClass, StartMode, StoreId};
use crate::zone::ZoneSet;

/// The replicas that move in one step.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Move {
    /// Number of replicas.
    pub replicas: f64,
    /// Number of time-series replicas among them that cannot be requested.
    pub series: f64,
    /// Effective number of receiving stores: `replicas` divided by the most that one store receives.
    pub receivers: f64,
    /// Average number of replicas on a node afterwards, which determines the length of a scanner round.
    pub replicas_per_node: f64,
}

/// The replicas that a plan moves.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Moves {
    /// The moves of each step that waits for nodes to become empty.
    pub emptied: Vec<Move>,
    /// For each new node, the copies that must finish before it counts as joined, because ranges need more
    /// replicas in the larger cluster.
    pub grown: Vec<Move>,
    /// The moves that balance ranges onto the new nodes.
    pub spread: Move,
    /// Fraction of the scanners' time for `spread` that is still needed after the relational ranges were
    /// requested.
    pub unrequested: f64,
    /// Number of replicas on the leaving nodes, including those that are dropped instead of moved.
    pub leaving: f64,
    /// Fraction of the user's ranges that are time-series ranges.
    pub series: f64,
    /// Fraction of the leaving nodes' data that moves. The rest is dropped, because ranges need fewer
    /// replicas.
    pub kept: f64,
    /// Average number of times that the same data moves. Above 1 if nodes leave in batches.
    pub times: f64,
    /// Fraction of all members' data that balancing moves to new nodes.
    pub evened: f64,
    /// Fraction of all members' data that gets an extra copy, because ranges need more replicas.
    pub added: f64,
    /// The shares of each remaining and each new node.
    pub shares: BTreeMap<Member, Shares>,
}

/// The shares that one node gets, as fractions.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Shares {
    /// Share of the leaving nodes' data.
    pub of_leaving: f64,
    /// Share of all data, once the cluster is balanced.
    pub of_data: f64,
    /// Share of all replicas at that time, including those of system ranges.
    of_replicas: f64,
}

/// Rounds an estimate to a non-negative integer.
pub(super) fn round_to_u64(count: f64) -> u64 {
    count.round().max(0.0) as u64
}

/// Replicas of the nodes that leave.
#[derive(Default)]
struct LeavingReplicas {
    /// Number of replicas that move instead of being dropped.
    placed: f64,
    all: f64,
    series: f64,
    /// Like `placed` and `all`, but without system ranges, which are small.
    user_placed: f64,
    user_all: f64,
}

/// Replicas of the ranges that hold nearly all bytes: those of tables, if there are any.
#[derive(Default)]
struct DataReplicas {
    before: f64,
    after: f64,
    /// Those that move off the leaving nodes.
    placed: f64,
    /// Those that ranges gain while the new nodes join.
    added: f64,
}

impl Moves {
    pub(super) fn estimate(obs: &Observation, plan: &Plan, holdings: &Holdings) -> Fact<Self> {
        if obs.start_mode().known() == Some(&StartMode::SingleReplica) {
            return Fact::Known(Self::default());
        }
        let (ranges, zones) = match (&obs.ranges, &obs.zones) {
            (Fact::Known(ranges), Fact::Known(zones)) => (ranges, ZoneSet::build(zones)),
            (Fact::Unknown(why), _) => return Fact::unknown(format!("ranges: {why}")),
            (_, Fact::Unknown(why)) => return Fact::unknown(format!("zones: {why}")),
        };
        let gone: BTreeSet<StoreId> =
            plan.leaving.iter().flat_map(|node| node.stores.iter().copied()).collect();
        let mut leaving = LeavingReplicas::default();
        let mut wanted = vec![0.0; plan.change.add.len()];
        let has_tables = ranges.iter().any(|range| Data::of(range) != Data::System);
        let mut sized = DataReplicas::default();
        let requests_series = plan.may_request_series();
        for range in ranges {
            let here = range.replicas.iter().filter(|store| gone.contains(store)).count();
            let (voters, stay) = (range.replicas.len(), range.replicas.len() - here);
            let factor = zones.candidates(range).known().map(|zone| zone.max);
            let need = |members: usize| {
                factor.map_or(voters, |factor| usize::try_from(needed(factor, members)).unwrap_or(voters))
            };
            let placed = here.min(need(plan.members_after).saturating_sub(stay)) as f64;
            let is_own = range.database.as_deref().is_some_and(|name| !["", "system"].contains(&name));
            leaving.all += here as f64;
            leaving.placed += placed;
            if range.kind == RangeKind::TimeSeries && !requests_series {
                leaving.series += placed;
            }
            if is_own {
                leaving.user_all += here as f64;
                leaving.user_placed += placed;
            }
            for (index, wanted) in wanted.iter_mut().enumerate() {
                let more =
                    need(plan.members_before + index + 1).saturating_sub(need(plan.members_before + index));
                *wanted += more as f64;
            }
            if !has_tables || Data::of(range) != Data::System {
                sized.before += voters as f64;
                sized.after += need(plan.members_after) as f64;
                sized.placed += placed;
                sized.added +=
                    need(plan.members_before + wanted.len()).saturating_sub(need(plan.members_before)) as f64;
            }
        }
        let kept = match leaving.user_all > 0.0 {
            true => leaving.user_placed / leaving.user_all,
            false => ratio(leaving.placed, leaving.all),
        };
        let count = |kind| ranges.iter().filter(|range| Data::of(range) == kind).count() as f64;
        let series = ratio(count(Data::Series), count(Data::Series) + count(Data::Relational));
        let shares = shares_by_member(obs, plan, holdings, ranges, &zones);
        let mut moves = Self { kept, series, leaving: leaving.all, shares, ..Self::default() };
        moves.simulate_steps(obs, plan, &leaving, &wanted);
        if !requests_series || !balances_series(obs, &plan.request) {
            // The scanners fill the share that is left for time-series ranges with any range that a new node
            // still lacks.
            let (all, series) = (ranges.len() as f64, count(Data::Series));
            let lacking = (all - series) * (1.0 - ratio(moves.spread.replicas_per_node, all)).max(0.0);
            moves.unrequested = ratio(series, series + lacking);
        }
        moves.times = ratio(moves.emptied.iter().map(|m| m.replicas).sum(), leaving.placed);
        moves.added = ratio(sized.added, sized.before);
        moves.evened = ratio(moves.replicas_from_balancing(plan, &sized), sized.before);
        Fact::Known(moves)
    }

    /// Returns the shares of a node. One that leaves in a later batch gets an average share until then.
    pub(super) fn shares_of(&self, member: &Member) -> Shares {
        let average = Shares { of_leaving: ratio(1.0, self.shares.len() as f64), ..Shares::default() };
        self.shares.get(member).copied().unwrap_or(average)
    }

    /// Counts the replicas that new nodes get by balancing, in addition to those that ranges gain and those that leave other nodes.
    fn replicas_from_balancing(&self, plan: &Plan, sized: &DataReplicas) -> f64 {
        let new: Vec<Shares> =
            plan.change.add.iter().map(|host| self.shares_of(&Member::Host(host.clone()))).collect();
        let taken = new.iter().map(|shares| shares.of_leaving).sum::<f64>().min(1.0);
        let settled = sized.after * new.iter().map(|shares| shares.of_data).sum::<f64>();
        (settled - sized.added - sized.placed * taken).max(0.0)
    }

    /// Simulates the steps while tracking each node's replica count, and records the moves of each step.
    fn simulate_steps(&mut self, obs: &Observation, plan: &Plan, leaving: &LeavingReplicas, wanted: &[f64]) {
        let count = |node: &Node| node.replicas.known().map_or(0.0, |n| *n as f64);
        let mut nodes: Vec<(Member, f64)> = obs
            .nodes
            .values()
            .filter(|node| node.class == NodeClass::Member || plan.leaving(node.id).is_some())
            .map(|node| (Member::Node(node.id), count(node)))
            .collect();
        let (placed, series) = (ratio(leaving.placed, leaving.all), ratio(leaving.series, leaving.placed));
        let per_store = |node: &Node| {
            Some(self.shares.get(&Member::Node(node.id))?.of_leaving / node.stores.len().max(1) as f64)
        };
        let receivers = ratio(1.0, obs.nodes.values().filter_map(per_store).fold(0.0, f64::max)).max(1.0);
        let (mut joined, mut empty) = (wanted.iter(), 0.0);
        for step in &plan.steps {
            match step {
                Step::Join { host, .. } => {
                    let (member, replicas) =
                        (Member::Host(host.clone()), joined.next().copied().unwrap_or_default());
                    empty += self.shares_of(&member).of_leaving.ceil().min(1.0);
                    nodes.push((member, replicas));
                    let replicas_per_node = mean_replicas(&nodes);
                    self.grown.push(Move { replicas, series: 0.0, receivers: 1.0, replicas_per_node });
                }
                Step::AwaitEmpty { nodes: out } | Step::AwaitRepair { nodes: out } => {
                    let leaves =
                        |(member, _): &(Member, f64)| matches!(member, Member::Node(id) if out.contains(id));
                    let replicas =
                        placed * nodes.iter().filter(|node| leaves(node)).map(|(_, n)| n).sum::<f64>();
                    nodes.retain(|node| !leaves(node));
                    let present: f64 =
                        nodes.iter().map(|(member, _)| self.shares_of(member).of_leaving).sum();
                    for (member, n) in &mut nodes {
                        *n += replicas * ratio(self.shares_of(member).of_leaving, present);
                    }
                    // The allocator prefers the emptiest stores.
                    let receivers =
                        Some(std::mem::take(&mut empty)).filter(|new| *new > 0.0).unwrap_or(receivers);
                    let series = replicas * series;
                    self.emptied.push(Move {
                        replicas,
                        series,
                        receivers,
                        replicas_per_node: mean_replicas(&nodes),
                    });
                }
                _ => {}
            }
        }
        let all: f64 = nodes.iter().map(|(_, n)| n).sum();
        let new = nodes.iter().filter(|(member, _)| matches!(member, Member::Host(_)));
        let lacking = new.map(|(member, n)| (all * self.shares_of(member).of_replicas - n).max(0.0));
        let replicas = lacking.clone().sum();
        let receivers = ratio(replicas, lacking.fold(0.0, f64::max)).max(1.0);
        self.spread = Move { replicas, series: 0.0, receivers, replicas_per_node: mean_replicas(&nodes) };
    }

    pub(super) fn replicas(&self) -> f64 {
        let steps = self.emptied.iter().chain(&self.grown);
        self.spread.replicas + steps.map(|step| step.replicas).sum::<f64>()
    }
}

/// Returns the members that stay.
pub(super) fn remaining_members<'a>(obs: &'a Observation, plan: &Plan) -> Vec<&'a Node> {
    obs.of_class(NodeClass::Member).filter(|n| plan.leaving(n.id).is_none()).collect()
}

fn shares_by_member(
    obs: &Observation,
    plan: &Plan,
    holdings: &Holdings,
    ranges: &[RangeRow],
    zones: &ZoneSet,
) -> BTreeMap<Member, Shares> {
    let leaving: Vec<&Node> = plan.leaving.iter().filter_map(|l| obs.nodes.get(&l.node)).collect();
    let (staying, counted) = (remaining_members(obs, plan), plan.members_after);
    let layout = Layout::new(obs, staying.iter().copied(), &plan.change.add);
    let flow = Flow::new(ranges, zones, Members { leaving: &leaving, staying: &staying, layout, counted });
    // Only the proportions matter. A node of unknown size counts as small.
    let bytes = |node: &Node| {
        used_bytes(plan, node)
            .known()
            .copied()
            .unwrap_or(0)
            .saturating_add(holdings.separate_series_bytes(node))
    };
    let load = |node: &&Node| Load {
        node: node.id,
        bytes: bytes(node).max(1 << 20),
        data: &[Data::Relational, Data::Series],
    };
    let inflow = flow.inflow(leaving.iter().map(load));
    let data = flow.layout().settled(&table_factors(ranges, zones), counted);
    let replicas = flow.layout().settled(&count_factors(ranges, zones), counted);
    let (all_data, all_replicas) = (data.values().sum(), replicas.values().sum());
    let of = |((member, data), replicas): ((Member, f64), f64)| {
        let arriving = inflow.onto(&member).and_then(|share| share.expected).unwrap_or(0);
        let of_leaving = ratio(arriving as f64, inflow.total() as f64);
        (
            member,
            Shares { of_leaving, of_data: ratio(data, all_data), of_replicas: ratio(replicas, all_replicas) },
        )
    };
    data.into_iter().zip(replicas.into_values()).map(of).collect()
}

fn ratio(of: f64, all: f64) -> f64 {
    if all > 0.0 { of / all } else { 0.0 }
}

fn mean_replicas(nodes: &[(Member, f64)]) -> f64 {
    nodes.iter().map(|(_, n)| n).sum::<f64>() / nodes.len().max(1) as f64
}

/// Returns the bytes that a plan sends.
pub(super) fn amount_sent(
    obs: &Observation,
    plan: &Plan,
    moves: &Fact<Moves>,
    holdings: &Holdings,
) -> Amount {
    let moves = match moves {
        Fact::Known(moves) => moves,
        Fact::Unknown(why) => return Amount::unknown(why),
    };

    let leaving = plan.leaving.iter().filter_map(|leaving| obs.nodes.get(&leaving.node));
    let emptied = leaving.map(|node| (node, moves.kept * moves.times));
    let balanced = obs.of_class(NodeClass::Member).map(|node| (node, moves.evened + moves.added));
    let senders: Vec<(Amount, f64)> = emptied
        .chain(balanced)
        .filter(|(_, share)| *share > 0.0)
        .map(|(node, share)| (holdings.amount(node), share))
        .collect();

    let sum = |part: fn(&Amount) -> &Fact<u64>| {
        sum_if_known(
            senders
                .iter()
                .map(|(held, share)| part(held).clone().map(|bytes| round_to_u64(bytes as f64 * share))),
        )
    };
    Amount {
        bytes: sum(|held| &held.bytes),
        relational: sum(|held| &held.relational),
        series: sum(|held| &held.series),
        is_upper_bound: senders.iter().any(|(held, _)| held.is_upper_bound),
    }
}

//! Estimates how much data moves, and to which nodes.

use std::collections::{BTreeMap, BTreeSet};

use super::bytes::{Amount, Holdings, sum_if_known, used_bytes};
use crate::assess::{
    Data, Flow, Layout, Load, Member, Members, balances_series, count_factors, table_factors,
};
use crate::comparison::series_ranges;
use crate::fact::Fact;
use crate::observation::health::needed;
use crate::observation::zone::ZoneSet;
use crate::observation::{Node, Observation};
use crate::plan::{Plan, Step};
use crate::rows::{RangeKind, RangeRow};
use crate::topology::{NodeClass, NodeId, StartMode, StoreId};

/// The replicas that move in one step.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Move {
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
    /// The moves of each wait for balance between two batches of new nodes.
    pub spread_between: Vec<Move>,
    /// The moves that balance ranges onto the new nodes at the end.
    pub spread: Move,
    /// Number of replicas that reach a new node only until a later batch joins.
    pub passed_on: f64,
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

impl LeavingReplicas {
    /// Returns the fraction of the data that moves instead of being dropped.
    fn kept_fraction(&self) -> f64 {
        if self.user_all > 0.0 { self.user_placed / self.user_all } else { ratio(self.placed, self.all) }
    }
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

/// The replicas that a plan affects, summed over all ranges.
struct ReplicaCounts {
    leaving: LeavingReplicas,
    data: DataReplicas,
    /// For each new node in turn, the replicas that ranges gain because the cluster is larger.
    gained_by_join: Vec<f64>,
}

impl ReplicaCounts {
    fn new(plan: &Plan, ranges: &[RangeRow], zones: &ZoneSet) -> Self {
        let leaving_stores: BTreeSet<StoreId> =
            plan.leaving.iter().flat_map(|node| node.stores.iter().copied()).collect();
        let has_tables = ranges.iter().any(|range| Data::of_range(range) != Data::System);
        let requests_series = plan.may_request_series();
        let joins = plan.change.add.len();

        let mut leaving = LeavingReplicas::default();
        let mut data = DataReplicas::default();
        let mut gained_by_join = vec![0.0; joins];
        for range in ranges {
            let voters = range.replicas.len();
            let factor = zones.candidates(range).known().map(|zone| zone.max);
            let needed_with = |members: usize| {
                factor.map_or(voters, |factor| usize::try_from(needed(factor, members)).unwrap_or(voters))
            };

            // A replica on a leaving node moves to another node (is `placed`) only if the range still needs
            // it. If the range goes from five replicas to three, for example, it is dropped instead.
            let on_leaving = range.replicas.iter().filter(|store| leaving_stores.contains(store)).count();
            let missing = needed_with(plan.members_after).saturating_sub(voters - on_leaving);
            let placed = on_leaving.min(missing) as f64;

            leaving.all += on_leaving as f64;
            leaving.placed += placed;
            if range.kind == RangeKind::TimeSeries && !requests_series {
                leaving.series += placed;
            }
            if is_in_user_database(range) {
                leaving.user_all += on_leaving as f64;
                leaving.user_placed += placed;
            }

            for (joined, gained) in gained_by_join.iter_mut().enumerate() {
                let members = plan.members_before + joined;
                *gained += needed_with(members + 1).saturating_sub(needed_with(members)) as f64;
            }

            // System ranges hold few bytes, so they count as data only in a cluster without tables.
            if !has_tables || Data::of_range(range) != Data::System {
                let needed_after_joins = needed_with(plan.members_before + joins);
                data.before += voters as f64;
                data.after += needed_with(plan.members_after) as f64;
                data.placed += placed;
                data.added += needed_after_joins.saturating_sub(needed_with(plan.members_before)) as f64;
            }
        }
        Self { leaving, data, gained_by_join }
    }
}

fn is_in_user_database(range: &RangeRow) -> bool {
    range.database.as_deref().is_some_and(|name| !["", "system"].contains(&name))
}

impl Moves {
    /// Returns the fraction of the time-series ranges that get a new replica after their first count, summed over
    /// the rounds.
    pub(super) fn share_to_recount(&self, observation: &Observation, plan: &Plan) -> f64 {
        let ranges = Vec::from_iter(series_ranges(observation));
        let leaving = plan.change.remove.iter().filter_map(|id| observation.nodes.get(id));
        let on_leaving: usize =
            leaving.map(|node| ranges.iter().filter(|range| node.holds(range)).count()).sum();
        let all: usize = ranges.iter().map(|range| range.replicas.len()).sum();

        // A repair counts only after it has restored its replicas.
        let mut copies = all as f64 * self.evened;
        if !plan.request.operation.is_repair() {
            copies += on_leaving as f64 * self.kept * self.times + all as f64 * self.added;
        }

        let rounds =
            plan.steps.iter().filter(|step| matches!(step, Step::AwaitEmpty { .. } | Step::AwaitBalance));
        ratio(copies, ranges.len() as f64).min(rounds.count().max(1) as f64)
    }

    /// Estimates the replicas that each step of a plan moves. Nothing moves in a single-replica cluster.
    pub(super) fn estimate(obs: &Observation, plan: &Plan, holdings: &Holdings) -> Fact<Self> {
        if obs.start_mode().known() == Some(&StartMode::SingleReplica) {
            return Fact::Known(Self::default());
        }
        let (ranges, zones) = match (&obs.ranges, &obs.zones) {
            (Fact::Known(ranges), Fact::Known(zones)) => (ranges, ZoneSet::build(zones)),
            (Fact::Unknown(why), _) => return Fact::unknown(format!("ranges: {why}")),
            (_, Fact::Unknown(why)) => return Fact::unknown(format!("zones: {why}")),
        };

        let ReplicaCounts { leaving, data, gained_by_join } = ReplicaCounts::new(plan, ranges, &zones);
        let count = |kind| ranges.iter().filter(|range| Data::of_range(range) == kind).count() as f64;
        let series = count(Data::Series);
        let mut moves = Self {
            kept: leaving.kept_fraction(),
            series: ratio(series, series + count(Data::Relational)),
            leaving: leaving.all,
            shares: shares_by_member(obs, plan, holdings, ranges, &zones),
            ..Self::default()
        };
        moves.simulate_steps(obs, plan, &leaving, &gained_by_join);

        if !plan.may_request_series() || !balances_series(obs, &plan.request) {
            // The operation does not nudge time-series ranges, so the new nodes get the rest of their
            // replicas from KWDB's slow scanners. Those pick a time-series range, or another range that a new
            // node still lacks. `unrequested` is the fraction of the scanners' full balancing time that this
            // takes.
            let all = ranges.len() as f64;
            let fraction_on_a_node = ratio(moves.spread.replicas_per_node, all);
            let other_ranges = all - series;
            let lacking = other_ranges * (1.0 - fraction_on_a_node).max(0.0);
            moves.unrequested = ratio(series, series + lacking);
        }

        // `times` is how often the same data moves, which is more than once if nodes leave in batches.
        // `added` and `evened` are the fractions of all data that get another copy, and that balancing moves.
        moves.times = ratio(moves.emptied.iter().map(|m| m.replicas).sum(), leaving.placed);
        moves.added = ratio(data.added, data.before);
        moves.evened = ratio(moves.replicas_from_balancing(plan, &data), data.before);
        moves.evened += ratio(moves.passed_on, ranges.iter().map(|range| range.replicas.len() as f64).sum());
        Fact::Known(moves)
    }

    /// Returns the shares of a node. One that leaves in a later batch gets an average share until then.
    pub(super) fn shares_of(&self, member: &Member) -> Shares {
        let average = Shares { of_leaving: ratio(1.0, self.shares.len() as f64), ..Shares::default() };
        self.shares.get(member).copied().unwrap_or(average)
    }

    /// Returns how many replicas the new nodes get by balancing alone. For example, if they end up with 100,
    /// of which 20 are additional replicas of ranges and 30 come from leaving nodes, that is 50.
    fn replicas_from_balancing(&self, plan: &Plan, data: &DataReplicas) -> f64 {
        let new_node_shares: Vec<Shares> =
            plan.change.add.iter().map(|host| self.shares_of(&Member::Host(host.clone()))).collect();
        let share_of_leaving = new_node_shares.iter().map(|shares| shares.of_leaving).sum::<f64>().min(1.0);
        let final_replicas = data.after * new_node_shares.iter().map(|shares| shares.of_data).sum::<f64>();
        (final_replicas - data.added - data.placed * share_of_leaving).max(0.0)
    }

    /// Goes through the plan's steps, keeping each node's number of replicas in `nodes`. Records the replicas
    /// that move for each join (`grown`), for each batch of leaving nodes (`emptied`), and to balance at the
    /// end (`spread`).
    fn simulate_steps(
        &mut self,
        obs: &Observation,
        plan: &Plan,
        leaving: &LeavingReplicas,
        gained_by_join: &[f64],
    ) {
        let mut nodes: Vec<(Member, f64)> = obs
            .nodes
            .values()
            .filter(|node| node.class == NodeClass::Member || plan.leaving(node.id).is_some())
            .map(|node| (Member::Node(node.id), node.replicas.known().map_or(0.0, |count| *count as f64)))
            .collect();
        let moved_fraction = ratio(leaving.placed, leaving.all);
        let series_fraction = ratio(leaving.series, leaving.placed);
        let old_receivers = self.receivers_among_members(obs);

        let mut gained_by_join = gained_by_join.iter();
        let mut new_receivers = 0.0;
        let last_join = plan.steps.iter().rposition(|step| matches!(step, Step::Join { .. }));
        for (index, step) in plan.steps.iter().enumerate() {
            match step {
                Step::AwaitBalance if Some(index) < last_join => self.balance_between_batches(&mut nodes),
                Step::Join { host, .. } => {
                    let member = Member::Host(host.clone());
                    // A new node counts as one receiver if it gets any data of the leaving nodes.
                    new_receivers += self.shares_of(&member).of_leaving.ceil().min(1.0);

                    let replicas = gained_by_join.next().copied().unwrap_or_default();
                    nodes.push((member, replicas));
                    let replicas_per_node = mean_replicas(&nodes);
                    self.grown.push(Move { replicas, series: 0.0, receivers: 1.0, replicas_per_node });
                }
                Step::AwaitEmpty { nodes: batch } | Step::AwaitRepair { nodes: batch } => {
                    let replicas = moved_fraction * remove_nodes(&mut nodes, batch);
                    self.distribute(replicas, &mut nodes);

                    // KWDB prefers the emptiest stores, so nodes that have just joined receive this batch.
                    let receivers = if new_receivers > 0.0 { new_receivers } else { old_receivers };
                    new_receivers = 0.0;
                    self.emptied.push(Move {
                        replicas,
                        series: replicas * series_fraction,
                        receivers,
                        replicas_per_node: mean_replicas(&nodes),
                    });
                }
                _ => {}
            }
        }

        self.spread = self.balancing_move(&nodes, nodes.iter().map(|(_, count)| count).sum());
    }

    /// Returns how many stores in effect receive the leaving nodes' data in parallel ([`Move::receivers`]).
    /// The busiest store decides: if it gets half of the data, that is 2, however many stores share the rest.
    fn receivers_among_members(&self, obs: &Observation) -> f64 {
        let shares_per_store = obs.nodes.values().filter_map(|node| {
            let shares = self.shares.get(&Member::Node(node.id))?;
            Some(shares.of_leaving / node.stores.len().max(1) as f64)
        });
        let largest_share = shares_per_store.fold(0.0, f64::max);
        ratio(1.0, largest_share).max(1.0)
    }

    /// Adds `replicas` of leaving nodes to the replica counts of `nodes`, in proportion to their shares.
    fn distribute(&self, replicas: f64, nodes: &mut [(Member, f64)]) {
        let all_shares: f64 = nodes.iter().map(|(member, _)| self.shares_of(member).of_leaving).sum();
        for (member, count) in nodes {
            *count += replicas * ratio(self.shares_of(member).of_leaving, all_shares);
        }
    }

    /// Balances `nodes` before further ones join. The new ones get more than their final share, and pass that on
    /// later.
    fn balance_between_batches(&mut self, nodes: &mut [(Member, f64)]) {
        let all: f64 = nodes.iter().map(|(_, count)| count).sum();
        let even_share = ratio(1.0, self.shares.len() as f64);
        // A node that leaves later has no final share.
        let share_of =
            |member: &Member| self.shares.get(member).map_or(even_share, |shares| shares.of_replicas);
        let per_share = ratio(all, nodes.iter().map(|(member, _)| share_of(member)).sum());

        let moved = self.balancing_move(nodes, per_share);
        let mut passed_on = 0.0;
        for (member, count) in nodes {
            *count = per_share * share_of(member);
            if matches!(member, Member::Host(_)) {
                passed_on += (*count - all * share_of(member)).max(0.0);
            }
        }
        self.spread_between.push(moved);
        self.passed_on = self.passed_on.max(passed_on);
    }

    /// Returns the replicas that balancing moves to the new nodes. `nodes` has each node's count before that, and
    /// their shares are fractions of `all`.
    fn balancing_move(&self, nodes: &[(Member, f64)], all: f64) -> Move {
        // A new node has no id yet, so it is a `Member::Host`.
        let lacking = nodes
            .iter()
            .filter(|(member, _)| matches!(member, Member::Host(_)))
            .map(|(member, count)| (all * self.shares_of(member).of_replicas - count).max(0.0));

        let replicas = lacking.clone().sum();
        // The node that lacks the most sets the duration. If two lack 100 and 50, that makes 1.5 receivers.
        let receivers = ratio(replicas, lacking.fold(0.0, f64::max)).max(1.0);
        Move { replicas, series: 0.0, receivers, replicas_per_node: mean_replicas(nodes) }
    }

    pub(super) fn replicas(&self) -> f64 {
        let steps = self.emptied.iter().chain(&self.grown).chain(&self.spread_between);
        self.spread.replicas + steps.map(|step| step.replicas).sum::<f64>()
    }
}

/// Removes `batch` from the replica counts in `nodes`, and returns the number of replicas that it held.
fn remove_nodes(nodes: &mut Vec<(Member, f64)>, batch: &[NodeId]) -> f64 {
    nodes
        .extract_if(.., |(member, _)| matches!(member, Member::Node(id) if batch.contains(id)))
        .map(|(_, count)| count)
        .sum()
}

pub(super) fn remaining_members<'a>(obs: &'a Observation, plan: &Plan) -> Vec<&'a Node> {
    obs.of_class(NodeClass::Member).filter(|n| plan.leaving(n.id).is_none()).collect()
}

/// Returns the fractions of the leaving data, of all data and of all replicas that each remaining or new node
/// gets.
fn shares_by_member(
    obs: &Observation,
    plan: &Plan,
    holdings: &Holdings,
    ranges: &[RangeRow],
    zones: &ZoneSet,
) -> BTreeMap<Member, Shares> {
    let leaving: Vec<&Node> = plan.leaving.iter().filter_map(|l| obs.nodes.get(&l.node)).collect();
    let staying = remaining_members(obs, plan);
    let counted = plan.members_after;
    let layout = Layout::new(obs, staying.iter().copied(), &plan.change.add);
    let flow = Flow::new(ranges, zones, Members { leaving: &leaving, staying: &staying, layout, counted });

    // Only the proportions matter. A node of unknown size counts as small.
    const SMALL_NODE_BYTES: u64 = 1 << 20;
    let loads = leaving.iter().map(|node| {
        let in_stores = used_bytes(plan, node).known().copied().unwrap_or(0);
        let bytes = in_stores.saturating_add(holdings.separate_series_bytes(node));
        Load { node: node.id, bytes: bytes.max(SMALL_NODE_BYTES), data: &[Data::Relational, Data::Series] }
    });
    let inflow = flow.inflow(loads);

    // These are the replicas of each member in the balanced cluster: first those of tables, then all.
    let data = flow.layout().settled(&table_factors(ranges, zones), counted);
    let replicas = flow.layout().settled(&count_factors(ranges, zones), counted);
    let all_data = data.values().sum();
    let all_replicas = replicas.values().sum();

    let mut by_member = BTreeMap::new();
    for ((member, data), replicas) in data.into_iter().zip(replicas.into_values()) {
        let arriving = inflow.onto(&member).and_then(|share| share.expected).unwrap_or(0);
        let shares = Shares {
            of_leaving: ratio(arriving as f64, inflow.total() as f64),
            of_data: ratio(data, all_data),
            of_replicas: ratio(replicas, all_replicas),
        };
        by_member.insert(member, shares);
    }
    by_member
}

fn ratio(part: f64, all: f64) -> f64 {
    if all > 0.0 { part / all } else { 0.0 }
}

fn mean_replicas(nodes: &[(Member, f64)]) -> f64 {
    nodes.iter().map(|(_, n)| n).sum::<f64>() / nodes.len().max(1) as f64
}

/// Returns the bytes that are copied between nodes during a plan: the data that moves off the leaving nodes,
/// plus the data that the members send for balancing and for additional replicas.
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
    // Each node is paired with the fraction of its data that is copied.
    let from_leaving = leaving.map(|node| (node, moves.kept * moves.times));
    let from_members = obs.of_class(NodeClass::Member).map(|node| (node, moves.evened + moves.added));
    let senders: Vec<(Amount, f64)> = from_leaving
        .chain(from_members)
        .filter(|(_, share)| *share > 0.0)
        .map(|(node, share)| (holdings.amount(node), share))
        .collect();

    let sum = |part: fn(&Amount) -> &Fact<u64>| {
        let sent_by_each = senders.iter().map(|(held, share)| {
            let held_bytes = part(held).clone();
            held_bytes.map(|bytes| round_to_u64(bytes as f64 * share))
        });
        sum_if_known(sent_by_each)
    };
    Amount {
        bytes: sum(|held| &held.bytes),
        relational: sum(|held| &held.relational),
        series: sum(|held| &held.series),
        is_upper_bound: senders.iter().any(|(held, _)| held.is_upper_bound),
    }
}

//! Reads and compares the answers of the gateways, and checks the health of the cluster from them.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;

use super::names::name;
use super::sickness;
use super::verdict::Ctx;
use crate::execute::event::{Look, Looked};
use crate::execute::state::State;
use crate::fact::Fact;
use crate::observation::health::{RangeHealth, UnderReplicated, range_health};
use crate::observation::roll_call::Role;
use crate::observation::{Node, Observation, Reply};
use crate::plan::Step;
use crate::policy::TIME_UNTIL_DEAD;
use crate::rows::{ClusterRow, LivenessRow, NodeRow, Query, RangeRow, Rows};
use crate::topology::{Address, NodeClass, NodeId, RangeId, StartMode, StoreId};

pub(in crate::execute) struct GatewayView<'a> {
    pub gateway: &'a Address,
    replies: Vec<&'a Reply>,
}

/// Groups the replies of a poll by gateway, in the order of the queries.
pub(in crate::execute) fn gateway_views(looked: &Looked) -> Vec<GatewayView<'_>> {
    let mut list: Vec<GatewayView<'_>> = Vec::new();
    for reply in &looked.replies {
        match list.iter_mut().find(|s| *s.gateway == reply.gateway) {
            Some(s) => s.replies.push(reply),
            None => list.push(GatewayView { gateway: &reply.gateway, replies: vec![reply] }),
        }
    }
    list
}

impl<'a> GatewayView<'a> {
    fn rows(&self) -> impl Iterator<Item = (&'a Rows, Timestamp)> + '_ {
        self.replies.iter().filter_map(|r| r.result.as_ref().ok()).map(|a| (&a.rows, a.server_time))
    }

    pub(in crate::execute) fn liveness(&self) -> Option<(&'a [LivenessRow], Timestamp)> {
        self.rows().find_map(|(rows, at)| match rows {
            Rows::Liveness(list) => Some((list.as_slice(), at)),
            _ => None,
        })
    }

    pub(in crate::execute) fn nodes(&self) -> Option<&'a [NodeRow]> {
        self.rows().find_map(|(rows, _)| match rows {
            Rows::Nodes(list) => Some(list.as_slice()),
            _ => None,
        })
    }

    pub(in crate::execute) fn cluster(&self) -> Option<&'a ClusterRow> {
        self.rows().find_map(|(rows, _)| match rows {
            Rows::Cluster(row) => Some(row),
            _ => None,
        })
    }

    /// Returns the value that KWDB shows for a setting. The outer `None` means that the gateway has not
    /// answered.
    pub(in crate::execute) fn setting(&self, name: &str) -> Option<Option<&'a str>> {
        self.setting_by(|query| matches!(query, Query::Settings(_)), name)
    }

    /// Like [`setting`](Self::setting), for the row of `system.settings`.
    pub(in crate::execute) fn stored_setting(&self, name: &str) -> Option<Option<&'a str>> {
        self.setting_by(|query| matches!(query, Query::StoredSettings(_)), name)
    }

    /// Looks a setting up in the reply that `is_query` selects. Returns `None` without an answer, and
    /// `Some(None)` if the answer lacks the setting.
    fn setting_by(&self, is_query: fn(&Query) -> bool, name: &str) -> Option<Option<&'a str>> {
        let reply = self.replies.iter().find(|reply| is_query(&reply.query))?;
        let Rows::Settings(rows) = &reply.result.as_ref().ok()?.rows else { return None };
        Some(rows.iter().find(|row| row.name == name).map(|row| row.value.as_str()))
    }

    pub(in crate::execute) fn ranges_left(&self) -> Option<&'a [RangeRow]> {
        self.replies
            .iter()
            .filter(|r| matches!(r.query, Query::RangesOn { .. }))
            .find_map(|r| r.result.as_ref().ok())
            .and_then(|a| match &a.rows {
                Rows::Ranges(list) => Some(list.as_slice()),
                _ => None,
            })
    }

    /// Returns the total number of replicas on `stores`, and the server's time. Returns `None` unless the
    /// poll has a count for every store.
    pub(in crate::execute) fn replica_count(&self, stores: &BTreeSet<StoreId>) -> Option<(u64, Timestamp)> {
        // An empty set of stores would sum to zero, which must not count as proof.
        if stores.is_empty() {
            return None;
        }
        self.rows().find_map(|(rows, at)| match rows {
            Rows::ReplicaCounts(list) => {
                let counts: BTreeMap<StoreId, u64> = list.iter().map(|r| (r.store_id, r.replicas)).collect();
                let sum = stores.iter().map(|s| counts.get(s).copied()).sum::<Option<u64>>()?;
                Some((sum, at))
            }
            _ => None,
        })
    }

    /// Returns a node's liveness row, and the gateway's time.
    pub(in crate::execute) fn liveness_of(&self, node: NodeId) -> Option<(&'a LivenessRow, Timestamp)> {
        let (rows, at) = self.liveness()?;
        rows.iter().find(|r| r.node_id == node).map(|r| (r, at))
    }
}

/// The decommissioning bit of a node, combined over all gateways that answered.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(in crate::execute) enum MarkState {
    /// Enough gateways answered, and all report it as set.
    Set,
    /// Enough gateways answered, and all report it as clear.
    Clear,
    /// The gateways disagree, or too few answered.
    Unclear,
}

pub(in crate::execute) fn mark_state(looked: &Looked, node: NodeId, views_needed: usize) -> MarkState {
    let marks: Vec<bool> = gateway_views(looked)
        .iter()
        .filter_map(|s| s.liveness_of(node).and_then(|(r, _)| r.decommissioning))
        .collect();
    if marks.len() < views_needed || marks.is_empty() {
        MarkState::Unclear
    } else if marks.iter().all(|b| *b) {
        MarkState::Set
    } else if marks.iter().all(|b| !*b) {
        MarkState::Clear
    } else {
        MarkState::Unclear
    }
}

pub(in crate::execute) fn poll_gateways(
    state: &State,
    at: Timestamp,
    first: &[Query],
    further: &[Query],
) -> Look {
    let mut look = Look::default();
    for (i, gateway) in state.gateways(at).into_iter().enumerate() {
        let queries = if i == 0 { first } else { further };
        look.asks.extend(queries.iter().map(|q| (gateway.sql_address.clone(), q.clone())));
    }
    look
}

pub(in crate::execute) fn health_queries() -> [Query; 5] {
    [Query::Liveness, Query::Nodes, Query::Stores, Query::Ranges, Query::Zones]
}

/// Returns the reasons why the cluster is too unhealthy for an action, if any. All remaining members must be
/// live and healthy, and no range may be unavailable, or under-replicated for a cluster of `members` nodes.
pub(in crate::execute) fn health_problems(
    ctx: &Ctx<'_>,
    leaving: &BTreeSet<NodeId>,
    members: usize,
) -> Vec<String> {
    let mut why = member_problems(ctx, leaving);
    if ctx.obs.membership.why_unknown().is_none() {
        why.extend(range_problems(ctx, members));
    }
    why
}

/// Like [`health_problems`], but ignores ranges.
pub(in crate::execute) fn member_problems(ctx: &Ctx<'_>, leaving: &BTreeSet<NodeId>) -> Vec<String> {
    let obs: &Observation = ctx.obs;
    let mut why = Vec::new();
    if let Some(reason) = obs.membership.why_unknown() {
        return vec![format!("membership is unknown: {reason}")];
    }

    let mut sick = Vec::new();
    for node in obs.nodes.values().filter(|n| !leaving.contains(&n.id)) {
        let name = name(&ctx.state.ledger, node.id);
        match node.class {
            NodeClass::Removed => {}
            // It was already dead when the plan was made. The checks accept that only for a scale-out.
            NodeClass::Dead if had_class_in_plan(ctx.state, node.id, NodeClass::Dead) => {}
            NodeClass::Dead => sick.push(node.id),
            // It was emptied earlier and left running, so no data is moving off it.
            NodeClass::Leaving if node.is_drained() => {}
            NodeClass::Leaving => why.push(format!("{name} is being decommissioned by someone else")),
            NodeClass::Unknown => why.push(format!("the state of {name} is unknown")),
            NodeClass::Member if ctx.state.witnesses.roll_call().role(node.id) == Some(Role::CutOff) => {
                why.push(format!("{name} answers, but is not live for the other members"));
            }
            NodeClass::Member => match node.is_healthy() {
                Fact::Known(true) if node.draining == Fact::Known(true) => {
                    why.push(format!("{name} is draining"));
                }
                Fact::Known(true) => {}
                Fact::Known(false) if node.upgrading == Fact::Known(true) => {
                    why.push(format!("{name} is being upgraded"))
                }
                Fact::Known(false) => sick.push(node.id),
                Fact::Unknown(reason) => why.push(format!("{name}: {reason}")),
            },
        }
    }

    // A wait shows only the first problem, so that one names all sick nodes.
    if !sick.is_empty() {
        why.insert(0, sickness::describe(ctx, &sick));
    }
    why
}

/// Describes the ranges that are unavailable, or under-replicated for a cluster of `members` nodes. In
/// single-replica mode only availability is checked.
pub(in crate::execute) fn range_problems(ctx: &Ctx<'_>, members: usize) -> Vec<String> {
    range_problems_with_ids(ctx, members).0
}

/// Like [`range_problems`], but also returns the ids of the under-replicated ranges. There are no ids if the
/// health of the ranges is unknown.
pub(in crate::execute) fn range_problems_with_ids(
    ctx: &Ctx<'_>,
    members: usize,
) -> (Vec<String>, Vec<RangeId>) {
    let limit = usize::try_from(ctx.state.policy().list_ranges).unwrap_or(usize::MAX);
    let missing = describe_missing_nodes(ctx);
    if !missing.is_empty() {
        return (missing, Vec::new());
    }
    let health = match range_health(ctx.obs, members, &BTreeSet::new()) {
        Fact::Known(health) => health,
        Fact::Unknown(reason) => return (vec![format!("range health is unknown: {reason}")], Vec::new()),
    };

    let mut lines = Vec::new();
    if !health.unavailable.is_empty() {
        let list: Vec<String> = health.unavailable.iter().take(limit).map(ToString::to_string).collect();
        lines.push(format!("{} unavailable", format_range_count(health.unavailable.len())));
        lines.push(format!("unavailable: {}", list.join(", ")));
    }
    if ctx.state.ledger.plan.start_mode != StartMode::MultiReplica {
        return (lines, Vec::new());
    }

    if !health.unmapped.is_empty() {
        lines.push(format!(
            "{} with a replica on an unknown store",
            format_range_count(health.unmapped.len())
        ));
    }

    let short = repairable_ranges(ctx, &health);
    if !short.is_empty() {
        let list: Vec<String> =
            short.iter().take(limit).map(|u| format!("{} ({} of {})", u.range, u.have, u.need)).collect();
        lines.push(format!("{} under-replicated", format_range_count(short.len())));
        lines.push(format!("under-replicated: {}", list.join(", ")));
    }
    (lines, short.iter().map(|u| u.range).collect())
}

/// Returns the under-replicated ranges that KWDB can repair now.
fn repairable_ranges<'a>(ctx: &Ctx<'_>, health: &'a RangeHealth) -> Vec<&'a UnderReplicated> {
    let waiting = waiting_for_the_dead(ctx, health);
    health.under_replicated.iter().filter(|u| !waiting.contains(&u.range)).collect()
}

/// Returns the ranges that are under-replicated only because of nodes that were already down when the plan
/// was made. For example, a range has three replicas, and one is on such a node.
///
/// A step must not wait for these ranges. KWDB replaces those replicas only after
/// `server.time_until_store_dead`, by default 30 minutes, and may need the nodes that this operation adds.
fn waiting_for_the_dead(ctx: &Ctx<'_>, health: &RangeHealth) -> BTreeSet<RangeId> {
    // Add the gone nodes, because `known_dead` misses one that an earlier repair has marked.
    let gone_nodes = ctx.state.ledger.plan.gone().into_iter().filter_map(|id| ctx.obs.nodes.get(&id));
    let dead_stores: BTreeSet<StoreId> = known_dead(ctx)
        .chain(gone_nodes.filter(|node| node.is_silent()))
        .flat_map(|n| n.stores.keys().copied())
        .collect();
    if dead_stores.is_empty() {
        return BTreeSet::new();
    }

    let ranges = ctx.obs.ranges.known().into_iter().flatten();
    let mut dead_replicas: BTreeMap<RangeId, usize> = BTreeMap::new();
    for range in ranges {
        let on_dead_stores = range.replicas.iter().filter(|store| dead_stores.contains(store)).count();
        dead_replicas.insert(range.range_id, on_dead_stores);
    }

    let waiting = health.under_replicated.iter().filter(|entry| {
        let dead = dead_replicas.get(&entry.range).copied().unwrap_or(0);
        let lacking = entry.need.saturating_sub(entry.have);
        usize::try_from(lacking).is_ok_and(|lacking| lacking <= dead)
    });
    waiting.map(|entry| entry.range).collect()
}

/// Describes the replication of the ranges for a step's evidence: either all have their replicas, or some
/// lack one on a member that was already down.
pub(in crate::execute) fn describe_replication(ctx: &Ctx<'_>) -> String {
    let all = ctx.obs.ranges.known().map_or(0, Vec::len);
    let down: Vec<NodeId> = known_dead(ctx).map(|n| n.id).collect();
    // Include the members that are down, as the allocator, the status and the checks do.
    let short = match range_health(ctx.obs, ctx.obs.counted_members(), &BTreeSet::new()) {
        Fact::Known(health) => health.under_replicated.len(),
        Fact::Unknown(why) => return format!("range health is unknown: {why}"),
    };

    if ctx.state.ledger.plan.start_mode != StartMode::MultiReplica {
        return format!("all {} are available", format_range_count(all));
    }
    if down.is_empty() || short == 0 {
        return format!("all {} have their replicas", format_range_count(all));
    }

    format!(
        "{short} of {} {} a replica until KWDB replaces it ({TIME_UNTIL_DEAD}), because {}",
        format_range_count(all),
        if short == 1 { "lacks" } else { "lack" },
        sickness::advise(ctx, &down),
    )
}

/// Returns the nodes that the finished steps have marked. Leaving nodes of later batches are still members.
pub(in crate::execute) fn marked_so_far(ctx: &Ctx<'_>) -> BTreeSet<NodeId> {
    let done = ctx.state.ledger.plan.steps.iter().take(ctx.state.ledger.cursor);
    let marked = done.filter_map(|step| match step {
        Step::Mark { nodes } => Some(nodes),
        _ => None,
    });
    marked.flatten().copied().collect()
}

/// Returns the members that were down when the plan was made, and still are.
fn known_dead<'a>(ctx: &'a Ctx<'_>) -> impl Iterator<Item = &'a Node> {
    ctx.obs.of_class(NodeClass::Dead).filter(|n| had_class_in_plan(ctx.state, n.id, NodeClass::Dead))
}

/// Describes the nodes of the plan that the gateway does not know, because its gossip is incomplete. Without
/// them the number of members, and so the number of replicas that ranges need, would be too low.
pub(in crate::execute) fn describe_missing_nodes(ctx: &Ctx<'_>) -> Vec<String> {
    let ledger = &ctx.state.ledger;
    let known = ledger.plan.fingerprint.nodes.keys().chain(ledger.joined.values());
    known
        .filter(|id| !ctx.obs.nodes.contains_key(id))
        .map(|id| format!("{} does not know {}", ctx.obs.gateway, name(ledger, *id)))
        .collect()
}

/// Returns the number of members that can hold replicas: the allocator's count, minus those that have been
/// down since before the plan was made. A wait for replicas on those would never end.
pub(in crate::execute) fn count_usable_members(ctx: &Ctx<'_>) -> usize {
    ctx.obs.counted_members().saturating_sub(known_dead(ctx).count())
}

pub(in crate::execute) fn had_class_in_plan(state: &State, node: NodeId, class: NodeClass) -> bool {
    state.ledger.plan.fingerprint.nodes.get(&node).is_some_and(|n| n.class == class)
}

/// Returns another live node that advertises a leaving node's address, which means that the machine has been
/// reused.
pub(in crate::execute) fn successor(ctx: &Ctx<'_>, node: NodeId) -> Option<NodeId> {
    let plan = &ctx.state.ledger.plan;
    let address = &plan.leaving(node)?.address;
    ctx.obs
        .nodes
        .values()
        .find(|n| n.id != node && n.address.known() == Some(address) && !has_expired(ctx.obs, n))
        .map(|n| n.id)
}

fn has_expired(obs: &Observation, node: &Node) -> bool {
    matches!((&node.expiration, &obs.server_time), (Fact::Known(e), Fact::Known(now)) if e <= now)
}

/// Returns the reason to doubt that a leaving node is still at its planned address, or `None` if it is there.
/// An address does not identify a node: a machine can be reused as soon as the old node is down.
pub(in crate::execute) fn address_problem(ctx: &Ctx<'_>, node: NodeId) -> Option<String> {
    let Some(pinned) = ctx.state.ledger.plan.leaving(node) else {
        return Some(format!("the plan does not say where {node} is"));
    };
    let name = name(&ctx.state.ledger, node);
    if let Some(other) = successor(ctx, node) {
        return Some(format!("{other} is at {} now, not {name}", pinned.address));
    }

    match ctx.obs.nodes.get(&node).map(|n| &n.address) {
        Some(Fact::Known(address)) if *address == pinned.address => None,
        Some(Fact::Known(address)) => {
            Some(format!("{name} is at {address} now, and was at {} when the plan was made", pinned.address))
        }
        Some(Fact::Unknown(why)) => Some(format!("the address of {name} is unknown: {why}")),
        None => Some(format!("{} does not know {name}", ctx.obs.gateway)),
    }
}

fn format_range_count(n: usize) -> String {
    if n == 1 { "1 range".to_owned() } else { format!("{n} ranges") }
}

/// Returns the nodes that are not marked, except those that were already dead when the plan was made.
pub(in crate::execute) fn remaining_members<'a>(ctx: &'a Ctx<'_>) -> impl Iterator<Item = &'a Node> {
    ctx.obs.nodes.values().filter(move |node| {
        node.decommissioning == Fact::Known(false) && !had_class_in_plan(ctx.state, node.id, NodeClass::Dead)
    })
}

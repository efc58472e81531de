//! Marks live nodes as decommissioning.

use std::collections::BTreeSet;

use jiff::Timestamp;

use super::leaving_nodes::emptiness::{self, stop_for_recommission};
use super::marks::arrivals;
use super::new_nodes::restarts;
use super::vocabulary::names::{name, short_names, verb};
use super::vocabulary::verdict::{self, Ctx, Verdict};
use super::vocabulary::view::{MarkState, health_problems, health_queries, mark_state, poll_gateways};
use crate::execute::event::Look;
use crate::execute::members::late_calls::Call;
use crate::execute::state::State;
use crate::execute::state::work::Gate;
use crate::journal::{Act, ActResult, StopReason};
use crate::rows::Query;
use crate::topology::{NodeId, StoreId};

/// Returns a poll of the nodes and their marks. If `gate.reads_health` is set, it also reads the health of
/// the cluster, which is checked before a node is marked.
pub(super) fn build_poll(state: &State, gate: &Gate, at: Timestamp) -> Look {
    if !gate.reads_health {
        return poll_gateways(state, at, &[Query::Liveness, Query::Nodes, Query::Stores], &[Query::Liveness]);
    }

    // Ask every member, to open the connections that the guard needs later. Once a node is cut off, a login
    // can hang even on a healthy member.
    let mut look = poll_gateways(state, at, &health_queries(), &[Query::Liveness]);
    for member in state.gateways_past_backoff(at) {
        look.add(&member.sql_address, Query::Liveness);
    }
    look
}

/// Marks the nodes once the cluster is healthy, and finishes when enough members see the marks.
pub(super) fn decide(ctx: &mut Ctx<'_>, gate: &mut Gate, nodes: &[NodeId]) -> Verdict {
    let needed = ctx.state.views_needed();
    let marks: Vec<MarkState> = nodes.iter().map(|n| mark_state(ctx.looked, *n, needed)).collect();
    let names = short_names(&ctx.state.ledger, nodes);
    let has_tried_to_mark = nodes.iter().any(|n| ctx.state.ledger.marked.contains(n));

    if marks.iter().all(|b| *b == MarkState::Set) && has_tried_to_mark {
        return Verdict::Done(format!(
            "{names} {} marked (confirmed by {needed} members)",
            verb(nodes, "is", "are")
        ));
    }
    // If a mark that this operation has taken over is gone, someone else has recommissioned the node.
    for (node, mark) in nodes.iter().zip(&marks) {
        if *mark == MarkState::Clear && ctx.state.ledger.adopted.contains(node) {
            return stop_for_recommission(ctx, *node);
        }
    }

    if marks.contains(&MarkState::Unclear) {
        return Verdict::Wait(format!("{needed} members to agree on which nodes are marked"));
    }
    if matches!(ctx.state.ledger.last, Some((Act::Mark { .. }, ActResult::Done(_) | ActResult::Counted(_)))) {
        // The mark takes a moment to show. The polls need not read the cluster's health meanwhile.
        gate.reads_health = false;
        return Verdict::Wait(format!("{needed} members to see the mark of {names}"));
    }

    if let Some(verdict) = emptiness::block_if_recommissioned(ctx, nodes) {
        return verdict;
    }
    if let Some(why) = changed_identity(ctx, nodes) {
        return Verdict::stop(StopReason::GateClosed, why);
    }
    // Health needs a scan of all ranges, so only the poll just before the mark reads it.
    if !gate.reads_health {
        gate.reads_health = true;
        return Verdict::Again;
    }

    // If our mark was only partly applied, complete it. The nodes that it already marked must not fail the
    // health check.
    let leaving: BTreeSet<NodeId> =
        if has_tried_to_mark { nodes.iter().copied().collect() } else { BTreeSet::new() };
    let counted = ctx.obs.counted_members();
    let mut why = Vec::from_iter(restarts::describe_recent(ctx));
    why.extend(health_problems(ctx, &leaving, counted));
    if !why.is_empty() {
        return verdict::await_preconditions(ctx, why);
    }
    // An earlier recommission without an answer could still arrive, and clear the new mark.
    if let Some(waiting) = arrivals::await_arrival(ctx, Call::Recommission, nodes) {
        return waiting;
    }
    verdict::attempt(ctx, Act::Mark { nodes: nodes.to_vec() }, &format!("marking {names}"))
}

/// Describes a leaving node whose address or stores differ from the plan's. Returns `None` if all match, or
/// if that is not known yet, in which case the health check waits.
pub(super) fn changed_identity(ctx: &Ctx<'_>, nodes: &[NodeId]) -> Option<String> {
    for id in nodes {
        let planned = ctx.state.ledger.plan.leaving(*id)?;
        let node = ctx.obs.nodes.get(id)?;
        let name = name(&ctx.state.ledger, *id);

        if let Some(address) = node.address.known().filter(|a| **a != planned.address) {
            return Some(format!(
                "{name} is at {address} now, and was at {} when the plan was made",
                planned.address
            ));
        }

        let stores: BTreeSet<StoreId> = node.stores.keys().copied().collect();
        if !stores.is_empty() && stores != planned.stores {
            return Some(format!("{name} has other stores than when the plan was made"));
        }
    }
    None
}

//! Waits until marked nodes are empty, while the [guard](crate::execute::guard) protects the ranges that drop
//! replicas.

use jiff::Timestamp;

use super::leaving_nodes::emptiness::{self, Count, Counts, planned_stores};
use super::leaving_nodes::spread_of_marks;
use super::marks::guarding;
use super::marks::rivals;
use super::vocabulary::names::{name, short_names, verb};
use super::vocabulary::sickness;
use super::vocabulary::verdict::{Ctx, Verdict};
use super::vocabulary::view::{gateway_views, health_queries, poll_gateways, remaining_members};
use super::waits::{rate, stall};
use crate::execute::event::Look;
use crate::execute::moves::lists::MAX_LISTED;
use crate::execute::moves::nudge::Moving;
use crate::execute::state::State;
use crate::execute::state::work::Emptying;
use crate::fact::Fact;
use crate::journal::Record;
use crate::request::Pace;
use crate::rows::{Query, RangeRow};
use crate::topology::{NodeClass, NodeId, StoreId};
use crate::warning::{Warning, WarningKind};

/// Returns a poll that follows the emptying of `nodes`. While they are recommissioned, it reads the cluster's
/// health instead, which decides when they are marked again. Both have the guard's queries.
pub(super) fn build_poll(state: &State, work: &Emptying, at: Timestamp, nodes: &[NodeId]) -> Look {
    let mut look = if state.guard.is_recommissioned() {
        poll_gateways(state, at, &health_queries(), &[Query::Liveness])
    } else {
        build_emptying_poll(state, work, at, nodes)
    };
    guarding::add_queries(state, &work.errands, at, &mut look);
    spread_of_marks::add_queries(state, &work.removal, at, &mut look);
    rate::add_queries(state, &work.removal.moves.nudges, at, &mut look);
    look
}

/// Returns a poll that counts the replicas on the leaving `nodes`, and lists their ranges in order to nudge
/// them.
fn build_emptying_poll(state: &State, work: &Emptying, at: Timestamp, nodes: &[NodeId]) -> Look {
    let stores: Vec<StoreId> = planned_stores(&state.ledger.plan, nodes).into_iter().collect();
    let mut for_first_gateway = vec![Query::Liveness, Query::Nodes];
    if work.removal.moves.watch.scan_due(at) && work.lists_ranges {
        for_first_gateway.push(Query::RangesOn { stores: stores.clone(), limit: MAX_LISTED });
    }
    let mut look = emptiness::build_poll(state, &work.removal, at, nodes, for_first_gateway);

    // Leave the list out while ranges drop surplus replicas, because only those ranges are nudged then. Also
    // leave it out while a member is unhealthy (`is_hindered`): it could hang on a range without a quorum.
    if let Some(via) = state.gateways(at).first()
        && !state.guard.is_dropping()
        && !work.is_hindered
    {
        work.removal.moves.nudges.add_list_queries(
            at,
            via,
            stores,
            &[],
            state.requests.list_limit(),
            &mut look,
        );
        if let Some(query) = work.removal.sizes.next_query() {
            look.add(&via.sql_address, query);
        }
    }
    look
}

/// Waits until the leaving `nodes` are proven empty. Before that, each poll lets the guard react to a failed
/// member, and checks whether this operation must yield to another that has also marked nodes. The step is
/// not done while ranges still drop replicas.
pub(super) fn decide(ctx: &mut Ctx<'_>, work: &mut Emptying, nodes: &[NodeId]) -> Verdict {
    let obstacle =
        guarding::decide(ctx, work, nodes).or_else(|| rivals::resolve_race(ctx, &mut work.rivals, nodes));
    if let Some(verdict) = obstacle {
        return verdict;
    }

    let verdict = decide_emptying(ctx, work, nodes);
    let verdict = guarding::hold_until_over(ctx, &work.errands, verdict);
    let verdict = rate::adjust(ctx, &mut work.removal.moves.nudges, verdict);
    if matches!(verdict, Verdict::Done(_)) {
        ctx.detail(work.removal.moves.nudges.summary());
        record_emptied_alive(ctx, nodes);
    }
    verdict
}

/// A node that was down or has restarted meanwhile may still have rows that its successors lack.
fn record_emptied_alive(ctx: &mut Ctx<'_>, nodes: &[NodeId]) {
    let plan = ctx.plan();
    for node in nodes.iter().filter_map(|id| ctx.obs.nodes.get(id)) {
        let Some(planned) = plan.leaving(node.id) else { continue };
        if node.is_available == Fact::Known(true) && node.started_at == Fact::Known(planned.started_at) {
            ctx.records.push(Record::EmptiedAlive { node: node.id, started_at: planned.started_at });
        }
    }
}

/// Nudges the ranges that still have a replica on the leaving `nodes`, and counts those replicas. Is done
/// once they are [proven empty](emptiness).
fn decide_emptying(ctx: &mut Ctx<'_>, work: &mut Emptying, nodes: &[NodeId]) -> Verdict {
    if let Some(verdict) = emptiness::block_unless_marked(ctx, &mut work.removal, nodes) {
        return verdict;
    }
    note_outages_and_restarts(ctx, nodes);
    spread_of_marks::observe(ctx, &mut work.removal, nodes);

    let plan = ctx.plan();
    let stores = planned_stores(&plan, nodes);
    let counts = Counts::read(ctx, &mut work.removal, &stores);
    // A member that has just restarted is unknown to its peers, and may have lost rows.
    work.is_hindered = remaining_members(ctx).any(|node| node.is_healthy() != Fact::Known(true));

    let moves = &mut work.removal.moves;
    let to_move = Moving {
        // KWDB moves replicas off a leaving node before it repairs those of a dead one, so do not speed up
        // the moves while a member is down.
        pace: if work.is_hindered { Pace::Server } else { plan.request.options.pace },
        left: counts.left().unwrap_or(moves.watch.left()),
        watch: &moves.watch,
        leaving: nodes,
        filling: &[],
        only_drops: false,
        wanted: &|row| row.range.replicas.iter().any(|store| stores.contains(store)),
    };
    if !ctx.state.guard.is_dropping() {
        ctx.send(|sender| moves.nudges.send_due(sender, &to_move));
    }

    let server_time = match counts.record_progress(ctx, &mut work.removal, nodes) {
        Count::Skipped => {
            return stall::wait_for_replicas(
                ctx,
                &work.removal.moves,
                nodes,
                work.removal.moves.watch.left(),
            );
        }
        Count::Failed(verdict) => return verdict,
        Count::Left(left) => return wait_unless_stalled(ctx, work, left, nodes),
        Count::Zero(server_time) => server_time,
    };
    work.lists_ranges = false;
    let samples = match counts.confirm(ctx, &mut work.removal, nodes, server_time) {
        Ok(samples) => samples,
        Err(verdict) => return verdict,
    };

    let list = short_names(&ctx.state.ledger, nodes);
    let hold = verb(nodes, "holds", "hold");
    let members = ctx.state.views_needed();
    let how_often = if samples > 1 { format!(" {samples} times") } else { String::new() };
    Verdict::Done(format!("{list} {hold} no data ({members} members confirmed it{how_often})"))
}

/// Waits while the remaining replicas are moving. If they stall, stops the operation with an explanation.
fn wait_unless_stalled(ctx: &mut Ctx<'_>, work: &mut Emptying, left: u64, nodes: &[NodeId]) -> Verdict {
    let moves = &mut work.removal.moves;
    let listed = gateway_views(ctx.looked).iter().find_map(|v| v.ranges_left().map(<[RangeRow]>::to_vec));
    if let Some(ranges) = &listed {
        // A list that has reached the limit may be incomplete.
        if ranges.len() < MAX_LISTED as usize {
            moves.watch.record_copies(ctx.at, ctx.plan().capabilities(), ranges);
        } else {
            moves.watch.record_some_copies(ctx.at, ctx.plan().capabilities(), ranges);
        }
    }

    let wants_list = stall::wants_list(ctx, moves);
    let was_wanted = std::mem::replace(&mut work.lists_ranges, wants_list);
    let is_stalled = moves.watch.idle(ctx.at) >= ctx.state.policy().stall_after;
    // Ask for the ranges once before stopping, so that the stop can name them.
    let awaits_list = listed.is_none() && !was_wanted;
    if !is_stalled || awaits_list {
        return stall::wait_for_replicas(ctx, moves, nodes, left);
    }

    let ranges = listed.unwrap_or_else(|| {
        ctx.note("the ranges that are left could not be listed");
        Vec::new()
    });
    stall::stop_with_diagnosis(ctx, moves, left, nodes, &ranges, "moved")
}

/// Reports nodes that went down or restarted. Neither ends the wait.
fn note_outages_and_restarts(ctx: &mut Ctx<'_>, nodes: &[NodeId]) {
    let plan = ctx.plan();
    for node in ctx.obs.nodes.values() {
        let name = name(&ctx.state.ledger, node.id);
        if nodes.contains(&node.id) {
            if node.is_available == Fact::Known(false) {
                let text = format!(
                    "the leaving {}; KWDB still moves its replicas",
                    sickness::describe(ctx, &[node.id])
                );
                ctx.warn(Warning::new(WarningKind::NodeDown, text).with_node(node.id));
            }
            if let Some(now) = node.started_at.known()
                && let Some(planned) = plan.leaving(node.id)
                && *now != planned.started_at
            {
                ctx.note(format!("{name}, which is leaving, was restarted at {now}"));
            }
        } else if node.class == NodeClass::Dead && plan.fingerprint.nodes.contains_key(&node.id) {
            sickness::warn(ctx, node.id);
        }
    }
}

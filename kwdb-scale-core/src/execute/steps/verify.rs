//! Verifies the end state through the remaining nodes.

use std::collections::BTreeSet;

use jiff::Timestamp;

use super::balance::shares;
use super::leaving_nodes::down;
use super::new_nodes::full_disks;
use super::stages::rows;
use super::vocabulary::names::{name, names, short_name, verb};
use super::vocabulary::verdict::{self, Ctx, Verdict};
use super::vocabulary::view::{
    GatewayView, MarkState, count_usable_members, describe_replication, gateway_views, health_problems,
    health_queries, mark_state, poll_gateways, successor,
};
use crate::execute::event::Look;
use crate::execute::state::work::Verifying;
use crate::execute::state::{Occasion, State};
use crate::fact::Fact;
use crate::ports::ProcessState;
use crate::request::Finish;
use crate::rows::Query;
use crate::topology::{HostName, NodeClass, NodeId};

/// Returns a poll of the cluster's health, of the processes of the nodes that have `left`, and of leftover
/// certificate files.
pub(super) fn build_poll(state: &State, work: &Verifying, at: Timestamp, left: &[NodeId]) -> Look {
    let mut for_first_gateway = vec![Query::Cluster];
    for_first_gateway.extend(health_queries());
    for_first_gateway.extend([Query::Streams, Query::Pipes]);
    for_first_gateway.extend(work.shares.clone());

    let mut look =
        poll_gateways(state, at, &for_first_gateway, &[Query::Cluster, Query::Liveness, Query::Nodes]);
    look.processes.extend(left.iter().filter_map(|n| state.stop_target(*n, at)));
    look.certificates = super::certify::inspections_at_end(state, at);
    look
}

/// Finishes when the old `members` and the nodes on the `joined` hosts are live, the nodes in `left` have
/// left, and the ranges are healthy.
pub(super) fn decide(
    ctx: &mut Ctx<'_>,
    work: &mut Verifying,
    members: &[NodeId],
    joined: &[HostName],
    left: &[NodeId],
    finish: Finish,
) -> Verdict {
    // The previous poll has asked for the members' shares of time-series data (see below), and this one has
    // them.
    if work.shares.take().is_some() {
        ctx.state.notes.say_at_end(shares::describe(ctx));
    }

    let mut problems = Vec::new();
    let mut expected: BTreeSet<NodeId> = members.iter().copied().collect();
    for host in joined {
        match ctx.state.ledger.joined.get(host) {
            Some(node) => {
                expected.insert(*node);
            }
            None => problems.push(format!("no new node has joined on host {host}")),
        }
    }

    let needed = ctx.state.views_needed();
    // Another operation may have removed members since. One that is still being emptied fails the health
    // check below.
    expected.retain(|id| mark_state(ctx.looked, *id, needed) != MarkState::Set);

    let views = gateway_views(ctx.looked);
    if views.iter().filter(|v| v.liveness().is_some()).count() < needed {
        return Verdict::Wait(format!("{needed} remaining members to answer"));
    }
    if let Some(verdict) = super::await_repair::block_if_running_again(ctx) {
        return verdict;
    }

    for view in &views {
        problems.extend(membership_problems(ctx, view, &expected));
    }
    let not_left = Vec::from_iter(left.iter().filter_map(|id| why_not_left(ctx, *id, finish, needed)));
    problems.extend_from_slice(&not_left);
    let leaving: BTreeSet<NodeId> = left.iter().copied().collect();
    problems.extend(health_problems(ctx, &leaving, count_usable_members(ctx)));

    // A member that has ended the comparison of a repair may stay down, and its cure needs the lock.
    if ctx.state.ledger.are_rows_unproven() && not_left.is_empty() {
        ctx.state.notes.say_at_end(std::mem::take(&mut problems));
    }
    if !problems.is_empty() {
        return verdict::await_preconditions(ctx, problems);
    }

    if let Some(verdict) = super::certify::clean_up_after_joins(ctx) {
        return verdict;
    }
    // After a scale-out, poll once more to report how the time-series data is spread.
    if ctx.state.notes.closing_lines().is_empty()
        && let Some(query) = shares::query(ctx)
    {
        work.shares = Some(query);
        return Verdict::Again;
    }

    if rows::is_due(ctx.state, ctx.obs) {
        return Verdict::Compare(Occasion::End);
    }

    for warning in full_disks::warnings(ctx) {
        ctx.state.notes.say_at_end([warning.to_string()]);
        ctx.warn_in_result(warning);
    }
    super::workload::streams::record_gaps(ctx);
    Verdict::Done(describe_end_state(ctx, &views, left, finish))
}

/// Describes how one gateway's view differs from the planned cluster with the `expected` live members.
fn membership_problems(ctx: &Ctx<'_>, view: &GatewayView<'_>, expected: &BTreeSet<NodeId>) -> Vec<String> {
    let ledger = &ctx.state.ledger;
    let mut problems = Vec::new();
    if let Some(cluster) = view.cluster()
        && cluster.cluster_id != ledger.plan.cluster_id
    {
        problems.push(format!("{} answers for another cluster ({})", view.gateway, cluster.cluster_id));
    }

    for id in expected {
        let is_live_member = view.liveness_of(*id).is_some_and(|(row, now)| {
            row.expiration.is_some_and(|expiration| expiration > now) && row.decommissioning == Some(false)
        });
        if !is_live_member {
            problems.push(format!(
                "{} is not a live member according to {}",
                name(ledger, *id),
                view.gateway
            ));
        }
    }
    problems
}

/// Returns the result of the final verification: the state of the nodes that have `left`, the number of live
/// members, which members confirmed it, and the state of replication.
fn describe_end_state(ctx: &Ctx<'_>, views: &[GatewayView<'_>], left: &[NodeId], finish: Finish) -> String {
    let witnesses =
        ctx.state.members().into_iter().filter(|g| views.iter().any(|view| *view.gateway == g.sql_address));

    let end_state = if finish == Finish::Stop {
        "removed"
    } else if left.iter().all(|node| ctx.state.roster.is_leaving(*node)) {
        "empty, still marked and running"
    } else {
        "empty and still marked"
    };
    let about_left = match left {
        [] => String::new(),
        _ => format!("{} {} {end_state}; ", names(&ctx.state.ledger, left), verb(left, "is", "are")),
    };

    let witness_names: Vec<_> =
        witnesses.map(|gateway| short_name(&ctx.state.ledger, gateway.node)).collect();
    format!(
        "{about_left}{} members are live (confirmed by {}); {}",
        ctx.obs.members().len(),
        witness_names.join(" and "),
        describe_replication(ctx),
    )
}

/// Returns the reason why a node does not count as having left yet, if any.
fn why_not_left(ctx: &Ctx<'_>, id: NodeId, finish: Finish, needed: usize) -> Option<String> {
    let name = name(&ctx.state.ledger, id);
    if mark_state(ctx.looked, id, needed) != MarkState::Set {
        return Some(format!("{needed} members do not confirm that {name} is marked"));
    }

    let node = ctx.obs.nodes.get(&id)?;
    match (&node.replicas, finish) {
        (Fact::Unknown(why), _) => Some(format!("the replicas on {name} are unknown: {why}")),
        (Fact::Known(n), _) if *n > 0 => Some(format!("{name} holds {n} replicas")),
        (Fact::Known(_), Finish::LeaveDrained) => None,
        (Fact::Known(_), Finish::Stop)
            if node.class != NodeClass::Removed && !down::has_vanished(ctx, id) =>
        {
            Some(format!("{name} is still {}", node.class))
        }
        (Fact::Known(_), Finish::Stop) if ctx.looked.processes.get(&id) == Some(&ProcessState::Running) => {
            // The machine may already run a new node. Accept a process at the removed node's address only if
            // the cluster knows another node there.
            let address = node.address.known()?;
            if successor(ctx, id).is_some() {
                return None;
            }
            Some(format!("{name} is still running on its host, or {address} is in use"))
        }
        (Fact::Known(_), Finish::Stop) => None,
    }
}

//! Clears the data that removed nodes left on a joining host.
//!
//! The action requires that two members see the nodes as removed (marked and expired), no range has a replica
//! on their stores, no live or newer node has the host's address, nothing listens there, and no process uses
//! the directories. The step is done when the directories hold no files of a node.

use std::collections::BTreeSet;

use jiff::Timestamp;

use super::vocabulary::names::{names, verb};
use super::vocabulary::verdict::{self, Ctx, Verdict};
use super::vocabulary::view::{MarkState, gateway_views, mark_state, poll_gateways};
use crate::assess::safety::directory_objections;
use crate::execute::event::Look;
use crate::execute::state::State;
use crate::fact::Fact;
use crate::host_facts::{HostFacts, first_names};
use crate::journal::{Act, StopReason};
use crate::observation::gone::seen_alive;
use crate::plan::OldDirectory;
use crate::ports::StoreContent;
use crate::rows::Query;
use crate::topology::{HostName, NodeId, StoreId};

pub(super) fn build_poll(state: &State, at: Timestamp, host: &HostName, stores: &BTreeSet<StoreId>) -> Look {
    let queries =
        [Query::Liveness, Query::Nodes, Query::ReplicaCounts(stores.iter().copied().collect::<Vec<_>>())];
    // Gossip forgets the address of a node that is down, but its stores keep it.
    let with_stores = [&queries[..], &[Query::Stores]].concat();

    let mut look = poll_gateways(state, at, &with_stores, &queries);
    look.hosts.push(host.clone());
    look
}

/// Clears the `directories` that the removed `nodes` have left on `host`, once nothing can need or use them.
pub(super) fn decide(
    ctx: &mut Ctx<'_>,
    host: &HostName,
    nodes: &[NodeId],
    stores: &BTreeSet<StoreId>,
    directories: &[OldDirectory],
) -> Verdict {
    let facts = match verdict::require_host_facts(ctx, host) {
        Ok(facts) => facts,
        Err(verdict) => return verdict,
    };
    let not_yet_cleared = match directories_left(ctx, host, facts, directories) {
        Ok(not_yet_cleared) => not_yet_cleared,
        Err(verdict) => return verdict,
    };
    if not_yet_cleared.is_empty() {
        return Verdict::Done(describe_cleared(ctx, host, nodes, directories));
    }

    if let Err(verdict) = require_no_listener(ctx, host) {
        return verdict;
    }
    if let Some(verdict) = block_unless_removed(ctx, host, nodes, stores) {
        return verdict;
    }
    if let Some(verdict) = stop_if_address_reused(ctx, host, nodes) {
        return verdict;
    }
    // Refuse if a process uses the directories, or if another node has last used them.
    if let Some((why, cure)) = directory_objections(ctx.obs, nodes, facts).into_iter().next() {
        let message = format!("{why}; nothing was cleared");
        return Verdict::stop_with(StopReason::GateClosed, message, Vec::new(), vec![cure.to_owned()]);
    }

    let act = Act::ClearData { host: host.clone(), directories: not_yet_cleared };
    verdict::attempt(ctx, act, &format!("clearing old data on host {host}"))
}

/// Returns the planned directories that still hold files, each with only those files. Stops the operation if
/// they differ from what the user consented to.
fn directories_left(
    ctx: &mut Ctx<'_>,
    host: &HostName,
    facts: &HostFacts,
    directories: &[OldDirectory],
) -> Result<Vec<OldDirectory>, Verdict> {
    let mut not_yet_cleared = Vec::new();
    for directory in directories {
        let Some(store) = facts.stores.iter().find(|store| store.path == directory.path) else {
            let message = format!("the configuration of host {host} no longer has {}", directory.path);
            return Err(Verdict::stop(StopReason::GateClosed, message));
        };
        let names = match &store.content {
            Fact::Known(StoreContent::Absent | StoreContent::Empty) => continue,
            Fact::Known(StoreContent::InUse(names)) => names,
            Fact::Unknown(why) => {
                let problem = format!("{} of host {host} is unknown: {why}", directory.path);
                return Err(verdict::await_preconditions(ctx, vec![problem]));
            }
        };

        // Files may be missing if an earlier attempt has cleared them.
        let attempt = if ctx.state.ledger.attempted { Attempt::Later } else { Attempt::First };
        if let Some(why) = difference_from_consent(directory, names, attempt) {
            let message = format!("host {host}: {why}; nothing more was cleared");
            let advice = "make a new plan, which lists the current files".to_owned();
            return Err(Verdict::stop_with(StopReason::GateClosed, message, Vec::new(), vec![advice]));
        }

        let entries = directory.entries.iter().filter(|entry| names.contains(&entry.name)).cloned().collect();
        not_yet_cleared.push(OldDirectory { entries, ..directory.clone() });
    }
    Ok(not_yet_cleared)
}

fn require_no_listener(ctx: &mut Ctx<'_>, host: &HostName) -> Result<(), Verdict> {
    let listening = verdict::require_listeners(ctx, host)?;
    if listening.is_empty() {
        return Ok(());
    }

    let at: Vec<String> = listening.iter().map(ToString::to_string).collect();
    let message =
        format!("a process on host {host} listens at {}, so its old data was not cleared", at.join(", "));
    Err(Verdict::stop(StopReason::GateClosed, message))
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Attempt {
    First,
    /// An earlier attempt may have cleared some files.
    Later,
}

/// Describes how a directory differs from the listing that the user consented to.
pub(super) fn difference_from_consent(
    directory: &OldDirectory,
    names: &[String],
    attempt: Attempt,
) -> Option<String> {
    let listed: BTreeSet<&String> = directory.entries.iter().map(|e| &e.name).collect();
    let there: BTreeSet<&String> = names.iter().collect();
    let path = &directory.path;

    let new: Vec<String> = there.difference(&listed).copied().cloned().collect();
    if !new.is_empty() {
        let new = first_names(&new);
        return Some(format!("{path} has files that were not there when you consented: {new}"));
    }

    let gone: Vec<String> = listed.difference(&there).copied().cloned().collect();
    if !gone.is_empty() && attempt == Attempt::First {
        let gone = first_names(&gone);
        return Some(format!("{path} no longer has files that it had when you consented: {gone}"));
    }
    None
}

fn block_unless_removed(
    ctx: &mut Ctx<'_>,
    host: &HostName,
    nodes: &[NodeId],
    stores: &BTreeSet<StoreId>,
) -> Option<Verdict> {
    let needed = ctx.state.views_needed();
    let views = gateway_views(ctx.looked);
    for node in nodes {
        let mut rows = views.iter().filter_map(|v| v.liveness_of(*node));
        // A node whose expiration is unknown may be up.
        let may_be_up =
            rows.any(|(row, _)| row.expiration.is_none()) || !seen_alive(ctx.obs, &[*node]).is_empty();
        match mark_state(ctx.looked, *node, needed) {
            MarkState::Set if !may_be_up => {}
            MarkState::Unclear => {
                return Some(verdict::wait_or_time_out(
                    ctx,
                    format!("{needed} members to confirm that {node} is removed"),
                ));
            }
            MarkState::Set | MarkState::Clear => {
                let message = format!("{node} is no longer removed; its data on host {host} was not touched");
                return Some(Verdict::stop(StopReason::GateClosed, message));
            }
        }
    }

    let counts: Vec<u64> = views.iter().filter_map(|v| v.replica_count(stores)).map(|(n, _)| n).collect();
    if counts.len() < needed {
        return Some(verdict::wait_or_time_out(
            ctx,
            format!("{needed} members to count the replicas on {}", names(&ctx.state.ledger, nodes)),
        ));
    }
    if let Some(left) = counts.iter().find(|n| **n > 0) {
        let list = names(&ctx.state.ledger, nodes);
        let message =
            format!("{list} {} {left} replicas; the data was not touched", verb(nodes, "holds", "hold"));
        return Some(Verdict::stop(StopReason::GateClosed, message));
    }
    None
}

/// Stops the operation if a node other than the removed `nodes` has the host's address.
fn stop_if_address_reused(ctx: &Ctx<'_>, host: &HostName, nodes: &[NodeId]) -> Option<Verdict> {
    let views = gateway_views(ctx.looked);
    let address = ctx.state.ledger.plan.request.inventory.hosts.get(host).map(|h| &h.address);
    let live = views.iter().filter_map(|v| v.nodes()).flatten().find(|row| {
        row.address.as_ref() == address && row.is_live == Some(true) && !nodes.contains(&row.node_id)
    });
    if let Some(row) = live {
        let message = format!("{} is live at the address of host {host}; nothing was cleared", row.node_id);
        return Some(Verdict::stop(StopReason::GateClosed, message));
    }

    // The consent does not cover a node that has joined there since, even if it is down.
    let mut newer = ctx.obs.nodes.values().filter(|node| !ctx.state.ledger.plan.known_ids.contains(&node.id));
    let successor = newer.find(|node| node.address.known() == address)?.id;
    let message =
        format!("{successor} has joined on host {host} since the plan was made; nothing was cleared");
    let advice = "undo this operation, and make a new plan".to_owned();
    Some(Verdict::stop_with(StopReason::GateClosed, message, Vec::new(), vec![advice]))
}

fn describe_cleared(
    ctx: &Ctx<'_>,
    host: &HostName,
    nodes: &[NodeId],
    directories: &[OldDirectory],
) -> String {
    let each = directories.iter().map(|d| match &d.aside {
        Some(aside) => format!("{} was moved to {aside}", d.path),
        None => format!("everything in {} was deleted", d.path),
    });
    let nodes = names(&ctx.state.ledger, nodes);
    format!("host {host} no longer has data of {nodes}: {}", each.collect::<Vec<_>>().join(", "))
}

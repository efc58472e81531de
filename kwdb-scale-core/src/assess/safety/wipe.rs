//! Answers from the members' facts whether the cluster needs anything on the disks of nodes.

use std::collections::BTreeSet;

use super::{Answer, Question, describe_class};
use crate::assess::Retry;
use crate::assess::details::Details;
use crate::fact::Fact;
use crate::observation::diagnosis::{Adviser, Diagnosis, diagnose};
use crate::observation::health::range_health;
use crate::observation::{Node, Observation, View};
use crate::policy::SYNC_PERIOD;
use crate::rows::RangeRow;
use crate::topology::{NodeClass, NodeId};

/// Answers yes if the cluster needs nothing on the disks of `nodes`. Every queried gateway must see each node
/// as removed (marked as decommissioning, liveness expired), no range may have a replica on its stores, and
/// every range of the cluster must have a quorum.
///
/// Two gateways must have answered if at least two members are left. While `ts.raft_log.sync_period` is above
/// zero, the answer is no unless [`Details::journals`] lists the node as stopped, because its disk may hold the
/// only copy of time-series rows.
pub fn safe_to_wipe_with(obs: &Observation, details: &Details, nodes: &[NodeId]) -> Answer {
    let mut answer = safe_to_move(obs, nodes);
    for message in last_copies(obs, details, &answer.nodes.clone()) {
        answer.add_objection(message, KEEP_LAST_COPY, Retry::NeedsPerson);
    }
    for message in taken_hosts(obs, details, nodes) {
        answer.add_objection(message, ASK_OTHER_CLUSTER, Retry::NeedsPerson);
    }
    let addresses = BTreeSet::from_iter(nodes.iter().filter_map(|node| obs.nodes.get(node)?.address.known()));
    for message in addresses.into_iter().filter_map(|address| details.journals.needed.get(address)) {
        let cure = "keep that host on until the operation has ended, or is undone";
        answer.add_objection(
            message.clone(),
            cure,
            Retry::WhenFactChanges("unfinished operations".to_owned()),
        );
    }
    if let Some(why) = &details.journals.error {
        answer.object_to_unknown("what the journals say about these disks", why);
    }
    answer
}

pub(crate) const ASK_OTHER_CLUSTER: &str = "leave that host alone, and ask safe-to-wipe with the configuration of that \
    cluster; if it no longer exists, move its journals out of the directory";

/// A store shows only the address of its node, and not its cluster.
pub(crate) fn taken_hosts(obs: &Observation, details: &Details, nodes: &[NodeId]) -> Vec<String> {
    let describe = |node: &NodeId| {
        let address = obs.nodes.get(node)?.address.known()?;
        let other = details.journals.taken.get(address)?;
        Some(format!(
            "cluster {other} has last had a node at {address}, so the store there may not be that of {node}"
        ))
    };
    nodes.iter().filter_map(describe).collect()
}

pub(crate) const KEEP_LAST_COPY: &str =
    "keep its data; clear it yourself once you have found those rows in the cluster, or given them up";

/// Returns a message for each removed node in `nodes` whose disk may hold the only copy of time-series rows,
/// because it may have died instead of stopping gracefully.
///
/// A node that stopped gracefully has drained, and a lease is transferred only after all its writes
/// (cmd_lease_transfer.go). The `draining` bit alone does not prove that, because KWDB sets it before it
/// transfers the leases (server/drain.go).
pub(crate) fn last_copies(obs: &Observation, details: &Details, nodes: &[NodeId]) -> Vec<String> {
    if !obs.has_series() {
        return Vec::new();
    }
    let why = match obs.sync_period() {
        // Only with a sync period does KWDB acknowledge rows before it has replicated them.
        Fact::Known(None) => return Vec::new(),
        Fact::Known(Some(period)) => format!("{SYNC_PERIOD} is {period}"),
        Fact::Unknown(why) => format!("{SYNC_PERIOD} is unknown: {why}"),
    };

    obs.of_class(NodeClass::Removed)
        .filter(|node| nodes.contains(&node.id) && !stopped_gracefully(node, details))
        .map(|node| {
            format!(
                "no journal records a graceful stop of {}, so it may hold the only copy of its last \
                 time-series rows: {why}",
                node.id
            )
        })
        .collect()
}

/// Returns `true` if the node has begun to drain, and a journal records its graceful stop.
fn stopped_gracefully(node: &Node, details: &Details) -> bool {
    node.draining == Fact::Known(true) && details.journals.stopped.contains(&node.id)
}

/// Answers yes if `nodes` are removed, a second member confirms that, and every range has a quorum. This part
/// of [`safe_to_wipe_with`] must hold even if the data is only moved aside.
pub(crate) fn safe_to_move(obs: &Observation, nodes: &[NodeId]) -> Answer {
    let mut answer = Answer::new(Question::SafeToWipe, nodes);
    for node in answer.look_up_nodes(obs) {
        require_removed(&mut answer, obs, node);
    }

    let members = obs.of_class(NodeClass::Member).count();
    let views = own_views(obs).filter(|v| v.liveness.known().is_some()).count();
    if members > 1 && views == 0 {
        let foreign = obs.other_views.iter().find_map(|view| obs.describe_if_foreign(view));
        answer.object_to_unknown(
            "what a second member sees",
            foreign.as_deref().unwrap_or("only one gateway answered"),
        );
    }

    // If any range has lost its quorum, recovery may need any of the old disks.
    match range_health(obs, obs.counted_members(), &BTreeSet::new()) {
        Fact::Unknown(why) => answer.object_to_unknown("range health", &why),
        Fact::Known(health) => {
            if !health.unavailable.is_empty() || !health.unmapped.is_empty() {
                answer.add_objection(
                    format!(
                        "{} ranges have no live quorum and {} have replicas on unknown stores: an old \
                         disk may be the last copy",
                        health.unavailable.len(),
                        health.unmapped.len()
                    ),
                    "repair the cluster first",
                    Retry::WhenFactChanges("range health".to_owned()),
                );
            }
            answer.evidence.push(format!(
                "{} ranges checked, {} of them under-replicated",
                health.total,
                health.under_replicated.len()
            ));
        }
    }
    answer
}

fn require_removed(answer: &mut Answer, obs: &Observation, node: &Node) {
    let id = node.id;
    if node.class != NodeClass::Removed {
        let adviser = Adviser::of(obs);
        let cure = match node.class {
            NodeClass::Member => &adviser.removal("scale it in first"),
            NodeClass::Leaving if node.is_live == Fact::Known(false) => {
                "wait until its replicas are replaced, and try again"
            }
            NodeClass::Leaving => "wait until it is empty, stop it, and try again",
            NodeClass::Dead => &format!(
                "{}; {}",
                adviser.cure(diagnose(obs, id, None).unwrap_or(Diagnosis::Unknown)),
                adviser.removal("a dead node's data may be needed until it is removed")
            ),
            NodeClass::Removed | NodeClass::Unknown => "try again when its state is known",
        };
        answer.add_objection(
            format!("{id} is {}, not removed", describe_class(node)),
            cure,
            Retry::WhenFactChanges(format!("class of {id}")),
        );
        return;
    }

    let expired = match (&node.expiration, &obs.server_time) {
        (Fact::Known(end), Fact::Known(now)) => end <= now,
        _ => false,
    };
    if node.decommissioning == Fact::Known(true) && expired {
        answer.evidence.push(format!("{id} is marked, and its liveness has expired, by {}", obs.gateway));
    } else {
        answer.object_to_unknown(
            &format!("whether {id} is removed"),
            "its class and its liveness contradict each other",
        );
    }

    require_no_replica(answer, obs, node);
    require_gateways_agree(answer, obs, id);
}

fn require_no_replica(answer: &mut Answer, obs: &Observation, node: &Node) {
    let id = node.id;
    if node.stores.is_empty() {
        answer.object_to_unknown(&format!("which stores {id} had"), "no status row of it is left");
        return;
    }

    let is_on_node =
        |range: &&RangeRow| range.replicas.iter().chain(&range.learners).any(|s| node.stores.contains_key(s));
    let listed = obs.ranges.as_ref().map(|all| all.iter().filter(is_on_node).count() as u64);
    match (&node.replicas, listed) {
        (Fact::Known(0), Fact::Known(0)) => {
            let stores: Vec<String> = node.stores.keys().map(|s| s.0.to_string()).collect();
            answer
                .evidence
                .push(format!("no range has a replica on a store of {id} ({})", stores.join(", ")));
        }
        (Fact::Unknown(why), _) => answer.object_to_unknown(&format!("how many replicas {id} holds"), why),
        (_, Fact::Unknown(why)) => answer.object_to_unknown(&format!("how many replicas {id} holds"), &why),
        (Fact::Known(counted), Fact::Known(listed)) => answer.add_objection(
            format!("{} ranges have a replica on {id}", listed.max(*counted)),
            "wait until it holds no data",
            Retry::WhenFactChanges(format!("replicas of {id}")),
        ),
    }
}

fn own_views(obs: &Observation) -> impl Iterator<Item = &View> {
    obs.other_views.iter().filter(|view| obs.describe_if_foreign(view).is_none())
}

fn require_gateways_agree(answer: &mut Answer, obs: &Observation, id: NodeId) {
    for view in own_views(obs) {
        let Fact::Known(rows) = &view.liveness else { continue };
        let Fact::Known(now) = &view.server_time else { continue };

        let row = rows.iter().find(|r| r.node_id == id);
        let agrees =
            row.is_some_and(|r| r.decommissioning == Some(true) && r.expiration.is_some_and(|e| e <= *now));
        if agrees {
            answer.evidence.push(format!("{} confirms that for {id}", view.gateway));
        } else {
            answer.add_objection(
                format!("{} does not consider {id} removed", view.gateway),
                "try again when all members agree",
                Retry::WhenFactChanges(format!("liveness of {id}")),
            );
        }
    }
}

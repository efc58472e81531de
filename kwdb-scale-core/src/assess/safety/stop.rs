//! Answers whether nodes can be stopped now.

use std::collections::BTreeSet;

use jiff::Timestamp;

use super::{Answer, Question, describe_class};
use crate::assess::Retry;
use crate::assess::details::Details;
use crate::assess::streams::find_interruptions;
use crate::fact::Fact;
use crate::observation::diagnosis::{Adviser, diagnose};
use crate::observation::gone::{is_down, time_until_dead};
use crate::observation::shrinking::shrinking;
use crate::observation::{Node, Observation};
use crate::policy::{LOW_TIME_UNTIL_DEAD, TIME_UNTIL_DEAD, WAL_LEVEL};
use crate::rows::RangeRow;
use crate::topology::{NodeClass, NodeId, StoreId, format_node_ids};

const MAX_LISTED_RANGES: usize = 10;

/// Answers yes if every range would keep a live quorum when all of `nodes` stop now, together.
///
/// The answer for a live member is also no while a mark makes ranges drop replicas, or while a marked node
/// that is down has any.
///
/// A replica on a draining node counts as lost, because that node is about to stop. The answer is valid for
/// the moment of the observation. It ignores streams: see [`ok_to_stop_with`].
///
/// An observation does not show whether a restarted node has caught up. `Cluster::ok_to_stop` of the crate
/// `kwdb-scale` tests that too, so use it when you restart nodes in turn.
///
/// ```
/// use kwdb_scale_core::observation::Observation;
/// use kwdb_scale_core::safety::ok_to_stop;
/// use kwdb_scale_core::topology::NodeId;
///
/// fn may_reboot(observation: &Observation, node: NodeId) -> bool {
///     let answer = ok_to_stop(observation, &[node]);
///     println!("{answer}");
///     answer.is_yes()
/// }
/// ```
pub fn ok_to_stop(obs: &Observation, nodes: &[NodeId]) -> Answer {
    let mut answer = Answer::new(Question::OkToStop, nodes);
    for node in answer.look_up_nodes(obs) {
        if matches!(node.class, NodeClass::Removed | NodeClass::Dead) {
            answer.evidence.push(format!("{} is {}: it sends no heartbeats", node.id, describe_class(node)));
        }
    }

    match (&obs.ranges, &obs.server_time) {
        (Fact::Unknown(why), _) => answer.object_to_unknown("the table of ranges", why),
        (_, Fact::Unknown(why)) => answer.object_to_unknown("the server's time", why),
        (Fact::Known(ranges), _) if ranges.is_empty() => {
            answer.object_to_unknown("the table of ranges", "the server returned no ranges");
        }
        (Fact::Known(ranges), Fact::Known(now)) => check_quorums(&mut answer, obs, ranges, *now),
    }

    let stops_member = obs.of_class(NodeClass::Member).any(|node| nodes.contains(&node.id));
    if stops_member {
        check_removals(&mut answer, obs);
    }
    answer
}

/// Adds reasons not to stop a member now: a marked node is down and still has replicas, or ranges are
/// dropping replicas because of a mark. This reads the marks instead of our journals, because someone else
/// may have begun the removal.
fn check_removals(answer: &mut Answer, obs: &Observation) {
    let leaving = Vec::from_iter(obs.of_class(NodeClass::Leaving));
    if leaving.is_empty() {
        return;
    }

    let cure = "wait until KWDB has done that, and keep every remaining member up meanwhile";
    for node in leaving.iter().filter(|node| is_down(obs, node)) {
        let message = format!("{} is marked and down, and its replicas have yet to be replaced", node.id);
        answer.add_objection(message, cure, Retry::WhenFactChanges(format!("replicas of {}", node.id)));
    }

    match shrinking(obs) {
        Fact::Known(found) if found.ranges.is_empty() => {}
        Fact::Known(found) => {
            let marked = format_node_ids(&Vec::from_iter(leaving.iter().map(|node| node.id)));
            let message = format!(
                "{} ranges have yet to drop replicas because of the mark of {marked}, and KWDB would drop live ones \
                 if a member stopped",
                found.ranges.len()
            );
            answer.add_objection(message, cure, Retry::WhenFactChanges("replicas of the ranges".to_owned()));
        }
        Fact::Unknown(why) => answer.object_to_unknown("whether ranges are dropping replicas", &why),
    }
}

fn is_serving(node: &Node, now: Timestamp) -> bool {
    node.expiration.known().is_some_and(|expiration| *expiration > now) && node.draining == Fact::Known(false)
}

fn check_quorums(answer: &mut Answer, obs: &Observation, ranges: &[RangeRow], now: Timestamp) {
    let mut stopping: BTreeSet<StoreId> = BTreeSet::new();
    let mut up: BTreeSet<StoreId> = BTreeSet::new();
    let mut absent = Vec::new();
    for node in obs.nodes.values() {
        if answer.nodes.contains(&node.id) {
            stopping.extend(node.stores.keys());
        } else if is_serving(node, now) {
            up.extend(node.stores.keys());
        } else if node.class != NodeClass::Removed {
            absent.push(node.id);
        }
    }

    let mut without_quorum = Vec::new();
    let mut losing_a_replica = 0usize;
    for range in ranges {
        let left = range.replicas.iter().filter(|s| up.contains(s)).count();
        if left < range.replicas.len() / 2 + 1 {
            without_quorum.push(range.range_id);
        } else if range.replicas.iter().any(|s| stopping.contains(s)) {
            losing_a_replica += 1;
        }
    }

    if !without_quorum.is_empty() {
        let list: Vec<String> =
            without_quorum.iter().take(MAX_LISTED_RANGES).map(ToString::to_string).collect();
        let more = if without_quorum.len() > MAX_LISTED_RANGES { ", …" } else { "" };
        answer.add_objection(
            format!(
                "{} of {} ranges would have no quorum among the nodes that are up and not draining: \
                 {}{more}",
                without_quorum.len(),
                ranges.len(),
                list.join(", ")
            ),
            &Adviser::of(obs).removal("stop fewer nodes at once, or bring the others back as the status advises; to remove a node permanently, \
             scale it in first"),
            Retry::WhenFactChanges("replicas of the ranges named".to_owned()),
        );
        for node in absent {
            let sentence = diagnose(obs, node, None).map(|diagnosis| diagnosis.describe(&[node]));
            answer.evidence.push(sentence.unwrap_or_else(|| format!("{node} is down or draining")));
        }
    }

    let kept = ranges.len() - without_quorum.len();
    if kept > 0 {
        answer.evidence.push(format!(
            "{kept} of {} ranges keep their quorum; {losing_a_replica} of them have a replica there \
             that would be down",
            ranges.len()
        ));
    }
}

/// Like [`ok_to_stop`], but also answers no while a stream is enabled, because the stop of any node ends its
/// capture, and while one of the `nodes` runs the job of a pipe that would miss rows.
pub fn ok_to_stop_with(obs: &Observation, details: &Details, nodes: &[NodeId]) -> Answer {
    let mut answer = ok_to_stop(obs, nodes);
    let has_stopped =
        |id| obs.nodes.get(id).is_none_or(|node| matches!(node.class, NodeClass::Removed | NodeClass::Dead));
    if nodes.iter().all(has_stopped) {
        return answer;
    }

    if time_until_dead(obs).known().is_some_and(|time| *time <= LOW_TIME_UNTIL_DEAD) {
        answer.evidence.push(format!(
            "{TIME_UNTIL_DEAD} is low, as during a repair: a restart delays that, and a node that is down for \
             one to two minutes is rebuilt"
        ));
    }

    if Adviser::of(obs).loses_rows_when_killed() {
        answer.evidence.push(format!(
            "{WAL_LEVEL} is 0, so stop it gracefully: kill -9 loses its newest time-series rows"
        ));
    }

    match &details.queried.streams {
        Fact::Unknown(why) => answer.object_to_unknown("whether a stream or a pipe is enabled", why),
        Fact::Known(streams) => {
            for interruption in find_interruptions(streams, obs, nodes) {
                if interruption.loses_rows {
                    let cure = format!("{}; or accept missing rows with --streams ignore", interruption.cure);
                    answer.add_objection(interruption.message, &cure, Retry::NeedsPerson);
                } else {
                    answer.evidence.push(interruption.message);
                }
            }
        }
    }
    answer
}

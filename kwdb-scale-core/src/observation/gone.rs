//! Facts about dead nodes whose machines will not return: which gateways still see them as live, which
//! remaining members know that their stores are dead, and when all members will know.

use jiff::{SignedDuration, Timestamp};

use crate::fact::Fact;
use crate::observation::{Node, Observation, View};
use crate::policy::{LOW_TIME_UNTIL_DEAD, TIME_UNTIL_DEAD};
use crate::topology::{NodeClass, NodeId};
use crate::util::time::later;

/// Maximum time for which a liveness record stays valid after the last heartbeat (9 s, or 15 s since V3.2.1).
const LIVENESS_LIFETIME: SignedDuration = SignedDuration::from_secs(15);
/// Interval at which a store gossips its descriptor. A member that started less than this before a node died
/// may never have received the descriptors of that node's stores.
const STORE_GOSSIP_INTERVAL: SignedDuration = SignedDuration::from_secs(60);

/// Returns `true` if the node's liveness record has expired by the first gateway's clock, and `false` if that
/// is unknown.
pub(crate) fn is_down(obs: &Observation, node: &Node) -> bool {
    matches!((&node.expiration, &obs.server_time), (Fact::Known(end), Fact::Known(now)) if end <= now)
}

/// Returns `true` if the node is down, or runs a later process than the one that was `started`. Either way it may
/// have lost rows.
pub(crate) fn has_fallen(obs: &Observation, node: &Node, started: Option<&Timestamp>) -> bool {
    is_down(obs, node) || has_restarted(node, started)
}

pub(crate) fn has_restarted(node: &Node, started: Option<&Timestamp>) -> bool {
    started.zip(node.started_at.known()).is_some_and(|(before, now)| now > before)
}

pub(crate) fn seen_alive(obs: &Observation, nodes: &[NodeId]) -> Vec<(NodeId, String)> {
    let mut found = Vec::new();
    for id in nodes {
        if let Some(expiration) = liveness_expiration(obs, *id)
            && let Fact::Known(now) = obs.server_time
            && expiration > now
        {
            found.push((*id, obs.gateway.to_string()));
        }

        for view in &obs.other_views {
            if is_live_in_view(view, *id) {
                found.push((*id, view.gateway.to_string()));
            }
        }
    }
    found
}

fn is_live_in_view(view: &View, id: NodeId) -> bool {
    let Fact::Known(rows) = &view.liveness else { return false };
    let Fact::Known(now) = view.server_time else { return false };

    let row = rows.iter().find(|row| row.node_id == id);
    row.and_then(|row| row.expiration).is_some_and(|expiration| expiration > now)
}

/// Returns when a node's liveness record expires, according to the first gateway.
fn liveness_expiration(obs: &Observation, id: NodeId) -> Option<Timestamp> {
    obs.nodes.get(&id)?.expiration.known().copied()
}

pub(crate) fn time_until_dead(obs: &Observation) -> Fact<SignedDuration> {
    match obs.setting(TIME_UNTIL_DEAD) {
        Fact::Known(Some(text)) => match text.parse() {
            Ok(time) => Fact::Known(time),
            Err(_) => Fact::unknown(format!("{TIME_UNTIL_DEAD} is '{text}', which is not a duration")),
        },
        Fact::Known(None) => Fact::unknown(format!("the server does not know the setting {TIME_UNTIL_DEAD}")),
        Fact::Unknown(why) => Fact::Unknown(why),
    }
}

/// Returns `true` if `server.time_until_store_dead` is known to be above the value that a repair sets.
pub(crate) fn is_dead_time_high(obs: &Observation) -> bool {
    time_until_dead(obs).known().is_some_and(|time| *time > LOW_TIME_UNTIL_DEAD)
}

/// Returns `true` if one of the nodes has been down for `server.time_until_store_dead`. The members that have
/// heard of its stores then replace their replicas without a mark.
pub(crate) fn count_as_dead(obs: &Observation, gone: &[NodeId]) -> bool {
    let Fact::Known(time) = time_until_dead(obs) else { return false };
    let Fact::Known(now) = obs.server_time else { return false };
    gone.iter().any(|id| liveness_expiration(obs, *id).is_some_and(|end| later(end, time) < now))
}

/// Returns the nodes that went down during their upgrade, each with the time until which it blocks others.
/// KWDB refuses every mark and recommission while a node has the flag `upgrading`.
///
/// Only the node's own start clears its flag. KWDB ignores the flag while the node counts as dead
/// (`LivenessStatus`, store_pool.go), whether or not it is marked.
pub(crate) fn barring_marks(obs: &Observation) -> Vec<(NodeId, Fact<Timestamp>)> {
    let mut barring = Vec::new();
    for node in obs.nodes.values().filter(|node| node.upgrading == Fact::Known(true) && is_down(obs, node)) {
        let Fact::Known(expired) = node.expiration else { continue };
        let until = time_until_dead(obs).map(|time| later(expired, time));

        let has_passed = until.known().zip(obs.server_time.known()).is_some_and(|(until, now)| until < now);
        if !has_passed {
            barring.push((node.id, until));
        }
    }
    barring
}

/// Returns the start time of a node's process, from gossip or else from the node's last status row.
pub(crate) fn started_at(node: &Node) -> Fact<Timestamp> {
    match &node.started_at {
        Fact::Known(at) => Fact::Known(*at),
        Fact::Unknown(why) => {
            let from_status = node.stores.values().find_map(|store| store.status.started_at);
            Fact::from_option(from_status, why.clone())
        }
    }
}

/// Returns the members that do not know the stores of the dead nodes, each with the time from which it will
/// consider them dead.
///
/// A member that started after a node died never receives the descriptors of that node's stores. Until
/// `server.time_until_store_dead` has passed since its start, it considers those stores neither dead nor
/// decommissioning, and removes live replicas from over-replicated ranges (`getStoreDetailLocked`,
/// store_pool.go). Members for which that time has passed are omitted.
pub(crate) fn unaware(obs: &Observation, gone: &[NodeId]) -> Vec<(NodeId, Fact<Timestamp>)> {
    let mut members = members_started_late(obs, gone);
    if let Fact::Known(now) = &obs.server_time {
        members.retain(|(_, until)| until.known().is_none_or(|until| until > now));
    }
    members
}

/// Returns the members that may have started after a `gone` node died, and so never heard of its stores. Each
/// comes with its start time plus `server.time_until_store_dead`, when it counts those stores as dead anyway.
/// Unlike in [`unaware`], that time may have passed.
fn members_started_late(obs: &Observation, gone: &[NodeId]) -> Vec<(NodeId, Fact<Timestamp>)> {
    if gone.is_empty() {
        return Vec::new();
    }

    // `None` is the minimum, so if one expiration is unknown, every member counts as late.
    let first_expiration = gone.iter().map(|id| liveness_expiration(obs, *id)).min().flatten();
    // A node may have died a whole liveness period before its record expired. A member has surely heard of
    // its stores only if it started a gossip interval before that.
    let last_timely_start =
        first_expiration.and_then(|end| end.checked_sub(LIVENESS_LIFETIME + STORE_GOSSIP_INTERVAL).ok());

    let mut late = Vec::new();
    for node in obs.of_class(NodeClass::Member).filter(|node| !gone.contains(&node.id)) {
        let aware_from = match started_at(node) {
            Fact::Known(started) if last_timely_start.is_some_and(|last| started <= last) => continue,
            Fact::Known(started) => time_until_dead(obs).map(|time| later(started, time)),
            Fact::Unknown(why) => Fact::unknown(format!("when {} started: {why}", node.id)),
        };
        late.push((node.id, aware_from));
    }
    late
}

/// Returns the time from which every remaining member counts the stores of the `gone` nodes as dead. That is
/// usually `server.time_until_store_dead` after the last of their liveness records expired. Unknown if a fact
/// is missing.
pub(crate) fn dead_for_all(obs: &Observation, gone: &[NodeId]) -> Fact<Timestamp> {
    let dead_after = match time_until_dead(obs) {
        Fact::Known(dead_after) => dead_after,
        Fact::Unknown(why) => return Fact::Unknown(why),
    };

    let mut latest = Timestamp::MIN;
    for id in gone {
        let Some(end) = liveness_expiration(obs, *id) else {
            return Fact::unknown(format!("when the record of {id} expired"));
        };
        latest = latest.max(later(end, dead_after));
    }

    // A member that started too late to hear of those stores counts from its own start instead.
    let all_aware_from = latest_time(members_started_late(obs, gone));
    all_aware_from.map(|aware_from| match aware_from {
        Some(aware_from) => latest.max(aware_from),
        None => latest,
    })
}

/// Returns the time from which all [unaware] members consider the stores of the dead nodes dead, or `None` if
/// no member is unaware.
pub(crate) fn all_aware_from(obs: &Observation, gone: &[NodeId]) -> Fact<Option<Timestamp>> {
    latest_time(unaware(obs, gone))
}

/// Returns the latest of the members' times, or `Known(None)` if there is no member. Unknown if one time is.
fn latest_time(members: Vec<(NodeId, Fact<Timestamp>)>) -> Fact<Option<Timestamp>> {
    let mut latest = None;
    for (_, until) in members {
        match until {
            Fact::Known(until) => latest = latest.max(Some(until)),
            Fact::Unknown(why) => return Fact::Unknown(why),
        }
    }
    Fact::Known(latest)
}

//! Facts about dead nodes whose machines will not come back: who still holds them for alive, which remaining members know
//! that their stores are dead, and when all of them will.

use jiff::{SignedDuration, Timestamp};

use crate::fact::Fact;
use crate::observation::{Node, Observation};
use crate::policy::TIME_UNTIL_DEAD;
use crate::time::later;
use crate::topology::{NodeClass, NodeId};

/// How long a liveness record outlives the last heartbeat at most (9 s, 15 s from V3.2.1).
const RECORD_LASTS: SignedDuration = SignedDuration::from_secs(15);
/// A store gossips its descriptor this often: a member that started later than that before a death may never have got it.
const STORES_GOSSIP: SignedDuration = SignedDuration::from_secs(60);

/// Returns `true` if the node's liveness record has expired by the clock of the first gateway. Unknown is `false`.
pub(crate) fn is_down(obs: &Observation, node: &Node) -> bool {
    matches!((&node.expiration, &obs.server_time), (Fact::Known(end), Fact::Known(now)) if end <= now)
}

/// Returns every gateway's address by which one of `nodes` is alive, with the node.
pub(crate) fn seen_alive(obs: &Observation, nodes: &[NodeId]) -> Vec<(NodeId, String)> {
    let mut found = Vec::new();
    for id in nodes {
        let own = obs.nodes.get(id).and_then(|n| n.expiration.known());
        if let (Some(end), Fact::Known(now)) = (own, &obs.server_time)
            && end > now
        {
            found.push((*id, obs.gateway.to_string()));
        }
        for view in &obs.other_views {
            let (Fact::Known(rows), Fact::Known(now)) = (&view.liveness, &view.server_time) else { continue };
            let row = rows.iter().find(|r| r.node_id == *id);
            if row.and_then(|r| r.expiration).is_some_and(|end| end > *now) {
                found.push((*id, view.gateway.to_string()));
            }
        }
    }
    found
}

/// Returns `server.time_until_store_dead`.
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

/// Returns when the process of a node started: by gossip, or by the status that the node wrote last.
pub(crate) fn started_at(node: &Node) -> Fact<Timestamp> {
    let written = || node.stores.values().find_map(|s| s.status.started_at);
    match &node.started_at {
        Fact::Known(at) => Fact::Known(*at),
        Fact::Unknown(why) => Fact::from_option(written(), why.clone()),
    }
}

/// Returns the members that do not know the stores of the dead nodes, each with the time from which it holds them for dead.
///
/// A member that started after a death never gets the descriptors of the dead stores. Until `server.time_until_store_dead` has
/// passed since its start it takes them neither for dead nor for leaving, and removes live replicas where a range has too many
/// (`getStoreDetailLocked`, store_pool.go). Those whose time has passed are left out.
pub(crate) fn unaware(obs: &Observation, gone: &[NodeId]) -> Vec<(NodeId, Fact<Timestamp>)> {
    let mut members = started_late(obs, gone);
    members.retain(|(_, until)| {
        until.known().zip(obs.server_time.known()).is_none_or(|(until, now)| until > now)
    });
    members
}

/// Like [`unaware`], with the members whose time has passed.
fn started_late(obs: &Observation, gone: &[NodeId]) -> Vec<(NodeId, Fact<Timestamp>)> {
    if gone.is_empty() {
        return Vec::new();
    }
    let ends: Vec<Option<Timestamp>> =
        gone.iter().map(|id| obs.nodes.get(id).and_then(|n| n.expiration.known().copied())).collect();
    let first = ends.iter().copied().min().flatten();
    let heard_before = first.and_then(|end| end.checked_sub(RECORD_LASTS + STORES_GOSSIP).ok());
    let members = obs.of_class(NodeClass::Member).filter(|n| !gone.contains(&n.id));
    members
        .filter_map(|node| {
            let started = match started_at(node) {
                Fact::Known(started) => started,
                Fact::Unknown(why) => {
                    return Some((node.id, Fact::unknown(format!("when {} started: {why}", node.id))));
                }
            };
            if heard_before.is_some_and(|before| started <= before) {
                return None;
            }
            Some((node.id, time_until_dead(obs).map(|time| later(started, time))))
        })
        .collect()
}

/// Returns the time from which every remaining member holds the stores of the dead nodes for dead. Unknown when a fact is
/// missing.
pub(crate) fn dead_for_all(obs: &Observation, gone: &[NodeId]) -> Fact<Timestamp> {
    let time = match time_until_dead(obs) {
        Fact::Known(time) => time,
        Fact::Unknown(why) => return Fact::Unknown(why),
    };
    let mut latest = Timestamp::MIN;
    for id in gone {
        let Some(end) = obs.nodes.get(id).and_then(|n| n.expiration.known()) else {
            return Fact::unknown(format!("when the record of {id} expired"));
        };
        latest = latest.max(later(*end, time));
    }
    latest_of(started_late(obs, gone)).map(|known| known.map_or(latest, |known| latest.max(known)))
}

/// Returns the time from which the last of the [unaware] members holds the stores of the dead nodes for dead. `None` if there is none.
pub(crate) fn known_to_all(obs: &Observation, gone: &[NodeId]) -> Fact<Option<Timestamp>> {
    latest_of(unaware(obs, gone))
}

fn latest_of(members: Vec<(NodeId, Fact<Timestamp>)>) -> Fact<Option<Timestamp>> {
    let mut latest = None;
    for (_, until) in members {
        match until {
            Fact::Known(until) => latest = latest.max(Some(until)),
            Fact::Unknown(why) => return Fact::Unknown(why),
        }
    }
    Fact::Known(latest)
}

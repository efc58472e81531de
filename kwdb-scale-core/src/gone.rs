//! Facts about dead nodes whose machines will not return: which gateways still see them as live, which
//! remaining members know that their stores are dead, and when all members will know.

use jiff::{SignedDuration, Timestamp};

use crate::fact::Fact;
use crate::observation::{Node, Observation};
use crate::policy::TIME_UNTIL_DEAD;
use crate::time::later;
use crate::topology::{NodeClass, NodeId};

/// Maximum time for which a liveness record stays valid after the last heartbeat (9 s, or 15 s since V3.2.1).
const RECORD_LASTS: SignedDuration = SignedDuration::from_secs(15);
/// Interval at which a store gossips its descriptor. A member that started less than this before a node died
/// may never have received the descriptors of that node's stores.
const STORES_GOSSIP: SignedDuration = SignedDuration::from_secs(60);

/// Returns `true` if the node's liveness record has expired by the first gateway's clock, and `false` if that
/// is unknown.
pub(crate) fn is_down(obs: &Observation, node: &Node) -> bool {
    matches!((&node.expiration, &obs.server_time), (Fact::Known(end), Fact::Known(now)) if end <= now)
}

/// Returns a pair of node and gateway address for each gateway that sees one of `nodes` as live.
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

/// Returns the start time of a node's process, from gossip or else from the node's last status row.
pub(crate) fn started_at(node: &Node) -> Fact<Timestamp> {
    let written = || node.stores.values().find_map(|s| s.status.started_at);
    match &node.started_at {
        Fact::Known(at) => Fact::Known(*at),
        Fact::Unknown(why) => Fact::from_option(written(), why.clone()),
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
    let mut members = started_late(obs, gone);
    members.retain(|(_, until)| {
        until.known().zip(obs.server_time.known()).is_none_or(|(until, now)| until > now)
    });
    members
}

/// Like [`unaware`], but includes the members that already consider the stores dead.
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

/// Returns the time from which every remaining member considers the stores of the dead nodes dead. Unknown if
/// a fact is missing.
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

/// Returns the time from which all [unaware] members consider the stores of the dead nodes dead, or `None` if
/// no member is unaware.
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

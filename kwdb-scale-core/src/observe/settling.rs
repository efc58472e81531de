//! Waits until KWDB's slower reports show the end of the last change, so that they refuse no plan.
//!
//! A removal ends once the members miss the node's gossip, but its liveness lasts for some seconds more. And the
//! gauges of the stores count ranges as under-replicated after their descriptors are whole again.

use std::collections::BTreeSet;

use jiff::SignedDuration;

use crate::fact::Fact;
use crate::observation::health::range_health;
use crate::observation::{Node, Observation};
use crate::ports::{Clock, FactSource};
use crate::request::{Goal, Request};
use crate::rows::{Query, Rows, StoreRow};
use crate::topology::{NodeClass, NodeId};
use crate::util::time::later;

const INTERVAL: SignedDuration = SignedDuration::from_millis(250);
/// A node computes its gauges every ten seconds, and publishes them as often. No liveness record lasts longer.
const LONGEST_LAG: SignedDuration = SignedDuration::from_secs(20);

/// Returns `true` if there was something to wait for, so that the observation is out of date.
pub(super) async fn await_reports(
    facts: &dyn FactSource,
    clock: &dyn Clock,
    obs: &Observation,
    request: Option<&Request>,
) -> bool {
    let departing = Vec::from_iter(obs.nodes.values().filter(|node| is_departing(node)));
    // The gauges refuse only the removal of live nodes.
    let goal = request.map(|request| &request.operation);
    let needs_gauges = goal.is_some_and(|goal| !goal.is_repair() && !matches!(goal, Goal::ScaleOut { .. }));
    let awaits_gauges = needs_gauges && do_gauges_lag(obs);
    if departing.is_empty() && !awaits_gauges {
        return false;
    }

    let deadline = later(clock.now(), LONGEST_LAG);
    while clock.now() < deadline
        && (has_lasting_record(facts, obs, &departing).await
            || (awaits_gauges && has_raised_gauge(facts, obs).await))
    {
        clock.sleep_until(later(clock.now(), INTERVAL)).await;
    }
    true
}

fn do_gauges_lag(obs: &Observation) -> bool {
    let mut stores = obs.nodes.values().flat_map(|node| node.stores.values());
    stores.any(|store| is_raised(obs, &store.status))
        && range_health(obs, obs.counted_members(), &BTreeSet::new())
            .known()
            .is_some_and(|health| health.is_good())
}

fn is_raised(obs: &Observation, store: &StoreRow) -> bool {
    let is_of_member = obs.nodes.get(&store.node_id).is_some_and(|node| node.class == NodeClass::Member);
    is_of_member && store.ranges_underreplicated > Some(0)
}

async fn has_raised_gauge(facts: &dyn FactSource, obs: &Observation) -> bool {
    let rows = facts.fetch(&obs.gateway, &Query::Stores).await.map(|answer| answer.rows);
    matches!(rows, Ok(Rows::Stores(stores)) if stores.iter().any(|store| is_raised(obs, store)))
}

fn is_departing(node: &Node) -> bool {
    node.is_drained() && node.is_available == Fact::Known(true) && node.is_live == Fact::Known(false)
}

/// A record that was renewed belongs to a node that still runs.
async fn has_lasting_record(facts: &dyn FactSource, obs: &Observation, departing: &[&Node]) -> bool {
    let Ok(answer) = facts.fetch(&obs.gateway, &Query::Liveness).await else { return false };
    let Rows::Liveness(rows) = answer.rows else { return false };

    let expiration_of = |node: NodeId| rows.iter().find(|row| row.node_id == node)?.expiration;
    departing.iter().any(|node| {
        expiration_of(node.id)
            .is_some_and(|end| node.expiration == Fact::Known(end) && end > answer.server_time)
    })
}

//! Invariant 20: a cure restores its settings, but balancing only after a proof. It calls no table equal while a replica
//! is short, and writes nothing that it has refused.

use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale::core::policy::TS_REBALANCE;
use kwdb_scale::{Cluster, CureOptions, RewriteOutcome, RowStatus};

use crate::Checked;
use crate::nodes::Node;
use crate::outcomes::Outcome;
use crate::rows::FOLLOWER_READS;
use crate::scene::Scene;

/// Works on a copy of the cluster, so that the sequence goes on with its short replicas.
pub(crate) async fn try_rewrite(scene: &Scene) -> Checked {
    if scene.world.cluster().short_replicas().is_empty() {
        return Ok(());
    }
    let world = scene.world.fork();
    let was_balancing = world.cluster().setting(TS_REBALANCE) == Some("true");

    // The rows are not from the last minutes before this cut, so they are written only on trust.
    let short_before = world.cluster().short_replicas();
    let way = scene.actions.len() % 3;
    let approve = |seen: RowStatus| {
        let seen = seen.accept_lost_deletes();
        std::future::ready(Some(match way {
            0 => seen,
            1 => seen.cut_at(Timestamp::UNIX_EPOCH),
            _ => seen.cut_at(Timestamp::UNIX_EPOCH).trust(scene.ids(Node::is_member)),
        }))
    };
    let options = CureOptions::default().wait(Duration::from_secs(5));
    let Ok(cured) = Cluster::simulated(&world).cure_rows(options, approve, |_| {}).await else {
        return Ok(());
    };

    let is_balancing = world.cluster().setting(TS_REBALANCE) == Some("true");
    if is_balancing != (was_balancing && cured.is_complete()) {
        return Err(format!("20: the cure has left balancing {is_balancing}: {cured:?}"));
    }

    let (seen, rewritten) = (cured.seen, cured.rewritten.unwrap_or_default());
    if way == 1 && rewritten.tables.iter().any(|table| table.rows_written > 0) {
        return Err(format!("20: old rows of {short_before:?} were written without trust: {rewritten}"));
    }
    if world.cluster().stored_setting(FOLLOWER_READS).is_some() && rewritten.unrestored.is_none() {
        return Err(format!("20: the setting is left on: {rewritten}"));
    }
    if !rewritten.tables.iter().any(|table| table.outcome == RewriteOutcome::Equal) {
        return Ok(());
    }

    let still_short = world.cluster().short_replicas();
    if seen.comparison.short.iter().any(|replica| still_short.contains(&(replica.range, replica.node))) {
        return Err(format!("20: {still_short:?} are short: {rewritten}"));
    }
    scene.probe.record().outcomes.push(Outcome::RowsRewritten);
    Ok(())
}

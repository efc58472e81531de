//! Invariant 20: a rewrite restores its setting, calls no table equal while a replica is short, and writes nothing
//! that it has refused.

use jiff::Timestamp;
use kwdb_scale::core::policy::TS_REBALANCE;
use kwdb_scale::{Cluster, RewriteOutcome};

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
    world.cluster().set_setting(TS_REBALANCE, "false").unwrap();
    let cluster = Cluster::simulated(&world);
    let Ok(seen) = cluster.compare_rows(|_, _| {}).await else { return Ok(()) };

    // The rows are not from the last minutes before this cut, so they are written only on trust.
    let short_before = world.cluster().short_replicas();
    let way = scene.actions.len() % 3;
    let seen = match way {
        0 => seen,
        1 => seen.cut_at(Timestamp::UNIX_EPOCH),
        _ => seen.cut_at(Timestamp::UNIX_EPOCH).trust(scene.ids(Node::is_member)),
    };
    let rewritten = cluster.rewrite_rows(&seen, |_| {}).await.unwrap_or_default();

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

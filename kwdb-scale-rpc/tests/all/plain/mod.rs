//! Tests against a simulated cluster without TLS: the port contract, readiness, drain, shutdown and
//! `EnqueueRange`.

mod channel;
mod decommission;
mod enqueue;
mod readiness;
mod stop;

use kwdb_scale_core::ports::FactSource;
use kwdb_scale_core::rows::{Query, Rows};
use kwdb_scale_core::topology::{NodeId, RangeId, StoreId};
use kwdb_scale_rpc::{EnqueueErrorKind, EnqueueRange, Enqueued};
use kwdb_scale_sql::SqlSource;

use crate::sim::{DEADLINE, SimCluster, insecure};

fn facts(sim: &SimCluster) -> SqlSource {
    SqlSource::builder(sim.addresses.clone()).build().unwrap()
}

async fn ranges_on(sim: &SimCluster, node: NodeId) -> Vec<RangeId> {
    let facts = facts(sim);
    let stores = facts.fetch(&sim.addresses[0], &Query::Stores).await.unwrap().rows;
    let Rows::Stores(stores) = stores else { panic!("stores") };
    let stores: Vec<StoreId> = stores.iter().filter(|s| s.node_id == node).map(|s| s.store_id).collect();
    let query = Query::RangesOn { stores, limit: 10_000 };
    let Rows::Ranges(ranges) = facts.fetch(&sim.addresses[0], &query).await.unwrap().rows else {
        panic!("ranges")
    };
    ranges.iter().map(|r| r.range_id).collect()
}

fn job_for_every_node(range: RangeId) -> EnqueueRange {
    EnqueueRange { node: None, ..EnqueueRange::replicate(NodeId(1), range) }
}

/// Enqueues a range on every node. Returns the leaseholder's response, and the refusals of the other nodes.
async fn enqueue_on_every_node(sim: &SimCluster, range: RangeId) -> (Option<Enqueued>, Vec<Enqueued>) {
    let job = job_for_every_node(range);
    let answers = insecure().enqueue_range(&sim.via(1), &job, DEADLINE).await.unwrap();
    let refused = |a: &Enqueued| {
        let kind = a.error.as_ref().map(|e| e.kind);
        matches!(kind, Some(EnqueueErrorKind::NoReplica | EnqueueErrorKind::NotLeaseholder))
    };
    let (others, holder): (Vec<_>, Vec<_>) = answers.into_iter().partition(refused);
    assert!(holder.len() <= 1, "a range has one leaseholder: {holder:?}");
    (holder.into_iter().next(), others)
}

/// Enqueues the ranges of a decommissioning node until it has none. Returns the number of calls that moved a
/// replica.
async fn move_replicas_off(sim: &SimCluster, node: NodeId) -> usize {
    let mut rounds = 0;
    let mut moved = 0;
    loop {
        let ranges = ranges_on(sim, node).await;
        if ranges.is_empty() {
            return moved;
        }
        rounds += 1;
        assert!(rounds < 20, "these ranges never leave the node: {ranges:?}");
        for range in ranges {
            let (holder, others) = enqueue_on_every_node(sim, range).await;
            assert_eq!(
                others.len() + usize::from(holder.is_some()),
                sim.addresses.len(),
                "every node answers"
            );
            if let Some(Enqueued { error: None, events, .. }) = holder {
                assert!(events.iter().all(|e| e.time.is_some()) && !events.is_empty(), "{events:?}");
                moved += usize::from(events.iter().any(|e| e.message.starts_with("change replicas")));
            }
        }
    }
}

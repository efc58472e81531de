//! An operation requests a time-series range only from a lease holder that is its Raft leader.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use kwdb_scale_core::execute::{End, Operation, Ports};
use kwdb_scale_core::ports::{
    DecommissionControl, DecommissionStatus, Enqueued, Gateway, PortError, PortErrorKind, RaftProgress,
    ReplicateQueue,
};
use kwdb_scale_core::rows::RangeKind;
use kwdb_scale_core::topology::{Address, NodeId, RangeId};
use kwdb_scale_sim::memory::{SimControl, World};
use kwdb_scale_sim::model::TableSpec;

use super::{scale_in, try_plan};
use crate::model_support::SYSTEM_RANGES;

type Edit = fn(Vec<RaftProgress>) -> Result<Option<Vec<RaftProgress>>, PortError>;

/// Edits what the leaders report, and records the requests.
#[derive(Debug)]
struct Servers {
    inner: SimControl,
    edit: Edit,
    requested: Mutex<BTreeSet<RangeId>>,
}

#[async_trait]
impl DecommissionControl for Servers {
    fn wrapped(&self) -> Option<Arc<dyn DecommissionControl>> {
        Some(Arc::new(self.inner.clone()))
    }

    async fn mark(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Vec<DecommissionStatus>, PortError> {
        self.inner.mark(via, nodes, deadline).await
    }

    async fn recommission(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Vec<DecommissionStatus>, PortError> {
        self.inner.recommission(via, nodes, deadline).await
    }

    async fn raft_progress(
        &self,
        node: &Address,
        ranges: &[RangeId],
        deadline: Duration,
    ) -> Result<Option<Vec<RaftProgress>>, PortError> {
        (self.edit)(self.inner.raft_progress(node, ranges, deadline).await?.unwrap())
    }
}

#[async_trait]
impl ReplicateQueue for Servers {
    async fn enqueue(
        &self,
        via: &Gateway,
        node: NodeId,
        range: RangeId,
        deadline: Duration,
    ) -> Result<Enqueued, PortError> {
        self.requested.lock().unwrap().insert(range);
        self.inner.enqueue(via, node, range, deadline).await
    }
}

/// Runs a scale-in to its end, and returns the time-series ranges that it has requested.
async fn requested_series(edit: Edit) -> Vec<RangeId> {
    let world = World::started(4);
    let table = TableSpec { kind: RangeKind::TimeSeries, ..TableSpec::new("d", "t", 12) };
    world.cluster().create_table(table).unwrap();
    world.advance(Duration::from_secs(300));

    let servers = Arc::new(Servers { inner: world.control(), edit, requested: Mutex::default() });
    let ports = Ports { control: servers.clone(), queue: Some(servers.clone()), ..world.ports() };
    let plan = try_plan(&world, &ports, scale_in(&[4])).await.unwrap_or_else(|refusal| panic!("{refusal}"));
    let end = Operation::begin(plan, ports).await.unwrap().run().await;
    assert!(matches!(end, End::Done(_)), "{end:?}");

    let requested = servers.requested.lock().unwrap().clone();
    let (relational, series): (Vec<_>, _) =
        requested.into_iter().partition(|range| range.0 <= SYSTEM_RANGES.into());
    assert!(!relational.is_empty(), "relational ranges need no leader");
    series
}

#[tokio::test]
async fn time_series_range_is_requested_only_if_its_lease_holder_leads_it() {
    let requested = requested_series(|mut reports| {
        reports.retain(|report| report.range.0 % 2 == 0);
        Ok(Some(reports))
    })
    .await;

    assert!(!requested.is_empty() && requested.iter().all(|range| range.0 % 2 == 0), "{requested:?}");
}

#[tokio::test]
async fn time_series_range_is_left_to_kwdb_if_its_leader_is_unknown() {
    assert_eq!(requested_series(|_| Ok(None)).await, []);
    assert_eq!(requested_series(|_| Err(PortError::new(PortErrorKind::Denied, "no"))).await, []);
}

//! Any check that refuses a plan also refuses to start an operation that was planned earlier.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kwdb_scale::core::fact::Fact;
use kwdb_scale::core::ports::{
    FactSource, HostFacts, NodeLifecycle, PortError, PortErrorKind, PortState, Ports, ProcessState,
    StartNode, StartOutcome, StopNode,
};
use kwdb_scale::core::rows::{Answer, Query};
use kwdb_scale::sim::{SimHost, World};
use kwdb_scale::{Address, Change, Cluster, ClusterBuilder, HostName, StopReason, async_trait};

use crate::large::PATIENCE;

#[derive(Debug, Default)]
struct Reads {
    /// Every distinct read so far.
    seen: Mutex<BTreeSet<String>>,
    stop_fails: AtomicBool,
    firewall_drops: AtomicBool,
}

#[derive(Debug)]
struct Watched {
    inner: Ports,
    reads: Arc<Reads>,
}

impl Watched {
    fn record(&self, read: String) {
        self.reads.seen.lock().unwrap().insert(read);
    }
}

#[async_trait]
impl FactSource for Watched {
    fn seeds(&self) -> Vec<Address> {
        self.inner.facts.seeds()
    }

    async fn fetch(&self, gateway: &Address, query: &Query) -> Result<Answer, PortError> {
        self.record(format!("{query:?}"));
        self.inner.facts.fetch(gateway, query).await
    }
}

#[async_trait]
impl NodeLifecycle for Watched {
    fn wrapped(&self) -> Option<Arc<dyn NodeLifecycle>> {
        Some(self.inner.lifecycle.clone())
    }

    async fn inspect(&self, host: &HostName) -> Result<HostFacts, PortError> {
        self.record(format!("inspect {host}"));
        self.inner.lifecycle.inspect(host).await
    }

    async fn reach(
        &self,
        host: &HostName,
        to: &[Address],
        deadline: Duration,
    ) -> Result<Vec<Fact<PortState>>, PortError> {
        self.record(format!("reach {host} {to:?}"));
        if self.reads.firewall_drops.load(Ordering::Relaxed) {
            return Ok(vec![Fact::Known(PortState::NoAnswer); to.len()]);
        }
        self.inner.lifecycle.reach(host, to, deadline).await
    }

    async fn check_stop(&self, node: &StopNode) -> Result<(), PortError> {
        self.record(format!("check_stop {}", node.node));
        if self.reads.stop_fails.load(Ordering::Relaxed) {
            return Err(PortError::new(PortErrorKind::CommandFailed, "kwbase is broken"));
        }
        Ok(())
    }

    async fn start(&self, _node: &StartNode) -> Result<StartOutcome, PortError> {
        Ok(StartOutcome::Failed("the test ends here".to_owned()))
    }

    async fn drain(&self, node: &StopNode) -> Result<(), PortError> {
        self.inner.lifecycle.drain(node).await
    }

    async fn stop(&self, node: &StopNode) -> Result<(), PortError> {
        self.inner.lifecycle.stop(node).await
    }

    async fn process(&self, node: &StopNode) -> Result<ProcessState, PortError> {
        self.inner.lifecycle.process(node).await
    }
}

async fn cluster_that_records_reads() -> (Cluster, Arc<Reads>) {
    let world = World::started(4);
    let reads = Arc::new(Reads::default());
    world.add_host(SimHost::numbered(5));
    let shared = reads.clone();
    let wrap = move |ports: Ports| {
        let watched = Arc::new(Watched { inner: ports.clone(), reads: shared.clone() });
        Ports { facts: watched.clone(), lifecycle: watched, ..ports }
    };
    (ClusterBuilder::simulated(&world).ports(wrap).build().await.unwrap(), reads)
}

fn replace_n4_with_n5() -> Change {
    Change::replace(["n4"], ["n5"])
}

/// Before its first step, an operation runs the plan's checks again: the preflight. It must read everything
/// that planning has read.
#[tokio::test]
async fn preflight_repeats_every_read_of_planning() {
    let (cluster, reads) = cluster_that_records_reads().await;
    let plan = cluster.plan_within(replace_n4_with_n5(), PATIENCE).await.unwrap();
    let read_by_planning = std::mem::take(&mut *reads.seen.lock().unwrap());
    assert!(read_by_planning.contains("check_stop node 4"), "{read_by_planning:?}");

    // The start of the new node always fails here, so the run ends right after its preflight.
    let stopped = cluster.start(plan).await.unwrap().wait().await.unwrap_err();
    assert_eq!(stopped.reason(), Some(StopReason::ActFailed));

    let not_repeated = &read_by_planning - &reads.seen.lock().unwrap();
    assert_eq!(not_repeated, BTreeSet::new());
}

/// Before its first step, an operation runs the plan's checks again: the preflight.
#[tokio::test]
async fn preflight_refuses_if_the_leaving_node_can_no_longer_be_stopped() {
    let (cluster, reads) = cluster_that_records_reads().await;
    let plan = cluster.plan_within(replace_n4_with_n5(), PATIENCE).await.unwrap();

    reads.stop_fails.store(true, Ordering::Relaxed);
    let refused = cluster.start(plan).await.unwrap().wait().await.unwrap_err();

    assert_eq!(refused.reason(), Some(StopReason::Refused));
    assert!(refused.evidence().iter().any(|line| line.contains("stop-works")), "{:?}", refused.evidence());
}

#[tokio::test]
async fn preflight_refuses_if_a_firewall_has_begun_to_drop_connections() {
    let (cluster, reads) = cluster_that_records_reads().await;
    let plan = cluster.plan_within(replace_n4_with_n5(), PATIENCE).await.unwrap();

    reads.firewall_drops.store(true, Ordering::Relaxed);
    let refused = cluster.start(plan).await.unwrap().wait().await.unwrap_err();

    assert_eq!(refused.reason(), Some(StopReason::Refused));
    assert!(refused.evidence().iter().any(|line| line.contains("host-reach")), "{:?}", refused.evidence());
}

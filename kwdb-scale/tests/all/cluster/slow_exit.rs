//! A stopped node whose process outlasts its liveness record.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale::core::ports::{
    HostFacts, NodeLifecycle, PortError, Ports, ProcessState, StartNode, StartOutcome, StopNode,
};
use kwdb_scale::sim::World;
use kwdb_scale::{Change, ClusterBuilder, HostName, WarningKind, async_trait};

#[derive(Debug)]
struct SlowExit {
    inner: Arc<dyn NodeLifecycle>,
    world: World,
    takes: Duration,
    exits_at: OnceLock<Timestamp>,
}

#[async_trait]
impl NodeLifecycle for SlowExit {
    fn wrapped(&self) -> Option<Arc<dyn NodeLifecycle>> {
        Some(self.inner.clone())
    }

    async fn inspect(&self, host: &HostName) -> Result<HostFacts, PortError> {
        self.inner.inspect(host).await
    }

    async fn start(&self, node: &StartNode) -> Result<StartOutcome, PortError> {
        self.inner.start(node).await
    }

    async fn drain(&self, node: &StopNode) -> Result<(), PortError> {
        self.inner.drain(node).await
    }

    async fn stop(&self, node: &StopNode) -> Result<(), PortError> {
        self.inner.stop(node).await?;
        self.exits_at.get_or_init(|| self.world.now() + self.takes);
        Ok(())
    }

    async fn process(&self, node: &StopNode) -> Result<ProcessState, PortError> {
        if self.exits_at.get().is_some_and(|exit| self.world.now() < *exit) {
            return Ok(ProcessState::Running);
        }
        self.inner.process(node).await
    }
}

async fn is_called_frozen_if_its_exit_takes(takes: Duration) -> bool {
    let world = World::started(4);
    let inner = world.ports().lifecycle;
    let lifecycle = Arc::new(SlowExit { inner, world: world.clone(), takes, exits_at: OnceLock::new() });
    let wrap = move |ports| Ports { lifecycle: lifecycle.clone(), ..ports };
    let cluster = ClusterBuilder::simulated(&world).ports(wrap).build().await.unwrap();

    let plan = cluster.plan(Change::remove(["n4"])).await.unwrap();
    let proof = cluster.start(plan).await.unwrap().wait().await.unwrap();
    proof.warnings().iter().any(|warning| warning.kind == WarningKind::NodeDown)
}

/// A real node took 17 s.
#[tokio::test]
async fn node_that_is_still_exiting_is_called_frozen_only_after_half_a_minute() {
    assert!(!is_called_frozen_if_its_exit_takes(Duration::from_secs(25)).await);
    assert!(is_called_frozen_if_its_exit_takes(Duration::from_secs(45)).await);
}

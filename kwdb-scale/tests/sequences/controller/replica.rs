//! One replica of the service, which can crash and start again.

use std::sync::Arc;
use std::time::Duration;

use kwdb_scale::controller::{Controller, Decision, Handle, Limits};
use kwdb_scale::core::ports::{LockGuard, OperationLock, PortError, Ports};
use kwdb_scale::sim::MemStore;
use kwdb_scale::{Cluster, async_trait};
use tokio::task::JoinHandle;

use super::site::{Client, Reported, Site};
use crate::scene::Scene;

pub(super) struct Replica {
    number: usize,
    limits: Limits,
    process: Option<Process>,
}

struct Process {
    /// Each handle that its controller has had.
    clusters: Vec<Cluster>,
    handle: Handle,
    store: MemStore,
    task: JoinHandle<()>,
}

impl Replica {
    pub(super) fn new(number: usize, limits: Limits) -> Self {
        Self { number, limits, process: None }
    }

    pub(super) async fn start(&mut self, scene: &Scene, site: &Arc<Site>) {
        if self.is_running() {
            return;
        }

        let replica = self.number;
        let store = scene.shared_store().connect();
        let cluster = open_cluster(scene, site, &store, replica).await;

        site.state().reported[replica] = Reported::default();
        scene.probe.rules(|rules| rules.note_start(replica, scene.world.now()));
        scene.probe.note(format_args!("replica {replica} starts"));

        let client = Client { site: site.clone(), replica };
        let controller =
            Controller::new(cluster.clone(), client.clone()).fence(client).limits(self.limits.clone());
        let handle = controller.handle();
        let task = tokio::spawn(run_rounds(controller, site.clone(), self.limits.interval));
        self.process = Some(Process { clusters: vec![cluster], handle, store, task });
    }

    pub(super) async fn renew_cluster(&mut self, scene: &Scene, site: &Arc<Site>) {
        let Some(process) = &mut self.process else { return };

        let cluster = open_cluster(scene, site, &process.store, self.number).await;
        match process.handle.set_cluster(cluster.clone()).await {
            Ok(()) => process.clusters.push(cluster),
            Err(error) => assert!(error.is_transient(), "{error}"),
        }
    }

    pub(super) fn is_running(&self) -> bool {
        self.process.is_some()
    }

    pub(super) fn store(&self) -> Option<&MemStore> {
        self.process.as_ref().map(|process| &process.store)
    }

    pub(super) async fn crash(&mut self, scene: &Scene) {
        let Some(Process { clusters, store, task, .. }) = self.process.take() else { return };

        // A process that has died cannot release its lock.
        let now = scene.world.now();
        store.cut_off_during(now..jiff::Timestamp::MAX);
        task.abort();
        for cluster in clusters {
            cluster.simulate_crash().await;
        }
        scene.probe.record().timing.guarded_from = None;
        assert!(task.await.unwrap_err().is_cancelled(), "the controller has panicked");
    }

    pub(super) async fn shut_down(&mut self) {
        let Some(Process { clusters, task, .. }) = self.process.take() else { return };

        task.abort();
        assert!(task.await.unwrap_err().is_cancelled(), "the controller has panicked");
        for cluster in clusters {
            cluster.close().await;
        }
    }
}

async fn open_cluster(scene: &Scene, site: &Arc<Site>, store: &MemStore, replica: usize) -> Cluster {
    let site = site.clone();
    let builder = scene.builder_on(store).ports(move |ports| Ports {
        lock: Arc::new(FreezingLock { site: site.clone(), replica, inner: ports.lock }),
        ..ports
    });
    builder.build().await.unwrap()
}

async fn run_rounds(mut controller: Controller, site: Arc<Site>, interval: Duration) {
    loop {
        let decision = controller.round().await;

        // An operation that has lost its store leaves no record of its end.
        let has_acted =
            !matches!(decision, Err(_) | Ok(Decision::Nothing | Decision::Wait(_) | Decision::CallPerson(_)));
        if has_acted {
            site.probe.record().timing.guarded_from = None;
        }
        site.timeline.sleep(interval).await;
    }
}

/// A lock that may freeze its replica between a plan and its start, and that tells the rules who has it.
#[derive(Debug)]
struct FreezingLock {
    site: Arc<Site>,
    replica: usize,
    inner: Arc<dyn OperationLock>,
}

impl FreezingLock {
    async fn take(
        &self,
        acquiring: impl Future<Output = Result<Box<dyn LockGuard>, PortError>>,
    ) -> Result<Box<dyn LockGuard>, PortError> {
        let probe = &self.site.probe;
        let freeze = self.site.state().next_freeze.take();
        if let Some(time) = freeze {
            probe.note(format_args!("  replica {} freezes for {time:?}", self.replica));
            self.site.timeline.sleep(time).await;
        }

        let guard = acquiring.await?;
        probe.rules(|rules| rules.note_lock(self.replica));
        Ok(guard)
    }
}

#[async_trait]
impl OperationLock for FreezingLock {
    async fn acquire(&self, label: &str) -> Result<Box<dyn LockGuard>, PortError> {
        self.take(self.inner.acquire(label)).await
    }

    async fn acquire_for_repair(&self, label: &str) -> Result<Box<dyn LockGuard>, PortError> {
        self.take(self.inner.acquire_for_repair(label)).await
    }

    async fn holder(&self) -> Result<Option<String>, PortError> {
        self.inner.holder().await
    }
}

//! Ports, journals and hooks that report to the probe what the library does.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures_util::TryFutureExt as _;
use jiff::Timestamp;
use kwdb_scale::core::execute::{JournalRecord, Ports, Record};
use kwdb_scale::core::policy::TIME_UNTIL_DEAD;
use kwdb_scale::core::ports::{
    ClearData, DecommissionControl, DecommissionStatus, Enqueued, FactSource, Gateway, HostFacts, Journal,
    Journals, LockGuard, NodeLifecycle, OperationLock, PortError, PortErrorKind, ProcessState,
    ReplicateQueue, SettingsControl, StartNode, StartOutcome, StopNode,
};
use kwdb_scale::core::rows::{Answer, Query};
use kwdb_scale::core::topology::RangeId;
use kwdb_scale::sim::MemJournals;
use kwdb_scale::{Address, Hook, HookNode, HookResult, Hooks, HostName, NodeId, async_trait};

use crate::action::{Call, Feature, Moment, Operator};
use crate::probe::{OperationId, Probe};

pub(crate) fn watch_ports(probe: &Arc<Probe>, ports: Ports) -> Ports {
    let watched = Arc::new(Watched { probe: probe.clone(), inner: ports.clone() });
    Ports {
        facts: watched.clone(),
        lifecycle: watched.clone(),
        control: watched.clone(),
        settings: watched.clone(),
        lock: watched.clone(),
        queue: Some(watched),
        ..ports
    }
}

pub(crate) fn watched_journals(probe: &Arc<Probe>, operator: Operator) -> Arc<dyn Journals> {
    Arc::new(WatchedJournals { probe: probe.clone(), operator, inner: MemJournals::default() })
}

#[async_trait]
impl Hooks for Probe {
    async fn joined(&self, node: &HookNode) -> HookResult {
        self.run_hook(Hook::Joined, node).await
    }

    async fn leaving(&self, node: &HookNode) -> HookResult {
        self.run_hook(Hook::Leaving, node).await
    }

    async fn removed(&self, node: &HookNode) -> HookResult {
        self.run_hook(Hook::Removed, node).await
    }
}

/// A lock whose lease expires before every third action.
#[derive(Debug)]
pub(crate) struct LapsingLock(pub(crate) Arc<dyn OperationLock>);

#[async_trait]
impl OperationLock for LapsingLock {
    async fn acquire(&self, label: &str) -> Result<Box<dyn LockGuard>, PortError> {
        self.0.acquire(label).await.map(LapsingGuard::around)
    }

    async fn acquire_for_repair(&self, label: &str) -> Result<Box<dyn LockGuard>, PortError> {
        self.0.acquire_for_repair(label).await.map(LapsingGuard::around)
    }

    async fn holder(&self) -> Result<Option<String>, PortError> {
        self.0.holder().await
    }
}

#[derive(Debug)]
struct LapsingGuard {
    inner: Box<dyn LockGuard>,
    /// Counts the first lease and each extension.
    leases: AtomicU32,
}

impl LapsingGuard {
    fn around(inner: Box<dyn LockGuard>) -> Box<dyn LockGuard> {
        Box::new(Self { inner, leases: AtomicU32::new(1) })
    }
}

#[async_trait]
impl LockGuard for LapsingGuard {
    fn held_until(&self) -> Option<Timestamp> {
        self.inner.held_until()
    }

    async fn extend(&self, length: Duration) -> Result<(), PortError> {
        self.leases.fetch_add(1, Ordering::Relaxed);
        match self.inner.extend(length).await {
            // A lock without a lease lapses too.
            Err(error) if error.kind() == PortErrorKind::Unsupported => Ok(()),
            extended => extended,
        }
    }

    fn shorten(&self) {
        self.inner.shorten();
    }

    fn lapses(&self) -> Result<u32, PortError> {
        Ok(self.inner.lapses()? + self.leases.load(Ordering::Relaxed) / 3)
    }

    async fn release(&self) -> Result<(), PortError> {
        self.inner.release().await
    }
}

#[derive(Debug)]
struct Watched {
    probe: Arc<Probe>,
    inner: Ports,
}

#[async_trait]
impl FactSource for Watched {
    fn seeds(&self) -> Vec<Address> {
        self.inner.facts.seeds()
    }

    async fn fetch(&self, gateway: &Address, query: &Query) -> Result<Answer, PortError> {
        self.probe.travel().await;
        self.probe.cut_if_due();
        self.probe.check_guard();
        if matches!(query, Query::Canary { .. }) {
            self.probe.silence_canary().await?;
        }

        let answer = self.probe.call(Call::Reads, self.inner.facts.fetch(gateway, query)).await?;
        self.probe.after_answer(&answer);
        Ok(answer)
    }
}

#[async_trait]
impl NodeLifecycle for Watched {
    fn wrapped(&self) -> Option<Arc<dyn NodeLifecycle>> {
        Some(self.inner.lifecycle.clone())
    }

    async fn inspect(&self, host: &HostName) -> Result<HostFacts, PortError> {
        self.probe.call(Call::Inspections, self.inner.lifecycle.inspect(host)).await
    }

    async fn start(&self, node: &StartNode) -> Result<StartOutcome, PortError> {
        self.probe.before_start(&node.host);
        if self.probe.record().failing_starts.contains(&node.host) {
            return Ok(StartOutcome::Failed("input/output error".to_owned()));
        }
        self.probe.call(Call::Starts, self.inner.lifecycle.start(node)).await
    }

    async fn clear_data(&self, job: &ClearData) -> Result<String, PortError> {
        self.probe.before_clear(&job.host);
        self.probe.call(Call::Clearings, self.inner.lifecycle.clear_data(job)).await
    }

    async fn drain(&self, node: &StopNode) -> Result<(), PortError> {
        self.probe.before_drain_or_stop("drain", node);
        self.probe.call(Call::Drains, self.inner.lifecycle.drain(node)).await
    }

    async fn stop(&self, node: &StopNode) -> Result<(), PortError> {
        self.probe.before_drain_or_stop("stop", node);
        crate::pipes::check_stop(&self.probe, node.node);
        self.probe.call(Call::Stops, self.inner.lifecycle.stop(node)).await?;
        self.probe.record().given_up.insert(node.node);
        Ok(())
    }

    async fn process(&self, node: &StopNode) -> Result<ProcessState, PortError> {
        self.probe.call(Call::Inspections, self.inner.lifecycle.process(node)).await
    }
}

#[async_trait]
impl OperationLock for Watched {
    async fn acquire(&self, label: &str) -> Result<Box<dyn LockGuard>, PortError> {
        Ok(Box::new(WatchedGuard { probe: self.probe.clone(), inner: self.inner.lock.acquire(label).await? }))
    }

    async fn acquire_for_repair(&self, label: &str) -> Result<Box<dyn LockGuard>, PortError> {
        let inner = self.inner.lock.acquire_for_repair(label).await?;
        Ok(Box::new(WatchedGuard { probe: self.probe.clone(), inner }))
    }

    async fn holder(&self) -> Result<Option<String>, PortError> {
        self.inner.lock.holder().await
    }
}

#[derive(Debug)]
struct WatchedGuard {
    probe: Arc<Probe>,
    inner: Box<dyn LockGuard>,
}

#[async_trait]
impl LockGuard for WatchedGuard {
    fn held_until(&self) -> Option<Timestamp> {
        self.inner.held_until()
    }

    async fn extend(&self, length: Duration) -> Result<(), PortError> {
        self.lapses()?;
        self.inner.extend(length).await
    }

    fn shorten(&self) {
        self.inner.shorten();
    }

    fn lapses(&self) -> Result<u32, PortError> {
        if self.probe.record().is_lock_lost {
            return Err(PortError::new(PortErrorKind::Denied, "someone else has the lock"));
        }
        self.inner.lapses()
    }

    async fn release(&self) -> Result<(), PortError> {
        self.inner.release().await
    }
}

type Statuses = Result<Vec<DecommissionStatus>, PortError>;

#[async_trait]
impl DecommissionControl for Watched {
    fn wrapped(&self) -> Option<Arc<dyn DecommissionControl>> {
        Some(self.inner.control.clone())
    }

    async fn mark_gone(&self, via: &Gateway, nodes: &[NodeId], deadline: Duration) -> Statuses {
        self.probe.before_mark(nodes);
        let marking =
            self.inner.control.mark_gone(via, nodes, deadline).inspect_ok(|_| self.probe.after_mark(nodes));
        self.probe.call(Call::Marks, marking).await
    }

    async fn mark(&self, via: &Gateway, nodes: &[NodeId], deadline: Duration) -> Statuses {
        self.probe.before_mark(nodes);
        let marking =
            self.inner.control.mark(via, nodes, deadline).inspect_ok(|_| self.probe.after_mark(nodes));
        self.probe.call(Call::Marks, marking).await
    }

    async fn recommission(&self, via: &Gateway, nodes: &[NodeId], deadline: Duration) -> Statuses {
        self.probe.before_recommission(nodes, via.node);
        let clearing = self
            .inner
            .control
            .recommission(via, nodes, deadline)
            .inspect_ok(|_| self.probe.record().marked_by.retain(|node, _| !nodes.contains(node)));
        self.probe.call(Call::Recommissions, clearing).await
    }
}

#[async_trait]
impl SettingsControl for Watched {
    async fn get(&self, gateway: &Address, name: &str) -> Result<Option<String>, PortError> {
        self.inner.settings.get(gateway, name).await
    }

    async fn set(&self, gateway: &Address, name: &str, value: &str) -> Result<(), PortError> {
        self.probe.before_act(format!("set {name} = {value}"));
        if name == TIME_UNTIL_DEAD && self.probe.setup.has(Feature::FixedDeadTime) {
            return Err(PortError::new(PortErrorKind::Denied, "this setting is fixed"));
        }

        let writing =
            self.inner.settings.set(gateway, name, value).inspect_ok(|()| self.probe.after_setting(name));
        self.probe.call(Call::SettingWrites, writing).await
    }

    async fn reset(&self, gateway: &Address, name: &str) -> Result<(), PortError> {
        self.probe.before_act(format!("reset {name}"));
        let writing =
            self.inner.settings.reset(gateway, name).inspect_ok(|()| self.probe.after_setting(name));
        self.probe.call(Call::SettingWrites, writing).await
    }

    async fn relocate(
        &self,
        gateway: &Address,
        range: RangeId,
        from: NodeId,
        to: NodeId,
        deadline: Duration,
    ) -> Result<(), PortError> {
        self.probe.before_act(format!("relocate {range} from {from} to {to}"));
        let moving = self.inner.settings.relocate(gateway, range, from, to, deadline);
        self.probe.call(Call::MoveRequests, moving).await
    }
}

#[async_trait]
impl ReplicateQueue for Watched {
    async fn enqueue(
        &self,
        via: &Gateway,
        node: NodeId,
        range: RangeId,
        deadline: Duration,
    ) -> Result<Enqueued, PortError> {
        self.probe.before_request(range);
        let queue = self.inner.queue.as_ref().unwrap();
        self.probe.call(Call::MoveRequests, queue.enqueue(via, node, range, deadline)).await
    }
}

#[derive(Debug)]
struct WatchedJournals {
    probe: Arc<Probe>,
    operator: Operator,
    inner: MemJournals,
}

#[async_trait]
impl Journals for WatchedJournals {
    async fn list(&self) -> Result<Vec<String>, PortError> {
        self.inner.list().await
    }

    async fn open(&self, id: &str) -> Result<Arc<dyn Journal>, PortError> {
        let inner = self.inner.open(id).await?;
        let id = OperationId { owner: self.operator, journal: id.to_owned() };
        Ok(Arc::new(WatchedJournal { probe: self.probe.clone(), id, inner }))
    }
}

#[derive(Debug)]
pub(crate) struct WatchedJournal {
    pub(crate) probe: Arc<Probe>,
    pub(crate) id: OperationId,
    pub(crate) inner: Arc<dyn Journal>,
}

impl WatchedJournal {
    async fn store(&self, record: &JournalRecord) -> Result<(), PortError> {
        self.inner.append(record).await?;
        self.probe.transcribe(format!("record {}", serde_json::to_string(record).unwrap()));
        self.probe.after_append(&self.id, &record.record);

        // Simulated steps take no time, so the test must get its turn between two of them.
        let awaits_step = matches!(self.probe.record().interruption, Some((Moment::AfterSteps(_), _)));
        if awaits_step {
            tokio::task::yield_now().await;
        }
        Ok(())
    }
}

#[async_trait]
impl Journal for WatchedJournal {
    async fn append(&self, record: &JournalRecord) -> Result<(), PortError> {
        if self.probe.record().journal_fails {
            return Err(PortError::new(PortErrorKind::Unreachable, "the journal does not answer"));
        }

        // A crash in a record without effect is like one in the next, so those do not shift the listed moments.
        let has_no_effect =
            matches!(record.record, Record::Estimated { .. } | Record::AskedBy { .. } | Record::Cause { .. });
        let crash = match &mut self.probe.record().interruption {
            _ if has_no_effect => None,
            Some((Moment::InRecord { after: 0, is_stored }, due)) => Some((*is_stored, due.clone())),
            Some((Moment::InRecord { after, .. }, _)) => {
                *after -= 1;
                None
            }
            _ => None,
        };

        let Some((is_stored, due)) = crash else { return self.store(record).await };
        if is_stored {
            self.store(record).await?;
        }
        due.notify_one();
        pending().await
    }

    async fn records(&self) -> Result<Vec<JournalRecord>, PortError> {
        self.inner.records().await
    }
}

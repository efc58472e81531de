//! Ports and hooks that watch what the library does to the cluster, and that let the test interrupt it.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale::core::execute::{JournalRecord, Ports};
use kwdb_scale::core::ports::{
    BegunMark, ClearData, DecommissionControl, DecommissionStatus, Gateway, HostFacts, Journal, Journals,
    LockGuard, NodeLifecycle, OperationLock, PortError, ProcessState, SettingsControl, StartNode,
    StartOutcome, StopNode,
};
use kwdb_scale::sim::World;
use kwdb_scale::{Address, Hook, HookNode, HookResult, Hooks, HostName, NodeId, async_trait};
use tokio::sync::Notify;

use crate::Checked;
use crate::action::Moment;
use crate::nodes::{Node, Nodes, is_marked};

/// An undo or a pause that the library has accepted.
#[derive(Clone, Debug, Default)]
pub(crate) struct Hold {
    pub(crate) is_undo: bool,
    /// The nodes that may still be drained and stopped.
    pub(crate) may_finish: BTreeSet<NodeId>,
    pub(crate) forbids_hooks: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Record {
    log: Vec<String>,
    /// The first invariant that was broken.
    broken: Option<String>,
    /// Number of actions and hooks so far.
    pub(crate) changes: usize,
    /// The addresses in the load balancer.
    pub(crate) balancer: BTreeSet<Address>,
    pub(crate) failing_hook: Option<Hook>,
    /// The nodes whose `leaving`, drain or stop has begun.
    pub(crate) being_stopped: BTreeSet<NodeId>,
    /// The undo or pause that restricts the running operation.
    pub(crate) hold: Option<Hold>,
    pub(crate) interruption: Option<(Moment, Arc<Notify>)>,
}

#[derive(Debug)]
pub(crate) struct Probe {
    world: World,
    began: Timestamp,
    nodes: Nodes,
    record: Mutex<Record>,
}

impl Probe {
    pub(crate) fn new(world: &World) -> Arc<Self> {
        Arc::new(Self {
            world: world.clone(),
            began: world.now(),
            nodes: Nodes::default(),
            record: Mutex::default(),
        })
    }

    pub(crate) fn record(&self) -> MutexGuard<'_, Record> {
        self.record.lock().unwrap()
    }

    pub(crate) fn nodes(&self) -> Vec<Node> {
        self.nodes.read(&self.world)
    }

    /// Fails if an invariant has been broken.
    pub(crate) fn verdict(&self) -> Checked {
        self.record().broken.take().map_or(Ok(()), Err)
    }

    pub(crate) fn log(&self) -> Vec<String> {
        self.record().log.clone()
    }

    pub(crate) fn note(&self, line: impl std::fmt::Display) {
        let seconds = self.world.now().duration_since(self.began).as_secs();
        self.record().log.push(format!("{seconds:>6}s {line}"));
    }

    pub(crate) fn wrap(self: &Arc<Self>, ports: Ports) -> Ports {
        let watched = Arc::new(Watched { probe: self.clone(), inner: ports.clone() });
        Ports { lifecycle: watched.clone(), control: watched.clone(), settings: watched, ..ports }
    }

    pub(crate) fn journals(self: &Arc<Self>, inner: Arc<dyn Journals>) -> Arc<dyn Journals> {
        Arc::new(Watched { probe: self.clone(), inner })
    }

    fn require(&self, holds: bool, otherwise: impl FnOnce() -> String) {
        if !holds {
            self.record().broken.get_or_insert_with(otherwise);
        }
    }

    fn act(&self, what: String) {
        self.note(format_args!("    {what}"));
        let mut record = self.record();
        record.changes += 1;
        match &mut record.interruption {
            Some((Moment::AfterActs(0), due)) => due.notify_one(),
            Some((Moment::AfterActs(after), _)) => *after -= 1,
            _ => {}
        }
    }

    fn mark(&self, nodes: &[NodeId]) {
        self.act(format!("mark {nodes:?}"));
        let is_held = self.record().hold.is_some();
        let is_new = nodes.iter().any(|node| !is_marked(&self.world, *node));
        self.require(!(is_held && is_new), || format!("5: {nodes:?} was marked after an undo or a pause"));
    }

    fn end(&self, how: &str, target: &StopNode) {
        self.act(format!("{how} {}", target.node));
        let running = {
            let model = self.world.cluster();
            let node = model.process(&target.address).filter(|_| model.listening(&target.address));
            node.and_then(|process| process.node).map(|node| (node, model.replica_count(node)))
        };
        self.require(running.is_none_or(|running| running == (target.node, 0)), || {
            format!("2: the {how} of {} hit (node, replicas) {running:?}", target.node)
        });
        let is_held = self.record().hold.as_ref().is_some_and(|hold| !hold.may_finish.contains(&target.node));
        self.require(!is_held, || format!("5: {how} of {} after an undo or a pause", target.node));
        self.record().being_stopped.insert(target.node);
    }

    async fn hook(&self, hook: Hook, node: &HookNode) -> HookResult {
        let fails = self.record().failing_hook == Some(hook);
        self.act(format!(
            "{hook} hook for {} at {}{}",
            node.id,
            node.address,
            if fails { " fails" } else { "" }
        ));
        let is_forbidden = self.record().hold.as_ref().is_some_and(|hold| hold.forbids_hooks);
        self.require(!is_forbidden, || format!("5: a pause of a stopped operation ran the {hook} hook"));
        if hook == Hook::Leaving {
            self.record().being_stopped.insert(node.id);
        }
        for _ in 0..4 {
            tokio::task::yield_now().await;
        }
        match hook {
            _ if fails => return Err("the load balancer does not answer".into()),
            Hook::Joined => self.record().balancer.insert(node.address.clone()),
            _ => self.record().balancer.remove(&node.address),
        };
        Ok(())
    }
}

#[async_trait]
impl Hooks for Probe {
    async fn joined(&self, node: &HookNode) -> HookResult {
        self.hook(Hook::Joined, node).await
    }

    async fn leaving(&self, node: &HookNode) -> HookResult {
        self.hook(Hook::Leaving, node).await
    }

    async fn removed(&self, node: &HookNode) -> HookResult {
        self.hook(Hook::Removed, node).await
    }
}

/// A lock whose lease expires before every third action.
#[derive(Debug)]
pub(crate) struct Lapsing<T>(pub(crate) T, pub(crate) AtomicU32);

#[async_trait]
impl OperationLock for Lapsing<Arc<dyn OperationLock>> {
    async fn acquire(&self, label: &str) -> Result<Box<dyn LockGuard>, PortError> {
        Ok(Box::new(Lapsing(self.0.acquire(label).await?, AtomicU32::new(1))))
    }
}

#[async_trait]
impl LockGuard for Lapsing<Box<dyn LockGuard>> {
    fn held_until(&self) -> Option<Timestamp> {
        None
    }

    async fn extend(&self, _length: Duration) -> Result<(), PortError> {
        self.1.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    fn lapses(&self) -> Result<u32, PortError> {
        Ok(self.1.load(Ordering::Relaxed) / 3)
    }
}

#[derive(Debug)]
struct Watched<T> {
    probe: Arc<Probe>,
    inner: T,
}

#[async_trait]
impl NodeLifecycle for Watched<Ports> {
    fn wrapped(&self) -> Option<Arc<dyn NodeLifecycle>> {
        Some(self.inner.lifecycle.clone())
    }

    async fn inspect(&self, host: &HostName) -> Result<HostFacts, PortError> {
        self.inner.lifecycle.inspect(host).await
    }

    async fn start(&self, node: &StartNode) -> Result<StartOutcome, PortError> {
        self.probe.act(format!("start {}", node.host));
        let world = &self.probe.world;
        let host = world.host(&node.host)?;
        let has_data =
            host.stores.iter().any(|path| world.cluster().store_files(&host.store_key(path)).len() > 1);
        self.probe.require(!has_data, || format!("2: a node was started on the old store of {}", node.host));
        self.inner.lifecycle.start(node).await
    }

    async fn clear_data(&self, job: &ClearData) -> Result<String, PortError> {
        self.probe.act(format!("clear {}", job.host));
        let world = &self.probe.world;
        let is_removed = |node| is_marked(world, node) && world.cluster().replica_count(node) == 0;
        self.probe.require(world.node_on(job.host.as_str()).is_none_or(is_removed), || {
            format!("2: the store of the member on {} was cleared", job.host)
        });
        self.inner.lifecycle.clear_data(job).await
    }

    async fn drain(&self, node: &StopNode) -> Result<(), PortError> {
        self.probe.end("drain", node);
        self.inner.lifecycle.drain(node).await
    }

    async fn stop(&self, node: &StopNode) -> Result<(), PortError> {
        self.probe.end("stop", node);
        self.inner.lifecycle.stop(node).await
    }

    async fn process(&self, node: &StopNode) -> Result<ProcessState, PortError> {
        self.inner.lifecycle.process(node).await
    }
}

type Statuses = Result<Vec<DecommissionStatus>, PortError>;

#[async_trait]
impl DecommissionControl for Watched<Ports> {
    async fn mark(&self, via: &Gateway, nodes: &[NodeId], deadline: Duration) -> Statuses {
        self.probe.mark(nodes);
        self.inner.control.mark(via, nodes, deadline).await
    }

    async fn recommission(&self, via: &Gateway, nodes: &[NodeId], deadline: Duration) -> Statuses {
        self.probe.act(format!("recommission {nodes:?}"));
        self.probe.record().being_stopped.retain(|node| !nodes.contains(node));
        self.inner.control.recommission(via, nodes, deadline).await
    }

    async fn status(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Option<Vec<DecommissionStatus>>, PortError> {
        self.inner.control.status(via, nodes, deadline).await
    }

    async fn mark_under_way(&self, begun: &BegunMark) -> Result<Option<String>, PortError> {
        self.inner.control.mark_under_way(begun).await
    }
}

#[async_trait]
impl SettingsControl for Watched<Ports> {
    async fn get(&self, gateway: &Address, name: &str) -> Result<Option<String>, PortError> {
        self.inner.settings.get(gateway, name).await
    }

    async fn set(&self, gateway: &Address, name: &str, value: &str) -> Result<(), PortError> {
        self.probe.act(format!("set {name} = {value}"));
        self.inner.settings.set(gateway, name, value).await
    }

    async fn reset(&self, gateway: &Address, name: &str) -> Result<(), PortError> {
        self.probe.act(format!("reset {name}"));
        self.inner.settings.reset(gateway, name).await
    }
}

#[async_trait]
impl Journals for Watched<Arc<dyn Journals>> {
    async fn list(&self) -> Result<Vec<String>, PortError> {
        self.inner.list().await
    }

    async fn open(&self, id: &str) -> Result<Arc<dyn Journal>, PortError> {
        Ok(Arc::new(Watched { probe: self.probe.clone(), inner: self.inner.open(id).await? }))
    }
}

#[async_trait]
impl Journal for Watched<Arc<dyn Journal>> {
    async fn append(&self, record: &JournalRecord) -> Result<(), PortError> {
        let crash = match &mut self.probe.record().interruption {
            Some((Moment::InRecord { after: 0, is_stored }, due)) => Some((*is_stored, due.clone())),
            Some((Moment::InRecord { after, .. }, _)) => {
                *after -= 1;
                None
            }
            _ => None,
        };
        let Some((is_stored, due)) = crash else { return self.inner.append(record).await };
        if is_stored {
            self.inner.append(record).await?;
        }
        due.notify_one();
        pending().await
    }

    async fn records(&self) -> Result<Vec<JournalRecord>, PortError> {
        self.inner.records().await
    }
}

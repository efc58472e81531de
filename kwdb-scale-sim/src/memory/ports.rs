//! In-memory ports for facts, settings, decommissioning, node lifecycle and time.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use async_trait::async_trait;
use jiff::Timestamp;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::host_facts::{DirectoryHold, DirectoryUser};
use kwdb_scale_core::ports::{
    BegunMark, BegunWork, ClearData, Clock, DecommissionControl, DecommissionStatus, Enqueued, FactSource,
    Gateway, HostFacts, NodeLifecycle, PortError, PortErrorKind, PortState, ProcessState, RaftProgress,
    ReplicateQueue, SettingsControl, StartNode, StartOutcome, StopNode, StoreContent, StoreFacts,
};
use kwdb_scale_core::rows::{Answer, Query};
use kwdb_scale_core::topology::{Address, HostName, NodeId, RangeId, StartMode};
use kwdb_scale_rpc::EnqueueError;

use super::World;
use super::silence::yield_once;
use crate::model::{Enqueue, EnqueueRun, MarkChange, Phase, QueryError, Relocation, RpcError, SqlRefusal};

/// Virtual time that a query takes.
const QUERY_DURATION: Duration = Duration::from_millis(8);
/// Virtual time that a call of the admin service takes.
const CALL_DURATION: Duration = Duration::from_millis(20);

/// Step by which time advances while requests to replicate queues are pending.
const STEP: Duration = Duration::from_millis(50);

/// Virtual time after which a statement fails that gets no answer.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(10);
/// Virtual time after which a drain or a stop fails that cannot reach its node.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);

/// The real time after which a call counts as hung, however far away its deadline is.
const HANGS_AFTER: Duration = Duration::from_secs(10);

pub(super) fn pid(number: u64) -> u32 {
    1000 + number as u32
}

/// A `Clock` that reads and advances the model's virtual time.
#[derive(Clone, Debug)]
pub struct SimClock(World);

/// A `FactSource` that queries the model.
#[derive(Clone, Debug)]
pub struct SimFacts {
    world: World,
    seeds: Vec<Address>,
}

/// A `SettingsControl` over the model's cluster settings.
#[derive(Clone, Debug)]
pub struct SimSettings(World);

/// A `DecommissionControl` over the model. Like the admin RPC, it can read the status without marking, unless
/// that is [disabled](Self::without_status).
#[derive(Clone, Debug)]
pub struct SimControl {
    world: World,
    has_status: bool,
}

/// A `NodeLifecycle` that starts and stops the model's nodes on the world's hosts.
#[derive(Clone, Debug)]
pub struct SimLifecycle(World);

impl SimClock {
    pub(crate) fn new(world: &World) -> Self {
        Self(world.clone())
    }

    fn world(&self) -> &World {
        &self.0
    }

    fn has_silent_calls(&self) -> bool {
        self.world().silent_calls().load(Ordering::Relaxed) > 0
    }

    /// Sleeps on tokio's timer for as long as `deadline` is ahead of the virtual clock, which does not move.
    ///
    /// A port that the user has implemented may do real I/O, and this gives it the time to answer. The sleep
    /// ends early after `HANGS_AFTER` of real time.
    async fn wait_in_real_time(&self, deadline: Timestamp) {
        // Outside a tokio runtime there is no timer to sleep on.
        if tokio::runtime::Handle::try_current().is_err() {
            return;
        }

        let mut left = Duration::try_from(deadline.duration_since(self.now())).unwrap_or_default();
        // Use the system's clock for the limit, because a test may have paused tokio's.
        let began = std::time::Instant::now();
        while !left.is_zero() && began.elapsed() < HANGS_AFTER {
            let step = left.min(Duration::from_secs(1));
            tokio::time::sleep(step).await;
            left -= step;
        }
    }
}

#[async_trait]
impl Clock for SimClock {
    fn now(&self) -> Timestamp {
        self.world().now()
    }

    /// Advances the virtual time to `until`: in one jump, unless other calls are waiting too.
    async fn sleep_until(&self, until: Timestamp) {
        while self.world().is_in_real_time() && self.world().now() + STEP < until {
            // Several sleepers share each step.
            let next = self.world().now() + STEP;
            tokio::time::sleep(STEP).await;
            self.world().advance_to(next);
        }

        // Let calls that get no answer time out on the way.
        while self.has_silent_calls() && self.world().now() < until {
            self.world().let_time_pass(STEP).await;
        }

        // While an `EnqueueRange` request is pending, advance in small steps and let it run in between, since
        // its end may wake the caller.
        while self.world().pending_enqueues().load(Ordering::Relaxed) > 0 && self.world().now() + STEP < until
        {
            self.world().advance(STEP);
            yield_once().await;
        }
        self.world().advance_to(until);
    }

    /// Waits for the deadline of a call that has not answered, and advances the virtual time to it.
    ///
    /// The call may be to a port of the user's that does real I/O. A jump of the clock would always time that
    /// out, so it gets one real second for each virtual one that is left.
    async fn await_deadline(&self, deadline: Timestamp) {
        if self.world().is_in_real_time() {
            return self.sleep_until(deadline).await;
        }

        // A silent call is a simulated one that will never answer, so it needs no real time. It advances the
        // virtual time itself, and wakes this task at each step.
        let mut real_wait = pin!(self.wait_in_real_time(deadline));
        let real_or_virtual_deadline = poll_fn(|cx| {
            let silent_call_reached_deadline = self.has_silent_calls() && self.now() >= deadline;
            if silent_call_reached_deadline {
                return Poll::Ready(());
            }
            real_wait.as_mut().poll(cx)
        });
        real_or_virtual_deadline.await;

        self.sleep_until(deadline).await;
    }
}

impl SimFacts {
    /// Creates a source with the given seed addresses.
    pub fn new(world: &World, seeds: Vec<Address>) -> Self {
        Self { world: world.clone(), seeds }
    }
}

#[async_trait]
impl FactSource for SimFacts {
    fn seeds(&self) -> Vec<Address> {
        self.seeds.clone()
    }

    async fn fetch(&self, gateway: &Address, query: &Query) -> Result<Answer, PortError> {
        self.world.connect_to_node(gateway, STATEMENT_TIMEOUT).await?;
        let is_canary = matches!(query, Query::Canary { .. });
        let duration = if is_canary { self.world.cluster().read_latency() } else { QUERY_DURATION };
        self.world.advance(duration);
        self.world.cluster().apply_side_effects_of(query);

        let counting = self.world.cluster().time_to_count(query);
        if counting > STATEMENT_TIMEOUT {
            return Err(self.world.time_out(gateway, STATEMENT_TIMEOUT).await);
        }
        self.world.wait_for_answer(self.world.now() + counting).await;

        let answer = self.world.cluster().rows(gateway, query);
        finish_statement(&self.world, gateway, answer).await
    }
}

impl SimSettings {
    pub(crate) fn new(world: &World) -> Self {
        Self(world.clone())
    }

    fn world(&self) -> &World {
        &self.0
    }

    /// Spends the time of a statement, and fails if the gateway could not run one.
    async fn connect(&self, gateway: &Address) -> Result<(), PortError> {
        self.world().connect_to_node(gateway, STATEMENT_TIMEOUT).await?;
        self.world().advance(QUERY_DURATION);

        let answer = self.world().cluster().gateway(gateway);
        finish_statement(self.world(), gateway, answer).await.map(drop)
    }
}

#[async_trait]
impl SettingsControl for SimSettings {
    async fn get(&self, gateway: &Address, name: &str) -> Result<Option<String>, PortError> {
        self.connect(gateway).await?;
        Ok(self.world().cluster().setting(name).map(str::to_owned))
    }

    async fn set(&self, gateway: &Address, name: &str, value: &str) -> Result<(), PortError> {
        self.connect(gateway).await?;
        let result = self.world().cluster().set_setting(name, value);
        result.map_err(|refusal| PortError::new(PortErrorKind::CommandFailed, refusal.to_string()))
    }

    async fn reset(&self, gateway: &Address, name: &str) -> Result<(), PortError> {
        self.connect(gateway).await?;
        let result = self.world().cluster().reset_setting(name);
        result.map_err(|refusal| PortError::new(PortErrorKind::CommandFailed, refusal.to_string()))
    }

    /// Lets time pass until the replica has moved or `deadline` ends.
    async fn relocate(
        &self,
        gateway: &Address,
        range: RangeId,
        from: NodeId,
        to: NodeId,
        deadline: Duration,
    ) -> Result<(), PortError> {
        let world = self.world();
        let until = world.now() + deadline;
        self.connect(gateway).await?;

        let refused = |refusal| relocation_error(gateway, &refusal);
        let relocation = world.cluster().begin_relocation(range, from, to).map_err(refused)?;
        // Dropping `statement` takes it out of this count again.
        world.pending_enqueues().fetch_add(1, Ordering::Relaxed);
        let mut statement = RelocationStatement { world, relocation };
        loop {
            if let Some(result) = world.cluster().continue_relocation(&mut statement.relocation) {
                return result.map_err(refused);
            }
            if world.now() >= until {
                let text = format!("{gateway}: query execution canceled due to statement timeout (57014)");
                return Err(PortError::new(PortErrorKind::Deadline, text));
            }
            world.let_time_pass(STEP).await;
        }
    }
}

/// A running `relocate_range`. Dropping it cancels its copy.
struct RelocationStatement<'a> {
    world: &'a World,
    relocation: Relocation,
}

impl Drop for RelocationStatement<'_> {
    fn drop(&mut self) {
        self.world.pending_enqueues().fetch_sub(1, Ordering::Relaxed);
        self.world.cluster().cancel_relocation(&self.relocation);
    }
}

fn relocation_error(gateway: &Address, refusal: &SqlRefusal) -> PortError {
    let is_unknown_function = refusal.code == "42883";
    let kind = if is_unknown_function { PortErrorKind::Unsupported } else { PortErrorKind::Other };
    PortError::new(kind, format!("{gateway}: {} ({})", refusal.message, refusal.code))
}

impl SimControl {
    pub(crate) fn new(world: &World) -> Self {
        Self { world: world.clone(), has_status: true }
    }

    /// Disables `status` and `raft_progress`. As with the command line, the caller must then mark again to
    /// get replica counts.
    #[must_use]
    pub fn without_status(self) -> Self {
        Self { has_status: false, ..self }
    }

    /// Decommissions or recommissions nodes. If a cut link is in the way, the call times out, but may still
    /// take effect later.
    async fn set_mark(
        &self,
        via: &Address,
        nodes: &[NodeId],
        change: MarkChange,
        deadline: Duration,
    ) -> Result<Vec<DecommissionStatus>, PortError> {
        Self::refuse_empty(nodes)?;
        self.world.advance(CALL_DURATION);
        if self.world.cluster().hold_call(via, nodes, change) {
            return Err(self.world.time_out(via, deadline).await);
        }

        let done = self.world.cluster().change_marks(via, nodes, change);
        finish_call(&self.world, via, done, deadline).await
    }

    fn refuse_empty(nodes: &[NodeId]) -> Result<(), PortError> {
        if nodes.is_empty() {
            let text = "no node was named, and an empty list would mean the gateway itself";
            return Err(PortError::new(PortErrorKind::Config, text));
        }
        Ok(())
    }
}

#[async_trait]
impl DecommissionControl for SimControl {
    async fn mark(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Vec<DecommissionStatus>, PortError> {
        self.set_mark(&via.address, nodes, MarkChange::Decommission, deadline).await
    }

    async fn recommission(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Vec<DecommissionStatus>, PortError> {
        self.set_mark(&via.address, nodes, MarkChange::Recommission, deadline).await
    }

    async fn status(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Option<Vec<DecommissionStatus>>, PortError> {
        // `None` means that this port does not offer the call. See `without_status`.
        if !self.has_status {
            return Ok(None);
        }
        Self::refuse_empty(nodes)?;
        self.world.connect_to_node(&via.address, deadline).await?;
        self.world.advance(CALL_DURATION);

        let done = self.world.cluster().decommission_status(&via.address, nodes);
        finish_call(&self.world, &via.address, done, deadline).await.map(Some)
    }

    async fn raft_progress(
        &self,
        node: &Address,
        ranges: &[RangeId],
        deadline: Duration,
    ) -> Result<Option<Vec<RaftProgress>>, PortError> {
        // `None` means that this port does not offer the call. See `without_status`.
        if !self.has_status {
            return Ok(None);
        }
        self.world.connect_to_node(node, deadline).await?;
        self.world.advance(CALL_DURATION);

        let replicas = self.world.cluster().raft_status(node, ranges);
        let replicas = finish_call(&self.world, node, replicas, deadline).await?;
        // Only the replicas that lead their range report progress.
        Ok(Some(replicas.into_iter().filter_map(|(_, progress)| progress).collect()))
    }

    /// Returns `None`. As with the admin RPC, a call that a cut link holds up leaves no trace.
    async fn mark_under_way(&self, _begun: &BegunMark) -> Result<Option<String>, PortError> {
        self.world.advance(CALL_DURATION);
        Ok(None)
    }
}

#[async_trait]
impl ReplicateQueue for SimControl {
    /// Runs a range through a node's replicate queue, and lets time pass until that is done or `deadline`
    /// ends.
    async fn enqueue(
        &self,
        via: &Gateway,
        node: NodeId,
        range: RangeId,
        deadline: Duration,
    ) -> Result<Enqueued, PortError> {
        let job = Enqueue {
            node: Some(node),
            queue: "replicate".to_owned(),
            range: range.0,
            skip_should_queue: true,
        };

        let until = self.world.now() + deadline;
        self.world.connect_to_node(&via.address, deadline).await?;
        let reply = self.world.cluster().enqueue_range(&via.address, &job);
        let runs = finish_call(&self.world, &via.address, reply, deadline).await?;

        // Dropping `request` takes it out of this count again.
        self.world.pending_enqueues().fetch_add(1, Ordering::Relaxed);
        let mut request = Request { world: &self.world, runs };
        loop {
            self.world.let_time_pass(STEP).await;
            for run in &mut request.runs {
                self.world.cluster().enqueue_goes_on(run);
            }
            if request.runs.iter().all(|run| run.ended.is_some()) {
                break;
            }
            if self.world.now() >= until {
                return Err(PortError::new(PortErrorKind::Deadline, "the queue is not done with the range"));
            }
        }

        // A run that has succeeded ends with an empty message.
        let error = request.runs.iter().find_map(|run| run.ended.clone().filter(|error| !error.is_empty()));
        match error {
            Some(error) => EnqueueError::new(&error).into_outcome(),
            None => Ok(Enqueued::Processed),
        }
    }
}

/// A request to a replicate queue. Dropping it abandons its copy.
struct Request<'a> {
    world: &'a World,
    runs: Vec<EnqueueRun>,
}

impl Drop for Request<'_> {
    /// Cancels the unfinished runs, and stops counting the request as pending.
    fn drop(&mut self) {
        for run in &self.runs {
            self.world.cluster().enqueue_left(run);
        }
        self.world.pending_enqueues().fetch_sub(1, Ordering::Relaxed);
    }
}

impl SimLifecycle {
    pub(crate) fn new(world: &World) -> Self {
        Self(world.clone())
    }

    fn world(&self) -> &World {
        &self.0
    }
}

#[async_trait]
impl NodeLifecycle for SimLifecycle {
    async fn inspect(&self, name: &HostName) -> Result<HostFacts, PortError> {
        let host = self.world().connect_to_host(name).await?;
        self.world().advance(CALL_DURATION);

        let cluster = self.world().cluster();
        let stores =
            host.stores.iter().map(|path| store_facts(path, &cluster.store_files(&host.store_key(path))));
        let users: Vec<DirectoryUser> = host
            .stores
            .iter()
            .filter_map(|path| cluster.store_user(&host.store_key(path)))
            .map(|number| DirectoryUser::new(DirectoryHold::Node, pid(number), "kaiwudb", "kwbase"))
            .collect();
        let listening = host.addresses().filter(|address| cluster.listening(address)).cloned().collect();

        let secure = host.security.is_secure();
        let mut facts = HostFacts::new(host.name.clone(), secure);
        facts.build = Fact::Known(host.build.clone().unwrap_or_else(|| cluster.config().version.clone()));
        facts.stores = stores.collect();
        facts.listening = Fact::Known(listening);
        facts.users = Fact::Known(users);
        facts.placement.get_or_insert_default().locality = host.locality.clone().unwrap_or_default();
        facts.start_flags = Some(Fact::Known(cluster.start_flags(&host.address)));
        facts.can_authenticate = Fact::Known(!secure || host.root_certificate);
        Ok(facts)
    }

    async fn reach(
        &self,
        name: &HostName,
        to: &[Address],
        _deadline: Duration,
    ) -> Result<Vec<Fact<PortState>>, PortError> {
        let host = self.world().connect_to_host(name).await?;
        self.world().advance(CALL_DURATION);

        let cluster = self.world().cluster();
        Ok(to.iter().map(|address| Fact::Known(cluster.port_state(&host.address, address))).collect())
    }

    async fn start(&self, node: &StartNode) -> Result<StartOutcome, PortError> {
        let host = self.world().connect_to_host(&node.host).await?;
        if node.join.is_empty() {
            let text = "a start without --join would initialise a second cluster";
            return Err(PortError::new(PortErrorKind::Config, text));
        }
        if host.security.is_secure() && !host.node_certificate {
            let text = "cannot load certificates: no node certificate found";
            return Ok(StartOutcome::Failed(text.to_owned()));
        }

        let started =
            self.world().cluster().start_node(host.node_start(node.mode.clone(), node.join.clone()));
        match started {
            Ok(reply) => Ok(await_start(self.world(), &host.address, reply.ready_at, node.deadline)),
            Err(error) => Ok(StartOutcome::Failed(error.to_string())),
        }
    }

    /// Returns the last lines of a node's log. Only a node that has exited or waits to join has any.
    async fn log_end(&self, host: &HostName) -> Result<Vec<String>, PortError> {
        let host = self.world().connect_to_host(host).await?;
        Ok(match self.world().cluster().process(&host.address).map(|view| view.phase) {
            Some(Phase::Exited { message, .. }) => message.lines().map(str::to_owned).collect(),
            Some(Phase::Waiting) => vec![
                "no stores bootstrapped and --join flag specified, awaiting init command or join".to_owned(),
            ],
            _ => Vec::new(),
        })
    }

    async fn was_asked_to_stop(&self, node: &Address, started_at: Timestamp) -> Result<bool, PortError> {
        let host = self.world().hosts().into_iter().find(|host| host.address == *node);
        let Some(host) = host else { return Ok(false) };

        self.world().connect_to_host(&host.name).await?;
        Ok(self.world().cluster().signalled.contains(&(host.address, started_at)))
    }

    async fn clear_data(&self, job: &ClearData) -> Result<String, PortError> {
        let host = self.world().connect_to_host(&job.host).await?;
        self.world().advance(CALL_DURATION);

        for directory in &job.directories {
            // The wipe fails only if a process uses the store.
            if !self.world().cluster().wipe_store(&host.store_key(&directory.path)) {
                let message = format!("a process runs on {}; end it first", directory.path);
                return Err(PortError::new(PortErrorKind::CommandFailed, message));
            }
        }
        Ok(format!("{} directories of host {} were cleared", job.directories.len(), job.host))
    }

    async fn write_start_mode(
        &self,
        host: &HostName,
        mode: &StartMode,
        _: Duration,
    ) -> Result<(), PortError> {
        let host = self.world().connect_to_host(host).await?;
        self.world().advance(CALL_DURATION);

        // A node reads its start mode from its first store.
        let first_store = host.stores.first().map(|path| host.store_key(path)).unwrap_or_default();
        self.world().cluster().write_start_mode(&first_store, mode);
        Ok(())
    }

    async fn drain(&self, node: &StopNode) -> Result<(), PortError> {
        self.world().connect_to_node(&node.address, node.deadline.min(CONNECT_TIMEOUT)).await?;
        drain(self.world(), node).await
    }

    /// Drains a node, shuts it down, and waits up to ten seconds for its exit. A node that is down stays so.
    async fn stop(&self, node: &StopNode) -> Result<(), PortError> {
        self.world().connect_to_node(&node.address, node.deadline.min(CONNECT_TIMEOUT)).await?;
        if !self.world().cluster().listening(&node.address) {
            return Ok(());
        }

        drain(self.world(), node).await?;
        let done = self.world().cluster().shutdown(&node.address);
        finish_call(self.world(), &node.address, done, node.deadline).await?;

        let until = self.world().now() + Duration::from_secs(10);
        while self.world().cluster().listening(&node.address) && self.world().now() < until {
            self.world().advance(Duration::from_millis(20));
        }
        Ok(())
    }

    /// Tells whether a node runs. That is unknown if its host does not answer.
    async fn process(&self, node: &StopNode) -> Result<ProcessState, PortError> {
        if let Some(host) = &node.host
            && self.world().connect_to_host(host).await.is_err_and(|error| error.kind().is_transient())
        {
            return Ok(ProcessState::Unknown);
        }

        self.world().advance(Duration::from_millis(2));
        let running = self.world().cluster().listening(&node.address);
        Ok(if running { ProcessState::Running } else { ProcessState::Stopped })
    }

    /// Reports only a started node that is still running. No other simulated work outlives its call.
    async fn work_under_way(&self, begun: &BegunWork) -> Result<Option<String>, PortError> {
        self.world().advance(CALL_DURATION);
        let BegunWork::Start(name) = begun else { return Ok(None) };
        let host = self.world().connect_to_host(name).await?;

        let is_running = match self.world().cluster().process(&host.address) {
            Some(view) => !matches!(view.phase, Phase::Exited { .. }),
            None => false,
        };
        Ok(is_running.then(|| format!("the node that was started on host {name}")))
    }
}

fn store_facts(path: &str, files: &[&str]) -> StoreFacts {
    let content = if files.is_empty() {
        StoreContent::Absent
    } else {
        StoreContent::InUse(files.iter().copied().map(str::to_owned).collect())
    };
    StoreFacts::new(path, Fact::Known(content))
}

/// Advances time until a process serves or exits, its start command returns at `ready_at`, or `deadline`
/// ends.
fn await_start(world: &World, address: &Address, ready_at: Timestamp, deadline: Duration) -> StartOutcome {
    let until = world.now() + deadline;
    loop {
        let view = world.cluster().process(address);
        if let Some(view) = view {
            match view.phase {
                Phase::Exited { message, .. } => return StartOutcome::Failed(message),
                Phase::Serving => return StartOutcome::Started,
                // `kwbase start --background` reports success by then, even if the node has not joined.
                _ if world.now() >= ready_at => return StartOutcome::Started,
                _ if world.now() >= until => return StartOutcome::StillStarting(pid(view.process)),
                _ => {}
            }
        }
        world.advance(Duration::from_millis(50));
    }
}

/// Repeats the `Drain` call until the node reports that it had nothing left to do.
async fn drain(world: &World, node: &StopNode) -> Result<(), PortError> {
    let until = world.now() + node.deadline;
    loop {
        // The model splits one call into two halves, so that time can pass between them. Either can fail.
        let first_half = world.cluster().refuse_clients(&node.address);
        finish_call(world, &node.address, first_half, node.deadline).await?;

        // A call waits for the clients, if it must, and then takes another second.
        let clients_gone_at = world.cluster().drain_waits_until(&node.address);
        let call_ends_at = clients_gone_at.unwrap_or_else(|| world.now()) + Duration::from_secs(1);
        world.advance_to(call_ends_at.min(until));
        if world.now() >= until {
            // The deadline has passed, so fail without further waiting.
            return Err(world.time_out(&node.address, Duration::ZERO).await);
        }

        let second_half = world.cluster().drain(&node.address);
        let remaining = finish_call(world, &node.address, second_half, node.deadline).await?;
        if remaining == 0 {
            return Ok(());
        }
    }
}

/// Converts the model's result of a statement. If the statement hangs, this waits for its timeout.
async fn finish_statement<T>(
    world: &World,
    gateway: &Address,
    result: Result<T, QueryError>,
) -> Result<T, PortError> {
    let error = match result {
        Ok(value) => return Ok(value),
        Err(error) => error,
    };

    let (kind, text) = match error {
        QueryError::Hang => return Err(world.time_out(gateway, STATEMENT_TIMEOUT).await),
        QueryError::Unreachable => (PortErrorKind::Unreachable, "connection refused".to_owned()),
        QueryError::NotAccepting => {
            (PortErrorKind::ShuttingDown, "server is not accepting clients (57P01)".to_owned())
        }
        QueryError::NoSuchTable => (PortErrorKind::Unsupported, format!("{error} (42P01)")),
        QueryError::NoSuchFunction => (PortErrorKind::Unsupported, format!("{error} (42883)")),
        QueryError::NoReplica => (PortErrorKind::Other, format!("{error} (XXUUU)")),
        QueryError::Syntax => (PortErrorKind::Other, format!("{error} (42601)")),
    };
    Err(PortError::new(kind, format!("{gateway}: {text}")))
}

/// Converts the model's result of a call of the admin service. If the call hangs, this waits for `deadline`.
async fn finish_call<T>(
    world: &World,
    address: &Address,
    result: Result<T, RpcError>,
    deadline: Duration,
) -> Result<T, PortError> {
    let error = match result {
        Ok(value) => return Ok(value),
        Err(error) => error,
    };

    let kind = match error {
        RpcError::Hang => return Err(world.time_out(address, deadline).await),
        RpcError::Unreachable | RpcError::CannotDial(_) => PortErrorKind::Unreachable,
        RpcError::WaitingForInit => PortErrorKind::NotInitialised,
        RpcError::UnknownNode { .. } | RpcError::NoDescriptor(_) => PortErrorKind::UnknownNode,
        RpcError::SingleReplica => PortErrorKind::SingleReplica,
        RpcError::Upgrading => PortErrorKind::Upgrading,
        RpcError::AlreadyInitialised => PortErrorKind::Other,
    };
    Err(PortError::new(kind, format!("{address}: {error}")))
}

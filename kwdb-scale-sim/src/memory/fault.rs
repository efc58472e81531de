//! Fault injection: calls that fail, are delayed, run twice, or return wrong answers.
//!
//! Faults are injected by [`Call`]. A method that belongs to none is only forwarded.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use jiff::Timestamp;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::host_facts::installation::{InstallHost, Installation};
use kwdb_scale_core::ports::{
    AuthorityFacts, BegunMark, BegunWork, CertificateControl, CertificateFacts, CertifyHost, ClearData,
    Command, CommandOutput, DecommissionControl, DecommissionStatus, Detached, FactSource, Gateway,
    HostFacts, HostTransport, Means, NodeLifecycle, PortError, PortErrorKind, PortState, ProcessState,
    RaftProgress, Readiness, SettingsControl, Spawned, StartNode, StartOutcome, StopNode,
};
use kwdb_scale_core::rows::{Answer, Query};
use kwdb_scale_core::topology::{Address, HostName, NodeId, RangeId, StartMode};

use super::World;

/// A method of a port.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
#[expect(missing_docs, reason = "each is named after its method")]
pub enum Call {
    Fetch,
    GetSetting,
    SetSetting,
    Mark,
    Recommission,
    Status,
    MarkUnderWay,
    WorkUnderWay,
    Inspect,
    ClearData,
    Start,
    Drain,
    Stop,
    Process,
    Authority,
    LookAtCertificates,
    InstallCertificates,
    RestoreCertificates,
    CleanCertificates,
    Run,
    Spawn,
    Put,
    Get,
    Probe,
    Relocate,
}

/// Selects the calls of a method that a fault applies to. Calls are numbered from 1.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Which {
    /// Only the call with this number.
    Nth(u32),
    /// The call with this number and all later ones.
    From(u32),
    /// Every call.
    All,
}

impl Which {
    fn selects(self, number: u32) -> bool {
        match self {
            Self::Nth(only) => number == only,
            Self::From(first) => number >= first,
            Self::All => true,
        }
    }
}

/// A function that modifies the answer to a query before it is returned.
pub type Edit = Arc<dyn Fn(&Query, &mut Answer) + Send + Sync>;

/// A fault to inject into a call.
#[derive(Clone)]
pub enum Fault {
    /// The call fails without any effect.
    Fail(PortErrorKind),
    /// The call takes effect, but returns an error.
    LoseAnswer(PortErrorKind),
    /// The call is delayed.
    Delay(Duration),
    /// The call runs twice, and the second result is returned.
    Twice,
    /// The answer to a query is modified before it is returned.
    Falsify(Edit),
}

impl fmt::Debug for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fail(kind) => write!(f, "Fail({kind:?})"),
            Self::LoseAnswer(kind) => write!(f, "LoseAnswer({kind:?})"),
            Self::Delay(delay) => write!(f, "Delay({delay:?})"),
            Self::Twice => f.write_str("Twice"),
            Self::Falsify(_) => f.write_str("Falsify"),
        }
    }
}

/// A wrapper that injects faults into a port. Clones share the count of calls.
#[derive(Debug)]
pub struct Faulty<T: ?Sized> {
    inner: Arc<T>,
    world: World,
    rules: Vec<(Call, Which, Fault)>,
    counts: Arc<Mutex<BTreeMap<Call, u32>>>,
}

impl<T: ?Sized> Faulty<T> {
    /// Wraps a port, with no faults yet.
    pub fn new(world: &World, inner: Arc<T>) -> Self {
        Self { inner, world: world.clone(), rules: Vec::new(), counts: Arc::default() }
    }

    /// Adds a fault.
    #[must_use]
    pub fn with(mut self, call: Call, which: Which, fault: Fault) -> Self {
        self.rules.push((call, which, fault));
        self
    }

    /// Returns the number of calls of a method so far.
    pub fn count(&self, call: Call) -> u32 {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner).get(&call).copied().unwrap_or(0)
    }

    fn count_call(&self, call: Call) -> u32 {
        let mut counts = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        let count = counts.entry(call).or_default();
        *count += 1;
        *count
    }

    /// Counts the call, applies delays and failures, and returns the faults that are still to be applied.
    fn begin_call(&self, call: Call) -> Result<PendingFaults, PortError> {
        let number = self.count_call(call);

        let mut pending = PendingFaults { call, lost_answer: None, twice: false, falsify: Vec::new() };
        for (method, which, fault) in &self.rules {
            if *method != call || !which.selects(number) {
                continue;
            }
            match fault {
                Fault::Fail(kind) => return Err(injected_error(call, *kind)),
                Fault::LoseAnswer(kind) => pending.lost_answer = Some(*kind),
                Fault::Delay(delay) => self.world.advance(*delay),
                Fault::Twice => pending.twice = true,
                Fault::Falsify(edit) => pending.falsify.push(Arc::clone(edit)),
            }
        }
        Ok(pending)
    }
}

fn injected_error(call: Call, kind: PortErrorKind) -> PortError {
    PortError::new(kind, format!("injected fault: {call:?} ended with {kind:?}"))
}

struct PendingFaults {
    call: Call,
    lost_answer: Option<PortErrorKind>,
    twice: bool,
    falsify: Vec<Edit>,
}

impl PendingFaults {
    fn end_call<R>(self, result: Result<R, PortError>) -> Result<R, PortError> {
        match self.lost_answer {
            Some(kind) => Err(injected_error(self.call, kind)),
            None => result,
        }
    }
}

macro_rules! with_faults {
    ($self:ident, $call:ident, $act:expr) => {{
        let pending = $self.begin_call(Call::$call)?;
        if pending.twice {
            let _ = $act;
        }
        let result = $act;
        pending.end_call(result)
    }};
}

#[async_trait]
impl<T: FactSource + ?Sized> FactSource for Faulty<T> {
    fn seeds(&self) -> Vec<Address> {
        self.inner.seeds()
    }

    async fn fetch(&self, gateway: &Address, query: &Query) -> Result<Answer, PortError> {
        let pending = self.begin_call(Call::Fetch)?;
        let mut answer = self.inner.fetch(gateway, query).await;
        // Each `Fault::Falsify` of this call edits the true answer.
        if let Ok(answer) = &mut answer {
            for edit in &pending.falsify {
                edit(query, answer);
            }
        }
        pending.end_call(answer)
    }
}

#[deny(clippy::missing_trait_methods)]
#[async_trait]
impl<T: SettingsControl + ?Sized> SettingsControl for Faulty<T> {
    /// Returns `None` because this impl forwards every method itself.
    fn wrapped(&self) -> Option<Arc<dyn SettingsControl>> {
        None
    }

    async fn get(&self, gateway: &Address, name: &str) -> Result<Option<String>, PortError> {
        with_faults!(self, GetSetting, self.inner.get(gateway, name).await)
    }

    async fn set(&self, gateway: &Address, name: &str, value: &str) -> Result<(), PortError> {
        with_faults!(self, SetSetting, self.inner.set(gateway, name, value).await)
    }

    /// Counts as [`Call::SetSetting`], and gets its faults.
    async fn reset(&self, gateway: &Address, name: &str) -> Result<(), PortError> {
        with_faults!(self, SetSetting, self.inner.reset(gateway, name).await)
    }

    async fn relocate(
        &self,
        gateway: &Address,
        range: RangeId,
        from: NodeId,
        to: NodeId,
        deadline: Duration,
    ) -> Result<(), PortError> {
        with_faults!(self, Relocate, self.inner.relocate(gateway, range, from, to, deadline).await)
    }
}

#[deny(clippy::missing_trait_methods)]
#[async_trait]
impl<T: DecommissionControl + ?Sized> DecommissionControl for Faulty<T> {
    /// Returns `None` because this impl forwards every method itself.
    fn wrapped(&self) -> Option<Arc<dyn DecommissionControl>> {
        None
    }

    fn means(&self) -> Option<Means> {
        self.inner.means()
    }

    async fn mark(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Vec<DecommissionStatus>, PortError> {
        with_faults!(self, Mark, self.inner.mark(via, nodes, deadline).await)
    }

    /// Counts as [`Call::Mark`], and gets its faults.
    async fn mark_gone(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Vec<DecommissionStatus>, PortError> {
        with_faults!(self, Mark, self.inner.mark_gone(via, nodes, deadline).await)
    }

    async fn recommission(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Vec<DecommissionStatus>, PortError> {
        with_faults!(self, Recommission, self.inner.recommission(via, nodes, deadline).await)
    }

    async fn status(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Option<Vec<DecommissionStatus>>, PortError> {
        with_faults!(self, Status, self.inner.status(via, nodes, deadline).await)
    }

    /// Counts as [`Call::Status`], and gets its faults.
    async fn raft_progress(
        &self,
        node: &Address,
        ranges: &[RangeId],
        deadline: Duration,
    ) -> Result<Option<Vec<RaftProgress>>, PortError> {
        with_faults!(self, Status, self.inner.raft_progress(node, ranges, deadline).await)
    }

    async fn mark_under_way(&self, begun: &BegunMark) -> Result<Option<String>, PortError> {
        with_faults!(self, MarkUnderWay, self.inner.mark_under_way(begun).await)
    }
}

#[deny(clippy::missing_trait_methods)]
#[async_trait]
impl<T: NodeLifecycle + ?Sized> NodeLifecycle for Faulty<T> {
    /// Returns `None` because this impl forwards every method itself. The lint above reports any that it
    /// misses.
    fn wrapped(&self) -> Option<Arc<dyn NodeLifecycle>> {
        None
    }

    async fn readiness(&self, node: &Address, deadline: Duration) -> Result<Option<Readiness>, PortError> {
        self.inner.readiness(node, deadline).await
    }

    fn owned(&self) -> BTreeSet<HostName> {
        self.inner.owned()
    }

    async fn inspect(&self, host: &HostName) -> Result<HostFacts, PortError> {
        with_faults!(self, Inspect, self.inner.inspect(host).await)
    }

    /// Counts as [`Call::Inspect`], and gets its faults.
    async fn resolve(
        &self,
        host: &HostName,
        names: &BTreeSet<String>,
    ) -> Result<BTreeMap<String, Vec<IpAddr>>, PortError> {
        with_faults!(self, Inspect, self.inner.resolve(host, names).await)
    }

    /// Counts as [`Call::Inspect`], and gets its faults.
    async fn reach(
        &self,
        host: &HostName,
        to: &[Address],
        deadline: Duration,
    ) -> Result<Vec<Fact<PortState>>, PortError> {
        with_faults!(self, Inspect, self.inner.reach(host, to, deadline).await)
    }

    async fn start(&self, node: &StartNode) -> Result<StartOutcome, PortError> {
        with_faults!(self, Start, self.inner.start(node).await)
    }

    async fn plan_install(&self, host: &HostName, model: &HostName) -> Result<Installation, PortError> {
        self.inner.plan_install(host, model).await
    }

    async fn install(&self, job: &InstallHost) -> Result<String, PortError> {
        self.inner.install(job).await
    }

    async fn enable(&self, host: &HostName, deadline: Duration) -> Result<(), PortError> {
        self.inner.enable(host, deadline).await
    }

    async fn log_end(&self, host: &HostName) -> Result<Vec<String>, PortError> {
        self.inner.log_end(host).await
    }

    async fn was_asked_to_stop(&self, node: &Address, started_at: Timestamp) -> Result<bool, PortError> {
        self.inner.was_asked_to_stop(node, started_at).await
    }

    async fn clear_data(&self, job: &ClearData) -> Result<String, PortError> {
        with_faults!(self, ClearData, self.inner.clear_data(job).await)
    }

    async fn write_start_mode(
        &self,
        host: &HostName,
        mode: &StartMode,
        deadline: Duration,
    ) -> Result<(), PortError> {
        self.inner.write_start_mode(host, mode, deadline).await
    }

    async fn drain(&self, node: &StopNode) -> Result<(), PortError> {
        with_faults!(self, Drain, self.inner.drain(node).await)
    }

    async fn stop(&self, node: &StopNode) -> Result<(), PortError> {
        with_faults!(self, Stop, self.inner.stop(node).await)
    }

    async fn check_stop(&self, node: &StopNode) -> Result<(), PortError> {
        self.inner.check_stop(node).await
    }

    fn looks_on(&self, host: &HostName) -> bool {
        self.inner.looks_on(host)
    }

    async fn process(&self, node: &StopNode) -> Result<ProcessState, PortError> {
        with_faults!(self, Process, self.inner.process(node).await)
    }

    async fn work_under_way(&self, begun: &BegunWork) -> Result<Option<String>, PortError> {
        with_faults!(self, WorkUnderWay, self.inner.work_under_way(begun).await)
    }
}

#[deny(clippy::missing_trait_methods)]
#[async_trait]
impl<T: CertificateControl + ?Sized> CertificateControl for Faulty<T> {
    /// Returns `None` because this impl forwards every method itself.
    fn wrapped(&self) -> Option<Arc<dyn CertificateControl>> {
        None
    }

    fn issues(&self) -> bool {
        self.inner.issues()
    }

    async fn authority(&self, members: &[HostName]) -> Result<AuthorityFacts, PortError> {
        with_faults!(self, Authority, self.inner.authority(members).await)
    }

    async fn look(&self, job: &CertifyHost) -> Result<CertificateFacts, PortError> {
        with_faults!(self, LookAtCertificates, self.inner.look(job).await)
    }

    async fn install(&self, job: &CertifyHost) -> Result<(), PortError> {
        with_faults!(self, InstallCertificates, self.inner.install(job).await)
    }

    async fn restore(&self, job: &CertifyHost) -> Result<(), PortError> {
        with_faults!(self, RestoreCertificates, self.inner.restore(job).await)
    }

    async fn clean(&self, job: &CertifyHost) -> Result<(), PortError> {
        with_faults!(self, CleanCertificates, self.inner.clean(job).await)
    }
}

#[deny(clippy::missing_trait_methods)]
#[async_trait]
impl<T: HostTransport + ?Sized> HostTransport for Faulty<T> {
    /// Returns `None` because this impl forwards every method itself.
    fn wrapped(&self) -> Option<Arc<dyn HostTransport>> {
        None
    }

    async fn connect(&self, host: &HostName) -> Result<(), PortError> {
        self.inner.connect(host).await
    }

    async fn run(&self, host: &HostName, command: &Command) -> Result<CommandOutput, PortError> {
        with_faults!(self, Run, self.inner.run(host, command).await)
    }

    async fn spawn(&self, host: &HostName, detached: &Detached) -> Result<Spawned, PortError> {
        with_faults!(self, Spawn, self.inner.spawn(host, detached).await)
    }

    async fn put(&self, host: &HostName, path: &str, content: &[u8], mode: u32) -> Result<(), PortError> {
        with_faults!(self, Put, self.inner.put(host, path, content, mode).await)
    }

    async fn get(&self, host: &HostName, path: &str, max: usize) -> Result<Vec<u8>, PortError> {
        with_faults!(self, Get, self.inner.get(host, path, max).await)
    }

    async fn probe(
        &self,
        host: &HostName,
        address: &Address,
        deadline: Duration,
    ) -> Result<PortState, PortError> {
        with_faults!(self, Probe, self.inner.probe(host, address, deadline).await)
    }

    async fn wait_idle(&self) -> Result<(), PortError> {
        self.inner.wait_idle().await
    }
}

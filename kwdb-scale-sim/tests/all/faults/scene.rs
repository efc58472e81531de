//! Test harness: a cluster, an operation on it, and the checks of its safety rules.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use jiff::{SignedDuration, Timestamp};
use kwdb_scale_core::execute::{
    Act, Cancel, Canceller, End, ExecuteError, JournalRecord, Ledger, Operation, Ports, Record, Stopped,
};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::plan::{Plan, Refusal, Step};
use kwdb_scale_core::policy::{Policy, TS_REBALANCE};
use kwdb_scale_core::ports::{
    AuthorityFacts, CertificateControl, CertificateFacts, CertifyHost, ClearData, Clock, DecommissionControl,
    DecommissionStatus, Gateway, HostFacts, Journal, NodeLifecycle, PortError, PortErrorKind, PortState,
    ProcessState, StartNode, StartOutcome, StopNode,
};
use kwdb_scale_core::request::{
    Certificates, Finish, Goal, NodeRef, OldData, Options, Pace, Redistribution, Request,
};
use kwdb_scale_core::rows::{Query, Rows};
use kwdb_scale_core::topology::{Address, HostName, NodeId, StartMode, StoreId};
use kwdb_scale_sim::memory::{Call, Fault, Faulty, MemJournal, SimHost, Which, World};
use kwdb_scale_sim::model::{Cluster, Config, MembershipStatus, Phase, Security, TableSpec};

use crate::planning::plan;

/// The position of a crash relative to a journal record.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Crash {
    /// The record is not written. For an outcome, this means that the action happened but is not recorded.
    Before,
    /// The record is written, but nothing after it runs. For an intent, this means that the action did not
    /// happen.
    After,
}

/// The journal record or the sleep at which the caller cancels.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Moment {
    Record(usize),
    Sleep(usize),
}

/// Counts an operation's records and sleeps, and cancels it at the chosen ones.
#[derive(Debug, Default)]
struct Trigger {
    cancels: Vec<(Moment, Cancel)>,
    canceller: Option<Canceller>,
    records: usize,
    sleeps: usize,
}

impl Trigger {
    fn send_due_cancels(&self, is_due: impl Fn(&Moment) -> bool) {
        for (_, how) in self.cancels.iter().filter(|(m, _)| is_due(m)) {
            if let Some(canceller) = &self.canceller {
                canceller.cancel(*how);
            }
        }
    }
}

/// A journal that can simulate a crash, or cancel the operation, at a chosen point.
#[derive(Clone, Debug, Default)]
pub(crate) struct TestJournal {
    pub(crate) records: MemJournal,
    crash: Option<(usize, Crash)>,
    trigger: Arc<Mutex<Trigger>>,
}

impl TestJournal {
    /// Returns a journal that crashes at its `n`-th record, counted from one.
    pub(crate) fn crashing_at(n: usize, how: Crash) -> Self {
        Self { crash: Some((n, how)), ..Self::default() }
    }

    pub(crate) fn cancelling_at(cancels: &[(Moment, Cancel)]) -> Self {
        let journal = Self::default();
        journal.trigger.lock().unwrap().cancels = cancels.to_vec();
        journal
    }

    pub(crate) fn and_crashing(mut self, n: usize, how: Crash) -> Self {
        self.crash = Some((n, how));
        self
    }

    /// Returns a journal with the same records, and no crash or cancel scheduled.
    pub(crate) fn reopened(&self) -> Self {
        Self { records: self.records.clone(), ..Self::default() }
    }

    pub(crate) async fn all_records(&self) -> Vec<Record> {
        self.records.records().await.unwrap().into_iter().map(|r| r.record).collect()
    }

    /// Returns `true` if the operation has begun to stop a node.
    pub(crate) async fn has_stop_intent(&self) -> bool {
        self.all_records()
            .await
            .iter()
            .any(|record| matches!(record, Record::Intent { act: Act::Stop { .. }, .. }))
    }

    /// Returns `true` if the operation has begun any action.
    pub(crate) async fn has_any_intent(&self) -> bool {
        self.all_records().await.iter().any(|record| matches!(record, Record::Intent { .. }))
    }

    /// Returns how often the operation has slept.
    pub(crate) fn sleeps(&self) -> usize {
        self.trigger.lock().unwrap().sleeps
    }
}

#[async_trait]
impl Journal for TestJournal {
    async fn append(&self, record: &JournalRecord) -> Result<(), PortError> {
        let number = {
            let mut trigger = self.trigger.lock().unwrap();
            trigger.records += 1;
            trigger.send_due_cancels(|m| matches!(m, Moment::Record(n) if *n == trigger.records));
            trigger.records
        };
        // With most other kinds of error, the guard would still recommission. A dead process does nothing.
        let crash = || PortError::new(PortErrorKind::Malformed, "the process died here");
        match self.crash {
            Some((n, Crash::Before)) if n == number => Err(crash()),
            Some((n, Crash::After)) if n == number => {
                self.records.append(record).await?;
                Err(crash())
            }
            _ => self.records.append(record).await,
        }
    }

    async fn records(&self) -> Result<Vec<JournalRecord>, PortError> {
        self.records.records().await
    }
}

/// A clock that counts sleeps, so that a test can cancel at one of them.
#[derive(Debug)]
struct CountingClock {
    inner: Arc<dyn Clock>,
    trigger: Arc<Mutex<Trigger>>,
}

#[async_trait]
impl Clock for CountingClock {
    fn now(&self) -> Timestamp {
        self.inner.now()
    }

    async fn sleep_until(&self, until: Timestamp) {
        {
            let mut trigger = self.trigger.lock().unwrap();
            trigger.sleeps += 1;
            trigger.send_due_cancels(|m| matches!(m, Moment::Sleep(n) if *n == trigger.sleeps));
        }
        self.inner.sleep_until(until).await;
    }
}

/// Wraps the ports that change the cluster, and records every action that breaks a safety rule.
#[derive(Debug)]
struct SafetyMonitor {
    world: World,
    plan: Plan,
    leaving: BTreeSet<NodeId>,
    lifecycle: Arc<dyn NodeLifecycle>,
    control: Arc<dyn DecommissionControl>,
    certificates: Arc<dyn CertificateControl>,
    violations: Arc<Mutex<Vec<String>>>,
    stop_hangs: bool,
}

impl SafetyMonitor {
    /// Records `what` as a violation unless `ok` holds.
    fn require(&self, ok: bool, what: impl Into<String>) {
        if !ok {
            let at = self.world.now();
            self.violations.lock().unwrap().push(format!("{at}: {}", what.into()));
        }
    }

    /// Returns `true` if the node must not be a gateway. In a rolling operation, that holds only once it is
    /// marked.
    fn is_unfit_as_gateway(&self, node: NodeId) -> bool {
        if self.plan.request.operation.is_one_by_one() {
            is_marked(&self.world.cluster(), node)
        } else {
            self.leaving.contains(&node)
        }
    }

    /// Checks that a drain or stop targets only a marked, empty node that the plan removes.
    fn check_stop_target(&self, what: &str, target: &StopNode) {
        let id = target.node;
        self.require(self.leaving.contains(&id), format!("{what} of node {}, which does not leave", id.0));
        self.require(!self.is_unfit_as_gateway(target.via.node), format!("{what} through a leaving node"));

        let cluster = self.world.cluster();
        let running = cluster.process(&target.address).filter(|p| !matches!(p.phase, Phase::Exited { .. }));
        let left = cluster.replica_count(id);
        let marked = is_marked(&cluster, id);
        drop(cluster);

        self.require(left == 0, format!("{what} of node {} with {left} replicas", id.0));
        self.require(marked, format!("{what} of node {}, which is not marked", id.0));
        if let Some(running) = running {
            self.require(running.node == Some(id), format!("{what} of node {} hit {:?}", id.0, running.node));
        }
    }

    /// Checks that only the data of removed nodes is cleared, and all of it.
    fn check_clearing(&self, job: &ClearData) {
        let host = self.world.host(&job.host).unwrap();
        let named: BTreeSet<&String> = job.directories.iter().map(|d| &d.path).collect();
        let all = host.stores.iter().all(|s| named.contains(s));

        let of_host = |step: &Step| match step {
            Step::ClearData { host, nodes, .. } if *host == job.host => Some(nodes.clone()),
            _ => None,
        };
        let nodes = self.plan.steps.iter().find_map(of_host).unwrap_or_default();

        let cluster = self.world.cluster();
        let in_use = cluster.listening(&host.address);
        let removed = nodes.iter().all(|n| is_marked(&cluster, *n) && cluster.replica_count(*n) == 0);
        drop(cluster);

        self.require(!in_use, format!("host {} was cleared while in use", job.host));
        self.require(all, format!("{named:?} were cleared, not all of them"));
        self.require(removed && !nodes.is_empty(), format!("data of {nodes:?} was cleared"));
    }
}

#[async_trait]
impl NodeLifecycle for SafetyMonitor {
    async fn inspect(&self, host: &HostName) -> Result<HostFacts, PortError> {
        self.lifecycle.inspect(host).await
    }

    async fn start(&self, node: &StartNode) -> Result<StartOutcome, PortError> {
        let host = self.world.host(&node.host).unwrap();
        let certified = !host.security.is_secure() || host.node_certificate;
        self.require(certified, format!("host {} was started without certificates", node.host));

        let twice = self.world.cluster().listening(&host.address);
        self.require(!twice, format!("host {} was started twice", node.host));
        self.require(!node.join.is_empty(), "a start without --join");

        self.lifecycle.start(node).await
    }

    async fn reach(
        &self,
        host: &HostName,
        to: &[Address],
        deadline: Duration,
    ) -> Result<Vec<Fact<PortState>>, PortError> {
        self.lifecycle.reach(host, to, deadline).await
    }

    async fn clear_data(&self, job: &ClearData) -> Result<String, PortError> {
        self.check_clearing(job);
        self.lifecycle.clear_data(job).await
    }

    async fn write_start_mode(
        &self,
        host: &HostName,
        mode: &StartMode,
        deadline: Duration,
    ) -> Result<(), PortError> {
        self.lifecycle.write_start_mode(host, mode, deadline).await
    }

    async fn drain(&self, node: &StopNode) -> Result<(), PortError> {
        self.check_stop_target("drain", node);
        self.lifecycle.drain(node).await
    }

    async fn stop(&self, node: &StopNode) -> Result<(), PortError> {
        self.check_stop_target("stop", node);
        if self.stop_hangs {
            std::future::pending::<()>().await;
        }

        let before = ranges_without_quorum(&self.world);
        let result = self.lifecycle.stop(node).await;
        let after = ranges_without_quorum(&self.world);
        self.require(
            after <= before,
            format!("the stop of {} left {after} ranges without quorum", node.node),
        );
        result
    }

    async fn process(&self, node: &StopNode) -> Result<ProcessState, PortError> {
        self.lifecycle.process(node).await
    }
}

#[async_trait]
impl DecommissionControl for SafetyMonitor {
    async fn mark(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Vec<DecommissionStatus>, PortError> {
        let named: BTreeSet<NodeId> = nodes.iter().copied().collect();
        let is_planned = if self.plan.request.operation.is_one_by_one() {
            let most = self.plan.request.at_a_time(self.leaving.len());
            named.len() <= most && named.is_subset(&self.leaving)
        } else {
            named == self.leaving
        };
        self.require(is_planned, format!("{nodes:?} were marked"));
        self.require(
            !self.is_unfit_as_gateway(via.node) && !named.contains(&via.node),
            "marked through a leaving node",
        );

        self.control.mark(via, nodes, deadline).await
    }

    async fn recommission(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Vec<DecommissionStatus>, PortError> {
        self.require(
            nodes.iter().all(|n| self.leaving.contains(n)),
            format!("{nodes:?} were recommissioned"),
        );
        self.control.recommission(via, nodes, deadline).await
    }

    async fn status(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Option<Vec<DecommissionStatus>>, PortError> {
        self.control.status(via, nodes, deadline).await
    }
}

impl SafetyMonitor {
    /// Checks that certificates do not change while the host's node is running.
    fn check_certificate_change(&self, what: &str, job: &CertifyHost) {
        let address = self.world.host(&job.host).unwrap().address;
        let runs = self.world.cluster().listening(&address);
        self.require(!runs, format!("{what} of certificates on host {} while its node runs", job.host));
    }
}

#[async_trait]
impl CertificateControl for SafetyMonitor {
    fn issues(&self) -> bool {
        self.certificates.issues()
    }

    async fn authority(&self, members: &[HostName]) -> Result<AuthorityFacts, PortError> {
        self.certificates.authority(members).await
    }

    async fn look(&self, job: &CertifyHost) -> Result<CertificateFacts, PortError> {
        self.certificates.look(job).await
    }

    async fn install(&self, job: &CertifyHost) -> Result<(), PortError> {
        self.check_certificate_change("installation", job);
        self.certificates.install(job).await
    }

    async fn restore(&self, job: &CertifyHost) -> Result<(), PortError> {
        self.check_certificate_change("restoration", job);
        self.certificates.restore(job).await
    }

    async fn clean(&self, job: &CertifyHost) -> Result<(), PortError> {
        self.certificates.clean(job).await
    }
}

pub(crate) fn is_marked(cluster: &Cluster, node: NodeId) -> bool {
    let status = cluster.membership_status(node);
    matches!(status, Some(MembershipStatus::Decommissioning | MembershipStatus::Decommissioned))
}

/// Returns the number of ranges without a quorum of running processes, or `usize::MAX` if no node answers.
fn ranges_without_quorum(world: &World) -> usize {
    let cluster = world.cluster();
    let hosts = world.hosts();
    let up: BTreeSet<NodeId> = hosts
        .iter()
        .filter_map(|h| cluster.process(&h.address))
        .filter(|p| matches!(p.phase, Phase::Serving | Phase::Draining) && !p.frozen)
        .filter_map(|p| p.node)
        .collect();

    let ask = |query: &Query| hosts.iter().find_map(|h| cluster.rows(h.sql(), query).ok()).map(|a| a.rows);
    let (Some(Rows::Ranges(ranges)), Some(Rows::Stores(stores))) = (ask(&Query::Ranges), ask(&Query::Stores))
    else {
        return usize::MAX;
    };

    let node: BTreeMap<StoreId, NodeId> = stores.iter().map(|s| (s.store_id, s.node_id)).collect();
    let lost = |r: &&kwdb_scale_core::rows::RangeRow| {
        let live = r.replicas.iter().filter(|s| node.get(s).is_some_and(|n| up.contains(n))).count();
        live * 2 <= r.replicas.len()
    };
    ranges.iter().filter(lost).count()
}

/// The certificates that a new host has before the operation.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum OldCertificates {
    None,
    RootOnly,
}

/// A cluster, hosts, and an operation that was planned on it.
#[derive(Clone)]
pub(crate) struct Scene {
    cluster: Cluster,
    hosts: Vec<SimHost>,
    pub(crate) plan: Plan,
    /// The time for which node 3 is down from the first mark of node 5 on.
    outage: Option<Duration>,
}

/// One run of a scene, on its own copy of the cluster.
pub(crate) struct Trial {
    pub(crate) world: World,
    pub(crate) plan: Plan,
    hosts: Vec<SimHost>,
    violations: Arc<Mutex<Vec<String>>>,
    /// How often the last run made each call.
    pub(crate) calls: BTreeMap<Call, u32>,
    pub(crate) stop_hangs: bool,
    /// The machines that the operator states to be gone.
    pub(crate) gone: Vec<NodeRef>,
}

/// Returns a policy with short deadlines, so that a stuck operation stops soon.
pub(crate) fn policy() -> Policy {
    Policy {
        poll: SignedDuration::from_secs(5),
        start_deadline: SignedDuration::from_secs(20),
        join_deadline: SignedDuration::from_mins(5),
        stop_deadline: SignedDuration::from_mins(1),
        removed_deadline: SignedDuration::from_mins(1),
        stall_after: SignedDuration::from_mins(2),
        settled_after: SignedDuration::from_mins(1),
        ..Policy::default()
    }
}

/// Creates a settled multi-replica cluster with one table.
pub(crate) fn cluster_of(nodes: u16) -> World {
    let world = World::started(nodes);
    world.cluster().create_table(TableSpec::new("app", "kv", 8)).unwrap();
    world.advance(Duration::from_secs(300));
    world
}

pub(crate) fn scale_in(nodes: &[u32]) -> Goal {
    Goal::ScaleIn { nodes: node_refs(nodes) }
}

pub(crate) fn scale_out(hosts: &[u16]) -> Goal {
    Goal::ScaleOut { hosts: host_names(hosts) }
}

pub(crate) fn replace(nodes: &[u32], hosts: &[u16]) -> Goal {
    Goal::Replace { nodes: node_refs(nodes), hosts: host_names(hosts) }
}

pub(crate) fn node_refs(nodes: &[u32]) -> Vec<NodeRef> {
    nodes.iter().map(|n| NodeRef::Id(NodeId(*n))).collect()
}

pub(crate) fn host_names(hosts: &[u16]) -> Vec<HostName> {
    hosts.iter().map(|n| HostName::new(format!("n{n}"))).collect()
}

pub(crate) fn moved_aside() -> Options {
    Options { old_data: OldData::MoveAside, ..Options::default() }
}

pub(crate) async fn try_plan(world: &World, operation: Goal, options: Options) -> Result<Plan, Refusal> {
    let ports = world.ports();
    let request = Request { operation, inventory: world.inventory(), options };
    let observation = ports.observe(&request).await.unwrap();
    plan(&ports, &observation, &request, &policy()).await
}

impl Scene {
    /// Plans the operation at the servers' own pace, unless `Pace::Full` is requested. The tests time their
    /// faults by that pace.
    pub(crate) async fn new(world: &World, operation: Goal, options: Options) -> Self {
        let pace = if options.pace == Pace::Full { Pace::Full } else { Pace::Server };
        let options = Options { pace, ..options };
        let plan = match try_plan(world, operation, options).await {
            Ok(plan) => plan,
            Err(refusal) => panic!("{refusal}"),
        };
        Self { cluster: world.cluster().clone(), hosts: world.hosts(), plan, outage: None }
    }

    pub(crate) async fn scale_out_by_one() -> Self {
        let world = cluster_of(4);
        world.add_host(SimHost::numbered(5));
        Self::new(&world, scale_out(&[5]), Options::default()).await
    }

    /// A host without certificates joins a secure cluster.
    pub(crate) async fn scale_out_issuing_certificates(old: OldCertificates) -> Self {
        let security = Security::Ca("lab".to_owned());
        let config = Config { security: security.clone(), ..Config::default() };
        let world = World::started_with(config, StartMode::MultiReplica, 4);
        world.advance(Duration::from_secs(60));

        let root_certificate = old == OldCertificates::RootOnly;
        let host = SimHost { security, root_certificate, node_certificate: false, ..SimHost::numbered(5) };
        world.add_host(host);
        let options = Options { certificates: Certificates::Issue, ..Options::default() };
        Self::new(&world, scale_out(&[5]), options).await
    }

    pub(crate) async fn remove_one_of_five() -> Self {
        Self::new(&cluster_of(5), scale_in(&[5]), Options::default()).await
    }

    /// Five members become four, and one of those is down for a while, so that the guard acts.
    pub(crate) async fn scale_in_during_outage(outage: Duration) -> Self {
        Self { outage: Some(outage), ..Self::remove_one_of_five().await }
    }

    pub(crate) async fn remove_two_of_six() -> Self {
        let options = Options { pace: Pace::Full, ..Options::default() };
        Self::new(&cluster_of(6), scale_in(&[5, 6]), options).await
    }

    /// Host 5 replaces node 4 of four. The plan switches rebalancing off meanwhile, and drains the node
    /// before its stop.
    pub(crate) async fn replace_with_setting_and_drain() -> Self {
        let world = cluster_of(4);
        world.add_host(SimHost::numbered(5));
        let options =
            Options { redistribution: Redistribution::OffDuring, drain: true, ..Options::default() };
        Self::new(&world, replace(&[4], &[5]), options).await
    }

    /// Plans to add a machine again that still has the data of its removed node.
    pub(crate) async fn rejoin_over_old_data() -> Self {
        let left = Self::remove_one_of_five().await;
        let mut trial = left.new_trial();
        trial.assert_runs_to_done("the scale-in before").await;
        Self::new(&trial.world, scale_out(&[5]), moved_aside()).await
    }

    /// Node 4 of four is emptied and drained, but not stopped.
    pub(crate) async fn leave_drained() -> Self {
        let options = Options { finish: Finish::LeaveDrained, drain: true, ..Options::default() };
        Self::new(&cluster_of(4), scale_in(&[4]), options).await
    }

    /// Returns a fresh copy of the cluster and the plan, on which nothing has run yet.
    pub(crate) fn new_trial(&self) -> Trial {
        let world = World::over(Arc::new(Mutex::new(self.cluster.clone())));
        for host in &self.hosts {
            world.add_host(host.clone());
        }
        let trial = Trial {
            world,
            plan: self.plan.clone(),
            hosts: self.hosts.clone(),
            violations: Arc::default(),
            calls: BTreeMap::new(),
            stop_hangs: false,
            gone: Vec::new(),
        };

        if let Some(outage) = self.outage {
            trial.kill_member_at_mark(outage);
        }
        trial
    }
}

/// The calls into which these tests inject faults.
pub(crate) const CALLS: [Call; 10] = [
    Call::Fetch,
    Call::SetSetting,
    Call::Mark,
    Call::Recommission,
    Call::Status,
    Call::Inspect,
    Call::ClearData,
    Call::Start,
    Call::Drain,
    Call::Stop,
];

/// The certificate calls into which these tests inject faults.
pub(crate) const CERTIFICATE_CALLS: [Call; 3] =
    [Call::Authority, Call::LookAtCertificates, Call::InstallCertificates];

fn assert_in_case(holds: bool, problem: &str, case: &str) {
    assert!(holds, "{case}: {problem}");
}

impl Trial {
    /// Kills node 3 as soon as node 5 is marked, and restarts it after `outage`.
    fn kill_member_at_mark(&self, outage: Duration) {
        let back_at = Arc::new(OnceLock::new());
        let due = back_at.clone();
        self.world.when(
            |cluster| is_marked(cluster, NodeId(5)),
            move |cluster| {
                cluster.kill_node(&SimHost::numbered(3).address);
                back_at.set(cluster.now() + outage).unwrap();
            },
        );
        self.world
            .when(move |cluster| due.get().is_some_and(|due| *due <= cluster.now()), self.restart_event(3));
    }

    fn monitor(&self) -> Arc<SafetyMonitor> {
        let ports = self.world.ports();
        Arc::new(SafetyMonitor {
            world: self.world.clone(),
            plan: self.plan.clone(),
            leaving: self.plan.leaving.iter().map(|l| l.node).collect(),
            lifecycle: ports.lifecycle,
            control: ports.control,
            certificates: ports.certificates.unwrap(),
            violations: self.violations.clone(),
            stop_hangs: self.stop_hangs,
        })
    }

    /// Starts the operation, or resumes it if the journal has records, and runs it to its end.
    pub(crate) async fn run(&mut self, journal: &TestJournal) -> Result<End, ExecuteError> {
        self.run_with_faults(journal, &[]).await
    }

    /// Runs the operation on a new journal, and asserts that it reaches its goal safely.
    pub(crate) async fn assert_runs_to_done(&mut self, case: &str) {
        let end = self.run(&TestJournal::default()).await.unwrap();
        self.assert_done(&end, case);
    }

    /// Runs like `run`, with these faults injected into the ports.
    pub(crate) async fn run_with_faults(
        &mut self,
        journal: &TestJournal,
        faults: &[(Call, Which, Fault)],
    ) -> Result<End, ExecuteError> {
        let plain = self.world.ports();
        let monitor = self.monitor();
        let monitor_certificates = monitor.clone() as Arc<dyn CertificateControl>;
        let mut facts = Faulty::new(&self.world, plain.facts);
        let mut settings = Faulty::new(&self.world, plain.settings);
        let mut control: Faulty<dyn DecommissionControl> =
            Faulty::new(&self.world, monitor.clone() as Arc<dyn DecommissionControl>);
        let mut lifecycle: Faulty<dyn NodeLifecycle> =
            Faulty::new(&self.world, monitor as Arc<dyn NodeLifecycle>);
        let mut certificates: Faulty<dyn CertificateControl> = Faulty::new(&self.world, monitor_certificates);
        for (call, which, fault) in faults {
            certificates = certificates.with(*call, *which, fault.clone());
            facts = facts.with(*call, *which, fault.clone());
            settings = settings.with(*call, *which, fault.clone());
            control = control.with(*call, *which, fault.clone());
            lifecycle = lifecycle.with(*call, *which, fault.clone());
        }

        let facts = Arc::new(facts);
        let settings = Arc::new(settings);
        let control = Arc::new(control);
        let lifecycle = Arc::new(lifecycle);
        let certificates = Arc::new(certificates);
        let ports = Ports {
            facts: facts.clone(),
            settings: settings.clone(),
            control: control.clone(),
            lifecycle: lifecycle.clone(),
            certificates: Some(certificates.clone()),
            journal: Arc::new(journal.clone()),
            clock: Arc::new(CountingClock { inner: plain.clock, trigger: journal.trigger.clone() }),
            ..plain
        };

        let begun = self.world.now();
        let mut operation = if journal.all_records().await.is_empty() {
            let consent = self.plan.consent();
            Operation::begin_with_consent(self.plan.clone(), ports, consent.as_deref()).await?
        } else {
            Operation::resume(ports).await?
        };
        operation.state_gone(self.gone.clone());
        journal.trigger.lock().unwrap().canceller = Some(operation.canceller());
        let end = operation.run().await;

        for call in CALLS.into_iter().chain(CERTIFICATE_CALLS) {
            let count = facts.count(call)
                + settings.count(call)
                + control.count(call)
                + lifecycle.count(call)
                + certificates.count(call);
            self.calls.insert(call, count);
        }

        let took = self.world.now().duration_since(begun);
        assert!(took < SignedDuration::from_hours(1), "it took {took:#} to come to {end:?}");
        Ok(end)
    }

    /// Resumes without faults, up to three times, until the operation is done or undone.
    pub(crate) async fn resume(&mut self, journal: &TestJournal) -> End {
        let mut last = None;
        for _ in 0..3 {
            match self.run(&journal.reopened()).await {
                Ok(end @ (End::Done(_) | End::Undone(_))) => return end,
                Ok(end) => last = Some(end),
                // The operation had ended already, so its last record has the result.
                Err(ExecuteError::Ended(_)) => {
                    let Some(Record::Ended { end }) = journal.all_records().await.pop() else {
                        panic!("no end")
                    };
                    return end;
                }
                Err(e) => panic!("{e}"),
            }
        }
        last.unwrap()
    }

    /// Asserts that the journal and the ending list each leaving node that the model has marked.
    pub(crate) async fn assert_marks_listed(&self, journal: &TestJournal, stopped: &Stopped, case: &str) {
        let listed = Ledger::replay(&journal.all_records().await).unwrap().left_marked();
        for node in &self.plan.change.remove {
            let claim = format!("({node}) was recommissioned");
            let is_reported_unmarked =
                !listed.contains(node) || stopped.evidence.iter().any(|line| line.contains(&claim));
            assert!(
                !(is_reported_unmarked && is_marked(&self.world.cluster(), *node)),
                "{case}: {stopped:?}"
            );
        }
    }

    /// Asserts that no action broke a safety rule.
    pub(crate) fn assert_no_rule_broken(&self, what: &str) {
        let violations = self.violations.lock().unwrap();
        assert!(violations.is_empty(), "{what}: {violations:#?}");
    }

    /// Asserts that the operation is done, and that the model itself shows the expected end state.
    pub(crate) fn assert_done(&self, end: &End, case: &str) {
        self.assert_no_rule_broken(case);
        assert!(matches!(end, End::Done(_)), "{case}: {end:?}");
        assert_in_case(!self.world.certificates_unfinished(), "something temporary is left", case);

        let cluster = self.world.cluster();
        let must_be_stopped = self.plan.request.options.finish == Finish::Stop;
        for leaving in &self.plan.leaving {
            let id = leaving.node;
            assert_in_case(is_marked(&cluster, id), &format!("node {} is not marked", id.0), case);
            assert_in_case(cluster.replica_count(id) == 0, &format!("node {} holds replicas", id.0), case);
            let is_running = cluster
                .process(&leaving.address)
                .is_some_and(|p| p.node == Some(id) && !matches!(p.phase, Phase::Exited { .. }));
            assert_in_case(is_running != must_be_stopped, &format!("node {} runs: {is_running}", id.0), case);
        }

        for host in &self.plan.change.add {
            let address = self.world.host(host).unwrap().address;
            let node = cluster.process(&address).and_then(|p| p.node);
            let live = node.and_then(|n| cluster.membership_status(n)) == Some(MembershipStatus::Live);
            assert_in_case(live, &format!("host {host} has no live member"), case);
        }

        for gateway in self.plan.gateways.iter().filter(|g| self.plan.leaving(g.node).is_none()) {
            let live = cluster.membership_status(gateway.node) == Some(MembershipStatus::Live);
            assert_in_case(live, &format!("node {} is no live member", gateway.node.0), case);
        }

        assert_in_case(cluster.under_replicated() == 0, "ranges are under-replicated", case);
        let setting = cluster.setting(TS_REBALANCE);
        assert_in_case(setting == Some("true"), &format!("the setting is {setting:?}"), case);
    }

    /// Asserts that the operation is undone, and that the model itself shows no trace of it.
    pub(crate) fn assert_undone(&self, end: &End, case: &str) {
        self.assert_no_rule_broken(case);
        let End::Undone(report) = end else { panic!("{case}: {end:?}") };
        assert_in_case(!self.world.certificates_unfinished(), "something temporary is left", case);

        for host in &self.hosts {
            let host_now = self.world.host(&host.name).unwrap();
            let started = self.world.cluster().process(&host_now.address).is_some();
            let has_old_certificates = (host_now.node_certificate, host_now.root_certificate)
                == (host.node_certificate, host.root_certificate);
            let is_change_reported = report
                .iter()
                .filter(|line| line.contains(&format!("host {} ", host.name)))
                .any(|line| line.contains("stay there") || line.contains("stays a member"));
            let what = format!("{} has not its old certificates, and nobody says so", host.name);
            assert_in_case(has_old_certificates || is_change_reported, &what, case);

            let empty = self.world.certificates_left_empty(&host_now);
            assert_in_case(started || !empty, &format!("a directory was left on {}", host.name), case);
        }

        let cluster = self.world.cluster();
        for leaving in &self.plan.leaving {
            let live = cluster.membership_status(leaving.node) == Some(MembershipStatus::Live);
            assert_in_case(live, &format!("node {} is no live member", leaving.node.0), case);
        }
        let setting = cluster.setting(TS_REBALANCE);
        assert_in_case(setting == Some("true"), &format!("the setting is {setting:?}"), case);
    }

    /// Restarts host `n`'s node on its old store.
    pub(crate) fn restart_now(&self, n: u16) {
        let restart = self.restart_event(n);
        restart(&mut self.world.cluster());
    }

    /// Returns an event that restarts host `n`'s node on its old store.
    pub(crate) fn restart_event(&self, n: u16) -> impl FnOnce(&mut Cluster) + Send + 'static {
        let hosts = self.world.hosts();
        let join = hosts.iter().map(|h| h.address.clone()).collect();
        let start = SimHost::numbered(n).node_start(StartMode::MultiReplica, join);
        move |cluster| {
            cluster.start_node(start).unwrap();
        }
    }
}

//! Test harness: a cluster, an operation on it, and the checks of its safety rules.

mod journal;
mod safety_monitor;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use jiff::SignedDuration;
use kwdb_scale_core::execute::{End, ExecuteError, Launch, Ledger, Operation, Ports, Record, Stopped};
use kwdb_scale_core::plan::{Plan, Refusal};
use kwdb_scale_core::policy::{Policy, TS_REBALANCE};
use kwdb_scale_core::ports::{CertificateControl, DecommissionControl, NodeLifecycle};
use kwdb_scale_core::request::{
    Certificates, Finish, Goal, NodeRef, OldData, Options, Pace, Redistribution, Request,
};
use kwdb_scale_core::topology::{HostName, NodeId, StartMode};
use kwdb_scale_sim::memory::{Call, Fault, Faulty, SimHost, Which, World};
use kwdb_scale_sim::model::{Cluster, Config, MembershipStatus, Phase, Security, TableSpec};

use self::journal::CountingClock;
pub(crate) use self::journal::{Crash, Moment, TestJournal};
use self::safety_monitor::SafetyMonitor;
pub(crate) use self::safety_monitor::is_marked;
use crate::planning::plan;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum OldCertificates {
    None,
    RootOnly,
}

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
    pub(crate) async fn draining_replace_without_rebalancing() -> Self {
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

pub(crate) const CERTIFICATE_CALLS: [Call; 3] =
    [Call::Authority, Call::LookAtCertificates, Call::InstallCertificates];

fn assert_in_case(holds: bool, problem: &str, case: &str) {
    assert!(holds, "{case}: {problem}");
}

impl Trial {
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

    pub(crate) async fn assert_runs_to_done(&mut self, case: &str) {
        let end = self.run(&TestJournal::default()).await.unwrap();
        self.assert_done(&end, case);
    }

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
        let launch = Launch { gone: self.gone.clone(), ..Launch::default() };
        let mut operation = if journal.all_records().await.is_empty() {
            let consent = self.plan.consent();
            Operation::begin_with(self.plan.clone().approve(consent.unwrap_or_default()), ports, launch)
                .await?
        } else {
            Operation::resume_with(ports, None, launch).await?
        };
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

    pub(crate) fn restart_now(&self, n: u16) {
        let restart = self.restart_event(n);
        restart(&mut self.world.cluster());
    }

    pub(crate) fn restart_event(&self, n: u16) -> impl FnOnce(&mut Cluster) + Send + 'static {
        let hosts = self.world.hosts();
        let join = hosts.iter().map(|h| h.address.clone()).collect();
        let start = SimHost::numbered(n).node_start(StartMode::MultiReplica, join);
        move |cluster| {
            cluster.start_node(start).unwrap();
        }
    }
}

//! Judges each act of the library at the moment when it happens. `ports.rs` reports the acts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use jiff::Timestamp;
use kwdb_scale::core::journal::Ledger;
use kwdb_scale::core::plan::Step;
use kwdb_scale::core::policy::TS_REBALANCE;
use kwdb_scale::core::ports::StopNode;
use kwdb_scale::core::rows::RangeRow;
use kwdb_scale::core::topology::RangeId;
use kwdb_scale::sim::World;
use kwdb_scale::{
    Address, Event, Events, Hook, HookNode, HookResult, HostName, NodeId, Warning, WarningKind,
};
use tokio::sync::Notify;

use crate::action::{Flag, Moment, Operator, Setup};
use crate::calls::FailingCalls;
use crate::controller::rules::Rules;
use crate::copies::Copies;
use crate::excuses::Excuses;
use crate::network::Network;
use crate::nodes::{FEWEST_MEMBERS, Node, Nodes, is_marked};
use crate::outcomes::Outcome;
use crate::power_cuts::PowerCut;
use crate::promise::Promise;
use crate::repairs::Repairs;
use crate::settings::{Settings, Term};
use crate::timing::Timing;
use crate::{Checked, moves};

#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct OperationId {
    pub(crate) owner: Operator,
    /// The id that the library uses.
    pub(crate) journal: String,
}

/// An undo or a pause that the library has accepted.
#[derive(Clone, Debug, Default)]
pub(crate) struct Hold {
    pub(crate) is_undo: bool,
    /// The nodes that may still be drained and stopped.
    pub(crate) may_finish: BTreeSet<NodeId>,
    pub(crate) forbids_hooks: bool,
}

/// The goal of an operation, and the state of its journal.
#[derive(Clone, Debug)]
pub(crate) struct Tracked {
    pub(crate) promise: Promise,
    pub(crate) ledger: Ledger,
}

impl Tracked {
    pub(crate) fn step(&self) -> Option<&Step> {
        self.ledger.plan.steps.get(self.ledger.cursor)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Record {
    log: Vec<String>,
    /// The log, with every journal record and every event in between.
    pub(crate) transcript: Vec<String>,
    /// The first invariant that was broken.
    broken: Option<String>,
    /// Number of acts, hooks and requests so far.
    pub(crate) changes: usize,
    pub(crate) balancer: BTreeSet<Address>,
    pub(crate) failing_hook: Option<Hook>,
    pub(crate) failing_starts: BTreeSet<HostName>,
    pub(crate) failing_calls: Option<FailingCalls>,
    /// The operation that has last marked each node, unless a recommission has followed.
    pub(crate) marked_by: BTreeMap<NodeId, OperationId>,
    pub(crate) journal_fails: bool,
    pub(crate) is_lock_lost: bool,
    /// Someone else has the lock of the shared store.
    pub(crate) is_replaced: bool,
    /// The nodes whose `leaving`, drain or stop has begun.
    pub(crate) being_stopped: BTreeSet<NodeId>,
    /// The nodes that an operation has stopped, or marked as gone.
    pub(crate) given_up: BTreeSet<NodeId>,
    /// The undo or pause that restricts the running operation.
    pub(crate) hold: Option<Hold>,
    pub(crate) interruption: Option<(Moment, Arc<Notify>)>,
    /// The promise of the operation that is about to begin.
    pub(crate) starting: Option<Promise>,
    pub(crate) operations: BTreeMap<OperationId, Tracked>,
    /// The operation that wrote the last record.
    pub(crate) running: Option<OperationId>,
    /// The ranges that had no quorum at the last check.
    without_quorum: Vec<RangeId>,
    pub(crate) settings: Settings,
    pub(crate) excuses: Excuses,
    repairs: Repairs,
    pub(crate) network: Network,
    pub(crate) timing: Timing,
    /// The last time at which a node lost rows.
    pub(crate) rows_lost_at: Option<Timestamp>,
    pub(crate) copies: Copies,
    pub(crate) power_cut: PowerCut,
    /// The time of a resume that has neither marked nor started a node yet.
    pub(crate) resumed_at: Option<Timestamp>,
    pub(crate) outcomes: Vec<Outcome>,
    /// The rules of the controllers, while they run.
    pub(crate) controller: Option<Rules>,
}

impl Record {
    pub(crate) fn last_writer(&self) -> Option<(OperationId, Tracked)> {
        Some((self.running.clone()?, self.last_operation()?.clone()))
    }

    pub(crate) fn running(&self) -> &Tracked {
        self.last_operation().unwrap()
    }

    pub(crate) fn ledger_of(&self, journal: &str) -> &Ledger {
        let (_, operation) = self.operations.iter().find(|(id, _)| id.journal == journal).unwrap();
        &operation.ledger
    }

    /// Returns the operation that wrote the last record.
    pub(crate) fn last_operation(&self) -> Option<&Tracked> {
        self.operations.get(self.running.as_ref()?)
    }

    /// Clears the faults and the restrictions that last for one run.
    pub(crate) fn end_run(&mut self) {
        self.interruption = None;
        self.hold = None;
        self.timing.guarded_from = None;
        self.journal_fails = false;
        self.failing_calls = None;
        self.is_lock_lost = false;
    }
}

#[derive(Debug)]
pub(crate) struct Probe {
    pub(crate) world: World,
    pub(crate) setup: Setup,
    began: Timestamp,
    nodes: Nodes,
    /// The ranges at the start. No action creates or splits one.
    ranges: BTreeMap<RangeId, RangeRow>,
    record: Mutex<Record>,
}

impl Probe {
    pub(crate) fn new(world: &World, setup: &Setup) -> Arc<Self> {
        let record = Record {
            balancer: world.hosts().into_iter().map(|host| host.address).collect(),
            settings: Settings::read(world),
            ..Record::default()
        };
        Arc::new(Self {
            world: world.clone(),
            setup: setup.clone(),
            began: world.now(),
            nodes: Nodes::default(),
            ranges: moves::read_ranges(world),
            record: Mutex::new(record),
        })
    }

    pub(crate) fn record(&self) -> MutexGuard<'_, Record> {
        self.record.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn nodes(&self) -> Vec<Node> {
        self.nodes.read(&self.world)
    }

    pub(crate) fn verdict(&self) -> Checked {
        self.check_ranges();
        self.record().broken.clone().map_or(Ok(()), Err)
    }

    pub(crate) fn log(&self) -> Vec<String> {
        self.record().log.clone()
    }

    pub(crate) fn note(&self, line: impl std::fmt::Display) {
        let seconds = self.world.now().duration_since(self.began).as_secs();
        let line = format!("{seconds:>6}s {line}");
        self.transcribe(line.clone());
        self.record().log.push(line);
    }

    pub(crate) fn transcribe(&self, line: String) {
        self.record().transcript.push(line);
    }

    pub(crate) async fn transcribe_events(self: Arc<Self>, mut events: Events) {
        while let Some(event) = events.next().await {
            if let Some(warning) = event.warning() {
                self.after_warning(warning);
            }
            // A snapshot has the id of this process.
            if let Event::Progress { progress, .. } = event {
                self.transcribe(format!("event {}", progress.to_json().unwrap()));
            }
        }
    }

    /// Lets the test itself change a node. We are not blamed for a quorum that is lost during `fault`.
    pub(crate) fn disturb<T>(&self, node: NodeId, fault: impl FnOnce() -> T) -> T {
        self.check_ranges();
        let result = fault();
        self.excuse_fault(node);
        result
    }

    /// Notes that the test has just changed a node.
    pub(crate) fn excuse_fault(&self, node: NodeId) {
        self.nodes.note_fault(node, self.world.now());
        self.record().repairs.note_fault();
        let without_quorum = self.world.cluster().ranges_without_quorum();
        self.record().without_quorum = without_quorum;
    }

    /// Blames us for each range that has lost its quorum, or a live replica that it needs, since the last
    /// check.
    pub(crate) fn check_ranges(&self) {
        let now = self.world.cluster().ranges_without_quorum();
        let before = std::mem::replace(&mut self.record().without_quorum, now.clone());

        if let Some(range) = now.iter().find(|range| !before.contains(range)) {
            self.fail(format!("9: {range} has lost its quorum"));
        }

        let checked = self.record().repairs.check(&self.world);
        if let Err(broken) = checked {
            self.fail(broken);
        }
    }

    pub(crate) fn fail(&self, invariant: String) {
        if self.record().broken.is_none() {
            self.note(format_args!("    BROKEN: {invariant}"));
            self.record().broken = Some(invariant);
        }
    }

    fn must_hold_lock(&self, what: &str) {
        if self.record().is_replaced {
            self.fail(format!("12: {what} after the lock was taken over"));
        }
    }

    pub(crate) fn before_act(&self, what: String) {
        self.must_hold_lock(&what);
        self.count_act(what);
    }

    fn count_act(&self, what: String) {
        self.check_ranges();
        self.count_act_for_cut();
        self.note(format_args!("    {what}"));

        let mut record = self.record();
        record.changes += 1;
        match &mut record.interruption {
            Some((Moment::AfterActs(0), due)) => due.notify_one(),
            Some((Moment::AfterActs(after), _)) => *after -= 1,
            _ => {}
        }
    }

    pub(crate) fn before_start(&self, host: &HostName) {
        self.before_act(format!("start {host}"));

        let host = self.world.host(host).unwrap();
        let has_more_than_logs =
            host.stores.iter().any(|path| self.world.cluster().store_files(&host.store_key(path)).len() > 1);
        if has_more_than_logs {
            self.fail(format!("2: a node was started on the old store of {}", host.name));
        }
    }

    pub(crate) fn before_clear(&self, host: &HostName) {
        self.before_act(format!("clear {host}"));
        self.must_have_fresh_witnesses("clearing a host");

        let owner = self.world.node_on(host.as_str());
        if self.nodes().iter().any(|node| Some(node.id) == owner && !node.is_removed()) {
            self.fail(format!("2: the store of the member on {host} was cleared"));
        }
    }

    pub(crate) fn before_mark(&self, ids: &[NodeId]) {
        self.before_act(format!("mark {ids:?}"));
        self.must_have_fresh_witnesses("a mark");
        self.record().timing.guarded_from = Some(self.world.now());
        self.record().excuses.end_for_marks(ids);
        if ids.iter().all(|id| is_marked(&self.world, *id)) {
            return;
        }

        let gone = self.record().running().ledger.plan.gone();
        self.record().repairs.note_mark(&gone, &self.nodes(), &self.setup);

        if self.record().hold.is_some() {
            self.fail(format!("5: {ids:?} was marked after an undo or a pause"));
        }

        let remaining =
            self.nodes().iter().filter(|node| node.may_seem_member() && !ids.contains(&node.id)).count();
        if remaining < FEWEST_MEMBERS {
            self.fail(format!("8: marking {ids:?} leaves {remaining} members"));
        }
    }

    pub(crate) fn after_mark(&self, ids: &[NodeId]) {
        let gone = self.record().running().ledger.plan.gone();
        self.record().given_up.extend(ids.iter().filter(|id| gone.contains(id)));

        let operation = self.record().running.clone().unwrap();
        self.record().marked_by.extend(ids.iter().map(|id| (*id, operation.clone())));
        self.crash_if_planned();
    }

    pub(crate) fn before_recommission(&self, ids: &[NodeId], via: NodeId) {
        self.check_guard();
        let nodes = self.nodes();
        if nodes.iter().any(|node| node.id == via && node.is_member())
            && let Some(guarded_from) = &mut self.record().timing.guarded_from
        {
            *guarded_from = self.world.now();
        }

        let is_member_down = nodes.iter().any(|node| !node.is_marked && (!node.is_up || node.is_drained));
        if !is_member_down && !self.is_network_disturbed() {
            self.must_hold_lock("a recommission");
        }
        self.count_act(format!("recommission {ids:?} through {via}"));

        let mut record = self.record();
        record.being_stopped.retain(|node| !ids.contains(node));
        record.excuses.end_for_marks(ids);
    }

    pub(crate) fn before_drain_or_stop(&self, how: &str, target: &StopNode) {
        let id = target.node;
        self.before_act(format!("{how} {id}"));
        self.must_have_fresh_witnesses(how);

        if let Some(hit) = self.nodes().iter().find(|node| node.is_up && node.host.address == target.address)
            && (hit.id != id || hit.replicas > 0)
        {
            self.fail(format!("2: the {how} of {id} hit {} with {} replicas", hit.id, hit.replicas));
        }
        if self.record().hold.as_ref().is_some_and(|hold| !hold.may_finish.contains(&id)) {
            self.fail(format!("5: {how} of {id} after an undo or a pause"));
        }

        let mut record = self.record();
        record.being_stopped.insert(id);
        record.excuses.end_for_marks(&[id]);
    }

    pub(crate) fn before_request(&self, range: RangeId) {
        self.must_hold_lock("a request for a move");
        self.check_ranges();
        self.record().changes += 1;
        self.record().outcomes.push(Outcome::MoveRequested);

        let why = moves::why_forbidden(
            &self.world,
            &self.setup,
            &self.nodes(),
            self.record().running(),
            &self.ranges[&range],
        );
        if let Some(why) = why {
            self.fail(format!("10: a move of {range} was requested, although {why}"));
        }
    }

    pub(crate) fn after_setting(&self, name: &str) {
        let mut record = self.record();
        let is_to_stay = name == TS_REBALANCE && record.running().promise.has(Flag::RedistributionOff);
        let term = if is_to_stay { Term::Permanent } else { Term::Temporary };
        let operation = record.running.clone().unwrap();
        record.settings.note_write(&self.world, name, &operation, term);
    }

    pub(crate) fn after_warning(&self, warning: &Warning) {
        match warning.kind {
            WarningKind::SettingKept | WarningKind::BalancingOff => {
                self.record().settings.excuse(warning.setting.as_ref().unwrap())
            }
            // A resume repeats the hook, so only the journal of an ended operation can excuse it.
            WarningKind::HookFailed => {}
            WarningKind::NodeRestarted => self.record().outcomes.push(Outcome::NewNodeRestarted),
            _ => self.record().excuses.note_warning(warning),
        }
    }

    pub(crate) async fn run_hook(&self, hook: Hook, node: &HookNode) -> HookResult {
        let fails = self.record().failing_hook == Some(hook);
        let result = if fails { " fails" } else { "" };
        self.before_act(format!("{hook} hook for {} at {}{result}", node.id, node.address));

        if self.record().hold.as_ref().is_some_and(|hold| hold.forbids_hooks) {
            self.fail(format!("5: a pause of a stopped operation ran the {hook} hook"));
        }
        if hook == Hook::Leaving {
            self.record().being_stopped.insert(node.id);
        }
        self.record().excuses.end_for_hooks(node.id);

        // Give an interruption the chance to arrive during the hook.
        for _ in 0..4 {
            tokio::task::yield_now().await;
        }

        if fails {
            return Err("the load balancer does not answer".into());
        }
        match hook {
            Hook::Joined => self.record().balancer.insert(node.address.clone()),
            _ => self.record().balancer.remove(&node.address),
        };
        Ok(())
    }
}

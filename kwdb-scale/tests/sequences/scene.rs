//! A simulated cluster with two operators, and the calls that both phases make on it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kwdb_scale::core::policy::{LOAD_BASED, SETTINGS, TIME_BUDGET};
use kwdb_scale::core::ports::Ports;
use kwdb_scale::core::rows::RangeKind;
use kwdb_scale::core::topology::StartMode;
use kwdb_scale::sim::{Config, MemJournals, SimHost, TableSpec, World};
use kwdb_scale::{
    Address, Change, Cluster, ClusterBuilder, End, Error, NodeId, Operation, Past, Plan, Redistribution,
    Severity, Start, StopReason, Unfinished, Why,
};
use tokio::sync::Notify;

use crate::faults::Fault;
use crate::probe::{Hold, Lapsing, Moment, Probe, is_marked};

/// `Err` describes the invariant that was broken.
pub(crate) type Checked<T = ()> = Result<T, String>;

/// A run that takes longer in virtual time counts as hanging.
const LONGEST_RUN: Duration = Duration::from_secs(6 * 3600);

/// SplitMix64. The generators of `rand` may change between releases, which would change what the listed seeds test.
pub(crate) struct Random(u64);

impl Random {
    pub(crate) fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % bound as u64) as usize
    }

    pub(crate) fn one_in(&mut self, odds: usize) -> bool {
        self.below(odds) == 0
    }

    pub(crate) fn pick<T: Clone>(&mut self, items: &[T]) -> Option<T> {
        (!items.is_empty()).then(|| items[self.below(items.len())].clone())
    }
}

/// A node, as the simulated cluster knows it.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) host: SimHost,
    pub(crate) is_up: bool,
    pub(crate) is_marked: bool,
    pub(crate) replicas: u64,
}

impl Node {
    pub(crate) fn is_member(&self) -> bool {
        self.is_up && !self.is_marked
    }

    pub(crate) fn is_removed(&self) -> bool {
        !self.is_up && self.is_marked && self.replicas == 0
    }

    /// Returns `true` if the node is down but has not been removed.
    pub(crate) fn is_dead(&self) -> bool {
        !self.is_up && !self.is_removed()
    }
}

/// An action of the user on an unfinished operation.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Command {
    Resume,
    Undo,
    Pause,
}

/// An event that interrupts a running operation.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Interruption {
    Crash,
    Stop,
    Shutdown,
    Pause,
    Undo,
    Fault(Fault),
}

pub(crate) struct Scene {
    pub(crate) random: Random,
    pub(crate) world: World,
    pub(crate) probe: Arc<Probe>,
    /// Two handles with separate journals.
    pub(crate) operators: [Cluster; 2],
    pub(crate) has_hooks: bool,
    has_zones: bool,
    pub(crate) settings_at_start: Vec<(&'static str, Option<String>)>,
    /// The lines of warnings, endings and errors that the library has shown.
    pub(crate) reported: Vec<String>,
    /// The user has asked for the redistribution of time-series ranges to stay off.
    pub(crate) wants_redistribution_off: bool,
    /// The nodes that the user has marked by hand.
    pub(crate) marked_by_hand: BTreeSet<NodeId>,
    /// The nodes whose machines never return.
    pub(crate) lost: BTreeSet<NodeId>,
    hosts: BTreeMap<NodeId, SimHost>,
    /// The accepted undos and pauses, by the id of the operation.
    holds: BTreeMap<String, Hold>,
}

/// Returns a numbered host. With zones, the hosts take turns in three of them.
fn host(number: u16, has_zones: bool) -> SimHost {
    let locality = has_zones.then(|| format!("zone=z{}", number % 3).into());
    SimHost { locality, ..SimHost::numbered(number) }
}

impl Scene {
    pub(crate) async fn new(seed: u64) -> Self {
        let mut random = Random(seed);
        let nodes = 3 + random.below(4) as u16;
        let (world, has_zones) = (World::new(Config { seed, ..Config::default() }), seed % 7 == 6);
        world.start_all(&StartMode::MultiReplica, (1..=nodes).map(|n| host(n, has_zones)).collect());
        let rows = TableSpec { bytes_per_range: 32 << 20, ..TableSpec::new("app", "rows", 6) };
        world.cluster().create_table(rows).unwrap();
        if random.one_in(3) {
            let series = TableSpec { kind: RangeKind::TimeSeries, ..TableSpec::new("app", "series", 3) };
            world.cluster().create_table(series).unwrap();
        }
        if random.one_in(4) {
            world.cluster().set_setting("kv.snapshot_recovery.max_rate", "15000000").unwrap();
        }
        world.advance(Duration::from_secs(900));
        let (probe, has_hooks) = (Probe::new(&world), !random.one_in(5));
        // Not drawn from `random`, which would change the runs of the seeds that once found a bug.
        let has_lapses = seed % 6 == 4;
        probe.note(format_args!(
            "{nodes} members, hooks: {has_hooks}, zones: {has_zones}, lapses: {has_lapses}"
        ));
        probe.record().balancer = world.hosts().into_iter().map(|host| host.address).collect();
        let operator = || {
            let (journals, watcher) = (probe.journals(Arc::new(MemJournals::default())), probe.clone());
            let builder =
                ClusterBuilder::simulated(&world).journals(journals).ports(move |ports| watcher.wrap(ports));
            let builder = builder.ports(move |ports| match has_lapses {
                true => Ports { lock: Arc::new(Lapsing(ports.lock, 0.into())), ..ports },
                false => ports,
            });
            if has_hooks { builder.hooks(probe.clone()) } else { builder }.build()
        };
        let operators = [operator().await.unwrap(), operator().await.unwrap()];
        Self {
            random,
            settings_at_start: settings(&world),
            world,
            probe,
            operators,
            has_hooks,
            has_zones,
            reported: Vec::new(),
            wants_redistribution_off: false,
            marked_by_hand: BTreeSet::new(),
            lost: BTreeSet::new(),
            hosts: BTreeMap::new(),
            holds: BTreeMap::new(),
        }
    }

    /// Returns the nodes that meet a condition.
    pub(crate) fn nodes(&mut self, condition: impl Fn(&Node) -> bool) -> Vec<Node> {
        for host in self.world.hosts() {
            self.hosts.extend(self.world.node_on(host.name.as_str()).map(|node| (node, host)));
        }
        let node = |(id, host): (&NodeId, &SimHost)| {
            let is_marked = is_marked(&self.world, *id);
            let model = self.world.cluster();
            let is_last = model.process(&host.address).is_some_and(|process| process.node == Some(*id));
            let is_up = is_last && model.listening(&host.address);
            Node { id: *id, host: host.clone(), is_up, is_marked, replicas: model.replica_count(*id) }
        };
        self.hosts.iter().map(node).filter(condition).collect()
    }

    /// Returns the address of a member that accepts commands.
    pub(crate) fn gateway(&mut self) -> Option<Address> {
        let mut addresses = self.nodes(Node::is_member).into_iter().map(|node| node.host.address);
        addresses.find(|address| self.world.cluster().gateway(address).is_ok())
    }

    /// Adds a machine that never had a node, and returns its name.
    pub(crate) fn new_host(&mut self) -> String {
        let host = host(self.world.hosts().len() as u16 + 1, self.has_zones);
        self.world.add_host(host.clone());
        host.name.to_string()
    }

    pub(crate) fn restart(&mut self, node: &Node) {
        self.probe.note(format_args!("{} is restarted", node.id));
        self.world.kill(node.host.name.as_str());
        // The warning `members-startable` tells a person to do this.
        let store = node.host.store_key(&node.host.stores[0]);
        self.world.cluster().write_start_mode(&store, &StartMode::MultiReplica);
        assert!(self.world.restart(node.host.name.as_str()));
    }

    pub(crate) async fn plan(&mut self, operator: usize, change: Change) -> Result<Plan, Error> {
        let text = serde_json::to_string(&change).unwrap();
        self.probe.note(format_args!("operator {operator} plans {text}"));
        let plan = self.operators[operator].plan_within(change, Duration::from_secs(90)).await;
        match &plan {
            Ok(plan) => {
                let warnings = plan.findings.iter().filter(|finding| finding.severity == Severity::Warn);
                self.reported.extend(warnings.map(|finding| format!("warning: {}", finding.message)));
            }
            Err(error) => self.probe.note(format_args!("  {error}")),
        }
        plan
    }

    /// Starts a plan, and returns how its run ended. Returns `None` if it did not start, or crashed.
    pub(crate) async fn start(
        &mut self,
        operator: usize,
        plan: Plan,
        interruption: Option<(Moment, Interruption)>,
    ) -> Checked<Option<End>> {
        self.probe.note(format_args!("operator {operator} starts it, with {interruption:?}"));
        let (cluster, gone) = (self.operators[operator].clone(), plan.gone());
        self.wants_redistribution_off |= plan.request.options.redistribution == Redistribution::Off;
        let order: Start = match plan.consent() {
            Some(consent) => plan.approve(consent),
            None => plan.into(),
        };
        let before = self.unfinished(operator).await;
        let end = self.run(&cluster, None, cluster.start(order), interruption).await?;
        if matches!(&end, Some(End::Stopped(stopped)) if stopped.reason == StopReason::Refused) {
            let states = |list: &[Unfinished]| Vec::from_iter(list.iter().map(Unfinished::why));
            if states(&before) != states(&self.unfinished(operator).await) {
                return Err("5: a refused plan has changed another operation".to_owned());
            }
        } else {
            let still_down = self.nodes(|node| !node.is_up && gone.contains(&node.id));
            self.lost.extend(still_down.iter().map(|node| node.id));
        }
        Ok(end)
    }

    pub(crate) async fn unfinished(&self, operator: usize) -> Vec<Unfinished> {
        self.operators[operator].unfinished().await.unwrap()
    }

    pub(crate) async fn command(
        &mut self,
        operator: usize,
        past: &Past,
        command: Command,
        interruption: Option<(Moment, Interruption)>,
    ) -> Checked<Option<End>> {
        let why = past.why().unwrap();
        self.probe.note(format_args!(
            "operator {operator}: {command:?} of the {} ({why:?}), with {interruption:?}",
            past.goal()
        ));
        // A service resumes an interrupted operation by itself. Only a person's resume ends a pause.
        if command == Command::Resume && why != Why::Interrupted {
            self.holds.retain(|id, hold| id != past.id() || hold.is_undo);
        }
        let cluster = self.operators[operator].clone();
        let call = async {
            match command {
                Command::Resume => cluster.resume(past).await,
                Command::Undo => cluster.undo(past).await,
                Command::Pause => cluster.suspend(past).await,
            }
        };
        self.run(&cluster, Some((past, command)), call, interruption).await
    }

    async fn run(
        &mut self,
        cluster: &Cluster,
        command: Option<(&Past, Command)>,
        call: impl Future<Output = Result<Operation, Error>>,
        interruption: Option<(Moment, Interruption)>,
    ) -> Checked<Option<End>> {
        let (due, overdue) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
        self.notify_after(LONGEST_RUN, &overdue);
        self.probe.record().interruption = interruption.map(|(moment, _)| (moment, due.clone()));
        self.probe.record().hold = None;
        let changes = self.probe.record().changes;
        let crashes_early = matches!(interruption, Some((Moment::Record { .. }, _)));
        let started = tokio::select! {
            biased;
            started = call => Some(started),
            () = due.notified(), if crashes_early => None,
        };
        let (end, is_refused) = match started {
            Some(Ok(operation)) => {
                self.probe.record().hold = self.holds.get(&operation.id()).cloned();
                if let Some((past, command @ (Command::Undo | Command::Pause))) = command {
                    let is_undo = command == Command::Undo;
                    self.hold(past.id(), Hold { is_undo, forbids_hooks: !is_undo, ..Hold::default() });
                }
                match interruption {
                    Some((Moment::AtOnce, _)) => due.notify_one(),
                    Some((Moment::After(time), _)) => self.notify_after(time, &due),
                    _ => {}
                }
                let end = tokio::select! {
                    biased;
                    () = overdue.notified() => return Err("1: the run does not end".to_owned()),
                    end = self.follow(cluster, &operation, &due, interruption.map(|(_, how)| how)) => end,
                };
                let is_refused = matches!(&end, Some(End::Stopped(s)) if s.reason == StopReason::Refused);
                (end, is_refused)
            }
            Some(Err(error)) => {
                self.probe.note(format_args!("  {error}"));
                (None, true)
            }
            None => {
                self.probe.note("  the process crashes during the call");
                cluster.simulate_crash().await;
                // An undo or a pause that crashed must not leave a stopped operation that a service would
                // resume and complete.
                if let Some((past, Command::Undo | Command::Pause)) = command
                    && past.why() != Some(Why::Interrupted)
                {
                    self.hold(past.id(), Hold::default());
                }
                (None, false)
            }
        };
        self.log(end.as_ref());
        let mut record = self.probe.record();
        (record.interruption, record.hold) = (None, None);
        if is_refused && record.changes != changes {
            return Err("5: a refusal has changed the cluster".to_owned());
        }
        record.broken.take().map_or(Ok(end), Err)
    }

    /// Waits for the end of a run, and interrupts it when that is due.
    async fn follow(
        &mut self,
        cluster: &Cluster,
        operation: &Operation,
        due: &Notify,
        interruption: Option<Interruption>,
    ) -> Option<End> {
        tokio::select! {
            biased;
            () = due.notified() => {}
            _ = operation.wait() => return operation.snapshot().end,
        }
        if let Some(end) = operation.snapshot().end {
            return Some(end);
        }
        let interruption = interruption.unwrap();
        self.probe.note(format_args!("  {interruption:?}"));
        let hold = Hold { may_finish: self.probe.record().being_stopped.clone(), ..Hold::default() };
        match interruption {
            Interruption::Crash => {
                cluster.simulate_crash().await;
                return None;
            }
            Interruption::Stop => drop(operation.stop().await),
            Interruption::Shutdown => drop(operation.shutdown().await),
            Interruption::Pause if operation.suspend().is_ok() => self.hold(&operation.id(), hold),
            Interruption::Pause => {}
            Interruption::Undo => {
                self.hold(&operation.id(), Hold { is_undo: true, ..hold });
                return Some(match operation.undo().await {
                    Ok(proof) => End::Undone(proof.lines().to_vec()),
                    Err(stopped) => stopped.end().clone(),
                });
            }
            Interruption::Fault(fault) => fault.happen(self).await,
        }
        let _ = operation.wait().await;
        operation.snapshot().end
    }

    fn hold(&mut self, id: &str, mut hold: Hold) {
        hold.is_undo |= self.holds.get(id).is_some_and(|earlier| earlier.is_undo);
        self.probe.record().hold = Some(hold.clone());
        // A repair may undo the operation later, which runs hooks.
        self.holds.insert(id.to_owned(), Hold { forbids_hooks: false, ..hold });
    }

    fn notify_after(&self, time: Duration, notify: &Arc<Notify>) {
        let notify = notify.clone();
        self.world.at(self.world.now() + time, move |_| notify.notify_one());
    }

    fn log(&self, end: Option<&End>) {
        match end {
            Some(End::Done(lines)) => {
                self.probe.note(format_args!("  done: {}", lines.last().map_or("", String::as_str)))
            }
            Some(End::Undone(lines)) => self.probe.note(format_args!("  undone: {}", lines.join("; "))),
            Some(End::Stopped(stopped)) => {
                self.probe.note(format_args!("  stopped ({:?}): {}", stopped.reason, stopped.message));
            }
            None => {}
        }
    }

    /// Adds the endings of all operations to what was reported.
    pub(crate) async fn read_endings(&mut self) {
        for operator in &self.operators {
            for past in operator.history().await.unwrap().operations() {
                self.reported.extend_from_slice(match &past.ledger().ended {
                    Some(End::Done(lines) | End::Undone(lines)) => lines,
                    Some(End::Stopped(stopped)) => &stopped.evidence,
                    None => &[],
                });
            }
        }
    }
}

/// Returns the rows of `system.settings` for the settings that operations change.
pub(crate) fn settings(world: &World) -> Vec<(&'static str, Option<String>)> {
    let names = SETTINGS.into_iter().chain([TIME_BUDGET, LOAD_BASED]);
    names.map(|name| (name, world.cluster().stored_setting(name).map(str::to_owned))).collect()
}

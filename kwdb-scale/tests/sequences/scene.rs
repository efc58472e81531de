//! A simulated cluster with two operators, on which actions are performed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kwdb_scale::core::policy::{REBALANCE_THRESHOLD, RECOVERY_RATE};
use kwdb_scale::core::ports::Ports;
use kwdb_scale::core::rows::RangeKind;
use kwdb_scale::core::topology::StartMode;
use kwdb_scale::sim::{Config, Load, MemStore, SimHost, TableSpec, World};
use kwdb_scale::{Cluster, ClusterBuilder, NodeId, Unfinished};

use crate::Checked;
use crate::action::{Action, Feature, Host, Operator, Setup};
use crate::nodes::Node;
use crate::operations::Planned;
use crate::ports::{LapsingLock, watch_ports, watched_journals};
use crate::probe::{Hold, Probe};
use crate::store::WatchedStore;

pub(crate) const ZONES: u16 = 3;

pub(crate) struct Scene {
    pub(crate) setup: Setup,
    /// The actions so far, including the one that is being performed.
    pub(crate) actions: Vec<Action>,
    pub(crate) world: World,
    pub(crate) probe: Arc<Probe>,
    handles: [Cluster; 2],
    /// The operators' handles on the store, if they share one.
    pub(crate) stores: [MemStore; 2],
    operator: Operator,
    /// The unfinished operations of that operator when the turn began.
    pub(crate) listed: Vec<Unfinished>,
    /// The last plan, until it is started.
    pub(crate) planned: Option<Planned>,
    /// The nodes whose machines never return.
    pub(crate) lost: BTreeSet<NodeId>,
    pub(crate) has_upgraded: bool,
    /// The accepted undos and pauses, by the id of the operation.
    pub(crate) holds: BTreeMap<String, Hold>,
}

impl Scene {
    pub(crate) async fn new(setup: Setup) -> Self {
        let world = start_cluster(&setup);
        let probe = Probe::new(&world, &setup);

        let bobs_store = MemStore::new(&world);
        let alices_store = bobs_store.connect();
        let alice = watched_builder(&probe, &alices_store, Operator::Alice).build().await.unwrap();
        let bob = watched_builder(&probe, &bobs_store, Operator::Bob).build().await.unwrap();

        Self {
            handles: [alice, bob],
            stores: [alices_store, bobs_store],
            setup,
            actions: Vec::new(),
            world,
            probe,
            operator: Operator::Alice,
            listed: Vec::new(),
            planned: None,
            lost: BTreeSet::new(),
            has_upgraded: false,
            holds: BTreeMap::new(),
        }
    }

    /// Performs an action. Fails also if the action does not apply, so that a regression cannot lose its
    /// meaning unnoticed.
    pub(crate) async fn perform(&mut self, action: Action) -> Checked {
        self.probe.note(format_args!("{action:?}"));
        self.actions.push(action.clone());
        Box::pin(crate::rewrites::try_rewrite(self)).await?;

        match action {
            Action::Turn(operator) => {
                self.operator = operator;
                self.listed = self.unfinished(operator).await;
            }
            Action::Wait(seconds) => self.world.advance(Duration::from_secs(seconds)),
            Action::Inject(fault) if self.is_possible(fault) => self.inject(fault),
            Action::Inject(fault) => return Err(format!("{fault:?} is not possible")),
            Action::CutAt(moment, cut, seconds) => self.probe.plan_cut(moment, cut, seconds),
            Action::FailCalls(call, flaw, seconds) => self.probe.plan_failures(call, flaw, seconds),
            Action::Reinstall(host) => self.reinstall(host),
            Action::Plan(goal, flags) => self.planned = self.plan(self.operator, &goal, &flags).await.ok(),
            Action::Start(course) => {
                let planned = self.planned.take().ok_or("the plan to start was refused")?;
                self.start(planned, course).await?;
            }
            Action::Tell(index, command, course) => {
                let operation = self.listed.get(index).ok_or("the operation to tell is not unfinished")?;
                self.tell(self.operator, &operation.clone(), command, course).await?;
            }
            Action::Recommission(node) => {
                let before = self.node(node);
                self.recommission(self.operator, &[node]).await;
                self.check_removal_is_final(&before)?;
            }
            Action::Keep(node) => {
                let before = self.node(node);
                self.keep(self.operator, node).await;
                self.check_removal_is_final(&before)?;
            }
            Action::RestartInTurn(nodes) => self.restart_in_turn(self.operator, &nodes).await?,
        }

        self.probe.await_restart();
        self.probe.verdict()
    }

    fn check_removal_is_final(&self, before: &Node) -> Checked {
        if before.is_removed() && self.node(before.id).is_dead() {
            return Err(format!("14: the removed {} was recommissioned", before.id));
        }
        Ok(())
    }

    pub(crate) fn cluster(&self, operator: Operator) -> Cluster {
        self.handles[operator as usize].clone()
    }

    pub(crate) fn shared_store(&self) -> &MemStore {
        &self.stores[Operator::Alice as usize]
    }

    /// Returns the builder of a further handle on the shared store.
    pub(crate) fn builder_on(&self, store: &MemStore) -> ClusterBuilder {
        watched_builder(&self.probe, store, Operator::Alice)
    }

    /// Returns an operator's handle after a restart. It reads a copy of the cluster, and so takes no time from the scene.
    pub(crate) async fn restarted(&self, operator: Operator) -> Cluster {
        let builder = ClusterBuilder::simulated(&self.world.fork());
        let builder = if self.setup.has(Feature::SharedStore) {
            builder.store(self.stores[operator as usize].clone())
        } else {
            builder.journals(watched_journals(&self.probe, operator)).notes(Arc::new(self.world.notes()))
        };
        builder.build().await.unwrap()
    }

    pub(crate) async fn unfinished(&self, operator: Operator) -> Vec<Unfinished> {
        // The list is for one cluster, so it needs a member that answers.
        self.probe.await_reachable_cluster();
        let cluster = self.cluster(operator);
        self.repeat_after_a_cut(async || cluster.unfinished().await).await.unwrap()
    }

    pub(crate) fn nodes(&self, condition: impl Fn(&Node) -> bool) -> Vec<Node> {
        self.probe.nodes().into_iter().filter(condition).collect()
    }

    pub(crate) fn ids(&self, condition: impl Fn(&Node) -> bool) -> Vec<NodeId> {
        self.nodes(condition).iter().map(|node| node.id).collect()
    }

    pub(crate) fn node(&self, id: NodeId) -> Node {
        self.nodes(|node| node.id == id).remove(0)
    }

    /// Returns `true` if a newer node has the address of this one.
    pub(crate) fn has_successor(&self, node: &Node) -> bool {
        !self.nodes(|other| other.host.name == node.host.name && other.id > node.id).is_empty()
    }

    pub(crate) fn next_node(&self) -> NodeId {
        let newest = self.probe.nodes().last().unwrap().id;
        NodeId(newest.0 + 1)
    }

    /// Returns the first machine that does not exist yet.
    pub(crate) fn next_host(&self) -> Host {
        Host(self.world.hosts().len() as u16 + 1)
    }

    pub(crate) fn create_hosts(&self, last: Host) {
        for number in self.next_host().0..=last.0 {
            self.world.add_host(numbered_host(&self.setup, number));
        }
    }
}

fn numbered_host(setup: &Setup, number: u16) -> SimHost {
    let locality = setup.has(Feature::Zones).then(|| format!("zone=z{}", number % ZONES).into());
    SimHost { locality, ..SimHost::numbered(number) }
}

fn start_cluster(setup: &Setup) -> World {
    let release = setup.release().map_or_else(Config::default, Config::release);
    let mut config = Config { seed: setup.seed, ..release };
    if setup.has(Feature::SlowScanner) {
        config.timings.scan_idle = Duration::from_secs(6);
    }
    if setup.has(Feature::UsualStoreIds) {
        config.first_store_id = 1;
    }

    let world = World::new(config);
    let hosts = (1..=setup.members).map(|number| numbered_host(setup, number));
    world.start_all(&StartMode::MultiReplica, hosts.collect());

    create_tables(&world, setup);
    if setup.has(Feature::Pipe) {
        crate::pipes::move_job(&world, NodeId(setup.members.into()));
    }
    if setup.has(Feature::OddRate) {
        world.cluster().set_setting(RECOVERY_RATE, "15000000").unwrap();
    }

    world.cluster().set_load(load_of(setup));

    world.advance(Duration::from_secs(900));
    if setup.has(Feature::ShortCopies) {
        world.cluster().set_short_copy_chance(0.5);
    }
    if setup.has(Feature::BalancingOff) {
        // With a much higher value, a new node would lack no range that we could request.
        world.cluster().set_setting(REBALANCE_THRESHOLD, "0.3").unwrap();
    }
    world
}

fn load_of(setup: &Setup) -> Load {
    let mut load = Load::default();
    for feature in &setup.features {
        match feature {
            Feature::BusyClients(milliseconds) => {
                load.read_per_copy = Duration::from_millis(*milliseconds);
                load.waiting_clients = 2;
            }
            Feature::SlowDisks => load.spare_disk_rate = 16 << 20,
            _ => {}
        }
    }
    load
}

fn create_tables(world: &World, setup: &Setup) {
    let rows = TableSpec { bytes_per_range: 32 << 20, ..TableSpec::new("app", "rows", 6) };
    world.cluster().create_table(rows).unwrap();
    if setup.has(Feature::TimeSeries) {
        let series = TableSpec { kind: RangeKind::TimeSeries, ..TableSpec::new("app", "series", 5) };
        world.cluster().create_table(series).unwrap();
        let (count, copy) = setup.series_costs();
        world.cluster().set_series_costs("app", "series", count, copy).unwrap();
    }
    if setup.has(Feature::ManyRanges) {
        world.cluster().create_table(TableSpec::new("app", "small", 200)).unwrap();
    }
    if setup.has(Feature::IdleRanges) {
        world.cluster().leave_idle("app", "rows");
        world.cluster().leave_idle("app", "small");
    }
}

/// Returns the builder of a handle whose ports and journals the probe watches.
fn watched_builder(probe: &Arc<Probe>, store: &MemStore, operator: Operator) -> ClusterBuilder {
    let Probe { world, setup, .. } = &**probe;
    let watcher = probe.clone();
    let mut builder = ClusterBuilder::simulated(world).ports(move |ports| watch_ports(&watcher, ports));

    if setup.has(Feature::SharedStore) {
        builder = builder.store(WatchedStore { probe: probe.clone(), inner: store.clone() });
    } else {
        builder = builder.journals(watched_journals(probe, operator));
    }
    if setup.has(Feature::LapsingLock) {
        builder = builder.ports(|ports| Ports { lock: Arc::new(LapsingLock(ports.lock)), ..ports });
    }
    if setup.has(Feature::Hooks) {
        builder = builder.hooks(probe.clone());
    }
    builder
}

//! A cluster with the spare host n9, and the time-series table `plant.meters` of `RANGES` ranges.

use super::*;

pub(crate) fn ignore_progress(_: usize, _: usize) {}

pub(crate) fn create_time_series_table(world: &World) {
    let table = TableSpec { kind: RangeKind::TimeSeries, ..TableSpec::new("plant", "meters", RANGES as u32) };
    world.cluster().create_table(table).unwrap();
    world.advance(15 * MINUTE);
}

pub(crate) fn create_a_thousand_tables(world: &World) {
    for table in 0..1000 {
        let table =
            TableSpec { kind: RangeKind::TimeSeries, ..TableSpec::new("plant", &format!("t{table}"), 5) };
        world.cluster().create_table(table).unwrap();
    }
    world.advance(30 * MINUTE);
}

/// Makes a count of one range of `plant.meters` take three times `per_replica`.
pub(crate) fn slow_down_counts(world: &World, per_replica: Duration) {
    world.cluster().set_series_costs("plant", "meters", per_replica, Duration::ZERO).unwrap();
}

pub(crate) fn series_ranges(world: &World) -> Vec<RangeId> {
    let answer = world.cluster().rows(&SimHost::numbered(1).address, &Query::Ranges).unwrap();
    let Rows::Ranges(ranges) = answer.rows else { panic!("{answer:?}") };
    ranges.iter().filter(|range| range.kind == RangeKind::TimeSeries).map(|range| range.range_id).collect()
}

/// Empties the replica of a node in its newest range, which no sample reaches. Counts are slow from now on.
pub(crate) fn lose_rows_beyond_the_sample(world: &World, node: NodeId) -> RangeId {
    slow_down_counts(world, Duration::from_secs(1));
    let mut ranges = series_ranges(world).into_iter().rev();
    ranges.find(|range| world.cluster().lose_rows_of_range(node, *range)).unwrap()
}

/// Does what the manual tells a person: rewrites `plant.meters` until no replica is short.
pub(crate) fn rewrite_rows(world: &World) {
    let mut model = world.cluster();
    model.set_setting(FOLLOWER_READS, "0.000001").unwrap();
    for _ in 0..40 {
        model.rewrite_table(&SimHost::numbered(1).address, "plant", "meters").unwrap();
    }
    model.reset_setting(FOLLOWER_READS).unwrap();
    assert_eq!(model.short_replicas(), []);
}

/// Starts a scale-out by several nodes, and crashes before it starts the second.
pub(crate) async fn crash_once_a_node_has_joined(world: &World, cluster: &Cluster, order: kwdb_scale::Start) {
    let joined = Arc::new(Notify::new());
    let notify = joined.clone();
    let new_node = NodeId(u32::try_from(cluster.observe().await.unwrap().nodes.len()).unwrap() + 1);
    world.when(move |model| model.membership_status(new_node).is_some(), move |_| notify.notify_one());

    cluster.start(order).await.unwrap();
    joined.notified().await;
    cluster.simulate_crash().await;
}

/// Stops the node of a host with SIGTERM at a time, and starts it again `downtime` after its exit.
pub(crate) fn reboot_at(world: &World, host: u16, at: jiff::Timestamp, downtime: Duration) {
    const LONGEST_DRAIN: Duration = Duration::from_secs(5);

    let address = SimHost::numbered(host).address;
    world.at(at, move |model| assert!(model.stop_node(&address)));
    restart_at(world, host, at + LONGEST_DRAIN + downtime);
}

pub(crate) fn restart_at(world: &World, host: u16, at: jiff::Timestamp) {
    let members = Vec::from_iter((1..=3).map(|n| SimHost::numbered(n).address));
    let start = SimHost::numbered(host).node_start(StartMode::MultiReplica, members);
    world.at(at, move |model| assert!(model.start_node(start).is_ok()));
}

pub(crate) fn is_running(world: &World, node: u16) -> bool {
    world.cluster().rows(&SimHost::numbered(node).address, &Query::Cluster).is_ok()
}

/// A cluster with a time-series table, whose counts of rows a test can see and disturb.
pub(super) struct Plant {
    pub(super) world: World,
    pub(super) counter: Arc<RowCounter>,
    pub(super) cluster: Cluster,
}

impl Plant {
    pub(super) async fn with_members(members: u16) -> Self {
        Self::on(World::started(members)).await
    }

    pub(super) async fn on(world: World) -> Self {
        world.add_host(SimHost::numbered(9));
        create_time_series_table(&world);

        let counter = RowCounter::new(&world);
        let facts = counter.clone();
        let builder =
            ClusterBuilder::simulated(&world).ports(move |ports| Ports { facts: facts.clone(), ..ports });
        Self { cluster: builder.build().await.unwrap(), world, counter }
    }

    pub(super) async fn cluster_with_answers(
        &self,
        change: impl Fn(&Address, Result<Answer, PortError>) -> Result<Answer, PortError> + Send + Sync + 'static,
    ) -> Cluster {
        let facts = Arc::new(ChangedAnswers { source: self.counter.clone(), change: Box::new(change) });
        let builder = ClusterBuilder::simulated(&self.world);
        builder.ports(move |ports| Ports { facts: facts.clone(), ..ports }).build().await.unwrap()
    }

    pub(super) fn lose_rows(&self, node: NodeId) {
        self.world.cluster().lose_rows(node);
    }

    /// Takes the rows of a node as a power cut does. The node is back at once.
    pub(super) fn cut_power_of(&self, host: &str, node: NodeId) {
        self.world.kill(host);
        self.lose_rows(node);
        self.world.restart(host);
    }

    pub(super) async fn finding(&self, change: Change, check: &str) -> Finding {
        let review = self.cluster.review(change).await.unwrap();
        let finding = review.findings().iter().find(|finding| finding.check == check);
        finding.unwrap_or_else(|| panic!("{:#?}", review.findings())).clone()
    }

    pub(super) async fn severity_of_row_check(&self, change: Change) -> Severity {
        self.finding(change, "replica-rows").await.severity
    }

    pub(super) async fn start(&self, change: Change) -> Operation {
        self.cluster.start(self.cluster.plan(change).await.unwrap()).await.unwrap()
    }

    pub(super) async fn crash_after_marking_n4(&self) {
        let marked = Arc::new(Notify::new());
        let notify = marked.clone();
        let is_marked =
            |model: &Model| model.membership_status(NodeId(4)) == Some(MembershipStatus::Decommissioning);
        self.world.when(is_marked, move |_| notify.notify_one());

        self.start(Change::remove(["n4"])).await;
        marked.notified().await;
        self.cluster.simulate_crash().await;
    }

    pub(super) async fn resume(&self) -> Operation {
        self.cluster.unfinished().await.unwrap().remove(0).resume().await.unwrap()
    }

    pub(super) async fn warned_in_history(&self) -> BTreeSet<Option<NodeId>> {
        short_nodes(&self.cluster.history().await.unwrap().last().unwrap().warnings())
    }
}

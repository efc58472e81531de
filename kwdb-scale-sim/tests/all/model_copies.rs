//! Tests copies of time-series ranges: how they arrive short, how one is moved, and what the log shows of them.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use kwdb_scale_core::policy::TS_REBALANCE;
use kwdb_scale_core::ports::{DecommissionControl, PortError, PortErrorKind};
use kwdb_scale_core::rows::{MoveRow, Query, RangeKind, RangeLog, Rows};
use kwdb_scale_core::topology::{Address, NodeId, RangeId, StartMode, StoreId};
use kwdb_scale_sim::memory::{SimHost, World};
use kwdb_scale_sim::model::{Config, Enqueue, TableSpec};

use crate::model_support::seconds;

/// Four nodes, of which the first three have the replicas of a time-series table. Its balancing is off.
struct Scene {
    world: World,
    gateway: Address,
    ranges: Vec<RangeId>,
}

const FREE: NodeId = NodeId(4);

impl Scene {
    fn new() -> Self {
        Self::with(Config { first_store_id: 1, ..Config::default() })
    }

    fn with(config: Config) -> Self {
        let world = World::started_with(config, StartMode::MultiReplica, 3);
        let gateway = world.hosts()[0].address.clone();
        let table = TableSpec { kind: RangeKind::TimeSeries, ..TableSpec::new("d", "t", 20) };
        world.cluster().create_table(table).unwrap();
        world.cluster().set_setting(TS_REBALANCE, "false").unwrap();
        world.advance(seconds(10));

        let host = SimHost::numbered(4);
        world.cluster().start_node(host.node_start(StartMode::MultiReplica, vec![gateway.clone()])).unwrap();
        world.add_host(host);
        world.advance(seconds(10));

        let Rows::Ranges(rows) = world.cluster().rows(&gateway, &Query::Ranges).unwrap().rows else {
            panic!()
        };
        let series = rows.iter().filter(|row| row.kind == RangeKind::TimeSeries);
        Self { ranges: series.map(|row| row.range_id).collect(), world, gateway }
    }

    fn row(&self, range: RangeId) -> MoveRow {
        let query = Query::Moves { stores: Vec::new(), ranges: vec![range], limit: 100 };
        let Rows::Moves(rows) = self.world.cluster().rows(&self.gateway, &query).unwrap().rows else {
            panic!()
        };
        rows.into_iter().find(|row| row.range.range_id == range).unwrap()
    }

    fn holders(&self, range: RangeId) -> Vec<NodeId> {
        self.row(range).range.replicas.iter().map(|store| NodeId(store.0)).collect()
    }

    fn lease_holder(&self, range: RangeId) -> NodeId {
        NodeId(self.row(range).lease_store.unwrap().0)
    }

    fn follower(&self, range: RangeId) -> NodeId {
        self.holders(range).into_iter().find(|node| *node != self.lease_holder(range)).unwrap()
    }

    fn free_node(&self, range: RangeId) -> NodeId {
        (1..=4).map(NodeId).find(|node| !self.holders(range).contains(node)).unwrap()
    }

    fn address(&self, node: NodeId) -> Address {
        self.world.hosts()[node.0 as usize - 1].address.clone()
    }

    async fn relocate(&self, range: RangeId, from: NodeId, to: NodeId) -> Result<(), PortError> {
        self.world.ports().settings.relocate(&self.gateway, range, from, to, seconds(60)).await
    }

    /// Moves a replica to the free node, and waits for any second copy.
    async fn copy(&self, range: RangeId, from: NodeId) {
        self.relocate(range, from, self.free_node(range)).await.unwrap();
        self.world.advance(seconds(1));
    }

    /// Moves replicas to `FREE` until it has the lease of one, and returns that range.
    async fn lease_on_free_node(&self) -> RangeId {
        for &range in &self.ranges[1..] {
            self.copy(range, self.follower(range)).await;
            if self.lease_holder(range) == FREE {
                return range;
            }
        }
        panic!("the lease never ends on the new replica");
    }

    fn short(&self) -> Vec<(RangeId, NodeId)> {
        self.world.cluster().short_replicas()
    }

    fn log(&self, since: Timestamp) -> RangeLog {
        let answer = self.world.cluster().rows(&self.gateway, &Query::RangeLog { since });
        let Rows::RangeLog(log) = answer.unwrap().rows else { panic!() };
        log
    }
}

#[tokio::test]
async fn relocation_to_a_free_node_moves_the_replica_and_copies_nothing_from_it() {
    let scene = Scene::new();
    let range = scene.ranges[0];
    let from = scene.lease_holder(range);
    scene.world.cluster().lose_rows_of_range(from, range);

    scene.copy(range, from).await;

    let holders = scene.holders(range);
    assert!(holders.len() == 3 && holders.contains(&FREE) && !holders.contains(&from), "{holders:?}");
    assert_eq!(scene.short(), []);
}

#[tokio::test]
async fn relocation_to_another_holder_drops_the_replica_until_the_queue_adds_one() {
    let scene = Scene::new();
    let range = scene.ranges[0];

    scene.relocate(range, NodeId(2), NodeId(3)).await.unwrap();
    assert_eq!(scene.holders(range), [NodeId(1), NodeId(3)]);

    scene.world.advance(seconds(300));
    assert_eq!(scene.holders(range).len(), 3);
}

#[tokio::test]
async fn relocation_removes_learners_first() {
    let scene = Scene::new();
    let range = scene.world.cluster().leave_learners(StoreId(4), 1)[0];

    scene.relocate(range, NodeId(2), NodeId(3)).await.unwrap();

    assert_eq!(scene.row(range).range.learners, []);
}

#[tokio::test]
async fn relocation_fails_on_old_releases_and_where_stores_have_other_ids_than_their_nodes() {
    for (config, kind) in
        [(Config::release("V3.1.0"), PortErrorKind::Unsupported), (Config::default(), PortErrorKind::Other)]
    {
        let scene = Scene::with(config);
        let before = scene.holders(scene.ranges[0]);

        let error = scene.relocate(scene.ranges[0], NodeId(2), FREE).await.unwrap_err();

        assert_eq!(error.kind(), kind, "{error}");
        assert_eq!(scene.holders(scene.ranges[0]), before);
    }
}

#[tokio::test]
async fn relocation_that_times_out_is_rolled_back() {
    let scene = Scene::new();
    let range = scene.ranges[0];
    scene.world.cluster().set_series_costs("d", "t", Duration::ZERO, seconds(600)).unwrap();

    let settings = scene.world.ports().settings;
    let error = settings.relocate(&scene.gateway, range, NodeId(2), FREE, seconds(1)).await.unwrap_err();

    assert_eq!(error.kind(), PortErrorKind::Deadline);
    assert_eq!(scene.row(range).range.learners, []);
}

#[tokio::test]
async fn log_shows_a_replica_that_has_left_and_returned_and_both_halves_of_a_split() {
    let scene = Scene::new();
    let (range, last) = (scene.ranges[0], *scene.ranges.last().unwrap());
    let since = scene.world.now();

    scene.copy(range, NodeId(2)).await;
    let returned = scene.world.now();
    scene.copy(range, FREE).await;
    scene.world.cluster().split("d", "t", 1);

    let log = scene.log(since);
    let changed = Vec::from_iter(log.changed.keys().copied().filter(|changed| *changed >= range));
    assert_eq!(changed, [range, last, RangeId(last.0 + 1)]);
    assert!(log.changed[&range] > returned);
    assert!(log.oldest.unwrap() < since);
    assert_eq!(log.retention, Some(SignedDuration::from_hours(720)));
}

#[test]
fn log_loses_rows_that_expire_or_are_deleted() {
    let scene = Scene::new();
    scene.world.cluster().set_setting("server.rangelog.ttl", "0s").unwrap();
    let oldest = scene.log(Timestamp::UNIX_EPOCH).oldest.unwrap();

    scene.world.cluster().set_setting("server.rangelog.ttl", "15s").unwrap();
    assert!(scene.log(Timestamp::UNIX_EPOCH).oldest.unwrap() > oldest);

    scene.world.cluster().forget_range_log();
    assert_eq!(scene.log(Timestamp::UNIX_EPOCH).oldest, None);
}

#[tokio::test]
async fn shortened_copy_is_emptied_after_its_promotion_and_stays_short() {
    let scene = Scene::new();
    let range = scene.ranges[0];
    scene.world.cluster().shorten_next_copies(1);

    scene.relocate(range, scene.follower(range), FREE).await.unwrap();
    assert_eq!(scene.short(), [], "a count could still find it complete");
    scene.world.advance(Duration::from_millis(300));
    assert_eq!(scene.short(), [(range, FREE)]);

    let sent = scene.lease_on_free_node().await;
    scene.copy(sent, scene.follower(sent)).await;
    assert_eq!(scene.short(), [(range, FREE)]);
}

#[tokio::test]
async fn leader_follows_the_lease_after_a_moment() {
    let scene = Scene::new();
    scene.world.cluster().set_short_copy_chance(1.0);
    let control = scene.world.control();

    let mut lagged = false;
    for &range in &scene.ranges {
        scene.relocate(range, scene.follower(range), scene.lease_holder(range)).await.unwrap();
        let holder = scene.address(scene.lease_holder(range));
        let leads =
            async || control.raft_progress(&holder, &[range], seconds(1)).await.unwrap().unwrap().len() == 1;

        lagged |= !leads().await;
        scene.world.advance(Duration::from_millis(250));
        assert!(leads().await);
    }
    assert!(lagged);
}

#[tokio::test]
async fn copy_arrives_short_only_just_after_the_lease_has_moved_and_only_with_a_chance() {
    for (chance, moves_lease_holder, is_short) in [(1.0, true, true), (1.0, false, false), (0.0, true, false)]
    {
        let scene = Scene::new();
        scene.world.cluster().set_short_copy_chance(chance);
        let range = scene.ranges[0];

        let from = if moves_lease_holder { scene.lease_holder(range) } else { scene.follower(range) };
        scene.copy(range, from).await;

        assert_eq!(scene.short() == [(range, FREE)], is_short, "{chance}, {moves_lease_holder}");
    }
}

#[tokio::test]
async fn node_takes_the_rows_in_when_it_sends_a_copy_unless_it_has_restarted() {
    for restarts in [false, true] {
        let scene = Scene::new();
        let range = scene.ranges[0];
        scene.world.cluster().set_short_copy_chance(1.0);
        scene.copy(range, scene.lease_holder(range)).await;
        if restarts {
            let host = scene.world.hosts()[3].name.to_string();
            assert!(scene.world.kill(&host) && scene.world.restart(&host));
            scene.world.advance(seconds(20));
        }

        let sent = scene.lease_on_free_node().await;
        assert_eq!(scene.short(), [(range, FREE)], "receiving a copy cures nothing");
        scene.copy(sent, scene.follower(sent)).await;

        assert_eq!(scene.short().is_empty(), !restarts);
    }
}

#[tokio::test]
async fn range_loses_its_last_complete_replica_to_a_short_copy() {
    let scene = Scene::new();
    let range = scene.ranges[0];
    scene.world.cluster().lose_rows_of_range(NodeId(1), range);
    scene.world.cluster().lose_rows_of_range(NodeId(2), range);
    assert_eq!(scene.world.cluster().ranges_without_complete_replica(), []);

    scene.world.cluster().shorten_next_copies(1);
    scene.copy(range, NodeId(3)).await;

    assert_eq!(scene.world.cluster().ranges_without_complete_replica(), [range]);
}

#[test]
fn switch_for_balancing_stops_the_scanner_but_not_a_range_that_is_processed() {
    let scene = Scene::new();
    let is_on_free_node = |range: &RangeId| scene.holders(*range).contains(&FREE);
    for range in &scene.ranges {
        scene.world.cluster().scan_now(*range);
    }
    scene.world.advance(seconds(2));
    assert!(!scene.ranges.iter().any(is_on_free_node));

    for range in &scene.ranges {
        let job =
            Enqueue { node: None, queue: "replicate".to_owned(), range: range.0, skip_should_queue: true };
        scene.world.cluster().enqueue_range(&scene.gateway, &job).unwrap();
    }
    scene.world.advance(seconds(2));
    assert!(scene.ranges.iter().any(is_on_free_node));
}

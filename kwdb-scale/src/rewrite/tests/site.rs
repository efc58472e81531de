//! A simulated cluster whose only table has the rows of [`Replicas`].

use std::collections::BTreeMap;

use jiff::Timestamp;
use kwdb_scale_core::comparison::series_ranges;
use kwdb_scale_sim::model::ZoneTarget;

use super::replicas::{OnReplicas, Replicas, Rows};
use super::*;
use crate::inspect::rows::Counts;

pub(super) const DEVICES: usize = 10;
/// Each device has a row at every tenth minute of three hours, and at each of the last ten seconds.
pub(super) const NEWEST: i64 = 3 * 3600 + 9;
pub(super) const N1: NodeId = NodeId(1);
pub(super) const N2: NodeId = NodeId(2);
pub(super) const N3: NodeId = NodeId(3);

pub(super) type Contents = BTreeMap<(usize, NodeId), Rows>;

/// Returns a time long before the members have started.
pub(super) fn second(second: i64) -> Timestamp {
    Timestamp::from_second(1_750_003_200 + second).unwrap()
}

pub(super) struct Site {
    pub(super) world: World,
    pub(super) cluster: Cluster,
    replicas: Arc<Mutex<Replicas>>,
}

impl Site {
    pub(super) async fn new() -> Self {
        Self::with(3, 3).await
    }

    pub(super) async fn with(members: u16, replicas: u32) -> Self {
        Self::on(World::started_with(Config::release("V3.2.2"), StartMode::MultiReplica, members), replicas)
            .await
    }

    /// Returns a site whose servers show deletions, and whose log of moves has all events.
    pub(super) async fn with_history() -> Self {
        let world = World::started(3);
        world.cluster().set_setting("server.rangelog.ttl", "0s").unwrap();
        Self::on(world, 3).await
    }

    async fn on(world: World, replicas: u32) -> Self {
        let table = TableSpec { kind: RangeKind::TimeSeries, ..TableSpec::new("plant", "meters", 5) };
        world.cluster().create_table(table).unwrap();
        world
            .cluster()
            .configure_zone(ZoneTarget::Database("plant".to_owned()), Some(replicas), None)
            .unwrap();
        world.advance(Duration::from_secs(900));
        world.cluster().set_setting(TS_REBALANCE, "false").unwrap();

        let cluster = Cluster::simulated(&world);
        let observation = cluster.observe().await.unwrap();
        let node_of = |store: &_| observation.node_of_store(*store).unwrap().id;
        let ranges = Vec::from_iter(
            series_ranges(&observation).map(|range| Vec::from_iter(range.replicas.iter().map(node_of))),
        );
        assert!(ranges.iter().all(|voters| voters.len() == replicas as usize), "{ranges:?}");

        let mut replicas = Replicas::new(ranges);
        for device in 0..DEVICES {
            for at in (0..NEWEST).step_by(600).chain(NEWEST - 9..=NEWEST) {
                replicas.insert(device, second(at), at);
            }
        }
        Self { world, cluster, replicas: Arc::new(Mutex::new(replicas)) }
    }

    pub(super) fn replicas(&self) -> MutexGuard<'_, Replicas> {
        self.replicas.lock().unwrap()
    }

    pub(super) fn contents(&self) -> Contents {
        self.replicas().rows.clone()
    }

    /// Removes the rows of a node for which `is_lost` holds, given their device and their second.
    pub(super) fn lose(&self, node: NodeId, is_lost: impl Fn(usize, i64) -> bool) {
        let mut replicas = self.replicas();
        for (&(device, _), rows) in replicas.rows.iter_mut().filter(|((_, holder), _)| *holder == node) {
            rows.retain(|at, _| !is_lost(device, at.as_second() - second(0).as_second()));
        }
        replicas.rows.retain(|_, rows| !rows.is_empty());
    }

    pub(super) fn add_new_devices(&self) {
        for device in DEVICES..2 * DEVICES {
            self.replicas().insert(device, second(NEWEST), 7);
        }
    }

    pub(super) fn set_value(&self, device: usize, node: NodeId, at: i64, value: i64) {
        self.replicas().rows.get_mut(&(device, node)).unwrap().insert(second(at), value);
    }

    pub(super) async fn rewrite(&self) -> RewrittenTable {
        self.rewrite_with(Counts::Differ, |seen| seen).await
    }

    pub(super) async fn rewrite_trusting(&self, nodes: &[NodeId]) -> RewrittenTable {
        self.rewrite_with(Counts::Differ, |seen| seen.trust(nodes.iter().copied())).await
    }

    pub(super) async fn rewrite_with(
        &self,
        counts: Counts,
        adapt: impl Fn(RowStatus) -> RowStatus,
    ) -> RewrittenTable {
        let seen = adapt(self.cluster.compare_rows(|_, _| {}).await.unwrap().accept_lost_deletes());
        let mut order = self.cluster.prepare_rewrite(&seen).await.unwrap();
        for table in order.seen.tables.values_mut() {
            table.counts = counts;
        }
        for Sessions { main, others } in &mut order.workers {
            for Gateway { node, session } in others.iter_mut().chain([main]) {
                *session = Box::new(OnReplicas { replicas: self.replicas.clone(), gateway: *node });
            }
        }

        let mut rewritten = self.cluster.rewrite_in_task(order, &mut |_| {}).await.unwrap();
        assert_eq!(rewritten.stopped_by, None);
        rewritten.tables.remove(0)
    }

    pub(super) async fn assert_cured(&self, expected: &Contents) -> RewrittenTable {
        let table = self.rewrite().await;
        assert_eq!(table.outcome, RewriteOutcome::Equal, "{table}");
        assert_eq!(&self.contents(), expected);
        table
    }

    pub(super) async fn assert_refused(&self, kind: DoubtKind) -> Doubt {
        let before = self.contents();
        let table = self.rewrite().await;

        assert_eq!(table.outcome, RewriteOutcome::Refused, "{table}");
        assert_eq!(self.contents(), before);
        let doubt = table.doubts.iter().find(|doubt| doubt.kind == kind);
        doubt.unwrap_or_else(|| panic!("{:?}", table.doubts)).clone()
    }
}

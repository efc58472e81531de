//! The conditions under which a scale-in stops the leaving node.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kwdb_scale_core::execute::{End, Operation, Ports, StopReason};
use kwdb_scale_core::ports::{DecommissionControl, DecommissionStatus, Gateway, PortError, async_trait};
use kwdb_scale_core::rows::Rows;
use kwdb_scale_core::topology::{Address, NodeId, StartMode};
use kwdb_scale_sim::memory::{Call, Fault, Faulty, SimHost, Which, World};

use super::{
    address, expect_stopped, four_nodes_with_time_series_ranges, plan_and_run, scale_in, settled_cluster,
};
use crate::model_support::{fail_time_series_copies_to, freeze};

/// A leaving node of `settled_cluster` has lost most of its replicas once it has fewer than this.
const LAST_REPLICAS: u64 = 20;

#[tokio::test]
#[ignore = "slow"]
async fn leaving_node_is_not_stopped_if_a_remaining_node_dies() {
    let world = settled_cluster(5);
    // Node 2 dies while the last replicas leave node 5.
    world.when(
        |cluster| cluster.replica_count(NodeId(5)) < LAST_REPLICAS,
        |cluster| {
            cluster.kill_node(&address(2));
        },
    );

    let ports = world.ports();
    let journal = ports.journal.clone();
    let stopped = expect_stopped(plan_and_run(&world, ports, scale_in(&[5])).await);
    assert!(world.cluster().listening(&address(5)), "node 5 must still run: {stopped:?}");

    // Restart the remaining node, and resume the operation from its journal.
    let start = SimHost::numbered(2).node_start(StartMode::MultiReplica, vec![address(1)]);
    world.cluster().start_node(start).unwrap();
    let time_to_recover = Duration::from_secs(120);
    world.advance(time_to_recover);
    let ports = Ports { journal, ..world.ports() };
    let end = Operation::resume(ports).await.unwrap().run().await;
    assert!(matches!(end, End::Done(_)), "{end:?}");
    assert_eq!(world.cluster().replica_count(NodeId(5)), 0);
    assert!(!world.cluster().listening(&address(5)));
}

#[tokio::test]
async fn leaving_node_is_not_stopped_if_another_user_recommissions_it() {
    let world = settled_cluster(4);
    // Someone takes the mark back through node 2 while the last replicas leave node 4.
    world.when(
        |cluster| cluster.replica_count(NodeId(4)) < LAST_REPLICAS,
        |cluster| drop(cluster.recommission(&address(2), &[NodeId(4)])),
    );

    let stopped = expect_stopped(plan_and_run(&world, world.ports(), scale_in(&[4])).await);

    assert!(stopped.message.contains("recommission"), "{stopped:?}");
    assert!(world.cluster().listening(&address(4)));
    assert!(world.cluster().replica_count(NodeId(4)) > 0);
}

fn all_stores_empty_according_to(gateway: Address) -> kwdb_scale_sim::memory::Edit {
    Arc::new(move |_, answer| {
        if answer.gateway == gateway
            && let Rows::ReplicaCounts(rows) = &mut answer.rows
        {
            rows.iter_mut().for_each(|row| row.replicas = 0);
        }
    })
}

#[tokio::test]
#[ignore = "slow"]
async fn node_is_not_stopped_if_one_gateway_wrongly_reports_it_empty() {
    // Node 4 cannot be emptied, because no other node accepts its time-series ranges.
    let world = four_nodes_with_time_series_ranges(20);
    fail_time_series_copies_to(&mut world.cluster(), &[1, 2, 3]);

    // Node 1 counts no replicas. Without a decommission status, only a second count can contradict it.
    let ports = world.ports();
    let wrong_counts = Fault::Falsify(all_stores_empty_according_to(address(1)));
    let facts = Faulty::new(&world, ports.facts.clone()).with(Call::Fetch, Which::All, wrong_counts);
    let control = world.control().without_status();
    let ports = Ports { facts: Arc::new(facts), control: Arc::new(control), ..ports };

    let end = plan_and_run(&world, ports, scale_in(&[4])).await;

    assert_eq!(expect_stopped(end.clone()).reason, StopReason::Deadline, "the wait must never succeed");
    let held = world.cluster().replica_count(NodeId(4));
    assert!(held > 0, "{held} replicas; {end:?}");
    assert!(world.cluster().listening(&address(4)), "{held} replicas; {end:?}");
}

#[tokio::test]
#[ignore = "slow"]
async fn node_is_not_stopped_on_a_wrong_count_while_a_member_is_frozen() {
    let world = settled_cluster(4);
    let ports = world.ports();
    let wrong_counts = Fault::Falsify(all_stores_empty_according_to(address(1)));
    let facts = Faulty::new(&world, ports.facts.clone()).with(Call::Fetch, Which::All, wrong_counts);

    // Midway, freeze one of the three remaining nodes, so that node 4 cannot be emptied.
    let replicas_left_midway = 30;
    world.when(
        move |cluster| cluster.replica_count(NodeId(4)) < replicas_left_midway,
        |cluster| {
            freeze(cluster, &address(3));
        },
    );

    let end = plan_and_run(&world, Ports { facts: Arc::new(facts), ..ports }, scale_in(&[4])).await;

    assert!(world.cluster().replica_count(NodeId(4)) > 0, "{end:?}");
    assert!(world.cluster().listening(&address(4)), "{end:?}");
}

#[derive(Debug)]
struct RecordingControl {
    inner: Arc<dyn DecommissionControl>,
    /// The gateway that reports one replica too many.
    miscounting_gateway: Option<NodeId>,
    marks: AtomicUsize,
    asked: Mutex<BTreeSet<NodeId>>,
}

#[async_trait]
impl DecommissionControl for RecordingControl {
    async fn mark(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Vec<DecommissionStatus>, PortError> {
        self.marks.fetch_add(1, Ordering::SeqCst);
        self.inner.mark(via, nodes, deadline).await
    }

    async fn recommission(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Vec<DecommissionStatus>, PortError> {
        self.inner.recommission(via, nodes, deadline).await
    }

    async fn status(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Option<Vec<DecommissionStatus>>, PortError> {
        self.asked.lock().unwrap().insert(via.node);
        let mut statuses = self.inner.status(via, nodes, deadline).await?;
        if self.miscounting_gateway == Some(via.node) {
            statuses.iter_mut().flatten().for_each(|status| status.replicas += 1);
        }
        Ok(statuses)
    }
}

async fn empty_node_4_asking_nodes_1_and_2(world: &World, miscounting_gateway: Option<NodeId>) -> End {
    let ports = world.ports();
    let control = Arc::new(RecordingControl {
        inner: ports.control.clone(),
        miscounting_gateway,
        marks: AtomicUsize::new(0),
        asked: Mutex::default(),
    });

    let end = plan_and_run(world, Ports { control: control.clone(), ..ports }, scale_in(&[4])).await;

    assert_eq!(control.marks.load(Ordering::SeqCst), 1);
    assert_eq!(*control.asked.lock().unwrap(), BTreeSet::from([NodeId(1), NodeId(2)]));
    assert_eq!(world.cluster().replica_count(NodeId(4)), 0);
    end
}

#[tokio::test]
#[ignore = "slow"]
async fn node_is_stopped_once_two_members_report_it_empty() {
    let world = settled_cluster(4);
    let miscounting_gateway = None;

    let end = empty_node_4_asking_nodes_1_and_2(&world, miscounting_gateway).await;

    assert!(matches!(end, End::Done(_)), "{end:?}");
    assert!(!world.cluster().listening(&address(4)));
}

#[tokio::test]
#[ignore = "slow"]
async fn empty_node_is_not_stopped_if_one_of_two_members_reports_a_replica() {
    for member in [1, 2] {
        let world = settled_cluster(4);
        // This member reports one replica too many.
        let miscounting_gateway = Some(NodeId(u32::from(member)));

        let stopped = expect_stopped(empty_node_4_asking_nodes_1_and_2(&world, miscounting_gateway).await);

        assert!(world.cluster().listening(&address(4)), "{stopped:?}");
        assert!(stopped.message.contains(&format!("{} reports 1", address(member))), "{stopped:?}");
    }
}

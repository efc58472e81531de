//! Operations that are resumed after others have changed the cluster.

use std::sync::Arc;
use std::time::Duration;

use kwdb_scale::core::execute::{JournalRecord, Ports, Record};
use kwdb_scale::core::ports::{Journal, PortError, PortErrorKind};
use kwdb_scale::sim::{MemJournals, SimHost, World};
use kwdb_scale::{
    Change, Cluster, ClusterBuilder, Cure, NodeId, Options, Past, State, StopReason, async_trait,
};

use crate::large::PATIENCE;
use crate::suspend::newest;

/// Runs a change with separate journals, as another operator's machine would.
async fn run_with_other_journals(world: &World, change: Change) {
    let other = ClusterBuilder::simulated(world).journals(Arc::new(MemJournals::default()));
    let other = other.build().await.unwrap();
    other.start(other.plan_within(change, PATIENCE).await.unwrap()).await.unwrap().wait().await.unwrap();
}

/// A journal that fails right after it has recorded the end of step number `steps`.
#[derive(Debug)]
struct Crashing {
    inner: Arc<dyn Journal>,
    steps: usize,
}

#[async_trait]
impl Journal for Crashing {
    async fn append(&self, record: &JournalRecord) -> Result<(), PortError> {
        self.inner.append(record).await?;
        match record.record {
            Record::StepDone { step, .. } if step + 1 == self.steps => {
                Err(PortError::new(PortErrorKind::Other, "killed"))
            }
            _ => Ok(()),
        }
    }

    async fn records(&self) -> Result<Vec<JournalRecord>, PortError> {
        self.inner.records().await
    }
}

/// The last step that a removal finishes before it is interrupted.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum After {
    Mark,
    Emptying,
    /// Only for a removal that drains.
    Drain,
    /// Only for a removal that does not drain.
    Stop,
}

impl After {
    fn steps_done(self) -> usize {
        match self {
            Self::Mark => 1,
            Self::Emptying => 2,
            Self::Drain | Self::Stop => 3,
        }
    }
}

pub(crate) async fn interrupted(world: &World, change: Change, after: After) -> Past {
    let steps = after.steps_done();
    let crash = move |ports: Ports| Ports {
        journal: Arc::new(Crashing { inner: ports.journal.clone(), steps }),
        ..ports
    };
    let cluster = ClusterBuilder::simulated(world).ports(crash).build().await.unwrap();

    let plan = cluster.plan_within(change, PATIENCE).await.unwrap();
    cluster.start(plan).await.unwrap().wait().await.unwrap_err();
    newest(&cluster).await
}

#[tokio::test]
async fn resumed_removal_completes_after_all_remaining_members_were_replaced() {
    let world = World::started(4);
    (5..=7).for_each(|n| world.add_host(SimHost::numbered(n)));
    let cluster = Cluster::simulated(&world);
    let past = interrupted(&world, Change::remove(["n4"]), After::Emptying).await;

    // Another operator replaces every member through which the removal has reached the cluster.
    run_with_other_journals(&world, Change::replace(["n1", "n2", "n3"], ["n5", "n6", "n7"]).one_by_one())
        .await;

    cluster.resume(&past).await.unwrap().wait().await.unwrap();
    assert!(!world.cluster().listening(&SimHost::numbered(4).address), "n4 must have been stopped");
}

#[tokio::test]
async fn resumed_operation_completes_after_a_dead_member_was_removed() {
    let world = World::started(5);
    let cluster = Cluster::simulated(&world);
    let past = interrupted(&world, Change::remove(["n5"]), After::Stop).await;

    world.kill("n2");
    let until_seen_down = Duration::from_secs(30);
    world.advance(until_seen_down);
    run_with_other_journals(&world, Change::remove(["n2"]).gone()).await;

    cluster.resume(&past).await.unwrap().wait().await.unwrap();
}

async fn paused_scale_in(cluster: &Cluster, node: &str) -> Past {
    let plan = cluster.plan_within(Change::remove([node]), PATIENCE).await.unwrap();
    let operation = cluster.start(plan).await.unwrap();
    operation.suspend_at(jiff::Timestamp::MIN).unwrap();
    operation.wait().await.unwrap_err();
    newest(cluster).await
}

#[tokio::test]
async fn node_removed_during_a_pause_is_not_mistaken_for_a_concurrent_scale_in() {
    let world = World::started(6);
    let cluster = Cluster::simulated(&world);
    let past = paused_scale_in(&cluster, "n6").await;

    run_with_other_journals(&world, Change::remove(["n5"])).await;

    cluster.resume(&past).await.unwrap().wait().await.unwrap();
    assert_eq!(world.cluster().replica_count(NodeId(6)), 0);
}

#[tokio::test]
async fn resumed_operation_counts_remaining_members_before_it_decommissions() {
    let world = World::started(5);
    let cluster = Cluster::simulated(&world);
    let in_turn = Options { batch: std::num::NonZeroU32::new(1), ..Options::default() };
    let past = interrupted(&world, Change::remove(["n4", "n5"]).options(in_turn), After::Emptying).await;

    // The scale-in has emptied n4, and not yet marked n5. Someone else now removes n3, so removing n5 would
    // leave only n1 and n2.
    run_with_other_journals(&world, Change::remove(["n3"])).await;

    let stopped = cluster.resume(&past).await.unwrap().wait().await.unwrap_err();
    assert_eq!(stopped.reason(), Some(StopReason::GateClosed));
    assert!(stopped.to_string().contains("2 live members would remain"), "{stopped}");
    assert!(stopped.cures().contains(&Cure::Undo(past.id().to_owned())), "{:?}", stopped.cures());
    assert!(cluster.observe().await.unwrap().members().contains(&NodeId(5)));
}

async fn n2_dies_during_interrupted_removal_of_n5(after: After) -> (World, Cluster, Past) {
    let drains = Change::remove(["n5"]).options(Options { drain: true, ..Options::default() });
    let world = World::started(5);
    world.add_host(SimHost::numbered(6));
    let cluster = Cluster::simulated(&world);
    let past = interrupted(&world, drains, after).await;

    world.kill("n2");
    let until_seen_down = Duration::from_secs(30);
    world.advance(until_seen_down);
    (world, cluster, past)
}

async fn assert_dead_n2_can_be_replaced(cluster: &Cluster) {
    let repair = cluster.plan(Change::replace(["n2"], ["n6"]).gone()).await.unwrap();
    cluster.start(repair).await.unwrap().wait().await.unwrap();
}

#[tokio::test]
#[ignore = "slow"]
async fn resumed_scale_in_does_not_drain_its_node_while_a_member_is_dead() {
    let (world, cluster, past) = n2_dies_during_interrupted_removal_of_n5(After::Emptying).await;

    let stopped = cluster.resume(&past).await.unwrap().wait().await.unwrap_err();

    assert_eq!(stopped.reason(), Some(StopReason::GateClosed));
    assert!(world.cluster().gateway(&SimHost::numbered(5).address).is_ok(), "n5 must still serve clients");

    // The stopped scale-in must leave a way out.
    assert_dead_n2_can_be_replaced(&cluster).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn drained_node_stays_drained_if_a_dead_member_stops_the_resume() {
    let (world, cluster, past) = n2_dies_during_interrupted_removal_of_n5(After::Drain).await;

    let stopped = cluster.resume(&past).await.unwrap().wait().await.unwrap_err();

    assert_eq!(stopped.reason(), Some(StopReason::GateClosed));
    assert!(world.cluster().gateway(&SimHost::numbered(5).address).is_err(), "n5 must serve no clients");

    // The stopped scale-in must leave a way out.
    assert_dead_n2_can_be_replaced(&cluster).await;
}

/// The removal of a dead node is urgent, so it normally undoes a paused operation that is in its way.
#[tokio::test]
async fn refused_removal_of_a_dead_node_does_not_undo_a_paused_operation() {
    let world = World::started(6);
    let cluster = Cluster::simulated(&world);
    let paused = paused_scale_in(&cluster, "n6").await;

    // The node comes back after its removal was planned.
    world.kill("n2");
    let until_seen_down = Duration::from_secs(30);
    world.advance(until_seen_down);
    let repair = cluster.plan(Change::remove(["n2"]).gone()).await.unwrap();
    world.restart("n2");
    let until_seen_live = Duration::from_secs(30);
    world.advance(until_seen_live);

    let refused = cluster.start(repair).await.unwrap().wait().await.unwrap_err();
    assert_eq!(refused.reason(), Some(StopReason::Refused));
    assert_eq!(cluster.history().await.unwrap().get(paused.id()).unwrap().state(), State::Paused);
}

#[tokio::test]
async fn undo_reports_that_a_node_removed_as_dead_is_running_again() {
    let world = World::started(5);
    let time_to_settle = Duration::from_secs(600);
    world.advance(time_to_settle);
    assert!(world.kill("n5"));
    let until_seen_down = Duration::from_secs(30);
    world.advance(until_seen_down);
    let past = interrupted(&world, Change::remove(["n5"]).gone(), After::Emptying).await;

    world.restart("n5");
    let until_seen_live = Duration::from_secs(30);
    world.advance(until_seen_live);

    let undone = Cluster::simulated(&world)
        .undo_with(&past, Default::default())
        .await
        .unwrap()
        .wait()
        .await
        .unwrap()
        .to_string();
    assert!(undone.contains("n5 (node 5) is running again"), "{undone}");
    assert!(!undone.contains("no node was marked"), "{undone}");
}

#[tokio::test]
async fn removed_node_is_not_recommissioned() {
    let world = World::started(4);
    run_with_other_journals(&world, Change::remove(["n4"])).await;

    let cluster = Cluster::simulated(&world);

    // The cure is a new change, since the old node cannot return.
    let refusal = cluster.recommission(&[NodeId(4)]).await.unwrap_err();
    assert!(matches!(refusal.cures()[..], [Cure::Plan(_)]), "{refusal}");
    assert_eq!(cluster.observe().await.unwrap().counted_members(), 3, "n4 stays removed");
}

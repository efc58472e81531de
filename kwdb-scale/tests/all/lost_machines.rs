//! Operations whose leaving or new machine is lost, and drops packets.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use kwdb_scale::core::policy::RECOVERY_RATE;
use kwdb_scale::sim::{Link, SimHost, TableSpec, World};
use kwdb_scale::{
    Change, Cluster, ClusterBuilder, Cure, Error, HookNode, HookResult, Hooks, NodeId, NodeRef, Pace,
    ResumeOptions, WarningKind, async_trait,
};

use crate::large::{until, until_replicas_move};

#[derive(Debug, Default)]
struct Removals {
    were_gone: Mutex<Vec<bool>>,
}

#[async_trait]
impl Hooks for Removals {
    async fn removed(&self, node: &HookNode) -> HookResult {
        self.were_gone.lock().unwrap().push(node.is_gone);
        Ok(())
    }
}

fn lose_machine(world: &World, host: u16) {
    world.kill(&format!("n{host}"));
    world.cluster().cut(Link::Host(SimHost::numbered(host).address));
}

async fn resume_stating_gone(cluster: &Cluster, machine: &str) -> Result<kwdb_scale::Operation, Error> {
    cluster.unfinished().await?.remove(0).resume_with(ResumeOptions::default().gone([machine])).await
}

/// Stops the removal of one of four members halfway. Its raised rate gives it a setting to restore.
async fn stopped_removal_of_n4_at_a_raised_rate() -> (World, Cluster, Arc<Removals>) {
    let world = World::started(4);
    world.cluster().create_table(TableSpec::new("app", "rows", 30)).unwrap();
    world.advance(Duration::from_secs(900));
    let removals = Arc::new(Removals::default());
    let cluster = ClusterBuilder::simulated(&world).hooks(removals.clone()).build().await.unwrap();

    let change = Change::remove(["n4"]).pace(Pace::Server).rate("64MiB".parse().unwrap());
    let operation = cluster.start(cluster.plan(change).await.unwrap()).await.unwrap();
    until_replicas_move(&operation).await;
    operation.stop().await.unwrap_err();
    (world, cluster, removals)
}

#[tokio::test(start_paused = true)]
async fn resume_refuses_to_treat_a_live_or_remaining_node_as_gone() {
    let (_, cluster, _) = stopped_removal_of_n4_at_a_raised_rate().await;

    // n4 is still live and n3 is not leaving, so neither can be stated to be gone.
    for live_or_staying in ["n4", "n3"] {
        assert!(matches!(resume_stating_gone(&cluster, live_or_staying).await, Err(Error::Refused(_))));
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn plain_resume_stops_with_the_advice_to_state_that_the_lost_machine_is_gone() {
    let (world, cluster, _) = stopped_removal_of_n4_at_a_raised_rate().await;
    lose_machine(&world, 4);

    let operation = cluster.unfinished().await.unwrap().remove(0).resume().await.unwrap();
    let stopped = operation.wait().await.unwrap_err();

    let warnings = operation.warnings();
    assert!(
        warnings.iter().any(|w| w.kind == WarningKind::NodeDown && w.text.contains("--gone n4")),
        "{warnings:?}"
    );
    let cure = Cure::ResumeIfGone { id: operation.id(), machines: vec![NodeRef::from("n4")] };
    assert!(stopped.outlook().cures.contains(&cure), "{:?}", stopped.outlook());
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn scale_in_ends_as_done_once_its_lost_machine_is_stated_to_be_gone() {
    let (world, cluster, removals) = stopped_removal_of_n4_at_a_raised_rate().await;
    lose_machine(&world, 4);
    let plain_resume = cluster.unfinished().await.unwrap().remove(0).resume().await.unwrap();
    plain_resume.wait().await.unwrap_err();

    resume_stating_gone(&cluster, "n4").await.unwrap().wait().await.unwrap();

    assert_eq!(world.cluster().stored_setting(RECOVERY_RATE), None, "the raised rate is reset");
    assert_eq!(*removals.were_gone.lock().unwrap(), [true], "the `removed` hook is told that n4 is gone");
}

/// The new machine of a scale-out is lost. `resume --gone n4` is refused, but `resume --undo --gone n4` ends
/// the operation.
#[tokio::test(start_paused = true)]
async fn only_an_undo_accepts_the_loss_of_a_new_machine() {
    let world = World::started(3);
    world.add_host(SimHost::numbered(4));
    world.cluster().create_table(TableSpec::new("app", "rows", 30)).unwrap();
    world.advance(Duration::from_secs(900));
    let cluster = Cluster::simulated(&world);

    let plan = cluster.plan(Change::add(["n4"]).pace(Pace::Server)).await.unwrap();
    let operation = cluster.start(plan).await.unwrap();
    until(&operation, |_| world.cluster().replica_count(NodeId(4)) > 0).await;
    operation.stop().await.unwrap_err();
    lose_machine(&world, 4);
    let until_seen_down = Duration::from_secs(30);
    world.advance(until_seen_down);

    let refusal = resume_stating_gone(&cluster, "n4").await.unwrap_err();
    assert_eq!(refusal.cures(), [Cure::Undo(operation.id())]);

    let unfinished = cluster.unfinished().await.unwrap().remove(0);
    let undo = cluster.undo_with(unfinished.past(), ResumeOptions::default().gone(["n4"])).await.unwrap();
    undo.wait().await.unwrap();
    assert!(cluster.unfinished().await.unwrap().is_empty());
}

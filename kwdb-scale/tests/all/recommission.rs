//! A person keeps a node that an operation has marked.

use std::time::Duration;

use kwdb_scale::sim::{SimHost, World};
use kwdb_scale::{
    Change, Cluster, Cure, Error, Finish, NodeClass, NodeId, OldData, Recommission, WarningKind,
};

use crate::property::sweep;

async fn class_of_n4(cluster: &Cluster) -> NodeClass {
    cluster.status().await.unwrap().nodes.into_iter().find(|node| node.id == NodeId(4)).unwrap().class
}

#[tokio::test]
async fn no_resume_marks_a_node_that_a_person_has_recommissioned() {
    let mut crashes_while_marked = 0;
    let around_the_mark = 2..12;
    for events_before_crash in sweep(around_the_mark) {
        let cluster = Cluster::simulated(&World::started(4));
        let mut events =
            cluster.start(cluster.plan(Change::remove(["n4"])).await.unwrap()).await.unwrap().events();
        for _ in 0..events_before_crash {
            events.next().await;
        }
        cluster.simulate_crash().await;

        // Only a crash that leaves n4 marked is of interest.
        if class_of_n4(&cluster).await != NodeClass::Leaving {
            continue;
        }

        // After the recommission, the operation can only be undone.
        cluster.recommission(&[NodeId(4)]).await.unwrap();
        let resumed = cluster.unfinished().await.unwrap().remove(0).resume().await.unwrap();
        assert!(resumed.wait().await.is_err(), "{events_before_crash}");
        resumed.undo().await.unwrap();

        assert_eq!(class_of_n4(&cluster).await, NodeClass::Member, "{events_before_crash}");
        crashes_while_marked += 1;
    }
    assert!(
        crashes_while_marked > 2,
        "the test needs several crashes with n4 marked: {crashes_while_marked}"
    );
}

async fn cluster_whose_emptied_n4_has_just_died() -> Cluster {
    let world = World::started(4);
    let cluster = Cluster::simulated(&world);
    let plan = cluster.plan(Change::remove(["n4"]).finish(Finish::LeaveDrained)).await.unwrap();
    cluster.start(plan).await.unwrap().wait().await.unwrap();
    world.kill("n4");
    cluster
}

/// A decommissioned node that is empty and down counts as removed. A recommission would make it a dead
/// member.
#[tokio::test]
async fn emptied_node_that_has_just_died_is_not_recommissioned() {
    let cluster = cluster_whose_emptied_n4_has_just_died().await;

    let result = cluster.recommission(&[NodeId(4)]).await;

    assert!(matches!(result, Err(Error::Refused(_))), "{result:?}");
    assert_eq!(class_of_n4(&cluster).await, NodeClass::Removed);
}

/// A decommissioned node that is empty and down counts as removed. A recommission would make it a dead
/// member.
#[tokio::test]
async fn recommission_of_an_emptied_node_that_has_just_died_cannot_be_planned() {
    let cluster = cluster_whose_emptied_n4_has_just_died().await;

    let result = Recommission::plan(&cluster, ["n4"]).await.map(drop);

    assert!(matches!(result, Err(Error::Refused(_))), "{result:?}");
    assert_eq!(class_of_n4(&cluster).await, NodeClass::Removed);
}

fn four_members_with_n4_drained() -> World {
    let world = World::started(4);
    world.cluster().drain(&SimHost::numbered(4).address).unwrap();
    world
}

#[tokio::test]
async fn refusal_does_not_advise_recommissioning_a_dead_node_that_another_operator_removes() {
    for world in [World::started(4), four_members_with_n4_drained()] {
        kill_n4_and_decommission_it_by_hand(&world);

        let refusal = Cluster::simulated(&world).plan(Change::add(["n5"])).await.unwrap_err();

        let told = format!("{refusal} {:?}", refusal.cures()).to_lowercase();
        assert!(told.contains("already being decommissioned"), "{told}");
        assert!(!told.contains("recommission"), "{told}");
    }
}

#[tokio::test]
async fn plan_to_recommission_a_dead_node_warns_that_this_ends_its_repair() {
    for world in [World::started(4), four_members_with_n4_drained()] {
        kill_n4_and_decommission_it_by_hand(&world);
        let cluster = Cluster::simulated(&world);

        let recommission = Recommission::plan(&cluster, ["n4"]).await.unwrap();

        assert!(recommission.warnings().iter().any(|warning| warning.text.contains("ends its repair")));
    }
}

/// Imitates the repair of another operator. It also adds the spare host n5.
fn kill_n4_and_decommission_it_by_hand(world: &World) {
    world.add_host(SimHost::numbered(5));
    world.kill("n4");
    let until_seen_down = Duration::from_secs(30);
    world.advance(until_seen_down);
    world.cluster().decommission(&SimHost::numbered(1).address, &[NodeId(4)]).unwrap();
    let until_members_see_mark = Duration::from_secs(2);
    world.advance(until_members_see_mark);
}

#[tokio::test]
async fn node_that_was_removed_as_gone_returns_only_as_a_new_one() {
    let world = World::started(4);
    let cluster = Cluster::simulated(&world);
    let apply = async |change| {
        let plan = cluster.plan_within(change, Duration::from_secs(600)).await.unwrap();
        let consent = plan.consent().unwrap_or_default();
        cluster.start(plan.approve(consent)).await.unwrap().wait().await.unwrap();
    };
    world.kill("n4");
    world.advance(Duration::from_secs(60));
    apply(Change::remove(["n4"]).gone()).await;
    assert!(world.restart("n4"));
    world.advance(Duration::from_secs(60));

    let recommission = Recommission::plan(&cluster, ["n4"]).await.unwrap();
    assert!(recommission.warnings().iter().any(|warning| warning.kind == WarningKind::NodeWasGone));
    let is_refused = |error| matches!(error, kwdb_scale::Error::Refused(refusal) if refusal.findings[0].check == "node-was-gone");
    assert!(is_refused(recommission.run().await.unwrap_err()));
    assert!(is_refused(cluster.recommission(&[NodeId(4)]).await.unwrap_err()));

    let other_world = Cluster::simulated(&world.fork());
    let accepted = Recommission::plan(&other_world, ["n4"]).await.unwrap().accept_node_was_gone();
    accepted.run().await.unwrap();

    let refusal = cluster.plan(Change::add(["n4"])).await.unwrap_err();
    assert!(refusal.to_string().contains("--wipe-old-data"), "{refusal}");
    let cures = refusal.cures();
    assert!(!cures.iter().any(|cure| matches!(cure, Cure::Recommission(_))), "{cures:?}");
    let Some(Cure::Plan(scale_in)) = cures.first() else { panic!("{cures:?}") };

    apply(scale_in.clone()).await;
    apply(Change::add(["n4"]).old_data(OldData::MoveAside).await_balance(false)).await;
    assert_eq!(world.node_on("n4"), Some(NodeId(5)));
}

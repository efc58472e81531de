//! A person keeps a node that an operation has marked.

use std::time::Duration;

use kwdb_scale::sim::{SimHost, World};
use kwdb_scale::{Change, Cluster, Error, Finish, NodeClass, NodeId, Recommission};

async fn class_of_n4(cluster: &Cluster) -> NodeClass {
    cluster.status().await.unwrap().nodes.into_iter().find(|node| node.id == NodeId(4)).unwrap().class
}

#[tokio::test]
async fn no_resume_marks_a_node_that_a_person_has_recommissioned() {
    let mut crashes_while_marked = 0;
    let around_the_mark = 2..12;
    for events_before_crash in around_the_mark {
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
        cluster.unfinished().await.unwrap().remove(0).undo().await.unwrap().wait().await.unwrap();

        assert_eq!(class_of_n4(&cluster).await, NodeClass::Member, "{events_before_crash}");
        crashes_while_marked += 1;
    }
    assert!(
        crashes_while_marked > 2,
        "the test needs several crashes with n4 marked: {crashes_while_marked}"
    );
}

#[tokio::test]
async fn emptied_node_that_has_just_died_is_not_recommissioned() {
    // Both ways into a recommission must refuse: its plan, and the direct call.
    for only_plans in [false, true] {
        let world = World::started(4);
        let cluster = Cluster::simulated(&world);
        let plan = cluster.plan(Change::remove(["n4"]).finish(Finish::LeaveDrained)).await.unwrap();
        cluster.start(plan).await.unwrap().wait().await.unwrap();
        world.kill("n4");

        let result = if only_plans {
            Recommission::plan(&cluster, ["n4"]).await.map(drop)
        } else {
            cluster.recommission(&[NodeId(4)]).await
        };
        assert!(matches!(result, Err(Error::Refused(_))), "{result:?}");
        assert_eq!(class_of_n4(&cluster).await, NodeClass::Removed);
    }
}

/// Another operator has marked the dead n4. Planning its recommission warns that this "ends its repair",
/// whether or not n4 was drained before it died.
#[tokio::test]
async fn repair_of_another_operator_is_not_ended_without_a_warning() {
    assert_recommission_of_dead_n4_warns(World::started(4)).await;

    let drained = World::started(4);
    drained.cluster().drain(&SimHost::numbered(4).address).unwrap();
    assert_recommission_of_dead_n4_warns(drained).await;
}

/// Kills n4 and marks it by hand. Asserts that no cure advises a recommission, and that planning one warns.
async fn assert_recommission_of_dead_n4_warns(world: World) {
    world.add_host(SimHost::numbered(5));
    world.kill("n4");
    let until_seen_down = Duration::from_secs(30);
    world.advance(until_seen_down);
    world.cluster().decommission(&SimHost::numbered(1).address, &[NodeId(4)]).unwrap();
    let until_members_see_mark = Duration::from_secs(2);
    world.advance(until_members_see_mark);
    let cluster = Cluster::simulated(&world);

    let refusal = cluster.plan(Change::add(["n5"])).await.unwrap_err();
    let told = format!("{refusal} {:?}", refusal.cures()).to_lowercase();
    assert!(told.contains("already being decommissioned"), "{told}");
    assert!(!told.contains("recommission"), "{told}");

    let recommission = Recommission::plan(&cluster, ["n4"]).await.unwrap();
    assert!(recommission.warnings().iter().any(|warning| warning.text.contains("ends its repair")));
}

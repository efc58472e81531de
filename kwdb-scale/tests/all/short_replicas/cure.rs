//! The one call that cures the rows after a power cut.

use std::future::ready;

use kwdb_scale::core::policy::TS_REBALANCE;
use kwdb_scale::sim::MemStore;
use kwdb_scale::{CureOptions, Cured, Error, RewriteProgress, RowStatus};
use tokio::time::sleep;

use super::copies::plant_with_usual_ids;
use super::held_balancing::{is_off, stored_balancing};
use super::*;

async fn cure_with(
    cluster: &Cluster,
    approve: impl FnOnce(RowStatus) -> Option<RowStatus>,
) -> Result<Cured, Error> {
    cluster.cure_rows(CureOptions::default(), |seen| ready(approve(seen)), drop).await
}

async fn assert_cures(world: &World, cluster: &Cluster) {
    let cured = cure_with(cluster, Some).await.unwrap();
    assert!(cured.is_complete(), "{cured:#?}");
    assert_eq!(world.cluster().short_replicas(), []);
}

fn cut_site(world: &World, members: u32, short: &[u32]) {
    for node in 1..=members {
        world.kill(&format!("n{node}"));
    }
    for node in short {
        world.cluster().lose_rows(NodeId(*node));
    }
    world.advance(MINUTE);
}

/// Lets both clocks run.
async fn pass(world: &World, seconds: u32) {
    for _ in 0..seconds {
        world.advance(Duration::from_secs(1));
        sleep(Duration::from_secs(1)).await;
    }
}

async fn boot(world: &World, hosts: &[&str]) {
    for host in hosts {
        assert!(world.restart(host));
    }
    pass(world, 60).await;
}

#[tokio::test(start_paused = true)]
async fn cure_that_starts_before_the_nodes_holds_balancing_until_the_last_one_is_up() {
    let plant = Plant::with_members(4).await;
    cut_site(&plant.world, 4, &[1, 2]);
    let said = Mutex::new(Vec::new());

    let curing = plant.cluster.cure_rows(
        CureOptions::default(),
        |seen| ready(Some(seen)),
        |progress| {
            said.lock().unwrap().push(progress);
        },
    );
    let booting = async {
        pass(&plant.world, 20).await;
        boot(&plant.world, &["n1", "n2", "n3"]).await;
        assert!(is_off(&plant.world));
        assert_eq!(plant.cluster.status().await.unwrap().running, None);
        boot(&plant.world, &["n4"]).await;
    };
    let (cured, ()) = tokio::join!(curing, booting);

    assert!(cured.unwrap().is_complete());
    plant.assert_whole();
    let names_n4 =
        |progress: &_| matches!(progress, RewriteProgress::Waiting(cause) if cause.contains("node 4"));
    assert!(said.lock().unwrap().iter().any(names_n4), "{said:?}");
}

#[tokio::test(start_paused = true)]
async fn cure_that_is_declined_dropped_or_refused_leaves_balancing_off_for_the_next() {
    for way in ["declined", "dropped", "refused"] {
        let plant = Plant::with_members(3).await;
        plant.cut_power_of("n2", NodeId(2));
        plant.world.advance(MINUTE);

        match way {
            "declined" => assert!(cure_with(&plant.cluster, |_| None).await.unwrap().rewritten.is_none()),
            "dropped" => {
                let waiting_for_person =
                    plant.cluster.cure_rows(CureOptions::default(), |_| std::future::pending(), drop);
                tokio::time::timeout(10 * MINUTE, waiting_for_person).await.unwrap_err();
            }
            _ => {
                plant.world.kill("n3");
                plant.world.advance(MINUTE);
                assert!(matches!(cure_with(&plant.cluster, Some).await, Err(Error::Refused(_))));
                boot(&plant.world, &["n3"]).await;
            }
        }
        assert!(is_off(&plant.world), "{way}");
        assert!(plant.findings_of_status().await.contains(&"ts-rebalance-off".to_owned()), "{way}");

        assert_cures(&plant.world, &plant.cluster).await;
        assert_eq!(stored_balancing(&plant.world), None, "{way}");
    }
}

#[tokio::test(start_paused = true)]
async fn balancing_that_the_user_has_switched_off_stays_off_even_after_an_earlier_cure() {
    let plant = Plant::with_members(3).await;
    assert_cures(&plant.world, &plant.cluster).await;
    plant.world.cluster().set_setting(TS_REBALANCE, "false").unwrap();
    plant.lose_rows(NodeId(2));

    assert_cures(&plant.world, &plant.cluster).await;

    assert!(is_off(&plant.world));
}

#[tokio::test(start_paused = true)]
async fn node_that_was_being_emptied_starts_last_and_keeps_its_replicas() {
    let plant = Plant::with_members(4).await;
    plant.start_slow_removal().await;
    plant.cluster.simulate_crash().await;
    cut_site(&plant.world, 4, &[1, 2]);

    let outage = plant.cluster.outage().await;
    let last =
        outage.hosts.iter().filter(|host| host.starts_last).map(|host| host.host.as_ref().unwrap().as_str());
    assert_eq!(Vec::from_iter(last), ["n4"]);

    let booting = async {
        boot(&plant.world, &["n1", "n2", "n3"]).await;
        assert!(!plant.is_marked(NodeId(4)));
        boot(&plant.world, &["n4"]).await;
        pass(&plant.world, 120).await;
    };
    tokio::join!(assert_cures(&plant.world, &plant.cluster), booting);

    plant.resume().await.wait().await.unwrap();
    plant.assert_whole();
}

#[tokio::test(start_paused = true)]
async fn cure_restores_nothing_that_a_pause_needs() {
    let plant = Plant::with_members(3).await;
    let operation = plant.start(Change::add(["n9"])).await;
    crate::large::until(&operation, |_| plant.world.cluster().replica_count(NodeId(4)) > 0).await;
    operation.suspend_at(jiff::Timestamp::MIN).unwrap();
    operation.wait().await.unwrap_err();
    plant.cut_power_of("n2", NodeId(2));
    plant.world.advance(MINUTE);

    assert_cures(&plant.world, &plant.cluster).await;

    assert!(is_off(&plant.world));
    plant.resume().await.wait().await.unwrap();
    assert_eq!(stored_balancing(&plant.world), None);
}

#[tokio::test(start_paused = true)]
async fn running_operation_is_not_disturbed_if_no_member_has_crashed() {
    let plant = Plant::with_members(4).await;
    let operation = plant.start_slow_removal().await;

    assert!(matches!(cure_with(&plant.cluster, Some).await, Err(Error::Refused(_))));

    operation.wait().await.unwrap();
    assert!(!operation.ledger().saved.contains_key(TS_REBALANCE));
}

#[tokio::test(start_paused = true)]
async fn repair_begins_at_once_while_a_cure_waits_for_the_dead_member() {
    let plant = Plant::with_members(4).await;
    plant.world.kill("n3");
    plant.world.advance(MINUTE);

    let repairing = async {
        pass(&plant.world, 5).await;
        assert!(is_off(&plant.world));
        plant.start(Change::replace(["n3"], ["n9"]).gone()).await.wait().await.unwrap();
    };
    let (_, ()) = tokio::join!(cure_with(&plant.cluster, Some), repairing);

    assert_eq!(stored_balancing(&plant.world), None);
}

#[tokio::test(start_paused = true)]
async fn cure_holds_and_restores_balancing_while_the_shared_store_is_down() {
    let Plant { world, .. } = Plant::with_members(3).await;
    let store = MemStore::new(&world);
    let cluster = ClusterBuilder::simulated(&world).store(store.connect()).build().await.unwrap();
    store.fail_during(world.now()..jiff::Timestamp::MAX);
    world.cluster().lose_rows(NodeId(2));

    assert!(!cure_with(&cluster, |_| None).await.unwrap().is_complete());
    assert!(is_off(&world));

    assert_cures(&world, &cluster).await;
    assert_eq!(stored_balancing(&world), None);
}

#[tokio::test(start_paused = true)]
async fn replicas_without_any_row_are_copied_again_from_trusted_ones() {
    for members in [3, 4] {
        let plant = plant_with_usual_ids(members).await;
        plant.lose_rows(NodeId(3));
        let emptied = plant.world.cluster().short_replicas().len();

        let trusting =
            |seen: RowStatus| Some(seen.trust((1..=members.into()).filter(|id| *id != 3).map(NodeId)));
        let ticking = pass(&plant.world, 3600);
        let cured = tokio::select! {
            cured = cure_with(&plant.cluster, trusting) => cured.unwrap(),
            () = ticking => panic!("the copies have not ended"),
        };

        let table = &cured.rewritten.as_ref().unwrap().tables[0];
        assert!(cured.is_complete(), "{cured:#?}");
        assert_eq!((table.replicas_copied, table.rows_written), (emptied, 0));
        assert_eq!(plant.world.cluster().short_replicas(), []);
    }
}

#[tokio::test(start_paused = true)]
async fn operation_reports_no_loss_that_a_cure_has_restored() {
    let plant = Plant::with_members(4).await;
    let operation = plant.start_slow_removal().await;
    plant.cut_power_of("n2", NodeId(2));
    operation.wait().await.unwrap_err();
    plant.world.advance(5 * MINUTE);

    assert_cures(&plant.world, &plant.cluster).await;

    let proof = plant.resume().await.wait().await.unwrap();
    assert_eq!(short_nodes(proof.warnings()), [].into(), "{proof}");
}

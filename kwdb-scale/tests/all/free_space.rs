//! Disks that other files have filled.

use std::sync::Arc;
use std::time::Duration;

use kwdb_scale::core::ports::Ports;
use kwdb_scale::core::rows::Rows;
use kwdb_scale::sim::{Call, Fault, Faulty, SimHost, Which, World};
use kwdb_scale::{Change, Cluster, ClusterBuilder, Finding, NodeId, Severity, WarningKind};

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

fn severity_of_disk_check(findings: &[Finding]) -> Option<Severity> {
    findings.iter().filter(|finding| finding.check == "disk-free").map(|finding| finding.severity).max()
}

async fn with_free_space_on_every_disk(world: &World, free: u64) -> Cluster {
    let fill = Fault::Falsify(Arc::new(move |_, answer| {
        let Rows::Stores(stores) = &mut answer.rows else { return };
        for store in stores {
            store.capacity = Some(100 * GIB);
            store.available = Some(free);
        }
    }));
    let facts = Arc::new(Faulty::new(world, Arc::new(world.facts())).with(Call::Fetch, Which::All, fill));
    let builder =
        ClusterBuilder::simulated(world).ports(move |ports| Ports { facts: facts.clone(), ..ports });
    builder.build().await.unwrap()
}

#[tokio::test]
async fn only_a_removal_of_live_nodes_is_refused_for_a_full_disk() {
    struct Case {
        free: u64,
        in_live_removal: Option<Severity>,
        otherwise: Option<Severity>,
    }

    // Every disk has 100 GiB. The check warns from 95 % full, and refuses a removal that leaves less than 640
    // MiB free.
    for Case { free, in_live_removal, otherwise } in [
        Case { free: 10 * GIB, in_live_removal: None, otherwise: None },
        Case { free: 4 * GIB, in_live_removal: Some(Severity::Warn), otherwise: Some(Severity::Warn) },
        Case { free: 600 * MIB, in_live_removal: Some(Severity::Refuse), otherwise: Some(Severity::Warn) },
    ] {
        let world = World::started(4);
        world.add_host(SimHost::numbered(5));
        world.advance(Duration::from_secs(120));
        let cluster = with_free_space_on_every_disk(&world, free).await;
        let check =
            async |change: Change| severity_of_disk_check(cluster.review(change).await.unwrap().findings());

        assert_eq!(check(Change::remove(["n4"])).await, in_live_removal);
        assert_eq!(check(Change::add(["n5"])).await, otherwise);
        assert_eq!(severity_of_disk_check(&cluster.status().await.unwrap().findings), otherwise);

        world.kill("n4");
        let until_seen_down = Duration::from_secs(60);
        world.advance(until_seen_down);
        assert_eq!(check(Change::remove(["n4"]).gone()).await, otherwise);
    }
}

#[tokio::test]
async fn scale_out_names_a_new_disk_that_is_full() {
    let add_n4_with_free_space = async |free| {
        let world = World::started(3);
        world.add_host(SimHost::numbered(4));
        world.advance(Duration::from_secs(120));
        let cluster = with_free_space_on_every_disk(&world, free).await;

        let plan = cluster.plan(Change::add(["n4"])).await.unwrap();
        cluster.start(plan).await.unwrap().wait().await.unwrap()
    };

    // A disk has 100 GiB, and counts as full from 95 %.
    let proof = add_n4_with_free_space(10 * GIB).await;
    assert!(proof.warnings().iter().all(|warning| warning.kind != WarningKind::DiskFull), "{proof}");
    assert!(!proof.to_string().contains("% full"), "{proof}");

    let proof = add_n4_with_free_space(2 * GIB).await;
    let warning = proof.warnings().iter().find(|warning| warning.kind == WarningKind::DiskFull).unwrap();
    assert_eq!(warning.node, Some(NodeId(4)));
    assert!(proof.to_string().contains("% full"), "{proof}");
}

#[tokio::test]
async fn later_round_marks_no_node_if_the_disk_of_its_new_node_has_filled() {
    let world = World::started(3);
    world.add_host(SimHost::numbered(4));
    world.add_host(SimHost::numbered(5));
    world.advance(Duration::from_secs(120));
    let fill = Fault::Falsify(Arc::new(move |_, answer| {
        let Rows::Stores(stores) = &mut answer.rows else { return };
        for store in stores.iter_mut().filter(|store| store.node_id == NodeId(5)) {
            store.available = Some(20 * MIB);
        }
    }));
    let facts = Arc::new(Faulty::new(&world, Arc::new(world.facts())).with(Call::Fetch, Which::All, fill));
    let builder =
        ClusterBuilder::simulated(&world).ports(move |ports| Ports { facts: facts.clone(), ..ports });
    let cluster = builder.build().await.unwrap();

    let plan = cluster.plan(Change::replace(["n1", "n2"], ["n4", "n5"]).one_by_one()).await.unwrap();
    let operation = cluster.start(plan).await.unwrap();
    let stopped = operation.wait().await.unwrap_err();

    assert!(stopped.to_string().contains("no node was marked"), "{stopped}");
    assert_eq!(operation.ledger().marked, [NodeId(1)].into());
}

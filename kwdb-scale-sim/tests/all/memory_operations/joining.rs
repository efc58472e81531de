//! Scale-outs and their reports, and the reuse of removed machines.

use std::time::Duration;

use jiff::SignedDuration;
use kwdb_scale_core::assess::details::Details;
use kwdb_scale_core::execute::{End, Operation};
use kwdb_scale_core::observe::{ObserveOptions, observe};
use kwdb_scale_core::policy::TS_REBALANCE;
use kwdb_scale_core::request::{OldData, Options};
use kwdb_scale_core::safety::safe_to_wipe_with;
use kwdb_scale_core::topology::NodeId;
use kwdb_scale_sim::memory::{SimHost, World};

use super::{
    address, four_nodes_with_time_series_ranges, run_to_done, scale_in, scale_out, settled_cluster,
    try_plan_with,
};

fn four_nodes_with_node_4_down() -> World {
    let world = settled_cluster(4);
    world.cluster().kill_node(&address(4));
    let time_to_lose_liveness = Duration::from_secs(30);
    world.advance(time_to_lose_liveness);
    world
}

/// KWDB's scaling page requires all nodes to be live only for a scale-in. KWDB repairs a down node's ranges
/// after half an hour, long after the new node has joined.
#[tokio::test]
async fn scale_out_does_not_wait_for_the_repair_of_a_down_member() {
    let world = four_nodes_with_node_4_down();
    world.add_host(SimHost::numbered(5));

    let began = world.now();
    let report = run_to_done(&world, scale_out(&["n5"])).await.join("\n");

    let well_before_the_repair = SignedDuration::from_mins(20);
    assert!(world.now().duration_since(began) < well_before_the_repair, "{report}");
    assert!(report.contains("node 4"), "{report}");
    assert!(report.contains("is down; repair its network"), "{report}");
    assert!(world.cluster().under_replicated() > 0, "the scale-out must end before the repair");
}

/// Host n5 joins just after node 4 went down. When n6 joins an hour later, KWDB has copied the ranges of node
/// 4 to other members, so that second report need not mention it.
#[tokio::test]
async fn scale_out_does_not_report_a_down_member_whose_ranges_are_repaired() {
    let world = four_nodes_with_node_4_down();
    world.add_host(SimHost::numbered(5));
    run_to_done(&world, scale_out(&["n5"])).await;
    world.add_host(SimHost::numbered(6));
    let time_to_repair = Duration::from_hours(1);
    world.advance(time_to_repair);

    let report = run_to_done(&world, scale_out(&["n6"])).await.join("\n");

    assert!(!report.contains("is down"), "{report}");
}

#[tokio::test]
#[ignore = "slow"]
async fn adds_and_removes_the_same_host_twice() {
    let world = settled_cluster(4);
    let began = world.now();
    world.add_host(SimHost::numbered(5));

    // Each time that the host joins, it gets the next free node id.
    for id in [5, 6] {
        run_to_done(&world, scale_out(&["n5"])).await;
        assert_eq!(world.node_on("n5"), Some(NodeId(id)));
        run_to_done(&world, scale_in(&[id])).await;
        assert_eq!(world.cluster().replica_count(NodeId(id)), 0);

        // The machine comes back with an empty store, at the same address.
        let key = SimHost::numbered(5).store_key("/data/n5");
        assert!(world.cluster().wipe_store(&key));
    }

    let took = world.now().duration_since(began);
    assert!(took.as_secs() < 3600, "the four operations must end within an hour: {took:?}");
}

async fn three_hours_after_the_removal_of_node_4() -> World {
    let world = settled_cluster(4);
    run_to_done(&world, scale_in(&[4])).await;
    world.advance(Duration::from_hours(3));
    world
}

/// Gossip forgets a stopped node's address after two hours, but the last status that the node wrote still has
/// it.
#[tokio::test]
async fn removed_node_is_safe_to_wipe_after_gossip_has_forgotten_it() {
    let world = three_hours_after_the_removal_of_node_4().await;

    let ports = world.ports();
    let options = ObserveOptions::default();
    let no_host_access = None;
    let observation = observe(&*ports.facts, no_host_access, &options).await.unwrap();

    let node = &observation.nodes[&NodeId(4)];
    // The SQL address comes from gossip, whereas `address` is also in the status row.
    assert!(node.sql_address.known().is_none(), "gossip must have forgotten the node");
    assert_eq!(node.address.known(), Some(&address(4)));
    assert!(safe_to_wipe_with(&observation, &Details::default(), &[NodeId(4)]).is_yes());
}

/// Gossip forgets a stopped node's address after two hours, but the last status that the node wrote still has
/// it. So the plan can tell that the old data on n4 belongs to the removed node 4, and can move it aside.
#[tokio::test]
async fn removed_machine_rejoins_after_gossip_has_forgotten_it() {
    let world = three_hours_after_the_removal_of_node_4().await;
    let ports = world.ports();

    let options = Options { old_data: OldData::MoveAside, ..Options::default() };
    let plan = try_plan_with(&world, &ports, scale_out(&["n4"]), options).await.unwrap();
    assert!(plan.to_string().contains("move /data/n4 to /data/n4.node-4"), "{plan}");
    let consent = plan.consent();

    let end = Operation::begin(plan.approve(consent.unwrap()), ports).await.unwrap().run().await;
    assert!(matches!(end, End::Done(_)), "{end:?}");
    assert_eq!(world.node_on("n4"), Some(NodeId(5)));
}

fn number_after(report: &str, words: &str) -> u32 {
    let (_, rest) = report.split_once(words).unwrap_or_else(|| panic!("{report}"));
    rest.split([',', '\n']).next().unwrap().parse().unwrap()
}

#[tokio::test]
async fn scale_out_reports_the_new_nodes_time_series_ranges() {
    let world = four_nodes_with_time_series_ranges(20);
    world.cluster().set_setting(TS_REBALANCE, "true").unwrap();
    world.add_host(SimHost::numbered(5));

    let report = run_to_done(&world, scale_out(&["n5"])).await.join("\n");

    assert!(number_after(&report, "of 20 time-series ranges n5 (node 5) has ") > 0, "{report}");
    assert!(!report.contains("time-series data is not balanced"), "{report}");
}

/// With time-series rebalancing off, the new node reaches its share of replicas with relational ranges alone.
#[tokio::test]
async fn scale_out_warns_if_the_new_node_has_no_time_series_ranges() {
    let world = four_nodes_with_time_series_ranges(20);
    world.cluster().set_setting(TS_REBALANCE, "false").unwrap();
    world.add_host(SimHost::numbered(5));

    let report = run_to_done(&world, scale_out(&["n5"])).await.join("\n");

    assert_eq!(number_after(&report, "of 20 time-series ranges n5 (node 5) has "), 0, "{report}");
    assert!(report.contains("time-series data is not balanced"), "{report}");
}

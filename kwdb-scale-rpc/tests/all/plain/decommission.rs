//! The calls that decommission nodes and report their status.

use kwdb_scale_core::ports::{DecommissionControl, PortErrorKind};
use kwdb_scale_core::topology::{NodeId, StartMode};
use kwdb_scale_local::SystemClock;
use kwdb_scale_sim::contract::{self, ControlFixture};
use kwdb_scale_sim::process::{Pace, refusing_address};

use super::facts;
use crate::sim::{DEADLINE, SimCluster, fails, insecure};

#[tokio::test]
async fn the_rpc_client_meets_the_decommission_contract() {
    let sim = SimCluster::plain(5, Pace::Times(100.0)).await;
    let (_port_reservation, closed_port) = refusing_address().unwrap();
    contract::decommission_control(&ControlFixture {
        control: &insecure(),
        facts: &facts(&sim),
        clock: &SystemClock::new(),
        via: sim.via(1),
        leaving: [NodeId(4), NodeId(5)],
        nobody: closed_port,
    })
    .await;
}

#[tokio::test]
async fn a_single_replica_cluster_refuses_decommission_and_recommission_but_not_status() {
    let no_certs = None;
    let table_ranges = 0;
    let sim = SimCluster::new(3, StartMode::SingleReplica, Pace::Times(20.0), no_certs, table_ranges).await;
    let rpc = insecure();
    let (_port_reservation, closed_port) = refusing_address().unwrap();

    // The contract asserts that decommissioning is refused.
    contract::decommission_control_single_replica(&ControlFixture {
        control: &rpc,
        facts: &facts(&sim),
        clock: &SystemClock::new(),
        via: sim.via(1),
        leaving: [NodeId(2), NodeId(3)],
        nobody: closed_port,
    })
    .await;

    let error = fails(rpc.recommission(&sim.via(1), &[NodeId(2)], DEADLINE).await);
    assert_eq!(error.kind(), PortErrorKind::SingleReplica, "{}", error.chain());

    let status = rpc.status(&sim.via(1), &[NodeId(2)], DEADLINE).await.unwrap().unwrap();
    assert_eq!(status[0].node, NodeId(2));
    assert!(!status[0].decommissioning);
}

#[tokio::test]
async fn no_node_is_decommissioned_if_one_id_is_unknown() {
    let sim = SimCluster::plain(4, Pace::Times(20.0)).await;
    let rpc = insecure();
    let via = sim.via(1);

    let error = fails(rpc.mark(&via, &[NodeId(4), NodeId(99)], DEADLINE).await);
    assert_eq!(error.kind(), PortErrorKind::UnknownNode);
    let server_message = "unable to get liveness for 99: node not in the liveness table";
    assert!(error.chain().contains(server_message), "{}", error.chain());
    let text = error.to_string();
    assert!(text.starts_with(via.address.as_str()) && text.contains("asked about 4, 99"), "{text}");

    let all = rpc.status(&via, &[1, 2, 3, 4].map(NodeId), DEADLINE).await.unwrap().unwrap();
    assert!(all.iter().all(|s| !s.decommissioning && s.is_live), "{all:?}");
}

#[tokio::test]
async fn an_unknown_id_leaves_a_decommission_half_done_if_the_client_is_bypassed() {
    let sim = SimCluster::plain(4, Pace::Times(20.0)).await;
    let rpc = insecure();
    let via = sim.via(1);

    // The server marks the nodes one by one, and fails at 99. Our client checks all ids first to avoid that.
    let direct_call = sim.cluster.lock().unwrap().decommission(&via.address, &[NodeId(4), NodeId(99)]);
    assert!(direct_call.is_err());
    let node_4 = rpc.status(&via, &[NodeId(4)], DEADLINE).await.unwrap().unwrap();
    assert!(node_4[0].decommissioning);
}

#[tokio::test]
async fn a_repeated_id_gives_one_status_row() {
    let sim = SimCluster::plain(4, Pace::Times(20.0)).await;

    let rows = insecure().status(&sim.via(1), &[NodeId(4), NodeId(4)], DEADLINE).await.unwrap().unwrap();

    assert_eq!(rows.len(), 1);
}

#[tokio::test]
async fn an_empty_list_and_impossible_ids_are_config_errors() {
    let sim = SimCluster::plain(4, Pace::Times(20.0)).await;
    let rpc = insecure();
    let via = sim.via(1);

    // Node ids begin at 1, and must fit into an `i32`.
    for ids in [vec![], vec![NodeId(0)], vec![NodeId(u32::MAX)]] {
        let error = fails(rpc.mark(&via, &ids, DEADLINE).await);
        assert_eq!(error.kind(), PortErrorKind::Config, "{error}");
        assert_eq!(fails(rpc.status(&via, &ids, DEADLINE).await).kind(), PortErrorKind::Config);
    }
}

#[tokio::test]
async fn decommissioning_is_refused_while_a_node_is_upgrading() {
    let sim = SimCluster::plain(4, Pace::Times(20.0)).await;
    sim.cluster.lock().unwrap().set_upgrading(NodeId(2), true);

    let error = fails(insecure().mark(&sim.via(1), &[NodeId(4)], DEADLINE).await);

    assert_eq!(error.kind(), PortErrorKind::Upgrading, "{}", error.chain());
    let said = "can not run node decommission when cluster has node UPGRADING";
    assert!(error.chain().contains(said), "{}", error.chain());
}

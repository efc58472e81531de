//! The readiness of a node in each of its states.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use kwdb_scale_core::ports::{DecommissionControl, PortErrorKind};
use kwdb_scale_core::topology::{Address, NodeId};
use kwdb_scale_rpc::{AdminRpc, Readiness};
use kwdb_scale_sim::model::{Cluster, Config, NodeStart};
use kwdb_scale_sim::process::{Listeners, Pace, refusing_address, reserve_addresses};

use crate::sim::{self, DEADLINE, SimCluster, fails, with_short_timeouts};

/// Starts nodes that wait for init. Their ports are still closed.
fn uninitialised_nodes(addresses: &[Address]) -> (Arc<Mutex<Cluster>>, Listeners) {
    let mut cluster = Cluster::new(Config::default());
    for address in addresses {
        cluster.start_node(NodeStart::new(address.clone(), addresses.to_vec())).unwrap();
    }
    cluster.advance(Duration::from_secs(3));
    let cluster = Arc::new(Mutex::new(cluster));
    (cluster.clone(), Listeners::new(cluster, Pace::Times(1.0)))
}

#[tokio::test]
async fn an_uninitialised_node_reports_that_it_waits_for_init() {
    let (_reservation, addresses) = reserve_addresses(2).unwrap();
    let (_, mut listeners) = uninitialised_nodes(&addresses);
    listeners.open(&addresses[0]).await.unwrap();

    let rpc = with_short_timeouts();
    assert_eq!(rpc.ready(&addresses[0], DEADLINE).await.unwrap(), Readiness::WaitingForInit);

    let error = fails(rpc.status(&sim::gateway(1, &addresses[0]), &[NodeId(1)], DEADLINE).await);
    assert_eq!(error.kind(), PortErrorKind::NotInitialised, "{}", error.chain());
    assert!(
        error.chain().contains(
            "node waiting for init; /kwbase.server.serverpb.Admin/DecommissionStatus not available"
        )
    );
}

#[tokio::test]
async fn readiness_of_a_closed_port_is_unreachable() {
    let (_port_reservation, closed_port) = refusing_address().unwrap();
    let rpc = with_short_timeouts();

    let closed = rpc.ready(&closed_port, DEADLINE).await.unwrap();
    assert!(matches!(&closed, Readiness::Unreachable(why) if why.contains("refused")), "{closed:?}");
}

#[tokio::test]
async fn a_drained_node_reports_that_it_is_shutting_down() {
    let sim = SimCluster::plain(4, Pace::Times(20.0)).await;
    let rpc = with_short_timeouts();
    let node_4 = &sim.addresses[3];
    assert_eq!(rpc.ready(node_4, DEADLINE).await.unwrap(), Readiness::Ready);

    rpc.drain(node_4, DEADLINE, |_| {}).await.unwrap();
    assert_eq!(rpc.ready(node_4, DEADLINE).await.unwrap(), Readiness::ShuttingDown);

    // A draining node still answers status requests.
    let status = rpc.status(&sim.via(4), &[NodeId(4)], DEADLINE).await.unwrap().unwrap();
    assert!(status[0].draining && status[0].is_live, "{status:?}");
}

#[tokio::test]
async fn readiness_times_out_while_a_node_is_frozen() {
    let sim = SimCluster::plain(4, Pace::Times(20.0)).await;
    let rpc = with_short_timeouts();
    let node_3 = &sim.addresses[2];
    assert_eq!(rpc.ready(node_3, DEADLINE).await.unwrap(), Readiness::Ready);

    let set_frozen = |frozen| sim.cluster.lock().unwrap().freeze_node(node_3, frozen);
    set_frozen(true);
    for channel in ["existing channel", "new channel"] {
        let error = fails(rpc.ready(node_3, Duration::from_millis(600)).await);
        assert_eq!(error.kind(), PortErrorKind::Deadline, "{channel}: {error}");
    }

    set_frozen(false);
    assert_eq!(rpc.ready(node_3, DEADLINE).await.unwrap(), Readiness::Ready);
}

#[tokio::test]
async fn node_of_another_cluster_gets_no_call() {
    let sim = SimCluster::plain(4, Pace::Times(20.0)).await;
    let id = sim.cluster.lock().unwrap().cluster_id().unwrap().clone();
    let [ours, theirs] =
        [id.clone(), "south".into()].map(|id| AdminRpc::builder().cluster_id(id).build().unwrap());

    let mark = fails(theirs.mark_gone(&sim.via(1), &[NodeId(4)], DEADLINE).await);
    let drain = fails(theirs.drain(&sim.addresses[3], DEADLINE, |_| {}).await);

    for error in [mark, drain] {
        assert_eq!(error.kind(), PortErrorKind::Unreachable);
        assert!(error.chain().contains(id.as_str()), "{error}");
    }
    let status = ours.status(&sim.via(1), &[NodeId(4)], DEADLINE).await.unwrap().unwrap();
    assert!(!status[0].decommissioning && !status[0].draining, "{status:?}");
}

#[tokio::test]
async fn node_without_a_cluster_is_asked_again_once_it_has_one() {
    let (_reservation, addresses) = reserve_addresses(2).unwrap();
    let (cluster, mut listeners) = uninitialised_nodes(&addresses);
    listeners.open(&addresses[0]).await.unwrap();
    let rpc = AdminRpc::builder().cluster_id("south".into()).build().unwrap();
    assert_eq!(rpc.ready(&addresses[0], DEADLINE).await.unwrap(), Readiness::WaitingForInit);

    cluster.lock().unwrap().init(&addresses[0]).unwrap();
    cluster.lock().unwrap().advance(Duration::from_secs(10));

    let readiness = rpc.ready(&addresses[0], DEADLINE).await.unwrap();
    assert!(matches!(readiness, Readiness::Unreachable(_)), "{readiness}");
}

//! The reuse of the channel to a node.

use std::time::Duration;

use kwdb_scale_core::ports::{DecommissionControl, PortErrorKind};
use kwdb_scale_core::topology::NodeId;
use kwdb_scale_sim::model::NodeStart;
use kwdb_scale_sim::process::Pace;

use crate::sim::{DEADLINE, SimCluster, fails, insecure};

#[tokio::test]
async fn the_client_reconnects_after_a_node_restarts() {
    let mut sim = SimCluster::plain(4, Pace::Times(20.0)).await;
    let rpc = insecure();
    let via = sim.via(4);
    // The first call opens the channel that the restart will break.
    rpc.status(&via, &[NodeId(1)], DEADLINE).await.unwrap();

    sim.cluster.lock().unwrap().kill_node(&via.address);
    let time_to_close_port = Duration::from_millis(300);
    tokio::time::sleep(time_to_close_port).await;
    let error = fails(rpc.mark(&via, &[NodeId(3)], DEADLINE).await);
    assert_eq!(error.kind(), PortErrorKind::Unreachable, "{error}");
    assert!(error.to_string().contains("refused"), "{error}");

    let start = NodeStart::new(via.address.clone(), sim.addresses.clone());
    sim.cluster.lock().unwrap().start_node(start).unwrap();
    sim.listeners.open(&via.address).await.unwrap();
    let time_to_start = Duration::from_millis(200);
    tokio::time::sleep(time_to_start).await;
    let status = rpc.status(&via, &[NodeId(4)], DEADLINE).await.unwrap().unwrap();
    assert_eq!(status[0].node, NodeId(4));
}

#[tokio::test]
async fn one_channel_carries_many_concurrent_calls() {
    let sim = SimCluster::plain(4, Pace::Times(20.0)).await;
    let rpc = insecure();
    let via = sim.via(4);
    let nodes = [NodeId(1)];
    // The first call opens the channel.
    rpc.status(&via, &nodes, DEADLINE).await.unwrap();

    let crowd = (0..50).map(|_| rpc.status(&via, &nodes, DEADLINE));
    for answer in join_all(crowd).await {
        answer.unwrap();
    }
}

async fn join_all<F: Future>(all: impl Iterator<Item = F>) -> Vec<F::Output> {
    let mut all: Vec<_> = all.map(Box::pin).collect();
    let mut done: Vec<Option<F::Output>> = all.iter().map(|_| None).collect();
    std::future::poll_fn(|cx| {
        for (future, done) in all.iter_mut().zip(&mut done).filter(|(_, done)| done.is_none()) {
            if let std::task::Poll::Ready(output) = future.as_mut().poll(cx) {
                *done = Some(output);
            }
        }
        if done.iter().all(Option::is_some) { std::task::Poll::Ready(()) } else { std::task::Poll::Pending }
    })
    .await;
    done.into_iter().flatten().collect()
}

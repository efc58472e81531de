//! Unit-tests code that uses the ports, with the mocks from the `mock` feature of `kwdb-scale-core` and no
//! cluster.
//!
//! `cargo run --example unit_test_with_mocks` runs the tests as a program; `cargo test --examples` as tests.

use std::process::ExitCode;
use std::time::Duration;

use kwdb_scale_core::ports::{
    DecommissionControl, DecommissionStatus, Gateway, MockDecommissionControl, PortError, PortErrorKind,
};
use kwdb_scale_core::topology::NodeId;

/// The application code under test: recommissions a node, and retries once if the connection is lost.
async fn recommission_with_retry(
    control: &dyn DecommissionControl,
    via: &Gateway,
    node: NodeId,
) -> Result<(), PortError> {
    let deadline = Duration::from_secs(10);
    let answer = match control.recommission(via, &[node], deadline).await {
        Err(e) if e.kind() == PortErrorKind::ConnectionLost => {
            control.recommission(via, &[node], deadline).await?
        }
        other => other?,
    };

    match answer.iter().find(|status| status.node == node) {
        Some(status) if !status.decommissioning => Ok(()),
        _ => Err(PortError::new(PortErrorKind::Malformed, format!("{node} is still marked"))),
    }
}

fn gateway() -> Gateway {
    Gateway {
        node: NodeId(1),
        address: "10.0.0.1:26257".into(),
        sql_address: "10.0.0.1:26257".into(),
        host: None,
    }
}

fn still_marked(node: NodeId) -> DecommissionStatus {
    DecommissionStatus { node, is_live: true, replicas: 7, decommissioning: true, draining: false }
}

fn recommissioned(node: NodeId) -> DecommissionStatus {
    DecommissionStatus { decommissioning: false, ..still_marked(node) }
}

async fn recommission_is_retried_after_a_lost_connection() -> Result<(), String> {
    let mut control = MockDecommissionControl::new();
    let mut calls = 0;
    control
        .expect_recommission()
        .withf(|via, nodes, _| via.node == gateway().node && nodes == [NodeId(4)])
        .times(2)
        .returning(move |_, _, _| {
            calls += 1;
            match calls {
                1 => Err(PortError::new(PortErrorKind::ConnectionLost, "reset by peer")),
                _ => Ok(vec![recommissioned(NodeId(4))]),
            }
        });

    recommission_with_retry(&control, &gateway(), NodeId(4)).await.map_err(|e| e.to_string())
}

async fn recommission_is_not_retried_for_an_unknown_node() -> Result<(), String> {
    let mut control = MockDecommissionControl::new();
    control.expect_recommission().times(1).returning(|_, _, _| {
        Err(PortError::new(PortErrorKind::UnknownNode, "node not in the liveness table"))
    });
    match recommission_with_retry(&control, &gateway(), NodeId(99)).await {
        Err(e) if e.kind() == PortErrorKind::UnknownNode => Ok(()),
        other => Err(format!("{other:?}")),
    }
}

async fn recommission_fails_if_the_node_is_still_decommissioning() -> Result<(), String> {
    let mut control = MockDecommissionControl::new();
    control.expect_recommission().times(1).returning(|_, _, _| Ok(vec![still_marked(NodeId(4))]));
    match recommission_with_retry(&control, &gateway(), NodeId(4)).await {
        Err(e) if e.to_string().contains("still marked") => Ok(()),
        other => Err(format!("{other:?}")),
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let results = [
        ("a lost connection is tried again", recommission_is_retried_after_a_lost_connection().await),
        ("an unknown node is not tried again", recommission_is_not_retried_for_an_unknown_node().await),
        ("success is not taken at its word", recommission_fails_if_the_node_is_still_decommissioning().await),
    ];

    let mut exit = ExitCode::SUCCESS;
    for (name, result) in results {
        match result {
            Ok(()) => println!("ok: {name}"),
            Err(why) => {
                println!("failed: {name}: {why}");
                exit = ExitCode::FAILURE;
            }
        }
    }
    exit
}

#[cfg(test)]
mod tests {
    /// The mock loses the connection once, and expects a second call, which succeeds. The assertions are in a
    /// function of their own, so that `main` can run them too.
    #[tokio::test]
    async fn recommission_is_retried_after_a_lost_connection() {
        super::recommission_is_retried_after_a_lost_connection().await.unwrap();
    }

    /// The mock answers `UnknownNode`, and panics at a second call. The assertions are in a function of their
    /// own, so that `main` can run them too.
    #[tokio::test]
    async fn recommission_is_not_retried_for_an_unknown_node() {
        super::recommission_is_not_retried_for_an_unknown_node().await.unwrap();
    }

    /// The mock answers `Ok` with a node that is still decommissioning. The assertions are in a function of
    /// their own, so that `main` can run them too.
    #[tokio::test]
    async fn recommission_fails_if_the_node_is_still_decommissioning() {
        super::recommission_fails_if_the_node_is_still_decommissioning().await.unwrap();
    }
}

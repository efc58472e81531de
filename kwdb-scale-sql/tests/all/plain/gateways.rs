//! Tests queries that may go to any of several gateways.

use std::time::Duration;

use kwdb_scale_core::ports::PortErrorKind;
use kwdb_scale_core::rows::Query;
use kwdb_scale_core::topology::Address;
use kwdb_scale_sim::process::refusing_address;
use kwdb_scale_sql::SqlSource;
use tokio::time::Instant;

use super::{healthy_node, node_that_rejects_logins, source};
use crate::fake::Fake;

async fn silent_node() -> Fake {
    Fake::start(|_, stream, _| async move {
        tokio::time::sleep(Duration::from_secs(60)).await;
        drop(stream);
        Ok(())
    })
    .await
}

fn source_with_startup_timeout(seeds: Vec<Address>, timeout: Duration) -> SqlSource {
    let builder = SqlSource::builder(seeds).connect_timeout(Duration::from_secs(1));
    builder.startup_timeout(timeout).build().unwrap()
}

/// While it waits for one seed, the source connects to the others.
#[tokio::test]
async fn timeouts_of_unresponsive_seeds_do_not_add_up() {
    let one = silent_node().await;
    let two = silent_node().await;
    let three = silent_node().await;
    let seeds = [&one, &two, &three].map(|node| node.address.clone());

    let begun = Instant::now();
    let error = source_with_startup_timeout(seeds.to_vec(), Duration::from_secs(2))
        .fetch_any(&seeds, &Query::Cluster)
        .await
        .unwrap_err();

    assert_eq!(error.kind(), PortErrorKind::Deadline);
    // Each seed gets 1 s to connect and 2 s to start up, so one after another they would take 9 s.
    assert!(begun.elapsed() < Duration::from_secs(6), "three of them took {:?}", begun.elapsed());
}

#[tokio::test]
async fn a_healthy_seed_answers_before_an_unresponsive_one_times_out() {
    let silent = silent_node().await;
    let good = healthy_node().await;
    let seeds = [silent.address.clone(), good.address.clone()];

    let begun = Instant::now();
    let answer = source_with_startup_timeout(seeds.to_vec(), Duration::from_secs(30))
        .fetch_any(&seeds, &Query::Cluster)
        .await
        .unwrap();

    assert_eq!(answer.gateway, good.address);
    assert!(begun.elapsed() < Duration::from_secs(10), "{:?}", begun.elapsed());
}

async fn draining_node() -> Fake {
    node_that_rejects_logins("57P01", "server is not accepting clients").await
}

async fn node_that_rejects_the_password() -> Fake {
    node_that_rejects_logins("XXUUU", "password authentication failed for user root").await
}

#[tokio::test]
async fn gateways_that_are_down_or_draining_are_skipped() {
    let (_reservation, dead) = refusing_address().unwrap();
    let draining = draining_node().await;
    let alive = healthy_node().await;
    // This gateway would fail the call, but the first answer ends the search before its turn.
    let refusing = node_that_rejects_the_password().await;
    let source = source(&dead);
    let gateways = [dead.clone(), draining.address.clone(), alive.address.clone(), refusing.address.clone()];

    let answer = source.fetch_any(&gateways, &Query::Cluster).await.unwrap();

    assert_eq!(answer.gateway, alive.address);
}

#[tokio::test]
async fn the_next_gateway_is_not_tried_after_a_rejected_password() {
    let refusing = node_that_rejects_the_password().await;
    let alive = healthy_node().await;
    let gateways = [refusing.address.clone(), alive.address.clone()];

    let e = source(&refusing.address).fetch_any(&gateways, &Query::Cluster).await.unwrap_err();

    assert_eq!(e.kind(), PortErrorKind::Authentication);
}

#[tokio::test]
async fn the_error_names_each_gateway_if_all_fail() {
    let (_reservation, dead) = refusing_address().unwrap();
    let draining = draining_node().await;
    let source = source(&dead);

    let e = source.fetch_any(&[dead.clone(), draining.address.clone()], &Query::Cluster).await.unwrap_err();

    // The kind is that of the first gateway that accepted a connection.
    assert_eq!(e.kind(), PortErrorKind::ShuttingDown);
    let message = e.to_string();
    assert!(message.contains("none of 2"));
    assert!(message.contains(dead.as_str()));
    assert!(message.contains(draining.address.as_str()));
}

#[tokio::test]
async fn the_error_of_a_single_gateway_keeps_its_kind() {
    let (_reservation, dead) = refusing_address().unwrap();
    let source = source(&dead);

    let e = source.fetch_any(&[dead], &Query::Cluster).await.unwrap_err();

    assert_eq!(e.kind(), PortErrorKind::Unreachable);
}

#[tokio::test]
async fn an_empty_list_of_gateways_is_a_configuration_error() {
    let (_reservation, dead) = refusing_address().unwrap();
    let source = source(&dead);

    assert_eq!(source.fetch_any(&[], &Query::Cluster).await.unwrap_err().kind(), PortErrorKind::Config);
}

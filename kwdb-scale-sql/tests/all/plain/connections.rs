//! Tests how connections are opened, shared, closed and reopened for queries.

use std::time::Duration;

use kwdb_scale_core::ports::{FactSource, PortErrorKind};
use kwdb_scale_core::rows::{Query, Rows};
use kwdb_scale_core::topology::StoreId;
use kwdb_scale_sql::SqlSource;

use super::{canned_rows, healthy_node, source};
use crate::fake::{self, Fake, Talk, cells, error, failure, table};

async fn node_that_notes_login_parameters() -> Fake {
    Fake::start(|_, stream, heard| async move {
        let mut talk = Talk::new(stream, heard);
        let parameters = talk.log_in().await?;
        talk.note(format!(
            "{} {} {}",
            parameters["user"], parameters["database"], parameters["application_name"]
        ));
        talk.serve(canned_rows).await
    })
    .await
}

#[tokio::test]
async fn an_answer_has_the_rows_the_address_and_the_time_of_its_node() {
    let node = healthy_node().await;
    let source = source(&node.address);

    let answer = source.fetch(&node.address, &Query::Cluster).await.unwrap();

    assert_eq!(answer.gateway, node.address);
    // The fake node puts this fixed time into its answers.
    assert_eq!(answer.server_time.to_string(), "2026-11-23T13:44:29.277952469Z");
    assert_eq!(answer.rows, canned_rows(&Query::Cluster));
}

#[tokio::test]
async fn consecutive_queries_reuse_one_connection() {
    let node = healthy_node().await;
    let source = source(&node.address);

    source.fetch(&node.address, &Query::Cluster).await.unwrap();
    let counts = Query::ReplicaCounts(vec![StoreId(4), StoreId(5)]);
    assert_eq!(source.fetch(&node.address, &counts).await.unwrap().rows, canned_rows(&counts));
    assert_eq!(source.fetch(&node.address, &Query::Zones).await.unwrap().rows, Rows::Zones(vec![]));

    assert_eq!(node.connections(), 1);
    assert_eq!(source.seeds(), std::slice::from_ref(&node.address), "queries leave the seeds unchanged");
}

#[tokio::test]
async fn a_session_has_the_default_user_database_application_name_and_timeout() {
    let node = node_that_notes_login_parameters().await;
    let source = source(&node.address);

    source.fetch(&node.address, &Query::Cluster).await.unwrap();

    let heard = node.heard();
    let user_database_and_application = "root system kwdb-scale".to_owned();
    assert!(heard.contains(&user_database_and_application), "{heard:?}");
    // `Q` marks a query. The timeout is in milliseconds.
    assert!(heard.contains(&"Q SET statement_timeout = 15000".to_owned()), "{heard:?}");
}

#[tokio::test]
async fn dropping_the_source_ends_its_session() {
    let node = healthy_node().await;
    let source = source(&node.address);
    source.fetch(&node.address, &Query::Cluster).await.unwrap();

    drop(source);

    // `X` is the message with which a client ends its session.
    node.wait_for("X ").await;
}

#[tokio::test]
async fn an_idle_connection_is_closed() {
    let node = healthy_node().await;
    let source = source(&node.address);
    let connections_after_pause = async |idle_seconds| {
        source.fetch(&node.address, &Query::Cluster).await.unwrap();

        for _ in 0..idle_seconds {
            tokio::time::advance(Duration::from_secs(1)).await;
        }

        source.fetch(&node.address, &Query::Cluster).await.unwrap();
        node.connections()
    };

    // Every 120 s, a task closes the connections that were not used since its previous run.
    for _ in 0..3 {
        assert_eq!(connections_after_pause(100).await, 1, "short pauses do not add up");
    }
    assert_eq!(
        connections_after_pause(250).await,
        2,
        "this pause spans two runs, so a new connection is needed"
    );
}

#[tokio::test]
async fn concurrent_queries_to_one_node_share_a_connection() {
    let node = healthy_node().await;
    let source = source(&node.address);

    let concurrent_queries = 8;
    let tasks: Vec<_> = (1..=concurrent_queries)
        .map(|n| {
            let source = source.clone();
            let gateway = node.address.clone();
            tokio::spawn(async move {
                let query = Query::ReplicaCounts(vec![StoreId(n)]);
                (source.fetch(&gateway, &query).await.unwrap().rows, canned_rows(&query))
            })
        })
        .collect();

    for task in tasks {
        let (got, wanted) = task.await.unwrap();
        assert_eq!(got, wanted);
    }
    assert_eq!(node.connections(), 1);
}

async fn node_with_connection_limit_and_ranges(max_connections: usize, ranges: u32) -> Fake {
    Fake::start(move |connection_number, stream, heard| async move {
        let mut talk = Talk::new(stream, heard);
        if connection_number > max_connections {
            talk.startup().await?;
            return talk.send(&error("XXUUU", "too many clients already")).await;
        }

        talk.log_in().await?;
        // `Q` is a query. The client first lists the ranges, and then asks for the leaseholder of each.
        while let Some(('Q', text)) = talk.message().await? {
            if text.starts_with("SET ") {
                talk.send(&fake::done("SET")).await?;
            } else if text.contains("AS start_key FROM") {
                let keys = (1..=ranges).map(|range| vec![Some(range.to_string()), Some("00".to_owned())]);
                talk.send(&cells(&["range_id", "start_key"], &Vec::from_iter(keys))).await?;
            } else if text.contains("lease_holder(") {
                talk.send(&cells(&["lease_holder"], &[vec![Some("1".to_owned())]])).await?;
            } else {
                talk.answer(&text, &canned_rows).await?;
            }
        }
        Ok(())
    })
    .await
}

/// `Query::Touch` asks for the leaseholders of ranges. For 32 ranges, the source tries to open eight extra
/// connections.
#[tokio::test]
async fn leaseholders_of_all_ranges_are_fetched_even_if_extra_connections_are_refused() {
    const RANGES: u32 = 32;
    const MAX_CONNECTIONS: usize = 3;

    let node = node_with_connection_limit_and_ranges(MAX_CONNECTIONS, RANGES).await;

    let touch = Query::Touch { stores: vec![StoreId(4)], ranges: Vec::new(), limit: RANGES };
    let answer = source(&node.address).fetch(&node.address, &touch).await.unwrap();
    let Rows::Leases(leases) = answer.rows else { panic!("{answer:?}") };
    assert_eq!(leases.len(), RANGES as usize);
    assert!(node.connections() > MAX_CONNECTIONS, "the node must have refused some");
}

async fn node_that_hangs_once() -> Fake {
    Fake::start(|number, stream, heard| async move {
        let mut talk = Talk::new(stream, heard);
        talk.log_in().await?;
        if number == 1 {
            talk.message().await?;
            return talk.message().await.map(drop);
        }
        talk.serve(canned_rows).await
    })
    .await
}

#[tokio::test]
async fn a_timeout_closes_the_connection_and_the_next_query_reconnects() {
    let node = node_that_hangs_once().await;
    let source = SqlSource::builder([node.address.clone()]).deadline(Duration::from_secs(2)).build().unwrap();

    let e = source.fetch(&node.address, &Query::Cluster).await.unwrap_err();
    assert_eq!(e.kind(), PortErrorKind::Deadline);
    assert!(e.to_string().contains("no answer within 2 s (cluster)"), "{e}");
    node.wait_for_disconnect().await;

    assert_eq!(
        source.fetch(&node.address, &Query::Cluster).await.unwrap().rows,
        canned_rows(&Query::Cluster)
    );
    assert_eq!(node.connections(), 2, "the connection that hung, and a new one");
}

#[tokio::test]
async fn cancelling_a_query_closes_its_connection() {
    let node = node_that_hangs_once().await;
    let source = source(&node.address);

    let unanswered_query = Query::ReplicaCounts(vec![StoreId(1)]);
    let asking =
        tokio::time::timeout(Duration::from_millis(200), source.fetch(&node.address, &unanswered_query));
    assert!(asking.await.is_err(), "the timeout cancels the query");
    node.wait_for_disconnect().await;

    let next_query = Query::ReplicaCounts(vec![StoreId(2)]);
    assert_eq!(source.fetch(&node.address, &next_query).await.unwrap().rows, canned_rows(&next_query));
}

#[tokio::test]
async fn a_truncated_response_is_reported_as_a_lost_connection() {
    let node = Fake::start(|_, stream, heard| async move {
        let mut talk = Talk::new(stream, heard);
        talk.log_in().await?;
        talk.message().await?;
        let bytes = table(&Query::Cluster, &canned_rows(&Query::Cluster));
        let missing_bytes = 20;
        talk.send(&bytes[..bytes.len() - missing_bytes]).await
    })
    .await;
    let source = source(&node.address);

    let error = source.fetch(&node.address, &Query::Cluster).await.unwrap_err();

    assert_eq!(error.kind(), PortErrorKind::ConnectionLost, "{error}");
    assert_eq!(node.connections(), 1, "a new connection that is lost is not tried again");
}

/// Starts a node that ends its first connection with the bytes of `farewell`. Later connections work.
async fn node_that_hangs_up_at_the_second_query(farewell: Vec<u8>) -> Fake {
    Fake::start(move |connection_number, stream, heard| {
        let farewell = farewell.clone();
        async move {
            let mut talk = Talk::new(stream, heard);
            talk.log_in().await?;
            if connection_number == 1 {
                let (_, text) = talk.message().await?.unwrap();
                talk.answer(&text, &canned_rows).await?;
                // Close only when the next query arrives, so that the client cannot notice earlier.
                talk.message().await?;
                return talk.send(&farewell).await;
            }
            talk.serve(canned_rows).await
        }
    })
    .await
}

#[tokio::test]
async fn reconnects_and_retries_when_a_reused_connection_has_died() {
    // The node closes its first connection either silently or with an error.
    for farewell in [vec![], error("57P01", "server is shutting down")] {
        let node = node_that_hangs_up_at_the_second_query(farewell).await;
        let source = source(&node.address);

        source.fetch(&node.address, &Query::Cluster).await.unwrap();
        assert_eq!(
            source.fetch(&node.address, &Query::Cluster).await.unwrap().rows,
            canned_rows(&Query::Cluster)
        );
        assert_eq!(node.connections(), 2, "the connection that died, and a new one");
    }
}

#[tokio::test]
async fn a_query_is_retried_after_a_serialization_failure() {
    let node = Fake::start(|_, stream, heard| async move {
        let mut talk = Talk::new(stream, heard);
        talk.log_in().await?;
        talk.message().await?;
        let serialization_failure =
            failure("40001", "restart transaction: TransactionRetryWithProtoRefreshError");
        talk.send(&serialization_failure).await?;
        talk.serve(canned_rows).await
    })
    .await;
    let source = source(&node.address);

    let answer = source.fetch(&node.address, &Query::Cluster).await.unwrap();

    assert_eq!(answer.rows, canned_rows(&Query::Cluster));
    assert_eq!(node.connections(), 1, "the retry uses the same connection");
}

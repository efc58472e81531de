//! Tests without TLS: queries, error kinds, lost connections, deadlines, settings and fallback gateways.
use crate::fake;

use std::time::{Duration, Instant};

use fake::{Fake, Talk, cells, closed_port, error, failure, table};
use kwdb_scale_core::ports::{FactSource, PortErrorKind, SettingsControl};
use kwdb_scale_core::rows::{ClusterRow, Query, ReplicaCountRow, Rows, SettingRow};
use kwdb_scale_core::secret::Secret;
use kwdb_scale_core::statement;
use kwdb_scale_core::topology::{Address, NodeId, StoreId};
use kwdb_scale_sql::{Secure, SqlSource};
use tokio::io::AsyncReadExt;

fn source(seed: &Address) -> SqlSource {
    SqlSource::builder([seed.clone()]).build().unwrap()
}

/// Returns a source with short timeouts, for nodes that do not respond.
fn source_with_short_timeouts(seed: &Address) -> SqlSource {
    SqlSource::builder([seed.clone()])
        .connect_timeout(Duration::from_millis(300))
        .startup_timeout(Duration::from_millis(300))
        .build()
        .unwrap()
}

/// Returns the rows with which the fake nodes answer a query.
fn canned_rows(query: &Query) -> Rows {
    match query {
        Query::Cluster => Rows::Cluster(ClusterRow {
            cluster_id: "0105c1ba-2c3b-4f61-a04b-ed6d6110c0c4".into(),
            gateway_node: NodeId(1),
            build: Some("V3.2.1".into()),
            is_admin: Some(true),
        }),
        Query::ReplicaCounts(stores) => Rows::ReplicaCounts(
            stores.iter().map(|s| ReplicaCountRow { store_id: *s, replicas: u64::from(s.0) * 10 }).collect(),
        ),
        Query::Settings(_) => Rows::Settings(vec![SettingRow {
            name: "server.time_until_store_dead".into(),
            value: "30m0s".into(),
        }]),
        Query::Zones => Rows::Zones(vec![]),
        other => panic!("{other:?} is not asked in these tests"),
    }
}

async fn healthy_node() -> Fake {
    Fake::start(|_, stream, heard| async move {
        let mut talk = Talk::new(stream, heard);
        talk.log_in().await?;
        talk.serve(canned_rows).await
    })
    .await
}

/// Starts a healthy node that adds the user, database and application name of a login to what it has heard.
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

        tokio::time::pause();
        tokio::time::sleep(Duration::from_secs(idle_seconds)).await;
        tokio::time::resume();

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

async fn node_that_fails_statements(code: &'static str, text: &'static str) -> Fake {
    Fake::start(move |_, stream, heard| async move {
        let mut talk = Talk::new(stream, heard);
        talk.log_in().await?;
        while talk.message().await?.is_some() {
            talk.send(&failure(code, text)).await?;
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn statement_errors_map_to_the_right_error_kind() {
    for (sqlstate, server_message, kind, expected_text) in [
        ("57P01", "server is shutting down", PortErrorKind::ShuttingDown, "draining or shutting down"),
        (
            "57014",
            "query execution canceled due to statement timeout",
            PortErrorKind::Deadline,
            "aborted the statement",
        ),
        (
            "42501",
            "only users with the admin role are allowed to read kwdb_internal.gossip_nodes",
            PortErrorKind::Denied,
            "fix: GRANT admin TO root",
        ),
        ("42703", "column \"x\" does not exist", PortErrorKind::Unsupported, "[42703]"),
        ("XXUUU", "unknown cluster setting 'x'", PortErrorKind::Unsupported, "lacks the setting"),
        ("XX000", "something\n  else", PortErrorKind::Other, "something else [XX000]"),
    ] {
        let node = node_that_fails_statements(sqlstate, server_message).await;

        let e = source(&node.address).fetch(&node.address, &Query::Cluster).await.unwrap_err();
        assert_eq!(e.kind(), kind, "{e}");
        let line = e.to_string();
        assert!(line.starts_with(&format!("{}: ", node.address)), "{line}");
        assert!(line.contains(expected_text), "{line}");
        assert!(!line.contains('\n'));
    }
}

async fn node_that_rejects_logins(code: &'static str, text: &'static str) -> Fake {
    Fake::start(move |_, stream, heard| async move {
        let mut talk = Talk::new(stream, heard);
        talk.startup().await?;
        talk.send(&error(code, text)).await
    })
    .await
}

#[tokio::test]
async fn login_errors_map_to_the_right_error_kind() {
    // Each case has the node's SQLSTATE and message. `XXUUU` is KWDB's code for errors without a category, so
    // there the message decides.
    for (code, text, kind) in [
        ("XXUUU", "password authentication failed for user root", PortErrorKind::Authentication),
        ("57P01", "server is not accepting clients", PortErrorKind::ShuttingDown),
        ("08P01", "node is running secure mode, SSL connection required", PortErrorKind::Tls),
        ("XXUUU", "node is running secure mode, SSL connection required", PortErrorKind::Tls),
        ("53300", "sorry, too many clients already", PortErrorKind::Unreachable),
        ("XXUUU", "too many clients already", PortErrorKind::Unreachable),
        (
            "XXUUU",
            "remaining connection slots are reserved for superuser connections",
            PortErrorKind::Unreachable,
        ),
        ("XXUUU", "operation \"get-user-timeout\" timed out after 10s", PortErrorKind::Unreachable),
    ] {
        let node = node_that_rejects_logins(code, text).await;

        let e = source(&node.address).fetch(&node.address, &Query::Cluster).await.unwrap_err();
        assert_eq!(e.kind(), kind, "{e}");
    }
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

async fn node_that_never_answers_a_login() -> Fake {
    Fake::start(|_, stream, heard| async move {
        let mut talk = Talk::new(stream, heard);
        talk.startup().await?;
        talk.message().await.map(drop)
    })
    .await
}

#[tokio::test]
async fn login_to_a_node_that_waits_for_init_times_out_with_a_hint() {
    let node = node_that_never_answers_a_login().await;

    let error =
        source_with_short_timeouts(&node.address).fetch(&node.address, &Query::Cluster).await.unwrap_err();

    assert_eq!(error.kind(), PortErrorKind::Deadline);
    assert!(error.to_string().contains("it waits for init"), "{error}");
    node.wait_for_disconnect().await;
}

/// Starts a node that accepts connections and never responds.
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

/// Starts a node that answers no query on its first connection, and every query on later ones.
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

#[tokio::test]
async fn a_parse_error_names_the_column_and_the_value() {
    let node = Fake::start(|_, stream, heard| async move {
        let mut talk = Talk::new(stream, heard);
        talk.log_in().await?;
        talk.message().await?;
        // The last column must be a number, but holds "many".
        let row = ["2026-11-23 13:44:29+00:00", "t", "4", "many"].map(|c| Some(c.to_owned())).to_vec();
        talk.send(&cells(&["server_time", "present", "store_id", "replicas"], &[row])).await?;
        talk.message().await.map(drop)
    })
    .await;

    let query = Query::ReplicaCounts(vec![StoreId(4)]);
    let e = source(&node.address).fetch(&node.address, &query).await.unwrap_err();
    assert_eq!(e.kind(), PortErrorKind::Malformed);
    assert!(e.to_string().contains("column 'replicas' holds 'many'"), "{e}");
}

async fn node_that_asks_for_a_password() -> Fake {
    Fake::start(|_, stream, heard| async move {
        let mut talk = Talk::new(stream, heard);
        talk.startup().await?;
        let cleartext_password_request = fake::message('R', &[0, 0, 0, 3]);
        talk.send(&cleartext_password_request).await?;
        talk.message().await.map(drop)
    })
    .await
}

#[tokio::test]
async fn no_password_is_sent_over_plaintext() {
    let node = node_that_asks_for_a_password().await;

    let error = source(&node.address).fetch(&node.address, &Query::Cluster).await.unwrap_err();

    assert_eq!(error.kind(), PortErrorKind::Tls);
    assert!(error.to_string().contains("the node runs in secure mode"), "{error}");
    node.wait_for_disconnect().await;
    // The node got nothing between the startup message and the end of the connection.
    assert_eq!(node.heard(), ["startup", "end"]);
}

#[tokio::test]
async fn secure_mode_sends_nothing_to_a_node_that_refuses_tls() {
    let node = Fake::start(|_, stream, heard| async move {
        let mut talk = Talk::new(stream, heard);
        talk.startup().await?;
        // `N` declines the request for TLS.
        talk.send(b"N").await?;
        let mut rest = Vec::new();
        talk.stream.read_to_end(&mut rest).await?;
        talk.note(format!("{} bytes more", rest.len()));
        Ok(())
    })
    .await;
    let any_ca = rcgen::generate_simple_self_signed(vec!["ca".to_owned()]).unwrap().cert.pem();
    let source = SqlSource::builder([node.address.clone()])
        .security(Secure::ca_pem(any_ca).password(Secret::new("Alice_12345")))
        .build()
        .unwrap();

    let e = source.fetch(&node.address, &Query::Cluster).await.unwrap_err();
    assert_eq!(e.kind(), PortErrorKind::Tls);
    assert!(e.to_string().contains("does not support TLS"), "{e}");
    node.wait_for("0 bytes more").await;
    assert_eq!(node.heard(), ["SSLRequest", "0 bytes more"]);
}

#[tokio::test]
async fn a_closed_port_or_unknown_host_is_reported_as_unreachable() {
    let dead = closed_port().await;
    let e = source(&dead).fetch(&dead, &Query::Cluster).await.unwrap_err();
    assert_eq!(e.kind(), PortErrorKind::Unreachable);
    assert!(e.to_string().contains("refused"), "{e}");

    let address = Address::new("name.invalid:26257");
    let e = source(&address).fetch(&address, &Query::Cluster).await.unwrap_err();
    assert_eq!(e.kind(), PortErrorKind::Unreachable);
    assert!(e.to_string().contains("'name.invalid' cannot be resolved"), "{e}");
}

#[tokio::test]
async fn invalid_addresses_are_rejected_before_connecting() {
    for seeds in [vec![], vec!["127.0.0.1"], vec!["127.0.0.1:0"], vec![":26257"], vec!["/tmp/x:26257"]] {
        let error = SqlSource::builder(seeds.clone()).build().unwrap_err();
        assert_eq!(error.kind(), PortErrorKind::Config, "{seeds:?}");
    }

    let source = source(&Address::new("127.0.0.1:26257"));
    // A gateway is checked too. This one has no port.
    let error = source.fetch(&Address::new("h"), &Query::Cluster).await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Config);
    assert!(error.to_string().contains("'h' is not an SQL address"), "{error}");
}

async fn draining_node() -> Fake {
    node_that_rejects_logins("57P01", "server is not accepting clients").await
}

async fn node_that_rejects_the_password() -> Fake {
    node_that_rejects_logins("XXUUU", "password authentication failed for user root").await
}

#[tokio::test]
async fn gateways_that_are_down_or_draining_are_skipped() {
    let dead = closed_port().await;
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
    let dead = closed_port().await;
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
    let dead = closed_port().await;
    let source = source(&dead);

    let e = source.fetch_any(&[dead], &Query::Cluster).await.unwrap_err();

    assert_eq!(e.kind(), PortErrorKind::Unreachable);
}

#[tokio::test]
async fn an_empty_list_of_gateways_is_a_configuration_error() {
    let source = source(&closed_port().await);

    assert_eq!(source.fetch_any(&[], &Query::Cluster).await.unwrap_err().kind(), PortErrorKind::Config);
}

/// Starts a node that accepts every setting except those named `unknown.*`.
async fn node_with_settings() -> Fake {
    Fake::start(|_, stream, heard| async move {
        let mut talk = Talk::new(stream, heard);
        talk.log_in().await?;
        while let Some((_, text)) = talk.message().await? {
            if text.starts_with("SET CLUSTER SETTING unknown.") {
                talk.send(&failure("XXUUU", "unknown cluster setting 'unknown.x'")).await?;
            } else if text.starts_with("SET CLUSTER SETTING ") {
                talk.send(&fake::done("SET CLUSTER SETTING")).await?;
            } else if text == "SHOW CLUSTER SETTING version" {
                talk.send(&cells(&["version"], &[vec![Some("20.1-3".to_owned())]])).await?;
            } else {
                talk.answer(&text, &canned_rows).await?;
            }
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_setting_is_read_whatever_the_case_of_its_name() {
    // On this node, `server.time_until_store_dead` is 30m0s.
    let node = node_with_settings().await;
    let source = source(&node.address);
    let gateway = &node.address;
    let name = "server.time_until_store_dead";

    assert_eq!(source.get(gateway, name).await.unwrap().as_deref(), Some("30m0s"));
    assert_eq!(source.get(gateway, "SERVER.time_until_store_dead").await.unwrap().as_deref(), Some("30m0s"));

    // `Q` marks a query.
    let expected_query = statement::sql(&Query::Settings(vec![name.to_owned()]));
    assert!(node.heard().contains(&format!("Q {expected_query}")));
}

/// The setting `version` is read with a statement of its own.
#[tokio::test]
async fn the_version_setting_is_read() {
    // On this node, `version` is 20.1-3.
    let node = node_with_settings().await;
    let source = source(&node.address);
    let gateway = &node.address;

    assert_eq!(source.get(gateway, "version").await.unwrap().as_deref(), Some("20.1-3"));
}

#[tokio::test]
async fn an_unknown_setting_is_read_as_none() {
    let node = node_with_settings().await;
    let source = source(&node.address);
    let gateway = &node.address;

    assert_eq!(source.get(gateway, "unknown.x").await.unwrap(), None);
}

#[tokio::test]
async fn changing_an_unknown_setting_is_unsupported() {
    let node = node_with_settings().await;
    let source = source(&node.address);
    let gateway = &node.address;

    let e = source.set(gateway, "unknown.x", "1").await.unwrap_err();

    assert_eq!(e.kind(), PortErrorKind::Unsupported);
}

#[tokio::test]
async fn a_quote_in_the_value_of_a_setting_is_escaped() {
    let node = node_with_settings().await;
    let source = source(&node.address);
    let gateway = &node.address;
    let name = "server.time_until_store_dead";

    source.set(gateway, name, "it's").await.unwrap();

    // `Q` marks a query.
    assert!(node.heard().contains(&format!("Q SET CLUSTER SETTING {name} = 'it''s'")), "{:?}", node.heard());
}

#[tokio::test]
async fn an_invalid_setting_name_is_never_sent() {
    let node = node_with_settings().await;
    let source = source(&node.address);
    let gateway = &node.address;

    let e = source.set(gateway, "a = 1; DROP DATABASE app; --", "1").await.unwrap_err();

    assert_eq!(e.kind(), PortErrorKind::Config);
    assert!(node.heard().is_empty(), "{:?}", node.heard());
}

//! Tests the kinds and messages of errors.

use std::time::Duration;

use kwdb_scale_core::ports::{FactSource, PortErrorKind};
use kwdb_scale_core::rows::Query;
use kwdb_scale_core::secret::Secret;
use kwdb_scale_core::topology::{Address, StoreId};
use kwdb_scale_sim::process::refusing_address;
use kwdb_scale_sql::{Secure, SqlSource};
use tokio::io::AsyncReadExt;

use super::{node_that_rejects_logins, source};
use crate::fake::{self, Fake, Talk, cells, failure};

fn source_with_short_timeouts(seed: &Address) -> SqlSource {
    SqlSource::builder([seed.clone()])
        .connect_timeout(Duration::from_millis(300))
        .startup_timeout(Duration::from_millis(300))
        .build()
        .unwrap()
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
    let (_reservation, dead) = refusing_address().unwrap();
    let e = source(&dead).fetch(&dead, &Query::Cluster).await.unwrap_err();
    assert_eq!(e.kind(), PortErrorKind::Unreachable);
    assert!(e.to_string().contains("refused"), "{e}");

    // A name with an empty label is invalid, so no name server is asked.
    let address = Address::new("no..host:26257");
    let e = source(&address).fetch(&address, &Query::Cluster).await.unwrap_err();
    assert_eq!(e.kind(), PortErrorKind::Unreachable);
    assert!(e.to_string().contains("'no..host' cannot be resolved"), "{e}");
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

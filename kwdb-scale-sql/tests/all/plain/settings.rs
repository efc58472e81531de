//! Tests reading and changing cluster settings, and moving a replica.

use std::time::Duration;

use kwdb_scale_core::ports::{PortErrorKind, SettingsControl};
use kwdb_scale_core::rows::Query;
use kwdb_scale_core::statement;
use kwdb_scale_core::topology::{NodeId, RangeId};

use super::{canned_rows, source};
use crate::fake::{self, Fake, Talk, cells, failure};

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

/// Takes the timeout of a relocation. Then fails the relocation with `code`, or hangs up without one.
async fn node_that_fails_a_relocation(code: Option<&'static str>) -> Fake {
    Fake::start(move |_, stream, heard| async move {
        let mut talk = Talk::new(stream, heard);
        talk.log_in().await?;
        talk.set().await?;
        while talk.message().await?.is_some()
            && let Some(code) = code
        {
            talk.send(&failure(code, "it has failed")).await?;
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn relocation_has_its_own_timeout_and_is_never_sent_twice() {
    for (code, kind) in [
        (None, PortErrorKind::ConnectionLost),
        (Some("40001"), PortErrorKind::Other),
        (Some("42883"), PortErrorKind::Unsupported),
    ] {
        let node = node_that_fails_a_relocation(code).await;
        let source = source(&node.address);

        let moving =
            source.relocate(&node.address, RangeId(7), NodeId(1), NodeId(4), Duration::from_secs(600));
        let error = moving.await.unwrap_err();

        assert_eq!(error.kind(), kind, "{error}");
        let queries = Vec::from_iter(node.heard().into_iter().filter(|line| line.starts_with("Q ")));
        assert_eq!(queries[1..], ["Q SET statement_timeout = 600000", "Q SELECT relocate_range(7, 1, 4)"]);
    }
}

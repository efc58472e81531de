//! Runs the contract tests of `FactSource` and `SettingsControl` against a simulated cluster over TCP.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kwdb_scale_core::ports::{FactSource, SettingsControl};
use kwdb_scale_core::rows::{Query, Rows};
use kwdb_scale_core::topology::{Address, NodeId};
use kwdb_scale_sim::contract::{self, FactsFixture, WallClock};
use kwdb_scale_sim::model::{Cluster, Config, NodeStart, Security};
use kwdb_scale_sim::process::{Listeners, Pace, refusing_address, reserve_addresses};
use kwdb_scale_sim::{certs, contract::KillNode};
use kwdb_scale_sql::{Secure, SqlSource};

use crate::idle_time::count_only_idle_time;

/// Runs both suites on four nodes, so that every range keeps its quorum when one node is killed.
async fn assert_contracts_hold(security: Security, certs: Option<&Path>) {
    count_only_idle_time();

    let (_reservation, addresses) = reserve_addresses(4).unwrap();
    let (_refusing, nobody) = refusing_address().unwrap();

    let mut cluster = Cluster::new(Config { security: security.clone(), ..Config::default() });
    for address in &addresses {
        let start = NodeStart::new(address.clone(), addresses.to_vec());
        cluster.start_node(NodeStart { security: security.clone(), ..start }).unwrap();
    }
    cluster.advance(Duration::from_secs(2));
    cluster.init(&addresses[0]).unwrap();
    cluster.advance(Duration::from_secs(300));
    let cluster = Arc::new(Mutex::new(cluster));
    let mut listeners = Listeners::new(Arc::clone(&cluster), Pace::Times(20.0));
    let mut builder = SqlSource::builder(addresses.to_vec());
    if let Some(certs) = certs {
        listeners = listeners.secure(certs).unwrap();
        builder = builder.security(Secure::certs_dir(certs, "root"));
    }
    for address in &addresses {
        listeners.open(address).await.unwrap();
    }
    let source = builder.build().unwrap();
    let kill: KillNode<'_> =
        Box::new(|address: &Address| assert!(cluster.lock().unwrap().kill_node(address)));
    let fixture = FactsFixture {
        source: &source,
        gateways: addresses.to_vec(),
        nobody,
        clock: &WallClock::default(),
        kill: Mutex::new(Some(kill)),
    };
    contract::settings_control(&source, &fixture).await;
    contract::fact_source(&fixture).await;
}

/// The contracts are the tests that every adapter for facts and settings must pass. Here the SQL adapter runs
/// them against four simulated nodes.
#[tokio::test]
async fn port_contracts_hold_on_an_insecure_cluster() {
    let no_certs_dir = None;
    assert_contracts_hold(Security::Insecure, no_certs_dir).await;
}

/// The contracts are the tests that every adapter for facts and settings must pass. Here the SQL adapter runs
/// them over TLS.
#[tokio::test]
async fn port_contracts_hold_on_a_secure_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let certs_dir = dir.path().join("certs");
    certs::create(&certs_dir, &["127.0.0.1"], &["root"]).unwrap();
    let security = Security::Ca(std::fs::read_to_string(certs_dir.join("ca.crt")).unwrap());

    assert_contracts_hold(security, Some(&certs_dir)).await;
}

#[tokio::test]
async fn relocated_replica_shows_in_the_log_of_ranges() {
    count_only_idle_time();
    let (_reservation, addresses) = reserve_addresses(4).unwrap();
    let gateway = &addresses[0];
    let mut cluster = Cluster::new(Config { first_store_id: 1, ..Config::default() });
    for address in &addresses {
        cluster.start_node(NodeStart::new(address.clone(), addresses.to_vec())).unwrap();
    }
    cluster.advance(Duration::from_secs(2));
    cluster.init(gateway).unwrap();
    cluster.advance(Duration::from_secs(300));
    let mut listeners = Listeners::new(Arc::new(Mutex::new(cluster)), Pace::Times(20.0));
    listeners.open(gateway).await.unwrap();
    let source = SqlSource::builder([gateway.clone()]).build().unwrap();

    let listed = source.fetch(gateway, &Query::Ranges).await.unwrap();
    let Rows::Ranges(ranges) = listed.rows else { panic!() };
    let range = ranges.last().unwrap();
    let (holders, free): (Vec<u32>, Vec<u32>) =
        (1..=4).partition(|id| range.replicas.iter().any(|store| store.0 == *id));
    let deadline = Duration::from_secs(600);
    source.relocate(gateway, range.range_id, NodeId(holders[0]), NodeId(free[0]), deadline).await.unwrap();

    let since = listed.server_time;
    let Rows::RangeLog(log) = source.fetch(gateway, &Query::RangeLog { since }).await.unwrap().rows else {
        panic!()
    };
    assert!(log.oldest.unwrap() < since && log.changed[&range.range_id] >= since, "{log:?}");
    assert_eq!(log.retention.unwrap().as_hours(), 720);

    let since = since + Duration::from_secs(86_400);
    let Rows::RangeLog(quiet) = source.fetch(gateway, &Query::RangeLog { since }).await.unwrap().rows else {
        panic!()
    };
    assert_eq!((quiet.oldest, quiet.retention, quiet.changed.len()), (log.oldest, log.retention, 0));
}

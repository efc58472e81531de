//! Tests the simulator's in-process listeners with a real PostgreSQL client.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kwdb_scale_core::rows::{Query, Rows};
use kwdb_scale_core::statement;
use kwdb_scale_core::topology::Address;
use kwdb_scale_sim::certs;
use kwdb_scale_sim::model::{Cluster, Config, NodeStart, Security, Shared};
use kwdb_scale_sim::process::{Listeners, Pace, reserve_addresses};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio_postgres::{Client, NoTls, SimpleQueryMessage};
use tokio_postgres_rustls::MakeRustlsConnect;

struct ListeningNodes {
    cluster: Shared,
    addresses: Vec<Address>,
    listeners: Listeners,
    _reservation: Vec<TcpSocket>,
}

impl ListeningNodes {
    fn model(&self) -> std::sync::MutexGuard<'_, Cluster> {
        self.cluster.lock().unwrap()
    }
}

async fn three_insecure_nodes() -> ListeningNodes {
    let no_certs = None;
    three_nodes_with(Config { security: Security::Insecure, ..Config::default() }, no_certs).await
}

/// Starts three nodes, and lets them replicate their ranges. Their clock moves only when a test advances it.
async fn three_nodes_with(config: Config, certs: Option<&Path>) -> ListeningNodes {
    let security = config.security.clone();
    let (reservation, addresses) = reserve_addresses(3).unwrap();
    let mut cluster = Cluster::new(config);
    for address in &addresses {
        let start =
            NodeStart { security: security.clone(), ..NodeStart::new(address.clone(), addresses.clone()) };
        cluster.start_node(start).unwrap();
    }
    cluster.advance(Duration::from_secs(2));
    cluster.init(&addresses[0]).unwrap();
    cluster.advance(Duration::from_secs(300));
    let cluster = Arc::new(Mutex::new(cluster));
    let mut listeners = Listeners::new(Arc::clone(&cluster), Pace::Manual);
    if let Some(certs) = certs {
        listeners = listeners.secure(certs).unwrap();
    }
    for address in &addresses {
        listeners.open(address).await.unwrap();
    }
    ListeningNodes { cluster, addresses, listeners, _reservation: reservation }
}

async fn connect(address: &Address) -> Result<Client, tokio_postgres::Error> {
    let config = format!("host=127.0.0.1 port={} user=root", address.port().unwrap());
    let (client, connection) = tokio_postgres::connect(&config, NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

fn cells(messages: &[SimpleQueryMessage]) -> Vec<Vec<Option<String>>> {
    let rows = messages.iter().filter_map(|m| match m {
        SimpleQueryMessage::Row(row) => Some(row),
        _ => None,
    });
    rows.map(|row| (0..row.len()).map(|i| row.get(i).map(str::to_owned)).collect()).collect()
}

async fn select(client: &Client, sql: &str) -> Vec<Vec<Option<String>>> {
    cells(&client.simple_query(sql).await.unwrap())
}

async fn wait_until_closed(client: &Client) {
    while !client.is_closed() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

fn code_and_message(error: &tokio_postgres::Error) -> (String, String) {
    let error = error.as_db_error().unwrap_or_else(|| panic!("{error}"));
    (error.code().code().to_owned(), error.message().to_owned())
}

#[tokio::test]
async fn reserved_ports_are_not_handed_out() {
    // Without the reservation, dozens of these attempts would get one of the ports.
    let (_reservation, reserved) = reserve_addresses(100).unwrap();

    for _ in 0..5000 {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = Address::new(listener.local_addr().unwrap().to_string());
        assert!(!reserved.contains(&address), "{address}");
    }
}

#[tokio::test]
async fn reserved_port_refuses_until_a_server_listens() {
    let (_reservation, reserved) = reserve_addresses(1).unwrap();
    let address = reserved[0].as_str();

    let error = TcpStream::connect(address).await.unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::ConnectionRefused);

    let _server = TcpListener::bind(address).await.unwrap();
    TcpStream::connect(address).await.unwrap();
}

#[tokio::test]
async fn core_queries_over_sql_return_the_models_rows() {
    let nodes = three_insecure_nodes().await;
    let address = &nodes.addresses[1];
    let client = connect(address).await.unwrap();
    let Rows::Stores(stores) = nodes.model().rows(address, &Query::Stores).unwrap().rows else { panic!() };
    let stores: Vec<_> = stores.iter().map(|s| s.store_id).collect();

    for query in [
        Query::Cluster,
        Query::Liveness,
        Query::Nodes,
        Query::Stores,
        Query::Ranges,
        Query::ReplicaCounts(stores.clone()),
        Query::RangesOn { stores, limit: 3 },
        Query::Zones,
        Query::Jobs,
        Query::Settings(vec!["server.time_until_store_dead".to_owned()]),
    ] {
        let rows = select(&client, &statement::sql(&query)).await;
        let answer = statement::parse(&query, address, statement::columns(&query), &rows).unwrap();

        let expected = nodes.model().rows(address, &query).unwrap();
        assert_eq!(answer.rows, expected.rows, "{query:?}");
    }
}

#[tokio::test]
async fn answers_several_statements_in_one_query() {
    let nodes = three_insecure_nodes().await;
    let client = connect(&nodes.addresses[0]).await.unwrap();

    let rows = select(&client, "SET statement_timeout = '5s'; SELECT 1; SELECT version()").await;
    assert_eq!(rows[0], [Some("1".to_owned())]);
    assert!(rows[1][0].as_deref().unwrap().starts_with("KaiwuDB V3.4.0 "));
}

#[tokio::test]
async fn documented_health_query_counts_no_bad_ranges_in_a_healthy_cluster() {
    let nodes = three_insecure_nodes().await;
    let client = connect(&nodes.addresses[0]).await.unwrap();

    // The query from KWDB's page on scaling.
    let health_query = "SELECT sum((metrics->>'ranges.unavailable')::DECIMAL)::INT AS ranges_unavailable,
       sum((metrics->>'ranges.underreplicated')::DECIMAL)::INT AS ranges_underreplicated
    FROM kwdb_internal.kv_store_status;";
    assert_eq!(select(&client, health_query).await, [[Some("0".to_owned()), Some("0".to_owned())]]);
}

#[tokio::test]
async fn changed_setting_is_shown_in_its_normalized_form() {
    let nodes = three_insecure_nodes().await;
    let client = connect(&nodes.addresses[0]).await.unwrap();

    client.simple_query("SET CLUSTER SETTING server.time_until_store_dead = '75s'").await.unwrap();
    let shown = client.simple_query("SHOW CLUSTER SETTING server.time_until_store_dead").await.unwrap();
    assert_eq!(cells(&shown), [[Some("1m15s".to_owned())]]);
}

#[tokio::test]
async fn unsupported_queries_fail_without_ending_the_session() {
    let nodes = three_insecure_nodes().await;
    let client = connect(&nodes.addresses[0]).await.unwrap();

    let syntax_error = "42601";
    let error = client.simple_query("SELECT * FROM nosuch").await.unwrap_err();
    assert_eq!(
        code_and_message(&error),
        (syntax_error.into(), "the simulator does not know this statement: SELECT * FROM nosuch".into())
    );

    // `query` uses the extended protocol, which is not supported.
    let error = client.query("SELECT 1", &[]).await.unwrap_err();
    let feature_not_supported = "0A000";
    assert_eq!(code_and_message(&error).0, feature_not_supported);

    // The session is still usable after both errors.
    client.simple_query("SELECT 1").await.unwrap();
}

#[tokio::test]
async fn unknown_user_cannot_log_in() {
    let nodes = three_insecure_nodes().await;
    let config = format!("host=127.0.0.1 port={} user=nosuchuser", nodes.addresses[0].port().unwrap());
    let Err(error) = tokio_postgres::connect(&config, NoTls).await else { panic!() };
    // Even an insecure node reports an unknown user as a failed password, with its generic error code.
    assert_eq!(
        code_and_message(&error),
        ("XXUUU".into(), "password authentication failed for user nosuchuser".into())
    );
}

#[tokio::test]
async fn old_release_rejects_newer_queries_as_recorded() {
    let no_certs = None;
    let nodes = three_nodes_with(Config::release("V2.2.2"), no_certs).await;
    let client = connect(&nodes.addresses[0]).await.unwrap();
    let recordings = concat!(env!("CARGO_MANIFEST_DIR"), "/../kwdb-scale-core/tests/data/releases/V2.2.2");

    for (query, file) in [(Query::Streams, "streams"), (Query::Blocks("plant".into()), "time-series-blocks")]
    {
        let recorded = std::fs::read_to_string(format!("{recordings}/{file}.err")).unwrap();
        let (code, _) = code_and_message(&client.simple_query(&statement::sql(&query)).await.unwrap_err());
        assert!(recorded.contains(&format!("SQLSTATE: {code}")), "{file}: {code}");
    }
}

async fn connect_as_non_admin(nodes: &ListeningNodes) -> Client {
    let is_admin = false;
    nodes.listeners.set_user("bob", "Bob_123456", is_admin);
    let config = format!("host=127.0.0.1 port={} user=bob", nodes.addresses[0].port().unwrap());
    let (client, connection) = tokio_postgres::connect(&config, NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

#[tokio::test]
async fn non_admin_user_cannot_read_the_topology() {
    let nodes = three_insecure_nodes().await;
    let client = connect_as_non_admin(&nodes).await;

    let insufficient_privilege = "42501";
    let error = client.simple_query(&statement::sql(&Query::Nodes)).await.unwrap_err();
    assert_eq!(
        code_and_message(&error),
        (
            insufficient_privilege.into(),
            "only users with the admin role are allowed to read kwdb_internal.gossip_nodes".into()
        )
    );
}

#[tokio::test]
async fn cluster_query_shows_that_the_user_is_no_admin() {
    let nodes = three_insecure_nodes().await;
    let client = connect_as_non_admin(&nodes).await;
    let query = Query::Cluster;

    let rows = select(&client, &statement::sql(&query)).await;

    let answer = statement::parse(&query, &nodes.addresses[0], statement::columns(&query), &rows).unwrap();
    let Rows::Cluster(row) = answer.rows else { panic!() };
    assert_eq!(row.is_admin, Some(false));
}

/// KWDB silently omits zones for such a user. So the reply also says whether the user is an admin, and the
/// parser accepts it only then.
#[tokio::test]
async fn zones_read_by_a_non_admin_user_are_rejected_by_the_parser() {
    let nodes = three_insecure_nodes().await;
    let client = connect_as_non_admin(&nodes).await;
    let query = Query::Zones;

    let rows = select(&client, &statement::sql(&query)).await;

    assert!(statement::parse(&query, &nodes.addresses[0], statement::columns(&query), &rows).is_err());
}

#[tokio::test]
async fn drained_node_refuses_clients_until_it_is_restarted() {
    let mut nodes = three_insecure_nodes().await;
    let address = nodes.addresses[2].clone();

    drain_and_assert_that_clients_are_refused(&nodes, &address).await;

    kill_and_wait_until_port_closes(&nodes, &address).await;
    let restart = NodeStart::new(address.clone(), nodes.addresses.clone());
    nodes.model().start_node(restart).unwrap();
    nodes.listeners.open(&address).await.unwrap();
    let time_to_start = Duration::from_secs(5);
    nodes.model().advance(time_to_start);

    connect(&address).await.expect("the restarted node must accept clients");
}

async fn drain_and_assert_that_clients_are_refused(nodes: &ListeningNodes, address: &Address) {
    let idle = connect(address).await.unwrap();
    let transaction = connect(address).await.unwrap();
    transaction.simple_query("BEGIN; SELECT 1").await.unwrap();

    // The first phase of a drain closes idle sessions, and waits for the open transaction.
    nodes.model().refuse_clients(address).unwrap();
    assert!(nodes.model().drain_waits_until(address).is_some());
    wait_until_closed(&idle).await;
    // The busy session still works, and opens another transaction for the second phase.
    transaction.simple_query("SELECT 1; ROLLBACK; BEGIN").await.unwrap();
    let admin_shutdown = "57P01";
    let error = connect(address).await.unwrap_err();
    assert_eq!(code_and_message(&error), (admin_shutdown.into(), "server is not accepting clients".into()));

    // The second phase also cuts off the transaction. New clients are still refused.
    nodes.model().drain(address).unwrap();
    wait_until_closed(&transaction).await;
    let error = connect(address).await.unwrap_err();
    assert_eq!(code_and_message(&error).0, admin_shutdown);
}

async fn kill_and_wait_until_port_closes(nodes: &ListeningNodes, address: &Address) {
    nodes.model().kill_node(address);
    // The port is closed a moment after the connections.
    while tokio::net::TcpStream::connect(address.as_str()).await.is_ok() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn clients_stall_until_the_quorum_is_restored() {
    let mut nodes = three_insecure_nodes().await;
    let client = connect(&nodes.addresses[0]).await.unwrap();

    // With two of three nodes dead, no range has a quorum.
    for address in &nodes.addresses[1..] {
        assert!(nodes.model().kill_node(address));
    }
    let new_connection = connect(&nodes.addresses[0]);
    let query = client.simple_query("SELECT 1");
    tokio::pin!(new_connection, query);
    let either_finishes = async {
        tokio::select! { _ = &mut new_connection => "connected", _ = &mut query => "answered" }
    };
    let outcome = tokio::time::timeout(Duration::from_millis(200), either_finishes).await;
    assert!(outcome.is_err(), "both must still be waiting: {outcome:?}");

    for address in &nodes.addresses[1..] {
        let restart = NodeStart::new(address.clone(), nodes.addresses.clone());
        nodes.model().start_node(restart).unwrap();
        nodes.listeners.open(address).await.unwrap();
    }
    let time_to_regain_quorum = Duration::from_secs(30);
    nodes.model().advance(time_to_regain_quorum);
    query.await.unwrap();
    new_connection.await.unwrap();
}

enum ClientCert<'a> {
    Missing,
    RootFrom(&'a Path),
}

fn connector_trusting(ca_dir: &Path, client_cert: ClientCert<'_>) -> MakeRustlsConnect {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(ca_dir.join("ca.crt")).unwrap()).unwrap();
    let builder = rustls::ClientConfig::builder_with_provider(kwdb_scale_tls::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots);

    let ClientCert::RootFrom(dir) = client_cert else {
        return MakeRustlsConnect::new(builder.with_no_client_auth());
    };
    let certificate = CertificateDer::from_pem_file(dir.join("client.root.crt")).unwrap();
    let key = PrivateKeyDer::from_pem_file(dir.join("client.root.key")).unwrap();
    MakeRustlsConnect::new(builder.with_client_auth_cert(vec![certificate], key).unwrap())
}

#[tokio::test]
async fn secure_node_requires_a_certificate_or_a_password() {
    let tmp = tempfile::tempdir().unwrap();
    let cluster_certs = tmp.path().join("ours");
    let other_ca_certs = tmp.path().join("theirs");
    certs::create(&cluster_certs, &["127.0.0.1"], &["root"]).unwrap();
    certs::create(&other_ca_certs, &["127.0.0.1"], &["root"]).unwrap();

    let security = Security::Ca(std::fs::read_to_string(cluster_certs.join("ca.crt")).unwrap());
    let nodes = three_nodes_with(Config { security, ..Config::default() }, Some(&cluster_certs)).await;
    let is_admin = true;
    nodes.listeners.set_user("alice", "Alice_12345", is_admin);

    let port = nodes.addresses[0].port().unwrap();
    assert_root_certificate_authenticates_only_root(port, &cluster_certs).await;
    assert_password_decides_without_a_certificate(port, &cluster_certs).await;
    assert_both_sides_reject_another_ca(port, &cluster_certs, &other_ca_certs).await;
    assert_plaintext_connection_needs_a_password(port).await;
}

fn over_tls(port: u16, login: &str) -> String {
    format!("host=127.0.0.1 port={port} sslmode=require {login}")
}

async fn assert_root_certificate_authenticates_only_root(port: u16, cluster_certs: &Path) {
    let with_root_certificate = || connector_trusting(cluster_certs, ClientCert::RootFrom(cluster_certs));

    let (client, connection) =
        tokio_postgres::connect(&over_tls(port, "user=root"), with_root_certificate()).await.unwrap();
    tokio::spawn(connection);
    client.simple_query("SELECT 1").await.unwrap();

    let Err(error) = tokio_postgres::connect(&over_tls(port, "user=alice"), with_root_certificate()).await
    else {
        panic!("root's certificate authenticated alice")
    };
    let (code, _) = code_and_message(&error);
    assert_eq!(code, "XXUUU", "the code of errors without a category");
}

async fn assert_password_decides_without_a_certificate(port: u16, cluster_certs: &Path) {
    let without_certificate = || connector_trusting(cluster_certs, ClientCert::Missing);

    let alice = over_tls(port, "user=alice password=Alice_12345");
    assert!(tokio_postgres::connect(&alice, without_certificate()).await.is_ok());

    let Err(error) =
        tokio_postgres::connect(&over_tls(port, "user=alice password=no"), without_certificate()).await
    else {
        panic!("a wrong password was accepted")
    };
    let (_, message) = code_and_message(&error);
    assert_eq!(message, "password authentication failed for user alice");
}

async fn assert_both_sides_reject_another_ca(port: u16, cluster_certs: &Path, other_ca_certs: &Path) {
    let alice = over_tls(port, "user=alice password=Alice_12345");
    let trusting_other_ca = connector_trusting(other_ca_certs, ClientCert::Missing);
    assert!(tokio_postgres::connect(&alice, trusting_other_ca).await.is_err());

    let signed_by_other_ca = connector_trusting(cluster_certs, ClientCert::RootFrom(other_ca_certs));
    assert!(tokio_postgres::connect(&over_tls(port, "user=root"), signed_by_other_ca).await.is_err());
}

async fn assert_plaintext_connection_needs_a_password(port: u16) {
    let plain = format!("host=127.0.0.1 port={port} sslmode=disable user=alice password=Alice_12345");
    assert!(tokio_postgres::connect(&plain, NoTls).await.is_ok());
    let root = format!("host=127.0.0.1 port={port} sslmode=disable user=root");
    assert!(tokio_postgres::connect(&root, NoTls).await.is_err());
}

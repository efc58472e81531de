//! The shared store on a real PostgreSQL.

use std::time::Duration;

use kwdb_scale_core::execute::{JournalRecord, Record};
use kwdb_scale_core::jiff::Timestamp;
use kwdb_scale_core::ports::{Journals, LockGuard, Notes as _, OperationLock, PortErrorKind, SharedStore};
use kwdb_scale_core::secret::Secret;
use kwdb_scale_sim::contract;
use kwdb_scale_sql::{PostgresStore, PostgresStoreBuilder, Secure};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};

use crate::postgres::{PASSWORD, Postgres};

fn restart(server: &Postgres) {
    server.down();
    server.up();
}

fn record(seq: u64) -> JournalRecord {
    JournalRecord { seq, at: Timestamp::UNIX_EPOCH, record: Record::Admitted }
}

/// Waits until `holds` accepts the guard's count of expired leases, or the kind of its error.
async fn wait_for_lapses(guard: &dyn LockGuard, holds: impl Fn(Result<u32, PortErrorKind>) -> bool) {
    wait_until(|| holds(guard.lapses().map_err(|error| error.kind()))).await;
}

async fn wait_until(holds: impl Fn() -> bool) {
    let wait = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(120), wait).await.unwrap();
}

#[tokio::test]
#[ignore = "starts PostgreSQL"]
async fn tables_of_an_earlier_release_get_the_table_of_notes() {
    let Some(server) = Postgres::start() else { return };
    server.store("north").list().await.unwrap();
    server.sql("DROP TABLE kwscale_notes");

    let store = server.store("north");
    assert!(store.replace_note("requests", "", "1").await.unwrap());

    assert_eq!(store.note("requests").await.unwrap(), "1");
    assert_eq!(server.store("south").note("requests").await.unwrap(), "");
}

/// The contract suite holds the tests that every shared store must pass. It writes journals and events.
#[tokio::test]
#[ignore = "starts PostgreSQL"]
async fn two_clusters_keep_their_histories_in_one_database() {
    let Some(server) = Postgres::start() else { return };

    // Two clusters create the tables at the same time, and do not see each other's rows.
    let assert_contract_holds =
        async |name| contract::shared_store(&server.store(name), &server.store(name)).await;
    tokio::join!(assert_contract_holds("north"), assert_contract_holds("it's 南"));

    assert_unfinished_journal_counts_as_recent_however_old(&server).await;
    assert_old_events_were_deleted(&server);
}

async fn assert_unfinished_journal_counts_as_recent_however_old(server: &Postgres) {
    // The suite leaves only finished journals. In the order of their ids, `1-B` is the first, and `12` and
    // `2` are the last two.
    assert_eq!(server.store("north").recent(2).await.unwrap().len(), 2);

    server.sql("UPDATE kwscale_operations SET is_final = false WHERE id = '1-B'");
    assert_eq!(server.store("north").recent(2).await.unwrap(), ["1-B", "12", "2"]);
}

fn assert_old_events_were_deleted(server: &Postgres) {
    // The suite appends 2400 events for each cluster. The store keeps 1000, and the last batch of 400.
    let most_per_cluster = 1000 + 400;
    let events: u32 = server.sql("SELECT count(*) FROM kwscale_events").parse().unwrap();
    assert!(events <= 2 * most_per_cluster, "the two clusters have kept {events} events");
}

/// An action on a host may keep running after the process that began it has died. So the holder of the lock
/// first extends it by the time that the action may take. A repair is too urgent to wait that long.
#[tokio::test]
#[ignore = "starts PostgreSQL"]
async fn only_a_repair_takes_the_lock_of_a_holder_that_died_during_an_action() {
    let Some(server) = Postgres::start() else { return };
    let dead_holder = server.store("north");
    let successor = server.store("north");
    let held = dead_holder.acquire("scale-in").await.unwrap();
    let time_for_the_action = Duration::from_secs(600);
    held.extend(time_for_the_action).await.unwrap();

    // A live holder renews its lock every few seconds. Simulate its death by expiring the last renewal.
    server.sql("UPDATE kwscale_lock SET renewed_until = now()");
    assert_eq!(successor.holder().await.unwrap(), None);

    let error = successor.acquire("another").await.unwrap_err();
    assert!(error.to_string().contains("only a repair"), "{error}");
    successor.acquire_for_repair("repair").await.unwrap().release().await.unwrap();

    assert_former_holder_is_locked_out(&dead_holder, &*held).await;
}

async fn assert_former_holder_is_locked_out(store: &PostgresStore, held: &dyn LockGuard) {
    let journal = store.open("1").await.unwrap();
    assert_eq!(journal.append(&record(1)).await.unwrap_err().kind(), PortErrorKind::Denied);

    // `LockGuard::lapses` fails with `Denied` once the guard notices that another process took the lock.
    wait_for_lapses(held, |lapses| lapses == Err(PortErrorKind::Denied)).await;
    assert_eq!(held.extend(Duration::from_secs(1)).await.unwrap_err().kind(), PortErrorKind::Denied);
}

/// The lock is a lease, which expires unless its holder keeps renewing it in the database.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "starts PostgreSQL"]
async fn the_holder_of_the_lock_continues_after_an_outage_unless_a_record_was_lost() {
    let Some(server) = Postgres::start() else { return };
    let store = server.store("north");
    let held = store.acquire("scale-in").await.unwrap();
    let journal = store.open("1").await.unwrap();

    server.down();
    assert!(store.list().await.unwrap_err().kind().is_transient());
    wait_until_lease_is_expired(&*held).await;

    let appending = tokio::spawn(async move { journal.append(&record(1)).await });
    server.up();

    appending.await.unwrap().unwrap();
    wait_until_lease_is_renewed_after_one_expiry(&*held).await;

    // An outage can also end in a failover to a standby that lacks the latest record.
    assert_append_is_refused_once_record_1_is_lost(&server, &store).await;
}

async fn wait_until_lease_is_expired(guard: &dyn LockGuard) {
    wait_for_lapses(guard, |lapses| lapses.is_err_and(PortErrorKind::is_transient)).await;
}

async fn wait_until_lease_is_renewed_after_one_expiry(guard: &dyn LockGuard) {
    wait_for_lapses(guard, |lapses| lapses == Ok(1)).await;
}

async fn assert_append_is_refused_once_record_1_is_lost(server: &Postgres, store: &PostgresStore) {
    server.sql("DELETE FROM kwscale_records");

    // Record 2 would leave a gap.
    let error = store.open("1").await.unwrap().append(&record(2)).await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Config, "{error}");
}

async fn assert_refused(builder: PostgresStoreBuilder, words: &str) {
    let store = builder.build().unwrap();
    let error = store.acquire("scale-in").await.unwrap_err();

    let text = format!("{error:?} {store:?}");
    assert!(text.contains(words), "{text}");
    assert!(!text.contains(PASSWORD), "{text}");
    assert_ne!(error.kind(), PortErrorKind::Denied, "{text}");
}

#[tokio::test]
#[ignore = "starts PostgreSQL"]
async fn unsafe_or_misconfigured_servers_are_refused() {
    let Some(server) = Postgres::start() else { return };

    // Each step leaves its changes on the server, so the order matters.
    assert_server_without_tls_is_refused_by_default(&server).await;
    assert_wrong_password_or_database_is_refused(&server).await;
    assert_tls_needs_the_right_ca_and_server_name(&server).await;
    assert_tables_of_a_newer_release_are_refused(&server).await;
    assert_standby_is_refused(&server).await;
}

async fn assert_server_without_tls_is_refused_by_default(server: &Postgres) {
    assert_refused(server.builder("north"), "switch TLS off").await;
}

async fn assert_wrong_password_or_database_is_refused(server: &Postgres) {
    let without_tls = || server.builder("north").without_tls();

    assert_refused(without_tls().password(Secret::new("wrong")), "check the role, its password").await;
    // Unlike `server.builder`, this builder has no password.
    assert_refused(PostgresStore::builder("north", server.address()).without_tls(), "none is configured")
        .await;
    assert_refused(without_tls().database("missing"), "create it").await;
    let owned_by_another_role = "postgres";
    assert_refused(without_tls().database(owned_by_another_role), "owner of the database").await;
}

async fn assert_tls_needs_the_right_ca_and_server_name(server: &Postgres) {
    // Restart the server with TLS.
    let certificate = |name: &str| rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
    let server_identity = certificate("127.0.0.1");
    server.put("server.crt", &server_identity.cert.pem());
    server.put("server.key", &server_identity.signing_key.serialize_pem());
    server.configure("ssl = on");
    restart(server);

    let trusting = |secure: Secure| server.builder("north").tls(secure);
    trusting(Secure::ca_pem(server_identity.cert.pem())).build().unwrap().list().await.unwrap();
    assert_refused(server.builder("north"), "configure the server's CA").await;
    let wrong_ca = Secure::ca_pem(certificate("127.0.0.1").cert.pem());
    assert_refused(trusting(wrong_ca), "configure the server's CA").await;
    let wrong_name = Secure::ca_pem(server_identity.cert.pem()).server_name("other");
    assert_refused(trusting(wrong_name), "not valid for name").await;
}

async fn assert_tables_of_a_newer_release_are_refused(server: &Postgres) {
    // This release knows only version 1 of the tables.
    server.sql("UPDATE kwscale_schema SET version = 2");
    assert_refused(server.builder("north").without_tls(), "use a newer release").await;
}

async fn assert_standby_is_refused(server: &Postgres) {
    server.down();
    // This file makes PostgreSQL start as a standby.
    server.put("standby.signal", "");
    server.up();
    assert_refused(server.builder("north").without_tls(), "standby").await;
}

#[test]
fn connection_url_is_refused_without_showing_its_password() {
    let error = PostgresStore::builder("north", "postgres://me:hunter2@db/kwscale").build().unwrap_err();
    assert!(error.to_string().contains("host:port"), "{error}");
    assert!(!format!("{error:?}").contains("hunter2"), "{error}");
}

#[tokio::test]
#[ignore = "starts PostgreSQL"]
async fn call_on_a_connection_that_hangs_is_repeated_on_a_new_one() {
    let Some(server) = Postgres::start() else { return };
    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let builder = PostgresStore::builder("north", proxy.local_addr().unwrap().to_string());
    let store = builder.password(Secret::new(PASSWORD)).without_tls().build().unwrap();

    // The proxy serves each connection for one call, and then leaves it open but silent. The second call
    // reuses the first connection, so it can succeed only by opening another.
    let mut clients = Vec::new();
    for _call in ["first", "second"] {
        let forward = async {
            clients.push(proxy.accept().await.unwrap().0);
            let mut upstream = TcpStream::connect(server.address()).await.unwrap();
            copy_bidirectional(clients.last_mut().unwrap(), &mut upstream).await
        };
        tokio::select! {
            listed = store.list() => assert!(listed.unwrap().is_empty()),
            ended = forward => panic!("the connection ended: {ended:?}"),
        }
    }
}

/// A read-only session, a locked table and a standby can each mean a wrong configuration or a failover. The
/// holder of the lock has already written to the database, so its configuration is right and a retry may
/// help.
#[tokio::test]
#[ignore = "starts PostgreSQL"]
async fn signs_of_a_failover_are_transient_only_for_the_holder_of_the_lock() {
    let Some(server) = Postgres::start() else { return };
    let holder = server.store("north");
    let held = holder.acquire("scale-in").await.unwrap();
    // The second case below needs `PREPARE TRANSACTION`, which PostgreSQL disables by default.
    server.configure("max_prepared_transactions = 1");

    // Sessions are read-only.
    server.sql("ALTER ROLE kwscale SET default_transaction_read_only = on");
    restart(&server);
    let advice = "default_transaction_read_only off";
    assert_failure_is_transient_only_for(&holder, &server, advice).await;

    // A table is locked. A prepared transaction keeps that lock across the restart.
    server.sql("ALTER ROLE kwscale RESET ALL; ALTER ROLE kwscale SET lock_timeout = 50");
    server.sql("BEGIN; LOCK kwscale_lock; PREPARE TRANSACTION 'maintenance'");
    restart(&server);
    let advice = "lock_timeout = 0";
    assert_failure_is_transient_only_for(&holder, &server, advice).await;

    // This file makes PostgreSQL start as a standby.
    server.put("standby.signal", "");
    restart(&server);
    let advice = "address of the primary";
    assert_failure_is_transient_only_for(&holder, &server, advice).await;

    // Without the lock, the same failure is no longer transient.
    drop(held);
    assert_eq!(holder.list().await.unwrap_err().kind(), PortErrorKind::Config);
}

async fn assert_failure_is_transient_only_for(holder: &PostgresStore, server: &Postgres, advice: &str) {
    let error = server.store("north").acquire("another").await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Config, "{error:?}");
    assert!(error.to_string().contains(advice), "{error:?}");

    let error = holder.append_events(&[]).await.unwrap_err();
    assert!(error.kind().is_transient(), "{error:?}");
    assert!(error.to_string().contains(advice), "{error:?}");
}

async fn refuse_one_login(pooler: &TcpListener, message: &str) -> std::io::Result<usize> {
    let (mut stream, _) = pooler.accept().await.unwrap();
    // An ErrorResponse with severity, code and message. Its length includes its own four bytes.
    let fields = format!("SFATAL\0C08P01\0M{message}\0\0");
    stream.write_u8(b'E').await.unwrap();
    stream.write_u32(u32::try_from(fields.len() + 4).unwrap()).await.unwrap();
    stream.write_all(fields.as_bytes()).await.unwrap();
    stream.read_to_end(&mut Vec::new()).await
}

/// PgBouncer sends the code 08P01 for all its errors, so the message decides. Only the last case is an
/// outage.
#[tokio::test]
async fn login_that_a_pooler_refuses_is_not_an_outage() {
    for (message, kind) in [
        ("SASL authentication failed", PortErrorKind::Authentication),
        ("password authentication failed", PortErrorKind::Authentication),
        ("pgbouncer cannot connect to server", PortErrorKind::ShuttingDown),
    ] {
        let pooler = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let refuse = refuse_one_login(&pooler, message);

        let address = pooler.local_addr().unwrap().to_string();
        let store = PostgresStore::builder("north", address).without_tls().build().unwrap();
        let (listed, _) = tokio::join!(store.list(), refuse);
        assert_eq!(listed.unwrap_err().kind(), kind, "{message}");
    }
}

#[tokio::test]
#[ignore = "starts PostgreSQL"]
async fn description_names_the_schema_that_holds_the_lock() {
    let Some(server) = Postgres::start() else { return };
    let location = async |name| server.store(name).describe().await.unwrap().location.unwrap();
    let public = format!(r#"{}, database kwscale, schema public, name "north""#, server.address());
    assert_eq!(location("north").await, public);

    // PostgreSQL searches a role's own schema before `public`, but the tables are still in `public`.
    server.sql("CREATE SCHEMA AUTHORIZATION kwscale");
    assert_eq!(location("north").await, public);

    // Without the old tables, the store creates new ones in the role's schema.
    server.sql("DROP SCHEMA public CASCADE");
    assert!(location("North").await.ends_with(r#"schema kwscale, name "North""#), "the name keeps its case");
}

const NON_ASCII: &str = "é数🦀";

/// LATIN1 and EUC_CN lack some characters. In such a database the shared store warns, and writes `é` as the
/// JSON escape `\u00e9`, so that nothing is lost.
#[tokio::test]
#[ignore = "starts PostgreSQL"]
async fn database_in_another_encoding_holds_every_character() {
    let Some(server) = Postgres::start() else { return };
    assert_eq!(server.store("north").describe().await.unwrap().warning, None, "this database is in UTF8");

    for encoding in ["LATIN1", "EUC_CN"] {
        server
            .sql(&format!("CREATE DATABASE {encoding} OWNER kwscale ENCODING {encoding} TEMPLATE template0"));
        let store = server.builder("north").database(encoding.to_lowercase()).without_tls().build().unwrap();
        assert!(store.describe().await.unwrap().warning.unwrap().contains(encoding));

        let _held = store.acquire(NON_ASCII).await.unwrap();
        assert_journal_record_is_read_back_unchanged(&store).await;
        assert_event_is_stored_with_escapes(&store).await;
    }
}

async fn assert_journal_record_is_read_back_unchanged(store: &PostgresStore) {
    let journal = store.open("1").await.unwrap();
    // The backslash must not merge with the escape that follows it.
    let done =
        JournalRecord { record: Record::StepDone { step: 0, note: format!("\\{NON_ASCII}") }, ..record(1) };
    journal.append(&done).await.unwrap();
    journal.append(&done).await.expect("an append may be repeated");
    assert_eq!(journal.records().await.unwrap(), [done]);
}

async fn assert_event_is_stored_with_escapes(store: &PostgresStore) {
    store.append_events(&[format!("\"{NON_ASCII}\"")]).await.unwrap();
    let from_the_start = 0;
    let events = store.events(from_the_start).await.unwrap();
    let (_number, stored_line) = &events[0];
    assert_eq!(stored_line, r#""\u00e9\u6570\ud83e\udd80""#);
}

#[tokio::test]
#[ignore = "starts PostgreSQL"]
async fn after_a_password_change_logins_back_off_until_the_password_file_is_updated() {
    let Some(server) = Postgres::start() else { return };
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, PASSWORD).unwrap();
    let builder = PostgresStore::builder("north", server.address()).password_file(file.path());
    let store = builder.without_tls().build().unwrap();
    store.list().await.unwrap();

    // The restart closes the connection, so the store must log in again.
    server.sql("ALTER ROLE kwscale PASSWORD 'new'");
    restart(&server);

    // For 5 s after a rejection, the store fails calls without sending the same password again.
    let calls = 10;
    for _ in 0..calls {
        assert_eq!(store.list().await.unwrap_err().kind(), PortErrorKind::Authentication);
    }
    let log = server.sql("SELECT pg_read_file(current_setting('unix_socket_directories') || '/log')");
    let rejected_logins = log.matches("password authentication failed").count();
    assert!(rejected_logins < calls / 2, "most calls must not reach the server");

    std::fs::write(&file, "new\n").unwrap();
    store.list().await.unwrap();
}

async fn wait_for_connections(server: &Postgres, count: &str) {
    let others = "SELECT count(*) - 1 FROM pg_stat_activity WHERE backend_type = 'client backend'";
    wait_until(|| server.sql(others) == count).await;
}

#[tokio::test]
#[ignore = "starts PostgreSQL"]
async fn only_the_holder_of_a_lock_keeps_connections_and_works_on_a_full_server() {
    let Some(server) = Postgres::start() else { return };
    let [holder, idle] = ["north", "south"].map(|name| server.store(name));
    idle.list().await.unwrap();
    wait_for_connections(&server, "0").await;

    let guard = holder.acquire("scale-in").await.unwrap();
    wait_for_connections(&server, "2").await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    server.sql("ALTER ROLE kwscale CONNECTION LIMIT 0");

    let error = idle.list().await.unwrap_err();
    assert!(error.kind().is_transient() && error.to_string().contains("too many clients"), "{error}");

    let journal = holder.open("1").await.unwrap();
    let first = record(1);
    let more_calls_than_connections = tokio::try_join!(
        journal.append(&first),
        guard.extend(Duration::from_secs(60)),
        holder.list(),
        holder.list()
    );
    more_calls_than_connections.unwrap();

    guard.release().await.unwrap();
    wait_for_connections(&server, "0").await;
}

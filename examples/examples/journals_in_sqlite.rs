//! Stores the journals and the lock of a cluster in SQLite instead of files.
//!
//! `cargo run --example journals_in_sqlite --features sqlite` runs the contract suites, removes a node from
//! a simulated cluster, and lists the journals. To share a cluster between machines, use `PostgresStore`
//! instead.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use kwdb_scale::core::execute::{JournalRecord, Ports, journal};
use kwdb_scale::core::jiff::Timestamp;
use kwdb_scale::core::ports::{Journal, Journals, LockGuard, OperationLock, PortError, PortErrorKind};
use kwdb_scale::sim::World;
use kwdb_scale::{Change, ClusterBuilder};
use kwdb_scale_sim::contract;
use rusqlite::{Connection, ErrorCode};

const SCHEMA: &str = "
    CREATE TABLE IF NOT EXISTS journal (operation TEXT, seq INTEGER, line TEXT, PRIMARY KEY (operation, seq));
    CREATE TABLE IF NOT EXISTS holder (id INTEGER PRIMARY KEY, label TEXT)";

/// A database file. Each call opens it anew, which is fast enough for the few records per minute that an
/// operation writes.
#[derive(Clone, Debug)]
struct Sqlite(PathBuf);

#[derive(Debug)]
struct SqliteJournal {
    store: Sqlite,
    operation: String,
}

fn port_error(e: impl std::error::Error + Send + Sync + 'static) -> PortError {
    PortError::new(PortErrorKind::Other, "the database of journals failed").with_source(e)
}

impl Sqlite {
    fn connect(&self) -> Result<Connection, PortError> {
        let db = Connection::open(&self.0).map_err(port_error)?;
        db.busy_timeout(Duration::from_secs(5)).map_err(port_error)?;
        db.execute_batch(SCHEMA).map_err(port_error)?;
        Ok(db)
    }

    fn query_strings(&self, sql: &str, parameters: impl rusqlite::Params) -> Result<Vec<String>, PortError> {
        let db = self.connect()?;
        let mut statement = db.prepare(sql).map_err(port_error)?;
        let rows = statement.query_map(parameters, |row| row.get(0)).map_err(port_error)?;
        rows.collect::<Result<_, _>>().map_err(port_error)
    }
}

#[async_trait]
impl Journals for Sqlite {
    async fn list(&self) -> Result<Vec<String>, PortError> {
        self.query_strings("SELECT DISTINCT operation FROM journal ORDER BY operation", [])
    }

    async fn open(&self, id: &str) -> Result<Arc<dyn Journal>, PortError> {
        Ok(Arc::new(SqliteJournal { store: self.clone(), operation: id.to_owned() }))
    }
}

#[async_trait]
impl Journal for SqliteJournal {
    async fn append(&self, record: &JournalRecord) -> Result<(), PortError> {
        let line = journal::encode(record).map_err(port_error)?;
        let seq = i64::try_from(record.seq).map_err(port_error)?;

        let db = self.store.connect()?;
        let row = (&self.operation, seq, line);
        db.execute("INSERT INTO journal VALUES (?, ?, ?)", row).map_err(port_error)?;
        Ok(())
    }

    async fn records(&self) -> Result<Vec<JournalRecord>, PortError> {
        let sql = "SELECT line FROM journal WHERE operation = ? ORDER BY seq";
        let lines = self.store.query_strings(sql, [&self.operation])?;
        journal::decode(&lines.concat()).map_err(port_error)
    }
}

/// The held lock: a write transaction on a separate file, which ends when this is dropped or the process
/// exits.
#[derive(Debug)]
struct HeldLock(#[expect(dead_code, reason = "dropping it ends the transaction")] Mutex<Connection>);

impl LockGuard for HeldLock {
    fn held_until(&self) -> Option<Timestamp> {
        None
    }
}

#[async_trait]
impl OperationLock for Sqlite {
    async fn acquire(&self, label: &str) -> Result<Box<dyn LockGuard>, PortError> {
        let db = Connection::open(self.0.with_extension("lock")).map_err(port_error)?;
        db.busy_timeout(Duration::ZERO).map_err(port_error)?;

        match db.execute_batch("BEGIN IMMEDIATE") {
            Ok(()) => {
                // Other processes recognize the running operation by its label.
                let label = label.replace(char::is_control, " ");
                self.connect()?.execute("REPLACE INTO holder VALUES (1, ?)", [label]).map_err(port_error)?;
                Ok(Box::new(HeldLock(Mutex::new(db))))
            }
            Err(e) if e.sqlite_error_code() == Some(ErrorCode::DatabaseBusy) => {
                let holder = self.query_strings("SELECT label FROM holder", [])?.concat();
                Err(PortError::new(PortErrorKind::Denied, format!("another operation is running: {holder}")))
            }
            Err(e) => Err(port_error(e)),
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let directory = tempfile::tempdir()?;
    let scratch = Sqlite(directory.path().join("contract.sqlite"));
    contract::journals(&scratch).await;
    contract::operation_lock(&scratch, &scratch.clone()).await;

    let store = Sqlite(directory.path().join("operations.sqlite"));
    let lock = Arc::new(store.clone());
    let cluster = ClusterBuilder::simulated(&World::started(5))
        .journals(Arc::new(store.clone()))
        .ports(move |ports| Ports { lock: lock.clone(), ..ports })
        .build()
        .await?;

    let plan = cluster.plan(Change::remove(["n5"])).await?;
    let operation = cluster.start(plan).await?;
    println!("{}", operation.wait().await?);

    for id in store.list().await? {
        let records = store.open(&id).await?.records().await?;
        println!("operation {id}: {} records", records.len());
    }
    Ok(())
}

//! A shared store in PostgreSQL.

mod config;
mod database;
mod encoding;
mod journals;
mod lease;
mod login;
mod mutex;
mod notes;
mod pool;
mod progress;

use std::fmt;
use std::sync::{Arc, Mutex};

use kwdb_scale_core::topology::Address;
use tokio::sync::OnceCell;
use tokio_postgres::types::{ToSql, Type};

pub use config::PostgresStoreBuilder;
use database::Database;
use lease::Claim;

const NOT_POSTGRESQL: &str = "it is not a PostgreSQL server; a KWDB cluster cannot be the store, because it \
                              would fail just when the store is needed";

/// A [`SharedStore`](kwdb_scale_core::ports::SharedStore) in PostgreSQL, through which several machines
/// manage one cluster.
///
/// It connects on first use, and creates its tables, whose names begin with `kwscale_`. It refuses a standby,
/// a KWDB server and the tables of a newer release. Clones share the connections and the claim on the lock.
///
/// The lock is a lease of 20 s that a task renews. Appends and extensions of the lease are retried for 30 s.
/// Other calls have 5 s each for connecting and for the statement. If one fails on a connection that was used
/// before, it is tried once more on a new one.
///
/// ```no_run
/// use kwdb_scale_core::secret::Secret;
/// use kwdb_scale_sql::{PostgresStore, Secure};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let store = PostgresStore::builder("north", "db.example.com:5432")
///     .user("kwscale_north")
///     .password(Secret::new(std::env::var("STORE_PASSWORD")?))
///     .tls(Secure::ca_file("postgres-ca.crt"))
///     .build()?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct PostgresStore(Arc<Inner>);

struct Inner {
    name: String,
    database: Database,
    /// The encoding of the database. It is read before the lock is taken.
    encoding: OnceCell<String>,
    claim: Mutex<Claim>,
    /// Allows one attempt at a time to take the lock.
    taking: tokio::sync::Mutex<()>,
}

impl PostgresStore {
    /// Returns a builder. `name` is the key of this cluster's rows, and must be the same on all machines.
    /// `address` is `host:port`, with 5432 as the default port.
    pub fn builder(name: impl Into<String>, address: impl Into<Address>) -> PostgresStoreBuilder {
        PostgresStoreBuilder::new(name.into(), address.into())
    }

    fn new(name: String, database: Database) -> Self {
        let inner = Inner {
            name,
            database,
            encoding: OnceCell::new(),
            claim: Mutex::default(),
            taking: tokio::sync::Mutex::default(),
        };
        Self(Arc::new(inner))
    }

    fn db(&self) -> &Database {
        &self.0.database
    }

    /// Returns the cluster's name in the store, which statements take as `$1`.
    fn name_parameter(&self) -> (&(dyn ToSql + Sync), Type) {
        (&self.0.name, Type::TEXT)
    }
}

impl fmt::Debug for PostgresStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PostgresStore")
            .field("name", &self.0.name)
            .field("address", &self.db().address)
            .finish_non_exhaustive()
    }
}

//! Connections to PostgreSQL.
//!
//! Every transaction is a single statement. A client that freezes therefore never holds a row lock.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kwdb_scale_core::ports::{PortError, PortErrorKind, distance};
use kwdb_scale_core::secret::Secret;
use kwdb_scale_core::topology::Address;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use tokio_postgres::error::{DbError, SqlState};
use tokio_postgres::tls::MakeTlsConnect;
use tokio_postgres::types::{FromSql, ToSql, Type};
use tokio_postgres::{Config, NoTls, Row};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::login::{LastRejection, Password};
use super::mutex::locked;
use super::pool::Pool;
use crate::connection::{Connection, ROUND_TRIPS_OF_LOGIN};
use crate::error::{error_chain, find_cause};

/// The version of the tables in `schema.sql`.
const SCHEMA: &str = "1";
/// Time limit for connecting, and for one statement.
const DEADLINE: Duration = Duration::from_secs(5);
/// Time for which a write is repeated while the server is down.
const LONGEST_OUTAGE: Duration = Duration::from_secs(30);
pub(super) const RETRY: Duration = Duration::from_millis(500);
/// Keeps a proxy from dropping an idle connection, and closes one whose server has vanished.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(15))
    .with_interval(Duration::from_secs(5))
    .with_retries(3);

const CONFIGURE_SESSION: &str = "SET synchronous_commit = on; SET statement_timeout = '5s'; \
     SET client_min_messages = error; SET default_transaction_isolation = 'read committed'";

pub(super) type Parameters<'a> = [(&'a (dyn ToSql + Sync), Type)];

/// Runs statements. Each call takes its own connection, so that a slow one delays no other.
pub(super) struct Database {
    pub(super) address: Address,
    config: Config,
    password: Password,
    last_rejection: LastRejection,
    /// The connector, and the name that the server's certificate must have.
    tls: Option<(MakeRustlsConnect, String)>,
    pool: Arc<Pool>,
    /// The time at which the server last failed to answer, unless it has answered since.
    timed_out_at: Mutex<Option<Instant>>,
}

/// Repeats `attempt` while the server is down, for up to 30 s.
pub(super) async fn retry_during_outage<T, F>(mut attempt: impl FnMut() -> F) -> Result<T, PortError>
where
    F: Future<Output = Result<T, PortError>>,
{
    let until = Instant::now() + LONGEST_OUTAGE;
    loop {
        match attempt().await {
            Err(error) if error.kind().is_transient() && Instant::now() < until => sleep(RETRY).await,
            result => return result,
        }
    }
}

async fn open_socket(host: &str, port: u16) -> io::Result<TcpStream> {
    let stream = TcpStream::connect((host, port)).await?;
    stream.set_nodelay(true)?;
    SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE)?;
    Ok(stream)
}

impl Database {
    /// Creates a pool without connections. `tls` has the connector, and the name that the server's
    /// certificate must have.
    pub(super) fn new(
        address: Address,
        config: Config,
        password: Password,
        tls: Option<(MakeRustlsConnect, String)>,
    ) -> Self {
        Self {
            address,
            config,
            password,
            last_rejection: LastRejection::default(),
            tls,
            pool: Arc::default(),
            timed_out_at: Mutex::default(),
        }
    }

    pub(super) fn set_holds_lock(&self, holds_lock: bool) {
        self.pool.set_holds_lock(holds_lock);
    }

    /// Opens one more connection if it can. A slow write then delays no renewal, even once the server is full.
    pub(super) async fn reserve_connection(&self) {
        if let Ok(Ok(connection)) = timeout(DEADLINE, self.connect()).await {
            self.pool.put(connection);
        }
    }

    /// Classifies an error such as "the server is read-only", which either a wrong configuration or a
    /// failover causes. If this process holds the lock, it has already written to the database, so it must be
    /// a failover, which is worth a retry.
    fn failover_or_config(&self) -> PortErrorKind {
        if self.pool.holds_lock() { PortErrorKind::Unreachable } else { PortErrorKind::Config }
    }

    pub(super) fn error(&self, kind: PortErrorKind, text: impl AsRef<str>) -> PortError {
        let text = text.as_ref().replace(char::is_control, " ");
        PortError::new(kind, format!("the store at {}: {text}", self.address))
    }

    pub(super) fn column<'a, T: FromSql<'a>>(&self, row: &'a Row, column: usize) -> Result<T, PortError> {
        row.try_get(column).map_err(|error| self.error(PortErrorKind::Malformed, error_chain(&error)))
    }

    /// Like [`query`](Self::query), but fails at once if the server has just timed out. A command that makes
    /// several calls then waits only once.
    pub(super) async fn query_or_fail_fast(
        &self,
        sql: &str,
        parameters: &Parameters<'_>,
    ) -> Result<Vec<Row>, PortError> {
        if locked(&self.timed_out_at).is_some_and(|at| at.elapsed() < 2 * DEADLINE) {
            return Err(self.timeout_error());
        }
        self.query(sql, parameters).await
    }

    /// Runs a statement on an idle connection. If there is none or that fails, runs it on a new one, so it
    /// must be safe to repeat.
    pub(super) async fn query(&self, sql: &str, parameters: &Parameters<'_>) -> Result<Vec<Row>, PortError> {
        if let Some(connection) = self.pool.take() {
            match self.query_on(connection, sql, parameters).await {
                Ok(rows) => return Ok(rows),
                // After a restart or a failover, old connections are closed, hang, or lead to a read-only
                // server.
                Err(_) => self.pool.clear(),
            }
        }

        let connection = match self.with_deadline(self.connect()).await? {
            Err(error) if error.kind() == PortErrorKind::TooManyClients && self.pool.holds_lock() => {
                timeout(DEADLINE, self.pool.take_when_returned()).await.map_err(|_| error)?
            }
            connected => connected?,
        };
        self.query_on(connection, sql, parameters).await
    }

    async fn query_on(
        &self,
        mut connection: Connection,
        sql: &str,
        parameters: &Parameters<'_>,
    ) -> Result<Vec<Row>, PortError> {
        let answer = self.with_deadline(connection.query(sql, parameters)).await?;
        let rows = answer.map_err(|error| self.explain(&error))?;
        self.pool.put(connection);
        Ok(rows)
    }

    /// Limits a call to [`DEADLINE`]. A time-out closes the idle connections, and makes `query_or_fail_fast`
    /// fail at once for a while.
    async fn with_deadline<T>(&self, call: impl Future<Output = T>) -> Result<T, PortError> {
        let result = distance::unless_silent(DEADLINE, sleep, call).await;
        *locked(&self.timed_out_at) = result.is_none().then(Instant::now);
        result.ok_or_else(|| {
            self.pool.clear();
            self.timeout_error()
        })
    }

    fn timeout_error(&self) -> PortError {
        self.error(PortErrorKind::Deadline, format!("it has not answered within {DEADLINE:?}"))
    }

    /// Opens a connection that is ready for use. Does not repeat a password that the server has just
    /// rejected.
    async fn connect(&self) -> Result<Connection, PortError> {
        let password = self.password.read().await;
        if let Some(error) = self.last_rejection.recent(password.as_ref()) {
            return Err(error);
        }

        let mut connection = match self.log_in(password.as_ref()).await {
            Err(error) if error.kind() == PortErrorKind::Authentication => {
                self.last_rejection.note(password, error.clone());
                return Err(error);
            }
            result => result?,
        };

        self.require_postgres_primary(&mut connection).await?;
        self.query_value(&mut connection, CONFIGURE_SESSION).await?;
        self.ensure_tables(&mut connection).await?;
        Ok(connection)
    }

    async fn log_in(&self, password: Option<&Secret>) -> Result<Connection, PortError> {
        let mut config = self.config.clone();
        if let Some(password) = password {
            config.password(password.expose());
        }

        let port = config.get_ports().first().copied().unwrap_or_default();
        let began = Instant::now();
        let stream = open_socket(self.address.host(), port).await;
        let stream =
            stream.map_err(|e| self.error(PortErrorKind::Unreachable, format!("cannot connect: {e}")))?;
        distance::allow(began.elapsed().min(RETRY) * ROUND_TRIPS_OF_LOGIN);

        let connection = match self.tls.clone() {
            Some((mut tls, name)) => {
                let Ok(tls) = MakeTlsConnect::<TcpStream>::make_tls_connect(&mut tls, &name);
                let connected = config.connect_raw(stream, tls).await;
                connected.map(|(client, io)| Connection::start(client, io, &self.address))
            }
            None => {
                let connected = config.connect_raw(stream, NoTls).await;
                connected.map(|(client, io)| Connection::start(client, io, &self.address))
            }
        };
        connection.map_err(|error| self.explain(&error))
    }

    async fn require_postgres_primary(&self, connection: &mut Connection) -> Result<(), PortError> {
        match self.query_value(connection, "SELECT version()").await {
            Ok(version) if version.starts_with("PostgreSQL ") => {}
            Err(error) if error.kind().is_transient() => return Err(error),
            _ => return Err(self.error(PortErrorKind::Config, super::NOT_POSTGRESQL)),
        }

        // A primary answers `f`, for false.
        if self.query_value(connection, "SELECT pg_is_in_recovery()").await? != "f" {
            return Err(
                self.error(self.failover_or_config(), "it is a standby; use the address of the primary")
            );
        }
        Ok(())
    }

    async fn ensure_tables(&self, connection: &mut Connection) -> Result<(), PortError> {
        // `to_regclass` gives NULL for a missing table, which arrives here as an empty text.
        if self.query_value(connection, "SELECT to_regclass('kwscale_schema')").await?.is_empty() {
            self.query_value(connection, include_str!("schema.sql")).await?;
        }

        let version = self.query_value(connection, "SELECT max(version) FROM kwscale_schema").await?;
        if version != SCHEMA {
            let text = format!(
                "its tables have version {version}, and this release knows {SCHEMA}; use a newer release"
            );
            return Err(self.error(PortErrorKind::Config, text));
        }

        if self.query_value(connection, "SELECT to_regclass('kwscale_notes')").await?.is_empty() {
            self.query_value(connection, include_str!("notes.sql")).await?;
        }
        Ok(())
    }

    /// Runs statements, and returns the first value of the result. It is empty if there is none, or it is
    /// NULL.
    async fn query_value(&self, connection: &mut Connection, sql: &str) -> Result<String, PortError> {
        let text = connection.query_text(sql).await.map_err(|error| self.explain(&error))?;
        let first = text.rows.into_iter().flatten().next();
        Ok(first.flatten().unwrap_or_default())
    }

    /// Classifies an error. It is never `Denied`, which would mean that someone else has the lock.
    fn explain(&self, error: &tokio_postgres::Error) -> PortError {
        match error.as_db_error() {
            Some(db) => self.explain_server_error(db),
            None => self.explain_client_error(error),
        }
    }

    /// Classifies an error that the server did not send: one of TLS, of the network, or a missing password.
    fn explain_client_error(&self, error: &tokio_postgres::Error) -> PortError {
        let text = error_chain(error);
        let is_lost = error.is_closed() || find_cause::<io::Error>(error).is_some();

        match find_cause::<rustls::Error>(error) {
            // The store's certificate verifier puts its own advice into this variant.
            Some(rustls::Error::General(advice)) => self.error(PortErrorKind::Tls, advice),
            None if is_lost => self.error(PortErrorKind::ConnectionLost, text),
            None if text.contains("password missing") => {
                self.error(PortErrorKind::Authentication, "it asks for a password, and none is configured")
            }
            None if !text.contains("TLS") => self.error(PortErrorKind::Other, text),
            // TLS has failed, according to rustls or to the message of `tokio_postgres`.
            _ => {
                let cure = "configure the server's CA and a name in its certificate, or switch TLS off";
                self.error(PortErrorKind::Tls, format!("{text}; {cure}"))
            }
        }
    }

    /// Classifies a server's error by its SQLSTATE, whose first two characters are its class, and adds
    /// advice.
    fn explain_server_error(&self, db: &DbError) -> PortError {
        // This code is KWDB's, so the shared store's address leads to KWDB instead of PostgreSQL.
        if db.code().code() == "XXUUU" {
            return self.error(PortErrorKind::Config, super::NOT_POSTGRESQL);
        }

        if *db.code() == SqlState::TOO_MANY_CONNECTIONS {
            let text = format!(
                "it has too many clients ({}); try again, spread the rounds of your controllers, or raise \
                 max_connections",
                db.message()
            );
            return self.error(PortErrorKind::TooManyClients, text);
        }

        let class = db.code().code().get(..2).unwrap_or_default();
        let (kind, cure) = match (db.code(), class) {
            (&SqlState::READ_ONLY_SQL_TRANSACTION, _) => (
                self.failover_or_config(),
                "; use the primary, and switch default_transaction_read_only off for the role",
            ),
            (&SqlState::LOCK_NOT_AVAILABLE, _) => (
                self.failover_or_config(),
                "; end the session that locks the kwscale_ tables, or set lock_timeout = 0 for the role",
            ),
            _ if is_login_refused_by_pooler(db) => (
                PortErrorKind::Authentication,
                "; check the role, its password and the pooler's lists of users and databases",
            ),
            // The classes are: connection, rollback, resources, and shutdown or timeout.
            (_, "08" | "40" | "53" | "57") => (PortErrorKind::ShuttingDown, ""),
            // Class 28 is an invalid authorization.
            (_, "28") => (PortErrorKind::Authentication, "; check the role, its password and pg_hba.conf"),
            (&SqlState::INSUFFICIENT_PRIVILEGE | &SqlState::INVALID_SCHEMA_NAME, _) => (
                PortErrorKind::Authentication,
                "; use the role that owns the kwscale_ tables or, if there are none yet, make this role the \
                 owner of the database",
            ),
            (&SqlState::INVALID_CATALOG_NAME, _) => {
                (PortErrorKind::NotFound, "; create it, owned by the role")
            }
            _ => (PortErrorKind::Other, ""),
        };
        self.error(kind, format!("{}{cure}", db.message()))
    }
}

/// PgBouncer has one code for all its errors, including outages, so only the text tells them apart.
fn is_login_refused_by_pooler(error: &DbError) -> bool {
    const REFUSALS: [&str; 4] =
        ["authentication failed", "no such user", "no such database", "login rejected"];

    *error.code() == SqlState::PROTOCOL_VIOLATION
        && REFUSALS.iter().any(|text| error.message().contains(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn connections_are_kept_alive() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = open_socket("127.0.0.1", listener.local_addr().unwrap().port()).await.unwrap();
        assert!(SockRef::from(&stream).keepalive().unwrap());
    }
}

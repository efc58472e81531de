//! One connection to one node.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesOrdered;
use kwdb_scale_core::ports::{PortError, PortErrorKind, distance};
use kwdb_scale_core::topology::{Address, ClusterId};
use kwdb_scale_tls::{Secure, Security};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use tokio_postgres::config::{LoadBalanceHosts, SslMode};
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Config, NoTls, Row, SimpleQueryMessage};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::config::{SqlSourceBuilder, host_and_port};
use crate::error::Peer;

/// A secure login takes six round trips. The others are for lost packets.
pub(crate) const ROUND_TRIPS_OF_LOGIN: u32 = 16;
const LONGEST_ROUND_TRIP: Duration = Duration::from_secs(1);

/// Opens the connections of one source, all with the same settings.
pub(crate) struct Connector {
    base: Config,
    user: String,
    tls: Option<(MakeRustlsConnect, Secure)>,
    connect_timeout: Duration,
    startup_timeout: Duration,
    statement_timeout: Duration,
    /// The time of the last trivial statement on any node. All nodes are about equally far away.
    round_trip: Mutex<Duration>,
}

impl Connector {
    pub(crate) fn new(builder: &SqlSourceBuilder) -> Result<Self, PortError> {
        let mut base = Config::new();
        base.user(&builder.user)
            .dbname(&builder.database)
            .application_name(&builder.application_name)
            .connect_timeout(builder.connect_timeout)
            .load_balance_hosts(LoadBalanceHosts::Disable)
            .keepalives(true)
            .keepalives_idle(builder.keepalive)
            .keepalives_interval(Duration::from_secs(5))
            .keepalives_retries(3);

        let tls = match &builder.security {
            Security::Insecure => {
                base.ssl_mode(SslMode::Disable);
                None
            }
            Security::Secure(secure) => {
                if !secure.has_client_certificate() && secure.given_password().is_none() {
                    let message = "a secure cluster needs a client certificate with its key, or a password; \
                                   neither is given";
                    return Err(PortError::new(PortErrorKind::Config, message));
                }

                let tls = MakeRustlsConnect::new(secure.client_config()?);
                // Never `Prefer`: it falls back to plaintext, and the server would then ask for the password
                // unencrypted.
                base.ssl_mode(SslMode::Require);
                if let Some(password) = secure.given_password() {
                    base.password(password.expose());
                }
                Some((tls, secure.clone()))
            }
        };

        Ok(Self {
            base,
            user: builder.user.clone(),
            tls,
            connect_timeout: builder.connect_timeout,
            startup_timeout: builder.startup_timeout,
            statement_timeout: builder.statement_timeout,
            round_trip: Mutex::default(),
        })
    }

    pub(crate) fn round_trip(&self) -> Duration {
        *self.round_trip.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn note_round_trip(&self, took: Duration) {
        *self.round_trip.lock().unwrap_or_else(PoisonError::into_inner) = took.min(LONGEST_ROUND_TRIP);
    }

    /// Returns the time that distance alone can add to a login.
    pub(crate) fn time_of_login(&self) -> Duration {
        self.round_trip() * ROUND_TRIPS_OF_LOGIN
    }

    pub(crate) fn peer<'a>(&'a self, address: &'a Address) -> Peer<'a> {
        Peer { address, user: &self.user, secure: self.tls.is_some() }
    }

    /// Connects, logs in and sets the statement timeout.
    pub(crate) async fn connect(&self, address: &Address) -> Result<Connection, PortError> {
        let peer = self.peer(address);
        let (host, port) = host_and_port(address)?;
        let ips = self.resolve_host(&peer, host, port).await?;

        let name = match &self.tls {
            Some((_, secure)) => secure.name_of(address),
            None => host,
        };
        let mut config = self.base.clone();
        config.port(port);
        // `tokio_postgres` connects to `hostaddr`, and verifies the certificate against `host`.
        for ip in &ips {
            config.host(name).hostaddr(*ip);
        }
        // The timeout applies to each IP address, so divide it among the addresses of the name.
        let ip_count = u32::try_from(ips.len()).unwrap_or(1).max(1);
        config.connect_timeout(self.connect_timeout / ip_count);

        distance::allow(self.time_of_login());
        let limit = self.connect_timeout.saturating_add(self.startup_timeout);
        // The TCP connect has a shorter timeout of its own. If this one expires, the node did accept the
        // connection.
        timeout(limit, self.log_in(&config, address)).await.unwrap_or_else(|_| {
            let text = format!(
                "the node accepted the connection and then sent nothing for {} s (it waits for init, has not \
                 joined yet, hangs, or this is not its SQL address)",
                limit.as_secs_f32()
            );
            Err(peer.error(PortErrorKind::Deadline, text))
        })
    }

    async fn log_in(&self, config: &Config, address: &Address) -> Result<Connection, PortError> {
        let peer = self.peer(address);
        let mut connection = match &self.tls {
            None => {
                let (client, io) = config.connect(NoTls).await.map_err(|e| peer.connect_error(e))?;
                Connection::start(client, io, address)
            }
            Some((tls, _)) => {
                let (client, io) = config.connect(tls.clone()).await.map_err(|e| peer.connect_error(e))?;
                Connection::start(client, io, address)
            }
        };

        let began = Instant::now();
        connection
            .set_statement_timeout(self.statement_timeout)
            .await
            .map_err(|e| peer.statement_error(e))?;
        self.note_round_trip(began.elapsed());
        Ok(connection)
    }

    async fn resolve_host(&self, peer: &Peer<'_>, host: &str, port: u16) -> Result<Vec<IpAddr>, PortError> {
        if let Ok(ip) = host.parse() {
            return Ok(vec![ip]);
        }

        let text = format!("the name '{host}' cannot be resolved");
        let unknown = || peer.error(PortErrorKind::Unreachable, &text);
        let lookup = tokio::net::lookup_host((host, port));
        let answer = timeout(self.connect_timeout, lookup).await.map_err(|_elapsed| unknown())?;
        let addresses = answer.map_err(|e| unknown().with_source(e))?;

        let mut ips: Vec<IpAddr> = addresses.map(|address: SocketAddr| address.ip()).collect();
        ips.dedup();
        if ips.is_empty() { Err(unknown()) } else { Ok(ips) }
    }
}

/// A query result, with every value as text.
#[derive(Debug, Default)]
pub(crate) struct TextRows {
    pub(crate) columns: Vec<String>,
    pub(crate) rows: Vec<Vec<Option<String>>>,
    pub(crate) affected: u64,
}

impl TextRows {
    pub(crate) fn bytes(&self) -> usize {
        self.rows.iter().flatten().flatten().map(String::len).sum()
    }
}

/// A logged-in connection, and the task that drives its socket.
pub(crate) struct Connection {
    client: Client,
    task: JoinHandle<()>,
    awaits_response: bool,
    /// `None` until the node has been asked.
    pub(crate) cluster_id: Option<ClusterId>,
}

impl Connection {
    pub(crate) fn start<F>(client: Client, io: F, address: &Address) -> Self
    where
        F: Future<Output = Result<(), tokio_postgres::Error>> + Send + 'static,
    {
        let address = address.clone();
        let task = tokio::spawn(async move {
            if let Err(error) = io.await {
                tracing::debug!(%address, error = &error as &dyn std::error::Error, "SQL connection ended");
            }
        });
        Self { client, task, awaits_response: false, cluster_id: None }
    }

    /// Returns `true` if the connection is open and has no response outstanding.
    pub(crate) fn is_usable(&self) -> bool {
        !self.awaits_response && !self.client.is_closed() && !self.task.is_finished()
    }

    pub(crate) async fn set_statement_timeout(
        &mut self,
        limit: Duration,
    ) -> Result<(), tokio_postgres::Error> {
        self.query_text(&format!("SET statement_timeout = {}", limit.as_millis())).await.map(drop)
    }

    /// Runs a statement with the simple query protocol and collects all rows.
    pub(crate) async fn query_text(&mut self, sql: &str) -> Result<TextRows, tokio_postgres::Error> {
        // The flag stays set if this future is dropped, so that the connection is not used again.
        self.awaits_response = true;
        let answer = self.client.simple_query(sql).await;
        self.awaits_response = false;

        Self::collect_text(answer?)
    }

    /// Runs statements in order, and sends each `interval` after the previous one at the latest. KWDB counts a
    /// statement's timeout from its arrival, so they cannot all be sent at once.
    pub(crate) async fn query_each(
        &mut self,
        statements: &[String],
        interval: Duration,
    ) -> Vec<Result<TextRows, tokio_postgres::Error>> {
        self.awaits_response = true;
        let mut open = FuturesOrdered::new();
        let mut answers = Vec::new();
        for sql in statements {
            open.push_back(self.client.simple_query(sql));
            let receiving = async {
                while let Some(answer) = open.next().await {
                    answers.push(answer);
                }
            };
            let _ = timeout(interval, receiving).await;
        }
        answers.extend(open.collect::<Vec<_>>().await);
        self.awaits_response = false;

        answers.into_iter().map(|answer| Self::collect_text(answer?)).collect()
    }

    fn collect_text(messages: Vec<SimpleQueryMessage>) -> Result<TextRows, tokio_postgres::Error> {
        let mut text = TextRows::default();
        for message in messages {
            match message {
                SimpleQueryMessage::RowDescription(columns) => {
                    text.columns = columns.iter().map(|c| c.name().to_owned()).collect();
                }
                SimpleQueryMessage::Row(row) => {
                    let cells = (0..row.len()).map(|i| row.try_get(i).map(|v| v.map(str::to_owned)));
                    text.rows.push(cells.collect::<Result<_, _>>()?);
                }
                SimpleQueryMessage::CommandComplete(affected) => text.affected = affected,
                _ => {}
            }
        }
        Ok(text)
    }

    /// Runs a statement with parameters, in one round trip.
    pub(crate) async fn query(
        &mut self,
        sql: &str,
        parameters: &[(&(dyn ToSql + Sync), Type)],
    ) -> Result<Vec<Row>, tokio_postgres::Error> {
        // The flag stays set if this future is dropped, so that the connection is not used again.
        self.awaits_response = true;
        let rows = self.client.query_typed(sql, parameters).await;
        self.awaits_response = false;
        rows
    }
}

impl Drop for Connection {
    /// An idle connection closes cleanly when its client is dropped. One that awaits a response would wait
    /// forever if the node hangs, so its task is aborted.
    fn drop(&mut self) {
        if self.awaits_response {
            self.task.abort();
        }
    }
}

//! Implements the fact and settings ports, with one connection per node.

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use kwdb_scale_core::ports::{
    FactSource, PortError, PortErrorKind, SettingsControl, distance, other_cluster_error,
};
use kwdb_scale_core::rows::{Answer, Query, Rows};
use kwdb_scale_core::start_command::{self, StartCommand};
use kwdb_scale_core::statement;
use kwdb_scale_core::topology::{Address, ClusterId, NodeId, RangeId};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::config::SqlSourceBuilder;
use crate::connection::{Connection, Connector, TextRows};
use crate::error::is_serialization_failure;
use crate::touch::touch_ranges;

/// Reads the state of a KWDB cluster, and reads and changes its settings, over SQL.
///
/// Cloning is cheap, and clones share their connections. Each node has one connection, on which queries run
/// one at a time. It is reopened if it is lost, and closed after a query times out or after two to four idle
/// minutes. A [`Query::Canary`] has a second one, and a [`Query::Touch`] opens up to eight more while it runs.
///
/// If a seed is slow to respond, the source connects to the other seeds in parallel, so several unresponsive
/// seeds cost no more time than one. The [first query](Query::Cluster) abandons an unresponsive seed after 2
/// s if another seed responds, or later if that one is far away.
///
/// Dropping a query's future cancels it at once on the client. On the server it ends with the statement
/// timeout.
#[derive(Clone)]
pub struct SqlSource {
    inner: Arc<Inner>,
    expected: Option<ClusterId>,
}

struct Inner {
    seeds: Vec<Address>,
    awaited_seeds: BTreeSet<Address>,
    connector: Connector,
    deadline: Duration,
    nodes: Mutex<HashMap<(Address, Lane), Arc<Slot>>>,
}

/// One of the connections to a node.
#[derive(Clone, Copy, Eq, Hash, PartialEq)]
enum Lane {
    Main,
    /// A read of a user's table can take seconds, and the guard must not wait behind it.
    Canary,
}

/// Time without a response from a seed after which the other seeds are connected to in parallel. An
/// observation asks them after 250 ms. This is shorter, so that their logins run in the background, where no
/// cancelled query ends them.
const CONNECT_OTHERS_AFTER: Duration = Duration::from_millis(200);
/// Time that the first query waits for an unresponsive seed if another seed responds.
const FIRST_QUERY_WAIT: Duration = Duration::from_secs(2);
/// Time for which the error of a background connection attempt is kept for the next query to that node.
const FAILURE_TTL: Duration = Duration::from_secs(10);

const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Default)]
struct NodeState {
    connection: Option<Connection>,
    /// The time and error of a failed background connection attempt. Returned to at most one query.
    failure: Option<(Instant, PortError)>,
    /// Set if no query has used this node since [`close_when_idle`] last checked.
    is_idle: bool,
}

type Slot = tokio::sync::Mutex<NodeState>;

/// Closes a node's connection after a whole `IDLE_TIMEOUT` without a query. Each pass sets `is_idle`, and
/// each query clears it. Ends when the `SqlSource` is dropped.
async fn close_when_idle(slot: Weak<Slot>) {
    loop {
        tokio::time::sleep(IDLE_TIMEOUT).await;
        let Some(slot) = slot.upgrade() else { return };
        // If the mutex is locked, the connection is in use.
        if let Ok(mut state) = slot.try_lock()
            && std::mem::replace(&mut state.is_idle, true)
        {
            state.connection = None;
        }
    }
}

impl SqlSource {
    /// Creates a builder from the SQL addresses of some nodes, in order of preference.
    pub fn builder(seeds: impl IntoIterator<Item = impl Into<Address>>) -> SqlSourceBuilder {
        SqlSourceBuilder::new(seeds.into_iter().map(Into::into).collect())
    }

    pub(crate) fn new(builder: SqlSourceBuilder) -> Result<Self, PortError> {
        let connector = Connector::new(&builder)?;
        let SqlSourceBuilder { seeds, awaited_seeds, deadline, .. } = builder;
        Ok(Self {
            inner: Arc::new(Inner { seeds, awaited_seeds, connector, deadline, nodes: Mutex::default() }),
            expected: None,
        })
    }

    /// Returns a source that shares these connections, but uses only those that lead to cluster `id`. On any
    /// other, everything but [`Query::Cluster`] fails with [`Unreachable`](PortErrorKind::Unreachable).
    #[must_use]
    pub fn in_cluster(&self, id: ClusterId) -> Self {
        Self { inner: self.inner.clone(), expected: Some(id) }
    }

    /// Runs a query on the first of `gateways` that responds.
    ///
    /// Tries the next gateway only after a [transient](PortErrorKind::is_transient) error. Any other error
    /// would be the same on every node, and is returned at once. If all gateways fail, the error names each
    /// of them. Its kind is [`Unreachable`](PortErrorKind::Unreachable), unless one of them was reached.
    pub async fn fetch_any(&self, gateways: &[Address], query: &Query) -> Result<Answer, PortError> {
        let mut kind = PortErrorKind::Unreachable;
        let mut failures = Vec::new();
        for gateway in gateways {
            match self.fetch(gateway, query).await {
                Ok(answer) => return Ok(answer),
                Err(error) if error.kind().is_transient() => {
                    if kind == PortErrorKind::Unreachable {
                        kind = error.kind();
                    }
                    failures.push(error.to_string());
                }
                Err(error) => return Err(error),
            }
        }

        Err(match failures.len() {
            0 => PortError::new(PortErrorKind::Config, "no gateway is given"),
            n => PortError::new(kind, format!("none of {n} gateways answers: {}", failures.join("; "))),
        })
    }

    /// Returns the command that each node was started with, including removed nodes.
    ///
    /// # Errors
    /// As [`fetch`](FactSource::fetch).
    pub async fn start_commands(&self, gateway: &Address) -> Result<Vec<StartCommand>, PortError> {
        let text = self.query_text(gateway, "start commands", start_command::SQL).await?;
        start_command::parse(&text.columns, &text.rows)
            .map_err(|error| self.inner.connector.peer(gateway).error(error.kind(), error.to_string()))
    }

    pub(crate) fn connector(&self) -> &Connector {
        &self.inner.connector
    }

    pub(crate) fn deadline(&self) -> Duration {
        self.inner.deadline
    }

    fn slot(&self, gateway: &Address, lane: Lane) -> Arc<Slot> {
        let mut nodes = self.inner.nodes.lock().unwrap_or_else(PoisonError::into_inner);
        let slot = nodes.entry((gateway.clone(), lane)).or_insert_with(|| {
            let slot = Arc::default();
            tokio::spawn(close_when_idle(Arc::downgrade(&slot)));
            slot
        });
        Arc::clone(slot)
    }

    /// Runs a statement within the deadline. `what` names it in logs and errors.
    async fn query_text(&self, gateway: &Address, what: &str, sql: &str) -> Result<TextRows, PortError> {
        self.query_text_on(Lane::Main, gateway, what, sql).await
    }

    async fn query_text_on(
        &self,
        lane: Lane,
        gateway: &Address,
        what: &str,
        sql: &str,
    ) -> Result<TextRows, PortError> {
        let began = Instant::now();
        // An observation begins with `Query::Cluster`. It need not wait for a silent seed if another one
        // responds.
        let is_first_query = what == statement::name(&Query::Cluster);

        // On timeout, dropping the future also drops and closes the connection that awaits the response.
        let answer = self
            .within_deadline(gateway, what, self.query_with_retries(lane, gateway, sql, is_first_query))
            .await;

        let ms = began.elapsed().as_millis();
        match &answer {
            Ok(text) => {
                tracing::debug!(%gateway, what, ms, rows = text.rows.len(), bytes = text.bytes(), "answered");
            }
            Err(error) => tracing::debug!(%gateway, what, ms, %error, "failed"),
        }
        answer
    }

    async fn within_deadline<T>(
        &self,
        gateway: &Address,
        what: &str,
        work: impl Future<Output = Result<T, PortError>>,
    ) -> Result<T, PortError> {
        let deadline = self.inner.deadline;
        timeout(deadline, work).await.unwrap_or_else(|_| {
            let text = format!("no answer within {} s ({what})", deadline.as_secs_f32());
            Err(self.inner.connector.peer(gateway).error(PortErrorKind::Deadline, text))
        })
    }

    /// Answers a [`Query::Touch`]: asks for the leaseholder of each range that `keys_sql` selects.
    async fn touch(&self, gateway: &Address, what: &str, keys_sql: &str) -> Result<Answer, PortError> {
        let keys = self.query_text(gateway, what, keys_sql).await?;
        let leases = touch_ranges(&self.inner.connector, gateway, &keys).await?;

        let server_time = self.fetch(gateway, &Query::Cluster).await?.server_time;
        Ok(Answer { gateway: gateway.clone(), server_time, rows: Rows::Leases(leases) })
    }

    /// Connects to `gateway`. If it is a seed and is slow to answer, also starts to connect to the other
    /// seeds, so that their timeouts overlap. The first query of an observation can use any seed: for it,
    /// this fails after `FIRST_QUERY_WAIT` if another seed is connected, so that the caller moves on.
    async fn connect(&self, gateway: &Address, is_first_query: bool) -> Result<Connection, PortError> {
        let connector = &self.inner.connector;
        let began = tokio::time::Instant::now();
        let mut connecting = std::pin::pin!(connector.connect(gateway));
        if let Ok(connected) = timeout(CONNECT_OTHERS_AFTER, &mut connecting).await {
            return connected;
        }
        if !self.inner.seeds.contains(gateway) {
            return connecting.await;
        }

        let mut connected_seeds = self.connect_to_others(gateway);
        // Completes only if the first query should move on to another seed.
        let give_up_for_another_seed = async {
            let is_replaceable = is_first_query && !self.inner.awaited_seeds.contains(gateway);
            let may_move_on = is_replaceable && connected_seeds.recv().await.is_some();
            if !may_move_on {
                std::future::pending::<()>().await;
            }
            tokio::time::sleep_until(began + FIRST_QUERY_WAIT + connector.time_of_login()).await;
        };

        tokio::select! {
            connected = &mut connecting => connected,
            () = give_up_for_another_seed => {
                let text = format!("no answer within {} s, and another node answers", began.elapsed().as_secs());
                Err(connector.peer(gateway).error(PortErrorKind::Deadline, text))
            }
        }
    }

    /// Connects to the other seeds in the background. The channel gets one message for each seed that is or
    /// becomes connected.
    fn connect_to_others(&self, gateway: &Address) -> mpsc::UnboundedReceiver<()> {
        let (sender, answers) = mpsc::unbounded_channel();
        for seed in self.inner.seeds.iter().filter(|seed| *seed != gateway) {
            // `slot` is the mutex around this seed's connection. Skip the seed if another task is using it.
            let Ok(mut state) = self.slot(seed, Lane::Main).try_lock_owned() else { continue };
            if state.connection.as_ref().is_some_and(Connection::is_usable) {
                let _ = sender.send(());
                continue;
            }

            let source = self.clone();
            let seed = seed.clone();
            let sender = sender.clone();
            tokio::spawn(async move {
                match source.inner.connector.connect(&seed).await {
                    Ok(connection) => {
                        state.connection = Some(connection);
                        let _ = sender.send(());
                    }
                    Err(error) => state.failure = Some((Instant::now(), error)),
                }
            });
        }
        answers
    }

    /// Runs a statement on the node's connection, which is opened if needed. Retries up to twice after a
    /// transaction conflict, or if a reused connection was dead.
    async fn query_with_retries(
        &self,
        lane: Lane,
        gateway: &Address,
        sql: &str,
        is_first_query: bool,
    ) -> Result<TextRows, PortError> {
        let connector = &self.inner.connector;
        let slot = self.slot(gateway, lane);
        let mut state = slot.lock().await;
        state.is_idle = false;
        // A background attempt to connect has just failed. Report that instead of waiting for another.
        if let Some((at, error)) = state.failure.take()
            && at.elapsed() < FAILURE_TTL
        {
            return Err(error);
        }

        let mut retries_left = 2;
        loop {
            // Take the connection out of the slot, so that a cancelled query cannot leave it there with a
            // response outstanding.
            let kept = state.connection.take().filter(Connection::is_usable);
            let was_reused = kept.is_some();
            let mut connection = match kept {
                Some(connection) => connection,
                None => self.connect(gateway, is_first_query).await?,
            };

            let answer = if is_first_query {
                self.identify(gateway, &mut connection).await.map(Ok)
            } else {
                self.query_if_expected(gateway, &mut connection, sql).await
            };
            // A long answer or a lost packet takes more than one round trip.
            distance::allow(connector.round_trip() * 3);

            if connection.is_usable() {
                state.connection = Some(connection);
            }
            let error = match answer {
                Ok(result) => return result,
                Err(error) => error,
            };

            let is_conflict = is_serialization_failure(&error);
            let error = connector.peer(gateway).statement_error(error);
            let is_lost = matches!(error.kind(), PortErrorKind::ConnectionLost | PortErrorKind::ShuttingDown);
            if is_lost {
                state.connection = None;
            }

            // A reused connection may have died long ago, so retry on a new one. Every statement sent here is
            // safe to repeat.
            let may_retry = is_conflict || (is_lost && was_reused);
            if retries_left == 0 || !may_retry {
                return Err(error);
            }
            retries_left -= 1;
        }
    }

    /// Runs [`Query::Cluster`], whose answer holds as long as the connection lasts.
    async fn identify(
        &self,
        gateway: &Address,
        connection: &mut Connection,
    ) -> Result<TextRows, tokio_postgres::Error> {
        let began = tokio::time::Instant::now();
        let text = connection.query_text(&statement::sql(&Query::Cluster)).await?;
        self.inner.connector.note_round_trip(began.elapsed());

        let answer = statement::parse(&Query::Cluster, gateway, &text.columns, &text.rows);
        if let Ok(Answer { rows: Rows::Cluster(row), .. }) = answer {
            connection.cluster_id = Some(row.cluster_id);
        }
        Ok(text)
    }

    /// The inner error says that the statement was not sent.
    pub(crate) async fn query_if_expected(
        &self,
        gateway: &Address,
        connection: &mut Connection,
        sql: &str,
    ) -> Result<Result<TextRows, PortError>, tokio_postgres::Error> {
        if let Some(expected) = &self.expected {
            if connection.cluster_id.is_none() {
                self.identify(gateway, connection).await?;
            }
            if let Some(other) = connection.cluster_id.as_ref().filter(|found| *found != expected) {
                return Ok(Err(other_cluster_error(gateway, other, expected)));
            }
        }
        connection.query_text(sql).await.map(Ok)
    }
}

impl fmt::Debug for SqlSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SqlSource")
            .field("seeds", &self.inner.seeds)
            .field("deadline", &self.inner.deadline)
            .finish_non_exhaustive()
    }
}

#[async_trait]
impl FactSource for SqlSource {
    fn seeds(&self) -> Vec<Address> {
        self.inner.seeds.clone()
    }

    async fn fetch(&self, gateway: &Address, query: &Query) -> Result<Answer, PortError> {
        let what = statement::name(query);
        // `Query::Touch` needs several statements: `keys_sql` lists the ranges, and one more for each range
        // asks for its lease holder. Every other query is one statement.
        if let Some(keys_sql) = statement::touch::keys_sql(query) {
            return self.within_deadline(gateway, what, self.touch(gateway, what, &keys_sql)).await;
        }

        let lane = match query {
            Query::Canary { .. } | Query::CommitLatencies | Query::WaitingClients => Lane::Canary,
            _ => Lane::Main,
        };
        let text = self.query_text_on(lane, gateway, what, &statement::sql(query)).await?;
        statement::parse(query, gateway, &text.columns, &text.rows).map_err(|error| {
            let source = error.clone();
            let kind = PortError::from(error).kind();
            self.inner.connector.peer(gateway).error(kind, source.to_string()).with_source(source)
        })
    }
}

#[async_trait]
impl SettingsControl for SqlSource {
    /// Returns the value of a cluster setting, or `None` if this release does not have it.
    async fn get(&self, gateway: &Address, name: &str) -> Result<Option<String>, PortError> {
        let name = setting_name(name)?;
        if name == "version" {
            // `version` is the only setting that the settings table omits.
            let text = self.query_text(gateway, "version", "SHOW CLUSTER SETTING version").await?;
            return Ok(text.rows.into_iter().next().and_then(|row| row.into_iter().next()).flatten());
        }

        let answer = self.fetch(gateway, &Query::Settings(vec![name.clone()])).await?;
        let Rows::Settings(rows) = answer.rows else { return Ok(None) };
        Ok(rows.into_iter().find(|row| row.name == name).map(|row| row.value))
    }

    /// Sends the value as a string literal, which KWDB parses according to the setting's type: `'true'`,
    /// `'30m0s'`, `'16 MiB'`, `'0.05'`. Any value that [`get`](Self::get) returned can therefore be set
    /// again.
    ///
    /// Fails with [`Unsupported`](PortErrorKind::Unsupported) when the release does not have the setting.
    async fn set(&self, gateway: &Address, name: &str, value: &str) -> Result<(), PortError> {
        let name = setting_name(name)?;
        let sql = format!("SET CLUSTER SETTING {name} = {}", statement::literal(value));
        self.query_text(gateway, "set", &sql).await.map(drop)
    }

    async fn reset(&self, gateway: &Address, name: &str) -> Result<(), PortError> {
        self.query_text(gateway, "reset", &format!("RESET CLUSTER SETTING {}", setting_name(name)?))
            .await
            .map(drop)
    }

    /// Uses a connection of its own, so that queries to the gateway do not wait for the copy.
    async fn relocate(
        &self,
        gateway: &Address,
        range: RangeId,
        from: NodeId,
        to: NodeId,
        deadline: Duration,
    ) -> Result<(), PortError> {
        let connector = &self.inner.connector;
        let peer = connector.peer(gateway);
        let connecting = async {
            let mut connection = connector.connect(gateway).await?;
            // KWDB takes a timeout of zero for none.
            let limit = deadline.max(Duration::from_millis(1));
            connection.set_statement_timeout(limit).await.map_err(|error| peer.statement_error(error))?;
            Ok(connection)
        };
        let mut connection = self.within_deadline(gateway, "relocate", connecting).await?;

        // The server's own error tells more than our timeout, so leave it time to arrive.
        let patience = deadline.saturating_add(self.inner.deadline);
        let sql = format!("SELECT relocate_range({}, {}, {})", range.0, from.0, to.0);
        let Ok(answer) = timeout(patience, self.query_if_expected(gateway, &mut connection, &sql)).await
        else {
            let text = format!("no answer within {} s (relocate)", patience.as_secs_f32());
            return Err(peer.error(PortErrorKind::Deadline, text));
        };
        answer.map_err(|error| peer.statement_error(error))?.map(drop)
    }
}

/// Validates a setting name, which is put into statements unquoted. Returns it in lower case, as KWDB spells
/// it.
fn setting_name(name: &str) -> Result<String, PortError> {
    let name = name.to_ascii_lowercase();
    let parts_are_words = name.split('.').all(|part| {
        part.starts_with(|c: char| c.is_ascii_lowercase() || c == '_')
            && part.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_')
    });

    if parts_are_words {
        Ok(name)
    } else {
        let message =
            format!("'{name}' is not the name of a cluster setting (such as server.time_until_store_dead)");
        Err(PortError::new(PortErrorKind::Config, message))
    }
}

#[cfg(test)]
mod tests {
    use super::setting_name;

    #[test]
    fn setting_names_that_could_inject_sql_are_rejected() {
        assert_eq!(setting_name("Server.Time_Until_2").unwrap(), "server.time_until_2");
        for bad in ["", "a b", "a;b", "a = 1; --", "a.'b'", "a..b", ".a", "a.", "1a", "a\n", "a\"b", "é"] {
            assert!(setting_name(bad).is_err(), "{bad}");
        }
    }
}

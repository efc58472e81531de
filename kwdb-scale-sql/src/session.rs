//! A connection of its own, for the long statements of a rewrite.

use std::time::Duration;

use kwdb_scale_core::comparison::rewrite::SESSION;
use kwdb_scale_core::ports::{PortError, PortErrorKind};
use kwdb_scale_core::topology::Address;
use tokio::time::timeout;

use crate::connection::{Connection, TextRows};
use crate::source::SqlSource;

/// The time of a statement, unless the source has a longer deadline.
const STATEMENT_TIMEOUT: Duration = Duration::from_mins(20);

/// The connection of a rewrite of rows. It logs no statement, because one may hold a user's values.
pub struct RewriteSession {
    source: SqlSource,
    gateway: Address,
    connection: Option<Connection>,
}

impl RewriteSession {
    /// Creates a session with a gateway. It connects for its first statement.
    pub fn new(source: SqlSource, gateway: Address) -> Self {
        Self { source, gateway, connection: None }
    }

    /// Returns the rows of a query.
    pub async fn read(&mut self, sql: &str) -> Result<Vec<Vec<Option<String>>>, PortError> {
        Ok(self.run(sql).await?.rows)
    }

    /// Returns the number of rows that an insert has written.
    pub async fn write(&mut self, sql: &str) -> Result<u64, PortError> {
        Ok(self.run(sql).await?.affected)
    }

    async fn run(&mut self, sql: &str) -> Result<TextRows, PortError> {
        let mut connection = match self.connection.take().filter(Connection::is_usable) {
            Some(connection) => connection,
            None => self.connect().await?,
        };

        let deadline = self.statement_timeout().saturating_add(self.source.deadline());
        let result = self.send(&mut connection, sql, deadline).await;
        self.connection = Some(connection);
        result
    }

    fn statement_timeout(&self) -> Duration {
        STATEMENT_TIMEOUT.max(self.source.deadline())
    }

    async fn connect(&self) -> Result<Connection, PortError> {
        let mut connection = self.source.connector().connect(&self.gateway).await?;

        let own_timeout = format!("SET statement_timeout = {}", self.statement_timeout().as_millis());
        for sql in SESSION.into_iter().chain([own_timeout.as_str()]) {
            self.send(&mut connection, sql, self.source.deadline()).await?;
        }
        Ok(connection)
    }

    async fn send(
        &self,
        connection: &mut Connection,
        sql: &str,
        deadline: Duration,
    ) -> Result<TextRows, PortError> {
        let peer = self.source.connector().peer(&self.gateway);
        match timeout(deadline, self.source.query_if_expected(&self.gateway, connection, sql)).await {
            Ok(answer) => answer.map_err(|error| peer.statement_error(error))?,
            Err(_) => {
                Err(peer.error(PortErrorKind::Deadline, format!("no answer within {} s", deadline.as_secs())))
            }
        }
    }
}

impl std::fmt::Debug for RewriteSession {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RewriteSession").field("gateway", &self.gateway).finish_non_exhaustive()
    }
}

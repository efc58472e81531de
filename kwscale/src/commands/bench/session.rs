//! A SQL connection to the insecure cluster of a benchmark.

use kwdb_scale::Address;
use tokio::time::timeout;
use tokio_postgres::{Client, NoTls, SimpleQueryMessage};

use super::{Failure, LONGEST};

pub(super) struct Session(Client);

impl Session {
    pub(super) async fn connect(gateway: &Address) -> Result<Self, Failure> {
        let url = format!("postgresql://root@{gateway}/defaultdb");
        let (client, connection) = in_time(&url, tokio_postgres::connect(&url, NoTls)).await?;
        tokio::spawn(connection);
        Ok(Self(client))
    }

    pub(super) async fn run(&self, statement: &str) -> Result<Vec<SimpleQueryMessage>, Failure> {
        in_time(statement, self.0.simple_query(statement)).await
    }

    pub(super) async fn number(&self, statement: &str) -> Result<u64, Failure> {
        let number = self.run(statement).await?.iter().find_map(|message| match message {
            SimpleQueryMessage::Row(row) => row.try_get(0).ok()??.parse().ok(),
            _ => None,
        });
        number.ok_or_else(|| Failure::other(format!("`{statement}` returned no number")))
    }
}

/// Awaits a call with a deadline. An error quotes the start of `what`.
async fn in_time<T>(
    what: &str,
    call: impl Future<Output = Result<T, tokio_postgres::Error>>,
) -> Result<T, Failure> {
    let why = match timeout(LONGEST, call).await {
        Ok(Ok(result)) => return Ok(result),
        Ok(Err(error)) => error.as_db_error().map_or_else(|| error.to_string(), ToString::to_string),
        Err(_) => format!("no answer within {} s", LONGEST.as_secs()),
    };
    Err(Failure::other(format!("`{what:.60}` failed: {why}")))
}

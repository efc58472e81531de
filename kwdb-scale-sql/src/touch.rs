//! Touches many ranges at once, without waiting for those that have no leader.

use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use kwdb_scale_core::ports::{PortError, PortErrorKind};
use kwdb_scale_core::rows::LeaseRow;
use kwdb_scale_core::statement::touch::lease_holder_sql;
use kwdb_scale_core::topology::{Address, RangeId, StoreId};

use crate::connection::{Connection, Connector, TextRows};
use crate::error::Peer;

/// The time after which the server ends a statement. It must suffice for the request to reach a replica.
const STATEMENT_TIMEOUT: Duration = Duration::from_millis(100);
/// Maximum number of concurrent statements. Each needs a connection.
const MOST_CONNECTIONS: usize = 8;
/// Number of ranges for which it is worth opening a connection.
const FEWEST_PER_CONNECTION: usize = 4;

/// Asks `gateway` for the lease holder of each range. A range that does not answer at once gets a row without
/// a holder. Each row of `keys` has a range's id and start key. The ranges are divided among several
/// connections.
pub(crate) async fn touch_ranges(
    connector: &Connector,
    gateway: &Address,
    keys: &TextRows,
) -> Result<Vec<LeaseRow>, PortError> {
    let keys: Option<Vec<_>> = keys.rows.iter().map(|row| parse_key(row)).collect();
    let keys = keys.ok_or_else(|| {
        connector.peer(gateway).error(PortErrorKind::Malformed, "a range has no id or no start key")
    })?;
    if keys.is_empty() {
        return Ok(Vec::new());
    }

    let wanted = keys.len().div_ceil(FEWEST_PER_CONNECTION).min(MOST_CONNECTIONS);
    let connections = connect_up_to(wanted, connector, gateway).await?;
    let keys_per_connection = keys.len().div_ceil(connections.len());
    let batches = keys.chunks(keys_per_connection);

    let peer = connector.peer(gateway);
    let lookups =
        connections.into_iter().zip(batches).map(|(connection, keys)| touch_in_turn(connection, peer, keys));
    Ok(try_join_all(lookups).await?.concat())
}

/// Opens up to `wanted` connections. Fails only if none opens, because the node may have few to spare.
async fn connect_up_to(
    wanted: usize,
    connector: &Connector,
    gateway: &Address,
) -> Result<Vec<Connection>, PortError> {
    let mut connections = Vec::new();
    let mut last_error = None;
    for attempt in join_all((0..wanted).map(|_| connector.connect(gateway))).await {
        match attempt {
            Ok(connection) => connections.push(connection),
            Err(error) => last_error = Some(error),
        }
    }

    match last_error {
        Some(error) if connections.is_empty() => Err(error),
        _ => Ok(connections),
    }
}

/// Asks for the leaseholder of one range after another. `keys` has each range with its start key.
async fn touch_in_turn(
    mut connection: Connection,
    peer: Peer<'_>,
    keys: &[(RangeId, &str)],
) -> Result<Vec<LeaseRow>, PortError> {
    connection.set_statement_timeout(STATEMENT_TIMEOUT).await.map_err(|e| peer.statement_error(e))?;

    let statements = Vec::from_iter(keys.iter().map(|(_, key)| lease_holder_sql(key)));
    let answers = connection.query_each(&statements, STATEMENT_TIMEOUT).await;

    let mut rows = Vec::new();
    for (&(range_id, _), answer) in keys.iter().zip(answers) {
        let lease_store = match answer {
            Ok(answer) => parse_store(&answer),
            // The statement has timed out, or the gateway has found no lease holder.
            Err(error) if error.as_db_error().is_some() => None,
            Err(error) => return Err(peer.statement_error(error)),
        };
        rows.push(LeaseRow { range_id, lease_store });
    }
    Ok(rows)
}

fn parse_key(row: &[Option<String>]) -> Option<(RangeId, &str)> {
    let [Some(range), Some(key)] = row else { return None };
    Some((RangeId(range.parse().ok()?), key))
}

fn parse_store(answer: &TextRows) -> Option<StoreId> {
    let cell = answer.rows.first()?.first()?.as_ref()?;
    cell.parse().ok().map(StoreId)
}

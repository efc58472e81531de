//! Touches many ranges at once, without waiting for those that have no leader.

use std::time::Duration;

use futures_util::future::try_join_all;
use kwdb_scale_core::ports::{PortError, PortErrorKind};
use kwdb_scale_core::rows::LeaseRow;
use kwdb_scale_core::statement::touch::lease_holder_sql;
use kwdb_scale_core::topology::{Address, RangeId, StoreId};

use crate::connection::{Connector, TextRows};

/// The time after which the server ends a statement. It must suffice for the request to reach a replica.
const STATEMENT_TIMEOUT: Duration = Duration::from_millis(100);
/// Maximum number of concurrent statements. Each needs a connection.
const MOST_CONNECTIONS: usize = 8;
/// Number of ranges for which it is worth opening a connection.
const FEWEST_PER_CONNECTION: usize = 4;

/// Returns the lease holder of each range in `keys`, or none if the range does not answer at once.
pub(crate) async fn touch_ranges(
    connector: &Connector,
    gateway: &Address,
    keys: &TextRows,
) -> Result<Vec<LeaseRow>, PortError> {
    let keys: Option<Vec<_>> = keys.rows.iter().map(|row| parse_key(row)).collect();
    let keys = keys.ok_or_else(|| {
        connector.peer(gateway).error(PortErrorKind::Malformed, "a range has no id or no start key")
    })?;

    let per_connection = keys.len().div_ceil(MOST_CONNECTIONS).max(FEWEST_PER_CONNECTION);
    let touches = keys.chunks(per_connection).map(|keys| touch_in_turn(connector, gateway, keys));
    Ok(try_join_all(touches).await?.concat())
}

async fn touch_in_turn(
    connector: &Connector,
    gateway: &Address,
    keys: &[(RangeId, &str)],
) -> Result<Vec<LeaseRow>, PortError> {
    let peer = connector.peer(gateway);
    let mut connection = connector.connect(gateway).await?;
    connection.set_statement_timeout(STATEMENT_TIMEOUT).await.map_err(|e| peer.statement_error(e))?;

    let mut rows = Vec::new();
    for &(range_id, key) in keys {
        let lease_store = match connection.query_text(&lease_holder_sql(key)).await {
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

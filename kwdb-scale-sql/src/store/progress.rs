//! The event log, and the description for a status.

use async_trait::async_trait;
use kwdb_scale_core::ports::{PortError, SharedStore, StoreDescription};
use tokio_postgres::types::Type;

use super::PostgresStore;

const APPEND: &str = "
    WITH held AS (UPDATE kwscale_lock SET has_events = true WHERE name = $1 AND token = $2 RETURNING 1),
    added AS (
        INSERT INTO kwscale_events (name, line)
        SELECT $1, line FROM held, unnest($3) WITH ORDINALITY AS new (line, position) ORDER BY position),
    trimmed AS (
        DELETE FROM kwscale_events WHERE name = $1
        AND number < (SELECT number FROM kwscale_events WHERE name = $1 ORDER BY number DESC OFFSET 999 LIMIT 1))
    TABLE held";
const EVENTS: &str =
    "SELECT number, line FROM kwscale_events WHERE name = $1 AND number > $2 ORDER BY number";
const IS_RUNNING: &str = "
    SELECT FROM kwscale_lock
    WHERE name = $1 AND token IS NOT NULL AND has_events AND renewed_until > clock_timestamp()";
/// The schema of the lock depends on the role's `search_path`.
const LOCATION: &str = "
    SELECT format('database %I, schema %s', current_database(), relnamespace::regnamespace)
    FROM pg_class WHERE oid = 'kwscale_lock'::regclass";

#[async_trait]
impl SharedStore for PostgresStore {
    /// Stores progress events in the shared store. Only the holder of the lock may do so.
    async fn append_events(&self, lines: &[String]) -> Result<(), PortError> {
        let token = self.held_token()?;
        let mut stored = Vec::new();
        for line in lines {
            stored.push(self.storable(line).await?);
        }

        let parameters = [self.name_parameter(), (&token, Type::TEXT), (&stored, Type::TEXT_ARRAY)];
        // The statement returns a row only if our token still holds the lock.
        let rows = self.db().query(APPEND, &parameters).await?;
        if rows.is_empty() { Err(self.takeover_error()) } else { Ok(()) }
    }

    /// Returns the number and the line of each event whose number is above `after`.
    async fn events(&self, after: u64) -> Result<Vec<(u64, String)>, PortError> {
        let db = self.db();
        let after = i64::try_from(after).unwrap_or(i64::MAX);
        let rows = db.query_or_fail_fast(EVENTS, &[self.name_parameter(), (&after, Type::INT8)]).await?;
        rows.iter().map(|row| Ok((db.column::<i64>(row, 0)?.unsigned_abs(), db.column(row, 1)?))).collect()
    }

    async fn is_running(&self) -> Result<bool, PortError> {
        Ok(!self.db().query_or_fail_fast(IS_RUNNING, &[self.name_parameter()]).await?.is_empty())
    }

    async fn describe(&self) -> Result<StoreDescription, PortError> {
        let place = self.query_strings(LOCATION, &[]).await?.concat().replace(char::is_control, " ");
        let location = format!("{}, {place}, name \"{}\"", self.db().address, self.0.name);
        Ok(StoreDescription { location: Some(location), warning: self.encoding_warning().await? })
    }
}

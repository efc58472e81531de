//! Journals as rows.

use std::sync::Arc;

use async_trait::async_trait;
use kwdb_scale_core::journal::{CodecError, JournalRecord, decode, encode};
use kwdb_scale_core::ports::{Journal, Journals, PortError, PortErrorKind};
use tokio_postgres::types::Type;

use super::PostgresStore;
use super::database::{Parameters, retry_during_outage};

/// Returns whether `$2` holds the lock, and whether the record was added. `FOR SHARE` makes a takeover wait
/// for the commit, so that the next holder reads this record.
const APPEND: &str = "
    WITH held AS (SELECT FROM kwscale_lock WHERE name = $1 AND token = $2 FOR SHARE),
    created AS (
        INSERT INTO kwscale_operations SELECT $1, $3, 1, $6, clock_timestamp() FROM held WHERE $4 = 1
        ON CONFLICT DO NOTHING RETURNING 1),
    continued AS (
        UPDATE kwscale_operations SET last_seq = $4, is_final = $6, written = clock_timestamp() FROM held
        WHERE name = $1 AND id = $3 AND last_seq = $4 - 1
          AND EXISTS (SELECT FROM kwscale_records WHERE name = $1 AND id = $3 AND seq = $4 - 1)
        RETURNING 1),
    added AS (
        INSERT INTO kwscale_records SELECT $1, $3, $4, $5 FROM (TABLE created UNION ALL TABLE continued) AS operation
        RETURNING 1)
    SELECT EXISTS (SELECT FROM held), EXISTS (SELECT FROM added)";
const LINES: &str =
    "SELECT line FROM kwscale_records WHERE name = $1 AND id = $2 AND seq BETWEEN $3 AND $4 ORDER BY seq";
const LIST: &str = "SELECT id FROM kwscale_operations WHERE name = $1 ORDER BY id";
const RECENT: &str = "
    (SELECT id FROM kwscale_operations WHERE name = $1 ORDER BY id DESC LIMIT $2)
    UNION (SELECT id FROM kwscale_operations WHERE name = $1 AND NOT is_final)
    UNION (SELECT id FROM kwscale_operations WHERE name = $1 ORDER BY written DESC LIMIT 1)
    ORDER BY id";

#[derive(Debug)]
struct StoredJournal {
    store: PostgresStore,
    id: String,
}

impl PostgresStore {
    pub(super) async fn query_strings(
        &self,
        sql: &str,
        parameters: &Parameters<'_>,
    ) -> Result<Vec<String>, PortError> {
        let rows = self.db().query_or_fail_fast(sql, parameters).await?;
        rows.iter().map(|row| self.db().column(row, 0)).collect()
    }

    fn journal(&self, id: &str) -> StoredJournal {
        StoredJournal { store: self.clone(), id: id.to_owned() }
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Journals for PostgresStore {
    async fn list(&self) -> Result<Vec<String>, PortError> {
        self.query_strings(LIST, &[self.name_parameter()]).await
    }

    async fn recent(&self, count: usize) -> Result<Vec<String>, PortError> {
        self.query_strings(
            RECENT,
            &[self.name_parameter(), (&i64::try_from(count).unwrap_or(i64::MAX), Type::INT8)],
        )
        .await
    }

    async fn open(&self, id: &str) -> Result<Arc<dyn Journal>, PortError> {
        Ok(Arc::new(self.journal(id)))
    }

    async fn first(&self, id: &str) -> Result<Option<JournalRecord>, PortError> {
        Ok(self.journal(id).records_up_to(1).await?.pop())
    }
}

impl StoredJournal {
    fn error(&self, kind: PortErrorKind, text: impl std::fmt::Display) -> PortError {
        self.store.db().error(kind, format!("the journal {}: {text}", self.id))
    }

    /// Returns the lines of the records from `first` to `last`, inclusive, as one text.
    async fn read_lines(&self, first: i64, last: i64) -> Result<String, PortError> {
        let parameters =
            [self.store.name_parameter(), (&self.id, Type::TEXT), (&first, Type::INT8), (&last, Type::INT8)];
        Ok(self.store.query_strings(LINES, &parameters).await?.concat())
    }

    async fn records_up_to(&self, last: i64) -> Result<Vec<JournalRecord>, PortError> {
        decode(&self.read_lines(1, last).await?).map_err(|error| match error {
            CodecError::Schema { .. } => self.error(PortErrorKind::Unsupported, error),
            _ => self.error(PortErrorKind::Malformed, error),
        })
    }

    /// Makes one attempt to append `line` to the journal as record number `seq`. Fails unless the record
    /// follows the last one, and the lock still has `token`, the random id with which this process took it.
    async fn try_append(&self, token: &str, seq: i64, line: &str, is_final: bool) -> Result<(), PortError> {
        let parameters = [
            self.store.name_parameter(),
            (&token, Type::TEXT),
            (&self.id, Type::TEXT),
            (&seq, Type::INT8),
            (&line, Type::TEXT),
            (&is_final, Type::BOOL),
        ];

        let db = self.store.db();
        // The statement returns exactly one row.
        for row in db.query(APPEND, &parameters).await? {
            let holds_lock: bool = db.column(&row, 0)?;
            if !holds_lock {
                return Err(self.store.takeover_error());
            }

            let was_added: bool = db.column(&row, 1)?;
            // An earlier attempt may have been committed although its answer was lost.
            if was_added || self.read_lines(seq, seq).await? == line {
                return Ok(());
            }
        }

        let text = format!("record {seq} does not follow its last one; a failover may have lost records");
        Err(self.error(PortErrorKind::Config, text))
    }
}

#[async_trait]
impl Journal for StoredJournal {
    async fn append(&self, record: &JournalRecord) -> Result<(), PortError> {
        let line = encode(record).map_err(|error| self.error(PortErrorKind::Config, error))?;
        let seq = i64::try_from(record.seq).map_err(|error| self.error(PortErrorKind::Config, error))?;
        let token = self.store.held_token()?;
        let line = self.store.storable(&line).await?;
        retry_during_outage(|| self.try_append(&token, seq, &line, record.record.is_final())).await
    }

    async fn records(&self) -> Result<Vec<JournalRecord>, PortError> {
        self.records_up_to(i64::MAX).await
    }
}

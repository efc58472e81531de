//! Notes as rows.

use async_trait::async_trait;
use kwdb_scale_core::ports::{Notes, PortError};
use tokio_postgres::types::Type;

use super::PostgresStore;

const READ: &str = "SELECT text FROM kwscale_notes WHERE name = $1 AND note = $2";
/// A missing row stands for an empty text.
const REPLACE: &str = "
    INSERT INTO kwscale_notes AS n
    SELECT $1, $2, $4 WHERE $3 = '' OR EXISTS (SELECT FROM kwscale_notes WHERE name = $1 AND note = $2)
    ON CONFLICT (name, note) DO UPDATE SET text = $4 WHERE n.text = $3
    RETURNING 1";

#[async_trait]
impl Notes for PostgresStore {
    async fn note(&self, name: &str) -> Result<String, PortError> {
        let name = self.storable(name).await?;
        Ok(self.query_strings(READ, &[self.name_parameter(), (&name, Type::TEXT)]).await?.concat())
    }

    async fn replace_note(&self, name: &str, old: &str, new: &str) -> Result<bool, PortError> {
        let name = self.storable(name).await?;
        let new = self.storable(new).await?;

        let parameters = [self.name_parameter(), (&name, Type::TEXT), (&old, Type::TEXT), (&new, Type::TEXT)];
        Ok(!self.db().query_or_fail_fast(REPLACE, &parameters).await?.is_empty())
    }
}

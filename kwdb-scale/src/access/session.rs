//! The only way by which rows are written. It is no port, so a user's `FactSource` never gets a write.

use async_trait::async_trait;
use jiff::SignedDuration;
use kwdb_scale_core::comparison::rewrite::Table;
use kwdb_scale_core::ports::PortError;
use kwdb_scale_core::topology::{Address, ClusterId};
use kwdb_scale_sql::RewriteSession;

use super::Access;

pub(crate) type TextRows = Vec<Vec<Option<String>>>;

pub(crate) enum Read<'a> {
    /// A digest of the definition of the table with this id.
    Definition(u64),
    CountsByPeriod(&'a Table, SignedDuration),
    SpecialRows(&'a Table),
}

pub(crate) enum Write<'a> {
    MissingRows(&'a Table),
    /// An insert that the server has composed.
    SpecialRow(&'a str),
}

#[async_trait]
pub(crate) trait Session: Send {
    async fn read(&mut self, read: Read<'_>) -> Result<TextRows, PortError>;

    /// Returns the number of rows.
    async fn write(&mut self, write: Write<'_>) -> Result<u64, PortError>;
}

impl Access {
    pub(crate) fn session(&self, cluster: &ClusterId, gateway: &Address) -> Box<dyn Session> {
        match self {
            Self::Real(real) => {
                Box::new(RewriteSession::new(real.sql.in_cluster(cluster.clone()), gateway.clone()))
            }
            #[cfg(feature = "sim")]
            Self::Simulated(access) => {
                Box::new(simulated::Simulated { world: access.world.clone(), gateway: gateway.clone() })
            }
        }
    }
}

#[async_trait]
impl Session for RewriteSession {
    async fn read(&mut self, read: Read<'_>) -> Result<TextRows, PortError> {
        let sql = match read {
            Read::Definition(table) => {
                format!("SELECT sha256(descriptor) FROM system.descriptor WHERE id = {table}")
            }
            Read::CountsByPeriod(table, length) => table.count_by_period(length),
            Read::SpecialRows(table) => match table.select_special_rows_with_keys() {
                Some(sql) => sql,
                None => return Ok(Vec::new()),
            },
        };
        Self::read(self, &sql).await
    }

    async fn write(&mut self, write: Write<'_>) -> Result<u64, PortError> {
        match write {
            Write::MissingRows(table) => Self::write(self, &table.insert_missing_rows()).await,
            // The server's error may quote a value.
            Write::SpecialRow(sql) => Self::write(self, sql).await.map_err(|error| {
                PortError::new(
                    error.kind(),
                    format!("the insert of a row with NaN has failed ({:?})", error.kind()),
                )
            }),
        }
    }
}

#[cfg(feature = "sim")]
mod simulated {
    use std::time::Duration;

    use async_trait::async_trait;
    use kwdb_scale_core::ports::{PortError, PortErrorKind};
    use kwdb_scale_core::topology::Address;
    use kwdb_scale_sim::memory::World;

    use super::{Read, Session, TextRows, Write};

    const STATEMENT_TAKES: Duration = Duration::from_millis(50);

    /// The model's tables are never altered, and have no NaN.
    pub(super) struct Simulated {
        pub(super) world: World,
        pub(super) gateway: Address,
    }

    #[async_trait]
    impl Session for Simulated {
        async fn read(&mut self, read: Read<'_>) -> Result<TextRows, PortError> {
            let Read::CountsByPeriod(table, _) = read else { return Ok(Vec::new()) };
            let (database, table) = table.names();
            self.world.cluster().count_by_period(&self.gateway, database, table).map_err(port_error)
        }

        async fn write(&mut self, write: Write<'_>) -> Result<u64, PortError> {
            let Write::MissingRows(table) = write else { return Ok(0) };
            let (database, table) = table.names();

            // The caller must get the chance to stop.
            tokio::task::yield_now().await;
            self.world.advance(STATEMENT_TAKES);
            self.world.cluster().insert_missing_rows(&self.gateway, database, table).map_err(port_error)
        }
    }

    fn port_error(error: impl ToString) -> PortError {
        PortError::new(PortErrorKind::Other, error.to_string())
    }
}

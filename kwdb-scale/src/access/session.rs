//! The only way by which rows are written. It is no port, so a user's `FactSource` never gets a write.

use std::ops::{Bound, Range, RangeBounds};

use async_trait::async_trait;
use jiff::{SignedDuration, Timestamp};
use kwdb_scale_core::comparison::rewrite::{Source, Table, Window};
use kwdb_scale_core::policy::TS_REBALANCE;
use kwdb_scale_core::ports::PortError;
use kwdb_scale_core::topology::{Address, ClusterId, RangeId};
use kwdb_scale_sql::RewriteSession;

use super::Access;

pub(crate) type TextRow = Vec<Option<String>>;
pub(crate) type TextRows = Vec<TextRow>;

/// Some rows of a table.
#[derive(Clone, Debug)]
pub(crate) struct Part {
    pub(crate) window: Window,
    /// `None` is all.
    pub(crate) devices: Option<Vec<String>>,
}

/// [`Table`] describes the answers.
#[derive(Clone, Copy)]
pub(crate) enum Read<'a> {
    /// A digest of the definition of the table with this id.
    Definition(u64),
    /// The time at which time-series balancing was switched off, if it is off.
    BalancingOffSince,
    NewestTime(&'a Table, &'a Part),
    CountsByPeriod(&'a Table, &'a Part, SignedDuration),
    Devices(&'a Table),
    Digests(&'a Table, &'a Part, Option<SignedDuration>),
    SpecialRows(&'a Table, &'a Part, &'a Source),
    WritesByHour(&'a Table, &'a Range<Timestamp>),
    Deletions(&'a Table, Timestamp),
    WriteTimes(&'a Table, &'a Part, Timestamp, Option<SignedDuration>),
    /// Each node that has got a replica of these ranges, and when it last did.
    Arrivals(&'a [RangeId]),
}

#[derive(Clone, Copy)]
pub(crate) enum Write<'a> {
    MissingRows(&'a Table, &'a Part, &'a Source),
    /// An insert whose values the server has composed.
    SpecialRows(&'a str),
    /// Overwrites the newest rows, so that KWDB counts them anew.
    Recount(&'a Table),
}

#[async_trait]
pub(crate) trait Session: Send {
    async fn read(&mut self, read: Read<'_>) -> Result<TextRows, PortError>;

    /// Returns the number of rows.
    async fn write(&mut self, write: Write<'_>) -> Result<u64, PortError>;
}

impl Access {
    /// The session connects at its first call.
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

impl Part {
    pub(crate) const ALL: Self = Self { window: (Bound::Unbounded, Bound::Unbounded), devices: None };

    pub(crate) fn within(window: impl RangeBounds<Timestamp>) -> Self {
        Self { window: (window.start_bound().cloned(), window.end_bound().cloned()), devices: None }
    }

    fn of(&self, table: &Table) -> Table {
        let rows = table.within(self.window);
        match &self.devices {
            Some(devices) => rows.of_devices(devices.clone()),
            None => rows,
        }
    }
}

impl Read<'_> {
    /// Returns `None` if the answer is known to be empty.
    fn sql(self) -> Option<String> {
        Some(match self {
            Self::Definition(table) => {
                format!("SELECT sha256(descriptor) FROM system.descriptor WHERE id = {table}")
            }
            Self::BalancingOffSince => format!(
                "SELECT \"lastUpdated\"::TIMESTAMPTZ FROM system.settings WHERE name = '{TS_REBALANCE}' AND value = 'false'"
            ),
            Self::NewestTime(table, part) => part.of(table).select_newest_time(),
            Self::CountsByPeriod(table, part, length) => part.of(table).count_by_period(length),
            Self::Devices(table) => table.select_devices(),
            Self::Digests(table, part, length) => part.of(table).digest_by_period(length),
            Self::SpecialRows(table, part, source) => part.of(table).select_special_rows(source)?,
            Self::WritesByHour(table, written) => table.count_writes_by_hour(written),
            Self::Deletions(table, since) => table.select_deletions(since),
            Self::WriteTimes(table, part, since, length) => part.of(table).select_write_times(since, length),
            Self::Arrivals(ranges) => format!(
                "SELECT info::JSONB->'AddReplica'->>'node_id', max(timestamp)::TIMESTAMPTZ FROM system.rangelog \
                 WHERE \"eventType\" = 'add' AND \"rangeID\" IN ({}) GROUP BY 1",
                Vec::from_iter(ranges.iter().map(|range| range.0.to_string())).join(", ")
            ),
        })
    }
}

#[async_trait]
impl Session for RewriteSession {
    async fn read(&mut self, read: Read<'_>) -> Result<TextRows, PortError> {
        let Some(sql) = read.sql() else { return Ok(Vec::new()) };
        Self::read(self, &sql).await
    }

    async fn write(&mut self, write: Write<'_>) -> Result<u64, PortError> {
        match write {
            Write::MissingRows(table, part, source) => match part.of(table).insert_missing_rows(source) {
                Some(sql) => Self::write(self, &sql).await,
                None => Ok(0),
            },
            Write::Recount(table) => match table.overwrite_newest_rows() {
                Some(sql) => Self::write(self, &sql).await,
                None => Ok(0),
            },
            // The server's error may quote a value.
            Write::SpecialRows(sql) => Self::write(self, sql).await.map_err(|error| {
                PortError::new(error.kind(), format!("an insert of values has failed ({:?})", error.kind()))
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
    use kwdb_scale_sim::model::RewriteStatement;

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
            let Some(query) = read.sql().and_then(|sql| RewriteStatement::parse(&sql)) else {
                return Ok(Vec::new());
            };
            self.world.cluster().answer_rewrite(&self.gateway, &query).map_err(port_error)
        }

        async fn write(&mut self, write: Write<'_>) -> Result<u64, PortError> {
            let Write::MissingRows(table, part, source) = write else { return Ok(0) };
            let insert =
                part.of(table).insert_missing_rows(source).and_then(|sql| RewriteStatement::parse(&sql));
            let insert = insert.ok_or_else(|| port_error("the simulator does not know this insert"))?;

            // The caller must get the chance to stop.
            tokio::task::yield_now().await;
            self.world.advance(STATEMENT_TAKES);
            self.world.cluster().insert_missing_rows(&self.gateway, &insert).map_err(port_error)
        }
    }

    fn port_error(error: impl ToString) -> PortError {
        PortError::new(PortErrorKind::Other, error.to_string())
    }
}

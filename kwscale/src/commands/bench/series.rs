//! The time-series tables of a benchmark, and the proof that no replica has lost or doubled a row.
//!
//! The end-to-end case with faults includes this file and `session.rs`.

use std::fmt::Write as _;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::time::{Duration, Instant};

use kwdb_scale::Cluster;
use kwdb_scale::core::fact::Fact;
use kwdb_scale::core::rows::{RangeKind, RangeRow};
use kwdb_scale::core::topology::StoreId;
use tokio::time::sleep;

use super::session::Session;
use super::{Failure, HOSTS, POLL};

/// KWDB creates this many ranges for a table, and spreads the devices over them.
const RANGES_OF_TABLE: u64 = 5;
const DEVICES: u64 = 500;
const ROWS_OF_SMALL_TABLE: u64 = 2000;
const ROWS_AT_ONCE: u64 = 250;
/// The size of the random waveform in each row of a large table. It does not compress, so the files are as
/// large as `--range-size` says.
const WAVEFORM: u64 = 4000;
/// The time of the first row, in milliseconds since 1970.
const FIRST_READING: u64 = 1_760_000_000_000;
/// Deadline for the replicas to agree, and for a range to be placed.
const PATIENCE: Duration = Duration::from_secs(180);

#[derive(Clone, Copy)]
pub(super) struct Sensors {
    tables: u64,
    /// Number of rows that are loaded into each table.
    rows: u64,
    /// The size of each row's waveform.
    waveform: u64,
}

impl Sensors {
    pub(super) fn new(tables: u32, range_size: Option<u64>) -> Self {
        let tables = tables.into();
        match range_size {
            Some(bytes) => Self { tables, rows: bytes * RANGES_OF_TABLE / WAVEFORM, waveform: WAVEFORM },
            None => Self { tables, rows: ROWS_OF_SMALL_TABLE, waveform: 0 },
        }
    }

    pub(super) async fn load(
        self,
        session: &Session,
        cluster: &Cluster,
        members: usize,
    ) -> Result<(), Failure> {
        session.run("CREATE TS DATABASE plant").await?;
        for table in 0..self.tables {
            let create = format!(
                "CREATE TABLE plant.t{table} (ts TIMESTAMP NOT NULL, temperature FLOAT, pressure FLOAT, rpm INT, \
                 status VARCHAR, waveform VARCHAR({})) TAGS (device INT NOT NULL) PRIMARY TAGS (device)",
                self.waveform + 1
            );
            session.run(&create).await?;
        }

        // In a cluster of four, the last node is going to leave, so it must hold its share.
        if members == HOSTS {
            place_evenly(session, cluster).await?;
        }

        for table in 0..self.tables {
            for first in (0..self.rows).step_by(ROWS_AT_ONCE as usize) {
                session.run(&self.insert(table, first..self.rows.min(first + ROWS_AT_ONCE))).await?;
            }
        }
        Ok(())
    }

    /// Returns the client's statements of one round: it adds a row, and reads the newest one of that device.
    pub(super) fn client_round(self, round: u64) -> [String; 2] {
        let table = round % self.tables;
        let row = self.rows + round;
        let read = format!("SELECT last_row(rpm) FROM plant.t{table} WHERE device = {}", row % DEVICES);
        [self.insert(table, row..row + 1), read]
    }

    fn insert(self, table: u64, rows: std::ops::Range<u64>) -> String {
        let values: Vec<String> = rows.map(|row| self.reading(row)).collect();
        format!("INSERT INTO plant.t{table} VALUES {}", values.join(", "))
    }

    /// Returns row number `row` of made-up sensor data, as a tuple for `INSERT … VALUES`. Each device reports
    /// once a second.
    fn reading(self, row: u64) -> String {
        let noise = |column: u64| BuildHasherDefault::<DefaultHasher>::default().hash_one((row, column));
        let time = FIRST_READING + row / DEVICES * 1000;
        let temperature = 19.0 + (noise(0) % 40) as f64 / 10.0;
        let pressure = 1010.0 + (noise(1) % 600) as f64 / 100.0;
        let rpm = 1450 + noise(2) % 100;
        let status = if noise(3) % 50 == 0 { "warning" } else { "ok" };

        // `self.waveform` is a length in characters, and each sample has 16 hexadecimal digits.
        let mut waveform = String::new();
        for sample in 0..self.waveform / 16 {
            let _ = write!(waveform, "{:016x}", noise(4 + sample));
        }
        format!(
            "({time}, {temperature:.1}, {pressure:.2}, {rpm}, '{status}', '{waveform}', {})",
            row % DEVICES
        )
    }

    /// Checks that no time-series row is lost, and returns the number of rows. The lease holders must return
    /// those that were loaded at the start, and the `written` ones that the benchmark's client has added.
    ///
    /// The other replicas are not read. Their counters must agree, but a counter can miss a loss.
    ///
    /// Retries, because a follower may lag, and a replica may move while it is counted.
    pub(super) async fn prove(
        self,
        session: &Session,
        cluster: &Cluster,
        written: u64,
    ) -> Result<u64, Failure> {
        let expected = self.tables * self.rows + written;
        let begun = Instant::now();
        loop {
            let proof = self.prove_once(session, cluster, expected).await;
            if proof.is_ok() || begun.elapsed() > PATIENCE {
                return proof.map(|()| expected);
            }
            sleep(POLL).await;
        }
    }

    /// Fails unless both the replicas' counters and a read of all tables give `expected` rows.
    async fn prove_once(self, session: &Session, cluster: &Cluster, expected: u64) -> Result<(), Failure> {
        check_counts(&count_replicas(session, cluster).await?, expected)?;

        // The counts of replicas and a plain `count(*)` come from statistics, which can outlast lost rows.
        // The condition makes the lease holders read the rows.
        let mut read = 0;
        for table in 0..self.tables {
            read += session.number(&format!("SELECT count(*) FROM plant.t{table} WHERE rpm >= 0")).await?;
        }
        if read != expected {
            return Err(Failure::other(format!("{read} rows can be read, but {expected} were written")));
        }
        Ok(())
    }
}

/// Returns the time-series ranges, without their replicas on nodes that are down.
async fn series_ranges(cluster: &Cluster) -> Result<Vec<RangeRow>, Failure> {
    let observation = cluster.observe().await?;
    let ranges = observation.ranges.known().ok_or_else(|| Failure::other("the ranges cannot be listed"))?;

    let mut ranges =
        Vec::from_iter(ranges.iter().filter(|range| range.kind == RangeKind::TimeSeries).cloned());
    for node in observation.nodes.values().filter(|node| node.is_available == Fact::Known(false)) {
        for range in &mut ranges {
            range.replicas.retain(|store| !node.stores.contains_key(store));
        }
    }
    Ok(ranges)
}

/// Moves time-series replicas until each of the four nodes has a replica of about three quarters of the
/// ranges. KWDB alone may leave the last node with hardly any.
async fn place_evenly(session: &Session, cluster: &Cluster) -> Result<(), Failure> {
    let stores = 1..=HOSTS as u32;

    // Each range is on three of the four stores. The stores take turns at being the one without it.
    for (range, from) in series_ranges(cluster).await?.iter().zip(stores.clone().cycle()) {
        let Some(to) = stores.clone().find(|store| !range.replicas.contains(&StoreId(*store))) else {
            continue;
        };

        // KWDB balances meanwhile. If the target has the range already, `relocate_range` would only drop a
        // replica.
        let statement = format!(
            "SELECT relocate_range(range_id, {from}, {to}) FROM kwdb_internal.ranges_no_leases \
             WHERE range_id = {} AND {from} = ANY (replicas) AND {to} <> ALL (replicas || learner_replicas)",
            range.range_id.0
        );
        let begun = Instant::now();
        while let Err(failure) = session.run(&statement).await {
            if begun.elapsed() > PATIENCE {
                return Err(failure);
            }
            sleep(POLL).await;
        }
    }
    Ok(())
}

/// Returns the id of each range, and the rows on each of its replicas. `count(*)` would read only the lease
/// holder.
async fn count_replicas(session: &Session, cluster: &Cluster) -> Result<Vec<(u64, Vec<u64>)>, Failure> {
    let mut counts = Vec::new();
    for range in series_ranges(cluster).await? {
        let mut rows = Vec::new();
        // In a lab, a store has the id of its node.
        for store in &range.replicas {
            rows.push(
                session.number(&format!("SELECT get_range_count({}, {})", range.range_id.0, store.0)).await?,
            );
        }
        counts.push((range.range_id.0, rows));
    }
    Ok(counts)
}

/// Fails unless the replicas of each range agree, and the ranges add up to `expected` rows. `counts` has the
/// id of each range, and the rows on each of its replicas.
fn check_counts(counts: &[(u64, Vec<u64>)], expected: u64) -> Result<(), Failure> {
    if let Some((range, rows)) = counts.iter().find(|(_, rows)| rows.iter().min() != rows.iter().max()) {
        return Err(Failure::other(format!("the replicas of range {range} differ: they have {rows:?} rows")));
    }

    let found: u64 = counts.iter().filter_map(|(_, rows)| rows.first()).sum();
    if found != expected {
        return Err(Failure::other(format!("the tables have {found} rows, but {expected} were written")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_must_agree_on_row_counts_that_add_up_to_the_written_rows() {
        // Five rows were written to the first range, and seven to the second.
        let written_rows = 5 + 7;
        let passes = |counts_of_second_range: [u64; 3]| {
            // A range is given as its id, and the row count of each of its three replicas.
            let first_range = (1, vec![5, 5, 5]);
            let second_range = (2, counts_of_second_range.into());
            check_counts(&[first_range, second_range], written_rows).is_ok()
        };

        assert!(passes([7, 7, 7]));
        for wrong in [[7, 7, 6], [7, 8, 7], [6, 6, 6], [8, 8, 8]] {
            assert!(!passes(wrong), "{wrong:?}");
        }
    }
}

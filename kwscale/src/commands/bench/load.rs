//! The data of the benchmark, and the client whose latency it measures.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use kwdb_scale::core::topology::Address;
use kwdb_scale_sim::lab::{Lab, LabError};
use tokio::time::sleep;

use super::LONGEST;
use super::series::Sensors;
use super::session::Session;
use crate::failure::Failure;
use crate::screen::bench::Percentiles;

/// The size of a row. Its text repeats, so that the stores stay small.
const ROW_BYTES: u64 = 8192;
const ROWS_AT_ONCE: u64 = 128;
const THINKING: Duration = Duration::from_millis(50);

fn sql(lab: &Lab, statements: &[String]) -> Result<(), LabError> {
    let host = format!(
        "--host={}",
        lab.info().hosts.first().map(|host| host.sql_address.as_str()).unwrap_or_default()
    );
    let words = statements.iter().flat_map(|statement| ["-e", statement]);
    lab.kwbase(&Vec::from_iter(["sql", &host].into_iter().chain(words)), LONGEST).map(drop)
}

/// Runs a relocation statement, with two retries, because KWDB's own balancing can interfere with it.
fn relocate(lab: &Lab, statement: String) -> Result<(), LabError> {
    let run = || sql(lab, std::slice::from_ref(&statement));
    run().or_else(|_| run()).or_else(|_| run())
}

fn store_id_subquery(node: u64) -> String {
    format!("(SELECT store_id FROM kwdb_internal.kv_store_status WHERE node_id = {node})")
}

/// Spreads the leases of the large ranges over the remaining nodes. Otherwise the first node to be queried
/// after a restart would get them all.
pub(super) fn spread_leases(lab: &Lab, ranges: u32, range_size: u64) -> Result<(), LabError> {
    // The statement takes a store, here of nodes 1 to 3 in turn, and the range's first key.
    let statement = |range: u64| {
        format!(
            "ALTER TABLE big EXPERIMENTAL_RELOCATE LEASE SELECT {}, {}",
            store_id_subquery(range % 3 + 1),
            range * (range_size / ROW_BYTES)
        )
    };
    (0..u64::from(ranges)).try_for_each(|range| relocate(lab, statement(range)))
}

/// Creates the client's table and, with `range_size`, a table of `ranges` ranges of that size.
pub(super) fn fill(lab: &Lab, ranges: u32, range_size: Option<u64>) -> Result<(), LabError> {
    let sql = |statements: &[String]| sql(lab, statements);
    sql(&["CREATE TABLE client (k INT PRIMARY KEY, v INT)".to_owned()])?;
    let Some(rows) = range_size.map(|bytes| bytes / ROW_BYTES) else { return Ok(()) };
    let ranges = u64::from(ranges);
    sql(&[
        "CREATE TABLE big (k INT PRIMARY KEY, v STRING)".to_owned(),
        format!("ALTER TABLE big SPLIT AT SELECT generate_series(0, {}) * {rows}", ranges - 1),
    ])?;
    for range in 0..ranges {
        // Place each range before it is filled. Two of its replicas rotate over nodes 1 to 3. The third goes
        // to node 4, if there is one, in 11 of every 12 ranges.
        let is_on_fourth = lab.info().hosts.len() > 3 && range % 12 != 11;
        let third_node = if is_on_fourth { 4 } else { (range + 2) % 3 + 1 };
        let nodes = [range % 3 + 1, (range + 1) % 3 + 1, third_node];
        let stores = nodes.map(store_id_subquery).join(", ");
        let first_row = range * rows;
        relocate(lab, format!("ALTER TABLE big EXPERIMENTAL_RELOCATE SELECT ARRAY[{stores}], {first_row}"))?;

        // Each row repeats a hash of 128 characters 64 times, which makes `ROW_BYTES`.
        let end = (range + 1) * rows;
        let insert = |from: u64| {
            let to = end.min(from + ROWS_AT_ONCE) - 1;
            format!(
                "INSERT INTO big SELECT k, repeat(sha512(random()::STRING), 64) FROM generate_series({from}, {to}) g(k)"
            )
        };
        let batch_starts = (first_row..end).step_by(ROWS_AT_ONCE as usize);
        let inserts: Vec<String> = batch_starts.map(insert).collect();
        sql(&inserts)?;
    }
    Ok(())
}

/// The start and the duration of a statement of the client.
type Sample = (Instant, Duration);

#[derive(Default)]
pub(super) struct Latencies {
    writes: Vec<Sample>,
    reads: Vec<Sample>,
    /// The start of each statement of the busy clients.
    pub(super) busy_reads: Vec<Instant>,
}

impl Latencies {
    /// Returns the percentiles of the statements that began before `end`.
    pub(super) fn until(&self, end: Option<Instant>) -> Percentiles {
        let in_time = self.reads.iter().chain(&self.writes).filter(|(at, _)| end.is_none_or(|end| *at < end));
        let durations = Vec::from_iter(in_time.map(|(_, took)| *took));
        let longest = durations.iter().max();
        let slow = durations.iter().filter(|took| **took > Duration::from_secs(1));

        Percentiles {
            longest_ms: longest.map(|took| took.as_secs_f64() * 1000.0),
            // Without any statement, the count is unknown rather than zero.
            over_a_second: longest.map(|_| slow.count()),
            client_p99_ms: p99_ms(self.reads.iter().chain(&self.writes), end),
            read_p99_ms: p99_ms(self.reads.iter(), end),
            write_p99_ms: p99_ms(self.writes.iter(), end),
            busy_per_second: self.busy_per_second(end),
        }
    }

    fn busy_per_second(&self, end: Option<Instant>) -> Option<f64> {
        let in_time = self.busy_reads.iter().filter(|at| end.is_none_or(|end| **at < end));
        let seconds = in_time.clone().max()?.duration_since(*in_time.clone().min()?).as_secs_f64();
        (seconds > 0.0).then(|| in_time.count() as f64 / seconds)
    }
}

fn p99_ms<'a>(samples: impl Iterator<Item = &'a Sample>, end: Option<Instant>) -> Option<f64> {
    let in_time = samples.filter(|(at, _)| end.is_none_or(|end| *at < end));
    let mut durations: Vec<Duration> = in_time.map(|(_, took)| *took).collect();
    durations.sort();
    durations.get(durations.len() * 99 / 100).map(|took| took.as_secs_f64() * 1000.0)
}

/// Alternately writes and reads a row until `is_over` is set: in the time-series tables if there are
/// `sensors`, and otherwise in the table `client`. Returns the number of rows written, and the latencies.
pub(super) async fn client(
    session: &Session,
    sensors: Option<Sensors>,
    is_over: &AtomicBool,
) -> Result<(u64, Latencies), Failure> {
    let mut latencies = Latencies::default();
    let mut rounds = 0;
    while !is_over.load(Ordering::Relaxed) {
        let [write, read] = write_and_read(sensors, rounds);
        for (statement, samples) in [(write, &mut latencies.writes), (read, &mut latencies.reads)] {
            let begun = Instant::now();
            session.run(&statement).await?;
            samples.push((begun, begun.elapsed()));
            sleep(THINKING).await;
        }
        rounds += 1;
    }
    Ok((rounds, latencies))
}

/// Reads without a pause until `is_over` is set. Returns the start of each statement.
pub(super) async fn busy_client(
    gateway: &Address,
    sensors: Option<Sensors>,
    is_over: &AtomicBool,
) -> Result<Vec<Instant>, Failure> {
    let session = Session::connect(gateway).await?;
    let mut starts = Vec::new();
    while !is_over.load(Ordering::Relaxed) {
        let [_, read] = write_and_read(sensors, starts.len() as u64);
        starts.push(Instant::now());
        session.run(&read).await?;
    }
    Ok(starts)
}

fn write_and_read(sensors: Option<Sensors>, round: u64) -> [String; 2] {
    match sensors {
        Some(sensors) => sensors.client_round(round),
        None => ["UPSERT INTO client VALUES (1, 1)", "SELECT v FROM client WHERE k = 1"].map(str::to_owned),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_statements_are_counted_although_the_percentile_hides_them() {
        let now = Instant::now();
        let mut latencies =
            Latencies { reads: vec![(now, Duration::from_millis(10)); 1000], ..Latencies::default() };
        latencies.writes.extend([2, 3].map(|seconds| (now, Duration::from_secs(seconds))));

        // Two slow statements among 1,002 are fewer than 1 %.
        let no_end = None;
        let figures = latencies.until(no_end);
        assert_eq!(figures.client_p99_ms, Some(10.0));
        assert_eq!(figures.longest_ms, Some(3000.0));
        assert_eq!(figures.over_a_second, Some(2));

        // Without statements, the count is unknown, not zero.
        assert_eq!(Latencies::default().until(no_end).over_a_second, None);
    }
}

//! `bench scale-out`: adds a fourth node to three.

use std::collections::BTreeSet;
use std::time::Instant;

use kwdb_scale::{Change, Forecast};
use kwdb_scale_core::policy::REBALANCE_RATE;
use kwdb_scale_core::rows::RangeRow;
use kwdb_scale_core::topology::StoreId;
use kwdb_scale_core::words::{parse_size, size};
use serde::Serialize;

use super::load::Percentiles;
use super::rig::{Rig, settle};
use super::{HOSTS, POLL, compare, latencies, ratio, seconds};
use crate::failure::Failure;
use crate::terminal::Ui;

/// The data counts as spread when the new node has this fraction of its even share of the replicas.
const SPREAD: f64 = 0.9;

/// The measurements of one scale-out. Times are in seconds since its start.
#[derive(Clone, Debug, Serialize)]
struct Measurement {
    /// When the new node had 90 % of its share of the replicas. `None` if the moves ended before that.
    spread_s: Option<f64>,
    /// When the command ended. `kwbase start` does not wait for any data.
    whole_s: f64,
    /// Number of replicas that were added to any store before the cluster settled.
    moves: usize,
    /// The uncompressed bytes on the new node at that time.
    bytes: Option<u64>,
    /// The time that those bytes take at the rate limit for balancing. Time-series data has none.
    limit_s: Option<f64>,
    /// A client's latency until the data was spread.
    #[serde(flatten)]
    latency: Percentiles,
    #[serde(skip_serializing_if = "Option::is_none")]
    forecast: Option<Forecast>,
}

#[derive(Debug, Serialize)]
struct Report {
    schema: &'static str,
    ranges: usize,
    documented: Measurement,
    kwscale: Measurement,
    /// Ratio of the times until the data was spread.
    ratio: Option<f64>,
    /// The documented command and kwscale in each run.
    runs: Vec<(Measurement, Measurement)>,
}

/// Compares how soon a new node has its share of the replicas after KWDB's documented command, and with
/// kwscale. Prints the report.
pub(super) async fn measure(ui: &Ui, rig: &Rig<'_>) -> Result<(), Failure> {
    let seconds_until_spread = |way: &Measurement| way.spread_s.unwrap_or(f64::INFINITY);
    let (documented, kwscale, runs) = compare(
        ui,
        rig,
        async || measure_documented(rig).await,
        async || measure_kwscale(rig).await,
        seconds_until_spread,
    )
    .await?;
    let ratio = kwscale.spread_s.zip(documented.spread_s).map(|(ours, theirs)| ours / theirs);
    let schema = "kwscale.bench-scale-out/v1";
    let report = Report { schema, ranges: rig.ranges, documented, kwscale, ratio, runs };
    if ui.json() {
        return ui.print_json(&report);
    }
    ui.print(report.text(rig));
    Ok(())
}

impl Report {
    /// Formats the table of both methods. "limit" is the time that the new node's bytes take at the rate
    /// limit.
    fn text(&self, rig: &Rig<'_>) -> String {
        let line = |name: &str, cells: [String; 5]| {
            let cells = cells.map(|cell| format!("{cell:>12}")).concat();
            format!("{name:<24}{}\n", cells.trim_end())
        };
        let cells = |way: &Measurement| {
            let bytes = way.bytes.map_or("-".to_owned(), size);
            [
                seconds(way.spread_s),
                way.moves.to_string(),
                bytes,
                seconds(way.limit_s),
                seconds(Some(way.whole_s)),
            ]
        };
        let kwscale = &self.kwscale;
        let documented = &self.documented;
        let moves = ratio(Some(kwscale.moves as f64), Some(documented.moves as f64));
        let ratios = [
            ratio(kwscale.spread_s, documented.spread_s),
            moves,
            String::new(),
            String::new(),
            String::new(),
        ];
        format!(
            "{} ranges, 3 nodes to 4\n\n{}{}{}{}\n{}\nthe plan said:\n{}",
            self.ranges,
            line("", ["90 % spread", "moves", "on the node", "limit", "command"].map(str::to_owned)),
            line("documented command", cells(documented)),
            line(&rig.our_name(), cells(kwscale)),
            line("ratio", ratios),
            latencies(documented.latency, kwscale.latency),
            kwscale.forecast.as_ref().map(ToString::to_string).unwrap_or_default(),
        )
    }
}

/// Runs the scale-out `work`, and measures how soon the new node has its share of the replicas, how many
/// replicas move, and a client's latency. `rate` is the limit in bytes per second that `work` sets, if any.
async fn measure_during<T>(
    rig: &Rig<'_>,
    rate: Option<u64>,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<Measurement, Failure> {
    let observation = rig.cluster.observe().await?;
    let old_stores: BTreeSet<StoreId> =
        observation.nodes.values().flat_map(|node| node.stores.keys().copied()).collect();

    // No rate limits time-series data. For other data, the cluster's own setting is the fallback.
    let rate = match rig.args.ts_tables {
        Some(_) => None,
        None => rate.or_else(|| {
            let setting = observation.setting(REBALANCE_RATE).known().copied().flatten()?;
            parse_size(setting)
        }),
    };
    let begun = Instant::now();
    let mut spread_at = None;
    let mut moves = 0;
    let mut previous = None;
    let on_ranges = |ranges: &[RangeRow]| {
        let replicas: BTreeSet<_> =
            ranges.iter().flat_map(|r| r.replicas.iter().map(|store| (r.range_id, *store))).collect();
        let on_new = replicas.iter().filter(|(_, store)| !old_stores.contains(store)).count();

        // The data is spread once the new node has nearly its even share, which is one in `HOSTS` replicas.
        if (on_new * HOSTS) as f64 >= SPREAD * replicas.len() as f64 {
            spread_at.get_or_insert_with(Instant::now);
        }
        moves += previous.as_ref().map_or(0, |previous| replicas.difference(previous).count());
        previous = Some(replicas);
        POLL
    };
    let work = async {
        work.await?;
        let whole = begun.elapsed();
        settle(&rig.cluster).await?;
        Ok(whole)
    };
    let (whole, latencies) = rig.watch(work, on_ranges).await?;
    let bytes = rig.bytes_on_last().await?;
    Ok(Measurement {
        spread_s: spread_at.map(|at| at.duration_since(begun).as_secs_f64()),
        whole_s: whole.as_secs_f64(),
        moves,
        bytes,
        limit_s: bytes.zip(rate).map(|(bytes, rate)| bytes as f64 / rate as f64),
        latency: latencies.until(spread_at),
        forecast: None,
    })
}

/// Runs the step of KWDB's manual: `kwbase start --join`.
async fn measure_documented(rig: &Rig<'_>) -> Result<Measurement, Failure> {
    measure_during(rig, None, rig.start_last()).await
}

async fn measure_kwscale(rig: &Rig<'_>) -> Result<Measurement, Failure> {
    let (forecast, apply) = rig.plan(Change::add([rig.last.name.as_str()])).await?;
    let rate = rig.args.rate.map(|rate| rate.bytes_per_second());
    Ok(Measurement { forecast: Some(forecast), ..measure_during(rig, rate, apply).await? })
}

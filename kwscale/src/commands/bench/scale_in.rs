//! `bench scale-in`: removes the last of four nodes.

use std::time::{Duration, Instant};

use kwdb_scale::{Change, Forecast};
use kwdb_scale_core::rows::RangeRow;
use kwdb_scale_core::words::size;
use serde::Serialize;

use super::load::Percentiles;
use super::program::Finished;
use super::rig::Rig;
use super::{HOSTS, POLL, compare, latencies, ratio, seconds};
use crate::failure::Failure;
use crate::terminal::Ui;

/// Once at most this many replicas are left, the ranges are polled at `FAST_POLL`.
const FEW_REPLICAS: u64 = 32;
const FAST_POLL: Duration = Duration::from_millis(200);

/// The measurements of one scale-in. Times are in seconds since its start.
#[derive(Clone, Debug, Serialize)]
struct Measurement {
    /// When the count of replicas on the leaving node was first seen to be zero.
    empty_s: Option<f64>,
    /// When kwscale first reported zero replicas, before confirming it.
    #[serde(skip_serializing_if = "Option::is_none")]
    noticed_s: Option<f64>,
    /// When `node decommission` returned or, for kwscale, when `apply` ended.
    told_s: f64,
    /// When all commands had ended, including the one that stops the node.
    whole_s: f64,
    /// The fewest replicas that any range had.
    fewest_replicas: Option<usize>,
    /// Replicas on the leaving node at the beginning.
    replicas: Option<u64>,
    /// A client's latency until the node was empty.
    #[serde(flatten)]
    latency: Percentiles,
    /// The plan's forecast.
    #[serde(skip_serializing_if = "Option::is_none")]
    forecast: Option<Forecast>,
}

#[derive(Debug, Serialize)]
struct Report {
    schema: &'static str,
    ranges: usize,
    documented: Measurement,
    kwscale: Measurement,
    /// kwscale's total time divided by that of the documented commands.
    ratio: f64,
    /// The uncompressed bytes on the leaving node.
    bytes: Option<u64>,
    /// The documented commands and kwscale in each run.
    runs: Vec<(Measurement, Measurement)>,
}

/// Compares a scale-in by KWDB's documented commands with one by kwscale, and prints the report.
pub(super) async fn measure(ui: &Ui, rig: &Rig<'_>) -> Result<(), Failure> {
    // Runs are ranked by the seconds until the node was empty, or else until all commands had ended.
    let seconds_until_empty = |way: &Measurement| way.empty_s.unwrap_or(way.whole_s);
    let (documented, kwscale, runs) = compare(
        ui,
        rig,
        async || measure_documented(rig).await,
        async || measure_kwscale(rig).await,
        seconds_until_empty,
    )
    .await?;
    let ratio = kwscale.whole_s / documented.whole_s.max(f64::MIN_POSITIVE);
    let ranges = rig.ranges;
    let bytes = rig.bytes;
    let report = Report { schema: "kwscale.bench/v1", ranges, documented, kwscale, ratio, bytes, runs };
    if ui.json() {
        return ui.print_json(&report);
    }
    ui.print(report.text(rig));
    Ok(())
}

impl Report {
    /// Formats the table of both methods. Its times say when the node was empty, when kwscale noticed that,
    /// when the command returned and so told the user, and when the node was stopped.
    fn text(&self, rig: &Rig<'_>) -> String {
        let line = |name: &str, way: &Measurement| {
            format!(
                "{name:<24}{:>12}{:>12}{:>12}{:>12}{:>18}\n",
                seconds(way.empty_s),
                seconds(way.noticed_s),
                seconds(Some(way.told_s)),
                seconds(Some(way.whole_s)),
                way.fewest_replicas.map_or("-".to_owned(), |n| n.to_string()),
            )
        };
        let replicas = self.documented.replicas.map_or("unknown".to_owned(), |n| n.to_string());
        let kwscale = &self.kwscale;
        let documented = &self.documented;
        format!(
            "{} ranges, {replicas} replicas on the leaving node, 4 nodes to 3\n\n{:<24}{:>12}{:>12}{:>12}{:>12}{:>18}\n{}{}{:<24}{:>12}{:>12}{:>12}{:>12}\n",
            self.ranges,
            "",
            "empty",
            "noticed",
            "told",
            "stopped",
            "fewest replicas",
            line("documented commands", documented),
            line(&rig.our_name(), kwscale),
            "ratio",
            ratio(kwscale.empty_s, documented.empty_s),
            "",
            ratio(Some(kwscale.told_s), Some(documented.told_s)),
            ratio(Some(kwscale.whole_s), Some(documented.whole_s)),
        ) + &self.details()
    }

    fn details(&self) -> String {
        let latencies = latencies(self.documented.latency, self.kwscale.latency);
        let bytes = self.bytes.map_or("an unknown amount".to_owned(), size);
        let forecast = self.kwscale.forecast.as_ref().map(ToString::to_string).unwrap_or_default();
        format!("\n{latencies}\nthe node held {bytes}, uncompressed; the plan said:\n{forecast}")
    }
}

/// Runs `work`, and counts the replicas on the leaving node meanwhile.
async fn measure_during(
    rig: &Rig<'_>,
    work: impl Future<Output = Result<Finished, Failure>>,
) -> Result<Measurement, Failure> {
    let observation = rig.cluster.observe().await?;

    // The leaving node has the highest id.
    let leaving_node = observation.nodes.values().next_back();
    let store = leaving_node.and_then(|node| node.stores.keys().next().copied());
    let store =
        store.ok_or_else(|| Failure::other("the cluster does not report the store of the leaving node"))?;
    let begun = Instant::now();
    let mut empty_at = None;
    let mut fewest_of_any_range = None;
    let mut replicas = None;

    // This keeps the first count, the time of the first zero, and the fewest replicas of any range. It
    // returns the delay before the next poll.
    let on_ranges = |ranges: &[RangeRow]| {
        let on_leaving_store =
            ranges.iter().filter(|r| r.replicas.contains(&store) || r.learners.contains(&store));
        let left = u64::try_from(on_leaving_store.count()).unwrap_or(u64::MAX);
        replicas.get_or_insert(left);
        if left == 0 {
            empty_at.get_or_insert_with(Instant::now);
        }
        let replica_counts = ranges.iter().map(|range| range.replicas.len());
        fewest_of_any_range = replica_counts.chain(fewest_of_any_range).min();

        let is_nearly_empty = left <= FEW_REPLICAS && empty_at.is_none();
        if is_nearly_empty { FAST_POLL } else { POLL }
    };
    let work = async { Ok((work.await?, Instant::now())) };
    let ((told, ended), latencies) = rig.watch(work, on_ranges).await?;
    let since = |at: Instant| at.duration_since(begun).as_secs_f64();
    Ok(Measurement {
        latency: latencies.until(empty_at),
        forecast: None,
        empty_s: empty_at.map(since),
        noticed_s: told.noticed.map(since),
        told_s: since(told.at),
        whole_s: since(ended),
        fewest_replicas: fewest_of_any_range,
        replicas,
    })
}

/// Runs the steps of KWDB's manual: `node decommission`, `node status` and `quit`.
async fn measure_documented(rig: &Rig<'_>) -> Result<Measurement, Failure> {
    let host = format!("--host={}", rig.first.address);
    let leaving = format!("--host={}", rig.last.address);
    let work = async {
        // The leaving node has the id `HOSTS`. This command returns when it finds the node empty.
        let decommission = rig.kwbase(&["node", "decommission", &HOSTS.to_string(), &host]).await?;
        rig.kwbase(&["node", "status", "--decommission", &host]).await?;
        rig.kwbase(&["quit", &leaving]).await?;
        Ok(decommission)
    };
    measure_during(rig, work).await
}

async fn measure_kwscale(rig: &Rig<'_>) -> Result<Measurement, Failure> {
    let (forecast, apply) = rig.plan(Change::remove([HOSTS.to_string().as_str()])).await?;
    Ok(Measurement { forecast: Some(forecast), ..measure_during(rig, apply).await? })
}

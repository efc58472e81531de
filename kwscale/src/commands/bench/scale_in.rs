//! `bench scale-in`: removes the last of four nodes.

use std::time::{Duration, Instant};

use kwdb_scale::Change;
use kwdb_scale::core::rows::RangeRow;

use super::program::Finished;
use super::rig::Rig;
use super::{HOSTS, POLL, compare};
use crate::failure::Failure;
use crate::screen::bench::scale_in::{Measurement, Report};
use crate::terminal::Ui;

/// Once at most this many replicas are left, the ranges are polled at `FAST_POLL`.
const FEW_REPLICAS: u64 = 32;
const FAST_POLL: Duration = Duration::from_millis(200);

pub(super) async fn measure(ui: &Ui, rig: &Rig<'_>) -> Result<(), Failure> {
    let (documented, kwscale, runs) = compare(
        ui,
        rig,
        async || measure_documented(rig).await,
        async || measure_kwscale(rig).await,
        |way| way.whole_s,
    )
    .await?;
    let ratio = kwscale.whole_s / documented.whole_s.max(f64::MIN_POSITIVE);
    let ranges = rig.ranges;
    let bytes = rig.bytes;
    let report = Report { schema: "kwscale.bench/v1", ranges, documented, kwscale, ratio, bytes, runs };
    if ui.json() {
        return ui.print_json(&report);
    }
    ui.print(report.text(&rig.our_name()));
    Ok(())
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

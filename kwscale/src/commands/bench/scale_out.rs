//! `bench scale-out`: adds a fourth node to three.

use std::collections::BTreeSet;
use std::time::Instant;

use kwdb_scale::Change;
use kwdb_scale::core::policy::REBALANCE_RATE;
use kwdb_scale::core::rows::RangeRow;
use kwdb_scale::core::topology::StoreId;
use kwdb_scale::core::words::parse_size;

use super::rig::{Rig, settle};
use super::{HOSTS, POLL, compare};
use crate::failure::Failure;
use crate::screen::bench::scale_out::{Measurement, Report};
use crate::terminal::Ui;

/// The data counts as spread when the new node has this fraction of its even share of the replicas.
const SPREAD: f64 = 0.9;

pub(super) async fn measure(ui: &Ui, rig: &Rig<'_>) -> Result<(), Failure> {
    let (documented, kwscale, runs) = compare(
        ui,
        rig,
        async || measure_documented(rig).await,
        async || measure_kwscale(rig).await,
        |way| way.finished_s().unwrap_or(f64::INFINITY),
    )
    .await?;
    let ratio = kwscale.finished_s().zip(documented.finished_s()).map(|(ours, theirs)| ours / theirs);
    let schema = "kwscale.bench-scale-out/v1";
    let report = Report { schema, ranges: rig.ranges, documented, kwscale, ratio, runs };
    if ui.json() {
        return ui.print_json(&report);
    }
    ui.print(report.text(&rig.our_name()));
    Ok(())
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

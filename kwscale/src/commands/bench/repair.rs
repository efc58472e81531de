//! `bench repair`: kills the last member, and replaces it once gossip has forgotten its store.

use std::time::{Duration, Instant};

use kwdb_scale::Change;
use kwdb_scale::core::rows::{MoveRow, Query, RangeRow, Rows};
use kwdb_scale::core::topology::StoreId;
use kwdb_scale_sim::lab::Lab;
use tokio::time::{sleep, timeout};

use super::rig::Rig;
use super::{POLL, compare};
use crate::commands::lab::blocking;
use crate::failure::Failure;
use crate::screen::bench::repair::{Measurement, Report};
use crate::terminal::Ui;

/// The time for which the members run before the death, so that all have heard of every store.
const UPTIME: Duration = Duration::from_secs(60);
/// The time from the death until the change. A store's gossip lasts two minutes.
const DEAD_FOR: Duration = Duration::from_secs(150);
/// The documented commands are given up after this long.
const LONGEST_BASELINE: Duration = Duration::from_mins(15);
/// A range with fewer live replicas is at risk.
const SAFE_REPLICAS: usize = 3;

pub(super) async fn measure(ui: &Ui, rig: &Rig<'_>) -> Result<(), Failure> {
    let ranking_seconds = Measurement::least_at_risk_s;
    let (documented, kwscale, runs) = compare(
        ui,
        rig,
        async || measure_documented(ui, rig).await,
        async || measure_kwscale(ui, rig).await,
        ranking_seconds,
    )
    .await?;

    let ratio = kwscale.at_risk_s.map(|ours| ours / documented.least_at_risk_s());
    let schema = "kwscale.bench-repair/v1";
    let report =
        Report { schema, members: rig.members, ranges: rig.ranges, documented, kwscale, ratio, runs };
    if ui.json() {
        return ui.print_json(&report);
    }
    ui.print(report.text(&rig.our_name()));
    Ok(())
}

/// Runs the steps of KWDB's manual: `start --join` and `node decommission`.
async fn measure_documented(ui: &Ui, rig: &Rig<'_>) -> Result<Measurement, Failure> {
    let leases = kill_last_member(ui, rig).await?;

    // The dead node's id equals the number of members. The last host is the spare.
    let host = format!("--host={}", rig.first.address);
    let commands = async {
        rig.start_last().await?;
        rig.kwbase(&["node", "decommission", &rig.members.to_string(), &host]).await.map(drop)
    };

    // A timeout is no error: the measurement is then a lower bound.
    measure_during(rig, leases, async { timeout(LONGEST_BASELINE, commands).await.unwrap_or(Ok(())) }).await
}

/// Kills a member and replaces it with kwscale. Fails if that leaves a setting changed.
async fn measure_kwscale(ui: &Ui, rig: &Rig<'_>) -> Result<Measurement, Failure> {
    let before = rig.cluster.observe().await?.settings;
    let leases = kill_last_member(ui, rig).await?;

    // The dead node's id equals the number of members. The last host is the spare.
    let change = Change::replace([rig.members.to_string().as_str()], [rig.last.name.as_str()]).gone();
    let (_, apply) = rig.plan(change).await?;
    let measurement = measure_during(rig, leases, apply).await?;

    let after = rig.cluster.observe().await?.settings;
    if after != before {
        return Err(Failure::other(format!(
            "the repair has changed the settings from {before:?} to {after:?}"
        )));
    }
    Ok(measurement)
}

/// Returns the store of the last member. In a lab, a store has the id of its node.
fn last_store(rig: &Rig<'_>) -> StoreId {
    StoreId(rig.members as u32)
}

/// Gives the last member its share of the leases, kills it, and waits. Returns the number of its leases.
async fn kill_last_member(ui: &Ui, rig: &Rig<'_>) -> Result<usize, Failure> {
    // The members must run long enough to hear of every store. This timer runs while the leases are shared.
    let uptime = sleep(UPTIME);
    share_leases(rig).await?;
    uptime.await;
    top_up_leases(rig).await?;
    let leases = count_leases(rig, &ranges_on_last_member(rig).await?);

    let dir = rig.info.dir.clone();
    let name = format!("n{}", rig.members);
    ui.say(format_args!("killing {name} with {leases} leases, and waiting {} s …", DEAD_FOR.as_secs()));
    blocking(move || Lab::open(&dir)?.kill(&name)).await?;
    sleep(DEAD_FOR).await;

    ui.say("replacing it …");
    Ok(leases)
}

/// Spreads the leases over the members, by querying each range through the member that should get its lease.
/// After a restart, the first replica to be asked often takes it. No SQL statement can move the lease of a
/// time-series range.
async fn share_leases(rig: &Rig<'_>) -> Result<(), Failure> {
    let observation = rig.cluster.observe().await?;
    let all = observation.ranges.known().ok_or_else(|| Failure::other("the ranges cannot be listed"))?;

    for (host, store) in rig.info.hosts.iter().take(rig.members).zip((1..).map(StoreId)) {
        let share = all.iter().filter(|range| chosen_holder(range) == Some(store));
        let ranges = share.map(|range| range.range_id).collect();
        let touch = Query::Touch { stores: Vec::new(), ranges, limit: u32::MAX };
        rig.cluster
            .ports()
            .facts
            .fetch(&host.sql_address, &touch)
            .await
            .map_err(|e| Failure::other(e.chain()))?;
    }
    Ok(())
}

/// Picks one replica by the range's id, so that the picks are spread over the stores.
fn chosen_holder(range: &RangeRow) -> Option<StoreId> {
    let turn = (range.range_id.0 as usize).checked_rem(range.replicas.len())?;
    range.replicas.get(turn).copied()
}

/// Moves leases of the table `app.kv` to the member that is about to be killed, until it has an even share of
/// all leases: for example 25 of 100 with four members.
async fn top_up_leases(rig: &Rig<'_>) -> Result<(), Failure> {
    let store = last_store(rig);
    let rows = ranges_on_last_member(rig).await?;
    let even_share = rig.ranges / rig.members;
    let missing = even_share.saturating_sub(count_leases(rig, &rows));

    let movable =
        rows.iter().filter(|row| row.lease_store != Some(store) && row.range.table.as_deref() == Some("kv"));
    // In a start key, the row's primary key follows `/1/`, the id of the primary index.
    let keys = movable.filter_map(|row| {
        let (_table, key) = row.range.start_key.split_once("/1/")?;
        Some(key)
    });
    let moves = Vec::from_iter(keys.take(missing).map(|key| format!("({}, {key})", store.0)));
    if moves.is_empty() {
        return Ok(());
    }

    let statement = format!("ALTER TABLE app.kv EXPERIMENTAL_RELOCATE LEASE VALUES {}", moves.join(", "));
    rig.kwbase(&["sql", &format!("--host={}", rig.first.address), "-e", &statement]).await?;
    // The leadership follows the lease, and then the range is idle again.
    sleep(POLL * 3).await;
    Ok(())
}

/// Returns the last member's ranges with their lease holders, except those that are being copied.
async fn ranges_on_last_member(rig: &Rig<'_>) -> Result<Vec<MoveRow>, Failure> {
    let query = Query::Moves { stores: vec![last_store(rig)], ranges: Vec::new(), limit: u32::MAX };
    let answer = rig.cluster.ports().facts.fetch(&rig.first.sql_address, &query).await;
    let Rows::Moves(mut rows) = answer.map_err(|e| Failure::other(e.chain()))?.rows else {
        return Err(Failure::other("the leases cannot be listed"));
    };

    rows.retain(|row| row.range.learners.is_empty());
    Ok(rows)
}

fn count_leases(rig: &Rig<'_>, rows: &[MoveRow]) -> usize {
    rows.iter().filter(|row| row.lease_store == Some(last_store(rig))).count()
}

/// Runs `work`, and measures the time until every range has three live replicas. `leases` is the number that
/// the dead node held, and is only reported.
async fn measure_during<T>(
    rig: &Rig<'_>,
    leases: usize,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<Measurement, Failure> {
    let dead = last_store(rig);
    let begun = Instant::now();

    let mut safe_since = None;
    let on_ranges = |ranges: &[RangeRow]| {
        // A range can be at risk again, if it drops live replicas.
        if ranges.iter().any(|range| is_at_risk(range, dead)) {
            safe_since = None;
        } else {
            safe_since.get_or_insert_with(Instant::now);
        }
        POLL
    };
    let work = async {
        work.await?;
        let whole = begun.elapsed();
        // The last list of ranges must be newer than the commands' end.
        sleep(POLL * 2).await;
        Ok(whole)
    };

    let (whole, latencies) = rig.watch(work, on_ranges).await?;
    Ok(Measurement {
        at_risk_s: safe_since.map(|at| at.duration_since(begun).as_secs_f64()),
        whole_s: whole.as_secs_f64(),
        leases,
        latency: latencies.until(safe_since),
    })
}

fn is_at_risk(range: &RangeRow, dead: StoreId) -> bool {
    range.replicas.iter().filter(|store| **store != dead).count() < SAFE_REPLICAS
}

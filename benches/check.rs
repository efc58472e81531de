//! Measures `Cluster::review`, which `kwscale check` calls, with 20 and with 2,000 finished operations, in
//! files and in PostgreSQL. Fails if the long history takes more than twice as long.
//!
//! Each call uses a new handle, as `kwscale` does. The cluster is simulated, so the journals' part of the
//! time is larger than it would be with a real one.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "the server of the SQL crate's own tests"
)]

#[path = "../kwdb-scale-sql/tests/postgres/mod.rs"]
mod postgres;

use std::time::{Duration, Instant};

use kwdb_scale::sim::World;
use kwdb_scale::{Change, Cluster, ClusterBuilder};
use kwdb_scale_core::journal::{JournalRecord, encode};
use kwdb_scale_core::ports::{Journals, OperationLock};
use postgres::Postgres;

const CALLS: usize = 31;
const SIZES: [usize; 2] = [20, 2000];
const LIMIT: f64 = 2.0;
const PATIENCE: Duration = Duration::from_secs(600);

fn main() {
    let ratios = tokio::runtime::Runtime::new().unwrap().block_on(measure());
    assert!(ratios.iter().all(|ratio| *ratio <= LIMIT), "a ratio is above {LIMIT}");
}

async fn measure() -> Vec<f64> {
    let world = World::started(7);
    let oldest = remove(&world, "n7").await;
    let model = remove(&world, "n6").await;
    // Let the cluster settle, so that the measured checks pass.
    drop(Cluster::simulated(&world).plan_within(Change::remove(["n5"]), PATIENCE).await.unwrap());

    let mut ratios = Vec::new();
    for (case, oldest) in
        [("all ended", &oldest[..]), ("the oldest never ended", &oldest[..oldest.len() - 1])]
    {
        ratios.push(in_files(&world, case, oldest, &model).await);
        ratios.extend(in_postgres(&world, case, oldest, &model).await);
    }
    ratios
}

/// Removes a node, and returns the journal.
async fn remove(world: &World, host: &str) -> Vec<JournalRecord> {
    let cluster = Cluster::simulated(world);
    let plan = cluster.plan_within(Change::remove([host]), PATIENCE).await.unwrap();
    cluster.start(plan).await.unwrap().wait().await.unwrap();

    let id = world.journals().list().await.unwrap().pop().unwrap();
    world.journals().open(&id).await.unwrap().records().await.unwrap()
}

async fn in_files(world: &World, case: &str, oldest: &[JournalRecord], model: &[JournalRecord]) -> f64 {
    let root = tempfile::tempdir().unwrap();
    let dir = |size: usize| root.path().join(size.to_string());
    let oldest = to_text(oldest);
    let model = to_text(model);

    for size in SIZES {
        std::fs::create_dir(dir(size)).unwrap();
        std::fs::write(dir(size).join("10000.jsonl"), &oldest).unwrap();
        for id in 10001..=10000 + size {
            std::fs::write(dir(size).join(format!("{id}.jsonl")), &model).unwrap();
        }
    }
    compare(&format!("files, {case}"), |size| ClusterBuilder::simulated(world).journals_in(dir(size))).await
}

fn to_text(records: &[JournalRecord]) -> String {
    records.iter().map(|record| encode(record).unwrap()).collect()
}

async fn in_postgres(
    world: &World,
    case: &str,
    oldest: &[JournalRecord],
    model: &[JournalRecord],
) -> Option<f64> {
    let server = Postgres::start()?;
    for size in SIZES {
        let store = server.store(&size.to_string());
        let held = store.acquire("filling").await.unwrap();
        for (id, records) in [("10000", oldest), ("10001", model)] {
            for record in records {
                store.open(id).await.unwrap().append(record).await.unwrap();
            }
        }
        held.release().await.unwrap();

        let copies =
            format!("generate_series(10002, 10000 + {size}) AS n WHERE name = '{size}' AND id = '10001'");
        server.sql(&format!(
            "INSERT INTO kwscale_operations
             SELECT name, n, last_seq, is_final, clock_timestamp() FROM kwscale_operations, {copies};
             INSERT INTO kwscale_records SELECT name, n, seq, line FROM kwscale_records, {copies};
             ANALYZE"
        ));
    }

    let builder = |size: usize| ClusterBuilder::simulated(world).store(server.store(&size.to_string()));
    Some(compare(&format!("PostgreSQL, {case}"), builder).await)
}

/// Prints the median times for both sizes, and returns their ratio.
async fn compare(case: &str, builder: impl Fn(usize) -> ClusterBuilder) -> f64 {
    let mut times = [Vec::new(), Vec::new()];
    for _ in 0..CALLS {
        for (size, times) in SIZES.into_iter().zip(&mut times) {
            let began = Instant::now();
            let cluster = builder(size).build().await.unwrap();
            let review = cluster.review(Change::remove(["n5"])).await.unwrap();
            times.push(began.elapsed());
            assert!(review.plan.is_some(), "{:?}", review.findings());
        }
    }

    let [few, many] = times.map(|mut times| {
        times.sort();
        times[CALLS / 2]
    });
    let ratio = many.div_duration_f64(few);
    println!(
        "{case}: {few:.1?} with 20 operations, {many:.1?} with 2,000; ratio {ratio:.2} (limit: {LIMIT})"
    );
    ratio
}

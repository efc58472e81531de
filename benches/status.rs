//! Measures `Cluster::status` with 20 and with 2,000 finished operations in PostgreSQL, and prints the ratio.
//!
//! Each call uses a new handle, as `kwscale status` does. The cluster is simulated, so the store's part of
//! the time is larger than it would be with a real one.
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
use kwdb_scale::{Change, ClusterBuilder};
use postgres::Postgres;

const CALLS: usize = 31;

fn main() {
    let Some(server) = Postgres::start() else { return };
    tokio::runtime::Runtime::new().unwrap().block_on(measure(&server));
}

async fn measure(server: &Postgres) {
    let world = World::started(5);
    let open =
        async |name| ClusterBuilder::simulated(&world).store(server.store(name)).build().await.unwrap();
    let cluster = open("model").await;
    let plan = cluster.plan_within(Change::remove(["n5"]), Duration::from_secs(600)).await.unwrap();
    cluster.start(plan).await.unwrap().wait().await.unwrap();
    let sizes = ["20", "2000"];
    for size in sizes {
        let copies = format!("generate_series(10001, 10000 + {size}) AS n WHERE name = 'model'");
        server.sql(&format!(
            "INSERT INTO kwscale_operations
             SELECT '{size}', n, last_seq, is_final, clock_timestamp() FROM kwscale_operations, {copies};
             INSERT INTO kwscale_records SELECT '{size}', n, seq, line FROM kwscale_records, {copies}"
        ));
    }
    let mut times = [Vec::new(), Vec::new()];
    for _ in 0..CALLS {
        for (size, times) in sizes.into_iter().zip(&mut times) {
            let began = Instant::now();
            let status = open(size).await.status().await.unwrap();
            times.push(began.elapsed());
            assert!(status.last.is_some(), "{:?}", status.unknown);
        }
    }
    let [few, many] = times.map(|mut times| {
        times.sort();
        times[CALLS / 2]
    });
    println!("status, median of {CALLS}: {few:.1?} with 20 operations, {many:.1?} with 2,000");
    println!("ratio: {:.2} (limit: 3)", many.div_duration_f64(few));
}

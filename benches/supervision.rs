//! Measures the calls of a service with 20 and with 2,000 finished operations in PostgreSQL, and with 100 members.
//!
//! The cluster is simulated, so the store's part of the time is larger than it would be with a real one.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "the server of the SQL crate's own tests"
)]

#[path = "../kwdb-scale-sql/tests/postgres/mod.rs"]
mod postgres;

use std::collections::BTreeMap;
use std::error::Error;
use std::time::{Duration, Instant};

use kwdb_scale::controller::{Controller, Desired, Overview, Platform};
use kwdb_scale::sim::World;
use kwdb_scale::{Change, Cluster, ClusterBuilder, Plan, async_trait};
use postgres::Postgres;

const ROUNDS: usize = 9;
/// The members, and the finished operations.
const SIZES: [(u16, u32); 3] = [(4, 20), (4, 2000), (100, 20)];

struct Unchanged;

#[async_trait]
impl Platform for Unchanged {
    async fn desired(&self, overview: &Overview) -> Result<Desired, Box<dyn Error + Send + Sync>> {
        Ok(Desired::members(overview.hosts()))
    }
}

#[derive(Default)]
struct Times(BTreeMap<&'static str, Vec<Duration>>);

impl Times {
    async fn of<T, E: std::fmt::Debug>(
        &mut self,
        name: &'static str,
        call: impl Future<Output = Result<T, E>>,
    ) -> T {
        let began = Instant::now();
        let result = call.await.unwrap();
        self.0.entry(name).or_default().push(began.elapsed());
        result
    }

    fn median(&self, name: &str) -> Duration {
        let mut times = self.0[name].clone();
        times.sort();
        times[times.len() / 2]
    }
}

fn main() {
    let Some(server) = Postgres::start() else { return };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let [few, many, large] =
        SIZES.map(|(members, operations)| runtime.block_on(measure(&server, members, operations)));

    println!(
        "{:<16}{:>16}{:>20}{:>8}{:>16}",
        "median", "20 operations", "2,000 operations", "ratio", "100 members"
    );
    for name in few.0.keys() {
        let [few, many, large] = [&few, &many, &large].map(|times| times.median(name));
        println!("{name:<16}{few:>16.1?}{many:>20.1?}{:>8.2}{large:>16.1?}", many.div_duration_f64(few));
    }
}

async fn plan_removal(cluster: &Cluster, host: u16) -> Plan {
    cluster.plan_within(Change::remove([format!("n{host}")]), Duration::from_mins(10)).await.unwrap()
}

async fn measure(server: &Postgres, members: u16, operations: u32) -> Times {
    let world = World::started(members + 1);
    let open =
        async |name: &str| ClusterBuilder::simulated(&world).store(server.store(name)).build().await.unwrap();

    let name = format!("{members}-{operations}");
    let model = open(&format!("model-{name}")).await;
    model.start(plan_removal(&model, members + 1).await).await.unwrap().wait().await.unwrap();
    let copies = format!("generate_series(10001, 10000 + {operations}) AS n WHERE name = 'model-{name}'");
    server.sql(&format!(
        "INSERT INTO kwscale_operations
         SELECT '{name}', n, last_seq, is_final, clock_timestamp() FROM kwscale_operations, {copies};
         INSERT INTO kwscale_records SELECT '{name}', n, seq, line FROM kwscale_records, {copies};
         ANALYZE"
    ));

    let (cluster, other) = (open(&name).await, open(&name).await);
    let controller = Controller::new(cluster.clone(), Unchanged).handle();
    let fewer = || Desired::members((1..members).map(|host| format!("n{host}")));
    let mut times = Times::default();
    for round in 0..ROUNDS {
        let plan = plan_removal(&cluster, members).await;
        drop(times.of("recheck", cluster.recheck(&plan)).await);
        times.of("preview", controller.preview(fewer())).await;

        // The operation must not end before its requests arrive.
        world.run_in_real_time();
        let order = plan.key(round.to_string());
        let id = times.of("start with key", cluster.start(order.clone())).await.id();
        times.of("start again", other.start(order)).await;
        times.of("progress", other.progress()).await;
        times.of("operation", other.operation(&id)).await;

        let operation = cluster.operation(&id).await.unwrap();
        times.of("pause", operation.pause()).await;
        let resumed = times.of("resume", operation.resume()).await;
        resumed.shutdown().await.unwrap_err();
        times.of("undo", resumed.undo()).await;
        world.advance(Duration::from_mins(10));
    }
    times
}

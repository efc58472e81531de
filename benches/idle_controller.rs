//! Measures the share of an idle hour that a controller spends reading a cluster of 100,000 ranges.
//!
//! The rounds of one hour run without their pauses. The first one scans the ranges, as one round in each hour
//! does.

mod large_cluster;

use std::error::Error;
use std::time::Instant;

use kwdb_scale::controller::{Controller, Decision, Desired, Limits, Overview, Platform};
use kwdb_scale::{Address, Cluster, ClusterSpec, HostSpec, async_trait};
use large_cluster::Outcome;

const HOUR: f64 = 3600.0;
const LIMIT_PERCENT: f64 = 1.0;
const RUNS: usize = 3;

struct KeepMembers;

#[async_trait]
impl Platform for KeepMembers {
    async fn desired(&self, overview: &Overview) -> Result<Desired, Box<dyn Error + Send + Sync>> {
        Ok(Desired::members(overview.hosts()))
    }
}

fn main() -> Outcome {
    large_cluster::run(measure)
}

async fn measure(addresses: Vec<Address>) -> Outcome {
    let directory = tempfile::tempdir()?;
    let hosts = addresses.into_iter().zip(1..).map(|(address, n)| HostSpec::local(format!("n{n}"), address));
    let cluster =
        Cluster::builder(ClusterSpec::insecure("bench", hosts)).directory(directory.path()).build().await?;
    let rounds = (HOUR / Limits::default().interval.as_secs_f64()) as u32;

    for _ in 0..RUNS {
        let mut controller = Controller::new(cluster.clone(), KeepMembers);
        let began = Instant::now();
        for _ in 0..rounds {
            let decision = controller.round().await?;
            if decision != Decision::Nothing {
                return Err(format!("the controller is not idle: {decision}").into());
            }
        }
        let reading = began.elapsed().as_secs_f64();

        let began = Instant::now();
        cluster.status().await?;
        let with_status = began.elapsed().as_secs_f64() * f64::from(rounds);

        println!(
            "{rounds} rounds read for {reading:.2} s: {:.3} % of an hour (limit: {LIMIT_PERCENT} %), and {:.3} of a status in each round",
            100.0 * reading / HOUR,
            reading / with_status
        );
    }
    Ok(())
}

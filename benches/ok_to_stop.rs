//! Measures the time and the memory of `ok-to-stop` on three members with 100,000 ranges.
//!
//! A second process simulates the nodes, and answers SQL and RPC with replies of the real size. All its
//! ranges are written constantly, so each must be read twice. The time is compared with that of one
//! observation.

mod large_cluster;

use std::time::Instant;

use kwdb_scale::{Address, Cluster, ClusterSpec, NodeId};
use large_cluster::Outcome;

const LIMIT_MIB: f64 = 300.0;
const RUNS: usize = 3;

fn main() -> Outcome {
    large_cluster::run(measure)
}

async fn measure(seeds: Vec<Address>) -> Outcome {
    let directory = tempfile::tempdir()?;
    let mut spec = ClusterSpec::insecure("bench", []);
    spec.cluster.seeds = Some(seeds);
    let cluster = Cluster::builder(spec).directory(directory.path()).build().await?;

    for _ in 0..RUNS {
        let began = Instant::now();
        let answer = cluster.ok_to_stop([NodeId(2)]).await?.to_string();
        let asking = began.elapsed().as_secs_f64();

        let began = Instant::now();
        cluster.observe().await?;
        let observing = began.elapsed().as_secs_f64();

        println!(
            "{answer}took {asking:.1} s, {:.1} times an observation ({observing:.2} s)",
            asking / observing
        );
    }

    let peak = peak_mib()?;
    println!("peak memory: {peak:.0} MiB, {:.2} of the limit of {LIMIT_MIB} MiB", peak / LIMIT_MIB);
    Ok(())
}

fn peak_mib() -> Outcome<f64> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let peak =
        status.lines().find_map(|line| line.strip_prefix("VmHWM:")).ok_or("the kernel reports no VmHWM")?;
    Ok(peak.trim_end_matches("kB").trim().parse::<f64>()? / 1024.0)
}

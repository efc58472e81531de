//! Measures the time and the memory of `ok-to-stop` on three members with 100,000 ranges.
//!
//! A second process simulates the nodes, and answers SQL and RPC with replies of the real size. All its ranges are
//! written constantly, so each must be read twice. The time is compared with that of one observation.

use std::io::{BufRead as _, BufReader, Read as _};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use kwdb_scale::{Address, Cluster, ClusterSpec, NodeId};
use kwdb_scale_sim::model::{self, Config, NodeStart, TableSpec};
use kwdb_scale_sim::process::{Listeners, Pace, free_addresses};

type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

const RANGES: u32 = 100_000;
const LIMIT_MIB: f64 = 300.0;
const RUNS: usize = 3;

fn main() -> Outcome {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    if std::env::args().any(|argument| argument == "--serve") {
        return runtime.block_on(serve());
    }

    let mut server = Command::new(std::env::current_exe()?)
        .arg("--serve")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut seed = String::new();
    BufReader::new(server.stdout.take().ok_or("the server has no output")?).read_line(&mut seed)?;

    let result = runtime.block_on(measure(seed.trim().into()));
    server.wait()?;
    result
}

/// Prints the address of a node, and serves until standard input is closed.
async fn serve() -> Outcome {
    let addresses = free_addresses(3)?;
    let seed = addresses.first().ok_or("no free address")?;

    let mut cluster = model::Cluster::new(Config::default());
    for address in &addresses {
        cluster.start_node(NodeStart::new(address.clone(), addresses.clone()))?;
    }
    cluster.advance(Duration::from_secs(2));
    cluster.init(seed)?;
    cluster.advance(Duration::from_secs(300));
    cluster.create_table(TableSpec::new("app", "kv", RANGES))?;

    let mut listeners = Listeners::new(Arc::new(Mutex::new(cluster)), Pace::Times(1.0));
    for address in &addresses {
        listeners.open(address).await?;
    }
    println!("{seed}");
    std::io::stdin().read_to_end(&mut Vec::new())?;
    Ok(())
}

async fn measure(seed: Address) -> Outcome {
    let directory = tempfile::tempdir()?;
    let mut spec = ClusterSpec::insecure("bench", []);
    spec.cluster.seeds = Some(vec![seed]);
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

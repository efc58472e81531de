//! Three simulated members with 100,000 ranges. A second process answers SQL and RPC with replies of the real
//! size.

use std::io::{BufRead as _, BufReader, Read as _};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kwdb_scale::Address;
use kwdb_scale_sim::model::{self, Config, NodeStart, TableSpec};
use kwdb_scale_sim::process::{Listeners, Pace, free_addresses};

pub(crate) type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

const RANGES: u32 = 100_000;

/// Starts the second process, and calls `measure` with the addresses of its nodes.
pub(crate) fn run(measure: impl AsyncFnOnce(Vec<Address>) -> Outcome) -> Outcome {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    if std::env::args().any(|argument| argument == "--serve") {
        return runtime.block_on(serve());
    }

    let mut server = Command::new(std::env::current_exe()?)
        .arg("--serve")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut addresses = String::new();
    BufReader::new(server.stdout.take().ok_or("the server has no output")?).read_line(&mut addresses)?;

    let result = runtime.block_on(measure(addresses.split_whitespace().map(Address::from).collect()));
    server.wait()?;
    result
}

/// Prints the addresses of the nodes, and serves until standard input is closed.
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
    println!("{}", Vec::from_iter(addresses.iter().map(Address::as_str)).join(" "));
    std::io::stdin().read_to_end(&mut Vec::new())?;
    Ok(())
}

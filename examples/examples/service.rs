//! A service that manages two clusters. It adds and removes nodes, reports progress to a web client, and
//! resumes interrupted operations after a restart.
//!
//! `cargo run --example service -- north/cluster.toml add n5 south/cluster.toml remove n4`
//!
//! Each file has its cluster's `id`, and lies in a folder of its own, which gets the journals and the lock.
//!
//! Each file configures SSH access to its hosts. The cluster's state is read over SQL, and nodes are
//! decommissioned over the admin RPC.

use std::time::Duration;

use kwdb_scale::{Change, Cluster, Next, Operation};

type Failure = Box<dyn std::error::Error>;

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let ([north, south], []) = arguments.as_chunks() else {
        return Err("name two clusters, each as FILE add HOST or FILE remove HOST".into());
    };

    // A failure in one cluster does not interrupt the other.
    let (north, south) = tokio::join!(serve_and_log_failure(north), serve_and_log_failure(south));
    north.and(south).map_err(|_| "not every change was made".into())
}

async fn serve_and_log_failure(request: &[String; 3]) -> Result<(), Failure> {
    let [file, ..] = request;
    serve(request).await.inspect_err(|e| eprintln!("{file}: {e}"))
}

async fn serve([file, verb, host]: &[String; 3]) -> Result<(), Failure> {
    let change = match verb.as_str() {
        "add" => Change::add([host.as_str()]),
        "remove" => Change::remove([host.as_str()]),
        _ => return Err(format!("say `add` or `remove`, not `{verb}`").into()),
    };
    let cluster = Cluster::open(file).await?;

    // First resume an operation that a restart has interrupted. If it was this same change, the plan below is
    // empty.
    for unfinished in cluster.unfinished().await? {
        if unfinished.next() == Next::ResumeAfter(Duration::ZERO) {
            stream_events(file, unfinished.resume().await?).await?;
        }
    }

    let plan = cluster.plan_within(change, Duration::from_secs(300)).await?;
    if plan.is_empty() {
        return Ok(());
    }
    stream_events(file, cluster.start(plan).await?).await
}

/// `GET /clusters/{name}/events`
async fn stream_events(name: &str, operation: Operation) -> Result<(), Failure> {
    let mut events = operation.events();
    while let Some(event) = events.next().await {
        println!("{}", serde_json::json!({ "cluster": name, "event": event.to_json() }));
    }
    operation.wait().await?;
    Ok(())
}

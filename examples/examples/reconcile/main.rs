//! A service for one cluster. A controller keeps the desired members, replaces lost machines, and updates a
//! load balancer.
//!
//! `cargo run --example reconcile -- cluster.toml DIRECTORY`
//!
//! `platform.rs` keeps everything in files of that directory. A real service would use its own database and
//! APIs.
//!
//! | file | content |
//! |---|---|
//! | `members` | the desired hosts, one per line |
//! | `spares` | the hosts that may replace a lost machine; optional |
//! | `released` | the tokens of paused or undone operations that the controller may carry out after all; optional |
//! | `fence` | a program that powers the host in its argument off; without it, lost machines only raise an alert |
//! | `balancer`, `metrics` | written by the service: the hosts that take clients, and Prometheus text |
//!
//! To run several instances, add a `[store]` table to `cluster.toml`.

mod platform;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use kwdb_scale::controller::Controller;
use kwdb_scale::{Cluster, ClusterBuilder};
use platform::{Directory, Result};
use tokio::signal::unix::{SignalKind, signal};

/// The time between two readings of the status, which scans all ranges.
const METRICS_INTERVAL: Duration = Duration::from_secs(120);

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [file, directory] = arguments.as_slice() else {
        return Err("usage: reconcile cluster.toml DIRECTORY".into());
    };
    let directory = Arc::new(Directory::new(directory));
    let cluster = ClusterBuilder::read(file)?.hooks(directory.clone()).build().await?;

    let mut controller = Controller::new(cluster.clone(), directory.clone());
    if directory.has_fence() {
        controller = controller.fence(directory.clone());
    }

    let mut terminate = signal(SignalKind::terminate())?;
    let exit = async {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = tokio::signal::ctrl_c() => {}
        }
    };

    tokio::spawn(publish_forever(cluster, directory));
    controller.run_until(exit).await;
    Ok(())
}

async fn publish_forever(cluster: Cluster, directory: Arc<Directory>) {
    loop {
        if let Err(error) = directory.publish(&cluster).await {
            eprintln!("cannot publish the status: {error}");
        }
        tokio::time::sleep(METRICS_INTERVAL).await;
    }
}

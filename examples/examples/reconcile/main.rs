//! A control plane for one cluster. It keeps the desired members and a load balancer in step, and replaces a machine that has been dead for
//! an hour.
//!
//! `cargo run --example reconcile -- cluster.toml DIRECTORY`
//!
//! The loop is in `controller.rs`. This file connects it to a directory; a real service would use its own database and APIs:
//!
//! | file | content |
//! |---|---|
//! | `members` | the desired hosts, one per line. Replace it by renaming: a half-written list would remove nodes |
//! | `spares` | unused hosts that may replace a dead machine |
//! | `fence` | a program that powers the host in its argument off for good |
//! | `balancer`, `metrics` | written by the service: the hosts that take clients, and Prometheus text |
//!
//! To run several replicas, add a `[store]` table to `cluster.toml`. One of them then runs each operation, and
//! another resumes it if that one dies.

mod controller;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use controller::{Controller, PAUSE, Platform, Result, metrics, pause_after};
use kwdb_scale::{ClusterBuilder, HostName, async_trait};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};
use tokio::{fs, process};

struct Directory(PathBuf);

impl Directory {
    async fn read_hosts(&self, file: &str) -> Result<BTreeSet<HostName>> {
        let path = self.0.join(file);
        let text =
            fs::read_to_string(&path).await.map_err(|e| format!("cannot read {}: {e}", path.display()))?;
        Ok(text.split_whitespace().map(HostName::from).collect())
    }

    async fn write_lines(&self, file: &str, lines: impl IntoIterator<Item = impl ToString>) -> Result<()> {
        let text: String = lines.into_iter().map(|line| line.to_string() + "\n").collect();

        // Replace the file by renaming, so that no reader sees half of it.
        let new = self.0.join(format!("{file}.new"));
        fs::write(&new, text).await?;
        Ok(fs::rename(new, self.0.join(file)).await?)
    }
}

#[async_trait]
impl Platform for Directory {
    async fn members(&self) -> Result<BTreeSet<HostName>> {
        self.read_hosts("members").await
    }

    async fn swap(&self, dead: &HostName, spare: &HostName) -> Result<()> {
        let members = self.members().await?;
        let swapped: Vec<_> = members.iter().map(|host| if host == dead { spare } else { host }).collect();
        self.write_lines("members", swapped).await?;

        let mut spares = self.spares().await?;
        spares.remove(spare);
        self.write_lines("spares", spares).await
    }

    async fn spares(&self) -> Result<BTreeSet<HostName>> {
        self.read_hosts("spares").await
    }

    async fn fence(&self, host: &HostName) -> Result<()> {
        let mut fence = process::Command::new(self.0.join("fence"));
        fence.arg(host.as_str()).kill_on_drop(true);

        let status = timeout(Duration::from_secs(300), fence.status()).await??;
        if status.success() { Ok(()) } else { Err(status.to_string().into()) }
    }

    async fn route(&self, host: &HostName, takes_clients: bool) -> Result<()> {
        let mut hosts = self.read_hosts("balancer").await?;
        if takes_clients {
            hosts.insert(host.clone());
        } else {
            hosts.remove(host);
        }
        self.write_lines("balancer", hosts).await
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [file, directory] = arguments.as_slice() else {
        return Err("usage: reconcile cluster.toml DIRECTORY".into());
    };
    let directory = Arc::new(Directory(directory.into()));
    let controller = Controller::new(ClusterBuilder::read(file)?, directory.clone()).await?;

    // On the first run, the balancer starts with the hosts that have a node.
    if !directory.0.join("balancer").exists() {
        let status = controller.cluster.status().await?;
        let hosts = status.nodes.into_iter().filter_map(|node| node.host);
        directory.write_lines("balancer", hosts).await?;
    }

    let reconcile = reconcile_forever(&controller);
    let report = write_metrics_forever(&controller, &directory);
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        _ = async { tokio::join!(reconcile, report) } => {}
        _ = terminate.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
    }

    controller.cluster.shutdown().await;
    Ok(())
}

async fn reconcile_forever(controller: &Controller) {
    let mut failures = 0_u32;
    loop {
        let result = controller.reconcile().await;
        failures = if result.is_ok() { 0 } else { failures.saturating_add(1) };
        match result {
            Ok(Some(proof)) => println!("{proof}"),
            Ok(None) => {}
            Err(e) => eprintln!("{e}"),
        }
        sleep(pause_after(failures)).await;
    }
}

async fn write_metrics_forever(controller: &Controller, directory: &Directory) {
    loop {
        let status = controller.cluster.status().await.ok();
        if let Err(e) = directory.write_lines("metrics", metrics(status.as_ref())).await {
            eprintln!("cannot write the metrics: {e}");
        }
        sleep(PAUSE).await;
    }
}

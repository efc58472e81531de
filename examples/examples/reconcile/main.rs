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
    async fn read(&self, file: &str) -> Result<BTreeSet<HostName>> {
        let path = self.0.join(file);
        let text =
            fs::read_to_string(&path).await.map_err(|e| format!("cannot read {}: {e}", path.display()))?;
        Ok(text.split_whitespace().map(HostName::from).collect())
    }

    async fn write(&self, file: &str, lines: impl IntoIterator<Item = impl ToString>) -> Result<()> {
        let new = self.0.join(format!("{file}.new"));
        fs::write(&new, String::from_iter(lines.into_iter().map(|line| line.to_string() + "\n"))).await?;
        Ok(fs::rename(new, self.0.join(file)).await?)
    }
}

#[async_trait]
impl Platform for Directory {
    async fn members(&self) -> Result<BTreeSet<HostName>> {
        self.read("members").await
    }

    async fn swap(&self, dead: &HostName, spare: &HostName) -> Result<()> {
        let members = self.members().await?;
        self.write(
            "members",
            Vec::from_iter(members.iter().map(|host| if host == dead { spare } else { host })),
        )
        .await?;
        self.write("spares", &self.spares().await? - &[spare.clone()].into()).await
    }

    async fn spares(&self) -> Result<BTreeSet<HostName>> {
        self.read("spares").await
    }

    async fn fence(&self, host: &HostName) -> Result<()> {
        let mut fence = process::Command::new(self.0.join("fence"));
        let status =
            timeout(Duration::from_secs(300), fence.arg(host.as_str()).kill_on_drop(true).status()).await??;
        if status.success() { Ok(()) } else { Err(status.to_string().into()) }
    }

    async fn route(&self, host: &HostName, takes_clients: bool) -> Result<()> {
        let mut hosts = self.read("balancer").await?;
        hosts.retain(|other| other != host);
        hosts.extend(takes_clients.then(|| host.clone()));
        self.write("balancer", hosts).await
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let [file, directory] = <[String; 2]>::try_from(Vec::from_iter(std::env::args().skip(1)))
        .map_err(|_| "usage: reconcile cluster.toml DIRECTORY")?;
    let directory = Arc::new(Directory(directory.into()));
    let controller = Controller::new(ClusterBuilder::read(file)?, directory.clone()).await?;
    if !directory.0.join("balancer").exists() {
        directory
            .write(
                "balancer",
                controller.cluster.status().await?.nodes.into_iter().filter_map(|node| node.host),
            )
            .await?;
    }
    let reconcile = async {
        let mut failures = 0_u32;
        loop {
            let result = controller.reconcile().await;
            failures = if result.is_ok() { 0 } else { failures.saturating_add(1) };
            match result {
                Ok(done) => done.into_iter().for_each(|proof| println!("{proof}")),
                Err(e) => eprintln!("{e}"),
            }
            sleep(pause_after(failures)).await;
        }
    };
    let report = async {
        loop {
            let lines = metrics(controller.cluster.status().await.ok().as_ref());
            directory
                .write("metrics", lines)
                .await
                .unwrap_or_else(|e| eprintln!("cannot write the metrics: {e}"));
            sleep(PAUSE).await;
        }
    };
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        _ = async { tokio::join!(reconcile, report) } => {}
        _ = terminate.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
    }
    controller.cluster.shutdown().await;
    Ok(())
}

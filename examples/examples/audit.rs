//! A custom transport that logs every command before it runs on a host.
//!
//! `cargo run --example audit -- cluster.toml` inspects all hosts of a cluster. A transport for a host agent
//! or for Kubernetes is plugged in the same way, with `ClusterBuilder::transport`.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kwdb_scale::core::kwbase::quote;
use kwdb_scale::core::ports::{
    Command, CommandOutput, Detached, HostTransport, PortError, PortState, Spawned,
};
use kwdb_scale::core::topology::{Address, HostName};
use kwdb_scale::{ClusterBuilder, ClusterSpec, Transport};

#[derive(Debug)]
struct Audited(Arc<dyn HostTransport>);

#[async_trait]
impl HostTransport for Audited {
    fn wrapped(&self) -> Option<Arc<dyn HostTransport>> {
        Some(self.0.clone())
    }

    async fn run(&self, host: &HostName, command: &Command) -> Result<CommandOutput, PortError> {
        eprintln!("{host}: {}", quote::line(&command.argv).lines().next().unwrap_or_default());
        self.0.run(host, command).await
    }

    async fn spawn(&self, host: &HostName, detached: &Detached) -> Result<Spawned, PortError> {
        eprintln!("{host}: {}", quote::line(&detached.command.argv));
        self.0.spawn(host, detached).await
    }

    async fn put(&self, host: &HostName, path: &str, content: &[u8], mode: u32) -> Result<(), PortError> {
        eprintln!("{host}: write {path}, {} bytes", content.len());
        self.0.put(host, path, content, mode).await
    }

    async fn get(&self, host: &HostName, path: &str, max: usize) -> Result<Vec<u8>, PortError> {
        self.0.get(host, path, max).await
    }

    async fn probe(
        &self,
        host: &HostName,
        address: &Address,
        deadline: Duration,
    ) -> Result<PortState, PortError> {
        self.0.probe(host, address, deadline).await
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let file = std::env::args().nth(1).ok_or("name a cluster.toml")?;
    let configured_transport = ClusterBuilder::read(&file)?.build_transport().await?;

    // Route every host through the custom transport, which wraps the configured one.
    let mut spec = ClusterSpec::read(&file)?;
    spec.cluster.label.get_or_insert_with(|| "audited".to_owned());
    for host in &mut spec.host {
        host.transport = Some(Transport::Custom);
        host.ssh = None;
        host.sudo = None;
    }
    let transport = Arc::new(Audited(configured_transport));
    let cluster = kwdb_scale::Cluster::builder(spec).directory(".").transport(transport).build().await?;

    for host in cluster.hosts() {
        let facts = cluster.ports().lifecycle.inspect(&host.name).await?;
        println!("{}: {}", host.name, facts.build);
    }
    Ok(())
}

//! The client of an imaginary agent. A real one would call it over HTTP or gRPC.

use std::time::Duration;

use kwdb_scale::Address;
use kwdb_scale::sim::{SimHost, World};

#[derive(Debug)]
pub(crate) struct AgentClient {
    world: World,
}

pub(crate) struct Report {
    pub version: String,
    /// The command with which the agent starts the node, without `--join`.
    pub command: Vec<String>,
    pub address: Address,
    /// Each store directory, with the names of its files.
    pub stores: Vec<(String, Vec<String>)>,
    pub is_running: bool,
    /// The ids of the processes that have files open in the stores.
    pub store_users: Vec<u32>,
}

pub(crate) enum AgentError {
    UnknownHost,
    Failed(String),
}

impl AgentClient {
    pub(crate) fn simulated(world: &World) -> Self {
        Self { world: world.clone() }
    }

    pub(crate) async fn report(&self, name: &str) -> Result<Report, AgentError> {
        let host = self.host(name)?;
        let cluster = self.world.cluster();

        let mut stores = Vec::new();
        for path in &host.stores {
            let files = cluster.store_files(&host.store_key(path));
            stores.push((path.clone(), files.into_iter().map(str::to_owned).collect()));
        }

        // A real agent would read the open files of all processes in /proc.
        let is_running = cluster.listening(&host.address);
        Ok(Report {
            version: cluster.config().version.clone(),
            command: ["kwbase", "start", "--insecure"].map(str::to_owned).into(),
            is_running,
            store_users: if is_running { vec![4242] } else { Vec::new() },
            address: host.address,
            stores,
        })
    }

    /// Returns `true` if `to` accepts a connection from the host, and `false` if it refuses it.
    pub(crate) async fn connect(&self, name: &str, to: &Address) -> Result<bool, AgentError> {
        self.host(name)?;
        Ok(self.world.cluster().listening(to))
    }

    pub(crate) async fn start(
        &self,
        name: &str,
        subcommand: &str,
        join: &[Address],
    ) -> Result<(), AgentError> {
        let start = self.host(name)?.node_start(subcommand.into(), join.to_vec());
        self.world.cluster().start_node(start).map(drop).map_err(failed)
    }

    /// Returns when the node has handed over its leases.
    pub(crate) async fn drain(&self, name: &str) -> Result<(), AgentError> {
        let address = self.host(name)?.address;
        while self.world.cluster().drain(&address).map_err(failed)? > 0 {
            self.world.advance(Duration::from_secs(1));
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Ends the node's process, and does not start it again.
    pub(crate) async fn stop(&self, name: &str) -> Result<(), AgentError> {
        let address = self.host(name)?.address;
        self.world.cluster().shutdown(&address).map(drop).map_err(failed)
    }

    fn host(&self, name: &str) -> Result<SimHost, AgentError> {
        self.world.host(&name.into()).map_err(|_| AgentError::UnknownHost)
    }
}

fn failed(error: impl ToString) -> AgentError {
    AgentError::Failed(error.to_string())
}

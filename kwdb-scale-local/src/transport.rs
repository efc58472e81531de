//! The host transport of this machine.

use std::collections::BTreeSet;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kwdb_scale_core::ports::{
    Command, CommandOutput, Detached, HostTransport, PortError, PortErrorKind, PortState, Spawned,
    async_trait,
};
use kwdb_scale_core::topology::{Address, HostName};
use tokio::sync::watch;

use crate::error::blocking;
use crate::{detached, files, probe, run};

/// Runs commands, transfers files and probes ports on this machine, under one or several host names.
///
/// * A command started by [`run`](HostTransport::run) leads its own process group. At the deadline, or when
///   the future is dropped, the group gets SIGTERM, and SIGKILL a second later. When the runtime shuts down,
///   it gets SIGKILL at once. Processes that have left the group are not terminated.
/// * If a command exits but leaves a process that holds its output open, the call waits two more seconds,
///   closes the pipes and returns the output so far, flagged as truncated. That process keeps running, but
///   its further writes fail. Use [`spawn`](HostTransport::spawn) for processes that should keep running.
/// * A command started by `spawn` leads its own session, so it gets neither Ctrl-C nor SIGHUP from the
///   terminal. It is reaped in the background if it exits while this process lives.
/// * [`put`](HostTransport::put) requires the directory to exist. If the path is a symbolic link to a file,
///   the link itself is replaced. Relative paths start at the current working directory.
/// * [`probe`](HostTransport::probe) fails with [`Unreachable`](PortErrorKind::Unreachable) if the name
///   cannot be resolved, and returns [`NoAnswer`](PortState::NoAnswer) for any network error other than a
///   refused connection.
///
/// If this process is killed, commands started by `run` continue until they exit.
#[derive(Clone, Debug)]
pub struct LocalTransport {
    /// The accepted host names, or `None` to accept all.
    known: Option<BTreeSet<HostName>>,
    /// Each running command holds a receiver. The channel carries no value that a panic could leave half
    /// written.
    running: Arc<AssertUnwindSafe<watch::Sender<()>>>,
}

impl LocalTransport {
    /// Creates a transport for which each name in `hosts` means this machine. Other names fail with
    /// [`Config`](PortErrorKind::Config).
    pub fn new(hosts: impl IntoIterator<Item = HostName>) -> Self {
        Self { known: Some(hosts.into_iter().collect()), ..Self::any_host() }
    }

    /// Creates a transport for which every host name means this machine.
    pub fn any_host() -> Self {
        Self { known: None, running: Arc::default() }
    }

    fn check_host(&self, host: &HostName) -> Result<(), PortError> {
        match &self.known {
            Some(known) if !known.contains(host) => {
                let names: Vec<&str> = known.iter().map(HostName::as_str).collect();
                let message = format!(
                    "host '{host}' is not one of this transport's ({}): correct the name or add the host",
                    names.join(", ")
                );
                Err(PortError::new(PortErrorKind::Config, message))
            }
            _ => Ok(()),
        }
    }
}

#[async_trait]
impl HostTransport for LocalTransport {
    async fn run(&self, host: &HostName, command: &Command) -> Result<CommandOutput, PortError> {
        self.check_host(host)?;
        run::run(command, self.running.subscribe()).await
    }

    async fn spawn(&self, host: &HostName, detached: &Detached) -> Result<Spawned, PortError> {
        self.check_host(host)?;
        detached::spawn(detached).await
    }

    async fn put(&self, host: &HostName, path: &str, content: &[u8], mode: u32) -> Result<(), PortError> {
        self.check_host(host)?;
        let path = PathBuf::from(path);
        let content = content.to_vec();
        blocking(move || files::put(&path, &content, mode)).await
    }

    async fn get(&self, host: &HostName, path: &str, max: usize) -> Result<Vec<u8>, PortError> {
        self.check_host(host)?;
        let path = PathBuf::from(path);
        blocking(move || files::get(&path, max)).await
    }

    async fn probe(
        &self,
        host: &HostName,
        address: &Address,
        deadline: Duration,
    ) -> Result<PortState, PortError> {
        self.check_host(host)?;
        probe::probe(address, deadline).await
    }

    async fn wait_idle(&self) -> Result<(), PortError> {
        // Each running command holds a receiver of this channel.
        self.running.closed().await;
        Ok(())
    }
}

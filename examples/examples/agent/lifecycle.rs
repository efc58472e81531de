//! A `NodeLifecycle` that works through the hosts' agents.

use std::time::Duration;

use kwdb_scale::core::fact::Fact;
use kwdb_scale::core::host_facts::{DirectoryHold, DirectoryUser};
use kwdb_scale::core::ports::{
    HostFacts, NodeLifecycle, PortError, PortErrorKind, PortState, ProcessState, StartNode, StartOutcome,
    StopNode, StoreContent, StoreFacts,
};
use kwdb_scale::core::start_command::SharedFlags;
use kwdb_scale::{Address, HostName, async_trait};

use crate::client::{AgentClient, AgentError, Report};

const REPORT_DEADLINE: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct AgentLifecycle(pub AgentClient);

impl AgentLifecycle {
    async fn report(&self, host: &HostName) -> Result<Report, PortError> {
        call(host, REPORT_DEADLINE, self.0.report(host.as_str())).await
    }
}

#[async_trait]
impl NodeLifecycle for AgentLifecycle {
    async fn inspect(&self, host: &HostName) -> Result<HostFacts, PortError> {
        let report = self.report(host).await?;

        // This cluster is insecure, so no certificates are needed. Facts that are not set stay unknown.
        let mut facts = HostFacts::new(host.clone(), false);
        facts.can_authenticate = Fact::Known(true);
        facts.build = Fact::Known(report.version);
        facts.start_flags = Some(SharedFlags::parse(&report.command));
        facts.listening = Fact::Known(if report.is_running { vec![report.address] } else { Vec::new() });

        // Without this, `safe_to_wipe` always says no.
        let user = |pid| DirectoryUser::new(DirectoryHold::File, pid, "kaiwudb", "kwbase");
        facts.users = Fact::Known(report.store_users.into_iter().map(user).collect());

        for (path, files) in report.stores {
            let content = if files.is_empty() { StoreContent::Empty } else { StoreContent::InUse(files) };
            facts.stores.push(StoreFacts::new(path, Fact::Known(content)));
        }
        Ok(facts)
    }

    async fn reach(
        &self,
        host: &HostName,
        to: &[Address],
        deadline: Duration,
    ) -> Result<Vec<Fact<PortState>>, PortError> {
        let attempts = to.iter().map(async |address| {
            match call(host, deadline, self.0.connect(host.as_str(), address)).await {
                Ok(true) => Fact::Known(PortState::Open),
                Ok(false) => Fact::Known(PortState::Closed),
                Err(error) => Fact::Unknown(error.chain()),
            }
        });
        Ok(futures_util::future::join_all(attempts).await)
    }

    async fn start(&self, node: &StartNode) -> Result<StartOutcome, PortError> {
        if node.join.is_empty() {
            return Err(PortError::new(
                PortErrorKind::Config,
                "a node without --join would create a new cluster",
            ));
        }

        let starting = self.0.start(node.host.as_str(), node.mode.as_str(), &node.join);
        match call(&node.host, node.deadline, starting).await {
            Ok(()) => Ok(StartOutcome::Started),
            Err(error) if error.kind() == PortErrorKind::CommandFailed => {
                Ok(StartOutcome::Failed(error.chain()))
            }
            Err(error) => Err(error),
        }
    }

    async fn drain(&self, node: &StopNode) -> Result<(), PortError> {
        let host = host_of(node)?;
        call(host, node.deadline, self.0.drain(host.as_str())).await
    }

    async fn stop(&self, node: &StopNode) -> Result<(), PortError> {
        // A resumed operation may stop a node twice.
        if self.process(node).await? == ProcessState::Stopped {
            return Ok(());
        }

        let host = host_of(node)?;
        let stopping = async {
            self.0.drain(host.as_str()).await?;
            self.0.stop(host.as_str()).await
        };
        call(host, node.deadline, stopping).await
    }

    /// Refuses a plan whose node could not be stopped, before any data has moved.
    async fn check_stop(&self, node: &StopNode) -> Result<(), PortError> {
        self.process(node).await.map(drop)
    }

    async fn process(&self, node: &StopNode) -> Result<ProcessState, PortError> {
        let report = self.report(host_of(node)?).await?;
        Ok(if report.is_running { ProcessState::Running } else { ProcessState::Stopped })
    }
}

fn host_of(node: &StopNode) -> Result<&HostName, PortError> {
    let message = format!("{} has no configured host; add the host at {}", node.node, node.address);
    node.host.as_ref().ok_or_else(|| PortError::new(PortErrorKind::Config, message))
}

/// Awaits a call to an agent. The kind of an error tells the executor whether it may try again.
async fn call<T>(
    host: &HostName,
    deadline: Duration,
    request: impl Future<Output = Result<T, AgentError>>,
) -> Result<T, PortError> {
    let (kind, why) = match tokio::time::timeout(deadline, request).await {
        Ok(Ok(answer)) => return Ok(answer),
        Ok(Err(AgentError::UnknownHost)) => (PortErrorKind::Config, "it has no agent".to_owned()),
        Ok(Err(AgentError::Failed(why))) => (PortErrorKind::CommandFailed, why),
        Err(_) => (PortErrorKind::Deadline, format!("its agent has not answered within {deadline:?}")),
    };
    Err(PortError::new(kind, format!("host {host}: {why}")))
}

//! Drains and stops a node, with `kwbase quit` or through its owner.

use std::time::Duration;

use super::adapter::{CONNECT_TIMEOUT, Kwbase};
use crate::hosts::command::{KwbaseHost, StatusOptions, Wait};
use crate::hosts::owner;
use crate::ports::{
    HostTransport, NodeLifecycle, PortError, PortErrorKind, PortState, ProcessState, StopNode,
};

/// The part of a stop's deadline that is reserved for the time after the drain. kwbase waits 10 s for the
/// process to end.
const RESERVED_AFTER_DRAIN: Duration = Duration::from_secs(15);

/// The longest drain before a unit is stopped.
const MAX_DRAIN_BEFORE_UNIT_STOP: Duration = Duration::from_secs(90);

#[derive(Clone, Copy)]
enum StopMode {
    Stop,
    Trial,
}

impl<H: HostTransport + ?Sized> Kwbase<H> {
    pub(super) async fn drain_node(&self, node: &StopNode) -> Result<(), PortError> {
        let host = self.command_host(&node.via)?;
        let line = host.node_drain(&node.address, Some(drain_wait(node.deadline)))?;
        let line = self.add_cluster_name(host, &node.via, line).await;
        self.run(host, &line, node.deadline).await.map(drop)
    }

    pub(super) async fn stop_node(&self, node: &StopNode) -> Result<(), PortError> {
        self.run_stop(node, StopMode::Stop).await
    }

    /// Stops the node through its unit, container or process, or else with `kwbase quit`. With
    /// `StopMode::Trial`, runs only the read-only checks that precede the stop.
    async fn run_stop(&self, node: &StopNode, mode: StopMode) -> Result<(), PortError> {
        if let Some(node_host) = self.host_with_owner(node) {
            return self.stop_through_owner(node_host, node, mode).await;
        }

        let host = self.command_host(&node.via)?;
        let quit = host.quit(&node.address, Some(drain_wait(node.deadline)))?;
        let quit = self.add_cluster_name(host, &node.via, quit).await;

        // Check again on the host, because the last proof that the node is empty may be a minute old.
        let empty_check = self.stop_guard(host, node, mode).await?;
        let line = host.on_machine("quit", owner::quit_argv(&empty_check, &quit));
        match self.run(host, &line, node.deadline).await {
            Ok(output) => owner::read_quit(&host.name, &output.stdout),
            // The node refused the connection, so it is down already, unless its host reports otherwise. A
            // timeout proves nothing.
            Err(e) if e.is_refused_by_node() => {
                if self.is_down(node).await {
                    Ok(())
                } else {
                    Err(node.not_ended(&e))
                }
            }
            Err(e) => Err(e),
        }
    }

    /// Checks that a stop could run. Changes nothing.
    pub(super) async fn dry_run_stop(&self, node: &StopNode) -> Result<(), PortError> {
        self.run_stop(node, StopMode::Trial).await?;

        // kwbase has no read-only command for the admin RPC, so only the connection is tried. A stop through
        // an owner connects from the node's host to the gateway, and `kwbase quit` connects to the node.
        let (host, target) = match self.host_with_owner(node) {
            Some(host) => (host, &node.via.address),
            None => (self.command_host(&node.via)?, &node.address),
        };

        // Skip this if commands run in a container, which may have a network of its own.
        if host.exec_prefix.is_empty()
            && let Ok(PortState::Closed | PortState::NoAnswer) =
                self.transport.probe(&host.name, target, CONNECT_TIMEOUT).await
        {
            let message = format!("host {} cannot connect to {target}", host.name);
            return Err(PortError::new(PortErrorKind::Unreachable, message));
        }
        Ok(())
    }

    /// Returns the commands with which `host` asks a remaining member, just before a stop, whether the node
    /// is marked and empty.
    async fn stop_guard<'a>(
        &self,
        host: &KwbaseHost,
        node: &'a StopNode,
        mode: StopMode,
    ) -> Result<owner::Guard<'a>, PortError> {
        let options = StatusOptions { decommission: true, node: Some(node.node), ..StatusOptions::default() };
        // `node decommission` prints the number of replicas. It also marks the node, so a trial omits it.
        let count = host.node_decommission(&node.via.address, &[node.node], Wait::None)?;

        Ok(owner::Guard {
            node: node.node,
            address: &node.address,
            status: host.node_status(&node.via.sql_address, options)?,
            count: match mode {
                StopMode::Stop => Some(self.add_cluster_name(host, &node.via, count).await),
                StopMode::Trial => None,
            },
        })
    }

    /// Returns the node's host, unless the node is stopped with `kwbase quit`.
    pub(super) fn host_with_owner(&self, node: &StopNode) -> Option<&KwbaseHost> {
        self.host_of(node).filter(|h| !h.owner.is_quit())
    }

    /// Stops the node through its owner. The same script first checks with a remaining member that the node
    /// is empty.
    async fn stop_through_owner(
        &self,
        host: &KwbaseHost,
        node: &StopNode,
        mode: StopMode,
    ) -> Result<(), PortError> {
        // `grace` is the time that the process gets to end by itself. A drain may take at most half as long.
        let grace = drain_wait(node.deadline);
        let drain = host.node_drain(&node.address, Some(MAX_DRAIN_BEFORE_UNIT_STOP.min(grace / 2)))?;
        let drain = self.add_cluster_name(host, &node.via, drain).await;
        let empty_check = self.stop_guard(host, node, mode).await?;
        let stop = owner::stop_argv(host, &empty_check, &drain, grace.as_secs());

        let output = self.run_script(host, stop, node.deadline).await?;
        let report = match owner::read_stop(&host.name, &host.owner, &output.stdout) {
            // A unit of `systemd-run`, or a container with `--rm`, is deleted when its process ends.
            Err(e) if e.kind() == PortErrorKind::NotFound && self.is_down(node).await => {
                return Ok(());
            }
            report => report?,
        };

        tracing::debug!(host = %host.name, owner = %host.owner, was_down = report.was_down, "stopped");
        if let Some(policy) = report.kept {
            // Podman before 5.1 cannot remove a container's restart policy. There, only
            // podman-restart.service applies the policy at boot.
            let cluster = self.transport.expected_id().map(|id| id.as_str());
            tracing::warn!(cluster, host = %host.name, owner = %host.owner, policy, "the engine cannot change the restart policy");
        }
        Ok(())
    }

    pub(super) fn host_of(&self, node: &StopNode) -> Option<&KwbaseHost> {
        self.hosts.get(node.host.as_ref()?)
    }

    /// Decides if a node that refuses connections is down. If its host is configured, the host must confirm
    /// it.
    async fn is_down(&self, node: &StopNode) -> bool {
        self.host_of(node).is_none() || matches!(self.process(node).await, Ok(ProcessState::Stopped))
    }
}

/// Returns the time limit for a drain, so that the rest of the stop still fits into `deadline`.
fn drain_wait(deadline: Duration) -> Duration {
    deadline.saturating_sub(RESERVED_AFTER_DRAIN).max(deadline / 2)
}

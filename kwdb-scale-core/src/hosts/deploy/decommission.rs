//! Marks nodes with `deploy.sh decommission`.

use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::join_all;

use super::adapter::DeployScript;
use super::host::DeployHost;
use super::output::{self, DeployError, ScriptCommand};
use super::script::{
    DECOMMISSION_SCRIPT, OUTPUT_MAX, READ_TIMEOUT, TIDY_SCRIPT, output_file, script_argv,
    script_search_words, spawn_detached, take_output, terminal_argument,
};
use crate::host_facts::InstallMethod;
use crate::hosts::command::parse::StatusRow;
use crate::hosts::kwbase::{KwbaseHost, first_found, search};
use crate::hosts::site::Ask;
use crate::ports::{
    BegunMark, DecommissionControl, DecommissionStatus, Gateway, HostTransport, PortError, PortErrorKind,
    Spawned,
};
use crate::topology::NodeId;

/// Marking a node has three parts: the inspection, the script, and the count of replicas. They share the
/// deadline equally.
const MARKING_PARTS: u32 = 3;

#[async_trait]
impl<H: HostTransport + ?Sized> DecommissionControl for DeployScript<H> {
    /// Marks `nodes`: with `deploy.sh decommission` on the hosts that use the script, and then with kwbase.
    async fn mark(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Vec<DecommissionStatus>, PortError> {
        // The inspection, the script and the count of replicas share the deadline equally.
        let time_limit = deadline / MARKING_PARTS;
        let action = self.for_action(Ask::Again);
        action.decommission(via, nodes, time_limit).await?;
        // The script only reports that it began. kwbase gets the counts from the server, and marks the nodes
        // on other hosts.
        action.kwbase.mark(via, nodes, time_limit).await
    }

    /// Uses kwbase, because the script would have to run on the node's own host, which is gone.
    async fn mark_gone(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Vec<DecommissionStatus>, PortError> {
        self.kwbase.mark(via, nodes, deadline).await
    }

    async fn recommission(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Vec<DecommissionStatus>, PortError> {
        let statuses = self.kwbase.recommission(via, nodes, deadline).await?;

        // `deploy.sh decommission` leaves a background process on each host that watches the progress. End
        // those of the recommissioned nodes.
        if !self.hosts.is_empty() {
            let rows = self.kwbase.status_rows(via, READ_TIMEOUT).await.unwrap_or_default();
            let hosts = rows
                .iter()
                .filter(|row| nodes.contains(&row.node_id))
                .filter_map(|row| self.deploy_host_of(row));
            let hosts: Vec<&DeployHost> = hosts.map(|(deploy, _)| deploy).collect();
            self.tidy_after_decommission(hosts.into_iter()).await;
        }
        Ok(statuses)
    }

    async fn mark_under_way(&self, begun: &BegunMark) -> Result<Option<String>, PortError> {
        let deploy_hosts = begun.hosts.iter().filter_map(|host| self.hosts.get(host));
        let mut searches =
            join_all(deploy_hosts.map(|deploy| self.find_running_decommission(deploy, begun))).await;
        searches.push(self.kwbase.mark_under_way(begun).await);
        first_found(searches)
    }
}

impl<H: HostTransport + ?Sized> DeployScript<H> {
    /// Runs `deploy.sh decommission` for each of `nodes` that is on a `deploy.sh` host and is not marked yet.
    async fn decommission(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        time_limit: Duration,
    ) -> Result<(), PortError> {
        if self.hosts.is_empty() || nodes.is_empty() {
            return Ok(());
        }

        let rows = self.kwbase.status_rows(via, time_limit).await?;
        let targets = self.unmarked_deploy_hosts(via, nodes, &rows)?;

        // Check all hosts before any node is marked.
        let installations =
            join_all(targets.iter().map(|(deploy, host)| self.inspect_installation(deploy, host))).await;
        let mut checked = Vec::new();
        for ((deploy, host), installation) in targets.into_iter().zip(installations) {
            let installation = installation?;
            let mode = installation.check_usable(deploy)?;
            if !installation.is_running() {
                return Err(DeployError::NotRunning.on(&deploy.name, ScriptCommand::Decommission));
            }
            check_marks_only_targets(deploy, &mode.host, &rows, nodes)?;
            checked.push((deploy, host, mode.method));
        }

        let runs = checked
            .into_iter()
            .map(|(deploy, host, method)| self.run_decommission(deploy, host, method, time_limit));
        join_all(runs).await.into_iter().collect()
    }

    /// Returns the `deploy.sh` hosts of those `nodes` that are not marked yet. Fails if `rows` lacks a node.
    fn unmarked_deploy_hosts(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        rows: &[StatusRow],
    ) -> Result<Vec<(&DeployHost, &KwbaseHost)>, PortError> {
        let mut hosts = Vec::new();
        for node in nodes {
            let Some(row) = rows.iter().find(|row| row.node_id == *node) else {
                let message = format!("{node} is not among the nodes that {via} knows; nothing was marked");
                return Err(PortError::new(PortErrorKind::UnknownNode, message));
            };
            if row.is_decommissioning != Some(true) {
                hosts.extend(self.deploy_host_of(row));
            }
        }
        Ok(hosts)
    }

    fn deploy_host_of(&self, node: &StatusRow) -> Option<(&DeployHost, &KwbaseHost)> {
        let host = self.kwbase.host_at(node.address.as_ref()?)?;
        let deploy = self.hosts.get(&host.name)?;
        Some((deploy, host))
    }

    /// Runs `deploy.sh decommission` on one host. After `wait` this fails, and the script keeps running.
    async fn run_decommission(
        &self,
        deploy: &DeployHost,
        host: &KwbaseHost,
        method: InstallMethod,
        wait: Duration,
    ) -> Result<(), PortError> {
        let argv = script_argv(DECOMMISSION_SCRIPT, [deploy.install_dir.clone(), terminal_argument(method)]);
        let file = output_file(deploy, ScriptCommand::Decommission);

        tracing::debug!(host = %host.name, dir = deploy.install_dir, "deploy.sh decommission");
        match spawn_detached(&**self.kwbase.transport(), host, argv, &file, wait).await? {
            Spawned::Ended(end) => {
                let text = take_output(&**self.kwbase.transport(), host, &file).await?;
                output::judge(ScriptCommand::Decommission, end, &text)
                    .map(drop)
                    .map_err(|e| e.on(&deploy.name, ScriptCommand::Decommission))
            }
            Spawned::Running(pid) => {
                let message = format!(
                    "deploy.sh decommission on {} had not returned after {wait:?}; it continues as process \
                     {pid}",
                    deploy.name
                );
                Err(PortError::new(PortErrorKind::Deadline, message))
            }
        }
    }

    /// Describes a running `deploy.sh decommission` on the host that may still mark a node, if there is one.
    /// When the script ends, it leaves a background loop that only watches the progress. That loop does not
    /// count.
    async fn find_running_decommission(
        &self,
        deploy: &DeployHost,
        begun: &BegunMark,
    ) -> Result<Option<String>, PortError> {
        const WHAT: &str = "deploy.sh decommission";
        let host = self.kwbase.require_host(&deploy.name)?;

        // First look for the kwbase command that the script runs, by groups of words in its command line.
        let mut groups = search::for_mark(begun);
        // Drop the third group, `--host`: the script connects to the node itself, by the loopback address.
        groups.truncate(2);
        if let Some(found) = self.kwbase.find_running_command(host, WHAT, &groups).await? {
            return Ok(Some(found));
        }

        // Then look for the script itself.
        let groups = script_search_words(deploy, ScriptCommand::Decommission);
        let Some(found) = self.kwbase.find_running_command(host, WHAT, &groups).await? else {
            return Ok(None);
        };

        // Once the script has printed its completion, the process that was found is only its loop.
        let file = output_file(deploy, ScriptCommand::Decommission);
        match self.kwbase.transport().get(&host.name, &file, OUTPUT_MAX).await {
            Ok(text) => {
                let printed = output::read(ScriptCommand::Decommission, &String::from_utf8_lossy(&text));
                Ok(printed.completed.is_none().then_some(found))
            }
            // The caller saw the script end, and has fetched and removed the file.
            Err(e) if e.kind() == PortErrorKind::NotFound => Ok(None),
            Err(e) => Err(e),
        }
    }

    /// Kills the background loop with which `deploy.sh decommission` watches the progress on each host, and
    /// removes leftover output files. A failure is harmless, and only logged.
    pub(super) async fn tidy_after_decommission<'a>(&self, hosts: impl Iterator<Item = &'a DeployHost>) {
        let tidied = hosts.map(|deploy| async move {
            let host_config = self.kwbase.require_host(&deploy.name)?;
            let argv = script_argv(TIDY_SCRIPT, [deploy.install_dir.clone()]);
            self.kwbase.for_action(Ask::UnlessAnswered).run_script(host_config, argv, READ_TIMEOUT).await
        });
        for error in join_all(tidied).await.into_iter().filter_map(Result::err) {
            tracing::info!(error = %error.chain(), "the loop of deploy.sh decommission may still be running");
        }
    }
}

/// Fails if `deploy.sh decommission` would mark a node that is not in `nodes`, or none at all.
///
/// `own` is the host name or IP address that the installation has recorded for its machine. The script marks
/// every node whose SQL address has it, so `10.0.0.5` marks both `10.0.0.5:26257` and `10.0.0.5:26258`.
fn check_marks_only_targets(
    deploy: &DeployHost,
    own: &str,
    rows: &[StatusRow],
    nodes: &[NodeId],
) -> Result<(), PortError> {
    let would_mark: Vec<NodeId> = rows
        .iter()
        // The script asks for the default view, which leaves removed nodes out.
        .filter(|r| r.is_decommissioning != Some(true) || r.is_available == Some(true))
        .filter(|r| r.sql_address.as_ref().is_some_and(|a| a.host() == own))
        .map(|r| r.node_id)
        .collect();

    let fail = |what: String| {
        let message = format!("deploy.sh decommission on {}: {what}; nothing was marked", deploy.name);
        Err(PortError::new(PortErrorKind::Config, message))
    };
    if would_mark.is_empty() {
        return fail(format!("no node has the SQL address {own}, which the installation uses as its own"));
    }

    let others: Vec<String> =
        would_mark.iter().filter(|n| !nodes.contains(n)).map(|n| format!("node {}", n.0)).collect();
    if !others.is_empty() {
        return fail(format!(
            "it would also mark {}, because the script marks every node at {own}: configure the host with \
             method = \"kwbase\" and owner = \"systemd\", without install_dir",
            others.join(", ")
        ));
    }
    Ok(())
}

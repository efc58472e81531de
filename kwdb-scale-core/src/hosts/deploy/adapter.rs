//! [`DeployScript`], which uses `deploy.sh` on the hosts that are configured for it, and kwbase for
//! everything else.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::join_all;

use super::host::DeployHost;
use super::look::{self, Installation};
use super::output::{self, DeployError, ScriptCommand};
use super::shown::{Shown, parse_shown};
use super::{CERTS_DIR, UNIT, compose};
use crate::fact::Fact;
use crate::host_facts::{CONTAINER, InstallMethod, Owner};
use crate::hosts::command::output::last_lines;
use crate::hosts::command::parse::StatusRow;
use crate::hosts::kwbase::{
    CommandError, CommandLine, HostError, Kwbase, KwbaseHost, PROGRAM, PROGRAM_IN_CONTAINER, Security,
    StatusOptions, first_found, quote, search,
};
use crate::hosts::probe::installed::Mode;
use crate::hosts::reply::{self, Reply};
use crate::installation::{self, InstallHost};
use crate::ports::{
    BegunMark, BegunWork, ClearData, Command, CommandEnd, DecommissionControl, DecommissionStatus, Detached,
    Gateway, HostFacts, HostTransport, NodeLifecycle, PortError, PortErrorKind, PortState, ProcessState,
    Readiness, Spawned, StartNode, StartOutcome, StopNode,
};
use crate::topology::{Address, HostName, NodeId, StartMode};

const COMMON: &str = include_str!("common.sh");
const JOIN_SCRIPT: &str = include_str!("join.sh");
const DECOMMISSION_SCRIPT: &str = include_str!("decommission.sh");
const TIDY_SCRIPT: &str = include_str!("tidy.sh");
const SHOW_SCRIPT: &str = include_str!("show.sh");
const LEFTOVERS_SCRIPT: &str = include_str!("leftovers.sh");

/// Time limit of a read-only command.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// The script prints some hundred bytes.
const OUTPUT_MAX: usize = 1 << 20;
/// Marking a node has three parts: the inspection, the script, and the count of replicas. They share the
/// deadline equally.
const MARKING_PARTS: u32 = 3;

/// Scaling with `deploy.sh` on some hosts, and with kwbase on the others.
///
/// Every node on a host that `deploy.sh` installed is owned by the unit `kaiwudb`, and is stopped through it.
#[derive(Debug)]
pub struct DeployScript<H: HostTransport + ?Sized> {
    pub(super) kwbase: Kwbase<H>,
    /// A copy of `kwbase` without the `exec_prefix` of the `deploy.sh` hosts, for commands that must run
    /// outside their containers.
    pub(super) machines: Kwbase<H>,
    pub(super) hosts: BTreeMap<HostName, DeployHost>,
}

impl<H: HostTransport + ?Sized> Clone for DeployScript<H> {
    fn clone(&self) -> Self {
        Self { kwbase: self.kwbase.clone(), machines: self.machines.clone(), hosts: self.hosts.clone() }
    }
}

impl<H: HostTransport + ?Sized> DeployScript<H> {
    /// Creates the adapter. Each host must be [valid](DeployHost::validate), and configured in `kwbase`.
    ///
    /// Configure a container installation with an `exec_prefix` that enters its container, but with the
    /// machine's paths for the stores and the certificate directory. They are inspected on the machine, even
    /// if no container runs.
    pub fn new(
        mut kwbase: Kwbase<H>,
        hosts: impl IntoIterator<Item = DeployHost>,
    ) -> Result<Self, HostError> {
        let mut map = BTreeMap::new();
        let mut machines = Vec::new();
        for host in hosts {
            host.validate()?;
            let mut configured = unit_owned_configuration(&host, kwbase.host(&host.name))?;

            // A container installation gets one configuration for the machine, and one for the container.
            if !configured.exec_prefix.is_empty() {
                let program = PROGRAM.to_owned();
                machines.push(KwbaseHost { exec_prefix: Vec::new(), program, ..configured.clone() });
                if let Security::Certs { certs_dir } = &mut configured.security {
                    compose::CERTS.clone_into(certs_dir);
                }
            }
            kwbase.replace_host(configured);

            if let Some(twice) = map.insert(host.name.clone(), host) {
                return Err(HostError::twice(twice.name));
            }
        }

        let mut on_machines = kwbase.clone();
        for host in machines {
            on_machines.replace_host(host);
        }
        Ok(Self { kwbase, machines: on_machines, hosts: map })
    }

    /// Returns the wrapped kwbase adapter.
    pub fn kwbase(&self) -> &Kwbase<H> {
        &self.kwbase
    }

    /// Returns the status that `deploy.sh`, `kw-status` and `decommission_progress` report on a host, for
    /// display.
    ///
    /// # Errors
    /// The host does not use `deploy.sh`, or cannot be reached.
    pub async fn show(&self, host: &HostName) -> Result<Shown, PortError> {
        let Some(deploy) = self.hosts.get(host) else {
            let message = format!("host {host} does not use deploy.sh; name a host that does");
            return Err(PortError::new(PortErrorKind::Config, message));
        };

        let kwbase = self.kwbase.require_host(host)?;
        let mode = self.inspect_installation(deploy, kwbase).await?.check_usable(deploy)?;
        let argv = script_argv(SHOW_SCRIPT, [deploy.install_dir.clone(), terminal_argument(mode.method)]);
        let output = self.kwbase.run_script(kwbase, argv, 2 * READ_TIMEOUT).await?;
        Ok(parse_shown(&output.stdout))
    }

    pub(super) async fn inspect_installation(
        &self,
        host: &DeployHost,
        kwbase: &KwbaseHost,
    ) -> Result<Installation, PortError> {
        let argv = look::inspection_script(host, kwbase).alone();
        let output = self.kwbase.run_script(kwbase, argv, READ_TIMEOUT).await?;
        look::parse_installation(Reply::read(&output.stdout).items().iter().copied()).ok_or_else(|| {
            let message = format!("the inspection of the installation on {} was cut off", host.name);
            PortError::new(PortErrorKind::Malformed, message)
        })
    }

    /// Returns the paths that an interrupted join left on a host, each with the host's name. With
    /// `take_back`, cleans them up first.
    pub(super) async fn join_leftovers(
        &self,
        host: &DeployHost,
        take_back: bool,
    ) -> Result<Vec<String>, PortError> {
        let kwbase = self.kwbase.require_host(&host.name)?;
        let verb = if take_back { "take-back" } else { "look" };
        let keep = if host.keep_ca_key { "keep" } else { "" };
        let dir = host.install_dir.trim_end_matches('/');
        let arguments = [verb, dir, host.root.as_str(), keep].map(str::to_owned);
        let output =
            self.kwbase.run_script(kwbase, script_argv(LEFTOVERS_SCRIPT, arguments), READ_TIMEOUT).await?;

        let reply = Reply::read(&output.stdout);
        if !reply.is_complete() {
            let message = format!("the search for files left by a join on {} was cut off", host.name);
            return Err(PortError::new(PortErrorKind::Malformed, message));
        }
        Ok(reply.all('L').map(|path| format!("{} on host {}", path.escape_debug(), host.name)).collect())
    }

    /// Finds a running `deploy.sh join` on a host, or our script around it.
    pub(super) async fn find_running_join(&self, deploy: &DeployHost) -> Result<Option<String>, PortError> {
        let groups = script_search_words(deploy, ScriptCommand::Join);
        let host = self.kwbase.require_host(&deploy.name)?;
        self.kwbase.find_running_command(host, "deploy.sh join", &groups).await
    }

    /// Starts one of our scripts detached, with its output in `file`.
    async fn spawn_detached(
        &self,
        host: &KwbaseHost,
        argv: Vec<String>,
        file: &str,
        wait: Duration,
    ) -> Result<Spawned, PortError> {
        let transport = self.kwbase.transport();
        // Empty the file, so that the output of an earlier run is not mistaken for this one's.
        transport.put(&host.name, file, b"", 0o600).await?;

        let mut command = Command::new(argv);
        command.env.clone_from(&host.env);
        let detached = Detached { command, output_file: file.to_owned(), wait };
        transport.spawn(&host.name, &detached).await
    }

    /// Returns the output of one of our scripts, and removes its file.
    async fn take_output(&self, host: &KwbaseHost, file: &str) -> Result<String, PortError> {
        let transport = self.kwbase.transport();
        let text = transport.get(&host.name, file, OUTPUT_MAX).await?;

        let rm = Command::new(["rm", "-f", file]).deadline(READ_TIMEOUT);
        if let Err(e) = transport.run(&host.name, &rm).await {
            tracing::info!(host = %host.name, file, error = %e.chain(), "an output file was left");
        }
        Ok(String::from_utf8_lossy(&text).into_owned())
    }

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

    /// Returns both configurations of a node's host, if that uses `deploy.sh`.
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
        match self.spawn_detached(host, argv, &file, wait).await? {
            Spawned::Ended(end) => {
                let text = self.take_output(host, &file).await?;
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

    /// Finds a `deploy.sh decommission` that may still mark a node. Its background loop does not count,
    /// because that only polls.
    async fn find_running_decommission(
        &self,
        deploy: &DeployHost,
        begun: &BegunMark,
    ) -> Result<Option<String>, PortError> {
        const WHAT: &str = "deploy.sh decommission";
        let host = self.kwbase.require_host(&deploy.name)?;

        let mut groups = search::for_mark(begun);
        // Do not match `--host`: the script connects to the node itself, by the loopback address.
        groups.truncate(2);
        if let Some(found) = self.kwbase.find_running_command(host, WHAT, &groups).await? {
            return Ok(Some(found));
        }

        let groups = script_search_words(deploy, ScriptCommand::Decommission);
        let Some(found) = self.kwbase.find_running_command(host, WHAT, &groups).await? else {
            return Ok(None);
        };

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

    /// Kills the script's background loops, and removes leftover output files. A failure is harmless, and
    /// only logged.
    async fn tidy_after_decommission<'a>(&self, hosts: impl Iterator<Item = &'a DeployHost>) {
        let tidied = hosts.map(|deploy| async move {
            let kwbase = self.kwbase.require_host(&deploy.name)?;
            let argv = script_argv(TIDY_SCRIPT, [deploy.install_dir.clone()]);
            self.kwbase.run_script(kwbase, argv, READ_TIMEOUT).await
        });
        for error in join_all(tidied).await.into_iter().filter_map(Result::err) {
            tracing::info!(error = %error.chain(), "the loop of deploy.sh decommission may still be running");
        }
    }
}

/// Checks that the kwbase configuration of a host suits `deploy.sh`. Returns it with the unit as its owner.
fn unit_owned_configuration(
    host: &DeployHost,
    configured: Option<&KwbaseHost>,
) -> Result<KwbaseHost, HostError> {
    let fail = |field: &str, reason: &str, cure: &str| HostError {
        host: host.name.clone(),
        field: field.to_owned(),
        reason: reason.to_owned(),
        cure: cure.to_owned(),
    };
    let Some(configured) = configured else {
        return Err(fail("method", "has no configuration for running kwbase", "add one"));
    };

    let unit = Owner::Systemd { unit: UNIT.to_owned() };
    if configured.owner != unit && configured.owner != Owner::Quit {
        let reason = format!("is {}, and deploy.sh knows only unit {UNIT}", configured.owner);
        return Err(fail("owner", &reason, "leave it out, or use the method kwbase"));
    }
    if let Security::Certs { certs_dir } = &configured.security
        && *certs_dir != format!("{}{CERTS_DIR}", host.root)
    {
        let reason = format!("is {certs_dir}, and deploy.sh uses {CERTS_DIR}");
        return Err(fail("certs_dir", &reason, "correct it, or use the method kwbase"));
    }

    Ok(KwbaseHost { owner: unit, ..configured.clone() })
}

/// Returns the file that receives the output of a run of the script.
fn output_file(deploy: &DeployHost, command: ScriptCommand) -> String {
    format!("{}/kwdb-scale.{}.out", deploy.install_dir.trim_end_matches('/'), command.word())
}

/// Matches a run of `deploy.sh`, or our script around it.
fn script_search_words(deploy: &DeployHost, command: ScriptCommand) -> search::WordGroups {
    let dir = deploy.install_dir.trim_end_matches('/');
    let file = output_file(deploy, command);
    let program = [format!("{dir}/deploy.sh"), format!("{}/deploy.sh", deploy.install_dir), file.clone()];
    vec![program.to_vec(), vec![command.word().to_owned(), file]]
}

fn script_argv(text: &str, arguments: impl IntoIterator<Item = String>) -> Vec<String> {
    let fixed = ["sh".to_owned(), "-c".to_owned(), format!("{COMMON}{text}"), "kwdb-scale".to_owned()];
    fixed.into_iter().chain(arguments).collect()
}

/// Returns the argument that requests a terminal. For containers the script runs `docker exec -it`, which
/// needs one.
fn terminal_argument(method: InstallMethod) -> String {
    word_or_empty(method == InstallMethod::Container, "terminal")
}

/// Returns a switch for one of our scripts, whose arguments are positional.
fn word_or_empty(is_on: bool, word: &str) -> String {
    if is_on { word.to_owned() } else { String::new() }
}

/// Fails if the script would mark a node that is not in `nodes`, or none at all. It marks every node whose
/// SQL address has the host `own`, whatever its port.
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

/// Returns the members of `join` that the script accepts: IPv4 addresses with a port.
fn usable_seeds(host: &KwbaseHost, join: &[Address]) -> Result<Vec<String>, PortError> {
    let mut found: Vec<String> = Vec::new();
    for address in join {
        let is_usable = is_ipv4_with_port(address) && !host.is_own(address);
        if is_usable && !found.iter().any(|seed| seed == address.as_str()) {
            found.push(address.to_string());
        }
    }

    if found.is_empty() {
        let given: Vec<&str> = join.iter().map(Address::as_str).collect();
        let message = format!(
            "deploy.sh join on {}: none of '{}' is the IPv4 address and port of another node, the only form \
             that the script accepts; nothing was started",
            host.name,
            given.join(", ")
        );
        return Err(PortError::new(PortErrorKind::Config, message));
    }
    Ok(found)
}

fn is_ipv4_with_port(address: &Address) -> bool {
    address.host().parse::<Ipv4Addr>().is_ok() && address.port().is_some_and(|port| port != 0)
}

/// Returns the command that runs `join.sh`, our script around `deploy.sh join`.
fn join_argv(
    deploy: &DeployHost,
    kwbase: &KwbaseHost,
    mode: &Mode,
    seeds: Vec<String>,
    deadline: Duration,
) -> Result<Vec<String>, CommandError> {
    let status = own_status_command(kwbase, mode)?;
    let mut seeds = seeds.into_iter();
    let first_seed = seeds.next().unwrap_or_default();

    let mut arguments = vec![
        deploy.install_dir.trim_end_matches('/').to_owned(),
        first_seed,
        word_or_empty(kwbase.secure(), "tls"),
        deploy.ca_dir().to_owned(),
        deploy.root.clone(),
        word_or_empty(deploy.keep_ca_key, "keep"),
        terminal_argument(mode.method),
        output_file(deploy, ScriptCommand::Join),
        deadline.as_secs().to_string(),
        // The script passes this to `eval`. `quote::line` makes that reproduce the argv exactly.
        quote::line(status.argv()),
    ];
    if deploy.all_seeds {
        arguments.extend(seeds);
    }
    Ok(script_argv(JOIN_SCRIPT, arguments))
}

/// Returns the `node status` command with which a host asks its own node.
fn own_status_command(kwbase: &KwbaseHost, mode: &Mode) -> Result<CommandLine, CommandError> {
    match mode.method {
        InstallMethod::Bare => kwbase.node_status(&mode.address(), StatusOptions::default()),
        // The same command as the script's, without the terminal.
        InstallMethod::Container => {
            let exec_prefix = ["docker", "exec", "-i", CONTAINER].map(str::to_owned).to_vec();
            let program = PROGRAM_IN_CONTAINER.to_owned();
            let inside = KwbaseHost { exec_prefix, program, ..kwbase.clone() };
            inside.node_status(&Address::new(compose::ADDRESS), StatusOptions::default())
        }
    }
}

#[async_trait]
impl<H: HostTransport + ?Sized> DecommissionControl for DeployScript<H> {
    async fn mark(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Vec<DecommissionStatus>, PortError> {
        let time_limit = deadline / MARKING_PARTS;
        self.decommission(via, nodes, time_limit).await?;
        // The script only reports that it began. kwbase gets the counts from the server, and marks the nodes
        // on other hosts.
        self.kwbase.mark(via, nodes, time_limit).await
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

#[deny(clippy::missing_trait_methods)]
#[async_trait]
impl<H: HostTransport + ?Sized> NodeLifecycle for DeployScript<H> {
    /// Every method is forwarded here, and the lint reports one that is not.
    fn wrapped(&self) -> Option<Arc<dyn NodeLifecycle>> {
        None
    }

    async fn readiness(&self, node: &Address, deadline: Duration) -> Result<Option<Readiness>, PortError> {
        self.kwbase.readiness(node, deadline).await
    }

    async fn inspect(&self, host: &HostName) -> Result<HostFacts, PortError> {
        let Some(deploy) = self.hosts.get(host) else { return self.kwbase.inspect(host).await };
        let kwbase = self.kwbase.require_host(host)?;

        // Also inspect what the script needs, in the same command.
        let extra = look::inspection_script(deploy, kwbase);
        let (mut facts, extra_items) = self.machines.inspect_with_script(host, Some(extra)).await?;
        let script = match extra_items {
            Fact::Known(items) => {
                let found = look::parse_installation(items.iter().map(String::as_str));
                // The probe ran outside the container, so these come from the image and the compose file.
                if let Some(found) = &found
                    && !kwbase.exec_prefix.is_empty()
                {
                    facts.build = found.image_release();
                    facts.start_flags = Some(found.compose_flags());
                }
                let script_facts = found.map(|found| found.facts(deploy, kwbase));
                Fact::from_option(script_facts, "the inspection of the installation was cut off")
            }
            Fact::Unknown(why) => Fact::Unknown(why),
        };

        // `deploy.sh join` makes the certificates, and starts the node by its service.
        Ok(HostFacts { archive_only: true, script: Some(script), by_service: true, ..facts })
    }

    async fn start(&self, node: &StartNode) -> Result<StartOutcome, PortError> {
        let Some(deploy) = self.hosts.get(&node.host) else { return self.kwbase.start(node).await };
        let kwbase = self.kwbase.require_host(&node.host)?;
        let seeds = usable_seeds(kwbase, &node.join)?;
        let installation = self.inspect_installation(deploy, kwbase).await?;
        let mode = installation.check_can_join(deploy, kwbase, &node.mode)?;

        let argv = join_argv(deploy, kwbase, &mode, seeds, node.deadline)?;
        let file = output_file(deploy, ScriptCommand::Join);
        let dir = deploy.install_dir.trim_end_matches('/');

        tracing::debug!(host = %deploy.name, dir, "deploy.sh join");
        match self.spawn_detached(kwbase, argv, &file, node.deadline).await? {
            Spawned::Running(pid) => Ok(StartOutcome::StillStarting(pid)),
            // On success the script removes its own output file, in case the caller is gone.
            Spawned::Ended(end) if end.success() => Ok(StartOutcome::Started),
            Spawned::Ended(end) => {
                let text = self.take_output(kwbase, &file).await?;
                Ok(StartOutcome::Failed(explain_failed_join(end, &text)))
            }
        }
    }

    fn owned(&self) -> BTreeSet<HostName> {
        NodeLifecycle::owned(&self.kwbase)
    }

    async fn resolve(
        &self,
        host: &HostName,
        names: &BTreeSet<String>,
    ) -> Result<BTreeMap<String, Vec<IpAddr>>, PortError> {
        self.kwbase.resolve(host, names).await
    }

    async fn reach(
        &self,
        host: &HostName,
        to: &[Address],
        deadline: Duration,
    ) -> Result<Vec<Fact<PortState>>, PortError> {
        self.kwbase.reach(host, to, deadline).await
    }

    async fn plan_install(
        &self,
        host: &HostName,
        model: &HostName,
    ) -> Result<installation::Installation, PortError> {
        self.machines.plan_install(host, model).await
    }

    async fn install(&self, job: &InstallHost) -> Result<String, PortError> {
        self.machines.install(job).await
    }

    async fn enable(&self, host: &HostName, deadline: Duration) -> Result<(), PortError> {
        self.machines.enable(host, deadline).await
    }

    async fn log_end(&self, host: &HostName) -> Result<Vec<String>, PortError> {
        self.machines.log_end(host).await
    }

    async fn clear_data(&self, job: &ClearData) -> Result<String, PortError> {
        let Some(deploy) = self.hosts.get(&job.host) else { return self.kwbase.clear_data(job).await };
        let kwbase = self.kwbase.require_host(&job.host)?;

        // A node in a container names its store by another path, so the clearing script might not recognise
        // it.
        if !kwbase.exec_prefix.is_empty() && self.inspect_installation(deploy, kwbase).await?.is_running() {
            let message = format!("KWDB runs on host {}, and may be a member; nothing was cleared", job.host);
            return Err(PortError::new(PortErrorKind::Config, message));
        }
        self.machines.clear_data(job).await
    }

    async fn write_start_mode(
        &self,
        host: &HostName,
        mode: &StartMode,
        deadline: Duration,
    ) -> Result<(), PortError> {
        let adapter = if self.hosts.contains_key(host) { &self.machines } else { &self.kwbase };
        adapter.write_start_mode(host, mode, deadline).await
    }

    async fn drain(&self, node: &StopNode) -> Result<(), PortError> {
        self.kwbase.drain(node).await
    }

    async fn stop(&self, node: &StopNode) -> Result<(), PortError> {
        self.kwbase.stop(node).await?;
        self.tidy_after_decommission(node.host.iter().filter_map(|h| self.hosts.get(h))).await;
        Ok(())
    }

    async fn check_stop(&self, node: &StopNode) -> Result<(), PortError> {
        self.kwbase.check_stop(node).await
    }

    async fn work_under_way(&self, begun: &BegunWork) -> Result<Option<String>, PortError> {
        if let BegunWork::Start(host) = begun
            && let Some(deploy) = self.hosts.get(host)
            && let Some(found) = self.find_running_join(deploy).await?
        {
            return Ok(Some(found));
        }
        self.machines.work_under_way(begun).await
    }

    fn looks_on(&self, host: &HostName) -> bool {
        self.kwbase.looks_on(host)
    }

    async fn process(&self, node: &StopNode) -> Result<ProcessState, PortError> {
        self.machines.process(node).await
    }
}

/// Explains why a join failed, in one or more lines.
fn explain_failed_join(end: CommandEnd, text: &str) -> String {
    let join = JoinOutput::parse(text);

    let mut lines = Vec::new();
    if let Some(code) = join.exit_code {
        lines.push(join.explain_exit(code));
        lines.extend(join.failures.iter().map(|what| with_last_output(what, &join.after_exit)));
    } else {
        lines.push(join.explain_early_end(end));
    }

    if !join.log.is_empty() {
        lines.push(last_lines(&join.log.join("\n"), 12));
    }
    lines.join("\n")
}

/// The parsed output of `join.sh`.
#[derive(Default)]
struct JoinOutput<'a> {
    /// The exit code of `deploy.sh`. `None` if `join.sh` did not get that far.
    exit_code: Option<i32>,
    node_died: bool,
    /// The steps of `join.sh` that failed.
    failures: Vec<&'a str>,
    /// The end of the node's log.
    log: Vec<&'a str>,
    /// The output of `deploy.sh` and of the commands before it.
    before_exit: Vec<&'a str>,
    /// The output of the commands that restore the files.
    after_exit: Vec<&'a str>,
}

impl<'a> JoinOutput<'a> {
    fn parse(text: &'a str) -> Self {
        let mut join = Self::default();
        for line in text.lines() {
            match reply::line(line) {
                Some(("exit", code)) if join.exit_code.is_none() => join.exit_code = code.trim().parse().ok(),
                Some(("died", _)) => join.node_died = true,
                Some(("failed", what)) => join.failures.push(what),
                Some(("log", text)) => join.log.push(text),
                Some(_) => {}
                None if join.exit_code.is_none() => join.before_exit.push(line),
                None => join.after_exit.push(line),
            }
        }
        join
    }

    /// Explains a failed join in which `deploy.sh` exited with `code`.
    fn explain_exit(&self, code: i32) -> String {
        match output::judge(ScriptCommand::Join, CommandEnd::Exit(code), &self.before_exit.join("\n")) {
            // The node died, so the script's own result is misleading: it was killed, or it checked too
            // early.
            Err(DeployError::NoMarker { .. } | DeployError::NotJoinedYet(_) | DeployError::Start(_))
            | Ok(_)
                if self.node_died =>
            {
                "the unit was started and its process ended; see the logs of the node".to_owned()
            }
            Ok(words) => format!("the script reported '{words}', and the node does not answer"),
            Err(e) => e.to_string(),
        }
    }

    /// Explains why `join.sh` ended without an exit code of `deploy.sh`.
    fn explain_early_end(&self, end: CommandEnd) -> String {
        if !self.failures.is_empty() {
            let what = with_last_output(&self.failures.join("; "), &self.before_exit);
            return format!("deploy.sh join was not run, because {what}; fix that and try again");
        }

        let last = last_output(&self.before_exit);
        if last.is_empty() {
            return format!(
                "deploy.sh join ended early ({end}) and printed nothing; check whether the host restarted or \
                 was out of memory, and try again"
            );
        }
        format!("deploy.sh join ended early ({end}); its last output was: {last}")
    }
}

/// Returns the last lines that are not blank, joined into one.
fn last_output(lines: &[&str]) -> String {
    last_lines(&lines.join("\n"), 3).replace('\n', "; ")
}

fn with_last_output(what: &str, lines: &[&str]) -> String {
    let reason = last_output(lines);
    if reason.is_empty() { what.to_owned() } else { format!("{what}: {reason}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXIT_1: CommandEnd = CommandEnd::Exit(1);

    #[test]
    fn a_failed_join_distinguishes_a_dead_node_from_an_error_of_the_script() {
        let ended = "the unit was started and its process ended";
        let red =
            |text: &str| format!("{:90}\r\u{1b}[31m [ERROR] 2026-11-27 12:57:07 {text} \u{1b}[0m\n", "");
        let killed = "Terminated\nkwdb-scale exit 143\nkwdb-scale died\nkwdb-scale log no such flag\n";
        let early = red("Join to cluster failed. For more information, check kwbase's log.");
        for text in [killed, &format!("{early}kwdb-scale exit 1\nkwdb-scale died\n")] {
            let words = explain_failed_join(EXIT_1, text);
            assert!(words.contains(ended) && !words.contains("the node runs"), "{words}");
        }
        // Failures before the unit was started.
        let unlogged = "/opt/k/utils/kaiwudb_log.sh: line 77: /opt/k/log/2026-11-27: Permission denied\n";
        for (text, told) in [
            (unlogged, "could not write to its log /opt/k/log/2026-11-27"),
            (&red("Join failed: tar: x"), "the certificates could not be made: tar: x"),
            ("bash: no such thing\n", "bash: no such thing"),
        ] {
            let words = explain_failed_join(EXIT_1, &format!("{text}kwdb-scale exit 1\n"));
            assert!(words.contains(told) && !words.contains(ended), "{words}");
        }
        // The script's loop was killed before the script itself, which then reports a failed start.
        let first = format!("{}kwdb-scale exit 1\nkwdb-scale died\n", red("Start KaiwuDB failed."));
        assert!(explain_failed_join(EXIT_1, &first).contains(ended));
    }

    #[test]
    fn a_join_that_did_not_run_to_its_end_reports_why() {
        const KILLED: CommandEnd = CommandEnd::Signal(9);
        for (end, text, told) in [
            (
                CommandEnd::Exit(96),
                "cp: no space left\nkwdb-scale failed x could not be kept aside\n",
                "was not run, because x could not be kept aside: cp: no space left; fix that",
            ),
            (KILLED, "", "ended early (signal 9) and printed nothing; check whether the host restarted"),
            (
                KILLED,
                "sh: fork: no memory\n",
                "ended early (signal 9); its last output was: sh: fork: no memory",
            ),
            // A failed restore is reported with its own reason.
            (
                EXIT_1,
                "tar: x\nkwdb-scale exit 2\ncp: read-only\nkwdb-scale failed the unit could not be put back\n",
                "\nthe unit could not be put back: cp: read-only",
            ),
        ] {
            let words = explain_failed_join(end, text);
            assert!(words.contains(told), "{told}: {words}");
        }
    }

    /// Runs `join.sh` in a temporary tree without systemd. `deploy` is the body of a fake `deploy.sh`.
    fn run_join(deploy: &str, change: impl FnOnce(&std::path::Path)) -> String {
        use std::fs;
        let dir = tempfile::tempdir().unwrap();
        let at = |path: &str| dir.path().join(path);
        for path in ["bin", "etc/systemd/system", "etc/kaiwudb/info", "etc/kaiwudb/certs"] {
            fs::create_dir_all(at(path)).unwrap();
        }
        for path in ["etc/systemd/system/kaiwudb.service", "etc/kaiwudb/info/MODE"] {
            fs::write(at(path), "bare\n").unwrap();
        }
        let sudo = "shift; exec \"$@\"";
        for (path, text) in
            [("bin/sudo", sudo), ("bin/systemctl", ""), ("bin/journalctl", ""), ("deploy.sh", deploy)]
        {
            crate::testing::programs::write_program(&at(path), &format!("#!/bin/sh\n{text}\n")).unwrap();
        }
        change(dir.path());
        let home = dir.path().to_str().unwrap();
        let output = at("out").to_str().unwrap().to_owned();
        let arguments = [home, "10.0.0.1:26257", "", home, home, "", "", &output, "60", "false"];
        let argv = script_argv(JOIN_SCRIPT, arguments.map(str::to_owned));
        let path = format!("{home}/bin:{}", std::env::var("PATH").unwrap());
        let file = fs::File::create(&output).unwrap();
        let mut command = std::process::Command::new(&argv[0]);
        command.args(&argv[1..]).env("PATH", path).env("LC_ALL", "C");
        let ended = command.stdout(file.try_clone().unwrap()).stderr(file).status().unwrap();
        explain_failed_join(CommandEnd::Exit(ended.code().unwrap()), &fs::read_to_string(output).unwrap())
    }

    #[test]
    fn the_join_script_reports_why_it_failed() {
        // The last line has no line break, as after a prompt on a terminal.
        let words = run_join("printf 'out of luck'; exit 3", |_| {});
        assert!(words.contains("out of luck") && words.contains("exit code 3"), "{words}");
        let words = run_join("", |dir| std::fs::remove_file(dir.join("etc/kaiwudb/info/MODE")).unwrap());
        assert!(words.contains("was not run, because") && words.contains("No such file"), "{words}");
        let words = run_join("", |dir| {
            std::fs::create_dir(dir.join("etc/kaiwudb/before-join")).unwrap();
            std::fs::write(dir.join("etc/kaiwudb/before-join/complete"), "").unwrap();
        });
        assert!(words.contains("what an earlier join kept in") && words.contains("No such file"), "{words}");
    }
}

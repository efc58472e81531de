//! [`Kwbase`], which implements [`DecommissionControl`] and [`NodeLifecycle`] with a [`HostTransport`] and
//! the configuration of the hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::join_all;
use jiff::Timestamp;

use super::authority::Authority;
use super::cluster_name::ClusterName;
use super::sudo::{self, SudoAnswers, TrySudo};
use super::{clear, inspect, running, search, start_mode};
use crate::fact::Fact;
use crate::host_facts::installation::{InstallAction, InstallHost, Installation};
use crate::host_facts::logout::Logout;
use crate::hosts::command::{
    CommandError, CommandLine, HostError, KwbaseHost, StatusOptions, Wait, error, output, parse,
};
use crate::hosts::install::{self, Installer, Remote};
use crate::hosts::owner;
use crate::hosts::probe::read::{self, RoundTrip};
use crate::hosts::probe::{ExtraScript, MayRoot, Question};
use crate::hosts::site::{Ask, ExpectedCluster, SiteTransport};
use crate::ports::{
    BegunMark, BegunWork, ClearData, Clock, Command, CommandOutput, DecommissionControl, DecommissionStatus,
    FactSource, Gateway, HostFacts, HostTransport, NodeLifecycle, PortError, PortErrorKind, PortState,
    ProcessState, StartNode, StartOutcome, StopNode,
};
use crate::start_command::Arguments;
use crate::start_command::ListenFlags;
use crate::topology::{Address, HostName, NodeId, StartMode};

/// Time limit of a read-only command.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit of one attempt to connect.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Scaling with the kwbase command line, run through a [`HostTransport`].
///
/// A cluster command runs on the host of its gateway. If that host is unknown or not configured here, it runs
/// on the control host.
#[derive(Debug)]
pub struct Kwbase<H: HostTransport + ?Sized> {
    pub(super) transport: Arc<SiteTransport<H>>,
    pub(super) hosts: BTreeMap<HostName, KwbaseHost>,
    control: Option<HostName>,
    clock: Option<Arc<dyn Clock>>,
    pub(super) authority: Option<Authority>,
    cluster_name: ClusterName,
    /// The result of the last inspection of each host, which an operation makes just before a start.
    pub(super) logouts: Arc<Mutex<BTreeMap<HostName, Logout>>>,
    /// The installation of each host that was last compared with its model. That is too slow for every part
    /// of a copy.
    verified: Arc<Mutex<BTreeMap<HostName, Installation>>>,
    pub(super) sudo: SudoAnswers,
}

impl<H: HostTransport + ?Sized> Clone for Kwbase<H> {
    fn clone(&self) -> Self {
        Self {
            transport: self.transport.clone(),
            hosts: self.hosts.clone(),
            control: self.control.clone(),
            clock: self.clock.clone(),
            authority: self.authority.clone(),
            cluster_name: self.cluster_name.clone(),
            logouts: self.logouts.clone(),
            verified: self.verified.clone(),
            sudo: self.sudo.clone(),
        }
    }
}

impl<H: HostTransport + ?Sized> Kwbase<H> {
    /// Creates the adapter. Fails if a host is [invalid](KwbaseHost::validate), or if two hosts have the same
    /// name.
    pub fn new(transport: Arc<H>, hosts: impl IntoIterator<Item = KwbaseHost>) -> Result<Self, HostError> {
        let mut map = BTreeMap::new();
        for host in hosts {
            host.validate()?;
            if let Some(twice) = map.insert(host.name.clone(), host) {
                return Err(HostError::twice(twice.name));
            }
        }

        Ok(Self {
            transport: Arc::new(SiteTransport::new(transport)),
            hosts: map,
            control: None,
            clock: None,
            authority: None,
            cluster_name: ClusterName::default(),
            logouts: Arc::default(),
            verified: Arc::default(),
            sudo: SudoAnswers::default(),
        })
    }

    /// Sets the host on which commands run if the gateway's host is unknown or not configured.
    pub fn with_control_host(mut self, host: HostName) -> Result<Self, HostError> {
        if !self.hosts.contains_key(&host) {
            return Err(HostError {
                host,
                field: "control host".to_owned(),
                reason: "is not among the hosts".to_owned(),
                cure: "configure it like the others".to_owned(),
            });
        }

        self.control = Some(host);
        Ok(self)
    }

    /// Sets the operator's clock, with which the hosts' clocks are compared. Without it, their offsets are
    /// unknown.
    #[must_use]
    pub fn with_clock(mut self, clock: Arc<dyn Clock>) -> Self {
        self.clock = Some(clock);
        self
    }

    /// Names the hosts whose transport becomes root with sudo.
    #[must_use]
    pub fn with_sudo_on(mut self, hosts: impl IntoIterator<Item = HostName>) -> Self {
        self.sudo.enabled_on = hosts.into_iter().collect();
        self
    }

    /// Sets when reading a host tries sudo. [`TrySudo::Always`] makes
    /// [`Machine::sudo`](crate::host_facts::Machine::sudo) known.
    #[must_use]
    pub fn trying_sudo(mut self, when: TrySudo) -> Self {
        self.sudo.when = when;
        self
    }

    /// Sets the source from which the members' `--cluster-name` is read. Without one, commands have the name
    /// only if it is in the `extra_flags` of the host on which they run.
    #[must_use]
    pub fn with_facts(mut self, facts: Arc<dyn FactSource>) -> Self {
        self.cluster_name.facts = Some(facts);
        self
    }

    /// Sets the CA that issues certificates for joining hosts. Without one, the hosts must have their
    /// certificates already.
    #[must_use]
    pub fn with_authority(mut self, authority: Authority) -> Self {
        self.authority = Some(authority);
        self
    }

    /// Returns an adapter that asks a host which cluster answers it, in each inspection and before each action.
    /// If that is not the expected one, the action fails with [`Config`](PortErrorKind::Config). A host that
    /// cannot ask is trusted. A recommission may be urgent, so it uses this adapter's last answer if it has one.
    #[must_use]
    pub fn in_cluster(&self, expected: ExpectedCluster) -> Self {
        self.through(Arc::new(self.transport.in_cluster(expected, self.hosts.clone())))
    }

    pub(crate) fn for_action(&self, ask: Ask) -> Self {
        self.through(Arc::new(self.transport.for_action(ask)))
    }

    pub(crate) fn through(&self, transport: Arc<SiteTransport<H>>) -> Self {
        Self { transport, ..self.clone() }
    }

    /// Returns the configuration of a host.
    pub fn host(&self, name: &HostName) -> Option<&KwbaseHost> {
        self.hosts.get(name)
    }

    pub(crate) fn transport(&self) -> &Arc<SiteTransport<H>> {
        &self.transport
    }

    pub(crate) fn replace_host(&mut self, host: KwbaseHost) {
        self.hosts.insert(host.name.clone(), host);
    }

    pub(crate) fn host_at(&self, address: &Address) -> Option<&KwbaseHost> {
        self.hosts.values().find(|h| h.is_own(address))
    }

    /// Returns all rows of `node status --decommission` through a gateway.
    pub(crate) async fn status_rows(
        &self,
        via: &Gateway,
        deadline: Duration,
    ) -> Result<Vec<parse::StatusRow>, PortError> {
        let host = self.command_host(via)?;
        let options = StatusOptions { decommission: true, ..StatusOptions::default() };
        let output = self.run(host, &host.node_status(&via.sql_address, options)?, deadline).await?;
        Ok(parse::node_status(&output.stdout)?)
    }

    pub(crate) fn require_host(&self, name: &HostName) -> Result<&KwbaseHost, PortError> {
        self.hosts.get(name).ok_or_else(|| {
            let message = format!("host {name} has no configuration for running kwbase; add one");
            PortError::new(PortErrorKind::Config, message)
        })
    }

    /// Returns the installer that makes `host` a copy of the member on `model`. `deadline` limits each
    /// command.
    fn installer(
        &self,
        host: &HostName,
        model: &HostName,
        deadline: Duration,
    ) -> Result<Installer<'_, SiteTransport<H>>, PortError> {
        let transport = &*self.transport;
        Ok(Installer {
            host: Remote { transport, host: self.require_host(host)?, deadline },
            model: Remote { transport, host: self.require_host(model)?, deadline },
        })
    }

    /// Returns the host on which to run a kwbase command that contacts the gateway `via`: the gateway's own
    /// host if it is configured, or else the `control` host.
    pub(crate) fn command_host(&self, via: &Gateway) -> Result<&KwbaseHost, PortError> {
        let host = via.host.iter().chain(&self.control).find_map(|h| self.hosts.get(h));
        host.ok_or_else(|| {
            let message =
                format!("no host with kwbase is known for {via}; configure its host, or name a control host");
            PortError::new(PortErrorKind::Config, message)
        })
    }

    /// Runs a command on `host`, and logs kwbase's warnings. A failed command becomes an error, whose kind
    /// depends on what it has printed.
    pub(super) async fn run(
        &self,
        host: &KwbaseHost,
        line: &CommandLine,
        deadline: Duration,
    ) -> Result<CommandOutput, PortError> {
        tracing::debug!(host = %host.name, command = line.name(), "run");
        let output = self.transport.run(&host.name, &line.command(deadline)).await?;

        let diagnostics = output::diagnostics(&output.stderr);
        for warning in &diagnostics.warnings {
            tracing::info!(host = %host.name, command = line.name(), %warning, "kwbase warns");
        }
        for text in &diagnostics.log {
            tracing::debug!(host = %host.name, command = line.name(), %text, "kwbase logs");
        }

        if !output.end.success() {
            return Err(error::classify(&host.name, line.name(), &output));
        }
        Ok(output)
    }

    /// Runs `node decommission` or `node recommission`, and returns the last table that it printed. Fails if
    /// that lacks one of `nodes`.
    async fn run_marking_command(
        &self,
        host: &KwbaseHost,
        line: &CommandLine,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Vec<DecommissionStatus>, PortError> {
        let output = self.run(host, line, deadline).await?;
        let statuses = parse::decommission(&output.stdout)?.last().to_vec();

        for node in nodes {
            if !statuses.iter().any(|status| status.node == *node) {
                let message = format!("kwbase {} on {} answered without {node}", line.name(), host.name);
                return Err(PortError::new(PortErrorKind::Malformed, message));
            }
        }
        Ok(statuses)
    }

    pub(super) async fn add_cluster_name(
        &self,
        host: &KwbaseHost,
        via: &Gateway,
        line: CommandLine,
    ) -> CommandLine {
        line.in_cluster(self.cluster_name.get(host, via).await.as_deref())
    }

    async fn probe_open_addresses(&self, host: &HostName, flags: &ListenFlags) -> Fact<Vec<Address>> {
        let mut open = Vec::new();
        let mut unclear = None;
        for address in flags.probe_addresses() {
            match self.transport.probe(host, &address, CONNECT_TIMEOUT).await {
                Ok(PortState::Open) => open.push(address),
                Ok(PortState::Closed) => {}
                Ok(PortState::NoAnswer) => unclear = Some(format!("no answer from {address}")),
                Err(e) => unclear = Some(e.chain()),
            }
        }

        match unclear {
            // One address in use is enough to know that the host is not free.
            Some(why) if open.is_empty() => Fact::Unknown(why),
            _ => Fact::Known(open),
        }
    }

    /// Searches a host for processes whose command line has one word of each of `groups`. For example,
    /// `[["node"], ["drain", "decommission"]]` matches `kwbase node drain`. If there are any, returns a
    /// message with their process ids, which calls the command `what`.
    pub(crate) async fn find_running_command(
        &self,
        host: &KwbaseHost,
        what: &str,
        groups: &search::WordGroups,
    ) -> Result<Option<String>, PortError> {
        self.find_running_command_if(host, what, groups, |_| true).await
    }

    /// Searches a host for processes whose command line has one word of each of `groups`, and passes
    /// `accept`. If there are any, returns a text with `what` and their ids.
    async fn find_running_command_if(
        &self,
        host: &KwbaseHost,
        what: &str,
        groups: &search::WordGroups,
        accept: impl Fn(&[&str]) -> bool,
    ) -> Result<Option<String>, PortError> {
        let output =
            self.transport.run(&host.name, &search::command(host, groups).command(READ_TIMEOUT)).await?;
        let pids = search::read_pids(host, &output, accept)?;
        if pids.is_empty() {
            return Ok(None);
        }

        let list: Vec<String> = pids.iter().map(u32::to_string).collect();
        let process = if pids.len() == 1 { "process" } else { "processes" };
        Ok(Some(format!("{what} on host {} ({process} {})", host.name, list.join(", "))))
    }

    /// Calls `find_running_command` on each host that runs the commands for a gateway in `via`. Returns the
    /// first match. Without a match, fails if a host could not be searched.
    async fn find_running_command_via(
        &self,
        via: &[Gateway],
        what: &str,
        groups: &search::WordGroups,
    ) -> Result<Option<String>, PortError> {
        let mut command_hosts: BTreeMap<&HostName, &KwbaseHost> = BTreeMap::new();
        // No command can have run through a gateway that has no known host.
        for host in via.iter().filter_map(|gateway| self.command_host(gateway).ok()) {
            command_hosts.insert(&host.name, host);
        }

        // If there is nowhere to search, fail with the error of the first gateway.
        if command_hosts.is_empty()
            && let Some(gateway) = via.first()
        {
            self.command_host(gateway)?;
        }

        let searches = command_hosts.into_values().map(|host| self.find_running_command(host, what, groups));
        first_found(join_all(searches).await)
    }

    /// Runs one of our scripts on the machine itself, without its `exec_prefix`.
    ///
    /// The host's variables apply to the script itself. A command that runs through `exec_prefix`, such as
    /// `docker exec`, gets them as arguments.
    pub(crate) async fn run_script(
        &self,
        host: &KwbaseHost,
        argv: Vec<String>,
        deadline: Duration,
    ) -> Result<CommandOutput, PortError> {
        self.run_script_with_env(host, argv, host.env.clone(), deadline).await
    }

    pub(super) async fn run_script_with_env(
        &self,
        host: &KwbaseHost,
        argv: Vec<String>,
        env: BTreeMap<String, String>,
        deadline: Duration,
    ) -> Result<CommandOutput, PortError> {
        let mut command = Command::new(argv).deadline(deadline);
        command.env = env;

        let output = self.transport.run(&host.name, &command).await?;
        if output.end.success() {
            return Ok(output);
        }
        Err(error::classify(&host.name, "script", &output))
    }

    /// Like [`inspect`](NodeLifecycle::inspect), but also runs an extra script in the same command, and
    /// returns its items.
    pub(crate) async fn inspect_with_script(
        &self,
        name: &HostName,
        also: Option<ExtraScript>,
    ) -> Result<(HostFacts, Fact<Vec<String>>), PortError> {
        let host = self.require_host(name)?;
        let mut found = self.probe(host, also).await?;

        // For a unit that an operation has installed but not started, find what would make its first start
        // fail.
        if found.setup.is_unstarted
            && let Some(Some(unit)) = found.machine.unit.known()
            && !unit.is_up()
            && let Some(user) = unit.user.as_deref()
        {
            let remote = Remote { transport: &*self.transport, host, deadline: READ_TIMEOUT };
            let in_container = found.setup.mapping.is_some();
            found.setup.obstacles =
                install::before_start(&remote, user, &found.command.words, in_container).await;
        }

        // A later start must know whether a logout would kill the node on this host.
        self.logouts.lock().unwrap_or_else(PoisonError::into_inner).insert(name.clone(), found.setup.logout);

        let extra_items = found.also.clone();
        let mut facts = inspect::facts(host, found);

        // Without /proc/net/tcp, find the open ports by connecting to them. Skip that for a node in a
        // container (`exec_prefix`): the connection could reach Docker's proxy instead of the node.
        if facts.listening.known().is_none()
            && host.exec_prefix.is_empty()
            && let Some(flags) = &facts.setup.listen_flags
        {
            facts.listening = self.probe_open_addresses(name, flags).await;
        }
        Ok((facts, extra_items))
    }

    /// Runs the probe, the shell script that collects the facts of a host, together with the script `also`.
    /// Fails if the host cannot be reached. If only the script fails, every fact in the report is unknown.
    pub(super) async fn probe(
        &self,
        host: &KwbaseHost,
        also: Option<ExtraScript>,
    ) -> Result<read::Report, PortError> {
        // The extra script is for `deploy.sh`, which does nothing without root.
        let when_needed = self.sudo.when_needed(&host.name);
        let at_first = if also.is_some() { when_needed } else { self.sudo.at_first(&host.name) };

        let mut question = inspect::question(host, self.ca_key_path_on(&host.name), also, at_first);
        question.cluster = self.transport.question_for_inspection(&host.name);
        let mut report = self.probe_once(host, &question).await?;
        let site = report.setup.site.clone();
        if question.cluster.is_some() {
            self.transport.note_answer(&host.name, site.cluster());
        }

        if at_first != when_needed && sudo::lacks_root(host, &report) {
            report =
                self.probe_once(host, &Question { may_root: when_needed, cluster: None, ..question }).await?;
            report.setup.site = site;
        }
        Ok(report)
    }

    async fn probe_once(&self, host: &KwbaseHost, question: &Question) -> Result<read::Report, PortError> {
        let now = || self.clock.as_ref().map(|clock| clock.now());
        if self.clock.is_some() {
            // Connect first, so that the handshake and the login do not inflate the round trip that measures
            // the clock offset.
            self.transport.connect(&host.name).await?;
        }

        let sent = now();
        let output = match self.run(host, &inspect::command(host, question), READ_TIMEOUT).await {
            Ok(output) => output,
            // The host is reachable, and only the probe failed.
            Err(e) if matches!(e.kind(), PortErrorKind::CommandFailed | PortErrorKind::NotFound) => {
                return Ok(read::all_unknown(question, &e.chain()));
            }
            Err(e) => return Err(e),
        };
        if output.truncated {
            return Ok(read::all_unknown(question, "the answer of the host was too long"));
        }

        let trip = sent.zip(now()).map(|(sent, answered)| RoundTrip { sent, answered });
        let report = read::read(question, &output.stdout, &output.stderr, trip);
        if question.may_root == MayRoot::Ask {
            self.sudo.remember(&host.name, &report.machine.sudo);
        }
        Ok(report)
    }

    fn ca_key_path_on(&self, host: &HostName) -> Option<&str> {
        let (key_host, path) = self.authority.as_ref()?.issuer.key_file()?;
        (key_host == host).then_some(path)
    }

    /// Asks the unit or container of a host for its process. Changes nothing.
    pub(super) async fn owner_process(&self, host: &KwbaseHost) -> Result<owner::OwnerProcess, PortError> {
        let argv = owner::inspect_argv(host);
        let output = self.run_script(host, argv, READ_TIMEOUT).await?;
        owner::read_process(&host.name, &host.owner, &output.stdout)
    }

    /// Finds a start that is still running on a host, or the node that it has started.
    async fn find_running_start(&self, host: &KwbaseHost) -> Result<Option<String>, PortError> {
        let Some(start_script) = search::for_owner_start(host) else {
            // Without a unit or container, the start command is the node itself.
            let uses_own_store = |words: &[&str]| host.has_store_of(&Arguments::parse(words));
            let what = "the node that was started";
            return self.find_running_command_if(host, what, &search::for_start(), uses_own_store).await;
        };

        let KwbaseHost { name, owner, .. } = host;
        let what = format!("the start of {owner}");
        if let Some(found) = self.find_running_command(host, &what, &start_script).await? {
            return Ok(Some(found));
        }

        let process = self.owner_process(host).await?;
        if process.restarts {
            return Ok(Some(format!("{owner} on host {name}, which systemd keeps restarting,")));
        }
        // A unit or container that does not run has the pid 0.
        match process.pid {
            None | Some(0) => Ok(None),
            Some(pid) => Ok(Some(format!("the node of {owner} on host {name} (process {pid})"))),
        }
    }

    /// Finds a drain or stop of a node that is still running, through a gateway or through the node's owner.
    async fn find_running_stop(&self, node: &StopNode, via: &[Gateway]) -> Result<Option<String>, PortError> {
        let what = format!("the drain or stop of {}", node.node);
        let by_gateway = self.find_running_command_via(via, &what, &search::for_stop(&node.address)).await;
        let Some(host) = self.host_with_owner(node) else { return by_gateway };

        let by_owner = self.find_running_command(host, &what, &search::for_owner_stop(&node.address)).await;
        first_found(vec![by_gateway, by_owner])
    }
}

impl From<CommandError> for PortError {
    fn from(e: CommandError) -> Self {
        Self::new(PortErrorKind::Config, e.to_string())
    }
}

pub(crate) fn first_found(
    searches: Vec<Result<Option<String>, PortError>>,
) -> Result<Option<String>, PortError> {
    let mut result = Ok(None);
    for search in searches {
        match search {
            Ok(Some(what)) => return Ok(Some(what)),
            Ok(None) => {}
            Err(e) => result = Err(e),
        }
    }
    result
}

#[async_trait]
impl<H: HostTransport + ?Sized> DecommissionControl for Kwbase<H> {
    async fn mark(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Vec<DecommissionStatus>, PortError> {
        let host = self.command_host(via)?;
        let line = host.node_decommission(&via.address, nodes, Wait::None)?;
        let line = self.add_cluster_name(host, via, line).await;
        self.for_action(Ask::Again).run_marking_command(host, &line, nodes, deadline).await
    }

    async fn recommission(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Vec<DecommissionStatus>, PortError> {
        let host = self.command_host(via)?;
        let line = host.node_recommission(&via.address, nodes)?;
        let line = self.add_cluster_name(host, via, line).await;
        self.for_action(Ask::UnlessAnswered).run_marking_command(host, &line, nodes, deadline).await
    }

    // kwbase cannot read the decommission status without marking the node, so `status` keeps its default,
    // `Ok(None)`.

    async fn mark_under_way(&self, begun: &BegunMark) -> Result<Option<String>, PortError> {
        let what = format!(
            "kwbase node decommission or recommission of {}",
            crate::topology::format_node_ids(&begun.nodes)
        );
        self.find_running_command_via(&begun.via, &what, &search::for_mark(begun)).await
    }
}

#[async_trait]
impl<H: HostTransport + ?Sized> NodeLifecycle for Kwbase<H> {
    async fn inspect(&self, name: &HostName) -> Result<HostFacts, PortError> {
        let (facts, _) = self.inspect_with_script(name, None).await?;
        Ok(facts)
    }

    /// Returns the hosts whose node is stopped through a unit, a container or a signal, and not with `kwbase
    /// quit`.
    fn owned(&self) -> BTreeSet<HostName> {
        self.hosts.values().filter(|h| !h.owner.is_quit()).map(|h| h.name.clone()).collect()
    }

    async fn resolve(
        &self,
        host: &HostName,
        names: &BTreeSet<String>,
    ) -> Result<BTreeMap<String, Vec<IpAddr>>, PortError> {
        self.resolve_names(host, names).await
    }

    async fn reach(
        &self,
        name: &HostName,
        to: &[Address],
        deadline: Duration,
    ) -> Result<Vec<Fact<PortState>>, PortError> {
        let host = self.require_host(name)?;
        let attempts = to.iter().map(|address| self.transport.probe(&host.name, address, deadline));
        let states = join_all(attempts).await;
        Ok(states
            .into_iter()
            .map(|state| state.map_or_else(|e| Fact::Unknown(e.chain()), Fact::Known))
            .collect())
    }

    async fn start(&self, node: &StartNode) -> Result<StartOutcome, PortError> {
        self.for_action(Ask::Again).start_node(node).await
    }

    async fn plan_install(&self, host: &HostName, model: &HostName) -> Result<Installation, PortError> {
        self.installer(host, model, READ_TIMEOUT)?.plan().await
    }

    /// Performs one action of an installation. Before the first, checks that the plan still matches the
    /// model, the member that is copied. That is too slow to repeat, so `verified` remembers it.
    async fn install(&self, job: &InstallHost) -> Result<String, PortError> {
        let action = self.for_action(Ask::Again);
        let installer = action.installer(&job.host, &job.installation.model, job.deadline)?;
        let verified = || self.verified.lock().unwrap_or_else(PoisonError::into_inner);

        // Removing an installation uses the list of files on the new host, so it must work even if the model
        // host is down.
        if job.action != InstallAction::Remove && verified().get(&job.host) != Some(&job.installation) {
            installer.verify(job).await?;
            verified().insert(job.host.clone(), job.installation.clone());
        }

        installer.perform(job).await
    }

    async fn enable(&self, host: &HostName, deadline: Duration) -> Result<(), PortError> {
        let host = self.require_host(host)?;
        let output = self
            .for_action(Ask::Again)
            .run_script(host, owner::action_argv(host, "enable"), deadline)
            .await?;
        owner::read_process(&host.name, &host.owner, &output.stdout).map(drop)
    }

    async fn log_end(&self, host: &HostName) -> Result<Vec<String>, PortError> {
        self.read_log(self.require_host(host)?).await
    }

    async fn was_asked_to_stop(&self, node: &Address, started_at: Timestamp) -> Result<bool, PortError> {
        let Some(host) = self.host_at(node) else { return Ok(false) };
        self.has_logged_signal(host, started_at).await
    }

    async fn clear_data(&self, job: &ClearData) -> Result<String, PortError> {
        let host = self.require_host(&job.host)?;
        let line = clear::command(host, &job.directories)
            .map_err(|e| PortError::new(PortErrorKind::Config, e.to_string()))?;

        tracing::debug!(host = %host.name, directories = ?job.directories, "clear old data");
        let output =
            self.transport.for_action(Ask::Again).run(&host.name, &line.command(job.deadline)).await?;
        clear::read_summary(host, &output)
    }

    async fn write_start_mode(
        &self,
        host: &HostName,
        mode: &StartMode,
        deadline: Duration,
    ) -> Result<(), PortError> {
        let host = self.require_host(host)?;
        self.for_action(Ask::Again).run(host, &start_mode::command(host, mode), deadline).await.map(drop)
    }

    async fn drain(&self, node: &StopNode) -> Result<(), PortError> {
        self.for_action(Ask::Again).drain_node(node).await
    }

    async fn stop(&self, node: &StopNode) -> Result<(), PortError> {
        self.for_action(Ask::Again).stop_node(node).await
    }

    async fn check_stop(&self, node: &StopNode) -> Result<(), PortError> {
        self.dry_run_stop(node).await
    }

    async fn work_under_way(&self, begun: &BegunWork) -> Result<Option<String>, PortError> {
        match begun {
            BegunWork::Start(name) => self.find_running_start(self.require_host(name)?).await,
            BegunWork::ClearData(job) => {
                let host = self.require_host(&job.host)?;
                self.find_running_command(host, "the clearing of old data", &search::for_clear(job)).await
            }
            BegunWork::Stop { node, via } => self.find_running_stop(node, via).await,
        }
    }

    fn looks_on(&self, host: &HostName) -> bool {
        self.hosts.contains_key(host)
    }

    /// Returns whether the node's process runs. Asks the node's host, if it is configured, and otherwise
    /// connects to the node's port. That is weaker evidence: another machine may have the address by now, and
    /// a packet filter refuses connections too.
    async fn process(&self, node: &StopNode) -> Result<ProcessState, PortError> {
        if let Some(host) = self.host_of(node) {
            let argv = running::check_argv(host, self.sudo.when_needed(&host.name));
            let is_running =
                match self.for_action(Ask::UnlessAnswered).run_script(host, argv, READ_TIMEOUT).await {
                    Ok(output) => running::read_is_running(host, node, &output.stdout)?,
                    Err(e) if e.kind().is_transient() => return Ok(ProcessState::Unknown),
                    Err(e) => return Err(e),
                };
            match is_running {
                Some(true) => return Ok(ProcessState::Running),
                Some(false) => return Ok(ProcessState::Stopped),
                None => {}
            }
        }

        // Connect from the gateway's host, or else from the node's own, or else from the control host.
        let from = node.via.host.iter().chain(&node.host).chain(&self.control).next();
        let Some(from) = from else { return Ok(ProcessState::Unknown) };
        match self.transport.probe(from, &node.address, CONNECT_TIMEOUT).await {
            Ok(PortState::Open) => Ok(ProcessState::Running),
            Ok(PortState::Closed) => Ok(ProcessState::Stopped),
            Ok(PortState::NoAnswer) => Ok(ProcessState::Unknown),
            Err(e) if e.kind().is_transient() => Ok(ProcessState::Unknown),
            Err(e) => Err(e),
        }
    }
}

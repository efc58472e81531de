//! [`DeployScript`], which uses `deploy.sh` on the hosts that are configured for it, and kwbase for
//! everything else.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use jiff::Timestamp;

use super::host::DeployHost;
use super::look::{self, Installation};
use super::script::{READ_TIMEOUT, SHOW_SCRIPT, script_argv, terminal_argument};
use super::shown::{Shown, parse_shown};
use super::{CERTS_DIR, UNIT, compose};
use crate::fact::Fact;
use crate::host_facts::Owner;
use crate::host_facts::installation::{self, InstallHost};
use crate::hosts::kwbase::{HostError, Kwbase, KwbaseHost, PROGRAM, Security};
use crate::hosts::reply::Reply;
use crate::hosts::site::{Ask, ExpectedCluster};
use crate::ports::{
    BegunWork, ClearData, HostFacts, HostTransport, NodeLifecycle, PortError, PortErrorKind, PortState,
    ProcessState, Readiness, StartNode, StartOutcome, StopNode,
};
use crate::topology::{Address, HostName, StartMode};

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
        let mut hosts_by_name = BTreeMap::new();
        let mut machines = Vec::new();
        for host in hosts {
            host.validate()?;
            let mut configured = unit_owned_configuration(&host, kwbase.host(&host.name))?;

            // An `exec_prefix` means a container. Such a host gets two configurations: one in `machines` for
            // commands outside the container, and one in `kwbase` for commands inside it.
            if !configured.exec_prefix.is_empty() {
                let program = PROGRAM.to_owned();
                machines.push(KwbaseHost { exec_prefix: Vec::new(), program, ..configured.clone() });
                if let Security::Certs { certs_dir } = &mut configured.security {
                    compose::CERTS.clone_into(certs_dir);
                }
            }
            kwbase.replace_host(configured);

            if let Some(twice) = hosts_by_name.insert(host.name.clone(), host) {
                return Err(HostError::twice(twice.name));
            }
        }

        let mut on_machines = kwbase.clone();
        for host in machines {
            on_machines.replace_host(host);
        }
        Ok(Self { kwbase, machines: on_machines, hosts: hosts_by_name })
    }

    /// Returns an adapter that acts only on the hosts of one cluster. See [`Kwbase::in_cluster`].
    #[must_use]
    pub fn in_cluster(&self, expected: ExpectedCluster) -> Self {
        // Only the machine can ask while its container is stopped.
        self.with_machines(self.machines.in_cluster(expected))
    }

    pub(super) fn for_action(&self, ask: Ask) -> Self {
        self.with_machines(self.machines.for_action(ask))
    }

    fn with_machines(&self, machines: Kwbase<H>) -> Self {
        let kwbase = self.kwbase.through(machines.transport().clone());
        Self { kwbase, machines, hosts: self.hosts.clone() }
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

        let host_config = self.kwbase.require_host(host)?;
        let mode = self.inspect_installation(deploy, host_config).await?.check_usable(deploy)?;
        let argv = script_argv(SHOW_SCRIPT, [deploy.install_dir.clone(), terminal_argument(mode.method)]);
        let output = self.kwbase.run_script(host_config, argv, 2 * READ_TIMEOUT).await?;
        Ok(parse_shown(&output.stdout))
    }

    /// Reads what KWDB's installer has set up on a host. Changes nothing.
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

#[deny(clippy::missing_trait_methods)]
#[async_trait]
impl<H: HostTransport + ?Sized> NodeLifecycle for DeployScript<H> {
    /// Returns `None`, because each method forwards its own calls. The lint on this `impl` reports a missing
    /// one.
    fn wrapped(&self) -> Option<Arc<dyn NodeLifecycle>> {
        None
    }

    async fn readiness(&self, node: &Address, deadline: Duration) -> Result<Option<Readiness>, PortError> {
        self.kwbase.readiness(node, deadline).await
    }

    /// Inspects a host. If it uses `deploy.sh`, also inspects that installation, and does both through
    /// `self.machines`, whose commands run outside any container.
    async fn inspect(&self, host: &HostName) -> Result<HostFacts, PortError> {
        let Some(deploy) = self.hosts.get(host) else { return self.kwbase.inspect(host).await };
        let host_config = self.kwbase.require_host(host)?;

        let extra = look::inspection_script(deploy, host_config);
        let (mut facts, extra_items) = self.machines.inspect_with_script(host, Some(extra)).await?;
        let script = match extra_items {
            Fact::Known(items) => {
                let found = look::parse_installation(items.iter().map(String::as_str));
                // An `exec_prefix` means that kwbase is in a container, which the inspection did not enter.
                // So take its release from the image, and its flags from the compose file.
                if let Some(found) = &found
                    && !host_config.exec_prefix.is_empty()
                {
                    facts.build = found.image_release();
                    facts.start_flags = Some(found.compose_flags());
                }
                let script_facts = found.map(|found| found.facts(deploy, host_config));
                Fact::from_option(script_facts, "the inspection of the installation was cut off")
            }
            Fact::Unknown(why) => Fact::Unknown(why),
        };

        // `deploy.sh join` makes the certificates, and starts the node by its service.
        Ok(HostFacts { archive_only: true, script: Some(script), by_service: true, ..facts })
    }

    async fn start(&self, node: &StartNode) -> Result<StartOutcome, PortError> {
        let Some(deploy) = self.hosts.get(&node.host) else { return self.kwbase.start(node).await };
        self.for_action(Ask::Again).join(deploy, node).await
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

    async fn was_asked_to_stop(&self, node: &Address, started_at: Timestamp) -> Result<bool, PortError> {
        self.machines.was_asked_to_stop(node, started_at).await
    }

    /// Clears the old data of a host. A host without `deploy.sh` is left to the kwbase adapter. On a host
    /// with it, KWDB may be installed in a container, but the stores are configured by their paths on the
    /// machine. So `self.machines` clears them, whose commands run outside the container.
    async fn clear_data(&self, job: &ClearData) -> Result<String, PortError> {
        let Some(deploy) = self.hosts.get(&job.host) else { return self.kwbase.clear_data(job).await };
        let host_config = self.kwbase.require_host(&job.host)?;

        // An `exec_prefix` means a container. A node in there names its store by another path, so the
        // clearing script might not notice that the store is in use.
        if !host_config.exec_prefix.is_empty()
            && self.inspect_installation(deploy, host_config).await?.is_running()
        {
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
        // The stores of a `deploy.sh` host are configured by their paths on the machine, outside any
        // container.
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

    /// Describes a command of an interrupted action that still runs on its host, if there is one. On a
    /// `deploy.sh` host, a node's start may still be running as `deploy.sh join`.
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

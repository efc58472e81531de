//! Runs the commands of each host: on this machine, over SSH, or through a custom transport.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kwdb_scale_core::ports::{
    Command, CommandOutput, Detached, HostTransport, PortError, PortErrorKind, PortState, Spawned,
};
use kwdb_scale_core::topology::{Address, HostName};
use kwdb_scale_local::LocalTransport;

use super::supplied::Supplied;
use crate::spec::{Reach, Resolved};

/// Routes each command to the transport that is configured for its host.
#[derive(Clone, Debug)]
pub(crate) struct Hosts {
    local: LocalTransport,
    #[cfg(feature = "ssh")]
    ssh: ssh::SshHosts,
    custom: Option<Arc<dyn HostTransport>>,
    reach: BTreeMap<HostName, Reach>,
}

impl Hosts {
    /// Reads the `ssh_config` entries of the SSH hosts. Does not connect. If one host's entry is unusable,
    /// only the calls to that host fail.
    ///
    /// # Errors
    /// Fails if `ssh -G` cannot be run or rejects its configuration, or if a host needs a transport that is
    /// not available.
    pub(crate) async fn build(resolved: &Resolved, supplied: &Supplied) -> Result<Self, PortError> {
        let custom = supplied.transport.clone();
        if custom.is_none()
            && let Some(name) = hosts_reached_by(resolved, |reach| *reach == Reach::Custom).next()
        {
            let what = "transport = \"custom\" is for programs that bring a transport of their own by \
                        ClusterBuilder::transport; elsewhere write \"ssh\" or \"local\"";
            return Err(host_config_error(name, what));
        }
        #[cfg(not(feature = "ssh"))]
        if let Some(name) = hosts_reached_by(resolved, needs_ssh_crate).next() {
            let what = "it has transport = \"ssh\" or sudo, and this program was built without SSH; build kwdb-scale \
                        with its feature ssh";
            return Err(host_config_error(name, what));
        }

        Ok(Self {
            local: LocalTransport::new(hosts_reached_by(resolved, Reach::is_local).cloned()),
            #[cfg(feature = "ssh")]
            ssh: ssh::SshHosts::look_up(resolved, supplied).await?,
            custom,
            reach: resolved.reach.clone(),
        })
    }

    /// Returns the transport that runs the host's commands. The SSH crate also serves local hosts that use
    /// sudo.
    fn transport_for(&self, host: &HostName) -> Result<&dyn HostTransport, PortError> {
        match (self.reach.get(host), &self.custom) {
            #[cfg(feature = "ssh")]
            (Some(reach), _) if needs_ssh_crate(reach) => self.ssh.transport_for(host),
            (Some(Reach::Custom), Some(custom)) => Ok(custom.as_ref()),
            (Some(_), _) => Ok(&self.local),
            (None, _) => Err(PortError::new(
                PortErrorKind::Config,
                format!("host '{host}' is not one of the [[host]] tables"),
            )),
        }
    }

    /// Like `transport_for`, for calls that run no command, and so need no sudo.
    fn network_of(&self, host: &HostName) -> Result<&dyn HostTransport, PortError> {
        if self.reach.get(host).is_some_and(Reach::is_local) {
            Ok(&self.local)
        } else {
            self.transport_for(host)
        }
    }
}

/// The SSH crate also implements sudo on this machine.
fn needs_ssh_crate(reach: &Reach) -> bool {
    matches!(reach, Reach::Ssh { .. }) || reach.sudo().is_some()
}

fn hosts_reached_by(resolved: &Resolved, is_wanted: fn(&Reach) -> bool) -> impl Iterator<Item = &HostName> {
    resolved.reach.iter().filter(move |(_, reach)| is_wanted(reach)).map(|(name, _)| name)
}

fn host_config_error(name: &HostName, what: &str) -> PortError {
    PortError::new(PortErrorKind::Config, format!("[[host]] host {name}: {what}"))
}

#[async_trait]
impl HostTransport for Hosts {
    async fn connect(&self, host: &HostName) -> Result<(), PortError> {
        self.network_of(host)?.connect(host).await
    }

    async fn run(&self, host: &HostName, command: &Command) -> Result<CommandOutput, PortError> {
        self.transport_for(host)?.run(host, command).await
    }

    async fn spawn(&self, host: &HostName, detached: &Detached) -> Result<Spawned, PortError> {
        self.transport_for(host)?.spawn(host, detached).await
    }

    async fn put(&self, host: &HostName, path: &str, content: &[u8], mode: u32) -> Result<(), PortError> {
        self.transport_for(host)?.put(host, path, content, mode).await
    }

    async fn get(&self, host: &HostName, path: &str, max: usize) -> Result<Vec<u8>, PortError> {
        self.transport_for(host)?.get(host, path, max).await
    }

    async fn probe(
        &self,
        host: &HostName,
        address: &Address,
        deadline: Duration,
    ) -> Result<PortState, PortError> {
        self.network_of(host)?.probe(host, address, deadline).await
    }

    /// Waits until no command runs on any transport, even if one of them fails. Returns the first error.
    async fn wait_idle(&self) -> Result<(), PortError> {
        let mut idle = self.local.wait_idle().await;
        #[cfg(feature = "ssh")]
        {
            idle = idle.and(self.ssh.transport.wait_idle().await);
        }
        if let Some(custom) = &self.custom {
            idle = idle.and(custom.wait_idle().await);
        }
        idle
    }
}

#[cfg(feature = "ssh")]
mod ssh {
    use std::collections::BTreeMap;

    use futures_util::stream::{self, StreamExt as _};
    use kwdb_scale_core::ports::{HostTransport, PortError, PortErrorKind};
    use kwdb_scale_core::secret::Secret;
    use kwdb_scale_core::topology::HostName;
    use kwdb_scale_ssh::{Privilege, SshConfig, SshFault, SshHost, SshTransport};

    use super::{Supplied, needs_ssh_crate};
    use crate::spec::{Reach, Resolved, SshSpec};

    const CONCURRENT_LOOKUPS: usize = 8;

    /// The hosts that are reached over SSH, and local ones with sudo.
    #[derive(Clone, Debug)]
    pub(super) struct SshHosts {
        pub(super) transport: SshTransport,
        /// The hosts whose `ssh_config` entry is unusable, each with its error.
        unusable: BTreeMap<HostName, (PortErrorKind, String)>,
    }

    impl SshHosts {
        /// Looks every SSH host up in the `ssh_config`. The error of a single host is kept in `unusable`, so
        /// that the others still work.
        pub(super) async fn look_up(resolved: &Resolved, supplied: &Supplied) -> Result<Self, PortError> {
            let config = &choose_config(&resolved.ssh, supplied);
            let password = supplied.sudo_password.as_ref().or(resolved.sudo_password.as_ref());

            let mut lookups = Vec::new();
            for (name, reach) in resolved.reach.iter().filter(|(_, reach)| needs_ssh_crate(reach)) {
                let privilege = privilege_for(reach.sudo(), password);
                lookups.push(async move { (name, look_up_host(config, name, reach, privilege).await) });
            }
            // Each lookup spawns `ssh -G`, so limit how many run at once.
            let found: Vec<_> = stream::iter(lookups).buffered(CONCURRENT_LOOKUPS).collect().await;

            let mut usable = Vec::new();
            let mut unusable = BTreeMap::new();
            for (name, found) in found {
                match found {
                    Ok(host) => usable.push((name.clone(), host)),
                    // A fault of the `ssh_config` as a whole concerns every host.
                    Err(e) if SshFault::of(&e) == Some(SshFault::SshConfig) => return Err(e),
                    Err(e) => {
                        unusable.insert(name.clone(), (e.kind(), e.chain()));
                    }
                }
            }
            Ok(Self { transport: SshTransport::new(usable)?, unusable })
        }

        pub(super) fn transport_for(&self, host: &HostName) -> Result<&dyn HostTransport, PortError> {
            match self.unusable.get(host) {
                Some((kind, why)) => Err(PortError::new(*kind, why)),
                None => Ok(&self.transport),
            }
        }
    }

    /// Returns the SSH configuration that the caller has supplied, or else the file that `[ssh]` names, or
    /// else the user's. Adds the user, port and key of `[ssh]`.
    fn choose_config(spec: &SshSpec, supplied: &Supplied) -> SshConfig {
        let mut config = match (&supplied.ssh, &spec.config) {
            (Some(config), _) => config.clone(),
            (None, Some(file)) => SshConfig::in_file(file),
            (None, None) => SshConfig::of_user(),
        };
        if let Some(user) = &spec.user {
            config = config.user(user);
        }
        if let Some(port) = spec.port {
            config = config.port(port);
        }
        if let Some(key) = &spec.key {
            config = config.key(key);
        }
        config
    }

    /// Returns the privilege that commands run with. `sudo` is `None` without sudo, `Some(None)` for root,
    /// and otherwise names the user.
    fn privilege_for(sudo: Option<&Option<String>>, password: Option<&Secret>) -> Privilege {
        match (sudo, password) {
            (None, _) => Privilege::AsIs,
            (Some(user), None) => Privilege::Sudo { user: user.clone() },
            (Some(user), Some(password)) => {
                Privilege::SudoPassword { user: user.clone(), password: password.clone() }
            }
        }
    }

    /// Looks a host up in the `ssh_config`, and checks that the transport supports its settings.
    async fn look_up_host(
        config: &SshConfig,
        name: &HostName,
        reach: &Reach,
        privilege: Privilege,
    ) -> Result<SshHost, PortError> {
        let host = match reach {
            Reach::Ssh { destination, .. } => config.host(destination).await?,
            // A local host comes here only if it uses sudo, which the SSH crate implements.
            _ => SshHost::this_machine(),
        };
        let host = host.privilege(privilege);
        // This transport is built only to validate the host.
        SshTransport::new([(name.clone(), host.clone())])?;
        Ok(host)
    }
}

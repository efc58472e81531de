//! `[[host]]` and `[defaults]`: access to a host, and its `kwbase` settings.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use kwdb_scale_core::deploy::{self, DeployHost};
use kwdb_scale_core::kwbase::{KwbaseHost, PROGRAM, Security, StoreSpec};
use kwdb_scale_core::owner::Owner;
use kwdb_scale_core::topology::{Address, HostName, Locality};
use serde::{Deserialize, Serialize};

use super::Reach;
use super::paths::local_directory;

/// The transport that runs commands on a host.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Transport {
    /// Run commands on this machine.
    #[default]
    Local,
    /// Run commands over SSH.
    Ssh,
    /// Use the transport passed to [`ClusterBuilder::transport`](crate::ClusterBuilder::transport). None is
    /// needed if [`ClusterBuilder::ports`](crate::ClusterBuilder::ports) replaces the ports that use hosts.
    Custom,
}

/// The user that runs commands on a host.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(untagged)]
pub enum Sudo {
    /// `true` runs commands as root through sudo. `false` runs them as the login user.
    Root(bool),
    /// Runs commands as this user through sudo.
    User(String),
}

/// The tool that starts, decommissions and stops a host's nodes.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub enum Method {
    /// The `kwbase` command line.
    #[default]
    #[serde(rename = "kwbase")]
    Kwbase,
    /// KWDB's installation script.
    #[serde(rename = "deploy.sh")]
    DeploySh,
}

/// The mechanism that starts and stops the process of a host's node.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum OwnerKind {
    /// `kwbase start` and `kwbase quit`.
    #[default]
    Quit,
    /// `kwbase start`, and a signal to stop the process.
    Pid,
    /// A systemd unit.
    Systemd,
    /// A container.
    Container,
}

/// The configuration of a host: access to it, and its `kwbase` settings. Every field except `name` has a
/// default.
#[derive(Clone, Default, Deserialize, PartialEq, Serialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct HostSpec {
    /// A name of your choice, used in plans and messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<HostName>,
    /// Transport that runs the host's commands. Defaults to running them on this machine.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transport: Option<Transport>,
    /// Destination as passed to `ssh`: `host`, `user@host` or an alias from the `ssh_config`. Defaults to the
    /// host's name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ssh: Option<String>,
    /// User that runs commands. A local host ignores the value in `[defaults]`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sudo: Option<Sudo>,
    /// The path of `kwbase`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub program: Option<String>,
    /// Prefix for every command, such as `["docker", "exec", "-i", "NAME"]`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub exec_prefix: Vec<String>,
    /// `--certs-dir` on the host.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certs_dir: Option<PathBuf>,
    /// `--store`, one flag each.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stores: Option<Vec<StoreSpec>>,
    /// `--listen-addr`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub listen_addr: Option<Address>,
    /// `--advertise-addr`. Defaults to `listen_addr`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub advertise_addr: Option<Address>,
    /// `--sql-addr`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sql_addr: Option<Address>,
    /// `--advertise-sql-addr`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub advertise_sql_addr: Option<Address>,
    /// `--http-addr`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub http_addr: Option<Address>,
    /// `--brpc-addr`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub brpc_addr: Option<Address>,
    /// `--locality`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub locality: Option<Locality>,
    /// `--attrs`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub attrs: Vec<String>,
    /// `--cache`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cache: Option<String>,
    /// `--max-sql-memory`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_sql_memory: Option<String>,
    /// `--max-offset`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_offset: Option<String>,
    /// `--ts-store`, one flag each.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ts_store: Vec<String>,
    /// `--use-raft-store`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub use_raft_store: Option<bool>,
    /// `--pid-file`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pid_file: Option<String>,
    /// Additional flags for `kwbase start`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub extra_flags: Vec<String>,
    /// Environment variables for `kwbase`, merged with those in `[defaults]`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    /// `--background`. Defaults to `true`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub background: Option<bool>,
    /// File on the host that receives the output of `kwbase start`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub output_file: Option<String>,
    /// Tool that starts, decommissions and stops nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub method: Option<Method>,
    /// Directory that contains `deploy.sh`. This field and the next four apply only to [`Method::DeploySh`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub install_dir: Option<String>,
    /// Directory in which `deploy.sh` expects `kaiwudb_certs.tar.gz`, with the CA's key, when the host joins.
    /// Defaults to `install_dir`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca_dir: Option<String>,
    /// If `true`, the CA's key stays on hosts that have joined.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_ca_key: Option<bool>,
    /// If `true`, the node is configured to join all members instead of one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub all_seeds: Option<bool>,
    /// Root directory under which KWDB is installed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub root: Option<String>,
    /// Mechanism that starts and stops the node's process.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<OwnerKind>,
    /// The unit's name, for [`OwnerKind::Systemd`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unit: Option<String>,
    /// The container engine, for [`OwnerKind::Container`]. Defaults to `docker`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub engine: Option<String>,
    /// The container's name, for [`OwnerKind::Container`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub container: Option<String>,
}

/// Omits the values of environment variables, which may be secret.
impl std::fmt::Debug for HostSpec {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HostSpec")
            .field("name", &self.name)
            .field("transport", &self.transport)
            .field("ssh", &self.ssh)
            .field("stores", &self.stores)
            .field("listen_addr", &self.listen_addr)
            .field("advertise_addr", &self.advertise_addr)
            .field("owner", &self.owner)
            .field("env", &kwdb_scale_core::secret::redacted(&self.env))
            .finish_non_exhaustive()
    }
}

fn own_or_default<T: Clone + Default + PartialEq>(own: &T, default: &T) -> T {
    if *own == T::default() { default.clone() } else { own.clone() }
}

impl HostSpec {
    /// Creates a host on this machine. `address` is the RPC address that the node listens on and advertises.
    pub fn local(name: impl Into<HostName>, address: impl Into<Address>) -> Self {
        Self { name: Some(name.into()), listen_addr: Some(address.into()), ..Self::default() }
    }

    /// Creates a host that is reached over SSH. `destination` is the destination as passed to `ssh`.
    pub fn over_ssh(
        name: impl Into<HostName>,
        address: impl Into<Address>,
        destination: impl Into<String>,
    ) -> Self {
        Self { transport: Some(Transport::Ssh), ssh: Some(destination.into()), ..Self::local(name, address) }
    }

    /// Creates a host that is reached through a custom transport. See
    /// [`ClusterBuilder::transport`](crate::ClusterBuilder::transport).
    pub fn custom(name: impl Into<HostName>, address: impl Into<Address>) -> Self {
        Self { transport: Some(Transport::Custom), ..Self::local(name, address) }
    }

    /// Returns `defaults` without those that apply only to another transport, method or owner than the
    /// host's.
    fn applicable_defaults(&self, defaults: &Self) -> Self {
        let mut defaults = defaults.clone();

        if self.transport.or(defaults.transport) != Some(Transport::Ssh) {
            defaults.ssh = None;
            defaults.sudo = None;
        }

        if self.method.or(defaults.method) == Some(Method::DeploySh) {
            defaults.owner = None;
        } else {
            defaults.install_dir = None;
            defaults.ca_dir = None;
            defaults.root = None;
            defaults.keep_ca_key = None;
            defaults.all_seeds = None;
        }

        let owner = self.owner.or(defaults.owner);
        if owner != Some(OwnerKind::Systemd) {
            defaults.unit = None;
        }
        if owner != Some(OwnerKind::Container) {
            defaults.engine = None;
            defaults.container = None;
        }
        defaults
    }

    pub(super) fn with_defaults(&self, defaults: &Self) -> Self {
        let defaults = self.applicable_defaults(defaults);
        let mut env = defaults.env.clone();
        env.extend(self.env.clone());

        Self {
            name: self.name.clone(),
            transport: own_or_default(&self.transport, &defaults.transport),
            ssh: own_or_default(&self.ssh, &defaults.ssh),
            sudo: own_or_default(&self.sudo, &defaults.sudo),
            program: own_or_default(&self.program, &defaults.program),
            exec_prefix: own_or_default(&self.exec_prefix, &defaults.exec_prefix),
            certs_dir: own_or_default(&self.certs_dir, &defaults.certs_dir),
            stores: own_or_default(&self.stores, &defaults.stores),
            listen_addr: own_or_default(&self.listen_addr, &defaults.listen_addr),
            advertise_addr: own_or_default(&self.advertise_addr, &defaults.advertise_addr),
            sql_addr: own_or_default(&self.sql_addr, &defaults.sql_addr),
            advertise_sql_addr: own_or_default(&self.advertise_sql_addr, &defaults.advertise_sql_addr),
            http_addr: own_or_default(&self.http_addr, &defaults.http_addr),
            brpc_addr: own_or_default(&self.brpc_addr, &defaults.brpc_addr),
            locality: own_or_default(&self.locality, &defaults.locality),
            attrs: own_or_default(&self.attrs, &defaults.attrs),
            cache: own_or_default(&self.cache, &defaults.cache),
            max_sql_memory: own_or_default(&self.max_sql_memory, &defaults.max_sql_memory),
            max_offset: own_or_default(&self.max_offset, &defaults.max_offset),
            ts_store: own_or_default(&self.ts_store, &defaults.ts_store),
            use_raft_store: own_or_default(&self.use_raft_store, &defaults.use_raft_store),
            pid_file: own_or_default(&self.pid_file, &defaults.pid_file),
            extra_flags: own_or_default(&self.extra_flags, &defaults.extra_flags),
            env,
            background: own_or_default(&self.background, &defaults.background),
            output_file: own_or_default(&self.output_file, &defaults.output_file),
            method: own_or_default(&self.method, &defaults.method),
            install_dir: own_or_default(&self.install_dir, &defaults.install_dir),
            ca_dir: own_or_default(&self.ca_dir, &defaults.ca_dir),
            keep_ca_key: own_or_default(&self.keep_ca_key, &defaults.keep_ca_key),
            all_seeds: own_or_default(&self.all_seeds, &defaults.all_seeds),
            root: own_or_default(&self.root, &defaults.root),
            owner: own_or_default(&self.owner, &defaults.owner),
            unit: own_or_default(&self.unit, &defaults.unit),
            engine: own_or_default(&self.engine, &defaults.engine),
            container: own_or_default(&self.container, &defaults.container),
        }
    }

    /// Returns the host's own `kwbase` settings, without the cluster's certificate directory.
    pub(crate) fn as_kwbase(&self) -> KwbaseHost {
        self.resolve_kwbase(HostName::new(self.display_name()), Path::new("/"), None)
    }

    /// Returns the name for messages. Every host has a name once it is
    /// [validated](super::Resolved::from_spec).
    fn display_name(&self) -> &str {
        self.name.as_ref().map_or("?", HostName::as_str)
    }

    pub(super) fn resolve_reach(&self) -> Result<Reach, String> {
        let transport = self.transport.unwrap_or_default();
        if transport != Transport::Ssh {
            let has_unusable_sudo = transport == Transport::Custom && self.sudo.is_some();
            self.reject_keys_that_need(
                "transport = \"ssh\"",
                &[("ssh", self.ssh.is_some()), ("sudo", has_unusable_sudo)],
            )?;
        }

        // The outer option says whether sudo is used. The inner one is its user, where `None` is root.
        let sudo = match self.sudo.clone() {
            None | Some(Sudo::Root(false)) => None,
            Some(Sudo::Root(true)) => Some(None),
            Some(Sudo::User(user)) => Some(Some(user)),
        };
        Ok(match transport {
            Transport::Local => Reach::Local { sudo },
            Transport::Custom => Reach::Custom,
            Transport::Ssh => Reach::Ssh {
                destination: self.ssh.clone().unwrap_or_else(|| self.display_name().to_owned()),
                sudo,
            },
        })
    }

    fn uses_deploy_script(&self) -> bool {
        self.method == Some(Method::DeploySh)
    }

    /// Fails if any of `keys` is set, because they need a `setting` that the host lacks. Each key comes with
    /// whether it is set.
    fn reject_keys_that_need(&self, setting: &str, keys: &[(&str, bool)]) -> Result<(), String> {
        let Some((key, _)) = keys.iter().find(|(_, is_set)| *is_set) else { return Ok(()) };
        let name = self.display_name();
        Err(format!("[[host]] host {name}: {key} is for hosts with {setting}; add that, or leave it out"))
    }

    /// Validates and returns the `deploy.sh` settings. Returns `None` if the host uses another method.
    pub(super) fn resolve_deploy(&self) -> Result<Option<DeployHost>, String> {
        let name = self.display_name();
        if !self.uses_deploy_script() {
            let script_keys = [
                ("install_dir", self.install_dir.is_some()),
                ("ca_dir", self.ca_dir.is_some()),
                ("keep_ca_key", self.keep_ca_key.is_some()),
                ("all_seeds", self.all_seeds.is_some()),
                ("root", self.root.is_some()),
            ];
            self.reject_keys_that_need("method = \"deploy.sh\"", &script_keys)?;
            return Ok(None);
        }

        let Some(install_dir) = &self.install_dir else {
            return Err(format!(
                "[[host]] host {name}: method = \"deploy.sh\" without install_dir; name the directory \
                 that holds deploy.sh"
            ));
        };
        if self.owner.is_some() || self.unit.is_some() || self.engine.is_some() || self.container.is_some() {
            return Err(format!(
                "[[host]] host {name}: with method = \"deploy.sh\" the owner is always unit {}; leave \
                 owner, unit, engine and container out",
                deploy::UNIT
            ));
        }

        let host = DeployHost {
            ca_dir: self.ca_dir.clone(),
            keep_ca_key: self.keep_ca_key.unwrap_or(false),
            all_seeds: self.all_seeds.unwrap_or(false),
            root: self.root.clone().unwrap_or_default(),
            ..DeployHost::new(name, install_dir.clone())
        };
        host.validate().map_err(|e| format!("[[host]] {e}"))?;
        Ok(Some(host))
    }

    pub(super) fn resolve_owner(&self) -> Result<Owner, String> {
        if self.uses_deploy_script() {
            return Ok(Owner::Systemd { unit: deploy::UNIT.to_owned() });
        }

        let owner = self.owner.unwrap_or_default();
        if owner != OwnerKind::Systemd {
            self.reject_keys_that_need("owner = \"systemd\"", &[("unit", self.unit.is_some())])?;
        }
        if owner != OwnerKind::Container {
            let keys = [("engine", self.engine.is_some()), ("container", self.container.is_some())];
            self.reject_keys_that_need("owner = \"container\"", &keys)?;
        }

        Ok(match owner {
            OwnerKind::Quit => Owner::Quit,
            OwnerKind::Pid => Owner::Pid,
            OwnerKind::Systemd => {
                Owner::Systemd { unit: self.unit.clone().unwrap_or_else(|| deploy::UNIT.to_owned()) }
            }
            OwnerKind::Container => self.container_owner()?,
        })
    }

    fn container_owner(&self) -> Result<Owner, String> {
        let Some(container) = self.container.clone() else {
            let name = self.display_name();
            return Err(format!(
                "[[host]] host {name}: owner = \"container\" without container; write the container's name"
            ));
        };
        let engine = self.engine.clone().unwrap_or_else(|| "docker".to_owned());
        Ok(Owner::Container { engine, name: container })
    }

    fn security(&self, base: &Path, cluster_certs: Option<&Path>) -> Security {
        let certs_dir = match (self.certs_dir.as_deref(), cluster_certs) {
            // An absolute path may be one of another machine.
            (Some(dir), _) if dir.is_absolute() => dir.display().to_string(),
            (Some(dir), _) => local_directory(&base.join(dir)).display().to_string(),
            // `deploy.sh` always uses its own fixed certificate directory.
            (None, Some(_)) if self.uses_deploy_script() => {
                format!("{}{}", self.root.as_deref().unwrap_or_default(), deploy::CERTS_DIR)
            }
            (None, Some(dir)) => dir.display().to_string(),
            (None, None) => return Security::Insecure,
        };
        Security::Certs { certs_dir }
    }

    /// Returns the host's `kwbase` settings. Relative paths are resolved against `base`. `certs` is the
    /// cluster's certificate directory, which is the default for the host's.
    pub(super) fn resolve_kwbase(&self, name: HostName, base: &Path, certs: Option<&Path>) -> KwbaseHost {
        let spec = self.clone();
        let mut host = KwbaseHost::new(name, self.security(base, certs));

        host.program = spec.program.unwrap_or_else(|| PROGRAM.to_owned());
        host.exec_prefix = spec.exec_prefix;
        if let Some(stores) = spec.stores {
            host.stores = stores;
        }

        host.listen_addr = spec.listen_addr;
        host.advertise_addr = spec.advertise_addr;
        host.sql_addr = spec.sql_addr;
        host.advertise_sql_addr = spec.advertise_sql_addr;
        host.http_addr = spec.http_addr;
        host.brpc_addr = spec.brpc_addr;

        host.locality = spec.locality;
        host.attrs = spec.attrs;
        host.cache = spec.cache;
        host.max_sql_memory = spec.max_sql_memory;
        host.max_offset = spec.max_offset;
        host.ts_store = spec.ts_store;
        host.use_raft_store = spec.use_raft_store.unwrap_or(false);

        host.pid_file = spec.pid_file;
        host.extra_flags = spec.extra_flags;
        host.env = spec.env;
        host.background = spec.background.unwrap_or(true);
        host.output_file = spec.output_file;
        host
    }
}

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

/// The user that runs commands on an SSH host.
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

/// The configuration of a host: access to it, and its `kwbase` settings. Every field except `name` has a default.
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
    /// Destination as passed to `ssh`: `host`, `user@host` or an alias from the `ssh_config`. Defaults to the host's name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ssh: Option<String>,
    /// User that runs commands over SSH.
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
    /// Directory in which `deploy.sh` expects `kaiwudb_certs.tar.gz`, with the CA's key, when the host joins. Defaults to `install_dir`.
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

/// Returns the host's own value if it is set, and otherwise the default.
fn either<T: Clone + Default + PartialEq>(own: &T, default: &T) -> T {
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

    /// Creates a host that is reached through a custom transport. See [`ClusterBuilder::transport`](crate::ClusterBuilder::transport).
    pub fn custom(name: impl Into<HostName>, address: impl Into<Address>) -> Self {
        Self { transport: Some(Transport::Custom), ..Self::local(name, address) }
    }

    /// Fills the unset fields from `defaults`. Skips defaults that apply only to another transport, method or
    /// owner than the host's.
    pub(super) fn with_defaults(&self, defaults: &Self) -> Self {
        let mut env = defaults.env.clone();
        env.extend(self.env.clone());
        let transport = either(&self.transport, &defaults.transport);
        let method = either(&self.method, &defaults.method);
        let mut defaults = defaults.clone();
        if transport != Some(Transport::Ssh) {
            (defaults.ssh, defaults.sudo) = (None, None);
        }
        if method == Some(Method::DeploySh) {
            defaults.owner = None;
        } else {
            (defaults.install_dir, defaults.ca_dir, defaults.root) = (None, None, None);
            (defaults.keep_ca_key, defaults.all_seeds) = (None, None);
        }
        let owner = either(&self.owner, &defaults.owner);
        if owner != Some(OwnerKind::Systemd) {
            defaults.unit = None;
        }
        if owner != Some(OwnerKind::Container) {
            (defaults.engine, defaults.container) = (None, None);
        }
        Self {
            name: self.name.clone(),
            transport,
            ssh: either(&self.ssh, &defaults.ssh),
            sudo: either(&self.sudo, &defaults.sudo),
            program: either(&self.program, &defaults.program),
            exec_prefix: either(&self.exec_prefix, &defaults.exec_prefix),
            certs_dir: either(&self.certs_dir, &defaults.certs_dir),
            stores: either(&self.stores, &defaults.stores),
            listen_addr: either(&self.listen_addr, &defaults.listen_addr),
            advertise_addr: either(&self.advertise_addr, &defaults.advertise_addr),
            sql_addr: either(&self.sql_addr, &defaults.sql_addr),
            advertise_sql_addr: either(&self.advertise_sql_addr, &defaults.advertise_sql_addr),
            http_addr: either(&self.http_addr, &defaults.http_addr),
            brpc_addr: either(&self.brpc_addr, &defaults.brpc_addr),
            locality: either(&self.locality, &defaults.locality),
            attrs: either(&self.attrs, &defaults.attrs),
            cache: either(&self.cache, &defaults.cache),
            max_sql_memory: either(&self.max_sql_memory, &defaults.max_sql_memory),
            max_offset: either(&self.max_offset, &defaults.max_offset),
            ts_store: either(&self.ts_store, &defaults.ts_store),
            use_raft_store: either(&self.use_raft_store, &defaults.use_raft_store),
            pid_file: either(&self.pid_file, &defaults.pid_file),
            extra_flags: either(&self.extra_flags, &defaults.extra_flags),
            env,
            background: either(&self.background, &defaults.background),
            output_file: either(&self.output_file, &defaults.output_file),
            method,
            install_dir: either(&self.install_dir, &defaults.install_dir),
            ca_dir: either(&self.ca_dir, &defaults.ca_dir),
            keep_ca_key: either(&self.keep_ca_key, &defaults.keep_ca_key),
            all_seeds: either(&self.all_seeds, &defaults.all_seeds),
            root: either(&self.root, &defaults.root),
            owner,
            unit: either(&self.unit, &defaults.unit),
            engine: either(&self.engine, &defaults.engine),
            container: either(&self.container, &defaults.container),
        }
    }

    /// Returns the host's own `kwbase` settings, without the cluster's certificate directory.
    pub(crate) fn as_kwbase(&self) -> KwbaseHost {
        self.kwbase(HostName::new(self.shown()), Path::new("/"), None)
    }

    /// Returns the name for messages. Every host has a name once it is [validated](super::Resolved::of).
    fn shown(&self) -> &str {
        self.name.as_ref().map_or("?", HostName::as_str)
    }

    pub(super) fn reach(&self) -> Result<Reach, String> {
        let transport = self.transport.unwrap_or_default();
        if transport != Transport::Ssh && (self.ssh.is_some() || self.sudo.is_some()) {
            return Err(format!(
                "[[host]] host {}: ssh and sudo are for hosts with transport = \"ssh\"; add that, or leave them out",
                self.shown()
            ));
        }
        Ok(match transport {
            Transport::Local => Reach::Local,
            Transport::Custom => Reach::Custom,
            Transport::Ssh => Reach::Ssh {
                destination: self.ssh.clone().unwrap_or_else(|| self.shown().to_owned()),
                sudo: match self.sudo.clone() {
                    None | Some(Sudo::Root(false)) => None,
                    Some(Sudo::Root(true)) => Some(None),
                    Some(Sudo::User(user)) => Some(Some(user)),
                },
            },
        })
    }

    fn is_scripted(&self) -> bool {
        self.method == Some(Method::DeploySh)
    }

    /// Validates and returns the `deploy.sh` settings. Returns `None` if the host uses another method.
    pub(super) fn deploy(&self) -> Result<Option<DeployHost>, String> {
        let name = self.shown();
        if !self.is_scripted() {
            let given = [
                ("install_dir", self.install_dir.is_some()),
                ("ca_dir", self.ca_dir.is_some()),
                ("keep_ca_key", self.keep_ca_key.is_some()),
                ("all_seeds", self.all_seeds.is_some()),
                ("root", self.root.is_some()),
            ];
            return match given.iter().find(|(_, given)| *given) {
                None => Ok(None),
                Some((key, _)) => Err(format!(
                    "[[host]] host {name}: {key} is for hosts with method = \"deploy.sh\"; add that, or leave it out"
                )),
            };
        }
        let Some(install_dir) = &self.install_dir else {
            return Err(format!(
                "[[host]] host {name}: method = \"deploy.sh\" without install_dir; name the directory that holds \
                 deploy.sh"
            ));
        };
        if self.owner.is_some() || self.unit.is_some() || self.engine.is_some() || self.container.is_some() {
            return Err(format!(
                "[[host]] host {name}: with method = \"deploy.sh\" the owner is always unit {}; leave owner, unit, \
                 engine and container out",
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

    /// Validates and returns the mechanism that starts and stops the node's process.
    pub(super) fn owner(&self) -> Result<Owner, String> {
        let name = self.shown();
        let stray = |keys: &[(&str, &Option<String>)], owner: &str| match keys
            .iter()
            .find(|(_, value)| value.is_some())
        {
            None => Ok(()),
            Some((key, _)) => Err(format!(
                "[[host]] host {name}: {key} is for hosts with owner = \"{owner}\"; add that, or leave it out"
            )),
        };
        if self.is_scripted() {
            return Ok(Owner::Systemd { unit: deploy::UNIT.to_owned() });
        }
        let owner = self.owner.unwrap_or_default();
        if owner != OwnerKind::Systemd {
            stray(&[("unit", &self.unit)], "systemd")?;
        }
        if owner != OwnerKind::Container {
            stray(&[("engine", &self.engine), ("container", &self.container)], "container")?;
        }
        Ok(match owner {
            OwnerKind::Quit => Owner::Quit,
            OwnerKind::Pid => Owner::Pid,
            OwnerKind::Systemd => {
                Owner::Systemd { unit: self.unit.clone().unwrap_or_else(|| deploy::UNIT.to_owned()) }
            }
            OwnerKind::Container => Owner::Container {
                engine: self.engine.clone().unwrap_or_else(|| "docker".to_owned()),
                name: self.container.clone().ok_or_else(|| {
                    format!(
                        "[[host]] host {name}: owner = \"container\" without container; write the container's name"
                    )
                })?,
            },
        })
    }

    /// Returns the host's `kwbase` settings. Relative paths are resolved against `base`. `certs` is the
    /// cluster's certificate directory, which is the default for the host's.
    pub(super) fn kwbase(&self, name: HostName, base: &Path, certs: Option<&Path>) -> KwbaseHost {
        let security = match (self.certs_dir.as_deref(), certs) {
            // `deploy.sh` always uses its own fixed certificate directory.
            (None, Some(_)) if self.is_scripted() => Security::Certs {
                certs_dir: format!("{}{}", self.root.as_deref().unwrap_or_default(), deploy::CERTS_DIR),
            },
            // An absolute path may be one of another machine.
            (Some(dir), _) if Path::new(dir).is_absolute() => {
                Security::Certs { certs_dir: Path::new(dir).display().to_string() }
            }
            (Some(dir), _) => {
                Security::Certs { certs_dir: local_directory(&base.join(dir)).display().to_string() }
            }
            (None, Some(dir)) => Security::Certs { certs_dir: dir.display().to_string() },
            (None, None) => Security::Insecure,
        };
        let spec = self.clone();
        let mut host = KwbaseHost::new(name, security);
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

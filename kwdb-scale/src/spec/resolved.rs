//! A validated configuration with all defaults applied.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};

use kwdb_scale_core::deploy::{self, DeployHost};
use kwdb_scale_core::kwbase::{KwbaseHost, Security};
use kwdb_scale_core::policy::Policy;
use kwdb_scale_core::request::Inventory;
use kwdb_scale_core::secret::Secret;
use kwdb_scale_core::secret::withhold_variable;
use kwdb_scale_core::topology::version::Version;
use kwdb_scale_core::topology::{Address, ClusterId, HostName, Locality};
use kwdb_scale_sql::PostgresStore;

use super::certificates::Certificates;
use super::hooks::Commands;
use super::password::password;
use super::paths::{local_directory, path_to_read};
use super::sql::Sql;
use super::{AccessSpec, ClusterSpec, Control, HostSpec, Place, SpecError, SshSpec, ValidationError, policy};

pub(super) const DEFAULT_JOURNAL_DIRECTORY: &str = "kwscale-journal";

#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Reach {
    Local {
        sudo: Option<SudoUser>,
    },
    Ssh {
        destination: String,
        sudo: Option<SudoUser>,
    },
    /// The transport that the caller passed to the builder.
    Custom,
}

/// The user that sudo changes to. `None` is root.
type SudoUser = Option<String>;

impl Reach {
    pub(crate) fn sudo(&self) -> Option<&SudoUser> {
        match self {
            Self::Local { sudo } | Self::Ssh { sudo, .. } => sudo.as_ref(),
            Self::Custom => None,
        }
    }

    pub(crate) fn is_local(&self) -> bool {
        matches!(self, Self::Local { .. })
    }
}

/// A validated [`ClusterSpec`] with all defaults applied.
#[derive(Clone, Debug)]
pub(crate) struct Resolved {
    pub(crate) file: Option<PathBuf>,
    pub(crate) label: String,
    pub(crate) accepted_release: Option<Version>,
    pub(crate) id: Option<ClusterId>,
    pub(crate) seeds: Vec<Address>,
    /// `true` if `seeds` is configured, and `false` if it defaults to the hosts' addresses.
    pub(crate) has_explicit_seeds: bool,
    pub(crate) hosts_with_explicit_owner: Vec<HostName>,
    pub(crate) secure: bool,
    /// Directory with `ca.crt` and client certificates.
    pub(crate) certs: Option<PathBuf>,
    pub(crate) control_host: Option<HostName>,
    pub(crate) control: Control,
    pub(crate) journal: PathBuf,
    pub(crate) sql: Sql,
    pub(crate) policy: Policy,
    pub(crate) hosts: Vec<KwbaseHost>,
    pub(crate) reach: BTreeMap<HostName, Reach>,
    pub(crate) deploy: Vec<DeployHost>,
    /// The table, with its paths resolved.
    #[cfg_attr(not(feature = "ssh"), expect(dead_code))]
    pub(crate) ssh: SshSpec,
    #[cfg_attr(not(feature = "ssh"), expect(dead_code))]
    pub(crate) sudo_password: Option<Secret>,
    pub(crate) certificates: Option<Certificates>,
    pub(crate) hooks: Option<Commands>,
    pub(crate) store: Option<PostgresStore>,
    /// The parts that are valid but probably not meant, each with its cure.
    pub(crate) doubts: Vec<(String, String)>,
}

#[derive(Default)]
struct ResolvedHosts {
    kwbase: Vec<KwbaseHost>,
    reach: BTreeMap<HostName, Reach>,
    deploy: Vec<DeployHost>,
    by_address: HashMap<Address, HostName>,
}

impl Resolved {
    /// Validates a configuration. Relative paths are resolved against `base`. Does not connect.
    pub(crate) fn from_spec(
        spec: &ClusterSpec,
        base: &Path,
        file: Option<&Path>,
    ) -> Result<Self, ValidationError> {
        Self::with_credentials(spec, base, file, false)
    }

    /// Validates the whole configuration, applies its defaults, and resolves relative paths against `base`.
    /// If `has_credentials` is `true`, the caller supplies credentials in memory, so it need not name any.
    pub(crate) fn with_credentials(
        spec: &ClusterSpec,
        base: &Path,
        file: Option<&Path>,
        has_credentials: bool,
    ) -> Result<Self, ValidationError> {
        let access = &spec.cluster;
        let certs =
            certs_directory(access, base, has_credentials).map_err(ValidationError::at(Place::Cluster))?;
        let certs_on_hosts = match (&certs, access.secure) {
            (Some(dir), _) => Some(dir.clone()),
            (None, true) => Some(PathBuf::from(deploy::CERTS_DIR)),
            (None, false) => None,
        };
        let hosts = ResolvedHosts::resolve(spec, base, certs_on_hosts.as_deref())?;
        let seeds = resolve_seeds(access, &hosts).map_err(ValidationError::at(Place::Cluster))?;
        check_control_host(access, &hosts).map_err(ValidationError::at(Place::Cluster))?;

        let ssh = resolve_ssh(&spec.ssh, base).map_err(ValidationError::at(Place::Ssh))?;
        let sudo_password =
            read_sudo_password(&spec.ssh, base, &hosts).map_err(ValidationError::at(Place::Ssh))?;
        let certificates = spec
            .certificates
            .as_ref()
            .map(|certificates| certificates.resolve(base, access.secure))
            .transpose()
            .map_err(ValidationError::at(Place::Certificates))?;
        let sql = spec
            .sql
            .resolve(base, access.secure, has_credentials)
            .map_err(ValidationError::at(Place::Sql))?;
        policy::check(&spec.policy)?;

        let journal =
            journal_directory(access, file.is_some()).map_err(ValidationError::at(Place::Cluster))?;
        let nodes = seeds.iter().cloned().chain(hosts.kwbase.iter().filter_map(KwbaseHost::sql_address));
        let store = spec
            .store
            .as_ref()
            .map(|store| store.resolve(base, nodes))
            .transpose()
            .map_err(ValidationError::at(Place::Store))?;
        withhold_password_variables(spec);
        let hooks = spec.hooks.resolve(base).map_err(ValidationError::at(Place::Hooks))?;

        Ok(Self {
            file: file.map(Path::to_owned),
            accepted_release: access.accept_release,
            label: access.label.as_deref().unwrap_or("cluster").replace(char::is_control, " "),
            id: resolve_id(access).map_err(ValidationError::at(Place::Cluster))?,
            seeds,
            has_explicit_seeds: access.seeds.as_ref().is_some_and(|seeds| !seeds.is_empty()),
            hosts_with_explicit_owner: hosts_with_explicit_owner(spec),
            secure: access.secure,
            certs,
            control_host: access.control_host.clone(),
            control: access.control,
            journal: base.join(journal),
            sql,
            policy: spec.policy.clone(),
            hosts: hosts.kwbase,
            reach: hosts.reach,
            deploy: hosts.deploy,
            ssh,
            sudo_password,
            certificates,
            hooks,
            store,
            doubts: find_doubts(spec, base),
        })
    }

    pub(crate) fn error(&self, what: impl Into<String>) -> SpecError {
        SpecError::new(self.file.as_deref(), what)
    }

    pub(crate) fn name(&self) -> String {
        match &self.file {
            Some(file) => file.display().to_string(),
            None => format!("the configuration of cluster '{}'", self.label),
        }
    }

    /// Returns another host that uses the same certificate directory on the same machine. New certificates
    /// for one would overwrite the other's.
    pub(crate) fn host_sharing_certificates(&self, name: &HostName) -> Option<&HostName> {
        let named = self.hosts.iter().find(|host| host.name == *name)?;
        let location = self.certificate_location(named)?;

        let mut others = self.hosts.iter().filter(|host| host.name != named.name);
        let other = others.find(|host| self.certificate_location(host).as_ref() == Some(&location))?;
        Some(&other.name)
    }

    /// Returns the machine and the directory of a secure host's certificates.
    fn certificate_location<'a>(&self, host: &'a KwbaseHost) -> Option<(String, &'a str)> {
        let Security::Certs { certs_dir } = &host.security else { return None };
        Some((self.machine_of(&host.name), certs_dir.trim_end_matches('/')))
    }

    /// Returns a text that is the same for two hosts if the configuration reaches both in the same way.
    pub(crate) fn machine_of(&self, host: &HostName) -> String {
        match self.reach.get(host) {
            Some(Reach::Ssh { destination, .. }) => format!("ssh {destination}"),
            // A custom transport may connect anywhere, so assume that each of its hosts is a separate
            // machine.
            Some(Reach::Custom) => format!("custom {host}"),
            Some(Reach::Local { .. }) | None => "local".to_owned(),
        }
    }

    pub(crate) fn is_local(&self, host: &HostName) -> bool {
        self.reach.get(host).is_some_and(Reach::is_local)
    }

    pub(crate) fn inventory(&self) -> Inventory {
        let ca_host = self.certificates.as_ref().and_then(|certificates| certificates.ca_host.clone());
        let configured_ca_host = ca_host.filter(|host| self.reach.contains_key(host));

        Inventory {
            hosts: self.hosts.iter().filter_map(KwbaseHost::inventory_entry).collect(),
            control: self.control_host.clone(),
            authority: configured_ca_host,
            // `true` tells the checks that no host has the CA's key. That is certain only for an insecure
            // cluster, which has none. Otherwise they verify it, even if `[certificates]` names the location.
            authority_elsewhere: !self.secure,
        }
    }
}

/// Returns the first part of a path that a shell would expand.
fn shell_word_in(path: &Path) -> Option<&str> {
    let mut parts = path.iter().filter_map(|part| part.to_str()).enumerate();
    parts
        .find(|(index, part)| part.contains('$') || (*index == 0 && part.starts_with('~')))
        .map(|(_, part)| part)
}

/// Returns a message and a cure for each setting that is valid, but probably not meant.
fn find_doubts(spec: &ClusterSpec, base: &Path) -> Vec<(String, String)> {
    let mut doubts = Vec::new();

    // `~` and `$` are not expanded on purpose: two users would get two directories, and so two locks.
    if let Some(journal) = &spec.cluster.journal
        && let Some(word) = shell_word_in(journal)
    {
        let message = format!(
            "{word} is not expanded in journal, so the journals are in {}",
            base.join(journal).display()
        );
        let cure = "write an absolute path, and move any journals there while no operation runs";
        doubts.push((message, cure.to_owned()));
    }

    if let Some(ca_host) = spec.certificates.as_ref().and_then(|table| table.ca_host.as_ref())
        && spec.host.iter().all(|host| host.name.as_ref() != Some(ca_host))
    {
        let message =
            format!("ca_host '{ca_host}' is not one of the [[host]] tables, so it cannot issue certificates");
        doubts.push((message, "set ca_host in [certificates] to a host that has the CA's key".to_owned()));
    }
    doubts
}

/// Includes those that this configuration never reads, such as a sudo password that no host needs.
fn withhold_password_variables(spec: &ClusterSpec) {
    let of_store = spec.store.as_ref().and_then(|store| store.password_env.as_ref());
    let variables = [spec.sql.password_env.as_ref(), spec.ssh.sudo_password_env.as_ref(), of_store];
    for name in variables.into_iter().flatten() {
        withhold_variable(name);
    }
}

fn hosts_with_explicit_owner(spec: &ClusterSpec) -> Vec<HostName> {
    spec.host
        .iter()
        .filter(|host| host.owner.or(spec.defaults.owner).is_some())
        .filter_map(|host| host.name.clone())
        .collect()
}

/// Returns the directory with `ca.crt` and the client certificates, if the configuration names one. With
/// `has_credentials`, the caller supplies them in memory, so a secure cluster needs none.
fn certs_directory(
    access: &AccessSpec,
    base: &Path,
    has_credentials: bool,
) -> Result<Option<PathBuf>, String> {
    match (access.secure, &access.certs) {
        (true, Some(dir)) => Ok(Some(local_directory(&path_to_read(base, dir)))),
        (true, None) if has_credentials => Ok(None),
        (true, None) => {
            Err("[cluster]: secure = true without certs; name the directory that holds ca.crt and \
                 client.<user>.crt and .key"
                .to_owned())
        }
        (false, Some(_)) => {
            Err("[cluster]: certs with secure = false; leave certs out, or set secure = true".to_owned())
        }
        (false, None) => Ok(None),
    }
}

/// Returns the directory of the journals and the lock. Clusters that share it would block each other, so
/// without a `cluster.toml` the default includes the label.
fn journal_directory(access: &AccessSpec, has_file: bool) -> Result<PathBuf, String> {
    let default = PathBuf::from(DEFAULT_JOURNAL_DIRECTORY);
    match (&access.journal, &access.label) {
        (Some(given), _) => Ok(given.clone()),
        (None, _) if has_file => Ok(default),
        (None, Some(label)) if !label.is_empty() => {
            Ok(default.join(label.replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), "-")))
        }
        (None, _) => Err("[cluster]: neither label nor journal; give the cluster a label of its own, \
                          under which the journals of its operations are kept"
            .to_owned()),
    }
}

/// Returns the cluster's id in lower case, as KWDB writes it.
fn resolve_id(access: &AccessSpec) -> Result<Option<ClusterId>, String> {
    let Some(id) = access.id.as_ref().map(ClusterId::as_str) else { return Ok(None) };
    if id.is_empty() || !id.chars().all(|c| c.is_ascii_hexdigit() || c == '-') {
        return Err(format!(
            "[cluster]: id = '{}' is not the id of a cluster; leave it out, or copy it from kwscale status",
            id.escape_debug()
        ));
    }
    Ok(Some(ClusterId::new(id.to_ascii_lowercase())))
}

/// Validates and returns the SQL addresses to connect to first: `seeds`, or else those of all hosts.
fn resolve_seeds(access: &AccessSpec, hosts: &ResolvedHosts) -> Result<Vec<Address>, String> {
    let seeds = match &access.seeds {
        Some(seeds) if !seeds.is_empty() => seeds.clone(),
        _ => hosts.kwbase.iter().filter_map(KwbaseHost::sql_address).collect(),
    };
    if seeds.is_empty() {
        return Err("[cluster]: no seeds and no [[host]]; name at least one SQL address of a node in seeds"
            .to_owned());
    }

    for seed in seeds.iter().map(Address::as_str) {
        if let Some(odd) = seed.chars().find(|c| !c.is_ascii_graphic() || *c == ',') {
            let seed = seed.escape_debug();
            return Err(format!(
                "[cluster]: the seed '{seed}' contains {odd:?}; write each as \"host:port\", in quotes of \
                 its own"
            ));
        }
    }
    if let Some(seed) = seeds.iter().find(|seed| !has_host_and_port(seed)) {
        return Err(format!("[cluster]: the seed '{seed}' is not an SQL address; write host:port"));
    }
    Ok(seeds)
}

fn has_host_and_port(address: &Address) -> bool {
    address.port().is_some_and(|port| port != 0) && !address.host().is_empty()
}

fn check_control_host(access: &AccessSpec, hosts: &ResolvedHosts) -> Result<(), String> {
    if let Some(control) = &access.control_host
        && !hosts.reach.contains_key(control)
    {
        return Err(format!("[cluster]: control_host '{control}' is not one of the [[host]] tables; add it"));
    }
    Ok(())
}

fn resolve_ssh(ssh: &SshSpec, base: &Path) -> Result<SshSpec, String> {
    let key = ssh.key.as_ref().map(|key| path_to_read(base, key));
    if let Some(key) = key.as_ref().filter(|key| !key.is_file()) {
        return Err(format!("[ssh]: key {} is not a file; name your private key", key.display()));
    }
    Ok(SshSpec { config: ssh_config_path(ssh, base)?, key, ..ssh.clone() })
}

fn ssh_config_path(ssh: &SshSpec, base: &Path) -> Result<Option<PathBuf>, String> {
    let Some(config) = &ssh.config else { return Ok(None) };
    let path = path_to_read(base, config);

    // If the file does not exist, `ssh` reports that.
    if config.as_os_str().is_empty() || path.is_dir() {
        return Err(format!(
            "[ssh]: config = \"{}\" is not the path of a file; name the ssh_config, or leave config out \
             for ssh's own",
            config.display().to_string().escape_debug()
        ));
    }
    Ok(Some(path))
}

fn read_sudo_password(ssh: &SshSpec, base: &Path, hosts: &ResolvedHosts) -> Result<Option<Secret>, String> {
    let file = ssh.sudo_password_file.clone();
    let variable = ssh.sudo_password_env.clone();
    let password = password("[ssh]", "sudo_password", base, file, variable)?;

    let uses_sudo = hosts.reach.values().any(|reach| reach.sudo().is_some());
    if password.is_some() && !uses_sudo {
        let what = "[ssh]: a password for sudo, but no [[host]] has sudo; \
                    add sudo = true there, or leave it out";
        return Err(what.to_owned());
    }
    Ok(password)
}

impl ResolvedHosts {
    fn resolve(spec: &ClusterSpec, base: &Path, certs: Option<&Path>) -> Result<Self, ValidationError> {
        if spec.defaults.name.is_some() {
            let what = "[defaults]: name is for a [[host]]; leave it out";
            return Err(ValidationError { place: Place::Defaults, what: what.to_owned() });
        }

        let mut hosts = Self::default();
        for (index, host) in spec.host.iter().enumerate() {
            let host = host.with_defaults(&spec.defaults);
            hosts.add(&host, base, certs).map_err(ValidationError::at(Place::Host(index)))?;
        }
        Ok(hosts)
    }

    fn add(&mut self, spec: &HostSpec, base: &Path, certs: Option<&Path>) -> Result<(), String> {
        let Some(name) = spec.name.clone() else {
            return Err("[[host]]: the name is missing; write, for example, name = \"n1\"".to_owned());
        };
        check_name_fits_command_line(&name)?;
        if let Some(locality) = &spec.locality {
            check_locality(&name, locality)?;
        }

        let reach = spec.resolve_reach()?;
        let deploy = spec.resolve_deploy()?;
        let owner = spec.resolve_owner()?;
        let mut host = spec.resolve_kwbase(name.clone(), base, certs);
        host.owner = owner;
        host.validate().map_err(|e| format!("[[host]] {e}"))?;

        self.check_name_is_unambiguous(&name)?;
        self.claim_rpc_address(&host)?;

        self.reach.insert(name, reach);
        self.deploy.extend(deploy);
        self.kwbase.push(host);
        Ok(())
    }

    fn check_name_is_unambiguous(&self, name: &HostName) -> Result<(), String> {
        if self.reach.contains_key(name) {
            return Err(format!("[[host]]: the name '{name}' appears twice; give each a name of its own"));
        }
        if name.as_str().chars().all(|c| c.is_ascii_digit()) {
            return Err(format!(
                "[[host]]: the name '{name}' is a number, which commands treat as a node id; give it \
                 another name"
            ));
        }
        Ok(())
    }

    fn claim_rpc_address(&mut self, host: &KwbaseHost) -> Result<(), String> {
        let name = &host.name;
        let Some(address) = host.rpc_address() else {
            return Err(format!(
                "[[host]] host {name}: neither advertise_addr nor listen_addr names a host, so its node \
                 cannot be found by its address; write advertise_addr = \"host:port\""
            ));
        };
        if address.port() == Some(0) {
            return Err(format!(
                "[[host]] host {name}: {address} has port 0, where no node can be reached; write its port"
            ));
        }

        if let Some(other) = self.by_address.insert(address, name.clone()) {
            return Err(format!(
                "[[host]]: hosts {other} and {name} have the same address; give each its own"
            ));
        }
        Ok(())
    }
}

fn check_name_fits_command_line(name: &HostName) -> Result<(), String> {
    let name = name.as_str();
    if name.starts_with('-') || name.chars().any(|c| c.is_control() || c.is_whitespace()) {
        return Err(format!(
            "[[host]]: the name '{}' cannot be used on a command line; use letters, digits, dots and dashes",
            name.escape_debug()
        ));
    }
    Ok(())
}

fn check_locality(name: &HostName, locality: &Locality) -> Result<(), String> {
    for (key, value) in locality.tiers() {
        if key.is_empty() || value.is_empty() {
            return Err(format!(
                "[[host]] host {name}: locality = \"{}\": each tier is key=value; write, for example, \
                 {}=north",
                locality.to_string().escape_debug(),
                if key.is_empty() { "region" } else { key }
            ));
        }
    }
    Ok(())
}

//! The ports of a cluster: over SQL, the admin RPC and its hosts, or over a simulation.

pub(crate) mod expected;
mod inspector;
pub(crate) mod network;
pub(crate) mod session;
mod supplied;
mod transport;

use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kwdb_scale_core::deploy::DeployScript;
use kwdb_scale_core::execute::{JournalRecord, Ports};
use kwdb_scale_core::host_facts::x509::Certificate;
use kwdb_scale_core::kwbase::{Authority, ExpectedCluster, Kwbase, KwbaseHost, TrySudo, quote};
use kwdb_scale_core::policy::Policy;
use kwdb_scale_core::ports::{Gateway, HostTransport, Journal, Means, PortError, PortErrorKind};
use kwdb_scale_core::request::Inventory;
use kwdb_scale_core::start_command::StartCommand;
use kwdb_scale_core::topology::{Address, HostName};
use kwdb_scale_core::warning::{Warning, WarningKind};
use kwdb_scale_local::{FileLock, SystemClock};
use kwdb_scale_sql::{Secure, SqlSource};

pub(crate) use supplied::Supplied;
pub(crate) use transport::Hosts;

use crate::error::Error;
use crate::history::ownership::deciding_seeds;
use crate::progress::SimulatedLog;
use crate::spec::{Control, Resolved, Sql};

/// The deadline for the SQL login after the TCP connection is established.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(3);

/// Runs commands on hosts, with `deploy.sh` if that is the host's method, and otherwise with `kwbase`.
pub(crate) type Commands = DeployScript<dyn HostTransport>;

/// The source of a cluster's ports: real servers or a simulation.
pub(crate) enum Access {
    Real(Box<Real>),
    #[cfg(feature = "sim")]
    Simulated(Box<simulated::Simulated>),
}

/// The configuration and clients of a real cluster.
pub(crate) struct Real {
    pub(crate) resolved: Resolved,
    pub(crate) commands: Arc<Commands>,
    transport: Arc<dyn HostTransport>,
    sql: SqlSource,
    credentials: Option<Secure>,
    supplied: Supplied,
}

struct Clients {
    sql: SqlSource,
    commands: Arc<Commands>,
}

/// A placeholder for ports that are used outside an operation. Appending to it fails.
#[derive(Debug)]
struct NoJournal;

#[async_trait]
impl Journal for NoJournal {
    async fn append(&self, _record: &JournalRecord) -> Result<(), PortError> {
        Err(PortError::new(PortErrorKind::Unsupported, "these ports are read-only and keep no journal"))
    }

    async fn records(&self) -> Result<Vec<JournalRecord>, PortError> {
        Ok(Vec::new())
    }
}

pub(crate) fn no_journal() -> Arc<dyn Journal> {
    Arc::new(NoJournal)
}

impl Access {
    /// Builds the adapters for SQL and for the hosts of a real cluster. Reads files, but does not connect.
    /// `resolved` is the validated configuration, and `supplied` has the secrets and adapters with which the
    /// caller overrides it. `last_members`, the SQL addresses of the last operation's members, are tried if
    /// no seed answers.
    pub(crate) async fn build(
        resolved: Resolved,
        supplied: Supplied,
        last_members: Vec<Address>,
    ) -> Result<Self, Error> {
        let credentials = match (supplied.credentials.clone(), &resolved.certs) {
            _ if !resolved.secure => None,
            (Some(given), _) => Some(given),
            (None, Some(dir)) => {
                must_be_permitted(dir, &resolved.sql).map_err(|what| resolved.error(what))?;
                Some(sql_credentials(dir, &resolved.sql))
            }
            (None, None) => None,
        };

        // Nothing has connected yet, so any error here comes from the configuration or a file that it names.
        let spec_error = |what: String| Error::Spec(resolved.error(what));
        let sql = build_sql_source(&resolved, credentials.as_ref(), last_members).map_err(spec_error)?;
        let transport = Hosts::build(&resolved, &supplied).await.map_err(|e| spec_error(e.chain()))?;
        let transport: Arc<dyn HostTransport> = Arc::new(transport);
        let authority = build_authority(&resolved, &supplied, credentials.as_ref(), &transport)
            .map_err(|e| spec_error(e.chain()))?;
        let commands = build_commands(&resolved, transport.clone(), &sql, authority, supplied.try_sudo)
            .map_err(spec_error)?;

        Ok(Self::Real(Box::new(Real {
            commands: Arc::new(commands),
            transport,
            sql,
            credentials,
            resolved,
            supplied,
        })))
    }

    pub(crate) fn observing_ports(&self, expected: Option<ExpectedCluster>) -> Ports {
        match self {
            Self::Real(real) => real.command_line_ports(&real.clients(expected), no_journal()),
            #[cfg(feature = "sim")]
            Self::Simulated(simulated) => simulated.ports(no_journal()),
        }
    }

    /// Returns the ports for changing the cluster. `gateways` are remaining members, which are probed to
    /// decide between the admin RPC and the command line.
    pub(crate) async fn acting_ports(
        &self,
        expected: Option<ExpectedCluster>,
        gateways: &[Gateway],
        journal: Arc<dyn Journal>,
    ) -> Result<Ports, Error> {
        match self {
            Self::Real(real) => real.acting_ports(expected, gateways, journal).await,
            #[cfg(feature = "sim")]
            Self::Simulated(simulated) => Ok(simulated.ports(journal)),
        }
    }

    /// Returns a warning if a run has fallen back from the admin RPC to running `kwbase` on the hosts.
    /// `means` says which of the two it uses, if that is known.
    pub(crate) fn fallback_warning(&self, means: Option<&Means>) -> Option<Warning> {
        let Means::CommandLine { why, .. } = means? else { return None };
        let real = self.real()?;
        let is_chosen_by_user = real.resolved.control != Control::Auto;
        if is_chosen_by_user {
            return None;
        }

        // An insecure cluster has no credentials, and needs none for the RPC.
        let could_use_rpc = real.rpc_credentials().as_ref().is_none_or(can_configure_tls);
        if !could_use_rpc {
            return None;
        }

        let text = format!(
            "this run uses kwbase on the hosts and cannot hurry ranges, because {why}; to use the RPC once it is back, \
             stop and resume the operation"
        );
        Some(Warning::new(WarningKind::NoAdminRpc, text))
    }

    pub(crate) fn inventory(&self) -> Inventory {
        match self {
            Self::Real(real) => real.resolved.inventory(),
            #[cfg(feature = "sim")]
            Self::Simulated(simulated) => simulated.world.inventory(),
        }
    }

    pub(crate) fn policy(&self) -> &Policy {
        match self {
            Self::Real(real) => &real.resolved.policy,
            #[cfg(feature = "sim")]
            Self::Simulated(simulated) => &simulated.policy,
        }
    }

    pub(crate) fn real(&self) -> Option<&Real> {
        match self {
            Self::Real(real) => Some(real),
            #[cfg(feature = "sim")]
            Self::Simulated(_) => None,
        }
    }

    pub(crate) fn simulated_log(&self) -> Option<Arc<SimulatedLog>> {
        match self {
            Self::Real(_) => None,
            #[cfg(feature = "sim")]
            Self::Simulated(simulated) => simulated.world.event_log(),
        }
    }

    pub(crate) fn label(&self) -> &str {
        self.real().map_or("simulation", |real| &real.resolved.label)
    }

    pub(crate) fn observe_deadline(&self) -> Duration {
        match self {
            Self::Real(real) => real.resolved.sql.observe_deadline,
            #[cfg(feature = "sim")]
            Self::Simulated(_) => Duration::from_secs(120),
        }
    }

    /// Returns the error for a cluster that cannot be read. Names unused credentials if they may be the
    /// cause.
    pub(crate) fn unreadable(&self, kind: PortErrorKind, mut why: String) -> Error {
        if self.real().is_some_and(Real::ignores_credentials) {
            why.push_str(
                "; the given credentials were not used, because the configuration has secure = false",
            );
        }
        Error::unreadable(kind, why)
    }

    pub(crate) fn user(&self) -> &str {
        match self {
            Self::Real(real) => &real.resolved.sql.user,
            #[cfg(feature = "sim")]
            Self::Simulated(_) => "root",
        }
    }

    pub(crate) fn name(&self) -> String {
        match self {
            Self::Real(real) => real.resolved.name(),
            #[cfg(feature = "sim")]
            Self::Simulated(_) => "the simulation".to_owned(),
        }
    }

    /// Fails if certificates for these hosts could not be made, or would replace those of another host.
    pub(crate) fn check_can_certify<'a>(
        &self,
        hosts: impl IntoIterator<Item = &'a HostName>,
    ) -> Result<(), Error> {
        match self {
            Self::Real(real) => real.check_can_certify(hosts),
            #[cfg(feature = "sim")]
            Self::Simulated(_) => Ok(()),
        }
    }
}

impl Real {
    pub(crate) fn ignores_credentials(&self) -> bool {
        self.supplied.credentials.is_some() && !self.resolved.secure
    }

    pub(crate) async fn start_commands(&self, gateway: &Address) -> Result<Vec<StartCommand>, Error> {
        self.sql.start_commands(gateway).await.map_err(|e| Error::unreadable(e.kind(), e.chain()))
    }

    pub(crate) fn client_certificates(&self) -> impl Iterator<Item = Certificate> {
        [self.credentials.clone(), self.rpc_credentials()]
            .into_iter()
            .filter_map(|secure| secure?.client_certificate())
    }

    fn clients(&self, expected: Option<ExpectedCluster>) -> Clients {
        let Some(expected) = expected else {
            return Clients { sql: self.sql.clone(), commands: self.commands.clone() };
        };
        let sql = self.sql.in_cluster(expected.id().clone());
        Clients { sql, commands: Arc::new(self.commands.in_cluster(expected)) }
    }

    /// Returns ports that act on nodes by running commands on their hosts, without the admin RPC. Facts and
    /// settings go through SQL.
    fn command_line_ports(&self, clients: &Clients, journal: Arc<dyn Journal>) -> Ports {
        Ports {
            facts: Arc::new(clients.sql.clone()),
            settings: Arc::new(clients.sql.clone()),
            control: clients.commands.clone(),
            queue: None,
            lifecycle: clients.commands.clone(),
            certificates: Some(clients.commands.clone()),
            journal,
            lock: Arc::new(FileLock::in_dir(&self.resolved.journal)),
            clock: Arc::new(SystemClock::new()),
        }
    }

    #[cfg(feature = "rpc")]
    async fn acting_ports(
        &self,
        expected: Option<ExpectedCluster>,
        gateways: &[Gateway],
        journal: Arc<dyn Journal>,
    ) -> Result<Ports, Error> {
        use kwdb_scale_rpc::{AdminRpc, Prefer};

        let mut builder = AdminRpc::builder();
        if let Some(secure) = self.rpc_credentials() {
            builder = builder.security(secure);
        }
        if let Some(expected) = &expected {
            builder = builder.cluster_id(expected.id().clone());
        }

        let clients = self.clients(expected);
        // If `deploy.sh` manages any host, decommission through the hosts so that the script takes part.
        let prefer = Prefer::new(builder.build(), clients.commands.clone())
            .with_marks_on_hosts(!self.resolved.deploy.is_empty());

        // The texts below tell the user why an interface was chosen.
        let origin = match &self.resolved.file {
            Some(_) => "in the configuration file",
            None => "in the configuration",
        };
        let chosen = match self.resolved.control {
            Control::CommandLine => prefer.by_commands(&format!("control = \"command-line\" {origin}")),
            Control::Rpc => {
                prefer.demand(gateways, &format!("control = \"rpc\" {origin}")).await.map_err(|e| {
                    Error::port("the admin RPC is not available, but control = \"rpc\" requires it", e)
                })?
            }
            Control::Auto => prefer.choose(gateways).await,
        };

        Ok(Ports {
            control: chosen.control,
            queue: chosen.queue,
            lifecycle: chosen.lifecycle,
            ..self.command_line_ports(&clients, journal)
        })
    }

    #[cfg(not(feature = "rpc"))]
    async fn acting_ports(
        &self,
        expected: Option<ExpectedCluster>,
        _gateways: &[Gateway],
        journal: Arc<dyn Journal>,
    ) -> Result<Ports, Error> {
        if self.resolved.control == Control::Rpc {
            let what = "[cluster]: control = \"rpc\", and this program was built without the admin RPC; \
                        build kwdb-scale with its feature rpc, or write \"auto\"";
            return Err(Error::Spec(self.resolved.error(what)));
        }
        Ok(self.command_line_ports(&self.clients(expected), journal))
    }

    /// Returns the credentials for the admin RPC, which needs root's client certificate regardless of the SQL
    /// user. Prefers the configured directory. That may exist only on the hosts, so if it is unusable here,
    /// takes the SQL credentials, provided that they are root's.
    fn rpc_credentials(&self) -> Option<Secure> {
        let Some(dir) = &self.resolved.certs else { return self.credentials.clone() };
        let in_directory = Secure::certs_dir(dir, "root");
        let secure = match &self.credentials {
            Some(given) if !can_configure_tls(&in_directory) && has_certificate_of_root(given) => {
                given.clone()
            }
            _ => in_directory,
        };

        Some(match &self.resolved.sql.server_name {
            Some(name) => secure.server_name(name.clone()),
            None => secure,
        })
    }

    /// Fails if new certificates for one of `hosts` would replace those of another host, or if the CA's key
    /// is needed and cannot be read.
    fn check_can_certify<'a>(&self, hosts: impl IntoIterator<Item = &'a HostName>) -> Result<(), Error> {
        let mut hosts = hosts.into_iter().peekable();
        if hosts.peek().is_none() {
            return Ok(());
        }

        for host in hosts {
            if let Some(other) = self.resolved.host_sharing_certificates(host) {
                return Err(Error::Spec(self.resolved.error(format!(
                    "hosts {host} and {other} share a certificate directory on one machine, so certificates \
                     for {host} would replace those of {other}; give {host} a certs_dir of its own, or do \
                     not request certificates"
                ))));
            }
        }

        // The configured key is needed only if the caller has supplied no issuer of its own.
        let (Some(certificates), None) = (&self.resolved.certificates, &self.supplied.issuer) else {
            return Ok(());
        };
        certificates
            .check_key_is_readable()
            .map_err(|why| Error::Spec(self.resolved.error(format!("[certificates]: {why}"))))
    }
}

fn can_configure_tls(credentials: &Secure) -> bool {
    credentials.client_config().is_ok()
}

fn has_certificate_of_root(credentials: &Secure) -> bool {
    credentials
        .client_certificate()
        .is_some_and(|certificate| certificate.common_name.as_deref() == Some("root"))
}

fn build_sql_source(
    resolved: &Resolved,
    credentials: Option<&Secure>,
    last_members: Vec<Address>,
) -> Result<SqlSource, String> {
    // If no seed answers, fall back to the configured hosts, then to the members of the last operation.
    let mut seeds = resolved.seeds.clone();
    let hosts = Vec::from_iter(resolved.hosts.iter().filter_map(KwbaseHost::sql_address));
    let deciding = deciding_seeds(
        resolved.id.as_ref(),
        &seeds.iter().cloned().collect(),
        &hosts.iter().cloned().collect(),
    );
    for other in hosts.into_iter().chain(last_members) {
        if !seeds.contains(&other) {
            seeds.push(other);
        }
    }

    let mut builder = SqlSource::builder(seeds)
        .awaited_seeds(deciding)
        .user(resolved.sql.user.clone())
        .connect_timeout(resolved.sql.connect_timeout)
        // Without a quorum, nodes accept connections but never answer the login. This short timeout lets the
        // next seed be tried.
        .startup_timeout(STARTUP_TIMEOUT)
        .statement_timeout(resolved.sql.statement_timeout)
        .deadline(resolved.sql.deadline);
    if let Some(secure) = credentials {
        builder = builder.security(secure.clone());
    }
    builder.build().map_err(|e| e.chain())
}

fn build_authority(
    resolved: &Resolved,
    supplied: &Supplied,
    credentials: Option<&Secure>,
    transport: &Arc<dyn HostTransport>,
) -> Result<Option<Authority>, PortError> {
    let issuer = match (&supplied.issuer, &resolved.certificates) {
        (Some(issuer), _) => issuer.clone(),
        (None, Some(certificates)) => certificates.issuer(&resolved.hosts, transport)?,
        (None, None) => return Ok(None),
    };

    let mut authority = Authority::new(issuer);
    if let Some(certificates) = &resolved.certificates {
        authority.extra_names.clone_from(&certificates.names);
        authority.owner.clone_from(&certificates.owner);
        authority.keep_ca_key = certificates.keep_ca_key;
    }
    if let Some(credentials) = credentials {
        // Record which CA this program itself trusts. The key of the map is a name for messages.
        authority.trusted.insert("this program by its ca.crt".to_owned(), credentials.read_ca()?);
    }
    Ok(Some(authority))
}

fn build_commands(
    resolved: &Resolved,
    transport: Arc<dyn HostTransport>,
    sql: &SqlSource,
    authority: Option<Authority>,
    try_sudo: TrySudo,
) -> Result<Commands, String> {
    // Another account may have no sudo of its own, and a host counts each refusal.
    let becomes_root = |user: &Option<String>| user.as_deref().is_none_or(|user| user == "root");
    let with_sudo = resolved.reach.iter().filter(|(_, reach)| reach.sudo().is_some_and(becomes_root));
    let mut kwbase = Kwbase::new(transport, resolved.hosts.clone())
        .map_err(|e| e.to_string())?
        .trying_sudo(try_sudo)
        .with_sudo_on(with_sudo.map(|(name, _)| name.clone()))
        .with_clock(Arc::new(SystemClock::new()))
        .with_facts(Arc::new(sql.clone()));
    if let Some(control) = &resolved.control_host {
        kwbase = kwbase.with_control_host(control.clone()).map_err(|e| e.to_string())?;
    }
    if let Some(authority) = authority {
        kwbase = kwbase.with_authority(authority);
    }

    DeployScript::new(kwbase, resolved.deploy.clone()).map_err(|e| format!("[[host]] {e}"))
}

/// Fails if this user may not read the certificates in `dir`, as happens with those that KWDB's installer
/// creates. The error has a command that makes readable copies.
fn must_be_permitted(dir: &Path, sql: &Sql) -> Result<(), String> {
    let mut files = vec![dir.join("ca.crt")];
    if sql.client_certificate {
        files.extend(["crt", "key"].map(|kind| dir.join(format!("client.{}.{kind}", sql.user))));
    }

    let is_denied =
        |file: &&PathBuf| File::open(file).is_err_and(|e| e.kind() == ErrorKind::PermissionDenied);
    let Some(denied) = files.iter().find(is_denied) else { return Ok(()) };
    Err(format!(
        "you may not read {}; make private copies, and name ~/kwdb-certs as the directory of certificates:\n  \
         mkdir -p ~/kwdb-certs && sudo install -m 0600 -o \"$(id -un)\" {} ~/kwdb-certs",
        denied.display(),
        quote::line(files.iter().map(|file| file.to_string_lossy()))
    ))
}

fn sql_credentials(dir: &Path, sql: &Sql) -> Secure {
    let mut secure = if sql.client_certificate {
        Secure::certs_dir(dir, &sql.user)
    } else {
        Secure::ca_file(dir.join("ca.crt"))
    };
    if let Some(password) = &sql.password {
        secure = secure.password(password.clone());
    }
    if let Some(name) = &sql.server_name {
        secure = secure.server_name(name.clone());
    }
    secure
}

#[cfg(feature = "sim")]
mod simulated {
    use std::sync::Arc;

    use kwdb_scale_core::certs::CertificateIssuer;
    use kwdb_scale_core::execute::Ports;
    use kwdb_scale_core::policy::Policy;
    use kwdb_scale_core::ports::Journal;
    use kwdb_scale_sim::memory::{SimCertificates, World};

    pub(crate) struct Simulated {
        pub(super) world: World,
        pub(super) policy: Policy,
        issuer: Option<Arc<dyn CertificateIssuer>>,
    }

    impl super::Access {
        pub(crate) fn simulated(
            world: &World,
            policy: Policy,
            issuer: Option<Arc<dyn CertificateIssuer>>,
        ) -> Self {
            Self::Simulated(Box::new(Simulated { world: world.clone(), policy, issuer }))
        }
    }

    impl Simulated {
        pub(super) fn ports(&self, journal: Arc<dyn Journal>) -> Ports {
            let mut ports = Ports { journal, lock: Arc::new(self.world.lock()), ..self.world.ports() };
            if let Some(issuer) = self.issuer.clone() {
                ports.certificates = Some(SimCertificates::issued_by(&self.world, issuer));
            }
            ports
        }
    }
}

#[cfg(test)]
mod tests {
    use kwdb_scale_sim::certs;

    use crate::{Cluster, ClusterSpec, HostSpec, Secure};

    #[tokio::test]
    async fn fallback_is_a_warning_only_if_the_rpc_could_have_been_used() {
        let base = tempfile::tempdir().unwrap();
        let means = super::Means::CommandLine { why: "no answer".to_owned(), refused: None };

        let warning_with_control = async |control: &str| {
            let file = base.path().join("cluster.toml");
            let text = format!(
                r#"
                [cluster]
                secure = false
                control = "{control}"

                [[host]]
                name = "n1"
                transport = "local"
                listen_addr = "127.0.0.1:1"
                "#
            );
            std::fs::write(&file, text).unwrap();

            let cluster = Cluster::open(&file).await.unwrap();
            cluster.0.access.fallback_warning(Some(&means))
        };

        assert!(warning_with_control("auto").await.is_some());
        assert!(warning_with_control("command-line").await.is_none());
    }

    /// The admin RPC needs root's certificate. It comes from the directory that the configuration names. If
    /// that is missing, the credentials that were given to the builder are used, but only if they are root's.
    #[tokio::test]
    async fn rpc_uses_the_given_certificate_of_root_if_the_directory_has_none() {
        let base = tempfile::tempdir().unwrap();
        let [given, existing, missing] = ["given", "existing", "missing"].map(|name| base.path().join(name));
        for directory in [&given, &existing] {
            std::fs::create_dir(directory).unwrap();
            certs::create(directory, &["127.0.0.1"], &["root", "app"]).unwrap();
        }

        // Root's certificate differs between the two directories, so its fingerprint shows which one is used.
        let root_in = |directory: &std::path::Path| Secure::certs_dir(directory, "root").client_fingerprint();
        let used_with = async |configured: &std::path::Path, given_user: &str| {
            let spec = ClusterSpec::secure("north", configured, [HostSpec::local("n1", "127.0.0.1:1")]);
            let builder = Cluster::builder(spec).directory(base.path());
            let cluster = builder.credentials(Secure::certs_dir(&given, given_user)).build().await.unwrap();
            cluster.0.access.real().unwrap().rpc_credentials().unwrap().client_fingerprint()
        };

        assert_eq!(used_with(&existing, "root").await, root_in(&existing));
        assert_eq!(used_with(&missing, "root").await, root_in(&given));
        assert_eq!(used_with(&missing, "app").await, None, "another user's certificate must not be used");
    }
}

//! Building a cluster from a configuration and custom components.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use kwdb_scale_core::assess::{Finding, catalogue};
use kwdb_scale_core::certs::CertificateIssuer;
use kwdb_scale_core::execute::Ports;
use kwdb_scale_core::kwbase::TrySudo;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::policy::Policy;
use kwdb_scale_core::ports::{HostTransport, Journals, Notes, SharedStore};
use kwdb_scale_core::request::Request;
use kwdb_scale_core::secret::Secret;
use kwdb_scale_core::topology::HostName;
use kwdb_scale_local::{FileJournals, FileNotes, LocalTransport};
use kwdb_scale_sql::Secure;

use crate::access::{Access, Hosts, Supplied};
use crate::cluster::{Cluster, Extras};
use crate::error::Error;
use crate::history::ownership::Ownership;
use crate::history::store::Store;
use crate::hooks::{Hooks, Runner};
use crate::spec::{self, ClusterSpec, Resolved, Source, SpecError};

/// Builds a [`Cluster`] from a configuration, with custom ports, journals and checks.
#[must_use]
pub struct ClusterBuilder {
    spec: ClusterSpec,
    source: Option<Source>,
    directory: Option<PathBuf>,
    supplied: Supplied,
    journals: Option<Arc<dyn Journals>>,
    notes: Option<Arc<dyn Notes>>,
    store: Option<Arc<dyn SharedStore>>,
    extras: Extras,
    #[cfg(feature = "sim")]
    world: Option<kwdb_scale_sim::memory::World>,
}

impl fmt::Debug for ClusterBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterBuilder").field("spec", &self.spec).finish_non_exhaustive()
    }
}

/// # Opening a cluster
impl Cluster {
    /// Opens the cluster configured in a `cluster.toml`. Does not connect to it.
    ///
    /// # Errors
    /// Returns [`Error::Spec`] with the line, the reason and the remedy if the file is unreadable or invalid.
    pub async fn open(file: impl AsRef<Path>) -> Result<Self, Error> {
        ClusterBuilder::read(file)?.build().await
    }

    /// Returns a builder for a configuration that was created in code or read from your own database.
    pub fn builder(spec: ClusterSpec) -> ClusterBuilder {
        ClusterBuilder::new(spec)
    }

    /// Creates a simulated in-memory cluster for testing your service. Its time is virtual, so a whole
    /// scale-in takes milliseconds. All clusters of a world share its journals and its lock, as the instances
    /// of a service would.
    ///
    /// ```
    /// use kwdb_scale::sim::World;
    /// use kwdb_scale::{Change, Cluster};
    ///
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let cluster = Cluster::simulated(&World::started(5));
    /// let operation = cluster.start(cluster.plan(Change::remove(["n5"])).await?).await?;
    /// println!("{}", operation.wait().await?);
    /// # Ok(()) }
    /// ```
    #[cfg(feature = "sim")]
    pub fn simulated(world: &kwdb_scale_sim::memory::World) -> Self {
        let access = Access::simulated(world, Policy::default(), None);
        let ownership = Ownership::new(None, &[], &world.inventory());
        Self::new(access, Arc::new(world.journals()), Arc::new(world.notes()), ownership, Extras::default())
    }

    /// Ends the running operation as a crash of your service would: at once, and without a record. For tests.
    ///
    /// If the future is dropped after its first poll, the operation still ends, but may hold the lock for a
    /// moment longer.
    ///
    /// ```no_run
    /// # async fn example(cluster: kwdb_scale::Cluster) -> Result<(), Box<dyn std::error::Error>> {
    /// cluster.simulate_crash().await;
    /// assert_eq!(cluster.unfinished().await?[0].state(), kwdb_scale::State::Interrupted);
    /// # Ok(()) }
    /// ```
    #[cfg(feature = "sim")]
    pub async fn simulate_crash(&self) {
        if let Some(operation) = self.running_here() {
            operation.shared().abort().await;
        }
    }
}

impl ClusterBuilder {
    pub(crate) fn new(spec: ClusterSpec) -> Self {
        Self {
            spec,
            source: None,
            directory: None,
            supplied: Supplied::default(),
            journals: None,
            notes: None,
            store: None,
            extras: Extras::default(),
            #[cfg(feature = "sim")]
            world: None,
        }
    }

    /// Returns a builder for a simulated cluster, for testing your own hooks, checks, issuer, policy, ports,
    /// journals and store.
    ///
    /// A simulation opens no connection and reads no file. So it accepts, but does not use,
    /// [`credentials`](Self::credentials), `ssh`, [`sudo_password`](Self::sudo_password) and
    /// [`directory`](Self::directory). It uses the [`issuer`](Self::issuer) only if the world is secure. It runs no
    /// command on a host, and so refuses a [`transport`](Self::transport), which would go untested.
    #[cfg(feature = "sim")]
    pub fn simulated(world: &kwdb_scale_sim::memory::World) -> Self {
        Self { world: Some(world.clone()), ..Self::new(ClusterSpec::default()) }
    }

    /// Returns a builder with the same directory, credentials and transport, and an empty configuration.
    pub(crate) fn with_host_access_only(&self) -> Self {
        Self {
            directory: self.directory.clone(),
            supplied: self.supplied.clone(),
            ..Self::new(ClusterSpec::default())
        }
    }

    /// Sets when reading a host tries sudo, although the host's configuration does not enable it.
    /// [`TrySudo::Always`] makes [`Machine::sudo`](kwdb_scale_core::host_facts::Machine::sudo) known on every
    /// host. Some hosts count a refusal as a failed login, and lock the account at the third.
    pub fn trying_sudo(mut self, when: TrySudo) -> Self {
        self.supplied.try_sudo = when;
        self
    }

    pub(crate) fn with_spec(self, spec: ClusterSpec) -> Self {
        Self { spec, ..self }
    }

    /// Reads a `cluster.toml` into a builder. Relative paths in the file are resolved against its directory.
    ///
    /// # Errors
    /// Returns [`Error::Spec`] with the line, the reason and the remedy if the file cannot be read or parsed.
    pub fn read(file: impl AsRef<Path>) -> Result<Self, Error> {
        let (spec, source) = spec::read(file.as_ref())?;
        let directory = Some(spec::directory_of(&source.file));
        Ok(Self { source: Some(source), directory, ..Self::new(spec) })
    }

    /// Returns the configuration.
    pub fn spec(&self) -> &ClusterSpec {
        &self.spec
    }

    /// Returns the files on this machine that the configuration names, and those in its directories of certificates
    /// and of journals.
    pub fn files(&self) -> Vec<PathBuf> {
        self.spec.files(self.directory.as_deref().unwrap_or(Path::new(".")))
    }

    /// Sets the base directory for relative paths in the configuration. Journals are stored under it unless
    /// `journal` is an absolute path or [`journals`](Self::journals) is set, so keep it the same across
    /// restarts of your service.
    pub fn directory(mut self, directory: impl Into<PathBuf>) -> Self {
        self.directory = Some(directory.into());
        self
    }

    /// Sets the thresholds and deadlines, in place of `[policy]` in the configuration.
    pub fn policy(mut self, policy: Policy) -> Self {
        self.spec.policy = policy;
        self
    }

    /// Sets in-memory credentials, so that the configuration does not need to name credential files.
    ///
    /// The admin RPC needs the client certificate of `root`. It takes that from the configured directory, or
    /// else from here. An insecure cluster does not use them, and its plans and its status warn of that.
    pub fn credentials(mut self, given: Secure) -> Self {
        self.supplied.credentials = Some(given);
        self
    }

    /// Sets how hosts are reached over SSH, in place of the `ssh_config`. With
    /// [`SshConfig::in_memory`](crate::ssh::SshConfig::in_memory), no file and no `ssh` program is needed.
    #[cfg(feature = "ssh")]
    pub fn ssh(mut self, config: kwdb_scale_ssh::SshConfig) -> Self {
        self.supplied.ssh = Some(config);
        self
    }

    /// Sets the password for hosts that use `sudo`, in place of the one that `[ssh]` names.
    pub fn sudo_password(mut self, password: Secret) -> Self {
        self.supplied.sudo_password = Some(password);
        self
    }

    /// Sets the issuer of certificates for joining hosts, such as a secret manager that keeps the CA's key.
    ///
    /// The configuration then needs no `[certificates]`. Of that table, only `names`, `owner` and
    /// `keep_ca_key` apply.
    pub fn issuer(mut self, issuer: Arc<dyn CertificateIssuer>) -> Self {
        self.supplied.issuer = Some(issuer);
        self
    }

    /// Sets the transport for hosts with [`Transport::Custom`](crate::Transport::Custom).
    pub fn transport(mut self, hosts: Arc<dyn HostTransport>) -> Self {
        self.supplied.transport = Some(hosts);
        self
    }

    /// Replaces or wraps any port, including the lock. If called repeatedly, each function receives the
    /// result of the previous one.
    pub fn ports(mut self, wrap: impl Fn(Ports) -> Ports + Send + Sync + 'static) -> Self {
        self.extras.wrap.push(Arc::new(wrap));
        self
    }

    /// Sets the store for operation journals, such as your own database. By default, journals are files.
    ///
    /// Together with a shared [store](Self::store), this works like [`journals_in`](Self::journals_in).
    pub fn journals(mut self, store: Arc<dyn Journals>) -> Self {
        self.journals = Some(store);
        self
    }

    /// Sets the place of the notes: stored requests, open pages, and what the watch over rows has seen. By default, they
    /// are a file beside the lock. Set this if you keep the [journals](Self::journals) in a database, and the
    /// [directory](Self::directory) does not survive a restart.
    pub fn notes(mut self, notes: Arc<dyn Notes>) -> Self {
        self.notes = Some(notes);
        self
    }

    /// Keeps new journals in `directory`.
    ///
    /// This is the way out while a shared [store](Self::store) is down. Such a cluster can only remove dead
    /// nodes, recommission, and undo the operations in `directory`. It takes the lock of the store if it can.
    pub fn journals_in(self, directory: impl Into<PathBuf>) -> Self {
        self.journals(Arc::new(FileJournals::in_dir(directory)))
    }

    /// Shares the journals, the lock, the progress and the notes with other machines. Takes the place of
    /// `[store]` in the configuration.
    ///
    /// ```no_run
    /// use kwdb_scale::{ClusterBuilder, PostgresStore};
    ///
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// let store = PostgresStore::builder("north", "db.example.com:5432").build()?;
    /// let cluster = ClusterBuilder::read("cluster.toml")?.store(store).build().await?;
    /// # Ok(()) }
    /// ```
    pub fn store(mut self, store: impl SharedStore + 'static) -> Self {
        self.store = Some(Arc::new(store));
        self
    }

    /// Adds a check. It runs when a change is planned, and again when the plan is started.
    ///
    /// A request may name nodes by id or by host, or list the desired members. Use `resolve` to get the
    /// resulting change:
    ///
    /// ```
    /// use kwdb_scale::core::assess::{Finding, Severity, resolve};
    /// use kwdb_scale::core::topology::NodeId;
    ///
    /// # fn with_a_rule(builder: kwdb_scale::ClusterBuilder) -> kwdb_scale::ClusterBuilder {
    /// builder.check(|observation, request| {
    ///     let (change, _) = resolve(observation, request);
    ///     let finding = Finding::new("node-1-stays", Severity::Refuse, "node 1 has the disk of the backups");
    ///     change.remove.contains(&NodeId(1)).then(|| finding.cure("remove another node")).into_iter().collect()
    /// })
    /// # }
    /// ```
    pub fn check(
        mut self,
        check: impl Fn(&Observation, &Request) -> Vec<Finding> + Send + Sync + 'static,
    ) -> Self {
        self.extras.checks.push(Arc::new(move |observation, request| {
            std::future::ready(check(observation, request)).boxed()
        }));
        self
    }

    /// Like [`check`](Self::check), for a check that has to ask another service. The change is refused if the
    /// check takes longer than `observe_deadline`.
    ///
    /// The future cannot borrow the arguments, so copy what it needs first.
    pub fn check_async<F>(
        mut self,
        check: impl Fn(&Observation, &Request) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Vec<Finding>> + Send + 'static,
    {
        self.extras.checks.push(Arc::new(move |observation, request| check(observation, request).boxed()));
        self
    }

    /// Sets the hooks that run when nodes join and leave. The configuration must then have no `[hooks]`.
    pub fn hooks(mut self, hooks: Arc<dyn Hooks>) -> Self {
        self.extras.hooks = Some(Runner::new(hooks));
        self
    }

    /// Makes the warnings of these checks refuse a change. Identify custom checks by the names of their
    /// findings, and built-in checks by their names in [`catalogue`].
    pub fn refuse(mut self, warnings: &[&str]) -> Self {
        self.extras.refuse.extend(warnings.iter().map(|&name| name.to_owned()));
        self
    }

    /// Validates the configuration, reads the files that it names, and returns the cluster. Does not connect
    /// to it, but reads the shared store if there is one.
    ///
    /// # Errors
    /// Returns [`Error::Spec`] if the configuration is invalid.
    pub async fn build(self) -> Result<Cluster, Error> {
        self.assemble().await
    }

    fn assemble(mut self) -> BoxFuture<'static, Result<Cluster, Error>> {
        Box::pin(async move {
            for name in &self.extras.refuse {
                reject_misspelled_check(name)?;
            }

            #[cfg(feature = "sim")]
            if let Some(world) = self.world.take() {
                if self.supplied.transport.is_some() {
                    let what = "ClusterBuilder::transport: a simulated cluster runs no command on a host; leave it out, \
                                and test the transport with kwdb_scale_sim::contract";
                    return Err(Error::Spec(SpecError::new(None, what)));
                }

                let journals = self.choose_journals(Arc::new(world.journals()));
                let notes = self.notes.unwrap_or_else(|| Arc::new(world.notes()));
                spec::check_policy(&self.spec.policy)?;
                let access = Access::simulated(&world, self.spec.policy, self.supplied.issuer);
                let ownership = Ownership::new(None, &[], &world.inventory());
                return Ok(Cluster::new(access, journals, notes, ownership, self.extras));
            }

            let resolved = self.resolve()?;
            self.adopt_configured_hooks(&resolved)?;
            if let Some(store) = resolved.store.clone() {
                self.store.get_or_insert(Arc::new(store));
            }

            let journals = self.choose_journals(Arc::new(FileJournals::in_dir(resolved.journal.clone())));
            let notes = self.notes.unwrap_or_else(|| Arc::new(FileNotes::in_dir(resolved.journal.clone())));
            let ownership = Ownership::new(resolved.id.clone(), &resolved.seeds, &resolved.inventory());
            ownership.read_folder(&resolved.journal).await;
            ownership.read_for_seeds(&*journals).await;
            let fallback_seeds = ownership.evidence().choose_fallback_seeds();

            if !self.extras.wrap.is_empty() {
                // Custom ports may reach the hosts by themselves, so a missing transport must not be an
                // error. Supply a placeholder that knows no host.
                self.supplied
                    .transport
                    .get_or_insert_with(|| Arc::new(LocalTransport::new(Vec::<HostName>::new())));
            }
            let access = Access::build(resolved, self.supplied, fallback_seeds).await?;
            Ok(Cluster::new(access, journals, notes, ownership, self.extras))
        })
    }

    /// Builds only the host transport, for programs that run commands on the hosts. Does not need cluster
    /// credentials.
    ///
    /// # Errors
    /// Returns [`Error::Spec`] if the configuration is invalid, and [`Error::Port`] if `ssh` is missing or
    /// rejects its own configuration.
    pub async fn build_transport(self) -> Result<Arc<dyn HostTransport>, Error> {
        let resolved = self.resolve()?;
        match Hosts::build(&resolved, &self.supplied).await {
            Ok(hosts) => Ok(Arc::new(hosts)),
            Err(e) => Err(Error::port(resolved.name(), e)),
        }
    }

    /// Uses the commands in `[hooks]`. Fails if the caller has set hooks too.
    fn adopt_configured_hooks(&mut self, resolved: &Resolved) -> Result<(), Error> {
        let Some(commands) = resolved.hooks.clone() else { return Ok(()) };
        if self.extras.hooks.is_some() {
            return Err(Error::Spec(resolved.error(
                "[hooks]: the program has hooks of its own (ClusterBuilder::hooks); remove one of the two",
            )));
        }

        self.extras.hooks = Some(Runner::new(Arc::new(commands)));
        Ok(())
    }

    /// Returns the caller's journals or else `default`, combined with the shared store if there is one.
    fn choose_journals(&mut self, default: Arc<dyn Journals>) -> Arc<dyn Journals> {
        // If the caller has chosen journals, new operations go there and not into the shared store.
        let is_bypassed = self.journals.is_some();
        let local = self.journals.take().unwrap_or(default);
        let Some(shared) = self.store.take() else { return local };

        let store = Store::new(shared, local, is_bypassed);
        self.extras.store = Some(store.clone());
        Arc::new(store)
    }

    /// Validates the configuration, and applies its defaults. An error names its line if there is a file.
    fn resolve(&self) -> Result<Resolved, Error> {
        let file = self.source.as_ref().map(|source| source.file.as_path());
        let is_absolute = self.spec.cluster.journal.as_deref().is_some_and(Path::is_absolute);
        if self.directory.is_none() && !is_absolute {
            let what = "no journal directory is set, and a service cannot rely on its working directory; \
                        call ClusterBuilder::directory, or set journal in [cluster] to an absolute path";
            return Err(Error::Spec(SpecError::new(file, what)));
        }

        let directory = self.directory.as_deref().unwrap_or(Path::new("."));
        let directory = spec::local_directory(directory);
        let resolved =
            Resolved::with_credentials(&self.spec, &directory, file, self.supplied.credentials.is_some());
        resolved.map_err(|wrong| match &self.source {
            Some(source) => Error::Spec(source.error(wrong)),
            None => Error::Spec(SpecError::new(None, wrong.what)),
        })
    }
}

/// Rejects a name that looks like a misspelled built-in check, because the typo would silently disable a
/// safety rule. Other unknown names are accepted: they may belong to custom checks.
fn reject_misspelled_check(name: &str) -> Result<(), Error> {
    if catalogue().iter().any(|check| check.name == name) {
        return Ok(());
    }

    let built_in = catalogue().iter().filter(|check| !check.is_run_by_caller()).map(|check| check.name);
    let Some(near) = spec::closest_name(name, built_in) else { return Ok(()) };
    let what = format!("ClusterBuilder::refuse: there is no check {name}; did you mean {near}?");
    Err(Error::Spec(SpecError::new(None, what)))
}

//! The [`Cluster`] handle, and the methods that observe a cluster.

pub(crate) mod admission;
pub(crate) mod compare;
mod doubted_ranges;
mod follow;
pub(crate) mod identity;
pub(crate) mod journals;
mod notes;
mod running;

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use kwdb_scale_core::assess::{Finding, resolve};
use kwdb_scale_core::deploy::{DeployHost, DeployScript};
use kwdb_scale_core::execute::Ports;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::hook::Hook;
use kwdb_scale_core::kwbase::{ExpectedCluster, KwbaseHost};
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::observe::{Awaited, ObserveError, ObserveOptions, Observer, SeedRules, observe_hosts};
use kwdb_scale_core::plan::gateways;
use kwdb_scale_core::policy::Policy;
use kwdb_scale_core::ports::distance::unless_silent;
use kwdb_scale_core::ports::{Gateway, HostTransport, Journal, Journals, Notes, PortErrorKind, SharedStore};
use kwdb_scale_core::request::{Goal, Inventory, Options, Request};
use kwdb_scale_core::topology::{ClusterId, HostName, NodeClass};

use crate::access::{Access, expected, no_journal};
use crate::cluster::admission::Admission;
use crate::cluster::doubted_ranges::DoubtedRanges;
use crate::error::Error;
use crate::history::ownership::Ownership;
use crate::history::store::Store;
use crate::history::{Finished, Lasting};
use crate::hooks::Runner;
use crate::progress::{LastStarted, SimulatedLog};
use crate::text;

/// The deadline for optional reads, whose results only improve advice.
pub(crate) const OPTIONAL_READ_DEADLINE: Duration = Duration::from_secs(5);

type WrapPorts = Arc<dyn Fn(Ports) -> Ports + Send + Sync>;
type Check = Arc<dyn Fn(&Observation, &Request) -> BoxFuture<'static, Vec<Finding>> + Send + Sync>;

#[derive(Clone, Default)]
pub(crate) struct Extras {
    pub(crate) wrap: Vec<WrapPorts>,
    pub(crate) checks: Vec<Check>,
    /// Names of the checks whose warnings count as refusals.
    pub(crate) refuse: Vec<String>,
    pub(crate) hooks: Option<Runner>,
    pub(crate) store: Option<Store>,
}

/// A handle of a KWDB cluster, through which you change its members, and follow or resume those changes.
///
/// | to | call |
/// |---|---|
/// | get a handle | [`open`](Self::open) for a `cluster.toml`, or [`builder`](Self::builder) for a configuration in code |
/// | add, remove or replace nodes | [`plan`](Self::plan) a [`Change`](crate::Change), then [`start`](Self::start) the plan |
/// | see the warnings and the cost of a change first | [`review`](Self::review) |
/// | start a plan that has waited for its approval | [`recheck`](Self::recheck), then `start` with a [key](crate::Plan::key) |
/// | resume after a restart or a failure | [`supervise`](Self::supervise), or a [`Supervisor`](crate::Supervisor) to get the results too |
/// | follow, pause, resume or undo an operation by its id | [`operation`](Self::operation) |
/// | keep a node that is being decommissioned | [`Recommission`](crate::Recommission) |
/// | exit | [`close`](Self::close) |
/// | follow the progress of an operation | [`Operation::events`](crate::Operation::events) for your own, and [`follow`](Self::follow) or [`progress`](Self::progress) for any |
/// | see the nodes, their disks and the health of ranges | [`status`](Self::status) |
/// | find out which nodes to start while the cluster does not answer | [`outage`](Self::outage) |
/// | find and restore missing rows after a power cut | [`cure_rows`](Self::cure_rows) |
/// | list past operations | [`history`](Self::history) |
/// | ask before you reboot or wipe a machine | [`ok_to_stop`](Self::ok_to_stop), [`safe_to_wipe`](Self::safe_to_wipe) |
/// | leave all changes to a loop | [`Controller`](crate::controller::Controller) |
///
/// The handle is cheap to clone. Connections are opened on first use, and clones share them.
#[derive(Clone, Debug)]
pub struct Cluster(pub(crate) Arc<Inner>);

pub(crate) struct Inner {
    pub(crate) access: Arc<Access>,
    pub(crate) journals: Arc<dyn Journals>,
    /// The notes of this machine. A shared store has its own.
    pub(crate) notes: Arc<dyn Notes>,
    pub(crate) ownership: Arc<Ownership>,
    pub(crate) extras: Extras,
    pub(crate) last: Arc<LastStarted>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) doubted: DoubtedRanges,
    pub(crate) finished: Finished,
    pub(crate) lasting: Lasting,
}

impl fmt::Debug for Inner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Inner").field("journals", &self.journals).finish_non_exhaustive()
    }
}

/// # The configuration, the ports and raw facts
///
/// Most services need none of these.
impl Cluster {
    pub(crate) fn new(
        access: Access,
        journals: Arc<dyn Journals>,
        notes: Arc<dyn Notes>,
        ownership: Ownership,
        extras: Extras,
    ) -> Self {
        Self(Arc::new(Inner {
            access: Arc::new(access),
            journals,
            notes,
            ownership: Arc::new(ownership),
            extras,
            last: Arc::default(),
            admission: Arc::default(),
            doubted: DoubtedRanges::default(),
            finished: Finished::default(),
            lasting: Lasting::default(),
        }))
    }

    /// Returns a handle that has only the journals and the lock of this machine, and that closes with this one.
    pub(crate) fn without_store(&self) -> Self {
        let Inner { access, notes, ownership, extras, last, admission, .. } = &*self.0;
        let Some(store) = &extras.store else { return self.clone() };
        Self(Arc::new(Inner {
            access: access.clone(),
            journals: store.local.clone(),
            notes: notes.clone(),
            ownership: ownership.clone(),
            extras: Extras { store: None, ..extras.clone() },
            last: last.clone(),
            admission: admission.clone(),
            doubted: DoubtedRanges::default(),
            finished: Finished::default(),
            lasting: Lasting::default(),
        }))
    }

    pub(crate) fn gateways_of(&self, observation: &Observation) -> Vec<Gateway> {
        let inventory = self.inventory();
        let members = observation.of_class(NodeClass::Member);
        members.filter_map(|node| observation.gateway_of(node, &inventory)).collect()
    }

    /// Returns the configured hosts, in the form that planning uses.
    pub fn inventory(&self) -> Inventory {
        self.0.access.inventory()
    }

    /// Returns the thresholds and deadlines.
    pub fn policy(&self) -> &Policy {
        self.0.access.policy()
    }

    /// Returns the display name of the cluster from the configuration.
    pub fn label(&self) -> &str {
        self.0.access.label()
    }

    /// Returns the name that tells this cluster's pages from those of another. Labels need not differ.
    pub(crate) fn name_in_pages(&self) -> String {
        match self.0.access.real().and_then(|real| real.resolved.id.as_ref()) {
            Some(id) => format!("{}:{id}", self.label()),
            None => self.label().to_owned(),
        }
    }

    /// Returns the directory of the lock, which also holds the journals by default. Returns `None` for a
    /// simulation.
    pub fn journal_directory(&self) -> Option<&Path> {
        self.0.access.real().map(|real| real.resolved.journal.as_path())
    }

    /// Returns the kwbase configuration of each host. Empty for a simulation.
    pub fn hosts(&self) -> &[KwbaseHost] {
        self.0.access.real().map_or(&[], |real| real.resolved.hosts.as_slice())
    }

    /// Returns the adapter for KWDB's installation script, and the hosts that have the script. Returns `None`
    /// for a simulation.
    pub fn deploy_script(&self) -> Option<(&DeployScript<dyn HostTransport>, &[DeployHost])> {
        self.0.access.real().map(|real| (&*real.commands, real.resolved.deploy.as_slice()))
    }

    /// Returns the ports, for your own queries: SQL, host inspection, the lock and the clock.
    ///
    /// Actions through these ports use the command line on hosts, and are not journalled. They do not test
    /// which cluster they reach.
    pub fn ports(&self) -> Ports {
        self.ports_in(None)
    }

    /// Returns ports that refuse any other cluster than the expected one.
    pub(crate) fn ports_in(&self, expected: Option<ExpectedCluster>) -> Ports {
        self.customize_ports(self.0.access.observing_ports(expected))
    }

    pub(crate) fn ports_of(&self, observation: &Observation) -> Ports {
        self.ports_in(expected::by_observation(observation))
    }

    /// Returns the shared store, if there is one and it has not turned out to be
    /// [another cluster's](Self::check_store).
    pub fn store(&self) -> Option<&Arc<dyn SharedStore>> {
        self.0.extras.store.as_ref()?.shared()
    }

    /// The handles of a simulated store stand for several machines, which share nothing else.
    pub(crate) fn simulated_log(&self) -> Option<Arc<SimulatedLog>> {
        self.0.access.simulated_log().filter(|_| self.0.extras.store.is_none())
    }

    /// Puts in the lock of the shared store, if there is one, and then applies the caller's wrappers.
    fn customize_ports(&self, mut ports: Ports) -> Ports {
        if let Some(store) = &self.0.extras.store {
            ports.lock = store.lock(ports.lock, self.label());
        }
        self.0.extras.wrap.iter().fold(ports, |ports, wrap| wrap(ports))
    }

    /// Queries the id of the cluster.
    ///
    /// # Errors
    /// Returns [`Error::Unreadable`] if no seed answers.
    pub async fn id(&self) -> Result<ClusterId, Error> {
        self.read_id().await
    }

    fn read_id(&self) -> BoxFuture<'_, Result<ClusterId, Error>> {
        Box::pin(async move {
            let ports = self.ports();
            let id = Observer::new(&*ports.facts, &self.seed_rules(&ports).await).cluster_id().await;
            let id = id.map_err(|error| self.unreadable(error.kind(), error.chain()))?;
            self.0.ownership.evidence().note_answer(&id);
            Ok(id)
        })
    }

    async fn seed_rules(&self, ports: &Ports) -> SeedRules {
        // Another cluster of the folder may have taken one of our hosts since this handle was built.
        if let Some(folder) = self.journal_directory() {
            self.0.ownership.read_folder(folder).await;
        }
        SeedRules { clock: Some(ports.clock.clone()), ..self.0.ownership.evidence().seed_rules() }
    }

    /// Reads every fact about the cluster, including each range. For a summary, use [`status`](Self::status).
    ///
    /// # Errors
    /// Returns [`Error::Unreadable`] if no node answers or the user lacks the admin role. Other failures
    /// become unknown facts in the observation.
    pub async fn observe(&self) -> Result<Observation, Error> {
        self.observe_with(None, &Awaited::default()).await
    }

    /// Observes the cluster, unless it is silent for a few seconds.
    pub async fn observe_briefly(&self) -> Option<Observation> {
        unless_silent(OPTIONAL_READ_DEADLINE, tokio::time::sleep, self.observe()).await?.ok()
    }

    /// Reads only the nodes and their stores, which costs little even if the cluster has many ranges.
    pub(crate) async fn observe_nodes(&self) -> Result<Observation, Error> {
        let ports = self.ports();
        let rules = self.seed_rules(&ports).await;
        self.await_observation(Observer::new(&*ports.facts, &rules).nodes(), &Awaited::default()).await
    }

    /// Returns the ports that change the cluster through `gateways`, which must be remaining members.
    pub(crate) async fn acting_ports(
        &self,
        expected: Option<ExpectedCluster>,
        gateways: &[Gateway],
        journal: Arc<dyn Journal>,
    ) -> Result<Ports, Error> {
        Ok(self.customize_ports(self.0.access.acting_ports(expected, gateways, journal).await?))
    }

    /// Observes the cluster. With a request, also reads the facts that its checks need. `awaited` collects
    /// the hosts that have not answered, and the errors that may pass by themselves.
    pub(crate) fn observe_with<'a>(
        &'a self,
        request: Option<&'a Request>,
        awaited: &'a Awaited,
    ) -> BoxFuture<'a, Result<Observation, Error>> {
        Box::pin(async move {
            let mut observation = self.observe_before_deadline(request, awaited).await?;
            self.must_be_admin(&observation)?;
            let Some(request) = request else { return Ok(observation) };

            // A repair first undoes the operations that block it, so it is planned for the state after that.
            if request.operation.is_repair() {
                for past in self.operations_blocking_repair(&observation).await {
                    past.ledger().assume_gave_way(&mut observation);
                }
            }

            // Record whether an operation would decommission by RPC or by command line, through the members
            // that stay.
            let (change, _) = resolve(&observation, request);
            let leaving = change.remove.into_iter().collect();
            let gateways = gateways(&observation, request, &leaving);
            // If there is no gateway, the checks report why.
            if !gateways.is_empty() {
                observation.means = self
                    .acting_ports(expected::by_observation(&observation), &gateways, no_journal())
                    .await?
                    .control
                    .means();
            }
            Ok(observation)
        })
    }

    /// Observes the cluster through its seeds, within the configured deadline. `awaited` tracks the hosts
    /// that have not answered, so that a timeout can name them.
    async fn observe_before_deadline(
        &self,
        request: Option<&Request>,
        awaited: &Awaited,
    ) -> Result<Observation, Error> {
        let ports = self.ports();
        let options = ObserveOptions {
            request: request.cloned(),
            certificates: ports.certificates.clone(),
            awaited: awaited.clone(),
            clock: Some(ports.clock.clone()),
        };

        let rules = self.seed_rules(&ports).await;
        let observing = async {
            let mut observation = Observer::new(&*ports.facts, &rules).cluster(&options).await?;
            let lifecycle = match request {
                Some(request) => self.ports_in(expected::by_request(&observation, request)).lifecycle,
                None => ports.lifecycle.clone(),
            };

            let clock_for_deadline = None;
            observe_hosts(&mut observation, Some(&*lifecycle), &options, clock_for_deadline).await;
            Ok(observation)
        };
        self.await_observation(observing, awaited).await
    }

    /// Awaits `observing` until the configured deadline. After a timeout, `awaited` names the silent hosts.
    async fn await_observation(
        &self,
        observing: impl Future<Output = Result<Observation, ObserveError>>,
        awaited: &Awaited,
    ) -> Result<Observation, Error> {
        let deadline = self.0.access.observe_deadline();
        match tokio::time::timeout(deadline, observing).await {
            Ok(Ok(observation)) => {
                if let Some(id) = observation.cluster_id.known() {
                    self.0.ownership.evidence().note_answer(id);
                }
                Ok(observation)
            }
            Ok(Err(error)) => {
                let why = text::with_host_names(&error.chain(), &self.inventory());
                Err(self.unreadable(error.kind(), why))
            }
            Err(_) => {
                let why = describe_timeout(deadline, &awaited.hosts());
                Err(Error::unreadable(PortErrorKind::Deadline, why))
            }
        }
    }

    fn unreadable(&self, kind: PortErrorKind, mut why: String) -> Error {
        if kind.is_transient()
            && let Some(cluster) = self.0.ownership.evidence().cluster_in_doubt()
        {
            why.push_str(&format!(
                "; the journals know further members of cluster {cluster}: if that is yours, set it as id in [cluster]"
            ));
        }
        self.0.access.unreadable(kind, why)
    }

    fn must_be_admin(&self, observation: &Observation) -> Result<(), Error> {
        if observation.is_admin != Fact::Known(false) {
            return Ok(());
        }

        let user = self.0.access.user();
        let why = format!(
            "the cluster cannot be read: user '{user}' lacks the admin role, without which the topology \
             cannot be read; cure: GRANT admin TO {user}"
        );
        Err(Error::unreadable(PortErrorKind::Denied, why))
    }

    pub(crate) fn configured_hooks(&self) -> BTreeSet<Hook> {
        self.0.extras.hooks.as_ref().map(Runner::configured).unwrap_or_default()
    }

    /// Returns a request that concerns no host, for checks that run without a change.
    pub(crate) fn empty_request(&self) -> Request {
        let operation = Goal::ScaleOut { hosts: Vec::new() };
        Request { operation, inventory: self.inventory(), options: Options::default() }
    }

    /// Returns `true` if there is a shared store, but the caller has chosen another place for new journals.
    pub(crate) fn bypasses_store(&self) -> bool {
        self.0.extras.store.as_ref().is_some_and(|store| store.is_bypassed)
    }
}

fn describe_timeout(deadline: Duration, silent_hosts: &[HostName]) -> String {
    let seconds = deadline.as_secs_f32();
    if silent_hosts.is_empty() {
        return format!("the cluster cannot be read: no full answer within {seconds} s");
    }

    let hosts: Vec<String> = silent_hosts.iter().map(ToString::to_string).collect();
    format!(
        "the cluster answers SQL, but these hosts had not answered after {seconds} s: {}; check them, or \
         allow more time (observe_deadline in [sql])",
        hosts.join(", ")
    )
}

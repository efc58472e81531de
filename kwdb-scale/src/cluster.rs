//! The handle of a cluster: observing and planning.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use kwdb_scale_core::assess::{Assessment, Finding, Severity, assess_with, for_observation, resolve};
use kwdb_scale_core::deploy::{DeployHost, DeployScript};
use kwdb_scale_core::details::Details;
use kwdb_scale_core::execute::{ObserveOptions, Ports, observe, observe_details};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::hook::Hook;
use kwdb_scale_core::kwbase::KwbaseHost;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::plan::{Plan as CorePlan, check as check_plan, gateways, plan_assessed};
use kwdb_scale_core::policy::{Policy, REBALANCE_THRESHOLD, is_default};
use kwdb_scale_core::ports::{Gateway, HostTransport, Journal, Journals, PortErrorKind};
use kwdb_scale_core::request::{Inventory, Request};
use kwdb_scale_core::rows::{Query, Rows};
use kwdb_scale_core::topology::{ClusterId, NodeClass};

use crate::access::{Access, no_journal};
use crate::change::Change;
use crate::cure::Cure;
use crate::error::{Error, Refusal};
use crate::history::Past;
use crate::hooks::Runner;
use crate::operation::Last;
use crate::plan::Plan;
use crate::text;

/// The deadline for a read that only improves advice.
pub(crate) const OPTIONAL: Duration = Duration::from_secs(5);

type WrapPorts = Arc<dyn Fn(Ports) -> Ports + Send + Sync>;
type Check = Arc<dyn Fn(&Observation, &Request) -> BoxFuture<'static, Vec<Finding>> + Send + Sync>;

/// What the caller has added.
#[derive(Clone, Default)]
pub(crate) struct Extras {
    pub(crate) wrap: Vec<WrapPorts>,
    pub(crate) checks: Vec<Check>,
    /// Checks whose warnings refuse.
    pub(crate) refuse: Vec<String>,
    pub(crate) hooks: Option<Runner>,
}

/// A handle of a KWDB cluster, used to observe it, plan changes, and start or resume operations.
///
/// Connections are opened on first use. Clones share them.
#[derive(Clone, Debug)]
pub struct Cluster(pub(crate) Arc<Inner>);

pub(crate) struct Inner {
    pub(crate) access: Access,
    pub(crate) journals: Arc<dyn Journals>,
    pub(crate) extras: Extras,
    pub(crate) last: Last,
}

impl fmt::Debug for Inner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Inner").field("journals", &self.journals).finish_non_exhaustive()
    }
}

impl Cluster {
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

    /// Returns the directory of the lock, which also holds the journals by default. Returns `None` for a simulation.
    pub fn journal_directory(&self) -> Option<&Path> {
        self.0.access.real().map(|real| real.resolved.journal.as_path())
    }

    /// Returns the kwbase configuration of each host. Empty for a simulation.
    pub fn hosts(&self) -> &[KwbaseHost] {
        self.0.access.real().map_or(&[], |real| real.resolved.hosts.as_slice())
    }

    /// Returns the adapter for KWDB's installation script, and the hosts that have the script. Returns `None` for a simulation.
    pub fn deploy_script(&self) -> Option<(&DeployScript<dyn HostTransport>, &[DeployHost])> {
        self.0.access.real().map(|real| (&*real.commands, real.resolved.deploy.as_slice()))
    }

    /// Returns the ports, for your own queries: SQL, host inspection, the lock and the clock.
    ///
    /// Actions through these ports use the command line on hosts, and are not journalled.
    pub fn ports(&self) -> Ports {
        self.0.extras.wrap.iter().fold(self.0.access.reading(), |ports, wrap| wrap(ports))
    }

    /// Queries the id of the cluster.
    ///
    /// # Errors
    /// Returns [`Error::Unreadable`] if no seed answers.
    pub async fn id(&self) -> Result<ClusterId, Error> {
        let facts = self.ports().facts;
        let mut tried = Vec::new();
        let mut kind = PortErrorKind::Unreachable;
        for seed in facts.seeds() {
            match facts.fetch(&seed, &Query::Cluster).await.map(|answer| answer.rows) {
                Ok(Rows::Cluster(row)) => return Ok(row.cluster_id),
                Ok(_) => tried.push(format!("{seed} returned unexpected rows")),
                Err(e) => {
                    kind = e.kind();
                    tried.push(e.chain());
                }
            }
        }
        Err(Error::unreadable(kind, format!("the cluster cannot be read: {}", tried.join("; "))))
    }

    /// Reads the current state of the cluster.
    ///
    /// # Errors
    /// Returns [`Error::Unreadable`] if no node answers or the user lacks the admin role. Other failures become unknown facts in the
    /// observation.
    pub async fn observe(&self) -> Result<Observation, Error> {
        self.look(None).await
    }

    /// Observes the cluster, or returns `None` if that fails or is slow.
    pub(crate) async fn observe_briefly(&self) -> Option<Observation> {
        tokio::time::timeout(OPTIONAL, self.observe()).await.ok()?.ok()
    }

    /// The ports for acts, with the members that stay.
    pub(crate) async fn acting(
        &self,
        gateways: &[Gateway],
        journal: Arc<dyn Journal>,
    ) -> Result<Ports, Error> {
        let ports = self.0.access.acting(gateways, journal).await?;
        Ok(self.0.extras.wrap.iter().fold(ports, |ports, wrap| wrap(ports)))
    }

    pub(crate) async fn look(&self, request: Option<&Request>) -> Result<Observation, Error> {
        let ports = self.ports();
        let options = ObserveOptions {
            request: request.cloned(),
            certificates: ports.certificates.clone(),
            ..ObserveOptions::default()
        };
        let within = self.0.access.observe_deadline();
        let observing = observe(&*ports.facts, Some(&*ports.lifecycle), &options);
        let mut observation = match tokio::time::timeout(within, observing).await {
            Ok(Ok(observation)) => observation,
            Ok(Err(e)) => {
                return Err(Error::unreadable(e.kind(), text::with_hosts(&e.chain(), &self.inventory())));
            }
            Err(_) => {
                let hosts: Vec<String> =
                    options.awaited.hosts().iter().map(|host| host.to_string()).collect();
                let within = within.as_secs_f32();
                let why = match hosts.as_slice() {
                    [] => format!("the cluster cannot be read: no full answer within {within} s"),
                    hosts => format!(
                        "the cluster answers SQL, but these hosts had not answered after {within} s: {}; check them, or allow more time \
                         (observe_deadline in [sql])",
                        hosts.join(", ")
                    ),
                };
                return Err(Error::unreadable(PortErrorKind::Deadline, why));
            }
        };
        if observation.is_admin == Fact::Known(false) {
            let user = self.0.access.user();
            return Err(Error::unreadable(
                PortErrorKind::Denied,
                format!(
                    "the cluster cannot be read: user '{user}' lacks the admin role, without which the topology cannot be read; \
                     cure: GRANT admin TO {user}"
                ),
            ));
        }
        if let Some(request) = request {
            if request.operation.is_gone() {
                for past in self.hindering(&observation).await {
                    past.ledger().assume_gave_way(&mut observation);
                }
            }
            let leave = resolve(&observation, request).0.remove.into_iter().collect();
            let gateways = gateways(&observation, request, &leave);
            // Without anybody to ask, the checks say what is the matter.
            if !gateways.is_empty() {
                observation.means = self.acting(&gateways, no_journal()).await?.control.means();
            }
        }
        Ok(observation)
    }

    /// Plans a change without modifying the cluster.
    ///
    /// Right after another change, use [`plan_within`](Self::plan_within), which waits for the cluster to settle.
    ///
    /// # Errors
    /// Returns [`Error::Refused`] with all reasons and their cures.
    pub async fn plan(&self, change: impl Into<Change>) -> Result<Plan, Error> {
        let request = self.request(change)?;
        let observation = self.observe_for(&request).await?;
        self.plan_for(&observation, &request).await
    }

    /// Plans a change, and retries for up to `patience` while all refusals are temporary.
    ///
    /// Checks often refuse right after another change. For example, nodes report their disk usage only every 10 seconds.
    ///
    /// # Errors
    /// See [`plan`](Self::plan).
    pub async fn plan_within(&self, change: impl Into<Change>, patience: Duration) -> Result<Plan, Error> {
        let request = self.request(change)?;
        let observation = self.observe_within(&request, patience, |_| {}).await?;
        self.plan_for(&observation, &request).await
    }

    /// Builds the request for a change from this cluster's configuration.
    ///
    /// [`plan`](Self::plan) is this, [`observe_for`](Self::observe_for) and [`plan_for`](Self::plan_for). Call them separately if you also
    /// need the observation.
    ///
    /// # Errors
    /// Returns [`Error::Spec`] if certificates are requested but the configuration does not allow making them.
    pub fn request(&self, change: impl Into<Change>) -> Result<Request, Error> {
        let Change { goal, options } = change.into();
        let mut extra = goal.extra_options();
        extra.hooks = self.hooks();
        let request = Request { operation: goal.with(extra), inventory: self.inventory(), options };
        if !request.options.certificates.is_present() {
            self.0.access.may_certify(request.operation.joining())?;
        }
        Ok(request)
    }

    /// Returns the hooks that are configured.
    pub(crate) fn hooks(&self) -> BTreeSet<Hook> {
        self.0.extras.hooks.as_ref().map(Runner::configured).unwrap_or_default()
    }

    /// Observes the cluster for a request, including the hosts that will join and the means of decommissioning.
    ///
    /// For the removal of dead nodes, the result assumes that the operations which [give way](Self::gives_way_to_repair) are undone.
    ///
    /// # Errors
    /// See [`observe`](Self::observe).
    pub async fn observe_for(&self, request: &Request) -> Result<Observation, Error> {
        if !request.operation.extra_options().unlisted_gone {
            return self.look(Some(request)).await;
        }
        // A repair needs other facts.
        self.look(Some(&for_observation(request, &self.observe().await?))).await
    }

    /// Reads the facts that an observation has no fields for. A query that fails gives an unknown fact.
    pub async fn details(&self, observation: &Observation) -> Details {
        let mut details = observe_details(&*self.ports().facts, observation).await;
        self.add_own_details(observation, &mut details).await;
        details
    }

    /// Adds the details that come from the configuration and the journals.
    pub(crate) async fn add_own_details(&self, observation: &Observation, details: &mut Details) {
        details.configuration = self.configuration(observation).await;
        let has_removed = observation.of_class(NodeClass::Removed).next().is_some();
        let threshold = observation.setting(REBALANCE_THRESHOLD).known().copied().flatten();
        let may_be_paused = threshold.is_some_and(|value| !is_default(REBALANCE_THRESHOLD, value, None));
        // Without its journal a node counts as one that died, which is the safe side.
        if let Some(cluster) = observation.cluster_id.known().filter(|_| has_removed || may_be_paused)
            && let Ok(history) = self.history_of(cluster).await
        {
            details.stopped.extend(history.operations().flat_map(|past| &past.ledger().ended_there));
            let is_paused = |past: &&Past| past.ledger().restorable().contains_key(REBALANCE_THRESHOLD);
            details.paused_by =
                history.unfinished().into_iter().find(is_paused).map(|past| past.id().to_owned());
        }
    }

    /// Plans a request from its observation and the current [`details`](Self::details).
    ///
    /// # Errors
    /// Returns [`Error::Refused`] with all reasons and their cures.
    pub async fn plan_for(&self, observation: &Observation, request: &Request) -> Result<Plan, Error> {
        self.plan_assessed(observation, request, &self.assess_for(observation, request).await).await
    }

    /// Like [`plan_for`](Self::plan_for), but reuses the result of [`assess_for`](Self::assess_for).
    ///
    /// # Errors
    /// See [`plan_for`](Self::plan_for).
    pub async fn plan_assessed(
        &self,
        observation: &Observation,
        request: &Request,
        assessment: &Assessment,
    ) -> Result<Plan, Error> {
        let request = &*for_observation(request, observation);
        match plan_assessed(observation, assessment.clone(), request, self.policy()) {
            Ok(plan) => sound(&plan, Some(observation)).map(|()| Plan(plan)),
            Err(refusal) => {
                let cures = |finding: &Finding| Cure::of_assessed(assessment, finding, observation, request);
                Err(self.refusal(Refusal::new(refusal.findings, cures), observation, request).await)
            }
        }
    }

    /// Runs all checks for a request, including your [custom checks](crate::ClusterBuilder::check).
    pub async fn assess_for(&self, observation: &Observation, request: &Request) -> Assessment {
        let request = &*for_observation(request, observation);
        let mut details = self.details(observation).await;
        let mut assessment = assess_with(observation, &details, request, self.policy());
        if !assessment.refused() {
            details.stop_errors = self.try_stops(observation, request, &assessment.change.remove).await;
            if !details.stop_errors.is_empty() {
                assessment = assess_with(observation, &details, request, self.policy());
            }
        }
        assessment.findings.extend(self.findings(observation, request).await);
        self.refuse_warnings(&mut assessment.findings);
        assessment.findings.sort_by_key(|finding| Reverse(finding.severity));
        assessment
    }

    /// Runs the caller's checks.
    pub(crate) async fn findings(&self, observation: &Observation, request: &Request) -> Vec<Finding> {
        let (mut findings, deadline) = (Vec::new(), self.0.access.observe_deadline());
        let late = || {
            vec![Finding::new(
                "custom-check",
                Severity::Refuse,
                format!("a check of this program did not finish within {deadline:?}"),
            )]
        };
        for check in &self.0.extras.checks {
            findings.extend(
                tokio::time::timeout(deadline, check(observation, request)).await.unwrap_or_else(|_| late()),
            );
        }
        findings
    }

    pub(crate) fn refuse_warnings(&self, findings: &mut [Finding]) {
        for finding in findings {
            if finding.severity == Severity::Warn && self.0.extras.refuse.contains(&finding.check) {
                finding.severity = Severity::Refuse;
            }
        }
    }
}

/// Has a plan judged by the checker, which trusts no planner.
pub(crate) fn sound(plan: &CorePlan, observation: Option<&Observation>) -> Result<(), Error> {
    let violations = check_plan(plan, observation);
    if violations.is_empty() {
        return Ok(());
    }
    Err(Error::Unsound { plan: plan.id.clone(), violations })
}

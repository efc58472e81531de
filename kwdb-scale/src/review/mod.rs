//! Checks and plans changes.

mod configuration;
mod first;
mod forecast;
mod stop_trial;
mod waiting;

use std::cmp::Reverse;
use std::time::Duration;

use kwdb_scale_core::assess::{Assessment, Finding, Severity, assess_with, for_observation};
use kwdb_scale_core::details::Details;
use kwdb_scale_core::execute::observe_details;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::plan::plan_assessed;
use kwdb_scale_core::policy::{REBALANCE_THRESHOLD, is_default};
use kwdb_scale_core::request::Request;
use kwdb_scale_core::topology::NodeClass;

use crate::change::Change;
use crate::cluster::Cluster;
use crate::cure::Cure;
use crate::error::{Error, Refusal};
use crate::history::Past;
use crate::plan::{Plan, sound};

pub(crate) use configuration::resolve;

impl Cluster {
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

//! Checks and plans changes.

mod configuration;
mod first;
mod forecast;
mod inputs;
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
pub(crate) use inputs::OwnInputs;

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
}

impl Cluster {
    /// Runs all checks for a request, including your [custom checks](crate::ClusterBuilder::check).
    pub async fn assess_for(&self, observation: &Observation, request: &Request) -> Assessment {
        self.assess(observation, request).await
    }
}

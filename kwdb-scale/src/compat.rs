//! The deprecated methods of earlier releases.

use std::time::Duration;

use kwdb_scale_core::assess::{Assessment, Finding};
use kwdb_scale_core::execute::Awaited;
use kwdb_scale_core::forecast::Forecast;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::plan::Plan as CorePlan;
use kwdb_scale_core::request::Request;

use crate::change::Change;
use crate::cluster::Cluster;
use crate::cure::Cure;
use crate::error::Error;
use crate::history::Past;
use crate::operation::{Operation, ResumeOptions, Unfinished};
use crate::plan::Plan;
use crate::review::SharedRows;

impl Cluster {
    /// Builds the request for a change.
    #[deprecated(since = "0.1.1", note = "use `Cluster::review`")]
    #[doc(hidden)]
    pub fn request(&self, change: impl Into<Change>) -> Result<Request, Error> {
        self.request_for(change.into())
    }

    /// Observes the cluster for a request.
    #[deprecated(since = "0.1.1", note = "use `Cluster::review`")]
    #[doc(hidden)]
    pub async fn observe_for(&self, request: &Request) -> Result<Observation, Error> {
        self.observe_request(request, &Awaited::default()).await
    }

    /// Observes the cluster for a request, and waits up to `patience` while all refusals are temporary.
    #[deprecated(since = "0.1.1", note = "use `Cluster::review`")]
    #[doc(hidden)]
    pub async fn observe_within(
        &self,
        request: &Request,
        patience: Duration,
        waiting: impl FnMut(&[Finding]),
    ) -> Result<Observation, Error> {
        if patience.is_zero() {
            return self.observe_request(request, &Awaited::default()).await;
        }
        Ok(self.review_within(request, patience, &SharedRows::default(), waiting).await?.observation)
    }

    /// Runs all checks for a request.
    #[deprecated(since = "0.1.1", note = "use `Cluster::review`")]
    #[doc(hidden)]
    pub async fn assess_for(&self, observation: &Observation, request: &Request) -> Assessment {
        self.assess(observation, request, Awaited::default(), &SharedRows::default()).await
    }

    /// Plans a request from its observation.
    #[deprecated(since = "0.1.1", note = "use `Cluster::review`")]
    #[doc(hidden)]
    pub async fn plan_for(&self, observation: &Observation, request: &Request) -> Result<Plan, Error> {
        self.plan_or_refuse(
            observation,
            request,
            &self.assess(observation, request, Awaited::default(), &SharedRows::default()).await,
        )
        .await
    }

    /// Plans a request from the result of its checks.
    #[deprecated(since = "0.1.1", note = "use `Cluster::review`")]
    #[doc(hidden)]
    pub async fn plan_assessed(
        &self,
        observation: &Observation,
        request: &Request,
        assessment: &Assessment,
    ) -> Result<Plan, Error> {
        self.plan_or_refuse(observation, request, assessment).await
    }

    /// Compares the configuration with the cluster.
    #[deprecated(since = "0.1.1", note = "use `Cluster::review` or `Cluster::status`")]
    #[doc(hidden)]
    pub async fn described(&self, observation: &Observation, request: Option<&Request>) -> Vec<Finding> {
        self.compare_configuration(observation, request).await
    }

    /// Returns what must happen before any other change.
    #[deprecated(since = "0.1.1", note = "use `Review::first`")]
    #[doc(hidden)]
    pub async fn comes_first(&self, observation: &Observation) -> Option<Cure> {
        self.first_cure(observation).await.map(|(cure, _)| cure)
    }

    /// Returns the newest operation that is undone before dead nodes are removed.
    #[deprecated(since = "0.1.1", note = "use `Review::gives_way`")]
    #[doc(hidden)]
    pub async fn gives_way_to_repair(&self, observation: &Observation) -> Option<Past> {
        self.operations_blocking_repair(observation).await.into_iter().next()
    }

    /// Estimates the cost of a plan.
    #[deprecated(since = "0.1.1", note = "use `Review::forecast`")]
    #[doc(hidden)]
    pub async fn forecast(&self, observation: &Observation, plan: &CorePlan) -> Forecast {
        self.estimate_cost(observation, plan).await
    }

    /// Resumes an operation, and records the initiator.
    #[deprecated(since = "0.1.1", note = "use `resume_with`")]
    #[doc(hidden)]
    pub async fn resume_by(&self, past: &Past, by: impl Into<String>) -> Result<Operation, Error> {
        self.resume_with(past, ResumeOptions::default().by(by)).await
    }

    /// Resumes an operation although streams are enabled.
    #[deprecated(since = "0.1.1", note = "use `resume_with`")]
    #[doc(hidden)]
    pub async fn resume_ignoring_streams(&self, past: &Past) -> Result<Operation, Error> {
        self.resume_with(past, ResumeOptions::default().ignore_streams()).await
    }
}

impl Unfinished {
    /// Resumes it, and records the initiator.
    #[deprecated(since = "0.1.1", note = "use `resume_with`")]
    #[doc(hidden)]
    pub async fn resume_by(self, by: impl Into<String>) -> Result<Operation, Error> {
        self.resume_with(ResumeOptions::default().by(by)).await
    }
}

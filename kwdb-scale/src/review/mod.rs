//! Checks and plans changes.

pub(crate) mod again;
mod checks;
mod configuration;
mod first;
mod forecast;
mod inputs;
mod request;
mod shared_rows;
pub(crate) mod validate;
mod waiting;

use std::time::Duration;

use futures_util::future::BoxFuture;
use kwdb_scale_core::assess::{Assessment, Finding, for_observation};
use kwdb_scale_core::forecast::Forecast;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::observe::Awaited;
use kwdb_scale_core::plan::cure::Cure;
use kwdb_scale_core::plan::{Plan, Refusal, plan_assessed};
use kwdb_scale_core::request::Request;
use kwdb_scale_core::request::change::Change;
use serde::{Serialize, Serializer};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::error::Error;
use crate::history::Past;
use crate::review::validate::{must_be_acceptable, validate_plan};

pub(crate) use request::OnWait;
pub use request::ReviewRequest;
pub(crate) use shared_rows::SharedRows;

/// Everything that is known about a change before it starts. Returned by [`Cluster::review`].
#[derive(Clone, Debug)]
#[must_use = "the checks may have refused the change"]
#[non_exhaustive]
pub struct Review {
    /// The change, with the configured hosts and hooks.
    pub request: Request,
    /// The state of the cluster and its hosts. For the removal of dead nodes, it assumes that
    /// [`gives_way`](Self::gives_way) are undone.
    pub observation: Observation,
    /// The nodes that join and leave, and the [findings](Self::findings) with their remedies.
    pub assessment: Assessment,
    /// The cures for the refusals. Empty if there is a plan.
    pub cures: Vec<Cure>,
    /// The action that must precede any other change: to [wait](Cure::Wait) for a running operation, or to
    /// [resume](Cure::Resume) or [undo](Cure::Undo) one that left a node marked or half started.
    pub first: Option<Cure>,
    /// The unfinished operations that the removal of dead nodes undoes before it begins, newest first.
    pub gives_way: Vec<Past>,
    /// The plan. `None` if a check refuses the change.
    pub plan: Option<Plan>,
    /// The bytes to move, the duration, and the disk usage afterwards. `None` if there is no plan, or it is
    /// empty.
    ///
    /// The duration comes from recent removals if their journals are readable, and otherwise from the
    /// servers' settings.
    pub forecast: Option<Forecast>,
}

impl Review {
    /// Returns the refusals, warnings and notes of all checks.
    pub fn findings(&self) -> &[Finding] {
        &self.assessment.findings
    }

    /// Returns a JSON object with `refused`, `findings`, `cures`, `first`, `gives_way` (the ids of those
    /// operations), `plan` and `forecast`. The observation is left out, because it can be very large.
    pub fn to_json(&self) -> Value {
        json!({
            "refused": self.plan.is_none(),
            "findings": self.findings(),
            "cures": self.cures,
            "first": self.first,
            "gives_way": Vec::from_iter(self.gives_way.iter().map(Past::id)),
            "plan": self.plan,
            "forecast": self.forecast,
        })
    }

    /// Returns the plan.
    ///
    /// # Errors
    /// Returns [`Error::Refused`] with all reasons and their cures.
    pub fn into_plan(self) -> Result<Plan, Error> {
        self.plan.ok_or_else(|| Error::Refused(Refusal::with_cures(self.assessment.findings, self.cures)))
    }
}

/// Writes [`to_json`](Review::to_json).
impl Serialize for Review {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.to_json().serialize(serializer)
    }
}

/// # Planning a change
impl Cluster {
    /// Plans a change without modifying the cluster. Pass the plan to [`start`](Self::start).
    ///
    /// Planning [counts the rows](Self::compare_rows) of time-series replicas, **which can crash a member
    /// whose files a power cut has damaged.** The check `count-crashed` then refuses the change. Call a person
    /// instead of planning again. In a [`Review`], `assessment.rows` has that member as a value.
    ///
    /// Right after another change, use [`plan_within`](Self::plan_within), which waits for the cluster to
    /// settle. To show a person the warnings and the cost first, use [`review`](Self::review).
    ///
    /// # Errors
    /// Returns [`Error::Refused`] with all reasons and their cures. See also [`review`](Self::review).
    pub async fn plan(&self, change: impl Into<Change>) -> Result<Plan, Error> {
        self.plan_within(change, Duration::ZERO).await
    }

    /// Plans a change, and retries for up to `patience` while all refusals are temporary, or no member
    /// answers.
    ///
    /// Checks often refuse right after another change. For example, nodes report their disk usage only every
    /// 10 seconds.
    ///
    /// # Errors
    /// See [`plan`](Self::plan).
    pub async fn plan_within(&self, change: impl Into<Change>, patience: Duration) -> Result<Plan, Error> {
        let request = self.request_for(change.into())?;
        self.review_within(&request, patience, &SharedRows::default(), |_| {}).await?.into_plan()
    }

    /// Checks and plans a change, and estimates its cost, without modifying the cluster.
    ///
    /// Takes a [`Change`], or a [`ReviewRequest`] to wait for temporary refusals to clear. A refusal is part
    /// of the result, not an error. Like [`plan`](Self::plan), this can crash a member with damaged files.
    ///
    /// ```no_run
    /// # async fn example(cluster: kwdb_scale::Cluster) -> Result<(), kwdb_scale::Error> {
    /// let review = cluster.review(kwdb_scale::Change::remove(["n5"])).await?;
    /// for finding in review.findings() {
    ///     println!("{finding}");
    /// }
    /// if let Some(forecast) = &review.forecast {
    ///     println!("{forecast}");
    /// }
    /// let operation = cluster.start(review.into_plan()?).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::Unreadable`] if the cluster cannot be [observed](Self::observe), and [`Error::Spec`]
    /// if certificates are requested but the configuration does not allow making them, or if the change
    /// [accepts](Change::accept) a name that is no risk.
    pub async fn review<'a>(&self, change: impl Into<ReviewRequest<'a>>) -> Result<Review, Error> {
        let ReviewRequest { change, patience, on_wait, rows } = change.into();
        let request = self.request_for(change)?;
        let review = self.review_within(&request, patience, &rows, on_wait).await?;
        self.complete_review(review).await
    }

    /// Adds the cost of the change, and what must happen before it.
    fn complete_review(&self, mut review: Review) -> BoxFuture<'_, Result<Review, Error>> {
        Box::pin(async move {
            if let Some(plan) = &review.plan
                && !plan.is_empty()
            {
                review.forecast = Some(self.estimate_cost(&review.observation, plan).await);
                if plan.marks_dead_nodes() && self.has_unfinished_operations().await {
                    // Observe again, because the review's observation assumes that these operations are
                    // already undone.
                    review.gives_way = self.operations_blocking_repair(&self.observe().await?).await;
                }
            }

            review.first = self.first_cure(&review.observation).await.map(|(cure, _)| cure);
            if review.plan.as_ref().is_some_and(|plan| plan.marks_dead_nodes())
                && review.first.is_some()
                && let Some(displaced) = self.running_last_part().await
            {
                review.first = None;
                review.gives_way.insert(0, displaced);
            }
            Ok(review)
        })
    }

    async fn has_unfinished_operations(&self) -> bool {
        self.read_recent_history().await.is_ok_and(|history| !history.unfinished().is_empty())
    }

    pub(crate) fn request_for(&self, change: Change) -> Result<Request, Error> {
        let goal = change.goal().clone();
        let mut options = change.chosen_options().clone();
        must_be_acceptable(&options.accepted)?;
        options.hooks = self.configured_hooks();
        let request = Request { operation: goal, inventory: self.inventory(), options };

        // Unless the certificates are already installed, we must be able to issue them.
        if !request.options.certificates.is_present() {
            self.0.access.check_can_certify(request.operation.joining())?;
        }
        Ok(request)
    }

    /// Observes the cluster, the hosts that will join, and whether nodes are marked by admin RPC or by
    /// commands.
    pub(crate) async fn observe_request(
        &self,
        request: &Request,
        awaited: &Awaited,
    ) -> Result<Observation, Error> {
        // With `Change::members(…).gone()`, dead nodes that are not in the list turn the request into a
        // repair, which needs other facts. A first observation shows whether there are any.
        if request.options.unlisted_gone {
            let planned = for_observation(request, &self.observe().await?);
            return self.observe_with(Some(&planned), awaited).await;
        }

        // A large replacement goes one by one, and then uses the leaving nodes as gateways too.
        let observation = self.observe_with(Some(request), awaited).await?;
        let planned = for_observation(request, &observation);
        if planned.operation.is_one_by_one() == request.operation.is_one_by_one() {
            return Ok(observation);
        }
        self.observe_with(Some(&planned), awaited).await
    }

    /// Observes, checks and plans, without waiting for a refusal to pass. Leaves `first`, `gives_way` and
    /// `forecast` empty, which [`plan`](Self::plan) does not need. `rows` caches the search for short
    /// replicas between calls.
    pub(crate) fn review_once<'a>(
        &'a self,
        request: &'a Request,
        rows: &'a SharedRows,
    ) -> BoxFuture<'a, Result<Review, Error>> {
        Box::pin(async move {
            let awaited = Awaited::default();
            let observation = self.observe_request(request, &awaited).await?;
            if !for_observation(request, &observation).operation.is_repair() {
                self.check_store().await?;
            }

            let mut assessment = self.assess(&observation, request, awaited, rows).await;
            let (plan, cures) = match self.plan_or_refuse(&observation, request, &assessment).await {
                Ok(plan) => (Some(plan), Vec::new()),
                Err(Error::Refused(refusal)) => {
                    // The planner can add a refusal of its own.
                    assessment.findings.clone_from(&refusal.findings);
                    (None, refusal.cures)
                }
                Err(error) => return Err(error),
            };

            let request = request.clone();
            Ok(Review {
                request,
                observation,
                assessment,
                cures,
                first: None,
                gives_way: Vec::new(),
                plan,
                forecast: None,
            })
        })
    }

    pub(crate) async fn plan_or_refuse(
        &self,
        observation: &Observation,
        request: &Request,
        assessment: &Assessment,
    ) -> Result<Plan, Error> {
        let request = &*for_observation(request, observation);
        match plan_assessed(observation, assessment.clone(), request, self.policy()) {
            Ok(plan) => validate_plan(&plan, Some(observation)).map(|()| plan),
            Err(refusal) => Err(self.refusal_error(refusal, observation, request).await),
        }
    }
}

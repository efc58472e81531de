//! Finds out whether a plan that has waited can still be started.

use futures_util::future::BoxFuture;
use kwdb_scale_core::plan::{Drift, Start};
use kwdb_scale_core::request::change::Change;
use serde::Serialize;

use crate::cluster::Cluster;
use crate::error::Error;
use crate::history::{Past, State, key_in_id};
use crate::review::SharedRows;
use crate::review::validate::validate_plan;

/// What has become of a plan since it was made. Returned by [`Cluster::recheck`].
#[derive(Debug, Serialize)]
#[serde(rename_all = "snake_case")]
#[must_use]
pub enum Recheck {
    /// It can be started.
    Valid,
    /// It cannot be started now. [`Error::next`] says whether to wait or to call a person.
    NotNow(Error),
    /// The cluster has changed in these ways. Make a new plan.
    Outdated(Vec<Drift>),
    /// This operation carries it out, or has done so. With a key, it is the operation of that key in any state, and
    /// another start would only return it.
    AlreadyRun(Box<Past>),
}

/// # Checking a plan again
impl Cluster {
    /// Compares a plan with the cluster and the history, and repeats its checks. Call it when its approval arrives.
    /// Pass `&plan`, or the plan with its [key](crate::Plan::key).
    ///
    /// It changes nothing, takes no lock, counts no rows, and needs no consent. The operation checks everything once more.
    ///
    /// # Errors
    /// Returns [`Error::Unsound`] or [`Error::OtherCluster`] for a plan that can never start here, and fails if the
    /// cluster or the journals cannot be read.
    pub async fn recheck(&self, order: impl Into<Start>) -> Result<Recheck, Error> {
        self.compare_with_plan(order.into()).await
    }

    fn compare_with_plan(&self, order: Start) -> BoxFuture<'_, Result<Recheck, Error>> {
        Box::pin(async move {
            let plan = &order.plan;
            validate_plan(plan, None)?;
            self.must_be_cluster(&plan.cluster_id).await?;
            self.identify_store().await;

            if let Some(key) = key_in_id(&order)
                && let Some(past) = self.find_by_key(&key, plan).await?
            {
                return Ok(Recheck::AlreadyRun(Box::new(past)));
            }

            let has_effect =
                |past: &Past| !matches!(past.state(), State::Refused | State::Yielded | State::Undone);
            let run = match self.find_operation(&plan.id, has_effect).await? {
                Some(past) if !past.state().has_ended() => return Ok(Recheck::AlreadyRun(Box::new(past))),
                done => done,
            };

            let request = self.request_for(Change::from(&plan.request))?;
            let review = self.review_once(&request, &SharedRows::without_counting()).await?;
            let drift = plan.drift(&review.observation);

            // A plan that was carried out is valid again if the cluster is as before, as after a recommission.
            if let Some(done) = run.filter(|_| !drift.is_empty()) {
                return Ok(Recheck::AlreadyRun(Box::new(done)));
            }

            let mut obstacle = review.into_plan().err();
            if !plan.is_empty() {
                let order = plan.clone().approve(plan.consent().unwrap_or_default());
                obstacle = self.foresee_start(&order).await.err().or(obstacle);
            }

            // A member that is down, or another operation, changes the cluster only for a while.
            let may_pass = |error: &Error| error.is_transient() || matches!(error, Error::Unfinished { .. });
            Ok(match obstacle {
                Some(error) if drift.is_empty() || may_pass(&error) => Recheck::NotNow(error),
                _ if drift.is_empty() => Recheck::Valid,
                _ => Recheck::Outdated(drift),
            })
        })
    }
}

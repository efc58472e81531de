//! Waits for temporary refusals to clear.

use std::time::Duration;

use futures_util::future::BoxFuture;
use jiff::{SignedDuration, Timestamp};
use kwdb_scale_core::assess::details::Details;
use kwdb_scale_core::assess::{Finding, Retry, Severity, assess_with, for_observation};
use kwdb_scale_core::observe::{ObserveOptions, observe};
use kwdb_scale_core::ports::{Clock, PortError};
use kwdb_scale_core::request::Request;

use super::{Review, SharedRows};
use crate::cluster::Cluster;
use crate::error::Error;
use crate::time::later;

/// The shortest pause between two polls, whatever the policy says.
const LEAST_PAUSE: SignedDuration = SignedDuration::from_millis(100);

impl Cluster {
    /// Repeats a review for up to `patience` while all refusals are temporary, or no member answers.
    /// Calls `waiting` with the refusals before each pause.
    pub(crate) async fn review_within(
        &self,
        request: &Request,
        patience: Duration,
        rows: &SharedRows,
        mut waiting: impl FnMut(&[Finding]),
    ) -> Result<Review, Error> {
        let clock = self.ports().clock;
        let until = later(clock.now(), patience);

        loop {
            let review = match self.review_once(request, rows).await {
                // A cluster may answer no query for some seconds after a member has died.
                Err(Error::Unreadable(error)) if error.kind().is_transient() && clock.now() < until => {
                    waiting(&[unreadable_finding(&error)]);
                    self.pause_between_polls(&*clock, until).await;
                    continue;
                }
                result => result?,
            };

            let mut refusals: Vec<Finding> = review.assessment.refusals().cloned().collect();
            if refusals.is_empty() || !refusals.iter().all(Finding::may_pass) || clock.now() >= until {
                return Ok(review);
            }

            let planned = for_observation(request, &review.observation);

            // A full review runs commands on hosts, so poll with SQL alone until these refusals clear.
            while !refusals.is_empty() && clock.now() < until {
                waiting(&refusals);
                self.pause_between_polls(&*clock, until).await;
                refusals = self.recheck_by_sql(&refusals, &planned).await;
            }
            // Only another count settles a suspicion, and a node may have lost rows meanwhile.
            rows.expire();
        }
    }

    /// Sleeps for the policy's interval, but not beyond `until`.
    pub(crate) async fn pause_between_polls(&self, clock: &dyn Clock, until: Timestamp) {
        let pause = self.policy().poll.max(LEAST_PAUSE);
        clock.sleep_until(clock.now().checked_add(pause).unwrap_or(until).min(until)).await;
    }

    /// Rechecks `refusals` with SQL only, and returns those that still apply, with updated messages. Returns
    /// none if SQL fails, so that the next full review reports the error.
    fn recheck_by_sql<'a>(
        &'a self,
        refusals: &'a [Finding],
        request: &'a Request,
    ) -> BoxFuture<'a, Vec<Finding>> {
        Box::pin(async move {
            let facts = self.ports().facts;
            let options = ObserveOptions { request: Some(request.clone()), ..ObserveOptions::default() };
            let observing =
                tokio::time::timeout(self.0.access.observe_deadline(), observe(&*facts, None, &options));
            let Ok(Ok(observation)) = observing.await else { return Vec::new() };

            // The details are not read, so their refusals cannot pass here, and the next full review decides on them.
            let still_applies =
                |now: &&Finding| now.may_pass() && refusals.iter().any(|before| before.check == now.check);
            assess_with(&observation, &Details::default(), request, self.policy())
                .refusals()
                .filter(still_applies)
                .cloned()
                .collect()
        })
    }
}

fn unreadable_finding(error: &PortError) -> Finding {
    Finding::new("plan-facts", Severity::Refuse, "the cluster cannot be read")
        .evidence(error.chain())
        .retry(Retry::WhenFactChanges("membership".to_owned()))
}

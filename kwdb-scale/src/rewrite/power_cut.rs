//! The whole cure after a power cut, in one call.

use std::ops::{Bound, RangeBounds};
use std::time::Duration;

use futures_util::future::BoxFuture;
use jiff::Timestamp;
use kwdb_scale_core::comparison::rewrite::Window;
use tokio::time::sleep;

use super::{OnProgress, RewriteProgress, Rewritten, refusal, stop_on_request};
use crate::cluster::Cluster;
use crate::error::Error;
use crate::inspect::rows::RowStatus;

/// A member that has just started may be too far behind for a count.
const COMPARISONS: usize = 3;
const CATCH_UP: Duration = Duration::from_secs(5);

/// The options of [`Cluster::cure_rows`].
#[derive(Clone, Debug)]
#[must_use]
pub struct CureOptions {
    wait: Duration,
    window: Window,
}

impl Default for CureOptions {
    fn default() -> Self {
        Self { wait: Duration::from_mins(15), window: (Bound::Unbounded, Bound::Unbounded) }
    }
}

impl CureOptions {
    /// Sets how long the cure waits for the cluster and all its members. The default is 15 minutes.
    pub fn wait(self, wait: Duration) -> Self {
        Self { wait, ..self }
    }

    /// Writes only the rows whose timestamps lie in `window`, such as `start..end`.
    pub fn window(self, window: impl RangeBounds<Timestamp>) -> Self {
        Self { window: (window.start_bound().cloned(), window.end_bound().cloned()), ..self }
    }
}

/// The result of [`Cluster::cure_rows`].
#[derive(Clone, Debug)]
#[must_use = "a replica may still be short, and balancing may still be off"]
#[non_exhaustive]
pub struct Cured {
    /// The comparison before the first write.
    pub seen: RowStatus,
    /// The written rows and the remaining differences. `None` if the cure was declined.
    pub rewritten: Option<Rewritten>,
}

impl Cured {
    /// Returns `true` if all replicas are equal, and the cure has ended its hold.
    pub fn is_complete(&self) -> bool {
        self.rewritten.as_ref().is_some_and(|rewritten| rewritten.is_complete() && rewritten.are_all_proven)
    }
}

/// # The cure after a power cut
impl Cluster {
    /// Cures the time-series rows after a power cut, as `kwscale rewrite-rows` does. **Call it before the nodes start,**
    /// or as soon as you can.
    ///
    /// At the cluster's first answer, it switches time-series balancing off, and holds an unfinished operation still.
    /// It then waits for all members, and [compares the rows](Self::compare_rows). `approve` gets that result. Show it to
    /// a person, with [the risks](Rewritten::RISKS), and return it if they agree. They may also
    /// [name nodes to trust](RowStatus::trust). The cure then [rewrites the rows](Self::rewrite_rows), and restores
    /// balancing once all replicas are equal. An operation that it has held waits for its resume.
    ///
    /// If it ends in any other way, balancing stays off, [`status`](Self::status) says so, and the next call goes on. It
    /// holds the lock only for moments, so a repair can begin at any time. If the shared store is down, it uses a
    /// journal on this machine.
    ///
    /// ```no_run
    /// # async fn example(cluster: kwdb_scale::Cluster) -> Result<(), kwdb_scale::Error> {
    /// # async fn person_agrees(_: &kwdb_scale::RowStatus) -> bool { true }
    /// let approve = |seen| async move { person_agrees(&seen).await.then_some(seen) };
    /// let cured = cluster.cure_rows(Default::default(), approve, |progress| println!("{progress}")).await?;
    /// assert!(cured.is_complete());
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::Unreadable`] if the cluster does not answer in time. Returns [`Error::Refused`] if a member is
    /// missing then, or with another check of [`Rewritten::stopped_by`]. No row was written in either case.
    pub async fn cure_rows<F>(
        &self,
        options: CureOptions,
        approve: impl FnOnce(RowStatus) -> F,
        mut on_progress: impl FnMut(RewriteProgress) + Send,
    ) -> Result<Cured, Error>
    where
        F: Future<Output = Option<RowStatus>>,
    {
        let (cluster, seen) = self.hold_and_compare(&options, &mut on_progress).await?;

        let approved =
            if seen.has_values_to_compare() { approve(seen.clone()).await } else { Some(seen.clone()) };
        let rewritten = match approved {
            Some(approved) => Some(cluster.rewrite_rows(&approved, on_progress).await?),
            None => None,
        };
        Ok(Cured { seen, rewritten })
    }

    fn hold_and_compare<'a>(
        &'a self,
        options: &'a CureOptions,
        on_progress: OnProgress<'a>,
    ) -> BoxFuture<'a, Result<(Self, RowStatus), Error>> {
        let work = async move {
            let cluster = self.hold_until_all_are_up(options.wait, on_progress).await?;
            let seen = cluster.compare_caught_up(options.window, on_progress).await?;

            // Nobody should agree in vain. The answer may still accept that risk.
            cluster.may_rewrite_rows(&seen.clone().accept_lost_deletes()).await?;
            Ok((cluster, seen))
        };
        Box::pin(async move {
            tokio::select! {
                biased;
                () = self.0.admission.closed() => Err(refusal(stop_on_request())),
                result = work => result,
            }
        })
    }

    async fn compare_caught_up(
        &self,
        window: Window,
        on_progress: OnProgress<'_>,
    ) -> Result<RowStatus, Error> {
        let mut comparisons = 0;
        loop {
            let report = |counted, of| on_progress(RewriteProgress::Comparing { counted, of });
            let seen = self.compare_rows_with_window(window, report).await?;
            comparisons += 1;

            let found = &seen.comparison;
            let is_final =
                !found.may_reach_more_later() || !found.crashes.is_empty() || !found.failed.is_empty();
            if is_final || comparisons == COMPARISONS {
                return Ok(seen);
            }
            sleep(CATCH_UP).await;
        }
    }
}

//! Switches on the time-series balancing that an operation has left off until the rows are proven.

use kwdb_scale_core::assess::{Finding, Severity};
use kwdb_scale_core::comparison::Effort;
use kwdb_scale_core::execute::restore_held_balancing;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::policy::TS_REBALANCE;

use super::{OnProgress, RewriteProgress, Rewritten};
use crate::cluster::Cluster;
use crate::error::Error;
use crate::history::Past;
use crate::inspect::rows::Seen;

impl Cluster {
    /// Follows a rewrite that has left the tables of `seen` equal.
    pub(super) async fn release_balancing(
        &self,
        seen: &Seen,
        rewritten: &mut Rewritten,
        on_progress: OnProgress<'_>,
    ) {
        let Ok(now) = self.observe().await else { return };
        // An unfinished operation restores the setting itself, and a paused one needs it off.
        let Some(holder) = self.balancing_holder(&now).await.filter(|holder| holder.why().is_none()) else {
            return;
        };
        if !self.are_all_ranges_proven(seen, &now, on_progress).await {
            return;
        }

        match self.restore_balancing(&holder, &now).await {
            Ok(has_restored) => rewritten.has_restored_balancing = has_restored,
            Err(error) => {
                let message = format!("all replicas are equal, but {TS_REBALANCE} is still false: {error}");
                let finding = Finding::new("rewrite-setting", Severity::Refuse, message);
                rewritten.stopped_by = Some(finding.cure("remove the cause, and try again"));
            }
        }
    }

    async fn are_all_ranges_proven(
        &self,
        seen: &Seen,
        now: &Observation,
        on_progress: OnProgress<'_>,
    ) -> bool {
        if seen.are_others_still_equal(now) {
            return true;
        }
        if seen.has_gap {
            return false;
        }

        let report = &mut |counted, of| on_progress(RewriteProgress::Comparing { counted, of });
        let rows = self.compare_rows_with(now, Effort::Full, None, report).await;
        rows.doubted_ranges().is_empty() && !rows.may_reach_more_later()
    }

    /// Returns `false` if another operation has inherited the setting meanwhile.
    async fn restore_balancing(&self, holder: &Past, now: &Observation) -> Result<bool, Error> {
        let lock = self.lock("the end of a rewrite").await?;
        let restoring = async {
            if self.balancing_holder(now).await.is_none_or(|current| current.id() != holder.id()) {
                return Ok(false);
            }
            let settings = self.ports_of(now).settings;
            let result = restore_held_balancing(holder.ledger(), &*settings, &now.gateway).await;
            result.map(|()| true).map_err(|error| Error::port("the setting", error))
        };
        let result = restoring.await;
        lock.unlock().await;
        result
    }
}

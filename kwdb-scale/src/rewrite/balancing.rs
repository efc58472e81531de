//! Ends the holds that wait for a proof of the rows, and writes the journals of a cure.

use jiff::Timestamp;
use kwdb_scale_core::assess::{Finding, Severity};
use kwdb_scale_core::comparison::Effort;
use kwdb_scale_core::execute::{End, end_hold, release_balancing};
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::plan::{Plan, plan_nothing};
use kwdb_scale_core::policy::TS_REBALANCE;
use kwdb_scale_core::ports::{PortErrorKind, Ports};
use kwdb_scale_local::operator;

use super::{OnProgress, RewriteProgress, Rewritten};
use crate::cluster::Cluster;
use crate::error::Error;
use crate::history::{History, Past, State, truncate_name};
use crate::inspect::rows::Seen;
use crate::operation::CURE_LOCK_LABEL;

impl Cluster {
    /// Follows a rewrite that has left the tables of `seen` equal.
    pub(super) async fn release_holds(
        &self,
        seen: &Seen,
        rewritten: &mut Rewritten,
        on_progress: OnProgress<'_>,
    ) {
        let Ok(now) = self.observe().await else { return };
        let history = self.recent_history_in(&now).await;
        let is_held = find_stopped_holder(&history, &now).is_some()
            || history.balancing_holder(&now).is_some()
            || awaits_proof(&history, &now);

        if !is_held {
            rewritten.are_all_proven = seen.are_others_equal;
            return;
        }

        rewritten.are_all_proven =
            seen.are_others_still_equal(&now) || self.prove_all_ranges(&now, on_progress).await;
        if !rewritten.are_all_proven {
            return;
        }

        match self.with_lock_of_cure(async || self.end_holds(&now, &operator(), |_| true).await).await {
            Ok(has_restored) => rewritten.has_restored_balancing = has_restored,
            Err(error) => {
                let message =
                    format!("all replicas are equal, but {TS_REBALANCE} may still be false: {error}");
                let finding = Finding::new("rewrite-setting", Severity::Refuse, message);
                rewritten.stopped_by = Some(finding.cure("remove the cause, and try again"));
            }
        }
    }

    async fn prove_all_ranges(&self, now: &Observation, on_progress: OnProgress<'_>) -> bool {
        let report = &mut |counted, of| on_progress(RewriteProgress::Comparing { counted, of });
        let rows = self.compare_rows_with(now, Effort::Full, None, report).await;
        rows.doubted_ranges().is_empty() && !rows.may_reach_more_later()
    }

    /// Follows a count of the watch that has found all replicas equal. The caller holds the lock.
    pub(crate) async fn end_holds_of_watch(&self, now: &Observation, by: &str) -> Result<(), Error> {
        // The journal of any other stays as it is, because its resume counts by itself.
        let may_end = |past: &Past| past.ledger().only_holds() || past.state() == State::Paused;
        self.end_holds(now, by, may_end).await.map(drop)
    }

    /// Returns `true` if that has switched balancing on. An operation may have inherited the setting meanwhile.
    async fn end_holds(
        &self,
        now: &Observation,
        by: &str,
        may_end: fn(&Past) -> bool,
    ) -> Result<bool, Error> {
        let history = self.read_recent_history().await?.only(&self.id().await?);
        let failure = |error| Error::port("the setting or its journal", error);

        // A pause still needs balancing off, so it takes the setting over.
        let holder = history.balancing_holder(now).filter(|holder| holder.state().has_ended());
        let paused = history.unfinished().into_iter().find(|past| past.ledger().is_suspended());
        let heir = if holder.is_some_and(Past::is_of_rows) { paused } else { None };

        let mut has_restored = false;
        if let Some(past) = find_stopped_holder(&history, now).filter(|past| may_end(past)).or(heir)
            && let Some(End::Stopped(stopped)) = &past.ledger().ended
        {
            let ports = Ports { journal: self.open_journal(past.id()).await?, ..self.ports_of(now) };
            let from = heir.and(holder).map(Past::ledger);
            let ending = end_hold(past.ledger(), stopped, from, truncate_name(by), &ports, now);
            has_restored = ending.await.map_err(failure)?;
        }

        let must_record = if holder.is_some() { paused.is_none() } else { awaits_proof(&history, now) };
        if must_record {
            let (plan, ports) = self.open_journal_of_cure(now, by).await?;
            release_balancing(holder.map(Past::ledger), plan, &ports, now).await.map_err(failure)?;
            has_restored |= holder.is_some();
        }
        Ok(has_restored)
    }

    /// A journal that cannot be read must not hold the cure back.
    pub(crate) async fn recent_history_in(&self, now: &Observation) -> History {
        let history = self.recent_history().await.unwrap_or_default();
        now.cluster_id.known().map(|id| history.only(id)).unwrap_or_default()
    }

    /// The lock's last holder may have lost its power during an action, whose deadline the cure must not wait for.
    pub(crate) async fn with_lock_of_cure<T>(
        &self,
        work: impl AsyncFnOnce() -> Result<T, Error>,
    ) -> Result<T, Error> {
        let lock = self.lock_for_repair(CURE_LOCK_LABEL).await?;
        let result = work().await;
        lock.unlock().await;
        result
    }

    pub(crate) async fn open_journal_of_cure(
        &self,
        now: &Observation,
        by: &str,
    ) -> Result<(Plan, Ports), Error> {
        let plan = plan_nothing(now, &self.empty_request(), self.policy());
        let plan =
            plan.map_err(|why| Error::unreadable(PortErrorKind::Unreachable, format!("unknown: {why}")))?;

        let (_, journal) = self.create_journal(&plan.clone().into(), self.ports().clock.now(), by).await?;
        Ok((plan, Ports { journal, ..self.ports_of(now) }))
    }
}

/// Returns `true` if a journal has a finding that only the record of a proof ends, although no setting is held for it.
fn awaits_proof(history: &History, now: &Observation) -> bool {
    let has_crash = !history.standing_crashes(Some(now), Timestamp::MIN).is_empty();
    let is_inherited = history.last_balancing_holder().is_some_and(|holder| !holder.state().has_ended());
    (has_crash || history.last_short_finding().is_some()) && !is_inherited
}

/// Returns the operation that has stopped, and that holds its data or balancing, or would at its next run.
fn find_stopped_holder<'a>(history: &'a History, now: &Observation) -> Option<&'a Past> {
    let past = history.newest_unfinished().ok()??;
    let ledger = past.ledger();

    let is_holding = ledger.why_data_is_held().is_some()
        || ledger.held_balancing().is_some()
        || !ledger.find_restarted(now).is_empty();
    let is_resting = ledger.admitted && matches!(ledger.ended, Some(End::Stopped(_)));
    (is_holding && is_resting && !ledger.plan.request.operation.is_repair()).then_some(past)
}

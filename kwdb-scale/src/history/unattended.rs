//! Decides whether an operation may go on without a person. A controller and a service's own loop both use this.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use kwdb_scale_core::execute::{Cancel, End, Ledger, StopReason};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::plan::cure::Cure;
use kwdb_scale_core::warning::WarningKind;

use super::{History, Past, State};
use crate::next::Next;

/// These add up to the quarter of an hour after which a controller raises an alert.
const DELAYS: [Duration; 5] = [
    Duration::from_secs(30),
    Duration::from_secs(60),
    Duration::from_secs(120),
    Duration::from_secs(240),
    Duration::from_secs(480),
];

impl History {
    /// Returns what a service should do with an operation. `now` is the time of the observation by our clock.
    pub(crate) fn next_for(&self, past: &Past, observation: Option<&Observation>, now: Timestamp) -> Next {
        let next = next_by_ledger(past.ledger(), past.state(), past.stops);
        if past.is_stopped_for_rows {
            return Next::CallPerson;
        }
        if !matches!(next, Next::ResumeAfter(_)) {
            return next;
        }

        let is_abandoned = past.would_continue_plan() && !self.is_newest_unfinished(past);
        let cures = self.unattended_cures(past, observation, now);
        if is_abandoned || !allow_resume(&cures, past) { Next::CallPerson } else { next }
    }

    /// Returns the cures of an operation, without a resume that would remove a node which has returned.
    pub(crate) fn unattended_cures(
        &self,
        past: &Past,
        observation: Option<&Observation>,
        now: Timestamp,
    ) -> Vec<Cure> {
        let mut cures = self.outlook(past, observation).cures;
        if past.would_continue_plan()
            && observation.is_some_and(|seen| past.has_lost_node_returned(seen, now))
        {
            cures.retain(|cure| matches!(cure, Cure::Undo(_)));
        }
        cures
    }

    pub(crate) fn is_newest_unfinished(&self, past: &Past) -> bool {
        matches!(self.newest_unfinished(), Ok(Some(newest)) if newest.id() == past.id())
    }
}

/// The guard gives up if members keep failing during a removal. Each further attempt can cost live replicas, so a
/// person decides.
pub(crate) fn allow_resume(cures: &[Cure], past: &Past) -> bool {
    cures.iter().any(|cure| matches!(cure, Cure::Resume(_))) && !past.ledger().has_guard_given_up()
}

/// Returns the action that the operation's own state calls for, after this many `stops` in its current step.
pub(crate) fn next_by_ledger(ledger: &Ledger, why: Option<Why>, stops: usize) -> Next {
    let Some(why) = why else { return next_after_end(ledger) };
    match why {
        State::Running | State::LeftMoving | State::Paused => Next::Leave,
        _ if ledger.has_guard_given_up() => Next::CallPerson,
        // The run may have ended before it could stop for that crash.
        _ if !ledger.crashes.is_empty() && ledger.cancel != Some(Cancel::Undo) && !ledger.is_suspending() => {
            Next::CallPerson
        }
        State::Interrupted => Next::ResumeAfter(Duration::ZERO),
        // A stream stays enabled until someone switches it off.
        State::Stopped(reason) if reason == StopReason::Streams || !reason.is_resumable() => Next::CallPerson,
        State::Stopped(_) => {
            DELAYS.get(stops.saturating_sub(1)).copied().map_or(Next::CallPerson, Next::ResumeAfter)
        }
    }
}

fn next_after_end(ledger: &Ledger) -> Next {
    let has_found_loss = ledger.warnings().iter().any(|warning| warning.kind == WarningKind::ShortReplica);
    let keeps_balancing_off = ledger.held_balancing().is_some();
    let has_ended_streams = !ledger.ended_streams().is_empty();
    if has_found_loss || keeps_balancing_off || has_ended_streams || !ledger.crashes.is_empty() {
        return Next::CallPerson;
    }

    match ledger.ended {
        Some(End::Stopped(_)) => Next::PlanAgain,
        _ => Next::Leave,
    }
}

impl Past {
    /// Returns `false` if a resume would only complete an undo or a pause.
    pub(crate) fn would_continue_plan(&self) -> bool {
        self.ledger.cancel != Some(Cancel::Undo) && !self.ledger.is_suspending()
    }

    /// Returns `true` if a node that this repair takes for lost has run since that began, and is not
    /// marked. If the repair were resumed, it would remove the node at its next reboot.
    pub(crate) fn has_lost_node_returned(&self, observation: &Observation, now: Timestamp) -> bool {
        // Liveness records use the cluster's clock, so shift the repair's start if that is ahead of ours. If
        // it seems behind, the reading may just have been slow, so nothing is shifted.
        let ahead_by = observation.server_time.known().map(|time| time.duration_since(now));
        let shift = ahead_by.unwrap_or_default().max(SignedDuration::ZERO);
        let began = self.began().checked_add(shift).unwrap_or(Timestamp::MAX);

        let gone = self.ledger.plan.gone();
        gone.iter().filter_map(|id| observation.nodes.get(id)).any(|node| {
            let has_run = node.expiration.known().is_some_and(|end| *end > began);
            has_run && node.decommissioning == Fact::Known(false)
        })
    }
}

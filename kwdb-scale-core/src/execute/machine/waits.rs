//! Decides how long a step may wait, and how often it polls meanwhile.

use jiff::{SignedDuration, Timestamp};

use crate::execute::state::work::{Removal, Work};
use crate::execute::state::{Stage, State, scan_pause};
use crate::execute::steps::waits::interrupted;
use crate::execute::steps::waits::limits;
use crate::journal::{StopReason, Stopped};
use crate::plan::Step;
use crate::util::time::later;

/// Interval between polls while ranges drop replicas, and when the leaving nodes are almost empty.
const NEAR_THE_END: SignedDuration = SignedDuration::from_millis(500);
const SHORTEST_INTERVAL: SignedDuration = SignedDuration::from_millis(20);
/// The first interval after an action. Most show their effect at once.
const AFTER_ACTION: SignedDuration = SignedDuration::from_millis(250);
const POLLS_PER_CHECK: i32 = 3;

/// Returns the time limit of the current step, or of another stage of the run, such as an undo. It is longer
/// if the stage must wait for an interrupted action to end, or for an unanswered mark or recommission that
/// may still reach the cluster (a late call).
pub(super) fn time_limit(state: &State) -> SignedDuration {
    let mut limit = match state.stage {
        Stage::Step => limits::deadline(state),
        // Each of its waits has a limit of its own.
        Stage::Rows(_) => state.policy().empty_deadline,
        // The other stages have no deadline of their own in the policy, and borrow this one.
        _ => state.policy().join_deadline,
    };
    if state.timers.has_awaited_late_call() {
        limit = limit.saturating_add(state.policy().act_deadline);
    }
    limit.saturating_add(interrupted::extra_time(state))
}

/// Returns the stop for a wait that has reached its time limit. For a join, adds the end of the new node's
/// log.
pub(super) fn timed_out(state: &State, waiting_for: &str) -> Stopped {
    let message = format!("timed out after {:#} while waiting for {waiting_for}", time_limit(state));
    let mut stopped = Stopped::new(StopReason::Deadline, message);

    if let Work::Join(work) = &state.work
        && let Some(Step::Join { host, .. }) = state.current_step()
        && !work.started.log.is_empty()
    {
        stopped.evidence.clone_from(&work.started.log);
        stopped.next.push(format!(
            "read logs/kwbase.log in the first store on host {host}, and fix the cause; to undo the operation, \
             stop that node first"
        ));
    }
    stopped
}

/// Returns the time after the usual interval, or an earlier one if the step has asked for that or a pause is
/// due.
pub(super) fn time_of_next_poll(state: &State, at: Timestamp) -> Timestamp {
    let mut interval = usual_interval(state);
    if let Some(acted) = state.timers.acted_at()
        && !state.is_guarding()
    {
        // Each wait is as long as all before it together.
        interval = interval.min(at.duration_since(acted).max(AFTER_ACTION).max(scan_pause(state)));
    }
    if let Some(wake) = state.schedule.wake() {
        interval = interval.min(wake.duration_since(at)).max(SHORTEST_INTERVAL);
    }

    let next = later(at, interval);
    match state.ending.pause_time() {
        Some(due) if at < due => due.min(next),
        _ => next,
    }
}

/// Returns the interval between polls. It is usually `policy.poll`, but longer if listing all ranges is slow:
/// after a list that took 2 s, `scan_pause` is 18 s. The steps that empty nodes decide themselves how often
/// they list the ranges, so they need no such pause.
fn usual_interval(state: &State) -> SignedDuration {
    let poll = state.policy().poll;
    match &state.work {
        // The guard must notice a failed member quickly, so it gets the short interval too.
        _ if state.stage == Stage::Step && state.is_guarding() => poll.min(NEAR_THE_END),
        // Each of these polls inspects the hosts, and a finished comparison may wait for hours.
        Work::Preflight { .. } | Work::Recheck { .. } | Work::Continue { .. }
            if state.comparisons.grace().is_some() =>
        {
            poll.saturating_mul(POLLS_PER_CHECK).max(scan_pause(state))
        }
        Work::Empty(_) if state.guard.is_recommissioned() => poll.max(scan_pause(state)),
        Work::Empty(work) => interval_of_removal(&work.removal, poll),
        Work::MarkGone(work) if !work.gate.reads_health => poll,
        Work::Repair(removal) => interval_of_removal(removal, poll),
        _ => poll.max(scan_pause(state)),
    }
}

fn interval_of_removal(removal: &Removal, poll: SignedDuration) -> SignedDuration {
    if removal.moves.watch.ends_soon(poll) { poll.min(NEAR_THE_END) } else { poll }
}

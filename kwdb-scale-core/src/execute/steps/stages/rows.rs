//! Keeps a run from beginning to copy time-series ranges if their comparison would refuse a plan.

use crate::comparison::{Comparison, Crash};
use crate::execute::state::{Stage, State};
use crate::journal::{StopReason, Stopped};

/// Returns the stop of a run whose comparison has taken a member down.
pub(in crate::execute) fn stop_for_crash(state: &State, comparison: &Comparison) -> Option<Stopped> {
    let crash = comparison.crashes.first()?;
    let evidence = comparison.crashes.iter().skip(1).map(Crash::describe).collect();
    Some(stop(state, &crash.describe(), evidence, crash.cure()))
}

fn stop(state: &State, why: &str, evidence: Vec<String>, advice: String) -> Stopped {
    let (reason, message) = match state.stage {
        Stage::Preflight => (StopReason::Refused, format!("{why}; nothing was done")),
        _ => (StopReason::GateClosed, format!("no further node was marked or started: {why}")),
    };
    Stopped { reason, message, evidence, next: vec![advice] }
}

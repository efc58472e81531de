//! The rows in a repair, which counts none before it has restored its replicas.
//!
//! A member may have short replicas meanwhile, so the repair first switches time-series balancing off. Its *last
//! part* begins when the data is safe: it proves the rows, switches balancing on, and waits for balance. Without
//! that proof it still ends, because an unfinished operation would block the cure.

use crate::execute::event::Progress;
use crate::execute::state::State;
use crate::execute::steps::restore_setting::ensure_restored;
use crate::execute::steps::set_setting::{ensure_set, set_planned_rates};
use crate::execute::steps::vocabulary::names::names;
use crate::execute::steps::vocabulary::setting::{self, current_value, unless_done};
use crate::execute::steps::vocabulary::verdict::{Ctx, Verdict};
use crate::journal::{Act, ActResult, Record, Stopped};
use crate::policy::TS_REBALANCE;
use crate::rows::Query;
use crate::topology::release::Feature;
use crate::warning::{Warning, WarningKind};

/// Each failed write delays the repair.
const MOST_WRITES: u32 = 2;

/// Returns `true` for a repair before its last part.
pub(super) fn is_urgent(state: &State) -> bool {
    state.is_repair() && !state.ledger.is_data_safe()
}

/// Returns `true` if that comes before the current step: at the start, and again if the proof is given up.
pub(in crate::execute) fn must_switch_balancing_off(state: &State) -> bool {
    let State { ledger, comparisons, .. } = state;
    let can_compare = comparisons.are_needed()
        && comparisons.has_replicated_series()
        && ledger.plan.capabilities().has(Feature::RowCounts);
    let is_time = is_urgent(state) || ledger.are_rows_unproven();
    is_time && can_compare && !ledger.skips_counts() && !state.is_balancing_settled
}

/// Returns `None` if the step may go on. The repair does not wait for the value to show.
pub(in crate::execute) fn switch_balancing_off(ctx: &mut Ctx<'_>) -> Option<Verdict> {
    if !must_switch_balancing_off(ctx.state) {
        return None;
    }

    let outcome = match &ctx.state.ledger.last {
        Some((Act::SetSetting { name, .. }, result)) if name == TS_REBALANCE => Some(result.clone()),
        _ => None,
    };
    match outcome {
        Some(ActResult::Failed { kind, message })
            if !kind.is_transient() || ctx.state.timers.failures() >= MOST_WRITES =>
        {
            warn_that_balancing_stays_on(ctx, &message);
        }
        Some(ActResult::Done(_)) => {}
        // Old releases lack the setting.
        _ if current_value(ctx, TS_REBALANCE) == Some(None) => {}
        _ if current_value(ctx, TS_REBALANCE).is_none() && !ctx.gate_closed_for().is_zero() => {
            warn_that_balancing_stays_on(ctx, "no member has reported its value");
        }
        _ => {
            let writing = unless_done(ensure_set(ctx, TS_REBALANCE, "false"));
            let ledger = &ctx.state.ledger;
            let is_ours = writing.is_some() || ledger.restorable().contains_key(TS_REBALANCE);
            if is_ours && !ledger.is_balancing_held() {
                ctx.records.push(Record::BalancingHeld);
            }
            if writing.is_some() {
                return writing;
            }
        }
    }

    // Neither a failed write nor a wait counts against the step.
    ctx.state.timers.turn_to_next_action();
    ctx.state.timers.note_preconditions_met();
    ctx.state.is_balancing_settled = true;
    Some(Verdict::Again)
}

fn warn_that_balancing_stays_on(ctx: &mut Ctx<'_>, why: &str) {
    let text = format!(
        "{TS_REBALANCE} could not be set to false: {why}; the repair goes on, and if a replica is short, balancing \
         can copy it over a complete one"
    );
    ctx.warn(Warning::new(WarningKind::BalancingNotStopped, text).with_setting(TS_REBALANCE));
}

/// Returns the queries for the settings that the last part restores, or sets again.
pub(super) fn queries(state: &State) -> Vec<Query> {
    let mut settings = state.ledger.temporary_settings();
    settings.retain(|name, _| name != TS_REBALANCE);
    if !state.is_repair() || settings.is_empty() {
        return Vec::new();
    }
    setting::queries(settings.into_keys().collect()).into()
}

/// Lets the hooks end, restores every setting but balancing, and reports that the data is safe.
pub(super) fn finish_urgent_part(ctx: &mut Ctx<'_>) -> Verdict {
    if ctx.state.hooks.current().is_some() {
        return Verdict::AwaitHook;
    }

    // In this order, the rates are restored before the timeout that they depend on.
    for name in ctx.state.ledger.restorable().keys().rev().filter(|name| *name != TS_REBALANCE) {
        if let Some(verdict) = unless_done(ensure_restored(ctx, name)) {
            return verdict;
        }
    }

    let text = format!(
        "the data is safe: the replicas of {} are restored; the rest of the repair compares the time-series rows, \
         and can be paused",
        names(&ctx.state.ledger, &ctx.state.ledger.plan.change.remove)
    );
    ctx.records.push(Record::DataSafe);
    ctx.notify.push(Progress::Note { text });
    Verdict::Again
}

/// Sets the requested rate again, if a wait for balance follows the proof.
pub(super) fn prepare_for_balance(ctx: &mut Ctx<'_>) -> Option<Verdict> {
    if ctx.state.is_repair() { set_planned_rates(ctx) } else { None }
}

/// Lets the repair end with balancing off, where another operation would stop.
pub(super) fn give_up_proof(ctx: &mut Ctx<'_>, stopped: Stopped) -> Verdict {
    ctx.state.comparisons.put_result_aside();
    ctx.state.is_balancing_settled = false;

    let why = stopped.message;
    ctx.records.push(Record::RowsUnproven { why: why.clone() });
    ctx.note(why.clone());
    Verdict::Done(why)
}

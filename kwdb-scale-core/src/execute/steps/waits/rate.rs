//! Raises the rate of relational copies while a step waits for large ones, as far as the clients bear it.
//!
//! Only a setting that follows its default is raised, and each new value begins with a restore. So a person's value
//! always stays, and the journal never has to tell two values of ours apart. A pause and an undo restore the settings
//! like those of a planned rate.

use jiff::Timestamp;

use crate::assess::time_budget_for_higher_rate;
use crate::execute::event::Look;
use crate::execute::moves::nudge::Nudges;
use crate::execute::state::State;
use crate::execute::steps::restore_setting::ensure_restored;
use crate::execute::steps::vocabulary::setting::{self, current_value, stored_value, unless_done};
use crate::execute::steps::vocabulary::verdict::{Ctx, Verdict};
use crate::journal::{Act, ActResult, Record};
use crate::policy::{RATE_SETTINGS, REBALANCE_RATE, RECOVERY_RATE, TIME_BUDGET};
use crate::rows::Query;
use crate::words::{parse_size, size};

/// Both kinds of copies wait for the same receivers, so a slow one would hold up the other.
const RATES: [&str; 2] = [RECOVERY_RATE, REBALANCE_RATE];

/// Returns `true` if the rate is to be raised, or may have to be restored.
fn is_in_play(state: &State, nudges: &Nudges) -> bool {
    let is_raised = || state.ledger.restorable().keys().any(|name| RATE_SETTINGS.contains(&name.as_str()));
    let is_guard_busy = state.is_guarding() || state.guard.is_recommissioned();
    state.ledger.plan.request.options.rate.is_none()
        && !is_guard_busy
        && (nudges.rate_factor() > 1 || is_raised())
}

pub(in crate::execute) fn add_queries(state: &State, nudges: &Nudges, at: Timestamp, look: &mut Look) {
    if is_in_play(state, nudges)
        && let Some(via) = state.gateways(at).first()
    {
        for query in
            setting::queries(RATE_SETTINGS.map(str::to_owned).into()).into_iter().chain([Query::Sizes])
        {
            look.add(&via.sql_address, query);
        }
    }
}

/// Returns the step's `verdict`, unless a setting has to change first. A step is done only after the
/// settings are restored.
pub(in crate::execute) fn adjust(ctx: &mut Ctx<'_>, nudges: &mut Nudges, verdict: Verdict) -> Verdict {
    if !is_in_play(ctx.state, nudges) {
        return verdict;
    }
    let change = match verdict {
        Verdict::Done(_) => {
            // The polls after a restore may be too few to prove the step done again, and must not raise the rate.
            nudges.stop_raising_rate();
            RATE_SETTINGS.iter().rev().find_map(|name| restore(ctx, name))
        }
        // An action would cancel the requests that go out with the next poll.
        Verdict::Moving(_) | Verdict::Wait(_) if !ctx.state.requests.has_due() => {
            follow_factor(ctx, nudges.rate_factor())
        }
        _ => None,
    };
    change.unwrap_or(verdict)
}

fn restore(ctx: &mut Ctx<'_>, name: &str) -> Option<Verdict> {
    if !ctx.state.ledger.restorable().contains_key(name) {
        return None;
    }
    unless_done(ensure_restored(ctx, name))
}

fn follow_factor(ctx: &mut Ctx<'_>, factor: u64) -> Option<Verdict> {
    // A higher rate is only a help, so its failure must not stop the operation. The end of the step restores it.
    if let Some((Act::SetSetting { .. } | Act::RestoreSetting { .. }, ActResult::Failed { .. })) =
        ctx.state.ledger.last
    {
        return None;
    }

    // The factor has only just risen, so this poll has not read the settings.
    if ctx
        .looked
        .replies
        .iter()
        .all(|reply| reply.result.is_ok() && !matches!(reply.query, Query::StoredSettings(_)))
    {
        ctx.wake(ctx.at);
    }

    let factor = if RATES.iter().any(|name| is_chosen_by_person(ctx, name)) { 1 } else { factor };
    RATES.iter().find_map(|name| multiply(ctx, name, factor))
}

fn is_chosen_by_person(ctx: &Ctx<'_>, name: &str) -> bool {
    let has_row = stored_value(ctx, name).flatten().is_some();
    let ours = ctx.state.ledger.restorable().remove(name).map(|saved| saved.ours);
    has_row && current_value(ctx, name).flatten() != ours
}

fn multiply(ctx: &mut Ctx<'_>, name: &str, factor: u64) -> Option<Verdict> {
    let current = current_value(ctx, name)??;
    let stored = stored_value(ctx, name)?;
    let default = u64::from(ctx.plan().capabilities().snapshot_mib_per_s()) << 20;
    let wanted = default * factor;
    if parse_size(&current) == Some(wanted) {
        return None;
    }
    if stored.is_some() {
        return restore(ctx, name);
    }
    if factor == 1 {
        return None;
    }

    let largest = ctx.queried().sizes.known()?.iter().filter_map(|row| row.largest_replica).max();
    if !ctx.state.ledger.restorable().contains_key(TIME_BUDGET)
        && let Some(budget) = time_budget_for_higher_rate(ctx.obs, largest)
    {
        return set(ctx, TIME_BUDGET, budget);
    }
    set(ctx, name, size(wanted))
}

fn set(ctx: &mut Ctx<'_>, name: &str, value: String) -> Option<Verdict> {
    let old = current_value(ctx, name)?;
    let stored = stored_value(ctx, name)?;

    ctx.records.push(Record::SettingFound { name: name.to_owned(), stored });
    Some(Verdict::Act(Act::SetSetting { name: name.to_owned(), value, old }))
}

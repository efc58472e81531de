//! The stage that gives every time-series range a good count, or stops the operation.
//!
//! It has the rows compared, and removes what stands in the way: it waits for a member that restarts, switches
//! balancing off if KWDB moves ranges faster than they are counted, and [cures](super::cure) short copies. Before
//! the operation is admitted it changes nothing, and the preflight judges the result.

use jiff::Timestamp;

use super::hold;
use super::stops::{self, wait_until_stalled};
use super::{cure, repair};
use crate::comparison::{Comparison, Effort};
use crate::execute::event::{Look, Progress};
use crate::execute::state::work::Proving;
use crate::execute::state::{Occasion, Stage, State};
use crate::execute::steps::restore_setting::ensure_restored;
use crate::execute::steps::set_setting::switch_balancing_off;
use crate::execute::steps::vocabulary::names::{name, names};
use crate::execute::steps::vocabulary::setting::unless_done;
use crate::execute::steps::vocabulary::verdict::{Ctx, Verdict, fallen_members};
use crate::execute::steps::vocabulary::view::{count_usable_members, health_problems, poll_gateways};
use crate::fact::Fact;
use crate::journal::Record;
use crate::observation::full_survey;
use crate::policy::{MIN_MEMBERS, TS_REBALANCE};
use crate::rows::Query;
use crate::topology::{NodeClass, NodeId};
use crate::warning::{Warning, WarningKind};

/// A member that falls more often is not being restarted, but keeps failing.
const MOST_FALLS: u32 = 3;

pub(in crate::execute) fn build_poll(state: &State, work: &Proving, at: Timestamp) -> Look {
    let mut queries = full_survey();
    queries.retain(|query| !matches!(query, Query::Jobs));
    queries.push(Query::StoredSettings(vec![TS_REBALANCE.to_owned()]));
    queries.extend(cure::query(work));
    queries.extend(repair::queries(state));
    poll_gateways(state, at, &queries, &[Query::Liveness])
}

pub(in crate::execute) fn decide(ctx: &mut Ctx<'_>, work: &mut Proving) -> Verdict {
    let Stage::Rows(occasion) = ctx.state.stage else { return Verdict::Again };

    // Only an admitted operation can pause. Its resume goes on with the counts.
    if !ctx.state.ledger.admitted && ctx.state.ending.is_pausing() {
        return Verdict::Done("the pause has interrupted the comparison of rows".to_owned());
    }

    if repair::is_urgent(ctx.state) {
        return repair::finish_urgent_part(ctx);
    }

    let holding = if occasion == Occasion::Hold { hold_still(ctx, work) } else { None };
    match holding.unwrap_or_else(|| prove(ctx, work, occasion)) {
        Verdict::Stop(stopped) if ctx.state.is_repair() => repair::give_up_proof(ctx, stopped),
        // A stop would leave the node marked, and KWDB would go on emptying it.
        Verdict::Stop(stopped) if occasion == Occasion::Midway => hold::begin(ctx, stopped.message),
        verdict => verdict,
    }
}

/// Returns `None` once no data moves, and the hold may count.
fn hold_still(ctx: &mut Ctx<'_>, work: &mut Proving) -> Option<Verdict> {
    if !ctx.state.ledger.is_data_held() {
        let is_accepted = ctx.state.ledger.ignores_short_replicas();
        return is_accepted.then(|| Verdict::Done("the risk of short replicas is accepted".to_owned()));
    }
    if let Some(verdict) = hold::stop_moves(ctx) {
        return Some(verdict);
    }

    if ctx.state.ledger.only_holds() {
        return Some(Verdict::Stop(stops::for_cure(ctx.state)));
    }
    if let Some(member) = ctx.state.returns.find_crashing(MOST_FALLS) {
        return Some(Verdict::Stop(stops::for_crash_loop(ctx.state, member)));
    }

    // A member that is down may have the only complete replicas.
    work.awaited = fallen_members(ctx);
    None
}

fn prove(ctx: &mut Ctx<'_>, work: &mut Proving, occasion: Occasion) -> Verdict {
    if let Some(why) = ctx.obs.membership.why_unknown().or(ctx.obs.ranges.why_unknown()) {
        return wait_until_stalled(ctx, format!("the members and ranges to be read: {why}"));
    }
    if let Some(stopped) = stops::for_crashes(ctx.state, Some(ctx.obs)) {
        return Verdict::Stop(stopped);
    }

    match ctx.state.comparisons.unjudged() {
        Some((sample, _)) if occasion == Occasion::Midway => {
            cure_with_balancing_off(ctx, work, &sample).unwrap_or_else(|| {
                // The next sample counts the new copies.
                ctx.state.comparisons.put_result_aside();
                Verdict::Again
            })
        }
        None if occasion == Occasion::Midway => Verdict::Done("the short copies are replaced".to_owned()),
        Some((result, effort)) => judge(ctx, work, occasion, &result, effort),
        None => compare_once_members_are_up(ctx, work),
    }
}

fn judge(
    ctx: &mut Ctx<'_>,
    work: &mut Proving,
    occasion: Occasion,
    result: &Comparison,
    effort: Effort,
) -> Verdict {
    if let Some(cut) = result.describe_cut(effort) {
        if result.fallen.is_empty() {
            return Verdict::Stop(stops::for_cut(ctx.state, &cut, result));
        }
        return await_fallen(ctx, work, result.fallen.clone());
    }

    let is_judged_here = ctx.state.ledger.admitted && !ctx.state.ledger.ignores_short_replicas();
    let is_cured_by_plan = occasion != Occasion::End && ctx.state.ledger.is_cure_of(result.differing());
    let must_agree = is_judged_here && !is_cured_by_plan;
    if must_agree && !result.short.is_empty() {
        return cure_with_balancing_off(ctx, work, result).unwrap_or_else(|| compare_again(ctx));
    }
    if effort.is_midway() {
        return compare_again(ctx);
    }

    if effort.is_proof() && result.short.is_empty() && has_passing_gap(ctx, result) {
        return compare_once_healthy(ctx, work, result);
    }
    if must_agree && !result.suspected.is_empty() {
        return Verdict::Stop(stops::for_suspicion(ctx.state, result));
    }
    if is_judged_here && !result.failed.is_empty() {
        return Verdict::Stop(stops::for_failures(ctx.state, result));
    }
    if is_judged_here && !result.changed.is_empty() && occasion == Occasion::Move {
        return outrun_changes(ctx, work, result);
    }

    let is_only_leaving_short = is_cured_by_plan && !result.short.is_empty() && !result.awaits_health;
    if occasion == Occasion::Hold && is_only_leaving_short {
        ctx.records.push(Record::HoldEnded);
    } else if let Some(verdict) = release_balancing(ctx, result, effort) {
        return verdict;
    }
    let is_current = result.changed.is_empty() || (is_judged_here && occasion != Occasion::Hold);
    ctx.state.comparisons.keep_proof(ctx.state.ledger.cursor, is_current);
    Verdict::Done("the rows of time-series replicas are compared".to_owned())
}

fn restore_balancing(ctx: &mut Ctx<'_>) -> Option<Verdict> {
    // A pause still needs it off.
    if !ctx.state.ledger.holds_balancing_for_rows() || ctx.state.ledger.suspended.is_some() {
        return None;
    }
    unless_done(ensure_restored(ctx, TS_REBALANCE))
}

/// Restores the balancing that was off for the rows. If it is held, that needs a proof of all ranges.
fn release_balancing(ctx: &mut Ctx<'_>, result: &Comparison, effort: Effort) -> Option<Verdict> {
    let ledger = &ctx.state.ledger;
    let needs_proof = ledger.admitted && (ledger.is_balancing_held() || ctx.state.is_repair());
    let has_doubts = result.differing().next().is_some() || !result.failed.is_empty() || result.awaits_health;
    if needs_proof && (has_doubts || !effort.is_proof()) {
        let stopped = stops::until_healthy(ctx.state, &result.to_string());
        return (ctx.state.is_repair() || ledger.is_data_held()).then_some(Verdict::Stop(stopped));
    }

    // The hold would switch balancing off again.
    if ledger.is_data_held() {
        ctx.records.push(Record::HoldEnded);
        return Some(Verdict::Again);
    }
    if let Some(verdict) = repair::prepare_for_balance(ctx).or_else(|| restore_balancing(ctx)) {
        return Some(verdict);
    }
    if needs_proof {
        ctx.records.push(Record::RowsProven { is_complete: result.are_all_equal() });
    }
    None
}

/// Returns `true` if the replicas that were left out can be counted soon. Those of a member that is down cannot,
/// and its return voids the proof.
fn has_passing_gap(ctx: &Ctx<'_>, result: &Comparison) -> bool {
    let is_member_down = ctx.obs.of_class(NodeClass::Dead).next().is_some();
    result.awaits_health && !is_member_down && ctx.obs.counted_members() >= MIN_MEMBERS
}

/// Balancing could copy a short replica, and then drop a complete one.
fn cure_with_balancing_off(ctx: &mut Ctx<'_>, work: &mut Proving, result: &Comparison) -> Option<Verdict> {
    switch_balancing_off(ctx).or_else(|| cure::recopy_short_replicas(ctx, work, result))
}

fn outrun_changes(ctx: &mut Ctx<'_>, work: &mut Proving, result: &Comparison) -> Verdict {
    if work.was_outrun {
        return Verdict::Stop(stops::for_changes(ctx.state, result));
    }
    if let Some(verdict) = switch_balancing_off(ctx) {
        return verdict;
    }

    // The copies that have begun would change their ranges once more.
    let mut ranges = ctx.obs.ranges.known().into_iter().flatten();
    if let Some(range) = ranges.find(|range| range.is_series() && !range.learners.is_empty()) {
        let waiting = wait_until_stalled(ctx, format!("the copy of {} to end", range.range_id));
        if matches!(waiting, Verdict::Wait(_)) {
            return waiting;
        }
    }
    work.was_outrun = true;
    compare_again(ctx)
}

fn compare_once_healthy(ctx: &mut Ctx<'_>, work: &mut Proving, result: &Comparison) -> Verdict {
    let since = *work.has_gaps_since.get_or_insert(ctx.at);
    if ctx.at.duration_since(since) >= ctx.state.policy().stall_after {
        let why = "some time-series replicas could not be counted";
        return Verdict::Stop(stops::for_cut(ctx.state, why, result));
    }

    let problems = health_problems(ctx, &ctx.state.ledger.marked, count_usable_members(ctx));
    if let Some(first) = problems.first() {
        return Verdict::Wait(format!("the cluster to be healthy, so that all rows can be counted: {first}"));
    }
    ctx.state.comparisons.put_result_aside();
    Verdict::Wait("all time-series replicas to be ready for a count".to_owned())
}

/// Voids the counts of members that have gone down or restarted, and begins to wait for them.
fn await_fallen(ctx: &mut Ctx<'_>, work: &mut Proving, fallen: Vec<NodeId>) -> Verdict {
    ctx.state.comparisons.put_result_aside();
    for node in &fallen {
        let falls = ctx.state.comparisons.note_fall(*node);
        if falls > MOST_FALLS {
            let why = format!(
                "{} has gone down while the time-series rows were compared",
                name(&ctx.state.ledger, *node)
            );
            return give_up_on(ctx, *node, why);
        }
    }

    let text = format!("{} went down, so its replicas are counted again", names(&ctx.state.ledger, &fallen));
    ctx.notify.push(Progress::Note { text });
    ctx.state.timers.note_progress();
    work.awaited = fallen;
    Verdict::Again
}

fn give_up_on(ctx: &mut Ctx<'_>, node: NodeId, why: String) -> Verdict {
    ctx.warn_in_result(Warning::new(WarningKind::RowsNotCompared, why.clone()).with_node(node));
    Verdict::Stop(stops::until_healthy(ctx.state, &why))
}

fn compare_once_members_are_up(ctx: &mut Ctx<'_>, work: &mut Proving) -> Verdict {
    let fallen = ctx.state.comparisons.find_fallen(ctx.obs);
    let is_serving = |id: &NodeId| {
        let node = ctx.obs.nodes.get(id);
        node.is_some_and(|node| node.is_healthy() == Fact::Known(true) && node.draining == Fact::Known(false))
    };
    if !fallen.is_empty() {
        return await_fallen(ctx, work, fallen);
    }

    let Some(missing) = work.awaited.iter().copied().find(|node| !is_serving(node)) else {
        work.awaited.clear();
        return compare_again(ctx);
    };
    let member = name(&ctx.state.ledger, missing);
    let limit = ctx.state.policy().stall_after;
    if ctx.gate_closed_for() < limit {
        return Verdict::Wait(format!("{member} to be up again, so that its rows can be counted"));
    }
    give_up_on(
        ctx,
        missing,
        format!("the rows cannot be compared, because {member} went down, and is not back after {limit:#}"),
    )
}

fn compare_again(ctx: &mut Ctx<'_>) -> Verdict {
    let is_sample = ctx.state.ledger.ignores_short_replicas();
    ctx.state.comparisons.put_result_aside();
    ctx.state.comparisons.want(if is_sample { Effort::Usual } else { Effort::Proof });
    ctx.state.timers.note_progress();

    if ctx.state.is_comparison_due() {
        return Verdict::Again;
    }
    Verdict::Wait("the rows of time-series replicas to be compared".to_owned())
}

//! Holds the data still while a replica may be short, so that no complete replica is given up.
//!
//! A hold begins when a member returns from a crash, or when a short replica has no cure. It cancels the copies that we
//! have requested, clears the marks of the nodes that are being emptied, and switches time-series balancing off. The
//! [stage of the rows](super::prove) then counts. A proof ends the hold, and so does a person who accepts the risk. The
//! journal has it, so it outlasts its run.

use std::collections::BTreeMap;

use jiff::Timestamp;

use crate::comparison::hold::warn_of_limits;
use crate::execute::event::{Look, Progress};
use crate::execute::state::{Occasion, Stage, State};
use crate::execute::steps::set_setting::switch_balancing_off;
use crate::execute::steps::stages::undo;
use crate::execute::steps::vocabulary::names::{names, verb};
use crate::execute::steps::vocabulary::verdict::{Ctx, Verdict};
use crate::execute::steps::vocabulary::view::{MarkState, mark_state};
use crate::journal::Record;
use crate::observation::Node;
use crate::topology::NodeId;
use crate::topology::release::Feature;

/// Adds the question whether the restarted members had been told to stop.
pub(in crate::execute) fn add_queries(state: &State, look: &mut Look) {
    look.shutdowns.clone_from(&state.returns.to_ask);
}

/// Begins a hold if a member has returned from a crash, and interrupts the stage for as long as the data is held.
pub(in crate::execute) fn interrupt(ctx: &mut Ctx<'_>) -> Option<Verdict> {
    let Some(crashed) = find_crashed(ctx) else { return Some(Verdict::Again) };

    if !crashed.is_empty() {
        for node in &crashed {
            ctx.state.returns.note_crash(*node);
        }
        let members = names(&ctx.state.ledger, &crashed);
        let why = format!("{members} {} returned from a crash", verb(&crashed, "has", "have"));
        let verdict = begin(ctx, why);
        record_starts(ctx);
        return Some(if may_interrupt(ctx.state) { verdict } else { Verdict::Again });
    }

    record_starts(ctx);
    if !ctx.state.ledger.is_data_held() || !may_interrupt(ctx.state) {
        return None;
    }
    if ctx.state.stage != Stage::Rows(Occasion::Hold) {
        return Some(Verdict::Compare(Occasion::Hold));
    }
    // This waits for no interrupted action. A failure is left to the stage, because it does not stop a repair.
    stop_moves(ctx).filter(|verdict| !matches!(verdict, Verdict::Stop(_)))
}

pub(super) fn begin(ctx: &mut Ctx<'_>, why: String) -> Verdict {
    let text = format!("{why}, so the data is held still until the time-series rows are proven");
    ctx.notify.push(Progress::Note { text });
    ctx.records.push(Record::DataHeld { why });

    ctx.state.requests.cancel_series();
    ctx.state.comparisons.forget_results();
    ctx.state.clearance.note_gap();
    Verdict::Compare(Occasion::Hold)
}

/// An undo and a pause hold the data themselves.
fn may_interrupt(state: &State) -> bool {
    !state.ending.is_undoing() && state.stage != Stage::Suspend
}

/// Returns the members whose restart needs a hold, or `None` if their hosts must be asked first.
fn find_crashed(ctx: &mut Ctx<'_>) -> Option<Vec<NodeId>> {
    let state = &mut *ctx.state;
    let mut restarted = Vec::new();
    for (node, earlier_start) in state.ledger.find_restarted(ctx.obs) {
        if may_hold(state) && !state.returns.has_drained(node.id) && !is_cured_by_removal(state, node) {
            restarted.push((node, earlier_start));
        }
    }

    let mut questions = Vec::new();
    for (node, started_at) in &restarted {
        questions.extend(node.address.known().map(|address| (node.id, address.clone(), *started_at)));
    }

    // An answer lasts for one poll, so a restart that has only just shown has all hosts asked again.
    if questions.iter().any(|(node, ..)| !ctx.looked.shutdowns.contains_key(node)) {
        state.returns.to_ask = questions;
        return None;
    }
    state.returns.to_ask.clear();

    state.returns.note_drains(ctx.obs);
    restarted.retain(|(node, _)| ctx.looked.shutdowns.get(&node.id) != Some(&true));
    Some(restarted.into_iter().map(|(node, _)| node.id).collect())
}

fn may_hold(state: &State) -> bool {
    let ledger = &state.ledger;
    let delays_repair = super::repair::is_urgent(state) || state.ending.gives_way();
    ledger.admitted && ledger.may_count() && !ledger.ignores_short_replicas() && !delays_repair
}

/// A marked node gives its leases away, so its replicas are replaced from the others, unless those leave too.
fn is_cured_by_removal(state: &State, node: &Node) -> bool {
    let being_emptied = state.ledger.nodes_being_emptied();
    state.roster.is_marked(node.id) && (being_emptied == [node.id] || !being_emptied.contains(&node.id))
}

/// Journals the processes that are new, so that a later run can tell a restart. Only replicas that can be compared
/// need that.
fn record_starts(ctx: &mut Ctx<'_>) {
    let State { ledger, comparisons, .. } = &*ctx.state;
    let is_watched = comparisons.are_needed()
        && comparisons.has_replicated_series()
        && ledger.plan.capabilities().has(Feature::RowCounts);
    if !is_watched && ledger.starts.is_empty() {
        return;
    }

    let starts = ctx.obs.nodes.values().filter_map(|node| Some((node.id, *node.started_at.known()?)));
    let is_new = |(node, at): &(NodeId, Timestamp)| ledger.starts.get(node).is_none_or(|known| known < at);
    let starts = BTreeMap::from_iter(starts.filter(is_new));
    if !starts.is_empty() {
        ctx.records.push(Record::Started { starts });
    }
}

/// Clears the marks, and switches balancing off. Returns `None` once the members show both.
pub(super) fn stop_moves(ctx: &mut Ctx<'_>) -> Option<Verdict> {
    let mut marked = ctx.state.ledger.marks_to_hold(ctx.obs);
    marked.retain(|node| mark_state(ctx.looked, *node, ctx.state.views_needed()) != MarkState::Clear);

    // KWDB empties a marked node faster than it balances. But a mark that lingers must not keep balancing on.
    let clearing = (!marked.is_empty()).then(|| undo::clear_marks(ctx, marked));
    let verdict = match clearing {
        Some(Verdict::Act(_)) if !ctx.state.ledger.has_recommission_failed() => clearing,
        _ => switch_balancing_off(ctx).or(clearing),
    };

    if verdict.is_none() {
        for warning in warn_of_limits(ctx.obs) {
            ctx.warn(warning);
        }
    }
    verdict
}

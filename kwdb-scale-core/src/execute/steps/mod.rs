//! The logic of the steps, each in the file of its name. For each step, `build_poll` lists what to read, and
//! `decide` turns the results into a verdict.
//!
//! [`stages`] has the preflight, the pause and the undo. [`vocabulary`] has the types and helpers that all of
//! these use. Each other folder has the rules of one subject.

mod await_balance;
mod await_empty;
mod await_repair;
pub(super) mod certify;
mod clear_data;
mod drain;
pub(super) mod enable;
pub(super) mod hook;
mod install;
mod join;
mod mark;
mod mark_gone;
mod restore_setting;
mod set_setting;
pub(super) mod stages;
mod stop;
mod verify;

// What the steps and the stages share.
pub(super) mod balance;
pub(super) mod leaving_nodes;
pub(super) mod marks;
pub(super) mod new_nodes;
pub(super) mod vocabulary;
pub(super) mod waits;
pub(super) mod workload;

use jiff::Timestamp;

use super::event::Look;
use super::guard::Phase;
use super::state::work::Work;
use super::state::{Stage, State};
use crate::plan::Step;
use crate::policy::TS_REBALANCE;
use stages::{preflight, recheck, rows, suspend, undo};
use vocabulary::setting;
use vocabulary::verdict::{Ctx, Verdict};

pub(super) fn build_poll(state: &State, at: Timestamp) -> Look {
    let mut look = look_for_step(state, at);
    if state.hooks.next_interrupted().is_some() {
        hook::add_queries(state, at, &mut look);
    }
    rows::hold::add_queries(state, &mut look);
    look
}

fn look_for_step(state: &State, at: Timestamp) -> Look {
    match (state.current_step(), &state.work) {
        _ if state.stage == Stage::Step && rows::repair::must_switch_balancing_off(state) => {
            setting::build_poll(state, at, TS_REBALANCE)
        }
        (_, Work::Preflight { .. }) => preflight::build_poll(state, preflight::checks(state), at),
        (_, Work::Recheck { .. }) => preflight::build_poll(state, recheck::checks(state), at),
        (_, Work::Rows(work)) => rows::prove::build_poll(state, work, at),
        (_, Work::Undo(work)) => undo::build_poll(state, work, at),
        (_, Work::Suspend) => suspend::build_poll(state, at),
        (_, Work::Continue { is_checked, .. }) => suspend::build_continuation_poll(state, *is_checked, at),
        (_, Work::MarkGone(work)) => mark_gone::build_poll(state, work, at, &state.ledger.plan.gone()),
        (Some(Step::SetSetting { name, .. } | Step::RestoreSetting { name }), _) => {
            setting::build_poll(state, at, name)
        }
        (Some(Step::ClearData { host, stores, .. }), _) => clear_data::build_poll(state, at, host, stores),
        (Some(Step::Certify { host, method, authority }), Work::Certify(work)) => {
            certify::build_poll(state, work, at, host, *method, authority)
        }
        (Some(Step::Join { host, .. }), Work::Join(work)) => join::build_poll(state, work, at, host),
        (Some(Step::AwaitBalance), Work::Balance(work)) => await_balance::build_poll(state, work, at),
        (Some(Step::Mark { .. }), Work::Gated(gate)) => mark::build_poll(state, gate, at),
        (Some(Step::AwaitEmpty { nodes }), Work::Empty(work)) => {
            await_empty::build_poll(state, work, at, nodes)
        }
        (Some(Step::AwaitRepair { nodes }), Work::Repair(work)) => {
            await_repair::build_poll(state, work, at, nodes)
        }
        (Some(Step::Drain { node }), Work::Gated(gate)) => drain::build_poll(state, gate, at, *node),
        (Some(Step::Stop { .. }), Work::Gated(gate)) => stop::build_poll(state, gate, at),
        (Some(Step::Hook { hook, node }), _) => hook::build_poll(state, at, *hook, node),
        (Some(Step::Verify { left, .. }), Work::Verify(work)) => verify::build_poll(state, work, at, left),
        _ => Look::default(),
    }
}

/// Returns the verdict on a poll. The module of the current stage or step decides, with `work` as the state
/// that it keeps between polls.
pub(super) fn decide(ctx: &mut Ctx<'_>, work: &mut Work) -> Verdict {
    if ctx.state.stage == Stage::Step
        && let Some(verdict) =
            hook::repeat_interrupted(ctx).or_else(|| rows::repair::switch_balancing_off(ctx))
    {
        return verdict;
    }

    let plan = ctx.plan();
    match (plan.steps.get(ctx.state.ledger.cursor), work) {
        (_, Work::Preflight { polls }) => preflight::decide(ctx, polls),
        (_, Work::Recheck { polls }) => recheck::decide(ctx, polls),
        (_, Work::Rows(work)) => rows::prove::decide(ctx, work),
        (_, Work::Undo(work)) => undo::decide(ctx, work),
        (_, Work::Suspend) => suspend::decide(ctx),
        (_, Work::Continue { polls, is_checked }) => suspend::decide_continuation(ctx, polls, is_checked),
        (Some(Step::SetSetting { .. }), Work::MarkGone(work)) => {
            mark_gone::decide_lowering(ctx, work, &plan.gone())
        }
        (Some(Step::SetSetting { name, value }), _) => set_setting::ensure_set(ctx, name, value),
        (Some(Step::RestoreSetting { name }), _)
            if name == TS_REBALANCE && ctx.state.ledger.held_balancing().is_some() =>
        {
            Verdict::Done(format!("{name} stays false until the rows are compared"))
        }
        (Some(Step::RestoreSetting { name }), _) => restore_setting::ensure_restored(ctx, name),
        (Some(Step::ClearData { host, nodes, stores, directories }), _) => {
            clear_data::decide(ctx, host, nodes, stores, directories)
        }
        (Some(Step::Certify { host, method, authority }), Work::Certify(work)) => {
            certify::decide(ctx, work, host, *method, authority)
        }
        (Some(Step::Join { host, address, mode, join }), Work::Join(work)) => {
            join::decide(ctx, work, host, address, mode, join)
        }
        (Some(Step::Install { host, installation }), _) => install::decide(ctx, host, installation),
        (Some(Step::Hook { hook, node }), _) => hook::decide(ctx, *hook, node),
        (Some(Step::Enable { host }), _) => enable::decide(ctx, host),
        (Some(Step::AwaitBalance), _) if ctx.state.ledger.are_rows_unproven() => {
            Verdict::Done("not waited for, because the rows are not proven".to_owned())
        }
        (Some(Step::AwaitBalance), Work::Balance(work)) => {
            rows::compare_if_balancing_waits(ctx).unwrap_or_else(|| await_balance::decide(ctx, work))
        }
        (Some(Step::Mark { nodes }), Work::Gated(gate)) => mark::decide(ctx, gate, nodes),
        (Some(Step::AwaitEmpty { nodes }), Work::Empty(work)) => await_empty::decide(ctx, work, nodes),
        (Some(Step::MarkGone { nodes }), Work::MarkGone(work)) => mark_gone::decide_mark(ctx, work, nodes),
        (Some(Step::AwaitRepair { nodes }), Work::Repair(work)) => await_repair::decide(ctx, work, nodes),
        (Some(Step::Drain { node }), Work::Gated(gate)) => drain::decide(ctx, gate, *node),
        (Some(Step::Stop { node }), Work::Gated(gate)) => stop::decide(ctx, gate, *node),
        (Some(Step::Verify { members, joined, left, finish }), Work::Verify(work)) => {
            verify::decide(ctx, work, members, joined, left, *finish)
        }
        // The step and its state do not match, because the caller has changed the public ledger between two
        // events.
        (step, work) => {
            *work = Work::for_step(step);
            ctx.state.guard = Phase::from_ledger(&ctx.state.ledger);
            Verdict::Again
        }
    }
}

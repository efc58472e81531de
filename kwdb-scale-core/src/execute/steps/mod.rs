//! The logic of the steps. For each step, `look` builds the poll and `judge` decides from its results.

mod balance;
pub(super) mod certify;
mod clear;
mod down;
mod emptiness;
mod enable;
mod gone;
pub(super) mod guard;
pub(super) mod hook;
mod inbound;
mod install;
pub(super) mod interrupted;
mod jobs;
mod join;
mod leave;
pub(super) mod limits;
pub(super) mod names;
mod preflight;
mod recheck;
mod rivals;
mod setting;
mod shares;
mod spread;
mod stall;
mod started;
mod stop;
mod streams;
pub(super) mod suspend;
mod targets;
pub(super) mod undo;
pub(super) mod verdict;
mod verify;
mod view;

use jiff::Timestamp;

use super::event::Look;
use super::state::{Stage, State};
use super::work::Work;
use crate::plan::Step;
use verdict::{Ctx, Verdict};

pub(super) fn look(state: &State, at: Timestamp) -> Look {
    let mut look = look_for_step(state, at);
    if !state.run.interrupted_hooks.is_empty() {
        hook::add_queries(state, at, &mut look);
    }
    look
}

fn look_for_step(state: &State, at: Timestamp) -> Look {
    match (state.step_at_hand(), &state.work) {
        (_, Work::Preflight { .. }) => preflight::look(state, preflight::checks(&state.ledger), at),
        (_, Work::Recheck { .. }) => preflight::look(state, recheck::checks(state), at),
        (_, Work::Undo(work)) => undo::look(state, work, at),
        (_, Work::Suspend) => suspend::look(state, at),
        (_, Work::Continue { is_checked, .. }) => suspend::look_to_continue(state, *is_checked, at),
        (Some(Step::SetSetting { name, .. } | Step::RestoreSetting { name }), _) => {
            setting::look(state, at, name)
        }
        (Some(Step::ClearData { host, stores, .. }), _) => clear::look(state, at, host, stores),
        (Some(Step::Certify { host, method, authority }), Work::Certify(work)) => {
            certify::look(state, work, at, host, *method, authority)
        }
        (Some(Step::Join { host, .. }), Work::Join(work)) => join::look(state, work, at, host),
        (Some(Step::AwaitBalance), Work::Balance(work)) => balance::look(state, work, at),
        (Some(Step::Mark { .. }), Work::Gated(gate)) => leave::look_mark(state, gate, at),
        (Some(Step::AwaitEmpty { nodes }), Work::Empty(work)) => guard::look(state, work, at, nodes),
        (Some(Step::MarkGone { nodes }), Work::Gated(gate)) => gone::look_mark(state, gate, at, nodes),
        (Some(Step::AwaitRepair { nodes }), Work::Repair(work)) => gone::look_repair(state, work, at, nodes),
        (Some(Step::Drain { node }), Work::Gated(gate)) => stop::look_at_gate(state, gate, at, &[*node]),
        (Some(Step::Stop { .. }), Work::Gated(gate)) => stop::look(state, gate, at),
        (Some(Step::Hook { hook, node }), _) => hook::look(state, at, *hook, node),
        (Some(Step::Verify { left, .. }), Work::Verify(work)) => verify::look(state, work, at, left),
        _ => Look::default(),
    }
}

pub(super) fn judge(ctx: &mut Ctx<'_>, work: &mut Work) -> Verdict {
    if ctx.state.stage == Stage::Step
        && let Some(verdict) = hook::repeat_interrupted(ctx)
    {
        return verdict;
    }

    let plan = ctx.plan();
    match (plan.steps.get(ctx.state.ledger.cursor), work) {
        (_, Work::Preflight { polls }) => preflight::judge(ctx, polls),
        (_, Work::Recheck { polls }) => recheck::judge(ctx, polls),
        (_, Work::Undo(work)) => undo::judge(ctx, work),
        (_, Work::Suspend) => suspend::judge(ctx),
        (_, Work::Continue { polls, is_checked }) => suspend::judge_to_continue(ctx, polls, is_checked),
        (Some(Step::SetSetting { name, value }), _) => setting::judge_set(ctx, name, value),
        (Some(Step::RestoreSetting { name }), _) => setting::judge_restore(ctx, name),
        (Some(Step::ClearData { host, nodes, stores, directories }), _) => {
            clear::judge(ctx, host, nodes, stores, directories)
        }
        (Some(Step::Certify { host, method, authority }), Work::Certify(work)) => {
            certify::judge(ctx, work, host, *method, authority)
        }
        (Some(Step::Join { host, address, mode, join }), Work::Join(work)) => {
            join::judge(ctx, work, host, address, mode, join)
        }
        (Some(Step::Install { host, installation }), _) => install::judge(ctx, host, installation),
        (Some(Step::Hook { hook, node }), _) => hook::judge(ctx, *hook, node),
        (Some(Step::Enable { host }), _) => enable::judge(ctx, host),
        (Some(Step::AwaitBalance), Work::Balance(work)) => balance::judge(ctx, work),
        (Some(Step::Mark { nodes }), Work::Gated(gate)) => leave::judge_mark(ctx, gate, nodes),
        (Some(Step::AwaitEmpty { nodes }), Work::Empty(work)) => guard::judge(ctx, work, nodes),
        (Some(Step::MarkGone { nodes }), Work::Gated(gate)) => gone::judge_mark(ctx, gate, nodes),
        (Some(Step::AwaitRepair { nodes }), Work::Repair(work)) => gone::judge_repair(ctx, work, nodes),
        (Some(Step::Drain { node }), Work::Gated(gate)) => stop::judge_drain(ctx, gate, *node),
        (Some(Step::Stop { node }), Work::Gated(gate)) => stop::judge(ctx, gate, *node),
        (Some(Step::Verify { members, joined, left, finish }), Work::Verify(work)) => {
            verify::judge(ctx, work, members, joined, left, *finish)
        }
        // The step and its state do not match, because the caller has changed the public ledger between two
        // events.
        (step, work) => {
            *work = Work::of(step);
            Verdict::Again
        }
    }
}

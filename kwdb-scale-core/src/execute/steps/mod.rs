//! The reconcilers: for each step what to look at and how to judge it.

pub(super) mod balance;
pub(super) mod begun;
pub(super) mod certify;
pub(super) mod clear;
pub(super) mod down;
mod emptiness;
pub(super) mod gone;
pub(super) mod guard;
pub(super) mod join;
pub(super) mod leave;
pub(super) mod limits;
mod names;
pub(super) mod preflight;
mod rivals;
pub(super) mod setting;
mod stall;
pub(super) mod stop;
mod streams;
pub(super) mod undo;
pub(super) mod verdict;
pub(super) mod verify;
mod view;

use jiff::Timestamp;

use super::event::Look;
use super::state::State;
use crate::plan::Step;
use verdict::{Ctx, Verdict};

pub(super) fn look(state: &State, at: Timestamp) -> Look {
    match state.step_at_hand() {
        Some(Step::SetSetting { name, .. } | Step::RestoreSetting { name }) => setting::look(state, at, name),
        Some(Step::ClearData { host, stores, .. }) => clear::look(state, at, host, stores),
        Some(Step::Certify { host, method, authority }) => certify::look(state, at, host, *method, authority),
        Some(Step::Join { host, .. }) => join::look(state, at, host),
        Some(Step::AwaitBalance) => balance::look(state, at),
        Some(Step::Mark { .. }) => leave::look_mark(state, at),
        Some(Step::AwaitEmpty { nodes }) => guard::look(state, at, nodes),
        Some(Step::MarkGone { nodes }) => gone::look_mark(state, at, nodes),
        Some(Step::AwaitRepair { nodes }) => gone::look_repair(state, at, nodes),
        Some(Step::Drain { node }) => leave::look_drain(state, at, *node),
        Some(Step::Stop { .. }) => stop::look(state, at),
        Some(Step::Verify { left, .. }) => verify::look(state, at, left),
        None => Look::default(),
    }
}

pub(super) fn judge(ctx: &mut Ctx<'_>) -> Verdict {
    let plan = ctx.plan();
    match plan.steps.get(ctx.state.ledger.cursor) {
        Some(Step::SetSetting { name, value }) => setting::judge_set(ctx, name, value),
        Some(Step::RestoreSetting { name }) => setting::judge_restore(ctx, name),
        Some(Step::ClearData { host, nodes, stores, directories }) => {
            clear::judge(ctx, host, nodes, stores, directories)
        }
        Some(Step::Certify { host, method, authority }) => certify::judge(ctx, host, *method, authority),
        Some(Step::Join { host, address, mode, join }) => join::judge(ctx, host, address, mode, join),
        Some(Step::AwaitBalance) => balance::judge(ctx),
        Some(Step::Mark { nodes }) => leave::judge_mark(ctx, nodes),
        Some(Step::AwaitEmpty { nodes }) => guard::judge(ctx, nodes),
        Some(Step::MarkGone { nodes }) => gone::judge_mark(ctx, nodes),
        Some(Step::AwaitRepair { nodes }) => gone::judge_repair(ctx, nodes),
        Some(Step::Drain { node }) => leave::judge_drain(ctx, *node),
        Some(Step::Stop { node }) => stop::judge(ctx, *node),
        Some(Step::Verify { members, joined, left, finish }) => {
            verify::judge(ctx, members, joined, left, *finish)
        }
        None => Verdict::Done("nothing left to do".into()),
    }
}

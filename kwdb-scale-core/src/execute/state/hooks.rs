//! The hooks of a run, which run one after another.

use std::collections::{BTreeSet, VecDeque};

use crate::hook::Hook;
use crate::journal::Ledger;
use crate::topology::NodeId;

type Call = (Hook, NodeId);

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct HookQueue {
    queued: VecDeque<Call>,
    started_in_stage: BTreeSet<Call>,
    /// The hooks that an earlier run did not finish, and that have not been started again.
    interrupted: VecDeque<Call>,
    is_awaited: bool,
}

impl HookQueue {
    /// Returns the queue of a resumed repair, with the hooks to repeat. A repair does not wait for its hooks,
    /// so a finished step may have an unfinished hook.
    pub(super) fn of_repair(ledger: &Ledger) -> Self {
        let unfinished = ledger.hooks.iter().filter(|run| run.result.is_none());
        Self { interrupted: unfinished.map(|run| (run.hook, run.node)).collect(), ..Self::default() }
    }

    pub(super) fn enter_stage(&mut self) {
        self.started_in_stage.clear();
    }

    pub(in crate::execute) fn start(&mut self, call: Call) {
        self.started_in_stage.insert(call);
        self.queued.push_back(call);
    }

    pub(in crate::execute) fn current(&self) -> Option<Call> {
        self.queued.front().copied()
    }

    pub(in crate::execute) fn finish_current(&mut self) -> Option<Call> {
        self.queued.pop_front()
    }

    pub(in crate::execute) fn cancel_all(&mut self) {
        self.queued.clear();
        self.started_in_stage.clear();
    }

    pub(in crate::execute) fn is_queued(&self, call: Call) -> bool {
        self.queued.contains(&call)
    }

    pub(in crate::execute) fn was_started_in_stage(&self, call: Call) -> bool {
        self.started_in_stage.contains(&call)
    }

    pub(in crate::execute) fn next_interrupted(&self) -> Option<Call> {
        self.interrupted.front().copied()
    }

    pub(in crate::execute) fn note_repeated(&mut self) {
        self.interrupted.pop_front();
    }

    /// Says whether the operation has nothing to do until the current hook has ended.
    pub(in crate::execute) fn set_awaited(&mut self, is_awaited: bool) {
        self.is_awaited = is_awaited;
    }

    pub(in crate::execute) fn is_awaited(&self) -> bool {
        self.is_awaited
    }
}

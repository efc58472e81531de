//! Runs a hook while the driver does other work.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;

use crate::execute::aftermath::owed::hook_node;
use crate::execute::steps::vocabulary::names;
use crate::hook::{Hook, HookNode};
use crate::journal::Ledger;
use crate::ports::HookRunner;
use crate::topology::NodeId;

#[derive(Default)]
enum Slot {
    #[default]
    Idle,
    Running(BoxFuture<'static, Result<(), String>>),
    Ended(Result<(), String>),
}

/// The hook that is running. Clones share it.
#[derive(Clone, Default)]
pub(super) struct RunningHook(Arc<Mutex<Slot>>);

impl RunningHook {
    fn slot(&self) -> MutexGuard<'_, Slot> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn start(
        &self,
        runner: Option<Arc<dyn HookRunner>>,
        ledger: &Ledger,
        hook: Hook,
        node: NodeId,
    ) {
        let node = node_for_hook(ledger, node);
        let run = async move {
            let runner = runner.ok_or("it is in the plan, but no longer configured")?;
            let node = node.ok_or("the plan does not have this node")?;
            runner.run(hook, &node).await.map_err(|e| e.chain())
        };
        *self.slot() = Slot::Running(run.boxed());
    }

    /// Polls the hook. Ready if it has ended.
    pub(super) fn poll(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut slot = self.slot();
        if let Slot::Running(run) = &mut *slot
            && let Poll::Ready(result) = run.poll_unpin(cx)
        {
            *slot = Slot::Ended(result);
        }
        if matches!(*slot, Slot::Ended(_)) { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Returns the result of a hook that has ended, once.
    pub(super) fn take(&self) -> Option<Result<(), String>> {
        let mut slot = self.slot();
        let Slot::Ended(result) = &*slot else { return None };
        let result = result.clone();
        *slot = Slot::Idle;
        Some(result)
    }

    pub(super) fn cancel(&self) {
        *self.slot() = Slot::Idle;
    }
}

fn node_for_hook(ledger: &Ledger, id: NodeId) -> Option<HookNode> {
    let address = names::address(ledger, id)?;
    let host = names::host(ledger, id);
    let node = hook_node(id, address, host, &ledger.plan.request.inventory);
    Some(HookNode { is_gone: ledger.plan.gone().contains(&id) || ledger.lost.contains(&id), ..node })
}

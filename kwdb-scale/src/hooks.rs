//! The caller's hooks, and their deadline.

use std::collections::BTreeSet;
use std::error::Error;
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::FutureExt as _;
use kwdb_scale_core::hook::{Hook, HookNode};
use kwdb_scale_core::ports::{HookRunner, PortError, PortErrorKind};
use kwdb_scale_core::words::panic_message;

pub(crate) const DEADLINE: Duration = Duration::from_mins(5);

/// The result of a hook. The error is shown and journalled, so it must not contain secrets.
pub type HookResult = Result<(), Box<dyn Error + Send + Sync>>;

/// Lets a service act when nodes join and leave, for example to update a load balancer. Pass it to
/// [`ClusterBuilder::hooks`](crate::ClusterBuilder::hooks).
///
/// Hooks run one at a time, and at least once: a hook that was interrupted is called again when the operation
/// is resumed. If a hook fails, panics or exceeds the [`deadline`](Self::deadline), the operation stops with
/// [`StopReason::Hook`](crate::StopReason::Hook), and resuming calls it again. An undo and the removal of
/// dead nodes report the failure and continue.
///
/// A hook is skipped if it no longer matches the node's state, or if a newer node has the address.
///
/// ```
/// use kwdb_scale::{HookNode, HookResult, Hooks, async_trait};
///
/// struct Balancer;
///
/// #[async_trait]
/// impl Hooks for Balancer {
///     async fn leaving(&self, node: &HookNode) -> HookResult {
///         println!("no new clients for {}", node.address);
///         Ok(())
///     }
/// }
/// ```
#[async_trait]
pub trait Hooks: Send + Sync {
    /// Runs after a node's join is proven, when an undo keeps a node for which [`leaving`](Self::leaving)
    /// ran, and after [`Cluster::recommission`](crate::Cluster::recommission). The default does nothing.
    async fn joined(&self, _node: &HookNode) -> HookResult {
        Ok(())
    }

    /// Runs when a node is empty. The node is not drained or stopped until this has succeeded. For a dead
    /// node it runs after the mark, beside the repair. The default does nothing.
    async fn leaving(&self, _node: &HookNode) -> HookResult {
        Ok(())
    }

    /// Runs after a node's removal is proven. The default does nothing.
    async fn removed(&self, _node: &HookNode) -> HookResult {
        Ok(())
    }

    /// Returns `true` if plans should run this hook. The default runs all three.
    fn has(&self, _hook: Hook) -> bool {
        true
    }

    /// Returns the time after which a hook's future is dropped. The default is 5 minutes. This is real time,
    /// also on a simulated cluster.
    fn deadline(&self) -> Duration {
        DEADLINE
    }
}

#[derive(Clone)]
pub(crate) struct Runner {
    hooks: Arc<dyn Hooks>,
    deadline: Duration,
}

impl Runner {
    pub(crate) fn new(hooks: Arc<dyn Hooks>) -> Self {
        Self { deadline: hooks.deadline(), hooks }
    }

    pub(crate) fn with_deadline_at_most(self, deadline: Duration) -> Self {
        Self { deadline: self.deadline.min(deadline), ..self }
    }

    pub(crate) fn configured(&self) -> BTreeSet<Hook> {
        [Hook::Joined, Hook::Leaving, Hook::Removed]
            .into_iter()
            .filter(|hook| self.hooks.has(*hook))
            .collect()
    }
}

impl fmt::Debug for Runner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Runner").field("deadline", &self.deadline).finish_non_exhaustive()
    }
}

#[async_trait]
impl HookRunner for Runner {
    async fn run(&self, hook: Hook, node: &HookNode) -> Result<(), PortError> {
        let call = async {
            match (hook, self.hooks.has(hook)) {
                (Hook::Joined, true) => self.hooks.joined(node).await,
                (Hook::Leaving, true) => self.hooks.leaving(node).await,
                (Hook::Removed, true) => self.hooks.removed(node).await,
                _ => Err("it is in the plan, but no longer configured".into()),
            }
        };

        match tokio::time::timeout(self.deadline, AssertUnwindSafe(call).catch_unwind()).await {
            Ok(Ok(result)) => {
                result.map_err(|e| PortError::new(PortErrorKind::Other, e.to_string()).with_source(e))
            }
            Ok(Err(panic)) => {
                Err(PortError::new(PortErrorKind::Other, format!("it panicked: {}", panic_message(&*panic))))
            }
            Err(_) => Err(PortError::new(
                PortErrorKind::Deadline,
                format!("it did not finish within its deadline of {:?}", self.deadline),
            )),
        }
    }
}

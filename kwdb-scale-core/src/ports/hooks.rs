//! Running the caller's hooks.

use std::fmt::Debug;

use async_trait::async_trait;

use super::PortError;
use crate::hook::{Hook, HookNode};

/// Runs the hooks of a plan. Pass it as [`Launch::hooks`](crate::execute::Launch::hooks).
///
/// # Wrapping it
/// Forward the call, and keep its error. Do not run it in another task, because dropping the future must
/// cancel the hook.
#[cfg_attr(feature = "mock", mockall::automock)]
#[async_trait]
pub trait HookRunner: Debug + Send + Sync {
    /// Runs a hook, and fails if it has not succeeded within the implementation's own deadline.
    ///
    /// The future is dropped when the operation stops. The call is then repeated when the operation is
    /// resumed.
    async fn run(&self, hook: Hook, node: &HookNode) -> Result<(), PortError>;
}

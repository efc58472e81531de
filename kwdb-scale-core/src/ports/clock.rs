//! A clock that keeps this crate independent of any async runtime.

use std::fmt::Debug;

use async_trait::async_trait;
use jiff::Timestamp;

/// The caller's clock, which measures the executor's deadlines. The age of facts is measured on the server's
/// clock instead, whose time every answer includes.
///
/// # Wrapping it
/// Forward all three methods. Without [`await_deadline`](Self::await_deadline), calls time out at once on a
/// simulated clock.
#[cfg_attr(feature = "mock", mockall::automock)]
#[async_trait]
pub trait Clock: Debug + Send + Sync {
    /// Returns the current time. It must never go backwards: read the wall clock once, then add monotonic
    /// time.
    fn now(&self) -> Timestamp;

    /// Waits until `until` or later. Returns immediately if that time has passed. Dropping the future has no
    /// effect.
    async fn sleep_until(&self, until: Timestamp);

    /// Waits until the deadline of a call to a port, which the executor awaits at the same time.
    ///
    /// The default calls [`sleep_until`](Self::sleep_until). A virtual clock overrides this to give the call
    /// real time first, and a wrapper of such a clock forwards it.
    async fn await_deadline(&self, deadline: Timestamp) {
        self.sleep_until(deadline).await;
    }
}

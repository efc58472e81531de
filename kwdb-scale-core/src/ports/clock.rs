//! A clock that keeps this crate independent of any async runtime.

use std::fmt::Debug;

use async_trait::async_trait;
use jiff::Timestamp;

/// The caller's clock, which measures the executor's deadlines. The age of facts is measured on the server's clock, which every answer
/// includes.
#[cfg_attr(feature = "mock", mockall::automock)]
#[async_trait]
pub trait Clock: Debug + Send + Sync {
    /// Returns the current time. It must never go backwards: read the wall clock once, then add monotonic time.
    fn now(&self) -> Timestamp;

    /// Waits until `until` or later. Returns immediately if that time has passed. Dropping the future has no effect.
    async fn sleep_until(&self, until: Timestamp);
}

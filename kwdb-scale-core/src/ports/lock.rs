//! The lock that allows one operation at a time.

use std::fmt::Debug;
use std::time::Duration;

use async_trait::async_trait;
use jiff::Timestamp;

use super::{PortError, PortErrorKind};

/// Allows at most one membership operation at a time.
///
/// The lock must become free when its holder dies. A lock that several machines share is therefore a lease,
/// which its [`LockGuard`] renews in the background.
///
/// # Wrapping it
/// Forward all three methods. Without [`acquire_for_repair`](Self::acquire_for_repair), a repair waits for a
/// holder that has died. Without [`holder`](Self::holder), a status briefly takes the lock.
#[cfg_attr(feature = "mock", mockall::automock)]
#[async_trait]
pub trait OperationLock: Debug + Send + Sync {
    /// Takes the lock for the operation that `label` describes.
    ///
    /// Fails at once with `Denied` if the lock is held, even by this handle. That error must contain the
    /// holder's label. No other failure may be `Denied`.
    async fn acquire(&self, label: &str) -> Result<Box<dyn LockGuard>, PortError>;

    /// Like [`acquire`](Self::acquire), for work that protects data. It may take the lock from a holder that
    /// has stopped renewing, although that holder has [extended](LockGuard::extend) its lease.
    ///
    /// The default calls `acquire`.
    async fn acquire_for_repair(&self, label: &str) -> Result<Box<dyn LockGuard>, PortError> {
        self.acquire(label).await
    }

    /// Returns a text that contains the label of the current holder. Returns `None` if the lock is free, or
    /// if its holder has stopped renewing.
    ///
    /// The default acquires the lock and releases it at once, which can make a concurrent `acquire` fail.
    /// Override it if you can read the holder directly.
    async fn holder(&self) -> Result<Option<String>, PortError> {
        match self.acquire("a check for a running operation").await {
            Ok(guard) => guard.release().await.map(|()| None),
            Err(error) if error.kind() == PortErrorKind::Denied => Ok(Some(error.chain())),
            Err(error) => Err(error),
        }
    }
}

/// A held lock. Dropping it releases the lock, at the latest when its lease ends.
///
/// A lock without a lease needs only [`held_until`](Self::held_until).
///
/// # Wrapping it
/// Forward all five methods, and own the inner guard. The defaults would hide that its lease has expired.
#[cfg_attr(feature = "mock", mockall::automock)]
#[async_trait]
pub trait LockGuard: Debug + Send + Sync {
    /// Returns the end of the lease, or `None` for a lock without one, such as a file lock.
    ///
    /// Unless [`extend`](Self::extend) is implemented, an action starts only if the lease outlasts its
    /// deadline by 30 s. With the default policy, that takes a lease of up to 13 minutes.
    fn held_until(&self) -> Option<Timestamp>;

    /// Makes the lease last at least `length` from now, even if this process dies. Called before an action.
    ///
    /// Retry short outages here, because an error stops the operation. Fail with `Denied` if someone else has
    /// taken the lock. The default fails with `Unsupported`, and [`held_until`](Self::held_until) then
    /// decides.
    async fn extend(&self, length: Duration) -> Result<(), PortError> {
        let _ = length;
        Err(PortError::new(PortErrorKind::Unsupported, "this lock cannot be extended"))
    }

    /// Gives up the extension. Called after an action. Must not block: do it with the next renewal.
    fn shorten(&self) {}

    /// Returns the number of times that the lock's lease expired and was then renewed. When it rises, the
    /// operation reads the cluster again before it acts. Called often, so it must not do I/O.
    ///
    /// The default returns 0.
    ///
    /// # Errors
    /// Returns a [transient](PortErrorKind::is_transient) error while the lease is expired. The operation
    /// then only polls, and stops after 15 s unless it is guarding ranges that drop replicas. Returns
    /// `Denied` once someone else has taken the lock, even if it is free again. The operation then stops at
    /// once.
    fn lapses(&self) -> Result<u32, PortError> {
        Ok(0)
    }

    /// Releases the lock, and waits until others can take it. May be repeated. The guard is dropped
    /// afterwards, so the default does nothing.
    async fn release(&self) -> Result<(), PortError> {
        Ok(())
    }
}

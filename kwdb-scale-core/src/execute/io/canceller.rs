//! Requests to stop, undo or suspend a running operation.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Poll;

use futures_util::future::poll_fn;
use futures_util::task::AtomicWaker;
use jiff::Timestamp;

use crate::journal::Cancel;

#[derive(Default)]
struct CancelCell {
    asked: Mutex<Option<Cancel>>,
    suspend_at: Mutex<Option<Timestamp>>,
    asker: Mutex<Option<String>>,
    shutdown: AtomicBool,
    waker: AtomicWaker,
}

/// A handle that stops, undoes or suspends an operation from any thread. A running action is finished first.
///
/// A request is lost if the process ends before the operation has journalled it. See
/// the [`purpose`](crate::execute::Resumer::purpose) of a resume for a durable one.
///
/// A stop also waits for ranges that are dropping replicas because a node is marked. If a member went down
/// during that time, KWDB would drop live replicas, which only a running operation can prevent. The wait
/// takes seconds, or minutes without access to the replicate queues
/// ([`Ports::queue`](crate::execute::Ports::queue)). A second [`Cancel::Leave`] stops at once.
#[derive(Clone, Default)]
pub struct Canceller(Arc<CancelCell>);

impl fmt::Debug for Canceller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Canceller")
    }
}

impl Canceller {
    /// Names the caller who makes the next request. The journal records that name with it.
    pub fn by(&self, who: impl Into<String>) -> &Self {
        *self.0.asker.lock().unwrap_or_else(PoisonError::into_inner) = Some(who.into());
        self
    }

    /// Asks the operation to stop or to undo itself. An undo takes precedence over a stop.
    pub fn cancel(&self, how: Cancel) {
        let mut asked = self.0.asked.lock().unwrap_or_else(PoisonError::into_inner);
        if *asked != Some(Cancel::Undo) {
            *asked = Some(how);
        }
        drop(asked);
        self.0.waker.wake();
    }

    /// Asks the operation to stop at `when` with
    /// [`StopReason::Suspended`](crate::execute::StopReason::Suspended), after which no more data moves. The
    /// earliest time counts.
    ///
    /// The operation switches balancing off, recommissions the live nodes that it is emptying, and restores
    /// the rate. Before that it waits for ranges that drop replicas, and for a drain or a stop that has
    /// begun. The removal of dead nodes ignores this request until its
    /// [data is safe](crate::execute::Ledger::is_data_safe).
    pub fn suspend_at(&self, when: Timestamp) {
        let mut asked = self.0.suspend_at.lock().unwrap_or_else(PoisonError::into_inner);
        *asked = Some(asked.map_or(when, |before| before.min(when)));
        drop(asked);
        self.0.waker.wake();
    }

    /// Asks the operation to stop at the same point as [`Cancel::Leave`], but with
    /// [`StopReason::Shutdown`](crate::execute::StopReason::Shutdown). Repeating the request has no effect.
    pub fn shutdown(&self) {
        self.0.shutdown.store(true, Ordering::SeqCst);
        self.0.waker.wake();
    }

    pub(super) fn take_asker(&self) -> Option<String> {
        self.0.asker.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    pub(super) fn take_shutdown(&self) -> bool {
        self.0.shutdown.swap(false, Ordering::SeqCst)
    }

    pub(super) fn take_suspension(&self) -> Option<Timestamp> {
        self.0.suspend_at.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    pub(super) fn take_cancel(&self) -> Option<Cancel> {
        self.0.asked.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    /// Waits until a request is pending, without consuming it.
    pub(super) async fn wait_for_request(&self) {
        poll_fn(|cx| {
            self.0.waker.register(cx.waker());
            if self.is_asked() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    fn is_asked(&self) -> bool {
        self.0.asked.lock().unwrap_or_else(PoisonError::into_inner).is_some()
            || self.0.shutdown.load(Ordering::SeqCst)
            || self.0.suspend_at.lock().unwrap_or_else(PoisonError::into_inner).is_some()
    }
}

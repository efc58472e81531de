//! Keeps a deadline that detects silence from counting the time that a slow link takes.
//!
//! Only a transport knows that its peer has answered, and how far away it is. It says so through the thread
//! that polls it, because the ports in between may be a user's wrappers or mocks. A peer that is near, or that
//! has never answered, gets no further time.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

/// The most that one deadline is extended.
const LONGEST_EXTENSION: Duration = Duration::from_secs(30);

thread_local! {
    /// A running total, so that nested deadlines each see what was added during their poll.
    static ALLOWED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Extends each [`unless_silent`] that awaits the caller.
pub fn allow(time: Duration) {
    ALLOWED.set(ALLOWED.get().saturating_add(time));
}

/// Awaits `call` for `patience`, plus the time that its transports [`allow`]. Returns `None` after that.
pub async fn unless_silent<T, Sleep: Future>(
    patience: Duration,
    sleep: impl Fn(Duration) -> Sleep,
    call: impl Future<Output = T>,
) -> Option<T> {
    let mut call = pin!(call);
    let mut timer = pin!(sleep(patience));
    let mut allowed = Duration::ZERO;
    let mut used = Duration::ZERO;

    poll_fn(move |cx| {
        let before = ALLOWED.get();
        if let Poll::Ready(result) = call.as_mut().poll(cx) {
            return Poll::Ready(Some(result));
        }
        allowed = allowed.saturating_add(ALLOWED.get() - before).min(LONGEST_EXTENSION);

        while timer.as_mut().poll(cx).is_ready() {
            if allowed == used {
                return Poll::Ready(None);
            }
            timer.set(sleep(allowed - used));
            used = allowed;
        }
        Poll::Pending
    })
    .await
}

/// Like [`unless_silent`], on a cluster's clock.
pub async fn unless_silent_on<T>(
    clock: &dyn super::Clock,
    patience: Duration,
    call: impl Future<Output = T>,
) -> Option<T> {
    let sleep = |time| clock.await_deadline(clock.now().checked_add(time).unwrap_or(jiff::Timestamp::MAX));
    unless_silent(patience, sleep, call).await
}

//! The time limit of one phase of a comparison.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use futures_util::future::{Either, select};
use jiff::{SignedDuration, Timestamp};

use crate::ports::Clock;
use crate::util::time::later;

/// A source of facts has its own deadline, which the user configures. This one only ends a read that ignores it.
pub(super) const READ_DEADLINE: SignedDuration = SignedDuration::from_mins(20);
const MOST_ROUND_TRIPS: i32 = 40;

/// The limit is for the server's work, so some round trips are added to it.
pub(super) struct TimeLimit<'a> {
    clock: &'a dyn Clock,
    /// `None` is without a limit.
    until: Option<Timestamp>,
    round_trip: SignedDuration,
    round_trips_left: i32,
}

impl<'a> TimeLimit<'a> {
    pub(super) fn new(
        clock: &'a dyn Clock,
        round_trip: SignedDuration,
        time: Option<SignedDuration>,
    ) -> Self {
        let until = time.map(|time| later(clock.now(), time));
        Self { clock, until, round_trip, round_trips_left: MOST_ROUND_TRIPS }
    }

    pub(super) fn restart(&mut self, time: Option<SignedDuration>) {
        self.until = time.map(|time| later(self.clock.now(), time));
    }

    pub(super) fn allow_round_trips(&mut self, count: i32) {
        let count = count.min(self.round_trips_left);
        self.round_trips_left -= count;
        self.until = self.until.map(|until| later(until, self.round_trip * count));
    }

    pub(super) fn time_left(&self) -> Option<SignedDuration> {
        self.until.map(|until| until.duration_since(self.clock.now()))
    }

    pub(super) fn lasts_beyond(&self, time: Timestamp) -> bool {
        self.until.is_none_or(|until| time < until)
    }

    pub(super) fn is_over(&self) -> bool {
        !self.lasts_beyond(self.clock.now())
    }

    /// Awaits a read. Returns `None` if the time runs out first, or after [`READ_DEADLINE`].
    pub(super) async fn read<T>(&self, read: impl Future<Output = T>) -> Option<T> {
        let deadline = later(self.clock.now(), READ_DEADLINE);
        until_deadline(self.clock, self.until.unwrap_or(deadline).min(deadline), read).await
    }
}

/// Awaits `work` until a deadline. Does not begin it if that has passed.
pub(super) async fn until_deadline<T>(
    clock: &dyn Clock,
    deadline: Timestamp,
    work: impl Future<Output = T>,
) -> Option<T> {
    if clock.now() >= deadline {
        return None;
    }
    match select(pin!(work), clock.await_deadline(deadline)).await {
        Either::Left((result, _)) => Some(result),
        Either::Right(_) => None,
    }
}

/// Waits beside other work until a time. A simulated clock would not end its wait if that work advances it.
pub(crate) async fn await_time(clock: &dyn Clock, time: Timestamp) {
    let mut timer = clock.await_deadline(time);
    poll_fn(|cx| if clock.now() >= time { Poll::Ready(()) } else { timer.as_mut().poll(cx) }).await;
}

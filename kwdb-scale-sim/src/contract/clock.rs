//! The contract of a `Clock`.

use jiff::{SignedDuration, Timestamp};
use kwdb_scale_core::ports::Clock;

/// Checks that time never goes back, that a sleep never ends early, that a sleep until a past time returns
/// immediately, and that dropping a sleep has no effect.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn clock(clock: &dyn Clock) {
    let last_reading = time_never_goes_back(clock);
    sleep_until_a_past_time_returns_at_once(clock).await;
    sleep_never_ends_early(clock).await;
    dropped_sleep_does_not_move_the_clock(clock, last_reading);
}

/// Reads the clock many times, and returns the last reading.
fn time_never_goes_back(clock: &dyn Clock) -> Timestamp {
    let mut last = clock.now();
    for _ in 0..1000 {
        let now = clock.now();
        assert!(now >= last, "the clock stepped back from {last} to {now}");
        last = now;
    }
    last
}

async fn sleep_until_a_past_time_returns_at_once(clock: &dyn Clock) {
    for past in [SignedDuration::ZERO, SignedDuration::from_secs(3600)] {
        let before = clock.now();
        clock.sleep_until(before - past).await;
        let took = clock.now().duration_since(before);
        assert!(took < SignedDuration::from_mins(5), "a time that is past was waited for: {took}");
    }
}

async fn sleep_never_ends_early(clock: &dyn Clock) {
    for ahead in [1, 40] {
        let until = clock.now() + SignedDuration::from_millis(ahead);
        clock.sleep_until(until).await;
        let now = clock.now();
        assert!(now >= until, "a sleep until {until} ended at {now}");
    }
}

fn dropped_sleep_does_not_move_the_clock(clock: &dyn Clock, last_reading: Timestamp) {
    // The future is never polled, so a virtual clock must not advance either.
    drop(clock.sleep_until(clock.now() + SignedDuration::from_hours(1000)));
    assert!(
        clock.now() < last_reading + SignedDuration::from_hours(1),
        "a sleep that was given up moved the clock"
    );
}

//! The system clock.

use jiff::{SignedDuration, Timestamp};
use kwdb_scale_core::ports::{Clock, async_trait};
use tokio::time::{Duration, Instant, sleep};

/// Maximum length of one sleep. Longer waits read the clock again in between.
const LONGEST_SLEEP: Duration = Duration::from_hours(1);

/// A clock that never jumps. It reads the wall clock once when it is created and then adds monotonic time, so
/// later changes to the wall clock do not affect it. Time while the machine is suspended does not count.
///
/// The monotonic time is tokio's, so tests can control it with `tokio::time::pause`.
#[derive(Clone, Copy, Debug)]
pub struct SystemClock {
    wall: Timestamp,
    anchor: Instant,
}

impl SystemClock {
    /// Creates a clock that starts at the current wall-clock time. Clones return the same time.
    pub fn new() -> Self {
        Self { wall: Timestamp::now(), anchor: Instant::now() }
    }
}

impl Default for SystemClock {
    fn default() -> Self {
        Self::new()
    }
}

#[async_trait]
impl Clock for SystemClock {
    fn now(&self) -> Timestamp {
        SignedDuration::try_from(self.anchor.elapsed())
            .ok()
            .and_then(|passed| self.wall.checked_add(passed).ok())
            .unwrap_or(Timestamp::MAX)
    }

    async fn sleep_until(&self, until: Timestamp) {
        loop {
            let left = until.duration_since(self.now());
            match Duration::try_from(left) {
                Ok(left) if !left.is_zero() => sleep(left.min(LONGEST_SLEEP)).await,
                _ => return,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn sleep_until_wakes_at_the_given_time_and_not_earlier() {
        let clock = SystemClock::new();
        let start = clock.now();
        let until = start + SignedDuration::from_hours(5) + SignedDuration::from_micros(1);

        clock.sleep_until(until).await;

        assert!(clock.now() >= until);
        assert!(clock.now() < until + SignedDuration::from_secs(1));
    }

    #[tokio::test(start_paused = true)]
    async fn sleeping_until_a_past_time_returns_at_once() {
        let clock = SystemClock::new();
        let start = clock.now();

        clock.sleep_until(start - SignedDuration::from_hours(1)).await;
        clock.sleep_until(start).await;

        assert_eq!(clock.now(), start);
    }

    #[test]
    fn a_new_clock_starts_at_the_wall_clock_time() {
        let before = Timestamp::now();
        let now = SystemClock::new().now();
        assert!(now >= before && now < before + SignedDuration::from_secs(60));
    }
}

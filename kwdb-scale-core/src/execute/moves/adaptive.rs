//! Applies the [throttle](super::throttle) to one wait for replicas, and tells the caller what holds it back.

use jiff::{SignedDuration, Timestamp, Unit};

use super::requests::Sender;
use super::throttle::Throttle;
use crate::util::time::later;

/// Each change of the rate is journalled, and reaches only the copies that begin after it.
const RATE_LASTS: SignedDuration = SignedDuration::from_secs(3);
/// Each decrease of the rate doubles the time before an increase, up to this many times. Otherwise a cluster at
/// its limit would fill the journal.
const MOST_DOUBLINGS: u32 = 8;
/// The loop touches its floor now and then on any cluster. That is no news.
const REPORTED_AFTER: SignedDuration = SignedDuration::from_secs(3);
/// The moves at once from which the clients no longer count as holding the change back.
const RELEASED_FROM: usize = 4;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Hold {
    #[default]
    Free,
    Since(Timestamp),
    Reported,
}

#[derive(Clone, Debug, PartialEq)]
struct RateFactor {
    factor: u64,
    changed: Option<Timestamp>,
    decreases: u32,
}

impl Default for RateFactor {
    fn default() -> Self {
        Self { factor: 1, changed: None, decreases: 0 }
    }
}

impl RateFactor {
    fn follow(&mut self, at: Timestamp, wanted: u64) {
        let doublings = if wanted > self.factor { self.decreases.min(MOST_DOUBLINGS) } else { 0 };
        let has_lasted =
            self.changed.is_none_or(|changed| at >= later(changed, RATE_LASTS * (1 << doublings)));
        if wanted == self.factor || !has_lasted {
            return;
        }

        self.decreases += u32::from(wanted < self.factor);
        self.factor = wanted;
        self.changed = Some(at);
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Adaptation {
    hold: Hold,
    rate: RateFactor,
}

impl Adaptation {
    /// Keeps the canary reading, and returns the number of moves that may run at once. Returns `None` if the latency
    /// is unknown, so that nothing may be requested.
    pub(super) fn follow_clients(&mut self, sender: &mut Sender<'_>) -> Option<usize> {
        let at = sender.at;
        let canary = &mut sender.requests.canary;
        canary.want_probe();
        if let Some(why) = canary.failure(at) {
            sender.notes.push(format!(
                "the clients' latency cannot be measured, so KWDB moves the ranges at its own pace: {why}"
            ));
        }

        let Some(throttle) = canary.throttle(at) else {
            self.rate.follow(at, 1);
            sender.wake_by(sender.requests.canary.next_poll(at));
            return None;
        };
        self.rate.follow(at, throttle.rate_factor());
        sender.notes.extend(self.describe_news(at, throttle));
        Some(throttle.at_once())
    }

    pub(super) fn rest(&mut self, sender: &mut Sender<'_>) {
        sender.requests.canary.rest();
        self.rate.follow(sender.at, 1);
    }

    pub(super) fn rate_factor(&self) -> u64 {
        self.rate.factor
    }

    fn describe_news(&mut self, at: Timestamp, throttle: &Throttle) -> Option<String> {
        match self.hold {
            Hold::Reported if throttle.at_once() >= RELEASED_FROM => {
                self.hold = Hold::Free;
                return Some(format!(
                    "the clients' latency is normal again at {at:.0}, so the moves speed up"
                ));
            }
            Hold::Free if throttle.pauses() => self.hold = Hold::Since(at),
            Hold::Since(_) if throttle.at_once() > 1 => self.hold = Hold::Free,
            Hold::Since(since) if at.duration_since(since) >= REPORTED_AFTER => {
                let (latency, store) = throttle.high_latency()?;
                self.hold = Hold::Reported;

                let what = store.map_or("a read".to_owned(), |store| format!("a write on {store:#}"));
                let [latest, lowest] = [latency.latest, latency.lowest]
                    .map(|took| took.round(Unit::Millisecond).unwrap_or(took));
                return Some(format!(
                    "the clients' latency holds the moves back: {what} takes {latest:#} instead of {lowest:#}"
                ));
            }
            _ => {}
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_changes_seldom_on_a_cluster_at_its_limit() {
        let mut rate = RateFactor::default();
        let mut changes = 0;
        for second in 0..3600 {
            let before = rate.factor;
            rate.follow(Timestamp::from_second(second).unwrap(), if second % 2 == 0 { 4 } else { 2 });
            changes += u32::from(rate.factor != before);
        }

        assert!((10..40).contains(&changes), "{changes} in an hour");
    }
}

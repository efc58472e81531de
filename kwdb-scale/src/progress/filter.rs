//! Selects the events that are worth a line in a log.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use kwdb_scale_core::execute::Progress;

use super::event::Event;

/// Minimum interval between lines that differ only in their numbers.
const UPDATE_INTERVAL: SignedDuration = SignedDuration::from_secs(5);
/// Minimum interval before an identical line is repeated.
const REPEAT_INTERVAL: SignedDuration = SignedDuration::from_secs(60);
const OVERALL_INTERVAL: SignedDuration = SignedDuration::from_secs(30);

/// Selects the events that are worth a line in a log, as `kwscale apply` does.
///
/// An operation reports after every poll. The filter passes each step, action, note and warning, an update of
/// a count or a wait every five seconds, an unchanged one once a minute, and the time left twice a minute. It leaves out details, and events
/// whose text another event or the result has.
///
/// ```no_run
/// # async fn example(operation: kwdb_scale::Operation) {
/// let mut events = operation.events();
/// let mut filter = kwdb_scale::EventFilter::default();
/// while let Some(event) = events.next().await {
///     if filter.admits(&event) {
///         println!("{event}");
///     }
/// }
/// # }
/// ```
#[derive(Clone, Debug, Default)]
pub struct EventFilter {
    /// The last line about each subject in the current step, with its time.
    last: BTreeMap<String, (String, Timestamp)>,
    overall_at: Option<Timestamp>,
}

impl EventFilter {
    /// Progress is shown in bytes only from this size on. Below it, the number of replicas determines the
    /// duration.
    pub const MIN_BYTES_SHOWN: u64 = 256 << 20;

    /// Returns `true` if the event should be shown. Call it once for each event, in order.
    pub fn admits(&mut self, event: &Event) -> bool {
        const WAIT_SUBJECT_CHARS: usize = 24;

        let Event::Progress { at, progress } = event else { return false };
        let text = progress.to_string();

        // Events that recur have a subject, and each subject is shown at a limited rate.
        let subject = match progress {
            Progress::StepStarted { .. } => {
                self.last.clear();
                return true;
            }
            // The counts say the same.
            Progress::WaitReason { .. } => return false,
            Progress::Warning { stands_alone, .. } => return *stands_alone,
            Progress::Detail { .. } | Progress::Ended { .. } => return false,
            Progress::Bytes { of, .. } | Progress::TimeSeriesBytes { of, .. }
                if *of < Self::MIN_BYTES_SHOWN =>
            {
                return false;
            }

            Progress::Replicas { left: 0, .. } => "no replicas".to_owned(),
            Progress::Replicas { .. } => "replicas".to_owned(),
            Progress::Bytes { .. } => "bytes".to_owned(),
            Progress::TimeSeriesBytes { .. } => "time-series bytes".to_owned(),
            Progress::Comparing { .. } => "comparing".to_owned(),
            Progress::Spread { .. } => "spread".to_owned(),
            Progress::Overall { .. } => return self.is_overall_due(*at),
            // Waits have the same subject if their texts begin alike, apart from numbers.
            Progress::Waiting { .. } => {
                text.chars().filter(|c| !c.is_ascii_digit()).take(WAIT_SUBJECT_CHARS).collect()
            }
            _ => return true,
        };

        let is_due = self.last.get(&subject).is_none_or(|(last_text, last_at)| {
            let interval = if *last_text == text { REPEAT_INTERVAL } else { UPDATE_INTERVAL };
            at.duration_since(*last_at) >= interval
        });
        if is_due {
            self.last.insert(subject, (text, *at));
        }
        is_due
    }

    /// The first estimate is only the forecast, which the caller has seen with the plan.
    fn is_overall_due(&mut self, at: Timestamp) -> bool {
        let last = self.overall_at.get_or_insert(at);
        let is_due = at.duration_since(*last) >= OVERALL_INTERVAL;
        if is_due {
            *last = at;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shows_count(filter: &mut EventFilter, left: u64, at: Timestamp) -> bool {
        let progress = Progress::Replicas { left, of: 9, per_minute: 0.0, eta: None };
        filter.admits(&Event::Progress { at, progress })
    }

    fn at_second(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn new_replica_count_is_shown_after_five_seconds() {
        let mut filter = EventFilter::default();
        assert!(shows_count(&mut filter, 9, at_second(0)));

        assert!(!shows_count(&mut filter, 8, at_second(4)));
        assert!(shows_count(&mut filter, 7, at_second(5)));
    }

    #[test]
    fn unchanged_replica_count_is_repeated_after_a_minute() {
        let mut filter = EventFilter::default();
        assert!(shows_count(&mut filter, 9, at_second(0)));
        assert!(shows_count(&mut filter, 7, at_second(5)));

        assert!(!shows_count(&mut filter, 7, at_second(5 + 59)));
        assert!(shows_count(&mut filter, 7, at_second(5 + 60)));
    }

    #[test]
    fn only_the_first_count_of_zero_is_shown_at_once() {
        let mut filter = EventFilter::default();
        assert!(shows_count(&mut filter, 7, at_second(0)));

        assert!(shows_count(&mut filter, 0, at_second(1)));
        assert!(!shows_count(&mut filter, 0, at_second(15)));
    }
}

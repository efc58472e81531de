//! Estimates how much of a whole operation is done, and how long the rest takes.
//!
//! The forecast in the journal gives each step its weight. The time left begins as that forecast, and follows the
//! measured speed as replicas move.

use jiff::{SignedDuration, Timestamp};
use kwdb_scale_core::execute::{Estimate, Ledger, Progress, StepTime};
use kwdb_scale_core::plan::Step;

use super::moves::{Count, Moves, SHORTEST_MEASUREMENT, part, seconds};

const REPORT_INTERVAL: SignedDuration = SignedDuration::from_secs(2);
/// A round may be slower than the next by at least this factor, because KWDB's own pace varies.
const VARIATION: f64 = 1.5;
/// Only the end of the operation completes it.
const ALMOST_DONE: f64 = 0.99;

pub(crate) struct Overall {
    /// The number of the current step, or 0 before the first.
    step: usize,
    entered: Timestamp,
    moves: Option<Moves>,
    comparison: Option<Comparison>,
    /// The seconds that the moves of earlier steps have taken, and those that were expected for them.
    earlier_moves: (f64, f64),
    fraction: f64,
    reported_at: Option<Timestamp>,
}

struct Comparison {
    counted: f64,
    ends: Option<Timestamp>,
}

impl Overall {
    /// `fraction` is the part that earlier runs have done.
    pub(crate) fn new(ledger: &Ledger, fraction: f64, now: Timestamp) -> Self {
        Self {
            step: if ledger.admitted { ledger.cursor + 1 } else { 0 },
            entered: now,
            moves: None,
            comparison: None,
            earlier_moves: (0.0, 0.0),
            fraction,
            reported_at: None,
        }
    }

    /// Notes an event, and returns the report that follows it, if one is due.
    pub(crate) fn follow(&mut self, ledger: &Ledger, at: Timestamp, progress: &Progress) -> Option<Progress> {
        match *progress {
            Progress::StepStarted { step, .. } if !self.has_entered(step) => self.enter(step, ledger, at),
            Progress::Replicas { left, of, .. } => self.note_count(Count::Emptying { left, of }, ledger, at),
            Progress::Spread { ranges, of, eta } => {
                let ends = eta.and_then(|eta| at.checked_add(eta).ok());
                self.note_count(Count::Spreading { ranges, of, ends }, ledger, at);
            }
            Progress::Comparing { counted, of, eta } => {
                let ends = eta.and_then(|eta| at.checked_add(eta).ok());
                self.comparison = Some(Comparison { counted: part(counted as u64, of as u64), ends });
            }
            _ => {}
        }

        let is_waiting = matches!(
            progress,
            Progress::Waiting { .. } | Progress::WaitReason { .. } | Progress::Comparing { .. }
        );
        let is_due = self.reported_at.is_none_or(|last| at.duration_since(last) >= REPORT_INTERVAL);
        if !is_due || !is_waiting {
            return None;
        }

        self.reported_at = Some(at);
        self.fraction = self.fraction.max(self.part_done(ledger, at).min(ALMOST_DONE));
        if matches!(progress, Progress::Waiting { lacks_member: true, .. }) {
            return Some(Progress::Overall { fraction: self.fraction, eta: None });
        }

        let seconds = ledger.estimate.as_ref().and_then(|estimate| self.seconds_left(estimate, at));
        let eta = seconds.and_then(|seconds| SignedDuration::try_from_secs_f64(seconds.ceil()).ok());
        Some(Progress::Overall { fraction: self.fraction, eta })
    }

    fn has_entered(&self, step: usize) -> bool {
        step == self.step || (self.moves.is_some() && step < self.step)
    }

    fn enter(&mut self, step: usize, ledger: &Ledger, at: Timestamp) {
        if let Some(moves) = self.moves.take()
            && let Some(time) = times_of(ledger).get(self.step)
            && f64::from(time.moving) >= SHORTEST_MEASUREMENT
        {
            self.earlier_moves.0 += moves.seconds_until_last_move();
            self.earlier_moves.1 += moves.part_of(f64::from(time.moving));
        }
        self.step = step;
        self.entered = at;
        self.comparison = None;
    }

    /// KWDB begins a spread while its last node joins, and a repair before the mark. So a count belongs to the next
    /// step that waits for such moves.
    fn note_count(&mut self, count: Count, ledger: &Ledger, at: Timestamp) {
        let awaits_them = |step: &Step| match count {
            Count::Emptying { .. } => matches!(step, Step::AwaitEmpty { .. } | Step::AwaitRepair { .. }),
            Count::Spreading { .. } => *step == Step::AwaitBalance,
        };
        let mut steps_left = ledger.plan.steps.iter().skip(self.step.saturating_sub(1));
        if let Some(ahead @ 1..) = steps_left.position(awaits_them) {
            self.enter(self.step + ahead, ledger, at);
        }

        self.moves.get_or_insert(Moves::new(count, self.entered)).note(count, at);
    }

    /// Without a forecast, all steps weigh the same.
    fn part_done(&self, ledger: &Ledger, at: Timestamp) -> f64 {
        let moved = self.moves.as_ref().map_or(0.0, Moves::moved);
        let times = times_of(ledger);
        let Some(current) = times.get(self.step) else {
            return (self.step.saturating_sub(1) as f64 + moved) / ledger.plan.steps.len().max(1) as f64;
        };

        let other = f64::from(current.other);
        let other_done = match &self.comparison {
            Some(comparison) if self.moves.is_none() => comparison.counted * other,
            _ => (other - self.seconds_of_other_left(other, at)).max(0.0),
        };
        let earlier: f64 = times.iter().take(self.step).map(whole).sum();
        let all: f64 = times.iter().map(whole).sum();
        (earlier + moved * f64::from(current.moving) + other_done) / all.max(1.0)
    }

    /// Returns the seconds that the current step will still spend on anything but moves.
    fn seconds_of_other_left(&self, forecast: f64, at: Timestamp) -> f64 {
        match &self.moves {
            Some(moves) => moves.seconds_afterwards(forecast, at),
            None => (forecast - seconds(self.entered, at)).max(0.0),
        }
    }

    fn seconds_left(&self, estimate: &Estimate, at: Timestamp) -> Option<f64> {
        let times = &estimate.times;
        let current = times.get(self.step)?;
        let (mut took, mut expected) = self.earlier_moves;

        let has_measured = expected > 0.0 || self.moves.as_ref().is_some_and(Moves::has_speed);
        let are_moves_ahead = times.iter().skip(self.step).any(|time| time.moving > 0);
        if estimate.is_lower_bound && are_moves_ahead && !has_measured {
            return None;
        }

        let mut moving = f64::from(current.moving) * slowdown(took, expected);
        if let Some(moves) = &self.moves {
            moving = moves.seconds_left(moving, at);

            if f64::from(current.moving) >= SHORTEST_MEASUREMENT {
                took += moves.seconds_so_far(at) + moving;
                expected += moves.part_of(f64::from(current.moving));
            }
        }

        let comparing = self.comparison.as_ref().and_then(|comparison| comparison.ends);
        let comparing = comparing.map_or(0.0, |ends| seconds(at, ends));
        let other = self.seconds_of_other_left(f64::from(current.other), at).max(comparing).max(1.0);

        let later = times.iter().skip(self.step + 1);
        let later =
            later.map(|time| f64::from(time.moving) * slowdown(took, expected) + f64::from(time.other));
        Some(moving + other + later.sum::<f64>())
    }
}

fn times_of(ledger: &Ledger) -> &[StepTime] {
    ledger.estimate.as_ref().map_or(&[], |estimate| &estimate.times)
}

/// Returns the factor for the forecast of moves to come. A slow round may be an exception, so it counts in part.
fn slowdown(took: f64, expected: f64) -> f64 {
    if expected <= 0.0 {
        return 1.0;
    }

    let measured = took / expected;
    1.0_f64.clamp(measured / VARIATION, measured)
}

fn whole(time: &StepTime) -> f64 {
    f64::from(time.moving) + f64::from(time.other)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Three equal rounds on real nodes took 127, 59 and 52 s, and the forecast for the first was 51 s.
    #[test]
    fn one_slow_round_foretells_the_next_within_a_factor_of_two_whether_or_not_it_is_slow_too() {
        let factor = slowdown(127.0, 51.0);

        for next_took in [52.0, 127.0] {
            assert!((0.5..=2.0).contains(&(51.0 * factor / next_took)), "{factor}");
        }
    }
}

//! Estimates how much of a whole operation is done, and how long the rest takes.
//!
//! The forecast in the journal gives each step its weight. The time left begins as that forecast, and follows the
//! measured speed as replicas move.

use jiff::{SignedDuration, Timestamp};
use kwdb_scale_core::execute::{Estimate, Ledger, Progress, StepTime};

const REPORT_INTERVAL: SignedDuration = SignedDuration::from_secs(2);
/// Moves that take fewer seconds say nothing about the speed of later ones.
const SHORTEST_MEASUREMENT: f64 = 5.0;
/// The speed of a step is unknown until this part of its replicas has moved.
const SMALLEST_SAMPLE: f64 = 0.02;
/// KWDB does not balance stores that are close to the mean, so a spread may end anywhere above this part.
const NEARLY_SPREAD: f64 = 0.85;
/// Such a spread ends when its samples agree, within about twice this many seconds.
const SETTLING: f64 = 16.0;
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

/// The replicas of the current step.
struct Moves {
    /// The part that had moved when this run first counted them.
    first: f64,
    moved: f64,
    changed_at: Timestamp,
    is_spread: bool,
}

impl Moves {
    fn measured(&self) -> f64 {
        (self.moved - self.first).max(0.0)
    }

    fn is_settling(&self) -> bool {
        self.is_spread && (NEARLY_SPREAD..1.0).contains(&self.moved)
    }

    /// Moves begin slowly and are then sped up, as the forecast knows. So the speed so far counts by how much it has seen.
    fn seconds_left(&self, elapsed: f64, forecast: f64) -> f64 {
        let by_forecast = (forecast * (1.0 - self.first) - elapsed).max(0.0);
        if elapsed < SHORTEST_MEASUREMENT && self.moved < 1.0 {
            return by_forecast;
        }

        let by_speed = elapsed * (1.0 - self.moved) / self.measured().max(SMALLEST_SAMPLE);
        let overdue = 1.0 - forecast / elapsed.max(1.0);
        let trust = self.measured().max(overdue);
        (trust * by_speed + (1.0 - trust) * by_forecast).min(2.0 * by_speed)
    }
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
            Progress::StepStarted { step, .. } if step != self.step => self.enter(step, times_of(ledger), at),
            Progress::Replicas { left, of, .. } => {
                self.note_moves(of.saturating_sub(left), of, at);
            }
            Progress::Spread { ranges, of } => self.note_moves(ranges, of, at).is_spread = true,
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
        let seconds = ledger.estimate.as_ref().and_then(|estimate| self.seconds_left(estimate, at));
        let eta = seconds.and_then(|seconds| SignedDuration::try_from_secs_f64(seconds.ceil()).ok());
        Some(Progress::Overall { fraction: self.fraction, eta })
    }

    fn enter(&mut self, step: usize, times: &[StepTime], at: Timestamp) {
        if let Some(moves) = self.moves.take()
            && let Some(time) = times.get(self.step)
            && f64::from(time.moving) >= SHORTEST_MEASUREMENT
        {
            self.earlier_moves.0 += seconds(self.entered, moves.changed_at);
            self.earlier_moves.1 += f64::from(time.moving) * (1.0 - moves.first);
        }
        self.step = step;
        self.entered = at;
        self.comparison = None;
    }

    fn note_moves(&mut self, moved: u64, of: u64, at: Timestamp) -> &mut Moves {
        let moved = part(moved, of);
        let moves = self.moves.get_or_insert(Moves { first: moved, moved, changed_at: at, is_spread: false });
        // The goal of a spread wavers, but that moves no replica back.
        if moved > moves.moved || (moved < moves.moved && !moves.is_spread) {
            moves.moved = moved;
            moves.changed_at = at;
        }
        moves
    }

    /// Without a forecast, all steps weigh the same.
    fn part_done(&self, ledger: &Ledger, at: Timestamp) -> f64 {
        let moved = self.moves.as_ref().map_or(0.0, |moves| moves.moved);
        let times = times_of(ledger);
        let Some(current) = times.get(self.step) else {
            return (self.step.saturating_sub(1) as f64 + moved) / ledger.plan.steps.len().max(1) as f64;
        };

        let other = f64::from(current.other);
        let other_done = match &self.comparison {
            Some(comparison) if self.moves.is_none() => comparison.counted * other,
            _ => self.seconds_of_other(at).min(other),
        };
        let earlier: f64 = times.iter().take(self.step).map(whole).sum();
        let all: f64 = times.iter().map(whole).sum();
        (earlier + moved * f64::from(current.moving) + other_done) / all.max(1.0)
    }

    /// Returns the seconds that the current step has spent on anything but moves.
    fn seconds_of_other(&self, at: Timestamp) -> f64 {
        match &self.moves {
            // Leases and single ranges may still move, and then the samples begin again.
            Some(moves) if moves.is_settling() => seconds(moves.changed_at, at) / 4.0,
            Some(moves) if moves.moved < 1.0 => 0.0,
            Some(moves) => seconds(moves.changed_at, at),
            None => seconds(self.entered, at),
        }
    }

    fn seconds_left(&self, estimate: &Estimate, at: Timestamp) -> Option<f64> {
        let times = &estimate.times;
        let current = times.get(self.step)?;
        let (mut took, mut expected) = self.earlier_moves;

        let has_measured =
            expected > 0.0 || self.moves.as_ref().is_some_and(|moves| moves.measured() > SMALLEST_SAMPLE);
        let are_moves_ahead = times.iter().skip(self.step).any(|time| time.moving > 0);
        if estimate.is_lower_bound && are_moves_ahead && !has_measured {
            return None;
        }

        let mut moving = f64::from(current.moving) * slowdown(took, expected);
        let mut least_other = 1.0;
        if let Some(moves) = &self.moves {
            let elapsed = seconds(self.entered, if moves.moved < 1.0 { at } else { moves.changed_at });
            moving = moves.seconds_left(elapsed, moving);
            if moves.is_settling() {
                let likely = moving * (1.0 - moves.moved) / (1.0 - NEARLY_SPREAD);
                moving = (likely - seconds(moves.changed_at, at)).max(0.0);
                least_other = SETTLING;
            }

            if f64::from(current.moving) >= SHORTEST_MEASUREMENT {
                took += elapsed + moving;
                expected += f64::from(current.moving) * (1.0 - moves.first);
            }
        }

        let comparing = self.comparison.as_ref().and_then(|comparison| comparison.ends);
        let comparing = comparing.map_or(0.0, |ends| seconds(at, ends));
        let other = (f64::from(current.other) - self.seconds_of_other(at)).max(comparing).max(least_other);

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

fn part(done: u64, of: u64) -> f64 {
    if done >= of { 1.0 } else { done as f64 / of as f64 }
}

fn seconds(from: Timestamp, to: Timestamp) -> f64 {
    to.duration_since(from).as_secs_f64().max(0.0)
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

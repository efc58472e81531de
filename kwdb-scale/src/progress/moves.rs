//! Follows the replicas that one step moves, and estimates how long the rest of them takes.

use std::collections::VecDeque;

use jiff::Timestamp;

/// Moves that take fewer seconds say nothing about the speed of later ones.
pub(super) const SHORTEST_MEASUREMENT: f64 = 5.0;
/// The speed is unknown until this part of the replicas has moved.
const SMALLEST_SAMPLE: f64 = 0.02;
/// By default, KWDB leaves a store alone that has this part of its share.
const FULL_ENOUGH: f64 = 0.95;
/// The seconds between two counts of a spread.
const COUNT_INTERVAL: f64 = 2.0;
/// The seconds for which a spread goes on after its last move, until KWDB has declined further ones.
const SETTLING: f64 = 8.0;

#[derive(Clone, Copy)]
pub(super) enum Count {
    Emptying {
        left: u64,
        of: u64,
    },
    /// The executor can tell when its wait `ends` once the spread is nearly even.
    Spreading {
        ranges: u64,
        of: u64,
        ends: Option<Timestamp>,
    },
}

impl Count {
    fn moved(self) -> f64 {
        match self {
            Self::Emptying { left, of } => part(of.saturating_sub(left), of),
            Self::Spreading { ranges, of, .. } => (part(ranges, of) / FULL_ENOUGH).min(1.0),
        }
    }
}

pub(super) struct Moves {
    last: Count,
    /// The part that had moved when this run first counted them.
    first: f64,
    moved: f64,
    entered: Timestamp,
    /// The time and the part from which the speed is measured.
    baseline: (Timestamp, f64),
    /// The counts of a spread that follow the baseline.
    later_counts: VecDeque<(Timestamp, f64)>,
    changed_at: Timestamp,
}

impl Moves {
    pub(super) fn new(count: Count, entered: Timestamp) -> Self {
        let moved = count.moved();
        Self {
            last: count,
            first: moved,
            moved,
            entered,
            baseline: (entered, moved),
            later_counts: VecDeque::new(),
            changed_at: entered,
        }
    }

    pub(super) fn note(&mut self, mut count: Count, at: Timestamp) {
        // Each step of a repair counts from the replicas that it finds.
        if let (Count::Emptying { of, .. }, Count::Emptying { of: earlier, .. }) = (&mut count, self.last) {
            *of = earlier.max(*of);
        }
        self.last = count;

        // A repair can wait for minutes before its first move.
        let moved = count.moved();
        if self.moved <= self.first && matches!(count, Count::Emptying { .. }) {
            self.baseline = (at, moved);
        }

        // The goal of a spread wavers, but that moves no replica back.
        if moved > self.moved || (moved < self.moved && matches!(count, Count::Emptying { .. })) {
            self.moved = moved;
            self.changed_at = at;
            if self.is_spread() {
                self.advance_baseline();
            }
        }
    }

    /// A spread gathers speed while the clients bear it, and fills one kind of ranges after the other. So only the later
    /// half of its time tells its speed.
    fn advance_baseline(&mut self) {
        let now = self.changed_at;
        self.later_counts.push_back((now, self.moved));

        let window = (seconds(self.entered, now) / 2.0).max(SHORTEST_MEASUREMENT);
        while let Some(count) = self.later_counts.pop_front_if(|(at, _)| seconds(*at, now) >= window) {
            self.baseline = count;
        }
    }

    fn is_spread(&self) -> bool {
        matches!(self.last, Count::Spreading { .. })
    }

    pub(super) fn moved(&self) -> f64 {
        self.moved
    }

    pub(super) fn has_speed(&self) -> bool {
        self.moved_in_run() > SMALLEST_SAMPLE
    }

    fn moved_in_run(&self) -> f64 {
        let start = if self.is_spread() { self.first } else { self.baseline.1 };
        (self.moved - start).max(0.0)
    }

    /// Returns the seconds of a `forecast` for the whole step that earlier runs have left.
    pub(super) fn part_of(&self, forecast: f64) -> f64 {
        forecast * (1.0 - self.first)
    }

    pub(super) fn seconds_until_last_move(&self) -> f64 {
        seconds(self.entered, self.changed_at)
    }

    pub(super) fn seconds_so_far(&self, at: Timestamp) -> f64 {
        if self.moved < 1.0 { seconds(self.entered, at) } else { self.seconds_until_last_move() }
    }

    /// Returns the seconds until the last replica has moved.
    pub(super) fn seconds_left(&self, forecast: f64, at: Timestamp) -> f64 {
        if self.moved >= 1.0 {
            return 0.0;
        }

        let elapsed = seconds(self.entered, at);
        let by_forecast = (self.part_of(forecast) - elapsed).max(0.0);
        let overdue = (elapsed - self.part_of(forecast)).max(0.0);
        // The emptying of a node can begin with a burst of surplus replicas, which are dropped without a copy.
        let may_be_burst = !self.is_spread() && elapsed < SHORTEST_MEASUREMENT;
        if may_be_burst || !self.has_speed() {
            // Moves that have not begun in time will probably be as late again, unless none is needed.
            let is_nearly_even = matches!(self.last, Count::Spreading { ends: Some(_), .. });
            return if is_nearly_even { 0.0 } else { by_forecast + overdue };
        }

        // Moves begin slowly and are then sped up, as the forecast knows. So the speed counts by how much it has seen.
        let by_speed = self.seconds_by_speed(overdue, at);
        let trust = self.moved_in_run().max(overdue / elapsed);
        let longest = if self.is_spread() { by_speed } else { 2.0 * by_speed };
        (trust * by_speed + (1.0 - trust) * by_forecast).min(longest)
    }

    fn seconds_by_speed(&self, overdue: f64, at: Timestamp) -> f64 {
        let took = seconds(self.baseline.0, self.changed_at);
        let unchanged = seconds(self.changed_at, at);
        let for_the_rest = |took: f64| took * (1.0 - self.moved) / (self.moved - self.baseline.1);

        let left = match self.last {
            // The forecast knows of pauses, such as that of a repair until the stores count as dead.
            Count::Emptying { .. } => for_the_rest(took + unchanged.min(overdue)),
            Count::Spreading { ends: None, .. } => {
                let unreported = unchanged.min(COUNT_INTERVAL);
                for_the_rest(took + unchanged - unreported) - unreported
            }
            // Near the end of a spread, the longer no range arrives, the fewer will.
            Count::Spreading { ends: Some(_), .. } => for_the_rest(took) - unchanged,
        };
        left.max(0.0)
    }

    /// Returns the seconds that the step still needs besides its moves, for which it had this `forecast`.
    pub(super) fn seconds_afterwards(&self, forecast: f64, at: Timestamp) -> f64 {
        match self.last {
            Count::Emptying { .. } if self.moved < 1.0 => forecast,
            Count::Emptying { .. } => (forecast - seconds(self.changed_at, at)).max(0.0),
            Count::Spreading { ends: None, .. } => forecast.max(SETTLING),
            Count::Spreading { ends: Some(ends), .. } => seconds(at, ends),
        }
    }
}

pub(super) fn part(done: u64, of: u64) -> f64 {
    if done >= of { 1.0 } else { done as f64 / of as f64 }
}

pub(super) fn seconds(from: Timestamp, to: Timestamp) -> f64 {
    to.duration_since(from).as_secs_f64().max(0.0)
}

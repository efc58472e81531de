//! Finds the periods of a table in which its replicas differ.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds as _};

use jiff::{SignedDuration, Timestamp};

use super::Window;
use crate::util::time::later;

/// The join of more rows needs much of a node's memory and disk.
const MOST_ROWS: u64 = 1_000_000;

/// The counts of each period, from several reads of random replicas.
#[derive(Debug, Default)]
pub struct Periods {
    reads: usize,
    counts: BTreeMap<Timestamp, Vec<u64>>,
    /// The periods whose start is no timestamp for us, such as one before the year 1, by the server's text.
    unnamed: BTreeMap<String, Vec<u64>>,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Slice {
    pub window: Window,
    rows: u64,
}

impl Slice {
    /// Only a single period can be.
    pub fn is_too_large(&self) -> bool {
        self.rows > MOST_ROWS
    }
}

impl Periods {
    pub fn add_read(&mut self, counts: impl IntoIterator<Item = (Timestamp, u64)>) {
        self.reads += 1;
        for (start, count) in counts {
            self.counts.entry(start).or_default().push(count);
        }
    }

    /// Adds to the last read.
    pub fn add_unnamed(&mut self, start: &str, count: u64) {
        self.unnamed.entry(start.to_owned()).or_default().push(count);
    }

    pub fn differing_unnamed(&self) -> impl Iterator<Item = &str> {
        self.unnamed.iter().filter(|(_, counts)| self.has_varied(counts)).map(|(start, _)| start.as_str())
    }

    fn has_varied(&self, counts: &[u64]) -> bool {
        counts.len() != self.reads || counts.iter().min() != counts.iter().max()
    }

    /// Returns the periods whose count has varied, or that a read has lacked. Neighbours share a slice.
    pub fn differing(&self, length: SignedDuration, within: Window) -> Vec<Slice> {
        let mut slices = Vec::new();
        let mut open: Option<Slice> = None;
        for (start, counts) in &self.counts {
            let rows = counts.iter().copied().max().unwrap_or_default();
            if !self.has_varied(counts) {
                slices.extend(open.take());
                continue;
            }

            let window = clip(*start, later(*start, length), within);
            match &mut open {
                Some(slice) if slice.rows + rows <= MOST_ROWS => {
                    slice.window.1 = window.1;
                    slice.rows += rows;
                }
                _ => slices.extend(open.replace(Slice { window, rows })),
            }
        }
        slices.extend(open);
        slices
    }
}

/// The period has a row in the window, so the two overlap.
fn clip(start: Timestamp, end: Timestamp, window: Window) -> Window {
    let start = if window.contains(&start) { Bound::Included(start) } else { window.0 };
    let end = if window.contains(&end) { Bound::Excluded(end) } else { window.1 };
    (start, end)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: SignedDuration = SignedDuration::from_hours(1);

    fn minute(minute: i64) -> Timestamp {
        Timestamp::from_second(minute * 60).unwrap()
    }

    fn minutes(start: i64, end: i64) -> Window {
        (Bound::Included(minute(start)), Bound::Excluded(minute(end)))
    }

    /// Each read has a count for each hour. KWDB leaves an empty hour out.
    fn differing(reads: &[&[u64]], within: Window) -> Vec<Window> {
        let mut periods = Periods::default();
        for read in reads {
            let hours = (0..).map(|hour| minute(hour * 60)).zip(read.iter().copied());
            periods.add_read(hours.filter(|(_, count)| *count > 0));
        }
        periods.differing(HOUR, within).iter().map(|slice| slice.window).collect()
    }

    #[test]
    fn only_hours_that_vary_or_are_missing_are_rewritten() {
        let slices = differing(&[&[9, 9, 0, 9, 9, 9], &[9, 8, 0, 0, 9, 0]], minutes(0, 999));

        assert_eq!(slices, [minutes(60, 240), minutes(300, 360)]);
    }

    #[test]
    fn slices_stay_small_and_inside_the_window() {
        let slices = differing(&[&[500_000; 3], &[]], minutes(10, 170));

        assert_eq!(slices, [minutes(10, 120), minutes(120, 170)]);
    }
}

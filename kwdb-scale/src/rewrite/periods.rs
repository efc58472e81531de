//! Divides a table into slices of time that one statement can handle, by the counts of its periods.

use std::collections::BTreeMap;
use std::ops::Range;

use jiff::{SignedDuration, Timestamp};

pub(super) type Span = Range<Timestamp>;

/// The join of more rows needs much of a node's memory and disk.
const MOST_ROWS: u64 = 1_000_000;

/// The counts of each period, from several reads of random replicas.
#[derive(Debug, Default)]
pub(super) struct Periods {
    reads: usize,
    counts: BTreeMap<Timestamp, Vec<u64>>,
    /// The periods whose start is no timestamp for us, such as one before the year 1, by the server's text.
    unnamed: BTreeMap<String, Vec<u64>>,
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct Slice {
    pub(super) span: Span,
    rows: u64,
}

impl Slice {
    /// Only a single period can be.
    pub(super) fn is_too_large(&self) -> bool {
        self.rows > MOST_ROWS
    }
}

impl Periods {
    /// Adds the start and the count of each period. Returns `None` if a row has another form.
    pub(super) fn add_read(&mut self, rows: &[Vec<Option<String>>]) -> Option<()> {
        self.reads += 1;
        for row in rows {
            let [Some(start), Some(count)] = row.as_slice() else { return None };

            // The unset time of Go and .NET can lie before the year 1 in UTC. KWDB then prints it with `BC`.
            let counts = match start.parse() {
                Ok(start) => self.counts.entry(start).or_default(),
                Err(_) => self.unnamed.entry(start.clone()).or_default(),
            };
            counts.push(count.parse().ok()?);
        }
        Some(())
    }

    pub(super) fn differing_unnamed(&self) -> impl Iterator<Item = &str> {
        self.unnamed.iter().filter(|(_, counts)| self.has_varied(counts)).map(|(start, _)| start.as_str())
    }

    fn has_varied(&self, counts: &[u64]) -> bool {
        counts.len() != self.reads || counts.iter().min() != counts.iter().max()
    }

    /// Returns the periods whose count has varied, or that a read has lacked. Neighbours share a slice.
    pub(super) fn differing(&self, length: SignedDuration) -> Vec<Slice> {
        let mut slices = Vec::new();
        let mut open: Option<Slice> = None;
        for (start, counts) in &self.counts {
            if !self.has_varied(counts) {
                slices.extend(open.take());
                continue;
            }

            let rows = most_of(counts);
            let span = *start..shift(*start, length);
            match &mut open {
                Some(slice) if slice.rows + rows <= MOST_ROWS => {
                    slice.span.end = span.end;
                    slice.rows += rows;
                }
                _ => slices.extend(open.replace(Slice { span, rows })),
            }
        }
        slices.extend(open);
        slices
    }

    /// Returns slices that cover all of `span`, whose periods were counted.
    pub(super) fn split(&self, span: &Span) -> Vec<Span> {
        let mut slices = Vec::new();
        let mut open_since = span.start;
        let mut rows = 0;
        for (start, counts) in self.counts.range(span.clone()) {
            if rows > 0 && rows + most_of(counts) > MOST_ROWS {
                slices.push(open_since..*start);
                open_since = *start;
                rows = 0;
            }
            rows += most_of(counts);
        }
        slices.push(open_since..span.end);
        slices
    }
}

fn most_of(counts: &[u64]) -> u64 {
    counts.iter().copied().max().unwrap_or_default()
}

pub(super) fn shift(at: Timestamp, by: SignedDuration) -> Timestamp {
    at.saturating_add(by).unwrap_or(at)
}

/// Joins the spans that touch, and sorts them.
pub(super) fn merge(mut spans: Vec<Span>) -> Vec<Span> {
    spans.sort_by_key(|span| span.start);

    let mut merged: Vec<Span> = Vec::new();
    for span in spans {
        match merged.last_mut() {
            Some(last) if span.start <= last.end => last.end = last.end.max(span.end),
            _ => merged.push(span),
        }
    }
    merged
}

/// Returns the parts of `span` that lie in none of the `others`.
pub(super) fn subtract(span: &Span, others: &[Span]) -> Vec<Span> {
    let mut parts = Vec::new();
    let mut start = span.start;
    for other in merge(others.to_vec()) {
        parts.push(start..other.start.min(span.end));
        start = start.max(other.end);
    }
    parts.push(start..span.end);

    parts.retain(|part| !part.is_empty());
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: SignedDuration = SignedDuration::from_hours(1);

    fn hours(start: i64, end: i64) -> Span {
        Timestamp::UNIX_EPOCH + HOUR * start as i32..Timestamp::UNIX_EPOCH + HOUR * end as i32
    }

    /// Each read has a count for each hour. KWDB leaves an empty hour out.
    fn periods(reads: &[&[u64]]) -> Periods {
        let mut periods = Periods::default();
        for read in reads {
            let counted = (0..).zip(read.iter()).filter(|(_, count)| **count > 0);
            let row = |(hour, count): (i64, &u64)| {
                vec![Some(hours(hour, hour).start.to_string()), Some(count.to_string())]
            };
            periods.add_read(&Vec::from_iter(counted.map(row))).unwrap();
        }
        periods
    }

    fn differing(reads: &[&[u64]]) -> Vec<Span> {
        periods(reads).differing(HOUR).into_iter().map(|slice| slice.span).collect()
    }

    #[test]
    fn only_hours_that_vary_or_are_missing_differ() {
        assert_eq!(differing(&[&[9, 9, 0, 9, 9, 9], &[9, 8, 0, 0, 9, 0]]), [hours(1, 4), hours(5, 6)]);
    }

    #[test]
    fn slices_stay_small() {
        assert_eq!(differing(&[&[500_000; 3], &[]]), [hours(0, 2), hours(2, 3)]);
        assert_eq!(periods(&[&[0, 600_000, 0, 600_000]]).split(&hours(0, 9)), [hours(0, 3), hours(3, 9)]);
    }

    #[test]
    fn subtraction_leaves_the_gaps() {
        let others = [hours(8, 20), hours(0, 2), hours(4, 5), hours(30, 31)];

        assert_eq!(subtract(&hours(1, 9), &others), [hours(2, 4), hours(5, 8)]);
    }
}

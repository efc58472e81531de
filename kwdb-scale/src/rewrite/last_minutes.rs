//! The power cuts, and the last minutes of a table before each. Only there does a cut lose inserts.
//!
//! KWDB keeps no history of its restarts. So a cut is taken to precede the present start of each member, and the
//! moment at which balancing was switched off. That is the first step after a cut, and no later restart moves it.

use jiff::{SignedDuration, Timestamp};
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::topology::NodeClass;

use super::periods::{Span, merge, shift};

const LAST_MINUTES: SignedDuration = SignedDuration::from_mins(15);
/// A member that has started this much earlier than the latest one has had no part in the cut.
const OLDEST_START: SignedDuration = SignedDuration::from_hours(24);
/// A person knows the time of a cut only roughly.
const STATED_CUT_LASTS: SignedDuration = SignedDuration::from_mins(5);

/// Returns the spans in which the power may have failed.
pub(super) fn find_cuts(observation: &Observation, balancing_off_since: Option<Timestamp>) -> Vec<Span> {
    let members = observation.of_class(NodeClass::Member);
    let mut starts = Vec::from_iter(members.filter_map(|node| node.started_at.known().copied()));
    let latest = starts.iter().copied().max().unwrap_or(Timestamp::MIN);
    starts.retain(|start| latest.duration_since(*start) < OLDEST_START);

    // KWDB stores that time in the zone of the session that has changed the setting.
    let is_past = |since: &Timestamp| observation.server_time.known().is_some_and(|now| since <= now);
    let mut cuts = Vec::from_iter(starts.into_iter().map(|start| start..start));
    // Clients may have written for some minutes by then.
    cuts.extend(balancing_off_since.filter(is_past).map(|since| shift(since, -LAST_MINUTES)..since));

    // The members of a rolling restart share one span.
    let padded = cuts.into_iter().map(|cut| cut.start..shift(cut.end, LAST_MINUTES));
    merge(padded.collect())
        .into_iter()
        .map(|cut| whole_seconds(cut.start..shift(cut.end, -LAST_MINUTES)))
        .collect()
}

pub(super) fn stated_cut(at: Timestamp) -> Span {
    whole_seconds(at..shift(at, STATED_CUT_LASTS))
}

/// A bound must not be finer than the timestamps of any table.
fn whole_seconds(span: Span) -> Span {
    let second = |at: Timestamp, more| Timestamp::from_second(at.as_second() + more).unwrap_or(at);
    second(span.start, 0)..second(span.end, 1)
}

/// Each cut, and the time of the table's newest row before it.
#[derive(Debug)]
pub(super) struct LastMinutes(Vec<(Span, Option<Timestamp>)>);

impl LastMinutes {
    pub(super) fn new(cuts: &[Span]) -> Self {
        Self(cuts.iter().map(|cut| (cut.clone(), None)).collect())
    }

    pub(super) fn note_row(&mut self, at: Timestamp) {
        for (_, newest) in self.0.iter_mut().filter(|(cut, _)| at < cut.start) {
            *newest = (*newest).max(Some(at));
        }
    }

    pub(super) fn keep_only(&mut self, cut: &Span) {
        self.0.retain(|(other, _)| other == cut);
    }

    pub(super) fn spans(&self) -> Vec<Span> {
        let span_of = |(cut, newest): &(Span, Option<Timestamp>)| {
            let start = shift(newest.unwrap_or(cut.start), -LAST_MINUTES);
            whole_seconds(start..start).start..cut.end
        };
        merge(self.0.iter().map(span_of).collect())
    }
}

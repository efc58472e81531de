//! Remembers when a run compares the rows of time-series replicas. It does so once for each occasion.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};

use crate::comparison::{Comparison, Effort, series_ranges};
use crate::fact::Fact;
use crate::journal::Ledger;
use crate::observation::Observation;
use crate::observation::gone::has_fallen;
use crate::plan::Step;
use crate::topology::{NodeClass, NodeId, RangeId};
use crate::util::time::later;

const SHORTEST_HOLD: SignedDuration = SignedDuration::from_mins(5);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(in crate::execute) enum Occasion {
    /// The other checks of the preflight have passed. A short replica can still refuse the change.
    Start,
    /// The operation is resumed, or has taken a decommission over.
    Midway,
    /// The operation is about to copy again, after a resume or a recommission. A short replica stops it.
    Copy,
    /// The end state is verified.
    End,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct Comparisons {
    /// The number of time-series ranges in the last list. `None` before the first list.
    series_ranges: Option<usize>,
    /// Nothing has been copied for a while, so the next mark or join needs a comparison of its own.
    is_outdated: bool,
    /// The change copies no time-series range, or a person wants its repair without a count.
    is_needless: bool,
    wanted: Option<Occasion>,
    running_since: Option<Timestamp>,
    /// The start time of each healthy member's process, at the last poll.
    processes: BTreeMap<NodeId, Timestamp>,
    last: Option<Finished>,
    /// The ranges that have refused an earlier change. They may refuse this one without a long comparison.
    doubted: Vec<RangeId>,
    /// A comparison during which a member went down. It stands for all later ones, which could crash that
    /// member again.
    fatal: Option<Finished>,
}

#[derive(Clone, Debug, PartialEq)]
struct Finished {
    occasion: Occasion,
    effort: Effort,
    comparison: Arc<Comparison>,
    hold: Option<Hold>,
}

/// A proof that is finished, and waits for the other checks to pass. Waiting for as long as it took is never
/// worse than making it again.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::execute) struct Hold {
    pub(in crate::execute) length: SignedDuration,
    since: Timestamp,
    /// The start times of the processes that were counted.
    processes: BTreeMap<NodeId, Timestamp>,
}

impl Hold {
    pub(in crate::execute) fn lasts_at(&self, at: Timestamp) -> bool {
        at < later(self.since, self.length)
    }

    /// Returns a counted member that is down or has restarted.
    pub(in crate::execute) fn find_fallen(&self, obs: &Observation) -> Option<NodeId> {
        let mut counted =
            self.processes.iter().filter_map(|(id, started)| Some((obs.nodes.get(id)?, started)));
        let (node, _) = counted.find(|(node, started)| has_fallen(obs, node, Some(started)))?;
        Some(node.id)
    }
}

impl Finished {
    fn has_missed_a_member_of(&self, obs: &Observation) -> bool {
        let mut absent = self.comparison.absent.iter().filter_map(|node| obs.nodes.get(node));
        self.effort.is_proof() && absent.any(|node| node.is_healthy() == Fact::Known(true))
    }
}

impl Comparisons {
    /// Asks for a comparison if the operation is resumed between its preflight and its final verification.
    pub(in crate::execute) fn at_resume(ledger: &Ledger) -> Self {
        let is_at_end = matches!(ledger.plan.steps.get(ledger.cursor), Some(Step::Verify { .. }) | None);
        let wanted = (ledger.admitted && !is_at_end).then_some(Occasion::Midway);
        Self { wanted, is_outdated: ledger.admitted, ..Self::default() }
    }

    pub(in crate::execute) fn note_ranges(&mut self, obs: &Observation) {
        if obs.ranges.known().is_some() {
            self.series_ranges = Some(series_ranges(obs).count());
        }

        let healthy = obs.of_class(NodeClass::Member).filter(|node| node.is_healthy() == Fact::Known(true));
        self.processes = healthy.filter_map(|node| Some((node.id, *node.started_at.known()?))).collect();

        // A member that the proof has had to leave out may have returned without its rows.
        if self.last.take_if(|last| last.has_missed_a_member_of(obs)).is_some() {
            self.is_outdated = true;
        }
    }

    pub(in crate::execute) fn doubt(&mut self, ranges: Vec<RangeId>) {
        self.doubted = ranges;
    }

    pub(in crate::execute) fn has_doubts(&self) -> bool {
        !self.doubted.is_empty()
    }

    pub(in crate::execute) fn doubted_for(&self, effort: Effort) -> Vec<RangeId> {
        effort.ranges_to_count_first(&self.doubted).to_vec()
    }

    pub(in crate::execute) fn series_ranges(&self) -> usize {
        self.series_ranges.unwrap_or_default()
    }

    pub(in crate::execute) fn has_series(&self) -> bool {
        self.series_ranges() > 0
    }

    /// Returns `true` if the next mark or join must wait for a comparison.
    pub(in crate::execute) fn must_precede_copying(&self) -> bool {
        self.is_outdated && !self.is_needless && self.series_ranges != Some(0)
    }

    pub(in crate::execute) fn allow_copying(&mut self) {
        self.is_outdated = false;
        self.end_hold();
    }

    pub(in crate::execute) fn hold(&self) -> Option<&Hold> {
        self.last.as_ref()?.hold.as_ref()
    }

    pub(in crate::execute) fn end_hold(&mut self) {
        if let Some(last) = &mut self.last {
            last.hold = None;
        }
    }

    /// Drops a proof that can no longer be used, so that nothing is copied without another.
    pub(in crate::execute) fn abandon_proof(&mut self) {
        self.last = None;
        self.is_outdated = true;
    }

    pub(in crate::execute) fn note_recommission(&mut self) {
        self.is_outdated = true;
        self.last.take_if(|last| last.occasion == Occasion::Copy);
    }

    pub(in crate::execute) fn skip_all(&mut self) {
        self.is_needless = true;
    }

    /// Asks for a comparison, unless this occasion has had one that suffices.
    pub(in crate::execute) fn want(&mut self, occasion: Occasion) {
        if let Some(fatal) = &self.fatal {
            self.last = Some(Finished { occasion, ..fatal.clone() });
        } else if !self.suffices_for(occasion) {
            self.wanted = Some(occasion);
        }
    }

    pub(in crate::execute) fn suffices_for(&self, occasion: Occasion) -> bool {
        self.last.as_ref().is_some_and(|last| last.occasion == occasion && !last.effort.precedes_proof())
    }

    /// Returns the occasion that waits for a comparison, unless there is nothing to compare.
    pub(in crate::execute) fn wanted(&self) -> Option<Occasion> {
        if self.is_needless || !self.has_series() {
            return None;
        }
        self.wanted
    }

    pub(in crate::execute) fn note_running(&mut self, at: Timestamp) {
        self.running_since.get_or_insert(at);
    }

    /// Keeps a comparison as the result for the occasion that has asked for it.
    pub(in crate::execute) fn finish(&mut self, comparison: Comparison, effort: Effort, at: Timestamp) {
        let took = at.duration_since(self.running_since.take().unwrap_or(at));
        let hold = effort.is_proof().then(|| Hold {
            length: took.max(SHORTEST_HOLD),
            since: at,
            processes: self.processes.clone(),
        });

        let has_crashed = !comparison.crashes.is_empty();
        let comparison = Arc::new(comparison);
        self.last = self.wanted.take().map(|occasion| Finished { occasion, effort, comparison, hold });

        if has_crashed {
            self.fatal.clone_from(&self.last);
        }
        if effort.precedes_proof() {
            self.doubted.clear();
        }
    }

    pub(in crate::execute) fn latest(&self) -> Option<Arc<Comparison>> {
        self.last.as_ref().map(|last| last.comparison.clone())
    }

    pub(in crate::execute) fn result(&self, occasion: Occasion) -> Option<&Comparison> {
        self.last.as_ref().filter(|last| last.occasion == occasion).map(|last| &*last.comparison)
    }
}

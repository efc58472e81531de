//! Tracks the comparisons of time-series rows during one run. The counts themselves are in the ledger.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};

use crate::comparison::{Comparison, Effort, series_ranges};
use crate::fact::Fact;
use crate::observation::Observation;
use crate::observation::gone::has_fallen;
use crate::plan::Step;
use crate::topology::{NodeClass, NodeId, RangeId};
use crate::util::time::later;

const SHORTEST_GRACE: SignedDuration = SignedDuration::from_mins(5);
const MIDWAY_INTERVAL: SignedDuration = SignedDuration::from_secs(30);

/// The point of an operation at which the rows are compared.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(in crate::execute) enum Occasion {
    /// Data is about to move.
    Move,
    /// A node is being emptied, and a replica that has arrived meanwhile is short.
    Midway,
    /// The data is held still, because a replica may be short.
    Hold,
    /// The operation is about to succeed.
    End,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct Comparisons {
    /// The number of time-series ranges in the last list. `None` before the first list.
    series_ranges: Option<usize>,
    /// The fewest replicas of those that have several.
    fewest_replicas: Option<usize>,
    /// The start time of each healthy member's process, at the last poll.
    processes: BTreeMap<NodeId, Timestamp>,
    /// The change copies no time-series range.
    is_needless: bool,

    wanted: Option<Effort>,
    running_since: Option<Timestamp>,
    last: Option<Arc<Comparison>>,
    /// The effort of the last comparison, until that has been judged or is out of date.
    unjudged: Option<Effort>,
    /// The `processes` of the poll before the last comparison.
    counted_processes: BTreeMap<NodeId, Timestamp>,
    /// `None` means at once.
    next_midway: Option<Timestamp>,

    proof: Option<Proof>,
    grace: Option<Grace>,
    /// How often each member has voided its counts since data was last allowed to move.
    falls: BTreeMap<NodeId, u32>,
    /// How often each range was copied again since the last proof.
    recopies: BTreeMap<RangeId, u32>,
}

/// A comparison that has found nothing against going on.
#[derive(Clone, Debug, PartialEq)]
struct Proof {
    /// The index of the step that has waited for it.
    step: usize,
    /// `false` if some ranges must be counted again before data moves.
    is_current: bool,
    processes: BTreeMap<NodeId, Timestamp>,
    absent: BTreeSet<NodeId>,
}

/// The time for which the other checks may refuse after a comparison. Waiting for as long as it took is never
/// worse than making it again in another operation.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::execute) struct Grace {
    pub(in crate::execute) length: SignedDuration,
    since: Timestamp,
}

impl Grace {
    pub(in crate::execute) fn lasts_at(&self, at: Timestamp) -> bool {
        at < later(self.since, self.length)
    }
}

impl Comparisons {
    pub(in crate::execute) fn note_ranges(&mut self, obs: &Observation) {
        if obs.ranges.known().is_some() {
            let replicas = Vec::from_iter(series_ranges(obs).map(|range| range.replicas.len()));
            self.series_ranges = Some(replicas.len());
            self.fewest_replicas = replicas.into_iter().filter(|count| *count > 1).min();
        }

        let healthy = obs.of_class(NodeClass::Member).filter(|node| node.is_healthy() == Fact::Known(true));
        self.processes = healthy.filter_map(|node| Some((node.id, *node.started_at.known()?))).collect();

        // A member that the proof has had to leave out may have returned without its rows.
        self.proof.take_if(|proof| proof.absent.iter().any(|node| self.processes.contains_key(node)));
    }

    pub(in crate::execute) fn series_ranges(&self) -> usize {
        self.series_ranges.unwrap_or_default()
    }

    pub(in crate::execute) fn has_series(&self) -> bool {
        self.series_ranges() > 0
    }

    /// Returns `true` if a time-series range is known to have several replicas.
    pub(in crate::execute) fn has_replicated_series(&self) -> bool {
        self.fewest_replicas.is_some()
    }

    pub(in crate::execute) fn skip_all(&mut self) {
        self.is_needless = true;
    }

    pub(in crate::execute) fn are_needed(&self) -> bool {
        !self.is_needless && self.series_ranges != Some(0)
    }

    pub(in crate::execute) fn want(&mut self, effort: Effort) {
        self.wanted = Some(effort);
    }

    pub(in crate::execute) fn wanted(&self) -> Option<Effort> {
        self.wanted
    }

    pub(in crate::execute) fn enter_stage(&mut self) {
        self.wanted = None;
        self.running_since = None;
    }

    pub(in crate::execute) fn note_running(&mut self, at: Timestamp) {
        self.running_since.get_or_insert(at);
    }

    pub(in crate::execute) fn finish(&mut self, comparison: Comparison, at: Timestamp) {
        let took = at.duration_since(self.running_since.take().unwrap_or(at));
        self.unjudged = self.wanted.take();
        self.counted_processes.clone_from(&self.processes);

        let mut interval = MIDWAY_INTERVAL;
        match self.unjudged {
            // The polls wait meanwhile, so those counts get a limited share of the time.
            Some(Effort::WhileEmptying) => interval = interval.max(took.saturating_mul(9)),
            Some(Effort::WhileSpreading | Effort::WhileDown) => {
                interval = interval.max(took.saturating_mul(2))
            }
            _ if self.grace.as_ref().is_none_or(|grace| grace.length < took) => {
                self.grace = Some(Grace { length: took.max(SHORTEST_GRACE), since: at });
            }
            _ => {}
        }

        // Further samples would only confirm such replicas again.
        let is_in_doubt = !comparison.short_in_doubt().is_empty();
        self.next_midway = Some(if is_in_doubt { Timestamp::MAX } else { later(at, interval) });
        self.last = Some(Arc::new(comparison));
    }

    pub(in crate::execute) fn latest(&self) -> Option<Arc<Comparison>> {
        self.last.clone()
    }

    pub(in crate::execute) fn unjudged(&self) -> Option<(Arc<Comparison>, Effort)> {
        self.latest().zip(self.unjudged)
    }

    pub(in crate::execute) fn put_result_aside(&mut self) {
        self.unjudged = None;
    }

    pub(in crate::execute) fn is_midway_due(&self, at: Timestamp) -> bool {
        self.next_midway.is_none_or(|next| next <= at)
    }

    /// Voids what this run has found, because a replica may have lost rows since.
    pub(in crate::execute) fn forget_results(&mut self) {
        self.unjudged = None;
        self.proof = None;
        self.grace = None;
    }

    /// Keeps the last comparison as the proof for the step with this index.
    pub(in crate::execute) fn keep_proof(&mut self, step: usize, is_current: bool) {
        let absent = self.last.iter().flat_map(|last| &last.absent).copied().collect();
        self.proof = Some(Proof { step, is_current, processes: self.counted_processes.clone(), absent });
        self.unjudged = None;
        self.recopies.clear();
    }

    pub(in crate::execute) fn has_proof(&self) -> bool {
        self.proof.is_some()
    }

    pub(in crate::execute) fn outdate_proof(&mut self) {
        if let Some(proof) = &mut self.proof {
            proof.is_current = false;
        }
    }

    /// Returns the members that are down or have restarted since the proof.
    pub(in crate::execute) fn find_fallen(&self, obs: &Observation) -> Vec<NodeId> {
        let counted = self.proof.iter().flat_map(|proof| &proof.processes);
        let counted = counted.filter_map(|(id, started)| Some((obs.nodes.get(id)?, started)));
        let members = counted.filter(|(node, _)| node.decommissioning == Fact::Known(false));
        members
            .filter(|(node, started)| has_fallen(obs, node, Some(started)))
            .map(|(node, _)| node.id)
            .collect()
    }

    /// Returns `true` if the proof allows the step at `cursor`.
    ///
    /// Each range must keep a counted replica until the next comparison. So a proof lasts for one round, and for
    /// fewer joins than a range has replicas.
    pub(in crate::execute) fn has_proof_for(&self, steps: &[Step], cursor: usize) -> bool {
        let Some(proof) = self.proof.as_ref().filter(|proof| proof.is_current) else { return false };
        let since = steps.get(proof.step..cursor).unwrap_or_default();

        let has_round_ended =
            since.iter().any(|step| matches!(step, Step::AwaitEmpty { .. } | Step::AwaitBalance));
        let joins = since.iter().filter(|step| matches!(step, Step::Join { .. })).count();
        match steps.get(cursor) {
            Some(Step::Verify { .. }) => since.is_empty(),
            Some(Step::Join { .. }) if self.fewest_replicas.is_some_and(|fewest| joins + 1 >= fewest) => {
                false
            }
            _ => !has_round_ended,
        }
    }

    pub(in crate::execute) fn grace(&self) -> Option<&Grace> {
        self.grace.as_ref()
    }

    pub(in crate::execute) fn end_grace(&mut self) {
        self.grace = None;
    }

    pub(in crate::execute) fn note_data_may_move(&mut self) {
        self.falls.clear();
    }

    /// Voids the proof. Returns how often that member has done so.
    pub(in crate::execute) fn note_fall(&mut self, node: NodeId) -> u32 {
        self.proof = None;
        self.grace = None;
        increment(&mut self.falls, node)
    }

    pub(in crate::execute) fn recopies_of(&self, range: RangeId) -> u32 {
        self.recopies.get(&range).copied().unwrap_or_default()
    }

    pub(in crate::execute) fn note_recopy(&mut self, range: RangeId) {
        increment(&mut self.recopies, range);
    }
}

fn increment<K: Ord>(counts: &mut BTreeMap<K, u32>, key: K) -> u32 {
    let count = counts.entry(key).or_default();
    *count += 1;
    *count
}

//! Spares an operation the ranges that have a good count, and collects its new counts for the journal.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use jiff::{SignedDuration, Timestamp};

use super::standings::{Skip, Standing, Standings};
use super::view::View;
use crate::comparison::{EqualRanges, GoodCounts, series_ranges};
use crate::observation::Observation;
use crate::rows::{Query, RangeLog, RangeRow, Rows};
use crate::topology::{NodeId, RangeId, StoreId};
use crate::util::time::later;

/// A run that is interrupted loses the counts of at most this time.
const BATCH_TIME: SignedDuration = SignedDuration::from_secs(10);
/// The Raft leader's copy of a new replica waits for those that its receiver got before, and then empties the
/// replica. With no such copy, it begins within this time.
const SECOND_COPY_BEGINS: SignedDuration = SignedDuration::from_secs(2);
/// The time after which the leader gives up that wait (`kv.queue.process.guaranteed_time_budget`).
const SECOND_COPY_EXPIRES: SignedDuration = SignedDuration::from_mins(1);
const PAUSE: SignedDuration = SignedDuration::from_secs(1);

/// The batches that the journal has yet to get.
#[derive(Clone, Default)]
pub(crate) struct Outbox(Arc<Mutex<Vec<EqualRanges>>>);

impl Outbox {
    pub(crate) fn take(&self) -> Vec<EqualRanges> {
        std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn push(&self, batch: EqualRanges) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(batch);
    }
}

pub(crate) struct Keeper {
    earlier: GoodCounts,
    outbox: Outbox,
    /// The ranges as they were when the current pass began.
    listed: Option<EqualRanges>,
    /// `None` if it cannot be read.
    log: Option<RangeLog>,
    /// The ranges whose counts are not kept, because a second copy can still come.
    unsettled: BTreeSet<RangeId>,
    batch: Vec<RangeId>,
    batch_began: Option<Timestamp>,
}

impl Keeper {
    pub(crate) fn new(earlier: GoodCounts, outbox: Outbox) -> Self {
        Self {
            earlier,
            outbox,
            listed: None,
            log: None,
            unsettled: BTreeSet::new(),
            batch: Vec::new(),
            batch_began: None,
        }
    }

    /// Keeps the count of a range, if it has covered every replica that was listed.
    pub(super) fn note_equal(&mut self, range: &RangeRow, counted: usize, now: Timestamp) {
        let is_as_listed = self.listed.as_ref().is_some_and(|listed| !listed.differs_from(range));
        if !is_as_listed || counted < range.replicas.len() || self.unsettled.contains(&range.range_id) {
            return;
        }

        self.batch.push(range.range_id);
        if now.duration_since(*self.batch_began.get_or_insert(now)) >= BATCH_TIME {
            self.end_batch();
        }
    }

    pub(super) fn end_batch(&mut self) {
        let batch = std::mem::take(&mut self.batch);
        self.batch_began = None;
        if let Some(listed) = &self.listed
            && !batch.is_empty()
        {
            self.outbox.push(listed.only(&batch));
        }
    }

    pub(super) fn blames_copy(&self, range: &RangeRow, obs: &Observation, short: &[NodeId]) -> bool {
        self.earlier.blames_copy(range, obs, short)
    }

    /// Begins a pass on the ranges of the `view`. Returns the list of the previous pass.
    async fn list(&mut self, view: &View<'_>, needed_since: Option<Timestamp>) -> Option<EqualRanges> {
        self.end_batch();

        let recently = view.obs.server_time.known().map(|now| later(*now, -SECOND_COPY_EXPIRES));
        self.log = match recently.into_iter().chain(needed_since).min() {
            Some(since) => read_log(view, since).await,
            None => None,
        };
        std::mem::replace(&mut self.listed, EqualRanges::candidates(&view.obs, self.log.as_ref()))
    }

    /// Returns how long before the listing a range has last changed.
    fn age_of_change(&self, range: RangeId) -> Option<SignedDuration> {
        let changed_at = self.log.as_ref()?.changed.get(&range)?;
        Some(self.listed.as_ref()?.listed_at().duration_since(*changed_at))
    }

    /// Gives the ranges with a good count the standing of equal ones.
    pub(super) async fn reuse_good_counts(&mut self, view: &View<'_>, standings: &mut Standings) {
        self.list(view, self.earlier.oldest()).await;

        let Some(log) = &self.log else { return };
        for range in series_ranges(&view.obs).filter(|range| self.earlier.is_good(range, &view.obs, log)) {
            standings.set(range.range_id, Standing::Equal);
        }
    }

    /// Gives `skip` as their standing to the ranges that have changed since the last pass began, except for those
    /// that differ. The `view` must have been renewed.
    pub(super) async fn void_changed_ranges(
        &mut self,
        view: &View<'_>,
        standings: &mut Standings,
        skip: Skip,
    ) {
        let pass_began = self.listed.as_ref().map(EqualRanges::listed_at);
        let Some(before) = self.list(view, pass_began).await else { return };

        for range in series_ranges(&view.obs) {
            let changed_at = self.log.as_ref().and_then(|log| log.changed.get(&range.range_id));
            let has_changed =
                before.differs_from(range) || changed_at.is_some_and(|at| *at >= before.listed_at());
            let differs = matches!(standings.get(range.range_id), Some(Standing::Differs(_)));
            if has_changed && !differs && view.choose_nodes(range).is_ok() {
                standings.insert(range.range_id, Standing::Skipped(skip));
            }
        }
    }

    /// Waits until no second copy can empty a replica that the pass is about to count. A sample does not wait,
    /// and does not keep the counts of such replicas. While data moves, it leaves them to the next sample.
    pub(super) async fn outwait_second_copies(&mut self, view: &mut View<'_>, standings: &mut Standings) {
        let ahead = self.find_unsettled(&view.obs, standings);
        if view.effort.is_midway() {
            return standings.postpone(&self.unsettled);
        }
        if self.unsettled.is_empty() || !view.effort.is_proof() {
            return;
        }

        let expires = later(view.now(), SECOND_COPY_EXPIRES);
        while view.now() < expires && !view.is_halted() && !ahead.is_disjoint(&copies_in_flight(&view.obs)) {
            view.sleep(PAUSE).await;
            view.renew(&mut view.limit(None)).await;
        }
        view.sleep(SECOND_COPY_BEGINS).await;

        standings.keep_ranges_of(&view.obs);
        self.unsettled.clear();
    }

    /// Notes the ranges whose second copy can still come. Returns the copies for which those may be waiting.
    fn find_unsettled(&mut self, obs: &Observation, standings: &Standings) -> BTreeSet<(RangeId, StoreId)> {
        let in_flight = copies_in_flight(obs);
        let mut ahead = BTreeSet::new();
        self.unsettled.clear();

        for range in series_ranges(obs).filter(|range| !standings.is_equal(range.range_id)) {
            let Some(age) = self.age_of_change(range.range_id).filter(|age| *age < SECOND_COPY_EXPIRES)
            else {
                continue;
            };
            let to_its_stores =
                Vec::from_iter(in_flight.iter().filter(|(_, to)| range.replicas.contains(to)));
            if age < SECOND_COPY_BEGINS || !to_its_stores.is_empty() {
                self.unsettled.insert(range.range_id);
                ahead.extend(to_its_stores);
            }
        }
        ahead
    }
}

fn copies_in_flight(obs: &Observation) -> BTreeSet<(RangeId, StoreId)> {
    let ranges = obs.ranges.known().into_iter().flatten();
    ranges.flat_map(|range| range.learners.iter().map(|store| (range.range_id, *store))).collect()
}

async fn read_log(view: &View<'_>, since: Timestamp) -> Option<RangeLog> {
    let query = Query::RangeLog { since };
    let limit = view.limit(view.effort.time_to_count());
    match limit.read(view.ports.facts.fetch(&view.obs.gateway, &query)).await?.ok()?.rows {
        Rows::RangeLog(log) => Some(log),
        _ => None,
    }
}

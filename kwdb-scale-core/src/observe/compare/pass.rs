//! The first phase of a comparison, which counts each range and gives it a standing.

use jiff::{SignedDuration, Timestamp};

use super::batch::are_all_equal;
use super::count::Counter;
use super::limit::TimeLimit;
use super::standings::{Skip, Standing};
use super::suspicion::{Suspicion, rounds_as_ranges};
use super::{OnProgress, extrapolate};
use crate::comparison::{Scope, find_short, live_voters};
use crate::fact::Fact;
use crate::observation::Observation;
use crate::topology::{NodeClass, NodeId, RangeId};
use crate::util::time::later;

const GOSSIP_PATIENCE: SignedDuration = SignedDuration::from_secs(30);
const GOSSIP_PAUSE: SignedDuration = SignedDuration::from_secs(1);
/// The most attempts at a list, and at a range whose replicas keep moving.
const TRIES: usize = 3;

pub(super) struct Pass<'c, 'a> {
    counter: &'c mut Counter<'a>,
    limit: TimeLimit<'a>,
    /// When the counts of a range were last compared.
    last_judged_at: Option<Timestamp>,
}

impl<'c, 'a> Pass<'c, 'a> {
    pub(super) fn new(counter: &'c mut Counter<'a>) -> Self {
        let limit = counter.view.limit(None);
        Self { counter, limit, last_judged_at: None }
    }

    pub(super) async fn count_first_time(
        mut self,
        listing_took: SignedDuration,
        on_progress: OnProgress<'_>,
    ) {
        self.outwait_second_copies().await;

        // One doubted range is enough to refuse the change again, and it may take longer than a whole sample.
        if self.counter.standings.has_doubted() {
            let first = Vec::from_iter(self.uncounted_ranges().into_iter().take(1));
            self.count_each(&first, &mut |_, _| {}).await;
        }

        let view = &self.counter.view;
        let began = view.now();
        let spent = view.work_of_listing(listing_took);
        self.limit.restart(view.effort.time_to_count().map(|time| time - spent));

        let ranges = self.uncounted_ranges();
        self.count_each(&ranges, on_progress).await;

        let Counter { view, standings, gaps, .. } = self.counter;
        let left = standings.count_uncounted();
        if left > 0 {
            let counted = ranges.len().saturating_sub(left);
            let took = match self.last_judged_at.filter(|at| *at > began) {
                // The count that was abandoned at the limit would make the finished ones seem up to twice as slow.
                Some(ended) => ended.duration_since(began),
                // Such a count usually exceeds its timeout too, and is then repeated replica by replica.
                None => view.now().duration_since(began) * 2,
            };
            gaps.time_for_all = extrapolate(took, counted, standings.len());
        }
    }

    /// Counts the ranges that are new or have changed since the first pass began. Also tries those again that
    /// have failed, because a busy moment should not undo the work of hours. Returns `false` if there are none.
    pub(super) async fn count_leftovers(mut self, scope: Scope<'_>, on_progress: OnProgress<'_>) -> bool {
        if !self.list_again().await {
            return false;
        }

        self.counter.standings.forget_failures();
        self.counter.standings.add_new_ranges(&self.counter.view.obs, scope);
        self.void_changed_ranges(Skip::NoTime).await;
        self.outwait_second_copies().await;

        let ranges = self.uncounted_ranges();
        self.count_each(&ranges, on_progress).await;
        !ranges.is_empty()
    }

    /// Names the ranges that have changed since the last pass began.
    pub(super) async fn find_changed(mut self) {
        if self.list_again().await {
            self.void_changed_ranges(Skip::Changed).await;
        }
    }

    async fn void_changed_ranges(&mut self, skip: Skip) {
        if let Counter { keeper: Some(keeper), view, standings, .. } = self.counter {
            keeper.void_changed_ranges(view, standings, skip).await;
        }
    }

    async fn outwait_second_copies(&mut self) {
        if let Counter { keeper: Some(keeper), view, standings, .. } = self.counter {
            keeper.outwait_second_copies(view, standings).await;
        }
    }

    /// Returns `false` if nothing more can be counted.
    async fn list_again(&mut self) -> bool {
        if self.is_halted() || self.counter.standings.has_skipped(Skip::Unsupported) {
            return false;
        }

        for _ in 0..TRIES {
            if self.counter.observe_again(&mut self.limit).await {
                return !self.is_halted();
            }
        }
        let why = "the ranges could not be listed again, so new ones may have been missed";
        self.counter.view.halt(why.to_owned());
        false
    }

    fn is_halted(&self) -> bool {
        self.counter.view.is_halted()
    }

    fn uncounted_ranges(&self) -> Vec<RangeId> {
        self.counter.standings.uncounted(&self.counter.view.obs)
    }

    /// Counts and compares the rows of each range once. If time runs out, the release cannot count, or a
    /// node may have crashed, the remaining ranges stay uncounted.
    async fn count_each(&mut self, ranges: &[RangeId], on_progress: OnProgress<'_>) {
        let mut unbatched = ranges;
        let mut rounds_left = self.counter.standings.rounds_left();
        for (index, range) in ranges.iter().enumerate() {
            if index + unbatched.len() == ranges.len() {
                self.counter.begin_batch(&mut unbatched, &mut self.limit).await;
                self.counter.recount_differing_of_batch(&mut self.limit).await;
            }

            let standing = match self.judge_with_retries(*range).await {
                Err(Skip::NoTime) => return,
                Err(_) if self.is_halted() => return self.counter.standings.skip_uncounted(Skip::Halted),
                Err(Skip::Unsupported) => return self.counter.standings.skip_uncounted(Skip::Unsupported),
                result => result.unwrap_or_else(Standing::Skipped),
            };
            if let Standing::Differs(suspicion) = &standing {
                rounds_left += suspicion.rounds_left();
            }
            if !matches!(standing, Standing::Skipped(_)) {
                self.last_judged_at = Some(self.counter.view.now());
            }
            self.counter.standings.set(*range, standing);

            let all = self.counter.standings.len();
            let left = ranges.len() - index - 1 + rounds_as_ranges(rounds_left);
            on_progress(all.saturating_sub(left), all);
        }
    }

    /// Judges a range again if its count has failed because a replica has moved since the ranges were listed.
    async fn judge_with_retries(&mut self, range: RangeId) -> Result<Standing, Skip> {
        let mut result = self.judge(range).await;
        for _ in 1..TRIES {
            let has_failed = matches!(result, Err(Skip::Failed)) && !self.is_halted();
            if !has_failed || !self.has_other_voters_now(range).await {
                break;
            }
            result = self.judge(range).await;
        }
        result
    }

    async fn has_other_voters_now(&mut self, range: RangeId) -> bool {
        let voters = |obs: &Observation| obs.range(range).map(|row| live_voters(obs, row));
        let earlier = voters(&self.counter.view.obs);
        self.counter.observe_again(&mut self.limit).await;
        voters(&self.counter.view.obs) != earlier
    }

    async fn judge(&mut self, id: RangeId) -> Result<Standing, Skip> {
        if self.counter.view.effort.is_proof() {
            self.await_members_in_gossip().await;
        }
        if self.is_halted() {
            return Err(Skip::Halted);
        }

        // The range may have disappeared since it was listed.
        let Self { counter, limit, .. } = self;
        if !counter.standings.contains(id) {
            return Err(Skip::TooFewReplicas);
        }
        let range = counter.view.obs.range(id).cloned().ok_or(Skip::TooFewReplicas)?;

        counter.note_absent_holders(&range);
        let nodes = counter.choose_nodes(&range)?;

        let first = counter.count(id, &nodes, limit).await?;
        if are_all_equal(&first) {
            counter.note_equal(&range, &nodes);
            return Ok(Standing::Equal);
        }

        // Writers can cause a difference too, so count once more. If that fails, the difference stands.
        let second = counter.count(id, &nodes, limit).await.unwrap_or_else(|_| first.clone());
        let short = find_short(&range, &first, &second);
        if short.is_empty() {
            counter.note_equal(&range, &nodes);
            return Ok(Standing::Equal);
        }
        Ok(Standing::Differs(Suspicion::new(short, nodes, counter.view.now())))
    }

    /// Gossip can lose a live member for a moment. Its replicas would be left out, and so would those that a
    /// quorum needs without it.
    async fn await_members_in_gossip(&mut self) {
        let until = later(self.counter.view.now(), GOSSIP_PATIENCE);
        while !self.is_halted()
            && let Some(node) = find_missing_in_gossip(&self.counter.view.obs)
        {
            let view = &mut self.counter.view;
            if view.now() >= until {
                return view
                    .halt_for(vec![node], &format!("is missing in the gossip of {}", view.obs.gateway));
            }
            view.sleep(GOSSIP_PAUSE).await;
            self.counter.observe_again(&mut self.limit).await;
        }
    }
}

fn find_missing_in_gossip(obs: &Observation) -> Option<NodeId> {
    let mut available = obs.of_class(NodeClass::Member).filter(|node| node.is_available == Fact::Known(true));
    available.find(|node| node.is_healthy() != Fact::Known(true)).map(|node| node.id)
}

//! The second phase of a comparison, which counts the ranges with a suspicion again until each is confirmed or
//! refuted.
//!
//! A sample ends when its time is up. A comparison of all ranges gives up only the suspicions whose rounds lead
//! nowhere.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::{BoxFuture, Shared, join_all};
use jiff::{SignedDuration, Timestamp};

use super::OnProgress;
use super::aftermath::live_members;
use super::count::Counter;
use super::limit::{TimeLimit, until_deadline};
use super::suspicion::{Suspicion, rounds_as_ranges};
use super::view::View;
use crate::comparison::{Counts, find_short, take_turns};
use crate::ports::{DecommissionControl, RaftProgress};
use crate::rows::{Query, RangeRow, Rows};
use crate::start_command::SharedFlags;
use crate::topology::RangeId;
use crate::util::time::later;

/// A round begins no count after this time. It would otherwise miss larger gaps under writers, because the
/// two counts of a range would lie further apart.
const LONGEST_PASS: SignedDuration = SignedDuration::from_secs(2);
/// The time that the leaders get for their reports.
const LEADERS_DEADLINE: SignedDuration = SignedDuration::from_secs(1);
/// They include the connection and its handshakes.
const ROUND_TRIPS_TO_LEADER: i32 = 6;
/// The two counts of a round lie at least this much further apart than clocks may differ.
const MARGIN: SignedDuration = SignedDuration::from_secs(1);

type Control<'a> = Shared<BoxFuture<'a, Arc<dyn DecommissionControl>>>;

/// Runs rounds until no suspicion is open, or the time is up.
pub(super) async fn settle_suspicions(
    counter: &mut Counter<'_>,
    control: Control<'_>,
    on_progress: OnProgress<'_>,
) {
    if next_round(counter).is_none() {
        return;
    }

    let usual_time = counter.view.effort.time_to_settle();
    let usual_end = later(counter.view.now(), usual_time);
    let is_patient = counter.insists_on_any();
    let limit = counter.view.limit((!is_patient).then_some(usual_time));
    // A node counts as of its own clock, so one that is behind always lacks the newest rows.
    let least_gap = read_max_offset(&counter.view, &limit).await.saturating_add(MARGIN);

    let mut settling = Settling { counter, limit, least_gap };
    while let Some(begin) = next_round(settling.counter)
        && settling.limit.lasts_beyond(later(begin, least_gap))
    {
        settling.sleep_until(begin).await;
        settling.run_round(control.clone()).await;
        if is_patient && settling.now() >= usual_end {
            settling.give_up_vain_suspicions();
        }

        let standings = &settling.counter.standings;
        let left = standings.count_uncounted() + rounds_as_ranges(standings.rounds_left());
        on_progress(standings.len().saturating_sub(left), standings.len());
    }
}

fn next_round(counter: &Counter<'_>) -> Option<Timestamp> {
    let due = counter.standings.open_suspicions().map(|(_, suspicion)| suspicion.due).min()?;
    (!counter.view.is_halted()).then(|| due.max(counter.view.now()))
}

async fn read_max_offset(view: &View<'_>, limit: &TimeLimit<'_>) -> SignedDuration {
    let answer = limit.read(view.ports.facts.fetch(&view.obs.gateway, &Query::StartFlags)).await;
    let rows = match answer.and_then(Result::ok).map(|answer| answer.rows) {
        Some(Rows::StartFlags(rows)) => rows,
        _ => Vec::new(),
    };
    let offsets = rows.iter().filter_map(|row| Some(row.flags.known()?.max_offset));
    offsets.max().unwrap_or(SharedFlags::default().max_offset)
}

struct Settling<'c, 'a> {
    counter: &'c mut Counter<'a>,
    limit: TimeLimit<'a>,
    /// The least time between the two counts of a range in one round.
    least_gap: SignedDuration,
}

impl Settling<'_, '_> {
    fn now(&self) -> Timestamp {
        self.counter.view.now()
    }

    async fn sleep_until(&self, time: Timestamp) {
        self.counter.view.ports.clock.sleep_until(time).await;
    }

    /// A further short replica of a node that has one changes no verdict. Only a person needs all their tables,
    /// and settling them would take six times as long as counting them.
    fn give_up_vain_suspicions(&mut self) {
        let effort = self.counter.view.effort;
        let confirmed = self.counter.standings.suspicions().flat_map(|(_, suspicion)| suspicion.confirmed());
        let short_nodes = BTreeSet::from_iter(confirmed.map(|replica| replica.node));

        let is_vain = |suspicion: &Suspicion| {
            let adds_nothing = suspicion.open().all(|replica| short_nodes.contains(&replica.node));
            suspicion.is_hopeless(self.now(), effort.time_to_settle())
                || (adds_nothing && !effort.confirms_every_replica())
        };
        let vain = self.counter.standings.open_suspicions().filter(|(_, suspicion)| is_vain(suspicion));
        for range in Vec::from_iter(vain.map(|(range, _)| range)) {
            if let Some(suspicion) = self.counter.standings.suspicion_mut(range) {
                suspicion.is_given_up = true;
            }
        }
    }

    async fn run_round(&mut self, control: Control<'_>) {
        let began = self.now();
        let due = self.due_ranges();
        let reports = self.ask_leaders(&due, control).await;
        self.counter.observe_again(&mut self.limit).await;

        let pass_began = self.now();
        let mut batches = Vec::new();
        let mut uncounted = due.as_slice();
        while self.now() < later(pass_began, LONGEST_PASS)
            && let Some(batch) = self.counter.begin_batch(&mut uncounted, &mut self.limit).await
        {
            let mut first_counts = Vec::new();
            for id in batch {
                if let Some(report) = reports.get(id)
                    && let Some(suspicion) = self.counter.standings.suspicion_mut(*id)
                {
                    suspicion.note_report(report, &self.counter.view.obs);
                }
                first_counts.extend(self.count_suspects(*id).await);
            }
            if !first_counts.is_empty() {
                batches.push((first_counts, self.now()));
            }
        }

        let gap = to_half_second(self.least_gap.max(self.now().duration_since(pass_began).min(LONGEST_PASS)));
        for (first_counts, counted_at) in batches {
            if self.counter.view.is_halted() {
                return;
            }
            self.sleep_until(later(counted_at, gap)).await;
            let ranges = Vec::from_iter(first_counts.iter().map(|(range, _)| range.range_id));
            self.counter.count_afresh(&ranges, &mut self.limit).await;
            for (range, first) in first_counts {
                self.finish_round(&range, &first, began).await;
            }
        }
    }

    /// Returns the ranges whose round is due. Each suspected node comes early, in case the time runs out.
    fn due_ranges(&self) -> Vec<RangeId> {
        let now = self.now();
        let due = BTreeMap::from_iter(
            self.counter.standings.open_suspicions().filter(|(_, suspicion)| suspicion.due <= now),
        );

        let replicas = due.values().flat_map(|suspicion| suspicion.open());
        let mut ranges = take_turns(replicas.map(|replica| (replica.node, replica.range)));
        ranges.sort_by_key(|range| due.get(range).map(|suspicion| suspicion.rounds_to_go()));
        ranges
    }

    async fn count_suspects(&mut self, id: RangeId) -> Option<(RangeRow, Counts)> {
        // The table has been dropped, or the range merged into another.
        let range = self.counter.view.obs.range(id).cloned()?;

        let mut needed = self.counter.standings.suspicion_mut(id)?.counted.clone();
        needed.retain(|node| self.counter.view.obs.nodes.get(node).is_some_and(|node| node.holds(&range)));
        let counts = match self.counter.choose_nodes(&range) {
            Ok(nodes) if needed.iter().all(|node| nodes.contains(node)) => {
                self.counter.count(id, &nodes, &mut self.limit).await.ok()
            }
            _ => None,
        };

        if counts.is_none() {
            let now = self.now();
            self.counter.standings.suspicion_mut(id)?.note_failure(now);
        }
        Some((range, counts?))
    }

    async fn finish_round(&mut self, range: &RangeRow, first: &Counts, began: Timestamp) {
        let nodes = Vec::from_iter(first.keys().copied());
        let second = self.counter.count(range.range_id, &nodes, &mut self.limit).await;
        let now = self.now();
        let Some(suspicion) = self.counter.standings.suspicion_mut(range.range_id) else { return };

        match second {
            Ok(second) => suspicion.note_round(find_short(range, first, &second), nodes.clone(), began),
            Err(_) => suspicion.note_failure(now),
        }
        if suspicion.is_refuted() {
            self.counter.note_equal(range, &nodes);
        }
    }

    /// Asks the leaders of the `due` ranges how far the replicas have caught up. Omits a range in its first
    /// round, and one for which no leader answers.
    async fn ask_leaders(&self, due: &[RangeId], control: Control<'_>) -> BTreeMap<RangeId, RaftProgress> {
        let lasting = self
            .counter
            .standings
            .open_suspicions()
            .filter(|(_, suspicion)| suspicion.has_survived_a_round());
        let ranges = Vec::from_iter(lasting.map(|(range, _)| range).filter(|range| due.contains(range)));
        if ranges.is_empty() {
            return BTreeMap::new();
        }

        let addresses =
            Vec::from_iter(live_members(&self.counter.view.obs).filter_map(|node| node.address.known()));
        let patience = LEADERS_DEADLINE + self.counter.view.round_trip * ROUND_TRIPS_TO_LEADER;
        let asking = async {
            let control = control.await;
            let deadline = patience.unsigned_abs();
            join_all(addresses.iter().map(|node| control.raft_progress(node, &ranges, deadline))).await
        };

        let until = later(self.now(), patience.saturating_mul(2));
        let answers =
            until_deadline(&*self.counter.view.ports.clock, until, asking).await.unwrap_or_default();
        let mut reports = Vec::from_iter(answers.into_iter().filter_map(|answer| answer.ok()?).flatten());

        // If two nodes claim to lead a range, the higher Raft term is the newer one, and wins in the map.
        reports.sort_by_key(|report| report.term);
        reports.into_iter().map(|report| (report.range, report)).collect()
    }
}

/// Rounds a gap up to some seconds and a half. Rows expire at each full second, so a table that loses as many
/// as it gains would show the same counts again after a whole number of seconds.
fn to_half_second(gap: SignedDuration) -> SignedDuration {
    let half = SignedDuration::from_millis(500);
    let rounded = SignedDuration::from_secs(gap.as_secs()).saturating_add(half);
    if rounded < gap { rounded.saturating_add(SignedDuration::from_secs(1)) } else { rounded }
}

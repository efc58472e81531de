//! Decides when to ask servers to process ranges before their scanner does. See [`Pace`].
//!
//! Small ranges cost the servers work, so they are requested a few at a time, and fewer when the cluster is
//! busy. Large ranges are limited by KWDB's rate for copies, and [`receivers`] chooses them.

use std::collections::{BTreeMap, VecDeque};

use jiff::{SignedDuration, Timestamp};

use super::adaptive::Adaptation;
use super::lists::{ListLimit, has_list_failed, listed_moves};
use super::permission::{self, is_balancing_series, is_being_copied, may_request};
use super::receivers::{self, Choice, Speed};
use super::requests::{COUNTS_AS_LOAD_FOR, DEADLINE, Sender, Target};
use super::throttle::MOST_AT_ONCE;
use super::watch::{DrainWatch, LAST_REPLICAS};
use crate::execute::event::{Look, Looked};
use crate::observation::{Observation, Store};
use crate::ports::{Enqueued, Gateway, PortErrorKind};
use crate::request::Pace;
use crate::rows::{MoveRow, Query, RangeKind};
use crate::topology::{NodeId, RangeId, StoreId};
use crate::util::time::later;

const MOST_OPEN: usize = 32;
/// A query counts as slow if the server takes this many times as long as for the fastest one, and longer than
/// [`SLOW_AT_LEAST`].
const SLOW_FACTOR: i32 = 8;
const SLOW_AT_LEAST: SignedDuration = SignedDuration::from_millis(100);
/// The time of the fastest query beyond this is taken for the round trip.
const QUICKEST_WORK: SignedDuration = SignedDuration::from_millis(25);
/// The pause after a sign that the cluster is busy.
const PAUSE: SignedDuration = SignedDuration::from_secs(5);
/// The cluster counts as busy if its replicate queues hold this many replicas more than twice the lowest
/// number seen.
const BUSY_QUEUE_MARGIN: u64 = 16;
/// Maximum age of a list of ranges. After that the servers may have begun to move them.
const LIST_LASTS: SignedDuration = SignedDuration::from_secs(10);
/// Time to wait after a range's lease has moved. Our listing can cause that. The new holder soon becomes the
/// Raft leader, and then queues the range by itself. The resulting copy shows within this time.
const LEASE_SETTLES_AFTER: SignedDuration = SignedDuration::from_millis(700);
/// Maximum length of a server's error that is kept.
const MAX_ERROR_CHARS: usize = 300;

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct Nudges {
    /// `true` once small ranges are requested too, not only large ones.
    requests_small: bool,
    at_once: usize,
    adaptation: Adaptation,
    /// A list has had a relational range whose copy the rate makes large.
    is_rate_a_limit: bool,
    /// The wait is only still there to restore the rate.
    is_finishing: bool,
    /// The small ranges of the last list, with their lease holders.
    small: VecDeque<Target>,
    /// The last list had large ranges to move.
    has_large: bool,
    /// The copies of large ranges that requests have started.
    large: BTreeMap<RangeId, Choice>,
    /// The lease holder of each large range, and the time since which the lists show it.
    leases: BTreeMap<RangeId, (Option<StoreId>, Timestamp)>,
    /// The time of the last list, and how long it took.
    listed: Option<(Timestamp, SignedDuration)>,
    list_next: Option<Timestamp>,
    /// The number of replicas that were left at the last poll.
    left: u64,
    /// Since the last poll that allowed requests, something has happened that a new list would show.
    is_list_outdated: bool,
    paused_until: Option<Timestamp>,
    slow: u32,
    /// Number of unavailable or under-replicated ranges on the remaining members when the wait began.
    short: Option<u64>,
    /// The lowest total length of the remaining members' replicate queues so far.
    pending: Option<u64>,
    asked: u64,
    errors: BTreeMap<&'static str, u64>,
    /// The server's error for each range that could not move.
    refusals: BTreeMap<RangeId, String>,
}

/// The state of a wait for replicas to move.
#[derive(Clone, Copy)]
pub(in crate::execute) struct Moving<'a> {
    pub pace: Pace,
    /// Number of replicas that are left to move or to add.
    pub left: u64,
    pub watch: &'a DrainWatch,
    /// The live nodes that leave. Empty for a join or a repair.
    pub leaving: &'a [NodeId],
    /// The new stores that balancing fills. Empty for all other moves.
    pub filling: &'a [StoreId],
    /// The ranges only have to drop replicas, which copies nothing.
    pub only_drops: bool,
    /// Selects the ranges that may be requested.
    pub wanted: &'a dyn Fn(&MoveRow) -> bool,
}

impl Nudges {
    /// Adds the queries for a new list to a poll, if one is due. The list covers `ranges` and the ranges on
    /// `stores`.
    pub(in crate::execute) fn add_list_queries(
        &self,
        at: Timestamp,
        via: &Gateway,
        stores: Vec<StoreId>,
        ranges: &[RangeId],
        limit: ListLimit,
        look: &mut Look,
    ) {
        if !self.wants_list() || self.list_next.is_some_and(|next| at < next) {
            return;
        }

        let sizes = (!stores.is_empty()).then_some(Query::Sizes);
        let moves = Query::Moves {
            stores,
            ranges: ranges.iter().take(limit.get() as usize).copied().collect(),
            limit: limit.get(),
        };
        for query in [Query::Stores, permission::settings_query()].into_iter().chain(sizes).chain([moves]) {
            look.add(&via.sql_address, query);
        }
    }

    /// Limits the requests to `ranges`, and has them listed soon.
    pub(in crate::execute) fn begin_round(&mut self, ranges: &[RangeId]) {
        self.small.retain(|target| ranges.contains(&target.range));
        self.is_list_outdated |= !ranges.is_empty();
    }

    /// Returns `true` if a new list is useful. While large ranges move, a list soon becomes stale, because
    /// small copies wait behind them.
    fn wants_list(&self) -> bool {
        self.small.is_empty() || self.has_large
    }

    pub(in crate::execute) fn send_due(&mut self, sender: &mut Sender<'_>, moving: &Moving<'_>) {
        let at = sender.at;
        self.record_answers(sender);

        let may_send = moving.pace != Pace::Server && sender.requests.are_possible(sender.looked);
        let is_held = if may_send {
            !self.adjust_pace(sender, moving) || self.is_paused(at)
        } else {
            self.adaptation.rest(sender);
            true
        };

        let rows = listed_moves(sender.looked);
        if has_asked_for_list(sender.looked) {
            self.listed = Some((at, sender.looked.leases_took));
        }
        if let Some(rows) = rows {
            let speed = Speed::from_settings(sender.obs, moving.filling);
            let mut relational = rows.iter().filter(|row| !row.range.is_series() && row.bytes.is_some());
            self.is_rate_a_limit |= relational.any(|row| speed.is_large(row));
        }
        if !is_held && let Some(rows) = rows {
            self.take_list(sender, moving, rows);
        }

        let is_stale = self.listed.is_some_and(|(listed, _)| at.duration_since(listed) > LIST_LASTS);
        if is_held || is_stale {
            self.small.clear();
        }
        self.send_small(sender);
        if may_send {
            sender.notes.extend(self.describe_pace(sender, moving).map(str::to_owned));
        }

        // KWDB may soon have moved the other time-series ranges by itself, and a request would then rebalance
        // them against the switch. Or it may have begun their copies, which a request would start over.
        if rows.is_some() && (!is_balancing_series(sender.obs) || sender.requests.have_been_slow()) {
            self.small.retain(|target| target.kind != RangeKind::TimeSeries);
        }

        self.is_list_outdated |= self.left != moving.left || !sender.looked.nudged.is_empty();
        self.left = moving.left;
        self.schedule_list(sender, is_held);
    }

    fn describe_pace(&self, sender: &Sender<'_>, moving: &Moving<'_>) -> Option<&'static str> {
        if !self.requests_small {
            return None;
        }
        if has_list_failed(sender.looked) {
            return Some(
                "the ranges could not be listed, so KWDB moves them at its own pace until a shorter list succeeds",
            );
        }

        sender.requests.has_due().then_some(match moving.pace {
            _ if moving.leaving.is_empty() => "speeding up the copies",
            Pace::Full | Pace::Adaptive => "speeding up the moves",
            _ => "speeding up the last ranges",
        })
    }

    /// Sets `list_next`, the time at which a poll lists the ranges to move again. If nudges need that list,
    /// also asks for a poll at that time. `is_held` means that no nudge may be sent now.
    fn schedule_list(&mut self, sender: &mut Sender<'_>, is_held: bool) {
        let is_outdated = std::mem::replace(&mut self.is_list_outdated, is_held);
        let (listed_at, listing_took) = self.listed.unwrap_or((sender.at, SignedDuration::ZERO));
        let nudges_need_list = !is_held && (self.requests_small || self.has_large);

        // A list is expensive, so pause for a multiple of the time that it took. After a list of 1 s, pause
        // for 9 s if it only shows progress, 3 s to nudge large ranges, and 1 s to nudge small ones.
        let pause_factor = if !nudges_need_list {
            9
        } else if self.has_large {
            3
        } else {
            1
        };
        let soonest = later(listed_at, listing_took.saturating_mul(pause_factor));

        if has_asked_for_list(sender.looked) {
            let interval = if nudges_need_list { sender.poll } else { sender.poll.saturating_mul(5) };
            self.list_next = Some(soonest.max(later(sender.at, interval)));
        } else if nudges_need_list && is_outdated {
            self.list_next = Some(soonest);
        }

        // While the step has no range to list, `list_next` stays in the past. Waking up for it would only
        // make the polls more frequent.
        if nudges_need_list
            && self.wants_list()
            && let Some(next) = self.list_next
            && (is_outdated || next > sender.at)
        {
            sender.wake_by(Some(next));
        }
    }

    /// Slows the nudges down while the cluster is busy, and decides when small ranges are nudged as well as large
    /// ones. Returns `false` if the pace needs the clients' latency, and that is unknown.
    fn adjust_pace(&mut self, sender: &mut Sender<'_>, moving: &Moving<'_>) -> bool {
        let Moving { pace, left, watch, leaving, .. } = *moving;
        let Sender { at, obs, .. } = *sender;

        if let Some(lacking_replicas) = short_of_replicas(obs, leaving) {
            let lacking_at_first_poll = *self.short.get_or_insert(lacking_replicas);
            if lacking_replicas > lacking_at_first_poll {
                self.back_off(at);
                sender.notes.push(
                    "other ranges are under-replicated: KWDB moves these at its own pace until those recover"
                        .to_owned(),
                );
            }
        }

        if !self.requests_small && (pace != Pace::Tail || left <= LAST_REPLICAS || watch.is_fading(at)) {
            self.requests_small = true;
            self.list_next = None;
        }

        if pace == Pace::Adaptive {
            let Some(at_once) = self.adaptation.follow_clients(sender) else { return false };
            self.at_once = at_once;
            return true;
        }

        self.back_off_if_slow(at, sender.looked.quickest, sender.requests.round_trip());
        // In a repair, each lease that leaves a dead node queues its range, so the queues grow although the
        // servers are idle.
        if sender.gone.is_empty() {
            self.back_off_if_queues_grow(at, obs, leaving);
        }
        true
    }

    /// Returns the multiple of KWDB's rate at which relational ranges should be copied.
    pub(in crate::execute) fn rate_factor(&self) -> u64 {
        if self.is_rate_a_limit && !self.is_finishing { self.adaptation.rate_factor() } else { 1 }
    }

    pub(in crate::execute) fn stop_raising_rate(&mut self) {
        self.is_finishing = true;
    }

    /// Handles `rows`, a fresh list of the ranges that have to move. Small ranges are queued, to be nudged a
    /// few at a time. Large ones are nudged now or not at all: later, KWDB may have begun a copy that the
    /// list does not show, and a nudge would interrupt it.
    fn take_list(&mut self, sender: &mut Sender<'_>, moving: &Moving<'_>, rows: &[MoveRow]) {
        let obs = sender.obs;
        let speed = Speed::from_settings(obs, moving.filling);
        let wanted = rows.iter().filter(|row| (moving.wanted)(row) && may_request(sender, row));

        // Leave the ranges of dropped time-series databases until last. Their copy may fail, and KWDB then
        // sends nothing to that store for some seconds.
        let has_undropped_ranges = wanted.clone().any(|row| !row.range.is_dropped_series());
        let wanted = wanted.filter(|row| !has_undropped_ranges || !row.range.is_dropped_series());
        self.has_large = wanted.clone().any(|row| speed.is_large(row));

        let not_being_copied = wanted.filter(|row| !is_being_copied(obs, &sender.gone, &row.range));
        let ready = not_being_copied.filter(|row| sender.requests.is_free(row.range.range_id));
        // A relational range that only drops a replica copies nothing, so it counts as small.
        let needs_copy = |row: &MoveRow| row.range.is_series() || !moving.only_drops;
        let (mut large, small): (Vec<&MoveRow>, Vec<&MoveRow>) =
            ready.partition(|row| speed.is_large(row) && needs_copy(row));

        self.small.clear();
        if self.requests_small {
            self.small.extend(small.iter().filter_map(|row| target_of(obs, row)));
        }

        self.record_leases(sender.at, &large);
        large.retain(|row| !self.large.contains_key(&row.range.range_id));
        large.retain(|row| self.has_settled_lease(sender.at, row.range.range_id));

        let mut choices = receivers::choose(large, rows, &self.large, obs, moving.filling);
        if moving.pace == Pace::Adaptive {
            choices.truncate(self.at_once.saturating_sub(self.large.len()));
        }

        let copies_to_wait_for = 20;
        for choice in choices {
            let Some(row) = rows.iter().find(|row| row.range.range_id == choice.range) else { continue };
            self.large.insert(choice.range, choice);
            let deadline = DEADLINE.saturating_add(choice.copy.saturating_mul(copies_to_wait_for));
            sender.request(Target { range: choice.range, kind: row.range.kind, node: choice.node }, deadline);
        }
    }

    fn record_leases(&mut self, at: Timestamp, large: &[&MoveRow]) {
        let before = std::mem::take(&mut self.leases);
        for row in large {
            let since = match before.get(&row.range.range_id) {
                Some((store, since)) if *store == row.lease_store => *since,
                _ => at,
            };
            self.leases.insert(row.range.range_id, (row.lease_store, since));
        }
    }

    fn has_settled_lease(&self, at: Timestamp, range: RangeId) -> bool {
        self.leases.get(&range).is_some_and(|(_, since)| at.duration_since(*since) >= LEASE_SETTLES_AFTER)
    }

    /// Nudges the next small ranges of the last list. At most `at_once` recent nudges of small ranges may be
    /// unanswered, and at most `MOST_OPEN` nudges in all.
    fn send_small(&mut self, sender: &mut Sender<'_>) {
        // This poll may show copies that have begun since the list.
        self.small.retain(|Target { range, .. }| {
            let row = sender.obs.range(*range);
            sender.requests.is_free(*range)
                && !row.is_some_and(|row| is_being_copied(sender.obs, &sender.gone, row))
        });

        if let Some(until) = sender.requests.idle_until() {
            return sender.wake_by(Some(until));
        }

        let requests = &sender.requests;
        let recent_small = requests.open().filter(|(range, since)| {
            !self.large.contains_key(range) && sender.at.duration_since(*since) < COUNTS_AS_LOAD_FOR
        });
        let room_for_recent = (self.at_once.max(1) * distance_factor(requests.round_trip()))
            .saturating_sub(recent_small.count());
        let room_in_all = MOST_OPEN.saturating_sub(requests.open().count());
        let room = room_for_recent.min(room_in_all).min(self.small.len());

        for target in self.small.drain(..room) {
            sender.request(target, DEADLINE);
        }
    }

    pub(in crate::execute) fn reasons(&self) -> impl Iterator<Item = String> + '_ {
        self.refusals.iter().map(|(range, words)| format!("{range}: the server reports: {words}"))
    }

    pub(in crate::execute) fn summary(&self) -> Option<String> {
        let kinds: Vec<String> = self.errors.iter().map(|(kind, n)| format!("{n} {kind}")).collect();
        let of_them = if kinds.is_empty() { String::new() } else { format!(" ({})", kinds.join(", ")) };
        (self.asked > 0).then(|| format!("{} requests to process a range{of_them}", self.asked))
    }

    /// Counts the answers to nudges that this poll has brought. Each answer allows one more nudge at a time.
    /// A call that fails halves that limit, and pauses the nudges.
    fn record_answers(&mut self, sender: &mut Sender<'_>) {
        self.forget_ended_copies(sender);

        for (range, result) in &sender.looked.nudged {
            self.refusals.remove(range);
            self.asked += 1;

            let kind = match result {
                Ok(Enqueued::Processed) => None,
                Ok(Enqueued::Stale(_)) => Some("stale"),
                Ok(Enqueued::Raced(_)) => Some("raced"),
                Ok(Enqueued::Failed(words)) => {
                    self.refusals.insert(*range, words.chars().take(MAX_ERROR_CHARS).collect());
                    Some("refused")
                }
                Err((PortErrorKind::Deadline, _)) => Some("too long"),
                Err(_) => Some("unanswered"),
            };
            if let Some(kind) = kind {
                *self.errors.entry(kind).or_default() += 1;
            }

            match result {
                Ok(_) => self.at_once = (self.at_once.max(1) + 1).min(MOST_AT_ONCE),
                Err(_) => self.back_off(sender.at),
            }
        }
    }

    /// Removes from `self.large` the copies of large ranges whose nudge was answered. If a nudge was
    /// cancelled instead, the replicate queue is assumed to have begun the copy again by itself. Its receiver
    /// is then still busy, so the entry stays for the time of one more copy.
    fn forget_ended_copies(&mut self, sender: &Sender<'_>) {
        self.large.retain(|range, choice| {
            if sender.requests.is_open(*range) {
                return true;
            }
            if sender.looked.nudged.iter().any(|(answered, _)| answered == range) {
                return false;
            }
            let busy_until = *choice.collided_until.get_or_insert(later(sender.at, choice.copy));
            sender.at < busy_until
        });
    }

    /// Pauses the nudges if the operation's own SQL query was slow at two polls in a row, because the
    /// clients' queries are then probably slow too.
    fn back_off_if_slow(&mut self, at: Timestamp, took: Option<SignedDuration>, quickest: SignedDuration) {
        let Some(took) = took else { return };

        self.slow = if is_slow(took, quickest) { self.slow + 1 } else { 0 };
        if self.slow >= 2 {
            self.slow = 0;
            self.back_off(at);
        }
    }

    /// Pauses the nudges if the replicate queues of the remaining nodes have grown to more than twice their
    /// shortest length, plus a margin. The queues then have enough work, and nudges would not help.
    fn back_off_if_queues_grow(&mut self, at: Timestamp, obs: &Observation, leaving: &[NodeId]) {
        let queue_lengths = staying_stores(obs, leaving).filter_map(|s| s.status.replicate_pending);
        let Some(pending) = queue_lengths.reduce(u64::saturating_add) else { return };
        // `self.pending` keeps the shortest total length so far, as the baseline.
        let shortest = self.pending.map_or(pending, |shortest| shortest.min(pending));
        self.pending = Some(shortest);

        // Do not extend a running pause, because the reported queue length may be older than the pause.
        if pending > shortest.saturating_mul(2).saturating_add(BUSY_QUEUE_MARGIN) && !self.is_paused(at) {
            self.back_off(at);
        }
    }

    fn back_off(&mut self, at: Timestamp) {
        self.at_once = (self.at_once / 2).max(1);
        self.paused_until = Some(later(at, PAUSE));
    }

    fn is_paused(&self, at: Timestamp) -> bool {
        self.paused_until.is_some_and(|until| at < until)
    }
}

fn is_slow(took: SignedDuration, quickest: SignedDuration) -> bool {
    let least_work = quickest.min(QUICKEST_WORK);
    let round_trip = quickest.saturating_sub(least_work);
    let work = took.saturating_sub(round_trip);
    work > SLOW_AT_LEAST && work > least_work.saturating_mul(SLOW_FACTOR)
}

/// Requests are sent only after a poll, which takes several round trips. So a distant operator sends more of
/// them each time, for the same number in a second.
fn distance_factor(round_trip: SignedDuration) -> usize {
    let tenths_of_second = round_trip.as_millis() / 100;
    1 + usize::try_from(tenths_of_second).unwrap_or(0)
}

/// A failed query for the sizes skips the list, which follows it.
fn has_asked_for_list(looked: &Looked) -> bool {
    looked.replies.iter().any(|reply| match reply.query {
        Query::Sizes => reply.result.is_err(),
        _ => matches!(reply.query, Query::Moves { .. }),
    })
}

fn target_of(obs: &Observation, row: &MoveRow) -> Option<Target> {
    let holder = obs.node_of_store(row.lease_store?)?;
    Some(Target { range: row.range.range_id, kind: row.range.kind, node: holder.id })
}

fn staying_stores<'a>(obs: &'a Observation, leaving: &'a [NodeId]) -> impl Iterator<Item = &'a Store> {
    obs.nodes.values().filter(|n| !leaving.contains(&n.id)).flat_map(|n| n.stores.values())
}

/// Returns the number of unavailable or under-replicated ranges that the stores of the remaining nodes
/// report, or `None` if none has reported. In a join or a repair, `leaving` is empty, and under-replicated
/// ranges are expected, so only unavailable ones count.
fn short_of_replicas(obs: &Observation, leaving: &[NodeId]) -> Option<u64> {
    let counts_by_store = staying_stores(obs, leaving).filter_map(|s| {
        let under_replicated = if leaving.is_empty() { 0 } else { s.status.ranges_underreplicated? };
        Some(s.status.ranges_unavailable?.saturating_add(under_replicated))
    });
    counts_by_store.reduce(u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_paused_after(milliseconds: [i64; 3]) -> bool {
        let quickest = milliseconds.into_iter().min().map(SignedDuration::from_millis).unwrap();
        let mut nudges = Nudges::default();
        for took in milliseconds {
            nudges.back_off_if_slow(Timestamp::UNIX_EPOCH, Some(SignedDuration::from_millis(took)), quickest);
        }
        nudges.is_paused(Timestamp::UNIX_EPOCH)
    }

    #[test]
    fn brake_judges_the_time_above_the_round_trip() {
        for round_trip in [0, 40, 300] {
            assert!(is_paused_after([5, 250, 250].map(|work| work + round_trip)), "{round_trip}");
            assert!(!is_paused_after([5, 90, 90].map(|work| work + round_trip)), "{round_trip}");
            assert!(!is_paused_after([5, 250, 5].map(|work| work + round_trip)), "{round_trip}");
        }
    }
}

//! Requests to process a range, from the decision to send one until its answer.
//!
//! A request lasts as long as the copy that it starts, and KWDB abandons the copy if the request is
//! cancelled. So requests have long deadlines and run concurrently with the polls. [`Requests`] is the state
//! machine's record of them, and [`Running`] holds the driver's futures.
//!
//! A request is cancelled only if its copy could spread a loss of rows, or is already lost. A copy is lost if
//! the store's own queue reaches the range, assumes that the learner is abandoned, and starts its own copy. Each
//! of the two would then remove the other's learner, and try again five times (`replicateQueue.process`,
//! `tryRollBackLearnerReplica`). Cancelling removes the queue's learner too, so that no list shows its copy. A
//! further request would collide with that again, so the range is left to KWDB for a growing time.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::task::{Context, Poll};

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use jiff::{SignedDuration, Timestamp};

use super::canary::{self, Canary};
use super::leaders::Leaders;
use super::lists::ListLimit;
use crate::execute::event::{ACT_MARGIN, Look, Looked, Nudge, Nudged, Probed};
use crate::fact::Fact;
use crate::observation::Observation;
use crate::ports::{Enqueued, Gateway, PortErrorKind, Ports};
use crate::rows::{Query, RangeKind, Rows};
use crate::topology::{Address, NodeId, RangeId};
use crate::util::time::later;

/// The deadline of a request, not counting the copies that it is expected to wait for. KWDB's own queue
/// allows the same.
pub(in crate::execute) const DEADLINE: SignedDuration = SignedDuration::from_mins(5);
/// The pauses before another request for the same range, by the result of the last one.
const AFTER_ANSWER: SignedDuration = SignedDuration::from_millis(500);
const AFTER_ERROR: SignedDuration = SignedDuration::from_secs(2);
/// KWDB avoids a store for this long after a failed copy.
const AFTER_REFUSAL: SignedDuration = SignedDuration::from_secs(5);
/// After a timeout another request might lose its copy too, so the range is left to KWDB for two rounds of
/// its scanner.
const AFTER_TIMEOUT: SignedDuration = SignedDuration::from_mins(20);

/// Each further setback of a range multiplies its pause by this, up to `MOST_GROWTHS` times.
const GROWTH: i32 = 4;
const MOST_GROWTHS: u32 = 5;
/// A request that lasts this long shows that some copies are slow, whatever their size.
const SLOW_REQUEST: SignedDuration = SignedDuration::from_secs(10);

/// Time for which a request causes load. An older one is only waiting for its receiver.
pub(super) const COUNTS_AS_LOAD_FOR: SignedDuration = SignedDuration::from_secs(2);

/// Age from which a request is checked for a collision with the store's own queue.
const CHECKED_AFTER: SignedDuration = SignedDuration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq)]
struct Open {
    kind: RangeKind,
    node: NodeId,
    since: Timestamp,
    /// The time at which a missing answer counts as lost.
    until: Timestamp,
}

/// The requests for one range that have collided or timed out.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Setbacks {
    count: u32,
    last: Timestamp,
    least_pause: SignedDuration,
}

impl Setbacks {
    /// Returns the end of the time for which the range is left to KWDB. That has to outlast a copy which is
    /// lost but still runs, and the copy after it. Only the length of other requests tells how long those take.
    fn end(&self, longest_request: SignedDuration) -> Timestamp {
        let first_pause = self.least_pause.max(longest_request.saturating_mul(2));
        let growths = self.count.saturating_sub(1).min(MOST_GROWTHS);
        later(self.last, first_pause.saturating_mul(GROWTH.pow(growths)))
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct Requests {
    /// Requests to send with the next poll.
    due: Vec<Nudge>,
    /// Requests to cancel with the next poll.
    lost: Vec<RangeId>,
    open: BTreeMap<RangeId, Open>,
    /// For each range, the time before which it is not requested again.
    resting: BTreeMap<RangeId, Timestamp>,
    setbacks: BTreeMap<RangeId, Setbacks>,
    /// The longest time for which a request has been open, including those that still are.
    longest: SignedDuration,
    list_limit: ListLimit,
    /// The time of the last poll.
    polled_at: Timestamp,
    /// The shortest time of a trivial query.
    round_trip: Option<SignedDuration>,
    /// A request has failed with a permanent error, so no more are sent.
    is_off: bool,
    pub(in crate::execute) canary: Canary,
    /// The end of the pause that the throttle has put after the last move.
    idle_until: Option<Timestamp>,
}

impl Requests {
    /// Records the answers of a poll. Returns a note if no further request can succeed.
    pub(in crate::execute) fn record_answers(&mut self, at: Timestamp, looked: &Looked) -> Option<String> {
        let mut note = None;
        self.resting.retain(|_, until| at < *until);

        self.list_limit.adapt_to(looked);
        self.polled_at = at;
        self.round_trip = self.round_trip.into_iter().chain(looked.quickest).min();
        if let Some(oldest) = self.open().map(|(_, since)| since).min() {
            self.longest = self.longest.max(at.duration_since(oldest));
        }

        self.canary.record_answer(at, looked, self.round_trip());
        for (range, result) in &looked.nudged {
            let age = self.open.remove(range).map(|open| at.duration_since(open.since)).unwrap_or_default();
            if let Some(throttle) = self.canary.throttle(at) {
                self.idle_until = Some(later(at, throttle.pause_after(age.min(COUNTS_AS_LOAD_FOR))));
            }

            match result {
                // The rival may be the queue, whose collision no poll has seen yet.
                Ok(Enqueued::Raced(_)) if age >= SLOW_REQUEST => self.set_back(*range, at, AFTER_ERROR),
                Ok(Enqueued::Failed(_)) if age >= SLOW_REQUEST => self.set_back(*range, at, AFTER_REFUSAL),
                Ok(Enqueued::Failed(_)) => self.rest(*range, later(at, AFTER_REFUSAL)),
                Ok(_) => self.rest(*range, later(at, AFTER_ANSWER)),
                Err((PortErrorKind::Deadline, _)) if age >= DEADLINE => {
                    self.set_back(*range, at, AFTER_TIMEOUT)
                }
                Err((PortErrorKind::Deadline, _)) => self.set_back(*range, at, AFTER_ERROR),
                Err((kind, _)) if kind.is_transient() => self.rest(*range, later(at, AFTER_ERROR)),
                Err((_, why)) => {
                    if !self.is_off {
                        self.is_off = true;
                        note = Some(format!("moves cannot be sped up: {why}"));
                    }
                }
            }
        }

        self.cancel_collided(at, looked);
        note
    }

    /// Cancels each open nudge whose copy is lost, because the replicate queue has removed its learner as
    /// abandoned since the nudge was sent. The queue starts a copy of its own, and the two would keep
    /// removing each other's learners.
    fn cancel_collided(&mut self, at: Timestamp, looked: &Looked) {
        for answer in looked.replies.iter().filter_map(|reply| reply.result.as_ref().ok()) {
            let Rows::Abandoned(rows) = &answer.rows else { continue };
            for row in rows {
                let Some(open) = self.open.get(&row.range_id) else { continue };
                let Some(removed_at) = row.at else { continue };

                // Compare ages, because the two times come from different clocks.
                let removal_age = answer.server_time.duration_since(removed_at);
                let nudge_age = at.duration_since(open.since);
                if removal_age <= nudge_age {
                    self.open.remove(&row.range_id);
                    self.lost.push(row.range_id);
                    self.set_back(row.range_id, at, AFTER_ERROR);
                }
            }
        }
    }

    /// Abandons the copies of time-series ranges that requests have begun. The latest may have a sender that has
    /// just lost its rows, and each would end by dropping a replica.
    pub(in crate::execute) fn cancel_series(&mut self) {
        let series = self.open.extract_if(.., |_, open| open.kind == RangeKind::TimeSeries);
        self.lost.extend(series.map(|(range, _)| range));
    }

    fn set_back(&mut self, range: RangeId, at: Timestamp, least_pause: SignedDuration) {
        let count = self.setbacks.get(&range).map_or(0, |earlier| earlier.count) + 1;
        self.setbacks.insert(range, Setbacks { count, last: at, least_pause });
    }

    /// `members` are the SQL addresses of the gateways, the most reliable first.
    pub(in crate::execute) fn add_to(&mut self, look: &mut Look, at: Timestamp, members: &[Address]) {
        if let Some(via) = members.first()
            && self.open().any(|(_, since)| at.duration_since(since) >= CHECKED_AFTER)
        {
            look.add(via, Query::Abandoned);
        }

        look.nudges = std::mem::take(&mut self.due);
        look.cancelled = std::mem::take(&mut self.lost);
        look.probe = self.canary.take_probe(at, members);
    }

    /// Forgets requests that will get no answer, so that another node can be asked.
    pub(in crate::execute) fn expire(&mut self, at: Timestamp, obs: &Observation) {
        let is_down =
            |node: NodeId| obs.nodes.get(&node).is_some_and(|n| n.is_available == Fact::Known(false));
        self.open.retain(|_, open| !is_down(open.node));

        let overdue = self.open.iter().filter(|(_, open)| at >= open.until);
        for range in Vec::from_iter(overdue.map(|(range, _)| *range)) {
            self.open.remove(&range);
            self.set_back(range, at, AFTER_TIMEOUT);
        }
    }

    pub(in crate::execute) fn are_possible(&self, looked: &Looked) -> bool {
        looked.can_nudge && !self.is_off
    }

    pub(in crate::execute) fn rest(&mut self, range: RangeId, until: Timestamp) {
        self.resting.entry(range).and_modify(|rest| *rest = until.max(*rest)).or_insert(until);
    }

    pub(in crate::execute) fn is_open(&self, range: RangeId) -> bool {
        self.open.contains_key(&range)
    }

    /// Returns `true` if a request for `range` may be sent now.
    pub(in crate::execute) fn is_free(&self, range: RangeId) -> bool {
        let is_left_to_kwdb =
            self.setbacks.get(&range).is_some_and(|setbacks| self.polled_at < setbacks.end(self.longest));
        !self.is_open(range) && !self.resting.contains_key(&range) && !is_left_to_kwdb
    }

    pub(super) fn round_trip(&self) -> SignedDuration {
        self.round_trip.unwrap_or_default()
    }

    pub(in crate::execute) fn idle_until(&self) -> Option<Timestamp> {
        self.idle_until.filter(|until| self.polled_at < *until)
    }

    pub(in crate::execute) fn list_limit(&self) -> ListLimit {
        self.list_limit
    }

    pub(in crate::execute) fn have_been_slow(&self) -> bool {
        self.longest >= SLOW_REQUEST
    }

    /// Returns the unanswered requests, each with the time at which it was sent.
    pub(in crate::execute) fn open(&self) -> impl Iterator<Item = (RangeId, Timestamp)> + '_ {
        self.open.iter().map(|(range, open)| (*range, open.since))
    }

    pub(in crate::execute) fn has_due(&self) -> bool {
        !self.due.is_empty() || !self.lost.is_empty()
    }

    pub(in crate::execute) fn cancel_unsent(&mut self) {
        self.canary.cancel_unsent();
        for nudge in std::mem::take(&mut self.due) {
            self.open.remove(&nudge.range);
        }
    }
}

/// The result of a poll, and the means to send requests.
pub(in crate::execute) struct Sender<'a> {
    pub at: Timestamp,
    pub looked: &'a Looked,
    pub obs: &'a Observation,
    pub requests: &'a mut Requests,
    pub via: Gateway,
    /// The plan allows requests for time-series ranges.
    pub may_request_series: bool,
    /// The dead nodes that the plan removes. They count as marked while their mark waits.
    pub gone: Vec<NodeId>,
    /// The policy's interval between polls.
    pub poll: SignedDuration,
    /// Messages for the caller.
    pub notes: Vec<String>,
    /// The latest time for the next poll.
    pub wake: Option<Timestamp>,
}

/// A range to request, and the node that should hold its lease.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(in crate::execute) struct Target {
    pub range: RangeId,
    pub kind: RangeKind,
    pub node: NodeId,
}

impl Sender<'_> {
    pub(super) fn wake_by(&mut self, time: Option<Timestamp>) {
        self.wake = self.wake.into_iter().chain(time).min();
    }

    pub(in crate::execute) fn request(&mut self, target: Target, deadline: SignedDuration) {
        let Target { range, kind, node } = target;
        let address = self.obs.nodes.get(&node).and_then(|node| node.address.known());
        let leader = match (kind, address) {
            (RangeKind::Relational, _) => None,
            (_, Some(address)) => Some(address.clone()),
            (_, None) => return self.requests.rest(range, later(self.at, AFTER_ERROR)),
        };

        let until = later(self.at, deadline.saturating_add(ACT_MARGIN));
        self.requests.open.insert(range, Open { kind, node, since: self.at, until });
        self.requests.due.push(Nudge { via: self.via.clone(), node, range, deadline, leader });
    }
}

#[derive(Default)]
struct Futures {
    requests: BTreeMap<RangeId, BoxFuture<'static, Nudged>>,
    probe: Option<BoxFuture<'static, Probed>>,
}

/// The requests and the probe that the driver has sent. Dropping this cancels them.
#[derive(Default)]
pub(in crate::execute) struct Running {
    /// The mutex is never locked. It keeps an operation `Sync`.
    futures: Mutex<Futures>,
    answers: Vec<(RangeId, Nudged)>,
    probed: Option<Probed>,
}

impl Running {
    pub(in crate::execute) fn start(&mut self, ports: &Ports, look: &Look) {
        let Some(queue) = &ports.queue else { return };
        let futures = self.futures.get_mut().unwrap_or_else(PoisonError::into_inner);
        futures.requests.retain(|range, _| !look.cancelled.contains(range));
        if let Some(probe) = &look.probe {
            futures.probe = Some(canary::perform(ports.clone(), probe.clone()).boxed());
            self.probed = None;
        }

        let leaders = Leaders::ask(ports, &look.nudges);
        for nudge in &look.nudges {
            let objection = leaders.objection_to(nudge);
            let Nudge { via, node, range, deadline, .. } = nudge.clone();
            let queue = queue.clone();
            let request = async move {
                if let Some(why) = objection.await {
                    return Ok(Enqueued::Stale(why));
                }
                queue
                    .enqueue(&via, node, range, deadline.unsigned_abs())
                    .await
                    .map_err(|e| (e.kind(), e.chain()))
            };
            futures.requests.insert(range, request.boxed());
        }
    }

    /// Drives all requests. Ready while there are answers to take.
    pub(in crate::execute) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let futures = self.futures.get_mut().unwrap_or_else(PoisonError::into_inner);
        futures.requests.retain(|range, future| {
            let Poll::Ready(answer) = future.poll_unpin(cx) else { return true };
            self.answers.push((*range, answer));
            false
        });
        if let Some(Poll::Ready(probed)) = futures.probe.as_mut().map(|probe| probe.poll_unpin(cx)) {
            futures.probe = None;
            self.probed = Some(probed);
        }

        if self.has_answers() { Poll::Ready(()) } else { Poll::Pending }
    }

    pub(in crate::execute) async fn drive_during<T>(&mut self, future: impl Future<Output = T>) -> T {
        let mut future = std::pin::pin!(future);
        std::future::poll_fn(|cx| {
            let _ = self.poll(cx);
            future.as_mut().poll(cx)
        })
        .await
    }

    pub(in crate::execute) fn has_answers(&self) -> bool {
        !self.answers.is_empty() || self.probed.is_some()
    }

    pub(in crate::execute) fn hand_answers_to(&mut self, looked: &mut Looked) {
        looked.nudged = std::mem::take(&mut self.answers);
        looked.probed = self.probed.take();
    }
}

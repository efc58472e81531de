//! Requests the ranges that must drop or regain replicas. These cannot wait for KWDB's scanner, so they are
//! requested at any [`Pace`](crate::request::Pace).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use jiff::{SignedDuration, Timestamp};

use super::lists::{MAX_LISTED, listed_moves};
use super::permission::{self, may_request};
use super::receivers::Speed;
use super::requests::{DEADLINE, Sender, Target};
use crate::execute::event::Look;
use crate::fact::Fact;
use crate::ports::Gateway;
use crate::rows::{Query, RangeKind, Rows};
use crate::topology::{RangeId, StoreId};
use crate::util::time::later;

const AT_ONCE: usize = 8;
/// The pause before another lookup of a range that is being copied.
const LOOKUP_PAUSE: SignedDuration = SignedDuration::from_millis(500);
/// Maximum age of a lookup. After that the servers may have begun to copy its ranges.
const LIST_LASTS: SignedDuration = SignedDuration::from_secs(10);

#[derive(Clone, Debug, PartialEq)]
pub(in crate::execute) struct Wanted {
    pub range: RangeId,
    pub kind: RangeKind,
    pub voters: Vec<StoreId>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct Urgent {
    /// Ranges whose lease holders the next poll looks up.
    to_list: Vec<(RangeId, RangeKind)>,
    /// The result of the last lookup, and its time.
    to_ask: VecDeque<Target>,
    listed: Option<Timestamp>,
    /// Earliest time of the next lookup. A lookup scans the meta ranges, so lookups may take at most half of
    /// the time.
    list_next: Option<Timestamp>,
    /// Ranges that were requested in this round. The caller's list of wanted ranges may be older than their
    /// requests.
    seen: BTreeSet<RangeId>,
}

impl Urgent {
    pub(in crate::execute) fn add_lookup(&self, via: &Gateway, look: &mut Look) {
        if self.to_list.is_empty() {
            return;
        }
        look.add(&via.sql_address, Query::Stores);

        let relational = self.ranges_to_list(RangeKind::Relational);
        if !relational.is_empty() {
            look.add(&via.sql_address, Query::LeasesOf(relational));
        }

        // Time-series ranges are also judged by their sizes, which cost the server more.
        let ranges = self.ranges_to_list(RangeKind::TimeSeries);
        if !ranges.is_empty() {
            look.add(&via.sql_address, permission::settings_query());
            look.add(&via.sql_address, Query::Moves { stores: Vec::new(), ranges, limit: MAX_LISTED });
        }
    }

    fn ranges_to_list(&self, wanted: RangeKind) -> Vec<RangeId> {
        self.to_list.iter().filter(|(_, kind)| *kind == wanted).map(|(range, _)| *range).collect()
    }

    pub(in crate::execute) fn send_due(&mut self, sender: &mut Sender<'_>, wanted: &[Wanted]) {
        if !sender.requests.are_possible(sender.looked) {
            return self.pause();
        }

        let wanted: BTreeMap<RangeId, &Wanted> = wanted
            .iter()
            .filter(|w| w.kind == RangeKind::Relational || sender.may_request_series)
            .map(|w| (w.range, w))
            .collect();

        self.take_lookup(sender, &wanted);
        self.send_requests(sender, &wanted);
        if self.to_ask.is_empty() {
            self.schedule_lookup(sender, &wanted);
        }
    }

    /// Reads the lease holders that this poll has looked up, and queues a nudge to each in `to_ask`. A range
    /// that cannot be nudged now is left alone for a while (`rest`).
    fn take_lookup(&mut self, sender: &mut Sender<'_>, wanted: &BTreeMap<RangeId, &Wanted>) {
        let Sender { at, obs, .. } = *sender;
        let leases = requestable_leases(sender);
        if !self.to_list.is_empty() {
            self.listed = Some(at);
            // Pause for as long as the lookup took, so that lookups take at most half of the time.
            self.list_next = Some(later(at, sender.looked.leases_took));
        }

        for (range, kind) in self.to_list.drain(..) {
            // If the lease holder is down, nudge any live node with a replica, which then acquires the lease.
            let found = leases.get(&range).zip(wanted.get(&range));
            let stores = found.into_iter().flat_map(|(holder, wanted)| holder.iter().chain(&wanted.voters));
            let mut nodes = stores.filter_map(|store| obs.node_of_store(*store));
            let first_live =
                nodes.find(|n| n.is_available == Fact::Known(true) && n.is_live != Fact::Known(false));
            match first_live {
                Some(node) => self.to_ask.push_back(Target { range, kind, node: node.id }),
                None if kind == RangeKind::Relational => sender.requests.rest(range, later(at, LOOKUP_PAUSE)),
                // A time-series range may never qualify for a nudge, for example if it is large. It waits
                // longer, to leave room in the lookups for others.
                None => sender.requests.rest(range, later(at, LIST_LASTS)),
            }
        }
    }

    /// Nudges the ranges whose lease holders were last looked up, if they are still `wanted`. At most
    /// `AT_ONCE` nudges are unanswered. Discards a lookup that is older than `LIST_LASTS`.
    fn send_requests(&mut self, sender: &mut Sender<'_>, wanted: &BTreeMap<RangeId, &Wanted>) {
        let is_fresh = self.listed.is_some_and(|listed| sender.at.duration_since(listed) <= LIST_LASTS);
        self.to_ask.retain(|target| is_fresh && wanted.contains_key(&target.range));

        // Count only nudges of ranges that are still wanted. Once a range has dropped its surplus replicas,
        // its nudge may go on with a long copy, which must not hold up the others.
        let open = sender.requests.open().filter(|(range, _)| wanted.contains_key(range)).count();
        let room = AT_ONCE.saturating_sub(open).min(self.to_ask.len());
        for target in self.to_ask.drain(..room) {
            self.seen.insert(target.range);
            sender.request(target, DEADLINE);
        }
    }

    /// Chooses the `wanted` ranges whose lease holders the next poll looks up, in order to nudge them. If the
    /// last lookup is too recent, only sets the time to wake up.
    fn schedule_lookup(&mut self, sender: &mut Sender<'_>, wanted: &BTreeMap<RangeId, &Wanted>) {
        if let Some(next) = self.list_next
            && sender.at < next
        {
            sender.wake_by(Some(next));
            return;
        }

        // `seen` has the ranges that were nudged already. Start over when it has all that may be nudged now.
        let free = || wanted.keys().filter(|range| sender.requests.is_free(**range));
        if free().all(|range| self.seen.contains(range)) {
            self.seen.clear();
        }
        let limit = sender.requests.list_limit().get() as usize;
        let unseen = free().filter(|range| !self.seen.contains(range)).take(limit);
        self.to_list = unseen.filter_map(|range| Some((*range, wanted.get(range)?.kind))).collect();
    }

    pub(in crate::execute) fn pause(&mut self) {
        self.to_list.clear();
        self.to_ask.clear();
    }

    /// Returns `true` if the next poll should not wait.
    pub(in crate::execute) fn has_work(&self) -> bool {
        !self.to_list.is_empty()
    }
}

/// Returns the lease holder of each range that this poll has looked up, and that may be nudged now. Ranges
/// that are being copied have no entry. Nor have large time-series ranges: these nudges do not limit how many
/// copies one store receives at a time.
fn requestable_leases(sender: &Sender<'_>) -> BTreeMap<RangeId, Option<StoreId>> {
    let mut leases = BTreeMap::new();
    for reply in &sender.looked.replies {
        if let Ok(answer) = &reply.result
            && let Rows::Leases(relational) = &answer.rows
        {
            leases.extend(relational.iter().map(|row| (row.range_id, row.lease_store)));
        }
    }

    let speed = Speed::from_settings(sender.obs, &[]);
    for row in listed_moves(sender.looked).unwrap_or_default() {
        if row.range.learners.is_empty() && !speed.is_large(row) && may_request(sender, row) {
            leases.insert(row.range.range_id, row.lease_store);
        }
    }
    leases
}

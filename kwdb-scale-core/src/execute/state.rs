//! The state of an operation: the durable part, and what its looks have shown so far.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};

use super::event::Effect;
use super::nudge::Nudges;
use super::urgent::Urgent;
use super::watch::{DrainWatch, Emptiness, Samples};
use crate::journal::{Act, Cancel, End, Ledger, Record, StopReason, Stopped};
use crate::plan::{Plan, Step};
use crate::policy::Policy;
use crate::ports::{Gateway, StopNode};
use crate::shrinking::Shrinking;
use crate::time::later;
use crate::topology::{Address, HostName, NodeId, RangeId};

/// How long ranges that drop replicas wait for another operation to take its mark back.
const FRESH: SignedDuration = SignedDuration::from_secs(20);

/// A gateway that did not answer is not asked for so long. Each further time doubles it, up to [`LONGEST_REST`].
const GATEWAY_REST: SignedDuration = SignedDuration::from_secs(15);
const LONGEST_REST: SignedDuration = SignedDuration::from_mins(4);

/// Until when a gateway that did not answer is not asked.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Rest {
    until: Timestamp,
    length: SignedDuration,
}

/// The state of an operation, for [`step`](super::step).
#[derive(Clone, Debug, PartialEq)]
pub struct State {
    /// The durable part. A replay of the journal gives it back.
    pub ledger: Ledger,
    pub(super) scratch: Scratch,
}

/// The part of an operation that is under way.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Stage {
    Preflight,
    Step,
    Undo,
}

/// Facts that are not recorded: a resume begins without them.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Scratch {
    pub stage: Stage,
    pub entered: Option<Timestamp>,
    pub resting: BTreeMap<Address, Rest>,
    /// How long the scans of the last look took.
    pub scan_took: SignedDuration,
    /// Since when fewer members answer than must agree.
    pub blind_since: Option<Timestamp>,
    pub samples: Samples,
    pub emptiness: Emptiness,
    pub drain: DrainWatch,
    pub nudges: Nudges,
    /// What is known of ranges that give up replicas.
    pub guard: Guard,
    /// The caller wants to leave as soon as no such range is left.
    pub leaves_soon: bool,
    /// Ranges that want one more replica, by the last look.
    pub short: Vec<RangeId>,
    pub tries: u32,
    /// Since when acts of the step at hand fail, whatever else was done between them.
    pub failing_since: Option<Timestamp>,
    /// The next look also reads what range health needs.
    pub want_health: bool,
    /// The next look also looks at the host.
    pub want_host: bool,
    /// The next look also lists ranges: those that are left on leaving nodes, or all of them once an even spread is reached.
    pub want_leftovers: bool,
    /// Since when a condition for the next act is not met.
    pub gate_since: Option<Timestamp>,
    /// Since when the cluster is not fit for the first act, over all the looks before it.
    pub unfit_since: Option<Timestamp>,
    pub acted_at: Option<Timestamp>,
    /// The gateway of the last act.
    pub acted_via: Option<Address>,
    pub said: BTreeSet<String>,
    /// The least unevenness of the spread so far, and since when.
    pub settled: Option<(f64, Timestamp)>,
    /// Nodes that were told to stop, or are down. Kept from step to step.
    pub down: BTreeMap<NodeId, Down>,
    /// Nodes that go and whose owner could not be told in an undo, with the reason.
    pub untold: BTreeMap<NodeId, String>,
    /// Marked nodes that an undo found down and empty. `None` until it has counted.
    pub removed: Option<BTreeSet<NodeId>>,
    /// A wait ends at this time already.
    pub wake: Option<Timestamp>,
    /// Hosts that were seen to have the certificates that they had before, since the last act.
    pub as_before: BTreeSet<HostName>,
    /// Acts that were begun and are held for over, each with the reason why that could not be looked up, if so.
    pub over: Vec<(Act, Option<String>)>,
    /// Acts that were begun and of which nothing is seen, with the time since when.
    pub quiet: Vec<(Act, Timestamp)>,
}

impl Scratch {
    fn new(stage: Stage) -> Self {
        Self {
            stage,
            entered: None,
            resting: BTreeMap::new(),
            blind_since: None,
            scan_took: SignedDuration::ZERO,
            samples: Samples::default(),
            emptiness: Emptiness::default(),
            drain: DrainWatch::default(),
            nudges: Nudges::default(),
            guard: Guard::default(),
            leaves_soon: false,
            short: Vec::new(),
            tries: 0,
            failing_since: None,
            want_health: false,
            want_host: false,
            want_leftovers: false,
            gate_since: None,
            unfit_since: None,
            acted_at: None,
            acted_via: None,
            said: BTreeSet::new(),
            settled: None,
            down: BTreeMap::new(),
            untold: BTreeMap::new(),
            removed: None,
            wake: None,
            as_before: BTreeSet::new(),
            over: Vec::new(),
            quiet: Vec::new(),
        }
    }
}

impl State {
    /// An operation that begins.
    pub fn new(plan: Plan) -> Self {
        Self { ledger: Ledger::new(plan), scratch: Scratch::new(Stage::Preflight) }
    }

    /// An operation that goes on after a replay.
    pub fn resume(ledger: Ledger) -> Self {
        let stage = match (ledger.cancel, ledger.admitted) {
            (Some(Cancel::Undo), _) => Stage::Undo,
            (_, true) => Stage::Step,
            (_, false) => Stage::Preflight,
        };
        Self { ledger, scratch: Scratch::new(stage) }
    }

    pub(super) fn policy(&self) -> &Policy {
        &self.ledger.plan.policy
    }

    /// Up to two gateways that answered lately, in the plan's order.
    pub(super) fn gateways(&self, at: Timestamp) -> Vec<&Gateway> {
        let all = &self.ledger.gateways;
        let mut list: Vec<&Gateway> = all.iter().filter(|g| self.is_rested(g, at)).collect();
        if list.len() < 2 {
            list.extend(all.iter().filter(|g| !self.is_rested(g, at)));
        }
        list.truncate(2);
        list
    }

    /// Every gateway that answered lately.
    pub(super) fn rested_gateways(&self, at: Timestamp) -> impl Iterator<Item = &Gateway> {
        self.ledger.gateways.iter().filter(move |g| self.is_rested(g, at))
    }

    pub(super) fn is_rested(&self, gateway: &Gateway, at: Timestamp) -> bool {
        self.scratch.resting.get(&gateway.sql_address).is_none_or(|rest| rest.until <= at)
    }

    pub(super) fn rest(&mut self, address: Address, at: Timestamp) {
        let length =
            self.scratch.resting.get(&address).map_or(GATEWAY_REST, |r| (r.length * 2).min(LONGEST_REST));
        self.scratch.resting.insert(address, Rest { until: later(at, length), length });
    }

    /// How many views must agree: two, or as many members as stay.
    pub(super) fn views_needed(&self) -> usize {
        self.ledger.gateways.len().min(2)
    }

    pub(super) fn step_at_hand(&self) -> Option<&Step> {
        self.ledger.plan.steps.get(self.ledger.cursor)
    }

    pub(super) fn stop_target(&self, node: NodeId, at: Timestamp) -> Option<StopNode> {
        let leaving = self.ledger.plan.leaving(node)?;
        Some(StopNode {
            node,
            address: leaving.address.clone(),
            host: leaving.host.clone(),
            via: (*self.gateways(at).first()?).clone(),
            deadline: self.policy().stop_deadline.unsigned_abs(),
        })
    }

    pub(super) fn enter(&mut self, stage: Stage, at: Timestamp) {
        let resting = std::mem::take(&mut self.scratch.resting);
        let over = std::mem::take(&mut self.scratch.over);
        let down = std::mem::take(&mut self.scratch.down);
        let Scratch { blind_since, unfit_since, leaves_soon, .. } = self.scratch;
        self.scratch = Scratch {
            resting,
            over,
            down,
            blind_since,
            unfit_since,
            leaves_soon,
            entered: Some(at),
            ..Scratch::new(stage)
        };
    }

    pub(super) fn record(&mut self, record: Record, effects: &mut Vec<Effect>) {
        // The machine makes its own records in order, so none is refused; a bug shows as a stopped operation.
        if let Err(e) = self.ledger.apply(&record) {
            let end = End::Stopped(Stopped {
                reason: StopReason::Journal,
                message: e.to_string(),
                evidence: Vec::new(),
                next: Vec::new(),
            });
            self.ledger.ended = Some(end);
            return;
        }
        effects.push(Effect::Record(record));
    }
}

/// Returns the pause after a scan of the meta ranges, so that scans take a tenth of the time. It has a limit: one scan that hung must
/// not put the operation to sleep for hours.
pub(super) fn scan_pause(state: &State) -> SignedDuration {
    let nine_times = state.scratch.scan_took.checked_mul(9).unwrap_or(SignedDuration::MAX);
    nine_times.min(state.policy().stall_after / 2)
}

/// Ranges that drop replicas because nodes are marked, as seen since the step began. See `steps::guard`.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Guard {
    /// `None` before the first count.
    pub left: Option<Shrinking>,
    pub next_count: Option<Timestamp>,
    /// Members that have not renewed their liveness record since none was left, with its expiration at that time.
    pub unproven: Option<BTreeMap<NodeId, Timestamp>>,
    /// None is left, and every remaining member was up all the time.
    pub is_over: bool,
    /// The marks that were taken back are seen cleared.
    pub is_withdrawn: bool,
    pub urgent: Urgent,
    pub rivals: Rivals,
}

impl Guard {
    /// Returns `true` while ranges drop replicas.
    pub(super) fn is_urgent(&self) -> bool {
        !self.is_over && self.left.as_ref().is_some_and(|left| !left.ranges.is_empty())
    }
}

/// A node that was told to stop, or is down. See `steps::down`.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Down {
    /// When its process had started before the stop, by the members that stay.
    pub started_at: Option<Timestamp>,
    /// Its stop was done in this run.
    pub is_told: bool,
    /// Since when its host says that the process has ended, without a break.
    pub ended_since: Option<Timestamp>,
    /// Since when its liveness has expired, too.
    pub expired_since: Option<Timestamp>,
    /// It ran after that.
    pub is_back: bool,
}

/// Marks that others set. See `steps::rivals`.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Rivals {
    /// When they were first seen.
    pub since: Option<Timestamp>,
    /// When they were last seen.
    pub last: Option<Timestamp>,
    /// They appeared so late that no operation set them that looked before.
    pub are_late: bool,
}

impl Rivals {
    /// Returns `true` if others marked nodes only moments ago.
    pub(super) fn is_fresh(&self, at: Timestamp) -> bool {
        self.since.is_some_and(|since| at.duration_since(since) < FRESH)
    }
}

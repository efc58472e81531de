//! The state that each step keeps between its polls. It is not journalled, so a resumed step starts without
//! it.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};

use crate::execute::event::Look;
use crate::execute::moves::copies::Copies;
use crate::execute::moves::nudge::Nudges;
use crate::execute::moves::sizes::SizeWatch;
use crate::execute::moves::urgent::Urgent;
use crate::execute::moves::watch::{DrainWatch, Samples};
use crate::execute::state::State;
use crate::plan::Step;
use crate::rows::Query;
use crate::topology::{Address, HostName, NodeId, RangeId, StoreId};

/// How long ranges that drop replicas wait for another operation to recommission its nodes.
const RIVAL_GRACE_PERIOD: SignedDuration = SignedDuration::from_secs(20);

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) enum Work {
    #[default]
    Stateless,
    Preflight {
        polls: u32,
    },
    Recheck {
        polls: u32,
    },
    Rows(Proving),
    Certify(Certifying),
    Join(Joining),
    Balance(Box<Balancing>),
    /// A mark, a drain or a stop, which needs a healthy cluster.
    Gated(Gate),
    Empty(Box<Emptying>),
    /// The mark of dead nodes, or the setting that precedes it.
    MarkGone(Marking),
    Repair(Removal),
    Verify(Verifying),
    Undo(Undoing),
    Suspend,
    Continue {
        polls: u32,
        is_checked: bool,
    },
}

impl Work {
    pub(in crate::execute) fn for_step(step: Option<&Step>) -> Self {
        match step {
            Some(Step::Certify { .. }) => Self::Certify(Certifying::default()),
            Some(Step::Join { .. }) => Self::Join(Joining::default()),
            Some(Step::AwaitBalance) => Self::Balance(Box::default()),
            Some(Step::Mark { .. } | Step::Drain { .. } | Step::Stop { .. }) => Self::Gated(Gate::default()),
            Some(Step::AwaitEmpty { .. }) => Self::Empty(Box::default()),
            Some(Step::MarkGone { .. }) => Self::MarkGone(Marking::default()),
            Some(step) if step.lowers_dead_time() => Self::MarkGone(Marking::default()),
            Some(Step::AwaitRepair { .. }) => Self::Repair(Removal::default()),
            Some(Step::Verify { .. }) => Self::Verify(Verifying::default()),
            _ => Self::Stateless,
        }
    }

    /// Discards the facts that were read before the action that has just ended.
    pub(in crate::execute) fn forget_stale_facts(&mut self) {
        match self {
            Self::Certify(work) => *work = Certifying::default(),
            Self::Join(work) => {
                work.inspects_host = false;
                work.started = Started::default();
            }
            _ => {}
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct Proving {
    /// The members that went down, and must be back before the next comparison.
    pub awaited: Vec<NodeId>,
    /// Balancing was switched off, because ranges changed faster than they were counted.
    pub was_outrun: bool,
    /// The end of the first comparison that has left replicas out.
    pub has_gaps_since: Option<Timestamp>,
    /// The ranges of the last comparison whose short copies remain. `None` before their cure begins.
    pub to_cure: Option<BTreeSet<RangeId>>,
    /// The range for which the last action was made.
    pub tried: Option<RangeId>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct Certifying {
    pub inspects_host: bool,
    /// The host was seen with its original certificates since the last action.
    pub is_unchanged: bool,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct Joining {
    pub inspects_host: bool,
    pub reads_health: bool,
    /// The members can connect to the node, or that cannot be tested.
    pub is_inbound_done: bool,
    /// When the node was first seen to serve clients, by the server's clock.
    pub serving_since: Option<Timestamp>,
    /// The wait for each connection from a member's host that was blocked when it was last tested.
    pub blocked: BTreeMap<(HostName, Address), String>,
    pub started: Started,
    pub moves: Moves,
    /// The number of ranges that the new nodes should get, as it was last reported.
    pub share: Option<u64>,
}

/// A node that was started and has not appeared in the cluster. See `steps::new_nodes::started`.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct Started {
    pub polls: u32,
    /// The next poll inspects its host.
    pub is_due: bool,
    /// Number of consecutive inspections that found no process.
    pub absences: u32,
    /// Number of consecutive inspections at which the members could not connect to it.
    pub shut_out: u32,
    /// The end of its log, with a heading.
    pub log: Vec<String>,
    pub is_reported: bool,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct Balancing {
    /// The lowest unevenness so far, and the time of the last progress.
    pub best: Option<(f64, Timestamp)>,
    /// The copies to new nodes, watched from when progress has ceased until it resumes.
    pub stalled: Option<Copies>,
    pub moves: Moves,
    pub rounds: Rounds,
    /// The number of ranges that the new nodes should get, as it was last reported.
    pub share: Option<u64>,
}

/// The rounds of requests that move ranges to new nodes. See `steps::balance::spread`.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct Rounds {
    /// Requests were allowed at the last poll.
    pub is_on: bool,
    /// The new nodes have their share, or requests no longer move replicas.
    pub is_over: bool,
    /// The stores of the new nodes that lack ranges.
    pub filling: Vec<StoreId>,
    /// Number of replicas on the new nodes for each range that was offered since the last scan, or is still
    /// being requested.
    pub before: BTreeMap<RangeId, usize>,
    /// The ranges whose requests were answered since the last scan.
    pub answered: Vec<RangeId>,
    /// Number of answered requests for each range.
    pub tries: BTreeMap<RangeId, u32>,
    /// Number of consecutive rounds that moved no replica. `None` before the first answer.
    pub futile: Option<u32>,
    /// The time at which requests were allowed, or a round last moved a replica.
    pub advanced_at: Timestamp,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct Gate {
    /// Health needs a scan of all ranges, so it is read only just before the action.
    pub reads_health: bool,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct Emptying {
    pub removal: Removal,
    pub errands: Errands,
    pub rivals: Rivals,
    /// The next count also lists the ranges that are left.
    pub lists_ranges: bool,
    /// A remaining member was down at the last poll.
    pub is_hindered: bool,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct Marking {
    pub gate: Gate,
    /// The copies that are made before the mark.
    pub removal: Removal,
    /// The zones were last seen to need as many replicas after the mark as before.
    pub keeps_need: bool,
    /// This step has tried to lower `server.time_until_store_dead`, and does not try again.
    pub has_tried_lowering: bool,
    /// The signs of life of the dead nodes. They stop the operation once the setting is restored.
    pub signs_of_life: Vec<String>,
}

/// The progress of the proof that nodes are empty.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct Removal {
    pub moves: Moves,
    pub sizes: SizeWatch,
    pub samples: Samples,
    /// One member has counted zero, so both are asked from now on.
    pub is_confirming: bool,
    /// The time since which each member has shown the marks, by its own clock.
    pub marks_shown: BTreeMap<NodeId, Timestamp>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct Verifying {
    /// The query for the members' shares of time-series data, if the next poll reads them.
    pub shares: Option<Query>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct Undoing {
    pub counts_replicas: bool,
    /// Marked nodes that are down and empty. `None` until replicas were counted.
    pub removed: Option<BTreeSet<NodeId>>,
    /// The outcome for each setting that was to be restored, from the last poll.
    pub settings: Vec<String>,
    /// Nodes whose unit or container could not be stopped, with the error.
    pub stop_failed: BTreeMap<NodeId, String>,
}

/// Replicas that KWDB is moving, and our requests to move them sooner.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct Moves {
    pub watch: DrainWatch,
    pub nudges: Nudges,
    /// Ranges that lacked a replica at the last poll. In a wait for balance, they lack one on a new node.
    pub to_request: Vec<RangeId>,
    /// The ranges in `to_request` have too many replicas, not too few.
    pub only_drops: bool,
    /// Ranges with a surplus voter and a dead one. A lease holder that is unaware of the dead store would
    /// drop a live replica.
    pub need_aware_holder: BTreeSet<RangeId>,
}

impl Moves {
    /// Adds a query for the lease holders of the ranges in `to_request`, and of those on `stores`, to a poll.
    /// Leaves out the ranges that may have no leader, because the list would wait for them.
    pub(in crate::execute) fn query_lease_holders(
        &self,
        state: &State,
        at: Timestamp,
        mut stores: Vec<StoreId>,
        look: &mut Look,
    ) {
        let sleepers = &state.sleepers;
        let awake =
            Vec::from_iter(self.to_request.iter().copied().filter(|range| !sleepers.contains(*range)));
        if !sleepers.is_empty() {
            stores.clear();
        }

        if let Some(via) = state.gateways(at).first()
            && !awake.is_empty()
        {
            self.nudges.add_list_queries(at, via, stores, &awake, state.requests.list_limit(), look);
        }
    }
}

/// The pace of the counts and requests that are made for the guard. See `steps::marks::guarding`.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct Errands {
    pub next_count: Option<Timestamp>,
    pub urgent: Urgent,
    /// The member for which this run has recommissioned the nodes.
    pub failed_member: Option<NodeId>,
    /// The lowest number of missing replicas since the temporary recommission.
    pub least_lacking: Option<usize>,
    /// The caller has been notified why a requested stop has to wait.
    pub is_explained: bool,
}

/// Marks that another operation or a person has set. See `steps::marks::rivals`.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct Rivals {
    pub since: Option<Timestamp>,
    pub last: Option<Timestamp>,
    /// They appeared too long after ours to come from an operation that checked for marks before setting its
    /// own.
    pub are_late: bool,
}

impl Rivals {
    /// Returns `true` if others marked nodes only moments ago.
    pub(in crate::execute) fn is_fresh(&self, at: Timestamp) -> bool {
        self.since.is_some_and(|since| at.duration_since(since) < RIVAL_GRACE_PERIOD)
    }
}

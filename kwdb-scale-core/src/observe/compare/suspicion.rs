//! Decides when a difference between counts proves a short replica.
//!
//! A healthy replica can trail its range for a moment, for seconds after a restart, and for longer while it
//! waits for a snapshot. So it must fail [`CONFIRMATIONS`] further rounds, and its leader must not see it
//! behind. Only a count clears it: an error or a lack of time leaves the suspicion open.

use jiff::{SignedDuration, Timestamp};

use crate::comparison::ShortReplica;
use crate::observation::Observation;
use crate::ports::RaftProgress;
use crate::topology::NodeId;
use crate::util::time::later;

const CONFIRMATIONS: u32 = 3;
/// The least time from one round of a range to its next. Rows expire at each full second, so the rounds fall
/// on different parts of one.
const ROUND: SignedDuration = SignedDuration::from_millis(5330);

/// A suspicion is given up only after this many rounds that have led nowhere, however long they take.
const LEAST_VAIN_ROUNDS: u32 = 3;

/// The replicas of one range that were short in its last count.
#[derive(Clone, Debug)]
pub(super) struct Suspicion {
    suspects: Vec<Suspect>,
    /// The nodes of that count. A count without one of them cannot refute it.
    pub(super) counted: Vec<NodeId>,
    pub(super) due: Timestamp,
    pub(super) is_given_up: bool,
    failures: u32,
    /// The number of rounds that have not brought it closer to a confirmation, and the start of the first.
    vain_rounds: Option<(u32, Timestamp)>,
    /// The index that the leader had committed at its last report.
    committed: Option<u64>,
}

#[derive(Clone, Debug)]
struct Suspect {
    replica: ShortReplica,
    confirmations: u32,
    is_behind: bool,
}

impl Suspicion {
    /// The first round is due at once, because it clears most differences that came from concurrent writes.
    pub(super) fn new(short: Vec<ShortReplica>, counted: Vec<NodeId>, now: Timestamp) -> Self {
        let suspects = short.into_iter().map(Suspect::new).collect();
        Self {
            suspects,
            counted,
            due: now,
            is_given_up: false,
            failures: 0,
            vain_rounds: None,
            committed: None,
        }
    }

    pub(super) fn is_refuted(&self) -> bool {
        self.suspects.is_empty()
    }

    pub(super) fn confirmed(&self) -> impl Iterator<Item = &ShortReplica> {
        self.suspects.iter().filter(|suspect| suspect.is_confirmed()).map(|suspect| &suspect.replica)
    }

    pub(super) fn open(&self) -> impl Iterator<Item = &ShortReplica> {
        self.suspects.iter().filter(|suspect| !suspect.is_confirmed()).map(|suspect| &suspect.replica)
    }

    pub(super) fn is_catching_up(&self) -> bool {
        self.suspects.iter().any(|suspect| suspect.is_behind)
    }

    /// Returns the number of rounds that may still be needed, or have been in vain. The ranges with the
    /// fewest come first, so that some are settled even if the time does not suffice for all.
    pub(super) fn rounds_to_go(&self) -> u32 {
        self.rounds_left() + self.failures
    }

    /// Returns the number of rounds that must still confirm it.
    pub(super) fn rounds_left(&self) -> u32 {
        CONFIRMATIONS.saturating_sub(self.confirmations())
    }

    fn confirmations(&self) -> u32 {
        self.suspects.iter().map(|suspect| suspect.confirmations).min().unwrap_or_default()
    }

    /// Returns `true` if its counts have kept failing, or a replica has been catching up, for `patience`.
    pub(super) fn is_hopeless(&self, now: Timestamp, patience: SignedDuration) -> bool {
        self.vain_rounds
            .is_some_and(|(rounds, since)| rounds >= LEAST_VAIN_ROUNDS && now >= later(since, patience))
    }

    pub(super) fn has_survived_a_round(&self) -> bool {
        self.suspects.iter().any(|suspect| suspect.confirmations > 0)
    }

    /// Notes which suspects are only behind. A replica has caught up if it has acknowledged every write that
    /// the leader had committed at its previous report.
    pub(super) fn note_report(&mut self, report: &RaftProgress, obs: &Observation) {
        let Some(committed) = self.committed.replace(report.commit) else { return };

        for suspect in &mut self.suspects {
            let stores = obs.nodes.get(&suspect.replica.node).into_iter().flat_map(|node| node.stores.keys());
            let mut matched = stores.filter_map(|store| report.matched.get(store));
            suspect.replica.is_caught_up = matched.any(|index| *index >= committed);
            suspect.is_behind = !suspect.replica.is_caught_up;
        }
    }

    /// Keeps only the replicas that are `short` in the round that `began` at that time.
    pub(super) fn note_round(&mut self, short: Vec<ShortReplica>, counted: Vec<NodeId>, began: Timestamp) {
        let confirmations = self.confirmations();
        let earlier = std::mem::take(&mut self.suspects);
        for replica in short {
            let same = earlier.iter().find(|suspect| suspect.replica.node == replica.node).cloned();
            let mut suspect = same.unwrap_or_else(|| Suspect::new(replica.clone()));
            suspect.replica = ShortReplica { is_caught_up: suspect.replica.is_caught_up, ..replica };
            if !suspect.is_behind {
                suspect.confirmations += 1;
            }
            self.suspects.push(suspect);
        }

        if self.confirmations() <= confirmations {
            self.note_vain_round(began);
        }
        self.counted = counted;
        self.due = later(began, ROUND);
    }

    pub(super) fn note_failure(&mut self, now: Timestamp) {
        self.failures += 1;
        self.note_vain_round(now);
        self.due = later(now, ROUND);
    }

    fn note_vain_round(&mut self, at: Timestamp) {
        let (rounds, _) = self.vain_rounds.get_or_insert((0, at));
        *rounds += 1;
    }
}

/// Converts rounds that are left into ranges, for reports of progress. The first pass is one more round.
pub(super) fn rounds_as_ranges(rounds: u32) -> usize {
    rounds.div_ceil(CONFIRMATIONS + 1) as usize
}

impl Suspect {
    fn new(replica: ShortReplica) -> Self {
        Self { replica: ShortReplica { is_caught_up: false, ..replica }, confirmations: 0, is_behind: false }
    }

    fn is_confirmed(&self) -> bool {
        self.confirmations >= CONFIRMATIONS
    }
}

//! Invariant 17: no node joins beside a short replica, and no such change ends, without a refusal or a
//! warning. That also holds for the first join after a resume.

use std::collections::BTreeSet;

use jiff::SignedDuration;
use kwdb_scale::core::journal::{Act, Record};
use kwdb_scale::{End, NodeId, WarningKind};

use crate::action::{Feature, Flag};
use crate::outcomes::Outcome;
use crate::power_cuts::PowerCut;
use crate::probe::{Probe, Tracked};

/// A loss that is younger may have come after the counts.
const TIME_TO_NOTICE: SignedDuration = SignedDuration::from_secs(4);
/// A release without this setting has a rewrite read only the lease holders.
pub(crate) const FOLLOWER_READS: &str = "kv.kvserver.qps_ts_follower_read_threshold";
const REPLICAS: usize = 3;
/// Five ranges of three replicas, with the time that a range loses before its replicas are counted singly.
const COUNTS_IN_A_PASS: u32 = 30;

impl Probe {
    pub(crate) fn lose_rows(&self, node: NodeId) {
        self.world.cluster().lose_rows(node);
        self.record().power_cut = PowerCut::Unseen(node);
        self.record().rows_lost_at = Some(self.world.now());
    }

    pub(crate) fn rewrite_rows(&self) {
        let Some(gateway) = self.nodes().into_iter().find(|node| node.is_up) else { return };
        let mut model = self.world.cluster();
        model.set_setting(FOLLOWER_READS, "0.000001").unwrap_or_default();
        for _ in 0..40 {
            model.rewrite_table(&gateway.host.address, "app", "series").unwrap();
        }
        model.reset_setting(FOLLOWER_READS).unwrap_or_default();
    }

    pub(crate) fn check_rows_after_resume(&self, entry: &Record) {
        let act = match entry {
            Record::Resumed | Record::ResumedBy { .. } => {
                self.record().resumed_at = Some(self.world.now());
                return;
            }
            Record::Admitted => None,
            Record::Intent { act: act @ (Act::Start { .. } | Act::Mark { .. }), .. } => Some(act),
            _ => return,
        };

        let resumed_at = self.record().resumed_at.take();
        let lost_at = self.record().rows_lost_at;
        let was_lost_before = lost_at.zip(resumed_at).is_some_and(|(lost, resumed)| lost <= resumed);
        if was_lost_before && matches!(act, Some(Act::Start { .. })) {
            let operation = self.record().running().clone();
            self.check_rows_at_admission(&operation);
        }
    }

    pub(crate) fn check_rows_at_admission(&self, operation: &Tracked) {
        let Tracked { promise, ledger } = operation;
        let short = self.noticeable_short_nodes(operation);
        let is_cure = short.len() == 1 && short == ledger.plan.change.remove;

        if !short.is_empty()
            && !is_cure
            && !promise.has(Flag::Gone)
            && !ledger.accepted().contains("replica-rows")
        {
            self.fail(format!("17: a change was admitted although {short:?} lack rows"));
        }
    }

    pub(crate) fn check_rows_at_end(&self, operation: &Tracked, end: &End) {
        let has_warned =
            operation.ledger.warnings().iter().any(|warning| warning.kind == WarningKind::ShortReplica);
        if has_warned {
            self.record().outcomes.push(Outcome::ShortReplicaReported);
        }
        if has_warned && self.record().rows_lost_at.is_none() && !self.setup.has(Feature::ShortCopies) {
            self.fail("17: a whole replica was reported as short".to_owned());
        }

        let short = self.noticeable_short_nodes(operation);
        let is_uncounted = operation.promise.has(Flag::Uncounted) && operation.ledger.plan.marks_dead_nodes();
        // The comparison at the end is a sample.
        let is_sampled = !self.setup.series_costs().0.is_zero();
        if matches!(end, End::Done(_)) && !short.is_empty() && !has_warned && !is_uncounted && !is_sampled {
            self.fail(format!("17: a change is done without a word, although {short:?} lack rows"));
        }
    }

    /// Returns the nodes that a comparison for this operation must have found short.
    fn noticeable_short_nodes(&self, operation: &Tracked) -> Vec<NodeId> {
        let lost_at = self.record().rows_lost_at;
        let (count, _) = self.setup.series_costs();
        let is_old =
            lost_at.is_some_and(|at| at + TIME_TO_NOTICE + count * COUNTS_IN_A_PASS < self.world.now());
        let is_calm = !self.is_network_disturbed()
            && self.nodes().iter().all(|node| !node.has_fresh_fault && !node.is_dead());
        let ledger = &operation.ledger;
        if !is_old || !is_calm || ledger.is_suspending() || ledger.plan.change.add.is_empty() {
            return Vec::new();
        }

        let short = self.world.cluster().short_replicas();
        let has_whole_replica = |range| short.iter().filter(|(other, _)| *other == range).count() < REPLICAS;
        let nodes = short.iter().filter(|(range, _)| has_whole_replica(*range)).map(|(_, node)| *node);
        Vec::from_iter(BTreeSet::from_iter(nodes))
    }
}

//! Invariant 24: once an operation has seen the restart after a power cut, no range loses its last complete replica,
//! unless that risk was accepted. Only copies that had begun, and moves that no setting stops, are excused.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};
use kwdb_scale::core::journal::Record;
use kwdb_scale::core::policy::TS_REBALANCE;
use kwdb_scale::core::rows::{Query, Rows};
use kwdb_scale::core::topology::RangeId;

use crate::nodes::Node;
use crate::outcomes::Outcome;
use crate::probe::Probe;

/// A poll has shown the restart by then, and the hold has taken effect.
const TIME_TO_HOLD: SignedDuration = SignedDuration::from_secs(10);
const REPLICAS: usize = 3;

#[derive(Clone, Debug, Default)]
pub(crate) enum PowerCut {
    #[default]
    None,
    Unseen {
        watched_since: Timestamp,
    },
    Seen {
        excused: BTreeSet<RangeId>,
    },
}

impl Probe {
    pub(crate) fn check_power_cut(&self, entry: &Record) {
        if matches!(entry, Record::DataHeld { .. }) {
            self.record().outcomes.push(Outcome::DataHeld);
        }
        if matches!(self.record().power_cut, PowerCut::None) {
            return;
        }

        // Nobody has watched before this run.
        let is_new_run = matches!(entry, Record::Begun { .. }) || entry.resumes();
        if self.may_lose_replicas() || (is_new_run && !self.is_data_still()) {
            self.record().power_cut = PowerCut::Unseen { watched_since: self.world.now() };
            return;
        }

        let lost = self.world.cluster().ranges_without_complete_replica();
        let power_cut = self.record().power_cut.clone();
        match power_cut {
            PowerCut::Seen { excused } => {
                if let Some(range) = lost.iter().find(|range| !excused.contains(range)) {
                    self.fail(format!("24: {range} has lost its last complete replica after a power cut"));
                }
            }
            PowerCut::Unseen { watched_since }
                if watched_since + TIME_TO_HOLD < self.world.now() || self.is_data_still() =>
            {
                let excused = lost.into_iter().chain(self.ranges_in_motion()).collect();
                self.record().power_cut = PowerCut::Seen { excused };
            }
            _ => {}
        }
    }

    fn is_data_still(&self) -> bool {
        let is_balancing = self.world.cluster().setting(TS_REBALANCE) == Some("true");
        !is_balancing && !self.nodes().iter().any(Node::is_leaving)
    }

    /// A repair comes first, and no setting stops KWDB's own, or a decommission that is not this operation's.
    fn may_lose_replicas(&self) -> bool {
        let ledger = self.record().running().ledger.clone();
        let is_beyond_us = |node: &Node| {
            node.is_dead() || (node.is_leaving() && !ledger.nodes_being_emptied().contains(&node.id))
        };

        ledger.plan.request.operation.is_repair()
            || ledger.accepted().contains("replica-rows")
            || !ledger.admitted
            || !ledger.plan.has_counted_rows()
            || self.is_network_disturbed()
            || self.nodes().iter().any(is_beyond_us)
    }

    fn ranges_in_motion(&self) -> Vec<RangeId> {
        let addresses = self.nodes().into_iter().map(|node| node.host.address);
        let mut answers =
            addresses.filter_map(|address| self.world.cluster().rows(&address, &Query::Ranges).ok());
        let Some(Rows::Ranges(mut ranges)) = answers.next().map(|answer| answer.rows) else {
            return Vec::new();
        };

        ranges.retain(|range| !range.learners.is_empty() || range.replicas.len() > REPLICAS);
        ranges.iter().map(|range| range.range_id).collect()
    }
}

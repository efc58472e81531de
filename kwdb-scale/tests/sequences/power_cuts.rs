//! Invariant 24: once an operation has seen the restart after a power cut, no range loses its last complete replica,
//! unless that risk was accepted. Only copies that had begun, and moves that no setting stops, are excused.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};
use kwdb_scale::NodeId;
use kwdb_scale::core::journal::{Ledger, Record};
use kwdb_scale::core::policy::TS_REBALANCE;
use kwdb_scale::core::rows::{Query, RangeKind, RangeRow, Rows};
use kwdb_scale::core::topology::RangeId;

use crate::nodes::Node;
use crate::outcomes::Outcome;
use crate::probe::Probe;

/// The recommission and the setting of a hold have taken effect by then.
const TIME_TO_HOLD: SignedDuration = SignedDuration::from_secs(10);
const REPLICAS: usize = 3;

#[derive(Clone, Debug, Default)]
pub(crate) enum PowerCut {
    #[default]
    None,
    Unseen(NodeId),
    Seen(Watch),
}

#[derive(Clone, Debug)]
pub(crate) struct Watch {
    node: NodeId,
    /// The time since which nothing has kept the operation from holding the data.
    may_hold_since: Timestamp,
    was_data_still: bool,
    excused: BTreeSet<RangeId>,
}

impl PowerCut {
    pub(crate) fn excuses(&self, range: RangeId) -> bool {
        match self {
            Self::None => false,
            Self::Unseen(_) => true,
            Self::Seen(watch) => watch.excused.contains(&range),
        }
    }
}

impl Probe {
    pub(crate) fn check_power_cut(&self, entry: &Record) {
        if matches!(entry, Record::DataHeld { .. }) {
            self.record().outcomes.push(Outcome::DataHeld);
        }

        let ledger = self.record().running().ledger.clone();
        let power_cut = self.record().power_cut.clone();
        let is_new_run = matches!(entry, Record::Begun { .. }) || entry.resumes();
        let judged = match power_cut {
            PowerCut::None => PowerCut::None,
            PowerCut::Seen(watch) if !has_accepted_loss(&ledger) && !is_new_run => self.judge(watch, &ledger),
            // Nobody has watched between two runs.
            PowerCut::Seen(Watch { node, .. }) | PowerCut::Unseen(node) => {
                self.look_for_restart(node, entry, &ledger)
            }
        };
        self.record().power_cut = judged;
    }

    /// The counts before an admission show the loss, and a journal that holds the data knows of it.
    fn look_for_restart(&self, node: NodeId, entry: &Record, ledger: &Ledger) -> PowerCut {
        let is_seen = match entry {
            Record::Started { starts } => starts.contains_key(&node),
            Record::Admitted => true,
            _ => ledger.why_data_is_held().is_some(),
        };
        if !is_seen || !ledger.admitted || has_accepted_loss(ledger) {
            return PowerCut::Unseen(node);
        }

        let mut excused = self.ranges_lost_or_in_motion();
        excused.extend(self.ranges_that_no_setting_stops(ledger));
        let may_hold_since = self.world.now();
        PowerCut::Seen(Watch { node, may_hold_since, was_data_still: self.is_data_still(), excused })
    }

    fn judge(&self, mut watch: Watch, ledger: &Ledger) -> PowerCut {
        let now = self.world.now();
        if self.are_our_calls_lost() {
            watch.may_hold_since = now;
        }

        let is_hold_on_its_way =
            ledger.why_data_is_held().is_some() && now <= watch.may_hold_since + TIME_TO_HOLD;
        if is_hold_on_its_way && !watch.was_data_still {
            watch.excused.extend(self.ranges_lost_or_in_motion());
        }
        watch.excused.extend(self.ranges_that_no_setting_stops(ledger));
        watch.was_data_still = self.is_data_still();

        let lost = self.world.cluster().ranges_without_complete_replica();
        if let Some(range) = lost.iter().find(|range| !watch.excused.contains(range)) {
            self.fail(format!("24: {range} has lost its last complete replica after a power cut"));
        }
        PowerCut::Seen(watch)
    }

    fn is_data_still(&self) -> bool {
        let is_balancing = self.world.cluster().setting(TS_REBALANCE) == Some("true");
        !is_balancing && !self.nodes().iter().any(Node::is_leaving)
    }

    fn are_our_calls_lost(&self) -> bool {
        let now = self.world.now();
        let record = self.record();
        record.failing_calls.is_some() || now < record.network.hidden_until + TIME_TO_HOLD
    }

    /// KWDB replaces the replicas of a member that is down or cut off, and of a node that someone else has marked.
    fn ranges_that_no_setting_stops(&self, ledger: &Ledger) -> Vec<RangeId> {
        let is_replaced = |node: &Node| {
            let is_foreign = node.is_leaving() && !ledger.nodes_being_emptied().contains(&node.id);
            node.is_dead() || node.is_cut_off || is_foreign
        };
        let replaced = Vec::from_iter(self.nodes().into_iter().filter(is_replaced).map(|node| node.id));

        let Some(Rows::Stores(mut stores)) = self.ask_any_node(&Query::Stores) else { return Vec::new() };
        stores.retain(|store| replaced.contains(&store.node_id));
        self.series_ranges(|range| stores.iter().any(|store| range.replicas.contains(&store.store_id)))
    }

    fn ranges_lost_or_in_motion(&self) -> BTreeSet<RangeId> {
        let lost = self.world.cluster().ranges_without_complete_replica();
        let in_motion =
            self.series_ranges(|range| !range.learners.is_empty() || range.replicas.len() > REPLICAS);
        lost.into_iter().chain(in_motion).collect()
    }

    fn series_ranges(&self, is_wanted: impl Fn(&RangeRow) -> bool) -> Vec<RangeId> {
        let Some(Rows::Ranges(ranges)) = self.ask_any_node(&Query::Ranges) else { return Vec::new() };
        ranges
            .iter()
            .filter(|range| range.kind == RangeKind::TimeSeries && is_wanted(range))
            .map(|range| range.range_id)
            .collect()
    }

    fn ask_any_node(&self, query: &Query) -> Option<Rows> {
        let mut addresses = self.nodes().into_iter().map(|node| node.host.address);
        addresses
            .find_map(|address| self.world.cluster().rows(&address, query).ok())
            .map(|answer| answer.rows)
    }
}

fn has_accepted_loss(ledger: &Ledger) -> bool {
    ledger.accepted().contains("replica-rows") || ledger.skips_counts()
}

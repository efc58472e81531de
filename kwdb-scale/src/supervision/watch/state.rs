//! What the watch has seen. All instances share it, and it outlasts a power cut that hits the service too.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::observation::{Node, Observation};
use kwdb_scale_core::topology::{NodeId, RangeId};
use serde::{Deserialize, Serialize};

/// An instance renews its count three times as often.
pub(super) const COUNT_LEASE: SignedDuration = SignedDuration::from_secs(60);

#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
pub(super) struct Watched {
    /// The start of each node's last known process.
    pub(super) starts: BTreeMap<NodeId, Timestamp>,
    /// The nodes that were draining when they were last seen, which only a shutdown does.
    drained: BTreeSet<NodeId>,
    pub(super) crash: Option<Return>,
    pub(super) count: Option<Count>,
    pub(super) next_count_at: Option<Timestamp>,
    /// The time up to which the log of ranges was read, by the cluster's clock.
    pub(super) moves_read_until: Option<Timestamp>,
    /// The ranges that KWDB has changed, and that were not counted since.
    pub(super) moved: BTreeSet<RangeId>,
}

/// A member has returned from a crash, and no proof of the rows has followed.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
pub(super) struct Return {
    pub(super) seen_at: Timestamp,
    /// A person who switches balancing on after that is not overruled.
    pub(super) is_held: bool,
}

/// A count that has begun, and whose result is not known.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub(super) struct Count {
    pub(super) began: Timestamp,
    pub(super) renewed_at: Timestamp,
    /// The members that have crashed since it began, each with the start of the process that was counted.
    pub(super) crashed: BTreeMap<NodeId, Timestamp>,
}

impl Watched {
    /// Returns the nodes that have restarted without a drain that was seen, each with the start of its last process.
    pub(super) fn find_doubtful_restarts<'a>(&self, nodes: &'a Observation) -> Vec<(&'a Node, Timestamp)> {
        let earlier_start = |node: &'a Node| {
            let known = *self.starts.get(&node.id)?;
            (known < *node.started_at.known()? && !self.drained.contains(&node.id)).then_some((node, known))
        };
        nodes.nodes.values().filter_map(earlier_start).collect()
    }

    pub(super) fn note_nodes(&mut self, nodes: &Observation, shut_down: &BTreeSet<NodeId>, now: Timestamp) {
        for (node, earlier_start) in self.find_doubtful_restarts(nodes) {
            if shut_down.contains(&node.id) {
                continue;
            }
            self.crash = Some(Return { seen_at: now, is_held: false });
            self.next_count_at = None;
            if let Some(count) = &mut self.count {
                count.crashed.entry(node.id).or_insert(earlier_start);
            }
        }

        for node in nodes.nodes.values() {
            let Some(&start) = node.started_at.known() else { continue };
            let known = self.starts.entry(node.id).or_insert(start);
            let has_restarted = *known < start;
            *known = start.max(*known);

            // The flag of the old process lasts until the first heartbeat of the new one.
            match node.draining {
                Fact::Known(true) if !has_restarted => drop(self.drained.insert(node.id)),
                Fact::Unknown(_) if !has_restarted => {}
                _ => drop(self.drained.remove(&node.id)),
            }
        }
    }

    pub(super) fn note_proof(&mut self, at: Timestamp) {
        self.crash.take_if(|crash| crash.seen_at < at);
    }

    pub(super) fn is_being_counted(&self, now: Timestamp) -> bool {
        self.count.as_ref().is_some_and(|count| now.duration_since(count.renewed_at) < COUNT_LEASE)
    }
}

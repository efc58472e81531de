//! The time for which a controller has recently seen nodes down.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale_core::topology::NodeId;

use crate::time::later;

#[derive(Clone, Debug, Default)]
pub(super) struct Downtime {
    /// Oldest first.
    spells: Vec<Spell>,
    /// This includes the spells that are forgotten.
    total: Duration,
}

/// A time without a heartbeat.
#[derive(Clone, Debug)]
struct Spell {
    expired: Timestamp,
    length: Duration,
    last_seen: Timestamp,
}

impl Downtime {
    /// Counts a reading that shows the node down. `expired` is when its liveness record ran out, and `gap` is
    /// the time since the previous reading.
    pub(super) fn add(&mut self, expired: Timestamp, now: Timestamp, gap: Duration) {
        // The total begins with the first reading that has shown the node down.
        if !self.spells.is_empty() {
            self.total += gap;
        }

        // The same expiration means that there was no heartbeat, so the last spell continues.
        let earlier = self.spells.pop_if(|spell| spell.expired == expired);
        let length = earlier.map_or(gap, |spell| spell.length + gap);
        self.spells.push(Spell { expired, length, last_seen: now });
    }

    /// Forgets the outages that ended more than `period` ago, and shortens one that began before then.
    pub(super) fn keep_last(&mut self, period: Duration, now: Timestamp) {
        self.spells.retain(|spell| now < later(spell.last_seen, period));

        for spell in &mut self.spells {
            let age = now.duration_since(spell.last_seen).unsigned_abs();
            spell.length = spell.length.min(period.saturating_sub(age));
        }
    }

    pub(super) fn total(&self) -> Duration {
        self.total
    }

    pub(super) fn recent(&self) -> Duration {
        self.spells.iter().map(|spell| spell.length).sum()
    }

    pub(super) fn has_several_spells(&self) -> bool {
        self.spells.len() > 1
    }

    pub(super) fn last_seen(&self) -> Option<Timestamp> {
        self.spells.last().map(|spell| spell.last_seen)
    }
}

/// The recent readings that have shown exactly one node down.
#[derive(Clone, Debug, Default)]
pub(super) struct LoneOutages(Vec<Reading>);

#[derive(Clone, Debug)]
struct Reading {
    node: NodeId,
    at: Timestamp,
    /// The time since the reading before.
    gap: Duration,
}

impl LoneOutages {
    pub(super) fn add(&mut self, node: NodeId, at: Timestamp, gap: Duration) {
        self.0.push(Reading { node, at, gap });
    }

    pub(super) fn keep_last(&mut self, period: Duration, now: Timestamp) {
        self.0.retain(|reading| now < later(reading.at, period));
    }

    pub(super) fn forget(&mut self, node: NodeId) {
        self.0.retain(|reading| reading.node != node);
    }

    pub(super) fn by_node(&self) -> BTreeMap<NodeId, Duration> {
        let mut times = BTreeMap::new();
        for reading in &self.0 {
            *times.entry(reading.node).or_default() += reading.gap;
        }
        times
    }
}

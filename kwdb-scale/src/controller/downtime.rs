//! The time for which a controller has recently seen one node down.

use std::time::Duration;

use jiff::Timestamp;

use super::limits::later;

#[derive(Debug, Default)]
pub(super) struct Downtime {
    /// Oldest first.
    spells: Vec<Spell>,
    /// This includes the spells that are forgotten.
    total: Duration,
}

/// A time without a heartbeat.
#[derive(Debug)]
struct Spell {
    expired: Timestamp,
    length: Duration,
    last_seen: Timestamp,
}

impl Downtime {
    /// Counts a reading that shows the node down. It stands for the `gap` since the one before.
    pub(super) fn add(&mut self, expired: Timestamp, now: Timestamp, gap: Duration) {
        if !self.spells.is_empty() {
            self.total += gap;
        }

        let earlier = self.spells.pop_if(|spell| spell.expired == expired);
        let length = earlier.map_or(gap, |spell| spell.length + gap);
        self.spells.push(Spell { expired, length, last_seen: now });
    }

    /// Keeps only the last `period` of the spells.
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

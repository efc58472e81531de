//! Finds the changes of a newer operation that undoing an older one would revert. Callers must check this
//! before they undo any operation but the newest, because an [`Operation`](crate::execute::Operation) knows
//! only its own journal.

use std::collections::BTreeSet;
use std::fmt;

use crate::fact::Fact;
use crate::journal::{Act, ActResult, End, Ledger, Record, SavedSetting, StopReason};
use crate::observation::Observation;
use crate::policy::{TIME_UNTIL_DEAD, TS_REBALANCE};
use crate::topology::{HostName, NodeId};

/// Something that an operation has changed, or may have.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum Changed {
    /// A host: its certificates, or a node that was started there.
    Host(HostName),
    /// A node that was marked or sent a stop command.
    Node(NodeId),
    /// A cluster setting, by name.
    Setting(String),
}

impl fmt::Display for Changed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Host(host) => write!(f, "host {host}"),
            Self::Node(node) => write!(f, "node {}", node.0),
            Self::Setting(name) => write!(f, "the setting {name}"),
        }
    }
}

impl Ledger {
    /// Returns what both this operation and a newer one have changed. Undoing this one would revert the newer
    /// one's work there. Empty if the newer one was itself undone.
    ///
    /// ```
    /// # use kwdb_scale_core::execute::Ledger;
    /// /// Returns `true` if the operation at `index` may be undone. `ledgers` is sorted oldest first.
    /// fn may_be_undone(ledgers: &[Ledger], index: usize) -> bool {
    ///     let (older, newer) = ledgers.split_at(index + 1);
    ///     older.last().is_some_and(|of| newer.iter().all(|n| of.undo_overlap(n).is_empty()))
    /// }
    /// ```
    pub fn undo_overlap(&self, newer: &Ledger) -> BTreeSet<Changed> {
        // An operation that has yielded to another has undone its changes too.
        let yielded = matches!(&newer.ended, Some(End::Stopped(s)) if s.reason == StopReason::Yielded);
        if yielded || matches!(newer.ended, Some(End::Undone(_))) {
            return BTreeSet::new();
        }

        // An undo does not touch hosts that have joined. Once the newer operation is done, a host counts only
        // if the undo may remove certificates or an installation from it.
        let hosts = self.touched_hosts().filter(|host| !self.joined.contains_key(*host));
        let hosts = hosts.filter(|host| self.has_files_on(host) || !newer.is_done());
        let hosts = hosts.filter(|host| newer.touched_hosts().any(|other| other == *host));

        // Nor does an undo touch nodes that the newer operation has stopped, or removed as gone.
        let removed = &newer.ended_there | &newer.removed_gone();
        let nodes = self.marked.intersection(&newer.marked).filter(|node| !removed.contains(node));
        let settings = self.restorable().into_keys().filter(|name| newer.keeps_setting(name));

        hosts
            .cloned()
            .map(Changed::Host)
            .chain(nodes.copied().map(Changed::Node))
            .chain(settings.map(Changed::Setting))
            .collect()
    }

    /// Returns the settings that the undo of an older operation must leave alone. If this one is done, those
    /// are the ones that it has changed for good. If it is unfinished, that is
    /// `server.time_until_store_dead`, while it has that lowered for a repair. In any state, it includes
    /// time-series balancing while that is [held](Self::held_balancing).
    pub fn lasting_settings(&self) -> impl Iterator<Item = &String> {
        self.saved.keys().filter(|name| match &self.ended {
            _ if *name == TS_REBALANCE && self.held_balancing().is_some() => true,
            Some(End::Done(_)) => self.keeps_setting(name),
            Some(End::Undone(_)) => false,
            Some(End::Stopped(_)) | None => *name == TIME_UNTIL_DEAD && !self.restored.contains(*name),
        })
    }

    /// Returns the record of `server.time_until_store_dead` if this repair has lowered it, and it is still
    /// low.
    pub fn lowered_dead_time(&self, observation: &Observation) -> Option<SavedSetting> {
        self.unrestored(TIME_UNTIL_DEAD, observation)
    }

    /// Returns the records with which this operation takes a setting over from an older one, with its first value.
    /// Returns none if the setting no longer has the older one's value.
    pub(in crate::execute) fn inherit(
        &self,
        name: &str,
        older: &Ledger,
        observation: &Observation,
    ) -> Vec<Record> {
        let Some(SavedSetting { old, ours }) = older.unrestored(name, observation) else { return Vec::new() };
        if self.restorable().contains_key(name) {
            return Vec::new();
        }
        let name = name.to_owned();

        let mut records = Vec::new();
        if let Some(stored) = older.stored.get(&name) {
            records.push(Record::SettingFound { name: name.clone(), stored: stored.clone() });
        }
        let result = ActResult::Done(format!("{name} is taken over from plan {}", older.plan.id));
        records.push(Record::Intent { step: self.cursor, act: Act::SetSetting { name, value: ours, old } });
        records.push(Record::Outcome { step: self.cursor, result });
        records
    }

    fn unrestored(&self, name: &str, observation: &Observation) -> Option<SavedSetting> {
        let saved = self.restorable().remove(name)?;
        (observation.setting(name) == Fact::Known(Some(&saved.ours))).then_some(saved)
    }

    /// Returns `true` if this operation has changed the setting, and may still rely on its value. A finished
    /// operation has restored the values that it found, unless they were to stay.
    fn keeps_setting(&self, name: &str) -> bool {
        self.saved.contains_key(name) && !(self.is_done() && self.temporary_settings().contains_key(name))
    }

    fn touched_hosts(&self) -> impl Iterator<Item = &HostName> {
        self.certified.keys().chain(self.installed.keys()).chain(&self.started).chain(self.joined.keys())
    }

    /// Returns `true` if an undo may remove certificates or an installation from this host.
    fn has_files_on(&self, host: &HostName) -> bool {
        self.certified.contains_key(host) || self.installed.contains_key(host)
    }

    fn is_done(&self) -> bool {
        matches!(self.ended, Some(End::Done(_)))
    }
}

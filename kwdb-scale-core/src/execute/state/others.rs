//! What a run takes over from other operations, and what it leaves to them.

use std::collections::BTreeSet;

use crate::journal::{Ledger, Record};
use crate::observation::Observation;

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct OtherOperations {
    /// The operations to undo once this repair passes its preflight. The preflight assumes that they are
    /// already undone.
    displaced: Vec<Ledger>,
    /// The records of what this repair takes over from them. They precede the first step.
    inheritance: Vec<Record>,
    /// The settings that an undo leaves alone, because newer operations have changed them for good.
    ceded: BTreeSet<String>,
}

impl OtherOperations {
    pub(in crate::execute) fn displace(&mut self, others: Vec<Ledger>) {
        self.displaced = others;
    }

    pub(in crate::execute) fn displaced(&self) -> &[Ledger] {
        &self.displaced
    }

    /// Prepares the records with which `repair` takes `server.time_until_store_dead` over from a displaced
    /// repair.
    pub(in crate::execute) fn bequeath_to(&mut self, repair: &Ledger, observation: &Observation) {
        let records = self.displaced.iter().find_map(|older| repair.inherit_dead_time(older, observation));
        self.inheritance = records.unwrap_or_default();
    }

    pub(in crate::execute) fn take_inheritance(&mut self) -> Vec<Record> {
        std::mem::take(&mut self.inheritance)
    }

    pub(in crate::execute) fn cede_settings(&mut self, names: Vec<String>) {
        self.ceded.extend(names);
    }

    pub(in crate::execute) fn is_setting_ceded(&self, name: &str) -> bool {
        self.ceded.contains(name)
    }
}

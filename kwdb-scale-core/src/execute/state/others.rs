//! What a run takes over from other operations, and what it leaves to them.

use std::collections::BTreeSet;

use crate::comparison::Crash;
use crate::journal::{Ledger, Record};
use crate::observation::Observation;
use crate::policy::{TIME_UNTIL_DEAD, TS_REBALANCE};
use crate::request::Redistribution;

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct OtherOperations {
    /// The operations to undo once this repair passes its preflight. The preflight assumes that they are
    /// already undone.
    displaced: Vec<Ledger>,
    /// The records of the settings that this operation takes over from others. They precede its next step.
    inheritance: Vec<Record>,
    /// The settings that an undo leaves alone, because newer operations have changed them for good.
    ceded: BTreeSet<String>,
    /// The members that a count of another operation has crashed.
    crashes: Vec<Crash>,
}

impl OtherOperations {
    pub(in crate::execute) fn displace(&mut self, others: Vec<Ledger>) {
        self.displaced = others;
    }

    pub(in crate::execute) fn displaced(&self) -> &[Ledger] {
        &self.displaced
    }

    /// Prepares the records with which `heir` takes settings over from the displaced operations, and from the
    /// `holder` of time-series balancing. `will_hold` says that it would switch balancing off itself.
    pub(in crate::execute) fn bequeath_to(
        &mut self,
        heir: &Ledger,
        holder: Option<&Ledger>,
        will_hold: bool,
        observation: &Observation,
    ) {
        let inherit =
            |name, older| Some(heir.inherit(name, older, observation)).filter(|records| !records.is_empty());

        // If a displaced repair restored this setting, members would be unaware of the dead stores again.
        if heir.plan.lowers_dead_time() {
            let records = self.displaced.iter().find_map(|older| inherit(TIME_UNTIL_DEAD, older));
            self.inheritance.extend(records.into_iter().flatten());
        }

        let mut older = Vec::from_iter(holder);
        if will_hold {
            older.extend(&self.displaced);
        }

        // A request to switch balancing off for good ends the hold.
        if heir.plan.request.options.redistribution != Redistribution::Off
            && let Some(records) = older.into_iter().find_map(|older| inherit(TS_REBALANCE, older))
        {
            self.inheritance.push(Record::BalancingHeld);
            self.inheritance.extend(records);
        }
    }

    pub(in crate::execute) fn note_crashes(&mut self, crashes: Vec<Crash>) {
        self.crashes = crashes;
    }

    pub(in crate::execute) fn crashes(&self) -> &[Crash] {
        &self.crashes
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

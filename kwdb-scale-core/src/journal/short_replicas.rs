//! The warnings about short replicas that a journal keeps.

use std::collections::BTreeSet;

use super::{Ledger, Record};
use crate::comparison::{CHECK, ShortReplica, describe_loss};
use crate::plan::Step;
use crate::request::{Redistribution, SHORT_REPLICAS_RISK};
use crate::topology::{NodeId, format_node_ids};
use crate::warning::{Warning, WarningKind};

impl Ledger {
    /// Returns the journal records for `short` replicas: a warning for each of their nodes.
    pub(crate) fn short_replica_records(&self, short: &[ShortReplica]) -> Vec<Record> {
        let is_cure = self.is_cure_of(short);

        let mut records = Vec::new();
        for node in BTreeSet::from_iter(short.iter().map(|replica| replica.node)) {
            let mut replicas = short.to_vec();
            replicas.retain(|replica| replica.node == node);

            let loss = format!("a comparison has found that {}", describe_loss(&replicas));
            let warning =
                if is_cure { warning_during_cure(&loss) } else { self.short_replica_warning(&loss) };
            records.push(Record::RowsShort { warning: warning.with_node(node) });
        }
        records
    }

    /// Returns the record for copies that have arrived `short`, and that the operation tries to cure.
    pub(crate) fn short_copies_record(&self, short: &[ShortReplica]) -> Record {
        let text = format!(
            "copies have arrived short, and are not proven to be cured: {}; kwscale rewrite-rows compares them again",
            describe_loss(short)
        );
        Record::CopiesShort { warning: Warning::new(WarningKind::ShortReplica, text) }
    }

    /// Returns `true` if the only node with such replicas is the one that leaves. They are then replaced by
    /// complete copies, unless a new node can copy them first.
    pub(crate) fn is_cure_of<'a>(&self, short: impl IntoIterator<Item = &'a ShortReplica>) -> bool {
        let leaving = match self.plan.steps.get(self.cursor) {
            Some(Step::AwaitEmpty { nodes }) => nodes,
            _ if self.are_joins_safe() => &self.plan.change.remove,
            _ => return false,
        };
        short.into_iter().all(|replica| *leaving == [replica.node])
    }

    pub(super) fn note_short_replica(&mut self, warning: &Warning) {
        self.short_replicas.retain(|earlier| earlier.node != warning.node);
        self.short_replicas.push(warning.clone());
        self.short_copies = None;
        self.hold_balancing();
    }

    pub(crate) fn short_replica_warnings(&self) -> Vec<Warning> {
        let mut warnings = self.warnings_of_lost_rows();
        warnings.extend(self.short_copies.clone());
        warnings
    }

    /// Returns a warning for each node whose replicas were found to lack rows. If the journal has none,
    /// returns that of the plan, if any.
    ///
    /// No later comparison clears one: the counts also agree once every replica is a copy of the short one.
    fn warnings_of_lost_rows(&self) -> Vec<Warning> {
        if self.short_replicas.is_empty() {
            return Vec::from_iter(self.planned_short_replica_warning());
        }

        let mut emptied: BTreeSet<NodeId> = BTreeSet::new();
        for step in self.plan.steps.iter().take(self.cursor) {
            if let Step::AwaitEmpty { nodes } = step {
                emptied.extend(nodes);
            }
        }

        // Emptying the node ends its warning, unless its replicas may have been copied: by another short node
        // while both left, or by a new node.
        let mut warnings = self.short_replicas.clone();
        if warnings.len() == 1 && self.are_joins_safe() {
            warnings.retain(|warning| warning.node.is_none_or(|node| !emptied.contains(&node)));
        }
        warnings
    }

    /// Returns `true` if the new nodes are not expected to copy a short replica before its node is marked.
    /// That holds if no node joins, if the rebalancing of time-series ranges is off, or if the plan is the
    /// cure.
    fn are_joins_safe(&self) -> bool {
        let plan = &self.plan;
        plan.change.add.is_empty()
            || plan.request.options.redistribution != Redistribution::Leave
            || self.is_planned_cure()
    }

    /// Returns `true` if the plan has passed beside short replicas, without being told to ignore them.
    fn is_planned_cure(&self) -> bool {
        !self.ignores_short_replicas() && self.plan.findings.iter().any(|finding| finding.check == CHECK)
    }

    pub(crate) fn ignores_short_replicas(&self) -> bool {
        self.accepted.contains(SHORT_REPLICAS_RISK)
            && self.plan.request.operation.has_risk(SHORT_REPLICAS_RISK)
    }

    /// Returns the finding of a plan that goes ahead although it cures nothing.
    fn planned_short_replica_warning(&self) -> Option<Warning> {
        let goes_ahead = self.plan.request.operation.is_repair() || self.ignores_short_replicas();
        let finding = self.plan.findings.iter().find(|finding| goes_ahead && finding.check == CHECK)?;
        Some(self.short_replica_warning(&format!("the plan has found that {}", finding.message)))
    }

    /// Returns the warning that new copies may lack rows too. `loss` says which rows a node lacks.
    fn short_replica_warning(&self, loss: &str) -> Warning {
        let mut text = format!(
            "{loss}; unless they were rewritten since, copies of its replicas lack them too: status --rows has the cure"
        );

        let gone = self.plan.gone();
        if !gone.is_empty() {
            text.push_str(&format!("; {} may have the best copy, so keep its disks", format_node_ids(&gone)));
        }
        Warning::new(WarningKind::ShortReplica, text)
    }
}

/// Returns the warning for a node that lacks rows, and that this operation removes. `loss` says which rows.
fn warning_during_cure(loss: &str) -> Warning {
    let text = format!(
        "{loss}; its removal cures that, so finish it: after an undo, KWDB can copy its replicas over good ones"
    );
    Warning::new(WarningKind::ShortReplica, text)
}

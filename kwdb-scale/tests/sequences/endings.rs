//! Invariant 18: what an ending and the journal say is true of the model.

use kwdb_scale::core::execute::Stopped;
use kwdb_scale::core::plan::Step;
use kwdb_scale::{NodeClass, NodeId, Outlook, StopReason};

use crate::nodes::is_marked;
use crate::probe::{OperationId, Probe, Tracked};

impl Probe {
    pub(crate) fn check_stop(&self, id: &OperationId, operation: &Tracked, stopped: &Stopped) {
        let mentions = |words: &str| stopped.evidence.iter().any(|line| line.contains(words));

        let marked = self.still_marked_by(id);
        for node in &marked {
            let is_listed = operation.ledger.left_marked().contains(node);
            if !is_listed || mentions(&format!("({node}) was recommissioned")) {
                self.fail(format!("18: {node} is still marked, which the ending denies"));
            }
        }

        let changed = self.record().settings.left_changed_by(id);
        if let Some(name) = changed.into_iter().find(|name| !mentions(name)) {
            self.fail(format!("18: {name} is still changed, which the ending omits"));
        }

        // The sequences never ask twice for a stop.
        let is_voluntary =
            matches!(stopped.reason, StopReason::Cancelled | StopReason::Shutdown | StopReason::Suspended);
        if self.needs_guard(operation, &marked) && (is_voluntary || !mentions("kwscale recommission")) {
            self.fail(format!("18: {marked:?} has quietly lost its guard"));
        }
    }

    /// Checks an ending that no journal has, because the journal has failed.
    pub(crate) fn check_unrecorded_stop(&self, journal: &str, stopped: &Stopped) {
        let Some((id, operation)) = self.record().last_writer() else { return };

        // A run can fail before its first record.
        if id.journal == journal {
            self.check_stop(&id, &operation, stopped);
        }
    }

    /// Checks the nodes that an ending or a status lists as marked.
    pub(crate) fn check_outlook(&self, journal: &str, outlook: &Outlook) {
        let Some((id, operation)) = self.record().last_writer() else { return };
        let has_ended = match &operation.ledger.ended {
            Some(kwdb_scale::End::Stopped(stopped)) => stopped.reason.is_final(),
            end => end.is_some(),
        };
        if id.journal != journal || has_ended {
            return;
        }

        let marked = self.still_marked_by(&id);
        for node in self.nodes().iter().filter(|node| node.is_leaving() && marked.contains(&node.id)) {
            let is_final = operation.ledger.stopped.contains(&node.id)
                || operation.ledger.plan.gone().contains(&node.id);
            let at_start = operation.ledger.plan.fingerprint.nodes.get(&node.id);
            let is_ours = at_start.is_some_and(|node| node.class != NodeClass::Leaving);
            if is_ours && !is_final && !node.is_cut_off && !outlook.marked.contains(&node.id) {
                self.fail(format!("18: {} is still marked, which the outlook omits", node.id));
            }
        }
    }

    fn still_marked_by(&self, id: &OperationId) -> Vec<NodeId> {
        let marks = self.record().marked_by.clone();
        let ours = marks.into_iter().filter(|(_, by)| by == id).map(|(node, _)| node);
        ours.filter(|node| is_marked(&self.world, *node)).collect()
    }

    fn needs_guard(&self, operation: &Tracked, marked: &[NodeId]) -> bool {
        let Some(Step::Mark { nodes: leaving } | Step::AwaitEmpty { nodes: leaving }) = operation.step()
        else {
            return false;
        };
        let nodes = self.nodes();
        let Some(gateway) = nodes.iter().find(|node| node.is_member()) else { return false };

        // The guard does not answer for the marks of others.
        let is_planned =
            operation.ledger.plan.findings.iter().any(|finding| finding.check == "factor-shrinks");
        let mut live = nodes.iter().filter(|node| node.is_leaving() && !node.is_cut_off);
        is_planned
            && live.any(|node| leaving.contains(&node.id) && marked.contains(&node.id))
            && self.has_shrinking_range(gateway, &nodes)
    }
}

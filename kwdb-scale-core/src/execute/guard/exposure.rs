//! Tells from a journal alone which marks may need the guard.

use crate::journal::Ledger;
use crate::plan::{Plan, Step};
use crate::topology::NodeId;

impl Plan {
    /// Returns `true` if the checks have found that ranges will need fewer replicas.
    pub fn drops_replicas(&self) -> bool {
        self.findings.iter().any(|finding| finding.check == "factor-shrinks")
    }
}

impl Ledger {
    /// Returns the leaving nodes of the current step that may have our mark, and are not yet proven empty.
    pub fn guarded_marks(&self) -> Vec<NodeId> {
        let Some(Step::Mark { nodes } | Step::AwaitEmpty { nodes }) = self.plan.steps.get(self.cursor) else {
            return Vec::new();
        };
        let marked = &self.revocable_marks() - &self.cleared_marks;
        nodes.iter().copied().filter(|node| marked.contains(node)).collect()
    }
}

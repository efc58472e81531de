//! Decides whether the stop of a live node waits for its liveness to expire.

use super::{Plan, Step};
use crate::assess::MAY_RESTART_CHECKS;
use crate::topology::NodeId;

impl Plan {
    /// Returns `true` if the step at `index` may call `node` removed before its liveness has expired. Its host must
    /// be able to show the exit, and nothing unknown may own its process.
    pub(crate) fn may_skip_expiry(&self, index: usize, node: NodeId) -> bool {
        let has_host = self.leaving(node).is_some_and(|leaving| leaving.host.is_some());
        let may_be_restarted =
            self.findings.iter().any(|finding| MAY_RESTART_CHECKS.contains(&finding.check.as_str()));

        // A mark, a join and the clearing of data each need the node to be removed in every member's eyes.
        let only_ends_follow = self.steps.iter().skip(index).all(|step| {
            matches!(
                step,
                Step::Drain { .. }
                    | Step::Stop { .. }
                    | Step::Hook { .. }
                    | Step::RestoreSetting { .. }
                    | Step::Verify { .. }
            )
        });
        has_host && !may_be_restarted && only_ends_follow
    }
}

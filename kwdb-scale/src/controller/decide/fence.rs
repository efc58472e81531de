//! Decides whether a planned repair allows a fence.

use kwdb_scale_core::assess::{Finding, Severity};
use kwdb_scale_core::comparison;
use kwdb_scale_core::topology::NodeId;

use super::Situation;
use crate::controller::Objection;
use crate::controller::limits::DAY;
use crate::controller::memory::only_death;

/// The warnings that keep the machine of a running node on.
const RISKS: [&str; 8] = [
    "locality-majority",
    "locality-kept",
    "locality-restored",
    "locality-machine",
    "locality-tiers",
    "gone-last-copy",
    comparison::CHECK,
    comparison::UNSETTLED_CHECK,
];

/// The earlier fences, as they concern the node that is lost now.
#[derive(Default)]
pub(in crate::controller) struct Fences {
    /// Its own machine was fenced, and it has not been live since.
    pub(in crate::controller) include_own: bool,
    /// Another node whose machine was fenced in the last seven days.
    other: Option<NodeId>,
}

impl Fences {
    /// Returns the reason against a fence for a plan with these findings. `may_run` says that the node's host
    /// shows its process, or that another machine has answered.
    pub(in crate::controller) fn objection(&self, findings: &[Finding], may_run: bool) -> Option<Objection> {
        let warning_of = |checks: &[&str]| {
            let mut warnings = findings.iter().filter(|finding| finding.severity == Severity::Warn);
            warnings.find(|finding| checks.contains(&finding.check.as_str())).cloned().map(Box::new)
        };

        if let Some(warning) = warning_of(&["gone-needed"]) {
            return Some(Objection::Needed(warning));
        }
        if !may_run {
            return None;
        }

        // The machine may be healthy: its zone may be cut off, or an overload may wander from node to node.
        warning_of(&RISKS).map(Objection::Risky).or_else(|| self.other.map(Objection::RecentFence))
    }
}

impl Situation<'_> {
    /// Returns whether the one node that is down has been fenced already, and which other node was fenced in
    /// the last seven days. Both are unset without such a node.
    pub(super) fn earlier_fences(&self) -> Fences {
        let Some(death) = only_death(self.observation) else { return Fences::default() };

        let other = self.fenced_within(7 * DAY).into_iter().find(|node| *node != death.node);
        Fences { include_own: self.is_fenced(death), other }
    }
}

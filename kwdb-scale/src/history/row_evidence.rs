//! Reads from the journals whether the remaining replicas were compared when a node was removed.

use kwdb_scale_core::comparison::EXTENT_CHECK;
use kwdb_scale_core::details::Details;
use kwdb_scale_core::execute::Ledger;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::observation::{Node, Observation};
use kwdb_scale_core::topology::NodeClass;
use kwdb_scale_core::warning::WarningKind;

use super::{History, Past, Why};

/// The variants go from good to bad, and the worst repair of a node decides.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Evidence {
    /// The node was not removed by a repair.
    None,
    AllAgreed,
    Uncounted,
    Sampled,
    SampledAndRunning,
    Short,
}

impl Evidence {
    fn of(repair: &Past) -> Self {
        let ledger @ Ledger { plan, held, .. } = repair.ledger();
        let has_counted = plan.findings.iter().any(|finding| finding.check == EXTENT_CHECK);
        // If KWDB has replaced the replicas before the repair, that has counted nothing, but nobody has ruled a count out.
        let had_nothing_to_copy =
            plan.change.add.is_empty() && !held.is_empty() && held.values().all(|count| *count == 0);

        if repair.warnings().iter().any(|warning| warning.kind == WarningKind::ShortReplica) {
            Self::Short
        } else if ledger.are_all_rows_equal() {
            Self::AllAgreed
        } else if !has_counted && !had_nothing_to_copy && !ledger.is_data_safe() {
            Self::Uncounted
        } else if has_counted && !plan.has_only_sampled_rows() {
            Self::AllAgreed
        } else if repair.why() == Some(Why::Running) {
            Self::SampledAndRunning
        } else {
            Self::Sampled
        }
    }

    pub(crate) fn about(node: &Node, history: &History) -> Self {
        let repairs = history.operations().filter(|past| past.ledger().plan.gone().contains(&node.id));
        if let Some(worst) = repairs.map(Self::of).max() {
            return worst;
        }

        // A node that has died may have been removed by hand, or with journals that are elsewhere or damaged.
        let has_left_alive = node.draining == Fact::Known(true)
            || history.operations().any(|past| past.ledger().marked.contains(&node.id));
        if has_left_alive { Self::None } else { Self::Uncounted }
    }
}

/// Tells the checks of a plan which old stores it must not delete.
pub(crate) fn add_fuller_copies(details: &mut Details, observation: &Observation, history: &History) {
    for node in observation.of_class(NodeClass::Removed) {
        match Evidence::about(node, history) {
            Evidence::None | Evidence::AllAgreed => {}
            Evidence::Short => drop(details.fuller_copies.insert(node.id)),
            _ => drop(details.uncompared.insert(node.id)),
        }
    }
}

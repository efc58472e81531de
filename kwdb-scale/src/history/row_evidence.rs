//! Reads from the journals whether the disks of a removed node may have rows that the cluster lacks.

use kwdb_scale_core::assess::FALSE_NULLS_CHECK;
use kwdb_scale_core::assess::details::Details;
use kwdb_scale_core::comparison::EXTENT_CHECK;
use kwdb_scale_core::execute::Ledger;
use kwdb_scale_core::observation::{Node, Observation};
use kwdb_scale_core::topology::NodeClass;

use super::{History, Past, State};

/// The variants go from good to bad, and the worst removal of a node decides.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Evidence {
    /// The node was stopped empty, or its repair has found all replicas equal.
    Vouched,
    /// A person has told its repair to count nothing.
    CountSkipped,
    Uncompared,
    RepairRuns,
    /// The copies that replaced its replicas may have zeros in place of NULLs.
    Falsified,
    Short,
}

impl Evidence {
    pub(crate) fn about(node: &Node, history: &History) -> Self {
        let may_have_falsified = |past: &Past| {
            let Ledger { plan, marked, .. } = past.ledger();
            marked.contains(&node.id)
                && plan.findings.iter().any(|finding| finding.check == FALSE_NULLS_CHECK)
        };
        let by_counts = Self::by_counts(node, history);
        if history.operations().any(may_have_falsified) { by_counts.max(Self::Falsified) } else { by_counts }
    }

    fn by_counts(node: &Node, history: &History) -> Self {
        let repairs = history.operations().filter(|past| past.ledger().plan.gone().contains(&node.id));
        if let Some(worst) = repairs.map(Self::of_repair).max() {
            return worst;
        }

        // The node may also have been removed by hand, or with journals that are elsewhere or damaged.
        let last_removal = history.operations().find(|past| past.ledger().marked.contains(&node.id));
        last_removal.map_or(Self::Uncompared, |removal| Self::of_removal(node, removal))
    }

    fn of_removal(node: &Node, removal: &Past) -> Self {
        let Ledger { emptied_alive, stopped, .. } = removal.ledger();
        let Some(started_at) = emptied_alive.get(&node.id) else {
            return if has_found_short_replicas(removal) { Self::Short } else { Self::Uncompared };
        };

        // Otherwise someone may have recommissioned it since.
        let has_never_run_again = stopped.contains(&node.id) && node.started_at.known() == Some(started_at);
        if has_never_run_again { Self::Vouched } else { Self::Uncompared }
    }

    fn of_repair(repair: &Past) -> Self {
        let ledger @ Ledger { plan, held, .. } = repair.ledger();
        let has_counted = plan.findings.iter().any(|finding| finding.check == EXTENT_CHECK);
        // Earlier releases did not journal a skipped count. They counted nothing either if KWDB had already replaced the replicas.
        let had_nothing_to_copy =
            plan.change.add.is_empty() && !held.is_empty() && held.values().all(|count| *count == 0);
        let seems_skipped = !has_counted && !had_nothing_to_copy && !ledger.is_data_safe();

        if has_found_short_replicas(repair) {
            Self::Short
        } else if ledger.are_all_rows_equal() || (has_counted && !plan.has_only_sampled_rows()) {
            Self::Vouched
        } else if ledger.skips_counts() || seems_skipped {
            Self::CountSkipped
        } else if repair.state() == State::Running {
            Self::RepairRuns
        } else {
            Self::Uncompared
        }
    }
}

fn has_found_short_replicas(past: &Past) -> bool {
    !past.short_replicas().is_empty()
}

/// Tells the checks of a plan which old stores it must not delete.
pub(crate) fn add_fuller_copies(details: &mut Details, observation: &Observation, history: &History) {
    for node in observation.of_class(NodeClass::Removed) {
        match Evidence::about(node, history) {
            Evidence::Vouched => {}
            Evidence::Short | Evidence::Falsified => drop(details.journals.fuller_copies.insert(node.id)),
            _ => drop(details.journals.uncompared.insert(node.id)),
        }
    }
}

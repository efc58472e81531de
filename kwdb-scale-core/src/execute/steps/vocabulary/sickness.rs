//! Describes sick nodes in the words of their [`Diagnosis`].

use super::names::name;
use super::verdict::Ctx;
use crate::observation::diagnosis::{Adviser, Clue, Diagnosis, diagnose, group};
use crate::policy::WAL_LEVEL;
use crate::ports::ProcessState;
use crate::topology::NodeId;
use crate::warning::{Warning, WarningKind};

/// Says in one line what is wrong with nodes that a poll has found not to be live.
pub(in crate::execute) fn describe(ctx: &Ctx<'_>, nodes: &[NodeId]) -> String {
    let groups = by_diagnosis(ctx, nodes).into_iter();
    Vec::from_iter(groups.map(|(diagnosis, names)| diagnosis.describe(&names))).join("; ")
}

/// Like [`describe`], with the cures.
pub(in crate::execute) fn advise(ctx: &Ctx<'_>, nodes: &[NodeId]) -> String {
    let groups = by_diagnosis(ctx, nodes).into_iter();
    let advice = groups.map(|(diagnosis, names)| adviser(ctx).advise(diagnosis, &names));
    Vec::from_iter(advice).join("; ")
}

pub(in crate::execute) fn adviser(ctx: &Ctx<'_>) -> Adviser {
    Adviser::new(Some(&ctx.state.ledger.plan.start_mode), ctx.state.comparisons.has_series())
        .with_wal_level(ctx.obs.setting(WAL_LEVEL).known().copied().flatten())
}

/// Returns what a person must do before a resume, if any of these nodes are down.
pub(in crate::execute) fn advice_before_resume(ctx: &Ctx<'_>, nodes: &[NodeId]) -> Option<String> {
    (!nodes.is_empty()).then(|| format!("{}; then resume", advise(ctx, nodes)))
}

pub(in crate::execute) fn warn(ctx: &mut Ctx<'_>, node: NodeId) {
    ctx.warn(Warning::new(WarningKind::NodeDown, advise(ctx, &[node])).with_node(node));
}

/// Returns the diagnosis of a node that a poll has found not to be live.
pub(in crate::execute) fn diagnosis_of(ctx: &Ctx<'_>, node: NodeId) -> Diagnosis {
    if ctx.state.witnesses.roll_call().count_witnesses() == 0 {
        return Diagnosis::NoMajority;
    }

    let clue = match ctx.looked.processes.get(&node) {
        Some(ProcessState::Running) => Some(Clue::ProcessRuns),
        Some(ProcessState::Stopped) => Some(Clue::ProcessEnded),
        Some(ProcessState::Unknown) | None => None,
    };
    // The observation is that of one witness, and another may have missed the node first.
    let fallback = if ctx.state.roster.is_removed(node) { Diagnosis::Unknown } else { Diagnosis::Missed };
    diagnose(ctx.obs, node, clue).unwrap_or(fallback)
}

fn by_diagnosis(ctx: &Ctx<'_>, nodes: &[NodeId]) -> Vec<(Diagnosis, Vec<String>)> {
    group(nodes.iter().map(|node| (diagnosis_of(ctx, *node), name(&ctx.state.ledger, *node))))
}

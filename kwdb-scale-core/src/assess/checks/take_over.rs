//! Checks for a scale-in that takes over nodes that are already marked as decommissioning (`--take-over`).

use super::sickness::diagnosis_of;
use super::subjects::name;
use super::{Check, InRepair, Input, Problem, Severities, gone};
use crate::assess::{Context, Remedy, Retry, Severity};
use crate::fact::Fact;
use crate::observation::gone::is_down;
use crate::policy::is_default;
use crate::topology::{NodeClass, format_node_ids};

pub(super) const TAKE_OVER: Check = Check {
    name: "take-over",
    what: "with `--take-over`: the nodes are marked and up, and so is every member",
    source: "while a member is down, KWDB drops live replicas (allocator.go)",
    severities: Severities { scale_in: Some(Severity::Refuse), ..Severities::NONE },
    repair: InRepair::Skipped,
    inputs: &[Input::Cluster, Input::Hosts],
    run: check_possible,
    ..Check::DEFAULT
};

fn check_possible(cx: &Context<'_>) -> Vec<Problem> {
    if !cx.request.takes_over() {
        return Vec::new();
    }

    let mut found = Vec::from_iter(members_down_problem(cx));
    for node in &cx.leaving {
        if node.class == NodeClass::Member {
            found.push(
                Problem::new(format!("{} is not marked, so there is nothing to take over", name(node)))
                    .cure("remove it with an ordinary scale-in"),
            );
        } else if cx.adopts(node) && is_down(cx.obs, node) {
            found.push(
                Problem::new(format!(
                    "{} is marked and down, and only a live node can be taken over",
                    name(node)
                ))
                .cure(format!(
                    "{}; if it will not come back, remove it with --gone",
                    diagnosis_of(cx, node).cure()
                ))
                .remedies(gone::remedies(cx))
                .retry(Retry::WhenFactChanges(format!("liveness of {}", node.id))),
            );
        }
    }
    found
}

fn members_down_problem(cx: &Context<'_>) -> Option<Problem> {
    let live = cx.adopted_and_up();
    let members =
        cx.obs.nodes.values().filter(|node| matches!(node.class, NodeClass::Member | NodeClass::Dead));
    let down =
        Vec::from_iter(members.filter(|node| node.is_healthy() == Fact::Known(false)).map(|node| node.id));
    if down.is_empty() || live.is_empty() {
        return None;
    }

    let are = if down.len() == 1 { "is" } else { "are" };
    let message = format!(
        "recommission {} first: {} {are} down, and the mark can make KWDB drop live replicas",
        format_node_ids(&live),
        format_node_ids(&down)
    );
    let cure = "recommission now, and plan an ordinary scale-in when all members are up";
    let retry = Retry::WhenFactChanges(format!("liveness of {}", format_node_ids(&down)));
    Some(Problem::new(message).cure(cure).remedies([Remedy::Recommission(live)]).retry(retry))
}

/// Takes a `cure` that adds nodes, and for a take-over prefixes it with a recommission, because no node may
/// join while another one is leaving.
pub(super) fn recommission_first(cx: &Context<'_>, cure: &str) -> String {
    match cx.adopted_and_up().as_slice() {
        [] => cure.to_owned(),
        marked => format!("recommission {}; to remove nodes afterwards, {cure}", format_node_ids(marked)),
    }
}

pub(super) const TAKE_OVER_SETTINGS: Check = Check {
    name: "take-over-settings",
    what: "with `--take-over`: the settings have their defaults",
    source: "the journal that would restore them may be lost",
    severities: Severities { scale_in: Some(Severity::Warn), ..Severities::NONE },
    run: warn_changed_settings,
    ..Check::DEFAULT
};

fn warn_changed_settings(cx: &Context<'_>) -> Vec<Problem> {
    if !cx.request.takes_over() {
        return Vec::new();
    }
    let Fact::Known(settings) = &cx.obs.settings else { return Vec::new() };

    let version = cx.obs.version().known().copied();
    let changed = settings.iter().filter(|(name, value)| !is_default(name, value, version));
    let changed = Vec::from_iter(changed.map(|(name, value)| format!("{name} = {value}")));
    if changed.is_empty() {
        return Vec::new();
    }

    vec![
        Problem::new(format!(
            "an earlier operation may have changed these settings, which differ from their defaults: {}",
            changed.join(", ")
        ))
        .cure(
            "this operation does not restore them; run RESET CLUSTER SETTING for each that you did not set",
        ),
    ]
}

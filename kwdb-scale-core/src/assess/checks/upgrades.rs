//! Checks on the flag that KWDB's online upgrade sets on a node. It bars every mark and recommission.

use super::subjects::name;
use super::{Cause, Check, InRepair, Problem, Severities, Subject, When};
use crate::assess::{Context, Retry, Severity};
use crate::fact::Fact;
use crate::observation::Node;
use crate::observation::gone::{barring_marks, time_until_dead};
use crate::policy::TIME_UNTIL_DEAD;
use crate::topology::NodeClass;
use crate::topology::release::Feature;

pub(super) const NONE_UPGRADING: Check = Check {
    name: "none-upgrading",
    what: "no live node is being upgraded, and no node that [died during its \
           upgrade](../failures.md#a-machine-dies-during-an-upgrade) bars marks; a repair lifts that bar",
    source: "the server refuses to decommission then (server.go)",
    severities: Severities::for_changes(Severity::Refuse),
    repair: InRepair::Refuses(Cause::Failure),
    when: &[When::Plan, When::Start, When::Mark],
    subject: Some(Subject::Health),
    run: check_none_upgrading,
    ..Check::DEFAULT
};

/// Finds nodes that are being upgraded, or died during their upgrade. KWDB marks no node meanwhile.
fn check_none_upgrading(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::from_iter(cx.running_nodes().filter_map(upgrading_problem));

    // A node that died blocks marks for `server.time_until_store_dead`, which a repair lowers itself.
    if !cx.leaving.is_empty() && !cx.is_repair() {
        found.extend(find_removed_nodes_that_bar_marks(cx));
    }
    found
}

fn upgrading_problem(node: &Node) -> Option<Problem> {
    match &node.upgrading {
        Fact::Known(false) => None,
        Fact::Known(true) => Some(
            Problem::new(format!("{} is being upgraded", name(node)))
                .cure("finish the upgrade of that node first")
                .retry(Retry::WhenFactChanges(format!("upgrading of {}", node.id))),
        ),
        Fact::Unknown(why) => {
            Some(Problem::unknown(&format!("whether {} is being upgraded", name(node)), why).after_secs(10))
        }
    }
}

/// Finds removed nodes that died during their upgrade, and so keep KWDB from marking any other. Other checks
/// report such a node before it is removed.
fn find_removed_nodes_that_bar_marks(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for (id, until) in barring_marks(cx.obs) {
        if cx.obs.of_class(NodeClass::Removed).all(|node| node.id != id) {
            continue;
        }

        let until = until.map(|until| until.strftime("%Y-%m-%d %H:%M:%SZ"));
        let message =
            format!("the removed {id} died during its upgrade, so KWDB marks no node until {until}");
        let cure = format!(
            "wait, or shorten that: it ends {TIME_UNTIL_DEAD} after the death, and the upgrade has raised that \
             setting (RESET CLUSTER SETTING {TIME_UNTIL_DEAD};)"
        );
        found.push(
            Problem::new(message).cure(cure).retry(Retry::WhenFactChanges(format!("upgrading of {id}"))),
        );
    }
    found
}

pub(super) const GONE_UPGRADING: Check = Check {
    name: "gone-upgrading",
    what: "no dead node keeps the flag of an upgrade",
    source: "Decommission, Upgrade (server.go)",
    severities: Severities::for_removals(Severity::Warn),
    run: warn_flag_stays,
    ..Check::DEFAULT
};

/// Warns that a gone node which died during its upgrade keeps KWDB's flag `upgrading`, even after the repair.
fn warn_flag_stays(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for node in cx.leaving.iter().filter(|node| cx.states_gone(node) && node.upgrading == Fact::Known(true)) {
        let time = time_until_dead(cx.obs).map(|time| format!("{time:#}"));
        let message = format!(
            "{} died during its upgrade, and keeps that flag: KWDB marks no further node until {time} after \
             the death, and refuses online upgrades from now on",
            name(node)
        );
        let mut cure = format!(
            "after the repair, run RESET CLUSTER SETTING {TIME_UNTIL_DEAD}; to end what the upgrade has set, \
             and upgrade the other nodes by restarting them in turn"
        );
        let release = cx.obs.capabilities();
        if !release.has(Feature::RenumberedStores) {
            cure.push_str(&format!(
                ", but at most to {}: {} takes neither their stores nor their nodes",
                release.best_upgrade(),
                Feature::RenumberedStores.since()
            ));
        }
        found.push(Problem::new(message).cure(cure));
    }
    found
}

//! Checks on the flag that KWDB's online upgrade sets on a node. It bars every mark and recommission.

use super::Problem;
use super::subjects::name;
use crate::assess::{Context, Retry};
use crate::fact::Fact;
use crate::observation::Node;
use crate::observation::gone::{barring_marks, time_until_dead};
use crate::policy::TIME_UNTIL_DEAD;
use crate::topology::NodeClass;

/// Finds nodes that are being upgraded, or died during their upgrade. KWDB marks no node meanwhile.
pub(super) fn check_none_upgrading(cx: &Context<'_>) -> Vec<Problem> {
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

/// Warns that a gone node which died during its upgrade keeps KWDB's flag `upgrading`, even after the repair.
pub(super) fn warn_flag_stays(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for node in cx.leaving.iter().filter(|node| cx.states_gone(node) && node.upgrading == Fact::Known(true)) {
        let time = time_until_dead(cx.obs).map(|time| format!("{time:#}"));
        let message = format!(
            "{} died during its upgrade, and keeps that flag: KWDB marks no further node until {time} after \
             the death, and refuses online upgrades from now on",
            name(node)
        );
        let cure = format!(
            "after the repair, run RESET CLUSTER SETTING {TIME_UNTIL_DEAD}; to end what the upgrade has set, \
             and upgrade the other nodes by restarting them in turn"
        );
        found.push(Problem::new(message).cure(cure));
    }
    found
}

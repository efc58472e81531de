//! Tests the warning about a `control_host` whose node leaves before the last round.

use kwdb_scale_core::assess::Finding;
use kwdb_scale_core::fact::Fact;

use super::join_lists::{scene_with_two_new_hosts, two_rounds};
use crate::support::host;

fn warning_if_control_host_leaves_first(can_authenticate: bool) -> Option<Finding> {
    let mut scene = scene_with_two_new_hosts();
    scene.cluster.inventory.control = Some(host(1));
    scene.cluster.host_mut(1).can_authenticate = Fact::Known(can_authenticate);

    scene.finding(two_rounds(), "host-needed-later")
}

#[test]
fn control_host_must_stay_on_only_if_commands_run_there() {
    let warning = warning_if_control_host_leaves_first(true).unwrap();
    assert!(warning.message.contains("control_host"), "{warning}");

    assert_eq!(warning_if_control_host_leaves_first(false), None);
}

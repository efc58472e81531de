//! Tests the checks on a new host's limits of open files and memory maps.

use kwdb_scale_core::assess::Severity;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::host_facts::Limit;

use super::{NEW_HOST, Scene};
use crate::support::{checks_with, scale_out};

/// kwbase needs 1700 files for each store, and 256 more.
const REQUIRED_FILES: u64 = 1700 + 256;
const RECOMMENDED_FILES: u64 = 15_000;
const MAP_COUNT_OF_LINUX: u64 = 65_530;
const MAP_COUNT_OF_KWDBS_SERVICE: u64 = 10_000_000;

fn new_host_with_hard_file_limit(hard: u64) -> Scene {
    let mut scene = Scene::five_members();
    scene.machine(NEW_HOST).limits.open_files = Fact::Known(Limit { soft: Some(1024), hard: Some(hard) });
    scene
}

#[test]
fn refuses_a_new_host_that_may_open_too_few_files() {
    let scene = new_host_with_hard_file_limit(REQUIRED_FILES - 1);

    scene.assert_join_refused("host-open-files", &["h6 may open 1955 files", "does not start below 1956"]);
}

#[test]
fn limits_of_the_login_do_not_matter_if_a_service_starts_the_node() {
    let mut scene = new_host_with_hard_file_limit(REQUIRED_FILES - 1);
    scene.cluster.host_mut(NEW_HOST).by_service = true;
    scene.assert_join_has_no_warning();
}

/// kwbase raises the soft limit itself. The hard limit here is enough to start, but less than recommended.
#[test]
fn only_the_hard_file_limit_counts() {
    let mut scene = Scene::five_members();
    scene.machine(NEW_HOST).limits.open_files =
        Fact::Known(Limit { soft: Some(256), hard: Some(REQUIRED_FILES) });
    scene.assert_join_warns("host-limits", &["1956; kwbase recommends 15000"]);
}

#[test]
fn warns_about_limits_below_the_recommended_ones() {
    let mut scene = new_host_with_hard_file_limit(RECOMMENDED_FILES - 1);
    scene.machine(NEW_HOST).limits.max_map_count = Fact::Known(MAP_COUNT_OF_LINUX);
    scene.assert_join_warns("host-limits", &["14999; kwbase recommends 15000", "65530"]);

    let mut scene = new_host_with_hard_file_limit(RECOMMENDED_FILES);
    scene.machine(NEW_HOST).limits.max_map_count = Fact::Known(MAP_COUNT_OF_KWDBS_SERVICE);
    scene.assert_join_has_no_warning();
}

/// `deploy.sh join` starts the node with KWDB's service, which sets the limits.
#[test]
fn low_limits_cause_no_warning_if_deploy_sh_starts_the_node() {
    let mut scene = new_host_with_hard_file_limit(RECOMMENDED_FILES - 1);
    scene.machine(NEW_HOST).limits.max_map_count = Fact::Known(MAP_COUNT_OF_LINUX);
    // Any value of `script`, even an unknown one, shows that the host uses deploy.sh.
    scene.cluster.host_mut(NEW_HOST).script = Some(Fact::Unknown("not told".into()));

    let warnings = checks_with(&scene.assess(scale_out(&[NEW_HOST])), Severity::Warn);
    assert!(!warnings.contains(&"host-limits".to_owned()));
}

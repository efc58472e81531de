//! Tests the findings about time-series disks that cannot be measured.

use kwdb_scale_core::assess::Severity;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::host_facts::StoreContent;
use kwdb_scale_core::rows::RangeKind;

use super::{UsedGib, add_ts_disk_using_gib, scale_in_gone, three_and_a_new_host};
use crate::assess_hosts::{NEW_HOST, Scene};
use crate::support::{address, checks_with, host, replace, scale_in};

fn five_members_with_a_time_series_range() -> Scene {
    let mut scene = Scene::five_members();
    scene.cluster.ranges[0].kind = RangeKind::TimeSeries;
    scene
}

/// Returns the finding that lists the unmeasured time-series disks in a scale-in of node 5.
fn unmeasured_disks(scene: &Scene) -> Option<String> {
    scene.finding(scale_in(&[5]), "ts-disk-unknown").map(|f| f.to_string())
}

#[test]
fn reports_an_unmeasured_disk_only_if_the_cluster_has_time_series_data() {
    let mut scene = Scene::five_members();
    scene.cluster.hosts.insert(host(4), Fact::unknown("nobody answers"));
    assert_eq!(unmeasured_disks(&scene), None);

    scene.cluster.ranges[0].kind = RangeKind::TimeSeries;
    assert!(unmeasured_disks(&scene).unwrap().contains("node 4: host h4: nobody answers"));
}

/// A store keeps its time-series data in `tsdb`. The store's figures do not cover a disk that is mounted
/// there.
#[test]
fn reports_a_disk_mounted_at_tsdb_inside_a_store_as_unmeasured() {
    let mut scene = five_members_with_a_time_series_range();
    scene.cluster.host_mut(3).stores[0].mounts = Fact::Known(vec!["/data/n3/tsdb".into()]);
    assert!(unmeasured_disks(&scene).unwrap().contains("host h3: /data/n3/tsdb is a separate disk"));
}

/// A store keeps its time-series data in `tsdb`. V2.2 mounts compressed segments below that, which are no
/// separate disks.
#[test]
fn a_mount_below_tsdb_is_not_reported_as_an_unmeasured_disk() {
    let mut scene = five_members_with_a_time_series_range();
    scene.cluster.host_mut(3).stores[0].mounts = Fact::Known(vec!["/data/n3/tsdb/78".into()]);
    // Host 4 is unreachable only so that there is a list of unmeasured disks.
    scene.cluster.hosts.insert(host(4), Fact::unknown("nobody answers"));
    assert!(!unmeasured_disks(&scene).unwrap().contains("host h3"), "only host h4 must be listed");
}

#[test]
fn reports_a_disk_as_unmeasured_if_its_store_belongs_to_another_node() {
    let mut scene = five_members_with_a_time_series_range();
    // The store on host 2 has the address of node 1, as if commands reached the wrong machine.
    scene.cluster.host_mut(2).stores[0].advertised = Fact::Known(Some(address(1)));

    let text = unmeasured_disks(&scene).unwrap();

    assert!(text.starts_with("warning"), "{text}");
    assert!(text.contains("host h2: its configured store is that of node 1"), "{text}");
}

#[test]
fn warns_if_the_time_series_disk_of_a_replacement_host_cannot_be_measured() {
    let mut scene = three_and_a_new_host(UsedGib { per_member: 600, on_new_host: 0 });
    let ts_disk = scene.machine(NEW_HOST).file_systems.last_mut().unwrap();
    ts_disk.space = Fact::unknown("df hangs");

    let warnings = ["ts-disk-unknown", "ts-release"];
    assert_eq!(checks_with(&scene.assess(replace(&[3], &[NEW_HOST])), Severity::Warn), warnings);
}

#[test]
fn disk_usage_is_unknown_if_the_configured_store_is_missing() {
    let mut scene = Scene::five_members();
    // One separate time-series disk is enough for the disks of all members to be checked.
    add_ts_disk_using_gib(&mut scene, 4, "/ts", 100);
    scene.cluster.host_mut(3).stores[0].content = Fact::Known(StoreContent::Absent);

    let found = scene.finding(scale_in(&[5]), "ts-disk-unknown");
    assert_eq!(found.unwrap().evidence, ["node 3: host h3: its configured store /data/n3 does not exist"]);
}

#[test]
fn cure_does_not_advise_to_start_a_gone_node_that_has_not_measured_its_store() {
    let mut scene = Scene::five_members();
    scene.cluster.store_row(5).used = Some(0);
    scene.cluster.kill(5);

    let cure = scene.finding(scale_in_gone(5), "disk-unknown").unwrap().cure.unwrap();

    assert!(cure.contains("with df") && !cure.contains("start"), "{cure}");
}

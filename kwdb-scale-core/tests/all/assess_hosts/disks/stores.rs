//! Tests the checks and the forecast for the disks of stores.

use kwdb_scale_core::assess::Severity;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::forecast::{Role, forecast};
use kwdb_scale_core::host_facts::Space;
use kwdb_scale_core::policy::Policy;
use kwdb_scale_core::rows::RangeKind;

use super::{
    DiskGib, StoreGib, add_ts_disk_using_gib, report_store, root_disk, scale_in_gone, severity_of_check,
    spread_evenly,
};
use crate::assess_hosts::{NEW_HOST, STORE, Scene};
use crate::support::{GIB, plan, replace, scale_in, scale_out};

/// Returns one member for each entry of `used`, with that many GiB of relational data in a store of 100 GiB.
fn stores_of_100_gib_using(used: &[u64]) -> Scene {
    let mut scene = Scene::five_members();
    for node in used.len() as u32 + 1..=5 {
        scene.cluster.remove(node);
    }
    spread_evenly(&mut scene, RangeKind::Relational);
    for (node, used) in (1..).zip(used) {
        report_store(&mut scene, node, StoreGib { capacity: 100, available: 100 - used, used: *used });
    }
    scene
}

fn severity_if_stores_use(gib: &[u64]) -> Option<Severity> {
    severity_of_check(&stores_of_100_gib_using(gib), scale_in(&[1]), "disk-projected")
}

/// The leaving node 1 is the first in each list. The check warns if an even share of its data would fill a
/// store above 92.5 GiB, and refuses if the data does not fit below 95 GiB at all.
#[test]
fn with_four_members_each_store_needs_room_for_its_share_of_relational_data() {
    // With four members and three replicas, only one node lacks a given range and can take it. So each of the
    // other three must receive 20 GiB, and node 2 grows to 80, 94 or 96 GiB.
    assert_eq!(severity_if_stores_use(&[60, 60, 60, 60]), None);
    assert_eq!(severity_if_stores_use(&[60, 74, 60, 60]), Some(Severity::Warn));
    assert_eq!(severity_if_stores_use(&[60, 76, 10, 10]), Some(Severity::Refuse));
}

/// The leaving node 1 is the first in each list. A store may be filled to 95 GiB.
#[test]
fn with_five_members_other_stores_can_take_the_share_of_a_full_one() {
    // Two nodes lack each range and can take it, so the full node 2 causes only a warning.
    assert_eq!(severity_if_stores_use(&[60, 90, 10, 10, 10]), Some(Severity::Warn));
    // The other four have room for only 4 × 15 of the 80 GiB.
    assert_eq!(severity_if_stores_use(&[80, 80, 80, 80, 80]), Some(Severity::Refuse));
}

#[test]
fn relational_data_must_fit_into_the_store_of_a_replacement_host() {
    // With three members, only the new host can take the 60 GiB of node 1. Its disk of 100 GiB then ends up
    // 90 % or 100 % full, and the limit is 95 %.
    let mut scene = stores_of_100_gib_using(&[60, 90, 90]);
    let no_finding = None;
    for (free, expected) in [(70, no_finding), (60, Some(Severity::Refuse))] {
        scene.machine(NEW_HOST).file_systems[0].space = root_disk(DiskGib { size: 100, free });
        assert_eq!(
            severity_of_check(&scene, replace(&[1], &[NEW_HOST]), "disk-projected"),
            expected,
            "{free} GiB"
        );
    }
}

/// The store of node 1 is above the limit of 95 %, and the others have no room for the 90 GiB of the dead
/// node 5. These checks would refuse a scale-in of a live node.
#[test]
fn lack_of_room_in_a_store_does_not_block_a_repair() {
    let mut scene = Scene::five_members();
    spread_evenly(&mut scene, RangeKind::TimeSeries);
    for node in 1..=5 {
        report_store(&mut scene, node, StoreGib { capacity: 100, available: 10, used: 90 });
    }
    report_store(&mut scene, 1, StoreGib { capacity: 100, available: 4, used: 96 });
    scene.cluster.kill(5);

    for check in ["disk-full", "disk-projected", "ts-disk-full"] {
        assert_eq!(severity_of_check(&scene, scale_in_gone(5), check), Some(Severity::Warn), "{check}");
    }
}

/// KWDB reports the sum of the file systems of the store and of `--ts-store`. With a store of 100 GiB and a
/// nearly empty time-series disk of 1000 GiB, only the host's own figures show that the store is full.
#[test]
fn a_large_time_series_disk_does_not_hide_a_full_store() {
    let with_free_gib_on_node_4 = |free: u64| {
        let mut scene = Scene::five_members();
        for node in 1..=NEW_HOST {
            let free = if node == 4 { free } else { 90 };
            scene.machine(node).file_systems[0].space = root_disk(DiskGib { size: 100, free });
            add_ts_disk_using_gib(&mut scene, node, "/ts", 10);
            if node != NEW_HOST {
                let sum = StoreGib { capacity: 1000 + 100, available: (1000 - 10) + free, used: 100 - free };
                report_store(&mut scene, node, sum);
            }
        }
        scene
    };

    let full = with_free_gib_on_node_4(3);
    full.assert_only_finding(scale_in(&[5]), Severity::Refuse, "disk-full", &["of node 4 is 97.0 % full"]);

    // The new host's disks are like the members', so they do not count as small.
    with_free_gib_on_node_4(90).assert_join_has_no_warning();
}

fn new_host_with_disk(size: u64, free: u64) -> Scene {
    let mut scene = Scene::five_members();
    let space = Space { source: "/dev/sdb".into(), mount: "/data".into(), size, free };
    scene.machine(NEW_HOST).file_systems[0].space = Fact::Known(space);
    scene
}

#[test]
fn refuses_a_new_host_with_a_full_disk() {
    const MIB: u64 = 1 << 20;
    let size = 1024 * GIB;
    let little_free = 100 * MIB;

    // A store needs 640 MiB of free space.
    let full = new_host_with_disk(size, little_free);
    full.assert_join_refused("host-disk-full", &[STORE, "100 MiB free", "/dev/sdb"]);
}

#[test]
fn warns_about_a_new_disk_with_less_than_half_the_size_of_the_members_disks() {
    let much_free = 64 * GIB;
    let members_size = Scene::five_members().cluster.stores[0].capacity.unwrap();

    new_host_with_disk(members_size / 2 - 1, much_free)
        .assert_join_warns("host-disk-small", &[STORE, "50 %"]);
    new_host_with_disk(members_size / 2 + 1, much_free).assert_join_has_no_warning();
}

#[test]
fn refuses_a_new_host_with_an_unwritable_store() {
    let mut scene = Scene::five_members();
    // The first entry is the store, and the node's user is kaiwudb.
    scene.machine(NEW_HOST).writable[0].writable = Fact::Known(false);
    scene.assert_join_refused("host-writable", &[STORE, "kaiwudb"]);
}

#[test]
fn warns_about_a_new_store_on_the_root_file_system_if_members_use_data_disks() {
    let mut scene = Scene::five_members();
    // Every store starts out on `/`. Only those of the members are moved to a data disk.
    for node in 1..NEW_HOST {
        let Fact::Known(space) = &mut scene.machine(node).file_systems[0].space else {
            panic!("no file system")
        };
        space.mount = "/data".into();
    }

    scene.assert_join_warns("host-disk-mounted", &["store /data/n6 of host h6 is on the root file system"]);
}

/// Time-series files stay on a disk until a vacuum, even if their range has moved to the new node.
#[test]
fn forecast_of_a_scale_out_shows_falling_disk_usage_only_for_relational_data() {
    let five_members_with = |kind| {
        let mut scene = Scene::five_members();
        spread_evenly(&mut scene, kind);
        for node in 1..NEW_HOST {
            scene.machine(node).file_systems[0].space = root_disk(DiskGib { size: 100, free: 40 });
            report_store(&mut scene, node, StoreGib { capacity: 100, available: 40, used: 60 });
        }
        add_ts_disk_using_gib(&mut scene, NEW_HOST, "/ts", 0);
        scene
    };
    let usage_of_a_member_falls = |scene: &Scene| {
        let observation = scene.cluster.observe();
        let plan =
            plan(&observation, &scene.cluster.request(scale_out(&[NEW_HOST])), &Policy::default()).unwrap();
        let no_measured_rates = None;
        let disks = forecast(&observation, &plan, no_measured_rates).disks;

        let member = disks.iter().find(|disk| disk.role == Role::Stays).unwrap();
        member.after < member.now
    };

    assert!(usage_of_a_member_falls(&five_members_with(RangeKind::Relational)));
    assert!(!usage_of_a_member_falls(&five_members_with(RangeKind::TimeSeries)));

    let mut with_separate_disks = five_members_with(RangeKind::TimeSeries);
    for node in 1..NEW_HOST {
        add_ts_disk_using_gib(&mut with_separate_disks, node, "/ts", 800);
    }
    assert!(!usage_of_a_member_falls(&with_separate_disks));
}

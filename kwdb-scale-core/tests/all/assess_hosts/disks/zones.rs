//! Tests how zones decide which disks need room.

use kwdb_scale_core::assess::Severity;
use kwdb_scale_core::rows::{RangeKind, RangeRow};

use super::{
    DiskGib, StoreGib, add_ts_disk_using_gib, refusals, report_store, root_disk, severity_of_check,
    spread_evenly, ts_disk_full_messages,
};
use crate::assess_hosts::Scene;
use crate::support::{Cluster, first_store, replace, scale_in, scale_out};
use crate::support_machine::machine;

/// Returns six members with these localities and 600 GiB of time-series data each, and the new host 7. Each
/// time-series range has one replica on node 1 or 4, one on node 2 or 5, and one on node 3 or 6.
fn six_members_in(locality: impl Fn(u32) -> String) -> Scene {
    let mut scene = Scene::five_members();
    scene.cluster = Cluster::new(6);
    scene.reach.clear();
    for node in 1..=7 {
        scene.cluster.host_mut(node).machine = Some(Box::new(machine(&format!("/data/n{node}"))));
    }
    for node in 1..=6 {
        scene.cluster.node_row(node).locality = Some(locality(node).into());
    }
    spread_evenly(&mut scene, RangeKind::TimeSeries);
    let is_in = |range: &RangeRow, zone: u32| {
        [zone, zone + 3].into_iter().any(|node| range.replicas.contains(&first_store(node)))
    };
    scene.cluster.ranges.retain(|r| r.kind != RangeKind::TimeSeries || (1..=3).all(|zone| is_in(r, zone)));
    for node in 1..=6 {
        add_ts_disk_using_gib(&mut scene, node, "/ts", 600);
    }
    scene
}

/// KWDB keeps one replica of a range in each of three zones, so node 3 receives all data of node 6. Each has
/// 600 GiB, and the sum is 275 GiB above the limit of 925 GiB.
#[test]
fn the_data_of_a_leaving_node_goes_to_its_own_zone() {
    // With each of these localities, nodes 3 and 6 form zone 0.
    let zoned: [fn(u32) -> String; 3] = [
        |node| format!("zone={}", node % 3),
        |node| format!("region=north,zone={}", node % 3),
        |node| format!("zone={},host={node}", node % 3),
    ];
    for locality in zoned {
        let [refusal] = refusals(&six_members_in(locality), scale_in(&[6])).try_into().unwrap();
        assert!(refusal.contains("(host h3, /ts)") && refusal.contains("(275 GiB) are missing"), "{refusal}");
    }
}

/// Each member has 600 GiB, and a limit of 925 GiB. So none could take all data of node 6.
#[test]
fn several_members_share_the_data_of_a_leaving_node_if_all_localities_differ_or_are_equal() {
    let without_zones: [fn(u32) -> String; 2] =
        [|node| format!("region=NODE{node}"), |_| "zone=a".to_owned()];
    for locality in without_zones {
        assert_eq!(refusals(&six_members_in(locality), scale_in(&[6])), [""; 0]);
    }
}

/// Host 7 replaces node 6 in zone 0. Node 3, the zone's other member, has no room for half of node 6's data.
/// That is no reason to refuse, because the data goes to the empty node.
#[test]
fn data_is_expected_to_go_to_an_empty_replacement_rather_than_a_member_of_its_zone() {
    let mut scene = six_members_in(|node| format!("zone={}", node % 3));
    // Replace each time-series disk with a fuller one: 620 + 620 / 2 GiB exceeds the limit of 925 GiB.
    for node in 1..=6 {
        scene.machine(node).file_systems.pop();
        add_ts_disk_using_gib(&mut scene, node, "/ts", 620);
    }
    add_ts_disk_using_gib(&mut scene, 7, "/ts", 0);
    scene.cluster.host_mut(7).placement.get_or_insert_default().locality = "zone=0".to_owned().into();

    assert_eq!(ts_disk_full_messages(&scene, replace(&[6], &[7])), [""; 0]);
}

/// Six members in zones 0 and 1 each have 600 GiB of time-series data and 1000 GiB in their store. KWDB
/// spreads the three replicas of a range over the zones, so the only host of zone 2 would get a third of all
/// that: 1200 GiB for its time-series disk of 1000 GiB, and 2000 GiB for its store of 1500 GiB.
#[test]
fn a_new_host_that_is_alone_in_its_zone_needs_room_for_every_range() {
    let severity_if_joining = |zone: &str, check: &str| {
        let mut scene = six_members_in(|node| format!("zone={}", node % 2));
        add_ts_disk_using_gib(&mut scene, 7, "/ts", 0);
        scene.cluster.host_mut(7).placement.get_or_insert_default().locality = zone.into();
        for node in 1..=6 {
            report_store(&mut scene, node, StoreGib { capacity: 4000, available: 3000, used: 1000 });
        }
        scene.machine(7).file_systems[0].space = root_disk(DiskGib { size: 1500, free: 1500 });
        severity_of_check(&scene, scale_out(&[7]), check)
    };

    assert_eq!(severity_if_joining("zone=2", "ts-disk-full"), Some(Severity::Refuse));
    assert_eq!(severity_if_joining("zone=2", "disk-of-new-host"), Some(Severity::Warn));

    // In zone 1, the host shares the data with three members.
    assert_eq!(severity_if_joining("zone=1", "ts-disk-full"), None);
    assert_eq!(severity_if_joining("zone=1", "disk-of-new-host"), None);
}

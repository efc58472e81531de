//! Tests the checks on the disks of stores and on separate time-series disks.

mod stores;
mod time_series;
mod unmeasured;
mod zones;

use kwdb_scale_core::assess::Severity;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::host_facts::{DirectoryUse, FileSystem, Space};
use kwdb_scale_core::request::{Goal, NodeRef};
use kwdb_scale_core::rows::{RangeKind, RangeRow};

use super::{NEW_HOST, Scene};
use crate::support::{GIB, USER_RANGE, stores_of};

fn add_ts_disk_using_gib(scene: &mut Scene, node: u32, mount: &str, used: u64) {
    let space =
        Space { source: "/dev/sdb".into(), mount: mount.into(), size: 1000 * GIB, free: (1000 - used) * GIB };
    let disk = FileSystem {
        directory: "/ts".to_owned(),
        purpose: DirectoryUse::TimeSeries,
        space: Fact::Known(space),
    };
    scene.machine(node).file_systems.push(disk);
}

/// Replaces the ranges of tables with one range on each set of three members, so that all members get equal
/// shares of a leaving node's data.
fn spread_evenly(scene: &mut Scene, kind: RangeKind) {
    let members: Vec<u32> = scene
        .cluster
        .liveness
        .iter()
        .filter(|l| l.decommissioning == Some(false))
        .map(|l| l.node_id.0)
        .collect();
    let ranges = &mut scene.cluster.ranges;
    let model = ranges.split_off(USER_RANGE).remove(0);
    // Each bit of `set` stands for one member.
    for set in (0..1_u32 << members.len()).filter(|set| set.count_ones() == 3) {
        let nodes = members.iter().enumerate().filter(|(bit, _)| set >> bit & 1 == 1);
        let replicas = nodes.flat_map(|(_, node)| stores_of(*node, 1)).collect();
        ranges.push(RangeRow { range_id: (100 + u64::from(set)).into(), kind, replicas, ..model.clone() });
    }
}

struct DiskGib {
    size: u64,
    free: u64,
}

fn root_disk(DiskGib { size, free }: DiskGib) -> Fact<Space> {
    Fact::Known(Space { source: "/dev/sda".into(), mount: "/".into(), size: size << 30, free: free << 30 })
}

struct StoreGib {
    capacity: u64,
    available: u64,
    used: u64,
}

fn report_store(scene: &mut Scene, node: u32, gib: StoreGib) {
    let row = scene.cluster.stores.iter_mut().find(|row| row.node_id.0 == node).unwrap();
    row.capacity = Some(gib.capacity << 30);
    row.available = Some(gib.available << 30);
    row.used = Some(gib.used << 30);
}

fn refusals(scene: &Scene, goal: Goal) -> Vec<String> {
    scene.assess(goal).refusals().map(|f| f.message.clone()).collect()
}

/// The usage of time-series disks of 1000 GiB.
struct UsedGib {
    per_member: u64,
    on_new_host: u64,
}

/// Returns three members that each hold every time-series range, and a new host.
fn three_and_a_new_host(used: UsedGib) -> Scene {
    let mut scene = Scene::five_members();
    scene.cluster.remove(4);
    scene.cluster.remove(5);
    spread_evenly(&mut scene, RangeKind::TimeSeries);
    for node in 1..=3 {
        add_ts_disk_using_gib(&mut scene, node, "/ts", used.per_member);
    }
    add_ts_disk_using_gib(&mut scene, NEW_HOST, "/ts", used.on_new_host);
    scene
}

fn ts_disk_full_messages(scene: &Scene, goal: Goal) -> Vec<String> {
    let found = scene.assess(goal).findings.into_iter().filter(|f| f.check == "ts-disk-full");
    found.map(|f| f.message).collect()
}

fn scale_in_gone(node: u32) -> Goal {
    Goal::ScaleInGone { nodes: vec![NodeRef::Id(node.into())] }
}

fn severity_of_check(scene: &Scene, goal: Goal, check: &str) -> Option<Severity> {
    scene.assess(goal).verdicts().get(check).copied()
}

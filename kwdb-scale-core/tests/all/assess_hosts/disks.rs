//! Tests the checks on the disks of stores and on separate time-series disks.

use kwdb_scale_core::forecast::{Role, forecast};
use kwdb_scale_core::request::NodeRef;
use kwdb_scale_core::rows::RangeRow;

use super::*;

/// The usage up to which a time-series disk of 1000 GiB may be filled.
const TS_LIMIT_GIB: u64 = 925;

/// Gives a node a time-series directory on a file system of 1000 GiB, of which `used` GiB are in use.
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

/// Returns five members with evenly spread time-series data, whose disks of 1000 GiB have `used` GiB in use.
fn ts_disks_of_1000_gib_using(used: [u64; 5]) -> Scene {
    let mut scene = Scene::five_members();
    spread_evenly(&mut scene, RangeKind::TimeSeries);
    for (node, used) in (1..).zip(used) {
        add_ts_disk_using_gib(&mut scene, node, "/ts", used);
    }
    scene
}

struct DiskGib {
    size: u64,
    free: u64,
}

fn root_disk(DiskGib { size, free }: DiskGib) -> Fact<Space> {
    Fact::Known(Space { source: "/dev/sda".into(), mount: "/".into(), size: size << 30, free: free << 30 })
}

#[test]
fn refuses_if_a_time_series_disk_would_be_too_full() {
    // Each remaining member receives a quarter of the leaving node's 100 GiB. Node 4 would have 965 GiB,
    // which is 40 GiB above the limit of 925 GiB.
    let scene = ts_disks_of_1000_gib_using([100, 100, 100, 940, 100]);
    scene.assert_only_finding(
        scale_in(&[5]),
        Severity::Refuse,
        "ts-disk-full",
        &["(host h4, /ts)", "42949672960 bytes (40.0 GiB) are missing", "/dev/sdb on /ts"],
    );

    let received = 100 / 4;
    let just_fits = TS_LIMIT_GIB - received;
    ts_disks_of_1000_gib_using([100, 100, 100, just_fits, 100]).assert_allows(scale_in(&[5]));
    assert!(ts_disks_of_1000_gib_using([100, 100, 100, just_fits + 1, 100]).assess(scale_in(&[5])).refused());
}

#[test]
fn the_node_with_a_full_time_series_disk_may_itself_leave() {
    let above_limit = TS_LIMIT_GIB + 15;
    ts_disks_of_1000_gib_using([100, 100, 100, above_limit, 100]).assert_allows(scale_in(&[4]));
}

#[test]
fn a_time_series_directory_on_the_stores_disk_is_not_checked_without_time_series_data() {
    // All ranges of this cluster are relational.
    let mut shared = Scene::five_members();
    let mount_of_store = "/";
    add_ts_disk_using_gib(&mut shared, 4, mount_of_store, TS_LIMIT_GIB + 65);
    shared.assert_allows(scale_in(&[5]));
}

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

/// The leaving node 5 has no separate time-series disk, so it keeps such data in its store. Node 4 has one,
/// which is exactly at its limit, and cannot take its share.
#[test]
fn time_series_data_from_a_leaving_nodes_store_also_needs_room() {
    let mut scene = Scene::five_members();
    add_ts_disk_using_gib(&mut scene, 4, "/ts", TS_LIMIT_GIB);
    assert!(!scene.assess(scale_in(&[5])).refused(), "the cluster has no time-series data");

    spread_evenly(&mut scene, RangeKind::TimeSeries);
    scene.assert_only_finding(scale_in(&[5]), Severity::Refuse, "ts-disk-full", &["(host h4, /ts)"]);
}

struct StoreGib {
    capacity: u64,
    available: u64,
    used: u64,
}

/// Sets the disk figures that KWDB reports for a node's store, in GiB.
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

/// The 700 GiB of node 3 would not fit on the disks of nodes 1 and 2. But each of three members already has a
/// replica of every range, so all of it goes to the new host.
#[test]
fn members_that_have_every_range_need_no_room_in_a_replacement() {
    let three = three_and_a_new_host(UsedGib { per_member: 700, on_new_host: 0 });
    assert_eq!(ts_disk_full_messages(&three, replace(&[3], &[NEW_HOST])), [""; 0]);
}

/// Returns five members whose time-series disks are above their limit, with `factor` replicas of each range.
fn five_full_disks_with_replicas(factor: u32) -> Scene {
    let mut scene = Scene::five_members();
    scene.cluster.spread_with_factor(factor);
    scene.cluster.ranges[USER_RANGE..].iter_mut().for_each(|range| range.kind = RangeKind::TimeSeries);
    for node in 1..=5 {
        add_ts_disk_using_gib(&mut scene, node, "/ts", TS_LIMIT_GIB + 15);
    }
    scene
}

#[test]
fn full_time_series_disks_block_a_scale_in_only_if_replicas_move_to_them() {
    // With three replicas, those of node 5 move to the full disks. With five, every other member has one
    // already.
    assert_ne!(ts_disk_full_messages(&five_full_disks_with_replicas(3), scale_in(&[5])), [""; 0]);
    assert_eq!(
        ts_disk_full_messages(&five_full_disks_with_replicas(5), scale_in(&[5])),
        [""; 0],
        "the ranges drop replicas"
    );
}

#[test]
fn full_time_series_disks_block_the_removal_of_a_dead_node_only_while_it_has_replicas() {
    let mut scene = five_full_disks_with_replicas(3);
    scene.cluster.kill(5);
    assert_eq!(severity_of_check(&scene, scale_in_gone(5), "ts-disk-full"), Some(Severity::Refuse));

    scene.cluster.empty(5);
    assert_eq!(ts_disk_full_messages(&scene, scale_in_gone(5)), [""; 0], "its replicas were replaced");
}

/// The disk of gone node 5 cannot be measured, so it is assumed to hold as much as each of the other four.
#[test]
fn estimates_time_series_data_of_a_lost_machine_from_its_peers() {
    let severity_if_peers_use = |used| {
        let mut scene = Scene::five_members();
        spread_evenly(&mut scene, RangeKind::TimeSeries);
        for node in 1..=4 {
            add_ts_disk_using_gib(&mut scene, node, "/ts", used);
        }
        scene.cluster.kill(5);
        scene.cluster.hosts.insert(host(5), Fact::unknown("no route to host"));
        severity_of_check(&scene, scale_in_gone(5), "ts-disk-full")
    };

    // Each of the four receives a quarter of that: 730 GiB grow to 912.5, and 750 to 937.5. The limit is 925.
    assert_eq!(severity_if_peers_use(730), None);
    assert_eq!(severity_if_peers_use(750), Some(Severity::Refuse));
}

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

/// Returns the severity of `disk-projected` for a scale-in of node 1.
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

/// A disk may be filled to 925 GiB. The 600 GiB of node 3 fit beside 325 GiB, but not beside 400 GiB.
#[test]
fn a_replacement_host_needs_room_for_all_data_of_the_leaving_node() {
    let scene = three_and_a_new_host(UsedGib { per_member: 600, on_new_host: 400 });
    scene.assert_only_finding(
        replace(&[3], &[NEW_HOST]),
        Severity::Refuse,
        "ts-disk-full",
        &["the new node (host h", "80530636800 bytes (75.0 GiB)"],
    );

    let just_fits = three_and_a_new_host(UsedGib { per_member: 600, on_new_host: TS_LIMIT_GIB - 600 });
    assert_eq!(ts_disk_full_messages(&just_fits, replace(&[3], &[NEW_HOST])), [""; 0]);
}

#[test]
fn warns_if_the_time_series_disk_of_a_replacement_host_cannot_be_measured() {
    let mut scene = three_and_a_new_host(UsedGib { per_member: 600, on_new_host: 0 });
    let ts_disk = scene.machine(NEW_HOST).file_systems.last_mut().unwrap();
    ts_disk.space = Fact::unknown("df hangs");

    assert_eq!(checks_with(&scene.assess(replace(&[3], &[NEW_HOST])), Severity::Warn), ["ts-disk-unknown"]);
}

#[test]
fn the_store_of_the_new_host_needs_room_if_no_other_member_can_take_the_data() {
    let mut scene = three_and_a_new_host(UsedGib { per_member: 600, on_new_host: 0 });
    let file_systems = &mut scene.machine(NEW_HOST).file_systems;
    // Without its time-series disk, the host keeps the data in its store.
    file_systems.pop();
    file_systems[0].space = root_disk(DiskGib { size: 500, free: 500 });

    // A replacement receives all 600 GiB of node 3, which do not fit.
    assert_eq!(ts_disk_full_messages(&scene, replace(&[3], &[NEW_HOST])).len(), 1);
    // In a scale-out, the members stay, so no data depends on room in the new store.
    assert_eq!(ts_disk_full_messages(&scene, scale_out(&[NEW_HOST])), [""; 0]);
}

/// The fourth node gets a quarter of 3 × 960 GiB. With its own 300 GiB, that is 95 GiB above the limit of 925
/// GiB.
#[test]
fn a_new_host_needs_room_for_its_rebalanced_share() {
    let mut scene = three_and_a_new_host(UsedGib { per_member: 960, on_new_host: 300 });
    let [refusal] = &ts_disk_full_messages(&scene, scale_out(&[NEW_HOST]))[..] else {
        panic!("only the new host must be refused, not the full members")
    };
    assert!(refusal.contains("(95.0 GiB) are missing"), "{refusal}");

    // Without rebalancing of time-series data, the new host receives none.
    scene.cluster.set("kv.allocator.ts_consider_rebalance.enabled", "false");
    assert_eq!(ts_disk_full_messages(&scene, scale_out(&[NEW_HOST])), [""; 0]);
}

/// Returns five members without separate time-series disks. Of their stores of 1000 GiB, node 4 uses 940 GiB
/// and node 5 uses 20 GiB.
fn scene_with_store_4_above_the_time_series_limit() -> Scene {
    let mut scene = Scene::five_members();
    report_store(&mut scene, 4, StoreGib { capacity: 1000, available: 60, used: 940 });
    report_store(&mut scene, 5, StoreGib { capacity: 1000, available: 980, used: 20 });
    scene
}

/// Node 4 has no separate time-series disk, and its store is too full to receive time-series data.
#[test]
fn the_time_series_limit_does_not_apply_to_a_store_that_receives_no_such_data() {
    let mut scene = scene_with_store_4_above_the_time_series_limit();
    assert_eq!(refusals(&scene, scale_in(&[5])), [""; 0], "the cluster has no time-series data");

    spread_evenly(&mut scene, RangeKind::TimeSeries);
    assert_eq!(
        refusals(&scene, replace(&[5], &[NEW_HOST])),
        [""; 0],
        "the data goes to the new node, not to node 4"
    );
}

/// No node has a separate time-series disk. KWDB reports 940 GiB in the store of node 4. With a quarter of
/// the leaving node's 20 GiB, that is 20 GiB above the limit of 925 GiB.
#[test]
fn time_series_data_inside_a_store_is_checked_with_kwdbs_figures() {
    let mut scene = scene_with_store_4_above_the_time_series_limit();
    spread_evenly(&mut scene, RangeKind::TimeSeries);

    let store = first_store(4);
    let refusal = |place: &str| {
        format!(
            "the time-series disk of {store} ({place}) has too little room for its share of the moved data: 21474836480 bytes (20.0 GiB) \
             are missing"
        )
    };
    assert_eq!(refusals(&scene, scale_in(&[5])), [refusal("host h4, /data/n4")]);

    // If the host cannot be inspected, KWDB's figures still apply, and the message names only the node.
    scene.cluster.hosts.insert(host(4), Fact::unknown("nobody answers"));
    assert_eq!(refusals(&scene, scale_in(&[5])), [refusal("node 4")]);
}

/// Gives node 4 the time-series directory /ts, on the same disk as its store /data/n4. The host reports that
/// disk as too full, but KWDB's figures for the store show room.
fn scene_with_ts_directory_on_the_full_disk_of_store_4() -> Scene {
    let mut scene = Scene::five_members();
    spread_evenly(&mut scene, RangeKind::TimeSeries);
    let mount_of_store = "/";
    add_ts_disk_using_gib(&mut scene, 4, mount_of_store, TS_LIMIT_GIB + 15);
    scene
}

/// The directory /ts of node 4 is on the same file system as its store /data/n4, but not inside the store.
#[test]
fn time_series_data_outside_the_store_is_checked_with_the_hosts_usage() {
    let scene = scene_with_ts_directory_on_the_full_disk_of_store_4();

    scene.assert_only_finding(scale_in(&[5]), Severity::Refuse, "ts-disk-full", &["(host h4, /ts)"]);
}

/// The usage of the disk does not tell how much of it is time-series data.
#[test]
fn the_amount_of_time_series_data_is_unknown_if_it_shares_a_disk_with_the_store() {
    let scene = scene_with_ts_directory_on_the_full_disk_of_store_4();

    let leaves = scene.assess(scale_in(&[4]));
    let unknown = leaves.findings.iter().find(|f| f.check == "ts-disk-unknown").unwrap();
    assert!(unknown.message.starts_with("how much time-series data leaves host h4 is unknown"), "{unknown}");
}

/// Only the host reports the disk as full. KWDB's figures for the store /data/n4 show room, and they include
/// every directory inside it.
#[test]
fn the_hosts_usage_is_ignored_for_a_time_series_directory_inside_the_store() {
    let mut scene = scene_with_ts_directory_on_the_full_disk_of_store_4();
    let time_series = scene.machine(4).file_systems.last_mut().unwrap();
    time_series.directory = "/data/n4/ts".into();

    scene.assert_allows(scale_in(&[5]));
    // KWDB's figures also tell how much data moves if node 4 itself leaves.
    assert!(scene.assess(scale_in(&[4])).findings.iter().all(|f| f.check != "ts-disk-unknown"));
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

/// Returns the refusals of a scale-in of node 5. `used` has the GiB in use on the disks of nodes 1 to 5.
fn refusal_if_sharing(on_one_machine: &[u32], used: [u64; 5]) -> String {
    let mut scene = ts_disks_of_1000_gib_using(used);
    // Nodes with the same IP address are on one machine.
    for node in on_one_machine {
        let at = Address::new(format!("10.0.0.9:{node}"));
        scene.cluster.node_row(*node).address = Some(at.clone());
        scene.cluster.inventory.hosts.get_mut(&host(*node)).unwrap().address = at;
    }
    refusals(&scene, scale_in(&[5])).concat()
}

/// The lists have the nodes that share a disk, and the GiB in use on the disks of nodes 1 to 5. Node 5
/// leaves, and a disk may be filled to 925 GiB.
#[test]
fn nodes_on_one_machine_share_the_free_space_of_a_disk() {
    // Each remaining node receives a quarter of 400 GiB.
    assert_eq!(refusal_if_sharing(&[], [0, 0, 800, 800, 400]), "");

    // The shared disk receives the shares of both nodes, and would hold 1000 GiB.
    let twice = refusal_if_sharing(&[3, 4], [0, 0, 800, 800, 400]);
    assert!(twice.contains("(host h4, /ts)") && twice.contains("(75.0 GiB) are missing"), "{twice}");
}

/// Node 5 leaves, and 400 of the 800 GiB count as its own. Node 4 receives a quarter of those, so the disk
/// stays below its limit of 925 GiB.
#[test]
fn only_half_of_a_shared_disks_data_moves_if_one_of_its_two_nodes_leaves() {
    let on_one_machine = [4, 5];
    let used_gib_by_node = [0, 0, 0, 800, 800];

    assert_eq!(refusal_if_sharing(&on_one_machine, used_gib_by_node), "");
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
    full.assert_join_refused("host-disk-full", &[STORE, "100.0 MiB free", "/dev/sdb"]);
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
        assert!(
            refusal.contains("(host h3, /ts)") && refusal.contains("(275.0 GiB) are missing"),
            "{refusal}"
        );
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

/// Returns five members with `used` GiB on each time-series disk, and an empty new host.
fn new_host_and_five_using_gib(used: u64) -> Scene {
    let mut scene = ts_disks_of_1000_gib_using([used; 5]);
    add_ts_disk_using_gib(&mut scene, NEW_HOST, "/ts", 0);
    scene
}

/// To save time, an operation asks KWDB to move time-series ranges. It does not if a member that could
/// receive one uses more than 925 of its 1000 GiB, and the finding `ts-disk-slows` says so.
#[test]
fn a_full_time_series_disk_slows_a_scale_out_only_if_it_could_receive_ranges() {
    let slowdown = |scene: Scene| severity_of_check(&scene, scale_out(&[NEW_HOST]), "ts-disk-slows");

    assert_eq!(slowdown(new_host_and_five_using_gib(TS_LIMIT_GIB - 5)), None);
    assert_eq!(slowdown(new_host_and_five_using_gib(TS_LIMIT_GIB + 5)), Some(Severity::Info));
    // Each of three members already has a replica of every range, so none of them can receive one.
    assert_eq!(
        slowdown(three_and_a_new_host(UsedGib { per_member: TS_LIMIT_GIB + 5, on_new_host: 0 })),
        None
    );
}

/// Node 5 is replaced. Each of its replicas can go to the new node, or to one of the two members that lack
/// that range. KWDB picks two of these three at random and takes the emptier. So the new node gets two
/// thirds, and each of the four members a twelfth: 853 GiB grow to 924, and 855 to 926. The limit is 925.
#[test]
fn a_new_node_gets_two_thirds_if_there_are_three_candidates() {
    let overfull_members_if_using =
        |gib| ts_disk_full_messages(&new_host_and_five_using_gib(gib), replace(&[5], &[NEW_HOST])).len();

    assert_eq!(overfull_members_if_using(853), 0);
    assert_eq!(overfull_members_if_using(855), 4, "every remaining member is too full");
}

/// The members' disks are close to their limit of 925 GiB. By default, KWDB copies a dead node's time-series
/// ranges to them anyway, so refusing the new host would only fill them further. With that setting off, KWDB
/// waits, and a refusal does protect them.
#[test]
fn full_members_do_not_block_the_replacement_of_a_lost_machine_unless_kwdb_would_wait() {
    let mut scene = new_host_and_five_using_gib(900);
    scene.cluster.kill(5);
    let goal = Goal::ReplaceGone { nodes: vec![NodeRef::Id(5.into())], hosts: vec![host(NEW_HOST)] };
    assert_eq!(severity_of_check(&scene, goal.clone(), "ts-disk-full"), Some(Severity::Warn));

    scene.cluster.set(kwdb_scale_core::policy::TS_DEAD_REBALANCE, "false");
    assert_eq!(severity_of_check(&scene, goal, "ts-disk-full"), Some(Severity::Refuse));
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

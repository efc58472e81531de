//! Tests the checks that there is room for time-series data.

use kwdb_scale_core::assess::Severity;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::request::{Goal, NodeRef};
use kwdb_scale_core::rows::RangeKind;
use kwdb_scale_core::topology::Address;

use super::{
    DiskGib, StoreGib, UsedGib, add_ts_disk_using_gib, refusals, report_store, root_disk, scale_in_gone,
    severity_of_check, spread_evenly, three_and_a_new_host, ts_disk_full_messages,
};
use crate::assess_hosts::{NEW_HOST, Scene};
use crate::support::{USER_RANGE, first_store, host, replace, scale_in, scale_out};

/// The usage up to which a time-series disk of 1000 GiB may be filled.
const TS_LIMIT_GIB: u64 = 925;

fn ts_disks_of_1000_gib_using(used: [u64; 5]) -> Scene {
    let mut scene = Scene::five_members();
    spread_evenly(&mut scene, RangeKind::TimeSeries);
    for (node, used) in (1..).zip(used) {
        add_ts_disk_using_gib(&mut scene, node, "/ts", used);
    }
    scene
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
        &["(host h4, /ts)", "42949672960 bytes (40 GiB) are missing", "/dev/sdb on /ts"],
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

/// A disk may be filled to 925 GiB. The 600 GiB of node 3 fit beside 325 GiB, but not beside 400 GiB.
#[test]
fn a_replacement_host_needs_room_for_all_data_of_the_leaving_node() {
    let scene = three_and_a_new_host(UsedGib { per_member: 600, on_new_host: 400 });
    scene.assert_only_finding(
        replace(&[3], &[NEW_HOST]),
        Severity::Refuse,
        "ts-disk-full",
        &["the new node (host h", "80530636800 bytes (75 GiB)"],
    );

    let just_fits = three_and_a_new_host(UsedGib { per_member: 600, on_new_host: TS_LIMIT_GIB - 600 });
    assert_eq!(ts_disk_full_messages(&just_fits, replace(&[3], &[NEW_HOST])), [""; 0]);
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
    assert!(refusal.contains("(95 GiB) are missing"), "{refusal}");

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
            "the time-series disk of {store} ({place}) has too little room for its share of the moved data: 21474836480 bytes (20 GiB) \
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
    assert!(twice.contains("(host h4, /ts)") && twice.contains("(75 GiB) are missing"), "{twice}");
}

/// Node 5 leaves, and 400 of the 800 GiB count as its own. Node 4 receives a quarter of those, so the disk
/// stays below its limit of 925 GiB.
#[test]
fn only_half_of_a_shared_disks_data_moves_if_one_of_its_two_nodes_leaves() {
    let on_one_machine = [4, 5];
    let used_gib_by_node = [0, 0, 0, 800, 800];

    assert_eq!(refusal_if_sharing(&on_one_machine, used_gib_by_node), "");
}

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

//! Tests the checks on old data in the stores of new hosts.

use kwdb_scale_core::assess::{Choice, Finding};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::host_facts::{DirectoryHold, DirectoryUser, StoreContent, StoreFacts};
use kwdb_scale_core::plan::Step;
use kwdb_scale_core::policy::Policy;
use kwdb_scale_core::request::OldData;
use kwdb_scale_core::rows::RangeKind;
use kwdb_scale_core::topology::Address;

use super::{NEW_HOST, Scene, assert_contains_all};
use crate::support::{Cluster, address, assess, host, plan, scale_out};

/// The host that joins again after its node, which had the same number, was removed.
const OLD_HOST: u32 = 5;
const NO_CLEARING_REQUESTED: OldData = OldData::Refuse;

fn scene_with_node_5_removed() -> Scene {
    let mut scene = Scene::five_members();
    scene.cluster.remove(5);
    scene.machine(5).processes = Fact::Known(Vec::new());
    scene
}

fn old_store(scene: &mut Scene) -> &mut StoreFacts {
    &mut scene.cluster.host_mut(5).stores[0]
}

fn free_ports_of_host_5(scene: &mut Scene) {
    scene.cluster.host_mut(5).listening = Fact::Known(Vec::new());
}

fn mount_old_store_at(scene: &mut Scene, mount: &str) {
    let Fact::Known(space) = &mut scene.machine(5).file_systems[0].space else { panic!("no file system") };
    space.mount = mount.into();
}

fn fill_store(scene: &mut Scene, node: u32, files: &[&str]) {
    let names = files.iter().map(ToString::to_string).collect();
    scene.cluster.host_mut(node).stores[0].content = Fact::Known(StoreContent::InUse(names));
}

fn scale_out_findings(scene: &Scene, node: u32, old_data: OldData) -> Vec<Finding> {
    let mut request = scene.cluster.request(scale_out(&[node]));
    request.options.old_data = old_data;
    assess(&scene.observe(), &request, &Policy::default()).findings
}

fn store_objections(scene: &Scene, node: u32, old_data: OldData) -> String {
    let findings = scale_out_findings(scene, node, old_data);
    let of_store = findings.iter().filter(|f| f.check == "host-store-empty");
    of_store.map(ToString::to_string).collect::<Vec<_>>().join("\n")
}

/// Host 5 joins again, and still has the store `/data/n5` of its removed node.
#[test]
fn an_old_store_that_is_a_mount_point_may_have_its_files_deleted_but_not_be_moved() {
    let mut scene = scene_with_node_5_removed();
    assert_eq!(store_objections(&scene, OLD_HOST, OldData::MoveAside), "");

    mount_old_store_at(&mut scene, "/data/n5");
    let text = store_objections(&scene, OLD_HOST, OldData::MoveAside);
    assert_contains_all(&text, &["/data/n5 of host h5 is a mount point", "delete", "files away yourself"]);
    assert_eq!(store_objections(&scene, OLD_HOST, OldData::Delete), "");
}

/// Host 5 joins again, and still has the store `/data/n5` of its removed node.
#[test]
fn an_old_store_that_the_user_may_not_rename_may_have_its_files_deleted_but_not_be_moved() {
    let mut scene = scene_with_node_5_removed();
    old_store(&mut scene).unmovable = true;

    let text = store_objections(&scene, OLD_HOST, OldData::MoveAside);
    assert_contains_all(
        &text,
        &[
            "/data/n5 of host h5 cannot be moved aside",
            "no write permission in /data",
            "sudo",
            "delete its files",
        ],
    );
    assert_eq!(store_objections(&scene, OLD_HOST, OldData::Delete), "");
    assert!(
        store_objections(&scene, OLD_HOST, NO_CLEARING_REQUESTED).contains("delete its files"),
        "deleting is suggested, because moving would be refused"
    );
}

/// Host 5 joins again, and still has the store `/data/n5` of its removed node.
#[test]
fn an_old_store_that_is_a_symbolic_link_is_left_for_the_operator_to_clear() {
    let mut scene = scene_with_node_5_removed();
    free_ports_of_host_5(&mut scene);
    old_store(&mut scene).leads_to = Some("/big/n5".into());

    for old_data in [OldData::MoveAside, OldData::Delete] {
        let text = store_objections(&scene, OLD_HOST, old_data);
        assert_contains_all(&text, &["/data/n5 of host h5 leads to /big/n5", "name /big/n5 as the store"]);
        assert!(!suggests_clearing(&text), "{text}");
    }
    let text = store_objections(&scene, OLD_HOST, NO_CLEARING_REQUESTED);
    assert!(text.contains("holds a node's files") && !suggests_clearing(&text), "{text}");
}

/// Plans to add host 5 again, and returns the path to which its old store would be moved.
fn planned_aside_path(scene: &mut Scene) -> String {
    free_ports_of_host_5(scene);
    let mut observation = scene.cluster.observe();
    // Reuse the scene's connection results of the new host for host 5.
    let connections = scene.reach.iter().filter(|w| w.from != host(5) && w.to.host() != "10.0.0.5").cloned();
    observation.reach = connections.collect();
    for connection in &mut observation.reach {
        if connection.from == host(NEW_HOST) {
            connection.from = host(5);
        }
        connection.to = Address::new(connection.to.as_str().replace("10.0.0.6:", "10.0.0.5:"));
    }

    let mut request = scene.cluster.request(scale_out(&[5]));
    request.options.old_data = OldData::MoveAside;
    let made = plan(&observation, &request, &Policy::default()).unwrap();
    let mut places = made.steps.iter().filter_map(|step| match step {
        Step::ClearData { directories, .. } => directories[0].aside.clone(),
        _ => None,
    });
    places.next().unwrap()
}

/// The store of the removed node 5 is normally renamed to `/data/n5.node-5`. `asides` lists the names of that
/// kind that exist already.
#[test]
fn old_data_is_moved_aside_to_the_first_free_name() {
    let mut scene = scene_with_node_5_removed();

    // Another node's directory that was moved aside earlier does not conflict.
    old_store(&mut scene).asides = vec!["/data/n5.node-3".into()];
    assert_eq!(store_objections(&scene, OLD_HOST, OldData::MoveAside), "");

    // If the same node's directory was already moved aside, as after a failed start, a number is appended.
    old_store(&mut scene).asides = vec!["/data/n5.node-5".into()];
    assert_eq!(store_objections(&scene, OLD_HOST, OldData::MoveAside), "");
    assert_eq!(planned_aside_path(&mut scene), "/data/n5.node-5-2");

    old_store(&mut scene).asides = ["", "-2", "-4"].map(|more| format!("/data/n5.node-5{more}")).to_vec();
    assert_eq!(planned_aside_path(&mut scene), "/data/n5.node-5-3");

    old_store(&mut scene).asides = vec!["/data/n5.node-3".into()];
    assert_eq!(planned_aside_path(&mut scene), "/data/n5.node-5");
}

/// Host 5 joins again, and still has the store `/data/n5` of its removed node.
#[test]
fn an_old_store_that_is_bind_mounted_onto_itself_counts_as_a_mount_point() {
    let mut scene = scene_with_node_5_removed();
    free_ports_of_host_5(&mut scene);

    // The store is on its parent's file system, so only the list of mounts shows this.
    old_store(&mut scene).mounts = Fact::Known(vec!["/data/n5".into()]);
    assert!(store_objections(&scene, OLD_HOST, OldData::MoveAside).contains("is a mount point"));
    assert_eq!(store_objections(&scene, OLD_HOST, OldData::Delete), "");
}

/// Host 5 joins again, and still has the store `/data/n5` of its removed node.
#[test]
fn clearing_an_old_store_with_a_mount_below_it_is_neither_allowed_nor_suggested() {
    let mut scene = scene_with_node_5_removed();
    free_ports_of_host_5(&mut scene);
    old_store(&mut scene).mounts = Fact::Known(vec!["/data/n5/tsdb".into(), "/data/n5/a/b".into()]);

    for old_data in [OldData::MoveAside, OldData::Delete] {
        let text = store_objections(&scene, OLD_HOST, old_data);
        assert_contains_all(
            &text,
            &[
                "/data/n5 of host h5 must not be cleared",
                "below it",
                "/data/n5/tsdb, /data/n5/a/b",
                "unmount it",
            ],
        );
        assert!(!suggests_clearing(&text), "{text}");
    }

    old_store(&mut scene).mounts = Fact::Known(vec!["/data/n5/tsdb".into()]);
    let text = store_objections(&scene, OLD_HOST, NO_CLEARING_REQUESTED);
    assert!(text.contains("holds a node's files") && !suggests_clearing(&text), "{text}");
    assert!(text.contains("mounted below it: /data/n5/tsdb"), "{text}");
}

/// Host 5 joins again, and still has the store `/data/n5` of its removed node.
#[test]
fn an_old_store_is_not_cleared_if_its_mounts_are_unknown() {
    let mut scene = scene_with_node_5_removed();
    free_ports_of_host_5(&mut scene);
    old_store(&mut scene).mounts = Fact::unknown("the host has no /proc/self/mountinfo");

    for old_data in [OldData::MoveAside, OldData::Delete] {
        let text = store_objections(&scene, OLD_HOST, old_data);
        assert!(
            text.contains("what is mounted below /data/n5 of host h5 is unknown: the host has no"),
            "{text}"
        );
    }
}

#[test]
fn no_option_clears_a_store_that_has_only_foreign_files() {
    let mut scene = Scene::five_members();
    fill_store(&mut scene, NEW_HOST, &["precious"]);

    for old_data in [NO_CLEARING_REQUESTED, OldData::MoveAside, OldData::Delete] {
        let text = store_objections(&scene, NEW_HOST, old_data);
        assert_contains_all(
            &text,
            &["store /data/n6 of host h6", "not KWDB's", "found: precious", "empty directory"],
        );
        assert!(!suggests_clearing(&text) && !text.contains("a node's files"), "{text}");
        let finding_count = text.lines().filter(|line| line.contains("host-store-empty")).count();
        assert_eq!(finding_count, 1, "{text}");
    }
}

/// `CURRENT` is a file of KWDB, but no node of this cluster has run on the new host.
#[test]
fn clearing_the_store_of_an_unknown_node_is_neither_suggested_nor_allowed() {
    let mut scene = Scene::five_members();
    fill_store(&mut scene, NEW_HOST, &["CURRENT", "precious"]);

    let text = store_objections(&scene, NEW_HOST, NO_CLEARING_REQUESTED);
    assert_contains_all(
        &text,
        &["holds a node's files", "found: CURRENT, precious", "not KWDB's files: precious", "yourself"],
    );
    assert!(!suggests_clearing(&text), "{text}");
    assert!(store_objections(&scene, NEW_HOST, OldData::MoveAside).contains("their owner is unknown"));
}

/// Host 5 joins again with its old store. `CURRENT` is a file of KWDB, and `precious` is someone else's.
#[test]
fn suggests_moving_an_old_store_aside_even_if_it_has_a_foreign_file() {
    let mut scene = scene_with_node_5_removed();
    fill_store(&mut scene, OLD_HOST, &["CURRENT", "precious"]);
    let text = store_objections(&scene, OLD_HOST, NO_CLEARING_REQUESTED);
    assert!(text.contains("move the directory aside"), "{text}");
    assert_eq!(store_objections(&scene, OLD_HOST, OldData::MoveAside), "");
}

/// Host 5 joins again with its old store. `CURRENT` is a file of KWDB, and `precious` is someone else's. A
/// mount point cannot be moved aside.
#[test]
fn suggests_deleting_the_files_of_a_mount_point_only_if_all_are_kwdbs() {
    let mut scene = scene_with_node_5_removed();
    mount_old_store_at(&mut scene, "/data/n5");

    fill_store(&mut scene, OLD_HOST, &["CURRENT", "precious"]);
    let text = store_objections(&scene, OLD_HOST, NO_CLEARING_REQUESTED);
    assert!(!suggests_clearing(&text), "{text}");

    fill_store(&mut scene, OLD_HOST, &["CURRENT"]);
    let text = store_objections(&scene, OLD_HOST, NO_CLEARING_REQUESTED);
    assert!(text.contains("delete its files"), "{text}");
    assert_eq!(store_objections(&scene, OLD_HOST, OldData::Delete), "");

    // Without a file of KWDB, the directory is not a node's store.
    fill_store(&mut scene, OLD_HOST, &["precious"]);
    let text = store_objections(&scene, OLD_HOST, NO_CLEARING_REQUESTED);
    assert!(text.contains("not KWDB's") && !suggests_clearing(&text), "{text}");
}

fn suggests_clearing(text: &str) -> bool {
    [Choice::MoveOldData, Choice::DeleteOldData].iter().any(|choice| text.contains(choice.words()))
}

fn old_data_findings(scene: &Scene, old_data: OldData) -> Vec<Finding> {
    let mut findings = scale_out_findings(scene, OLD_HOST, old_data);
    findings.retain(|f| f.check == "host-store-empty" || f.check == "old-data");
    findings
}

fn check_names(findings: &[Finding]) -> Vec<String> {
    findings.iter().map(|f| f.check.clone()).collect()
}

fn cures(findings: &[Finding]) -> String {
    findings.iter().filter_map(|f| f.cure.clone()).collect::<Vec<_>>().join("\n")
}

/// `old-data` announces how a store will be cleared, and `host-store-empty` refuses the store. Only one of
/// them may appear.
#[test]
fn clearing_an_old_store_is_either_announced_or_refused() {
    let mut scene = scene_with_node_5_removed();
    let found = old_data_findings(&scene, OldData::Delete);
    assert_eq!(check_names(&found), ["old-data"]);
    assert!(found[0].message.contains("is deleted"), "{}", found[0]);

    // Files that are not KWDB's prevent only deletion. Moving aside is suggested, and no finding announces a
    // deletion.
    fill_store(&mut scene, OLD_HOST, &["CURRENT", "precious"]);
    let found = old_data_findings(&scene, OldData::Delete);
    assert_eq!(check_names(&found), ["host-store-empty"]);
    assert!(cures(&found).ends_with("or move the directory aside"), "{found:?}");
    assert_eq!(check_names(&old_data_findings(&scene, OldData::MoveAside)), ["old-data"]);
}

/// The old store of host 5 has a file that is not KWDB's, so it may not be deleted. Each obstacle also
/// prevents moving it aside.
#[test]
fn no_way_to_clear_a_store_is_suggested_if_both_would_be_refused() {
    let is_mount_point = |scene: &mut Scene| old_store(scene).mounts = Fact::Known(vec!["/data/n5".into()]);
    let has_mount_inside =
        |scene: &mut Scene| old_store(scene).mounts = Fact::Known(vec!["/data/n5/tsdb".into()]);
    let has_odd_file_name = |scene: &mut Scene| fill_store(scene, OLD_HOST, &["CURRENT", "pre\\ncious"]);
    let removal_unconfirmed = |scene: &mut Scene| scene.cluster.other_gateways.clear();
    let obstacles: [fn(&mut Scene); 4] =
        [is_mount_point, has_mount_inside, has_odd_file_name, removal_unconfirmed];

    for add_obstacle in obstacles {
        let mut scene = scene_with_node_5_removed();
        fill_store(&mut scene, OLD_HOST, &["CURRENT", "precious"]);
        add_obstacle(&mut scene);

        for old_data in [OldData::MoveAside, OldData::Delete] {
            let found = old_data_findings(&scene, old_data);
            assert!(!found.is_empty() && found.iter().all(|f| f.check == "host-store-empty"), "{found:?}");
            assert!(!suggests_clearing(&cures(&found)), "{found:?}");
        }
    }
}

/// Like [`store_objections`], but as if no connection between hosts had been tested.
fn store_objections_without_connections(scene: &Scene, node: u32, old_data: OldData) -> String {
    let mut request = scene.cluster.request(scale_out(&[node]));
    request.options.old_data = old_data;
    let all = assess(&scene.cluster.observe(), &request, &Policy::default()).findings;
    all.iter().filter(|f| f.check == "host-store-empty").map(|f| format!("{f}\n")).collect()
}

/// Puts a node's files into the new host's store, and returns the objections for each value of `OldData`.
fn objections_for_each_old_data_option(change: fn(&mut Cluster)) -> [String; 3] {
    let mut scene = Scene::five_members();
    fill_store(&mut scene, NEW_HOST, &["kwbase.start_mode"]);
    change(&mut scene.cluster);
    [NO_CLEARING_REQUESTED, OldData::MoveAside, OldData::Delete]
        .map(|old_data| store_objections_without_connections(&scene, NEW_HOST, old_data))
}

/// The new host's store has the files of an unknown node.
#[test]
fn advises_the_operator_to_clear_a_store_that_no_node_uses() {
    let unused = objections_for_each_old_data_option(|_| {});
    assert!(unused.iter().all(|text| text.contains("move the files aside yourself")), "{unused:?}");
}

#[test]
fn never_suggests_clearing_a_store_that_a_node_uses() {
    // A node uses the store if its process runs on it, or if the store has the address of a member that is
    // only down.
    let runs = objections_for_each_old_data_option(|c| {
        let pid = 17;
        c.host_mut(NEW_HOST).users =
            Fact::Known(vec![DirectoryUser::new(DirectoryHold::Node, pid, "ops", "kwbase")]);
    });
    let is_down = objections_for_each_old_data_option(|c| {
        c.host_mut(NEW_HOST).stores[0].advertised = Fact::Known(Some(address(4)));
        c.kill(4);
    });
    for text in runs.iter().chain(&is_down) {
        assert!(text.contains("leave it alone") && !text.contains("clear"), "{text}");
    }
}

/// The host of removed node 5 joins again, and still has its old store. If `ts.raft_log.sync_period` is set,
/// that store may hold time-series rows that no other node has.
#[test]
fn a_possible_last_copy_of_time_series_rows_may_be_moved_but_not_deleted() {
    let mut scene = Scene::five_members();
    scene.cluster.remove(5);
    scene.cluster.ranges[0].kind = RangeKind::TimeSeries;
    assert_eq!(store_objections_without_connections(&scene, OLD_HOST, OldData::Delete), "");

    scene.cluster.set("ts.raft_log.sync_period", "10s");
    let refused = store_objections_without_connections(&scene, OLD_HOST, OldData::Delete);
    assert!(refused.contains("only copy") && refused.contains(Choice::MoveOldData.words()), "{refused}");
    assert_eq!(store_objections_without_connections(&scene, OLD_HOST, OldData::MoveAside), "");
}

#[test]
fn only_tsdb_is_deleted_in_a_time_series_directory() {
    let mut scene = scene_with_node_5_removed();
    let store = scene.cluster.host_mut(OLD_HOST).stores[0].path.clone();
    for system in scene.machine(OLD_HOST).file_systems.iter_mut().filter(|system| system.directory == store) {
        system.purpose = kwdb_scale_core::host_facts::DirectoryUse::TimeSeries;
    }

    fill_store(&mut scene, OLD_HOST, &["tsdb"]);
    assert_eq!(store_objections(&scene, OLD_HOST, OldData::Delete), "");

    fill_store(&mut scene, OLD_HOST, &["tsdb", "backups", "logs"]);
    assert_contains_all(
        &store_objections(&scene, OLD_HOST, OldData::Delete),
        &["not KWDB's", "backups, logs"],
    );
}

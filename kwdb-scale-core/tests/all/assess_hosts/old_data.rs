//! Tests the checks on old data in the stores of new hosts.

use super::*;

#[test]
fn mounts_links_and_permissions_restrict_how_old_data_is_cleared() {
    let mut scene = Scene::new();
    scene.cluster.remove(5);
    scene.machine(5).processes = Fact::Known(Vec::new());
    let store_findings = |scene: &Scene, old_data: OldData| {
        let mut observation = scene.cluster.observe();
        observation.reach = scene.reach.clone();
        let mut request = scene.cluster.request(scale_out(&[5]));
        request.options.old_data = old_data;
        let all = assess(&observation, &request, &Policy::default()).findings;
        let of_store: Vec<_> = all.into_iter().filter(|f| f.check == "host-store-empty").collect();
        of_store.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
    };
    assert_eq!(store_findings(&scene, OldData::MoveAside), "");
    let Fact::Known(space) = &mut scene.machine(5).file_systems[0].space else { panic!() };
    space.mount = "/data/n5".into();
    let text = store_findings(&scene, OldData::MoveAside);
    for word in ["/data/n5 of host h5 is a mount point", "delete", "clear it yourself"] {
        assert!(text.contains(word), "'{word}' is not in: {text}");
    }
    assert_eq!(store_findings(&scene, OldData::Delete), "");

    // A store that the user may not rename cannot be moved aside either.
    let Fact::Known(space) = &mut scene.machine(5).file_systems[0].space else { panic!() };
    space.mount = "/".into();
    scene.cluster.host_mut(5).stores[0].unmovable = true;
    let text = store_findings(&scene, OldData::MoveAside);
    for words in [
        "/data/n5 of host h5 cannot be moved aside",
        "no write permission in /data",
        "sudo",
        "delete its files",
    ] {
        assert!(text.contains(words), "'{words}' is not in: {text}");
    }
    assert_eq!(store_findings(&scene, OldData::Delete), "");
    assert!(
        store_findings(&scene, OldData::Refuse).contains("delete its files"),
        "what would be refused is not offered"
    );
    scene.cluster.host_mut(5).stores[0].unmovable = false;

    // Another node's directory that was moved aside earlier does not conflict.
    let beside =
        |scene: &mut Scene, path: &str| scene.cluster.host_mut(5).stores[0].asides = vec![path.into()];
    beside(&mut scene, "/data/n5.node-3");
    assert_eq!(store_findings(&scene, OldData::MoveAside), "");
    // If the same node's directory was already moved aside, as after a failed start, a number is appended.
    beside(&mut scene, "/data/n5.node-5");
    assert_eq!(store_findings(&scene, OldData::MoveAside), "");
    let aside = |scene: &mut Scene| {
        scene.cluster.host_mut(5).listening = Fact::Known(Vec::new());
        let mut observation = scene.cluster.observe();
        // Reuse the scene's connection results of the new host for host 5.
        let connections =
            scene.reach.iter().filter(|w| w.from != host(5) && w.to.host() != "10.0.0.5").cloned();
        observation.reach = connections.collect();
        for connection in &mut observation.reach {
            connection.from = if connection.from == host(NEW) { host(5) } else { connection.from.clone() };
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
    };
    assert_eq!(aside(&mut scene), "/data/n5.node-5-2");
    scene.cluster.host_mut(5).stores[0].asides =
        ["", "-2", "-4"].map(|more| format!("/data/n5.node-5{more}")).to_vec();
    assert_eq!(aside(&mut scene), "/data/n5.node-5-3");
    scene.cluster.host_mut(5).stores[0].asides = vec!["/data/n5.node-3".into()];
    assert_eq!(aside(&mut scene), "/data/n5.node-5");
    scene.cluster.host_mut(5).stores[0].asides.clear();

    // A directory that is bind-mounted onto itself is a mount point, although it is on its parent's file
    // system.
    let Fact::Known(space) = &mut scene.machine(5).file_systems[0].space else { panic!() };
    space.mount = "/".into();
    let mut mounted = |mounts: Fact<Vec<String>>, old_data: OldData| {
        scene.cluster.host_mut(5).stores[0].mounts = mounts;
        store_findings(&scene, old_data)
    };
    let at = |places: &[&str]| Fact::Known(places.iter().map(ToString::to_string).collect());
    assert!(mounted(at(&["/data/n5"]), OldData::MoveAside).contains("is a mount point"));
    assert_eq!(mounted(at(&["/data/n5"]), OldData::Delete), "");
    // With a mount below the store, neither moving nor deleting is allowed or suggested.
    for old_data in [OldData::MoveAside, OldData::Delete] {
        let text = mounted(at(&["/data/n5/tsdb", "/data/n5/a/b"]), old_data);
        for word in [
            "/data/n5 of host h5 must not be cleared",
            "below it",
            "/data/n5/tsdb, /data/n5/a/b",
            "unmount it",
        ] {
            assert!(text.contains(word), "'{word}' is not in: {text}");
        }
        assert!(!is_offered(&text), "{text}");
        let text = mounted(Fact::unknown("the host has no /proc/self/mountinfo"), old_data);
        assert!(
            text.contains("what is mounted below /data/n5 of host h5 is unknown: the host has no"),
            "{text}"
        );
    }
    let text = mounted(at(&["/data/n5/tsdb"]), OldData::Refuse);
    assert!(text.contains("holds a node's files") && !is_offered(&text), "{text}");
    assert!(text.contains("mounted below it: /data/n5/tsdb"), "{text}");
    mounted(at(&[]), OldData::Delete);

    // The target of a symbolic link is left for the operator to clear.
    scene.cluster.host_mut(5).stores[0].leads_to = Some("/big/n5".into());
    for old_data in [OldData::MoveAside, OldData::Delete] {
        let text = store_findings(&scene, old_data);
        assert!(
            text.contains("/data/n5 of host h5 leads to /big/n5")
                && text.contains("empty /big/n5 yourself")
                && !is_offered(&text),
            "{text}"
        );
    }
    let text = store_findings(&scene, OldData::Refuse);
    assert!(text.contains("holds a node's files") && !is_offered(&text), "{text}");
}

#[test]
fn suggests_clearing_a_store_only_if_it_holds_a_removed_nodes_files() {
    let store_findings = |scene: &Scene, node: u32, old_data: OldData| {
        let mut observation = scene.cluster.observe();
        observation.reach = scene.reach.clone();
        let mut request = scene.cluster.request(scale_out(&[node]));
        request.options.old_data = old_data;
        let all = assess(&observation, &request, &Policy::default()).findings;
        let of_store: Vec<_> = all.into_iter().filter(|f| f.check == "host-store-empty").collect();
        of_store.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
    };
    let holds = |scene: &mut Scene, node: u32, names: &[&str]| {
        let names = names.iter().map(ToString::to_string).collect();
        scene.cluster.host_mut(node).stores[0].content = Fact::Known(StoreContent::InUse(names));
    };
    let mut scene = Scene::new();
    // The files are not a node's, so no option clears them.
    holds(&mut scene, NEW, &["precious"]);
    for old_data in [OldData::Refuse, OldData::MoveAside, OldData::Delete] {
        let text = store_findings(&scene, NEW, old_data);
        for words in ["store /data/n6 of host h6", "not KWDB's", "found: precious", "empty directory"] {
            assert!(text.contains(words), "'{words}' is not in: {text}");
        }
        assert!(!is_offered(&text) && !text.contains("a node's files"), "{text}");
        assert_eq!(text.lines().filter(|l| l.contains("host-store-empty")).count(), 1, "{text}");
    }
    // The data's owner is unknown, so clearing it would be refused and is not suggested.
    holds(&mut scene, NEW, &["CURRENT", "precious"]);
    let text = store_findings(&scene, NEW, OldData::Refuse);
    for words in
        ["holds a node's files", "found: CURRENT, precious", "not KWDB's files: precious", "yourself"]
    {
        assert!(text.contains(words), "'{words}' is not in: {text}");
    }
    assert!(!is_offered(&text), "{text}");
    assert!(store_findings(&scene, NEW, OldData::MoveAside).contains("their owner is unknown"));

    // For a removed node's data, the method that would succeed is suggested.
    let mut scene = Scene::new();
    scene.cluster.remove(5);
    scene.machine(5).processes = Fact::Known(Vec::new());
    holds(&mut scene, 5, &["CURRENT", "precious"]);
    let text = store_findings(&scene, 5, OldData::Refuse);
    assert!(text.contains("move the directory aside"), "{text}");
    assert_eq!(store_findings(&scene, 5, OldData::MoveAside), "");
    let Fact::Known(space) = &mut scene.machine(5).file_systems[0].space else { panic!() };
    space.mount = "/data/n5".into();
    let text = store_findings(&scene, 5, OldData::Refuse);
    assert!(!is_offered(&text), "neither may be: {text}");
    holds(&mut scene, 5, &["CURRENT"]);
    let text = store_findings(&scene, 5, OldData::Refuse);
    assert!(text.contains("delete its files"), "{text}");
    assert_eq!(store_findings(&scene, 5, OldData::Delete), "");
    holds(&mut scene, 5, &["precious"]);
    let text = store_findings(&scene, 5, OldData::Refuse);
    assert!(text.contains("not KWDB's") && !is_offered(&text), "{text}");
}

/// Returns `true` if the text suggests moving or deleting the data.
fn is_offered(text: &str) -> bool {
    [Choice::MoveOldData, Choice::DeleteOldData].iter().any(|choice| text.contains(choice.words()))
}

#[test]
fn findings_about_old_data_do_not_contradict_each_other() {
    let mut scene = Scene::new();
    scene.cluster.remove(5);
    scene.machine(5).processes = Fact::Known(Vec::new());
    let all = |scene: &Scene, old_data: OldData| {
        let mut observation = scene.cluster.observe();
        observation.reach = scene.reach.clone();
        let mut request = scene.cluster.request(scale_out(&[5]));
        request.options.old_data = old_data;
        let all = assess(&observation, &request, &Policy::default()).findings;
        all.into_iter().filter(|f| f.check == "host-store-empty" || f.check == "old-data").collect::<Vec<_>>()
    };
    let checks = |found: &[Finding]| found.iter().map(|f| f.check.clone()).collect::<Vec<_>>();
    let cures =
        |found: &[Finding]| found.iter().filter_map(|f| f.cure.clone()).collect::<Vec<_>>().join("\n");
    let found = all(&scene, OldData::Delete);
    assert_eq!(checks(&found), ["old-data"]);
    assert!(found[0].message.contains("is deleted"), "{}", found[0]);

    // Files that are not KWDB's prevent only deletion. Moving aside is suggested, and no finding announces a
    // deletion.
    let names = ["CURRENT", "precious"].map(str::to_owned).to_vec();
    scene.cluster.host_mut(5).stores[0].content = Fact::Known(StoreContent::InUse(names));
    let found = all(&scene, OldData::Delete);
    assert_eq!(checks(&found), ["host-store-empty"]);
    assert!(cures(&found).ends_with("or move the directory aside"), "{found:?}");
    assert_eq!(checks(&all(&scene, OldData::MoveAside)), ["old-data"]);

    // The other method is not suggested if it would be refused too, for whatever reason.
    let again = || Scene { cluster: scene.cluster.clone(), reach: scene.reach.clone() };
    let (mut by_mount, mut below, mut odd, mut unproven) = (again(), again(), again(), again());
    by_mount.cluster.host_mut(5).stores[0].mounts = Fact::Known(vec!["/data/n5".into()]);
    below.cluster.host_mut(5).stores[0].mounts = Fact::Known(vec!["/data/n5/tsdb".into()]);
    let names = ["CURRENT", "pre\\ncious"].map(str::to_owned).to_vec();
    odd.cluster.host_mut(5).stores[0].content = Fact::Known(StoreContent::InUse(names));
    unproven.cluster.views.clear();
    for scene in [by_mount, below, odd, unproven] {
        for old_data in [OldData::MoveAside, OldData::Delete] {
            let found = all(&scene, old_data);
            assert!(!found.is_empty() && found.iter().all(|f| f.check == "host-store-empty"), "{found:?}");
            assert!(!cures(&found).contains("wipe"), "{found:?}");
        }
    }
}

/// Returns the `host-store-empty` findings for a scale-out by one host.
fn of_store(scene: &Scene, node: u32, old_data: OldData) -> String {
    let mut request = scene.cluster.request(scale_out(&[node]));
    request.options.old_data = old_data;
    let all = assess(&scene.cluster.observe(), &request, &Policy::default()).findings;
    all.iter().filter(|f| f.check == "host-store-empty").map(|f| format!("{f}\n")).collect()
}

#[test]
fn never_suggests_clearing_a_store_that_a_node_uses() {
    let with = |change: fn(&mut Cluster)| {
        let mut scene = Scene::new();
        scene.cluster.host_mut(NEW).stores[0].content = scene.cluster.host_mut(4).stores[0].content.clone();
        change(&mut scene.cluster);
        [OldData::Refuse, OldData::MoveAside, OldData::Delete].map(|old_data| of_store(&scene, NEW, old_data))
    };
    assert!(
        with(|_| {}).iter().all(|store_findings| store_findings.contains("clear the directory yourself")),
        "it is nobody's"
    );
    let runs = with(|c| {
        c.host_mut(NEW).users =
            Fact::Known(vec![DirectoryUser::new(DirectoryHold::Node, 17, "ops", "kwbase")]);
    });
    let is_down = with(|c| {
        c.host_mut(NEW).stores[0].advertised = Fact::Known(Some(address(4)));
        c.kill(4);
    });
    for store_findings in runs.iter().chain(&is_down) {
        assert!(
            store_findings.contains("leave it alone") && !store_findings.contains("clear"),
            "{store_findings}"
        );
    }
}

#[test]
fn a_possible_last_copy_of_time_series_rows_may_be_moved_but_not_deleted() {
    let mut scene = Scene::new();
    scene.cluster.remove(5);
    scene.cluster.ranges[0].kind = RangeKind::TimeSeries;
    assert_eq!(of_store(&scene, 5, OldData::Delete), "");
    scene.cluster.set("ts.raft_log.sync_period", "10s");
    let refused = of_store(&scene, 5, OldData::Delete);
    assert!(refused.contains("only copy") && refused.contains(Choice::MoveOldData.words()), "{refused}");
    assert_eq!(of_store(&scene, 5, OldData::MoveAside), "");
}

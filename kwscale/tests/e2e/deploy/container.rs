//! A secure cluster with a host on which `deploy.sh` installed KWDB in a container.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use super::bench::{Bench, secure_bench};
use super::cases::nothing_left;
use super::command::{change, file, kwscale, said, scripted};

const COMPOSE: &str = "/etc/kaiwudb/script/docker-compose.yml";

/// Returns the path and content of every file below d1's `/etc`.
fn settings(bench: &Bench) -> BTreeMap<String, Vec<u8>> {
    fn walk(dir: &Path, found: &mut BTreeMap<String, Vec<u8>>) {
        for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
            if path.is_dir() {
                walk(&path, found);
            } else {
                found.insert(path.display().to_string(), fs::read(&path).unwrap());
            }
        }
    }
    let mut found = BTreeMap::new();
    walk(&bench.file("d1", "/etc"), &mut found);
    found
}

/// Asserts that d1 has no running process.
#[track_caller]
fn at_rest(bench: &Bench) {
    assert_eq!(bench.processes("/d1/"), Vec::<String>::new(), "a process is left on the host");
}

pub(crate) async fn adds_and_removes_a_container_node() {
    let bench = secure_bench(1, |_, standin, _| standin.container = true);
    let cluster = file(&bench, |name| scripted(&bench, name) + "all_seeds = true\n");
    let archive = ["--certificates", "archive"];
    let out = [&archive[..], &["scale-out", "d1"]].concat();
    fs::write(bench.file("d1", "/etc/kaiwudb/certs/ca.crt"), "old").unwrap();
    let installed = settings(&bench);
    let compose = bench.file("d1", COMPOSE);
    let good = fs::read_to_string(&compose).unwrap();

    // The compose file is compared with `cluster.toml`, as a unit is.
    let store = bench.standins["d1"].data_root().display().to_string();
    for (from, to, told) in [
        (format!("- {store}:"), "- /other:".to_owned(), "mounts /other as its store"),
        ("--certs-dir=/kaiwudb/certs".to_owned(), "--insecure".to_owned(), "runs kwbase with --insecure"),
    ] {
        assert!(good.contains(&from), "{good}");
        fs::write(&compose, good.replace(&from, &to)).unwrap();
        let refused = kwscale(&cluster, &[&["check"], &out[..]].concat());
        let words = said(&refused);
        assert_eq!(refused.status.code(), Some(3), "{words}");
        assert!(words.contains("script-join") && words.contains(told), "{told}: {words}");
    }

    // docker keeps restarting a node that fails. The failed join restores the host's files and removes the
    // container.
    fs::write(&compose, good.replace("$KAIWUDB_START_ARG", "--no-such-flag=1")).unwrap();
    let before = settings(&bench);
    let failed = change(&bench, &cluster, &out);
    let words = said(&failed);
    assert_eq!(failed.status.code(), Some(5), "{words}");
    assert!(words.contains("its process ended"), "{words}");
    assert!(settings(&bench) == before, "the host's settings are as they were");
    at_rest(&bench);
    let undone = kwscale(&cluster, &["resume", "--undo", "--yes"]);
    assert!(undone.status.success(), "{}", said(&undone));
    nothing_left(&bench, "d1");
    fs::write(&compose, &good).unwrap();
    assert!(settings(&bench) == installed);

    let applied = change(&bench, &cluster, &out);
    assert!(applied.status.success(), "{}", said(&applied));
    nothing_left(&bench, "d1");
    let joined = fs::read_to_string(&compose).unwrap();
    let members = &bench.lab.info().hosts[..3];
    let all = members.iter().all(|host| joined.contains(&format!("--join {}", host.address)));
    assert!(all && joined.matches("--join").count() == 3, "{joined}");
    assert!(fs::read_dir(&store).unwrap().next().is_some(), "the node has its data on the machine");
    let certs = fs::read_dir(bench.file("d1", "/etc/kaiwudb/certs")).unwrap();
    let mut certs: Vec<_> = certs.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    certs.sort();
    assert_eq!(certs, ["ca.crt", "client.root.crt", "client.root.key", "node.crt", "node.key"]);
    let shown = bench.deploy.show(&"d1".into()).await.unwrap();
    assert_eq!((shown.running, shown.cluster.len(), shown.kw_status.len()), (Some(true), 4, 4), "{shown:?}");

    let applied = change(&bench, &cluster, &["scale-in", "4"]);
    assert!(applied.status.success(), "{}", said(&applied));
    at_rest(&bench);
    nothing_left(&bench, "d1");
    // The old data is detected although no container runs.
    let refused = kwscale(&cluster, &[&["check"], &out[..]].concat());
    assert!(said(&refused).contains("holds a node's files"), "{}", said(&refused));
}

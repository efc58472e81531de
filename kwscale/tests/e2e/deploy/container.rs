//! A secure cluster with a host on which `deploy.sh` installed KWDB in a container.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use super::bench::{Bench, CA_CERT, COMPOSE, MEMBERS};
use super::command::{assert_prints, deploy_sh_keys, kwscale, plan_and_apply, write_cluster_file};
use crate::support::{NEEDS_PERSON, Out, REFUSED};

const SCALE_OUT: &[&str] = &["--certificates", "archive", "scale-out", "d1"];

pub(crate) async fn adds_and_removes_a_container_node() {
    let bench = Bench::secure(1, |_, standin, _| standin.container = true);
    let file = write_cluster_file(&bench, |name| deploy_sh_keys(&bench, name) + "all_seeds = true\n");
    bench.write("d1", CA_CERT, "old");
    let installed = files_in_etc(&bench);
    let compose = bench.read("d1", COMPOSE);

    compose_file_that_contradicts_the_configuration_is_refused(&bench, &file, &compose);
    failed_join_restores_the_files_and_removes_the_container(&bench, &file, &compose);
    bench.write("d1", COMPOSE, &compose);
    assert!(files_in_etc(&bench) == installed);

    plan_and_apply(&bench, &file, SCALE_OUT).exit(0);
    bench.assert_no_leftovers("d1");
    assert_joined(&bench).await;

    plan_and_apply(&bench, &file, &["scale-in", "4"]).exit(0);
    bench.assert_no_process_on("d1");
    bench.assert_no_leftovers("d1");

    // The old data is detected although no container runs.
    assert_prints(&check_scale_out(&file), &["holds a node's files"]);
}

fn compose_file_that_contradicts_the_configuration_is_refused(bench: &Bench, file: &str, compose: &str) {
    let store_volume = format!("- {}:", bench.standins["d1"].data_root().display());
    for (from, to, reason) in [
        (store_volume.as_str(), "- /other:", "mounts /other as its store"),
        ("--certs-dir=/kaiwudb/certs", "--insecure", "runs kwbase with --insecure"),
    ] {
        assert!(compose.contains(from), "{compose}");
        bench.write("d1", COMPOSE, &compose.replace(from, to));

        let refused = check_scale_out(file).exit(REFUSED);
        assert_prints(&refused, &["script-join", reason]);
    }
}

/// docker keeps restarting a node that fails.
fn failed_join_restores_the_files_and_removes_the_container(bench: &Bench, file: &str, compose: &str) {
    bench.write("d1", COMPOSE, &compose.replace("$KAIWUDB_START_ARG", "--no-such-flag=1"));
    let before = files_in_etc(bench);

    let failed = plan_and_apply(bench, file, SCALE_OUT).exit(NEEDS_PERSON);
    assert_prints(&failed, &["its process ended"]);
    assert!(files_in_etc(bench) == before, "the host's settings are as they were");
    bench.assert_no_process_on("d1");

    kwscale(file, &["resume", "--undo", "--yes"]).exit(0);
    bench.assert_no_leftovers("d1");
}

async fn assert_joined(bench: &Bench) {
    let compose = bench.read("d1", COMPOSE);
    for member in bench.members() {
        assert!(compose.contains(&format!("--join {}", member.address)), "{compose}");
    }
    assert_eq!(compose.matches("--join").count(), bench.members().len(), "{compose}");

    let store = bench.standins["d1"].data_root();
    assert!(fs::read_dir(store).unwrap().next().is_some(), "the node has its data on the machine");

    let certs = fs::read_dir(bench.file("d1", "/etc/kaiwudb/certs")).unwrap();
    let mut certs: Vec<_> = certs.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    certs.sort();
    assert_eq!(certs, ["ca.crt", "client.root.crt", "client.root.key", "node.crt", "node.key"]);

    let shown = bench.deploy.show(&"d1".into()).await.unwrap();
    assert_eq!(shown.running, Some(true), "{shown:?}");
    assert_eq!(shown.cluster.len(), MEMBERS + 1, "{shown:?}");
    assert_eq!(shown.kw_status.len(), MEMBERS + 1, "{shown:?}");
}

fn check_scale_out(file: &str) -> Out {
    kwscale(file, &[&["check"], SCALE_OUT].concat())
}

fn files_in_etc(bench: &Bench) -> BTreeMap<String, Vec<u8>> {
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

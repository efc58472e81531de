//! Tests the warnings about certificate files that were left behind on a host.

use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::host_facts::Leftover;

use crate::assess_hosts::{NEW_HOST, Scene};
use crate::support::scale_out;

/// The directory in which an operation keeps its temporary certificate files.
const TEMPORARY_DIR: &str = "/etc/kaiwudb/certs.new-20260102T030405Z-0a1b2c3d-1";

fn leftover(path: &str, mode: u32) -> Leftover {
    Leftover { path: path.into(), mode, owner: "root".into() }
}

#[test]
fn warns_about_leftover_certificate_files() {
    let mut scene = Scene::five_members();
    scene.machine(3).leftovers = Fact::Known(vec![leftover("/tmp/kaiwudb_certs", 0o755)]);
    scene.assert_join_warns("host-leftovers", &["host h3: /tmp/kaiwudb_certs (mode 755, of root)"]);
}

#[test]
fn warns_that_temporary_certificate_files_may_belong_to_an_unfinished_operation() {
    let mut scene = Scene::five_members();
    let key = format!("{TEMPORARY_DIR}/ca.key");
    scene.machine(3).leftovers = Fact::Known(vec![leftover(TEMPORARY_DIR, 0o700), leftover(&key, 0o600)]);
    scene.assert_join_warns(
        "host-leftovers",
        &[TEMPORARY_DIR, "(mode 700, of root", "running or interrupted", "ca.key (mode 600"],
    );
}

#[test]
fn warns_about_a_world_readable_leftover_ca_key_even_in_a_private_directory() {
    let key = format!("{TEMPORARY_DIR}/ca.key");
    let warning_for = |leftovers| {
        let mut scene = Scene::five_members();
        scene.machine(3).leftovers = Fact::Known(leftovers);
        scene.finding(scale_out(&[NEW_HOST]), "ca-key-open").map(|finding| finding.to_string())
    };
    let private_dir = || leftover(TEMPORARY_DIR, 0o700);
    let public_dir = leftover(TEMPORARY_DIR, 0o755);

    assert_eq!(warning_for(vec![private_dir(), leftover(&key, 0o600)]), None);

    let text = warning_for(vec![private_dir(), leftover(&key, 0o644)]).unwrap();
    assert!(
        text.contains(&format!("host h3: {key} (mode 644, protected only by the mode 700 of ")),
        "{text}"
    );

    let text = warning_for(vec![public_dir, leftover(&key, 0o644)]).unwrap();
    assert!(text.contains(&format!("host h3: {key} (mode 644)")), "{text}");
}

//! Tests the checks on the certificates of hosts and on the location of the CA's key.

use kwdb_scale_core::topology::NodeId;

use super::*;

/// The OID of the key usage "TLS server authentication".
const SERVER_AUTH: &str = "1.3.6.1.5.5.7.3.1";
const SHA256_DIGITS: usize = 64;
/// The digit that the checksum of the CA's key repeats.
const CA_KEY_DIGIT: &str = "a";

#[test]
fn refuses_a_new_host_with_unusable_certificates() {
    type Change = fn(&mut CertificateDirectory);
    let cases: [(Change, &str); 9] = [
        (|dir| dir.files.retain(|f| f.name != "node.crt"), "there is no /etc/kaiwudb/certs/node.crt"),
        (|dir| dir.files.retain(|f| f.name != "node.key"), "there is no /etc/kaiwudb/certs/node.key"),
        (
            |dir| certificate_of(dir, "node.crt").names = vec!["10.9.9.9".into()],
            "is not for 10.0.0.6, but for 10.9.9.9",
        ),
        (
            |dir| certificate_of(dir, "node.crt").not_after = jiff::Timestamp::UNIX_EPOCH,
            "node.crt expired at 1970",
        ),
        (|dir| certificate_of(dir, "ca.crt").not_before = jiff::Timestamp::MAX, "ca.crt is not valid before"),
        (
            |dir| certificate_of(dir, "ca.crt").fingerprint = "ff".repeat(32),
            "to another CA (ffffffffffffffff)",
        ),
        (|dir| certificate_of(dir, "node.crt").issuer = "CN=Else".into(), "but by CN=Else"),
        (|dir| file_named(dir, "node.key").mode = 0o740, "node.key has mode 740"),
        (
            |dir| certificate_of(dir, "node.crt").purposes = Some(vec![SERVER_AUTH.into()]),
            "node.crt may not be used as that of a client",
        ),
    ];

    for (change, words) in cases {
        let mut scene = Scene::secure();
        change(scene.certs_dir(NEW_HOST));
        let found = scene.assess(scale_out(&[NEW_HOST]));
        let refusal = found.refusals().next().unwrap_or_else(|| panic!("{words}")).to_string();
        assert!(refusal.contains("host-certificates") && refusal.contains(words), "{words}: {refusal}");
    }
}

#[test]
fn refuses_a_new_host_without_certificates_and_says_how_to_get_them() {
    let mut scene = Scene::secure();
    scene.machine(NEW_HOST).certificates = absent();
    scene.assert_join_refused("host-certificates", &["h6", "does not exist", "newly issued certificates"]);

    // A host that joins by deploy.sh can only make its certificates from the CA archive.
    scene.cluster.host_mut(NEW_HOST).archive_only = true;
    scene.assert_join_refused("host-certificates", &["certificates from the CA archive", "deploy.sh"]);
}

#[test]
fn refuses_a_new_host_on_which_deploy_sh_cannot_join() {
    let mut scene = Scene::secure();
    scene.cluster.host_mut(NEW_HOST).script = deploy_script_with(|_| {});
    scene.assert_allows(scale_out(&[NEW_HOST]));

    // The archive of certificates is not where the script expects it.
    scene.cluster.host_mut(NEW_HOST).script = deploy_script_with(|s| s.archive = Some(false));
    scene.assert_join_refused(
        "script-join",
        &["h6", "kaiwudb_certs.tar.gz", "certificates from the CA archive"],
    );

    // `unusable` lists why the script cannot run at all, and `unfit` why it cannot add this node.
    scene.cluster.host_mut(NEW_HOST).script = deploy_script_with(|s| s.unusable.push("no deploy.sh".into()));
    scene.assert_join_refused("script-join", &["h6", "no deploy.sh"]);

    scene.cluster.host_mut(NEW_HOST).script =
        deploy_script_with(|s| s.unfit.push("its store is encrypted".into()));
    scene.assert_join_refused("script-join", &["its store is encrypted"]);

    scene.cluster.host_mut(NEW_HOST).script = Some(Fact::unknown("it was cut off"));
    scene.assert_join_refused("script-join", &["h6", "unknown", "it was cut off"]);
}

#[test]
fn warns_about_a_certificate_that_expires_soon() {
    let mut scene = Scene::secure();
    let days_of_notice = 30;
    let soon = scene.cluster.now + SignedDuration::from_hours(24 * (days_of_notice - 1));
    certificate_of(scene.certs_dir(NEW_HOST), "client.root.crt").not_after = soon;

    scene.assert_join_warns("host-certificates-end", &["client.root.crt: expires at"]);
}

/// The new host's CA is normally compared with a member's. `host-untold` lists what could not be read.
#[test]
fn unreadable_certificates_on_all_members_are_only_a_note() {
    let mut scene = Scene::secure();
    for node in 1..NEW_HOST {
        scene.machine(node).certificates = Fact::unknown("it may not be read");
    }

    scene.assert_only_finding(scale_out(&[NEW_HOST]), Severity::Info, "host-untold", &["the cluster's CA"]);
}

fn new_host_with_server_only_node_crt_and_client_node_crt() -> Scene {
    let mut scene = Scene::secure();
    let dir = scene.certs_dir(NEW_HOST);

    for ending in ["crt", "key"] {
        let mut copy = dir.file(&format!("node.{ending}")).unwrap().clone();
        copy.name = format!("client.node.{ending}");
        dir.files.push(copy);
    }
    let server = certificate_of(dir, "node.crt");
    server.common_name = Some("db6.example".into());
    server.purposes = Some(vec![SERVER_AUTH.into()]);
    scene
}

#[test]
fn node_crt_may_be_only_for_a_server_if_there_is_a_separate_client_certificate() {
    let scene = new_host_with_server_only_node_crt_and_client_node_crt();
    scene.assert_allows(scale_out(&[NEW_HOST]));
}

#[test]
fn refuses_a_separate_client_certificate_with_a_wrong_name_or_without_a_key() {
    let mut scene = new_host_with_server_only_node_crt_and_client_node_crt();

    // The certificate that a node uses as a client must have the common name `node`.
    certificate_of(scene.certs_dir(NEW_HOST), "client.node.crt").common_name = Some("other".into());
    scene.assert_join_refused("host-certificates", &["client.node.crt has the common name 'other'"]);

    scene.certs_dir(NEW_HOST).files.retain(|f| f.name != "client.node.key");
    scene.assert_join_refused("host-certificates", &["there is no", "client.node.key"]);
}

fn make_certificate_empty(dir: &mut CertificateDirectory, name: &str) {
    let file = file_named(dir, name);
    file.certificate = Some(Fact::unknown("it is empty"));
    file.fault = Some("it is empty".into());
}

/// Sets whether the key beside the certificate `name` belongs to it.
fn set_key_match(dir: &mut CertificateDirectory, name: &str, key: KeyMatch) {
    file_named(dir, name).key = Some(Fact::Known(key));
}

type Damage = fn(&mut CertificateDirectory);

/// Ways to damage a file in a certificate directory, each with the words that report it.
const DAMAGED_FILES: [(Damage, &str); 4] = [
    (|dir| make_certificate_empty(dir, "ca.crt"), "/etc/kaiwudb/certs/ca.crt: it is empty"),
    (|dir| make_certificate_empty(dir, "node.crt"), "/etc/kaiwudb/certs/node.crt: it is empty"),
    (|dir| set_key_match(dir, "node.crt", KeyMatch::Differs), "node.key is not the key of node.crt"),
    (|dir| set_key_match(dir, "node.crt", KeyMatch::NoKey), "node.key: this is not a PEM private key"),
];
const FILE_IN_PLACE_OF_DIRECTORY: (Damage, &str) =
    (replace_with_a_file, "/etc/kaiwudb/certs: it is no directory");

fn replace_with_a_file(dir: &mut CertificateDirectory) {
    dir.fault = Some("it is no directory".into());
    dir.files.clear();
}

fn findings_if_certificates_are_issued(scene: &Scene) -> Vec<Finding> {
    let mut request = scene.cluster.request(scale_out(&[NEW_HOST]));
    request.options.certificates = Certificates::Issue;
    assess(&scene.cluster.observe(), &request, &Policy::default()).findings
}

#[test]
fn refuses_a_new_host_with_damaged_certificates() {
    for (damage, words) in DAMAGED_FILES.into_iter().chain([FILE_IN_PLACE_OF_DIRECTORY]) {
        let mut scene = Scene::secure();
        damage(scene.certs_dir(NEW_HOST));
        scene.assert_join_refused("host-certificates", &["h6", words]);
    }
}

/// The member keeps running, but could not restart.
#[test]
fn warns_about_a_member_with_damaged_certificates() {
    for (damage, words) in DAMAGED_FILES.into_iter().chain([FILE_IN_PLACE_OF_DIRECTORY]) {
        let mut scene = Scene::secure();
        damage(scene.certs_dir(2));
        scene.assert_join_warns("certificates-of-members", &["host h2", words]);
        scene.assert_only_finding(
            scale_in(&[5]),
            Severity::Warn,
            "certificates-of-members",
            &["host h2", words],
        );
    }
}

#[test]
fn damaged_certificates_are_only_a_note_if_new_ones_are_issued() {
    for (damage, words) in DAMAGED_FILES {
        let mut scene = Scene::secure();
        damage(scene.certs_dir(NEW_HOST));

        let found = findings_if_certificates_are_issued(&scene);

        let note = found.iter().find(|f| f.check == "host-certificates-replaced").unwrap();
        assert_eq!(note.severity, Severity::Info);
        assert!(note.to_string().contains(words), "{note}");
        assert!(!found.iter().any(|f| f.check == "host-certificates"), "{found:#?}");
    }
}

#[test]
fn refuses_to_issue_certificates_if_a_file_is_in_place_of_their_directory() {
    let (damage, words) = FILE_IN_PLACE_OF_DIRECTORY;
    let mut scene = Scene::secure();
    damage(scene.certs_dir(NEW_HOST));

    let found = findings_if_certificates_are_issued(&scene);

    let refusal = found.iter().find(|f| f.check == "host-certificates").unwrap();
    assert!(refusal.severity == Severity::Refuse && refusal.message.contains(words), "{refusal}");
    assert!(!found.iter().any(|f| f.check == "host-certificates-replaced"), "{found:#?}");
}

/// An empty `client.root.crt` is treated like a missing one: kwbase starts, but no command can log in.
#[test]
fn warns_about_a_damaged_root_certificate() {
    let mut scene = Scene::secure();
    make_certificate_empty(scene.certs_dir(NEW_HOST), "client.root.crt");
    scene.cluster.host_mut(NEW_HOST).can_authenticate = Fact::Known(false);

    scene.assert_join_warns("host-credentials", &["h6", "client.root.crt: it is empty"]);
}

#[test]
fn reports_a_key_that_could_not_be_compared_with_its_certificate() {
    let mut scene = Scene::secure();
    let node = file_named(scene.certs_dir(NEW_HOST), "node.crt");
    // This field says whether node.key matches the certificate.
    node.key = Some(Fact::unknown("the host has no openssl"));

    scene.assert_only_finding(
        scale_out(&[NEW_HOST]),
        Severity::Info,
        "host-untold",
        &["node.key", "no openssl"],
    );
}

fn ca_key_with_mode(mode: u32) -> CertificateFile {
    let no_certificate = None;
    file("ca.key", mode, no_certificate)
}

/// Returns a copy of the key of the cluster's CA.
fn ca_key() -> CertificateFile {
    ca_key_with_checksum(CA_KEY_DIGIT)
}

/// Returns a private `ca.key` whose checksum repeats `digit`. Files with the same digit are copies.
fn ca_key_with_checksum(digit: &str) -> CertificateFile {
    let mut key = ca_key_with_mode(0o600);
    key.sha256 = Some(Fact::Known(digit.repeat(SHA256_DIGITS)));
    key
}

const CONFIGURED_KEY: &str = "/root/ca/ca.key";

/// Returns the CA's key at its configured location. A missing file has no checksum.
fn configured_key(sha256: Fact<Option<String>>) -> Option<AuthorityKey> {
    Some(AuthorityKey { path: CONFIGURED_KEY.into(), sha256, mode: None })
}

#[test]
fn warns_about_a_world_readable_ca_key_in_a_certificate_directory() {
    let mut scene = Scene::secure();
    scene.certs_dir(2).files.push(ca_key_with_mode(0o644));
    scene.assert_join_warns("ca-key-open", &["host h2: /etc/kaiwudb/certs/ca.key (mode 644)"]);
    scene.assert_only_finding(scale_in(&[5]), Severity::Warn, "ca-key-open", &["h2"]);
}

#[test]
fn warns_about_the_configured_ca_key_only_if_it_is_world_readable() {
    let mut scene = Scene::secure();
    let key_with_mode = |mode| {
        Some(AuthorityKey {
            path: "/srv/ca/ca.key".into(),
            sha256: Fact::Known(Some(CA_KEY_DIGIT.repeat(SHA256_DIGITS))),
            mode,
        })
    };
    scene.machine(1).authority_key = key_with_mode(Some(0o644));
    scene.assert_join_warns("ca-key-open", &["host h1: /srv/ca/ca.key (mode 644)"]);

    let readable_by_group = Some(0o640);
    let unknown = None;
    for mode in [readable_by_group, unknown] {
        scene.machine(1).authority_key = key_with_mode(mode);
        let assessment = scene.assess(scale_out(&[NEW_HOST]));
        assert!(!checks_with(&assessment, Severity::Warn).contains(&"ca-key-open".to_owned()));
    }
}

#[test]
fn host_with_the_only_ca_key_may_not_leave_until_another_has_a_copy() {
    let mut scene = Scene::secure();
    scene.certs_dir(5).files.push(ca_key());
    // The cure is to copy the key to a remaining member, and adds that "copies elsewhere do not count".
    scene.assert_only_finding(
        scale_in(&[5]),
        Severity::Refuse,
        "ca-key-last",
        &["h5", "ca.key", "remaining member", "elsewhere do not count"],
    );
    assert!(scene.assess(replace(&[5], &[NEW_HOST])).refused());
    scene.assert_allows(scale_in(&[4]));

    scene.certs_dir(1).files.push(ca_key());
    scene.assert_allows(scale_in(&[5]));
    assert!(scene.assess(scale_in(&[1, 5])).refused(), "both copies would leave");
}

/// The leaving host 5 has the CA's key. It may leave if a copy is seen on the control host, which runs
/// commands when no member's host can. A configuration that merely says that the key is elsewhere is not
/// enough.
#[test]
fn a_copy_of_the_ca_key_counts_on_the_control_host_but_not_on_an_uninspected_machine() {
    let mut scene = Scene::secure();
    scene.certs_dir(5).files.push(ca_key());

    scene.cluster.inventory.control = Some(host(NEW_HOST));
    scene.certs_dir(NEW_HOST).files.push(ca_key());
    scene.assert_allows(scale_in(&[5]));

    // Replace the control host and its copy with the mere claim.
    scene.certs_dir(NEW_HOST).files.retain(|f| f.name != "ca.key");
    scene.cluster.inventory.control = None;
    scene.cluster.inventory.authority_elsewhere = true;
    scene.assert_only_finding(scale_in(&[5]), Severity::Refuse, "ca-key-last", &["h5"]);
}

/// Host 5 has the CA's key, and may leave only if the file `ca.key` on host 1 is a copy of it.
#[test]
fn a_different_or_unreadable_file_is_no_copy_of_the_ca_key() {
    let mut scene = Scene::secure();
    scene.certs_dir(5).files.push(ca_key());

    let another_key = ca_key_with_checksum("b");
    scene.certs_dir(1).files.push(another_key);
    scene.assert_only_finding(
        scale_in(&[5]),
        Severity::Refuse,
        "ca-key-last",
        &["h5", "host h1", "is another file"],
    );

    file_named(scene.certs_dir(1), "ca.key").sha256 = Some(Fact::unknown("it may not be read"));
    scene.assert_only_finding(
        scale_in(&[5]),
        Severity::Refuse,
        "ca-key-last",
        &["host h1", "it may not be read"],
    );
}

#[test]
fn an_empty_file_does_not_count_as_a_ca_key() {
    let mut scene = Scene::secure();
    scene.certs_dir(5).files.push(ca_key());
    scene.certs_dir(1).files.push(ca_key());
    file_named(scene.certs_dir(1), "ca.key").sha256 = Some(Fact::unknown("it may not be read"));
    file_named(scene.certs_dir(1), "ca.key").size = 0;

    // Host 5 has the only key, so it may not leave.
    scene.assert_only_finding(scale_in(&[5]), Severity::Refuse, "ca-key-last", &["h5"]);
    assert!(!scene.assess(scale_in(&[1])).refused(), "host 1 may leave, because its empty file is no key");
}

/// A copy is recognized by its checksum.
#[test]
fn no_copy_counts_if_the_ca_key_of_the_leaving_host_is_unreadable() {
    let mut scene = Scene::secure();
    scene.certs_dir(1).files.push(ca_key());
    scene.certs_dir(5).files.push(ca_key());
    file_named(scene.certs_dir(5), "ca.key").sha256 = Some(Fact::unknown("it may not be read"));

    scene.assert_only_finding(scale_in(&[5]), Severity::Refuse, "ca-key-last", &["h5", "it may not be read"]);
}

/// Returns a secure scene whose configuration says that host 5 has the CA's key.
fn scene_with_ca_configured_on_host_5() -> Scene {
    let mut scene = Scene::secure();
    scene.cluster.inventory.authority = Some(host(5));
    scene
}

#[test]
fn the_configured_ca_host_may_leave_if_its_inspection_reports_no_key() {
    let mut scene = scene_with_ca_configured_on_host_5();
    scene.machine(5).authority_key = None;

    scene.assert_allows(scale_in(&[5]));
}

#[test]
fn the_configured_ca_host_may_leave_only_once_its_key_has_a_copy() {
    let mut scene = scene_with_ca_configured_on_host_5();
    scene.machine(5).authority_key = configured_key(Fact::Known(Some(CA_KEY_DIGIT.repeat(SHA256_DIGITS))));
    scene.assert_only_finding(scale_in(&[5]), Severity::Refuse, "ca-key-last", &["h5", CONFIGURED_KEY]);

    // This file has the same checksum.
    scene.certs_dir(2).files.push(ca_key());
    scene.assert_allows(scale_in(&[5]));
}

#[test]
fn the_configured_ca_host_may_not_leave_if_its_key_cannot_be_compared_with_a_copy() {
    let mut scene = scene_with_ca_configured_on_host_5();
    scene.certs_dir(2).files.push(ca_key());

    scene.machine(5).authority_key = configured_key(Fact::unknown("it may not be read"));
    scene.assert_only_finding(
        scale_in(&[5]),
        Severity::Refuse,
        "ca-key-last",
        &["h5", CONFIGURED_KEY, "it may not be read"],
    );

    scene.cluster.hosts.insert(host(5), Fact::unknown("nobody answers"));
    assert!(checks_with(&scene.assess(scale_in(&[5])), Severity::Refuse).iter().any(|c| c == "ca-key-last"));
}

#[test]
fn the_configured_ca_host_may_leave_if_the_key_is_on_another_host_instead() {
    let mut scene = scene_with_ca_configured_on_host_5();
    scene.machine(5).authority_key = configured_key(absent());
    scene.certs_dir(2).files.push(ca_key());

    scene.assert_allows(scale_in(&[5]));
}

/// The configuration says that the CA's key is on h5, but the file is not there. The only copy may be in
/// another directory of h5, so h5 may leave only once the key is found on another host.
#[test]
fn refuses_to_remove_a_host_whose_configured_ca_key_is_missing_until_it_is_found() {
    let mut scene = Scene::secure();
    scene.machine(5).authority_key = configured_key(absent());
    scene.assert_only_finding(
        scale_in(&[5]),
        Severity::Refuse,
        "ca-key-last",
        &["h5", CONFIGURED_KEY, "may be elsewhere", "configure the location of the CA's key"],
    );
    scene.assert_allows(scale_in(&[4]));

    scene.certs_dir(2).files.push(ca_key());
    assert!(!scene.assess(scale_in(&[5])).refused(), "host 2 has a key");
}

/// The CA's key is not at its configured path on the leaving host 5. But it may be in another directory
/// there, so the host must stay unless the separate inspection of the CA finds the key elsewhere.
#[test]
fn a_host_whose_configured_ca_key_is_missing_may_leave_if_the_ca_is_found_on_another_host() {
    let refusals_if_ca_is = |authority| {
        let mut scene = Scene::secure();
        scene.machine(5).authority_key = configured_key(absent());
        let request = scene.cluster.request(scale_in(&[5]));
        refusals_with_ca(&scene, authority, request, "ca-key-last")
    };

    let not_found = refusals_if_ca_is(Fact::unknown("no such file"));
    assert_refusal(&not_found, Some("no such file"));

    let found = refusals_if_ca_is(Fact::Known(valid_ca_on_host_1()));
    assert_eq!(found, Vec::<String>::new());
}

/// KWDB's installer lists the cluster's machines in the file `NODE`. If only the leaving host has that file,
/// the scale-in is refused, by the same check that protects the last copy of the CA's key.
#[test]
fn refuses_to_remove_the_last_host_with_the_installers_list_of_peers() {
    let peers = Peers { addresses: vec!["10.0.0.2".into()], ssh_port: Some(22), ssh_user: None };
    let mut scene = Scene::five_members();
    scene.machine(5).peers = Fact::Known(Some(peers.clone()));
    scene.assert_only_finding(
        scale_in(&[5]),
        Severity::Refuse,
        "ca-key-last",
        &["h5", "/etc/kaiwudb/info/NODE"],
    );

    scene.machine(1).peers = Fact::Known(Some(peers));
    scene.assert_allows(scale_in(&[5]));
}

fn severity_and_text(scene: &Scene, operation: Goal, check: &str) -> Option<(Severity, String)> {
    scene.finding(operation, check).map(|finding| (finding.severity, finding.to_string()))
}

fn last_key_finding_if_5_leaves(scene: &Scene) -> Option<(Severity, String)> {
    severity_and_text(scene, scale_in(&[5]), "ca-key-last")
}

const WHY_UNINSPECTED: &str = "nobody answers";

fn with_host_5_uninspected(mut scene: Scene) -> Scene {
    scene.cluster.hosts.insert(host(5), Fact::unknown(WHY_UNINSPECTED));
    scene
}

/// No inspected host has the CA's key, so it may be on host 5.
#[test]
fn refuses_an_uninspected_leaving_host_that_may_hold_the_only_ca_key() {
    let scene = with_host_5_uninspected(Scene::secure());

    let (severity, text) = last_key_finding_if_5_leaves(&scene).unwrap();
    assert_eq!(severity, Severity::Refuse);
    assert_contains_all(&text, &["host h5 leaves", WHY_UNINSPECTED, "configure the location"]);
    assert!(severity_and_text(&scene, replace(&[5], &[NEW_HOST]), "ca-key-last").is_some());
    assert_eq!(severity_and_text(&scene, scale_in(&[4]), "ca-key-last"), None, "host 4 was inspected");
}

#[test]
fn an_uninspected_host_may_leave_if_a_remaining_host_has_the_ca_key() {
    let mut scene = with_host_5_uninspected(Scene::secure());
    scene.certs_dir(2).files.push(ca_key());
    assert_eq!(last_key_finding_if_5_leaves(&scene), None);

    // A key does not count if it is unreadable, or does not match the CA's certificate.
    file_named(scene.certs_dir(2), "ca.key").sha256 = Some(Fact::unknown("it may not be read"));
    assert!(last_key_finding_if_5_leaves(&scene).is_some());

    *file_named(scene.certs_dir(2), "ca.key") = ca_key();
    set_key_match(scene.certs_dir(2), "ca.crt", KeyMatch::Differs);
    assert!(last_key_finding_if_5_leaves(&scene).is_some(), "the key on host 2 is that of another CA");
}

/// The leaving host 5 cannot be inspected, so it could have the only copy of the CA's key. The configuration
/// says that host 2 has the key, which is believed even if it cannot be verified.
#[test]
fn an_uninspected_host_may_leave_if_the_ca_key_is_configured_to_be_on_another_host() {
    let mut scene = with_host_5_uninspected(Scene::secure());
    scene.cluster.inventory.authority = Some(host(2));

    scene.machine(2).authority_key = configured_key(Fact::unknown("it may not be read"));
    assert_eq!(last_key_finding_if_5_leaves(&scene), None);

    scene.cluster.hosts.insert(host(2), Fact::unknown("nobody answers"));
    assert_eq!(last_key_finding_if_5_leaves(&scene), None);
}

/// The leaving host 5 cannot be inspected, so it could have the only copy of the CA's key.
#[test]
fn an_uninspected_host_may_not_leave_if_the_configured_ca_host_has_no_key() {
    let mut scene = with_host_5_uninspected(Scene::secure());
    scene.cluster.inventory.authority = Some(host(2));

    scene.machine(2).authority_key = None;
    assert!(last_key_finding_if_5_leaves(&scene).is_some(), "host 2 was inspected, and has no key");
}

#[test]
fn an_uninspected_host_may_leave_if_the_caller_states_that_no_host_has_the_ca_key() {
    let mut scene = with_host_5_uninspected(Scene::secure());
    scene.cluster.inventory.authority_elsewhere = true;
    assert_eq!(last_key_finding_if_5_leaves(&scene), None);
}

/// An insecure cluster has no CA whose key could be lost.
#[test]
fn an_uninspected_host_may_leave_a_cluster_that_is_known_to_be_insecure() {
    let insecure = Scene::five_members();
    assert_eq!(last_key_finding_if_5_leaves(&with_host_5_uninspected(insecure)), None);

    // If no host can be inspected, it is unknown whether the cluster is insecure.
    let mut scene = Scene::five_members();
    for facts in scene.cluster.hosts.values_mut() {
        *facts = Fact::unknown("nobody answers");
    }
    assert!(last_key_finding_if_5_leaves(&scene).is_some());
}

#[test]
fn no_ca_key_is_suspected_on_a_host_that_nobody_tried_to_inspect() {
    let mut scene = Scene::secure();
    // `hosts` has the result of each inspection, even of one that has failed.
    scene.cluster.hosts.remove(&host(5));

    assert_eq!(last_key_finding_if_5_leaves(&scene), None);
}

/// Host 5 cannot be inspected, so it may have the only copy of the CA's key. For a live node, `ca-key-last`
/// would refuse. A dead node's machine may never come back, so there is only a warning, and none if a
/// remaining host has a key.
#[test]
fn only_warns_that_the_uninspected_host_of_a_dead_node_may_hold_the_ca_key() {
    let mut scene = with_host_5_uninspected(Scene::secure());
    scene.cluster.kill(5);
    assert_eq!(last_key_finding_if_5_leaves(&scene), None);
    let (severity, text) = severity_and_text(&scene, scale_in(&[5]), "ca-key-unseen").unwrap();
    assert!(severity == Severity::Warn && text.contains("host h5 leaves"), "{text}");

    scene.certs_dir(2).files.push(ca_key());
    assert_eq!(severity_and_text(&scene, scale_in(&[5]), "ca-key-unseen"), None);
}

/// Returns the facts of the CA that issued the scene's certificates, with a matching key on h1.
fn valid_ca_on_host_1() -> AuthorityFacts {
    let own = cluster_ca_fingerprint();
    AuthorityFacts {
        place: "host h1".into(),
        fingerprint: own.clone(),
        not_after: jiff::Timestamp::MAX,
        can_sign: Fact::Known(true),
        key: Some(Fact::Known(KeyMatch::Fits)),
        build: Some(Fact::Known("V3.2.1".into())),
        key_file: Some(AuthorityKeyFile {
            host: host(1),
            path: "/etc/kaiwudb/certs/ca.key".into(),
            mode: None,
        }),
        trusted: [("host h1".to_owned(), Fact::Known(own))].into(),
        archive_only: Default::default(),
    }
}

/// Assesses `request` with these facts about the CA.
fn assess_with_ca(scene: &Scene, authority: Fact<AuthorityFacts>, request: &Request) -> Assessment {
    let mut observed = scene.observe();
    observed.authority = Some(authority);
    assess(&observed, request, &Policy::default())
}

/// Returns the refusals of `check`, given these facts about the CA.
fn refusals_with_ca(
    scene: &Scene,
    authority: Fact<AuthorityFacts>,
    request: Request,
    check: &str,
) -> Vec<String> {
    let found = assess_with_ca(scene, authority, &request);
    found.refusals().filter(|f| f.check == check).map(ToString::to_string).collect()
}

#[test]
fn warns_about_a_world_readable_ca_key_on_the_operators_machine() {
    let scene = Scene::secure();
    let unknown_mode = None;
    for (mode, warning_count) in [(Some(0o644), 1), (Some(0o600), 0), (unknown_mode, 0)] {
        let mut facts = valid_ca_on_host_1();
        facts.key_file =
            Some(AuthorityKeyFile { host: "operator".into(), path: "/safe/ca.key".into(), mode });
        let request = scene.cluster.request(scale_out(&[NEW_HOST]));

        let assessment = assess_with_ca(&scene, Fact::Known(facts), &request);

        let warnings: Vec<&Finding> =
            assessment.findings.iter().filter(|f| f.check == "ca-key-open").collect();
        assert_eq!(warnings.len(), warning_count, "{warnings:?}");
        assert!(warnings.iter().all(|f| f.to_string().contains("host operator: /safe/ca.key (mode 644)")));
    }
}

/// Returns the refusals about the CA for a scale-out whose certificates are made by `method`.
fn refusals_to_make_certificates(ca: AuthorityFacts, method: Certificates) -> Vec<String> {
    let scene = Scene::secure();
    let mut request = scene.cluster.request(scale_out(&[NEW_HOST]));
    request.options.certificates = method;
    refusals_with_ca(&scene, Fact::Known(ca), request, "certificates-authority")
}

/// The CA is on host h1. Each case changes one fact about it, and has the expected refusal, if any.
#[test]
fn refuses_to_make_certificates_with_an_unusable_ca_key() {
    type Change = fn(&mut AuthorityFacts);
    let cases: [(Change, Option<&str>); 4] = [
        (|_| {}, ACCEPTED),
        (|ca| ca.key = Some(Fact::Known(KeyMatch::Differs)), Some("its key does not match its certificate")),
        (|ca| ca.key = Some(Fact::Known(KeyMatch::NoKey)), Some("not a PEM private key")),
        (|ca| ca.can_sign = Fact::Known(false), Some("cannot be read on host h1")),
    ];

    for (change, expected) in cases {
        for method in [Certificates::Issue, Certificates::Archive] {
            let mut ca = valid_ca_on_host_1();
            change(&mut ca);

            assert_refusal(&refusals_to_make_certificates(ca, method), expected);
        }
    }
}

/// With `Issue`, certificates are made on the CA's host h1. With `Archive`, the new host makes them from an
/// archive with the CA's key.
#[test]
fn the_ca_host_needs_kwbase_only_if_certificates_are_made_there() {
    let mut ca = valid_ca_on_host_1();
    ca.build = Some(Fact::unknown("kwbase: the program is not there"));

    let on_ca_host = refusals_to_make_certificates(ca.clone(), Certificates::Issue);
    assert_refusal(&on_ca_host, Some("cannot be made on host h1: kwbase"));

    let on_new_host = refusals_to_make_certificates(ca, Certificates::Archive);
    assert_eq!(on_new_host, [""; 0]);
}

#[test]
fn refuses_to_issue_certificates_if_no_ca_is_configured() {
    let scene = Scene::secure();
    let mut request = scene.cluster.request(scale_out(&[NEW_HOST]));
    request.options.certificates = Certificates::Issue;
    let found = assess(&scene.cluster.observe(), &request, &Policy::default());
    assert!(found.refusals().any(|f| f.to_string().contains("no CA is configured")));
}

/// A CA normally needs 30 days left. For a repair, which replaces a lost machine, two hours are enough.
#[test]
fn only_a_repair_may_use_a_ca_that_expires_soon() {
    let severities = |scene: &Scene, goal, time_left: SignedDuration| {
        let mut ca = valid_ca_on_host_1();
        ca.not_after = scene.cluster.now + time_left;
        let mut request = scene.cluster.request(goal);
        request.options.certificates = Certificates::Issue;

        let assessment = assess_with_ca(scene, Fact::Known(ca), &request);
        let findings = assessment.findings.iter().filter(|f| f.check == "certificates-authority");
        Vec::from_iter(findings.map(|f| f.severity))
    };
    let ten_days = SignedDuration::from_hours(10 * 24);
    let one_hour = SignedDuration::from_hours(1);

    let mut scene = Scene::secure();
    assert_eq!(severities(&scene, replace(&[5], &[NEW_HOST]), ten_days), [Severity::Refuse]);

    scene.cluster.kill(5);
    let repair = Goal::ReplaceGone { nodes: vec![NodeId(5).into()], hosts: vec![host(NEW_HOST)] };
    assert_eq!(severities(&scene, repair.clone(), ten_days), [Severity::Warn]);
    assert_eq!(severities(&scene, repair, one_hour), [Severity::Refuse]);
}

/// Asserts the result of removing host 5, which has or may have the CA's key. The operator's machine has a
/// valid CA, to which `change` is applied.
#[track_caller]
fn assert_removal_of_5_with_operators_ca(change: fn(&mut AuthorityFacts), expected_refusal: Option<&str>) {
    let mut has_key = Scene::secure();
    has_key.certs_dir(5).files.push(ca_key());
    let may_have_key = with_host_5_uninspected(Scene::secure());

    for mut scene in [has_key, may_have_key] {
        // The caller's claim that the key is elsewhere must not replace the verification.
        scene.cluster.inventory.authority_elsewhere = true;

        let mut facts = valid_ca_on_host_1();
        facts.place = "the operator's machine".into();
        facts.key_file =
            Some(AuthorityKeyFile { host: "kwscale".into(), path: "/safe/ca.key".into(), mode: None });
        change(&mut facts);

        let request = scene.cluster.request(scale_in(&[5]));
        let found = refusals_with_ca(&scene, Fact::Known(facts), request, "ca-key-last");
        assert_refusal(&found, expected_refusal);
    }
}

/// Host 5 has or may have the CA's key, and may leave only if there is a copy.
#[test]
fn a_verified_ca_key_on_the_operators_machine_counts_as_a_copy() {
    let unchanged = |_: &mut AuthorityFacts| {};
    assert_removal_of_5_with_operators_ca(unchanged, ACCEPTED);

    let custom_issuer_without_key_file = |ca: &mut AuthorityFacts| {
        ca.key = None;
        ca.key_file = None;
    };
    assert_removal_of_5_with_operators_ca(custom_issuer_without_key_file, ACCEPTED);
}

/// Host 5 has or may have the CA's key, and may leave only if there is a copy. The operator's key must be
/// readable, match its certificate, and be of the CA that the cluster trusts. Each case spoils one of these
/// facts, and has the words of the refusal.
#[test]
fn an_unverified_ca_key_on_the_operators_machine_is_no_copy() {
    type Change = fn(&mut AuthorityFacts);
    let cases: [(Change, &str); 5] = [
        (|ca| ca.can_sign = Fact::Known(false), "cannot be read on the operator's machine"),
        (|ca| ca.key = Some(Fact::Known(KeyMatch::Differs)), "its key does not match its certificate"),
        (|ca| ca.key = Some(Fact::unknown("the host has no openssl")), "the host has no openssl"),
        // Another CA than the one that host h1 trusts.
        (|ca| ca.fingerprint = "ee".repeat(32), "host h1 trusts"),
        (|ca| ca.trusted = [("host h1".to_owned(), Fact::unknown("no route"))].into(), "host h1: no route"),
    ];

    for (change, words) in cases {
        assert_removal_of_5_with_operators_ca(change, Some(words));
    }
}

#[test]
fn the_host_with_the_only_ca_key_may_not_leave_if_the_inspection_of_the_ca_fails() {
    let mut scene = Scene::secure();
    scene.certs_dir(5).files.push(ca_key());
    let request = scene.cluster.request(scale_in(&[5]));
    let found = refusals_with_ca(&scene, Fact::unknown("no such file"), request, "ca-key-last");
    assert_refusal(&found, Some("no such file"));
}

/// The leaving host 5 has the CA's key in `/etc/kaiwudb/certs/ca.key`. The same path on the operator's
/// machine is no proof of a copy, because that machine may be host 5.
#[test]
fn the_cas_key_file_is_no_copy_if_it_is_or_may_be_on_the_leaving_host() {
    let mut scene = Scene::secure();
    scene.certs_dir(5).files.push(ca_key());
    let operators_machine = "kwscale".into();

    for (holder, path, words) in [
        (host(5), "/root/ca/ca.key", "is on host h5, which leaves"),
        (operators_machine, "/etc/kaiwudb/certs/ca.key", "may be the same file"),
    ] {
        let mut facts = valid_ca_on_host_1();
        facts.key_file = Some(AuthorityKeyFile { host: holder, path: path.into(), mode: None });
        let request = scene.cluster.request(scale_in(&[5]));
        let found = refusals_with_ca(&scene, Fact::Known(facts), request, "ca-key-last");
        assert_refusal(&found, Some(words));
    }
}

#[test]
fn an_unusable_root_client_certificate_causes_exactly_one_warning() {
    type Change = fn(&mut CertificateDirectory);
    let cases: [(Change, &str); 4] = [
        (|dir| certificate_of(dir, "client.root.crt").issuer = "CN=Else".into(), "but by CN=Else"),
        (
            |dir| certificate_of(dir, "client.root.crt").not_after = jiff::Timestamp::UNIX_EPOCH,
            "client.root.crt expired at 1970",
        ),
        (
            |dir| certificate_of(dir, "client.root.crt").purposes = Some(vec![SERVER_AUTH.into()]),
            "client.root.crt may not be used as that of a client",
        ),
        (
            |dir| {
                // If there is a separate CA for clients, it must be the issuer of root's certificate.
                let mut other = dir.file("ca.crt").unwrap().clone();
                other.name = "ca-client.crt".into();
                dir.files.push(other);
                certificate_of(dir, "ca-client.crt").subject = "CN=Clients".into();
            },
            "not issued by the CA of ca-client.crt there",
        ),
    ];

    for (change, words) in cases {
        let mut scene = Scene::secure();
        change(scene.certs_dir(NEW_HOST));
        let part_of_cure = "client.root.key of the cluster's CA";
        scene.assert_join_warns("host-credentials", &["h6", words, part_of_cure]);

        // There must be no second warning that the certificate expires soon.
        let found = scene.assess(scale_out(&[NEW_HOST]));
        assert!(!found.findings.iter().any(|f| f.check == "host-certificates-end"), "{words}");
    }
}

/// The CA's key is on host 1. If that host is declared gone, and certificates must be issued for its
/// replacement, the repair still needs the machine. The check `gone-needed` warns of that.
#[test]
fn repair_warns_to_keep_the_machine_of_the_ca_on() {
    let scene = Scene::secure();
    let warns = |gone, method| {
        let goal = Goal::ReplaceGone { nodes: vec![host(gone).into()], hosts: vec![host(NEW_HOST)] };
        let mut request = scene.cluster.request(goal);
        request.options.certificates = method;

        let authority = Fact::Known(valid_ca_on_host_1());
        assess_with_ca(&scene, authority, &request).verdicts().contains_key("gone-needed")
    };

    let ca_host = 1;
    let other_host = 2;
    assert!(warns(ca_host, Certificates::Issue));
    assert!(!warns(other_host, Certificates::Issue));
    assert!(!warns(ca_host, Certificates::Present));
}

//! Tests that the last copy of the CA's key does not leave with its host.

use crate::support::with_install;
use kwdb_scale_core::assess::Severity;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::host_facts::{AuthorityKey, CertificateFile, KeyMatch, Peers};
use kwdb_scale_core::owner::Owner;
use kwdb_scale_core::ports::{AuthorityFacts, AuthorityKeyFile};
use kwdb_scale_core::request::Goal;

use super::{
    CA_KEY_DIGIT, SHA256_DIGITS, ca_key_with_mode, file_named, refusals_with_ca, set_key_match,
    valid_ca_on_host_1,
};
use crate::assess_hosts::{ACCEPTED, NEW_HOST, Scene, absent, assert_contains_all, assert_refusal};
use crate::support::{checks_with, host, replace, scale_in};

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

#[test]
fn installed_host_inherits_the_installers_list_of_peers() {
    let peers = Peers { addresses: vec!["10.0.0.2".into()], ssh_port: Some(22), ssh_user: None };
    let mut scene = Scene::five_members();
    scene.machine(5).peers = Fact::Known(Some(peers));
    scene.machine(NEW_HOST).unit = absent();

    let replacement = replace(&[5], &[NEW_HOST]);
    assert!(scene.finding(replacement.clone(), "ca-key-last").is_some());

    assert_eq!(scene.finding(with_install(replacement), "ca-key-last"), None);
}

#[test]
fn installers_list_of_peers_is_not_sent_to_a_bare_host() {
    let peers = Peers { addresses: vec!["10.0.0.2".into()], ssh_port: Some(22), ssh_user: None };
    let mut scene = Scene::five_members();
    scene.machine(5).peers = Fact::Known(Some(peers));
    scene.machine(NEW_HOST).unit = absent();
    scene.machine(NEW_HOST).owner = Owner::Systemd { unit: "kaiwudb".to_owned() };
    let cure =
        |leaving: &[u32]| scene.finding(replace(leaving, &[NEW_HOST]), "ca-key-last").unwrap().cure.unwrap();

    assert_contains_all(&cure(&[5]), &["to a member that remains"]);
    assert_contains_all(&cure(&[1, 2, 3, 4, 5]), &["--install"]);
}

#[test]
fn key_goes_to_this_machine_if_no_member_remains() {
    let mut scene = Scene::secure();
    scene.certs_dir(1).files.push(ca_key());

    let finding = scene.finding(replace(&[1, 2, 3, 4, 5], &[NEW_HOST]), "ca-key-last").unwrap();

    assert_contains_all(&finding.cure.unwrap(), &["no member remains", "transport = \"local\""]);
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
    type Membership = fn(&mut AuthorityFacts);
    let cases: [(Membership, &str); 5] = [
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

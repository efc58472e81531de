//! Tests the checks on the files in a host's certificate directory.

use jiff::SignedDuration;
use kwdb_scale_core::assess::{Finding, Severity};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::host_facts::{CertificateDirectory, KeyMatch};
use kwdb_scale_core::policy::Policy;
use kwdb_scale_core::request::Certificates;

use super::{certificate_of, file_named, set_key_match};
use crate::assess_hosts::{NEW_HOST, Scene, absent, deploy_script_with};
use crate::support::{assess, scale_in, scale_out};

/// The OID of the key usage "TLS server authentication".
const SERVER_AUTH: &str = "1.3.6.1.5.5.7.3.1";

#[test]
fn refuses_a_new_host_with_unusable_certificates() {
    type Membership = fn(&mut CertificateDirectory);
    let cases: [(Membership, &str); 9] = [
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

#[test]
fn an_unusable_root_client_certificate_causes_exactly_one_warning() {
    type Membership = fn(&mut CertificateDirectory);
    let cases: [(Membership, &str); 4] = [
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

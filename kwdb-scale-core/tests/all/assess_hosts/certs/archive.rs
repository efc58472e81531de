//! Tests the checks on the archive from which `deploy.sh join` makes certificates.

use kwdb_scale_core::assess::Severity;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::host_facts::ScriptFacts;
use kwdb_scale_core::policy::Policy;
use kwdb_scale_core::ports::AuthorityFacts;
use kwdb_scale_core::request::Certificates;

use super::cluster_ca_fingerprint;
use crate::assess_hosts::{NEW_HOST, Scene, absent, assert_contains_all, assert_refusal, deploy_script_with};
use crate::support::{assess, host, scale_out};

/// Returns a secure scene whose new host has a certificate archive where `deploy.sh join` reads it.
fn scene_with_archive(change: impl Fn(&mut ScriptFacts)) -> Scene {
    let mut scene = Scene::secure();
    scene.cluster.host_mut(NEW_HOST).script = deploy_script_with(change);
    scene
}

/// Returns the refusals of a scale-out that requests certificates from the CA archive.
fn refusals_if_archive_is_requested(scene: &Scene) -> Vec<String> {
    let mut observation = scene.observe();
    observation.authority = Some(Fact::Known(AuthorityFacts {
        place: "host h1".into(),
        fingerprint: cluster_ca_fingerprint(),
        not_after: jiff::Timestamp::MAX,
        can_sign: Fact::Known(true),
        key: None,
        build: None,
        key_file: None,
        trusted: [("host h1".to_owned(), Fact::Known(cluster_ca_fingerprint()))].into(),
        archive_only: [host(NEW_HOST)].into(),
    }));

    let mut request = scene.cluster.request(scale_out(&[NEW_HOST]));
    request.options.certificates = Certificates::Archive;
    let assessment = assess(&observation, &request, &Policy::default());
    assessment.refusals().map(ToString::to_string).collect()
}

fn remove_certificates_of_new_host(scene: &mut Scene) {
    scene.cluster.host_mut(NEW_HOST).can_authenticate = Fact::Known(false);
    scene.machine(NEW_HOST).certificates = absent();
}

#[track_caller]
fn assert_refused_if_certificates_are_requested_from_archive(scene: &Scene, reason: &str) {
    let refusals = refusals_if_archive_is_requested(scene);
    assert_refusal(&refusals, Some(reason));
    assert_contains_all(&refusals[0], &["script-join", "move it away"]);
}

/// Asserts that the new host's archive does not make up for missing certificates.
#[track_caller]
fn assert_refused_if_host_has_no_certificates(mut scene: Scene) {
    remove_certificates_of_new_host(&mut scene);
    let assessment = scene.assess(scale_out(&[NEW_HOST]));
    assert!(assessment.refusals().any(|f| f.check == "host-certificates"), "{:#?}", assessment.findings);
}

#[test]
fn accepts_a_certificate_archive_of_the_clusters_ca() {
    let mut scene = scene_with_archive(|s| s.archive_authority = Some(Fact::Known(cluster_ca_fingerprint())));
    scene.assert_allows(scale_out(&[NEW_HOST]));
    assert_eq!(refusals_if_archive_is_requested(&scene), [""; 0]);

    // deploy.sh makes the certificates from the archive, so the new host needs none beforehand.
    remove_certificates_of_new_host(&mut scene);
    scene.assert_allows(scale_out(&[NEW_HOST]));
}

/// `deploy.sh join` makes the new host's certificates from an archive on that host. A damaged one is refused
/// whether or not the request asks for such certificates.
#[test]
fn refuses_a_damaged_certificate_archive() {
    let scene =
        scene_with_archive(|s| s.archive_fault = Some("/opt/k/kaiwudb_certs.tar.gz is damaged".into()));

    let part_of_cure = "certificates from the CA archive";
    scene.assert_join_refused("script-join", &["h6", "is damaged", part_of_cure]);
    assert_refused_if_certificates_are_requested_from_archive(&scene, "is damaged");
    assert_refused_if_host_has_no_certificates(scene);
}

/// `deploy.sh join` makes the new host's certificates from an archive on that host. One of another CA is
/// refused whether or not the request asks for such certificates.
#[test]
fn refuses_a_certificate_archive_of_another_ca() {
    let other_fingerprint = "ee".repeat(32);
    let scene = scene_with_archive(|s| s.archive_authority = Some(Fact::Known(other_fingerprint.clone())));

    // Messages shorten the SHA-256 fingerprint. Any of the hosts h1 to h6 may be named for comparison.
    let another_ca = "to another CA (eeeeeeeeeeeeeeee)";
    let differs_from_a_host = format!("{another_ca} than on host h");
    let part_of_cure = "certificates from the CA archive";
    scene.assert_join_refused("script-join", &["h6", differs_from_a_host.as_str(), part_of_cure]);
    assert_refused_if_certificates_are_requested_from_archive(
        &scene,
        &format!("{another_ca} than the cluster's"),
    );
    assert_refused_if_host_has_no_certificates(scene);
}

/// `deploy.sh join` makes the new host's certificates from an archive on that host.
#[test]
fn an_unreadable_certificate_archive_is_only_a_note_if_the_host_has_certificates() {
    let scene = scene_with_archive(|s| s.archive_authority = Some(Fact::unknown("no tar")));

    scene.assert_allows(scale_out(&[NEW_HOST]));
    scene.assert_only_finding(
        scale_out(&[NEW_HOST]),
        Severity::Info,
        "host-untold",
        &["archive of certificates holds: no tar"],
    );
}

/// Without `tar` on the new host, it is unknown whether the CA in the archive is the cluster's.
#[test]
fn refuses_an_unreadable_certificate_archive_if_certificates_must_be_made_from_it() {
    let scene = scene_with_archive(|s| s.archive_authority = Some(Fact::unknown("no tar")));

    assert_refused_if_certificates_are_requested_from_archive(&scene, "is the cluster's is unknown: no tar");
    assert_refused_if_host_has_no_certificates(scene);
}

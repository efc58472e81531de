//! Tests the checks that the CA can issue certificates, and that its key is private.

use jiff::SignedDuration;
use kwdb_scale_core::assess::{Finding, Severity};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::host_facts::{AuthorityKey, KeyMatch};
use kwdb_scale_core::policy::Policy;
use kwdb_scale_core::ports::{AuthorityFacts, AuthorityKeyFile};
use kwdb_scale_core::request::{Certificates, Goal};
use kwdb_scale_core::topology::NodeId;

use super::{
    CA_KEY_DIGIT, SHA256_DIGITS, assess_with_ca, ca_key_with_mode, refusals_with_ca, valid_ca_on_host_1,
};
use crate::assess_hosts::{ACCEPTED, NEW_HOST, Scene, assert_refusal};
use crate::support::{assess, checks_with, host, replace, scale_in, scale_out};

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

fn refusals_to_make_certificates(ca: AuthorityFacts, method: Certificates) -> Vec<String> {
    let scene = Scene::secure();
    let mut request = scene.cluster.request(scale_out(&[NEW_HOST]));
    request.options.certificates = method;
    refusals_with_ca(&scene, Fact::Known(ca), request, "certificates-authority")
}

/// The CA is on host h1. Each case changes one fact about it, and has the expected refusal, if any.
#[test]
fn refuses_to_make_certificates_with_an_unusable_ca_key() {
    type Membership = fn(&mut AuthorityFacts);
    let cases: [(Membership, Option<&str>); 4] = [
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

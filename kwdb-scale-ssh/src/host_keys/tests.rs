//! Tests of the host key policies, with generated files and certificates.

use std::os::unix::fs::PermissionsExt;

use russh::keys::key::safe_rng;
use russh::keys::ssh_key::certificate::Builder;
use russh::keys::{PrivateKey, PublicKey};

use super::*;

fn random_key() -> PrivateKey {
    PrivateKey::random(&mut safe_rng(), Algorithm::Ed25519).unwrap()
}

fn bare_key(key: &PrivateKey) -> PublicKeyOrCertificate {
    PublicKey::new(key.public_key().key_data().clone(), "").into()
}

fn public_text(key: &PrivateKey) -> String {
    PublicKey::new(key.public_key().key_data().clone(), "").to_openssh().unwrap()
}

fn node_verifier(policy: &HostKeyPolicy) -> HostCheck {
    HostCheck::load(&SshHost::new("Node.Example.com", "root", policy.clone()).port(2222)).unwrap()
}

/// Writes `content` to a known_hosts file, and returns it with a strict policy that reads it.
/// The policy also names the missing file `/nonexistent/known_hosts`.
fn strict_policy_with_file(content: &str) -> (tempfile::NamedTempFile, HostKeyPolicy) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), content).unwrap();
    let policy = HostKeyPolicy::Strict { files: vec!["/nonexistent/known_hosts".into(), file.path().into()] };
    (file, policy)
}

/// `node_verifier` checks the host `node.example.com` on port 2222.
#[test]
fn strict_policy_accepts_only_the_listed_key() {
    let key = random_key();
    let other = random_key();
    let known = format!(
        "\
# mine
[node.example.com]:2222 {}
",
        public_text(&key)
    );
    let (file, policy) = strict_policy_with_file(&known);

    node_verifier(&policy).check(&bare_key(&key)).unwrap();

    let error = node_verifier(&policy).check(&bare_key(&other)).unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Authentication);
    let conflicting_line = format!("{}:2", file.path().display());
    let fingerprint = other.fingerprint(HashAlg::Sha256).to_string();
    assert!(error.to_string().contains(&conflicting_line), "{error}");
    assert!(error.to_string().contains(&fingerprint), "{error}");
}

/// `node_verifier` checks the host `node.example.com` on port 2222. As in OpenSSH, an entry without the port
/// is trusted there too.
#[test]
fn a_key_that_differs_from_an_entry_without_the_port_is_unknown_rather_than_changed() {
    let key = random_key();
    let other = random_key();
    let (file, policy) = strict_policy_with_file(&format!("node.example.com {}\n", public_text(&key)));
    node_verifier(&policy).check(&bare_key(&key)).unwrap();

    let error = node_verifier(&policy).check(&bare_key(&other)).unwrap_err();

    // The error for an unknown key names the host and every file that was searched.
    let other_file_of_the_policy = "/nonexistent/known_hosts";
    let named = ["'[node.example.com]:2222'", file.path().to_str().unwrap(), other_file_of_the_policy];
    assert!(named.iter().all(|n| error.to_string().contains(n)), "{error}");
}

/// The first file of a policy is the user's own, to which a new key would be added.
#[test]
fn an_unknown_key_is_rejected_with_advice_if_the_users_file_is_dev_null() {
    let key = random_key();
    let (global, _) = strict_policy_with_file(&format!("node.example.com {}\n", public_text(&key)));

    for policy in [
        HostKeyPolicy::Strict { files: vec!["/dev/null".into(), global.path().into()] },
        HostKeyPolicy::AcceptNew {
            file: "/dev/null".into(),
            also: vec![global.path().into()],
            hashed: false,
        },
    ] {
        node_verifier(&policy).check(&bare_key(&key)).expect("a key in the global file still works");

        let error = node_verifier(&policy).check(&bare_key(&random_key())).unwrap_err();
        assert_eq!(error.kind(), PortErrorKind::Authentication);
        assert!(error.to_string().contains("'UserKnownHostsFile ~/.ssh/known_hosts'"), "{error}");
    }
}

#[test]
fn no_other_file_is_advised_if_only_the_global_file_is_dev_null() {
    let (users_file, _) =
        strict_policy_with_file(&format!("node.example.com {}\n", public_text(&random_key())));
    let global_file = "/dev/null";
    let policy = HostKeyPolicy::Strict { files: vec![users_file.path().into(), global_file.into()] };

    let error = node_verifier(&policy).check(&bare_key(&random_key())).unwrap_err();
    assert!(!error.to_string().contains("UserKnownHostsFile"), "{error}");
}

#[test]
fn revoked_keys_are_never_accepted() {
    let key = random_key();
    let other = random_key();
    let (_known, policy) =
        strict_policy_with_file(&format!("[node.example.com]:2222 {}\n", public_text(&key)));
    let pinned = HostKeyPolicy::Pinned { fingerprints: vec![key.fingerprint(HashAlg::Sha256).to_string()] };

    let file = tempfile::NamedTempFile::new().unwrap();
    let load_with_revoked = |policy: &HostKeyPolicy, content: &str| {
        std::fs::write(file.path(), content).unwrap();
        let host = SshHost::new("Node.Example.com", "root", policy.clone()).port(2222);
        HostCheck::load(&host.revoked_keys(file.path()))
    };

    // Both policies trust `key` unless it is revoked.
    for policy in [&policy, &pinned] {
        let other_revoked = load_with_revoked(policy, &format!("{}\n", public_text(&other))).unwrap();
        other_revoked.check(&bare_key(&key)).unwrap();

        let list = format!(
            "\
# gone
{}
",
            public_text(&key)
        );
        let revoked_on_line_2 = load_with_revoked(policy, &list).unwrap();
        let error = revoked_on_line_2.check(&bare_key(&key)).unwrap_err();
        assert_eq!(error.kind(), PortErrorKind::Authentication);
        assert!(error.to_string().contains(&format!("{}:2 revokes", file.path().display())), "{error}");
    }
}

#[test]
fn an_unparsable_file_of_revoked_keys_is_an_error() {
    let (_known, policy) = strict_policy_with_file("");
    let file = tempfile::NamedTempFile::new().unwrap();
    // `SSHKRL` begins OpenSSH's binary format, which is not supported.
    std::fs::write(file.path(), format!("{}\nSSHKRL\n", public_text(&random_key()))).unwrap();
    let host = SshHost::new("h", "root", policy).revoked_keys(file.path());

    let error = HostCheck::load(&host).unwrap_err();

    assert!(error.to_string().starts_with("line 2 of the file of revoked host keys"), "{error}");
}

#[test]
fn a_missing_file_of_revoked_keys_is_an_error() {
    let (_known, policy) = strict_policy_with_file("");
    let host = SshHost::new("h", "root", policy).revoked_keys("/nonexistent/revoked");

    let error = HostCheck::load(&host).unwrap_err();

    assert!(error.to_string().contains("/nonexistent/revoked"), "{error}");
}

#[test]
fn an_unreadable_known_hosts_file_is_an_error() {
    // A directory cannot be read as a file, even by root.
    let dir = tempfile::tempdir().unwrap();
    let policy = HostKeyPolicy::Strict { files: vec![dir.path().into()] };

    let error = HostCheck::load(&SshHost::new("h", "root", policy)).unwrap_err();
    assert!(error.to_string().contains(dir.path().to_str().unwrap()), "{error}");
}

#[test]
fn pinned_policy_accepts_only_the_listed_fingerprints() {
    let key = random_key();
    let other = random_key();
    let pin = |key: &PrivateKey| key.fingerprint(HashAlg::Sha256).to_string();

    let policy = HostKeyPolicy::Pinned { fingerprints: vec![pin(&other), pin(&key)] };
    policy.check().unwrap();
    node_verifier(&policy).check(&bare_key(&key)).unwrap();

    let policy = HostKeyPolicy::Pinned { fingerprints: vec![pin(&other)] };
    let error = node_verifier(&policy).check(&bare_key(&key)).unwrap_err();
    assert!(error.to_string().contains(&pin(&key)), "{error}");
}

#[test]
fn a_pinned_policy_needs_valid_fingerprints() {
    // A policy with a malformed fingerprint, or with none, is itself invalid.
    for wrong in ["", "SHA256:", "MD5:00", "SHA256:AAAA"] {
        let policy = HostKeyPolicy::Pinned { fingerprints: vec![wrong.into()] };
        assert_eq!(policy.check().unwrap_err().kind(), PortErrorKind::Config, "{wrong}");
    }
    assert!(HostKeyPolicy::Pinned { fingerprints: vec![] }.check().is_err());
}

/// `node_verifier` checks the host `node.example.com` on port 2222.
#[test]
fn accept_new_records_the_first_key_and_rejects_a_changed_one() {
    let key = random_key();
    let other = random_key();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("known_hosts");
    let policy =
        HostKeyPolicy::AcceptNew { file: file.clone(), also: vec![dir.path().join("also")], hashed: false };

    // The key is presented twice, and recorded once.
    node_verifier(&policy).check(&bare_key(&key)).unwrap();
    node_verifier(&policy).check(&bare_key(&key)).unwrap();
    assert_eq!(
        std::fs::read_to_string(&file).unwrap(),
        format!("[node.example.com]:2222 {}\n", public_text(&key))
    );
    assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);

    let error = node_verifier(&policy).check(&bare_key(&other)).unwrap_err();
    let conflicting_line = format!("{}:1", file.display());
    assert!(error.to_string().contains(&conflicting_line), "{error}");
}

#[test]
fn accept_new_keeps_a_last_line_that_has_no_line_break() {
    let key = random_key();
    let revoked = random_key();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("known_hosts");
    let policy = HostKeyPolicy::AcceptNew { file: file.clone(), also: vec![], hashed: false };
    std::fs::write(&file, format!("@revoked * {}", public_text(&revoked))).unwrap();

    node_verifier(&policy).check(&bare_key(&key)).unwrap();

    assert_eq!(std::fs::read_to_string(&file).unwrap().lines().count(), 2, "the revocation and the new key");
    let error = node_verifier(&policy).check(&bare_key(&revoked)).unwrap_err();
    assert!(error.to_string().contains("revokes"), "{error}");
}

#[test]
fn accept_new_respects_the_keys_of_read_only_files() {
    let key = random_key();
    let other = random_key();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("known_hosts");
    let policy =
        HostKeyPolicy::AcceptNew { file: file.clone(), also: vec![dir.path().join("also")], hashed: false };

    // The files in `also` are only read. This one lists `other` for the host, so `key` is not new but
    // changed, and nothing is recorded.
    std::fs::write(dir.path().join("also"), format!("[node.example.com]:2222 {}", public_text(&other)))
        .unwrap();
    assert!(node_verifier(&policy).check(&bare_key(&key)).is_err());
    node_verifier(&policy).check(&bare_key(&other)).unwrap();
    assert!(!file.exists());
}

#[test]
fn accept_new_rejects_a_key_that_it_cannot_record() {
    let key = random_key();
    let dir = tempfile::tempdir().unwrap();

    // The file cannot be created, because its directory does not exist.
    let policy =
        HostKeyPolicy::AcceptNew { file: dir.path().join("absent/known_hosts"), also: vec![], hashed: false };
    let error = node_verifier(&policy).check(&bare_key(&key)).unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::NotFound, "{error}");
}

/// Returns `true` if `ssh-keygen` is installed. In CI, panics if it is not.
fn has_ssh_keygen() -> bool {
    let is_installed = std::process::Command::new("ssh-keygen").arg("-?").output().is_ok();
    assert!(is_installed || std::env::var_os("CI").is_none(), "ssh-keygen is not installed");
    if !is_installed {
        eprintln!("not run, because ssh-keygen is not installed: the search for a hashed name by OpenSSH");
    }
    is_installed
}

/// Both this crate and `ssh-keygen -F` must find the hashed entry.
#[test]
fn a_new_key_is_recorded_under_a_hash_as_ssh_does() {
    let key = random_key();
    let other = random_key();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("known_hosts");
    let policy = HostKeyPolicy::AcceptNew { file: file.clone(), also: vec![], hashed: true };
    let hosts = [("Node.Example.com", 2222), ("10.0.0.1", 22), ("::1", 22)];

    // For each host, the first check records the key and the second finds it again.
    for (address, port) in hosts {
        let verifier = || HostCheck::load(&SshHost::new(address, "root", policy.clone()).port(port)).unwrap();
        verifier().check(&bare_key(&key)).unwrap();
        verifier().check(&bare_key(&key)).unwrap();
        let changed_key = verifier().check(&bare_key(&other)).unwrap_err();
        assert!(changed_key.to_string().contains("has a different one"));
    }

    let text = std::fs::read_to_string(&file).unwrap();
    let names: std::collections::BTreeSet<&str> =
        text.lines().map(|line| line.split_once(' ').unwrap().0).collect();
    assert_eq!(text.lines().count(), hosts.len(), "{text}");
    assert_eq!(names.len(), hosts.len(), "{text}");
    let hash_prefix = "|1|";
    assert!(names.iter().all(|name| name.starts_with(hash_prefix)), "{text}");
    assert!(!text.contains("example"), "{text}");

    assert_ssh_keygen_finds_in_order(&file, &["[node.example.com]:2222", "10.0.0.1", "::1"]);
}

fn assert_ssh_keygen_finds_in_order(file: &std::path::Path, names: &[&str]) {
    if !has_ssh_keygen() {
        return;
    }

    let text = std::fs::read_to_string(file).unwrap();
    for (line, &name) in (1..).zip(names) {
        let found =
            std::process::Command::new("ssh-keygen").args(["-F", name, "-f"]).arg(file).output().unwrap();
        let found = String::from_utf8(found.stdout).unwrap();
        assert!(found.contains(&format!("found: line {line}")), "{name}: {found}");
        assert!(found.contains(text.lines().nth(line - 1).unwrap()), "{name}: {found}");
    }
}

#[test]
fn types_of_known_host_keys_are_requested_first() {
    let rsa = "ssh-rsa AAAAB3NzaC1yc2EAAAADAQABAAAAgQC7vbqajDw4o6gJy8UtmIbkcpnkO3Kwc4qsEnSZp/TR+fQi62F79RHWmwKOtFmwteURgLbj7D/WGuNLGOfa/2vse3G2eHnHl5CB8ruRX9fBl/KgwCVr2JaEuUm66bBQeP5XeBotdR4cvX38uPYivCDdPjJ1QWPdspTBKcxeFbccDw==";
    let (_file, policy) = strict_policy_with_file(&format!("[node.example.com]:2222 {rsa}\n"));

    let algorithms = node_verifier(&policy).algorithms();

    // An RSA key has two algorithms: with SHA-512 and with SHA-256.
    assert!(
        algorithms.iter().take(2).all(|a| matches!(a, Algorithm::Rsa { hash: Some(_) })),
        "{algorithms:?}"
    );
    assert_eq!(algorithms.len(), ALGORITHMS.len(), "the others are still offered");
    assert!(!node_verifier(&policy).has_known_ca(), "without a CA, no certificate type is requested");
}

const DAY: u64 = 86_400;

/// The fields of a certificate to sign. Days count from now. The default is valid for `node.example.com`.
struct Cert {
    kind: CertType,
    principals: Vec<&'static str>,
    from_day: i64,
    to_day: i64,
    has_critical_option: bool,
}

impl Default for Cert {
    fn default() -> Self {
        Self {
            kind: CertType::Host,
            principals: vec!["node.example.com"],
            from_day: -1,
            to_day: 1,
            has_critical_option: false,
        }
    }
}

impl Cert {
    fn sign(&self, authority: &PrivateKey, key: &PrivateKey) -> PublicKeyOrCertificate {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
        let day = |n: i64| now.saturating_add_signed(n * i64::try_from(DAY).unwrap());
        let mut builder = Builder::new_with_random_nonce(
            &mut safe_rng(),
            key.public_key(),
            day(self.from_day),
            day(self.to_day),
        )
        .unwrap();
        builder.cert_type(self.kind).unwrap();
        if self.principals.is_empty() {
            builder.all_principals_valid().unwrap();
        }
        for principal in &self.principals {
            builder.valid_principal(*principal).unwrap();
        }
        if self.has_critical_option {
            builder.critical_option("force-command", "x").unwrap();
        }
        builder.sign(authority).unwrap().into()
    }
}

fn verifier_that_trusts_ca(authority: &PrivateKey) -> (tempfile::NamedTempFile, HostCheck) {
    let (file, policy) = strict_policy_with_file(&format!(
        "@cert-authority *.example.com,[*.example.com]:* {}\n",
        public_text(authority)
    ));
    (file, node_verifier(&policy))
}

#[test]
fn a_valid_certificate_from_a_known_ca_is_accepted() {
    let authority = random_key();
    let key = random_key();
    let (_file, verifier) = verifier_that_trusts_ca(&authority);
    assert!(verifier.has_known_ca());

    // The default is a host certificate for `node.example.com`, valid from yesterday until tomorrow.
    verifier.check(&Cert::default().sign(&authority, &key)).unwrap();
    verifier
        .check(&Cert { principals: vec!["x", "node.example.com"], ..Cert::default() }.sign(&authority, &key))
        .unwrap();
}

#[test]
fn an_invalid_certificate_from_a_known_ca_is_rejected() {
    let authority = random_key();
    let key = random_key();
    let (_file, verifier) = verifier_that_trusts_ca(&authority);

    // The default certificate is valid. A principal must be exactly `node.example.com`. Days count from now.
    let wrong_host = "is not for";
    let invalid_certificates = [
        (Cert { kind: CertType::User, ..Cert::default() }, "not a host certificate"),
        (Cert { principals: vec!["other.example.com"], ..Cert::default() }, "other.example.com"),
        (Cert { principals: vec!["*.example.com", "node.example.co?"], ..Cert::default() }, wrong_host),
        (Cert { principals: vec!["Node.Example.com"], ..Cert::default() }, wrong_host),
        (Cert { principals: vec![], ..Cert::default() }, wrong_host),
        (Cert { from_day: -2, to_day: -1, ..Cert::default() }, "not valid now"),
        (Cert { from_day: 1, to_day: 2, ..Cert::default() }, "not valid now"),
        (Cert { has_critical_option: true, ..Cert::default() }, "critical option"),
    ];
    for (certificate, expected) in invalid_certificates {
        let error = verifier.check(&certificate.sign(&authority, &key)).unwrap_err();
        assert_eq!(error.kind(), PortErrorKind::Authentication);
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[test]
fn the_key_of_a_known_ca_is_rejected_as_a_host_key() {
    let authority = random_key();
    let (_file, verifier) = verifier_that_trusts_ca(&authority);

    assert!(verifier.check(&bare_key(&authority)).is_err());
}

#[test]
fn a_certificate_from_an_unknown_ca_is_accepted_only_if_its_key_is_listed() {
    let authority = random_key();
    let unknown_authority = random_key();
    let key = random_key();
    let certificate = Cert::default().sign(&unknown_authority, &key);

    let known = format!("@cert-authority * {}\n", public_text(&authority));
    let (_file, policy) = strict_policy_with_file(&known);
    assert!(node_verifier(&policy).check(&certificate).is_err());

    let (_file, policy) =
        strict_policy_with_file(&format!("{known}[node.example.com]:2222 {}\n", public_text(&key)));
    node_verifier(&policy).check(&certificate).unwrap();
}

#[test]
fn a_certificate_is_rejected_if_its_ca_or_its_key_is_revoked() {
    let authority = random_key();
    let key = random_key();
    let known = format!("@cert-authority * {}\n", public_text(&authority));

    for revoked in [&authority, &key] {
        let (_file, policy) =
            strict_policy_with_file(&format!("{known}@revoked * {}\n", public_text(revoked)));
        let error = node_verifier(&policy).check(&Cert::default().sign(&authority, &key)).unwrap_err();
        assert!(error.to_string().contains("revokes"), "{error}");
    }
}

#[test]
fn a_revoked_certificate_revokes_its_key() {
    let authority = random_key();
    let key = random_key();
    let presented = Cert::default().sign(&authority, &key);
    let revoked = presented.certificate().unwrap().to_openssh().unwrap();
    let host = "[node.example.com]:2222";
    let known = format!(
        "\
@cert-authority * {authority}
{host} {key}
@revoked {host} {revoked}
",
        authority = public_text(&authority),
        key = public_text(&key)
    );
    let (file, policy) = strict_policy_with_file(&known);

    // Rejected: the certificate, the bare key, and another certificate for the same key.
    for presented in [&presented, &bare_key(&key), &Cert::default().sign(&authority, &key)] {
        let error = node_verifier(&policy).check(presented).unwrap_err();
        assert_eq!(error.kind(), PortErrorKind::Authentication);
        assert!(error.to_string().contains(&format!("{}:3 revokes", file.path().display())), "{error}");
    }
}

#[test]
fn a_ca_is_not_trusted_if_a_certificate_of_its_own_key_is_revoked() {
    let authority = random_key();
    let certificate_of_authority = Cert::default().sign(&random_key(), &authority);
    let revoked = certificate_of_authority.certificate().unwrap().to_openssh().unwrap();
    let (_file, policy) = strict_policy_with_file(&format!(
        "\
@cert-authority * {}
@revoked [node.example.com]:2222 {revoked}
",
        public_text(&authority)
    ));

    let error = node_verifier(&policy).check(&Cert::default().sign(&authority, &random_key())).unwrap_err();
    assert!(error.to_string().contains("revokes"), "{error}");
}

#[test]
fn an_unparsable_revoked_line_blocks_connections_to_that_host() {
    let key = random_key();
    let host = "[node.example.com]:2222";
    let known = format!(
        "\
{host} {}
@revoked {host} ssh-ed25519 AAAA
",
        public_text(&key)
    );
    let (file, policy) = strict_policy_with_file(&known);

    let error =
        HostCheck::load(&SshHost::new("node.example.com", "root", policy.clone()).port(2222)).unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Config);
    assert!(error.to_string().starts_with(&format!("{}:2 revokes", file.path().display())), "{error}");

    // Other hosts are not affected.
    HostCheck::load(&SshHost::new("other.example.com", "root", policy)).unwrap();
}

//! Tests the steps before a login: connecting, agreeing on algorithms and verifying the host key.

use std::path::Path;
use std::process::Command;

use kwdb_scale_core::ports::PortErrorKind;
use kwdb_scale_sim::process::refusing_address;
use kwdb_scale_ssh::{HostKeyPolicy, KeyFile, SshHost};

use super::{assert_login_fails, host_accepting_new_keys, host_with_policy, log_in};
use crate::NO_PASSPHRASE;
use crate::sshd::{Sshd, installed, key, keygen, public};

fn fingerprint_of(key_file: &Path) -> String {
    let output = Command::new("ssh-keygen").arg("-lf").arg(key_file).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    // The first word is the size of the key.
    text.split_whitespace().nth(1).unwrap().to_owned()
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn host_keys_are_verified_under_each_policy() {
    let Some(program) = installed() else { return };
    // The server has two host keys: `host` and `rsa`.
    let dir = tempfile::tempdir().unwrap();
    key(dir.path(), "host", "ed25519", NO_PASSPHRASE);
    let rsa = key(dir.path(), "rsa", "rsa", NO_PASSPHRASE);
    let id = key(dir.path(), "id", "ed25519", NO_PASSPHRASE);
    std::fs::write(dir.path().join("authorized_keys"), public(&id)).unwrap();
    let sshd = Sshd::start_in(dir, &program, &format!("HostKey {}", rsa.display()));
    let file = sshd.path("recorded");

    assert_accept_new_records_the_key_once(&sshd, &file).await;
    assert_accept_new_rejects_a_changed_key(&sshd, &file).await;
    assert_strict_asks_for_the_listed_type_of_key(&sshd, &file, &rsa).await;
    assert_strict_finds_a_key_under_an_alias(&sshd, &file, &rsa).await;
    assert_pinned_accepts_only_its_fingerprint(&sshd).await;
}

async fn assert_accept_new_records_the_key_once(sshd: &Sshd, file: &Path) {
    let logins_before = sshd.logins();
    // The key is recorded on the first connection and verified on the second.
    for _ in 0..2 {
        log_in(host_accepting_new_keys(sshd, file)).await.unwrap();
    }
    let recorded = std::fs::read_to_string(file).unwrap();
    assert_eq!(recorded.lines().count(), 1, "{recorded}");
    let known = format!("[127.0.0.1]:{} ssh-ed25519 ", sshd.port);
    assert!(recorded.starts_with(&known), "{recorded}");
    assert_eq!(sshd.logins(), logins_before + 2, "{}", sshd.log());
}

async fn assert_accept_new_rejects_a_changed_key(sshd: &Sshd, file: &Path) {
    let logins_before = sshd.logins();
    let other = key(sshd.dir.path(), "other", "ed25519", NO_PASSPHRASE);
    let other_key_on_line_2 = format!(
        "\
# once
[127.0.0.1]:{} {}",
        sshd.port,
        public(&other)
    );
    std::fs::write(file, other_key_on_line_2).unwrap();
    let error = assert_login_fails(host_accepting_new_keys(sshd, file)).await;
    assert_eq!(error.kind(), PortErrorKind::Authentication);
    assert!(error.to_string().contains(&format!("{}:2", file.display())), "{error}");
    assert_eq!(sshd.logins(), logins_before, "no login follows a rejected host key: {}", sshd.log());
}

async fn assert_strict_asks_for_the_listed_type_of_key(sshd: &Sshd, file: &Path, rsa: &Path) {
    let logins_before = sshd.logins();
    let host = host_with_policy(sshd, HostKeyPolicy::Strict { files: vec![file.into()] });
    std::fs::write(file, format!("[127.0.0.1]:{} {}", sshd.port, public(rsa))).unwrap();

    log_in(host).await.unwrap();
    assert_eq!(sshd.logins(), logins_before + 1, "{}", sshd.log());
}

async fn assert_strict_finds_a_key_under_an_alias(sshd: &Sshd, file: &Path, rsa: &Path) {
    let logins_before = sshd.logins();
    let host = host_with_policy(sshd, HostKeyPolicy::Strict { files: vec![file.into()] });

    // A key that is listed under an alias counts only with `known_as`, which ignores case.
    std::fs::write(file, format!("alias {}", public(rsa))).unwrap();
    assert!(assert_login_fails(host.clone()).await.to_string().contains(file.to_str().unwrap()));
    log_in(host.known_as("Alias")).await.unwrap();
    assert_eq!(sshd.logins(), logins_before + 1, "no login follows a rejected host key: {}", sshd.log());
}

async fn assert_pinned_accepts_only_its_fingerprint(sshd: &Sshd) {
    let logins_before = sshd.logins();
    let fingerprint = fingerprint_of(&sshd.path("host"));
    let pinned =
        |fingerprint| host_with_policy(sshd, HostKeyPolicy::Pinned { fingerprints: vec![fingerprint] });
    log_in(pinned(fingerprint.clone())).await.unwrap();

    // The error shows the server's own fingerprint.
    let error = assert_login_fails(pinned("SHA256:AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA".into())).await;
    assert!(error.to_string().contains(&fingerprint), "{error}");
    assert_eq!(sshd.logins(), logins_before + 1, "no login follows a rejected host key: {}", sshd.log());
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn a_server_with_only_nist_curves_is_reached() {
    let Some(program) = installed() else { return };
    for curve in ["nistp256", "nistp384", "nistp521"] {
        let sshd = Sshd::start(&program, &format!("KexAlgorithms ecdh-sha2-{curve}"));
        log_in(sshd.host()).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn a_server_with_only_outdated_algorithms_is_unsupported() {
    let Some(program) = installed() else { return };
    let dir = tempfile::tempdir().unwrap();
    keygen(&["-t", "rsa", "-b", "2048", "-N", "", "-f", dir.path().join("host").to_str().unwrap()]);
    // `ssh-rsa` signs with SHA-1.
    let rsa = Sshd::start_in(dir, &program, "HostKeyAlgorithms ssh-rsa");
    let outdated_mac = "\
Ciphers aes256-ctr
MACs hmac-sha1";
    let others = ["KexAlgorithms diffie-hellman-group14-sha1", "Ciphers aes256-cbc", outdated_mac];

    for sshd in others.map(|outdated| Sshd::start(&program, outdated)).iter().chain([&rsa]) {
        let error = assert_login_fails(sshd.host()).await;
        assert_eq!(error.kind(), PortErrorKind::Unsupported, "{}", error.chain());
        assert!(error.to_string().contains("update its SSH server"), "{error}");
    }
}

/// Signs `host_key` for the comma-separated `principals`.
fn certify_host(authority: &Path, host_key: &Path, principals: &str) {
    let authority = authority.to_str().unwrap();
    let public_key = host_key.with_extension("pub");
    keygen(&["-s", authority, "-I", "host", "-h", "-n", principals, public_key.to_str().unwrap()]);
}

/// Starts an sshd whose host key `authority` has certified for the comma-separated `principals`.
fn sshd_with_host_certificate(program: &Path, authority: &Path, principals: &str) -> Sshd {
    let dir = tempfile::tempdir().unwrap();
    let host_key = key(dir.path(), "host", "ed25519", NO_PASSPHRASE);
    let id = key(dir.path(), "id", "ed25519", NO_PASSPHRASE);
    std::fs::write(dir.path().join("authorized_keys"), public(&id)).unwrap();
    certify_host(authority, &host_key, principals);
    let certificate = dir.path().join("host-cert.pub");
    Sshd::start_in(dir, program, &format!("HostCertificate {}", certificate.display()))
}

/// Returns a host whose known_hosts file, named `authorities`, lists only the CA.
fn host_trusting(sshd: &Sshd, authority: &Path) -> SshHost {
    let file = sshd.path("authorities");
    std::fs::write(&file, format!("@cert-authority [127.0.0.*]:* {}", public(authority))).unwrap();
    host_with_policy(sshd, HostKeyPolicy::Strict { files: vec![file] })
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn a_host_certificate_must_name_the_host_and_not_be_revoked() {
    let Some(program) = installed() else { return };
    let dir = tempfile::tempdir().unwrap();
    let authority = key(dir.path(), "authority", "ed25519", NO_PASSPHRASE);

    // The host is reached as 127.0.0.1. A principal must be exactly that: a pattern does not count.
    for principal in ["node2", "127.0.0.*"] {
        let sshd = sshd_with_host_certificate(&program, &authority, principal);
        let error = assert_login_fails(host_trusting(&sshd, &authority)).await;
        assert!(error.to_string().contains(principal), "{error}");
    }

    let sshd = sshd_with_host_certificate(&program, &authority, "node1,127.0.0.1");
    log_in(host_trusting(&sshd, &authority)).await.unwrap();

    assert_revoking_the_certificate_rejects_the_host(&sshd, &authority).await;
}

async fn assert_revoking_the_certificate_rejects_the_host(sshd: &Sshd, authority: &Path) {
    let host = host_trusting(sshd, authority);
    let file = sshd.path("authorities");
    let certificate = std::fs::read_to_string(sshd.path("host-cert.pub")).unwrap();
    let known_by_its_ca = format!("@cert-authority * {}", public(authority));
    let known_by_its_key = format!("* {}", public(&sshd.path("host")));

    for known in [known_by_its_ca, known_by_its_key] {
        std::fs::write(&file, format!("{known}@revoked [127.0.0.1]:* {certificate}")).unwrap();
        let error = assert_login_fails(host.clone()).await;
        let file_and_line = "authorities:2";
        assert!(error.to_string().contains(&format!("{file_and_line} revokes")), "{error}");
    }
}

#[tokio::test]
async fn a_closed_port_is_reported_as_unreachable() {
    let (_taken, address) = refusing_address().unwrap();
    let closed_port = address.port().unwrap();
    let policy = HostKeyPolicy::Strict { files: vec!["/nonexistent".into()] };
    let host = SshHost::new("127.0.0.1", "u", policy).port(closed_port).login(KeyFile::new("/nonexistent"));

    let error = assert_login_fails(host).await;

    assert_eq!(error.kind(), PortErrorKind::Unreachable);
    assert!(error.to_string().contains(&format!("127.0.0.1:{closed_port}")), "{error}");
}

//! Host keys and logins against a real sshd.

use crate::{DEFAULT_CONFIG, NO_PASSPHRASE, sshd};

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use kwdb_scale_core::ports::{HostTransport, PortError, PortErrorKind};
use kwdb_scale_core::secret::Secret;
use kwdb_scale_sim::process::refusing_address;
use kwdb_scale_ssh::{Agent, HostKeyPolicy, KeyFile, SshHost};
use sshd::{SshAgent, Sshd, installed, key, keygen, n1, public, transport, user};

/// Runs `true` on the host.
async fn log_in(host: SshHost) -> Result<(), PortError> {
    let command = kwdb_scale_core::ports::Command::new(["true"]);
    let result = transport(host).run(&n1(), &command).await;
    result.map(|output| assert!(output.end.success(), "{output:?}"))
}

/// Returns the error of a login that must fail. Asserts that it is one line, without the tests' secret
/// `hunter2`.
async fn assert_login_fails(host: SshHost) -> PortError {
    let error = log_in(host).await.unwrap_err();
    assert!(!error.chain().contains("hunter2"), "no secret is shown: {}", error.chain());
    assert!(!error.to_string().contains('\n'), "one line: {error}");
    error
}

/// Makes the server accept only these keys.
fn authorize(sshd: &Sshd, keys: &[&Path]) {
    let text: String = keys.iter().map(|key| public(key)).collect();
    std::fs::write(sshd.path("authorized_keys"), text).unwrap();
}

fn host_accepting_new_keys(sshd: &Sshd, file: &Path) -> SshHost {
    let policy = HostKeyPolicy::AcceptNew { file: file.into(), also: vec![], hashed: false };
    host_with_policy(sshd, policy)
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn login_works_with_every_key_type_and_format() {
    let Some(program) = installed() else { return };
    let sshd = Sshd::start(&program, DEFAULT_CONFIG);

    for (kind, passphrase) in [
        ("ed25519", NO_PASSPHRASE),
        ("ecdsa", NO_PASSPHRASE),
        ("rsa", NO_PASSPHRASE),
        ("ed25519", "hunter2"),
        ("rsa", "hunter2"),
    ] {
        let name = format!("{kind}-{passphrase}");
        let path = key(sshd.dir.path(), &name, kind, passphrase);
        authorize(&sshd, &[&path]);
        let file = KeyFile::new(&path);
        let file = if passphrase.is_empty() { file } else { file.passphrase(Secret::new(passphrase)) };

        log_in(sshd.bare_host().login(file)).await.unwrap_or_else(|e| panic!("{name}: {}", e.chain()));
    }

    let pem = sshd.path("pem");
    keygen(&["-t", "rsa", "-m", "PEM", "-N", "", "-f", pem.to_str().unwrap()]);
    authorize(&sshd, &[&pem]);
    log_in(sshd.bare_host().login(KeyFile::new(&pem))).await.unwrap();
}

/// Copies a private key from `tests/data` to the server's directory, and writes its public key next to it.
fn copy_recorded_key(sshd: &Sshd, name: &str) -> PathBuf {
    let private_key = sshd.path(name);
    std::fs::copy(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data").join(name), &private_key).unwrap();
    std::fs::set_permissions(&private_key, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();

    let public_key = Command::new("ssh-keygen").args(["-y", "-f"]).arg(&private_key).output().unwrap().stdout;
    std::fs::write(private_key.with_extension("pub"), public_key).unwrap();
    private_key
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn login_works_with_a_short_ecdsa_key_whether_encrypted_or_not() {
    let Some(program) = installed() else { return };
    let sshd = Sshd::start(&program, DEFAULT_CONFIG);
    // This key's private scalar starts with a zero byte, like one key in 256.
    let short = copy_recorded_key(&sshd, "ecdsa-short");
    authorize(&sshd, &[&short]);

    log_in(sshd.bare_host().login(KeyFile::new(&short))).await.unwrap();

    // Encrypt the key with each cipher in turn, under the passphrase `hunter2`.
    let path = short.to_str().unwrap();
    for (old_passphrase, cipher) in [(NO_PASSPHRASE, "aes256-ctr"), ("hunter2", "aes256-gcm@openssh.com")] {
        keygen(&["-p", "-P", old_passphrase, "-N", "hunter2", "-Z", cipher, "-f", path]);
        let error = assert_login_fails(sshd.bare_host().login(KeyFile::new(&short))).await;
        assert!(error.to_string().contains("give its passphrase"), "{error}");
        let file = KeyFile::new(&short).passphrase(Secret::new("hunter2"));
        log_in(sshd.bare_host().login(file)).await.unwrap_or_else(|e| panic!("{cipher}: {}", e.chain()));
    }
}

/// The server authorizes only the key in the file `id`.
#[tokio::test]
#[ignore = "needs sshd"]
async fn a_bad_key_file_is_explained_unless_the_next_key_works() {
    let Some(program) = installed() else { return };
    let sshd = Sshd::start(&program, DEFAULT_CONFIG);
    let stranger = key(sshd.dir.path(), "stranger", "ed25519", NO_PASSPHRASE);
    let locked = key(sshd.dir.path(), "locked", "ed25519", "hunter2");

    assert_rejection_names_the_key_the_user_and_the_method(&sshd, &stranger).await;
    assert_missing_or_wrong_passphrase_is_reported(&sshd, &locked).await;
    assert_disconnect_after_too_many_attempts_is_reported(&program, &stranger).await;
    assert_missing_or_invalid_key_file_is_named(&sshd).await;
    assert_next_key_is_tried_after_a_rejected_or_unusable_one(&sshd, &stranger, &locked).await;
}

async fn assert_rejection_names_the_key_the_user_and_the_method(sshd: &Sshd, stranger: &Path) {
    let error = assert_login_fails(sshd.bare_host().login(KeyFile::new(stranger))).await;
    assert_eq!(error.kind(), PortErrorKind::Authentication);
    let text = error.to_string();
    assert!(text.contains("stranger"), "the key is named: {text}");
    assert!(text.contains(&user()), "the user is named: {text}");
    assert!(text.contains("publickey"), "the server's method is named: {text}");
}

async fn assert_missing_or_wrong_passphrase_is_reported(sshd: &Sshd, locked: &Path) {
    let error = assert_login_fails(sshd.bare_host().login(KeyFile::new(locked))).await;
    assert_eq!(error.kind(), PortErrorKind::Config, "{error}");
    assert!(error.to_string().contains("passphrase"), "{error}");
    let wrong = KeyFile::new(locked).passphrase(Secret::new("hunter22"));
    let error = assert_login_fails(sshd.bare_host().login(wrong)).await;
    assert_eq!(error.kind(), PortErrorKind::Config, "{error}");
    assert!(error.to_string().contains("passphrase"), "{error}");
}

async fn assert_disconnect_after_too_many_attempts_is_reported(program: &Path, stranger: &Path) {
    // This server disconnects at the first rejection. The error quotes its reason.
    let one_try_only = Sshd::start(program, "MaxAuthTries 1");
    let error = assert_login_fails(one_try_only.bare_host().login(KeyFile::new(stranger))).await;
    let text = error.to_string();
    assert_eq!(error.kind(), PortErrorKind::Authentication, "{text}");
    assert!(text.contains("stranger"), "{text}");
    assert!(text.contains("MaxAuthTries"), "{text}");
    assert!(text.contains("'Too many authentication failures'"), "{text}");
}

async fn assert_missing_or_invalid_key_file_is_named(sshd: &Sshd) {
    let error = assert_login_fails(sshd.bare_host().login(KeyFile::new(sshd.path("absent")))).await;
    assert_eq!(error.kind(), PortErrorKind::NotFound, "{error}");
    assert!(error.to_string().contains("absent"), "{error}");

    let not_a_key = sshd.path("sshd_config");
    let error = assert_login_fails(sshd.bare_host().login(KeyFile::new(not_a_key))).await;
    assert_eq!(error.kind(), PortErrorKind::Config, "{error}");
    assert!(error.to_string().contains("sshd_config"), "{error}");
}

async fn assert_next_key_is_tried_after_a_rejected_or_unusable_one(
    sshd: &Sshd,
    stranger: &Path,
    locked: &Path,
) {
    log_in(sshd.bare_host().login(KeyFile::new(stranger)).login(KeyFile::new(sshd.path("id"))))
        .await
        .unwrap();
    log_in(sshd.bare_host().login(KeyFile::new(locked)).login(KeyFile::new(sshd.path("id")))).await.unwrap();
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn password_login_fails_if_the_server_disables_it() {
    let Some(program) = installed() else { return };
    // The test server has `PasswordAuthentication no` by default.
    let sshd = Sshd::start(&program, DEFAULT_CONFIG);
    let error =
        assert_login_fails(sshd.bare_host().login(kwdb_scale_ssh::Login::Password(Secret::new("hunter2"))))
            .await;
    assert_eq!(error.kind(), PortErrorKind::Authentication, "{error}");
}

/// Signs a user's key, and writes the certificate next to it.
fn certify(authority: &Path, id: &Path) {
    let authority = authority.to_str().unwrap();
    let id = id.with_extension("pub");
    keygen(&["-s", authority, "-I", "me", "-n", &user(), id.to_str().unwrap()]);
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn login_works_with_a_user_certificate() {
    let Some(program) = installed() else { return };
    let sshd = Sshd::start(&program, DEFAULT_CONFIG);
    let authority = key(sshd.dir.path(), "authority", "ed25519", NO_PASSPHRASE);
    // The server trusts only the CA, so a key without its certificate is rejected.
    std::fs::write(sshd.path("authorized_keys"), format!("cert-authority {}", public(&authority))).unwrap();

    for kind in ["ed25519", "ecdsa", "rsa"] {
        let id = key(sshd.dir.path(), &format!("user-{kind}"), kind, NO_PASSPHRASE);
        certify(&authority, &id);
        let certificate = sshd.path(&format!("user-{kind}-cert.pub"));

        log_in(sshd.bare_host().login(KeyFile::new(&id).certificate(&certificate))).await.unwrap();

        let without_certificate = assert_login_fails(sshd.bare_host().login(KeyFile::new(&id))).await;
        assert_eq!(without_certificate.kind(), PortErrorKind::Authentication);

        let another_key = KeyFile::new(sshd.path("id")).certificate(&certificate);
        let mismatch = assert_login_fails(sshd.bare_host().login(another_key)).await;
        assert!(mismatch.to_string().contains("belongs to another key"));
    }

    assert_key_is_tried_alone_if_its_certificate_fails(&sshd).await;
}

/// Uses the keys `user-rsa` and `user-ecdsa`, and their certificates.
async fn assert_key_is_tried_alone_if_its_certificate_fails(sshd: &Sshd) {
    // The server now trusts the key itself, and no longer the CA.
    let id = sshd.path("user-rsa");
    authorize(sshd, &[&id]);
    std::fs::write(sshd.path("unreadable"), "x").unwrap();
    let from_an_untrusted_ca = "user-rsa-cert.pub";
    let of_another_key = "user-ecdsa-cert.pub";

    for certificate in [from_an_untrusted_ca, of_another_key, "unreadable", "absent"] {
        let file = KeyFile::new(&id).certificate(sshd.path(certificate));
        log_in(sshd.bare_host().login(file)).await.unwrap_or_else(|e| panic!("{certificate}: {}", e.chain()));
    }
}

/// `Agent::only` selects the key of an agent that may be offered.
#[tokio::test]
#[ignore = "needs sshd"]
async fn login_works_with_the_selected_keys_of_an_agent() {
    let Some(program) = installed() else { return };
    let sshd = Sshd::start(&program, DEFAULT_CONFIG);
    let agent = SshAgent::start(sshd.dir.path());
    assert_empty_agent_is_reported(&sshd, &agent).await;

    let keys: Vec<PathBuf> = ["ed25519", "ecdsa", "rsa"]
        .iter()
        .map(|kind| key(sshd.dir.path(), kind, kind, NO_PASSPHRASE))
        .collect();
    for key in &keys {
        agent.add(key);
    }

    assert_each_key_works_whether_selected_or_not(&sshd, &agent, &keys).await;
    assert_only_the_selected_key_is_offered(&sshd, &agent, &keys).await;
    assert_missing_agent_is_reported(&sshd).await;
    assert_private_key_file_selects_its_key(&sshd, &agent, &keys).await;
    assert_selecting_a_file_that_is_no_key_fails(&sshd, &agent).await;
    assert_certificate_in_the_agent_works(&sshd, &agent).await;
}

async fn assert_empty_agent_is_reported(sshd: &Sshd, agent: &SshAgent) {
    let error = assert_login_fails(sshd.bare_host().login(Agent::at(&agent.socket))).await;
    assert_eq!(error.kind(), PortErrorKind::Authentication, "{error}");
    assert!(error.to_string().contains("no matching key"), "{error}");
}

async fn assert_each_key_works_whether_selected_or_not(sshd: &Sshd, agent: &SshAgent, keys: &[PathBuf]) {
    for key in keys {
        authorize(sshd, &[key]);
        log_in(sshd.bare_host().login(Agent::at(&agent.socket))).await.unwrap();
        let only = Agent::at(&agent.socket).only(key.with_extension("pub"));
        log_in(sshd.bare_host().login(only)).await.unwrap();
    }
}

async fn assert_only_the_selected_key_is_offered(sshd: &Sshd, agent: &SshAgent, keys: &[PathBuf]) {
    authorize(sshd, &[&keys[2]]);

    let other = Agent::at(&agent.socket).only(keys[0].with_extension("pub"));
    assert_eq!(assert_login_fails(sshd.bare_host().login(other)).await.kind(), PortErrorKind::Authentication);
}

async fn assert_missing_agent_is_reported(sshd: &Sshd) {
    let error = assert_login_fails(sshd.bare_host().login(Agent::at(sshd.path("absent")))).await;
    assert!(error.to_string().contains("absent"), "{error}");
}

async fn assert_private_key_file_selects_its_key(sshd: &Sshd, agent: &SshAgent, keys: &[PathBuf]) {
    authorize(sshd, &[&keys[1]]);
    log_in(sshd.bare_host().login(Agent::at(&agent.socket).only(&keys[1]))).await.unwrap();
}

async fn assert_selecting_a_file_that_is_no_key_fails(sshd: &Sshd, agent: &SshAgent) {
    let not_a_key = sshd.path("sshd_config");
    let error = assert_login_fails(sshd.bare_host().login(Agent::at(&agent.socket).only(not_a_key))).await;
    assert!(error.to_string().contains("not an OpenSSH public key"), "{error}");
}

async fn assert_certificate_in_the_agent_works(sshd: &Sshd, agent: &SshAgent) {
    let authority = key(sshd.dir.path(), "authority", "ed25519", NO_PASSPHRASE);
    std::fs::write(sshd.path("authorized_keys"), format!("cert-authority {}", public(&authority))).unwrap();
    let id = key(sshd.dir.path(), "user", "rsa", NO_PASSPHRASE);
    certify(&authority, &id);
    agent.add(&id);
    let only = Agent::at(&agent.socket).only(id.with_extension("pub"));
    log_in(sshd.bare_host().login(only)).await.unwrap();
}

/// The agent holds only the key. The server trusts the CA, and allows three attempts.
#[tokio::test]
#[ignore = "needs sshd"]
async fn a_certificate_file_can_be_used_with_a_key_in_the_agent() {
    let Some(program) = installed() else { return };
    let dir = tempfile::tempdir().unwrap();
    let authority = key(dir.path(), "authority", "ed25519", NO_PASSPHRASE);
    let trusted = authority.with_extension("pub");
    let config = format!(
        "\
MaxAuthTries 3
TrustedUserCAKeys {}",
        trusted.display()
    );
    let sshd = Sshd::start(&program, &config);
    let agent = SshAgent::start(sshd.dir.path());
    // These keys would use up all attempts if they were offered first.
    for name in ["a", "b", "c"] {
        agent.add(&key(sshd.dir.path(), name, "ed25519", NO_PASSPHRASE));
    }

    for kind in ["ed25519", "ecdsa", "rsa"] {
        let id = key(sshd.dir.path(), &format!("user-{kind}"), kind, NO_PASSPHRASE);
        agent.add(&id);
        certify(&authority, &id);
        let certificate = sshd.path(&format!("user-{kind}-cert.pub"));

        assert_login_works_only_with_the_certificate(&sshd, &agent, &id, &certificate).await;
        assert_untrusted_certificate_is_offered_only_once(&sshd, &agent, &id, &certificate).await;
        assert_authorized_key_works_after_its_untrusted_certificate(&sshd, &agent, &id, &certificate).await;
    }
}

/// Returns a login through the agent with `certificate`. A missing file comes first, and must be skipped.
fn agent_with_certificate(agent: &SshAgent, certificate: &Path) -> Agent {
    Agent::at(&agent.socket).certificate("/nonexistent").certificate(certificate)
}

async fn assert_login_works_only_with_the_certificate(
    sshd: &Sshd,
    agent: &SshAgent,
    id: &Path,
    certificate: &Path,
) {
    let login = agent_with_certificate(agent, certificate);
    log_in(sshd.bare_host().login(login.clone()))
        .await
        .unwrap_or_else(|e| panic!("{}: {}", id.display(), e.chain()));
    log_in(sshd.bare_host().login(login.only(id))).await.unwrap();

    // Without the certificate file, only the bare key is offered, which is not authorized.
    let text =
        assert_login_fails(sshd.bare_host().login(Agent::at(&agent.socket).only(id))).await.to_string();
    assert!(!text.contains("certificate"), "{text}");
}

/// Replaces the certificate with one from a CA that the server does not trust.
async fn assert_untrusted_certificate_is_offered_only_once(
    sshd: &Sshd,
    agent: &SshAgent,
    id: &Path,
    certificate: &Path,
) {
    let untrusted_authority = sshd.path("id");
    certify(&untrusted_authority, id);
    let file = KeyFile::new(id).certificate(certificate);
    let login = agent_with_certificate(agent, certificate);

    let text = assert_login_fails(sshd.bare_host().login(login.only(id)).login(file)).await.to_string();

    // The agent offers the key with and without the certificate. The key file repeats neither.
    assert_eq!(text.matches("with its certificate").count(), 1, "{text}");
    let offers_by_the_agent = text.matches("the agent's").count();
    assert_eq!(offers_by_the_agent, 2, "{text}");
}

async fn assert_authorized_key_works_after_its_untrusted_certificate(
    sshd: &Sshd,
    agent: &SshAgent,
    id: &Path,
    certificate: &Path,
) {
    authorize(sshd, &[id]);

    log_in(sshd.bare_host().login(agent_with_certificate(agent, certificate))).await.unwrap();
}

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

fn host_with_policy(sshd: &Sshd, policy: HostKeyPolicy) -> SshHost {
    SshHost::new("127.0.0.1", user(), policy).port(sshd.port).login(KeyFile::new(sshd.path("id")))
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

/// The client must not fall back to an outdated algorithm.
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

/// The server allows only two attempts. It authorizes only the key `id`.
#[tokio::test]
#[ignore = "needs sshd"]
async fn login_attempts_are_not_wasted_on_the_wrong_keys_of_an_agent() {
    let Some(program) = installed() else { return };
    let sshd = Sshd::start(&program, "MaxAuthTries 2");
    let agent = SshAgent::start(sshd.dir.path());

    assert_key_rejected_from_the_agent_is_not_offered_again_from_its_file(&sshd, &agent).await;
    assert_preferred_key_is_offered_first(&sshd, &agent).await;
}

async fn assert_key_rejected_from_the_agent_is_not_offered_again_from_its_file(
    sshd: &Sshd,
    agent: &SshAgent,
) {
    let stranger = key(sshd.dir.path(), "a", "ed25519", NO_PASSPHRASE);
    agent.add(&stranger);
    let id = sshd.path("id");

    let host = sshd.bare_host().login(Agent::at(&agent.socket));
    log_in(host.login(KeyFile::new(&stranger)).login(KeyFile::new(&id))).await.unwrap();
}

async fn assert_preferred_key_is_offered_first(sshd: &Sshd, agent: &SshAgent) {
    // The wrong keys come first in the agent, and use up all attempts.
    for name in ["b", "c"] {
        agent.add(&key(sshd.dir.path(), name, "ed25519", NO_PASSPHRASE));
    }
    let id = sshd.path("id");
    agent.add(&id);
    let error = assert_login_fails(sshd.bare_host().login(Agent::at(&agent.socket))).await;
    assert!(error.to_string().contains("too many attempts"), "{error}");

    // `Agent::first` names a preferred key, and ignores a missing file.
    for first in [id.clone(), id.with_extension("pub")] {
        let agent = Agent::at(&agent.socket).first("/nonexistent").first(first);
        log_in(sshd.bare_host().login(agent)).await.unwrap();
    }
}

/// The pipe has no writer. A thread that blocked on it would keep the process from exiting.
#[test]
#[ignore = "needs sshd"]
fn a_named_pipe_as_key_or_known_hosts_file_is_rejected_without_blocking() {
    let Some(program) = installed() else { return };
    let sshd = Sshd::start(&program, DEFAULT_CONFIG);
    let pipe = sshd.path("pipe");
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());

    let policy = HostKeyPolicy::Strict { files: vec![pipe.clone()] };
    let pipe_as_known_hosts = SshHost::new("127.0.0.1", user(), policy).port(sshd.port);
    let hosts = [
        sshd.bare_host().login(KeyFile::new(&pipe)),
        pipe_as_known_hosts.login(KeyFile::new(sshd.path("id"))),
        sshd.host().revoked_keys(&pipe),
        host_accepting_new_keys(&sshd, &pipe),
    ];

    // If only the certificate is a pipe, the key is used without it.
    let pipe_as_certificate = sshd.bare_host().login(KeyFile::new(sshd.path("id")).certificate(&pipe));

    // Log in on another thread, so that a blocked read fails the test and does not hang it.
    let host_count = hosts.len();
    let (sender, errors) = std::sync::mpsc::channel();
    let (shutdown_sender, shutdown) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        for host in hosts {
            let _ = sender.send(runtime.block_on(assert_login_fails(host)));
        }
        runtime.block_on(log_in(pipe_as_certificate)).unwrap();
        // Dropping the runtime waits for its blocking threads.
        drop(runtime);
        let _ = shutdown_sender.send(());
    });

    for _ in 0..host_count {
        let error = errors.recv_timeout(sshd::PATIENCE).unwrap();
        let said = error.chain();
        assert_eq!(error.kind(), PortErrorKind::Config, "{said}");
        assert!(said.contains("is a pipe"), "{said}");
        assert!(said.contains("name a regular file"), "{said}");
    }
    shutdown.recv_timeout(sshd::PATIENCE).expect("the runtime must shut down");
}

/// Starts an agent that forwards the first `questions` requests to the agent at `real`, and then stops
/// responding.
fn stalling_agent(socket: &Path, real: PathBuf, questions: usize) {
    use std::io::{Read, Write};
    use std::os::unix::net::{UnixListener, UnixStream};
    fn message(from: &mut UnixStream) -> Vec<u8> {
        let mut length = [0; 4];
        from.read_exact(&mut length).unwrap();
        let mut rest = vec![0; u32::from_be_bytes(length) as usize];
        from.read_exact(&mut rest).unwrap();
        [&length[..], &rest].concat()
    }
    let listener = UnixListener::bind(socket).unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut ours = stream.unwrap();
            let mut theirs = UnixStream::connect(&real).unwrap();
            for _ in 0..questions {
                theirs.write_all(&message(&mut ours)).unwrap();
                ours.write_all(&message(&mut theirs)).unwrap();
            }
            // Stay silent until the client disconnects.
            let _ = ours.read_to_end(&mut Vec::new());
        }
    });
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn an_unresponsive_agent_times_out_and_the_next_method_is_tried() {
    let Some(program) = installed() else { return };
    let sshd = Sshd::start(&program, DEFAULT_CONFIG);
    let agent = SshAgent::start(sshd.dir.path());
    agent.add(&sshd.path("id"));

    // The client first asks an agent to list its keys, and waits for a third of the connect timeout. Then it
    // asks for a signature, and waits for half.
    let connect_timeout = Duration::from_secs(6);
    let stalls_when_listing = (0, "within 2s");
    let stalls_when_signing = (1, "within 3s");
    for (answers_before_stall, expected_timeout) in [stalls_when_listing, stalls_when_signing] {
        let socket = sshd.path(&format!("stalling{answers_before_stall}"));
        stalling_agent(&socket, agent.socket.clone(), answers_before_stall);
        let host = sshd.bare_host().connect_timeout(connect_timeout).login(Agent::at(&socket));

        let error = assert_login_fails(host.clone()).await;
        let text = error.to_string();
        assert_eq!(error.kind(), PortErrorKind::Authentication, "{text}");
        assert!(text.contains(socket.to_str().unwrap()), "{text}");
        assert!(text.contains(expected_timeout), "{text}");

        // If all other methods fail too, the error still names the agent.
        let stranger =
            key(sshd.dir.path(), &format!("stranger{answers_before_stall}"), "ed25519", NO_PASSPHRASE);
        let text = assert_login_fails(host.clone().login(KeyFile::new(&stranger))).await.chain();
        assert!(text.contains(socket.to_str().unwrap()), "{text}");
        assert!(text.contains("stranger"), "{text}");

        let authorized_key = KeyFile::new(sshd.path("id"));
        log_in(host.login(authorized_key)).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn a_server_can_require_two_logins_in_sequence() {
    let Some(program) = installed() else { return };

    assert_key_is_not_enough_if_a_password_must_follow(&program).await;
    assert_login_works_if_two_keys_are_required(&program).await;
}

async fn assert_key_is_not_enough_if_a_password_must_follow(program: &Path) {
    let key_then_password = "\
PasswordAuthentication yes
AuthenticationMethods publickey,password";
    let sshd = Sshd::start(program, key_then_password);

    // `sshd.host()` has only the authorized key `id`.
    let error = assert_login_fails(sshd.host()).await;
    assert_eq!(error.kind(), PortErrorKind::Authentication);
    let key_is_not_enough =
        format!("it accepted the key '{}', and requires a further login", sshd.path("id").display());
    let text = error.to_string();
    let only_password_remains = "it offers password; ";
    assert!(text.contains(&key_is_not_enough), "{text}");
    assert!(text.contains(only_password_remains), "{text}");

    // With a wrong password, the result is the same whether it is configured after the key or before it.
    let wrong = kwdb_scale_ssh::Login::Password(Secret::new("hunter2"));
    let key_first = sshd.host().login(wrong.clone());
    let password_first = sshd.bare_host().login(wrong).login(KeyFile::new(sshd.path("id")));
    for host in [key_first, password_first] {
        let text = assert_login_fails(host).await.to_string();
        assert!(text.contains(&key_is_not_enough), "{text}");
        assert!(text.contains("did not accept the password"), "{text}");
    }
}

async fn assert_login_works_if_two_keys_are_required(program: &Path) {
    // Two keys are required. Offering one twice would exceed `MaxAuthTries`.
    let two_keys = "\
MaxAuthTries 2
AuthenticationMethods publickey,publickey";
    let sshd = Sshd::start(program, two_keys);
    let other = key(sshd.dir.path(), "other", "ecdsa", NO_PASSPHRASE);
    authorize(&sshd, &[&sshd.path("id"), &other]);
    let agent = SshAgent::start(sshd.dir.path());
    agent.add(&sshd.path("id"));
    agent.add(&other);

    log_in(sshd.bare_host().login(Agent::at(&agent.socket))).await.unwrap();

    // Without the agent, one key file is not enough, but two are.
    let text = assert_login_fails(sshd.host()).await.to_string();
    let only_keys_remain = "it offers publickey; ";
    assert!(text.contains("it accepted the key"), "{text}");
    assert!(text.contains(only_keys_remain), "{text}");
    log_in(sshd.host().login(KeyFile::new(&other))).await.unwrap();
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn advice_after_a_failed_login_depends_on_the_methods_that_the_server_offers() {
    let Some(program) = installed() else { return };
    let login_error_with = async |config: &str| {
        let sshd = Sshd::start(&program, config);
        // No key is authorized, so the login always fails.
        std::fs::write(sshd.path("authorized_keys"), "").unwrap();
        sshd.transport().connect(&n1()).await.unwrap_err().to_string()
    };
    let advises_installing_a_key = |text: &str| text.contains("ssh-copy-id") && text.contains("ssh-add");
    let advises_allowing_keys = |text: &str| text.contains("'PubkeyAuthentication yes'");

    let text = login_error_with("PasswordAuthentication yes\nPubkeyAuthentication yes").await;
    assert!(advises_installing_a_key(&text) && !advises_allowing_keys(&text), "{text}");

    let text = login_error_with("PasswordAuthentication yes\nPubkeyAuthentication no").await;
    assert!(advises_installing_a_key(&text) && advises_allowing_keys(&text), "{text}");

    // `ssh-copy-id` would need a password to log in.
    let text = login_error_with("PasswordAuthentication no\nPubkeyAuthentication yes").await;
    assert!(!advises_installing_a_key(&text) && !advises_allowing_keys(&text), "{text}");
}

//! Tests logins with key files and their certificates.

use std::path::{Path, PathBuf};
use std::process::Command;

use kwdb_scale_core::ports::PortErrorKind;
use kwdb_scale_core::secret::Secret;
use kwdb_scale_ssh::{HostKeyPolicy, KeyFile, SshHost};

use super::{assert_login_fails, authorize, certify, host_accepting_new_keys, log_in};
use crate::sshd::{self, Sshd, installed, key, keygen, public, user};
use crate::{DEFAULT_CONFIG, NO_PASSPHRASE};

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

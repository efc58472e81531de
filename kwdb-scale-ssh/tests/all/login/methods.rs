//! Tests servers that disable a login method, or require several.

use std::path::Path;

use kwdb_scale_core::ports::{HostTransport, PortErrorKind};
use kwdb_scale_core::secret::Secret;
use kwdb_scale_ssh::{Agent, KeyFile};

use super::{assert_login_fails, authorize, log_in};
use crate::sshd::{SshAgent, Sshd, installed, key, n1};
use crate::{DEFAULT_CONFIG, NO_PASSPHRASE};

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

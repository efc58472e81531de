//! Tests logins with the keys of an SSH agent.

use std::path::{Path, PathBuf};
use std::time::Duration;

use kwdb_scale_core::ports::PortErrorKind;
use kwdb_scale_ssh::{Agent, KeyFile};

use super::{assert_login_fails, authorize, certify, log_in};
use crate::sshd::{SshAgent, Sshd, installed, key, public};
use crate::{DEFAULT_CONFIG, NO_PASSPHRASE};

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

//! Tests host keys, and logins with keys, passwords and prompts.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kwdb_scale_core::ports::{HostTransport, PortErrorKind};
use kwdb_scale_core::secret::Secret;
use kwdb_scale_ssh::{Answer, HostKeyPolicy, KeyFile, Login, SshHost, SshTransport};
use russh::MethodKind;
use russh::keys::key::safe_rng;
use russh::keys::ssh_key::private::{EcdsaKeypair, KeypairData};
use russh::keys::{Algorithm, EcdsaCurve, HashAlg, PrivateKey};

use super::server::{Behaviour, Host, Server, random_key};
use super::{NORMAL_OUTPUT, assert_prog_fails, n1, run_prog, transport};

#[tokio::test]
async fn a_changed_host_key_is_rejected_on_reconnect() {
    let old = random_key();
    let new = random_key();
    let server = Server::with_keys(Host::new(Behaviour::DisconnectAfterOutput), vec![old, new.clone()]).await;
    let ssh = server.transport();

    // The first connection gets the old key and is cut. The second gets the new key.
    assert_prog_fails(&ssh, PortErrorKind::ConnectionLost).await;

    let text = assert_prog_fails(&ssh, PortErrorKind::Authentication).await;
    let file_and_line_of_old_key = format!("{}:1", server.path("known_hosts").display());
    assert!(text.contains(&file_and_line_of_old_key), "{text}");
    assert!(text.contains(&new.fingerprint(HashAlg::Sha256).to_string()), "{text}");
}

/// A man in the middle can present the known public key, but cannot sign with it.
#[tokio::test]
async fn a_server_without_the_private_host_key_is_rejected() {
    let new_key_pair = || {
        let algorithm = Algorithm::Ecdsa { curve: EcdsaCurve::NistP256 };
        let key = PrivateKey::random(&mut safe_rng(), algorithm).unwrap();
        let KeypairData::Ecdsa(EcdsaKeypair::NistP256 { public, private }) = key.key_data() else { panic!() };
        (*public, private.clone())
    };

    // The server shows the public key of one pair, and signs with another.
    let (public, _) = new_key_pair();
    let (_, private) = new_key_pair();
    let shown = KeypairData::Ecdsa(EcdsaKeypair::NistP256 { public, private });
    let host = Host::new(Behaviour::Normal);
    let logins = Arc::clone(&host.logins);
    let server = Server::with_keys(host, vec![PrivateKey::new(shown, "").unwrap()]).await;

    let text = assert_prog_fails(&server.transport(), PortErrorKind::Authentication).await;
    assert!(text.contains("could not prove that it holds its host key"), "{text}");
    assert_eq!(logins.most.load(Ordering::SeqCst), 0, "no login was tried");
}

#[tokio::test]
async fn a_valid_key_is_rejected_for_the_wrong_user() {
    // The server accepts only the user `me`, which `server.transport()` uses.
    let server = Server::start(Host::new(Behaviour::Normal)).await;
    let policy = HostKeyPolicy::Strict { files: vec![server.path("known_hosts")] };
    let wrong_user = SshHost::new("127.0.0.1", "you", policy).port(server.port);
    let wrong_user = transport(wrong_user.login(KeyFile::new(server.path("id"))));

    let text = assert_prog_fails(&wrong_user, PortErrorKind::Authentication).await;
    assert!(text.contains("rejected the login of 'you'"), "{text}");
    assert!(text.contains("give a user"), "{text}");

    // The same key works for the right user.
    assert_eq!(run_prog(&server.transport()).await.unwrap(), NORMAL_OUTPUT);
}

fn interactive_login(answers: [(&str, &str); 2]) -> Login {
    Login::KeyboardInteractive(
        answers.map(|(prompt, answer)| Answer::new(prompt, Secret::new(answer))).into(),
    )
}

/// Starts a server that accepts the password `hunter2`, but no key. In a keyboard-interactive login, it then
/// asks for the code `123456`.
async fn server_that_asks_for_passwords() -> Server {
    let mut host = Host::new(Behaviour::Normal);
    host.methods = vec![MethodKind::Password, MethodKind::KeyboardInteractive];
    Server::start(host).await
}

fn transport_with(server: &Server, login: Login) -> SshTransport {
    transport(server.bare_host().login(login))
}

fn password_login(password: &str) -> Login {
    Login::Password(Secret::new(password))
}

fn interactive_login_with_code(code: &str) -> Login {
    interactive_login([("Password for me", "hunter2"), ("Code:", code)])
}

#[tokio::test]
async fn login_works_with_the_right_password_or_the_right_answers() {
    let server = server_that_asks_for_passwords().await;

    for login in [password_login("hunter2"), interactive_login_with_code("123456")] {
        assert_eq!(run_prog(&transport_with(&server, login)).await.unwrap(), NORMAL_OUTPUT);
    }
}

/// Repeating a wrong secret could lock the account.
#[tokio::test]
async fn only_a_rejected_password_or_code_is_held_back_from_later_logins() {
    let server = server_that_asks_for_passwords().await;

    // Each secret contains `hunter2`, which `assert_prog_fails` looks for to detect a leak.
    let wrong_logins = [password_login("wrong hunter2"), interactive_login_with_code("hunter2 1")];
    for wrong in &wrong_logins {
        assert_prog_fails(&transport_with(&server, wrong.clone()), PortErrorKind::Authentication).await;
    }
    for rejected in wrong_logins {
        let text = assert_prog_fails(&transport_with(&server, rejected), PortErrorKind::Authentication).await;
        assert!(text.contains("held back"), "{text}");
    }

    // A login skips the password that is held back, and still sends the right code.
    let host = server
        .bare_host()
        .login(password_login("wrong hunter2"))
        .login(interactive_login_with_code("123456"));
    assert_eq!(run_prog(&transport(host)).await.unwrap(), NORMAL_OUTPUT);
}

#[tokio::test]
async fn a_login_error_quotes_the_prompt_that_has_no_answer() {
    // The server's first prompt is "Password for me:".
    let server = server_that_asks_for_passwords().await;
    let for_another_prompt =
        Login::KeyboardInteractive(vec![Answer::new("Passcode", Secret::new("hunter2"))]);

    let text =
        assert_prog_fails(&transport_with(&server, for_another_prompt), PortErrorKind::Authentication).await;

    assert!(text.contains("(none is given to 'Password for me:')"), "it tells what was asked: {text}");
}

#[tokio::test]
async fn a_login_error_also_lists_the_prompts_that_were_answered() {
    let server = server_that_asks_for_passwords().await;
    // The server takes "hunter2 old" for an expired password, and asks for the current one.
    let login =
        interactive_login([("Password for me", "hunter2 old"), ("A prompt that never comes", "hunter2 now")]);

    let text = assert_prog_fails(&transport_with(&server, login), PortErrorKind::Authentication).await;

    assert!(
        text.contains("the answers to 'Password for me:' (none is given to 'Current password:')"),
        "{text}"
    );
}

#[tokio::test]
async fn a_prompt_in_a_login_error_is_cut_to_60_printable_characters() {
    let server = server_that_asks_for_passwords().await;
    // After these two answers, the server asks "New <ESC>[2Jpassword:", followed by about 100 spaces.
    let login = interactive_login([("Password for me", "hunter2 old"), ("Current", "hunter2 now")]);

    let text = assert_prog_fails(&transport_with(&server, login), PortErrorKind::Authentication).await;

    let answered_prompts = "'Password for me:', 'Current password:'";
    let cut_prompt = format!("{:<60}…", "New [2Jpassword:");
    assert!(text.contains(&format!("to {answered_prompts} (none is given to '{cut_prompt}')")), "{text}");
}

#[tokio::test]
async fn login_methods_are_tried_in_order_until_one_works() {
    let server = server_that_asks_for_passwords().await;
    let not_offered_by_the_server = KeyFile::new(server.path("id"));
    let rejected = password_login("wrong hunter2");
    let accepted = interactive_login_with_code("123456");

    let host = server.bare_host().login(not_offered_by_the_server).login(rejected).login(accepted);

    assert_eq!(run_prog(&transport(host)).await.unwrap(), NORMAL_OUTPUT);
}

#[tokio::test]
async fn login_works_when_the_server_requires_a_key_and_then_a_password() {
    let server = Server::start(Host::new(Behaviour::RequireKeyThenPassword)).await;
    let key = KeyFile::new(server.path("id"));
    let password = password_login("hunter2");

    // Methods are tried in the order of the `login` calls. Listing one twice must do no harm.
    let key_first = server.bare_host().login(key.clone()).login(password.clone()).login(key.clone());
    assert_eq!(run_prog(&transport(key_first)).await.unwrap(), NORMAL_OUTPUT);

    // Passwords that are configured before the key are tried again once the server offers that method.
    let key_last = server.bare_host().login(password.clone()).login(password).login(key);
    assert_eq!(run_prog(&transport(key_last)).await.unwrap(), NORMAL_OUTPUT);
}

#[tokio::test]
async fn a_key_alone_fails_if_the_server_also_requires_a_password() {
    let server = Server::start(Host::new(Behaviour::RequireKeyThenPassword)).await;

    // This transport has only the key.
    let text = assert_prog_fails(&server.transport(), PortErrorKind::Authentication).await;

    let only_password_remains = "it offers password; ";
    assert!(text.contains("it accepted the key"), "{text}");
    assert!(text.contains(only_password_remains), "{text}");
}

#[tokio::test]
async fn login_gives_up_if_the_server_keeps_requiring_another_password() {
    let server = Server::start(Host::new(Behaviour::RequireKeyThenPassword)).await;
    // The server answers this special password by asking for yet another login, every time.
    let host = server.host().login(Login::Password(Secret::new("hunter2 and more")));

    let text = assert_prog_fails(&transport(host), PortErrorKind::Authentication).await;

    let accepted_after_the_key = ", then the password, then the password";
    assert!(text.contains(accepted_after_the_key), "{text}");
}

/// A server that wants an expired password changed neither accepts nor rejects it. So the client suspects
/// expiry after 5 s without a reply. This server takes 7 s for a password that contains "slow".
#[tokio::test]
async fn a_slow_password_check_hints_at_expiry_only_if_it_fails() {
    let mut host = Host::new(Behaviour::Normal);
    host.methods = vec![MethodKind::Password, MethodKind::KeyboardInteractive];
    let server = Server::start(host).await;
    let login = async |text: &str| {
        let host = server.bare_host().login(Login::Password(Secret::new(text)));
        SshTransport::new([(n1(), host)]).unwrap().connect(&n1()).await
    };

    let right_password = "hunter2 slow";
    let wrong_password = "slow hunter2";
    let less_than_the_connect_timeout = Duration::from_secs(18);

    let start = tokio::time::Instant::now();
    let (right, wrong) = tokio::join!(login(right_password), login(wrong_password));
    assert!(
        start.elapsed() < less_than_the_connect_timeout,
        "the logins ended only after {:?}",
        start.elapsed()
    );

    right.unwrap();
    let error = wrong.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Authentication, "{}", error.chain());
    let text = error.to_string();
    assert!(text.contains("has expired"), "{text}");
    assert!(text.contains("with ssh"), "{text}");
    assert!(!text.contains("hunter2"), "{text}");
}

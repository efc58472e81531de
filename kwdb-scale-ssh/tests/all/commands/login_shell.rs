//! Tests login scripts, restricted logins and prompts on a terminal.

use std::path::Path;
use std::time::Duration;

use kwdb_scale_core::ports::{CommandEnd, HostTransport, PortErrorKind};
use kwdb_scale_core::secret::Secret;
use kwdb_scale_ssh::{Answer, SshTransport};
use tokio::time::timeout;

use super::{NO_ANSWERS, command};
use crate::DEFAULT_CONFIG;
use crate::idle_time::{PATIENCE, expire_once};
use crate::sshd::{Sshd, has_terminals, installed, n1};

#[tokio::test]
#[ignore = "needs sshd"]
async fn login_script_output_is_left_out_of_the_command_output() {
    let Some(program) = installed() else { return };
    // ForceCommand simulates a login script that prints text.
    let sshd =
        Sshd::start(&program, r#"ForceCommand echo hello; echo hello >&2; eval "$SSH_ORIGINAL_COMMAND""#);

    let output = sshd.transport().run(&n1(), &command("echo out; echo err >&2")).await.unwrap();

    assert_eq!((output.stdout.as_str(), output.stderr.as_str()), ("out\n", "err\n"));
    assert!(!output.truncated);
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn a_login_that_may_not_run_commands_is_reported_as_denied() {
    let Some(program) = installed() else { return };
    let sshd = Sshd::start(&program, "ForceCommand echo 'This account is not available.'; exit 1");

    // `hunter2` stands for a secret argument, which the error must not show.
    let error = sshd.transport().run(&n1(), &command("true; : hunter2")).await.unwrap_err();

    assert_eq!(error.kind(), PortErrorKind::Denied, "{}", error.chain());
    assert!(error.to_string().contains("exit code 1"), "{error}");
    assert!(error.to_string().ends_with("it printed 'This account is not available.'"), "{error}");
    assert!(!error.chain().contains("hunter2"), "{}", error.chain());
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn a_command_on_a_terminal_gets_input_only_from_answers_to_its_prompts() {
    let Some(program) = installed() else { return };
    if !has_terminals() {
        return;
    }
    let sshd = Sshd::start(&program, DEFAULT_CONFIG);
    let ssh = sshd.transport();

    assert_prompts_are_answered_without_echo(&ssh).await;
    assert_unused_answer_is_no_error(&ssh).await;
    assert_command_without_an_answer_ends_at_the_deadline(&ssh).await;
    assert_standard_input_is_rejected(&ssh).await;
}

async fn assert_prompts_are_answered_without_echo(ssh: &SshTransport) {
    let asks = r#"test -t 0 && test -t 1 && echo on a terminal
        printf 'Password: '; read -r one; printf 'again: '; read -r two
        [ "$one" = 'hunter 2' ] && [ "$two" = "it's" ] && echo right"#;
    let answers =
        vec![Answer::new("Password:", Secret::new("hunter 2")), Answer::new("again", Secret::new("it's"))];

    let output = ssh.run_on_terminal(&n1(), &command(asks), answers).await.unwrap();
    assert_eq!(output.end, CommandEnd::Exit(0));
    assert_eq!(output.stdout, "on a terminal\nPassword: again: right\n", "no echo, no carriage return");
}

async fn assert_unused_answer_is_no_error(ssh: &SshTransport) {
    let never_asked_for = vec![Answer::new("Passphrase", Secret::new("hunter2"))];
    let output = ssh.run_on_terminal(&n1(), &command("exit 3"), never_asked_for).await.unwrap();
    assert_eq!(output.end, CommandEnd::Exit(3));
}

async fn assert_command_without_an_answer_ends_at_the_deadline(ssh: &SshTransport) {
    let asks = command("read -r x").deadline(Duration::from_secs(2));
    let error = ssh.run_on_terminal(&n1(), &asks, NO_ANSWERS).await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Deadline);
}

async fn assert_standard_input_is_rejected(ssh: &SshTransport) {
    let mut with_input = command("true");
    with_input.stdin = Some(vec![]);
    assert_eq!(
        ssh.run_on_terminal(&n1(), &with_input, NO_ANSWERS).await.unwrap_err().kind(),
        PortErrorKind::Config
    );
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn a_prompt_of_the_login_on_a_terminal_is_reported() {
    let Some(program) = installed() else { return };
    if !has_terminals() {
        return;
    }

    assert_expired_password_is_reported_at_once(&program).await;
    assert_other_prompt_is_quoted_at_the_deadline(&program).await;
}

async fn assert_expired_password_is_reported_at_once(program: &Path) {
    // This is what sshd prints for an expired password.
    let expired = "ForceCommand echo 'WARNING: Your password has expired.'; \
                   echo 'You must change your password now and login again!'; \
                   printf 'Current password: '; read -r x";
    let sshd = Sshd::start(program, expired);
    let ssh = sshd.transport();
    let patient = command("true").deadline(2 * PATIENCE);

    let ended = timeout(PATIENCE, ssh.run_on_terminal(&n1(), &patient, NO_ANSWERS)).await;

    let error = ended.expect("the call must not wait for its deadline").unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Denied, "{}", error.chain());
    assert!(error.to_string().contains("password of the login has expired"), "{error}");
}

/// After any other prompt the command may still start, so the call waits.
async fn assert_other_prompt_is_quoted_at_the_deadline(program: &Path) {
    // The sleep lets sshd pass the prompt on.
    let asks = r#"ForceCommand echo Welcome; printf 'Which site? '; sleep 1; echo >~/asked; read -r x; eval "$SSH_ORIGINAL_COMMAND""#;
    let sshd = Sshd::start(program, asks);
    let ssh = sshd.transport();
    let waits = command("true").deadline(PATIENCE);
    let has_asked = || sshd.path("asked").exists();

    let error = expire_once(has_asked, ssh.run_on_terminal(&n1(), &waits, NO_ANSWERS)).await.unwrap_err();

    assert_eq!(error.kind(), PortErrorKind::Deadline, "{}", error.chain());
    assert!(
        error.to_string().contains("no evidence that it started; the host printed 'Which site?'"),
        "{error}"
    );
}

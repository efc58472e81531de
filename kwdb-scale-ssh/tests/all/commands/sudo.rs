//! Tests commands and transfers through sudo.

use kwdb_scale_core::ports::{CommandEnd, HostTransport, PortErrorKind, Spawned};
use kwdb_scale_core::secret::Secret;
use kwdb_scale_ssh::{Answer, HostKeyPolicy, KeyFile, Privilege, SshHost, SshTransport};

use super::{AS_ROOT, NO_ANSWERS, command, detached, is_alive, read_if_complete, sudo, sudo_with_password};
use crate::idle_time::{PATIENCE, expire_once};
use crate::sshd::{self, Sshd, can_run, installed, n1, sh, transport, until};
use crate::{DEFAULT_CONFIG, NO_PASSPHRASE};

/// A fake sudo, which needs neither the real one nor changes to its configuration. It checks its arguments,
/// asks for the password `hunter2` up to three times, and exports the target user as `SUDO_AS`.
const SUDO: &str = r#"#!/bin/sh
user=root ask=no
while [ $# -gt 0 ]; do
    case $1 in
        -n) ask=never ;;
        -S) ask=yes ;;
        -p) prompt=$2; shift ;;
        -u) user=$2; shift ;;
        --) shift; break ;;
        *) echo "sudo: what is $1?" >&2; exit 1 ;;
    esac
    shift
done
[ "$user" != forbidden ] || { echo "sudo: not allowed to run $*" >&2; exit 1; }
if [ "$ask" = never ] && [ "$user" != trusted ] && [ -e "$0.failures" ]; then
    echo 'no password' >>"$0.failures"
    echo 'sudo: a password is required' >&2; exit 1
fi
if [ "$ask" = yes ] && [ "$user" != trusted ]; then
    for try in 1 2 3; do
        printf %s "$prompt" >&2
        read -r given || exit 1
        [ ! -t 0 ] || echo
        [ "$given" = hunter2 ] && break
        echo "$given" >>"$0.failures"
        [ $try = 3 ] && { echo 'sudo: 3 incorrect password attempts' >&2; exit 1; }
        echo 'Sorry, try again.' >&2
    done
fi
SUDO_AS=$user; export SUDO_AS
exec "$@"
"#;

fn sshd_with_fake_sudo(program: &std::path::Path) -> Sshd {
    let dir = tempfile::tempdir().unwrap();
    let sudo = dir.path().join("sudo");
    kwdb_scale_sim::programs::write_program(&sudo, SUDO, 0o755).unwrap();
    sshd::key(dir.path(), "host", "ed25519", NO_PASSPHRASE);
    let id = sshd::key(dir.path(), "id", "ed25519", NO_PASSPHRASE);
    std::fs::write(dir.path().join("authorized_keys"), sshd::public(&id)).unwrap();
    // Put the fake sudo on the `PATH` ahead of anything that a login script adds.
    let line = format!(r#"ForceCommand PATH='{}':$PATH; eval "$SSH_ORIGINAL_COMMAND""#, dir.path().display());
    Sshd::start_in(dir, program, &line)
}

fn through_sudo(sshd: &Sshd, privilege: Privilege) -> SshTransport {
    transport(sshd.host().privilege(privilege))
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn commands_and_transfers_run_through_sudo_with_or_without_a_password() {
    let Some(program) = installed() else { return };
    let sshd = sshd_with_fake_sudo(&program);
    // The fake sudo accepts the password `hunter2`. Each case ends with the user that commands must run as.
    let cases = [
        (sudo(AS_ROOT), "root"),
        (sudo(Some("kaiwudb")), "kaiwudb"),
        (sudo_with_password(AS_ROOT, "hunter2"), "root"),
        (sudo_with_password(Some("kaiwudb"), "hunter2"), "kaiwudb"),
        // sudo does not prompt for this user, and the password must not become the command's input.
        (sudo_with_password(Some("trusted"), "hunter2"), "trusted"),
    ];

    for (privilege, user) in cases {
        let ssh = through_sudo(&sshd, privilege.clone());

        assert_command_with_input_runs_as(user, &ssh, &privilege).await;
        assert_uploaded_file_can_be_downloaded(&sshd, &ssh).await;
        assert_detached_command_reports_its_exit_code(&sshd, &ssh).await;
        assert_command_on_a_terminal_runs_as(user, &ssh, &privilege).await;
        assert_command_is_terminated_at_its_deadline(&sshd, &ssh).await;
    }
}

async fn assert_command_with_input_runs_as(user: &str, ssh: &SshTransport, privilege: &Privilege) {
    let mut cat = command(r#"echo "$SUDO_AS"; cat"#);
    cat.stdin = Some(b"the input".to_vec());
    let output = ssh.run(&n1(), &cat).await.unwrap();
    assert_eq!(output.stdout, format!("{user}\nthe input"), "{privilege:?}");
    assert_eq!(output.stderr, "", "sudo's prompt is removed: {privilege:?}");
}

async fn assert_uploaded_file_can_be_downloaded(sshd: &Sshd, ssh: &SshTransport) {
    let path = sshd.path("file");
    let path = path.to_str().unwrap();
    ssh.put(&n1(), path, b"content", 0o600).await.unwrap();
    let max_bytes = 100;
    assert_eq!(ssh.get(&n1(), path, max_bytes).await.unwrap(), b"content");
}

async fn assert_detached_command_reports_its_exit_code(sshd: &Sshd, ssh: &SshTransport) {
    let log = sshd.path("log");
    let spawned = ssh.spawn(&n1(), &detached("exit 4", &log, PATIENCE)).await.unwrap();
    assert_eq!(spawned, Spawned::Ended(CommandEnd::Exit(4)));
}

async fn assert_command_on_a_terminal_runs_as(user: &str, ssh: &SshTransport, privilege: &Privilege) {
    let asks = command(r#"echo "$SUDO_AS"; printf 'More: '; read -r more; echo "got $more""#);
    let answers = vec![Answer::new("More: ", Secret::new("of it"))];
    let output = ssh.run_on_terminal(&n1(), &asks, answers).await.unwrap();
    let expected = format!("{user}\nMore: got of it\n");
    assert_eq!(output.stdout, expected, "on a terminal: {privilege:?}");
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn failures_under_sudo_are_explained_without_showing_secrets() {
    let Some(program) = installed() else { return };
    let sshd = sshd_with_fake_sudo(&program);

    assert_failed_upload_gives_its_cause(&sshd).await;
    assert_wrong_password_is_sent_only_once(&sshd).await;
    assert_wrong_password_does_no_harm_if_sudo_needs_none(&sshd).await;
    assert_refusal_by_sudo_hides_the_arguments(&sshd).await;
}

async fn assert_failed_upload_gives_its_cause(sshd: &Sshd) {
    // No file can be created in `/proc`. The error must give that cause, and not just the script's exit
    // status.
    let error = through_sudo(sshd, sudo(AS_ROOT))
        .put(&n1(), "/proc/kwdb-scale-file", b"content", 0o600)
        .await
        .unwrap_err();
    assert!(error.to_string().contains("/proc/"), "{error}");
    assert!(!error.to_string().contains("the script ended"), "{error}");
}

/// The fake sudo accepts the password `hunter2`, and appends wrong and missing ones to `sudo.failures`.
async fn assert_wrong_password_is_sent_only_once(sshd: &Sshd) {
    let ssh = through_sudo(sshd, sudo_with_password(AS_ROOT, "wrong hunter2"));
    let error = ssh.run(&n1(), &command("true")).await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Authentication, "{}", error.chain());
    assert!(!error.chain().contains("hunter2"), "{}", error.chain());
    let error = ssh.run_on_terminal(&n1(), &command("true"), NO_ANSWERS).await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Authentication, "{}", error.chain());
    assert_eq!(std::fs::read_to_string(sshd.path("sudo.failures")).unwrap(), "wrong hunter2\n");
}

async fn assert_wrong_password_does_no_harm_if_sudo_needs_none(sshd: &Sshd) {
    // The fake sudo needs no password for the user `trusted`, so this call still works.
    through_sudo(sshd, sudo_with_password(Some("trusted"), "wrong hunter2"))
        .run(&n1(), &command("true"))
        .await
        .unwrap();
}

async fn assert_refusal_by_sudo_hides_the_arguments(sshd: &Sshd) {
    // The fake sudo refuses this user and quotes the command, whose secret argument must not be shown.
    let ssh = through_sudo(sshd, sudo(Some("forbidden")));
    let error = ssh.run(&n1(), &command(": hunter2")).await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Denied, "{}", error.chain());
    assert!(!error.chain().contains("hunter2"), "{}", error.chain());
    let cut_before_the_command = "(exit code 1): sudo: not allowed to run";
    assert!(error.to_string().ends_with(cut_before_the_command), "{}", error.chain());
    let error = ssh.spawn(&n1(), &detached("true", &sshd.path("log"), PATIENCE)).await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Denied);
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn commands_work_through_the_real_sudo() {
    let Some(program) = installed() else { return };
    let has_sudo =
        std::process::Command::new("sudo").args(["-n", "true"]).output().is_ok_and(|o| o.status.success());
    if !can_run(has_sudo, "'sudo -n' does not work here") {
        return;
    }
    let sshd = Sshd::start(&program, DEFAULT_CONFIG);
    let ssh = transport(sshd.host().privilege(sudo(AS_ROOT)));

    assert_error_for_an_unknown_user_quotes_sudo(&sshd).await;
    assert_command_runs_as_root_in_a_clean_environment(&ssh).await;
    assert_death_by_a_signal_is_reported(&ssh).await;
    assert_command_is_terminated_at_its_deadline(&sshd, &ssh).await;
}

async fn assert_error_for_an_unknown_user_quotes_sudo(sshd: &Sshd) {
    for privilege in [sudo(Some("no-such-user")), sudo_with_password(Some("no-such-user"), "hunter2")] {
        let ssh = transport(sshd.host().privilege(privilege));
        let error = ssh.run(&n1(), &command("true")).await.unwrap_err();
        assert_eq!(error.kind(), PortErrorKind::Denied, "{}", error.chain());
        let on_terminal = ssh.run_on_terminal(&n1(), &command("true"), NO_ANSWERS).await.unwrap_err();
        // Only some releases of sudo print a colon after "unknown user".
        for said in [error.chain(), on_terminal.chain()] {
            assert!(said.contains("(exit code 1): sudo: unknown user"), "{said}");
            assert!(said.contains("no-such-user"), "{said}");
        }
    }
}

async fn assert_command_runs_as_root_in_a_clean_environment(ssh: &SshTransport) {
    // The test server sets `KWBASE_LEFT_OVER`, which the command must not inherit.
    let printed = sh(ssh, "id -u; echo $LC_ALL; env | grep -c ^KWBASE_LEFT || true").await;
    assert_eq!(printed, "0\nC\n0\n", "the id of root, the C locale, and no such variable");
}

async fn assert_death_by_a_signal_is_reported(ssh: &SshTransport) {
    let output = ssh.run(&n1(), &command("kill -9 $$")).await.unwrap();
    assert_eq!(output.end, CommandEnd::Signal(9));
}

async fn assert_command_is_terminated_at_its_deadline(sshd: &Sshd, ssh: &SshTransport) {
    let file = sshd.path("pid");
    let text = format!("echo $$ >'{}'; exec sleep 300", file.display());
    let command = command(&text).deadline(PATIENCE);
    let has_begun = || read_if_complete(&file).is_some();

    let error = expire_once(has_begun, ssh.run(&n1(), &command)).await.unwrap_err();

    assert!(error.to_string().contains("process group was terminated"), "{error}");
    let pid = read_if_complete(&file).unwrap().trim().parse().unwrap();
    until("it is gone", async || (!is_alive(pid)).then_some(())).await;
    std::fs::remove_file(file).unwrap();
}

#[tokio::test]
async fn debug_output_hides_the_sudo_password() {
    let host = SshHost::new("h", "u", HostKeyPolicy::default_files()).login(KeyFile::new("k"));

    let debug = format!("{:?}", host.privilege(sudo_with_password(AS_ROOT, "hunter2")));
    assert!(!debug.contains("hunter2"), "{debug}");
}

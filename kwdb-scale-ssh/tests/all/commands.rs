//! Tests against a real sshd for behaviour beyond the transport contract: connection sharing, lost
//! connections, terminals and sudo.

use crate::sshd;

use std::time::Duration;

use kwdb_scale_core::ports::{
    Command, CommandEnd, Detached, HostTransport, PortErrorKind, PortState, Spawned,
};
use kwdb_scale_core::secret::Secret;
use kwdb_scale_sim::process::refusing_address;
use kwdb_scale_ssh::{Answer, HostKeyPolicy, KeyFile, Privilege, SshHost, SshLimits, SshTransport};
use sshd::{PATIENCE, Sshd, can_run, has_terminals, installed, n1, sh, transport, until, user};

fn command(text: &str) -> Command {
    Command::new(["sh", "-c", text])
}

/// Returns `true` if the process exists and is not a zombie.
fn is_alive(pid: u32) -> bool {
    std::path::Path::new(&format!("/proc/{pid}")).exists()
        && !std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default().contains(") Z ")
}

/// Returns the content of a file once it ends with a line break.
fn read_if_complete(path: &std::path::Path) -> Option<String> {
    std::fs::read_to_string(path).ok().filter(|text| text.ends_with('\n'))
}

async fn skip_time(duration: Duration) {
    tokio::time::pause();
    tokio::time::sleep(duration).await;
    tokio::time::resume();
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn an_idle_connection_is_closed() {
    let Some(program) = installed() else { return };
    let sshd = Sshd::start(&program, "");
    // Keepalives would time out while the clock runs ahead of the server.
    let mut limits = SshLimits::default();
    limits.keepalive = Duration::from_secs(3600);
    let ssh = SshTransport::with_limits([(n1(), sshd.host())], limits).unwrap();

    // A task looks every 120 s, and closes a connection that was not used since its last look. So pauses of
    // 100 s never close it, and one of over 240 s always does.
    for (idle_seconds, logins_so_far) in [(100, 1), (100, 1), (100, 1), (250, 2)] {
        sh(&ssh, "true").await;
        skip_time(Duration::from_secs(idle_seconds)).await;
        sh(&ssh, "true").await;
        assert_eq!(sshd.logins(), logins_so_far);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs sshd"]
async fn many_commands_share_one_connection() {
    let Some(program) = installed() else { return };
    // Allow fewer sessions than the client opens at once, so that it must also wait for the server's limit.
    let sshd = Sshd::start(&program, "MaxSessions 5");
    let ssh = sshd.transport();

    let runs: Vec<_> = (0..40)
        .map(|i| {
            let ssh = ssh.clone();
            tokio::spawn(async move { sh(&ssh, &format!("echo {i}")).await })
        })
        .collect();
    for (i, run) in runs.into_iter().enumerate() {
        assert_eq!(run.await.unwrap(), format!("{i}\n"));
    }

    // Two names of one host share a connection too.
    let two_names = SshTransport::new([(n1(), sshd.host()), ("n2".into(), sshd.host())]).unwrap();
    sh(&two_names, "true").await;
    two_names.run(&"n2".into(), &command("true")).await.unwrap();
    assert_eq!(sshd.logins(), 2, "one of each transport: {}", sshd.log());
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn a_connection_lost_during_a_command_is_reported_and_reopened() {
    let Some(program) = installed() else { return };
    let sshd = Sshd::start(&program, "");
    let ssh = sshd.transport();
    let file = sshd.path("pid");
    let text = format!("echo $$ >'{}'; exec sleep 300", file.display());
    let running = command(&text).deadline(Duration::from_secs(3));

    let cut = async {
        let pid = until("it runs", async || read_if_complete(&file)).await;
        sshd.cut();
        pid.trim().parse::<u32>().unwrap()
    };
    let n1 = n1();
    let (result, pid) = tokio::join!(ssh.run(&n1, &running), cut);

    let error = result.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::ConnectionLost, "{}", error.chain());
    assert!(error.to_string().contains("'sh'"), "the program is named: {error}");

    // The client can no longer terminate the command. A process that was started with it on the host, the
    // watcher, does so at the deadline.
    until("the watcher ends it", async || (!is_alive(pid)).then_some(())).await;

    // The next call reconnects without an error.
    assert_eq!(ssh.run(&n1, &command("echo back")).await.unwrap().stdout, "back\n");

    // So does a call after an idle connection was lost.
    sshd.cut();
    assert_eq!(ssh.run(&n1, &command("echo again")).await.unwrap().stdout, "again\n");
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn a_host_whose_sshd_has_stopped_is_unreachable() {
    let Some(program) = installed() else { return };
    let sshd = Sshd::start(&program, "");
    let ssh = sshd.transport();
    // Open a connection, which the transport will try to reuse.
    sh(&ssh, "true").await;

    sshd.cut();
    drop(sshd);
    let error = ssh.run(&n1(), &command("true")).await.unwrap_err();

    assert_eq!(error.kind(), PortErrorKind::Unreachable, "nothing was done: {}", error.chain());
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn a_timed_out_command_gets_sigterm_before_sigkill() {
    let Some(program) = installed() else { return };
    let sshd = Sshd::start(&program, "");
    let bye = sshd.path("bye");
    let script = format!("trap 'echo bye >\"{}\"; exit 0' TERM; while :; do sleep 0.05; done", bye.display());

    let error =
        sshd.transport().run(&n1(), &command(&script).deadline(Duration::from_secs(2))).await.unwrap_err();

    assert_eq!(error.kind(), PortErrorKind::Deadline, "{}", error.chain());
    assert!(error.to_string().contains("process group was terminated"), "{error}");
    assert!(bye.exists(), "the handler of SIGTERM writes this file");
}

/// Runs a shell script, cancels the call once a process id appears in `file`, and returns that id.
async fn run_and_cancel(ssh: &SshTransport, text: &str, file: &std::path::Path) -> u32 {
    let n1 = n1();
    let command = command(text).deadline(Duration::from_secs(300));
    tokio::select! {
        ended = ssh.run(&n1, &command) => panic!("it does not end by itself: {ended:?}"),
        pid = until("it runs", async || read_if_complete(file)) => pid.trim().parse().unwrap(),
    }
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn a_command_cancelled_during_the_login_script_is_terminated() {
    let Some(program) = installed() else { return };
    let login_waits_for_go =
        "ForceCommand echo $$ >~/pid; until [ -e ~/go ]; do sleep 0.1; done; eval \"$SSH_ORIGINAL_COMMAND\"";
    let sshd = Sshd::start(&program, login_waits_for_go);
    let ssh = sshd.transport();

    // The call is cancelled as soon as `pid` exists. Only then does `go` let the command start.
    let pid = run_and_cancel(&ssh, "exec sleep 300", &sshd.path("pid")).await;
    std::fs::write(sshd.path("go"), "").unwrap();
    ssh.wait_idle().await.unwrap();

    assert!(!is_alive(pid));
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn a_cancelled_command_that_cannot_be_terminated_is_reported_once() {
    let Some(program) = installed() else { return };
    // Once `~/pid` exists, the host ignores every command, including the one that would kill the first.
    let sshd = Sshd::start(&program, "ForceCommand [ -e ~/pid ] || eval \"$SSH_ORIGINAL_COMMAND\"");
    let ssh = sshd.transport();

    let pid =
        run_and_cancel(&ssh, "echo $$ >~/pid; while [ -e ~/pid ]; do sleep 0.1; done", &sshd.path("pid"))
            .await;

    let error = ssh.wait_idle().await.unwrap_err().to_string();
    assert!(error.contains("may still run"), "{error}");
    assert!(error.contains(&format!("127.0.0.1:{}", sshd.port)), "{error}");
    assert!(is_alive(pid));

    // The failure is not reported again.
    ssh.wait_idle().await.unwrap();
}

fn process_group_exists(group: &str) -> bool {
    let output = std::process::Command::new("ps").args(["-eo", "pgid="]).output().unwrap();
    let groups = String::from_utf8(output.stdout).unwrap();
    groups.lines().any(|line| line.trim() == group)
}

/// Each command has a watcher process in its group, which enforces the deadline.
#[tokio::test]
#[ignore = "needs sshd"]
async fn a_finished_command_leaves_no_process_behind() {
    let Some(program) = installed() else { return };
    let sshd = Sshd::start(&program, "");

    // The command leads its process group, so its pid is also the group's id.
    let group = sh(&sshd.transport(), "echo $$").await;

    until("its watcher is gone", async || (!process_group_exists(group.trim())).then_some(())).await;
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn login_script_output_is_left_out_of_the_command_output() {
    let Some(program) = installed() else { return };
    // ForceCommand simulates a login script that prints text.
    let sshd =
        Sshd::start(&program, "ForceCommand echo hello; echo hello >&2; eval \"$SSH_ORIGINAL_COMMAND\"");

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

fn detached(text: &str, output_file: &std::path::Path, wait: Duration) -> Detached {
    let output_file = output_file.to_str().unwrap().to_owned();
    Detached { command: command(text), output_file, wait }
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn a_detached_command_outlives_the_connection() {
    let Some(program) = installed() else { return };
    let sshd = Sshd::start(&program, "");
    let ssh = sshd.transport();
    let log = sshd.path("log");
    let stop = sshd.path("stop");
    // Prints its process id, its session id and the targets of its file descriptors. Then it runs until the
    // file `stop` appears or the test ends.
    let text = format!(
        "ps -o pid=,sid= -p $$; for i in 0 1 2; do readlink /proc/$$/fd/$i; done; ls /proc/$$/fd | wc -l; echo up
         while [ -d '{0}' ] && [ ! -e '{1}' ]; do sleep 0.05; done; echo finished",
        sshd.dir.path().display(),
        stop.display()
    );

    let spawned = ssh.spawn(&n1(), &detached(&text, &log, Duration::from_millis(100))).await.unwrap();
    let Spawned::Running(pid) = spawned else { panic!("{spawned:?}") };

    let said = until("it is up", async || read_if_complete(&log).filter(|l| l.contains("up\n"))).await;
    let lines: Vec<&str> = said.lines().map(str::trim).collect();
    let ids: Vec<&str> = lines[0].split_whitespace().collect();
    assert_eq!(ids, [pid.to_string(), pid.to_string()], "it leads a session of its own: {said}");
    let log_path = log.to_str().unwrap();
    assert_eq!(lines[1..4], ["/dev/null", log_path, log_path], "stdin, stdout and stderr: {said}");

    // It survives the end of the connection.
    sshd.cut();
    drop(ssh);
    assert!(is_alive(pid));
    std::fs::write(&stop, "").unwrap();
    until("it ends by itself", async || read_if_complete(&log).filter(|l| l.ends_with("finished\n"))).await;
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn detached_commands_do_not_exhaust_the_session_limit() {
    let Some(program) = installed() else { return };
    let sshd = Sshd::start(&program, "MaxSessions 2");
    let ssh = sshd.transport();
    let runs_until_test_ends = format!("while [ -d '{}' ]; do sleep 0.1; done", sshd.dir.path().display());

    // Start twice as many commands as the server allows sessions.
    for i in 0..4 {
        let log = sshd.path(&format!("log{i}"));
        let spawned = ssh
            .spawn(&n1(), &detached(&runs_until_test_ends, &log, Duration::from_millis(10)))
            .await
            .unwrap();
        assert!(matches!(spawned, Spawned::Running(_)), "{spawned:?}");
    }

    // Commands still run, because each detached one has made the transport switch to a new connection.
    sh(&ssh, "true").await;
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn prompts_on_a_terminal_are_answered_without_echo() {
    let Some(program) = installed() else { return };
    if !has_terminals() {
        return;
    }
    let sshd = Sshd::start(&program, "");
    let ssh = sshd.transport();
    let asks = "test -t 0 && test -t 1 && echo on a terminal
        printf 'Password: '; read -r one; printf 'again: '; read -r two
        [ \"$one\" = 'hunter 2' ] && [ \"$two\" = \"it's\" ] && echo right";
    let answers =
        vec![Answer::new("Password:", Secret::new("hunter 2")), Answer::new("again", Secret::new("it's"))];

    let output = ssh.run_on_terminal(&n1(), &command(asks), answers).await.unwrap();
    assert_eq!(output.end, CommandEnd::Exit(0));
    assert_eq!(output.stdout, "on a terminal\nPassword: again: right\n", "no echo, no carriage return");

    // An expected prompt that never appears is not an error. The command's exit status is returned.
    let never = vec![Answer::new("Passphrase", Secret::new("hunter2"))];
    let output = ssh.run_on_terminal(&n1(), &command("exit 3"), never).await.unwrap();
    assert_eq!(output.end, CommandEnd::Exit(3));

    // A command whose prompt gets no answer ends at the deadline.
    let asks = command("read -r x").deadline(Duration::from_secs(2));
    let error = ssh.run_on_terminal(&n1(), &asks, vec![]).await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Deadline);

    // A command on a terminal cannot also have input.
    let mut with_input = command("true");
    with_input.stdin = Some(vec![]);
    assert_eq!(
        ssh.run_on_terminal(&n1(), &with_input, vec![]).await.unwrap_err().kind(),
        PortErrorKind::Config
    );
}

/// A fake sudo, which needs neither the real one nor changes to its configuration. It checks its arguments,
/// asks for the password `hunter2` up to three times, and exports the target user as `SUDO_AS`.
const SUDO: &str = r#"#!/bin/sh
user=root ask=no
while [ $# -gt 0 ]; do
case $1 in
-n) ask=never ;; -S) ask=yes ;; -p) prompt=$2; shift ;; -u) user=$2; shift ;; --) shift; break ;;
*) echo "sudo: what is $1?" >&2; exit 1 ;;
esac
shift
done
[ "$user" != forbidden ] || { echo "sudo: not allowed to run $*" >&2; exit 1; }
if [ "$ask" = never ] && [ "$user" != trusted ] && [ -e "$0.failures" ]; then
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
    sshd::key(dir.path(), "host", "ed25519", "");
    let id = sshd::key(dir.path(), "id", "ed25519", "");
    std::fs::write(dir.path().join("authorized_keys"), sshd::public(&id)).unwrap();
    // Put the fake sudo on the `PATH` ahead of anything that a login script adds.
    let line = format!("ForceCommand PATH='{}':$PATH; eval \"$SSH_ORIGINAL_COMMAND\"", dir.path().display());
    Sshd::start_in(dir, program, &line)
}

fn sudo(user: Option<&str>, password: Option<&str>) -> Privilege {
    let user = user.map(str::to_owned);
    match password {
        Some(password) => Privilege::SudoPassword { user, password: Secret::new(password) },
        None => Privilege::Sudo { user },
    }
}

fn through_sudo(sshd: &Sshd, privilege: Privilege) -> SshTransport {
    transport(sshd.host().privilege(privilege))
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn commands_and_transfers_run_through_sudo_with_or_without_a_password() {
    let Some(program) = installed() else { return };
    let sshd = sshd_with_fake_sudo(&program);
    // Each case has sudo's user and password, and the user that the fake sudo exports as `SUDO_AS`.
    let cases = [
        (sudo(None, None), "root"),
        (sudo(Some("kaiwudb"), None), "kaiwudb"),
        (sudo(None, Some("hunter2")), "root"),
        (sudo(Some("kaiwudb"), Some("hunter2")), "kaiwudb"),
        // sudo does not prompt for this user, and the password must not become the command's input.
        (sudo(Some("trusted"), Some("hunter2")), "trusted"),
    ];

    for (privilege, expected) in cases {
        let ssh = through_sudo(&sshd, privilege.clone());

        let mut cat = command("echo \"$SUDO_AS\"; cat");
        cat.stdin = Some(b"the input".to_vec());
        let output = ssh.run(&n1(), &cat).await.unwrap();
        assert_eq!(output.stdout, format!("{expected}\nthe input"), "{privilege:?}");
        assert_eq!(output.stderr, "", "sudo's prompt is removed: {privilege:?}");

        let path = sshd.path("file");
        let path = path.to_str().unwrap();
        ssh.put(&n1(), path, b"content", 0o600).await.unwrap();
        let max_bytes = 100;
        assert_eq!(ssh.get(&n1(), path, max_bytes).await.unwrap(), b"content");

        let log = sshd.path("log");
        let spawned = ssh.spawn(&n1(), &detached("exit 4", &log, PATIENCE)).await.unwrap();
        assert_eq!(spawned, Spawned::Ended(CommandEnd::Exit(4)));

        let asks = command("echo \"$SUDO_AS\"; printf 'More: '; read -r more; echo \"got $more\"");
        let answers = vec![Answer::new("More: ", Secret::new("of it"))];
        let output = ssh.run_on_terminal(&n1(), &asks, answers).await.unwrap();
        let expected = format!("{expected}\nMore: got of it\n");
        assert_eq!(output.stdout, expected, "on a terminal: {privilege:?}");

        // Terminating a command also goes through sudo.
        let error = ssh.run(&n1(), &command("sleep 300").deadline(Duration::from_secs(1))).await.unwrap_err();
        assert!(error.to_string().contains("process group was terminated"), "{error}");
    }
}

/// The fake sudo accepts the password `hunter2`, and appends wrong ones to `sudo.failures`. `sudo(user,
/// password)` configures whom to run as, and which password to give.
#[tokio::test]
#[ignore = "needs sshd"]
async fn failures_under_sudo_are_reported_without_the_password() {
    let Some(program) = installed() else { return };
    let sshd = sshd_with_fake_sudo(&program);

    // No file can be created in `/proc`. The error must give that cause, and not just the script's exit
    // status.
    let error = through_sudo(&sshd, sudo(None, None))
        .put(&n1(), "/proc/kwdb-scale-file", b"content", 0o600)
        .await
        .unwrap_err();
    assert!(error.to_string().contains("/proc/"), "{error}");
    assert!(!error.to_string().contains("the script ended"), "{error}");

    // A wrong password is offered only once.
    let ssh = through_sudo(&sshd, sudo(None, Some("wrong hunter2")));
    let error = ssh.run(&n1(), &command("true")).await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Authentication, "{}", error.chain());
    assert!(!error.chain().contains("hunter2"), "{}", error.chain());
    let error = ssh.run_on_terminal(&n1(), &command("true"), vec![]).await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Authentication, "{}", error.chain());
    assert_eq!(std::fs::read_to_string(sshd.path("sudo.failures")).unwrap(), "wrong hunter2\n");

    // The fake sudo needs no password for the user `trusted`, so this call still works.
    through_sudo(&sshd, sudo(Some("trusted"), Some("wrong hunter2")))
        .run(&n1(), &command("true"))
        .await
        .unwrap();

    // The fake sudo refuses this user and quotes the command, whose secret argument must not be shown.
    let ssh = through_sudo(&sshd, sudo(Some("forbidden"), None));
    let error = ssh.run(&n1(), &command(": hunter2")).await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Denied, "{}", error.chain());
    assert!(!error.chain().contains("hunter2"), "{}", error.chain());
    let cut_before_the_command = "(exit code 1): sudo: not allowed to run";
    assert!(error.to_string().ends_with(cut_before_the_command), "{}", error.chain());
    let spawned = ssh.spawn(&n1(), &detached("true", &sshd.path("log"), PATIENCE)).await.unwrap_err();
    assert_eq!(spawned.kind(), PortErrorKind::Denied);
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn commands_run_and_are_terminated_through_the_real_sudo() {
    let Some(program) = installed() else { return };
    let has_sudo =
        std::process::Command::new("sudo").args(["-n", "true"]).output().is_ok_and(|o| o.status.success());
    if !can_run(has_sudo, "'sudo -n' does not work here") {
        return;
    }
    let sshd = Sshd::start(&program, "");

    // The error quotes sudo's own message.
    for privilege in [sudo(Some("no-such-user"), None), sudo(Some("no-such-user"), Some("hunter2"))] {
        let ssh = transport(sshd.host().privilege(privilege));
        let error = ssh.run(&n1(), &command("true")).await.unwrap_err();
        assert_eq!(error.kind(), PortErrorKind::Denied, "{}", error.chain());
        let on_terminal = ssh.run_on_terminal(&n1(), &command("true"), vec![]).await.unwrap_err();
        // Whether a colon follows "unknown user" depends on the release of sudo.
        for said in [error.chain(), on_terminal.chain()] {
            assert!(said.contains("(exit code 1): sudo: unknown user"), "{said}");
            assert!(said.contains("no-such-user"), "{said}");
        }
    }

    // The test server sets `KWBASE_LEFT_OVER`, which the command must not inherit.
    let ssh = transport(sshd.host().privilege(sudo(None, None)));
    let printed = sh(&ssh, "id -u; echo $LC_ALL; env | grep -c ^KWBASE_LEFT || true").await;
    assert_eq!(printed, "0\nC\n0\n", "the id of root, the C locale, and no such variable");
    let output = ssh.run(&n1(), &command("kill -9 $$")).await.unwrap();
    assert_eq!(output.end, CommandEnd::Signal(9));

    // A command of root is terminated at its deadline.
    let file = sshd.path("pid");
    let text = format!("echo $$ >'{}'; exec sleep 300", file.display());
    let error = ssh.run(&n1(), &command(&text).deadline(Duration::from_secs(2))).await.unwrap_err();
    assert!(error.to_string().contains("process group was terminated"), "{error}");
    let pid = read_if_complete(&file).unwrap().trim().parse().unwrap();
    until("it is gone", async || (!is_alive(pid)).then_some(())).await;
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn put_owned_succeeds_for_a_valid_owner_and_else_keeps_the_old_file() {
    let Some(program) = installed() else { return };
    let sshd = Sshd::start(&program, "");
    let ssh = sshd.transport();
    let path = sshd.path("file");
    let path = path.to_str().unwrap();
    let group = sh(&ssh, "id -gn").await;
    let owner = format!("{}:{}", user(), group.trim());

    ssh.put_owned(&n1(), path, b"x", 0o640, &owner).await.unwrap();
    assert_eq!(sh(&ssh, &format!("ls -l '{path}' | cut -c1-10")).await, "-rw-r-----\n");

    let error = ssh.put_owned(&n1(), path, b"y", 0o640, "no-such-user-here").await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Denied, "{}", error.chain());
    let max_bytes = 10;
    assert_eq!(ssh.get(&n1(), path, max_bytes).await.unwrap(), b"x", "the old file stays");
    // The temporary file of an upload has `kwdb-scale` in its name.
    let left = sh(&ssh, &format!("ls -A '{}' | grep -c kwdb-scale || true", sshd.dir.path().display())).await;
    assert_eq!(left, "0\n", "nothing is left behind");
}

fn count_files(dir: &std::path::Path) -> usize {
    std::fs::read_dir(dir).unwrap().count()
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn an_interrupted_upload_leaves_no_file() {
    let Some(program) = installed() else { return };
    let sshd = Sshd::start(&program, "");
    let ssh = sshd.transport();
    let dir = sshd.path("uploads");
    std::fs::create_dir(&dir).unwrap();
    let path = dir.join("file");
    // 64 MiB take long enough to cut the connection during the upload.
    let content = vec![7; 64 << 20];

    let cut = async {
        until("it has begun", async || (count_files(&dir) > 0).then_some(())).await;
        sshd.cut();
    };
    let host = n1();
    let path = path.to_str().unwrap();
    let (result, ()) = tokio::join!(ssh.put(&host, path, &content, 0o600), cut);

    let error = result.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::ConnectionLost, "{}", error.chain());
    until("the host has tidied up", async || (count_files(&dir) == 0).then_some(())).await;
}

fn send_signal(signal: &str, whom: &str) {
    assert!(std::process::Command::new("kill").args([signal, "--", whom]).status().unwrap().success());
}

/// Returns the process group of the upload to `path`, once its watchdog is counting.
fn group_of_watched_upload(path: &str) -> Option<String> {
    let output = std::process::Command::new("ps").args(["-eo", "pgid=,args="]).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let processes: Vec<_> = text.lines().filter_map(|line| line.trim().split_once(' ')).collect();

    let (group, _) = processes.iter().find(|(_, args)| args.contains("dd bs=") && args.contains(path))?;
    processes.contains(&(group, "sleep 1")).then(|| (*group).to_owned())
}

/// Simulates a connection that dies without sshd noticing, by suspending its sshd process.
#[tokio::test]
#[ignore = "needs sshd"]
async fn a_watchdog_process_guards_an_upload_whose_connection_hangs() {
    let Some(program) = installed() else { return };
    let sshd = Sshd::start(&program, "");
    let ssh = sshd.transport();
    // The parent of a command is the sshd process of its connection.
    let connection_pid = sh(&ssh, "ps -o ppid= -p $$").await;
    let dir = sshd.path("uploads");
    std::fs::create_dir(&dir).unwrap();
    let host = n1();
    let path = dir.join("file").to_str().unwrap().to_owned();
    let content = vec![7; 64 << 20];

    // Freeze the connection in the middle of the upload. A process on the host, the watcher, would end the
    // upload at its deadline. That is five minutes away, so only check that the watcher runs, and send its
    // SIGTERM by hand. The upload must then remove its temporary file.
    let freeze_and_terminate = async {
        until("the temporary file exists", async || (count_files(&dir) > 0).then_some(())).await;
        send_signal("-STOP", connection_pid.trim());
        let group = until("the watcher runs", async || group_of_watched_upload(&path)).await;
        let whole_group = format!("-{group}");
        send_signal("-TERM", &whole_group);
        until("the host has tidied up", async || (count_files(&dir) == 0).then_some(())).await;

        // The client still waits on the frozen connection.
        sshd.cut();
    };
    let (result, ()) = tokio::join!(ssh.put(&host, &path, &content, 0o600), freeze_and_terminate);

    let error = result.unwrap_err();
    assert!(error.to_string().contains(&format!("the transfer of '{path}'")), "{error}");
}

/// The old file must be unchanged, and the error kind must match the cause.
#[tokio::test]
#[ignore = "needs sshd"]
async fn a_failed_write_keeps_the_old_file() {
    let Some(program) = installed() else { return };
    // Make large writes fail instead of raising SIGXFSZ, and let programs in `~/bin` replace those of the
    // system.
    let limit_file_size =
        "ForceCommand trap '' XFSZ; ulimit -f 64; PATH=$HOME/bin:$PATH; eval \"$SSH_ORIGINAL_COMMAND\"";
    let sshd = Sshd::start(&program, limit_file_size);
    let ssh = sshd.transport();
    let file = sshd.path("file");
    let path = file.to_str().unwrap();
    ssh.put(&n1(), path, b"old", 0o600).await.unwrap();

    let over_the_limit = &[7; 1 << 20];
    let files_before = count_files(sshd.dir.path());
    let error = ssh.put(&n1(), path, over_the_limit, 0o600).await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::CommandFailed, "{}", error.chain());
    assert!(error.to_string().contains("File too large"), "{error}");
    let max_bytes = 10;
    assert_eq!(ssh.get(&n1(), path, max_bytes).await.unwrap(), b"old");
    assert_eq!(count_files(sshd.dir.path()), files_before, "the temporary file is removed");

    // Fake an `mv` that fails, as it does on an immutable file.
    std::fs::create_dir(sshd.path("bin")).unwrap();
    let files_before = count_files(sshd.dir.path());
    for (text, kind) in
        [("Operation not permitted", PortErrorKind::Denied), ("Input/output error", PortErrorKind::Other)]
    {
        let failing_mv = format!("#!/bin/sh\necho \"mv: cannot move: {text}\" >&2; exit 1\n");
        kwdb_scale_sim::programs::write_program(sshd.path("bin/mv"), &failing_mv, 0o755).unwrap();

        let error = ssh.put(&n1(), path, b"new", 0o600).await.unwrap_err();
        assert_eq!(error.kind(), kind, "{}", error.chain());
        assert_eq!(std::fs::read(&file).unwrap(), b"old");
        assert_eq!(count_files(sshd.dir.path()), files_before);
    }
}

fn set_permissions(path: &std::path::Path, mode: u32) {
    std::fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(mode)).unwrap();
}

async fn upload_error(ssh: &SshTransport, path: &std::path::Path) -> PortErrorKind {
    ssh.put(&n1(), path.to_str().unwrap(), b"y", 0o600).await.unwrap_err().kind()
}

async fn download_error(ssh: &SshTransport, path: &std::path::Path) -> PortErrorKind {
    ssh.get(&n1(), path.to_str().unwrap(), 10).await.unwrap_err().kind()
}

/// A file that cannot be checked must not be reported as missing.
#[tokio::test]
#[ignore = "needs sshd"]
async fn a_file_in_an_inaccessible_directory_is_denied_not_missing() {
    let Some(program) = installed() else { return };
    let sshd = Sshd::start(&program, "");
    let dir = sshd.path("closed/inner");
    std::fs::create_dir_all(&dir).unwrap();
    std::fs::write(dir.join("file"), "x").unwrap();
    std::os::unix::fs::symlink(dir.join("file"), sshd.path("link")).unwrap();
    std::os::unix::fs::symlink("nowhere", sshd.path("dangling-link")).unwrap();
    // Without its execute bit, the directory cannot be entered.
    set_permissions(&sshd.path("closed"), 0o600);

    // Root may enter any directory, so it acts as `nobody`, who must be able to reach the test's files.
    let host = if user() == "root" {
        set_permissions(sshd.dir.path(), 0o755);
        let may = std::process::Command::new("sudo").args(["-n", "-u", "nobody", "true"]).status();
        if !can_run(may.is_ok_and(|status| status.success()), "'sudo -n -u nobody' does not work here") {
            return;
        }
        sshd.host().privilege(sudo(Some("nobody"), None))
    } else {
        sshd.host()
    };
    let ssh = transport(host);

    for name in ["closed/inner/file", "closed/inner/none", "closed/none/file", "closed/file"] {
        assert_eq!(upload_error(&ssh, &sshd.path(name)).await, PortErrorKind::Denied, "{name}");
        assert_eq!(download_error(&ssh, &sshd.path(name)).await, PortErrorKind::Denied, "{name}");
    }
    assert_eq!(download_error(&ssh, &sshd.path("link")).await, PortErrorKind::Denied);

    // Outside the closed directory, a missing file is reported as missing.
    let below_a_plain_file = "id.pub/file";
    for absent in ["none/none/file", below_a_plain_file] {
        assert_eq!(upload_error(&ssh, &sshd.path(absent)).await, PortErrorKind::NotFound, "{absent}");
        assert_eq!(download_error(&ssh, &sshd.path(absent)).await, PortErrorKind::NotFound, "{absent}");
    }
    assert_eq!(download_error(&ssh, &sshd.path("none")).await, PortErrorKind::NotFound);
    assert_eq!(download_error(&ssh, &sshd.path("dangling-link")).await, PortErrorKind::NotFound);

    // Let the temporary directory be removed.
    set_permissions(&sshd.path("closed"), 0o700);
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn an_expired_password_or_a_login_prompt_on_a_terminal_is_reported() {
    let Some(program) = installed() else { return };
    if !has_terminals() {
        return;
    }
    // This is what sshd prints for an expired password.
    let expired = "ForceCommand echo 'WARNING: Your password has expired.'; echo 'You must change your password now and login \
                   again!'; printf 'Current password: '; read -r x";
    let sshd = Sshd::start(&program, expired);
    let started = std::time::Instant::now();

    let error = sshd.transport().run_on_terminal(&n1(), &command("true"), vec![]).await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Denied, "{}", error.chain());
    assert!(error.to_string().contains("password of the login has expired"), "{error}");
    assert!(started.elapsed() < Duration::from_secs(20), "at once");

    // After any other prompt the command may still start, so the call waits until the deadline.
    let asks = "ForceCommand echo Welcome; printf 'Which site? '; read -r x; eval \"$SSH_ORIGINAL_COMMAND\"";
    let sshd = Sshd::start(&program, asks);
    let waits = command("true").deadline(Duration::from_secs(3));
    let error = sshd.transport().run_on_terminal(&n1(), &waits, vec![]).await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Deadline, "{}", error.chain());
    assert!(
        error.to_string().contains("no evidence that it started; the host printed 'Which site?'"),
        "{error}"
    );
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn without_tcp_forwarding_probes_use_bash_and_jumps_fail() {
    let Some(program) = installed() else { return };
    let sshd = Sshd::start(&program, "AllowTcpForwarding no");
    let ssh = sshd.transport();
    let probe = async |address: String| ssh.probe(&n1(), &address.into(), PATIENCE).await;

    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    // The probe falls back to the host's bash.
    assert_eq!(probe(address).await.unwrap(), PortState::Open);
    let (_taken, address) = refusing_address().unwrap();
    assert_eq!(probe(address.to_string()).await.unwrap(), PortState::Closed);

    // With neither forwarding nor bash on the `PATH`, the host cannot probe at all.
    let without_bash = Sshd::start(
        &program,
        "AllowTcpForwarding no\nForceCommand PATH=/nonexistent; eval \"$SSH_ORIGINAL_COMMAND\"",
    );
    let error = without_bash.transport().probe(&n1(), &"127.0.0.1:1".into(), PATIENCE).await.unwrap_err();
    assert!(!error.to_string().is_empty(), "an error, never a closed port");

    // A jump has no such fallback.
    let error = transport(sshd.host().port(1).via(without_bash.host()))
        .run(&n1(), &command("true"))
        .await
        .unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Unsupported, "{}", error.chain());
    assert!(error.to_string().contains("AllowTcpForwarding"), "{error}");
}

/// The server's failure reasons must be matched to the right probes.
#[tokio::test]
#[ignore = "needs sshd"]
async fn concurrent_probes_each_get_their_own_result() {
    let Some(program) = installed() else { return };
    let sshd = Sshd::start(&program, "");
    let ssh = sshd.transport();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let open = listener.local_addr().unwrap().to_string();
    // The probes go in turn to an open port, a closed port and a name that does not resolve.
    let addresses = [open.as_str(), "127.0.0.1:1", "no-such-host.invalid:1"];

    let mut at_once = tokio::task::JoinSet::new();
    for n in 0..30 {
        let ssh = ssh.clone();
        let address = addresses[n % 3].into();
        at_once.spawn(async move {
            (n % 3, ssh.probe(&n1(), &address, PATIENCE).await.map_err(|e| e.to_string()))
        });
    }

    for (address_index, state) in at_once.join_all().await {
        match address_index {
            0 => assert_eq!(state, Ok(PortState::Open)),
            1 => assert_eq!(state, Ok(PortState::Closed)),
            _ => assert!(state.unwrap_err().contains("no-such-host.invalid")),
        }
    }
    assert_eq!(sshd.logins(), 1);
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn a_jump_host_is_shared_verified_and_reconnected() {
    let Some(program) = installed() else { return };
    let bastion = Sshd::start(&program, "");
    let first = Sshd::start(&program, "");
    let second = Sshd::start(&program, "");
    let hosts =
        [("n1".into(), first.host().via(bastion.host())), ("n2".into(), second.host().via(bastion.host()))];
    let ssh = SshTransport::new(hosts).unwrap();

    // The last word of `SSH_CONNECTION` is the server's port.
    assert_eq!(sh(&ssh, "echo \"${SSH_CONNECTION##* }\"").await, format!("{}\n", first.port));
    ssh.run(&"n2".into(), &command("true")).await.unwrap();
    assert_eq!((bastion.logins(), first.logins(), second.logins()), (1, 1, 1));

    // Probes work through the tunnel too.
    let closed = ssh.probe(&n1(), &"127.0.0.1:1".into(), PATIENCE).await.unwrap();
    assert_eq!(closed, PortState::Closed);

    // The jump host's key is verified too. This file lists only the key of `first`.
    let known = first.known_hosts();
    let unknown_bastion = SshHost::new("127.0.0.1", user(), HostKeyPolicy::Strict { files: vec![known] })
        .port(bastion.port)
        .login(KeyFile::new(bastion.path("id")));
    let error = transport(first.host().via(unknown_bastion)).run(&n1(), &command("true")).await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Authentication, "{}", error.chain());

    // Here the jump host works, but nothing listens on the target's port.
    let nowhere = first.host().port(1).via(bastion.host());
    let error = transport(nowhere).run(&n1(), &command("true")).await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Unreachable, "{}", error.chain());
    assert!(error.to_string().contains("refused"), "{error}");

    // Losing the jump host's connection also ends the tunnelled one. Both are reopened.
    bastion.cut();
    sh(&ssh, "true").await;
}

#[tokio::test]
async fn invalid_hosts_and_limits_are_rejected() {
    let host = || SshHost::new("h", "u", HostKeyPolicy::default_files()).login(KeyFile::new("k"));
    let rejection_of = |host| SshTransport::new([(n1(), host)]).unwrap_err().kind();

    // This host has no login method.
    assert_eq!(rejection_of(SshHost::new("h", "u", HostKeyPolicy::default_files())), PortErrorKind::Config);

    for address in ["", "-oProxyCommand=x", "a b", "u@h", "*", "a,b", "[::1]"] {
        let host = SshHost::new(address, "u", HostKeyPolicy::default_files()).login(KeyFile::new("k"));
        assert_eq!(rejection_of(host), PortErrorKind::Config, "{address}");
    }

    assert_eq!(rejection_of(host().port(0)), PortErrorKind::Config);
    assert_eq!(rejection_of(host().via(host().port(0))), PortErrorKind::Config);
    // sudo would take this user name for an option.
    assert_eq!(rejection_of(host().privilege(sudo(Some("-i"), None))), PortErrorKind::Config);

    let mut limits = SshLimits::default();
    limits.handshakes = 0;
    assert!(SshTransport::with_limits([(n1(), host())], limits).is_err());
}

#[tokio::test]
async fn debug_output_hides_the_sudo_password() {
    let host = SshHost::new("h", "u", HostKeyPolicy::default_files()).login(KeyFile::new("k"));

    let debug = format!("{:?}", host.privilege(sudo(None, Some("hunter2"))));
    assert!(!debug.contains("hunter2"), "{debug}");
}

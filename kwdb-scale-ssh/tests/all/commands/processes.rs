//! Tests which processes remain after a command ends, times out, is cancelled or is detached.

use std::time::Duration;

use kwdb_scale_core::ports::{HostTransport, PortErrorKind, Spawned};
use kwdb_scale_ssh::SshTransport;

use super::{command, detached, is_alive, read_if_complete};
use crate::DEFAULT_CONFIG;
use crate::idle_time::{PATIENCE, expire_once};
use crate::sshd::{Sshd, installed, n1, sh, until};

#[tokio::test]
#[ignore = "needs sshd"]
async fn a_timed_out_command_gets_sigterm_before_sigkill() {
    let Some(program) = installed() else { return };
    let sshd = Sshd::start(&program, DEFAULT_CONFIG);
    let bye = sshd.path("bye");
    let ready = sshd.path("ready");
    let script = format!(
        r#"trap 'echo bye >"{}"; exit 0' TERM; echo >"{}"; while :; do sleep 0.05; done"#,
        bye.display(),
        ready.display()
    );
    let command = command(&script).deadline(PATIENCE);

    let error = expire_once(|| ready.exists(), sshd.transport().run(&n1(), &command)).await.unwrap_err();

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
        r#"ForceCommand echo $$ >~/pid; until [ -e ~/go ]; do sleep 0.1; done; eval "$SSH_ORIGINAL_COMMAND""#;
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
    let sshd = Sshd::start(&program, r#"ForceCommand [ -e ~/pid ] || eval "$SSH_ORIGINAL_COMMAND""#);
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
    let sshd = Sshd::start(&program, DEFAULT_CONFIG);

    // The command leads its process group, so its pid is also the group's id.
    let group = sh(&sshd.transport(), "echo $$").await;

    until("its watcher is gone", async || (!process_group_exists(group.trim())).then_some(())).await;
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn a_detached_command_outlives_the_connection() {
    let Some(program) = installed() else { return };
    let sshd = Sshd::start(&program, DEFAULT_CONFIG);
    let ssh = sshd.transport();
    let log = sshd.path("log");
    let stop = sshd.path("stop");
    // Prints its process id, its session id and the targets of its file descriptors. Then it runs until the
    // file `stop` appears or the test ends.
    let text = format!(
        "ps -o pid=,sid= -p $$
         for i in 0 1 2; do readlink /proc/$$/fd/$i; done
         ls /proc/$$/fd | wc -l
         echo up
         while [ -d '{dir}' ] && [ ! -e '{stop}' ]; do sleep 0.05; done
         echo finished",
        dir = sshd.dir.path().display(),
        stop = stop.display()
    );

    let spawned = ssh.spawn(&n1(), &detached(&text, &log, Duration::from_millis(100))).await.unwrap();
    let Spawned::Running(pid) = spawned else { panic!("{spawned:?}") };
    let said = until("it is up", async || read_if_complete(&log).filter(|l| l.contains("up\n"))).await;
    assert_has_its_own_session_and_streams(&said, pid, &log);

    sshd.cut();
    drop(ssh);

    assert!(is_alive(pid));
    std::fs::write(&stop, "").unwrap();
    until("it ends by itself", async || read_if_complete(&log).filter(|l| l.ends_with("finished\n"))).await;
}

/// `said` has a line with the ids of the process and its session, and then one for each standard stream.
fn assert_has_its_own_session_and_streams(said: &str, pid: u32, log: &std::path::Path) {
    let lines: Vec<&str> = said.lines().map(str::trim).collect();
    let ids: Vec<&str> = lines[0].split_whitespace().collect();
    assert_eq!(ids, [pid.to_string(), pid.to_string()], "it leads a session of its own: {said}");

    let log_path = log.to_str().unwrap();
    assert_eq!(lines[1..4], ["/dev/null", log_path, log_path], "stdin, stdout and stderr: {said}");
}

/// sshd counts a running detached command towards the `MaxSessions` of its connection. So the transport must
/// open a new connection after each.
#[tokio::test]
#[ignore = "needs sshd"]
async fn detached_commands_do_not_exhaust_the_session_limit() {
    let Some(program) = installed() else { return };
    let max_sessions = 2;
    let sshd = Sshd::start(&program, &format!("MaxSessions {max_sessions}"));
    let ssh = sshd.transport();
    let runs_until_test_ends = format!("while [ -d '{}' ]; do sleep 0.1; done", sshd.dir.path().display());

    for i in 0..2 * max_sessions {
        let log = sshd.path(&format!("log{i}"));
        let spawned = ssh
            .spawn(&n1(), &detached(&runs_until_test_ends, &log, Duration::from_millis(10)))
            .await
            .unwrap();
        assert!(matches!(spawned, Spawned::Running(_)), "{spawned:?}");
    }

    // An ordinary command still gets a session.
    sh(&ssh, "true").await;
}

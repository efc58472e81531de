//! Tests specific to the local transport, and tests that need a second process. The latter run this
//! executable again, with an environment variable that makes the test act as the child.

use crate::idle_time::{PATIENCE, expire_once, hold_clock_until};
use crate::wait;

use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::time::Duration;

use kwdb_scale_core::ports::{
    Command, CommandEnd, Detached, HostTransport, OperationLock, PortErrorKind, PortState, Spawned,
};
use kwdb_scale_core::topology::HostName;
use kwdb_scale_local::{FileLock, LocalTransport, run_hook};
use rustix::process::{Pid, Signal, getpgid, getsid, kill_process, kill_process_group, test_kill_process};
use wait::until;

/// Set only in a child process, to the directory that it shares with its test.
const CHILD_DIR_VARIABLE: &str = "KWDB_SCALE_TEST_DIR";

fn n1() -> HostName {
    "n1".into()
}

fn sh(script: &str) -> Command {
    Command::new(["sh", "-c", script])
}

/// Returns a command that runs the test `name` of this executable as the child, with its files in `dir`.
fn rerun_test_as_child(name: &str, dir: &Path) -> std::process::Command {
    let mut command = std::process::Command::new(std::env::current_exe().unwrap());
    command.args([&format!("processes::{name}"), "--exact", "--test-threads=1"]).env(CHILD_DIR_VARIABLE, dir);
    command
}

/// Returns the content of a file once it ends with a line break.
async fn read_if_complete(path: &Path) -> Option<String> {
    std::fs::read_to_string(path).ok().filter(|text| text.ends_with('\n'))
}

fn pid(id: u32) -> Pid {
    Pid::from_raw(id.try_into().unwrap()).unwrap()
}

#[tokio::test]
async fn an_unknown_host_is_rejected_and_named_in_the_error() {
    let local = LocalTransport::new([n1(), "n2".into()]);

    let error = local.run(&"n3".into(), &sh("true")).await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Config);
    assert!(error.to_string().contains("'n3'") && error.to_string().contains("n1, n2"), "{error}");

    let detached = Detached { command: sh("true"), output_file: "/dev/null".into(), wait: Duration::ZERO };
    assert_eq!(local.spawn(&"n3".into(), &detached).await.unwrap_err().kind(), PortErrorKind::Config);
    let max_bytes = 1;
    let error = local.get(&"n3".into(), "/dev/null", max_bytes).await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Config);
}

#[tokio::test]
async fn a_transport_for_any_host_accepts_an_unlisted_name() {
    let any = LocalTransport::any_host();
    assert_eq!(any.run(&"n3".into(), &sh("true")).await.unwrap().end, CommandEnd::Exit(0));
}

#[tokio::test]
async fn programs_that_cannot_be_started_give_the_right_error_kind() {
    let dir = tempfile::tempdir().unwrap();
    let local = LocalTransport::any_host();
    let path = dir.path().join("text").to_str().unwrap().to_owned();

    local.put(&n1(), &path, b"#!/bin/sh\n", 0o644).await.unwrap();
    let error = local.run(&n1(), &Command::new([path.clone()])).await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::NotFound, "not executable: {}", error.chain());

    local.put(&n1(), &path, b"\x7fELF, or rather not", 0o755).await.unwrap();
    let error = local.run(&n1(), &Command::new([path.clone()])).await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::NotFound, "not a program: {}", error.chain());

    let argument_with_nul = "a\0hunter2";
    let error = local.run(&n1(), &Command::new(["echo", argument_with_nul])).await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Config, "{}", error.chain());
    assert!(!error.chain().contains("hunter2"), "an argument may be a secret");
}

#[tokio::test]
async fn wait_idle_waits_until_cancelled_commands_are_terminated() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("pid");
    let local = LocalTransport::any_host();
    let host = n1();
    let ignores_sigterm = sh(&format!("trap '' TERM; echo $$ >'{}'; exec sleep 300", path.display()));

    // Cancel the command by dropping its future as soon as it runs.
    let id = tokio::select! {
        ended = local.run(&host, &ignores_sigterm) => panic!("it does not end by itself: {ended:?}"),
        id = until("it runs", async || read_if_complete(&path).await) => id.trim().parse().unwrap(),
    };

    // A clone also waits for the commands of the original.
    local.clone().wait_idle().await.unwrap();
    assert!(test_kill_process(pid(id)).is_err(), "the process must be gone");
}

#[tokio::test]
async fn a_timed_out_command_gets_sigterm_before_sigkill() {
    let dir = tempfile::tempdir().unwrap();
    let bye = dir.path().join("bye");
    let ready = dir.path().join("ready");
    let script = format!(
        r#"trap 'echo >"{}"; exit 0' TERM; echo >"{}"; while :; do sleep 0.05; done"#,
        bye.display(),
        ready.display()
    );
    let local = LocalTransport::any_host();
    let host = n1();
    let command = sh(&script).deadline(PATIENCE);

    // However long the handler takes, the time until SIGKILL does not pass meanwhile.
    let ((), result) = tokio::join!(
        hold_clock_until("the handler of SIGTERM has run", || bye.exists()),
        expire_once(|| ready.exists(), local.run(&host, &command)),
    );

    assert_eq!(result.unwrap_err().kind(), PortErrorKind::Deadline);
}

#[tokio::test]
async fn the_error_of_a_timed_out_hook_includes_its_output() {
    let dir = tempfile::tempdir().unwrap();
    let printed = dir.path().join("printed");
    let script = format!("echo cause >&2; echo >'{}'; sleep 600", printed.display());

    let late = expire_once(|| printed.exists(), run_hook(sh(&script).deadline(PATIENCE))).await;

    let late = late.unwrap_err();
    assert_eq!(late.kind(), PortErrorKind::Deadline, "{late}");
    assert!(late.to_string().ends_with("cause"), "{late}");
}

#[tokio::test]
async fn the_maximum_duration_works_as_deadline_and_wait() {
    let local = LocalTransport::any_host();

    let output = local.run(&n1(), &sh("echo x").deadline(Duration::MAX)).await.unwrap();
    assert_eq!(output.stdout, "x\n");

    let detached = Detached { command: sh("exit 1"), output_file: "/dev/null".into(), wait: Duration::MAX };
    assert_eq!(local.spawn(&n1(), &detached).await.unwrap(), Spawned::Ended(CommandEnd::Exit(1)));
}

#[test]
fn a_command_is_killed_when_its_runtime_shuts_down() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("pid");
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let script = format!("echo $$ >'{}'; exec sleep 300", path.display());
    runtime.spawn(async move { LocalTransport::any_host().run(&n1(), &sh(&script)).await.map(drop) });
    let id = runtime.block_on(until("it runs", || read_if_complete(&path))).trim().parse().unwrap();

    runtime.shutdown_background();

    // A second runtime reaps the process that the first one killed.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        until("it is gone", || async {
            // Running another command makes tokio reap its orphaned children.
            LocalTransport::any_host().run(&n1(), &sh("true")).await.unwrap();
            let is_gone = test_kill_process(pid(id)).is_err();
            is_gone.then_some(())
        })
        .await;
    });
}

#[tokio::test]
async fn a_dead_detached_command_is_reaped() {
    let dir = tempfile::tempdir().unwrap();
    let output_file = dir.path().join("log").to_str().unwrap().to_owned();
    let detached = Detached { command: sh("sleep 300"), output_file, wait: Duration::from_millis(50) };
    let spawned = LocalTransport::any_host().spawn(&n1(), &detached).await.unwrap();
    let Spawned::Running(id) = spawned else { panic!("{spawned:?}") };
    assert_eq!(getsid(Some(pid(id))).unwrap(), pid(id), "it leads a session of its own");

    kill_process_group(pid(id), Signal::KILL).unwrap();

    // Signalling a zombie still succeeds, so a failure proves that it was reaped.
    until("it is reaped", || async { test_kill_process(pid(id)).is_err().then_some(()) }).await;
}

const INTERRUPTED: i32 = 130;

/// Returns a command that writes its process id to `started`, and runs until `stop` exists in `dir`.
fn command_that_waits_in(dir: &Path) -> Detached {
    let d = dir.display();
    let script = format!(
        "echo $$ >'{d}/started'; while [ -d '{d}' ] && [ ! -e '{d}/stop' ]; do sleep 0.05; done; echo finished"
    );
    let output_file = dir.join("log").to_str().unwrap().to_owned();
    Detached { command: sh(&script), output_file, wait: Duration::from_secs(300) }
}

/// Starts the command, and waits until this process is killed or interrupted. It installs its own SIGINT
/// handler, because a background job starts with that signal ignored.
async fn act_as_caller(dir: &Path) {
    let mut interrupt = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::interrupt()).unwrap();
    let transport = LocalTransport::any_host();
    let host = n1();
    let command = command_that_waits_in(dir);
    tokio::select! {
        ended = transport.spawn(&host, &command) => panic!("it ended before its caller: {ended:?}"),
        _ = interrupt.recv() => std::process::exit(INTERRUPTED),
    }
}

/// Sends SIGINT to the whole process group, as a terminal does.
fn end_by_ctrl_c(caller: &mut std::process::Child) {
    kill_process_group(pid(caller.id()), Signal::INT).unwrap();
    assert_eq!(caller.wait().unwrap().code(), Some(INTERRUPTED));
}

fn end_by_sigkill(caller: &mut std::process::Child) {
    kill_process(pid(caller.id()), Signal::KILL).unwrap();
    assert_eq!(caller.wait().unwrap().signal(), Some(Signal::KILL.as_raw()));
}

/// The caller is a copy of this test in a child process. Its detached command writes its process id to the
/// file `started`, waits for the file `stop`, and then prints `finished` into `log`.
#[tokio::test]
async fn a_detached_command_outlives_ctrl_c_and_the_death_of_its_caller() {
    if let Some(dir) = std::env::var_os(CHILD_DIR_VARIABLE) {
        return act_as_caller(Path::new(&dir)).await;
    }

    for end_caller in [end_by_ctrl_c, end_by_sigkill] {
        let dir = tempfile::tempdir().unwrap();
        let mut caller =
            rerun_test_as_child("a_detached_command_outlives_ctrl_c_and_the_death_of_its_caller", dir.path())
                .process_group(0)
                .spawn()
                .unwrap();
        let started = dir.path().join("started");
        let command_id: u32 = until("it runs", || read_if_complete(&started)).await.trim().parse().unwrap();

        end_caller(&mut caller);

        assert_eq!(
            getpgid(Some(pid(command_id))).unwrap(),
            pid(command_id),
            "the command still runs, and leads its own group"
        );
        std::fs::write(dir.path().join("stop"), "").unwrap();
        let log = dir.path().join("log");
        assert_eq!(until("it finishes", || read_if_complete(&log)).await, "finished\n");
    }
}

#[tokio::test]
async fn a_command_inherits_all_variables_except_kwbase_ones_and_the_locale() {
    // The test runs itself again as a child process, to get these variables.
    let is_parent = std::env::var_os(CHILD_DIR_VARIABLE).is_none();
    if is_parent {
        let unused_dir = Path::new("/");
        let this_test = "a_command_inherits_all_variables_except_kwbase_ones_and_the_locale";
        let status = rerun_test_as_child(this_test, unused_dir)
            .envs([
                ("KWBASE_URL", "postgres://x"),
                ("KWBASE_CERTS_DIR", "/nowhere"),
                ("KWBASE_", "odd"),
                ("LC_ALL", "de_DE.UTF-8"),
                ("KWDB_SCALE_KEPT", "kept"),
            ])
            .status()
            .unwrap();
        assert!(status.success());
        return;
    }

    // Only the child gets here.
    assert!(std::env::var_os("KWBASE_URL").is_some());
    let output = LocalTransport::any_host().run(&n1(), &sh("env; echo \"$KWDB_SCALE_KEPT\"")).await.unwrap();
    assert!(!output.stdout.contains("KWBASE_"), "{}", output.stdout);
    assert!(output.stdout.contains("LC_ALL=C\n"), "{}", output.stdout);
    assert!(output.stdout.ends_with("kept\n"), "{}", output.stdout);
}

#[tokio::test]
async fn the_lock_of_a_dead_holder_is_free() {
    if let Some(dir) = std::env::var_os(CHILD_DIR_VARIABLE) {
        // The child: holds the lock until it is killed.
        let held = FileLock::in_dir(&dir).acquire("scale-out by n5").await.unwrap();
        std::fs::write(Path::new(&dir).join("held"), "\n").unwrap();
        tokio::time::sleep(Duration::from_secs(300)).await;
        drop(held);
        panic!("it was not killed");
    }

    let dir = tempfile::tempdir().unwrap();
    let mut holder = rerun_test_as_child("the_lock_of_a_dead_holder_is_free", dir.path()).spawn().unwrap();
    let held = dir.path().join("held");
    until("the lock is held", || read_if_complete(&held)).await;

    let lock = FileLock::in_dir(dir.path());
    let refused = lock.acquire("scale-in").await.unwrap_err();
    assert_eq!(refused.kind(), PortErrorKind::Denied);
    let holder_shown = format!("held by scale-out by n5 (process {})", holder.id());
    assert!(refused.to_string().contains(&holder_shown), "{refused}");

    kill_process(pid(holder.id()), Signal::KILL).unwrap();
    holder.wait().unwrap();
    lock.acquire("scale-in").await.unwrap();
}

#[tokio::test]
async fn names_are_probed_at_all_their_addresses() {
    let local = LocalTransport::any_host();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("localhost:{}", listener.local_addr().unwrap().port());

    // `localhost` may resolve to ::1 first, where nothing listens, so the probe must also try 127.0.0.1.
    let state = local.probe(&n1(), &address.as_str().into(), PATIENCE).await.unwrap();
    assert_eq!(state, PortState::Open);
}

#[tokio::test]
async fn probing_a_name_that_does_not_resolve_is_an_error() {
    let local = LocalTransport::any_host();

    // A name with an empty label is invalid, so this needs no name server.
    let unknown = local.probe(&n1(), &"no..host:1".into(), PATIENCE).await;
    assert_eq!(unknown.unwrap_err().kind(), PortErrorKind::Unreachable);
}

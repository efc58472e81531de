//! Tests the owners of uploaded files, and transfers that fail or are interrupted.

use kwdb_scale_core::ports::{HostTransport, PortErrorKind};
use kwdb_scale_ssh::SshTransport;

use super::sudo;
use crate::DEFAULT_CONFIG;
use crate::sshd::{Sshd, can_run, installed, n1, sh, transport, until, user};

#[tokio::test]
#[ignore = "needs sshd"]
async fn an_upload_for_an_unknown_owner_keeps_the_old_file() {
    let Some(program) = installed() else { return };
    let sshd = Sshd::start(&program, DEFAULT_CONFIG);
    let ssh = sshd.transport();
    let path = sshd.path("file");
    let path = path.to_str().unwrap();
    let group = sh(&ssh, "id -gn").await;
    let valid_owner = format!("{}:{}", user(), group.trim());
    ssh.put_owned(&n1(), path, b"old", 0o640, &valid_owner).await.unwrap();
    assert_eq!(sh(&ssh, &format!("ls -l '{path}' | cut -c1-10")).await, "-rw-r-----\n");

    let error = ssh.put_owned(&n1(), path, b"new", 0o640, "no-such-user-here").await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Denied, "{}", error.chain());
    let max_bytes = 10;
    assert_eq!(ssh.get(&n1(), path, max_bytes).await.unwrap(), b"old", "the old file stays");
    // The temporary file of an upload has `kwdb-scale` in its name.
    let left = sh(&ssh, &format!("ls -A '{}' | grep -c kwdb-scale || true", sshd.dir.path().display())).await;
    assert_eq!(left, "0\n", "nothing is left behind");
}

const MIB: usize = 1 << 20;

/// Returns content whose upload takes long enough to be interrupted.
fn large_content() -> Vec<u8> {
    vec![7; 64 * MIB]
}

fn count_files(dir: &std::path::Path) -> usize {
    std::fs::read_dir(dir).unwrap().count()
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn an_interrupted_upload_leaves_no_file() {
    let Some(program) = installed() else { return };
    let sshd = Sshd::start(&program, DEFAULT_CONFIG);
    let ssh = sshd.transport();
    let dir = sshd.path("uploads");
    std::fs::create_dir(&dir).unwrap();
    let path = dir.join("file");
    let content = large_content();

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

/// Returns the process group of the upload to `path`, once its watcher is counting.
fn group_of_watched_upload(path: &str) -> Option<String> {
    let output = std::process::Command::new("ps").args(["-eo", "pgid=,args="]).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let processes: Vec<_> = text.lines().filter_map(|line| line.trim().split_once(' ')).collect();

    let (group, _) = processes.iter().find(|(_, args)| args.contains("dd bs=") && args.contains(path))?;
    processes.contains(&(group, "sleep 1")).then(|| (*group).to_owned())
}

/// A process on the host, the watcher, sends SIGTERM to an upload at its deadline. That is five minutes away,
/// so the test only checks that the watcher runs, and sends the signal itself.
#[tokio::test]
#[ignore = "needs sshd"]
async fn a_hung_upload_removes_its_temporary_file_when_it_is_terminated() {
    let Some(program) = installed() else { return };
    let sshd = Sshd::start(&program, DEFAULT_CONFIG);
    let ssh = sshd.transport();
    // The parent of a command is the sshd process of its connection.
    let connection_pid = sh(&ssh, "ps -o ppid= -p $$").await;
    let dir = sshd.path("uploads");
    std::fs::create_dir(&dir).unwrap();
    let host = n1();
    let path = dir.join("file").to_str().unwrap().to_owned();
    let content = large_content();

    let freeze_and_terminate = async {
        until("the temporary file exists", async || (count_files(&dir) > 0).then_some(())).await;
        // Suspending its sshd process makes the connection hang.
        send_signal("-STOP", connection_pid.trim());

        let group = until("the watcher runs", async || group_of_watched_upload(&path)).await;
        let whole_group = format!("-{group}");
        send_signal("-TERM", &whole_group);
        until("the temporary file is gone", async || (count_files(&dir) == 0).then_some(())).await;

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
        r#"ForceCommand trap '' XFSZ; ulimit -f 64; PATH=$HOME/bin:$PATH; eval "$SSH_ORIGINAL_COMMAND""#;
    let sshd = Sshd::start(&program, limit_file_size);
    let ssh = sshd.transport();
    let file = sshd.path("file");
    let path = file.to_str().unwrap();
    ssh.put(&n1(), path, b"old", 0o600).await.unwrap();

    assert_old_file_survives_an_upload_over_the_size_limit(&sshd, &ssh, path).await;
    assert_old_file_survives_a_failing_mv(&sshd, &ssh, path).await;
}

async fn assert_old_file_survives_an_upload_over_the_size_limit(sshd: &Sshd, ssh: &SshTransport, path: &str) {
    let over_the_limit = &[7; MIB];
    let files_before = count_files(sshd.dir.path());
    let error = ssh.put(&n1(), path, over_the_limit, 0o600).await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::CommandFailed, "{}", error.chain());
    assert!(error.to_string().contains("File too large"), "{error}");
    let max_bytes = 10;
    assert_eq!(ssh.get(&n1(), path, max_bytes).await.unwrap(), b"old");
    assert_eq!(count_files(sshd.dir.path()), files_before, "the temporary file is removed");
}

async fn assert_old_file_survives_a_failing_mv(sshd: &Sshd, ssh: &SshTransport, path: &str) {
    // Fake an `mv` that fails, as it does on an immutable file.
    std::fs::create_dir(sshd.path("bin")).unwrap();
    let files_before = count_files(sshd.dir.path());
    for (text, kind) in
        [("Operation not permitted", PortErrorKind::Denied), ("Input/output error", PortErrorKind::Other)]
    {
        let failing_mv = format!(
            r#"#!/bin/sh
echo "mv: cannot move: {text}" >&2; exit 1
"#
        );
        kwdb_scale_sim::programs::write_program(sshd.path("bin/mv"), &failing_mv, 0o755).unwrap();

        let error = ssh.put(&n1(), path, b"new", 0o600).await.unwrap_err();
        assert_eq!(error.kind(), kind, "{}", error.chain());
        assert_eq!(std::fs::read(path).unwrap(), b"old");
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
    let max_bytes = 10;
    ssh.get(&n1(), path.to_str().unwrap(), max_bytes).await.unwrap_err().kind()
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn a_file_in_an_inaccessible_directory_is_denied_not_missing() {
    let Some(program) = installed() else { return };
    let sshd = Sshd::start(&program, DEFAULT_CONFIG);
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
        let trial = std::process::Command::new("sudo").args(["-n", "-u", "nobody", "true"]).status();
        if !can_run(trial.is_ok_and(|status| status.success()), "'sudo -n -u nobody' does not work here") {
            return;
        }
        sshd.host().privilege(sudo(Some("nobody")))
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

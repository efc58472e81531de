//! `--detach`: runs the operation in a background process that needs no terminal.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{Seek as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use kwdb_scale::parts::{Logout, logout};
use kwdb_scale::{Cluster, Snapshot};
use rustix::process::{Pid, Signal, kill_process, setsid};
use tokio::signal::unix::{SignalKind, signal};

use crate::cli::Global;
use crate::failure::{Exit, Failure};
use crate::open::configured_journal_dir;
use crate::screen::detached::report_started;
use crate::terminal::Ui;

/// The log of the background process. Each detached operation overwrites it.
const LOG_FILE: &str = "operation.log";
/// The standard output of the background process with `--format json`.
const RESULT_FILE: &str = "operation.json";
const POLL: Duration = Duration::from_millis(100);
/// Deadline for the background process to compare the cluster with the plan. It suffices in any state of the
/// cluster.
const START_DEADLINE: Duration = Duration::from_secs(900);

/// Starts a new session, so that neither Ctrl-C nor closing the terminal affects this process.
pub(crate) fn leave_terminal() {
    // This fails only if the process already leads its own process group.
    let _ = setsid();
}

/// Starts `kwscale` in the background with the arguments `words`, and `input` as its standard input. Returns
/// when the operation has begun, or the process has exited, as it does after a refusal.
pub(crate) async fn detach(
    ui: &Ui,
    global: &Global,
    cluster: &Cluster,
    words: Vec<OsString>,
    journal: Option<&Path>,
    input: Option<&str>,
) -> Result<Exit, Failure> {
    if has_agent_of_login() {
        ui.say(
            "warning: a forwarded SSH agent ends with your login; if only that has the key of the hosts, stay logged \
             in until the operation has ended, or it stops when it next needs a host",
        );
    }

    let dir = configured_journal_dir(cluster);
    let log = dir.join(LOG_FILE);
    let result = dir.join(RESULT_FILE);
    let stderr = create_private_file(&log)?;
    let stdout = if ui.json() { create_private_file(&result)? } else { duplicate_log(&stderr)? };

    let mut command = background_command(ui, global, words, journal)?;
    command.stdin(stdin_from(input)?).stdout(stdout).stderr(stderr);

    let mut interrupt =
        signal(SignalKind::interrupt()).map_err(|e| launch_failure("signals cannot be watched", &e))?;
    let mut terminate =
        signal(SignalKind::terminate()).map_err(|e| launch_failure("signals cannot be watched", &e))?;
    let mut child = command.spawn().map_err(|e| launch_failure("kwscale cannot be started", &e))?;

    let deadline = Instant::now() + START_DEADLINE;
    loop {
        // Read the progress before the exit status, so that an exit in between is not missed.
        let running = cluster.running()?;
        if let Some(status) =
            child.try_wait().map_err(|e| launch_failure("kwscale cannot be waited for", &e))?
        {
            return relay_result(ui, status, &log, &result);
        }

        // Only `apply` has an input, its plan. So an input means a new operation, and not a resumed one.
        if let Some(running) = running
            && running.pid == child.id()
            && has_begun(&running, input.is_some())
        {
            return report_started(ui, global, journal, &running, &log);
        }
        if Instant::now() > deadline {
            return Err(Failure::other(format!(
                "the operation has not begun yet, and process {} is still trying; see {}",
                child.id(),
                log.display()
            )));
        }

        tokio::select! {
            _ = interrupt.recv() => send_sigterm(&child),
            _ = terminate.recv() => send_sigterm(&child),
            () = tokio::time::sleep(POLL) => {}
        }
    }
}

fn has_agent_of_login() -> bool {
    ["SSH_CONNECTION", "SSH_AUTH_SOCK"]
        .iter()
        .all(|name| std::env::var_os(name).is_some_and(|value| !value.is_empty()))
}

fn background_command(
    ui: &Ui,
    global: &Global,
    words: Vec<OsString>,
    journal: Option<&Path>,
) -> Result<Command, Failure> {
    let program = std::env::current_exe().map_err(|e| launch_failure("this program cannot be found", &e))?;
    let mut command = command_surviving_logout(program)?;

    command.arg("--cluster").arg(&global.cluster);
    command.args(["--format", if ui.json() { "json" } else { "text" }]);
    command.args(words).args(["--yes", "--own-session"]);
    if global.verbose {
        command.arg("--verbose");
    }
    if let Some(journal) = journal {
        command.arg("--journal").arg(journal);
    }
    Ok(command)
}

fn command_surviving_logout(program: PathBuf) -> Result<Command, Failure> {
    // The script defines `at_logout`, which prints what this machine does to a user's processes at a logout.
    let asked = Command::new("sh")
        .args(["-c", &format!("{}at_logout", logout::SCRIPT)])
        .stdin(Stdio::null())
        .output();
    let output = asked.map_err(|e| launch_failure("sh cannot be started", &e))?;

    let fate = Logout::parse(&String::from_utf8_lossy(&output.stdout));
    if fate == Logout::Killed {
        return Err(Failure::usage(
            "this machine ends your processes when you log out (KillUserProcesses=yes), so --detach \
             would not keep the operation running; run `sudo loginctl enable-linger $USER` once, then \
             repeat the command",
        ));
    }

    // On some machines, the program survives only under a wrapper such as `systemd-run --scope`.
    let Some((wrapper, wrapper_args)) = fate.prefix().split_first() else { return Ok(Command::new(program)) };
    let mut command = Command::new(wrapper);
    command.args(wrapper_args).arg(program);
    Ok(command)
}

/// Returns `true` once the cluster was found to match the plan. An undo needs no such comparison. `is_new` is
/// `true` for `apply`.
fn has_begun(running: &Snapshot, is_new: bool) -> bool {
    // Before it removes dead nodes, `apply` may undo an older operation. That undo does not count.
    if running.undoing { !is_new } else { running.doing.is_some() }
}

fn send_sigterm(child: &Child) {
    if let Some(pid) = i32::try_from(child.id()).ok().and_then(Pid::from_raw) {
        let _ = kill_process(pid, Signal::TERM);
    }
}

/// Relays the output and the exit code of a background process that has already exited.
fn relay_result(ui: &Ui, status: ExitStatus, log: &Path, result: &Path) -> Result<Exit, Failure> {
    let read = |path: &Path| fs::read(path).map(|text| String::from_utf8_lossy(&text).into_owned());
    ui.say(read(log).unwrap_or_default().trim_end());
    if ui.json() {
        ui.print(read(result).unwrap_or_default());
    }

    let exits = [Exit::Done, Exit::Failed, Exit::Usage, Exit::Refused, Exit::Stopped, Exit::NeedsPerson];
    match exits.into_iter().find(|exit| status.code() == Some(i32::from(*exit as u8))) {
        Some(exit) => Ok(exit),
        None => Err(Failure::other(format!("the process of the operation ended by {status}"))),
    }
}

fn stdin_from(input: Option<&str>) -> Result<Stdio, Failure> {
    let Some(text) = input else { return Ok(Stdio::null()) };
    temp_file_with(text).map(Stdio::from).map_err(|e| launch_failure("the plan cannot be passed on", &e))
}

fn temp_file_with(text: &str) -> std::io::Result<File> {
    let mut file = tempfile::tempfile()?;
    file.write_all(text.as_bytes())?;
    file.rewind()?;
    Ok(file)
}

fn create_private_file(path: &Path) -> Result<File, Failure> {
    let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path);
    file.map_err(|e| {
        Failure::usage(format!("{} cannot be written: {e}; make it writable, or remove it", path.display()))
    })
}

fn duplicate_log(file: &File) -> Result<File, Failure> {
    file.try_clone().map_err(|e| launch_failure("the log cannot be used", &e))
}

fn launch_failure(what: &str, error: &std::io::Error) -> Failure {
    Failure::other(format!("{what}: {error}; nothing was done"))
}

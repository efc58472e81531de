//! Runs a command to completion with capped output, and terminates its process group at the deadline.

use std::future::pending;
use std::io;
use std::pin::pin;
use std::process::{Command as StdCommand, Stdio};
use std::time::Duration;

use kwdb_scale_core::ports::{Command, CommandEnd, CommandOutput, PortError, PortErrorKind};
use kwdb_scale_core::secret::command_without_secrets;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, ChildStdin};
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};

use crate::error::start_error;
use crate::launch::{BUSY_PAUSE, BUSY_TRIES, build_command, is_executable_busy, program, to_command_end};

/// Time between SIGTERM and SIGKILL.
const TERM_GRACE: Duration = Duration::from_secs(1);
/// Time to wait for a process to exit after SIGKILL. Only one stuck in the kernel takes longer.
const KILL_GRACE: Duration = Duration::from_secs(5);
/// Time to wait for EOF on the pipes after the command has exited.
const PIPE_GRACE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy)]
pub(crate) enum Keep {
    Start,
    End,
}

pub(crate) struct Finished {
    /// `None` if it was terminated at its deadline.
    pub(crate) end: Option<CommandEnd>,
    pub(crate) stdout: Capture,
    pub(crate) stderr: Capture,
}

/// Runs a command on this machine and collects its output. `running` is held until the command has ended: the
/// transport's `wait_idle` returns only once all such receivers have been dropped.
pub(crate) async fn run(command: &Command, running: watch::Receiver<()>) -> Result<CommandOutput, PortError> {
    let group = ProcessGroup::launch(command, build_command(command)?).await?;
    let Finished { end, stdout, stderr } = run_to_end(command, group, Keep::Start, Some(running)).await?;
    // A command has no exit status if it was terminated at its deadline.
    let Some(end) = end else {
        let program = program(command)?;
        let deadline = command.deadline;
        let message =
            format!("'{program}' had not returned after {deadline:?}; its process group was terminated");
        return Err(PortError::new(PortErrorKind::Deadline, message));
    };

    let truncated = stdout.is_incomplete() || stderr.is_incomplete();
    Ok(CommandOutput { end, stdout: stdout.into_text(), stderr: stderr.into_text(), truncated })
}

/// Supervises a `group` with the input and the limits of `command`. `keep` says which end of an output is kept if
/// it exceeds the cap. `running` is held until the command has ended, so that `wait_idle` waits for it.
pub(crate) async fn run_to_end(
    command: &Command,
    group: ProcessGroup,
    keep: Keep,
    running: Option<watch::Receiver<()>>,
) -> Result<Finished, PortError> {
    // A separate task terminates the group gracefully if this future is dropped. It notices that because
    // `caller` is dropped too.
    let (caller, caller_gone) = oneshot::channel();
    let task = tokio::spawn(supervise(group, command.clone(), keep, caller_gone, running));
    let result = task.await;
    drop(caller);
    result.unwrap_or_else(|e| {
        Err(PortError::new(PortErrorKind::Other, "the command was ended because the runtime shut down")
            .with_source(e))
    })
}

/// Starts the command in the process group `group`, or as the leader of a new one. Retries while the executable is
/// still open for writing.
async fn launch(command: &Command, prepared: StdCommand, group: Option<Pid>) -> Result<Child, PortError> {
    let mut tokio_command = tokio::process::Command::from(prepared);
    tokio_command
        .stdin(if command.stdin.is_some() { Stdio::piped() } else { Stdio::null() })
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(Pid::as_raw(group));

    let mut tries = 0;
    loop {
        match tokio_command.spawn() {
            Ok(child) => return Ok(child),
            Err(e) if is_executable_busy(&e) && tries < BUSY_TRIES => tries += 1,
            Err(e) => return Err(start_error(program(command)?, e)),
        }
        sleep(BUSY_PAUSE).await;
    }
}

enum StopReason {
    Exited(io::Result<std::process::ExitStatus>),
    Deadline,
    CallerGone,
}

/// Waits for the command and collects its output. Holds `_running` meanwhile, so that `wait_idle` waits too.
async fn supervise(
    mut group: ProcessGroup,
    command: Command,
    keep: Keep,
    mut caller_gone: oneshot::Receiver<()>,
    _running: Option<watch::Receiver<()>>,
) -> Result<Finished, PortError> {
    let program = program(&command)?;
    let mut out = Capture::new(command.output_cap, keep);
    let mut err = Capture::new(command.output_cap, keep);

    let why = run_until_stopped(&mut group, &command, &mut out, &mut err, &mut caller_gone).await;
    match why {
        StopReason::Exited(Ok(status)) => {
            let end = to_command_end(status);
            tracing::debug!(program, %end, "command ended");
            Ok(Finished { end: Some(end), stdout: out, stderr: err })
        }
        StopReason::Exited(Err(e)) => {
            Err(PortError::new(PortErrorKind::Other, format!("the exit status of '{program}' is unknown"))
                .with_source(e))
        }
        StopReason::Deadline => {
            tracing::debug!(program, deadline = ?command.deadline, "command ended at its deadline");
            Ok(Finished { end: None, stdout: out, stderr: err })
        }
        StopReason::CallerGone => {
            tracing::debug!(program, "command ended because its caller went away");
            Err(PortError::new(PortErrorKind::Other, format!("the caller of '{program}' went away")))
        }
    }
}

/// Feeds the command and captures its output until it exits. Terminates it at its deadline, or when the
/// caller is gone.
async fn run_until_stopped(
    group: &mut ProcessGroup,
    command: &Command,
    out: &mut Capture,
    err: &mut Capture,
    caller_gone: &mut oneshot::Receiver<()>,
) -> StopReason {
    let mut deadline = pin!(sleep(command.deadline));
    let out_pipe = group.command.stdout.take();
    let err_pipe = group.command.stderr.take();
    let in_pipe = group.command.stdin.take();
    let mut read = pin!(async { tokio::join!(out.read_from(out_pipe), err.read_from(err_pipe)) });
    let mut write = pin!(write_stdin(in_pipe, command.stdin.as_deref().unwrap_or_default()));

    let mut all_read = false;
    let mut all_written = false;
    let why = loop {
        tokio::select! {
            status = group.command.wait() => break StopReason::Exited(status),
            _ = &mut read, if !all_read => all_read = true,
            () = &mut write, if !all_written => all_written = true,
            () = &mut deadline => break StopReason::Deadline,
            _ = &mut *caller_gone => break StopReason::CallerGone,
        }
    };

    match why {
        // The command's output is already in the pipes. Read with a timeout, since a child process may
        // hold them open forever.
        StopReason::Exited(_) if !all_read => drop(timeout(PIPE_GRACE, &mut read).await),
        StopReason::Exited(_) => {}
        // Keep reading meanwhile, so that writes after SIGTERM do not fail on a closed pipe.
        StopReason::Deadline | StopReason::CallerGone => {
            let reading = async {
                if !all_read {
                    read.await;
                }
                // This future never completes, so the `select!` below always waits for the termination.
                pending::<()>().await;
            };
            tokio::select! {
                () = group.terminate() => {}
                () = reading => {}
            }
        }
    }
    why
}

/// Writes the input and closes the pipe. A write error is ignored: a command need not read all its input, and
/// its exit status decides whether it failed.
async fn write_stdin(pipe: Option<ChildStdin>, bytes: &[u8]) {
    if let Some(mut pipe) = pipe
        && let Err(e) = pipe.write_all(bytes).await
    {
        tracing::debug!(error = %e, "standard input was not read to its end");
    }
}

/// A command and its process group. Dropping this while the command runs kills the group, which happens only
/// when the runtime shuts down.
pub(crate) struct ProcessGroup {
    command: Child,
    /// It is not reused while any process of the group lives.
    id: Option<Pid>,
    watchdog: Option<Child>,
}

impl ProcessGroup {
    pub(crate) async fn launch(command: &Command, prepared: StdCommand) -> Result<Self, PortError> {
        let command = launch(command, prepared, None).await?;
        Ok(Self { id: pid_of(&command), command, watchdog: None })
    }

    /// Launches a command that ends with this process. A shell terminates the group once its input closes. The kernel
    /// closes that however this process ends, and an orderly end kills the shell first.
    pub(crate) async fn launch_watched(command: &Command, prepared: StdCommand) -> Result<Self, PortError> {
        const SCRIPT: &str = r#"trap '' TERM; read -r _; kill -TERM "-$$"; sleep 1; kill -KILL "-$$""#;

        // The shell begins the group, so that the command never runs without it.
        let mut shell = tokio::process::Command::from(command_without_secrets("/bin/sh"));
        shell.args(["-c", SCRIPT]).process_group(0).kill_on_drop(true);
        shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let watchdog = shell.spawn().map_err(|e| start_error("/bin/sh", e))?;

        let id = pid_of(&watchdog);
        Ok(Self { command: launch(command, prepared, id).await?, id, watchdog: Some(watchdog) })
    }

    fn signal(&self, signal: Signal) {
        if let Some(id) = self.id {
            // Fails only if the group has no process left.
            let _ = kill_process_group(id, signal);
        }
    }

    /// Sends SIGTERM to the process group, and SIGKILL once the command has exited or `TERM_GRACE` has
    /// passed.
    async fn terminate(&mut self) {
        self.signal(Signal::TERM);
        let _ = timeout(TERM_GRACE, self.command.wait()).await;
        self.signal(Signal::KILL);
        let _ = timeout(KILL_GRACE, self.command.wait()).await;
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        let still_runs = self.command.id().is_some();
        if still_runs {
            self.signal(Signal::KILL);
        }
        if let Some(watchdog) = &mut self.watchdog {
            let _ = watchdog.start_kill();
        }
    }
}

fn pid_of(child: &Child) -> Option<Pid> {
    Pid::from_raw(i32::try_from(child.id()?).ok()?)
}

pub(crate) struct Capture {
    kept: Vec<u8>,
    cap: usize,
    keep: Keep,
    truncated: bool,
    reached_eof: bool,
}

impl Capture {
    fn new(cap: usize, keep: Keep) -> Self {
        Self { kept: Vec::new(), cap, keep, truncated: false, reached_eof: false }
    }

    /// Reads to EOF and discards what exceeds the cap, so that the command never blocks.
    async fn read_from(&mut self, pipe: Option<impl AsyncRead + Unpin>) {
        let Some(mut pipe) = pipe else { return };
        let mut buffer = vec![0; 16 << 10];
        loop {
            match pipe.read(&mut buffer).await {
                Ok(0) => {
                    self.reached_eof = true;
                    return;
                }
                Ok(length) => self.push(buffer.get(..length).unwrap_or_default()),
                Err(e) => {
                    tracing::debug!(error = %e, "an output could not be read to its end");
                    return;
                }
            }
        }
    }

    fn push(&mut self, bytes: &[u8]) {
        self.kept.extend_from_slice(bytes);

        let excess = self.kept.len().saturating_sub(self.cap);
        self.truncated |= excess > 0;
        match self.keep {
            Keep::Start => self.kept.truncate(self.cap),
            Keep::End => drop(self.kept.drain(..excess)),
        }
    }

    fn is_incomplete(&self) -> bool {
        self.truncated || !self.reached_eof
    }

    pub(crate) fn into_text(self) -> String {
        String::from_utf8(self.kept).unwrap_or_else(|e| String::from_utf8_lossy(e.as_bytes()).into_owned())
    }
}

//! Starting a command that outlives its caller.
//!
//! Each command gets a thread that opens the output file, starts the command, waits for it and reaps it. The
//! thread is independent of the calling future and the runtime, so dropping either neither ends the command
//! nor leaves a zombie.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::thread;

use kwdb_scale_core::ports::{Command, Detached, PortError, PortErrorKind, Spawned};
use process_wrap::std::{ChildWrapper, CommandWrap, ProcessSession};
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::error::{file_error, start_error};
use crate::launch::{BUSY_PAUSE, BUSY_TRIES, build_command, is_executable_busy, program, to_command_end};

pub(crate) async fn spawn(detached: &Detached) -> Result<Spawned, PortError> {
    let program = program(&detached.command)?.to_owned();
    if !Path::new(&detached.output_file).is_absolute() {
        let message =
            format!("the output file '{}' of '{program}' is not an absolute path", detached.output_file);
        return Err(PortError::new(PortErrorKind::Config, message));
    }

    let (started, on_start) = oneshot::channel();
    let (ended, on_end) = oneshot::channel();
    let command = detached.command.clone();
    let output_file = detached.output_file.clone();
    thread::Builder::new()
        .name("kwdb-scale-wait".into())
        .spawn(move || launch_and_reap(&command, &output_file, started, ended))
        .map_err(|e| start_error(&program, e))?;

    let pid = on_start.await.map_err(|_| unknown_outcome_error(&program, None))??;
    // The three layers are the timeout, the channel from the thread, and the thread's wait for the process.
    match timeout(detached.wait, on_end).await {
        Err(_elapsed) => Ok(Spawned::Running(pid)),
        Ok(Ok(Ok(status))) => Ok(Spawned::Ended(to_command_end(status))),
        Ok(Ok(Err(e))) => Err(unknown_outcome_error(&program, Some(pid)).with_source(e)),
        Ok(Err(_thread_is_gone)) => Err(unknown_outcome_error(&program, Some(pid))),
    }
}

fn unknown_outcome_error(program: &str, pid: Option<u32>) -> PortError {
    let pid = pid.map(|pid| format!(" (process {pid})")).unwrap_or_default();
    PortError::new(PortErrorKind::Other, format!("the outcome of '{program}'{pid} is unknown"))
}

fn launch_and_reap(
    command: &Command,
    output_file: &str,
    started: oneshot::Sender<Result<u32, PortError>>,
    ended: oneshot::Sender<io::Result<ExitStatus>>,
) {
    match launch(command, output_file) {
        Err(e) => {
            let _ = started.send(Err(e));
        }
        Ok(mut child) => {
            let _ = started.send(Ok(child.id()));
            // `inner_mut().wait()` waits for the command alone. If this process is PID 1 of a container, it
            // adopts the command's descendants, such as a node that went into the background, and
            // `child.wait()` would wait for those too.
            let _ = ended.send(child.inner_mut().wait());
        }
    }
}

/// Starts the command with its output appended to a file. Retries while the executable is still open for
/// writing.
fn launch(command: &Command, output_file: &str) -> Result<Box<dyn ChildWrapper>, PortError> {
    let output = OpenOptions::new()
        .create(true)
        .append(true)
        .mode(0o600)
        .open(output_file)
        .map_err(|e| file_error(format!("the output file '{output_file}' cannot be opened"), e))?;

    let mut tries = 0;
    loop {
        let prepared = build_command(command)?;
        match launch_once(prepared, &output) {
            Ok(child) => return Ok(child),
            Err(e) if is_executable_busy(&e) && tries < BUSY_TRIES => tries += 1,
            Err(e) => return Err(start_error(program(command)?, e)),
        }
        thread::sleep(BUSY_PAUSE);
    }
}

fn launch_once(mut prepared: std::process::Command, output: &File) -> io::Result<Box<dyn ChildWrapper>> {
    prepared.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output.try_clone()?);
    // In its own session, the command gets neither Ctrl-C nor SIGHUP from the terminal.
    CommandWrap::from(prepared).wrap(ProcessSession).spawn()
}

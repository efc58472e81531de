//! Runs the programs that a benchmark times.

use std::path::Path;
use std::process::Stdio;
use std::time::Instant;

use kwdb_scale::Progress;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::process::{ChildStderr, ChildStdout};
use tokio::time::timeout;

use super::LONGEST;
use crate::failure::Failure;

/// The timestamps of a successful run of a program.
pub(super) struct Finished {
    /// When it ended.
    pub at: Instant,
    /// When it first reported that no replica is left.
    pub noticed: Option<Instant>,
}

/// Runs a program to its end. Returns when it ended, and when it first printed a JSON event that says that no
/// replica is left. Dropping the future kills the program.
pub(super) async fn run_to_end(program: &Path, arguments: &[&str]) -> Result<Finished, Failure> {
    let command_line = || format!("{} {}", program.display(), arguments.join(" "));
    let failed = |e: std::io::Error| Failure::other(format!("{} cannot be run: {e}", command_line()));

    let mut command = tokio::process::Command::new(program);
    command
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    let mut child = command.spawn().map_err(failed)?;

    let running = async {
        let output = tokio::try_join!(read_events(child.stdout.take()), read_text(child.stderr.take()))?;
        Ok((output, child.wait().await?))
    };
    let Ok(ended) = timeout(LONGEST, running).await else {
        return Err(Failure::other(format!("{} did not end within {} s", command_line(), LONGEST.as_secs())));
    };
    let ((stdout, stderr), status) = ended.map_err(failed)?;

    if !status.success() {
        let output = stdout.text + stderr.trim_end();
        return Err(Failure::other(format!("{} ended with {status}:\n{output}", command_line())));
    }
    Ok(Finished { at: Instant::now(), noticed: stdout.noticed })
}

#[derive(Default)]
struct Events {
    text: String,
    /// When the first event arrived that says that no replica is left.
    noticed: Option<Instant>,
}

async fn read_events(stdout: Option<ChildStdout>) -> std::io::Result<Events> {
    let mut events = Events::default();
    let Some(stdout) = stdout else { return Ok(events) };

    let mut lines = BufReader::new(stdout).lines();
    while let Some(line) = lines.next_line().await? {
        if let Ok(Progress::Replicas { left: 0, .. }) = serde_json::from_str(&line) {
            events.noticed.get_or_insert_with(Instant::now);
        }
        events.text.push_str(&line);
        events.text.push('\n');
    }
    Ok(events)
}

async fn read_text(stderr: Option<ChildStderr>) -> std::io::Result<String> {
    let mut text = String::new();
    if let Some(mut stderr) = stderr {
        stderr.read_to_string(&mut text).await?;
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn failure_has_the_exit_status_and_both_outputs() {
        let script = "echo out; echo err >&2; exit 3";

        let failure = run_to_end(Path::new("sh"), &["-c", script]).await.err().unwrap();

        assert_eq!(failure.message, format!("sh -c {script} ended with exit status: 3:\nout\nerr"));
    }
}

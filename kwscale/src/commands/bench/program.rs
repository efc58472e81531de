//! Runs the programs that a benchmark times.

use std::path::Path;
use std::process::Stdio;
use std::time::Instant;

use kwdb_scale_core::execute::Progress;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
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
pub(super) async fn finished(program: &Path, arguments: &[&str]) -> Result<Finished, Failure> {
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
    let mut noticed = None;
    let mut stdout_text = String::new();
    let mut stderr_text = String::new();
    let stdout = child.stdout.take();
    let stderr = child.stderr.take();
    let reading_stderr = async {
        match stderr {
            Some(mut stderr) => stderr.read_to_string(&mut stderr_text).await,
            None => Ok(0),
        }
    };
    let reading_stdout = async {
        let Some(stdout) = stdout else { return Ok(()) };
        let mut lines = BufReader::new(stdout).lines();
        while let Some(line) = lines.next_line().await? {
            if let Ok(Progress::Replicas { left: 0, .. }) = serde_json::from_str(&line) {
                noticed.get_or_insert_with(Instant::now);
            }
            stdout_text.push_str(&line);
            stdout_text.push('\n');
        }
        Ok(())
    };
    let reading = async {
        tokio::try_join!(reading_stdout, reading_stderr)?;
        child.wait().await
    };
    let status = timeout(LONGEST, reading).await;
    let status = status.map_err(|_| {
        Failure::other(format!("{} did not end within {} s", command_line(), LONGEST.as_secs()))
    })?;
    let status = status.map_err(failed)?;
    if status.success() {
        Ok(Finished { at: Instant::now(), noticed })
    } else {
        Err(Failure::other(format!(
            "{} ended with {status}:\n{stdout_text}{}",
            command_line(),
            stderr_text.trim_end()
        )))
    }
}

//! Runs the commands of `[hooks]`, which are the caller's own programs.

use kwdb_scale_core::ports::{Command, PortError, PortErrorKind};
use kwdb_scale_core::secret::{command_without_secrets, redact_urls};

use crate::launch::program;
use crate::run::{Capture, Finished, Keep, ProcessGroup, run_to_end};

/// The number of characters of each output that an error includes.
const SHOWN_CHARS: usize = 600;
/// The number of bytes of each output that are kept, which allows for white space at its end.
const KEPT_BYTES: usize = 64 << 10;

/// Runs a command in the environment of this process, without its secrets. The command ends with this process,
/// even if that is killed.
///
/// # Errors
/// If the command cannot be started, fails, or exceeds its deadline. The message includes the end of both
/// outputs.
pub async fn run_hook(mut command: Command) -> Result<(), PortError> {
    command.output_cap = KEPT_BYTES;
    let mut prepared = command_without_secrets(program(&command)?);
    prepared.args(command.argv.iter().skip(1)).envs(&command.env);
    let group = ProcessGroup::launch_watched(&command, prepared).await?;

    let Finished { end, stdout, stderr } = run_to_end(&command, group, Keep::End, None).await?;
    let (kind, reason) = match end {
        Some(end) if end.success() => return Ok(()),
        Some(end) => (PortErrorKind::Other, end.to_string()),
        None => (
            PortErrorKind::Deadline,
            format!("it did not finish within its deadline of {:?}", command.deadline),
        ),
    };

    let output = match (output_tail(stdout), output_tail(stderr)) {
        (Some(stdout), Some(stderr)) => format!("stdout: {stdout}; stderr: {stderr}"),
        (stdout, stderr) => stdout.or(stderr).unwrap_or_else(|| "no output".to_owned()),
    };
    Err(PortError::new(kind, format!("{reason}: {output}")))
}

/// Returns the end of an output, unless it is blank.
fn output_tail(output: Capture) -> Option<String> {
    let text = redact_urls(&output.into_text());
    let text = text.trim();
    if text.is_empty() {
        return None;
    }

    let skipped = text.chars().count().saturating_sub(SHOWN_CHARS);
    let end: String = text.chars().skip(skipped).collect();
    Some(if skipped > 0 { format!("...{end}") } else { end })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    async fn error_of(script: &str) -> PortError {
        let command = Command::new(["sh", "-c", script]).deadline(Duration::from_secs(600));
        run_hook(command).await.unwrap_err()
    }

    #[tokio::test]
    async fn the_error_of_a_failed_hook_includes_both_outputs() {
        let both = error_of("echo warning >&2; echo cause; exit 2").await.to_string();
        assert!(both.ends_with("exit code 2: stdout: cause; stderr: warning"), "{both}");
    }

    #[tokio::test]
    async fn the_error_includes_only_the_end_of_a_long_output() {
        let long = error_of("seq 900000; echo cause; exit 2").await.to_string();
        assert!(long.ends_with("900000\ncause"), "{long}");
        assert!(long.len() < 2 * SHOWN_CHARS, "the beginning of the output is dropped: {long}");
    }
}

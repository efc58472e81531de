//! The output of `exec`: what a command has printed on a host, and why it has failed.

use std::time::Duration;

use kwdb_scale::HostName;
use kwdb_scale::core::ports::{CommandOutput, PortError, PortErrorKind};
use kwdb_scale_ssh::SshFault;
use serde_json::json;

use crate::failure::Exit;
use crate::terminal::Ui;

/// Limit for each of a command's standard output and standard error, per host. The output of all hosts may be
/// in memory at once.
pub(crate) const OUTPUT_MIB: usize = 4;

/// The result of one round on one host.
pub(crate) struct HostResult {
    pub(crate) host: HostName,
    pub(crate) result: Result<Option<CommandOutput>, PortError>,
    pub(crate) took: Duration,
}

/// Where the line about a failure is shown.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Place {
    BelowOutput,
    Alone,
}

impl HostResult {
    /// Returns the exit code: 1 if the command failed or its output was truncated, 2 if the local key is
    /// missing or unusable, and 3 if connecting or logging in failed.
    pub(crate) fn exit(&self) -> Exit {
        use PortErrorKind as Kind;
        match &self.result {
            Ok(Some(output)) if exceeded_output_limit(output) => Exit::Failed,
            // A successful `--put` has no output.
            Ok(output) if output.as_ref().is_none_or(|o| o.end.success()) => Exit::Done,
            Ok(_) => Exit::Failed,
            Err(e) => match e.kind() {
                Kind::Unreachable | Kind::Authentication | Kind::ConnectionLost | Kind::Unsupported => {
                    Exit::Refused
                }
                Kind::Config => Exit::Usage,
                _ => Exit::Failed,
            },
        }
    }

    /// Returns `true` if further rounds would fail in the same way.
    pub(crate) fn ends_rounds(&self) -> bool {
        matches!(self.exit(), Exit::Refused | Exit::Usage)
    }

    fn place_on_terminal(&self) -> Place {
        match &self.result {
            Ok(Some(output)) if !output.stdout.is_empty() || !output.stderr.is_empty() => Place::BelowOutput,
            _ => Place::Alone,
        }
    }

    /// Returns one line with the error and its remedy, or `None` after a success.
    fn failure(&self, place: Place) -> Option<String> {
        let line = match &self.result {
            Ok(Some(output)) if !output.end.success() => match place {
                Place::BelowOutput => format!("{}; cure: read what it printed above", output.end),
                Place::Alone => output.end.to_string(),
            },
            Ok(Some(output)) if exceeded_output_limit(output) => format!(
                "its output was cut at {OUTPUT_MIB} MiB; cure: reduce its output, or redirect it to a file \
                 on the host"
            ),
            Ok(_) => return None,
            Err(error) => match cure_of(error) {
                Some(cure) => format!("{}; cure: {cure}", error.chain()),
                None => error.chain(),
            },
        };
        Some(escape_controls(&line))
    }

    /// Prints the output and the error, with the host's name on every line.
    pub(crate) fn print(&self, ui: &Ui) {
        let host = &self.host;
        let prefixed = |text: &str| {
            let lines =
                text.split_terminator('\n').map(|line| format!("{host}: {}\n", escape_controls(line)));
            lines.collect::<String>()
        };
        if let Ok(Some(output)) = &self.result {
            if !output.stdout.is_empty() {
                ui.print(prefixed(&output.stdout));
            }
            if !output.stderr.is_empty() {
                ui.say(prefixed(&output.stderr).trim_end_matches('\n'));
            }
            if exceeded_output_limit(output) && !output.end.success() {
                ui.say(format_args!("{host}: its output was cut at {OUTPUT_MIB} MiB"));
            } else if output.truncated && !exceeded_output_limit(output) {
                ui.say(format_args!(
                    "{host}: the command ended, but something that it started holds its output open: what that prints is not shown"
                ));
            }
        }
        if let Some(failure) = self.failure(self.place_on_terminal()) {
            ui.say(format_args!("kwscale: {host}: {failure}"));
        }
    }

    pub(crate) fn json(&self, round: u32) -> serde_json::Value {
        let mut object = json!({
            "schema": "kwscale.exec/v1",
            "host": self.host.as_str(),
            "round": round,
            "exit": self.exit() as u8,
            "seconds": self.took.as_secs_f64(),
        });
        let Some(map) = object.as_object_mut() else { return object };
        if let Ok(Some(output)) = &self.result {
            map.insert("end".to_owned(), output.end.to_string().into());
            map.insert("stdout".to_owned(), output.stdout.clone().into());
            map.insert("stderr".to_owned(), output.stderr.clone().into());
            map.insert("truncated".to_owned(), output.truncated.into());
        }
        if let Some(failure) = self.failure(Place::Alone) {
            map.insert("message".to_owned(), failure.into());
        }
        object
    }
}

/// Returns the remedy for an error, unless its message already includes one.
fn cure_of(error: &PortError) -> Option<&'static str> {
    use PortErrorKind as Kind;

    Some(match error.kind() {
        Kind::Unreachable => "check that the host is up and that its SSH server listens there",
        Kind::Config if SshFault::of(error) == Some(SshFault::Passphrase) => {
            "set KWSCALE_KEY_PASSPHRASE for an encrypted key given with --key; otherwise add the key to an \
             agent"
        }
        Kind::Authentication | Kind::Config | Kind::Unsupported => return None,
        Kind::ConnectionLost => "it may have completed: check the host before trying again",
        Kind::Deadline => "give a longer --deadline, or a command that terminates",
        Kind::NotFound => "create or install it there, or name another",
        Kind::Denied => "grant that user permission on the host, or use another user",
        _ => "fix the reported problem",
    })
}

/// Returns `true` if the output exceeded the limit. `truncated` is also set if the output was still open when
/// the command ended, as when it started a daemon. That is not a failure.
fn exceeded_output_limit(output: &CommandOutput) -> bool {
    // Replacing invalid UTF-8 never shortens the output, so its length can be compared with the limit.
    output.truncated && output.stdout.len().max(output.stderr.len()) >= OUTPUT_MIB << 20
}

/// Escapes control characters other than tabs, so that a line cannot manipulate the terminal.
fn escape_controls(text: &str) -> String {
    let mut plain = String::with_capacity(text.len());
    for c in text.strip_suffix('\r').unwrap_or(text).chars() {
        match c {
            '\t' => plain.push(c),
            c if c.is_control() => plain.extend(c.escape_default()),
            c => plain.push(c),
        }
    }
    plain
}

#[cfg(test)]
mod tests {
    use kwdb_scale::core::ports::CommandEnd;

    use super::*;

    fn outcome_of(result: Result<Option<CommandOutput>, PortError>) -> HostResult {
        HostResult { host: "h".into(), result, took: Duration::from_millis(1500) }
    }

    fn printed_and_ended(end: CommandEnd) -> HostResult {
        let stdout = "out\n".to_owned();
        let stderr = String::new();
        outcome_of(Ok(Some(CommandOutput { end, stdout, stderr, truncated: false })))
    }

    fn failed_with(kind: PortErrorKind, message: &str) -> HostResult {
        outcome_of(Err(PortError::new(kind, message)))
    }

    #[test]
    fn exec_fails_unless_the_command_exits_with_0_in_time() {
        assert_eq!(printed_and_ended(CommandEnd::Exit(0)).exit(), Exit::Done);
        assert_eq!(printed_and_ended(CommandEnd::Exit(3)).exit(), Exit::Failed);
        assert_eq!(printed_and_ended(CommandEnd::Signal(9)).exit(), Exit::Failed);
        assert_eq!(failed_with(PortErrorKind::Deadline, "why").exit(), Exit::Failed);
    }

    #[test]
    fn failed_login_is_a_refusal() {
        assert_eq!(failed_with(PortErrorKind::Authentication, "why").exit(), Exit::Refused);
    }

    #[test]
    fn error_of_an_unreachable_host_gets_a_cure_on_the_same_line() {
        let failure = failed_with(PortErrorKind::Unreachable, "why").failure(Place::BelowOutput).unwrap();
        assert!(failure.starts_with("why; cure: "), "{failure}");
        assert!(!failure.contains('\n'), "{failure}");
    }

    #[test]
    fn no_cure_is_added_to_kinds_of_error_that_bring_their_own() {
        for kind in [PortErrorKind::Authentication, PortErrorKind::Config, PortErrorKind::Unsupported] {
            assert_eq!(failed_with(kind, "why").failure(Place::BelowOutput).unwrap(), "why");
        }
    }

    const LIMIT_IN_BYTES: usize = OUTPUT_MIB << 20;
    const TRUNCATED: bool = true;
    const COMPLETE: bool = false;

    fn ended_with_output(end: CommandEnd, length: usize, truncated: bool) -> HostResult {
        let stdout = "x".repeat(length);
        let stderr = String::new();
        outcome_of(Ok(Some(CommandOutput { end, stdout, stderr, truncated })))
    }

    #[test]
    fn command_fails_if_its_output_is_cut_at_the_limit() {
        let round = 1;

        let too_long = ended_with_output(CommandEnd::Exit(0), LIMIT_IN_BYTES, TRUNCATED);
        assert_eq!(too_long.exit(), Exit::Failed);
        assert_eq!(too_long.json(round)["truncated"], true);
        let failure = too_long.failure(Place::BelowOutput).unwrap();
        assert!(failure.starts_with("its output was cut at 4 MiB; cure: "), "{failure}");
    }

    #[test]
    fn exit_code_of_a_failed_command_takes_precedence_over_truncated_output() {
        let failure = ended_with_output(CommandEnd::Exit(7), LIMIT_IN_BYTES, TRUNCATED)
            .failure(Place::BelowOutput)
            .unwrap();
        assert!(failure.starts_with("exit code 7"), "{failure}");
    }

    #[test]
    fn command_succeeds_although_a_child_keeps_its_output_open() {
        // Truncation below the limit means that a child has kept the pipe open.
        let pipe_kept_open = ended_with_output(CommandEnd::Exit(0), LIMIT_IN_BYTES - 1, TRUNCATED);
        assert_eq!(pipe_kept_open.exit(), Exit::Done);
        assert_eq!(pipe_kept_open.failure(Place::BelowOutput), None);
    }

    #[test]
    fn command_succeeds_if_its_output_just_fits_the_limit() {
        let just_fits = ended_with_output(CommandEnd::Exit(0), LIMIT_IN_BYTES, COMPLETE);
        assert_eq!(just_fits.exit(), Exit::Done);
    }

    #[test]
    fn error_of_a_command_that_has_printed_refers_to_its_output() {
        let outcome = printed_and_ended(CommandEnd::Exit(3));
        assert_eq!(outcome.place_on_terminal(), Place::BelowOutput);
        assert_eq!(
            outcome.failure(Place::BelowOutput).unwrap(),
            "exit code 3; cure: read what it printed above"
        );
    }

    #[test]
    fn error_of_a_silent_command_is_only_its_exit_code() {
        let printed_bytes = 0;
        let outcome = ended_with_output(CommandEnd::Exit(3), printed_bytes, COMPLETE);
        assert_eq!(outcome.place_on_terminal(), Place::Alone);
        assert_eq!(outcome.failure(outcome.place_on_terminal()).unwrap(), "exit code 3");
    }

    #[test]
    fn escapes_control_characters_in_host_output() {
        assert_eq!(escape_controls("a\tb\r"), "a\tb", "a tab stays, and a final CR is dropped");
        assert_eq!(escape_controls("\u{1b}[2Jx\ry\u{7f}\u{9b}"), "\\u{1b}[2Jx\\ry\\u{7f}\\u{9b}");
    }

    #[test]
    fn json_is_one_line_with_the_round_the_exit_status_and_the_raw_output() {
        let round = 2;
        // The command has printed "out".
        let object = printed_and_ended(CommandEnd::Exit(3)).json(round);
        assert_eq!(object["round"], round);
        assert_eq!(object["end"], "exit code 3");
        assert_eq!(object["stdout"], "out\n");
        assert!(!object.to_string().contains('\n'), "each object is one line");
    }

    #[test]
    fn json_message_does_not_refer_to_output_above_it() {
        let round = 2;
        let object = printed_and_ended(CommandEnd::Exit(3)).json(round);
        assert_eq!(object["message"], "exit code 3");
    }
}

//! Parses the output of `deploy.sh`.
//!
//! The script exits with 0 after printing its usage, and also when it has only begun its work. It prints
//! errors on standard output. So a run counts as successful only if it exited with 0 **and** printed the
//! marker of its command, such as `[JOIN COMPLETED]:`. Anything else is a failure, or has an unknown outcome.

use std::fmt;

use crate::hosts::certs::archive::NAME as ARCHIVE;
use crate::hosts::command::error;
use crate::hosts::command::output::{clean, last_lines};
use crate::ports::{CommandEnd, CommandOutput, PortError, PortErrorKind};
use crate::topology::HostName;

/// Number of last lines that an error shows.
const ERROR_LINES: usize = 6;

/// A sub-command of `deploy.sh` that scaling uses.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ScriptCommand {
    /// `join --addr IP:PORT [--tls]`.
    Join,
    /// `decommission`.
    Decommission,
    /// `status`.
    Status,
}

impl ScriptCommand {
    /// Returns the subcommand as it is typed.
    pub fn word(self) -> &'static str {
        match self {
            Self::Join => "join",
            Self::Decommission => "decommission",
            Self::Status => "status",
        }
    }

    /// Returns the prefix of the last line of a completed run.
    pub fn marker(self) -> &'static str {
        match self {
            Self::Join => "[JOIN COMPLETED]:",
            Self::Decommission => "[DECOMMISSION COMPLETED]:",
            Self::Status => "[STATUS COMPLETED]:",
        }
    }
}

impl fmt::Display for ScriptCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "deploy.sh {}", self.word())
    }
}

/// The parsed output of a run, without colours.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct ScriptOutput {
    /// The text after the command's marker, if that was printed.
    pub completed: Option<String>,
    /// Texts of ` [ERROR] date time …`, in order.
    pub errors: Vec<String>,
    /// Texts of ` [WARN] date time …`.
    pub warnings: Vec<String>,
    /// `true` if the script printed its usage instead of doing anything.
    pub usage: bool,
    /// The last lines, for display.
    pub last: String,
}

/// Extracts the errors, the warnings and the success message from `text`, which KWDB's `deploy.sh` has
/// printed for `command`.
pub fn read(command: ScriptCommand, text: &str) -> ScriptOutput {
    let clean = clean(text);
    let mut output = ScriptOutput { last: last_lines(text, ERROR_LINES), ..ScriptOutput::default() };
    for line in clean.lines().map(str::trim) {
        if let Some(rest) = line.strip_prefix(command.marker()) {
            output.completed = Some(rest.trim().to_owned());
        } else if let Some(rest) = line.strip_prefix("[ERROR]") {
            output.errors.push(strip_timestamp(rest).to_owned());
        } else if let Some(rest) = line.strip_prefix("[WARN]") {
            output.warnings.push(strip_timestamp(rest).to_owned());
        } else if line == "Usage:" {
            output.usage = true;
        } else if matches!(line, "Invalid parameter" | "Miss option --addr") {
            // `deploy.sh` prints these two errors without the prefix `[ERROR]`.
            output.errors.push(line.to_owned());
        }
    }
    output
}

/// Removes the date and the time that `log_err` puts before its text.
fn strip_timestamp(text: &str) -> &str {
    let text = text.trim();
    let mut words = text.splitn(3, ' ');
    let has_timestamp = words.next().is_some_and(|date| is_digits_separated_by(date, '-'))
        && words.next().is_some_and(|time| is_digits_separated_by(time, ':'));
    if has_timestamp { words.next().unwrap_or_default().trim() } else { text }
}

fn is_digits_separated_by(word: &str, separator: char) -> bool {
    word.contains(separator) && word.chars().all(|c| c.is_ascii_digit() || c == separator)
}

/// The reason why a run of `deploy.sh` failed.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum DeployError {
    /// There is no `kaiwudb.service`.
    #[error("KWDB is not installed by the script there (no kaiwudb.service); run deploy.sh install first")]
    NotInstalled,
    /// `join` on a host on which KWDB runs.
    #[error("KWDB runs there already, and may be a member; use another host")]
    AlreadyRunning,
    /// `decommission` on a host on which KWDB does not run.
    #[error(
        "KWDB does not run there, and deploy.sh decommission works only on a running node; start it, or \
         give the host the method kwbase, which marks dead nodes too"
    )]
    NotRunning,
    /// The mode in line 2 of MODE cannot join a cluster.
    #[error(
        "the installation's mode cannot join a cluster; install with --multi-replica or --single-replica"
    )]
    ModeNotSupported,
    /// The script rejected the address to join.
    #[error("the script rejected the address to join ({0}); it accepts only an IPv4 address and a port")]
    Address(String),
    /// There is no archive, or it could not be used.
    #[error("the certificates could not be made: {0}{cure}", cure = missing_archive_cure(.0))]
    Certificates(String),
    /// The service did not start, or did not answer in time.
    #[error("the node did not start or did not answer in time ({0}); see the logs of the node")]
    Start(String),
    /// The node runs, but did not answer when the script checked.
    #[error(
        "the node runs but had not joined when the script checked ({0}); the cluster's status shows whether \
         it joins"
    )]
    NotJoinedYet(String),
    /// kwbase did not mark the nodes.
    #[error("the node could not be marked: {0}")]
    Decommission(String),
    /// The node did not answer the script's request for its id, and the script used the error message as the
    /// id.
    #[error(
        "the node did not answer the script's request for its id (kwbase node status); nothing was marked; \
         check that the node answers, and try again"
    )]
    NumberUntold,
    /// The script could not use sudo.
    #[error(
        "the script could not use sudo ({0}); let the user run sudo without a password, or run commands as \
         root (the script waits only one second for passwordless sudo)"
    )]
    Sudo(String),
    /// The script could not write to its log, in which case it prints no error.
    #[error(
        "the script failed without a reason, because it could not write to its log {0}; remove that file \
         (another user's run today may own it), or let the user of deploy.sh write there, and try again to \
         see the reason"
    )]
    Unlogged(String),
    /// The script printed its usage, with exit code 0.
    #[error("the script did not understand its command line and did nothing; is it KWDB's deploy.sh?")]
    Usage,
    /// Another `[ERROR]`.
    #[error("{0}")]
    Failed(String),
    /// The script printed neither its marker nor an error. It may have done its work.
    #[error("the script ended with {end} without reporting completion: {last}")]
    NoMarker {
        /// Its exit status.
        end: CommandEnd,
        /// Its last lines.
        last: String,
    },
}

impl DeployError {
    /// Returns the error's category.
    pub fn kind(&self) -> PortErrorKind {
        match self {
            Self::NotInstalled => PortErrorKind::NotFound,
            Self::AlreadyRunning
            | Self::NotRunning
            | Self::ModeNotSupported
            | Self::Address(_)
            | Self::Certificates(_)
            | Self::Usage => PortErrorKind::Config,
            Self::Sudo(_) => PortErrorKind::Denied,
            Self::Start(_) | Self::Decommission(_) | Self::Failed(_) | Self::Unlogged(_) => {
                PortErrorKind::CommandFailed
            }
            // The node did not answer when the script asked for its id.
            Self::NumberUntold => PortErrorKind::Unreachable,
            Self::NotJoinedYet(_) | Self::NoMarker { .. } => PortErrorKind::Other,
        }
    }

    /// Converts this error of `command` on `host` to a [`PortError`]. An error of `kwbase node decommission`
    /// is classified as if kwbase had been run directly.
    pub fn on(self, host: &HostName, command: ScriptCommand) -> PortError {
        if let Self::Decommission(text) = &self {
            let kwbase_output = CommandOutput {
                end: CommandEnd::Exit(1),
                stdout: String::new(),
                stderr: text.clone(),
                truncated: false,
            };
            let inner = error::classify(host, "node decommission", &kwbase_output);
            return PortError::new(inner.kind(), format!("{command} on {host}: {inner}"))
                .with_source(Box::new(self));
        }

        PortError::new(self.kind(), format!("{command} on {host}: {self}"))
    }
}

/// Returns the cure if the archive is missing. Other errors come from kwbase, and explain themselves.
fn missing_archive_cure(why: &str) -> &'static str {
    let absent = why.contains(ARCHIVE) && why.contains("No such file");
    if absent { "; put kaiwudb_certs.tar.gz with ca.crt and ca.key there" } else { "" }
}

fn classify_error(command: ScriptCommand, text: &str) -> DeployError {
    if text.contains("does not exist. Please install KaiwuDB first") {
        DeployError::NotInstalled
    } else if text.contains("already running") {
        DeployError::AlreadyRunning
    } else if text.contains("is not running") {
        DeployError::NotRunning
    } else if text.contains("mode is not supported") {
        DeployError::ModeNotSupported
    } else if text.contains("Invalid parameter") || text.contains("Miss option --addr") {
        DeployError::Address(text.to_owned())
    } else if text.contains("Incorrect password") || text.contains("Can not use command: 'sudo bash'") {
        DeployError::Sudo(text.to_owned())
    } else if text.contains("Start KaiwuDB failed") {
        DeployError::Start(text.to_owned())
    } else if text.contains("Join to cluster failed") {
        DeployError::NotJoinedYet(text.to_owned())
    } else if command == ScriptCommand::Join
        && let Some((_, why)) = text.split_once("Join failed:")
    {
        DeployError::Certificates(why.trim().to_owned())
    } else if let Some((_, why)) = text.split_once("Decommission from cluster failed:") {
        classify_decommission_error(why)
    } else {
        DeployError::Failed(text.to_owned())
    }
}

fn classify_decommission_error(why: &str) -> DeployError {
    // The script passes only node ids, so a parse error means that it mistook an error message for one.
    if why.contains("unable to parse") && why.contains("strconv.ParseInt") {
        DeployError::NumberUntold
    } else {
        DeployError::Decommission(why.trim().to_owned())
    }
}

/// Decides whether a run of `deploy.sh` has succeeded, which takes both a marker such as `[JOIN COMPLETED]:`
/// and exit code 0. Returns the text after the marker.
pub fn judge(command: ScriptCommand, end: CommandEnd, text: &str) -> Result<String, DeployError> {
    let output = read(command, text);
    if let Some(error) = output.errors.last() {
        return Err(classify_error(command, error));
    }

    match (output.completed, unwritable_log(text)) {
        (Some(words), _) if end.success() => Ok(words),
        _ if output.usage => Err(DeployError::Usage),
        (None, Some(file)) => Err(DeployError::Unlogged(file)),
        _ => Err(DeployError::NoMarker { end, last: output.last }),
    }
}

/// Returns the path of the script's daily log if the shell could not open it. The script prints an error only
/// after it has logged it.
fn unwritable_log(text: &str) -> Option<String> {
    let clean = clean(text);
    clean.lines().flat_map(|line| line.split(": ")).find(|part| is_daily_log(part)).map(str::to_owned)
}

/// Returns `true` for a path that ends like `/log/2026-11-27`.
fn is_daily_log(path: &str) -> bool {
    let Some((_, date)) = path.rsplit_once("/log/") else { return false };
    date.len() == 10 && date.chars().all(|c| c.is_ascii_digit() || c == '-')
}

/// Parses `decommission_progress`, which has a number of replicas. Use it only for display: the script also
/// writes `0` on any failure, and does not remove the file of an earlier run.
pub fn progress(text: &str) -> Option<u64> {
    text.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLANKS: &str =
        "                                                                                  \r";
    const OK: CommandEnd = CommandEnd::Exit(0);

    /// Returns an error as `deploy.sh` prints it: in red, with a timestamp.
    fn error_line(text: &str) -> String {
        format!("{BLANKS}\u{1b}[31m [ERROR] 2026-11-23 12:57:07 {text} \u{1b}[0m\n")
    }

    fn failure_after_printing(command: ScriptCommand, text: &str) -> DeployError {
        judge(command, CommandEnd::Exit(1), &error_line(text)).unwrap_err()
    }

    #[test]
    fn success_needs_both_the_marker_and_exit_code_zero() {
        let text =
            "\u{1b}[1;32m[JOIN COMPLETED]:\u{1b}[0mNode has been joined to the cluster successfully.\n";
        let words = "Node has been joined to the cluster successfully.";
        assert_eq!(judge(ScriptCommand::Join, OK, text), Ok(words.to_owned()));

        // Neither the marker nor the exit code is enough alone.
        assert!(matches!(
            judge(ScriptCommand::Join, CommandEnd::Exit(1), text),
            Err(DeployError::NoMarker { .. })
        ));
        assert!(matches!(judge(ScriptCommand::Join, OK, "all is well\n"), Err(DeployError::NoMarker { .. })));

        // The marker of another command does not count.
        assert!(judge(ScriptCommand::Decommission, OK, text).is_err());
    }

    #[test]
    fn status_returns_the_text_after_its_marker() {
        // The misspelling and the colour codes are those of `deploy.sh`.
        for text in ["KaiwuDB is runnning now.", "KaiwuDB is not runnning."] {
            let line = format!("\u{1b}[1;32m[STATUS COMPLETED]:\u{1b}[0m{text}\n");
            assert_eq!(judge(ScriptCommand::Status, OK, &line), Ok(text.to_owned()));
        }
    }

    #[test]
    fn usage_with_exit_code_zero_is_a_failure() {
        let usage = "Usage:
  deploy.sh Commands [Options]

Commands:
  install                  Install KaiwuDB
";
        assert_eq!(judge(ScriptCommand::Join, OK, usage), Err(DeployError::Usage));
    }

    #[test]
    fn known_error_messages_of_deploy_sh_are_recognised() {
        use ScriptCommand::{Decommission, Join};

        let failure = failure_after_printing(Join, "KaiwuDB does not exist. Please install KaiwuDB first.");
        assert_eq!(failure, DeployError::NotInstalled);
        assert_eq!(failure_after_printing(Join, "KaiwuDB already running."), DeployError::AlreadyRunning);
        let failure =
            failure_after_printing(Decommission, "KaiwuDB is not running, please start KaiwuDB first.");
        assert_eq!(failure, DeployError::NotRunning);
        let failure = failure_after_printing(Join, "The current mode is not supported join a cluster.");
        assert_eq!(failure, DeployError::ModeNotSupported);

        let failure =
            failure_after_printing(Join, "Start KaiwuDB failed. For more information, check kwbase's log.");
        assert!(matches!(failure, DeployError::Start(_)));
    }

    #[test]
    fn errors_without_a_timestamp_are_recognised_too() {
        use ScriptCommand::Join;

        // `deploy.sh` rejects an address with these words.
        let failure = judge(Join, CommandEnd::Exit(1), "Invalid parameter\n").unwrap_err();
        assert_eq!(failure, DeployError::Address("Invalid parameter".into()));

        let wrong_password = "\n\u{1b}[31m[ERROR]\u{1b}[0m Incorrect password.\n";
        let failure = judge(Join, CommandEnd::Exit(1), wrong_password).unwrap_err();
        assert_eq!(failure.kind(), PortErrorKind::Denied);
    }

    /// The node has started, and may still join.
    #[test]
    fn a_join_that_deploy_sh_gave_up_on_has_no_specific_error_kind() {
        let failure = failure_after_printing(
            ScriptCommand::Join,
            "Join to cluster failed. For more information, check kwbase's log.",
        );
        assert_eq!(failure.kind(), PortErrorKind::Other);
    }

    #[test]
    fn only_the_error_for_a_missing_archive_advises_to_provide_one() {
        use ScriptCommand::Join;

        let failure = failure_after_printing(Join, "Join failed: /opt/x/kaiwudb_certs.tar.gz: No such file.");
        assert_eq!(failure, DeployError::Certificates("/opt/x/kaiwudb_certs.tar.gz: No such file.".into()));
        let advice = "put kaiwudb_certs.tar.gz with ca.crt and ca.key there";
        assert!(failure.to_string().ends_with(advice), "{failure}");

        let failure = failure_after_printing(
            Join,
            "Join failed: ERROR: open /etc/kaiwudb/certs/node.crt: permission denied",
        );
        assert!(failure.to_string().ends_with("permission denied"), "{failure}");
    }

    #[test]
    fn an_unwritable_log_is_recognised_from_the_shells_message() {
        for why in ["Permission denied", "No such file or directory"] {
            let text =
                format!("{BLANKS}/opt/k/utils/kaiwudb_log.sh: line 77: /opt/k/log/2026-11-27: {why}\n");
            let failure = judge(ScriptCommand::Join, CommandEnd::Exit(1), &text).unwrap_err();
            assert_eq!(failure, DeployError::Unlogged("/opt/k/log/2026-11-27".into()));
        }

        // The same complaint from kwbase is not about the script's log.
        let text = "kwbase: /var/log/kaiwudb.log: Permission denied\n";
        let failure = judge(ScriptCommand::Join, CommandEnd::Exit(1), text).unwrap_err();
        assert!(matches!(failure, DeployError::NoMarker { .. }), "{failure}");
    }

    /// "mpp mode" is KWDB's name for a single-replica cluster.
    #[test]
    fn a_failed_decommission_is_classified_by_the_error_of_kwbase_that_it_quotes() {
        let failure = failure_after_printing(
            ScriptCommand::Decommission,
            "Decommission from cluster failed: ERROR: rpc error: code = Unknown desc = node cannot be decommissioned \
             in mpp mode Failed running \"node decommission\"",
        );
        let failure = failure.on(&HostName::new("n4"), ScriptCommand::Decommission);
        assert_eq!(failure.kind(), PortErrorKind::SingleReplica, "{}", failure.chain());

        // A wrong command line, here without a node id, counts as an error of the configuration.
        let failure = failure_after_printing(
            ScriptCommand::Decommission,
            "Decommission from cluster failed: ERROR: requires at least 1 arg(s), only received 0 Failed running \
             \"node decommission\"",
        );
        let failure = failure.on(&HostName::new("n4"), ScriptCommand::Decommission);
        assert_eq!(failure.kind(), PortErrorKind::Config, "{}", failure.chain());
    }

    /// `deploy.sh` asks the node for its id. Without an answer, the script passes the error message to
    /// kwbase in place of the id. kwbase cannot parse that, and decommissions nothing.
    #[test]
    fn a_decommission_may_be_retried_if_the_node_did_not_tell_its_id() {
        let text = "Decommission from cluster failed: ERROR: unable to parse ERROR:: strconv.ParseInt: parsing \"ERROR:\": \
                    invalid syntax Failed running \"node decommission\" bash: line 2: Is: command not found bash: line 6: \
                    Failed: command not found";

        let failure = failure_after_printing(ScriptCommand::Decommission, text);
        assert_eq!(failure, DeployError::NumberUntold);

        let failure = failure.on(&HostName::new("n4"), ScriptCommand::Decommission);
        assert!(!failure.kind().may_have_been_done(), "{failure}");
        assert!(failure.kind().is_transient(), "{failure}");
    }

    #[test]
    fn progress_is_parsed_only_if_it_is_a_number() {
        assert_eq!(progress("17\n"), Some(17));
        assert_eq!(progress("NULL\n"), None);
        assert_eq!(progress(""), None);
    }
}

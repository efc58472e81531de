//! Exit codes, and the error type of the subcommands.

use std::path::Path;
use std::{fmt, io};

use kwdb_scale::ErrorReason;
use kwdb_scale::parts::{PortError, PortErrorKind};
use serde_json::Value;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Exit {
    /// The command succeeded, or the answer is yes.
    Done = 0,
    /// Any failure that has no code of its own.
    Failed = 1,
    /// The command line is invalid, or a file or key is missing or malformed.
    Usage = 2,
    /// A check refused the change, or the cluster cannot be read.
    Refused = 3,
    /// The operation stopped early, and `kwscale resume` continues it.
    Stopped = 4,
    /// The operation stopped early, and the operator must investigate first.
    NeedsPerson = 5,
}

impl Exit {
    /// Returns the name that JSON output uses.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Failed => "failed",
            Self::Usage => "usage",
            Self::Refused => "refused",
            Self::Stopped => "stopped",
            Self::NeedsPerson => "needs_person",
        }
    }
}

impl From<Exit> for std::process::ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

/// The error of a subcommand.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) exit: Exit,
    /// A message that names the input, the reason and, if known, the remedy.
    pub(crate) message: String,
    /// Extra data for JSON output.
    pub(crate) details: Option<Value>,
    pub(crate) reason: Option<ErrorReason>,
    pub(crate) outage: Option<Box<kwdb_scale::Outage>>,
}

impl Failure {
    pub(crate) fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self { exit, message: message.into(), details: None, reason: None, outage: None }
    }

    /// Creates an error for invalid usage, or for a missing or malformed file.
    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self::new(Exit::Usage, message)
    }

    pub(crate) fn unreadable(what: &str, path: &Path, error: &io::Error) -> Self {
        let shown = path.display();
        Self::usage(format!(
            "{what} {shown} cannot be read: {error}; name a file that is there and that you may read"
        ))
    }

    pub(crate) fn unwritable(path: &Path, error: &io::Error) -> Self {
        Self::usage(format!("{} cannot be written: {error}; name another file", path.display()))
    }

    pub(crate) fn other(message: impl Into<String>) -> Self {
        Self::new(Exit::Failed, message)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Failure {}

pub(crate) fn exit_of(kind: PortErrorKind) -> Exit {
    use PortErrorKind as Kind;
    match kind {
        Kind::Config | Kind::NotFound => Exit::Usage,
        Kind::Unreachable
        | Kind::Deadline
        | Kind::ConnectionLost
        | Kind::Tls
        | Kind::Authentication
        | Kind::Denied
        | Kind::NotInitialised
        | Kind::ShuttingDown
        | Kind::TooManyClients
        | Kind::UnknownNode
        | Kind::SingleReplica
        | Kind::Upgrading
        | Kind::Licence => Exit::Refused,
        _ => Exit::Failed,
    }
}

impl From<kwdb_scale::Error> for Failure {
    fn from(error: kwdb_scale::Error) -> Self {
        use kwdb_scale::Error;
        let exit = match &error {
            Error::Spec(_) => Exit::Usage,
            Error::Unreadable(e) if e.kind() == PortErrorKind::Config => Exit::Usage,
            Error::Busy(e) | Error::Port { error: e, .. } => exit_of(e.kind()),
            _ => Exit::Refused,
        };

        let mut failure = Self { reason: error.reason(), ..Self::new(exit, error.to_string()) };
        match &error {
            Error::Spec(e) if e.is_unreadable() => {
                failure.message.push_str("; name the configuration file with --cluster or KWSCALE_CLUSTER, or write it with kwscale init --seed HOST:PORT");
            }
            Error::Unsound { violations, .. } => failure.details = serde_json::to_value(violations).ok(),
            _ => {}
        }
        failure
    }
}

impl From<PortError> for Failure {
    fn from(error: PortError) -> Self {
        Self::new(exit_of(error.kind()), error.chain())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn error_message_includes_its_cause_only_once() {
        let dir = tempfile::tempdir().unwrap();
        let error = kwdb_scale::Cluster::open(dir.path().join("missing.toml")).await.unwrap_err();
        assert_eq!(Failure::from(error).message.matches("No such file").count(), 1);
    }
}

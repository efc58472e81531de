//! Command execution and file transfer on a named host.

use std::collections::BTreeMap;
use std::fmt::{self, Debug};
use std::sync::Arc;
use std::time::Duration;

use super::{PortError, PortState};
use crate::topology::{Address, HostName};
use async_trait::async_trait;

/// A command to run, given as an argument vector and never as a shell string.
#[derive(Clone, Eq, PartialEq)]
pub struct Command {
    /// Program and arguments.
    pub argv: Vec<String>,
    /// Variables to add to the environment. All `KWBASE_*` variables are cleared first, and `LC_ALL` is set
    /// to `C`.
    pub env: BTreeMap<String, String>,
    /// Bytes for standard input; `None` is an empty input (`/dev/null`).
    pub stdin: Option<Vec<u8>>,
    /// Time limit. When it expires, the command and its process group are terminated and the call fails with
    /// [`Deadline`](super::PortErrorKind::Deadline).
    pub deadline: Duration,
    /// Maximum bytes to keep of each of stdout and stderr. The rest is read and discarded, and the output is
    /// flagged as truncated.
    pub output_cap: usize,
}

/// Omits the values of environment variables, which may be secret.
impl fmt::Debug for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Command")
            .field("argv", &self.argv)
            .field("deadline", &self.deadline)
            .field("env", &crate::secret::redacted(&self.env))
            .finish_non_exhaustive()
    }
}

impl Command {
    /// Creates a command with empty input, a deadline of 30 s and an output cap of 4 MiB.
    pub fn new<S: Into<String>>(argv: impl IntoIterator<Item = S>) -> Self {
        Self {
            argv: argv.into_iter().map(Into::into).collect(),
            env: BTreeMap::new(),
            stdin: None,
            deadline: Duration::from_secs(30),
            output_cap: 4 << 20,
        }
    }

    /// Sets the deadline.
    #[must_use]
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = deadline;
        self
    }
}

/// Exit status of a command.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum CommandEnd {
    /// The command exited with this code.
    Exit(i32),
    /// The command was terminated by this signal.
    Signal(i32),
}

impl CommandEnd {
    /// Returns `true` if the exit code is zero.
    pub fn success(self) -> bool {
        self == Self::Exit(0)
    }
}

impl fmt::Display for CommandEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exit(code) => write!(f, "exit code {code}"),
            Self::Signal(signal) => write!(f, "signal {signal}"),
        }
    }
}

/// Exit status and output of a command.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct CommandOutput {
    /// Exit status.
    pub end: CommandEnd,
    /// Standard output, with invalid UTF-8 replaced.
    pub stdout: String,
    /// Standard error, with invalid UTF-8 replaced.
    pub stderr: String,
    /// `true` if either stream exceeded the output cap.
    pub truncated: bool,
}

/// A command that outlives the caller. It runs in its own session with empty input, and its output is
/// appended to a file.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Detached {
    /// Program, arguments and environment. The fields `stdin`, `deadline` and `output_cap` are ignored.
    pub command: Command,
    /// Absolute path of the file that receives stdout and stderr. Created with mode 0600 if it does not
    /// exist.
    pub output_file: String,
    /// Time to wait for the command to exit.
    pub wait: Duration,
}

/// State of a detached command at the end of the wait.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Spawned {
    /// The command has exited.
    Ended(CommandEnd),
    /// The command is still running with this process id, and was left alone.
    Running(u32),
}

/// Runs commands on named hosts. A lost connection has its own error kind, distinct from a failed command.
///
/// # Wrapping it
/// Implement the required methods, and return the inner port from [`wrapped`](Self::wrapped). The other
/// methods then reach it too.
#[cfg_attr(any(test, feature = "mock"), mockall::automock)]
#[async_trait]
pub trait HostTransport: Debug + Send + Sync {
    /// Returns the implementation that this one wraps. The default returns `None`.
    ///
    /// If it returns one, every provided method forwards to it instead of doing what its documentation says.
    /// A wrapper that implements this and the required methods therefore loses nothing, even when a later
    /// release adds methods.
    fn wrapped(&self) -> Option<Arc<dyn HostTransport>> {
        None
    }

    /// Prepares for commands, for example by connecting, so that the next command has no setup delay. May be
    /// repeated. The default does nothing.
    ///
    /// Fails with the errors that [`run`](Self::run) returns before it starts a command.
    async fn connect(&self, host: &HostName) -> Result<(), PortError> {
        if let Some(inner) = self.wrapped() {
            return inner.connect(host).await;
        }
        Ok(())
    }

    /// Runs a command to completion. A non-zero exit code is `Ok`. Dropping the future terminates the
    /// command.
    ///
    /// Fails with `NotFound` if the program does not exist, and with `Config` if the host is unknown.
    async fn run(&self, host: &HostName, command: &Command) -> Result<CommandOutput, PortError>;

    /// Starts a command that outlives the caller and waits a while for it to end.
    ///
    /// The command keeps running after the wait ends, if the future is dropped, and if the calling process is
    /// interrupted or exits.
    async fn spawn(&self, host: &HostName, detached: &Detached) -> Result<Spawned, PortError>;

    /// Writes a file with the given mode atomically (temporary file, sync, rename). Durable on `Ok`. May be
    /// repeated.
    ///
    /// Replaces a regular file or a link to one. If the path is a directory, device, named pipe or socket, or
    /// a link to one of these, the call leaves it unchanged and fails with `Malformed`.
    async fn put(&self, host: &HostName, path: &str, content: &[u8], mode: u32) -> Result<(), PortError>;

    /// Reads a file. Fails with `Malformed` if it is longer than `max` bytes, and with `NotFound` if it does
    /// not exist.
    async fn get(&self, host: &HostName, path: &str, max: usize) -> Result<Vec<u8>, PortError>;

    /// Tries to connect from `host` to `address`.
    async fn probe(
        &self,
        host: &HostName,
        address: &Address,
        deadline: Duration,
    ) -> Result<PortState, PortError>;

    /// Waits until every command started by [`run`](Self::run) has exited. Call this before the program
    /// exits, because the command of a dropped call is terminated in the background. May be repeated. The
    /// default returns immediately.
    ///
    /// Fails if the command of a dropped call may still be running. The error names the hosts, and reports
    /// each such command once.
    async fn wait_idle(&self) -> Result<(), PortError> {
        if let Some(inner) = self.wrapped() {
            return inner.wait_idle().await;
        }
        Ok(())
    }
}

//! The host transport over SSH.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use kwdb_scale_core::ports::{
    Command, CommandOutput, Detached, HostTransport, PortError, PortErrorKind, PortState, Spawned,
    async_trait,
};
use kwdb_scale_core::topology::{Address, HostName};

use crate::commands::{detached, files, probe, run};
use crate::config::{Answer, SshHost, SshLimits};
use crate::connection::pool::Pool;
use crate::error::config_error;
use crate::login::lockout::Lockout;

/// Runs commands, transfers files and probes ports on hosts over SSH. Clones share their connections, which
/// close when the last clone is dropped.
///
/// * The deadline of [`run`](HostTransport::run) counts from the call and includes connecting. When it
///   expires or the future is dropped, a second session sends SIGTERM to the command's process group, and
///   SIGKILL a second later. If the connection is lost, a small watcher process on the host does the same a
///   few seconds after the deadline. Processes that have left the group are not terminated.
///   [`wait_idle`](HostTransport::wait_idle) waits for the second session.
/// * If a command exits but leaves a process that holds its output open, the call waits two more seconds and
///   returns the output so far, flagged as truncated. That process keeps running, but its further writes
///   fail. Use [`spawn`](HostTransport::spawn) for processes that should keep running.
/// * A command started by `spawn` replaces the process that the SSH server started, so it leads its own
///   session and its exit status is exact. If the connection is lost during the wait, the process keeps
///   running, and the [`ConnectionLost`](PortErrorKind::ConnectionLost) error names it. A host that kills a
///   user's processes on logout (`KillUserProcesses=yes` in systemd-logind) kills it too.
/// * [`put`](HostTransport::put) requires the directory to exist. If the path is a symbolic link to a file,
///   the link itself is replaced. Relative paths start at the user's home directory. A transfer fails after
///   five minutes, and is then terminated on the host even if the connection is lost.
/// * [`probe`](HostTransport::probe) connects through the SSH server (`direct-tcpip`), or through the host's
///   bash if forwarding is forbidden. It returns [`Closed`](PortState::Closed) only if the connection was
///   refused, and [`NoAnswer`](PortState::NoAnswer) for any other connect failure. It fails with
///   [`Unreachable`](PortErrorKind::Unreachable) if the host cannot resolve the name, and with
///   [`Unsupported`](PortErrorKind::Unsupported) if the host has neither forwarding nor bash. Its deadline
///   starts once the host is connected.
/// * Environment variables ([`env`](Command::env)) that shells reserve (`UID`, `PPID`, `OPTIND`, `SECONDS`,
///   `BASH_VERSION`, …) or that begin with `_kwdb_` are rejected with [`Config`](PortErrorKind::Config). To
///   set them, run `env NAME=VALUE PROGRAM`.
/// * This process does not offer a password to a host for 15 minutes after that host has rejected it. If two
///   hosts reject it and none accepts it, that holds for all hosts of the transport. Calls that need the
///   password then fail with [`Authentication`](PortErrorKind::Authentication).
/// * Output that login scripts print before the command starts is discarded.
/// * Exit codes 126 and 127 may also mean that the shell could not start an existing program, for example
///   because its interpreter is missing. Standard error then holds the shell's message.
///
/// If this process is killed, commands started by `run` continue until they exit or their watcher terminates
/// them.
#[derive(Clone)]
pub struct SshTransport {
    hosts: Arc<BTreeMap<HostName, SshHost>>,
    pool: Arc<Pool>,
}

impl fmt::Debug for SshTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SshTransport").field("hosts", &self.hosts.keys()).finish_non_exhaustive()
    }
}

impl SshTransport {
    /// Creates a transport for these hosts with the default limits, without connecting.
    ///
    /// Fails with [`Config`](PortErrorKind::Config) if a host's settings are invalid (no login method, a
    /// malformed fingerprint, …). The message names the host.
    pub fn new(hosts: impl IntoIterator<Item = (HostName, SshHost)>) -> Result<Self, PortError> {
        Self::with_limits(hosts, SshLimits::default())
    }

    /// Like [`new`](Self::new), with custom limits.
    pub fn with_limits(
        hosts: impl IntoIterator<Item = (HostName, SshHost)>,
        limits: SshLimits,
    ) -> Result<Self, PortError> {
        limits.check()?;
        let hosts: BTreeMap<HostName, SshHost> = hosts.into_iter().collect();
        for (name, host) in &hosts {
            host.check()
                .map_err(|e| config_error(format!("host '{name}' cannot be used: {e}")).with_source(e))?;
        }

        let pool = Pool::new(limits, Lockout::new(hosts.values()));
        Ok(Self { hosts: Arc::new(hosts), pool: Arc::new(pool) })
    }

    /// Like [`run`](HostTransport::run), but runs the command on a pseudo-terminal and answers its prompts.
    /// The answers are typed in order, each followed by a line break, as their prompts appear.
    ///
    /// Echo is off, so the answers do not appear in the output. Standard error is merged into standard
    /// output. Fails with [`Config`](PortErrorKind::Config) and runs nothing if the command has its own
    /// standard input, or if an answer or the sudo password contains a control character.
    pub async fn run_on_terminal(
        &self,
        host: &HostName,
        command: &Command,
        answers: Vec<Answer>,
    ) -> Result<CommandOutput, PortError> {
        if command.stdin.is_some() {
            return Err(config_error("a command on a terminal has no other standard input"));
        }
        let host = self.host(host)?;
        host.privilege.check_typeable()?;
        answers.iter().try_for_each(Answer::check_typeable)?;
        run::run(&self.pool, host, command, Some(answers)).await.map(Into::into)
    }

    /// Like [`put`](HostTransport::put), but sets the file's `owner` (`user`, `user:group` or `:group`)
    /// before moving it into place. If that is not permitted, fails with [`Denied`](PortErrorKind::Denied)
    /// and leaves no file behind.
    pub async fn put_owned(
        &self,
        host: &HostName,
        path: &str,
        content: &[u8],
        mode: u32,
        owner: &str,
    ) -> Result<(), PortError> {
        files::put(&self.pool, self.host(host)?, path, content, mode, Some(owner)).await
    }

    fn host(&self, name: &HostName) -> Result<&SshHost, PortError> {
        self.hosts.get(name).ok_or_else(|| {
            let names: Vec<&str> = self.hosts.keys().map(HostName::as_str).collect();
            PortError::new(
                PortErrorKind::Config,
                format!(
                    "host '{name}' is not one of this transport's ({}): correct the name or add the host",
                    names.join(", ")
                ),
            )
        })
    }
}

#[async_trait]
impl HostTransport for SshTransport {
    async fn connect(&self, host: &HostName) -> Result<(), PortError> {
        self.pool.connection(self.host(host)?).await.map(drop)
    }

    async fn run(&self, host: &HostName, command: &Command) -> Result<CommandOutput, PortError> {
        run::run(&self.pool, self.host(host)?, command, None).await.map(Into::into)
    }

    async fn spawn(&self, host: &HostName, detached: &Detached) -> Result<Spawned, PortError> {
        detached::spawn(&self.pool, self.host(host)?, detached).await
    }

    async fn put(&self, host: &HostName, path: &str, content: &[u8], mode: u32) -> Result<(), PortError> {
        files::put(&self.pool, self.host(host)?, path, content, mode, None).await
    }

    async fn get(&self, host: &HostName, path: &str, max: usize) -> Result<Vec<u8>, PortError> {
        files::get(&self.pool, self.host(host)?, path, max).await
    }

    async fn probe(
        &self,
        host: &HostName,
        address: &Address,
        deadline: Duration,
    ) -> Result<PortState, PortError> {
        probe::probe(&self.pool, self.host(host)?, address, deadline).await
    }

    async fn wait_idle(&self) -> Result<(), PortError> {
        self.pool.running.wait_idle().await
    }
}

#[cfg(test)]
mod tests {
    use kwdb_scale_core::secret::Secret;

    use super::*;
    use crate::config::host_key_policy::HostKeyPolicy;
    use crate::config::{Agent, Privilege};

    /// Returns a transport to a closed port, so that any call that gets past validation fails as
    /// `Unreachable`.
    fn unreachable_transport(privilege: Privilege) -> Result<SshTransport, PortError> {
        let keys = HostKeyPolicy::Strict { files: vec!["/nonexistent/known_hosts".into()] };
        let host = SshHost::new("127.0.0.1", "ops", keys).port(1).login(Agent::at("/nonexistent/agent"));
        SshTransport::new([("n1".into(), host.privilege(privilege))])
    }

    /// Applications must be able to spawn each call as a task. The test passes if it compiles.
    #[test]
    fn every_method_returns_a_future_that_can_be_spawned() {
        fn assert_shareable<T: Send + Sync + 'static>(_: &T) {}
        fn assert_spawnable<T: Send + 'static>(
            call: impl Future<Output = Result<T, PortError>> + Send + 'static,
        ) {
            drop(call);
        }

        let original = unreachable_transport(Privilege::AsIs).unwrap();
        assert_shareable(&original);

        let command = Command::new(["true"]);
        let wait = Duration::ZERO;
        let detached = Detached { command: command.clone(), output_file: "/log".into(), wait };
        let n1 = HostName::from("n1");
        let terminal = command.clone();
        let max_bytes = 1;
        let clone = || (original.clone(), n1.clone());

        let (ssh, host) = clone();
        assert_spawnable(async move { ssh.connect(&host).await });
        let (ssh, host) = clone();
        assert_spawnable(async move { ssh.run(&host, &command).await });
        let (ssh, host) = clone();
        assert_spawnable(async move { ssh.run_on_terminal(&host, &terminal, Vec::new()).await });
        let (ssh, host) = clone();
        assert_spawnable(async move { ssh.spawn(&host, &detached).await });
        let (ssh, host) = clone();
        assert_spawnable(async move { ssh.put(&host, "/f", b"x", 0o600).await });
        let (ssh, host) = clone();
        assert_spawnable(async move { ssh.put_owned(&host, "/f", b"x", 0o600, "ops").await });
        let (ssh, host) = clone();
        assert_spawnable(async move { ssh.get(&host, "/f", max_bytes).await });
        let (ssh, host) = clone();
        assert_spawnable(async move { ssh.probe(&host, &Address::from("h:1"), wait).await });
    }

    async fn error_on_terminal(privilege: Privilege, answer: &str) -> PortError {
        // A harmless answer comes first, because each answer must be checked.
        let answers = ["yes", answer].map(|text| Answer::new("Password:", Secret::new(text)));
        let ssh = unreachable_transport(privilege).unwrap();
        ssh.run_on_terminal(&"n1".into(), &Command::new(["true"]), answers.into()).await.unwrap_err()
    }

    fn sudo_password(text: &str) -> Privilege {
        Privilege::SudoPassword { user: None, password: Secret::new(text) }
    }

    #[tokio::test]
    async fn a_terminal_answer_with_a_line_break_is_rejected_before_connecting() {
        let error = error_on_terminal(Privilege::AsIs, "hunter2\nyes").await;
        assert_eq!(error.kind(), PortErrorKind::Config);
        assert!(error.to_string().contains("'Password:' contains a line break"), "{error}");

        // With a valid answer, the call goes on to connect to the host, which is unreachable.
        let error = error_on_terminal(Privilege::AsIs, "hunter2").await;
        assert_eq!(error.kind(), PortErrorKind::Unreachable);
    }

    /// sudo accepts a control character such as Ctrl-C (U+0003) in a password, but a terminal does not.
    #[tokio::test]
    async fn a_sudo_password_that_cannot_be_typed_on_a_terminal_is_rejected_before_connecting() {
        let answer = "x";

        let error = error_on_terminal(sudo_password("hunter\u{3}"), answer).await;
        assert_eq!(error.kind(), PortErrorKind::Config);

        // With a valid password, the call goes on to connect to the host, which is unreachable.
        let error = error_on_terminal(sudo_password("hunter2"), answer).await;
        assert_eq!(error.kind(), PortErrorKind::Unreachable);
    }

    #[test]
    fn a_transport_cannot_be_built_with_a_line_break_in_the_sudo_password() {
        let error = unreachable_transport(sudo_password("hunter2\n")).unwrap_err().chain();

        assert!(error.starts_with("host 'n1' cannot be used"), "{error}");
        assert!(error.contains("a line break"), "{error}");
    }
}

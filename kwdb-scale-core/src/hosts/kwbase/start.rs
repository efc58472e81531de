//! Starts a node, directly or through its owner.

use std::sync::PoisonError;
use std::time::Duration;

use super::adapter::{Kwbase, READ_TIMEOUT};
use crate::hosts::command::{KwbaseHost, output};
use crate::hosts::owner::{self};
use crate::ports::{
    Command, CommandEnd, Detached, HostTransport, PortError, PortErrorKind, Spawned, StartNode, StartOutcome,
};
use crate::topology::version::Version;

/// The time to wait for an early failure of a start in the foreground, which otherwise never returns.
const EARLY_FAILURE_WAIT: Duration = Duration::from_secs(5);
/// A start prints some hundred bytes; its output file holds only the last start.
const OUTPUT_MAX: usize = 1 << 20;
/// Lines of a failed start that are shown.
const OUTPUT_LINES: usize = 12;

impl<H: HostTransport + ?Sized> Kwbase<H> {
    pub(super) async fn start_node(&self, node: &StartNode) -> Result<StartOutcome, PortError> {
        let host = self.require_host(&node.host)?;
        // `host.start` only builds the command line. Here it rejects an invalid request before anything runs.
        host.start(&node.mode, &node.join, None)?;
        if host.owner.is_service() {
            return self.start_through_owner(host, node).await;
        }

        let version = Version::parse(&self.read_version(host).await?).ok();
        let line = host.start(&node.mode, &node.join, version)?;
        let output_file = host.start_output();
        self.empty_output_file(host, &output_file).await?;

        // Some hosts kill a user's processes at logout. There, `systemd-run --scope` keeps the node alive.
        let logout = self.logouts.lock().unwrap_or_else(PoisonError::into_inner).get(&host.name).copied();
        let prefix = logout.unwrap_or_default().prefix();
        let mut command = line.command(node.deadline);
        command.argv.splice(..0, prefix.iter().map(|word| (*word).to_owned()));

        // Without `--background` the command does not return, so wait only for an early failure.
        let wait = if host.background { node.deadline } else { node.deadline.min(EARLY_FAILURE_WAIT) };
        let detached = Detached { command, output_file, wait };
        tracing::debug!(host = %host.name, command = line.name(), "start");
        match self.transport.spawn(&host.name, &detached).await? {
            Spawned::Running(pid) => Ok(StartOutcome::StillStarting(pid)),
            Spawned::Ended(end) if end.success() => Ok(StartOutcome::Started),
            Spawned::Ended(end) => {
                Ok(StartOutcome::Failed(self.explain_failed_start(host, &detached.output_file, end).await))
            }
        }
    }

    /// Creates or empties the file, so that the output of an earlier start is not mistaken for this one's.
    async fn empty_output_file(&self, host: &KwbaseHost, file: &str) -> Result<(), PortError> {
        let Err(error) = self.transport.put(&host.name, file, b"", 0o600).await else { return Ok(()) };

        // The default file is beside the store, whose parents kwbase would create too.
        if error.kind() == PortErrorKind::NotFound
            && host.output_file.is_none()
            && let Some((parent, _)) = file.rsplit_once('/')
        {
            self.create_output_directory(host, parent).await?;
            return self.transport.put(&host.name, file, b"", 0o600).await;
        }
        Err(error)
    }

    async fn create_output_directory(&self, host: &KwbaseHost, dir: &str) -> Result<(), PortError> {
        let mkdir = Command::new(["mkdir", "-p", "--", dir]).deadline(READ_TIMEOUT);
        let result = self.transport.run(&host.name, &mkdir).await?;
        if result.end.success() {
            return Ok(());
        }

        let why = output::clean(&result.stderr);
        let text = format!("{dir} cannot be made on host {}: {}; nothing was started", host.name, why.trim());
        Err(PortError::new(PortErrorKind::Denied, text))
    }

    /// Starts the unit or container, after checking that its command would make the configured node join.
    async fn start_through_owner(
        &self,
        host: &KwbaseHost,
        node: &StartNode,
    ) -> Result<StartOutcome, PortError> {
        let owner = &host.owner;
        let process = self.owner_process(host).await?;
        let found = self.probe(host, None).await?;
        owner::check_start_line(host, &node.mode, found.command.start_line().as_ref(), &found.setup)?;
        // A unit or container that does not run has the pid 0.
        if process.pid.is_some_and(|pid| pid != 0) {
            let message =
                format!("{owner} on {} runs already, and may be a member; use another host", host.name);
            return Err(PortError::new(PortErrorKind::Config, message));
        }

        // The script watches the node for a moment, to report a start that fails at once.
        let watch_seconds = node.deadline.min(EARLY_FAILURE_WAIT).as_secs();
        let argv = owner::start_argv(host, watch_seconds);
        let output = self.run_script(host, argv, node.deadline.saturating_add(EARLY_FAILURE_WAIT)).await?;
        match owner::read_process(&host.name, owner, &output.stdout) {
            Ok(_) => Ok(StartOutcome::Started),
            Err(e) if e.kind() == PortErrorKind::CommandFailed => Ok(StartOutcome::Failed(e.to_string())),
            Err(e) => Err(e),
        }
    }

    async fn read_version(&self, host: &KwbaseHost) -> Result<String, PortError> {
        let output = self.run(host, &host.version(), READ_TIMEOUT).await?;
        Ok(output::version(&output.stdout)?.build)
    }

    /// Returns the message for a failed `kwbase start`: advice if the error is a known one, and the last
    /// lines of its output, which is in `file` on the host. `end` is how the command ended.
    async fn explain_failed_start(&self, host: &KwbaseHost, file: &str, end: CommandEnd) -> String {
        let text = match self.transport.get(&host.name, file, OUTPUT_MAX).await {
            Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
            Err(e) => return format!("{end}; its output in {file} could not be read: {}", e.chain()),
        };

        let last = output::last_lines(&text, OUTPUT_LINES);
        match output::start_failure(&text).map(|failure| failure.advice()) {
            Some(advice) => format!("{advice}\nthe end of {file}:\n{last}"),
            None if last.is_empty() => format!("{end}, and it printed nothing; see the logs in the store"),
            None => format!("{end}; the end of {file}:\n{last}"),
        }
    }
}

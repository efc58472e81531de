//! Starts a node, directly or through its owner.

use std::sync::PoisonError;
use std::time::Duration;

use super::adapter::{Kwbase, LOOK};
use crate::hosts::command::{KwbaseHost, output};
use crate::hosts::owner::{self, StartLine};
use crate::ports::{
    Command, CommandEnd, Detached, HostTransport, PortError, PortErrorKind, Spawned, StartNode, StartOutcome,
};
use crate::version::Version;

/// The time to wait for an early failure of a start in the foreground, which otherwise never returns.
const FOREGROUND: Duration = Duration::from_secs(5);
/// A start prints some hundred bytes; its output file holds only the last start.
const OUTPUT_MAX: usize = 1 << 20;
/// Lines of a failed start that are shown.
const OUTPUT_LINES: usize = 12;

impl<H: HostTransport + ?Sized> Kwbase<H> {
    pub(super) async fn start_node(&self, node: &StartNode) -> Result<StartOutcome, PortError> {
        let host = self.known(&node.host)?;
        // Validate the request before anything runs.
        host.start(&node.mode, &node.join, None)?;
        if host.owner.is_service() {
            return self.start_owned(host, node).await;
        }
        let version = Version::parse(&self.build(host).await?).ok();
        let line = host.start(&node.mode, &node.join, version)?;
        let output_file = host.start_output();
        // Empty the file, so that the output of an earlier start is not mistaken for this one's.
        let fresh = || self.transport.put(&host.name, &output_file, b"", 0o600);
        match (fresh().await, output_file.rsplit_once('/')) {
            // The default file is beside the store, whose parents kwbase would create too.
            (Err(e), Some((parent, _)))
                if e.kind() == PortErrorKind::NotFound && host.output_file.is_none() =>
            {
                let make = Command::new(["mkdir", "-p", "--", parent]).deadline(LOOK);
                let made = self.transport.run(&host.name, &make).await?;
                if !made.end.success() {
                    let why = output::clean(&made.stderr);
                    let text = format!(
                        "{parent} cannot be made on host {}: {}; nothing was started",
                        host.name,
                        why.trim()
                    );
                    return Err(PortError::new(PortErrorKind::Denied, text));
                }
                fresh().await?;
            }
            (put, _) => put?,
        }
        let wait = if host.background { node.deadline } else { node.deadline.min(FOREGROUND) };
        let logout = self.logouts.lock().unwrap_or_else(PoisonError::into_inner).get(&host.name).copied();
        let mut command = line.command(node.deadline);
        command.argv.splice(..0, logout.unwrap_or_default().prefix().iter().map(|word| (*word).to_owned()));
        let detached = Detached { command, output_file, wait };
        tracing::debug!(host = %host.name, command = line.name(), "start");
        match self.transport.spawn(&host.name, &detached).await? {
            Spawned::Running(pid) => Ok(StartOutcome::StillStarting(pid)),
            Spawned::Ended(end) if end.success() => Ok(StartOutcome::Started),
            Spawned::Ended(end) => {
                Ok(StartOutcome::Failed(self.failed_start(host, &detached.output_file, end).await))
            }
        }
    }

    /// Starts the unit or container, after checking that its command would make the configured node join.
    async fn start_owned(&self, host: &KwbaseHost, node: &StartNode) -> Result<StartOutcome, PortError> {
        let owner = &host.owner;
        let look = (owner::start(host, false, 0), host.env.clone());
        let found = owner::read_start(&host.name, owner, &self.script(host, look, LOOK).await?.stdout)?;
        let command = self.probe(host, None).await?.command;
        owner::fits(host, &node.mode, StartLine::of(&command.words).as_ref())?;
        if found.pid.is_some_and(|pid| pid != 0) {
            let message =
                format!("{owner} on {} runs already, and may be a member; use another host", host.name);
            return Err(PortError::new(PortErrorKind::Config, message));
        }
        let settle = node.deadline.min(FOREGROUND).as_secs();
        let act = (owner::start(host, true, settle), host.env.clone());
        let output = self.script(host, act, node.deadline.saturating_add(FOREGROUND)).await?;
        match owner::read_start(&host.name, owner, &output.stdout) {
            Ok(_) => Ok(StartOutcome::Started),
            Err(e) if e.kind() == PortErrorKind::CommandFailed => Ok(StartOutcome::Failed(e.to_string())),
            Err(e) => Err(e),
        }
    }

    async fn build(&self, host: &KwbaseHost) -> Result<String, PortError> {
        let output = self.run(host, &host.version(), LOOK).await?;
        Ok(output::version(&output.stdout)?.build)
    }

    async fn failed_start(&self, host: &KwbaseHost, file: &str, end: CommandEnd) -> String {
        let text = match self.transport.get(&host.name, file, OUTPUT_MAX).await {
            Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
            Err(e) => return format!("{end}; its output in {file} could not be read: {}", e.chain()),
        };
        let last = output::last_lines(&text, OUTPUT_LINES);
        let advice = output::start_failure(&text).map(|f| f.advice());
        match (advice, last.is_empty()) {
            (Some(advice), _) => format!("{advice}\nthe end of {file}:\n{last}"),
            (None, false) => format!("{end}; the end of {file}:\n{last}"),
            (None, true) => format!("{end}, and it printed nothing; see the logs in the store"),
        }
    }
}

//! Runs the scripts of an installation on a host.

use std::time::Duration;

use crate::host_facts::{Owner, UNIT};
use crate::hosts::command::{IMAGE, KwbaseHost, output};
use crate::hosts::probe::sh;
use crate::hosts::reply::Reply;
use crate::ports::{Command, HostTransport, PortError, PortErrorKind};

const COMMON: &str = include_str!("common.sh");
pub(super) const MODEL: &[&str] = &[IMAGE, COMMON, include_str!("model.sh")];
const TARGET: &[&str] = &[IMAGE, COMMON, include_str!("target.sh")];

/// The node's user and group.
pub(super) type Account<'a> = [&'a str; 2];

/// One of the two hosts of an installation.
pub(crate) struct Remote<'a, H: ?Sized> {
    pub(crate) transport: &'a H,
    pub(crate) host: &'a KwbaseHost,
    /// Time limit of each command.
    pub(crate) deadline: Duration,
}

pub(super) fn lines(lines: impl IntoIterator<Item = String>) -> String {
    lines.into_iter().map(|line| line + "\n").collect()
}

impl<H: HostTransport + ?Sized> Remote<'_, H> {
    pub(super) fn unit(&self) -> &str {
        match &self.host.owner {
            Owner::Systemd { unit } => unit,
            _ => UNIT,
        }
    }

    pub(super) async fn run_model_script(&self, words: &[&str]) -> Result<String, PortError> {
        self.run_script(Command::new(
            sh(MODEL).into_iter().chain(words.iter().map(|word| (*word).to_owned())),
        ))
        .await
    }

    /// Returns a digest that identifies an image of the model. Unlike the image's id, it is the same in every
    /// engine.
    pub(super) async fn fingerprint(&self, image: &str) -> Result<String, PortError> {
        let reply = self.run_model_script(&["fingerprint", image]).await?;
        let fingerprint =
            Reply::read(&reply).first('I').filter(|text| text.bytes().all(|byte| byte.is_ascii_hexdigit()));
        fingerprint.map(str::to_owned).ok_or_else(|| self.changed_error("the image"))
    }

    /// Runs `target.sh`, the script that inspects and changes a new host, and returns its output. `words` are
    /// a subcommand, such as `look`, and its arguments. `input` is the standard input.
    pub(super) async fn run_target_script(
        &self,
        [user, group]: Account<'_>,
        words: &[&str],
        input: String,
    ) -> Result<String, PortError> {
        // The order is `SUBCOMMAND UNIT USER GROUP ARGUMENTS…`.
        let fixed = [self.unit(), user, group];
        let words = words.iter().take(1).chain(&fixed).chain(words.iter().skip(1));

        let mut command = Command::new(sh(TARGET).into_iter().chain(words.map(|word| (*word).to_owned())));
        command.stdin = Some(input.into_bytes());
        command.env = self.host.env.clone();
        self.run_script(command).await
    }

    async fn run_script(&self, command: Command) -> Result<String, PortError> {
        let stdout = self.run(Command { output_cap: 8 << 20, ..command }).await?;
        if !Reply::read(&stdout).is_complete() {
            let text = format!("the reply of host {} is incomplete", self.host.name);
            return Err(PortError::new(PortErrorKind::Malformed, text));
        }
        Ok(stdout)
    }

    /// Runs `command` on the host, and returns its standard output. An error quotes only the standard error,
    /// because the output may hold an environment file with secrets.
    pub(super) async fn run(&self, command: Command) -> Result<String, PortError> {
        let output = self.transport.run(&self.host.name, &command.deadline(self.deadline)).await?;
        if output.end.success() && output.truncated && !Reply::read(&output.stdout).is_complete() {
            let text = format!("the reply of host {} has not arrived whole", self.host.name);
            return Err(PortError::new(PortErrorKind::ConnectionLost, text));
        }
        if output.end.success() {
            return Ok(output.stdout);
        }

        let why = output::last_lines(&output.stderr, 3).replace('\n', "; ");
        let why = if why.is_empty() { output.end.to_string() } else { why };
        Err(PortError::new(PortErrorKind::CommandFailed, format!("host {}: {why}", self.host.name)))
    }

    pub(super) fn changed_error(&self, what: &str) -> PortError {
        let text = format!(
            "{what} on host {} has changed since the plan was made; undo the operation, and plan again",
            self.host.name
        );
        PortError::new(PortErrorKind::CommandFailed, text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::shellcheck;

    #[test]
    #[ignore = "needs shellcheck"]
    fn scripts_pass_shellcheck() {
        shellcheck::lint_command(&sh(MODEL));
        shellcheck::lint_command(&sh(TARGET));
    }
}

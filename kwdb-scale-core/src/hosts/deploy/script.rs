//! Our scripts around `deploy.sh`, and how they are run.

use std::time::Duration;

use super::host::DeployHost;
use super::output::ScriptCommand;
use crate::host_facts::InstallMethod;
use crate::hosts::kwbase::{KwbaseHost, search};
use crate::ports::{Command, Detached, HostTransport, PortError, Spawned};

const COMMON: &str = include_str!("common.sh");
pub(super) const JOIN_SCRIPT: &str = include_str!("join.sh");
pub(super) const DECOMMISSION_SCRIPT: &str = include_str!("decommission.sh");
pub(super) const TIDY_SCRIPT: &str = include_str!("tidy.sh");
pub(super) const SHOW_SCRIPT: &str = include_str!("show.sh");
pub(super) const LEFTOVERS_SCRIPT: &str = include_str!("leftovers.sh");

/// Time limit of a read-only command.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// The script prints some hundred bytes.
pub(super) const OUTPUT_MAX: usize = 1 << 20;

/// Starts one of our scripts detached, with its output in `file`.
pub(super) async fn spawn_detached(
    transport: &(impl HostTransport + ?Sized),
    host: &KwbaseHost,
    argv: Vec<String>,
    file: &str,
    wait: Duration,
) -> Result<Spawned, PortError> {
    // Empty the file, so that the output of an earlier run is not mistaken for this one's.
    transport.put(&host.name, file, b"", 0o600).await?;

    let mut command = Command::new(argv);
    command.env.clone_from(&host.env);
    let detached = Detached { command, output_file: file.to_owned(), wait };
    transport.spawn(&host.name, &detached).await
}

/// Returns the output of one of our scripts, and removes its file.
pub(super) async fn take_output(
    transport: &(impl HostTransport + ?Sized),
    host: &KwbaseHost,
    file: &str,
) -> Result<String, PortError> {
    let text = transport.get(&host.name, file, OUTPUT_MAX).await?;

    let rm = Command::new(["rm", "-f", file]).deadline(READ_TIMEOUT);
    if let Err(e) = transport.run(&host.name, &rm).await {
        tracing::info!(host = %host.name, file, error = %e.chain(), "an output file was left");
    }
    Ok(String::from_utf8_lossy(&text).into_owned())
}

pub(super) fn output_file(deploy: &DeployHost, command: ScriptCommand) -> String {
    format!("{}/kwdb-scale.{}.out", deploy.install_dir.trim_end_matches('/'), command.word())
}

/// Returns the words that find a running `deploy.sh` by its path and subcommand, or our script around it by
/// its output file.
pub(super) fn script_search_words(deploy: &DeployHost, command: ScriptCommand) -> search::WordGroups {
    let dir = deploy.install_dir.trim_end_matches('/');
    let file = output_file(deploy, command);
    let program = [format!("{dir}/deploy.sh"), format!("{}/deploy.sh", deploy.install_dir), file.clone()];
    vec![program.to_vec(), vec![command.word().to_owned(), file]]
}

/// Returns the command that runs the script `text` after the shared functions, with `kwdb-scale` as its `$0`.
pub(super) fn script_argv(text: &str, arguments: impl IntoIterator<Item = String>) -> Vec<String> {
    let fixed = ["sh".to_owned(), "-c".to_owned(), format!("{COMMON}{text}"), "kwdb-scale".to_owned()];
    fixed.into_iter().chain(arguments).collect()
}

/// Returns the argument that requests a terminal. For containers the script runs `docker exec -it`, which
/// needs one.
pub(super) fn terminal_argument(method: InstallMethod) -> String {
    word_or_empty(method == InstallMethod::Container, "terminal")
}

/// Returns a switch for one of our scripts, whose arguments are positional.
pub(super) fn word_or_empty(is_on: bool, word: &str) -> String {
    if is_on { word.to_owned() } else { String::new() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::shellcheck;

    #[test]
    #[ignore = "needs shellcheck"]
    fn scripts_pass_shellcheck() {
        for script in [JOIN_SCRIPT, DECOMMISSION_SCRIPT, TIDY_SCRIPT, SHOW_SCRIPT, LEFTOVERS_SCRIPT] {
            shellcheck::lint_command(&script_argv(script, []));
        }
    }
}

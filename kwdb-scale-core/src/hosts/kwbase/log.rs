//! Reads the end of a node's log.

use super::adapter::{Kwbase, READ_TIMEOUT};
use crate::hosts::command::{KwbaseHost, output};
use crate::hosts::owner;
use crate::ports::{HostTransport, PortError};
use crate::secret::redact_urls;

const SCRIPT: &str = include_str!("log.sh");
/// Number of last lines, and of last warnings and errors, that are shown.
const EXCERPT_LINES: usize = 3;
const MAX_LINE_LENGTH: usize = 400;

impl<H: HostTransport + ?Sized> Kwbase<H> {
    /// Returns an excerpt of KWDB's log file. If the node ended before it wrote one, returns an excerpt of
    /// what it printed instead.
    pub(super) async fn read_log(&self, host: &KwbaseHost) -> Result<Vec<String>, PortError> {
        let line = host.script("log", tail_argv(format!("{}/kwbase.log", log_directory(host))));
        // This fails if the command runs in the node's container, and that has exited.
        if let Ok(log) = self.run(host, &line, READ_TIMEOUT).await
            && !log.stdout.trim().is_empty()
        {
            return Ok(excerpt(&log.stdout));
        }

        let argv = if host.owner.is_service() {
            owner::action_argv(host, "log")
        } else {
            tail_argv(host.start_output()).into()
        };
        let output = self.run_script(host, argv, READ_TIMEOUT).await?;
        Ok(excerpt(&output.stdout))
    }
}

/// Returns the directory of KWDB's logs, which is `--log-dir` or else in the first store.
pub(super) fn log_directory(host: &KwbaseHost) -> String {
    if let Some(directory) = host.extra_flags.iter().find_map(|flag| flag.strip_prefix("--log-dir=")) {
        return directory.to_owned();
    }

    let store = host.stores.first().map_or("", |store| &store.path);
    format!("{store}/logs")
}

fn tail_argv(file: String) -> [String; 5] {
    ["sh".to_owned(), "-c".to_owned(), SCRIPT.to_owned(), "sh".to_owned(), file]
}

/// Picks the lines of a node's log that may explain a failure: the last few lines, and the last few warnings
/// and errors. The end alone is not enough, because KWDB logs statistics every few seconds.
fn excerpt(log: &str) -> Vec<String> {
    let text = redact_urls(&output::last_lines(log, usize::MAX));
    // Drop the `[config]` lines: they show the command line and the environment, which may contain secrets.
    let lines: Vec<&str> = text.lines().filter(|line| !line.contains("[config]")).collect();

    let mut warnings_left = EXCERPT_LINES;
    let mut picked: Vec<String> = Vec::new();
    for (from_end, line) in lines.iter().rev().enumerate() {
        let is_error = line.starts_with("Error: ") || line.starts_with("ERROR: ");
        // A line of KWDB's log begins with its severity, and `I` is mere information.
        let is_warning = is_error || (output::is_log_line(line) && !line.starts_with('I'));
        let is_recent_warning = is_warning && warnings_left > 0;
        if is_recent_warning {
            warnings_left -= 1;
        }
        if from_end < EXCERPT_LINES || is_recent_warning {
            picked.push(line.chars().take(MAX_LINE_LENGTH).collect());
        }
    }
    picked.reverse();
    picked
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::shellcheck;

    #[test]
    fn an_excerpt_has_the_last_warning_and_the_last_three_lines_that_are_safe_to_show() {
        let warning = "W261226 08:00:01.000000 7 gossip/client.go:122  [n?] x509: certificate signed by unknown authority";
        let stats = "I261226 08:00:10.000000 9 server/status/runtime.go:498  [n?] runtime stats: 121 MiB RSS";
        let secret = "I261226 08:00:00.000000 1 util/log/clog.go:1200  [config] arguments: [kwbase start --key=secret]";
        let log = [warning, stats, stats, stats, stats, secret].join("\n");

        assert_eq!(excerpt(&log), [warning, stats, stats, stats]);
    }

    #[test]
    #[ignore = "needs shellcheck"]
    fn scripts_pass_shellcheck() {
        shellcheck::lint_script(SCRIPT);
    }

    #[test]
    fn excerpt_keeps_the_error_of_a_unit_that_restarts() {
        // The last three lines are always kept. The error comes before them.
        let log = "Error: unknown flag: --cach
Failed running
Main process exited
vm.max_map_count = 1
";
        assert_eq!(excerpt(log)[0], "Error: unknown flag: --cach");
    }
}

//! Reads the end of a node's log.

use super::adapter::{Kwbase, LOOK};
use crate::hosts::command::{KwbaseHost, output};
use crate::hosts::owner;
use crate::ports::{HostTransport, PortError};

const SCRIPT: &str = include_str!("log.sh");
/// Number of last lines, and of last warnings and errors, that are shown.
const LINES: usize = 3;
const LINE_LENGTH: usize = 400;

impl<H: HostTransport + ?Sized> Kwbase<H> {
    /// Reads KWDB's own log. A node that ended before it opened that has only its output.
    pub(super) async fn read_log(&self, host: &KwbaseHost) -> Result<Vec<String>, PortError> {
        let tail =
            |file: String| ["sh".to_owned(), "-c".to_owned(), SCRIPT.to_owned(), "sh".to_owned(), file];
        let in_store = || format!("{}/logs", host.stores.first().map_or("", |store| &store.path));
        let directory = host.extra_flags.iter().find_map(|flag| flag.strip_prefix("--log-dir="));
        let file = format!("{}/kwbase.log", directory.map_or_else(in_store, str::to_owned));
        // This fails if the command runs in the node's container, and that has exited.
        if let Ok(log) = self.run(host, &host.script("log", tail(file)), LOOK).await
            && !log.stdout.trim().is_empty()
        {
            return Ok(excerpt(&log.stdout));
        }
        let argv = if host.owner.is_service() {
            owner::action(host, "log")
        } else {
            tail(host.start_output()).into()
        };
        Ok(excerpt(&self.script(host, (argv, host.env.clone()), LOOK).await?.stdout))
    }
}

/// Picks the last lines and the last warnings. KWDB logs statistics every few seconds, which would hide the cause.
fn excerpt(log: &str) -> Vec<String> {
    let text = output::last_lines(log, usize::MAX);
    // These lines repeat the command line and the environment, which may contain secrets.
    let lines: Vec<&str> = text.lines().filter(|line| !line.contains("[config]")).collect();
    let mut warnings = LINES;
    let mut picked: Vec<String> = Vec::new();
    for (index, line) in lines.iter().rev().enumerate() {
        let is_warning = output::is_log_line(line) && !line.starts_with('I');
        if index < LINES || is_warning && warnings > 0 {
            warnings = warnings.saturating_sub(usize::from(is_warning));
            picked.push(line.chars().take(LINE_LENGTH).collect());
        }
    }
    picked.reverse();
    picked
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statistics_do_not_hide_the_last_warning() {
        let cause = "W261226 08:00:01.000000 7 gossip/client.go:122  [n?] x509: certificate signed by unknown authority";
        let stats = "I261226 08:00:10.000000 9 server/status/runtime.go:498  [n?] runtime stats: 121 MiB RSS";
        let config = "I261226 08:00:00.000000 1 util/log/clog.go:1200  [config] arguments: [kwbase start --key=secret]";
        let log = [cause, stats, stats, stats, stats, config].join("\n");
        assert_eq!(excerpt(&log), [cause, stats, stats, stats]);
    }
}

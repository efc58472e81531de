//! Finds in a node's logs whether a process of it was asked to shut down.
//!
//! KWDB logs such a signal, and syncs its log, before it begins to drain (`cli/start.go`). So the line does not depend
//! on the sender, and it outlasts a second signal or SIGKILL.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

use super::adapter::{Kwbase, READ_TIMEOUT};
use super::log::log_directory;
use crate::host_facts::Owner;
use crate::hosts::command::KwbaseHost;
use crate::ports::{HostTransport, PortError};

const SCRIPT: &str = include_str!("signals.sh");

impl<H: HostTransport + ?Sized> Kwbase<H> {
    pub(super) async fn has_logged_signal(
        &self,
        host: &KwbaseHost,
        started_at: Timestamp,
    ) -> Result<bool, PortError> {
        let mut argv = script_argv(log_directory(host));
        let mut output = self.run(host, &host.script("signals", argv.clone()), READ_TIMEOUT).await;

        // No command can enter a container that has stopped, but its engine still reads its files.
        if let Owner::Container { engine, name } = &host.owner
            && !host.exec_prefix.is_empty()
            && output.is_err()
        {
            argv.extend([engine.clone(), name.clone()]);
            output = self.run_script(host, argv, READ_TIMEOUT).await;
        }
        Ok(has_signal_after(&output?.stdout, started_at))
    }
}

fn script_argv(directory: String) -> Vec<String> {
    vec!["sh".to_owned(), "-c".to_owned(), SCRIPT.to_owned(), "sh".to_owned(), directory]
}

/// A process logs its start before the time that the cluster reports for it. So if the next line records a start,
/// the process has ended without a signal, and later signals are those of its successors.
fn has_signal_after(lines: &str, started_at: Timestamp) -> bool {
    let timed = lines.lines().filter_map(|line| Some((time_of(line)?, line)));
    let next = timed.filter(|(at, _)| *at > started_at).min();
    next.is_some_and(|(_, line)| line.contains("received signal"))
}

/// Parses the start of a line, such as `I270105 10:11:12.123456`, which is in UTC.
fn time_of(line: &str) -> Option<Timestamp> {
    let time = DateTime::strptime("%y%m%d %H:%M:%S%.f", line.get(1..23)?).ok()?;
    TimeZone::UTC.to_timestamp(time).ok()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::testing::shellcheck;

    /// Three processes: the first and the last get a signal, and the second crashes.
    const LOGS: [&str; 3] = [
        "I270105 10:00:00.000100 1 cli/start.go:635  starting kwbase node\n\
         I270105 10:05:00.000000 1 cli/start.go:864  received signal 'terminated'\n",
        "I270105 10:10:00.000100 1 cli/start.go:635  starting kwbase node\n\
         I270105 10:11:00.000000 9 security/certificate_manager.go:250  received signal \"hangup\"\n\
         E270105 10:12:00.000000 9 sql/conn.go:1  no table cli/start.go:864  received signal 'terminated'\n",
        "I270105 10:20:00.000100 1 cli/start.go:635  starting kwbase node\n\
         I270105 10:25:00.000000 1 cli/start.go:864  received signal 'interrupt'\n",
    ];

    #[test]
    fn signal_counts_only_for_the_process_that_has_received_it() {
        let directory = tempfile::tempdir().unwrap();
        for (number, log) in LOGS.iter().enumerate() {
            std::fs::write(directory.path().join(format!("kwbase.host.root.{number}.log")), log).unwrap();
        }
        std::fs::write(directory.path().join("kwbase.log"), "").unwrap();

        let argv = script_argv(directory.path().display().to_string());
        let lines = String::from_utf8(Command::new("sh").args(&argv[1..]).output().unwrap().stdout).unwrap();

        for (minute, was_asked) in [("00", true), ("10", false), ("20", true), ("30", false)] {
            let started_at = format!("2027-01-05T10:{minute}:01Z").parse().unwrap();
            assert_eq!(has_signal_after(&lines, started_at), was_asked, "{minute}: {lines}");
        }
    }

    #[test]
    #[ignore = "needs shellcheck"]
    fn scripts_pass_shellcheck() {
        shellcheck::lint_script(SCRIPT);
    }
}

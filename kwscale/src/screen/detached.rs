//! The result of `--detach`: where the operation runs, and how to follow it.

use std::path::Path;

use kwdb_scale::Snapshot;
use serde_json::json;

use super::suggested_commands::command_in;
use crate::cli::Global;
use crate::failure::{Exit, Failure};
use crate::open::directory_of;
use crate::terminal::Ui;

pub(crate) fn report_started(
    ui: &Ui,
    global: &Global,
    journal: Option<&Path>,
    running: &Snapshot,
    log: &Path,
) -> Result<Exit, Failure> {
    let watch = command_in(global, journal.and_then(directory_of), "watch");
    if ui.json() {
        ui.print_json(&json!({
            "schema": "kwscale.detached/v1",
            "operation": running,
            "log": log.display().to_string(),
            "next": [watch],
        }))?;
    } else {
        ui.show(started_text(running, &watch, log));
    }
    Ok(Exit::Done)
}

fn started_text(running: &Snapshot, watch: &str, log: &Path) -> String {
    let goal = &running.goal;
    let pid = running.pid;
    let log = log.display();
    format!(
        "{goal} has started, and continues in the background\n  follow it with {watch}\n  it runs as \
         process {pid}, and logs to {log}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::screen::tests::{NO_JOURNAL_OPTION, assert_screen, global, running_scale_in};

    #[test]
    fn detach_message_matches_snapshots() {
        let watch = command_in(&global(), NO_JOURNAL_OPTION, "watch");
        let log = Path::new("kwscale-journal/operation.log");
        assert_screen("detached", |_| started_text(&running_scale_in(), &watch, log));
    }
}

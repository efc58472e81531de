//! `status --rows`: compares the rows of all time-series replicas.

use std::ops::Bound;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use kwdb_scale::{Cluster, RowStatus};

use crate::failure::{Exit, Failure};
use crate::screen::Names;
use crate::terminal::Ui;

pub(super) const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) type Window = (Bound<Timestamp>, Bound<Timestamp>);

pub(crate) fn window(from: Option<Timestamp>, to: Option<Timestamp>) -> Result<Window, Failure> {
    if let Some((from, to)) = from.zip(to)
        && from >= to
    {
        return Err(Failure::usage(format!(
            "no row lies between --from {from} and --to {to}; give a later --to"
        )));
    }
    Ok((from.map_or(Bound::Unbounded, Bound::Included), to.map_or(Bound::Unbounded, Bound::Excluded)))
}

pub(super) async fn compare(ui: &Ui, cluster: &Cluster, window: Window) -> Result<RowStatus, Failure> {
    say_window(ui, window);
    Ok(cluster.compare_rows_with_window(window, report_progress(ui)).await?)
}

pub(super) fn say_window(ui: &Ui, window: Window) {
    if window != (Bound::Unbounded, Bound::Unbounded) {
        ui.say(format_args!(
            "window: from {} until {}; a time without a zone is read in this machine's, which may not be the cluster's",
            describe_bound(window.0, "the first row"),
            describe_bound(window.1, "the last row")
        ));
    }
}

fn describe_bound(bound: Bound<Timestamp>, if_open: &str) -> String {
    match bound {
        Bound::Included(at) | Bound::Excluded(at) => at.strftime("%Y-%m-%d %H:%M:%S%.f UTC").to_string(),
        Bound::Unbounded => if_open.to_owned(),
    }
}

pub(super) fn report_progress(ui: &Ui) -> impl FnMut(usize, usize) + Send {
    let mut said_at = Instant::now();
    move |counted, all| {
        if counted == all || said_at.elapsed() >= PROGRESS_INTERVAL {
            ui.say(format_args!("counting rows: {counted} of {all} ranges"));
            said_at = Instant::now();
        }
    }
}

pub(super) fn print(ui: &Ui, rows: &RowStatus, names: &Names) {
    ui.show(names.add_host_names(&rows.comparison.to_string()));
    for finding in rows.finding.iter().chain(&rows.warnings) {
        ui.show(names.add_host_names(&finding.to_string()));
    }
    // A statement must not be wrapped, and a table can be called `node 2`.
    if ui.verbose {
        for statement in &rows.recounts {
            ui.print(format_args!("-- recount: {statement}"));
        }
    }
}

/// Returns the exit code for a comparison of row counts. `Refused` means that no short replica was found, but
/// that the replicas are not proven equal either.
pub(super) fn exit_of(rows: &RowStatus) -> Exit {
    if !rows.comparison.short.is_empty() {
        Exit::NeedsPerson
    } else if rows.comparison.are_all_equal() {
        Exit::Done
    } else {
        Exit::Refused
    }
}

//! Renders operations: the table of `kwscale history`, and the result and the steps of one.

use kwdb_scale::{
    Asked, End, History, Intervention, Past, PastStep, Snapshot, State, StopReason, Warning, WarningKind,
    in_words,
};

use super::outcome::stop_causes;
use crate::terminal::text::{Size, cut, width};
use crate::terminal::{column_width, table};
use crate::when::{clock, date_and_time};

/// Formats a table with a row for each operation. On a terminal, the goals are truncated to fit.
pub(crate) fn operations_table(history: &History, page: Option<Size>) -> String {
    const HEADER: [&str; 6] = ["", "began", "took", "by", "operation", "result"];
    const GOAL: usize = 4;
    const SHORTEST_GOAL: usize = 16;

    let count = history.operations().count();
    let mut rows = Vec::new();
    for (index, past) in history.operations().enumerate() {
        rows.push(vec![
            // The newest operation comes first, but the oldest has number 1.
            (count - index).to_string(),
            clock(past.began()),
            in_words(past.duration()),
            past.by().unwrap_or("?").to_owned(),
            past.goal(),
            state_label(past).to_owned(),
        ]);
    }

    if let Some(page) = page {
        let table_width = table(&HEADER, &rows).lines().map(width).max().unwrap_or(0);
        let excess = table_width.saturating_sub(page.columns);
        let goal_width = column_width(&rows, GOAL).saturating_sub(excess).max(SHORTEST_GOAL);
        for goal in rows.iter_mut().filter_map(|row| row.get_mut(GOAL)) {
            *goal = cut(goal, goal_width);
        }
    }
    table(&HEADER, &rows)
}

/// Describes how an operation ended or stopped, when, and who ran it.
pub(crate) fn describe_result(past: &Past) -> String {
    let ledger = past.ledger();
    let at = clock(past.ended().unwrap_or(past.last_seen()));
    let by = describe_users(past).map(|people| format!("; {people}")).unwrap_or_default();
    let mut text = format!("{}: {} {at}", past.goal(), state_label(past));
    let is_unfinished = !past.state().has_ended();
    if is_unfinished {
        text.push_str(&format!(" with {} of {} steps done{by}", ledger.cursor, ledger.plan.steps.len()));
    } else {
        text.push_str(&format!(" after {}{by}", in_words(past.duration())));
    }

    if let Some(End::Stopped(stopped)) = &past.ledger().ended {
        text.push_str(&format!("\n  {}", stopped.message));
        for line in stop_causes(stopped, past.ledger()) {
            text.push_str(&format!("\n    {}", line.replace('\n', "\n    ")));
        }
    }
    if !is_unfinished {
        for line in ledger.failed_hooks() {
            text.push_str(&format!("\n  {line}"));
        }
    }
    if let Some(since) = past.balancing_off_since() {
        text.push_str(&format!(
            "\n  balancing is off since {}, until the operation is resumed or undone",
            clock(since)
        ));
    }

    text
}

pub(crate) fn describe_running(snapshot: &Snapshot) -> String {
    let by = snapshot.by.as_deref().unwrap_or("somebody");
    let running = format!("{snapshot}; {by} since {}", clock(snapshot.since));
    match snapshot.describe_freeze() {
        Some(freeze) => format!("{running}\nwarning: {freeze}"),
        None => running,
    }
}

/// Names the user who began an operation, and the last one who has asked something of it, if they differ.
fn describe_users(past: &Past) -> Option<String> {
    let last = past.interventions().last().and_then(|last| Some((last.asked, last.by.as_deref()?)));
    let other = last.filter(|(_, by)| Some(*by) != past.by());
    let other = other.map(|(asked, by)| format!("{} by {by}", past_tense(asked)));
    match (past.by(), other) {
        (Some(began), Some(other)) => Some(format!("{began}, {other}")),
        (began, other) => other.or(began.map(str::to_owned)),
    }
}

fn past_tense(asked: Asked) -> &'static str {
    match asked {
        Asked::Pause => "paused",
        Asked::Resume => "resumed",
        Asked::Undo => "undo requested",
        _ => "stopped",
    }
}

/// Returns a line for each stored request that no run has taken up yet.
pub(crate) fn pending_requests(past: &Past) -> Vec<String> {
    let describe = |request: Intervention| {
        let what = if request.asked == Asked::Undo { "an undo" } else { "a pause" };
        let by = request.by.unwrap_or_default();
        format!(
            "{} has asked for {what} at {}, which is not carried out yet",
            by.escape_debug(),
            crate::when::clock(request.at)
        )
    };
    past.pending_requests().into_iter().map(describe).collect()
}

fn state_label(past: &Past) -> &'static str {
    match (past.state(), &past.ledger().ended) {
        (State::Running, _) => "running",
        (_, None) => "cut off",
        (State::Done, _) => "done",
        (State::Undone, _) => "undone",
        (State::Refused, _) => "refused",
        (State::Yielded, _) => "yielded",
        (_, Some(End::Stopped(stopped))) if stopped.reason == StopReason::Suspended => "paused",
        _ => "stopped",
    }
}

/// Returns when an operation began, ended and was resumed, a table of its steps, and its warnings that
/// streams or replicas may lack rows. The text begins with a newline.
pub(crate) fn describe_times_and_steps(past: &Past) -> String {
    let mut text = format!("\nbegan {}", date_and_time(past.began()));
    if let Some(ended) = past.ended()
        && past.state() != State::Running
    {
        text.push_str(&format!(", ended {}", date_and_time(ended)));
    }
    text.push_str(&format!(", ran {}\n", in_words(past.duration())));
    if let Some(cause) = past.cause() {
        text.push_str(&format!("cause: {}\n", cause.escape_debug()));
    }
    for Intervention { at, asked, by, .. } in past.interventions() {
        let by = by.as_ref().map(|by| format!(" by {by}")).unwrap_or_default();
        text.push_str(&format!("{} {}{by}\n", past_tense(*asked), date_and_time(*at)));
    }
    text.push('\n');

    if !past.steps().is_empty() {
        text.push_str(&steps_table(past.steps()));
        text.push('\n');
    }

    text.extend(past.ledger().stream_gaps.iter().map(|gap| format!("{gap}\n")));
    text.extend(short_replicas(past).map(|warning| format!("{warning}\n")));
    text
}

/// Returns the warnings of an operation about replicas that lack rows.
pub(crate) fn short_replicas(past: &Past) -> impl Iterator<Item = Warning> {
    past.warnings().into_iter().filter(|warning| warning.kind == WarningKind::ShortReplica)
}

fn steps_table(steps: &[PastStep]) -> String {
    let mut rows = Vec::new();
    for (index, step) in steps.iter().enumerate() {
        let took = in_words(step.took);
        let took = if step.ended.is_some() { took } else { format!("{took}, not done") };
        rows.push(vec![(index + 1).to_string(), date_and_time(step.began), took, step.what.clone()]);
    }
    table(&["", "began", "took", "step"], &rows)
}

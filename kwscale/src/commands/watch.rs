//! `watch`: follows the running operation until it ends. `apply` also uses this module to show events.

use kwdb_scale::End;
use kwdb_scale::parts::Stopped;
use kwdb_scale::{Cluster, Event, Events, Progress, Snapshot};
use serde_json::json;

use crate::cli::{EventsArg, Global, WatchArgs};
use crate::failure::{Exit, Failure};
use crate::open::open_with;
use crate::screen::history::{describe_running, short_replicas};
use crate::screen::operations::Overview;
use crate::screen::outcome;
use crate::screen::progress;
use crate::terminal::Ui;

pub(crate) async fn show(ui: &Ui, mut events: Events, form: Option<EventsArg>) {
    match form {
        None => progress::follow(*ui, events).await,
        Some(EventsArg::Json) => {
            while let Some(event) = events.next().await {
                ui.print(event.to_json());
            }
        }
    }
}

/// Prints the last line of `--events json`.
pub(crate) fn print_exit_event(ui: &Ui, exit: Exit, snapshot: Option<&Snapshot>) {
    ui.print(json!({
        "event": "exit",
        "exit": exit as u8,
        "kind": exit.word(),
        "id": snapshot.map(|s| &s.id),
        "began": snapshot.map(|s| s.began),
        "ended": snapshot.and_then(|s| s.ended),
        "seconds": snapshot.and_then(Snapshot::duration).map(|took| took.as_secs()),
    }));
}

/// Runs `kwscale watch`: follows the running operation, or else shows the last one. Returns its exit code.
pub(crate) async fn watch(ui: &Ui, global: &Global, args: &WatchArgs) -> Result<Exit, Failure> {
    let cluster = open_with(global, args.journal.as_deref()).await?;
    cluster.check_store().await?;
    let followed = follow_to_end(ui, &cluster, args.events).await?;

    let mut overview = Overview::read(global, args.journal.as_deref(), &cluster).await?;
    if args.events.is_none() {
        overview.survey.observe_if_unfinished(&cluster).await;
    }
    overview.survey.warn_of_damage(ui);

    let past = match &followed {
        Some(snapshot) => overview.survey.history.get(&snapshot.id),
        None => overview.last(),
    };
    if followed.is_none() {
        if past.is_none() {
            let dir = &overview.survey.journals;
            return Err(Failure::usage(format!("no operation is running, and none is recorded in {dir}")));
        }
        if args.events.is_none() {
            ui.say("no operation is running; the last one:");
        }
    }

    let seen_end = followed.as_ref().and_then(|snapshot| snapshot.end.as_ref());
    let recorded_end = past.and_then(|past| past.ledger().ended.as_ref());
    let exit = match (seen_end.or(recorded_end), past) {
        (Some(end), Some(past)) => outcome::exit_of(end, past.needs_person()),
        // Only its reason is known without a journal.
        (Some(end @ End::Stopped(Stopped { reason, .. })), None) => {
            outcome::exit_of(end, !reason.is_resumable() && !reason.is_final())
        }
        (Some(end), None) => outcome::exit_of(end, false),
        // The operation's process died before it recorded a result.
        (None, _) => Exit::Stopped,
    };

    match (past, &followed) {
        _ if args.events.is_some() => print_exit_event(ui, exit, followed.as_ref()),
        (Some(past), _) if ui.json() => ui.print_json(&overview.entry(past))?,
        (Some(past), Some(last @ Snapshot { end: Some(end), .. })) => {
            outcome::print_text(ui, past.ledger(), end, &overview.actions(past), last);
        }
        (Some(past), _) => {
            ui.show(overview.text(past));
            for gap in &past.ledger().stream_gaps {
                ui.show(gap);
            }
            for warning in short_replicas(past) {
                ui.show(warning);
            }
        }
        // The operation's journal is in another directory.
        (None, Some(last)) if ui.json() => ui.print_json(last)?,
        (None, Some(last)) => ui.show(last),
        (None, None) => {}
    }
    Ok(exit)
}

/// Shows the running operation until it ends, and returns its snapshot. Returns `None` if none is running.
async fn follow_to_end(
    ui: &Ui,
    cluster: &Cluster,
    form: Option<EventsArg>,
) -> Result<Option<Snapshot>, Failure> {
    // Both streams have all events from the start.
    let for_display = cluster.follow().await?;
    let for_result = cluster.follow().await?;
    let Some((for_display, for_result)) = for_display.zip(for_result) else { return Ok(None) };

    if form.is_none()
        && let Some(snapshot) = cluster.progress().await?
    {
        ui.say(describe_running(&snapshot));
        if ui.terminal {
            ui.say("Ctrl-C ends watch, not the operation");
        }
    }

    let ((), snapshot) = tokio::join!(show(ui, for_display, form), final_snapshot(for_result));
    Ok(snapshot)
}

/// Consumes the events, and returns the initial snapshot with the operation's result added.
async fn final_snapshot(mut events: Events) -> Option<Snapshot> {
    let Some(Event::Snapshot(mut snapshot)) = events.next().await else { return None };
    while let Some(event) = events.next().await {
        if let Event::Progress { at, progress: Progress::Ended { end } } = event {
            snapshot.end = Some(end);
            snapshot.ended = Some(at);
        }
    }
    Some(snapshot)
}

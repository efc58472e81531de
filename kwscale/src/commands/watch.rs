//! `watch`: follows the running operation until it ends. `apply` also uses this module to show events.

use kwdb_scale::{Event, Events, Snapshot};
use kwdb_scale_core::execute::Progress;
use serde_json::json;

use super::history::{Record, running};
use crate::cli::{EventsArg, Global, WatchArgs};
use crate::failure::{Exit, Failure};
use crate::open::open_with;
use crate::outcome::{self, exit_of};
use crate::progress;
use crate::ui::Ui;

/// Shows the events of an operation until it ends.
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
pub(crate) fn last_event(ui: &Ui, exit: Exit, snapshot: Option<&Snapshot>) {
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

pub(crate) async fn watch(ui: &Ui, global: &Global, args: &WatchArgs) -> Result<Exit, Failure> {
    let cluster = open_with(global, args.journal.as_deref()).await?;
    cluster.check_store().await?;
    // Both streams have all events from the start. One is displayed, and the other yields the result.
    let (shown, heard) = (cluster.follow().await?, cluster.follow().await?);
    let mut last = None;
    if let (Some(shown), Some(heard)) = (shown, heard) {
        if args.events.is_none()
            && let Some(snapshot) = cluster.progress().await?
        {
            ui.say(running(&snapshot));
            if ui.terminal {
                ui.say("Ctrl-C ends watch, not the operation");
            }
        }
        last = tokio::join!(show(ui, shown, args.events), final_snapshot(heard)).1;
    }
    let mut record = Record::read(global, args.journal.as_deref(), &cluster).await?;
    if args.events.is_none() {
        record.survey.ask(&cluster).await;
    }
    record.survey.warn_of_damage(ui);
    let past = match &last {
        Some(last) => record.survey.history.get(&last.id),
        None => record.last(),
    };
    if last.is_none() && past.is_some() && args.events.is_none() {
        ui.say("no operation is running; the last one:");
    }
    let end = last.as_ref().and_then(|last| last.end.as_ref());
    let exit = match (end.or(past.and_then(|past| past.ledger().ended.as_ref())), past) {
        (Some(end), _) => exit_of(end),
        // The operation's process died without recording a result.
        (None, Some(_)) => Exit::Stopped,
        (None, None) if last.is_some() => Exit::Stopped,
        (None, None) => {
            let dir = &record.survey.journals;
            return Err(Failure::usage(format!("no operation is running, and none is recorded in {dir}")));
        }
    };
    match (past, &last) {
        _ if args.events.is_some() => last_event(ui, exit, last.as_ref()),
        (Some(past), _) if ui.json() => ui.print_json(&record.entry(past))?,
        (Some(past), Some(last @ Snapshot { end: Some(end), .. })) => {
            outcome::tell(ui, past.ledger(), end, &record.actions(past), last);
        }
        (Some(past), _) => {
            ui.show(record.text(past));
            past.ledger().stream_gaps.iter().for_each(|gap| ui.show(gap));
        }
        // The operation's journal is in another directory.
        (None, Some(last)) if ui.json() => ui.print_json(last)?,
        (None, Some(last)) => ui.show(last),
        (None, None) => {}
    }
    Ok(exit)
}

/// Consumes the events, and returns the initial snapshot with the operation's result added.
async fn final_snapshot(mut events: Events) -> Option<Snapshot> {
    let Some(Event::Snapshot(mut snapshot)) = events.next().await else { return None };
    while let Some(event) = events.next().await {
        if let Event::Progress { at, progress: Progress::Ended { end } } = event {
            (snapshot.end, snapshot.ended) = (Some(end), Some(at));
        }
    }
    Some(snapshot)
}

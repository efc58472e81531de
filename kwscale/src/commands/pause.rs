//! `pause`: stops an operation so that no more data moves.

use std::path::Path;

use kwdb_scale::{End, Event, Events, Operation, Past, Progress, State, StopReason};

use super::running;
use crate::cli::{Global, PauseArgs};
use crate::failure::{Exit, Failure};
use crate::open::{directory_of, open_with, operation_of, prepare_journal_dir};
use crate::screen::operations::Overview;
use crate::screen::unfinished::Survey;
use crate::terminal::Ui;

/// A successful pause exits with 0.
pub(crate) async fn pause(ui: &Ui, global: &Global, args: &PauseArgs) -> Result<Exit, Failure> {
    let journal = args.journal.as_deref().and_then(directory_of);
    let cluster = open_with(global, journal).await?;
    cluster.check_store().await?;
    let mut overview = Overview::read(global, journal, &cluster).await?;
    overview.survey.observe_if_unfinished(&cluster).await;

    let past = find_operation_to_pause(&overview.survey, args.journal.as_deref())?.clone();
    let plan = &past.ledger().plan;
    Operation::may_suspend(plan)?;

    // In some plans, data moves even during a pause. For example, ranges that have dropped replicas copy them
    // back once the marks are cleared.
    if let Some(warning) = plan.regrowth()
        && may_have_marked_nodes(&overview.survey, &past)
    {
        ui.say(format_args!("warning: {warning}"));
        if !args.yes && ui.can_ask && !ui.confirm("Pause anyway?")? {
            return Err(Failure::other("not confirmed: nothing was done"));
        }
    }

    // A running operation is paused by its own process. Any other is taken up here, only to pause it.
    if past.state() == State::Running {
        pause_running(ui, &cluster.operation(past.id()).await?).await?;
    } else {
        prepare_journal_dir(&cluster, global, journal)?;
        let operation = cluster.suspend(&past).await?;
        running::run(ui, global, &operation, args.journal.as_deref(), None, None).await?;
    }

    // Read the journal again, to report how the pause has ended.
    let mut overview = Overview::read(global, journal, &cluster).await?;
    overview.survey.observe_if_unfinished(&cluster).await;
    let past = overview.survey.history.get(past.id()).unwrap_or(&past);
    if ui.json() {
        ui.print_json(&overview.entry(past))?;
    } else {
        ui.show(overview.text(past));
    }

    Ok(match &past.ledger().ended {
        Some(End::Stopped(stopped)) if stopped.reason == StopReason::Suspended => Exit::Done,
        Some(end) => crate::screen::outcome::exit_of_operation(past.ledger(), end),
        None => Exit::Stopped,
    })
}

/// Returns the operation that `--journal` names, or else the running one, or else the newest if it is
/// unfinished.
fn find_operation_to_pause<'a>(survey: &'a Survey<'_>, given: Option<&Path>) -> Result<&'a Past, Failure> {
    let history = &survey.history;
    let found = if let Some(id) = given.and_then(operation_of) {
        history.unfinished().into_iter().find(|past| past.id() == id)
    } else if let Some(running) = history.operations().find(|past| past.state() == State::Running) {
        Some(running)
    } else {
        survey.newest_unfinished()?
    };

    found.ok_or_else(|| {
        let place = given.map_or(survey.journals.to_string(), |given| given.display().to_string());
        Failure::usage(format!("there is no operation to pause in {place}"))
    })
}

/// Returns `true` if a pause may have to recommission nodes. A running operation may mark one at any time.
fn may_have_marked_nodes(survey: &Survey<'_>, past: &Past) -> bool {
    !survey.outlook(past).marked.is_empty()
        || past.ledger().plan.request.takes_over()
        || past.state() == State::Running
}

async fn pause_running(ui: &Ui, operation: &Operation) -> Result<(), Failure> {
    ui.say(format_args!("pausing the {}", operation.snapshot().goal));
    let paused = tokio::select! {
        paused = operation.pause() => paused,
        never = show_waits(ui, operation.events()) => never,
    };

    // If it has come to another end, the caller reports that.
    match paused {
        Err(error) if matches!(operation.past().await?.state(), State::Running | State::Interrupted) => {
            Err(error.into())
        }
        _ => Ok(()),
    }
}

/// Prints what the operation waits for, unless only the numbers have changed.
async fn show_waits(ui: &Ui, mut events: Events) -> ! {
    let mut last_wording = String::new();
    while let Some(event) = events.next().await {
        let Event::Progress { progress: Progress::Waiting { waiting_for, .. }, .. } = event else { continue };
        let wording = waiting_for.replace(|c: char| c.is_ascii_digit(), "");
        if wording != last_wording {
            ui.say(format_args!("  waiting: {waiting_for}"));
            last_wording = wording;
        }
    }
    std::future::pending().await
}

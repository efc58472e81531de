//! `pause`: stops an operation so that no more data moves.

use std::path::Path;

use jiff::Timestamp;
use kwdb_scale::{
    Cluster, End, Error, ErrorReason, Event, Events, Operation, Past, Progress, State, StopReason,
};

use super::running;
use crate::cli::{Global, PauseArgs};
use crate::failure::{Exit, Failure};
use crate::open::{directory_of, open_with, operation_of, prepare_journal_dir};
use crate::screen::operations::Overview;
use crate::screen::unfinished::Survey;
use crate::terminal::Ui;

const NEXT_RUN: &str = "a service that supervises the cluster carries it out, and otherwise pause again";

/// A successful pause exits with 0.
pub(crate) async fn pause(ui: &Ui, global: &Global, args: &PauseArgs) -> Result<Exit, Failure> {
    let journal = args.journal.as_deref().and_then(directory_of);
    let cluster = open_with(global, journal).await?;
    cluster.check_store().await?;
    let mut overview = Overview::read(global, journal, &cluster).await?;
    overview.survey.observe_if_unfinished(&cluster).await;

    let past = find_operation_to_pause(&overview.survey, args.journal.as_deref())?.clone();
    let plan = &past.ledger().plan;
    Operation::may_pause(plan)?;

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

    let operation = cluster.operation(past.id()).await?;
    if past.state() == State::Running {
        pause_running(ui, &operation).await?;
    } else if past.state() != State::Paused {
        prepare_journal_dir(&cluster, global, journal)?;
        operation.pause_at(Timestamp::MIN).await?;
        let run = take_up(&cluster, past.id()).await.map_err(|error| {
            Failure::new(
                Exit::Stopped,
                format!("the pause is stored, but data may still be moving: {error}; {NEXT_RUN}"),
            )
        })?;
        if let Some(run) = run {
            running::run(ui, global, &run, args.journal.as_deref(), None, None).await?;
        }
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
        Some(end) => crate::screen::outcome::exit_of(end, past.needs_person()),
        None => Exit::Stopped,
    })
}

/// Begins the run that carries a stored pause out, unless a service has been faster.
async fn take_up(cluster: &Cluster, id: &str) -> Result<Option<Operation>, Error> {
    let resting = cluster.unfinished().await?.into_iter().find(|left| left.past().id() == id);
    match resting.filter(|left| left.state() != State::Paused) {
        Some(left) => left.resume().await.map(Some),
        None => cluster.operation(id).await?.pause().await.map(|()| None),
    }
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
        Err(error)
            if error.reason() == Some(ErrorReason::Pending)
                && operation.past().await?.ledger().ended.is_none() =>
        {
            Err(Failure::new(Exit::Stopped, format!("{error}; {NEXT_RUN}")))
        }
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

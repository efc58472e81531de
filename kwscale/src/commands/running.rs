//! Runs an operation in the foreground, for every command that starts or continues one.

use std::path::Path;

use jiff::Timestamp;
use kwdb_scale::Error;
use kwdb_scale::{Cluster, End, Operation, Outlook, StopReason, WarningKind};

use super::watch;
use crate::cli::{EventsArg, Global, RunArgs};
use crate::failure::{Exit, Failure};
use crate::open::{JournalPlace, open_with};
use crate::screen::next_steps::NextSteps;
use crate::screen::outcome;
use crate::screen::progress::describe_means;
use crate::screen::suggested_commands::{command, command_in};
use crate::screen::{history, unwatched};
use crate::signals::{StopSignal, StopSignals, refuse_suspension};
use crate::terminal::Ui;
use crate::when::clock;

/// Fails with exit code 3 if an operation is running. The message gives its progress and the command to
/// follow it.
pub(super) async fn must_be_idle(global: &Global, cluster: &Cluster) -> Result<(), Failure> {
    // If the progress cannot be read, go on: taking the lock still keeps a second operation out.
    let Ok(Some(running)) = cluster.progress().await else { return Ok(()) };
    // In a shared store, the lock outlives a dead process until its lease expires.
    let lease =
        if cluster.store().is_some() { "\n  if its process has just died, try again in 20 s" } else { "" };
    Err(Failure::new(
        Exit::Refused,
        format!(
            "another operation is running: {}; follow it with {}{lease}",
            history::describe_running(&running),
            command(global, "watch")
        ),
    ))
}

/// Opens the cluster, with the journals that `--journal` names.
pub(super) async fn open_with_journals(
    global: &Global,
    given: Option<&Path>,
) -> Result<(Cluster, JournalPlace), Failure> {
    let cluster = open_with(global, given).await?;
    // If the shared store turns out to be another cluster's, this call makes `cluster` use local journals.
    // Ignore its error: a repair may go on, and the library refuses any other change itself.
    let _ = cluster.check_store().await;
    let journals = JournalPlace::new(&cluster, given);
    Ok((cluster, journals))
}

/// Shows the progress of an undo until it ends.
///
/// # Errors
/// Fails with exit code 4 or 5 if the undo stops early.
pub(crate) async fn follow_undo(
    ui: &Ui,
    global: &Global,
    undo: &Operation,
    journal: Option<&Path>,
) -> Result<(), Failure> {
    let (end, outlook, exit) = run(ui, global, undo, journal, None, None).await?;
    let End::Stopped(stopped) = &end else { return Ok(()) };

    let lines = NextSteps::new(global, journal, &undo.ledger().plan, &outlook).lines();
    Err(Failure::new(exit, format!("the undo stopped: {}{lines}", stopped.message)))
}

/// Shows the progress of an operation until it ends. Stops it on Ctrl-C, and pauses it at `until`. Returns
/// its end, what can be done next after a stop, and its exit code.
pub(crate) async fn run(
    ui: &Ui,
    global: &Global,
    operation: &Operation,
    journal: Option<&Path>,
    events: Option<EventsArg>,
    until: Option<Timestamp>,
) -> Result<(End, Outlook, Exit), Failure> {
    if let Some(until) = until
        && let Err(error) = operation.pause_at(until).await
        && !matches!(error, Error::Ended(_))
    {
        ui.say(format_args!("warning: --until holds only while this process runs: {error}"));
    }

    // The means say whether nodes are controlled through the admin RPC or the command line.
    if let Some(means) = operation.means()
        && ui.verbose
    {
        ui.say(describe_means(&operation.ledger().plan, means));
    }

    let resume_command = command_in(global, journal, "resume");
    watch_signals(*ui, operation.clone(), until.is_some(), resume_command)?;
    watch::show(ui, operation.events(), events).await;

    match operation.wait().await {
        Ok(proof) => {
            let end = operation.snapshot().end.unwrap_or_else(|| End::Done(proof.lines().to_vec()));
            let exit = outcome::exit_of(&end, proof.needs_person());
            Ok((end, Outlook::default(), exit))
        }
        Err(stopped) => {
            let exit = outcome::exit_of(stopped.end(), stopped.needs_person());
            Ok((stopped.end().clone(), stopped.outlook().clone(), exit))
        }
    }
}

/// Runs the operation and reports its result. `given` is the journal or directory that the command line
/// names.
pub(super) async fn run_and_report(
    ui: &Ui,
    global: &Global,
    journals: &JournalPlace,
    operation: Operation,
    given: Option<&Path>,
    args: RunArgs,
) -> Result<Exit, Failure> {
    let (end, outlook, exit) = run(ui, global, &operation, given, args.events, args.until).await?;

    if args.events.is_some() {
        watch::print_exit_event(ui, exit, Some(&operation.snapshot()));
    } else {
        let journal = journals.path(&operation.id());
        let actions = NextSteps::naming(global, given, Some(&journal), &operation.ledger().plan, &outlook);
        outcome::show(ui, &operation, &end, exit, &journal, &actions)?;
    }

    if let Some(until) = args.until
        && let End::Stopped(stopped) = &end
        && operation.warnings().iter().any(|warning| warning.kind == WarningKind::PauseMissed)
    {
        let when =
            if stopped.reason == StopReason::Journal { "once the journal can be written," } else { "now" };
        ui.say(format_args!(
            "warning: the pause at {} will not happen, so data can keep moving after that time\n  pause \
             {when} with {}",
            clock(until),
            command_in(global, given, "pause")
        ));
    }
    Ok(exit)
}

/// Handles signals. The first asks the operation to stop, which leaves its nodes decommissioning. The second
/// exits.
///
/// A pause scheduled with `--until` needs this process. If the terminal closes before that time, the
/// operation therefore pauses at once.
fn watch_signals(
    ui: Ui,
    operation: Operation,
    plans_pause: bool,
    resume_command: String,
) -> Result<(), Failure> {
    let mut signals = StopSignals::watch()?;
    refuse_suspension(ui)?;

    tokio::spawn(async move {
        let first = signals.next().await;
        if first == StopSignal::Hangup && plans_pause && operation.suspend_at(Timestamp::MIN).is_ok() {
            ui.say_unless_stalled("pausing now, because the terminal has closed before the time of --until")
                .await;
        } else {
            // The removal of dead nodes cannot be paused before the data is safe.
            let ledger = operation.ledger();
            let unless = if ledger.plan.marks_dead_nodes() && !ledger.is_data_safe() {
                ""
            } else {
                " unless you use the pause command"
            };
            let stopping = format!(
                "stopping after the current action, and once no range is dropping replicas; nodes stay \
                 marked, and data keeps moving{unless} (press Ctrl-C again to exit at once)",
            );
            ui.say_unless_stalled(stopping).await;
            let operation = operation.clone();
            tokio::spawn(async move { operation.stop().await });
        }

        signals.next().await;
        if let Some(warning) = unwatched::warning_at_exit(&operation) {
            let advice =
                format!("{warning}. Keep every member up, and continue at once with {resume_command}");
            ui.say_unless_stalled(advice).await;
        }
        std::process::exit(i32::from(Exit::Stopped as u8));
    });
    Ok(())
}

//! `pause`: stops an operation so that no more data moves.

use std::time::Duration;

use kwdb_scale::Why;
use kwdb_scale_core::execute::{End, StopReason};

use super::apply;
use super::history::Record;
use super::until::must_be_pausable;
use crate::cli::{Global, PauseArgs};
use crate::failure::{Exit, Failure};
use crate::open::{directory_of, journal_dir, open_with, operation_of};
use crate::ui::Ui;

const POLL: Duration = Duration::from_millis(200);

pub(crate) async fn pause(ui: &Ui, global: &Global, args: &PauseArgs) -> Result<Exit, Failure> {
    let journal = args.journal.as_deref().and_then(directory_of);
    let cluster = open_with(global, journal).await?;
    cluster.check_store().await?;
    let mut record = Record::read(global, journal, &cluster).await?;
    record.survey.ask(&cluster).await;
    let history = &record.survey.history;
    let past = match args.journal.as_deref().and_then(operation_of) {
        Some(id) => history.unfinished().into_iter().find(|past| past.id() == id),
        None => match history.operations().find(|past| past.why() == Some(Why::Running)) {
            Some(running) => Some(running),
            None => record.survey.newest()?,
        },
    };
    let Some(past) = past.cloned() else {
        return Err(Failure::usage(format!(
            "there is no operation to pause in {}",
            args.journal
                .as_ref()
                .map_or(record.survey.journals.to_string(), |given| given.display().to_string())
        )));
    };
    let plan = &past.ledger().plan;
    must_be_pausable(plan)?;
    if let Some(warning) = plan.regrowth().filter(|_| {
        !record.survey.outlook(&past).marked.is_empty()
            || plan.request.operation.takes_over()
            || past.why() == Some(Why::Running)
    }) {
        ui.say(format_args!("warning: {warning}"));
        if !args.yes && ui.can_ask && !ui.confirm("Pause anyway?")? {
            return Err(Failure::other("not confirmed: nothing was done"));
        }
    }
    if past.why() == Some(Why::Running) {
        cluster.suspend_running(&past).await?;
        ui.say(format_args!("pausing the {}", past.goal()));
        let mut said = None;
        // This loop needs no timeout, because every wait of the operation has a deadline.
        while let Some(running) = cluster.progress().await? {
            let words =
                running.waiting_for.as_ref().map(|text| text.replace(|c: char| c.is_ascii_digit(), ""));
            if let Some(text) = running.waiting_for.filter(|_| running.wait_reason.is_none() && said != words)
            {
                ui.say(format_args!("  waiting: {text}"));
                said = words;
            }
            tokio::time::sleep(POLL).await;
        }
    } else {
        journal_dir(&cluster, global, journal)?;
        apply::run(ui, &cluster.suspend(&past).await?, None, None).await?;
    }
    let mut record = Record::read(global, journal, &cluster).await?;
    record.survey.ask(&cluster).await;
    let past = record.survey.history.get(past.id()).unwrap_or(&past);
    match ui.json() {
        true => ui.print_json(&record.entry(past))?,
        false => ui.show(record.text(past)),
    }
    Ok(match &past.ledger().ended {
        Some(End::Stopped(stopped)) if stopped.reason == StopReason::Suspended => Exit::Done,
        Some(end) => crate::outcome::exit_of(end),
        None => Exit::Stopped,
    })
}

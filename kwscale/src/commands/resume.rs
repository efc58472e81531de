//! `resume`: finds an unfinished operation, and continues or undoes it.

use std::ffi::OsString;
use std::path::Path;

use kwdb_scale::files::{FileJournal, FileLock};
use kwdb_scale::parts::{Cancel, Journal as _, Ledger};
use kwdb_scale::{Cluster, History, Past, ResumeOptions, Risk};

use super::detach::{detach, leave_terminal};
use super::running::{must_be_idle, open_with_journals, run_and_report};
use super::tidy::tidy_after_success;
use super::until;
use crate::cli::{Global, ResumeArgs};
use crate::failure::{Exit, Failure};
use crate::open::{JournalPlace, configured_journal_dir, directory_of, operation_of, prepare_journal_dir};
use crate::screen::gone_machines::{describe_gone_machines, warn_never_start_again};
use crate::screen::history;
use crate::screen::suggested_commands::command;
use crate::screen::unfinished::{self, Survey};
use crate::terminal::Ui;

pub(crate) async fn resume(ui: &Ui, global: &Global, args: &ResumeArgs) -> Result<Exit, Failure> {
    // This is set in the background process of `--detach`.
    if args.run.own_session {
        leave_terminal();
    }

    // `--journal` names either one operation or a directory of journals.
    let named = args.journal.as_deref().filter(|given| operation_of(given).is_some());
    let dir = args.journal.as_deref().and_then(directory_of);
    if let Some(dir) = dir.filter(|dir| !dir.exists()) {
        return Err(Failure::usage(format!(
            "--journal {}: there is no such directory or file; name the one that apply was given, or \
             leave it out",
            dir.display()
        )));
    }

    let (cluster, journals) = open_with_journals(global, dir).await?;
    let survey = survey_for_resume(global, &cluster, journals).await?;
    let past = match find_operation_to_resume(&survey, named).await {
        Ok(past) => past,
        Err(missing) => {
            // The operation may be missing because `[store]` or a route leads to another cluster.
            cluster.check_store().await?;
            cluster.must_not_be_astray().await?;
            return Err(missing);
        }
    };

    must_be_idle(global, &cluster).await?;
    FileLock::in_dir(configured_journal_dir(&cluster))
        .must_be_free()
        .await
        .map_err(|e| cluster.lock_error(e))?;

    say_steps_done(ui, &survey, &past);
    check_until_and_undo(ui, &survey, &past, args)?;
    prepare_journal_dir(&cluster, global, dir)?;
    if !args.undo && cluster.may_resume(&past).await.is_err() {
        return Err(Failure::new(Exit::Refused, format!("nothing was done:{}", survey.explain(&past))));
    }
    warn_of_obstacles(ui, &survey, &past, args);
    if !args.yes && !confirm_resume(ui, &survey, &past, args)? {
        return Err(Failure::other("not confirmed: nothing was done"));
    }

    if args.run.detach {
        return resume_detached(ui, global, &cluster, args).await;
    }

    let mut options = ResumeOptions::default().gone(&args.gone);
    for risk in &args.accept {
        options = options.accept(risk);
    }

    if let Some(until) = args.run.until {
        options = options.pause_at(until);
    }

    // The only value of `--streams` is `ignore`.
    if args.streams.is_some() && !args.undo {
        options = options.ignore_streams();
    }
    let operation = if args.undo {
        cluster.undo_with(&past, options).await?
    } else {
        cluster.resume_with(&past, options).await?
    };
    let exit =
        run_and_report(ui, global, &survey.journals, operation.clone(), args.journal.as_deref(), args.run)
            .await?;

    if !args.undo && !is_being_undone(&past) {
        warn_never_start_again(
            ui,
            &operation.ledger(),
            &describe_gone_machines(&cluster, &past.ledger().plan),
        );
    }
    tidy_after_success(ui, global, &cluster, &survey.journals, exit).await;
    Ok(exit)
}

fn is_being_undone(past: &Past) -> bool {
    past.ledger().cancel == Some(Cancel::Undo)
}

fn say_steps_done(ui: &Ui, survey: &Survey<'_>, past: &Past) {
    let steps = past.ledger().plan.steps.len();
    let done = past.ledger().cursor.min(steps);
    ui.say(format_args!(
        "{}, {done} of {steps} steps done; its journal is {}",
        past.goal(),
        survey.path(past).display()
    ));
    for request in history::pending_requests(past) {
        ui.say(request);
    }
}

/// Fails if the operation cannot be paused or undone as requested. Announces the pause of `--until`.
fn check_until_and_undo(ui: &Ui, survey: &Survey<'_>, past: &Past, args: &ResumeArgs) -> Result<(), Failure> {
    let plan = &past.ledger().plan;
    if is_being_undone(past) && args.run.until.is_some() {
        return Err(Failure::usage(
            "--until: the operation is being undone, and an undo cannot be paused; leave it out",
        ));
    }
    until::announce(ui, plan, args.run)?;
    // An operation whose nodes are still marked compares only a sample.
    if past.ledger().suspended.is_some() || past.ledger().marked.is_empty() {
        until::warn_if_before_comparison(ui, plan, args.run);
    }

    if (args.undo || is_being_undone(past))
        && let Some(why) = survey.why_cannot_undo(past)
    {
        return Err(Failure::new(Exit::Refused, format!("plan {} is not undone: {why}", plan.id)));
    }
    Ok(())
}

/// Warns if the operation cannot be resumed or, with `--undo`, if it cannot be undone completely.
fn warn_of_obstacles(ui: &Ui, survey: &Survey<'_>, past: &Past, args: &ResumeArgs) {
    if let Some(why) = survey.why_cannot_resume(past)
        && !args.undo
    {
        ui.say(format_args!("warning: {why}"));
    }

    let ledger = past.ledger();
    if args.undo && !ledger.stopped.is_empty() {
        let stopped: Vec<String> = ledger.stopped.iter().map(|node| ledger.plan.name_of(*node)).collect();
        ui.say(format_args!("already told to stop, which cannot be undone: {}", stopped.join(", ")));
    }

    // Repeat the warnings of missing rows: after an undo, KWDB can copy those replicas over good ones.
    if args.undo {
        for warning in history::short_replicas(past) {
            ui.say(&warning);
        }
    }
}

fn confirm_resume(ui: &Ui, survey: &Survey<'_>, past: &Past, args: &ResumeArgs) -> Result<bool, Failure> {
    let ledger = past.ledger();
    let plan = &ledger.plan;

    if !args.gone.is_empty() {
        ui.say(format_args!("you state that these machines will never come back: {}", args.gone.join(", ")));
    }

    for risk in args.accept.iter().filter_map(|name| Risk::named(name).ok()) {
        ui.say(format_args!("you accept that {}", risk.harm));
    }

    let question = if is_being_undone(past) {
        "It is being undone. Continue recommissioning its nodes and restoring its settings?"
    } else if !args.undo {
        for index in ledger.cursor..plan.steps.len() {
            ui.say(format_args!("  {}. {}", index + 1, plan.describe(index)));
        }
        "Continue with these steps?"
    } else if plan.request.takes_over() && survey.outlook(past).marked.is_empty() {
        "Restore its settings? The mark that it took over stays as it is."
    } else if ledger.marked.is_empty() {
        "Restore its settings? Nodes that have joined stay."
    } else {
        "Recommission its nodes and restore its settings?"
    };
    ui.confirm(question)
}

async fn resume_detached(
    ui: &Ui,
    global: &Global,
    cluster: &Cluster,
    args: &ResumeArgs,
) -> Result<Exit, Failure> {
    let mut words: Vec<OsString> = vec!["resume".into()];
    if args.undo {
        words.push("--undo".into());
    }
    if let Some(how) = &args.streams {
        words.push(format!("--streams={how}").into());
    }
    words.extend(args.accept.iter().map(|risk| format!("--accept={risk}").into()));
    words.extend(args.gone.iter().map(|machine| format!("--gone={machine}").into()));
    if let Some(until) = args.run.until {
        words.push(format!("--until={until}").into());
    }

    detach(ui, global, cluster, words, args.journal.as_deref(), None).await
}

/// Reads the history of operations for `kwscale resume`. It observes the nodes only if there is no operation
/// to resume by default.
async fn survey_for_resume<'a>(
    global: &'a Global,
    cluster: &Cluster,
    journals: JournalPlace,
) -> Result<Survey<'a>, Failure> {
    let recent = cluster.recent_history().await?;
    if recent.operations().next().is_none() && recent.damaged().next().is_none() {
        // Without journals, there is no need to contact the cluster.
        return Ok(Survey::new(global, journals, History::default()));
    }

    let mut survey = Survey::new(global, journals, cluster.history().await?);
    // Only the list of older operations needs the nodes' current state. Skip the read otherwise, so that it
    // does not delay an undo.
    if matches!(survey.newest_unfinished(), Ok(None)) {
        survey.observe_if_unfinished(cluster).await;
    }
    Ok(survey)
}

/// Returns the operation that `named` names, or else the newest operation if it is unfinished.
async fn find_operation_to_resume(survey: &Survey<'_>, named: Option<&Path>) -> Result<Past, Failure> {
    if let Some(file) = named {
        return find_named_operation(survey, file).await;
    }
    if let Some(past) = survey.newest_unfinished()? {
        return Ok(past.clone());
    }

    let older = survey.describe_unfinished();
    let more = if older.is_empty() {
        "begin one with plan -o and apply".to_owned()
    } else {
        format!("the newest has ended, and an older one has not:\n{}", older.join("\n"))
    };
    let dir = &survey.journals;
    Err(Failure::usage(format!("there is no operation to resume in {dir}; {more}")))
}

/// Returns the operation that `--journal` names by its file or as `store:ID`.
async fn find_named_operation(survey: &Survey<'_>, file: &Path) -> Result<Past, Failure> {
    let id = operation_of(file).unwrap_or_default();
    if let Some(past) = survey.history.get(id) {
        return Ok(past.clone());
    }

    if let Some(journal) = survey.history.damaged().find(|journal| journal.id == id) {
        return Err(unfinished::damaged_journal_failure(journal));
    }
    if !file.is_file() {
        let history = command(survey.global, "history");
        return Err(Failure::usage(format!(
            "{}: there is no such operation; list them with {history}",
            file.display()
        )));
    }

    // The file is not part of this cluster's history. Read it only to say why.
    let records = FileJournal::open(file).await.map_err(Failure::from)?.records().await?;
    Err(Failure::usage(match Ledger::replay(records.iter().map(|r| &r.record)) {
        Err(_) if records.is_empty() => {
            format!("{}: nothing was recorded, so nothing was done", file.display())
        }
        Err(e) => format!("{}: {e}", file.display()),
        Ok(ledger) => format!(
            "{}: it belongs to cluster {}, and {} leads to another one; name the file of its cluster \
             with --cluster",
            file.display(),
            ledger.plan.cluster_id,
            survey.global.cluster.display()
        ),
    }))
}

//! `apply` and `resume`: carry out a plan and report the result.

use std::ffi::OsString;
use std::path::Path;

use jiff::Timestamp;
use kwdb_scale::{
    Cluster, Cure, Error, History, HostName, Obstacle, Operation, Outlook, Past, Plan, ResumeOptions, Review,
    WarningKind,
};
use kwdb_scale_core::execute::{Cancel, End, Ledger, StopReason};
use kwdb_scale_core::host_facts::CONTAINER;
use kwdb_scale_core::plan::Plan as CorePlan;
use kwdb_scale_core::ports::{Journal as _, Means};
use kwdb_scale_local::{FileJournal, FileLock};

use super::detach::{detach, leave_terminal};
use super::history;
use super::plan::{
    commands_after_refusal, confirm_plan, describe_displaced_operations, read_plan, review_without_rows,
    show_plan_summary,
};
use super::unfinished::{self, Survey};
use super::until;
use super::watch;
use crate::cli::{ApplyArgs, EventsArg, Global, ResumeArgs, RunArgs};
use crate::failure::{Exit, Failure};
use crate::open::{
    JournalPlace, configured_journal_dir, directory_of, open_with, operation_of, prepare_journal_dir,
};
use crate::screen::next_steps::Actions;
use crate::screen::outcome::{self, exit_of, nothing_to_do};
use crate::screen::suggested_commands::{command, command_in};
use crate::signals::{StopSignal, StopSignals};
use crate::terminal::Ui;
use crate::when::clock;

pub(crate) async fn apply(ui: &Ui, global: &Global, args: &ApplyArgs) -> Result<Exit, Failure> {
    if args.run.own_session {
        leave_terminal();
    }

    let plan = read_plan(&args.plan)?;
    if plan.consent().is_none() && args.consent.is_some() {
        return Err(Failure::usage(format!(
            "--consent has no effect on plan {}, which clears no old data: leave it out",
            plan.id
        )));
    }

    let (cluster, journals) = open_with_journals(global, args.journal.as_deref()).await?;
    if plan.is_empty() {
        cluster.start(plan.clone()).await?;
        return nothing_to_do(ui, &plan);
    }

    until::announce(ui, &plan, args.run)?;
    let order = match &args.consent {
        Some(consent) => plan.clone().approve(consent),
        None => plan.clone().into(),
    };
    if let Err(e) = cluster.may_start(&order).await {
        must_be_idle(global, &cluster).await?;
        return Err(match &e {
            Error::Unfinished { id, settings } => {
                let survey = Survey::read(global, &cluster, journals).await?;
                Failure { message: survey.describe_unrestored_settings(id, settings), ..e.into() }
            }
            _ => explain_start_error(ui, global, &plan, args, e),
        });
    }

    let survey = Survey::read(global, &cluster, journals).await?;
    if !args.yes {
        must_not_be_done(&cluster, &survey, &plan).await?;
    }
    warn_of_unfinished(ui, &cluster, &survey, &plan).await;
    if !args.yes && !confirm_plan(ui, &cluster, &plan, &args.plan).await? {
        return Err(Failure::other("not confirmed: nothing was done"));
    }

    prepare_journal_dir(&cluster, global, args.journal.as_deref())?;
    if args.run.detach {
        return apply_detached(ui, global, &cluster, &plan, args).await;
    }

    let gone = describe_gone_machines(&cluster, &plan);
    let operation = cluster.start(order).await?;
    let exit =
        run_and_report(ui, global, &survey.journals, operation.clone(), args.journal.as_deref(), args.run)
            .await?;

    // The cure for a new plan would be to recommission the node of the operation that this one has yielded to.
    if exit == Exit::Refused && operation.ledger().yielded_to.is_empty() {
        advise_after_refusal(ui, &cluster, &survey, &plan, args).await;
    }
    warn_never_start_again(ui, exit, &gone);
    tidy_after_success(ui, global, &cluster, &survey.journals, exit).await;
    Ok(exit)
}

/// Spares the user a question about a plan that was carried out already, which its preflight would refuse.
async fn must_not_be_done(cluster: &Cluster, survey: &Survey<'_>, plan: &Plan) -> Result<(), Failure> {
    let mut runs = survey.history.operations().filter(|past| past.ledger().plan.id == plan.id);
    let Some(done) = runs.find(|past| matches!(past.ledger().ended, Some(End::Done(_)))) else {
        return Ok(());
    };

    // A recommission can make it valid again.
    let review = cluster.review(review_without_rows(plan)).await;
    if review.and_then(Review::into_plan).is_ok_and(|now| now.fingerprint == plan.fingerprint) {
        return Ok(());
    }
    let at = clock(done.last_record());
    Err(Failure::new(
        Exit::Refused,
        format!("plan {} was carried out at {at}; make a new plan for another change", plan.id),
    ))
}

/// Names the unfinished operations that the plan ends first. If it ends none, warns about all of them.
async fn warn_of_unfinished(ui: &Ui, cluster: &Cluster, survey: &Survey<'_>, plan: &Plan) {
    let may_end_others = plan.marks_dead_nodes() && !survey.history.unfinished().is_empty();
    if may_end_others
        && let Ok(review) = cluster.review(review_without_rows(plan)).await
        && !review.gives_way.is_empty()
    {
        for line in describe_displaced_operations(&review) {
            ui.say(line);
        }
    } else {
        survey.warn(ui);
    }
}

async fn apply_detached(
    ui: &Ui,
    global: &Global,
    cluster: &Cluster,
    plan: &Plan,
    args: &ApplyArgs,
) -> Result<Exit, Failure> {
    // Pass the confirmed plan on standard input, because its file may change meanwhile.
    let json = plan.to_json().map_err(|e| Failure::other(format!("the plan cannot be passed on: {e}")))?;
    let mut words: Vec<OsString> = vec!["apply".into(), "/dev/stdin".into()];
    if let Some(consent) = &args.consent {
        words.extend([OsString::from("--consent"), OsString::from(consent)]);
    }
    if let Some(until) = args.run.until {
        words.push(format!("--until={until}").into());
    }

    detach(ui, global, cluster, words, args.journal.as_deref(), Some(&json)).await
}

/// Says what to do after a plan was refused. `survey` is from before the plan was started.
async fn advise_after_refusal(
    ui: &Ui,
    cluster: &Cluster,
    survey: &Survey<'_>,
    plan: &Plan,
    args: &ApplyArgs,
) {
    // The removal of dead nodes does not wait for an unfinished operation.
    if let Ok(Some(before)) = survey.newest_unfinished()
        && !plan.marks_dead_nodes()
    {
        ui.say(format_args!("{} has not ended, and comes first{}", before.goal(), survey.explain(before)));
        return;
    }

    if args.plan.is_file() && !ui.json() && args.run.events.is_none() {
        let commands = commands_after_refusal(survey.global, cluster, plan, &args.plan).await;
        if !commands.is_empty() {
            ui.say(format_args!("what may help:\n  {}", commands.join("\n  ")));
        }
    }
}

/// Fails with exit code 3 if an operation is running. The message gives its progress and the command to
/// follow it.
async fn must_be_idle(global: &Global, cluster: &Cluster) -> Result<(), Failure> {
    // If the progress cannot be read, the lock decides, and its error says what can still be done.
    let Ok(Some(running)) = cluster.progress().await else { return Ok(()) };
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
async fn open_with_journals(
    global: &Global,
    given: Option<&Path>,
) -> Result<(Cluster, JournalPlace), Failure> {
    let cluster = open_with(global, given).await?;
    // This decides where the journals are. It must not refuse a repair, and the library refuses anything
    // else.
    let _ = cluster.check_store().await;
    let journals = JournalPlace::new(&cluster, given);
    Ok((cluster, journals))
}

/// Converts an error that prevents a plan from starting, and adds advice about `kwscale`'s options.
fn explain_start_error(ui: &Ui, global: &Global, plan: &Plan, args: &ApplyArgs, error: Error) -> Failure {
    let message = match &error {
        Error::Consent { wanted, .. } => {
            show_plan_summary(ui, plan, &args.plan);
            let other = args.consent.as_ref().map(|given| format!("--consent {given} is not this plan's: "));
            format!(
                "{}plan {} clears old data, as shown above; nothing was done; if that is wanted, pass \
                 --consent {wanted}",
                other.unwrap_or_default(),
                plan.id
            )
        }
        Error::OtherCluster { wanted, found, .. } => format!(
            "plan {} is for cluster {wanted}, and {} leads to cluster {found}: name the file of the \
             plan's cluster with --cluster, or make a plan for this one",
            plan.id,
            global.cluster.display()
        ),
        _ => return error.into(),
    };
    Failure { message, ..error.into() }
}

/// Lists the service and the stores that `cluster.toml` configures for each host that the plan removes with
/// `--gone`.
fn describe_gone_machines(cluster: &Cluster, plan: &CorePlan) -> Vec<String> {
    let hosts = plan.gone().into_iter().filter_map(|node| plan.leaving(node)?.host.clone());
    hosts.filter_map(|name| describe_services_and_stores(cluster, &name)).collect()
}

fn describe_services_and_stores(cluster: &Cluster, name: &HostName) -> Option<String> {
    let host = cluster.hosts().iter().find(|host| host.name == *name)?;
    let uses_deploy_script =
        cluster.deploy_script().is_some_and(|(_, hosts)| hosts.iter().any(|host| host.name == *name));

    let mut what = match &host.owner {
        _ if uses_deploy_script => vec!["unit kaiwudb".to_owned()],
        owner if owner.is_service() => vec![owner.to_string()],
        _ => Vec::new(),
    };
    // Docker restarts the installer's container without its unit.
    if host.has_program_in_image() {
        what.push(format!("container {CONTAINER}"));
    }
    what.extend(host.stores.iter().map(|store| format!("store {}", store.path)));
    Some(format!("host {name}: {}", what.join(", ")))
}

/// After a successful removal with `--gone`, names the services and stores that must never be started again.
fn warn_never_start_again(ui: &Ui, exit: Exit, machines: &[String]) {
    if exit == Exit::Done {
        for line in machines {
            ui.say(format_args!("never start again: {line}"));
        }
    }
}

/// Returns a sentence about the method that decommissions and stops the plan's nodes, or checks that new
/// nodes are ready.
fn describe_means(plan: &CorePlan, means: &Means) -> String {
    match means {
        Means::AdminRpc { .. } if plan.leaving.is_empty() => {
            format!("new nodes report their readiness through {means}")
        }
        Means::CommandLine { why, .. } if plan.leaving.is_empty() => {
            format!("whether new nodes are ready is judged by SQL ({why})")
        }
        _ if plan.marks_dead_nodes() => format!("dead nodes are marked and counted by {means}"),
        _ => format!("nodes are marked and counted by {means}"),
    }
}

/// After a successful operation, cleans up and reports the certificate files that older operations left on
/// hosts. The operation's own result covers only its own files.
async fn tidy_after_success(
    ui: &Ui,
    global: &Global,
    cluster: &Cluster,
    journals: &JournalPlace,
    exit: Exit,
) {
    if exit != Exit::Done {
        return;
    }
    if let Err(e) = tidy_and_report(ui, global, cluster, journals).await {
        ui.say(format_args!("warning: cannot check for certificate files that older operations left: {e}"));
    }
}

async fn tidy_and_report(
    ui: &Ui,
    global: &Global,
    cluster: &Cluster,
    journals: &JournalPlace,
) -> Result<(), Error> {
    let leftovers = cluster.tidy().await?;
    if leftovers.is_empty() {
        return Ok(());
    }

    let survey = Survey::read(global, cluster, journals.clone()).await?;
    for leftover in leftovers {
        match leftover.why {
            None => ui.say(&leftover),
            Some(_) => ui.say(format_args!("{leftover}{}", survey.explain(&leftover.by))),
        }
    }
    Ok(())
}

pub(crate) async fn resume(ui: &Ui, global: &Global, args: &ResumeArgs) -> Result<Exit, Failure> {
    if args.run.own_session {
        leave_terminal();
    }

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
            // The operation may be in a store that is left alone.
            cluster.check_store().await?;
            return Err(missing);
        }
    };

    must_be_idle(global, &cluster).await?;
    FileLock::in_dir(configured_journal_dir(&cluster))
        .must_be_free()
        .await
        .map_err(|e| Failure::from(Error::Busy(e)))?;

    say_steps_done(ui, &survey, &past);
    check_until_and_undo(ui, &survey, &past, args)?;
    prepare_journal_dir(&cluster, global, dir)?;
    must_not_be_superseded(&survey, &past, args)?;
    warn_of_obstacles(ui, &survey, &past, args);
    if !args.yes && !confirm_resume(ui, &survey, &past, args)? {
        return Err(Failure::other("not confirmed: nothing was done"));
    }

    if args.run.detach {
        return resume_detached(ui, global, &cluster, args).await;
    }

    let mut options = ResumeOptions::default().gone(&args.gone);
    if args.streams.is_some() && !args.undo {
        options = options.ignore_streams();
    }
    let operation = if args.undo {
        cluster.undo_with(&past, options).await?
    } else {
        cluster.resume_with(&past, options).await?
    };
    let exit =
        run_and_report(ui, global, &survey.journals, operation, args.journal.as_deref(), args.run).await?;

    if !args.undo && !is_being_undone(&past) {
        warn_never_start_again(ui, exit, &describe_gone_machines(&cluster, &past.ledger().plan));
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

    if (args.undo || is_being_undone(past))
        && let Some(why) = survey.why_cannot_undo(past)
    {
        return Err(Failure::new(Exit::Refused, format!("plan {} is not undone: {why}", plan.id)));
    }
    Ok(())
}

/// Refuses to resume an operation that a newer one has superseded, because it would report a change that no longer holds.
fn must_not_be_superseded(survey: &Survey<'_>, past: &Past, args: &ResumeArgs) -> Result<(), Failure> {
    let outlook = survey.outlook(past);
    let is_superseded = outlook.obstacles.iter().any(|obstacle| matches!(obstacle, Obstacle::Superseded));
    let can_undo = outlook.cures.iter().any(|cure| matches!(cure, Cure::Undo(_)));

    // Without an undo, only a resume can end it.
    if args.undo || !is_superseded || !can_undo {
        return Ok(());
    }
    Err(Failure::new(Exit::Refused, format!("nothing was done:{}", survey.explain(past))))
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

    if args.undo {
        for warning in history::short_replicas(past) {
            ui.say(&warning);
        }
    }
}

/// Says what resuming or undoing the operation will do, and asks for confirmation.
fn confirm_resume(ui: &Ui, survey: &Survey<'_>, past: &Past, args: &ResumeArgs) -> Result<bool, Failure> {
    let ledger = past.ledger();
    let plan = &ledger.plan;

    if !args.gone.is_empty() {
        ui.say(format_args!("you state that these machines will never come back: {}", args.gone.join(", ")));
    }

    let question = if is_being_undone(past) {
        "It is being undone. Continue recommissioning its nodes and restoring its settings?"
    } else if !args.undo {
        for index in ledger.cursor..plan.steps.len() {
            ui.say(format_args!("  {}. {}", index + 1, plan.describe(index)));
        }
        "Continue with these steps?"
    } else if plan.request.operation.takes_over() && survey.outlook(past).marked.is_empty() {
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
    words.extend(args.gone.iter().map(|machine| format!("--gone={machine}").into()));
    if let Some(until) = args.run.until {
        words.push(format!("--until={until}").into());
    }

    detach(ui, global, cluster, words, args.journal.as_deref(), None).await
}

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
    let (end, outlook) = run(ui, undo, None, None).await?;
    let End::Stopped(stopped) = &end else { return Ok(()) };

    let lines = Actions::new(global, journal, &undo.ledger().plan, &outlook).lines();
    Err(Failure::new(exit_of(&end), format!("the undo stopped: {}{lines}", stopped.message)))
}

/// Shows the progress of an operation until it ends. Stops it on Ctrl-C, and pauses it at `until`.
pub(crate) async fn run(
    ui: &Ui,
    operation: &Operation,
    events: Option<EventsArg>,
    until: Option<Timestamp>,
) -> Result<(End, Outlook), Failure> {
    if let Some(until) = until {
        operation.suspend_at(until)?;
    }
    if let Some(means) = operation.means()
        && ui.verbose
    {
        ui.say(describe_means(&operation.ledger().plan, means));
    }

    watch_signals(*ui, operation.clone(), until.is_some())?;
    watch::show(ui, operation.events(), events).await;

    match operation.wait().await {
        Ok(proof) => {
            let end = operation.snapshot().end.unwrap_or_else(|| End::Done(proof.lines().to_vec()));
            Ok((end, Outlook::default()))
        }
        Err(stopped) => Ok((stopped.end().clone(), stopped.outlook().clone())),
    }
}

/// Runs the operation and reports its result. `given` is the journal or directory that the command line
/// names.
async fn run_and_report(
    ui: &Ui,
    global: &Global,
    journals: &JournalPlace,
    operation: Operation,
    given: Option<&Path>,
    args: RunArgs,
) -> Result<Exit, Failure> {
    let (end, outlook) = run(ui, &operation, args.events, args.until).await?;
    let exit = exit_of(&end);

    if args.events.is_some() {
        watch::print_exit_event(ui, exit, Some(&operation.snapshot()));
    } else {
        let actions = Actions::new(global, given, &operation.ledger().plan, &outlook);
        outcome::show(ui, &operation, &end, &journals.path(&operation.id()), &actions)?;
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
fn watch_signals(ui: Ui, operation: Operation, plans_pause: bool) -> Result<(), Failure> {
    let mut signals = StopSignals::watch()?;
    tokio::spawn(async move {
        let first = signals.next().await;
        if first == StopSignal::Hangup && plans_pause && operation.suspend().is_ok() {
            ui.say("pausing now, because the terminal has closed before the time of --until");
        } else {
            let unless = if operation.ledger().plan.marks_dead_nodes() {
                ""
            } else {
                " unless you use the pause command"
            };
            ui.say(format_args!(
                "stopping after the current action, and once no range is dropping replicas; nodes stay \
                 marked, and data keeps moving{unless} (press Ctrl-C again to exit at once)",
            ));
            let operation = operation.clone();
            tokio::spawn(async move { operation.stop().await });
        }

        signals.next().await;
        warn_of_unguarded_marks(&ui, &operation.ledger());
        std::process::exit(i32::from(Exit::Stopped as u8));
    });
    Ok(())
}

/// Says what an immediate exit leaves behind. There is no time to ask the cluster.
fn warn_of_unguarded_marks(ui: &Ui, ledger: &Ledger) {
    let marked = Vec::from_iter(ledger.guarded_marks().iter().map(ToString::to_string));
    if marked.is_empty() {
        return;
    }

    ui.say(format_args!(
        "warning: nothing guards the mark of {} now: if ranges are shrinking while any member is down, KWDB \
         drops live replicas; keep every member up, and run `kwscale resume` at once",
        marked.join(", ")
    ));
}

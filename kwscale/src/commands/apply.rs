//! `apply`: confirms a plan, and starts it.

use std::ffi::OsString;

use kwdb_scale::{Cluster, Error, Past, Plan, Recheck, State, WarningKind};

use super::detach::{detach, leave_terminal};
use super::plan::{
    Shown, commands_after_refusal, confirm_plan, describe_displaced_operations, plan_into_file, read_plan,
    review_without_rows, show_plan_summary,
};
use super::running::{must_be_idle, open_with_journals, run_and_report};
use super::tidy::tidy_after_success;
use super::until;
use crate::cli::{ApplyArgs, ChangeCommand, Global, RequestOptions, RunArgs, SKIPS_ONLY_IN_REPAIR};
use crate::failure::{Exit, Failure};
use crate::open::prepare_journal_dir;
use crate::screen::gone_machines::{describe_gone_machines, warn_never_start_again};
use crate::screen::outcome::nothing_to_do;
use crate::screen::suggested_commands::TypedFlags;
use crate::screen::unfinished::Survey;
use crate::terminal::Ui;
use crate::when::clock;

pub(crate) async fn apply(ui: &Ui, global: &Global, args: &ApplyArgs) -> Result<Exit, Failure> {
    // This is set in the background process of `--detach`.
    if args.run.own_session {
        leave_terminal();
    }

    carry_out(ui, global, read_plan(&args.plan)?, args, Shown::NotYet).await
}

/// Runs `kwscale plan --apply`.
pub(crate) async fn plan_and_apply(
    ui: &Ui,
    global: &Global,
    options: &RequestOptions,
    change: &ChangeCommand,
) -> Result<Exit, Failure> {
    let Some(plan) = plan_into_file(ui, global, options, change).await? else { return Ok(Exit::Refused) };
    if plan.is_empty() && !ui.json() {
        return Ok(Exit::Done);
    }

    let args = ApplyArgs {
        plan: options.output.clone().unwrap_or_default(),
        yes: options.yes,
        consent: None,
        skip_row_count: options.skip_row_count && plan.request.operation.is_repair(),
        journal: None,
        run: RunArgs::default(),
    };
    let shown = if ui.json() { Shown::NotYet } else { Shown::Already };
    carry_out(ui, global, plan, &args, shown).await
}

async fn carry_out(
    ui: &Ui,
    global: &Global,
    plan: Plan,
    args: &ApplyArgs,
    shown: Shown,
) -> Result<Exit, Failure> {
    if plan.consent().is_none() && args.consent.is_some() {
        return Err(Failure::usage(format!(
            "--consent has no effect on plan {}, which clears no old data: leave it out",
            plan.id
        )));
    }

    if args.skip_row_count && !plan.request.operation.is_repair() {
        return Err(Failure::usage(SKIPS_ONLY_IN_REPAIR));
    }

    let (cluster, journals) = open_with_journals(global, args.journal.as_deref()).await?;
    if plan.is_empty() {
        // Starting an empty plan only validates it.
        cluster.start(plan.clone()).await?;
        return nothing_to_do(ui, &plan);
    }

    until::announce(ui, &plan, args.run)?;
    until::warn_if_before_comparison(ui, &plan, args.run);
    let approved_plan = match &args.consent {
        Some(consent) => plan.clone().approve(consent),
        None => plan.clone().into(),
    };
    if let Err(e) = cluster.may_start(&approved_plan).await {
        // If another operation is running, that is the more useful error.
        must_be_idle(global, &cluster).await?;
        return Err(match &e {
            Error::Unfinished { id, settings } => {
                let survey = Survey::read(global, &cluster, journals).await?;
                Failure { message: survey.describe_unrestored_settings(id, settings), ..e.into() }
            }
            // The lock is a file in the journal directory, and its own error has no cure.
            Error::Port { .. } => match prepare_journal_dir(&cluster, global, args.journal.as_deref()) {
                Err(unusable) => Failure { message: unusable.message, ..e.into() },
                Ok(_) => e.into(),
            },
            _ => explain_start_error(ui, global, &plan, args, e),
        });
    }

    let survey = Survey::read_recent(global, &cluster, journals, &plan.cluster_id).await?;
    if !args.yes {
        must_not_be_done(&cluster, &survey, &plan).await?;
    }
    warn_of_unfinished(ui, &cluster, &survey, &plan).await;
    if !args.yes && !confirm_plan(ui, &cluster, &plan, &args.plan, shown).await? {
        return Err(Failure::other("not confirmed: nothing was done"));
    }

    prepare_journal_dir(&cluster, global, args.journal.as_deref())?;
    if args.run.detach {
        return apply_detached(ui, global, &cluster, &plan, args).await;
    }

    let gone = describe_gone_machines(&cluster, &plan);
    let order = if args.skip_row_count { approved_plan.without_counting() } else { approved_plan };
    let operation = cluster.start(order).await?;
    let exit =
        run_and_report(ui, global, &survey.journals, operation.clone(), args.journal.as_deref(), args.run)
            .await?;

    // Give no advice if this operation has yielded to a concurrent one. The advice would be to recommission
    // the node that the other one is removing.
    // Nor review the change again after a crash, because that would count the same node.
    let has_crashed_a_member =
        operation.warnings().iter().any(|warning| warning.kind == WarningKind::CountCrashed);
    if exit == Exit::Refused && operation.ledger().yielded_to.is_empty() && !has_crashed_a_member {
        advise_after_refusal(ui, &cluster, &survey, &plan, args).await;
    }
    warn_never_start_again(ui, &operation.ledger(), &gone);
    if args.skip_row_count && exit == Exit::Done {
        ui.say("warning: no rows were counted; keep the disks of the lost machine until safe-to-wipe --count-rows says yes");
    }
    tidy_after_success(ui, global, &cluster, &survey.journals, exit).await;
    Ok(exit)
}

/// Fails if the plan was carried out already. The user would otherwise confirm it, only to see it refused.
async fn must_not_be_done(cluster: &Cluster, survey: &Survey<'_>, plan: &Plan) -> Result<(), Failure> {
    let is_its_run = |past: &Past| past.ledger().plan.id == plan.id && past.state() == State::Done;
    if !survey.history.operations().any(is_its_run) {
        return Ok(());
    }

    let Ok(Recheck::AlreadyRun(done)) = cluster.recheck(plan).await else { return Ok(()) };
    if done.state() != State::Done {
        return Ok(());
    }
    let at = clock(done.last_record());
    Err(Failure::new(
        Exit::Refused,
        format!("plan {} was carried out at {at}; make a new plan for another change", plan.id),
    ))
}

/// Warns of unfinished operations before a plan is applied. If the plan is a repair that ends some of them
/// first, says that instead.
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
    if args.skip_row_count {
        words.push("--skip-row-count".into());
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
    if let Ok(Some(unfinished)) = survey.newest_unfinished()
        && !plan.marks_dead_nodes()
    {
        ui.say(format_args!(
            "{} has not ended, and comes first{}",
            unfinished.goal(),
            survey.explain(unfinished)
        ));
        return;
    }

    if args.plan.is_file() && !ui.json() && args.run.events.is_none() {
        let flags = TypedFlags { output: Some(&args.plan), skips_row_count: args.skip_row_count };
        let commands = commands_after_refusal(survey.global, cluster, plan, flags).await;
        if !commands.is_empty() {
            ui.say(format_args!("what may help:\n  {}", commands.join("\n  ")));
        }
    }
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
            "plan {} is for cluster {wanted}, and {} leads to cluster {found}: check the route, and name the file of the \
             plan's cluster with --cluster",
            plan.id,
            global.cluster.display()
        ),
        _ => return error.into(),
    };
    Failure { message, ..error.into() }
}

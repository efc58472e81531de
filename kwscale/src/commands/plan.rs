//! `check`, `plan` and `show`.

use std::path::Path;

use kwdb_scale::files::read_text;
use kwdb_scale::parts::{Choice, Membership, Observation, OperationKind, PORT, PlanError, ReadError, Remedy};
use kwdb_scale::{Change, Cluster, Cure, Error, Finding, Forecast, HostName, Plan, Review, ReviewRequest};
use serde::Serialize;

use super::output_file::{must_be_new_output, write_atomically};
use crate::cli::{ChangeCommand, Global, RequestOptions, change_line};
use crate::failure::{Exit, Failure};
use crate::open::open;
use crate::screen::history::describe_running;
use crate::screen::operations::Overview;
use crate::screen::suggested_commands::{self, TypedFlags, command, commands};
use crate::screen::suggested_options::with_options;
use crate::screen::{self, Checked, Names, cluster_name};
use crate::terminal::Ui;
use crate::terminal::text::{quoted, render_to_fit};

/// The output of `check --format json`, and of `plan --format json` after a refusal.
#[derive(Debug, Serialize)]
struct Report<'a> {
    schema: &'static str,
    refused: bool,
    change: &'a Membership,
    findings: &'a [Finding],
    /// Commands that may resolve the findings, ready to paste into a shell.
    commands: &'a [String],
    /// The estimated cost of the change. Omitted if nothing changes or the change is refused.
    #[serde(skip_serializing_if = "Option::is_none")]
    forecast: Option<&'a Forecast>,
}

pub(crate) async fn check(
    ui: &Ui,
    global: &Global,
    options: &RequestOptions,
    change: &ChangeCommand,
) -> Result<Exit, Failure> {
    if options.output.is_some() {
        return Err(Failure::usage("check writes no plan: leave -o out, or use plan"));
    }

    if options.apply {
        return Err(Failure::usage("check changes nothing: leave --apply out, or use plan"));
    }

    let (cluster, review) = open_and_review(ui, global, options, change).await?;
    let flags = typed_flags(options);
    let suggestions = suggest_commands(global, &cluster, &review, flags).await;
    print_findings(ui, &review, &suggestions)?;

    // There is a forecast only if the change is accepted and has something to do.
    if review.forecast.is_some() && !ui.json() {
        let change = Change::from(&review.request);
        let plan = format!("plan {}{} -o plan.json", change_line(&change), flags.line_for(&change));
        ui.say(format_args!("plan it with: {}", command(global, plan)));
    }
    Ok(if review.plan.is_some() { Exit::Done } else { Exit::Refused })
}

fn typed_flags(options: &RequestOptions) -> TypedFlags<'_> {
    TypedFlags { output: options.output.as_deref(), skips_row_count: options.skip_row_count }
}

pub(crate) async fn plan(
    ui: &Ui,
    global: &Global,
    options: &RequestOptions,
    change: &ChangeCommand,
) -> Result<Exit, Failure> {
    Ok(plan_into_file(ui, global, options, change).await?.map_or(Exit::Refused, |_| Exit::Done))
}

/// If this makes no plan, it leaves no earlier one in the output file.
pub(super) async fn plan_into_file(
    ui: &Ui,
    global: &Global,
    options: &RequestOptions,
    change: &ChangeCommand,
) -> Result<Option<Plan>, Failure> {
    let planned = make_plan(ui, global, options, change).await;

    if let Some(file) = &options.output
        && !matches!(planned, Ok(Some(_)))
        // Reading a pipe could block for ever.
        && file.is_file()
        && read_plan(file).is_ok()
    {
        // Remove the earlier plan, or a following `apply` would carry out the wrong change.
        std::fs::remove_file(file).map_err(|e| Failure::unwritable(file, &e))?;
        ui.say(format_args!("{} held an earlier plan, and was removed", file.display()));
    }

    planned
}

/// Shows the plan and saves it, or shows the refusal and returns `None`.
async fn make_plan(
    ui: &Ui,
    global: &Global,
    options: &RequestOptions,
    change: &ChangeCommand,
) -> Result<Option<Plan>, Failure> {
    if let Some(file) = &options.output {
        must_be_new_output(file, &global.cluster)?;
    }

    let (cluster, review) = open_and_review(ui, global, options, change).await?;
    let Some(plan) = &review.plan else {
        let suggestions = suggest_commands(global, &cluster, &review, typed_flags(options)).await;
        print_findings(ui, &review, &suggestions)?;
        return Ok(None);
    };

    let json = plan.to_json().map_err(|e| Failure::other(e.to_string()))?;
    if let Some(file) = &options.output {
        write_atomically(file, &json)?;
    }

    if !ui.json() {
        let mut forecast = Vec::new();
        if let Some(cost) = &review.forecast {
            forecast.extend(forecast_lines(cost));
            forecast.extend(screen::disks(&cost.disks));
        }
        forecast.extend(describe_displaced_operations(&review));
        // With `-o`, reserve lines for the `apply` command that is printed below the plan.
        let reserved_lines = if options.output.is_some() { 4 } else { 2 };
        let shown = Plan { findings: with_options(&review.assessment.findings), ..plan.clone() };
        print_plan(ui, &shown, &cluster_name(Some(cluster.label())), &forecast, reserved_lines);
    } else if !options.apply {
        ui.print(json);
    }

    if options.apply {
        return Ok(review.plan);
    }
    if let Some(file) = &options.output {
        say_how_to_apply(ui, global, options, &cluster, &review.observation, plan, file).await;
    } else if !plan.is_empty() && !ui.json() {
        ui.say("nothing was saved: add --apply to carry this plan out, or -o plan.json to keep it");
    }
    Ok(review.plan)
}

/// Says that a plan was written to `file`, and gives the `apply` command if the plan can begin.
async fn say_how_to_apply(
    ui: &Ui,
    global: &Global,
    options: &RequestOptions,
    cluster: &Cluster,
    observation: &Observation,
    plan: &Plan,
    file: &Path,
) {
    if plan.is_empty() {
        ui.say(format_args!("plan {}, which has no steps, written to {}", plan.id, file.display()));
        return;
    }
    if let Some(why) = why_cannot_start(global, cluster, observation, plan).await {
        ui.say(format_args!("plan {} written to {}, but cannot begin: {why}", plan.id, file.display()));
        return;
    }

    ui.say(format_args!("plan {} written to {}; carry it out with:", plan.id, file.display()));
    let consent = plan.consent().map(|token| format!(" --consent {token}")).unwrap_or_default();
    let skips_count = options.skip_row_count && plan.request.operation.is_repair();
    let skip = if skips_count { " --skip-row-count" } else { "" };
    let apply = format!("apply {}{consent}{skip}", quoted(file));
    ui.say(format_args!("  {}", command(global, apply)));
}

pub(crate) fn describe_displaced_operations(review: &Review) -> impl Iterator<Item = String> {
    review.gives_way.iter().map(|past| {
        format!(
            "the unfinished {} is ended first: its settings are restored, and its live nodes recommissioned",
            past.goal()
        )
    })
}

pub(crate) fn change_of(plan: &Plan) -> Change {
    Change::from(&plan.request)
}

/// Returns why `apply` would refuse to start the plan, if a stopped operation must first restore settings.
async fn why_cannot_start(
    global: &Global,
    cluster: &Cluster,
    observation: &Observation,
    plan: &Plan,
) -> Option<String> {
    let mut overview = Overview::read(global, None, cluster).await.ok()?;
    overview.survey.use_observation(observation);

    // `may_start` briefly takes the operation lock, so call it only if there are settings to restore.
    let unfinished = overview.survey.newest_unfinished().ok().flatten()?;
    if unfinished.ledger().restorable().is_empty() {
        return None;
    }

    let approved_plan = plan.clone().approve(plan.consent().unwrap_or_default());
    let Err(Error::Unfinished { id, settings }) = cluster.may_start(&approved_plan).await else {
        return None;
    };
    Some(overview.survey.describe_unrestored_settings(&id, &settings))
}

pub(crate) async fn commands_after_refusal(
    global: &Global,
    cluster: &Cluster,
    plan: &Plan,
    flags: TypedFlags<'_>,
) -> Vec<String> {
    let change = change_of(plan);
    let Ok(review) = cluster.review(suggested_commands::trial(change.clone())).await else {
        return Vec::new();
    };
    if review.plan.is_none() {
        let cures = suggest_commands(global, cluster, &review, flags).await;
        if !cures.is_empty() {
            return cures;
        }
    }

    // Without a cure, suggest planning the same change again.
    Vec::from_iter(suggested_commands::plan(global, cluster, change, review.assessment.rows, flags).await)
}

pub(crate) fn show(ui: &Ui, file: &Path) -> Result<Exit, Failure> {
    let plan = read_plan(file)?;
    if ui.json() {
        ui.print(plan.to_json().map_err(|e| Failure::other(e.to_string()))?);
    } else {
        let lines_for_prompt = 1;
        print_plan(ui, &plan, &cluster_name(None), &[], lines_for_prompt);
    }
    Ok(Exit::Done)
}

/// Prints a plan, and leaves room on the terminal for `taken` more lines.
fn print_plan(ui: &Ui, plan: &Plan, cluster: &str, forecast: &[String], taken: usize) {
    let page = ui.size_to_fit();
    ui.show(render_to_fit(page, taken, |evidence| {
        screen::plan(plan, cluster, forecast, ui.verbose, evidence)
    }));
}

fn forecast_lines(forecast: &Forecast) -> Vec<String> {
    forecast.to_string().lines().map(str::to_owned).collect()
}

/// Returns the request to review a plan's change again, without comparing the rows of replicas. Planning has
/// compared them, and the start does so again.
pub(super) fn review_without_rows(plan: &Plan) -> ReviewRequest<'static> {
    ReviewRequest::new(change_of(plan)).without_counting()
}

/// Says whether the user has the plan on the screen.
#[derive(Clone, Copy)]
pub(super) enum Shown {
    Already,
    NotYet,
}

/// Shows the plan with a current forecast, and asks for confirmation.
pub(super) async fn confirm_plan(
    ui: &Ui,
    cluster: &Cluster,
    plan: &Plan,
    file: &Path,
    shown: Shown,
) -> Result<bool, Failure> {
    let cluster_name = cluster_name(Some(cluster.label()));
    if let Shown::Already = shown {
        return ui.confirm(&screen::question_for(plan, &cluster_name));
    }

    let mut forecast = Vec::new();
    // Ignore a failed review: the checks at the start of the operation will fail too, and report why.
    if let Ok(review) = cluster.review(review_without_rows(plan)).await {
        forecast.extend(review.forecast.iter().flat_map(forecast_lines));
    }

    let (text, question) =
        screen::question(plan, file, &cluster_name, &forecast, ui.verbose, ui.stderr_size());
    ui.say(text.trim_end());
    ui.confirm(&question)
}

/// Prints the summary of a plan that `confirm_plan` shows, without the forecast and the question.
pub(crate) fn show_plan_summary(ui: &Ui, plan: &Plan, file: &Path) {
    let (text, _) = screen::question(plan, file, &cluster_name(None), &[], ui.verbose, ui.stderr_size());
    ui.say(text.trim_end());
}

pub(crate) fn read_plan(file: &Path) -> Result<Plan, Failure> {
    let text = read_text(file).map_err(|e| {
        Failure::usage(format!("{} cannot be read: {e}; make a plan with plan -o", file.display()))
    })?;

    Plan::from_json(&text).map_err(|e| {
        let what = match e {
            PlanError::Read(ReadError::Shape { reason, .. }) => format!("this is not a plan: {reason}"),
            PlanError::Read(ReadError::Schema { found, reads }) => {
                format!("the plan has schema '{found}', this library reads '{reads}': make the plan again")
            }
            other => other.to_string(),
        };
        Failure::usage(format!("{}: {what}", file.display()))
    })
}

/// Reviews the change of a command line, and waits for temporary refusals as `--wait-healthy` allows.
async fn open_and_review(
    ui: &Ui,
    global: &Global,
    options: &RequestOptions,
    change: &ChangeCommand,
) -> Result<(Cluster, Review), Failure> {
    options.reject_ineffective(change)?;
    let cluster = open(global).await?;
    let change = options.change(change);
    let patience = options.wait_healthy.and_then(|wait| wait.try_into().ok()).unwrap_or_default();

    if cluster.check_store().await.is_ok()
        && let Ok(Some(snapshot)) = cluster.progress().await
    {
        let watch = command(global, "watch");
        ui.say(format_args!(
            "another operation is running: {}; follow it with {watch}",
            describe_running(&snapshot)
        ));
    }

    let waiting = report_waiting(ui);
    let mut request = ReviewRequest::new(change).patience(patience).on_wait(waiting);
    if options.skip_row_count {
        ui.say(
            "warning: no rows are counted, so the repair may copy short replicas; run status --rows after it",
        );
        request = request.without_counting();
    }
    let review = cluster.review(request).await?;

    if let Some(host) = install_model_parsed_as_host(&review) {
        return Err(Failure::usage(format!(
            "--install {host} names {host} as a host to add, but it is a member; to copy it, write \
             --install={host}"
        )));
    }
    Ok((cluster, review))
}

/// Returns `n1` if the user wrote `--install n1` but meant `--install=n1`. Without the `=`, the member to
/// copy is parsed as one more host to add.
fn install_model_parsed_as_host(review: &Review) -> Option<&HostName> {
    let new_hosts = &review.assessment.change.add;
    if new_hosts.is_empty() || review.assessment.refused() {
        return None;
    }

    // A named host that the change does not add is a member already.
    let after_install = std::env::args_os().skip_while(|word| word != "--install").nth(1)?;
    let named_hosts = review.request.operation.joining();
    named_hosts.iter().find(|host| after_install == host.as_str() && !new_hosts.contains(host))
}

pub(super) fn report_waiting(ui: &Ui) -> impl FnMut(&[Finding]) + Send {
    // The first refusal usually explains the others, and those that last are shown in full at the end.
    let mut said = String::new();
    move |refusals| {
        let Some(first) = refusals.first() else { return };
        let wording = first.message.replace(|c: char| c.is_ascii_digit(), "");
        if said != wording {
            ui.say(format_args!("waiting: {}", first.message));
            said = wording;
        }
    }
}

/// Returns the commands that resolve the findings. If an operation is running or unfinished, returns the
/// commands for that operation instead.
async fn suggest_commands(
    global: &Global,
    cluster: &Cluster,
    review: &Review,
    flags: TypedFlags<'_>,
) -> Vec<String> {
    let Review { request, observation, assessment, .. } = review;
    if review.plan.is_none()
        && let Some(first) = &review.first
    {
        // `first` is what must precede any change: a resume, an undo, or else a wait for the running
        // operation.
        let (Cure::Resume(id) | Cure::Undo(id)) = first else { return vec![command(global, "watch")] };
        let Ok(mut overview) = Overview::read(global, None, cluster).await else { return Vec::new() };
        overview.survey.use_observation(observation);
        let Some(past) = overview.survey.history.get(id) else { return Vec::new() };
        return overview.actions(past).commands();
    }

    commands(global, cluster, observation, request, assessment, flags).await
}

/// Prints a `[[host]]` table to paste into `cluster.toml`, for each host that is to join but is missing
/// there.
fn suggest_host_tables(ui: &Ui, review: &Review) {
    let Review { request, assessment, .. } = review;
    let asks_for_table = |finding: &Finding| finding.remedies.contains(&Remedy::Choose(Choice::DescribeHost));
    if !assessment.refusals().any(asks_for_table) {
        return;
    }

    let known = &request.inventory.hosts;
    let port = known.values().find_map(|host| host.address.port()).unwrap_or(PORT);
    // Whatever a node advertises, KWDB listens on its default port.
    let listens = if port == PORT { String::new() } else { format!("\n  listen_addr = \"0.0.0.0:{port}\"") };
    for host in request.operation.joining().iter().filter(|host| !known.contains_key(host)) {
        ui.say(format_args!(
            "for a new machine, add this to the configuration, with its address in place of ADDRESS:\n  [[host]]\n  \
             name = {}\n  transport = \"ssh\"\n  ssh = \"ADDRESS\"\n  advertise_addr = \"ADDRESS:{port}\"{listens}",
            toml::Value::from(host.as_str())
        ));
    }
}

fn print_findings(ui: &Ui, review: &Review, commands: &[String]) -> Result<(), Failure> {
    let Review { request, observation, assessment, .. } = review;
    let change = &assessment.change;
    let findings = review.findings();
    let forecast = review.forecast.as_ref();
    let refused = review.plan.is_none();
    if ui.json() {
        let schema = "kwscale.check/v1";
        return ui.print_json(&Report { schema, refused, change, findings, commands, forecast });
    }

    let names = Names::from_observation(observation, &request.inventory);
    // A request that names invalid nodes or hosts has no change to summarize.
    let is_partial = !change.remove.is_empty() && assessment.refusals().any(|f| f.check == "hosts-known");
    let title = if is_partial || (refused && change.kind == OperationKind::Nothing) {
        "the request names no possible change".to_owned()
    } else {
        change.summary(|id| names.of_node(*id))
    };

    // On a terminal, show host names for nodes. Piped output stays unchanged, because programs may parse it.
    let names = if ui.stdout_size().is_some() { names } else { Names::default() };
    let forecast = &forecast.map(forecast_lines).unwrap_or_default();
    let findings = &with_options(findings);
    let room = ui.size_to_fit();
    let checked = Checked {
        title: &title,
        is_partial,
        findings,
        commands,
        forecast,
        names: &names,
        verbose: ui.verbose,
        room,
    };

    // After a forecast, reserve lines for the `plan` command that `check` prints.
    let reserved = if forecast.is_empty() { 1 } else { 4 };
    ui.show(render_to_fit(room, reserved, |evidence| checked.text(evidence)));
    suggest_host_tables(ui, review);
    Ok(())
}

//! Dispatches the subcommand, and reports its error.

use std::process::ExitCode;

use kwdb_scale::parts::withhold_variable;
use serde_json::json;
use tracing_appender::non_blocking::WorkerGuard;

use crate::cli::{self, Cli, Command};
use crate::commands;
use crate::failure::{Exit, Failure};
use crate::signals::block_signals_of_writes;
use crate::terminal::Ui;

pub(crate) fn main() -> ExitCode {
    let cli = cli::parse();
    let ui = Ui::new(cli.global.format, cli.global.verbose);
    let _flushes_log = start_log();
    block_signals_of_writes();
    withhold_variable(commands::exec::PASSPHRASE_VARIABLE);

    let mut exit = match run_on_new_runtime(&cli, &ui) {
        Ok(exit) => exit,
        Err(failure) => {
            report_failure(&ui, &cli.command, &failure);
            failure.exit
        }
    };

    if let Some(why) = ui.stdout_error() {
        ui.say(format_args!("kwscale: the result was lost: standard output cannot be written: {why}"));
        // Keep an exit code that already reports a failure, because it is more specific.
        if exit == Exit::Done {
            exit = Exit::Failed;
        }
    }
    exit.into()
}

fn run_on_new_runtime(cli: &Cli, ui: &Ui) -> Result<Exit, Failure> {
    let runtime = match cli.command {
        // `exec` mostly waits for other processes, often on this machine. A single thread avoids wake-ups
        // between threads.
        Command::Exec(_) => tokio::runtime::Builder::new_current_thread().enable_all().build(),
        _ => tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build(),
    };
    let runtime = runtime.map_err(|e| Failure::other(format!("the runtime cannot be started: {e}")))?;

    let result = runtime.block_on(run(cli, ui));
    // Do not wait for background tasks: their results are no longer needed.
    runtime.shutdown_background();
    result
}

/// Prints a failure to standard error, and also to standard output if a program expects JSON there.
fn report_failure(ui: &Ui, command: &Command, failure: &Failure) {
    ui.say(format_args!("kwscale: {failure}"));

    if ui.json() {
        let mut object = json!({
            "schema": "kwscale.error/v1",
            "exit": failure.exit as u8,
            "kind": failure.exit.word(),
            "reason": failure.reason,
            "message": failure.message,
        });
        if let Some(map) = object.as_object_mut() {
            map.extend(failure.details.clone().map(|details| ("details".to_owned(), details)));
            map.extend(failure.outage.as_ref().map(|outage| ("outage".to_owned(), json!(outage))));
        }
        ui.print(format_args!("{object:#}"));
    } else if command.prints_events() {
        ui.print(json!({
            "event": "exit",
            "exit": failure.exit as u8,
            "kind": failure.exit.word(),
            "message": failure.message,
        }));
    }
}

async fn run(cli: &Cli, ui: &Ui) -> Result<Exit, Failure> {
    let global = &cli.global;
    match &cli.command {
        #[cfg(all(feature = "lab", target_os = "linux"))]
        Command::Lab(command) => commands::lab::dispatch(ui, command).await,
        #[cfg(all(feature = "bench", target_os = "linux"))]
        Command::Bench(command) => commands::bench::run(ui, command).await,

        Command::Status { deploy, rows, from, to, journal } => {
            let window = commands::rows::window(*from, *to)?;
            let extras = commands::status::Extras { deploy: *deploy, rows: *rows, window };
            commands::status::status(ui, global, extras, journal.as_deref()).await
        }
        Command::RewriteRows { wait, accept, yes, trust, cut, from, to } => {
            let window = commands::rows::window(*from, *to)?;
            let request = commands::rewrite::Request {
                window,
                wait: wait.unsigned_abs(),
                trusted: cli::names_in(trust),
                cut: *cut,
                accepts_lost_deletes: accept.is_some(),
                yes: *yes,
            };
            commands::rewrite::rewrite_rows(ui, global, request).await
        }
        Command::Observe { output } => commands::observe::observe(ui, global, output.as_deref()).await,
        Command::Hosts { hosts } => commands::hosts::hosts(ui, global, &cli::names_in(hosts)).await,
        Command::Check { options, change } => commands::plan::check(ui, global, options, change).await,
        Command::Plan { options, change } if options.apply => {
            commands::apply::plan_and_apply(ui, global, options, change).await
        }
        Command::Plan { options, change } => commands::plan::plan(ui, global, options, change).await,
        Command::Show { plan } => commands::plan::show(ui, plan),
        Command::OkToStop { nodes, wait, streams, accept, .. } => {
            commands::safety::ok_to_stop(ui, global, &cli::names_in(nodes), *wait, streams.is_some(), accept)
                .await
        }
        Command::SafeToWipe { nodes, accept, count_rows, journal } => {
            let nodes = cli::names_in(nodes);
            commands::safety::safe_to_wipe(ui, global, &nodes, accept, *count_rows, journal.as_deref()).await
        }

        Command::Apply(args) => commands::apply::apply(ui, global, args).await,
        Command::Pause(args) => commands::pause::pause(ui, global, args).await,
        Command::Resume(args) => commands::resume::resume(ui, global, args).await,
        Command::Exec(args) => commands::exec::exec(ui, global, args).await,
        Command::Watch(args) => commands::watch::watch(ui, global, args).await,
        Command::History(args) => commands::history::history(ui, global, args).await,
        Command::Recommission(args) => commands::recommission::recommission(ui, global, args).await,

        Command::Init(args) => commands::init::init(ui, global, args).await,
        Command::Completions(args) => commands::init::completions(ui, args),
    }
}

/// Logs to standard error if `KWSCALE_LOG` is set to a filter, such as `debug`. Lines are dropped while that takes
/// no output, because the operation must not wait for it.
fn start_log() -> Option<WorkerGuard> {
    let filter = tracing_subscriber::EnvFilter::try_from_env("KWSCALE_LOG").ok()?;
    let (writer, flushes) = tracing_appender::non_blocking(std::io::stderr());
    let _ = tracing_subscriber::fmt().with_env_filter(filter).with_writer(writer).with_ansi(false).try_init();
    Some(flushes)
}

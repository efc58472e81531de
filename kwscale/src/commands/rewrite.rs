//! `rewrite-rows`: restores the rows that time-series replicas lack.

use std::collections::HashMap;
use std::mem::discriminant;
use std::ops::Bound;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use kwdb_scale::parts::TS_REBALANCE;
use kwdb_scale::{
    Cluster, CureOptions, Cured, NodeRef, RewriteOutcome, RewriteProgress, Rewritten, RewrittenTable,
    RowStatus,
};
use serde_json::json;
use tokio::sync::oneshot::{self, Receiver};

use super::rows::{self, PROGRESS_INTERVAL, Window};
use crate::cli::Global;
use crate::failure::{Exit, Failure};
use crate::open::{open, prepare_journal_dir};
use crate::screen::cluster_name;
use crate::signals::StopSignals;
use crate::terminal::Ui;

pub(crate) struct Request {
    pub(crate) window: Window,
    pub(crate) wait: Duration,
    pub(crate) trusted: Vec<String>,
    pub(crate) cut: Option<Timestamp>,
    pub(crate) accepts_lost_deletes: bool,
    pub(crate) yes: bool,
}

pub(crate) async fn rewrite_rows(ui: &Ui, global: &Global, request: Request) -> Result<Exit, Failure> {
    if let Some(cut) = request.cut.filter(|cut| *cut > Timestamp::now()) {
        return Err(Failure::usage(format!(
            "--cut: {cut} lies in the future; give the time of the power cut"
        )));
    }

    let cluster = open(global).await?;
    prepare_journal_dir(&cluster, global, None)?;
    // The comparison can take hours, so say first what would keep it from leading to a rewrite.
    must_all_exist(&request.trusted, &cluster).await?;
    if !request.yes && !ui.can_ask {
        ui.say("there is no terminal to ask on, so this only switches balancing off and compares counts; pass --yes to compare values and write rows");
    }
    rows::say_window(ui, request.window);

    let result = cure(ui, &cluster, &request).await;
    let exit = match &result {
        Ok(Cured { seen, rewritten: Some(rewritten), .. }) => Some(conclude(ui, &request, seen, rewritten)?),
        _ => None,
    };
    say_next_steps(ui, &cluster, exit == Some(Exit::Done)).await;

    drop(result?);
    exit.ok_or_else(|| Failure::other("not confirmed: no row was written"))
}

async fn cure(ui: &Ui, cluster: &Cluster, request: &Request) -> Result<Cured, Failure> {
    let (signals_sender, signals) = oneshot::channel();
    let mut failure = None;
    let approve = |seen| {
        // Until then, a signal may end the process. Afterwards that would leave the setting of the rewrite on.
        let approval = ask(ui, cluster, request, seen).and_then(|seen| Ok((seen, StopSignals::watch()?)));
        let approved = approval.map_err(|error| failure = Some(error)).ok().and_then(|(seen, watcher)| {
            let _ = signals_sender.send(watcher);
            seen
        });
        std::future::ready(approved)
    };

    let options = CureOptions::default().wait(request.wait).window(request.window);
    let cured = tokio::select! {
        cured = cluster.cure_rows(options, approve, report_progress(ui)) => cured?,
        never = close_on_signal(ui, cluster, signals) => never,
    };
    failure.map_or(Ok(cured), Err)
}

fn ask(ui: &Ui, cluster: &Cluster, request: &Request, seen: RowStatus) -> Result<Option<RowStatus>, Failure> {
    let mut seen = seen.trust(request.trusted.iter().map(String::as_str));
    if let Some(cut) = request.cut {
        seen = seen.cut_at(cut);
    }
    if request.accepts_lost_deletes {
        seen = seen.accept_lost_deletes();
    }

    say_comparison(ui, &seen);
    show_tables_and_risks(ui, &seen, &request.trusted);
    if request.yes {
        return Ok(Some(seen));
    }

    let risk = if seen.may_revive_deleted_rows() { ", although deleted rows can come back" } else { "" };
    let name = cluster_name(Some(cluster.label()));
    let agrees =
        ui.confirm(&format!("Compare the values, and rewrite any missing rows, in {name}{risk}?"))?;
    Ok(agrees.then(|| seen.accept_lost_deletes()))
}

fn say_comparison(ui: &Ui, seen: &RowStatus) {
    ui.say(&seen.comparison);
    for warning in &seen.warnings {
        ui.say(warning);
    }
}

fn conclude(ui: &Ui, request: &Request, seen: &RowStatus, rewritten: &Rewritten) -> Result<Exit, Failure> {
    if !seen.has_values_to_compare() {
        say_comparison(ui, seen);
        let mut nothing = rewritten.clone();
        nothing.unrestored.clone_from(&seen.unrestored);
        print(ui, seen, &nothing)?;

        let needs_person = nothing.unrestored.is_some() || nothing.stopped_by.is_some();
        return Ok(if needs_person { Exit::NeedsPerson } else { rows::exit_of(seen) });
    }

    if !rewritten.is_complete() && request.window != (Bound::Unbounded, Bound::Unbounded) {
        ui.say(
            "the replicas are compared as a whole, so run this without --from and --to for any other hours",
        );
    }
    print(ui, seen, rewritten)?;

    let exit = exit_of(rewritten);
    if exit == Exit::Done {
        ui.say("next: after a power cut, send its last minutes again from their source");
    } else if rewritten.is_complete() {
        ui.say("not all other ranges could be compared, so run status --rows");
    }
    Ok(exit)
}

/// An id can be tested only once the cluster answers, and the cure does that in any case.
async fn must_all_exist(trusted: &[String], cluster: &Cluster) -> Result<(), Failure> {
    let inventory = cluster.inventory();
    let has_id = trusted.iter().any(|name| matches!(NodeRef::parse(name), NodeRef::Id(_)));
    let observation = if has_id { cluster.observe_briefly().await } else { None };

    let exists = |name: &&String| match NodeRef::parse(name) {
        NodeRef::Host(host) => inventory.hosts.contains_key(&host),
        NodeRef::Id(id) => observation.as_ref().is_none_or(|observation| observation.nodes.contains_key(&id)),
    };
    match trusted.iter().find(|name| !exists(name)) {
        Some(name) => Err(Failure::usage(format!(
            "--trust: '{name}' is neither a configured host nor the id of a node; status lists all members"
        ))),
        None => Ok(()),
    }
}

async fn say_next_steps(ui: &Ui, cluster: &Cluster, is_cured: bool) {
    let Some(observation) = cluster.observe_briefly().await else { return };
    let is_off = observation.setting(TS_REBALANCE).known() == Some(&Some("false"));

    if !is_cured {
        if is_off {
            ui.say("time-series balancing stays off until kwscale rewrite-rows, with a yes or --yes, has exited with 0");
        }
    } else if cluster.unfinished().await.is_ok_and(|unfinished| !unfinished.is_empty()) {
        ui.say("next: continue the unfinished operation: kwscale resume");
    } else if is_off {
        ui.say(format_args!(
            "time-series balancing was off before, and stays so; to switch it on:\n  SET CLUSTER SETTING {TS_REBALANCE} = true;"
        ));
    }
}

fn show_tables_and_risks(ui: &Ui, seen: &RowStatus, trusted: &[String]) {
    for table in seen.tables_to_rewrite() {
        let differing = seen.comparison.short.iter().chain(&seen.comparison.suspected);
        let replicas = Vec::from_iter(differing.filter(|replica| replica.table == table));
        let missing: u64 = replicas.iter().map(|replica| replica.expected.saturating_sub(replica.rows)).sum();
        let may_expire = replicas.iter().any(|replica| replica.has_retention);
        let caveat = if may_expire { "; it has a retention, so those may be expired rows" } else { "" };
        let rows = if missing == 1 { "row" } else { "rows" };
        ui.say(format_args!("  {table}: its replicas lack {missing} {rows} in the whole table{caveat}"));
    }

    ui.say("The values of the last minutes before the cut are compared in every table.");
    if !trusted.is_empty() {
        ui.say(format_args!(
            "Wherever replicas differ, the rows and values of {} are copied.",
            trusted.join(", ")
        ));
    }
    ui.say(Rewritten::RISKS);
}

async fn close_on_signal(ui: &Ui, cluster: &Cluster, signals: Receiver<StopSignals>) -> ! {
    let Ok(mut signals) = signals.await else { std::future::pending().await };
    loop {
        signals.next().await;
        ui.say("stopping: a cluster setting is restored first, which can take a minute");
        let cluster = cluster.clone();
        tokio::spawn(async move { cluster.close().await });
    }
}

fn report_progress(ui: &Ui) -> impl FnMut(RewriteProgress) + Send {
    let mut said_at = HashMap::new();
    move |progress| {
        let is_news = matches!(
            progress,
            RewriteProgress::Waiting(_) | RewriteProgress::Held(_) | RewriteProgress::Warning(_)
        );
        let last = said_at.get(&discriminant(&progress));
        if is_news || last.is_none_or(|last: &Instant| last.elapsed() >= PROGRESS_INTERVAL) {
            said_at.insert(discriminant(&progress), Instant::now());
            ui.say(progress);
        }
    }
}

fn print(ui: &Ui, seen: &RowStatus, rewritten: &Rewritten) -> Result<(), Failure> {
    let Rewritten { tables, stopped_by, unrestored, has_restored_balancing, .. } = rewritten;
    if *has_restored_balancing {
        ui.say("all replicas are equal, so time-series balancing is on again");
    }

    if ui.json() {
        ui.print_json(&json!({
            "schema": "kwscale.rewrite/v1",
            "before": seen.comparison,
            "tables": tables,
            "stopped_by": stopped_by,
            "unrestored": unrestored,
            "has_restored_balancing": has_restored_balancing,
        }))?;
    } else if let Some(finding) = stopped_by
        && tables.is_empty()
    {
        ui.print(finding);
    } else if tables.is_empty() && !seen.are_other_tables_equal() {
        ui.print("nothing was written, but a replica may be short; see that status shows all members up, and try again");
    } else if tables.is_empty() {
        ui.print("no short replica was found, so nothing was written");
    } else {
        // The keys of rows that were left out take a whole run to find again, so all are printed.
        ui.print(format_args!("{rewritten:#}"));
        return Ok(());
    }

    if let Some(statement) = unrestored {
        ui.say(format_args!("the setting of a rewrite is still on; once no rewrite runs, run:\n{statement}"));
    }
    Ok(())
}

fn exit_of(rewritten: &Rewritten) -> Exit {
    let may_be_cured = |table: &RewrittenTable| {
        matches!(table.outcome, RewriteOutcome::Equal | RewriteOutcome::NotCompared)
            && table.left_out.is_empty()
    };
    if !rewritten.tables.iter().all(may_be_cured) || rewritten.unrestored.is_some() {
        Exit::NeedsPerson
    } else if rewritten.is_complete() && rewritten.are_all_proven {
        Exit::Done
    } else {
        Exit::Refused
    }
}

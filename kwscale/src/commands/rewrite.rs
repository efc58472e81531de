//! `rewrite-rows`: restores the rows that time-series replicas lack.

use std::mem::discriminant;
use std::ops::Bound;
use std::time::Instant;

use jiff::Timestamp;
use kwdb_scale::core::observation::Observation;
use kwdb_scale::core::policy::TS_REBALANCE;
use kwdb_scale::{Cluster, NodeRef, RewriteOutcome, RewriteProgress, Rewritten, RewrittenTable, RowStatus};
use serde_json::json;

use super::rows::{self, PROGRESS_INTERVAL, Window};
use crate::cli::Global;
use crate::failure::{Exit, Failure};
use crate::open::open_with;
use crate::screen::cluster_name;
use crate::signals::StopSignals;
use crate::terminal::Ui;

pub(crate) struct Request {
    pub(crate) window: Window,
    pub(crate) trusted: Vec<String>,
    pub(crate) cut: Option<Timestamp>,
    pub(crate) yes: bool,
}

pub(crate) async fn rewrite_rows(ui: &Ui, global: &Global, request: Request) -> Result<Exit, Failure> {
    let Request { window, trusted, cut, yes } = request;
    if let Some(cut) = cut.filter(|cut| *cut > Timestamp::now()) {
        return Err(Failure::usage(format!(
            "--cut: {cut} lies in the future; give the time of the power cut"
        )));
    }

    let cluster = open_with(global, None).await?;
    // The comparison can take hours, so say first what would keep it from leading to a rewrite.
    let observation = cluster.observe().await?;
    must_all_exist(&trusted, &cluster, &observation)?;
    if observation.has_series() && is_balancing_on(&observation) {
        ui.say(format_args!(
            "if a replica turns out to be short, a rewrite needs: SET CLUSTER SETTING {TS_REBALANCE} = false;"
        ));
    }
    if observation.has_series() && !yes && !ui.can_ask {
        ui.say("there is no terminal to ask on, so this only compares counts; pass --yes to compare values and write rows");
    }

    let mut seen = rows::compare(ui, &cluster, window).await?.trust(trusted.iter().map(String::as_str));
    if let Some(cut) = cut {
        seen = seen.cut_at(cut);
    }
    ui.say(&seen.comparison);
    for warning in &seen.warnings {
        ui.say(warning);
    }
    if !seen.has_values_to_compare() {
        // An operation may have left balancing off until such a comparison.
        let may_change = (yes || ui.can_ask)
            && seen.comparison.doubted_ranges().is_empty()
            && seen.comparison.crashes.is_empty();
        let mut nothing = if may_change {
            cluster.rewrite_rows(&seen, report_progress(ui)).await?
        } else {
            Rewritten::default()
        };
        nothing.unrestored.clone_from(&seen.unrestored);
        print(ui, &seen, &nothing)?;

        let needs_person = nothing.unrestored.is_some() || nothing.stopped_by.is_some();
        return Ok(if needs_person { Exit::NeedsPerson } else { rows::exit_of(&seen) });
    }

    cluster.may_rewrite_rows(&seen).await?;
    show_tables_and_risks(ui, &seen, &trusted);
    let question = format!(
        "Compare the values, and rewrite the missing rows, in {}?",
        cluster_name(Some(cluster.label()))
    );
    if !yes && !ui.confirm(&question)? {
        return Err(Failure::other("not confirmed: nothing was done"));
    }

    let rewritten = rewrite_until_signal(ui, &cluster, &seen).await?;
    if !rewritten.is_complete() && window != (Bound::Unbounded, Bound::Unbounded) {
        ui.say(
            "the replicas are compared as a whole, so run this without --from and --to for any other hours",
        );
    }
    print(ui, &seen, &rewritten)?;

    let exit = exit_of(&seen, &rewritten);
    if exit == Exit::Done {
        say_next_steps(ui, &cluster).await;
    } else if rewritten.is_complete() {
        ui.say("not all other ranges could be compared, so run status --rows");
    }
    Ok(exit)
}

fn must_all_exist(trusted: &[String], cluster: &Cluster, observation: &Observation) -> Result<(), Failure> {
    let inventory = cluster.inventory();
    let exists = |name: &&String| match NodeRef::parse(name) {
        NodeRef::Host(host) => inventory.hosts.contains_key(&host),
        NodeRef::Id(id) => observation.nodes.contains_key(&id),
    };

    match trusted.iter().find(|name| !exists(name)) {
        Some(name) => Err(Failure::usage(format!(
            "--trust: '{name}' is neither a configured host nor the id of a node; status lists all members"
        ))),
        None => Ok(()),
    }
}

async fn say_next_steps(ui: &Ui, cluster: &Cluster) {
    ui.say("next: after a power cut, send its last minutes again from their source");

    // An unfinished operation restores balancing itself.
    if cluster.unfinished().await.is_ok_and(|unfinished| !unfinished.is_empty()) {
        ui.say("next: continue the unfinished operation: kwscale resume");
    } else if !cluster.observe().await.is_ok_and(|observation| is_balancing_on(&observation)) {
        ui.say(format_args!("next: switch balancing on:\n  SET CLUSTER SETTING {TS_REBALANCE} = true;"));
    }
}

fn is_balancing_on(observation: &Observation) -> bool {
    observation.setting(TS_REBALANCE).known() == Some(&Some("true"))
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

/// No signal ends the process, because that would leave the setting on.
async fn rewrite_until_signal(ui: &Ui, cluster: &Cluster, seen: &RowStatus) -> Result<Rewritten, Failure> {
    let mut signals = StopSignals::watch()?;
    let mut rewriting = std::pin::pin!(cluster.rewrite_rows(seen, report_progress(ui)));
    loop {
        tokio::select! {
            rewritten = &mut rewriting => return Ok(rewritten?),
            _ = signals.next() => {
                ui.say("stopping: a cluster setting is restored first, which can take a minute");
                let cluster = cluster.clone();
                tokio::spawn(async move { cluster.close().await });
            }
        }
    }
}

fn report_progress(ui: &Ui) -> impl FnMut(RewriteProgress) + Send {
    let mut last_kind = None;
    let mut said_at = Instant::now();
    move |progress| {
        let kind = discriminant(&progress);
        if last_kind.replace(kind) != Some(kind) || said_at.elapsed() >= PROGRESS_INTERVAL {
            ui.say(progress);
            said_at = Instant::now();
        }
    }
}

fn print(ui: &Ui, seen: &RowStatus, rewritten: &Rewritten) -> Result<(), Failure> {
    let Rewritten { tables, stopped_by, unrestored, has_restored_balancing, .. } = rewritten;
    if *has_restored_balancing {
        ui.say(
            "all replicas are equal, so the time-series balancing that an operation had left off is on again",
        );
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

fn exit_of(seen: &RowStatus, rewritten: &Rewritten) -> Exit {
    let may_be_cured = |table: &RewrittenTable| {
        matches!(table.outcome, RewriteOutcome::Equal | RewriteOutcome::NotCompared)
            && table.left_out.is_empty()
    };
    if !rewritten.tables.iter().all(may_be_cured) || rewritten.unrestored.is_some() {
        Exit::NeedsPerson
    } else if rewritten.is_complete() && seen.are_other_tables_equal() {
        Exit::Done
    } else {
        Exit::Refused
    }
}

//! Journals and performs what a cure of the rows does to time-series balancing, outside any run.
//!
//! The cure keeps no lock, so that a repair never waits for it. Its hold is therefore a journal that has ended at once,
//! with a plan that has no steps. The caller holds the lock during each call.

use std::collections::BTreeSet;

use super::settings::restore;
use crate::comparison::{Crash, ShortReplica, describe_loss};
use crate::journal::{Act, ActResult, End, JournalRecord, Ledger, Purpose, Record, StopReason, Stopped};
use crate::observation::Observation;
use crate::plan::Plan;
use crate::policy::TS_REBALANCE;
use crate::ports::{PortError, PortErrorKind, Ports};
use crate::rows::{Query, Rows};
use crate::warning::{Warning, WarningKind};

const PROVEN: &str = "the replicas of all time-series ranges are equal";

/// Switches balancing off, and [holds](Ledger::held_balancing) it in the empty journal of `ports`.
pub async fn hold_balancing(plan: Plan, ports: &Ports, obs: &Observation) -> Result<(), PortError> {
    let name = TS_REBALANCE.to_owned();
    let mut records = vec![Record::Begun { plan: Box::new(plan) }, Record::Admitted, Record::BalancingHeld];

    let answer = ports.facts.fetch(&obs.gateway, &Query::StoredSettings(vec![name.clone()])).await?;
    if let Rows::Settings(mut rows) = answer.rows {
        records.push(Record::SettingFound { name: name.clone(), stored: rows.pop().map(|row| row.value) });
    }

    // The end comes before the write, so that a kill leaves nothing to resume. A setting that is on has no holder.
    let act = Act::SetSetting { name, value: "false".to_owned(), old: Some("true".to_owned()) };
    records.extend(as_performed(0, act));
    records.push(Record::Ended {
        end: End::Done(vec![format!("{TS_REBALANCE} is false until the rows are proven")]),
    });
    append(ports, records).await?;

    ports.settings.set(&obs.gateway, TS_REBALANCE, "false").await
}

/// Records in the empty journal of `ports` what a count between two operations has found.
pub async fn record_findings(
    short: &[ShortReplica],
    crashes: &[Crash],
    plan: Plan,
    ports: &Ports,
) -> Result<(), PortError> {
    let mut records = vec![Record::Begun { plan: Box::new(plan) }, Record::Admitted];
    for node in BTreeSet::from_iter(short.iter().map(|replica| replica.node)) {
        let of_node = Vec::from_iter(short.iter().filter(|replica| replica.node == node).cloned());
        let warning = Warning::new(WarningKind::ShortReplica, describe_loss(&of_node)).with_node(node);
        records.push(Record::RowsShort { warning });
    }
    records.extend(crashes.iter().map(|crash| Record::CountCrashed { crash: crash.clone() }));

    records.push(Record::Ended { end: End::Done(vec!["the time-series rows need a person".to_owned()]) });
    append(ports, records).await
}

/// Records in the empty journal of `ports` that all replicas are equal, and restores the balancing of a `holder` that
/// has ended. A user who switches it off later then keeps it off.
pub async fn release_balancing(
    holder: Option<&Ledger>,
    plan: Plan,
    ports: &Ports,
    obs: &Observation,
) -> Result<(), PortError> {
    if let Some(holder) = holder
        && let Some(value) = holder.held_balancing().and_then(|saved| saved.old)
    {
        restore(holder, &*ports.settings, &obs.gateway, TS_REBALANCE, &value).await?;
    }

    let end = End::Done(vec![PROVEN.to_owned(), format!("{TS_REBALANCE} is as before")]);
    let proof = Record::RowsProven { is_complete: true };
    append(
        ports,
        vec![Record::Begun { plan: Box::new(plan) }, Record::Admitted, proof, Record::Ended { end }],
    )
    .await
}

/// Ends the hold of an operation that has `stopped`, and whose journal `ports` has. It stays stopped. Returns `true` if
/// that has restored balancing, which a pause or the plan may still need off.
///
/// A paused operation takes the setting over from another `holder`, and restores it at the end of its pause.
pub async fn end_hold(
    ledger: &Ledger,
    stopped: &Stopped,
    holder: Option<&Ledger>,
    by: String,
    ports: &Ports,
    obs: &Observation,
) -> Result<bool, PortError> {
    let mut records = vec![Record::ResumedTo { purpose: Purpose::Hold, by, seen: None }];

    // The proof covers the restarts so far.
    let restarted = ledger.find_restarted(obs).into_iter();
    let starts = restarted.filter_map(|(node, _)| Some((node.id, *node.started_at.known()?))).collect();
    records.push(Record::Started { starts });

    if let Some(holder) = holder
        && ledger.suspended.is_some()
    {
        records.extend(ledger.inherit(TS_REBALANCE, holder, obs));
    }

    let is_ours_to_restore = ledger.holds_balancing_for_rows() && ledger.suspended.is_none();
    let mut has_restored = false;
    if is_ours_to_restore
        && let Some(saved) = ledger.saved.get(TS_REBALANCE)
        && let Some(value) = saved.old.clone()
    {
        restore(ledger, &*ports.settings, &obs.gateway, TS_REBALANCE, &value).await?;
        records.extend(as_performed(
            ledger.cursor,
            Act::RestoreSetting { name: TS_REBALANCE.to_owned(), value },
        ));
        has_restored = true;
    }

    records.push(Record::RowsProven { is_complete: true });
    records.push(Record::Ended { end: stop_after_proof(ledger, &records, stopped.reason)? });
    append(ports, records).await?;
    Ok(has_restored)
}

/// Like any stop, it says what the operation has left changed.
fn stop_after_proof(ledger: &Ledger, records: &[Record], reason: StopReason) -> Result<End, PortError> {
    let mut ledger = ledger.clone();
    for record in records {
        ledger.apply(record).map_err(|error| PortError::new(PortErrorKind::Malformed, error.to_string()))?;
    }

    Ok(End::Stopped(Stopped {
        reason,
        message: format!("it has waited for a cure of the rows, and {PROVEN} now"),
        evidence: ledger.standing(reason),
        next: vec!["resume it".to_owned()],
    }))
}

fn as_performed(step: usize, act: Act) -> [Record; 2] {
    [Record::Intent { step, act }, Record::Outcome { step, result: ActResult::Done("set".to_owned()) }]
}

async fn append(ports: &Ports, records: Vec<Record>) -> Result<(), PortError> {
    let next = ports.journal.records().await?.len() as u64 + 1;
    for (seq, record) in (next..).zip(records) {
        ports.journal.append(&JournalRecord { seq, at: ports.clock.now(), record }).await?;
    }
    Ok(())
}

//! Adds what the journals and the lock say to a status.

use super::{RowsInJournals, Status, Unwatched};
use crate::cluster::Cluster;
use crate::error::Error;
use crate::history::{History, Past, State};
use crate::progress::NOT_SHARED;
use kwdb_scale_core::assess::{Finding, Severity};
use kwdb_scale_core::execute::SavedSetting;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::observation::shrinking::shrinking;
use kwdb_scale_core::policy::{TIME_UNTIL_DEAD, TS_REBALANCE};
use kwdb_scale_core::topology::{NodeClass, NodeId, format_node_ids};
use kwdb_scale_core::warning::Warning;

impl Cluster {
    /// Adds the running and the last operation. Errors go to [`Status::unknown`].
    pub(super) async fn add_operations(&self, status: &mut Status, observation: &Observation) {
        let mut note_error = |error: Error| status.unknown.push(format!("operations: {error}"));
        if let Err(error) = self.check_store().await {
            note_error(error);
        }
        let running = self.progress().await.map_err(&mut note_error).ok().flatten();
        let history = self.recent_history().await.map_err(note_error);

        let is_history_known = history.is_ok();
        let mut history = history.unwrap_or_default();
        if let Some(cluster) = observation.cluster_id.known() {
            history = history.only(cluster);
        }

        // An operation that holds the lock, but shows no progress here, runs on another machine.
        let elsewhere = match running {
            Some(_) => None,
            None => history.operations().find(|past| past.state() == State::Running),
        };
        if elsewhere.is_some() && self.store().is_none() {
            status.unknown.push(format!("progress within the current step: {NOT_SHARED}"));
        }

        let unfinished = history.unfinished();
        // An unfinished repair may have left `server.time_until_store_dead` lowered.
        let lowered = unfinished.iter().find_map(|past| past.ledger().lowered_dead_time(observation));
        status.findings.extend(lowered.as_ref().map(low_dead_time_finding));

        let holder = history.balancing_holder(observation);
        let resting = history.newest_unfinished().ok().flatten();
        let short =
            history.last_short_finding().or(resting).or(holder).map(Past::short_replicas).unwrap_or_default();
        status.findings.extend(holder.map(|holder| held_balancing_finding(holder, &short)));
        let resting = resting.filter(|past| past.state() != State::Running);
        status.findings.extend(resting.and_then(|past| uncompared_rows_finding(past, observation)));

        if is_history_known {
            let is_held = observation.settings.known().map(|_| holder.is_some());
            status.rows = Some(RowsInJournals { short_nodes: short.len(), is_held });
            status.leaving_without_record = nodes_leaving_without_record(&history, observation);
        }

        status.unfinished = unfinished.into_iter().cloned().collect();
        status.last = elsewhere.or(history.last()).cloned();
        status.last_progress = match &running {
            Some(running) => running.last_progress,
            None => {
                let last_if_unfinished = status.last.as_ref().filter(|past| !past.state().has_ended());
                last_if_unfinished.map(Past::last_progress)
            }
        };
        status.running = running;
    }

    /// Returns the leaving nodes if ranges are dropping replicas while no operation holds the lock.
    pub(super) async fn unwatched_decommission(&self, observation: &Observation) -> Option<Unwatched> {
        let ranges = shrinking(observation).known().map_or(0, |found| found.ranges.len());
        // If the lock cannot be read, assume that no operation guards these ranges.
        if ranges == 0 || self.lock_holder().await.is_some() {
            return None;
        }

        let nodes = observation.of_class(NodeClass::Leaving).map(|node| node.id).collect();
        Some(Unwatched { nodes, ranges })
    }
}

/// Returns the leaving nodes that neither the last operation nor an unfinished one has marked, for example
/// after a decommission by hand. Omits those that are already empty (`is_drained`).
fn nodes_leaving_without_record(history: &History, observation: &Observation) -> Vec<NodeId> {
    let mut operations = history.unfinished();
    operations.extend(history.last());

    observation
        .of_class(NodeClass::Leaving)
        .filter(|node| !node.is_drained())
        .map(|node| node.id)
        .filter(|id| !operations.iter().any(|past| past.ledger().marked.contains(id)))
        .collect()
}

fn low_dead_time_finding(saved: &SavedSetting) -> Finding {
    let message = format!(
        "a repair has lowered {TIME_UNTIL_DEAD} to {}, so any member that is down for one to two minutes is rebuilt",
        saved.ours
    );
    Finding::new("gone-known", Severity::Warn, message)
        .cure("stop no live member until that repair has ended or is undone")
}

fn held_balancing_finding(holder: &Past, short: &[Warning]) -> Finding {
    let mut message = format!(
        "the {} keeps {TS_REBALANCE} false, because the rows of time-series replicas are not proven equal",
        holder.goal()
    );
    for short in short {
        message.push_str(&format!("; {}", short.text));
    }

    let cure = match holder.state() {
        State::Running => "that operation switches it on once they are",
        _ => "kwscale rewrite-rows compares them, cures short replicas, and then switches it on",
    };
    Finding::new("ts-rebalance-off", Severity::Warn, message).cure(cure)
}

fn uncompared_rows_finding(unfinished: &Past, observation: &Observation) -> Option<Finding> {
    let ledger = unfinished.ledger();
    let restarted = Vec::from_iter(ledger.find_restarted(observation).iter().map(|(node, _)| node.id));

    let message = match ledger.why_data_is_held() {
        Some(why) => {
            format!("the {} holds the data still until the rows are proven, because {why}", unfinished.goal())
        }
        None if restarted.is_empty() => return None,
        None => format!(
            "since the {} last ran, {} restarted, and the rows are not compared; after a crash, a replica may be short",
            unfinished.goal(),
            format_node_ids(&restarted)
        ),
    };
    Some(
        Finding::new("rows-uncompared", Severity::Warn, message)
            .cure("run kwscale rewrite-rows, or resume it"),
    )
}

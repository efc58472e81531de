//! Finds out whether the disks of a node that was removed as gone may have rows that the cluster lacks.

use jiff::SignedDuration;
use kwdb_scale_core::assess::{Finding, Retry, Severity};
use kwdb_scale_core::comparison::{CRASH_CHECK, Comparison, Crash, Effort};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::safety::{Answer, Question};
use kwdb_scale_core::topology::{NodeId, format_node_ids};

use super::{Untested, note_once};
use crate::cluster::Cluster;
use crate::history::History;
use crate::history::row_evidence::Evidence;
use crate::rows::OnProgress;

const ASK_AGAIN: SignedDuration = SignedDuration::from_mins(1);

impl Cluster {
    /// Objects to each of the nodes that a repair has removed while other replicas lacked rows, and to each for
    /// which that is unknown for now. If no later try could tell, the rows are `untested`.
    pub(super) async fn look_for_fuller_copies(
        &self,
        answer: &mut Answer,
        untested: &mut Vec<Untested>,
        observation: &Observation,
        on_progress: OnProgress<'_>,
    ) {
        if !observation.has_series() {
            return;
        }
        let history = match self.history_with_running(observation).await {
            Ok(history) => history,
            Err(why) if answer.is_yes() => return answer.objections.push(unknown_history_objection(&why)),
            Err(_) => return,
        };

        let mut sampled = Vec::new();
        let mut uncounted = Vec::new();
        for node in answer.nodes.iter().filter_map(|id| observation.nodes.get(id)) {
            match Evidence::about(node, &history) {
                Evidence::None | Evidence::AllAgreed => {}
                Evidence::Uncounted => uncounted.push(node.id),
                Evidence::Sampled => sampled.push(node.id),
                Evidence::SampledAndRunning => answer.objections.push(running_repair_objection(node.id)),
                Evidence::Short => {
                    answer.objections.push(fuller_copy_objection(node.id, "its repair found short replicas"));
                }
            }
        }

        // A count takes long and can crash a member, which is not worth it for an answer that is no anyway.
        if !sampled.is_empty()
            && answer.is_yes()
            && let Some(crash) = self.crashes_in(&history, Some(observation)).first()
        {
            answer.objections.push(earlier_crash_objection(&sampled, crash));
        }
        if !sampled.is_empty() && answer.is_yes() {
            let rows = self.compare_rows_with(observation, Effort::Proof, None, on_progress).await;
            judge_comparison(answer, untested, &sampled, &rows, observation);
        }
        if !uncounted.is_empty() && answer.is_yes() {
            let why = format!(
                "no journal shows a count of rows for the removal of {}",
                format_node_ids(&uncounted)
            );
            note_untested_rows(answer, untested, &why);
        }
    }

    async fn history_with_running(&self, observation: &Observation) -> Result<History, String> {
        let cluster = observation.cluster_id.known().ok_or("the cluster's id is unknown")?;
        let history = self.history_of(cluster).await.map_err(|error| error.to_string())?;
        Ok(self.with_running(history).await)
    }
}

/// `rows` is the comparison of all ranges after the repair of the `nodes`.
fn judge_comparison(
    answer: &mut Answer,
    untested: &mut Vec<Untested>,
    nodes: &[NodeId],
    rows: &Comparison,
    observation: &Observation,
) {
    answer.evidence.push(rows.to_string());

    if let Some(replica) = rows.short.iter().chain(&rows.suspected).next() {
        for node in nodes {
            let objection = fuller_copy_objection(*node, "the remaining replicas differ");
            answer.objections.push(objection.evidence(replica.to_string()));
        }
    } else if rows.may_reach_more_later() {
        let mut objection = incomplete_comparison_objection(nodes, rows);
        objection.evidence.extend(describe_members_that_are_down(observation));
        answer.objections.push(objection);
    } else if !rows.are_all_equal() {
        note_untested_rows(answer, untested, "not all rows can be compared in this cluster");
    }
}

fn describe_members_that_are_down(observation: &Observation) -> impl Iterator<Item = String> {
    let members = observation.nodes.values().filter(|node| node.decommissioning == Fact::Known(false));
    members.filter(|node| node.is_healthy() == Fact::Known(false)).map(|node| format!("{} is down", node.id))
}

fn note_untested_rows(answer: &mut Answer, untested: &mut Vec<Untested>, why: &str) {
    note_once(untested, Untested::Rows);
    answer.evidence.push(format!(
        "{why}, so it is unknown whether these disks have rows that the cluster lacks; keep them unless status \
         --rows exits with 0"
    ));
}

fn incomplete_comparison_objection(nodes: &[NodeId], rows: &Comparison) -> Finding {
    let message = format!(
        "it is unknown whether {} may have the best copy of time-series rows, because not all of them could be compared",
        format_node_ids(nodes)
    );
    let objection = Finding::new(Question::SafeToWipe.name(), Severity::Refuse, message);

    if let Some(crash) = rows.crashes.first() {
        let cure = format!("keep these disks; {}: {}", crash.describe(), crash.cure());
        return objection.cure(cure).retry(Retry::NeedsPerson);
    }
    if let Some(failed) = rows.failed.first() {
        let cure = "if the counts time out, raise statement_timeout and deadline under [sql]; then ask again";
        return objection.evidence(failed.to_string()).cure(cure).retry(Retry::NeedsPerson);
    }
    objection
        .cure("ask again once status shows that all members are up, and that no range lacks a replica")
        .retry(Retry::After(ASK_AGAIN))
}

fn earlier_crash_objection(nodes: &[NodeId], crash: &Crash) -> Finding {
    let message = format!(
        "it is unknown whether {} may have the best copy of time-series rows, and none are counted, because {}",
        format_node_ids(nodes),
        crash.describe()
    );
    let cure = format!(
        "keep these disks; {}; ask again once it is removed, or a change has run with --accept {CRASH_CHECK}; or wipe \
         them by hand once status --rows exits with 0",
        crash.cure()
    );
    Finding::new(Question::SafeToWipe.name(), Severity::Refuse, message).cure(cure).retry(Retry::NeedsPerson)
}

fn unknown_history_objection(why: &str) -> Finding {
    let message =
        format!("it is unknown whether a repair has found short replicas, and so needs these disks: {why}");
    Finding::new(Question::SafeToWipe.name(), Severity::Refuse, message)
        .cure("ask again when the journals can be read")
        .retry(Retry::After(ASK_AGAIN))
}

fn running_repair_objection(node: NodeId) -> Finding {
    let message =
        format!("the repair of {node} still runs, and has compared only a sample of the time-series rows");
    Finding::new(Question::SafeToWipe.name(), Severity::Refuse, message)
        .cure("ask again when it has ended; all ranges are then compared")
        .retry(Retry::After(ASK_AGAIN))
}

fn fuller_copy_objection(node: NodeId, why: &str) -> Finding {
    let message = format!("{node} may have the best copy of time-series rows, because {why}");
    Finding::new(Question::SafeToWipe.name(), Severity::Refuse, message)
        .cure("check that the cluster has those rows, or copy the store; then wipe it by hand")
        .retry(Retry::NeedsPerson)
}

//! Finds out whether the disks of a node that has died may have rows that the cluster lacks.

use jiff::SignedDuration;
use kwdb_scale_core::assess::{Finding, Retry, Severity};
use kwdb_scale_core::comparison::{CRASH_CHECK, Comparison, Crash};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::safety::{Question, Untested};
use kwdb_scale_core::topology::{NodeId, format_node_ids};

use super::{Draft, Gap};
use crate::cluster::Cluster;
use crate::error::Error;
use crate::history::History;
use crate::history::row_evidence::Evidence;

const ASK_AGAIN: SignedDuration = SignedDuration::from_mins(1);
const HOW_TO_ACCEPT: &str =
    "check that the cluster has the newest rows, or copy the store, and add --accept rows";

/// The need for a comparison of all rows.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Counting {
    Needed,
    Needless,
}

impl Cluster {
    /// Judges the nodes by the journals, and by the comparison of all `rows` if one was made.
    pub(super) fn look_for_fuller_copies(
        &self,
        draft: &mut Draft<'_>,
        observation: &Observation,
        history: Result<History, Error>,
        counts_after_skip: bool,
        rows: Option<&Comparison>,
    ) -> Counting {
        if !observation.has_series() {
            return Counting::Needless;
        }
        let history = match own_operations(history, observation) {
            Ok(history) => history,
            Err(why) => {
                draft.answer.objections.push(unknown_history_objection(&why));
                return Counting::Needless;
            }
        };

        let mut uncompared = Vec::new();
        for id in draft.answer.nodes.clone() {
            let Some(node) = observation.nodes.get(&id) else { continue };
            match Evidence::about(node, &history) {
                Evidence::Vouched => {}
                Evidence::CountSkipped if !counts_after_skip => {
                    draft.leave_untested(Untested::Rows, skipped_count(id));
                }
                Evidence::CountSkipped | Evidence::Uncompared => uncompared.push(id),
                Evidence::RepairRuns => draft.answer.objections.push(running_repair_objection(id)),
                Evidence::Falsified => {
                    draft.leave_untested(Untested::Rows, true_nulls(id));
                    uncompared.extend(draft.accepts(Untested::Rows).then_some(id));
                }
                // Equal replicas are needed, but do not prove that this disk has nothing more.
                Evidence::Short => {
                    draft.leave_untested(Untested::Rows, once_short(id));
                    uncompared.extend(draft.accepts(Untested::Rows).then_some(id));
                }
            }
        }
        if uncompared.is_empty() {
            return Counting::Needless;
        }

        if let Some(rows) = rows {
            judge_comparison(draft, &uncompared, rows, observation);
        } else if let Some(crash) = self.crashes_in(&history, Some(observation)).first() {
            draft.answer.objections.push(earlier_crash_objection(&uncompared, crash));
        } else {
            return Counting::Needed;
        }
        Counting::Needless
    }
}

fn own_operations(history: Result<History, Error>, observation: &Observation) -> Result<History, String> {
    let cluster = observation.cluster_id.known().ok_or("the cluster's id is unknown")?;
    Ok(history.map_err(|error| error.to_string())?.only(cluster))
}

fn judge_comparison(draft: &mut Draft<'_>, nodes: &[NodeId], rows: &Comparison, observation: &Observation) {
    let answer = &mut draft.answer;
    answer.evidence.push(rows.to_string());

    if let Some(replica) = rows.short.iter().chain(&rows.suspected).next() {
        answer.objections.push(fuller_copy_objection(nodes).evidence(replica.to_string()));
    } else if rows.may_reach_more_later() {
        let mut objection = incomplete_comparison_objection(nodes, rows);
        objection.evidence.extend(describe_members_that_are_down(observation));
        answer.objections.push(objection);
    } else if !rows.are_all_equal() {
        draft.leave_untested(Untested::Rows, incomparable_rows(nodes));
    }
}

fn describe_members_that_are_down(observation: &Observation) -> impl Iterator<Item = String> {
    let members = observation.nodes.values().filter(|node| node.decommissioning == Fact::Known(false));
    members.filter(|node| node.is_healthy() == Fact::Known(false)).map(|node| format!("{} is down", node.id))
}

fn skipped_count(node: NodeId) -> Gap {
    Gap::lasting(
        format!(
            "it is unknown whether {node} has rows that the cluster lacks, because its repair has counted none"
        ),
        format!("add --count-rows to count them now; or {HOW_TO_ACCEPT}"),
    )
}

fn once_short(node: NodeId) -> Gap {
    Gap::lasting(
        format!(
            "{node} may have the best copy of time-series rows, because its removal has found short replicas"
        ),
        format!("make the replicas equal with kwscale rewrite-rows; then {HOW_TO_ACCEPT}"),
    )
}

fn true_nulls(node: NodeId) -> Gap {
    Gap::lasting(
        format!("{node} may have the only true values of a table whose copies have turned NULLs into zeros"),
        format!("see \"Dropped columns\" in docs/releases.md; then {HOW_TO_ACCEPT}"),
    )
}

fn incomparable_rows(nodes: &[NodeId]) -> Gap {
    let why = format!(
        "it is unknown whether the disks of {} have rows that the cluster lacks, because not all rows can be compared in \
         this cluster",
        format_node_ids(nodes)
    );
    Gap::lasting(why, HOW_TO_ACCEPT)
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
        .cure("ask again when it has ended")
        .retry(Retry::After(ASK_AGAIN))
}

fn fuller_copy_objection(nodes: &[NodeId]) -> Finding {
    let message = format!(
        "{} may have the best copy of time-series rows, because the remaining replicas differ",
        format_node_ids(nodes)
    );
    Finding::new(Question::SafeToWipe.name(), Severity::Refuse, message)
        .cure("keep these disks; make the replicas equal with kwscale rewrite-rows, check the newest rows, and ask again")
        .retry(Retry::NeedsPerson)
}

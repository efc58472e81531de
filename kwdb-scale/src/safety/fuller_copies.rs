//! Finds out whether the disks of a node that was removed as gone may have rows that the cluster lacks.

use kwdb_scale_core::assess::{Finding, Retry, Severity};
use kwdb_scale_core::comparison::{EXTENT_CHECK, Effort};
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::safety::{Answer, Question};
use kwdb_scale_core::topology::NodeId;
use kwdb_scale_core::warning::WarningKind;

use crate::cluster::Cluster;
use crate::history::{History, Past, Why};
use crate::rows::OnProgress;

/// What a repair knows of the rows of the survivors. The variants go from good to bad, and the worst
/// repair of a node decides.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
enum Evidence {
    AllAgreed,
    Uncounted,
    Sampled,
    SampledAndRunning,
    Short,
}

impl Evidence {
    fn of(repair: &Past) -> Self {
        let plan = &repair.ledger().plan;
        if repair.warnings().iter().any(|warning| warning.kind == WarningKind::ShortReplica) {
            Self::Short
        } else if plan.findings.iter().all(|finding| finding.check != EXTENT_CHECK) {
            Self::Uncounted
        } else if !plan.has_only_sampled_rows() {
            Self::AllAgreed
        } else if repair.why() == Some(Why::Running) {
            Self::SampledAndRunning
        } else {
            Self::Sampled
        }
    }

    fn about(node: NodeId, history: &History) -> Option<Self> {
        history.operations().filter(|past| past.ledger().plan.gone().contains(&node)).map(Self::of).max()
    }
}

impl Cluster {
    /// Objects to each of the nodes that a repair has removed while other replicas lacked rows. Says so if that
    /// is unknown.
    pub(super) async fn look_for_fuller_copies(
        &self,
        answer: &mut Answer,
        nodes: &[NodeId],
        observation: &Observation,
        on_progress: OnProgress<'_>,
    ) {
        if !observation.has_series() {
            return;
        }
        let Some(cluster) = observation.cluster_id.known() else { return };
        let history = match self.history_of(cluster).await {
            Ok(history) => self.with_running(history).await,
            Err(error) => {
                return answer.evidence.push(format!(
                    "it is unknown whether a repair has found short replicas, and so needs these disks: {error}"
                ));
            }
        };

        let mut sampled = Vec::new();
        for node in nodes {
            match Evidence::about(*node, &history) {
                None | Some(Evidence::AllAgreed) => {}
                Some(Evidence::Uncounted) => {
                    answer
                        .evidence
                        .push(caveat(&format!("no rows were counted before the repair of {node}")));
                }
                Some(Evidence::Sampled) => sampled.push(*node),
                Some(Evidence::SampledAndRunning) => answer.objections.push(running_repair_objection(*node)),
                Some(Evidence::Short) => {
                    answer.objections.push(fuller_copy_objection(*node, "its repair found short replicas"));
                }
            }
        }

        // A count takes long and can crash a member, which is not worth it for an answer that is no anyway.
        if !sampled.is_empty() && answer.is_yes() {
            self.compare_after_repair(answer, &sampled, observation, on_progress).await;
        }
    }

    async fn compare_after_repair(
        &self,
        answer: &mut Answer,
        nodes: &[NodeId],
        observation: &Observation,
        on_progress: OnProgress<'_>,
    ) {
        let rows = self.compare_rows_with(observation, Effort::Proof, None, on_progress).await;

        let difference = rows.short.iter().chain(&rows.suspected).next();
        answer.evidence.push(rows.to_string());

        for node in nodes {
            if let Some(replica) = difference {
                let objection = fuller_copy_objection(*node, "the remaining replicas differ");
                answer.objections.push(objection.evidence(replica.to_string()));
            } else if !rows.are_all_equal() {
                answer
                    .evidence
                    .push(caveat(&format!("not all rows could be compared after the repair of {node}")));
            }
        }
    }
}

fn caveat(why: &str) -> String {
    format!(
        "{why}, so it is unknown whether its disks have rows that the cluster lacks; keep them unless status --rows \
         exits with 0"
    )
}

fn running_repair_objection(node: NodeId) -> Finding {
    let message =
        format!("the repair of {node} still runs, and has compared only a sample of the time-series rows");
    Finding::new(Question::SafeToWipe.name(), Severity::Refuse, message)
        .cure("ask again when it has ended; all ranges are then compared")
        .retry(Retry::After(jiff::SignedDuration::from_mins(1)))
}

fn fuller_copy_objection(node: NodeId, why: &str) -> Finding {
    let message = format!("{node} may have the best copy of time-series rows, because {why}");
    Finding::new(Question::SafeToWipe.name(), Severity::Refuse, message)
        .cure("check that the cluster has those rows, or copy the store; then wipe it by hand")
        .retry(Retry::NeedsPerson)
}

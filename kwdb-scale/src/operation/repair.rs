//! Undoes the unfinished operations that block a repair, which is the removal of dead nodes.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _};
use kwdb_scale_core::execute::{End, Operation as CoreOperation, Progress, Purpose};
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::topology::NodeClass;
use kwdb_scale_core::warning::{Warning, WarningKind};
use kwdb_scale_local::operator;

use super::lock::HeldLock;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::history::{Past, Why};

/// A repair waits this long for an older operation to be undone.
const UNDO_DEADLINE: Duration = Duration::from_secs(180);
/// The deadline for each hook during that undo.
const HOOK_DEADLINE: Duration = Duration::from_secs(5);

impl Cluster {
    pub(crate) async fn operations_blocking_repair(&self, observation: &Observation) -> Vec<Past> {
        let Some(cluster) = observation.cluster_id.known() else { return Vec::new() };
        let history = self.recent_history().await.unwrap_or_default().only(cluster);
        let hinders =
            |past: &&Past| past.why() != Some(Why::Running) && past.ledger().hinders_repair(observation);
        history.unfinished().into_iter().filter(hinders).cloned().collect()
    }

    /// Makes a repair undo the operations that block it, after its preflight checks have passed. `id` is the
    /// repair's journal id.
    ///
    /// Does nothing for other operations, and for a repair that has begun or is no longer needed.
    pub(crate) async fn make_way_for_repair(
        &self,
        repair: &mut CoreOperation,
        id: &str,
        lock: Arc<HeldLock>,
    ) {
        let ledger = repair.ledger();
        let has_begun = ledger.cursor > 0 || ledger.attempted;
        if has_begun || !ledger.plan.request.operation.is_repair() {
            return;
        }

        // The caller holds the lock, so no other operation is running.
        let history = self.read_recent_history().await.unwrap_or_default().only(&ledger.plan.cluster_id);
        let mut others: Vec<Past> = history.unfinished().into_iter().cloned().collect();
        others.retain(|past| past.id() != id);
        if others.is_empty() {
            return;
        }

        // If the cluster cannot be read now, the preflight still refuses whatever blocks the repair.
        let Ok(observation) = &self.observe().await else { return };
        let is_removed = |id| observation.nodes.get(id).is_some_and(|node| node.class == NodeClass::Removed);
        if ledger.plan.gone().iter().all(is_removed) {
            return;
        }
        others.retain(|past| past.ledger().hinders_repair(observation));

        let ledgers = others.iter().map(|past| past.ledger().clone()).collect();
        let cluster = self.clone();
        let undo = async move {
            let mut notes = Vec::new();
            for past in others {
                notes.extend(cluster.undo_for_repair(&past, lock.clone()).await);
            }
            notes
        };
        repair.displace(ledgers, undo.boxed());
        repair.inherit_from_displaced(observation);
    }

    /// Undoes an operation, and returns its warnings and a note about it. A failure does not stop the repair.
    async fn undo_for_repair(&self, past: &Past, lock: Arc<HeldLock>) -> Vec<Progress> {
        let mut report = Vec::new();
        let undo = async {
            let mut undo = self.reopen(past, Some(Purpose::GiveWay), &operator(), lock).await?.operation;
            if let Some(hooks) = self.0.extras.hooks.clone() {
                undo.set_hooks(Arc::new(hooks.with_deadline_at_most(HOOK_DEADLINE)));
            }

            let events = undo.events();
            let end = undo.run().await;
            report = events.collect().await;
            report.retain(|progress| matches!(progress, Progress::Warning { .. }));
            Ok::<_, Error>(end)
        };

        let failure = match tokio::time::timeout(UNDO_DEADLINE, undo).await {
            Ok(Ok(End::Undone(lines))) => {
                let text = format!("the {} was ended first: {}", past.goal(), lines.join("; "));
                report.push(Progress::Note { text });
                return report;
            }
            Ok(Ok(end)) => end.to_string(),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("it took longer than {UNDO_DEADLINE:?}; resume it after the repair"),
        };

        let text = format!("the {} could not be undone completely: {failure}", past.goal());
        report.extend(Progress::from_warning(Warning::new(WarningKind::OtherOperation, text)));
        report
    }
}

//! Creates the executor of an operation that has run before.

use std::sync::Arc;

use kwdb_scale_core::execute::{Launch, Ledger, Operation as CoreOperation, Purpose, Resumer};
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::plan::gateways;
use kwdb_scale_core::ports::{Gateway, Ports};

use super::lock::HeldLock;
use crate::access::expected;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::history::{self, Past};

impl Cluster {
    /// Records that an operation is resumed, and creates its executor. `purpose` is `None` if it is to
    /// continue, and not to be undone or suspended.
    pub(crate) async fn reopen(
        &self,
        past: &Past,
        purpose: Option<Purpose>,
        by: &str,
        mut launch: Launch,
        lock: Arc<HeldLock>,
    ) -> Result<Reopened, Error> {
        let ledger = past.ledger();
        let journal = self.open_journal(past.id()).await?;

        // Settings that a newer operation has changed for good, or has taken over, must not be restored.
        if !ledger.saved.is_empty() {
            launch.ceded_settings = self
                .history_since(past.id(), &ledger.plan.cluster_id)
                .await?
                .lasting_settings_since(past.id());
        }

        // Other operations may have changed the members since the plan was made.
        let observation = self.observe_briefly().await;
        let members = current_gateways(ledger, observation.as_ref());
        let expected = Some(expected::by_plan(&ledger.plan, &members));
        let ports = self.acting_ports(expected, &members, journal).await?;
        launch.members = observation;

        // The event log may show that the last run went on after its last record in the journal.
        let seen = (past.last_seen() > past.last_record()).then_some(past.last_seen());
        let resumer = Resumer { by: history::truncate_name(by), purpose, seen };
        let operation =
            CoreOperation::resume_with(Ports { lock, ..ports.clone() }, Some(resumer), launch).await;
        let operation = operation.map_err(|e| self.execution_error(e))?;
        Ok(Reopened { operation, ports })
    }
}

/// Returns the remaining members that the observation shows, or else those that the journal has.
fn current_gateways(ledger: &Ledger, observation: Option<&Observation>) -> Vec<Gateway> {
    let Some(observation) = observation else { return ledger.gateways.clone() };

    let leaving = ledger.plan.change.remove.iter().copied().collect();
    let members = gateways(observation, &ledger.plan.request, &leaving);
    if members.is_empty() { ledger.gateways.clone() } else { members }
}

/// An operation that has been resumed, and has not run yet.
pub(crate) struct Reopened {
    pub(crate) operation: CoreOperation,
    pub(super) ports: Ports,
}

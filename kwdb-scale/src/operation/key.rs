//! Finds the operation that has the key of a start.

use kwdb_scale_core::plan::Plan;
use kwdb_scale_core::ports::{PortError, PortErrorKind};

use super::handle::Operation;
use crate::cluster::Cluster;
use crate::error::{Error, ErrorReason};
use crate::history::{Past, State};

impl Cluster {
    pub(super) async fn operation_with_key(
        &self,
        key: &str,
        plan: &Plan,
    ) -> Result<Option<Operation>, Error> {
        let Some(past) = self.find_by_key(key, plan).await? else { return Ok(None) };
        self.attach(past).await.map(Some)
    }

    /// Fails if the key belongs to another plan.
    pub(crate) async fn find_by_key(&self, key: &str, plan: &Plan) -> Result<Option<Past>, Error> {
        let Some(past) = self.find_operation(key, has_spent_its_key).await? else { return Ok(None) };
        if past.ledger().plan.id == plan.id {
            return Ok(Some(past));
        }

        let why = format!(
            "its key belongs to the {} ({}); give each plan a key of its own",
            past.goal(),
            past.id()
        );
        let error = PortError::new(PortErrorKind::Config, why);
        Err(Error::because(ErrorReason::KeyReused, format!("plan {} is not started", plan.id), error))
    }
}

/// A start that was refused has changed nothing, so it may be repeated.
pub(super) fn has_spent_its_key(past: &Past) -> bool {
    past.state() != State::Refused
}

//! Starts a plan at most once for each key.

use std::time::Duration;

use kwdb_scale_core::plan::{Plan, Start};
use kwdb_scale_core::ports::{PortError, PortErrorKind};
use tokio::time::{Instant, sleep};

use super::handle::Operation;
use super::pause_request::POLL;
use crate::cluster::Cluster;
use crate::error::{Error, ErrorReason};
use crate::history::Past;
use crate::review::validate::validate_plan;
use crate::spec::SpecError;

/// The time for which a start waits for another one of the same plan, which has the lock but no journal yet.
const RIVAL_DEADLINE: Duration = Duration::from_secs(10);

impl Cluster {
    /// Starts a plan, unless a journal has the key in its id.
    pub(super) async fn start_once(&self, order: Start, key: &str) -> Result<Operation, Error> {
        let plan = &order.plan;
        validate_plan(plan, None)?;
        if order.key.as_deref() == Some("") {
            return Err(Error::Spec(SpecError::new(
                None,
                "key: it is empty; give each plan a key of its own",
            )));
        }

        let give_up_at = Instant::now() + RIVAL_DEADLINE;
        loop {
            if let Some(operation) = self.operation_with_key(key, plan).await? {
                return Ok(operation);
            }

            // The other start may have come and gone before this one has taken the lock.
            let must_be_first = |_| async {
                match self.find_operation(key, |_| true).await? {
                    Some(_) => Err(Error::Ended("an operation has this key already".to_owned())),
                    None => Ok(()),
                }
            };
            let error = match self.start_after(order.clone(), must_be_first).await {
                Ok(operation) => return Ok(operation),
                Err(error) => error,
            };

            // The operation of that start can also be the reason for any other error.
            let holder = self.ports().lock.holder().await.ok().flatten();
            let has_rival =
                matches!(error, Error::Busy(_)) && holder.is_none_or(|holder| holder.contains(&plan.id));
            if let Some(operation) = self.operation_with_key(key, plan).await? {
                return Ok(operation);
            }
            if !has_rival || Instant::now() >= give_up_at {
                return Err(error);
            }
            sleep(POLL).await;
        }
    }

    async fn operation_with_key(&self, key: &str, plan: &Plan) -> Result<Option<Operation>, Error> {
        let Some(past) = self.find_by_key(key, plan).await? else { return Ok(None) };
        self.attach(past).await.map(Some)
    }

    /// Fails if the key belongs to another plan.
    pub(crate) async fn find_by_key(&self, key: &str, plan: &Plan) -> Result<Option<Past>, Error> {
        let Some(past) = self.find_operation(key, |_| true).await? else { return Ok(None) };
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

//! Takes the operation lock and shares it with the executor.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use jiff::Timestamp;
use kwdb_scale_core::execute::{ExecuteError, Progress};
use kwdb_scale_core::plan::Plan;
use kwdb_scale_core::ports::{LockGuard, OperationLock, PortError, PortErrorKind};
use kwdb_scale_core::warning::{Warning, WarningKind};
use tracing::Instrument as _;

use crate::cluster::Cluster;
use crate::error::Error;
use crate::history::store::Store;

const CLAIM_RETRY: Duration = Duration::from_millis(500);
const OTHERS_ARE_OUT: &str = "the store's lock keeps other machines out now";

/// A lock that this process holds. Acquiring it shares the guard, so that a call takes the lock only once.
#[derive(Clone, Debug)]
pub(crate) struct HeldLock {
    guard: Arc<dyn LockGuard>,
    cluster: String,
}

impl HeldLock {
    /// Releases the lock for all clones. Dropping them does so too, but may not finish before the process
    /// exits.
    pub(crate) async fn unlock(&self) {
        if let Err(error) = self.guard.release().await {
            tracing::warn!(cluster = self.cluster, error = %error.chain(), "the operation lock is left to expire");
        }
    }

    pub(super) async fn unlock_on_error<T, E>(
        &self,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let result = work.await;
        if result.is_err() {
            self.unlock().await;
        }
        result
    }
}

#[async_trait]
impl OperationLock for HeldLock {
    async fn acquire(&self, _label: &str) -> Result<Box<dyn LockGuard>, PortError> {
        Ok(Box::new(self.clone()))
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl LockGuard for HeldLock {
    fn held_until(&self) -> Option<Timestamp> {
        self.guard.held_until()
    }

    async fn extend(&self, length: Duration) -> Result<(), PortError> {
        self.guard.extend(length).await
    }

    fn shorten(&self) {
        self.guard.shorten();
    }

    fn lapses(&self) -> Result<u32, PortError> {
        self.guard.lapses()
    }

    /// Does nothing, because a repair shares the lock with the operations that it undoes.
    async fn release(&self) -> Result<(), PortError> {
        Ok(())
    }
}

impl Cluster {
    /// Other processes see the lock under `label`.
    pub(crate) async fn lock(&self, label: &str) -> Result<Arc<HeldLock>, Error> {
        self.check_store().await?;

        self.hold(self.ports().lock.acquire(label)).await
    }

    /// If the lock's last holder has died during an action, others must wait for that action's deadline, but
    /// a repair need not.
    pub(crate) async fn lock_for_repair(&self, label: &str) -> Result<Arc<HeldLock>, Error> {
        // If the shared store belongs to another cluster, this makes the repair use this machine's lock.
        self.identify_store().await;

        self.hold(self.ports().lock.acquire_for_repair(label)).await
    }

    /// The label of the lock contains the id of the plan.
    pub(super) async fn is_locked_for(&self, plan: &Plan) -> bool {
        self.ports().lock.holder().await.ok().flatten().is_some_and(|holder| holder.contains(&plan.id))
    }

    async fn hold(
        &self,
        acquiring: impl Future<Output = Result<Box<dyn LockGuard>, PortError>>,
    ) -> Result<Arc<HeldLock>, Error> {
        let cluster = self.label().to_owned();
        let guard = acquiring.instrument(tracing::info_span!("lock", cluster)).await;
        let guard = guard.map_err(|error| self.lock_error(error))?.into();
        Ok(Arc::new(HeldLock { guard, cluster }))
    }

    /// Keeps trying to take the shared store's lock for a repair that runs on a local journal, so that no
    /// other machine starts an operation. Publishes each change of the result. It never returns, and does
    /// nothing for other operations.
    pub(super) async fn keep_others_out(&self, publish: impl Fn(Progress)) -> ! {
        let Some(claim) = self.0.extras.store.as_ref().and_then(Store::claim) else { pending().await };

        let mut reported = None;
        loop {
            // Once the store answers, it may turn out to belong to another cluster. `store` then returns
            // `None`.
            self.identify_store().await;
            let Some(store) = self.store() else { pending().await };

            let warning = claim.hold_lock(&**store).await.err().map(|error| lock_warning(&error));
            if warning != reported {
                match warning.clone() {
                    Some(warning) => publish(Progress::warning(warning)),
                    None => publish(Progress::Note { text: OTHERS_ARE_OUT.to_owned() }),
                }
                reported = warning;
            }
            tokio::time::sleep(CLAIM_RETRY).await;
        }
    }

    /// Converts an error from taking the lock. Returns [`Error::Busy`] only if another operation holds it.
    pub fn lock_error(&self, error: PortError) -> Error {
        let running = self.running_in_folder();
        if error.kind() != PortErrorKind::Denied {
            return Error::port("cannot take the operation lock", error);
        }
        let Ok(Some(running)) = running else { return Error::Busy(error) };

        if let Some(other) = self.other_cluster_of(&running) {
            let label = running.label.iter().map(|label| format!("'{}' ", label.escape_debug()));
            let why = format!(
                "the cluster {}with the id {other} shares this journal directory and its lock, and runs a {}; pause \
                 that with its own configuration, or wait for its end if it is a repair; once both are idle, give \
                 each cluster its own journal directory",
                String::from_iter(label),
                running.goal
            );
            return Error::Busy(PortError::new(PortErrorKind::Denied, why));
        }

        let by = running.by.as_deref().unwrap_or("somebody");
        let since = running.since.strftime("%Y-%m-%d %H:%M:%SZ");
        let why = format!(
            "another operation is running: {running}; started by {by}, {since} (process {}); \
             wait for it or stop it",
            running.pid
        );
        Error::Busy(PortError::new(PortErrorKind::Denied, why))
    }

    pub(super) fn execution_error(&self, error: ExecuteError) -> Error {
        match error {
            ExecuteError::Lock(error) => self.lock_error(error),
            ExecuteError::Journal(error) => Error::port("the journal failed", error),
            ExecuteError::Unsound { plan, violations } => Error::Unsound { plan, violations },
            ExecuteError::Ended(_) => Error::Ended(error.to_string()),
            other => {
                let error = PortError::new(PortErrorKind::Config, other.to_string());
                Error::port("the operation cannot begin", error)
            }
        }
    }
}

fn lock_warning(error: &PortError) -> Warning {
    let text = if error.kind() == PortErrorKind::Denied {
        "another process has the store's lock, and may change the cluster; this repair continues"
    } else {
        "the store cannot be used, so only this machine is locked"
    };
    Warning::new(WarningKind::NotLocked, text)
}

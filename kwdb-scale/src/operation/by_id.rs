//! Controls an operation by its id, wherever it runs.

use std::time::Duration;

use futures_util::future::BoxFuture;
use kwdb_scale_core::plan::Plan;
use kwdb_scale_core::ports::{PortError, PortErrorKind};
use tokio::time::{sleep, timeout};

use super::handle::Operation;
use super::resume::ResumeOptions;
use crate::cluster::Cluster;
use crate::error::{Error, ErrorReason};
use crate::history::{Past, State, plan_in_id};

/// A run holds the lock a moment before its first record, and a moment after it has reported its end.
const HANDOVER_DEADLINE: Duration = Duration::from_secs(10);
const HANDOVER_POLL: Duration = Duration::from_millis(20);

/// # Controlling an operation by its id
impl Cluster {
    /// Returns the handle of an operation, which may run in any process, rest, or have ended. Another machine can be
    /// reached only through a shared [store](crate::ClusterBuilder::store).
    ///
    /// ```no_run
    /// # async fn example(cluster: kwdb_scale::Cluster, id: &str) -> Result<(), kwdb_scale::Error> {
    /// cluster.operation(id).await?.by("console:ada").pause().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails with [`ErrorReason::NoSuchOperation`] if no journal has this id, as for an empty plan, and with [`Error::OtherCluster`] if it
    /// belongs to another cluster.
    pub async fn operation(&self, id: &str) -> Result<Operation, Error> {
        self.find_and_attach(id).await
    }

    fn find_and_attach<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<Operation, Error>> {
        Box::pin(async move {
            if let Some(operation) = self.running_here().filter(|operation| operation.id() == id) {
                return Ok(operation);
            }

            self.identify_store().await;
            let _ = timeout(HANDOVER_DEADLINE, self.await_first_record(id)).await;
            let past = self.must_read_operation(id).await?;
            self.must_be_of_this_cluster(&past).await?;
            self.attach(past).await
        })
    }

    /// A start without a key returns before its task has written the journal. Both its id and its lock name the plan.
    async fn await_first_record(&self, id: &str) {
        let is_starting = async || {
            let holder = self.ports().lock.holder().await.ok().flatten().unwrap_or_default();
            plan_in_id(id).is_some_and(|plan| holder.contains(plan))
        };
        while matches!(self.0.journals.first(id).await, Ok(None)) && is_starting().await {
            sleep(HANDOVER_POLL).await;
        }
    }

    async fn must_read_operation(&self, id: &str) -> Result<Past, Error> {
        const LONGEST_ID: usize = 249;

        let is_possible = (1..=LONGEST_ID).contains(&id.len()) && !id.contains(['/', '\0']);
        let past = if is_possible { self.read_operation(id).await? } else { None };
        past.ok_or_else(|| {
            let error =
                PortError::new(PortErrorKind::NotFound, "no journal has this id; look it up in the history");
            let id = id.get(..id.floor_char_boundary(LONGEST_ID)).unwrap_or_default();
            Error::because(ErrorReason::NoSuchOperation, format!("operation '{}'", id.escape_debug()), error)
        })
    }

    pub(super) async fn await_unlock(&self, plan: &Plan) {
        let unlocked = async {
            while self.is_locked_for(plan).await {
                sleep(HANDOVER_POLL).await;
            }
        };
        let _ = timeout(HANDOVER_DEADLINE, unlocked).await;
    }
}

/// These methods act on the operation as it is now, also if the run of this handle has ended.
impl Operation {
    /// Reads its journal, which has its [state](Past::state), and who has asked for what.
    ///
    /// # Errors
    /// Fails if the journal cannot be read. An empty plan has none.
    pub async fn past(&self) -> Result<Past, Error> {
        // A start without a key returns before its task has written the first record.
        let id = self.id();
        let mut events = self.shared().subscribe_from_now();
        loop {
            match self.cluster().must_read_operation(&id).await {
                Err(error)
                    if error.reason() == Some(ErrorReason::NoSuchOperation) && self.shared().is_running() =>
                {
                    events.next().await;
                }
                read => return read,
            }
        }
    }

    /// Resumes the operation in this process, and returns the handle of that run. This ends a pause. If it runs
    /// already, returns the handle of the current run. [`Cluster::resume`] says what becomes of stored requests.
    ///
    /// # Errors
    /// See [`Cluster::resume`].
    pub async fn resume(&self) -> Result<Self, Error> {
        self.resume_with(ResumeOptions::default()).await
    }

    /// Like [`resume`](Self::resume), with options. They have no effect on a run that has begun.
    ///
    /// # Errors
    /// See [`Cluster::resume`].
    pub async fn resume_with(&self, mut options: ResumeOptions) -> Result<Self, Error> {
        let by = options.by.get_or_insert_with(|| self.requester()).clone();
        let past = self.past().await?;
        let run = match past.state() {
            State::Running => self.cluster().attach(past).await?,
            _ => self.cluster().resume_with(&past, options).await?,
        };
        Ok(run.by(by))
    }
}

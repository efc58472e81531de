//! Suspends operations that run elsewhere or have stopped.

use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale_core::execute::Purpose;
use kwdb_scale_local::operator;
use tokio::time::{sleep, timeout};

use super::handle::Operation;
use super::pause_request::{
    FILE_NAME, POLL, cannot_pause, may_suspend, remove_request_file, write_request_file,
};
use super::resume::ResumeOptions;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::history::{Past, State, truncate_name};

/// The time that a running operation has to confirm a request.
const CONFIRMATION_DEADLINE: Duration = Duration::from_secs(10);

/// # Pausing
impl Cluster {
    /// [Suspends](Operation::suspend) an operation that was stopped or interrupted, as a task. This runs no
    /// hook, drain or stop. For one that is running, use [`suspend_running`](Self::suspend_running).
    ///
    /// The journal records the request before this returns. After a crash, resuming the operation completes
    /// the suspension.
    ///
    /// If the future is dropped, the task does not start and the lock is released. If the journal already has
    /// the request, the operation is listed as [interrupted](State::Interrupted).
    ///
    /// ```no_run
    /// # async fn example(cluster: kwdb_scale::Cluster, past: kwdb_scale::Past) -> Result<(), Box<dyn std::error::Error>> {
    /// if let Err(stopped) = cluster.suspend(&past).await?.wait().await {
    ///     assert_eq!(stopped.reason(), Some(kwdb_scale::StopReason::Suspended));
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::Port`] with [`CannotPause`](crate::ErrorReason::CannotPause)
    /// if it removes dead nodes or is being undone. See also [`resume`](Self::resume).
    #[doc(alias = "pause")]
    pub async fn suspend(&self, past: &Past) -> Result<Operation, Error> {
        self.suspend_with(past, ResumeOptions::default()).await
    }

    pub(super) async fn suspend_with(&self, past: &Past, options: ResumeOptions) -> Result<Operation, Error> {
        may_suspend(past.ledger())?;
        self.run_again(past, Some(Purpose::Suspend), options).await
    }

    /// Asks a [running](Self::running) operation to [suspend](Operation::suspend) itself, in whichever
    /// process it runs. Another machine can be reached only through a shared
    /// [store](crate::ClusterBuilder::store). Returns when its journal has the request, which is after its
    /// current action, or when it has ended. No other operation is paused in its place.
    ///
    /// If the future is dropped after its first poll, the request stands, but it may not be in the journal
    /// yet.
    ///
    /// ```no_run
    /// # async fn example(cluster: kwdb_scale::Cluster) -> Result<(), Box<dyn std::error::Error>> {
    /// let history = cluster.history().await?;
    /// if let Some(past) = history.operations().find(|past| past.state() == Some(kwdb_scale::State::Running)) {
    ///     cluster.suspend_running(past).await?;
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::Port`] with [`CannotPause`](crate::ErrorReason::CannotPause) if it removes dead
    /// nodes, is being undone, does not react, or is interrupted before it records the request.
    #[doc(alias = "pause")]
    pub async fn suspend_running(&self, past: &Past) -> Result<(), Error> {
        self.ask_to_suspend(past, &operator()).await
    }

    pub(super) async fn ask_to_suspend(&self, past: &Past, by: &str) -> Result<(), Error> {
        may_suspend(past.ledger())?;
        let by = truncate_name(by);
        if let Some(run) = self.running_in_memory().filter(|run| run.live().snapshot.id == past.id())
            && let Some(canceller) = &run.canceller
        {
            may_suspend(&run.live().ledger)?;
            canceller.by(by).suspend_at(Timestamp::MIN);
        } else if self.runs_elsewhere(past).await? {
            self.must_be_of_this_cluster(past).await?;
            // The request names no operation. It goes to the holder of the lock, which was just seen to be
            // `past`.
            match self.store() {
                Some(store) => store.request_pause_by(&by).await.map_err(|e| cannot_pause(e.chain()))?,
                None => self.ask_other_process(&by).await?,
            }
        }

        self.await_pause_record(past).await
    }

    /// Waits until the journal of `past` shows the request to pause, or the end of its run. Fails if it no
    /// longer runs without either. This needs no deadline, because each action of the operation has one.
    async fn await_pause_record(&self, past: &Past) -> Result<(), Error> {
        loop {
            // Ask before reading the journal, so that the last records of an operation are not missed.
            let is_running = self.handle_if_running_here(past).is_some()
                || matches!(self.progress().await, Ok(Some(running)) if running.id == past.id())
                // A run that has only just begun has logged no event in the store.
                || (self.store().is_some() && self.is_locked_for(&past.ledger().plan).await);
            let current =
                Past::read(&*self.0.journals, past.id()).await.map_err(|e| Error::port("the journals", e))?;
            let has_ended =
                |current: &Past| current.ledger().ended.is_some() && current.state() != State::Interrupted;
            if current.is_some_and(|current| current.ledger().is_suspending() || has_ended(&current)) {
                return Ok(());
            }

            if !is_running {
                return Err(cannot_pause(match self.store() {
                    Some(_) => "its process has died or is cut off; pause it again to take it over",
                    None => {
                        "it was interrupted, or runs on another machine; pause it again where it last ran"
                    }
                }));
            }
            sleep(POLL).await;
        }
    }

    fn handle_if_running_here(&self, past: &Past) -> Option<Operation> {
        self.running_here().filter(|operation| operation.id() == past.id())
    }

    async fn runs_elsewhere(&self, past: &Past) -> Result<bool, Error> {
        Ok(self.read_operation(past.id()).await?.is_some_and(|now| now.state() == State::Running))
    }

    /// Asks another process on this machine to pause, by creating a file. That process confirms the request
    /// by removing the file.
    async fn ask_other_process(&self, by: &str) -> Result<(), Error> {
        let directory = self
            .journal_directory()
            .ok_or_else(|| cannot_pause("another handle runs it; suspend it there"))?;
        let file = directory.join(FILE_NAME);
        write_request_file(directory, by)
            .map_err(|e| cannot_pause(format!("{} cannot be written: {e}", file.display())))?;

        let confirmed = async {
            while file.exists() && matches!(self.running(), Ok(Some(_))) {
                sleep(POLL).await;
            }
        };
        let result = timeout(CONFIRMATION_DEADLINE, confirmed).await;
        remove_request_file(directory);

        result.map_err(|_| {
            let freeze = self.running().ok().flatten().and_then(|running| running.describe_freeze());
            cannot_pause(
                freeze
                    .as_deref()
                    .unwrap_or("its process does not react; stop it with Ctrl-C, then pause again"),
            )
        })
    }
}

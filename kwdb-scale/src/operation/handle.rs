//! The handle by which a caller follows, stops, pauses or undoes a running operation.

use std::fmt;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use kwdb_scale_core::execute::{End, Ledger, StopReason, Stopped as CoreStopped};
use kwdb_scale_core::ports::Means;
use kwdb_scale_core::warning::Warning;
use kwdb_scale_local::operator;
use tokio::runtime;
use tokio::sync::OnceCell;

use super::outcome::{Proof, Stopped, interruption};
use crate::cluster::{Cluster, OPTIONAL_READ_DEADLINE};
use crate::error::Error;
use crate::history::{Past, State, truncate_name};
use crate::progress::{Events, SharedRun, Snapshot};

const NOT_FOLLOWED: &str = "it is no longer followed, and may go on in another process";

/// A handle of an operation. Clones refer to the same operation, and dropping them does not stop it.
///
/// A *run* lasts from a start or a resume to the next stop or the end. The handle shows the progress and the result of
/// one run, which is a task of this process, or was found by [`Cluster::operation`].
///
/// Call [`Cluster::close`] before your process exits. [`Cluster::unfinished`](crate::Cluster::unfinished)
/// lists the operation at the next start, and does so after a crash too.
///
/// Core's [`Operation`](kwdb_scale_core::execute::Operation) of the same name is the executor inside this
/// task. A service does not need it.
#[derive(Clone)]
pub struct Operation(Arc<Handle>, Option<String>);

struct Handle {
    shared: Arc<SharedRun>,
    cluster: Cluster,
    stopped: OnceCell<Stopped>,
    /// Runs the write of a request that was made without awaiting it.
    runtime: runtime::Handle,
}

impl Cluster {
    pub(crate) fn running_here(&self) -> Option<Operation> {
        self.0.last.running().map(|shared| Operation::new(shared, self))
    }
}

impl fmt::Debug for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Operation").field(&self.snapshot()).finish()
    }
}

impl Operation {
    pub(super) fn new(shared: Arc<SharedRun>, cluster: &Cluster) -> Self {
        Self(
            Arc::new(Handle {
                shared,
                cluster: cluster.clone(),
                stopped: OnceCell::new(),
                runtime: runtime::Handle::current(),
            }),
            None,
        )
    }

    pub(crate) fn shared(&self) -> &SharedRun {
        &self.0.shared
    }

    pub(super) fn cluster(&self) -> &Cluster {
        &self.0.cluster
    }

    pub(super) fn runtime(&self) -> &runtime::Handle {
        &self.0.runtime
    }

    pub(super) fn requester(&self) -> String {
        self.1.clone().unwrap_or_else(operator)
    }

    /// Returns a handle whose requests the [journal](crate::Past::interventions) records under this name, of which it
    /// keeps 64 characters. The default is the user and machine that run this process.
    #[must_use]
    pub fn by(&self, who: impl AsRef<str>) -> Self {
        Self(self.0.clone(), Some(truncate_name(who.as_ref())))
    }

    /// Returns the id of its journal.
    pub fn id(&self) -> String {
        self.0.shared.live().snapshot.id.clone()
    }

    /// Returns its current progress.
    pub fn snapshot(&self) -> Snapshot {
        self.0.shared.live().snapshot.clone()
    }

    /// Returns the warnings of this run so far, followed by those that the [journal](crate::Past::warnings)
    /// has from earlier runs.
    pub fn warnings(&self) -> Vec<Warning> {
        let live = self.0.shared.live();
        let mut earlier = live.ledger.warnings();
        earlier.retain(|warning| !live.snapshot.warnings.contains(warning));
        [live.snapshot.warnings.clone(), earlier].concat()
    }

    /// Returns the state that the journal records: marked nodes, joined hosts and changed settings.
    ///
    /// It is updated between actions, so it lacks the records of an action that is under way.
    pub fn ledger(&self) -> Arc<Ledger> {
        self.0.shared.live().ledger.clone()
    }

    /// Returns how nodes are decommissioned and stopped, and why. Returns `None` for an empty plan.
    pub fn means(&self) -> Option<&Means> {
        self.0.shared.means.as_ref()
    }

    /// Subscribes to its events. The first event is a [snapshot](crate::Event::Snapshot).
    ///
    /// The first subscriber starts at the beginning of the run, unless it has missed over 1,000 events. Any
    /// other subscriber starts at the current progress.
    pub fn events(&self) -> Events {
        self.0.shared.subscribe()
    }

    /// Waits for the operation to end. Dropping the future has no effect on the operation.
    ///
    /// # Errors
    /// Returns [`Stopped`] if it stopped early, or was undone although it was not started as an undo.
    pub async fn wait(&self) -> Result<Proof, Stopped> {
        match self.await_end().await {
            End::Done(lines) => Ok(self.proof(lines, false)),
            End::Undone(lines) if self.0.shared.is_undo => Ok(self.proof(lines, true)),
            end => Err(self.explain_stop(end).await),
        }
    }

    pub(super) fn proof(&self, lines: Vec<String>, is_undo: bool) -> Proof {
        let needs_person = Past::after_run(None, &self.id(), Ledger::clone(&self.ledger())).needs_person();
        Proof { lines, is_undo, needs_person, warnings: self.warnings() }
    }

    /// Stops the operation at the same safe point as [`stop`](Self::stop), so that your process can exit. The
    /// operation becomes [`State::Interrupted`](crate::State::Interrupted), which a service resumes at its next
    /// start.
    ///
    /// Exiting without this loses no record, but it leaves ranges unguarded while they drop replicas. A
    /// running hook is cancelled, and is repeated when the operation is resumed. A run of another process goes on, and
    /// is only no longer followed.
    ///
    /// If the future is dropped after its first poll, the operation still stops.
    ///
    /// ```no_run
    /// # async fn example(operation: kwdb_scale::Operation) -> Result<(), Box<dyn std::error::Error>> {
    /// // On SIGTERM:
    /// if let Err(stopped) = operation.shutdown().await {
    ///     println!("{} will be resumed at the next start", stopped.id());
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`Stopped`] with [`StopReason::Shutdown`] unless the operation ended first.
    pub async fn shutdown(&self) -> Result<Proof, Stopped> {
        match &self.0.shared.canceller {
            Some(canceller) => canceller.shutdown(),
            None => self.0.shared.abort().await,
        }
        self.wait().await
    }

    /// Describes a request that could not begin. It does not wait for a run of another process.
    pub(super) async fn explain_refusal(&self, error: Error) -> Stopped {
        let end = self.snapshot().end.unwrap_or_else(|| interruption(NOT_FOLLOWED));
        Stopped { cause: Some(Arc::new(error)), ..self.read_standing(end).await }
    }

    pub(super) async fn explain_stop(&self, end: End) -> Stopped {
        self.0.stopped.get_or_init(|| self.read_standing(end)).await.clone()
    }

    /// Works out what can be done after `end`. Does without the history or the cluster if they cannot be
    /// read.
    fn read_standing(&self, end: End) -> BoxFuture<'_, Stopped> {
        Box::pin(async move {
            let id = self.id();
            let mut ledger = Ledger::clone(&self.ledger());
            ledger.ended = Some(end.clone());

            let cluster = &self.0.cluster;
            let reading = cluster.history_since(&id, &ledger.plan.cluster_id);
            let history = tokio::time::timeout(OPTIONAL_READ_DEADLINE, reading).await;
            let mut history = history.ok().and_then(Result::ok).unwrap_or_default();
            // A run that is only no longer followed may still go on.
            if self.0.shared.canceller.is_none() && self.snapshot().end.is_none() {
                history = cluster.with_running(history).await;
            }

            let observation = match State::at_rest(&ledger) {
                state if state.has_ended() => None,
                // Before a mark, only a repair depends on the cluster, because its lost node may have returned.
                State::LeftMoving | State::Interrupted
                    if ledger.marked.is_empty() && !ledger.plan.marks_dead_nodes() =>
                {
                    None
                }
                // Do not observe after a panic: the port would probably panic again.
                State::Stopped(StopReason::Panicked) => None,
                _ => cluster.observe_briefly().await,
            };

            let past = Past::after_run(history.get(&id), &id, ledger);
            Stopped::new(
                &past,
                end,
                self.warnings(),
                &history,
                observation.as_ref(),
                cluster.ports().clock.now(),
            )
        })
    }

    /// Waits for the task to report its end. If the task was aborted, returns a stop that says so.
    pub(super) async fn await_end(&self) -> End {
        let mut ended = self.0.shared.ended.clone();
        let end = ended.wait_for(Option::is_some).await.ok().and_then(|end| end.clone());
        end.unwrap_or_else(|| {
            if self.0.shared.canceller.is_none() {
                return interruption(NOT_FOLLOWED);
            }
            End::Stopped(CoreStopped {
                reason: StopReason::Cancelled,
                message: "the task of the operation was aborted; its journal is intact".to_owned(),
                evidence: Vec::new(),
                next: Vec::new(),
            })
        })
    }
}

//! The handle by which a caller follows, stops, pauses or undoes a running operation.

use std::fmt;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use jiff::Timestamp;
use kwdb_scale_core::execute::{Cancel, End, Ledger, StopReason, Stopped as CoreStopped};
use kwdb_scale_core::plan::Plan;
use kwdb_scale_core::ports::Means;
use kwdb_scale_core::warning::Warning;
use kwdb_scale_local::operator;
use tokio::sync::OnceCell;

use super::outcome::{Proof, Stopped, interruption};
use super::pause_request::{cannot_pause, may_suspend, must_be_no_repair};
use crate::cluster::{Cluster, OPTIONAL_READ_DEADLINE};
use crate::error::Error;
use crate::history::unattended::next_by_ledger;
use crate::history::{Outlook, State, truncate_name};
use crate::next::Next;
use crate::progress::{Event, Events, SharedRun, Snapshot};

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
    outlook: OnceCell<(Arc<Outlook>, Next)>,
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
        Self(Arc::new(Handle { shared, cluster: cluster.clone(), outlook: OnceCell::new() }), None)
    }

    pub(crate) fn shared(&self) -> &SharedRun {
        &self.0.shared
    }

    pub(super) fn cluster(&self) -> &Cluster {
        &self.0.cluster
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

    /// Subscribes to its events. The first event is a [snapshot](Event::Snapshot).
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
            End::Done(lines) => Ok(Proof { lines, is_undo: false, warnings: self.warnings() }),
            End::Undone(lines) if self.0.shared.is_undo => {
                Ok(Proof { lines, is_undo: true, warnings: self.warnings() })
            }
            end => Err(self.explain_stop(end).await),
        }
    }

    /// Stops the operation, and waits until it has stopped. Nodes keep decommissioning, and the operation can
    /// be resumed.
    ///
    /// The stop waits for the current action, and for ranges that are dropping replicas. A second call stops
    /// at once.
    ///
    /// This is Ctrl-C in `kwscale`. The operation becomes [`LeftMoving`](crate::State::LeftMoving), and no service
    /// resumes it by itself. A service usually wants [`pause`](Self::pause), or [`shutdown`](Self::shutdown) when it
    /// exits. A run of another process can only be paused, so this does that.
    ///
    /// If the future is dropped after its first poll, the operation still stops.
    ///
    /// ```no_run
    /// # async fn example(operation: kwdb_scale::Operation) -> Result<(), Box<dyn std::error::Error>> {
    /// if let Err(stopped) = operation.stop().await {
    ///     println!("{stopped}");
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`Stopped`] unless the operation completed first.
    #[doc(alias = "cancel")]
    pub async fn stop(&self) -> Result<Proof, Stopped> {
        match &self.0.shared.canceller {
            Some(canceller) => canceller.by(self.requester()).cancel(Cancel::Leave),
            None if self.0.shared.is_running() => {
                if let Err(error) = self.try_to_pause().await {
                    return Err(self.explain_refusal(error).await);
                }
            }
            None => {}
        }
        self.wait().await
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

    /// Asks the operation to stop so that no more data moves. [`pause`](Self::pause) also waits for that, and
    /// reaches any process.
    ///
    /// The operation switches balancing off, recommissions the live nodes that it is emptying, and restores
    /// the rate. KWDB still repairs ranges, and moves relational ones for constraints, localities or full
    /// disks. Before that it waits for ranges that are dropping replicas, and lets a node finish whose drain
    /// or stop has begun.
    ///
    /// The request is not durable: it is lost if the process ends during the current action.
    ///
    /// This does not wait, and the request stands if the handle is dropped.
    ///
    /// ```no_run
    /// # async fn example(operation: kwdb_scale::Operation) -> Result<(), Box<dyn std::error::Error>> {
    /// operation.suspend()?;
    /// if let Err(stopped) = operation.wait().await {
    ///     println!("{stopped}");
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::Port`] with [`CannotPause`](crate::ErrorReason::CannotPause)
    /// if the operation is being undone, or removes dead nodes: a repair never waits before its
    /// [data is safe](Ledger::is_data_safe). The same holds if another process runs it.
    #[doc(alias = "pause")]
    pub fn suspend(&self) -> Result<(), Error> {
        self.suspend_at(Timestamp::MIN)
    }

    /// Checks that the operation of a plan could be [suspended](Self::suspend).
    ///
    /// # Errors
    /// Returns [`Error::Port`] with [`CannotPause`](crate::ErrorReason::CannotPause) if it removes dead nodes.
    pub fn may_suspend(plan: &Plan) -> Result<(), Error> {
        must_be_no_repair(plan)
    }

    /// Like [`suspend`](Self::suspend), at a later time. The request is not durable: until it is due, it ends
    /// with this process.
    ///
    /// The request stands if the handle is dropped.
    ///
    /// ```no_run
    /// # async fn example(operation: kwdb_scale::Operation) -> Result<(), Box<dyn std::error::Error>> {
    /// operation.suspend_at("2030-01-01T06:00:00Z".parse()?)?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// See [`suspend`](Self::suspend).
    #[doc(alias = "until")]
    pub fn suspend_at(&self, when: Timestamp) -> Result<(), Error> {
        may_suspend(&self.ledger())?;
        match &self.0.shared.canceller {
            Some(canceller) => canceller.by(self.requester()).suspend_at(when),
            None if self
                .0
                .shared
                .live()
                .snapshot
                .end
                .as_ref()
                .is_some_and(|end| matches!(end, End::Done(_))) => {}
            None => return Err(cannot_pause("this process does not run it; call Operation::pause")),
        }
        Ok(())
    }

    /// Undoes the operation: recommissions nodes, and restores settings and the certificates of hosts that
    /// did not join. Stopped nodes stay stopped.
    ///
    /// If the operation has already stopped, this works like [`Cluster::undo`], and the snapshot of this
    /// handle keeps showing the stop. A run of another process is paused first, so a repair can be undone only where
    /// it runs.
    ///
    /// If the future is dropped after its first poll, a running operation is still undone. If it had stopped,
    /// see [`Cluster::undo`].
    ///
    /// ```no_run
    /// # async fn example(operation: kwdb_scale::Operation) -> Result<(), Box<dyn std::error::Error>> {
    /// let restored = operation.undo().await?;
    /// println!("{restored}");
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`Stopped`] if the operation had completed, or if the undo could not start or finish.
    pub async fn undo(&self) -> Result<Proof, Stopped> {
        if self.0.shared.canceller.is_none() && self.0.shared.is_running() {
            return self.undo_in_new_run().await;
        }

        let was_running = self.ask_to_undo();
        let end = self.await_end().await;
        let undo_has_begun = self.ledger().cancel == Some(Cancel::Undo) && was_running;

        match end {
            End::Undone(lines) => Ok(Proof { lines, is_undo: true, warnings: self.warnings() }),
            // The task stopped without taking the request, so the undo needs a run of its own.
            End::Stopped(ref stopped) if !undo_has_begun && !stopped.reason.is_final() => {
                self.undo_in_new_run().await
            }
            end => Err(self.explain_stop(end).await),
        }
    }

    /// Asks the task to undo. Returns `false` if the operation has ended.
    fn ask_to_undo(&self) -> bool {
        let mut live = self.0.shared.live();
        let (None, Some(canceller)) = (&live.snapshot.end, &self.0.shared.canceller) else { return false };

        live.snapshot.undoing = true;
        live.snapshot.eta = None;
        let snapshot = Event::Snapshot(live.snapshot.clone());
        live.record(&snapshot);
        canceller.by(self.requester()).cancel(Cancel::Undo);
        true
    }

    async fn undo_in_new_run(&self) -> Result<Proof, Stopped> {
        match self.start_undo().await {
            Ok(undo) => undo.wait().await,
            Err(error) => Err(self.explain_refusal(error).await),
        }
    }

    /// Describes a request that could not begin. It does not wait for a run of another process.
    async fn explain_refusal(&self, error: Error) -> Stopped {
        let id = self.id();
        let end = self.snapshot().end.unwrap_or_else(|| interruption(NOT_FOLLOWED));
        let (outlook, next) = self.read_outlook(&id, &end).await;
        let cause = Some(Arc::new(error));
        Stopped { id, end: Box::new(end), outlook, next, warnings: self.warnings().into(), cause }
    }

    async fn explain_stop(&self, end: End) -> Stopped {
        let id = self.id();
        let (outlook, next) = self.0.outlook.get_or_init(|| self.read_outlook(&id, &end)).await.clone();
        Stopped { id, end: Box::new(end), outlook, next, warnings: self.warnings().into(), cause: None }
    }

    /// Works out what can be done after `end`. Does without the history or the cluster if they cannot be
    /// read.
    fn read_outlook<'a>(&'a self, id: &'a str, end: &'a End) -> BoxFuture<'a, (Arc<Outlook>, Next)> {
        Box::pin(async move {
            let mut ledger = Ledger::clone(&self.ledger());
            ledger.ended = Some(end.clone());
            let why = State::at_rest(&ledger);

            let cluster = &self.0.cluster;
            let reading = cluster.history_since(id, &ledger.plan.cluster_id);
            let history = tokio::time::timeout(OPTIONAL_READ_DEADLINE, reading).await;
            let mut history = history.ok().and_then(Result::ok).unwrap_or_default();
            // A run that is only no longer followed may still go on.
            if self.0.shared.canceller.is_none() && self.snapshot().end.is_none() {
                history = cluster.with_running(history).await;
            }

            let observation = match why {
                None => None,
                // Before a mark, only a repair depends on the cluster, because its lost node may have returned.
                Some(State::LeftMoving | State::Interrupted)
                    if ledger.marked.is_empty() && !ledger.plan.marks_dead_nodes() =>
                {
                    None
                }
                // Do not observe after a panic: the port would probably panic again.
                State::Stopped(StopReason::Panicked) => None,
                Some(_) => cluster.observe_briefly().await,
            };

            // The journal decides, because only that is left after a restart.
            let next = match history.get(id) {
                Some(past) => history.next_for(past, observation.as_ref(), cluster.ports().clock.now()),
                None => next_by_ledger(&ledger, why, 1),
            };
            (Arc::new(history.outlook_of(id, &ledger, why, observation.as_ref())), next)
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

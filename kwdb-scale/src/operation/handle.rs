//! The handle by which a caller follows, stops, pauses or undoes a running operation.

use std::fmt;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use jiff::Timestamp;
use kwdb_scale_core::execute::{Cancel, End, Ledger, StopReason, Stopped as CoreStopped};
use kwdb_scale_core::plan::Plan;
use kwdb_scale_core::ports::Means;
use kwdb_scale_core::warning::Warning;
use tokio::sync::{OnceCell, mpsc};

use super::outcome::{Proof, Stopped};
use super::pause_request::{may_suspend, must_be_no_repair};
use crate::cluster::{Cluster, OPTIONAL_READ_DEADLINE};
use crate::error::Error;
use crate::history::unattended::next_by_ledger;
use crate::history::{Outlook, Why};
use crate::next::Next;
use crate::progress::{Event, Events, SharedRun, Snapshot};

/// A handle of an operation that runs as a task. Clones refer to the same operation, and dropping them does
/// not stop it.
///
/// Call [`Cluster::close`] before your process exits. [`Cluster::unfinished`](crate::Cluster::unfinished)
/// lists the operation at the next start, and does so after a crash too.
///
/// Core's [`Operation`](kwdb_scale_core::execute::Operation) of the same name is the executor inside this
/// task. A service does not need it.
#[derive(Clone)]
pub struct Operation(Arc<Handle>);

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
        Self(Arc::new(Handle { shared, cluster: cluster.clone(), outlook: OnceCell::new() }))
    }

    /// Aborts the task, and waits until it has released the lock.
    #[cfg(feature = "sim")]
    pub(crate) async fn abort(&self) {
        let task = self.0.shared.task.lock().unwrap_or_else(std::sync::PoisonError::into_inner).take();
        if let Some(task) = task {
            task.abort();
            let _ = task.await;
        }
        self.0.shared.live().listeners.clear();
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
        let (sender, rest) = mpsc::unbounded_channel();
        let mut live = self.0.shared.live();
        // Only the first subscriber gets the events since the beginning.
        let first = match live.backlog.take() {
            None => live.snapshot.clone(),
            Some(backlog) => {
                for event in backlog.events {
                    let _ = sender.send(event);
                }
                backlog.beginning
            }
        };

        // A task that was aborted has reported no end, but has dropped its sender, so `has_changed` fails.
        let has_task = self.0.shared.ended.has_changed().is_ok();
        if live.snapshot.end.is_none() && has_task {
            live.listeners.push(sender);
        }
        Events { first: Some(Event::Snapshot(first)), rest }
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
    /// Use this when a person asks for a stop; `kwscale pause` is [`suspend`](Self::suspend).
    /// [`Cluster::unfinished`](crate::Cluster::unfinished) then reports [`Why::Paused`](crate::Why::Paused),
    /// so that a restarted service knows not to resume it. A service that exits calls
    /// [`shutdown`](Self::shutdown) instead.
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
        self.0.shared.canceller.cancel(Cancel::Leave);
        self.wait().await
    }

    /// Stops the operation at the same safe point as [`stop`](Self::stop), so that your process can exit. The
    /// operation becomes [`Why::Interrupted`](crate::Why::Interrupted), which a service resumes at its next
    /// start.
    ///
    /// Exiting without this loses no record, but it leaves ranges unguarded while they drop replicas. A
    /// running hook is cancelled, and is repeated when the operation is resumed.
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
        self.0.shared.canceller.shutdown();
        self.wait().await
    }

    /// Asks the operation to stop so that no more data moves. This is `kwscale pause`. Use
    /// [`wait`](Self::wait) to see it stop with [`StopReason::Suspended`].
    ///
    /// The operation switches balancing off, recommissions the live nodes that it is emptying, and restores
    /// the rate. KWDB still repairs ranges, and moves relational ones for constraints, localities or full
    /// disks. Before that it waits for ranges that are dropping replicas, and lets a node finish whose drain
    /// or stop has begun.
    ///
    /// The request is not durable: it is lost if the process ends during the current action.
    /// [`Cluster::suspend_running`] waits until the journal has it.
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
    /// [data is safe](Ledger::is_data_safe).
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
        self.0.shared.canceller.suspend_at(when);
        Ok(())
    }

    /// Undoes the operation: recommissions nodes, and restores settings and the certificates of hosts that
    /// did not join. Stopped nodes stay stopped.
    ///
    /// If the operation has already stopped, this works like [`Cluster::undo`], and the snapshot of this
    /// handle keeps showing the stop.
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
        let was_running = self.ask_to_undo();
        let end = self.await_end().await;
        let undo_has_begun = self.ledger().cancel == Some(Cancel::Undo) && was_running;

        match end {
            End::Undone(lines) => Ok(Proof { lines, is_undo: true, warnings: self.warnings() }),
            // The task stopped without taking the request, so the undo needs a run of its own.
            End::Stopped(ref stopped) if !undo_has_begun && !stopped.reason.is_final() => {
                match self.start_undo().await {
                    Ok(undo) => undo.wait().await,
                    Err(e) => Err(Stopped { cause: Some(Arc::new(e)), ..self.explain_stop(end).await }),
                }
            }
            end => Err(self.explain_stop(end).await),
        }
    }

    /// Asks the task to undo. Returns `false` if the operation has ended.
    fn ask_to_undo(&self) -> bool {
        let mut live = self.0.shared.live();
        if live.snapshot.end.is_some() {
            return false;
        }

        live.snapshot.undoing = true;
        let snapshot = Event::Snapshot(live.snapshot.clone());
        live.record(&snapshot);
        self.0.shared.canceller.cancel(Cancel::Undo);
        true
    }

    async fn start_undo(&self) -> Result<Self, Error> {
        let history = self.0.cluster.journalled().await?;
        let id = self.id();
        let past = history.get(&id).ok_or_else(|| {
            Error::Ended(format!("the journal {id} is gone or damaged; recommission its nodes"))
        })?;
        self.0.cluster.undo(past).await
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
            let why = Why::from_ledger(&ledger);

            let cluster = &self.0.cluster;
            let reading = cluster.history_of(&ledger.plan.cluster_id);
            let history = tokio::time::timeout(OPTIONAL_READ_DEADLINE, reading).await;
            let history = history.ok().and_then(Result::ok).unwrap_or_default();

            let observation = match why {
                None => None,
                // Before a mark, only a repair depends on the cluster, because its lost node may have returned.
                Some(Why::Paused | Why::Interrupted)
                    if ledger.marked.is_empty() && !ledger.plan.marks_dead_nodes() =>
                {
                    None
                }
                // Do not observe after a panic: the port would probably panic again.
                Some(Why::Stopped(StopReason::Panicked)) => None,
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
    async fn await_end(&self) -> End {
        let mut ended = self.0.shared.ended.clone();
        let end = ended.wait_for(Option::is_some).await.ok().and_then(|end| end.clone());
        end.unwrap_or_else(|| {
            End::Stopped(CoreStopped {
                reason: StopReason::Cancelled,
                message: "the task of the operation was aborted; its journal is intact".to_owned(),
                evidence: Vec::new(),
                next: Vec::new(),
            })
        })
    }
}

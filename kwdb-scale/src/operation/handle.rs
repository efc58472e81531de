//! A running operation and its result.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use futures_util::future::BoxFuture;
use jiff::Timestamp;
use kwdb_scale_core::execute::{
    Cancel, Canceller, End, Ledger, Operation as CoreOperation, Progress, StopReason, Stopped as CoreStopped,
};
use kwdb_scale_core::plan::Plan;
use kwdb_scale_core::ports::{Clock, Means};
use kwdb_scale_core::warning::Warning;
use serde_json::{Value, json};
use tokio::sync::{OnceCell, mpsc, watch};
use tracing::Instrument as _;

use super::lock::HeldLock;
use super::pause_request::{self, may_suspend};
use super::task::Task;
use crate::cluster::{Cluster, OPTIONAL_READ_DEADLINE};
use crate::cure::Cure;
use crate::error::Error;
use crate::history::{Outlook, Why};
use crate::progress::{self, Backlog, Event, Events, LiveProgress, SharedRun, Snapshot};

/// The evidence that an operation reached its end state, as reported by the remaining members. For an undo, the list of what was restored.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Proof {
    lines: Vec<String>,
    is_undo: bool,
    warnings: Vec<Warning>,
}

impl Proof {
    /// Returns the evidence, one fact per line.
    pub fn lines(&self) -> &[String] {
        &self.lines
    }

    /// Returns the [warnings](Operation::warnings) of the operation.
    pub fn warnings(&self) -> &[Warning] {
        &self.warnings
    }

    /// Returns a JSON object with `undone`, `lines` and `warnings`.
    pub fn to_json(&self) -> Value {
        json!({ "undone": self.is_undo, "lines": self.lines, "warnings": self.warnings })
    }
}

impl fmt::Display for Proof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = if self.is_undo { "undone" } else { "done" };
        match self.lines.as_slice() {
            [] => write!(f, "{what}: there was nothing to do"),
            lines => write!(f, "{what}:\n  {}", lines.join("\n  ")),
        }
    }
}

/// An operation that did not reach its end state.
///
/// `Display` prints the reason and what a person must do on one line. The details are in [`evidence`](Self::evidence).
#[derive(Clone)]
pub struct Stopped {
    id: String,
    end: End,
    outlook: Arc<Outlook>,
    warnings: Arc<[Warning]>,
    /// The error that kept an undo from starting.
    cause: Option<Arc<Error>>,
}

impl Stopped {
    /// Returns the id of the operation's journal.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns how the operation ended.
    pub fn end(&self) -> &End {
        &self.end
    }

    /// Returns the reason for the stop. Returns `None` if the operation was undone, or completed before it could be undone.
    pub fn reason(&self) -> Option<StopReason> {
        match &self.end {
            End::Stopped(stopped) => Some(stopped.reason),
            End::Done(_) | End::Undone(_) => None,
        }
    }

    /// Returns the facts behind the stop and what the operation has changed, one per line. After an undo, returns what was restored.
    pub fn evidence(&self) -> &[String] {
        match &self.end {
            End::Stopped(stopped) => &stopped.evidence,
            End::Done(lines) | End::Undone(lines) => lines,
        }
    }

    /// Returns the error that kept an undo from beginning.
    pub fn error(&self) -> Option<&Error> {
        self.cause.as_deref()
    }

    /// Returns the possible actions. If a person has to act before the operation can continue, that comes first.
    pub fn cures(&self) -> Vec<Cure> {
        self.cause.as_ref().map_or_else(|| self.outlook.cures.clone(), |cause| cause.cures())
    }

    /// Returns the state of the operation and the possible actions, as of the time when it stopped.
    pub fn outlook(&self) -> &Outlook {
        &self.outlook
    }

    /// Returns the [warnings](Operation::warnings) of the operation.
    pub fn warnings(&self) -> &[Warning] {
        &self.warnings
    }

    /// Returns a JSON object with `id`, `message`, `cures`, `end` and `warnings`.
    pub fn to_json(&self) -> Value {
        json!({
            "id": self.id,
            "message": self.to_string(),
            "cures": self.cures(),
            "end": self.end,
            "warnings": self.warnings(),
        })
    }
}

impl fmt::Display for Stopped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.cause, &self.end) {
            (Some(cause), _) => write!(f, "the undo did not begin: {cause}"),
            (None, End::Done(_)) => f.write_str("the operation was done before it could be undone"),
            (None, End::Stopped(stopped)) => CoreStopped { evidence: Vec::new(), ..stopped.clone() }.fmt(f),
            (None, end) => fmt::Display::fmt(end, f),
        }
    }
}

/// Prints the readable message, because an error returned from `main` is printed with `Debug`.
impl fmt::Debug for Stopped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Stopped {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.error().map(|cause| cause as _)
    }
}

/// A handle of an operation that runs as a task. Clones refer to the same operation, and dropping them does not stop it.
///
/// Call [`Cluster::close`] before your process exits. [`Cluster::unfinished`](crate::Cluster::unfinished) lists the operation at
/// the next start, and does so after a crash too.
///
/// Core's [`Operation`](CoreOperation) of the same name is the executor inside this task. A service does not need it.
#[derive(Clone)]
pub struct Operation(Arc<Handle>);

/// State that the clones of an [`Operation`] share.
struct Handle {
    shared: Arc<SharedRun>,
    cluster: Cluster,
    outlook: OnceCell<Arc<Outlook>>,
}

impl Cluster {
    /// Returns the operation that this handle or one of its clones runs.
    pub(crate) fn running_here(&self) -> Option<Operation> {
        self.0.last.running().map(|shared| Operation::new(shared, self))
    }
}

impl fmt::Debug for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Operation").field(&self.snapshot()).finish()
    }
}

/// An operation that is about to run as a task.
pub(crate) struct Run {
    /// The id of its journal.
    pub(crate) id: String,
    pub(crate) operation: CoreOperation,
    pub(crate) lock: Arc<HeldLock>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) means: Option<Means>,
    /// The time of its first start. Resuming does not change it.
    pub(crate) began: Timestamp,
    /// The time of its last progress.
    pub(crate) progressed: Timestamp,
    pub(crate) by: String,
    /// Messages to publish before the operation's first event.
    pub(crate) notes: Vec<Progress>,
}

impl Operation {
    fn new(shared: Arc<SharedRun>, cluster: &Cluster) -> Self {
        Self(Arc::new(Handle { shared, cluster: cluster.clone(), outlook: OnceCell::new() }))
    }

    /// Spawns the operation's task. Other processes can follow it through the event log in the journal
    /// directory.
    pub(crate) fn spawn(run: Run, cluster: &Cluster) -> Self {
        let Run { id, operation, lock, clock, means, began, progressed, by, notes } = run;
        let ledger = Arc::new(operation.ledger().clone());
        let is_undo = ledger.cancel == Some(Cancel::Undo);
        let snapshot = Snapshot {
            step: ledger.cursor,
            by: Some(by),
            undoing: is_undo,
            last_progress: Some(progressed),
            ..Snapshot::new(id, &ledger.plan, began, clock.now())
        };

        let span = tracing::info_span!("operation", id = %snapshot.id, cluster = cluster.label());
        tracing::info!(
            parent: &span,
            operation = %snapshot.id,
            goal = %snapshot.goal,
            by = snapshot.by,
            %began,
            "an operation runs"
        );

        let mut recorders = Vec::new();
        let local_log = cluster.journal_directory().map(|directory| {
            // A request to pause that is still there was meant for an earlier run.
            pause_request::remove_request_file(directory);
            let events = add_recorder(&mut recorders);
            tokio::spawn(progress::record(directory.to_owned(), snapshot.clone(), events))
        });
        let shared_log = cluster.store().map(|store| {
            let events = add_recorder(&mut recorders);
            tokio::spawn(progress::remote::record(store.clone(), snapshot.clone(), events))
        });

        let (end, ended) = watch::channel(None);
        let shared = Arc::new(SharedRun {
            live: Mutex::new(LiveProgress {
                backlog: Some(Backlog { beginning: snapshot.clone(), events: Vec::new() }),
                snapshot,
                ledger,
                listeners: Vec::new(),
                recorders,
            }),
            canceller: operation.canceller(),
            means,
            ended,
            task: Mutex::default(),
            is_undo,
        });

        let task = Task {
            operation,
            lock,
            clock,
            shared: shared.clone(),
            cluster: cluster.clone(),
            local_log,
            shared_log,
        };
        let task = tokio::spawn(task.drive(notes, end).instrument(span));
        *shared.task.lock().unwrap_or_else(PoisonError::into_inner) = Some(task);
        cluster.0.last.set(&shared);
        Self::new(shared, cluster)
    }

    /// Aborts the task, and waits until it has released the lock.
    #[cfg(feature = "sim")]
    pub(crate) async fn abort(&self) {
        let task = self.0.shared.task.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(task) = task {
            task.abort();
            let _ = task.await;
        }
        self.0.shared.live().listeners.clear();
    }

    /// Returns an operation that is already done, for an empty plan.
    pub(crate) fn already_done(plan: Plan, now: Timestamp, cluster: &Cluster) -> Self {
        let end = End::Done(Vec::new());
        let mut snapshot = Snapshot::new(plan.id.clone(), &plan, now, now);
        snapshot.apply(now, &Progress::Ended { end: end.clone() });

        let mut ledger = Ledger::new(plan);
        ledger.ended = Some(end.clone());

        let (_, ended) = watch::channel(Some(end));
        let live = Mutex::new(LiveProgress {
            snapshot,
            ledger: Arc::new(ledger),
            listeners: Vec::new(),
            recorders: Vec::new(),
            backlog: None,
        });
        let shared = Arc::new(SharedRun {
            live,
            canceller: Canceller::default(),
            means: None,
            ended,
            task: Mutex::default(),
            is_undo: false,
        });
        Self::new(shared, cluster)
    }

    /// Returns the id of its journal.
    pub fn id(&self) -> String {
        self.0.shared.live().snapshot.id.clone()
    }

    /// Returns its current progress.
    pub fn snapshot(&self) -> Snapshot {
        self.0.shared.live().snapshot.clone()
    }

    /// Returns the warnings of this run so far, followed by those that the [journal](crate::Past::warnings) has from
    /// earlier runs.
    pub fn warnings(&self) -> Vec<Warning> {
        let live = self.0.shared.live();
        let mut earlier = live.ledger.warnings();
        earlier.retain(|warning| !live.snapshot.warnings.contains(warning));
        [live.snapshot.warnings.clone(), earlier].concat()
    }

    /// Returns the state that the journal records: marked nodes, joined hosts and changed settings.
    pub fn ledger(&self) -> Arc<Ledger> {
        self.0.shared.live().ledger.clone()
    }

    /// Returns how nodes are decommissioned and stopped, and why. Returns `None` for an empty plan.
    pub fn means(&self) -> Option<&Means> {
        self.0.shared.means.as_ref()
    }

    /// Subscribes to its events. The first event is a [snapshot](Event::Snapshot) of the current progress.
    pub fn events(&self) -> Events {
        let (sender, rest) = mpsc::unbounded_channel();
        let mut live = self.0.shared.live();
        let first = match live.backlog.take() {
            None => live.snapshot.clone(),
            Some(backlog) => {
                for event in backlog.events {
                    let _ = sender.send(event);
                }
                backlog.beginning
            }
        };

        // A task that was aborted has reported no end.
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

    /// Stops the operation, and waits until it has stopped. Nodes keep decommissioning, and the operation can be resumed.
    ///
    /// The stop waits for the current action, and for ranges that are dropping replicas. A second call stops at once.
    ///
    /// Use this when a person asks for a stop; `kwscale pause` is [`suspend`](Self::suspend).
    /// [`Cluster::unfinished`](crate::Cluster::unfinished) then reports
    /// [`Why::Paused`](crate::Why::Paused), so that a restarted service knows not to resume it. A service that exits calls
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

    /// Stops the operation at the same safe point as [`stop`](Self::stop), so that your process can exit. The operation becomes
    /// [`Why::Interrupted`](crate::Why::Interrupted), which a service resumes at its next start.
    ///
    /// Exiting without this loses no record, but it leaves ranges unguarded while they drop replicas. A running hook is cancelled, and is
    /// repeated when the operation is resumed.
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

    /// Asks the operation to stop so that no more data moves. This is `kwscale pause`. Use [`wait`](Self::wait) to see it stop with
    /// [`StopReason::Suspended`].
    ///
    /// The operation switches balancing off, recommissions the live nodes that it is emptying, and restores the rate. KWDB still repairs
    /// ranges, and moves relational ones for constraints, localities or full disks. Before that it waits for ranges that are dropping replicas, and lets a node
    /// finish whose drain or stop has begun.
    ///
    /// The request is not durable: it is lost if the process ends during the current action. [`Cluster::suspend_running`] waits until the
    /// journal has it.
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
    /// if the operation is being undone, or removes dead nodes: a repair never waits.
    #[doc(alias = "pause")]
    pub fn suspend(&self) -> Result<(), Error> {
        self.suspend_at(Timestamp::MIN)
    }

    /// Like [`suspend`](Self::suspend), at a later time. The request is not durable: until it is due, it ends with this process.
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

    /// Undoes the operation: recommissions nodes, and restores settings and the certificates of hosts that did not join. Stopped nodes stay
    /// stopped.
    ///
    /// If the operation has already stopped, this works like [`Cluster::undo`], and the snapshot of this handle keeps showing the stop.
    ///
    /// If the future is dropped after its first poll, a running operation is still undone. If it had stopped, see [`Cluster::undo`].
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
        let outlook = self.0.outlook.get_or_init(|| self.read_outlook(&id, &end)).await.clone();
        Stopped { id, end, outlook, warnings: self.warnings().into(), cause: None }
    }

    /// Works out what can be done after `end`. Does without the history or the cluster if they cannot be read.
    fn read_outlook<'a>(&'a self, id: &'a str, end: &'a End) -> BoxFuture<'a, Arc<Outlook>> {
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
                // If it was paused or interrupted before it marked a node, the outlook needs no observation.
                Some(Why::Paused | Why::Interrupted) if ledger.marked.is_empty() => None,
                // Do not observe after a panic: the port would probably panic again.
                Some(Why::Stopped(StopReason::Panicked)) => None,
                Some(_) => cluster.observe_briefly().await,
            };
            Arc::new(history.outlook_of(id, &ledger, why, observation.as_ref()))
        })
    }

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

/// Adds a channel for an event log, and returns its receiving end.
fn add_recorder(recorders: &mut Vec<mpsc::UnboundedSender<Event>>) -> mpsc::UnboundedReceiver<Event> {
    let (sender, events) = mpsc::unbounded_channel();
    recorders.push(sender);
    events
}

//! Creates an operation's task, its event logs and its handle.

use std::sync::{Arc, PoisonError};

use jiff::Timestamp;
use kwdb_scale_core::execute::{Cancel, End, Ledger, Operation as CoreOperation, Progress};
use kwdb_scale_core::plan::Plan;
use kwdb_scale_core::ports::{Clock, Means};
use tokio::sync::mpsc;
use tracing::Instrument as _;

use super::handle::Operation;
use super::lock::HeldLock;
use super::mirror::current_step;
use super::task::Task;
use crate::cluster::Cluster;
use crate::progress::{self, Backlog, Event, Overall, SharedRun, Snapshot};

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
    /// The part that earlier runs have done.
    pub(crate) fraction: f64,
    pub(crate) by: String,
    /// Messages to publish before the operation's first event.
    pub(crate) notes: Vec<Progress>,
}

impl Operation {
    /// Spawns the operation's task. Other processes can follow it through the event log in the journal
    /// directory.
    pub(crate) fn spawn(run: Run, cluster: &Cluster) -> Self {
        let Run { id, operation, lock, clock, means, began, progressed, fraction, by, notes } = run;
        let ledger = operation.ledger().clone();
        let is_undo = ledger.cancel == Some(Cancel::Undo);
        let snapshot = Snapshot {
            step: current_step(&ledger),
            by: Some(by),
            undoing: is_undo,
            label: Some(cluster.label().to_owned()),
            last_progress: Some(progressed),
            fraction,
            ..Snapshot::new(id, &ledger.plan, began, clock.now())
        };

        // A log of only warnings lacks this span, so each warning names the cluster itself.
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
            let events = add_recorder(&mut recorders);
            tokio::spawn(
                progress::record(directory.to_owned(), snapshot.clone(), events).instrument(span.clone()),
            )
        });
        let shared_log = cluster.store().map(|store| {
            let events = add_recorder(&mut recorders);
            tokio::spawn(
                progress::remote::record(store.clone(), snapshot.clone(), events).instrument(span.clone()),
            )
        });

        let overall = Overall::new(&ledger, fraction, clock.now());
        let (shared, end) = SharedRun::new(snapshot.clone(), ledger);
        let shared = Arc::new(SharedRun { canceller: Some(operation.canceller()), means, is_undo, ..shared });
        shared.live().backlog = Some(Backlog { beginning: snapshot, events: Vec::new() });
        shared.live().recorders = recorders;

        let task = Task {
            operation,
            lock,
            clock,
            shared: shared.clone(),
            cluster: cluster.clone(),
            overall,
            local_log,
            shared_log,
        };
        let task = tokio::spawn(task.drive(notes, end).instrument(span));
        *shared.task.lock().unwrap_or_else(PoisonError::into_inner) = Some(task);
        cluster.0.last.set(&shared);
        if let Some(log) = cluster.simulated_log() {
            log.set(&shared);
        }
        Self::new(shared, cluster)
    }

    pub(crate) fn already_done(plan: Plan, now: Timestamp, cluster: &Cluster) -> Self {
        let end = End::Done(Vec::new());
        let mut snapshot = Snapshot::new(plan.id.clone(), &plan, now, now);
        snapshot.apply(now, &Progress::Ended { end: end.clone() });

        let mut ledger = Ledger::new(plan);
        ledger.ended = Some(end);

        let (shared, _) = SharedRun::new(snapshot, ledger);
        Self::new(Arc::new(shared), cluster)
    }
}

fn add_recorder(recorders: &mut Vec<mpsc::UnboundedSender<Event>>) -> mpsc::UnboundedReceiver<Event> {
    let (sender, events) = mpsc::unbounded_channel();
    recorders.push(sender);
    events
}

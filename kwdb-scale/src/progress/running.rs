//! The state of an operation that runs in this process.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use jiff::Timestamp;
use kwdb_scale_core::execute::{Canceller, End, Ledger, Progress};
use kwdb_scale_core::ports::Means;
use kwdb_scale_core::warning::Warning;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use super::event::{Event, Snapshot};

pub(crate) struct LiveProgress {
    pub(crate) snapshot: Snapshot,
    pub(crate) ledger: Arc<Ledger>,
    pub(crate) listeners: Vec<mpsc::UnboundedSender<Event>>,
    /// The channels to the event logs, which other processes and machines read.
    pub(crate) recorders: Vec<mpsc::UnboundedSender<Event>>,
    /// All events since the start, kept for the first subscriber.
    pub(crate) backlog: Option<Backlog>,
}

/// Maximum number of events in the backlog. A longer backlog is discarded.
const LONGEST_BACKLOG: usize = 1000;

pub(crate) struct Backlog {
    pub(crate) beginning: Snapshot,
    pub(crate) events: Vec<Event>,
}

/// The state that the task of an operation shares with its handles.
pub(crate) struct SharedRun {
    pub(crate) live: Mutex<LiveProgress>,
    pub(crate) canceller: Canceller,
    pub(crate) means: Option<Means>,
    pub(crate) ended: watch::Receiver<Option<End>>,
    pub(crate) task: Mutex<Option<JoinHandle<()>>>,
    /// `true` if this run was started to undo the operation.
    pub(crate) is_undo: bool,
}

/// A weak reference to the operation that a [`Cluster`](crate::Cluster) or its clones started last.
#[derive(Default)]
pub(crate) struct LastStarted(Mutex<Weak<SharedRun>>);

impl LastStarted {
    pub(crate) fn set(&self, shared: &Arc<SharedRun>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Arc::downgrade(shared);
    }

    /// Returns that operation if it is running.
    pub(crate) fn running(&self) -> Option<Arc<SharedRun>> {
        let last = self.0.lock().unwrap_or_else(PoisonError::into_inner).upgrade()?;
        // The task owns the sender, so a closed channel means that the task has ended or was aborted.
        let runs = last.ended.has_changed().is_ok() && last.live().snapshot.end.is_none();
        runs.then_some(last)
    }
}

impl LiveProgress {
    pub(crate) fn record(&mut self, event: &Event) {
        self.recorders.retain(|recorder| recorder.send(event.clone()).is_ok());
    }
}

impl SharedRun {
    pub(crate) fn live(&self) -> MutexGuard<'_, LiveProgress> {
        self.live.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Updates the snapshot and sends the event to all subscribers. Both happen under one lock, so that no
    /// subscriber misses an event or sees it twice.
    pub(crate) fn publish(&self, at: Timestamp, progress: Progress) {
        if let Progress::Warning { warning, .. } = &progress {
            let label = self.live().snapshot.label.clone();
            trace_warning(&label.unwrap_or_default(), warning);
        }

        let mut live = self.live();
        live.snapshot.apply(at, &progress);

        let event = Event::Progress { at, progress };
        if let Some(backlog) = &mut live.backlog {
            backlog.events.push(event.clone());
            if backlog.events.len() > LONGEST_BACKLOG {
                live.backlog = None;
            }
        }

        live.listeners.retain(|listener| listener.send(event.clone()).is_ok());
        live.record(&event);
    }
}

pub(crate) fn trace_warning(cluster: &str, warning: &Warning) {
    let node = warning.node.map(|node| node.0);
    let hook = warning.hook.map(tracing::field::display);
    tracing::warn!(cluster, kind = ?warning.kind, node, hook, setting = warning.setting, "{}", warning.text);
}

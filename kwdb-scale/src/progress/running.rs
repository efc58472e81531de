//! The state of a run that the handles in this process share.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use jiff::Timestamp;
use kwdb_scale_core::execute::{Canceller, End, Ledger, Progress};
use kwdb_scale_core::ports::Means;
use kwdb_scale_core::warning::Warning;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use super::event::{Event, Events, Snapshot};

pub(crate) struct LiveProgress {
    pub(crate) snapshot: Snapshot,
    pub(crate) ledger: Arc<Ledger>,
    pub(crate) listeners: Vec<mpsc::UnboundedSender<Event>>,
    /// The channels to the event logs, which other processes and machines read.
    pub(crate) recorders: Vec<mpsc::UnboundedSender<Event>>,
    /// All events since the start, kept for the first subscriber.
    pub(crate) backlog: Option<Backlog>,
    /// The earliest time for which the executor was asked to pause.
    pub(crate) pause_at: Option<Timestamp>,
    last_event_at: Timestamp,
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
    /// `None` unless a task of this process carries the run out.
    pub(crate) canceller: Option<Canceller>,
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
        last.is_running().then_some(last)
    }
}

/// Stands in for the event log of a folder, between the handles of one simulated world.
#[derive(Default)]
pub(crate) struct SimulatedLog(Mutex<Option<Arc<SharedRun>>>);

impl SimulatedLog {
    pub(crate) fn set(&self, shared: &Arc<SharedRun>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(shared.clone());
    }

    fn last(&self) -> Option<Arc<SharedRun>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn running(&self) -> Option<Arc<SharedRun>> {
        self.last().filter(|last| last.is_running())
    }

    /// Returns the last snapshot of the most recent run, and the time of its last event.
    pub(crate) fn last_seen(&self) -> Option<(Snapshot, Timestamp)> {
        let last = self.last()?;
        let live = last.live();
        Some((live.snapshot.clone(), live.last_event_at))
    }
}

impl LiveProgress {
    pub(crate) fn record(&mut self, event: &Event) {
        self.recorders.retain(|recorder| recorder.send(event.clone()).is_ok());
    }
}

impl SharedRun {
    /// Creates the state of a run that this process does not carry out. The sender reports its end.
    pub(crate) fn new(snapshot: Snapshot, ledger: Ledger) -> (Self, watch::Sender<Option<End>>) {
        let (end, ended) = watch::channel(snapshot.end.clone());
        let live = Mutex::new(LiveProgress {
            last_event_at: snapshot.since,
            snapshot,
            ledger: Arc::new(ledger),
            listeners: Vec::new(),
            recorders: Vec::new(),
            backlog: None,
            pause_at: None,
        });
        (Self { live, canceller: None, means: None, ended, task: Mutex::default(), is_undo: false }, end)
    }

    /// The task owns the sender, so a closed channel means that the task has ended or was aborted.
    pub(crate) fn is_running(&self) -> bool {
        self.ended.has_changed().is_ok() && self.live().snapshot.end.is_none()
    }

    pub(crate) fn subscribe(&self) -> Events {
        // Only the first subscriber gets the events since the beginning.
        self.subscribe_after(Option::take)
    }

    /// Leaves the events since the beginning to the caller's own subscription.
    pub(crate) fn subscribe_from_now(&self) -> Events {
        self.subscribe_after(|_| None)
    }

    fn subscribe_after(&self, take: fn(&mut Option<Backlog>) -> Option<Backlog>) -> Events {
        let (sender, rest) = mpsc::unbounded_channel();
        let mut live = self.live();
        let first = match take(&mut live.backlog) {
            None => live.snapshot.clone(),
            Some(backlog) => {
                for event in backlog.events {
                    let _ = sender.send(event);
                }
                backlog.beginning
            }
        };

        // A task that was aborted has reported no end, but has dropped its sender, so `has_changed` fails.
        let has_task = self.ended.has_changed().is_ok();
        if live.snapshot.end.is_none() && has_task {
            live.listeners.push(sender);
        }
        Events { first: Some(Event::Snapshot(first)), rest }
    }

    /// Aborts the task, and waits until it has dropped all that it holds.
    pub(crate) async fn abort(&self) {
        let task = self.task.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(task) = task {
            task.abort();
            let _ = task.await;
        }
        self.live().listeners.clear();
    }

    pub(crate) fn live(&self) -> MutexGuard<'_, LiveProgress> {
        self.live.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Updates the snapshot and sends the event to all subscribers. Both happen under one lock, so that no
    /// subscriber misses an event or sees it twice.
    pub(crate) fn publish(&self, at: Timestamp, progress: Progress) {
        if let Progress::Warning { warning, .. } = &progress
            && self.canceller.is_some()
        {
            let label = self.live().snapshot.label.clone();
            trace_warning(&label.unwrap_or_default(), warning);
        }

        let mut live = self.live();
        live.snapshot.apply(at, &progress);
        live.last_event_at = at;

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

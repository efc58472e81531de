//! The state of an operation that runs in this process.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use jiff::Timestamp;
use kwdb_scale_core::execute::{Canceller, End, Ledger, Progress};
use kwdb_scale_core::ports::Means;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use super::event::{Event, Snapshot};

pub(crate) struct Live {
    pub(crate) snapshot: Snapshot,
    pub(crate) ledger: Arc<Ledger>,
    pub(crate) listeners: Vec<mpsc::UnboundedSender<Event>>,
    /// Writes everything down for other processes.
    pub(crate) recorder: Option<mpsc::UnboundedSender<Event>>,
    /// Everything since the beginning, for the first subscriber.
    pub(crate) backlog: Option<Backlog>,
}

/// An operation without a subscriber keeps so many events.
const LONGEST_BACKLOG: usize = 1000;

pub(crate) struct Backlog {
    pub(crate) beginning: Snapshot,
    pub(crate) events: Vec<Event>,
}

/// The state that the task of an operation shares with its handles.
pub(crate) struct Shared {
    pub(crate) live: Mutex<Live>,
    pub(crate) canceller: Canceller,
    pub(crate) means: Option<Means>,
    pub(crate) ended: watch::Receiver<Option<End>>,
    pub(crate) task: Mutex<Option<JoinHandle<()>>>,
    /// It was taken up to be undone.
    pub(crate) is_undo: bool,
}

/// The operation that a cluster's handles have started last, as long as somebody has it.
#[derive(Default)]
pub(crate) struct Last(Mutex<Weak<Shared>>);

impl Last {
    pub(crate) fn set(&self, shared: &Arc<Shared>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Arc::downgrade(shared);
    }

    /// Returns that operation if it is running.
    pub(crate) fn running(&self) -> Option<Arc<Shared>> {
        let last = self.0.lock().unwrap_or_else(PoisonError::into_inner).upgrade()?;
        // The sender is its task's, and goes with that.
        let runs = last.ended.has_changed().is_ok() && last.live().snapshot.end.is_none();
        runs.then_some(last)
    }
}

impl Shared {
    pub(crate) fn live(&self) -> MutexGuard<'_, Live> {
        self.live.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes in what happened, and tells everybody, in one go: no subscriber misses an event or sees one twice.
    pub(crate) fn tell(&self, at: Timestamp, progress: Progress) {
        let mut live = self.live();
        live.snapshot.take(at, &progress);
        let event = Event::Progress { at, progress };
        if let Some(backlog) = &mut live.backlog {
            backlog.events.push(event.clone());
            if backlog.events.len() > LONGEST_BACKLOG {
                live.backlog = None;
            }
        }
        live.listeners.retain(|listener| listener.send(event.clone()).is_ok());
        if let Some(recorder) = &live.recorder {
            let _ = recorder.send(event);
        }
    }
}

//! Gives a handle to an operation that this process does not carry out.

use std::sync::{Arc, PoisonError};

use kwdb_scale_core::execute::{End, Ledger, Progress};
use tokio::sync::watch;
use tokio::time::sleep;

use super::handle::Operation;
use super::obey::POLL;
use super::outcome::interruption;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::history::{Past, State};
use crate::progress::{Event, Events, SharedRun, Snapshot};

impl Cluster {
    /// Returns the handle of the current or last run of an operation. A task follows a run of another process.
    pub(super) async fn attach(&self, past: Past) -> Result<Operation, Error> {
        if let Some(operation) = self.running_here().filter(|operation| operation.id() == past.id()) {
            return Ok(operation);
        }

        let mut snapshot = snapshot_of(&past, self);
        if past.state() != State::Running {
            snapshot.apply(past.last_seen(), &Progress::Ended { end: end_of(&past) });
            let (shared, _) = SharedRun::new(snapshot, past.ledger().clone());
            return Ok(Operation::new(Arc::new(shared), self));
        }

        let mut events = self.follow_run(past.id()).await?;
        while let Some(event) = events.as_mut().and_then(Events::next_if_ready) {
            match event {
                Event::Snapshot(first) => snapshot = first,
                Event::Progress { progress: Progress::Ended { .. }, .. } => {}
                Event::Progress { at, progress } => snapshot.apply(at, &progress),
            }
        }

        let (shared, end) = SharedRun::new(snapshot, past.ledger().clone());
        let shared = Arc::new(shared);
        let mirror = Mirror { cluster: self.clone(), past, shared: shared.clone() };
        let task = tokio::spawn(mirror.run(events, end));
        *shared.task.lock().unwrap_or_else(PoisonError::into_inner) = Some(task);
        Ok(Operation::new(shared, self))
    }

    /// Subscribes to the running operation if it has this id, and has logged an event yet.
    async fn follow_run(&self, id: &str) -> Result<Option<Events>, Error> {
        if !self.progress().await?.is_some_and(|running| running.id == id) {
            return Ok(None);
        }

        // Another operation may have taken its place since.
        let is_ours =
            |events: &Events| matches!(&events.first, Some(Event::Snapshot(first)) if first.id == id);
        Ok(self.follow().await?.filter(is_ours))
    }
}

struct Mirror {
    cluster: Cluster,
    past: Past,
    shared: Arc<SharedRun>,
}

impl Mirror {
    /// Passes the events on until the run has ended, or all handles and subscribers are gone.
    async fn run(mut self, mut events: Option<Events>, ended: watch::Sender<Option<End>>) {
        let shared = &self.shared;
        loop {
            if let Some(events) = &mut events {
                while let Some(event) = events.next().await {
                    match event {
                        _ if is_unused(shared) => return,
                        Event::Snapshot(_) | Event::Progress { progress: Progress::Ended { .. }, .. } => {}
                        Event::Progress { at, progress } => shared.publish(at, progress),
                    }
                }
            }

            // The journal has the result, also of a process that has died. If it is unreadable, that is unknown.
            let Ok(Some(past)) = self.cluster.read_operation(self.past.id()).await else {
                return shared.live().listeners.clear();
            };
            self.past = past;
            if self.past.state() != State::Running {
                break;
            }
            if is_unused(shared) {
                return;
            }

            sleep(POLL).await;
            events = self.cluster.follow_run(self.past.id()).await.ok().flatten();
        }

        let end = end_of(&self.past);
        shared.live().ledger = Arc::new(self.past.ledger().clone());
        shared.publish(self.past.last_seen(), Progress::Ended { end: end.clone() });
        shared.live().listeners.clear();
        let _ = ended.send(Some(end));
    }
}

fn is_unused(shared: &Arc<SharedRun>) -> bool {
    Arc::strong_count(shared) == 1 && shared.live().listeners.iter().all(|listener| listener.is_closed())
}

fn snapshot_of(past: &Past, cluster: &Cluster) -> Snapshot {
    let ledger = past.ledger();
    let resumed = past.resumed().last();
    let since = resumed.map_or(past.began(), |resumed| resumed.at);
    Snapshot {
        step: current_step(ledger),
        by: resumed.map_or(past.by(), |resumed| resumed.by.as_deref()).map(str::to_owned),
        pid: 0,
        label: Some(cluster.label().to_owned()),
        last_progress: Some(past.last_progress()),
        fraction: past.fraction,
        ..Snapshot::new(past.id().to_owned(), &ledger.plan, past.began(), since)
    }
}

/// Returns the number of the step, from 1, or 0 before the first.
pub(super) fn current_step(ledger: &Ledger) -> usize {
    if ledger.admitted { ledger.plan.steps.len().min(ledger.cursor + 1) } else { 0 }
}

fn end_of(past: &Past) -> End {
    past.ledger().ended.clone().unwrap_or_else(|| interruption("its process has ended without a record"))
}

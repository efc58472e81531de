//! The task that drives an operation and publishes its progress.

use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _};
use jiff::SignedDuration;
use kwdb_scale_core::execute::{Advance, End, Operation, Progress};
use kwdb_scale_core::ports::{Clock, SharedStore};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::lock::HeldLock;
use super::pause_request;
use crate::progress::Shared;

/// The time for which the executor runs before it yields to other tasks.
const SLICE: Duration = Duration::from_millis(200);
/// The longest wait for the last write to the event log, in case the disk hangs.
const LAST_WRITE: Duration = Duration::from_secs(1);

pub(super) struct Task {
    pub(super) operation: Operation,
    pub(super) lock: Arc<HeldLock>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) shared: Arc<Shared>,
    /// The places where other processes leave requests to pause.
    pub(super) directory: Option<PathBuf>,
    pub(super) store: Option<Arc<dyn SharedStore>>,
    /// The tasks that write the event logs in those places.
    pub(super) local_log: Option<JoinHandle<()>>,
    pub(super) shared_log: Option<JoinHandle<()>>,
}

impl Task {
    /// Publishes `notes`, runs the operation, and sends its end to `ended`.
    pub(super) async fn drive(self, notes: Vec<String>, ended: watch::Sender<Option<End>>) {
        let Self { mut operation, lock, clock, shared, directory, store, local_log, shared_log } = self;
        for text in notes {
            shared.publish(clock.now(), Progress::Note { text });
        }
        let mut events = operation.events();
        let mut budget = SLICE;
        let mut listening =
            pin!(pause_request::listen(directory.as_deref(), store.as_deref(), &shared.canceller));
        let end = loop {
            let advance = {
                let mut advancing = pin!(operation.advance(budget));
                loop {
                    tokio::select! {
                        biased;
                        Some(progress) = events.next() => shared.publish(clock.now(), progress),
                        never = &mut listening => match never {},
                        advance = &mut advancing => break advance,
                    }
                }
            };
            while let Some(Some(progress)) = events.next().now_or_never() {
                shared.publish(clock.now(), progress);
            }
            shared.live().ledger = Arc::new(operation.ledger().clone());
            budget = match advance {
                Advance::Ended(end) => break end,
                Advance::Progress => SLICE,
                // The executor sleeps within `advance`, and wakes early if it is asked to stop.
                Advance::Waiting { until, .. } => {
                    let wait = until.duration_since(clock.now()).max(SignedDuration::ZERO);
                    wait.unsigned_abs().saturating_add(SLICE)
                }
            };
            // Sleeping on a simulated clock never yields, so yield here.
            tokio::task::yield_now().await;
        };
        if shared.live().snapshot.end.is_none() {
            shared.publish(clock.now(), Progress::Ended { end: end.clone() });
        }
        let snapshot = {
            let mut live = shared.live();
            live.listeners.clear();
            live.recorders.clear();
            live.snapshot.clone()
        };
        // The store accepts events only from the holder of the lock.
        finish(shared_log).await;
        // Release the lock before reporting the end, because the caller may start another operation at once.
        lock.unlock().await;
        drop((operation, lock));
        let took = snapshot.duration().map(|took| took.as_secs());
        tracing::info!(operation = %snapshot.id, ended = ?snapshot.ended, seconds = took, "{snapshot}");
        finish(local_log).await;
        let _ = ended.send(Some(end));
    }
}

/// Waits for an event log to record the end, because the process may exit as soon as the end is reported.
async fn finish(log: Option<JoinHandle<()>>) {
    if let Some(log) = log {
        let _ = tokio::time::timeout(LAST_WRITE, log).await;
    }
}

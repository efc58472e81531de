//! The task that drives an operation and publishes its progress.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _};
use jiff::{SignedDuration, Timestamp};
use kwdb_scale_core::execute::{Advance, End, EventStream, Operation, Progress, StopReason};
use kwdb_scale_core::ports::Clock;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;

use super::lock::HeldLock;
use super::obey::obey_stored_requests;
use crate::cluster::Cluster;
use crate::progress::{Overall, SharedRun, Snapshot};

/// The time for which the executor runs before it yields to other tasks.
const TIME_SLICE: Duration = Duration::from_millis(200);
/// The longest wait for the last write to the event log, in case the disk hangs.
const LAST_WRITE_DEADLINE: Duration = Duration::from_secs(1);
/// The longest time on the operation's clock between two polls of the store for a request.
const LATEST_STORE_POLL: SignedDuration = SignedDuration::from_secs(2);

pub(super) struct Task {
    pub(super) operation: Operation,
    pub(super) lock: Arc<HeldLock>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) shared: Arc<SharedRun>,
    pub(super) cluster: Cluster,
    pub(super) overall: Overall,
    /// The tasks that write the event logs, on this machine and in the shared store.
    pub(super) local_log: Option<JoinHandle<()>>,
    pub(super) shared_log: Option<JoinHandle<()>>,
}

impl Task {
    pub(super) async fn drive(mut self, notes: Vec<Progress>, ended: watch::Sender<Option<End>>) {
        for note in notes {
            self.publish(note);
        }

        let shared = self.shared.clone();
        let clock = self.clock.clone();
        let cluster = self.cluster.clone();
        let locking = cluster.keep_others_out(|progress| shared.publish(clock.now(), progress));

        let ask_store_now = Notify::new();
        let listening = obey_stored_requests(&cluster, &shared, &ask_store_now);

        // Listening for requests and holding the store's lock never finish. They last as long as the
        // run.
        let end = tokio::select! {
            biased;
            never = listening => never,
            never = locking => never,
            end = self.run(&ask_store_now) => end,
        };
        self.close(&end).await;
        let _ = ended.send(Some(end));
    }

    /// Advances the operation in slices of time until it ends. Notifies `ask_store_now` whenever the store
    /// should be polled for a request.
    async fn run(&mut self, ask_store_now: &Notify) -> End {
        let mut events = self.operation.events();
        let mut budget = TIME_SLICE;
        let mut store_asked_at = self.clock.now();

        loop {
            budget = match self.advance(budget, &mut events).await {
                Advance::Ended(end) => return end,
                Advance::Progress => TIME_SLICE,
                // The executor sleeps within `advance`, and wakes early if it is asked to stop.
                Advance::Waiting { until, .. } => {
                    let wait = until.duration_since(self.clock.now()).max(SignedDuration::ZERO);
                    wait.unsigned_abs().saturating_add(TIME_SLICE)
                }
            };

            // The store is polled on a timer of tokio, which a simulated clock outruns, so ask by that clock
            // too.
            if self.clock.now().duration_since(store_asked_at) >= LATEST_STORE_POLL {
                store_asked_at = self.clock.now();
                ask_store_now.notify_one();

                // Sleeping on a simulated clock never yields, and our own events have woken this task. So it
                // takes two yields to let other instances of the service run.
                if self.cluster.store().is_some() {
                    tokio::task::yield_now().await;
                }
            }
            tokio::task::yield_now().await;
        }
    }

    /// Runs the executor for a slice of time, `budget`. Sends its events to the subscribers meanwhile, and
    /// then updates the ledger that the `Operation` handles show.
    async fn advance(&mut self, budget: Duration, events: &mut EventStream) -> Advance {
        let advance = {
            let mut advancing = pin!(self.operation.advance(budget));
            loop {
                tokio::select! {
                    biased;
                    Some(progress) = events.next() => publish(&self.shared, &mut self.overall, self.clock.now(), progress),
                    advance = &mut advancing => break advance,
                }
            }
        };

        // Publish the events that are still queued, without waiting for more.
        self.shared.live().ledger = Arc::new(self.operation.ledger().clone());
        while let Some(Some(progress)) = events.next().now_or_never() {
            self.publish(progress);
        }
        advance
    }

    /// Completes the event logs and releases the lock, so that the caller may start another operation at
    /// once.
    async fn close(mut self, end: &End) {
        if self.shared.live().snapshot.end.is_none() {
            self.publish(Progress::Ended { end: end.clone() });
        }
        let snapshot = {
            let mut live = self.shared.live();
            live.listeners.clear();
            live.recorders.clear();
            live.snapshot.clone()
        };

        // The store accepts events only from the holder of the lock.
        await_last_write(self.shared_log).await;
        self.lock.unlock().await;
        drop(self.operation);
        drop(self.lock);

        trace_end(&snapshot);
        await_last_write(self.local_log).await;
    }

    fn publish(&mut self, progress: Progress) {
        publish(&self.shared, &mut self.overall, self.clock.now(), progress);
    }
}

/// Publishes an event of the executor, and what it means for the whole operation.
fn publish(shared: &SharedRun, overall: &mut Overall, at: Timestamp, progress: Progress) {
    let report = {
        let live = shared.live();
        let follows_plan =
            !live.snapshot.undoing && live.ledger.cancel.is_none() && !live.ledger.is_suspending();
        if follows_plan { overall.follow(&live.ledger, at, &progress) } else { None }
    };

    shared.publish(at, progress);
    if let Some(report) = report {
        shared.publish(at, report);
    }
}

/// Traces the end of a run, at WARN if it is a stop that nobody has asked for.
fn trace_end(snapshot: &Snapshot) {
    const REQUESTED: [StopReason; 3] = [StopReason::Cancelled, StopReason::Suspended, StopReason::Shutdown];

    let Snapshot { id: operation, label: cluster, ended, .. } = snapshot;
    let seconds = snapshot.duration().map(|took| took.as_secs());
    match &snapshot.end {
        Some(End::Stopped(stopped)) if !REQUESTED.contains(&stopped.reason) => {
            tracing::warn!(cluster, %operation, ?ended, seconds, reason = ?stopped.reason, "{snapshot}");
        }
        _ => tracing::info!(%operation, ?ended, seconds, "{snapshot}"),
    }
}

/// Waits for an event log to record the end, because the process may exit as soon as the end is reported.
async fn await_last_write(log: Option<JoinHandle<()>>) {
    if let Some(log) = log {
        let _ = tokio::time::timeout(LAST_WRITE_DEADLINE, log).await;
    }
}

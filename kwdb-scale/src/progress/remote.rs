//! The event log in a shared store, through which other machines follow the running operation.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale_core::execute::Progress;
use kwdb_scale_core::ports::{PortError, SharedStore};
use kwdb_scale_core::warning::{Warning, WarningKind};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::event::{Event, Events, Snapshot};
use super::replay::{self, Source};

/// Number of events between two snapshots. The store keeps 1,000 lines, which must include a snapshot.
const BETWEEN_SNAPSHOTS: usize = 250;
/// Maximum number of lines that wait for a store that is down.
const MOST_PENDING_LINES: usize = 4 * BETWEEN_SNAPSHOTS;
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Number of pauses for which a follower waits for the first event of a holder.
const FIRST_EVENT_POLLS: usize = 3;

/// Writes an operation's events to the store until the channel closes, with a snapshot at intervals. Events
/// that the store does not take are written later, but the oldest are dropped if too many wait.
pub(crate) async fn record(
    store: Arc<dyn SharedStore>,
    mut snapshot: Snapshot,
    mut events: mpsc::UnboundedReceiver<Event>,
) {
    let mut lines = vec![to_line(&Event::Snapshot(snapshot.clone()))];
    let mut count = 0;
    loop {
        match store.append_events(&lines).await {
            Ok(()) => lines.clear(),
            Err(error) => {
                // The store takes events only from the holder of its lock, which a repair may become later.
                // So retry, but not after the run, when the lock may be that of the next operation.
                tracing::debug!(error = %error.chain(), "other machines cannot follow this operation now");
                if events.is_closed() {
                    return;
                }
                sleep(RETRY_PAUSE).await;
                if events.is_closed() && !error.kind().is_transient() {
                    return;
                }
            }
        }

        // If lines await a retry, receive only events that are already queued, so as not to block. Receiving
        // none means that the channel has closed.
        let mut new = Vec::new();
        let should_receive = lines.is_empty() || !events.is_empty();
        if should_receive {
            let received = events.recv_many(&mut new, 2 * BETWEEN_SNAPSHOTS).await;
            if received == 0 {
                return;
            }
        }

        for event in new {
            count += 1;
            if count % BETWEEN_SNAPSHOTS == 0 {
                lines.push(to_line(&Event::Snapshot(snapshot.clone())));
            }
            match &event {
                Event::Snapshot(new) => snapshot = new.clone(),
                Event::Progress { at, progress } => snapshot.apply(*at, progress),
            }
            lines.push(to_line(&event));
        }

        let excess = lines.len().saturating_sub(MOST_PENDING_LINES);
        lines.drain(..excess);
    }
}

fn to_line(event: &Event) -> String {
    event.to_json().to_string()
}

pub(crate) struct Reader {
    store: Arc<dyn SharedStore>,
    /// The number of the last line that was read.
    last_line: u64,
    failing_since: Option<Instant>,
    /// Time for which a follower waits for a store that is down.
    patience: Duration,
}

impl Reader {
    pub(crate) fn new(store: &Arc<dyn SharedStore>) -> Self {
        Self { store: store.clone(), last_line: 0, failing_since: None, patience: Duration::ZERO }
    }

    async fn read(&mut self) -> Result<Vec<Event>, PortError> {
        let lines = self.store.events(self.last_line).await?;
        if let Some((number, _)) = lines.last() {
            self.last_line = *number;
        }

        let parse = |(_, line): &(u64, String)| Event::from_json(serde_json::from_str(line).ok()?).ok();
        Ok(lines.iter().filter_map(parse).collect())
    }

    /// Returns the new events, and `true` if the operation was running before they were read.
    async fn try_poll(&mut self) -> Result<(Vec<Event>, bool), PortError> {
        let is_running = self.store.is_running().await?;
        let events = self.read().await?;
        Ok((events, is_running))
    }

    async fn read_if_running(&mut self) -> Result<Vec<Event>, PortError> {
        if self.store.is_running().await? { self.read().await } else { Ok(Vec::new()) }
    }

    /// Returns the last snapshot of the most recent operation, and the time of its last event.
    pub(crate) async fn last_seen(mut self) -> Option<(Snapshot, Timestamp)> {
        replay::latest_snapshot(self.read().await.ok()?)
    }

    pub(crate) async fn snapshot(mut self) -> Result<Option<Snapshot>, PortError> {
        Ok(replay::running_snapshot(self.read_if_running().await?))
    }

    /// Subscribes to the running operation, if any. The events end if the store is down for `patience`.
    pub(crate) async fn follow(mut self, patience: Duration) -> Result<Option<Events>, PortError> {
        self.patience = patience;
        self.await_first_event().await?;
        Ok(replay::follow(self.read_if_running().await?, self))
    }

    /// Waits briefly while the lock has a holder that has written no event yet. It would otherwise seem that
    /// no operation runs.
    async fn await_first_event(&self) -> Result<(), PortError> {
        for _ in 0..FIRST_EVENT_POLLS {
            if self.store.is_running().await? || self.store.holder().await?.is_none() {
                break;
            }
            sleep(RETRY_PAUSE).await;
        }
        Ok(())
    }
}

fn outage_warning(error: &PortError) -> Event {
    let text = format!("no progress can be shown until the store answers ({})", error.chain());
    let warning = Warning::new(WarningKind::StoreDown, text);
    Event::Progress { at: Timestamp::now(), progress: Progress::warning(warning) }
}

impl Source for Reader {
    /// Returns the new events in the shared store, and `true` if more may come. If the store is down, returns
    /// a warning event once, and keeps returning `true` for `self.patience`.
    async fn poll(&mut self) -> (Vec<Event>, bool) {
        let (events, is_running) = match self.try_poll().await {
            Ok(polled) => polled,
            Err(error) => {
                sleep(RETRY_PAUSE).await;
                let warning = self.failing_since.is_none().then(|| outage_warning(&error));
                let outage = self.failing_since.get_or_insert_with(Instant::now).elapsed();
                return (Vec::from_iter(warning), outage < self.patience);
            }
        };

        let has_recovered = self.failing_since.take().is_some();
        if has_recovered {
            // The operation's lock may have expired while the store was down, so that it seems not to run.
            // Give it time to renew the lock.
            sleep(2 * RETRY_PAUSE).await;
            return (events, true);
        }
        (events, is_running)
    }
}

//! Turns the lines of an event log back into progress, whether they come from a file or from a store.

use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale_core::execute::Progress;
use tokio::sync::mpsc;

use super::event::{Event, Events, Snapshot};

const POLL: Duration = Duration::from_millis(200);

/// Identifies one run of an operation: the id of its journal, and the time of its start or resumption.
type RunId = (String, Timestamp);

pub(super) trait Source: Send + 'static {
    /// Returns the new events, and `true` if more may come. That must be checked before the events are read,
    /// so that the last ones are not missed.
    fn poll(&mut self) -> impl Future<Output = (Vec<Event>, bool)> + Send;
}

/// Returns the progress after `events`, and the time of the last one.
pub(super) fn latest_snapshot(events: Vec<Event>) -> Option<(Snapshot, Timestamp)> {
    let mut seen = None;
    for event in events {
        match (event, &mut seen) {
            (Event::Snapshot(first), _) => seen = Some((first.clone(), first.since)),
            (Event::Progress { at, progress }, Some((snapshot, last))) => {
                snapshot.apply(at, &progress);
                *last = at.max(*last);
            }
            (Event::Progress { .. }, None) => {}
        }
    }
    seen
}

pub(super) fn running_snapshot(events: Vec<Event>) -> Option<Snapshot> {
    latest_snapshot(events).map(|(snapshot, _)| snapshot).filter(|snapshot| snapshot.end.is_none())
}

/// Spawns a task that forwards the events of the last run in `events`, and then new ones from `source` until
/// that run ends. A run begins with a snapshot, so this returns `None` if there is none.
pub(super) fn follow(events: Vec<Event>, source: impl Source) -> Option<Events> {
    let run = events.iter().rev().find_map(run_id);
    let mut events = events.into_iter().skip_while(|event| run_id(event) != run);
    let Some(Event::Snapshot(first)) = events.next() else { return None };

    // If the log was truncated during a step, its `StepStarted` event is gone, so recreate it.
    let step = first.doing.clone().map(|what| Event::Progress {
        at: first.since,
        progress: Progress::StepStarted { step: first.step, of: first.of, what },
    });

    let (sender, rest) = mpsc::unbounded_channel();
    if forward(&run, step.into_iter().chain(events), &sender) {
        tokio::spawn(forward_new(run, source, sender));
    }
    Some(Events { first: Some(Event::Snapshot(first)), rest })
}

/// Sends the changes of `source`, until the run ends or nobody listens.
async fn forward_new(run: Option<RunId>, mut source: impl Source, sender: mpsc::UnboundedSender<Event>) {
    loop {
        let (new, is_running) = source.poll().await;
        if !forward(&run, new, &sender) || !is_running || sender.is_closed() {
            return;
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Sends the changes among `events`. Returns `false` if no more are to come.
fn forward(
    run: &Option<RunId>,
    events: impl IntoIterator<Item = Event>,
    sender: &mpsc::UnboundedSender<Event>,
) -> bool {
    for event in events {
        let is_last = match &event {
            Event::Snapshot(_) if run_id(&event) == *run => continue,
            // Another run has begun.
            Event::Snapshot(_) => return false,
            Event::Progress { progress, .. } => matches!(progress, Progress::Ended { .. }),
        };
        if sender.send(event).is_err() || is_last {
            return false;
        }
    }
    true
}

fn run_id(event: &Event) -> Option<RunId> {
    match event {
        Event::Snapshot(snapshot) => Some((snapshot.id.clone(), snapshot.since)),
        Event::Progress { .. } => None,
    }
}

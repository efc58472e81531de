//! Passes stored requests to the executor of a run.

use std::time::Duration;

use kwdb_scale_core::execute::Cancel;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::cluster::Cluster;
use crate::history::requests::Requests;
use crate::progress::{Event, SharedRun};

pub(super) const POLL: Duration = Duration::from_millis(200);
const REQUEST_POLL: Duration = Duration::from_millis(500);

/// Passes each request once. Does nothing unless this process carries the run out.
pub(super) fn obey(run: &SharedRun, requests: &Requests) {
    let mut live = run.live();
    let (None, Some(canceller)) = (&live.snapshot.end, &run.canceller) else { return };
    if live.snapshot.undoing {
        return;
    }

    if let Some(undo) = &requests.undo {
        live.snapshot.undoing = true;
        live.snapshot.eta = None;
        let snapshot = Event::Snapshot(live.snapshot.clone());
        live.record(&snapshot);
        return canceller.by(&undo.by).cancel(Cancel::Undo);
    }

    if let Some(pause) = requests.earliest_pause()
        && live.pause_at.is_none_or(|asked| pause.at < asked)
        && !live.ledger.is_suspending()
    {
        live.pause_at = Some(pause.at);
        canceller.by(pause.by).suspend_at(pause.at);
    }
    if requests.lock_wanted_until.is_some() {
        canceller.shutdown();
    }
}

/// Reads the requests every `REQUEST_POLL`, and when `read_now` is notified.
pub(super) async fn obey_stored_requests(cluster: &Cluster, run: &SharedRun, read_now: &Notify) -> ! {
    let id = run.live().snapshot.id.clone();
    let note = cluster.note_of_requests(&id).await;
    loop {
        if let Some(requests) = note.read().await.unwrap_or_default().get(&id) {
            obey(run, requests);
        }
        let _ = timeout(REQUEST_POLL, read_now.notified()).await;
    }
}

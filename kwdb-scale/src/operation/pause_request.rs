//! Requests to suspend a running operation.
//!
//! Another process asks by creating a file beside the operation lock. The operation confirms by removing it.
//! Another machine asks through the shared store.

use std::fs;
use std::path::Path;
use std::time::Duration;

use futures_util::future::join;
use jiff::Timestamp;
use kwdb_scale_core::execute::{Cancel, Canceller, Ledger};
use kwdb_scale_core::plan::Plan;
use kwdb_scale_core::ports::{PortError, PortErrorKind, SharedStore};
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::error::{Error, ErrorReason};

pub(super) const FILE_NAME: &str = "pause.request";

pub(super) const POLL: Duration = Duration::from_millis(200);
const STORE_POLL: Duration = Duration::from_millis(500);

pub(super) fn cannot_pause(why: impl Into<String>) -> Error {
    Error::because(
        ErrorReason::CannotPause,
        "the operation cannot be paused",
        PortError::new(PortErrorKind::Denied, why),
    )
}

pub(super) fn may_suspend(ledger: &Ledger) -> Result<(), Error> {
    if !ledger.is_data_safe() {
        must_be_no_repair(&ledger.plan)?;
    }
    if ledger.cancel == Some(Cancel::Undo) {
        return Err(cannot_pause("it is being undone; let the undo finish"));
    }
    Ok(())
}

pub(super) fn must_be_no_repair(plan: &Plan) -> Result<(), Error> {
    if !plan.marks_dead_nodes() {
        return Ok(());
    }
    Err(cannot_pause(
        "it removes dead nodes, and a repair must not wait before its data is safe; let it finish, or resume it",
    ))
}

/// Removes the request file. Returns `true` if there was one.
pub(super) fn remove_request_file(directory: &Path) -> bool {
    fs::remove_file(directory.join(FILE_NAME)).is_ok()
}

/// Pauses the operation as soon as another process asks for that, and never returns. A process on this
/// machine creates a file in `directory`, which this deletes to confirm the request. Other machines ask
/// through the shared store, which is read every `STORE_POLL`, or when `ask_store_now` is notified.
pub(super) async fn listen_for_requests(
    directory: Option<&Path>,
    store: Option<&dyn SharedStore>,
    ask_store_now: &Notify,
    canceller: &Canceller,
) -> ! {
    let local = async {
        let Some(directory) = directory else { return };
        loop {
            sleep(POLL).await;
            let directory = directory.to_owned();
            let removal = spawn_blocking(move || remove_request_file(&directory));
            let was_requested = removal.await.unwrap_or(false);
            if was_requested {
                canceller.suspend_at(Timestamp::MIN);
            }
        }
    };

    let remote = async {
        let Some(store) = store else { return };
        while !matches!(store.is_pause_requested().await, Ok(true)) {
            let _ = timeout(STORE_POLL, ask_store_now.notified()).await;
        }
        canceller.suspend_at(Timestamp::MIN);
    };

    join(local, remote).await;
    std::future::pending().await
}

//! Requests to suspend a running operation.
//!
//! Another process asks by creating a file with its name beside the operation lock. The operation confirms by removing it.
//! Another machine asks through the shared store.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use futures_util::future::join;
use jiff::Timestamp;
use kwdb_scale_core::execute::{Cancel, Canceller, Ledger};
use kwdb_scale_core::plan::Plan;
use kwdb_scale_core::ports::{PortError, PortErrorKind, SharedStore};
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::error::{Error, ErrorReason};
use crate::history::truncate_name;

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

/// Creates the request file. The rename keeps the operation from reading it before it has the name.
pub(super) fn write_request_file(directory: &Path, by: &str) -> io::Result<()> {
    let part = directory.join(format!("{FILE_NAME}.{}", std::process::id()));
    fs::write(&part, by)?;
    fs::rename(part, directory.join(FILE_NAME))
}

/// Removes the request file. If there was one, returns the name in it, which may be empty.
pub(super) fn remove_request_file(directory: &Path) -> Option<String> {
    let file = directory.join(FILE_NAME);
    if !file.is_file() {
        return None;
    }

    let by = fs::read_to_string(&file).unwrap_or_default();
    fs::remove_file(file).ok().map(|()| by)
}

fn pause_for(by: Option<String>, canceller: &Canceller) {
    if let Some(by) = by.filter(|by| !by.is_empty()) {
        canceller.by(truncate_name(&by));
    }
    canceller.suspend_at(Timestamp::MIN);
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
            if let Ok(Some(by)) = removal.await {
                pause_for(Some(by), canceller);
            }
        }
    };

    let remote = async {
        let Some(store) = store else { return };
        while !matches!(store.is_pause_requested().await, Ok(true)) {
            let _ = timeout(STORE_POLL, ask_store_now.notified()).await;
        }
        pause_for(store.pause_requester().await.ok().flatten(), canceller);
    };

    join(local, remote).await;
    std::future::pending().await
}

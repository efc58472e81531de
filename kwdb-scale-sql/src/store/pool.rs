//! The idle connections of a store. One server may have the stores of hundreds of clusters, so only the holder
//! of a lock keeps them.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use super::mutex::locked;
use crate::connection::Connection;

const IDLE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Pool {
    /// Each with the time at which it is closed. The last one is used first, so that the others can expire.
    idle: Mutex<Vec<(Connection, Instant)>>,
    holds_lock: AtomicBool,
    returned: Notify,
}

impl Pool {
    pub(super) fn take(&self) -> Option<Connection> {
        locked(&self.idle).pop().map(|(connection, _)| connection)
    }

    pub(super) async fn take_when_returned(&self) -> Connection {
        loop {
            let returned = self.returned.notified();
            if let Some(connection) = self.take() {
                return connection;
            }
            returned.await;
        }
    }

    pub(super) fn put(self: &Arc<Self>, connection: Connection) {
        // A lock can be dropped outside the runtime.
        let Ok(runtime) = Handle::try_current() else { return };
        let end = Instant::now() + IDLE_TIMEOUT;
        locked(&self.idle).push((connection, end));
        self.returned.notify_waiters();

        let pool = Arc::downgrade(self);
        runtime.spawn(async move {
            sleep_until(end).await;
            if let Some(pool) = pool.upgrade().filter(|pool| !pool.holds_lock()) {
                locked(&pool.idle).retain(|(_, own_end)| *own_end > end);
            }
        });
    }

    pub(super) fn clear(&self) {
        locked(&self.idle).clear();
    }

    pub(super) fn holds_lock(&self) -> bool {
        self.holds_lock.load(Ordering::Relaxed)
    }

    pub(super) fn set_holds_lock(self: &Arc<Self>, holds_lock: bool) {
        // Their time begins anew, because the release of the lock needs one.
        let kept = std::mem::take(&mut *locked(&self.idle));
        for (connection, _) in kept {
            self.put(connection);
        }
        self.holds_lock.store(holds_lock, Ordering::Relaxed);
    }
}

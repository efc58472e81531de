//! Hosts that have not answered yet.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::topology::HostName;

/// Tracks the hosts that have not answered yet, for reporting after a timeout. Clones share the same list.
#[derive(Clone, Debug, Default)]
pub struct Awaited(Arc<Mutex<BTreeMap<HostName, usize>>>);

impl Awaited {
    /// Returns the hosts with unanswered requests. They stay listed if the observation is dropped.
    pub fn hosts(&self) -> Vec<HostName> {
        self.open_requests().keys().cloned().collect()
    }

    /// Awaits a request to `host`, and lists the host until the request completes.
    pub(super) async fn track<T>(&self, host: &HostName, request: impl Future<Output = T>) -> T {
        *self.open_requests().entry(host.clone()).or_default() += 1;
        let answer = request.await;
        let mut open_requests = self.open_requests();
        match open_requests.get_mut(host) {
            Some(open) if *open > 1 => *open -= 1,
            _ => {
                open_requests.remove(host);
            }
        }
        answer
    }

    fn open_requests(&self) -> MutexGuard<'_, BTreeMap<HostName, usize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

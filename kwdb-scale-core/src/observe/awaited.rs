//! Hosts that have not answered yet, and calls that have failed for want of an answer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;

use crate::ports::{FactSource, PortError};
use crate::rows::{Answer, Query};
use crate::topology::{Address, HostName};

/// Tracks the hosts that have not answered yet, for reporting after a timeout. Clones share the same list.
#[derive(Clone, Debug, Default)]
pub struct Awaited(Arc<Mutex<Calls>>);

#[derive(Debug, Default)]
struct Calls {
    open: BTreeMap<HostName, usize>,
    transient_errors: BTreeSet<String>,
}

impl Awaited {
    /// Returns the hosts with unanswered requests. They stay listed if the observation is dropped.
    pub fn hosts(&self) -> Vec<HostName> {
        self.calls().open.keys().cloned().collect()
    }

    /// Returns the errors so far that may not recur, for
    /// [`Details::transient_errors`](crate::assess::details::Details::transient_errors).
    pub fn transient_errors(&self) -> BTreeSet<String> {
        self.calls().transient_errors.clone()
    }

    /// Awaits a request to `host`. Counts it as open meanwhile, so that a timeout can name the hosts that
    /// have not answered.
    pub(super) async fn track<T>(&self, host: &HostName, request: impl Future<Output = T>) -> T {
        *self.calls().open.entry(host.clone()).or_default() += 1;
        let answer = request.await;

        let open_requests = &mut self.calls().open;
        match open_requests.get_mut(host) {
            Some(open) if *open > 1 => *open -= 1,
            _ => {
                open_requests.remove(host);
            }
        }
        answer
    }

    /// Remembers an error if it is transient. The unknown fact that it becomes has no place for its kind.
    pub(super) fn note_error(&self, error: &PortError) {
        if error.kind().is_transient() {
            self.calls().transient_errors.insert(error.chain());
        }
    }

    /// Returns a source that [notes](Self::note_error) the errors of `facts`.
    pub(super) fn noting_errors<'a>(&'a self, facts: &'a dyn FactSource) -> impl FactSource + 'a {
        NotingErrors { facts, awaited: self }
    }

    fn calls(&self) -> MutexGuard<'_, Calls> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug)]
struct NotingErrors<'a> {
    facts: &'a dyn FactSource,
    awaited: &'a Awaited,
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl FactSource for NotingErrors<'_> {
    fn seeds(&self) -> Vec<Address> {
        self.facts.seeds()
    }

    async fn fetch(&self, gateway: &Address, query: &Query) -> Result<Answer, PortError> {
        self.facts.fetch(gateway, query).await.inspect_err(|error| self.awaited.note_error(error))
    }
}

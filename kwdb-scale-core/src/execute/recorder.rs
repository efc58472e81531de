//! Appends records to the journal while the driver does other work.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, poll_fn};
use jiff::Timestamp;

use crate::journal::{JournalRecord, Record};
use crate::ports::{Journal, PortError};

/// The queue of records that are not durable yet. Clones share it.
#[derive(Clone)]
pub(super) struct Recorder(Arc<Mutex<Queue>>);

struct Queue {
    journal: Arc<dyn Journal>,
    next_seq: u64,
    /// A record stays here until its append has succeeded.
    records: VecDeque<JournalRecord>,
    appending: Option<BoxFuture<'static, Result<(), PortError>>>,
    /// Nothing is appended after a failure, because the end of the journal is then unknown.
    failure: Option<PortError>,
}

impl Recorder {
    pub(super) fn new(journal: Arc<dyn Journal>, next_seq: u64) -> Self {
        let queue = Queue { journal, next_seq, records: VecDeque::new(), appending: None, failure: None };
        Self(Arc::new(Mutex::new(queue)))
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn push(&self, at: Timestamp, record: Record) {
        let mut queue = self.queue();
        let seq = queue.next_seq;
        queue.next_seq += 1;
        queue.records.push_back(JournalRecord { seq, at, record });
    }

    /// Returns the time of the oldest record that is not durable.
    pub(super) fn behind_since(&self) -> Option<Timestamp> {
        self.queue().records.front().map(|record| record.at)
    }

    /// Drives the appends. Ready when all records are durable, or when an append has failed.
    pub(super) fn poll(&self, cx: &mut Context<'_>) -> Poll<Result<(), PortError>> {
        let queue = &mut *self.queue();
        while let Some(record) = queue.records.front() {
            if let Some(failure) = &queue.failure {
                return Poll::Ready(Err(failure.clone()));
            }
            let appending = queue.appending.get_or_insert_with(|| {
                let (journal, record) = (queue.journal.clone(), record.clone());
                async move { journal.append(&record).await }.boxed()
            });
            let result = std::task::ready!(appending.poll_unpin(cx));
            queue.appending = None;
            match result {
                Ok(()) => drop(queue.records.pop_front()),
                Err(error) => queue.failure = Some(error),
            }
        }
        Poll::Ready(Ok(()))
    }

    pub(super) async fn flush(&self) -> Result<(), PortError> {
        poll_fn(|cx| self.poll(cx)).await
    }

    /// Discards the records that are not durable. No record may be pushed afterwards.
    pub(super) fn abandon(&self) {
        let mut queue = self.queue();
        queue.records.clear();
        queue.appending = None;
    }
}

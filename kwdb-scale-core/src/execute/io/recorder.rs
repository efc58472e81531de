//! Appends records to the journal while the driver does other work.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, poll_fn, select};
use jiff::{SignedDuration, Timestamp};

use crate::execute::machine::JournalState;
use crate::journal::{JournalRecord, Record};
use crate::ports::{Clock, Journal, PortError};
use crate::util::time::later;

/// The queue of records that are not durable yet. Clones share it.
#[derive(Clone)]
pub(super) struct Recorder(Arc<Mutex<Queue>>);

struct Queue {
    journal: Arc<dyn Journal>,
    next_seq: u64,
    /// A record stays here until its append has succeeded.
    records: VecDeque<JournalRecord>,
    appending: Option<BoxFuture<'static, Result<(), PortError>>>,
    /// Nothing is appended after a failure until it is [repeated](Recorder::repeat), because
    /// the end of the journal is then unknown.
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

    pub(super) fn state(&self) -> JournalState {
        let queue = self.queue();
        match &queue.failure {
            _ if queue.records.is_empty() => JournalState::Durable,
            Some(error) => JournalState::Failed(error.clone()),
            None => JournalState::Behind,
        }
    }

    /// Appends the queued records to the journal, one at a time and in order. Ready when all are written, or
    /// when an append has failed.
    pub(super) fn poll(&self, cx: &mut Context<'_>) -> Poll<()> {
        let queue = &mut *self.queue();
        // After a failure, go on only if `repeat` has started that append again.
        while let Some(record) = queue.records.front()
            && (queue.failure.is_none() || queue.appending.is_some())
        {
            let appending =
                queue.appending.get_or_insert_with(|| append(queue.journal.clone(), record.clone()).boxed());
            let result = std::task::ready!(appending.poll_unpin(cx));

            queue.appending = None;
            queue.failure = result.err();
            if queue.failure.is_none() {
                queue.records.pop_front();
            }
        }
        Poll::Ready(())
    }

    /// Starts the append that has failed again, unless that is under way.
    pub(super) fn repeat(&self) {
        let queue = &mut *self.queue();
        if let Some(record) = queue.records.front() {
            queue.appending.get_or_insert_with(|| append(queue.journal.clone(), record.clone()).boxed());
        }
    }

    pub(super) async fn flush(&self) {
        poll_fn(|cx| self.poll(cx)).await;
    }

    /// Like [`flush`](Self::flush), but gives up when the oldest record has waited for `patience`.
    pub(super) async fn flush_within(&self, clock: &dyn Clock, patience: Option<SignedDuration>) {
        let oldest = self.queue().records.front().map(|record| record.at);
        let Some((oldest, patience)) = oldest.zip(patience) else {
            return self.flush().await;
        };

        let deadline = later(oldest, patience);
        if clock.now() < deadline {
            select(pin!(self.flush()), clock.await_deadline(deadline)).await;
        } else {
            // No time is left, so drive the appends once without waiting.
            let _ = poll_fn(|cx| Poll::Ready(self.poll(cx))).await;
        }
    }

    /// Discards the records that are not durable. No record may be pushed afterwards.
    pub(super) fn abandon(&self) {
        let mut queue = self.queue();
        queue.records.clear();
        queue.appending = None;
    }
}

async fn append(journal: Arc<dyn Journal>, record: JournalRecord) -> Result<(), PortError> {
    journal.append(&record).await
}

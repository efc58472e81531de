//! A journal and a clock that crash or cancel an operation at a chosen point.

use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use jiff::Timestamp;
use kwdb_scale_core::execute::{Act, Cancel, Canceller, JournalRecord, Record};
use kwdb_scale_core::ports::{Clock, Journal, PortError, PortErrorKind};
use kwdb_scale_sim::memory::MemJournal;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Crash {
    /// The record is not written. For an outcome, this means that the action happened but is not recorded.
    Before,
    /// The record is written, but nothing after it runs. For an intent, this means that the action did not
    /// happen.
    After,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Moment {
    Record(usize),
    Sleep(usize),
}

/// Counts an operation's records and sleeps, and cancels it at the chosen ones.
#[derive(Debug, Default)]
pub(super) struct Trigger {
    cancels: Vec<(Moment, Cancel)>,
    pub(super) canceller: Option<Canceller>,
    records: usize,
    sleeps: usize,
}

impl Trigger {
    fn send_due_cancels(&self, is_due: impl Fn(&Moment) -> bool) {
        for (_, how) in self.cancels.iter().filter(|(m, _)| is_due(m)) {
            if let Some(canceller) = &self.canceller {
                canceller.cancel(*how);
            }
        }
    }
}

/// A journal that can simulate a crash, or cancel the operation, at a chosen point.
#[derive(Clone, Debug, Default)]
pub(crate) struct TestJournal {
    pub(crate) records: MemJournal,
    crash: Option<(usize, Crash)>,
    pub(super) trigger: Arc<Mutex<Trigger>>,
}

impl TestJournal {
    /// Returns a journal that crashes at its `n`-th record, counted from one.
    pub(crate) fn crashing_at(n: usize, how: Crash) -> Self {
        Self { crash: Some((n, how)), ..Self::default() }
    }

    pub(crate) fn cancelling_at(cancels: &[(Moment, Cancel)]) -> Self {
        let journal = Self::default();
        journal.trigger.lock().unwrap().cancels = cancels.to_vec();
        journal
    }

    pub(crate) fn and_crashing(mut self, n: usize, how: Crash) -> Self {
        self.crash = Some((n, how));
        self
    }

    pub(crate) fn reopened(&self) -> Self {
        Self { records: self.records.clone(), ..Self::default() }
    }

    pub(crate) async fn all_records(&self) -> Vec<Record> {
        self.records.records().await.unwrap().into_iter().map(|r| r.record).collect()
    }

    pub(crate) async fn has_stop_intent(&self) -> bool {
        self.all_records()
            .await
            .iter()
            .any(|record| matches!(record, Record::Intent { act: Act::Stop { .. }, .. }))
    }

    pub(crate) async fn has_any_intent(&self) -> bool {
        self.all_records().await.iter().any(|record| matches!(record, Record::Intent { .. }))
    }

    pub(crate) fn sleeps(&self) -> usize {
        self.trigger.lock().unwrap().sleeps
    }
}

#[async_trait]
impl Journal for TestJournal {
    async fn append(&self, record: &JournalRecord) -> Result<(), PortError> {
        let number = {
            let mut trigger = self.trigger.lock().unwrap();
            trigger.records += 1;
            trigger.send_due_cancels(|m| matches!(m, Moment::Record(n) if *n == trigger.records));
            trigger.records
        };
        // With most other kinds of error, the guard would still recommission. A dead process does nothing.
        let crash = || PortError::new(PortErrorKind::Malformed, "the process died here");
        match self.crash {
            Some((n, Crash::Before)) if n == number => Err(crash()),
            Some((n, Crash::After)) if n == number => {
                self.records.append(record).await?;
                Err(crash())
            }
            _ => self.records.append(record).await,
        }
    }

    async fn records(&self) -> Result<Vec<JournalRecord>, PortError> {
        self.records.records().await
    }
}

/// A clock that counts sleeps, so that a test can cancel at one of them.
#[derive(Debug)]
pub(super) struct CountingClock {
    pub(super) inner: Arc<dyn Clock>,
    pub(super) trigger: Arc<Mutex<Trigger>>,
}

#[async_trait]
impl Clock for CountingClock {
    fn now(&self) -> Timestamp {
        self.inner.now()
    }

    async fn sleep_until(&self, until: Timestamp) {
        {
            let mut trigger = self.trigger.lock().unwrap();
            trigger.sleeps += 1;
            trigger.send_due_cancels(|m| matches!(m, Moment::Sleep(n) if *n == trigger.sleeps));
        }
        self.inner.sleep_until(until).await;
    }
}

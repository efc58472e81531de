//! Ends an operation as a crash would, with a journal that fails.

use std::sync::Arc;

use kwdb_scale_core::execute::{JournalRecord, Operation, Ports};
use kwdb_scale_core::plan::Plan;
use kwdb_scale_core::ports::{Journal, PortError, PortErrorKind, async_trait};
use kwdb_scale_sim::memory::{MemJournal, World};

/// Runs the plan until it crashes after `written` records. Returns a working journal with those records.
pub(crate) async fn run_until_crash(world: &World, plan: Plan, written: usize) -> MemJournal {
    let journal = MemJournal::default();
    let failing_journal = Arc::new(FailingJournal { inner: journal.clone(), after: written });
    let ports = Ports { journal: failing_journal, ..world.ports() };

    // Even the beginning may fail.
    if let Ok(mut operation) = Operation::begin(plan, ports).await {
        let _ = operation.run().await;
    }
    journal.cut(written)
}

/// A journal that fails after a number of records, as if its disk had gone.
#[derive(Debug)]
struct FailingJournal {
    inner: MemJournal,
    after: usize,
}

#[async_trait]
impl Journal for FailingJournal {
    async fn append(&self, record: &JournalRecord) -> Result<(), PortError> {
        if self.inner.records().await?.len() >= self.after {
            return Err(PortError::new(PortErrorKind::Other, "the disk is gone"));
        }
        self.inner.append(record).await
    }

    async fn records(&self) -> Result<Vec<JournalRecord>, PortError> {
        self.inner.records().await
    }
}

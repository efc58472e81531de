//! Journals, notes and a lock in memory.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use jiff::Timestamp;
use kwdb_scale_core::execute::JournalRecord;
use kwdb_scale_core::ports::{Journal, Journals, LockGuard, Notes, OperationLock, PortError, PortErrorKind};

/// An in-memory journal. Clones share their records, so pass a clone to a resumed operation.
#[derive(Clone, Debug, Default)]
pub struct MemJournal(Arc<Mutex<Vec<JournalRecord>>>);

impl MemJournal {
    fn locked_records(&self) -> MutexGuard<'_, Vec<JournalRecord>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns an independent copy with only the first `n` records, as a crash after the n-th would leave it.
    pub fn cut(&self, n: usize) -> Self {
        let records = self.locked_records();
        Self(Arc::new(Mutex::new(records.iter().take(n).cloned().collect())))
    }
}

#[async_trait]
impl Journal for MemJournal {
    async fn append(&self, record: &JournalRecord) -> Result<(), PortError> {
        self.locked_records().push(record.clone());
        Ok(())
    }

    async fn records(&self) -> Result<Vec<JournalRecord>, PortError> {
        Ok(self.locked_records().clone())
    }
}

/// A set of in-memory journals, shared between clones.
#[derive(Clone, Debug, Default)]
pub struct MemJournals(Arc<Mutex<BTreeMap<String, MemJournal>>>);

#[async_trait]
impl Journals for MemJournals {
    async fn list(&self) -> Result<Vec<String>, PortError> {
        let journals = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(journals.keys().cloned().collect())
    }

    async fn open(&self, id: &str) -> Result<Arc<dyn Journal>, PortError> {
        let mut journals = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(Arc::new(journals.entry(id.to_owned()).or_default().clone()))
    }
}

/// In-memory notes, shared between clones.
#[derive(Clone, Debug, Default)]
pub struct MemNotes(Arc<Mutex<BTreeMap<String, String>>>);

#[async_trait]
impl Notes for MemNotes {
    async fn note(&self, name: &str) -> Result<String, PortError> {
        let notes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(notes.get(name).cloned().unwrap_or_default())
    }

    async fn replace_note(&self, name: &str, old: &str, new: &str) -> Result<bool, PortError> {
        let mut notes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let text = notes.entry(name.to_owned()).or_default();
        if text != old {
            return Ok(false);
        }
        new.clone_into(text);
        Ok(true)
    }
}

/// An in-memory operation lock, shared between clones.
#[derive(Clone, Debug, Default)]
pub struct MemLock(Arc<Mutex<Option<String>>>);

#[derive(Debug)]
struct Guard(MemLock);

#[async_trait]
impl OperationLock for MemLock {
    async fn acquire(&self, label: &str) -> Result<Box<dyn LockGuard>, PortError> {
        let mut holder = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(holder) = holder.as_ref() {
            let text = format!("the lock is held by: {holder}");
            return Err(PortError::new(PortErrorKind::Denied, text));
        }

        // The label appears in error messages, which must be a single line.
        *holder = Some(label.replace(char::is_control, " "));
        Ok(Box::new(Guard(self.clone())))
    }

    async fn holder(&self) -> Result<Option<String>, PortError> {
        let holder = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(holder.as_ref().map(|holder| format!("the lock is held by: {holder}")))
    }
}

impl LockGuard for Guard {
    /// Returns `None`, because this lock never expires.
    fn held_until(&self) -> Option<Timestamp> {
        None
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        let MemLock(holder) = &self.0;
        *holder.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }
}

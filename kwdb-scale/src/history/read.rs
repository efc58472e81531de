//! Reads a history from the journals, and adds what they do not show yet.

use std::sync::Arc;

use jiff::Timestamp;
use kwdb_scale_core::ports::{Journals, PortError, PortErrorKind};

use super::requests::Requests;
use super::{Damaged, Entry, Finished, History, Past};
use crate::progress::Snapshot;

impl History {
    pub(crate) async fn read(
        journals: &dyn Journals,
        ids: Vec<String>,
        known: &Finished,
    ) -> Result<Self, PortError> {
        let mut entries = Vec::new();
        for id in ids.into_iter().rev() {
            let past = match known.get(&id) {
                Some(past) => Ok(Some(past)),
                None => Past::read(journals, &id).await.map(|past| past.map(Arc::new)),
            };
            match past {
                Ok(past) => entries.extend(past.map(Entry::Operation)),
                Err(e) if !is_damage(&e) => return Err(e),
                Err(e) => entries.push(Entry::Damaged(Damaged { id, why: e.chain() })),
            }
        }
        Ok(Self(entries))
    }

    /// Returns `true` if the unread journal `id` may show that an older operation in `not_ended` no longer
    /// counts as [unfinished](Self::unfinished). It may if it has the same plan, or if it could be the only
    /// newer operation that has ended.
    fn needs_journal(&self, id: &str, not_ended: &[&Past]) -> bool {
        not_ended.iter().filter(|past| past.id() < id).any(|older| {
            // The id of a journal contains that of its plan.
            let has_same_plan = id.contains(&older.ledger.plan.id);
            has_same_plan || !self.has_end_after(older)
        })
    }

    /// Reads the [recent](Journals::recent) journals, and those that may have superseded an unfinished one.
    /// The operations in `known` are not read again.
    pub(crate) async fn read_recent(
        journals: &dyn Journals,
        count: usize,
        known: &Finished,
    ) -> Result<Self, PortError> {
        let recent = journals.recent(count).await?;
        let mut history = Self::read(journals, recent.clone(), known).await?;
        let not_ended: Vec<&Past> = history.operations().filter(|past| !past.state().has_ended()).collect();

        // The newest journals have no gaps.
        let oldest_of_newest = recent.iter().rev().take(count).next_back();
        if not_ended.iter().all(|past| Some(&past.id) >= oldest_of_newest) {
            return Ok(history);
        }

        let mut missing = journals.list().await?;
        missing.retain(|id| history.needs_journal(id, &not_ended) && !recent.contains(id));
        if !missing.is_empty() {
            let Self(entries) = Self::read(journals, missing, known).await?;
            history.0.extend(entries);
            history.0.sort_by(|a, b| b.id().cmp(a.id()));
        }
        Ok(history)
    }

    /// Updates an operation's times from the event log, which can be newer than its journal. `last` is the
    /// log's final snapshot and the time of its last event.
    pub(crate) fn with_last_event(mut self, last: Option<(Snapshot, Timestamp)>) -> Self {
        let Some((snapshot, at)) = last else { return self };
        for entry in &mut self.0 {
            if let Entry::Operation(past) = entry
                && past.id == snapshot.id
            {
                Arc::make_mut(past).note_event(at, &snapshot);
            }
        }
        self
    }

    pub(crate) fn set_requests(&mut self, id: &str, requests: Requests) {
        for entry in &mut self.0 {
            if let Entry::Operation(past) = entry
                && past.id == id
            {
                Arc::make_mut(past).requests = requests;
                return;
            }
        }
    }

    /// Records that an operation is running: the newest that has not ended and that `is_running` accepts.
    pub(crate) fn with_running(mut self, now: Timestamp, is_running: impl Fn(&Past) -> bool) -> Self {
        for entry in &mut self.0 {
            if let Entry::Operation(past) = entry
                && past.ledger.ended.is_none()
                && is_running(past)
            {
                Arc::make_mut(past).note_running(now);
                break;
            }
        }
        self
    }

    /// Rereads the journal of each operation that seems interrupted, because it may have ended normally just
    /// after the first read.
    pub(crate) async fn with_late_ends(mut self, journals: &dyn Journals) -> Self {
        for entry in &mut self.0 {
            if let Entry::Operation(past) = entry
                && past.ledger.ended.is_none()
                && !past.is_running
                && let Ok(Some(reread)) = Past::read(journals, &past.id).await
                && reread.ledger.ended.is_some()
            {
                *past = Arc::new(reread);
            }
        }
        self
    }
}

/// Returns `true` if a read failed because of the journal itself, and not of the place that holds it.
fn is_damage(error: &PortError) -> bool {
    if error.is_of_store() {
        return matches!(error.kind(), PortErrorKind::Malformed | PortErrorKind::Unsupported);
    }
    !error.kind().is_transient()
}

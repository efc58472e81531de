//! Finds the recent and unfinished journals of a directory, by reading only the end of each file.

use std::collections::HashMap;
use std::fmt;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use jiff::Timestamp;
use kwdb_scale_core::execute::JournalRecord;

/// Number of bytes that are read from the end of a file. A journal with a longer last line counts as
/// unfinished.
const TAIL: u64 = 16 << 10;

/// A cache of the times at which operations ended for good, by journal id. Those journals no longer change.
#[derive(Default)]
pub(crate) struct EndTimes {
    by_id: Mutex<HashMap<String, Timestamp>>,
}

impl EndTimes {
    /// Filters the ids of journals. Keeps the last `count` of them, those whose operation is unfinished, and
    /// the one whose operation ended last. Reads files, so it blocks the thread.
    pub(crate) fn keep_recent(
        &self,
        mut ids: Vec<String>,
        count: usize,
        path_of: impl Fn(&str) -> PathBuf,
    ) -> Vec<String> {
        let mut ends = self.by_id.lock().unwrap_or_else(PoisonError::into_inner);
        for id in &ids {
            if !ends.contains_key(id)
                && let Some(time) = read_end_time(&path_of(id))
            {
                ends.insert(id.clone(), time);
            }
        }

        let ended_last = ids.iter().max_by_key(|id| ends.get(*id)).cloned();
        let newest = ids.split_off(ids.len().saturating_sub(count));
        ids.retain(|id| {
            let is_unfinished = !ends.contains_key(id);
            is_unfinished || Some(id) == ended_last.as_ref()
        });
        ids.extend(newest);
        ids
    }
}

impl fmt::Debug for EndTimes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EndTimes").finish_non_exhaustive()
    }
}

/// Returns the time at which a journal's operation ended. Returns `None` unless the last record can be read
/// and is a final one.
fn read_end_time(path: &Path) -> Option<Timestamp> {
    let file = File::open(path).ok()?;
    let length = file.metadata().ok()?.len();
    let mut tail = vec![0; usize::try_from(length.min(TAIL)).ok()?];
    file.read_exact_at(&mut tail, length.saturating_sub(TAIL)).ok()?;

    // A line without its line feed is what a crash left, and does not count.
    let line = tail.strip_suffix(b"\n")?.rsplit(|byte| *byte == b'\n').next()?;
    let last: JournalRecord = serde_json::from_slice(line).ok()?;
    last.record.is_final().then_some(last.at)
}

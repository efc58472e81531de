//! Finds the members that a count has crashed, and that nobody has allowed to be counted again.

use jiff::Timestamp;
use kwdb_scale_core::comparison::{CRASH_CHECK, Crash};
use kwdb_scale_core::execute::{JournalRecord, Record};
use kwdb_scale_core::observation::Observation;

use super::{History, Past};

#[derive(Clone, Debug)]
pub(crate) struct KnownCrash {
    pub(crate) crash: Crash,
    pub(crate) seen_at: Timestamp,
}

/// The crashes in one journal.
#[derive(Clone, Debug, Default)]
pub(super) struct CrashRecords {
    /// The crashes that no resume of the same operation has accepted.
    crashes: Vec<KnownCrash>,
    /// The last time at which the operation has accepted `count-crashed`, or has counted rows.
    allowed_at: Option<Timestamp>,
}

impl KnownCrash {
    pub(crate) fn stands(&self, observation: &Observation, now: Timestamp) -> bool {
        self.crash.stands(observation, self.seen_at, now)
    }
}

impl CrashRecords {
    pub(super) fn has_crashes(&self) -> bool {
        !self.crashes.is_empty()
    }

    pub(super) fn has_allowed_counts(&self) -> bool {
        self.allowed_at.is_some()
    }

    pub(super) fn of(records: &[JournalRecord]) -> Self {
        let mut found = Self::default();
        for JournalRecord { at, record, .. } in records {
            match record {
                Record::CountCrashed { crash } => {
                    found.crashes.push(KnownCrash { crash: crash.clone(), seen_at: *at })
                }
                Record::Begun { plan } if plan.request.accepts(CRASH_CHECK) => found.allowed_at = Some(*at),
                Record::Accepted { checks } if checks.contains(CRASH_CHECK) => {
                    found = Self { crashes: Vec::new(), allowed_at: Some(*at) };
                }
                // No earlier crash stood then, so a later restart of its member must not bring it back.
                Record::RowsEqual { .. } | Record::RowsProven { is_complete: true } => {
                    found.allowed_at = Some(*at)
                }
                _ => {}
            }
        }
        found
    }
}

impl History {
    /// Returns the crashes that forbid a count, newest first. Without an observation, none is refuted.
    pub(crate) fn standing_crashes(
        &self,
        observation: Option<&Observation>,
        now: Timestamp,
    ) -> Vec<&KnownCrash> {
        let mut standing = Vec::new();
        for past in self.operations() {
            let crashes = past.crash_records.crashes.iter();
            standing.extend(crashes.filter(|known| !self.has_allowed(past, known)));
        }
        standing.retain(|known| observation.is_none_or(|observation| known.stands(observation, now)));
        standing
    }

    /// Returns `true` if another operation has allowed a count since this crash of `past`.
    fn has_allowed(&self, past: &Past, known: &KnownCrash) -> bool {
        self.operations().filter(|other| other.id != past.id).any(|other| {
            other.crash_records.allowed_at.is_some_and(|at| (at, &other.id) > (known.seen_at, &past.id))
        })
    }

    pub(crate) fn has_crashes(&self) -> bool {
        self.operations().any(|past| past.crash_records.has_crashes())
    }
}

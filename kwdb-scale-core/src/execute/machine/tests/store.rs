//! A journal and a lock that fail, and that know what they allow.

use jiff::{SignedDuration, Timestamp};

use crate::execute::machine::{Extension, JournalState};
use crate::journal::{Act, Record};
use crate::plan::Plan;
use crate::ports::{PortError, PortErrorKind};

/// A trouble that passes lasts this long, which is less than `stall_after`.
const A_WHILE: SignedDuration = SignedDuration::from_secs(40);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Trouble {
    /// Appends succeed only if they are awaited without a limit.
    SlowJournal,
    JournalFails(PortErrorKind),
    LeaseExpires,
    /// The lease has expired, and was renewed before anybody noticed.
    LeaseLapses,
    /// The journal fails, and the lease expires.
    Outage,
    LockIsTaken,
}

pub(super) const TROUBLES: [Trouble; 7] = [
    Trouble::SlowJournal,
    Trouble::JournalFails(PortErrorKind::Unreachable),
    Trouble::JournalFails(PortErrorKind::Other),
    Trouble::LeaseExpires,
    Trouble::LeaseLapses,
    Trouble::Outage,
    Trouble::LockIsTaken,
];

#[derive(Debug, Default)]
pub(super) struct Store {
    pub is_shared: bool,
    /// A trouble that begins when the record with this index is appended.
    pub trouble_at_record: Option<(usize, Trouble)>,
    pub records: Vec<Record>,
    queued: Vec<Record>,
    failure: Option<PortError>,
    /// The latest trouble, with its end.
    trouble: Option<(Trouble, Timestamp)>,
    lapses: u32,
    /// The number of lapses when the last poll began, if the lease was valid then.
    lapses_at_poll: Option<u32>,
}

impl Store {
    pub(super) fn new(plan: Plan) -> Self {
        Self { records: vec![Record::Begun { plan: Box::new(plan) }], ..Self::default() }
    }

    pub(super) fn suffer(&mut self, trouble: Trouble, now: Timestamp) {
        self.trouble = Some((trouble, now + A_WHILE));
        if matches!(trouble, Trouble::LeaseExpires | Trouble::LeaseLapses | Trouble::Outage) {
            self.lapses += 1;
        }
    }

    /// Keeps only the durable records, as after a crash, and records a resume.
    pub(super) fn reopen(&mut self) {
        let mut records = std::mem::take(&mut self.records);
        records.push(Record::Resumed);
        *self = Self { records, is_shared: self.is_shared, ..Self::default() };
    }

    pub(super) fn append(&mut self, record: Record, now: Timestamp) {
        if let Some((_, trouble)) = self.trouble_at_record.take_if(|(index, _)| *index == self.records.len())
        {
            self.suffer(trouble, now);
        }
        self.queued.push(record);
    }

    /// Makes the queued records durable, unless the current trouble delays or fails them.
    pub(super) fn flush(&mut self, now: Timestamp, patience: Option<SignedDuration>) {
        if self.is_durable() || self.failure.is_some() {
            return;
        }
        match self.trouble(now) {
            Some(Trouble::SlowJournal) if patience.is_some() => {}
            Some(Trouble::JournalFails(kind)) => self.failure = Some(self.error(kind)),
            Some(Trouble::Outage) => self.failure = Some(self.error(PortErrorKind::Unreachable)),
            _ => self.records.append(&mut self.queued),
        }
    }

    /// Lets a failed append be tried again, which only a shared store allows.
    pub(super) fn repeat(&mut self) {
        assert!(self.is_shared, "an append to the caller's own journal was repeated");
        self.failure = None;
    }

    pub(super) fn is_durable(&self) -> bool {
        self.queued.is_empty()
    }

    pub(super) fn journal(&self) -> JournalState {
        match &self.failure {
            Some(error) => JournalState::Failed(error.clone()),
            None if self.is_durable() => JournalState::Durable,
            None => JournalState::Behind,
        }
    }

    /// Returns how often the lease has expired, or an error if it is not held now.
    pub(super) fn lapses(&self, now: Timestamp) -> Result<u32, PortError> {
        match self.trouble(now) {
            Some(Trouble::LeaseExpires | Trouble::Outage) => Err(self.error(PortErrorKind::Unreachable)),
            Some(Trouble::LockIsTaken) => Err(self.error(PortErrorKind::Denied)),
            _ => Ok(self.lapses),
        }
    }

    pub(super) fn extend(&self, now: Timestamp) -> Extension {
        self.lapses(now).map_or_else(Extension::Failed, |_| Extension::Granted)
    }

    /// Returns `true` if the lease is valid.
    pub(super) fn begin_poll(&mut self, now: Timestamp) -> bool {
        self.lapses_at_poll = self.lapses(now).ok();
        self.lapses_at_poll.is_some()
    }

    pub(super) fn assert_allows(&self, record: &Record, now: Timestamp) {
        assert!(self.is_durable() && self.records.contains(record), "{record:?} began without its record");
        assert!(self.lapses(now).is_ok(), "{record:?} began without the lock");
    }

    pub(super) fn assert_allows_action(&self, act: &Act, now: Timestamp) {
        let last = self.queued.last().or(self.records.last()).unwrap();
        assert!(
            matches!(last, Record::Intent { act: recorded, .. } if recorded == act),
            "{act:?} after {last:?}"
        );
        self.assert_allows(last, now);
        assert_eq!(self.lapses_at_poll, Some(self.lapses), "{act:?} rests on a poll from before a lapse");
    }

    fn trouble(&self, now: Timestamp) -> Option<Trouble> {
        self.trouble.filter(|(_, until)| now < *until).map(|(trouble, _)| trouble)
    }

    fn error(&self, kind: PortErrorKind) -> PortError {
        let error = PortError::new(kind, "the store has failed");
        if self.is_shared { error.of_store("wait") } else { error }
    }
}

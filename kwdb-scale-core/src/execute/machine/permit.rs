//! Decides what the journal and the lock allow.
//!
//! An action needs a durable record, and a lease that has lasted since the poll on which the action is based.
//! The one exception is the [guard](crate::execute::guard): a range that loses its quorum is worse
//! than a gap in the journal.

use jiff::{SignedDuration, Timestamp};

use super::io::JournalState;
use crate::execute::state::{Stage, State};
use crate::journal::{Act, StopReason, Stopped};
use crate::ports::{PortError, PortErrorKind};
use crate::util::time::later;

/// Time for which an operation waits for an expired lease to be renewed.
const GRACE: SignedDuration = SignedDuration::from_secs(15);

/// Longest time that a slow journal delays the guard.
const GUARD_DELAY: SignedDuration = SignedDuration::from_secs(5);

/// The advice after a takeover.
pub(super) const WATCH_THE_OTHER: &str = "read the status (kwscale status, or Cluster::status) to see what has happened since, and follow it with kwscale watch";

/// The kind of work that is next, which decides how much it needs from the journal and the lock.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Urgency {
    Normal,
    /// The guard polls while ranges drop replicas.
    GuardPolls,
    /// The guard recommissions the leaving nodes, because a member is down.
    GuardActs,
}

impl Urgency {
    /// Returns the urgency of an action. A recommission during a step is the guard's, and only that may run
    /// without a record.
    pub(super) fn of_action(state: &State, act: &Act) -> Self {
        match act {
            Act::Recommission { .. } if state.stage == Stage::Step => Self::GuardActs,
            _ => Self::Normal,
        }
    }

    /// Returns how long the work waits for a record, or `None` if it waits until the append has returned.
    pub(super) fn max_wait_for_record(self) -> Option<SignedDuration> {
        (self != Self::Normal).then_some(GUARD_DELAY)
    }

    /// Returns `true` if this kind of work goes on although a write to the journal has failed with `kind`.
    /// Normal work never does. The guard keeps polling after a transient error, and still recommissions after
    /// any error that does not point to another process.
    fn outlasts_journal_error(self, kind: PortErrorKind) -> bool {
        // Someone else has taken the lock, or has changed the journal.
        let is_conflict =
            matches!(kind, PortErrorKind::Denied | PortErrorKind::Config | PortErrorKind::Malformed);
        match self {
            Self::Normal => false,
            Self::GuardPolls => kind.is_transient(),
            Self::GuardActs => !is_conflict,
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Failure {
    subject: &'static str,
    error: PortError,
}

impl Failure {
    pub(super) fn of_lock(error: PortError) -> Self {
        Self { subject: "the operation lock", error }
    }

    /// Returns `true` if a shared store says that another process has taken the lock.
    pub(super) fn is_takeover(&self) -> bool {
        self.error.is_of_store() && self.error.kind() == PortErrorKind::Denied
    }

    pub(super) fn is_store_outage(&self) -> bool {
        self.error.is_store_outage()
    }

    pub(super) fn describe(&self) -> String {
        self.error.chain()
    }

    pub(super) fn to_stop(&self) -> Stopped {
        let message = format!("{} failed, so nothing more is done: {}", self.subject, self.error.chain());
        let next = match self.error.kind() {
            _ if self.is_takeover() => WATCH_THE_OTHER,
            PortErrorKind::Denied => "check whether the operation continues elsewhere before you resume it",
            _ => "resume the operation when the journal can be written again",
        };

        Stopped { next: self.advise(next), ..Stopped::new(StopReason::Journal, message) }
    }

    pub(super) fn to_refusal(&self) -> Stopped {
        let message =
            format!("{} failed, so the operation has not begun: {}", self.subject, self.error.chain());
        let next = self.advise("remove the cause, and start the plan again");
        Stopped { next, ..Stopped::new(StopReason::Refused, message) }
    }

    fn advise(&self, first: &str) -> Vec<String> {
        let mut next = vec![first.to_owned()];
        if self.is_store_outage() {
            next.extend(self.error.way_around_store().map(str::to_owned));
        }
        next
    }
}

/// The state of the journal and of the lease, as the driver last reported them.
#[derive(Debug, Default)]
pub(super) struct Permit {
    pub journal: JournalState,
    lapses: u32,
    expired_since: Option<Timestamp>,
    /// The lease was expired at some time since the last poll began.
    is_poll_stale: bool,
}

impl Permit {
    pub(super) fn are_records_durable(&self) -> bool {
        matches!(self.journal, JournalState::Durable)
    }

    pub(super) fn is_poll_stale(&self) -> bool {
        self.is_poll_stale
    }

    pub(super) fn is_lease_expired(&self) -> bool {
        self.expired_since.is_some()
    }

    pub(super) fn begin_poll(&mut self) {
        self.is_poll_stale = self.is_lease_expired();
    }

    /// Keeps the facts that were read so far from leading to an action or a request.
    pub(super) fn distrust_poll(&mut self) {
        self.is_poll_stale = true;
    }

    /// Denies an expired lease its time of grace, because the port has retried for long enough.
    pub(super) fn end_lease_grace(&mut self) {
        self.expired_since = Some(Timestamp::MIN);
    }

    /// Returns `true` if an append has failed, and the journal is one that allows repeating it.
    pub(super) fn may_repeat_append(&self) -> bool {
        matches!(&self.journal, JournalState::Failed(error) if error.is_store_outage())
    }

    pub(super) fn check_journal(&self, urgency: Urgency) -> Result<(), Failure> {
        match &self.journal {
            JournalState::Failed(error) if !urgency.outlasts_journal_error(error.kind()) => {
                Err(Failure { subject: "the journal", error: error.clone() })
            }
            _ => Ok(()),
        }
    }

    /// Notes whether we still hold the lock. `lapses` is how often the lock's lease has expired so far, or an
    /// error if it is not held now. A permanent error fails at once. A transient one fails after `GRACE`, but
    /// never while the guard is at work.
    pub(super) fn check_lease(
        &mut self,
        at: Timestamp,
        lapses: Result<u32, PortError>,
        urgency: Urgency,
    ) -> Result<(), Failure> {
        let error = match lapses {
            Ok(lapses) => {
                // Another operation may have run while the lease was expired, so do not act on the last poll.
                self.is_poll_stale |= lapses != self.lapses;
                self.lapses = lapses;
                self.expired_since = None;
                return Ok(());
            }
            Err(error) => error,
        };

        self.is_poll_stale = true;
        let since = *self.expired_since.get_or_insert(at);
        let may_wait = urgency != Urgency::Normal || at < later(since, GRACE);
        if error.kind().is_transient() && may_wait { Ok(()) } else { Err(Failure::of_lock(error)) }
    }
}

//! The reasons why a run ends before its plan does.

use jiff::Timestamp;

use crate::journal::{Ledger, Purpose};

/// Says why a run is ending.
///
/// The two parts are independent, because the caller can also halt an undo or a pause.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct Ending {
    pub course: Course,
    /// The run ends where it is, as soon as no range drops replicas.
    pub halt: Option<Halt>,
    /// The caller whose request the journal does not have yet.
    pub asker: Option<String>,
}

/// The end that an operation works towards. The journal has it, except for a pause that is not due yet.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(in crate::execute) enum Course {
    #[default]
    Finish,
    /// Follows the plan until this time.
    PauseAt(Timestamp),
    /// Pauses at the next safe point. `since` is `None` until a resumed run has begun.
    Pause {
        since: Option<Timestamp>,
    },
    Undo,
    /// Undoes the operation so that dead nodes can be removed.
    GiveWay,
}

/// The origin of a request to end a run without undoing anything.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(in crate::execute) enum Halt {
    /// A person has asked, so only a person resumes the operation.
    Stop,
    Shutdown,
    /// A person has asked for an undo since the shutdown. So only a person resumes the operation, although
    /// nobody has asked for a stop yet.
    ShutdownThenUndo,
}

impl Ending {
    pub(in crate::execute) fn from_ledger(ledger: &Ledger) -> Self {
        let course = match ledger.purpose() {
            None | Some(Purpose::Hold) => Course::Finish,
            Some(Purpose::Suspend) => Course::Pause { since: None },
            Some(Purpose::Undo) => Course::Undo,
            Some(Purpose::GiveWay) => Course::GiveWay,
        };
        Self { course, halt: None, asker: None }
    }

    pub(in crate::execute) fn pause_no_later_than(&mut self, when: Timestamp) {
        let earliest = self.pause_time().map_or(when, |before| before.min(when));
        match self.course {
            Course::Finish | Course::PauseAt(_) => self.course = Course::PauseAt(earliest),
            Course::Pause { .. } => self.course = Course::Pause { since: Some(earliest) },
            Course::Undo | Course::GiveWay => {}
        }
    }

    /// Returns the time at which a pause falls due, or fell due.
    pub(in crate::execute) fn pause_time(&self) -> Option<Timestamp> {
        match self.course {
            Course::PauseAt(when) => Some(when),
            Course::Pause { since } => since,
            Course::Finish | Course::Undo | Course::GiveWay => None,
        }
    }

    pub(in crate::execute) fn is_pausing(&self) -> bool {
        matches!(self.course, Course::Pause { .. })
    }

    pub(in crate::execute) fn is_undoing(&self) -> bool {
        matches!(self.course, Course::Undo | Course::GiveWay)
    }

    pub(in crate::execute) fn gives_way(&self) -> bool {
        self.course == Course::GiveWay
    }
}

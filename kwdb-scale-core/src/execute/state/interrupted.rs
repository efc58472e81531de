//! What polls have shown of actions without an outcome. See `steps::waits::interrupted`.

use jiff::Timestamp;

use crate::journal::Act;

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct Interrupted {
    /// Those of which a poll of this stage has found no trace, each with the time of that poll.
    absent: Vec<(Act, Timestamp)>,
    over: Vec<(Act, Option<String>)>,
}

impl Interrupted {
    pub(super) fn enter_stage(&mut self) {
        self.absent.clear();
    }

    /// Forgets every sign that `act` has ended.
    pub(in crate::execute) fn note_running(&mut self, act: &Act) {
        self.absent.retain(|(other, _)| other != act);
        self.over.retain(|(other, _)| other != act);
    }

    /// Notes that a poll has found no trace of `act`. Returns `true` if an earlier poll found none either.
    pub(in crate::execute) fn confirm_absence(&mut self, act: &Act, at: Timestamp) -> bool {
        if let Some((_, since)) = self.absent.iter().find(|(other, _)| other == act) {
            return *since < at;
        }
        self.absent.push((act.clone(), at));
        false
    }

    /// Notes that `act` has ended. `why_unseen` is the error if that could not be checked, and is only
    /// assumed.
    pub(in crate::execute) fn presume_over(&mut self, act: Act, why_unseen: Option<String>) {
        self.over.push((act, why_unseen));
    }

    /// Returns the actions that are presumed finished, each with the error if that could not be checked.
    pub(in crate::execute) fn over(&self) -> &[(Act, Option<String>)] {
        &self.over
    }
}

//! Decides what follows when an operation rests. `next()`, `supervise`, a controller and the exit codes all ask here.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use kwdb_scale_core::execute::{Cancel, Purpose, StopReason};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::plan::cure::Cure;

use super::hold::is_held_since_stop;
use super::initiator::is_controller;
use super::{History, Past, State};
use crate::next::Next;
use crate::time::later;

/// The delays of these setbacks add up to the quarter of an hour after which a controller raises an alert.
const MOST_SETBACKS: usize = 5;
const FIRST_DELAY: Duration = Duration::from_secs(30);
/// The longest delay, in multiples of the first.
const LONGEST_DELAY: u32 = 30;

/// Who looks after an operation.
#[derive(Clone, Copy)]
pub(crate) enum Attendant {
    /// A service calls a person in place of an attempt that is unlikely to succeed.
    Service,
    /// A person's command is as patient as a service. But it has done its job if it has ended as it was told to, and
    /// it knows of no other operation.
    Command,
    /// A controller never gives up, and raises an alert beside its attempts.
    Controller {
        first_delay: Duration,
        /// No person holds the operation, or the service has released that hold.
        is_released: bool,
    },
}

pub(crate) struct Standing {
    /// A delay counts from the journal's last record.
    pub(crate) next: Next,
    /// The actions that need no confirmation that a node is lost.
    pub(crate) cures: Vec<Cure>,
}

impl Standing {
    /// The delay runs from the journal, so that a restart neither renews nor skips it.
    pub(crate) fn resume_due_at(&self, past: &Past) -> Option<Timestamp> {
        match self.next {
            Next::ResumeAfter(Duration::ZERO) => Some(Timestamp::MIN),
            Next::ResumeAfter(delay) => Some(later(past.last_record(), delay)),
            _ => None,
        }
    }
}

/// Returns the delay after a failure that has followed `earlier` others.
pub(crate) fn retry_delay(first: Duration, earlier: usize) -> Duration {
    let factor = 2_u32.saturating_pow(u32::try_from(earlier).unwrap_or(u32::MAX));
    first.saturating_mul(factor.min(LONGEST_DELAY))
}

struct Case<'a> {
    history: &'a History,
    past: &'a Past,
    observation: Option<&'a Observation>,
    now: Timestamp,
    attendant: Attendant,
    cures: Vec<Cure>,
}

impl History {
    /// `now` is the time of the observation by our clock.
    pub(crate) fn standing(
        &self,
        past: &Past,
        observation: Option<&Observation>,
        now: Timestamp,
        attendant: Attendant,
    ) -> Standing {
        let mut cures = self.outlook(past, observation).cures;
        if past.would_continue_plan()
            && observation.is_some_and(|seen| past.has_lost_node_returned(seen, now))
        {
            cures.retain(|cure| matches!(cure, Cure::Undo(_)));
        }

        let case = Case { history: self, past, observation, now, attendant, cures };
        Standing { next: case.next(), cures: case.cures }
    }
}

impl Case<'_> {
    fn next(&self) -> Next {
        let state = self.past.state();
        if state == State::Running {
            return Next::Leave;
        }
        if state.has_ended() {
            return self.next_after_end();
        }
        if let Some(next) = self.next_for_request() {
            return next;
        }

        if self.is_left_to_person() {
            return if self.has_given_up_on_rows() { Next::CallPerson } else { Next::Leave };
        }
        if self.is_displaced() {
            return Next::Leave;
        }
        if self.has_given_up_on_rows() || self.has_given_up_on_step() || !self.may_resume() {
            return Next::CallPerson;
        }
        Next::ResumeAfter(self.delay())
    }

    fn next_after_end(&self) -> Next {
        let ledger = self.past.ledger();
        let has_ended_streams = !ledger.ended_streams().is_empty();
        let needs_person = match self.attendant {
            Attendant::Command => {
                self.past.state() == State::Done && (ledger.are_rows_unproven() || has_ended_streams)
            }
            _ => {
                let has_left_doubt = self.past.doubts_rows() && !self.history.is_displaced(self.past);
                has_left_doubt || has_ended_streams || !ledger.crashes.is_empty()
            }
        };

        match self.past.state() {
            _ if needs_person => Next::CallPerson,
            State::Refused | State::Yielded => Next::PlanAgain,
            _ => Next::Leave,
        }
    }

    /// A run that carries a request out needs no person's leave, and waits for no delay.
    fn next_for_request(&self) -> Option<Next> {
        let (purpose, _) = self.past.due_request(self.now)?;
        let would_revert_others =
            !self.history.undo_overlaps(self.past).is_ok_and(|overlaps| overlaps.is_empty());
        match self.attendant {
            Attendant::Command => None,
            _ if purpose == Purpose::Undo && would_revert_others => Some(Next::CallPerson),
            _ => Some(Next::ResumeAfter(Duration::ZERO)),
        }
    }

    fn is_left_to_person(&self) -> bool {
        let is_halted = matches!(self.past.state(), State::Paused | State::LeftMoving)
            || is_held_since_stop(self.past.ledger(), self.past.interventions());
        is_halted && !matches!(self.attendant, Attendant::Controller { is_released: true, .. })
    }

    fn is_displaced(&self) -> bool {
        let is_lock_wanted = self.past.requests.lock_wanted_until.is_some_and(|until| self.now < until);
        is_lock_wanted || (self.past.ledger().is_data_safe() && self.history.is_displaced(self.past))
    }

    /// A controller has its own alerts for these, and resumes once a person has mended the rows.
    fn has_given_up_on_rows(&self) -> bool {
        // The run may have ended before it could stop for that crash.
        let would_count_crashed = !self.past.ledger().crashes.is_empty() && self.past.would_continue_plan();
        !self.is_controller() && (self.past.is_stopped_for_rows || would_count_crashed)
    }

    fn has_given_up_on_step(&self) -> bool {
        let State::Stopped(reason) = self.past.state() else { return false };

        // A stream stays enabled until someone switches it off.
        let lasts = reason == StopReason::Streams || !reason.is_resumable();
        !self.is_controller() && (lasts || self.past.setbacks.len() > MOST_SETBACKS)
    }

    fn may_resume(&self) -> bool {
        // Members keep failing during a removal, and each further mark can cost live replicas.
        if self.past.ledger().has_guard_given_up() {
            return false;
        }

        let is_abandoned = self.history.is_abandoned(self.past);
        let needs_approval = match self.attendant {
            Attendant::Command => return true,
            Attendant::Service => is_abandoned,
            Attendant::Controller { .. } => {
                let is_its_own = self.past.by().is_some_and(is_controller);
                (is_abandoned && !is_its_own) || self.past.ledger().plan.consent().is_some()
            }
        };

        let is_possible = self.cures.iter().any(|cure| matches!(cure, Cure::Resume(_)));
        is_possible && !(needs_approval && self.past.would_continue_plan())
    }

    fn delay(&self) -> Duration {
        let last_setback = self.past.setbacks.last().filter(|setback| setback.at == self.past.last_record());
        let has_failed = match self.past.state() {
            State::Paused => last_setback.is_some(),
            state => matches!(state, State::Stopped(_)),
        };
        if !has_failed || self.has_member_restarted() {
            return Duration::ZERO;
        }

        let first = match self.attendant {
            Attendant::Controller { first_delay, .. } => first_delay,
            _ => FIRST_DELAY,
        };
        retry_delay(first, self.past.setbacks.len().saturating_sub(1))
    }

    /// That may have been a crash, and KWDB goes on emptying the marked nodes until a run holds the data.
    fn has_member_restarted(&self) -> bool {
        let ledger = self.past.ledger();
        let restarted =
            self.observation.map(|observation| ledger.find_restarted(observation)).unwrap_or_default();
        let mut starts = restarted.iter().filter_map(|(node, _)| node.started_at.known());
        !ledger.nodes_being_emptied().is_empty()
            && starts.any(|start| (self.past.last_record()..=self.now).contains(start))
    }

    fn is_controller(&self) -> bool {
        matches!(self.attendant, Attendant::Controller { .. })
    }
}

impl History {
    /// After a failure of its journal, an operation may not be in the history.
    fn is_abandoned(&self, past: &Past) -> bool {
        let is_newest = matches!(self.newest_unfinished(), Ok(Some(newest)) if newest.id() == past.id());
        self.get(past.id()).is_some() && !is_newest
    }

    /// Returns `true` if a newer repair has taken over what the operation has left.
    fn is_displaced(&self, past: &Past) -> bool {
        let mut newer = self.operations().take_while(|other| other.id() > past.id());
        newer.any(|other| {
            let is_under_way = !other.state().has_ended();
            let has_taken_over = other.state() != State::Refused && past.state().has_ended();
            other.ledger().plan.request.operation.is_repair() && (is_under_way || has_taken_over)
        })
    }
}

impl Past {
    /// Returns `true` if its last run has left something that only a person can mend. `kwscale` then exits with 5.
    pub fn needs_person(&self) -> bool {
        History::default().standing(self, None, self.last_record(), Attendant::Command).next
            == Next::CallPerson
    }

    /// Returns `false` if a resume would only complete an undo or a pause.
    fn would_continue_plan(&self) -> bool {
        self.ledger.cancel != Some(Cancel::Undo) && !self.ledger.is_suspending()
    }

    /// Returns `true` if a node that this repair takes for lost has run since that began, and is not
    /// marked. If the repair were resumed, it would remove the node at its next reboot.
    pub(crate) fn has_lost_node_returned(&self, observation: &Observation, now: Timestamp) -> bool {
        // Liveness records use the cluster's clock, so shift the repair's start if that is ahead of ours. If
        // it seems behind, the reading may just have been slow, so nothing is shifted.
        let ahead_by = observation.server_time.known().map(|time| time.duration_since(now));
        let shift = ahead_by.unwrap_or_default().max(SignedDuration::ZERO);
        let began = later(self.began(), shift);

        let gone = self.ledger.plan.gone();
        gone.iter().filter_map(|id| observation.nodes.get(id)).any(|node| {
            let has_run = node.expiration.known().is_some_and(|end| *end > began);
            has_run && node.decommissioning == Fact::Known(false)
        })
    }
}

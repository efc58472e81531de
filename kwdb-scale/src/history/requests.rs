//! What callers have asked of an operation without holding its lock.
//!
//! A request stays stored after it was carried out. The resume that ends a pause withdraws it, under the lock.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

pub(crate) type RequestsById = BTreeMap<String, Requests>;

#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
pub(crate) struct Requests {
    pub(crate) pause: Option<Request>,
    /// A pause at a later time. It outlasts another pause, and the resume that ends that one.
    pub(crate) deadline: Option<Request>,
    pub(crate) undo: Option<Request>,
    /// A repair needs the lock, so the run shuts down, and nobody resumes it by itself until then.
    pub(crate) lock_wanted_until: Option<Timestamp>,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub(crate) struct Request {
    pub(crate) by: String,
    /// The time at which it is due.
    pub(crate) at: Timestamp,
}

impl Requests {
    pub(crate) fn earliest_pause(&self) -> Option<Request> {
        // A pause is due at once, also for a machine whose clock is behind.
        let at_once = self.pause.clone().map(|pause| Request { at: Timestamp::MIN, ..pause });
        at_once.or_else(|| self.deadline.clone())
    }

    pub(crate) fn due_pause(&self, now: Timestamp) -> Option<Request> {
        self.earliest_pause().filter(|pause| pause.at <= now)
    }

    /// Adds the requests of `other`. The earlier of two deadlines counts, as it does in a run.
    pub(crate) fn add(&mut self, other: Self) {
        let deadlines = self.deadline.take().into_iter().chain(other.deadline);
        self.deadline = deadlines.min_by_key(|deadline| deadline.at);

        self.pause = other.pause.or(self.pause.take());
        self.undo = self.undo.take().or(other.undo);
        self.lock_wanted_until = other.lock_wanted_until.or(self.lock_wanted_until);
    }

    /// Withdraws the pauses that were `seen` and are due. One that has come since still stands.
    pub(crate) fn withdraw_pauses(&mut self, seen: &Self, now: Timestamp) {
        self.pause.take_if(|pause| seen.pause.as_ref() == Some(pause));
        self.deadline.take_if(|deadline| deadline.at <= now && seen.deadline.as_ref() == Some(deadline));
    }
}

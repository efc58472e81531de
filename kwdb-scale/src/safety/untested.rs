//! The conditions that could not be tested. Each is a no, unless the caller accepts it.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use kwdb_scale_core::assess::{Finding, Retry, Severity};
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::safety::Answer as CoreAnswer;
use serde::{Serialize, Serializer};

use super::Answer;

/// A condition that an [`Answer`] could not test. It makes the answer no, unless the request accepts it.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum Untested {
    /// The remaining replicas may not have caught up, because the admin RPC cannot be used.
    CatchingUp,
    /// A stream may be enabled, because your source of facts does not list them.
    Streams,
    /// A process may still use the directories of a node, whose host is not configured or does not answer.
    Directories,
    /// `VACUUM TS DATABASES` may run, because the query for it has failed.
    Vacuum,
    /// The log in a store names another cluster, which may still need it. The login may lead to another site.
    OtherCluster,
    /// The disks of a node that died may have time-series rows that the cluster lacks. Its repair has skipped the
    /// count or has found short replicas, or this cluster's rows cannot all be counted.
    Rows,
    /// `VACUUM TS DATABASES` may run, because your source of facts does not list the running statements.
    Statements,
    /// The answer may be about another site: neither the host nor its store names the cluster, or the
    /// configuration has no `id` and leaves a doubt.
    Site,
}

impl Untested {
    const ALL: [Self; 8] = [
        Self::CatchingUp,
        Self::Streams,
        Self::Directories,
        Self::Vacuum,
        Self::OtherCluster,
        Self::Rows,
        Self::Statements,
        Self::Site,
    ];

    /// Returns the name that JSON has, and that `--accept` takes.
    pub fn name(self) -> &'static str {
        match self {
            Self::CatchingUp => "catching_up",
            Self::Streams => "streams",
            Self::Directories => "directories",
            Self::Vacuum => "vacuum",
            Self::OtherCluster => "other_cluster",
            Self::Rows => "rows",
            Self::Statements => "statements",
            Self::Site => "site",
        }
    }
}

impl fmt::Display for Untested {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl Serialize for Untested {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

/// Parses a [name](Untested::name). A dash may stand for an underscore, as in the names of checks.
impl FromStr for Untested {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let name = text.replace('-', "_");
        let found = Self::ALL.into_iter().find(|condition| condition.name() == name);
        found.ok_or_else(|| format!("expected one of {}", Self::ALL.map(Self::name).join(", ")))
    }
}

/// An answer while its tests run.
pub(super) struct Draft<'a> {
    pub(super) answer: CoreAnswer,
    accepted: &'a BTreeSet<Untested>,
    untested: Vec<Untested>,
    /// They are kept apart, so that the further tests run, and one answer names all that must be accepted.
    unaccepted: Vec<Finding>,
}

/// The reason why a condition is untested.
pub(super) struct Gap {
    pub(super) why: String,
    /// How to make the test possible, and when to accept the condition.
    pub(super) cure: String,
    pub(super) retry: Retry,
}

impl Gap {
    pub(super) fn lasting(why: impl Into<String>, cure: impl Into<String>) -> Self {
        Self { why: why.into(), cure: cure.into(), retry: Retry::NeedsPerson }
    }
}

impl<'a> Draft<'a> {
    pub(super) fn new(answer: CoreAnswer, accepted: &'a BTreeSet<Untested>) -> Self {
        Self { answer, accepted, untested: Vec::new(), unaccepted: Vec::new() }
    }

    pub(super) fn accepts(&self, condition: Untested) -> bool {
        self.accepted.contains(&condition)
    }

    pub(super) fn has_passed_all_tests(&self) -> bool {
        self.answer.is_yes()
    }

    pub(super) fn is_yes(&self) -> bool {
        self.has_passed_all_tests() && self.unaccepted.is_empty()
    }

    pub(super) fn leave_untested(&mut self, condition: Untested, gap: Gap) {
        if !self.untested.contains(&condition) {
            self.untested.push(condition);
        }
        if self.accepts(condition) {
            return self.answer.evidence.push(format!("accepted as untested ({condition}): {}", gap.why));
        }

        let objection = Finding::new(self.answer.question.name(), Severity::Refuse, gap.why);
        self.unaccepted.push(objection.cure(gap.cure).retry(gap.retry));
    }

    pub(super) fn finish(self, observation: Observation) -> Answer {
        let Self { mut answer, untested, unaccepted, .. } = self;
        answer.objections.extend(unaccepted);
        Answer { yes: answer.is_yes(), answer, untested, shared_machine: None, observation }
    }
}

//! The results of checks.

use std::fmt;

use jiff::SignedDuration;
use serde::{Deserialize, Serialize};

use super::Remedy;
use super::checks::{NO_ANSWER, is_health};

/// The fact named in [`Retry::WhenFactChanges`] if the only cause of a refusal is that members are down.
pub(super) const MEMBERS_DOWN: &str = "members that are down";

/// The severity of a finding for the requested operation.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// For information. No action is needed.
    Info,
    /// The operation may proceed, but the operator should review the finding.
    Warn,
    /// The operation must not proceed.
    Refuse,
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Info => "info",
            Self::Warn => "warning",
            Self::Refuse => "refused",
        })
    }
}

/// When a refused request is worth retrying.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Retry {
    /// After this delay, because the condition clears by itself.
    After(SignedDuration),
    /// When the named fact changes.
    WhenFactChanges(String),
    /// After the operator has intervened.
    NeedsPerson,
    /// Never: the request itself is impossible on this cluster.
    Never,
}

/// One result of a check.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Finding {
    /// The stable name of the check, such as `members-alive`.
    pub check: String,
    /// Its severity.
    pub severity: Severity,
    /// One sentence that names the input and the reason.
    pub message: String,
    /// The facts that support it, one per line.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub evidence: Vec<String>,
    /// How to resolve it, if that is possible.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cure: Option<String>,
    /// When to retry. `None` unless the finding is a refusal, with one exception: in the note `rows-compared`
    /// on a sample, it is the time that the operation will need to compare all ranges. That is no reason to retry.
    /// [`Plan::time_to_compare_rows`](crate::plan::Plan::time_to_compare_rows) reads it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry: Option<Retry>,
    /// The actions that resolve it. Empty if only a person can. They are not serialized, so a plan's findings have none.
    #[serde(skip)]
    pub remedies: Vec<Remedy>,
}

impl Finding {
    /// Creates a finding without evidence, cure or retry.
    pub fn new(check: &str, severity: Severity, message: impl Into<String>) -> Self {
        Self {
            check: check.to_owned(),
            severity,
            message: message.into(),
            evidence: Vec::new(),
            cure: None,
            retry: None,
            remedies: Vec::new(),
        }
    }

    /// Returns `true` if waiting may help: the refusal has a retry delay, was caused by a transient error, or
    /// concerns the cluster's health, which a repair or a restart restores. Returns `false` for a note.
    pub fn may_pass(&self) -> bool {
        match &self.retry {
            _ if self.severity == Severity::Info => false,
            Some(Retry::After(_)) => true,
            Some(Retry::WhenFactChanges(fact)) => {
                fact == MEMBERS_DOWN || fact == NO_ANSWER || is_health(&self.check)
            }
            _ => false,
        }
    }

    /// Returns `true` for a finding that every change of its kind has: a note of KWDB's manual, or the way in
    /// which nodes are controlled.
    pub fn is_standing(&self) -> bool {
        // These two ask the operator to do something.
        let is_task = ["note-single-replica", "note-clients"].contains(&self.check.as_str());
        let is_note = self.check.starts_with("note-") && !is_task;
        self.severity == Severity::Info && (is_note || self.check == "means")
    }

    /// Adds a line of evidence.
    #[must_use]
    pub fn evidence(mut self, line: impl Into<String>) -> Self {
        self.evidence.push(line.into());
        self
    }

    /// Sets the cure.
    #[must_use]
    pub fn cure(mut self, cure: impl Into<String>) -> Self {
        self.cure = Some(cure.into());
        self
    }

    /// Sets when to retry.
    #[must_use]
    pub fn retry(mut self, retry: Retry) -> Self {
        self.retry = Some(retry);
        self
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} [{}] {}", self.severity, self.check, self.message)?;
        for line in &self.evidence {
            write!(f, "\n    {line}")?;
        }
        if let Some(cure) = &self.cure {
            write!(f, "\n    cure: {cure}")?;
        }
        Ok(())
    }
}

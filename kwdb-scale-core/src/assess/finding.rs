//! What a check says.

use std::fmt;

use jiff::SignedDuration;
use serde::{Deserialize, Serialize};

/// The fact of a refusal that only members that are down cause.
pub(super) const MEMBERS_DOWN: &str = "members that are down";

/// How much a finding weighs for the operation at hand.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// To know; nothing to do.
    Info,
    /// The operation may go on; somebody should look.
    Warn,
    /// The operation must not go on.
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

/// When it makes sense to ask again.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Retry {
    /// After so long; the condition passes by itself.
    After(SignedDuration),
    /// When the named fact changes.
    WhenFactChanges(String),
    /// When a person has done something.
    NeedsPerson,
    /// Never: the request itself is impossible on this cluster.
    Never,
}

/// One thing that a check found.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Finding {
    /// Which check, by its stable name such as `members-alive`.
    pub check: String,
    /// How much it weighs.
    pub severity: Severity,
    /// One sentence that names the input and the reason.
    pub message: String,
    /// The facts it rests on, one a line.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub evidence: Vec<String>,
    /// What to do about it, where something can be done.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cure: Option<String>,
    /// When to ask again; `None` for findings that are no refusal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry: Option<Retry>,
}

impl Finding {
    /// A finding without evidence, cure or retry.
    pub fn new(check: &str, severity: Severity, message: impl Into<String>) -> Self {
        Self {
            check: check.to_owned(),
            severity,
            message: message.into(),
            evidence: Vec::new(),
            cure: None,
            retry: None,
        }
    }

    /// Returns `true` if waiting may help: the refusal names a time, or comes from the cluster's health, which a repair or a restart
    /// mends.
    pub fn may_pass(&self) -> bool {
        match &self.retry {
            Some(Retry::After(_)) => true,
            Some(Retry::WhenFactChanges(fact)) => {
                fact == MEMBERS_DOWN || super::checks::is_health(&self.check)
            }
            _ => false,
        }
    }

    /// Returns `true` for a finding that every change of its kind has: a note of KWDB's manual, or the way in which nodes are controlled.
    pub fn is_standing(&self) -> bool {
        let is_note = self.check.starts_with("note-") && self.check != "note-single-replica";
        self.severity == Severity::Info && (is_note || self.check == "means")
    }

    /// Adds a line of evidence.
    #[must_use]
    pub fn evidence(mut self, line: impl Into<String>) -> Self {
        self.evidence.push(line.into());
        self
    }

    /// Says what to do.
    #[must_use]
    pub fn cure(mut self, cure: impl Into<String>) -> Self {
        self.cure = Some(cure.into());
        self
    }

    /// Says when to ask again.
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

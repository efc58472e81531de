//! The answer of the planner if a check refuses.

use std::fmt;

use crate::assess::{Finding, Severity};
use crate::observation::Observation;
use crate::plan::cure::Cure;
use crate::request::Request;

/// All findings of the checks, of which at least one refuses, and what to do about them.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Refusal {
    /// The findings of the checks.
    pub findings: Vec<Finding>,
    /// One or more cures for each refusal, without duplicates.
    pub cures: Vec<Cure>,
}

impl Refusal {
    /// Creates the refusal of `request`, with the [cures](Finding::cures) of the findings that refuse.
    pub fn of(findings: Vec<Finding>, observation: &Observation, request: &Request) -> Self {
        let mut cures = Vec::new();
        for reason in findings.iter().filter(|finding| finding.severity == Severity::Refuse) {
            for cure in reason.cures(observation, request) {
                if !cures.contains(&cure) {
                    cures.push(cure);
                }
            }
        }
        Self { findings, cures }
    }

    /// Creates a refusal whose cures are already known.
    pub fn with_cures(findings: Vec<Finding>, cures: Vec<Cure>) -> Self {
        Self { findings, cures }
    }

    /// Returns the findings that refuse.
    pub fn reasons(&self) -> impl Iterator<Item = &Finding> {
        self.findings.iter().filter(|finding| finding.severity == Severity::Refuse)
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reasons: Vec<String> = self
            .reasons()
            .map(|reason| match &reason.cure {
                Some(cure) => format!("{} (cure: {cure})", reason.message),
                None => reason.message.clone(),
            })
            .collect();
        write!(f, "refused: {}", reasons.join("; "))
    }
}

impl std::error::Error for Refusal {}

//! Measurements from earlier operations on a cluster.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use crate::journal::{Act, ActResult, JournalRecord, Record};
use crate::plan::{Plan, Step};
use crate::policy::Policy;
use crate::request::Pace;
use crate::rows::SizeRow;
use crate::topology::ClusterId;

/// Measurements of a cluster that improve a forecast.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Measured {
    /// Removals of nodes, the newest first.
    pub former: Vec<Former>,
    /// Speed of the servers' clocks relative to the caller's. It is 1, except for a simulated cluster whose
    /// time runs faster.
    pub clock: f64,
    /// The uncompressed sizes of the stores. Without them the forecast uses the bytes on disk, which may be far fewer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sizes: Vec<SizeRow>,
}

impl Default for Measured {
    fn default() -> Self {
        Self { former: Vec::new(), clock: 1.0, sizes: Vec::new() }
    }
}

impl Measured {
    /// Creates measurements from earlier removals, newest first.
    pub fn by(former: Vec<Former>) -> Self {
        Self { former, ..Self::default() }
    }

    /// Sets the speed of the servers' clocks relative to the caller's.
    #[must_use]
    pub fn with_clock(self, clock: f64) -> Self {
        Self { clock: if clock.is_finite() && clock > 0.0 { clock } else { 1.0 }, ..self }
    }
}

/// The measurements of an earlier removal of nodes.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Former {
    /// The cluster.
    pub cluster_id: ClusterId,
    /// Time at which the nodes were empty.
    pub at: Timestamp,
    /// Number of replicas that they had.
    pub replicas: u64,
    /// Time from the mark until the nodes were proven empty.
    pub took: SignedDuration,
    /// The pace of the removal.
    pub pace: Pace,
    /// `true` if ranges dropped replicas that a smaller cluster does not need, which copies nothing.
    pub drops: bool,
    /// The part of `took` that was spent on samples to confirm that the nodes were empty, by the servers'
    /// clocks.
    pub samples: SignedDuration,
}

impl Former {
    /// Extracts the measurements from an operation's journal. Returns `None` if the operation removed no live
    /// node, did not finish emptying its nodes, was interrupted while doing so, or changed the rate.
    pub fn of(records: &[JournalRecord]) -> Option<Self> {
        let Record::Begun { plan } = &records.first()?.record else { return None };
        let batches = plan.steps.iter().filter(|step| matches!(step, Step::AwaitEmpty { .. })).count();
        let (mut since, mut last, mut took, mut done) = (None, None, SignedDuration::ZERO, 0);
        let (mut marks, mut counted) = (false, BTreeMap::new());
        for JournalRecord { at, record, .. } in records {
            match record {
                Record::Intent { act, .. } => marks = matches!(act, Act::Mark { .. }),
                // The outcome of a mark has the server's count of replicas on each node.
                Record::Outcome { result: ActResult::Counted(counts), .. } if marks => counted.extend(counts),
                Record::StepDone { step, .. } => {
                    if let Some(Step::AwaitEmpty { .. }) = plan.steps.get(*step) {
                        took = took.saturating_add(at.duration_since(since?));
                        last = Some(*at);
                        done += 1;
                    }
                    since = Some(*at);
                }
                // The servers kept moving replicas during the interruption, so the duration is unknown.
                record if record.resumes() => since = None,
                _ => {}
            }
        }
        let replicas = counted.values().fold(0_u64, |sum, count: &&u64| sum.saturating_add(**count));
        if done < batches || replicas == 0 || plan.request.operation.extra_options().rate.is_some() {
            return None;
        }
        Some(Self {
            cluster_id: plan.cluster_id.clone(),
            at: last?,
            replicas,
            took,
            pace: plan.request.options.pace,
            drops: drops(plan),
            samples: samples(&plan.policy) * i32::try_from(batches).ok()?,
        })
    }
}

/// Returns `true` if ranges drop replicas that the smaller cluster does not need.
pub(super) fn drops(plan: &Plan) -> bool {
    plan.findings.iter().any(|finding| finding.check == "factor-shrinks")
}

/// Returns the time for which samples must agree, by the servers' clocks.
pub(super) fn samples(policy: &Policy) -> SignedDuration {
    policy.sample_spacing * i32::try_from(policy.samples.saturating_sub(1)).unwrap_or(i32::MAX)
}

//! Turns the standings of the ranges into the result of a comparison.

use std::collections::{BTreeMap, BTreeSet};

use super::{Counter, Skip, Standing};
use crate::comparison::{Comparison, FailedCount, list_tables};
use crate::topology::{RangeId, format_node_ids};

impl Counter<'_> {
    /// Sums up the results of all ranges: how many were compared, which replicas are short, and why the other
    /// ranges were skipped.
    pub(super) fn into_comparison(self, expiring: &BTreeSet<RangeId>) -> Comparison {
        let mut comparison = Comparison { ranges: Some(self.standings.len()), ..Comparison::default() };
        let mut skipped: BTreeMap<Skip, usize> = BTreeMap::new();
        for (range, standing) in &self.standings {
            if matches!(standing, Standing::Equal) && self.left_out.is_empty() {
                comparison.equal.insert(*range);
            }
            if let Standing::Differs(suspicion) = standing {
                comparison.short.extend(suspicion.confirmed().cloned());
                comparison.suspected.extend(suspicion.open().cloned());
            }
            match standing.why_not_compared() {
                Some(skip) => *skipped.entry(skip).or_default() += 1,
                None => comparison.compared += 1,
            }
        }
        for replica in &mut comparison.short {
            replica.has_retention = expiring.contains(&replica.range);
        }

        let mut failed = self.failed_counts();
        for (skip, ranges) in &skipped {
            comparison.not_compared.push(format!("{ranges} not compared: {}", self.explain(*skip, &failed)));
        }
        if !skipped.contains_key(&Skip::Halted) {
            comparison.not_compared.extend(self.halted_by.clone());
        }
        if !self.left_out.is_empty() {
            let nodes = format_node_ids(&Vec::from_iter(self.left_out.iter().copied()));
            comparison
                .not_compared
                .push(format!("not counted, because down or needed for a quorum: {nodes}"));
        }

        failed.retain(|count| self.insists_on(count.range));
        Comparison {
            failed,
            crashes: self.crashes,
            time_for_all: self.time_for_all,
            cut_short_by: self.halted_by,
            absent: self.absent,
            ..comparison
        }
    }

    /// Returns the ranges that have no verdict because their last count has failed.
    fn failed_counts(&self) -> Vec<FailedCount> {
        let mut failed = Vec::new();
        for (id, error) in &self.errors {
            let why = self.standings.get(id).and_then(Standing::why_not_compared);
            if matches!(why, Some(Skip::Failed | Skip::Unsettled))
                && let Some(range) = self.obs.range(*id)
            {
                failed.push(FailedCount { range: *id, table: range.label(), error: error.clone() });
            }
        }
        failed
    }

    fn explain(&self, skip: Skip, failed: &[FailedCount]) -> String {
        let reason = match skip {
            Skip::Unsettled => "their counts differed, and could not be settled in time",
            Skip::Behind => "a replica has fewer rows, and is still catching up",
            Skip::Failed => {
                let tables = list_tables(failed.iter().map(|count| count.table.as_str()));
                let error = failed.last().map_or("", |count| &count.error);
                let consequence = if self.effort.precedes_proof() {
                    ", and apply refuses unless it can count them"
                } else {
                    ""
                };
                return format!("in {tables}, {error}{consequence}");
            }
            Skip::Halted => self.halted_by.as_deref().unwrap_or_default(),
            Skip::Quorum => "a count can crash a damaged node, and a range would then lose its quorum",
            Skip::Unsupported => "that needs KWDB V3.0.1 or newer, and a source of facts that counts rows",
            Skip::TooFewReplicas => "they have fewer than two live replicas",
            Skip::NoTime => "the time did not allow it, so run status --rows to compare all",
        };
        reason.to_owned()
    }
}

impl Standing {
    fn why_not_compared(&self) -> Option<Skip> {
        match self {
            Self::Equal => None,
            Self::Differs(suspicion) if suspicion.confirmed().next().is_some() => None,
            Self::Differs(suspicion) if suspicion.is_catching_up() => Some(Skip::Behind),
            Self::Differs(_) => Some(Skip::Unsettled),
            Self::Skipped(skip) => Some(*skip),
        }
    }
}

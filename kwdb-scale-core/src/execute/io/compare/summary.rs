//! Turns the standings of the ranges into the result of a comparison.

use std::collections::BTreeMap;

use super::{Counter, Skip, Standing};
use crate::comparison::Comparison;
use crate::topology::format_node_ids;

impl Counter<'_> {
    /// Sums up the results of all ranges: how many were compared, which replicas are short, and why the other
    /// ranges were skipped.
    pub(super) fn into_comparison(self) -> Comparison {
        let mut comparison = Comparison { ranges: Some(self.standings.len()), ..Comparison::default() };
        let mut skipped: BTreeMap<Skip, usize> = BTreeMap::new();
        for standing in self.standings.values() {
            if let Standing::Differs(suspicion) = standing {
                comparison.short.extend(suspicion.confirmed().cloned());
                comparison.suspected.extend(suspicion.open().cloned());
            }
            match standing.why_not_compared() {
                Some(skip) => *skipped.entry(skip).or_default() += 1,
                None => comparison.compared += 1,
            }
        }

        for (skip, ranges) in skipped {
            comparison.not_compared.push(format!("{ranges} not compared: {}", self.explain(skip)));
        }
        if !self.left_out.is_empty() {
            let nodes = format_node_ids(&Vec::from_iter(self.left_out));
            comparison
                .not_compared
                .push(format!("not counted, because down or needed for a quorum: {nodes}"));
        }
        Comparison { crashes: self.crashes, ..comparison }
    }

    fn explain(&self, skip: Skip) -> &str {
        match skip {
            Skip::Unsettled => "their counts differed, and could not be settled in time",
            Skip::Behind => "a replica has fewer rows, and is still catching up",
            Skip::Failed => &self.last_error,
            Skip::Quorum => "a count can crash a damaged node, and a range would then lose its quorum",
            Skip::Unsupported => "that needs KWDB V3.0.1 or newer, and a source of facts that counts rows",
            Skip::TooFewReplicas => "they have fewer than two live replicas",
            Skip::NoTime => "the time did not allow it, so run status --rows to compare all",
        }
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

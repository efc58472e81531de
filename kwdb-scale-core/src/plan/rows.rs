//! What a plan records of its comparison of time-series rows.

use jiff::SignedDuration;

use super::Plan;
use crate::assess::Retry;
use crate::comparison::{ALL_COMPARED_CHECK, EXTENT_CHECK};

impl Plan {
    /// Returns `true` for a repair whose plan has counted rows, but is not known to have reached every range.
    pub fn has_only_sampled_rows(&self) -> bool {
        self.has_counted_rows() && !self.findings.iter().any(|finding| finding.check == ALL_COMPARED_CHECK)
    }

    /// Returns `true` if the plan has compared the rows of any time-series replicas.
    pub fn has_counted_rows(&self) -> bool {
        self.findings.iter().any(|finding| finding.check == EXTENT_CHECK)
    }

    /// Returns about how long the operation takes to compare the rows of all time-series replicas. A repair does
    /// that once its data is safe, and any other change before its first step. Returns `None` if that takes at most
    /// seconds, or if the plan has counted no rows.
    pub fn time_to_compare_rows(&self) -> Option<SignedDuration> {
        match self.findings.iter().find(|finding| finding.check == EXTENT_CHECK)?.retry {
            Some(Retry::After(time)) => Some(time),
            _ => None,
        }
    }
}

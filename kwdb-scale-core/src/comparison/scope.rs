//! The ranges that a comparison covers.

use std::collections::BTreeSet;

use crate::rows::RangeRow;
use crate::topology::RangeId;

/// Selects the time-series ranges to compare.
#[derive(Clone, Copy, Debug)]
pub enum Scope<'a> {
    /// Every range.
    All,
    /// The ranges of the tables with these ids.
    Tables(&'a BTreeSet<u64>),
    /// These ranges, if they still exist.
    Ranges(&'a BTreeSet<RangeId>),
}

impl Scope<'_> {
    pub(crate) fn covers(self, range: &RangeRow) -> bool {
        match self {
            Self::All => true,
            Self::Tables(tables) => range.table_id.is_some_and(|table| tables.contains(&table)),
            Self::Ranges(ranges) => ranges.contains(&range.range_id),
        }
    }
}

//! The shapes of time-series tables, and what a dropped column means for their NULLs.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::RangeRow;

/// See [`Query::Tables`](super::Query::Tables). Tags are no columns here.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct TableRow {
    /// Its database.
    pub database: String,
    /// Its name.
    pub name: String,
    /// `true` if it was created with `CREATE SPARSE TABLE`.
    pub is_sparse: bool,
    /// The number of its columns, including the timestamp.
    pub columns: u64,
    /// The bytes of a row in the columns of a fixed length.
    pub fixed_bytes: u64,
    /// The most bytes of a row in the other columns.
    pub variable_bytes: u64,
    /// Set if a column or a tag has been dropped.
    pub gaps: Option<ColumnIds>,
}

/// The ids of a table's columns. `CREATE TABLE` numbers them from 1, and then its tags. No id is used again.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct ColumnIds {
    /// The ids of all columns.
    pub all: BTreeSet<u64>,
    /// The ids of the columns that can be NULL.
    pub nullable: BTreeSet<u64>,
    /// The ids of the columns of a variable length.
    pub variable: BTreeSet<u64>,
    /// The lowest id of a tag.
    pub first_tag: u64,
}

impl TableRow {
    /// Returns `true` if `range` belongs to this table.
    pub fn has(&self, range: &RangeRow) -> bool {
        range.database.as_ref() == Some(&self.database) && range.table.as_ref() == Some(&self.name)
    }

    /// Returns `true` if a release with [`Defect::FalsifiesNulls`](crate::topology::release::Defect::FalsifiesNulls)
    /// may turn some of its NULLs into zeros.
    ///
    /// KWDB looks up whether a column can be NULL by its present place, but in the schema under which the row was
    /// written (ts_blkspan_type_convert.cpp). So a column is harmed if it has moved into a place that a `NOT NULL` one
    /// had. Nothing shows whether a dropped column was such a one, but a column that was added later never is.
    pub(crate) fn has_endangered_nulls(&self) -> bool {
        let Some(ids) = &self.gaps else { return false };
        (1..).zip(&ids.all).any(|(place, id)| {
            let mut earlier_owners = place..(*id).min(ids.first_tag);
            ids.nullable.contains(id)
                && !ids.variable.contains(id)
                && earlier_owners.any(|owner| !ids.nullable.contains(&owner))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is a column after the timestamp: `N`OT NULL, `n`ullable, `v`ariable and nullable, or dropped. `|` is the
    /// place of the tag.
    fn table(layout: &str) -> TableRow {
        let mut ids = ColumnIds { all: [1].into(), ..ColumnIds::default() };
        for (id, letter) in (2..).zip(layout.chars()) {
            ids.all.extend("Nnv".contains(letter).then_some(id));
            ids.nullable.extend("nv".contains(letter).then_some(id));
            ids.variable.extend((letter == 'v').then_some(id));
            if letter == '|' {
                ids.first_tag = id;
            }
        }
        TableRow { gaps: Some(ids), ..TableRow::default() }
    }

    #[test]
    fn nulls_are_endangered_only_in_a_fixed_column_that_has_moved_to_a_place_that_may_have_been_not_null() {
        for layout in ["-n|", "-Nn|", "n-n|", "N-|n"] {
            assert!(table(layout).has_endangered_nulls(), "{layout}");
        }
        for layout in ["n-|", "-N|", "-v|", "Nn|-n", "Nn|-"] {
            assert!(!table(layout).has_endangered_nulls(), "{layout}");
        }
    }
}

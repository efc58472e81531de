//! Checks on what the copy of a time-series range does to its table, in the releases that have such a defect.

use std::collections::BTreeSet;

use super::replica_rows::causes_copies;
use super::{Check, InRepair, Input, Problem, Severities, When, truncated_list};
use crate::assess::{Context, Risk, Severity, copies_series};
use crate::comparison::series_ranges;
use crate::fact::Fact;
use crate::host_facts::text;
use crate::rows::{RangeRow, TableRow};
use crate::topology::format_node_ids;
use crate::topology::release::{Defect, Feature};

/// The name of the check, and of the risk, that a copy turns NULLs into zeros.
pub const FALSE_NULLS_CHECK: &str = "ts-nulls";

const TABLES_IN_MESSAGE: u32 = 5;

pub(super) const FALSE_NULLS: Risk = Risk {
    name: FALSE_NULLS_CHECK,
    harm: "NULLs in those tables become zeros for good",
    lowers: &[FALSE_NULLS_CHECK],
};

pub(super) const TS_NULLS: Check = Check {
    name: FALSE_NULLS_CHECK,
    what: "before V3.2.2: no table is copied in which [a dropped column](../releases.md#dropped-columns) can turn NULLs \
           into zeros; only a warning in a take-over",
    source: "ts_blkspan_type_convert.cpp (observed on V3.2.1)",
    severities: Severities::for_changes(Severity::Refuse),
    repair: InRepair::Warns,
    inputs: &[Input::Cluster, Input::Series],
    when: &[When::Plan, When::Start, When::Mark, When::Copy],
    run: find_endangered_nulls,
    ..Check::DEFAULT
};

fn find_endangered_nulls(cx: &Context<'_>) -> Vec<Problem> {
    let release = cx.obs.capabilities();
    if !release.suffers(Defect::FalsifiesNulls) || !copies_series(cx.obs, cx.change) {
        return Vec::new();
    }

    let problem = match &cx.details.series.tables {
        Fact::Unknown(why) => {
            Some(Problem::unknown("whether a time-series table has had a column dropped", why))
        }
        Fact::Known(tables) => name_copied(cx, tables, TableRow::has_endangered_nulls, |names| {
            format!(
                "on {release}, a copy can turn NULLs into zeros after a column was dropped, as in {names}"
            )
        }),
    };

    let mut cure =
        format!("upgrade to {}, and run no VACUUM TS DATABASES before that", release.best_upgrade());
    if cx.is_repair() {
        let lost = format_node_ids(&cx.change.remove);
        cure = format!("keep the disks of {lost}, which have the true values; after the repair, {cure}");
    }
    Vec::from_iter(problem.map(|problem| problem.cure(cure).warn_if(!causes_copies(cx))))
}

pub(super) const TS_SPARSE: Check = Check {
    name: "ts-sparse",
    what: "no [sparse table](../releases.md#sparse-tables) is copied, after which `SELECT *` returns all its columns",
    source: "a receiver drops each device's list of columns (ts_batch_data_worker.cpp)",
    severities: Severities::for_changes(Severity::Warn),
    inputs: &[Input::Cluster, Input::Series],
    run: find_sparse_tables,
    ..Check::DEFAULT
};

fn find_sparse_tables(cx: &Context<'_>) -> Vec<Problem> {
    if !cx.obs.capabilities().suffers(Defect::ForgetsUsedColumns) || !copies_series(cx.obs, cx.change) {
        return Vec::new();
    }

    let effect = "SELECT * for one device returns all columns after a copy, and not only those in use";
    let problem = match &cx.details.series.tables {
        Fact::Unknown(why) => {
            Some(Problem::new(format!("which tables are sparse is unknown: {why}; in those, {effect}")))
        }
        Fact::Known(tables) => name_copied(
            cx,
            tables,
            |table| table.is_sparse,
            |names| format!("in the sparse tables {names}, {effect}"),
        ),
    };
    let cure = "let clients name the columns that they read; no value changes";
    Vec::from_iter(problem.map(|problem| problem.cure(cure)))
}

/// Returns a problem if the change can copy a range of `tables` that are `wanted`. Its `message` gets their first names,
/// and its evidence gets the others.
fn name_copied(
    cx: &Context<'_>,
    tables: &[TableRow],
    wanted: fn(&TableRow) -> bool,
    message: impl FnOnce(String) -> String,
) -> Option<Problem> {
    let can_move =
        |range: &&RangeRow| !cx.change.add.is_empty() || cx.leaving.iter().any(|node| node.holds(range));
    let copied =
        series_ranges(cx.obs).filter(can_move).map(|range| (range.database.as_ref(), range.table.as_ref()));
    let copied = BTreeSet::from_iter(copied);

    let found = tables
        .iter()
        .filter(|table| wanted(table) && copied.contains(&(Some(&table.database), Some(&table.name))));
    let names = Vec::from_iter(found.map(|table| text(&format!("{}.{}", table.database, table.name))));
    if names.is_empty() {
        return None;
    }

    let problem = Problem::new(message(truncated_list(&names, TABLES_IN_MESSAGE).join(", ")));
    let others = names.get(TABLES_IN_MESSAGE as usize..).filter(|others| !others.is_empty());
    Some(problem.evidence(others.map(|others| format!("the others: {}", others.join(", ")))))
}

pub(super) const UNCOUNTABLE_ROWS: Risk = Risk {
    name: "rows-uncountable",
    harm: "a replica that lacks rows may be copied over complete ones unnoticed",
    lowers: &["rows-uncountable"],
};

pub(super) const ROWS_UNCOUNTABLE: Check = Check {
    name: UNCOUNTABLE_ROWS.name,
    what: "the release can count the rows of the time-series replicas that are copied; only a warning in a take-over",
    source: "unknown is never a pass",
    severities: Severities::for_changes(Severity::Refuse),
    repair: InRepair::Warns,
    run: find_uncountable_rows,
    ..Check::DEFAULT
};

fn find_uncountable_rows(cx: &Context<'_>) -> Vec<Problem> {
    let release = cx.obs.capabilities();
    if release.has(Feature::RowCounts) || !copies_series(cx.obs, cx.change) {
        return Vec::new();
    }

    let message = format!(
        "{release} cannot count the rows of a time-series replica, so it is unknown whether one lacks rows"
    );
    let cure = format!("upgrade to {}", release.best_upgrade());
    vec![Problem::new(message).cure(cure).warn_if(!causes_copies(cx))]
}

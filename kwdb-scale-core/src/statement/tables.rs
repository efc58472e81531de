//! The statement of [`Query::Tables`](crate::rows::Query::Tables), and its rows.

use std::collections::BTreeSet;

use super::StatementError;
use super::cell::{Cells, format_ids};
use crate::rows::{ColumnIds, TableRow};

pub(super) const COLUMNS: &[&str] = &[
    "server_time",
    "present",
    "database_name",
    "table_name",
    "is_sparse",
    "column_count",
    "fixed_bytes",
    "variable_bytes",
    "first_tag",
    "ids",
    "nullable_ids",
    "variable_ids",
];

/// The database `""` stands for all. A table can have 20,000 columns, so their ids are sent only if one is missing.
pub(super) const SELECT: &str = "\
    SELECT true AS present, table_catalog AS database_name, table_name, table_type LIKE 'SPARSE%' AS is_sparse, \
    column_count, fixed_bytes, variable_bytes, CASE WHEN has_gap THEN first_tag END AS first_tag, \
    CASE WHEN has_gap THEN ids END AS ids, CASE WHEN has_gap THEN nullable_ids END AS nullable_ids, \
    CASE WHEN has_gap THEN variable_ids END AS variable_ids \
    FROM (SELECT table_catalog, table_schema, table_name, max(id) > count(*) AS has_gap, \
    min(id) FILTER (WHERE is_tag) AS first_tag, count(*) FILTER (WHERE NOT is_tag) AS column_count, \
    sum(bytes) FILTER (WHERE NOT is_tag AND NOT is_variable) AS fixed_bytes, \
    sum(bytes) FILTER (WHERE NOT is_tag AND is_variable) AS variable_bytes, \
    array_agg(id) FILTER (WHERE NOT is_tag) AS ids, \
    array_agg(id) FILTER (WHERE NOT is_tag AND is_nullable) AS nullable_ids, \
    array_agg(id) FILTER (WHERE NOT is_tag AND is_variable) AS variable_ids \
    FROM (SELECT table_catalog, table_schema, table_name, ordinal_position AS id, is_tag = 'YES' AS is_tag, \
    is_nullable = 'YES' AS is_nullable, kwdb_sql_type ~ 'VAR|GEOMETRY' AS is_variable, \
    CASE WHEN kwdb_sql_type ~ 'CHAR|BYTES|GEOMETRY' \
    THEN COALESCE(substring(kwdb_sql_type, '[0-9]+')::INT8, 254) * IF(kwdb_sql_type LIKE 'N%', 4, 1) \
    WHEN kwdb_sql_type = 'BOOL' THEN 1 WHEN kwdb_sql_type = 'INT2' THEN 2 \
    WHEN kwdb_sql_type IN ('INT4', 'FLOAT4') THEN 4 ELSE 8 END AS bytes \
    FROM \"\".information_schema.columns WHERE table_schema = 'public') \
    GROUP BY 1, 2, 3 HAVING bool_or(is_tag)) \
    JOIN \"\".information_schema.tables USING (table_catalog, table_schema, table_name)";

pub(super) fn parse(cells: &Cells<'_>) -> Result<TableRow, StatementError> {
    // An aggregate of no rows is NULL.
    let ids = |column| Ok::<_, StatementError>(BTreeSet::from_iter(cells.ids(column)?.unwrap_or_default()));
    let gaps = match cells.number("first_tag")? {
        Some(first_tag) => Some(ColumnIds {
            all: ids("ids")?,
            nullable: ids("nullable_ids")?,
            variable: ids("variable_ids")?,
            first_tag,
        }),
        None => None,
    };

    Ok(TableRow {
        database: cells.required("database_name")?.to_owned(),
        name: cells.required("table_name")?.to_owned(),
        is_sparse: cells.bool("is_sparse")? == Some(true),
        columns: cells.required_number("column_count")?,
        fixed_bytes: cells.required_number("fixed_bytes")?,
        variable_bytes: cells.number("variable_bytes")?.unwrap_or(0),
        gaps,
    })
}

pub(super) fn cells(row: &TableRow) -> Vec<Option<String>> {
    let mut cells = vec![row.database.clone(), row.name.clone(), row.is_sparse.to_string()];
    cells.extend([row.columns, row.fixed_bytes, row.variable_bytes].map(|number| number.to_string()));
    if let Some(ids) = &row.gaps {
        cells.push(ids.first_tag.to_string());
        cells.extend([&ids.all, &ids.nullable, &ids.variable].map(format_ids));
    }
    cells.into_iter().map(Some).collect()
}

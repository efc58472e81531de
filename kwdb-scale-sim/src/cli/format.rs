//! Result tables in every format of `--format`.

use std::fmt::Write as _;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Format {
    Tsv,
    Csv,
    Table,
    Records,
    Sql,
    Raw,
    Html,
}

impl Format {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        Some(match text {
            "tsv" => Self::Tsv,
            "csv" => Self::Csv,
            "table" => Self::Table,
            "records" => Self::Records,
            "sql" => Self::Sql,
            "raw" => Self::Raw,
            "html" => Self::Html,
            _ => return None,
        })
    }

    pub(crate) fn print(self, columns: &[&str], rows: &[Vec<String>]) -> String {
        match self {
            Self::Tsv => print_separated(columns, rows, '\t'),
            Self::Csv => print_separated(columns, rows, ','),
            Self::Table => print_table(columns, rows),
            Self::Records => print_records(columns, rows),
            Self::Sql => print_sql(columns, rows),
            Self::Raw => print_raw(columns, rows),
            Self::Html => print_html(columns, rows),
        }
    }
}

fn print_separated(columns: &[&str], rows: &[Vec<String>], separator: char) -> String {
    let mut text = separated_line(columns, separator);
    for row in rows {
        text += &separated_line(row.as_slice(), separator);
    }
    text
}

fn separated_line(fields: &[impl AsRef<str>], separator: char) -> String {
    let quoted: Vec<String> = fields.iter().map(|field| quote_if_needed(field.as_ref(), separator)).collect();
    quoted.join(&separator.to_string()) + "\n"
}

fn quote_if_needed(field: &str, separator: char) -> String {
    // Go's csv writer, which prints both CSV and TSV, also quotes a field that starts with a space.
    if field.contains([separator, '"', '\n', '\r']) || field.starts_with(' ') {
        format!("\"{}\"", field.replace('"', "\"\""))
    } else {
        field.to_owned()
    }
}

fn pluralize(number: usize, noun: &str) -> String {
    let ending = if number == 1 { "" } else { "s" };
    format!("{number} {noun}{ending}")
}

fn print_table(columns: &[&str], rows: &[Vec<String>]) -> String {
    let widths = column_widths(columns, rows);

    let headings = columns.iter().zip(&widths).map(|(column, &width)| format!("{column:^width$}"));
    let mut text = table_line(headings);
    // The dashes also cover the space on each side of a field.
    let dashes: Vec<String> = widths.iter().map(|width| "-".repeat(width + 2)).collect();
    let _ = writeln!(text, "-{}-", dashes.join("+"));

    for row in rows {
        text += &table_line(row.iter().zip(&widths).map(|(field, &width)| align(field, width)));
    }
    let _ = writeln!(text, "({})", pluralize(rows.len(), "row"));
    text
}

fn column_widths(columns: &[&str], rows: &[Vec<String>]) -> Vec<usize> {
    let mut widths: Vec<usize> = columns.iter().map(|column| column.len()).collect();
    for row in rows {
        for (width, field) in widths.iter_mut().zip(row) {
            *width = field.len().max(*width);
        }
    }
    widths
}

fn table_line(cells: impl Iterator<Item = String>) -> String {
    let padded: Vec<String> = cells.map(|cell| format!(" {cell} ")).collect();
    format!(" {}\n", padded.join("|").trim_end())
}

/// Aligns a number to the right, and anything else to the left.
fn align(field: &str, width: usize) -> String {
    let is_number = !field.is_empty() && field.bytes().all(|byte| byte.is_ascii_digit());
    if is_number { format!("{field:>width$}") } else { format!("{field:<width$}") }
}

fn print_records(columns: &[&str], rows: &[Vec<String>]) -> String {
    let width = columns.iter().map(|column| column.len()).max().unwrap_or(0);
    let mut text = String::new();
    for (index, row) in rows.iter().enumerate() {
        let _ = writeln!(text, "-[ RECORD {} ]", index + 1);
        for (column, field) in columns.iter().zip(row) {
            let _ = writeln!(text, "{column:<width$} | {field}");
        }
    }
    text
}

fn print_sql(columns: &[&str], rows: &[Vec<String>]) -> String {
    let list = columns.iter().map(|column| format!("  {column} STRING")).collect::<Vec<_>>().join(",\n");
    let mut text = format!("CREATE TABLE results (\n{list}\n);\n\n");
    for row in rows {
        let values = row.iter().map(|field| format!("'{}'", field.replace('\'', "''"))).collect::<Vec<_>>();
        let _ = writeln!(text, "INSERT INTO results VALUES ({});", values.join(", "));
    }
    let _ = writeln!(text, "-- {}", pluralize(rows.len(), "row"));
    text
}

fn print_raw(columns: &[&str], rows: &[Vec<String>]) -> String {
    let mut text = format!("# {}\n", pluralize(columns.len(), "column"));
    for (index, row) in rows.iter().enumerate() {
        let _ = writeln!(text, "# row {}", index + 1);
        for field in row {
            let _ = writeln!(text, "## {}\n{field}", field.len());
        }
    }
    let _ = writeln!(text, "# {}", pluralize(rows.len(), "row"));
    text
}

fn print_html(columns: &[&str], rows: &[Vec<String>]) -> String {
    let head: String = columns.iter().map(|column| format!("<th>{}</th>", escape_html(column))).collect();
    let mut text = format!("<table>\n<thead><tr><th>row</th>{head}</tr></thead>\n<tbody>\n");

    for (index, row) in rows.iter().enumerate() {
        let cells: String = row.iter().map(|field| format!("<td>{}</td>", escape_html(field))).collect();
        let _ = writeln!(text, "<tr><td>{}</td>{cells}</tr>", index + 1);
    }

    let foot = pluralize(rows.len(), "row");
    let _ = writeln!(
        text,
        "</tbody>\n<tfoot><tr><td colspan={}>{foot}</td></tr></tfoot></table>",
        columns.len() + 1
    );
    text
}

fn escape_html(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prints_a_one_column_table_like_kwbase() {
        let rows: Vec<Vec<String>> = (1..=3).map(|n| vec![n.to_string()]).collect();
        let table = r"  id
------
   1
   2
   3
(3 rows)
";
        assert_eq!(Format::Table.print(&["id"], &rows), table);
    }

    #[test]
    fn separators_inside_a_field_are_quoted() {
        let rows = vec![vec!["1".to_owned(), "region=a,zone=b".to_owned()]];
        let csv = r#"id,l
1,"region=a,zone=b"
"#;
        let tsv = "id\tl
1\tregion=a,zone=b
";
        assert_eq!(Format::Csv.print(&["id", "l"], &rows), csv);
        assert_eq!(Format::Tsv.print(&["id", "l"], &rows), tsv, "a comma is no separator here");
    }
}

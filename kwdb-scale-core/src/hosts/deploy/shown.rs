//! The status that `deploy.sh` and its helpers report for a host.

use std::collections::BTreeMap;

use super::output::{self, ScriptCommand};
use crate::hosts::command::output::clean;
use crate::hosts::command::parse::{self, StatusRow};
use crate::hosts::reply;
use crate::ports::CommandEnd;

/// The status that `deploy.sh` and its helpers report for a host. It is only for display.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Shown {
    /// `true` if `deploy.sh status` reports that KWDB runs. `None` if it reported neither state.
    pub running: Option<bool>,
    /// The rows of `deploy.sh cluster --status`, which always exits with 0. Empty if it printed none.
    pub cluster: Vec<StatusRow>,
    /// The rows of `kw-status` (from V3.1.0). Empty if it is missing or failed.
    pub kw_status: Vec<StatusRow>,
    /// `decommission_progress`: the remaining replicas, by the node's own gauge. Zero may come from a failure
    /// or an earlier run.
    pub progress: Option<u64>,
}

/// Parses the output of `show.sh`.
pub(super) fn parse_shown(stdout: &str) -> Shown {
    // The script prints a marker line with a name before the output of each command. The marker `exit` begins
    // no section, but has the exit code of `deploy.sh status`.
    let mut sections: BTreeMap<&str, String> = BTreeMap::new();
    let mut current = "";
    let mut exit_code = None;
    for line in stdout.lines() {
        match reply::line(line) {
            Some(("exit", code)) => {
                current = "";
                exit_code = code.parse().ok();
            }
            Some((name, _)) => current = name,
            None => {
                let text = sections.entry(current).or_default();
                text.push_str(line);
                text.push('\n');
            }
        }
    }

    let section = |name: &str| sections.get(name).map_or("", String::as_str);
    let end = CommandEnd::Exit(exit_code.unwrap_or(0));
    let status = output::judge(ScriptCommand::Status, end, section("status"));
    Shown {
        // The status is a sentence, which says that KaiwuDB is or is not running.
        running: status.ok().map(|words| !words.contains(" not ")),
        cluster: parse_status_table(section("cluster")).unwrap_or_default(),
        kw_status: parse_status_table(section("kw-status")).unwrap_or_default(),
        progress: output::progress(section("progress")),
    }
}

fn parse_status_table(text: &str) -> Option<Vec<StatusRow>> {
    let text = bordered_table_to_tsv(&clean(text));
    // A warning or a line of the script may precede the table.
    let header = text.find("id\t").or_else(|| text.find("id,"))?;
    parse::node_status(text.get(header..)?.trim_end()).ok()
}

/// Converts rows such as `id | address` to tab-separated ones, and returns any other text unchanged. kwbase
/// draws such a table on a terminal, which `deploy.sh` uses for containers.
///
/// That terminal may echo the end of the input (`^@`) before the first word.
fn bordered_table_to_tsv(text: &str) -> String {
    let bordered_rows = text.lines().filter_map(|line| line.split_once(" | "));
    let has_header = bordered_rows.clone().any(|(first_cell, _)| last_word(first_cell) == "id");
    if !has_header {
        return text.to_owned();
    }

    let mut lines = Vec::new();
    for (first_cell, rest) in bordered_rows {
        let mut cells = vec![last_word(first_cell)];
        cells.extend(rest.split('|').map(str::trim));
        lines.push(cells.join("\t"));
    }
    lines.join("\n")
}

fn last_word(text: &str) -> &str {
    text.split_whitespace().next_back().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "\
  id |     address    |   sql_address  | build  |         started_at         | is_available | is_live
-----+----------------+----------------+--------+----------------------------+--------------+----------
   1 | 10.0.0.1:26257 | 10.0.0.1:26257 | V3.2.1 | 2026-11-23 12:54:11.279418 | true         | true
   2 | 10.0.0.2:26257 | NULL           | V3.2.1 | 2026-11-23 12:54:12.865747 | true         | false
(2 rows)
";
    const TSV: &str = "\
id\taddress\tis_live
1\t10.0.0.1:26257\ttrue
";

    fn shown_with_cluster_table(cluster: &str) -> Shown {
        parse_shown(&format!(
            "
kwdb-scale status
\u{1b}[1;32m[STATUS COMPLETED]:\u{1b}[0mKaiwuDB is runnning now.

kwdb-scale exit 0

kwdb-scale cluster
{cluster}
kwdb-scale kw-status
{TSV}
kwdb-scale progress
17

kwdb-scale end
"
        ))
    }

    /// On a terminal, lines end with CRLF, and control characters may precede them.
    fn as_on_a_terminal(text: &str) -> String {
        format!("^@  {}", text.replace('\n', "\r\n"))
    }

    /// `TABLE` has a live node 1, and a node 2 that is down and has `NULL` as its SQL address.
    #[test]
    fn a_status_table_from_a_terminal_is_parsed() {
        let shown = shown_with_cluster_table(&as_on_a_terminal(TABLE));

        let [live, down] = &shown.cluster[..] else { panic!("{:?}", shown.cluster) };
        assert_eq!((live.node_id.0, live.is_live), (1, Some(true)));
        assert!(live.sql_address.is_some() && live.started_at.is_some());
        assert_eq!((down.node_id.0, down.is_live), (2, Some(false)));
        assert!(down.sql_address.is_none());
    }

    /// In the sample reply, KWDB runs, `kw-status` has one row, and 17 replicas are left.
    #[test]
    fn the_sections_around_a_table_from_a_terminal_are_parsed() {
        let shown = shown_with_cluster_table(&as_on_a_terminal(TABLE));

        assert_eq!(shown.running, Some(true));
        assert_eq!(shown.kw_status.len(), 1);
        assert_eq!(shown.progress, Some(17));
    }

    #[test]
    fn a_tab_separated_status_table_is_parsed_after_a_warning() {
        let shown = shown_with_cluster_table(&format!("warning: x\n{TSV}"));
        assert_eq!(shown.cluster.len(), 1, "`TSV` has one row");
    }

    #[test]
    fn an_error_in_place_of_the_status_table_gives_no_rows() {
        assert_eq!(shown_with_cluster_table("ERROR: cannot dial server.\n").cluster, []);
    }
}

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
pub(super) fn shown(stdout: &str) -> Shown {
    let mut parts: BTreeMap<&str, String> = BTreeMap::new();
    let (mut part, mut exit) = ("", None);
    for line in stdout.lines() {
        match reply::line(line) {
            Some(("exit", code)) => (part, exit) = ("", code.parse().ok()),
            Some((name, _)) => part = name,
            None => {
                let text = parts.entry(part).or_default();
                text.push_str(line);
                text.push('\n');
            }
        }
    }
    let text = |name: &str| parts.get(name).cloned().unwrap_or_default();
    // A warning or a line of the script may precede the table.
    let rows = |name: &str| {
        let clean = plain_table(&clean(&text(name)));
        let from = clean.find("id\t").or_else(|| clean.find("id,"));
        from.and_then(|at| parse::node_status(clean.get(at..)?.trim_end()).ok()).unwrap_or_default()
    };
    let said = output::judge(ScriptCommand::Status, CommandEnd::Exit(exit.unwrap_or(0)), &text("status"));
    Shown {
        running: said.ok().map(|words| !words.contains(" not ")),
        cluster: rows("cluster"),
        kw_status: rows("kw-status"),
        progress: output::progress(&text("progress")),
    }
}

/// Converts a table with borders to TSV. kwbase draws borders on a terminal, which the script uses for
/// containers.
///
/// That terminal may echo the end of the input (`^@`) before the first word.
fn plain_table(text: &str) -> String {
    let id = |cell: &str| cell.split_whitespace().next_back().unwrap_or_default().to_owned();
    if !text.lines().any(|line| line.split_once(" | ").is_some_and(|(first, _)| id(first) == "id")) {
        return text.to_owned();
    }
    let drawn = text.lines().filter_map(|line| line.split_once(" | "));
    let lines: Vec<String> = drawn
        .map(|(first, rest)| {
            let rest = rest.split('|').map(|cell| cell.trim().to_owned());
            std::iter::once(id(first)).chain(rest).collect::<Vec<_>>().join("\t")
        })
        .collect();
    lines.join("\n")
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
    const TSV: &str = "id\taddress\tis_live\n1\t10.0.0.1:26257\ttrue\n";

    fn answer(cluster: &str) -> Shown {
        shown(&format!(
            "\nkwdb-scale status\n\u{1b}[1;32m[STATUS COMPLETED]:\u{1b}[0mKaiwuDB is runnning now.\n\nkwdb-scale exit 0\n\n\
             kwdb-scale cluster\n{cluster}\nkwdb-scale kw-status\n{TSV}\nkwdb-scale progress\n17\n\nkwdb-scale end\n"
        ))
    }

    #[test]
    fn status_tables_are_parsed_with_and_without_a_terminal() {
        let drawn = answer(&format!("^@  {}", TABLE.replace('\n', "\r\n")));
        assert_eq!((drawn.running, drawn.kw_status.len(), drawn.progress), (Some(true), 1, Some(17)));
        let told: Vec<_> =
            drawn.cluster.iter().map(|r| (r.node_id.0, r.is_live, r.sql_address.is_some())).collect();
        assert_eq!(told, [(1, Some(true), true), (2, Some(false), false)]);
        assert!(drawn.cluster[0].started_at.is_some());
        assert_eq!(answer(&format!("warning: x\n{TSV}")).cluster.len(), 1);
        assert_eq!(answer("ERROR: cannot dial server.\n").cluster, []);
    }
}

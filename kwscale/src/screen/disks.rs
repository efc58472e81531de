//! Bars that show how full disks are now and after a plan.

use std::cmp::Reverse;

use kwdb_scale::parts::{DiskUse, Role};

use crate::terminal::text::{cut, safe, width};

const MOST_LINES: usize = 6;
const BAR_CELLS: usize = 30;
const LONGEST_NAME: usize = 18;

/// Returns one line for each node that joins or leaves, and for the fullest of the others. A disk whose
/// figure does not change is left out.
///
/// In a bar, `#` is used now and afterwards, `+` is added, and `-` is freed.
pub(crate) fn disks(disks: &[DiskUse]) -> Vec<String> {
    let mut shown: Vec<&DiskUse> = disks.iter().filter(|disk| disk.now != disk.after).collect();
    shown.sort_by_key(|disk| (disk.role == Role::Stays, Reverse(disk.after)));

    // The disks that join or leave come first. Keep so few of them that a line is left for the fullest disk
    // that stays. At most two of those that stay are shown.
    let joining_or_leaving = shown.iter().filter(|disk| disk.role != Role::Stays).count();
    shown.drain(joining_or_leaving.min(MOST_LINES - 1)..joining_or_leaving);
    shown.truncate(MOST_LINES.min(joining_or_leaving + 2));

    let name_width = shown.iter().map(|disk| width(&short_name(disk))).max().unwrap_or(0);
    shown.into_iter().map(|disk| disk_line(disk, name_width)).collect()
}

/// Formats a disk as `db1 [###++...]  40% ->  50%`. A separate disk for time-series data ends with `(ts)`.
fn disk_line(disk: &DiskUse, name_width: usize) -> String {
    let name = short_name(disk);
    let padding = " ".repeat(name_width - width(&name));

    let now = percent_to_cells(disk.now);
    let after = percent_to_cells(disk.after);
    let sign = if after > now { "+" } else { "-" };
    let bar = "#".repeat(now.min(after)) + &sign.repeat(now.abs_diff(after));

    let role = match disk.role {
        Role::Joins => " joins",
        Role::Leaves => " leaves",
        Role::Stays => "",
    };
    let series = if disk.directory.is_some() { " (ts)" } else { "" };
    format!(
        "  {name}{padding} [{bar:.<BAR_CELLS$}] {:>3}% -> {:>3}%{role}{series}",
        disk.now,
        disk.after.min(999)
    )
}

fn short_name(disk: &DiskUse) -> String {
    let name = disk.host.as_ref().map(ToString::to_string).or(disk.node.map(|node| node.to_string()));
    cut(&safe(&name.unwrap_or_default()), LONGEST_NAME).replace('…', "~")
}

fn percent_to_cells(percent: u32) -> usize {
    (percent.min(100) as usize * BAR_CELLS + 50) / 100
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn disk(host: &str, role: &str, now: u32, after: u32) -> DiskUse {
        serde_json::from_value(json!({ "host": host, "role": role, "now": now, "after": after })).unwrap()
    }

    /// The figures are percent used, now and afterwards. db4 does not change, and db3 is not among the two
    /// fullest that stay, so both are left out.
    #[test]
    fn disk_bars_show_added_and_freed_space() {
        let all = [
            disk("db1", "stays", 40, 50),
            disk("db2", "stays", 73, 90),
            disk("db3", "stays", 10, 20),
            disk("db4", "leaves", 29, 29),
            disk("db10", "leaves", 40, 10),
        ];
        assert_eq!(
            disks(&all),
            [
                "  db10 [###---------..................]  40% ->  10% leaves",
                "  db2  [######################+++++...]  73% ->  90%",
                "  db1  [############+++...............]  40% ->  50%",
            ]
        );
    }

    #[test]
    fn many_long_names_fit_six_lines_of_eighty_columns() {
        let long_name = "long-name.".repeat(9);
        let more_disks_than_lines = 9;
        let mut all = vec![disk(&long_name, "leaves", 100, 0); more_disks_than_lines];

        // The last line is reserved for a disk that stays. Its forecast of 1400 % must not make the line too
        // wide.
        all.push(disk("db1", "stays", 90, 1400));

        let lines = disks(&all);
        assert_eq!(lines.len(), 6, "{lines:#?}");
        assert!(lines[5].contains("db1"), "{lines:#?}");
        assert!(lines.iter().all(|line| line.is_ascii() && line.len() <= 80), "{lines:#?}");
    }
}

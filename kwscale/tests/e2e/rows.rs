//! Changes of a cluster that has time-series rows. They use only SQL that every accepted release has.

use crate::support::{Case, TestLab};

const TABLES: u64 = 3;
const DEVICES: u64 = 100;
const ROWS: u64 = 1000;
/// The time of the first row, in milliseconds since 1970.
const FIRST_READING: u64 = 1_760_000_000_000;

pub(crate) fn scale_in_keeps_time_series_rows(case: &Case) {
    let lab = case.lab(4, 1, &[]);
    create_tables(&lab);

    let on_node_2 = "SELECT count(*) FROM kwdb_internal.ranges_no_leases \
        WHERE database_name = 'plant' AND 2 = ANY (replicas)";
    case.until("node 2 has rows", 60, || count(case, &lab, "n1", on_node_2) > Some(0));

    lab.change(&["scale-in", "n2"]);
    assert_eq!(lab.status().members(), [1, 3, 4]);
    assert_all_rows(case, &lab, "n1");

    // A query reads only the lease holders, so let other replicas take the leases.
    for (stopped, gateway) in [("n1", "n3"), ("n3", "n4")] {
        lab.kwscale(&["ok-to-stop", stopped, "--wait", "5m"]).exit(0).says(&["leaders confirm"]);
        lab.lab("kill", &[stopped]);
        assert_all_rows(case, &lab, gateway);

        lab.kwscale(&["ok-to-stop", gateway]).exit(3);
        lab.lab("restart", &[stopped]);
    }
}

fn create_tables(lab: &TestLab<'_>) {
    let reading = |row| format!("({}, {row}, {})", FIRST_READING + row, row % DEVICES);
    let readings = Vec::from_iter((0..ROWS).map(reading)).join(", ");

    lab.sql(&["CREATE TS DATABASE plant"]);
    for table in 0..TABLES {
        let create = format!(
            "CREATE TABLE plant.t{table} (ts TIMESTAMP NOT NULL, rpm INT) \
             TAGS (device INT NOT NULL) PRIMARY TAGS (device)"
        );
        lab.sql(&[&create, &format!("INSERT INTO plant.t{table} VALUES {readings}")]);
    }
}

fn assert_all_rows(case: &Case, lab: &TestLab<'_>, gateway: &str) {
    for table in 0..TABLES {
        let mut rows = None;
        case.until("the table can be read", 60, || {
            rows = count(case, lab, gateway, &format!("SELECT count(*) FROM plant.t{table} WHERE rpm >= 0"));
            rows.is_some()
        });
        assert_eq!(rows, Some(ROWS), "t{table} through {gateway}");
    }
}

/// Runs a query with KWDB's own client. Returns `None` if it fails.
fn count(case: &Case, lab: &TestLab<'_>, gateway: &str, query: &str) -> Option<u64> {
    let address = lab.listen_addr(gateway);
    let out =
        case.run(&lab.kwbase(), &["sql", "--insecure", "--host", &address, "--format=csv", "-e", query]);
    out.stdout.lines().last()?.parse().ok()
}

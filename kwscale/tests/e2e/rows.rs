//! Changes of a cluster that has time-series rows. Their tables need only SQL that every accepted release
//! has.

use std::fs::{self, File};
use std::path::Path;

use serde_json::Value;

use crate::support::{Case, REFUSED, TestLab};

const TABLES: u64 = 3;
const DEVICES: u64 = 100;
const ROWS: u64 = 1000;
/// The time of the first row, in milliseconds since 1970.
const FIRST_READING: u64 = 1_760_000_000_000;

// The exit codes of `status --rows`.
pub(crate) const ALL_EQUAL: i32 = 0;
const NOT_ALL_COMPARED: i32 = 3;
pub(crate) const SHORT_REPLICA: i32 = 5;

pub(crate) fn scale_in_keeps_time_series_rows(case: &Case) {
    let speed = 1;
    let lab = case.lab(4, speed, &[]);
    create_tables(&lab);
    insert_rows(&lab);

    await_series_ranges_on(case, &lab, 2);

    lab.change(&["scale-in", "n2"]);
    assert_eq!(lab.status().members(), [1, 3, 4]);
    assert_all_rows_are_read_through(case, &lab, "n1");

    // A query reads only the lease holders, so let other replicas take the leases.
    for (stopped, queried) in [("n1", "n3"), ("n3", "n4")] {
        lab.kwscale(&["ok-to-stop", stopped, "--wait", "5m"]).exit(0).says(&["leaders confirm"]);
        lab.lab_command("kill", &[stopped]);
        assert_all_rows_are_read_through(case, &lab, queried);

        // One of the three members is down, so no second one may stop.
        lab.kwscale(&["ok-to-stop", queried]).exit(REFUSED);
        lab.lab_command("restart", &[stopped]);
    }
}

/// A short replica has fewer time-series rows than the others of its range. After n3 has lost rows, a
/// scale-out is refused, and the change that the refusal suggests makes all replicas equal again.
pub(crate) fn short_replicas_are_cured_among_three(case: &Case) {
    let members = 3;
    lose_rows_on_n3_and_apply_the_suggested_cure(case, members);
}

/// A short replica has fewer time-series rows than the others of its range. After n3 has lost rows, a
/// scale-out is refused, and the change that the refusal suggests makes all replicas equal again.
pub(crate) fn short_replicas_are_cured_among_four(case: &Case) {
    let members = 4;
    lose_rows_on_n3_and_apply_the_suggested_cure(case, members);
}

fn lose_rows_on_n3_and_apply_the_suggested_cure(case: &Case, members: u32) {
    let speed = 20;
    let lab = case.lab(members, speed, &["--ranges", "4"]);
    lab.lab_command("add", &[]);
    create_tables(&lab);
    if case.real.is_some() {
        insert_rows(&lab);
        await_flush(case, &lab, "n3");
    }
    case.until("all replicas are equal", 60, || compare_replicas(&lab).exit == ALL_EQUAL);

    lab.lab_command("kill", &["n3"]);
    assert_eq!(compare_replicas(&lab).exit, NOT_ALL_COMPARED);

    empty_version_files(case, &lab, "n3");
    lab.lab_command("restart", &["n3"]);
    case.until("n3 lacks rows", 120, || {
        let Comparison { exit, rows } = compare_replicas(&lab);
        exit == SHORT_REPLICA && rows["short"][0]["node"] == 3
    });

    let plan = lab.path("plan.json");
    let spare = format!("n{}", members + 1);
    let refusal = lab.kwscale(&["plan", "scale-out", &spare, "-o", &plan, "--wait-healthy", "2m"]);
    let refusal = refusal.exit(REFUSED).says(&["[replica-rows]", "node 3", "plant.t"]);

    let mut lines = refusal.stdout.lines().chain(refusal.stderr.lines()).map(str::trim);
    let cure = lines.find(|line| line.starts_with("kwscale plan")).unwrap_or_else(|| panic!("{refusal}"));
    case.paste(cure).exit(0).says(&["this change is the cure"]);
    lab.kwscale(&["apply", &plan, "--yes"]).exit(0).says(&["their replicas agree"]);

    assert_eq!(compare_replicas(&lab).exit, ALL_EQUAL);
    if case.real.is_some() {
        assert_every_replica_has_all_rows(case, &lab);
    }
}

/// The result of `status --rows`.
pub(crate) struct Comparison {
    pub(crate) exit: i32,
    pub(crate) rows: Value,
}

pub(crate) fn compare_replicas(lab: &TestLab<'_>) -> Comparison {
    let out = lab.kwscale(&["status", "--rows", "--format", "json"]);
    Comparison { exit: out.code.unwrap(), rows: out.json()["rows"].take() }
}

fn await_series_ranges_on(case: &Case, lab: &TestLab<'_>, node: u32) {
    let ranges_on_node = format!(
        "SELECT count(*) FROM kwdb_internal.ranges_no_leases WHERE database_name = 'plant' AND {node} = ANY (replicas)"
    );
    case.until("the node has time-series ranges", 60, || count(case, lab, "n1", &ranges_on_node) > Some(0));
}

/// Once a minute, a real node writes its rows from memory to files.
fn await_flush(case: &Case, lab: &TestLab<'_>, host: &str) {
    let log = lab.inside(&format!("nodes/{host}/store/logs/TsEngine.log"));
    case.until("the rows are in files", 120, || {
        String::from_utf8_lossy(&fs::read(&log).unwrap()).contains("flush success")
    });
}

/// Does to a store what a power cut has done to a real one.
pub(crate) fn empty_version_files(case: &Case, lab: &TestLab<'_>, host: &str) {
    let engine = lab.inside(&format!("nodes/{host}/store/tsdb"));
    if case.real.is_none() {
        fs::create_dir_all(engine.join("vg_001")).unwrap();
        fs::write(engine.join("vg_001/TSVERSION-000000000001"), "").unwrap();
    }
    case.paste(&format!("truncate -c -s 0 {}/vg_*/TSVERSION-*", engine.display())).exit(0);
}

/// Counts the rows on each of three members. Then reads them without each member in turn, so that the leases
/// move.
fn assert_every_replica_has_all_rows(case: &Case, lab: &TestLab<'_>) {
    let members = lab.status().members();
    for node in &members {
        let on_node = format!(
            "SELECT sum(get_range_count(range_id, {node})) FROM kwdb_internal.ranges_no_leases \
             WHERE range_type = 'TS_RANGE'"
        );
        assert_eq!(count(case, lab, "n1", &on_node), Some(TABLES * ROWS), "node {node}");
    }

    for (stopped, gateway) in [("n1", "n2"), ("n2", "n4"), ("n4", "n1")] {
        lab.kwscale(&["ok-to-stop", stopped, "--wait", "5m"]).exit(0);
        lab.lab_command("kill", &[stopped]);
        assert_all_rows_are_read_through(case, lab, gateway);
        lab.lab_command("restart", &[stopped]);
    }
}

fn create_tables(lab: &TestLab<'_>) {
    lab.sql(&["CREATE TS DATABASE plant"]);
    for table in 0..TABLES {
        lab.sql(&[&format!(
            "CREATE TABLE plant.t{table} (ts TIMESTAMP NOT NULL, rpm INT) \
             TAGS (device INT NOT NULL) PRIMARY TAGS (device)"
        )]);
    }
}

fn insert_rows(lab: &TestLab<'_>) {
    let reading = |row| format!("({}, {row}, {})", FIRST_READING + row, row % DEVICES);
    let readings = Vec::from_iter((0..ROWS).map(reading)).join(", ");

    for table in 0..TABLES {
        lab.sql(&[&format!("INSERT INTO plant.t{table} VALUES {readings}")]);
    }
}

fn assert_all_rows_are_read_through(case: &Case, lab: &TestLab<'_>, gateway: &str) {
    for table in 0..TABLES {
        let mut rows = None;
        case.until("the table can be read", 60, || {
            rows = read_numbers(case, lab, gateway, &format!("SELECT rpm FROM plant.t{table}"));
            rows.is_some()
        });

        let mut rows = rows.unwrap();
        rows.sort_unstable();
        assert_eq!(rows, Vec::from_iter(0..ROWS), "t{table} through {gateway}");
    }
}

fn count(case: &Case, lab: &TestLab<'_>, gateway: &str, query: &str) -> Option<u64> {
    read_numbers(case, lab, gateway, query)?.pop()
}

/// Runs a query with KWDB's own client. Returns `None` if it fails.
fn read_numbers(case: &Case, lab: &TestLab<'_>, gateway: &str, query: &str) -> Option<Vec<u64>> {
    let address = lab.listen_addr(gateway);
    let out =
        case.run(&lab.kwbase(), &["sql", "--insecure", "--host", &address, "--format=csv", "-e", query]);
    if out.code != Some(0) {
        return None;
    }
    out.stdout.lines().skip(1).map(|line| line.parse().ok()).collect()
}

/// A graceful restart ends a comparison without blame, and damaged files still get it.
pub(crate) fn only_damage_is_called_a_crash(case: &Case) {
    let speed = 1;
    let lab = case.lab(4, speed, &["--ranges", "4"]);
    lab.sql(&["SET CLUSTER SETTING ts.wal.checkpoint_interval = '2s'"]);
    create_tables(&lab);

    // n2 can lose only the rows that it has, and that a checkpoint has dropped from its log. Balancing could cure it.
    await_series_ranges_on(case, &lab, 2);
    await_series_ranges_on(case, &lab, 3);
    lab.sql(&["SET CLUSTER SETTING kv.allocator.ts_consider_rebalance.enabled = false"]);
    insert_rows(&lab);
    crate::power_cut::await_flush(case, &lab.inside("nodes/n2/store").display().to_string());

    // The rounds that confirm a short replica take at least 12 s on any machine.
    lab.lab_command("kill", &["n2"]);
    empty_version_files(case, &lab, "n2");
    lab.lab_command("restart", &["n2"]);

    let pid = lab.inside("nodes/n3/pid").display().to_string();
    let quit = format!("{} quit --insecure --host {}", lab.kwbase().display(), lab.listen_addr("n3"));
    for stop in [format!("kill -TERM $(cat {pid})"), quit] {
        case.until("n2 lacks rows", 300, || compare_replicas(&lab).exit == SHORT_REPLICA);
        let mut comparing = lab.start(&["status", "--rows"]);
        comparing.await_words(case, "counting rows");

        // KWDB's drain can hang, so the node gets half a minute to end by itself.
        let await_end = format!("while grep -qs kwbase /proc/$(cat {pid})/cmdline; do sleep 0.1; done");
        case.paste(&format!("timeout 30 sh -c '{stop} && {await_end}' || kill -9 $(cat {pid})")).exit(0);
        lab.lab_command("restart", &["n3"]);

        let out = comparing.end(case).says(&["(node 3) began to shut down"]);
        assert!(!out.to_string().contains("count-crashed"), "{out}");
    }

    damage_n3(case, &lab);
    // A server that checks the size of each file leaves a torn one out, and does not crash.
    case.until("n3 crashes in a count, or is short", 120, || {
        let rows = compare_replicas(&lab).rows;
        let nodes_with =
            |fault: &str| Vec::from_iter(rows[fault].as_array().into_iter().flatten().map(|it| &it["node"]));
        let crashed = nodes_with("crashes");
        assert!(crashed.iter().all(|node| **node == 3), "{rows}");
        !crashed.is_empty() || nodes_with("short").contains(&&Value::from(3))
    });
}

/// A count crashes only if it reads a header of a block far beyond the end of its file.
fn damage_n3(case: &Case, lab: &TestLab<'_>) {
    const MANY_DEVICES: u64 = 2000;
    let write_each_device = |round: u64| {
        let reading = |device| format!("({}, 0, {device})", FIRST_READING + ROWS + round);
        let readings = Vec::from_iter((0..MANY_DEVICES).map(reading)).join(",");
        // n3 may have no replica of some tables.
        let inserts =
            Vec::from_iter((0..TABLES).map(|table| format!("INSERT INTO plant.t{table} VALUES {readings}")));
        lab.sql(&Vec::from_iter(inserts.iter().map(String::as_str)));
    };

    // Each device gets a block of its own in the vacuum, if it has enough rows.
    (0..12).for_each(write_each_device);
    crate::power_cut::await_flush(case, &lab.inside("nodes/n3/store").display().to_string());
    lab.sql(&["VACUUM TS DATABASES"]);

    lab.lab_command("kill", &["n3"]);
    tear_files(&lab.inside("nodes/n3/store/tsdb"));
    lab.lab_command("restart", &["n3"]);
    // The ranges whose lease n3 had answer only once that has expired.
    case.until("the cluster answers", 120, || lab.kwscale(&["status"]).code == Some(0));

    // After an overwrite, KWDB counts the blocks instead of trusting its summaries.
    write_each_device(0);
}

/// Cuts the headers of blocks short, and zeroes the stored counts, as a power cut has done.
fn tear_files(directory: &Path) {
    const HEAD_OF_COUNTS: u64 = 128;

    for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
        let name = entry.file_name().into_string().unwrap();
        let length = entry.metadata().unwrap().len();
        let resize =
            |length| File::options().write(true).open(entry.path()).unwrap().set_len(length).unwrap();

        if entry.path().is_dir() {
            tear_files(&entry.path());
        } else if name.starts_with("header.b.") {
            resize(length / 2);
        } else if name.starts_with("count.stat-") {
            resize(HEAD_OF_COUNTS);
            resize(length);
        }
    }
}

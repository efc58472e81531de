//! A loss of rows in the newest of 200 tables, which no sample reaches.

use std::ops::Range;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use super::{FOLLOWER_READS, StopOnDrop, await_flush};
use crate::support::{Case, REFUSED, TestLab};

const TABLES: u64 = 200;
const NEWEST: u64 = TABLES - 1;
/// The table that a client writes to all the time.
const WRITTEN: u64 = 0;
const DEVICES: u64 = 100;
/// The time of the first row, in milliseconds since 1970.
const FIRST_READING: u64 = 1_760_000_000_000;

pub(crate) fn loss_in_the_newest_table_is_refused_and_cured(case: &Case) {
    let speed = 1;
    let lab = case.lab(4, speed, &["--ranges", "4"]);
    lab.sql(&["SET CLUSTER SETTING ts.wal.checkpoint_interval = '5s'", "CREATE TS DATABASE plant"]);
    let statements =
        Vec::from_iter((0..TABLES).map(create).chain((0..NEWEST).map(|table| insert(table, 0..DEVICES))));
    lab.sql(&Vec::from_iter(statements.iter().map(String::as_str)));

    let plan = plan_and_lose_newest_rows_on_n3(case, &lab);
    let written = while_writing(&lab, || {
        let refusal = lab.kwscale(&["apply", &plan, "--yes"]).exit(REFUSED);
        refusal.says(&["comparing rows:", "node 3", &format!("plant.t{NEWEST}"), "nothing was done"]);
        assert!(!lab.status().is_decommissioning(4));

        lab.kwscale(&["rewrite-rows", "--yes"]).exit(0).says(&[&format!("plant.t{NEWEST}: ")]);

        let plan = lab.plan(&["scale-in", "n4", "--pace", "full"]);
        let scale_in = lab.start(&["apply", &plan, "--yes"]);
        scale_in.end_within(case, 1800).exit(0).says(&["their replicas agree"]);
    });

    assert_eq!(lab.status().members(), [1, 2, 3]);
    for table in 0..TABLES {
        assert_values(case, &lab, table, if table == WRITTEN { written } else { DEVICES });
    }

    // Each of these queries reads a random replica of every range.
    lab.sql(&[&format!("SET CLUSTER SETTING {FOLLOWER_READS} = 0.000001")]);
    for _ in 0..20 {
        assert_values(case, &lab, NEWEST, DEVICES);
    }
}

/// Plans the removal of n4 before the loss, so that no machine is fast enough to find it in the plan's sample.
fn plan_and_lose_newest_rows_on_n3(case: &Case, lab: &TestLab<'_>) -> String {
    let store = lab.inside("nodes/n3/store").display().to_string();
    let while_n3_is_off = |command: String| {
        lab.lab_command("kill", &["n3"]);
        case.paste(&command).exit(0);
        lab.lab_command("restart", &["n3"]);
        lab.kwscale(&["check", "scale-in", "n4", "--short-replicas", "ignore", "--wait-healthy", "10m"])
            .exit(0);
    };

    // A node takes up the new interval of its checkpoints when it starts.
    while_n3_is_off("true".to_owned());
    await_flush(case, &store);
    while_n3_is_off(format!("cp -a --sparse=always {store}/tsdb {store}.older"));

    lab.sql(&[&insert(NEWEST, 0..DEVICES)]);
    await_flush(case, &store);
    let plan = lab.plan(&["scale-in", "n4"]);

    while_n3_is_off(format!("rm -r {store}/tsdb && mv {store}.older {store}/tsdb"));
    plan
}

/// Inserts one batch after another during `work`. Returns the number of rows that the table then has.
fn while_writing(lab: &TestLab<'_>, work: impl FnOnce()) -> u64 {
    let is_on = AtomicBool::new(true);
    let kwbase = lab.kwbase();
    let gateway = lab.listen_addr("n1");

    let write = || {
        let mut written = DEVICES;
        while is_on.load(Ordering::SeqCst) {
            let mut client = Command::new(&kwbase);
            client.args([
                "sql",
                "--insecure",
                "--host",
                &gateway,
                "-e",
                &insert(WRITTEN, written..written + DEVICES),
            ]);
            // A batch that has failed may have been written, so the next one repeats it.
            if client.output().unwrap().status.success() {
                written += DEVICES;
            }
            thread::sleep(Duration::from_secs(1));
        }
        written
    };
    thread::scope(|scope| {
        let writer = scope.spawn(write);
        let stops_writer = StopOnDrop(&is_on);
        work();
        drop(stops_writer);
        writer.join().unwrap()
    })
}

fn create(table: u64) -> String {
    format!(
        "CREATE TABLE plant.t{table} (ts TIMESTAMP NOT NULL, rpm INT8) TAGS (device INT NOT NULL) PRIMARY TAGS (device)"
    )
}

fn rpm(table: u64, reading: u64) -> u64 {
    table * 1_000_000 + reading
}

fn insert(table: u64, readings: Range<u64>) -> String {
    let row =
        |reading| format!("({}, {}, {})", FIRST_READING + reading, rpm(table, reading), reading % DEVICES);
    format!("INSERT INTO plant.t{table} VALUES {}", Vec::from_iter(readings.map(row)).join(", "))
}

/// Compares the time, the value and the tag of every row with what was written.
fn assert_values(case: &Case, lab: &TestLab<'_>, table: u64, rows: u64) {
    let query = format!("SELECT ts::STRING, rpm, device FROM plant.t{table} ORDER BY ts");
    let out = case.run(
        &lab.kwbase(),
        &["sql", "--insecure", "--host", &lab.listen_addr("n1"), "--format=csv", "-e", &query],
    );

    let parse = |line: &str| {
        let (time, rest) = line.split_once(',').unwrap();
        (time.parse::<jiff::Timestamp>().unwrap().as_millisecond() as u64, rest.to_owned())
    };
    let found = Vec::from_iter(out.exit(0).stdout.lines().skip(1).map(parse));
    let row = |reading| (FIRST_READING + reading, format!("{},{}", rpm(table, reading), reading % DEVICES));
    assert_eq!(found, Vec::from_iter((0..rows).map(row)), "t{table}");
}

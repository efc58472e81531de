//! All changes of a secure cluster that is used like a plant's: under a writer, with ordinary and sparse time-series
//! tables, and a pipe.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use kwdb_scale::core::topology::release::{Capabilities, Feature};

use crate::support::{Case, Out, REFUSED, TestLab};

const FIRST_MILLISECOND: u64 = 1_750_000_000_000;
const DEVICES: u64 = 10;
const PAUSE_BETWEEN_ROWS: Duration = Duration::from_millis(300);
const RANDOM_REPLICAS: &str = "kv.kvserver.qps_ts_follower_read_threshold";
/// These many reads of random replicas miss one of three in a range with a chance of 1 in 60,000.
const READS: usize = 30;

pub(crate) fn keeps_every_row_and_its_pipe_through_all_changes(case: &Case) {
    if !Capabilities::of(Some(case.release())).has(Feature::Pipes) {
        return case.note("skipped: this release has no pipes");
    }

    // KWDB's stand-in for Kafka writes into a table, and knows no TLS.
    let sink = case.lab(1, 1, &["--single-replica"]);
    let lab = case.lab(3, 1, &["--secure"]);
    for _ in 0..3 {
        lab.lab_command("add", &[]).exit(0);
    }
    create_tables_and_pipe(&lab, &sink);

    let written = while_writing(&lab, 0, || {
        change(&lab, &["scale-out", "n4"]).exit(0);
        let refusal =
            change(&lab, &["replace", "n3", "--with", "n5"]).exit(REFUSED).says(&["pipe p runs on node"]);
        follow_cure(&lab, &refusal);
        change(&lab, &["replace", "n3", "--with", "n5"]).exit(0);
        change(&lab, &["scale-in", "n4"]).exit(0);
    });
    await_rows_in_sink(case, &sink, &written);

    let first = written.last().unwrap() + 1;
    let mut repair = None;
    let written_in_repair = while_writing(&lab, first, || {
        lab.lab_command("kill", &["n2"]).exit(0);
        repair = Some(change(&lab, &["replace", "n2", "--with", "n6", "--gone"]).exit(0));
    });
    follow_cure(&lab, &repair.unwrap().says(&["pipe p may have missed rows"]));
    await_rows_in_sink(case, &sink, &written_in_repair);

    assert_every_replica_has(&lab, &(&written | &written_in_repair));
}

fn create_tables_and_pipe(lab: &TestLab<'_>, sink: &TestLab<'_>) {
    sink.sql(&["CREATE TABLE defaultdb.sink (topic STRING, kind STRING, db STRING, tb STRING, key INT8, data STRING)"]);

    let shape = "(ts TIMESTAMP NOT NULL, even INT8, odd FLOAT8, unused VARCHAR(20)) TAGS (id INT NOT NULL) PRIMARY TAGS (id)";
    lab.sql(&[
        "CREATE TS DATABASE plant",
        &format!("CREATE TABLE plant.dense {shape}"),
        &format!("CREATE SPARSE TABLE plant.sparse {shape}"),
    ]);

    let address =
        format!("mock://root@{}?topic_name=t&mock_sink_to_db=defaultdb.sink", sink.listen_addr("n1"));
    // With this limit, KWDB creates the pipe, but does not switch it on again.
    lab.sql(&["SET CLUSTER SETTING ts.cdc.max_active_number = 1"]);
    lab.ask("n3", &format!("CREATE PIPE p FOR TABLE plant.dense(*) WITH OPTIONS (sink = '{address}')"))
        .unwrap();
    // A new pipe misses the rows of its first seconds, whatever else happens.
    lab.let_server_time_pass(10);
}

fn change(lab: &TestLab<'_>, request: &[&str]) -> Out {
    let out = lab.kwscale(&[&["plan"], request, &["--apply", "--yes", "--wait-healthy", "5m"]].concat());
    assert!(!out.stdout.contains("version-known") && !out.stderr.contains("version-known"));
    out
}

/// Runs the statements that `out` has printed, through n1.
fn follow_cure(lab: &TestLab<'_>, out: &Out) {
    let text = format!("{}\n{}", out.stdout, out.stderr);
    let text = Vec::from_iter(text.split_whitespace()).join(" ");

    let restart = text.find("ALTER PIPE").unwrap();
    let start = text[..restart].rfind("SET CLUSTER SETTING ts.cdc").unwrap_or(restart);
    for statement in text[start..].split(';').take(if start < restart { 3 } else { 2 }) {
        lab.ask("n1", statement).unwrap();
    }
}

/// Writes rows through n1 while `changes` runs, and returns the numbers of those that were acknowledged in both tables.
fn while_writing(lab: &TestLab<'_>, first: u64, changes: impl FnOnce()) -> BTreeSet<u64> {
    /// Also ends the writer if the changes panic.
    struct End<'a>(&'a AtomicBool);
    impl Drop for End<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    let has_ended = AtomicBool::new(false);
    let client = lab.client("n1");
    thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut acknowledged = BTreeSet::new();
            for number in (first..).take_while(|_| !has_ended.load(Ordering::Relaxed)) {
                let column = if number % 2 == 0 { "even" } else { "odd" };
                let row = format!(
                    "(ts, {column}, id) VALUES ({}, {number}, {})",
                    FIRST_MILLISECOND + number,
                    number % DEVICES
                );
                let insert = |table| client.ask(&format!("INSERT INTO plant.{table} {row}")).is_ok();
                acknowledged.extend(["dense", "sparse"].into_iter().all(insert).then_some(number));
                thread::sleep(PAUSE_BETWEEN_ROWS);
            }
            acknowledged
        });

        let end = End(&has_ended);
        changes();
        drop(end);
        writer.join().unwrap()
    })
}

fn await_rows_in_sink(case: &Case, sink: &TestLab<'_>, written: &BTreeSet<u64>) {
    assert!(written.len() > 20, "the writer has made no progress");
    case.until("every row to reach the sink", 120, || {
        let rows = sink
            .ask("n1", &format!("SELECT DISTINCT key - {FIRST_MILLISECOND} FROM defaultdb.sink"))
            .unwrap();
        let arrived = BTreeSet::from_iter(rows.iter().map(|row| row[0].parse().unwrap()));
        written.is_subset(&arrived)
    });
}

fn assert_every_replica_has(lab: &TestLab<'_>, written: &BTreeSet<u64>) {
    lab.kwscale(&["status", "--rows"]).exit(0);
    lab.sql(&[&format!("SET CLUSTER SETTING {RANDOM_REPLICAS} = 0.000001")]);
    lab.let_server_time_pass(5);

    for table in ["dense", "sparse"] {
        let mut seen = BTreeSet::new();
        for _ in 0..READS {
            let query = format!("SELECT unique_rowid() & 32767, even, odd, unused, id FROM plant.{table}");
            seen.extend(lab.ask("n1", &query).unwrap());
        }

        for number in written {
            let mut values = [String::new(), String::new(), String::new(), (number % DEVICES).to_string()];
            values[(number % 2) as usize] = number.to_string();
            let holders = seen.iter().filter(|row| row[1..] == values).count();
            assert_eq!(holders, 3, "row {number} of {table}");
        }
    }
}

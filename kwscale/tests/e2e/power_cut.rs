//! Cuts the power of a site, and follows "After a power cut" of the manual, with the commands that it shows.
//!
//! Each real node gets a disk of its own. A copy of its blocks lacks what the node has not synced.

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use crate::rows::{ALL_EQUAL, SHORT_REPLICA, compare_replicas, empty_version_files, read_numbers};
use crate::support::{Case, Out, REFUSED, TestLab};

const PAGE: &str = include_str!("../../../docs/failures.md");
const FOLLOWER_READS: &str = "kv.kvserver.qps_ts_follower_read_threshold";
const MEMBERS: [&str; 3] = ["n1", "n2", "n3"];
const DEVICES: u64 = 100;
/// The time of the first row, in milliseconds since 1970.
const FIRST_READING: u64 = 1_760_000_000_000;

pub(crate) fn site_is_cured_and_scaled_out(case: &Case) {
    let site = Site::new(case);
    let synced = site.cut_power();

    site.start(&MEMBERS);
    site.follow_manual("ts_consider_rebalance.enabled = false").exit(0);
    site.await_short_nodes(&[2, 3]);
    site.lab
        .kwscale(&["plan", "scale-out", "n4", "--wait-healthy", "2m"])
        .exit(REFUSED)
        .says(&["rewrite the rows"]);

    let rows = site.read_any_replica(synced);
    site.cure();
    site.assert_every_replica_has(&rows);

    site.lab.change(&["scale-out", "n4"]);
    assert_eq!(compare_replicas(&site.lab).exit, ALL_EQUAL);
    site.assert_every_replica_has(&rows);
}

pub(crate) fn site_that_loses_a_machine_is_repaired_and_cured(case: &Case) {
    let site = Site::new(case);
    let synced = site.cut_power();

    site.start(&["n1", "n3"]);
    site.follow_manual("ts_consider_rebalance.enabled = false").exit(0);
    case.until("n2 is dead", 60, || site.lab.try_status().is_some_and(|status| status.class(2) == "dead"));
    let rows = site.read_any_replica(synced);

    let plan = site.lab.plan(&["replace", "n2", "--with", "n4", "--gone"]);
    site.lab.kwscale(&["show", &plan]).exit(0).says(&["[replica-rows]", "node 3"]);
    site.lab.kwscale(&["apply", &plan, "--yes"]).exit(0);

    site.cure();
    site.assert_every_replica_has(&rows);
    site.lab.lab_command("add", &[]);
    site.lab.change(&["scale-out", "n5"]);
    assert_eq!(compare_replicas(&site.lab).exit, ALL_EQUAL);
}

/// Three members with the table `plant.meters`, and the spare n4.
struct Site<'a> {
    case: &'a Case,
    lab: TestLab<'a>,
}

impl<'a> Site<'a> {
    fn new(case: &'a Case) -> Self {
        let speed = 20;
        let site = Self { case, lab: case.lab(3, speed, &["--ranges", "4"]) };
        site.lab.lab_command("add", &[]);
        site.lab.sql(&[
            "CREATE TS DATABASE plant",
            "CREATE TABLE plant.meters (ts TIMESTAMP NOT NULL, reading INT8) \
             TAGS (device INT NOT NULL) PRIMARY TAGS (device)",
        ]);

        if case.real.is_some() {
            // A checkpoint in the middle of the cut would make it a matter of chance which node starts again.
            site.lab.sql(&["SET CLUSTER SETTING ts.wal.checkpoint_interval = '30m'"]);
            site.kill_members();
            site.on_each_disk(r#"truncate -s 2G "$disk" && mkfs.ext4 -q -d "$store" "$disk""#);
            site.on_each_disk(r#"mount -o loop "$disk" "$store""#);
            site.start(&MEMBERS);
        }
        case.until("all replicas are equal", 60, || {
            site.lab.kwscale(&["status", "--rows"]).code == Some(ALL_EQUAL)
        });
        site
    }

    fn store(&self, host: &str) -> String {
        self.lab.inside(&format!("nodes/{host}/store")).display().to_string()
    }

    fn on_each_disk(&self, command: &str) {
        for host in MEMBERS {
            let disk = self.lab.path(&format!("{host}.disk"));
            self.case.paste(&format!("disk={disk} store={}; {command}", self.store(host))).exit(0);
        }
    }

    fn kill_members(&self) {
        for host in MEMBERS {
            self.lab.lab_command("kill", &[host]);
        }
    }

    /// Starts nodes together, because none is ready without a quorum.
    fn start(&self, hosts: &[&str]) {
        let dir = self.lab.inside("").display().to_string();
        let starts = hosts.iter().map(|host| self.case.start(&["lab", "restart", "--dir", &dir, host], &[]));
        for start in Vec::from_iter(starts) {
            start.end(self.case).exit(0);
        }
        self.case.until("the site answers", 120, || self.lab.try_status().is_some());
    }

    /// Leaves n2 and n3 short. Returns the number of rows that n1 has synced.
    fn cut_power(&self) -> u64 {
        if self.case.real.is_none() {
            self.kill_members();
            empty_version_files(self.case, &self.lab, "n2");
            empty_version_files(self.case, &self.lab, "n3");
            return 0;
        }

        let written = AtomicU64::new(0);
        let has_power = AtomicBool::new(true);
        let mut client = Command::new(self.lab.kwbase());
        client.args(["sql", "--insecure", "--host", &self.lab.listen_addr("n1")]);
        let client = &client;

        let synced = thread::scope(|scope| {
            scope.spawn(|| write_readings(client, &written, &has_power));
            let _stops_writer = StopOnDrop(&has_power);

            let mut synced = 0;
            for host in ["n3", "n2", "n1"] {
                // Each disk is synced at another moment. By the next batches, all nodes have applied this one.
                synced = written.load(Ordering::SeqCst) + 3 * DEVICES;
                self.case
                    .until("rows are written", 60, || written.load(Ordering::SeqCst) >= synced + 3 * DEVICES);
                self.case.paste(&format!("sync -f {}", self.store(host))).exit(0);
            }

            self.on_each_disk(r#"kill -STOP "$(cat "$store/../pid")""#);
            self.on_each_disk(r#"cp --sparse=always "$disk" "$disk.cut""#);
            self.kill_members();
            synced
        });

        self.on_each_disk(r#"umount -l "$store" && mount -o loop "$disk.cut" "$store""#);
        synced
    }

    fn await_short_nodes(&self, nodes: &[u64]) {
        self.case.until("the comparison finds the short nodes", 120, || {
            let comparison = compare_replicas(&self.lab);
            let short = comparison.rows["short"].as_array().unwrap();
            let is_short = |node: &u64| short.iter().any(|replica| replica["node"] == *node);
            comparison.exit == SHORT_REPLICA && nodes.iter().all(is_short)
        });
    }

    /// Runs the block of the manual's section that has `words`, after the reader has adapted its `sql`.
    fn follow_manual(&self, words: &str) -> Out {
        let (_, section) = PAGE.split_once("\n## After a power cut\n").unwrap();
        let mut blocks =
            section.split("\n\n").filter(|block| block.lines().all(|line| line.starts_with("    ")));
        let block = blocks.find(|block| block.contains(words)).unwrap();

        let kwbase = self.lab.kwbase().display().to_string();
        let sql =
            format!(r#"sql() {{ {kwbase} sql --insecure --host={} -e "$1"; }}"#, self.lab.listen_addr("n1"));
        let place = format!("cd {}; export KWSCALE_CLUSTER={}", self.lab.path(""), self.lab.cluster_file());
        self.case.paste(&format!("{place}\n{sql}\n{block}"))
    }

    fn cure(&self) {
        self.follow_manual("tee rows.txt").exit(0).says(&["They can bring back rows"]);
        self.follow_manual("for round in").exit(0).says(&["equal after"]);
        self.follow_manual("ts_consider_rebalance.enabled = true").exit(0);

        let status = self.lab.kwscale(&["status"]).exit(0);
        assert!(!status.stderr.contains(FOLLOWER_READS), "{status}");
    }

    /// Returns the readings of `times` queries, each of which reads a random replica of every range.
    fn read_random_replicas(&self, times: usize) -> Vec<BTreeSet<u64>> {
        if self.case.real.is_none() {
            return Vec::new();
        }

        self.lab.sql(&[&format!("SET CLUSTER SETTING {FOLLOWER_READS} = 0.000001")]);
        let mut results = Vec::new();
        self.case.until("the table is read", 120, || {
            let readings = read_numbers(self.case, &self.lab, "n1", "SELECT reading FROM plant.meters");
            results.extend(readings.map(BTreeSet::from_iter));
            results.len() == times
        });
        self.lab.sql(&[&format!("RESET CLUSTER SETTING {FOLLOWER_READS}")]);
        results
    }

    /// Returns the readings that some replica has. They include the first `synced`.
    fn read_any_replica(&self, synced: u64) -> BTreeSet<u64> {
        let readings = BTreeSet::from_iter(self.read_random_replicas(30).into_iter().flatten());
        assert_eq!((0..synced).find(|reading| !readings.contains(reading)), None);
        readings
    }

    fn assert_every_replica_has(&self, readings: &BTreeSet<u64>) {
        for found in self.read_random_replicas(15) {
            assert_eq!(readings.difference(&found).count(), 0, "rows are missing");
        }
    }
}

impl Drop for Site<'_> {
    fn drop(&mut self) {
        // The lab cannot delete a directory with a mounted disk. Its nodes keep theirs until they end.
        if self.case.real.is_some() {
            for host in MEMBERS {
                let _ = Command::new("umount").args(["-l", &self.store(host)]).status();
            }
        }
    }
}

struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::SeqCst);
    }
}

/// Inserts one reading for each device, again and again. `written` counts those that were acknowledged.
fn write_readings(client: &Command, written: &AtomicU64, has_power: &AtomicBool) {
    while has_power.load(Ordering::SeqCst) {
        let first = written.load(Ordering::SeqCst);
        let row = |reading| format!("({}, {reading}, {})", FIRST_READING + reading, reading % DEVICES);
        let rows = Vec::from_iter((first..first + DEVICES).map(row)).join(", ");

        let mut insert = Command::new(client.get_program());
        insert.args(client.get_args()).args(["-e", &format!("INSERT INTO plant.meters VALUES {rows}")]);
        if insert.output().unwrap().status.success() {
            written.store(first + DEVICES, Ordering::SeqCst);
        }
    }
}

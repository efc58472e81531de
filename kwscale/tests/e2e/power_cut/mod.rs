//! Cuts the power of a site, and follows "After a power cut" of the manual.
//!
//! Each real node gets a disk of its own. A copy of its blocks lacks what the node has not synced.

pub(crate) mod bits;
pub(crate) mod grown;
mod meters;
pub(crate) mod watched;

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use rustix::process::Signal;

use self::meters::{DEVICES, PARTITION, SpecialFloats};
use crate::rows::{ALL_EQUAL, SHORT_REPLICA, compare_replicas, empty_version_files};
use crate::support::{Case, Gate, REFUSED, TestLab, USAGE};

const FOLLOWER_READS: &str = "kv.kvserver.qps_ts_follower_read_threshold";
const MEMBERS: [&str; 3] = ["n1", "n2", "n3"];

pub(crate) fn site_is_cured_and_scaled_out(case: &Case) {
    let site = Site::new(case, SpecialFloats::InEveryBatch);
    let synced = site.cut_power();

    site.start(&MEMBERS);
    site.hold_balancing();
    site.await_short_nodes(&[2, 3]);
    site.lab
        .kwscale(&["plan", "scale-out", "n4", "--wait-healthy", "2m"])
        .exit(REFUSED)
        .says(&["kwscale rewrite-rows"]);

    let mut rows = site.read_any_replica(synced);
    if case.real.is_some() {
        rows.extend(site.cure_under_a_writer());
    } else {
        site.cure(&MEMBERS);
    }
    site.assert_every_replica_has(&rows);

    site.lab.change(&["scale-out", "n4"]);
    assert_eq!(compare_replicas(&site.lab).exit, ALL_EQUAL);
    site.assert_every_replica_has(&rows);
}

pub(crate) fn site_that_loses_a_machine_is_repaired_and_cured(case: &Case) {
    let site = Site::new(case, SpecialFloats::InFirstBatch);
    let synced = site.cut_power();

    site.start(&["n1", "n3"]);
    case.until("n2 is dead", 60, || site.lab.try_status().is_some_and(|status| status.class(2) == "dead"));
    site.lab.kwscale(&["rewrite-rows", "--yes", "--wait", "2s"]).exit(REFUSED).says(&["node 2 is not up"]);
    let rows = site.read_any_replica(synced);

    let plan = site.lab.plan(&["replace", "n2", "--with", "n4", "--gone"]);
    site.lab.kwscale(&["show", &plan]).exit(0).says(&["[replica-rows]", "node 3"]);
    site.lab.kwscale(&["apply", &plan, "--yes"]).exit(SHORT_REPLICA);
    site.lab.kwscale(&["watch"]).exit(SHORT_REPLICA);

    site.cure(&["n1", "n3", "n4"]);
    site.assert_every_replica_has(&rows);
    site.lab.lab_command("add", &[]);
    site.lab.change(&["scale-out", "n5"]);
    assert_eq!(compare_replicas(&site.lab).exit, ALL_EQUAL);
    site.assert_every_replica_has(&rows);
}

pub(crate) fn interrupted_rewrite_restores_its_setting(case: &Case) {
    let site = Site::new(case, SpecialFloats::InEveryBatch);
    site.cut_power();
    site.start(&MEMBERS);
    site.await_short_nodes(&[2, 3]);
    site.lab.kwscale(&["rewrite-rows"]).exit(USAGE).says(&[
        "only switches balancing off",
        "plant.meters",
        "DELETE",
        "--yes",
    ]);

    let rewrite =
        site.lab.start_until(&["rewrite-rows", "--yes", "--format", "json"], "round 1,", Gate::Rewrite);
    rewrite.signal(Signal::INT);
    rewrite.signal(Signal::TERM);

    let result = rewrite.end(case).exit(SHORT_REPLICA).json();
    assert_eq!(result["stopped_by"]["check"], "rewrite-stopped");
    assert_eq!(result["tables"][0]["outcome"], "unfinished");
    site.assert_setting_is_restored();
}

pub(crate) fn false_stored_counts_are_corrected(case: &Case) {
    let site = Site::new(case, SpecialFloats::InEveryBatch);
    site.lab.sql(&["SET CLUSTER SETTING ts.wal.checkpoint_interval = '2s'"]);
    site.kill_members();
    site.start(&MEMBERS);

    let mut rows = BTreeSet::from_iter(0..DEVICES);
    let mut write_to_two_partitions = |batch: u64| {
        for first in [batch * DEVICES, PARTITION + batch * DEVICES] {
            site.lab.sql(&[&meters::insert_batch(first, site.special)]);
            rows.extend(first..first + DEVICES);
        }
        site.await_flush();
    };
    write_to_two_partitions(1);

    // KWDB replaces these files with empty ones, and trusts those from its next flush on.
    site.lab.lab_command("kill", &["n3"]);
    case.paste(&format!("rm {}/tsdb/vg_*/*/count.stat-*", site.store("n3"))).exit(0);
    site.start(&["n3"]);
    write_to_two_partitions(2);
    site.await_short_nodes(&[3]);

    site.lab.kwscale(&["rewrite-rows", "--yes"]).exit(0).says(&["its rows were counted anew"]);

    assert_eq!(compare_replicas(&site.lab).exit, ALL_EQUAL);
    site.assert_every_replica_has(&rows);
}

pub(crate) fn await_flush(case: &Case, store: &str) {
    let count_checkpoints = || {
        let log = std::fs::read(format!("{store}/logs/TsEngine.log")).unwrap();
        String::from_utf8_lossy(&log).matches("Checkpoint Complete").count()
    };
    let before = count_checkpoints();
    case.until("the node has written its files", 120, || count_checkpoints() > before + 2);
}

/// Three members with the table `plant.meters`, and the spare n4.
struct Site<'a> {
    case: &'a Case,
    lab: TestLab<'a>,
    special: SpecialFloats,
}

impl<'a> Site<'a> {
    fn new(case: &'a Case, special: SpecialFloats) -> Self {
        let speed = 20;
        let site = Self { case, lab: case.lab(3, speed, &["--ranges", "4"]), special };
        site.lab.lab_command("add", &[]);
        site.lab.sql(&meters::CREATE);

        if case.real.is_some() {
            site.lab.sql(&meters::ALTER);
            site.lab.sql(&[&meters::insert_batch(0, special), meters::UPDATE_TAG]);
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

        let written = AtomicU64::new(DEVICES);
        let synced = self.while_writing(&written, || {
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

    /// Inserts one batch after another during `work`. `next` is the first reading that was not acknowledged.
    fn while_writing<T>(&self, next: &AtomicU64, work: impl FnOnce() -> T) -> T {
        let is_on = AtomicBool::new(true);
        let kwbase = self.lab.kwbase();
        let gateway = self.lab.listen_addr("n1");
        let special = self.special;

        let write = || {
            while is_on.load(Ordering::SeqCst) {
                let mut client = Command::new(&kwbase);
                client.args(["sql", "--insecure", "--host", &gateway, "-e"]);
                client.arg(meters::insert_batch(next.load(Ordering::SeqCst), special));
                if client.output().unwrap().status.success() {
                    next.fetch_add(DEVICES, Ordering::SeqCst);
                }
                thread::sleep(Duration::from_millis(300));
            }
        };
        thread::scope(|scope| {
            scope.spawn(write);
            let _stops_writer = StopOnDrop(&is_on);
            work()
        })
    }

    fn await_flush(&self) {
        await_flush(self.case, &self.store("n3"));
    }

    fn await_short_nodes(&self, nodes: &[u64]) {
        self.case.until("the comparison finds the short nodes", 120, || {
            let comparison = compare_replicas(&self.lab);
            let short = comparison.rows["short"].as_array().unwrap();
            let is_short = |node: &u64| short.iter().any(|replica| replica["node"] == *node);
            comparison.exit == SHORT_REPLICA && nodes.iter().all(is_short)
        });
    }

    /// Without a terminal, the command ends at its question.
    fn hold_balancing(&self) {
        self.lab.kwscale(&["rewrite-rows"]).exit(USAGE).says(&["balancing stays off"]);
    }

    /// Returns the readings that were written meanwhile.
    fn cure_under_a_writer(&self) -> std::ops::Range<u64> {
        // These readings are dated after the cut.
        let first = 2000 * PARTITION;
        let written = AtomicU64::new(first);
        self.while_writing(&written, || self.cure(&MEMBERS));
        first..written.into_inner()
    }

    fn cure(&self, members: &[&str]) {
        let mut rewrite = self.lab.kwscale(&["rewrite-rows", "--yes"]);

        // A real cut can lose other inserts on each node. The case later tests that no trusted row was false.
        if self.case.real.is_some() && rewrite.code == Some(SHORT_REPLICA) {
            rewrite.says(&["nothing was written", "each of two replicas has rows that the other lacks"]);
            rewrite = self.lab.kwscale(&["rewrite-rows", "--yes", "--trust", &members.join(",")]);
        }
        rewrite.exit(0).says(&["DELETE", "its replicas are equal", "balancing is on again"]);
        self.assert_setting_is_restored();
    }

    fn assert_setting_is_restored(&self) {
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
            results.extend(self.read_and_verify());
            results.len() == times
        });
        self.lab.sql(&[&format!("RESET CLUSTER SETTING {FOLLOWER_READS}")]);
        results
    }

    /// Compares every value with what was written. Returns `None` if the query fails.
    fn read_and_verify(&self) -> Option<BTreeSet<u64>> {
        let mut client = Command::new(self.lab.kwbase());
        client.args(["sql", "--insecure", "--host", &self.lab.listen_addr("n1"), "--format=raw"]);
        let out = client.args(["-e", meters::SELECT]).output().unwrap();

        let text = String::from_utf8(out.stdout).unwrap();
        let mut readings = BTreeSet::new();
        for row in text.lines().filter(|line| line.contains('|')) {
            assert!(readings.insert(meters::verify(row, self.special)), "twice: {row}");
        }
        out.status.success().then_some(readings)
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

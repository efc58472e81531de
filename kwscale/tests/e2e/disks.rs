//! Disks that are full or read-only, and time-series disks that are mounted, linked, or set with
//! `--ts-store`.

use crate::netns::{can_create_hosts, lab_of_four_hosts, on};
use crate::support::{Case, REFUSED, TestLab, with_host_line};

const SPEED: u32 = 40;
const DEFAULT_DIR: &str = "/var/lib/kaiwudb/tsdb";
const OTHER_DIR: &str = "/tmp/ts";
/// The time-series directory of each node that stays.
const TIME_SERIES_DIRS: [(u64, &str); 3] = [(1, DEFAULT_DIR), (2, DEFAULT_DIR), (3, OTHER_DIR)];

pub(crate) fn scale_in_is_refused_if_time_series_disks_are_full(case: &Case) {
    if !can_create_hosts("scale_in_is_refused_if_time_series_disks_are_full") {
        return;
    }
    let lab = lab_of_four_hosts(case, &[]);

    mount_full_disks(&lab);
    refusal_names_each_full_disk(&lab);

    free_the_disks(&lab);
    // `plan` panics at a refusal.
    lab.plan(&["scale-in", "n4"]);

    // This shares the lab, which is slow to start.
    status_diagnoses_the_disk_of_a_dead_node(case, &lab);
}

fn free_the_disks(lab: &TestLab<'_>) {
    for (node, directory) in TIME_SERIES_DIRS {
        on(lab, &format!("n{node}"), &["rm", &format!("{directory}/rows")]);
    }
}

fn mount_full_disks(lab: &TestLab<'_>) {
    let mount_full_disk = |at: &str| {
        format!("mkdir -p {at}; mount -t tmpfs -o size=1000k none {at}; head -c 940k /dev/zero >{at}/rows")
    };

    // KWDB's own capacity figures omit a disk that is mounted or linked below the store.
    on(lab, "n1", &["sh", "-ec", &mount_full_disk(DEFAULT_DIR)]);
    let link = format!("rm -rf {DEFAULT_DIR}; ln -s {OTHER_DIR} {DEFAULT_DIR}");
    on(lab, "n2", &["sh", "-ec", &format!("{}; {link}", mount_full_disk(OTHER_DIR))]);

    on(lab, "n3", &["sh", "-ec", &mount_full_disk(OTHER_DIR)]);
    lab.rewrite(|text| with_host_line(&text, "n3", &format!(r#"ts_store = ["{OTHER_DIR}"]"#)));
}

fn refusal_names_each_full_disk(lab: &TestLab<'_>) {
    let refused = lab.kwscale(&["check", "scale-in", "n4"]).exit(REFUSED);

    let status = lab.status();
    for (node, directory) in TIME_SERIES_DIRS {
        let store = &status.node(node).unwrap()["stores"][0];
        let disk = format!("disk of s{store} (host n{node}, {directory})");
        // 940 of 1000 KiB are used, and the limit is 92.5 %. The excess is 15 KiB, or 15360 bytes.
        assert!(
            refused.stdout.lines().any(|line| line.contains(&disk) && line.contains("15360 bytes")),
            "{disk}"
        );
    }
}

fn status_diagnoses_the_disk_of_a_dead_node(case: &Case, lab: &TestLab<'_>) {
    let is_diagnosed = |cause: &str| {
        lab.try_status().is_some_and(|status| status.node(1).unwrap()["diagnosis"]["cause"] == cause)
    };
    lab.lab_command("kill", &["n1"]);

    on(lab, "n1", &["sh", "-c", &format!("head -c 1M /dev/zero >{DEFAULT_DIR}/backup; true")]);
    case.until("the full disk is named", 60, || is_diagnosed("disk_full"));

    on(lab, "n1", &["mount", "-o", "remount,ro", DEFAULT_DIR]);
    case.until("the read-only disk is named", 20, || is_diagnosed("disk_read_only"));
}

pub(crate) fn check_reports_store_flags_that_differ_from_the_configuration(case: &Case) {
    let lab = case.lab(3, SPEED, &["--ranges", "4"]);
    lab.lab_command("add", &[]);

    // n4 joins with a separate store for time-series data.
    let ts_store = lab.path("ts");
    let ts_store_line = format!("ts_store = [\"{ts_store}\"]\n");
    lab.rewrite(|text| with_host_line(&text, "n4", ts_store_line.trim_end()));
    lab.change(&["scale-out", "n4", "--no-await-balance"]);

    // Nothing is reported while the configuration matches the flags of the running nodes.
    let check = ["check", "scale-in", "n3", "--wait-healthy", "90s"];
    assert!(!lab.kwscale(&check).exit(0).stdout.contains("--ts-store"));

    // The configuration lacks n4's time-series store, or names another.
    let no_line = "";
    let other_line = ts_store_line.replace(&ts_store, &lab.path("elsewhere"));
    for wrong in [no_line, &other_line] {
        let file = lab.edited("wrong.toml", |text| text.replace(&ts_store_line, wrong));
        lab.kwscale_with(&file, &check).exit(0).says(&[&format!("host n4 runs with --ts-store={ts_store}")]);
    }

    // It names another store for n1, and a time-series store that n2 does not have.
    let store = lab.inside("nodes/n1/store").display().to_string();
    let file = lab.edited("wrong.toml", |text| {
        with_host_line(&text.replace(&store, "/data/kwdb"), "n2", r#"ts_store = ["/data/ts"]"#)
    });
    lab.kwscale_with(&file, &check)
        .exit(0)
        .says(&[&format!("host n1 runs with --store={store}"), "host n2 runs with no --ts-store"]);
}

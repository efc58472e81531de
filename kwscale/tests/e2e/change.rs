//! Scale-outs, scale-ins and replacements that succeed.

use std::fs;

use crate::support::{Case, REFUSED, TestLab};

const SPEED: u32 = 40;
/// The setting that `--redistribution` changes.
pub(crate) const REDISTRIBUTION: &str = "kv.allocator.ts_consider_rebalance.enabled";

pub(crate) fn removed_host_rejoins_only_after_its_old_data_is_moved(case: &Case) {
    let lab = case.lab(4, SPEED, &["--ranges", "12"]);
    status_shows_four_healthy_members(&lab);

    let host = lab.lab_command("add", &[]).stdout;
    assert_eq!(host.trim(), "n5");
    scale_out_to_n5(&lab);

    lab.change(&["scale-in", "5"]);
    let status = lab.status();
    assert_eq!((status.members(), status.class(5)), (vec![1, 2, 3, 4], "removed"));
    assert!(status.are_ranges_healthy());

    // Adding the host again is refused, because it still has the removed node's store.
    lab.kwscale(&["plan", "scale-out", "n5"]).exit(REFUSED).says(&["n5", "store", "cure"]);
    only_the_removed_node_may_be_wiped(&lab);
    one_member_may_stop_but_not_two(&lab);
    rejoin_n5_with_consent(&lab);

    // The host joined as a new node, at the old address.
    let status = lab.status();
    assert_eq!((status.members(), status.class(5)), (vec![1, 2, 3, 4, 6], "removed"));
    assert_eq!(status.node(5).unwrap()["address"], status.node(6).unwrap()["address"]);

    scale_in_by_host_name_removes_the_new_node_6(&lab);
}

fn status_shows_four_healthy_members(lab: &TestLab<'_>) {
    assert_eq!(lab.status().members(), [1, 2, 3, 4]);
    lab.kwscale(&["status"]).exit(0).says(&["n1", "member", "replicas", "region=NODE1", "0 unavailable"]);
}

fn scale_in_by_host_name_removes_the_new_node_6(lab: &TestLab<'_>) {
    lab.change(&["scale-in", "n5"]);
    let status = lab.status();
    assert_eq!(status.members(), [1, 2, 3, 4]);
    assert_eq!((status.class(5), status.class(6)), ("removed", "removed"));
    assert!(status.are_ranges_healthy());
}

fn scale_out_to_n5(lab: &TestLab<'_>) {
    // The plan file can be shown as text and as JSON.
    let plan = lab.plan(&["scale-out", "n5"]);
    lab.kwscale(&["show", &plan]).exit(0).says(&["scale-out", "n5", "verify"]);
    let shown = lab.kwscale(&["show", &plan, "--format", "json"]).exit(0);
    assert_eq!(shown.stdout, fs::read_to_string(&plan).unwrap(), "the canonical form is what was written");

    let applied = lab.kwscale(&["apply", &plan, "--yes", "--format", "json"]).exit(0).json();
    assert_eq!(applied["kind"], "done");
    assert_eq!(applied["joined"]["n5"], 5);
    let status = lab.status();
    assert_eq!(status.members(), [1, 2, 3, 4, 5]);
    assert!(status.are_ranges_healthy() && status.node(5).unwrap()["host"] == "n5");

    // The plan no longer matches the cluster, so applying it again is refused.
    lab.kwscale(&["apply", &plan, "--yes"]).exit(REFUSED);
}

fn only_the_removed_node_may_be_wiped(lab: &TestLab<'_>) {
    lab.kwscale(&["safe-to-wipe", "4"]).exit(REFUSED).says(&[
        "safe-to-wipe node 4: no",
        "a live member",
        "cure",
    ]);
    lab.kwscale(&["safe-to-wipe", "n5"]).exit(0).says(&[
        "safe-to-wipe node 5: yes",
        "its liveness has expired",
        "no range has a replica on a store of node 5",
        "node 5 is not running on host n5",
    ]);
}

fn one_member_may_stop_but_not_two(lab: &TestLab<'_>) {
    lab.kwscale(&["ok-to-stop", "n4"]).exit(0).says(&["ok-to-stop node 4: yes"]);

    let answer = lab.kwscale(&["ok-to-stop", "3", "4", "--format", "json"]).exit(REFUSED).json();
    assert_eq!(answer["yes"], false);
    assert_eq!(answer["question"], "ok_to_stop");
}

/// `--wipe-old-data` moves the old data aside. The plan lists it, and `apply` needs that plan's consent
/// token.
fn rejoin_n5_with_consent(lab: &TestLab<'_>) {
    let store = lab.inside("nodes/n5/store");
    fs::write(store.join("precious.doc"), "mine").unwrap();
    let foreign = "files that are not KWDB's, which would be deleted: precious.doc";
    lab.kwscale(&["plan", "scale-out", "n5", "--wipe-old-data=delete"]).exit(REFUSED).says(&[foreign]);

    let plan = lab.plan(&["scale-out", "n5", "--no-await-balance", "--wipe-old-data"]);
    let aside = store.with_file_name("store.node-5");
    let shown = lab.kwscale(&["show", &plan]).exit(0);
    let shown = shown.says(&["move", &store.display().to_string(), &aside.display().to_string(), "clear-"]);
    let shown = shown.says(&["kwbase.start_mode", "and files that are not KWDB's: precious.doc"]);
    let token = shown.stdout.split_whitespace().find(|w| w.starts_with("clear-")).unwrap().to_owned();

    lab.kwscale(&["apply", &plan, "--yes"]).exit(REFUSED).says(&["--consent", &token]);
    let wrong_token = "clear-0123456789abcdef";
    lab.kwscale(&["apply", &plan, "--yes", "--consent", wrong_token])
        .exit(REFUSED)
        .says(&[&format!("{wrong_token} is not this plan's"), &token]);
    assert!(!aside.exists());

    // The consent does not cover a file that was created after the plan.
    fs::write(store.join("late.doc"), "mine").unwrap();
    lab.kwscale(&["apply", &plan, "--yes", "--consent", &token])
        .exit(REFUSED)
        .says(&["late.doc", "nothing was done"]);
    assert!(!aside.exists() && store.join("late.doc").is_file());

    fs::remove_file(store.join("late.doc")).unwrap();
    lab.kwscale(&["apply", &plan, "--yes", "--consent", &token]).exit(0).says(&["store.node-5"]);
    assert!(aside.join("precious.doc").is_file());
    assert!(aside.join("kwbase.start_mode").is_file() && store.join("kwbase.start_mode").is_file());
}

pub(crate) fn scales_a_secure_cluster_out_and_in(case: &Case) {
    let lab = case.lab(4, SPEED, &["--secure", "--ranges", "6"]);
    lab.lab_command("add", &[]);

    lab.change(&["scale-out", "n5"]);
    assert_eq!(lab.status().members(), [1, 2, 3, 4, 5]);

    lab.change(&["scale-in", "n2"]);
    let status = lab.status();
    assert_eq!((status.members(), status.class(2)), (vec![1, 3, 4, 5], "removed"));
    assert!(status.are_ranges_healthy());
}

pub(crate) fn scale_in_removes_two_of_six_nodes_at_once(case: &Case) {
    let lab = case.lab(6, SPEED, &["--ranges", "10"]);
    let plan = lab.plan(&["scale-in", "5", "n6"]);
    // To mark a node is to begin its decommission. One step marks both.
    lab.kwscale(&["show", &plan]).exit(0).says(&["mark n5 (node 5) and n6 (node 6)"]);

    lab.kwscale(&["apply", &plan, "--yes"]).exit(0);

    let status = lab.status();
    assert_eq!(
        (status.members(), status.class(5), status.class(6)),
        (vec![1, 2, 3, 4], "removed", "removed")
    );
    assert!(status.are_ranges_healthy());
}

/// To mark a node is to begin its decommission. With `--batch 1`, the second node is marked only after the
/// first has stopped.
pub(crate) fn batch_of_one_removes_two_nodes_in_turn(case: &Case) {
    let lab = case.lab(5, SPEED, &["--ranges", "10"]);
    let plan = lab.plan(&["--batch", "1", "scale-in", "4", "5"]);
    let shown = lab.kwscale(&["show", &plan]).exit(0);
    shown.says(&["replicas will move", "1 of 2 nodes leaving at a time"]);

    let applied = lab.kwscale(&["apply", &plan, "--yes", "--format", "json"]).exit(0);
    let line_number_of =
        |what: &str| applied.stderr.lines().position(|line| line.trim() == what).expect(what);
    let order = ["mark node 4", "stop node 4", "mark node 5", "stop node 5"].map(line_number_of);
    assert!(order.is_sorted(), "{order:?}\n{}", applied.stderr);

    assert_result_names_the_stopped_nodes_and_how_they_were_controlled(&applied.json());

    let status = lab.status();
    assert_eq!((status.members(), status.class(4), status.class(5)), (vec![1, 2, 3], "removed", "removed"));
    assert!(status.are_ranges_healthy());
}

fn assert_result_names_the_stopped_nodes_and_how_they_were_controlled(outcome: &serde_json::Value) {
    assert_eq!(outcome["stopped"], serde_json::json!([4, 5]));
    // `means` says how the nodes were controlled: by "the admin RPC" or "the command line".
    assert!(outcome["means"].as_str().unwrap().starts_with("the "), "{outcome}");
}

pub(crate) fn scale_in_from_five_nodes_reports_fewer_system_replicas(case: &Case) {
    let lab = case.lab(3, SPEED, &["--ranges", "6"]);
    lab.lab_command("add", &[]);
    lab.lab_command("add", &[]);
    lab.change(&["scale-out", "n4", "n5", "--no-await-balance"]);
    let status = lab.status();
    assert_eq!(status.members(), [1, 2, 3, 4, 5]);
    assert!(status.are_ranges_healthy());

    // System ranges shrink from five replicas to three. The plan reports that, and is not refused.
    let plan = lab.plan(&["scale-in", "5"]);
    lab.kwscale(&["show", &plan]).exit(0).says(&["5 → 3 replicas", "tolerates 2 → 1"]);

    lab.kwscale(&["apply", &plan, "--yes"]).exit(0);
    let status = lab.status();
    assert_eq!(status.members(), [1, 2, 3, 4]);
    assert!(status.are_ranges_healthy());
}

pub(crate) fn replace_adds_one_node_and_removes_another(case: &Case) {
    let lab = case.lab(4, SPEED, &["--ranges", "6"]);
    lab.lab_command("add", &[]);

    lab.change(&["replace", "3", "--no-await-balance", "--with", "n5"]);

    let status = lab.status();
    assert_eq!((status.members(), status.class(3)), (vec![1, 2, 4, 5], "removed"));
    assert!(status.are_ranges_healthy());
}

pub(crate) fn scale_in_removes_a_node_with_two_stores(case: &Case) {
    let lab = case.lab(4, SPEED, &["--stores-per-node", "2", "--ranges", "6"]);
    let status = lab.status();
    assert_eq!(status.node(4).unwrap()["stores"].as_array().unwrap().len(), 2);

    lab.change(&["scale-in", "4"]);

    let status = lab.status();
    assert_eq!((status.members(), status.class(4)), (vec![1, 2, 3], "removed"));
    assert!(status.are_ranges_healthy());
}

pub(crate) fn single_replica_cluster_scales_out_but_refuses_scale_in(case: &Case) {
    let lab = case.lab(4, SPEED, &["--single-replica", "--secure", "--ranges", "4"]);
    assert_eq!(lab.status().0["start_mode"], "start-single-replica");

    let refused = lab.kwscale(&["plan", "scale-in", "4", "--format", "json"]).exit(REFUSED).json();
    assert_eq!(refused["refused"], true);
    lab.kwscale(&["plan", "scale-in", "4"]).exit(REFUSED).says(&["single-replica", "cure"]);
    lab.kwscale(&["check", "replace", "4", "--with", "n5"]).exit(REFUSED);

    lab.lab_command("add", &[]);
    lab.change(&["scale-out", "n5"]);
    assert_eq!(lab.status().members(), [1, 2, 3, 4, 5]);
}

/// `--finish leave-drained` leaves the emptied node running. `--redistribution` turns the rebalancing of
/// time-series ranges off, either during the scale-in (`off-during`) or for good (`off`).
pub(crate) fn scale_in_honours_leave_drained_and_redistribution(case: &Case) {
    let lab = case.lab(4, SPEED, &[]);
    let is_simulated = case.real.is_none();

    leave_drained_keeps_n4_running_and_off_during_restores_the_setting(&lab);
    recommission_makes_the_empty_n4_a_member_again(&lab);
    if is_simulated {
        later_scale_in_stops_a_node_that_was_left_drained(&lab);
    }

    redistribution_off_stays_in_effect_after_the_scale_in(&lab);
}

fn leave_drained_keeps_n4_running_and_off_during_restores_the_setting(lab: &TestLab<'_>) {
    let before = lab.status().0["settings"][REDISTRIBUTION].clone();
    assert_eq!(before, "true");

    // `leave-drained` empties the node but lets it run. `off-during` turns the setting off only until the
    // end.
    let out = lab.change(&["scale-in", "4", "--finish", "leave-drained", "--redistribution", "off-during"]);
    out.says(&["restore"]);
    let status = lab.status();
    assert_eq!((status.members(), status.class(4)), (vec![1, 2, 3], "leaving"));
    assert_eq!(status.node(4).unwrap()["replicas"], 0);
    assert_eq!(status.node(4).unwrap()["live"], true);
    assert_eq!(status.0["settings"][REDISTRIBUTION], "true");
}

fn recommission_makes_the_empty_n4_a_member_again(lab: &TestLab<'_>) {
    lab.kwscale(&["recommission", "4"]).exit(0).says(&["recommissioned: 4"]);
    assert_eq!(lab.status().members(), [1, 2, 3, 4]);
    lab.kwscale(&["recommission", "4"]).exit(0).says(&["not marked"]);
}

fn redistribution_off_stays_in_effect_after_the_scale_in(lab: &TestLab<'_>) {
    lab.change(&["scale-in", "4", "--redistribution", "off", "--drain"]).says(&["drain node 4"]);
    let status = lab.status();
    assert_eq!(status.class(4), "removed");
    assert_eq!(status.0["settings"][REDISTRIBUTION], "false");
}

fn later_scale_in_stops_a_node_that_was_left_drained(lab: &TestLab<'_>) {
    lab.lab_command("add", &[]);
    lab.change(&["scale-out", "n5", "--no-await-balance"]);
    lab.change(&["scale-in", "5", "--finish", "leave-drained"]);

    lab.kwscale(&["plan", "scale-in", "5", "--finish", "leave-drained"]).exit(0).says(&["nothing to do"]);

    lab.change(&["scale-in", "5"]);
    assert_eq!((lab.status().members(), lab.status().class(5)), (vec![1, 2, 3, 4], "removed"));
}

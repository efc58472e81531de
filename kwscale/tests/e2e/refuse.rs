//! Refusals, each with its reason and remedy.

use std::fs;
use std::net::TcpListener;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kwdb_scale_core::topology::Address;
use kwdb_scale_sim::model::{Cluster, Config, NodeStart};
use kwdb_scale_sim::process::{Listeners, Pace, reserve_addresses};
use kwdb_scale_sim::programs::write_program;
use rustix::process::Signal;

use crate::change::REDISTRIBUTION;
use crate::support::{Case, Gate, Out, REFUSED, REPLICAS_LEFT, TestLab, USAGE, copy_from};

const SPEED: u32 = 40;
const BEFORE_MARK: (&str, Gate) = ("mark node 5", Gate::Mark);
const AFTER_MARK: (&str, Gate) = (REPLICAS_LEFT, copy_from(5));

pub(crate) fn refuses_too_few_members_and_unknown_names(case: &Case) {
    let lab = case.lab(3, SPEED, &[]);

    scale_in_below_three_members_is_refused(&lab);
    each_refusal_in_json_has_a_message_and_a_cure(&lab);
    unknown_nodes_and_hosts_are_refused(&lab);
    replacement_by_an_unknown_host_is_not_shown_as_a_scale_in(&lab);
    member_is_not_added_again(&lab);
}

fn scale_in_below_three_members_is_refused(lab: &TestLab<'_>) {
    let refused = lab.kwscale(&["plan", "scale-in", "3"]).exit(REFUSED).says(&["a minimum of 3", "cure"]);
    // Refusals come first, and the notes that always apply are only counted.
    assert!(refused.stdout.starts_with("refused: scale-in of n3 (node 3)\nrefused ["), "{}", refused.stdout);
    assert!(
        refused.stdout.contains("--verbose") && !refused.stdout.contains("off-peak"),
        "{}",
        refused.stdout
    );
    lab.kwscale(&["plan", "scale-in", "3", "--verbose"]).exit(REFUSED).says(&["info [note-off-peak]"]);
}

fn each_refusal_in_json_has_a_message_and_a_cure(lab: &TestLab<'_>) {
    let refused = lab.kwscale(&["check", "scale-in", "3", "--format", "json"]).exit(REFUSED).json();
    let findings = refused["findings"].as_array().unwrap();
    let refusals = Vec::from_iter(findings.iter().filter(|finding| finding["severity"] == "refuse"));
    assert!(!refusals.is_empty(), "{refused}");
    for finding in refusals {
        assert!(finding["message"].is_string() && finding["cure"].is_string(), "{finding}");
    }
}

fn unknown_nodes_and_hosts_are_refused(lab: &TestLab<'_>) {
    lab.kwscale(&["plan", "scale-in", "99"]).exit(REFUSED).says(&["99", "cure"]);
    lab.kwscale(&["plan", "scale-in", "n9"]).exit(REFUSED).says(&["n9", "cure"]);
    lab.kwscale(&["plan", "scale-out", "n9"]).exit(REFUSED).says(&["n9", "cure"]);
    lab.kwscale(&["recommission", "99"]).exit(REFUSED).says(&["99"]);
}

fn replacement_by_an_unknown_host_is_not_shown_as_a_scale_in(lab: &TestLab<'_>) {
    let refused =
        lab.kwscale(&["plan", "replace", "n3", "--with", "n9"]).exit(REFUSED).says(&["[hosts-known]"]);
    assert!(
        !refused.stdout.contains("scale-in") && !refused.stdout.contains("[members-remain]"),
        "{refused}"
    );

    lab.kwscale(&["plan", "replace", "n3", "--with", "n9", "--verbose"]).says(&["[members-remain]"]);
}

fn member_is_not_added_again(lab: &TestLab<'_>) {
    // Adding a host that is already a member is refused or does nothing. It never starts a second node.
    let out = lab.kwscale(&["plan", "scale-out", "n3"]);
    assert!(out.code == Some(REFUSED) || out.stdout.contains("nothing to do"), "{}", out.stdout);
}

pub(crate) fn plan_and_apply_are_refused_after_a_node_dies(case: &Case) {
    let lab = case.lab(5, SPEED, &[]);
    let plan = lab.plan(&["scale-in", "5"]);
    lab.lab_command("kill", &["n2"]);
    case.until("node 2 is dead", 60, || lab.try_status().is_some_and(|status| status.class(2) == "dead"));

    lab.kwscale(&["plan", "scale-in", "5"]).exit(REFUSED).says(&["node 2 at", "is down", "cure"]);
    lab.kwscale(&["plan", "scale-in", "2"]).exit(REFUSED).says(&["node 2", "--gone", "cure"]);
    refusal_of_an_unknown_node_suggests_no_command(&lab);

    // The plan was made before node 2 died. `apply` lists the difference and does nothing.
    lab.kwscale(&["apply", &plan, "--yes"]).exit(REFUSED).says(&["node 2", "was member", "is dead"]);
    assert!(!lab.status().is_decommissioning(5));
    lab.kwscale(&["resume", "--yes"]).exit(USAGE).says(&["no operation to resume"]);

    lab.lab_command("restart", &["n2"]);
    apply_is_refused_once_gossip_has_lost_a_node(case, &lab);
}

fn refusal_of_an_unknown_node_suggests_no_command(lab: &TestLab<'_>) {
    let unknown = lab.kwscale(&["check", "scale-in", "9", "--format", "json"]).exit(REFUSED).json();
    assert_eq!(unknown["commands"], serde_json::json!([]), "no command can cure an unknown node");
}

/// Gossip loses a node after 4 s, before its liveness expires. `middle.rs` covers a death that is noticed
/// only after the decommission has begun.
fn apply_is_refused_once_gossip_has_lost_a_node(case: &Case, lab: &TestLab<'_>) {
    let plan = lab.plan(&["scale-in", "5"]);
    lab.lab_command("kill", &["n3"]);
    case.until("gossip has lost node 3", 60, || {
        lab.try_status().is_some_and(|status| status.node(3).unwrap()["live"] == false)
    });

    // If the dead node held leases, a real cluster cannot be read until they expire.
    let mut refused = lab.kwscale(&["apply", &plan, "--yes"]).exit(REFUSED);
    case.until("the others answer", 60, || {
        let is_unreadable = refused.stderr.contains("cannot be read");
        if is_unreadable {
            refused = lab.kwscale(&["apply", &plan, "--yes"]).exit(REFUSED);
        }
        !is_unreadable
    });
    refused.says(&["node 3", "was member", "is dead"]);
    assert!(!lab.status().is_decommissioning(5));
}

pub(crate) fn two_clusters_can_share_a_journal_directory(case: &Case) {
    let one = case.gated_lab(4, &[]);
    let other = case.lab(4, SPEED, &[]);
    // Both clusters share a journal directory, as they do if their configuration files are in one directory.
    let shared = one.path("journals");
    let plan = one.plan(&["scale-in", "4"]);

    other
        .kwscale(&["apply", &plan, "--yes", "--journal", &shared])
        .exit(REFUSED)
        .says(&["is for cluster", "--cluster"]);
    assert!(!one.status().is_decommissioning(4) && !other.status().is_decommissioning(4));

    // Leave an unfinished operation of the first cluster in the directory.
    let running =
        one.start_until(&["apply", &plan, "--yes", "--journal", &shared], REPLICAS_LEFT, copy_from(4));
    running.signal(Signal::KILL);
    running.end(case);

    other.kwscale(&["resume", "--yes", "--journal", &shared]).exit(USAGE).says(&["no operation to resume"]);
    other.kwscale(&["recommission", "4", "--journal", &shared]).exit(0).says(&["not marked"]);
    assert!(one.status().is_decommissioning(4), "the other cluster's commands must not recommission it");

    one.release();
    one.kwscale(&["resume", "--yes", "--journal", &shared]).exit(0);
    assert_eq!((one.status().class(4), other.status().class(4)), ("removed", "member"));
}

pub(crate) fn undo_restores_the_settings_of_a_killed_operation(case: &Case) {
    let lab = case.gated_lab(5, &["--ranges", "40"]);

    let rival_plan = lab.path("rival.json");
    lab.kwscale(&["plan", "scale-in", "4", "-o", &rival_plan, "--wait-healthy", "90s"]).exit(0);

    kill_scale_in_while_redistribution_is_off(case, &lab, AFTER_MARK);
    lab.kwscale(&["recommission", "5"]).exit(0);
    assert!(!is_redistribution_off(&lab), "the recommission undoes the operation too");

    kill_scale_in_while_redistribution_is_off(case, &lab, BEFORE_MARK);
    // No other operation starts while the setting is changed. The rival's plan is also out of date, and that
    // refusal names the setting too.
    lab.kwscale(&["apply", &rival_plan, "--yes"]).exit(REFUSED).says(&[
        REDISTRIBUTION,
        "must be restored",
        "--undo",
    ]);

    lab.kwscale(&["resume", "--undo", "--yes"]).exit(0).says(&["undone"]);
    assert!(!is_redistribution_off(&lab) && lab.status().members() == [1, 2, 3, 4, 5]);

    damaged_journal_prevents_a_resume_but_not_a_recommission(case, &lab);
}

fn damaged_journal_prevents_a_resume_but_not_a_recommission(case: &Case, lab: &TestLab<'_>) {
    kill_scale_in_while_redistribution_is_off(case, lab, AFTER_MARK);
    let newest = lab.damage_newest_journal();
    lab.kwscale(&["resume", "--yes"]).exit(USAGE).says(&["damaged", &newest.display().to_string()]);
    let out = lab.kwscale(&["recommission", "5"]).exit(0);
    assert!(out.stderr.contains("warning"), "{}", out.stderr);
    assert!(!lab.status().is_decommissioning(5));
}

fn is_redistribution_off(lab: &TestLab<'_>) -> bool {
    lab.status().0["settings"][REDISTRIBUTION] == "false"
}

fn kill_scale_in_while_redistribution_is_off(case: &Case, lab: &TestLab<'_>, (words, gate): (&str, Gate)) {
    let plan = lab.plan(&["scale-in", "5", "--redistribution", "off-during"]);
    let running = lab.start_until(&["apply", &plan, "--yes"], words, gate);
    assert!(is_redistribution_off(lab));

    running.signal(Signal::KILL);
    running.end(case);
}

pub(crate) fn refuses_to_remove_a_node_that_a_zone_constraint_requires(case: &Case) {
    let lab = case.lab(4, SPEED, &[]);

    // By default, node N has the locality `region=NODE<N>`, so only node 4 satisfies this constraint.
    lab.sql(&[
        "CREATE DATABASE shop",
        "CREATE TABLE shop.orders (id INT, city STRING, PRIMARY KEY (city, id)) PARTITION BY LIST (city) \
         (PARTITION north VALUES IN ('a'), PARTITION south VALUES IN ('b'))",
        "ALTER PARTITION north OF TABLE shop.orders CONFIGURE ZONE USING num_replicas = 3, constraints = '[+region=NODE4]'",
    ]);

    let out = lab.kwscale(&["plan", "scale-in", "4"]).exit(REFUSED);
    out.says(&["NODE4", "north", "ALTER PARTITION", "cure"]);

    // Without the constraint, the node may leave.
    lab.sql(&["ALTER PARTITION north OF TABLE shop.orders CONFIGURE ZONE DISCARD"]);
    lab.kwscale(&["plan", "scale-in", "4", "--wait-healthy", "60s"]).exit(0);
}

/// Writes a copy of `cluster.toml` in which the last host runs `program`.
fn with_program(lab: &TestLab<'_>, program: &str) -> String {
    lab.edited("edited.toml", |text| {
        let at = text.rfind("program = ").unwrap();
        let end = at + text[at..].find('\n').unwrap();
        format!("{}program = \"{program}\"{}", &text[..at], &text[end..])
    })
}

/// Writes a copy of `cluster.toml` in which the last host has `key = "value"`.
fn with_host_setting(lab: &TestLab<'_>, key: &str, value: &str) -> String {
    lab.edited("edited.toml", |text| {
        let at = text.rfind("[[host]]").unwrap();
        let line = format!("{key} = \"{value}\"");
        let mut table: Vec<&str> =
            text[at..].lines().filter(|l| !l.starts_with(&format!("{key} ="))).collect();
        table.insert(1, &line);
        format!("{}{}\n", &text[..at], table.join("\n"))
    })
}

pub(crate) fn refuses_to_add_an_unsuitable_host(case: &Case) {
    let lab = case.lab(3, SPEED, &[]);
    lab.lab_command("add", &[]);

    old_data_is_refused(&lab);
    wrong_or_missing_kwbase_is_refused(&lab);
    unusable_addresses_and_paths_are_refused(&lab);
    store_in_use_is_refused(&lab);

    lab.kwscale(&["plan", "scale-out", "n4"]).exit(0);
    hosts_reports_the_facts(case, &lab);
}

fn old_data_is_refused(lab: &TestLab<'_>) {
    let store = lab.inside("nodes/n4/store");
    fs::create_dir_all(&store).unwrap();
    fs::write(store.join("kwbase.start_mode"), "start").unwrap();

    lab.kwscale(&["plan", "scale-out", "n4"]).exit(REFUSED).says(&["n4", "kwbase.start_mode", "cure"]);
    fs::remove_dir_all(&store).unwrap();
}

fn wrong_or_missing_kwbase_is_refused(lab: &TestLab<'_>) {
    // A kwbase that reports another version.
    let kwbase = lab.kwbase();
    let other = lab.inside("other-kwbase");
    let script = format!(
        r#"#!/bin/sh
if [ "$1" = version ]; then '{kwbase}' "$@" | sed 's/V3[.0-9]*/V3.1.0/'; else exec '{kwbase}' "$@"; fi
"#,
        kwbase = kwbase.display()
    );
    write_program(&other, &script, 0o755).unwrap();
    let file = with_program(lab, &other.display().to_string());
    lab.kwscale_with(&file, &["plan", "scale-out", "n4"]).exit(REFUSED).says(&["n4", "V3.1.0", "cure"]);

    let file = with_program(lab, "/nonexistent/kwbase");
    lab.kwscale_with(&file, &["plan", "scale-out", "n4"]).exit(REFUSED).says(&["n4", "/nonexistent/kwbase"]);
}

fn unusable_addresses_and_paths_are_refused(lab: &TestLab<'_>) {
    let address = lab.listen_addr("n4");

    let file = with_host_setting(lab, "brpc_addr", &address);
    lab.kwscale_with(&file, &["plan", "scale-out", "n4"])
        .exit(REFUSED)
        .says(&["host-ports-free", "--listen-addr and --brpc-addr"]);

    let file = with_host_setting(lab, "output_file", "/nonexistent/n4.log");
    lab.kwscale_with(&file, &["check", "scale-out", "n4"])
        .exit(REFUSED)
        .says(&["host-writable", "/nonexistent is not there"]);

    let (_, port) = address.rsplit_once(':').unwrap();
    let file = with_host_setting(lab, "listen_addr", &format!("0.0.0.0:{port}"));
    lab.kwscale_with(&file, &["plan", "scale-out", "n4"])
        .exit(REFUSED)
        .says(&["host-advertised", "advertise_addr ="]);

    // Another process listens at the address.
    let listener = TcpListener::bind(&address).unwrap();
    lab.kwscale(&["plan", "scale-out", "n4"]).exit(REFUSED).says(&["n4", &address]);
    drop(listener);
}

fn store_in_use_is_refused(lab: &TestLab<'_>) {
    let store = lab.inside("nodes/n4/store");

    // A node that uses the store but does not listen yet. It is faked by a shell named kwbase that runs the
    // script `start`.
    fs::write(lab.inside("start"), "read -r line\n").unwrap();
    let mut node = Command::new("sh")
        .arg0("kwbase")
        .args(["start".to_owned(), format!("--store={}", store.display())])
        .current_dir(lab.inside(""))
        .stdin(Stdio::piped())
        .spawn()
        .unwrap();
    let pid = node.id().to_string();

    lab.kwscale(&["plan", "scale-out", "n4"]).exit(REFUSED).says(&["n4", "already running", &pid, "cure"]);
    lab.kwscale(&["hosts", "n4"]).exit(0).says(&["n4", &pid, "absent"]);

    drop(node.stdin.take());
    node.wait().unwrap();
}

fn hosts_reports_the_facts(case: &Case, lab: &TestLab<'_>) {
    lab.kwscale(&["hosts"]).exit(0).says(&["n1", "n4", &case.release().to_string(), "GiB free"]);

    let hosts = lab.kwscale(&["hosts", "n1", "n4", "--format", "json"]).exit(0).json();
    let machine = |name: &str| hosts["hosts"][name]["known"]["machine"].clone();
    assert_eq!(hosts["schema"], "kwscale.hosts/v1");

    let processes = machine("n1")["processes"]["known"].as_array().unwrap().clone();
    let store = lab.inside("nodes/n1/store").display().to_string();
    assert!(processes.iter().any(|process| process["stores"][0] == store.as_str()), "{processes:#?}");
    assert!(machine("n4")["clock"]["known"]["uncertainty"].is_string(), "{hosts:#}");

    lab.kwscale(&["hosts", "n4", "n9"]).exit(USAGE).says(&["n9", "n1"]);
}

fn with_only_seeds(text: &str, seeds: &[&str]) -> String {
    let (head, rest) = text.split_once("seeds = ").unwrap();
    let (_, rest) = rest.split_once('\n').unwrap();
    let tail = rest.split("[[host]]").next().unwrap();
    format!("{head}seeds = {seeds:?}\n{tail}")
}

#[track_caller]
fn assert_one_line_error(out: &Out) {
    assert_eq!(out.stderr.lines().count(), 1, "one clear message: {}", out.stderr);
}

pub(crate) fn reports_missing_privileges_and_unreachable_seeds(case: &Case) {
    let lab = case.lab(3, SPEED, &[]);

    user_without_the_admin_role_is_refused(&lab);
    seeds_that_refuse_connections_are_named(&lab);
    silent_seed_is_named_after_the_timeout(&lab);
}

fn user_without_the_admin_role_is_refused(lab: &TestLab<'_>) {
    lab.sql(&["CREATE USER alice"]);
    let file = lab.edited("alice.toml", |t| t.replace("user = \"root\"", "user = \"alice\""));

    for command in [&["status"][..], &["plan", "scale-out", "n4"], &["observe"]] {
        let out = lab.kwscale_with(&file, command).exit(REFUSED).says(&["alice", "admin"]);
        assert_one_line_error(&out);
    }
}

fn seeds_that_refuse_connections_are_named(lab: &TestLab<'_>) {
    // No seed accepts connections, and there are no configured hosts to fall back on.
    let file = lab.edited("dead.toml", |text| with_only_seeds(&text, &["127.0.0.1:1", "127.0.0.1:2"]));
    let out = lab.kwscale_with(&file, &["status"]).exit(REFUSED).says(&[
        "127.0.0.1:1",
        "127.0.0.1:2",
        "cannot be read",
    ]);
    assert_one_line_error(&out);
    let error = lab.kwscale_with(&file, &["status", "--format", "json"]).exit(REFUSED).json();
    assert_eq!((error["exit"].as_i64(), error["kind"].as_str()), (Some(REFUSED.into()), Some("refused")));
}

fn silent_seed_is_named_after_the_timeout(lab: &TestLab<'_>) {
    // The seed accepts connections but never replies.
    let mute = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = mute.local_addr().unwrap();
    let short_timeouts = r#"[sql]
connect_timeout = "1s"
statement_timeout = "2s"
deadline = "3s""#;
    let file = lab.edited("mute.toml", |text| {
        with_only_seeds(&text, &[&address.to_string()]).replace("[sql]", short_timeouts)
    });
    lab.kwscale_with(&file, &["status"]).exit(REFUSED).says(&[&address.to_string(), "within 3 s"]);
}

pub(crate) fn reports_a_wrong_ca_and_bad_client_keys(case: &Case) {
    let lab = case.lab(3, SPEED, &["--secure"]);
    lab.kwscale(&["status"]).exit(0);

    ca_of_another_cluster_is_reported(&lab);
    missing_or_malformed_client_key_is_named(&lab);
    insecure_configuration_is_told_that_the_cluster_is_secure(&lab);
}

fn ca_of_another_cluster_is_reported(lab: &TestLab<'_>) {
    // A CA of another cluster, with client certificates to match.
    let other = lab.inside("other-certs");
    kwdb_scale_sim::certs::create(&other, &["127.0.0.1"], &["root"]).unwrap();
    let file = lab.edited("other.toml", |t| t.replacen("certs = \"certs\"", "certs = \"other-certs\"", 1));
    let out = lab.kwscale_with(&file, &["status"]).exit(REFUSED).says(&["not signed by the given CA"]);
    assert_one_line_error(&out);
}

fn missing_or_malformed_client_key_is_named(lab: &TestLab<'_>) {
    let broken = lab.inside("broken-certs");
    fs::create_dir_all(&broken).unwrap();
    for name in ["ca.crt", "client.root.crt"] {
        fs::copy(lab.inside("certs").join(name), broken.join(name)).unwrap();
    }
    let file = lab.edited("broken.toml", |t| t.replacen("certs = \"certs\"", "certs = \"broken-certs\"", 1));
    for command in [&["status"][..], &["plan", "scale-in", "3"], &["recommission", "3"]] {
        let out = lab.kwscale_with(&file, command).exit(USAGE).says(&["client.root.key"]);
        assert_one_line_error(&out);
    }
    fs::write(broken.join("client.root.key"), "no key\n").unwrap();
    lab.kwscale_with(&file, &["status"]).exit(USAGE).says(&["client.root.key"]);
}

fn insecure_configuration_is_told_that_the_cluster_is_secure(lab: &TestLab<'_>) {
    let file = lab.edited("insecure.toml", |t| {
        t.replacen("secure = true", "secure = false", 1).replacen("certs = \"certs\"\n", "", 1)
    });
    lab.kwscale_with(&file, &["status"]).exit(REFUSED).says(&["secure mode"]);
}

pub(crate) fn refuses_scale_in_while_a_job_runs(case: &Case) {
    // Run the simulator in this process, listening on real ports, so that the test can add a job to it.
    let (_reservation, addresses) = reserve_addresses(4).unwrap();
    let mut cluster = settled_cluster(&addresses);
    let job = cluster.add_job("SCHEMA CHANGE", "running", "CREATE INDEX ON app.kv (v)");

    let shared = Arc::new(Mutex::new(cluster));
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let listeners = runtime.block_on(async {
        let mut listeners = Listeners::new(Arc::clone(&shared), Pace::Times(f64::from(SPEED)));
        for address in &addresses {
            listeners.open(address).await.unwrap();
        }
        listeners
    });

    let home = tempfile::tempdir().unwrap();
    let file = write_cluster_file(home.path(), &addresses);

    let plan = ["--cluster", file.as_str(), "plan", "scale-in", "4"];
    case.kwscale(&plan).exit(REFUSED).says(&[&job.to_string(), "SCHEMA CHANGE", "cure"]);

    shared.lock().unwrap().set_job_status(job, "succeeded");
    case.kwscale(&plan).exit(0);

    drop(listeners);
}

pub(crate) fn settled_cluster(addresses: &[Address]) -> Cluster {
    let mut cluster = Cluster::new(Config::default());
    for address in addresses {
        cluster.start_node(NodeStart::new(address.clone(), addresses.to_vec())).unwrap();
        cluster.advance(Duration::from_secs(3));
        if *address == addresses[0] {
            cluster.init(address).unwrap();
        }
    }

    cluster.advance(Duration::from_secs(120));
    cluster
}

/// Writes a `cluster.toml` whose hosts have a kwbase that only prints its version. Returns the file's path.
pub(crate) fn write_cluster_file(dir: &Path, addresses: &[Address]) -> String {
    let kwbase = dir.join("kwbase");
    let script = r"#!/bin/sh
echo 'KaiwuDB Version:  V3.2.1'
";
    write_program(&kwbase, script, 0o755).unwrap();

    let mut text = "[cluster]\nsecure = false\n".to_owned();
    for (i, address) in addresses.iter().enumerate() {
        text.push_str(&format!(
            r#"[[host]]
name = "n{number}"
listen_addr = "{address}"
program = "{program}"
"#,
            number = i + 1,
            program = kwbase.display()
        ));

        // With the default store, the process of another case's node would count as this host's.
        let store = dir.join(format!("store{i}"));
        text.push_str(&format!("stores = [\"{}\"]\n", store.display()));
    }

    let file = dir.join("cluster.toml");
    fs::write(&file, text).unwrap();
    file.display().to_string()
}

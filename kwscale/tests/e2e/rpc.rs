//! Scale-ins over the admin RPC: without any kwbase, with rejected certificates, and with failures during the
//! operation.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use rustix::process::Signal;
use serde_json::Value;

use crate::support::{Case, NEEDS_PERSON, REFUSED, REPLICAS_LEFT, Running, STOPPED, TestLab, copy_from};

const RANGES: &[&str] = &["--ranges", "40"];
const SECURE: &[&str] = &["--ranges", "40", "--secure"];

fn assert_scaled_in(lab: &TestLab<'_>) {
    let status = lab.status();
    assert_eq!(status.members(), [1, 2, 3, 4]);
    assert_eq!(status.class(5), "removed");
    assert!(status.are_ranges_healthy());
}

/// Starts the scale-in of node 5 with `--pace server`, and returns once replicas move.
fn begin_scale_in(lab: &TestLab<'_>) -> Running {
    let plan = lab.plan(&["--pace", "server", "scale-in", "5"]);
    let running = lab.start_until(&["apply", &plan, "--yes", "--verbose"], REPLICAS_LEFT, copy_from(5));
    assert!(running.stderr().contains("by the admin RPC"), "{}", running.stderr());
    running
}

/// A scale-in needs only the RPC, even if no host has a working kwbase. Two labs must reach the same final
/// state: one with `--pace server` and interruptions, and a secure one with `--pace full`.
pub(crate) fn scale_in_works_without_kwbase(case: &Case) {
    let with_interruptions =
        || outcome_without_kwbase(case, RANGES, |lab| scale_in_with_interruptions(case, lab));
    let with_full_pace = || outcome_without_kwbase(case, SECURE, scale_in_at_full_speed);

    // Run both labs at once, to save time.
    let [interrupted, at_full_speed] = std::thread::scope(|scope| {
        let threads = [scope.spawn(with_interruptions), scope.spawn(with_full_pace)];
        threads.map(|thread| thread.join().unwrap_or_else(|why| std::panic::resume_unwind(why)))
    });

    assert_eq!(interrupted, at_full_speed);
}

#[derive(Debug, PartialEq)]
struct Outcome {
    members: Vec<u64>,
    all_replicas: u64,
    replicas_of_node_5: u64,
    ranges: Value,
}

fn outcome_without_kwbase(case: &Case, lab_args: &[&str], scale_in: impl FnOnce(&TestLab<'_>)) -> Outcome {
    let lab = case.gated_lab(5, lab_args);
    make_kwbase_unusable(&lab);

    scale_in(&lab);
    assert_scaled_in(&lab);

    let status = lab.status();
    let replicas = |id| status.node(id).unwrap()["replicas"].as_u64().unwrap();
    Outcome {
        members: status.members(),
        all_replicas: (1..=5).map(replicas).sum(),
        replicas_of_node_5: replicas(5),
        ranges: status.0["ranges"].clone(),
    }
}

/// Points every host's `program` at a missing or non-executable file.
fn make_kwbase_unusable(lab: &TestLab<'_>) {
    let program = lab.inside("not-executable");
    let script = r"#!/bin/sh
echo 'KaiwuDB Version:  V3.2.1'
";
    fs::write(&program, script).unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o644)).unwrap();

    let programs =
        [format!("program = \"{}\"", program.display()), "program = \"/nonexistent/kwbase\"".to_owned()];
    let mut programs = programs.iter().cycle();
    lab.rewrite(|text| {
        let mut lines: Vec<&str> = text.lines().collect();
        for line in lines.iter_mut().filter(|line| line.starts_with("program = ")) {
            *line = programs.next().unwrap();
        }
        lines.join("\n") + "\n"
    });
}

fn scale_in_with_interruptions(case: &Case, lab: &TestLab<'_>) {
    lab.set_control("command-line");
    lab.kwscale(&["plan", "scale-in", "5"]).exit(REFUSED).says(&["can run kwbase node decommission", "cure"]);

    lab.set_control("auto");
    let planned = lab.kwscale(&["plan", "--format", "json", "scale-in", "5"]).exit(0).json();
    let findings = planned["findings"].as_array().unwrap();
    let means = findings.iter().find(|f| f["check"] == "means").unwrap()["message"].as_str().unwrap();
    assert!(means.contains("by the admin RPC (node 1 at ") && means.ends_with("accepts it)"), "{means}");

    lab.set_control("rpc");
    let running = begin_scale_in(lab);
    running.signal(Signal::INT);
    running.end(case).exit(STOPPED);
    assert!(lab.status().is_decommissioning(5));

    lab.kwscale(&["recommission", "5"]).exit(0).says(&["recommissioned: 5"]);
    assert!(!lab.status().is_decommissioning(5));

    let running = begin_scale_in(lab);
    running.signal(Signal::KILL);
    running.end(case);
    lab.release();
    lab.kwscale(&["resume", "--yes", "--verbose"]).exit(0).says(&["by the admin RPC", "(node 5) is removed"]);
}

fn scale_in_at_full_speed(lab: &TestLab<'_>) {
    lab.set_control("rpc");
    // Remove all hosts from the configuration. Nodes can still be named by id.
    let seeds = format!("seeds = [{:?}]", lab.listen_addr("n1"));
    lab.rewrite(|text| text[..text.find("[[host]]").unwrap()].replace("seeds = []", &seeds));

    let plan = lab.path("in.json");
    lab.kwscale(&["plan", "--verbose", "--pace", "full", "-o", &plan, "scale-in", "5"]).exit(0).says(&[
        "by the admin RPC (control = \"rpc\" in the configuration file; node 1 at",
        "asking KWDB to move ranges at once",
    ]);
    lab.kwscale(&["apply", &plan, "--yes", "--verbose"]).exit(0).says(&[
        "by the admin RPC",
        "requests to process a range",
        "node 5 is removed",
    ]);
}

fn assert_refused(lab: &TestLab<'_>, file: &str, command: &[&str], words: &[&str]) {
    let out = lab.kwscale_with(file, command).exit(REFUSED).says(words);
    assert_eq!(out.stderr.lines().count(), 1, "one clear message: {}", out.stderr);
}

pub(crate) fn rejected_certificates_are_reported_with_the_reason(case: &Case) {
    let lab = case.gated_lab(4, &["--secure"]);
    let certs = lab.inside("certs");
    let foreign_certs = lab.inside("theirs");
    kwdb_scale_sim::certs::create(&foreign_certs, &["127.0.0.1"], &["root"]).unwrap();

    // SQL can log in as alice, so that a wrong certificate of root affects only the RPC.
    kwdb_scale_sim::certs::create_client(&certs, "alice").unwrap();
    lab.sql(&["CREATE USER alice", "GRANT admin TO alice"]);

    lab.set_control("rpc");
    let plan = lab.plan(&["scale-in", "4"]);
    let commands = [&["plan", "scale-in", "4"][..], &["apply", &plan, "--yes"]];

    root_certificate_of_another_ca_or_user_is_reported(&lab, &commands, &certs, &foreign_certs);
    wrong_ca_wrong_server_name_and_plaintext_are_reported(&lab, &commands);

    assert!(!lab.status().is_decommissioning(4));
}

fn root_certificate_of_another_ca_or_user_is_reported(
    lab: &TestLab<'_>,
    commands: &[&[&str]],
    certs: &Path,
    theirs: &Path,
) {
    // Connect to SQL as alice, whose certificate is valid.
    let mixed = lab.inside("mixed");
    fs::create_dir_all(&mixed).unwrap();
    for name in ["ca.crt", "client.alice.crt", "client.alice.key"] {
        fs::copy(certs.join(name), mixed.join(name)).unwrap();
    }
    let as_alice = |control: &str| {
        lab.edited(&format!("{control}.toml"), |text| {
            let text = text.replacen("certs = \"certs\"", "certs = \"mixed\"", 1);
            let text = text.replacen("control = \"rpc\"", &format!("control = \"{control}\""), 1);
            text.replacen("user = \"root\"", "user = \"alice\"", 1)
        })
    };

    // The RPC uses root's files. Replace them with those of another CA, and then of another user.
    for (from, name, words) in [
        (theirs, "root", "the node refused the client certificate"),
        (certs, "alice", "use the certificate of root or node"),
    ] {
        for file in ["crt", "key"] {
            let to = mixed.join(format!("client.root.{file}"));
            let _ = fs::remove_file(&to);
            fs::copy(from.join(format!("client.{name}.{file}")), to).unwrap();
        }

        let file = as_alice("rpc");
        for command in commands {
            assert_refused(lab, &file, command, &["not available, but control = \"rpc\" requires it", words]);
        }
        lab.kwscale_with(&as_alice("auto"), &["plan", "scale-in", "4", "--verbose"]).exit(REFUSED).says(&[
            "the admin RPC is not available: ",
            words,
            "the same certificate that a member refused",
        ]);
    }
}

fn wrong_ca_wrong_server_name_and_plaintext_are_reported(lab: &TestLab<'_>, commands: &[&[&str]]) {
    let assert_all_refused = |file: &str, words: &str| {
        for command in commands {
            assert_refused(lab, file, command, &[words]);
        }
    };

    let wrong_ca = lab.edited("ca.toml", |text| text.replacen("certs = \"certs\"", "certs = \"theirs\"", 1));
    assert_all_refused(&wrong_ca, "not signed by the given CA");

    let sql = r#"[sql]
server_name = "kw9.example""#;
    let wrong_name = lab.edited("name.toml", |text| text.replacen("[sql]", sql, 1));
    assert_all_refused(&wrong_name, "for another name");

    let plaintext = lab.edited("plaintext.toml", |text| {
        text.replacen("secure = true", "secure = false", 1).replacen("certs = \"certs\"\n", "", 1)
    });
    assert_all_refused(&plaintext, "secure");
}

/// The gateway is the member through which `kwscale` queries and changes the cluster.
pub(crate) fn scale_in_detects_a_recommission_and_survives_a_dead_gateway(case: &Case) {
    let lab = case.gated_lab(5, RANGES);
    lab.set_control("rpc");

    tls_to_an_insecure_node_is_refused(&lab);
    recommission_by_someone_else_stops_no_node(case, &lab);
    scale_in_ends_once_its_dead_gateway_is_back(case, &lab);
}

fn tls_to_an_insecure_node_is_refused(lab: &TestLab<'_>) {
    kwdb_scale_sim::certs::create(&lab.inside("theirs"), &["127.0.0.1"], &["root"]).unwrap();
    let secure = r#"secure = true
certs = "theirs""#;
    let tls = lab.edited("tls.toml", |t| t.replacen("secure = false", secure, 1));
    assert_refused(lab, &tls, &["plan", "scale-in", "5"], &["TLS"]);
}

fn recommission_by_someone_else_stops_no_node(case: &Case, lab: &TestLab<'_>) {
    let running = begin_scale_in(lab);

    let address = lab.status().node(1).unwrap()["address"].as_str().unwrap().to_owned();
    let host = format!("--host={address}");
    case.run(&lab.kwbase(), &["node", "recommission", "5", "--insecure", &host]).exit(0);

    let out = running.end(case).exit(NEEDS_PERSON).says(&["was recommissioned by someone else"]);
    assert!(!out.stdout.contains("(node 5) was told to stop"), "{}", out.stdout);
    let status = lab.status();
    assert_eq!(status.class(5), "member");
    assert!(!status.is_decommissioning(5));
}

/// The operation switches to another gateway, but stops the node only when all members are back.
fn scale_in_ends_once_its_dead_gateway_is_back(case: &Case, lab: &TestLab<'_>) {
    lab.keep_three_replicas();
    let mut running = begin_scale_in(lab);

    lab.kill_member_during(&mut running, 1);
    assert_ne!(lab.status().class(5), "removed");

    lab.lab_command("restart", &["n1"]);
    running.end(case).exit(0).says(&["(node 5) is removed"]);
    assert_scaled_in(lab);
}

/// Of three members, n2 may stop only if the ranges' leaders confirm that the other two have caught up.
pub(crate) fn ok_to_stop_waits_for_a_restarted_node(case: &Case) {
    let speed = 20;
    let lab = case.lab(3, speed, &["--secure", "--ranges", "20"]);
    lab.kwscale(&["ok-to-stop", "n2", "--wait", "1m"]).exit(0).says(&["leaders confirm"]);

    let restart_n3_with_rate = |rate: &str| {
        lab.sql(&[&format!("SET CLUSTER SETTING kv.snapshot_recovery.max_rate = '{rate}'")]);
        lab.lab_command("kill", &["n3"]);
        case.until("n3 is dead", 30, || lab.status().class(3) == "dead");
        lab.lab_command("restart", &["n3"]);
    };

    // At this rate, n3 is live long before it has caught up.
    restart_n3_with_rate("1KiB");
    case.until("n3 is live", 30, || lab.status().class(3) == "member");
    lab.kwscale(&["ok-to-stop", "n2", "--wait", "3s"]).exit(REFUSED).says(&["node 3 is catching up on"]);

    // Only the admin RPC can ask the leaders. Without it, the caller must accept that.
    lab.set_control("command-line");
    lab.kwscale(&["ok-to-stop", "n2"]).exit(REFUSED).says(&["cannot be tested", "command-line"]);
    lab.kwscale(&["ok-to-stop", "n2", "--accept", "catching_up"]).exit(0).says(&["accepted as untested"]);

    // With the RPC and a higher rate, n3 catches up while `ok-to-stop` waits.
    lab.set_control("auto");
    restart_n3_with_rate("256KiB");
    lab.kwscale(&["ok-to-stop", "n2", "--wait", "4m"]).exit(0).says(&["leaders confirm"]);
}

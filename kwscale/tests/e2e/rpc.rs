//! Scale-ins over the admin RPC: without any kwbase, with rejected certificates, and with failures during the
//! operation.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use rustix::process::Signal;

use crate::support::{Case, Running, TestLab};

const SPEED: u32 = 10;
const RANGES: &[&str] = &["--ranges", "40"];
const SECURE: &[&str] = &["--ranges", "40", "--secure"];

/// Asserts that node 5 is removed, the others are members, and all ranges are healthy.
fn scaled_in(lab: &TestLab<'_>) {
    let status = lab.status();
    assert_eq!((status.members(), status.class(5)), (vec![1, 2, 3, 4], "removed"));
    assert!(status.good());
}

/// Starts the scale-in of node 5 with `--pace server`, and returns once replicas move.
fn begin(case: &Case, lab: &TestLab<'_>) -> Running {
    let plan = lab.plan(&["--pace", "server", "scale-in", "5"]);
    let mut running = lab.start(&["apply", &plan, "--yes", "--verbose"]);
    case.until("replicas move", 60, || {
        running.assert_running();
        running.stderr().contains("replicas left")
    });
    assert!(running.stderr().contains("by the admin RPC"), "{}", running.stderr());
    running
}

/// A scale-in needs only the RPC, even if no host has a working kwbase. Two labs must reach the same final
/// state: one with `--pace server` and interruptions, and a secure one with `--pace full`.
pub(crate) fn scale_in_works_without_kwbase(case: &Case) {
    let outcomes = std::thread::scope(|scope| {
        let labs = [false, true].map(|is_at_full_speed| {
            scope.spawn(move || {
                let lab = case.lab(5, SPEED, if is_at_full_speed { SECURE } else { RANGES });
                without_kwbase(&lab);

                if is_at_full_speed {
                    at_full_speed(&lab)
                } else {
                    stopped_on_the_way(case, &lab)
                }
                scaled_in(&lab);

                let status = lab.status();
                let replicas = |id| status.node(id).unwrap()["replicas"].as_u64().unwrap();
                let all_replicas: u64 = (1..=5).map(replicas).sum();
                (status.members(), all_replicas, replicas(5), status.0["ranges"].clone())
            })
        });
        labs.map(|lab| lab.join().unwrap_or_else(|why| std::panic::resume_unwind(why)))
    });

    // An interrupted scale-in leaves the same cluster as one at full speed.
    assert_eq!(outcomes[0], outcomes[1]);
}

/// Points every host's `program` at a missing or non-executable file.
fn without_kwbase(lab: &TestLab<'_>) {
    let program = lab.inside("not-executable");
    fs::write(&program, "#!/bin/sh\necho 'KaiwuDB Version:  V3.2.1'\n").unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o644)).unwrap();
    let programs =
        [format!("program = \"{}\"", program.display()), "program = \"/nonexistent/kwbase\"".to_owned()];
    let mut programs = programs.iter().cycle();
    lab.rewrite(|text| {
        let mut program = |line: &str| line.starts_with("program = ").then(|| programs.next().cloned())?;
        let lines: Vec<_> =
            text.lines().map(|line| program(line).unwrap_or_else(|| line.to_owned())).collect();
        lines.join("\n") + "\n"
    });
}

fn stopped_on_the_way(case: &Case, lab: &TestLab<'_>) {
    lab.control("command-line");
    lab.kwscale(&["plan", "scale-in", "5"]).exit(3).says(&["can run kwbase node decommission", "cure"]);
    lab.control("auto");
    let planned = lab.kwscale(&["plan", "--format", "json", "scale-in", "5"]).exit(0).json();
    let findings = planned["findings"].as_array().unwrap();
    let means = findings.iter().find(|f| f["check"] == "means").unwrap()["message"].as_str().unwrap();
    assert!(means.contains("by the admin RPC (node 1 at ") && means.ends_with("accepts it)"), "{means}");
    lab.control("rpc");
    let running = begin(case, lab);
    running.signal(Signal::INT);
    running.end(case).exit(4);
    assert!(lab.status().marked(5));
    lab.kwscale(&["recommission", "5"]).exit(0).says(&["recommissioned: 5"]);
    assert!(!lab.status().marked(5));
    let running = begin(case, lab);
    running.signal(Signal::KILL);
    running.end(case);
    lab.kwscale(&["resume", "--yes", "--verbose"]).exit(0).says(&["by the admin RPC", "(node 5) is removed"]);
}

fn at_full_speed(lab: &TestLab<'_>) {
    lab.control("rpc");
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

/// Asserts that the command exits with 3 and prints one line that contains `words`.
fn refused(lab: &TestLab<'_>, file: &str, command: &[&str], words: &[&str]) {
    let out = lab.with(file, command).exit(3).says(words);
    assert_eq!(out.stderr.lines().count(), 1, "one clear message: {}", out.stderr);
}

/// Tests certificates that SQL accepts but the admin RPC rejects, then TLS settings that both reject.
pub(crate) fn rejected_certificates_are_reported_with_the_reason(case: &Case) {
    let lab = case.lab(4, SPEED, &["--secure"]);
    let certs = lab.inside("certs");
    let theirs = lab.inside("theirs");
    let mixed = lab.inside("mixed");
    kwdb_scale_sim::certs::create(&theirs, &["127.0.0.1"], &["root"]).unwrap();
    kwdb_scale_sim::certs::create_client(&certs, "alice").unwrap();
    lab.sql(&["CREATE USER alice", "GRANT admin TO alice"]);
    lab.control("rpc");
    let plan = lab.plan(&["scale-in", "4"]);
    let commands = [&["plan", "scale-in", "4"][..], &["apply", &plan, "--yes"]];

    // Connect to SQL as alice, whose certificate is valid.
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
        (&theirs, "root", "the node refused the client certificate"),
        (&certs, "alice", "use the certificate of root or node"),
    ] {
        for file in ["crt", "key"] {
            let to = mixed.join(format!("client.root.{file}"));
            let _ = fs::remove_file(&to);
            fs::copy(from.join(format!("client.{name}.{file}")), to).unwrap();
        }

        let file = as_alice("rpc");
        for command in commands {
            refused(&lab, &file, command, &["not available, but control = \"rpc\" requires it", words]);
        }
        lab.with(&as_alice("auto"), &["plan", "scale-in", "4", "--verbose"]).exit(3).says(&[
            "the admin RPC is not available: ",
            words,
            "the same certificate that a member refused",
        ]);
    }

    // A wrong CA, a wrong server name, and no TLS.
    let edits: [(_, _, &dyn Fn(String) -> String); 3] = [
        ("ca.toml", "not signed by the given CA", &|t| {
            t.replacen("certs = \"certs\"", "certs = \"theirs\"", 1)
        }),
        ("name.toml", "for another name", &|t| {
            t.replacen("[sql]", "[sql]\nserver_name = \"kw9.example\"", 1)
        }),
        ("plaintext.toml", "secure", &|t| {
            t.replacen("secure = true", "secure = false", 1).replacen("certs = \"certs\"\n", "", 1)
        }),
    ];
    for (name, words, edit) in edits {
        let file = lab.edited(name, edit);
        for command in commands {
            refused(&lab, &file, command, &[words]);
        }
    }

    assert!(!lab.status().marked(4));
}

/// First someone else recommissions the node: the operation reports that and stops no node. Then the gateway
/// dies: the operation switches to another, and stops the node once all members are back.
pub(crate) fn scale_in_detects_a_recommission_and_survives_a_dead_gateway(case: &Case) {
    let lab = case.lab(5, SPEED, RANGES);
    lab.control("rpc");
    // A TLS connection to an insecure node is refused.
    kwdb_scale_sim::certs::create(&lab.inside("theirs"), &["127.0.0.1"], &["root"]).unwrap();
    let tls =
        lab.edited("tls.toml", |t| t.replacen("secure = false", "secure = true\ncerts = \"theirs\"", 1));
    refused(&lab, &tls, &["plan", "scale-in", "5"], &["TLS"]);

    let running = begin(case, &lab);
    let address = lab.status().node(1).unwrap()["address"].as_str().unwrap().to_owned();
    let host = format!("--host={address}");
    case.run(&lab.kwbase(), &["node", "recommission", "5", "--insecure", &host]).exit(0);
    let out = running.end(case).exit(5).says(&["was recommissioned by someone else"]);
    assert!(!out.stdout.contains("(node 5) was told to stop"), "{}", out.stdout);
    let status = lab.status();
    assert_eq!((status.class(5), status.marked(5)), ("member", false));

    let mut running = begin(case, &lab);
    lab.lab("kill", &["n1"]);
    running.is_held_up(case, 1);
    assert_ne!(lab.status().class(5), "removed");
    lab.lab("restart", &["n1"]);
    running.end(case).exit(0).says(&["(node 5) is removed"]);
    scaled_in(&lab);
}

pub(crate) fn ok_to_stop_waits_for_a_restarted_node(case: &Case) {
    let lab = case.lab(3, 20, &["--secure", "--ranges", "20"]);
    lab.kwscale(&["ok-to-stop", "n2", "--wait", "1m"]).exit(0).says(&["leaders confirm"]);

    let restart_n3_with_rate = |rate: &str| {
        lab.sql(&[&format!("SET CLUSTER SETTING kv.snapshot_recovery.max_rate = '{rate}'")]);
        lab.lab("kill", &["n3"]);
        case.until("n3 is dead", 30, || lab.status().class(3) == "dead");
        lab.lab("restart", &["n3"]);
    };
    restart_n3_with_rate("1KiB");
    case.until("n3 is live", 30, || lab.status().class(3) == "member");
    lab.kwscale(&["ok-to-stop", "n2", "--wait", "3s"]).exit(3).says(&["node 3 is catching up on"]);

    lab.control("command-line");
    lab.kwscale(&["ok-to-stop", "n2"]).exit(0).says(&["was not tested", "command-line"]);

    lab.control("auto");
    restart_n3_with_rate("256KiB");
    lab.kwscale(&["ok-to-stop", "n2", "--wait", "4m"]).exit(0).says(&["leaders confirm"]);
}

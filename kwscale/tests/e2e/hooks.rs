//! `[hooks]` in `cluster.toml`, and the recipe in `docs/busy-clusters.md`.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use rustix::process::Signal;

use crate::support::{Case, KWSCALE, REFUSED, STOPPED, TestLab, USAGE, run};

const PAGE: &str = include_str!("../../../docs/busy-clusters.md");

/// A hook that records its calls and its environment. It fails or blocks if the file `mode` says so.
const HOOK: &str = r#"#!/bin/sh
cd "${0%/*}" && echo "$KWSCALE_HOOK $KWSCALE_HOST $KWSCALE_NODE_ID $KWSCALE_ADDRESS $KWSCALE_GONE $1" >>hooks.log
echo "$LC_ALL $KWBASE_OWN ${DB_PASSWORD-unset}" >environment
grep -q fail mode && echo 'no route to the balancer' >&2 && exit 7
while grep -q block mode; do sleep 0.1; done
"#;

/// Returns the indented block of `page` that starts with the line `first`.
pub(crate) fn block(page: &str, first: &str) -> String {
    let lines = page.lines().skip_while(|line| line.strip_prefix("    ") != Some(first));
    let block: String = lines
        .map_while(|line| line.strip_prefix("    ").or(line.is_empty().then_some("")))
        .flat_map(|line| [line, "\n"])
        .collect();
    assert!(!block.is_empty(), "the page has no block that starts with {first}");
    block
}

fn write_script(path: &Path, text: &str) {
    fs::write(path, text).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}

/// A scale-in of n4 calls its `leaving` hook four times. The hook fails, then times out, then is running when
/// `kwscale` is killed, and at last succeeds.
pub(crate) fn hooks_run_again_after_failure_timeout_or_kill(case: &Case) {
    let speed = 40;
    let lab = case.lab(4, speed, &["--secure"]);
    let without_hooks = copy_cluster_toml(&lab);
    write_script(&lab.inside("hook"), HOOK);
    malformed_hooks_are_reported(&lab);

    // The hook's argument has shell syntax, which must reach it unchanged.
    let hook = r#"["./hook", "$(hunter2); *"]"#;
    let hooks = format!(
        r#"
[hooks]
leaving = {hook}
removed = {hook}
"#
    );
    lab.rewrite(|text| text + &hooks);
    let plan = lab.plan(&["scale-in", "n4"]);
    plan_shows_the_hook_and_finds_its_program(&lab, &plan);

    // A plan with hooks cannot be applied without them.
    lab.kwscale_with(&without_hooks, &["apply", &plan, "--yes"]).exit(REFUSED).says(&["hooks"]);

    failing_hook_stops_the_operation(&lab, &plan);
    lab.kwscale_with(&without_hooks, &["resume", "--yes"]).exit(STOPPED).says(&["no longer configured"]);
    hook_blocks_until_its_deadline_and_then_until_a_kill(case, &lab);
    hook_succeeds_and_inherits_all_but_the_password(case, &lab);

    // Each call has logged the hook's name, the host, the node id, its address, whether it is gone, and the
    // argument.
    let line = |hook| format!("{hook} n4 4 {} false $(hunter2); *\n", lab.listen_addr("n4"));
    let attempts = ["failed", "timed out", "killed", "succeeded"];
    assert_eq!(hook_log(&lab), line("leaving").repeat(attempts.len()) + &line("removed"));
}

fn copy_cluster_toml(lab: &TestLab<'_>) -> String {
    // `edited` insists on a change, so this copy gets an empty line.
    lab.edited("plain.toml", |text| text + "\n")
}

fn plan_shows_the_hook_and_finds_its_program(lab: &TestLab<'_>, plan: &str) {
    lab.kwscale(&["show", plan]).exit(0).says(&["run the leaving hook for n4"]);
    let missing_program_warning = "hook-programs";
    assert!(!fs::read_to_string(plan).unwrap().contains(missing_program_warning));
}

fn hook_log(lab: &TestLab<'_>) -> String {
    fs::read_to_string(lab.inside("hooks.log")).unwrap()
}

fn failing_hook_stops_the_operation(lab: &TestLab<'_>, plan: &str) {
    fs::write(lab.inside("mode"), "fail").unwrap();
    let out = lab
        .kwscale(&["apply", plan, "--yes", "--format", "json"])
        .exit(STOPPED)
        .says(&["exit code 7: no route to the balancer"]);

    // The hook's arguments are in neither the plan nor the journal.
    for file in [plan, out.json()["journal"].as_str().unwrap()] {
        assert!(!fs::read_to_string(file).unwrap().contains("hunter2"));
    }
}

fn hook_blocks_until_its_deadline_and_then_until_a_kill(case: &Case, lab: &TestLab<'_>) {
    fs::write(lab.inside("mode"), "block").unwrap();
    let impatient = lab.edited("impatient.toml", |text| text + "deadline = \"3s\"\n");
    lab.kwscale_with(&impatient, &["resume", "--yes"]).exit(STOPPED).says(&["deadline of 3s"]);

    let running = lab.start(&["resume", "--yes"]);
    case.until("the hook runs again, after its failure and its timeout", 10, || {
        hook_log(lab).lines().count() == 3
    });
    running.signal(Signal::KILL);
    running.end(case);
    assert_eq!(lab.status().node(4).unwrap()["live"], true);
}

fn hook_succeeds_and_inherits_all_but_the_password(case: &Case, lab: &TestLab<'_>) {
    fs::write(lab.inside("mode"), "").unwrap();
    let sql = r#"[sql]
client_certificate = true
password_env = "DB_PASSWORD"
"#;
    let with_password = lab.edited("password.toml", |text| text.replace("[sql]\n", sql));

    let variables = ["LC_ALL=C.UTF-8", "KWBASE_OWN=1", "DB_PASSWORD=hunter2"];
    let resume = [KWSCALE, "--cluster", &with_password, "resume", "--yes"];
    case.run(Path::new("env"), &[&variables[..], &resume].concat()).exit(0);

    assert_eq!(fs::read_to_string(lab.inside("environment")).unwrap(), "C.UTF-8 1 unset\n");
}

fn malformed_hooks_are_reported(lab: &TestLab<'_>) {
    let with_leaving_hook =
        |file, value: &str| lab.edited(file, |text| format!("{text}[hooks]\nleaving = {value}\n"));

    let empty = with_leaving_hook("empty.toml", "[]");
    lab.kwscale_with(&empty, &["status"]).exit(USAGE).says(&["line", "names no program"]);

    let in_one_word = with_leaving_hook("word.toml", r#"["echo hi"]"#);
    lab.kwscale_with(&in_one_word, &["check", "scale-in", "n4", "--wait-healthy", "1m"])
        .exit(0)
        .says(&["hook-programs"]);

    let not_a_list = with_leaving_hook("text.toml", r#""echo hi""#);
    lab.kwscale_with(&not_a_list, &["status"]).exit(USAGE).says(&["list of quoted words"]);
}

async fn query(port: u16) -> Result<(), tokio_postgres::Error> {
    let (client, connection) = tokio_postgres::connect(
        &format!("host=127.0.0.1 port={port} user=root dbname=system"),
        tokio_postgres::NoTls,
    )
    .await?;
    let (answer, _) =
        tokio::join!(async move { client.simple_query("SET statement_timeout = 10000").await }, connection);
    answer.map(drop)
}

pub(crate) fn haproxy_clients_see_no_error_during_a_replace(case: &Case) {
    let is_installed = |program| Command::new(program).arg("-v").output().is_ok();
    if !crate::sshd::can_run(
        is_installed("haproxy") && is_installed("socat"),
        "haproxy or socat is not installed",
    ) {
        return;
    }

    let speed = 10;
    let lab = case.lab(3, speed, &[]);
    lab.lab_command("add", &[]);
    let port = lab.unused_port();
    let socket = lab.path("admin.sock");
    let config = configure_as_the_manual_does(&lab, port, &socket);

    let mut haproxy =
        case.start_command(Command::new("haproxy").args(["-db", "-f", &config]), "haproxy".to_owned());
    case.until("HAProxy listens", 10, || {
        haproxy.assert_running();
        Path::new(&socket).exists()
    });

    no_statement_fails_while_n4_replaces_n3(case, &lab, port);

    // Both nodes have served clients, and the hooks have put n3 into maintenance. `L7OK` is HAProxy's code
    // for a passed HTTP health check.
    let show_stats = format!("echo 'show stat' | socat - UNIX-CONNECT:{socket}");
    let stats = case.run(Path::new("sh"), &["-c", &show_stats]).stdout;
    assert_server_was_used(&stats, "n3", "MAINT");
    assert_server_was_used(&stats, "n4", "UP");
    assert!(stats.contains("L7OK"), "{stats}");
}

/// Configures HAProxy and the hooks with the lab's paths and addresses. Returns the path of HAProxy's file.
fn configure_as_the_manual_does(lab: &TestLab<'_>, port: u16, socket: &str) -> String {
    let hook = lab.path("kwdb-haproxy");
    let config = lab.path("haproxy.cfg");
    let example_from_manual = |first| {
        block(PAGE, first).replace("/run/haproxy.sock", socket).replace("/usr/local/bin/kwdb-haproxy", &hook)
    };

    let with_address_of_node = |text: String, n| {
        let sql = lab.listen_addr(&format!("n{n}"));
        let http = lab.host_key(&format!("n{n}"), "http_addr");
        let http_port = http.rsplit(':').next().unwrap();
        text.replace(&format!("10.0.0.{n}:26257 check port 8080"), &format!("{sql} check port {http_port}"))
    };
    let text = (1..=4).fold(example_from_manual("global"), with_address_of_node);
    fs::write(&config, text.replace("bind :26257", &format!("bind 127.0.0.1:{port}"))).unwrap();

    write_script(Path::new(&hook), &example_from_manual("#!/bin/sh"));
    lab.rewrite(|text| text + &example_from_manual("[hooks]"));
    config
}

fn no_statement_fails_while_n4_replaces_n3(case: &Case, lab: &TestLab<'_>, port: u16) {
    let plan = lab.plan(&["replace", "n3", "--with", "n4"]);
    let mut running = lab.start(&["apply", &plan, "--yes"]);

    let mut statements = 0;
    let mut errors = Vec::new();
    while running.runs() {
        run(async {
            match tokio::time::timeout(Duration::from_secs(60), query(port)).await {
                Ok(Ok(())) => statements += 1,
                other => errors.push(format!("{other:?}")),
            }
        });
        sleep(Duration::from_millis(10));
    }

    running.end(case).exit(0);
    case.note(&format!("{statements} statements"));
    assert_eq!(errors, [""; 0]);
}

/// Asserts that HAProxy's statistics show sessions for `host`, and that it is now in `state`.
fn assert_server_was_used(stats: &str, host: &str, state: &str) {
    const SESSIONS: usize = 7;
    const STATE: usize = 17;

    let line = stats.lines().find(|line| line.starts_with(&format!("kwdb,{host},"))).unwrap();
    let columns: Vec<&str> = line.split(',').collect();

    assert_ne!(columns[SESSIONS], "0", "{line}");
    assert_eq!(columns[STATE], state, "{line}");
}

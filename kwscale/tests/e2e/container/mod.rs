//! Adds, inspects and removes a node that runs in a real podman or docker container.

mod engine;

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;

use self::engine::{Engine, IMAGE, possible, program};
use crate::support::{Case, TestLab};

const SPEED: u32 = 40;
/// The paths of the store and of kwbase in KWDB's own images.
const STORE: &str = "/kaiwudb/deploy/kaiwudb-container";
const PROGRAM: &str = "/kaiwudb/bin/kwbase";
/// The name of the node's container.
const NAME: &str = "kwdb5";

/// Edits the table of `host` in a configuration: removes the keys `without`, and appends `with`.
fn table(text: &str, host: &str, without: &[&str], with: &str) -> String {
    let begin = text.find(&format!("[[host]]\nname = \"{host}\"")).unwrap();
    let length = text[begin + 1..].find("[[host]]").map_or(text.len() - begin, |end| end + 1);
    let (before, rest) = text.split_at(begin);
    let (table, after) = rest.split_at(length);
    let kept = |line: &&str| !without.iter().any(|key| line.starts_with(&format!("{key} = ")));
    let lines: Vec<&str> = table.trim_end().lines().filter(kept).collect();
    format!("{before}{}\n{with}\n{after}", lines.join("\n"))
}

/// Writes a configuration in which n5's node runs in the container `name`.
fn described(lab: &TestLab<'_>, file: &str, engine: &str, name: &str, prefix: &str) -> String {
    let with = format!(
        "program = {PROGRAM:?}\nstores = [{STORE:?}]\nexec_prefix = {prefix}\nowner = \"container\"\nengine = {engine:?}\n\
         container = {name:?}\n"
    );
    let without = ["program", "stores", "pid_file", "output_file"];
    lab.edited(file, |text| table(&text, "n5", &without, &with))
}

/// Creates the container for the new node, without starting it.
fn create(lab: &TestLab<'_>, engine: &Engine, extra_flags: &[&str]) {
    let text = fs::read_to_string(lab.cluster_file()).unwrap();
    let parsed: toml::Value = toml::from_str(&text).unwrap();
    let hosts = parsed["host"].as_array().unwrap();
    let host_setting = |host: usize, key: &str| hosts[host][key].as_str().unwrap().to_owned();

    let lab_dir = lab.inside("").display().to_string();
    let lab_dir = lab_dir.trim_end_matches('/');
    fs::create_dir_all(lab.inside("nodes/n5/volume")).unwrap();
    let kwscale = Path::new(env!("CARGO_BIN_EXE_kwscale")).canonicalize().unwrap();
    let kwscale = kwscale.display();
    let volumes = [
        // The simulated kwbase needs the `kwscale` executable, and the lab's files to reach the simulator.
        format!("--volume={lab_dir}:{lab_dir}"),
        format!("--volume={kwscale}:{kwscale}:ro"),
        format!("--volume={lab_dir}/bin:/kaiwudb/bin:ro"),
        format!("--volume={lab_dir}/nodes/n5/volume:/kaiwudb/deploy"),
    ];
    let mut more = vec!["--name", NAME, "--restart", "always"];
    more.extend(volumes.iter().map(String::as_str));

    let store = format!("--store={STORE}");
    let join = format!("--join={},{}", host_setting(0, "listen_addr"), host_setting(1, "listen_addr"));
    let flags = [
        format!("--listen-addr={}", host_setting(4, "listen_addr")),
        format!("--http-addr={}", host_setting(4, "http_addr")),
        format!("--brpc-addr={}", host_setting(4, "brpc_addr")),
    ];
    let mut command = vec![PROGRAM, "start", "--insecure", &store, &join];
    command.extend(flags.iter().map(String::as_str));
    command.extend(extra_flags);
    engine.make("create", &more, &command).unwrap();
}

fn machine(out: &Value) -> &Value {
    &out["hosts"]["n5"]["known"]["machine"]
}

fn out_and_in(case: &Case, name: &str, make: fn(PathBuf) -> Result<Engine, String>) {
    let lab = case.lab(4, SPEED, &["--ranges", "6"]);
    let Some(mut engine) = possible(name, || make(PathBuf::from(lab.path("engine")))) else { return };
    lab.lab("add", &[]);
    let path = engine.program.display().to_string();
    let cluster_file_with =
        |cluster_file_with: &str, prefix: &str| described(&lab, cluster_file_with, &path, NAME, prefix);
    let entering = cluster_file_with("entering.toml", &engine.exec());
    let beside = cluster_file_with("beside.toml", &engine.beside());
    let plan = lab.path("plan.json");
    let plan_args = |change: [&'static str; 2]| {
        ["plan", "-o", plan.as_str(), "--wait-healthy", "90s"].into_iter().chain(change).collect::<Vec<_>>()
    };

    // A missing container or engine is refused when planning.
    let plan_scale_out = ["plan", "scale-out", "n5"];
    lab.with(&beside, &plan_scale_out).exit(3).says(&["host n5 has no container kwdb5", "create"]);
    let nothing = described(&lab, "nothing.toml", "/nonexistent/podman", NAME, &engine.beside());
    lab.with(&nothing, &plan_scale_out).exit(3).says(&[
        "there is no program /nonexistent/podman",
        "host n5",
        "check the owner",
    ]);

    for offset in ["--max-offset=250ms", "--max-offset=1000ms"] {
        create(&lab, &engine, &[offset]);
        lab.with(&beside, &plan_scale_out).exit(3).says(&[&format!("host n5 would start with {offset}")]);
        engine.call(&["rm", NAME]).unwrap();
    }

    // `exec` cannot enter a stopped container, so that prefix is refused. The `--volumes-from` prefix works.
    create(&lab, &engine, &[]);
    lab.with(&entering, &plan_scale_out).exit(3).says(&[
        "host n5",
        "needs no running container",
        "--volumes-from",
    ]);
    lab.with(&entering, &["hosts", "n5"]).exit(0).says(&["created, ", IMAGE]);

    lab.with(&beside, &plan_args(["scale-out", "n5"])).exit(0);
    lab.with(&beside, &["apply", &plan, "--yes"]).exit(0).says(&["joined as node 5"]);
    assert_eq!((lab.status().members(), engine.state(NAME)), (vec![1, 2, 3, 4, 5], "running".to_owned()));
    let pid = engine.pid(NAME);

    // The host's facts have the container's view: its own paths, and pid 1 for the node.
    let out = lab.with(&entering, &["hosts", "n5", "--format", "json"]).exit(0).json();
    case.note(&format!("process {pid} outside; {}", machine(&out)["processes"]));
    let facts = &out["hosts"]["n5"]["known"];
    assert_eq!(facts["stores"][0]["path"], STORE);
    assert!(facts["stores"][0]["content"]["known"]["in_use"].is_array(), "{facts}");
    assert_eq!(facts["listening"]["known"].as_array().map(Vec::len), Some(3), "{}", facts["listening"]);
    assert_eq!(machine(&out)["container"]["known"]["state"], "running");
    assert_eq!(machine(&out)["processes"]["known"][0]["pid"], 1);

    // The scale-in is refused if the configured container does not exist.
    let other = described(&lab, "other.toml", &path, "kwdb6", &engine.exec());
    let plan_scale_in = ["plan", "scale-in", "n5"];
    lab.with(&other, &plan_scale_in).exit(3).says(&["host n5 has no container kwdb6"]);

    // Old podman cannot remove a restart policy, so podman-restart.service would restart the node. Debian's
    // package enables that service. A fake systemctl lets the test choose its state.
    let is_old_podman = !engine.call(&["update", "--help"]).unwrap().contains("--restart");
    let systemctl = tempfile::tempdir().unwrap();
    let path = format!("{}:{}", systemctl.path().display(), std::env::var("PATH").unwrap());
    let with_service = |word: &str, args: &[&str]| {
        let answer = format!("#!/bin/sh\n[ \"$*\" = 'is-enabled podman-restart.service' ] && echo {word}\n");
        program(&systemctl.path().join("systemctl"), &answer);
        let args = [&["--cluster", &entering], args].concat();
        case.start(&args, &[("PATH", &path)]).end(case)
    };

    if is_old_podman {
        let out = with_service("enabled", &plan_scale_in).exit(3);
        out.says(&["again after its stop", "restart policy is always", "podman-restart.service", "5.1"]);
    }
    with_service("disabled", &plan_args(["scale-in", "n5"])).exit(0);
    assert_eq!((engine.state(NAME), engine.pid(NAME)), ("running".to_owned(), pid));
    let command_line = fs::read(format!("/proc/{pid}/cmdline")).unwrap();
    with_service("disabled", &["apply", &plan, "--yes"]).exit(0).says(&["(node 5) is removed"]);

    let status = lab.status();
    assert_eq!((status.members(), status.class(5)), (vec![1, 2, 3, 4], "removed"));
    assert_eq!(engine.state(NAME), "exited");
    // Compare command lines, because the pid may have been reused.
    let now = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    assert_ne!(now, command_line, "process {pid} is still there");
    let policy = engine.field(NAME, "{{.HostConfig.RestartPolicy.Name}}");
    assert_eq!(policy, if is_old_podman { "always" } else { "no" });

    // Start a container with the installer's name. It shows that a reboot restarts containers, but not the
    // removed node's. `hosts` finds it with any engine on the PATH.
    engine
        .make("run", &["-d", "--name", "kaiwudb-container", "--restart", "always"], &["sleep", "600"])
        .unwrap();
    if !is_old_podman {
        engine.reboot();
        case.until("a container with a restart policy starts again", 20, || {
            engine.state("kaiwudb-container") == "running"
        });
        assert_eq!(engine.state(NAME), "exited");
    }

    let search = format!("{}:{}", engine.dir.join("bin").display(), std::env::var("PATH").unwrap());
    // `kwscale` queries podman only if the user or root has a podman storage directory.
    let home = engine.dir.join("home");
    fs::create_dir_all(home.join(".local/share/containers/storage")).unwrap();
    let args = ["--cluster", &lab.cluster_file(), "hosts", "n1"];
    let vars = [("PATH", search.as_str()), ("HOME", home.to_str().unwrap())];
    case.start(&args, &vars).end(case).exit(0).says(&["running, ", IMAGE]);

    if is_old_podman {
        return;
    }
    // The same container can run a new node once the old data is moved aside.
    lab.with(&beside, &plan_scale_out).exit(3).says(&["n5 holds a node's files"]);
    let again = ["plan", "-o", &plan, "--wait-healthy", "90s", "scale-out", "n5", "--wipe-old-data"];
    lab.with(&beside, &again).exit(0);
    let made: Value = serde_json::from_slice(&fs::read(&plan).unwrap()).unwrap();
    let consent = format!("clear-{}", made["id"].as_str().unwrap());
    lab.with(&beside, &["apply", &plan, "--yes", "--consent", &consent]).exit(0).says(&["joined as node 6"]);
    assert_eq!(lab.status().members(), [1, 2, 3, 4, 6]);
}

pub(crate) fn adds_and_removes_a_node_in_a_podman_container(case: &Case) {
    out_and_in(case, "adds_and_removes_a_node_in_a_podman_container", Engine::podman);
}

pub(crate) fn adds_and_removes_a_node_in_a_docker_container(case: &Case) {
    out_and_in(case, "adds_and_removes_a_node_in_a_docker_container", Engine::docker);
}

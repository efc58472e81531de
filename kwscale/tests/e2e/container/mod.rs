//! Adds, inspects and removes a node that runs in a real podman or docker container.

mod engine;

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;
use tempfile::TempDir;

use self::engine::{Engine, IMAGE, engine_or_skip, write_script};
use crate::support::{Case, Out, REFUSED, TestLab};

const SPEED: u32 = 40;
/// The paths of the store and of kwbase in KWDB's own images.
const STORE: &str = "/kaiwudb/deploy/kaiwudb-container";
const PROGRAM: &str = "/kaiwudb/bin/kwbase";
const NAME: &str = "kwdb5";
/// The name that KWDB's installer gives its container.
const INSTALLER_NAME: &str = "kaiwudb-container";

const PLAN_SCALE_OUT: &[&str] = &["plan", "scale-out", "n5"];
const PLAN_SCALE_IN: &[&str] = &["plan", "scale-in", "n5"];

/// Edits the table of `host` in a configuration: removes the keys `without`, and appends `with`.
fn edit_host_table(text: &str, host: &str, without: &[&str], with: &str) -> String {
    let begin = text.find(&format!("[[host]]\nname = \"{host}\"")).unwrap();
    let length = text[begin + 1..].find("[[host]]").map_or(text.len() - begin, |end| end + 1);
    let (before, rest) = text.split_at(begin);
    let (table, after) = rest.split_at(length);

    let kept = |line: &&str| !without.iter().any(|key| line.starts_with(&format!("{key} = ")));
    let lines: Vec<&str> = table.trim_end().lines().filter(kept).collect();
    format!("{before}{}\n{with}\n{after}", lines.join("\n"))
}

/// Writes a configuration in which n5's node runs in the container `name`.
fn write_cluster_file(lab: &TestLab<'_>, file: &str, engine: &Path, name: &str, prefix: &str) -> String {
    let with = format!(
        r#"program = {PROGRAM:?}
stores = [{STORE:?}]
exec_prefix = {prefix}
owner = "container"
engine = {engine:?}
container = {name:?}
"#
    );
    let without = ["program", "stores", "pid_file", "output_file"];
    lab.edited(file, |text| edit_host_table(&text, "n5", &without, &with))
}

/// Creates the container for the new node, without starting it.
fn create_container(lab: &TestLab<'_>, engine: &Engine, extra_flags: &[&str]) {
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
    let mut engine_flags = vec!["--name", NAME, "--restart", "always"];
    engine_flags.extend(volumes.iter().map(String::as_str));

    let store = format!("--store={STORE}");
    let join = format!("--join={},{}", lab.listen_addr("n1"), lab.listen_addr("n2"));
    let flags = [
        format!("--listen-addr={}", lab.listen_addr("n5")),
        format!("--http-addr={}", lab.host_key("n5", "http_addr")),
        format!("--brpc-addr={}", lab.host_key("n5", "brpc_addr")),
    ];
    let mut command = vec![PROGRAM, "start", "--insecure", &store, &join];
    command.extend(flags.iter().map(String::as_str));
    command.extend(extra_flags);
    engine.new_container("create", &engine_flags, &command).unwrap();
}

/// A lab of four nodes, and a host n5 whose node runs in a container.
struct Scene<'a> {
    case: &'a Case,
    lab: &'a TestLab<'a>,
    engine: Engine,
    /// The configuration whose commands enter the node's container.
    exec_file: String,
    /// The configuration whose commands run in a new container with the node's volumes.
    volumes_from_file: String,
    plan: String,
}

/// An engine's ability to change the restart policy of an existing container.
#[derive(Clone, Copy, PartialEq)]
enum RestartPolicy {
    Removable,
    /// Old podman cannot remove it, so podman-restart.service would restart the node. Debian's package
    /// enables that service.
    Permanent,
}

fn add_and_remove_a_node(case: &Case, name: &str, set_up: fn(PathBuf) -> Result<Engine, String>) {
    let lab = case.lab(4, SPEED, &["--ranges", "6"]);
    let Some(engine) = engine_or_skip(name, || set_up(PathBuf::from(lab.path("engine")))) else { return };
    lab.lab_command("add", &[]);
    let mut scene = Scene::new(case, &lab, engine);

    scene.scale_out_needs_the_container_and_its_engine();
    scene.different_max_offset_is_refused();
    create_container(&lab, &scene.engine, &[]);
    scene.exec_prefix_is_refused_for_a_stopped_container();
    scene.scale_out_starts_the_container();
    let pid = scene.engine.pid(NAME);
    scene.facts_have_the_containers_paths_and_pids(pid);

    scene.scale_in_needs_the_configured_container();
    let policy = scene.restart_policy();
    let fake_bin = tempfile::tempdir().unwrap();
    if policy == RestartPolicy::Permanent {
        scene.enabled_restart_service_is_refused(&fake_bin);
    }
    scene.scale_in_stops_the_container(&fake_bin, pid);
    let policy_name = scene.engine.inspect(NAME, "{{.HostConfig.RestartPolicy.Name}}");
    assert_eq!(policy_name, if policy == RestartPolicy::Permanent { "always" } else { "no" });

    let as_installed = ["-d", "--name", INSTALLER_NAME, "--restart", "always"];
    scene.engine.new_container("run", &as_installed, &["sleep", "600"]).unwrap();
    if policy == RestartPolicy::Removable {
        scene.reboot_restarts_only_the_installers_container();
    }
    scene.installers_container_is_found_with_any_engine_on_the_path();

    if policy == RestartPolicy::Removable {
        scene.container_rejoins_after_its_old_data_is_moved();
    }
}

impl<'a> Scene<'a> {
    fn new(case: &'a Case, lab: &'a TestLab<'a>, engine: Engine) -> Self {
        let with_prefix = |file, prefix: &str| write_cluster_file(lab, file, &engine.program, NAME, prefix);
        let exec_file = with_prefix("entering.toml", &engine.exec_prefix());
        let volumes_from_file = with_prefix("beside.toml", &engine.volumes_from_prefix());
        Self { case, lab, engine, exec_file, volumes_from_file, plan: lab.path("plan.json") }
    }

    fn scale_out_needs_the_container_and_its_engine(&self) {
        self.kwscale(PLAN_SCALE_OUT).exit(REFUSED).says(&["host n5 has no container kwdb5", "create"]);

        let no_engine = Path::new("/nonexistent/podman");
        let prefix = self.engine.volumes_from_prefix();
        let file = write_cluster_file(self.lab, "nothing.toml", no_engine, NAME, &prefix);
        let refused = self.lab.kwscale_with(&file, PLAN_SCALE_OUT).exit(REFUSED);
        refused.says(&["there is no program /nonexistent/podman", "host n5", "check the owner"]);
    }

    fn different_max_offset_is_refused(&self) {
        for offset in ["--max-offset=250ms", "--max-offset=1000ms"] {
            create_container(self.lab, &self.engine, &[offset]);
            self.kwscale(PLAN_SCALE_OUT).exit(REFUSED).says(&[&format!("host n5 would start with {offset}")]);
            self.engine.call(&["rm", NAME]).unwrap();
        }
    }

    fn exec_prefix_is_refused_for_a_stopped_container(&self) {
        let refused = self.lab.kwscale_with(&self.exec_file, PLAN_SCALE_OUT).exit(REFUSED);
        refused.says(&["host n5", "needs no running container", "--volumes-from"]);

        self.lab.kwscale_with(&self.exec_file, &["hosts", "n5"]).exit(0).says(&["created, ", IMAGE]);
    }

    fn scale_out_starts_the_container(&self) {
        self.kwscale(&self.plan_args(&["scale-out", "n5"])).exit(0);
        self.kwscale(&["apply", &self.plan, "--yes"]).exit(0).says(&["joined as node 5"]);

        assert_eq!(self.lab.status().members(), [1, 2, 3, 4, 5]);
        assert_eq!(self.engine.state(NAME), "running");
    }

    fn facts_have_the_containers_paths_and_pids(&self, pid_outside: u32) {
        let out = self.lab.kwscale_with(&self.exec_file, &["hosts", "n5", "--format", "json"]).exit(0).json();
        let facts = &out["hosts"]["n5"]["known"];
        let machine = &facts["machine"];
        self.case.note(&format!("process {pid_outside} outside; {}", machine["processes"]));

        assert_eq!(facts["stores"][0]["path"], STORE);
        assert!(facts["stores"][0]["content"]["known"]["in_use"].is_array(), "{facts}");
        let ports = facts["listening"]["known"].as_array().map(Vec::len);
        assert_eq!(ports, Some(3), "the listen, HTTP and brpc ports: {}", facts["listening"]);
        assert_eq!(machine["container"]["known"]["state"], "running");
        assert_eq!(machine["processes"]["known"][0]["pid"], 1, "the node is the container's first process");
    }

    fn scale_in_needs_the_configured_container(&self) {
        let prefix = self.engine.exec_prefix();
        let file = write_cluster_file(self.lab, "other.toml", &self.engine.program, "kwdb6", &prefix);

        self.lab.kwscale_with(&file, PLAN_SCALE_IN).exit(REFUSED).says(&["host n5 has no container kwdb6"]);
    }

    fn enabled_restart_service_is_refused(&self, fake_bin: &TempDir) {
        let refused = self.kwscale_with_restart_service(fake_bin, "enabled", PLAN_SCALE_IN).exit(REFUSED);
        refused.says(&["again after its stop", "restart policy is always", "podman-restart.service", "5.1"]);
    }

    fn scale_in_stops_the_container(&self, fake_bin: &TempDir, pid: u32) {
        let kwscale = |args: &[&str]| self.kwscale_with_restart_service(fake_bin, "disabled", args);
        kwscale(&self.plan_args(&["scale-in", "n5"])).exit(0);
        assert_eq!(self.engine.state(NAME), "running");
        assert_eq!(self.engine.pid(NAME), pid);
        let command_line = fs::read(format!("/proc/{pid}/cmdline")).unwrap();

        kwscale(&["apply", &self.plan, "--yes"]).exit(0).says(&["(node 5) is removed"]);

        let status = self.lab.status();
        assert_eq!(status.members(), [1, 2, 3, 4]);
        assert_eq!(status.class(5), "removed");
        assert_eq!(self.engine.state(NAME), "exited");
        // Compare command lines, because the pid may have been reused.
        let now = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        assert_ne!(now, command_line, "process {pid} is still there");
    }

    fn reboot_restarts_only_the_installers_container(&mut self) {
        self.engine.reboot();

        self.case.until("a container with a restart policy starts again", 20, || {
            self.engine.state(INSTALLER_NAME) == "running"
        });
        assert_eq!(self.engine.state(NAME), "exited");
    }

    fn installers_container_is_found_with_any_engine_on_the_path(&self) {
        let path = path_beginning_with(&self.engine.dir.join("bin"));
        // `kwscale` queries podman only if the user or root has a podman storage directory.
        let home = self.engine.dir.join("home");
        fs::create_dir_all(home.join(".local/share/containers/storage")).unwrap();

        let args = ["--cluster", &self.lab.cluster_file(), "hosts", "n1"];
        let vars = [("PATH", path.as_str()), ("HOME", home.to_str().unwrap())];
        self.case.start(&args, &vars).end(self.case).exit(0).says(&["running, ", IMAGE]);
    }

    fn container_rejoins_after_its_old_data_is_moved(&self) {
        self.kwscale(PLAN_SCALE_OUT).exit(REFUSED).says(&["n5 holds a node's files"]);

        self.kwscale(&self.plan_args(&["scale-out", "n5", "--wipe-old-data"])).exit(0);
        let plan: Value = serde_json::from_slice(&fs::read(&self.plan).unwrap()).unwrap();
        let consent = format!("clear-{}", plan["id"].as_str().unwrap());

        self.kwscale(&["apply", &self.plan, "--yes", "--consent", &consent])
            .exit(0)
            .says(&["joined as node 6"]);
        assert_eq!(self.lab.status().members(), [1, 2, 3, 4, 6]);
    }

    /// Runs `kwscale` with the configuration that needs no running container.
    fn kwscale(&self, args: &[&str]) -> Out {
        self.lab.kwscale_with(&self.volumes_from_file, args)
    }

    /// Runs `kwscale` with `exec_file`, and with a systemctl that reports `state` for podman-restart.service.
    fn kwscale_with_restart_service(&self, fake_bin: &TempDir, state: &str, args: &[&str]) -> Out {
        let script = format!(
            r#"#!/bin/sh
[ "$*" = 'is-enabled podman-restart.service' ] && echo {state}
"#
        );
        write_script(&fake_bin.path().join("systemctl"), &script);

        let args = [&["--cluster", &self.exec_file], args].concat();
        self.case.start(&args, &[("PATH", &path_beginning_with(fake_bin.path()))]).end(self.case)
    }

    fn plan_args(&self, change: &[&'static str]) -> Vec<&str> {
        [&["plan", "-o", &self.plan, "--wait-healthy", "90s"], change].concat()
    }

    fn restart_policy(&self) -> RestartPolicy {
        let help = self.engine.call(&["update", "--help"]).unwrap();
        if help.contains("--restart") { RestartPolicy::Removable } else { RestartPolicy::Permanent }
    }
}

fn path_beginning_with(dir: &Path) -> String {
    format!("{}:{}", dir.display(), std::env::var("PATH").unwrap())
}

pub(crate) fn adds_and_removes_a_node_in_a_podman_container(case: &Case) {
    add_and_remove_a_node(case, "adds_and_removes_a_node_in_a_podman_container", Engine::podman);
}

pub(crate) fn adds_and_removes_a_node_in_a_docker_container(case: &Case) {
    add_and_remove_a_node(case, "adds_and_removes_a_node_in_a_docker_container", Engine::docker);
}

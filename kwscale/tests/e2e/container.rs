//! Adds, inspects and removes a node that runs in a real podman or docker container.
//!
//! The engine keeps all its data in the case's directory. Nothing is downloaded: the image has only links
//! into this machine's `/usr`.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Resource, Signal, getrlimit, kill_process};
use serde_json::Value;

use crate::support::{Case, TestLab};

const SPEED: u32 = 40;
const IMAGE: &str = "kwdb-twin:1";
/// The paths of the store and of kwbase in KWDB's own images.
const STORE: &str = "/kaiwudb/deploy/kaiwudb-container";
const PROGRAM: &str = "/kaiwudb/bin/kwbase";
/// The name of the node's container.
const NAME: &str = "kwdb5";

/// A container engine that is private to one case. Dropping it removes its containers.
struct Engine {
    dir: PathBuf,
    /// The wrapper script that `kwscale` uses as the engine.
    program: PathBuf,
    /// Flags that `create` and `run` need on this machine.
    flags: Vec<String>,
    /// The path of dockerd, and its process.
    daemon: Option<(PathBuf, Child)>,
}

fn found(program: &str) -> Option<PathBuf> {
    let path = std::env::var("PATH").unwrap_or_default();
    let places = path.split(':').chain(["/usr/sbin", "/sbin"]);
    places.map(|dir| Path::new(dir).join(program)).find(|file| file.is_file())
}

fn program(path: &Path, text: &str) {
    kwdb_scale_sim::programs::write_program(path, text, 0o755).unwrap();
}

/// Builds a minimal image as a tar file: mount points, and the links of a merged `/usr`.
fn image(dir: &Path) -> PathBuf {
    let tree = dir.join("tree");
    for name in ["usr", "proc", "sys", "dev", "tmp", "run", "etc", "var", "root", "kaiwudb"] {
        fs::create_dir_all(tree.join(name)).unwrap();
    }
    for name in ["bin", "sbin", "lib", "lib32", "lib64", "libx32"] {
        if Path::new("/").join(name).is_symlink() {
            symlink(Path::new("usr").join(name), tree.join(name)).unwrap();
        }
    }
    fs::write(tree.join("etc/passwd"), "root:x:0:0:root:/root:/bin/sh\n").unwrap();
    let tar = dir.join("image.tar");
    let made = Command::new("tar").arg("-C").arg(&tree).arg("-cf").arg(&tar).arg(".").status().unwrap();
    assert!(made.success());
    tar
}

impl Engine {
    fn new(dir: PathBuf, real: &Path) -> Self {
        fs::create_dir_all(dir.join("bin")).unwrap();
        let file = dir.join("bin").join(real.file_name().unwrap());
        Self { dir, program: file, flags: ["--network", "host"].map(str::to_owned).to_vec(), daemon: None }
    }

    /// Sets up podman with private storage. Podman rejects a machine with both cgroup v1 and v2, so it runs
    /// in a mount namespace with only v2, which it is told not to use. A container's resource limits cannot
    /// exceed this process's.
    fn podman(dir: PathBuf) -> Result<Self, String> {
        let real = found("podman").ok_or("podman is not installed")?;
        found("unshare").ok_or("unshare (util-linux) is not installed")?;
        let mut engine = Self::new(dir, &real);
        // Use a private TMPDIR, because other cases check this machine's directories for new files.
        fs::create_dir(engine.dir.join("unpacked")).unwrap();
        let dir = engine.dir.display();
        let real = real.display();
        let text = format!(
            "#!/bin/sh\nTMPDIR={dir}/unpacked\nexport TMPDIR\nexec unshare -m sh -c '\numount -R /sys/fs/cgroup 2>/dev/null\n\
             mount -t cgroup2 none /sys/fs/cgroup || exit 125\nexec \"$@\"' sh {real} --storage-driver vfs \
             --root {dir}/root --runroot {dir}/run --tmpdir {dir}/tmp \"$@\"\n"
        );
        program(&engine.program, &text);
        // Podman's default limits are higher than it may set here. A node needs much less.
        let limit = |of, most: u64| {
            let most = getrlimit(of).current.map_or(most, |own| own.min(most));
            format!("{most}:{most}")
        };
        let more = ["--cgroups".to_owned(), "disabled".to_owned()];
        engine.flags.extend(more);
        engine.flags.push(format!("--ulimit=nofile={}", limit(Resource::Nofile, 8192)));
        engine.flags.push(format!("--ulimit=nproc={}", limit(Resource::Nproc, 4096)));
        engine.ready()
    }

    /// Sets up docker with a private daemon and no bridge network.
    fn docker(dir: PathBuf) -> Result<Self, String> {
        let real = found("docker").ok_or("docker is not installed")?;
        let daemon = found("dockerd").ok_or("dockerd is not installed")?;
        let mut engine = Self::new(dir, &real);
        let text = format!(
            "#!/bin/sh\nexec {} --host unix://{}/socket \"$@\"\n",
            real.display(),
            engine.dir.display()
        );
        program(&engine.program, &text);
        engine.start_daemon(&daemon)?;
        engine.ready()
    }

    fn start_daemon(&mut self, daemon: &Path) -> Result<(), String> {
        let at = |name: &str| self.dir.join(name).display().to_string();
        let log = fs::File::create(at("dockerd.log")).unwrap();
        let child = Command::new("unshare")
            .args(["-m", "--"])
            .arg(daemon)
            .args(["--bridge=none", "--iptables=false", "--ip-forward=false", "--storage-driver=vfs"])
            .args(["--data-root", &at("data"), "--exec-root", &at("exec"), "--pidfile", &at("dockerd.pid")])
            .args(["--host", &format!("unix://{}", at("socket"))])
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .map_err(|e| format!("unshare: {e}"))?;
        self.daemon = Some((daemon.to_owned(), child));
        for _ in 0..200 {
            if self.call(&["version"]).is_ok() {
                return Ok(());
            }
            let ended = self.daemon.as_mut().is_some_and(|(_, child)| child.try_wait().unwrap().is_some());
            if ended {
                break;
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        let log = fs::read_to_string(at("dockerd.log")).unwrap_or_default();
        Err(format!("dockerd does not come up: {}", log.lines().last().unwrap_or_default()))
    }

    fn end_daemon(&mut self) -> Option<PathBuf> {
        let (program, mut child) = self.daemon.take()?;
        let pid = Pid::from_raw(i32::try_from(child.id()).unwrap()).unwrap();
        let _ = kill_process(pid, Signal::TERM);
        let _ = child.wait();
        Some(program)
    }

    /// Simulates a reboot: restarts the daemon, which stops all containers and starts those with a restart
    /// policy.
    fn reboot(&mut self) {
        if let Some(program) = self.end_daemon() {
            self.start_daemon(&program).unwrap();
        }
    }

    /// Imports the image, and checks that a container can run.
    fn ready(self) -> Result<Self, String> {
        let tar = image(&self.dir);
        self.call(&["import", tar.to_str().unwrap(), IMAGE])?;
        self.make("run", &["--rm"], &["true"])?;
        Ok(self)
    }

    /// Runs the engine.
    fn call(&self, args: &[&str]) -> Result<String, String> {
        let output = Command::new(&self.program).args(args).stdin(Stdio::null()).output().unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        if output.status.success() {
            return Ok(text(&output.stdout));
        }
        let error = text(&output.stderr);
        Err(format!("{args:?}: {}", error.lines().last().unwrap_or_default()))
    }

    /// Runs the engine's `create` or `run` with the test image.
    fn make(&self, verb: &str, more: &[&str], command: &[&str]) -> Result<String, String> {
        let flags: Vec<&str> = self.flags.iter().map(String::as_str).collect();
        self.call(&[&[verb], flags.as_slice(), &["--volume=/usr:/usr:ro"], more, &[IMAGE], command].concat())
    }

    /// Returns a field of `inspect` for a container.
    fn field(&self, name: &str, format: &str) -> String {
        self.call(&["inspect", "--type", "container", "-f", format, name]).unwrap()
    }

    fn state(&self, name: &str) -> String {
        self.field(name, "{{.State.Status}}")
    }

    /// Returns the pid of a container's first process, as seen outside of it.
    fn pid(&self, name: &str) -> u32 {
        self.field(name, "{{.State.Pid}}").parse().unwrap()
    }

    /// Returns an `exec_prefix` that runs commands in the running container.
    fn exec(&self) -> String {
        format!("[{:?}, \"exec\", \"-i\", {NAME:?}]", self.program)
    }

    /// Returns an `exec_prefix` that runs each command in a new container with the same volumes.
    fn beside(&self) -> String {
        let flags = self.flags.iter().map(|flag| format!("{flag:?}, ")).collect::<String>();
        format!(
            "[{:?}, \"run\", \"--rm\", \"-i\", {flags}\"--volumes-from\", {NAME:?}, {IMAGE:?}]",
            self.program
        )
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        if let Ok(all) = self.call(&["ps", "-aq"]) {
            let ids: Vec<&str> = all.lines().collect();
            if !ids.is_empty() {
                let _ = self.call(&[&["rm", "-f"], ids.as_slice()].concat());
            }
        }
        if self.end_daemon().is_some() {
            // Remove our daemon's cgroups. Those in use by another daemon are not empty, so they stay.
            for entry in fs::read_dir("/sys/fs/cgroup").into_iter().flatten().flatten() {
                let _ = fs::remove_dir(entry.path().join("docker"));
            }
            let _ = fs::remove_dir("/sys/fs/cgroup/docker");
        }
    }
}

/// Returns the engine if this machine can run it. Otherwise panics in CI, and elsewhere prints why the case
/// is skipped.
fn possible(case: &str, make: impl FnOnce() -> Result<Engine, String>) -> Option<Engine> {
    let made = if rustix::process::geteuid().is_root() { make() } else { Err("it needs root".to_owned()) };
    match made {
        Ok(engine) => Some(engine),
        Err(why) => {
            assert!(std::env::var_os("CI").is_none(), "{why}");
            println!("not run: {case}: {why}");
            None
        }
    }
}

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

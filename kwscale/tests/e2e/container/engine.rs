//! A real podman or docker that is private to one case.
//!
//! The engine keeps all its data in the case's directory. Nothing is downloaded: the image has only links
//! into this machine's `/usr`.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Resource, Signal, getrlimit, kill_process};

use super::NAME;

pub(super) const IMAGE: &str = "kwdb-twin:1";

/// A container engine that is private to one case. Dropping it removes its containers.
pub(super) struct Engine {
    pub(super) dir: PathBuf,
    /// The wrapper script that `kwscale` uses as the engine.
    pub(super) program: PathBuf,
    /// Flags that `create` and `run` need on this machine.
    flags: Vec<String>,
    daemon: Option<Daemon>,
}

struct Daemon {
    program: PathBuf,
    child: Child,
}

fn find_program(program: &str) -> Option<PathBuf> {
    let path = std::env::var("PATH").unwrap_or_default();
    let places = path.split(':').chain(["/usr/sbin", "/sbin"]);
    places.map(|dir| Path::new(dir).join(program)).find(|file| file.is_file())
}

pub(super) fn write_script(path: &Path, text: &str) {
    kwdb_scale_sim::programs::write_program(path, text, 0o755).unwrap();
}

/// Builds a minimal image as a tar file: mount points, and the links of a merged `/usr`.
fn build_image(dir: &Path) -> PathBuf {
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
    pub(super) fn podman(dir: PathBuf) -> Result<Self, String> {
        let real = find_program("podman").ok_or("podman is not installed")?;
        find_program("unshare").ok_or("unshare (util-linux) is not installed")?;
        let mut engine = Self::new(dir, &real);

        // Use a private TMPDIR, because other cases check this machine's directories for new files.
        fs::create_dir(engine.dir.join("unpacked")).unwrap();
        let dir = engine.dir.display();
        let real = real.display();
        let text = format!(
            r#"#!/bin/sh
TMPDIR={dir}/unpacked
export TMPDIR
exec unshare -m sh -c '
umount -R /sys/fs/cgroup 2>/dev/null
mount -t cgroup2 none /sys/fs/cgroup || exit 125
exec "$@"' sh {real} --storage-driver vfs --root {dir}/root --runroot {dir}/run --tmpdir {dir}/tmp "$@"
"#
        );
        write_script(&engine.program, &text);

        engine.flags.extend(["--cgroups", "disabled"].map(str::to_owned));
        // Podman's default limits are higher than it may set here. A node needs much less.
        let limit = |resource, wanted: u64| {
            let allowed = getrlimit(resource).current.map_or(wanted, |own| own.min(wanted));
            format!("{allowed}:{allowed}")
        };
        engine.flags.push(format!("--ulimit=nofile={}", limit(Resource::Nofile, 8192)));
        engine.flags.push(format!("--ulimit=nproc={}", limit(Resource::Nproc, 4096)));
        engine.with_image()
    }

    /// Sets up docker with a private daemon and no bridge network.
    pub(super) fn docker(dir: PathBuf) -> Result<Self, String> {
        let real = find_program("docker").ok_or("docker is not installed")?;
        let daemon = find_program("dockerd").ok_or("dockerd is not installed")?;
        let mut engine = Self::new(dir, &real);

        let text = format!(
            r#"#!/bin/sh
exec {docker} --host unix://{dir}/socket "$@"
"#,
            docker = real.display(),
            dir = engine.dir.display()
        );
        write_script(&engine.program, &text);

        engine.start_daemon(&daemon)?;
        engine.with_image()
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
        self.daemon = Some(Daemon { program: daemon.to_owned(), child });

        for _ in 0..200 {
            if self.call(&["version"]).is_ok() {
                return Ok(());
            }
            let ended = self.daemon.as_mut().is_some_and(|daemon| daemon.child.try_wait().unwrap().is_some());
            if ended {
                break;
            }
            std::thread::sleep(Duration::from_millis(50));
        }

        let log = fs::read_to_string(at("dockerd.log")).unwrap_or_default();
        Err(format!("dockerd does not come up: {}", log.lines().last().unwrap_or_default()))
    }

    fn end_daemon(&mut self) -> Option<PathBuf> {
        let Daemon { program, mut child } = self.daemon.take()?;
        let pid = Pid::from_raw(i32::try_from(child.id()).unwrap()).unwrap();
        let _ = kill_process(pid, Signal::TERM);
        let _ = child.wait();
        Some(program)
    }

    /// Simulates a reboot: restarts the daemon, which stops all containers and starts those with a restart
    /// policy.
    pub(super) fn reboot(&mut self) {
        if let Some(program) = self.end_daemon() {
            self.start_daemon(&program).unwrap();
        }
    }

    /// Imports the image, and checks that a container can run.
    fn with_image(self) -> Result<Self, String> {
        let tar = build_image(&self.dir);
        self.call(&["import", tar.to_str().unwrap(), IMAGE])?;
        self.new_container("run", &["--rm"], &["true"])?;
        Ok(self)
    }

    pub(super) fn call(&self, args: &[&str]) -> Result<String, String> {
        let output = Command::new(&self.program).args(args).stdin(Stdio::null()).output().unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        if output.status.success() {
            return Ok(text(&output.stdout));
        }
        let error = text(&output.stderr);
        Err(format!("{args:?}: {}", error.lines().last().unwrap_or_default()))
    }

    /// Runs the engine's `create` or `run` with the test image.
    pub(super) fn new_container(
        &self,
        verb: &str,
        more: &[&str],
        command: &[&str],
    ) -> Result<String, String> {
        let flags: Vec<&str> = self.flags.iter().map(String::as_str).collect();
        self.call(&[&[verb], flags.as_slice(), &["--volume=/usr:/usr:ro"], more, &[IMAGE], command].concat())
    }

    pub(super) fn inspect(&self, name: &str, format: &str) -> String {
        self.call(&["inspect", "--type", "container", "-f", format, name]).unwrap()
    }

    pub(super) fn state(&self, name: &str) -> String {
        self.inspect(name, "{{.State.Status}}")
    }

    /// Returns the pid of a container's first process, as seen outside of it.
    pub(super) fn pid(&self, name: &str) -> u32 {
        self.inspect(name, "{{.State.Pid}}").parse().unwrap()
    }

    /// Returns an `exec_prefix` that runs commands in the running container.
    pub(super) fn exec_prefix(&self) -> String {
        format!("[{:?}, \"exec\", \"-i\", {NAME:?}]", self.program)
    }

    /// Returns an `exec_prefix` that runs each command in a new container with the same volumes.
    pub(super) fn volumes_from_prefix(&self) -> String {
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
pub(super) fn engine_or_skip(case: &str, make: impl FnOnce() -> Result<Engine, String>) -> Option<Engine> {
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

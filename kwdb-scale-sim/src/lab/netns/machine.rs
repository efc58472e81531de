//! A host with its own namespaces: creating it, running commands on it, and removing it.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use super::super::proc::{Process, arguments};
use super::super::{LabError, append, io_error};
use super::HostFile;
use super::network::{self, LabNet, Tools};
use crate::process::{ROLE, ROLE_INIT};

/// Directories that are private to each host, stored under `hosts/NAME/root` in the lab's directory. Anything
/// that a host writes elsewhere is kept in memory and disappears with the host.
const OWN: &[&str] = &[
    "etc/kaiwudb",
    "etc/ssh",
    "etc/sudoers.d",
    "etc/systemd/system",
    "home",
    "opt/kwdb_install",
    "root",
    "run",
    "tmp",
    "usr/local/kaiwudb",
    // Mount the parent of the store, because a mount point cannot be renamed.
    "var/lib",
    "var/log",
    "var/tmp",
];

/// Path at which a host sees the lab's `hub` directory.
pub(in crate::lab) const HUB: &str = "/run/kwdb-lab";

/// Script that sets up a host's file system and becomes its init process. It runs in fresh mount, process,
/// UTS and network namespaces, and covers this machine's files with an overlay whose upper layer is in
/// memory.
const SETUP: &str = include_str!("setup.sh");

/// Script that writes a file atomically.
const PUT: &str = include_str!("put.sh");

const PATIENCE: Duration = Duration::from_secs(30);

/// A lab's host with its own namespaces. It may not have been created yet.
#[derive(Debug)]
pub(in crate::lab) struct Machine<'a> {
    pub(super) dir: &'a Path,
    pub(super) net: &'a LabNet,
    pub(super) name: &'a str,
}

impl<'a> Machine<'a> {
    pub(in crate::lab) fn new(dir: &'a Path, net: &'a LabNet, name: &'a str) -> Self {
        Self { dir, net, name }
    }

    pub(in crate::lab) fn name(&self) -> &str {
        self.name
    }

    /// Returns the host's directory inside the lab's directory.
    pub(in crate::lab) fn home(&self) -> PathBuf {
        self.dir.join("hosts").join(self.name)
    }

    /// Returns the path on this machine of a file in one of the directories of [`OWN`].
    pub(in crate::lab) fn own(&self, path: &str) -> PathBuf {
        self.home().join("root").join(path.trim_start_matches('/'))
    }

    /// Creates the host's private directories, with an empty store and the simulator's `kwbase`.
    pub(in crate::lab) fn prepare(&self, real: bool) -> Result<(), LabError> {
        let home = self.home();
        let making = |path: &Path| io_error(format!("cannot make {}", path.display()));
        for dir in OWN.iter().map(|own| self.own(own)).chain([home.join("machine")]) {
            fs::create_dir_all(&dir).map_err(making(&dir))?;
        }
        for (dir, mode) in
            [("tmp", 0o1777), ("var/tmp", 0o1777), ("root", 0o700), ("etc/sudoers.d", 0o755), ("run", 0o755)]
        {
            let dir = self.own(dir);
            fs::set_permissions(&dir, fs::Permissions::from_mode(mode)).map_err(making(&dir))?;
        }
        let sudo = format!("{} ALL=(ALL:ALL) NOPASSWD: ALL\n", super::ORDINARY_USER);
        let mut files = vec![(HostFile::new("/etc/sudoers.d/kwdb-lab", sudo, 0o440), "sudoers")];
        for dir in ["usr/local/kaiwudb/bin", "usr/local/kaiwudb/lib", super::STORE] {
            fs::create_dir_all(self.own(dir)).map_err(making(&home))?;
        }
        if !real {
            let wrapper = format!(
                "#!/bin/sh\n# The kwbase of a simulated cluster.\n{}=\"$0\" {ROLE}={} {}={HUB} exec /usr/local/kaiwudb/lib/kwbase \"$@\"\n",
                crate::process::PROGRAM,
                crate::process::ROLE_KWBASE,
                crate::process::LAB,
            );
            files.push((HostFile::new(super::PROGRAM, wrapper, 0o755), "kwbase"));
        }
        for (file, what) in files {
            file.and_then(|file| write_into(&home.join("root"), &file)).map_err(io_error(what))?;
        }
        Ok(())
    }

    /// Creates the host's namespaces, and waits until its init process runs.
    pub(in crate::lab) fn boot(
        &self,
        tools: &Tools,
        address: std::net::Ipv4Addr,
        executable: &Path,
        kwbase: Option<&Path>,
    ) -> Result<(), LabError> {
        self.net.make_host(tools, self.name, address)?;
        let log_file = self.home().join("log");
        let log = append(&log_file).map_err(io_error("log"))?;
        // Use a new session, so that Ctrl-C in the caller's terminal does not reach the host.
        let mut command = Command::new(&tools.setsid);
        command.arg(&tools.nsenter).arg(format!("--net={}", network::file(&self.namespace()).display()));
        command.arg(&tools.unshare).args([
            "--mount",
            "--uts",
            "--pid",
            "--fork",
            "--kill-child",
            "--",
            "sh",
            "-c",
            SETUP,
            "sh",
        ]);
        command.arg(self.marker()).arg(self.name).arg(self.home());
        command.arg(self.dir.join("hub")).arg(self.dir.join("files")).arg(executable);
        command
            .arg(kwbase.unwrap_or(Path::new("")))
            .args([&format!("{ROLE}={ROLE_INIT}"), super::ORDINARY_USER])
            .args(OWN);
        let mut child = command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(log)
            .spawn()
            .map_err(io_error(format!("cannot start {}", self.name)))?;
        let (said, hears) = mpsc::channel();
        if let Some(stdout) = child.stdout.take() {
            thread::spawn(move || {
                let mut line = String::new();
                let _ = BufReader::new(stdout).read_line(&mut line);
                let _ = said.send(line);
            });
        }
        let answer = hears.recv_timeout(PATIENCE);
        // Reap the child in a thread. Otherwise it would remain a zombie until this process exits.
        thread::spawn(move || child.wait());
        if answer.is_ok_and(|line| line == "ready\n") {
            return Ok(());
        }
        let words = fs::read_to_string(&log_file).unwrap_or_default();
        Err(LabError::Command {
            command: format!("making the host {}", self.name),
            end: "failed (overlay file systems and mount namespaces are needed)".to_owned(),
            words: words.trim().to_owned(),
        })
    }

    fn namespace(&self) -> String {
        self.net.namespace(self.name)
    }

    /// Returns the command-line argument that identifies the parent of the host's init process.
    fn marker(&self) -> String {
        format!("kwdb-lab-host={}", self.namespace())
    }

    /// Returns a command that runs a program on the host as root.
    pub(in crate::lab) fn enter(&self, tools: &Tools) -> Result<Command, LabError> {
        let marker = self.marker();
        let parent = processes(&self.namespace())
            .find(|found| found.program() == "unshare" && found.arguments.contains(&marker))
            .ok_or_else(|| LabError::NotRunning(format!("the host {}", self.name)))?;
        let of = |what: &str| format!("/proc/{}/ns/{what}", parent.pid);
        let mut command = Command::new(&tools.nsenter);
        command
            .arg(format!("--mount={}", of("mnt")))
            .arg(format!("--uts={}", of("uts")))
            .arg(format!("--net={}", of("net")))
            .arg(format!("--pid={}", of("pid_for_children")))
            // If this process runs in a chroot, the namespace's root is not the host's root.
            .arg(format!("--root=/proc/{}/root", parent.pid))
            .arg("--")
            .env_clear()
            .env("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")
            .env("HOME", "/root");
        Ok(command)
    }

    /// Writes a file on the running host.
    pub(in crate::lab) fn put(&self, tools: &Tools, file: &HostFile) -> Result<(), LabError> {
        let what = || format!("{} on {}", file.path.display(), self.name);
        let mut child = self
            .enter(tools)?
            .args(["sh", "-c", PUT, "sh"])
            .arg(&file.path)
            .arg(format!("{:o}", file.mode))
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(io_error(what()))?;
        let written = child.stdin.take().map(|mut input| input.write_all(&file.content));
        let output = child.wait_with_output().map_err(io_error(what()))?;
        if output.status.success() {
            return written.unwrap_or(Ok(())).map_err(io_error(what()));
        }
        Err(LabError::Command {
            command: format!("writing {}", what()),
            end: format!("ended with {}", output.status),
            words: String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        })
    }

    /// Returns the process of the host's node.
    pub(in crate::lab) fn node(&self) -> Option<Process> {
        let node = processes(&self.namespace()).find(|found| {
            found.program() == "kwbase"
                && found.arguments.get(1).is_some_and(|command| command.starts_with("start"))
        });
        node.map(|found| found.process)
    }

    /// Returns the host's processes that run `program`.
    pub(super) fn all(&self, program: &str) -> Vec<Process> {
        let all = processes(&self.namespace()).filter(|found| found.program() == program);
        all.map(|found| found.process).collect()
    }

    /// Kills every process on the host and removes its network.
    pub(in crate::lab) fn remove(&self, tools: &Tools) -> Result<(), LabError> {
        end_all(&self.namespace(), self.name)?;
        self.net.remove_host(tools, self.name)
    }
}

/// A process in a network namespace.
struct HostProcess {
    pid: u32,
    process: Process,
    arguments: Vec<String>,
}

impl HostProcess {
    /// Returns the program's name, taken from the first argument.
    fn program(&self) -> &str {
        let first = self.arguments.first().map(String::as_str).unwrap_or_default();
        let first = first.split([' ', ':']).next().unwrap_or_default();
        first.rsplit('/').next().unwrap_or_default()
    }
}

/// Lists the processes in a network namespace.
fn processes(namespace: &str) -> impl Iterator<Item = HostProcess> + use<> {
    let wanted = fs::metadata(network::file(namespace)).map(|file| (file.dev(), file.ino())).ok();
    let all = fs::read_dir("/proc").into_iter().flatten().flatten();
    all.filter_map(move |entry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let process = Process::open(pid)?;
        // Check the namespace after opening the handle, so that both refer to the same process.
        let own = fs::metadata(entry.path().join("ns/net")).ok()?;
        ((own.dev(), own.ino()) == wanted?).then(|| HostProcess { pid, process, arguments: arguments(pid) })
    })
}

/// Kills every process in a network namespace.
fn end_all(namespace: &str, what: &str) -> Result<(), LabError> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let all: Vec<HostProcess> = processes(namespace).collect();
        if all.is_empty() {
            return Ok(());
        }
        if Instant::now() > deadline {
            return Err(LabError::Deadline(format!("the processes of {what} did not end")));
        }
        for found in &all {
            found.process.signal(Signal::KILL);
        }
        for found in &all {
            found.process.ends_within(Duration::from_secs(2));
        }
    }
}

/// Writes a host's file under `root`, the directory that represents the host's `/`.
pub(in crate::lab) fn write_into(root: &Path, file: &HostFile) -> io::Result<()> {
    let relative = file.path.strip_prefix("/").map_err(io::Error::other)?;
    let path = root.join(relative);
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent)?;
    }
    let mut open: File =
        fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&path)?;
    open.write_all(&file.content)?;
    // Set the mode explicitly, so that the umask does not apply.
    open.set_permissions(fs::Permissions::from_mode(file.mode))
}

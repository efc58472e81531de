//! A host with its own namespaces: creating it, running commands on it, and removing it.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{ChildStdout, Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use super::HostFile;
use super::network::{self, LabNet, Tools};
use crate::lab::proc::{Process, arguments};
use crate::lab::{LabError, io_error, open_for_append};
use crate::process::{ROLE, ROLE_INIT};

/// Directories that are private to each host, stored under `hosts/NAME/root` in the lab's directory. Anything
/// that a host writes elsewhere is kept in memory and disappears with the host.
const PRIVATE_DIRS: &[&str] = &[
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

const TIMEOUT: Duration = Duration::from_secs(30);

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

    pub(in crate::lab) fn home(&self) -> PathBuf {
        self.dir.join("hosts").join(self.name)
    }

    /// Returns the path on this machine of a file in one of the directories of [`PRIVATE_DIRS`].
    pub(in crate::lab) fn local_path(&self, path: &str) -> PathBuf {
        self.home().join("root").join(path.trim_start_matches('/'))
    }

    /// Creates the host's private directories with an empty store, and lets its ordinary user use sudo.
    pub(in crate::lab) fn prepare(&self) -> Result<(), LabError> {
        let home = self.home();
        for dir in PRIVATE_DIRS.iter().map(|dir| self.local_path(dir)).chain([home.join("machine")]) {
            fs::create_dir_all(&dir).map_err(io_error(format!("cannot make {}", dir.display())))?;
        }
        for (dir, mode) in
            [("tmp", 0o1777), ("var/tmp", 0o1777), ("root", 0o700), ("etc/sudoers.d", 0o755), ("run", 0o755)]
        {
            let dir = self.local_path(dir);
            fs::set_permissions(&dir, fs::Permissions::from_mode(mode))
                .map_err(io_error(format!("cannot make {}", dir.display())))?;
        }
        for dir in ["usr/local/kaiwudb/bin", "usr/local/kaiwudb/lib", super::STORE] {
            fs::create_dir_all(self.local_path(dir))
                .map_err(io_error(format!("cannot make {}", home.display())))?;
        }

        let sudoers = format!("{} ALL=(ALL:ALL) NOPASSWD: ALL\n", super::ORDINARY_USER);
        self.write_private_file("/etc/sudoers.d/kwdb-lab", sudoers, 0o440).map_err(io_error("sudoers"))
    }

    /// Installs a script as `kwbase`, which runs the simulator in that role.
    pub(in crate::lab) fn install_simulated_kwbase(&self) -> Result<(), LabError> {
        let wrapper = format!(
            "#!/bin/sh\n# The kwbase of a simulated cluster.\n{}=\"$0\" {ROLE}={} {}={HUB} exec /usr/local/kaiwudb/lib/kwbase \"$@\"\n",
            crate::process::PROGRAM,
            crate::process::ROLE_KWBASE,
            crate::process::LAB,
        );
        self.write_private_file(super::PROGRAM, wrapper, 0o755).map_err(io_error("kwbase"))
    }

    /// Writes a file into one of the directories of [`PRIVATE_DIRS`]. The host need not be running.
    fn write_private_file(&self, path: &str, text: String, mode: u32) -> io::Result<()> {
        write_into(&self.home().join("root"), &HostFile::new(path, text, mode)?)
    }

    /// Creates the host's namespaces, and waits until its init process runs. `executable` is the simulator's
    /// program, and `kwbase` the real one, if the lab has one.
    pub(in crate::lab) fn boot(
        &self,
        tools: &Tools,
        address: std::net::Ipv4Addr,
        executable: &Path,
        kwbase: Option<&Path>,
    ) -> Result<(), LabError> {
        self.net.create_host(tools, self.name, address)?;
        let log_file = self.home().join("log");
        let log = open_for_append(&log_file).map_err(io_error("log"))?;
        let mut child = self
            .boot_command(tools, executable, kwbase)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(log)
            .spawn()
            .map_err(io_error(format!("cannot start {}", self.name)))?;

        let first_line = child.stdout.take().and_then(read_first_line);
        // Reap the child in a thread. Otherwise it would remain a zombie until this process exits.
        thread::spawn(move || child.wait());
        if first_line.as_deref() == Some("ready\n") {
            return Ok(());
        }

        let words = fs::read_to_string(&log_file).unwrap_or_default();
        Err(LabError::Command {
            command: format!("making the host {}", self.name),
            end: "failed (overlay file systems and mount namespaces are needed)".to_owned(),
            words: words.trim().to_owned(),
        })
    }

    /// Returns the command that runs [`SETUP`] in new namespaces. `kwbase` is the real one, if the lab has
    /// one.
    fn boot_command(&self, tools: &Tools, executable: &Path, kwbase: Option<&Path>) -> Command {
        // Use a new session, so that Ctrl-C in the caller's terminal does not reach the host.
        let mut command = Command::new(&tools.setsid);
        command
            .arg(&tools.nsenter)
            .arg(format!("--net={}", network::namespace_file(&self.namespace()).display()));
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

        // These are the script's positional arguments, in the order in which `setup.sh` reads them.
        command.arg(self.marker()).arg(self.name).arg(self.home());
        command.arg(self.dir.join("hub")).arg(self.dir.join("files")).arg(executable);
        command
            .arg(kwbase.unwrap_or(Path::new("")))
            .args([&format!("{ROLE}={ROLE_INIT}"), super::ORDINARY_USER])
            .args(PRIVATE_DIRS);
        command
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
        // The `unshare` process that booted the host leads to its namespaces.
        let marker = self.marker();
        let parent = processes_in(&self.namespace())
            .find(|found| found.program() == "unshare" && found.arguments.contains(&marker))
            .ok_or_else(|| LabError::NotRunning(format!("the host {}", self.name)))?;

        let namespaces = format!("/proc/{}/ns", parent.pid);
        let mut command = Command::new(&tools.nsenter);
        command
            .arg(format!("--mount={namespaces}/mnt"))
            .arg(format!("--uts={namespaces}/uts"))
            .arg(format!("--net={namespaces}/net"))
            .arg(format!("--pid={namespaces}/pid_for_children"))
            // If this process runs in a chroot, the namespace's root is not the host's root.
            .arg(format!("--root=/proc/{}/root", parent.pid))
            .arg("--")
            .env_clear()
            .env("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")
            .env("HOME", "/root");
        Ok(command)
    }

    pub(in crate::lab) fn put(&self, tools: &Tools, file: &HostFile) -> Result<(), LabError> {
        let what = format!("{} on {}", file.path.display(), self.name);
        let mut child = self
            .enter(tools)?
            .args(["sh", "-c", PUT, "sh"])
            .arg(&file.path)
            .arg(format!("{:o}", file.mode))
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(io_error(&what))?;

        // If the script fails, its own message explains more than the broken pipe does.
        let written = child.stdin.take().map(|mut input| input.write_all(&file.content));
        let output = child.wait_with_output().map_err(io_error(&what))?;
        if output.status.success() {
            return written.unwrap_or(Ok(())).map_err(io_error(&what));
        }
        Err(LabError::Command {
            command: format!("writing {what}"),
            end: format!("ended with {}", output.status),
            words: String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        })
    }

    pub(in crate::lab) fn node(&self) -> Option<Process> {
        let node = processes_in(&self.namespace()).find(|found| {
            found.program() == "kwbase"
                && found.arguments.get(1).is_some_and(|command| command.starts_with("start"))
        });
        node.map(|found| found.process)
    }

    pub(super) fn processes_of(&self, program: &str) -> Vec<Process> {
        let matching = processes_in(&self.namespace()).filter(|found| found.program() == program);
        matching.map(|found| found.process).collect()
    }

    /// Kills every process on the host and removes its network.
    pub(in crate::lab) fn remove(&self, tools: &Tools) -> Result<(), LabError> {
        kill_all(&self.namespace(), self.name)?;
        self.net.remove_host(tools, self.name)
    }
}

/// Reads the first line of a child's output. Returns `None` if that takes longer than [`TIMEOUT`].
fn read_first_line(stdout: ChildStdout) -> Option<String> {
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || {
        let mut line = String::new();
        let _ = BufReader::new(stdout).read_line(&mut line);
        let _ = sender.send(line);
    });
    receiver.recv_timeout(TIMEOUT).ok()
}

struct HostProcess {
    pid: u32,
    process: Process,
    arguments: Vec<String>,
}

impl HostProcess {
    /// Returns the program's name, taken from the first argument.
    fn program(&self) -> &str {
        let first = self.arguments.first().map(String::as_str).unwrap_or_default();
        // sshd replaces its arguments with a title such as `sshd: root@pts/0`.
        let path = first.split([' ', ':']).next().unwrap_or_default();
        path.rsplit('/').next().unwrap_or_default()
    }
}

fn processes_in(namespace: &str) -> impl Iterator<Item = HostProcess> + use<> {
    // A namespace is identified by the device and inode of its file.
    let wanted = fs::metadata(network::namespace_file(namespace)).map(|file| (file.dev(), file.ino())).ok();

    // Skip whatever cannot be read, since processes can exit during the scan.
    let listing = fs::read_dir("/proc").into_iter().flatten();
    let entries = listing.filter_map(Result::ok);
    entries.filter_map(move |entry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let process = Process::open(pid)?;
        // Check the namespace after opening the handle, so that both refer to the same process.
        let actual = fs::metadata(entry.path().join("ns/net")).ok()?;
        if (actual.dev(), actual.ino()) != wanted? {
            return None;
        }
        Some(HostProcess { pid, process, arguments: arguments(pid) })
    })
}

fn kill_all(namespace: &str, host: &str) -> Result<(), LabError> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let remaining: Vec<HostProcess> = processes_in(namespace).collect();
        if remaining.is_empty() {
            return Ok(());
        }
        if Instant::now() > deadline {
            return Err(LabError::Deadline(format!("the processes of {host} did not end")));
        }

        for found in &remaining {
            found.process.signal(Signal::KILL);
        }
        for found in &remaining {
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

    let mut opened: File =
        fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&path)?;
    opened.write_all(&file.content)?;
    // Set the mode explicitly, so that the umask does not apply.
    opened.set_permissions(fs::Permissions::from_mode(file.mode))
}

//! Local clusters of real processes, which run either simulated nodes or a real `kwbase`.
//!
//! ```no_run
//! use kwdb_scale_sim::lab::{Lab, LabOptions};
//!
//! fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     // Simulated nodes are new processes of this executable.
//!     kwdb_scale_sim::process::hook();
//!     let dir = std::env::temp_dir().join("my-lab");
//!     let lab = Lab::up(LabOptions { nodes: 4, speed: 20.0, ..LabOptions::new(&dir) })?.scoped();
//!     for host in &lab.info().hosts {
//!         println!("{} answers SQL at {}", host.name, host.sql_address);
//!     }
//!     lab.kill("n4")?;
//!     lab.restart("n4")?;
//!     Ok(())
//! }
//! ```
//!
//! All of a lab's files are in its directory: `lab.json` (its state), `bin/kwbase` (the simulator's command
//! line), `certs/`, and `nodes/NAME/` with the stores, output and pid file of each node. A process is killed
//! by pid, and only after its arguments are checked, so a reused pid does no harm. All calls block, and need
//! Linux.
//!
//! # Hosts
//!
//! With [`Hosts::Netns`] every host behaves like a small separate machine, for testing programs that work
//! over SSH. Each host has:
//!
//! * a network namespace with an IP address, in which nodes use KWDB's default ports;
//! * a private overlay over this machine's files, so it has its own `/usr/local/kaiwudb/bin/kwbase`,
//!   `/etc/kaiwudb` and `/var/lib/kaiwudb`;
//! * its own processes, host name, and sshd with its own key.
//!
//! Files that a host writes to `/etc/kaiwudb`, `/etc/ssh`, `/etc/systemd/system`, `/home`,
//! `/opt/kwdb_install`, `/root`, `/run`, `/tmp`, `/usr/local/kaiwudb`, `/var/lib`, `/var/log` and `/var/tmp`
//! appear under `hosts/NAME/root` in the lab's directory. This machine acts as the operator's: the lab's
//! directory holds the SSH key, `ssh_config` and `known_hosts`, and `certs/` holds the client certificate.
//!
//! With [`NetnsOptions::deploy`] the hosts look as if KWDB's `deploy.sh` had installed them.
//! [Stand-ins](crate::standin) are at the real paths, and nodes run from the unit `kaiwudb`.
//!
//! ```no_run
//! use kwdb_scale_sim::lab::{HostFile, Hosts, Lab, LabOptions, NetnsOptions};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! kwdb_scale_sim::process::hook();
//! let script = "#!/bin/sh\necho \"systemctl $*\" >> /var/log/calls\n";
//! let files = vec![HostFile::new("/usr/bin/systemctl", script, 0o755)?];
//! let hosts = Hosts::Netns(NetnsOptions { files, ..NetnsOptions::default() });
//! let lab = Lab::up(LabOptions { hosts, secure: true, ..LabOptions::new("/tmp/lab") })?.scoped();
//! // `ssh -F /tmp/lab/ssh_config n2` reaches the second host; without SSH this does:
//! lab.command_on("n2")?.args(["systemctl", "status"]).status()?;
//! println!("{}", std::fs::read_to_string(lab.info().seen_here("n2", "/var/log/calls"))?);
//! lab.cut("n3")?;
//! # Ok(()) }
//! ```

mod control;
mod flags;
mod hosts;
mod info;
mod netns;
mod ports;
mod proc;
mod start;

use std::fs;
use std::io;
use std::ops::Deref;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use kwdb_scale_core::topology::{Address, HostName};
use rustix::process::Signal;

use crate::process::lab::{CONFIG, LabAddress};
use crate::process::wire::Control;
use crate::process::write_private;
use hosts::Role;
use netns::Machine;
use proc::{Output, Process};

pub use hosts::machines_can_be_made;
pub use info::{LabError, LabHost, LabInfo, LabOptions};
pub use netns::{CERTS, HostFile, Hosts, INSTALL_DIR, LabNet, Login, NetnsOptions, ORDINARY_USER, PROGRAM};

/// Name and value of the environment variable that keeps a real kwbase from sending diagnostic reports and
/// querying cloud metadata addresses, which it otherwise does at each start.
pub const NO_REPORTS: (&str, &str) = ("KWBASE_SKIP_ENABLING_DIAGNOSTIC_REPORTING", "true");

const STATE_FILE: &str = "lab.json";

/// A local cluster of processes. It keeps running when dropped; see [`scoped`](Self::scoped).
#[derive(Debug)]
pub struct Lab {
    info: LabInfo,
    cancel: Arc<AtomicBool>,
}

impl Lab {
    /// Creates a lab and waits until every range is fully replicated. On failure, stops everything that it
    /// started.
    ///
    /// # Errors
    /// Fails if the directory is not empty, a node does not start, or the deadline passes.
    pub fn up(options: LabOptions) -> Result<Self, LabError> {
        Self::up_with_flags(options, Vec::new())
    }

    /// Like [`up`](Self::up), but every node, also one that is added later, gets further flags of
    /// `kwbase start`.
    ///
    /// Each flag is `--name` or `--name=value`. In a value, `{n}` is the number of the host, `{dir}` its own
    /// directory, and `{sql}` a free address for `--sql-addr`. `--store` flags replace the default stores.
    ///
    /// # Errors
    /// Returns the errors of [`up`](Self::up), and [`LabError::Unfit`] for a flag that the lab sets itself.
    pub fn up_with_flags(options: LabOptions, flags: Vec<String>) -> Result<Self, LabError> {
        flags::validate(&options, &flags)?;
        let deadline = Instant::now() + options.deadline;

        // `_ports` keeps the ports reserved until the nodes listen on them.
        let (mut lab, _ports) = Self::prepare(&options, flags)?;
        match lab.start_all(&options, deadline) {
            Ok(()) => Ok(lab),
            Err(error) => {
                lab.abort_start();
                Err(error)
            }
        }
    }

    /// Opens the existing lab in a directory.
    ///
    /// # Errors
    /// Fails if the directory holds no lab.
    pub fn open(dir: &Path) -> Result<Self, LabError> {
        let text = fs::read(dir.join(STATE_FILE)).map_err(|_| LabError::NoLab(dir.to_owned()))?;
        let info = serde_json::from_slice(&text).map_err(|_| LabError::NoLab(dir.to_owned()))?;
        Ok(Self { info, cancel: Arc::default() })
    }

    /// Returns the lab's configuration and hosts.
    pub fn info(&self) -> &LabInfo {
        &self.info
    }

    /// Wraps the lab so that it is shut down and deleted when dropped.
    pub fn scoped(self) -> ScopedLab {
        ScopedLab(self)
    }

    /// Prepares another host with free ports and a store path, but starts no node. A host with its own
    /// namespaces runs its sshd, and in a secure lab gets node certificates.
    ///
    /// # Errors
    /// Fails if the lab's block of ports is used up, or if a namespaced host cannot be created.
    pub fn add(&mut self) -> Result<LabHost, LabError> {
        match self.info.net.clone() {
            Some(net) => self.add_machine(&net, Role::Spare),
            None => self.add_directory(),
        }
    }

    /// Adds a host that is a directory and three loopback ports of this machine.
    fn add_directory(&mut self) -> Result<LabHost, LabError> {
        let index = self.info.hosts.len();
        let ports = ports::of_node(self.info.block, index).ok_or_else(|| LabError::Io {
            what: "ports of one more host".to_owned(),
            source: io::ErrorKind::AddrInUse.into(),
        })?;
        let name = format!("n{}", index + 1);
        let home = self.info.dir.join("nodes").join(&name);
        fs::create_dir_all(&home).map_err(io_error(home.display().to_string()))?;

        let [rpc, http, brpc] = ports.map(loopback_address);
        let stores = match self.info.stores_per_node {
            0 | 1 => vec![home.join("store")],
            count => (1..=count).map(|number| home.join(format!("store{number}"))).collect(),
        };
        let pid_file = home.join("pid");
        let mut host = LabHost {
            name: HostName::new(name),
            sql_address: rpc.clone(),
            address: rpc,
            http_address: http,
            brpc_address: brpc,
            stores,
            output_file: home.join("output"),
            extra_flags: vec![
                // With 256 MiB, the block cache of a real V3.2.1 locked up in three of twelve runs.
                "--cache=1GiB".to_owned(),
                "--max-sql-memory=256MiB".to_owned(),
                format!("--pid-file={}", pid_file.display()),
            ],
            pid_file,
        };
        let sql_address = ports::spare(self.info.block, index).map(loopback_address);
        flags::apply(&self.info.flags, &mut host, &home, sql_address)?;

        self.info.hosts.push(host.clone());
        self.save()?;
        Ok(host)
    }

    /// Kills a node, like `kill -9`.
    ///
    /// # Errors
    /// Fails if the host is unknown or its node is not running.
    pub fn kill(&self, name: &str) -> Result<(), LabError> {
        let process = self.require_running(name)?;
        process.signal(Signal::KILL);
        if process.ends_within(Duration::from_secs(10)) {
            Ok(())
        } else {
            Err(LabError::Deadline(format!("{name} did not end")))
        }
    }

    /// Starts a stopped node, on its old store if it has one.
    ///
    /// # Errors
    /// Fails if the host is unknown, its node is running, or the start command fails.
    pub fn restart(&self, name: &str) -> Result<(), LabError> {
        if self.require_running(name).is_ok() {
            return Err(LabError::Running(name.to_owned()));
        }
        self.start(self.host(name)?)
    }

    /// Returns `true` if the node's process is running.
    ///
    /// # Errors
    /// Fails if the host is unknown.
    pub fn runs(&self, name: &str) -> Result<bool, LabError> {
        match self.require_running(name) {
            Ok(_) => Ok(true),
            Err(LabError::NotRunning(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Runs a `kwbase` command with the lab's security flags, and returns its standard output.
    ///
    /// # Errors
    /// Fails if the exit code is not zero, or if the deadline passes.
    pub fn kwbase(&self, args: &[&str], deadline: Duration) -> Result<String, LabError> {
        let mut command = Command::new(&self.info.kwbase);
        command.args(args).args(security_flags(self.info.certs_dir.as_deref()));
        let output =
            proc::run(&mut command, deadline).map_err(io_error(format!("kwbase {}", args.join(" "))))?;
        if output.code == Some(0) { Ok(output.stdout) } else { Err(kwbase_error(args, &output)) }
    }

    /// Stops every process of the lab, with or without a quorum, and deletes the lab's files.
    ///
    /// # Errors
    /// Fails if a process cannot be stopped or a file cannot be deleted.
    pub fn down(self) -> Result<(), LabError> {
        self.stop_and_delete()
    }

    /// Stops a lab that failed to start. Its files are kept for diagnosis.
    fn abort_start(&self) {
        self.stop_processes();
        // If this fails, `down` removes the rest.
        let _ = self.remove_machines();
    }

    fn stop_and_delete(&self) -> Result<(), LabError> {
        self.stop_processes();
        if let Some(host) = self.info.hosts.iter().find(|host| self.node_process(host).is_some()) {
            return Err(LabError::Deadline(format!("{} did not end", host.name)));
        }
        self.remove_machines()?;

        for directory in ["nodes", "bin", "certs", "hosts", "hub", "files"] {
            ignore_not_found(fs::remove_dir_all(self.info.dir.join(directory)))?;
        }
        for file in netns::OPERATOR_FILES {
            ignore_not_found(fs::remove_file(self.info.dir.join(file)))?;
        }
        for file in [CONFIG, "twin.addr", "twin.log", STATE_FILE] {
            ignore_not_found(fs::remove_file(self.info.dir.join(file)))?;
        }
        // This fails, as it should, if the directory holds files that are not the lab's.
        let _ = fs::remove_dir(&self.info.dir);
        Ok(())
    }

    fn stop_processes(&self) {
        self.stop_simulator();
        self.stop_nodes();
    }

    /// Asks the lab's process to exit, and kills it if it does not. Simulated nodes exit when they lose their
    /// connection to it.
    fn stop_simulator(&self) {
        let Ok(address) = LabAddress::read(&self.info.dir) else { return };
        let process = Process::find(address.pid, &lab_marker(&self.info.dir));
        let was_asked = address.control(&Control::Down).is_ok();

        let Some(process) = process else { return };
        if was_asked && process.ends_within(Duration::from_secs(2)) {
            return;
        }
        process.signal(Signal::KILL);
        process.ends_within(Duration::from_secs(2));
    }

    fn stop_nodes(&self) {
        let processes: Vec<Process> =
            self.info.hosts.iter().filter_map(|host| self.node_process(host)).collect();

        // Once the quorum is lost, the last real nodes cannot finish draining. A lab's data is disposable, so
        // kill them after a short grace period.
        let grace = Duration::from_secs(if self.info.real { 5 } else { 1 });
        let kill_at = Instant::now() + grace;
        for process in &processes {
            process.signal(Signal::TERM);
        }
        for process in &processes {
            if !process.ends_within(kill_at.saturating_duration_since(Instant::now())) {
                process.signal(Signal::KILL);
            }
        }
        for process in &processes {
            process.ends_within(Duration::from_secs(10));
        }
    }

    fn check_cancelled(&self) -> Result<(), LabError> {
        if self.cancel.load(Ordering::Relaxed) { Err(LabError::Cancelled) } else { Ok(()) }
    }

    fn host(&self, name: &str) -> Result<&LabHost, LabError> {
        let host = self.info.hosts.iter().find(|host| host.name.as_str() == name);
        host.ok_or_else(|| LabError::NoHost(name.to_owned()))
    }

    fn require_running(&self, name: &str) -> Result<Process, LabError> {
        self.node_process(self.host(name)?).ok_or_else(|| LabError::NotRunning(name.to_owned()))
    }

    /// Finds a host's running node: in its namespace if it has one, or else by its pid file.
    fn node_process(&self, host: &LabHost) -> Option<Process> {
        if let Some(net) = &self.info.net {
            return Machine::new(&self.info.dir, net, host.name.as_str()).node();
        }
        Process::of_pid_file(&host.pid_file, &listen_flag(host))
    }

    fn save(&self) -> Result<(), LabError> {
        let text =
            serde_json::to_vec_pretty(&self.info).map_err(|error| io_error(STATE_FILE)(error.into()))?;
        write_private(&self.info.dir.join(STATE_FILE), &text).map_err(io_error(STATE_FILE))
    }
}

/// A lab that is shut down and deleted when dropped, for tests and examples.
#[derive(Debug)]
pub struct ScopedLab(Lab);

impl ScopedLab {
    /// Prepares another host. See [`Lab::add`].
    ///
    /// # Errors
    /// Returns the errors of [`Lab::add`].
    pub fn add(&mut self) -> Result<LabHost, LabError> {
        self.0.add()
    }
}

impl Deref for ScopedLab {
    type Target = Lab;

    fn deref(&self) -> &Lab {
        &self.0
    }
}

impl Drop for ScopedLab {
    fn drop(&mut self) {
        if let Err(error) = self.0.stop_and_delete() {
            tracing::warn!(%error, "the lab was not ended");
        }
    }
}

fn loopback_address(port: u16) -> Address {
    Address::new(format!("127.0.0.1:{port}"))
}

fn io_error(what: impl Into<String>) -> impl FnOnce(io::Error) -> LabError {
    let what = what.into();
    move |source| LabError::Io { what, source }
}

fn security_flags(certs_dir: Option<&Path>) -> Vec<String> {
    match certs_dir {
        Some(dir) => vec![format!("--certs-dir={}", dir.display())],
        None => vec!["--insecure".to_owned()],
    }
}

fn open_for_append(path: &Path) -> io::Result<fs::File> {
    fs::OpenOptions::new().create(true).append(true).mode(0o600).open(path)
}

/// Returns the command-line argument that identifies the lab's process.
fn lab_marker(dir: &Path) -> String {
    format!("lab-in={}", dir.display())
}

fn listen_flag(host: &LabHost) -> String {
    format!("--listen-addr={}", host.address)
}

fn host_flag(host: &LabHost) -> String {
    format!("--host={}", host.sql_address)
}

fn ignore_not_found(removed: io::Result<()>) -> Result<(), LabError> {
    match removed {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(io_error("what the lab made")(error)),
        _ => Ok(()),
    }
}

fn kwbase_error(args: &[&str], output: &Output) -> LabError {
    LabError::Command {
        command: format!("kwbase {}", args.join(" ")),
        end: output.code.map_or("was killed".to_owned(), |code| format!("ended with exit code {code}")),
        words: last_lines(&output.stderr),
    }
}

/// Returns the last lines of a command's output. The error is there, possibly after a page of usage text.
fn last_lines(text: &str) -> String {
    let lines: Vec<&str> = text.trim().lines().collect();
    lines.get(lines.len().saturating_sub(12)..).unwrap_or_default().join("\n")
}

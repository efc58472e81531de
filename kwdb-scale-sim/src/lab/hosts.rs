//! Labs whose hosts have their own namespaces: creating and removing the hosts, and injecting faults into
//! them.

use std::fs;
use std::io::{self, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use kwdb_scale_core::deploy::UNIT;
use kwdb_scale_core::topology::{Address, HostName};

use super::netns::{
    CERTS, HUB, HostFile, LabNet, Machine, NetnsOptions, STORE, Tools, prepare_operator, write_into,
};
use super::{Hosts, Lab, LabError, LabHost, LabOptions, io_error, last_lines, netns, open_for_append, proc};
use crate::certs;
use crate::process::lab::{Hub, SOCKET};
use crate::process::wire::{Control, ControlReply};
use crate::standin::Standin;

/// Root's client certificate and key, and the CA's certificate, with their modes.
const CLIENT_FILES: [(&str, u32); 3] =
    [("ca.crt", 0o644), ("client.root.crt", 0o644), ("client.root.key", 0o600)];
/// Maximum length of a Unix socket's path on Linux.
const LONGEST_SOCKET: usize = 107;

/// Timeout of a start command. On an idle machine it returns within two seconds.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Role {
    /// Runs a node from the beginning.
    Member,
    /// Joins later.
    Spare,
    /// Joins later, and has no certificates yet.
    WithoutCertificates,
}

/// Checks that this machine has what [`Hosts::Netns`](super::Hosts::Netns) needs, as far as that can be known
/// in advance.
///
/// # Errors
/// Returns [`LabError::Unfit`] with what is missing and how to fix it.
pub fn machines_can_be_made() -> Result<(), LabError> {
    Tools::find().map(drop)
}

pub(super) fn check_requirements(options: &LabOptions, dir: &Path) -> Result<(), LabError> {
    if matches!(options.hosts, Hosts::Processes) {
        return Ok(());
    }
    Tools::find()?;
    if options.ends_with_caller {
        return Err(LabError::Unfit {
            what: "hosts with namespaces of their own do not end with the process that made them".to_owned(),
            cure: "leave ends_with_caller out, and end the lab with down",
        });
    }

    let socket = dir.join("hub").join(SOCKET);
    let is_too_long = socket.as_os_str().len() > LONGEST_SOCKET;
    let is_unquotable = dir.to_str().is_none_or(|text| text.contains(['"', '\n']));
    if is_too_long || is_unquotable {
        return Err(LabError::Unfit {
            what: format!(
                "the path {} is too long or too strange for sockets and an ssh_config",
                dir.display()
            ),
            cure: "choose a shorter and plainer one",
        });
    }
    Ok(())
}

impl Lab {
    /// Creates the files that all hosts share, the network, and the first `nodes` hosts.
    pub(super) fn prepare_machines(&mut self, options: &NetnsOptions, nodes: usize) -> Result<(), LabError> {
        let tools = Tools::find()?;
        let dir = self.info.dir.clone();
        for name in ["hub", "files", "hosts"] {
            fs::create_dir_all(dir.join(name)).map_err(io_error(name))?;
        }
        for file in &options.files {
            write_into(&dir.join("files"), file)
                .map_err(io_error(format!("the hosts' {}", file.path().display())))?;
        }
        fs::write(dir.join("hub/hosts"), "127.0.0.1 localhost\n").map_err(io_error("hub/hosts"))?;

        prepare_operator(&tools, &dir, options.login.user())?;
        let net = LabNet::choose(&tools, options)?;
        if options.deploy {
            self.prepare_programs().map_err(io_error("the hosts' programs"))?;
        }

        // Record the network before creating it, so that `down` removes it even if a later step fails.
        self.info.net = Some(net.clone());
        self.save()?;
        net.create(&tools)?;

        for _ in 0..nodes {
            self.check_cancelled()?;
            self.add_machine(&net, Role::Member)?;
        }
        Ok(())
    }

    /// Prepares another host without certificates, like a machine on which KWDB has only been installed.
    ///
    /// # Errors
    /// Fails like [`add`](Self::add). Also fails if the lab's hosts are plain directories, which share their
    /// certificates.
    pub fn add_without_certs(&mut self) -> Result<LabHost, LabError> {
        let net = self.info.net.clone().ok_or(LabError::NoMachines)?;
        self.add_machine(&net, Role::WithoutCertificates)
    }

    /// Records another namespaced host and creates it.
    pub(super) fn add_machine(&mut self, net: &LabNet, role: Role) -> Result<LabHost, LabError> {
        let tools = Tools::find()?;
        let index = self.info.hosts.len();
        let address = net.host_address(index).ok_or_else(|| LabError::Unfit {
            what: format!("a lab has at most {} hosts", netns::MAX_HOSTS),
            cure: "make another lab",
        })?;

        let name = format!("n{}", index + 1);
        let host = self.describe_machine(&name, address)?;
        self.info.hosts.push(host.clone());
        self.save()?;

        let dir = self.info.dir.clone();
        let machine = Machine::new(&dir, net, &name);
        if let Err(error) = self.set_up_machine(&machine, &tools, index, address, role) {
            // Clean up, so that a retry starts afresh. Whatever cannot be removed now is removed with the
            // lab.
            let is_cleaned_up = machine.remove(&tools).is_ok() && fs::remove_dir_all(machine.home()).is_ok();
            if is_cleaned_up {
                self.info.hosts.pop();
                self.save()?;
            }
            return Err(error);
        }
        Ok(host)
    }

    /// Returns the addresses, paths and flags of a new namespaced host, which uses KWDB's default ports.
    fn describe_machine(&self, name: &str, address: Ipv4Addr) -> Result<LabHost, LabError> {
        let with_port = |port: u16| Address::new(format!("{address}:{port}"));
        let mut host = LabHost {
            name: HostName::new(name),
            address: with_port(26257),
            sql_address: with_port(26257),
            http_address: with_port(8080),
            brpc_address: with_port(27257),
            stores: match self.info.stores_per_node {
                0 | 1 => vec![STORE.into()],
                count => (1..=count).map(|number| Path::new(STORE).join(format!("store{number}"))).collect(),
            },
            pid_file: "/run/kwbase.pid".into(),
            output_file: self.info.dir.join("hosts").join(name).join("output"),
            extra_flags: ["--cache=1GiB", "--max-sql-memory=256MiB", "--pid-file=/run/kwbase.pid"]
                .map(str::to_owned)
                .to_vec(),
        };
        let spare_sql_port = 26258;
        super::flags::apply(&self.info.flags, &mut host, Path::new(STORE), Some(with_port(spare_sql_port)))?;
        Ok(host)
    }

    /// Writes a new host's files, boots it and starts its sshd.
    fn set_up_machine(
        &self,
        machine: &Machine<'_>,
        tools: &Tools,
        index: usize,
        address: Ipv4Addr,
        role: Role,
    ) -> Result<(), LabError> {
        let name = machine.name();
        machine.prepare()?;
        if !self.info.real {
            machine.install_simulated_kwbase()?;
        }
        machine.prepare_sshd(tools, address)?;

        if role != Role::WithoutCertificates && self.info.certs_dir.is_some() {
            self.prepare_certs(machine, index, &[&address.to_string(), name])
                .map_err(io_error(format!("certificates of {name}")))?;
        }
        if self.info.net.as_ref().is_some_and(|net| net.deploy) {
            self.prepare_installation(machine, address, role)
                .map_err(io_error(format!("installation of {name}")))?;
        }
        // All hosts resolve each other's names through this file.
        open_for_append(&self.info.dir.join("hub/hosts"))
            .and_then(|mut file| writeln!(file, "{address} {name}"))
            .map_err(io_error("hub/hosts"))?;

        let kwbase = self.info.real.then_some(self.info.kwbase.as_path());
        machine.boot(tools, address, &self.info.executable, kwbase)?;
        machine.start_sshd(tools, address)
    }

    fn prepare_programs(&self) -> io::Result<()> {
        let root = self.info.dir.join("files");
        // These programs contain neither a host's address nor its role, so any will do.
        let standin = self.standin(Ipv4Addr::UNSPECIFIED, Role::Spare);
        for (path, text, mode) in standin.files() {
            if path.starts_with("/usr/bin") {
                write_into(&root, &HostFile::new(path, text, mode)?)?;
            }
        }

        let Some((target, link)) = standin.kw_status_link() else { return Ok(()) };
        let link = root.join(link.strip_prefix("/").map_err(io::Error::other)?);
        // A file that the caller supplied takes precedence.
        if link.symlink_metadata().is_ok() {
            return Ok(());
        }
        std::os::unix::fs::symlink(target, link)
    }

    /// Writes the files that the installer leaves on a host.
    fn prepare_installation(&self, machine: &Machine<'_>, address: Ipv4Addr, role: Role) -> io::Result<()> {
        for (path, text, mode) in self.standin(address, role).files() {
            // All hosts share the programs that `prepare_programs` has written.
            if !path.starts_with("/usr/bin") {
                write_into(&machine.local_path("/"), &HostFile::new(path, text, mode)?)?;
            }
        }

        // Create the directory as the installer does, so that the unit's user can enter it.
        fs::create_dir_all(machine.local_path(CERTS))
    }

    /// Describes the installation on a host. The unit of a member joins the first host.
    fn standin(&self, address: Ipv4Addr, role: Role) -> Standin {
        let first_address = self.info.hosts.first().map(|host| host.address.to_string());
        Standin {
            mode: self.info.start_mode.clone(),
            secure: self.info.certs_dir.is_some(),
            user: netns::ORDINARY_USER.to_owned(),
            start_arg: "--cache=1GiB --max-sql-memory=256MiB".to_owned(),
            join: if role == Role::Member { first_address } else { None },
            // The root is empty, because the host has a file system of its own.
            ..Standin::new("", netns::INSTALL_DIR, netns::PROGRAM, address.to_string())
        }
    }

    /// Starts a host's node from its unit, and waits until its port accepts connections.
    pub(super) fn start_unit(&self, host: &LabHost) -> Result<(), LabError> {
        let what = format!("systemctl start {UNIT} on {}", host.name);
        let output = proc::run(self.enter(host)?.args(["systemctl", "start", UNIT]), START_TIMEOUT)
            .map_err(io_error(&what))?;

        let deadline = Instant::now() + START_TIMEOUT;
        let has_started = output.code == Some(0);
        while has_started && Instant::now() < deadline && self.unit_is_alive(host, &what)? {
            let socket = host.address.as_str().parse().map_err(io::Error::other);
            let socket = socket.map_err(io_error(&what))?;
            if TcpStream::connect_timeout(&socket, Duration::from_secs(1)).is_ok() {
                return Ok(());
            }
            thread::sleep(Duration::from_millis(20));
        }

        let log = self.info.seen_here(host.name.as_str(), "/run/kwdb-scale-standin/kaiwudb.log");
        let log = fs::read_to_string(log).unwrap_or_default();
        Err(LabError::Command {
            command: what,
            end: format!("ended with {:?}, and its node does not answer", output.code),
            words: format!("{} {}", output.stderr.trim(), last_lines(&log)),
        })
    }

    /// Returns `true` if the host's node runs or is about to. `what` names the operation in an error.
    fn unit_is_alive(&self, host: &LabHost, what: &str) -> Result<bool, LabError> {
        if self.runs(host.name.as_str())? {
            return Ok(true);
        }

        // The unit is active before a node process exists, because `setpriv` runs first.
        let mut command = self.enter(host)?;
        command.args(["systemctl", "is-active", UNIT]);
        let output = proc::run(&mut command, START_TIMEOUT).map_err(io_error(what))?;
        Ok(matches!(output.stdout.trim(), "active" | "activating"))
    }

    /// Creates the certificates of the host at `index`, valid for `names`. The first host holds the CA's key,
    /// like the host from which a real cluster was installed, and gives the operator root's certificate.
    fn prepare_certs(&self, machine: &Machine<'_>, index: usize, names: &[&str]) -> io::Result<()> {
        let Some(operator_dir) = &self.info.certs_dir else { return Ok(()) };
        let Some(net) = &self.info.net else { return Ok(()) };
        let ca_dir = Machine::new(&self.info.dir, net, "n1").local_path(CERTS);
        let host_dir = machine.local_path(CERTS);
        let is_first_host = index == 0;

        fs::create_dir_all(&host_dir)?;
        if is_first_host {
            certs::create_ca(&host_dir)?;
            certs::create_client(&host_dir, "root")?;
            fs::create_dir_all(operator_dir)?;
            for (file, _) in CLIENT_FILES {
                fs::copy(host_dir.join(file), operator_dir.join(file))?;
            }
        }

        fs::set_permissions(&host_dir, fs::Permissions::from_mode(0o700))?;
        certs::create_node(&ca_dir, &host_dir, &[names, &["127.0.0.1", "localhost"]].concat())?;

        if !is_first_host {
            for (file, mode) in CLIENT_FILES {
                let text = fs::read(operator_dir.join(file))?;
                let file = HostFile::new(Path::new(CERTS).join(file), text, mode)?;
                write_into(&machine.local_path("/"), &file)?;
            }
        }
        Ok(())
    }

    pub(super) fn hub(&self) -> Option<Hub> {
        self.info.net.as_ref().map(|_| Hub { dir: self.info.dir.join("hub"), seen_as: HUB.into() })
    }

    /// Kills every process on every host, and removes the hosts and their network.
    pub(super) fn remove_machines(&self) -> Result<(), LabError> {
        let Some(net) = &self.info.net else { return Ok(()) };
        let tools = Tools::find()?;
        for host in &self.info.hosts {
            Machine::new(&self.info.dir, net, host.name.as_str()).remove(&tools)?;
        }
        net.remove(&tools)
    }

    /// Returns a namespaced host, its network, and the programs that manage both.
    fn machine(&self, name: &str) -> Result<(Machine<'_>, &LabNet, Tools), LabError> {
        let host = self.host(name)?;
        let net = self.info.net.as_ref().ok_or(LabError::NoMachines)?;
        Ok((Machine::new(&self.info.dir, net, host.name.as_str()), net, Tools::find()?))
    }

    /// Returns a command that runs a program in the host's namespaces.
    pub(super) fn enter(&self, host: &LabHost) -> Result<Command, LabError> {
        let (machine, _, tools) = self.machine(host.name.as_str())?;
        machine.enter(&tools)
    }

    /// Returns a command that runs a program on a host as root, in all of its namespaces, without SSH. Append
    /// the program and its arguments.
    ///
    /// # Errors
    /// Fails if the host is unknown, or if the lab's hosts are plain directories.
    pub fn command_on(&self, name: &str) -> Result<Command, LabError> {
        let host = self.host(name)?;
        self.enter(host)
    }

    /// Writes a file on a host, replacing any file of that name.
    ///
    /// # Errors
    /// Fails if the host is unknown, the lab's hosts are plain directories, or the file cannot be written.
    pub fn put(&self, name: &str, file: &HostFile) -> Result<(), LabError> {
        let (machine, _, tools) = self.machine(name)?;
        machine.put(&tools, file)
    }

    /// Disconnects a host from the network while its processes keep running. [`heal`](Self::heal) reconnects
    /// it.
    ///
    /// # Errors
    /// Fails if the host is unknown, or if the lab's hosts are plain directories.
    pub fn cut(&self, name: &str) -> Result<(), LabError> {
        let (_, net, tools) = self.machine(name)?;
        net.disconnect(&tools, name)?;
        // Simulated nodes talk inside the model, so only a freeze isolates one. It does not affect a real
        // node.
        self.freeze(name, true)
    }

    /// Reconnects a host that was disconnected.
    ///
    /// # Errors
    /// Fails if the host is unknown, or if the lab's hosts are plain directories.
    pub fn heal(&self, name: &str) -> Result<(), LabError> {
        let (_, net, tools) = self.machine(name)?;
        net.connect(&tools, name)?;
        self.freeze(name, false)
    }

    /// Freezes or thaws a simulated node. Simulated nodes communicate inside the model, so cutting the
    /// network alone would not isolate one.
    pub fn freeze(&self, name: &str, frozen: bool) -> Result<(), LabError> {
        if self.info.real || !self.runs(name)? {
            return Ok(());
        }

        let control = Control::Freeze { address: self.host(name)?.address.to_string(), frozen };
        match self.control(&control)? {
            ControlReply::Failed(words) => {
                Err(LabError::Command { command: format!("cutting {name}"), end: "failed".to_owned(), words })
            }
            _ => Ok(()),
        }
    }

    /// Kills a host's sshd and all its sessions. Processes that the sessions started may keep running.
    ///
    /// # Errors
    /// Fails if the host is unknown, the lab's hosts are plain directories, or sshd is not running.
    pub fn stop_sshd(&self, name: &str) -> Result<(), LabError> {
        let (machine, ..) = self.machine(name)?;
        machine.stop_sshd()
    }

    /// Starts a host's sshd.
    ///
    /// # Errors
    /// Fails if the host is unknown, the lab's hosts are plain directories, or sshd is already running or
    /// does not start.
    pub fn start_sshd(&self, name: &str) -> Result<(), LabError> {
        let (machine, net, tools) = self.machine(name)?;
        machine.start_sshd(&tools, self.ip_address(net, name)?)
    }

    /// Gives a host a new SSH host key and restarts its sshd. The operator's `known_hosts` is not updated.
    ///
    /// # Errors
    /// Fails if the host is unknown, the lab's hosts are plain directories, or sshd does not start.
    pub fn rekey(&self, name: &str) -> Result<(), LabError> {
        let (machine, net, tools) = self.machine(name)?;
        machine.rekey(&tools, self.ip_address(net, name)?)
    }

    fn ip_address(&self, net: &LabNet, name: &str) -> Result<Ipv4Addr, LabError> {
        let index = self.info.hosts.iter().position(|host| host.name.as_str() == name);
        index.and_then(|index| net.host_address(index)).ok_or_else(|| LabError::NoHost(name.to_owned()))
    }
}

//! The facts about a machine: its system, limits, disks, and the nodes that run there.

use std::fmt;
use std::net::IpAddr;

use jiff::SignedDuration;
use serde::{Deserialize, Serialize};

use super::{AuthorityKey, CertificateDirectory, Described, LocalNetwork, Owner, StartLine, not_looked_at};
use crate::fact::Fact;
use crate::start_command::compose;
use crate::topology::{Address, StartMode};

pub(crate) const SUDO_NOT_ASKED: &str = "it was not tried, because no fact needs root";

/// The path at which KWDB's installer puts the program.
pub const PROGRAM: &str = "/usr/local/kaiwudb/bin/kwbase";
/// The file in which KWDB's installer records the installation.
pub const MODE_FILE: &str = "/etc/kaiwudb/info/MODE";
/// The file in which KWDB's installer lists the other nodes.
pub const NODE_FILE: &str = "/etc/kaiwudb/info/NODE";
/// The service of KWDB's installer.
pub const UNIT: &str = "kaiwudb.service";
/// The container of KWDB's installer.
pub const CONTAINER: &str = compose::CONTAINER;

/// The result of inspecting a machine.
///
/// If commands go through a prefix such as `docker exec`, then `ports`, `file_systems`, `writable`, `limits`
/// (except `max_map_count`), `certificates` and `processes` describe the container. All other fields describe
/// the machine.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Machine {
    /// Path of the program as configured.
    pub program: String,
    /// `true` if commands go through a prefix that enters a container.
    pub inside: bool,
    /// Operating system.
    pub system: Fact<System>,
    /// The user who runs commands there.
    pub user: Fact<String>,
    /// `true` if that user may become root without a password (`sudo -n true`). `false` if sudo is not
    /// installed. A host may count a refusal as a failed login, so this is known only if the configuration
    /// enables sudo, if a fact has needed root, or with `trying_sudo(TrySudo::Always)` of a builder.
    pub sudo: Fact<bool>,
    /// The installer's [`MODE_FILE`]; `None` when there is none.
    pub installed: Fact<Option<Installed>>,
    /// The installer's [`NODE_FILE`]; `None` when there is none.
    pub peers: Fact<Option<Peers>>,
    /// The paths at which KWDB's `deploy.sh` was found. Only the usual places are searched.
    pub deploy_scripts: Fact<Vec<String>>,
    /// The configured owner of the node's process.
    #[serde(default, skip_serializing_if = "Owner::is_quit")]
    pub owner: Owner,
    /// The configured values that the owner's start command must have, if the owner is a unit or container.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub described: Option<Described>,
    /// The unit that owns the node, or else the installer's [`UNIT`]. `None` if that unit or systemd is
    /// absent.
    pub unit: Fact<Option<Unit>>,
    /// The container that owns the node, or else the installer's [`CONTAINER`]. `None` if that container or
    /// its engine is absent.
    pub container: Fact<Option<Container>>,
    /// The listening TCP sockets.
    pub ports: Fact<Vec<Listener>>,
    /// The machine's own addresses, on which a node can listen.
    #[serde(default = "not_looked_at")]
    pub addresses: Fact<Vec<LocalNetwork>>,
    /// The IP addresses on which the node is configured to listen. Host names and wildcard addresses are left
    /// out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub binds: Vec<Address>,
    /// One line for each pair of configured listeners that need the same port.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub clashes: Vec<String>,
    /// The reason why the configured file for the start command's output cannot be written. `None` if no
    /// reason is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output_fault: Option<String>,
    /// The file systems of the directories that a node of this host uses.
    pub file_systems: Vec<FileSystem>,
    /// Write access to each directory that an installation or a node uses, or to its nearest existing parent.
    pub writable: Vec<Writable>,
    /// The resource limits of the user who runs commands there.
    pub limits: Limits,
    /// The offset of the machine's clock from the operator's.
    pub clock: Fact<ClockOffset>,
    /// The certificate directory; `None` on an insecure host, and when it does not exist.
    pub certificates: Fact<Option<CertificateDirectory>>,
    /// The CA's private key. Set only for the host that is configured to have it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority_key: Option<AuthorityKey>,
    /// Stray files that may contain private keys: a CA's key, and the certificate files of running or
    /// interrupted operations. For a readable directory, the keys and archives in it are listed too.
    pub leftovers: Fact<Vec<Leftover>>,
    /// All KWDB nodes that run there, however they were started.
    pub processes: Fact<Vec<NodeProcess>>,
}

impl Machine {
    /// Returns the user as whom the unit runs the node. `None` for a numeric id, because the owners of files
    /// are reported by name.
    pub(crate) fn service_user(&self) -> Option<&str> {
        // The unit's user does not apply to a node in a container. `inside` means that commands enter one.
        if self.inside || matches!(self.owner, Owner::Container { .. }) {
            return None;
        }

        let unit = self.unit.known()?.as_ref()?;
        unit.user.as_deref().filter(|user| !user.bytes().all(|b| b.is_ascii_digit()))
    }

    /// Returns the name of the unit that [`unit`](Self::unit) describes.
    pub fn unit_name(&self) -> &str {
        match &self.owner {
            Owner::Systemd { unit } => unit,
            Owner::Quit | Owner::Pid | Owner::Container { .. } => UNIT,
        }
    }

    /// Returns the name of the container that [`container`](Self::container) describes.
    pub fn container_name(&self) -> &str {
        match &self.owner {
            Owner::Container { name, .. } => name,
            Owner::Quit | Owner::Pid | Owner::Systemd { .. } => CONTAINER,
        }
    }

    /// Returns the configured listen addresses that the machine is known not to have.
    pub fn cannot_bind(&self) -> Vec<&Address> {
        self.binds.iter().filter(|address| self.is_known_to_lack(address)).collect()
    }

    pub(crate) fn has_address(&self, ip: IpAddr) -> bool {
        self.addresses.known().is_some_and(|own| own.iter().any(|network| network.ip == ip))
    }

    pub(crate) fn is_known_to_lack(&self, address: &Address) -> bool {
        let Fact::Known(own) = &self.addresses else { return false };
        address.ip().is_some_and(|ip| !own.iter().any(|network| network.holds(ip)))
    }

    /// Returns one line for each unknown fact, with the reason.
    pub fn unknowns(&self) -> Vec<String> {
        fn push_if_unknown<T>(lines: &mut Vec<String>, what: &str, fact: &Fact<T>) {
            lines.extend(fact.why_unknown().map(|why| format!("{what}: {why}")));
        }

        let mut lines = Vec::new();
        push_if_unknown(&mut lines, "operating system", &self.system);
        push_if_unknown(&mut lines, "user", &self.user);
        if self.sudo.why_unknown() != Some(SUDO_NOT_ASKED) {
            push_if_unknown(&mut lines, "sudo", &self.sudo);
        }
        push_if_unknown(&mut lines, MODE_FILE, &self.installed);
        push_if_unknown(&mut lines, NODE_FILE, &self.peers);
        push_if_unknown(&mut lines, "deploy.sh", &self.deploy_scripts);
        push_if_unknown(&mut lines, self.unit_name(), &self.unit);
        push_if_unknown(&mut lines, self.container_name(), &self.container);

        push_if_unknown(&mut lines, "ports", &self.ports);
        if !self.binds.is_empty() {
            push_if_unknown(&mut lines, "addresses", &self.addresses);
        }

        for file_system in &self.file_systems {
            push_if_unknown(
                &mut lines,
                &format!("file system of {}", file_system.directory),
                &file_system.space,
            );
        }
        for directory in &self.writable {
            push_if_unknown(
                &mut lines,
                &format!("right to write in {}", directory.directory),
                &directory.writable,
            );
        }

        push_if_unknown(&mut lines, "limit of open files", &self.limits.open_files);
        push_if_unknown(&mut lines, "limit of locked memory", &self.limits.locked_memory);
        push_if_unknown(&mut lines, "vm.max_map_count", &self.limits.max_map_count);
        push_if_unknown(&mut lines, "clock", &self.clock);
        push_if_unknown(&mut lines, "certificate directory", &self.certificates);
        push_if_unknown(&mut lines, "leftovers", &self.leftovers);
        push_if_unknown(&mut lines, "processes", &self.processes);
        lines
    }
}

/// An operating system.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct System {
    /// `ID` of os-release, such as `ubuntu`; `None` where there is no os-release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// `VERSION_ID` of os-release, such as `22.04`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// Release of the kernel (`uname -r`).
    pub kernel: String,
    /// Architecture (`uname -m`).
    pub architecture: String,
}

impl fmt::Display for System {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for word in [&self.id, &self.version].into_iter().flatten() {
            write!(f, "{word} ")?;
        }
        write!(f, "{} kernel {}", self.architecture, self.kernel)
    }
}

/// The method with which KWDB's installer installed a node.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum InstallMethod {
    /// Packages on the machine.
    Bare,
    /// A container image.
    Container,
}

impl fmt::Display for InstallMethod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Bare => "bare",
            Self::Container => "container",
        })
    }
}

/// The contents of [`MODE_FILE`]. It does not record the brpc port.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Installed {
    /// Line 1.
    pub method: InstallMethod,
    /// Line 2 (`single`, `single-replication` or `multi-replication`), as the subcommand that it selects.
    pub start_mode: StartMode,
    /// Line 3: the installation directory, or the name of the image.
    pub place: String,
    /// Line 4: the data directory.
    pub data_root: String,
    /// Line 5: RPC and SQL port.
    pub port: u16,
    /// Line 6: HTTP port.
    pub http_port: u16,
    /// Line 7: the user who runs the node.
    pub user: String,
    /// Line 8: `tls`, `tlcp` or `insecure`.
    pub security: String,
    /// Last line: this node's address.
    pub address: String,
}

impl Installed {
    /// Returns `true` if it was installed for a secure cluster.
    pub fn secure(&self) -> bool {
        self.security != "insecure"
    }
}

/// The contents of [`NODE_FILE`].
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Peers {
    /// Line 1: addresses of the other nodes at the time of the installation.
    pub addresses: Vec<String>,
    /// Line 2.
    pub ssh_port: Option<u16>,
    /// Line 3.
    pub ssh_user: Option<String>,
}

/// State of a systemd unit.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Unit {
    /// `ActiveState`, such as `active`, `inactive`, `failed`.
    pub active: String,
    /// `UnitFileState`, such as `enabled`, `disabled`.
    pub enabled: String,
    /// `MainPID`; `None` when nothing runs.
    pub main_pid: Option<u32>,
    /// `User`: the account that runs it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The parsed `ExecStart`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub starts: Option<StartLine>,
}

impl Unit {
    /// Returns `true` if it is running, starting or stopping.
    pub fn is_up(&self) -> bool {
        self.main_pid.is_some()
            || matches!(self.active.as_str(), "active" | "activating" | "reloading" | "deactivating")
    }
}

/// State of a container.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Container {
    /// `docker` or `podman`.
    pub engine: String,
    /// The state as the engine reports it, such as `running`, `exited` or `created`.
    pub state: String,
    /// The image.
    pub image: String,
    /// For a container that owns a node: the mechanism that would restart it after a scale-in, and the cure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub returns: Option<String>,
    /// The parsed command of the container.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub starts: Option<StartLine>,
}

impl Container {
    /// Returns `true` if it is running, restarting or paused.
    pub fn is_up(&self) -> bool {
        matches!(self.state.as_str(), "running" | "restarting" | "paused")
    }
}

/// A listening TCP socket.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
pub struct Listener {
    /// The address to which it is bound. `0.0.0.0` and `::` mean all addresses.
    pub ip: IpAddr,
    /// The port.
    pub port: u16,
}

/// The purpose of a directory.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum DirectoryUse {
    /// A store.
    Store,
    /// Time-series data outside the first store.
    TimeSeries,
    /// Imports, exports and backups (`--external-io-dir`).
    External,
}

/// The file system of a directory, or of its nearest existing parent.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct FileSystem {
    /// The directory.
    pub directory: String,
    /// The purpose of the directory.
    pub purpose: DirectoryUse,
    /// The size and the free space.
    pub space: Fact<Space>,
}

/// The space on a file system, as `df` reports it.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Space {
    /// Device or other source.
    pub source: String,
    /// The mount point.
    pub mount: String,
    /// Total size in bytes.
    pub size: u64,
    /// Bytes available to users other than root.
    pub free: u64,
}

/// Write access to a directory.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Writable {
    /// The directory.
    pub directory: String,
    /// `true` if a file can be created in it, or in its nearest existing parent if it is absent.
    pub writable: Fact<bool>,
    /// The owner and mode of the directory that was tested, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rights: Option<Rights>,
}

/// The owner, group and mode of a directory.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Rights {
    /// Permission bits, such as `0o700`.
    pub mode: u32,
    /// Its owner, by name or number.
    pub owner: String,
    /// Its group, by name or number.
    pub group: String,
}

impl fmt::Display for Rights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:03o} {}:{}", self.mode, self.owner, self.group)
    }
}

impl Rights {
    /// Returns `true` if `user` certainly cannot create a file in the directory. The user's groups are
    /// unknown, except the one with the user's name.
    pub fn shut_out(&self, user: &str) -> bool {
        // Creating a file takes the rights to write and to search.
        let owner_may = self.mode & 0o300 == 0o300;
        let group_may = self.mode & 0o030 == 0o030;
        let others_may = self.mode & 0o003 == 0o003;

        match user {
            "root" | "0" => false,
            _ if user == self.owner => !owner_may,
            _ if user == self.group => !group_may,
            _ => !group_may && !others_may,
        }
    }
}

/// Limits of a machine and of a session there.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Limits {
    /// Open files (`RLIMIT_NOFILE`).
    pub open_files: Fact<Limit>,
    /// Bytes of memory that may be locked (`RLIMIT_MEMLOCK`).
    pub locked_memory: Fact<Limit>,
    /// `vm.max_map_count` of the kernel.
    pub max_map_count: Fact<u64>,
}

/// A resource limit. `None` is no limit.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Limit {
    /// The current limit.
    pub soft: Option<u64>,
    /// The ceiling to which a process may raise its soft limit.
    pub hard: Option<u64>,
}

/// The offset between two clocks.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ClockOffset {
    /// The time by which the machine's clock is ahead of the operator's; negative if it is behind. This is
    /// the middle of the possible range.
    pub offset: SignedDuration,
    /// The largest possible error in either direction: half of the round trip, not counting the time that the
    /// probe ran.
    pub uncertainty: SignedDuration,
}

impl ClockOffset {
    /// Returns the smallest possible difference between this clock and `other`. Zero if they may agree.
    pub fn surely_from(self, other: Self) -> SignedDuration {
        let distance = self.offset.saturating_sub(other.offset).abs();
        let doubt = self.uncertainty.saturating_add(other.uncertainty);
        distance.saturating_sub(doubt).max(SignedDuration::ZERO)
    }

    pub(crate) fn at_most_from(self, other: Self) -> SignedDuration {
        let distance = self.offset.saturating_sub(other.offset).abs();
        distance.saturating_add(self.uncertainty).saturating_add(other.uncertainty)
    }

    /// The operator's own clock.
    pub const OPERATOR: Self = Self { offset: SignedDuration::ZERO, uncertainty: SignedDuration::ZERO };
}

/// A stray file or directory that may contain a private key.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Leftover {
    /// Its path.
    pub path: String,
    /// Permission bits.
    pub mode: u32,
    /// Its owner.
    pub owner: String,
}

impl Leftover {
    /// Returns `true` if the name is one that an operation uses temporarily, while it issues and installs
    /// certificates.
    pub(crate) fn is_temporary(&self) -> bool {
        let ours =
            |part: &str| part.starts_with("kwdb-scale-") || part.contains(".new-") || part.contains(".gone-");
        self.path.split('/').any(ours)
    }
}

/// The process of a running node.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct NodeProcess {
    /// Process id.
    pub pid: u32,
    /// Its user, by name or number.
    pub user: String,
    /// The sub-command.
    pub start_mode: StartMode,
    /// The paths of its stores. They are absolute if its working directory could be read.
    pub stores: Vec<String>,
    /// `--listen-addr`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listen_addr: Option<Address>,
    /// The systemd unit that started it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unit: Option<String>,
    /// The id of its container, unless the probe ran in the same container.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container: Option<String>,
    /// Its own limit of open files.
    pub open_files: Fact<Limit>,
    /// Its own limit of locked memory.
    pub locked_memory: Fact<Limit>,
}

/// The state of a node's process.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ProcessState {
    /// The host reports that it runs, or its address accepts connections.
    Running,
    /// The host reports that it does not run. If the implementation cannot ask the host, nothing listens at
    /// its address.
    Stopped,
    /// The state could not be determined.
    Unknown,
}

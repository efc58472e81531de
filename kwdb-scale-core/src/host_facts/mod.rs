//! The facts about a host. Each is either known, or unknown with a reason.
//!
//! [`NodeLifecycle::inspect`](crate::ports::NodeLifecycle::inspect) returns [`HostFacts`]. Every
//! implementation can report its fields up to `secure`. Those with access to the machine also report a
//! [`Machine`]. [`Kwbase`](crate::kwbase::Kwbase) reads everything with one shell script in one round trip.
//!
//! No secret is read. For a key, only its name, mode, owner and size are reported, and whether it matches its
//! certificate. For a CA's key, its digest is too.

mod autostart;
mod certificates;
pub mod installation;
pub mod logout;
mod machine;
pub(crate) mod network;
mod process;
mod setup;
mod signs;
pub(crate) mod site;
mod start;
mod users;
mod words;
pub mod x509;

pub(crate) use certificates::key_damage;
pub use certificates::{
    AuthorityFacts, AuthorityKey, AuthorityKeyFile, CertificateDirectory, CertificateFile, KeyMatch,
};
pub(crate) use machine::SUDO_NOT_ASKED;
pub use machine::{
    CONTAINER, ClockOffset, Container, DirectoryUse, FileSystem, InstallMethod, Installed, Leftover, Limit,
    Limits, Listener, MODE_FILE, Machine, NODE_FILE, NodeProcess, PROGRAM, Peers, ProcessState, Rights,
    Space, System, UNIT, Unit, Writable,
};
pub use network::{LocalNetwork, PortState};
pub use process::{DEFAULT_STORE, OtherService, Surroundings};
pub(crate) use process::{RC_LOCAL_CURE, is_rc_local};
pub(crate) use setup::Setup;
pub(crate) use signs::Signs;
pub use start::{Described, Owner, Placement, StartLine};
pub use users::{DirectoryHold, DirectoryUser};
pub(crate) use words::{TEXT, same_path, text};

use serde::{Deserialize, Serialize};

/// The file of a node's first store that holds its start mode.
pub(crate) const START_MODE: &str = "kwbase.start_mode";

use crate::fact::Fact;
use crate::start_command::{SharedFlags, StartCommand, compose};
use crate::topology::{Address, HostName};

/// The contents of a store directory.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum StoreContent {
    /// The directory does not exist.
    Absent,
    /// It exists and has no files of a node.
    Empty,
    /// It has files of a node, such as `kwbase.start_mode`, `CURRENT` and `STORAGE_VERSION`. The list is
    /// complete for a joining host, and truncated for others. Unprintable characters are escaped with a
    /// backslash.
    InUse(Vec<String>),
}

impl StoreContent {
    fn has_exports_directory(&self) -> bool {
        matches!(self, Self::InUse(names) if names.iter().any(|name| name == EXPORTS))
    }

    /// Returns `true` if a node's files are there without its start mode: KWDB does not start that node
    /// again.
    pub(crate) fn lacks_start_mode(&self) -> bool {
        matches!(self, Self::InUse(names) if !names.iter().any(|name| name == START_MODE))
    }
}

/// The reason for a fact that was not requested, or that an older version did not record.
const NOT_LOOKED_AT: &str = "it was not inspected";

/// Number of names in a truncated listing.
const MAX_NAMES_SHOWN: usize = 10;

/// Formats the first names of a directory listing, and counts the rest.
pub fn first_names(names: &[String]) -> String {
    let shown: Vec<&str> = names.iter().take(MAX_NAMES_SHOWN).map(String::as_str).collect();
    match names.len().saturating_sub(MAX_NAMES_SHOWN) {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

/// Returns `true` if KWDB or its storage engine creates an entry with this name at the top of a store.
pub fn is_of_a_store(name: &str) -> bool {
    // Not `extern`: that is the default of `--external-io-dir`, with backups and exports in it.
    const NAMES: [&str; 13] = [
        "CURRENT",
        "IDENTITY",
        "LOCK",
        "STORAGE_VERSION",
        "COCKROACHDB_VERSION",
        "KWBASEDB_VERSION",
        "EMERGENCY_BALLAST",
        "temp-dirs-record.txt",
        "auxiliary",
        "logs",
        "tsdb",
        "raft",
        "lost+found",
    ];
    const PREFIXES: [&str; 5] = ["MANIFEST-", "OPTIONS-", "kwbase.", "kwbase-temp", "cockroach-temp"];

    let numbered = name.rsplit_once('.').is_some_and(|(number, kind)| {
        matches!(kind, "sst" | "log" | "dbtmp" | "blob")
            && !number.is_empty()
            && number.bytes().all(|b| b.is_ascii_digit())
    });
    numbered || NAMES.contains(&name) || PREFIXES.iter().any(|b| name.starts_with(b))
}

/// One store directory of a host.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct StoreFacts {
    /// Absolute path on the host.
    pub path: String,
    /// Its contents.
    pub content: Fact<StoreContent>,
    /// The mount points at or below the directory.
    #[serde(default = "nothing_mounted", skip_serializing_if = "is_nothing_mounted")]
    pub mounts: Fact<Vec<String>>,
    /// The resolved path, if the path is a link or goes through one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leads_to: Option<String>,
    /// `true` if the directory cannot be renamed, because the user who runs commands cannot write in its
    /// parent. `false` if that is unknown.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unmovable: bool,
    /// The paths beside it whose names are those to which old data is moved.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub asides: Vec<String>,
    /// The address that the last node here advertised, from the file `kwbase.advertise-addr`. `None` if there
    /// is no such file.
    #[serde(default = "nothing_advertised", skip_serializing_if = "is_nothing_advertised")]
    pub advertised: Fact<Option<Address>>,
}

fn nothing_mounted() -> Fact<Vec<String>> {
    Fact::Known(Vec::new())
}

fn not_looked_at<T>() -> Fact<T> {
    Fact::unknown(NOT_LOOKED_AT)
}

fn is_not_looked_at<T>(fact: &Fact<T>) -> bool {
    fact.why_unknown() == Some(NOT_LOOKED_AT)
}

fn nothing_advertised() -> Fact<Option<Address>> {
    Fact::Known(None)
}

fn is_nothing_advertised(advertised: &Fact<Option<Address>>) -> bool {
    *advertised == nothing_advertised()
}

fn is_nothing_mounted(mounts: &Fact<Vec<String>>) -> bool {
    mounts.known().is_some_and(Vec::is_empty)
}

/// Returns the time-series directory in the first store of a node that has no `--ts-store`.
pub(crate) fn series_in(store: &str) -> String {
    format!("{}/tsdb", store.trim_end_matches('/'))
}

/// The name of the default `--external-io-dir` in a store (cli/start.go).
const EXPORTS: &str = "extern";

/// Returns the directory for exports of a node that has no `--external-io-dir`.
pub(crate) fn exports_in(store: &str) -> String {
    format!("{}/{EXPORTS}", store.trim_end_matches('/'))
}

impl StoreFacts {
    /// Creates the facts of a directory without mount points.
    pub fn new(path: impl Into<String>, content: Fact<StoreContent>) -> Self {
        Self {
            path: path.into(),
            content,
            mounts: nothing_mounted(),
            leads_to: None,
            unmovable: false,
            asides: Vec::new(),
            advertised: nothing_advertised(),
        }
    }

    pub(crate) fn is_mounted(&self) -> bool {
        self.mounts.known().is_some_and(|all| all.iter().any(|at| same_path(at, &self.path)))
    }

    /// Returns the mount point of a separate disk for its time-series data. Mounts further down are no disks:
    /// V2.2 mounts its compressed segments there.
    pub(crate) fn series_mount(&self) -> Option<&str> {
        let directory = series_in(&self.path);
        self.mounted_below().find(|at| same_path(at, &directory))
    }

    pub(crate) fn mounted_below(&self) -> impl Iterator<Item = &str> {
        let all = self.mounts.known().into_iter().flatten();
        all.map(String::as_str).filter(|at| !same_path(at, &self.path))
    }
}

/// The facts about a host whose node is added and decommissioned by KWDB's `deploy.sh`.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ScriptFacts {
    /// The reasons why the script cannot run at all, one per line. Empty if it can.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unusable: Vec<String>,
    /// Other reasons why `join` cannot add the node as configured, one per line. A running node and a wrong
    /// start mode are reported by other facts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unfit: Vec<String>,
    /// `true` if the certificate archive is where `join` expects it. `None` on an insecure cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<bool>,
    /// The reason why `join` cannot issue certificates from that archive. `None` if no reason is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive_fault: Option<String>,
    /// SHA-256 of the CA's certificate in that archive, as 64 lower-case hex digits. `None` if the archive is
    /// absent or faulty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive_authority: Option<Fact<String>>,
    /// `decommission` marks every node at this address, whatever its port; `None` when it is not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
}

/// The facts that can be read from a host without changing it.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct HostFacts {
    /// The host.
    pub host: HostName,
    /// The build tag from `kwbase version`, such as `V3.2.1`.
    pub build: Fact<String>,
    /// The configured store directories.
    pub stores: Vec<StoreFacts>,
    /// The configured addresses that are already in use. A fresh host has none.
    pub listening: Fact<Vec<Address>>,
    /// `true` if root's client certificate and key are valid, and readable where commands run. `Known(true)`
    /// on an insecure cluster.
    pub can_authenticate: Fact<bool>,
    /// `true` if the host is configured for a secure cluster.
    pub secure: bool,
    /// `true` if a service manager starts the node, and applies its own limits.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub by_service: bool,
    /// `true` if the host can only issue its own certificates, from the archive with the CA's key, as
    /// `deploy.sh join` does.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub archive_only: bool,
    /// The facts about `deploy.sh`. `None` if the host is not managed by that script.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub script: Option<Fact<ScriptFacts>>,
    /// The processes that use a directory of [`stores`](Self::stores), according to the kernel. One process
    /// blocks all directories: old data is cleared only if the list is known to be empty. Only root sees the
    /// open files of other users' processes.
    #[serde(default = "not_looked_at", skip_serializing_if = "is_not_looked_at")]
    pub users: Fact<Vec<DirectoryUser>>,
    /// The facts about the machine. `None` if the implementation cannot inspect it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<Box<Machine>>,
    /// The flags with which a new node would start there. `None` if the implementation does not report them,
    /// which causes a warning. Unknown flags cause a refusal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_flags: Option<Fact<SharedFlags>>,
    /// The locality and attributes with which a new node would start there. Without them, the host meets no
    /// zone constraint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub placement: Option<Placement>,
    /// The end of the node's log. Read only while a started node has not joined.
    #[serde(skip)]
    pub(crate) log_end: Vec<String>,
    #[serde(skip)]
    pub(crate) setup: Setup,
}

impl HostFacts {
    /// Drops the facts that change on their own: the machine's time, free space and processes.
    #[must_use]
    pub fn without_volatile(mut self) -> Self {
        self.machine = None;
        self.setup.processes.clear();
        self
    }

    /// Creates facts that are all unknown, with no [store](Self::stores). The caller fills in those that it
    /// can read. `secure` is `true` if the host is configured for a secure cluster.
    pub fn new(host: impl Into<HostName>, secure: bool) -> Self {
        Self {
            host: host.into(),
            build: not_looked_at(),
            stores: Vec::new(),
            listening: not_looked_at(),
            can_authenticate: not_looked_at(),
            secure,
            by_service: false,
            archive_only: false,
            script: None,
            users: not_looked_at(),
            machine: None,
            start_flags: None,
            placement: None,
            log_end: Vec::new(),
            setup: Setup::default(),
        }
    }

    /// Returns the host's error if the inspection has not run to its end, so that most facts are unknown.
    pub fn failure(&self) -> Option<&str> {
        self.setup.failure.as_deref()
    }

    /// Returns the name that the machine gives itself (`uname -n`), if it was read. A saved observation does
    /// not have it.
    pub fn machine_name(&self) -> Option<&str> {
        self.setup.name.as_deref()
    }

    /// Translates the start `command` of a node in the container that KWDB's installer made: the container's
    /// paths and ports become those of the machine. Returns `None` for any other node.
    pub fn command_on_machine(&self, command: &StartCommand) -> Option<StartCommand> {
        let mapping = self.setup.mapping.as_ref()?;
        if command.program() != Some(compose::PROGRAM) {
            return None;
        }
        Some(StartCommand { args: mapping.command(&command.args), ..command.clone() })
    }

    /// Returns `true` if the node runs in a container, which may have a network and host names of its own.
    pub(crate) fn runs_in_container(&self) -> bool {
        let Some(machine) = self.machine.as_deref() else { return false };
        machine.inside || matches!(machine.owner, Owner::Container { .. }) || self.setup.mapping.is_some()
    }

    /// Returns the addresses at which the node listens for other nodes, as its flags name them. Those of a
    /// container say nothing about the machine, and are left out.
    pub(crate) fn peer_listeners(&self) -> Vec<&Address> {
        match &self.setup.listen_flags {
            Some(flags) if !self.runs_in_container() => flags.rpc.iter().chain(&flags.brpc).collect(),
            _ => Vec::new(),
        }
    }

    /// KWDB's installer runs its container through a systemd unit. Returns the cure if the container runs
    /// while that unit is down, as when Docker has restarted it after a power cut.
    pub(crate) fn cure_for_container_without_unit(&self) -> Option<String> {
        let machine = self.machine.as_deref()?;
        let unit = machine.unit.known()?.as_ref()?;
        let container = machine.container.known()?.as_ref()?;
        let Owner::Systemd { unit: name } = &machine.owner else { return None };

        // There is a mapping only if the unit runs the installer's compose file.
        let is_restarted_by_docker = self.setup.mapping.is_some() && container.is_up() && !unit.is_up();
        is_restarted_by_docker.then(|| format!("run systemctl enable --now {name} on host {}", self.host))
    }

    pub(crate) fn certificates(&self) -> Option<&CertificateDirectory> {
        self.machine.as_deref()?.certificates.known()?.as_ref()
    }

    /// Returns the directories that hold exports, or may. Each comes with the reason why its content is
    /// unknown, if it is.
    pub(crate) fn exports(&self) -> Vec<(String, Option<&str>)> {
        let Some(probed) = &self.setup.exports else {
            // The export directories were not inspected, so go by the stores that have such a directory.
            let stores = self
                .stores
                .iter()
                .filter(|store| store.content.known().is_some_and(StoreContent::has_exports_directory));
            return stores.map(|store| (exports_in(&store.path), None)).collect();
        };

        let used = probed.iter().filter(|(_, is_used)| *is_used != Fact::Known(false));
        used.map(|(path, is_used)| (path.clone(), is_used.why_unknown())).collect()
    }

    pub(crate) fn has_store(&self, path: &str) -> bool {
        self.stores.iter().any(|s| same_path(&s.path, path))
    }

    /// Returns `true` if `process` is this host's node: it holds the lock file of a configured store, or was
    /// started with the path of one. If the host's commands run inside a container, only the path counts,
    /// because process ids differ there.
    pub fn runs_as(&self, process: &NodeProcess) -> bool {
        let is_in_container = self.machine.as_deref().is_some_and(|machine| machine.inside);
        let mut processes_using_stores = self.users.known().into_iter().flatten();
        let holds_lock =
            !is_in_container && processes_using_stores.any(|user| user.is_node() && user.pid == process.pid);
        holds_lock || process.stores.iter().any(|path| self.has_store(path))
    }

    /// Truncates the listings of the stores. Only a joining host needs them in full.
    pub(crate) fn with_short_listings(mut self) -> Self {
        for store in &mut self.stores {
            if let Fact::Known(StoreContent::InUse(names)) = &mut store.content {
                names.truncate(MAX_NAMES_SHOWN);
            }
        }
        self
    }

    /// Returns `true` if the host is known to have kwbase and root's credentials, which decommissioning a
    /// node requires.
    pub fn can_mark(&self) -> bool {
        self.build.known().is_some() && self.can_authenticate == Fact::Known(true)
    }
}

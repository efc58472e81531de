//! What one look at a host tells, each fact known or visibly unknown.
//!
//! [`HostFacts`] is what [`NodeLifecycle::inspect`](crate::ports::NodeLifecycle::inspect) gives. Its fields up to
//! `secure` are what every implementation can tell; [`Machine`] is the rest, told by those that can look at the
//! machine itself. The look of [`Kwbase`](crate::kwbase::Kwbase) is one shell script in one round trip. Nothing that is secret
//! is read: of keys only name, mode, owner and size, whether they fit their certificates, and the digest of an authority's.

mod certificates;
mod machine;
mod network;
mod setup;
mod start;
mod users;
mod words;

pub(crate) use certificates::key_damage;
pub use certificates::{
    AuthorityFacts, AuthorityKey, AuthorityKeyFile, CertificateDirectory, CertificateFile, KeyMatch,
};
pub use machine::{
    CONTAINER, ClockOffset, Container, DirectoryUse, FileSystem, InstallMethod, Installed, Leftover, Limit,
    Limits, Listener, MODE_FILE, Machine, NODE_FILE, NodeProcess, PROGRAM, Peers, ProcessState, Rights,
    Space, System, UNIT, Unit, Writable,
};
pub use network::{LocalNetwork, PortState};
pub(crate) use setup::Setup;
pub use start::{Described, Owner, Placement, StartLine};
pub use users::{DirectoryHold, DirectoryUser};
pub(crate) use words::{TEXT, same_path, text};

use serde::{Deserialize, Serialize};

/// The file of a node's first store that holds its start mode.
pub(crate) const START_MODE: &str = "kwbase.start_mode";

use crate::fact::Fact;
use crate::start_command::{SharedFlags, StartCommand, compose};
use crate::topology::{Address, HostName};

/// What was found in a store directory.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum StoreContent {
    /// The directory does not exist.
    Absent,
    /// It exists and holds nothing that a node leaves behind.
    Empty,
    /// It holds a node's files: the names found, such as `kwbase.start_mode`, `CURRENT`, `STORAGE_VERSION`. All of them
    /// where a node shall join, else the first; a sign that cannot be shown is escaped with a backslash.
    InUse(Vec<String>),
}

impl StoreContent {
    /// Returns `true` if a node's files are there without its start mode: KWDB does not start that node again.
    pub(crate) fn lacks_start_mode(&self) -> bool {
        matches!(self, Self::InUse(names) if !names.iter().any(|name| name == START_MODE))
    }
}

/// Why a fact is unknown that nobody asked for, or that an older version did not know.
const NOT_LOOKED_AT: &str = "it was not inspected";

/// How many names are shown where not every one matters.
const SHOWN: usize = 10;

/// The first of the names of a directory, for people.
pub fn first_names(names: &[String]) -> String {
    let shown: Vec<&str> = names.iter().take(SHOWN).map(String::as_str).collect();
    match names.len().saturating_sub(SHOWN) {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

/// Whether a store of KWDB has entries of that name at its top: the engine's files, its own notes, its directories.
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
    const BEGINNINGS: [&str; 5] = ["MANIFEST-", "OPTIONS-", "kwbase.", "kwbase-temp", "cockroach-temp"];
    let numbered = name.rsplit_once('.').is_some_and(|(number, kind)| {
        matches!(kind, "sst" | "log" | "dbtmp" | "blob")
            && !number.is_empty()
            && number.bytes().all(|b| b.is_ascii_digit())
    });
    numbered || NAMES.contains(&name) || BEGINNINGS.iter().any(|b| name.starts_with(b))
}

/// One store directory of a host.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct StoreFacts {
    /// Absolute path on the host.
    pub path: String,
    /// What is in it.
    pub content: Fact<StoreContent>,
    /// Where something is mounted: the directory itself, or places below it.
    #[serde(default = "nothing_mounted", skip_serializing_if = "is_nothing_mounted")]
    pub mounts: Fact<Vec<String>>,
    /// The directory itself, where the path is a link or goes through one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leads_to: Option<String>,
    /// Whether the user that commands run as may not write in the directory above, so that it cannot be moved aside. False
    /// also where that is not known.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unmovable: bool,
    /// What lies beside it under the names to which old data is moved aside, as paths.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub asides: Vec<String>,
    /// The address that the last node here advertised, as it wrote it down (`kwbase.advertise-addr`); `None` where nothing is found.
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

/// The directory of time-series data in the first store of a node that has no `--ts-store`.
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
    /// A directory in which nothing is mounted.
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

    /// Whether it is known to be a mount point itself.
    pub(crate) fn is_mounted(&self) -> bool {
        self.mounts.known().is_some_and(|all| all.iter().any(|at| same_path(at, &self.path)))
    }

    /// The mount point of its time-series data, or of a part of it, where that is a disk of its own.
    pub(crate) fn series_mount(&self) -> Option<&str> {
        let directory = series_in(&self.path);
        self.mounted_below().find(|at| std::path::Path::new(at).starts_with(&directory))
    }

    /// The mount points that are known below it.
    pub(crate) fn mounted_below(&self) -> impl Iterator<Item = &str> {
        let all = self.mounts.known().into_iter().flatten();
        all.map(String::as_str).filter(|at| !same_path(at, &self.path))
    }
}

/// What a look at an installation tells whose script, KWDB's `deploy.sh`, adds and marks the node of the host.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ScriptFacts {
    /// Why the script cannot be run at all, each in one line; empty when it can.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unusable: Vec<String>,
    /// What else keeps `join` from adding a node as the host is described, each in one line. A node that runs there, and
    /// another start mode than the cluster's, are told by other facts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unfit: Vec<String>,
    /// Whether the archive of certificates lies where `join` opens it; `None` on an insecure cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<bool>,
    /// Why `join` cannot make certificates of the archive that lies there; `None` where nothing speaks against it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive_fault: Option<String>,
    /// SHA-256 of the authority's certificate in the archive that lies there, as 64 lower-case hex digits; `None` where there
    /// is none, or a fault.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive_authority: Option<Fact<String>>,
    /// `decommission` marks every node at this address, whatever its port; `None` when it is not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
}

/// What is known of a host without changing anything on it.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct HostFacts {
    /// The host.
    pub host: HostName,
    /// Build tag by `kwbase version`, such as `V3.2.1`.
    pub build: Fact<String>,
    /// The configured store directories.
    pub stores: Vec<StoreFacts>,
    /// Configured addresses at which something listens already (a fresh host has none).
    pub listening: Fact<Vec<Address>>,
    /// Secure mode: whether the root client certificate and key can be read where commands run, and are such;
    /// `Known(true)` on an insecure cluster.
    pub can_authenticate: Fact<bool>,
    /// Whether the host is configured for a secure cluster.
    pub secure: bool,
    /// Whether a service manager starts the node there, with limits of its own.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub by_service: bool,
    /// Whether certificates are made there alone, of the archive with the authority's private key: `deploy.sh join`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub archive_only: bool,
    /// What hinders a script that adds and marks the node there; `None` where none does that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub script: Option<Fact<ScriptFacts>>,
    /// The processes that use a directory of [`stores`](Self::stores), by the kernel: one is enough to hold them all. Old data
    /// is cleared only where there is surely none. Open files of other users' processes are seen by root alone.
    #[serde(default = "not_looked_at", skip_serializing_if = "is_not_looked_at")]
    pub users: Fact<Vec<DirectoryUser>>,
    /// What a look at the machine tells; `None` when the implementation has no such look.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<Box<Machine>>,
    /// The flags with which a new node would start there. `None` if the implementation does not report them, which causes a warning.
    /// Unknown flags cause a refusal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_flags: Option<Fact<SharedFlags>>,
    /// The locality and attributes with which a new node would start there. Without them, the host meets no zone constraint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub placement: Option<Placement>,
    /// The end of the node's log. Read only while a started node has not joined.
    #[serde(skip)]
    pub(crate) log_end: Vec<String>,
    #[serde(skip)]
    pub(crate) setup: Setup,
}

impl HostFacts {
    /// A host of which nothing is known yet: each fact is to be filled in that can be had, and no
    /// [store](Self::stores) is listed. `secure` is whether it is configured for a secure cluster.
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

    /// Returns the name that the machine gives itself (`uname -n`), if it was read. A saved observation does not have it.
    pub fn machine_name(&self) -> Option<&str> {
        self.setup.name.as_deref()
    }

    /// Returns the command of the host's node with the paths and ports of the machine, if the unit runs it in the installer's container.
    #[doc(hidden)]
    pub fn command_on_machine(&self, command: &StartCommand) -> Option<StartCommand> {
        let mapping = self.setup.mapping.as_ref().filter(|_| command.program() == Some(compose::PROGRAM))?;
        Some(StartCommand { args: mapping.command(&command.args), ..command.clone() })
    }

    /// Returns the certificate directory, if it is there and could be read.
    pub(crate) fn certificates(&self) -> Option<&CertificateDirectory> {
        self.machine.as_deref()?.certificates.known()?.as_ref()
    }

    /// Returns the directories that hold exports or may do so, each with the reason if that is unknown.
    pub(crate) fn exports(&self) -> Vec<(String, Option<&str>)> {
        let Some(probed) = &self.setup.exports else {
            let has_directory = |store: &&StoreFacts| matches!(&store.content, Fact::Known(StoreContent::InUse(names)) if names.iter().any(|name| name == EXPORTS));
            return self
                .stores
                .iter()
                .filter(has_directory)
                .map(|store| (exports_in(&store.path), None))
                .collect();
        };
        let used = probed.iter().filter(|(_, is_used)| *is_used != Fact::Known(false));
        used.map(|(path, is_used)| (path.clone(), is_used.why_unknown())).collect()
    }

    /// Whether a path is one of the configured store directories.
    pub(crate) fn has_store(&self, path: &str) -> bool {
        self.stores.iter().any(|s| same_path(&s.path, path))
    }

    /// `true` if a process of the machine is the node of this host: it holds the lock of a store, or was started with the path of
    /// one. Within a container a process has another id than on the machine.
    pub(crate) fn runs_as(&self, process: &NodeProcess) -> bool {
        let inside = self.machine.as_deref().is_some_and(|machine| machine.inside);
        let mut users = self.users.known().into_iter().flatten().filter(|_| !inside);
        users.any(|user| user.is_node() && user.pid == process.pid)
            || process.stores.iter().any(|path| self.has_store(path))
    }

    /// Without the names that nobody needs of a host where no node shall join.
    pub(crate) fn brief(mut self) -> Self {
        for store in &mut self.stores {
            if let Fact::Known(StoreContent::InUse(names)) = &mut store.content {
                names.truncate(SHOWN);
            }
        }
        self
    }

    /// Whether nodes can be marked from here: it has kwbase and can log in as root. Not known is no.
    pub fn can_mark(&self) -> bool {
        self.build.known().is_some() && self.can_authenticate == Fact::Known(true)
    }
}

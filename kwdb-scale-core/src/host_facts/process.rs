//! Finds the process of a node, and describes where it runs.

use std::fmt;
use std::path::{Component, Path, PathBuf};

use super::{HostFacts, NodeProcess};
use crate::start_command::MemoryFlags;
use crate::topology::{Address, PORT, is_wildcard_host, with_port};
use crate::util::quote::quote;

/// The store of a node without `--store`, relative to its working directory (`defaultStorePath`,
/// server/config.go).
pub const DEFAULT_STORE: &str = "kwbase-data";

/// The facts about a process that [`NodeProcess`] has no fields for.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Surroundings {
    /// Its working directory. Only its user and root can read that.
    pub(crate) directory: Option<String>,
    /// The address that it advertises, if a flag names the host.
    pub(crate) advertised: Option<Address>,
    pub(crate) memory_flags: MemoryFlags,
    /// The service in which it runs, unless that can be configured as its owner.
    pub service: Option<OtherService>,
}

/// A service that may restart a node, and that an operation does not stop.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum OtherService {
    /// A unit of a user's own service manager.
    User {
        /// The name of the unit.
        unit: String,
        /// The account that the manager runs for.
        user: String,
    },
    /// A unit of the system that may run more than the node.
    System(String),
}

pub(crate) const RC_LOCAL_CURE: &str = "remove the line that starts the node from /etc/rc.local";

pub(crate) fn is_rc_local(unit: &str) -> bool {
    unit.trim_end_matches(".service") == "rc-local"
}

impl OtherService {
    /// Returns what the operator must do so that this unit does not start a removed node again.
    pub fn cure(&self) -> String {
        match self {
            Self::User { unit, user } => format!(
                "once the node is empty, run this there in a login of {user}: \
                 systemctl --user disable --now {}",
                quote(unit)
            ),
            Self::System(unit) if is_rc_local(unit) => RC_LOCAL_CURE.to_owned(),
            Self::System(unit) => format!(
                "if it runs nothing else, configure owner = \"systemd\" and unit = \"{unit}\"; \
                 otherwise make sure that it does not start the node again"
            ),
        }
    }
}

impl fmt::Display for OtherService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User { unit, .. } => write!(f, "the user unit {unit}"),
            Self::System(unit) => write!(f, "the unit {unit}"),
        }
    }
}

impl Surroundings {
    /// Makes a path of the command line absolute as kwbase does, without following links. Returns it
    /// unchanged if the working directory is unknown.
    pub fn absolute(&self, path: &str) -> String {
        let mut absolute = match &self.directory {
            Some(directory) if !path.starts_with('/') => PathBuf::from(directory),
            _ => return path.to_owned(),
        };

        for component in Path::new(path).components() {
            if component == Component::ParentDir {
                absolute.pop();
            } else if component != Component::CurDir {
                absolute.push(component);
            }
        }
        absolute.display().to_string()
    }
}

impl HostFacts {
    /// Returns the process of the node that advertises `address`, by its flags or by the configured stores.
    pub fn process_at(&self, address: &Address) -> Option<&NodeProcess> {
        let processes = self.machine.as_deref()?.processes.known()?;
        let candidates =
            processes.iter().filter(|process| self.advertises(process, address) || self.runs_as(process));
        // A match of the address counts for more than one of the stores.
        candidates.max_by_key(|process| (self.advertises(process, address), self.runs_as(process)))
    }

    /// Returns the further facts about a process. A saved observation has none.
    pub fn surroundings(&self, process: &NodeProcess) -> Surroundings {
        self.setup.processes.get(&process.pid).cloned().unwrap_or_default()
    }

    /// Returns `true` if the flags of a process say that it is the node at `address`.
    fn advertises(&self, process: &NodeProcess, address: &Address) -> bool {
        match self.surroundings(process).advertised {
            Some(advertised) if !is_wildcard_host(advertised.host()) => advertised == *address,
            // The node advertises the name of its machine, so only the port tells it from others there.
            _ => process.listen_addr.as_ref().and_then(Address::port).unwrap_or(PORT) == with_port(address).1,
        }
    }
}

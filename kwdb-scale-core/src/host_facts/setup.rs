//! Facts about a host that are read again for each plan, and never saved.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::network::Reach;
use super::site::SiteAnswer;
use super::{FileSystem, Space, same_path};
use super::{Limit, Surroundings};
use crate::fact::Fact;
use crate::host_facts::installation::{Installation, Obstacle};
use crate::host_facts::logout::Logout;
use crate::start_command::{Arguments, ListenFlags, Mapping, MemoryFlags, MemorySize};
use crate::topology::{Address, ClusterId};

#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct Setup {
    /// The reason why the inspection has not run to its end. A stopped container is none.
    pub(crate) failure: Option<String>,
    pub(crate) site: SiteAnswer,
    /// The clusters that the logs in its stores name. Logs can lie elsewhere, or be gone.
    pub(crate) logged_clusters: BTreeSet<ClusterId>,
    /// The machine's own host name.
    pub(crate) name: Option<String>,
    /// The IP addresses of the DNS name that the host is configured to advertise, as the machine resolves it.
    pub(crate) own_ips: Vec<IpAddr>,
    /// The configured directory, even if it cannot be read.
    pub(crate) certs_dir: Option<String>,
    pub(crate) logout: Logout,
    /// `true` if its `kwbase` says that it is our simulator.
    pub(crate) is_simulated: bool,
    /// The bytes of the machine's memory.
    pub(crate) memory: Option<u64>,
    /// The flags of memory with which a new node would start. `None` if they were not read.
    pub(crate) memory_flags: Option<MemoryFlags>,
    /// The `size` with which a new node would start each store that has one, by its path on the machine.
    pub(crate) store_sizes: BTreeMap<String, String>,
    /// `true` if the unit's files have changed since systemd read them.
    pub(crate) needs_reload: bool,
    /// The address that the unit's node advertises if no flag names its host. `None` for a node in a
    /// container.
    pub(crate) default_address: Option<Address>,
    /// The release of the kwbase that the unit starts, if that is not the configured program.
    pub(crate) unit_build: Option<Fact<String>>,
    /// `true` if the unit starts something else, which is not asked for its release because it may start a
    /// node.
    pub(crate) starts_unknown_program: bool,
    /// The unit's limits. `None` if systemd did not report them.
    pub(crate) open_files: Option<Limit>,
    pub(crate) locked_memory: Option<Limit>,
    /// `true` if the unit sets `vm.max_map_count` before each start.
    pub(crate) sets_map_count: bool,
    /// `true` if the command that should do so lacks its program. KWDB's installer writes that if `sysctl` is
    /// not on its `PATH`.
    pub(crate) lacks_sysctl: bool,
    /// The units that start the unit, such as `multi-user.target` at boot.
    pub(crate) started_by: Vec<String>,
    /// The units that systemd stops together with the unit.
    pub(crate) stopped_with: Vec<String>,
    /// The directories below `/var/lib` that systemd creates for the unit's user.
    pub(crate) state_directories: Vec<String>,
    /// `true` if the node's container has a restart policy that can start it.
    pub(crate) has_restart_policy: bool,
    /// The files of the unit that contain `--join`.
    pub(crate) join_files: Vec<String>,
    /// The mounts and ports of the node's container, if the unit runs the installer's compose file.
    pub(crate) mapping: Option<Mapping>,
    /// The flags, drop-ins and limits of the unit that do not name the host. Values may be secrets, so these
    /// are their digests.
    pub(crate) settings: BTreeMap<String, String>,
    /// `true` if an operation has installed the unit, and has not started it.
    pub(crate) is_unstarted: bool,
    /// The reasons why such a unit would fail at its first start.
    pub(crate) obstacles: Vec<Obstacle>,
    /// The bytes of each file system that are neither used nor available, by mount point.
    pub(crate) reserved_bytes: BTreeMap<String, u64>,
    /// The mount points above the node's directories that `/etc/fstab` mounts at boot, but that are not
    /// mounted.
    pub(crate) unmounted: BTreeSet<String>,
    /// The mount points of read-only file systems.
    pub(crate) read_only: BTreeSet<String>,
    /// Each directory for exports, with `true` if it is not empty. `None` if the host was not probed.
    pub(crate) exports: Option<Vec<(String, Fact<bool>)>>,
    /// The further facts about each running node, by process id.
    pub(crate) processes: BTreeMap<u32, Surroundings>,
    /// The nodes that the unit's `ExecStop` shuts down or drains.
    pub(crate) stop_targets: Vec<Address>,
    /// The addresses at which a node would listen. `None` if the host was not probed.
    pub(crate) listen_flags: Option<ListenFlags>,
    /// The addresses of the DNS names that were looked up on the host. A name that it does not know has none.
    pub(crate) resolved: BTreeMap<String, Vec<IpAddr>>,
    /// The connections from the members' hosts. Tested only after the node has started.
    pub(crate) inbound: Vec<Reach>,
    /// The installation, or the reason why it is not possible. Read only for a plan, and only for a bare
    /// host.
    pub(crate) installation: Option<Result<Installation, String>>,
}

impl Setup {
    pub(crate) fn note_store_sizes(&mut self, arguments: &Arguments) {
        let mapping = self.mapping.clone().unwrap_or_default();
        for (path, size) in arguments.store_sizes() {
            self.store_sizes.insert(mapping.on_machine("store", path).to_owned(), size.to_owned());
        }
    }

    /// Returns what KWDB would take for the file system of a new store, which is less if that has a `size`.
    pub(crate) fn space_of_store(&self, store: &FileSystem) -> Option<Space> {
        let space = store.space.known()?;
        let size = self.store_sizes.iter().find(|(path, _)| same_path(path, &store.directory));
        let limit = size
            .and_then(|(_, size)| MemorySize::parse(size))
            .map_or(u64::MAX, |size| size.bytes(space.size));
        Some(Space { size: space.size.min(limit), free: space.free.min(limit), ..space.clone() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host_facts::DirectoryUse;

    #[test]
    fn store_with_a_size_has_at_most_that_much_room() {
        let words = "kwbase start --store=path=/a,size=10GiB --store=path=/b/,size=25% --store=/c".split(' ');
        let mut setup = Setup::default();
        setup.note_store_sizes(&Arguments::parse(&Vec::from_iter(words.map(str::to_owned))));

        let gib_of = |directory: &str| {
            let space =
                Space { source: "/dev/sda".into(), mount: "/".into(), size: 400 << 30, free: 60 << 30 };
            let store = FileSystem {
                directory: directory.into(),
                purpose: DirectoryUse::Store,
                space: Fact::Known(space),
            };
            setup.space_of_store(&store).map(|space| (space.size >> 30, space.free >> 30))
        };
        assert_eq!(["/a", "/b", "/c"].map(gib_of), [Some((10, 10)), Some((100, 60)), Some((400, 60))]);
    }
}

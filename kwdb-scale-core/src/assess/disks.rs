//! The disks of a node: those of its stores by KWDB's figures, and that of its time-series data by its host.
//!
//! KWDB's figures mislead where time-series data lies outside the store (`computeCapacity`, storage/mvcc.go). `used` leaves that data
//! out, and `capacity` and `available` are sums of both file systems, or leave out one that is mounted below the store.

use std::path::Path;

use crate::fact::Fact;
use crate::host_facts::{DirectoryUse, FileSystem, HostFacts, Space, StoreContent, StoreFacts};
use crate::observation::{HostMap, Node, Observation};
use crate::rows::StoreRow;
use crate::topology::{HostName, NodeClass, StoreId, with_port};

/// The disk of a store as the allocator sees it: what others keep there counts as not there (`FractionUsed`, roachpb/metadata.go).
#[derive(Clone, Copy)]
pub(crate) struct Disk {
    /// Bytes of the node's files.
    pub(crate) used: u64,
    /// Bytes that they may take in all.
    pub(crate) room: u64,
    /// Bytes of the whole disk.
    pub(crate) size: u64,
}

impl Disk {
    /// Returns `None` if a figure is unknown. `own` is the file system of the store alone, where KWDB adds another one to it.
    fn of(row: &StoreRow, own: Option<&Space>) -> Option<Self> {
        let size = row.capacity?.min(own.map_or(u64::MAX, |space| space.size));
        let free = row.available?.min(own.map_or(u64::MAX, |space| space.free));
        let disk = match row.used? {
            // In the first minute of a process, or behind a link. All that is not free counts then.
            0 => Self { used: size.saturating_sub(free), room: size, size },
            used => Self { used, room: free.saturating_add(used), size },
        };
        (disk.room > 0).then_some(disk)
    }

    pub(crate) fn fraction(self) -> f64 {
        self.used as f64 / self.room as f64
    }

    /// Returns the sum of two disks.
    pub(crate) fn and(self, other: Self) -> Self {
        let (used, room) = (self.used.saturating_add(other.used), self.room.saturating_add(other.room));
        Self { used, room, size: self.size.saturating_add(other.size) }
    }

    pub(crate) fn with(self, more: u64) -> Self {
        Self { used: self.used.saturating_add(more), ..self }
    }
}

/// Returns `true` if a store still reports no bytes although it has had time to measure them, which takes a minute. KWDB does not follow a
/// store directory that is a symbolic link (`computeCapacity`, storage/mvcc.go).
pub(crate) fn is_never_measured(row: &StoreRow) -> bool {
    let age = row.updated_at.zip(row.started_at).map(|(updated, started)| updated.duration_since(started));
    row.used == Some(0) && age.is_some_and(|age| age.as_mins() >= 2)
}

/// A directory of time-series data that KWDB's figures leave out, and its file system.
pub(crate) struct SeriesDisk<'a> {
    pub(crate) host: &'a HostName,
    pub(crate) directory: &'a str,
    pub(crate) space: &'a Space,
    /// `true` if no store of the node is on this file system.
    pub(crate) is_own: bool,
}

impl SeriesDisk<'_> {
    /// All that is on the file system counts: nothing tells the time-series data apart.
    pub(crate) fn disk(&self) -> Disk {
        let Space { size, free, .. } = *self.space;
        Disk { used: size.saturating_sub(free), room: size, size }
    }
}

/// Finds the disks of nodes in an observation.
#[derive(Clone, Copy)]
pub(crate) struct Disks<'a> {
    obs: &'a Observation,
    hosts: &'a HostMap<'a>,
}

impl<'a> Disks<'a> {
    pub(crate) fn new(hosts: &'a HostMap<'a>) -> Self {
        Self { obs: hosts.observation, hosts }
    }

    /// Returns each store of a node with its disk, or with `None` where a figure is unknown.
    pub(crate) fn of_stores(self, node: &Node) -> Vec<(StoreId, Option<Disk>)> {
        let is_apart = matches!(self.of_series(node), Ok(Some(disk)) if disk.is_own);
        let told = self.host(node).ok().filter(|_| is_apart);
        // A node numbers its stores in the order of its command line.
        let mut spaces = told.into_iter().flat_map(|(_, _, all)| used_for(all, DirectoryUse::Store));
        let disk = |row| Disk::of(row, spaces.next().and_then(|f| f.space.known()));
        node.stores.keys().copied().zip(node.stores.values().map(|store| &store.status).map(disk)).collect()
    }

    /// Returns the time-series disk of a node. `None` where the data lies in the first store, whose figures count it.
    ///
    /// # Errors
    /// Why that is unknown.
    pub(crate) fn of_series(self, node: &Node) -> Result<Option<SeriesDisk<'a>>, String> {
        let (host, facts, all) = self.host(node)?;
        let first = facts.stores.first();
        // The disk of a directory that is not the node's says nothing.
        if let Some(store) = first.filter(|s| s.content == Fact::Known(StoreContent::Absent)) {
            return Err(format!("host {host}: its configured store {} does not exist", store.path));
        }
        if let Some(other) =
            first.and_then(|store| node_of(self.obs, store)).filter(|other| other.id != node.id)
        {
            return Err(format!("host {host}: its configured store is that of {}", other.id));
        }
        // Only the first directory holds such data (server/config.go).
        let Some(series) = used_for(all, DirectoryUse::TimeSeries).next() else {
            return match first.and_then(StoreFacts::series_mount) {
                Some(mount) => {
                    Err(format!("host {host}: {mount} is a separate disk, whose free space was not read"))
                }
                None => Ok(None),
            };
        };
        let space = match &series.space {
            Fact::Known(space) => space,
            Fact::Unknown(why) => return Err(format!("{} of host {host}: {why}", series.directory)),
        };
        let shares = |store: &&FileSystem| store.space.known().is_some_and(|s| s.mount == space.mount);
        let beside: Vec<&FileSystem> = used_for(all, DirectoryUse::Store).filter(shares).collect();
        let is_counted =
            beside.iter().any(|store| Path::new(&series.directory).starts_with(&store.directory));
        let disk = SeriesDisk { host, directory: &series.directory, space, is_own: beside.is_empty() };
        Ok((!is_counted).then_some(disk))
    }

    /// Returns the disk to which a new node on `host` would write time-series data, also if that is the disk of its store.
    ///
    /// # Errors
    /// Why that is unknown.
    pub(crate) fn of_new_host(self, host: &'a HostName) -> Result<SeriesDisk<'a>, String> {
        let (_, all) = self.file_systems(host)?;
        let first = used_for(all, DirectoryUse::TimeSeries).chain(used_for(all, DirectoryUse::Store)).next();
        let FileSystem { directory, space, .. } =
            first.ok_or_else(|| format!("the disks of host {host} were not inspected"))?;
        let space = match space {
            Fact::Known(space) => space,
            Fact::Unknown(why) => return Err(format!("{directory} of host {host}: {why}")),
        };
        let mut stores = used_for(all, DirectoryUse::Store).filter_map(|store| store.space.known());
        Ok(SeriesDisk { host, directory, space, is_own: stores.all(|store| store.mount != space.mount) })
    }

    /// Counts those of `nodes` whose time-series data lies on the same file system of the same machine as that of `node`. At least 1.
    pub(crate) fn sharing<'n>(self, node: &Node, nodes: impl IntoIterator<Item = &'n Node>) -> u64 {
        let disk = |node: &Node| self.of_series(node).ok().flatten();
        disk(node).map_or(1, |own| self.count_same(&own, nodes.into_iter().filter_map(disk)))
    }

    /// Counts those of `disks` that are the same file system of the same machine as `own`. At least 1.
    pub(crate) fn count_same(self, own: &SeriesDisk<'_>, disks: impl Iterator<Item = SeriesDisk<'a>>) -> u64 {
        let machine = |disk: &SeriesDisk<'_>| {
            self.hosts.inventory.hosts.get(disk.host).map(|host| with_port(&host.address).0)
        };
        let Space { source, mount, .. } = own.space;
        // Every tmpfs has the same source. A device may be mounted in several places.
        let is_same =
            |other: &Space| other.source == *source && (other.mount == *mount || source.starts_with("/dev/"));
        (disks.filter(|other| is_same(other.space) && machine(other) == machine(own)).count() as u64).max(1)
    }

    /// Returns a node's part of all that is on its time-series disk.
    pub(crate) fn series_bytes(self, node: &Node, series: &SeriesDisk<'_>) -> u64 {
        let present = self.obs.nodes.values().filter(|other| other.class != NodeClass::Removed);
        series.disk().used / self.sharing(node, present)
    }

    /// Says of each of these nodes why its time-series disk is unknown. Says nothing unless the cluster has such data, or one of them
    /// such a disk.
    pub(crate) fn unknown_series(self, nodes: &[&Node]) -> Vec<String> {
        let has_own = |node: &&Node| matches!(self.of_series(node), Ok(Some(disk)) if disk.is_own);
        if !self.obs.has_series() && !nodes.iter().any(has_own) {
            return Vec::new();
        }
        nodes
            .iter()
            .filter_map(|node| Some(format!("{}: {}", node.id, self.of_series(node).err()?)))
            .collect()
    }

    /// Returns the host of a node and its first store there, if the host was looked at.
    pub(crate) fn first_store(self, node: &Node) -> Option<(&'a HostName, &'a str)> {
        let (host, facts, _) = self.host(node).ok()?;
        Some((host, &facts.stores.first()?.path))
    }

    fn host(self, node: &Node) -> Result<(&'a HostName, &'a HostFacts, &'a [FileSystem]), String> {
        let host =
            self.hosts.host_of(node).ok_or_else(|| format!("no host is configured for {}", node.id))?;
        let (facts, all) = self.file_systems(host)?;
        Ok((host, facts, all))
    }

    fn file_systems(self, host: &HostName) -> Result<(&'a HostFacts, &'a [FileSystem]), String> {
        let facts = match self.obs.hosts.get(host) {
            Some(Fact::Known(facts)) => facts,
            Some(Fact::Unknown(why)) => return Err(format!("host {host}: {why}")),
            None => return Err(format!("host {host} was not inspected")),
        };
        let machine = facts.machine.as_deref();
        let machine = machine.ok_or_else(|| format!("the disks of host {host} were not inspected"))?;
        Ok((facts, &machine.file_systems))
    }
}

/// The node of the cluster whose directory a store is, by the address that it wrote there. Never a removed one.
pub(super) fn node_of<'a>(obs: &'a Observation, store: &StoreFacts) -> Option<&'a Node> {
    obs.at_address(store.advertised.known()?.as_ref()?).pop()
}

fn used_for(all: &[FileSystem], purpose: DirectoryUse) -> impl Iterator<Item = &FileSystem> {
    all.iter().filter(move |f| f.purpose == purpose)
}

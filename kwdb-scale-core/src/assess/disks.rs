//! The disks of a node. KWDB reports the usage of its stores, and its host reports that of the time-series
//! disk.
//!
//! KWDB's figures are misleading if time-series data is outside the store (`computeCapacity`,
//! storage/mvcc.go). `used` omits that data. `capacity` and `available` either add up both file systems, or
//! omit one that is mounted below the store.

use std::path::Path;

use crate::fact::Fact;
use crate::host_facts::{DirectoryUse, FileSystem, HostFacts, Space, StoreContent, StoreFacts};
use crate::observation::{HostMap, Node, Observation};
use crate::rows::StoreRow;
use crate::topology::{HostName, NodeClass, StoreId, with_port};

/// The disk of a store as the allocator sees it: space that other programs use counts as neither used nor
/// available (`FractionUsed`, roachpb/metadata.go).
#[derive(Clone, Copy)]
pub(crate) struct Disk {
    /// Bytes that the node's files use.
    pub(crate) used: u64,
    /// Bytes that the node's files may use in total: `used` plus the free space.
    pub(crate) room: u64,
    /// Size of the whole disk in bytes.
    pub(crate) size: u64,
}

impl Disk {
    /// Returns the disk of a store from its status row.
    ///
    /// Returns `None` if a figure is unknown. `own` is the store's own file system. It caps KWDB's figures if
    /// those include a second file system.
    pub(crate) fn from_store(row: &StoreRow, own: Option<&Space>) -> Option<Self> {
        let size = row.capacity?.min(own.map_or(u64::MAX, |space| space.size));
        let free = row.available?.min(own.map_or(u64::MAX, |space| space.free));
        let disk = match row.used? {
            // KWDB reports 0 in the first minute after a start, and for a store that is a symbolic link.
            // Count all occupied space instead.
            0 => Self { used: size.saturating_sub(free), room: size, size },
            used => Self { used, room: free.saturating_add(used), size },
        };
        (disk.room > 0).then_some(disk)
    }

    /// Returns how full KWDB considers the store, where 1 is full.
    pub(crate) fn fraction(self) -> f64 {
        self.used as f64 / self.room as f64
    }

    pub(crate) fn free(self) -> u64 {
        self.room.saturating_sub(self.used)
    }

    /// Returns the percentage that all files would use with `gain` more bytes, rounded up as `df` does.
    pub(crate) fn percent_with(self, gain: f64) -> u32 {
        let taken = self.size.saturating_sub(self.free()) as f64;
        (100.0 * (taken + gain) / self.size.max(1) as f64).ceil() as u32
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        Self {
            used: self.used.saturating_add(other.used),
            room: self.room.saturating_add(other.room),
            size: self.size.saturating_add(other.size),
        }
    }

    pub(crate) fn with_added(self, more: u64) -> Self {
        Self { used: self.used.saturating_add(more), ..self }
    }
}

/// Returns `true` if a store still reports 0 used bytes, although the minute that KWDB needs to measure them
/// has passed. KWDB does not follow a store directory that is a symbolic link (`computeCapacity`,
/// storage/mvcc.go).
pub(crate) fn is_never_measured(row: &StoreRow) -> bool {
    let age = row.updated_at.zip(row.started_at).map(|(updated, started)| updated.duration_since(started));
    row.used == Some(0) && age.is_some_and(|age| age.as_mins() >= 2)
}

/// A time-series directory that KWDB's usage figures omit, with its file system.
pub(crate) struct SeriesDisk<'a> {
    pub(crate) host: &'a HostName,
    pub(crate) directory: &'a str,
    pub(crate) space: &'a Space,
    /// `true` if no store of the node is on this file system.
    pub(crate) is_own: bool,
}

impl SeriesDisk<'_> {
    /// Counts all used space of the file system, because the size of the time-series data alone is not known.
    pub(crate) fn disk(&self) -> Disk {
        let Space { size, free, .. } = *self.space;
        Disk { used: size.saturating_sub(free), room: size, size }
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Disks<'a> {
    obs: &'a Observation,
    hosts: &'a HostMap<'a>,
}

impl<'a> Disks<'a> {
    pub(crate) fn new(hosts: &'a HostMap<'a>) -> Self {
        Self { obs: hosts.observation, hosts }
    }

    pub(crate) fn of_stores(self, node: &Node) -> Vec<(StoreId, Option<Disk>)> {
        // KWDB's size and free space of a store may include a separate time-series disk. In that case, cap
        // them at what the host reports for the store's file system.
        let inspected = if self.has_own_series_disk(node) { self.inspected_host(node).ok() } else { None };
        let mut file_systems =
            inspected.into_iter().flat_map(|(_, _, all)| used_for(all, DirectoryUse::Store));

        // A node assigns store ids in the order of its `--store` flags.
        let mut disks = Vec::new();
        for (id, store) in &node.stores {
            let space = file_systems.next().and_then(|system| system.space.known());
            disks.push((*id, Disk::from_store(&store.status, space)));
        }
        disks
    }

    /// Returns `None` if the figures of any store are unknown.
    pub(crate) fn sum_of_stores(self, node: &Node) -> Option<Disk> {
        let disks: Option<Vec<Disk>> = self.of_stores(node).into_iter().map(|(_, disk)| disk).collect();
        disks?.into_iter().reduce(Disk::plus)
    }

    /// Returns the disk of each store of a node. Prefers the figures of its host, which match those of `df`.
    pub(crate) fn as_host_sees(self, node: &Node) -> Vec<Option<Disk>> {
        let inspected = self.hosts.host_of(node).map(|host| store_disks(self.obs, host));
        let mut inspected = inspected.unwrap_or_default().into_iter();
        self.of_stores(node)
            .into_iter()
            .map(|(_, reported)| inspected.next().flatten().or(reported))
            .collect()
    }

    pub(super) fn has_own_series_disk(self, node: &Node) -> bool {
        matches!(self.of_series(node), Ok(Some(disk)) if disk.is_own)
    }

    /// Returns the time-series disk of a node, or `None` if that data is inside the first store and so
    /// included in KWDB's figures.
    ///
    /// # Errors
    /// Returns the reason if the disk is unknown.
    pub(crate) fn of_series(self, node: &Node) -> Result<Option<SeriesDisk<'a>>, String> {
        let (host, facts, file_systems) = self.inspected_host(node)?;
        let first_store = facts.stores.first();

        // If the configured store is not this node's, the host's figures are for the wrong disk.
        if let Some(store) = first_store
            && store.content == Fact::Known(StoreContent::Absent)
        {
            return Err(format!("host {host}: its configured store {} does not exist", store.path));
        }
        if let Some(store) = first_store
            && let Some(other) = node_of(self.obs, store)
            && other.id != node.id
        {
            return Err(format!("host {host}: its configured store is that of {}", other.id));
        }

        // KWDB writes time-series data only to the first directory (server/config.go).
        let Some(series) = used_for(file_systems, DirectoryUse::TimeSeries).next() else {
            return match first_store.and_then(StoreFacts::series_mount) {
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

        let stores_there: Vec<&FileSystem> = used_for(file_systems, DirectoryUse::Store)
            .filter(|store| store.space.known().is_some_and(|other| other.mount == space.mount))
            .collect();
        // KWDB's figures include a directory that is inside a store and on its file system.
        if stores_there.iter().any(|store| Path::new(&series.directory).starts_with(&store.directory)) {
            return Ok(None);
        }
        Ok(Some(SeriesDisk { host, directory: &series.directory, space, is_own: stores_there.is_empty() }))
    }

    /// Returns the disk to which a new node on `host` would write time-series data, even if that is the disk
    /// of its store.
    ///
    /// # Errors
    /// Returns the reason if the disk is unknown.
    pub(crate) fn of_new_host(self, host: &'a HostName) -> Result<SeriesDisk<'a>, String> {
        let (_, file_systems) = self.file_systems(host)?;
        let first = used_for(file_systems, DirectoryUse::TimeSeries)
            .chain(used_for(file_systems, DirectoryUse::Store))
            .next();
        let FileSystem { directory, space, .. } =
            first.ok_or_else(|| format!("the disks of host {host} were not inspected"))?;
        let space = match space {
            Fact::Known(space) => space,
            Fact::Unknown(why) => return Err(format!("{directory} of host {host}: {why}")),
        };

        let mut stores = used_for(file_systems, DirectoryUse::Store).filter_map(|store| store.space.known());
        Ok(SeriesDisk { host, directory, space, is_own: stores.all(|store| store.mount != space.mount) })
    }

    /// Counts the `nodes` that keep time-series data on the same file system and machine as `node`. Returns
    /// at least 1.
    pub(crate) fn sharing<'n>(self, node: &Node, nodes: impl IntoIterator<Item = &'n Node>) -> u64 {
        let disk = |node: &Node| self.of_series(node).ok().flatten();
        disk(node).map_or(1, |own| self.count_same(&own, nodes.into_iter().filter_map(disk)))
    }

    /// Counts the `disks` that are the same file system on the same machine as `own`. Returns at least 1.
    pub(crate) fn count_same(self, own: &SeriesDisk<'_>, disks: impl Iterator<Item = SeriesDisk<'a>>) -> u64 {
        let same = disks.filter(|other| {
            is_same_file_system(own.space, other.space)
                && self.machine_address(other.host) == self.machine_address(own.host)
        });
        (same.count() as u64).max(1)
    }

    fn machine_address(self, host: &HostName) -> Option<String> {
        self.hosts.inventory.hosts.get(host).map(|host| with_port(&host.address).0)
    }

    /// Returns the used bytes of a node's time-series disk, divided evenly among the nodes that share the
    /// disk.
    pub(crate) fn series_bytes(self, node: &Node, series: &SeriesDisk<'_>) -> u64 {
        let present = self.obs.nodes.values().filter(|other| other.class != NodeClass::Removed);
        series.disk().used / self.sharing(node, present)
    }

    /// Returns one line for each of `nodes` whose time-series disk is unknown, with the reason. Empty unless
    /// the cluster has time-series data or one of the nodes has a separate disk for it.
    pub(crate) fn unknown_series(self, nodes: &[&Node]) -> Vec<String> {
        if !self.obs.has_series() && !nodes.iter().any(|node| self.has_own_series_disk(node)) {
            return Vec::new();
        }
        nodes
            .iter()
            .filter_map(|node| Some(format!("{}: {}", node.id, self.of_series(node).err()?)))
            .collect()
    }

    pub(crate) fn first_store(self, node: &Node) -> Option<(&'a HostName, &'a str)> {
        let (host, facts, _) = self.inspected_host(node).ok()?;
        Some((host, &facts.stores.first()?.path))
    }

    fn inspected_host(self, node: &Node) -> Result<(&'a HostName, &'a HostFacts, &'a [FileSystem]), String> {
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

/// Returns the node that uses a store directory, identified by the address that it wrote into the directory.
/// Ignores removed nodes.
pub(super) fn node_of<'a>(obs: &'a Observation, store: &StoreFacts) -> Option<&'a Node> {
    obs.at_address(store.advertised.known()?.as_ref()?).pop()
}

pub(crate) fn store_disks(obs: &Observation, host: &HostName) -> Vec<Option<Disk>> {
    let machine = obs.hosts.get(host).and_then(|facts| facts.known()?.machine.as_deref());
    let stores = machine
        .into_iter()
        .flat_map(|machine| &machine.file_systems)
        .filter(|f| f.purpose == DirectoryUse::Store);
    stores.map(|store| Some(without_reserved_blocks(obs, host, store.space.known()?))).collect()
}

/// Returns a disk's size without reserved blocks, so that its percentage matches that of `df`.
pub(crate) fn without_reserved_blocks(obs: &Observation, host: &HostName, space: &Space) -> Disk {
    let reserved =
        obs.hosts.get(host).and_then(|facts| facts.known()?.setup.reserved_bytes.get(&space.mount));
    Disk { used: 0, room: space.free, size: space.size.saturating_sub(reserved.copied().unwrap_or(0)) }
}

fn is_same_file_system(a: &Space, b: &Space) -> bool {
    // All tmpfs mounts have the same source, so compare mount points too. A real device is the same
    // wherever it is mounted.
    a.source == b.source && (a.mount == b.mount || a.source.starts_with("/dev/"))
}

fn used_for(all: &[FileSystem], purpose: DirectoryUse) -> impl Iterator<Item = &FileSystem> {
    all.iter().filter(move |f| f.purpose == purpose)
}

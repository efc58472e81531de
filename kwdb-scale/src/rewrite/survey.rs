//! Collects what each replica has, from repeated reads that each pick a random replica of every range.
//!
//! A read names the node of each row that it returns. But no query tells the range of a device, and a replica without
//! rows says nothing. So a replica lacks something if enough reads have never shown it there, and some read had none.

use std::collections::{BTreeMap, BTreeSet};

use kwdb_scale_core::topology::NodeId;

pub(super) type Nodes = BTreeSet<NodeId>;
pub(super) type ByNode<V> = BTreeMap<NodeId, V>;
/// The node that has returned a device in each read. The devices of one range share their readers.
pub(super) type Readers = Vec<Option<NodeId>>;

/// So many reads for each replica miss a given one with a chance below 0.05 %.
const READS_PER_REPLICA: usize = 7;
/// If a replica has not been read by this many times the usual reads, the reads are not random.
const PATIENCE: usize = 4;

/// The voters of each range of a table.
#[derive(Clone, Debug, Default)]
pub(super) struct Layout(pub(super) Vec<Nodes>);

impl Layout {
    pub(super) fn most_replicas(&self) -> usize {
        self.0.iter().map(BTreeSet::len).max().unwrap_or_default()
    }

    /// Returns `true` if these are all the replicas of a range.
    pub(super) fn is_whole<'a>(&self, nodes: impl Iterator<Item = &'a NodeId> + Clone) -> bool {
        self.0.iter().any(|voters| voters.iter().eq(nodes.clone()))
    }

    /// Returns the nodes that share a range with all of these.
    pub(super) fn peers_of(&self, nodes: &Nodes) -> Nodes {
        self.0.iter().filter(|voters| voters.is_superset(nodes)).flatten().copied().collect()
    }
}

/// One row of a read. `key` tells the rows of a device apart.
pub(super) struct Sighting<K, V> {
    pub(super) reader: NodeId,
    pub(super) device: String,
    pub(super) key: K,
    pub(super) value: V,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Coverage {
    NeedsMoreReads,
    Enough,
    /// Some replica is never named as a reader.
    Hopeless,
}

pub(super) struct Survey<K, V> {
    pub(super) layout: Layout,
    reads: usize,
    cells: BTreeMap<(String, K), Cell<V>>,
    pub(super) readers: BTreeMap<String, Readers>,
}

struct Cell<V> {
    /// The latest value on each node.
    values: ByNode<V>,
    sightings: usize,
}

impl<K: Ord, V: PartialEq> Survey<K, V> {
    pub(super) fn new(layout: Layout) -> Self {
        Self { layout, reads: 0, cells: BTreeMap::new(), readers: BTreeMap::new() }
    }

    pub(super) fn add_read(&mut self, sightings: Vec<Sighting<K, V>>) {
        for Sighting { reader, device, key, value } in sightings {
            let readers = self.readers.entry(device.clone()).or_default();
            readers.resize(self.reads, None);
            readers.push(Some(reader));

            let cell =
                self.cells.entry((device, key)).or_insert(Cell { values: ByNode::new(), sightings: 0 });
            cell.values.insert(reader, value);
            cell.sightings += 1;
        }

        self.reads += 1;
        for readers in self.readers.values_mut() {
            readers.resize(self.reads, None);
        }
    }

    pub(super) fn coverage(&self) -> Coverage {
        let partial =
            Vec::from_iter(self.cells.values().filter(|cell| !self.layout.is_whole(cell.values.keys())));
        if partial.is_empty() && self.has_seen_every_range() {
            return Coverage::Enough;
        }

        let usual = READS_PER_REPLICA * self.layout.most_replicas();
        let has_unread_replica = partial.iter().any(|cell| cell.sightings == self.reads);
        if self.reads >= usual && !has_unread_replica {
            Coverage::Enough
        } else if self.reads < PATIENCE * usual {
            Coverage::NeedsMoreReads
        } else {
            Coverage::Hopeless
        }
    }

    fn has_seen_every_range(&self) -> bool {
        let always_present = self.readers.values().filter(|readers| !readers.contains(&None));
        BTreeSet::from_iter(always_present).len() >= self.layout.0.len()
    }

    pub(super) fn has_other_reader_than(&self, node: NodeId) -> bool {
        self.readers.values().flatten().flatten().any(|reader| *reader != node)
    }

    pub(super) fn values(&self) -> impl Iterator<Item = (NodeId, &V)> {
        self.cells.values().flat_map(|cell| &cell.values).map(|(node, value)| (*node, value))
    }

    /// Returns the values that differ between replicas, or that some replica lacks.
    pub(super) fn take_uneven(&mut self) -> BTreeMap<(String, K), ByNode<V>> {
        let cells = std::mem::take(&mut self.cells).into_iter().map(|(key, cell)| (key, cell.values));
        let is_even = |values: &ByNode<V>| {
            self.layout.is_whole(values.keys()) && group_by(values, |value| value).len() == 1
        };
        cells.filter(|(_, values)| !is_even(values)).collect()
    }
}

/// Groups the nodes whose values agree in an aspect.
pub(super) fn group_by<'a, V, A: PartialEq>(
    values: &'a ByNode<V>,
    aspect: impl Fn(&'a V) -> A,
) -> Vec<Nodes> {
    let mut groups: Vec<(A, Nodes)> = Vec::new();
    for (node, value) in values {
        let aspect = aspect(value);
        match groups.iter_mut().find(|(other, _)| *other == aspect) {
            Some((_, nodes)) => drop(nodes.insert(*node)),
            None => groups.push((aspect, Nodes::from([*node]))),
        }
    }
    groups.into_iter().map(|(_, nodes)| nodes).collect()
}

//! Finds the replicas of each device of a table, and those that lack it or begin it with another row.
//!
//! A node keeps a device's rows under a number. If it loses a device and keeps those rows, the next new device gets
//! the number, and shows them as its own.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use kwdb_scale_core::topology::NodeId;

use super::statements::{CATCH_UP, Setback, Statements};
use super::survey::{ByNode, Layout, Nodes, Readers, Sighting};
use crate::access::session::{Read, TextRow};

pub(super) struct Devices {
    /// The time of the oldest row as text, for each device that a replica lacks or begins at another time.
    pub(super) uneven: BTreeMap<String, ByNode<String>>,
    /// The time of the oldest row on each node that has any.
    pub(super) oldest_rows: ByNode<Timestamp>,
    /// An index into `ranges`.
    range_of: BTreeMap<String, usize>,
    ranges: Vec<SeenRange>,
}

#[derive(Default)]
struct SeenRange {
    /// If a replica has returned no device at all, these are the nodes that may hold it too.
    replicas: Nodes,
    lacking_a_device: Nodes,
}

impl Statements<'_> {
    pub(super) async fn find_devices(&mut self) -> Result<Devices, Setback> {
        let target = self.target;
        let read = Read::Devices(&target.table);
        let mut survey = self.survey(read, parse_device).await?;
        let mut oldest_rows = ByNode::new();
        for (node, time) in survey.values() {
            let time = time.parse().unwrap_or(Timestamp::MIN);
            oldest_rows.entry(node).and_modify(|oldest| *oldest = time.min(*oldest)).or_insert(time);
        }

        let mut uneven = survey.take_uneven();

        // Clients add devices, and a retention moves the oldest row.
        if !uneven.is_empty() {
            tokio::time::sleep(CATCH_UP).await;
            let again = self.survey(read, parse_device).await?.take_uneven();
            uneven.retain(|key, oldest| again.get(key) == Some(oldest));
        }

        let uneven = uneven.into_iter().map(|((device, ()), oldest)| (device, oldest)).collect();
        Ok(Devices { oldest_rows, ..Devices::new(uneven, &survey.readers, &survey.layout) })
    }
}

impl Devices {
    fn new(
        uneven: BTreeMap<String, ByNode<String>>,
        readers: &BTreeMap<String, Readers>,
        layout: &Layout,
    ) -> Self {
        let mut patterns = Vec::from_iter(BTreeSet::from_iter(readers.values()));
        patterns.sort_by_key(|pattern| pattern.iter().filter(|reader| reader.is_none()).count());

        // The fullest pattern of a range stands for it, and comes first.
        let index_of = |own: &Readers| patterns.iter().position(|fuller| is_of_same_range(own, fuller));
        let indices = BTreeMap::from_iter(patterns.iter().filter_map(|own| Some((*own, index_of(own)?))));
        let range_of = readers.iter().filter_map(|(device, own)| Some((device.clone(), *indices.get(own)?)));

        let seen_range = |pattern: &&Readers| {
            let seen = Nodes::from_iter(pattern.iter().flatten().copied());
            let replicas = if layout.is_whole(seen.iter()) { seen } else { layout.peers_of(&seen) };
            SeenRange { replicas, lacking_a_device: Nodes::new() }
        };
        let range_of = BTreeMap::from_iter(range_of);
        let mut ranges = Vec::from_iter(patterns.iter().map(seen_range));

        for (device, oldest) in &uneven {
            if let Some(range) = range_of.get(device).and_then(|index| ranges.get_mut(*index)) {
                range
                    .lacking_a_device
                    .extend(range.replicas.iter().filter(|node| !oldest.contains_key(node)));
            }
        }
        Self { uneven, oldest_rows: ByNode::new(), range_of, ranges }
    }

    fn range(&self, device: &str) -> Option<&SeenRange> {
        self.ranges.get(*self.range_of.get(device)?)
    }

    /// Returns the replicas of a device that are not among the `holders` of some of its rows.
    pub(super) fn replicas_besides(&self, device: &str, holders: &Nodes) -> Nodes {
        self.range(device).map(|range| &range.replicas - holders).unwrap_or_default()
    }

    /// Returns the nodes whose replica of this device's range lacks any device.
    pub(super) fn lacking_a_neighbour_of(&self, device: &str) -> Nodes {
        self.range(device).map(|range| range.lacking_a_device.clone()).unwrap_or_default()
    }

    pub(super) fn replicas_without(&self, device: &str) -> Nodes {
        let Some(oldest) = self.uneven.get(device) else { return Nodes::new() };
        self.replicas_besides(device, &oldest.keys().copied().collect())
    }
}

/// Returns `true` if the readers agree, except where `own` has none because that reader lacks its device.
fn is_of_same_range(own: &Readers, fuller: &Readers) -> bool {
    own.iter()
        .zip(fuller)
        .all(|(reader, other)| reader == other || (reader.is_none() && !own.contains(other)))
}

fn parse_device(row: TextRow) -> Option<Sighting<(), String>> {
    let [reader, device, oldest] = row.try_into().ok()?;
    Some(Sighting { reader: NodeId(reader?.parse().ok()?), device: device?, key: (), value: oldest? })
}

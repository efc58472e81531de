//! Decides from which replicas rows may be copied, and what is left to a person.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use kwdb_scale_core::comparison::rewrite::Source;

use super::devices::Devices;
use super::differences::{Difference, Fate, Kind, MOST_NAMED, Times, hull};
use super::doubt::{DoubtKind, Doubts};
use super::periods::{Span, merge, shift};
use super::survey::{ByNode, Nodes, group_by};

pub(super) enum Trust {
    /// A person has named these nodes.
    Named(Nodes),
    /// The nodes that had all rows of each device before the first write. A write can make a replica show false
    /// rows, so they are never judged anew.
    Judged { sources: BTreeMap<String, Nodes>, lost: Vec<Span> },
}

/// The work of one repeated statement.
#[derive(Debug)]
pub(super) struct RowCopy {
    pub(super) source: Source,
    pub(super) times: Times,
    pub(super) devices: BTreeSet<String>,
    /// `true` if the statement must leave all other devices alone.
    pub(super) is_exclusive: bool,
    pub(super) rows: u64,
}

/// Tests that all differences of a table look like inserts that a power cut has lost.
pub(super) fn judge<'a>(
    differences: impl Iterator<Item = &'a Difference>,
    devices: &Devices,
    last_minutes: Vec<Span>,
) -> Result<Trust, Doubts> {
    let mut doubts = Doubts::default();
    let mut gaps: BTreeMap<&str, Vec<&Difference>> = BTreeMap::new();
    let mut lost = last_minutes;
    let mut deleted = BTreeSet::new();
    for difference in differences {
        match (difference.kind, &difference.fate) {
            (Kind::Values, _) => doubts.add(DoubtKind::OtherValues, difference, devices),
            (Kind::Tags, _) => doubts.add(DoubtKind::OtherTags, difference, devices),
            (Kind::Missing, Fate::Unknown) => doubts.add(DoubtKind::NotBeforeCut, difference, devices),
            (Kind::Missing, Fate::Deleted(_)) => {
                doubts.add(DoubtKind::Deleted, difference, devices);
                deleted.insert(difference.device.as_str());
            }
            (Kind::Missing, Fate::Lost) => {
                gaps.entry(&difference.device).or_default().push(difference);
                lost.push(span_of(&difference.times));
            }
        }
    }

    let lost = merge(lost);
    doubt_uneven_devices(devices, &lost, &deleted, &mut doubts);

    let mut sources = BTreeMap::new();
    let mut lost_inserts = Vec::new();
    for (device, gaps) in gaps {
        match choose_sources(device, &gaps, devices) {
            Ok(nodes) => {
                sources.insert(device.to_owned(), nodes);
                lost_inserts.extend(gaps);
            }
            Err(kind) => doubts.add_all(kind, &gaps, devices),
        }
    }
    if doubts.is_empty() {
        return Ok(Trust::Judged { sources, lost });
    }

    // Trust would copy these too, so the person must see them.
    doubts.add_all(DoubtKind::HeldBack, &lost_inserts, devices);
    Err(doubts)
}

/// Even a person's trust copies no row that is known to be deleted.
pub(super) fn trust_unless_deleted<'a>(
    differences: impl Iterator<Item = &'a Difference>,
    devices: &Devices,
    trusted: &Nodes,
) -> Result<Trust, Doubts> {
    let mut doubts = Doubts::default();
    for difference in differences.filter(|difference| matches!(difference.fate, Fate::Deleted(_))) {
        doubts.add(DoubtKind::Deleted, difference, devices);
    }
    if doubts.is_empty() { Ok(Trust::Named(trusted.clone())) } else { Err(doubts) }
}

/// The `spans` are [merged](merge).
pub(super) fn lies_in(spans: &[Span], times: &Times) -> bool {
    let ended_before = spans.partition_point(|span| span.end <= *times.start());
    spans.get(ended_before).is_some_and(|span| span.contains(times.start()) && span.contains(times.end()))
}

pub(super) fn span_of(times: &Times) -> Span {
    *times.start()..shift(*times.end(), SignedDuration::from_nanos(1))
}

fn doubt_uneven_devices(devices: &Devices, lost: &[Span], deleted: &BTreeSet<&str>, doubts: &mut Doubts) {
    for (device, oldest) in devices.uneven.iter().filter(|(device, _)| !deleted.contains(device.as_str())) {
        let groups = group_by(oldest, |time| time);
        let first = first_time(oldest);
        let is_new = first.is_some_and(|at| lies_in(lost, &(at..=at)));

        if groups.len() > 1 {
            doubts.add_device(DoubtKind::OtherOldestRow, device, groups, devices, first);
        } else if !is_new {
            doubts.add_device(DoubtKind::NotBeforeCut, device, groups, devices, first);
        }
    }
}

/// Returns the nodes that have all rows of a device, and lack no device of its range.
fn choose_sources(device: &str, gaps: &[&Difference], devices: &Devices) -> Result<Nodes, DoubtKind> {
    let mut holders = Vec::from_iter(gaps.iter().map(|gap| gap.holders()));
    holders.sort_by_key(Nodes::len);
    if !holders.is_sorted_by(Nodes::is_subset) {
        return Err(DoubtKind::Crosswise);
    }

    let fullest = holders.into_iter().next().unwrap_or_default();
    let sources = &fullest - &devices.lacking_a_neighbour_of(device);
    if sources.is_empty() { Err(DoubtKind::SourceLacksDevice) } else { Ok(sources) }
}

impl Trust {
    /// Returns the copies that remove the differences of one slice, and adds a doubt for each that none can remove.
    pub(super) fn plan_copies(
        &self,
        differences: &[Difference],
        devices: &Devices,
        doubts: &mut Doubts,
    ) -> Vec<RowCopy> {
        let mut by_nodes: BTreeMap<&Nodes, Vec<&Difference>> = BTreeMap::new();
        for difference in differences {
            match self.find_sources(difference, devices) {
                Ok(nodes) => by_nodes.entry(nodes).or_default().push(difference),
                Err(Some(kind)) => doubts.add(kind, difference, devices),
                Err(None) => {}
            }
        }

        let is_exclusive = matches!(self, Self::Judged { .. });
        let mut copies = Vec::new();
        for (nodes, mut differences) in by_nodes {
            differences.sort_by_key(|difference| &difference.device);
            let by_device = Vec::from_iter(differences.chunk_by(|one, other| one.device == other.device));
            let most_devices = if is_exclusive { MOST_NAMED } else { usize::MAX };
            copies.extend(
                by_device.chunks(most_devices).filter_map(|chunk| copy(nodes, &chunk.concat(), is_exclusive)),
            );
        }
        copies
    }

    /// Fails with `None` for a difference that has come up since the judgement. The table then ends as short, and
    /// the next rewrite judges it.
    fn find_sources(&self, difference: &Difference, devices: &Devices) -> Result<&Nodes, Option<DoubtKind>> {
        match self {
            Self::Named(nodes) => {
                let trusted_groups = difference.groups.iter().filter(|group| !group.is_disjoint(nodes));
                match (difference.kind, trusted_groups.count()) {
                    (Kind::Tags, _) => Err(Some(DoubtKind::OtherTags)),
                    (_, 0) => Err(Some(DoubtKind::Untrusted)),
                    (_, 1) => Ok(nodes),
                    _ => Err(Some(DoubtKind::OtherValues)),
                }
            }
            Self::Judged { sources, lost } => {
                let nodes = sources.get(&difference.device).ok_or(None)?;
                let is_gap = difference.kind == Kind::Missing && difference.holders().is_superset(nodes);
                if is_gap && lies_in(lost, &difference.times) {
                    return Ok(nodes);
                }

                let was_missing = !devices.replicas_without(&difference.device).is_empty();
                Err((was_missing && !is_gap).then_some(DoubtKind::FalseRows))
            }
        }
    }
}

/// Doubts each device that a replica has only just got, and that has an older row there than it had anywhere before.
pub(super) fn doubt_revived_rows(before: &Devices, after: &Devices, doubts: &mut Doubts) {
    for (device, oldest) in &after.uneven {
        let true_oldest = before.uneven.get(device).and_then(first_time);
        let has_got_it = before.replicas_without(device).iter().any(|node| oldest.contains_key(node));

        if has_got_it && first_time(oldest) < true_oldest {
            let groups = group_by(oldest, |time| time);
            doubts.add_device(DoubtKind::FalseRows, device, groups, after, first_time(oldest));
        }
    }
}

fn first_time(oldest: &ByNode<String>) -> Option<Timestamp> {
    oldest.values().filter_map(|time| time.parse().ok()).min()
}

fn copy(nodes: &Nodes, differences: &[&Difference], is_exclusive: bool) -> Option<RowCopy> {
    let overwrites = differences.iter().any(|difference| difference.kind == Kind::Values);
    Some(RowCopy {
        source: Source { nodes: nodes.clone(), overwrites },
        times: hull(differences.iter().map(|difference| difference.times.clone()))?,
        devices: differences.iter().map(|difference| difference.device.clone()).collect(),
        is_exclusive,
        rows: differences.iter().map(|difference| difference.rows).sum(),
    })
}

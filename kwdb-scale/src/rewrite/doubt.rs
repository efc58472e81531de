//! The differences between replicas that a rewrite leaves to a person.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use jiff::{RoundMode, Timestamp, TimestampRound, Unit};
use kwdb_scale_core::topology::{NodeId, format_node_ids};
use serde::Serialize;

use super::devices::Devices;
use super::differences::{Difference, Fate};
use super::survey::Nodes;

const ITEMS_SHOWN: usize = 5;

/// A difference between the replicas of a table that a rewrite has not removed, because it cannot tell which is right.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Doubt {
    /// The reason.
    pub kind: DoubtKind,
    /// The nodes that have the rows. Those of one group agree, and differ from those of another.
    pub groups: Vec<BTreeSet<NodeId>>,
    /// The nodes that lack the rows. If a replica is empty, these are all nodes that may hold it.
    pub lacking: BTreeSet<NodeId>,
    /// The devices, each by its primary tags, as SQL.
    pub devices: BTreeSet<String>,
    /// The start of each hour with such rows.
    pub hours: BTreeSet<Timestamp>,
    /// The number of rows. A comparison of only the oldest rows adds none.
    pub rows: u64,
    /// For [deleted](DoubtKind::Deleted) rows, the statements that delete them on all replicas, and no other rows.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub statements: Vec<String>,
}

/// The reason for a [`Doubt`].
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum DoubtKind {
    /// A node shows rows of other devices under one that it had lost. It must leave the cluster.
    FalseRows,
    /// A replica shows that a client has deleted the rows, so those that have them have lost that `DELETE`.
    Deleted,
    /// Replicas have different values for one key. One may have lost a correction.
    OtherValues,
    /// Replicas have different tags for one device. One may have lost an `UPDATE`.
    OtherTags,
    /// A device begins with different rows. One replica may show false rows, or may have lost a `DELETE`.
    OtherOldestRow,
    /// Each of two replicas has rows of a device that the other lacks.
    Crosswise,
    /// Nothing shows that a power cut has taken the rows. A copy may have arrived short, or the other replicas may have
    /// lost a `DELETE`.
    NotBeforeCut,
    /// The only replica with all rows of a device lacks another device, so its rows may be false.
    SourceLacksDevice,
    /// Rows are only on nodes that the caller has not [trusted](crate::RowStatus::trust).
    Untrusted,
    /// These rows look like lost inserts, but the table has another doubt.
    HeldBack,
}

/// Gathers the differences of one kind between the same nodes.
#[derive(Debug, Default)]
pub(super) struct Doubts(BTreeMap<(DoubtKind, Vec<Nodes>, Nodes), Doubt>);

impl Doubts {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn contains(&self, kind: DoubtKind) -> bool {
        self.0.values().any(|doubt| doubt.kind == kind)
    }

    pub(super) fn add(&mut self, kind: DoubtKind, difference: &Difference, devices: &Devices) {
        let Difference { device, groups, times, rows, .. } = difference;
        let doubt = self.entry(kind, device, groups.clone(), devices);
        doubt.hours.insert(start_of_hour(*times.start()));
        doubt.rows += rows;
        if let Fate::Deleted(Some(statement)) = &difference.fate {
            doubt.statements.push(statement.clone());
        }
    }

    pub(super) fn add_all(&mut self, kind: DoubtKind, differences: &[&Difference], devices: &Devices) {
        for difference in differences {
            self.add(kind, difference, devices);
        }
    }

    pub(super) fn add_device(
        &mut self,
        kind: DoubtKind,
        device: &str,
        groups: Vec<Nodes>,
        devices: &Devices,
        oldest_row: Option<Timestamp>,
    ) {
        self.entry(kind, device, groups, devices).hours.extend(oldest_row.map(start_of_hour));
    }

    fn entry(&mut self, kind: DoubtKind, device: &str, groups: Vec<Nodes>, devices: &Devices) -> &mut Doubt {
        let lacking = devices.replicas_besides(device, &groups.iter().flatten().copied().collect());
        let doubt = self.0.entry((kind, groups.clone(), lacking.clone())).or_insert(Doubt {
            kind,
            groups,
            lacking,
            devices: BTreeSet::new(),
            hours: BTreeSet::new(),
            rows: 0,
            statements: Vec::new(),
        });
        doubt.devices.insert(device.to_owned());
        doubt
    }

    pub(super) fn into_list(self) -> Vec<Doubt> {
        self.0.into_values().collect()
    }
}

fn start_of_hour(at: Timestamp) -> Timestamp {
    at.round(TimestampRound::new().smallest(Unit::Hour).mode(RoundMode::Floor)).unwrap_or(at)
}

impl DoubtKind {
    /// Returns what a person does about such a doubt. The wording may change.
    pub fn cure(self) -> &'static str {
        match self {
            Self::FalseRows => {
                "the node that had lost these devices now shows false rows under them, so it must leave before any rewrite without --trust: see \"Remove a \
                 node with false rows\" in docs/power-cuts.md"
            }
            Self::Deleted => {
                "repeat that DELETE, or run the listed statements; then run kwscale rewrite-rows again"
            }
            Self::OtherValues => {
                "write the right values again, or name the nodes that have them: kwscale rewrite-rows --trust NODES"
            }
            Self::HeldBack => {
                "the lost inserts are written once the other differences of their table are gone"
            }
            Self::OtherTags => "repeat the UPDATE of those tags, and then run kwscale rewrite-rows again",
            Self::OtherOldestRow | Self::Crosswise | Self::SourceLacksDevice => {
                "a node may show false rows; name only the nodes whose rows are right: kwscale rewrite-rows --trust NODES"
            }
            Self::NotBeforeCut => {
                "if those rows were deleted, repeat the DELETE; otherwise name the nodes that have them: kwscale \
                 rewrite-rows --trust NODES"
            }
            Self::Untrusted => {
                "a rewrite deletes nothing; if those rows were deleted, repeat the DELETE; if they are right, trust their \
                 nodes too; if they are false, their node must leave: see \"Remove a node with false rows\" in \
                 docs/power-cuts.md"
            }
        }
    }
}

impl fmt::Display for Doubt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = |nodes: &Nodes| format_node_ids(&Vec::from_iter(nodes.iter().copied()));
        let groups = Vec::from_iter(self.groups.iter().map(names)).join(" and on ");
        let rows = match self.rows {
            0 => "the oldest rows".to_owned(),
            1 => "1 row".to_owned(),
            rows => format!("{rows} rows"),
        };

        match self.kind {
            DoubtKind::OtherTags => write!(f, "the tags differ on {groups}")?,
            _ if self.groups.len() > 1 => write!(f, "{rows}: different on {groups}")?,
            _ => write!(f, "{rows}: on {groups}")?,
        }
        if !self.lacking.is_empty() {
            write!(f, ", and not on {}", names(&self.lacking))?;
        }
        f.write_str(match self.kind {
            DoubtKind::FalseRows => "; the write has uncovered false rows",
            DoubtKind::Crosswise => "; each of two replicas has rows that the other lacks",
            DoubtKind::NotBeforeCut => "; nothing shows that a power cut has taken them",
            DoubtKind::Deleted => "; a client has deleted them",
            DoubtKind::SourceLacksDevice => "; the fullest replica lacks another device",
            DoubtKind::HeldBack => "; that looks like a lost insert",
            DoubtKind::Untrusted => "; no trusted node has that",
            DoubtKind::OtherValues | DoubtKind::OtherTags | DoubtKind::OtherOldestRow => "",
        })?;

        write!(f, "\n    devices: {}", abridge_devices(&self.devices))?;
        let hours = self.hours.iter().map(|hour| hour.strftime("%Y-%m-%d %H:00").to_string());
        write!(f, "\n    hours (UTC): {}", abridge(hours))?;

        for statement in self.statements.iter().take(ITEMS_SHOWN) {
            write!(f, "\n    {statement}")?;
        }
        match self.statements.len().saturating_sub(ITEMS_SHOWN) {
            0 => Ok(()),
            more => write!(f, "\n    and {more} more statements, which --format json lists"),
        }
    }
}

pub(super) fn abridge_devices(devices: &BTreeSet<String>) -> String {
    abridge(devices.iter().map(|device| format!("({device})")))
}

fn abridge(mut items: impl ExactSizeIterator<Item = String> + DoubleEndedIterator) -> String {
    if items.len() <= ITEMS_SHOWN {
        return Vec::from_iter(items).join(", ");
    }

    let last = items.next_back().unwrap_or_default();
    let first = Vec::from_iter(items.by_ref().take(ITEMS_SHOWN - 1)).join(", ");
    format!("{first}, and {} more up to {last}", items.len() + 1)
}

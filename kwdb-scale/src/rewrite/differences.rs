//! Finds the rows in which the replicas of a table differ, by hashes that the servers compute.
//!
//! A period of a device is divided until each replica has either the same rows in it, or none. A difference counts
//! only if a second survey shows it unchanged, which leaves out what clients write and what a retention removes.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use jiff::{SignedDuration, Timestamp};
use kwdb_scale_core::topology::NodeId;

use super::periods::Span;
use super::statements::{CATCH_UP, Setback, Statements};
use super::survey::{ByNode, Nodes, Sighting, Survey, group_by};
use crate::access::session::{Part, Read, TextRow};

/// In the last, each row is a period.
const LENGTHS: [Option<SignedDuration>; 4] = [
    Some(SignedDuration::from_hours(1)),
    Some(SignedDuration::from_mins(1)),
    Some(SignedDuration::from_secs(1)),
    None,
];
/// A statement names at most this many devices.
pub(super) const MOST_NAMED: usize = 2000;

/// The times of the first and the last of some rows.
pub(super) type Times = RangeInclusive<Timestamp>;

#[derive(Clone, Debug)]
pub(super) struct Difference {
    pub(super) kind: Kind,
    pub(super) device: String,
    pub(super) times: Times,
    pub(super) rows: u64,
    /// The nodes of a group agree. If rows are missing, the only group has them.
    pub(super) groups: Vec<Nodes>,
    /// The start of the period that has those rows, and its length.
    pub(super) period: Timestamp,
    pub(super) length: Option<SignedDuration>,
    pub(super) fate: Fate,
}

/// The reason why rows are missing.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Fate {
    Unknown,
    Lost,
    /// The replicas that have them have lost a `DELETE`. This statement deletes them, and no other rows.
    Deleted(Option<String>),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Kind {
    Missing,
    Values,
    Tags,
}

impl Difference {
    pub(super) fn holders(&self) -> Nodes {
        self.groups.iter().flatten().copied().collect()
    }
}

#[derive(Debug, PartialEq)]
struct Digest {
    rows: u64,
    times: Times,
    values: String,
    tags: String,
}

/// By device and start of the period.
type Uneven = BTreeMap<(String, Timestamp), ByNode<Digest>>;

/// The periods to divide, as the time of the last row by the device and the time of the first.
#[derive(Default)]
struct ToDivide(BTreeMap<(String, Timestamp), Timestamp>);

impl ToDivide {
    fn contains(&self, device: &str, at: Timestamp) -> bool {
        let before = self.0.range(..=(device.to_owned(), at)).next_back();
        before.is_some_and(|((other, _), last)| other == device && at <= *last)
    }

    fn part(&self) -> Option<Part> {
        let times = hull(self.0.iter().map(|((_, first), last)| *first..=*last))?;
        let mut devices = Vec::from_iter(self.0.keys().map(|(device, _)| device.clone()));
        devices.dedup();
        Some(Part { devices: (devices.len() <= MOST_NAMED).then_some(devices), ..Part::within(times) })
    }
}

pub(super) fn hull(times: impl Iterator<Item = Times>) -> Option<Times> {
    times.reduce(|all, more| *all.start().min(more.start())..=*all.end().max(more.end()))
}

impl Statements<'_> {
    pub(super) async fn find_differences(&mut self, slice: &Span) -> Result<Vec<Difference>, Setback> {
        let mut differences = Vec::new();
        let mut part = Part::within(slice.clone());
        let mut divided: Option<ToDivide> = None;

        for length in LENGTHS {
            let mut survey = self.survey_digests(&part, length).await?;
            let mut uneven = survey.take_uneven();
            if let Some(divided) = &divided {
                uneven.retain(|(device, _), digests| {
                    digests.values().any(|digest| divided.contains(device, *digest.times.start()))
                });
            }

            let is_first = divided.is_none();
            let may_be_final = |digests: &ByNode<Digest>| {
                length.is_none()
                    || group_by_rows(digests).len() == 1
                    || (is_first && group_by_tags(digests).len() > 1)
            };
            let mut again = None;
            if uneven.values().any(may_be_final) {
                tokio::time::sleep(CATCH_UP).await;
                again = Some(self.survey_digests(&part, length).await?.take_uneven());
            }

            let level = Level { survey: &survey, again, is_first, length };
            let to_divide = level.sort_out(uneven, &mut differences);
            let Some(next) = to_divide.part() else { break };
            part = next;
            divided = Some(to_divide);
        }
        Ok(differences)
    }

    async fn survey_digests(
        &mut self,
        part: &Part,
        length: Option<SignedDuration>,
    ) -> Result<Survey<Timestamp, Digest>, Setback> {
        let target = self.target;
        self.survey(Read::Digests(&target.table, part, length), parse_digest).await
    }
}

/// The surveys of the periods of one length.
struct Level<'a> {
    survey: &'a Survey<Timestamp, Digest>,
    /// `None` if all periods must be divided anyway.
    again: Option<Uneven>,
    is_first: bool,
    length: Option<SignedDuration>,
}

impl Level<'_> {
    /// Adds the lasting differences, and returns the periods that need a closer look.
    fn sort_out(&self, uneven: Uneven, differences: &mut Vec<Difference>) -> ToDivide {
        let mut to_divide = ToDivide::default();
        for (key, digests) in uneven {
            let has_lasted = match self.again.as_ref().map(|again| again.get(&key)) {
                Some(None) => continue,
                Some(Some(later)) => *later == digests,
                None => false,
            };
            let Some(times) = hull(digests.values().map(|digest| digest.times.clone())) else { continue };
            let rows = digests.values().map(|digest| digest.rows).max().unwrap_or_default();
            let mut add = |kind, groups| {
                differences.push(Difference {
                    kind,
                    device: key.0.clone(),
                    times: times.clone(),
                    rows,
                    groups,
                    period: key.1,
                    length: self.length,
                    fate: Fate::Unknown,
                });
            };

            // Tags belong to the device, so shorter periods would only repeat their difference.
            let by_tags = group_by_tags(&digests);
            let tags_of =
                |digests: &ByNode<Digest>| Vec::from_iter(digests.values().map(|digest| digest.tags.clone()));
            let later = self.again.as_ref().and_then(|again| again.get(&key));
            if self.is_first
                && by_tags.len() > 1
                && later.is_some_and(|later| tags_of(later) == tags_of(&digests))
            {
                add(Kind::Tags, by_tags);
            }

            let by_rows = group_by_rows(&digests);
            if by_rows.len() == 1 && self.survey.layout.is_whole(digests.keys()) {
                continue;
            }
            if has_lasted && by_rows.len() == 1 {
                add(Kind::Missing, by_rows);
            } else if has_lasted && self.length.is_none() {
                add(Kind::Values, by_rows);
            } else {
                to_divide.0.insert((key.0, *times.start()), *times.end());
            }
        }
        to_divide
    }
}

fn group_by_rows(digests: &ByNode<Digest>) -> Vec<Nodes> {
    group_by(digests, |digest| (digest.rows, &digest.values))
}

fn group_by_tags(digests: &ByNode<Digest>) -> Vec<Nodes> {
    group_by(digests, |digest| &digest.tags)
}

fn parse_digest(row: TextRow) -> Option<Sighting<Timestamp, Digest>> {
    let [reader, device, period, rows, first, last, values, tags] = row.try_into().ok()?;
    let times = first?.parse().ok()?..=last?.parse().ok()?;
    Some(Sighting {
        reader: NodeId(reader?.parse().ok()?),
        device: device?,
        key: period?.parse().ok()?,
        value: Digest { rows: rows?.parse().ok()?, times, values: values?, tags: tags? },
    })
}

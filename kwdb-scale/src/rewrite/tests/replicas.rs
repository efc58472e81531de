//! One table whose replicas have single rows, behind sessions that read a random replica of each range.

use std::collections::BTreeMap;
use std::ops::{RangeBounds as _, RangeInclusive};
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use jiff::{SignedDuration, Timestamp};
use kwdb_scale_core::comparison::rewrite::Source;
use kwdb_scale_core::ports::PortError;
use kwdb_scale_core::topology::NodeId;

use crate::access::session::{Part, Read, Session, TextRows, Write};

/// A device's values on one node, by time.
pub(super) type Rows = BTreeMap<Timestamp, i64>;

#[derive(Default)]
pub(super) struct Replicas {
    /// The voters of each range. The devices take turns in the ranges.
    pub(super) ranges: Vec<Vec<NodeId>>,
    pub(super) rows: BTreeMap<(usize, NodeId), Rows>,
    /// The rows that a node shows under a device as soon as it gets that device.
    pub(super) orphans: BTreeMap<(usize, NodeId), Rows>,
    pub(super) tags: BTreeMap<(usize, NodeId), i64>,
    /// When a node has written a row of a device, if that was not at the row's own time.
    pub(super) written: BTreeMap<(usize, NodeId, Timestamp), Timestamp>,
    pub(super) deletions: Vec<Deletion>,
    pub(super) arrivals: BTreeMap<NodeId, Timestamp>,
    pub(super) names_gateway_as_reader: bool,
    pub(super) balancing_off_since: Option<Timestamp>,
    /// Runs before each statement, with its number.
    pub(super) client: Option<fn(&mut Self, i64)>,
    statements: i64,
    random: u64,
}

pub(super) struct Deletion {
    pub(super) device: usize,
    pub(super) node: NodeId,
    pub(super) at: Timestamp,
    pub(super) span: RangeInclusive<Timestamp>,
}

/// The rows of a device that a scan has returned.
struct Scanned {
    device: usize,
    reader: NodeId,
    rows: Rows,
}

impl Replicas {
    pub(super) fn new(ranges: Vec<Vec<NodeId>>) -> Self {
        Self { ranges, ..Self::default() }
    }

    pub(super) fn holders(&self, device: usize) -> Vec<NodeId> {
        self.ranges[device % self.ranges.len()].clone()
    }

    pub(super) fn insert(&mut self, device: usize, at: Timestamp, value: i64) {
        for node in self.holders(device) {
            let revived = self.orphans.remove(&(device, node)).unwrap_or_default();
            let rows = self.rows.entry((device, node)).or_default();
            rows.extend(revived);
            rows.insert(at, value);
        }
    }

    fn draw_readers(&mut self) -> Vec<NodeId> {
        let mut readers = Vec::new();
        for voters in &self.ranges {
            self.random =
                self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            readers.push(voters[(self.random >> 33) as usize % voters.len()]);
        }
        readers
    }

    fn scan(&mut self, part: &Part, gateway: NodeId) -> Vec<Scanned> {
        let readers = self.draw_readers();
        let mut scanned = Vec::new();
        for (&(device, node), rows) in &self.rows {
            let is_named = part.devices.as_ref().is_none_or(|names| names.contains(&device.to_string()));
            let mut rows = rows.clone();
            rows.retain(|at, _| part.window.contains(at));

            if readers[device % readers.len()] == node && is_named && !rows.is_empty() {
                let reader = if self.names_gateway_as_reader { gateway } else { node };
                scanned.push(Scanned { device, reader, rows });
            }
        }
        scanned
    }

    fn begin_statement(&mut self) {
        self.statements += 1;
        if let Some(client) = self.client {
            client(self, self.statements);
        }
    }

    fn answer(&mut self, read: Read<'_>, gateway: NodeId) -> TextRows {
        match read {
            Read::Definition(_) | Read::SpecialRows(..) => Vec::new(),
            Read::BalancingOffSince => Vec::from_iter(self.balancing_off_since.map(|since| text(&[&since]))),
            Read::NewestTime(_, part) => {
                let times = self.scan(part, gateway).into_iter().flat_map(|scanned| scanned.rows.into_keys());
                Vec::from_iter(times.max().map(|newest| text(&[&newest])))
            }
            Read::CountsByPeriod(_, part, length) => {
                let mut counts: BTreeMap<Timestamp, u64> = BTreeMap::new();
                for at in self.scan(part, gateway).iter().flat_map(|scanned| scanned.rows.keys()) {
                    *counts.entry(period_of(*at, Some(length))).or_default() += 1;
                }
                counts.iter().map(|(start, count)| text(&[start, count])).collect()
            }
            Read::Devices(_) => {
                let row = |Scanned { device, reader, rows }| {
                    text(&[&reader.0, &device, rows.keys().next().unwrap()])
                };
                let without_rows = [text(&[&gateway.0, &"emptied"]), vec![None]].concat();
                self.scan(&Part::ALL, gateway).into_iter().map(row).chain([without_rows]).collect()
            }
            Read::Digests(_, part, length) => {
                self.scan(part, gateway).iter().flat_map(|scanned| self.digest(scanned, length)).collect()
            }
            Read::WritesByHour(_, written) => {
                let mut counts: BTreeMap<Timestamp, u64> = BTreeMap::new();
                for ((_, hour), times) in self.scan_writes(&Part::ALL, Some(SignedDuration::from_hours(1))) {
                    *counts.entry(hour).or_default() +=
                        times.iter().filter(|at| written.contains(at)).count() as u64;
                }
                counts
                    .iter()
                    .filter(|(_, count)| **count > 0)
                    .map(|(hour, count)| text(&[hour, count]))
                    .collect()
            }
            Read::WriteTimes(_, part, since, length) => {
                let mut rows = Vec::new();
                for ((device, period), mut times) in self.scan_writes(part, length) {
                    times.retain(|at| *at >= since);
                    if let (Some(first), Some(last)) = (times.iter().min(), times.iter().max()) {
                        rows.push(text(&[
                            &device,
                            &period,
                            &times.len(),
                            &first.as_nanosecond(),
                            &last.as_nanosecond(),
                        ]));
                    }
                }
                rows
            }
            Read::Deletions(_, since) => self.scan_deletions(since),
            Read::Arrivals(_) => self.arrivals.iter().map(|(node, at)| text(&[&node.0, at])).collect(),
        }
    }

    /// Returns the times of the writes, by device and period.
    fn scan_writes(
        &mut self,
        part: &Part,
        length: Option<SignedDuration>,
    ) -> BTreeMap<(usize, Timestamp), Vec<Timestamp>> {
        let mut writes: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for Scanned { device, reader, rows } in self.scan(part, NodeId(1)) {
            for at in rows.into_keys() {
                let written = self.written.get(&(device, reader, at)).copied().unwrap_or(at);
                writes.entry((device, period_of(at, length))).or_default().push(written);
            }
        }
        writes
    }

    fn scan_deletions(&mut self, since: Timestamp) -> TextRows {
        let readers = self.draw_readers();
        let hex = |at: &Timestamp| format!("{:016x}", at.as_millisecond().swap_bytes());

        let mut rows = Vec::new();
        for Deletion { device, node, at, span } in &self.deletions {
            if readers[device % readers.len()] == *node && *at >= since {
                let event = hex(span.start()) + &hex(span.end());
                rows.push(text(&[&node.0, device, &at.as_nanosecond(), &event, &format!("DELETE {device}")]));
            }
        }
        rows
    }

    fn digest(&self, Scanned { device, reader, rows }: &Scanned, length: Option<SignedDuration>) -> TextRows {
        let tags = self.tags.get(&(*device, *reader)).copied().unwrap_or_default();
        let digest = |rows: &[(&Timestamp, &i64)]| {
            let first = rows[0].0;
            let last = rows[rows.len() - 1].0;
            let values = format!("{rows:?}");
            text(&[&reader.0, device, &period_of(*first, length), &rows.len(), first, last, &values, &tags])
        };

        let rows = Vec::from_iter(rows);
        rows.chunk_by(|one, next| period_of(*one.0, length) == period_of(*next.0, length))
            .map(digest)
            .collect()
    }

    fn copy(&mut self, part: &Part, source: &Source, gateway: NodeId) -> u64 {
        let first = self.scan(part, gateway);
        let second = self.scan(part, gateway);

        let mut written = 0;
        for Scanned { device, rows, .. } in
            first.into_iter().filter(|scanned| source.nodes.contains(&scanned.reader))
        {
            let other = second.iter().find(|scanned| scanned.device == device);
            for (at, value) in rows {
                let present = other.and_then(|scanned| scanned.rows.get(&at));
                if present.is_none_or(|present| source.overwrites && *present != value) {
                    self.insert(device, at, value);
                    written += 1;
                }
            }
        }
        written
    }
}

fn text(cells: &[&dyn ToString]) -> Vec<Option<String>> {
    cells.iter().map(|cell| Some(cell.to_string())).collect()
}

fn period_of(at: Timestamp, length: Option<SignedDuration>) -> Timestamp {
    let Some(length) = length else { return at };
    Timestamp::from_nanosecond(at.as_nanosecond() / length.as_nanos() * length.as_nanos()).unwrap()
}

pub(super) struct OnReplicas {
    pub(super) replicas: Arc<Mutex<Replicas>>,
    pub(super) gateway: NodeId,
}

#[async_trait]
impl Session for OnReplicas {
    async fn read(&mut self, read: Read<'_>) -> Result<TextRows, PortError> {
        let mut replicas = self.replicas.lock().unwrap();
        replicas.begin_statement();
        Ok(replicas.answer(read, self.gateway))
    }

    async fn write(&mut self, write: Write<'_>) -> Result<u64, PortError> {
        let Write::MissingRows(_, part, source) = write else { panic!("the table has no floats") };
        let mut replicas = self.replicas.lock().unwrap();
        replicas.begin_statement();
        Ok(replicas.copy(part, source, self.gateway))
    }
}

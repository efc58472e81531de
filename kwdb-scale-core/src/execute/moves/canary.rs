//! Measures the latency of clients for the [throttle](super::throttle).
//!
//! A probe begins with a poll, and runs beside it like a request. So neither the poll nor the guard waits for it.

use jiff::{SignedDuration, Timestamp};

use super::lists::listed_moves;
use super::throttle::Throttle;
use crate::execute::event::{Looked, Probe, Probed, Reading};
use crate::observation::Observation;
use crate::ports::Ports;
use crate::rows::{Query, Rows};
use crate::topology::Address;
use crate::util::time::later;

const READS_IN_PROBE: usize = 5;
const INTERVAL: SignedDuration = SignedDuration::from_millis(500);
const LONGEST_INTERVAL: SignedDuration = SignedDuration::from_secs(10);
/// Slow reads are spaced out, so that they take at most one part in this many of the time.
const PARTS_OF_TIME: usize = 5;
/// The same beside clients that always wait, from whose throughput each read is taken.
const PARTS_BESIDE_WAITING: usize = 20;
/// Nodes publish their latencies every ten seconds.
const COMMITS_INTERVAL: SignedDuration = SignedDuration::from_secs(5);
/// A probe that takes longer counts as having no answer. It is replaced after three times as long.
const PATIENCE: SignedDuration = SignedDuration::from_secs(10);
const AFTER_FAILURE: SignedDuration = SignedDuration::from_secs(5);

#[derive(Clone, Debug, Default, PartialEq)]
enum Table {
    /// No time-series table has been seen.
    #[default]
    Unknown,
    Series(String, String),
    /// The time-series table cannot be read, for example because it was dropped.
    Unreadable,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct Canary {
    throttle: Throttle,
    table: Table,
    /// The step has asked for a probe with its next poll.
    is_wanted: bool,
    open_since: Option<Timestamp>,
    next_probe: Option<Timestamp>,
    next_commits: Option<Timestamp>,
    /// The result of the last probe since the canary has rested.
    outcome: Option<Result<(), String>>,
}

impl Canary {
    /// Chooses the time-series table to read, among those whose ranges this poll has listed.
    pub(in crate::execute) fn choose_table(&mut self, obs: &Observation, looked: &Looked) {
        if self.table != Table::Unknown {
            return;
        }

        let moving = listed_moves(looked).unwrap_or_default().iter().map(|row| &row.range);
        let mut ranges = obs.ranges.known().into_iter().flatten().chain(moving);
        if let Some(range) = ranges.find(|range| range.is_series() && range.is_of_user())
            && let Some((database, name)) = range.database.clone().zip(range.table.clone())
        {
            self.switch_to(Table::Series(database, name));
        }
    }

    /// The latencies of different tables cannot be compared, so a probe that is still open is ignored.
    fn switch_to(&mut self, table: Table) {
        *self = Self { table, is_wanted: self.is_wanted, ..Self::default() };
    }

    pub(super) fn want_probe(&mut self) {
        self.is_wanted = true;
    }

    pub(super) fn cancel_unsent(&mut self) {
        self.is_wanted = false;
    }

    /// Forgets the last answer, because it will be old when requests are possible again.
    pub(super) fn rest(&mut self) {
        self.is_wanted = false;
        self.outcome = None;
    }

    pub(super) fn take_probe(&mut self, at: Timestamp, members: &[Address]) -> Option<Probe> {
        let is_due = std::mem::take(&mut self.is_wanted) && self.next_probe <= Some(at);
        if !is_due {
            return None;
        }
        let first = members.first()?;
        self.open_since.get_or_insert(at);
        self.next_probe = Some(later(at, PATIENCE * 3));

        let table = match &self.table {
            Table::Series(database, name) => Some((database.clone(), name.clone())),
            Table::Unknown | Table::Unreadable => None,
        };
        let gateways = members.iter().cycle().take(READS_IN_PROBE);
        let mut probe =
            Vec::from_iter(gateways.map(|gateway| (gateway.clone(), Query::Canary { table: table.clone() })));

        probe.extend(members.iter().map(|gateway| (gateway.clone(), Query::WaitingClients)));
        if self.next_commits <= Some(at) {
            self.next_commits = Some(later(at, COMMITS_INTERVAL));
            probe.push((first.clone(), Query::CommitLatencies));
        }
        Some(probe)
    }

    pub(super) fn record_answer(&mut self, at: Timestamp, looked: &Looked, round_trip: SignedDuration) {
        let Some(probed) = &looked.probed else { return };
        let Some(began) = self.open_since.take() else { return };
        match probed {
            Ok(reading) => {
                let reading = reading.without(round_trip);
                self.throttle.adapt_to(&reading);
                self.next_probe = Some(later(began, self.interval_after(&reading)));
                self.outcome = Some(Ok(()));
            }
            Err((kind, _)) if !kind.is_transient() && matches!(self.table, Table::Series(..)) => {
                self.switch_to(Table::Unreadable);
            }
            Err((_, why)) => {
                self.next_probe = Some(later(at, AFTER_FAILURE));
                self.outcome = Some(Err(why.clone()));
            }
        }
    }

    fn interval_after(&self, reading: &Reading) -> SignedDuration {
        let parts = if self.throttle.do_clients_always_wait() { PARTS_BESIDE_WAITING } else { PARTS_OF_TIME };
        let reads_in_interval = i32::try_from(READS_IN_PROBE * parts).unwrap_or(i32::MAX);
        let interval = reading.typical_read().unwrap_or_default().saturating_mul(reads_in_interval);
        interval.clamp(INTERVAL, LONGEST_INTERVAL)
    }

    /// Returns the throttle, unless the latency is unknown.
    pub(super) fn throttle(&self, at: Timestamp) -> Option<&Throttle> {
        (self.outcome.is_some() && self.failure(at).is_none()).then_some(&self.throttle)
    }

    pub(super) fn failure(&self, at: Timestamp) -> Option<String> {
        match (&self.outcome, self.open_since) {
            (Some(Err(why)), _) => Some(why.clone()),
            (_, Some(since)) if at.duration_since(since) > PATIENCE => {
                Some(format!("a read has had no answer for {PATIENCE:#}"))
            }
            _ => None,
        }
    }

    /// Returns the time at which a poll should begin the next probe, unless one is open.
    pub(super) fn next_poll(&self, at: Timestamp) -> Option<Timestamp> {
        self.open_since.is_none().then(|| self.next_probe.unwrap_or(at))
    }
}

/// Stops at the first error, because a read of torn files can crash a node, and would then crash the next.
pub(super) async fn perform(ports: Ports, probe: Probe) -> Probed {
    let mut reading = Reading::default();
    for (gateway, query) in probe {
        let began = ports.clock.now();
        let answer =
            ports.facts.fetch(&gateway, &query).await.map_err(|error| (error.kind(), error.chain()))?;
        match answer.rows {
            Rows::CommitLatencies(rows) => {
                reading.commits.extend(rows.iter().filter_map(|row| Some((row.store_id, row.took?))));
            }
            Rows::WaitingClients(count) => reading.waiting_clients += count,
            _ => reading.reads.push(ports.clock.now().duration_since(began)),
        }
    }
    Ok(reading)
}

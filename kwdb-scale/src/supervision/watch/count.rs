//! One count of the watch, which runs without the lock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale_core::comparison::{
    Comparison, Crash, Effort, Scope, ShortReplica, can_compare, series_ranges,
};
use kwdb_scale_core::execute::record_findings;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::topology::{NodeId, RangeId};
use tokio::time::sleep;

use super::state::{COUNT_LEASE, Watched};
use crate::cluster::Cluster;
use crate::error::Error;
use crate::history::initiator::watch_name;
use crate::history::note::Note;
use crate::time::later;

const LOCK_POLL: Duration = Duration::from_secs(2);
const RETRY: Duration = Duration::from_mins(3);

pub(super) enum Subject {
    /// A short replica may have been copied before the hold, so the ranges of the returned member are not enough.
    All,
    Moved {
        ranges: BTreeSet<RangeId>,
        most: usize,
    },
    /// An instance has died during its count, and these processes have crashed. Nothing is counted.
    LostCount(BTreeMap<NodeId, Timestamp>),
}

pub(super) struct Counter {
    pub(super) cluster: Cluster,
    pub(super) note: Note<Watched>,
    pub(super) began: Timestamp,
    pub(super) starts: BTreeMap<NodeId, Timestamp>,
    pub(super) subject: Subject,
}

impl Counter {
    /// After an error the count stays stored, so that a crash which it has caused is found once its lease has expired.
    pub(super) async fn run(self) {
        let result = match self.count().await {
            Ok(counted) => self.end(&counted).await,
            Err(error) => Err(error),
        };
        if let Err(error) = result {
            tracing::info!(cluster = self.cluster.label(), %error, "the rows cannot be counted now");
        }
    }

    /// Returns the moved ranges that need no further count.
    async fn count(&self) -> Result<BTreeSet<RangeId>, Error> {
        let observation = self.cluster.observe().await?;
        match &self.subject {
            Subject::All => self.count_all(&observation).await.map(|()| BTreeSet::new()),
            Subject::Moved { ranges, most } => self.count_moved(&observation, ranges, *most).await,
            Subject::LostCount(processes) => {
                let mut crashes = Crash::of_all(&observation, &Vec::from_iter(processes.keys().copied()));
                for crash in &mut crashes {
                    crash.started_at = processes.get(&crash.node).copied();
                }
                self.record(&observation, &[], &crashes).await.map(|()| BTreeSet::new())
            }
        }
    }

    async fn count_all(&self, observation: &Observation) -> Result<(), Error> {
        let Some(rows) = self.compare(observation, Scope::All).await? else { return Ok(()) };
        if !rows.doubted_ranges().is_empty() || rows.may_reach_more_later() {
            return Ok(());
        }

        let cluster = &self.cluster;
        cluster
            .with_lock_of_cure(async || {
                // The proof does not cover a member that has restarted since it began.
                let now = cluster.observe().await?;
                let is_as_counted = |(id, start): (&NodeId, &Timestamp)| {
                    now.nodes.get(id).and_then(|node| node.started_at.known()).is_none_or(|now| now == start)
                };
                if !self.starts.iter().all(is_as_counted) {
                    return Ok(());
                }

                cluster.end_holds_of_watch(&now, &watch_name()).await?;
                self.change(|watched| {
                    watched.note_proof(later(self.began, Duration::from_nanos(1)));
                    watched.moved.clear();
                })
                .await
            })
            .await
    }

    async fn count_moved(
        &self,
        observation: &Observation,
        moved: &BTreeSet<RangeId>,
        most: usize,
    ) -> Result<BTreeSet<RangeId>, Error> {
        if observation.ranges.known().is_none() {
            return Ok(BTreeSet::new());
        }
        let comparable = series_ranges(observation).filter(|_| can_compare(observation));
        let series = BTreeSet::from_iter(comparable.map(|range| range.range_id));
        let mut settled = moved - &series;

        let chosen = BTreeSet::from_iter(moved.intersection(&series).copied().take(most));
        if !chosen.is_empty()
            && let Some(rows) = self.compare(observation, Scope::Ranges(&chosen)).await?
        {
            settled.extend(
                chosen.iter().filter(|range| rows.has_found_equal(**range) || !rows.may_reach_more_later()),
            );
        }
        Ok(settled)
    }

    /// Returns `None` if a change has displaced the count, or if that has found something for a person.
    async fn compare(
        &self,
        observation: &Observation,
        scope: Scope<'_>,
    ) -> Result<Option<Comparison>, Error> {
        let on_progress = &mut |_, _| {};
        let rows = tokio::select! {
            biased;
            () = self.cluster.0.admission.closed() => return Ok(None),
            rows = self.cluster.compare_scope(observation, scope, Effort::Full, None, on_progress) => rows,
            () = self.renew_until_displaced() => return Ok(None),
        };
        if rows.short.is_empty() && rows.crashes.is_empty() {
            return Ok(Some(rows));
        }

        // A crash may have cost the quorum that this needs, and its record matters more.
        let held = if rows.short.is_empty() {
            Ok(false)
        } else {
            self.cluster.switch_balancing_off(&watch_name()).await
        };
        if rows.crashes.is_empty() {
            held?;
        }
        self.record(observation, &rows.short, &rows.crashes).await.map(|()| None)
    }

    async fn renew_until_displaced(&self) {
        let clock = self.cluster.ports().clock;
        let mut renewed_at = self.began;
        while self.cluster.lock_holder().await.is_none() {
            sleep(LOCK_POLL).await;

            let now = clock.now();
            if now.duration_since(renewed_at) >= COUNT_LEASE / 3 {
                renewed_at = now;
                let renew = |watched: &mut Watched| {
                    let ours = watched.count.as_mut().filter(|count| count.began == self.began);
                    ours.map(|count| count.renewed_at = now).is_some()
                };
                // Another instance counts as soon as the lease has expired.
                if !matches!(self.note.update(renew).await, Ok(true)) {
                    return;
                }
            }
        }
    }

    async fn record(
        &self,
        observation: &Observation,
        short: &[ShortReplica],
        crashes: &[Crash],
    ) -> Result<(), Error> {
        let cluster = &self.cluster;
        cluster
            .with_lock_of_cure(async || {
                let (plan, ports) = cluster.open_journal_of_cure(observation, &watch_name()).await?;
                record_findings(short, crashes, plan, &ports)
                    .await
                    .map_err(|error| Error::port("the journal", error))
            })
            .await
    }

    async fn end(&self, counted: &BTreeSet<RangeId>) -> Result<(), Error> {
        let now = self.cluster.ports().clock.now();
        self.change(|watched| {
            watched.count.take_if(|count| count.began == self.began);
            watched.moved.retain(|range| !counted.contains(range));
            if watched.crash.is_some_and(|crash| crash.seen_at <= self.began) {
                watched.next_count_at = Some(later(now, RETRY));
            }
        })
        .await
    }

    async fn change(&self, change: impl Fn(&mut Watched)) -> Result<(), Error> {
        self.note.update(change).await.map_err(|error| Error::port("the watch over rows", error))
    }
}

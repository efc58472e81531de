//! Watches the time-series rows between operations. It never writes one.
//!
//! When a member returns from a crash, the watch holds the data as a cure does, and counts all ranges. It then ends the
//! hold, or journals what it has found, and the pages follow from those journals. It holds the lock only while it writes
//! one, so any change displaces it, and inherits its hold.

mod count;
mod state;

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use jiff::{SignedDuration, Timestamp};
use kwdb_scale_core::comparison::can_compare;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::observation::{Node, Observation};
use kwdb_scale_core::ports::{PortError, PortErrorKind};
use kwdb_scale_core::rows::{Query, Rows};
use kwdb_scale_core::topology::NodeId;
use tokio::task::JoinSet;
use tokio::time::timeout;

use self::count::{Counter, Subject};
use self::state::{Count, Watched};
use super::deaths::deaths;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::history::initiator::watch_name;
use crate::history::note::Note;
use crate::history::standing::Attendant;
use crate::history::{History, KnownCrash, Past, State};
use crate::next::Next;

/// Data may be moving from a short replica meanwhile.
const HOST_DEADLINE: Duration = Duration::from_secs(5);
/// A member that has just started is too far behind for a count, or may be about to crash again.
const SETTLING_TIME: SignedDuration = SignedDuration::from_secs(60);
const MOVES_INTERVAL: SignedDuration = SignedDuration::from_mins(10);
const MOST_MOVED_RANGES_AT_ONCE: usize = 100;

/// Says whether a person has allowed another count after this crash.
pub(crate) type IsAllowed<'a> = &'a (dyn Fn(&KnownCrash) -> bool + Sync);

#[derive(Default)]
pub(crate) struct Watch {
    /// Stands in for the note while the shared store is down.
    last_known: Option<Watched>,
    /// Dropping it ends the count.
    counting: JoinSet<()>,
}

struct Round<'a> {
    cluster: Cluster,
    nodes: &'a Observation,
    note: Note<Watched>,
    now: Timestamp,
}

impl Watch {
    /// Returns `true` if it may have written a journal. Without `is_allowed`, it only holds the data. A count that
    /// outlasts `patience` goes on as a task.
    pub(crate) fn run_round<'a>(
        &'a mut self,
        cluster: &'a Cluster,
        nodes: &'a Observation,
        is_allowed: Option<IsAllowed<'a>>,
        patience: Duration,
    ) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async move {
            let Some(round) = self.begin_round(cluster, nodes).await? else { return Ok(false) };
            let mut watched = round.note_restarts().await?;
            self.last_known = Some(watched.clone());
            if watched.crash.is_none() && watched.count.is_none() && !round.are_moves_due(&watched) {
                return Ok(false);
            }

            // An operation that runs holds the data and counts by itself.
            let history = round.cluster.recent_history_in(nodes).await;
            if history.operations().any(|past| past.state() == State::Running) {
                return Ok(false);
            }
            // Only the watch's own count ends a hold that no operation has taken over.
            if !history.last_balancing_holder().is_some_and(Past::is_of_rows)
                && let Some(at) = history.last_proof_at()
            {
                watched = round.change(|watched| watched.note_proof(at)).await?;
            }

            let has_held = watched.crash.is_some_and(|crash| !crash.is_held);
            if has_held {
                watched = round.hold(&history).await?;
            }
            self.last_known = Some(watched.clone());

            let Some(is_allowed) = is_allowed else { return Ok(has_held) };

            // Without the store, another instance might count at the same time.
            while self.counting.try_join_next().is_some() {}
            if !self.counting.is_empty() || round.cluster.store().is_some() != cluster.store().is_some() {
                return Ok(has_held);
            }

            let Some(counter) = round.begin_count_if_due(watched, &history, is_allowed).await? else {
                return Ok(has_held);
            };
            self.counting.spawn(counter.run());
            let _ = timeout(patience, self.counting.join_next()).await;
            Ok(true)
        })
    }

    async fn begin_round<'a>(
        &self,
        cluster: &Cluster,
        nodes: &'a Observation,
    ) -> Result<Option<Round<'a>>, Error> {
        let Some(id) = nodes.cluster_id.known() else { return Ok(None) };
        let name = format!("watch/{id}");
        let now = cluster.ports().clock.now();

        let note = cluster.note::<Watched>(name.clone());
        let (Err(error), Some(known)) = (note.read().await, &self.last_known) else {
            return Ok(Some(Round { cluster: cluster.clone(), nodes, note, now }));
        };
        if cluster.store().is_none() {
            return Err(note_error(error));
        }

        // The store may have lost its power too, and balancing must not wait for it.
        let cluster = cluster.without_store();
        let note = cluster.note::<Watched>(name);
        note.update(|watched| watched.clone_from(known)).await.map_err(note_error)?;
        Ok(Some(Round { cluster, nodes, note, now }))
    }
}

impl Round<'_> {
    async fn change(&self, change: impl Fn(&mut Watched)) -> Result<Watched, Error> {
        let changing = self.note.update(|watched| {
            change(watched);
            watched.clone()
        });
        changing.await.map_err(note_error)
    }

    /// A restart that is not known to be graceful counts as a crash.
    async fn note_restarts(&self) -> Result<Watched, Error> {
        let watched = self.note.read().await.map_err(note_error)?;
        let questions = watched.find_doubtful_restarts(self.nodes).into_iter();
        let answers =
            join_all(questions.map(|(node, started_at)| self.find_shutdown(node, started_at))).await;

        let shut_down = BTreeSet::from_iter(answers.into_iter().flatten());
        self.change(|watched| watched.note_nodes(self.nodes, &shut_down, self.now)).await
    }

    async fn find_shutdown(&self, node: &Node, started_at: Timestamp) -> Option<NodeId> {
        let lifecycle = self.cluster.ports_of(self.nodes).lifecycle;
        let asking = lifecycle.was_asked_to_stop(node.address.known()?, started_at);
        timeout(HOST_DEADLINE, asking).await.ok()?.ok()?.then_some(node.id)
    }

    async fn hold(&self, history: &History) -> Result<Watched, Error> {
        let cluster = &self.cluster;
        let observation = cluster.observe().await?;
        cluster.must_be_meant(&observation)?;
        if let Some(why) = observation.ranges.why_unknown().or(observation.settings.why_unknown()) {
            return Err(Error::unreadable(
                PortErrorKind::Unreachable,
                format!("balancing cannot be held yet: {why}"),
            ));
        }
        if !can_compare(&observation) {
            return self.change(|watched| watched.crash = None).await;
        }

        // One that is resumed now holds the data by itself, and goes on once the rows are proven.
        let is_resumed_now = |past| {
            history.standing(past, Some(&observation), self.now, Attendant::Service).next
                == Next::ResumeAfter(Duration::ZERO)
        };
        if let Ok(Some(past)) = history.newest_unfinished()
            && !is_resumed_now(past)
        {
            cluster.hold_marks_of(past, &observation, &watch_name()).await?;
        }

        tracing::warn!(
            cluster = cluster.label(),
            "a member has returned from a crash, so its rows are counted"
        );
        cluster.switch_balancing_off(&watch_name()).await?;
        self.change(|watched| watched.crash.iter_mut().for_each(|crash| crash.is_held = true)).await
    }

    fn are_moves_due(&self, watched: &Watched) -> bool {
        let Some(&time) = self.nodes.server_time.known() else { return false };
        watched.moves_read_until.is_none_or(|until| time.duration_since(until) >= MOVES_INTERVAL)
    }

    /// Stores the count before it begins, because it can crash a member, and the service with it.
    async fn begin_count_if_due(
        &self,
        watched: Watched,
        history: &History,
        is_allowed: IsAllowed<'_>,
    ) -> Result<Option<Counter>, Error> {
        if watched.is_being_counted(self.now) || !self.are_members_settled() {
            return Ok(None);
        }
        let crashes = history.standing_crashes(Some(self.nodes), self.now);
        let may_count = crashes.into_iter().all(is_allowed) && history.last_short_finding().is_none();

        let subject = match &watched.count {
            Some(lost) if !lost.crashed.is_empty() => Subject::LostCount(lost.crashed.clone()),
            _ if !may_count || self.cluster.lock_holder().await.is_some() => return Ok(None),
            _ if watched.crash.is_some() && watched.next_count_at.is_some_and(|at| self.now < at) => {
                return Ok(None);
            }
            _ if watched.crash.is_some() => Subject::All,
            _ => match self.read_moves(&watched, history).await? {
                Some(subject) => subject,
                None => return Ok(None),
            },
        };

        let crashed = watched.count.as_ref().map(|lost| lost.crashed.clone()).unwrap_or_default();
        let count = Count { began: self.now, renewed_at: self.now, crashed };
        let claim = |current: &mut Watched| {
            let is_ours = current.count == watched.count;
            if is_ours {
                current.count = Some(count.clone());
            }
            is_ours
        };

        let is_ours = self.note.update(claim).await.map_err(note_error)?;
        let Watched { starts, .. } = watched;
        Ok(is_ours.then(|| Counter {
            cluster: self.cluster.clone(),
            note: self.note.clone(),
            began: self.now,
            starts,
            subject,
        }))
    }

    /// A member that is down may have the only complete replicas, and a count of the others could cost a quorum.
    fn are_members_settled(&self) -> bool {
        let Some(&time) = self.nodes.server_time.known() else { return false };
        let is_marked =
            |id| self.nodes.nodes.get(&id).is_some_and(|node| node.decommissioning == Fact::Known(true));
        let mut starts = self.nodes.nodes.values().filter_map(|node| node.started_at.known());

        deaths(self.nodes).iter().all(|death| is_marked(death.node))
            && starts.all(|start| time.duration_since(*start) >= SETTLING_TIME)
    }

    /// Returns the ranges that KWDB has moved by itself, if there are any.
    async fn read_moves(&self, watched: &Watched, history: &History) -> Result<Option<Subject>, Error> {
        let Some(&until) = self.nodes.server_time.known() else { return Ok(None) };
        if !self.are_moves_due(watched) {
            return Ok(None);
        }

        let mut moved = BTreeSet::new();
        if let Some(since) = watched.moves_read_until {
            let query = Query::RangeLog { since: since.max(history.last_proof_at().unwrap_or(since)) };
            let facts = self.cluster.ports_of(self.nodes).facts;
            let reading =
                timeout(self.cluster.0.access.observe_deadline(), facts.fetch(&self.nodes.gateway, &query));
            // The next round asks again. A log that can never be read is no reason to call a person.
            let Ok(Ok(answer)) = reading.await else { return Ok(None) };
            if let Rows::RangeLog(log) = answer.rows {
                moved.extend(log.changed.into_keys());
            }
        }

        let add_moves = |watched: &mut Watched| {
            watched.moves_read_until = Some(until);
            watched.moved.extend(&moved);
        };
        let moved = self.change(add_moves).await?.moved;
        Ok((!moved.is_empty()).then_some(Subject::Moved { ranges: moved, most: MOST_MOVED_RANGES_AT_ONCE }))
    }
}

fn note_error(error: PortError) -> Error {
    Error::port("the watch over rows", error)
}

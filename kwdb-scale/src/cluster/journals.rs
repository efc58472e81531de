//! Reads the journals of a cluster.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use jiff::Timestamp;
use kwdb_scale_core::comparison::Crash;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::plan::Start;
use kwdb_scale_core::ports::{Journal, PortError, PortErrorKind};
use kwdb_scale_core::topology::ClusterId;

use crate::cluster::Cluster;
use crate::error::{Error, ErrorReason};
use crate::history::{Damaged, Finished, History, Past, Revision, State, new_journal_id};
use crate::progress::{Reader, remote};

/// Number of the newest operations that [`Cluster::recent_history`] always includes.
const RECENT_OPERATIONS: usize = 20;

/// # Past operations
impl Cluster {
    /// Reads all operations of this cluster, newest first.
    ///
    /// | method | use it | needs the cluster | returns |
    /// |---|---|---|---|
    /// | `history` | to show the history to a person | yes | all operations of this cluster |
    /// | [`journalled`](Self::journalled) | while the cluster is down | no | all operations in the journal location |
    /// | [`recent_history`](Self::recent_history) | in a loop | no | of those, at least the unfinished ones and the newest 20 |
    ///
    /// # Errors
    /// Returns [`Error::Unreadable`] if the cluster's id cannot be read, and [`Error::Port`] if the journals
    /// cannot be listed.
    pub async fn history(&self) -> Result<History, Error> {
        let id = self.id().await?;
        self.identify_store().await;
        Ok(self.with_running(self.history_of(&id).await?).await)
    }

    /// Reads all journals without contacting the cluster. Use this in place of [`history`](Self::history)
    /// while the cluster is down.
    ///
    /// If clusters share a journal location, the result includes the operations of all of them.
    /// [`only_own`](Self::only_own) removes those of the others.
    ///
    /// # Errors
    /// Returns [`Error::Port`] if the journals cannot be listed.
    pub async fn journalled(&self) -> Result<History, Error> {
        Ok(self.with_running(self.read_history(&Finished::default()).await?).await)
    }

    /// Like [`journalled`](Self::journalled), but cheap enough to call in every round of a loop. It may omit
    /// finished operations that are older than the newest 20, and this handle reads the journal of a finished
    /// operation only once. It includes other clusters that share the journals; see [`only_own`](Self::only_own).
    ///
    /// The [outlook](History::outlook) of an older unfinished operation lacks the obstacles from omitted
    /// ones.
    ///
    /// # Errors
    /// Returns [`Error::Port`] if the journals cannot be listed.
    pub async fn recent_history(&self) -> Result<History, Error> {
        Ok(self.with_running(self.read_recent_history().await?).await)
    }

    /// Reads the recent journals, and caches the finished operations. A running operation looks interrupted
    /// in the result, so this suits a caller that holds the lock.
    pub(crate) fn read_recent_history(&self) -> BoxFuture<'_, Result<History, Error>> {
        Box::pin(async move {
            let history = History::read_recent(&*self.0.journals, RECENT_OPERATIONS, &self.0.finished)
                .await
                .map_err(journals_error)?;
            let history = self.with_events_and_requests(history).await;

            self.0.finished.keep_those_of(&history);
            Ok(history)
        })
    }

    /// Finds out which operation of `history` is running, and records that in it. By its journal alone, a
    /// running operation looks interrupted.
    pub(crate) fn with_running(&self, history: History) -> BoxFuture<'_, History> {
        Box::pin(async move {
            if history.operations().all(|past| past.ledger().ended.is_some()) {
                return history;
            }

            let now = self.ports().clock.now();
            let history = if let Ok(Some(running)) = self.progress_of_any_cluster().await {
                history.with_running(now, |past| past.id() == running.id)
            } else {
                // The label of the lock contains the id of the plan.
                let holder = self.ports().lock.holder().await.ok().flatten().unwrap_or_default();
                history.with_running(now, |past| holder.contains(&past.ledger().plan.id))
            };
            history.with_late_ends(&*self.0.journals).await
        })
    }

    /// Returns the members of which `history` forbids a count.
    pub(crate) fn crashes_in(&self, history: &History, observation: Option<&Observation>) -> Vec<Crash> {
        let standing = history.standing_crashes(observation, self.ports().clock.now());
        standing.into_iter().map(|known| known.crash.clone()).collect()
    }

    pub(crate) async fn history_of(&self, cluster: &ClusterId) -> Result<History, Error> {
        Ok(self.read_history(&Finished::default()).await?.only(cluster))
    }

    /// Reads the journals on which the outlook and the undo of the operation `id` depend: the newer ones, and the
    /// recent ones.
    pub(crate) async fn history_since(&self, id: &str, cluster: &ClusterId) -> Result<History, Error> {
        let journals = &*self.0.journals;
        let mut ids = journals.recent(RECENT_OPERATIONS).await.map_err(journals_error)?;

        // Only the newest journals have no gaps.
        let oldest_of_newest = ids.iter().rev().nth(RECENT_OPERATIONS - 1).cloned();
        if let Some(oldest) = oldest_of_newest {
            if id < oldest.as_str() {
                return self.history_of(cluster).await;
            }
            ids.retain(|other| *other >= oldest);
        }

        let history = History::read(journals, ids, &Finished::default()).await.map_err(journals_error)?;
        Ok(self.with_events_and_requests(history).await.only(cluster))
    }

    /// Reads one operation, and finds out whether it runs. Returns `None` if its journal is missing or empty.
    pub(crate) fn read_operation<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<Option<Past>, Error>> {
        Box::pin(async move {
            let known = Finished::default();
            let history = History::read(&*self.0.journals, vec![id.to_owned()], &known).await;
            let history = self.with_events_and_requests(history.map_err(journals_error)?).await;
            if let Some(journal) = history.damaged().next() {
                return Err(damage_error(journal));
            }
            Ok(self.with_running(history).await.get(id).cloned())
        })
    }

    /// Reads the newest operation that `is_wanted` accepts, among those with this text in their id.
    pub(crate) async fn find_operation(
        &self,
        part_of_id: &str,
        is_wanted: fn(&Past) -> bool,
    ) -> Result<Option<Past>, Error> {
        let ids = self.0.journals.list().await.map_err(journals_error)?;
        for id in ids.iter().rev().filter(|id| id.contains(part_of_id)) {
            if let Some(past) = self.read_operation(id).await?.filter(is_wanted) {
                return Ok(Some(past));
            }
        }
        Ok(None)
    }

    /// Reads what a controller needs of all journals. It reads an old one only once.
    pub(crate) async fn read_lasting_history(&self) -> Result<History, Error> {
        let lasting = &self.0.lasting;
        let ids = lasting.ids_to_read(self.0.journals.list().await.map_err(journals_error)?);
        let history =
            History::read(&*self.0.journals, ids, &lasting.finished).await.map_err(journals_error)?;
        Ok(lasting.thin_out(self.with_events_and_requests(history).await))
    }

    pub(crate) fn read_history<'a>(&'a self, known: &'a Finished) -> BoxFuture<'a, Result<History, Error>> {
        Box::pin(async move {
            let ids = self.0.journals.list().await.map_err(journals_error)?;
            let history = History::read(&*self.0.journals, ids, known).await.map_err(journals_error)?;
            Ok(self.with_events_and_requests(history).await)
        })
    }

    /// Reads the journals that this machine has beside those of a shared store.
    pub(crate) async fn local_history(&self) -> Option<History> {
        let local = &*self.0.extras.store.as_ref()?.local;
        let ids = local.list().await.ok()?;
        History::read(local, ids, &Finished::default()).await.ok()
    }

    /// Fails if any journal has changed since `revision`. If the caller holds the lock, none can change
    /// afterwards.
    pub(crate) async fn must_have_revision(&self, revision: &Revision) -> Result<(), Error> {
        if self.read_lasting_history().await?.revision() == *revision {
            return Ok(());
        }

        let error = PortError::new(PortErrorKind::Unreachable, "an operation has run since it was made");
        Err(Error::because(ErrorReason::Outdated, "the decision is outdated", error))
    }

    /// Updates the times in `history` from the local and the shared event log, which show better than a
    /// journal when an operation was interrupted. Logs that cannot be read are ignored. Adds the stored requests.
    async fn with_events_and_requests(&self, history: History) -> History {
        let last = self.journal_directory().and_then(|dir| Reader::last_seen(dir).ok().flatten());
        let last = last.or_else(|| self.simulated_log()?.last_seen());
        let history = history.with_last_event(last);

        let history = match self.store() {
            Some(store) if !history.unfinished().is_empty() => {
                history.with_last_event(remote::Reader::new(store).last_seen().await)
            }
            _ => history,
        };
        self.with_requests(history).await
    }

    pub(crate) async fn operations_blocking_repair(&self, observation: &Observation) -> Vec<Past> {
        let Some(cluster) = observation.cluster_id.known() else { return Vec::new() };
        let history = self.recent_history().await.unwrap_or_default().only(cluster);
        let hinders =
            |past: &&Past| past.state() != State::Running && past.ledger().hinders_repair(observation);
        history.unfinished().into_iter().filter(hinders).cloned().collect()
    }

    /// Returns the running operation, if it is a repair whose data is safe.
    pub(crate) async fn running_last_part(&self) -> Option<Past> {
        let history = self.recent_history().await.ok()?.only(&self.id().await.ok()?);
        let running = history.operations().find(|past| past.state() == State::Running)?;
        running.ledger().is_data_safe().then(|| running.clone())
    }

    /// Fails if the configuration has no id, and its newest operation is an unfinished one of another cluster at
    /// the same addresses. A wrong route is then likelier than a rebuilt cluster.
    pub async fn must_not_be_astray(&self) -> Result<(), Error> {
        // A shared store may be down, and must not delay a recommission.
        if !self.0.ownership.evidence().may_be_astray() {
            return Ok(());
        }
        let history = self.recent_history().await.unwrap_or_default();
        let Ok(Some(past)) = history.newest_unfinished() else { return Ok(()) };

        let other = &past.ledger().plan.cluster_id;
        let message = format!(
            "the unfinished {} is of cluster {other}, but its addresses now lead to another cluster",
            past.goal()
        );
        let cure = "check the route or VPN, and put the id of the cluster that you mean into [cluster]";
        Err(Error::needs_person("journals-shared", &message, cure))
    }

    pub(crate) async fn create_journal(
        &self,
        order: &Start,
        began: Timestamp,
        by: &str,
    ) -> Result<(String, Arc<dyn Journal>), Error> {
        // The new id must sort after the newest one, even if the clock has stepped back.
        let older = self.0.journals.recent(1).await.map_err(|e| Error::port("the journals", e))?;
        let id = new_journal_id(order, began, by, &older);
        let journal = self.open_journal(&id).await?;
        Ok((id, journal))
    }

    pub(crate) async fn open_journal(&self, id: &str) -> Result<Arc<dyn Journal>, Error> {
        self.0.journals.open(id).await.map_err(|e| Error::port(format!("the journal {id}"), e))
    }
}

fn journals_error(error: PortError) -> Error {
    Error::port("the journals", error)
}

pub(crate) fn damage_error(journal: &Damaged) -> Error {
    const CURE: &str = "check by hand what its operation has changed, then move the journal elsewhere";
    let error = PortError::new(PortErrorKind::Malformed, format!("{}; {CURE}", journal.why));
    Error::because(ErrorReason::JournalDamaged, format!("the journal {}", journal.id), error)
}

//! Lists the operations that were interrupted or have stopped.

use std::fmt;

use kwdb_scale_core::plan::cure::Cure;

use super::handle::Operation;
use super::resume::ResumeOptions;
use crate::cluster::Cluster;
use crate::cluster::journals::damage_error;
use crate::error::Error;
use crate::history::standing::Attendant;
use crate::history::{Past, State};
use crate::next::Next;

/// # Finding unfinished operations
impl Cluster {
    /// Lists the interrupted and stopped operations, newest first. Call it when your service starts.
    ///
    /// [Running](Self::running) and refused operations are not listed. [`Unfinished::next`] says what to do with
    /// each, and [`supervise`](Self::supervise) does that for you.
    ///
    /// ```no_run
    /// # async fn example(cluster: kwdb_scale::Cluster) -> Result<(), kwdb_scale::Error> {
    /// use kwdb_scale::Next;
    ///
    /// for operation in cluster.unfinished().await? {
    ///     if let Next::ResumeAfter(delay) = operation.next() {
    ///         tokio::time::sleep(delay).await;
    ///         operation.resume().await?;
    ///         break;                                  // one at a time
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails if the cluster cannot be read, and with [`JournalDamaged`](crate::ErrorReason::JournalDamaged)
    /// if a [recent](Self::recent_history) or unfinished journal cannot.
    pub async fn unfinished(&self) -> Result<Vec<Unfinished>, Error> {
        let cluster = self.id().await?;
        self.identify_store().await;
        let mut history = self.recent_history().await?.only(&cluster);
        if history.has_abandoned_join() {
            // An old operation that adds a node is unfinished. Read all journals: if a later one has removed
            // that node again, a resume must not be offered.
            history = self.journalled().await?.only(&cluster);
        }

        if let Some(journal) = history.damaged().next() {
            return Err(damage_error(journal));
        }

        let mut list = history.unfinished();
        list.retain(|past| past.state() != State::Running);
        let observation = if list.is_empty() { None } else { self.observe_briefly().await };
        let now = self.ports().clock.now();

        let mut unfinished = Vec::new();
        for past in list {
            let outlook = history.outlook(past, observation.as_ref());
            unfinished.push(Unfinished {
                next: history.standing(past, observation.as_ref(), now, Attendant::Service).next,
                cures: outlook.cures,
                past: past.clone(),
                cluster: self.clone(),
            });
        }
        Ok(unfinished)
    }
}

/// An operation that was interrupted or has stopped.
#[derive(Clone)]
pub struct Unfinished {
    past: Past,
    next: Next,
    cures: Vec<Cure>,
    cluster: Cluster,
}

impl fmt::Debug for Unfinished {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Unfinished")
            .field("past", &self.past)
            .field("next", &self.next)
            .finish_non_exhaustive()
    }
}

impl Unfinished {
    /// Returns its state.
    pub fn state(&self) -> State {
        self.past.state()
    }

    /// Returns what an unattended service should do with it.
    pub fn next(&self) -> Next {
        self.next
    }

    /// Returns the possible actions, as [`History::outlook`](crate::History::outlook) lists them.
    pub fn cures(&self) -> &[Cure] {
        &self.cures
    }

    /// Returns its record from the journal.
    pub fn past(&self) -> &Past {
        &self.past
    }

    /// Resumes it as a task. If a pause or an undo is [stored](Past::pending_requests) and due, carries that out instead.
    ///
    /// # Errors
    /// Fails with [`Outdated`](crate::ErrorReason::Outdated) if it has stopped again after it was listed, because its
    /// [`next`](Self::next) may have changed. See also [`Cluster::resume`].
    pub async fn resume(self) -> Result<Operation, Error> {
        self.resume_with(ResumeOptions::default()).await
    }

    /// Like [`resume`](Self::resume), with options.
    ///
    /// # Errors
    /// See [`resume`](Self::resume).
    pub async fn resume_with(self, mut options: ResumeOptions) -> Result<Operation, Error> {
        options.needs_listed_state = true;
        self.cluster.resume_with(&self.past, options).await
    }
}

//! Does with unfinished operations what their next action says.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use kwdb_scale_core::plan::cure::Cure;
use kwdb_scale_local::operator;

use super::resume::ResumeOptions;
use super::unfinished::Unfinished;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::history::Past;
use crate::history::unattended::next_by_ledger;
use crate::next::Next;
use crate::page::Page;

const INTERVAL: Duration = Duration::from_secs(5);
const PAGE_AFTER: SignedDuration = SignedDuration::from_mins(15);

/// The texts of the pages that stand, by their causes.
type Causes = BTreeMap<String, String>;

/// # Supervising
impl Cluster {
    /// Resumes the operations that were interrupted or have failed, as their [`Next`] says, until this handle is
    /// [closed](Self::close). Spawn it when your service starts. It starts no change, and ends no pause. The
    /// journal has its resumes under the name `supervisor:USER@MACHINE`.
    ///
    /// It calls `page` once for each cause that needs a person, and again when that has passed. Such causes are
    /// [`Next::CallPerson`] of an unfinished operation or of the newest one, and an error that lasts 15 minutes.
    ///
    /// Each instance of a service may run this, if they share a [store](crate::ClusterBuilder::store). A
    /// [`Controller`](crate::controller::Controller) does not need it.
    ///
    /// ```no_run
    /// # async fn example(cluster: kwdb_scale::Cluster) {
    /// tokio::spawn(cluster.clone().supervise(|page| eprintln!("{page}")));
    /// # }
    /// ```
    pub async fn supervise(self, mut page: impl FnMut(&Page) + Send) {
        let clock = self.ports().clock;
        let mut standing = Causes::new();
        let mut failing_since = None;

        loop {
            let mut causes = standing.clone();
            let round = Box::pin(self.resume_what_is_due(&mut causes)).await;
            match round {
                Ok(()) => failing_since = None,
                Err(error) => {
                    tracing::info!(cluster = self.label(), %error, "operations cannot be supervised now");
                    let since: Timestamp = *failing_since.get_or_insert(clock.now());
                    let has_lasted = clock.now().duration_since(since) >= PAGE_AFTER;
                    if has_lasted || error.next() == Next::CallPerson {
                        causes.insert("failing".to_owned(), format!("operations cannot be resumed: {error}"));
                    }
                }
            }

            self.page_changes(&standing, &causes, &mut page);
            standing = causes;

            let next_round = clock.now().checked_add(INTERVAL).unwrap_or(Timestamp::MAX);
            tokio::select! {
                biased;
                () = self.0.admission.closed() => return,
                () = clock.await_deadline(next_round) => {}
            }
        }
    }

    /// Replaces `causes` with the operations that need a person, unless those cannot be read.
    async fn resume_what_is_due(&self, causes: &mut Causes) -> Result<(), Error> {
        // Nothing can be resumed meanwhile.
        if self.progress().await?.is_some() {
            causes.remove("failing");
            return Ok(());
        }

        let unfinished = self.unfinished().await?;
        let history = self.read_recent_history().await?.only(&self.id().await?);

        causes.clear();
        for left in unfinished.iter().filter(|left| left.next() == Next::CallPerson) {
            causes.insert(left.past().id().to_owned(), describe(left.past(), left.cures()));
        }
        if let Some(newest) = history.operations().next()
            && newest.state().has_ended()
            && next_by_ledger(newest.ledger(), None, 0) == Next::CallPerson
        {
            causes.insert(newest.id().to_owned(), describe(newest, &[]));
        }

        let now = self.ports().clock.now();
        let Some(due) = unfinished.into_iter().find(|left| is_due(left, now)) else { return Ok(()) };
        match due.resume_with(ResumeOptions::default().by(format!("supervisor:{}", operator()))).await {
            // Another instance was faster, or the handle has just been closed.
            Err(error) if matches!(error, Error::Busy(_)) || error.next() == Next::Leave => Ok(()),
            resumed => resumed.map(drop),
        }
    }

    fn page_changes(&self, before: &Causes, now: &Causes, page: &mut impl FnMut(&Page)) {
        let cluster = self.name_in_pages();
        for (cause, text) in before.iter().filter(|(cause, _)| !now.contains_key(*cause)) {
            page(&Page { is_resolved: true, ..Page::new(&cluster, cause, text.clone()) });
        }
        for (cause, text) in now.iter().filter(|(cause, _)| !before.contains_key(*cause)) {
            page(&Page::new(&cluster, cause, text.clone()));
        }
    }
}

/// The delay runs from the journal's last record, so that a restart neither renews nor skips it.
fn is_due(left: &Unfinished, now: Timestamp) -> bool {
    let Next::ResumeAfter(delay) = left.next() else { return false };
    delay.is_zero() || left.past().last_record().checked_add(delay).is_ok_and(|due| due <= now)
}

fn describe(past: &Past, cures: &[Cure]) -> String {
    let mut lines = vec![past.to_string()];
    lines.extend(past.warnings().into_iter().map(|warning| warning.text));
    for cure in cures {
        if let Cure::Person(advice) = cure {
            lines.push(advice.clone());
        }
    }
    lines.join("; ")
}

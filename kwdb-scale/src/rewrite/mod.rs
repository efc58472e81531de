//! Restores the rows that time-series replicas lack.

mod balancing;
mod outcome;
mod rounds;
mod setting;
mod statements;
#[cfg(test)]
#[cfg(feature = "sim")]
mod tests;
mod watch;

use futures_util::future::BoxFuture;
use kwdb_scale_core::comparison::rewrite::Obstacle;
use kwdb_scale_core::ports::{PortError, PortErrorKind};
use tokio::sync::mpsc;
use tracing::Instrument as _;

pub use self::outcome::{RewriteOutcome, RewriteProgress, Rewritten, RewrittenTable};
use self::rounds::Rounds;
use self::watch::Watch;
use crate::access::session::Session;
use crate::cluster::Cluster;
use crate::cure::Cure;
use crate::error::Error;
use crate::rows::{RowStatus, Seen};

type OnProgress<'a> = &'a mut (dyn FnMut(RewriteProgress) + Send);

/// # Restoring time-series rows
impl Cluster {
    /// Gives every replica of [some tables](RowStatus::tables_to_rewrite) each row that any replica has.
    ///
    /// **Let a person approve `seen` first,** and show them [the risks](Rewritten::RISKS). This writes only to
    /// its tables, within its [window](Self::compare_rows_with_window), and skips those that are equal now.
    ///
    /// It uses the configured SQL login, which must be an admin's. It takes no lock and writes no journal, and
    /// stops as soon as an operation runs, a member is down, or a replica moves. It may be repeated.
    ///
    /// It ends a repair that only has its [last part](kwdb_scale_core::execute::Ledger::is_data_safe) left. If an
    /// operation has [left balancing off](crate::WarningKind::BalancingOff), and all replicas are equal in the end, it
    /// switches that on, even if no table needed a rewrite. It holds the lock for those two actions.
    ///
    /// While its statements run, a cluster setting makes all clients read random replicas. To stop early, call
    /// [`close`](Self::close), which waits until that is restored. If you drop the future, a task restores it.
    ///
    /// ```no_run
    /// # async fn example(cluster: kwdb_scale::Cluster) -> Result<(), kwdb_scale::Error> {
    /// let seen = cluster.compare_rows(|_, _| {}).await?;
    /// // Once a person has agreed:
    /// let rewritten = cluster.rewrite_rows(&seen, |progress| println!("{progress}")).await?;
    /// println!("{rewritten}");
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails only before it has changed anything. Returns [`Error::OtherCluster`] if `seen` is of another
    /// cluster, and [`Error::Refused`] with one of the checks of [`Rewritten::stopped_by`].
    pub async fn rewrite_rows(
        &self,
        seen: &RowStatus,
        mut on_progress: impl FnMut(RewriteProgress) + Send,
    ) -> Result<Rewritten, Error> {
        self.prepare_and_rewrite(seen, &mut on_progress).await
    }

    /// Tests whether [`rewrite_rows`](Self::rewrite_rows) could begin now, and changes nothing. Call it before you ask
    /// a person, because time-series balancing is on by default, and that refuses a rewrite.
    ///
    /// # Errors
    /// Returns the error with which `rewrite_rows` would fail.
    pub async fn may_rewrite_rows(&self, seen: &RowStatus) -> Result<(), Error> {
        self.prepare_rewrite(seen).await.map(drop)
    }

    fn prepare_and_rewrite<'a>(
        &'a self,
        status: &'a RowStatus,
        on_progress: OnProgress<'a>,
    ) -> BoxFuture<'a, Result<Rewritten, Error>> {
        Box::pin(async move {
            let (watch, session) = self.prepare_rewrite(status).await?;
            let seen = &status.seen;
            // A journal that cannot be read must not hold the cure back. The watch still minds the lock.
            if !seen.tables.is_empty() {
                let _ = self.end_last_parts().await;
            }

            let mut rewritten = self.rewrite_in_task(seen.clone(), watch, session, on_progress).await?;
            if rewritten.is_complete() {
                self.release_balancing(seen, &mut rewritten, on_progress).await;
            }
            Ok(rewritten)
        })
    }

    async fn prepare_rewrite(&self, status: &RowStatus) -> Result<(Watch, Box<dyn Session>), Error> {
        let observation = self.observe().await?;
        let (Some(wanted), Some(found)) = (&status.seen.cluster_id, observation.cluster_id.known()) else {
            return Err(Error::unreadable(
                PortErrorKind::Malformed,
                "the cluster's id is unknown; compare the rows again",
            ));
        };
        self.must_be_same_id(wanted, found.clone())?;
        self.must_have_heard_seed(&observation)?;
        if let Some(crash) = Obstacle::of_crash(&status.comparison) {
            return Err(refusal(crash));
        }

        let session = self.0.access.session(wanted, &observation.gateway);
        let watch = Watch::new(self, observation);
        if !status.seen.tables.is_empty() {
            watch.look_before_start().await.map_err(refusal)?;
        }
        Ok((watch, session))
    }

    /// The task outlives a dropped future, so that it can restore the setting.
    async fn rewrite_in_task(
        &self,
        seen: Seen,
        watch: Watch,
        session: Box<dyn Session>,
        on_progress: OnProgress<'_>,
    ) -> Result<Rewritten, Error> {
        let (sender, mut progress) = mpsc::unbounded_channel();
        let cluster = self.clone();
        let work = async move {
            let _delays_close = cluster.0.admission.enter().await?;
            let mut rounds = Rounds::new(seen, watch, session, sender.clone());

            let result = tokio::select! {
                biased;
                () = sender.closed() => Err(stop_on_request()),
                () = cluster.0.admission.closed() => Err(stop_on_request()),
                result = rounds.run() => result,
            };
            Ok(rounds.finish(result.err()).await)
        };
        let task = tokio::spawn(work.instrument(tracing::info_span!("rewrite", cluster = self.label())));

        while let Some(progress) = progress.recv().await {
            on_progress(progress);
        }
        task.await.map_err(|error| {
            let what = "the rewrite was aborted, so let status show whether its setting is still on";
            Error::port(what, PortError::new(PortErrorKind::Other, error.to_string()))
        })?
    }
}

fn refusal(Obstacle { check, message, cure }: Obstacle) -> Error {
    Error::refused(check, &message, &cure, vec![Cure::Person(cure.clone())])
}

fn stop_on_request() -> Obstacle {
    let cure = "run it again; the rows that it has written stay".to_owned();
    Obstacle { check: "rewrite-stopped", message: "it was asked to stop".to_owned(), cure }
}

//! Restores the rows that time-series replicas lack.
//!
//! [`rounds`] takes each table through its [`cure`]. That finds the [`differences`] between its replicas and their
//! [`devices`], each by a [`survey`]. By the [`evidence`], the [`judge`] then names the replicas to copy from, or raises a
//! [`doubt`]. After a [`power_cut`], a [`hold`] comes first, and the end restores [`balancing`].

mod balancing;
mod cure;
mod devices;
mod differences;
mod doubt;
mod evidence;
mod hold;
mod judge;
mod last_minutes;
mod outcome;
mod periods;
mod power_cut;
mod recopy;
mod rounds;
mod setting;
mod statements;
mod survey;
#[cfg(test)]
#[cfg(feature = "sim")]
mod tests;
mod watch;

use futures_util::future::BoxFuture;
use kwdb_scale_core::comparison::rewrite::Obstacle;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::ports::{PortError, PortErrorKind};
use kwdb_scale_core::request::NodeRef;
use kwdb_scale_core::topology::{ClusterId, NodeClass};
use tokio::sync::mpsc;
use tracing::Instrument as _;

pub use self::doubt::{Doubt, DoubtKind};
pub use self::outcome::{RewriteOutcome, RewriteProgress, Rewritten, RewrittenTable};
pub use self::power_cut::{CureOptions, Cured};
use self::rounds::Rounds;
use self::statements::{Gateway, Sessions};
use self::survey::Nodes;
use self::watch::Watch;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::inspect::rows::{RowStatus, Seen};
use crate::operation::find_node;

type OnProgress<'a> = &'a mut (dyn FnMut(RewriteProgress) + Send);

/// Each statement on a table can need a gigabyte on its gateway, and slows the clients down.
const TABLES_AT_ONCE: usize = 4;

/// A rewrite that may begin.
struct Order {
    seen: Seen,
    trusted: Option<Nodes>,
    watch: Watch,
    workers: Vec<Sessions>,
}

/// # Restoring time-series rows
impl Cluster {
    /// Compares the values of time-series replicas, and restores the inserts that a power cut has taken from some. This
    /// is the last part of [`cure_rows`](Self::cure_rows), which also switches balancing off and waits for the members.
    ///
    /// It compares the last minutes before the cut in every table of `seen`, and the hours that differ in
    /// [those with a short replica](RowStatus::tables_to_rewrite). It writes to a table only if all its differences look
    /// like lost inserts, or if `seen` [names the nodes to trust](RowStatus::trust). Otherwise the table is
    /// [refused](RewriteOutcome::Refused), with its [doubts](RewrittenTable::doubts). It never deletes a row, and writes
    /// only within the [window](Self::compare_rows_with_window). A replica that has lost all its rows is copied again if
    /// its peers are trusted, and false stored counts are corrected.
    ///
    /// **Let a person approve `seen` first,** and show them [the risks](Rewritten::RISKS).
    ///
    /// It uses the configured SQL login, which must be an admin's. It writes without the lock, and
    /// stops as soon as an operation runs, a member is down, or a replica moves. It may be repeated.
    ///
    /// It ends a repair that only has its [last part](kwdb_scale_core::execute::Ledger::is_data_safe) left. If an
    /// operation or a cure [keeps balancing off](crate::WarningKind::BalancingOff), and all replicas are equal in the end,
    /// it switches that on, even if no table needed a rewrite. It holds the lock for those two actions, and journals them.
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
    /// a person, because time-series balancing is on by default, and that refuses a rewrite of a short replica.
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
            let order = self.prepare_rewrite(status).await?;
            // A journal that cannot be read must not hold the cure back. The watch still minds the lock.
            if !order.seen.tables.is_empty() {
                let _ = self.end_last_parts().await;
            }

            let mut rewritten = self.rewrite_in_task(order, on_progress).await?;
            if rewritten.is_complete() {
                self.release_holds(&status.seen, &mut rewritten, on_progress).await;
            }
            Ok(rewritten)
        })
    }

    async fn prepare_rewrite(&self, status: &RowStatus) -> Result<Order, Error> {
        let observation = self.observe().await?;
        let seen = status.seen.clone();
        let (Some(wanted), Some(found)) = (&seen.cluster_id, observation.cluster_id.known()) else {
            return Err(Error::unreadable(
                PortErrorKind::Malformed,
                "the cluster's id is unknown; compare the rows again",
            ));
        };
        self.must_be_same_id(wanted, found.clone())?;
        self.must_be_meant(&observation)?;
        if let Some(crash) = Obstacle::of_crash(&status.comparison) {
            return Err(refusal(crash));
        }

        let trusted = self.find_trusted(&observation, &seen.trusted).map_err(refusal)?;
        let workers = (0..TABLES_AT_ONCE).map(|_| self.open_sessions(wanted, &observation));
        let workers = workers.collect::<Result<_, _>>().map_err(refusal)?;
        let watch = Watch::new(self, observation, status.may_revive_deleted_rows());
        if status.tables_to_rewrite().next().is_some() {
            watch.begin_writing();
        }
        if !seen.tables.is_empty() {
            watch.look_before_start().await.map_err(refusal)?;
        }
        Ok(Order { seen, trusted, watch, workers })
    }

    fn find_trusted(&self, observation: &Observation, names: &[NodeRef]) -> Result<Option<Nodes>, Obstacle> {
        let obstacle = |message| Obstacle {
            check: "rewrite-trust",
            message,
            cure: "name the members whose rows are right; status lists all members".to_owned(),
        };

        let inventory = self.inventory();
        let mut nodes = Nodes::new();
        for name in names {
            let id = find_node(observation, &inventory, name).map_err(obstacle)?;
            if observation.nodes.get(&id).is_none_or(|node| node.class == NodeClass::Removed) {
                return Err(obstacle(format!("{id} has been removed, so it has no rows to trust")));
            }
            nodes.insert(id);
        }
        Ok((!nodes.is_empty()).then_some(nodes))
    }

    fn open_sessions(&self, cluster: &ClusterId, observation: &Observation) -> Result<Sessions, Obstacle> {
        let own =
            *observation.gateway_node.known().ok_or_else(|| Obstacle::unreadable("its id is unknown"))?;
        let open = |node, address: &_| Gateway { node, session: self.0.access.session(cluster, address) };

        let others = self.gateways_of(observation).into_iter().filter(|gateway| gateway.node != own);
        Ok(Sessions {
            main: open(own, &observation.gateway),
            others: others.map(|gateway| open(gateway.node, &gateway.sql_address)).collect(),
        })
    }

    /// The task outlives a dropped future, so that it can restore the setting.
    async fn rewrite_in_task(&self, order: Order, on_progress: OnProgress<'_>) -> Result<Rewritten, Error> {
        let (sender, mut progress) = mpsc::unbounded_channel();
        let cluster = self.clone();
        let work = async move {
            let _delays_close = cluster.0.admission.enter().await?;
            let mut rounds = Rounds::new(order, sender.clone());

            let result = tokio::select! {
                biased;
                () = sender.closed() => Err(stop_on_request()),
                () = cluster.0.admission.closed() => Err(stop_on_request()),
                result = Box::pin(rounds.run()) => result,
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
    Error::needs_person(check, &message, &cure)
}

fn stop_on_request() -> Obstacle {
    let cure = "run it again; the rows that it has written stay".to_owned();
    Obstacle { check: "rewrite-stopped", message: "it was asked to stop".to_owned(), cure }
}

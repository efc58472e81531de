//! Gathers the facts of a round, and decides on them.

use std::time::Duration;

use futures_util::future::BoxFuture;
use jiff::Timestamp;
use kwdb_scale_core::observation::{HostMap, Observation};
use kwdb_scale_core::topology::NodeClass;

use super::decide::{Conclusion, Situation, bad_hosts, decide, decide_in_part, is_repair};
use super::hosts::read_localities;
use super::{Controller, Decision, Desired, Overview, service};
use crate::error::Error;
use crate::history::{History, Past, Revision};
use crate::inspect::status::Status;
use crate::supervision::aftermath::Aftermath;

/// A conclusion, with the facts on which it rests.
pub(super) struct Appraisal {
    pub(super) conclusion: Conclusion,
    pub(super) observation: Observation,
    pub(super) history: History,
    pub(super) revision: Revision,
    pub(super) desired: Desired,
    /// The reason why the journals or the desired members are unknown.
    pub(super) unknown: Option<Error>,
}

impl Appraisal {
    /// Fails if the journals or the desired members are unknown. An action still passes, because it can then
    /// only be a resume, which does not depend on the desired members.
    pub(super) fn unless_incomplete(self) -> Result<Self, Error> {
        match self.unknown {
            Some(error) if !self.conclusion.decision.is_action() => Err(error),
            _ => Ok(self),
        }
    }
}

impl Controller {
    /// Reads the facts, and decides what this round should do. The replica counts may be cached, so if the
    /// result is an action, reads all ranges anew and decides again.
    pub(super) fn appraise(&mut self) -> BoxFuture<'_, Result<Appraisal, Error>> {
        Box::pin(async move {
            let appraisal = self.appraise_once().await?;
            if !appraisal.conclusion.decision.is_action() {
                return Ok(appraisal);
            }

            // The second decision needs the zones of the spares to choose among them.
            if let Decision::Repair { spares, .. } = &appraisal.conclusion.decision
                && spares.len() > 1
            {
                self.memory.localities.extend(read_localities(&self.cluster, spares).await);
            }
            self.reader.forget_scan();
            self.appraise_once().await
        })
    }

    /// Reads the journals, the nodes and the desired members, updates the memory, and decides. Fails only if
    /// the nodes cannot be read; other errors go into `Appraisal::unknown`.
    async fn appraise_once(&mut self) -> Result<Appraisal, Error> {
        self.cluster = self.handle.switch_to_newest();

        // Read the journals before the nodes. An operation that changes the cluster after this also changes
        // the journals' `revision`, which is compared before the controller acts.
        let history = self.read_history().await;
        let observation = self.reader.read_nodes(&self.cluster, self.now()).await;

        // Count the time for which nodes are down, even if the journals or the desired members cannot be
        // read.
        self.memory.watch(observation.as_ref().ok(), self.now(), &self.limits);
        let observation = observation?;
        let (mut history, history_error) = match history {
            Ok(history) => (history, None),
            Err(error) => (History::default(), Some(error)),
        };
        let revision = history.revision();
        if let Some(cluster) = observation.cluster_id.known() {
            history = history.only(cluster);
            self.handle.state().cluster_id = Some(cluster.clone());
        }

        let overview = self.overview(&observation, &history);
        let desired = match history_error {
            Some(error) => Err(error),
            None => service::ask_desired(&*self.platform, &overview).await,
        };
        let (desired, unknown) = match desired {
            Ok(desired) => (desired, None),
            Err(error) => {
                // The current members stand in for the unknown list.
                (Desired::members(overview.hosts()).maintenance(self.memory.maintenance.clone()), Some(error))
            }
        };

        // The service may just have called `set_cluster`, to configure a host that it now lists.
        self.cluster = self.handle.switch_to_newest();
        let inventory = self.cluster.inventory();
        self.memory.maintenance.clone_from(&desired.maintenance);
        self.memory.excuse_maintenance(&observation, &inventory);

        let now = self.wall_time();
        self.memory.crashes.retain(|known| known.stands(&observation, now));
        let aftermath = Aftermath::read(&self.cluster, &history, &observation).await;

        let situation = Situation {
            now,
            aftermath: &aftermath,
            observation: &observation,
            inventory: &inventory,
            hosts: HostMap::new(&observation, &inventory),
            history: &history,
            desired: &desired,
            limits: &self.limits,
            can_fence: self.fence.is_some(),
            memory: &self.memory,
        };
        let conclusion = if unknown.is_some() { decide_in_part(&situation) } else { decide(&situation) };

        let desired = if situation.must_allow_counts() { desired.allowing_counts() } else { desired };
        self.memory.note_unlisted(&conclusion.unlisted);
        self.share_basis();
        Ok(Appraisal { conclusion, observation, history, revision, desired, unknown })
    }

    async fn read_history(&mut self) -> Result<History, Error> {
        self.cluster.check_store().await?;
        let history = self.cluster.with_running(self.cluster.read_lasting_history().await?).await;
        self.reader.note_history(&history);
        Ok(history)
    }

    pub(super) fn overview(&self, observation: &Observation, history: &History) -> Overview {
        let cluster = &self.cluster;
        let Status { mut nodes, mut new_hosts, removed_running, .. } =
            Status::new(cluster.label(), &cluster.inventory(), observation, cluster.policy());

        nodes.retain(|node| node.class != NodeClass::Removed && !removed_running.contains(&node.id));

        // Hosts whose node fails to start come last, so that a service that picks the first new host moves on
        // to the next.
        let bad = bad_hosts(history, self.wall_time());
        new_hosts.sort_by_key(|host| bad.contains(&host));

        let additions =
            history.operations().filter(|past| !past.ledger().joined.is_empty() && !is_repair(past));
        let since = |time| Duration::try_from(self.wall_time().duration_since(time)).unwrap_or_default();
        let since_last_addition = additions.map(Past::last_record).max().map(since);
        Overview { nodes, new_hosts, since_last_addition }
    }

    /// Returns the wall clock's time, to compare with journals. It asks a new clock, because the controller's
    /// own does not follow a step of the wall clock.
    pub(super) fn wall_time(&self) -> Timestamp {
        self.cluster.ports().clock.now()
    }
}

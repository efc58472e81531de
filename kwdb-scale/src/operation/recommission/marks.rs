//! Clears the marks of nodes outside an operation.

use futures_util::future::BoxFuture;
use jiff::Timestamp;
use kwdb_scale_core::execute::{End, JournalRecord, Ledger, Owed, Record, StopReason, Stopped, hook_node};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::hook::Hook;
use kwdb_scale_core::observation::{HostMap, Node, Observation};
use kwdb_scale_core::plan::cure::Cure;
use kwdb_scale_core::ports::{Clock, Gateway, HookRunner, Journal, PortError, PortErrorKind};
use kwdb_scale_core::request::Inventory;
use kwdb_scale_core::request::change::Change;
use kwdb_scale_core::topology::{NodeClass, NodeId};
use kwdb_scale_local::operator;

use super::{must_not_have_been_gone, was_removed_as_gone};
use crate::access::{expected, no_journal};
use crate::cluster::Cluster;
use crate::error::{Error, ErrorReason};
use crate::time::later;

/// # Keeping a node that is leaving
impl Cluster {
    /// Recommissions nodes, waits until the cluster confirms it, and runs the
    /// [`joined`](crate::Hooks::joined) hook for each.
    ///
    /// If an operation decommissioned the nodes, its changes to cluster settings stay in force. A resume does
    /// not mark the nodes again, but stops with [`StopReason::Recommissioned`].
    /// [`Recommission`](crate::Recommission) also undoes that operation, as `kwscale recommission` does.
    ///
    /// If the future is dropped, some marks may be cleared and some hooks not run. It is safe to call again.
    ///
    /// ```no_run
    /// # async fn example(cluster: kwdb_scale::Cluster) -> Result<(), Box<dyn std::error::Error>> {
    /// cluster.recommission(&[kwdb_scale::NodeId(5)]).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::Busy`] while an operation runs, and [`Error::Refused`] for an emptied node that is
    /// down, which would become a dead member, or that [was gone](crate::Recommission::accept_node_was_gone). To find
    /// that out, the call waits for the next heartbeat of an
    /// emptied node, for up to 15 s. Returns [`Error::Port`] if a node is unknown, or is still
    /// decommissioning at the policy's deadline for actions. It also returns that if the hook fails or cannot
    /// be run, and the nodes are recommissioned then.
    pub async fn recommission(&self, nodes: &[NodeId]) -> Result<(), Error> {
        let observation = self.observe().await?;
        let history = self.history().await.unwrap_or_default();

        let mut were_gone = nodes.to_vec();
        were_gone.retain(|id| {
            let is_removed = observation.nodes.get(id).is_some_and(|node| node.class == NodeClass::Removed);
            !is_removed && was_removed_as_gone(*id, &history, &observation)
        });
        must_not_have_been_gone(&were_gone)?;
        self.lock_and_clear_marks(nodes).await
    }

    pub(super) async fn lock_and_clear_marks(&self, nodes: &[NodeId]) -> Result<(), Error> {
        // Only a lock that another operation holds prevents a recommission. If locking fails otherwise, go on
        // without it: a running operation stops when it sees the cleared mark.
        let lock = match self.lock_for_repair("recommission").await {
            Err(busy @ Error::Busy(_)) => return Err(busy),
            Err(error) => {
                tracing::warn!(cluster = self.label(), %error, "recommissioning without the lock");
                None
            }
            Ok(lock) => Some(lock),
        };

        let result = self.clear_marks(nodes, lock.is_some()).await;
        if let Some(lock) = lock {
            lock.unlock().await;
        }
        result
    }

    /// Recommissions the nodes, waits until the cluster shows it, and runs their hooks. Journals are written
    /// only with `has_lock`.
    fn clear_marks<'a>(&'a self, nodes: &'a [NodeId], has_lock: bool) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let ports = self.ports();
            let observation = self.check_recommission(self.observe().await?, nodes).await?;

            let Some(gateway) = choose_gateway(&observation, &self.inventory(), nodes) else {
                let why = "no other live member is known";
                return Err(Error::port("recommission", PortError::new(PortErrorKind::Unreachable, why)));
            };

            // Record the recommission in unfinished operations that could not notice it. A failure to do so
            // must not prevent it.
            if has_lock && let Err(error) = self.stop_unanswered_marks(&observation, nodes).await {
                tracing::warn!(cluster = self.label(), %error, "recommissioning without a record, so a resume may mark the nodes again");
            }

            let expected = expected::by_observation(&observation);
            let acting = self.acting_ports(expected, std::slice::from_ref(&gateway), no_journal()).await?;
            let deadline = self.policy().act_deadline.unsigned_abs();
            let result = acting.control.recommission(&gateway, nodes, deadline).await;
            result.map_err(|e| Error::port("recommission failed", e))?;

            match self.await_cleared_marks(nodes, &*ports.clock).await {
                Ok(after) => self.run_joined_hooks(nodes, &after).await,
                // A second attempt would find no mark to clear, so only this error can say that the hook has
                // not run.
                Err(error @ Error::Unreadable(_)) if self.configured_hooks().contains(&Hook::Joined) => {
                    let what = "the nodes are recommissioned, but the joined hook has not run, so do its work by hand";
                    let error = PortError::new(PortErrorKind::Unreachable, error.to_string());
                    Err(Error::because(ErrorReason::HookFailed, what, error))
                }
                Err(error) => Err(error),
            }
        })
    }

    /// Refuses to recommission nodes that are marked, empty and down, because they would become dead members.
    /// Begins with the observation `first`, and returns the last one that it has made.
    ///
    /// A node that has just died still counts as live, so an emptied one must first renew its liveness
    /// record.
    pub(super) async fn check_recommission(
        &self,
        first: Observation,
        nodes: &[NodeId],
    ) -> Result<Observation, Error> {
        self.must_have_heard_seed(&first)?;
        self.must_not_be_astray().await?;

        let clock = self.ports().clock;
        let policy = self.policy();
        let until = later(clock.now(), policy.act_deadline);

        let named = nodes.iter().filter_map(|id| first.nodes.get(id));
        let mut awaiting_heartbeat = Vec::from_iter(named.filter(|node| node.is_drained()).cloned());
        let mut observation = first;
        loop {
            refuse_removed_or_unknown(&observation, &self.inventory(), nodes)?;
            awaiting_heartbeat.retain(|before| !has_renewed_liveness(before, &observation));

            let Some(node) = awaiting_heartbeat.first() else { return Ok(observation) };
            if clock.now() >= until {
                return Err(refuse_as_unknown(&format!(
                    "whether the emptied {} still runs is unknown",
                    node.id
                )));
            }
            clock.sleep_until(clock.now().checked_add(policy.poll).unwrap_or(until)).await;
            observation = self.observe().await?;
        }
    }

    /// Records a stop in the journal of each unfinished operation that has asked to decommission one of
    /// `nodes`, and has had no answer. Once the mark is cleared, a resume could not tell that it had been
    /// set, and would set it again.
    async fn stop_unanswered_marks(&self, observation: &Observation, nodes: &[NodeId]) -> Result<(), Error> {
        let Some(cluster) = observation.cluster_id.known() else { return Ok(()) };
        let history = self.read_recent_history().await?.only(cluster);

        for past in history.unfinished() {
            let mut marks = past.ledger().unanswered_marks();
            marks.retain(|id| nodes.contains(id) && is_marked(observation, id) == Some(true));
            if let Some(node) = marks.first() {
                let journal = self.open_journal(past.id()).await?;
                let recorded =
                    record_recommission(&*journal, past.ledger(), *node, self.ports().clock.now()).await;
                recorded.map_err(|error| Error::port(format!("the journal {}", past.id()), error))?;
            }
        }
        Ok(())
    }

    /// Polls until an observation shows no mark on the nodes, because the flag spreads by gossip.
    async fn await_cleared_marks(&self, nodes: &[NodeId], clock: &dyn Clock) -> Result<Observation, Error> {
        let policy = self.policy();
        let until = later(clock.now(), policy.act_deadline);

        loop {
            let observation = self.observe().await?;
            let marked = nodes.iter().filter(|id| is_marked(&observation, id) != Some(false));
            let left: Vec<NodeId> = marked.copied().collect();

            let now = clock.now();
            if left.is_empty() {
                return Ok(observation);
            }
            if now >= until {
                let why = format!("still marked after recommission: {}", list_ids(left.iter()));
                return Err(Error::port("recommission", PortError::new(PortErrorKind::Deadline, why)));
            }
            let next_poll = now.checked_add(policy.poll).unwrap_or(until);
            clock.sleep_until(next_poll.min(until)).await;
        }
    }

    async fn run_joined_hooks(&self, nodes: &[NodeId], observation: &Observation) -> Result<(), Error> {
        let Some(hooks) = &self.0.extras.hooks else { return Ok(()) };
        if !self.configured_hooks().contains(&Hook::Joined) {
            return Ok(());
        }

        let inventory = self.inventory();
        let mut failed = Vec::new();
        for node in nodes.iter().filter_map(|id| observation.nodes.get(id)) {
            if let Err(why) = run_joined_hook_if_owed(hooks, node, observation, &inventory).await {
                failed.push(format!("{}: {why}", node.id));
            }
        }

        if failed.is_empty() {
            return Ok(());
        }
        let what = "the nodes are recommissioned, but the joined hook failed, so do its work by hand";
        let error = PortError::new(PortErrorKind::CommandFailed, failed.join("; "));
        Err(Error::because(ErrorReason::HookFailed, what, error))
    }
}

/// Appends a stop to the journal of an operation that is not running, which says that someone has
/// recommissioned its `node`. A running operation would record that by itself.
async fn record_recommission(
    journal: &dyn Journal,
    ledger: &Ledger,
    node: NodeId,
    at: Timestamp,
) -> Result<(), PortError> {
    let stopped = Stopped {
        reason: StopReason::Recommissioned,
        message: format!("{} was recommissioned by {}", ledger.plan.name_of(node), operator()),
        evidence: ledger.standing(StopReason::Recommissioned),
        next: vec!["undo this operation, then make a new plan if the node should still leave".to_owned()],
    };

    // In a journal only a resume can follow an end, so one is inserted before a second end.
    let mut records = Vec::new();
    if ledger.ended.is_some() {
        records.push(Record::Resumed);
    }
    records.push(Record::Ended { end: End::Stopped(stopped) });

    let next = journal.records().await?.len() as u64 + 1;
    for (seq, record) in (next..).zip(records) {
        journal.append(&JournalRecord { seq, at, record }).await?;
    }
    Ok(())
}

fn has_renewed_liveness(before: &Node, observation: &Observation) -> bool {
    let now = observation.nodes.get(&before.id).and_then(|node| node.expiration.known());
    now > before.expiration.known()
}

fn refuse_as_unknown(message: &str) -> Error {
    let advice = "try again when its liveness can be read";
    Error::refused("recommission", message, advice, vec![Cure::Person(advice.to_owned())])
}

/// Refuses to recommission a node that is already removed, or of which it is unknown whether it is marked as
/// decommissioning.
fn refuse_removed_or_unknown(
    observation: &Observation,
    inventory: &Inventory,
    nodes: &[NodeId],
) -> Result<(), Error> {
    for node in nodes.iter().filter_map(|id| observation.nodes.get(id)) {
        if node.class == NodeClass::Removed {
            let message = format!(
                "{} is removed: it holds nothing and its process is gone; without its mark it would count as a \
                 dead member",
                node.id
            );
            let advice = "let its host join as a new node";
            let cure = match HostMap::new(observation, inventory).host_of(node) {
                Some(host) => Cure::Plan(Change::add([host.clone()])),
                None => Cure::Person(advice.to_owned()),
            };
            return Err(Error::refused("recommission", &message, advice, vec![cure]));
        }

        if let Fact::Unknown(why) = &node.decommissioning {
            return Err(refuse_as_unknown(&format!("whether {} is marked is unknown: {why}", node.id)));
        }
    }
    Ok(())
}

/// Chooses a healthy member other than `excluded`. Prefers one on a configured host, then the lowest id.
fn choose_gateway(observation: &Observation, inventory: &Inventory, excluded: &[NodeId]) -> Option<Gateway> {
    observation
        .of_class(NodeClass::Member)
        .filter(|node| !excluded.contains(&node.id) && node.is_healthy() == Fact::Known(true))
        .filter_map(|node| observation.gateway_of(node, inventory))
        .min_by_key(|gateway| (gateway.host.is_none(), gateway.node))
}

pub(super) fn is_marked(observation: &Observation, id: &NodeId) -> Option<bool> {
    observation.nodes.get(id)?.decommissioning.known().copied()
}

pub(super) fn list_ids<'a>(ids: impl Iterator<Item = &'a NodeId>) -> String {
    ids.map(|id| id.0.to_string()).collect::<Vec<_>>().join(", ")
}

/// Runs the `joined` hook if the node is a member again, and no newer node has its address. Fails if the hook
/// does, or if the node's state is unknown.
async fn run_joined_hook_if_owed(
    hooks: &dyn HookRunner,
    node: &Node,
    observation: &Observation,
    inventory: &Inventory,
) -> Result<(), String> {
    let address = match node.address.as_ref() {
        Fact::Known(address) => address,
        Fact::Unknown(why) => return Err(why),
    };

    match Owed::by(observation, node.id, address) {
        Fact::Known(Owed::Hook(Hook::Joined)) => {
            let target = hook_node(node.id, address, inventory.host_at(address), inventory);
            hooks.run(Hook::Joined, &target).await.map_err(|error| error.chain())
        }
        Fact::Known(_) => Ok(()),
        Fact::Unknown(why) => Err(why),
    }
}

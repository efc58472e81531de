//! Recommissions nodes, and undoes the operation that has marked them.

mod marks;

use std::collections::BTreeSet;

use kwdb_scale_core::execute::Ledger;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::observation::{HostMap, Node, Observation};
use kwdb_scale_core::ports::{PortError, PortErrorKind};
use kwdb_scale_core::request::{Inventory, NodeRef};
use kwdb_scale_core::topology::{HostName, NodeClass, NodeId};
use kwdb_scale_core::warning::{Warning, WarningKind};
use serde::Serialize;

use super::handle::Operation;
use super::resume::ResumeOptions;
use crate::cluster::Cluster;
use crate::cluster::journals::damage_error;
use crate::error::Error;
use crate::history::{History, Past};
use crate::progress::trace_warning;
use marks::{is_marked, list_ids};

/// Keeps nodes that are being decommissioned, as `kwscale recommission` does.
///
/// If an unfinished operation has marked only these nodes, it is undone, so that its settings are restored
/// and nobody resumes it. Other marks are cleared with [`Cluster::recommission`].
///
/// ```no_run
/// # async fn example(cluster: kwdb_scale::Cluster) -> Result<(), kwdb_scale::Error> {
/// let result = kwdb_scale::Recommission::plan(&cluster, ["n5"]).await?.run().await?;
/// println!("{:?}", result.recommissioned);
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "a recommission does nothing until it is run"]
pub struct Recommission {
    cluster: Cluster,
    marked: BTreeSet<NodeId>,
    not_marked: BTreeSet<NodeId>,
    undoes: Option<Past>,
    strands: Option<Past>,
    /// The marks that the undo does not concern.
    to_clear: Vec<NodeId>,
    undo: Option<Operation>,
    warnings: Vec<Warning>,
    /// The nodes that were removed as gone, and whose return nobody has accepted.
    were_gone: Vec<NodeId>,
}

/// The result of a [`Recommission`].
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Recommissioned {
    /// The nodes that are members again.
    pub recommissioned: Vec<NodeId>,
    /// The nodes that had no mark.
    pub not_marked: Vec<NodeId>,
    /// The nodes that were already told to stop. They stay marked, and leave.
    pub going: Vec<NodeId>,
    /// The report of the undo, if there was one.
    pub undone: Vec<String>,
    /// The warnings, including those of the undo.
    pub warnings: Vec<Warning>,
}

impl Recommission {
    /// Plans the recommission of `nodes`: which marks to clear, and whether to undo the operation that has
    /// set them. Changes nothing.
    ///
    /// # Errors
    /// Returns [`Error::Refused`] for an emptied node that is down, and [`Error::Port`] for an unknown node
    /// or host. Journals that cannot be read only cause a warning.
    pub async fn plan<N: Into<NodeRef>>(
        cluster: &Cluster,
        nodes: impl IntoIterator<Item = N>,
    ) -> Result<Self, Error> {
        let names: Vec<NodeRef> = nodes.into_iter().map(Into::into).collect();
        let observation = cluster.observe().await?;
        let inventory = cluster.inventory();

        let named: Result<Vec<NodeId>, String> =
            names.iter().map(|name| find_node(&observation, &inventory, name)).collect();
        let named = named
            .map_err(|why| Error::port("recommission", PortError::new(PortErrorKind::UnknownNode, why)))?;
        let observation = cluster.check_recommission(observation, &named).await?;

        let (marked, not_marked): (BTreeSet<NodeId>, _) =
            named.into_iter().partition(|id| is_marked(&observation, id) == Some(true));
        let mut planned = Self {
            cluster: cluster.clone(),
            to_clear: marked.iter().copied().collect(),
            warnings: marked.iter().filter_map(|id| find_warning(&observation, *id)).collect(),
            marked,
            not_marked,
            undoes: None,
            strands: None,
            undo: None,
            were_gone: Vec::new(),
        };

        let history = cluster.history().await;
        if let Ok(history) = &history {
            let were_gone =
                planned.marked.iter().filter(|id| was_removed_as_gone(**id, history, &observation));
            planned.were_gone = were_gone.copied().collect();
            planned.warnings.extend(planned.were_gone.iter().copied().map(was_gone_warning));
        }
        if let Err(error) = history.and_then(|history| planned.choose_undo(&history, &observation)) {
            let text = format!("the journals cannot be read, so no operation is undone: {error}");
            planned.warnings.push(Warning::new(WarningKind::OtherOperation, text));
        }
        Ok(planned)
    }

    /// Decides whether this recommission undoes the operation that has marked the nodes. Suppose that it has
    /// marked n4 and n5. Naming both undoes it. Naming only n4 leaves it unable to continue, which is
    /// recorded in `strands` and in a warning.
    fn choose_undo(&mut self, history: &History, observation: &Observation) -> Result<(), Error> {
        let named = &self.marked | &self.not_marked;
        let Some(past) = find_operation(history, &named)? else { return Ok(()) };
        let its_nodes = nodes_of_operation(past.ledger(), observation);
        if its_nodes.is_disjoint(&named) {
            return Ok(());
        }

        if its_nodes.is_subset(&named) {
            // The undo clears these marks itself.
            self.to_clear.retain(|id| !its_nodes.contains(id));
            self.undoes = Some(past.clone());
        } else {
            let text = format!(
                "the operation that marked it also marked node {}, so that operation is not undone, and cannot \
                 continue; name all its nodes here, or undo it",
                list_ids(its_nodes.difference(&named))
            );
            self.warnings.push(Warning::new(WarningKind::OtherOperation, text));
            self.strands = Some(past.clone());
        }
        Ok(())
    }

    /// Accepts that a node returns on its old store, although it was removed as gone and its ranges have moved on. This
    /// is `--accept node-was-gone`.
    pub fn accept_node_was_gone(self) -> Self {
        Self { were_gone: Vec::new(), ..self }
    }

    /// Returns what a person should know beforehand.
    pub fn warnings(&self) -> &[Warning] {
        &self.warnings
    }

    /// Returns the operation that has marked other nodes as well. It is not undone, and cannot be resumed
    /// afterwards.
    pub fn strands(&self) -> Option<&Past> {
        self.strands.as_ref()
    }

    /// Starts the undo, if there is one, so that you can follow its events. Otherwise [`run`](Self::run)
    /// starts it.
    ///
    /// # Errors
    /// Returns [`Error::Refused`] for a node that [was gone](Self::accept_node_was_gone). See also [`Cluster::undo_with`].
    pub async fn start_undo(&mut self) -> Result<Option<Operation>, Error> {
        must_not_have_been_gone(&self.were_gone)?;
        if let Some(past) = &self.undoes
            && self.undo.is_none()
        {
            // The undo of a take-over keeps the marks, because someone else has set them. So clear those
            // first.
            let ledger = past.ledger();
            let is_adopted = |id: &NodeId| ledger.plan.adopts(*id) && !ledger.stopped.contains(id);
            let adopted = Vec::from_iter(self.marked.iter().copied().filter(is_adopted));
            if !adopted.is_empty() {
                self.cluster.lock_and_clear_marks(&adopted).await?;
            }
            self.undo = Some(self.cluster.undo_with(past, ResumeOptions::default()).await?);
        }
        Ok(self.undo.clone())
    }

    /// Completes the undo, and clears the other marks. If the future is dropped, an undo that has started
    /// continues.
    ///
    /// # Errors
    /// See [`Cluster::undo_with`] and [`Cluster::recommission`]. Also returns [`Error::Port`] if the undo stops
    /// early.
    pub async fn run(mut self) -> Result<Recommissioned, Error> {
        for warning in &self.warnings {
            trace_warning(self.cluster.label(), warning);
        }

        let mut undone = Vec::new();
        if let Some(undo) = self.start_undo().await? {
            let proof = undo.wait().await.map_err(|stopped| {
                Error::port("the undo", PortError::new(PortErrorKind::Other, stopped.to_string()))
            })?;
            undone = proof.lines().to_vec();
            self.warnings.extend_from_slice(proof.warnings());
        }
        if !self.to_clear.is_empty() {
            self.cluster.lock_and_clear_marks(&self.to_clear).await?;
        }

        // A node that is still marked after the undo was already told to stop.
        let mut going = self.marked.clone();
        going.retain(|id| !self.to_clear.contains(id));
        if !going.is_empty() {
            let after = self.cluster.observe().await?;
            going.retain(|id| is_marked(&after, id) != Some(false));
        }

        Ok(Recommissioned {
            recommissioned: Vec::from_iter(&self.marked - &going),
            not_marked: Vec::from_iter(self.not_marked),
            going: Vec::from_iter(going),
            undone,
            warnings: self.warnings,
        })
    }
}

/// Returns a warning if the node is down or drained, which a recommission does not cure.
fn find_warning(observation: &Observation, id: NodeId) -> Option<Warning> {
    let node = observation.nodes.get(&id)?;
    let expiration = node.expiration.known().zip(observation.server_time.known());

    // An expired liveness record means that the node is down. Test this first, because a node that was
    // drained before it went down keeps its draining flag.
    if expiration.is_some_and(|(end, now)| end <= now) {
        return Some(ended_repair_warning(id));
    }
    (node.draining == Fact::Known(true)).then(|| drained_warning(id))
}

/// A node that returns before its repair has emptied it is still needed, and may be kept.
fn was_removed_as_gone(id: NodeId, history: &History, observation: &Observation) -> bool {
    observation.nodes.get(&id).is_some_and(Node::is_drained)
        && history.operations().any(|past| past.ledger().given_up_as_gone().contains(&id))
}

fn must_not_have_been_gone(were_gone: &[NodeId]) -> Result<(), Error> {
    let Some(id) = were_gone.first() else { return Ok(()) };
    let message = format!(
        "{id} was removed as gone, and its ranges have moved on, so its old store is out of date and may be damaged"
    );
    let cure = "scale it in, and add its host again with --wipe-old-data; or, to accept that risk, add --accept \
                node-was-gone";
    Err(Error::needs_person("node-was-gone", &message, cure))
}

fn was_gone_warning(id: NodeId) -> Warning {
    let text = format!(
        "{id} was removed as gone, and should not return on its old store, which is out of date and may be \
         damaged; scale it in, and add its host again with --wipe-old-data"
    );
    Warning::new(WarningKind::NodeWasGone, text).with_node(id)
}

fn ended_repair_warning(id: NodeId) -> Warning {
    let text = format!(
        "{id} is down, so this ends its repair: its ranges stay under-replicated until you start it, or remove it with \
         --gone"
    );
    Warning::new(WarningKind::NodeDown, text).with_node(id)
}

fn drained_warning(id: NodeId) -> Warning {
    let text = format!(
        "{id} is drained: it refuses clients, and no other node may leave, until it is restarted with its \
         existing store"
    );
    Warning::new(WarningKind::NodeDrained, text).with_node(id)
}

/// Finds the operation that a recommission of `nodes` may have to undo. Prefers an unfinished one that has
/// marked no other nodes and can be undone. Otherwise returns the newest operation, if it is unfinished.
fn find_operation<'a>(history: &'a History, nodes: &BTreeSet<NodeId>) -> Result<Option<&'a Past>, Error> {
    let newest = history.newest_unfinished().map_err(damage_error)?;
    let undoable = history.unfinished().into_iter().find(|past| {
        let marked = &past.ledger().marked;
        !marked.is_empty()
            && marked.is_subset(nodes)
            && history.undo_overlaps(past).is_ok_and(|newer| newer.is_empty())
    });
    Ok(undoable.or(newest))
}

/// Returns the nodes that an operation marked or, if it has only changed settings so far, those it planned
/// to remove. Removed nodes are left out, because the user need not name them.
fn nodes_of_operation(ledger: &Ledger, observation: &Observation) -> BTreeSet<NodeId> {
    let mut nodes = ledger.marked.clone();
    if nodes.is_empty() && !ledger.restorable().is_empty() {
        nodes.extend(ledger.plan.leaving.iter().map(|leaving| leaving.node));
    }
    nodes.retain(|id| observation.nodes.get(id).is_some_and(|node| node.class != NodeClass::Removed));
    nodes
}

pub(crate) fn find_node(
    observation: &Observation,
    inventory: &Inventory,
    name: &NodeRef,
) -> Result<NodeId, String> {
    match name {
        NodeRef::Host(host) => node_on(observation, inventory, host),
        NodeRef::Id(id) if observation.nodes.contains_key(id) => Ok(*id),
        NodeRef::Id(id) => {
            let known = list_ids(observation.nodes.keys());
            Err(format!("no {id} is in the cluster's liveness table; it has {known}"))
        }
    }
}

/// Returns the current node of a host, or else the one that was removed last.
fn node_on(observation: &Observation, inventory: &Inventory, host: &HostName) -> Result<NodeId, String> {
    if !inventory.hosts.contains_key(host) {
        return Err(format!("host '{host}' is not in the configuration; add it or give the node id"));
    }

    let hosts = HostMap::new(observation, inventory);
    match (hosts.nodes_on(host).as_slice(), hosts.removed_from(host).last()) {
        ([node], _) | ([], Some(node)) => Ok(node.id),
        ([], None) => {
            Err(format!("no node of the cluster advertises the address of host {host}; give the node id"))
        }
        _ => Err(format!("several nodes advertise the address of host {host}; give the node id")),
    }
}

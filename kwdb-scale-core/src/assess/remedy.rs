//! Machine-readable cures for findings.

use super::Choice;
use crate::assess::details::Details;
use crate::observation::Observation;
use crate::topology::{HostName, NodeClass, NodeId};

/// The cure for a marked node that is down. A recommission would end its repair, which may be another
/// operator's.
pub(super) const AWAIT_REPAIR: &str = "it is down, so wait until its replicas are replaced; if nobody is working on \
                                       that, scale it in or replace it, with --gone";

/// An action that resolves a finding. [`Finding::cure`](super::Finding::cure) describes it as text.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Remedy {
    /// Repeat the request with this choice.
    Choose(Choice),
    /// Fix this host, and inspect it again.
    InspectHost(HostName),
    /// Replace the leaving nodes with new hosts instead of only removing them.
    Replace,
    /// Replace the nodes one at a time.
    OneByOne,
    /// Replace these dead nodes, if their machines are lost.
    ReplaceDead(Vec<NodeId>),
    /// Remove these dead nodes, if their machines are lost.
    RemoveDead(Vec<NodeId>),
    /// Leave the finding as it is, and remove these dead nodes without the new hosts that it concerns.
    RemoveDeadInstead(Vec<NodeId>),
    /// Stop these nodes, which are decommissioned and empty, with a scale-in.
    StopEmpty(Vec<NodeId>),
    /// Recommission these nodes.
    Recommission(Vec<NodeId>),
    /// Resume the operation with this id.
    Resume(String),
    /// Undo the operation with this id.
    Undo(String),
    /// Remove this node, which alone has short replicas.
    RemoveShort(NodeId),
    /// Replace this node, which alone has short replicas, with
    /// [`Redistribution::OffDuring`](crate::request::Redistribution::OffDuring).
    ReplaceShort(NodeId),
}

pub(super) fn cure_for_empty(node: NodeId, details: &Details) -> String {
    if was_gone(node, details) {
        format!(
            "it was removed as gone, and its store is out of date: stop it with a scale-in of {node}; its host can \
             then join as a new node, with --wipe-old-data"
        )
    } else {
        format!("stop it with a scale-in of {node}, or recommission it")
    }
}

fn was_gone(node: NodeId, details: &Details) -> bool {
    details.journals.gone.contains(&node)
}

impl Remedy {
    pub(super) fn for_empty(obs: &Observation, details: &Details, nodes: Vec<NodeId>) -> Vec<Self> {
        let may_return = Vec::from_iter(nodes.iter().copied().filter(|node| !was_gone(*node, details)));

        let mut remedies = Vec::new();
        // No live node may leave while a member is down.
        if obs.of_class(NodeClass::Dead).next().is_none() {
            remedies.push(Self::StopEmpty(nodes));
        }
        if !may_return.is_empty() {
            remedies.push(Self::Recommission(may_return));
        }
        remedies
    }

    pub(super) fn rewrites_request(&self) -> bool {
        matches!(self, Self::Replace | Self::OneByOne | Self::ReplaceDead(_) | Self::ReplaceShort(_))
    }
}

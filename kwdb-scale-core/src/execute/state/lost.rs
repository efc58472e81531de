//! Machines that are lost while an operation still needs them.
//!
//! Silence proves nothing, so an operation waits for such a machine until the caller states that it is gone.
//! That replaces the proof that an emptied node has exited, and spares an undo the cleaning of a new host.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;

use super::State;
use crate::journal::{Cancel, Ledger};
use crate::plan::Step;
use crate::request::NodeRef;
use crate::topology::{HostName, NodeId};

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct GoneMachines {
    stated: BTreeSet<NodeRef>,
    /// The nodes whose host has failed to answer, each with the time of the last attempt.
    silent: BTreeMap<NodeId, Timestamp>,
}

impl GoneMachines {
    pub(in crate::execute) fn note_statement(&mut self, machines: Vec<NodeRef>) {
        self.stated.extend(machines);
    }

    pub(in crate::execute) fn note_attempt(&mut self, node: NodeId, is_silent: bool, at: Timestamp) {
        if is_silent {
            self.silent.insert(node, at);
        } else {
            self.silent.remove(&node);
        }
    }

    pub(in crate::execute) fn last_silence(&self, node: NodeId) -> Option<Timestamp> {
        self.silent.get(&node).copied()
    }
}

impl State {
    /// Returns `true` if the caller has stated that the machine of a leaving node is gone.
    pub(in crate::execute) fn is_node_gone(&self, node: NodeId) -> bool {
        let host = self.ledger.plan.leaving(node).and_then(|leaving| leaving.host.as_ref());
        self.ledger.lost.contains(&node)
            || self.gone.stated.contains(&NodeRef::Id(node))
            || host.is_some_and(|host| self.is_host_gone(host))
    }

    pub(in crate::execute) fn is_host_gone(&self, host: &HostName) -> bool {
        self.gone.stated.contains(&NodeRef::Host(host.clone()))
    }
}

impl Ledger {
    /// Returns the machines that must answer, or be declared gone, before the operation can end. For an undo,
    /// these are the new hosts that it has to clean. Otherwise they are those of the `removed` nodes (marked,
    /// empty and down) whose process is not yet known to have ended.
    pub fn awaited_machines(&self, removed: &BTreeSet<NodeId>) -> Vec<NodeRef> {
        if self.cancel == Some(Cancel::Undo) {
            return self.hosts_to_clean().into_iter().map(NodeRef::from).collect();
        }

        let to_stop = self.plan.steps.iter().skip(self.cursor).filter_map(|step| match step {
            Step::Stop { node } => Some(*node),
            _ => None,
        });
        // A node needs its machine until its stop command has succeeded, or the machine was stated to be
        // gone.
        let unproven = to_stop.filter(|node| !self.ended_there.contains(node) && !self.lost.contains(node));
        unproven.filter(|node| removed.contains(node)).map(|node| self.machine_of(node)).collect()
    }

    /// Names the machine of a leaving node by its host, if that is configured.
    pub(in crate::execute) fn machine_of(&self, node: NodeId) -> NodeRef {
        let host = self.plan.leaving(node).and_then(|leaving| leaving.host.clone());
        host.map_or(NodeRef::Id(node), NodeRef::Host)
    }

    /// Returns the new hosts on which an undo has to look for certificates, or to remove an installation.
    pub(in crate::execute) fn hosts_to_clean(&self) -> BTreeSet<&HostName> {
        let certified = self.restorable_certificates().chain(self.joined_by_archive()).map(|job| &job.host);
        certified.chain(self.unused_installations()).collect()
    }

    /// Returns the hosts with an installation whose node was never started.
    pub(in crate::execute) fn unused_installations(&self) -> impl Iterator<Item = &HostName> {
        let present = self.installed.iter().filter(|(_, removal)| removal.is_none());
        present.map(|(host, _)| host).filter(|host| !self.started.contains(*host))
    }
}

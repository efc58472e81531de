//! Decides which hook matches the current state of a node. Steps, undos and recommissions all use this
//! module.

use crate::fact::Fact;
use crate::hook::{Hook, HookNode};
use crate::observation::gone::is_down;
use crate::observation::{Node, Observation};
use crate::request::Inventory;
use crate::topology::{Address, HostName, NodeId};

/// The hook that matches the state of a node.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Owed {
    /// `joined` for a member, `leaving` for a marked node that is up, and `removed` for a marked node that is
    /// down.
    Hook(Hook),
    /// No hook may run, because it would act on the newer node that has the address now.
    Nothing {
        /// The newer node.
        successor: NodeId,
    },
}

impl Owed {
    /// Returns the hook that fits the present state of node `id`: `joined` if it is not marked, `removed` if
    /// it is marked and down, and otherwise `leaving`. `address` is the node's address, which the cluster may
    /// have forgotten.
    pub fn by(obs: &Observation, id: NodeId, address: &Address) -> Fact<Self> {
        let Some(node) = obs.nodes.get(&id) else {
            return Fact::unknown(obs.membership.why_unknown().unwrap_or("it has no liveness record"));
        };

        // If a newer node has the address now, a hook would act on that node instead.
        for newer in obs.nodes.values().filter(|other| other.id > id && !has_left(obs, other)) {
            match &newer.address {
                Fact::Known(other) if other == address => {
                    return Fact::Known(Self::Nothing { successor: newer.id });
                }
                Fact::Unknown(why) if !is_down(obs, newer) => return Fact::Unknown(why.clone()),
                _ => {}
            }
        }

        node.decommissioning.clone().map(|is_marked| {
            if !is_marked {
                Self::Hook(Hook::Joined)
            } else if has_left(obs, node) {
                Self::Hook(Hook::Removed)
            } else {
                Self::Hook(Hook::Leaving)
            }
        })
    }
}

fn has_left(obs: &Observation, node: &Node) -> bool {
    node.decommissioning == Fact::Known(true) && is_down(obs, node)
}

/// Describes a node for its hooks.
pub fn hook_node(id: NodeId, address: &Address, host: Option<&HostName>, inventory: &Inventory) -> HookNode {
    let entry = host.and_then(|host| inventory.hosts.get(host));
    HookNode {
        id,
        host: host.cloned(),
        address: address.clone(),
        sql_address: entry.map(|entry| entry.sql_address.as_ref().unwrap_or(&entry.address).clone()),
        is_gone: false,
    }
}

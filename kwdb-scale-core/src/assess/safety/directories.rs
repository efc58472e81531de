//! Finds the reasons, in a host's own facts, not to clear its directories.

use super::describe_class;
use crate::fact::Fact;
use crate::host_facts::{HostFacts, StoreContent, StoreFacts};
use crate::observation::{Node, Observation};
use crate::topology::{Address, HostName, NodeClass, NodeId, format_node_ids};

pub(crate) const KEEP_EXPORTS: &str =
    "before the host is wiped, move the exports that you need to another machine, and empty that directory";

pub(crate) fn exports_message(host: &HostName, path: &str, why_unknown: Option<&str>) -> String {
    match why_unknown {
        None => format!("{path} of host {host} holds exports, which KWDB does not copy to other nodes"),
        Some(why) => format!("whether {path} of host {host} holds exports is unknown: {why}"),
    }
}

pub(crate) const IN_USE_CURE: &str =
    "leave it alone: that node uses this data; if it is not wanted, scale it in first";

/// Returns the reasons, from the host's own facts, not to clear the directories that `nodes` left on it. Each
/// comes with a cure.
pub(crate) fn directory_objections(
    obs: &Observation,
    nodes: &[NodeId],
    host: &HostFacts,
) -> Vec<(String, &'static str)> {
    let name = &host.host;
    let is_empty =
        |s: &&StoreFacts| matches!(s.content, Fact::Known(StoreContent::Absent | StoreContent::Empty));
    let with_data: Vec<&StoreFacts> = host.stores.iter().filter(|s| !is_empty(s)).collect();
    if with_data.is_empty() {
        return Vec::new();
    }

    let paths = with_data.iter().map(|s| s.path.as_str()).collect::<Vec<_>>().join(", ");
    let mut found = Vec::new();
    match &host.users {
        Fact::Unknown(why) => found.push((
            format!("whether a process uses {paths} of host {name} is unknown: {why}"),
            "set sudo = true for the host if its login is not root; otherwise check on the machine that \
             no process has files open there, and move its files aside",
        )),
        Fact::Known(users) => found.extend(users.iter().map(|user| {
            let is_node_with_data_there = user.lives_on_it();
            let cure = if is_node_with_data_there {
                IN_USE_CURE
            } else {
                "find out what that process does, stop it, and try again"
            };
            (format!("{paths} of host {name} is in use by {user}"), cure)
        })),
    }

    for store in with_data {
        let path = &store.path;
        match &store.advertised {
            Fact::Known(Some(address)) => {
                found.extend(other_owner_objection(obs, nodes, name, path, address))
            }
            // The store records no address of a node that has used it.
            Fact::Known(None) => {}
            Fact::Unknown(why) => {
                let message = format!("it is unknown which node last used {path} of host {name}: {why}");
                found.push((message, "let commands run as root there (sudo)"));
            }
        }
    }
    found
}

/// Returns a reason not to clear the store at `path` on host `name`, with its cure, if the store may belong
/// to a node other than `nodes`. `address` is that of the last node that ran on it, as the store records it.
fn other_owner_objection(
    obs: &Observation,
    nodes: &[NodeId],
    name: &HostName,
    path: &str,
    address: &Address,
) -> Option<(String, &'static str)> {
    let at_address: Vec<&Node> =
        obs.nodes.values().filter(|node| node.address.known() == Some(address)).collect();
    if at_address.is_empty() {
        let message = format!(
            "{path} of host {name} was last used by a node that advertised {address}, not by {}",
            format_node_ids(nodes)
        );
        return Some((
            message,
            "leave it alone until you know whose it is: it may be a node of another cluster",
        ));
    }

    // `nodes` are excluded here, because `safe_to_move` asks the members whether those are removed.
    let other_node =
        at_address.iter().find(|node| !nodes.contains(&node.id) && node.class != NodeClass::Removed);
    if let Some(node) = other_node {
        let message =
            format!("{path} of host {name} belongs to {}, which is {}", node.id, describe_class(node));
        let cure = "leave it alone, and keep that node; this is its own store, a shared disk, or a copy on a \
                    cloned machine: see \"A cloned machine\" in docs/machines.md";
        return Some((message, cure));
    }
    if at_address.iter().any(|node| nodes.contains(&node.id)) {
        return None;
    }

    let others = at_address.iter().map(|node| node.id.to_string()).collect::<Vec<_>>().join(", ");
    let message =
        format!("{path} of host {name} was last used by {others} at {address}, which is also removed");
    let cure = "configure the host with that address and try again, so that the data counts as that node's";
    Some((message, cure))
}

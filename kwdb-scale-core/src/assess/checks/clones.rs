//! Recognizes a new host that is a clone of a member's machine.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::subjects::{comma_separated, own_first_store};
use crate::assess::Context;
use crate::assess::disks::node_of;
use crate::host_facts::{HostFacts, Owner};
use crate::topology::{HostName, NodeId};

/// A machine whose store is a copy of that of `node`, which is on the host `original`.
pub(super) struct ClonedHost<'a> {
    facts: &'a HostFacts,
    node: NodeId,
    original: &'a HostName,
}

impl<'a> ClonedHost<'a> {
    /// Its cure takes the store away, so this returns `None` if the two hosts may see one and the same directory.
    pub(super) fn find(cx: &Context<'a>, facts: &'a HostFacts) -> Option<Self> {
        let node = facts.stores.iter().find_map(|store| node_of(cx.obs, store))?;
        let (original, _) = own_first_store(cx, node)?;

        let own = addresses_of_machine(facts)?;
        let of_original = addresses_of_machine(cx.host_facts(original)?)?;
        let has_address_of_node = node.address.known()?.ip().is_some_and(|ip| own.contains(&ip));
        let is_other_machine = own != of_original && !has_address_of_node;

        (is_other_machine && has_only_local_disks(facts)).then_some(Self { facts, node: node.id, original })
    }

    pub(super) fn describe(&self) -> String {
        format!(
            "a copy of {}, whose own store is on host {}, as on a cloned machine",
            self.node, self.original
        )
    }

    /// A graceful stop would drain the node, in the name of the member.
    pub(super) fn cure(&self) -> String {
        let end = match self.facts.machine.as_deref().map(|machine| &machine.owner) {
            Some(Owner::Systemd { unit }) => {
                format!("run systemctl kill -s KILL {unit}; systemctl disable --now {unit}")
            }
            _ => "end any kwbase with kill -9".to_owned(),
        };
        format!(
            "keep {} on host {}; on host {} alone, {end}, and never stop the copy gracefully; then move the files \
             in {} aside there, and plan again",
            self.node,
            self.original,
            self.facts.host,
            comma_separated(self.facts.stores.iter().map(|store| &store.path)),
        )
    }
}

/// Returns `None` for commands in a container, because containers with different addresses can share a volume.
fn addresses_of_machine(facts: &HostFacts) -> Option<BTreeSet<IpAddr>> {
    let machine = facts.machine.as_deref().filter(|machine| !machine.inside)?;
    Some(machine.addresses.known()?.iter().map(|network| network.ip).collect())
}

/// The source of an NFS or Ceph mount is `SERVER:/PATH`, and that of an SMB mount is `//SERVER/SHARE`.
fn has_only_local_disks(facts: &HostFacts) -> bool {
    let mut file_systems = facts.machine.iter().flat_map(|machine| &machine.file_systems);
    file_systems.all(|system| {
        system
            .space
            .known()
            .is_some_and(|space| !space.source.contains(':') && !space.source.starts_with("//"))
    })
}

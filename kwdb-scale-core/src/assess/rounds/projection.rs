//! Predicts what an observation will show after some rounds. It covers only what the checks of a round read: the
//! members, their replicas and their disks.

use std::collections::BTreeMap;

use super::Round;
use super::placement::{Gain, Moves};
use crate::assess::{Context, Membership, OldDataOf};
use crate::fact::Fact;
use crate::host_facts::{DirectoryUse, FileSystem, HostFacts, Space, StoreContent};
use crate::observation::{Node, Observation, Store};
use crate::request::Request;
use crate::rows::StoreRow;
use crate::topology::{HostName, NodeClass, NodeId, StoreId};

pub(super) struct Projection {
    obs: Observation,
    newcomers: BTreeMap<NodeId, HostName>,
}

impl Projection {
    pub(super) fn new(obs: &Observation) -> Self {
        Self { obs: obs.clone(), newcomers: BTreeMap::new() }
    }

    pub(super) fn context<'a>(
        &'a self,
        whole: &Context<'a>,
        request: &'a Request,
        change: &'a Membership,
    ) -> Context<'a> {
        let mut cx = Context::new(&self.obs, whole.details, request, whole.policy, change);
        cx.newcomers.clone_from(&self.newcomers);
        cx.leaving_later =
            cx.staying.iter().map(|node| node.id).filter(|id| whole.change.remove.contains(id)).collect();
        cx
    }

    pub(super) fn carry_out(&mut self, round: &Round, whole: &Context<'_>) {
        let joined = Vec::from_iter(round.join.iter().filter_map(|host| self.start_node(host, whole)));

        let removal = Membership::new(Vec::new(), round.leave.clone());
        let moves = Moves::predict(&self.context(whole, whole.request, &removal), &joined);

        if let Fact::Known(ranges) = &mut self.obs.ranges {
            for (index, replicas) in moves.ranges {
                if let Some(range) = ranges.get_mut(index) {
                    range.replicas = replicas;
                }
            }
        }
        for (node, gain) in moves.gains {
            self.fill_disks(node, gain, whole.request);
        }
        for node in self.obs.nodes.values_mut().filter(|node| round.leave.contains(&node.id)) {
            mark_as_removed(node);
        }
    }

    /// Returns `None` if the host or the cluster is unknown, which other checks refuse.
    fn start_node(&mut self, host: &HostName, whole: &Context<'_>) -> Option<NodeId> {
        let address = whole.request.inventory.hosts.get(host)?.address.clone();
        let member = self.obs.of_class(NodeClass::Member).next()?.clone();
        let id = NodeId(self.obs.nodes.keys().next_back()?.0.checked_add(1)?);
        let last_store = *self.obs.nodes.values().flat_map(|node| node.stores.keys()).max()?;
        let model = member.stores.values().next()?.status.clone();

        let mut locality = Fact::unknown("the host was not inspected");
        let mut spaces = Vec::new();
        if let Some(Fact::Known(facts)) = self.obs.hosts.get_mut(host) {
            take_into_use(facts, OldDataOf::is_deleted(&whole.hosts, whole.request, host));
            if let Some(placement) = &facts.placement {
                locality = Fact::Known(placement.locality.clone());
            }
            let all = facts.machine.iter().flat_map(|machine| &machine.file_systems);
            let stores = all.filter(|system| system.purpose == DirectoryUse::Store);
            spaces.extend(stores.map(|store| facts.setup.space_of_store(store)));
        }
        if spaces.is_empty() {
            spaces.push(None);
        }

        let store_ids = (last_store.0.checked_add(1)?..).map(StoreId);
        let stores =
            store_ids.zip(spaces).map(|(store, space)| (store, empty_store(id, store, space, &model)));
        let node = Node {
            id,
            address: Fact::Known(address.clone()),
            sql_address: Fact::Known(address),
            locality,
            stores: stores.collect(),
            ..member
        };
        self.obs.nodes.insert(id, node);
        self.newcomers.insert(id, host.clone());
        Some(id)
    }

    fn fill_disks(&mut self, id: NodeId, gain: Gain, request: &Request) {
        let Some(node) = self.obs.nodes.get_mut(&id) else { return };
        let per_store = gain.in_stores / i64::try_from(node.stores.len().max(1)).unwrap_or(i64::MAX);
        for Store { status, .. } in node.stores.values_mut() {
            // Zero would mean that KWDB has not measured the store.
            status.used = status
                .used
                .map(|used| if used == 0 { 0 } else { used.saturating_add_signed(per_store).max(1) });
            status.available = status.available.map(|free| free.saturating_add_signed(-per_store));
        }

        let host = node.address.known().and_then(|address| request.inventory.host_at(address));
        let Some(Fact::Known(facts)) = host.and_then(|host| self.obs.hosts.get_mut(host)) else { return };
        for space in spaces_for(facts, DirectoryUse::Store).into_iter().flatten() {
            occupy(facts, &space.mount, per_store);
        }
        // KWDB writes time-series data only to the first of these directories.
        if let Some(Some(space)) = spaces_for(facts, DirectoryUse::TimeSeries).first() {
            occupy(facts, &space.mount, gain.beside_stores);
        }
    }
}

fn mark_as_removed(node: &mut Node) {
    node.class = NodeClass::Removed;
    node.decommissioning = Fact::Known(true);
    node.is_available = Fact::Known(false);
    node.is_live = Fact::Known(false);
    node.replicas = Fact::Known(0);
}

fn empty_store(node: NodeId, id: StoreId, space: Option<Space>, model: &StoreRow) -> Store {
    let status = StoreRow {
        node_id: node,
        store_id: id,
        capacity: space.as_ref().map(|space| space.size),
        available: space.as_ref().map(|space| space.free),
        // Zero would mean that KWDB has not measured the store.
        used: Some(1),
        ..model.clone()
    };
    Store { id, status, replicas: Fact::Known(0) }
}

fn take_into_use(facts: &mut HostFacts, is_old_data_deleted: bool) {
    for store in &mut facts.stores {
        store.content = Fact::Known(StoreContent::InUse(Vec::new()));
    }
    if is_old_data_deleted {
        spaces_of(facts).for_each(|space| space.free = space.size);
    }
}

fn occupy(facts: &mut HostFacts, mount: &str, bytes: i64) {
    for space in spaces_of(facts).filter(|space| space.mount == mount) {
        space.free = space.free.saturating_add_signed(-bytes);
    }
}

fn spaces_for(facts: &HostFacts, purpose: DirectoryUse) -> Vec<Option<Space>> {
    let all = facts.machine.iter().flat_map(|machine| &machine.file_systems);
    all.filter(|system| system.purpose == purpose).map(|system| system.space.known().cloned()).collect()
}

fn spaces_of(facts: &mut HostFacts) -> impl Iterator<Item = &mut Space> {
    let all = facts.machine.iter_mut().flat_map(|machine| &mut machine.file_systems);
    all.filter_map(|FileSystem { space, .. }| match space {
        Fact::Known(space) => Some(space),
        Fact::Unknown(_) => None,
    })
}

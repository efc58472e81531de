//! Says which nodes to start while the cluster cannot be read. The hosts and the journals are then the only
//! sources.

use std::collections::BTreeMap;

use kwdb_scale::{History, HostName, NodeId};
use kwdb_scale_core::execute::{End, Ledger};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::host_facts::{HostFacts, Owner, StoreContent, UNIT};
use kwdb_scale_core::kwbase::quote::quote;
use kwdb_scale_core::topology::{Address, NodeClass};

pub(crate) struct AskedHost {
    pub(crate) name: HostName,
    pub(crate) address: Address,
    pub(crate) facts: Fact<HostFacts>,
}

/// What the operator must know of a host, in the order in which it is printed.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Verdict {
    Runs,
    /// The text says how to start the node.
    Stopped(String),
    RemovedButRuns,
    Removed,
    NoStore,
    /// Its store was last used by the node at this other address.
    OtherStore(Address),
    Unknown(String),
}

pub(crate) struct Outage {
    names: BTreeMap<Verdict, Vec<String>>,
    has_all_journals: bool,
}

impl Outage {
    pub(crate) fn new(hosts: &[AskedHost], history: &History) -> Self {
        let mut removed = removed_nodes(history);
        let mut names: BTreeMap<Verdict, Vec<String>> = BTreeMap::new();

        for host in hosts {
            let seen = host.facts.as_ref().map(|facts| judge(facts, &host.address));
            let (verdict, name) = match (removed.remove(&host.address), seen) {
                (Some(node), Fact::Known(Verdict::Runs)) => (Verdict::RemovedButRuns, node.name),
                (Some(node), _) => (Verdict::Removed, node.name),
                (None, Fact::Known(verdict)) => (verdict, host.name.to_string()),
                (None, Fact::Unknown(why)) => (Verdict::Unknown(why), host.name.to_string()),
            };
            names.entry(verdict).or_default().push(name);
        }

        // The hosts of these are no longer configured.
        for node in removed.into_values() {
            names.entry(Verdict::Removed).or_default().push(node.name);
        }
        Self { names, has_all_journals: history.last().is_some() && history.damaged().next().is_none() }
    }

    /// Returns `true` if the stopped nodes are enough to explain why the cluster does not answer.
    pub(crate) fn lacks_majority(&self) -> bool {
        let running = self.names.get(&Verdict::Runs).map_or(0, Vec::len);
        self.count_stopped() >= running.max(1)
    }

    fn count_stopped(&self) -> usize {
        let stopped = self.names.iter().filter(|(verdict, _)| matches!(verdict, Verdict::Stopped(_)));
        stopped.map(|(_, names)| names.len()).sum()
    }

    pub(crate) fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (verdict, names) in &self.names {
            let names = names.join(", ");
            lines.push(match verdict {
                Verdict::Runs => format!("running: {names}"),
                Verdict::Stopped(how) => format!("stopped: {names}; start each {how}"),
                Verdict::RemovedButRuns => format!("removed, but running: {names}; stop each for good"),
                Verdict::Removed => format!("removed, and must stay off: {names}"),
                Verdict::NoStore => {
                    format!(
                        "without a store: {names}; start nothing there, unless a disk is only not mounted"
                    )
                }
                Verdict::OtherStore(address) => {
                    format!("with the store of the node at {address}: {names}; start nothing there")
                }
                Verdict::Unknown(why) => format!("unknown: {names}: {why}"),
            });
        }

        if self.count_stopped() > 0 && !self.has_all_journals {
            lines.push(
                "without all journals, removed nodes cannot be told from members: leave off any that you have removed"
                    .to_owned(),
            );
        }
        lines
    }
}

fn judge(facts: &HostFacts, address: &Address) -> Verdict {
    match is_running(facts, address) {
        Fact::Known(true) => return Verdict::Runs,
        Fact::Known(false) => {}
        Fact::Unknown(why) => return Verdict::Unknown(why),
    }

    // A node that starts without its store joins as a new one.
    let Some(store) = facts.stores.first() else { return Verdict::NoStore };
    match (&store.content, &store.advertised) {
        (Fact::Known(StoreContent::Absent | StoreContent::Empty), _) => Verdict::NoStore,
        (_, Fact::Known(Some(other))) if other != address => Verdict::OtherStore(other.clone()),
        (Fact::Known(_), _) => Verdict::Stopped(how_to_start(facts)),
        (Fact::Unknown(_), _) => Verdict::Stopped(format!(
            "that still has its store, which could not be read, {}",
            how_to_start(facts)
        )),
    }
}

fn is_running(facts: &HostFacts, address: &Address) -> Fact<bool> {
    let Some(machine) = facts.machine.as_deref() else {
        return Fact::unknown("its processes were not listed");
    };
    let holds_store = facts.users.known().is_some_and(|users| users.iter().any(|user| user.is_node()));
    if holds_store || facts.process_at(address).is_some() {
        return Fact::Known(true);
    }

    // The owner knows even if the process is hidden from this login, or is in a container.
    let is_owner_up = match &machine.owner {
        Owner::Systemd { .. } => machine.unit.as_ref().map(|unit| unit.as_ref().is_some_and(|u| u.is_up())),
        Owner::Container { .. } => machine.container.as_ref().map(|c| c.as_ref().is_some_and(|c| c.is_up())),
        Owner::Quit | Owner::Pid => return machine.processes.as_ref().map(|_| false),
    };
    let is_restarting =
        machine.unit.known().and_then(Option::as_ref).is_some_and(|u| u.active == "activating");
    if is_restarting {
        return Fact::unknown("its unit is starting, or keeps restarting");
    }
    is_owner_up
}

fn how_to_start(facts: &HostFacts) -> String {
    let owner = facts.machine.as_deref().map(|machine| &machine.owner);
    let command = match owner {
        Some(Owner::Systemd { unit }) => format!("sudo systemctl start {}", quote(unit)),
        Some(Owner::Container { engine, name }) => format!("{} start {}", quote(engine), quote(name)),
        _ if facts.script.is_some() => format!("sudo systemctl start {UNIT}"),
        _ => return "on its store, with the command that started it before".to_owned(),
    };
    format!("with: {command}")
}

struct Removed {
    node: NodeId,
    name: String,
}

/// Returns the nodes that must stay off, by their addresses. An address that a newer node has taken is left
/// out, because a quorum may need that node.
fn removed_nodes(history: &History) -> BTreeMap<Address, Removed> {
    let cluster = history.last().map(|past| &past.ledger().plan.cluster_id);
    let ledgers = history.operations().map(|past| past.ledger());
    let mut oldest_first = Vec::from_iter(ledgers.filter(|ledger| Some(&ledger.plan.cluster_id) == cluster));
    oldest_first.reverse();

    let mut removed = BTreeMap::new();
    for ledger in oldest_first {
        // A person may have recommissioned a node, or started a new one, without a journal.
        removed.retain(|address, old: &mut Removed| newest_member_at(address, ledger) < Some(old.node));

        for leaving in ledger.plan.leaving.iter().filter(|leaving| has_removed(ledger, leaving.node)) {
            if newest_member_at(&leaving.address, ledger) <= Some(leaving.node) {
                let name = ledger.plan.name_of(leaving.node);
                removed.insert(leaving.address.clone(), Removed { node: leaving.node, name });
            }
        }

        // A node is started only on an empty store, so the old one is no longer there.
        for host in ledger.started.iter().filter_map(|host| ledger.plan.request.inventory.hosts.get(host)) {
            removed.remove(&host.address);
        }
    }
    removed
}

/// A node that is only marked still has replicas, and is needed.
fn has_removed(ledger: &Ledger, node: NodeId) -> bool {
    matches!(ledger.ended, Some(End::Done(_)))
        || ledger.ended_there.contains(&node)
        || ledger.given_up_as_gone().contains(&node)
}

/// Goes by the cluster as it was when the operation was planned.
fn newest_member_at(address: &Address, ledger: &Ledger) -> Option<NodeId> {
    let members = ledger.plan.fingerprint.nodes.iter().filter(|(_, node)| {
        let is_there = node.address.known().is_some_and(|own| Address::new(own.as_str()) == *address);
        is_there && matches!(node.class, NodeClass::Member | NodeClass::Dead)
    });
    members.map(|(id, _)| *id).max()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use kwdb_scale::sim::{SimHost, World};
    use kwdb_scale::{Change, Cluster, OldData};

    use super::*;

    async fn start(cluster: &Cluster, change: Change) -> kwdb_scale::Operation {
        let plan = cluster.plan_within(change.await_balance(false), Duration::from_secs(600)).await.unwrap();
        let consent = plan.consent().unwrap_or_default();
        cluster.start(plan.approve(consent)).await.unwrap()
    }

    async fn names_to_keep_off(cluster: &Cluster) -> Vec<String> {
        removed_nodes(&cluster.journalled().await.unwrap()).into_values().map(|node| node.name).collect()
    }

    fn four_members_of_which_n4_is_dead() -> (World, Cluster) {
        let world = World::started(4);
        world.kill("n4");
        world.advance(Duration::from_secs(60));
        let cluster = Cluster::simulated(&world);
        (world, cluster)
    }

    #[tokio::test]
    async fn gone_node_stays_off_from_its_mark_until_a_new_node_has_its_host() {
        let (_world, cluster) = four_members_of_which_n4_is_dead();
        let repair = start(&cluster, Change::remove(["n4"]).gone()).await;
        let mut events = repair.events();
        while repair.ledger().cursor == 0 {
            events.next().await.unwrap();
        }
        repair.stop().await.unwrap_err();
        assert_eq!(names_to_keep_off(&cluster).await, ["n4 (node 4)"]);

        cluster.unfinished().await.unwrap().remove(0).resume().await.unwrap().wait().await.unwrap();
        start(&cluster, Change::add(["n4"]).old_data(OldData::MoveAside)).await.wait().await.unwrap();
        assert_eq!(names_to_keep_off(&cluster).await, [""; 0]);
    }

    #[tokio::test]
    async fn host_whose_node_was_replaced_in_place_may_start() {
        let (world, cluster) = four_members_of_which_n4_is_dead();
        world.add_host(SimHost { stores: vec!["/new-disk".to_owned()], ..SimHost::numbered(4) });

        start(&cluster, Change::replace([NodeId(4)], ["n4"]).gone()).await.wait().await.unwrap();

        assert_eq!(names_to_keep_off(&cluster).await, [""; 0]);
    }
}

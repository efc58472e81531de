//! Tests which machine is believed for a host. The case `systemd_wrong_machine_answers` tries each command.

use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::host_facts::{LocalNetwork, StoreContent, StoreFacts};
use kwdb_scale_core::observation::Mismatch;
use kwdb_scale_core::policy::Policy;
use kwdb_scale_core::topology::NodeId;

use super::STORE;
use crate::support::{Cluster, assess, scale_out, uninspected_host};
use crate::support_machine::machine;

/// Whether a machine is the wanted host, that of no known node, or that of another node.
#[derive(Debug, PartialEq)]
enum Verdict {
    Believed,
    Unrelated,
    Of(NodeId),
}

fn store_last_used_by(address: &str) -> StoreFacts {
    let mut store = StoreFacts::new(STORE, Fact::Known(StoreContent::InUse(vec!["CURRENT".into()])));
    store.advertised = Fact::Known(Some(address.into()));
    store
}

/// A machine with this IP address and store, which has answered for the host at `wanted`.
struct Answer {
    wanted: &'static str,
    ip: &'static str,
    store: StoreFacts,
}

fn judge(Answer { wanted, ip, store }: Answer) -> Verdict {
    let mut machine = machine(STORE);
    let with_nonlocal_bind = [(ip, 32), ("127.0.0.0", 8), ("0.0.0.0", 0)];
    let networks = with_nonlocal_bind.map(|(ip, prefix)| LocalNetwork { ip: ip.parse().unwrap(), prefix });
    machine.addresses = Fact::Known(networks.into());

    let mut facts = uninspected_host(4);
    facts.machine = Some(Box::new(machine));
    facts.stores = vec![store];

    match Mismatch::find(&Cluster::new(5).observe(), &facts, &wanted.into()) {
        None => Verdict::Believed,
        Some(mismatch) => mismatch.other_node().map_or(Verdict::Unrelated, Verdict::Of),
    }
}

const NODE_2: &str = "10.0.0.2:26257";
const NODE_4: &str = "10.0.0.4:26257";
const IP_OF_NODE_2: &str = "10.0.0.2";
const IP_OF_NODE_4: &str = "10.0.0.4";
const IP_OF_NO_NODE: &str = "192.168.0.9";

fn no_store() -> StoreFacts {
    StoreFacts::new(STORE, Fact::Known(StoreContent::Absent))
}

struct OldStore {
    node: u32,
    /// Tells several old stores of one node apart.
    number: u32,
}

fn store_moved_aside(OldStore { node, number }: OldStore) -> StoreFacts {
    let mut store = no_store();
    store.asides = vec![format!("{STORE}.node-{node}-{number}")];
    store
}

/// Commands for a host may reach the wrong machine, so the one that answers is compared with the wanted host.
#[test]
fn a_machine_with_the_wanted_ip_is_believed_without_a_store() {
    assert_eq!(judge(Answer { wanted: NODE_4, ip: IP_OF_NODE_4, store: no_store() }), Verdict::Believed);
}

/// An old store counts too: when it is moved aside, its new name has its node's id.
#[test]
fn a_machine_behind_nat_is_believed_if_it_has_the_wanted_nodes_store() {
    for store in [store_last_used_by(NODE_4), store_moved_aside(OldStore { node: 4, number: 2 })] {
        assert_eq!(judge(Answer { wanted: NODE_4, ip: IP_OF_NO_NODE, store }), Verdict::Believed);
    }
}

#[test]
fn a_members_machine_is_believed_for_a_second_node_on_another_port() {
    let beside_node_2 = "10.0.0.2:26258";

    let direct = Answer { wanted: beside_node_2, ip: IP_OF_NODE_2, store: no_store() };
    assert_eq!(judge(direct), Verdict::Believed);

    let behind_nat = Answer { wanted: beside_node_2, ip: IP_OF_NO_NODE, store: store_last_used_by(NODE_2) };
    assert_eq!(judge(behind_nat), Verdict::Believed);
}

#[test]
fn a_machine_is_believed_if_the_facts_cannot_show_that_it_is_the_wrong_one() {
    let loopback = Answer { wanted: "127.0.0.4:26257", ip: IP_OF_NO_NODE, store: no_store() };
    assert_eq!(judge(loopback), Verdict::Believed);

    let unresolved_name = Answer { wanted: "db4:26257", ip: IP_OF_NODE_2, store: store_last_used_by(NODE_2) };
    assert_eq!(judge(unresolved_name), Verdict::Believed);

    let unreadable = StoreFacts::new(STORE, Fact::unknown("denied"));
    assert_eq!(judge(Answer { wanted: NODE_4, ip: IP_OF_NODE_2, store: unreadable }), Verdict::Believed);
}

#[test]
fn another_members_machine_is_recognized_by_its_ip_or_its_store() {
    let by_ip = Answer { wanted: NODE_4, ip: IP_OF_NODE_2, store: no_store() };
    assert_eq!(judge(by_ip), Verdict::Of(NodeId(2)));

    let by_store = Answer { wanted: NODE_4, ip: IP_OF_NO_NODE, store: store_last_used_by(NODE_2) };
    assert_eq!(judge(by_store), Verdict::Of(NodeId(2)));
}

#[test]
fn a_machine_without_the_ip_or_the_current_store_of_any_member_is_unrelated() {
    let old_store_of_node_3 = store_moved_aside(OldStore { node: 3, number: 4 });
    let store_of_another_cluster = store_last_used_by("10.9.0.1:26257");

    for store in [no_store(), old_store_of_node_3, store_of_another_cluster] {
        let answer = Answer { wanted: NODE_4, ip: IP_OF_NO_NODE, store: store.clone() };
        assert_eq!(judge(answer), Verdict::Unrelated, "{store:?}");
    }
}

#[test]
fn reports_a_member_that_advertises_a_wildcard_or_another_members_address() {
    let cluster = Cluster::new(5);
    for (advertised, words) in [("0.0.0.0:26257", "cannot connect"), (NODE_2, "the same address")] {
        let mut observation = cluster.observe();
        observation.nodes.get_mut(&NodeId(5)).unwrap().address = Fact::Known(advertised.into());

        let no_change = cluster.request(scale_out(&[]));
        let findings = assess(&observation, &no_change, &Policy::default()).findings;
        let finding = findings.iter().find(|finding| finding.check == "members-addresses").unwrap();
        assert!(finding.message.contains(words), "{finding}");
    }
}

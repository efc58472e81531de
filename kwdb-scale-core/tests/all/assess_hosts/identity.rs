//! Tests which machine is believed for a host. The case `systemd_wrong_machine_answers` tries each command.

use kwdb_scale_core::observation::Mismatch;
use kwdb_scale_core::topology::NodeId;

use super::*;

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

/// Judges a machine with this IP address and store, which has answered for the host at `wanted`.
fn judge(wanted: &str, ip: &str, store: StoreFacts) -> Verdict {
    let mut machine = machine(STORE);
    let with_nonlocal_bind = [(ip, 32), ("127.0.0.0", 8), ("0.0.0.0", 0)];
    let networks = with_nonlocal_bind.map(|(ip, prefix)| LocalNetwork { ip: ip.parse().unwrap(), prefix });
    machine.addresses = Fact::Known(networks.into());

    let mut facts = uninspected_host(4);
    facts.machine = Some(Box::new(machine));
    facts.stores = vec![store];

    match Mismatch::find(&Cluster::new(5).observe(), &facts, &wanted.into()) {
        None => Verdict::Believed,
        Some(mismatch) => mismatch.other.map_or(Verdict::Unrelated, Verdict::Of),
    }
}

/// Commands for a host may reach the wrong machine. The machine that answers is accepted as the right one
/// (`Believed`), recognized as that of another node (`Of`), or found to belong to no node (`Unrelated`).
#[test]
fn machine_is_judged_by_its_store_and_its_addresses() {
    use Verdict::{Believed, Of, Unrelated};
    const NODE_4: &str = "10.0.0.4:26257";
    const NODE_2: &str = "10.0.0.2:26257";
    const PRIVATE: &str = "192.168.0.9";

    let no_store = || StoreFacts::new(STORE, Fact::Known(StoreContent::Absent));
    let store_moved_aside = |suffix: &str| {
        let mut store = no_store();
        store.asides = vec![format!("{STORE}.node-{suffix}")];
        store
    };

    // We want the host at `wanted`, and a machine with `ip` and `store` answers. The suffix of a store that
    // was moved aside begins with its node's id. If the facts cannot tell, the machine is believed.
    for (setup, wanted, ip, store, verdict) in [
        ("a successor at the address", NODE_4, "10.0.0.4", no_store(), Believed),
        ("NAT", NODE_4, PRIVATE, store_last_used_by(NODE_4), Believed),
        ("NAT, with the store moved aside", NODE_4, PRIVATE, store_moved_aside("4-2"), Believed),
        ("a second node on a machine", "10.0.0.2:26258", "10.0.0.2", no_store(), Believed),
        ("the same behind NAT", "10.0.0.2:26258", PRIVATE, store_last_used_by(NODE_2), Believed),
        ("a node at a loopback address", "127.0.0.4:26257", PRIVATE, no_store(), Believed),
        ("a name that does not resolve", "db4:26257", "10.0.0.2", store_last_used_by(NODE_2), Believed),
        (
            "an unreadable store",
            NODE_4,
            "10.0.0.2",
            StoreFacts::new(STORE, Fact::unknown("denied")),
            Believed,
        ),
        ("a member's address", NODE_4, "10.0.0.2", no_store(), Of(NodeId(2))),
        ("a member's store", NODE_4, PRIVATE, store_last_used_by(NODE_2), Of(NodeId(2))),
        ("a bare machine", NODE_4, PRIVATE, no_store(), Unrelated),
        ("another node's old store", NODE_4, PRIVATE, store_moved_aside("3-4"), Unrelated),
        ("another cluster", NODE_4, PRIVATE, store_last_used_by("10.9.0.1:26257"), Unrelated),
    ] {
        assert_eq!(judge(wanted, ip, store), verdict, "{setup}");
    }
}

#[test]
fn members_with_a_wildcard_or_a_shared_address_are_named() {
    let cluster = Cluster::new(5);
    // The second address is that of node 2.
    for (advertised, words) in [("0.0.0.0:26257", "cannot connect"), ("10.0.0.2:26257", "the same address")] {
        let mut observation = cluster.observe();
        observation.nodes.get_mut(&NodeId(5)).unwrap().address = Fact::Known(advertised.into());

        let no_change = cluster.request(scale_out(&[]));
        let findings = assess(&observation, &no_change, &Policy::default()).findings;
        let finding = findings.iter().find(|finding| finding.check == "members-addresses").unwrap();
        assert!(finding.message.contains(words), "{finding}");
    }
}

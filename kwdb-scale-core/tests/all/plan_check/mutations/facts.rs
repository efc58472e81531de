//! Mutations after which the plan and the observation disagree.

use kwdb_scale_core::rows::{RangeKind, RangeRow};

use super::*;

pub(super) const FACTS: &[Mutation] = &[
    Mutation {
        name: "batches as large as a time-series range",
        valid: scale_out,
        mutate: |world| {
            world.plan.most_at_once = Some(3);
            let Fact::Known(ranges) = &mut world.observation.ranges else { panic!("no ranges") };
            ranges.push(RangeRow {
                kind: RangeKind::TimeSeries,
                database: Some("plant".into()),
                table: Some("meters".into()),
                ..range_row(78, "/Table/78/0", &[1, 2, 3])
            });
        },
        violates: &["observed-batch-size"],
    },
    Mutation {
        name: "another authority",
        valid: certified,
        mutate: |world| {
            world.observation.authority =
                Some(Fact::Known(AuthorityFacts { fingerprint: "cd".repeat(32), ..authority() }))
        },
        violates: &["observed-authority"],
    },
    Mutation {
        name: "a member trusts another authority",
        valid: certified,
        mutate: |world| {
            if let Some(Fact::Known(facts)) = &mut world.observation.authority {
                facts.trusted.insert("host h2".into(), Fact::Known("cd".repeat(32)));
            }
        },
        violates: &["observed-authority"],
    },
    Mutation {
        name: "the authority is not known",
        valid: certified,
        mutate: |world| world.observation.authority = None,
        violates: &["observed-authority"],
    },
    Mutation {
        name: "another cluster",
        valid: scale_in,
        mutate: |world| world.observation.cluster_id = Fact::Known(ClusterId::new("other")),
        violates: &["observed-cluster"],
    },
    Mutation {
        name: "an unknown cluster",
        valid: scale_in,
        mutate: |world| world.observation.cluster_id = Fact::unknown("no answer"),
        violates: &["observed-cluster"],
    },
    Mutation {
        name: "membership not known",
        valid: scale_out,
        mutate: |world| world.observation.membership = Fact::unknown("no answer"),
        violates: &["observed-cluster"],
    },
    Mutation {
        name: "a host without a node",
        valid: scale_in,
        mutate: |world| {
            world.plan.request.operation = Goal::ScaleIn {
                nodes: vec![NodeRef::Id(NodeId(5)), NodeRef::Id(NodeId(6)), NodeRef::Host(host(8))],
            }
        },
        violates: &["observed-request"],
    },
    Mutation {
        name: "a Removed id is not known",
        valid: scale_out,
        mutate: |world| {
            world.plan.known_ids.remove(&NodeId(REMOVED_NODE));
        },
        violates: &["observed-known-ids"],
    },
    Mutation {
        name: "a member runs in another mode",
        valid: scale_out,
        mutate: |world| node(world, 4).start_mode = Fact::Known(StartMode::SingleReplica),
        violates: &["observed-start-mode"],
    },
    Mutation {
        name: "a member's mode is not known",
        valid: scale_in,
        mutate: |world| node(world, 4).start_mode = Fact::unknown("NULL"),
        violates: &["observed-start-mode"],
    },
    Mutation {
        name: "one more member is observed",
        valid: scale_out,
        mutate: |world| {
            let mut observed = node(world, 4).clone();
            observed.id = NodeId(7);
            observed.address = Fact::Known(address(7));
            observed.stores.clear();
            world.observation.nodes.insert(NodeId(7), observed);
            world.plan.known_ids.insert(NodeId(7));
        },
        violates: &["observed-members-before"],
    },
    Mutation {
        name: "a leaving node is dead",
        valid: scale_in,
        mutate: |world| {
            let observed = node(world, 5);
            observed.class = NodeClass::Dead;
            observed.is_available = Fact::Known(false);
            observed.is_live = Fact::Known(false);
        },
        violates: &["observed-leaving"],
    },
    Mutation {
        name: "a leaving node is already marked",
        valid: scale_in,
        mutate: |world| {
            let observed = node(world, 5);
            observed.class = NodeClass::Leaving;
            observed.decommissioning = Fact::Known(true);
        },
        violates: &["observed-leaving", "observed-members-before"],
    },
    Mutation {
        name: "it is unknown whether a leaving node is live",
        valid: scale_in,
        mutate: |world| node(world, 5).is_live = Fact::unknown("NULL"),
        violates: &["observed-leaving"],
    },
    Mutation {
        name: "a leaving node has another address",
        valid: scale_in,
        mutate: |world| node(world, 5).address = Fact::Known(address(55)),
        violates: &["observed-leaving"],
    },
    Mutation {
        name: "a leaving node was restarted",
        valid: scale_in,
        mutate: |world| node(world, 5).started_at = Fact::Known(now()),
        violates: &["observed-leaving"],
    },
    Mutation {
        name: "a leaving node has another store",
        valid: scale_in,
        mutate: |world| {
            let store_facts = node(world, 5).stores.pop_first().unwrap().1;
            node(world, 5).stores.insert(StoreId(99), store_facts);
        },
        violates: &["observed-leaving"],
    },
    Mutation {
        name: "a leaving node is gone",
        valid: scale_in,
        mutate: |world| {
            world.observation.nodes.remove(&NodeId(5));
        },
        violates: &["observed-leaving", "observed-members-before"],
    },
    Mutation {
        name: "a gateway drains",
        valid: scale_out,
        mutate: |world| node(world, 2).draining = Fact::Known(true),
        violates: &["observed-gateways"],
    },
    Mutation {
        name: "a gateway is dead",
        valid: scale_out,
        mutate: |world| {
            let observed = node(world, 2);
            observed.class = NodeClass::Dead;
            observed.is_available = Fact::Known(false);
        },
        violates: &["observed-gateways"],
    },
    Mutation {
        name: "a gateway has another address",
        valid: scale_in,
        mutate: |world| node(world, 2).address = Fact::Known(address(22)),
        violates: &["observed-gateways"],
    },
    Mutation {
        name: "a gateway has another SQL address",
        valid: scale_in,
        mutate: |world| node(world, 2).sql_address = Fact::Known(address(22)),
        violates: &["observed-gateways"],
    },
    Mutation {
        name: "a member is down while one leaves",
        valid: scale_in,
        mutate: |world| {
            let observed = node(world, 4);
            observed.class = NodeClass::Dead;
            observed.is_available = Fact::Known(false);
        },
        violates: &["observed-alive"],
    },
    Mutation {
        name: "a member upgrades while one leaves",
        valid: scale_in,
        mutate: |world| node(world, 4).upgrading = Fact::Known(true),
        violates: &["observed-alive"],
    },
    Mutation {
        name: "a member that may drain while one leaves",
        valid: scale_in,
        mutate: |world| node(world, 4).draining = Fact::unknown("NULL"),
        violates: &["observed-alive"],
    },
    Mutation {
        name: "a node outside the plan is being decommissioned",
        valid: scale_in,
        mutate: |world| {
            let observed = node(world, REMOVED_NODE);
            observed.class = NodeClass::Leaving;
            observed.replicas = Fact::Known(2);
        },
        violates: &["observed-alive"],
    },
    Mutation {
        name: "live members do not suffice",
        valid: leave_drained,
        mutate: |world| {
            world.plan.gateways.truncate(2);
            let observed = node(world, 3);
            observed.draining = Fact::Known(true);
        },
        violates: &["observed-alive", "observed-minimum", "observed-zone-need"],
    },
    Mutation {
        name: "a zone needs more replicas than there are live members",
        valid: scale_in,
        mutate: |world| {
            // Two of six members leave, so a replication factor of 5 falls to 3. Only 3 of the remaining 4
            // are live.
            let observed = node(world, 4);
            observed.class = NodeClass::Dead;
            observed.is_available = Fact::Known(false);
            world.plan.members_after = 5;
            world.plan.members_before = 6;
            zones(world).push(zone_row(17, "liveness", 5));
        },
        violates: &["members-after", "observed-alive", "observed-zone-need"],
    },
    Mutation {
        name: "zones not known",
        valid: scale_in,
        mutate: |world| world.observation.zones = Fact::unknown("no answer"),
        violates: &["observed-zone-need"],
    },
    Mutation {
        name: "no zones",
        valid: scale_in,
        mutate: |world| zones(world).clear(),
        violates: &["observed-zone-need"],
    },
    Mutation {
        name: "a factor not known",
        valid: scale_in,
        mutate: |world| zones(world)[1].full_config_sql = None,
        violates: &["observed-zone-need"],
    },
    Mutation {
        name: "a factor of zero",
        valid: scale_in,
        mutate: |world| zones(world).push(zone_row(17, "liveness", 0)),
        violates: &["observed-zone-need"],
    },
    Mutation {
        name: "a constraint to the leaving node",
        valid: scale_in,
        mutate: |world| constrain(world, "'[+region=NODE5]'"),
        violates: &["observed-constraints"],
    },
    Mutation {
        name: "a counted constraint to the leaving node",
        valid: scale_in,
        mutate: |world| constrain(world, "'{+region=NODE1: 1, +region=NODE6: 1}'"),
        violates: &["observed-constraints"],
    },
    Mutation {
        name: "a counted constraint with escaped quotes",
        valid: scale_in,
        mutate: |world| constrain(world, r"e'{\'+region=NODE1,+zone=x\': 1, \'+region=NODE6,-zone=y\': 1}'"),
        violates: &["observed-constraints"],
    },
    Mutation {
        name: "a constraint excludes too many remaining nodes",
        valid: scale_in,
        mutate: |world| constrain(world, "'[-region=NODE3, -region=NODE4]'"),
        violates: &["observed-constraints"],
    },
    Mutation {
        name: "ranges not known",
        valid: scale_in,
        mutate: |world| world.observation.ranges = Fact::unknown("no answer"),
        violates: &["observed-ranges"],
    },
    Mutation {
        name: "a range without quorum",
        valid: scale_in,
        mutate: |world| {
            if let Fact::Known(ranges) = &mut world.observation.ranges {
                ranges[1].replicas = vec![store(1), StoreId(98), StoreId(99)];
            }
        },
        violates: &["observed-ranges"],
    },
    Mutation {
        name: "an under-replicated range",
        valid: scale_in,
        mutate: |world| {
            if let Fact::Known(ranges) = &mut world.observation.ranges {
                ranges[1].replicas = vec![store(1), store(2), StoreId(99)];
            }
        },
        violates: &["observed-ranges"],
    },
    Mutation {
        name: "two replicas on one node are one",
        valid: scale_in,
        mutate: |world| {
            let store_facts = node(world, 2).stores[&store(2)].clone();
            node(world, 2).stores.insert(StoreId(99), store_facts);
            if let Fact::Known(ranges) = &mut world.observation.ranges {
                ranges[1].replicas = vec![store(1), store(2), StoreId(99)];
            }
        },
        violates: &["observed-ranges"],
    },
    Mutation {
        name: "an address in use",
        valid: scale_out,
        mutate: |world| node(world, 4).address = Fact::Known(address(6)),
        violates: &["observed-address-free"],
    },
    Mutation {
        name: "a store in use",
        valid: scale_out,
        mutate: |world| {
            if let Some(Fact::Known(facts)) = world.observation.hosts.get_mut(&host(5)) {
                facts.stores[0].content = Fact::Known(StoreContent::InUse(vec!["CURRENT".into()]));
            }
        },
        violates: &["observed-store-free"],
    },
];

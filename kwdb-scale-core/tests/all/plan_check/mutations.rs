//! Mutates valid plans, and tests that the checker reports exactly the rules that each mutation violates.

use std::collections::BTreeSet;
use std::num::NonZeroU32;

use jiff::SignedDuration;
use kwdb_scale_core::assess::{Finding, OperationKind, Severity};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::plan::{NodePrint, OldDirectory, OldEntry, Step, check, rules};
use kwdb_scale_core::ports::{AuthorityFacts, StoreContent};
use kwdb_scale_core::request::{Certificates, Finish, Goal, NodeRef, OldData, Redistribution};
use kwdb_scale_core::topology::{Address, ClusterId, NodeClass, NodeId, StartMode, StoreId};

use super::fixture::{
    SETTING, World, address, all, authority, certified, come_back, gateway, host, install, join,
    leave_drained, nodes, nothing, now, one_by_one, partition_row, range_row, reach, replace, replace_gone,
    scale_in, scale_in_gone, scale_in_one_by_one, scale_out, single_replica_out, store, zone_row,
};

/// A mutation that makes a valid plan invalid.
struct Mutation {
    name: &'static str,
    /// Returns the valid plan and its observation. Indices of steps refer to this function in `fixture.rs`.
    valid: fn() -> World,
    mutate: fn(&mut World),
    /// The exact set of rules that must be reported.
    violates: &'static [&'static str],
}

struct VerifyFields<'a> {
    members: &'a mut Vec<NodeId>,
    left: &'a mut Vec<NodeId>,
}

fn verify_mut(world: &mut World) -> VerifyFields<'_> {
    match world.plan.steps.last_mut() {
        Some(Step::Verify { members, left, .. }) => VerifyFields { members, left },
        other => panic!("the last step is {other:?}"),
    }
}

struct JoinFields<'a> {
    join: &'a mut Vec<Address>,
    address: &'a mut Address,
}

/// Returns the join list and the address of step `index`.
fn join_mut(world: &mut World, index: usize) -> JoinFields<'_> {
    match &mut world.plan.steps[index] {
        Step::Join { join, address, .. } => JoinFields { join, address },
        other => panic!("step {index} is {other:?}"),
    }
}

struct ClearDataFields<'a> {
    directories: &'a mut Vec<OldDirectory>,
    nodes: &'a mut Vec<NodeId>,
    stores: &'a mut BTreeSet<StoreId>,
}

/// Returns the directories, nodes and stores of the first step, which must be `ClearData`.
fn cleared_mut(world: &mut World) -> ClearDataFields<'_> {
    match &mut world.plan.steps[0] {
        Step::ClearData { directories, nodes, stores, .. } => ClearDataFields { directories, nodes, stores },
        other => panic!("the first step is {other:?}"),
    }
}

fn mark_mut(world: &mut World, index: usize) -> &mut Vec<NodeId> {
    match &mut world.plan.steps[index] {
        Step::Mark { nodes } | Step::AwaitEmpty { nodes } | Step::MarkGone { nodes } => nodes,
        other => panic!("step {index} is {other:?}"),
    }
}

fn zones(world: &mut World) -> &mut Vec<kwdb_scale_core::rows::ZoneRow> {
    match &mut world.observation.zones {
        Fact::Known(zones) => zones,
        Fact::Unknown(why) => panic!("{why}"),
    }
}

/// Adds a partition with constraints, and a range of it with a replica on each node that leaves.
fn constrain(world: &mut World, constraints: &str) {
    zones(world).push(partition_row(constraints));
    let leaving = world.plan.leaving.iter().map(|l| l.node.0);
    let holders: Vec<u32> = leaving.chain([1, 2, 3]).take(3).collect();
    match &mut world.observation.ranges {
        Fact::Known(ranges) => ranges.push(range_row(60, "/Table/60/1/1", &holders)),
        Fact::Unknown(why) => panic!("{why}"),
    }
}

fn fingerprint_of(world: &mut World, id: u32) -> &mut NodePrint {
    world.plan.fingerprint.nodes.get_mut(&NodeId(id)).unwrap()
}

fn node(world: &mut World, id: u32) -> &mut kwdb_scale_core::observation::Node {
    world.observation.nodes.get_mut(&NodeId(id)).unwrap()
}

/// Mutations of the plan apart from its steps: its request, policy, fingerprint and gateways.
const DOCUMENT: &[Mutation] = &[
    Mutation {
        name: "newer schema",
        valid: scale_out,
        mutate: |world| world.plan.schema = "kwdb-scale.plan/v2".into(),
        violates: &["schema"],
    },
    Mutation {
        name: "id of other content",
        valid: scale_in,
        mutate: |world| {
            world.plan.id = "0123456789abcdef".into();
            world.seal = false;
        },
        violates: &["content-id"],
    },
    Mutation {
        name: "content changed",
        valid: scale_in,
        mutate: |world| {
            world.plan.policy.list_ranges += 1;
            world.seal = false;
        },
        violates: &["content-id"],
    },
    Mutation {
        name: "a refusal",
        valid: scale_in,
        mutate: |world| world.plan.findings.push(Finding::new("members-alive", Severity::Refuse, "dead")),
        violates: &["no-refusal"],
    },
    Mutation {
        name: "a refusal in the fingerprint",
        valid: scale_in,
        mutate: |world| {
            world.plan.fingerprint.refused.insert("members-alive".into());
        },
        violates: &["no-refusal"],
    },
    Mutation {
        name: "one sample",
        valid: scale_in,
        mutate: |world| world.plan.policy.samples = 1,
        violates: &["policy-sane"],
    },
    Mutation {
        name: "no spacing",
        valid: scale_in,
        mutate: |world| world.plan.policy.sample_spacing = SignedDuration::ZERO,
        violates: &["policy-sane"],
    },
    Mutation {
        name: "negative deadline",
        valid: scale_out,
        mutate: |world| world.plan.policy.join_deadline = SignedDuration::from_secs(-1),
        violates: &["policy-sane"],
    },
    Mutation {
        name: "no time to poll",
        valid: scale_out,
        mutate: |world| world.plan.policy.poll = SignedDuration::ZERO,
        violates: &["policy-sane"],
    },
    Mutation {
        name: "stalled before the second poll",
        valid: scale_in,
        mutate: |world| world.plan.policy.stall_after = SignedDuration::from_secs(1),
        violates: &["policy-sane"],
    },
    Mutation {
        name: "wrong kind",
        valid: scale_out,
        mutate: |world| world.plan.change.kind = OperationKind::Replace,
        violates: &["change-kind"],
    },
    Mutation {
        name: "another host joins",
        valid: scale_out,
        mutate: |world| world.plan.request.operation = Goal::ScaleOut { hosts: vec![host(5)] },
        violates: &["change-asked"],
    },
    Mutation {
        name: "another node leaves",
        valid: scale_in,
        mutate: |world| world.plan.request.operation = Goal::ScaleIn { nodes: vec![NodeRef::Id(NodeId(5))] },
        violates: &["change-asked"],
    },
    Mutation {
        name: "a wanted member leaves",
        valid: reach,
        mutate: |world| {
            world.plan.request.operation = Goal::Reach { members: [1, 2, 3, 4, 5].map(host).to_vec() }
        },
        violates: &["change-asked"],
    },
    Mutation {
        name: "a host is forgotten",
        valid: scale_out,
        mutate: |world| world.plan.request.operation = Goal::ScaleOut { hosts: [5, 6, 7].map(host).to_vec() },
        violates: &["request-covered"],
    },
    Mutation {
        name: "a node is forgotten",
        valid: scale_in,
        mutate: |world| {
            world.plan.request.operation =
                Goal::ScaleIn { nodes: [4, 5, 6].map(|n| NodeRef::Id(NodeId(n))).to_vec() }
        },
        violates: &["request-covered"],
    },
    Mutation {
        name: "a node that never was",
        valid: scale_in,
        mutate: |world| {
            world.plan.request.operation =
                Goal::ScaleIn { nodes: [5, 6, 77].map(|n| NodeRef::Id(NodeId(n))).to_vec() }
        },
        violates: &["request-covered"],
    },
    Mutation {
        name: "an unwanted member stays",
        valid: nothing,
        mutate: |world| world.plan.request.operation = Goal::Reach { members: vec![host(1), host(2)] },
        violates: &["request-covered"],
    },
    Mutation {
        name: "a node leaves twice",
        valid: scale_in,
        mutate: |world| {
            let leaving = world.plan.leaving[0].clone();
            world.plan.leaving.push(leaving);
        },
        violates: &["leaving-as-changed", "leaving-stores", "members-after"],
    },
    Mutation {
        name: "the change says others",
        valid: replace,
        mutate: |world| world.plan.change.remove = nodes(&[3]),
        violates: &["leaving-as-changed", "change-asked", "request-covered"],
    },
    Mutation {
        name: "steps without a change",
        valid: nothing,
        mutate: |world| {
            world.plan.steps.push(Step::Verify {
                members: nodes(&[1, 2, 3]),
                joined: vec![],
                left: vec![],
                finish: Finish::Stop,
            })
        },
        violates: &["empty-iff-nothing"],
    },
    Mutation {
        name: "a fingerprint of another cluster",
        valid: scale_in,
        mutate: |world| world.plan.fingerprint.cluster_id = Fact::Known("other".into()),
        violates: &["fingerprint-cluster"],
    },
    Mutation {
        name: "a fingerprint of no known cluster",
        valid: scale_in,
        mutate: |world| world.plan.fingerprint.cluster_id = Fact::unknown("no answer"),
        violates: &["fingerprint-cluster"],
    },
    Mutation {
        name: "a member in another mode",
        valid: scale_in,
        mutate: |world| fingerprint_of(world, 4).start_mode = Fact::Known("start-single-replica".into()),
        violates: &["start-mode-uniform"],
    },
    Mutation {
        name: "a member in an unknown mode",
        valid: scale_out,
        mutate: |world| fingerprint_of(world, 4).start_mode = Fact::unknown("NULL"),
        violates: &["start-mode-uniform"],
    },
    Mutation {
        name: "a leaving id is not known",
        valid: scale_in,
        mutate: |world| {
            world.plan.known_ids.remove(&NodeId(6));
        },
        violates: &["known-ids", "observed-known-ids"],
    },
    Mutation {
        name: "no stores pinned",
        valid: scale_in,
        mutate: |world| world.plan.leaving[0].stores.clear(),
        violates: &["leaving-stores", "observed-leaving"],
    },
    Mutation {
        name: "a store of both",
        valid: scale_in,
        mutate: |world| {
            world.plan.leaving[0].stores.insert(store(6));
        },
        violates: &["leaving-stores", "leaving-identity", "observed-leaving"],
    },
    Mutation {
        name: "leaving node elsewhere by the fingerprint",
        valid: scale_in,
        mutate: |world| fingerprint_of(world, 5).address = Fact::unknown("NULL"),
        violates: &["leaving-identity"],
    },
    Mutation {
        name: "other stores by the fingerprint",
        valid: scale_in,
        mutate: |world| fingerprint_of(world, 5).stores = [StoreId(5)].into(),
        violates: &["leaving-identity"],
    },
    Mutation {
        name: "host of another node",
        valid: scale_in,
        mutate: |world| world.plan.leaving[0].host = Some(host(4)),
        violates: &["leaving-host"],
    },
    Mutation {
        name: "unknown host",
        valid: scale_in,
        mutate: |world| world.plan.leaving[0].host = Some(host(77)),
        violates: &["leaving-host"],
    },
    Mutation {
        name: "a gateway twice",
        valid: scale_in,
        mutate: |world| world.plan.gateways.push(gateway(1)),
        violates: &["gateways-distinct"],
    },
    Mutation {
        name: "a leaving gateway",
        valid: scale_in,
        mutate: |world| world.plan.gateways.push(gateway(5)),
        violates: &["gateways-stay"],
    },
    Mutation {
        name: "one gateway for two proofs",
        valid: scale_in,
        mutate: |world| world.plan.gateways.truncate(1),
        violates: &["gateways-enough", "observed-several"],
    },
    Mutation {
        name: "one gateway to see a node join",
        valid: scale_out,
        mutate: |world| world.plan.gateways.truncate(1),
        violates: &["observed-several"],
    },
    Mutation {
        name: "no gateway",
        valid: single_replica_out,
        mutate: |world| world.plan.gateways.clear(),
        violates: &["gateways-enough"],
    },
    Mutation {
        name: "a gateway that is dead by the fingerprint",
        valid: scale_out,
        mutate: |world| fingerprint_of(world, 3).class = NodeClass::Dead,
        violates: &["gateways-members", "join-list", "verify-complete"],
    },
    Mutation {
        name: "a gateway elsewhere",
        valid: scale_out,
        mutate: |world| world.plan.gateways[2].address = address(33),
        violates: &["gateways-members", "observed-gateways"],
    },
    Mutation {
        name: "wrong count before",
        valid: scale_in,
        mutate: |world| {
            world.plan.members_before += 1;
            world.plan.members_after += 1;
        },
        violates: &["members-before", "observed-members-before", "observed-zone-need"],
    },
    Mutation {
        name: "wrong count after",
        valid: scale_in,
        mutate: |world| world.plan.members_after += 1,
        violates: &["members-after", "observed-zone-need"],
    },
    Mutation {
        name: "no zones known",
        valid: scale_in,
        mutate: |world| world.plan.fingerprint.zones.clear(),
        violates: &["zone-need"],
    },
    Mutation {
        name: "a factor not known",
        valid: scale_in,
        mutate: |world| {
            world.plan.fingerprint.zones.get_mut("RANGE meta").unwrap().num_replicas = Fact::unknown("NULL")
        },
        violates: &["zone-need"],
    },
    Mutation {
        name: "a dead member",
        valid: scale_in,
        mutate: |world| fingerprint_of(world, 4).class = NodeClass::Dead,
        violates: &["all-alive", "verify-complete"],
    },
    Mutation {
        name: "two remain",
        valid: scale_in,
        mutate: |world| {
            // Make both the plan and the observation describe three members, of which one leaves.
            for n in [4, 5, 6] {
                let id = NodeId(n);
                world.plan.fingerprint.nodes.remove(&id);
                world.observation.nodes.remove(&id);
            }

            let mut three = leave_drained();
            three.plan.fingerprint.nodes.remove(&NodeId(4));
            three.observation.nodes.remove(&NodeId(4));
            three.plan.request.operation = Goal::ScaleIn { nodes: vec![NodeRef::Id(NodeId(3))] };
            three.plan.change.remove = nodes(&[3]);
            three.plan.leaving[0] = kwdb_scale_core::plan::Leaving {
                node: NodeId(3),
                stores: [store(3)].into(),
                address: address(3),
                host: Some(host(3)),
                started_at: *three.observation.nodes[&NodeId(3)].started_at.known().unwrap(),
            };
            three.plan.gateways.truncate(2);
            three.plan.members_before = 3;
            three.plan.members_after = 2;

            *mark_mut(&mut three, 0) = nodes(&[3]);
            *mark_mut(&mut three, 1) = nodes(&[3]);
            *verify_mut(&mut three).members = nodes(&[1, 2]);
            *verify_mut(&mut three).left = nodes(&[3]);
            three.observation.ranges = Fact::Known(vec![]);
            *world = three;
        },
        violates: &["members-minimum", "zone-need", "observed-minimum", "observed-zone-need"],
    },
];

/// Mutations of the steps, and of the options that ask for them.
const STEPS: &[Mutation] = &[
    Mutation {
        name: "an installation unasked",
        valid: certified,
        mutate: |world| world.plan.steps.insert(0, install(5)),
        violates: &["install-as-asked"],
    },
    Mutation {
        name: "a hook unasked",
        valid: certified,
        mutate: |world| {
            world
                .plan
                .steps
                .insert(2, Step::Hook { hook: kwdb_scale_core::hook::Hook::Joined, node: host(5).into() })
        },
        violates: &["hooks-as-asked"],
    },
    Mutation {
        name: "enabled before the join",
        valid: certified,
        mutate: |world| world.plan.steps.insert(0, Step::Enable { host: host(5) }),
        violates: &["enable-after-join"],
    },
    Mutation {
        name: "certificates unasked",
        valid: certified,
        mutate: |world| world.plan.request.options.certificates = Certificates::Present,
        violates: &["certify-as-asked"],
    },
    Mutation {
        name: "certificates by another method",
        valid: certified,
        mutate: |world| world.plan.request.options.certificates = Certificates::Archive,
        violates: &["certify-as-asked"],
    },
    Mutation {
        name: "certificates forgotten",
        valid: certified,
        mutate: |world| {
            world.plan.steps.remove(0);
        },
        violates: &["certify-as-asked"],
    },
    Mutation {
        name: "certificates after the join",
        valid: certified,
        mutate: |world| world.plan.steps.swap(0, 1),
        violates: &["certify-as-asked"],
    },
    Mutation {
        name: "no fingerprint",
        valid: certified,
        mutate: |world| {
            if let Step::Certify { authority, .. } = &mut world.plan.steps[0] {
                *authority = "AB".repeat(32);
            }
        },
        violates: &["certify-authority", "observed-authority"],
    },
    Mutation {
        name: "single-replica scale-in",
        valid: leave_drained,
        mutate: |world| {
            world.plan.start_mode = StartMode::SingleReplica;
            for member in world.plan.fingerprint.nodes.values_mut() {
                member.start_mode = Fact::Known("start-single-replica".into());
            }
            for member in world.observation.nodes.values_mut() {
                member.start_mode = Fact::Known(StartMode::SingleReplica);
            }
        },
        violates: &["single-replica-stays"],
    },
    Mutation {
        name: "scale-in in an unknown mode",
        valid: leave_drained,
        mutate: |world| {
            world.plan.start_mode = StartMode::Unknown("start-x".into());
            for member in world.plan.fingerprint.nodes.values_mut() {
                member.start_mode = Fact::Known("start-x".into());
            }
            for member in world.observation.nodes.values_mut() {
                member.start_mode = Fact::Known(StartMode::Unknown("start-x".into()));
            }
        },
        violates: &["single-replica-stays", "start-mode-uniform"],
    },
    Mutation {
        name: "a stop of a leaving node of a single-replica cluster",
        valid: single_replica_out,
        mutate: |world| world.plan.steps.insert(2, Step::Stop { node: NodeId(3) }),
        violates: &["single-replica-stays", "stop-leaving-only", "observed-ranges"],
    },
    Mutation {
        name: "joins in another order",
        valid: scale_out,
        mutate: |world| world.plan.steps.swap(0, 1),
        violates: &["joins-as-changed"],
    },
    Mutation {
        name: "a join is missing",
        valid: scale_out,
        mutate: |world| {
            world.plan.steps.remove(1);
            world.plan.members_after -= 1;
        },
        violates: &["joins-as-changed"],
    },
    Mutation {
        name: "a host twice",
        valid: scale_out,
        mutate: |world| {
            world.plan.steps[1] = world.plan.steps[0].clone();
        },
        violates: &["joins-as-changed", "join-host", "join-address-free"],
    },
    Mutation {
        name: "a host of no inventory",
        valid: scale_out,
        mutate: |world| {
            world.plan.request.inventory.hosts.remove(&host(6));
        },
        violates: &["join-host"],
    },
    Mutation {
        name: "an address that is not the inventory's",
        valid: scale_out,
        mutate: |world| *join_mut(world, 1).address = address(66),
        violates: &["join-host"],
    },
    Mutation {
        name: "an address of a member",
        valid: scale_out,
        mutate: |world| {
            *join_mut(world, 1).address = address(4);
            world.plan.request.inventory.hosts.get_mut(&host(6)).unwrap().address = address(4);
        },
        violates: &["join-address-free", "observed-address-free"],
    },
    Mutation {
        name: "joins with another mode",
        valid: scale_out,
        mutate: |world| {
            if let Step::Join { mode, .. } = &mut world.plan.steps[0] {
                *mode = StartMode::SingleReplica;
            }
        },
        violates: &["join-mode"],
    },
    Mutation {
        name: "start-single-node",
        valid: scale_out,
        mutate: |world| {
            if let Step::Join { mode, .. } = &mut world.plan.steps[0] {
                *mode = StartMode::SingleNode;
            }
        },
        violates: &["join-mode"],
    },
    Mutation {
        name: "cleared unasked",
        valid: come_back,
        mutate: |world| world.plan.request.options.old_data = OldData::Refuse,
        violates: &["clear-as-asked"],
    },
    Mutation {
        name: "deleted, and to be moved",
        valid: come_back,
        mutate: |world| cleared_mut(world).directories[0].aside = None,
        violates: &["clear-as-asked"],
    },
    Mutation {
        name: "moved, and to be deleted",
        valid: come_back,
        mutate: |world| world.plan.request.options.old_data = OldData::Delete,
        violates: &["clear-as-asked"],
    },
    Mutation {
        name: "cleared after the join",
        valid: come_back,
        mutate: |world| world.plan.steps.swap(0, 1),
        violates: &["clear-as-asked", "observed-store-free"],
    },
    Mutation {
        name: "cleared twice",
        valid: come_back,
        mutate: |world| {
            let step = world.plan.steps[0].clone();
            world.plan.steps.insert(0, step);
        },
        violates: &["clear-as-asked"],
    },
    Mutation {
        name: "clears nothing",
        valid: come_back,
        mutate: |world| cleared_mut(world).directories.clear(),
        violates: &["clear-as-asked", "observed-store-free"],
    },
    Mutation {
        name: "lists nothing",
        valid: come_back,
        mutate: |world| cleared_mut(world).directories[0].entries.clear(),
        violates: &["clear-as-asked", "observed-cleared"],
    },
    Mutation {
        name: "lists what is not there",
        valid: come_back,
        mutate: |world| {
            let entry = OldEntry { name: "LOCK".into(), foreign: false };
            cleared_mut(world).directories[0].entries.push(entry);
        },
        violates: &["observed-cleared"],
    },
    Mutation {
        name: "deletes what is none of KWDB's",
        valid: come_back,
        mutate: |world| {
            world.plan.request.options.old_data = OldData::Delete;
            let directory = &mut cleared_mut(world).directories[0];
            directory.aside = None;
            directory.entries[0].foreign = true;
        },
        violates: &["clear-as-asked"],
    },
    Mutation {
        name: "clears nobody's",
        valid: come_back,
        mutate: |world| cleared_mut(world).nodes.clear(),
        violates: &["clear-removed-only"],
    },
    Mutation {
        name: "clears a member's",
        valid: come_back,
        mutate: |world| cleared_mut(world).nodes.push(NodeId(2)),
        violates: &["clear-removed-only", "observed-cleared"],
    },
    Mutation {
        name: "clears a store of a member",
        valid: come_back,
        mutate: |world| {
            cleared_mut(world).stores.insert(store(2));
        },
        violates: &["clear-removed-only", "observed-cleared"],
    },
    Mutation {
        name: "clears a stranger's",
        valid: come_back,
        mutate: |world| cleared_mut(world).nodes.push(NodeId(77)),
        violates: &["clear-removed-only", "observed-cleared"],
    },
    Mutation {
        name: "no store pinned",
        valid: come_back,
        mutate: |world| cleared_mut(world).stores.clear(),
        violates: &["clear-removed-only", "observed-cleared"],
    },
    Mutation {
        name: "clears one directory twice",
        valid: come_back,
        mutate: |world| {
            let directory = cleared_mut(world).directories[0].clone();
            cleared_mut(world).directories.push(directory);
        },
        violates: &["clear-own-directories"],
    },
    Mutation {
        name: "clears /data",
        valid: come_back,
        mutate: |world| cleared_mut(world).directories[0].path = "/data".into(),
        violates: &["clear-own-directories", "observed-store-free"],
    },
    Mutation {
        name: "clears by a detour",
        valid: come_back,
        mutate: |world| cleared_mut(world).directories[0].path = "/data/../etc".into(),
        violates: &["clear-own-directories", "observed-store-free"],
    },
    Mutation {
        name: "moves elsewhere",
        valid: come_back,
        mutate: |world| cleared_mut(world).directories[0].aside = Some("/tmp/kwdb".into()),
        violates: &["clear-own-directories"],
    },
    Mutation {
        name: "moves onto itself",
        valid: come_back,
        mutate: |world| cleared_mut(world).directories[0].aside = Some("/data/kwdb".into()),
        violates: &["clear-own-directories"],
    },
    Mutation {
        name: "it came back to life",
        valid: come_back,
        mutate: |world| node(world, 9).class = NodeClass::Leaving,
        violates: &["observed-address-free", "observed-cleared"],
    },
    Mutation {
        name: "it had another address",
        valid: come_back,
        mutate: |world| node(world, 9).address = Fact::Known(address(7)),
        violates: &["observed-cleared"],
    },
    Mutation {
        name: "a range names its store",
        valid: come_back,
        mutate: |world| {
            if let Fact::Known(ranges) = &mut world.observation.ranges {
                ranges[1].learners.push(store(9));
            }
        },
        violates: &["observed-cleared"],
    },
    Mutation {
        name: "no join list",
        valid: scale_out,
        mutate: |world| join_mut(world, 0).join.clear(),
        violates: &["join-list"],
    },
    Mutation {
        name: "a join list of one",
        valid: scale_out,
        mutate: |world| join_mut(world, 0).join.truncate(1),
        violates: &["observed-several"],
    },
    Mutation {
        name: "joins itself",
        valid: scale_out,
        mutate: |world| join_mut(world, 0).join.push(address(5)),
        violates: &["join-list"],
    },
    Mutation {
        name: "joins a leaving node",
        valid: replace,
        mutate: |world| join_mut(world, 1).join.push(address(4)),
        violates: &["join-list"],
    },
    Mutation {
        name: "joins one twice",
        valid: scale_out,
        mutate: |world| join_mut(world, 0).join.push(address(1)),
        violates: &["join-list"],
    },
    Mutation {
        name: "joins a stranger",
        valid: scale_out,
        mutate: |world| join_mut(world, 0).join.push(address(8)),
        violates: &["join-list"],
    },
    Mutation {
        name: "balance before the last join",
        valid: scale_out,
        mutate: |world| world.plan.steps.swap(1, 2),
        violates: &["balance-placed"],
    },
    Mutation {
        name: "balance twice",
        valid: scale_out,
        mutate: |world| world.plan.steps.insert(3, Step::AwaitBalance),
        violates: &["balance-placed"],
    },
    Mutation {
        name: "balance amid a drain",
        valid: replace,
        mutate: |world| {
            world.plan.request.options.await_balance = true;
            world.plan.steps.insert(3, Step::AwaitBalance);
        },
        violates: &["balance-placed"],
    },
    Mutation {
        name: "balance of a single-replica cluster",
        valid: single_replica_out,
        mutate: |world| world.plan.steps.insert(2, Step::AwaitBalance),
        violates: &["balance-multi-replica"],
    },
    Mutation {
        name: "balance unasked",
        valid: scale_out,
        mutate: |world| world.plan.request.options.await_balance = false,
        violates: &["balance-as-asked"],
    },
    Mutation {
        name: "no balance",
        valid: scale_out,
        mutate: |world| {
            world.plan.steps.remove(2);
        },
        violates: &["balance-as-asked"],
    },
    Mutation {
        name: "no mark",
        valid: leave_drained,
        mutate: |world| {
            world.plan.steps.remove(0);
        },
        violates: &["mark-once"],
    },
    Mutation {
        name: "two marks",
        valid: scale_in,
        mutate: |world| {
            *mark_mut(world, 0) = nodes(&[5]);
            world.plan.steps.insert(1, Step::Mark { nodes: nodes(&[6]) });
        },
        violates: &["mark-once", "mark-after-empty"],
    },
    Mutation {
        name: "a batch marked before the one before it is empty",
        valid: scale_in_one_by_one,
        mutate: |world| world.plan.steps.swap(1, 3),
        violates: &["mark-after-empty", "stop-after-empty"],
    },
    Mutation {
        name: "larger batches than asked",
        valid: scale_in,
        mutate: |world| world.plan.request.options.batch = NonZeroU32::new(1),
        violates: &["mark-once"],
    },
    Mutation {
        name: "a mark of nobody",
        valid: scale_in,
        mutate: |world| mark_mut(world, 0).clear(),
        violates: &["mark-once"],
    },
    Mutation {
        name: "a mark of one too many",
        valid: scale_in,
        mutate: |world| mark_mut(world, 0).push(NodeId(4)),
        violates: &["mark-once"],
    },
    Mutation {
        name: "a mark of one too few",
        valid: scale_in,
        mutate: |world| {
            mark_mut(world, 0).pop();
        },
        violates: &["mark-once"],
    },
    Mutation {
        name: "a mark of one twice",
        valid: scale_in,
        mutate: |world| mark_mut(world, 0).push(NodeId(5)),
        violates: &["mark-once"],
    },
    Mutation {
        name: "a mark before a join",
        valid: replace,
        mutate: |world| world.plan.steps.swap(1, 2),
        violates: &["mark-after-joins"],
    },
    Mutation {
        name: "the cluster gets smaller on the way",
        valid: one_by_one,
        mutate: |world| {
            world.plan.steps[..4].rotate_left(1);
            join_mut(world, 3).join.remove(0);
        },
        violates: &["one-by-one-size", "gateways-enough"],
    },
    Mutation {
        name: "two spare machines",
        valid: one_by_one,
        mutate: |world| {
            let join = world.plan.steps.remove(4);
            world.plan.steps.insert(1, join);
        },
        violates: &["one-by-one-size"],
    },
    Mutation {
        name: "joins before the one before has left",
        valid: one_by_one,
        mutate: |world| world.plan.steps.swap(3, 4),
        violates: &["one-by-one-order"],
    },
    Mutation {
        name: "joins one that leaves next",
        valid: one_by_one,
        mutate: |world| join_mut(world, 0).join.push(address(1)),
        violates: &["join-list"],
    },
    Mutation {
        name: "emptiness before the mark",
        valid: leave_drained,
        mutate: |world| world.plan.steps.swap(0, 1),
        violates: &["empty-after-mark"],
    },
    Mutation {
        name: "emptiness of one not awaited",
        valid: leave_drained,
        mutate: |world| {
            world.plan.steps.remove(1);
        },
        violates: &["empty-covers"],
    },
    Mutation {
        name: "emptiness of a member awaited",
        valid: scale_in,
        mutate: |world| mark_mut(world, 1).push(NodeId(4)),
        violates: &["empty-covers"],
    },
    Mutation {
        name: "emptiness of nobody awaited",
        valid: scale_in,
        mutate: |world| world.plan.steps.insert(2, Step::AwaitEmpty { nodes: vec![] }),
        violates: &["empty-covers"],
    },
    Mutation {
        name: "a member is stopped",
        valid: scale_in,
        mutate: |world| {
            world.plan.steps.insert(6, Step::Drain { node: NodeId(4) });
            world.plan.steps.insert(7, Step::Stop { node: NodeId(4) });
        },
        violates: &["stop-leaving-only"],
    },
    Mutation {
        name: "a member is drained",
        valid: scale_in,
        mutate: |world| world.plan.steps.insert(6, Step::Drain { node: NodeId(4) }),
        violates: &["stop-leaving-only"],
    },
    Mutation {
        name: "stopped before empty",
        valid: replace,
        mutate: |world| world.plan.steps.swap(3, 4),
        violates: &["stop-after-empty"],
    },
    Mutation {
        name: "drained before empty",
        valid: scale_in,
        mutate: |world| {
            let drain = world.plan.steps.remove(2);
            world.plan.steps.insert(1, drain);
        },
        violates: &["stop-after-empty"],
    },
    Mutation {
        name: "stopped before it is empty, the other is",
        valid: scale_in,
        mutate: |world| {
            *mark_mut(world, 1) = nodes(&[5]);
            world.plan.steps.insert(6, Step::AwaitEmpty { nodes: nodes(&[6]) });
        },
        violates: &["stop-after-empty"],
    },
    Mutation {
        name: "stopped twice",
        valid: scale_in,
        mutate: |world| world.plan.steps.insert(4, Step::Stop { node: NodeId(5) }),
        violates: &["stop-once"],
    },
    Mutation {
        name: "drained twice",
        valid: scale_in,
        mutate: |world| world.plan.steps.insert(3, Step::Drain { node: NodeId(5) }),
        violates: &["stop-once"],
    },
    Mutation {
        name: "drained after the stop",
        valid: scale_in,
        mutate: |world| world.plan.steps.swap(2, 3),
        violates: &["stop-once"],
    },
    Mutation {
        name: "one is not stopped",
        valid: scale_in,
        mutate: |world| {
            world.plan.steps.remove(5);
        },
        violates: &["finish-as-asked"],
    },
    Mutation {
        name: "stopped though it was to run on",
        valid: leave_drained,
        mutate: |world| world.plan.steps.insert(2, Step::Stop { node: NodeId(4) }),
        violates: &["finish-as-asked"],
    },
    Mutation {
        name: "drained unasked",
        valid: scale_in,
        mutate: |world| world.plan.request.options.drain = false,
        violates: &["drain-as-asked"],
    },
    Mutation {
        name: "not drained",
        valid: scale_in,
        mutate: |world| {
            world.plan.steps.remove(2);
        },
        violates: &["drain-as-asked"],
    },
    Mutation {
        name: "set unasked",
        valid: replace,
        mutate: |world| world.plan.request.options.redistribution = Redistribution::Leave,
        violates: &["setting-as-asked", "restore-as-asked"],
    },
    Mutation {
        name: "set to true",
        valid: single_replica_out,
        mutate: |world| world.plan.steps[0] = Step::SetSetting { name: SETTING.into(), value: "true".into() },
        violates: &["setting-as-asked"],
    },
    Mutation {
        name: "another setting",
        valid: single_replica_out,
        mutate: |world| {
            world.plan.steps[0] =
                Step::SetSetting { name: "server.time_until_store_dead".into(), value: "false".into() }
        },
        violates: &["setting-as-asked"],
    },
    Mutation {
        name: "set too late",
        valid: replace,
        mutate: |world| world.plan.steps.swap(0, 1),
        violates: &["setting-as-asked"],
    },
    Mutation {
        name: "not set",
        valid: single_replica_out,
        mutate: |world| {
            world.plan.steps.remove(0);
        },
        violates: &["setting-as-asked"],
    },
    Mutation {
        name: "restored unasked",
        valid: replace,
        mutate: |world| world.plan.request.options.redistribution = Redistribution::Off,
        violates: &["restore-as-asked"],
    },
    Mutation {
        name: "not restored",
        valid: replace,
        mutate: |world| {
            world.plan.steps.remove(5);
        },
        violates: &["restore-as-asked"],
    },
    Mutation {
        name: "restored without being set",
        valid: replace,
        mutate: |world| {
            world.plan.steps.remove(0);
            world.plan.request.options.redistribution = Redistribution::Leave;
        },
        violates: &["restore-as-asked"],
    },
    Mutation {
        name: "restored twice",
        valid: replace,
        mutate: |world| world.plan.steps.insert(5, Step::RestoreSetting { name: SETTING.into() }),
        violates: &["restore-as-asked"],
    },
    Mutation {
        name: "restored before the stop",
        valid: replace,
        mutate: |world| world.plan.steps.swap(4, 5),
        violates: &["restore-as-asked"],
    },
    Mutation {
        name: "a rate is set unasked",
        valid: scale_in,
        mutate: |world| {
            world.plan.steps.insert(
                0,
                Step::SetSetting { name: "kv.snapshot_recovery.max_rate".into(), value: "1.0 GiB".into() },
            )
        },
        violates: &["rate-as-asked"],
    },
    Mutation {
        name: "no verification",
        valid: scale_in,
        mutate: |world| {
            world.plan.steps.pop();
        },
        violates: &["verify-last"],
    },
    Mutation {
        name: "verified before the end",
        valid: leave_drained,
        mutate: |world| world.plan.steps.swap(1, 2),
        violates: &["verify-last"],
    },
    Mutation {
        name: "verified twice",
        valid: leave_drained,
        mutate: |world| {
            let verify = world.plan.steps[2].clone();
            world.plan.steps.insert(1, verify);
        },
        violates: &["verify-last"],
    },
    Mutation {
        name: "a member is not verified",
        valid: scale_in,
        mutate: |world| {
            verify_mut(world).members.pop();
        },
        violates: &["verify-complete"],
    },
    Mutation {
        name: "a member is verified twice",
        valid: scale_in,
        mutate: |world| verify_mut(world).members.push(NodeId(4)),
        violates: &["verify-complete"],
    },
    Mutation {
        name: "a leaving node as a member",
        valid: scale_in,
        mutate: |world| verify_mut(world).members.push(NodeId(5)),
        violates: &["verify-complete"],
    },
    Mutation {
        name: "one that left is not verified",
        valid: scale_in,
        mutate: |world| {
            verify_mut(world).left.pop();
        },
        violates: &["verify-complete"],
    },
    Mutation {
        name: "a new node is not verified",
        valid: scale_out,
        mutate: |world| {
            if let Some(Step::Verify { joined, .. }) = world.plan.steps.last_mut() {
                joined.pop();
            }
        },
        violates: &["verify-complete"],
    },
    Mutation {
        name: "another finish is verified",
        valid: scale_in,
        mutate: |world| {
            if let Some(Step::Verify { finish, .. }) = world.plan.steps.last_mut() {
                *finish = Finish::LeaveDrained;
            }
        },
        violates: &["verify-complete"],
    },
    Mutation {
        name: "a join of none asked in a scale-in",
        valid: scale_in,
        mutate: |world| {
            world.plan.steps.insert(0, join(7, &StartMode::MultiReplica, &[1, 2]));
            world.plan.members_after += 1;
        },
        violates: &["joins-as-changed"],
    },
];

/// Mutations after which the plan and the observation disagree.
const FACTS: &[Mutation] = &[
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
        name: "a member trusts another",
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
            world.plan.known_ids.remove(&NodeId(9));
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
        name: "a member more",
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
        name: "a leaving node's bit is set already",
        valid: scale_in,
        mutate: |world| {
            let observed = node(world, 5);
            observed.class = NodeClass::Leaving;
            observed.decommissioning = Fact::Known(true);
        },
        violates: &["observed-leaving", "observed-members-before"],
    },
    Mutation {
        name: "a leaving node's life is not known",
        valid: scale_in,
        mutate: |world| node(world, 5).is_live = Fact::unknown("NULL"),
        violates: &["observed-leaving"],
    },
    Mutation {
        name: "a leaving node elsewhere",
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
        name: "a gateway elsewhere",
        valid: scale_in,
        mutate: |world| node(world, 2).address = Fact::Known(address(22)),
        violates: &["observed-gateways"],
    },
    Mutation {
        name: "a gateway's SQL elsewhere",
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
        name: "somebody else's leaving node",
        valid: scale_in,
        mutate: |world| {
            let observed = node(world, 9);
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
        name: "a zone wants more than live",
        valid: scale_in,
        mutate: |world| {
            // Two of six members leave, so a replication factor of 5 falls to 3. Only 3 of the remaining 4 are
            // live.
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
        name: "a quoted one",
        valid: scale_in,
        mutate: |world| {
            constrain(world, "e'{\\'+region=NODE1,+zone=x\\': 1, \\'+region=NODE6,-zone=y\\': 1}'")
        },
        violates: &["observed-constraints"],
    },
    Mutation {
        name: "too few are left that a prohibition allows",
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

#[track_caller]
fn assert_breaks_no_rule(world: &World) {
    assert!(world.broken().is_empty(), "{}", world.verdict());
}

#[test]
fn valid_plans_break_no_rule() {
    for (name, world) in all() {
        assert!(world.broken().is_empty(), "{name}:{}", world.verdict());
    }
}

/// Mutations of plans that remove dead nodes.
const GONE: &[Mutation] = &[
    Mutation {
        name: "live nodes treated as dead",
        valid: scale_in,
        mutate: |world| world.plan.steps[0] = Step::MarkGone { nodes: nodes(&[5, 6]) },
        violates: &["gone-as-stated"],
    },
    Mutation {
        name: "dead nodes treated as live",
        valid: scale_in_gone,
        mutate: |world| world.plan.steps[2] = Step::AwaitEmpty { nodes: nodes(&[5, 6]) },
        violates: &["gone-as-stated"],
    },
    Mutation {
        name: "a dead node is stopped",
        valid: scale_in_gone,
        mutate: |world| world.plan.steps.insert(3, Step::Stop { node: NodeId(5) }),
        violates: &["gone-untouched"],
    },
    Mutation {
        name: "a live node is said to be dead",
        valid: scale_in_gone,
        mutate: |world| fingerprint_of(world, 5).class = NodeClass::Member,
        violates: &["gone-dead", "change-asked"],
    },
    Mutation {
        name: "a dead node stays",
        valid: scale_in_gone,
        mutate: |world| fingerprint_of(world, 4).class = NodeClass::Dead,
        violates: &["all-alive", "verify-complete"],
    },
    Mutation {
        name: "dead nodes one after the other",
        valid: scale_in_gone,
        mutate: |world| {
            mark_mut(world, 1).pop();
            world.plan.steps.insert(2, Step::MarkGone { nodes: nodes(&[6]) });
        },
        violates: &["mark-once", "mark-after-empty"],
    },
    Mutation {
        name: "time-series replicas stay",
        valid: scale_in_gone,
        mutate: |world| {
            world.plan.steps.remove(3);
            world.plan.steps.remove(0);
        },
        violates: &["gone-time-series"],
    },
    Mutation {
        name: "stores count as dead too early",
        valid: scale_in_gone,
        mutate: |world| lower_dead_time(&mut world.plan.steps, "2m0s", 0, Some(4)),
        violates: &["gone-dead-after"],
    },
    Mutation {
        name: "stores count as dead too fast",
        valid: scale_in_gone,
        mutate: |world| lower_dead_time(&mut world.plan.steps, "1m15s", 1, Some(4)),
        violates: &["gone-dead-after"],
    },
    Mutation {
        name: "a member is unaware again",
        valid: scale_in_gone,
        mutate: |world| lower_dead_time(&mut world.plan.steps, "2m0s", 1, Some(3)),
        violates: &["gone-dead-after"],
    },
    Mutation {
        name: "the dead time stays low",
        valid: scale_in_gone,
        mutate: |world| lower_dead_time(&mut world.plan.steps, "2m0s", 1, None),
        violates: &["gone-dead-after"],
    },
    Mutation {
        name: "the setting stays",
        valid: scale_in_gone,
        mutate: |world| {
            world.plan.steps.remove(3);
        },
        violates: &["gone-time-series"],
    },
    Mutation {
        name: "the setting is restored too soon",
        valid: scale_in_gone,
        mutate: |world| world.plan.steps.swap(2, 3),
        violates: &["gone-time-series"],
    },
    Mutation {
        name: "one that lives is observed",
        valid: scale_in_gone,
        mutate: |world| node(world, 5).expiration = Fact::Known(jiff::Timestamp::MAX),
        violates: &["observed-leaving"],
    },
    Mutation {
        name: "the new node marks the dead one first",
        valid: replace_gone,
        mutate: |world| world.plan.steps.swap(1, 2),
        violates: &["mark-after-joins"],
    },
];

#[test]
fn harmless_variations_of_a_plan_break_no_rule() {
    let mut world = scale_in();
    // Excluding a leaving node is what KWDB's manual advises. Node 9 is already removed.
    constrain(&mut world, "'[-region=NODE5, -region=NODE6]'");
    constrain(&mut world, "'{+region=NODE9: 1}'");
    constrain(&mut world, "'[+ssd]'");
    assert_breaks_no_rule(&world);

    // Two nodes satisfy this constraint both before and after the change.
    let mut world = replace();
    constrain(&mut world, "'[-region=NODE2, -region=NODE3]'");
    assert_breaks_no_rule(&world);

    // The partition has no replica to move. The range on the leaving node belongs to another table with a
    // similar id.
    let mut world = scale_in();
    zones(&mut world).push(partition_row("'[+region=NODE5]'"));
    if let Fact::Known(ranges) = &mut world.observation.ranges {
        ranges.push(range_row(60, "/Table/60", &[1, 2, 3]));
        ranges.push(range_row(61, "/Table/600/1", &[1, 2, 5]));
    }
    assert_breaks_no_rule(&world);

    // Only one of three members is live in gossip, so a single gateway is accepted.
    let mut world = single_replica_out();
    for n in [2, 3] {
        node(&mut world, n).is_live = Fact::Known(false);
    }
    world.plan.gateways.truncate(1);
    join_mut(&mut world, 1).join.truncate(1);
    world.seal();
    assert_breaks_no_rule(&world);

    // Node 9 was left drained: marked, empty, still running.
    let mut world = scale_in();
    node(&mut world, 9).class = NodeClass::Leaving;
    node(&mut world, 9).replicas = Fact::Known(0);
    let mut print = world.plan.fingerprint.nodes[&NodeId(1)].clone();
    print.class = NodeClass::Leaving;
    world.plan.fingerprint.nodes.insert(NodeId(9), print);
    world.seal();
    assert_breaks_no_rule(&world);

    // A setting that is already off needs no step.
    let mut world = single_replica_out();
    world.plan.steps.remove(0);
    world.plan.fingerprint.settings.insert(SETTING.into(), Fact::Known("false".into()));
    world.seal();
    assert_breaks_no_rule(&world);

    // A dead member does not prevent a scale-out, and stores that were not inspected violate no rule.
    let mut world = scale_out();
    let observed = node(&mut world, 4);
    observed.class = NodeClass::Dead;
    observed.is_available = Fact::Known(false);
    observed.start_mode = Fact::unknown("no descriptor");
    let print = world.plan.fingerprint.nodes.get_mut(&NodeId(4)).unwrap();
    print.class = NodeClass::Dead;
    print.start_mode = Fact::unknown("no descriptor");
    verify_mut(&mut world).members.pop();
    world.observation.hosts.clear();
    world.seal();
    assert_breaks_no_rule(&world);
}

#[test]
fn each_mutation_violates_exactly_the_expected_rules() {
    let mut wrong = Vec::new();
    for case in DOCUMENT.iter().chain(STEPS).chain(FACTS).chain(GONE) {
        let mut world = (case.valid)();
        (case.mutate)(&mut world);
        if world.seal {
            world.seal();
        }

        let expected: BTreeSet<&str> = case.violates.iter().copied().collect();
        if world.broken() != expected {
            wrong.push(format!("{}: expected {expected:?}, got{}", case.name, world.verdict()));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn every_rule_is_covered_by_a_mutation() {
    let all: BTreeSet<&str> = rules().map(|r| r.name).collect();
    let broken: BTreeSet<&str> = DOCUMENT
        .iter()
        .chain(STEPS)
        .chain(FACTS)
        .chain(GONE)
        .flat_map(|case| case.violates.iter().copied())
        .collect();
    assert_eq!(all, broken);
}

#[test]
fn rules_that_need_an_observation_are_skipped_without_one() {
    for case in FACTS {
        let mut world = (case.valid)();
        (case.mutate)(&mut world);
        world.seal();

        let violated: BTreeSet<&str> = check(&world.plan, None).iter().map(|v| v.rule).collect();
        let internal: BTreeSet<&str> = rules().filter(|r| !r.needs_observation()).map(|r| r.name).collect();
        assert!(violated.is_subset(&internal), "{}: {violated:?}", case.name);
    }
}

#[test]
fn a_violation_names_step_and_source() {
    let mut world = replace();
    // Put the stop before the wait until the node is empty.
    world.plan.steps.swap(3, 4);
    world.seal();

    let text: Vec<String> = check(&world.plan, None).iter().map(ToString::to_string).collect();
    assert_eq!(
        text,
        [
            "stop-after-empty, step 4: node 4 is drained or stopped before it is proven empty (KWDB page, \"Scale-In \
          Operations\": stop after the replicas are 0)"
        ]
    );
}

/// The cluster reports an address as its node was started with it, and the configuration may spell it
/// differently.
#[test]
fn checker_accepts_equivalent_spellings_of_an_address() {
    for (name, mut world) in all() {
        for host in world.plan.request.inventory.hosts.values_mut() {
            let ip = host.address.host().to_owned();
            let port = host.address.port().unwrap();
            host.address = Address::new(format!("[::ffff:{ip}]:{port}"));
        }
        world.seal();
        assert!(world.broken().is_empty(), "{name}:{}", world.verdict());
    }
}

fn lower_dead_time(steps: &mut Vec<Step>, value: &str, set_at: usize, restore_at: Option<usize>) {
    let name = "server.time_until_store_dead".to_owned();
    steps.insert(set_at, Step::SetSetting { name: name.clone(), value: value.to_owned() });
    if let Some(index) = restore_at {
        steps.insert(index, Step::RestoreSetting { name });
    }
}

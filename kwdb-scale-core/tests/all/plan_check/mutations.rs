//! Mutates valid plans, and tests that the checker reports exactly the rules that each mutation violates.

use std::collections::BTreeSet;
use std::num::NonZeroU32;

use jiff::SignedDuration;
use kwdb_scale_core::assess::{Finding, OperationKind, Severity};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::plan::{OldDirectory, OldEntry, Step, check, rules};
use kwdb_scale_core::ports::{AuthorityFacts, StoreContent};
use kwdb_scale_core::request::{Certificates, Finish, Goal, NodeRef, OldData, Redistribution};
use kwdb_scale_core::topology::{Address, ClusterId, NodeClass, NodeId, StartMode, StoreId};

use super::fixture::{
    SETTING, World, address, all, authority, certified, come_back, gateway, host, join, leave_drained, nodes,
    nothing, one_by_one, partition_row, range_row, reach, replace, replace_gone, scale_in, scale_in_gone,
    scale_in_one_by_one, scale_out, single_replica_out, store, zone_row,
};

/// A mutation that makes a valid plan invalid.
struct Break {
    what: &'static str,
    base: fn() -> World,
    how: fn(&mut World),
    /// The exact set of rules that must be reported.
    fires: &'static [&'static str],
}

const fn breaks(
    what: &'static str,
    base: fn() -> World,
    how: fn(&mut World),
    fires: &'static [&'static str],
) -> Break {
    Break { what, base, how, fires }
}

fn members_mut(world: &mut World) -> (&mut Vec<NodeId>, &mut Vec<NodeId>) {
    match world.plan.steps.last_mut() {
        Some(Step::Verify { members, left, .. }) => (members, left),
        other => panic!("the last step is {other:?}"),
    }
}

/// Returns the join list and the address of step `index`.
fn join_mut(world: &mut World, index: usize) -> (&mut Vec<Address>, &mut Address) {
    match &mut world.plan.steps[index] {
        Step::Join { join, address, .. } => (join, address),
        other => panic!("step {index} is {other:?}"),
    }
}

/// Returns the directories, nodes and stores of the first step, which must be `ClearData`.
fn cleared_mut(world: &mut World) -> (&mut Vec<OldDirectory>, &mut Vec<NodeId>, &mut BTreeSet<StoreId>) {
    match &mut world.plan.steps[0] {
        Step::ClearData { directories, nodes, stores, .. } => (directories, nodes, stores),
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

fn node(world: &mut World, id: u32) -> &mut kwdb_scale_core::observation::Node {
    world.observation.nodes.get_mut(&NodeId(id)).unwrap()
}

#[rustfmt::skip]
const DOCUMENT: &[Break] = &[
    breaks("newer schema", scale_out, |w| w.plan.schema = "kwdb-scale.plan/v2".into(), &["schema"]),
    breaks("id of other content", scale_in, |w| { w.plan.id = "0123456789abcdef".into(); w.seal = false; }, &["content-id"]),
    breaks("content changed", scale_in, |w| { w.plan.policy.list_ranges += 1; w.seal = false; }, &["content-id"]),
    breaks("a refusal", scale_in, |w| w.plan.findings.push(Finding::new("members-alive", Severity::Refuse, "dead")), &["no-refusal"]),
    breaks("a refusal in the fingerprint", scale_in, |w| { w.plan.fingerprint.refused.insert("members-alive".into()); }, &["no-refusal"]),
    breaks("one sample", scale_in, |w| w.plan.policy.samples = 1, &["policy-sane"]),
    breaks("no spacing", scale_in, |w| w.plan.policy.sample_spacing = SignedDuration::ZERO, &["policy-sane"]),
    breaks("negative deadline", scale_out, |w| w.plan.policy.join_deadline = SignedDuration::from_secs(-1), &["policy-sane"]),
    breaks("no time to poll", scale_out, |w| w.plan.policy.poll = SignedDuration::ZERO, &["policy-sane"]),
    breaks("stalled before the second poll", scale_in, |w| w.plan.policy.stall_after = SignedDuration::from_secs(1), &["policy-sane"]),
    breaks("wrong kind", scale_out, |w| w.plan.change.kind = OperationKind::Replace, &["change-kind"]),
    breaks("another host joins", scale_out, |w| w.plan.request.operation = Goal::ScaleOut { hosts: vec![host(5)] }, &["change-asked"]),
    breaks("another node leaves", scale_in, |w| w.plan.request.operation = Goal::ScaleIn { nodes: vec![NodeRef::Id(NodeId(5))] }, &["change-asked"]),
    breaks("a wanted member leaves", reach, |w| w.plan.request.operation = Goal::Reach { members: [1, 2, 3, 4, 5].map(host).to_vec() }, &["change-asked"]),
    breaks("a host is forgotten", scale_out, |w| w.plan.request.operation = Goal::ScaleOut { hosts: [5, 6, 7].map(host).to_vec() }, &["request-covered"]),
    breaks("a node is forgotten", scale_in, |w| w.plan.request.operation = Goal::ScaleIn { nodes: [4, 5, 6].map(|n| NodeRef::Id(NodeId(n))).to_vec() }, &["request-covered"]),
    breaks("a node that never was", scale_in, |w| w.plan.request.operation = Goal::ScaleIn { nodes: [5, 6, 77].map(|n| NodeRef::Id(NodeId(n))).to_vec() }, &["request-covered"]),
    breaks("an unwanted member stays", nothing, |w| w.plan.request.operation = Goal::Reach { members: vec![host(1), host(2)] }, &["request-covered"]),
    breaks("a node leaves twice", scale_in, |w| { let l = w.plan.leaving[0].clone(); w.plan.leaving.push(l); }, &["leaving-as-changed", "leaving-stores", "members-after"]),
    breaks("the change says others", replace, |w| w.plan.change.remove = nodes(&[3]), &["leaving-as-changed", "change-asked", "request-covered"]),
    breaks("steps without a change", nothing, |w| w.plan.steps.push(Step::Verify { members: nodes(&[1, 2, 3]), joined: vec![], left: vec![], finish: Finish::Stop }), &["empty-iff-nothing"]),
    breaks("a fingerprint of another cluster", scale_in, |w| w.plan.fingerprint.cluster_id = Fact::Known("other".into()), &["fingerprint-cluster"]),
    breaks("a fingerprint of no known cluster", scale_in, |w| w.plan.fingerprint.cluster_id = Fact::unknown("no answer"), &["fingerprint-cluster"]),
    breaks("a member in another mode", scale_in, |w| w.plan.fingerprint.nodes.get_mut(&NodeId(4)).unwrap().start_mode = Fact::Known("start-single-replica".into()), &["start-mode-uniform"]),
    breaks("a member in an unknown mode", scale_out, |w| w.plan.fingerprint.nodes.get_mut(&NodeId(4)).unwrap().start_mode = Fact::unknown("NULL"), &["start-mode-uniform"]),
    breaks("a leaving id is not known", scale_in, |w| { w.plan.known_ids.remove(&NodeId(6)); }, &["known-ids", "observed-known-ids"]),
    breaks("no stores pinned", scale_in, |w| w.plan.leaving[0].stores.clear(), &["leaving-stores", "observed-leaving"]),
    breaks("a store of both", scale_in, |w| { w.plan.leaving[0].stores.insert(store(6)); }, &["leaving-stores", "leaving-identity", "observed-leaving"]),
    breaks("leaving node elsewhere by the fingerprint", scale_in, |w| w.plan.fingerprint.nodes.get_mut(&NodeId(5)).unwrap().address = Fact::unknown("NULL"), &["leaving-identity"]),
    breaks("other stores by the fingerprint", scale_in, |w| w.plan.fingerprint.nodes.get_mut(&NodeId(5)).unwrap().stores = [StoreId(5)].into(), &["leaving-identity"]),
    breaks("host of another node", scale_in, |w| w.plan.leaving[0].host = Some(host(4)), &["leaving-host"]),
    breaks("unknown host", scale_in, |w| w.plan.leaving[0].host = Some(host(77)), &["leaving-host"]),
    breaks("a gateway twice", scale_in, |w| w.plan.gateways.push(gateway(1)), &["gateways-distinct"]),
    breaks("a leaving gateway", scale_in, |w| w.plan.gateways.push(gateway(5)), &["gateways-stay"]),
    breaks("one gateway for two proofs", scale_in, |w| w.plan.gateways.truncate(1), &["gateways-enough", "observed-several"]),
    breaks("one gateway to see a node join", scale_out, |w| w.plan.gateways.truncate(1), &["observed-several"]),
    breaks("no gateway", single_replica_out, |w| w.plan.gateways.clear(), &["gateways-enough"]),
    breaks("a gateway that is dead by the fingerprint", scale_out, |w| w.plan.fingerprint.nodes.get_mut(&NodeId(3)).unwrap().class = NodeClass::Dead, &["gateways-members", "join-list", "verify-complete"]),
    breaks("a gateway elsewhere", scale_out, |w| w.plan.gateways[2].address = address(33), &["gateways-members", "observed-gateways"]),
    breaks("wrong count before", scale_in, |w| { w.plan.members_before += 1; w.plan.members_after += 1; }, &["members-before", "observed-members-before", "observed-zone-need"]),
    breaks("wrong count after", scale_in, |w| w.plan.members_after += 1, &["members-after", "observed-zone-need"]),
    breaks("no zones known", scale_in, |w| w.plan.fingerprint.zones.clear(), &["zone-need"]),
    breaks("a factor not known", scale_in, |w| w.plan.fingerprint.zones.get_mut("RANGE meta").unwrap().num_replicas = Fact::unknown("NULL"), &["zone-need"]),
    breaks("a dead member", scale_in, |w| w.plan.fingerprint.nodes.get_mut(&NodeId(4)).unwrap().class = NodeClass::Dead, &["all-alive", "verify-complete"]),
    breaks("two remain", scale_in, |w| {
        // Make both the plan and the observation describe three members, of which one leaves.
        for n in [4, 5, 6] {
            let id = NodeId(n);
            w.plan.fingerprint.nodes.remove(&id);
            w.observation.nodes.remove(&id);
        }
        let mut three = leave_drained();
        three.plan.fingerprint.nodes.remove(&NodeId(4));
        three.observation.nodes.remove(&NodeId(4));
        three.plan.request.operation = Goal::ScaleIn { nodes: vec![NodeRef::Id(NodeId(3))] };
        three.plan.change.remove = nodes(&[3]);
        three.plan.leaving[0] = kwdb_scale_core::plan::Leaving { node: NodeId(3), stores: [store(3)].into(), address: address(3), host: Some(host(3)), started_at: *three.observation.nodes[&NodeId(3)].started_at.known().unwrap() };
        three.plan.gateways.truncate(2);
        three.plan.members_before = 3;
        three.plan.members_after = 2;
        *mark_mut(&mut three, 0) = nodes(&[3]);
        *mark_mut(&mut three, 1) = nodes(&[3]);
        *members_mut(&mut three).0 = nodes(&[1, 2]);
        *members_mut(&mut three).1 = nodes(&[3]);
        three.observation.ranges = Fact::Known(vec![]);
        *w = three;
    }, &["members-minimum", "zone-need", "observed-minimum", "observed-zone-need"]),
];

#[rustfmt::skip]
const STEPS: &[Break] = &[
    breaks("an installation unasked", certified, |w| w.plan.steps.insert(0, super::fixture::install(5)), &["install-as-asked"]),
    breaks("a hook unasked", certified, |w| w.plan.steps.insert(2, Step::Hook { hook: kwdb_scale_core::hook::Hook::Joined, node: host(5).into() }), &["hooks-as-asked"]),
    breaks("enabled before the join", certified, |w| w.plan.steps.insert(0, Step::Enable { host: host(5) }), &["enable-after-join"]),
    breaks("certificates unasked", certified, |w| w.plan.request.options.certificates = Certificates::Present, &["certify-as-asked"]),
    breaks("certificates by another method", certified, |w| w.plan.request.options.certificates = Certificates::Archive, &["certify-as-asked"]),
    breaks("certificates forgotten", certified, |w| { w.plan.steps.remove(0); }, &["certify-as-asked"]),
    breaks("certificates after the join", certified, |w| w.plan.steps.swap(0, 1), &["certify-as-asked"]),
    breaks("no fingerprint", certified, |w| if let Step::Certify { authority, .. } = &mut w.plan.steps[0] { *authority = "AB".repeat(32); }, &["certify-authority", "observed-authority"]),
    breaks("single-replica scale-in", leave_drained, |w| {
        w.plan.start_mode = StartMode::SingleReplica;
        for n in w.plan.fingerprint.nodes.values_mut() { n.start_mode = Fact::Known("start-single-replica".into()); }
        for n in w.observation.nodes.values_mut() { n.start_mode = Fact::Known(StartMode::SingleReplica); }
    }, &["single-replica-stays"]),
    breaks("scale-in in an unknown mode", leave_drained, |w| {
        w.plan.start_mode = StartMode::Unknown("start-x".into());
        for n in w.plan.fingerprint.nodes.values_mut() { n.start_mode = Fact::Known("start-x".into()); }
        for n in w.observation.nodes.values_mut() { n.start_mode = Fact::Known(StartMode::Unknown("start-x".into())); }
    }, &["single-replica-stays", "start-mode-uniform"]),
    breaks("a stop of a leaving node of a single-replica cluster", single_replica_out, |w| w.plan.steps.insert(2, Step::Stop { node: NodeId(3) }), &["single-replica-stays", "stop-leaving-only", "observed-ranges"]),
    breaks("joins in another order", scale_out, |w| w.plan.steps.swap(0, 1), &["joins-as-changed"]),
    breaks("a join is missing", scale_out, |w| { w.plan.steps.remove(1); w.plan.members_after -= 1; }, &["joins-as-changed"]),
    breaks("a host twice", scale_out, |w| { w.plan.steps[1] = w.plan.steps[0].clone(); }, &["joins-as-changed", "join-host", "join-address-free"]),
    breaks("a host of no inventory", scale_out, |w| { w.plan.request.inventory.hosts.remove(&host(6)); }, &["join-host"]),
    breaks("an address that is not the inventory's", scale_out, |w| *join_mut(w, 1).1 = address(66), &["join-host"]),
    breaks("an address of a member", scale_out, |w| {
        *join_mut(w, 1).1 = address(4);
        w.plan.request.inventory.hosts.get_mut(&host(6)).unwrap().address = address(4);
    }, &["join-address-free", "observed-address-free"]),
    breaks("joins with another mode", scale_out, |w| if let Step::Join { mode, .. } = &mut w.plan.steps[0] { *mode = StartMode::SingleReplica; }, &["join-mode"]),
    breaks("start-single-node", scale_out, |w| if let Step::Join { mode, .. } = &mut w.plan.steps[0] { *mode = StartMode::SingleNode; }, &["join-mode"]),
    breaks("cleared unasked", come_back, |w| w.plan.request.options.old_data = OldData::Refuse, &["clear-as-asked"]),
    breaks("deleted, and to be moved", come_back, |w| cleared_mut(w).0[0].aside = None, &["clear-as-asked"]),
    breaks("moved, and to be deleted", come_back, |w| w.plan.request.options.old_data = OldData::Delete, &["clear-as-asked"]),
    breaks("cleared after the join", come_back, |w| w.plan.steps.swap(0, 1), &["clear-as-asked", "observed-store-free"]),
    breaks("cleared twice", come_back, |w| { let step = w.plan.steps[0].clone(); w.plan.steps.insert(0, step); }, &["clear-as-asked"]),
    breaks("clears nothing", come_back, |w| cleared_mut(w).0.clear(), &["clear-as-asked", "observed-store-free"]),
    breaks("lists nothing", come_back, |w| cleared_mut(w).0[0].entries.clear(), &["clear-as-asked", "observed-cleared"]),
    breaks("lists what is not there", come_back, |w| { let e = OldEntry { name: "LOCK".into(), foreign: false }; cleared_mut(w).0[0].entries.push(e); }, &["observed-cleared"]),
    breaks("deletes what is none of KWDB's", come_back, |w| { w.plan.request.options.old_data = OldData::Delete; let d = &mut cleared_mut(w).0[0]; d.aside = None; d.entries[0].foreign = true; }, &["clear-as-asked"]),
    breaks("clears nobody's", come_back, |w| cleared_mut(w).1.clear(), &["clear-removed-only"]),
    breaks("clears a member's", come_back, |w| cleared_mut(w).1.push(NodeId(2)), &["clear-removed-only", "observed-cleared"]),
    breaks("clears a store of a member", come_back, |w| { cleared_mut(w).2.insert(store(2)); }, &["clear-removed-only", "observed-cleared"]),
    breaks("clears a stranger's", come_back, |w| cleared_mut(w).1.push(NodeId(77)), &["clear-removed-only", "observed-cleared"]),
    breaks("no store pinned", come_back, |w| cleared_mut(w).2.clear(), &["clear-removed-only", "observed-cleared"]),
    breaks("clears one directory twice", come_back, |w| { let d = cleared_mut(w).0[0].clone(); cleared_mut(w).0.push(d); }, &["clear-own-directories"]),
    breaks("clears /data", come_back, |w| cleared_mut(w).0[0].path = "/data".into(), &["clear-own-directories", "observed-store-free"]),
    breaks("clears by a detour", come_back, |w| cleared_mut(w).0[0].path = "/data/../etc".into(), &["clear-own-directories", "observed-store-free"]),
    breaks("moves elsewhere", come_back, |w| cleared_mut(w).0[0].aside = Some("/tmp/kwdb".into()), &["clear-own-directories"]),
    breaks("moves onto itself", come_back, |w| cleared_mut(w).0[0].aside = Some("/data/kwdb".into()), &["clear-own-directories"]),
    breaks("it came back to life", come_back, |w| node(w, 9).class = NodeClass::Leaving, &["observed-address-free", "observed-cleared"]),
    breaks("it had another address", come_back, |w| node(w, 9).address = Fact::Known(address(7)), &["observed-cleared"]),
    breaks("a range names its store", come_back, |w| if let Fact::Known(ranges) = &mut w.observation.ranges { ranges[1].learners.push(store(9)); }, &["observed-cleared"]),
    breaks("no join list", scale_out, |w| join_mut(w, 0).0.clear(), &["join-list"]),
    breaks("a join list of one", scale_out, |w| join_mut(w, 0).0.truncate(1), &["observed-several"]),
    breaks("joins itself", scale_out, |w| join_mut(w, 0).0.push(address(5)), &["join-list"]),
    breaks("joins a leaving node", replace, |w| join_mut(w, 1).0.push(address(4)), &["join-list"]),
    breaks("joins one twice", scale_out, |w| join_mut(w, 0).0.push(address(1)), &["join-list"]),
    breaks("joins a stranger", scale_out, |w| join_mut(w, 0).0.push(address(8)), &["join-list"]),
    breaks("balance before the last join", scale_out, |w| w.plan.steps.swap(1, 2), &["balance-placed"]),
    breaks("balance twice", scale_out, |w| w.plan.steps.insert(3, Step::AwaitBalance), &["balance-placed"]),
    breaks("balance amid a drain", replace, |w| { w.plan.request.options.await_balance = true; w.plan.steps.insert(3, Step::AwaitBalance); }, &["balance-placed"]),
    breaks("balance of a single-replica cluster", single_replica_out, |w| w.plan.steps.insert(2, Step::AwaitBalance), &["balance-multi-replica"]),
    breaks("balance unasked", scale_out, |w| w.plan.request.options.await_balance = false, &["balance-as-asked"]),
    breaks("no balance", scale_out, |w| { w.plan.steps.remove(2); }, &["balance-as-asked"]),
    breaks("no mark", leave_drained, |w| { w.plan.steps.remove(0); }, &["mark-once"]),
    breaks("two marks", scale_in, |w| { *mark_mut(w, 0) = nodes(&[5]); w.plan.steps.insert(1, Step::Mark { nodes: nodes(&[6]) }); }, &["mark-once", "mark-after-empty"]),
    breaks("a batch marked before the one before it is empty", scale_in_one_by_one, |w| w.plan.steps.swap(1, 3), &["mark-after-empty", "stop-after-empty"]),
    breaks("larger batches than asked", scale_in, |w| w.plan.request.options.batch = NonZeroU32::new(1), &["mark-once"]),
    breaks("a mark of nobody", scale_in, |w| mark_mut(w, 0).clear(), &["mark-once"]),
    breaks("a mark of one too many", scale_in, |w| mark_mut(w, 0).push(NodeId(4)), &["mark-once"]),
    breaks("a mark of one too few", scale_in, |w| { mark_mut(w, 0).pop(); }, &["mark-once"]),
    breaks("a mark of one twice", scale_in, |w| mark_mut(w, 0).push(NodeId(5)), &["mark-once"]),
    breaks("a mark before a join", replace, |w| w.plan.steps.swap(1, 2), &["mark-after-joins"]),
    breaks("the cluster gets smaller on the way", one_by_one, |w| { w.plan.steps[..4].rotate_left(1); join_mut(w, 3).0.remove(0); }, &["one-by-one-size", "gateways-enough"]),
    breaks("two spare machines", one_by_one, |w| { let join = w.plan.steps.remove(4); w.plan.steps.insert(1, join); }, &["one-by-one-size"]),
    breaks("joins before the one before has left", one_by_one, |w| w.plan.steps.swap(3, 4), &["one-by-one-order"]),
    breaks("joins one that leaves next", one_by_one, |w| join_mut(w, 0).0.push(address(1)), &["join-list"]),
    breaks("emptiness before the mark", leave_drained, |w| w.plan.steps.swap(0, 1), &["empty-after-mark"]),
    breaks("emptiness of one not awaited", leave_drained, |w| { w.plan.steps.remove(1); }, &["empty-covers"]),
    breaks("emptiness of a member awaited", scale_in, |w| mark_mut(w, 1).push(NodeId(4)), &["empty-covers"]),
    breaks("emptiness of nobody awaited", scale_in, |w| w.plan.steps.insert(2, Step::AwaitEmpty { nodes: vec![] }), &["empty-covers"]),
    breaks("a member is stopped", scale_in, |w| { w.plan.steps.insert(6, Step::Drain { node: NodeId(4) }); w.plan.steps.insert(7, Step::Stop { node: NodeId(4) }); }, &["stop-leaving-only"]),
    breaks("a member is drained", scale_in, |w| w.plan.steps.insert(6, Step::Drain { node: NodeId(4) }), &["stop-leaving-only"]),
    breaks("stopped before empty", replace, |w| w.plan.steps.swap(3, 4), &["stop-after-empty"]),
    breaks("drained before empty", scale_in, |w| { let d = w.plan.steps.remove(2); w.plan.steps.insert(1, d); }, &["stop-after-empty"]),
    breaks("stopped before it is empty, the other is", scale_in, |w| { *mark_mut(w, 1) = nodes(&[5]); w.plan.steps.insert(6, Step::AwaitEmpty { nodes: nodes(&[6]) }); }, &["stop-after-empty"]),
    breaks("stopped twice", scale_in, |w| w.plan.steps.insert(4, Step::Stop { node: NodeId(5) }), &["stop-once"]),
    breaks("drained twice", scale_in, |w| w.plan.steps.insert(3, Step::Drain { node: NodeId(5) }), &["stop-once"]),
    breaks("drained after the stop", scale_in, |w| w.plan.steps.swap(2, 3), &["stop-once"]),
    breaks("one is not stopped", scale_in, |w| { w.plan.steps.remove(5); }, &["finish-as-asked"]),
    breaks("stopped though it was to run on", leave_drained, |w| w.plan.steps.insert(2, Step::Stop { node: NodeId(4) }), &["finish-as-asked"]),
    breaks("drained unasked", scale_in, |w| w.plan.request.options.drain = false, &["drain-as-asked"]),
    breaks("not drained", scale_in, |w| { w.plan.steps.remove(2); }, &["drain-as-asked"]),
    breaks("set unasked", replace, |w| w.plan.request.options.redistribution = Redistribution::Leave, &["setting-as-asked", "restore-as-asked"]),
    breaks("set to true", single_replica_out, |w| w.plan.steps[0] = Step::SetSetting { name: SETTING.into(), value: "true".into() }, &["setting-as-asked"]),
    breaks("another setting", single_replica_out, |w| w.plan.steps[0] = Step::SetSetting { name: "server.time_until_store_dead".into(), value: "false".into() }, &["setting-as-asked"]),
    breaks("set too late", replace, |w| w.plan.steps.swap(0, 1), &["setting-as-asked"]),
    breaks("not set", single_replica_out, |w| { w.plan.steps.remove(0); }, &["setting-as-asked"]),
    breaks("restored unasked", replace, |w| w.plan.request.options.redistribution = Redistribution::Off, &["restore-as-asked"]),
    breaks("not restored", replace, |w| { w.plan.steps.remove(5); }, &["restore-as-asked"]),
    breaks("restored without being set", replace, |w| { w.plan.steps.remove(0); w.plan.request.options.redistribution = Redistribution::Leave; }, &["restore-as-asked"]),
    breaks("restored twice", replace, |w| w.plan.steps.insert(5, Step::RestoreSetting { name: SETTING.into() }), &["restore-as-asked"]),
    breaks("restored before the stop", replace, |w| w.plan.steps.swap(4, 5), &["restore-as-asked"]),
    breaks("a rate is set unasked", scale_in, |w| w.plan.steps.insert(0, Step::SetSetting { name: "kv.snapshot_recovery.max_rate".into(), value: "1.0 GiB".into() }), &["rate-as-asked"]),
    breaks("no verification", scale_in, |w| { w.plan.steps.pop(); }, &["verify-last"]),
    breaks("verified before the end", leave_drained, |w| w.plan.steps.swap(1, 2), &["verify-last"]),
    breaks("verified twice", leave_drained, |w| { let v = w.plan.steps[2].clone(); w.plan.steps.insert(1, v); }, &["verify-last"]),
    breaks("a member is not verified", scale_in, |w| { members_mut(w).0.pop(); }, &["verify-complete"]),
    breaks("a member is verified twice", scale_in, |w| members_mut(w).0.push(NodeId(4)), &["verify-complete"]),
    breaks("a leaving node as a member", scale_in, |w| members_mut(w).0.push(NodeId(5)), &["verify-complete"]),
    breaks("one that left is not verified", scale_in, |w| { members_mut(w).1.pop(); }, &["verify-complete"]),
    breaks("a new node is not verified", scale_out, |w| if let Some(Step::Verify { joined, .. }) = w.plan.steps.last_mut() { joined.pop(); }, &["verify-complete"]),
    breaks("another finish is verified", scale_in, |w| if let Some(Step::Verify { finish, .. }) = w.plan.steps.last_mut() { *finish = Finish::LeaveDrained; }, &["verify-complete"]),
    breaks("a join of none asked in a scale-in", scale_in, |w| { w.plan.steps.insert(0, join(7, &StartMode::MultiReplica, &[1, 2])); w.plan.members_after += 1; }, &["joins-as-changed"]),
];

#[rustfmt::skip]
const FACTS: &[Break] = &[
    breaks("another authority", certified, |w| w.observation.authority = Some(Fact::Known(AuthorityFacts { fingerprint: "cd".repeat(32), ..authority() })), &["observed-authority"]),
    breaks("a member trusts another", certified, |w| if let Some(Fact::Known(a)) = &mut w.observation.authority { a.trusted.insert("host h2".into(), Fact::Known("cd".repeat(32))); }, &["observed-authority"]),
    breaks("the authority is not known", certified, |w| w.observation.authority = None, &["observed-authority"]),
    breaks("another cluster", scale_in, |w| w.observation.cluster_id = Fact::Known(ClusterId::new("other")), &["observed-cluster"]),
    breaks("an unknown cluster", scale_in, |w| w.observation.cluster_id = Fact::unknown("no answer"), &["observed-cluster"]),
    breaks("membership not known", scale_out, |w| w.observation.membership = Fact::unknown("no answer"), &["observed-cluster"]),
    breaks("a host without a node", scale_in, |w| w.plan.request.operation = Goal::ScaleIn { nodes: vec![NodeRef::Id(NodeId(5)), NodeRef::Id(NodeId(6)), NodeRef::Host(host(8))] }, &["observed-request"]),
    breaks("a Removed id is not known", scale_out, |w| { w.plan.known_ids.remove(&NodeId(9)); }, &["observed-known-ids"]),
    breaks("a member runs in another mode", scale_out, |w| node(w, 4).start_mode = Fact::Known(StartMode::SingleReplica), &["observed-start-mode"]),
    breaks("a member's mode is not known", scale_in, |w| node(w, 4).start_mode = Fact::unknown("NULL"), &["observed-start-mode"]),
    breaks("a member more", scale_out, |w| { let mut n = node(w, 4).clone(); n.id = NodeId(7); n.address = Fact::Known(address(7)); n.stores.clear(); w.observation.nodes.insert(NodeId(7), n); w.plan.known_ids.insert(NodeId(7)); }, &["observed-members-before"]),
    breaks("a leaving node is dead", scale_in, |w| { let n = node(w, 5); n.class = NodeClass::Dead; n.is_available = Fact::Known(false); n.is_live = Fact::Known(false); }, &["observed-leaving"]),
    breaks("a leaving node's bit is set already", scale_in, |w| { let n = node(w, 5); n.class = NodeClass::Leaving; n.decommissioning = Fact::Known(true); }, &["observed-leaving", "observed-members-before"]),
    breaks("a leaving node's life is not known", scale_in, |w| node(w, 5).is_live = Fact::unknown("NULL"), &["observed-leaving"]),
    breaks("a leaving node elsewhere", scale_in, |w| node(w, 5).address = Fact::Known(address(55)), &["observed-leaving"]),
    breaks("a leaving node was restarted", scale_in, |w| node(w, 5).started_at = Fact::Known(super::fixture::now()), &["observed-leaving"]),
    breaks("a leaving node has another store", scale_in, |w| { let s = node(w, 5).stores.pop_first().unwrap().1; node(w, 5).stores.insert(StoreId(99), s); }, &["observed-leaving"]),
    breaks("a leaving node is gone", scale_in, |w| { w.observation.nodes.remove(&NodeId(5)); }, &["observed-leaving", "observed-members-before"]),
    breaks("a gateway drains", scale_out, |w| node(w, 2).draining = Fact::Known(true), &["observed-gateways"]),
    breaks("a gateway is dead", scale_out, |w| { let n = node(w, 2); n.class = NodeClass::Dead; n.is_available = Fact::Known(false); }, &["observed-gateways"]),
    breaks("a gateway elsewhere", scale_in, |w| node(w, 2).address = Fact::Known(address(22)), &["observed-gateways"]),
    breaks("a gateway's SQL elsewhere", scale_in, |w| node(w, 2).sql_address = Fact::Known(address(22)), &["observed-gateways"]),
    breaks("a member is down while one leaves", scale_in, |w| { let n = node(w, 4); n.class = NodeClass::Dead; n.is_available = Fact::Known(false); }, &["observed-alive"]),
    breaks("a member upgrades while one leaves", scale_in, |w| node(w, 4).upgrading = Fact::Known(true), &["observed-alive"]),
    breaks("a member that may drain while one leaves", scale_in, |w| node(w, 4).draining = Fact::unknown("NULL"), &["observed-alive"]),
    breaks("somebody else's leaving node", scale_in, |w| { let n = node(w, 9); n.class = NodeClass::Leaving; n.replicas = Fact::Known(2); }, &["observed-alive"]),
    breaks("live members do not suffice", leave_drained, |w| { w.plan.gateways.truncate(2); let n = node(w, 3); n.draining = Fact::Known(true); }, &["observed-alive", "observed-minimum", "observed-zone-need"]),
    breaks("a zone wants more than live", scale_in, |w| {
        // Two of six members leave, so a replication factor of 5 falls to 3. Only 3 of the remaining 4 are
        // live.
        let n = node(w, 4); n.class = NodeClass::Dead; n.is_available = Fact::Known(false);
        w.plan.members_after = 5; w.plan.members_before = 6;
        zones(w).push(zone_row(17, "liveness", 5));
    }, &["members-after", "observed-alive", "observed-zone-need"]),
    breaks("zones not known", scale_in, |w| w.observation.zones = Fact::unknown("no answer"), &["observed-zone-need"]),
    breaks("no zones", scale_in, |w| zones(w).clear(), &["observed-zone-need"]),
    breaks("a factor not known", scale_in, |w| zones(w)[1].full_config_sql = None, &["observed-zone-need"]),
    breaks("a factor of zero", scale_in, |w| zones(w).push(zone_row(17, "liveness", 0)), &["observed-zone-need"]),
    breaks("a constraint to the leaving node", scale_in, |w| constrain(w, "'[+region=NODE5]'"), &["observed-constraints"]),
    breaks("a counted constraint to the leaving node", scale_in, |w| constrain(w, "'{+region=NODE1: 1, +region=NODE6: 1}'"), &["observed-constraints"]),
    breaks("a quoted one", scale_in, |w| constrain(w, "e'{\\'+region=NODE1,+zone=x\\': 1, \\'+region=NODE6,-zone=y\\': 1}'"), &["observed-constraints"]),
    breaks("too few are left that a prohibition allows", scale_in, |w| constrain(w, "'[-region=NODE3, -region=NODE4]'"), &["observed-constraints"]),
    breaks("ranges not known", scale_in, |w| w.observation.ranges = Fact::unknown("no answer"), &["observed-ranges"]),
    breaks("a range without quorum", scale_in, |w| if let Fact::Known(ranges) = &mut w.observation.ranges { ranges[1].replicas = vec![store(1), StoreId(98), StoreId(99)]; }, &["observed-ranges"]),
    breaks("an under-replicated range", scale_in, |w| if let Fact::Known(ranges) = &mut w.observation.ranges { ranges[1].replicas = vec![store(1), store(2), StoreId(99)]; }, &["observed-ranges"]),
    breaks("two replicas on one node are one", scale_in, |w| {
        let s = node(w, 2).stores[&store(2)].clone(); node(w, 2).stores.insert(StoreId(99), s);
        if let Fact::Known(ranges) = &mut w.observation.ranges { ranges[1].replicas = vec![store(1), store(2), StoreId(99)]; }
    }, &["observed-ranges"]),
    breaks("an address in use", scale_out, |w| node(w, 4).address = Fact::Known(address(6)), &["observed-address-free"]),
    breaks("a store in use", scale_out, |w| if let Some(Fact::Known(f)) = w.observation.hosts.get_mut(&host(5)) { f.stores[0].content = Fact::Known(StoreContent::InUse(vec!["CURRENT".into()])); }, &["observed-store-free"]),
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

#[rustfmt::skip]
const GONE: &[Break] = &[
    breaks("live nodes treated as dead", scale_in, |w| w.plan.steps[0] = Step::MarkGone { nodes: nodes(&[5, 6]) }, &["gone-as-stated"]),
    breaks("dead nodes treated as live", scale_in_gone, |w| w.plan.steps[2] = Step::AwaitEmpty { nodes: nodes(&[5, 6]) }, &["gone-as-stated"]),
    breaks("a dead node is stopped", scale_in_gone, |w| w.plan.steps.insert(3, Step::Stop { node: NodeId(5) }), &["gone-untouched"]),
    breaks("a live node is said to be dead", scale_in_gone, |w| w.plan.fingerprint.nodes.get_mut(&NodeId(5)).unwrap().class = NodeClass::Member, &["gone-dead", "change-asked"]),
    breaks("a dead node stays", scale_in_gone, |w| w.plan.fingerprint.nodes.get_mut(&NodeId(4)).unwrap().class = NodeClass::Dead, &["all-alive", "verify-complete"]),
    breaks("dead nodes one after the other", scale_in_gone, |w| { mark_mut(w, 1).pop(); w.plan.steps.insert(2, Step::MarkGone { nodes: nodes(&[6]) }); }, &["mark-once", "mark-after-empty"]),
    breaks("time-series replicas stay", scale_in_gone, |w| { w.plan.steps.remove(3); w.plan.steps.remove(0); }, &["gone-time-series"]),
    breaks("stores count as dead too early", scale_in_gone, |w| lower_dead_time(&mut w.plan.steps, "2m0s", 0, Some(4)), &["gone-dead-after"]),
    breaks("stores count as dead too fast", scale_in_gone, |w| lower_dead_time(&mut w.plan.steps, "1m15s", 1, Some(4)), &["gone-dead-after"]),
    breaks("a member is unaware again", scale_in_gone, |w| lower_dead_time(&mut w.plan.steps, "2m0s", 1, Some(3)), &["gone-dead-after"]),
    breaks("the dead time stays low", scale_in_gone, |w| lower_dead_time(&mut w.plan.steps, "2m0s", 1, None), &["gone-dead-after"]),
    breaks("the setting stays", scale_in_gone, |w| { w.plan.steps.remove(3); }, &["gone-time-series"]),
    breaks("the setting is restored too soon", scale_in_gone, |w| w.plan.steps.swap(2, 3), &["gone-time-series"]),
    breaks("one that lives is observed", scale_in_gone, |w| node(w, 5).expiration = Fact::Known(jiff::Timestamp::MAX), &["observed-leaving"]),
    breaks("the new node marks the dead one first", replace_gone, |w| w.plan.steps.swap(1, 2), &["mark-after-joins"]),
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
    join_mut(&mut world, 1).0.truncate(1);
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
    let n = node(&mut world, 4);
    n.class = NodeClass::Dead;
    n.is_available = Fact::Known(false);
    n.start_mode = Fact::unknown("no descriptor");
    let print = world.plan.fingerprint.nodes.get_mut(&NodeId(4)).unwrap();
    print.class = NodeClass::Dead;
    print.start_mode = Fact::unknown("no descriptor");
    members_mut(&mut world).0.pop();
    world.observation.hosts.clear();
    world.seal();
    assert_breaks_no_rule(&world);
}

#[test]
fn each_mutation_violates_exactly_the_expected_rules() {
    let mut wrong = Vec::new();
    for case in DOCUMENT.iter().chain(STEPS).chain(FACTS).chain(GONE) {
        let mut world = (case.base)();
        (case.how)(&mut world);
        if world.seal {
            world.seal();
        }

        let expected: BTreeSet<&str> = case.fires.iter().copied().collect();
        if world.broken() != expected {
            wrong.push(format!("{}: expected {expected:?}, got{}", case.what, world.verdict()));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn every_rule_is_covered_by_a_mutation() {
    let all: BTreeSet<&str> = rules().map(|r| r.name).collect();
    let broken: BTreeSet<&str> =
        DOCUMENT.iter().chain(STEPS).chain(FACTS).chain(GONE).flat_map(|b| b.fires.iter().copied()).collect();
    assert_eq!(all, broken);
}

#[test]
fn rules_that_need_an_observation_are_skipped_without_one() {
    for case in FACTS {
        let mut world = (case.base)();
        (case.how)(&mut world);
        world.seal();

        let violated: BTreeSet<&str> = check(&world.plan, None).iter().map(|v| v.rule).collect();
        let internal: BTreeSet<&str> = rules().filter(|r| !r.needs_observation()).map(|r| r.name).collect();
        assert!(violated.is_subset(&internal), "{}: {violated:?}", case.what);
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

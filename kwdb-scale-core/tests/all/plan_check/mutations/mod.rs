//! Mutates valid plans, and tests that the checker reports exactly the rules that each mutation violates.

mod document;
mod facts;
mod gone;
mod positions;
mod steps;

use std::collections::BTreeSet;
use std::num::NonZeroU32;

use jiff::SignedDuration;
use kwdb_scale_core::assess::{Finding, OperationKind, Severity};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::plan::{NodePrint, OldDirectory, OldEntry, Step, check, rules};
use kwdb_scale_core::ports::{AuthorityFacts, StoreContent};
use kwdb_scale_core::request::{Certificates, Finish, Goal, NodeRef, OldData, Redistribution};
use kwdb_scale_core::topology::{Address, ClusterId, NodeClass, NodeId, StartMode, StoreId};

use self::document::DOCUMENT;
use self::facts::FACTS;
use self::gone::GONE;
use self::positions::*;
use self::steps::STEPS;
use super::fixture::{
    NO_OBSERVATION, REBALANCE_SETTING, REMOVED_NODE, World, address, all, authority, certified, come_back,
    gateway, host, install, join, leave_drained, nodes, nothing, now, one_by_one, partition_row, range_row,
    reach, replace, replace_gone, scale_in, scale_in_gone, scale_in_one_by_one, scale_out,
    single_replica_out, store, zone_row,
};

/// The number of a node or host that no cluster here has.
const UNKNOWN: u32 = 77;

struct Mutation {
    name: &'static str,
    valid: fn() -> World,
    mutate: fn(&mut World),
    /// The exact set of rules that must be reported.
    violates: &'static [&'static str],
}

fn all_mutations() -> impl Iterator<Item = &'static Mutation> {
    DOCUMENT.iter().chain(STEPS).chain(FACTS).chain(GONE)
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

fn cleared_mut(world: &mut World) -> ClearDataFields<'_> {
    match &mut world.plan.steps[0] {
        Step::ClearData { directories, nodes, stores, .. } => ClearDataFields { directories, nodes, stores },
        other => panic!("the first step is {other:?}"),
    }
}

fn nodes_of_step(world: &mut World, index: usize) -> &mut Vec<NodeId> {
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

#[track_caller]
fn assert_breaks_no_rule(world: &World) {
    assert!(world.violated_rules().is_empty(), "{}", world.violations_text());
}

#[test]
fn valid_plans_break_no_rule() {
    // Each world is a valid plan with its observation, built without the planner.
    for (name, world) in all() {
        assert!(world.violated_rules().is_empty(), "{name}:{}", world.violations_text());
    }
}

/// A `world` is a valid plan with its observation. `constrain` adds a table partition with these zone
/// constraints and a replica on each leaving node. Each node has its own region.
#[test]
fn constraints_that_need_no_leaving_node_break_no_rule() {
    let mut world = scale_in();
    // Nodes 5 and 6 leave, and excluding them is what KWDB's manual advises.
    constrain(&mut world, "'[-region=NODE5, -region=NODE6]'");
    // Node 9 was removed earlier, and the checker ignores store attributes such as `ssd`.
    constrain(&mut world, "'{+region=NODE9: 1}'");
    constrain(&mut world, "'[+ssd]'");
    assert_breaks_no_rule(&world);
}

/// The valid plan replaces node 4 of four. Nodes 1 and 4 meet the constraint before it, and node 1 and the
/// new node afterwards.
#[test]
fn a_constraint_that_as_many_nodes_meet_after_a_replacement_breaks_no_rule() {
    let mut world = replace();
    constrain(&mut world, "'[-region=NODE2, -region=NODE3]'");
    assert_breaks_no_rule(&world);
}

/// A partition of table 60 demands the region of the leaving node 5, but has its replicas on nodes 1 to 3.
/// The range on node 5 belongs to table 600, whose key only begins alike.
#[test]
fn a_constraint_on_a_partition_without_a_replica_to_move_breaks_no_rule() {
    let mut world = scale_in();
    zones(&mut world).push(partition_row("'[+region=NODE5]'"));
    if let Fact::Known(ranges) = &mut world.observation.ranges {
        ranges.push(range_row(60, "/Table/60", &[1, 2, 3]));
        ranges.push(range_row(61, "/Table/600/1", &[1, 2, 5]));
    }
    assert_breaks_no_rule(&world);
}

/// The valid plan is a scale-out of three members. Its gateways are the members through which it reaches the
/// cluster.
#[test]
fn a_single_gateway_breaks_no_rule_if_only_one_member_is_live() {
    let mut world = single_replica_out();
    for n in [2, 3] {
        node(&mut world, n).is_live = Fact::Known(false);
    }

    // Keep only node 1, both as a gateway and in the new node's `--join` list.
    world.plan.gateways.truncate(1);
    join_mut(&mut world, single_replica_out::JOIN).join.truncate(1);
    world.recompute_id();
    assert_breaks_no_rule(&world);
}

/// Besides the nodes that the valid plan removes, the cluster has one that is decommissioning and empty, but
/// still runs.
#[test]
fn a_node_that_was_left_drained_earlier_breaks_no_rule() {
    let mut world = scale_in();
    // The fixture's removed node takes that role.
    let drained = REMOVED_NODE;
    node(&mut world, drained).class = NodeClass::Leaving;
    node(&mut world, drained).replicas = Fact::Known(0);

    // The `fingerprint`, the plan's copy of the facts, must agree with the observation.
    let mut fingerprint = world.plan.fingerprint.nodes[&NodeId(1)].clone();
    fingerprint.class = NodeClass::Leaving;
    world.plan.fingerprint.nodes.insert(NodeId(drained), fingerprint);
    world.recompute_id();
    assert_breaks_no_rule(&world);
}

/// The valid plan has a step that turns rebalancing off. Its `fingerprint` has the facts that it depends on.
#[test]
fn a_setting_that_is_already_off_needs_no_step() {
    let mut world = single_replica_out();
    world.plan.steps.remove(single_replica_out::SET_SETTING);
    world.plan.fingerprint.settings.insert(REBALANCE_SETTING.into(), Fact::Known("false".into()));
    world.recompute_id();
    assert_breaks_no_rule(&world);
}

/// Node 4 is made dead both in the observation and in the `fingerprint`, the plan's copy of the facts.
#[test]
fn a_scale_out_with_a_dead_member_and_uninspected_hosts_breaks_no_rule() {
    let mut world = scale_out();
    let observed = node(&mut world, 4);
    observed.class = NodeClass::Dead;
    observed.is_available = Fact::Known(false);
    observed.start_mode = Fact::unknown("no descriptor");
    let fingerprint = fingerprint_of(&mut world, 4);
    fingerprint.class = NodeClass::Dead;
    fingerprint.start_mode = Fact::unknown("no descriptor");
    // The final verification does not expect node 4.
    verify_mut(&mut world).members.pop();
    world.observation.hosts.clear();
    world.recompute_id();
    assert_breaks_no_rule(&world);
}

/// Each case damages a valid plan or its observation, and lists the rules of the plan checker that must then
/// be broken. Here a `world` is a plan with its observation.
#[test]
fn each_mutation_violates_exactly_the_expected_rules() {
    let mut wrong = Vec::new();
    for case in all_mutations() {
        let mut world = (case.valid)();
        (case.mutate)(&mut world);
        // With the old id, every edit of the plan would be a violation.
        if !world.keeps_id {
            world.recompute_id();
        }

        let expected: BTreeSet<&str> = case.violates.iter().copied().collect();
        if world.violated_rules() != expected {
            wrong.push(format!("{}: expected {expected:?}, got{}", case.name, world.violations_text()));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn every_rule_is_covered_by_a_mutation() {
    let all_rules: BTreeSet<&str> = rules().map(|r| r.name).collect();
    // A mutation is a test case that damages a valid plan, and lists the rules of the plan checker that this
    // violates.
    let violated_by_mutations: BTreeSet<&str> =
        all_mutations().flat_map(|case| case.violates.iter().copied()).collect();
    assert_eq!(all_rules, violated_by_mutations);
}

#[test]
fn rules_that_need_an_observation_are_skipped_without_one() {
    // Each case makes a valid plan contradict its observation.
    for case in FACTS {
        let mut world = (case.valid)();
        (case.mutate)(&mut world);
        world.recompute_id();

        let violated: BTreeSet<&str> = check(&world.plan, NO_OBSERVATION).iter().map(|v| v.rule).collect();
        let rules_on_plan_alone: BTreeSet<&str> =
            rules().filter(|r| !r.needs_observation()).map(|r| r.name).collect();
        assert!(violated.is_subset(&rules_on_plan_alone), "{}: {violated:?}", case.name);
    }
}

#[test]
fn a_violation_names_its_rule_its_step_and_the_passage_of_kwdbs_manual() {
    let mut world = replace();
    // In the valid plan, step 4 waits until node 4 is empty, and step 5 stops it.
    world.plan.steps.swap(replace::AWAIT_EMPTY, replace::STOP);
    world.recompute_id();

    let text: Vec<String> = check(&world.plan, NO_OBSERVATION).iter().map(ToString::to_string).collect();
    assert_eq!(
        text,
        [
            "stop-after-empty, step 4: node 4 is drained or stopped before it is proven empty (KWDB page, \"Scale-In \
          Operations\": stop after the replicas are 0)"
        ]
    );
}

/// The cluster may report `10.0.0.1:26257` where the configuration has `[::ffff:10.0.0.1]:26257`. Each
/// `world` is a valid plan with its observation, and must stay valid with that spelling.
#[test]
fn checker_accepts_equivalent_spellings_of_an_address() {
    for (name, mut world) in all() {
        for host in world.plan.request.inventory.hosts.values_mut() {
            let ip = host.address.host().to_owned();
            let port = host.address.port().unwrap();
            host.address = Address::new(format!("[::ffff:{ip}]:{port}"));
        }
        world.recompute_id();
        assert!(world.violated_rules().is_empty(), "{name}:{}", world.violations_text());
    }
}

//! Tests that the checker accepts every plan that the planner makes for a random cluster, healthy or not.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;

use kwdb_scale_core::assess::OperationKind;
use kwdb_scale_core::plan::{Plan, check};
use kwdb_scale_core::policy::Policy;
use kwdb_scale_core::ports::Means;
use kwdb_scale_core::request::{Finish, Goal, NodeRef, OldData, Options, Redistribution, Request};
use kwdb_scale_core::rows::SettingRow;
use kwdb_scale_core::topology::{Locality, NodeId, StartMode, StoreId};
use proptest::prelude::*;
use proptest::test_runner::TestRunner;

use super::fixture::{
    Cluster, address, free_host, host, inventory, partition_row, range_row, store, store_row, zone_row,
};
use crate::property;
use crate::support::plan;

#[derive(Clone, Debug)]
enum Oddity {
    Dead(u32),
    Upgrading(u32),
    Draining(u32),
    StaleStatus(u32),
    Marked(u32),
    NoReplicas(u32),
    Null(u32, LivenessColumn),
    NoDescriptor(u32),
    NotHeard(u32),
    OwnSqlAddress(u32),
    NoSqlAddress(u32),
    NoStartedAt(u32),
    NoAddress(u32),
    SecondStore(u32),
    NoStores(u32),
    OldBuild(u32),
    Factor(u32),
    Constraint(String),
    FewerReplicas(usize),
    SettingOff,
    SettingMissing,
    NotAdmin,
    OtherViews(Vec<u32>),
    Locality(u32, &'static str),
}

#[derive(Clone, Debug)]
enum LivenessColumn {
    Decommissioning,
    Upgrading,
    Expiration,
}

fn oddity() -> impl Strategy<Value = Oddity> {
    let n = 1..9_u32;
    let columns =
        vec![LivenessColumn::Decommissioning, LivenessColumn::Upgrading, LivenessColumn::Expiration];
    let constraint = (n.clone(), 0..4_u8).prop_map(|(n, form)| {
        Oddity::Constraint(match form {
            0 => format!("'[+region=NODE{n}]'"),
            1 => format!("'[-region=NODE{n}]'"),
            2 => format!("'{{+region=NODE{n}: 1}}'"),
            _ => "'[]'".to_owned(),
        })
    });
    prop_oneof![
        n.clone().prop_map(Oddity::Dead),
        n.clone().prop_map(Oddity::Upgrading),
        n.clone().prop_map(Oddity::Draining),
        n.clone().prop_map(Oddity::StaleStatus),
        n.clone().prop_map(Oddity::Marked),
        (n.clone(), prop::sample::select(columns)).prop_map(|(n, column)| Oddity::Null(n, column)),
        n.clone().prop_map(Oddity::NoDescriptor),
        n.clone().prop_map(Oddity::NotHeard),
        n.clone().prop_map(Oddity::OwnSqlAddress),
        n.clone().prop_map(Oddity::NoSqlAddress),
        n.clone().prop_map(Oddity::NoStartedAt),
        n.clone().prop_map(Oddity::NoAddress),
        n.clone().prop_map(Oddity::SecondStore),
        n.clone().prop_map(Oddity::NoStores),
        n.clone().prop_map(Oddity::OldBuild),
        prop::sample::select(vec![1, 3, 4, 5, 7]).prop_map(Oddity::Factor),
        constraint,
        (0..3_usize).prop_map(Oddity::FewerReplicas),
        Just(Oddity::SettingOff),
        Just(Oddity::SettingMissing),
        Just(Oddity::NotAdmin),
        prop::collection::vec(1..6_u32, 0..3).prop_map(Oddity::OtherViews),
        (n, prop::sample::select(vec!["region=a,zone=x", "region=b", "region=a,zone=y"]))
            .prop_map(|(n, l)| Oddity::Locality(n, l)),
    ]
}

/// Edits the rows to show the oddity. Most oddities do nothing if the cluster lacks their node.
fn apply_oddity(cluster: &mut Cluster, oddity: &Oddity) {
    let index = |n: u32| (n as usize).saturating_sub(1);
    // The last row is that of the removed node, whose liveness has expired. Its index is the number of
    // members.
    let members = cluster.liveness.len() - 1;
    let is_member = |n: u32| index(n) < members;

    match oddity {
        Oddity::Dead(n) if is_member(*n) => {
            cluster.liveness[index(*n)].expiration = cluster.liveness[members].expiration;
            cluster.nodes[index(*n)].is_live = Some(false);
        }
        Oddity::Upgrading(n) if is_member(*n) => cluster.liveness[index(*n)].upgrading = Some(true),
        Oddity::Draining(n) if is_member(*n) => cluster.liveness[index(*n)].draining = Some(true),
        Oddity::StaleStatus(n) => {
            for row in cluster.stores.iter_mut().filter(|row| row.node_id == NodeId(*n)) {
                row.updated_at = row.started_at;
            }
        }
        Oddity::Marked(n) if is_member(*n) => cluster.liveness[index(*n)].decommissioning = Some(true),
        Oddity::NoReplicas(n) => {
            for range in &mut cluster.ranges {
                range.replicas.retain(|replica| *replica != store(*n));
            }
        }
        Oddity::Null(n, column) if is_member(*n) => {
            let row = &mut cluster.liveness[index(*n)];
            match column {
                LivenessColumn::Decommissioning => row.decommissioning = None,
                LivenessColumn::Upgrading => row.upgrading = None,
                LivenessColumn::Expiration => row.expiration = None,
            }
        }
        Oddity::NoDescriptor(n) => cluster.nodes.retain(|row| row.node_id != NodeId(*n)),
        Oddity::SecondStore(n) if is_member(*n) => cluster.stores.push(store_row(*n, StoreId(90 + n))),
        Oddity::NoStores(n) => cluster.stores.retain(|row| row.node_id != NodeId(*n)),
        Oddity::Factor(factor) => cluster.zones.push(zone_row(17, "liveness", *factor)),
        Oddity::Constraint(text) => {
            let last = u32::try_from(members).unwrap();
            cluster.zones.push(partition_row(text));
            cluster.ranges.push(range_row(60, "/Table/60/1/1", &[last - 2, last - 1, last]));
        }
        Oddity::FewerReplicas(range) => {
            cluster.ranges[*range].replicas.pop();
        }
        Oddity::SettingOff => cluster.settings[0].value = "false".into(),
        Oddity::SettingMissing => {
            cluster.settings =
                vec![SettingRow { name: "server.time_until_store_dead".into(), value: "30m".into() }];
        }
        Oddity::NotAdmin => cluster.is_admin = Some(false),
        Oddity::OtherViews(views) => {
            cluster.views =
                views.iter().copied().filter(|v| *v > 1).collect::<BTreeSet<_>>().into_iter().collect();
        }
        Oddity::NotHeard(n)
        | Oddity::OwnSqlAddress(n)
        | Oddity::NoSqlAddress(n)
        | Oddity::NoStartedAt(n)
        | Oddity::NoAddress(n)
        | Oddity::OldBuild(n)
        | Oddity::Locality(n, _) => {
            let Some(row) = cluster.nodes.iter_mut().find(|row| row.node_id == NodeId(*n)) else { return };
            match oddity {
                Oddity::NotHeard(_) => row.is_live = Some(false),
                Oddity::OwnSqlAddress(n) => row.sql_address = Some(address(500 + n)),
                Oddity::NoSqlAddress(_) => row.sql_address = None,
                Oddity::NoStartedAt(_) => row.started_at = None,
                Oddity::NoAddress(_) => row.address = None,
                Oddity::OldBuild(_) => row.build = Some("V3.1.0".into()),
                Oddity::Locality(_, text) => row.locality = Some(Locality::from(*text)),
                _ => {}
            }
        }
        _ => {}
    }
}

fn operation() -> impl Strategy<Value = Goal> {
    let hosts = || prop::collection::vec((1..11_u32).prop_map(host), 1..3);
    let reference = (1..9_u32, any::<bool>())
        .prop_map(|(n, id)| if id { NodeRef::Id(NodeId(n)) } else { NodeRef::Host(host(n)) });
    let nodes = || prop::collection::vec(reference.clone(), 1..3);
    prop_oneof![
        hosts().prop_map(|hosts| Goal::ScaleOut { hosts }),
        nodes().prop_map(|nodes| Goal::ScaleIn { nodes }),
        (nodes(), hosts()).prop_map(|(nodes, hosts)| Goal::Replace { nodes, hosts }),
        (nodes(), hosts()).prop_map(|(nodes, hosts)| Goal::ReplaceOneByOne { nodes, hosts }),
        prop::collection::btree_set((1..11_u32).prop_map(host), 2..7)
            .prop_map(|members| Goal::ReachOneByOne { members: members.into_iter().collect() }),
        prop::collection::btree_set((1..8_u32).prop_map(host), 2..7)
            .prop_map(|members| Goal::Reach { members: members.into_iter().collect() }),
    ]
}

fn options() -> impl Strategy<Value = Options> {
    (0..3_u8, any::<bool>(), any::<bool>(), any::<bool>(), 0..3_u8, 0..3_u32).prop_map(
        |(redistribution, stop, balance, drain, old, batch)| Options {
            batch: NonZeroU32::new(batch),
            redistribution: match redistribution {
                0 => Redistribution::Leave,
                1 => Redistribution::Off,
                _ => Redistribution::OffDuring,
            },
            finish: if stop { Finish::Stop } else { Finish::LeaveDrained },
            await_balance: balance,
            drain,
            old_data: match old {
                0 => OldData::Refuse,
                1 => OldData::MoveAside,
                _ => OldData::Delete,
            },
            ..Options::default()
        },
    )
}

#[derive(Clone, Debug)]
struct Recipe {
    members: u32,
    mode: StartMode,
    odd: Vec<Oddity>,
    operation: Goal,
    options: Options,
}

fn recipes_with_oddities(oddities: usize) -> impl Strategy<Value = Recipe> {
    let mode = prop_oneof![4 => Just(StartMode::MultiReplica), 1 => Just(StartMode::SingleReplica)];
    (3..9_u32, mode, prop::collection::vec(oddity(), 0..=oddities), operation(), options()).prop_map(
        |(members, mode, odd, operation, options)| Recipe { members, mode, odd, operation, options },
    )
}

/// Generates repairs of one dead node. The oddities often concern that node too.
fn repairs() -> impl Strategy<Value = Recipe> {
    (recipes_with_oddities(3), 2..5_u32, any::<bool>()).prop_map(|(mut recipe, dead, has_new_host)| {
        let nodes = vec![NodeRef::Id(NodeId(dead))];
        recipe.operation = if has_new_host {
            Goal::ReplaceGone { nodes, hosts: vec![host(10)] }
        } else {
            Goal::ScaleInGone { nodes }
        };
        recipe.members = recipe.members.max(dead);
        recipe.odd.insert(0, Oddity::Dead(dead));
        recipe
    })
}

/// Generates scale-ins of a marked node, which is either empty or taken over.
fn removals_of_marked_nodes() -> impl Strategy<Value = Recipe> {
    (recipes_with_oddities(2), 4..6_u32, any::<bool>()).prop_map(|(mut recipe, marked, is_empty)| {
        recipe.options.take_over = !is_empty;
        recipe.operation = Goal::ScaleIn { nodes: vec![NodeRef::Id(NodeId(marked))] };

        recipe.members = marked;
        recipe.odd.push(Oddity::Marked(marked));
        recipe.odd.extend(is_empty.then_some(Oddity::NoReplicas(marked)));
        recipe
    })
}

fn requested_host_numbers(request: &Request) -> BTreeSet<u32> {
    let goal = &request.operation;
    let hosts = goal.members().unwrap_or(goal.joining());
    (1..=10).filter(|n| hosts.contains(&host(*n))).collect()
}

/// Runs the planner on many clusters; returns how many plans of each kind the checker saw.
fn assert_plans_valid_and_count_kinds(
    recipes: impl Strategy<Value = Recipe>,
    count: u32,
) -> BTreeMap<String, usize> {
    let seen: RefCell<BTreeMap<String, usize>> = RefCell::default();
    let mut runner = TestRunner::new(property::config(count));
    let result = runner.run(&recipes, |recipe| {
        let mut cluster = Cluster::new(recipe.members, &recipe.mode);
        for oddity in &recipe.odd {
            apply_oddity(&mut cluster, oddity);
        }

        let request =
            Request { operation: recipe.operation, inventory: inventory(1..=10), options: recipe.options };
        let looked_at =
            requested_host_numbers(&request).into_iter().map(|n| (host(n), free_host(n))).collect();
        let mut observation = cluster.observe(looked_at);
        let has_marked_node = recipe.odd.iter().any(|oddity| matches!(oddity, Oddity::Marked(_)));
        if request.operation.is_repair() || has_marked_node {
            // No member's host is inspected, so only the RPC can mark a node.
            observation.means = Some(Means::AdminRpc { why: "it answers".into(), marks_on_hosts: false });
        }

        let made = plan(&observation, &request, &Policy::default());
        let outcome = made.as_ref().map_or_else(|_| "refused".to_owned(), |p: &Plan| kind(p).to_owned());
        *seen.borrow_mut().entry(outcome).or_default() += 1;

        if let Ok(made) = made {
            let violations = check(&made, Some(&observation));
            let text: String = violations.iter().map(|v| format!("\n  {v}")).collect();
            prop_assert!(violations.is_empty(), "{}{made}", text);
        }
        Ok(())
    });
    if let Err(e) = result {
        panic!("{e}");
    }
    seen.into_inner()
}

fn kind(plan: &Plan) -> &'static str {
    match plan.kind() {
        OperationKind::Nothing => "nothing",
        OperationKind::Out => "out",
        OperationKind::In => "in",
        OperationKind::Replace => "replace",
    }
}

#[track_caller]
fn assert_each_seen_at_least(times: usize, kinds: &[&str], seen: &BTreeMap<String, usize>) {
    for &kind in kinds {
        assert!(seen.get(kind).is_some_and(|n| *n >= times), "too few of '{kind}': {seen:?}");
    }
}

#[test]
fn plans_for_healthy_clusters_pass_the_checker() {
    let cluster_count = 600;
    let seen = assert_plans_valid_and_count_kinds(recipes_with_oddities(0), cluster_count);

    assert_each_seen_at_least(5, &["out", "in", "replace", "nothing", "refused"], &seen);
}

#[test]
#[ignore = "slow"]
fn plans_for_faulty_or_unusual_clusters_pass_the_checker() {
    // Each cluster has up to three oddities, such as a dead node or a second store.
    let cluster_count = 3000;
    let seen = assert_plans_valid_and_count_kinds(recipes_with_oddities(3), cluster_count);

    assert_each_seen_at_least(5, &["out", "in", "replace", "refused"], &seen);
}

#[test]
#[ignore = "slow"]
fn repairs_that_the_checks_accept_pass_the_checker() {
    let cluster_count = 3000;
    let seen = assert_plans_valid_and_count_kinds(repairs(), cluster_count);

    assert_each_seen_at_least(100, &["in", "replace", "refused"], &seen);
}

#[test]
#[ignore = "slow"]
fn removals_of_marked_nodes_that_the_checks_accept_pass_the_checker() {
    let cluster_count = 3000;
    let seen = assert_plans_valid_and_count_kinds(removals_of_marked_nodes(), cluster_count);

    assert_each_seen_at_least(100, &["in", "refused"], &seen);
}

fn is_refused(recipe: Recipe) -> bool {
    let cluster_count = 1;
    assert_plans_valid_and_count_kinds(Just(recipe), cluster_count).contains_key("refused")
}

#[test]
fn host_at_the_sql_address_of_a_dead_member_is_refused() {
    let recipe = Recipe {
        members: 4,
        mode: StartMode::MultiReplica,
        // Node 4 loses its RPC address, but its SQL address is still that of host 4.
        odd: vec![Oddity::Dead(4), Oddity::NoAddress(4)],
        operation: Goal::ScaleOut { hosts: vec![host(4)] },
        options: Options::default(),
    };

    assert!(is_refused(recipe));
}

/// If the ids were equal, the other tests would not notice code that confuses a store with its node.
#[test]
fn fixture_store_ids_differ_from_node_ids() {
    assert_ne!(store(1).0, 1);
}

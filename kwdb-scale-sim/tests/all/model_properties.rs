//! Invariants of the model, tested on random runs.

use crate::model_support;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kwdb_scale_core::rows::{Query, Rows};
use kwdb_scale_core::topology::{NodeId, StartMode, StoreId};
use kwdb_scale_sim::model::{Cluster, Config, NodeStart};
use model_support::*;
use proptest::prelude::*;

use crate::property;

#[derive(Clone, Debug)]
enum Op {
    AdvanceMillis(u64),
    Start(u32),
    StartOnNewStore(u32),
    Kill(u32),
    Stop(u32),
    SetFrozen { node: u32, frozen: bool },
    Mark(u32),
    Unmark(u32),
    Drain(u32),
    Split { new_ranges: u32 },
}

fn operation_on_nodes(nodes: std::ops::Range<u32>) -> impl Strategy<Value = Op> {
    prop_oneof![
        5 => (100u64..60_000).prop_map(Op::AdvanceMillis),
        1 => nodes.clone().prop_map(Op::Start),
        1 => nodes.clone().prop_map(Op::StartOnNewStore),
        1 => nodes.clone().prop_map(Op::Kill),
        1 => nodes.clone().prop_map(Op::Stop),
        1 => (nodes.clone(), any::<bool>()).prop_map(|(node, frozen)| Op::SetFrozen { node, frozen }),
        2 => nodes.clone().prop_map(Op::Mark),
        2 => nodes.clone().prop_map(Op::Unmark),
        1 => nodes.prop_map(Op::Drain),
        1 => (1u32..10).prop_map(|new_ranges| Op::Split { new_ranges }),
    ]
}

struct StepsPerAdvance(u64);

/// Applies an operation, and ignores its errors. A new store is named after `op_number`.
fn perform(cluster: &mut Cluster, op: &Op, StepsPerAdvance(steps): StepsPerAdvance, op_number: usize) {
    match op {
        Op::AdvanceMillis(ms) => {
            let until = cluster.now() + Duration::from_millis(*ms);
            for i in 1..steps {
                cluster.advance_to(until - Duration::from_millis(ms - ms * i / steps));
            }
            cluster.advance_to(until);
        }
        Op::Start(n) => drop(cluster.start_node(start_joining(*n, &[1, 2, 3]))),
        Op::StartOnNewStore(n) => {
            let stores = vec![format!("fresh-{op_number}")];
            drop(cluster.start_node(NodeStart { stores, ..start_joining(*n, &[1, 2, 3]) }));
        }
        Op::Kill(n) => drop(cluster.kill_node(&address(*n))),
        Op::Stop(n) => drop(cluster.stop_node(&address(*n))),
        Op::SetFrozen { node, frozen } => drop(cluster.freeze_node(&address(*node), *frozen)),
        Op::Mark(n) => drop(cluster.decommission(&address(1), &[NodeId(*n)])),
        Op::Unmark(n) => drop(cluster.recommission(&address(1), &[NodeId(*n)])),
        Op::Drain(n) => drop(cluster.drain(&address(*n))),
        Op::Split { new_ranges } => drop(cluster.split("app", "kv", *new_ranges)),
    }
}

fn all_query_results(cluster: &Cluster) -> String {
    let queries = [
        Query::Cluster,
        Query::Liveness,
        Query::Nodes,
        Query::Stores,
        Query::Ranges,
        Query::Zones,
        Query::Jobs,
    ];
    let mut text = String::new();
    for n in 1..=8 {
        for query in &queries {
            match cluster.rows(&address(n), query) {
                Ok(answer) => text += &serde_json::to_string(&answer).unwrap(),
                Err(error) => text += &format!("{error:?}"),
            }
            text.push('\n');
        }
    }
    text
}

fn first_answering_node(cluster: &Cluster) -> Option<u32> {
    (1..=8).find(|n| cluster.gateway(&address(*n)).is_ok())
}

/// Asserts the invariants of the range descriptors, as the node `via` reports them.
fn assert_descriptors_consistent(cluster: &Cluster, via: u32) {
    let rows = ranges_via(cluster, via);
    let owners: BTreeMap<StoreId, NodeId> =
        stores_via(cluster, via).into_iter().map(|s| (s.store_id, s.node_id)).collect();

    let mut counted: BTreeMap<StoreId, u64> = BTreeMap::new();
    for range in &rows {
        assert!(!range.replicas.is_empty(), "{range:?}");
        let all: Vec<StoreId> = range.replicas.iter().chain(&range.learners).copied().collect();
        let distinct: BTreeSet<StoreId> = all.iter().copied().collect();
        assert_eq!(distinct.len(), all.len(), "a store twice in {range:?}");
        let nodes: BTreeSet<_> = all.iter().filter_map(|s| owners.get(s)).collect();
        let known = all.iter().filter(|s| owners.contains_key(s)).count();
        assert_eq!(nodes.len(), known, "a node twice in {range:?}");
        for store in all {
            *counted.entry(store).or_default() += 1;
        }
    }

    let query = Query::ReplicaCounts(counted.keys().copied().collect());
    let Rows::ReplicaCounts(counts) = cluster.rows(&address(via), &query).unwrap().rows else { panic!() };
    for row in counts {
        assert_eq!(row.replicas, counted[&row.store_id], "{row:?}");
    }
}

proptest! {
    #![proptest_config(property::config(24))]

    /// Two equal clusters undergo the same random operations. Whenever time passes, one advances in a single
    /// step and the other in seven.
    #[test]
    fn results_do_not_depend_on_the_size_of_time_steps(
        seed in any::<u64>(),
        ops in proptest::collection::vec(operation_on_nodes(1..7), 1..25),
    ) {
        let config = Config { seed, ..Config::default() };
        let mut in_one_step = settled_cluster_with(config.clone(), StartMode::MultiReplica, 4);
        let mut in_seven_steps = settled_cluster_with(config, StartMode::MultiReplica, 4);
        for cluster in [&mut in_one_step, &mut in_seven_steps] {
            cluster.create_table(table_with_ranges(5)).unwrap();
        }

        for (op_number, op) in ops.iter().enumerate() {
            perform(&mut in_one_step, op, StepsPerAdvance(1), op_number);
            perform(&mut in_seven_steps, op, StepsPerAdvance(7), op_number);
        }

        prop_assert_eq!(all_query_results(&in_one_step), all_query_results(&in_seven_steps));
    }

    /// Each range must have a replica, never two on one node, and the stores' replica counts must agree with
    /// the ranges.
    #[test]
    fn range_descriptors_stay_consistent_under_random_operations(
        seed in any::<u64>(),
        ops in proptest::collection::vec(operation_on_nodes(1..8), 1..40),
    ) {
        let config = Config { seed, ..Config::default() };
        let mut cluster = settled_cluster_with(config, StartMode::MultiReplica, 5);
        cluster.create_table(table_with_ranges(5)).unwrap();

        for (op_number, op) in ops.iter().enumerate() {
            perform(&mut cluster, op, StepsPerAdvance(1), op_number);
            // Random failures may leave no node that answers.
            if let Some(node) = first_answering_node(&cluster) {
                assert_descriptors_consistent(&cluster, node);
            }
        }
    }

    #[test]
    fn decommission_with_enough_nodes_finishes_without_harming_a_range(
        seed in any::<u64>(),
        nodes in 4u32..8,
        // Node 1 is the gateway, so it stays.
        leaving in proptest::collection::btree_set(2u32..8, 1..4),
        table_ranges in 1u32..40,
    ) {
        let leaving: Vec<NodeId> = leaving.into_iter().filter(|n| *n <= nodes).map(NodeId).collect();
        let remaining = nodes as usize - leaving.len();
        prop_assume!(!leaving.is_empty() && remaining >= 3);
        let config = Config { seed, ..Config::default() };
        let mut cluster = settled_cluster_with(config, StartMode::MultiReplica, nodes);
        cluster.create_table(table_with_ranges(table_ranges)).unwrap();
        cluster.advance(seconds(30));

        cluster.decommission(&address(1), &leaving).unwrap();
        let mut seconds_waited = 0;
        while leaving.iter().any(|n| cluster.replica_count(*n) > 0) {
            seconds_waited += 1;
            let left: u64 = leaving.iter().map(|n| cluster.replica_count(*n)).sum();
            prop_assert!(seconds_waited < 20 * 60, "{} replicas are left after 20 minutes", left);
            cluster.advance(seconds(1));
            for range in ranges_via(&cluster, 1) {
                prop_assert!(range.replicas.len() >= 3, "{:?}", range);
            }
            prop_assert_eq!(cluster.under_replicated(), 0);
        }

        cluster.advance(seconds(600));
        assert_descriptors_consistent(&cluster, first_answering_node(&cluster).unwrap());
    }
}

//! Replays the measurements in `figures` on the model, in virtual time. Moves, durations and the tail of a
//! decommission must match within a factor of 1.5. Results are averaged over a few seeds, because a single
//! run is random.

mod figures;

use std::time::Duration;

use figures::*;
use kwdb_scale_core::rows::{Query, Rows};
use kwdb_scale_core::topology::{NodeId, StoreId};
use kwdb_scale_sim::model::{Cluster, Config, Enqueue, EnqueueRun, NodeStart, Timings};

use crate::model_support::{SYSTEM_RANGES, address, seconds, table_with_ranges};

const SEEDS: std::ops::Range<u64> = 1..4;
const RUNS: f64 = (SEEDS.end - SEEDS.start) as f64;

fn start(n: u32) -> NodeStart {
    NodeStart::new(address(n), (1..=3).map(address).collect())
}

fn replicas_on(cluster: &Cluster, nodes: &[u32]) -> u64 {
    nodes.iter().map(|n| cluster.replica_count(NodeId(*n))).sum()
}

/// Advances time until `done` holds, and returns the seconds that passed.
fn advance_until(cluster: &mut Cluster, done: impl Fn(&Cluster) -> bool) -> f64 {
    let began = cluster.now();
    while !done(cluster) {
        assert!(cluster.now().duration_since(began).as_secs() < 7200, "still not done after two hours");
        cluster.advance(Duration::from_millis(200));
    }
    cluster.now().duration_since(began).as_secs_f64()
}

/// Creates a settled cluster of nodes 1 to `nodes`. An extra node is removed first, which makes the stores as
/// even as the measured ones. With rebalancing alone they differ by a tenth.
fn settled_cluster(seed: u64, timings: Timings, nodes: u32, table_ranges: u32) -> Cluster {
    let mut cluster = Cluster::new(Config { seed, timings, ..Config::default() });
    let spare = nodes + 1;
    for n in 1..=spare {
        cluster.start_node(start(n)).unwrap();
        cluster.advance(seconds(3));
        if n == 1 {
            cluster.init(&address(1)).unwrap();
            cluster.advance(seconds(3));
        }
    }
    cluster.advance(seconds(120));

    cluster.create_table(table_with_ranges(table_ranges)).unwrap();
    assert_eq!(cluster.range_count() as u32, SYSTEM_RANGES + table_ranges);
    cluster.advance(seconds(2400));

    mark(&mut cluster, &[spare]);
    advance_until(&mut cluster, |cluster| replicas_on(cluster, &[spare]) == 0);
    cluster.stop_node(&address(spare));
    cluster.advance(seconds(300));
    cluster
}

fn restarted_copy(cluster: &Cluster, nodes: u32) -> Cluster {
    let mut cluster = cluster.clone();
    for n in 1..=nodes {
        cluster.kill_node(&address(n));
    }
    cluster.advance(seconds(5));
    for n in 1..=nodes {
        cluster.start_node(start(n)).unwrap();
    }
    cluster.advance(seconds(UP_SECONDS));
    cluster
}

fn mark(cluster: &mut Cluster, nodes: &[u32]) {
    let ids: Vec<NodeId> = nodes.iter().map(|n| NodeId(*n)).collect();
    cluster.decommission(&address(1), &ids).unwrap();
}

#[derive(Clone, Copy, Default)]
struct Cost {
    moves: f64,
    seconds: f64,
}

/// Follows the documented steps: mark, wait until the nodes are empty, stop them.
fn remove_nodes(cluster: &mut Cluster, run: &Removal) -> Cost {
    let began = cluster.now();
    let before = cluster.replicas_added();

    for nodes in run.steps {
        mark(cluster, nodes);
        advance_until(cluster, |cluster| replicas_on(cluster, nodes) == 0);
        for node in *nodes {
            cluster.stop_node(&address(*node));
            advance_until(cluster, |cluster| !cluster.listening(&address(*node)));
        }
    }

    assert_eq!(cluster.under_replicated(), 0);
    Cost {
        moves: (cluster.replicas_added() - before) as f64,
        seconds: cluster.now().duration_since(began).as_secs_f64(),
    }
}

/// Performs both removals from the same state, once for each seed. Returns the mean moves and seconds of
/// each.
fn mean_costs(in_turn: &Removal, together: &Removal, timings: &Timings) -> [Cost; 2] {
    let mut means = [Cost::default(); 2];
    for seed in SEEDS {
        let cluster = settled_cluster(seed, timings.clone(), in_turn.nodes, in_turn.table);
        for (run, mean) in [in_turn, together].into_iter().zip(&mut means) {
            let cost = remove_nodes(&mut restarted_copy(&cluster, run.nodes), run);
            mean.moves += cost.moves / RUNS;
            mean.seconds += cost.seconds / RUNS;
        }
    }
    means
}

#[track_caller]
fn assert_near(what: &str, simulated: f64, measured: f64) {
    println!("{what}: {simulated:.1}, measured {measured:.1}");
    assert!(
        simulated <= measured * 1.5 && measured <= simulated * 1.5,
        "{what}: {simulated:.1}, measured {measured:.1}"
    );
}

#[track_caller]
fn assert_cost_near(what: &str, cost: Cost, run: &Removal) {
    assert_near(&format!("{what}, moves"), cost.moves, run.moves as f64);
    assert_near(&format!("{what}, seconds"), cost.seconds, run.seconds);
}

fn percent_saved(together: f64, in_turn: f64) -> f64 {
    (1.0 - together / in_turn) * 100.0
}

/// Two of six nodes were removed from a real cluster: once one after the other, and once together. The
/// constants hold how many replicas moved, and how long that took. The model repeats both removals, and must
/// come within a factor of 1.5.
#[test]
#[ignore = "slow"]
fn removing_two_of_six_nodes_matches_measurements() {
    let [in_turn, together] = mean_costs(&TWO_IN_TURN, &TWO_TOGETHER, &Timings::default());

    assert_cost_near("one after the other", in_turn, &TWO_IN_TURN);
    assert_cost_near("both in one mark", together, &TWO_TOGETHER);

    let measured = percent_saved(TWO_TOGETHER.moves as f64, TWO_IN_TURN.moves as f64);
    assert_near("moves saved, %", percent_saved(together.moves, in_turn.moves), measured);

    let simulated = together.seconds / in_turn.seconds * 100.0;
    let measured = TWO_TOGETHER.seconds / TWO_IN_TURN.seconds * 100.0;
    assert_near("time together, in % of the time in turn", simulated, measured);
}

/// Three of six nodes were removed from two real clusters: one after the other from the first, and together
/// from the second. The model must match their replica moves and durations within a factor of 1.5.
#[test]
#[ignore = "slow"]
fn removing_three_of_six_nodes_matches_measurements() {
    // Both clusters ran at once on one overloaded machine, which managed four moves a second in all. About
    // seven replicate queues were busy at a time (three in one cluster, four in the other).
    let busy_queues = 7.0;
    let move_time = Duration::from_secs_f64(busy_queues / MACHINE_MOVES_PER_SECOND);
    // The scanners of the real nodes paused for at most 50 ms (`KWBASE_SCAN_MAX_IDLE_TIME`).
    let timings = Timings {
        scan_idle: Duration::from_millis(50),
        change: (move_time, move_time),
        ..Timings::default()
    };

    let [in_turn, together] = mean_costs(&THREE_IN_TURN, &THREE_TOGETHER, &timings);

    assert_cost_near("one after the other", in_turn, &THREE_IN_TURN);
    assert_cost_near("all in one mark", together, &THREE_TOGETHER);
    let measured = percent_saved(THREE_TOGETHER.moves as f64, THREE_IN_TURN.moves as f64);
    assert_near("moves saved, %", percent_saved(together.moves, in_turn.moves), measured);
}

fn cluster_before(run: &Removal, seed: u64) -> Cluster {
    restarted_copy(&settled_cluster(seed, Timings::default(), run.nodes, run.table), run.nodes)
}

/// Repeats the removal once for each seed. Returns its mean cost, and the mean number of replicas left at
/// each time of `REPLICAS_LEFT_OVER_TIME`.
fn mean_cost_and_replicas_left(run: &Removal) -> (Cost, [f64; REPLICAS_LEFT_OVER_TIME.len()]) {
    // This removal has only one step, which lists the node that leaves.
    let leaving = run.steps[0];
    let mut mean_left = [0.0; REPLICAS_LEFT_OVER_TIME.len()];
    let mut mean = Cost::default();

    for seed in SEEDS {
        let mut cluster = cluster_before(run, seed);
        let began = cluster.now();
        let moves_before = cluster.replicas_added();

        mark(&mut cluster, leaving);
        for ((at, _), mean_left) in REPLICAS_LEFT_OVER_TIME.iter().zip(&mut mean_left) {
            cluster.advance_to(began + seconds(*at));
            *mean_left += replicas_on(&cluster, leaving) as f64 / RUNS;
        }

        advance_until(&mut cluster, |cluster| replicas_on(cluster, leaving) == 0);
        mean.moves += (cluster.replicas_added() - moves_before) as f64 / RUNS;
        mean.seconds += seconds_since(began, &cluster) / RUNS;
    }
    (mean, mean_left)
}

/// One of four real nodes was decommissioned at KWDB's own pace, and its remaining replicas were counted at
/// fixed times. The model must match those counts, the moves and the duration within a factor of 1.5.
#[test]
#[ignore = "slow"]
fn removal_at_kwdbs_own_pace_matches_measurements() {
    let run = &ONE_OF_FOUR;

    let (mean_cost, mean_left) = mean_cost_and_replicas_left(run);

    assert_cost_near("one of four", mean_cost, run);
    for ((at, measured), mean_left) in REPLICAS_LEFT_OVER_TIME.iter().zip(mean_left) {
        assert_near(&format!("left after {at} s"), mean_left, *measured as f64);
    }
}

/// The ranges of leaving stores, each with the node that holds its lease.
fn ranges_to_enqueue(cluster: &Cluster, stores: &[StoreId]) -> Vec<(u64, NodeId)> {
    let answer =
        cluster.rows(&address(1), &Query::RangesOn { stores: stores.to_vec(), limit: 10_000 }).unwrap();
    let Rows::Ranges(ranges) = answer.rows else { panic!("{answer:?}") };
    let ranges = ranges.iter().map(|range| range.range_id).collect();

    let answer = cluster.rows(&address(1), &Query::LeasesOf(ranges)).unwrap();
    let Rows::Leases(leases) = answer.rows else { panic!("{answer:?}") };
    let answer = cluster.rows(&address(1), &Query::Stores).unwrap();
    let Rows::Stores(owners) = answer.rows else { panic!("{answer:?}") };
    let node = |store| owners.iter().find(|s| s.store_id == store).map(|s| s.node_id);
    leases.into_iter().filter_map(|l| Some((l.range_id.0, node(l.lease_store?)?))).collect()
}

/// Sends each range of these stores through the replicate queue, and asserts that none is under-replicated.
fn enqueue_three_at_a_time(cluster: &mut Cluster, stores: &[StoreId]) {
    let mut ahead = ranges_to_enqueue(cluster, stores);
    let mut runs: Vec<EnqueueRun> = Vec::new();
    while !ahead.is_empty() || !runs.is_empty() {
        while runs.len() < 3
            && let Some((range, node)) = ahead.pop()
        {
            let queue = "replicate".to_owned();
            let job = Enqueue { node: Some(node), queue, range, skip_should_queue: true };
            runs.extend(cluster.enqueue_range(&address(1), &job).unwrap());
        }

        cluster.advance(Duration::from_millis(10));
        for run in &mut runs {
            cluster.enqueue_goes_on(run);
        }
        runs.retain(|run| run.ended.is_none());
        assert_eq!(cluster.under_replicated(), 0);
    }
}

fn stores_of(cluster: &Cluster, nodes: &[u32]) -> Vec<StoreId> {
    let Rows::Stores(stores) = cluster.rows(&address(1), &Query::Stores).unwrap().rows else { panic!() };
    stores.iter().filter(|s| nodes.contains(&s.node_id.0)).map(|s| s.store_id).collect()
}

/// One of four real nodes was marked. All its ranges were then enqueued, three at a time, which makes KWDB
/// move them at once. The model must empty the node in a similar time. It is random, so the test takes the
/// mean of `RUNS` runs.
#[test]
#[ignore = "slow"]
fn removal_with_enqueued_ranges_matches_measurements() {
    let run = &ONE_OF_FOUR;
    // This removal has only one step, which lists the node that leaves.
    let leaving = run.steps[0];
    let mut mean_seconds = 0.0;
    for seed in SEEDS {
        let mut cluster = cluster_before(run, seed);
        let stores = stores_of(&cluster, leaving);

        let began = cluster.now();
        mark(&mut cluster, leaving);
        // The real run took this long to enqueue its first range.
        cluster.advance(Duration::from_secs_f64(SECONDS_TO_FIRST_ENQUEUE));
        while replicas_on(&cluster, leaving) > 0 {
            enqueue_three_at_a_time(&mut cluster, &stores);
            cluster.advance(Duration::from_millis(10));
        }
        mean_seconds += seconds_since(began, &cluster) / RUNS;
    }

    assert_near("all ranges enqueued, seconds", mean_seconds, SECONDS_TO_EMPTY_IF_ENQUEUED);
}

fn is_balanced(cluster: &Cluster, nodes: &[u32], tolerance: f64) -> bool {
    let mean = replicas_on(cluster, nodes) as f64 / nodes.len() as f64;
    nodes.iter().all(|node| (replicas_on(cluster, &[*node]) as f64 - mean).abs() <= mean * tolerance)
}

fn seconds_since(began: jiff::Timestamp, cluster: &Cluster) -> f64 {
    cluster.now().duration_since(began).as_secs_f64()
}

/// A fifth node joined a real cluster. `NEW_NODE_BALANCE` has the seconds until every node was within 50 %,
/// 20 % and 10 % of the mean replica count. The model's times, as the mean of `RUNS` random runs, must come
/// near them.
#[test]
#[ignore = "slow"]
fn rebalancing_onto_a_new_node_matches_measurements() {
    let mut mean_times = [0.0; NEW_NODE_BALANCE.len()];
    for seed in SEEDS {
        let nodes = 4;
        let table_ranges = 600;
        let mut cluster = settled_cluster(seed, Timings::default(), nodes, table_ranges);
        let began = cluster.now();
        // Id 5 is used up: `settled_cluster` removes an extra node to even out the stores.
        let new_node = 6;
        cluster.start_node(start(new_node)).unwrap();
        advance_until(&mut cluster, |cluster| replicas_on(cluster, &[new_node]) > 0);

        for ((_, tolerance), mean_time) in NEW_NODE_BALANCE.iter().zip(&mut mean_times) {
            advance_until(&mut cluster, |cluster| is_balanced(cluster, &[1, 2, 3, 4, new_node], *tolerance));
            *mean_time += seconds_since(began, &cluster) / RUNS;
        }
    }

    for ((measured, tolerance), simulated) in NEW_NODE_BALANCE.iter().zip(mean_times) {
        assert_near(&format!("within {tolerance} of the mean, seconds"), simulated, *measured);
    }
}

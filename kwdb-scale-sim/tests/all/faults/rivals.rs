//! Two operations start at the same time, on two machines with separate journals and locks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kwdb_scale_core::execute::{Act, Advance, End, Operation, Ports, Record, StopReason};
use kwdb_scale_core::plan::Plan;
use kwdb_scale_core::request::{Goal, Options};
use kwdb_scale_core::topology::{NodeId, StartMode};
use kwdb_scale_sim::memory::{SimHost, World};
use kwdb_scale_sim::model::{Config, TableSpec, Timings};

use super::scene::{TestJournal, is_marked, scale_in, try_plan};
use crate::model_support::table_with_ranges;
use crate::property::sweep;

/// Creates a cluster whose liveness gossip is so slow that two operations can both check before either sees
/// the other's mark.
fn cluster_with_slow_gossip(nodes: u16) -> World {
    let lag = Duration::from_millis(1500);
    let timings = Timings { liveness_lag: (lag, lag), ..Timings::default() };
    let config = Config { timings, ..Config::default() };
    let world = World::started_with(config, StartMode::MultiReplica, nodes);
    world.cluster().create_table(table_with_ranges(8)).unwrap();
    world.advance(Duration::from_secs(300));
    world
}

async fn plan_of(world: &World, goal: Goal) -> Plan {
    match try_plan(world, goal, Options::default()).await {
        Ok(plan) => plan,
        Err(refusal) => panic!("{refusal}"),
    }
}

/// A user who runs one operation, with a journal of their own.
struct Operator {
    journal: TestJournal,
    /// `None` while the user's process is dead.
    operation: Option<Operation>,
    until: jiff::Timestamp,
    end: Option<End>,
}

impl Operator {
    fn ports(world: &World, journal: &TestJournal) -> Ports {
        Ports { journal: Arc::new(journal.clone()), ..world.ports() }
    }

    async fn begin(world: &World, plan: &Plan) -> Self {
        let journal = TestJournal::default();
        let operation = Operation::begin(plan.clone(), Self::ports(world, &journal)).await.unwrap();
        Self { journal, operation: Some(operation), until: world.now(), end: None }
    }

    async fn resume(&mut self, world: &World) {
        let resumed = Operation::resume(Self::ports(world, &self.journal)).await;
        self.operation = Some(resumed.unwrap_or_else(|error| panic!("{error}")));
        self.end = None;
        self.until = world.now();
    }

    /// Drops the operation without cleanup, like `kill -9`.
    fn kill(&mut self) {
        self.operation = None;
    }

    async fn has_begun_to_mark(&self) -> bool {
        self.journal
            .all_records()
            .await
            .iter()
            .any(|r| matches!(r, Record::Intent { act: Act::Mark { .. }, .. }))
    }

    async fn step_if_due(&mut self, world: &World) {
        let Some(operation) = &mut self.operation else { return };
        if self.end.is_some() || self.until > world.now() {
            return;
        }

        match operation.advance(Duration::from_nanos(1)).await {
            Advance::Waiting { until, .. } => self.until = until,
            Advance::Progress => {}
            Advance::Ended(end) => self.end = Some(end),
        }
    }
}

async fn begin_two_scale_ins(world: &World, first: &[u32], second: &[u32]) -> [Operator; 2] {
    let first = plan_of(world, scale_in(first)).await;
    let second = plan_of(world, scale_in(second)).await;
    [Operator::begin(world, &first).await, Operator::begin(world, &second).await]
}

async fn run_both(world: &World, operators: &mut [Operator; 2], limit: Duration) {
    let last = world.now() + limit;
    while world.now() < last {
        for operator in operators.iter_mut() {
            operator.step_if_due(world).await;
        }
        let open = operators.iter().filter(|o| o.end.is_none() && o.operation.is_some());
        let Some(next) = open.map(|o| o.until).min() else { return };
        world.advance_to(next.min(last));
    }
}

const ONE_HOUR: Duration = Duration::from_hours(1);

fn has_yielded(end: &Option<End>) -> bool {
    matches!(end, Some(End::Stopped(s)) if s.reason == StopReason::Yielded)
}

/// Runs one scale-in for each of the `leaving` nodes at the same time. Returns their ends by node id.
async fn run_conflicting_scale_ins(
    world: &World,
    leaving: [u32; 2],
    case: &str,
) -> BTreeMap<u32, Option<End>> {
    let mut operators = begin_two_scale_ins(world, &[leaving[0]], &[leaving[1]]).await;
    run_both(world, &mut operators, ONE_HOUR).await;

    for operator in &operators {
        assert!(operator.has_begun_to_mark().await, "{case}: both must mark, or there is no conflict");
    }
    leaving.into_iter().zip(operators.map(|operator| operator.end)).collect()
}

/// Two users each remove a node. The operation for the lower node id finishes, whichever began first. The
/// other yields and clears its mark.
#[tokio::test]
#[ignore = "slow"]
async fn of_two_concurrent_scale_ins_the_one_with_the_lower_node_id_wins() {
    for (nodes, lower_id, higher_id) in [(6, 5, 6), (4, 3, 4)] {
        for order in [[lower_id, higher_id], [higher_id, lower_id]] {
            let case = format!("{nodes} nodes, in the order {order:?}");
            let world = cluster_with_slow_gossip(nodes);

            let ends = run_conflicting_scale_ins(&world, order, &case).await;

            assert!(matches!(ends[&lower_id], Some(End::Done(_))), "{case}: {ends:?}");
            assert!(has_yielded(&ends[&higher_id]), "{case}: {ends:?}");
            assert!(is_marked(&world.cluster(), NodeId(lower_id)), "{case}");
            assert!(!is_marked(&world.cluster(), NodeId(higher_id)), "{case}");
        }
    }
}

async fn run_until_both_mark(world: &World, operators: &mut [Operator; 2]) {
    while !(operators[0].has_begun_to_mark().await && operators[1].has_begun_to_mark().await) {
        run_both(world, operators, Duration::from_millis(5)).await;
    }
}

/// Resumes the operator at `index` if it has stopped, as it may after a long wait for a killed rival.
async fn resume_if_it_gave_up_waiting(world: &World, operators: &mut [Operator; 2], index: usize) {
    if matches!(operators[index].end, Some(End::Stopped(_))) {
        operators[index].resume(world).await;
        run_both(world, operators, ONE_HOUR).await;
    }
}

/// Two operators without a common lock mark nodes 5 and 6 at the same moment. The removal of the lower id
/// goes on, and the other yields. That holds even if either process is killed right after its mark, and
/// resumed some time later.
#[tokio::test]
async fn same_operation_wins_if_either_crashes_and_resumes() {
    // These are positions in `operators`. The winner removes node 5, and the loser node 6.
    const WINNER: usize = 0;
    const LOSER: usize = 1;

    for killed in sweep([WINNER, LOSER]) {
        for seconds_dead in [3, 40, 400] {
            let case = format!("operator {killed} killed, resumed {seconds_dead} s later");
            let world = cluster_with_slow_gossip(6);
            let mut operators = begin_two_scale_ins(&world, &[5], &[6]).await;
            run_until_both_mark(&world, &mut operators).await;
            assert!([5, 6].iter().all(|n| is_marked(&world.cluster(), NodeId(*n))), "{case}");

            operators[killed].kill();
            run_both(&world, &mut operators, Duration::from_secs(seconds_dead)).await;
            operators[killed].resume(&world).await;
            run_both(&world, &mut operators, ONE_HOUR).await;

            assert!(has_yielded(&operators[LOSER].end), "{case}: {:?}", operators[LOSER].end);
            // The winner waits only a limited time for a killed loser to clear its mark.
            resume_if_it_gave_up_waiting(&world, &mut operators, WINNER).await;
            let winners_end = &operators[WINNER].end;
            assert!(matches!(winners_end, Some(End::Done(_))), "{case}: {winners_end:?}");
            assert!(!is_marked(&world.cluster(), NodeId(6)), "{case}");
        }
    }
}

/// The two operations have one node in common. The first has the lower node ids, and wins. The second yields
/// and clears the mark of node 6, but the common node is still removed.
#[tokio::test]
async fn node_in_both_concurrent_scale_ins_is_still_removed() {
    let winners_nodes = [4, 5];
    for losers_nodes in [[5, 6], [4, 6]] {
        let case = format!("{winners_nodes:?} and {losers_nodes:?}");
        let world = cluster_with_slow_gossip(7);
        let mut operators = begin_two_scale_ins(&world, &winners_nodes, &losers_nodes).await;

        run_both(&world, &mut operators, ONE_HOUR).await;

        let [winner, loser] = &operators;
        assert!(matches!(winner.end, Some(End::Done(_))), "{case}: {:?}", winner.end);
        assert!(has_yielded(&loser.end), "{case}: {:?}", loser.end);
        assert!(winners_nodes.iter().all(|n| is_marked(&world.cluster(), NodeId(*n))), "{case}");
        assert!(!is_marked(&world.cluster(), NodeId(6)), "{case}");
    }
}

fn mark_node_6_after_node_5(world: &World, delay: i64) {
    let marked_at = std::sync::Mutex::new(None);
    let is_due = move |cluster: &kwdb_scale_sim::model::Cluster| {
        let mut marked_at = marked_at.lock().unwrap();
        if marked_at.is_none() && is_marked(cluster, NodeId(5)) {
            *marked_at = Some(cluster.now());
        }
        marked_at.is_some_and(|at| cluster.now().duration_since(at).as_secs() >= delay)
    };

    let via = SimHost::numbered(1).address;
    world.when(is_due, move |cluster| drop(cluster.decommission(&via, &[NodeId(6)])));
}

/// Another user marks node 6 by hand while node 5 is being removed, and never clears that mark.
#[tokio::test]
async fn stops_and_names_a_node_that_another_user_decommissions() {
    // Node 6 is marked together with node 5, or in the middle of the operation.
    for second in sweep([0, 130]) {
        let case = format!("node 6 marked {second} s after node 5");
        let world = cluster_with_slow_gossip(7);
        let many_ranges = 300;
        world.cluster().create_table(TableSpec::new("app", "large", many_ranges)).unwrap();
        let time_to_settle = Duration::from_secs(900);
        world.advance(time_to_settle);
        let plan = plan_of(&world, scale_in(&[5])).await;
        // Without `queue`, the operation cannot hurry the many ranges, so it is still running after 130 s.
        let ports = Ports { queue: None, ..world.ports() };
        let mut operation = Operation::begin(plan, ports).await.unwrap();
        mark_node_6_after_node_5(&world, second);

        let end = operation.run().await;

        let End::Stopped(stopped) = end else { panic!("{case}: {end:?}") };
        assert_eq!(stopped.reason, StopReason::GateClosed, "{case}: {stopped:?}");
        assert!(
            stopped.message.contains("someone else marked") && stopped.message.contains("node 6"),
            "{case}: {stopped:?}"
        );
        assert!(is_marked(&world.cluster(), NodeId(6)), "{case}: another user's mark must stay");
    }
}

async fn assert_done_or_refused_before_its_mark(operator: &Operator) {
    let end = &operator.end;
    if operator.has_begun_to_mark().await {
        assert!(matches!(end, Some(End::Done(_))), "{end:?}");
    } else {
        assert!(matches!(end, Some(End::Stopped(s)) if s.reason == StopReason::Refused), "{end:?}");
    }
}

/// Two operators without a common lock remove node 5 at the same time. Neither yields: the second either
/// finishes too, or is refused before it marks.
#[tokio::test]
async fn concurrent_scale_ins_of_the_same_node_do_not_conflict() {
    let mut have_both_marked = false;
    // Each case starts 1.3 s later, to vary when the second operation sees the first one's mark.
    for case in sweep(0..8) {
        let world = cluster_with_slow_gossip(5);
        world.advance(Duration::from_millis(case * 1300));
        let plan = plan_of(&world, scale_in(&[5])).await;
        let mut operators = [Operator::begin(&world, &plan).await, Operator::begin(&world, &plan).await];

        run_both(&world, &mut operators, ONE_HOUR).await;

        let [first, second] = &operators;
        assert!(matches!(first.end, Some(End::Done(_))), "{:?}", first.end);
        assert_done_or_refused_before_its_mark(second).await;
        have_both_marked |= second.has_begun_to_mark().await;
    }
    assert!(have_both_marked, "both operators must mark in at least one case");
}

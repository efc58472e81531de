//! The time that an operation takes besides moving data, on the virtual clock.

use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _};
use jiff::Timestamp;
use kwdb_scale_core::execute::{Act, Advance, End, Operation, Progress};
use kwdb_scale_core::policy::Policy;
use kwdb_scale_core::request::{Goal, NodeRef, Options, Request};
use kwdb_scale_core::topology::{NodeId, StartMode};
use kwdb_scale_sim::memory::World;
use kwdb_scale_sim::model::Config;

use crate::model_support::table_with_ranges;
use crate::planning::plan;
use crate::property::sweep;

/// An operation's progress events with their times, and the time at which the last leaving node became empty.
struct Timeline {
    events: Vec<(Timestamp, Progress)>,
    empty: Timestamp,
}

impl Timeline {
    fn seconds_after_empty(&self) -> f64 {
        self.events.last().unwrap().0.duration_since(self.empty).as_secs_f64()
    }

    fn position(&self, is_wanted: impl Fn(&Progress) -> bool) -> usize {
        self.events.iter().position(|(_, event)| is_wanted(event)).unwrap()
    }
}

async fn timeline_of_scale_in(seed: u64, nodes: u16, leaving: &[u32]) -> Timeline {
    let world = World::started_with(Config { seed, ..Config::default() }, StartMode::MultiReplica, nodes);
    world.cluster().create_table(table_with_ranges(40)).unwrap();
    world.advance(Duration::from_secs(1200));

    let ports = world.ports();
    let goal = Goal::ScaleIn { nodes: leaving.iter().map(|n| NodeRef::Id(NodeId(*n))).collect() };
    let request = Request { operation: goal, inventory: world.inventory(), options: Options::default() };
    let observation = ports.observe(&request).await.unwrap();
    let plan = plan(&ports, &observation, &request, &Policy::default()).await.unwrap();
    let mut operation = Operation::begin(plan, ports).await.unwrap();

    let mut stream = operation.events();
    let mut events = Vec::new();
    loop {
        // Advance one step at a time, so that each event's time is the current time.
        let advance = operation.advance(Duration::from_nanos(1)).await;
        while let Some(Some(event)) = stream.next().now_or_never() {
            println!("{} {event:?}", world.now());
            events.push((world.now(), event));
        }
        match advance {
            Advance::Waiting { until, .. } => world.advance_to(until),
            Advance::Progress => {}
            Advance::Ended(End::Done(_)) => {
                let empty = leaving.iter().filter_map(|n| world.cluster().empty_since(NodeId(*n)));
                return Timeline { empty: empty.max().unwrap(), events };
            }
            Advance::Ended(end) => panic!("{end:?}"),
        }
    }
}

/// The scale-in needs up to 10 s to confirm that the node is empty. It then stops the node, and waits until that
/// has stayed down for 5 s.
#[tokio::test]
async fn scale_in_ends_within_17_seconds_after_the_node_is_empty() {
    let nodes = 5;
    let leaving = [5];
    let expected_seconds = 5.0..=17.0;

    for seed in sweep(1..=6) {
        let took = timeline_of_scale_in(seed, nodes, &leaving).await.seconds_after_empty();
        println!("seed {seed}: {took:.1} s");
        assert!(expected_seconds.contains(&took), "seed {seed}: {took:.1} s");
    }
}

/// A stopped node still counts as live until its liveness record expires. Node 6 must be stopped during that
/// wait for node 5. One after the other, the two stops take 55 s.
#[tokio::test]
async fn nodes_that_leave_together_are_stopped_concurrently() {
    let nodes = 6;
    let leaving = [5, 6];
    for seed in sweep(1..=3) {
        let timeline = timeline_of_scale_in(seed, nodes, &leaving).await;

        let took = timeline.seconds_after_empty();
        println!("seed {seed}: {took:.1} s");
        assert!(took <= 32.0, "seed {seed}: two stops must take about as long as one, not {took:.1} s");

        let stop_of_6_begins =
            timeline.position(|e| matches!(e, Progress::Acting { act: Act::Stop { node: NodeId(6) } }));
        // Step 3 is the stop of node 5, after the mark and the wait until the nodes are empty.
        let stop_of_5_ends = timeline.position(|e| matches!(e, Progress::StepDone { step: 3, .. }));
        assert!(stop_of_6_begins < stop_of_5_ends, "seed {seed}: {:?}", timeline.events);
    }
}

#[tokio::test]
async fn unchanged_replica_count_is_not_reported_again() {
    let seed = 1;
    let nodes = 5;
    let leaving = [5];
    let timeline = timeline_of_scale_in(seed, nodes, &leaving).await;

    let counts = timeline.events.iter().filter_map(|(_, event)| match event {
        Progress::Replicas { left, .. } => Some(*left),
        _ => None,
    });
    let counts: Vec<u64> = counts.collect();
    let reports_of_empty = counts.iter().filter(|left| **left == 0).count();
    assert_eq!(reports_of_empty, 1, "{counts:?}");
    assert!(counts.windows(2).all(|pair| pair[0] != pair[1]), "{counts:?}");
}

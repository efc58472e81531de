//! Tests the executor's state machine against a small model cluster with injected faults. Whatever happens
//! between two polls, no action may break a safety rule, and replaying the journal must reproduce the durable
//! state.

mod cut;
mod joins;
mod overlap;
mod owner;
mod properties;
mod replay;
mod run;
mod status;
mod store;
mod world;

use std::num::NonZeroU32;

use crate::execute::{Act, ActResult, End, Ledger, Record, StopReason};
use crate::hook::Hook;
use crate::plan::Plan;
use crate::ports::{Enqueued, PortErrorKind};
use crate::request::{Goal, NodeRef, Options, Pace};
use crate::topology::NodeId;
use run::{ActFilter, AfterCrash, Mishap, Run};
use world::{Queue, World, address, host, make_plan, make_plan_at, make_plan_with};

fn scale_in_of(nodes: &[u32]) -> Goal {
    Goal::ScaleIn { nodes: nodes.iter().map(|n| NodeRef::Id(NodeId(*n))).collect() }
}

fn with_hooks() -> Options {
    Options { hooks: [Hook::Joined, Hook::Leaving, Hook::Removed].into(), ..Options::default() }
}

fn stop_reason(end: &End) -> Option<StopReason> {
    match end {
        End::Stopped(stopped) => Some(stopped.reason),
        End::Done(_) | End::Undone(_) => None,
    }
}

struct LeavingNodes<'a>(&'a [u32]);

/// The numbers of the hosts that a plan adds.
struct JoiningHosts<'a>(&'a [u32]);

/// Asserts that `end` tells the truth. If it is done, the `leaving` nodes are marked, empty and down, and the
/// `joined` hosts run members. If it is undone, no action is still in flight.
fn assert_world_matches_end(
    world: &World,
    LeavingNodes(leaving): LeavingNodes<'_>,
    JoiningHosts(joined): JoiningHosts<'_>,
    end: &End,
) {
    if matches!(end, End::Done(_)) {
        for l in leaving {
            assert!(!world.nodes[l].up && world.nodes[l].is_marked && world.replicas(*l) == 0);
            assert!(!world.has_service_manager || world.disabled.contains(l), "node {l} is still enabled");
        }
        for j in joined {
            assert!(world.nodes.values().any(|n| n.host == host(*j) && n.up && !n.is_marked));
        }
    }
    if matches!(end, End::Undone(_)) {
        assert!(world.orphans.is_empty(), "an action is still in flight after the undo");
    }
}

const ACTIONS_OF_A_SCALE_IN: [ActFilter; 3] = [
    |act| matches!(act, Act::Mark { .. }),
    |act| matches!(act, Act::Confirm { .. }),
    |act| matches!(act, Act::Stop { .. }),
];

#[test]
fn retries_actions_while_a_host_is_unreachable_for_a_minute() {
    for act in ACTIONS_OF_A_SCALE_IN {
        let world = World::new(5);
        let plan = make_plan(&world, scale_in_of(&[4]));
        let mut run = Run::new(world, plan);
        let one_minute = 60;
        run.unreachable_for = Some((act, one_minute));

        let (world, end, records) = run.run_to_end();

        assert!(matches!(end, End::Done(_)), "{end:?}");
        assert_world_matches_end(&world, LeavingNodes(&[4]), JoiningHosts(&[]), &end);

        let has_failed = |r: &&Record| matches!(r, Record::Outcome { result: ActResult::Failed { .. }, .. });
        let failures = records.iter().filter(has_failed).count();
        // Three attempts come at once. Then the pauses double from 2 s, so only a few fit into the minute.
        let immediate_attempts = 3;
        assert!(failures > immediate_attempts, "the retries must go on after {failures} failures");
        assert!(failures <= 10, "the retries must slow down, but {failures} failed in a minute");
    }
}

#[test]
fn gives_up_an_action_within_minutes_if_the_host_stays_unreachable() {
    for act in ACTIONS_OF_A_SCALE_IN {
        let world = World::new(5);
        let plan = make_plan(&world, scale_in_of(&[4]));
        let begun = world.now;
        let mut run = Run::new(world, plan);
        let one_day = 86_400;
        run.unreachable_for = Some((act, one_day));

        let (world, end, _) = run.run_to_end();

        // An action is retried for four times its deadline of 30 s. The message has the number of attempts,
        // those 2 minutes, and the error of the unreachable host, "refused".
        let End::Stopped(stopped) = end else { panic!("{end:?}") };
        assert_eq!(stopped.reason, StopReason::GateClosed, "{stopped:?}");
        assert!(stopped.message.contains("times in 2m: refused"), "{}", stopped.message);
        assert!(
            world.now.duration_since(begun) < jiff::SignedDuration::from_mins(30),
            "it must give up soon"
        );
    }
}

#[test]
fn scale_in_of_two_nodes_succeeds_with_one_decommission_command() {
    let world = World::new(5);
    let nodes = vec![NodeRef::Id(NodeId(4)), NodeRef::Host(host(5))];
    let plan = make_plan(&world, Goal::ScaleIn { nodes });

    let (world, end, records) = Run::new(world, plan).run_to_end();

    assert!(matches!(end, End::Done(_)), "{end:?}");
    assert_world_matches_end(&world, LeavingNodes(&[4, 5]), JoiningHosts(&[]), &end);
    let marks = records.iter().filter(|r| matches!(r, Record::Intent { act: Act::Mark { .. }, .. })).count();
    assert_eq!(marks, 1, "all targets are marked in one command");
}

#[test]
fn scale_out_by_two_hosts_succeeds_without_faults() {
    let plan = make_plan(&World::new(3), Goal::ScaleOut { hosts: vec![host(7), host(8)] });

    let (world, end, _) = Run::new(World::new(3), plan).run_to_end();

    assert!(matches!(end, End::Done(_)), "{end:?}");
    assert_world_matches_end(&world, LeavingNodes(&[]), JoiningHosts(&[7, 8]), &end);
}

#[test]
fn scale_in_marks_its_nodes_in_batches() {
    let world = World::new(6);
    let options = Options { batch: NonZeroU32::new(2), ..Options::default() };
    let plan = make_plan_with(options, &world, scale_in_of(&[4, 5, 6]));

    let (world, end, records) = Run::new(world, plan).run_to_end();

    assert!(matches!(end, End::Done(_)), "{end:?}");
    assert_world_matches_end(&world, LeavingNodes(&[4, 5, 6]), JoiningHosts(&[]), &end);
    let batch_sizes = records.iter().filter_map(|r| match r {
        Record::Intent { act: Act::Mark { nodes }, .. } => Some(nodes.len()),
        _ => None,
    });
    assert_eq!(batch_sizes.collect::<Vec<_>>(), [2, 1]);
}

#[test]
fn a_stalled_decommission_lists_the_remaining_ranges() {
    let mut world = World::new(4);
    let plan = make_plan(&world, scale_in_of(&[4]));
    world.does_allocator_run = false;
    let replicas_left = world.replicas(4);

    let (_, end, _) = Run::new(world, plan).run_to_end();

    let End::Stopped(stopped) = end else { panic!("{end:?}") };
    assert_eq!(stopped.reason, StopReason::Stalled);
    // Every range of this world belongs to the table `app.kv`.
    let ranges = stopped.evidence.iter().filter(|line| line.contains("of app.kv"));
    assert_eq!(ranges.count() as u64, replicas_left, "{stopped:?}");
    assert!(stopped.evidence.iter().any(|line| line.contains("(node 4) stays marked")), "{stopped:?}");
}

/// Runs a scale-in of one node at `pace`. Returns its duration in seconds, the final world and the result.
fn scale_in_at(pace: Pace, queue: Queue) -> (i64, World, End) {
    let mut world = World::new(4);
    let plan = make_plan_at(pace, &world, scale_in_of(&[4]));
    world.queue = queue;
    // With a status, the time of the samples would pass while the replicas move, and hide that.
    world.status = None;
    let began = world.now;
    let (world, end, _) = Run::new(world, plan).run_to_end();
    assert_world_matches_end(&world, LeavingNodes(&[4]), JoiningHosts(&[]), &end);
    (world.now.duration_since(began).as_secs(), world, end)
}

/// `Pace::Server` leaves all moves to KWDB. The other paces ask its replicate queues to process ranges.
#[test]
fn requests_to_process_ranges_speed_up_a_scale_in() {
    let (unaided_secs, world, end) = scale_in_at(Pace::Server, Queue::Works);
    assert!(world.requested_ranges.is_empty());
    assert!(matches!(end, End::Done(_)), "{end:?}");

    for pace in [Pace::Tail, Pace::Full] {
        let (secs, world, end) = scale_in_at(pace, Queue::Works);
        assert!(secs < unaided_secs, "{pace:?}: {secs} s of {unaided_secs} s");
        assert!(!world.requested_ranges.is_empty(), "{pace:?}");
        assert!(matches!(end, End::Done(_)), "{end:?}");
    }
}

#[test]
fn scale_in_reports_how_many_requests_to_process_a_range_it_sent() {
    for pace in [Pace::Tail, Pace::Full] {
        let (_, world, _) = scale_in_at(pace, Queue::Works);

        let reported = format!("{} requests to process a range", world.requested_ranges.len());
        assert!(world.details.iter().any(|line| line.contains(&reported)), "{:?}", world.details);
    }
}

/// At `Pace::Full`, the operation asks KWDB's replicate queues to process ranges. KWDB also moves them
/// unasked.
#[test]
fn scale_in_succeeds_without_flooding_queues_that_ignore_its_requests() {
    let flood_of_requests = 400;
    for queue in [
        Queue::Silent,
        Queue::Denies,
        Queue::Says(Enqueued::Processed),
        Queue::Says(Enqueued::Raced("descriptor changed".into())),
    ] {
        let (_, world, end) = scale_in_at(Pace::Full, queue.clone());
        let asked = world.requested_ranges.len();
        assert!(matches!(end, End::Done(_)), "{queue:?}: {end:?}");
        assert!(asked < flood_of_requests, "{queue:?}: {asked} asked");
        assert!(asked > 0, "{queue:?}");
    }
}

#[test]
fn scale_in_succeeds_without_requests_if_the_replicate_queues_are_unavailable() {
    let (_, world, end) = scale_in_at(Pace::Full, Queue::Absent);

    assert!(matches!(end, End::Done(_)), "{end:?}");
    assert!(world.requested_ranges.is_empty(), "{:?}", world.requested_ranges);
}

#[test]
fn join_waits_until_the_node_reports_ready() {
    let mut world = World::new(3);
    let plan = make_plan(&world, Goal::ScaleOut { hosts: vec![host(7)] });
    world.not_ready_answers = 5;

    let (world, end, _) = Run::new(world, plan).run_to_end();

    assert!(matches!(end, End::Done(_)), "{end:?}");
    assert!(world.details.iter().any(|line| line.contains("it is ready")), "{:?}", world.details);
    assert_eq!(world.not_ready_answers, 0, "it was asked again after each answer 'not ready'");
}

#[test]
fn only_a_running_copy_to_the_new_node_prolongs_the_wait_for_balance() {
    // Returns how long a scale-out takes if a copy to node `copy_target` runs for its first `copy_takes`
    // seconds.
    let scale_out_seconds = |copy_target: u32, copy_takes: i64| {
        let mut world = World::new(3);
        let plan = make_plan(&world, Goal::ScaleOut { hosts: vec![host(7)] });
        let began = world.now;
        world.copying = Some((copy_target, began + jiff::SignedDuration::from_secs(copy_takes)));

        let (world, end, _) = Run::new(world, plan).run_to_end();
        assert!(matches!(end, End::Done(_)), "{end:?}");
        world.now.duration_since(began).as_secs()
    };

    let new_node = 4;
    let old_member = 1;
    let without_copy = scale_out_seconds(new_node, 0);

    // The operation ends soon after a copy to the new node.
    let copy_takes = 300;
    let with_copy = scale_out_seconds(new_node, copy_takes);
    assert!((copy_takes..copy_takes + without_copy).contains(&with_copy), "{with_copy} s");

    // Even an endless copy to an old member does not delay it.
    let for_ever = 100_000;
    assert_eq!(scale_out_seconds(old_member, for_ever), without_copy);
}

#[test]
fn first_wait_message_of_an_outage_names_its_possible_causes() {
    let mut world = World::new(3);
    let plan = make_plan(&world, Goal::ScaleOut { hosts: vec![host(7)] });
    world.does_allocator_run = false;

    // The only action is the start of the new node. At that moment, all four nodes stop answering.
    let mut run = Run::new(world, plan);
    run.before_action = |world| world.silent.extend(1..=4);
    let (world, _, _) = run.run_to_end();

    let message = world.first_wait.unwrap();
    assert!(message.contains("a member to answer: none has since"), "{message}");
    assert!(message.contains("this machine may be cut off"), "{message}");
    assert!(message.contains(address(&host(1)).as_str()), "it must quote a member's error: {message}");
    assert!(message.contains("stop the node that was just started on host h7 first"), "{message}");
}

#[test]
#[ignore = "slow"]
fn sends_fewer_requests_while_the_replicate_queues_grow() {
    enum Queues {
        Steady,
        Growing,
    }

    let count_requests = |queues: Queues| {
        let mut world = World::new(4);
        // Use enough ranges for several rounds of requests, before polling speeds up near the end.
        world.ranges = vec![world.ranges; 40].concat();
        let plan = make_plan_at(Pace::Full, &world, scale_in_of(&[4]));
        // Requests are answered but move nothing, so they are repeated.
        world.queue = Queue::Says(Enqueued::Processed);
        world.do_queues_grow = matches!(queues, Queues::Growing);

        let (world, end, _) = Run::new(world, plan).run_to_end();
        assert!(matches!(end, End::Done(_)), "{end:?}");
        world.requested_ranges.len()
    };

    let with_steady_queues = count_requests(Queues::Steady);
    let with_growing_queues = count_requests(Queues::Growing);

    assert!(with_growing_queues > 0, "the requests must not stop altogether");
    let is_at_most_half = with_growing_queues * 2 <= with_steady_queues;
    assert!(is_at_most_half, "{with_growing_queues} of {with_steady_queues}");
}

/// Adds a fifth node to a cluster with a replication factor of five, and asserts success. Returns the seconds
/// that it took, and the number of requests to process a range.
fn successful_scale_out_at(pace: Pace, queue: Queue) -> (i64, usize) {
    let mut world = World::new(4);
    world.factor = 5;
    let plan = make_plan_at(pace, &world, Goal::ScaleOut { hosts: vec![host(7)] });
    world.queue = queue;
    let began = world.now;

    let (world, end, _) = Run::new(world, plan).run_to_end();
    assert_world_matches_end(&world, LeavingNodes(&[]), JoiningHosts(&[7]), &end);
    assert!(matches!(end, End::Done(_)), "{end:?}");
    (world.now.duration_since(began).as_secs(), world.requested_ranges.len())
}

/// A fifth node joins, so ranges with a replication factor of five need two more replicas. `Pace::Server`
/// waits until KWDB gets to each range. The other paces ask its replicate queues to process ranges at once.
#[test]
fn requests_to_process_ranges_speed_up_a_scale_out() {
    let (unaided_secs, unaided_requests) = successful_scale_out_at(Pace::Server, Queue::Works);
    assert_eq!(unaided_requests, 0);

    for pace in [Pace::Tail, Pace::Full] {
        let (secs, asked) = successful_scale_out_at(pace, Queue::Works);
        assert!(secs < unaided_secs && asked > 0, "{pace:?}: {secs} s of {unaided_secs} s, {asked} asked");
    }
}

/// At `Pace::Full`, the operation asks KWDB's replicate queues to process ranges. KWDB also copies them
/// unasked.
#[test]
fn scale_out_succeeds_if_the_queues_ignore_its_requests() {
    for queue in [Queue::Silent, Queue::Denies, Queue::Says(Enqueued::Processed)] {
        let (_, requests) = successful_scale_out_at(Pace::Full, queue.clone());
        assert!(requests > 0, "{queue:?}");
    }
}

#[test]
fn scale_out_succeeds_without_requests_if_the_replicate_queues_are_unavailable() {
    let (_, requests) = successful_scale_out_at(Pace::Full, Queue::Absent);

    assert_eq!(requests, 0);
}

#[test]
fn a_stalled_decommission_quotes_the_servers_error() {
    let mut world = World::new(4);
    let plan = make_plan(&world, scale_in_of(&[4]));
    let server_error = "0 of 3 live stores are able to take a new replica for the range";
    world.does_allocator_run = false;
    world.queue = Queue::Says(Enqueued::Failed(server_error.into()));
    let replicas_left = world.replicas(4) as usize;

    let (_, end, _) = Run::new(world, plan).run_to_end();

    let End::Stopped(stopped) = end else { panic!("{end:?}") };
    let reported = stopped.evidence.iter().filter(|e| e.contains(server_error)).count();
    assert_eq!(stopped.reason, StopReason::Stalled, "{stopped:?}");
    assert_eq!(reported, replicas_left, "once for each replica: {:?}", stopped.evidence);
}

#[test]
fn refuses_to_start_and_lists_differences_if_the_cluster_changed_since_planning() {
    let world = World::new(5);
    let plan = make_plan(&world, scale_in_of(&[5]));
    let mut later = world;
    later.nodes.get_mut(&2).unwrap().up = false;

    let (after, end, records) = Run::new(later, plan).run_to_end();

    let End::Stopped(stopped) = end else { panic!("{end:?}") };
    assert_eq!(stopped.reason, StopReason::Refused);
    assert!(stopped.evidence.iter().any(|e| e.contains("node 2: class: was member, is dead")), "{stopped:?}");
    assert!(!records.iter().any(|r| matches!(r, Record::Intent { .. })), "no action has begun");
    assert!(!after.nodes[&5].is_marked, "node 5 must not be marked");
}

/// A member dies just after the checks at the start of the run (the preflight) have passed. Nothing has been
/// changed yet, so the operation refuses its outdated plan, and does not wait for the member.
#[test]
fn refuses_if_a_member_dies_between_the_preflight_and_the_first_action() {
    let world = World::new(5);
    let plan = make_plan(&world, scale_in_of(&[5]));

    // One mishap comes at each poll. The first poll is the preflight, and node 1 dies at the second.
    let (after, end, records) = Run::new(world, plan).run(&[Mishap::Nothing, Mishap::KillStaying]);

    let End::Stopped(stopped) = end else { panic!("{end:?}") };
    assert_eq!(stopped.reason, StopReason::Refused, "{stopped:?}");
    assert!(stopped.evidence.iter().any(|e| e.contains("node 1: class: was member, is dead")), "{stopped:?}");
    assert!(records.contains(&Record::Admitted), "the preflight had passed");
    assert!(!records.iter().any(|r| matches!(r, Record::Intent { .. })), "no action has begun");
    assert!(!after.nodes[&5].is_marked, "node 5 must not be marked");
}

/// One mishap comes at each poll. The first poll is the preflight. A member dies at the second, and is back
/// at the fifth, before the eight failed polls after which the plan would be refused.
#[test]
fn proceeds_if_a_member_that_died_after_the_preflight_returns_in_time() {
    let world = World::new(5);
    let plan = make_plan(&world, scale_in_of(&[5]));
    let script =
        [Mishap::Nothing, Mishap::KillStaying, Mishap::Nothing, Mishap::Nothing, Mishap::ReviveStaying];
    let (_, end, _) = Run::new(world, plan).run(&script);
    assert!(matches!(end, End::Done(_)), "{end:?}");
}

#[test]
fn undo_recommissions_the_node() {
    let world = World::new(4);
    let plan = make_plan(&world, scale_in_of(&[4]));

    // No replica moves, so the node is still decommissioning when the undo is requested.
    let polls_until_marked = 8;
    let mut mishaps = vec![Mishap::FreezeAllocator];
    mishaps.extend(vec![Mishap::Nothing; polls_until_marked]);
    mishaps.push(Mishap::RequestUndo);

    let (world, end, _) = Run::new(world, plan).run(&mishaps);

    assert!(matches!(end, End::Undone(_)), "{end:?}");
    assert!(!world.nodes[&4].is_marked && world.nodes[&4].up, "node 4 must be unmarked and running");
}

/// The executor crashes during its first action, the command that marks node 4 as decommissioning. The
/// command still takes effect later, so the undo must wait for it.
#[test]
fn undo_waits_for_a_decommission_command_in_flight() {
    // Each command takes effect within an action's deadline of 30 s.
    for seconds_in_flight in [1, 8, 29] {
        let world = World::new(4);
        let plan = make_plan(&world, scale_in_of(&[4]));

        let (world, end, records) =
            Run::new(world, plan).run(&[Mishap::CrashInNextActThenUndo(seconds_in_flight)]);

        assert!(matches!(end, End::Undone(_)), "{end:?}");
        assert_world_matches_end(&world, LeavingNodes(&[4]), JoiningHosts(&[]), &end);
        assert!(!world.nodes[&4].is_marked && world.nodes[&4].up, "node 4 must be unmarked and running");
        let is_recommission = |r: &&Record| matches!(r, Record::Intent { act: Act::Recommission { .. }, .. });
        assert_eq!(records.iter().filter(is_recommission).count(), 1, "the node is recommissioned once");
    }
}

/// The executor crashes during its first action, the decommission command, which messages call "the mark".
/// The command runs far beyond an action's deadline of 30 s, so the undo stops without claiming success.
#[test]
fn undo_times_out_if_the_decommission_command_keeps_running() {
    let world = World::new(4);
    let plan = make_plan(&world, scale_in_of(&[4]));
    let seconds_in_flight = 200;

    let (world, end, _) = Run::new(world, plan).run(&[Mishap::CrashInNextActThenUndo(seconds_in_flight)]);

    let End::Stopped(stopped) = end else { panic!("{end:?}") };
    assert_eq!(stopped.reason, StopReason::Deadline, "{stopped:?}");
    assert!(stopped.message.contains("the mark is still running after"), "{stopped:?}");
    assert!(!world.orphans.is_empty(), "the command is still in flight");
}

/// The executor crashes during the decommission command. The undo cannot check whether that command still
/// runs, so it waits as long as any action may take (`act_deadline`).
#[test]
fn wait_for_a_command_that_cannot_be_checked_does_not_time_the_undo_out() {
    let mut world = World::new(4);
    let mut plan = make_plan(&world, scale_in_of(&[4]));
    // `join_deadline` is also the time limit of an undo. The wait would use all of it up, if it counted.
    plan.policy.join_deadline = plan.policy.act_deadline;
    world.hides_running_actions = true;
    let seconds_in_flight = 8;

    let (world, end, _) = Run::new(world, plan).run(&[Mishap::CrashInNextActThenUndo(seconds_in_flight)]);

    assert!(matches!(end, End::Undone(_)), "{end:?}");
    assert!(!world.nodes[&4].is_marked && world.nodes[&4].up, "node 4 must be unmarked and running");
}

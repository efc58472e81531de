//! The members' answers lag behind a mark, or show a change that someone else has made.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale::core::policy::TIME_UNTIL_DEAD;
use kwdb_scale::core::ports::{DecommissionControl, MockReplicateQueue, PortError, PortErrorKind, Ports};
use kwdb_scale::core::rows::{Answer, Query, Rows};
use kwdb_scale::core::topology::{RangeId, StoreId};
use kwdb_scale::sim::{Call, Fault, Faulty, SimHost, Which, World};
use kwdb_scale::{Change, Cluster, ClusterBuilder, NodeId, Operation, Pace, StopReason};
use kwdb_scale_sim::model::{Cluster as Model, MembershipStatus};

use crate::large::PATIENCE;
use crate::stalls::early_stall;
use crate::switches::Switches as _;

/// The node that leaves.
const N5: NodeId = NodeId(5);
const LAG: Duration = Duration::from_secs(4);
const MINUTE: Duration = Duration::from_secs(60);

type Control = Arc<Faulty<dyn DecommissionControl>>;

fn with_edited_answers(world: &World, edit: impl Fn(&mut Answer) + Send + Sync + 'static) -> ClusterBuilder {
    let fault = Fault::Falsify(Arc::new(move |_: &Query, answer: &mut Answer| edit(answer)));
    let facts = Arc::new(Faulty::new(world, world.ports().facts).with(Call::Fetch, Which::All, fault));
    ClusterBuilder::simulated(world).ports(move |ports| Ports { facts: facts.clone(), ..ports })
}

fn with_action_at_every_query(world: &World, action: impl Fn() + Send + Sync + 'static) -> ClusterBuilder {
    with_edited_answers(world, move |_| action())
}

fn with_control(builder: ClusterBuilder, control: &Control) -> ClusterBuilder {
    let control = control.clone();
    builder.ports(move |ports| Ports { control: control.clone(), ..ports })
}

/// Returns the `decommissioning` flag of the leaving node, if this is an answer on liveness.
fn mark_in(answer: &mut Answer) -> Option<&mut bool> {
    let Rows::Liveness(rows) = &mut answer.rows else { return None };
    rows.iter_mut().find(|row| row.node_id == N5)?.decommissioning.as_mut()
}

#[derive(PartialEq)]
enum Mark {
    Set,
    Unset,
}

/// Returns an edit that keeps showing this state of the mark for `LAG` after it has ended.
fn keep_showing(state: Mark) -> impl Fn(&mut Answer) + Send + Sync {
    let old_flag = state == Mark::Set;
    let shown_until = Mutex::new(None);
    move |answer| {
        let now = answer.server_time;
        let Some(mark) = mark_in(answer) else { return };

        let mut until = shown_until.lock().unwrap();
        if *mark == old_flag {
            *until = Some(now + LAG);
        } else if Some(now) < *until {
            *mark = old_flag;
        }
    }
}

fn is_marked(model: &Model) -> bool {
    model.membership_status(N5) == Some(MembershipStatus::Decommissioning)
}

async fn start(builder: ClusterBuilder, change: Change) -> Operation {
    let cluster: Cluster = builder.build().await.unwrap();
    cluster.start(cluster.plan_within(change, PATIENCE).await.unwrap()).await.unwrap()
}

async fn run_and_log_for(time: Duration, world: &World, operation: &Operation) -> String {
    let until = world.now() + time;
    let mut events = operation.events();

    let mut text = String::new();
    while let Some(event) = events.next().await
        && world.now() < until
    {
        text.push_str(&format!("{event:?}\n"));
    }
    text
}

/// If a member fails while five shrink to four, KWDB drops live replicas. The operation's guard prevents
/// that: it recommissions the leaving node, which clears its decommission mark.
#[tokio::test(start_paused = true)]
async fn recommission_is_not_repeated_while_members_still_show_the_old_mark() {
    // n3 dies as soon as the leaving n5 is marked.
    let world = World::started(5);
    world.when(is_marked, |model| assert!(model.kill_node(&SimHost::numbered(3).address)));
    let call_counter = Arc::new(Faulty::new(&world, world.ports().control));

    // The members go on showing the mark for four seconds after it is cleared.
    let still_marked = keep_showing(Mark::Set);
    let builder = with_control(with_edited_answers(&world, still_marked), &call_counter);
    let operation = start(builder, Change::remove([N5]).pace(Pace::Server)).await;
    run_and_log_for(MINUTE, &world, &operation).await;
    assert_eq!(call_counter.count(Call::Recommission), 1);
}

#[tokio::test(start_paused = true)]
async fn repair_waits_for_the_effect_of_a_mark_that_has_reported_an_error() {
    let world = World::started(5);
    world.kill("n5");

    // The first mark takes effect but reports an error, and the members show it only seconds later.
    let fault = Fault::LoseAnswer(PortErrorKind::CommandFailed);
    let control = Arc::new(Faulty::new(&world, world.ports().control).with(Call::Mark, Which::Nth(1), fault));

    let not_yet_marked = keep_showing(Mark::Unset);
    let builder = with_control(with_edited_answers(&world, not_yet_marked), &control);
    let repair = start(builder, Change::remove([N5]).gone()).await;
    repair.wait().await.expect("the error of the mark must not stop the repair");
}

fn queue_that_records_times(world: &World, times: Arc<Mutex<Vec<Timestamp>>>) -> Arc<MockReplicateQueue> {
    let clock = world.clone();
    let mut queue = MockReplicateQueue::new();
    queue.expect_enqueue().returning(move |_, _, _, _| {
        times.lock().unwrap().push(clock.now());
        Err(PortError::new(PortErrorKind::Unreachable, "it is only recorded"))
    });
    Arc::new(queue)
}

/// Runs a removal of n5 for 20 s, and returns the times of its requests to move ranges. From the first
/// request on, `edit` changes the members' answers.
async fn times_of_move_requests_in_removal_of_n5(
    edit: impl Fn(&mut Answer) + Send + Sync + 'static,
) -> Vec<Timestamp> {
    let world = World::started(5);
    let requests = Arc::new(Mutex::new(Vec::new()));
    let requests_so_far = requests.clone();
    let builder = with_edited_answers(&world, move |answer| {
        if !requests_so_far.lock().unwrap().is_empty() {
            edit(answer);
        }
    });

    let queue = queue_that_records_times(&world, requests.clone());
    let builder = builder.ports(move |ports| Ports { queue: Some(queue.clone()), ..ports });
    let operation = start(builder, Change::remove([N5])).await;
    run_and_log_for(MINUTE / 3, &world, &operation).await;

    requests.lock().unwrap().clone()
}

/// The "mark" is the flag that shows that a node is being decommissioned.
#[tokio::test(start_paused = true)]
async fn scale_in_keeps_requesting_moves_while_every_member_shows_the_mark() {
    let leave_answers_unchanged = |_: &mut Answer| {};

    let times = times_of_move_requests_in_removal_of_n5(leave_answers_unchanged).await;

    let soon_after_first_request = times[0] + Duration::from_secs(4);
    assert!(times.iter().any(|at| *at >= soon_after_first_request), "{times:?}");
}

#[tokio::test(start_paused = true)]
async fn scale_in_stops_requesting_moves_once_a_member_no_longer_shows_the_mark() {
    // From the first request to move a range on, n4 answers that the leaving n5 is not being decommissioned.
    let hide_mark_on_n4 = |answer: &mut Answer| {
        if answer.gateway == SimHost::numbered(4).address
            && let Some(mark) = mark_in(answer)
        {
            *mark = false;
        }
    };

    let times = times_of_move_requests_in_removal_of_n5(hide_mark_on_n4).await;

    let soon_after_first_request = times[0] + Duration::from_secs(4);
    assert!(times.iter().all(|at| *at < soon_after_first_request), "{times:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn range_that_keeps_a_surplus_replica_stops_the_removal_only_after_the_stall_time() {
    let world = World::started(5);

    // Range 1 shrinks from five replicas to three, but seems to stay at four.
    let builder = with_edited_answers(&world, |answer| {
        let Rows::Ranges(ranges) = &mut answer.rows else { return };
        if let Some(range) =
            ranges.iter_mut().find(|range| range.range_id == RangeId(1) && range.replicas.len() == 3)
        {
            range.replicas = (1..=4).map(StoreId).collect();
        }
    });

    let began = world.now();
    let operation = start(builder.policy(early_stall()), Change::remove([N5])).await;
    assert_eq!(operation.wait().await.unwrap_err().reason(), Some(StopReason::Stalled));
    assert!(world.now() >= began + operation.ledger().plan.policy.stall_after);
}

#[tokio::test(start_paused = true)]
async fn repair_of_a_node_that_died_during_its_upgrade_waits_until_kwdb_accepts_the_mark() {
    let world = World::started(5);

    // n5 dies during its upgrade. KWDB then rejects all marks until
    // `server.time_until_store_dead` has passed.
    world.cluster().begin_upgrade(N5);
    world.kill("n5");
    let control = Arc::new(Faulty::new(&world, world.ports().control));

    let builder = with_control(ClusterBuilder::simulated(&world), &control);
    start(builder, Change::remove([N5]).gone()).await.wait().await.unwrap();

    assert_eq!(control.count(Call::Mark), 1, "the first mark must be late enough to succeed");
}

#[tokio::test(start_paused = true)]
async fn repair_reports_that_someone_else_has_raised_the_setting_that_it_lowered() {
    let world = World::started(3);
    world.add_host(SimHost::numbered(4));
    world.kill("n3");
    world.advance(3 * MINUTE);

    // The repair lowers `server.time_until_store_dead`, and someone else keeps resetting it to the higher
    // default.
    let rival = world.clone();
    let builder =
        with_action_at_every_query(&world, move || drop(rival.cluster().reset_setting(TIME_UNTIL_DEAD)));
    let operation = start(builder, Change::replace(["n3"], ["n4"]).gone()).await;

    // The repair gives up on the setting with the note "someone else has raised <setting>".
    let events = run_and_log_for(MINUTE, &world, &operation).await;
    assert!(events.contains("someone else has raised"), "{events}");
}

#[tokio::test(start_paused = true)]
async fn scale_in_does_not_report_the_host_of_its_stopped_node_as_unreachable() {
    let world = World::started(4);
    let operation = start(ClusterBuilder::simulated(&world), Change::remove(["n4"])).await;

    // The scale-in stops the node on n4, but the host itself stays reachable.
    let events = run_and_log_for(60 * MINUTE, &world, &operation).await;
    assert!(events.contains("is removed"), "{events}");
    assert!(!events.contains("does not answer"), "{events}");
}

//! The life cycle of operations: planning, starting, stopping, resuming and undoing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use kwdb_scale::core::assess::{Finding, Severity};
use kwdb_scale::core::execute::{Act, End, Progress, StopReason};
use kwdb_scale::core::ports::{Journals as _, NodeLifecycle, PortErrorKind};
use kwdb_scale::core::topology::{NodeClass, NodeId};
use kwdb_scale::sim::{MemJournals, SimHost, World};
use kwdb_scale::{Change, Cluster, ClusterBuilder, Cure, Error, Event, Operation, Plan, Why};
use kwdb_scale_sim::memory::{Call, Fault, Faulty, Which};
use kwdb_scale_sim::model::TableSpec;

use crate::switches::Switches as _;

const PATIENCE: Duration = Duration::from_secs(600);
const TIME_TO_SETTLE: Duration = Duration::from_secs(600);

fn five_members_and_empty_n6() -> World {
    let world = World::started(5);
    world.add_host(SimHost::numbered(6));
    world
}

async fn plan(cluster: &Cluster, change: Change) -> Plan {
    cluster.plan_within(change, PATIENCE).await.unwrap()
}

/// Starts removing node 5, and returns once it is marked as decommissioning.
async fn start_removing_n5(cluster: &Cluster) -> Operation {
    remove_until_marked(cluster, &["n5"]).await
}

/// Starts removing `hosts`, and returns when the first step has marked them as decommissioning.
async fn remove_until_marked(cluster: &Cluster, hosts: &[&str]) -> Operation {
    let operation = cluster.start(plan(cluster, Change::remove(hosts.iter().copied())).await).await.unwrap();
    let mut events = operation.events();
    while let Some(event) = events.next().await {
        if matches!(&event, Event::Progress { progress: Progress::StepDone { step: 1, .. }, .. }) {
            return operation;
        }
    }
    panic!("it ended: {:?}", operation.wait().await)
}

async fn wait_until_n6_listens(world: &World, operation: &Operation) {
    while !world.cluster().listening(&SimHost::numbered(6).address) {
        assert_eq!(operation.snapshot().end, None);
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn events_begin_with_a_snapshot_of_the_operation() {
    let cluster = Cluster::simulated(&five_members_and_empty_n6());

    let operation = cluster.start(plan(&cluster, Change::add(["n6"])).await).await.unwrap();
    let mut events = operation.events();
    let Some(Event::Snapshot(first)) = events.next().await else { panic!("the snapshot comes first") };
    assert_eq!(first.goal, "scale-out by n6");
    assert_eq!(first.step, 0, "no step has begun");
    assert_eq!(first.end, None);
}

#[tokio::test]
async fn finished_scale_out_reports_the_node_that_joined() {
    let cluster = Cluster::simulated(&five_members_and_empty_n6());
    let operation = cluster.start(plan(&cluster, Change::add(["n6"])).await).await.unwrap();

    let proof = operation.wait().await.unwrap();
    assert!(proof.to_string().starts_with("done:\n  n6 joined as node 6"), "{proof}");

    assert_eq!(operation.ledger().joined.values().copied().collect::<Vec<_>>(), [NodeId(6)]);
}

#[tokio::test]
async fn subscriber_after_the_end_receives_only_the_final_snapshot() {
    let cluster = Cluster::simulated(&five_members_and_empty_n6());
    let operation = cluster.start(plan(&cluster, Change::add(["n6"])).await).await.unwrap();
    operation.wait().await.unwrap();

    let mut late = operation.events();
    let Some(Event::Snapshot(last)) = late.next().await else { panic!("the snapshot comes first") };
    assert!(matches!(last.end, Some(End::Done(_))));
    assert!(late.next().await.is_none());
}

#[tokio::test]
async fn history_shows_who_started_each_operation() {
    let cluster = Cluster::simulated(&five_members_and_empty_n6());
    let operation = cluster.start(plan(&cluster, Change::add(["n6"])).await).await.unwrap();
    operation.wait().await.unwrap();

    let named_plan = plan(&cluster, Change::remove([NodeId(6)])).await.by("张伟 / night shift");
    let operation = cluster.start(named_plan).await.unwrap();
    operation.wait().await.unwrap();
    assert!(cluster.unfinished().await.unwrap().is_empty());

    // The history shows the name that was passed to `by`, or else `user@machine`.
    let history = cluster.history().await.unwrap();
    let [scale_in, scale_out] = history.operations().collect::<Vec<_>>().try_into().unwrap();
    assert_eq!(scale_in.by(), Some("张伟 / night shift"));
    assert!(scale_out.by().is_some_and(|by| by.contains('@')), "{:?}", scale_out.by());
}

#[tokio::test]
async fn operation_id_is_ascii_even_if_the_name_of_the_operator_is_not() {
    let cluster = Cluster::simulated(&five_members_and_empty_n6());
    let named_plan = plan(&cluster, Change::remove(["n5"])).await.by("张伟 / night shift");
    cluster.start(named_plan).await.unwrap().wait().await.unwrap();

    assert!(cluster.history().await.unwrap().last().unwrap().id().is_ascii());
}

#[tokio::test]
async fn history_has_the_times_of_an_operation_and_of_its_steps() {
    let cluster = Cluster::simulated(&five_members_and_empty_n6());
    let operation = cluster.start(plan(&cluster, Change::add(["n6"])).await).await.unwrap();
    operation.wait().await.unwrap();
    let Some(Event::Snapshot(last)) = operation.events().next().await else {
        panic!("the snapshot comes first")
    };

    let history = cluster.history().await.unwrap();
    let scale_out = history.last().unwrap();
    assert_eq!(scale_out.ended(), last.ended);
    assert_eq!(Some(scale_out.duration()), last.duration());

    let steps = scale_out.steps();
    assert_eq!(steps.len(), scale_out.ledger().plan.steps.len());
    assert!(steps.iter().all(|step| step.ended.is_some_and(|ended| ended >= step.began)), "{steps:?}");
    let sum: SignedDuration = steps.iter().map(|step| step.took).sum();
    assert!(sum <= scale_out.duration(), "{sum} of {}", scale_out.duration());
    assert!(sum.is_positive(), "{sum} of {}", scale_out.duration());
}

#[tokio::test]
async fn stopping_an_operation_cancels_it_with_the_advice_to_resume() {
    let cluster = Cluster::simulated(&five_members_and_empty_n6());

    let stopped = start_removing_n5(&cluster).await.stop().await.unwrap_err();
    assert_eq!(stopped.reason(), Some(StopReason::Cancelled));
    assert!(stopped.cures().contains(&Cure::Resume(stopped.id().to_owned())));
}

#[tokio::test]
async fn stopped_operation_is_listed_as_paused_in_the_middle_of_a_step() {
    let cluster = Cluster::simulated(&five_members_and_empty_n6());
    let stopped = start_removing_n5(&cluster).await.stop().await.unwrap_err();

    let [paused] = cluster.unfinished().await.unwrap().try_into().unwrap();
    assert_eq!(paused.why(), Why::Paused);
    assert_eq!(paused.past().id(), stopped.id());

    let past = paused.past();
    assert_eq!(past.ended(), Some(past.last_record()), "the stop is the last record");
    let stopped_step = past.steps().last().unwrap();
    assert!(stopped_step.ended.is_none(), "{:?}", past.steps());
}

#[tokio::test]
async fn resuming_finishes_the_same_operation_in_a_new_run() {
    let world = five_members_and_empty_n6();
    let cluster = Cluster::simulated(&world);
    start_removing_n5(&cluster).await.stop().await.unwrap_err();
    let [paused] = cluster.unfinished().await.unwrap().try_into().unwrap();
    let before = paused.past().clone();

    let ten_hours = Duration::from_secs(10 * 3600);
    world.advance(ten_hours);
    let resumed = paused.resume().await.unwrap();
    resumed.wait().await.unwrap();
    assert!(cluster.unfinished().await.unwrap().is_empty());

    let snapshot = resumed.snapshot();
    // `began` is the start of the operation, and `since` that of this run.
    assert!(snapshot.since > snapshot.began);
    assert_eq!(snapshot.began, before.began());
}

#[tokio::test]
async fn history_shows_when_and_by_whom_an_operation_was_resumed() {
    let world = five_members_and_empty_n6();
    let cluster = Cluster::simulated(&world);
    start_removing_n5(&cluster).await.stop().await.unwrap_err();
    let [paused] = cluster.unfinished().await.unwrap().try_into().unwrap();
    let before = paused.past().clone();
    assert!(before.resumed().is_empty());

    world.advance(Duration::from_secs(10 * 3600));
    paused.resume().await.unwrap().wait().await.unwrap();

    let history = cluster.history().await.unwrap();
    let after = history.operations().next().unwrap();
    let [resumption] = after.resumed() else { panic!("{:?}", after.resumed()) };
    assert!(resumption.at > before.last_record());
    // The default name is `user@machine`.
    assert!(resumption.by.as_ref().is_some_and(|by| by.contains('@')), "{resumption:?}");
}

#[tokio::test]
async fn duration_of_an_operation_omits_the_time_while_it_is_paused() {
    let world = five_members_and_empty_n6();
    let cluster = Cluster::simulated(&world);
    start_removing_n5(&cluster).await.stop().await.unwrap_err();
    let [paused] = cluster.unfinished().await.unwrap().try_into().unwrap();
    let before = paused.past().clone();

    let ten_hours = Duration::from_secs(10 * 3600);
    world.advance(ten_hours);
    paused.resume().await.unwrap().wait().await.unwrap();

    let history = cluster.history().await.unwrap();
    let after = history.operations().next().unwrap();
    assert!(after.duration() > before.duration(), "the second run counts");
    assert!(
        after.duration() < SignedDuration::try_from(ten_hours).unwrap(),
        "the time between the runs does not count"
    );
}

/// Returns a runtime for one life of a service. Dropping it simulates a crash.
fn service_runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

/// Dropping the runtime simulates a killed process: the task ends without recording anything.
#[test]
fn crashed_operation_is_listed_as_interrupted_and_can_be_undone() {
    let cluster = Cluster::simulated(&five_members_and_empty_n6());
    let runtime_before_crash = service_runtime();
    let operation = runtime_before_crash.block_on(start_removing_n5(&cluster));
    drop(runtime_before_crash);

    service_runtime().block_on(async {
        let stopped = operation.wait().await.unwrap_err();
        assert!(stopped.to_string().contains("its journal is intact"), "{stopped}");
        let [interrupted] = cluster.unfinished().await.unwrap().try_into().unwrap();
        assert_eq!(interrupted.why(), Why::Interrupted);

        let undone = interrupted.undo().await.unwrap().wait().await.unwrap();
        let report = undone.to_string();
        assert!(report.starts_with("undone:\n"), "{report}");
        assert!(report.contains("recommissioned n5 (node 5)"), "{report}");
        assert!(cluster.unfinished().await.unwrap().is_empty());
        let observation = cluster.observe().await.unwrap();
        assert!(observation.nodes.values().all(|node| node.decommissioning.known() == Some(&false)));
    });
}

async fn wait_until_it_starts_a_node(events: &mut kwdb_scale::Events) {
    loop {
        let event = events.next().await.unwrap();
        if matches!(event, Event::Progress { progress: Progress::Acting { act: Act::Start { .. } }, .. }) {
            return;
        }
    }
}

/// The service crashes while it adds n6. A new plan for n6 is refused, and its only cure is to resume. It
/// must not advise stopping or clearing the node that the interrupted operation has started.
#[test]
fn crash_during_a_join_is_cured_by_resuming() {
    let world = five_members_and_empty_n6();
    let runtime_before_crash = service_runtime();

    runtime_before_crash.block_on(async {
        let cluster = Cluster::simulated(&world);
        let operation = cluster.start(plan(&cluster, Change::add(["n6"])).await).await.unwrap();
        let mut events = operation.events();
        wait_until_it_starts_a_node(&mut events).await;
        // Crash after the node has started, but before the journal records that.
        wait_until_n6_listens(&world, &operation).await;
    });

    drop(runtime_before_crash);
    service_runtime().block_on(async {
        // A new handle simulates the restarted service.
        let cluster = Cluster::simulated(&world);
        let [interrupted] = cluster.unfinished().await.unwrap().try_into().unwrap();

        let refused = cluster.plan(Change::add(["n6"])).await.unwrap_err();
        assert_eq!(refused.cures(), [Cure::Resume(interrupted.past().id().to_owned())], "{refused}");
        interrupted.resume().await.unwrap().wait().await.unwrap();
    });
}

#[tokio::test]
async fn undo_keeps_a_node_that_joined_and_then_died_as_a_member() {
    let world = five_members_and_empty_n6();
    let address = SimHost::numbered(6).address;
    let cluster = Cluster::simulated(&world);
    let operation = cluster.start(plan(&cluster, Change::add(["n6"])).await).await.unwrap();
    wait_until_n6_listens(&world, &operation).await;
    operation.stop().await.unwrap_err();
    assert!(operation.ledger().joined.is_empty(), "the operation has not seen the join yet");

    // The node joins unobserved, and then dies.
    world.advance(Duration::from_secs(60));
    assert!(world.cluster().kill_node(&address));
    let until_seen_down = Duration::from_secs(60);
    world.advance(until_seen_down);

    let undone = operation.undo().await.unwrap().to_string();
    assert!(undone.contains("node 6 on host n6 has joined and stays a member"), "{undone}");
    assert!(!undone.contains("empty"), "it must not advise emptying a member's store: {undone}");
}

#[tokio::test]
async fn undo_does_not_recommission_an_empty_node_that_is_down() {
    let world = World::started(7);
    let cluster = Cluster::simulated(&world);
    let operation = remove_until_marked(&cluster, &["n6", "n7"]).await;
    operation.stop().await.unwrap_err();

    // Both nodes become empty, and then n7 dies.
    world.advance(Duration::from_secs(3600));
    assert!(world.cluster().kill_node(&SimHost::numbered(7).address));
    let until_seen_down = Duration::from_secs(60);
    world.advance(until_seen_down);

    let undone = operation.undo().await.unwrap().to_string();
    let nodes = cluster.observe().await.unwrap().nodes;
    assert_eq!([6, 7].map(|id| nodes[&NodeId(id)].class), [NodeClass::Member, NodeClass::Removed]);
    assert!(undone.contains("n7 (node 7) is down and holds no data: it stays removed"), "{undone}");
}

#[tokio::test]
async fn wait_returns_an_error_if_the_operation_was_undone() {
    let cluster = Cluster::simulated(&five_members_and_empty_n6());
    let operation = start_removing_n5(&cluster).await;

    operation.undo().await.unwrap();
    let stopped = operation.wait().await.unwrap_err();
    assert!(matches!(stopped.end(), End::Undone(_)), "{stopped}");
    assert!(stopped.reason().is_none(), "{stopped}");
}

#[tokio::test]
async fn handle_can_undo_its_stopped_operation_once_the_lock_is_free() {
    let cluster = Cluster::simulated(&five_members_and_empty_n6());
    let operation = start_removing_n5(&cluster).await;
    operation.stop().await.unwrap_err();

    let held = cluster.ports().lock.acquire("a colleague").await.unwrap();
    let barred = operation.undo().await.unwrap_err();
    assert!(matches!(barred.error(), Some(Error::Busy(_))), "{barred}");
    assert!(matches!(barred.cures()[..], [Cure::Wait(_)]));
    assert!(!operation.snapshot().undoing);
    drop(held);

    // A service must be able to spawn the undo as a task.
    let undone = tokio::spawn(async move { operation.undo().await }).await.unwrap().unwrap();
    assert_eq!(undone.to_json().get("undone"), Some(&true.into()));
    assert!(cluster.unfinished().await.unwrap().is_empty());
    let observation = cluster.observe().await.unwrap();
    assert!(observation.nodes.values().all(|node| node.decommissioning.known() == Some(&false)));
}

#[test]
fn debug_output_of_an_error_is_its_message() {
    let error = Plan::from_json("{}").unwrap_err();
    assert_eq!(format!("{error:?}"), error.to_string(), "`main` prints errors with `Debug`");
}

#[tokio::test]
async fn debug_output_of_a_stopped_operation_is_its_message() {
    let cluster = Cluster::simulated(&five_members_and_empty_n6());
    let stopped = start_removing_n5(&cluster).await.stop().await.unwrap_err();
    assert_eq!(format!("{stopped:?}"), stopped.to_string(), "`main` prints errors with `Debug`");
}

#[test]
fn error_for_a_missing_cluster_file_keeps_its_io_error() {
    let error = kwdb_scale::ClusterSpec::read("no/such/cluster.toml").unwrap_err();
    assert_eq!(error.io_error().map(std::io::Error::kind), Some(std::io::ErrorKind::NotFound));
}

#[tokio::test]
async fn second_operation_is_refused_as_busy() {
    let cluster = Cluster::simulated(&five_members_and_empty_n6());
    let second = plan(&cluster, Change::add(["n6"])).await;
    let running = start_removing_n5(&cluster).await;

    let busy = cluster.start(second).await.unwrap_err();
    assert!(matches!(busy, Error::Busy(_)), "{busy}");
    assert!(busy.to_string().contains("scale-in"), "{busy}");
    running.wait().await.unwrap();
}

#[tokio::test]
async fn refusal_for_too_few_members_has_findings_and_a_task_for_a_person() {
    let cluster = Cluster::simulated(&World::started(3));

    let refused = cluster.plan(Change::remove(["n3"])).await.unwrap_err();

    assert!(refused.to_json()["findings"].as_array().is_some_and(|findings| !findings.is_empty()));
    assert!(refused.cures().iter().any(|cure| matches!(cure, Cure::Person(_))), "{refused}");
}

#[tokio::test]
async fn refusal_writes_no_journal() {
    let cluster = Cluster::simulated(&World::started(3));
    cluster.plan(Change::remove(["n3"])).await.expect_err("three members must remain");
    assert_eq!(cluster.history().await.unwrap().operations().count(), 0);
}

#[tokio::test]
async fn debug_output_of_a_refusal_is_its_message() {
    let cluster = Cluster::simulated(&World::started(3));
    let refused = cluster.plan(Change::remove(["n3"])).await.expect_err("three members must remain");
    assert_eq!(format!("{refused:?}"), refused.to_string(), "`main` prints errors with `Debug`");
}

#[tokio::test]
async fn refusal_to_replace_a_dead_node_offers_a_change_that_works() {
    let world = five_members_and_empty_n6();
    world.advance(TIME_TO_SETTLE);
    let cluster = Cluster::simulated(&world);
    world.cluster().kill_node(&SimHost::numbered(4).address);
    let time_to_count_as_down = Duration::from_secs(60);
    world.advance(time_to_count_as_down);

    // The change is refused because it does not state that n4 is gone. Its cure is a change that does.
    let refused = cluster.plan(Change::replace(["n4"], ["n6"])).await.unwrap_err();
    let cures = refused.cures();
    let cure = cures
        .iter()
        .find_map(|cure| if let Cure::PlanIfGone(change) = cure { Some(change.clone()) } else { None });

    let operation = cluster.start(plan(&cluster, cure.unwrap()).await).await.unwrap();
    operation.wait().await.unwrap();
    assert_eq!(cluster.history().await.unwrap().operations().count(), 1, "the refusal is not recorded");
}

#[tokio::test]
async fn empty_plan_completes_without_a_journal() {
    let cluster = Cluster::simulated(&five_members_and_empty_n6());
    let plan = cluster.plan(Change::members(["n1", "n2", "n3", "n4", "n5"])).await.unwrap();
    assert!(plan.is_empty());

    let proof = cluster.start(plan).await.unwrap().wait().await.unwrap();
    assert!(proof.lines().is_empty());
    assert_eq!(cluster.history().await.unwrap().operations().count(), 0);
}

#[tokio::test]
async fn custom_check_can_refuse_both_planning_and_starting() {
    let world = five_members_and_empty_n6();
    let is_frozen = Arc::new(AtomicBool::new(true));
    let seen_by_check = is_frozen.clone();
    let builder = ClusterBuilder::simulated(&world).check(move |_, _| {
        if seen_by_check.load(Ordering::Relaxed) {
            vec![Finding::new("freeze", Severity::Refuse, "no changes before the holidays")]
        } else {
            Vec::new()
        }
    });
    let cluster = builder.build().await.unwrap();

    let refused = cluster.plan_within(Change::add(["n6"]), PATIENCE).await.unwrap_err();
    assert!(refused.to_string().contains("holidays"), "{refused}");

    is_frozen.store(false, Ordering::Relaxed);
    let plan = plan(&cluster, Change::add(["n6"])).await;

    // The custom check runs again when the plan is started.
    is_frozen.store(true, Ordering::Relaxed);
    let refused = cluster.start(plan.clone()).await.unwrap_err();
    assert!(refused.to_string().contains("holidays"), "{refused}");

    is_frozen.store(false, Ordering::Relaxed);
    cluster.start(plan).await.unwrap().wait().await.unwrap();
}

#[tokio::test]
async fn handles_with_different_options_share_custom_journals() {
    let journals = Arc::new(MemJournals::default());
    let world = five_members_and_empty_n6();
    let builder = || ClusterBuilder::simulated(&world).journals(journals.clone());
    let cluster = builder().build().await.unwrap();

    let operation = cluster.start(plan(&cluster, Change::add(["n6"])).await).await.unwrap();
    operation.wait().await.unwrap();

    // The second handle differs in one option: it turns the warnings of two checks into refusals.
    let strict = builder().refuse(&["disk-unknown", "disk-projected"]).build().await.unwrap();
    assert_eq!(strict.history().await.unwrap().operations().count(), 1, "the journals are shared");
}

#[tokio::test]
#[ignore = "slow"]
async fn member_that_dies_during_a_scale_in_can_be_replaced_after_the_undo() {
    let world = five_members_and_empty_n6();
    world.advance(TIME_TO_SETTLE);
    let cluster = Cluster::simulated(&world);
    let operation = start_removing_n5(&cluster).await;

    // n2 dies, which stops the scale-in.
    world.cluster().kill_node(&SimHost::numbered(2).address);
    let stopped = operation.wait().await.unwrap_err();
    // `GateClosed` means that the cluster does not meet the conditions for continuing.
    assert_eq!(stopped.reason(), Some(StopReason::GateClosed), "{stopped}");
    assert!(stopped.to_string().contains("restart it with its existing store; then resume"), "{stopped}");

    // Some ranges stay under-replicated after the undo, which must not prevent the replacement.
    let [scale_in] = cluster.unfinished().await.unwrap().try_into().unwrap();
    scale_in.undo().await.unwrap().wait().await.unwrap();

    let replacement = plan(&cluster, Change::replace(["n2"], ["n6"]).gone()).await;
    cluster.start(replacement).await.unwrap().wait().await.unwrap();

    let second_scale_in = plan(&cluster, Change::remove(["n5"])).await;
    cluster.start(second_scale_in).await.unwrap().wait().await.unwrap();
}

#[tokio::test]
async fn configuration_from_code_requires_a_journal_directory() {
    let spec =
        || kwdb_scale::ClusterSpec::insecure("north", [kwdb_scale::HostSpec::local("n1", "10.0.0.1:26257")]);
    let error = Cluster::builder(spec()).build().await.unwrap_err();
    assert!(error.to_string().contains("ClusterBuilder::directory"), "{error}");

    let cluster = Cluster::builder(spec()).directory("/srv/keeper").build().await.unwrap();
    assert_eq!(cluster.journal_directory().unwrap().to_str(), Some("/srv/keeper/kwscale-journal/north"));
}

/// The password file may be a pipe, which can be read only once.
#[test]
fn password_file_is_read_only_once() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("cluster.toml");
    let pipe = dir.path().join("pipe");
    let text = r#"
        [cluster]
        secure = true
        certs = "none"
        seeds = ["127.0.0.1:1"]

        [sql]
        password_file = "pipe"
    "#;
    std::fs::write(&file, text).unwrap();

    // The pipe gives the password once. A second read would block for ever.
    assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    std::thread::spawn(move || std::fs::write(pipe, "hunter2\n"));

    // Open the cluster in a thread, so that a blocked read cannot hang the test.
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        sender.send(service_runtime().block_on(Cluster::open(&file)).unwrap_err().to_string())
    });

    // The password was read, and only the missing certificates make the opening fail.
    let error = receiver.recv_timeout(Duration::from_secs(60)).expect("the opening must not block");
    assert!(error.contains("none/ca.crt"), "{error}");
}

/// `docs/cluster.toml` is valid, so opening it fails only because its certificates do not exist here.
#[tokio::test]
async fn example_file_in_the_docs_lacks_only_its_certificates() {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/cluster.toml");
    let hosts = std::fs::read_to_string(file).unwrap().matches("\n[[host]]").count();
    assert!(hosts >= 4, "the example shows a whole cluster");

    let error = Cluster::open(file).await.unwrap_err().to_string();
    assert!(error.contains("docs/certs/ca.crt' cannot be read"), "{error}");
}

/// Creates a table whose ranges take 200 s each to copy, and gives them time to spread.
fn add_table_that_moves_slowly(world: &World) {
    let bytes_per_range = 200 * world.cluster().config().timings.snapshot_bytes_per_second;
    let table = TableSpec { bytes_per_range, ..TableSpec::new("app", "large", 12) };
    world.cluster().create_table(table).unwrap();
    world.advance(Duration::from_secs(4 * 3600));
}

#[tokio::test]
async fn second_removal_is_told_to_resume_a_stopped_one_but_to_wait_for_a_running_one() {
    let world = five_members_and_empty_n6();
    // The leaving node must hold data throughout the test.
    add_table_that_moves_slowly(&world);
    let cluster = Cluster::simulated(&world);
    let cures_for_removing_n4 = async || match cluster.plan(Change::remove(["n4"])).await {
        Err(Error::Refused(refusal)) => refusal.cures,
        other => panic!("two removals at once: {other:?}"),
    };

    // While the first removal is stopped, the cure for a second one is to resume it.
    start_removing_n5(&cluster).await.stop().await.unwrap_err();
    let [unfinished] = cluster.unfinished().await.unwrap().try_into().unwrap();
    assert_eq!(cures_for_removing_n4().await[0], Cure::Resume(unfinished.past().id().to_owned()));

    // While it runs, the cure is to wait.
    let operation = unfinished.resume().await.unwrap();
    assert_eq!(cluster.running().unwrap().unwrap().id, operation.id());
    assert!(cluster.unfinished().await.unwrap().is_empty(), "a running operation is not listed");
    let cures = cures_for_removing_n4().await;
    assert!(cures.iter().any(|cure| matches!(cure, Cure::Wait(_))), "{cures:?}");
    assert!(!cures.iter().any(|cure| matches!(cure, Cure::Recommission(_))), "{cures:?}");
}

#[tokio::test]
async fn misspelled_check_name_is_rejected_with_a_suggestion() {
    let world = five_members_and_empty_n6();

    let error =
        ClusterBuilder::simulated(&world).refuse(&["disk-unknwon"]).build().await.unwrap_err().to_string();
    assert!(error.contains("did you mean disk-unknown?"), "{error}");
}

#[tokio::test]
async fn cure_of_a_custom_check_is_offered_as_a_task_for_a_person() {
    let world = five_members_and_empty_n6();
    let office_hours_check =
        |_: &_, _: &_| vec![Finding::new("office-hours", Severity::Refuse, "it is day").cure("wait")];
    let cluster = ClusterBuilder::simulated(&world).check(office_hours_check).build().await.unwrap();
    let Err(Error::Refused(refusal)) = cluster.plan(Change::add(["n6"])).await else {
        panic!("the check refuses")
    };
    assert_eq!(refusal.cures, [Cure::Person("wait".to_owned())]);
}

#[tokio::test]
async fn planning_a_replacement_waits_until_the_node_counts_as_dead() {
    let world = World::started(3);
    world.add_host(SimHost::numbered(4));
    assert!(world.kill("n3"));

    // n3 has only just died, and still counts as live for some seconds, so the plan needs patience.
    let repair = Change::replace(["n3"], ["n4"]).gone();
    let plan = Cluster::simulated(&world).plan_within(repair, Duration::from_secs(120)).await.unwrap();

    assert_eq!(plan.gone(), [NodeId(3)]);
}

/// A node that starts after n3 has died takes n3 for dead only after `server.time_until_store_dead`. The
/// check `gone-known` reports that delay.
#[tokio::test]
async fn plan_reports_a_delay_for_replacing_a_dead_node_but_not_for_removing_it() {
    let world = five_members_and_empty_n6();
    world.advance(TIME_TO_SETTLE);
    assert!(world.kill("n3"));
    let cluster = Cluster::simulated(&world);

    let removal = plan(&cluster, Change::remove(["n3"]).gone()).await;
    let replacement = plan(&cluster, Change::replace(["n3"], ["n6"]).gone()).await;

    let reports_delay = |plan: &Plan| plan.findings.iter().any(|finding| finding.check == "gone-known");
    assert!(!reports_delay(&removal), "{removal}");
    assert!(reports_delay(&replacement), "{replacement}");
}

/// Returns the time at which the import ends.
fn block_changes_by_an_import_for(world: &World, duration: SignedDuration) -> Timestamp {
    let job = world.cluster().add_job("IMPORT", "running", "IMPORT INTO t");
    let import_ends = world.now() + duration;
    world.at(import_ends, move |cluster| cluster.set_job_status(job, "succeeded"));
    import_ends
}

async fn cluster_that_counts_host_calls(world: &World) -> (Cluster, Arc<Faulty<dyn NodeLifecycle>>) {
    // Without any fault, this wrapper only counts the calls.
    let hosts = Arc::new(Faulty::new(world, world.ports().lifecycle));
    let counted = Arc::clone(&hosts);
    let builder = ClusterBuilder::simulated(world).ports(move |mut ports| {
        ports.lifecycle = counted.clone();
        ports
    });
    (builder.build().await.unwrap(), hosts)
}

#[tokio::test]
async fn planning_that_gives_up_inspects_hosts_only_before_and_after_its_wait() {
    let world = five_members_and_empty_n6();
    block_changes_by_an_import_for(&world, SignedDuration::from_mins(2));
    let (cluster, host_calls) = cluster_that_counts_host_calls(&world).await;

    let planned = cluster.plan_within(Change::remove(["n5"]), Duration::from_secs(60)).await;

    let Err(Error::Refused(refusal)) = &planned else { panic!("{planned:?}") };
    assert!(refusal.reasons().all(|finding| finding.check == "jobs"), "{refusal}");
    assert_eq!(host_calls.count(Call::Inspect), 2 * 5, "twice for each of the five members");
}

#[tokio::test]
async fn planning_that_outlasts_an_import_inspects_hosts_only_before_and_after_its_wait() {
    let world = five_members_and_empty_n6();
    let import_ends = block_changes_by_an_import_for(&world, SignedDuration::from_mins(2));
    let (cluster, host_calls) = cluster_that_counts_host_calls(&world).await;

    let plan = cluster.plan_within(Change::remove(["n5"]), PATIENCE).await.unwrap();

    assert!(!plan.is_empty());
    let within_one_poll = import_ends..=import_ends + cluster.policy().poll;
    assert!(within_one_poll.contains(&world.now()), "{}", world.now());
    assert_eq!(host_calls.count(Call::Inspect), 2 * 5, "twice for each of the five members");
}

fn freeze_n2_until_it_counts_as_down(world: &World) {
    world.cluster().freeze(&SimHost::numbered(2).address);
    world.advance(Duration::from_secs(60));
}

async fn refusal_for_too_few_members(cluster: &Cluster, change: Change) -> Finding {
    let Err(Error::Refused(refusal)) = cluster.plan(change).await else { panic!("not refused") };
    refusal.reasons().find(|finding| finding.check == "members-remain").unwrap().clone()
}

#[tokio::test]
async fn planning_waits_for_a_down_member_whose_return_would_allow_the_change() {
    let world = World::started(4);
    freeze_n2_until_it_counts_as_down(&world);
    let cluster = Cluster::simulated(&world);

    // Three members must remain, which is possible only with n2.
    let too_few = refusal_for_too_few_members(&cluster, Change::remove(["n3"])).await;
    assert_eq!(too_few.cure.as_deref(), Some("bring back the members that are down"));

    let n2_returns = world.now() + PATIENCE / 2;
    world.at(n2_returns, |cluster| assert!(cluster.thaw(&SimHost::numbered(2).address)));
    let planned = cluster.plan_within(Change::remove(["n3"]), PATIENCE).await;

    assert!(planned.is_ok(), "{planned:?}");
    assert!(world.now() >= n2_returns);
}

#[tokio::test]
async fn planning_does_not_wait_for_a_down_member_whose_return_would_not_help() {
    let world = World::started(3);
    freeze_n2_until_it_counts_as_down(&world);
    let cluster = Cluster::simulated(&world);

    // Three members must remain, which is impossible even with n2.
    let too_few = refusal_for_too_few_members(&cluster, Change::remove(["n3"])).await;
    assert_ne!(too_few.cure.as_deref(), Some("bring back the members that are down"));

    let n2_returns = world.now() + PATIENCE / 2;
    world.at(n2_returns, |cluster| assert!(cluster.thaw(&SimHost::numbered(2).address)));
    let planned = cluster.plan_within(Change::remove(["n3"]), PATIENCE).await;

    assert!(planned.is_err(), "{planned:?}");
    assert!(world.now() < n2_returns);
}

async fn cluster_that_may_not_stop_nodes(world: &World) -> Cluster {
    let denied = Fault::Fail(PortErrorKind::Denied);
    let hosts = Arc::new(Faulty::new(world, world.ports().lifecycle).with(Call::Stop, Which::All, denied));
    let builder = ClusterBuilder::simulated(world).ports(move |mut ports| {
        ports.lifecycle = hosts.clone();
        ports
    });
    builder.build().await.unwrap()
}

#[tokio::test]
async fn undo_after_a_failed_node_stop_reports_the_recommission() {
    let world = five_members_and_empty_n6();
    let cluster = cluster_that_may_not_stop_nodes(&world).await;

    let operation = cluster.start(plan(&cluster, Change::remove(["n5"])).await).await.unwrap();
    assert_eq!(operation.wait().await.unwrap_err().reason(), Some(StopReason::ActFailed));

    let undone = operation.undo().await.unwrap().to_string();
    assert!(undone.contains("recommissioned n5 (node 5)"), "{undone}");
    assert_eq!(cluster.observe().await.unwrap().nodes[&NodeId(5)].class, NodeClass::Member);
}

#[tokio::test]
async fn new_operation_sorts_newest_after_the_clock_steps_back() {
    let world = five_members_and_empty_n6();
    let journals = Arc::new(MemJournals::default());
    let cluster = ClusterBuilder::simulated(&world).journals(journals.clone()).build().await.unwrap();
    let first = start_removing_n5(&cluster).await;
    first.undo().await.unwrap();

    // The same operation, as a machine with a clock far ahead would have named it.
    let future = journals.open("20991231T235959.999Z-scale-in").await.unwrap();
    for record in journals.open(&first.id()).await.unwrap().records().await.unwrap() {
        future.append(&record).await.unwrap();
    }

    let second = start_removing_n5(&cluster).await;
    second.stop().await.unwrap_err();

    // The new id is one millisecond after the latest one.
    assert!(second.id().starts_with("21000101T000000.000Z-"), "{}", second.id());
    assert_eq!(cluster.history().await.unwrap().newest_unfinished().unwrap().unwrap().id(), second.id());
}

#[tokio::test]
async fn hosts_behind_custom_ports_need_no_transport() {
    let host = kwdb_scale::HostSpec::custom("n1", "127.0.0.1:1");
    let builder =
        || Cluster::builder(kwdb_scale::ClusterSpec::insecure("north", [host.clone()])).directory("/none");

    let error = builder().build().await.unwrap_err();
    assert!(error.to_string().contains("ClusterBuilder::transport"));

    // With a port of our own for the hosts, the same configuration is accepted.
    let custom_port = five_members_and_empty_n6().ports().lifecycle;
    let with_custom_port = builder()
        .ports(move |ports| kwdb_scale::core::ports::Ports { lifecycle: custom_port.clone(), ..ports });
    let cluster = with_custom_port.build().await.unwrap();
    cluster.ports().lifecycle.inspect(&"n1".into()).await.unwrap();
}

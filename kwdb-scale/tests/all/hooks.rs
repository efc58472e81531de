//! The caller's hooks.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use kwdb_scale::core::execute;
use kwdb_scale::core::plan::{Plan, Step, check};
use kwdb_scale::core::ports::{HookRunner, PortError};
use kwdb_scale::sim::{SimHost, World};
use kwdb_scale::{
    Change, Cluster, ClusterBuilder, End, Error, Hook, HookNode, HookResult, Hooks, NodeId, Operation,
    Options, StopReason, Stopped, async_trait,
};
use tokio::sync::Notify;

use crate::large::{PATIENCE, until};
use crate::property::sweep;
use crate::suspend::{crash_points, crashing_at, newest};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Fails,
    Panics,
    /// Waits for `release`.
    Blocks,
}

/// Records each successful call with the state of its node.
#[derive(Debug)]
struct Recorder {
    world: World,
    calls: Mutex<Vec<String>>,
    faults: Mutex<Vec<(Hook, Fault)>>,
    deadline: Duration,
    blocked: Notify,
    release: Notify,
}

impl Recorder {
    fn new(world: &World) -> Self {
        Self::with_faults(world, &[])
    }

    fn with_faults(world: &World, faults: &[(Hook, Fault)]) -> Self {
        let calls = Mutex::default();
        let faults = Mutex::new(faults.to_vec());
        Self {
            world: world.clone(),
            calls,
            faults,
            deadline: PATIENCE,
            blocked: Notify::new(),
            release: Notify::new(),
        }
    }

    /// Acts out the hook's fault, if it has one. Unless that fails, records a line like "removed n4 (down)".
    async fn call(&self, hook: Hook, node: &HookNode) -> HookResult {
        let fault =
            self.faults.lock().unwrap().iter().find(|(faulty, _)| *faulty == hook).map(|(_, fault)| *fault);
        match fault {
            Some(Fault::Fails) => return Err("503 from the balancer".into()),
            Some(Fault::Panics) => panic!("a bug"),
            Some(Fault::Blocks) => {
                self.blocked.notify_one();
                self.release.notified().await;
            }
            None => {}
        }

        let model = self.world.cluster();
        let state = match (model.listening(&node.address), model.replica_count(node.id)) {
            (false, _) => " (down)",
            (true, 0) if hook == Hook::Leaving => " (empty)",
            (true, _) => "",
        };
        self.calls.lock().unwrap().push(format!("{hook} {}{state}", node.host.as_ref().unwrap()));
        Ok(())
    }

    fn clear_faults(&self) {
        self.faults.lock().unwrap().clear();
    }

    fn successful_calls(&self) -> String {
        self.calls.lock().unwrap().join(", ")
    }
}

#[async_trait]
impl Hooks for Recorder {
    async fn joined(&self, node: &HookNode) -> HookResult {
        self.call(Hook::Joined, node).await
    }

    async fn leaving(&self, node: &HookNode) -> HookResult {
        self.call(Hook::Leaving, node).await
    }

    async fn removed(&self, node: &HookNode) -> HookResult {
        self.call(Hook::Removed, node).await
    }

    fn deadline(&self) -> Duration {
        self.deadline
    }
}

#[async_trait]
impl HookRunner for Recorder {
    async fn run(&self, hook: Hook, node: &HookNode) -> Result<(), PortError> {
        self.call(hook, node).await.unwrap();
        Ok(())
    }
}

fn four_members_and_two_empty_hosts() -> World {
    let world = World::started(4);
    (5..=6).for_each(|n| world.add_host(SimHost::numbered(n)));
    world
}

async fn cluster_with_hooks(recorder: Recorder) -> (Cluster, Arc<Recorder>) {
    let recorder = Arc::new(recorder);
    (ClusterBuilder::simulated(&recorder.world).hooks(recorder.clone()).build().await.unwrap(), recorder)
}

async fn start(cluster: &Cluster, change: Change) -> Operation {
    cluster.start(cluster.plan_within(change, PATIENCE).await.unwrap()).await.unwrap()
}

fn is_listening(world: &World, host: &str) -> bool {
    let address = world.host(&host.into()).unwrap().address;
    world.cluster().listening(&address)
}

fn give_n4_an_empty_store(world: &World) {
    world.add_host(SimHost { stores: vec!["/new".to_owned()], ..SimHost::numbered(4) });
}

fn replace_n4_with_n5() -> Change {
    Change::replace(["n4"], ["n5"])
}

const CALLS_OF_A_REPLACEMENT: &str = "joined n5, leaving n4 (empty), removed n4 (down)";

#[tokio::test]
#[ignore = "slow"]
async fn hooks_run_after_join_before_stop_and_after_removal() {
    let replace_two = || Change::replace(["n3", "n4"], ["n5", "n6"]);
    let drains = Options { drain: true, ..Options::default() };

    // Each call is recorded as its hook, its host, and whether the node was empty or down then.
    for (change, calls) in [
        (
            replace_two().options(drains.clone()),
            "joined n5, joined n6, leaving n3 (empty), leaving n4 (empty), \
             removed n3 (down), removed n4 (down)",
        ),
        (
            replace_two().one_by_one(),
            "joined n5, leaving n3 (empty), removed n3 (down), \
             joined n6, leaving n4 (empty), removed n4 (down)",
        ),
        (
            Change::remove(["n4"]).options(Options { finish: kwdb_scale::Finish::LeaveDrained, ..drains }),
            "leaving n4 (empty)",
        ),
    ] {
        let world = four_members_and_two_empty_hosts();
        let (cluster, recorder) = cluster_with_hooks(Recorder::new(&world)).await;
        start(&cluster, change).await.wait().await.unwrap();
        assert_eq!(recorder.successful_calls(), calls);
    }
}

async fn replace_n4_until_hook_fails(
    world: &World,
    hook: Hook,
    fault: Fault,
) -> (Cluster, Arc<Recorder>, Stopped) {
    let faulty =
        Recorder { deadline: Duration::from_millis(20), ..Recorder::with_faults(world, &[(hook, fault)]) };
    let (cluster, recorder) = cluster_with_hooks(faulty).await;

    let stopped = start(&cluster, replace_n4_with_n5()).await.wait().await.unwrap_err();
    (cluster, recorder, stopped)
}

#[tokio::test]
#[ignore = "slow"]
async fn failed_hook_stops_the_operation_with_its_error() {
    // A faulty hook panics with "a bug", fails with "503 from the balancer", or blocks past its deadline.
    for (hook, fault, error) in [
        (Hook::Joined, Fault::Panics, "joined hook for n5 (node 5) failed: it panicked: a bug"),
        (Hook::Leaving, Fault::Fails, "leaving hook for n4 (node 4) failed: 503 from the balancer"),
        (Hook::Leaving, Fault::Blocks, "deadline of 20ms"),
        (Hook::Removed, Fault::Fails, "503"),
    ] {
        let world = four_members_and_two_empty_hosts();

        let (_, _, stopped) = replace_n4_until_hook_fails(&world, hook, fault).await;

        assert_eq!(stopped.reason(), Some(StopReason::Hook), "{stopped}");
        assert!(stopped.to_string().contains(error), "{stopped}");
    }
}

#[tokio::test]
async fn resume_without_hooks_leaves_the_failed_hook_for_a_later_resume() {
    for (hook, fault) in sweep([
        (Hook::Joined, Fault::Panics),
        (Hook::Leaving, Fault::Fails),
        (Hook::Leaving, Fault::Blocks),
        (Hook::Removed, Fault::Fails),
    ]) {
        let world = four_members_and_two_empty_hosts();
        let (cluster, recorder, _) = replace_n4_until_hook_fails(&world, hook, fault).await;
        let progressed = cluster.status().await.unwrap().last_progress.unwrap();
        world.advance(Duration::from_secs(60));

        let without_hooks = Cluster::simulated(&world);
        let stopped = without_hooks.resume(&newest(&cluster).await).await.unwrap().wait().await.unwrap_err();

        assert!(stopped.to_string().contains("no longer configured"), "{stopped}");
        assert_eq!(
            cluster.status().await.unwrap().last_progress,
            Some(progressed),
            "the resume must make no progress"
        );

        // Only the hook `removed` comes after the stop of n4.
        assert_eq!(is_listening(&world, "n4"), hook != Hook::Removed);

        // A resume that has working hooks runs the failed one, and finishes.
        recorder.clear_faults();
        cluster.resume(&newest(&cluster).await).await.unwrap().wait().await.unwrap();
        assert_eq!(recorder.successful_calls(), CALLS_OF_A_REPLACEMENT);
    }
}

#[tokio::test]
async fn plan_is_refused_if_its_hook_steps_differ_from_the_configured_hooks() {
    let world = four_members_and_two_empty_hosts();
    let with_hooks = cluster_with_hooks(Recorder::new(&world)).await.0;
    let without_hooks = Cluster::simulated(&world);

    for (planner, starter) in [(&with_hooks, &without_hooks), (&without_hooks, &with_hooks)] {
        let plan = planner.plan_within(replace_n4_with_n5(), PATIENCE).await.unwrap();
        assert!(matches!(starter.start(plan).await, Err(Error::Refused(_))));
    }
}

#[tokio::test]
async fn plan_checker_rejects_a_stop_that_comes_before_its_hook() {
    let world = four_members_and_two_empty_hosts();
    let with_hooks = cluster_with_hooks(Recorder::new(&world)).await.0;
    let mut plan = Plan::clone(&with_hooks.plan(replace_n4_with_n5()).await.unwrap());

    // The step before the stop runs the `leaving` hook.
    let stop = plan.steps.iter().position(|step| matches!(step, Step::Stop { .. })).unwrap();
    plan.steps.swap(stop - 1, stop);

    let no_observation = None;
    assert!(check(&plan, no_observation).iter().any(|violation| violation.rule == "hooks-as-asked"));
}

async fn recommission_n4_by_hand_during_its_leaving_hook(world: &World) -> (Operation, Arc<Recorder>) {
    let (cluster, recorder) =
        cluster_with_hooks(Recorder::with_faults(world, &[(Hook::Leaving, Fault::Blocks)])).await;
    let operation = start(&cluster, Change::remove(["n4"])).await;
    recorder.blocked.notified().await;

    crate::take_over::recommission_by_hand(world, NodeId(4)).await;
    recorder.release.notify_one();
    (operation, recorder)
}

#[tokio::test]
async fn a_node_that_is_recommissioned_during_its_hook_is_not_stopped() {
    let world = four_members_and_two_empty_hosts();
    let (operation, _) = recommission_n4_by_hand_during_its_leaving_hook(&world).await;

    assert_eq!(operation.wait().await.unwrap_err().reason(), Some(StopReason::Recommissioned));
    assert!(is_listening(&world, "n4"));
}

#[tokio::test]
async fn undo_runs_the_joined_hook_for_a_node_that_a_person_has_recommissioned() {
    let world = four_members_and_two_empty_hosts();
    let (operation, recorder) = recommission_n4_by_hand_during_its_leaving_hook(&world).await;
    operation.wait().await.unwrap_err();

    // The undo runs `joined`, to reverse the work of `leaving`.
    operation.undo().await.unwrap();
    assert!(is_listening(&world, "n4"), "{}", recorder.successful_calls());
    assert!(recorder.successful_calls().ends_with("joined n4"), "{}", recorder.successful_calls());
}

async fn undo_and_release_hook_once_n4_is_a_member(
    cluster: &Cluster,
    operation: &Operation,
    recorder: &Recorder,
) -> String {
    let (undone, ()) = tokio::join!(operation.undo(), async {
        while cluster.status().await.unwrap().members < 4 {
            tokio::task::yield_now().await;
        }
        recorder.release.notify_one();
    });
    undone.unwrap().to_string()
}

#[tokio::test]
async fn undo_recommissions_without_waiting_for_a_running_hook() {
    let world = four_members_and_two_empty_hosts();
    let (cluster, recorder) =
        cluster_with_hooks(Recorder::with_faults(&world, &[(Hook::Leaving, Fault::Blocks)])).await;
    let operation = start(&cluster, Change::remove(["n4"])).await;
    recorder.blocked.notified().await;

    // This would hang if the recommission waited for the hook.
    let undone = undo_and_release_hook_once_n4_is_a_member(&cluster, &operation, &recorder).await;

    assert!(recorder.successful_calls().starts_with("leaving n4"), "{undone}");
}

#[tokio::test]
async fn undo_reports_a_failed_joined_hook() {
    let world = four_members_and_two_empty_hosts();
    let (cluster, recorder) = cluster_with_hooks(Recorder::with_faults(
        &world,
        &[(Hook::Leaving, Fault::Blocks), (Hook::Joined, Fault::Fails)],
    ))
    .await;
    let operation = start(&cluster, Change::remove(["n4"])).await;
    recorder.blocked.notified().await;

    let undone = undo_and_release_hook_once_n4_is_a_member(&cluster, &operation, &recorder).await;

    // The undo runs `joined` for the node that it has brought back, and that hook is set to fail.
    assert!(undone.contains("the joined hook for n4 (node 4) failed"), "{undone}");
}

#[tokio::test]
async fn pause_finishes_removing_a_node_whose_leaving_hook_has_started() {
    let world = four_members_and_two_empty_hosts();
    let (cluster, recorder) =
        cluster_with_hooks(Recorder::with_faults(&world, &[(Hook::Leaving, Fault::Blocks)])).await;
    let operation = start(&cluster, Change::replace(["n3", "n4"], ["n5", "n6"]).one_by_one()).await;
    recorder.blocked.notified().await;

    // The pause arrives while the hook of n3 blocks.
    operation.suspend_at(jiff::Timestamp::MIN).unwrap();
    tokio::task::yield_now().await;
    recorder.release.notify_one();

    assert_eq!(operation.wait().await.unwrap_err().reason(), Some(StopReason::Suspended));
    assert_eq!(recorder.successful_calls(), "joined n5, leaving n3 (empty), removed n3 (down)");
}

#[tokio::test]
async fn a_pause_of_a_stopped_operation_runs_no_hook_and_stops_no_node() {
    let world = World::started(5);
    let (cluster, recorder) =
        cluster_with_hooks(Recorder::with_faults(&world, &[(Hook::Leaving, Fault::Fails)])).await;
    start(&cluster, Change::remove(["n4", "n5"])).await.wait().await.unwrap_err();

    // The hook would work now, if the pause ran it.
    recorder.clear_faults();
    cluster.operation(newest(&cluster).await.id()).await.unwrap().pause().await.unwrap();
    assert_eq!(newest(&cluster).await.state(), kwdb_scale::State::Paused);
    assert_eq!(recorder.successful_calls(), "");
    assert!(is_listening(&world, "n4"));
    assert!(is_listening(&world, "n5"));
}

#[tokio::test]
async fn failed_joined_hook_is_dropped_once_its_node_is_removed() {
    let world = four_members_and_two_empty_hosts();
    let (cluster, recorder) =
        cluster_with_hooks(Recorder::with_faults(&world, &[(Hook::Joined, Fault::Fails)])).await;
    start(&cluster, Change::add(["n5"])).await.wait().await.unwrap_err();
    let scale_out = newest(&cluster).await;

    start(&cluster, Change::remove(["n5"])).await.wait().await.unwrap();

    // The scale-out had stopped at its `joined` hook. That would still fail, but n5 has left, so the undo
    // neither runs it nor asks a person to.
    let report = cluster.operation(scale_out.id()).await.unwrap().undo().await.unwrap().to_string();
    assert!(!report.contains("so do its work by hand"), "{report}");
    assert_eq!(recorder.successful_calls(), "leaving n5 (empty), removed n5 (down)");
}

async fn replace_dead_n4_until_a_hook_blocks(world: &World, cluster: &Cluster) -> Operation {
    assert!(world.kill("n4"));
    let until_seen_down = Duration::from_secs(30);
    world.advance(until_seen_down);

    let operation = start(cluster, replace_n4_with_n5().gone()).await;
    until(&operation, |now| now.waiting_for.as_ref().is_some_and(|what| what.contains("hook"))).await;
    operation
}

#[tokio::test]
async fn repair_empties_the_dead_node_before_it_waits_for_a_blocked_hook() {
    let world = four_members_and_two_empty_hosts();
    let (cluster, _) =
        cluster_with_hooks(Recorder::with_faults(&world, &[(Hook::Joined, Fault::Blocks)])).await;

    let _repair = replace_dead_n4_until_a_hook_blocks(&world, &cluster).await;

    assert_eq!(world.cluster().replica_count(NodeId(4)), 0);
}

#[tokio::test]
async fn resumed_repair_finishes_despite_a_failed_hook() {
    let world = four_members_and_two_empty_hosts();
    let faults = [(Hook::Joined, Fault::Blocks), (Hook::Leaving, Fault::Fails)];
    let (cluster, recorder) = cluster_with_hooks(Recorder::with_faults(&world, &faults)).await;
    let _repair = replace_dead_n4_until_a_hook_blocks(&world, &cluster).await;
    cluster.simulate_crash().await;

    // The resume runs `joined` again, and this time it returns.
    recorder.release.notify_one();
    let proof = cluster.resume(&newest(&cluster).await).await.unwrap().wait().await.unwrap();

    assert!(proof.to_string().contains("the leaving hook for n4 (node 4) failed"), "{proof}");
    assert_eq!(recorder.successful_calls(), "joined n5, removed n4 (down)");
}

#[tokio::test]
async fn joined_hook_runs_last_if_the_new_node_reuses_the_dead_address() {
    let world = four_members_and_two_empty_hosts();
    let (cluster, recorder) = cluster_with_hooks(Recorder::new(&world)).await;

    // The machine of n4 returns with an empty store.
    assert!(world.kill("n4"));
    give_n4_an_empty_store(&world);
    let until_seen_down = Duration::from_secs(30);
    world.advance(until_seen_down);
    start(&cluster, Change::replace([NodeId(4)], ["n4"]).gone()).await.wait().await.unwrap();

    // In the other order, `removed` would take the new node out of a load balancer.
    assert!(
        recorder.successful_calls().ends_with(", removed n4, joined n4"),
        "{}",
        recorder.successful_calls()
    );
}

/// A crash during a hook leaves the same journal as a crash just before the hook's end is recorded, so this
/// covers both.
#[tokio::test]
#[ignore = "slow"]
async fn hooks_keep_their_order_after_a_crash_at_any_journal_record() {
    let original = four_members_and_two_empty_hosts();
    let change =
        replace_n4_with_n5().options(Options { await_balance: false, drain: true, ..Options::default() });
    let (cluster, _) = cluster_with_hooks(Recorder::new(&original)).await;
    let plan = cluster.plan_within(change, PATIENCE).await.unwrap();

    let hooks_without_crash = CALLS_OF_A_REPLACEMENT.split(", ").count();
    let mut repeated_hooks = 0;
    for (record, crash) in crash_points() {
        let world = original.fork();
        let ports = world.ports();
        let recorder = Arc::new(Recorder::new(&world));

        let crashing_ports = crashing_at(&ports, record, crash);
        let launch = execute::Launch { hooks: Some(recorder.clone()), ..execute::Launch::default() };
        let beginning = execute::Operation::begin_with(plan.clone().into(), crashing_ports, launch.clone());
        let mut operation = beginning.await.unwrap();
        operation.run().await;
        drop(operation);

        // If there is nothing to resume, every record has been covered.
        let Ok(mut operation) = execute::Operation::resume_with(ports, None, launch).await else { break };
        assert!(matches!(operation.run().await, End::Done(_)), "record {record}");

        let calls = &mut *recorder.calls.lock().unwrap();
        repeated_hooks += calls.len() - hooks_without_crash;
        calls.dedup();
        assert_eq!(calls.join(", "), CALLS_OF_A_REPLACEMENT, "record {record}");
    }

    // Each hook is repeated by exactly one of all these crashes: the one just before its end is recorded.
    assert_eq!(repeated_hooks, hooks_without_crash);
}

#[tokio::test]
async fn resumed_operation_skips_the_removed_hook_of_a_host_that_has_rejoined() {
    let world = four_members_and_two_empty_hosts();
    let (cluster, recorder) =
        cluster_with_hooks(Recorder::with_faults(&world, &[(Hook::Removed, Fault::Fails)])).await;

    // The removal stops at its last hook, after it has stopped n4.
    start(&cluster, Change::remove(["n4"])).await.wait().await.unwrap_err();
    let removal = newest(&cluster).await;

    // The host rejoins with a new store.
    recorder.clear_faults();
    give_n4_an_empty_store(&world);
    start(&cluster, Change::add(["n4"])).await.wait().await.unwrap();

    let report = cluster.resume(&removal).await.unwrap().wait().await.unwrap().to_string();
    assert!(report.contains("removed hook for n4 (node 4) was skipped: node 5 has its address"), "{report}");
    assert_eq!(recorder.successful_calls(), "leaving n4 (empty), joined n4");
}

#[tokio::test]
async fn recommission_fails_until_its_joined_hook_succeeds() {
    let world = four_members_and_two_empty_hosts();
    let (cluster, recorder) =
        cluster_with_hooks(Recorder::with_faults(&world, &[(Hook::Joined, Fault::Fails)])).await;
    let options = Options { finish: kwdb_scale::Finish::LeaveDrained, ..Options::default() };
    start(&cluster, Change::remove(["n4"]).options(options)).await.wait().await.unwrap();

    // The faulty hook fails with "503 from the balancer".
    let error = cluster.recommission(&[NodeId(4)]).await.unwrap_err().to_string();
    assert!(error.contains("the joined hook failed"), "{error}");
    assert!(error.contains("node 4: 503"), "{error}");

    // Now the hook works. The call of `leaving` is from the removal.
    recorder.clear_faults();
    cluster.recommission(&[NodeId(4)]).await.unwrap();
    assert_eq!(recorder.successful_calls(), "leaving n4 (empty), joined n4");
}

#[tokio::test]
async fn undo_after_the_node_has_stopped_runs_the_removed_hook() {
    let world = four_members_and_two_empty_hosts();
    let (cluster, recorder) = cluster_with_hooks(Recorder::new(&world)).await;
    let operation = start(&cluster, Change::remove(["n4"])).await;
    until(&operation, |_| !is_listening(&world, "n4")).await;

    operation.undo().await.unwrap();
    assert_eq!(recorder.successful_calls(), "leaving n4 (empty), removed n4 (down)");
}

#[tokio::test]
async fn removal_of_a_dead_node_leaves_its_host_alone_if_a_new_member_runs_there() {
    let world = four_members_and_two_empty_hosts();
    let (cluster, recorder) = cluster_with_hooks(Recorder::new(&world)).await;
    assert!(world.kill("n4"));
    give_n4_an_empty_store(&world);
    let until_seen_down = Duration::from_secs(30);
    world.advance(until_seen_down);

    // A new node joins at the dead one's address, and stays after the undo.
    let operation = start(&cluster, Change::replace([NodeId(4)], ["n4"]).gone()).await;
    until(&operation, |_| !operation.ledger().started.is_empty()).await;
    operation.undo().await.unwrap();

    // The host n4 now belongs to the new node, and no longer to node 4.
    let plan = cluster.plan_within(Change::remove([NodeId(4)]).gone(), PATIENCE).await.unwrap();
    assert_eq!(plan.host_of(NodeId(4)), None);
    let report = cluster.start(plan).await.unwrap().wait().await.unwrap().to_string();

    // The report has no advice about that host, or about its address in the members' `--join` flags.
    assert!(!report.contains("host n4"), "{report}");
    assert!(!report.contains("--join"), "{report}");

    // The removal has run no hook. The only call is from the join of the new node.
    assert_eq!(recorder.successful_calls(), "joined n4");
}

//! Operations that are suspended, so that no data moves.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use kwdb_scale::core::execute::{End, JournalRecord, Operation, Ports, StopReason};
use kwdb_scale::core::plan::Plan;
use kwdb_scale::core::policy::{REBALANCE_RATE, RECOVERY_RATE, TIME_BUDGET, TS_REBALANCE};
use kwdb_scale::core::ports::{Journal, LockGuard, OperationLock, PortError, PortErrorKind, async_trait};
use kwdb_scale::core::rows::RangeKind;
use kwdb_scale::core::topology::{NodeClass, NodeId};
use kwdb_scale::sim::{SimHost, TableSpec, World};
use kwdb_scale::{Change, Cluster, ClusterBuilder, Error, ErrorReason, Past, Redistribution, State};

use crate::large::{Layout, PATIENCE, rate_and_balance_settings, until, until_replicas_move};
use crate::switches::Switches as _;

const N6: NodeId = NodeId(6);

/// Returns six members with both kinds of data, and the empty host n7.
fn six_members() -> World {
    let world = Layout { members: 6, kind: RangeKind::TimeSeries, ranges: 10, range_mib: 8 }.settled();
    world
        .cluster()
        .create_table(TableSpec { bytes_per_range: 256 << 20, ..TableSpec::new("app", "rows", 100) })
        .unwrap();
    world.advance(Duration::from_hours(1));
    world.add_host(SimHost::numbered(7));
    world
}

fn remove_n6_at_a_raised_rate() -> Change {
    Change::remove(["n6"]).rate("32MiB".parse().unwrap())
}

pub(crate) async fn newest(cluster: &Cluster) -> Past {
    cluster.history().await.unwrap().operations().next().unwrap().clone()
}

async fn start_and_suspend(world: &World, cluster: &Cluster, change: Change) -> Past {
    let operation = cluster.start(cluster.plan_within(change, PATIENCE).await.unwrap()).await.unwrap();
    operation.suspend_at(world.now() + Duration::from_secs(25)).unwrap();
    assert_eq!(operation.wait().await.unwrap_err().reason(), Some(StopReason::Suspended));
    let past = newest(cluster).await;
    assert_eq!(past.state(), State::Paused);
    past
}

#[track_caller]
fn assert_nothing_moves(world: &World) {
    world.advance(Duration::from_secs(120));
    let before = world.cluster().replicas_added();
    world.advance(Duration::from_secs(1800));
    assert_eq!(world.cluster().replicas_added(), before);
}

#[tokio::test]
async fn suspended_scale_in_moves_no_data() {
    let world = six_members();
    let cluster = Cluster::simulated(&world);

    start_and_suspend(&world, &cluster, remove_n6_at_a_raised_rate()).await;

    assert_nothing_moves(&world);
    assert!(world.cluster().replica_count(N6) > 0, "the pause has come before n6 was empty");
}

#[tokio::test]
async fn suspension_restores_the_raised_rates() {
    let world = six_members();
    let cluster = Cluster::simulated(&world);
    let rate_settings = || {
        [TIME_BUDGET, REBALANCE_RATE, RECOVERY_RATE]
            .map(|name| world.cluster().setting(name).map(str::to_owned))
    };
    let before = rate_settings();

    start_and_suspend(&world, &cluster, remove_n6_at_a_raised_rate()).await;

    assert_eq!(rate_settings(), before);
}

#[tokio::test]
async fn suspended_scale_in_blocks_other_changes() {
    let world = six_members();
    let cluster = Cluster::simulated(&world);
    start_and_suspend(&world, &cluster, remove_n6_at_a_raised_rate()).await;
    assert_nothing_moves(&world);

    let other = cluster.plan(Change::add(["n7"])).await.unwrap();
    assert!(matches!(cluster.start(other).await, Err(Error::Unfinished { .. })));
}

#[tokio::test]
#[ignore = "slow"]
async fn resume_finishes_a_suspended_scale_in() {
    let world = six_members();
    let cluster = Cluster::simulated(&world);
    let before = rate_and_balance_settings(&world);
    let past = start_and_suspend(&world, &cluster, remove_n6_at_a_raised_rate()).await;
    assert_nothing_moves(&world);

    cluster.resume(&past).await.unwrap().wait().await.unwrap();

    assert_eq!(rate_and_balance_settings(&world), before);
    assert!(!cluster.observe().await.unwrap().members().contains(&N6));
}

#[tokio::test]
async fn undo_reverts_a_suspended_scale_in() {
    let world = six_members();
    let cluster = Cluster::simulated(&world);
    let before = rate_and_balance_settings(&world);
    let past = start_and_suspend(&world, &cluster, remove_n6_at_a_raised_rate()).await;
    assert_nothing_moves(&world);

    cluster.undo_with(&past, Default::default()).await.unwrap().wait().await.unwrap();

    assert_eq!(rate_and_balance_settings(&world), before);
    assert!(cluster.observe().await.unwrap().members().contains(&N6));
}

#[tokio::test]
#[ignore = "slow"]
async fn scale_out_can_be_suspended_during_balancing() {
    let world = six_members();
    let cluster = Cluster::simulated(&world);
    let before = rate_and_balance_settings(&world);

    let past = start_and_suspend(&world, &cluster, Change::add(["n7"])).await;
    assert_nothing_moves(&world);

    cluster.resume(&past).await.unwrap().wait().await.unwrap();
    assert_eq!(rate_and_balance_settings(&world), before);
}

#[tokio::test]
async fn resume_repeats_the_checks_before_it_decommissions_again() {
    let world = six_members();
    let cluster = Cluster::simulated(&world);
    let past = start_and_suspend(&world, &cluster, remove_n6_at_a_raised_rate()).await;
    let paused_settings = rate_and_balance_settings(&world);

    // An enabled stream fails the checks, so the operation stays suspended.
    world.cluster().enable_stream("s");
    let stopped = cluster.resume(&past).await.unwrap().wait().await.unwrap_err();

    assert_eq!(stopped.reason(), Some(StopReason::Suspended), "{stopped}");
    assert!(stopped.to_string().contains("stream s"), "{stopped}");
    assert_eq!(rate_and_balance_settings(&world), paused_settings);
    assert_eq!(cluster.observe().await.unwrap().nodes[&N6].class, NodeClass::Member);
}

enum Halt {
    Suspend,
    Stop,
}

async fn start_removing_n6_and_halt(world: &World, cluster: &Cluster, halt: Halt) {
    match halt {
        Halt::Suspend => {
            start_and_suspend(world, cluster, remove_n6_at_a_raised_rate()).await;
        }
        Halt::Stop => {
            start_emptying_n6(cluster).await.stop().await.unwrap_err();
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn replacing_a_dead_node_undoes_a_suspended_or_stopped_operation() {
    let original = six_members();

    // The scale-in of n6 is suspended, or else stopped. Then the remaining n2 or the leaving n6 dies.
    let remaining = 2;
    let leaving = 6;
    for (halt, dead_host) in
        [(Halt::Suspend, remaining), (Halt::Stop, remaining), (Halt::Suspend, leaving), (Halt::Stop, leaving)]
    {
        let world = original.fork();
        let cluster = Cluster::simulated(&world);
        let before = rate_and_balance_settings(&world);
        start_removing_n6_and_halt(&world, &cluster, halt).await;

        world.cluster().kill_node(&SimHost::numbered(dead_host).address);
        let until_seen_down = Duration::from_secs(30);
        world.advance(until_seen_down);
        let replace = Change::replace([format!("n{dead_host}")], ["n7"]).gone();
        let plan = cluster.plan_within(replace, PATIENCE).await.unwrap();
        let repair = cluster.start(plan).await.unwrap();

        // A repair is urgent, so not even a new request to pause holds it up.
        assert_eq!(
            repair.suspend_at(jiff::Timestamp::MIN).unwrap_err().reason(),
            Some(ErrorReason::CannotPause)
        );
        repair.wait().await.unwrap();

        // The scale-in is undone, and n7 has taken the dead node's place.
        assert_eq!(rate_and_balance_settings(&world), before);
        assert!(cluster.unfinished().await.unwrap().is_empty());
        assert_eq!(cluster.observe().await.unwrap().members().len(), 6);
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Crash {
    BeforeWrite,
    AfterWrite,
}

/// Returns both kinds of crash for the number of each record, without end. It skips the first record.
pub(crate) fn crash_points() -> impl Iterator<Item = (usize, Crash)> {
    (2..).flat_map(|record| [(record, Crash::BeforeWrite), (record, Crash::AfterWrite)])
}

/// A journal whose append fails once, when `appends_left` counts down to zero.
#[derive(Debug)]
struct Crashing {
    inner: Arc<dyn Journal>,
    appends_left: AtomicUsize,
    crash: Crash,
}

#[async_trait]
impl Journal for Crashing {
    async fn append(&self, record: &JournalRecord) -> Result<(), PortError> {
        let is_last = self.appends_left.fetch_sub(1, Ordering::Relaxed) == 1;
        if !is_last || self.crash == Crash::AfterWrite {
            self.inner.append(record).await?;
        }
        if is_last { Err(PortError::new(PortErrorKind::Other, "the process was killed")) } else { Ok(()) }
    }

    async fn records(&self) -> Result<Vec<JournalRecord>, PortError> {
        self.inner.records().await
    }
}

/// Returns ports whose journal fails its append number `record`, counted from 1.
pub(crate) fn crashing_at(ports: &Ports, record: usize, crash: Crash) -> Ports {
    let journal = Crashing { inner: ports.journal.clone(), appends_left: record.into(), crash };
    Ports { journal: Arc::new(journal), ..ports.clone() }
}

async fn begin_and_interrupt(plan: Plan, ports: Ports) {
    let mut operation = Operation::begin(plan, ports).await.unwrap();
    operation.advance(Duration::from_secs(15)).await;
}

/// Takes up the operation in the journal of `ports`, suspends it at once, and returns its end.
async fn suspend(world: &World, ports: Ports) -> End {
    let mut operation = Operation::resume(ports).await.unwrap();
    operation.canceller().suspend_at(world.now());
    operation.run().await
}

fn is_stopped_by(end: &End, reason: StopReason) -> bool {
    matches!(end, End::Stopped(stopped) if stopped.reason == reason)
}

/// Simulates a crash by failing one write to the journal, for each record of a pause in turn, and likewise in
/// the resume.
#[tokio::test]
#[ignore = "slow"]
async fn suspend_and_resume_recover_from_a_crash_at_any_journal_record() {
    let original = six_members();
    let plan =
        Cluster::simulated(&original).plan_within(remove_n6_at_a_raised_rate(), PATIENCE).await.unwrap();
    let before = rate_and_balance_settings(&original);

    let mut crashed_suspensions = 0;
    let mut crashed_resumes = 0;
    for (record, crash) in crash_points() {
        let world = original.fork();
        let ports = world.ports();
        let crashing_ports = || crashing_at(&ports, record, crash);
        begin_and_interrupt(plan.clone(), ports.clone()).await;

        // The first suspension crashes, and the second succeeds.
        if !is_stopped_by(&suspend(&world, crashing_ports()).await, StopReason::Journal) {
            // Every record of the suspension has been covered.
            break;
        }
        crashed_suspensions += 1;
        let end = suspend(&world, ports.clone()).await;
        assert!(is_stopped_by(&end, StopReason::Suspended), "record {record}: {end}");
        assert_nothing_moves(&world);

        // The same for the resume.
        let mut end = Operation::resume(crashing_ports()).await.unwrap().run().await;
        if is_stopped_by(&end, StopReason::Journal) {
            crashed_resumes += 1;
            end = Operation::resume(ports.clone()).await.unwrap().run().await;
        }
        assert!(matches!(end, End::Done(_)), "record {record}: {end}");
        assert_eq!(rate_and_balance_settings(&world), before, "record {record}");
        assert_eq!(world.cluster().replica_count(N6), 0, "record {record}");
    }

    let fewest_records = 18;
    let crashes_per_record = 2;
    let fewest_crashes = fewest_records * crashes_per_record;
    assert!(crashed_suspensions >= fewest_crashes, "the loop has ended early: {crashed_suspensions}");
    assert!(crashed_resumes >= fewest_crashes, "the loop has ended early: {crashed_resumes}");
}

async fn stopped_removal_of_n4() -> (World, Cluster) {
    let world = World::started(4);
    let cluster = Cluster::simulated(&world);
    let plan = cluster.plan_within(Change::remove(["n4"]), PATIENCE).await.unwrap();
    let operation = cluster.start(plan).await.unwrap();
    until_replicas_move(&operation).await;
    operation.stop().await.unwrap_err();
    (world, cluster)
}

#[tokio::test]
async fn accepted_undo_survives_a_crash() {
    let (world, cluster) = stopped_removal_of_n4().await;
    cluster.undo_with(&newest(&cluster).await, Default::default()).await.unwrap();
    cluster.simulate_crash().await;

    let past = newest(&cluster).await;
    assert_eq!(past.state(), State::Interrupted);

    // The resume completes the undo, and not the scale-in.
    let _ = cluster.resume(&past).await.unwrap().wait().await;
    assert!(newest(&cluster).await.state().has_ended(), "the operation must no longer be unfinished");
    assert!(world.cluster().listening(&SimHost::numbered(4).address), "n4 must not have been stopped");
}

#[tokio::test]
async fn accepted_pause_survives_a_crash() {
    let (world, cluster) = stopped_removal_of_n4().await;
    cluster
        .operation(newest(&cluster).await.id())
        .await
        .unwrap()
        .pause_at(jiff::Timestamp::MIN)
        .await
        .unwrap();
    cluster.unfinished().await.unwrap().remove(0).resume().await.unwrap();
    cluster.simulate_crash().await;

    let past = newest(&cluster).await;
    assert_eq!(past.state(), State::Interrupted);

    // The resume completes the pause, and not the scale-in.
    let _ = cluster.resume(&past).await.unwrap().wait().await;
    assert_eq!(newest(&cluster).await.state(), State::Paused);
    assert!(world.cluster().listening(&SimHost::numbered(4).address), "n4 must not have been stopped");
}

#[tokio::test]
async fn pause_of_a_running_operation_is_stored_when_its_call_returns() {
    let cluster = Cluster::simulated(&six_members());
    let operation = start_emptying_n6(&cluster).await;

    operation.pause_at(jiff::Timestamp::MIN).await.unwrap();
    cluster.simulate_crash().await;

    let stopped = cluster.resume(&newest(&cluster).await).await.unwrap().wait().await.unwrap_err();
    assert_eq!(stopped.reason(), Some(StopReason::Suspended), "{stopped}");
}

/// A pause normally recommissions the leaving node. If that node has no replica left, and the operation is
/// only confirming that, the pause waits and keeps the mark.
#[tokio::test]
async fn pause_waits_until_an_empty_node_is_confirmed_empty() {
    let start = async || {
        let cluster = Cluster::simulated(&World::started(4));
        let plan = cluster.plan_within(Change::remove(["n4"]), PATIENCE).await.unwrap();
        (cluster.start(plan).await.unwrap(), cluster)
    };
    // A first scale-in measures when n4 is confirmed to be empty.
    let (operation, cluster) = start().await;
    operation.wait().await.unwrap();
    let past = newest(&cluster).await;
    let index_of_emptying = 1;
    let confirmed_at = past.steps()[index_of_emptying].ended.unwrap();
    let just_before_confirmation =
        confirmed_at.duration_since(past.began()) - jiff::SignedDuration::from_secs(4);

    // The same scale-in, in a new world, is asked to pause four seconds before that.
    let (operation, cluster) = start().await;
    operation.suspend_at(operation.snapshot().began + just_before_confirmation).unwrap();
    assert_eq!(operation.wait().await.unwrap_err().reason(), Some(StopReason::Suspended));

    // `is_drained` means that n4 is marked and empty. It has nothing to do with a drain of clients.
    assert!(cluster.observe().await.unwrap().nodes[&NodeId(4)].is_drained());
}

#[tokio::test]
async fn request_for_an_ended_operation_does_not_pause_the_running_one() {
    let cluster = Cluster::simulated(&World::started(6));
    let plan = cluster.plan_within(Change::remove(["n6"]), PATIENCE).await.unwrap();
    cluster.start(plan).await.unwrap().wait().await.unwrap();
    let ended = newest(&cluster).await;

    let plan = cluster.plan_within(Change::remove(["n5"]), PATIENCE).await.unwrap();
    let running = cluster.start(plan).await.unwrap();
    let error = cluster.operation(ended.id()).await.unwrap().pause().await.unwrap_err();
    assert!(matches!(error, Error::Ended(_)), "{error}");
    running.wait().await.expect("the running operation finishes without a pause");
}

async fn start_emptying_n6(cluster: &Cluster) -> kwdb_scale::Operation {
    let operation = cluster
        .start(cluster.plan_within(remove_n6_at_a_raised_rate(), PATIENCE).await.unwrap())
        .await
        .unwrap();
    until_replicas_move(&operation).await;
    operation
}

async fn cluster_with_an_interrupted_scale_in() -> Cluster {
    let cluster = Cluster::simulated(&six_members());
    start_emptying_n6(&cluster).await;
    cluster.simulate_crash().await;
    cluster
}

#[tokio::test]
async fn listed_operation_can_still_be_resumed_after_a_shutdown() {
    let cluster = cluster_with_an_interrupted_scale_in().await;
    let listed = cluster.unfinished().await.unwrap().remove(0);

    listed.clone().resume().await.unwrap();
    cluster.shutdown().await;

    // A shutdown is no decision of a person, so it does not make the entry outdated.
    listed.resume().await.unwrap();
}

#[tokio::test]
#[ignore = "slow"]
async fn listed_operation_must_be_listed_again_after_a_person_has_suspended_it() {
    let cluster = cluster_with_an_interrupted_scale_in().await;
    let listed = cluster.unfinished().await.unwrap().remove(0);

    let operation = listed.clone().resume().await.unwrap();
    operation.suspend_at(jiff::Timestamp::MIN).unwrap();
    operation.wait().await.unwrap_err();

    assert_eq!(listed.resume().await.unwrap_err().reason(), Some(ErrorReason::Outdated));

    let listed_afresh = cluster.unfinished().await.unwrap().remove(0);
    assert_eq!(listed_afresh.state(), State::Paused);
    listed_afresh.resume().await.unwrap().wait().await.unwrap();
}

#[tokio::test]
#[ignore = "slow"]
async fn listed_operation_must_be_listed_again_after_a_person_has_stopped_it() {
    let cluster = cluster_with_an_interrupted_scale_in().await;
    let listed = cluster.unfinished().await.unwrap().remove(0);

    let operation = listed.clone().resume().await.unwrap();
    operation.stop().await.unwrap_err();
    operation.wait().await.unwrap_err();

    assert_eq!(listed.resume().await.unwrap_err().reason(), Some(ErrorReason::Outdated));

    let listed_afresh = cluster.unfinished().await.unwrap().remove(0);
    assert_eq!(listed_afresh.state(), State::LeftMoving);
    listed_afresh.resume().await.unwrap().wait().await.unwrap();
}

/// A lock whose holder pauses just before the lock is read.
#[derive(Debug)]
struct PausesWhenRead(kwdb_scale::Operation);

#[async_trait]
impl OperationLock for PausesWhenRead {
    async fn acquire(&self, _label: &str) -> Result<Box<dyn LockGuard>, PortError> {
        panic!("a listing takes no lock")
    }

    async fn holder(&self) -> Result<Option<String>, PortError> {
        self.0.suspend_at(jiff::Timestamp::MIN).unwrap();
        self.0.wait().await.unwrap_err();
        Ok(None)
    }
}

#[tokio::test]
async fn operation_that_pauses_during_the_listing_is_not_listed_as_interrupted() {
    let world = six_members();

    // The operation pauses just as `unfinished()` asks who holds the lock. That call then finds the lock
    // free, as it would after a crash, but must still report a pause. A copy of the world stands for another
    // machine, which sees no events.
    let lock = Arc::new(PausesWhenRead(start_emptying_n6(&Cluster::simulated(&world)).await));
    let service = ClusterBuilder::simulated(&world.fork()).journals(Arc::new(world.journals()));
    let service = service.ports(move |ports| Ports { lock: lock.clone(), ..ports });

    let listed = service.build().await.unwrap().unfinished().await.unwrap().remove(0);
    assert_eq!(listed.state(), State::Paused);
}

#[tokio::test]
async fn undo_leaves_a_setting_that_a_newer_operation_has_changed_for_good() {
    let world = World::started(3);
    let cluster = Cluster::simulated(&world);
    world.add_host(SimHost::numbered(4));
    world.add_host(SimHost::numbered(5));

    // The older scale-out switches time-series balancing off while it runs. It is stopped, and a person
    // switches balancing on again.
    let older = Change::add(["n4"]).redistribution(Redistribution::OffDuring);
    let operation = cluster.start(cluster.plan(older).await.unwrap()).await.unwrap();
    until(&operation, |_| world.cluster().replica_count(NodeId(4)) > 0).await;
    operation.stop().await.unwrap_err();
    let older = newest(&cluster).await;
    world.cluster().set_setting(TS_REBALANCE, "true").unwrap();
    let until_gossip_has_spread = Duration::from_secs(30);
    world.advance(until_gossip_has_spread);

    let newer = Change::add(["n5"]).redistribution(Redistribution::Off).await_balance(false);
    let plan = cluster.plan_within(newer, PATIENCE).await.unwrap();
    cluster.start(plan).await.unwrap().wait().await.unwrap();

    // The newer scale-out has switched balancing off for good, so undoing the older one must leave it off.
    cluster.undo_with(&older, Default::default()).await.unwrap().wait().await.unwrap();
    assert_eq!(world.cluster().setting(TS_REBALANCE), Some("false"));
}

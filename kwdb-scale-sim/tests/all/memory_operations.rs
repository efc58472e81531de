//! Whole operations of core on the model, in memory.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _};
use jiff::SignedDuration;
use kwdb_scale_core::details::Details;
use kwdb_scale_core::execute::{
    Advance, End, JournalRecord, ObserveOptions, Operation, Ports, Progress, Record, StopReason, Stopped,
    observe,
};
use kwdb_scale_core::plan::{Plan, Refusal, Step};
use kwdb_scale_core::policy::{Policy, TS_REBALANCE};
use kwdb_scale_core::ports::{
    DecommissionControl, DecommissionStatus, FactSource, Gateway, Journal as _, PortError, PortErrorKind,
    async_trait,
};
use kwdb_scale_core::request::{Goal, NodeRef, OldData, Options, Pace, Request};
use kwdb_scale_core::rows::{Answer, Query, RangeKind, Rows};
use kwdb_scale_core::safety::safe_to_wipe_with;
use kwdb_scale_core::topology::{Address, HostName, NodeId, StartMode};
use kwdb_scale_sim::memory::{Call, Fault, Faulty, MemJournal, SimHost, Which, World};
use kwdb_scale_sim::model::{Config, TableSpec, ZoneTarget};

use crate::crashing::run_until_crash;
use crate::model_support::{
    allow_time_series_copies_to, fail_time_series_copies_to, set_replication_factor, table_with_ranges,
};
use crate::planning::plan;

/// A leaving node of `settled_cluster` has lost most of its replicas once it has fewer than this.
const LAST_REPLICAS: u64 = 20;

async fn try_plan(world: &World, ports: &Ports, operation: Goal) -> Result<Plan, Refusal> {
    try_plan_with(world, ports, operation, Options::default()).await
}

async fn try_plan_with(
    world: &World,
    ports: &Ports,
    operation: Goal,
    options: Options,
) -> Result<Plan, Refusal> {
    let request = Request { operation, inventory: world.inventory(), options };
    let observation = ports.observe(&request).await.unwrap();
    // Shorten the deadline, so that a stuck operation does not run for a simulated day.
    let policy = Policy { empty_deadline: SignedDuration::from_mins(100), ..Policy::default() };
    plan(&world.ports(), &observation, &request, &policy).await
}

async fn plan_and_run(world: &World, ports: Ports, operation: Goal) -> End {
    let plan = match try_plan(world, &ports, operation).await {
        Ok(plan) => plan,
        Err(refusal) => panic!("{refusal}"),
    };
    Operation::begin(plan, ports).await.unwrap().run().await
}

/// Plans and runs an operation that must reach its goal. Returns the lines of its final report.
async fn run_to_done(world: &World, operation: Goal) -> Vec<String> {
    match plan_and_run(world, world.ports(), operation).await {
        End::Done(report) => report,
        other => panic!("{other:?}"),
    }
}

fn expect_stopped(end: End) -> Stopped {
    match end {
        End::Stopped(stopped) => stopped,
        other => panic!("{other:?}"),
    }
}

/// Creates a settled cluster of `nodes` nodes with a table of 40 ranges.
fn settled_cluster(nodes: u16) -> World {
    let world = World::started(nodes);
    world.cluster().create_table(table_with_ranges(40)).unwrap();
    world.advance(Duration::from_secs(600));
    world
}

fn address(n: u16) -> Address {
    SimHost::numbered(n).address
}

fn scale_in(nodes: &[u32]) -> Goal {
    let nodes = nodes.iter().map(|n| NodeRef::Id(NodeId(*n))).collect();
    Goal::ScaleIn { nodes }
}

fn scale_out(hosts: &[&str]) -> Goal {
    Goal::ScaleOut { hosts: hosts.iter().map(|h| HostName::new(*h)).collect() }
}

fn four_nodes_with_node_4_down() -> World {
    let world = settled_cluster(4);
    world.cluster().kill_node(&address(4));
    let time_to_lose_liveness = Duration::from_secs(30);
    world.advance(time_to_lose_liveness);
    world
}

/// KWDB's scaling page requires all nodes to be live only for a scale-in. KWDB repairs a down node's ranges
/// after half an hour, long after the new node has joined.
#[tokio::test]
async fn scale_out_does_not_wait_for_the_repair_of_a_down_member() {
    let world = four_nodes_with_node_4_down();
    world.add_host(SimHost::numbered(5));

    let began = world.now();
    let report = run_to_done(&world, scale_out(&["n5"])).await.join("\n");

    let well_before_the_repair = SignedDuration::from_mins(20);
    assert!(world.now().duration_since(began) < well_before_the_repair, "{report}");
    assert!(report.contains("node 4"), "{report}");
    assert!(report.contains("is down; repair its network"), "{report}");
    assert!(world.cluster().under_replicated() > 0, "the scale-out must end before the repair");
}

/// Host n5 joins just after node 4 went down. When n6 joins an hour later, KWDB has copied the ranges of node
/// 4 to other members, so that second report need not mention it.
#[tokio::test]
async fn scale_out_does_not_report_a_down_member_whose_ranges_are_repaired() {
    let world = four_nodes_with_node_4_down();
    world.add_host(SimHost::numbered(5));
    run_to_done(&world, scale_out(&["n5"])).await;
    world.add_host(SimHost::numbered(6));
    let time_to_repair = Duration::from_secs(3600);
    world.advance(time_to_repair);

    let report = run_to_done(&world, scale_out(&["n6"])).await.join("\n");

    assert!(!report.contains("is down"), "{report}");
}

#[tokio::test]
async fn adds_and_removes_the_same_host_twice() {
    let world = settled_cluster(4);
    let began = world.now();
    world.add_host(SimHost::numbered(5));

    // Each time that the host joins, it gets the next free node id.
    for id in [5, 6] {
        run_to_done(&world, scale_out(&["n5"])).await;
        assert_eq!(world.node_on("n5"), Some(NodeId(id)));
        run_to_done(&world, scale_in(&[id])).await;
        assert_eq!(world.cluster().replica_count(NodeId(id)), 0);

        // The machine comes back with an empty store, at the same address.
        let key = SimHost::numbered(5).store_key("/data/n5");
        assert!(world.cluster().wipe_store(&key));
    }

    let took = world.now().duration_since(began);
    assert!(took.as_secs() < 3600, "the four operations must end within an hour: {took:?}");
}

async fn three_hours_after_the_removal_of_node_4() -> World {
    let world = settled_cluster(4);
    run_to_done(&world, scale_in(&[4])).await;
    world.advance(Duration::from_secs(3 * 3600));
    world
}

/// Gossip forgets a stopped node's address after two hours, but the last status that the node wrote still has
/// it.
#[tokio::test]
async fn removed_node_is_safe_to_wipe_after_gossip_has_forgotten_it() {
    let world = three_hours_after_the_removal_of_node_4().await;

    let ports = world.ports();
    let options = ObserveOptions::default();
    let no_host_access = None;
    let observation = observe(&*ports.facts, no_host_access, &options).await.unwrap();

    let node = &observation.nodes[&NodeId(4)];
    // The SQL address comes from gossip, whereas `address` is also in the status row.
    assert!(node.sql_address.known().is_none(), "gossip must have forgotten the node");
    assert_eq!(node.address.known(), Some(&address(4)));
    assert!(safe_to_wipe_with(&observation, &Details::default(), &[NodeId(4)]).is_yes());
}

/// Gossip forgets a stopped node's address after two hours, but the last status that the node wrote still has
/// it. So the plan can tell that the old data on n4 belongs to the removed node 4, and can move it aside.
#[tokio::test]
async fn removed_machine_rejoins_after_gossip_has_forgotten_it() {
    let world = three_hours_after_the_removal_of_node_4().await;
    let ports = world.ports();

    let options = Options { old_data: OldData::MoveAside, ..Options::default() };
    let plan = try_plan_with(&world, &ports, scale_out(&["n4"]), options).await.unwrap();
    assert!(plan.to_string().contains("move /data/n4 to /data/n4.node-4"), "{plan}");
    let consent = plan.consent();

    let end = Operation::begin_with_consent(plan, ports, consent.as_deref()).await.unwrap().run().await;
    assert!(matches!(end, End::Done(_)), "{end:?}");
    assert_eq!(world.node_on("n4"), Some(NodeId(5)));
}

#[tokio::test]
async fn removes_two_of_six_nodes_together() {
    let world = settled_cluster(6);

    let report = run_to_done(&world, scale_in(&[5, 6])).await;

    assert!(!report.is_empty());
    for node in [5, 6] {
        assert_eq!(world.cluster().replica_count(NodeId(node)), 0);
    }
}

/// Returns the seconds from when node 4 became empty until the operation noticed it, and until it had
/// confirmed it.
async fn seconds_until_noticed_and_confirmed(seed: u64, pace: Pace) -> (f64, f64) {
    let config = Config { seed, ..Config::default() };
    let world = World::started_with(config, StartMode::MultiReplica, 4);
    world.advance(Duration::from_secs(300));
    world.cluster().create_table(table_with_ranges(60)).unwrap();
    world.advance(Duration::from_secs(1200));

    let ports = world.ports();
    let options = Options { pace, ..Options::default() };
    let plan = try_plan_with(&world, &ports, scale_in(&[4]), options).await.unwrap();
    // Events count steps from one, and journal records from zero.
    let empty_step = plan.steps.iter().position(|s| matches!(s, Step::AwaitEmpty { .. })).unwrap() + 1;
    let journal = Arc::clone(&ports.journal);
    let mut operation = Operation::begin(plan, ports).await.unwrap();

    let mut events = operation.events();
    let mut noticed = None;
    loop {
        // Advance one step at a time, so that each event's time is the current time.
        match operation.advance(Duration::from_nanos(1)).await {
            Advance::Waiting { until, .. } => world.advance_to(until),
            Advance::Progress => {}
            Advance::Ended(end) => panic!("{end:?}"),
        }
        let empty = world.cluster().empty_since(NodeId(4));
        let since = |at: jiff::Timestamp| at.duration_since(empty.unwrap()).as_secs_f64();
        while let Some(Some(event)) = events.next().now_or_never() {
            match event {
                Progress::Replicas { left: 0, .. } if noticed.is_none() => noticed = Some(since(world.now())),
                Progress::StepDone { step, .. } if step == empty_step => {
                    let records = journal.records().await.unwrap();
                    let done = |r: &&JournalRecord| matches!(r.record, Record::StepDone { step, .. } if step + 1 == empty_step);
                    return (noticed.unwrap(), since(records.iter().find(done).unwrap().at));
                }
                _ => {}
            }
        }
    }
}

/// At any pace, a scale-in sees within a second that the last replica has left. It believes that only after
/// three readings that are five seconds apart, so about ten seconds later.
#[tokio::test]
async fn empty_node_is_noticed_within_a_second_and_confirmed_ten_seconds_later() {
    for pace in [Pace::Server, Pace::Tail, Pace::Full] {
        for seed in 1..=4 {
            let (noticed, confirmed) = seconds_until_noticed_and_confirmed(seed, pace).await;
            println!("{pace:?}, seed {seed}: noticed after {noticed:.2} s, confirmed after {confirmed:.2} s");
            assert!(noticed <= 1.0, "{pace:?}, seed {seed}: noticed after {noticed:.2} s");
            assert!(
                (10.0..=13.0).contains(&confirmed),
                "{pace:?}, seed {seed}: confirmed after {confirmed:.2} s"
            );
        }
    }
}

/// Five nodes and a table whose ranges take `seconds` each to copy.
fn with_large_ranges(kind: RangeKind, ranges: u32, seconds: u64) -> World {
    let world = World::started(5);
    let rate = world.cluster().config().timings.snapshot_bytes_per_second;
    let table = TableSpec { kind, bytes_per_range: rate * seconds, ..TableSpec::new("app", "large", ranges) };
    world.cluster().create_table(table).unwrap();
    world.advance(Duration::from_secs(3600));
    world
}

/// Copying one range takes longer than the stall timeout of 25 minutes, as with time-series ranges that are
/// no longer split. The operation must finish anyway.
#[tokio::test]
#[ignore = "slow"]
async fn long_running_copy_is_not_a_stall() {
    let ranges = 5;
    let seconds_per_copy = 1600;

    for kind in [RangeKind::Relational, RangeKind::TimeSeries] {
        let world = with_large_ranges(kind, ranges, seconds_per_copy);

        let began = world.now();
        run_to_done(&world, scale_in(&[5])).await;
        assert!(
            world.now().duration_since(began) > SignedDuration::from_mins(30),
            "the copies must outlast the timeout for this test to mean anything"
        );
    }
}

/// Each copy fails after all data has been sent, as with a full time-series disk. KWDB keeps restarting it,
/// so learners come and go.
#[tokio::test]
#[ignore = "slow"]
async fn repeatedly_failing_copy_is_a_stall() {
    let ranges = 2;
    let seconds_per_copy = 200;
    let world = with_large_ranges(RangeKind::TimeSeries, ranges, seconds_per_copy);
    let remaining_nodes = [1, 2, 3, 4];
    fail_time_series_copies_to(&mut world.cluster(), &remaining_nodes);

    let began = world.now();
    let ports = world.ports();
    let journal = Arc::clone(&ports.journal);
    let request = scale_in(&[5]);
    let plan = try_plan(&world, &ports, request).await.unwrap_or_else(|refusal| panic!("{refusal}"));
    // Use the default deadline of a day, so that only the stall detection can end the operation.
    let plan = Plan { policy: Policy::default(), ..plan };
    let stopped = expect_stopped(Operation::begin(plan, ports).await.unwrap().run().await);
    let took = world.now().duration_since(began);

    assert_eq!(stopped.reason, StopReason::Stalled, "{stopped:?}");
    assert!(took < SignedDuration::from_hours(3), "it must stop long before the deadline: {took:#}");
    // The message begins "KWDB begins to copy r<range id> and fails".
    assert!(stopped.message.contains("KWDB begins to copy r"), "{stopped:?}");
    assert!(stopped.message.contains("and fails"), "{stopped:?}");
    assert!(stopped.next[0].contains("time-series directories"), "{stopped:?}");

    // Once the disks have space again, a resume finishes.
    allow_time_series_copies_to(&mut world.cluster(), &remaining_nodes);
    let ports = Ports { journal, ..world.ports() };
    let end = Operation::resume(ports).await.unwrap().run().await;
    assert!(matches!(end, End::Done(_)), "{end:?}");
    assert_eq!(world.cluster().replica_count(NodeId(5)), 0);
}

fn number_after(report: &str, words: &str) -> u32 {
    let (_, rest) = report.split_once(words).unwrap_or_else(|| panic!("{report}"));
    rest.split([',', '\n']).next().unwrap().parse().unwrap()
}

fn four_nodes_with_time_series_ranges(table_ranges: u32) -> World {
    let world = settled_cluster(4);
    let table = TableSpec { kind: RangeKind::TimeSeries, ..TableSpec::new("app", "readings", table_ranges) };
    world.cluster().create_table(table).unwrap();
    world.advance(Duration::from_secs(3600));
    world
}

#[tokio::test]
async fn scale_out_reports_the_new_nodes_time_series_ranges() {
    let world = four_nodes_with_time_series_ranges(20);
    world.cluster().set_setting(TS_REBALANCE, "true").unwrap();
    world.add_host(SimHost::numbered(5));

    let report = run_to_done(&world, scale_out(&["n5"])).await.join("\n");

    assert!(number_after(&report, "of 20 time-series ranges n5 (node 5) has ") > 0, "{report}");
    assert!(!report.contains("time-series data is not balanced"), "{report}");
}

/// With time-series rebalancing off, the new node reaches its share of replicas with relational ranges alone.
#[tokio::test]
async fn scale_out_warns_if_the_new_node_has_no_time_series_ranges() {
    let world = four_nodes_with_time_series_ranges(20);
    world.cluster().set_setting(TS_REBALANCE, "false").unwrap();
    world.add_host(SimHost::numbered(5));

    let report = run_to_done(&world, scale_out(&["n5"])).await.join("\n");

    assert_eq!(number_after(&report, "of 20 time-series ranges n5 (node 5) has "), 0, "{report}");
    assert!(report.contains("time-series data is not balanced"), "{report}");
}

/// The table is configured for five replicas, but has only three until the fifth node joins. Copying the
/// others takes longer than the 15 minutes that a join may normally take, and the scale-out must keep
/// waiting.
#[tokio::test]
#[ignore = "slow"]
async fn join_waits_as_long_as_ranges_are_being_copied() {
    let world = World::started(4);
    let rate = world.cluster().config().timings.snapshot_bytes_per_second;
    let seconds_per_copy = 200;
    let table = TableSpec { bytes_per_range: rate * seconds_per_copy, ..TableSpec::new("app", "large", 12) };
    world.cluster().create_table(table).unwrap();
    set_replication_factor(&mut world.cluster(), ZoneTarget::Database("app".into()), 5);
    let time_to_settle = Duration::from_secs(4 * 3600);
    world.advance(time_to_settle);
    world.add_host(SimHost::numbered(5));

    let began = world.now();
    run_to_done(&world, scale_out(&["n5"])).await;

    assert!(
        world.now().duration_since(began) > SignedDuration::from_mins(17),
        "the copies must outlast the timeout for this test to mean anything"
    );
    assert_eq!(world.cluster().under_replicated(), 0);
}

/// Ranges have three replicas, so at least three members must stay.
#[tokio::test]
async fn scale_in_of_a_three_node_cluster_is_refused() {
    let world = World::started(3);
    let ports = world.ports();
    let refusal = try_plan(&world, &ports, scale_in(&[3])).await.unwrap_err();
    assert!(refusal.reasons().any(|reason| reason.check == "members-remain"), "{refusal:?}");
}

#[tokio::test]
async fn removes_a_two_store_node_while_ranges_shrink_from_five_replicas() {
    let world = settled_cluster(4);
    let host = SimHost { stores: vec!["/data/a".into(), "/data/b".into()], ..SimHost::numbered(5) };
    world.add_host(host);
    run_to_done(&world, scale_out(&["n5"])).await;

    // With five nodes, system ranges grow to five replicas. They shrink again when one node leaves.
    world.advance(Duration::from_secs(600));
    run_to_done(&world, scale_in(&[5])).await;

    assert_eq!(world.cluster().replica_count(NodeId(5)), 0);
    assert_eq!(world.cluster().under_replicated(), 0);
}

#[tokio::test]
#[ignore = "slow"]
async fn leaving_node_is_not_stopped_if_a_remaining_node_dies() {
    let world = settled_cluster(5);
    // Node 2 dies while the last replicas leave node 5.
    world.when(
        |cluster| cluster.replica_count(NodeId(5)) < LAST_REPLICAS,
        |cluster| {
            cluster.kill_node(&address(2));
        },
    );

    let ports = world.ports();
    let journal = ports.journal.clone();
    let stopped = expect_stopped(plan_and_run(&world, ports, scale_in(&[5])).await);
    assert!(world.cluster().listening(&address(5)), "node 5 must still run: {stopped:?}");

    // Restart the remaining node, and resume the operation from its journal.
    let start = SimHost::numbered(2).node_start(StartMode::MultiReplica, vec![address(1)]);
    world.cluster().start_node(start).unwrap();
    let time_to_recover = Duration::from_secs(120);
    world.advance(time_to_recover);
    let ports = Ports { journal, ..world.ports() };
    let end = Operation::resume(ports).await.unwrap().run().await;
    assert!(matches!(end, End::Done(_)), "{end:?}");
    assert_eq!(world.cluster().replica_count(NodeId(5)), 0);
    assert!(!world.cluster().listening(&address(5)));
}

#[tokio::test]
async fn leaving_node_is_not_stopped_if_another_user_recommissions_it() {
    let world = settled_cluster(4);
    // Someone takes the mark back through node 2 while the last replicas leave node 4.
    world.when(
        |cluster| cluster.replica_count(NodeId(4)) < LAST_REPLICAS,
        |cluster| drop(cluster.recommission(&address(2), &[NodeId(4)])),
    );

    let stopped = expect_stopped(plan_and_run(&world, world.ports(), scale_in(&[4])).await);

    assert!(stopped.message.contains("recommission"), "{stopped:?}");
    assert!(world.cluster().listening(&address(4)));
    assert!(world.cluster().replica_count(NodeId(4)) > 0);
}

#[tokio::test]
async fn scale_in_finishes_if_the_answer_to_mark_or_stop_is_lost() {
    for call in [Call::Mark, Call::Stop] {
        let world = settled_cluster(4);
        let ports = world.ports();
        // The first such call takes effect, but returns an error. `control` marks, and `lifecycle` stops.
        let lost = Fault::LoseAnswer(PortErrorKind::ConnectionLost);
        let control = Faulty::new(&world, ports.control.clone()).with(call, Which::Nth(1), lost.clone());
        let lifecycle = Faulty::new(&world, ports.lifecycle.clone()).with(call, Which::Nth(1), lost);
        let ports = Ports { control: Arc::new(control), lifecycle: Arc::new(lifecycle), ..ports };

        let journal = ports.journal.clone();
        // The operation may either carry on by itself or need one resume.
        let end = match plan_and_run(&world, ports, scale_in(&[4])).await {
            End::Stopped(_) => {
                let ports = Ports { journal, ..world.ports() };
                Operation::resume(ports).await.unwrap().run().await
            }
            end => end,
        };

        assert!(matches!(end, End::Done(_)), "{call:?}: {end:?}");
        assert!(!world.cluster().listening(&address(4)), "{call:?}");
        assert_eq!(world.cluster().replica_count(NodeId(4)), 0);
    }
}

fn all_stores_empty_according_to(gateway: Address) -> kwdb_scale_sim::memory::Edit {
    Arc::new(move |_, answer| {
        if answer.gateway == gateway
            && let Rows::ReplicaCounts(rows) = &mut answer.rows
        {
            rows.iter_mut().for_each(|row| row.replicas = 0);
        }
    })
}

#[tokio::test]
#[ignore = "slow"]
async fn node_is_not_stopped_if_one_gateway_wrongly_reports_it_empty() {
    // Node 4 cannot be emptied, because no other node accepts its time-series ranges.
    let world = four_nodes_with_time_series_ranges(20);
    fail_time_series_copies_to(&mut world.cluster(), &[1, 2, 3]);

    // Node 1 counts no replicas. Without a decommission status, only another member's count can contradict it.
    let ports = world.ports();
    let wrong_counts = Fault::Falsify(all_stores_empty_according_to(address(1)));
    let facts = Faulty::new(&world, ports.facts.clone()).with(Call::Fetch, Which::All, wrong_counts);
    let control = world.control().without_status();
    let ports = Ports { facts: Arc::new(facts), control: Arc::new(control), ..ports };

    let end = plan_and_run(&world, ports, scale_in(&[4])).await;

    assert_eq!(expect_stopped(end.clone()).reason, StopReason::Stalled);
    let held = world.cluster().replica_count(NodeId(4));
    assert!(held > 0, "{held} replicas; {end:?}");
    assert!(world.cluster().listening(&address(4)), "{held} replicas; {end:?}");
}

/// A source whose first gateway stops answering after some queries, as if its process were frozen.
#[derive(Debug)]
struct HangingGateway {
    inner: Arc<dyn FactSource>,
    hangs_after_queries: usize,
    asked: AtomicUsize,
}

#[async_trait]
impl FactSource for HangingGateway {
    fn seeds(&self) -> Vec<Address> {
        self.inner.seeds()
    }

    async fn fetch(&self, gateway: &Address, query: &Query) -> Result<Answer, PortError> {
        // Do not hang on scans: they have their own deadline, which the source enforces.
        let scans = matches!(query, Query::Ranges | Query::ReplicaCounts(_));
        if *gateway == address(1)
            && !scans
            && self.asked.fetch_add(1, Ordering::SeqCst) >= self.hangs_after_queries
        {
            std::future::pending::<()>().await;
        }
        self.inner.fetch(gateway, query).await
    }
}

/// Node 1 stops answering queries, earlier or later in the removal of node 5. The other members still answer.
#[tokio::test(start_paused = true)]
async fn scale_in_finishes_although_one_gateway_hangs() {
    for hangs_after_queries in [20, 60] {
        let world = settled_cluster(5);
        let ports = world.ports();
        let facts = Arc::new(HangingGateway {
            inner: ports.facts.clone(),
            hangs_after_queries,
            asked: AtomicUsize::new(0),
        });

        let end = plan_and_run(&world, Ports { facts: facts.clone(), ..ports }, scale_in(&[5])).await;

        assert!(matches!(end, End::Done(_)), "{end:?}");
        assert!(facts.asked.load(Ordering::SeqCst) > hangs_after_queries, "node 1 must have begun to hang");
        assert!(!world.cluster().listening(&address(5)));
    }
}

/// Records the gateways of status calls and counts the marks.
#[derive(Debug)]
struct RecordingControl {
    inner: Arc<dyn DecommissionControl>,
    /// The gateway that reports one replica too many.
    miscounting_gateway: Option<NodeId>,
    marks: AtomicUsize,
    asked: Mutex<BTreeSet<NodeId>>,
}

#[async_trait]
impl DecommissionControl for RecordingControl {
    async fn mark(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Vec<DecommissionStatus>, PortError> {
        self.marks.fetch_add(1, Ordering::SeqCst);
        self.inner.mark(via, nodes, deadline).await
    }

    async fn recommission(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Vec<DecommissionStatus>, PortError> {
        self.inner.recommission(via, nodes, deadline).await
    }

    async fn status(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Option<Vec<DecommissionStatus>>, PortError> {
        self.asked.lock().unwrap().insert(via.node);
        let mut statuses = self.inner.status(via, nodes, deadline).await?;
        if self.miscounting_gateway == Some(via.node) {
            statuses.iter_mut().flatten().for_each(|status| status.replicas += 1);
        }
        Ok(statuses)
    }
}

/// Runs a scale-in of node 4. Asserts that it marks once, asks nodes 1 and 2, and empties the node.
async fn empty_node_4_asking_nodes_1_and_2(world: &World, miscounting_gateway: Option<NodeId>) -> End {
    let ports = world.ports();
    let control = Arc::new(RecordingControl {
        inner: ports.control.clone(),
        miscounting_gateway,
        marks: AtomicUsize::new(0),
        asked: Mutex::default(),
    });

    let end = plan_and_run(world, Ports { control: control.clone(), ..ports }, scale_in(&[4])).await;

    assert_eq!(control.marks.load(Ordering::SeqCst), 1);
    assert_eq!(*control.asked.lock().unwrap(), BTreeSet::from([NodeId(1), NodeId(2)]));
    assert_eq!(world.cluster().replica_count(NodeId(4)), 0);
    end
}

#[tokio::test]
#[ignore = "slow"]
async fn node_is_stopped_once_two_members_report_it_empty() {
    let world = settled_cluster(4);
    let miscounting_gateway = None;

    let end = empty_node_4_asking_nodes_1_and_2(&world, miscounting_gateway).await;

    assert!(matches!(end, End::Done(_)), "{end:?}");
    assert!(!world.cluster().listening(&address(4)));
}

#[tokio::test]
#[ignore = "slow"]
async fn empty_node_is_not_stopped_if_one_of_two_members_reports_a_replica() {
    for member in [1, 2] {
        let world = settled_cluster(4);
        // This member reports one replica too many.
        let miscounting_gateway = Some(NodeId(u32::from(member)));

        let stopped = expect_stopped(empty_node_4_asking_nodes_1_and_2(&world, miscounting_gateway).await);

        assert!(world.cluster().listening(&address(4)), "{stopped:?}");
        assert!(stopped.message.contains(&format!("{} reports 1", address(member))), "{stopped:?}");
    }
}

/// After a crash at any journal record, a resume finishes the operation.
#[tokio::test]
async fn resume_after_a_crash_at_any_record() {
    let initial_world = settled_cluster(4);

    // A run without a crash counts the records.
    let world = initial_world.fork();
    let journal = MemJournal::default();
    let ports = Ports { journal: Arc::new(journal.clone()), ..world.ports() };
    assert!(matches!(plan_and_run(&world, ports, scale_in(&[4])).await, End::Done(_)));
    let records = journal.records().await.unwrap().len();

    for written in 1..records {
        let world = initial_world.fork();
        let plan = try_plan(&world, &world.ports(), scale_in(&[4])).await.unwrap();
        let journal = run_until_crash(&world, plan, written).await;

        let ports = Ports { journal: Arc::new(journal), ..world.ports() };
        let end = Operation::resume(ports).await.unwrap().run().await;
        assert!(matches!(end, End::Done(_)), "after record {written} of {records}: {end:?}");
        assert_eq!(world.cluster().replica_count(NodeId(4)), 0);
        assert!(!world.cluster().listening(&address(4)));
    }
}

/// Advances to the next progress event, and returns the remaining and the total number of replicas.
async fn next_count(operation: &mut Operation) -> (u64, u64) {
    let mut events = operation.events();
    loop {
        while let Some(event) = events.next().now_or_never().flatten() {
            if let Progress::Replicas { left, of, .. } = event {
                return (left, of);
            }
        }
        let went_on = operation.advance(Duration::from_secs(1)).await;
        assert!(!matches!(went_on, Advance::Ended(_)), "{went_on:?}");
    }
}

/// Progress says how many replicas are left of a total. After a resume, the total must still be that of the
/// first run, and not the number that was left.
#[tokio::test]
async fn progress_keeps_its_total_after_a_resume() {
    let world = settled_cluster(5);
    let ports = world.ports();
    let journal = ports.journal.clone();
    let plan = try_plan(&world, &ports, scale_in(&[5])).await.unwrap_or_else(|refusal| panic!("{refusal}"));
    let mut operation = Operation::begin(plan, ports).await.unwrap();

    // Interrupt the operation when half of the replicas have moved.
    let (mut left, total) = next_count(&mut operation).await;
    while left * 2 > total {
        (left, _) = next_count(&mut operation).await;
    }

    drop(operation);
    let mut operation = Operation::resume(Ports { journal, ..world.ports() }).await.unwrap();

    let (left_after, total_after) = next_count(&mut operation).await;
    assert!(left_after <= left, "{left_after} left after {left}");
    assert_eq!(total_after, total);
}

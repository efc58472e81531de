//! Removes and replaces dead nodes whose machines will not return, on the in-memory model.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use jiff::SignedDuration;
use kwdb_scale_core::execute::{Act, Cancel, End, JournalRecord, Operation, Ports, Record, Stopped};
use kwdb_scale_core::kwbase::Kwbase;
use kwdb_scale_core::plan::{Plan, Refusal, check};
use kwdb_scale_core::policy::Policy;
use kwdb_scale_core::ports::{Journal as _, PortErrorKind};
use kwdb_scale_core::request::{Goal, NodeRef, Options, Request};
use kwdb_scale_core::rows::{Query, RangeKind, Rows};
use kwdb_scale_core::topology::{Address, HostName, NodeId, RangeId, StartMode, StoreId};
use kwdb_scale_sim::memory::{Call, Fault, Faulty, MemJournal, SimHost, Which, World};
use kwdb_scale_sim::model::{Cluster, Config, MembershipStatus, Security, TableSpec, ZoneTarget};

use crate::crashing::run_until_crash;
use crate::model_support::{fail_time_series_copies_to, set_replication_factor, table_with_ranges};
use crate::planning::plan;
use crate::property::sweep;

const MOVE_TIME_SERIES_OFF_DEAD_NODES: &str = "kv.allocator.ts_store_dead_rebalance.enabled";
const TIME_TO_SETTLE: Duration = Duration::from_hours(1);
const TIME_TO_LOSE_LIVENESS: Duration = Duration::from_secs(20);

fn address(n: u16) -> Address {
    SimHost::numbered(n).address
}

/// The size of a cluster. The dead nodes are those with the highest ids.
struct Nodes {
    total: u16,
    dead: u16,
}

/// Creates a settled cluster with 40 relational and 10 time-series ranges. Its dead nodes have just died.
fn cluster_of(nodes: Nodes) -> World {
    configured_cluster_of(Config::default(), nodes)
}

fn configured_cluster_of(config: Config, Nodes { total, dead }: Nodes) -> World {
    let world = World::started_with(config, StartMode::MultiReplica, total);
    world.cluster().create_table(table_with_ranges(40)).unwrap();
    let series = TableSpec { kind: RangeKind::TimeSeries, ..TableSpec::new("tsdb", "metrics", 10) };
    world.cluster().create_table(series).unwrap();
    // With five replicas, every range keeps its quorum when two nodes die.
    if dead > 1 {
        set_replication_factor(&mut world.cluster(), ZoneTarget::Range("default".into()), 5);
    }
    world.advance(TIME_TO_SETTLE);

    for n in total - dead + 1..=total {
        world.cluster().kill_node(&address(n));
    }
    world.advance(TIME_TO_LOSE_LIVENESS);
    world
}

fn refs(nodes: &[u32]) -> Vec<NodeRef> {
    nodes.iter().map(|n| NodeRef::Id(NodeId(*n))).collect()
}

fn scale_in_gone(nodes: &[u32]) -> Goal {
    Goal::ScaleInGone { nodes: refs(nodes) }
}

struct HostNumber(u16);

/// Adds the host numbered `with`, and returns the goal of replacing `node` with it.
fn replace_with_new_host(world: &World, NodeId(node): NodeId, HostNumber(with): HostNumber) -> Goal {
    let security = world.cluster().config().security.clone();
    world.add_host(SimHost { security, ..SimHost::numbered(with) });
    Goal::ReplaceGone { nodes: refs(&[node]), hosts: vec![HostName::new(format!("n{with}"))] }
}

async fn try_plan(world: &World, ports: &Ports, operation: Goal) -> Result<Plan, Refusal> {
    let request = Request { operation, inventory: world.inventory(), options: Options::default() };
    let observation = ports.observe(&request).await.unwrap();
    let plan = plan(ports, &observation, &request, &Policy::default()).await?;
    let violations = check(&plan, Some(&observation));
    assert!(violations.is_empty(), "{violations:#?}");
    Ok(plan)
}

async fn plan_and_begin(world: &World, ports: Ports, operation: Goal) -> Operation {
    let plan = match try_plan(world, &ports, operation).await {
        Ok(plan) => plan,
        Err(refusal) => panic!("{refusal}"),
    };
    Operation::begin(plan, ports).await.unwrap()
}

async fn plan_and_run(world: &World, ports: Ports, operation: Goal) -> End {
    plan_and_begin(world, ports, operation).await.run().await
}

#[track_caller]
fn expect_done(end: End) -> String {
    match end {
        End::Done(report) => report.join("\n"),
        other => panic!("{other:?}"),
    }
}

#[track_caller]
fn expect_stopped(end: End) -> Stopped {
    match end {
        End::Stopped(stopped) => stopped,
        other => panic!("{other:?}"),
    }
}

fn flag_when(world: &World, condition: impl Fn(&Cluster) -> bool + Send + 'static) -> Arc<Mutex<bool>> {
    let flag = Arc::new(Mutex::new(false));
    let shared = Arc::clone(&flag);
    world.when(condition, move |_| *shared.lock().unwrap() = true);
    flag
}

async fn refusal_text(world: &World, goal: Goal) -> String {
    try_plan(world, &world.ports(), goal).await.unwrap_err().to_string()
}

#[track_caller]
fn assert_repaired(world: &World, node: u32) {
    let cluster = world.cluster();
    assert_eq!(cluster.replica_count(NodeId(node)), 0);
    assert_eq!(cluster.under_replicated(), 0);
}

/// Returns ports that mark, start and stop nodes with `kwbase` commands on simulated hosts.
fn kwbase_ports(world: &World) -> Ports {
    let hosts: Vec<_> = world.hosts().iter().map(SimHost::kwbase).collect();
    let kwbase = Arc::new(Kwbase::new(Arc::new(world.transport()), hosts).unwrap());
    Ports { control: kwbase.clone(), lifecycle: kwbase, queue: None, ..world.ports() }
}

#[tokio::test]
#[ignore = "slow"]
async fn replaces_a_dead_node_in_clusters_of_three_to_five() {
    for nodes in 3..=5 {
        let world = cluster_of(Nodes { total: nodes, dead: 1 });

        let began = world.now();
        // The dead node has the highest id, and the new host gets the next number.
        let goal = replace_with_new_host(&world, NodeId(u32::from(nodes)), HostNumber(nodes + 1));
        let report = expect_done(plan_and_run(&world, world.ports(), goal).await);

        assert_repaired(&world, u32::from(nodes));
        assert!(report.contains(&format!("never start node {nodes} again")), "{report}");
        assert!(report.contains(&format!("take {} out of those --join lists", address(nodes))), "{report}");
        // Left alone, KWDB would consider the node dead only after 30 minutes.
        let took = world.now().duration_since(began);
        assert!(
            took < SignedDuration::from_mins(30),
            "{nodes} nodes: it waited until the node counted as dead: {took:#}"
        );
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn removes_a_dead_node_from_clusters_of_four_and_five() {
    for nodes in 4..=5 {
        let world = cluster_of(Nodes { total: nodes, dead: 1 });
        let dead_node = u32::from(nodes);

        let began = world.now();
        let report = expect_done(plan_and_run(&world, world.ports(), scale_in_gone(&[dead_node])).await);

        assert_repaired(&world, dead_node);
        // Left alone, KWDB would consider the node dead only after 30 minutes.
        let took = world.now().duration_since(began);
        assert!(
            took < SignedDuration::from_mins(30),
            "{nodes} nodes: it waited until the node counted as dead: {took:#}\n{report}"
        );
    }
}

/// No member can receive the dead node's time-series ranges. The repair must notice the failing copies, and
/// stop early. It would otherwise wait 40 minutes: until every node considers the store dead, and the scanner
/// has then offered each range once.
#[tokio::test]
#[ignore = "slow"]
async fn repair_with_failing_copies_is_reported_as_stalled() {
    let world = cluster_of(Nodes { total: 4, dead: 0 });
    // Each copy lasts ten seconds, so that a poll can see it.
    let bytes_per_range = 10 * world.cluster().config().timings.snapshot_bytes_per_second;
    let table =
        TableSpec { kind: RangeKind::TimeSeries, bytes_per_range, ..TableSpec::new("tsdb", "large", 4) };
    world.cluster().create_table(table).unwrap();
    world.advance(TIME_TO_SETTLE);

    world.cluster().kill_node(&address(4));
    world.advance(TIME_TO_LOSE_LIVENESS);
    fail_time_series_copies_to(&mut world.cluster(), &[1, 2, 3]);

    let began = world.now();
    let stopped = expect_stopped(plan_and_run(&world, world.ports(), scale_in_gone(&[4])).await);
    let took = world.now().duration_since(began);

    // The message is "KWDB begins to copy r<range id> and fails, the last time to <store>".
    assert!(stopped.message.contains("KWDB begins to copy r"), "{stopped:?}");
    assert!(stopped.message.contains("and fails, the last time to"), "{stopped:?}");
    assert!(took < SignedDuration::from_mins(35), "it must stop well before the 40 minutes: {took:#}");
}

#[tokio::test]
async fn kwbase_commands_remove_a_dead_node() {
    for security in sweep([Security::Insecure, Security::Ca("lab".to_owned())]) {
        let config = Config { security, ..Config::default() };
        let world = configured_cluster_of(config, Nodes { total: 4, dead: 1 });

        expect_done(plan_and_run(&world, kwbase_ports(&world), scale_in_gone(&[4])).await);
        assert_repaired(&world, 4);
    }
}

#[tokio::test]
async fn kwbase_commands_replace_a_dead_node() {
    for security in sweep([Security::Insecure, Security::Ca("lab".to_owned())]) {
        let config = Config { security, ..Config::default() };
        let world = configured_cluster_of(config, Nodes { total: 4, dead: 1 });

        let goal = replace_with_new_host(&world, NodeId(4), HostNumber(5));
        expect_done(plan_and_run(&world, kwbase_ports(&world), goal).await);
        assert_repaired(&world, 4);
    }
}

/// Replaces node 3 with a machine that has the same name and address, and an empty disk. Returns the report.
async fn replace_node_3_at_its_own_address(world: &World) -> String {
    let key = SimHost::numbered(3).store_key("/data/n3");
    assert!(world.cluster().wipe_store(&key));

    let goal = Goal::ReplaceGone { nodes: refs(&[3]), hosts: vec![HostName::new("n3")] };
    expect_done(plan_and_run(world, world.ports(), goal).await)
}

#[tokio::test]
async fn a_new_machine_takes_the_address_of_the_dead_one() {
    let world = cluster_of(Nodes { total: 3, dead: 1 });

    let report = replace_node_3_at_its_own_address(&world).await;

    assert_repaired(&world, 3);
    assert_eq!(world.node_on("n3"), Some(NodeId(4)), "the new machine gets the next free id");
    // The report usually advises taking the dead node's address out of the `--join` lists.
    assert!(!report.contains("--join"), "its address is in use: {report}");
}

/// A node needs the file `kwbase.start_mode` to restart. KWDB does not write it if the members still list a
/// dead node at the same address, so the operation must.
#[tokio::test]
async fn new_node_at_the_address_of_the_dead_one_can_be_restarted() {
    let world = cluster_of(Nodes { total: 3, dead: 1 });

    let report = replace_node_3_at_its_own_address(&world).await;

    assert!(report.contains("kwbase.start_mode, which KWDB had left out, is written"), "{report}");
    let host = SimHost::numbered(3);
    world.cluster().kill_node(&host.address);
    world.cluster().start_node(host.node_start(StartMode::MultiReplica, vec![address(1)])).unwrap();
}

#[tokio::test]
async fn removes_two_dead_nodes_together_if_every_range_has_a_quorum() {
    // With two dead nodes, `cluster_of` gives the ranges five replicas, so at least three survive.
    let world = cluster_of(Nodes { total: 6, dead: 2 });

    let ports = world.ports();
    let journal = Arc::clone(&ports.journal);
    expect_done(plan_and_run(&world, ports, scale_in_gone(&[5, 6])).await);

    assert_repaired(&world, 5);
    assert_repaired(&world, 6);
    let records = journal.records().await.unwrap();
    let marks = records.iter().filter(
        |r| matches!(&r.record, Record::Intent { act: Act::MarkGone { nodes }, .. } if nodes.len() == 2),
    );
    assert_eq!(marks.count(), 1, "one call must mark both nodes");
}

#[tokio::test]
async fn removal_of_only_one_of_two_dead_nodes_is_refused() {
    // Nodes 5 and 6 are dead.
    let world = cluster_of(Nodes { total: 6, dead: 2 });
    let text = refusal_text(&world, scale_in_gone(&[6])).await;
    assert!(text.contains("node 5 at"), "{text}");
    assert!(text.contains("replace nodes 5, 6 with new hosts, or scale them in"), "{text}");
}

/// Three members must remain, so the cure is to replace the dead node 3.
#[tokio::test]
async fn removal_of_a_dead_node_from_a_cluster_of_three_is_refused() {
    let start_of_cure = "replace node 3 with a new host and state";
    let world = cluster_of(Nodes { total: 3, dead: 1 });
    let text = refusal_text(&world, scale_in_gone(&[3])).await;
    assert!(text.contains(start_of_cure), "{text}");
}

/// The request does not state that the machine of the dead node 3 is gone. The only cure is a replacement,
/// because three members must remain.
#[tokio::test]
async fn ordinary_scale_in_of_a_dead_node_is_refused() {
    let start_of_cure = "replace node 3 with a new host and state";
    let world = cluster_of(Nodes { total: 3, dead: 1 });
    let text = refusal_text(&world, Goal::ScaleIn { nodes: refs(&[3]) }).await;
    assert!(text.contains(start_of_cure), "{text}");
    assert!(!text.contains("or scale it in"), "{text}");
}

#[tokio::test]
async fn running_node_cannot_be_replaced_as_gone() {
    // Node 3 is dead, but the request names node 2.
    let world = cluster_of(Nodes { total: 3, dead: 1 });
    let text = refusal_text(&world, replace_with_new_host(&world, NodeId(2), HostNumber(4))).await;
    assert!(
        text.contains(
            "node 2 at 127.0.0.1:26258 is still running, although its machine is stated to be gone"
        ),
        "{text}"
    );
}

#[tokio::test]
async fn removal_is_refused_if_ranges_have_lost_two_of_three_replicas() {
    let world = World::started(5);
    // Each range has three replicas on five nodes, so some of the 60 are on both node 4 and node 5.
    world.cluster().create_table(TableSpec::new("app", "kv", 60)).unwrap();
    world.advance(TIME_TO_SETTLE);
    world.cluster().kill_node(&address(4));
    world.cluster().kill_node(&address(5));
    world.advance(TIME_TO_LOSE_LIVENESS);

    let ports = world.ports();
    let refusal = try_plan(&world, &ports, scale_in_gone(&[4, 5])).await.unwrap_err();
    let lost =
        refusal.reasons().find(|f| f.check == "ranges-available").unwrap_or_else(|| panic!("{refusal}"));
    let names_the_table = lost.evidence.iter().any(|line| line.contains("(app.kv) on"));
    assert!(names_the_table, "{lost}");
}

/// KWDB moves time-series replicas off a dead node only while a cluster setting allows it. That is off here,
/// so the repair of the dead node 4 must switch it on, and off again afterwards.
#[tokio::test]
async fn repair_temporarily_lets_time_series_replicas_leave_dead_nodes() {
    let world = cluster_of(Nodes { total: 4, dead: 1 });
    // Disable rebalancing too, so that it cannot move time-series replicas either.
    for setting in [MOVE_TIME_SERIES_OFF_DEAD_NODES, "kv.allocator.ts_consider_rebalance.enabled"] {
        world.cluster().set_setting(setting, "false").unwrap();
    }
    let time_for_kwdbs_own_repair = Duration::from_secs(7200);
    world.advance(time_for_kwdbs_own_repair);
    assert!(world.cluster().replica_count(NodeId(4)) > 0, "KWDB must have left replicas to repair");

    let was_enabled =
        flag_when(&world, |cluster| cluster.setting(MOVE_TIME_SERIES_OFF_DEAD_NODES) == Some("true"));
    expect_done(plan_and_run(&world, world.ports(), scale_in_gone(&[4])).await);

    assert_repaired(&world, 4);
    assert!(*was_enabled.lock().unwrap());
    assert_eq!(world.cluster().setting(MOVE_TIME_SERIES_OFF_DEAD_NODES), Some("false"));
}

/// Returns each range's number of live replicas, capped at three, since no range needs more after the
/// removal.
fn live_replicas_up_to_three(cluster: &Cluster) -> BTreeMap<RangeId, usize> {
    let Rows::Ranges(ranges) = cluster.rows(&address(1), &Query::Ranges).unwrap().rows else {
        panic!("no ranges")
    };
    // Store s11 is node 1's.
    let live: Vec<u32> =
        (1..=9).filter(|n| cluster.listening(&address(*n))).map(|n| u32::from(n) + 10).collect();
    let lives = |store: &StoreId| live.contains(&store.0);
    ranges.iter().map(|r| (r.range_id, r.replicas.iter().filter(|s| lives(s)).count().min(3))).collect()
}

fn flag_when_a_needed_replica_is_lost(world: &World) -> Arc<Mutex<bool>> {
    let live_before = live_replicas_up_to_three(&world.cluster());
    flag_when(world, move |cluster| {
        live_replicas_up_to_three(cluster)
            .iter()
            .any(|(range, live)| live_before.get(range).is_some_and(|had| live < had))
    })
}

/// Node 5 is dead, and node 2 restarts, so that it no longer knows for how long. Marking node 5 makes ranges
/// shrink from five replicas to three. If that came too early, node 2 would drop live replicas and keep the
/// dead one.
#[tokio::test]
#[ignore = "slow"]
async fn mark_waits_until_a_restarted_member_considers_the_store_dead() {
    let world = cluster_of(Nodes { total: 5, dead: 1 });
    world.advance(Duration::from_secs(300));

    world.cluster().kill_node(&address(2));
    world.advance(TIME_TO_LOSE_LIVENESS);
    restart_of_node(2)(&mut world.cluster());
    let restarted_at = world.now();
    let time_to_become_live = Duration::from_secs(60);
    world.advance(time_to_become_live);

    let has_lost_live_replica = flag_when_a_needed_replica_is_lost(&world);

    let ports = world.ports();
    let journal = Arc::clone(&ports.journal);
    expect_done(plan_and_run(&world, ports, scale_in_gone(&[5])).await);

    assert_repaired(&world, 5);
    assert!(!*has_lost_live_replica.lock().unwrap(), "a range lost a live replica that it needed");

    let records = journal.records().await.unwrap();
    let is_mark = |r: &&JournalRecord| matches!(r.record, Record::Intent { act: Act::MarkGone { .. }, .. });
    let mark_delay = records.iter().find(is_mark).unwrap().at.duration_since(restarted_at);
    // The repair lowers `server.time_until_store_dead` to two minutes, which node 2 counts from its restart.
    assert!(mark_delay >= SignedDuration::from_mins(2), "marked {mark_delay:#} after the restart");
    assert!(mark_delay <= SignedDuration::from_mins(3), "marked {mark_delay:#} after the restart");
}

fn restart_of_node(n: u16) -> impl FnOnce(&mut Cluster) + Send + 'static {
    move |cluster| {
        let start = SimHost::numbered(n).node_start(StartMode::MultiReplica, vec![address(1)]);
        cluster.start_node(start).unwrap();
    }
}

/// The node is emptied like any leaving node, but never stopped. The operation asks the user to stop it.
#[tokio::test]
async fn dead_node_that_returns_midway_is_emptied_but_not_stopped() {
    let world = cluster_of(Nodes { total: 4, dead: 1 });
    // Host 5 replaces the dead node 4, which restarts as soon as it is marked.
    let goal = replace_with_new_host(&world, NodeId(4), HostNumber(5));
    let is_marked = |cluster: &Cluster| {
        use MembershipStatus::{Decommissioned, Decommissioning};
        matches!(cluster.membership_status(NodeId(4)), Some(Decommissioning | Decommissioned))
    };
    world.when(is_marked, restart_of_node(4));

    let ports = world.ports();
    let journal = Arc::clone(&ports.journal);
    let stop = expect_stopped(plan_and_run(&world, ports, goal).await);

    assert!(stop.message.contains("is removed, but running again"), "{stop:?}");
    assert!(stop.reason.is_resumable());
    assert_repaired(&world, 4);
    assert!(world.cluster().listening(&address(4)), "the operation must not stop the node");

    // The user stops it.
    world.cluster().kill_node(&address(4));
    let ports = Ports { journal, ..world.ports() };
    expect_done(Operation::resume(ports).await.unwrap().run().await);
}

/// A node that returns before it is marked is an ordinary member.
#[tokio::test]
async fn dead_node_that_returns_before_the_mark_is_not_decommissioned() {
    let world = cluster_of(Nodes { total: 4, dead: 1 });
    let mut operation = plan_and_begin(&world, world.ports(), scale_in_gone(&[4])).await;
    // Node 4 restarts after the plan was made, but before it runs.
    restart_of_node(4)(&mut world.cluster());
    let time_to_become_live = Duration::from_secs(10);
    world.advance(time_to_become_live);

    let stop = expect_stopped(operation.run().await);

    assert!(operation.ledger().marked.is_empty(), "{stop:?}");
}

#[tokio::test]
async fn dead_node_that_returns_while_its_replacement_joins_is_not_decommissioned() {
    let world = cluster_of(Nodes { total: 4, dead: 1 });
    let goal = replace_with_new_host(&world, NodeId(4), HostNumber(5));
    world.when(|cluster| cluster.listening(&address(5)), restart_of_node(4));
    let mut operation = plan_and_begin(&world, world.ports(), goal).await;

    let stop = expect_stopped(operation.run().await);

    assert!(operation.ledger().marked.is_empty(), "{stop:?}");
    assert!(stop.message.contains("was stated to be gone, but still runs"), "{stop:?}");
}

/// The dead node stays marked, and the repair finishes once the other member is back.
#[tokio::test]
#[ignore = "slow"]
async fn repair_waits_for_another_member_that_goes_down_without_recommissioning() {
    let world = cluster_of(Nodes { total: 5, dead: 1 });
    // Node 3 dies when the dead node 5 has lost half of its replicas. It returns ten minutes after the repair
    // began.
    let half = world.cluster().replica_count(NodeId(5)) / 2;
    world.when(
        move |cluster| cluster.replica_count(NodeId(5)) < half,
        |cluster| {
            cluster.kill_node(&address(3));
        },
    );
    world.at(world.now() + Duration::from_secs(600), restart_of_node(3));

    let ports = world.ports();
    let journal = Arc::clone(&ports.journal);
    expect_done(plan_and_run(&world, ports, scale_in_gone(&[5])).await);

    assert_repaired(&world, 5);
    let records = journal.records().await.unwrap();
    let is_recommission =
        |r: &JournalRecord| matches!(r.record, Record::Intent { act: Act::Recommission { .. }, .. });
    assert!(!records.iter().any(is_recommission));
}

#[tokio::test]
async fn mark_is_not_repeated_after_its_answer_is_lost() {
    for kind in [PortErrorKind::ConnectionLost, PortErrorKind::UnknownNode] {
        let world = cluster_of(Nodes { total: 4, dead: 1 });
        let ports = world.ports();
        // The first mark takes effect, but its caller gets an error of this kind.
        let control = Faulty::new(&world, ports.control.clone()).with(
            Call::Mark,
            Which::Nth(1),
            Fault::LoseAnswer(kind),
        );
        let ports = Ports { control: Arc::new(control), ..ports };
        let journal = Arc::clone(&ports.journal);

        expect_done(plan_and_run(&world, ports, scale_in_gone(&[4])).await);

        let records = journal.records().await.unwrap();
        let marks =
            records.iter().filter(|r| matches!(r.record, Record::Intent { act: Act::MarkGone { .. }, .. }));
        assert_eq!(marks.count(), 1, "{kind:?}");
    }
}

#[tokio::test]
async fn undo_of_a_repair_takes_back_its_mark_and_its_setting() {
    let world = cluster_of(Nodes { total: 5, dead: 1 });
    // The repair switches this on, so the undo must switch it off again.
    world.cluster().set_setting(MOVE_TIME_SERIES_OFF_DEAD_NODES, "false").unwrap();
    let mut operation = plan_and_begin(&world, world.ports(), scale_in_gone(&[5])).await;
    let canceller = operation.canceller();
    // Ask for the undo when the dead node 5 has lost half of its replicas.
    let half = world.cluster().replica_count(NodeId(5)) / 2;
    world.when(
        move |cluster| cluster.replica_count(NodeId(5)) < half,
        move |_| canceller.cancel(Cancel::Undo),
    );

    let end = operation.run().await;

    let End::Undone(lines) = end else { panic!("{end:?}") };
    assert!(lines.join("\n").contains("recommissioned n5 (node 5)"), "{lines:?}");
    assert_eq!(world.cluster().setting(MOVE_TIME_SERIES_OFF_DEAD_NODES), Some("false"));
}

/// Crashes the repair after each record, on a copy of the world. A resume must finish it, and leave
/// `MOVE_TIME_SERIES_OFF_DEAD_NODES` off.
async fn assert_node_4_is_repaired_after_every_crash(
    initial_world: &World,
    prepare_goal: fn(&World) -> Goal,
) {
    // A run without a crash counts the records.
    let world = initial_world.fork();
    let journal = MemJournal::default();
    let ports = Ports { journal: Arc::new(journal.clone()), ..world.ports() };
    let goal = prepare_goal(&world);
    expect_done(plan_and_run(&world, ports, goal).await);
    let records = journal.records().await.unwrap().len();

    for written in 1..records {
        let world = initial_world.fork();
        let goal = prepare_goal(&world);
        let plan = try_plan(&world, &world.ports(), goal).await.unwrap();
        let journal = run_until_crash(&world, plan, written).await;

        let ports = Ports { journal: Arc::new(journal), ..world.ports() };
        let end = Operation::resume(ports).await.unwrap().run().await;
        assert!(matches!(end, End::Done(_)), "after record {written} of {records}: {end:?}");
        assert_repaired(&world, 4);
        assert_eq!(
            world.cluster().setting(MOVE_TIME_SERIES_OFF_DEAD_NODES),
            Some("false"),
            "after record {written}"
        );
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn repair_resumes_after_a_crash_at_any_record() {
    let initial_world = cluster_of(Nodes { total: 4, dead: 1 });
    // With this setting off, the repair must also change and restore it.
    initial_world.cluster().set_setting(MOVE_TIME_SERIES_OFF_DEAD_NODES, "false").unwrap();
    initial_world.advance(Duration::from_secs(15));

    assert_node_4_is_repaired_after_every_crash(&initial_world, |_| scale_in_gone(&[4])).await;

    let replace_node_4 = |world: &World| replace_with_new_host(world, NodeId(4), HostNumber(5));
    assert_node_4_is_repaired_after_every_crash(&initial_world, replace_node_4).await;
}

//! Removes and replaces dead nodes whose machines will not return, on the in-memory model.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use jiff::SignedDuration;
use kwdb_scale_core::execute::{Act, Cancel, End, JournalRecord, Operation, Ports, Record, Stopped};
use kwdb_scale_core::kwbase::Kwbase;
use kwdb_scale_core::plan::{Plan, Refusal, check};
use kwdb_scale_core::policy::Policy;
use kwdb_scale_core::ports::{Journal, PortError, PortErrorKind, async_trait};
use kwdb_scale_core::request::{Goal, NodeRef, Options, Request};
use kwdb_scale_core::rows::{Query, RangeKind, Rows};
use kwdb_scale_core::topology::{Address, HostName, NodeId, RangeId, StartMode, StoreId};
use kwdb_scale_sim::memory::{Call, Fault, Faulty, MemJournal, MemLock, SimHost, Which, World};
use kwdb_scale_sim::model::{Cluster, Config, MembershipStatus, Security, TableSpec, ZoneTarget};

use crate::planning::plan;

const REPAIR: &str = "kv.allocator.ts_store_dead_rebalance.enabled";

fn address(n: u16) -> Address {
    SimHost::numbered(n).address
}

/// Creates a settled cluster of `nodes` nodes with 40 relational and 10 time-series ranges. The last `dead`
/// nodes died 20 s ago.
fn with_dead(nodes: u16, dead: u16) -> World {
    with_dead_of(Config::default(), nodes, dead)
}

fn with_dead_of(config: Config, nodes: u16, dead: u16) -> World {
    let world = World::started_with(config, StartMode::MultiReplica, nodes);
    world.cluster().create_table(TableSpec::new("app", "kv", 40)).unwrap();
    let series = TableSpec { kind: RangeKind::TimeSeries, ..TableSpec::new("tsdb", "metrics", 10) };
    world.cluster().create_table(series).unwrap();
    if dead > 1 {
        world.cluster().configure_zone(ZoneTarget::Range("default".into()), Some(5), None).unwrap();
    }
    world.advance(Duration::from_secs(3600));
    for n in nodes - dead + 1..=nodes {
        world.cluster().kill_node(&address(n));
    }
    world.advance(Duration::from_secs(20));
    world
}

fn refs(nodes: &[u32]) -> Vec<NodeRef> {
    nodes.iter().map(|n| NodeRef::Id(NodeId(*n))).collect()
}

fn scale_in(nodes: &[u32]) -> Goal {
    Goal::ScaleInGone { nodes: refs(nodes) }
}

/// Adds the host numbered `with`, and returns the goal of replacing `node` with it.
fn replace(world: &World, node: u32, with: u16) -> Goal {
    let security = world.cluster().config().security.clone();
    world.add_host(SimHost { security, ..SimHost::numbered(with) });
    Goal::ReplaceGone { nodes: refs(&[node]), hosts: vec![HostName::new(format!("n{with}"))] }
}

async fn planned(world: &World, ports: &Ports, operation: Goal) -> Result<Plan, Refusal> {
    let request = Request { operation, inventory: world.inventory(), options: Options::default() };
    let observation = ports.observe(&request).await.unwrap();
    let plan = plan(ports, &observation, &request, &Policy::default()).await?;
    let violations = check(&plan, Some(&observation));
    assert!(violations.is_empty(), "{violations:#?}");
    Ok(plan)
}

async fn begun(world: &World, ports: Ports, operation: Goal) -> Operation {
    let plan = match planned(world, &ports, operation).await {
        Ok(plan) => plan,
        Err(refusal) => panic!("{refusal}"),
    };
    Operation::begin(plan, ports).await.unwrap()
}

async fn run(world: &World, ports: Ports, operation: Goal) -> End {
    begun(world, ports, operation).await.run().await
}

#[track_caller]
fn done(end: End) -> String {
    match end {
        End::Done(proof) => proof.join("\n"),
        other => panic!("{other:?}"),
    }
}

#[track_caller]
fn stopped(end: End) -> Stopped {
    match end {
        End::Stopped(stopped) => stopped,
        other => panic!("{other:?}"),
    }
}

/// Asserts that `node` has no replica and that no range is under-replicated.
#[track_caller]
fn repaired(world: &World, node: u32) {
    let cluster = world.cluster();
    assert_eq!(cluster.replica_count(NodeId(node)), 0);
    assert_eq!(cluster.under_replicated(), 0);
}

fn by_command_line(world: &World) -> Ports {
    let hosts: Vec<_> = world.hosts().iter().map(SimHost::kwbase).collect();
    let kwbase = Arc::new(Kwbase::new(Arc::new(world.transport()), hosts).unwrap());
    Ports { control: kwbase.clone(), lifecycle: kwbase, queue: None, ..world.ports() }
}

#[tokio::test]
#[ignore = "slow"]
async fn replaces_a_dead_node_in_clusters_of_three_to_five() {
    for nodes in 3..=5 {
        let world = with_dead(nodes, 1);
        let began = world.now();
        let goal = replace(&world, u32::from(nodes), nodes + 1);
        let proof = done(run(&world, world.ports(), goal).await);
        repaired(&world, u32::from(nodes));
        assert!(proof.contains(&format!("never start node {nodes} again")), "{proof}");
        assert!(proof.contains(&format!("take {} out of the --join lists", address(nodes))), "{proof}");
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
        let world = with_dead(nodes, 1);
        let began = world.now();
        let proof = done(run(&world, world.ports(), scale_in(&[u32::from(nodes)])).await);
        repaired(&world, u32::from(nodes));
        let took = world.now().duration_since(began);
        assert!(
            took < SignedDuration::from_mins(30),
            "{nodes} nodes: it waited until the node counted as dead: {took:#}\n{proof}"
        );
    }
}

/// Without failed copies, a stall would be reported only after 40 minutes: when every node considers the
/// stores dead and the scanner has finished a cycle.
#[tokio::test]
#[ignore = "slow"]
async fn repair_with_failing_copies_is_reported_as_stalled() {
    let world = with_dead(4, 0);
    let rate = world.cluster().config().timings.snapshot_bytes_per_second;
    let spec = TableSpec::new("tsdb", "large", 4);
    world
        .cluster()
        .create_table(TableSpec { kind: RangeKind::TimeSeries, bytes_per_range: rate * 10, ..spec })
        .unwrap();
    world.advance(Duration::from_secs(3600));
    world.cluster().kill_node(&address(4));
    world.advance(Duration::from_secs(20));
    for node in 1..=3 {
        world.cluster().refuse_series(NodeId(node), true);
    }
    let began = world.now();
    let stopped = stopped(run(&world, world.ports(), scale_in(&[4])).await);
    let took = world.now().duration_since(began);
    assert!(stopped.message.contains("KWDB begins to copy r"), "{stopped:?}");
    assert!(took < SignedDuration::from_mins(35), "{took:#}");
}

#[tokio::test]
async fn removes_and_replaces_a_dead_node_with_kwbase_secure_and_insecure() {
    for security in [Security::Insecure, Security::Ca("lab".to_owned())] {
        let config = Config { security, ..Config::default() };
        let before = with_dead_of(config, 4, 1);
        let world = before.fork();
        done(run(&world, by_command_line(&world), scale_in(&[4])).await);
        repaired(&world, 4);
        let world = before.fork();
        let goal = replace(&world, 4, 5);
        done(run(&world, by_command_line(&world), goal).await);
        repaired(&world, 4);
    }
}

/// The new machine has the name and the address of the dead one, and an empty disk.
#[tokio::test]
async fn a_new_machine_takes_the_address_of_the_dead_one() {
    let world = with_dead(3, 1);
    let key = SimHost::numbered(3).store_key("/data/n3");
    assert!(world.cluster().wipe_store(&key));
    let goal = Goal::ReplaceGone { nodes: refs(&[3]), hosts: vec![HostName::new("n3")] };
    let proof = done(run(&world, world.ports(), goal).await);
    repaired(&world, 3);
    assert_eq!(world.node_on("n3"), Some(NodeId(4)));
    assert!(!proof.contains("--join"), "its address is in use: {proof}");
    // The members still listed the dead node at that address, so KWDB did not write the start mode file.
    assert!(proof.contains("kwbase.start_mode, which KWDB had left out, is written"), "{proof}");
    let host = SimHost::numbered(3);
    world.cluster().kill_node(&host.address);
    world.cluster().start_node(host.node_start(StartMode::MultiReplica, vec![address(1)])).unwrap();
}

#[tokio::test]
async fn removes_two_dead_nodes_together_if_every_range_has_a_quorum() {
    let world = with_dead(6, 2);
    let ports = world.ports();
    let journal = Arc::clone(&ports.journal);
    done(run(&world, ports, scale_in(&[5, 6])).await);
    repaired(&world, 5);
    repaired(&world, 6);
    let records = journal.records().await.unwrap();
    let marks = records.iter().filter(
        |r| matches!(&r.record, Record::Intent { act: Act::MarkGone { nodes }, .. } if nodes.len() == 2),
    );
    assert_eq!(marks.count(), 1, "both in one call");
}

#[tokio::test]
async fn unsafe_dead_node_requests_are_refused_with_a_reason() {
    let reasons = |refusal: Result<Plan, Refusal>| refusal.unwrap_err().to_string();
    // The request names only one of the two dead nodes.
    let world = with_dead(6, 2);
    let ports = world.ports();
    let text = reasons(planned(&world, &ports, scale_in(&[6])).await);
    assert!(
        text.contains("node 5 at") && text.contains("replace nodes 5, 6 with new hosts, or scale them in"),
        "{text}"
    );
    // Fewer than three nodes would remain.
    let world = with_dead(3, 1);
    let ports = world.ports();
    let text = reasons(planned(&world, &ports, scale_in(&[3])).await);
    assert!(text.contains("replace node 3 with a new host and state"), "{text}");
    // Without the statement that its machine is gone, a dead node is refused and the remedy is shown.
    let text = reasons(planned(&world, &ports, Goal::ScaleIn { nodes: refs(&[3]) }).await);
    assert!(
        text.contains("replace node 3 with a new host and state") && !text.contains("or scale it in"),
        "{text}"
    );
    // The node is still running.
    let text = reasons(planned(&world, &ports, replace(&world, 2, 4)).await);
    assert!(
        text.contains(
            "node 2 at 127.0.0.1:26258 is still running, although its machine is stated to be gone"
        ),
        "{text}"
    );
    // Two of three replicas of some ranges are gone.
    let world = World::started(5);
    world.cluster().create_table(TableSpec::new("app", "kv", 60)).unwrap();
    world.advance(Duration::from_secs(3600));
    world.cluster().kill_node(&address(4));
    world.cluster().kill_node(&address(5));
    world.advance(Duration::from_secs(20));
    let ports = world.ports();
    let refusal = planned(&world, &ports, scale_in(&[4, 5])).await.unwrap_err();
    let lost =
        refusal.reasons().find(|f| f.check == "ranges-available").unwrap_or_else(|| panic!("{refusal}"));
    assert!(lost.evidence.iter().any(|line| line.contains("(app.kv) on")), "{lost}");
}

/// The operation enables the repair setting temporarily. Otherwise time-series replicas would never leave the
/// dead node.
#[tokio::test]
async fn repairs_time_series_ranges_and_restores_the_setting() {
    let world = with_dead(4, 1);
    // Disable rebalancing too, so that it cannot move them either.
    for setting in [REPAIR, "kv.allocator.ts_consider_rebalance.enabled"] {
        world.cluster().set_setting(setting, "false").unwrap();
    }
    world.advance(Duration::from_secs(7200));
    assert!(world.cluster().replica_count(NodeId(4)) > 0, "it is repaired already: this shows nothing");
    let seen = Arc::new(Mutex::new(false));
    let during = Arc::clone(&seen);
    world.when(|c| c.setting(REPAIR) == Some("true"), move |_| *during.lock().unwrap() = true);
    done(run(&world, world.ports(), scale_in(&[4])).await);
    repaired(&world, 4);
    assert!(*seen.lock().unwrap());
    assert_eq!(world.cluster().setting(REPAIR), Some("false"));
}

/// Returns each range's number of live replicas, capped at three, since no range needs more after the
/// removal.
fn fewest_live(cluster: &Cluster) -> BTreeMap<RangeId, usize> {
    let Rows::Ranges(ranges) = cluster.rows(&address(1), &Query::Ranges).unwrap().rows else {
        panic!("no ranges")
    };
    // Store s11 is node 1's.
    let live: Vec<u32> =
        (1..=9).filter(|n| cluster.listening(&address(*n))).map(|n| u32::from(n) + 10).collect();
    let lives = |store: &StoreId| live.contains(&store.0);
    ranges.iter().map(|r| (r.range_id, r.replicas.iter().filter(|s| lives(s)).count().min(3))).collect()
}

/// A member that started after the death has never heard of the dead store, and would remove live replicas
/// instead.
#[tokio::test]
#[ignore = "slow"]
async fn mark_waits_until_a_restarted_member_considers_the_store_dead() {
    let world = with_dead(5, 1);
    world.advance(Duration::from_secs(300));
    world.cluster().kill_node(&address(2));
    world.advance(Duration::from_secs(20));
    let start = SimHost::numbered(2).node_start(StartMode::MultiReplica, vec![address(1)]);
    world.cluster().start_node(start).unwrap();
    let started = world.now();
    world.advance(Duration::from_secs(60));
    let before = fewest_live(&world.cluster());
    let thinned = Arc::new(Mutex::new(false));
    let flag = Arc::clone(&thinned);
    world.when(
        move |c| fewest_live(c).iter().any(|(range, live)| before.get(range).is_some_and(|b| live < b)),
        move |_| {
            *flag.lock().unwrap() = true;
        },
    );
    let ports = world.ports();
    let journal = Arc::clone(&ports.journal);
    done(run(&world, ports, scale_in(&[5])).await);
    repaired(&world, 5);
    assert!(!*thinned.lock().unwrap(), "a range lost a live replica that it needed");
    let records = journal.records().await.unwrap();
    let mark = |r: &&JournalRecord| matches!(r.record, Record::Intent { act: Act::MarkGone { .. }, .. });
    let marked = records.iter().find(mark).unwrap().at.duration_since(started);
    assert!(marked >= SignedDuration::from_mins(2), "marked {marked:#} after the start");
    assert!(marked <= SignedDuration::from_mins(3), "marked {marked:#} after the start");
}

fn start_again(n: u16) -> impl FnOnce(&mut Cluster) + Send + 'static {
    move |cluster| {
        let start = SimHost::numbered(n).node_start(StartMode::MultiReplica, vec![address(1)]);
        cluster.start_node(start).unwrap();
    }
}

/// The node is emptied like any leaving node, but never stopped. The operation asks the user to stop it.
#[tokio::test]
async fn dead_node_that_returns_midway_is_emptied_but_not_stopped() {
    let world = with_dead(4, 1);
    let goal = replace(&world, 4, 5);
    let is_marked = |c: &Cluster| {
        use MembershipStatus::{Decommissioned, Decommissioning};
        matches!(c.membership_status(NodeId(4)), Some(Decommissioning | Decommissioned))
    };
    world.when(is_marked, start_again(4));
    let ports = world.ports();
    let journal = Arc::clone(&ports.journal);
    let stop = stopped(run(&world, ports, goal).await);
    assert!(stop.message.contains("is removed, but running again"), "{stop:?}");
    assert!(stop.reason.is_resumable());
    repaired(&world, 4);
    assert!(world.cluster().listening(&address(4)), "it is not stopped from here");
    // The user stops it.
    world.cluster().kill_node(&address(4));
    let ports = Ports { journal, ..world.ports() };
    done(Operation::resume(ports).await.unwrap().run().await);
}

/// A node that returns before it is marked is an ordinary member.
#[tokio::test]
async fn dead_node_that_returns_before_the_mark_is_not_decommissioned() {
    let world = with_dead(4, 1);
    let ports = world.ports();
    let operation = begun(&world, ports, scale_in(&[4])).await;
    start_again(4)(&mut world.cluster());
    world.advance(Duration::from_secs(10));
    let mut operation = operation;
    let stop = stopped(operation.run().await);
    assert!(operation.ledger().marked.is_empty(), "{stop:?}");
    // This time it returns while the new host is joining.
    let world = with_dead(4, 1);
    let goal = replace(&world, 4, 5);
    world.when(|c| c.listening(&address(5)), start_again(4));
    let mut operation = begun(&world, world.ports(), goal).await;
    let stop = stopped(operation.run().await);
    assert!(operation.ledger().marked.is_empty(), "{stop:?}");
    assert!(stop.message.contains("was stated to be gone, but still runs"), "{stop:?}");
}

/// The dead node stays marked, and the repair finishes once the other member is back.
#[tokio::test]
#[ignore = "slow"]
async fn repair_waits_for_another_member_that_goes_down_without_recommissioning() {
    let world = with_dead(5, 1);
    let half = world.cluster().replica_count(NodeId(5)) / 2;
    world.when(
        move |c| c.replica_count(NodeId(5)) < half,
        |c| {
            c.kill_node(&address(3));
        },
    );
    world.at(world.now() + Duration::from_secs(600), start_again(3));
    let ports = world.ports();
    let journal = Arc::clone(&ports.journal);
    done(run(&world, ports, scale_in(&[5])).await);
    repaired(&world, 5);
    let records = journal.records().await.unwrap();
    let taken_back =
        |r: &JournalRecord| matches!(r.record, Record::Intent { act: Act::Recommission { .. }, .. });
    assert!(!records.iter().any(taken_back));
}

#[tokio::test]
async fn mark_is_not_repeated_after_its_answer_is_lost() {
    for kind in [PortErrorKind::ConnectionLost, PortErrorKind::UnknownNode] {
        let world = with_dead(4, 1);
        let ports = world.ports();
        let control = Faulty::new(&world, ports.control.clone()).with(
            Call::Mark,
            Which::Nth(1),
            Fault::LoseAnswer(kind),
        );
        let ports = Ports { control: Arc::new(control), ..ports };
        let journal = Arc::clone(&ports.journal);
        done(run(&world, ports, scale_in(&[4])).await);
        let records = journal.records().await.unwrap();
        let marks =
            records.iter().filter(|r| matches!(r.record, Record::Intent { act: Act::MarkGone { .. }, .. }));
        assert_eq!(marks.count(), 1, "{kind:?}");
    }
}

/// An undo recommissions the dead node, unless it is already removed.
#[tokio::test]
async fn undo_recommissions_the_dead_node_and_reports_it() {
    let world = with_dead(5, 1);
    world.cluster().set_setting(REPAIR, "false").unwrap();
    let mut operation = begun(&world, world.ports(), scale_in(&[5])).await;
    let canceller = operation.canceller();
    let half = world.cluster().replica_count(NodeId(5)) / 2;
    world.when(move |c| c.replica_count(NodeId(5)) < half, move |_| canceller.cancel(Cancel::Undo));
    match operation.run().await {
        End::Undone(lines) => {
            assert!(lines.join("\n").contains("recommissioned n5 (node 5)"), "{lines:?}")
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(world.cluster().setting(REPAIR), Some("false"));
}

/// A journal that fails after a number of records, as if its disk had gone.
#[derive(Debug)]
struct Limited {
    inner: MemJournal,
    after: usize,
}

#[async_trait]
impl Journal for Limited {
    async fn append(&self, record: &JournalRecord) -> Result<(), PortError> {
        if self.inner.records().await?.len() >= self.after {
            return Err(PortError::new(PortErrorKind::Other, "the disk is gone"));
        }
        self.inner.append(record).await
    }

    async fn records(&self) -> Result<Vec<JournalRecord>, PortError> {
        self.inner.records().await
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn resume_after_a_crash_at_any_record() {
    let before = with_dead(4, 1);
    before.cluster().set_setting(REPAIR, "false").unwrap();
    before.advance(Duration::from_secs(15));
    for replaces in [false, true] {
        let goal = |world: &World| if replaces { replace(world, 4, 5) } else { scale_in(&[4]) };
        let world = before.fork();
        let journal = MemJournal::default();
        let ports = Ports { journal: Arc::new(journal.clone()), ..world.ports() };
        let goal_now = goal(&world);
        done(run(&world, ports, goal_now).await);
        let records = journal.records().await.unwrap().len();
        for crash in 1..records {
            let world = before.fork();
            let journal = MemJournal::default();
            let limited = Arc::new(Limited { inner: journal.clone(), after: crash });
            let ports = Ports { journal: limited, lock: Arc::new(MemLock::default()), ..world.ports() };
            let goal = goal(&world);
            let plan = planned(&world, &ports, goal).await.unwrap();
            if let Ok(mut operation) = Operation::begin(plan, ports).await {
                let _ = operation.run().await;
            }
            let ports = Ports { journal: Arc::new(journal.cut(crash)), ..world.ports() };
            let end = Operation::resume(ports).await.unwrap().run().await;
            assert!(matches!(end, End::Done(_)), "after record {crash} of {records}: {end:?}");
            repaired(&world, 4);
            assert_eq!(world.cluster().setting(REPAIR), Some("false"), "after record {crash}");
        }
    }
}

//! Removals of dead nodes: their waits, the setting that shortens those, and ranges that are hard to copy.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kwdb_scale::core::execute::{Act, Progress};
use kwdb_scale::core::plan::Step;
use kwdb_scale::core::policy::{READ_ONLY, TIME_UNTIL_DEAD, TS_REBALANCE};
use kwdb_scale::core::ports::{
    Enqueued, FactSource, Gateway, PortError, PortErrorKind, Ports, ReplicateQueue,
};
use kwdb_scale::core::rows::{Answer, Query, RangeKind, RangeRow, Rows};
use kwdb_scale::core::topology::{Address, RangeId, StoreId};
use kwdb_scale::sim::{Call, Fault, Faulty, SimHost, TableSpec, Which, World};
use kwdb_scale::{Change, Cluster, ClusterBuilder, Cure, Error, Event, NodeId, Operation, Pace, async_trait};

use crate::large::{PATIENCE, until};
use crate::switches::Switches as _;

/// After this long, gossip has forgotten the stores of a dead node.
const UNTIL_GOSSIP_FORGETS: Duration = Duration::from_secs(150);
const STORE_OF_N1: StoreId = StoreId(11);
const STORE_OF_N3: StoreId = StoreId(13);

/// Returns a settled cluster with the table `app.rows`, and the spare hosts n8 and n9.
fn settled_members(members: u16) -> World {
    let world = World::started(members);
    world.cluster().create_table(TableSpec::new("app", "rows", 90)).unwrap();
    world.add_host(SimHost::numbered(8));
    world.add_host(SimHost::numbered(9));
    world.advance(Duration::from_secs(900));
    world
}

fn lose_n3(world: World) -> World {
    world.kill("n3");
    world.advance(UNTIL_GOSSIP_FORGETS);
    world
}

fn replace_n3() -> Change {
    Change::replace(["n3"], ["n8"]).gone().await_balance(false)
}

fn add_n7_with_the_wrong_release(world: &World) {
    world.add_host(SimHost { build: Some("V3.1.0".to_owned()), ..SimHost::numbered(7) });
}

#[tokio::test]
async fn refusal_of_an_unfit_new_host_offers_to_remove_the_dead_node_without_replacing_it() {
    let world = lose_n3(settled_members(4));
    add_n7_with_the_wrong_release(&world);
    let cluster = Cluster::simulated(&world);

    let cures = cluster.plan(Change::replace(["n3"], ["n7"]).gone()).await.unwrap_err().cures();

    let [Cure::Person(_), Cure::PlanIfGone(removal)] = &cures[..] else { panic!("{cures:?}") };
    cluster.start(cluster.plan(removal.clone()).await.unwrap()).await.unwrap().wait().await.unwrap();
    assert_eq!(ranges_on_n3(&world), []);
}

#[tokio::test]
async fn refusal_of_an_unfit_new_host_offers_no_removal_that_would_leave_two_members() {
    let world = lose_n3(settled_members(3));
    add_n7_with_the_wrong_release(&world);
    let cluster = Cluster::simulated(&world);

    let cures = cluster.plan(Change::replace(["n3"], ["n7"]).gone()).await.unwrap_err().cures();

    assert!(matches!(cures[..], [Cure::Person(_)]), "{cures:?}");
}

/// Returns four members. The upgrade has raised `server.time_until_store_dead` to three hours.
fn n3_has_died_during_its_upgrade() -> World {
    let world = settled_members(4);
    world.cluster().set_build(NodeId(3), "V3.1.0");
    world.cluster().begin_upgrade(NodeId(3));
    world.cluster().set_setting(TIME_UNTIL_DEAD, "3h").unwrap();
    world.kill("n3");
    let until_seen_down = Duration::from_secs(20);
    world.advance(until_seen_down);
    world
}

#[tokio::test]
async fn node_that_died_during_its_upgrade_does_not_block_a_scale_out() {
    let cluster = Cluster::simulated(&n3_has_died_during_its_upgrade());

    // An upgrade only makes KWDB reject decommissions, and a scale-out needs none.
    assert!(cluster.plan(Change::add(["n8"])).await.is_ok());
}

/// KWDB rejects every mark while a node is upgrading, unless that node has been down for
/// `server.time_until_store_dead` (the "dead time"). An upgrade raises that setting to three hours.
#[tokio::test]
async fn node_that_died_during_its_upgrade_is_replaced_without_waiting_for_hours() {
    let world = n3_has_died_during_its_upgrade();
    let died = world.now();
    let cluster = Cluster::simulated(&world);

    let plan = cluster.plan(replace_n3()).await.unwrap();
    assert!(plan.findings.iter().any(|finding| finding.check == "gone-upgrading"));
    cluster.start(plan).await.unwrap().wait().await.unwrap();

    // The repair has lowered the dead time, but only while it ran.
    assert_eq!(ranges_on_n3(&world), []);
    assert!(world.now() < died + Duration::from_secs(1800), "the repair must not take hours");
    assert_eq!(world.cluster().setting(TIME_UNTIL_DEAD), Some("3h0m0s"));
}

/// KWDB rejects every mark while a node is upgrading, unless that node has been down for
/// `server.time_until_store_dead` (the "dead time"). An upgrade raises that setting to three hours.
#[tokio::test]
async fn replaced_node_that_died_during_its_upgrade_blocks_scale_ins_for_the_dead_time() {
    let world = n3_has_died_during_its_upgrade();
    let cluster = Cluster::simulated(&world);
    let plan = cluster.plan(replace_n3()).await.unwrap();
    cluster.start(plan).await.unwrap().wait().await.unwrap();

    // The removed node still counts as upgrading until the dead time of three hours has passed.
    world.advance(Duration::from_secs(1800));
    let Err(Error::Refused(refusal)) = cluster.plan(Change::remove(["n4"])).await else {
        panic!("no refusal")
    };
    assert_eq!(Vec::from_iter(refusal.reasons().map(|reason| reason.check.as_str())), ["none-upgrading"]);

    // A reset shortens the dead time to its default of 30 minutes. Those have passed, so the scale-in runs.
    world.cluster().reset_setting(TIME_UNTIL_DEAD).unwrap();
    cluster.start(cluster.plan(Change::remove(["n4"])).await.unwrap()).await.unwrap().wait().await.unwrap();
}

#[tokio::test]
async fn live_members_on_two_releases_only_warn_a_repair() {
    let world = settled_members(3);

    // The other members keep the simulator's default release.
    world.cluster().set_build(NodeId(1), "V3.2.0");
    let cluster = Cluster::simulated(&lose_n3(world));

    let plan = cluster.plan(replace_n3()).await.unwrap();
    assert!(plan.findings.iter().any(|finding| finding.check == "version-uniform"));
    cluster.start(plan).await.unwrap().wait().await.unwrap();
}

async fn repair_plan_has_finding(cluster: &Cluster, check: &str) -> bool {
    cluster.plan(replace_n3()).await.unwrap().findings.iter().any(|finding| finding.check == check)
}

/// The "dead time" is `server.time_until_store_dead`: how long KWDB waits before it treats a node that is
/// down as dead. A repair lowers it while it runs.
#[tokio::test]
async fn plan_of_a_repair_warns_of_a_dead_time_that_was_left_low() {
    let world = lose_n3(settled_members(4));
    let cluster = Cluster::simulated(&world);

    // Two minutes is the value that a repair sets, so an earlier one seems to have left it behind.
    world.cluster().set_setting(TIME_UNTIL_DEAD, "2m").unwrap();
    assert!(repair_plan_has_finding(&cluster, "dead-time-low").await);

    world.cluster().reset_setting(TIME_UNTIL_DEAD).unwrap();
    assert!(!repair_plan_has_finding(&cluster, "dead-time-low").await);
}

/// The "dead time" is `server.time_until_store_dead`: how long KWDB waits before it treats a node that is
/// down as dead. A repair lowers it while it runs.
#[tokio::test]
async fn plan_of_a_repair_warns_if_the_dead_time_cannot_be_lowered() {
    let world = lose_n3(settled_members(4));
    let cluster = Cluster::simulated(&world);

    // In a read-only cluster, the repair cannot change the setting.
    world.cluster().set_setting(READ_ONLY, "true").unwrap();
    assert!(repair_plan_has_finding(&cluster, "dead-time-fixed").await);

    world.cluster().set_setting(READ_ONLY, "false").unwrap();
    assert!(!repair_plan_has_finding(&cluster, "dead-time-fixed").await);
}

async fn with_first_queries_failing(world: &World, kind: PortErrorKind) -> Cluster {
    let mut facts = Faulty::new(world, Arc::new(world.facts()));
    for call in 1..=20 {
        facts = facts.with(Call::Fetch, Which::Nth(call), Fault::Fail(kind));
    }

    let facts = Arc::new(facts);
    let builder =
        ClusterBuilder::simulated(world).ports(move |ports| Ports { facts: facts.clone(), ..ports });
    builder.build().await.unwrap()
}

#[tokio::test]
async fn plan_within_tries_again_after_timeouts_whereas_plan_gives_up() {
    let world = lose_n3(settled_members(3));
    let silent = with_first_queries_failing(&world, PortErrorKind::Deadline).await;

    assert!(matches!(silent.plan(replace_n3()).await, Err(Error::Unreadable(_))));
    assert!(silent.plan_within(replace_n3(), PATIENCE).await.is_ok());
}

#[tokio::test]
async fn plan_within_does_not_try_again_after_a_rejected_login() {
    let world = lose_n3(settled_members(3));
    let denied = with_first_queries_failing(&world, PortErrorKind::Authentication).await;

    // Only the first queries fail, so further attempts would succeed.
    assert!(matches!(denied.plan_within(replace_n3(), PATIENCE).await, Err(Error::Unreadable(_))));
}

fn ranges_on_n3(world: &World) -> Vec<RangeRow> {
    let query = Query::RangesOn { stores: vec![STORE_OF_N3], limit: u32::MAX };
    let answer = world.cluster().rows(&SimHost::numbered(1).address, &query).unwrap();
    let Rows::Ranges(ranges) = answer.rows else { panic!("the query for ranges gave other rows") };
    ranges
}

/// Records the ranges that are requested.
#[derive(Debug)]
struct Requests {
    inner: Arc<dyn ReplicateQueue>,
    ranges: Mutex<Vec<RangeId>>,
}

impl Requests {
    /// Returns a handle on the cluster, and the record of its requests to move ranges.
    async fn watch(world: &World) -> (Cluster, Arc<Self>) {
        let requests = Arc::new(Self { inner: world.ports().queue.unwrap(), ranges: Mutex::default() });
        let queue = requests.clone();
        let builder = ClusterBuilder::simulated(world)
            .ports(move |ports| Ports { queue: Some(queue.clone()), ..ports });
        (builder.build().await.unwrap(), requests)
    }

    fn so_far(&self) -> Vec<RangeId> {
        self.ranges.lock().unwrap().clone()
    }
}

#[async_trait]
impl ReplicateQueue for Requests {
    async fn enqueue(
        &self,
        via: &Gateway,
        node: NodeId,
        range: RangeId,
        deadline: Duration,
    ) -> Result<Enqueued, PortError> {
        self.ranges.lock().unwrap().push(range);
        self.inner.enqueue(via, node, range, deadline).await
    }
}

/// Returns three members, of which n3 is dead, with one live and one dropped time-series database.
fn dead_n3_with_ranges_of_a_dropped_database() -> World {
    let world = settled_members(3);

    // The executor lists at most 256 ranges to nudge. Those of "trial" have the lower ids, and would fill
    // that list.
    for (database, ranges) in [("trial", 260), ("live", 20)] {
        let table = TableSpec { kind: RangeKind::TimeSeries, ..TableSpec::new(database, "series", ranges) };
        world.cluster().create_table(table).unwrap();
    }
    world.cluster().drop_series_database("trial");
    lose_n3(world)
}

/// KWDB keeps the ranges of a dropped time-series database for a day, but cannot copy them to a new node.
#[tokio::test]
async fn repair_has_no_forecast_duration_if_ranges_of_a_dropped_database_must_move() {
    let cluster = Cluster::simulated(&dead_n3_with_ranges_of_a_dropped_database());

    let review = cluster.review(replace_n3()).await.unwrap();

    assert!(review.forecast.unwrap().duration.known().is_none());
}

/// KWDB keeps the ranges of a dropped time-series database for a day, but cannot copy them to a new node.
/// Requests to move them must not hold up the other ranges.
#[tokio::test]
async fn repair_requests_the_moves_of_a_dropped_database_last() {
    let world = dead_n3_with_ranges_of_a_dropped_database();
    let (cluster, requests) = Requests::watch(&world).await;
    let review = cluster.review(replace_n3()).await.unwrap();

    // A range of a dropped database has no database name.
    let mut dropped = ranges_on_n3(&world);
    dropped.retain(|range| range.kind == RangeKind::TimeSeries && range.database.is_none());
    let operation = cluster.start(review.into_plan().unwrap()).await.unwrap();
    until(&operation, |_| requests.so_far().contains(&dropped.first().unwrap().range_id)).await;

    // By the first request for a dropped range, every other range has moved or is being copied.
    let mut waiting = ranges_on_n3(&world);
    waiting.retain(|range| range.database.is_some() && range.learners.is_empty());
    assert_eq!(waiting, []);
}

const EXTRA_IDLE_RANGES: u32 = 300;

/// Returns a cluster in which n3 has just died, and has left many ranges asleep.
pub(crate) fn members_with_dead_n3_and_sleeping_ranges(members: u16) -> World {
    let world = settled_members(members);
    world.cluster().split("app", "rows", EXTRA_IDLE_RANGES);
    world.advance(Duration::from_secs(1800));
    world.cluster().leave_idle("app", "rows");
    world.kill("n3");
    let until_seen_down = Duration::from_secs(20);
    world.advance(until_seen_down);
    world
}

#[tokio::test]
async fn sleeping_ranges_are_woken_by_the_start_of_a_repair_and_not_by_its_plan() {
    // No client uses the ranges of the table. Those that the dead n3 led "sleep": they elect no new leader
    // until something queries them.
    let world = members_with_dead_n3_and_sleeping_ranges(3);
    let cluster = Cluster::simulated(&world);
    let plan = cluster.review(replace_n3()).await.unwrap().into_plan().unwrap();
    assert!(world.cluster().sleeping_ranges() > 50, "planning must leave many ranges asleep");

    let operation = cluster.start(plan).await.unwrap();
    until(&operation, |snapshot| snapshot.step > 1).await;
    assert_eq!(world.cluster().sleeping_ranges(), 0, "all are awake by the end of the first step");
}

#[tokio::test]
async fn repair_requests_the_moves_of_ranges_that_were_asleep() {
    let world = members_with_dead_n3_and_sleeping_ranges(3);
    let (cluster, requests) = Requests::watch(&world).await;

    let plan = cluster.review(replace_n3()).await.unwrap().into_plan().unwrap();
    cluster.start(plan).await.unwrap().wait().await.unwrap();

    assert!(
        requests.so_far().len() > EXTRA_IDLE_RANGES as usize,
        "the repair must request hundreds of moves"
    );
}

/// Returns a handle that lets `visit` read or change the answer to every query.
pub(crate) async fn cluster_that_passes_answers_to(
    world: &World,
    visit: impl Fn(&Query, &mut Answer) + Send + Sync + 'static,
) -> Cluster {
    let fault = Fault::Falsify(Arc::new(visit));
    let facts = Arc::new(Faulty::new(world, Arc::new(world.facts())).with(Call::Fetch, Which::All, fault));
    let builder =
        ClusterBuilder::simulated(world).ports(move |ports| Ports { facts: facts.clone(), ..ports });
    builder.build().await.unwrap()
}

#[tokio::test]
async fn repair_is_not_slowed_by_replicate_queues_that_grow() {
    let mut ends = Vec::new();
    for growth in [0, 100] {
        let world = lose_n3(settled_members(3));
        let readings = AtomicUsize::new(0);

        // At each reading, every store reports `growth` more queued replicas, as a busy cluster would.
        let cluster = cluster_that_passes_answers_to(&world, move |_, answer| {
            if let Rows::Stores(stores) = &mut answer.rows {
                let pending = growth * readings.fetch_add(1, Ordering::Relaxed) as u64;
                for store in stores {
                    store.replicate_pending = Some(pending);
                }
            }
        })
        .await;

        start(&cluster, replace_n3()).await.wait().await.unwrap();
        ends.push(world.now());
    }

    assert_eq!(ends.first(), ends.last(), "both repairs end at the same virtual time");
}

/// Unused ranges whose leader has died "sleep": they elect no new one until they are queried. The query for
/// lease holders waits for each in turn, and fails. The scale-in must then wake them all at once, with
/// `Query::Touch`.
#[tokio::test]
async fn scale_in_wakes_many_sleeping_ranges_with_one_query() {
    let world = members_with_dead_n3_and_sleeping_ranges(4);
    world.restart("n3");

    // Record the most ranges that one `Touch` has woken: those without a lease.
    let most_woken = Arc::new(AtomicUsize::new(0));
    let counter = most_woken.clone();
    let cluster = cluster_that_passes_answers_to(&world, move |query, answer| {
        if let (Query::Touch { .. }, Rows::Leases(rows)) = (query, &answer.rows) {
            counter.fetch_max(rows.iter().filter(|row| row.lease_store.is_none()).count(), Ordering::Relaxed);
        }
    })
    .await;

    let plan = cluster.plan_within(Change::remove(["n4"]).pace(Pace::Full), PATIENCE).await.unwrap();
    let operation = cluster.start(plan).await.unwrap();

    // `until` fails the test if the operation ends first.
    let many_at_once = 20;
    until(&operation, |_| most_woken.load(Ordering::Relaxed) > many_at_once).await;
}

/// Returns the time after which KWDB counts a silent store as dead.
fn dead_time(world: &World) -> String {
    world.cluster().setting(TIME_UNTIL_DEAD).unwrap().to_owned()
}

async fn start(cluster: &Cluster, change: Change) -> Operation {
    cluster.start(cluster.plan_within(change, PATIENCE).await.unwrap()).await.unwrap()
}

/// Lets the test run before each query. On a virtual clock, an operation would wait without yielding.
#[derive(Debug)]
struct Yielding(Arc<dyn FactSource>);

/// Returns a handle whose operations let the test run between any two queries.
async fn cluster_that_can_be_watched(world: &World) -> Cluster {
    let wrap = |ports: Ports| Ports { facts: Arc::new(Yielding(ports.facts)), ..ports };
    ClusterBuilder::simulated(world).ports(wrap).build().await.unwrap()
}

#[async_trait]
impl FactSource for Yielding {
    fn seeds(&self) -> Vec<Address> {
        self.0.seeds()
    }

    async fn fetch(&self, gateway: &Address, query: &Query) -> Result<Answer, PortError> {
        tokio::task::yield_now().await;
        self.0.fetch(gateway, query).await
    }
}

/// Starts the replacement of n3 among four members, and returns when only system ranges wait for the mark.
async fn start_repair_and_assert_tables_move_before_mark(world: &World, cluster: &Cluster) -> Operation {
    let operation = start(cluster, replace_n3()).await;
    until(&operation, |_| ranges_on_n3(world).iter().all(|range| range.database.as_deref() != Some("app")))
        .await;

    assert!(operation.ledger().marked.is_empty());
    assert_eq!(dead_time(world), "2m0s");
    operation
}

async fn plan_with_dead_time(world: &World, change: Change, dead_time: &str) -> kwdb_scale::Plan {
    world.cluster().set_setting(TIME_UNTIL_DEAD, dead_time).unwrap();
    Cluster::simulated(world).plan(change).await.unwrap()
}

fn changes_dead_time(plan: &kwdb_scale::Plan) -> bool {
    // A plan that lowers the setting also restores it.
    plan.steps.contains(&Step::RestoreSetting { name: TIME_UNTIL_DEAD.to_owned() })
}

fn explains_lower_dead_time(plan: &kwdb_scale::Plan) -> bool {
    plan.findings.iter().any(|finding| finding.check == "gone-known")
}

/// A new node learns that n3 is dead only after `server.time_until_store_dead` (the "dead time"). A repair
/// must wait for that if there are at least five nodes, counting the new one.
#[tokio::test]
async fn plan_lowers_the_dead_time_if_the_repair_would_wait_for_it() {
    for members in [4, 5] {
        let world = lose_n3(settled_members(members));

        let plan = plan_with_dead_time(&world, replace_n3(), "30m").await;

        assert!(changes_dead_time(&plan), "{plan}");
        assert!(explains_lower_dead_time(&plan), "{plan}");
    }
}

/// A repair lowers `server.time_until_store_dead` (the "dead time") to two minutes, so that a new node learns
/// sooner that n3 is dead. That matters only for ranges with more than three replicas.
#[tokio::test]
async fn plan_keeps_the_dead_time_if_lowering_it_would_not_help() {
    for (members, change, dead_time) in [
        // In so small a cluster, no range has more than three replicas.
        (3, replace_n3(), "30m"),
        // The dead time is below two minutes already.
        (4, replace_n3(), "90s"),
        // No node joins.
        (5, Change::remove(["n3"]).gone(), "30m"),
    ] {
        let world = lose_n3(settled_members(members));

        let plan = plan_with_dead_time(&world, change, dead_time).await;

        assert!(!changes_dead_time(&plan), "{plan}");
        assert!(!explains_lower_dead_time(&plan), "{plan}");
    }
}

#[tokio::test]
async fn dead_time_that_someone_has_lowered_since_the_plan_is_not_raised() {
    let world = lose_n3(settled_members(4));
    let cluster = Cluster::simulated(&world);
    let plan = cluster.plan(replace_n3()).await.unwrap();

    // The plan would lower `server.time_until_store_dead` to two minutes, but someone sets it even lower.
    world.cluster().set_setting(TIME_UNTIL_DEAD, "90s").unwrap();

    let operation = cluster.start(plan).await.unwrap();
    operation.wait().await.unwrap();
    assert!(operation.ledger().saved.is_empty(), "no setting was changed");
}

/// This repair copies some ranges before it marks (decommissions) n3. Others may not be moving yet, so an
/// estimate of the time left would mislead.
#[tokio::test]
async fn no_time_is_estimated_from_the_copies_before_the_mark() {
    let world = lose_n3(settled_members(4));
    let cluster = cluster_that_can_be_watched(&world).await;
    let operation = start(&cluster, replace_n3()).await;

    // Collect the estimate of each report up to the mark.
    let mut estimates = Vec::new();
    let mut events = operation.events();
    while let Some(event) = events.next().await
        && operation.ledger().marked.is_empty()
    {
        if let Event::Progress { progress: Progress::Replicas { eta, .. }, .. } = event {
            estimates.push(eta);
        }
    }
    assert!(estimates.len() > 1, "the test needs several reports: {estimates:?}");
    assert!(estimates.iter().all(Option::is_none), "{estimates:?}");
}

/// This repair marks n3 only when the new node knows that n3 is dead. The ranges of user tables must not wait
/// for that: they get their new replicas first.
#[tokio::test]
async fn user_tables_get_new_replicas_before_the_dead_node_is_marked() {
    let world = settled_members(4);
    let series = TableSpec { kind: RangeKind::TimeSeries, ..TableSpec::new("app", "series", 200) };
    world.cluster().create_table(series).unwrap();
    world.advance(Duration::from_secs(1800));

    // The time-series table must be repaired even though its balancing is off.
    world.cluster().set_setting(TS_REBALANCE, "false").unwrap();
    let world = lose_n3(world);

    let cluster = cluster_that_can_be_watched(&world).await;
    let operation = start_repair_and_assert_tables_move_before_mark(&world, &cluster).await;

    // The repair then finishes safely: no range has dropped a replica that it needs.
    operation.wait().await.unwrap();
    assert_eq!(world.cluster().take_weakened_ranges(), [].into());
}

#[tokio::test]
async fn finished_repair_resets_the_dead_time_that_it_has_lowered() {
    let world = lose_n3(settled_members(4));
    let cluster = cluster_that_can_be_watched(&world).await;
    let operation = start(&cluster, replace_n3()).await;
    until(&operation, |_| dead_time(&world) == "2m0s").await;

    operation.wait().await.unwrap();

    assert_eq!(world.cluster().stored_setting(TIME_UNTIL_DEAD), None);
}

/// The dead n3 returns before its repair has marked it. The repair stops, and restores
/// `server.time_until_store_dead` (the "dead time"). After n3 has died again, a resume lowers it again.
#[tokio::test]
async fn return_before_the_mark_restores_the_dead_time_and_a_resume_lowers_it_again() {
    let world = lose_n3(settled_members(4));
    let cluster = cluster_that_can_be_watched(&world).await;

    // The repair lowers the dead time from its default of 30 minutes to 2, and rebuilds n3's tables
    // elsewhere.
    let operation = start_repair_and_assert_tables_move_before_mark(&world, &cluster).await;

    world.restart("n3");
    let evidence = operation.wait().await.unwrap_err().evidence().join("\n");
    assert!(evidence.contains("replicas of n3 (node 3) were rebuilt elsewhere"), "{evidence}");
    assert_eq!(dead_time(&world), "30m0s");

    world.kill("n3");
    let until_seen_down = Duration::from_secs(20);
    world.advance(until_seen_down);
    let resumed = cluster.unfinished().await.unwrap().remove(0).resume().await.unwrap();
    until(&resumed, |_| dead_time(&world) == "2m0s").await;
    resumed.wait().await.unwrap();
    assert_eq!(dead_time(&world), "30m0s");
}

async fn notes_until_the_mark(operation: &Operation) -> String {
    let mut notes = String::new();
    let mut events = operation.events();
    loop {
        let Event::Progress { progress, .. } = events.next().await.unwrap() else { continue };
        match progress {
            Progress::Note { text } => notes.push_str(&text),
            Progress::Acting { act: Act::MarkGone { .. } } => break,
            _ => {}
        }
    }
    notes
}

/// A repair lowers `server.time_until_store_dead`, so that the new node learns sooner that n3 is dead. Here
/// every change of a setting is denied.
#[tokio::test]
async fn repair_goes_on_with_a_warning_if_the_dead_time_cannot_be_lowered() {
    let world = lose_n3(settled_members(4));
    let denial = Fault::Fail(PortErrorKind::Denied);
    let settings =
        Arc::new(Faulty::new(&world, world.ports().settings).with(Call::SetSetting, Which::All, denial));
    let builder =
        ClusterBuilder::simulated(&world).ports(move |ports| Ports { settings: settings.clone(), ..ports });
    let operation = start(&builder.build().await.unwrap(), replace_n3()).await;

    let notes = notes_until_the_mark(&operation).await;

    let most_of_its_ranges = 50;
    assert!(ranges_on_n3(&world).len() > most_of_its_ranges, "the mark must not wait for the copies");
    let denied_statement = "SET CLUSTER SETTING server.time_until_store_dead = '2m0s';";
    assert!(notes.contains(denied_statement), "{notes}");
}

/// Stops a repair that has lowered the dead time, and starts a second one with another spare.
async fn start_second_repair_after_stopping_the_first(world: &World) -> (Cluster, Operation) {
    let cluster = cluster_that_can_be_watched(world).await;
    start_repair_and_assert_tables_move_before_mark(world, &cluster).await.stop().await.unwrap_err();

    let second = start(&cluster, Change::replace(["n3"], ["n9"]).gone().await_balance(false)).await;
    until(&second, |_| !second.ledger().started.is_empty()).await;
    (cluster, second)
}

#[tokio::test]
async fn second_repair_restores_the_dead_time_that_the_first_has_lowered() {
    let world = lose_n3(settled_members(4));
    world.cluster().set_setting(TIME_UNTIL_DEAD, "20m").unwrap();
    let (cluster, second) = start_second_repair_after_stopping_the_first(&world).await;
    assert_eq!(dead_time(&world), "2m0s");

    second.wait().await.unwrap();

    assert_eq!(dead_time(&world), "20m0s");
    assert!(cluster.unfinished().await.unwrap().is_empty());
}

#[tokio::test]
async fn undo_of_a_second_repair_restores_the_dead_time_that_the_first_has_lowered() {
    let world = lose_n3(settled_members(4));
    world.cluster().set_setting(TIME_UNTIL_DEAD, "20m").unwrap();
    let (cluster, second) = start_second_repair_after_stopping_the_first(&world).await;
    assert_eq!(dead_time(&world), "2m0s");

    second.undo().await.unwrap();

    assert_eq!(dead_time(&world), "20m0s");
    assert!(cluster.unfinished().await.unwrap().is_empty());
}

/// The "dead time" is `server.time_until_store_dead`: how long KWDB waits before it treats a node that is
/// down as dead.
#[tokio::test]
async fn lowered_dead_time_of_a_stopped_repair_is_reported_until_the_undo() {
    let world = lose_n3(settled_members(4));
    let cluster = cluster_that_can_be_watched(&world).await;

    // In a status, the finding `gone-known` says that a repair has lowered the dead time.
    let is_in_status =
        async || cluster.status().await.unwrap().findings.iter().any(|finding| finding.check == "gone-known");

    // Before its mark, the repair lowers the dead time (`TIME_UNTIL_DEAD`) from the default of 30 minutes to
    // 2. A stop leaves it low.
    let operation = start_repair_and_assert_tables_move_before_mark(&world, &cluster).await;
    let stopped = operation.stop().await.unwrap_err();
    assert!(stopped.evidence().iter().any(|line| line.contains("from 30m0s to 2m0s")));
    assert!(is_in_status().await);

    // Whoever asks to stop another node is told of the setting too.
    let answer = cluster.ok_to_stop(kwdb_scale::StopRequest::new(["n2"])).await.unwrap();
    assert!(answer.evidence.iter().any(|line| line.contains(TIME_UNTIL_DEAD)), "{answer}");

    // The undo restores the setting.
    operation.undo().await.unwrap();
    assert!(!is_in_status().await);
}

/// A repair requests moves only for ranges that are not moving yet. While there are none, it must not flood
/// the cluster with polls.
#[tokio::test]
async fn repair_polls_at_its_usual_rate_while_it_has_nothing_to_request() {
    let world = lose_n3(settled_members(5));
    let polls = Arc::new(AtomicUsize::new(0));
    let counter = polls.clone();
    let cluster = cluster_that_passes_answers_to(&world, move |query, answer| {
        // Every poll reads the liveness.
        if *query == Query::Liveness {
            counter.fetch_add(1, Ordering::Relaxed);
        }
        // Once fewer than 60 ranges are left on n3, the answers give each range a false learner (a replica
        // that is being copied). Every range then seems to be moving already.
        if let Rows::Ranges(ranges) = &mut answer.rows
            && ranges.iter().filter(|range| range.replicas.contains(&STORE_OF_N3)).count() < 60
        {
            for range in ranges {
                range.learners = vec![STORE_OF_N1];
            }
        }
    })
    .await;

    let began = world.now();
    let plan = cluster.review(Change::remove(["n3"]).gone()).await.unwrap().into_plan().unwrap();
    cluster.start(plan).await.unwrap().wait().await.unwrap();

    let simulated_seconds = usize::try_from(world.now().duration_since(began).as_secs()).unwrap();
    let polls = polls.load(Ordering::Relaxed);
    let most_polls_per_second = 4;
    assert!(polls < most_polls_per_second * simulated_seconds, "{polls} polls in {simulated_seconds} s");
}

/// A learner is a replica that is still being copied. A repair normally requests no move for its range, but a
/// copy to the dead n3 can never finish.
#[tokio::test]
async fn repair_requests_moves_for_ranges_with_a_learner_on_the_dead_node() {
    let world = lose_n3(settled_members(4));
    let learners = 10;
    let abandoned = world.cluster().leave_learners(STORE_OF_N3, learners);
    let (cluster, requests) = Requests::watch(&world).await;

    let plan = cluster.review(replace_n3()).await.unwrap().into_plan().unwrap();
    cluster.start(plan).await.unwrap().wait().await.unwrap();

    // KWDB handles a few of them by itself, before the repair asks.
    let requested = abandoned.iter().filter(|range| requests.so_far().contains(range)).count();
    assert!(requested > learners / 2, "most must be requested, but only {requested} of {abandoned:?} were");
}

#[tokio::test]
async fn node_that_dies_while_ranges_grow_can_be_removed() {
    let world = settled_members(6);

    // Every range begins to grow to five replicas just as n6 dies.
    let default_zone = kwdb_scale_sim::model::ZoneTarget::Range("default".to_owned());
    world.cluster().set_replicas_per_range(default_zone, 5);
    world.kill("n6");
    let until_seen_down = Duration::from_secs(20);
    world.advance(until_seen_down);

    let cluster = Cluster::simulated(&world);
    let plan = cluster.plan(Change::remove(["n6"]).gone()).await.unwrap();
    cluster.start(plan).await.unwrap().wait().await.unwrap();
}

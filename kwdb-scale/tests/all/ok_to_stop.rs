//! Asks whether a node may stop while another one catches up after its restart.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use kwdb_scale::core::ports::{
    DecommissionControl, FactSource, MockDecommissionControl, PortError, PortErrorKind, Ports,
};
use kwdb_scale::core::rows::{self, Query, RangeKind, Rows};
use kwdb_scale::core::topology::StartMode;
use kwdb_scale::sim::{Call, Config, Fault, Faulty, SimHost, Which, World};
use kwdb_scale::{Address, Answer, Cluster, ClusterBuilder, NodeId, StopRequest, Untested, async_trait};
use kwdb_scale_sim::model::ZoneTarget;

use crate::large::{Layout, PATIENCE};
use crate::repair::{cluster_that_passes_answers_to, members_with_dead_n3_and_sleeping_ranges};
use crate::switches::Switches as _;

/// Returns a cluster in which n3 is live again, but needs minutes for its snapshots.
fn n3_lags_on_five_ranges(kind: RangeKind) -> World {
    let world = Layout { members: 3, kind, ranges: 5, range_mib: 1024 }.settled();
    world.kill("n3");
    world.advance(Duration::from_secs(60));
    world.restart("n3");
    world.advance(Duration::from_secs(20));
    world
}

fn unwritable_ranges_without(world: &World, host: &str) -> usize {
    let world = world.fork();
    world.kill(host);
    world.cluster().unwritable_ranges()
}

async fn cluster_with_control(world: &World, control: impl DecommissionControl + 'static) -> Cluster {
    let control = Arc::new(control);
    let builder =
        ClusterBuilder::simulated(world).ports(move |ports| Ports { control: control.clone(), ..ports });
    builder.build().await.unwrap()
}

async fn ask_to_stop_n2_through(world: &World, control: impl DecommissionControl + 'static) -> Answer {
    cluster_with_control(world, control).await.ok_to_stop(["n2"]).await.unwrap()
}

async fn ask_while_range_status_fails(world: &World, calls: Which, kind: PortErrorKind) -> Answer {
    let control = Faulty::new(world, Arc::new(world.control())).with(Call::Status, calls, Fault::Fail(kind));
    ask_to_stop_n2_through(world, control).await
}

#[tokio::test]
async fn answer_is_no_until_the_restarted_node_has_caught_up() {
    for kind in [RangeKind::Relational, RangeKind::TimeSeries] {
        // Of three members, n3 has just restarted. Until it has caught up, writes need both n1 and n2.
        let world = n3_lags_on_five_ranges(kind);
        let cluster = Cluster::simulated(&world);
        assert_eq!(unwritable_ranges_without(&world, "n2"), 5);

        let answer = cluster.ok_to_stop(["n2"]).await.unwrap();
        assert!(!answer.is_yes(), "{answer}");
        assert!(answer.to_string().contains("node 3 is catching up on 5 ranges"), "{answer}");

        let briefly = StopRequest::new(["n2"]).patience(Duration::from_secs(30));
        assert!(!cluster.ok_to_stop(briefly).await.unwrap().is_yes(), "n3 needs minutes to catch up");

        let patiently = StopRequest::new(["n2"]).patience(PATIENCE);
        assert!(cluster.ok_to_stop(patiently).await.unwrap().is_yes());
        assert_eq!(unwritable_ranges_without(&world, "n2"), 0);
    }
}

#[tokio::test]
async fn service_can_ask_from_a_spawned_task() {
    let cluster = Cluster::simulated(&World::started(3));

    let ask = async move { cluster.ok_to_stop(StopRequest::new(["n2"]).patience(PATIENCE)).await };

    assert!(tokio::spawn(ask).await.unwrap().unwrap().is_yes());
}

#[tokio::test]
async fn node_that_is_catching_up_may_itself_stop() {
    for kind in [RangeKind::Relational, RangeKind::TimeSeries] {
        let world = n3_lags_on_five_ranges(kind);
        let cluster = Cluster::simulated(&world);

        assert!(cluster.ok_to_stop(["n3"]).await.unwrap().is_yes(), "no range needs the node that lags");
    }
}

#[tokio::test]
async fn followers_that_trail_by_a_moment_have_caught_up() {
    // Simulated ranges are written constantly, so every follower trails its leader by a moment.
    let answer = Cluster::simulated(&World::started(3)).ok_to_stop(["n2"]).await.unwrap();
    assert!(answer.is_yes(), "{answer}");
    assert!(answer.to_string().contains("leaders confirm"), "{answer}");
}

#[tokio::test]
async fn node_that_is_down_is_not_asked() {
    let world = World::started(5);
    let cluster = Cluster::simulated(&world);

    // With five replicas, every range keeps its quorum without n5 and n2.
    world.cluster().set_replicas_per_range(ZoneTarget::Range("default".to_owned()), 5);
    let time_to_settle = Duration::from_secs(600);
    world.advance(time_to_settle);
    world.kill("n5");
    let until_seen_down = Duration::from_secs(60);
    world.advance(until_seen_down);

    // A question to the dead n5 would fail, and the answer would then be no.
    let answer = cluster.ok_to_stop(["n2"]).await.unwrap();
    assert!(answer.is_yes(), "{answer}");
    assert!(answer.to_string().contains("leaders confirm"), "{answer}");
}

#[tokio::test]
async fn answer_is_no_if_catching_up_cannot_be_tested() {
    let world = n3_lags_on_five_ranges(RangeKind::Relational);

    for answer in [
        ask_to_stop_n2_through(&world, world.control().without_status()).await,
        ask_while_range_status_fails(&world, Which::All, PortErrorKind::Denied).await,
        ask_while_range_status_fails(&world, Which::All, PortErrorKind::Authentication).await,
    ] {
        assert!(!answer.is_yes(), "{answer}");
        assert!(answer.to_string().contains("--accept catching_up"), "{answer}");
        assert_eq!(answer.untested(), [Untested::CatchingUp]);
    }
}

/// The status of ranges shows whether replicas have caught up. Either all reads of it fail, or only one.
#[tokio::test]
async fn answer_is_no_if_reading_the_status_of_ranges_fails() {
    let world = World::started(3);
    for (calls, kind) in [
        (Which::All, PortErrorKind::Unreachable),
        (Which::All, PortErrorKind::Unsupported),
        (Which::Nth(2), PortErrorKind::Deadline),
        // A denial is tolerated only if it comes from every member.
        (Which::Nth(1), PortErrorKind::Denied),
    ] {
        let answer = ask_while_range_status_fails(&world, calls, kind).await;
        assert!(!answer.is_yes(), "{kind:?}: {answer}");
        assert!(answer.to_string().contains("caught up is unknown"), "{kind:?}: {answer}");
    }
}

/// Waiting cannot make an unknown node safe to stop, so the answer is no at once, and `on_wait` is never
/// called.
#[tokio::test]
async fn wait_ends_at_once_if_time_cannot_help() {
    let cluster = Cluster::simulated(&World::started(3));
    let unknown_node = "9";

    let request =
        StopRequest::new([unknown_node]).patience(PATIENCE).on_wait(|objections| panic!("{objections:?}"));
    assert!(!cluster.ok_to_stop(request).await.unwrap().is_yes());
}

/// Unused ranges whose leader has died "sleep": they elect no new one until they are queried. Only a
/// leader can confirm that replicas have caught up, so a yes proves that `ok_to_stop` has woken them.
#[tokio::test]
async fn sleeping_ranges_are_woken() {
    let world = members_with_dead_n3_and_sleeping_ranges(3);
    world.restart("n3");
    world.advance(Duration::from_secs(20));
    assert!(world.cluster().sleeping_ranges() > 50, "the restart of n3 must leave many ranges asleep");

    let answer = Cluster::simulated(&world).ok_to_stop(["n2"]).await.unwrap();
    assert!(answer.is_yes(), "{answer}");
}

#[tokio::test]
async fn answer_is_no_for_a_node_that_seems_down_but_keeps_ranges_writable() {
    let world = n3_lags_on_five_ranges(RangeKind::Relational);
    assert_eq!(world.cluster().unwritable_ranges(), 0);

    // n2 runs, but its liveness record looks expired.
    let cluster = cluster_that_passes_answers_to(&world, |_, answer| {
        let Rows::Liveness(rows) = &mut answer.rows else { return };
        let n2 = rows.iter_mut().find(|row| row.node_id == NodeId(2)).unwrap();
        n2.expiration = Some(answer.server_time - Duration::from_secs(600));
    })
    .await;

    // While n3 lags, five ranges need both n1 and n2 for their writes.
    let answer = cluster.ok_to_stop(["n2"]).await.unwrap();
    assert!(!answer.is_yes(), "{answer}");
}

#[tokio::test]
async fn test_that_is_impossible_means_no_at_once_unless_it_is_accepted() {
    let world = World::started(3);
    let request = || StopRequest::new(["n2"]).patience(PATIENCE).on_wait(|why| panic!("{why:?}"));
    assert!(Cluster::simulated(&world).ok_to_stop(request()).await.unwrap().is_yes());

    // This port cannot read the status of ranges, so it is unknown whether their replicas have caught up.
    let cluster = cluster_with_control(&world, world.control().without_status()).await;
    let answer = cluster.ok_to_stop(request()).await.unwrap();

    let json = serde_json::to_value(&answer).unwrap();
    assert_eq!(json.get("yes"), Some(&false.into()));
    assert_eq!(json.get("untested"), Some(&["catching_up"].into()));

    for (accepted, is_yes) in [(Untested::Vacuum, false), (Untested::CatchingUp, true)] {
        let answer = cluster.ok_to_stop(request().accept(accepted)).await.unwrap();
        assert_eq!((answer.is_yes(), answer.untested()), (is_yes, &[Untested::CatchingUp][..]));
    }
}

#[tokio::test]
async fn accepted_condition_is_still_tested_if_it_can_be() {
    let world = n3_lags_on_five_ranges(RangeKind::Relational);
    let request = StopRequest::new(["n2"]).accept(Untested::CatchingUp);

    assert!(!Cluster::simulated(&world).ok_to_stop(request).await.unwrap().is_yes());
}

#[tokio::test]
async fn answer_is_no_until_a_vacuum_has_ended() {
    let world = Layout { members: 3, kind: RangeKind::TimeSeries, ranges: 5, range_mib: 1 }.settled();
    let cluster = Cluster::simulated(&world);
    let vacuum_lasts = Duration::from_secs(100);
    world.cluster().run_vacuum(vacuum_lasts);

    let answer = cluster.ok_to_stop(["n2"]).await.unwrap();
    assert!(!answer.is_yes(), "{answer}");
    assert!(answer.to_string().contains("VACUUM TS DATABASES is running"), "{answer}");

    let patiently = StopRequest::new(["n2"]).patience(vacuum_lasts + Duration::from_secs(20));
    assert!(cluster.ok_to_stop(patiently).await.unwrap().is_yes());
}

fn members_with_a_small_table(members: u16) -> World {
    Layout { members, kind: RangeKind::Relational, ranges: 20, range_mib: 1 }.settled()
}

fn begin_decommission(world: &World, leaving: NodeId) {
    world.cluster().decommission(&SimHost::numbered(1).address, &[leaving]).unwrap();
    let until_members_see_mark = Duration::from_secs(2);
    world.advance(until_members_see_mark);
}

#[tokio::test]
async fn only_the_leaving_node_may_stop_while_its_removal_needs_every_member() {
    // While five members shrink to four, the system ranges drop two of their five replicas.
    let shrinking = members_with_a_small_table(5);
    begin_decommission(&shrinking, NodeId(5));

    // While a dead node is removed, its ranges lack a replica.
    let under_replicated = members_with_a_small_table(4);
    under_replicated.kill("n4");
    let until_seen_down = Duration::from_secs(30);
    under_replicated.advance(until_seen_down);
    begin_decommission(&under_replicated, NodeId(4));

    for (world, leaving) in [(shrinking, NodeId(5)), (under_replicated, NodeId(4))] {
        let cluster = Cluster::simulated(&world);

        let answer = cluster.ok_to_stop(["n2"]).await.unwrap();
        assert!(!answer.is_yes(), "{answer}");
        assert!(answer.to_string().contains("keep every remaining member up"), "{answer}");
        assert!(
            cluster.ok_to_stop([leaving]).await.unwrap().is_yes(),
            "only the remaining members are needed"
        );

        // With enough patience, the removal gets far enough for n2 to stop.
        let patiently = StopRequest::new(["n2"]).patience(3 * PATIENCE);
        assert!(cluster.ok_to_stop(patiently).await.unwrap().is_yes());
    }
}

#[tokio::test]
async fn answer_names_the_other_nodes_of_the_machine() {
    // n2 and n3 run on one machine.
    let host =
        |(number, address): (u16, &str)| SimHost { address: address.into(), ..SimHost::numbered(number) };
    let hosts = (1..).zip(["10.0.0.1:26257", "10.0.0.2:26257", "10.0.0.2:26258"]).map(host).collect();
    let world = World::new(Config::default());
    world.start_all(&StartMode::MultiReplica, hosts);
    let time_to_settle = Duration::from_secs(600);
    world.advance(time_to_settle);
    let cluster = Cluster::simulated(&world);

    // n2 alone may stop, but a reboot of its machine would take down two of the three members.
    let answer = cluster.ok_to_stop(["n2"]).await.unwrap();
    let machine = answer.shared_machine().unwrap();
    assert!(answer.is_yes(), "{answer}");
    assert!(answer.to_string().contains("do not reboot"), "{answer}");
    assert_eq!(machine.other_nodes[..], [NodeId(3)]);
    assert!(!machine.may_all_stop);

    assert_eq!(cluster.ok_to_stop(["n1"]).await.unwrap().shared_machine(), None, "n1 has its own machine");
}

#[derive(Debug)]
struct HiddenStatements {
    inner: Arc<dyn FactSource>,
    error: PortErrorKind,
}

#[async_trait]
impl FactSource for HiddenStatements {
    fn seeds(&self) -> Vec<Address> {
        self.inner.seeds()
    }

    async fn fetch(&self, gateway: &Address, query: &Query) -> Result<rows::Answer, PortError> {
        if *query == Query::Statements {
            return Err(PortError::new(self.error, "no statements"));
        }
        self.inner.fetch(gateway, query).await
    }
}

/// A vacuum is found in the list of running statements. The query for that list fails with `kind`.
async fn cluster_whose_query_for_a_vacuum_fails(kind: PortErrorKind) -> Cluster {
    let world = Layout { members: 3, kind: RangeKind::TimeSeries, ranges: 5, range_mib: 1 }.settled();
    let hide = move |ports: Ports| Ports {
        facts: Arc::new(HiddenStatements { inner: ports.facts.clone(), error: kind }),
        ..ports
    };
    ClusterBuilder::simulated(&world).ports(hide).build().await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn failed_query_for_a_vacuum_is_a_no_and_is_waited_for() {
    for kind in [PortErrorKind::Deadline, PortErrorKind::Unsupported] {
        let cluster = cluster_whose_query_for_a_vacuum_fails(kind).await;

        let mut has_waited = false;
        let request = StopRequest::new(["n2"]).patience(PATIENCE).on_wait(|_| has_waited = true);
        let answer = cluster.ok_to_stop(request).await.unwrap();
        assert_eq!((answer.is_yes(), answer.untested()), (false, &[Untested::Vacuum][..]));
        assert!(has_waited);

        assert!(
            cluster.ok_to_stop(StopRequest::new(["n2"]).accept(Untested::Vacuum)).await.unwrap().is_yes()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn question_about_the_host_of_a_removed_node_names_the_id_that_gets_an_answer() {
    let cluster = Cluster::simulated(&World::started(4));
    let plan = cluster.plan(kwdb_scale::Change::remove(["n4"])).await.unwrap();
    cluster.start(plan).await.unwrap().wait().await.unwrap();

    let error = cluster.ok_to_stop(["n4"]).await.unwrap_err();

    assert!(error.to_string().contains("its node 4 is removed, so ask about the id 4"), "{error}");
    assert!(cluster.ok_to_stop([NodeId(4)]).await.unwrap().is_yes());
}

#[tokio::test]
async fn states_of_many_ranges_get_the_time_that_a_slow_link_needs() {
    // Three nodes share 60 kB a second, and the state of a range has about 1 kB.
    const TRANSFER_OF_ONE_STATE: Duration = Duration::from_millis(50);
    let world = Layout { members: 3, kind: RangeKind::Relational, ranges: 300, range_mib: 1 }.settled();

    let nearby = world.control();
    let mut distant = MockDecommissionControl::new();
    distant.expect_raft_progress().returning(move |node, ranges, deadline| {
        if deadline < TRANSFER_OF_ONE_STATE.mul_f64(ranges.len() as f64) {
            return Err(PortError::new(PortErrorKind::Deadline, "the reply is still in transit"));
        }
        nearby.raft_progress(node, ranges, deadline).now_or_never().unwrap()
    });

    let answer = ask_to_stop_n2_through(&world, distant).await;

    assert!(answer.is_yes(), "{answer}");
    assert_eq!(answer.untested(), []);
}

//! Operations while links drop packets.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use kwdb_scale::core::execute::Progress;
use kwdb_scale::core::ports::{
    BegunMark, DecommissionControl, DecommissionStatus, FactSource, Gateway, PortError, PortErrorKind, Ports,
};
use kwdb_scale::core::rows::{Answer, Query};
use kwdb_scale::sim::{Call, Fault, Faulty, Link, SimHost, TableSpec, Which, World};
use kwdb_scale::{Address, Change, Cluster, ClusterBuilder, Event, NodeId, Operation, async_trait};
use kwdb_scale_sim::model::{Cluster as Model, MembershipStatus};

use crate::large::{PATIENCE, until_replicas_move};

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

fn address(host: u16) -> Address {
    SimHost::numbered(host).address
}

fn settled_members(members: u16) -> World {
    let world = World::started(members);
    world.cluster().create_table(TableSpec::new("app", "rows", 30)).unwrap();
    world.advance(seconds(900));
    world
}

pub(crate) fn is_marked(model: &Model, node: NodeId) -> bool {
    use MembershipStatus::{Decommissioned, Decommissioning};
    matches!(model.membership_status(node), Some(Decommissioning | Decommissioned))
}

/// The first time at which something was true of the model.
#[derive(Clone, Default)]
pub(crate) struct Moment {
    at: Arc<OnceLock<Timestamp>>,
}

impl Moment {
    fn when(world: &World, condition: impl Fn(&Model) -> bool + Send + 'static) -> Self {
        let moment = Self::default();
        let time = moment.at.clone();
        world.when(condition, move |model| time.set(model.now()).unwrap());
        moment
    }

    fn at_once(world: &World) -> Self {
        Self::when(world, |_| true)
    }

    /// Returns the first moment after this one at which a condition holds.
    fn then(&self, world: &World, condition: impl Fn(&Model) -> bool + Send + 'static) -> Self {
        let earlier = self.clone();
        Self::when(world, move |model| earlier.at.get().is_some() && condition(model))
    }

    pub(crate) fn has_come(&self) -> bool {
        self.at.get().is_some()
    }

    fn time(&self) -> Timestamp {
        *self.at.get().expect("the moment has not come")
    }

    fn then_cut(&self, world: &World, link: Link, length: Duration) {
        let [began, ended] = [self.clone(), self.clone()];
        let healed = link.clone();
        world.when(move |_| began.at.get().is_some(), move |model| model.cut(link));
        world.when(
            move |model| ended.at.get().is_some_and(|at| model.now() >= *at + length),
            move |model| model.heal(&healed),
        );
    }
}

async fn connect(world: &World, change_ports: impl Fn(Ports) -> Ports + Send + Sync + 'static) -> Cluster {
    ClusterBuilder::simulated(world).ports(change_ports).build().await.unwrap()
}

/// Without requests, ranges take minutes to drop their replicas.
fn without_move_requests(ports: Ports) -> Ports {
    Ports { queue: None, ..ports }
}

async fn start(cluster: &Cluster, change: Change) -> Operation {
    cluster.start(cluster.plan_within(change, PATIENCE).await.unwrap()).await.unwrap()
}

/// Asserts that an operation ends as done. Returns the text of its notes, warnings and waits, each with its time.
async fn assert_finishes(operation: Operation) -> Vec<(Timestamp, String)> {
    let mut events = operation.events();
    let mut lines = Vec::new();
    while let Some(event) = events.next().await {
        let Event::Progress { at, progress } = event else { continue };
        match progress {
            Progress::Note { text } | Progress::Waiting { waiting_for: text, .. } => lines.push((at, text)),
            Progress::Warning { warning, .. } => lines.push((at, warning.text)),
            _ => {}
        }
    }

    operation.wait().await.unwrap();
    lines
}

fn time_of_first_line_with(lines: &[(Timestamp, String)], words: &str) -> Option<Timestamp> {
    lines.iter().find(|(_, line)| line.contains(words)).map(|(at, _)| *at)
}

#[track_caller]
fn assert_only_victim_is_reported_down_and_back(lines: &[(Timestamp, String)], victim: NodeId) {
    for (_, line) in lines.iter().filter(|(_, line)| line.contains(" is down")) {
        assert!(line.contains(&format!("({victim}) is down")), "{victim}: {line}");
    }
    let is_back = format!("({victim}) was missing, and is live again");
    assert!(time_of_first_line_with(lines, &is_back).is_some());
}

/// If a member fails while five shrink to four, KWDB drops live replicas. The operation's guard prevents
/// that: it recommissions the leaving node, which clears its decommission mark.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn guard_recommissions_within_seconds_whichever_member_is_cut_off() {
    // At the mark of n5, the member `victim` is cut off from the other nodes. In the last case, the operation
    // also loses its own link to the healthy n1.
    for (victim, other_cuts) in [(1, vec![]), (2, vec![]), (4, vec![]), (3, vec![Link::Node(address(1))])] {
        let world = settled_members(5);
        let marked = Moment::when(&world, |model| is_marked(model, NodeId(5)));
        marked.then_cut(&world, Link::Peers(address(victim)), seconds(120));
        for link in other_cuts {
            marked.then_cut(&world, link, seconds(120));
        }

        let victim = NodeId(victim.into());
        let down =
            marked.then(&world, move |model| model.membership_status(victim) != Some(MembershipStatus::Live));
        let cleared = marked.then(&world, |model| !is_marked(model, NodeId(5)));

        // Without move requests, ranges take minutes to drop replicas, and the guard watches for that long.
        let cluster = connect(&world, without_move_requests).await;
        let operation = start(&cluster, Change::remove(["n5"])).await;
        let lines = assert_finishes(operation).await;

        let delay = cleared.time().duration_since(down.time());
        assert!(delay <= SignedDuration::from_secs(5), "{victim}: {delay:#}");
        assert_only_victim_is_reported_down_and_back(&lines, victim);
    }
}

/// If a member fails while five shrink to four, the operation's guard recommissions the leaving node, unless
/// that node is dead. A node that is only missing from gossip is not dead.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn guard_recommissions_a_live_leaving_node_even_if_it_is_missing_from_gossip() {
    let world = settled_members(5);

    // As soon as n5 is marked, n3 is cut off from its peers, and n5 drops out of gossip for 30 s.
    let marked = Moment::when(&world, |model| is_marked(model, NodeId(5)));
    marked.then_cut(&world, Link::Peers(address(3)), seconds(120));
    world.when(|model| is_marked(model, NodeId(5)), |model| model.miss_in_gossip(NodeId(5), seconds(30)));

    let cleared = marked.then(&world, |model| !is_marked(model, NodeId(5)));

    // Without move requests, ranges take minutes to drop replicas, and the guard watches for that long.
    let cluster = connect(&world, without_move_requests).await;
    let operation = start(&cluster, Change::remove(["n5"])).await;
    let lines = assert_finishes(operation).await;

    // The loss of n3 makes the guard clear the mark.
    assert!(cleared.time() < marked.time() + seconds(10), "the guard must not wait until gossip shows n5");
    assert_eq!(time_of_first_line_with(&lines, "cannot be recommissioned"), None);
}

const OUTAGE_OF_N3: Duration = Duration::from_secs(60);

pub(crate) fn cut_off_n3_at_each_mark_of_n5(world: &World, times: usize) -> Vec<Moment> {
    let mut marks = Vec::new();
    let mut cleared = Moment::at_once(world);
    for _ in 0..times {
        let marked = cleared.then(world, |model| is_marked(model, NodeId(5)));
        marked.then_cut(world, Link::Peers(address(3)), OUTAGE_OF_N3);
        cleared = marked.then(world, |model| !is_marked(model, NodeId(5)));
        marks.push(marked);
    }
    marks
}

/// If a member fails while five shrink to four, the operation's guard clears the mark of the leaving node. It
/// marks that node again once the members have been healthy for 30 s, but only a few times.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn guard_limits_how_often_a_node_is_marked_while_a_member_keeps_failing() {
    let world = settled_members(5);
    let failures = 4;
    let marks = cut_off_n3_at_each_mark_of_n5(&world, failures);
    // Without move requests, ranges take minutes to drop replicas, and the guard watches for that long.
    let cluster = connect(&world, without_move_requests).await;

    let assert_gives_up = async |operation: Operation| {
        let stopped = operation.wait().await.unwrap_err();
        assert_eq!(stopped.reason(), Some(kwdb_scale::StopReason::GateClosed));
        assert!(stopped.to_string().contains("n3 (node 3) has failed"), "{stopped}");
        assert!(!is_marked(&world.cluster(), NodeId(5)));
    };
    let resume = async || cluster.resume(cluster.history().await.unwrap().last().unwrap()).await.unwrap();
    let marks_so_far = || marks.iter().filter(|mark| mark.has_come()).count();

    assert_gives_up(start(&cluster, Change::remove(["n5"])).await).await;
    assert_eq!(marks_so_far(), 3, "the first run must try three times");

    assert_gives_up(resume().await).await;
    assert_eq!(marks_so_far(), 4, "a resume must try only once more");

    // The four failures are over, so the next resume finishes.
    resume().await.wait().await.unwrap();

    // Each new mark has waited until n3 was back, and had stayed healthy for a while.
    let healthy_for = seconds(30);
    for (earlier, later) in marks.iter().zip(marks.iter().skip(1)) {
        assert!(later.time() >= earlier.time() + OUTAGE_OF_N3 + healthy_for);
    }
}

#[derive(Debug, PartialEq)]
enum Held {
    Mark,
    Recommission,
}

const CALL_IS_HELD_FOR: Duration = Duration::from_secs(200);

/// Holds the first mark, or else the first recommission, on its way to the gateway.
#[derive(Debug)]
struct HoldsFirstCall {
    world: World,
    held: Held,
    has_held: AtomicBool,
}

impl HoldsFirstCall {
    async fn connect(world: &World, held: Held) -> Cluster {
        let control = Arc::new(Self { world: world.clone(), held, has_held: false.into() });
        connect(world, move |ports| Ports { control: control.clone(), ..without_move_requests(ports) }).await
    }

    fn cut_once(&self, via: &Gateway, call: Held) {
        if call == self.held && !self.has_held.swap(true, Ordering::Relaxed) {
            let link = Link::Node(via.address.clone());
            self.world.cluster().cut(link.clone());
            self.world.at(self.world.now() + CALL_IS_HELD_FOR, move |model| model.heal(&link));
        }
    }
}

type Statuses = Result<Vec<DecommissionStatus>, PortError>;

#[async_trait]
impl DecommissionControl for HoldsFirstCall {
    async fn mark(&self, via: &Gateway, nodes: &[NodeId], deadline: Duration) -> Statuses {
        self.cut_once(via, Held::Mark);
        self.world.control().mark(via, nodes, deadline).await
    }

    async fn recommission(&self, via: &Gateway, nodes: &[NodeId], deadline: Duration) -> Statuses {
        self.cut_once(via, Held::Recommission);
        self.world.control().recommission(via, nodes, deadline).await
    }

    async fn mark_under_way(&self, begun: &BegunMark) -> Result<Option<String>, PortError> {
        self.world.control().mark_under_way(begun).await
    }
}

struct GuardTimes {
    marked: Timestamp,
    n3_seen_down: Timestamp,
    cleared: Timestamp,
    marked_again: Timestamp,
}

/// Removes one of five members. n3 is cut off for 40 s at the mark, so the guard recommissions n5. Its first
/// call is held on a link that is cut.
async fn remove_n5_while_n3_fails_and_first_recommission_is_held() -> GuardTimes {
    let world = settled_members(5);
    let marked = Moment::when(&world, |model| is_marked(model, NodeId(5)));
    marked.then_cut(&world, Link::Peers(address(3)), seconds(40));
    let down =
        marked.then(&world, |model| model.membership_status(NodeId(3)) != Some(MembershipStatus::Live));
    let cleared = marked.then(&world, |model| !is_marked(model, NodeId(5)));
    let marked_again = cleared.then(&world, |model| is_marked(model, NodeId(5)));

    let cluster = HoldsFirstCall::connect(&world, Held::Recommission).await;
    let operation = start(&cluster, Change::remove(["n5"])).await;
    assert_finishes(operation).await;

    GuardTimes {
        marked: marked.time(),
        n3_seen_down: down.time(),
        cleared: cleared.time(),
        marked_again: marked_again.time(),
    }
}

/// The failure of n3 makes the operation's guard recommission n5. That call is held on a broken link for
/// minutes.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn guard_recommissions_through_another_member_if_the_first_does_not_answer() {
    let times = remove_n5_while_n3_fails_and_first_recommission_is_held().await;

    assert!(times.cleared <= times.n3_seen_down + seconds(6), "another member must clear the mark at once");
}

/// A brief failure of n3 makes the operation's guard recommission n5. Its first call is held on a broken link
/// for minutes, and would clear a new mark when it arrives.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn guard_does_not_mark_again_while_an_earlier_recommission_may_still_arrive() {
    let times = remove_n5_while_n3_fails_and_first_recommission_is_held().await;

    let link_healed = times.marked + CALL_IS_HELD_FOR;
    let time_for_the_call_to_arrive = seconds(30);
    assert!(times.marked_again >= link_healed + time_for_the_call_to_arrive);
}

#[tokio::test(start_paused = true)]
async fn undo_leaves_the_node_unmarked_even_if_a_mark_arrives_late() {
    let world = settled_members(4);

    // The link to a member is cut just as the first mark is sent, so that call is held on its way.
    let cluster = HoldsFirstCall::connect(&world, Held::Mark).await;
    let operation = start(&cluster, Change::remove(["n4"])).await;
    until_replicas_move(&operation).await;

    operation.undo().await.unwrap();

    // Wait until the link has healed, so that the held mark can arrive.
    world.advance(CALL_IS_HELD_FOR + seconds(100));
    assert!(!is_marked(&world.cluster(), NodeId(4)));
}

#[tokio::test(start_paused = true)]
async fn wait_for_a_late_mark_does_not_use_up_the_time_of_an_undo() {
    let world = settled_members(4);

    // Every answer to a mark is lost. An undo must then wait up to `act_deadline`, in case a mark is still on
    // its way.
    let lost_answer = Fault::LoseAnswer(PortErrorKind::ConnectionLost);
    let control =
        Arc::new(Faulty::new(&world, world.ports().control).with(Call::Mark, Which::All, lost_answer));
    let cluster =
        connect(&world, move |ports| Ports { control: control.clone(), ..without_move_requests(ports) })
            .await;

    // `join_deadline` is also the time limit of an undo. It is made shorter than that wait, so the undo
    // succeeds only if the wait is not counted. The edited plan needs a new id.
    let mut plan = cluster.plan(Change::remove(["n4"])).await.unwrap();
    plan.policy.join_deadline = plan.policy.act_deadline / 2;
    plan.id = plan.content_id().unwrap();
    let operation = cluster.start(plan).await.unwrap();
    until_replicas_move(&operation).await;
    cluster.simulate_crash().await;

    let interrupted = cluster.unfinished().await.unwrap().remove(0);
    cluster.operation(interrupted.past().id()).await.unwrap().undo().await.unwrap();
    assert!(!is_marked(&world.cluster(), NodeId(4)));
}

fn lose_n5(world: &World) {
    world.kill("n5");
    let until_seen_down = seconds(20);
    world.advance(until_seen_down);
}

fn remove_lost_n5() -> Change {
    Change::remove(["n5"]).gone()
}

/// A repair marks the dead node only while the other members are live. After a slow poll, its knowledge of
/// them is out of date, so it must ask them again.
#[tokio::test(start_paused = true)]
async fn dead_node_is_not_marked_if_a_member_is_lost_during_a_slow_poll() {
    let world = settled_members(5);
    lose_n5(&world);

    // Each look at a node's process takes 23 s, and n3 is cut off in the meantime.
    let slow = Faulty::new(&world, world.ports().lifecycle);
    let slow = Arc::new(slow.with(Call::Process, Which::All, Fault::Delay(seconds(23))));
    let cluster = connect(&world, move |ports| Ports { lifecycle: slow.clone(), ..ports }).await;
    let plan = cluster.plan(remove_lost_n5()).await.unwrap();

    let during_poll = world.now() + seconds(3);
    let outage = seconds(200);
    let lost = Moment::when(&world, move |model| model.now() >= during_poll);
    lost.then_cut(&world, Link::Peers(address(3)), outage);
    let marked = Moment::when(&world, |model| is_marked(model, NodeId(5)));
    assert_finishes(cluster.start(plan).await.unwrap()).await;

    // n5 is marked only after n3 is back.
    assert!(marked.time() >= during_poll + outage);
}

#[tokio::test(start_paused = true)]
async fn machine_that_drops_packets_delays_its_repair_by_less_than_a_minute() {
    let seconds_of_repair = async |cut_links: &[Link]| {
        let world = settled_members(5);
        world.add_host(SimHost::numbered(6));
        for link in cut_links {
            world.cluster().cut(link.clone());
        }
        lose_n5(&world);
        let until_gossip_forgets_its_stores = seconds(150);
        world.advance(until_gossip_forgets_its_stores);

        let began = world.now();
        let change = Change::replace(["n5"], ["n6"]).gone().await_balance(false);
        let cluster = Cluster::simulated(&world);
        let operation = start(&cluster, change).await;
        assert_finishes(operation).await;
        world.now().duration_since(began).as_secs()
    };

    let with_answers = seconds_of_repair(&[]).await;
    let with_drops = seconds_of_repair(&[Link::Host(address(5))]).await;

    assert!(with_drops < with_answers + 60, "{with_drops} s against {with_answers} s");
}

#[tokio::test(start_paused = true)]
async fn repair_names_a_cut_off_member_instead_of_waiting_for_it_to_see_the_mark() {
    let world = settled_members(6);
    lose_n5(&world);
    let cluster = Cluster::simulated(&world);
    let plan = cluster.plan(remove_lost_n5()).await.unwrap();

    let soon = world.now() + seconds(30);

    // From now on, n3 still answers us but hears nothing from its peers, so it cannot see the mark of n5.
    let from_now = Moment::at_once(&world);
    from_now.then_cut(&world, Link::Peers(address(3)), seconds(300));
    let lines = assert_finishes(cluster.start(plan).await.unwrap()).await;

    // The progress soon names n3, and no longer waits for members "to agree" on the mark of n5.
    assert!(time_of_first_line_with(&lines, "n3 (node 3)").is_some_and(|at| at < soon), "{lines:#?}");
    assert!(!lines.iter().any(|(at, line)| line.contains("to agree") && *at > soon));
}

const SECONDS_PER_SLOW_SCAN: u64 = 20;
const SCAN_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, PartialEq)]
enum Scans {
    FirstTimesOut,
    AllAreSlow,
}

/// Makes the scans of the ranges slow once `n4` has joined, and records when liveness is read from then on.
#[derive(Debug)]
struct SlowScans {
    world: World,
    behaviour: Scans,
    has_failed: AtomicBool,
    liveness_reads: Mutex<Vec<Timestamp>>,
}

#[async_trait]
impl FactSource for SlowScans {
    fn seeds(&self) -> Vec<Address> {
        self.world.facts().seeds()
    }

    async fn fetch(&self, gateway: &Address, query: &Query) -> Result<Answer, PortError> {
        match query {
            _ if self.world.node_on("n4").is_none() => {}
            Query::Liveness => self.liveness_reads.lock().unwrap().push(self.world.now()),
            Query::Ranges if self.behaviour == Scans::AllAreSlow => {
                self.world.advance(seconds(SECONDS_PER_SLOW_SCAN))
            }
            Query::Ranges if !self.has_failed.swap(true, Ordering::Relaxed) => {
                self.world.advance(SCAN_TIMEOUT);
                return Err(PortError::new(PortErrorKind::Deadline, "the scan has timed out"));
            }
            _ => {}
        }
        self.world.facts().fetch(gateway, query).await
    }
}

/// Listing all ranges (a "scan") can be slow. The operation must read the nodes' liveness between any two
/// scans, so that it notices a failed member.
#[tokio::test(start_paused = true)]
async fn liveness_is_read_between_scans_that_are_slow_or_fail() {
    for behaviour in [Scans::FirstTimesOut, Scans::AllAreSlow] {
        let world = settled_members(3);
        world.add_host(SimHost::numbered(4));

        let scans = Arc::new(SlowScans {
            world: world.clone(),
            behaviour,
            has_failed: false.into(),
            liveness_reads: Mutex::default(),
        });

        let facts = scans.clone();
        let cluster =
            connect(&world, move |ports| Ports { facts: facts.clone(), ..without_move_requests(ports) })
                .await;
        let operation = start(&cluster, Change::add(["n4"])).await;
        assert_finishes(operation).await;

        let one_scan = i64::try_from(SECONDS_PER_SLOW_SCAN).unwrap();
        let one_scan_but_not_two = one_scan..2 * one_scan;
        let reads = scans.liveness_reads.lock().unwrap();
        let longest_gap = reads.windows(2).map(|pair| pair[1].duration_since(pair[0]).as_secs()).max();
        assert!(longest_gap.is_some_and(|gap| one_scan_but_not_two.contains(&gap)), "{longest_gap:?}");
    }
}

async fn time_of_scale_in_if_the_first_status_takes(login: Duration) -> Duration {
    let world = settled_members(4);
    let control = Faulty::new(&world, Arc::new(world.control()));
    let control = Arc::new(control.with(Call::Status, Which::Nth(1), Fault::Delay(login)));
    let cluster = connect(&world, move |ports| Ports { control: control.clone(), ..ports }).await;

    let began = world.now();
    assert_finishes(start(&cluster, Change::remove(["n4"])).await).await;
    world.now().duration_since(began).unsigned_abs()
}

#[tokio::test(start_paused = true)]
async fn slow_login_does_not_lengthen_the_pause_between_confirmations() {
    let login = seconds(8);

    let nearby = time_of_scale_in_if_the_first_status_takes(Duration::ZERO).await;
    let distant = time_of_scale_in_if_the_first_status_takes(login).await;

    assert!(nearby < distant && distant < nearby + 2 * login, "{distant:?}, but {nearby:?} nearby");
}

#[tokio::test(start_paused = true)]
async fn slow_link_does_not_starve_a_scale_in() {
    let world = settled_members(4);
    let plan = Cluster::simulated(&world).plan(Change::remove(["n4"])).await.unwrap();

    // From the 30th query on, each takes six seconds.
    let slow = Faulty::new(&world, Arc::new(world.facts()));
    let slow = Arc::new(slow.with(Call::Fetch, Which::From(30), Fault::Delay(seconds(6))));
    let cluster = connect(&world, move |ports| Ports { facts: slow.clone(), ..ports }).await;
    assert_finishes(cluster.start(plan).await.unwrap()).await;
}

#[tokio::test(start_paused = true)]
async fn failed_stop_is_reported_and_repeated_soon_after_the_heal() {
    let world = settled_members(4);

    // From the moment that n4 is empty, we cannot reach it to stop it.
    let emptied = Moment::when(&world, |model| model.replica_count(NodeId(4)) == 0);
    let outage = seconds(100);
    emptied.then_cut(&world, Link::Node(address(4)), outage);

    let cluster = Cluster::simulated(&world);
    let operation = start(&cluster, Change::remove(["n4"])).await;
    let lines = assert_finishes(operation).await;

    let healed = emptied.time() + outage;
    let reported = time_of_first_line_with(&lines, "did not answer in time").unwrap();
    assert!(reported < healed);
    let finished = world.now();
    let soon = seconds(100);
    assert!(finished < healed + soon, "{lines:#?}");
}

#[tokio::test(start_paused = true)]
async fn operator_that_is_cut_off_does_not_blame_the_cluster() {
    let world = settled_members(4);
    let marked = Moment::when(&world, |model| is_marked(model, NodeId(4)));
    for host in 1..=4 {
        marked.then_cut(&world, Link::Host(address(host)), seconds(120));
    }

    let cluster = Cluster::simulated(&world);
    let operation = start(&cluster, Change::remove(["n4"])).await;
    let lines = assert_finishes(operation).await;

    assert!(time_of_first_line_with(&lines, "this machine may be cut off").is_some(), "{lines:#?}");
    assert_eq!(time_of_first_line_with(&lines, " is down"), None);
}

#[tokio::test(start_paused = true)]
async fn operation_that_waits_for_healthy_members_names_those_that_are_missing() {
    let world = settled_members(4);

    // From the mark on, n1 cannot reach its peers, and we cannot reach n2.
    let marked = Moment::when(&world, |model| is_marked(model, NodeId(4)));
    marked.then_cut(&world, Link::Peers(address(1)), seconds(120));
    marked.then_cut(&world, Link::Node(address(2)), seconds(120));

    let cluster = Cluster::simulated(&world);
    let operation = start(&cluster, Change::remove(["n4"])).await;
    let lines = assert_finishes(operation).await;

    let names_both = |line: &String| {
        line.contains("n1 (node 1) answers, but is not live") && line.contains("n2 (node 2) does not answer")
    };
    assert!(lines.iter().any(|(_, line)| names_both(line)), "{lines:#?}");
}

fn five_members_with_n1_cut_off_from_its_peers() -> Cluster {
    let world = settled_members(5);
    world.cut_off("n1");
    world.advance(seconds(30));
    Cluster::simulated(&world)
}

#[tokio::test(start_paused = true)]
async fn status_shows_a_node_that_answers_only_us_as_cut_off() {
    let cluster = five_members_with_n1_cut_off_from_its_peers();

    let observation = cluster.observe().await.unwrap();
    let mut status = cluster.status_of(&observation).await;
    cluster.find_cut_off_nodes(&mut status, &observation).await;

    assert_eq!(status.members, 4, "n1 does not count, although it answers");
    let json = serde_json::to_value(&status).unwrap();
    let n1 = &json["nodes"][0];
    assert_eq!(n1["is_cut_off"], true);
}

#[tokio::test(start_paused = true)]
async fn refusal_to_remove_a_cut_off_member_as_gone_does_not_call_it_dead() {
    let cluster = five_members_with_n1_cut_off_from_its_peers();

    let refusal = format!("{:?}", cluster.plan(Change::remove(["n1"]).gone()).await.unwrap_err());

    assert!(refusal.contains("the members cannot reach it"), "{refusal}");
    assert!(!refusal.contains("just died"), "{refusal}");
}

//! The default pace, which follows the latency of clients.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt as _;
use jiff::Timestamp;
use kwdb_scale::core::execute::{Ports, Progress};
use kwdb_scale::core::policy::{REBALANCE_RATE, RECOVERY_RATE};
use kwdb_scale::core::ports::{
    Enqueued, FactSource, Gateway, PortError, PortErrorKind, ReplicateQueue, async_trait,
};
use kwdb_scale::core::rows::{Answer, Query, RangeKind};
use kwdb_scale::core::topology::{Address, NodeId, RangeId};
use kwdb_scale::sim::{Load, SimHost, World};
use kwdb_scale::{Change, Cluster, ClusterBuilder, Event, Pace};

use crate::large::{Layout, PATIENCE, rate_and_balance_settings, until};

const SMALL: Layout = Layout { members: 4, kind: RangeKind::TimeSeries, ranges: 160, range_mib: 1 };
const LARGE: Layout = Layout { members: 4, kind: RangeKind::Relational, ranges: 40, range_mib: 128 };
const MIB: u64 = 1 << 20;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum CanaryFault {
    #[default]
    None,
    Fails,
    Hangs,
    LacksTable,
}

#[derive(Debug, Default)]
struct Seen {
    fault: CanaryFault,
    requests: Vec<Timestamp>,
    /// The clients' latency, and the higher of the two rates, at each query.
    latencies: Vec<Duration>,
    rates: Vec<u64>,
    tables: Vec<Option<(String, String)>>,
}

#[derive(Debug)]
struct Watched {
    ports: Ports,
    world: World,
    seen: Arc<Mutex<Seen>>,
}

#[async_trait]
impl FactSource for Watched {
    fn seeds(&self) -> Vec<Address> {
        self.ports.facts.seeds()
    }

    async fn fetch(&self, gateway: &Address, query: &Query) -> Result<Answer, PortError> {
        let fault = {
            let mut seen = self.seen.lock().unwrap();
            seen.latencies.push(self.world.cluster().read_latency());
            seen.rates.push(highest_rate(&self.world));
            if let Query::Canary { table } = query {
                seen.tables.push(table.clone());
            }
            seen.fault
        };

        match (query, fault) {
            (Query::Canary { .. }, CanaryFault::Fails) => {
                Err(PortError::new(PortErrorKind::Unreachable, "no route"))
            }
            (Query::Canary { .. }, CanaryFault::Hangs) => std::future::pending().await,
            (Query::Canary { table: Some(_) }, CanaryFault::LacksTable) => {
                Err(PortError::new(PortErrorKind::Unsupported, "no such table"))
            }
            _ => self.ports.facts.fetch(gateway, query).await,
        }
    }
}

#[async_trait]
impl ReplicateQueue for Watched {
    async fn enqueue(
        &self,
        via: &Gateway,
        node: NodeId,
        range: RangeId,
        deadline: Duration,
    ) -> Result<Enqueued, PortError> {
        self.seen.lock().unwrap().requests.push(self.world.now());
        self.ports.queue.as_ref().unwrap().enqueue(via, node, range, deadline).await
    }
}

fn highest_rate(world: &World) -> u64 {
    let rate = |name| kwdb_scale::core::words::parse_size(world.cluster().setting(name).unwrap()).unwrap();
    rate(RECOVERY_RATE).max(rate(REBALANCE_RATE))
}

struct Site {
    world: World,
    cluster: Cluster,
    seen: Arc<Mutex<Seen>>,
}

impl Site {
    async fn new(world: &World) -> Self {
        let world = world.fork();
        let seen = Arc::<Mutex<Seen>>::default();
        let wrap = {
            let (world, seen) = (world.clone(), seen.clone());
            move |ports: Ports| {
                let watched =
                    Arc::new(Watched { ports: ports.clone(), world: world.clone(), seen: seen.clone() });
                Ports { facts: watched.clone(), queue: Some(watched), ..ports }
            }
        };
        let cluster = ClusterBuilder::simulated(&world).ports(wrap).build().await.unwrap();
        Self { world, cluster, seen }
    }

    fn with_load(self, load: Load) -> Self {
        self.world.cluster().set_load(load);
        self
    }

    fn with_fault(self, fault: CanaryFault) -> Self {
        self.seen.lock().unwrap().fault = fault;
        self
    }

    async fn apply(self, change: Change) -> Run {
        let plan = self.cluster.plan_within(change, PATIENCE).await.unwrap();
        let began = self.world.now();
        let operation = self.cluster.start(plan).await.unwrap();
        let notes = operation.events().filter_map(|event| async move {
            match event {
                Event::Progress { progress: Progress::Note { text }, .. } => Some(text),
                _ => None,
            }
        });
        let notes: Vec<String> = notes.collect().await;
        operation.wait().await.unwrap();

        let seen = std::mem::take(&mut *self.seen.lock().unwrap());
        let seconds = self.world.now().duration_since(began).as_secs_f64();
        Run { began, seconds, notes: notes.join("\n"), seen, world: self.world }
    }
}

struct Run {
    began: Timestamp,
    seconds: f64,
    notes: String,
    seen: Seen,
    world: World,
}

impl Run {
    fn mean_latency(&self) -> Duration {
        self.seen.latencies.iter().sum::<Duration>() / u32::try_from(self.seen.latencies.len()).unwrap()
    }

    fn highest_rate(&self) -> u64 {
        self.seen.rates.iter().copied().max().unwrap()
    }
}

fn remove_n4() -> Change {
    Change::remove(["n4"])
}

fn busy_clients() -> Load {
    Load { read_per_copy: Duration::from_millis(20), waiting_clients: 4, ..Load::default() }
}

#[tokio::test]
async fn idle_cluster_gets_requests_at_once_and_is_five_times_as_fast_as_kwdb() {
    let world = SMALL.settled();

    let alone = Site::new(&world).await.apply(remove_n4().pace(Pace::Server)).await;
    let run = Site::new(&world).await.apply(remove_n4()).await;

    assert!(run.seen.requests[0].duration_since(run.began).as_secs() < 5, "{}", run.seen.requests[0]);
    assert!(run.seconds < 0.2 * alone.seconds, "{} s against {} s", run.seconds, alone.seconds);
    assert!(!run.notes.contains("latency"), "{}", run.notes);
    assert_eq!(run.seen.tables.last(), Some(&Some(("app".to_owned(), "large".to_owned()))));
    assert_eq!(run.highest_rate(), 16 * MIB, "no rate limits these ranges");
    assert!(alone.seen.tables.is_empty(), "another pace reads no table");
}

#[tokio::test]
async fn scale_out_never_idles_for_a_poll_between_its_requests() {
    let world = Layout { members: 3, ..SMALL }.settled();
    world.add_host(SimHost::numbered(4));

    let requests = Site::new(&world).await.apply(Change::add(["n4"])).await.seen.requests;

    let pauses =
        Vec::from_iter(requests.array_windows().map(|[before, after]| after.duration_since(*before)));
    assert!(pauses.len() > 100 && pauses.iter().all(|pause| pause.as_millis() < 1500), "{pauses:?}");
}

#[tokio::test]
async fn busy_clients_slow_the_moves_down_but_not_below_kwdbs_pace() {
    let world = SMALL.settled();

    let alone = Site::new(&world).await.with_load(busy_clients()).apply(remove_n4().pace(Pace::Server)).await;
    let full = Site::new(&world).await.with_load(busy_clients()).apply(remove_n4().pace(Pace::Full)).await;
    let run = Site::new(&world).await.with_load(busy_clients()).apply(remove_n4()).await;

    assert!(
        run.mean_latency() < full.mean_latency() / 2,
        "{:?}, {:?}",
        run.mean_latency(),
        full.mean_latency()
    );
    assert!(run.seconds < alone.seconds, "{} s against {} s", run.seconds, alone.seconds);
}

#[tokio::test]
async fn progress_says_when_the_latency_holds_the_moves_back_and_when_that_ends() {
    let site = Site::new(&Layout { ranges: 400, ..SMALL }.settled()).await;
    let slow = Load { read: Duration::from_millis(90), ..Load::default() };
    site.world.when(|model| model.replica_count(NodeId(4)) < 300, move |model| model.set_load(slow));
    site.world.when(|model| model.replica_count(NodeId(4)) < 150, |model| model.set_load(Load::default()));

    let notes = site.apply(remove_n4()).await.notes;

    let (_, later) =
        notes.split_once("latency holds the moves back: a read takes 8").unwrap_or_else(|| panic!("{notes}"));
    assert!(later.contains("latency is normal again"), "{notes}");
}

#[tokio::test]
async fn canary_without_an_answer_leaves_the_moves_to_kwdb() {
    let world = Layout { ranges: 40, ..SMALL }.settled();
    for fault in [CanaryFault::Fails, CanaryFault::Hangs] {
        let run = Site::new(&world).await.with_fault(fault).apply(remove_n4()).await;

        assert_eq!(run.seen.requests, [], "{fault:?}");
        assert!(run.notes.contains("latency cannot be measured"), "{fault:?}: {}", run.notes);
    }
}

#[tokio::test]
async fn canary_whose_table_is_gone_reads_a_system_table() {
    let run = Site::new(&SMALL.settled()).await.with_fault(CanaryFault::LacksTable).apply(remove_n4()).await;

    assert_eq!(run.seen.tables.last(), Some(&None));
    assert!(run.seen.requests.len() > 50, "{}", run.seen.requests.len());
}

#[tokio::test]
async fn repair_does_not_wait_for_the_canary() {
    let site = Site::new(&SMALL.settled()).await.with_fault(CanaryFault::Hangs).with_load(busy_clients());
    site.world.kill("n4");
    site.world.advance(Duration::from_secs(180));

    let run = site.apply(remove_n4().gone()).await;

    assert!(run.seen.requests.len() > 50, "{}", run.seen.requests.len());
    assert!(run.seen.tables.is_empty());
}

#[tokio::test]
async fn rate_of_large_ranges_is_raised_and_restored() {
    let three = Layout { members: 3, ..LARGE }.settled();
    three.add_host(SimHost::numbered(4));

    for (world, change) in [(LARGE.settled(), remove_n4()), (three, Change::add(["n4"]))] {
        let tail = Site::new(&world).await.apply(change.clone().pace(Pace::Tail)).await;
        let run = Site::new(&world).await.apply(change).await;

        assert_eq!(tail.highest_rate(), 16 * MIB);
        assert_eq!(run.highest_rate(), 128 * MIB);
        assert!(run.seconds < 0.7 * tail.seconds, "{} s against {} s", run.seconds, tail.seconds);
        assert_eq!(rate_and_balance_settings(&run.world), rate_and_balance_settings(&world));
        for name in [RECOVERY_RATE, REBALANCE_RATE] {
            assert_eq!(run.world.cluster().stored_setting(name), None, "{name} follows its default again");
        }
    }
}

#[tokio::test]
async fn slow_disks_take_the_raised_rate_back() {
    let load = Load { spare_disk_rate: 16 * MIB, ..Load::default() };

    let run = Site::new(&LARGE.settled()).await.with_load(load).apply(remove_n4()).await;

    let first_raised = run.seen.rates.iter().position(|rate| *rate > 16 * MIB).unwrap();
    let since = &run.seen.rates[first_raised..];
    let mean = since.iter().sum::<u64>() / since.len() as u64;
    assert!(mean < 48 * MIB, "{} MiB/s", mean / MIB);
}

#[tokio::test]
async fn rate_that_a_person_has_chosen_stays() {
    let world = LARGE.settled();

    let requested = Site::new(&world).await.apply(remove_n4().rate("20MiB".parse().unwrap())).await;
    assert_eq!(requested.highest_rate(), 20 * MIB);

    world.cluster().set_setting(RECOVERY_RATE, "16 MiB").unwrap();
    let configured = Site::new(&world).await.apply(remove_n4()).await;
    assert_eq!(configured.highest_rate(), 16 * MIB, "even the default's value is a choice");
}

#[tokio::test]
async fn rate_that_a_person_sets_meanwhile_stays() {
    let site = Site::new(&LARGE.settled()).await;
    site.world.when(
        |model| model.replica_count(NodeId(4)) < 15 && model.setting(RECOVERY_RATE) == Some("128 MiB"),
        |model| model.set_setting(RECOVERY_RATE, "20 MiB").unwrap(),
    );

    let run = site.apply(remove_n4()).await;

    assert_eq!(run.world.cluster().setting(RECOVERY_RATE), Some("20 MiB"));
}

#[tokio::test]
async fn pause_and_undo_restore_a_raised_rate() {
    let world = LARGE.settled();
    for undoes in [false, true] {
        let site = Site::new(&world).await;
        let plan = site.cluster.plan_within(remove_n4(), PATIENCE).await.unwrap();
        let operation = site.cluster.start(plan).await.unwrap();
        until(&operation, |_| highest_rate(&site.world) > 16 * MIB).await;

        if undoes {
            operation.undo().await.unwrap();
        } else {
            operation.pause().await.unwrap();
        }

        assert_eq!(rate_and_balance_settings(&site.world)[..3], rate_and_balance_settings(&world)[..3]);
    }
}

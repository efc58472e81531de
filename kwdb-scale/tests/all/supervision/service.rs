//! A site with time-series data, and a service whose pager outlives it.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kwdb_scale::controller::{Controller, Desired, Overview, Platform};
use kwdb_scale::core::policy::TS_REBALANCE;
use kwdb_scale::core::ports::{FactSource, PortError, Ports};
use kwdb_scale::core::rows::{Answer, Query, RangeKind};
use kwdb_scale::sim::{SimHost, TableSpec, World};
use kwdb_scale::{
    Address, Change, Cluster, ClusterBuilder, NodeId, Operation, Page, Past, Proof, Stopped, Supervisor,
    async_trait,
};
use tokio::time::sleep;

pub(super) const MINUTE: Duration = Duration::from_secs(60);
pub(super) const MEMBERS: [&str; 4] = ["n1", "n2", "n3", "n4"];

/// Returns four members and the spares n5 and n6. Its time is that of tokio.
pub(super) fn site() -> World {
    site_of(4)
}

pub(super) fn site_of(members: u16) -> World {
    let world = World::started(members);
    (members + 1..=members + 2).for_each(|number| world.add_host(SimHost::numbered(number)));
    let table = TableSpec {
        kind: RangeKind::TimeSeries,
        bytes_per_range: 256 << 20,
        ..TableSpec::new("plant", "meters", 12)
    };
    world.cluster().create_table(table).unwrap();
    world.advance(20 * MINUTE);
    world.run_in_real_time();
    world
}

pub(super) fn is_balancing_off(world: &World) -> bool {
    world.cluster().setting(TS_REBALANCE) == Some("false")
}

pub(super) fn cut_power(world: &World, node: u32) {
    world.kill(&format!("n{node}"));
    world.cluster().lose_rows(NodeId(node));
    world.restart(&format!("n{node}"));
}

pub(super) async fn cure(cluster: &Cluster) {
    let rows = cluster.compare_rows(|_, _| {}).await.unwrap().accept_lost_deletes();
    assert!(cluster.rewrite_rows(&rows, |_| {}).await.unwrap().is_complete());
}

/// Returns once n4 is being emptied, which takes minutes.
pub(super) async fn begin_removal(world: &World, cluster: &Cluster) -> Operation {
    world.cluster().set_series_costs("plant", "meters", Duration::ZERO, MINUTE).unwrap();
    let operation = cluster.start(cluster.plan(Change::remove(["n4"])).await.unwrap()).await.unwrap();
    while operation.snapshot().replicas.is_none() {
        assert_eq!(operation.snapshot().end, None);
        sleep(Duration::from_secs(1)).await;
    }
    operation
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    Supervisor,
    Controller,
}

pub(super) const BOTH: [Kind; 2] = [Kind::Supervisor, Kind::Controller];

#[derive(Clone, Default)]
pub(super) struct Service(Arc<Mutex<Received>>);

#[derive(Default)]
struct Received {
    open: BTreeMap<String, String>,
    pages: usize,
    results: Vec<Result<Proof, Stopped>>,
}

impl Service {
    pub(super) fn start(&self, kind: Kind, world: &World) -> Cluster {
        self.start_on(kind, Cluster::simulated(world))
    }

    pub(super) fn start_on(&self, kind: Kind, cluster: Cluster) -> Cluster {
        let [pager, log] = [self.clone(), self.clone()];
        match kind {
            Kind::Supervisor => {
                let supervisor = Supervisor::new(cluster.clone()).on_page(move |page| pager.page(page));
                tokio::spawn(supervisor.on_result(move |past, result| log.result(past, result)).run())
            }
            Kind::Controller => {
                tokio::spawn(Controller::new(cluster.clone(), pager).run_until(std::future::pending::<()>()))
            }
        };
        cluster
    }

    /// Returns the texts of the open pages.
    pub(super) fn open(&self) -> Vec<String> {
        self.0.lock().unwrap().open.values().cloned().collect()
    }

    pub(super) fn count_pages(&self) -> usize {
        self.0.lock().unwrap().pages
    }

    pub(super) fn results(&self) -> Vec<Result<Proof, Stopped>> {
        self.0.lock().unwrap().results.clone()
    }
}

#[async_trait]
impl Platform for Service {
    async fn desired(&self, overview: &Overview) -> Result<Desired, Box<dyn Error + Send + Sync>> {
        Ok(Desired::members(overview.hosts()))
    }

    fn page(&self, page: &Page) {
        let mut received = self.0.lock().unwrap();
        received.pages += 1;
        if page.is_resolved {
            received.open.remove(&page.key);
        } else {
            received.open.insert(page.key.clone(), page.text.clone());
        }
    }

    fn result(&self, _: &Past, result: &Result<Proof, Stopped>) {
        self.0.lock().unwrap().results.push(result.clone());
    }
}

/// Keeps the queries that a handle has sent.
#[derive(Debug)]
pub(super) struct Tally {
    inner: Arc<dyn FactSource>,
    count_takes: Duration,
    queries: Mutex<Vec<Query>>,
}

impl Tally {
    pub(super) fn builder(world: &World, count_takes: Duration) -> (ClusterBuilder, Arc<Self>) {
        let tally = Arc::new(Self { inner: world.ports().facts, count_takes, queries: Mutex::default() });
        let facts = tally.clone();
        (ClusterBuilder::simulated(world).ports(move |ports| Ports { facts: facts.clone(), ..ports }), tally)
    }

    pub(super) fn count(&self, is_counted: fn(&Query) -> bool) -> usize {
        self.queries.lock().unwrap().iter().filter(|query| is_counted(query)).count()
    }

    pub(super) fn count_row_counts(&self) -> usize {
        self.count(|query| matches!(query, Query::RowCounts(_)))
    }
}

#[async_trait]
impl FactSource for Tally {
    fn seeds(&self) -> Vec<Address> {
        self.inner.seeds()
    }

    async fn fetch(&self, gateway: &Address, query: &Query) -> Result<Answer, PortError> {
        self.queries.lock().unwrap().push(query.clone());
        let answer = self.inner.fetch(gateway, query).await;
        if matches!(query, Query::RowCounts(_)) {
            sleep(self.count_takes).await;
        }
        answer
    }
}

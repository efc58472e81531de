//! A simulated cluster with its hosts and a script of events.

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale_core::execute::Ports;
use kwdb_scale_core::kwbase::{self, KwbaseHost, StoreSpec};
use kwdb_scale_core::ports::{PortError, PortErrorKind};
use kwdb_scale_core::request::{Inventory, InventoryHost};
use kwdb_scale_core::topology::{Address, HostName, Locality, NodeId, StartMode};

use super::certificates::{Installed, SimCertificates};
use super::ports::{SimClock, SimControl, SimFacts, SimLifecycle, SimSettings};
use super::record::{MemJournal, MemJournals, MemLock, MemNotes};
use super::transport::SimTransport;
use crate::cli::{Certs, ClientEnv};
use crate::model::{Cluster, Config, Link, NodeStart, Phase, Security, Shared};

type Act = Box<dyn FnOnce(&mut Cluster) + Send>;
type Condition = Box<dyn Fn(&Cluster) -> bool + Send>;

struct Scripted {
    trigger: Trigger,
    act: Act,
}

enum Trigger {
    At(Timestamp),
    When(Condition),
}

const CONDITION_INTERVAL: Duration = Duration::from_millis(500);

/// A machine on which a node may run.
#[derive(Clone, Debug)]
pub struct SimHost {
    /// Name in the caller's inventory.
    pub name: HostName,
    /// Advertised RPC address of its node.
    pub address: Address,
    /// SQL address, if it differs from the RPC address.
    pub sql_address: Option<Address>,
    /// HTTP address.
    pub http_address: Option<Address>,
    /// `--locality`.
    pub locality: Option<Locality>,
    /// Store directories.
    pub stores: Vec<String>,
    /// Security of the node and of commands run here.
    pub security: Security,
    /// Certificate directory of a secure host.
    pub certs_dir: String,
    /// True if root's client certificate is in that directory.
    pub root_certificate: bool,
    /// True if a node certificate is in that directory.
    pub node_certificate: bool,
    /// Build tag. `None` means that of the cluster's configuration.
    pub build: Option<String>,
}

impl SimHost {
    /// Creates host number `n` at `127.0.0.1`, with one store under `/data`. Its ports are 26256 + n for RPC
    /// and SQL, and 8079 + n for HTTP.
    pub fn numbered(n: u16) -> Self {
        Self {
            name: HostName::new(format!("n{n}")),
            address: Address::new(format!("127.0.0.1:{}", 26256 + n)),
            sql_address: None,
            http_address: Some(Address::new(format!("127.0.0.1:{}", 8079 + n))),
            locality: None,
            stores: vec![format!("/data/n{n}")],
            security: Security::Insecure,
            certs_dir: "/certs".to_owned(),
            root_certificate: true,
            node_certificate: true,
            build: None,
        }
    }

    /// The SQL address of its node.
    pub fn sql(&self) -> &Address {
        self.sql_address.as_ref().unwrap_or(&self.address)
    }

    /// Returns the key under which the model knows a store path of this host.
    pub fn store_key(&self, path: &str) -> String {
        crate::cli::store_key(self.name.as_str(), path)
    }

    /// Returns the parameters for starting this host's node in the model.
    pub fn node_start(&self, mode: StartMode, join: Vec<Address>) -> NodeStart {
        NodeStart {
            address: self.address.clone(),
            sql_address: self.sql_address.clone(),
            http_address: self.http_address.clone(),
            locality: self.locality.clone(),
            mode,
            join,
            stores: self.stores.iter().map(|path| self.store_key(path)).collect(),
            build: self.build.clone(),
            security: self.security.clone(),
        }
    }

    /// Returns core's configuration for running `kwbase` on this host through [`World::transport`].
    pub fn kwbase(&self) -> KwbaseHost {
        let security = match self.security {
            Security::Insecure => kwbase::Security::Insecure,
            Security::Ca(_) => kwbase::Security::Certs { certs_dir: self.certs_dir.clone() },
        };

        let mut host = KwbaseHost::new(self.name.clone(), security);
        host.stores = self.stores.iter().map(StoreSpec::new).collect();
        host.listen_addr = Some(self.address.clone());
        host.sql_addr = self.sql_address.clone();
        host.http_addr = self.http_address.clone();

        // The model has no brpc, so any port that no simulated node uses will do.
        let port = self.address.port().unwrap_or_default().saturating_add(1000);
        host.brpc_addr = Some(Address::new(format!("{}:{port}", self.address.host())));
        host.locality = self.locality.clone();
        host
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = &Address> {
        [Some(&self.address), self.sql_address.as_ref(), self.http_address.as_ref()].into_iter().flatten()
    }

    /// Returns what a `kwbase` command finds on this host.
    pub(crate) fn client_env(&self) -> ClientEnv {
        let mut certs = BTreeMap::new();
        if let Security::Ca(ca) = &self.security {
            let clients = if self.root_certificate { vec!["root".to_owned()] } else { Vec::new() };
            certs.insert(self.certs_dir.clone(), Certs { ca: Some(ca.clone()), clients });
        }

        ClientEnv {
            certs,
            default_certs: None,
            host: self.name.as_str().to_owned(),
            build: self.build.clone(),
        }
    }
}

/// A simulated cluster with its machines, its virtual clock, and the journals and lock of its operations.
/// Clones refer to the same world.
///
/// Time passes only while an operation waits, in [`advance`](Self::advance), and after
/// [`follow_tokio_time`](Self::follow_tokio_time). [`started`](Self::started) creates the hosts `n1`, `n2`
/// and so on; [`add_host`](Self::add_host) adds a spare one.
#[derive(Clone)]
pub struct World {
    inner: Arc<Inner>,
}

struct Inner {
    cluster: Shared,
    script: Mutex<Vec<Scripted>>,
    hosts: Mutex<BTreeMap<HostName, SimHost>>,
    files: Mutex<BTreeMap<(HostName, String), Vec<u8>>>,
    certificates: Mutex<BTreeMap<HostName, Installed>>,
    journals: MemJournals,
    notes: MemNotes,
    lock: MemLock,
    is_in_real_time: AtomicBool,
    event_log: OnceLock<Arc<dyn Any + Send + Sync>>,
    /// The number of unanswered requests to replicate queues.
    pending_enqueues: AtomicUsize,
    /// The number of calls that wait for an answer which never comes.
    silent_calls: AtomicUsize,
}

impl fmt::Debug for World {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("World").field("now", &self.now()).finish_non_exhaustive()
    }
}

fn lock<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl World {
    /// Creates a world without hosts or nodes.
    pub fn new(config: Config) -> Self {
        Self::over(Arc::new(Mutex::new(Cluster::new(config))))
    }

    /// Creates a world over a shared cluster.
    pub fn over(cluster: Shared) -> Self {
        Self {
            inner: Arc::new(Inner {
                cluster,
                script: Mutex::new(Vec::new()),
                hosts: Mutex::new(BTreeMap::new()),
                files: Mutex::new(BTreeMap::new()),
                certificates: Mutex::new(BTreeMap::new()),
                journals: MemJournals::default(),
                notes: MemNotes::default(),
                lock: MemLock::default(),
                is_in_real_time: AtomicBool::new(false),
                event_log: OnceLock::new(),
                pending_enqueues: AtomicUsize::new(0),
                silent_calls: AtomicUsize::new(0),
            }),
        }
    }

    /// Returns an independent copy of the cluster and its hosts. The script, the journals and the lock are
    /// not copied.
    #[must_use]
    pub fn fork(&self) -> Self {
        let copy = Self::over(Arc::new(Mutex::new(self.cluster().clone())));
        lock(&copy.inner.hosts).clone_from(&lock(&self.inner.hosts));
        copy.files().clone_from(&self.files());
        lock(&copy.inner.certificates).clone_from(&lock(&self.inner.certificates));
        copy
    }

    /// Creates an initialised, fully replicated multi-replica cluster of `nodes` numbered hosts. Node ids
    /// follow the order of the hosts.
    pub fn started(nodes: u16) -> Self {
        Self::started_with(Config::default(), StartMode::MultiReplica, nodes)
    }

    /// Like [`started`](Self::started), with a custom configuration and start mode.
    pub fn started_with(config: Config, mode: StartMode, nodes: u16) -> Self {
        let security = config.security.clone();
        let world = Self::new(config);
        let hosts =
            (1..=nodes).map(|number| SimHost { security: security.clone(), ..SimHost::numbered(number) });
        world.start_all(&mode, hosts.collect());
        world
    }

    /// Starts nodes on `hosts` one after the other, so that the n-th host gets the n-th id, initialises the
    /// cluster through the first, and waits until nothing is under-replicated (at most ten minutes).
    pub fn start_all(&self, mode: &StartMode, hosts: Vec<SimHost>) {
        let join: Vec<Address> = hosts.iter().map(|host| host.address.clone()).collect();
        for (position, host) in hosts.into_iter().enumerate() {
            let start = host.node_start(mode.clone(), join.clone());
            let address = host.address.clone();
            self.add_host(host);
            if self.cluster().start_node(start).is_err() {
                continue;
            }

            if position == 0 {
                self.await_phase(&address, &Phase::Waiting);
                // This fails if the node had no join list, since it has then initialised itself.
                let _ = self.cluster().init(&address);
                self.advance(Duration::from_millis(100));
            } else {
                self.await_phase(&address, &Phase::Serving);
            }
        }

        const MAX_WAIT_SECONDS: u32 = 600;
        let replicates = matches!(mode, StartMode::MultiReplica);
        for _ in 0..MAX_WAIT_SECONDS {
            self.advance(Duration::from_secs(1));
            if !replicates || self.cluster().under_replicated() == 0 {
                break;
            }
        }

        // Wait until gossip has reached every gateway and every node has written its status.
        self.advance(Duration::from_secs(15));
    }

    /// Advances time until the process at `address` is in `phase`, for at most ten seconds.
    fn await_phase(&self, address: &Address, phase: &Phase) {
        for _ in 0..100 {
            self.advance(Duration::from_millis(100));
            if self.cluster().process(address).is_some_and(|process| process.phase == *phase) {
                return;
            }
        }
    }

    /// Locks the model of the cluster. Drop the guard before any `await` or other use of the world, which
    /// would deadlock.
    pub fn cluster(&self) -> MutexGuard<'_, Cluster> {
        lock(&self.inner.cluster)
    }

    /// Returns a handle on the cluster, for example to serve it on network ports too.
    pub fn shared(&self) -> Shared {
        Arc::clone(&self.inner.cluster)
    }

    pub(super) fn pending_enqueues(&self) -> &AtomicUsize {
        &self.inner.pending_enqueues
    }

    pub(super) fn silent_calls(&self) -> &AtomicUsize {
        &self.inner.silent_calls
    }

    /// Returns the current virtual time.
    pub fn now(&self) -> Timestamp {
        self.cluster().now()
    }

    /// Advances virtual time by `span`.
    pub fn advance(&self, span: Duration) {
        self.advance_to(self.now() + span);
    }

    /// Advances virtual time to `until`, running scripted events as they become due.
    pub fn advance_to(&self, until: Timestamp) {
        loop {
            let now = self.now();
            self.run_script(now);
            if now >= until {
                return;
            }

            let next = self.next_script_time(now).map_or(until, |time| time.min(until));
            self.cluster().advance_to(next);
        }
    }

    /// Returns the first time after `now` at which a scripted event may become due.
    fn next_script_time(&self, now: Timestamp) -> Option<Timestamp> {
        let script = lock(&self.inner.script);
        let times = script.iter().map(|event| match event.trigger {
            Trigger::At(time) => time,
            Trigger::When(_) => now + CONDITION_INTERVAL,
        });
        times.filter(|time| *time > now).min()
    }

    /// Makes the world age by a second for each second of tokio's time, for as long as it exists.
    ///
    /// Use this to test a loop that sleeps between its rounds, with tokio's time paused. Operations still
    /// advance the virtual time while they wait.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)] async fn main() {
    /// use std::time::Duration;
    ///
    /// let world = kwdb_scale_sim::memory::World::started(3);
    /// world.follow_tokio_time();
    ///
    /// let before = world.now();
    /// tokio::time::sleep(Duration::from_hours(1)).await;
    /// assert!(world.now() >= before + Duration::from_secs(3599));
    /// # }
    /// ```
    ///
    /// # Panics
    /// Panics outside a tokio runtime.
    pub fn follow_tokio_time(&self) {
        const TICK: Duration = Duration::from_secs(1);

        let world = Arc::downgrade(&self.inner);
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(TICK).await;
                let Some(inner) = world.upgrade() else { return };
                Self { inner }.advance(TICK);
            }
        });
    }

    /// Makes an operation wait on tokio's timer for as long as it sleeps, so that a person can watch it. Operations
    /// then need a tokio runtime.
    pub fn run_in_real_time(&self) {
        self.inner.is_in_real_time.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_in_real_time(&self) -> bool {
        self.inner.is_in_real_time.load(Ordering::Relaxed)
    }

    fn run_script(&self, now: Timestamp) {
        loop {
            let mut script = lock(&self.inner.script);
            let due = script.iter().position(|event| match &event.trigger {
                Trigger::At(time) => *time <= now,
                Trigger::When(condition) => condition(&self.cluster()),
            });
            let Some(due) = due else { return };

            let scripted = script.remove(due);
            drop(script);
            (scripted.act)(&mut self.cluster());
        }
    }

    /// Returns the notes that lie beside its journals.
    pub fn notes(&self) -> MemNotes {
        self.inner.notes.clone()
    }

    /// Returns the journals of the operations on this world.
    pub fn journals(&self) -> MemJournals {
        self.inner.journals.clone()
    }

    /// Returns the operation lock that all users of this world share.
    pub fn lock(&self) -> MemLock {
        self.inner.lock.clone()
    }

    /// Returns the place in which the handles of `kwdb-scale` see each other's progress, as they would in a folder.
    /// This crate cannot name its type, and returns `None` if another one was asked for first.
    #[doc(hidden)]
    pub fn event_log<T: Any + Default + Send + Sync>(&self) -> Option<Arc<T>> {
        self.inner.event_log.get_or_init(|| Arc::new(T::default())).clone().downcast().ok()
    }

    /// Kills the node of a host, as a power failure would. Returns `false` if no node was running there.
    ///
    /// The other members notice within 15 s of virtual time.
    pub fn kill(&self, host: &str) -> bool {
        self.host(&host.into()).is_ok_and(|host| self.cluster().kill_node(&host.address))
    }

    /// Starts the node of a host again on its existing stores. Returns `false` if the host never had a node,
    /// or if it cannot start.
    pub fn restart(&self, host: &str) -> bool {
        if self.node_on(host).is_none() {
            return false;
        }
        let Ok(host) = self.host(&host.into()) else { return false };
        let Some(mode) = self.cluster().start_mode().cloned() else { return false };

        let join = self.hosts().into_iter().map(|host| host.address).collect();
        self.cluster().start_node(host.node_start(mode, join)).is_ok()
    }

    /// Cuts the node of a host off from the other nodes. Returns `false` if the host is unknown.
    ///
    /// The members count the node as down within 15 s of virtual time. It still answers you from its old
    /// gossip, and hangs on whatever needs a range. [`Cluster::cut`] also cuts single directions, and your
    /// own links to nodes and hosts.
    ///
    /// ```
    /// use kwdb_scale_sim::{memory::World, model::Link};
    /// use std::time::Duration;
    ///
    /// let world = World::started(5);
    /// world.cut_off("n1");
    /// world.advance(Duration::from_secs(60));
    /// world.heal();
    ///
    /// // In ten seconds, perhaps during an operation, the host n2 stops answering you.
    /// let link = Link::Host(world.host(&"n2".into())?.address);
    /// world.at(world.now() + Duration::from_secs(10), |cluster| cluster.cut(link));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn cut_off(&self, host: &str) -> bool {
        let Ok(host) = self.host(&host.into()) else { return false };
        self.cluster().cut(Link::Peers(host.address));
        true
    }

    /// Heals every link that is cut.
    pub fn heal(&self) {
        let mut cluster = self.cluster();
        for link in cluster.cut_links() {
            cluster.heal(&link);
        }
    }

    /// Schedules `act` to run at `time`.
    pub fn at(&self, time: Timestamp, act: impl FnOnce(&mut Cluster) + Send + 'static) {
        lock(&self.inner.script).push(Scripted { trigger: Trigger::At(time), act: Box::new(act) });
    }

    /// Runs `act` once, as soon as `condition` holds. The condition is checked every half second of virtual
    /// time.
    pub fn when(
        &self,
        condition: impl Fn(&Cluster) -> bool + Send + 'static,
        act: impl FnOnce(&mut Cluster) + Send + 'static,
    ) {
        let scripted = Scripted { trigger: Trigger::When(Box::new(condition)), act: Box::new(act) };
        lock(&self.inner.script).push(scripted);
    }

    /// Adds a host without starting a node on it.
    pub fn add_host(&self, host: SimHost) {
        lock(&self.inner.hosts).insert(host.name.clone(), host);
    }

    /// Returns the host with this name.
    pub fn host(&self, name: &HostName) -> Result<SimHost, PortError> {
        lock(&self.inner.hosts)
            .get(name)
            .cloned()
            .ok_or_else(|| PortError::new(PortErrorKind::Config, format!("host {name} is not known")))
    }

    /// Returns all hosts, sorted by name.
    pub fn hosts(&self) -> Vec<SimHost> {
        lock(&self.inner.hosts).values().cloned().collect()
    }

    /// Returns an inventory of all hosts.
    pub fn inventory(&self) -> Inventory {
        let hosts = self.hosts().into_iter().map(|host| {
            let entry =
                InventoryHost { address: host.address, sql_address: host.sql_address, brpc_address: None };
            (host.name, entry)
        });
        Inventory { hosts: hosts.collect(), ..Inventory::default() }
    }

    /// Returns the id of the node that runs, or last ran, on a host.
    pub fn node_on(&self, name: &str) -> Option<NodeId> {
        let host = self.host(&HostName::new(name)).ok()?;
        self.cluster().process(&host.address)?.node
    }

    pub(crate) fn edit_host(&self, name: &HostName, edit: impl FnOnce(&mut SimHost)) {
        if let Some(host) = lock(&self.inner.hosts).get_mut(name) {
            edit(host);
        }
    }

    pub(crate) fn with_installation<R>(&self, host: &HostName, edit: impl FnOnce(&mut Installed) -> R) -> R {
        edit(lock(&self.inner.certificates).entry(host.clone()).or_default())
    }

    /// Locks the contents of the hosts' files, by host and path.
    pub(crate) fn files(&self) -> MutexGuard<'_, BTreeMap<(HostName, String), Vec<u8>>> {
        lock(&self.inner.files)
    }

    /// Returns all the ports that an operation needs. The hosts, in order of their names, are the seeds for
    /// facts. Each call creates a new in-memory journal and lock.
    pub fn ports(&self) -> Ports {
        Ports {
            facts: Arc::new(self.facts()),
            settings: Arc::new(SimSettings::new(self)),
            control: Arc::new(SimControl::new(self)),
            queue: Some(Arc::new(SimControl::new(self))),
            lifecycle: Arc::new(SimLifecycle::new(self)),
            certificates: Some(Arc::new(SimCertificates::new(self))),
            journal: Arc::new(MemJournal::default()),
            lock: Arc::new(MemLock::default()),
            clock: Arc::new(self.clock()),
        }
    }

    /// Returns a port that decommissions and recommissions nodes.
    pub fn control(&self) -> SimControl {
        SimControl::new(self)
    }

    /// Returns the virtual clock.
    pub fn clock(&self) -> SimClock {
        SimClock::new(self)
    }

    /// Returns a fact source with every host as a seed.
    pub fn facts(&self) -> SimFacts {
        // Shorter names come first, so that `n2` precedes `n10`.
        let mut hosts = self.hosts();
        hosts.sort_by_key(|host| (host.name.as_str().len(), host.name.clone()));
        SimFacts::new(self, hosts.iter().map(|host| host.sql().clone()).collect())
    }

    /// Returns a transport that runs command lines on the hosts.
    pub fn transport(&self) -> SimTransport {
        SimTransport::new(self)
    }
}

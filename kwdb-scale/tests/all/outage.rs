//! Operations whose journal is slow or down, or whose lease expires.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale::core::execute::{Act, JournalRecord, Ports, Record};
use kwdb_scale::core::ports::{Journal, Journals, LockGuard, OperationLock, PortError, PortErrorKind};
use kwdb_scale::sim::{MemJournals, TableSpec, World};
use kwdb_scale::{Change, Cluster, ClusterBuilder, Error, NodeId, StopReason, Stopped, async_trait};
use kwdb_scale_sim::model::MembershipStatus;

use crate::interleaving::{After, interrupted};
use crate::large::PATIENCE;

const N2: &str = "127.0.0.1:26258";

/// The state of a store, which a test changes when a record arrives.
#[derive(Debug, Default)]
struct State {
    journal_hangs: bool,
    journal_error: Option<PortErrorKind>,
    lease_error: Option<PortErrorKind>,
    /// How often the lease has expired and been renewed.
    lapses: u32,
    /// The length of a lease that cannot be extended.
    fixed_lease: Option<Duration>,
    is_extended: bool,
    is_released: bool,
    done: Vec<Act>,
    intent: Option<Act>,
}

/// Runs before each record is appended, and may break the store or change the cluster.
type BeforeEachRecord = fn(&mut State, &Record, &World);

/// A journal and a leased lock that fail as their [`State`] says.
#[derive(Clone, Debug)]
struct Store {
    world: World,
    state: Arc<Mutex<State>>,
    script: BeforeEachRecord,
    journal: Option<Arc<dyn Journal>>,
}

impl Store {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    fn is_n5_running(&self) -> bool {
        self.world.cluster().listening(&kwdb_scale::sim::SimHost::numbered(5).address)
    }

    fn is_n5_marked(&self) -> bool {
        self.world.cluster().membership_status(NodeId(5)) == Some(MembershipStatus::Decommissioning)
    }
}

#[async_trait]
impl Journal for Store {
    async fn append(&self, record: &JournalRecord) -> Result<(), PortError> {
        (self.script)(&mut self.state(), &record.record, &self.world);
        if self.state().journal_hangs {
            return std::future::pending().await;
        }
        if let Some(kind) = self.state().journal_error {
            return Err(PortError::new(kind, "the store is down"));
        }

        // An action counts as done when an outcome other than a failure follows its intent.
        match (&record.record, &mut *self.state()) {
            (Record::Intent { act, .. }, state) => state.intent = Some(act.clone()),
            (Record::Outcome { result: kwdb_scale::core::execute::ActResult::Failed { .. }, .. }, _) => {}
            (Record::Outcome { .. }, state) => state.done.extend(state.intent.take()),
            _ => {}
        }
        self.journal.as_ref().unwrap().append(record).await
    }

    async fn records(&self) -> Result<Vec<JournalRecord>, PortError> {
        self.journal.as_ref().unwrap().records().await
    }
}

#[async_trait]
impl OperationLock for Store {
    async fn acquire(&self, _label: &str) -> Result<Box<dyn LockGuard>, PortError> {
        Ok(Box::new(self.clone()))
    }

    async fn holder(&self) -> Result<Option<String>, PortError> {
        Ok(None)
    }
}

#[async_trait]
impl LockGuard for Store {
    fn held_until(&self) -> Option<Timestamp> {
        Some(self.world.now() + self.state().fixed_lease.unwrap_or(Duration::from_secs(20)))
    }

    async fn extend(&self, _length: Duration) -> Result<(), PortError> {
        if self.state().fixed_lease.is_some() {
            return Err(PortError::new(PortErrorKind::Unsupported, "a fixed lease"));
        }

        // An expired lease cannot be extended.
        self.lapses()?;
        let was_extended = std::mem::replace(&mut self.state().is_extended, true);
        assert!(!was_extended, "each extension must be given back before the next");
        Ok(())
    }

    fn shorten(&self) {
        self.state().is_extended = false;
    }

    fn lapses(&self) -> Result<u32, PortError> {
        let state = self.state();
        state.lease_error.map_or(Ok(state.lapses), |kind| Err(PortError::new(kind, "the lease has expired")))
    }

    async fn release(&self) -> Result<(), PortError> {
        self.state().is_released = true;
        Ok(())
    }
}

/// Removes one of five nodes, which makes the system ranges drop replicas.
async fn remove_n5_with(script: BeforeEachRecord) -> (Store, Result<(), Stopped>) {
    let world = World::started(5);
    world.cluster().create_table(TableSpec::new("app", "rows", 100)).unwrap();
    world.advance(Duration::from_secs(900));

    let store = Store { world: world.clone(), state: Arc::default(), script, journal: None };
    let shared = store.clone();
    let builder = ClusterBuilder::simulated(&world).ports(move |ports| Ports {
        journal: Arc::new(Store { journal: Some(ports.journal.clone()), ..shared.clone() }),
        lock: Arc::new(shared.clone()),
        ..ports
    });
    let cluster = builder.build().await.unwrap();

    let plan = cluster.plan_within(Change::remove(["n5"]), PATIENCE).await.unwrap();
    let result = cluster.start(plan).await.unwrap().wait().await;
    (store, result.map(drop))
}

fn ends_mark_step(record: &Record) -> bool {
    matches!(record, Record::StepDone { step: 0, .. })
}

fn announces_stop(record: &Record) -> bool {
    matches!(record, Record::Intent { act: Act::Stop { .. }, .. })
}

#[tokio::test]
async fn removal_succeeds_with_a_short_lease_that_can_be_extended() {
    // The lock's lease of 20 s is too short for an action. So the operation must extend it for each action,
    // and shorten it afterwards. The fake lock panics at two extensions in a row.
    let no_fault: BeforeEachRecord = |_, _, _| {};

    let (store, result) = remove_n5_with(no_fault).await;

    result.unwrap();
    assert!(store.state().is_released, "the lock must be released at the end");
}

/// The lock's lease must outlast each action, or a second operation could start in the middle of one.
#[tokio::test]
async fn lease_that_cannot_be_extended_is_refused_with_the_length_that_it_needs() {
    // The longest action is the stop of the node. Its deadline is 12 minutes, with a margin of 30 s.
    let too_short: BeforeEachRecord = |state, _, _| state.fixed_lease = Some(Duration::from_mins(5));
    let (_, result) = remove_n5_with(too_short).await;
    let stopped = result.unwrap_err();
    assert!(stopped.to_string().contains("make it last 12m 30s"), "{stopped}");

    let long_enough: BeforeEachRecord = |state, _, _| state.fixed_lease = Some(Duration::from_mins(13));
    let (_, result) = remove_n5_with(long_enough).await;
    result.unwrap();
}

/// If a member fails while five shrink to four, KWDB drops live replicas. The operation's guard prevents
/// that: it recommissions the leaving node, which clears its decommission mark.
#[tokio::test(start_paused = true)]
async fn death_of_a_member_causes_a_recommission_even_if_the_journal_is_down() {
    // In each script, n2 dies as soon as the leaving n5 is marked, and the journal fails in its own way.
    let journal_hangs: BeforeEachRecord = |state, record, world| {
        if ends_mark_step(record) {
            state.journal_hangs = true;
            world.cluster().kill_node(&N2.into());
        }
    };
    let store_is_down: BeforeEachRecord = |state, record, world| {
        if ends_mark_step(record) {
            state.journal_error = Some(PortErrorKind::Unreachable);
            state.lease_error = Some(PortErrorKind::Unreachable);
            world.cluster().kill_node(&N2.into());
        }
    };
    let journal_is_full: BeforeEachRecord = |state, record, world| match record {
        _ if ends_mark_step(record) => drop(world.cluster().kill_node(&N2.into())),
        Record::Intent { act: Act::Recommission { .. }, .. } => {
            state.journal_error = Some(PortErrorKind::Other)
        }
        _ => {}
    };

    for script in [journal_hangs, store_is_down, journal_is_full] {
        let (store, result) = remove_n5_with(script).await;

        let stopped = result.unwrap_err();
        assert_eq!(stopped.reason(), Some(StopReason::Journal), "{stopped}");
        assert!(stopped.to_string().contains("were recommissioned"), "{stopped}");
        assert!(!store.is_n5_marked(), "{stopped}");
        let evidence = stopped.evidence().join("\n");
        assert!(evidence.contains("(node 5) was recommissioned"), "{evidence}");
        assert!(!evidence.contains("stays marked"), "{evidence}");
        assert!(matches!(stopped.cures()[..], [kwdb_scale::Cure::Undo(_)]), "{:?}", stopped.cures());
    }
}

/// The journal becomes unreachable right after the decommission of n5 has begun (the "mark"). While ranges
/// drop replicas, the operation must keep running, to recommission n5 if a member fails.
#[tokio::test]
async fn outage_stops_the_operation_only_after_ranges_have_dropped_their_replicas() {
    let fails_after_mark: BeforeEachRecord = |state, record, _| {
        if ends_mark_step(record) {
            state.journal_error = Some(PortErrorKind::Unreachable);
        }
    };

    let (store, result) = remove_n5_with(fails_after_mark).await;

    assert_eq!(result.unwrap_err().reason(), Some(StopReason::Journal));

    // With four members left, the system ranges shrink from five replicas to three. A status reports them as
    // `unwatched` if they still do so while no operation runs.
    let status = Cluster::simulated(&store.world).status().await.unwrap();
    assert!(status.unwatched.is_none(), "the operation must not stop while ranges drop replicas");

    assert!(matches!(store.state().done[..], [Act::Mark { .. }]), "only the mark is recorded as done");
}

#[tokio::test]
async fn operation_that_has_lost_the_lock_does_not_even_recommission() {
    // n2 dies after the mark, so the guard wants to recommission n5. It first writes that intent to the
    // journal. The write fails with `Denied`, which means that another process has the lock.
    let (store, result) = remove_n5_with(|state, record, world| match record {
        _ if ends_mark_step(record) => drop(world.cluster().kill_node(&N2.into())),
        Record::Intent { act: Act::Recommission { .. }, .. } => {
            state.journal_error = Some(PortErrorKind::Denied)
        }
        _ => {}
    })
    .await;

    assert_eq!(result.unwrap_err().reason(), Some(StopReason::Journal));
    assert!(store.is_n5_marked());
}

#[tokio::test]
async fn no_action_begins_while_the_lease_is_expired_or_lost() {
    // In both scripts, the lease fails just before n5 is to be stopped, so n5 must keep running.
    let expires: BeforeEachRecord = |state, record, _| {
        if announces_stop(record) {
            state.lease_error = Some(PortErrorKind::Unreachable);
        }
    };
    let is_lost: BeforeEachRecord = |state, record, _| {
        if announces_stop(record) {
            state.lease_error = Some(PortErrorKind::Denied);
        }
    };

    for script in [expires, is_lost] {
        let (store, result) = remove_n5_with(script).await;

        assert_eq!(result.unwrap_err().reason(), Some(StopReason::Journal));
        assert!(store.is_n5_running());
    }
}

/// If the lock's lease has expired and been renewed (a "lapse"), others may have changed the cluster
/// meanwhile. So the operation must look again before it performs an action that it had decided on.
#[tokio::test]
async fn node_that_is_recommissioned_during_a_lapse_of_the_lease_is_not_stopped() {
    // The lease lapses just before n5 is to be stopped. Meanwhile someone recommissions n5 through n2, so n5
    // must keep running.
    let (store, result) = remove_n5_with(|state, record, world| {
        if announces_stop(record) && state.lapses == 0 {
            state.lapses = 1;
            world.cluster().recommission(&N2.into(), &[NodeId(5)]).unwrap();
            world.advance(Duration::from_secs(60));
        }
    })
    .await;
    assert!(result.is_err());
    assert!(store.is_n5_running());
}

#[tokio::test]
async fn operation_finishes_if_nothing_has_changed_during_a_lapse_of_the_lease() {
    // The lock's lease expires and is renewed once, just before n5 is to be stopped.
    let only_lapses: BeforeEachRecord = |state, record, _| {
        if announces_stop(record) {
            state.lapses = 1;
        }
    };
    let (_, result) = remove_n5_with(only_lapses).await;
    result.unwrap();
}

#[tokio::test]
async fn resume_refuses_a_journal_whose_plan_was_tampered_with() {
    let world = World::started(5);
    let mut plan = Cluster::simulated(&world).plan_within(Change::remove(["n5"]), PATIENCE).await.unwrap();
    let index_of_emptying = 1;
    plan.steps.remove(index_of_emptying);

    // The journal begins with the plan that lacks a step.
    let journal = world.journals().open("1").await.unwrap();
    for (seq, record) in (1..).zip([Record::Begun { plan: Box::new(plan.clone()) }, Record::Admitted]) {
        journal.append(&JournalRecord { seq, at: world.now(), record }).await.unwrap();
    }

    let [unfinished] = Cluster::simulated(&world).unfinished().await.unwrap().try_into().unwrap();
    assert!(matches!(unfinished.resume().await, Err(Error::Unsound { .. })));
    assert_eq!(journal.records().await.unwrap().len(), 2, "nothing follows `Begun` and `Admitted`");
}

#[derive(Debug, Default)]
struct Counting {
    inner: MemJournals,
    opened: Mutex<usize>,
    /// The number of the newest journals that someone has deleted.
    deleted: Mutex<usize>,
}

#[async_trait]
impl Journals for Counting {
    async fn list(&self) -> Result<Vec<String>, PortError> {
        let mut ids = self.inner.list().await?;
        ids.sort();
        ids.truncate(ids.len() - *self.deleted.lock().unwrap());
        Ok(ids)
    }

    async fn recent(&self, count: usize) -> Result<Vec<String>, PortError> {
        let mut ids = self.list().await?;
        Ok(ids.split_off(ids.len().saturating_sub(count)))
    }

    async fn open(&self, id: &str) -> Result<Arc<dyn Journal>, PortError> {
        *self.opened.lock().unwrap() += 1;
        self.inner.open(id).await
    }
}

#[tokio::test]
async fn status_reads_a_finished_journal_only_once() {
    let journals = Arc::new(Counting::default());
    let cluster =
        ClusterBuilder::simulated(&World::started(4)).journals(journals.clone()).build().await.unwrap();
    let plan = cluster.plan_within(Change::remove(["n4"]), PATIENCE).await.unwrap();
    cluster.start(plan).await.unwrap().wait().await.unwrap();

    let first = cluster.status().await.unwrap().last.unwrap();
    let opened = *journals.opened.lock().unwrap();

    assert_eq!(cluster.status().await.unwrap().last.unwrap().id(), first.id());
    assert_eq!(*journals.opened.lock().unwrap(), opened);
}

#[tokio::test]
async fn handle_forgets_the_operations_that_are_no_longer_recent() {
    const OPERATIONS: usize = 25;

    let journals = Arc::new(Counting::default());
    let cluster =
        ClusterBuilder::simulated(&World::started(4)).journals(journals.clone()).build().await.unwrap();
    for _ in 0..OPERATIONS {
        let plan = cluster.plan_within(Change::remove(["n4"]), PATIENCE).await.unwrap();
        cluster.start(plan).await.unwrap().undo().await.unwrap();
        cluster.recent_history().await.unwrap();
    }

    *journals.deleted.lock().unwrap() = OPERATIONS - 1;
    *journals.opened.lock().unwrap() = 0;

    assert_eq!(cluster.recent_history().await.unwrap().operations().count(), 1);
    assert_ne!(*journals.opened.lock().unwrap(), 0, "the oldest one was still in memory");
}

/// Two instances of a service share a lock. Events and requests to pause would need a shared store.
#[tokio::test]
async fn instance_without_a_shared_store_cannot_follow_or_pause_the_operation_of_another() {
    let world = World::started(4);
    let past = interrupted(&world, Change::remove(["n4"]), After::Mark).await;

    // The lock makes the operation look as if another machine ran it.
    let _elsewhere = world.lock().acquire(&past.ledger().plan.id).await.unwrap();

    // Calling `ports`, even without a change, tells the `Cluster` that other machines may share its lock.
    let cluster = ClusterBuilder::simulated(&world).ports(|ports| ports).build().await.unwrap();

    assert!(cluster.follow().await.unwrap_err().to_string().contains("another machine"));
    assert!(cluster.status().await.unwrap().unknown.iter().any(|line| line.contains("another machine")));
    let refused = cluster.operation(past.id()).await.unwrap().pause().await.unwrap_err();
    assert!(refused.to_string().contains("another machine"), "{refused}");
}

//! `Cluster::review`, and `Error::reason`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kwdb_scale::core::ports::{
    FactSource, Journal, Journals, LockGuard, OperationLock, PortError, PortErrorKind, Ports,
};
use kwdb_scale::core::rows::{Answer, Query};
use kwdb_scale::sim::{MemJournals, SimHost, World};
use kwdb_scale::{
    Address, Change, Cluster, ClusterBuilder, Cure, Error, ErrorReason, ResumeOptions, ReviewRequest,
    async_trait,
};
use kwdb_scale_sim::memory::MemStore;

use crate::interleaving::{After, interrupted};
use crate::large::PATIENCE;
use crate::suspend::newest;
use crate::switches::Switches as _;

fn patient(change: Change) -> ReviewRequest<'static> {
    ReviewRequest::new(change).patience(PATIENCE)
}

#[tokio::test]
async fn review_of_a_possible_change_has_a_plan_and_a_forecast() {
    let cluster = Cluster::simulated(&World::started(4));

    let review = cluster.review(patient(Change::remove(["n4"]))).await.unwrap();

    assert!(review.forecast.is_some());
    assert!(review.cures.is_empty());
    assert!(review.first.is_none(), "no operation has to end before this change");
    assert_eq!(review.findings(), review.plan.as_ref().unwrap().findings);
}

#[tokio::test]
async fn review_of_a_refused_change_has_the_same_findings_and_cures_as_the_error_of_plan() {
    let cluster = Cluster::simulated(&World::started(4));
    let too_many = Change::remove(["n3", "n4"]);

    let review = cluster.review(too_many.clone()).await.unwrap();

    assert!(review.plan.is_none());
    assert!(review.forecast.is_none());
    let Err(Error::Refused(refusal)) = cluster.plan(too_many).await else {
        panic!("two members would remain")
    };
    assert_eq!(review.findings(), &refusal.findings[..]);
    assert_eq!(review.cures, refusal.cures);
}

async fn interrupted_removal_of_n6_with_spare_n7() -> (World, Cluster, kwdb_scale::Past) {
    let world = World::started(6);
    world.add_host(SimHost::numbered(7));
    let cluster = Cluster::simulated(&world);
    let past = interrupted(&world, Change::remove(["n6"]), After::Mark).await;
    (world, cluster, past)
}

#[tokio::test]
async fn review_of_a_scale_out_names_the_unfinished_operation_to_resume_first() {
    let (_, cluster, past) = interrupted_removal_of_n6_with_spare_n7().await;

    let review = cluster.review(Change::add(["n7"])).await.unwrap();

    assert_eq!(review.first, Some(Cure::Resume(past.id().to_owned())));
}

#[tokio::test]
async fn review_of_a_repair_names_the_unfinished_operation_that_it_would_undo() {
    let (world, cluster, past) = interrupted_removal_of_n6_with_spare_n7().await;
    world.cluster().kill_node(&SimHost::numbered(2).address);
    world.advance(Duration::from_secs(1));

    let repair = ReviewRequest::new(Change::replace(["n2"], ["n7"]).gone()).patience(PATIENCE);
    let review = cluster.review(repair).await.unwrap();

    assert_eq!(Vec::from_iter(review.gives_way.iter().map(|past| past.id())), [past.id()]);
}

#[tokio::test]
async fn patient_review_of_a_repair_waits_while_the_dead_node_still_counts_as_live() {
    let (world, cluster, _) = interrupted_removal_of_n6_with_spare_n7().await;
    world.cluster().kill_node(&SimHost::numbered(2).address);
    world.advance(Duration::from_secs(1));

    let mut waits = 0;
    let repair = ReviewRequest::new(Change::replace(["n2"], ["n7"]).gone()).patience(PATIENCE);
    let _review = cluster.review(repair.on_wait(|_| waits += 1)).await.unwrap();

    assert!(waits > 0, "the review must wait until the liveness of n2 has expired");
}

/// Delays each answer on its way back, and every second one for longer, as a lost packet does.
#[derive(Debug)]
struct LossyLink {
    world: World,
    queries: Mutex<Vec<Query>>,
}

#[async_trait]
impl FactSource for LossyLink {
    fn seeds(&self) -> Vec<Address> {
        self.world.facts().seeds()
    }

    async fn fetch(&self, gateway: &Address, query: &Query) -> Result<Answer, PortError> {
        let answer = self.world.facts().fetch(gateway, query).await;

        let mut queries = self.queries.lock().unwrap();
        queries.push(query.clone());
        let is_lost = queries.len().is_multiple_of(2);
        self.world.advance(Duration::from_secs(if is_lost { 4 } else { 1 }));
        answer
    }
}

async fn connect_over_lossy_link(world: &World) -> (Cluster, Arc<LossyLink>) {
    let link = Arc::new(LossyLink { world: world.clone(), queries: Mutex::default() });
    let facts = link.clone();
    let builder =
        ClusterBuilder::simulated(world).ports(move |ports| Ports { facts: facts.clone(), ..ports });
    (builder.build().await.unwrap(), link)
}

#[tokio::test]
async fn lost_packets_do_not_change_the_forecast() {
    let world = World::started(4);
    world.advance(Duration::from_secs(900));
    let (distant, _) = connect_over_lossy_link(&world).await;

    let nearby = Cluster::simulated(&world).review(Change::remove(["n4"])).await.unwrap();
    let distant = distant.review(Change::remove(["n4"])).await.unwrap();

    assert_eq!(distant.forecast.unwrap().duration, nearby.forecast.unwrap().duration);
}

#[tokio::test]
async fn review_of_a_repair_observes_only_once_if_no_operation_is_unfinished() {
    let world = World::started(4);
    world.advance(Duration::from_secs(900));
    world.cluster().kill_node(&SimHost::numbered(4).address);
    world.advance(Duration::from_secs(60));
    let (cluster, link) = connect_over_lossy_link(&world).await;

    let review = cluster.review(Change::remove(["n4"]).gone()).await.unwrap();

    assert!(review.plan.is_some(), "{:#?}", review.findings());
    let queries = link.queries.lock().unwrap();
    assert_eq!(queries.iter().filter(|query| **query == Query::Ranges).count(), 1);
}

#[tokio::test]
async fn undo_that_would_revert_a_newer_operation_fails_with_undo_refused() {
    let world = World::started(4);
    let cluster = Cluster::simulated(&world);
    let older = interrupted(&world, Change::remove(["n4"]), After::Mark).await;

    // A person clears the mark, and a newer operation sets it again.
    cluster.recommission(&[world.node_on("n4").unwrap()]).await.unwrap();
    interrupted(&world, Change::remove(["n4"]), After::Mark).await;

    let error = cluster.undo_with(&older, Default::default()).await.unwrap_err();
    assert!(matches!(error, Error::Port { .. }), "{error}");
    assert_eq!(error.reason(), Some(ErrorReason::UndoRefused));
}

#[derive(Debug)]
struct LockAfterRivalMarksN4 {
    inner: Arc<dyn OperationLock>,
    world: World,
}

#[async_trait]
impl OperationLock for LockAfterRivalMarksN4 {
    async fn acquire(&self, label: &str) -> Result<Box<dyn LockGuard>, PortError> {
        interrupted(&self.world, Change::remove(["n4"]), After::Mark).await;
        self.inner.acquire(label).await
    }
}

#[tokio::test]
async fn undo_is_refused_if_a_newer_operation_runs_just_before_it_gets_the_lock() {
    let world = World::started(4);
    let older = interrupted(&world, Change::remove(["n4"]), After::Mark).await;
    Cluster::simulated(&world).recommission(&[world.node_on("n4").unwrap()]).await.unwrap();

    // When the undo asks for the lock, a newer operation first marks n4 again. The undo would clear that
    // mark.
    let builder = ClusterBuilder::simulated(&world).ports(move |ports| {
        let lock = LockAfterRivalMarksN4 { inner: ports.lock, world: world.clone() };
        Ports { lock: Arc::new(lock), ..ports }
    });
    let error = builder.build().await.unwrap().undo_with(&older, Default::default()).await.unwrap_err();
    assert_eq!(error.reason(), Some(ErrorReason::UndoRefused));
}

#[derive(Debug, Default)]
struct Breakable {
    inner: MemJournals,
    is_broken: AtomicBool,
}

#[async_trait]
impl Journals for Breakable {
    async fn list(&self) -> Result<Vec<String>, PortError> {
        self.inner.list().await
    }

    async fn open(&self, id: &str) -> Result<Arc<dyn Journal>, PortError> {
        if self.is_broken.load(Ordering::Relaxed) {
            return Err(PortError::new(PortErrorKind::Malformed, "line 2 is not JSON"));
        }
        self.inner.open(id).await
    }
}

#[tokio::test]
async fn outage_of_the_store_fails_with_store_down() {
    let world = World::started(4);
    let store = MemStore::new(&world);
    let cluster = ClusterBuilder::simulated(&world).store(store.clone()).build().await.unwrap();
    let plan = cluster.plan_within(Change::remove(["n4"]), PATIENCE).await.unwrap();

    store.fail_during(world.now()..world.now() + Duration::from_hours(1));
    assert_eq!(cluster.unfinished().await.unwrap_err().reason(), Some(ErrorReason::StoreDown));
    assert_eq!(cluster.progress().await.unwrap_err().reason(), Some(ErrorReason::StoreDown));
    assert_eq!(cluster.start(plan).await.unwrap_err().reason(), Some(ErrorReason::StoreDown));
}

#[tokio::test]
async fn unreadable_journal_fails_with_journal_damaged() {
    let journals = Arc::new(Breakable::default());
    let cluster =
        ClusterBuilder::simulated(&World::started(4)).journals(journals.clone()).build().await.unwrap();
    let plan = cluster.plan_within(Change::remove(["n4"]), PATIENCE).await.unwrap();
    cluster.start(plan).await.unwrap().stop().await.unwrap_err();
    let past = newest(&cluster).await;

    journals.is_broken.store(true, Ordering::Relaxed);

    assert_eq!(cluster.unfinished().await.unwrap_err().reason(), Some(ErrorReason::JournalDamaged));
    assert_eq!(
        cluster.undo_with(&past, Default::default()).await.unwrap_err().reason(),
        Some(ErrorReason::JournalDamaged)
    );
}

#[tokio::test]
async fn resume_that_ignores_streams_finishes_despite_an_enabled_stream() {
    let world = World::started(4);
    let cluster = Cluster::simulated(&world);
    let past = interrupted(&world, Change::remove(["n4"]), After::Mark).await;

    // An enabled stream would stop a resume that does not ignore it.
    world.cluster().enable_stream("s");

    let options = ResumeOptions::default().ignore_streams();
    let operation = cluster.resume_with(&past, options).await.unwrap();

    operation.wait().await.unwrap();
}

#[tokio::test]
async fn resume_records_who_has_asked_for_it() {
    let world = World::started(4);
    let cluster = Cluster::simulated(&world);
    let past = interrupted(&world, Change::remove(["n4"]), After::Mark).await;

    let options = ResumeOptions::default().by("autoscaler: 100% full");
    let operation = cluster.resume_with(&past, options).await.unwrap();

    assert_eq!(operation.snapshot().by.as_deref(), Some("autoscaler: 100% full"));
    let history = cluster.history().await.unwrap();
    let resumption = history.get(past.id()).unwrap().resumed().last().unwrap();
    assert_eq!(resumption.by, operation.snapshot().by);
    operation.wait().await.unwrap();
}

#[tokio::test]
async fn scale_in_warns_if_the_remaining_members_cannot_take_the_clients() {
    let world = World::started(4);
    world.cluster().set_connections_per_node(160);
    let cluster = Cluster::simulated(&world);
    let warning = async || {
        let plan = cluster.plan(Change::remove(["n4"])).await.unwrap();
        plan.findings.iter().find(|finding| finding.check == "connections-fit").cloned()
    };

    // Three members must take 4 × 160 connections, which is up to 214 each. The default limit is 200.
    let cure = warning().await.unwrap().cure.unwrap();
    assert!(cure.contains("SET CLUSTER SETTING server.sql_connections.max_limit = 214;"), "{cure}");
    world.cluster().set_setting("server.sql_connections.max_limit", "214").unwrap();
    assert_eq!(warning().await, None);
}

#[tokio::test]
async fn json_of_a_review_has_a_plan_that_can_be_started() {
    let cluster = Cluster::simulated(&World::started(4));
    let json = cluster.review(Change::remove(["n4"])).await.unwrap().to_json();
    assert!(json["refused"] == false, "{json}");
    assert!(json["forecast"].is_object(), "{json}");

    let plan = kwdb_scale::Plan::from_json(&json["plan"].to_string()).unwrap();
    cluster.start(plan).await.unwrap().wait().await.unwrap();
}

#[tokio::test]
async fn json_of_a_refused_review_has_cures_instead_of_a_plan() {
    let cluster = Cluster::simulated(&World::started(4));
    cluster.start(cluster.plan(Change::remove(["n4"])).await.unwrap()).await.unwrap().wait().await.unwrap();

    // Only three members are left, so the next removal is refused.
    let json = cluster.review(Change::remove(["n3"])).await.unwrap().to_json();

    assert!(json["refused"] == true, "{json}");
    assert!(json["plan"].is_null(), "{json}");
    assert!(json["cures"][0].is_object(), "{json}");
}

//! Which journals are read when there are many. Their ids sort by age, and all but the newest 20 are "old".

use std::sync::{Arc, Mutex};

use kwdb_scale::controller::{Controller, Desired, Overview, Platform};
use kwdb_scale::core::execute::Record;
use kwdb_scale::core::journal::encode;
use kwdb_scale::core::ports::{Journal, Journals, PortError};
use kwdb_scale::sim::World;
use kwdb_scale::{Change, Cluster, ClusterBuilder, NodeId, async_trait};
use kwdb_scale_local::FileJournals;

use crate::large::PATIENCE;
use crate::suspend::newest;

#[derive(Debug)]
struct Watched {
    files: FileJournals,
    opened: Mutex<Vec<String>>,
}

#[async_trait]
impl Journals for Watched {
    async fn list(&self) -> Result<Vec<String>, PortError> {
        self.files.list().await
    }

    async fn recent(&self, count: usize) -> Result<Vec<String>, PortError> {
        self.files.recent(count).await
    }

    async fn open(&self, id: &str) -> Result<Arc<dyn Journal>, PortError> {
        self.opened.lock().unwrap().push(id.to_owned());
        self.files.open(id).await
    }
}

/// The id of a removal's plan, its whole journal, and the part up to its admission.
struct Removal {
    plan_id: String,
    done: String,
    interrupted: String,
}

/// Removes a host, and returns the text of its journal: whole, and cut off as by a crash.
async fn record_removal(world: &World, host: &str) -> Removal {
    let cluster = Cluster::simulated(world);
    let plan = cluster.plan_within(Change::remove([host]), PATIENCE).await.unwrap();
    cluster.start(plan).await.unwrap().wait().await.unwrap();

    let past = newest(&cluster).await;
    let records = world.journals().open(past.id()).await.unwrap().records().await.unwrap();
    let admitted = records.iter().position(|entry| entry.record == Record::Admitted).unwrap();
    let lines = records.iter().map(|record| encode(record).unwrap());
    Removal {
        plan_id: past.ledger().plan.id.clone(),
        done: lines.clone().collect(),
        interrupted: lines.take(admitted + 1).collect(),
    }
}

/// A cluster from which n6 and n5 were removed, with many journals of finished operations.
struct LongHistory {
    cluster: Cluster,
    journals: Arc<Watched>,
    /// No journal records this removal, until a test writes one.
    removal_of_n6: Removal,
    _dir: tempfile::TempDir,
}

impl LongHistory {
    async fn with_finished_journals_numbered(ids: std::ops::Range<u32>) -> Self {
        let world = World::started(6);
        let removal_of_n6 = record_removal(&world, "n6").await;
        let removal_of_n5 = record_removal(&world, "n5").await;

        let dir = tempfile::tempdir().unwrap();
        let journals =
            Arc::new(Watched { files: FileJournals::in_dir(dir.path()), opened: Mutex::default() });
        let cluster = ClusterBuilder::simulated(&world).journals(journals.clone()).build().await.unwrap();

        let history = Self { cluster, journals, removal_of_n6, _dir: dir };
        for id in ids {
            history.write_journal(&id.to_string(), &removal_of_n5.done);
        }
        history
    }

    fn write_journal(&self, id: &str, text: &str) {
        std::fs::write(self.journals.files.path(id), text).unwrap();
    }
}

/// Journals are numbered from the oldest on. Only the newest 20 are always read: here, 110 to 129.
#[tokio::test]
#[ignore = "slow"]
async fn everyday_calls_find_an_old_unfinished_journal_without_opening_old_finished_ones() {
    let history = LongHistory::with_finished_journals_numbered(102..130).await;
    history.write_journal("100", &history.removal_of_n6.interrupted);
    let cluster = &history.cluster;

    let _review = cluster.review(Change::remove(["n4"])).await.unwrap();
    cluster.status().await.unwrap();
    let plan = cluster.plan_within(Change::remove(["n4"]), PATIENCE).await.unwrap();
    cluster.start(plan).await.unwrap().wait().await.unwrap();

    assert_eq!(cluster.unfinished().await.unwrap().len(), 1, "journal 100 is found");
    let old_finished_journal = "105".to_owned();
    assert!(!history.journals.opened.lock().unwrap().contains(&old_finished_journal));
}

#[tokio::test]
async fn interrupted_operation_counts_as_finished_if_a_later_one_has_completed_its_plan() {
    let history = LongHistory::with_finished_journals_numbered(102..130).await;
    let removal = &history.removal_of_n6;
    history.write_journal("100", &removal.interrupted);
    assert_eq!(history.cluster.unfinished().await.unwrap().len(), 1);

    // This journal is not among the newest 20, which are always read. The plan id in its name identifies it.
    history.write_journal(&format!("101-scale-in-{}", removal.plan_id), &removal.done);

    assert!(history.cluster.unfinished().await.unwrap().is_empty());
}

#[tokio::test]
#[ignore = "slow"]
async fn stop_of_a_node_is_known_even_if_only_an_old_finished_journal_records_it() {
    let history = LongHistory::with_finished_journals_numbered(102..130).await;
    let any_change = Change::remove(["n4"]);
    let observation = history.cluster.review(any_change).await.unwrap().observation;

    // An old removal has stopped n6. Its journal, 101, is not among the newest 20, which are always read.
    let removal = &history.removal_of_n6;
    history.write_journal(&format!("101-scale-in-{}", removal.plan_id), &removal.done);

    let details = history.cluster.details(&observation).await;

    assert!(details.journals.stopped.contains(&NodeId(6)));
}

#[tokio::test]
async fn question_about_a_stop_opens_no_journal() {
    let history = LongHistory::with_finished_journals_numbered(102..130).await;

    assert!(history.cluster.ok_to_stop(["n2"]).await.unwrap().is_yes());
    assert_eq!(history.journals.opened.lock().unwrap().len(), 0);
}

struct Unchanged;

#[async_trait]
impl Platform for Unchanged {
    async fn desired(
        &self,
        overview: &Overview,
    ) -> Result<Desired, Box<dyn std::error::Error + Send + Sync>> {
        Ok(Desired::members(overview.hosts()))
    }
}

#[tokio::test]
async fn second_preview_opens_no_old_finished_journal() {
    let history = LongHistory::with_finished_journals_numbered(102..130).await;
    let controller = Controller::new(history.cluster.clone(), Unchanged).handle();
    let fewer = || Desired::members(["n1", "n2", "n3"]);
    let first = controller.preview(fewer()).await.unwrap();

    history.journals.opened.lock().unwrap().clear();
    let second = controller.preview(fewer()).await.unwrap();

    assert_eq!(second.changes, first.changes);
    assert!(!history.journals.opened.lock().unwrap().contains(&"105".to_owned()));
}

//! Which journals are read when there are many.

use std::sync::{Arc, Mutex};

use kwdb_scale::core::execute::Record;
use kwdb_scale::core::journal::encode;
use kwdb_scale::core::ports::{Journal, Journals, PortError};
use kwdb_scale::sim::World;
use kwdb_scale::{Change, Cluster, ClusterBuilder, NodeId, async_trait};
use kwdb_scale_local::FileJournals;

use crate::large::PATIENCE;
use crate::suspend::newest;

/// Journal files that record which of them are opened.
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

#[tokio::test]
async fn old_finished_journals_are_read_only_where_they_matter() {
    let world = World::started(6);
    let removal_of_n6 = record_removal(&world, "n6").await;
    let removal_of_n5 = record_removal(&world, "n5").await;

    // The oldest journal, 100, is unfinished, and many finished ones follow it. 101 is left free for later.
    let dir = tempfile::tempdir().unwrap();
    let journals = Arc::new(Watched { files: FileJournals::in_dir(dir.path()), opened: Mutex::default() });
    let write = |id: &str, text: &str| std::fs::write(journals.files.path(id), text).unwrap();
    write("100", &removal_of_n6.interrupted);
    for id in 102..130 {
        write(&id.to_string(), &removal_of_n5.done);
    }

    // Everyday calls find the unfinished one, but do not open an old finished one such as 105.
    let cluster = ClusterBuilder::simulated(&world).journals(journals.clone()).build().await.unwrap();
    let review = cluster.review(Change::remove(["n4"])).await.unwrap();
    cluster.status().await.unwrap();
    let plan = cluster.plan_within(Change::remove(["n4"]), PATIENCE).await.unwrap();
    cluster.start(plan).await.unwrap().wait().await.unwrap();
    assert_eq!(cluster.unfinished().await.unwrap().len(), 1, "journal 100 is found");
    assert!(!journals.opened.lock().unwrap().contains(&"105".to_owned()));

    // An old journal shows that another operation has finished the plan of journal 100. It must be read, so
    // that 100 no longer counts as unfinished.
    write(&format!("101-scale-in-{}", removal_of_n6.plan_id), &removal_of_n6.done);
    assert!(cluster.unfinished().await.unwrap().is_empty());

    // Now only an old finished journal records the stop of n6.
    std::fs::remove_file(journals.files.path("100")).unwrap();
    assert!(cluster.details(&review.observation).await.stopped.contains(&NodeId(6)));
}

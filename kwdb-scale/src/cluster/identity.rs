//! Keeps a handle from acting on another cluster than the configured one.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::BoxFuture;
use kwdb_scale_core::assess::details::{Details, MISSING_ID_CHECK, UNHEARD_SEED_CHECK};
use kwdb_scale_core::assess::{Finding, check_configuration};
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::ports::distance::unless_silent;
use kwdb_scale_core::ports::{FactSource, Journals, PortError, PortErrorKind, other_cluster_error};
use kwdb_scale_core::rows::{Query, Rows};
use kwdb_scale_core::topology::{Address, ClusterId};
use kwdb_scale_local::FileJournals;

use crate::cluster::{Cluster, OPTIONAL_READ_DEADLINE};
use crate::error::Error;
use crate::history::extent::Extent;
use crate::history::ownership::Owner;
use crate::history::store::StoreOwner;
use crate::history::{History, Past};
use crate::progress::Snapshot;

/// # Telling clusters apart
impl Cluster {
    /// Keeps only the operations that are known to be this cluster's. Use it on the result of
    /// [`journalled`](Self::journalled) or [`recent_history`](Self::recent_history). It works while the
    /// cluster is down, but may then wait five seconds if the configuration has no `id`.
    pub async fn only_own(&self, history: History) -> History {
        self.note_journals(&history);

        let clusters =
            BTreeSet::from_iter(history.operations().map(|past| past.ledger().plan.cluster_id.clone()));
        match self.find_own(clusters).await {
            Some(own) => history.only(&own),
            None => history.only_damaged(),
        }
    }

    /// Returns the addresses whose machines have moved to another cluster.
    pub(crate) fn addresses_taken_by_others(&self, history: &History) -> BTreeMap<Address, ClusterId> {
        self.note_journals(history);

        let evidence = self.0.ownership.evidence();
        let mut taken = history.last_clusters();
        taken.retain(|_, last| {
            evidence.owner(last) == Owner::Other && !evidence.has_run_on_our_machines(last)
        });
        taken
    }

    fn note_journals(&self, history: &History) {
        for past in history.operations() {
            self.0.ownership.evidence().note_journal(past.id(), &past.ledger().plan);
        }
    }

    /// Returns the one of these ids that is this cluster's. Asks the cluster only if that may find one.
    fn find_own(&self, clusters: BTreeSet<ClusterId>) -> BoxFuture<'_, Option<ClusterId>> {
        Box::pin(async move {
            let find = || clusters.iter().find(|cluster| self.owner_of(cluster) == Owner::This).cloned();
            if !clusters.is_empty() && find().is_none() && self.0.ownership.evidence().own_id().is_none() {
                let _ = self.id_briefly().await;
            }
            find()
        })
    }

    pub(crate) fn owner_of(&self, cluster: &ClusterId) -> Owner {
        self.0.ownership.evidence().owner(cluster)
    }

    /// Returns the cluster of a running operation, if that is known to be another one.
    pub(crate) fn other_cluster_of(&self, running: &Snapshot) -> Option<ClusterId> {
        self.cluster_of(running).filter(|cluster| self.owner_of(cluster) == Owner::Other)
    }

    /// Returns `false` for a running operation that is, or may be, of another cluster.
    pub(crate) async fn is_own_run(&self, running: &Snapshot) -> bool {
        if self.0.access.real().is_some() {
            // The journal shows the machines of the operation, which tell whose its cluster is.
            let _ = self.0.ownership.read(&*self.0.journals, &running.id).await;
            if let Some(cluster) = self.cluster_of(running) {
                return self.find_own(BTreeSet::from([cluster])).await.is_some();
            }
        }
        self.other_cluster_of(running).is_none()
    }

    fn cluster_of(&self, running: &Snapshot) -> Option<ClusterId> {
        running.cluster_id.clone().or_else(|| self.0.ownership.evidence().cluster_of(&running.id).cloned())
    }

    /// Returns the other clusters that have recently used the folder of the journals and the lock.
    pub(crate) async fn other_clusters_in_folder(&self) -> BTreeSet<ClusterId> {
        const RECENT_JOURNALS: usize = 20;

        let mut clusters = BTreeSet::new();
        let Some(folder) = self.journal_directory().map(FileJournals::in_dir) else { return clusters };
        for id in folder.list().await.unwrap_or_default().iter().rev().take(RECENT_JOURNALS) {
            clusters.extend(self.0.ownership.read(&folder, id).await.unwrap_or_default());
        }

        let evidence = self.0.ownership.evidence();
        clusters
            .retain(|cluster| evidence.owner(cluster) == Owner::Other && !evidence.is_predecessor(cluster));
        clusters
    }

    /// Checks that the name of the shared [store](crate::ClusterBuilder::store) is not that of another
    /// cluster, as it is in a copied configuration. Planning, starting and resuming do this too, except for a
    /// repair.
    ///
    /// Once this has failed, the handle leaves the store alone: a repair uses the journals and the lock of
    /// this machine. It succeeds if the store or the cluster cannot be read.
    ///
    /// # Errors
    /// Returns [`Error::Refused`] if all journals under that name are of other clusters, and none of those has
    /// run on the configured machines.
    pub async fn check_store(&self) -> Result<(), Error> {
        let Some(StoreOwner::Other(other)) = self.identify_store().await else { return Ok(()) };

        let message = format!(
            "the store's name belongs to cluster {other}, and {} leads to another one",
            self.0.access.name()
        );
        let cure = "choose another name in [store] for this cluster";
        Err(Error::needs_person("store", &message, cure))
    }

    /// Finds out whether the journals in the shared store are this cluster's or another's, and caches that.
    /// Returns `None` without a shared store, or while it is unknown.
    pub(crate) fn identify_store(&self) -> BoxFuture<'_, Option<&StoreOwner>> {
        Box::pin(async move {
            let store = self.0.extras.store.as_ref()?;
            if store.owner().is_none() {
                let shared = store.shared()?;
                let owner = self.find_owner(shared.as_ref()).await?;
                store.set_owner(owner);
            }
            store.owner()
        })
    }

    /// Finds out whose name the `journals` of a shared store have. An earlier cluster on the same machines
    /// passes its name on. Returns `None` without journals, or if the store or the cluster cannot be read.
    async fn find_owner(&self, journals: &dyn Journals) -> Option<StoreOwner> {
        let ownership = &self.0.ownership;
        let mut newest = None;

        for extent in Extent::IN_TURN {
            for id in extent.list(journals).await.ok()?.iter().rev() {
                let Some(cluster) = ownership.read(journals, id).await.ok()? else { continue };
                if ownership.evidence().has_run_on_our_machines(&cluster) {
                    return Some(StoreOwner::This);
                }

                if ownership.evidence().own_id().is_none() {
                    self.id().await.ok()?;
                }
                if self.owner_of(&cluster) == Owner::This {
                    return Some(StoreOwner::This);
                }
                newest.get_or_insert(cluster);
            }
        }
        newest.map(StoreOwner::Other)
    }

    /// Returns the findings of a plan that say that the observed cluster may be the wrong one.
    fn find_doubts_about_cluster(&self, observation: &Observation) -> Vec<Finding> {
        if self.0.access.real().is_none() {
            return Vec::new();
        }
        let mut details = Details::default();
        self.0.ownership.evidence().add_doubts(&mut details.configuration, observation);

        // The checks ignore a configuration that has neither hosts nor seeds.
        details.configuration.seeds = vec![observation.gateway.clone()];
        let mut findings = check_configuration(observation, &details, &self.empty_request());
        findings.retain(|finding| [UNHEARD_SEED_CHECK, MISSING_ID_CHECK].contains(&finding.check.as_str()));
        findings
    }

    pub(crate) fn find_doubt_about_cluster(&self, observation: &Observation) -> Option<Finding> {
        self.find_doubts_about_cluster(observation).into_iter().next()
    }

    /// Refuses a change that has no plan, like a plan would be.
    pub(crate) fn must_be_meant(&self, observation: &Observation) -> Result<(), Error> {
        self.find_doubt_about_cluster(observation).map_or(Ok(()), refuse_for)
    }

    /// Like [`must_be_meant`](Self::must_be_meant), for a recommission, which must not wait for an id.
    pub(crate) fn must_have_heard_seed(&self, observation: &Observation) -> Result<(), Error> {
        let mut doubts = self.find_doubts_about_cluster(observation).into_iter();
        doubts.find(|finding| finding.check == UNHEARD_SEED_CHECK).map_or(Ok(()), refuse_for)
    }

    pub(crate) async fn must_be_cluster(&self, wanted: &ClusterId) -> Result<(), Error> {
        self.must_be_same_id(wanted, self.id().await?)
    }

    /// Fails unless an operation is this cluster's. Works while the cluster is down.
    pub(crate) async fn must_be_of_this_cluster(&self, past: &Past) -> Result<(), Error> {
        let plan = &past.ledger().plan;
        let error = match self.id_briefly().await {
            Ok(found) => return self.must_be_same_id(&plan.cluster_id, found),
            Err(error) => error,
        };

        self.0.ownership.evidence().note_journal(past.id(), plan);
        if self.owner_of(&plan.cluster_id) == Owner::This { Ok(()) } else { Err(error) }
    }

    pub(crate) fn must_be_same_id(&self, wanted: &ClusterId, found: ClusterId) -> Result<(), Error> {
        if found == *wanted {
            return Ok(());
        }
        Err(Error::OtherCluster { wanted: wanted.clone(), found, description: self.0.access.name() })
    }

    pub(crate) async fn id_briefly(&self) -> Result<ClusterId, Error> {
        let late =
            Error::unreadable(PortErrorKind::Deadline, "the cluster cannot be read: no node answers in time");
        unless_silent(OPTIONAL_READ_DEADLINE, tokio::time::sleep, self.id()).await.unwrap_or(Err(late))
    }
}

fn refuse_for(Finding { check, message, cure, .. }: Finding) -> Result<(), Error> {
    Err(Error::needs_person(&check, &message, &cure.unwrap_or_default()))
}

/// Fails unless the observed cluster answers SQL at `address`.
pub(crate) async fn greet_member(
    facts: &dyn FactSource,
    observation: &Observation,
    address: &Address,
) -> Result<(), PortError> {
    let answer = facts.fetch(address, &Query::Cluster).await?;
    match (answer.rows, observation.cluster_id.known()) {
        (Rows::Cluster(row), Some(ours)) if row.cluster_id != *ours => {
            Err(other_cluster_error(address, row.cluster_id, ours))
        }
        _ => Ok(()),
    }
}

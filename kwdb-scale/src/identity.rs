//! Keeps a handle from acting on another cluster than the configured one.
//!
//! A configuration need not name a cluster id, and a store's rows are keyed by a name that can be copied with
//! the file. So a journal counts as this cluster's if it shares an address with the configuration, which
//! holds while the cluster is down, or else if the cluster reports its id.

use futures_util::future::BoxFuture;
use kwdb_scale_core::execute::Record;
use kwdb_scale_core::plan::Plan;
use kwdb_scale_core::ports::{Journals, PortError, PortErrorKind};
use kwdb_scale_core::request::Inventory;
use kwdb_scale_core::topology::{Address, ClusterId, NodeClass};

use crate::cluster::{Cluster, OPTIONAL_READ_DEADLINE};
use crate::cure::Cure;
use crate::error::Error;
use crate::history::Past;
use crate::store::{Owner, Store};

/// Number of recent journals that [`last_members`] asks for. It searches all that are returned, so that those
/// of another cluster do not hide the local ones.
const RECENT_JOURNALS: usize = 3;

pub(crate) struct ConfiguredAddresses(Vec<Address>);

impl ConfiguredAddresses {
    pub(crate) fn new(seeds: &[Address], inventory: &Inventory) -> Self {
        let hosts =
            inventory.hosts.values().flat_map(|host| [&host.address].into_iter().chain(&host.sql_address));
        Self(seeds.iter().chain(hosts).cloned().collect())
    }

    /// Returns `true` if a member or a joining node of the plan has one of these addresses. The plan's spare
    /// hosts prove nothing, because another cluster may have taken them since.
    fn shares_address_with(&self, plan: &Plan) -> bool {
        let members = plan.fingerprint.nodes.values().filter(|node| node.class != NodeClass::Removed);
        let joining = plan.change.add.iter().filter_map(|host| plan.request.inventory.hosts.get(host));

        members
            .filter_map(|node| node.address.known().cloned().map(Address::new))
            .chain(joining.map(|host| host.address.clone()))
            .chain(plan.gateways.iter().map(|gateway| gateway.sql_address.clone()))
            .any(|address| self.0.contains(&address))
    }

    /// Returns `true` if a journal may be taken for this cluster's without asking the cluster.
    async fn trusts_journal(&self, store: Option<&Store>, id: &str, plan: &Plan) -> bool {
        match store {
            Some(store) => self.shares_address_with(plan) || store.is_local(id).await,
            None => true,
        }
    }
}

/// Returns the SQL addresses of the remaining members of the last operation, for use as fallback seeds.
/// Returns an empty list if no journal can be read or trusted.
pub(crate) async fn last_members(
    journals: &dyn Journals,
    store: Option<&Store>,
    configured: &ConfiguredAddresses,
) -> Vec<Address> {
    for id in journals.recent(RECENT_JOURNALS).await.unwrap_or_default().iter().rev() {
        if let Ok(Some(plan)) = read_plan(journals, id).await
            && configured.trusts_journal(store, id, &plan).await
        {
            return plan.gateways.iter().map(|gateway| gateway.sql_address.clone()).collect();
        }
    }
    Vec::new()
}

async fn read_plan(journals: &dyn Journals, id: &str) -> Result<Option<Box<Plan>>, PortError> {
    Ok(match journals.first(id).await?.map(|first| first.record) {
        Some(Record::Begun { plan }) => Some(plan),
        _ => None,
    })
}

/// # Checking the shared store
impl Cluster {
    /// Checks that the name of the shared [store](crate::ClusterBuilder::store) is not that of another
    /// cluster, as it is in a copied configuration. Planning, starting and resuming do this too, except for a
    /// repair.
    ///
    /// Once this has failed, the handle leaves the store alone: a repair uses the journals and the lock of
    /// this machine. It succeeds if the store or the cluster cannot be read.
    ///
    /// # Errors
    /// Returns [`Error::Refused`] if all journals under that name are of other clusters, and none shares an
    /// address with the configuration.
    pub async fn check_store(&self) -> Result<(), Error> {
        let Some(Owner::Other(other)) = self.identify_store().await else { return Ok(()) };

        let message = format!(
            "the store's name belongs to cluster {other}, and {} leads to another one",
            self.0.access.name()
        );
        let cure = "choose another name in [store] for this cluster";
        Err(Error::refused("store", &message, cure, vec![Cure::Person(cure.to_owned())]))
    }

    /// Finds out whether the journals in the shared store are this cluster's or another's, and caches that.
    /// Returns `None` without a shared store, or while it is unknown.
    pub(crate) fn identify_store(&self) -> BoxFuture<'_, Option<&Owner>> {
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

    /// Finds out to which cluster the `journals` of a shared store belong. They are this cluster's if any has
    /// its id or one of its addresses, and otherwise belong to the cluster of the newest. Returns `None` if
    /// there are no journals, or if the store or the cluster cannot be read.
    async fn find_owner(&self, journals: &dyn Journals) -> Option<Owner> {
        let configured = self.configured_addresses();
        let mut own_id = None;
        let mut owner = None;

        for id in journals.list().await.ok()?.iter().rev() {
            let plan = match read_plan(journals, id).await {
                Ok(Some(plan)) => plan,
                Err(error) if error.kind().is_transient() => return None,
                Ok(None) | Err(_) => continue,
            };
            if configured.shares_address_with(&plan) {
                return Some(Owner::This);
            }

            if own_id.is_none() {
                own_id = Some(self.id().await.ok()?);
            }
            if own_id.as_ref() == Some(&plan.cluster_id) {
                return Some(Owner::This);
            }
            owner.get_or_insert(Owner::Other(plan.cluster_id));
        }
        owner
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

        // The cluster does not answer, so trust a journal that is local, or that names a configured address.
        let is_trusted =
            self.configured_addresses().trusts_journal(self.0.extras.store.as_ref(), past.id(), plan).await;
        if is_trusted { Ok(()) } else { Err(error) }
    }

    fn must_be_same_id(&self, wanted: &ClusterId, found: ClusterId) -> Result<(), Error> {
        if found == *wanted {
            return Ok(());
        }
        Err(Error::OtherCluster { wanted: wanted.clone(), found, description: self.0.access.name() })
    }

    async fn id_briefly(&self) -> Result<ClusterId, Error> {
        let late =
            Error::unreadable(PortErrorKind::Deadline, "the cluster cannot be read: no node answers in time");
        tokio::time::timeout(OPTIONAL_READ_DEADLINE, self.id()).await.unwrap_or(Err(late))
    }

    fn configured_addresses(&self) -> ConfiguredAddresses {
        let seeds = self.0.access.real().map_or(&[][..], |real| &real.resolved.seeds);
        ConfiguredAddresses::new(seeds, &self.inventory())
    }
}

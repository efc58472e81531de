//! The state of a cluster and of its operations.

mod hosts;
mod operations;

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::BoxFuture;
use jiff::Timestamp;
use kwdb_scale_core::assess::{Finding, Severity};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::observation::diagnosis::{Diagnosis, diagnose};
use kwdb_scale_core::observation::health::{PageHealth, RangeHealth, page_health, range_health};
use kwdb_scale_core::observation::{HostMap, Node, Observation};
use kwdb_scale_core::policy::Policy;
use kwdb_scale_core::request::Inventory;
use kwdb_scale_core::rows::StoreRow;
use kwdb_scale_core::topology::{HostName, NodeClass, NodeId, RangeId, StoreId};
use serde::Serialize;

use crate::cluster::Cluster;
use crate::error::Error;
use crate::history::Past;
use crate::progress::Snapshot;

/// The state of a cluster and of its operations, as `kwscale status` prints it.
///
/// A fact that could not be read is `None`, and [`unknown`](Self::unknown) has the reason.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Status {
    schema: &'static str,
    /// The display name from the configuration.
    pub label: String,
    /// The id of the cluster.
    pub cluster_id: Option<String>,
    /// The SQL address of the node that answered.
    pub gateway: String,
    /// The time on that node.
    pub server_time: Option<Timestamp>,
    /// The command that starts the members, such as `start`.
    pub start_mode: Option<String>,
    /// The release of KWDB.
    pub version: Option<String>,
    /// The number of live members.
    pub members: usize,
    /// Nodes that are decommissioned and empty, but still running.
    pub removed_running: Vec<NodeId>,
    /// Every node that ever joined, including removed ones.
    pub nodes: Vec<NodeStatus>,
    /// Configured hosts that have no node. This includes lost machines, and hosts that still have the data of
    /// a removed node.
    pub hosts_without_node: Vec<HostName>,
    /// The hosts among [`hosts_without_node`](Self::hosts_without_node) that have never had a node. Choose
    /// spares from these.
    pub new_hosts: Vec<HostName>,
    /// The health of the ranges, according to their descriptors.
    pub ranges: Option<RangeStatus>,
    /// The result of the health query in KWDB's manual.
    pub page_query: Option<PageHealth>,
    /// The cluster settings that affect scaling.
    pub settings: Option<BTreeMap<String, String>>,
    /// The number of running jobs that block scaling.
    pub jobs_running: Option<usize>,
    /// The facts that could not be read, each with the reason.
    pub unknown: Vec<String>,
    /// The progress of the operation that runs on this machine, or on any machine of the shared store.
    pub running: Option<Snapshot>,
    /// The newest operation if it is unfinished, and otherwise the one that ended last. It is
    /// [running](crate::State::Running) only if another machine that shares only the lock runs it.
    pub last: Option<Past>,
    /// The operations that have not ended, newest first.
    pub unfinished: Vec<Past>,
    /// Nodes that are being decommissioned, but by no operation in these journals. Empty if the journals
    /// cannot be listed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub leaving_without_record: Vec<NodeId>,
    /// The time at which the running or unfinished operation last ended a step or moved data. `None` if there
    /// is no such operation. Alert if it is long ago.
    pub last_progress: Option<Timestamp>,
    /// Differences between the configuration and the cluster, and warnings about its settings.
    pub findings: Vec<Finding>,
    /// Set if ranges are dropping replicas while no operation guards them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unwatched: Option<Unwatched>,
    /// The address, database, schema and name of the store in PostgreSQL, as text. Machines share a lock only
    /// if they use the same ones. `None` without such a store, or if it cannot be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store: Option<String>,
    /// `None` if the journals cannot be read.
    #[serde(skip)]
    pub(super) rows: Option<RowsInJournals>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct RowsInJournals {
    pub(super) short_nodes: usize,
    pub(super) is_held: Option<bool>,
}

/// The state of a node.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct NodeStatus {
    /// Its id.
    pub id: NodeId,
    /// Its host. `None` if that is not configured, or if the node is removed.
    pub host: Option<HostName>,
    /// Its RPC address.
    pub address: Option<String>,
    /// Its membership.
    pub class: NodeClass,
    /// The time at which its liveness expired, by the cluster's clock. `None` if it is up or removed.
    ///
    /// **Do not conclude from this that a machine is lost.** After an outage of the whole site, a machine
    /// that boots a minute late has been down for the length of the outage. Measure for how long you have
    /// seen it down while the others were up, as a [`Controller`](crate::controller::Controller) does.
    pub down_since: Option<Timestamp>,
    /// `true` if the node counts as dead, but its process runs. Set only by [`Cluster::find_cut_off_nodes`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub is_cut_off: Option<bool>,
    /// What is wrong with it. [`Cluster::find_cut_off_nodes`] makes this more precise, by asking its host.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub diagnosis: Option<Diagnosis>,
    /// `is_live` of `kwbase node status`.
    pub live: Option<bool>,
    /// `is_available` of `kwbase node status`.
    pub available: Option<bool>,
    /// `true` if it is marked as decommissioning.
    pub decommissioning: Option<bool>,
    /// `true` if it is draining.
    pub draining: Option<bool>,
    /// The number of its replicas.
    pub replicas: Option<u64>,
    /// The number of its leases.
    pub leases: Option<u64>,
    /// Its build tag.
    pub build: Option<String>,
    /// Its locality.
    pub locality: Option<String>,
    /// Its stores.
    pub stores: Vec<StoreId>,
    /// The size in bytes of the file systems of its stores, as KWDB last reported it. `None` if it is
    /// removed.
    ///
    /// KWDB omits a separate disk for time-series data, or adds it to the store's. Only an
    /// [inspection](kwdb_scale_core::ports::NodeLifecycle::inspect) of the host shows that disk, as
    /// `kwscale hosts` does.
    pub capacity_bytes: Option<u64>,
    /// The free part of [`capacity_bytes`](Self::capacity_bytes). If the node is [down](Self::down_since), it
    /// is out of date.
    pub free_bytes: Option<u64>,
    #[serde(skip)]
    fullest_store: Option<f64>,
}

impl NodeStatus {
    /// Returns the part of its fullest store's file system that any files use, from 0 to 1. Returns `None` if
    /// the node is removed, or if that is unknown for one of its stores.
    pub fn disk_usage(&self) -> Option<f64> {
        self.fullest_store
    }
}

/// Counts of ranges by their health.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct RangeStatus {
    /// All ranges.
    pub total: usize,
    /// Ranges without a live quorum.
    pub unavailable: usize,
    /// Ranges with fewer live replicas than they need.
    pub under_replicated: usize,
    /// Ranges whose zone is ambiguous.
    pub unclear: usize,
    /// Ranges that are being copied.
    pub with_learners: usize,
    /// Ranges with a replica on an unknown store.
    pub unmapped: usize,
    /// `true` if all ranges are healthy.
    pub good: bool,
    /// Up to ten ranges that are unavailable or under-replicated.
    pub examples: Vec<RangeId>,
    /// `true` if some ranges hold time-series data.
    pub has_time_series: bool,
    /// The users' tables that have a range without a live quorum, each as `database.table`.
    pub unavailable_tables: BTreeSet<String>,
}

/// A decommission that no operation guards. If a member goes down now, KWDB drops live replicas.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Unwatched {
    /// The marked nodes.
    pub nodes: Vec<NodeId>,
    /// The number of ranges that still have more replicas than they will need.
    pub ranges: usize,
}

/// # The state of the cluster
impl Cluster {
    /// Reads the state of the cluster and of its operations.
    ///
    /// # Errors
    /// See [`observe`](Self::observe). Journals that cannot be read are reported in [`Status::unknown`].
    pub async fn status(&self) -> Result<Status, Error> {
        Ok(self.status_of(&self.observe().await?).await)
    }

    /// Like [`status`](Self::status), for an observation that you already have.
    pub async fn status_of(&self, observation: &Observation) -> Status {
        self.build_status(observation).await
    }

    fn build_status<'a>(&'a self, observation: &'a Observation) -> BoxFuture<'a, Status> {
        Box::pin(async move {
            let mut status = Status::new(self.label(), &self.inventory(), observation, self.policy());
            self.add_operations(&mut status, observation).await;
            status.findings.extend(self.compare_configuration(observation, None).await);

            // An error of the store is ignored here, because `add_operations` has reported it.
            if let Some(store) = self.store()
                && let Ok(description) = store.describe().await
            {
                status.store = description.location;
                if let Some(warning) = description.warning {
                    status.findings.push(Finding::new("store", Severity::Warn, warning));
                }
            }

            status.unwatched = self.unwatched_decommission(observation).await;
            status
        })
    }
}

impl Status {
    /// Creates a status from an observation alone, such as a saved one. It has no operations and no findings.
    pub fn new(label: &str, inventory: &Inventory, obs: &Observation, policy: &Policy) -> Self {
        let mut unknown = Unknowns::default();
        // The membership has no field in the status, so only the note matters, if it is unknown.
        unknown.value_or_note("membership", obs.membership.clone());

        let hosts = HostMap::new(obs, inventory);
        let nodes = obs.nodes.values().map(|n| node_status(n, obs, &hosts, &mut unknown)).collect();
        let health = range_health(obs, obs.counted_members(), &BTreeSet::new());
        let removed_running =
            obs.nodes.values().filter(|node| node.is_drained()).map(|node| node.id).collect();

        // A free host is new unless a node was removed from it.
        let new_hosts =
            hosts.free_hosts().filter(|host| hosts.removed_from(host).is_empty()).cloned().collect();

        Self {
            schema: "kwscale.status/v1",
            label: label.to_owned(),
            cluster_id: unknown.value_or_note("cluster id", obs.cluster_id.clone()).map(|id| id.to_string()),
            gateway: obs.gateway.to_string(),
            server_time: unknown.value_or_note("server time", obs.server_time.clone()),
            start_mode: unknown.value_or_note("start mode", obs.start_mode()).map(|m| m.to_string()),
            version: unknown.value_or_note("version", obs.version()).map(|v| v.to_string()),
            members: obs.members().len(),
            removed_running,
            nodes,
            hosts_without_node: hosts.free_hosts().cloned().collect(),
            new_hosts,
            ranges: unknown.value_or_note("range health", health).map(|h| range_status(&h, obs)),
            page_query: unknown
                .value_or_note("the health query of KWDB's manual", page_health(obs, policy.max_status_age)),
            settings: unknown.value_or_note("settings", obs.settings.clone()),
            jobs_running: unknown
                .value_or_note("jobs", obs.jobs.clone())
                .map(|jobs| jobs.iter().filter(|j| j.hinders()).count()),
            unknown: unknown.into_lines(),
            running: None,
            last: None,
            unfinished: Vec::new(),
            leaving_without_record: Vec::new(),
            last_progress: None,
            findings: Vec::new(),
            unwatched: None,
            rows: None,
            store: None,
        }
    }
}

/// The facts that could not be read, each with the reason.
#[derive(Default)]
struct Unknowns(Vec<Unknown>);

/// Facts of one subject that are unknown for one reason.
struct Unknown {
    node: Option<NodeId>,
    facts: Vec<&'static str>,
    why: String,
}

impl Unknowns {
    fn value_or_note<T>(&mut self, what: &'static str, fact: Fact<T>) -> Option<T> {
        self.value_of(None, what, fact)
    }

    /// Returns the value of a fact, or notes why it is unknown. Facts of one node with the same reason share
    /// a note.
    fn value_of<T>(&mut self, node: Option<NodeId>, what: &'static str, fact: Fact<T>) -> Option<T> {
        let why = match fact {
            Fact::Known(value) => return Some(value),
            Fact::Unknown(why) => why,
        };

        match self.0.iter_mut().find(|other| node.is_some() && other.node == node && other.why == why) {
            Some(other) if other.facts.contains(&what) => {}
            Some(other) => other.facts.push(what),
            None => self.0.push(Unknown { node, facts: vec![what], why }),
        }
        None
    }

    fn into_lines(self) -> Vec<String> {
        let line = |Unknown { node, facts, why }| match node {
            Some(node) => format!("{node}: {}: {why}", facts.join(", ")),
            None => format!("{}: {why}", facts.join(", ")),
        };
        self.0.into_iter().map(line).collect()
    }
}

/// Builds one node's part of the status. Each fact that is unknown becomes `None`, and is noted in `unknown`.
fn node_status(node: &Node, obs: &Observation, hosts: &HostMap<'_>, unknown: &mut Unknowns) -> NodeStatus {
    // Facts about a removed node are expected to be unknown, so they are not reported.
    let removed = node.class == NodeClass::Removed;
    let mut discarded = Unknowns::default();
    let unknown = if removed { &mut discarded } else { unknown };
    let id = Some(node.id);

    let address = unknown.value_of(id, "address", node.address.clone());

    // A node is down once its liveness record has expired, by the server's clock.
    let expiration = node.expiration.known().copied();
    let down_since = expiration.filter(|end| obs.server_time.known().is_some_and(|now| end <= now));

    let mut status = NodeStatus {
        id: node.id,
        host: hosts.host_of(node).cloned(),
        address: address.map(|a| a.to_string()),
        class: node.class,
        down_since,
        is_cut_off: None,
        diagnosis: diagnose(obs, node.id, None),
        live: unknown.value_of(id, "live", node.is_live.clone()),
        available: unknown.value_of(id, "available", node.is_available.clone()),
        decommissioning: unknown.value_of(id, "decommissioning", node.decommissioning.clone()),
        draining: unknown.value_of(id, "draining", node.draining.clone()),
        replicas: unknown.value_of(id, "replicas", node.replicas.clone()),
        leases: unknown.value_of(id, "leases", sum_over_stores(node, |row| row.lease_count)),
        build: unknown.value_of(id, "build", node.build.clone()),
        locality: unknown.value_of(id, "locality", node.locality.clone()).map(|l| l.to_string()),
        stores: node.stores.keys().copied().collect(),
        capacity_bytes: unknown.value_of(id, "disk", sum_over_stores(node, |row| row.capacity)),
        free_bytes: unknown.value_of(id, "disk", sum_over_stores(node, |row| row.available)),
        fullest_store: usage_of_fullest_store(node),
    };

    // Another node may have taken over a removed node's address, and its status row is stale.
    if removed {
        status.host = None;
        status.down_since = None;
        status.leases = None;
        status.capacity_bytes = None;
        status.free_bytes = None;
        status.fullest_store = None;
    }
    status
}

fn usage_of_fullest_store(node: &Node) -> Option<f64> {
    let usages: Option<Vec<f64>> = node.stores.values().map(|store| usage_of_store(&store.status)).collect();
    usages?.into_iter().reduce(f64::max)
}

fn usage_of_store(store: &StoreRow) -> Option<f64> {
    let capacity = store.capacity.filter(|capacity| *capacity > 0)?;
    Some(capacity.saturating_sub(store.available?) as f64 / capacity as f64)
}

fn sum_over_stores(node: &Node, figure: fn(&StoreRow) -> Option<u64>) -> Fact<u64> {
    if node.stores.is_empty() {
        return Fact::unknown("no status row");
    }

    let total: Option<u64> = node.stores.values().map(|store| figure(&store.status)).sum();
    total.map_or_else(|| Fact::unknown("a store reports NULL"), Fact::Known)
}

fn range_status(health: &RangeHealth, obs: &Observation) -> RangeStatus {
    const MOST_EXAMPLES: usize = 10;

    let bad = health.unavailable.iter().copied().chain(health.under_replicated.iter().map(|u| u.range));
    RangeStatus {
        total: health.total,
        unavailable: health.unavailable.len(),
        under_replicated: health.under_replicated.len(),
        unclear: health.unclear.len(),
        with_learners: health.with_learners,
        unmapped: health.unmapped.len(),
        good: health.is_good(),
        examples: bad.take(MOST_EXAMPLES).collect(),
        has_time_series: obs.has_series(),
        unavailable_tables: health.unavailable_tables(obs),
    }
}

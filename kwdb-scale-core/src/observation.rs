//! A snapshot of a cluster, built from query results. Facts that could not be read are explicitly unknown.
//!
//! [`Observation::build`] is the only conversion from rows to facts. SQL, the simulated cluster and recorded
//! output all use it.

mod host_map;
mod means;

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

pub use host_map::HostMap;
pub use means::Means;

use crate::fact::Fact;
pub use crate::host_facts::network::{Reach, Service};
use crate::host_facts::{AuthorityFacts, HostFacts};
use crate::policy::{DEDUP_RULE, LOAD_BASED, READ_ONLY, SETTINGS, SYNC_PERIOD, TIME_BUDGET};
use crate::request::Inventory;
use crate::rows::{
    Answer, ClusterRow, JobRow, LivenessRow, NodeRow, Query, RangeKind, RangeRow, Rows, StoreRow, ZoneRow,
};
use crate::schema::{self, ReadError};
use crate::topology::{
    Address, ClusterId, Gateway, HostName, Locality, NodeClass, NodeId, RangeId, StartMode, StoreId,
};
use crate::version::{Capabilities, Version};
use crate::words::parse_size;

/// Schema id of an observation's JSON form.
pub const SCHEMA: &str = "kwdb-scale.observation/v1";

/// The result of one query through one gateway.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct Reply {
    /// SQL address of the node that was queried.
    pub gateway: Address,
    /// The query.
    pub query: Query,
    /// The answer, or a one-line error.
    pub result: Result<Answer, String>,
}

/// A snapshot of a cluster.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct Observation {
    /// [`SCHEMA`].
    pub schema: String,
    /// SQL address of the node that was queried (the first gateway).
    pub gateway: Address,
    /// The gateway's node id.
    pub gateway_node: Fact<NodeId>,
    /// The gateway's clock when it answered the liveness query. Unknown if that query failed.
    pub server_time: Fact<Timestamp>,
    /// Identity of the cluster.
    pub cluster_id: Fact<ClusterId>,
    /// `true` if the connected user has the admin role.
    pub is_admin: Fact<bool>,
    /// Every node that ever joined, including removed ones.
    pub nodes: BTreeMap<NodeId, Node>,
    /// Known if `nodes` is complete. Unknown if the liveness records could not be read.
    pub membership: Fact<()>,
    /// Every range descriptor.
    pub ranges: Fact<Vec<RangeRow>>,
    /// Every zone configuration.
    pub zones: Fact<Vec<ZoneRow>>,
    /// The values of the settings that [`full_survey`] queries. A setting that the server does not have is
    /// absent from the map.
    pub settings: Fact<BTreeMap<String, String>>,
    /// Unfinished jobs. Exports are omitted if every node reports that it runs none, because KWDB lists an
    /// interrupted export for ever.
    pub jobs: Fact<Vec<JobRow>>,
    /// The liveness records as other gateways see them.
    pub other_views: Vec<View>,
    /// The facts of each inspected host, or the reason why its inspection failed.
    pub hosts: BTreeMap<HostName, Fact<HostFacts>>,
    /// Results of the connection tests for joining hosts. Empty if none were run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reach: Vec<Reach>,
    /// The CA that issues certificates for joining hosts. `None` if the request does not
    /// [concern](crate::request::Request::concerns_authority) it, or if none is configured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority: Option<Fact<AuthorityFacts>>,
    /// How nodes will be marked and stopped. `None` means `kwbase` commands on hosts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub means: Option<Means>,
    /// Hosts whose node is stopped on the host itself, through the owner of its process (such as a systemd
    /// unit or a container).
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub owned: BTreeSet<HostName>,
}

/// Membership as one gateway sees it.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[non_exhaustive]
pub struct View {
    /// SQL address of the gateway.
    pub gateway: Address,
    /// The gateway's own node id.
    pub node: Fact<NodeId>,
    /// The gateway's cluster.
    pub cluster_id: Fact<ClusterId>,
    /// The gateway's clock.
    pub server_time: Fact<Timestamp>,
    /// The liveness records that this gateway reports.
    pub liveness: Fact<Vec<LivenessRow>>,
    /// Lower bound of the offset between this gateway's clock and the first gateway's, positive if this one
    /// is ahead.
    ///
    /// The first gateway is queried before and after this one. The offset is the distance by which this
    /// gateway's time lies outside that interval, and zero inside it. Unknown if an answer that is needed is
    /// missing.
    pub skew: Fact<SignedDuration>,
}

/// A node.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct Node {
    /// Its id.
    pub id: NodeId,
    /// Its class, derived from the liveness record and the replica count.
    pub class: NodeClass,
    /// `true` if its liveness record has not expired and it is not upgrading (`is_available` in
    /// `node status`).
    pub is_available: Fact<bool>,
    /// `true` if gossip reports it as live (`is_live` in `node status`).
    pub is_live: Fact<bool>,
    /// `true` if it is marked as decommissioning.
    pub decommissioning: Fact<bool>,
    /// `true` if it is shutting down.
    pub draining: Fact<bool>,
    /// `true` if it is being upgraded.
    pub upgrading: Fact<bool>,
    /// When the liveness record expires.
    pub expiration: Fact<Timestamp>,
    /// Advertised RPC address, from gossip, or from the node's last status row if gossip no longer lists the
    /// node.
    pub address: Fact<Address>,
    /// Advertised SQL address.
    pub sql_address: Fact<Address>,
    /// Locality.
    pub locality: Fact<Locality>,
    /// Start mode.
    pub start_mode: Fact<StartMode>,
    /// Build tag.
    pub build: Fact<String>,
    /// Start time of its process.
    pub started_at: Fact<Timestamp>,
    /// Its stores. Empty if no status row was found, although the node may still have stores.
    pub stores: BTreeMap<StoreId, Store>,
    /// Number of its replicas, including learners, according to the range descriptors.
    pub replicas: Fact<u64>,
}

/// A store of a node.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct Store {
    /// Its id.
    pub id: StoreId,
    /// The status row.
    pub status: StoreRow,
    /// Number of its replicas, including learners, according to the range descriptors.
    pub replicas: Fact<u64>,
}

impl Node {
    /// Returns `true` if the node has a voting replica of a range.
    pub(crate) fn holds(&self, range: &RangeRow) -> bool {
        range.replicas.iter().any(|store| self.stores.contains_key(store))
    }

    /// Returns the release, parsed from the build tag.
    pub fn version(&self) -> Fact<Version> {
        match &self.build {
            Fact::Known(tag) => match Version::parse(tag) {
                Ok(version) => Fact::Known(version),
                Err(e) => Fact::Unknown(e.to_string()),
            },
            Fact::Unknown(why) => Fact::Unknown(why.clone()),
        }
    }

    /// Returns `true` if the node is marked as decommissioning, has no replicas, and is still running. Either
    /// it was left running ([`Finish::LeaveDrained`]), or it was removed and then restarted on its old store.
    ///
    /// [`Finish::LeaveDrained`]: crate::request::Finish::LeaveDrained
    pub fn is_drained(&self) -> bool {
        self.class == NodeClass::Leaving && self.replicas == Fact::Known(0)
    }

    /// Returns `true` if the node is dead, or is leaving and its liveness record has expired. Gossip may no
    /// longer have its descriptor.
    pub(crate) fn is_silent(&self) -> bool {
        self.class == NodeClass::Dead
            || self.class == NodeClass::Leaving
                && self.is_available == Fact::Known(false)
                && self.upgrading == Fact::Known(false)
    }

    /// Returns `true` if both `is_available` and `is_live` are true.
    pub fn is_healthy(&self) -> Fact<bool> {
        match (&self.is_available, &self.is_live) {
            (Fact::Known(false), _) | (_, Fact::Known(false)) => Fact::Known(false),
            (Fact::Known(true), Fact::Known(true)) => Fact::Known(true),
            (Fact::Unknown(why), _) | (_, Fact::Unknown(why)) => Fact::Unknown(why.clone()),
        }
    }
}

/// Returns the queries of a full observation, for the first gateway.
pub fn full_survey() -> Vec<Query> {
    vec![
        Query::Cluster,
        Query::Liveness,
        Query::Nodes,
        Query::Stores,
        Query::Ranges,
        Query::Zones,
        Query::Jobs,
        Query::Settings(
            SETTINGS
                .into_iter()
                .chain([SYNC_PERIOD, READ_ONLY, TIME_BUDGET, LOAD_BASED, DEDUP_RULE])
                .map(str::to_owned)
                .collect(),
        ),
    ]
}

/// Returns the queries for each additional gateway.
pub fn view_survey() -> Vec<Query> {
    vec![Query::Cluster, Query::Liveness]
}

struct TimedFact<'a, T> {
    value: Fact<&'a T>,
    time: Fact<Timestamp>,
}

fn find<'a, T>(
    replies: &'a [Reply],
    gateway: &Address,
    what: &str,
    pick: impl Fn(&'a Rows) -> Option<&'a T>,
    asks: impl Fn(&Query) -> bool,
) -> TimedFact<'a, T> {
    let mut why = format!("{what} was not asked of {gateway}");
    for reply in replies.iter().filter(|r| r.gateway == *gateway && asks(&r.query)) {
        match &reply.result {
            Ok(answer) => match pick(&answer.rows) {
                Some(value) => {
                    return TimedFact { value: Fact::Known(value), time: Fact::Known(answer.server_time) };
                }
                None => why = format!("{gateway} answered {what} with other rows"),
            },
            Err(e) => why = e.clone(),
        }
    }
    TimedFact { value: Fact::Unknown(why.clone()), time: Fact::Unknown(why) }
}

macro_rules! find {
    ($replies:expr, $gateway:expr, $variant:ident) => {
        find($replies, $gateway, stringify!($variant), |r| if let Rows::$variant(v) = r { Some(v) } else { None }, |q| {
            matches!(q, find!(@query $variant))
        })
    };
    (@query Settings) => { Query::Settings(_) };
    (@query $variant:ident) => { Query::$variant };
}

impl Observation {
    /// Parses an observation from JSON. Fields that a later minor version added are ignored.
    ///
    /// # Errors
    /// Returns [`ReadError`] if the text has another major version or is not an observation.
    pub fn from_json(text: &str) -> Result<Self, ReadError> {
        schema::read(text, SCHEMA)
    }

    /// Builds an observation from `replies`, which must be in the order in which the queries were sent. The
    /// facts come from the gateway `primary`, and the replies of other gateways become
    /// [`other_views`](Self::other_views). `hosts` contains the results of inspecting hosts.
    pub fn build(primary: &Address, replies: &[Reply], hosts: BTreeMap<HostName, Fact<HostFacts>>) -> Self {
        let cluster = find!(replies, primary, Cluster).value;
        let liveness = find!(replies, primary, Liveness);
        let nodes = find!(replies, primary, Nodes).value;
        let stores = find!(replies, primary, Stores).value;
        let ranges = find!(replies, primary, Ranges).value;
        let zones = find!(replies, primary, Zones).value;
        let jobs = find!(replies, primary, Jobs).value;
        let settings = find!(replies, primary, Settings).value;
        let counts = ranges.as_ref().map(|r| count_replicas(r));

        let node_table = match (&liveness.value, &liveness.time) {
            (Fact::Known(rows), Fact::Known(now)) => build_nodes(
                rows,
                *now,
                nodes.as_ref().map(|n| n.as_slice()),
                stores.as_ref().map(|s| s.as_slice()),
                counts.as_ref(),
            ),
            _ => BTreeMap::new(),
        };
        // The gateway lists at least this query itself, so an empty answer is incomplete.
        let runs_no_export = find!(replies, primary, Statements).value.known().is_some_and(|rows| {
            let is_removed = |id| node_table.get(id).is_some_and(|node| node.class == NodeClass::Removed);
            !rows.is_empty()
                && rows.iter().all(|row| row.runs_export == Some(false) || is_removed(&row.node_id))
        });
        let mut others: Vec<Address> = Vec::new();
        for reply in replies {
            if reply.gateway != *primary && !others.contains(&reply.gateway) {
                others.push(reply.gateway.clone());
            }
        }
        Self {
            schema: SCHEMA.to_owned(),
            gateway: primary.clone(),
            gateway_node: cluster.clone().map(|c: &ClusterRow| c.gateway_node),
            server_time: liveness.time,
            cluster_id: cluster.clone().map(|c: &ClusterRow| c.cluster_id.clone()),
            is_admin: flatten(cluster, "is_admin", |c| c.is_admin),
            membership: liveness.value.map(|_| ()),
            nodes: node_table,
            ranges: ranges.map(Clone::clone),
            zones: zones.map(Clone::clone),
            settings: settings
                .map(|rows| rows.iter().map(|row| (row.name.clone(), row.value.clone())).collect()),
            jobs: jobs.map(|rows| {
                rows.iter().filter(|job| !(job.is_export() && runs_no_export)).cloned().collect()
            }),
            other_views: others.into_iter().map(|gateway| build_view(primary, gateway, replies)).collect(),
            hosts,
            reach: Vec::new(),
            authority: None,
            means: None,
            owned: BTreeSet::new(),
        }
    }

    /// Returns the nodes of a class.
    pub fn of_class(&self, class: NodeClass) -> impl Iterator<Item = &Node> {
        self.nodes.values().filter(move |n| n.class == class)
    }

    /// Returns the cluster size that the allocator uses: the number of nodes, live or not, that are known not
    /// to be marked as decommissioning.
    pub fn counted_members(&self) -> usize {
        self.nodes.values().filter(|n| n.decommissioning == Fact::Known(false)).count()
    }

    /// Returns the ids of the live members.
    pub fn members(&self) -> BTreeSet<NodeId> {
        self.of_class(NodeClass::Member).map(|n| n.id).collect()
    }

    /// Returns the node that owns a store.
    pub fn node_of_store(&self, store: StoreId) -> Option<&Node> {
        self.nodes.values().find(|n| n.stores.contains_key(&store))
    }

    /// Returns the nodes that advertise `address`, except removed ones. More than one is a conflict.
    pub fn at_address(&self, address: &Address) -> Vec<&Node> {
        self.nodes
            .values()
            .filter(|n| n.class != NodeClass::Removed && n.address.known() == Some(address))
            .collect()
    }

    /// Returns the start mode that all nodes except removed ones share. Unknown if they differ. A dead node
    /// is ignored once gossip has dropped its descriptor, two hours after its death.
    pub fn start_mode(&self) -> Fact<StartMode> {
        let mut found: Option<&StartMode> = None;
        for node in self.nodes.values().filter(|n| n.class != NodeClass::Removed) {
            match (&node.start_mode, found) {
                (Fact::Unknown(_), _) if node.is_silent() => {}
                (Fact::Unknown(why), _) => return Fact::Unknown(format!("of {}: {why}", node.id)),
                (Fact::Known(mode), None) => found = Some(mode),
                (Fact::Known(mode), Some(other)) if mode != other => {
                    return Fact::Unknown(format!("differs: {other} and {mode} ({})", node.id));
                }
                _ => {}
            }
        }
        Fact::from_option(found.cloned(), "no node is known")
    }

    /// Returns the lowest release among all nodes except removed ones. A dead node is ignored once gossip has
    /// dropped its descriptor.
    pub fn version(&self) -> Fact<Version> {
        let mut lowest: Option<Version> = None;
        for node in self.nodes.values().filter(|n| n.class != NodeClass::Removed) {
            match node.version() {
                Fact::Known(v) => lowest = Some(lowest.map_or(v, |l| l.min(v))),
                Fact::Unknown(_) if node.is_silent() && node.build.known().is_none() => {}
                Fact::Unknown(why) => return Fact::Unknown(format!("of {}: {why}", node.id)),
            }
        }
        Fact::from_option(lowest, "no node is known")
    }

    /// Returns the current value of a setting, or `Known(None)` if the server does not have that setting.
    pub fn setting(&self, name: &str) -> Fact<Option<&str>> {
        self.settings.as_ref().map(|all| all.get(name).map(String::as_str))
    }

    /// Returns the value of a rate setting in bytes a second, or the release's default if it was not read.
    pub(crate) fn rate(&self, name: &str) -> u64 {
        let read =
            self.setting(name).known().copied().flatten().and_then(parse_size).filter(|rate| *rate > 0);
        read.unwrap_or_else(|| {
            u64::from(Capabilities::of(self.version().known().copied()).snapshot_mib_per_s) << 20
        })
    }

    /// Returns the value of [`SYNC_PERIOD`] if it makes KWDB acknowledge time-series rows before another replica has them
    /// (`IsAsyncConsensus`, storage/engine.go).
    pub(crate) fn sync_period(&self) -> Fact<Option<&str>> {
        // During an upgrade, one newer node is enough.
        let mut releases = self.nodes.values().filter_map(|node| node.version().known().copied());
        let may_be_newer = self.version().known().is_none();
        if !may_be_newer && !releases.any(|release| Capabilities::of(Some(release)).async_consensus) {
            return Fact::Known(None);
        }
        self.setting(SYNC_PERIOD).map(|period| period.filter(|p| p.chars().any(|c| matches!(c, '1'..='9'))))
    }

    /// Returns `true` if the cluster is known to have time-series ranges.
    pub(crate) fn has_series(&self) -> bool {
        self.ranges.known().is_some_and(|ranges| ranges.iter().any(|r| r.kind == RangeKind::TimeSeries))
    }

    /// Returns the node as a gateway, if its address is known.
    pub fn gateway_of(&self, node: &Node, inventory: &Inventory) -> Option<Gateway> {
        let address = node.address.known()?.clone();
        let sql_address = node.sql_address.known().cloned().unwrap_or_else(|| address.clone());
        let host = inventory.host_at(&address).cloned();
        Some(Gateway { node: node.id, address, sql_address, host })
    }

    /// Returns the range with this id.
    pub fn range(&self, id: RangeId) -> Option<&RangeRow> {
        self.ranges.known()?.iter().find(|r| r.range_id == id)
    }
}

fn flatten<T>(row: Fact<&T>, what: &str, get: impl Fn(&T) -> Option<bool>) -> Fact<bool> {
    match row {
        Fact::Known(row) => Fact::from_option(get(row), format!("{what} is NULL")),
        Fact::Unknown(why) => Fact::Unknown(why),
    }
}

fn count_replicas(ranges: &[RangeRow]) -> BTreeMap<StoreId, u64> {
    let mut counts = BTreeMap::new();
    for range in ranges {
        let stores: BTreeSet<_> = range.replicas.iter().chain(&range.learners).copied().collect();
        for store in stores {
            *counts.entry(store).or_insert(0) += 1;
        }
    }
    counts
}

fn build_view(primary: &Address, gateway: Address, replies: &[Reply]) -> View {
    let cluster = find!(replies, &gateway, Cluster).value;
    let liveness = find!(replies, &gateway, Liveness);
    View {
        node: cluster.clone().map(|c: &ClusterRow| c.gateway_node),
        cluster_id: cluster.map(|c| c.cluster_id.clone()),
        server_time: liveness.time,
        liveness: liveness.value.map(Clone::clone),
        skew: skew(primary, &gateway, replies),
        gateway,
    }
}

/// Computes [`View::skew`]. Assumes that the queries ran one after another, in the order of `replies`.
fn skew(primary: &Address, gateway: &Address, replies: &[Reply]) -> Fact<SignedDuration> {
    let why = "the first gateway did not answer before and after";
    let time = |r: &Reply| r.result.as_ref().ok().map(|a| a.server_time);
    let asked = |r: &Reply| r.gateway == *gateway && r.query == Query::Liveness;
    let Some(at) = replies.iter().position(asked) else { return Fact::unknown(why) };
    let (before, after) = replies.split_at(at);
    let first = before.iter().rev().filter(|r| r.gateway == *primary).find_map(time);
    let last = after.iter().filter(|r| r.gateway == *primary).find_map(time);
    match (after.first().and_then(time), first, last) {
        (Some(theirs), Some(first), _) if theirs < first => Fact::Known(theirs.duration_since(first)),
        (Some(theirs), _, Some(last)) if theirs > last => Fact::Known(theirs.duration_since(last)),
        (Some(_), Some(_), Some(_)) => Fact::Known(SignedDuration::ZERO),
        _ => Fact::unknown(why),
    }
}

fn build_nodes(
    liveness: &[LivenessRow],
    now: Timestamp,
    nodes: Fact<&[NodeRow]>,
    stores: Fact<&[StoreRow]>,
    counts: Fact<&BTreeMap<StoreId, u64>>,
) -> BTreeMap<NodeId, Node> {
    let owned: BTreeSet<StoreId> =
        stores.known().into_iter().flat_map(|rows| rows.iter().map(|s| s.store_id)).collect();
    let mut table = BTreeMap::new();
    for row in liveness {
        let id = row.node_id;
        let detail = nodes.known().and_then(|rows| rows.iter().find(|n| n.node_id == id));
        let no_detail = nodes
            .why_unknown()
            .map_or_else(|| format!("the gateway's gossip has no descriptor of {id}"), str::to_owned);
        let text = |what: &str| match detail {
            Some(_) => format!("{what} of {id} is NULL"),
            None => no_detail.clone(),
        };
        let own_stores: Vec<&StoreRow> =
            stores.known().into_iter().flat_map(|rows| rows.iter().filter(|s| s.node_id == id)).collect();
        // Gossip drops a node two hours after it stops, or when all other nodes restart. Its status row
        // remains.
        let gossiped = detail.and_then(|d| d.address.clone());
        let address = gossiped.or_else(|| own_stores.iter().find_map(|s| s.node_address.clone()));
        let replicas = node_replicas(id, &own_stores, &stores, &owned, &counts);
        let expired = row.expiration.map(|e| e <= now);
        let upgrading = Fact::from_option(row.upgrading, format!("upgrading of {id} is NULL"));
        let is_available = match (expired, row.upgrading) {
            (Some(true), _) => Fact::Known(false),
            (Some(false), Some(upgrading)) => Fact::Known(!upgrading),
            _ => Fact::unknown(format!("expiration of {id} is NULL")),
        };
        let node = Node {
            id,
            class: classify(row.decommissioning, expired, &replicas),
            is_available,
            is_live: Fact::from_option(detail.and_then(|d| d.is_live), text("is_live")),
            decommissioning: Fact::from_option(
                row.decommissioning,
                format!("decommissioning of {id} is NULL"),
            ),
            draining: Fact::from_option(row.draining, format!("draining of {id} is NULL")),
            upgrading,
            expiration: Fact::from_option(row.expiration, format!("expiration of {id} is NULL")),
            address: Fact::from_option(address, text("address")),
            sql_address: Fact::from_option(detail.and_then(|d| d.sql_address.clone()), text("sql_address")),
            locality: Fact::from_option(detail.and_then(|d| d.locality.clone()), text("locality")),
            start_mode: Fact::from_option(detail.and_then(|d| d.start_mode.clone()), text("start_mode")),
            build: Fact::from_option(detail.and_then(|d| d.build.clone()), text("build")),
            started_at: Fact::from_option(detail.and_then(|d| d.started_at), text("started_at")),
            stores: own_stores
                .into_iter()
                .map(|status| {
                    let replicas = counts.clone().map(|c| c.get(&status.store_id).copied().unwrap_or(0));
                    (status.store_id, Store { id: status.store_id, status: status.clone(), replicas })
                })
                .collect(),
            replicas,
        };
        table.insert(id, node);
    }
    table
}

/// Counts a node's replicas in the range descriptors. For a node without a status row, the count is zero only
/// if every store in the descriptors is known to belong to another node. Otherwise it is unknown.
fn node_replicas(
    id: NodeId,
    own: &[&StoreRow],
    stores: &Fact<&[StoreRow]>,
    owned: &BTreeSet<StoreId>,
    counts: &Fact<&BTreeMap<StoreId, u64>>,
) -> Fact<u64> {
    match (stores, counts) {
        (Fact::Unknown(why), _) | (_, Fact::Unknown(why)) => Fact::Unknown(why.clone()),
        (Fact::Known(_), Fact::Known(counts)) => {
            if own.is_empty() && counts.keys().any(|s| !owned.contains(s)) {
                return Fact::unknown(format!("no store of {id} is known"));
            }
            Fact::Known(own.iter().map(|s| counts.get(&s.store_id).copied().unwrap_or(0)).sum())
        }
    }
}

fn classify(decommissioning: Option<bool>, expired: Option<bool>, replicas: &Fact<u64>) -> NodeClass {
    match (decommissioning, expired) {
        (Some(false), Some(false)) => NodeClass::Member,
        (Some(false), Some(true)) => NodeClass::Dead,
        (Some(true), Some(false)) => NodeClass::Leaving,
        (Some(true), Some(true)) => match replicas {
            Fact::Known(0) => NodeClass::Removed,
            Fact::Known(_) => NodeClass::Leaving,
            Fact::Unknown(_) => NodeClass::Unknown,
        },
        _ => NodeClass::Unknown,
    }
}

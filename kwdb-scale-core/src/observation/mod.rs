//! A snapshot of a cluster, built from query results. Facts that could not be read are explicitly unknown.
//!
//! [`Observation::build`] is the only conversion from rows to facts. SQL, the simulated cluster and recorded
//! output all use it.

pub mod diagnosis;
pub(crate) mod gone;
pub mod health;
mod host_map;
mod identity;
mod means;
pub(crate) mod roll_call;
pub mod shrinking;
pub mod sighting;
pub(crate) mod unpacking;
pub(crate) mod volume;
pub(crate) mod zone;

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

pub use host_map::HostMap;
pub use identity::Mismatch;
pub use means::Means;

use crate::fact::Fact;
pub use crate::host_facts::network::{Reach, Service};
use crate::host_facts::{AuthorityFacts, HostFacts};
use crate::policy::{
    DEDUP_RULE, FOLLOWER_READS, LOAD_BASED, RANGE_CACHE, READ_ONLY, SETTINGS, SYNC_PERIOD, TIME_BUDGET,
};
use crate::policy::{PACK_COPIES, WAL_LEVEL};
use crate::request::Inventory;
use crate::rows::{
    Answer, ClusterRow, JobRow, LivenessRow, NodeRow, Query, RangeKind, RangeRow, Rows, StatementsRow,
    StoreRow, ZoneRow,
};
use crate::topology::release::{Capabilities, Feature};
use crate::topology::version::Version;
use crate::topology::{
    Address, ClusterId, Gateway, HostName, Locality, NodeClass, NodeId, RangeId, StartMode, StoreId,
    explicit_host,
};
use crate::util::port_error::other_cluster_error;
use crate::util::schema::{self, ReadError};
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
    /// The epoch of the liveness record, which rises when the node loses its liveness.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<i64>,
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

    /// Returns the host part of the node's address, unless that is a loopback address.
    fn machine(&self) -> Option<String> {
        explicit_host(self.address.known().filter(|address| !address.is_loopback())?)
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
        // A node that is upgrading is unavailable even while it runs.
        let may_run = self.upgrading != Fact::Known(false) && self.is_live == Fact::Known(true);
        let has_expired = self.is_available == Fact::Known(false) && !may_run;
        self.class == NodeClass::Dead || (self.class == NodeClass::Leaving && has_expired)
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
                .chain([
                    SYNC_PERIOD,
                    READ_ONLY,
                    TIME_BUDGET,
                    LOAD_BASED,
                    DEDUP_RULE,
                    FOLLOWER_READS,
                    RANGE_CACHE,
                    WAL_LEVEL,
                    PACK_COPIES,
                ])
                .map(str::to_owned)
                .collect(),
        ),
    ]
}

/// Returns the queries for each additional gateway.
pub fn view_survey() -> Vec<Query> {
    vec![Query::Cluster, Query::Liveness]
}

/// The rows of an answer, with the server's clock when it answered.
struct TimedFact<'a, T> {
    value: Fact<&'a T>,
    time: Fact<Timestamp>,
}

/// Searches `replies` for the first successful answer of `gateway` to the query that `is_query` accepts.
/// `pick_rows` takes the expected kind of rows out of it. Without such an answer, the fact is unknown, with
/// the last failure as its reason.
fn find_answer<'a, T>(
    replies: &'a [Reply],
    gateway: &Address,
    query_name: &str,
    pick_rows: impl Fn(&'a Rows) -> Option<&'a T>,
    is_query: impl Fn(&Query) -> bool,
) -> TimedFact<'a, T> {
    let mut why = format!("{query_name} was not asked of {gateway}");
    for reply in replies.iter().filter(|reply| reply.gateway == *gateway && is_query(&reply.query)) {
        match &reply.result {
            Ok(answer) => {
                if let Some(rows) = pick_rows(&answer.rows) {
                    return TimedFact { value: Fact::Known(rows), time: Fact::Known(answer.server_time) };
                }
                why = format!("{gateway} answered {query_name} with other rows");
            }
            Err(error) => why = error.clone(),
        }
    }

    TimedFact { value: Fact::Unknown(why.clone()), time: Fact::Unknown(why) }
}

/// Finds the answer for a variant that has the same name in [`Query`] and [`Rows`].
macro_rules! find_answer {
    ($replies:expr, $gateway:expr, $variant:ident) => {
        find_answer(
            $replies,
            $gateway,
            stringify!($variant),
            |rows| if let Rows::$variant(rows) = rows { Some(rows) } else { None },
            |query| matches!(query, Query::$variant { .. }),
        )
    };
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
        let cluster = find_answer!(replies, primary, Cluster).value;
        let liveness = find_answer!(replies, primary, Liveness);
        let gossip = find_answer!(replies, primary, Nodes).value;
        let stores = find_answer!(replies, primary, Stores).value;
        let ranges = find_answer!(replies, primary, Ranges).value;
        let zones = find_answer!(replies, primary, Zones).value;
        let jobs = find_answer!(replies, primary, Jobs).value;
        let settings = find_answer!(replies, primary, Settings).value;
        let statements = find_answer!(replies, primary, Statements).value;

        let counts = ranges.as_ref().map(|ranges| count_replicas_by_store(ranges));
        let nodes = match (&liveness.value, &liveness.time) {
            (Fact::Known(rows), Fact::Known(now)) => {
                let sources =
                    NodeSources::new(*now, gossip.map(Vec::as_slice), stores.map(Vec::as_slice), counts);
                rows.iter().map(|row| (row.node_id, sources.build_node(row))).collect()
            }
            _ => BTreeMap::new(),
        };

        // KWDB lists an interrupted export as running for ever, so drop exports if no node is running one.
        let mut jobs = jobs.map(Clone::clone);
        if let Fact::Known(jobs) = &mut jobs
            && let Fact::Known(statements) = statements
            && no_node_runs_export(statements, &nodes)
        {
            jobs.retain(|job| !job.is_export());
        }

        let is_admin = match &cluster {
            Fact::Known(row) => Fact::from_option(row.is_admin, "is_admin is NULL"),
            Fact::Unknown(why) => Fact::Unknown(why.clone()),
        };

        Self {
            schema: SCHEMA.to_owned(),
            gateway: primary.clone(),
            gateway_node: cluster.clone().map(|c: &ClusterRow| c.gateway_node),
            server_time: liveness.time,
            cluster_id: cluster.map(|c: &ClusterRow| c.cluster_id.clone()),
            is_admin,
            membership: liveness.value.map(|_| ()),
            nodes,
            ranges: ranges.map(Clone::clone),
            zones: zones.map(Clone::clone),
            settings: settings
                .map(|rows| rows.iter().map(|row| (row.name.clone(), row.value.clone())).collect()),
            jobs,
            other_views: build_other_views(primary, replies),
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

    /// Returns `true` if a gateway was asked nothing more, because it belongs to another cluster than the
    /// configured one.
    pub(crate) fn has_skipped(&self, view: &View) -> bool {
        view.liveness.known().is_none() && self.describe_if_foreign(view).is_some()
    }

    /// Without a configured id, the view of another cluster has liveness records too, which confirm nothing.
    pub(crate) fn describe_if_foreign(&self, view: &View) -> Option<String> {
        let (theirs, ours) = view.cluster_id.known().zip(self.cluster_id.known())?;
        (theirs != ours).then(|| other_cluster_error(&view.gateway, theirs, ours).to_string())
    }

    /// Returns the other nodes that are up and share a machine with one of `nodes`, as `10.0.0.5:26258` does
    /// with `10.0.0.5:26257`. Loopback addresses do not count, because such a cluster has only one machine
    /// anyway.
    pub(crate) fn others_on_machines_of(&self, nodes: &[NodeId]) -> Vec<NodeId> {
        let named = nodes.iter().filter_map(|id| self.nodes.get(id));
        let machines = BTreeSet::from_iter(named.filter_map(Node::machine));

        let others =
            self.nodes.values().filter(|node| !nodes.contains(&node.id) && !gone::is_down(self, node));
        let neighbours = others.filter(|node| node.machine().is_some_and(|host| machines.contains(&host)));
        neighbours.map(|node| node.id).collect()
    }

    /// Returns the start mode that all nodes except removed ones share. Unknown if they differ. A dead node
    /// is ignored once gossip has forgotten it, two hours after its death.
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

    /// Returns the lowest release among the nodes that are up.
    pub fn version(&self) -> Fact<Version> {
        let mut lowest: Option<Version> = None;
        for node in self.nodes_up() {
            match node.version() {
                Fact::Known(v) => lowest = Some(lowest.map_or(v, |l| l.min(v))),
                Fact::Unknown(why) => return Fact::Unknown(format!("of {}: {why}", node.id)),
            }
        }
        Fact::from_option(lowest, "no node is known")
    }

    /// Returns the capabilities of the lowest release among the nodes that are up. A node whose build is unknown does not
    /// hide the defects of the others.
    pub(crate) fn capabilities(&self) -> Capabilities {
        Capabilities::of(self.nodes_up().filter_map(|node| node.version().known().copied()).min())
    }

    fn nodes_up(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values().filter(|node| node.class != NodeClass::Removed && !node.is_silent())
    }

    /// Returns the current value of a setting, or `Known(None)` if the server does not have that setting.
    pub fn setting(&self, name: &str) -> Fact<Option<&str>> {
        self.settings.as_ref().map(|all| all.get(name).map(String::as_str))
    }

    /// Returns the value of a rate setting in bytes a second, or the release's default if it was not read.
    pub(crate) fn rate(&self, name: &str) -> u64 {
        if let Fact::Known(Some(text)) = self.setting(name)
            && let Some(rate) = parse_size(text)
            && rate > 0
        {
            return rate;
        }

        u64::from(self.capabilities().snapshot_mib_per_s()) << 20
    }

    /// Returns the value of [`SYNC_PERIOD`] if it makes KWDB acknowledge time-series rows before another
    /// replica has them (`IsAsyncConsensus`, storage/engine.go).
    ///
    /// Returns `Known(None)` if the period is zero, or if no node's release has that behaviour.
    pub(crate) fn sync_period(&self) -> Fact<Option<&str>> {
        // During an upgrade, one node with such a release is enough.
        let mut releases = self.nodes.values().filter_map(|node| node.version().known().copied());
        let is_release_unknown = self.version().known().is_none();
        if !is_release_unknown
            && !releases.any(|release| Capabilities::of(Some(release)).has(Feature::AsyncConsensus))
        {
            return Fact::Known(None);
        }

        self.setting(SYNC_PERIOD).map(|period| period.filter(|text| has_nonzero_digit(text)))
    }

    /// Returns `true` if the cluster is known to have time-series ranges.
    pub fn has_series(&self) -> bool {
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

fn has_nonzero_digit(text: &str) -> bool {
    text.chars().any(|c| matches!(c, '1'..='9'))
}

/// Returns `true` if every listed node that is not removed reports that it runs no export.
fn no_node_runs_export(statements: &[StatementsRow], nodes: &BTreeMap<NodeId, Node>) -> bool {
    // The gateway lists at least this query itself, so an empty answer is incomplete.
    if statements.is_empty() {
        return false;
    }

    statements.iter().all(|row| {
        row.runs_export == Some(false)
            || nodes.get(&row.node_id).is_some_and(|node| node.class == NodeClass::Removed)
    })
}

fn count_replicas_by_store(ranges: &[RangeRow]) -> BTreeMap<StoreId, u64> {
    let mut counts = BTreeMap::new();
    for range in ranges {
        let stores: BTreeSet<_> = range.replicas.iter().chain(&range.learners).copied().collect();
        for store in stores {
            *counts.entry(store).or_insert(0) += 1;
        }
    }
    counts
}

/// Builds a view for each gateway but `primary`, in the order in which they were first queried.
fn build_other_views(primary: &Address, replies: &[Reply]) -> Vec<View> {
    let mut views: Vec<View> = Vec::new();
    for Reply { gateway, .. } in replies {
        if gateway != primary && !views.iter().any(|view| view.gateway == *gateway) {
            views.push(build_view(primary, gateway.clone(), replies));
        }
    }
    views
}

/// Collects what `gateway` has answered, and how far its clock is from that of the `primary` gateway.
fn build_view(primary: &Address, gateway: Address, replies: &[Reply]) -> View {
    let cluster = find_answer!(replies, &gateway, Cluster).value;
    let liveness = find_answer!(replies, &gateway, Liveness);
    View {
        node: cluster.clone().map(|c: &ClusterRow| c.gateway_node),
        cluster_id: cluster.map(|c| c.cluster_id.clone()),
        server_time: liveness.time,
        liveness: liveness.value.map(Clone::clone),
        skew: clock_skew(primary, &gateway, replies),
        gateway,
    }
}

/// Returns how far the clock of `gateway` is at least ahead of that of the gateway `primary`, or behind it if
/// negative. The queries must have run one after another, in the order of `replies`. For example, if
/// `primary` reported the times 10 and 11, and `gateway` reported 15 in between, it is at least 4 seconds
/// ahead.
fn clock_skew(primary: &Address, gateway: &Address, replies: &[Reply]) -> Fact<SignedDuration> {
    let why = "the first gateway did not answer before and after";
    let position =
        replies.iter().position(|reply| reply.gateway == *gateway && reply.query == Query::Liveness);
    let Some(position) = position else { return Fact::unknown(why) };
    let (before, after) = replies.split_at(position);
    let Some(time) = after.first().and_then(server_time_of) else { return Fact::unknown(why) };

    // If the clocks agree, `time` lies between the primary's previous answer and its next one.
    let earliest = before.iter().rev().filter(|reply| reply.gateway == *primary).find_map(server_time_of);
    let latest = after.iter().filter(|reply| reply.gateway == *primary).find_map(server_time_of);
    match (earliest, latest) {
        (Some(earliest), _) if time < earliest => Fact::Known(time.duration_since(earliest)),
        (_, Some(latest)) if time > latest => Fact::Known(time.duration_since(latest)),
        (Some(_), Some(_)) => Fact::Known(SignedDuration::ZERO),
        _ => Fact::unknown(why),
    }
}

fn server_time_of(reply: &Reply) -> Option<Timestamp> {
    reply.result.as_ref().ok().map(|answer| answer.server_time)
}

/// The answers that complete a liveness record to a [`Node`].
struct NodeSources<'a> {
    now: Timestamp,
    gossip: Fact<&'a [NodeRow]>,
    stores: Fact<&'a [StoreRow]>,
    reported_stores: BTreeSet<StoreId>,
    replica_counts: Fact<BTreeMap<StoreId, u64>>,
}

impl<'a> NodeSources<'a> {
    fn new(
        now: Timestamp,
        gossip: Fact<&'a [NodeRow]>,
        stores: Fact<&'a [StoreRow]>,
        replica_counts: Fact<BTreeMap<StoreId, u64>>,
    ) -> Self {
        let store_rows = stores.known().copied().unwrap_or_default();
        let reported_stores = store_rows.iter().map(|row| row.store_id).collect();
        Self { now, gossip, stores, reported_stores, replica_counts }
    }

    /// Combines a node's liveness record with its entry in gossip and the status rows of its stores.
    fn build_node(&self, liveness: &LivenessRow) -> Node {
        let id = liveness.node_id;
        let gossip_row = self.gossip.known().and_then(|rows| rows.iter().find(|row| row.node_id == id));
        let store_rows = self.stores.known().copied().unwrap_or_default();
        let own_stores: Vec<&StoreRow> = store_rows.iter().filter(|row| row.node_id == id).collect();

        let why_null = |column: &str| format!("{column} of {id} is NULL");
        let why_missing = |column: &str| match (gossip_row, self.gossip.why_unknown()) {
            (Some(_), _) => why_null(column),
            (None, Some(why)) => why.to_owned(),
            (None, None) => format!("the gateway's gossip has no descriptor of {id}"),
        };

        // Gossip drops a node two hours after it stops, or when all other nodes restart. Its status row
        // remains.
        let gossiped = gossip_row.and_then(|d| d.address.clone());
        let address = gossiped.or_else(|| own_stores.iter().find_map(|row| row.node_address.clone()));

        let replicas = self.count_node_replicas(id, &own_stores);
        let expired = liveness.expiration.map(|expiration| expiration <= self.now);
        let is_available = match (expired, liveness.upgrading) {
            (Some(true), _) => Fact::Known(false),
            (Some(false), Some(upgrading)) => Fact::Known(!upgrading),
            _ => Fact::unknown(why_null("expiration")),
        };

        Node {
            id,
            class: classify_node(liveness.decommissioning, expired, &replicas),
            is_available,
            is_live: Fact::from_option(gossip_row.and_then(|d| d.is_live), why_missing("is_live")),
            decommissioning: Fact::from_option(liveness.decommissioning, why_null("decommissioning")),
            draining: Fact::from_option(liveness.draining, why_null("draining")),
            upgrading: Fact::from_option(liveness.upgrading, why_null("upgrading")),
            expiration: Fact::from_option(liveness.expiration, why_null("expiration")),
            epoch: liveness.epoch,
            address: Fact::from_option(address, why_missing("address")),
            sql_address: Fact::from_option(
                gossip_row.and_then(|d| d.sql_address.clone()),
                why_missing("sql_address"),
            ),
            locality: Fact::from_option(gossip_row.and_then(|d| d.locality.clone()), why_missing("locality")),
            start_mode: Fact::from_option(
                gossip_row.and_then(|d| d.start_mode.clone()),
                why_missing("start_mode"),
            ),
            build: Fact::from_option(gossip_row.and_then(|d| d.build.clone()), why_missing("build")),
            started_at: Fact::from_option(gossip_row.and_then(|d| d.started_at), why_missing("started_at")),
            stores: own_stores.into_iter().map(|row| (row.store_id, self.build_store(row))).collect(),
            replicas,
        }
    }

    fn build_store(&self, status: &StoreRow) -> Store {
        let id = status.store_id;
        let replicas = self.replica_counts.as_ref().map(|counts| counts.get(&id).copied().unwrap_or(0));
        Store { id, status: status.clone(), replicas }
    }

    /// Counts the replicas that the range descriptors place on `own_stores`, the known stores of node `id`.
    fn count_node_replicas(&self, id: NodeId, own_stores: &[&StoreRow]) -> Fact<u64> {
        let counts = match (&self.stores, &self.replica_counts) {
            (Fact::Unknown(why), _) | (_, Fact::Unknown(why)) => return Fact::Unknown(why.clone()),
            (Fact::Known(_), Fact::Known(counts)) => counts,
        };

        // If no store of this node is known, a store that no node has reported could be one of its stores.
        if own_stores.is_empty() && counts.keys().any(|store| !self.reported_stores.contains(store)) {
            return Fact::unknown(format!("no store of {id} is known"));
        }
        Fact::Known(own_stores.iter().filter_map(|row| counts.get(&row.store_id)).sum())
    }
}

/// Derives a node's class from its mark, the expiry of its liveness and its replicas. `None` means unknown.
fn classify_node(decommissioning: Option<bool>, expired: Option<bool>, replicas: &Fact<u64>) -> NodeClass {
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

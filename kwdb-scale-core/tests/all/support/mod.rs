//! Synthetic clusters: the rows of a healthy cluster, which tests modify and then turn into an observation.
//! Store ids differ from node ids.
#![allow(dead_code, unreachable_pub, reason = "each test binary uses its part")]

mod inputs;
mod planning;

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use kwdb_scale_core::assess::{Assessment, Severity};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::observation::health::needed;
use kwdb_scale_core::observation::{Observation, Reply};
use kwdb_scale_core::policy::Policy;
use kwdb_scale_core::ports::{HostFacts, Means, StoreContent, StoreFacts};
use kwdb_scale_core::request::Install;
use kwdb_scale_core::request::{Goal, Inventory, InventoryHost, NodeRef, Options, Request};
use kwdb_scale_core::rows::{
    Answer, ClusterRow, JobRow, LivenessRow, NodeRow, Query, RangeKind, RangeRow, Rows, SettingRow, StoreRow,
    ZoneRow,
};
use kwdb_scale_core::start_command::SharedFlags;
use kwdb_scale_core::topology::{Address, ClusterId, HostName, NodeId, RangeId, StartMode, StoreId};

pub use inputs::assess_declared;
pub use planning::{assess, plan};

/// Number of hosts in the inventory, regardless of the number of nodes.
pub const HOSTS: u32 = 12;
pub const GIB: u64 = 1 << 30;
pub const STORE_CAPACITY: u64 = 100 * GIB;

/// A cluster as rows.
#[derive(Clone, Debug)]
pub struct Cluster {
    pub now: Timestamp,
    /// The node that answers all queries.
    pub gateway: u32,
    /// The nodes that are also asked for the cluster id and the liveness rows.
    pub other_gateways: Vec<u32>,
    pub cluster_id: ClusterId,
    pub is_admin: Option<bool>,
    pub liveness: Vec<LivenessRow>,
    pub nodes: Vec<NodeRow>,
    pub stores: Vec<StoreRow>,
    pub ranges: Vec<RangeRow>,
    pub zones: Vec<ZoneRow>,
    pub jobs: Vec<JobRow>,
    pub settings: Vec<SettingRow>,
    /// Queries that fail, as `NAME` or `GATEWAY:NAME`, each with its error.
    failing: Vec<(String, &'static str)>,
    pub hosts: BTreeMap<HostName, Fact<HostFacts>>,
    pub inventory: Inventory,
    /// Liveness rows that another gateway reports instead of the real ones.
    pub liveness_by_gateway: BTreeMap<u32, Vec<LivenessRow>>,
    pub cluster_id_by_gateway: BTreeMap<u32, ClusterId>,
    pub clock_offset_by_gateway: BTreeMap<u32, SignedDuration>,
    pub means: Option<Means>,
    pub hosts_run_by_service: BTreeSet<HostName>,
}

pub fn address(node: u32) -> Address {
    Address::new(format!("10.0.0.{node}:26257"))
}

pub fn host(node: u32) -> HostName {
    HostName::new(format!("h{node}"))
}

pub fn first_store(node: u32) -> StoreId {
    stores_of(node, 1)[0]
}

/// Returns the store ids of a node. Those of node 3 are 130, 131 and so on.
pub fn stores_of(node: u32, per_node: u32) -> Vec<StoreId> {
    (0..per_node).map(|i| StoreId(100 + node * 10 + i)).collect()
}

fn range_zone(id: u64, range: &str, factor: u32) -> ZoneRow {
    ZoneRow { range_name: Some(range.to_owned()), ..zone(id, &format!("RANGE {range}"), factor) }
}

/// Joins the fields of a zone as KWDB prints them.
pub fn zone_fields(fields: &[&str]) -> String {
    fields.join(",\n\t")
}

fn zone(id: u64, target: &str, factor: u32) -> ZoneRow {
    let fields = zone_fields(&[
        "range_min_bytes = 134217728",
        "gc.ttlseconds = 90000",
        &format!("num_replicas = {factor}"),
        "constraints = '[]'",
        "lease_preferences = '[]'",
    ]);
    let sql = format!("ALTER {target} CONFIGURE ZONE USING\n\t{fields}");
    ZoneRow {
        zone_id: id,
        target: Some(target.to_owned()),
        raw_config_sql: Some(sql.clone()),
        full_config_sql: Some(sql),
        ..ZoneRow::default()
    }
}

/// Returns the zone of a partition of the table `app.pt`, with three replicas and these `CONFIGURE ZONE`
/// fields.
pub fn partition_zone(fields: &str) -> ZoneRow {
    partition_zone_with_factor(3, fields)
}

pub fn partition_zone_with_factor(factor: u32, fields: &str) -> ZoneRow {
    let target = "PARTITION a OF INDEX app.public.pt@primary".to_owned();
    ZoneRow {
        zone_id: PARTITIONED_TABLE_ID,
        subzone_id: 1,
        database: Some("app".into()),
        table: Some("pt".into()),
        index: Some("primary".into()),
        partition: Some("a".into()),
        raw_config_sql: Some(format!("ALTER {target} CONFIGURE ZONE USING\n\t{fields}")),
        full_config_sql: Some(format!(
            "ALTER {target} CONFIGURE ZONE USING\n\tnum_replicas = {factor},\n\t{fields}"
        )),
        target: Some(target),
        ..ZoneRow::default()
    }
}

/// Start key, database, table and factor of the ranges of a synthetic cluster.
const KEYS: [(&str, &str, &str, u32); 9] = [
    ("/Min", "", "", 5),
    ("/System/NodeLiveness", "", "", 5),
    ("/System/NodeLivenessMax", "", "", 5),
    ("/System/tsd", "", "", 3),
    ("/Table/SystemConfigSpan/Start", "", "", 5),
    ("/Table/15", "system", "jobs", 5),
    ("/Table/78", "app", "kv", 3),
    ("/Table/78/1/1000", "app", "kv", 3),
    ("/Table/79", "app", "pt", 3),
];

/// The index of the first range of a user's table. The ranges before it are KWDB's own.
pub const USER_RANGE: usize = 6;
/// The index of the only range of the table to which [`partition_zone`] belongs.
pub const PARTITIONED_RANGE: usize = 8;
pub const PARTITIONED_TABLE_ID: u64 = 79;

impl Cluster {
    /// A healthy multi-replica cluster of nodes 1 to `n` with one store each.
    pub fn new(n: u32) -> Self {
        Self::with_stores_per_node(n, 1)
    }

    pub fn with_stores_per_node(n: u32, per_node: u32) -> Self {
        let now: Timestamp = "2026-11-23T13:00:00Z".parse().unwrap();
        let mut cluster = Self {
            now,
            gateway: 1,
            other_gateways: (2..=n.min(3)).collect(),
            cluster_id: ClusterId::new("4bf36bef-896c-419d-8f82-3b569ba84a9f"),
            is_admin: Some(true),
            liveness: Vec::new(),
            nodes: Vec::new(),
            stores: Vec::new(),
            ranges: Vec::new(),
            zones: vec![
                range_zone(0, "default", 3),
                ZoneRow { database: Some("system".into()), ..zone(1, "DATABASE system", 5) },
                range_zone(16, "meta", 5),
                range_zone(17, "system", 5),
                range_zone(22, "liveness", 5),
            ],
            // Background jobs that occur on every cluster. `JobRow::hinders` ignores them.
            jobs: vec![
                job("TS TXN", "running"),
                job("CREATE STATS", "running"),
                JobRow {
                    made_by: Some("scheduled_table_vacuum".into()),
                    coordinator: Some(NodeId(1)),
                    ..job("SYNC META CACHE", "running")
                },
            ],
            settings: vec![
                setting("kv.allocator.ts_consider_rebalance.enabled", "true"),
                setting("kv.allocator.ts_store_dead_rebalance.enabled", "true"),
                setting("server.time_until_store_dead", "30m0s"),
            ],
            failing: Vec::new(),
            hosts: BTreeMap::new(),
            inventory: Inventory::default(),
            means: None,
            hosts_run_by_service: BTreeSet::new(),
            liveness_by_gateway: BTreeMap::new(),
            cluster_id_by_gateway: BTreeMap::new(),
            clock_offset_by_gateway: BTreeMap::new(),
        };
        for node in 1..=n {
            cluster.add_node(node, per_node);
        }
        for node in 1..=HOSTS {
            cluster.inventory.hosts.insert(
                host(node),
                InventoryHost { address: address(node), sql_address: None, brpc_address: None },
            );
            let facts = if node <= n { member_host(node) } else { free_host(node) };
            cluster.hosts.insert(host(node), Fact::Known(facts));
        }
        cluster.spread_replicas();
        cluster
    }

    /// Adds the rows of a live node.
    pub fn add_node(&mut self, node: u32, per_node: u32) {
        self.liveness.push(LivenessRow {
            node_id: NodeId(node),
            epoch: Some(1),
            expiration: Some(self.now + SignedDuration::from_secs(12)),
            draining: Some(false),
            decommissioning: Some(false),
            upgrading: Some(false),
            updated_at: Some(self.now),
        });
        self.nodes.push(NodeRow {
            node_id: NodeId(node),
            address: Some(address(node)),
            sql_address: Some(address(node)),
            locality: Some(format!("region=NODE{node}").as_str().into()),
            start_mode: Some(StartMode::MultiReplica),
            build: Some("V3.2.1".into()),
            started_at: Some(self.now - SignedDuration::from_hours(1)),
            is_live: Some(true),
            ranges: Some(3),
            leases: Some(1),
        });
        for store in stores_of(node, per_node) {
            self.stores.push(StoreRow {
                node_id: NodeId(node),
                store_id: store,
                capacity: Some(STORE_CAPACITY),
                available: Some(80 * GIB),
                used: Some(10 * GIB),
                range_count: Some(3),
                lease_count: Some(1),
                ranges_unavailable: Some(0),
                ranges_underreplicated: Some(0),
                replicate_purgatory: Some(0),
                replicate_pending: Some(0),
                updated_at: Some(self.now - SignedDuration::from_secs(4)),
                started_at: Some(self.now - SignedDuration::from_hours(1)),
                node_address: Some(address(node)),
            });
        }
    }

    /// Recreates the ranges with their required replicas, spread over all nodes.
    pub fn spread_replicas(&mut self) {
        self.spread_with_factor(3);
    }

    pub fn spread_with_factor(&mut self, default_factor: u32) {
        self.zones[0] = range_zone(0, "default", default_factor);
        let nodes: Vec<u32> = self.liveness.iter().map(|l| l.node_id.0).collect();
        let single = self.nodes.iter().any(|n| n.start_mode == Some(StartMode::SingleReplica));
        self.ranges = KEYS
            .iter()
            .enumerate()
            .map(|(i, (key, database, table, factor))| {
                let factor = if *factor == 3 { default_factor } else { *factor };
                let wanted = if single { 1 } else { needed(factor, nodes.len()) as usize };
                let replicas = (0..wanted.min(nodes.len()))
                    .map(|k| {
                        let node = nodes[(i + k) % nodes.len()];
                        let own: Vec<_> =
                            self.stores.iter().filter(|s| s.node_id.0 == node).map(|s| s.store_id).collect();
                        own[i % own.len()]
                    })
                    .collect();
                RangeRow {
                    range_id: RangeId(i as u64 + 1),
                    kind: RangeKind::Relational,
                    start_key: (*key).to_owned(),
                    table_id: None,
                    database: Some((*database).to_owned()).filter(|d| !d.is_empty()),
                    table: Some((*table).to_owned()).filter(|t| !t.is_empty()),
                    index: None,
                    replicas,
                    learners: Vec::new(),
                }
            })
            .collect();
    }

    /// Like [`Self::spread_replicas`], but uses only the nodes that have a status row.
    pub fn spread_over_nodes_with_status(&mut self) {
        let all = self.liveness.clone();
        self.liveness.retain(|l| self.stores.iter().any(|s| s.node_id == l.node_id));
        self.spread_replicas();
        self.liveness = all;
    }

    pub fn liveness_row(&mut self, node: u32) -> &mut LivenessRow {
        self.liveness.iter_mut().find(|l| l.node_id.0 == node).unwrap()
    }

    pub fn node_row(&mut self, node: u32) -> &mut NodeRow {
        self.nodes.iter_mut().find(|n| n.node_id.0 == node).unwrap()
    }

    pub fn store_row(&mut self, node: u32) -> &mut StoreRow {
        self.stores.iter_mut().find(|s| s.node_id.0 == node).unwrap()
    }

    /// Expires the node's liveness record, and makes gossip report it as not live.
    pub fn kill(&mut self, node: u32) {
        let past = self.now - SignedDuration::from_secs(60);
        self.liveness_row(node).expiration = Some(past);
        self.node_row(node).is_live = Some(false);
        for store in self.stores.iter_mut().filter(|s| s.node_id.0 == node) {
            store.updated_at = Some(past);
        }
    }

    /// Marks the node as decommissioning, without moving its replicas.
    pub fn mark(&mut self, node: u32) {
        self.liveness_row(node).decommissioning = Some(true);
    }

    /// Makes the node removed: marked, without replicas, and stopped.
    pub fn remove(&mut self, node: u32) {
        self.mark(node);
        self.empty(node);
        self.kill(node);
    }

    /// Moves each of the node's replicas to an unmarked node without that range. If there is none, drops it.
    pub fn empty(&mut self, node: u32) {
        let own: BTreeSet<StoreId> =
            self.stores.iter().filter(|s| s.node_id.0 == node).map(|s| s.store_id).collect();
        let marked: BTreeSet<NodeId> =
            self.liveness.iter().filter(|l| l.decommissioning == Some(true)).map(|l| l.node_id).collect();
        let others: Vec<StoreId> = self
            .stores
            .iter()
            .filter(|s| s.node_id.0 != node && !marked.contains(&s.node_id))
            .map(|s| s.store_id)
            .collect();
        let owner: BTreeMap<StoreId, NodeId> = self.stores.iter().map(|s| (s.store_id, s.node_id)).collect();
        for range in &mut self.ranges {
            let holders: BTreeSet<NodeId> = range.replicas.iter().map(|s| owner[s]).collect();
            range.replicas = range
                .replicas
                .iter()
                .filter_map(|s| {
                    if own.contains(s) {
                        others.iter().copied().find(|o| !holders.contains(&owner[o]))
                    } else {
                        Some(*s)
                    }
                })
                .collect();
        }
    }

    pub fn edit_all_nodes(&mut self, change: impl Fn(&mut NodeRow)) {
        self.nodes.iter_mut().for_each(change);
    }

    /// Makes the query with this name, such as `Ranges`, fail at every gateway.
    pub fn fail_query(&mut self, query: &str, error: &'static str) {
        self.failing.push((query.to_owned(), error));
    }

    pub fn fail_query_at_gateway(&mut self, gateway: u32, query: &str, error: &'static str) {
        self.failing.push((format!("{gateway}:{query}"), error));
    }

    pub fn set(&mut self, name: &str, value: &str) {
        self.settings.retain(|s| s.name != name);
        self.settings.push(setting(name, value));
    }

    pub fn host_mut(&mut self, node: u32) -> &mut HostFacts {
        match self.hosts.get_mut(&host(node)) {
            Some(Fact::Known(facts)) => facts,
            other => panic!("host {node} is {other:?}"),
        }
    }

    /// Returns a gateway's reply to a query: `rows`, unless the test has made the query fail.
    fn reply(&self, node: u32, query: Query, rows: Rows) -> Reply {
        let name = format!("{query:?}");
        let offset = self.clock_offset_by_gateway.get(&node).copied().unwrap_or(SignedDuration::ZERO);
        let failure = self
            .failing
            .iter()
            .find(|(what, _)| name.starts_with(what.as_str()) || *what == format!("{node}:{name}"));
        let result = match failure {
            Some((_, why)) => Err((*why).to_owned()),
            None => Ok(Answer { gateway: address(node), server_time: self.now + offset, rows }),
        };
        Reply { gateway: address(node), query, result }
    }

    pub fn replies(&self) -> Vec<Reply> {
        let cluster_row = |node: u32| ClusterRow {
            cluster_id: self.cluster_id_by_gateway.get(&node).unwrap_or(&self.cluster_id).clone(),
            gateway_node: NodeId(node),
            build: Some("V3.2.1".into()),
            is_admin: self.is_admin,
        };
        let gateway = self.gateway;
        let mut replies = vec![
            self.reply(gateway, Query::Cluster, Rows::Cluster(cluster_row(gateway))),
            self.reply(gateway, Query::Liveness, Rows::Liveness(self.liveness.clone())),
            self.reply(gateway, Query::Nodes, Rows::Nodes(self.nodes.clone())),
            self.reply(gateway, Query::Stores, Rows::Stores(self.stores.clone())),
            self.reply(gateway, Query::Ranges, Rows::Ranges(self.ranges.clone())),
            self.reply(gateway, Query::Zones, Rows::Zones(self.zones.clone())),
            self.reply(gateway, Query::Jobs, Rows::Jobs(self.jobs.clone())),
            self.reply(gateway, Query::Settings(Vec::new()), Rows::Settings(self.settings.clone())),
        ];
        for view in &self.other_gateways {
            let rows = self.liveness_by_gateway.get(view).unwrap_or(&self.liveness).clone();
            replies.push(self.reply(*view, Query::Cluster, Rows::Cluster(cluster_row(*view))));
            replies.push(self.reply(*view, Query::Liveness, Rows::Liveness(rows)));
        }
        replies.push(self.reply(gateway, Query::Cluster, Rows::Cluster(cluster_row(gateway))));
        replies
    }

    pub fn observe(&self) -> Observation {
        let observation = Observation::build(&address(self.gateway), &self.replies(), self.hosts.clone());
        Observation { means: self.means.clone(), owned: self.hosts_run_by_service.clone(), ..observation }
    }

    pub fn request(&self, asked: impl Into<Asked>) -> Request {
        let Asked(operation, options) = asked.into();
        Request { operation, inventory: self.inventory.clone(), options }
    }

    pub fn assess(&self, operation: impl Into<Asked>) -> Assessment {
        assess(&self.observe(), &self.request(operation), &Policy::default())
    }
}

/// A goal with its options.
#[derive(Clone)]
pub struct Asked(pub Goal, pub Options);

impl From<Goal> for Asked {
    fn from(goal: Goal) -> Self {
        Self(goal, Options::default())
    }
}

pub fn with_install(goal: Goal) -> Asked {
    Asked(goal, Options { install: Some(Install::LikeAnyMember), ..Options::default() })
}

pub fn uninspected_host(node: u32) -> HostFacts {
    let secure = false;
    HostFacts::new(host(node), secure)
}

pub fn member_host(node: u32) -> HostFacts {
    healthy_host(node, StoreContent::InUse(vec!["kwbase.start_mode".into()]), vec![address(node)])
}

pub fn free_host(node: u32) -> HostFacts {
    healthy_host(node, StoreContent::Absent, Vec::new())
}

fn healthy_host(node: u32, content: StoreContent, listening: Vec<Address>) -> HostFacts {
    let mut facts = uninspected_host(node);
    facts.build = Fact::Known("V3.2.1".into());
    facts.stores = vec![StoreFacts::new(format!("/data/n{node}"), Fact::Known(content))];
    facts.listening = Fact::Known(listening);
    facts.can_authenticate = Fact::Known(true);
    facts.start_flags = Some(Fact::Known(SharedFlags::default()));
    facts.users = Fact::Known(Vec::new());
    facts
}

pub fn job(job_type: &str, status: &str) -> JobRow {
    JobRow {
        job_id: 816_001,
        job_type: job_type.to_owned(),
        status: status.to_owned(),
        description: Some("a statement\n  over lines".into()),
        made_by: None,
        coordinator: Some(NodeId(1)),
    }
}

pub fn setting(name: &str, value: &str) -> SettingRow {
    SettingRow { name: name.to_owned(), value: value.to_owned() }
}

pub fn scale_out(hosts: &[u32]) -> Goal {
    Goal::ScaleOut { hosts: hosts.iter().map(|h| host(*h)).collect() }
}

pub fn scale_in(nodes: &[u32]) -> Goal {
    Goal::ScaleIn { nodes: nodes.iter().map(|n| NodeRef::Id(NodeId(*n))).collect() }
}

pub fn replace(nodes: &[u32], hosts: &[u32]) -> Goal {
    Goal::Replace {
        nodes: nodes.iter().map(|n| NodeRef::Id(NodeId(*n))).collect(),
        hosts: hosts.iter().map(|h| host(*h)).collect(),
    }
}

pub fn reach(members: &[u32]) -> Goal {
    Goal::Reach { members: members.iter().map(|h| host(*h)).collect() }
}

pub fn checks_with(assessment: &Assessment, severity: Severity) -> Vec<String> {
    let mut names: Vec<String> = Vec::new();
    for finding in assessment.findings.iter().filter(|f| f.severity == severity) {
        if !names.contains(&finding.check) {
            names.push(finding.check.clone());
        }
    }
    names
}

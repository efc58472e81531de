//! A small in-memory model of a cluster. It has nodes and ranges, and answers queries as a gateway would.

use std::collections::{BTreeMap, BTreeSet};

use crate::assess::details::{Details, QueriedFacts};
use crate::execute::event::{Look, Looked, Nudge, Nudged, Order};
use crate::execute::{Act, ActResult};
use crate::fact::Fact;
use crate::observation::health::needed;
use crate::observation::{Observation, Reply, full_survey, view_survey};
use crate::plan::{Plan, plan_with};
use crate::policy::Policy;
use crate::ports::{
    CertificateFacts, CertificateState, DecommissionStatus, Enqueued, Gateway, HostFacts, PortErrorKind,
    ProcessState, Readiness, StoreContent, StoreFacts,
};
use crate::request::{Goal, Inventory, InventoryHost, Options, Pace, Request};
use crate::rows::StartFlagsRow;
use crate::rows::{
    Answer, ClusterRow, LeaseRow, LivenessRow, MoveRow, NodeRow, Query, RangeKind, RangeRow, ReplicaCountRow,
    Rows, SettingRow, StoreRow, ZoneRow,
};
use crate::start_command::SharedFlags;
use crate::topology::{Address, ClusterId, HostName, NodeId, RangeId, StartMode, StoreId};
use jiff::{SignedDuration, Timestamp};

/// Node `n` has the store `n + STORE_OFFSET`.
const STORE_OFFSET: u32 = 100;

fn zone(factor: u32) -> String {
    format!(
        "ALTER RANGE default CONFIGURE ZONE USING
\tnum_replicas = {factor},
\tconstraints = '[]',
\tlease_preferences = '[]'"
    )
}

#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) is_marked: bool,
    pub(crate) up: bool,
    pub(crate) host: HostName,
}

/// How the replicate queues respond to a request to process a range.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Queue {
    Absent,
    Works,
    Silent,
    Denies,
    Says(Enqueued),
}

#[derive(Clone, Debug)]
pub(crate) struct World {
    pub(crate) now: Timestamp,
    pub(crate) nodes: BTreeMap<u32, Node>,
    pub(crate) ranges: Vec<Vec<u32>>,
    pub(crate) does_allocator_run: bool,
    pub(crate) details: Vec<String>,
    /// The reason for the first wait after the last action.
    pub(crate) first_wait: Option<String>,
    /// Every range is being copied to this node until this time.
    pub(crate) copying: Option<(u32, Timestamp)>,
    /// Replication factor of the only zone.
    pub(crate) factor: u32,
    /// Actions that continue after the executor was killed, each with the time at which it takes effect.
    pub(crate) orphans: Vec<(Timestamp, Order)>,
    drained: BTreeSet<u32>,
    pub(crate) silent: BTreeSet<u32>,
    /// Nodes that are running but unreachable, so that the others see their liveness as expired.
    pub(crate) cut: BTreeSet<u32>,
    pub(crate) has_service_manager: bool,
    /// Nodes that were stopped through their service manager, so that it does not restart them.
    pub(crate) disabled: BTreeSet<u32>,
    /// If set, something restarts a node this many seconds after its stop.
    pub(crate) restarts_after: Option<u8>,
    /// The past or future restart time of each node.
    restarts: BTreeMap<u32, Timestamp>,
    /// If set, the process state that is reported instead of the real one.
    pub(crate) process: Option<ProcessState>,
    pub(crate) are_hosts_unreachable: bool,
    /// `true` if it cannot be checked whether an earlier action is still running.
    pub(crate) hides_running_actions: bool,
    pub(crate) queue: Queue,
    /// Number of readiness checks that will still report "not ready".
    pub(crate) not_ready_answers: usize,
    /// `true` if the replicate queues grow with every request.
    pub(crate) do_queues_grow: bool,
    pub(crate) requested_ranges: Vec<RangeId>,
    /// For each member, extra replicas that its decommission status reports beyond the real ones. `None` if
    /// the port has no status.
    pub(crate) status: Option<BTreeMap<u32, u64>>,
    /// Each set of members that a single poll asked for the decommission status.
    pub(crate) asked_for_status: BTreeSet<Vec<u32>>,
    /// The results of successive certificate inspections. The last one repeats.
    pub(crate) certificates: Vec<CertificateFacts>,
    last_certificates: Option<CertificateFacts>,
    settings: BTreeMap<String, String>,
}

pub(crate) fn host(n: u32) -> HostName {
    HostName::new(format!("h{n}"))
}

pub(crate) fn address(host: &HostName) -> Address {
    Address::new(format!("{host}:26257"))
}

impl World {
    /// Returns a healthy cluster with six ranges of three replicas. Node `n` runs on host `hn`.
    pub(crate) fn new(nodes: u32) -> Self {
        let ranges = (0..6_u32).map(|r| (0..3).map(|i| (r + i) % nodes + 1).collect()).collect();
        Self {
            now: Timestamp::from_second(1_800_000_000).unwrap(),
            nodes: (1..=nodes).map(|n| (n, Node { is_marked: false, up: true, host: host(n) })).collect(),
            ranges,
            does_allocator_run: true,
            details: Vec::new(),
            first_wait: None,
            copying: None,
            factor: 3,
            orphans: Vec::new(),
            drained: BTreeSet::new(),
            silent: BTreeSet::new(),
            cut: BTreeSet::new(),
            has_service_manager: false,
            disabled: BTreeSet::new(),
            restarts_after: None,
            restarts: BTreeMap::new(),
            process: None,
            are_hosts_unreachable: false,
            hides_running_actions: false,
            queue: Queue::Absent,
            not_ready_answers: 0,
            do_queues_grow: false,
            requested_ranges: Vec::new(),
            status: Some(BTreeMap::new()),
            asked_for_status: BTreeSet::new(),
            certificates: Vec::new(),
            last_certificates: None,
            settings: crate::policy::SETTINGS
                .iter()
                .map(|s| ((*s).to_owned(), if s.ends_with("enabled") { "true" } else { "30m" }.to_owned()))
                .collect(),
        }
    }

    /// Returns five nodes that each have every range. Without one of them, the ranges need only three
    /// replicas.
    pub(crate) fn with_factor_of_five() -> Self {
        Self { factor: 5, ranges: vec![vec![1, 2, 3, 4, 5]; 6], ..Self::new(5) }
    }

    fn is_heard(&self, id: u32) -> bool {
        self.nodes[&id].up && !self.cut.contains(&id)
    }

    pub(crate) fn replicas(&self, n: u32) -> u64 {
        self.ranges.iter().filter(|r| r.contains(&n)).count() as u64
    }

    /// Runs one step of the allocator: moves a replica off a marked node, or adds a missing one.
    pub(crate) fn allocate(&mut self) {
        for range in 0..self.ranges.len() {
            if self.does_allocator_run && self.work_on(range) {
                return;
            }
        }
    }

    /// Lets the allocator process a range. Returns `true` if the range changed.
    fn work_on(&mut self, range: usize) -> bool {
        let mut targets = self.nodes.iter().filter(|(_, n)| n.up && !n.is_marked).map(|(id, _)| *id);
        let members = self.nodes.values().filter(|n| !n.is_marked).count();
        let replicas = &mut self.ranges[range];
        let from = replicas.iter().position(|n| self.nodes[n].is_marked);
        if replicas.len() > needed(self.factor, members) as usize {
            replicas.remove(from.unwrap_or(replicas.len() - 1));
            return true;
        }
        let Some(to) = targets.find(|t| !replicas.contains(t)) else { return false };
        match from {
            Some(from) => replicas[from] = to,
            None if replicas.len() < needed(self.factor, members) as usize => replicas.push(to),
            None => return false,
        }
        true
    }

    /// Answers a request to process a range. Ids of ranges count from 1, and the first replica has the lease.
    fn nudge(&mut self, nudge: &Nudge) -> Nudged {
        self.requested_ranges.push(nudge.range);
        match &self.queue {
            // The queue was available earlier, and has disappeared since.
            Queue::Absent => return Err((PortErrorKind::Unsupported, "no queue".into())),
            Queue::Silent => return Err((PortErrorKind::Deadline, "no answer".into())),
            Queue::Denies => return Err((PortErrorKind::Denied, "not for you".into())),
            Queue::Says(what) => return Ok(what.clone()),
            Queue::Works => {}
        }
        let range = nudge.range.0 as usize - 1;
        if self.ranges[range][0] != nudge.node.0 {
            return Ok(Enqueued::Stale(format!("{} has no replica for r{}", nudge.node, nudge.range.0)));
        }
        self.work_on(range);
        Ok(Enqueued::Processed)
    }

    /// Answers a query as node `gateway`. A range's first replica has its lease.
    fn rows(&self, gateway: u32, query: &Query) -> Rows {
        let soon = self.now.checked_add(SignedDuration::from_secs(9)).unwrap();
        let past = self.now.checked_sub(SignedDuration::from_secs(30)).unwrap();
        let started = self.now.checked_sub(SignedDuration::from_secs(10)).unwrap();
        let ids = || self.nodes.iter().map(|(id, n)| (NodeId(*id), n));
        let range = |(i, r): (usize, &Vec<u32>)| RangeRow {
            range_id: RangeId(i as u64 + 1),
            kind: RangeKind::Relational,
            start_key: format!("/Table/53/1/{i}"),
            table_id: Some(53),
            database: Some("app".into()),
            table: Some("kv".into()),
            index: None,
            replicas: r.iter().map(|n| StoreId(n + STORE_OFFSET)).collect(),
            learners: self
                .copying
                .iter()
                .filter(|(_, until)| self.now < *until)
                .map(|(node, _)| StoreId(node + STORE_OFFSET))
                .collect(),
        };
        match query {
            Query::Cluster => Rows::Cluster(ClusterRow {
                cluster_id: ClusterId::new("c"),
                gateway_node: NodeId(gateway),
                build: Some("V3.2.1".into()),
                is_admin: Some(true),
            }),
            Query::Liveness => Rows::Liveness(
                ids()
                    .map(|(node_id, n)| LivenessRow {
                        node_id,
                        epoch: Some(1),
                        expiration: Some(if self.is_heard(node_id.0) { soon } else { past }),
                        draining: Some(self.drained.contains(&node_id.0)),
                        decommissioning: Some(n.is_marked),
                        upgrading: Some(false),
                        updated_at: Some(self.now),
                    })
                    .collect(),
            ),
            Query::Nodes => Rows::Nodes(
                ids()
                    .map(|(node_id, n)| NodeRow {
                        node_id,
                        address: Some(address(&n.host)),
                        sql_address: Some(address(&n.host)),
                        locality: Some(format!("region=NODE{}", node_id.0).into()),
                        start_mode: Some(StartMode::MultiReplica),
                        build: Some("V3.2.1".into()),
                        started_at: Some(self.started_at(node_id.0)),
                        is_live: Some(self.is_heard(node_id.0)),
                        ranges: None,
                        leases: None,
                    })
                    .collect(),
            ),
            Query::Stores => Rows::Stores(
                ids()
                    .map(|(node_id, _)| StoreRow {
                        node_id,
                        store_id: StoreId(node_id.0 + STORE_OFFSET),
                        capacity: Some(1000 << 30),
                        available: Some(900 << 30),
                        used: Some(10),
                        range_count: Some(self.replicas(node_id.0)),
                        lease_count: Some(1),
                        ranges_unavailable: Some(0),
                        ranges_underreplicated: Some(0),
                        replicate_purgatory: Some(0),
                        replicate_pending: Some(if self.do_queues_grow {
                            50 * self.requested_ranges.len() as u64
                        } else {
                            0
                        }),
                        updated_at: Some(if self.is_heard(node_id.0) { started } else { past }),
                        started_at: Some(self.started_at(node_id.0)),
                        node_address: None,
                    })
                    .collect(),
            ),
            Query::Ranges => Rows::Ranges(self.ranges.iter().enumerate().map(range).collect()),
            Query::RangesOn { stores, .. } => Rows::Ranges(
                self.ranges
                    .iter()
                    .enumerate()
                    .map(range)
                    .filter(|r| r.replicas.iter().any(|s| stores.contains(s)))
                    .collect(),
            ),
            Query::Moves { stores, ranges, .. } => Rows::Moves(
                self.ranges
                    .iter()
                    .enumerate()
                    .map(range)
                    .filter(|r| ranges.contains(&r.range_id) || r.replicas.iter().any(|s| stores.contains(s)))
                    .map(|range| MoveRow { lease_store: Some(range.replicas[0]), bytes: Some(4096), range })
                    .collect(),
            ),
            Query::Abandoned => Rows::Abandoned(Vec::new()),
            Query::Connections => Rows::Connections(Vec::new()),
            Query::RowCounts(_) => Rows::RowCounts(Vec::new()),
            Query::Sizes => Rows::Sizes(Vec::new()),
            Query::LeasesOf(ranges) => Rows::Leases(
                self.ranges
                    .iter()
                    .zip(1..)
                    .filter(|(_, id)| ranges.contains(&RangeId(*id)))
                    .map(|(r, id)| LeaseRow {
                        range_id: RangeId(id),
                        lease_store: Some(StoreId(r[0] + STORE_OFFSET)),
                    })
                    .collect(),
            ),
            Query::ReplicaCounts(stores) => Rows::ReplicaCounts(
                stores
                    .iter()
                    .map(|s| ReplicaCountRow { store_id: *s, replicas: self.replicas(s.0 - STORE_OFFSET) })
                    .collect(),
            ),
            Query::Zones => Rows::Zones(vec![ZoneRow {
                target: Some("RANGE default".into()),
                range_name: Some("default".into()),
                raw_config_sql: Some(zone(self.factor)),
                full_config_sql: Some(zone(self.factor)),
                ..ZoneRow::default()
            }]),
            Query::Settings(names) => Rows::Settings(
                names
                    .iter()
                    .filter_map(|n| {
                        self.settings.get(n).map(|v| SettingRow { name: n.clone(), value: v.clone() })
                    })
                    .collect(),
            ),
            Query::StartFlags => Rows::StartFlags(Vec::new()),
            Query::Streams | Query::Pipes => Rows::Streams(Vec::new()),
            _ => Rows::Jobs(Vec::new()),
        }
    }

    fn reply(&self, gateway: &Address, query: &Query) -> Reply {
        let node = self.nodes.iter().find(|(_, n)| address(&n.host) == *gateway && n.up).map(|(id, _)| *id);
        let result = match node {
            Some(id) if !self.silent.contains(&id) => {
                Ok(Answer { gateway: gateway.clone(), server_time: self.now, rows: self.rows(id, query) })
            }
            _ => Err(format!("{gateway}: refused")),
        };
        Reply { gateway: gateway.clone(), query: query.clone(), result }
    }

    fn host_facts(&self, host: &HostName) -> HostFacts {
        let node = self.nodes.values().find(|n| n.host == *host);
        let content = if node.is_some() {
            StoreContent::InUse(vec!["kwbase.start_mode".into()])
        } else {
            StoreContent::Absent
        };
        let is_secure = false;
        let mut facts = HostFacts::new(host.clone(), is_secure);
        facts.build = Fact::Known("V3.2.1".into());
        facts.stores = vec![StoreFacts::new("/data", Fact::Known(content))];
        facts.listening =
            Fact::Known(if node.is_some_and(|n| n.up) { vec![address(host)] } else { Vec::new() });
        facts.can_authenticate = Fact::Known(true);
        facts.users = Fact::Known(Vec::new());
        facts
    }

    fn decommission_status(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
    ) -> Result<Option<Vec<DecommissionStatus>>, String> {
        if !self.nodes[&via.node.0].up || self.silent.contains(&via.node.0) {
            return Err(format!("{via}: refused"));
        }
        let Some(more) = &self.status else { return Ok(None) };
        let more = more.get(&via.node.0).copied().unwrap_or(0);
        let of = |id: &NodeId| DecommissionStatus {
            node: *id,
            is_live: self.is_heard(id.0),
            replicas: self.replicas(id.0) + more,
            decommissioning: self.nodes[&id.0].is_marked,
            draining: false,
        };
        Ok(Some(nodes.iter().map(of).collect()))
    }

    fn readiness(&mut self) -> Readiness {
        match self.not_ready_answers.checked_sub(1) {
            Some(left) => {
                self.not_ready_answers = left;
                Readiness::NotReady("node is not live".into())
            }
            None => Readiness::Ready,
        }
    }

    /// Returns the next prepared inspection of certificates. The last one repeats.
    fn certificates(&mut self) -> Fact<CertificateFacts> {
        self.last_certificates = match self.certificates.len() {
            0 | 1 => self.certificates.first().cloned(),
            _ => Some(self.certificates.remove(0)),
        };
        Fact::from_option(self.last_certificates.clone(), "nobody looks")
    }

    pub(crate) fn answer(&mut self, look: &Look) -> Looked {
        if !look.statuses.is_empty() {
            self.asked_for_status.insert(look.statuses.iter().map(|(via, _)| via.node.0).collect());
        }
        let decommission_status = |(via, nodes): &(Gateway, Vec<NodeId>)| {
            (via.sql_address.clone(), self.decommission_status(via, nodes))
        };
        let statuses = look.statuses.iter().map(decommission_status).collect();
        Looked {
            statuses,
            nudged: look.nudges.iter().map(|n| (n.range, self.nudge(n))).collect(),
            owned: if self.has_service_manager { (1..10).map(host).collect() } else { Default::default() },
            can_nudge: self.queue != Queue::Absent,
            quickest: Some(SignedDuration::from_millis(1)),
            replies: look.asks.iter().map(|(g, q)| self.reply(g, q)).collect(),
            scan_took: SignedDuration::from_millis(10),
            ready: look.ready.iter().map(|a| (a.clone(), Fact::Known(Some(self.readiness())))).collect(),
            hosts: look.hosts.iter().map(|h| (h.clone(), Fact::Known(self.host_facts(h)))).collect(),
            processes: look
                .processes
                .iter()
                .map(|p| {
                    let state = match self.nodes.get(&p.node.0) {
                        _ if self.process.is_some() => self.process.unwrap(),
                        _ if self.cut.contains(&p.node.0) => ProcessState::Unknown,
                        Some(node) if node.up => ProcessState::Running,
                        _ => ProcessState::Stopped,
                    };
                    (p.node, state)
                })
                .collect(),
            begun: look
                .begun
                .iter()
                .map(|(act, _)| {
                    let is_running = self.orphans.iter().any(|(_, order)| order.act == *act);
                    let fact = if self.hides_running_actions {
                        Fact::unknown("the host does not answer")
                    } else {
                        Fact::Known(is_running.then(|| "the mark".to_owned()))
                    };
                    (act.clone(), fact)
                })
                .collect(),
            certificates: look
                .certificates
                .iter()
                .map(|job| (job.host.clone(), self.certificates()))
                .collect(),
            ..Looked::default()
        }
    }

    /// Schedules an action to take effect in `seconds`. It counts as running until then.
    pub(crate) fn later(&mut self, seconds: u8, order: Order) {
        let at = self.now.checked_add(SignedDuration::from_secs(seconds.into())).unwrap();
        self.orphans.push((at, order));
    }

    fn started_at(&self, node: u32) -> Timestamp {
        let again = self.restarts.get(&node).copied().filter(|at| *at <= self.now);
        again.unwrap_or_else(|| Timestamp::from_second(1_700_000_000).unwrap())
    }

    pub(crate) fn catch_up(&mut self) {
        let now = self.now;
        for node in self.restarts.iter().filter(|(_, at)| **at <= now).map(|(node, _)| node) {
            self.nodes.get_mut(node).unwrap().up = true;
        }
        let due: Vec<_> = self.orphans.extract_if(.., |(at, _)| *at <= now).collect();
        for (_, order) in due {
            self.act(&order);
        }
    }

    pub(crate) fn act(&mut self, order: &Order) -> ActResult {
        let counts = |w: &Self, nodes: &[NodeId]| {
            ActResult::Counted(nodes.iter().map(|n| (*n, w.replicas(n.0))).collect())
        };
        match &order.act {
            Act::SetSetting { name, value, .. } | Act::RestoreSetting { name, value } => {
                self.settings.insert(name.clone(), value.clone());
                ActResult::Done(String::new())
            }
            Act::Start { host, .. } => {
                let id = self.nodes.keys().max().unwrap() + 1;
                self.nodes.insert(id, Node { is_marked: false, up: true, host: host.clone() });
                ActResult::Done(String::new())
            }
            Act::Mark { nodes } | Act::Confirm { nodes } => {
                for n in nodes {
                    self.nodes.get_mut(&n.0).unwrap().is_marked = true;
                }
                counts(self, nodes)
            }
            Act::Recommission { nodes } => {
                for n in nodes {
                    self.nodes.get_mut(&n.0).unwrap().is_marked = false;
                }
                ActResult::Done(String::new())
            }
            Act::RestoreCertificates { .. } => {
                let script = self.last_certificates.as_ref().and_then(|last| last.joining.as_ref()?.known());
                assert_eq!(script, None, "certificates were restored while the join script ran");
                if self
                    .last_certificates
                    .as_ref()
                    .is_some_and(|last| last.state == CertificateState::Installed)
                {
                    self.certificates = vec![CertificateFacts::default()];
                }
                ActResult::Done(String::new())
            }
            Act::Drain { node } => {
                self.drained.insert(node.0);
                ActResult::Done(String::new())
            }
            Act::Stop { node } if self.are_hosts_unreachable || self.cut.contains(&node.0) => {
                ActResult::Failed { kind: PortErrorKind::Unreachable, message: "no answer in time".into() }
            }
            Act::Stop { node } => {
                self.nodes.get_mut(&node.0).unwrap().up = false;
                self.disabled.insert(node.0);
                if let Some(seconds) = self.restarts_after {
                    let at = self.now.checked_add(SignedDuration::from_secs(seconds.into())).unwrap();
                    self.restarts.insert(node.0, at);
                }
                ActResult::Done(String::new())
            }
            _ => ActResult::Done(String::new()),
        }
    }
}

fn request(operation: Goal) -> Request {
    let hosts = (1..=9)
        .map(|n| {
            (host(n), InventoryHost { address: address(&host(n)), sql_address: None, brpc_address: None })
        })
        .collect();
    Request { operation, inventory: Inventory { hosts, ..Inventory::default() }, options: Options::default() }
}

pub(crate) fn make_plan(world: &World, operation: Goal) -> Plan {
    make_plan_at(Pace::Tail, world, operation)
}

pub(crate) fn make_plan_at(pace: Pace, world: &World, operation: Goal) -> Plan {
    make_plan_with(Options { pace, ..Options::default() }, world, operation)
}

/// Plans from the state of `world`, with a policy of short waits. Panics if the plan is refused.
pub(crate) fn make_plan_with(options: Options, world: &World, operation: Goal) -> Plan {
    let mut policy = Policy { samples: 2, ..Policy::default() };
    policy.stall_after = SignedDuration::from_secs(60);
    policy.settled_after = SignedDuration::from_secs(30);
    let gateway = address(&host(1));
    let mut replies: Vec<Reply> = full_survey().iter().map(|q| world.reply(&gateway, q)).collect();
    for n in [2, 3] {
        replies.extend(view_survey().iter().map(|q| world.reply(&address(&host(n)), q)));
    }
    let hosts = (1..=9).map(|n| (host(n), Fact::Known(world.host_facts(&host(n))))).collect();
    let observation = Observation::build(&gateway, &replies, hosts);
    let mut request = request(operation);
    request.options = options;

    let flags =
        observation.nodes.keys().map(|node| StartFlagsRow::new(*node, Fact::Known(SharedFlags::default())));
    let queried = QueriedFacts {
        start_flags: Fact::Known(flags.collect()),
        streams: Fact::Known(Vec::new()),
        sizes: Fact::Known(Vec::new()),
        connections: Fact::Known(Vec::new()),
    };
    let details = Details::from(queried);
    plan_with(&observation, &details, &request, &policy).unwrap_or_else(|refusal| {
        panic!("{}", refusal.reasons().map(ToString::to_string).collect::<Vec<_>>().join("\n"))
    })
}

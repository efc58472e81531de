//! A cluster as `kwscale status` shows it.

use std::collections::BTreeMap;

use jiff::SignedDuration;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::health::{PageHealth, RangeHealth, page_health, range_health};
use kwdb_scale_core::observation::{HostMap, Node, Observation};
use kwdb_scale_core::policy::{self, MIN_MEMBERS};
use kwdb_scale_core::request::Inventory;
use kwdb_scale_core::topology::{HostName, NodeClass, NodeId, RangeId, StoreId};
use kwdb_scale_core::version::{Capabilities, Version};
use serde::Serialize;

use crate::advice::command;
use crate::cli::Global;
use crate::screen::{NO_LABEL, safe, width, wrap};
use crate::ui::{page, table};

/// The columns of the table of nodes.
const COLUMNS: [&str; 11] = [
    "id",
    "host",
    "address",
    "class",
    "live",
    "available",
    "draining",
    "replicas",
    "leases",
    "build",
    "locality",
];
/// Columns that stand below the table where the terminal is too narrow for all, the first ones first.
const MOVABLE: [&str; 4] = ["build", "locality", "draining", "available"];

/// What `status --format json` prints. What is unknown is null, and `unknown` says why.
#[derive(Debug, Serialize)]
pub(crate) struct Status {
    schema: &'static str,
    label: String,
    cluster_id: Option<String>,
    gateway: String,
    server_time: Option<String>,
    start_mode: Option<String>,
    version: Option<String>,
    members: usize,
    /// Nodes that are decommissioned and empty, and run.
    removed_running: Vec<NodeId>,
    nodes: Vec<NodeStatus>,
    /// Described hosts at whose address no node of the cluster is.
    hosts_without_node: Vec<HostName>,
    ranges: Option<Ranges>,
    page_query: Option<PageHealth>,
    settings: Option<BTreeMap<String, String>>,
    jobs_running: Option<usize>,
    unknown: Vec<String>,
}

#[derive(Debug, Serialize)]
struct NodeStatus {
    id: NodeId,
    host: Option<String>,
    address: Option<String>,
    class: NodeClass,
    live: Option<bool>,
    available: Option<bool>,
    decommissioning: Option<bool>,
    draining: Option<bool>,
    replicas: Option<u64>,
    leases: Option<u64>,
    build: Option<String>,
    locality: Option<String>,
    stores: Vec<StoreId>,
}

#[derive(Debug, Serialize)]
struct Ranges {
    total: usize,
    unavailable: usize,
    under_replicated: usize,
    unclear: usize,
    with_learners: usize,
    unmapped: usize,
    good: bool,
    examples: Vec<RangeId>,
}

struct Unknowns(Vec<String>);

impl Unknowns {
    fn take<T>(&mut self, what: &str, fact: Fact<T>) -> Option<T> {
        match fact {
            Fact::Known(value) => Some(value),
            Fact::Unknown(why) => {
                let line = format!("{what}: {why}");
                if !self.0.contains(&line) {
                    self.0.push(line);
                }
                None
            }
        }
    }
}

impl Status {
    /// Takes what an observation knows; `max_age` is how old a status row may be to count for the page's query.
    pub(crate) fn of(label: &str, inventory: &Inventory, obs: &Observation, max_age: SignedDuration) -> Self {
        let mut unknown = Unknowns(Vec::new());
        unknown.take("membership", obs.membership.clone());
        let hosts = HostMap::new(obs, inventory);
        let nodes = obs.nodes.values().map(|n| node_status(n, &hosts, &mut unknown)).collect();
        let health = range_health(obs, obs.counted_members(), &Default::default());
        Self {
            schema: "kwscale.status/v1",
            label: label.to_owned(),
            cluster_id: unknown.take("cluster id", obs.cluster_id.clone()).map(|id| id.to_string()),
            gateway: obs.gateway.to_string(),
            server_time: unknown.take("server time", obs.server_time.clone()).map(|t| t.to_string()),
            start_mode: unknown.take("start mode", obs.start_mode()).map(|m| m.to_string()),
            version: unknown.take("version", obs.version()).map(|v| v.to_string()),
            members: obs.members().len(),
            removed_running: obs.nodes.values().filter(|n| n.is_drained()).map(|n| n.id).collect(),
            nodes,
            hosts_without_node: hosts.free_hosts().cloned().collect(),
            ranges: unknown.take("range health", health).map(|h| ranges(&h)),
            page_query: unknown.take("the health query of KWDB's manual", page_health(obs, max_age)),
            settings: unknown.take("settings", obs.settings.clone()),
            jobs_running: unknown
                .take("jobs", obs.jobs.clone())
                .map(|jobs| jobs.iter().filter(|j| j.hinders()).count()),
            unknown: unknown.0,
        }
    }

    /// A table of nodes, and what there is to say of ranges and settings.
    pub(crate) fn text(&self, global: &Global, is_busy: bool, verbose: bool) -> String {
        self.text_at(global, is_busy, verbose, page().map(|page| page.columns))
    }

    /// The same for a terminal with so many columns, or for anything else.
    pub(crate) fn text_at(
        &self,
        global: &Global,
        is_busy: bool,
        verbose: bool,
        columns: Option<usize>,
    ) -> String {
        let fit = |text: String| match columns {
            Some(columns) => wrap(&safe(&text), columns),
            None => text,
        };
        let or = |value: &Option<String>| value.clone().unwrap_or_else(|| "?".to_owned());
        let label = match self.label.as_str() {
            NO_LABEL => String::new(),
            label => format!("{label}: "),
        };
        let head = format!(
            "{label}cluster {}, {}, {}, {} live members, via {}\n\n",
            or(&self.cluster_id),
            or(&self.version),
            or(&self.start_mode),
            self.members,
            self.gateway
        );
        let (table, below) = self.table(columns, verbose);
        format!("{}{table}{}\n{}", fit(head), fit(below), fit(self.rest(global, is_busy, verbose)))
    }

    /// The table of nodes, and what is said below it because it is too wide. Removed nodes, which KWDB lists for ever, are only
    /// counted unless `verbose`.
    fn table(&self, columns: Option<usize>, verbose: bool) -> (String, String) {
        let or = |value: &Option<String>| value.clone().unwrap_or_else(|| "?".to_owned());
        let flag = |value: Option<bool>| value.map_or("?", |v| if v { "yes" } else { "no" }).to_owned();
        let count = |value: Option<u64>| value.map_or_else(|| "?".to_owned(), |v| v.to_string());
        let row = |n: &NodeStatus| {
            vec![
                n.id.0.to_string(),
                n.host.clone().unwrap_or_else(|| "-".to_owned()),
                or(&n.address),
                n.class.to_string(),
                flag(n.live),
                flag(n.available),
                flag(n.draining),
                count(n.replicas),
                if n.class == NodeClass::Removed { "-".to_owned() } else { count(n.leases) },
                or(&n.build),
                or(&n.locality),
            ]
        };
        let is_removed = |n: &&NodeStatus| n.class == NodeClass::Removed;
        let nodes: Vec<&NodeStatus> = self.nodes.iter().filter(|n| verbose || !is_removed(n)).collect();
        let mut rows: Vec<Vec<String>> = nodes.iter().map(|n| row(n)).collect();
        let mut header = COLUMNS.to_vec();
        // Who has which value. What is left of removed nodes is no news.
        let values = |rows: &[Vec<String>], at: usize| {
            let mut values: BTreeMap<String, Vec<NodeId>> = BTreeMap::new();
            let live = nodes.iter().zip(rows).filter(|(node, _)| !is_removed(node));
            for (node, value) in live.filter_map(|(node, row)| Some((node, row.get(at)?))) {
                values.entry(value.clone()).or_default().push(node.id);
            }
            values
        };
        // Those that are alike everywhere are missed least.
        let mut movable = MOVABLE.map(|name| (name, COLUMNS.iter().position(|column| *column == name)));
        movable.sort_by_key(|(_, at)| at.is_none_or(|at| values(&rows, at).len() > 1));
        let (mut text, mut below, mut alike) = (table(&header, &rows), String::new(), Vec::new());
        for (name, _) in movable {
            if columns.is_none_or(|columns| text.lines().all(|line| width(line) <= columns)) {
                break;
            }
            let Some(at) = header.iter().position(|column| *column == name) else { continue };
            let values = values(&rows, at);
            match values.iter().next() {
                Some((value, _)) if values.len() == 1 => alike.push(format!("{name} {value}")),
                _ => {
                    let who = |nodes: &[NodeId]| if nodes.len() == 1 { "node" } else { "nodes" };
                    let each = values.iter().map(|(value, on)| format!("{value} on {} {}", who(on), ids(on)));
                    below.push_str(&format!("{name}: {}\n", each.collect::<Vec<_>>().join("; ")));
                }
            }
            header.remove(at);
            rows.iter_mut().for_each(|row| drop(row.remove(at)));
            text = table(&header, &rows);
        }
        if !alike.is_empty() {
            below.insert_str(0, &format!("on all nodes: {}\n", alike.join(", ")));
        }
        match self.nodes.len() - nodes.len() {
            0 => {}
            1 => below.push_str("1 removed node (--verbose)\n"),
            many => below.push_str(&format!("{many} removed nodes (--verbose)\n")),
        }
        (text, below)
    }

    /// Names the members that are down, and what helps. `None` if all run.
    fn down(&self, global: &Global) -> Option<String> {
        let down = self.nodes.iter().filter(|node| node.class == NodeClass::Dead && node.live == Some(false));
        let name = |node: &NodeStatus| {
            node.host.as_ref().map_or_else(|| node.id.to_string(), |host| format!("{host} ({})", node.id))
        };
        let (names, ids): (Vec<_>, Vec<_>) = down.map(|node| (name(node), node.id.0.to_string())).unzip();
        let (start, remove) = match names.len() {
            0 => return None,
            1 => (
                "is down: restart it with its existing store",
                "its machine is gone for good, see how to remove it",
            ),
            _ => (
                "are down: restart each with its existing store",
                "their machines are gone for good, see how to remove them",
            ),
        };
        let names = names.join(", ");
        // Dead nodes are removed all together, and only while every range has a quorum.
        Some(if self.ranges.as_ref().is_some_and(|ranges| ranges.unavailable > 0) {
            format!("{names} {start}; no node can be removed while ranges are unavailable\n")
        } else if self.nodes.iter().filter(|node| node.class == NodeClass::Member).count() < MIN_MEMBERS {
            format!(
                "{names} {start}; too few members are left to remove a machine that is gone: replace it, with --gone\n"
            )
        } else if self.is_removing() {
            format!(
                "{names} {start}; if a machine is gone for good, stop the operation that removes a node, then plan with --gone\n"
            )
        } else {
            let check = command(global, format_args!("check scale-in {} --gone", ids.join(" ")));
            format!("{names} {start}; if {remove} with {check}\n")
        })
    }

    /// Returns `true` if a setting has KWDB's default value.
    fn is_default(&self, name: &str, value: &str) -> bool {
        let version = self.version.as_deref().and_then(|version| Version::parse(version).ok());
        match name {
            policy::TS_REBALANCE | policy::TS_DEAD_REBALANCE => value == "true",
            policy::READ_ONLY => value == "false",
            policy::TIME_UNTIL_DEAD => value == "30m0s",
            policy::SYNC_PERIOD => value == "0s",
            policy::TIME_BUDGET => value == "5m0s",
            policy::LOAD_BASED => ["leases and replicas", "2"].contains(&value),
            policy::REBALANCE_THRESHOLD => value == "0.05",
            policy::RECOVERY_RATE | policy::REBALANCE_RATE => {
                value == format!("{} MiB", Capabilities::of(version).snapshot_mib_per_s)
            }
            _ => false,
        }
    }

    /// `true` if a marked node still holds replicas.
    fn is_removing(&self) -> bool {
        self.nodes
            .iter()
            .any(|node| node.class == NodeClass::Leaving && !self.removed_running.contains(&node.id))
    }

    fn rest(&self, global: &Global, is_busy: bool, verbose: bool) -> String {
        let mut text = String::new();
        // An operation that runs sees to these itself.
        if !is_busy {
            let down = self.down(global);
            for node in &self.removed_running {
                text.push_str(&format!(
                    "{node} is decommissioned and empty, but still running: stop its process permanently"
                ));
                // Status asks no host, so it leaves the plan to `check`.
                if down.is_none() && !self.is_removing() {
                    let check = command(global, format_args!("check scale-in {}", node.0));
                    text.push_str(&format!(", or see how to stop it with {check}"));
                }
                text.push('\n');
            }
            text.extend(down);
        }
        if !self.hosts_without_node.is_empty() {
            let hosts: Vec<String> = self.hosts_without_node.iter().map(ToString::to_string).collect();
            let (is, runs) = if hosts.len() == 1 { ("is", "runs") } else { ("are", "run") };
            text.push_str(&format!("{} {is} configured but {runs} no node\n", hosts.join(", ")));
        }
        match &self.ranges {
            Some(r) => text.push_str(&format!(
                "ranges: {} in all, {} unavailable, {} under-replicated, {} being moved{}\n",
                r.total,
                r.unavailable,
                r.under_replicated,
                r.with_learners,
                if r.unmapped > 0 {
                    format!(", {} with a replica on an unknown store", r.unmapped)
                } else {
                    String::new()
                }
            )),
            None => text.push_str("ranges: unknown\n"),
        }
        match &self.settings {
            Some(settings) => {
                for (name, value) in
                    settings.iter().filter(|(name, value)| verbose || !self.is_default(name, value))
                {
                    text.push_str(&format!("setting {name} = {value}\n"));
                }
            }
            None => text.push_str("settings: unknown\n"),
        }
        match self.jobs_running {
            Some(0) => {}
            Some(n) => text.push_str(&format!("running jobs that block scaling: {n}\n")),
            None => text.push_str("jobs: unknown\n"),
        }
        for line in &self.unknown {
            text.push_str(&format!("unknown: {line}\n"));
        }
        text
    }
}

fn node_status(node: &Node, hosts: &HostMap<'_>, unknown: &mut Unknowns) -> NodeStatus {
    // What nobody knows any more of a removed node is no news.
    let removed = node.class == NodeClass::Removed;
    let mut silent = Unknowns(Vec::new());
    let unknown = if removed { &mut silent } else { unknown };
    let name = |what: &str| format!("node {}: {what}", node.id.0);
    let leases: Fact<u64> = if node.stores.is_empty() {
        Fact::unknown("no status row")
    } else {
        node.stores
            .values()
            .map(|s| s.status.lease_count)
            .sum::<Option<u64>>()
            .map_or_else(|| Fact::unknown("a lease count is NULL"), Fact::Known)
    };
    let address = unknown.take(&name("address"), node.address.clone());
    NodeStatus {
        id: node.id,
        // A removed node's address may be another's by now.
        host: hosts.host_of(node).filter(|_| !removed).map(ToString::to_string),
        address: address.map(|a| a.to_string()),
        class: node.class,
        live: unknown.take(&name("live"), node.is_live.clone()),
        available: unknown.take(&name("available"), node.is_available.clone()),
        decommissioning: unknown.take(&name("decommissioning"), node.decommissioning.clone()),
        draining: unknown.take(&name("draining"), node.draining.clone()),
        replicas: unknown.take(&name("replicas"), node.replicas.clone()),
        // The status row of a removed node is stale.
        leases: unknown.take(&name("leases"), leases).filter(|_| !removed),
        build: unknown.take(&name("build"), node.build.clone()),
        locality: unknown.take(&name("locality"), node.locality.clone()).map(|l| l.to_string()),
        stores: node.stores.keys().copied().collect(),
    }
}

fn ranges(health: &RangeHealth) -> Ranges {
    let bad = health.unavailable.iter().copied().chain(health.under_replicated.iter().map(|u| u.range));
    Ranges {
        total: health.total,
        unavailable: health.unavailable.len(),
        under_replicated: health.under_replicated.len(),
        unclear: health.unclear.len(),
        with_learners: health.with_learners,
        unmapped: health.unmapped.len(),
        good: health.is_good(),
        examples: bad.take(10).collect(),
    }
}

/// Node ids, as a person lists them.
pub(crate) fn ids(nodes: &[NodeId]) -> String {
    nodes.iter().map(|n| n.0.to_string()).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::screen::tests::{a_plan, global, sample};

    #[test]
    fn status_offers_to_remove_dead_nodes_together_where_every_quorum_and_three_members_remain() {
        let mut observation = Observation::from_json(&sample("lab/observation.json")).unwrap();
        let inventory = a_plan("lab/plan-scale-in.json").request.inventory;
        for id in [3, 4] {
            let node = observation.nodes.get_mut(&NodeId(id)).unwrap();
            (node.class, node.is_live) = (NodeClass::Dead, Fact::Known(false));
        }
        let mut status = Status::of("orders", &inventory, &observation, SignedDuration::from_secs(60));
        // Its stop would be refused.
        status.removed_running.push(NodeId(6));
        for (unavailable, first, offers) in
            [(0, NodeClass::Member, 1), (1, NodeClass::Member, 0), (0, NodeClass::Removed, 0)]
        {
            status.nodes[0].class = first;
            status.ranges.as_mut().unwrap().unavailable = unavailable;
            let text = status.text_at(&global(), false, false, None);
            assert!(text.contains("n3 (node 3), n4 (node 4) are down"), "{text}");
            assert_eq!(
                ["kwscale", "scale-in 3 4 --gone"].map(|words| text.matches(words).count()),
                [offers; 2],
                "{text}"
            );
        }
    }
}

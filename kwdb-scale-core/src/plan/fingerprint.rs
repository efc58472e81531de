//! The facts that a plan depends on, and how they have changed since it was made.
//!
//! A fingerprint has no counters, times or range ids, because those change by themselves.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::Plan;
use crate::assess::{Finding, Severity};
use crate::fact::Fact;
use crate::observation::zone::{ConstraintGroup, Zone, ZoneSet};
use crate::observation::{Node, Observation};
use crate::policy::{TS_DEAD_REBALANCE, TS_REBALANCE};
use crate::request::Redistribution;
use crate::topology::{Address, NodeClass, NodeId, StoreId};

/// The settings that a plan relies on.
const RELEVANT_SETTINGS: [&str; 2] = [TS_REBALANCE, TS_DEAD_REBALANCE];

/// The facts that a plan depends on.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Fingerprint {
    /// Identity of the cluster.
    pub cluster_id: Fact<String>,
    /// Nodes that are not Removed.
    pub nodes: BTreeMap<NodeId, NodePrint>,
    /// Zone configurations by target.
    pub zones: BTreeMap<String, ZonePrint>,
    /// Values of the settings relied on.
    pub settings: BTreeMap<String, Fact<String>>,
    /// Names of the checks that refused. A plan has none, so any later refusal counts as drift.
    pub refused: BTreeSet<String>,
}

/// The facts that identify a node.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct NodePrint {
    /// The node's class, such as member, leaving or dead.
    pub class: NodeClass,
    /// Store ids.
    pub stores: BTreeSet<StoreId>,
    /// RPC address.
    pub address: Fact<String>,
    /// Start mode.
    pub start_mode: Fact<String>,
    /// Build tag.
    pub build: Fact<String>,
}

impl NodePrint {
    fn new(node: &Node) -> Self {
        Self {
            class: node.class,
            stores: node.stores.keys().copied().collect(),
            address: node.address.clone().map(|address| address.to_string()),
            start_mode: node.start_mode.clone().map(|mode| mode.to_string()),
            build: node.build.clone(),
        }
    }

    /// Returns `true` if the node advertises this address, in any spelling.
    pub(crate) fn is_at(&self, address: &Address) -> bool {
        self.address.known().is_some_and(|text| Address::new(text.as_str()) == *address)
    }
}

/// The parts of a zone configuration that a plan depends on.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ZonePrint {
    /// Replication factor.
    pub num_replicas: Fact<u32>,
    /// Constraints in a canonical order.
    pub constraints: Fact<String>,
}

impl ZonePrint {
    fn new(zone: &Zone) -> Self {
        let constraints = zone.constraints.as_ref().map(|groups| {
            let mut texts: Vec<String> = groups.iter().map(group_text).collect();
            texts.sort();
            texts.join(" ")
        });
        Self { num_replicas: zone.num_replicas.clone(), constraints }
    }
}

/// One difference between two fingerprints.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Drift {
    /// Name of the fact that differs, such as `node 2: class`.
    pub what: String,
    /// The old value.
    pub was: String,
    /// The current value.
    pub now: String,
}

impl fmt::Display for Drift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: was {}, is {}", self.what, self.was, self.now)
    }
}

impl Fingerprint {
    /// Records the state on which a plan depends, so that a later change can be detected: the nodes, the zone
    /// configurations, some settings, and the checks that refuse.
    pub fn of(observation: &Observation, findings: &[Finding]) -> Self {
        let nodes = observation.nodes.values().filter(|node| node.class != NodeClass::Removed);
        let refusals = findings.iter().filter(|finding| finding.severity == Severity::Refuse);

        let mut zones = BTreeMap::new();
        if let Fact::Known(rows) = &observation.zones {
            for zone in ZoneSet::build(rows).iter() {
                zones.insert(zone.target.clone(), ZonePrint::new(zone));
            }
        }

        let mut settings = BTreeMap::new();
        for name in RELEVANT_SETTINGS {
            let value =
                observation.setting(name).map(|value| value.unwrap_or("(no such setting)").to_owned());
            settings.insert(name.to_owned(), value);
        }

        Self {
            cluster_id: observation.cluster_id.clone().map(|id| id.to_string()),
            nodes: nodes.map(|node| (node.id, NodePrint::new(node))).collect(),
            zones,
            settings,
            refused: refusals.map(|finding| finding.check.clone()).collect(),
        }
    }

    /// Returns the differences between this fingerprint and a newer one. Empty if the plan still matches the
    /// cluster.
    pub fn drift(&self, now: &Self) -> Vec<Drift> {
        let mut found = Vec::new();
        let mut compare = |what: String, was: String, is: String| {
            if was != is {
                found.push(Drift { what, was, now: is });
            }
        };
        compare("cluster id".into(), self.cluster_id.to_string(), now.cluster_id.to_string());

        let ids: BTreeSet<NodeId> = self.nodes.keys().chain(now.nodes.keys()).copied().collect();
        for id in ids {
            let what = |part: &str| format!("node {}: {part}", id.0);
            match (self.nodes.get(&id), now.nodes.get(&id)) {
                (Some(was), Some(is)) => {
                    compare(what("class"), was.class.to_string(), is.class.to_string());
                    compare(what("stores"), store_list(&was.stores), store_list(&is.stores));
                    compare(what("address"), was.address.to_string(), is.address.to_string());
                    compare(what("start mode"), was.start_mode.to_string(), is.start_mode.to_string());
                    compare(what("build"), was.build.to_string(), is.build.to_string());
                }
                // The node was already leaving, so no plan depends on it.
                (Some(was), None) if was.class == NodeClass::Leaving => {}
                (Some(was), None) => compare(what("class"), was.class.to_string(), "no longer there".into()),
                (None, Some(is)) => compare(what("class"), "not there".into(), is.class.to_string()),
                (None, None) => {}
            }
        }

        let targets: BTreeSet<&String> = self.zones.keys().chain(now.zones.keys()).collect();
        for target in targets {
            compare(
                format!("zone {target}"),
                zone_text(self.zones.get(target)),
                zone_text(now.zones.get(target)),
            );
        }

        for (name, was) in &self.settings {
            let is = now.settings.get(name).map_or("unknown".to_owned(), ToString::to_string);
            compare(format!("setting {name}"), was.to_string(), is);
        }

        for check in now.refused.difference(&self.refused) {
            compare(format!("check {check}"), "passed".into(), "refuses".into());
        }
        found
    }
}

impl Plan {
    /// Returns what has changed in the cluster since the plan was made, as far as that makes its operation refuse.
    pub fn drift(&self, observation: &Observation) -> Vec<Drift> {
        [self.changed_facts(observation), self.restarts(observation)].concat()
    }

    pub(crate) fn changed_facts(&self, observation: &Observation) -> Vec<Drift> {
        let mut now = Fingerprint::of(observation, &[]);

        // An earlier repair may have switched balancing on or off since. No step of this one rests on it.
        if self.request.operation.is_repair()
            && self.request.options.redistribution == Redistribution::Leave
            && let Some(planned) = self.fingerprint.settings.get(TS_REBALANCE)
        {
            now.settings.insert(TS_REBALANCE.to_owned(), planned.clone());
        }
        self.fingerprint.drift(&now)
    }

    pub(crate) fn restarts(&self, observation: &Observation) -> Vec<Drift> {
        let restarts = self.leaving.iter().filter_map(|leaving| {
            let now = observation.nodes.get(&leaving.node)?.started_at.known()?;
            (*now != leaving.started_at).then(|| Drift {
                what: format!("node {}: start time", leaving.node.0),
                was: leaving.started_at.to_string(),
                now: now.to_string(),
            })
        });
        restarts.collect()
    }
}

fn zone_text(zone: Option<&ZonePrint>) -> String {
    match zone {
        Some(zone) => format!("num_replicas {} constraints [{}]", zone.num_replicas, zone.constraints),
        None => "no configuration".to_owned(),
    }
}

fn group_text(group: &ConstraintGroup) -> String {
    let list: Vec<String> = group.constraints.iter().map(ToString::to_string).collect();
    match group.count {
        Some(count) => format!("{}: {count}", list.join(",")),
        None => list.join(","),
    }
}

fn store_list(stores: &BTreeSet<StoreId>) -> String {
    let list: Vec<String> = stores.iter().map(ToString::to_string).collect();
    if list.is_empty() { "none known".into() } else { list.join(", ") }
}

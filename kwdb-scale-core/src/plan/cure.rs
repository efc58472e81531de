//! The actions that resolve a refusal or a stop.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::assess::{Finding, Remedy, Retry, Severity};
use crate::observation::{HostMap, Observation};
use crate::request::change::Change;
use crate::request::{NodeRef, Options, Redistribution, Request};
use crate::topology::{HostName, NodeId};

/// An action that resolves a refusal or a stop.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Cure {
    /// Plan this change instead, or first.
    Plan(Change),
    /// Plan this change, but only if a person confirms that the machines of its dead nodes will never come
    /// back.
    PlanIfGone(Change),
    /// Replace these dead nodes with as many new hosts, under the same condition:
    /// `Change::replace(nodes, hosts).gone()`.
    ReplaceIfGone(Vec<NodeRef>),
    /// Recommission these nodes.
    Recommission(Vec<NodeId>),
    /// Resume the operation with this id.
    Resume(String),
    /// Undo the operation with this id, which also recommissions its nodes.
    Undo(String),
    /// Try again after this time. The condition clears by itself.
    Wait(Duration),
    /// Ask a person to do this.
    Person(String),
    /// Resume this operation with `ResumeOptions::gone`, but only if a person
    /// confirms that these machines will never come back.
    ResumeIfGone {
        /// The id of the operation.
        id: String,
        /// The machines that the operation waits for.
        machines: Vec<NodeRef>,
    },
}

impl Finding {
    /// Returns the cures for this finding about `request`. A refusal has at least one; a warning may have none.
    pub fn cures(&self, observation: &Observation, request: &Request) -> Vec<Cure> {
        Cure::of(self, observation, request)
    }
}

impl Cure {
    /// The cure while another operation is running.
    pub const WAIT_FOR_RUNNING: Self = Self::Wait(Duration::from_secs(60));

    /// If the finding passes by itself, the cure is to wait. A refusal without a direct cure gets a text for a person.
    /// The removal of dead nodes without a repair's unfit host comes last in any case.
    fn of(finding: &Finding, observation: &Observation, request: &Request) -> Vec<Self> {
        let as_cure = |remedy: &Remedy| Self::of_remedy(remedy, observation, request);
        let (workarounds, direct): (Vec<&Remedy>, Vec<&Remedy>) =
            finding.remedies.iter().partition(|remedy| matches!(remedy, Remedy::RemoveDeadInstead(_)));

        let mut cures: Vec<Self> = match finding.retry {
            Some(Retry::After(wait)) => {
                vec![Self::Wait(Duration::try_from(wait).unwrap_or(Duration::from_secs(1)))]
            }
            _ => direct.into_iter().filter_map(as_cure).collect(),
        };
        if cures.is_empty() && finding.severity == Severity::Refuse {
            cures.push(Self::Person(finding.cure.clone().unwrap_or_else(|| finding.message.clone())));
        }
        cures.extend(workarounds.into_iter().filter_map(as_cure));
        cures
    }

    /// Turns a check's general advice into a cure that the caller can run. For example, `Remedy::Replace`
    /// becomes a `Change::replace` with hosts that have no node. Returns `None` if the advice needs a person,
    /// lacks a free host, or changes nothing.
    fn of_remedy(remedy: &Remedy, observation: &Observation, request: &Request) -> Option<Self> {
        let goal = &request.operation;
        let map = HostMap::new(observation, &request.inventory);

        Some(match remedy {
            Remedy::Replace => {
                let hosts = free_hosts(&map, goal.leaving().len())?;
                let mut change = Change::replace(goal.leaving().to_vec(), hosts);
                // Two old members must remain to confirm that the leaving nodes are empty.
                if observation.counted_members() < goal.leaving().len() + 2 || goal.is_one_by_one() {
                    change = change.one_by_one();
                }
                Self::Plan(with_requested_options(change, request))
            }
            Remedy::OneByOne => {
                let change = with_requested_options(Change::from(goal.clone()).one_by_one(), request);
                if change.goal == *goal {
                    return None;
                }
                Self::Plan(change)
            }
            Remedy::ReplaceDead(nodes) => {
                Self::replace_dead(name_dead_nodes(nodes, observation, request), &map, request)
            }
            Remedy::RemoveDead(nodes) | Remedy::RemoveDeadInstead(nodes) => {
                let change = Change::remove(name_dead_nodes(nodes, observation, request)).gone();
                Self::PlanIfGone(with_requested_options(change, request))
            }
            Remedy::StopEmpty(nodes) => {
                let Options { rate, hooks, take_over, accepted, .. } = request.options.clone();
                let options = Options { rate, hooks, take_over, accepted, ..Options::default() };
                Self::Plan(Change::remove(nodes.clone()).options(options))
            }
            // A short node is one whose time-series replicas lack rows.
            Remedy::RemoveShort(node) => {
                Self::Plan(request.options.accepted.iter().fold(Change::remove([*node]), Change::accept))
            }
            Remedy::ReplaceShort(node) => {
                let requested = goal.joining().iter().find(|host| map.nodes_on(host).is_empty());
                let hosts = match requested {
                    Some(host) => vec![host.clone()],
                    None => free_hosts(&map, 1)?,
                };
                let change = with_requested_options(Change::replace([*node], hosts), request);
                Self::Plan(change.redistribution(Redistribution::OffDuring))
            }
            Remedy::Recommission(nodes) => Self::Recommission(nodes.clone()),
            Remedy::Resume(id) => Self::Resume(id.clone()),
            Remedy::Undo(id) => Self::Undo(id.clone()),
            _ => return None,
        })
    }

    /// Returns the cure that replaces the `dead` nodes: with the request's joining hosts if there is one for
    /// each, or else with free hosts. Without enough of those, the caller has to choose the hosts.
    fn replace_dead(dead: Vec<NodeRef>, map: &HostMap<'_>, request: &Request) -> Self {
        let joining = request.operation.joining();
        let hosts =
            if joining.len() == dead.len() { Some(joining.to_vec()) } else { free_hosts(map, dead.len()) };
        let Some(hosts) = hosts else { return Self::ReplaceIfGone(dead) };

        let change = Change::replace(dead, hosts).gone();
        Self::PlanIfGone(with_requested_options(change, request))
    }
}

fn with_requested_options(change: Change, request: &Request) -> Change {
    change.options(request.options.clone())
}

/// Returns `count` hosts without a node. Hosts that never had one come first, because the others have old
/// data.
fn free_hosts(map: &HostMap<'_>, count: usize) -> Option<Vec<HostName>> {
    let mut hosts: Vec<HostName> = map.free_hosts().cloned().collect();
    hosts.sort_by_key(|host| !map.removed_from(host).is_empty());
    hosts.truncate(count);
    (hosts.len() == count && count > 0).then_some(hosts)
}

/// Names each dead node by its host if that is unambiguous, and otherwise by its id.
pub fn name_dead_nodes(nodes: &[NodeId], observation: &Observation, request: &Request) -> Vec<NodeRef> {
    let map = HostMap::new(observation, &request.inventory);
    let mut names = Vec::new();
    for id in nodes {
        let host = observation.nodes.get(id).and_then(|node| map.host_of(node));
        names.push(match host {
            Some(host) if identifies_one_node(host, &map, request) => NodeRef::Host(host.clone()),
            _ => NodeRef::Id(*id),
        });
    }
    names
}

/// Returns `true` if the host has only ever had one node, and the request starts no other there.
fn identifies_one_node(host: &HostName, map: &HostMap<'_>, request: &Request) -> bool {
    !request.operation.joining().contains(host)
        && map.nodes_on(host).len() + map.removed_from(host).len() == 1
}

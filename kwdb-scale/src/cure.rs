//! The actions that resolve a refusal or a stop.

use std::time::Duration;

use kwdb_scale_core::assess::{Assessment, Finding, Remedy, Retry, Severity, assess_with};
use kwdb_scale_core::details::Details;
use kwdb_scale_core::observation::{HostMap, Observation};
use kwdb_scale_core::policy::Policy;
use kwdb_scale_core::request::{NodeRef, Request};
use kwdb_scale_core::topology::{HostName, NodeId};
use serde::Serialize;

use crate::change::Change;

/// An action that resolves a refusal or a stop.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Cure {
    /// Plan this change instead, or first.
    Plan(Change),
    /// Plan this change, but only if a person confirms that the machines of its dead nodes will never come back.
    PlanIfGone(Change),
    /// Replace these dead nodes with as many new hosts, under the same condition: `Change::replace(nodes, hosts).gone()`.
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
}

impl Cure {
    /// The cure while another operation is running.
    pub(crate) const WAIT_FOR_RUNNING: Self = Self::Wait(Duration::from_secs(60));

    /// Returns the cures for a finding. Runs the checks again, so prefer [`of_assessed`](Self::of_assessed).
    pub fn of(finding: &Finding, observation: &Observation, request: &Request) -> Vec<Self> {
        let assessment = assess_with(observation, &Details::default(), request, &Policy::default());
        let same = assessment
            .findings
            .iter()
            .find(|found| found.check == finding.check && found.retry == finding.retry);
        Self::of_remedies(same.map_or(&[], |same| assessment.remedies(same)), finding, observation, request)
    }

    /// Returns the cures for a finding of `assessment`. A refusal has at least one; a warning may have none.
    pub fn of_assessed(
        assessment: &Assessment,
        finding: &Finding,
        observation: &Observation,
        request: &Request,
    ) -> Vec<Self> {
        Self::of_remedies(assessment.remedies(finding), finding, observation, request)
    }

    fn of_remedies(
        remedies: &[Remedy],
        finding: &Finding,
        observation: &Observation,
        request: &Request,
    ) -> Vec<Self> {
        if let Some(Retry::After(wait)) = finding.retry {
            return vec![Self::Wait(Duration::try_from(wait).unwrap_or(Duration::from_secs(1)))];
        }
        let mut cures: Vec<Self> =
            remedies.iter().filter_map(|remedy| Self::of_remedy(remedy, observation, request)).collect();
        if cures.is_empty() && finding.severity == Severity::Refuse {
            cures.push(Self::Person(finding.cure.clone().unwrap_or_else(|| finding.message.clone())));
        }
        cures
    }

    /// Returns `None` for a remedy that needs a person.
    fn of_remedy(remedy: &Remedy, observation: &Observation, request: &Request) -> Option<Self> {
        let (goal, map) = (&request.operation, HostMap::new(observation, &request.inventory));
        let as_requested =
            |change: Change| change.options(request.options).extra_options(goal.extra_options());
        let names = |nodes| name_dead_nodes(nodes, observation, request);
        Some(match remedy {
            Remedy::Replace => {
                let change =
                    Change::replace(goal.leaving().to_vec(), free_hosts(&map, goal.leaving().len())?);
                // Two old members must remain to confirm that the leaving nodes are empty.
                let in_turn =
                    observation.counted_members() < goal.leaving().len() + 2 || goal.is_one_by_one();
                Self::Plan(as_requested(if in_turn { change.one_by_one() } else { change }))
            }
            Remedy::OneByOne => Self::Plan(
                Some(as_requested(Change::from(goal.clone()).one_by_one()))
                    .filter(|change| change.goal != *goal)?,
            ),
            Remedy::ReplaceDead(nodes) => {
                let named = Some(goal.joining().to_vec()).filter(|hosts| hosts.len() == nodes.len());
                match named.or_else(|| free_hosts(&map, nodes.len())) {
                    Some(hosts) => {
                        Self::PlanIfGone(as_requested(Change::replace(names(nodes), hosts).gone()))
                    }
                    None => Self::ReplaceIfGone(names(nodes)),
                }
            }
            Remedy::RemoveDead(nodes) => Self::PlanIfGone(as_requested(Change::remove(names(nodes)).gone())),
            Remedy::StopEmpty(nodes) => {
                Self::Plan(Change::remove(nodes.clone()).extra_options(goal.extra_options()))
            }
            Remedy::Recommission(nodes) => Self::Recommission(nodes.clone()),
            Remedy::Resume(id) => Self::Resume(id.clone()),
            Remedy::Undo(id) => Self::Undo(id.clone()),
            _ => return None,
        })
    }
}

/// Returns `count` hosts without a node. Hosts that never had one come first, because the others have old data.
fn free_hosts(map: &HostMap<'_>, count: usize) -> Option<Vec<HostName>> {
    let mut hosts: Vec<HostName> = map.free_hosts().cloned().collect();
    hosts.sort_by_key(|host| !map.removed_from(host).is_empty());
    hosts.truncate(count);
    (hosts.len() == count && count > 0).then_some(hosts)
}

/// Names each dead node by its host if that is unambiguous, and otherwise by its id.
pub(crate) fn name_dead_nodes(
    nodes: &[NodeId],
    observation: &Observation,
    request: &Request,
) -> Vec<NodeRef> {
    let map = HostMap::new(observation, &request.inventory);
    let is_its_own = |host: &&HostName| {
        !request.operation.joining().contains(host)
            && map.nodes_on(host).len() + map.removed_from(host).len() == 1
    };
    let host = |id| map.host_of(observation.nodes.get(id)?).filter(is_its_own);
    nodes.iter().map(|id| host(id).map_or(NodeRef::Id(*id), |host| NodeRef::Host(host.clone()))).collect()
}

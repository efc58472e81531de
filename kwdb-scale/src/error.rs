//! Why something could not be done, and what helps.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Deref;
use std::time::Duration;

use kwdb_scale_core::assess::{Finding, Retry, Severity};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::health::range_health;
use kwdb_scale_core::observation::{HostMap, Node, Observation};
use kwdb_scale_core::plan::{Refusal as CoreRefusal, Violation};
use kwdb_scale_core::policy::MIN_MEMBERS;
use kwdb_scale_core::ports::{PortError, PortErrorKind};
use kwdb_scale_core::request::{NodeRef, Request};
use kwdb_scale_core::topology::{ClusterId, HostName, NodeClass, NodeId, StartMode};
use serde::Serialize;
use serde_json::{Value, json};

use crate::change::Change;
use crate::spec::SpecError;

/// Why a call on a cluster failed. Nothing was changed.
///
/// `Display` names the input, the reason and the cure on one line. `Debug` prints the same, because `main` prints it.
#[non_exhaustive]
pub enum Error {
    /// The description of the cluster cannot be used, or something that it names.
    Spec(SpecError),
    /// The cluster cannot be read: nobody answers, or the user lacks a right.
    Unreadable(PortError),
    /// Checks refuse the change.
    Refused(Refusal),
    /// The plan breaks the rules that every plan must keep: it was changed by hand.
    Unsound {
        /// The id of the plan.
        plan: String,
        /// The broken rules.
        violations: Vec<Violation>,
    },
    /// The plan or the journal is that of another cluster.
    OtherCluster {
        /// The cluster that it was made for.
        wanted: ClusterId,
        /// The cluster that the description leads to.
        found: ClusterId,
        /// How messages name the description.
        description: String,
    },
    /// The plan clears old data, and the consent given is not that of this plan.
    Consent {
        /// The id of the plan.
        plan: String,
        /// The consent that is wanted.
        wanted: String,
    },
    /// Another operation is running.
    Busy(PortError),
    /// An operation that was stopped has changed settings, and would put them back. Go on with it or undo it first.
    Unfinished {
        /// Its id.
        id: String,
        /// The settings, each with its value now and before.
        settings: Vec<String>,
    },
    /// The operation has ended, so that there is nothing to go on with.
    Ended(String),
    /// Anything else that a port said.
    Port {
        /// What was tried.
        what: String,
        /// What the port said.
        error: PortError,
    },
}

/// What helps after a refusal or a stop.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Cure {
    /// Plan this change instead, or first.
    Plan(Change),
    /// Plan this change, but only if a person states that the machines of its dead nodes will never come back.
    PlanIfGone(Change),
    /// Replace these dead nodes by as many new hosts, under the same condition: `Change::replace(nodes, hosts).gone()`.
    ReplaceIfGone(Vec<NodeRef>),
    /// Take back the decommissioning mark of these nodes.
    Recommission(Vec<NodeId>),
    /// Go on with the operation of this id.
    Resume(String),
    /// Take back what the operation of this id changed, its marks among it.
    Undo(String),
    /// Ask again after so long: the condition passes by itself.
    Wait(Duration),
    /// Have a person do this.
    Person(String),
}

/// Every finding of the checks, at least one refusal among them.
///
/// It derefs to core's [`Refusal`](CoreRefusal), which has the findings.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Refusal {
    refusal: CoreRefusal,
    /// What helps: one or more for each refusal, without repetition.
    pub cures: Vec<Cure>,
}

impl Refusal {
    pub(crate) fn new(findings: Vec<Finding>, observation: &Observation, request: &Request) -> Self {
        let refusal = CoreRefusal::from(findings);
        let mut cures = Vec::new();
        for finding in refusal.reasons() {
            for cure in Cure::of(finding, observation, request) {
                if !cures.contains(&cure) {
                    cures.push(cure);
                }
            }
        }
        Self { refusal, cures }
    }
}

impl Deref for Refusal {
    type Target = CoreRefusal;

    fn deref(&self) -> &CoreRefusal {
        &self.refusal
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.refusal.fmt(f)
    }
}

impl Cure {
    /// Returns what helps with a finding: something for each refusal, and for a warning where there is a change or a mark to take back.
    pub fn of(finding: &Finding, observation: &Observation, request: &Request) -> Vec<Self> {
        let options = || request.operation.extra_options();
        let with_options = |cure| match cure {
            Self::Plan(change) => Self::Plan(change.extra_options(options())),
            Self::PlanIfGone(change) => Self::PlanIfGone(change.extra_options(options())),
            other => other,
        };
        Self::of_check(finding, observation, request).into_iter().map(with_options).collect()
    }

    fn of_check(finding: &Finding, observation: &Observation, request: &Request) -> Vec<Self> {
        // No live node may leave while a member is down.
        let is_whole = observation.of_class(NodeClass::Dead).next().is_none();
        let drained = || observation.of_class(NodeClass::Leaving).filter(|n| n.is_drained()).map(|n| n.id);
        let of_drained = |nodes: Vec<NodeId>| {
            let stop = is_whole.then(|| Self::Plan(Change::remove(nodes.clone())));
            stop.into_iter().chain([Self::Recommission(nodes)]).collect()
        };
        match (finding.check.as_str(), &finding.retry) {
            (_, Some(Retry::After(wait))) => {
                vec![Self::Wait(Duration::try_from(*wait).unwrap_or(Duration::from_secs(1)))]
            }
            ("target-alive" | "members-alive", _) => Self::of_dead(finding, observation, request),
            // Both refuse because too few would be left; the factor of a zone may also be unknown.
            ("members-remain" | "zone-need", Some(Retry::WhenFactChanges(fact))) if fact == LIVE_MEMBERS => {
                if request.operation.is_gone() {
                    return vec![Self::of_gone(dead(observation, request), observation, request)];
                }
                match free_hosts(observation, request, request.operation.leaving().len()).filter(|_| is_whole)
                {
                    Some(hosts) => {
                        let change = Change::replace(request.operation.leaving().to_vec(), hosts);
                        // Two members must stay to prove the others empty.
                        let too_few = observation.counted_members() < request.operation.leaving().len() + 2;
                        let in_turn = too_few || request.operation.is_one_by_one();
                        let change = if in_turn { change.one_by_one() } else { change };
                        vec![Self::Plan(change.options(request.options))]
                    }
                    None => vec![Self::by_person(finding)],
                }
            }
            ("two-gateways", _) if finding.severity == Severity::Refuse => {
                let change = Change::from(request.operation.clone()).options(request.options).one_by_one();
                vec![if change.goal == request.operation {
                    Self::by_person(finding)
                } else {
                    Self::Plan(change)
                }]
            }
            ("drained-still-running", _) => of_drained(drained().collect()),
            // An empty node still runs at the address of a new host.
            ("hosts-known", Some(Retry::WhenFactChanges(fact))) => {
                match drained().find(|id| *fact == format!("class of {id}")) {
                    Some(node) => of_drained(vec![node]),
                    None => vec![Self::by_person(finding)],
                }
            }
            ("none-leaving", _) => {
                let marked = observation.of_class(NodeClass::Leaving).filter(|n| !n.is_drained());
                vec![Self::Recommission(marked.map(|n| n.id).collect())]
            }
            (_, None) if finding.severity != Severity::Refuse => Vec::new(),
            _ => vec![Self::by_person(finding)],
        }
    }

    fn by_person(finding: &Finding) -> Self {
        Self::Person(finding.cure.clone().unwrap_or_else(|| finding.message.clone()))
    }

    fn of_dead(finding: &Finding, observation: &Observation, request: &Request) -> Vec<Self> {
        let nodes = dead(observation, request);
        let is_single = observation.start_mode().known() == Some(&StartMode::SingleReplica);
        // Where ranges have no quorum, what the dead nodes hold is needed.
        let health = range_health(observation, observation.counted_members(), &BTreeSet::new());
        let is_whole = health.known().is_some_and(|health| health.unavailable.is_empty());
        if nodes.is_empty() || is_single || !is_whole {
            return vec![Self::by_person(finding)];
        }
        let mut cures = vec![Self::of_gone(nodes.clone(), observation, request)];
        if observation.of_class(NodeClass::Member).count() >= MIN_MEMBERS {
            let change = Change { options: request.options, ..Change::remove(nodes) };
            cures.push(Self::PlanIfGone(change.gone()));
        }
        cures
    }

    /// To replace dead nodes: by the hosts that the request names, else by free ones.
    fn of_gone(nodes: Vec<NodeRef>, observation: &Observation, request: &Request) -> Self {
        let named = request.operation.joining();
        let hosts = match named.len() == nodes.len() {
            true => Some(named.to_vec()),
            false => free_hosts(observation, request, nodes.len()),
        };
        match hosts {
            Some(hosts) => {
                let change = Change { options: request.options, ..Change::replace(nodes, hosts) };
                Self::PlanIfGone(change.gone())
            }
            None => Self::ReplaceIfGone(nodes),
        }
    }
}

/// What has to change where too few members would be left, as both checks name it.
const LIVE_MEMBERS: &str = "number of live members";

/// So many hosts that are described and have no node. Those that never had one come first: the others have old data.
fn free_hosts(observation: &Observation, request: &Request, count: usize) -> Option<Vec<HostName>> {
    let map = HostMap::new(observation, &request.inventory);
    let mut hosts: Vec<HostName> = map.free_hosts().cloned().collect();
    hosts.sort_by_key(|host| !map.removed_from(host).is_empty());
    hosts.truncate(count);
    (hosts.len() == count && count > 0).then_some(hosts)
}

/// The dead nodes, each by its host where the description has one that is no other node's.
fn dead(observation: &Observation, request: &Request) -> Vec<NodeRef> {
    let map = HostMap::new(observation, &request.inventory);
    let is_gone = |node: &&Node| {
        let is_marked = request.operation.is_gone() && node.class == NodeClass::Leaving;
        node.class == NodeClass::Dead || is_marked && node.is_live == Fact::Known(false)
    };
    let name = |node: &Node| {
        let own = map.host_of(node).filter(|own| {
            !request.operation.joining().contains(own)
                && map.nodes_on(own).len() + map.removed_from(own).len() == 1
        });
        own.map_or(NodeRef::Id(node.id), |own| NodeRef::Host(own.clone()))
    };
    observation.nodes.values().filter(is_gone).map(name).collect()
}

impl Error {
    /// What helps. Empty where the error names its own cure.
    pub fn cures(&self) -> Vec<Cure> {
        match self {
            Self::Refused(refusal) => refusal.cures.clone(),
            Self::Busy(_) => vec![Cure::Wait(Duration::from_secs(60))],
            Self::Unfinished { id, .. } => vec![Cure::Resume(id.clone()), Cure::Undo(id.clone())],
            _ => Vec::new(),
        }
    }

    /// A short stable name, such as `refused`.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Spec(_) => "spec",
            Self::Unreadable(_) => "unreadable",
            Self::Refused(_) => "refused",
            Self::Unsound { .. } => "unsound",
            Self::OtherCluster { .. } => "other-cluster",
            Self::Consent { .. } => "consent",
            Self::Busy(_) => "busy",
            Self::Unfinished { .. } => "unfinished",
            Self::Ended(_) => "ended",
            Self::Port { .. } => "port",
        }
    }

    /// A JSON object with `kind`, `message`, `cures`, and `findings` where checks refuse.
    pub fn to_json(&self) -> Value {
        let mut object = json!({ "kind": self.kind(), "message": self.to_string(), "cures": self.cures() });
        if let (Self::Refused(refusal), Some(map)) = (self, object.as_object_mut()) {
            map.insert("findings".to_owned(), json!(refusal.findings));
        }
        object
    }

    pub(crate) fn port(what: impl Into<String>, error: PortError) -> Self {
        Self::Port { what: what.into(), error }
    }

    /// What an answer of the cluster to a question means.
    pub(crate) fn unreadable(kind: PortErrorKind, why: impl Into<String>) -> Self {
        Self::Unreadable(PortError::new(kind, why))
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Spec(error) => error.fmt(f),
            Self::Unreadable(error) | Self::Busy(error) => f.write_str(&error.chain()),
            Self::Refused(refusal) => refusal.fmt(f),
            Self::Unsound { plan, violations } => {
                let lines: Vec<String> = violations.iter().map(ToString::to_string).collect();
                write!(f, "plan {plan} breaks rules; make the plan again: {}", lines.join("; "))
            }
            Self::OtherCluster { wanted, found, description } => write!(
                f,
                "it is for cluster {wanted}, and {description} leads to cluster {found}; take the description of its cluster, \
                 or make a plan for this one"
            ),
            Self::Consent { plan, wanted } => {
                write!(
                    f,
                    "plan {plan} clears old data; if that is wanted, approve it with the consent {wanted}"
                )
            }
            Self::Unfinished { id, settings } => write!(
                f,
                "an operation was stopped before its end ({id}): {}; go on with it, or undo it",
                settings.join(", ")
            ),
            Self::Ended(text) => f.write_str(text),
            Self::Port { what, error } => write!(f, "{what}: {}", error.chain()),
        }
    }
}

/// The readable text, because `main` prints it.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        // Their whole chain is in the text already, so only what a caller may want to look at is given.
        match self {
            Self::Spec(error) => Some(error),
            Self::Unreadable(error) | Self::Busy(error) | Self::Port { error, .. } => Some(error),
            _ => None,
        }
    }
}

impl From<SpecError> for Error {
    fn from(error: SpecError) -> Self {
        Self::Spec(error)
    }
}

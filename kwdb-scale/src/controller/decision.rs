//! What a controller decides and reports.

use std::fmt;
use std::mem::discriminant;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use kwdb_scale_core::assess::Finding;
use kwdb_scale_core::request::change::Change;
use kwdb_scale_core::topology::{HostName, NodeId};
use serde::{Deserialize, Serialize};

use super::Alert;
use crate::progress::Event;

/// What a [`Controller`](super::Controller) does next.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Decision {
    /// The cluster has the desired members, and all are live.
    Nothing,
    /// Do nothing for now. The reason passes by itself.
    Wait(Wait),
    /// Resume the operation with this id.
    Resume(String),
    /// Fence the machine of a lost node, and remove the node.
    Repair {
        /// The lost node.
        node: NodeId,
        /// Its host.
        host: HostName,
        /// The first of these hosts that passes the checks replaces it. Those of its zone come first. Empty
        /// if it needs no replacement.
        spares: Vec<HostName>,
    },
    /// Add a node on this host.
    Add(HostName),
    /// Remove the live node on this host.
    Remove {
        /// The node.
        node: NodeId,
        /// Its host.
        host: HostName,
    },
    /// Do nothing until a person has acted, or the cause has passed.
    CallPerson(Alert),
    /// Remove a dead node whose machine has joined again with an empty disk. Nothing is fenced or added.
    #[non_exhaustive]
    Retire {
        /// The dead node.
        node: NodeId,
        /// The live member that has its address.
        successor: NodeId,
    },
    /// Undo a controller's addition or repair whose node does not start, if another host passes the checks. A
    /// later round begins it with that host.
    #[non_exhaustive]
    Withdraw {
        /// The id of the operation.
        operation: String,
        /// Its new host, which is then left out for a day.
        host: HostName,
        /// The hosts that could take its place.
        others: Vec<HostName>,
    },
    /// Fence the silent machine of a node that a controller has emptied, and resume its removal without that
    /// machine.
    #[non_exhaustive]
    FinishRemoval {
        /// The id of the removal.
        operation: String,
        /// The node, which is down and has no replicas.
        node: NodeId,
        /// Its host.
        host: HostName,
    },
}

impl Decision {
    /// Returns a short, stable name, such as `repair`, for the label of a metric.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Nothing => "nothing",
            Self::Wait(_) => "wait",
            Self::Resume(_) => "resume",
            Self::Repair { .. } => "repair",
            Self::Add(_) => "add",
            Self::Remove { .. } => "remove",
            Self::CallPerson(_) => "call-person",
            Self::Retire { .. } => "retire",
            Self::Withdraw { .. } => "withdraw",
            Self::FinishRemoval { .. } => "finish-removal",
        }
    }

    /// Returns the kind of the decision and its host, node or operation, such as `add:n5`.
    pub(super) fn key(&self) -> String {
        let subject = match self {
            Self::Nothing | Self::Wait(_) | Self::CallPerson(_) => String::new(),
            Self::Add(host) => host.to_string(),
            Self::Repair { node, .. } | Self::Remove { node, .. } | Self::Retire { node, .. } => {
                node.0.to_string()
            }
            Self::Resume(operation)
            | Self::Withdraw { operation, .. }
            | Self::FinishRemoval { operation, .. } => operation.clone(),
        };
        format!("{}:{subject}", self.kind())
    }

    /// Returns `true` if the decision runs an operation.
    pub(super) fn is_action(&self) -> bool {
        !matches!(self, Self::Nothing | Self::Wait(_) | Self::CallPerson(_))
    }

    pub(super) fn is_repair(&self) -> bool {
        matches!(self, Self::Repair { .. } | Self::Retire { .. })
    }

    pub(super) fn is_change(&self) -> bool {
        matches!(self, Self::Add(_) | Self::Remove { .. })
    }

    /// Returns the change of an addition or a removal.
    pub(super) fn as_change(&self) -> Option<Change> {
        match self {
            Self::Add(host) => Some(Change::add([host.clone()])),
            Self::Remove { node, .. } => Some(Change::remove([*node])),
            _ => None,
        }
    }

    /// Returns `true` if the two differ at most in details that change from round to round.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Wait(one), Self::Wait(other)) => discriminant(one) == discriminant(other),
            (Self::CallPerson(one), Self::CallPerson(other)) => one.has_same_cause(other),
            _ => self == other,
        }
    }
}

impl fmt::Display for Decision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nothing => f.write_str("nothing to do"),
            Self::Wait(wait) => write!(f, "wait: {wait}"),
            Self::Resume(id) => write!(f, "resume the operation {id}"),
            Self::Repair { node, host, spares } if spares.is_empty() => {
                write!(f, "if the checks allow it, fence {host} and remove its {node}")
            }
            Self::Repair { node, host, spares } => {
                write!(
                    f,
                    "if the checks allow it, fence {host} and replace its {node} with {}",
                    alternatives(spares)
                )
            }
            Self::Add(host) => write!(f, "add {host}"),
            Self::Remove { node, host } => write!(f, "remove {host} ({node})"),
            Self::CallPerson(alert) => write!(f, "call a person: {alert}"),
            Self::FinishRemoval { node, host, .. } => {
                write!(f, "fence {host}, and finish the removal of its empty {node}")
            }
            Self::Withdraw { host, others, .. } => {
                write!(f, "give {host} up, because its node does not start, and try {}", alternatives(others))
            }
            Self::Retire { node, successor } => {
                write!(f, "remove the dead {node}, whose address {successor} has taken")
            }
        }
    }
}

fn alternatives(hosts: &[HostName]) -> String {
    Vec::from_iter(hosts.iter().map(HostName::as_str)).join(" or ")
}

/// The reason for a [`Decision::Wait`].
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Wait {
    /// An operation is running, or someone else has the lock.
    Running,
    /// A node is down, but not yet lost. No node is added or removed meanwhile.
    NodeDown {
        /// The node.
        node: NodeId,
        /// The time for which this controller must still see it down.
        left: Duration,
    },
    /// A member has only just vanished from the list.
    Unlisted {
        /// Its host.
        host: HostName,
        /// The time at which it is removed, unless it is listed again.
        until: Timestamp,
    },
    /// The last operation has ended too recently. The next change may begin at this time.
    BetweenChanges(Timestamp),
    /// The daily budget of additions is used up.
    Budget,
    /// The last attempt has failed. The next one is due at this time.
    Retry(Timestamp),
    /// This host is in [maintenance](super::Desired::maintenance), and has no live node. No node is removed
    /// meanwhile.
    Maintenance(HostName),
}

impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const TIME: &str = "%Y-%m-%d %H:%M:%SZ";

        match self {
            Self::Running => f.write_str("an operation is running"),
            Self::NodeDown { node, left } => {
                let seconds = i64::try_from(left.as_secs()).unwrap_or(i64::MAX);
                write!(
                    f,
                    "{node} is down, and counts as lost in {:#}",
                    SignedDuration::from_secs(seconds.max(1))
                )
            }
            Self::Unlisted { host, until } => {
                write!(f, "{host} is not listed, and is removed at {} if that lasts", until.strftime(TIME))
            }
            Self::BetweenChanges(at) => write!(f, "the next change may begin at {}", at.strftime(TIME)),
            Self::Maintenance(host) => write!(f, "{host} is in maintenance"),
            Self::Budget => f.write_str("a host is missing, but the daily budget of additions is used up"),
            Self::Retry(at) => write!(f, "the next attempt is due at {}", at.strftime(TIME)),
        }
    }
}

/// What a controller tells its [`Platform`](super::Platform).
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Report {
    /// A decision. One that takes no action is reported only if it differs from the last one.
    Decided(Decision),
    /// An event of an operation that this controller runs. Watch its [warnings](Event::warning), because an
    /// operation can succeed with some.
    Event(Box<Event>),
    /// A round has failed with this message, and is retried. The same message is not repeated. If the failure
    /// lasts, an alert follows.
    Failed(String),
    /// A person should act. Each cause is reported once, until it has cleared.
    Alert(Alert),
    /// The cause of an alert has passed.
    Cleared(Alert),
    /// A warning of the plan that the controller is about to carry out. To forbid such plans, pass the name
    /// of its [check](Finding::check) to [`ClusterBuilder::refuse`](crate::ClusterBuilder::refuse).
    PlanWarning(Finding),
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Decided(decision) => write!(f, "decided: {decision}"),
            Self::Event(event) => event.fmt(f),
            Self::Failed(error) => write!(f, "failed: {error}"),
            Self::Alert(alert) => write!(f, "alert: {alert}"),
            Self::Cleared(alert) => write!(f, "cleared: {alert}"),
            Self::PlanWarning(finding) => {
                write!(f, "the plan warns [{}]: {}", finding.check, finding.message)
            }
        }
    }
}

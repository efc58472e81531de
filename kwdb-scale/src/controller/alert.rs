//! The causes for which a controller calls a person.

use std::fmt;

use kwdb_scale_core::execute::StreamGap;
use kwdb_scale_core::observation::diagnosis::{Adviser, Diagnosis, NEEDS_EVERY_STORE};
use kwdb_scale_core::plan::cure::Cure;
use kwdb_scale_core::topology::{HostName, NodeId};
use serde::{Deserialize, Serialize};

use super::{Decision, Objection};
use crate::error::Error;
use crate::supervision::aftermath::DoubtedRows;

/// A cause that needs a person. `Display` says what has happened and what to do.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Alert {
    /// These nodes have all been down for a minute or longer. The controller fences no machine meanwhile, but
    /// it may have fenced one of theirs before.
    SeveralDown(Vec<NodeId>),
    /// This node is lost, but a node has KWDB's upgrade flag, or the nodes are not known to run the same
    /// release.
    LostInUpgrade(NodeId),
    /// The machine of this host is lost, and the controller has no [`Fence`](super::Fence).
    NoFence(HostName),
    /// The machine of this host is lost, and no spare is free.
    NoSpare(HostName),
    /// The machine of this host is lost, and the daily budget of repairs is used up.
    TooManyRepairs(HostName),
    /// The machine of this host is fenced, but its repair has not begun. The controller keeps trying.
    Fenced(HostName),
    /// This node runs at an address that no configured host has. It can be neither listed nor fenced.
    UnknownHost(NodeId),
    /// This spare is no host of the configuration, so it cannot be used.
    UnknownSpare(HostName),
    /// This node is being decommissioned, but by no operation in the journals.
    Decommissioning(NodeId),
    /// More members are missing from the list than the budget of removals allows.
    TooManyRemovals {
        /// The hosts of those members.
        hosts: Vec<HostName>,
        /// What is left of the daily budget.
        allowed: usize,
    },
    /// A person has paused, stopped or undone an operation, and the controller leaves its nodes alone.
    Held {
        /// The id of the operation.
        operation: String,
        /// Its goal, such as `scale-in of n4`.
        goal: String,
        /// The token for [`Desired::released`](super::Desired::released).
        token: String,
    },
    /// An operation keeps stopping without progress. The controller keeps resuming it.
    Stuck {
        /// The id of the operation.
        operation: String,
        /// Its goal, and the reason for its last stop.
        message: String,
        /// The possible actions.
        cures: Vec<Cure>,
    },
    /// An operation is unfinished, and the controller does not resume it. It cannot be resumed, or it clears
    /// data, or a person began it before a newer operation that has ended, or members keep failing during its
    /// scale-in, or the lost node of its repair has returned.
    Unfinished {
        /// The id of the operation.
        operation: String,
        /// Its goal.
        goal: String,
        /// The possible actions.
        cures: Vec<Cure>,
    },
    /// The journal with this id cannot be read. It may record a person's pause, so the controller starts
    /// nothing.
    Damaged(String),
    /// An action keeps failing, or fails in a way that does not pass by itself. The controller keeps trying.
    Failing {
        /// The action. `None` if the cluster, the journals or the desired members cannot be read.
        action: Option<Box<Decision>>,
        /// The last error.
        error: String,
        /// The possible actions, if the error has any.
        cures: Vec<Cure>,
    },
    /// This host is said to be in maintenance, but the configuration has no such host. So the name protects
    /// no machine.
    UnknownMaintenance(HostName),
    /// This host is in maintenance, and its node has been down for a day.
    LongMaintenance(HostName),
    /// A member has been down for twice [`lost_after`](super::Limits::lost_after), or for most of that time
    /// in several spells, and is not being repaired. Or members have been down in turn for three quarters of
    /// that time.
    #[non_exhaustive]
    Down {
        /// The node.
        node: NodeId,
        /// Its host, if that is configured.
        host: Option<HostName>,
        /// What is wrong with it. Its host is not asked.
        diagnosis: Diagnosis,
        /// The other nodes, if members have been down in turn.
        others: Vec<NodeId>,
    },
    /// A node is lost, but switching its machine off could do harm. The controller keeps checking.
    #[non_exhaustive]
    NotFenced {
        /// The host of the lost node.
        host: HostName,
        /// The condition that is not met.
        objection: Objection,
        /// What is wrong with the node.
        diagnosis: Diagnosis,
    },
    /// The fence of this host has reported success, but its node still runs. Nothing was marked.
    FenceFailed(HostName),
    /// This host is listed as a member, but its node has repeatedly failed to start. It is left out for a
    /// day.
    DoesNotStart(HostName),
    /// A node has joined after the controller had withdrawn its operation, so the steps after its start have
    /// not run.
    #[non_exhaustive]
    LateJoin {
        /// Its host.
        host: HostName,
        /// The token for [`Desired::released`](super::Desired::released), which clears this alert.
        token: String,
    },
    /// A repair has changed the zones, so that one holds most replicas of some ranges. Its failure would stop
    /// them.
    #[non_exhaustive]
    ZoneMajority {
        /// The goal of the repair.
        goal: String,
        /// The token for [`Desired::released`](super::Desired::released), which accepts the risk.
        token: String,
    },
    /// A member went down while its rows were counted. The controller begins and resumes no change that would
    /// count it again. The alert clears by itself if the member is live again without a
    /// restart.
    #[non_exhaustive]
    CountCrashed {
        /// The member.
        node: NodeId,
        /// The token for [`Desired::released`](super::Desired::released), which allows further counts.
        token: String,
    },
    /// A node of a single-replica cluster stays down. No other node has its data, so it cannot be replaced.
    /// [`Down`](Self::Down) is raised with it.
    #[non_exhaustive]
    Irreplaceable {
        /// The node.
        node: NodeId,
        /// Its host, if that is configured.
        host: Option<HostName>,
        /// What is wrong with it. Its host is not asked.
        diagnosis: Diagnosis,
    },
    /// A node is lost, but its repair would count the rows of a member that has the alert
    /// [`CountCrashed`](Self::CountCrashed) from the count of a plan. After a crash in an operation, the repair goes on
    /// without a count.
    #[non_exhaustive]
    RepairHeldBack {
        /// The lost node.
        node: NodeId,
        /// Its host, if that is configured.
        host: Option<HostName>,
        /// The member that a count has crashed.
        crashed: NodeId,
        /// The token of that member's alert. Its release lets the repair begin.
        token: String,
    },
    /// An operation or the watch has left the time-series replicas short or unproven, and balancing is off. The alert
    /// clears when a rewrite or the next change has the proof, and switches that on.
    #[non_exhaustive]
    RowsUnproven {
        /// The goal of the operation.
        goal: String,
        /// The token for [`Desired::released`](super::Desired::released), which only clears this alert.
        token: String,
        /// The short replicas, and the members that are missing.
        #[serde(default)]
        details: Vec<String>,
    },
    /// A repair has run beside enabled streams, which capture nothing until a person restarts them. The alert clears
    /// when they run again.
    #[non_exhaustive]
    StreamsEnded {
        /// The streams, each with its cure.
        streams: Vec<StreamGap>,
        /// The token for [`Desired::released`](super::Desired::released), which only clears this alert.
        token: String,
    },
}

impl Alert {
    /// Returns a short, stable name, such as `no-spare`, for the label of a metric.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::SeveralDown(_) => "several-down",
            Self::LostInUpgrade(_) => "lost-in-upgrade",
            Self::NoFence(_) => "no-fence",
            Self::NoSpare(_) => "no-spare",
            Self::TooManyRepairs(_) => "too-many-repairs",
            Self::Fenced(_) => "fenced",
            Self::UnknownHost(_) => "unknown-host",
            Self::UnknownSpare(_) => "unknown-spare",
            Self::Decommissioning(_) => "decommissioning",
            Self::TooManyRemovals { .. } => "too-many-removals",
            Self::Held { .. } => "held",
            Self::Stuck { .. } => "stuck",
            Self::Unfinished { .. } => "unfinished",
            Self::Damaged(_) => "damaged",
            Self::Failing { .. } => "failing",
            Self::UnknownMaintenance(_) => "unknown-maintenance",
            Self::LongMaintenance(_) => "long-maintenance",
            Self::Down { .. } => "down",
            Self::NotFenced { .. } => "not-fenced",
            Self::FenceFailed(_) => "fence-failed",
            Self::DoesNotStart(_) => "does-not-start",
            Self::LateJoin { .. } => "late-join",
            Self::ZoneMajority { .. } => "zone-majority",
            Self::CountCrashed { .. } => "count-crashed",
            Self::Irreplaceable { .. } => "irreplaceable",
            Self::RepairHeldBack { .. } => "repair-held-back",
            Self::RowsUnproven { .. } => "rows-unproven",
            Self::StreamsEnded { .. } => "streams-ended",
        }
    }

    /// Returns the alert for a failed `action`, or for a failure to read the facts if that is `None`.
    pub(super) fn failing(action: Option<&Decision>, error: &Error) -> Self {
        Self::Failing {
            action: action.cloned().map(Box::new),
            error: error.to_string(),
            cures: error.cures(),
        }
    }

    /// Returns its kind and its subject, such as `no-spare:db3`. No two standing alerts share that.
    pub(super) fn key(&self) -> String {
        match self.subject() {
            Some(subject) => format!("{}:{subject}", self.kind()),
            None => self.kind().to_owned(),
        }
    }

    /// Returns what tells this alert from others of its kind, such as a host or an operation.
    fn subject(&self) -> Option<String> {
        Some(match self {
            Self::SeveralDown(_) => return None,
            Self::TooManyRemovals { hosts, .. } => list(hosts),
            Self::LostInUpgrade(node)
            | Self::UnknownHost(node)
            | Self::Decommissioning(node)
            | Self::CountCrashed { node, .. }
            | Self::Irreplaceable { node, .. }
            | Self::RepairHeldBack { node, .. }
            | Self::Down { node, .. } => node.0.to_string(),
            Self::NoFence(host)
            | Self::NoSpare(host)
            | Self::TooManyRepairs(host)
            | Self::Fenced(host)
            | Self::UnknownSpare(host)
            | Self::UnknownMaintenance(host)
            | Self::LongMaintenance(host)
            | Self::NotFenced { host, .. }
            | Self::FenceFailed(host)
            | Self::DoesNotStart(host) => host.to_string(),
            Self::Stuck { operation, .. } | Self::Unfinished { operation, .. } | Self::Damaged(operation) => {
                operation.clone()
            }
            Self::Held { token, .. }
            | Self::LateJoin { token, .. }
            | Self::ZoneMajority { token, .. }
            | Self::StreamsEnded { token, .. }
            | Self::RowsUnproven { token, .. } => token.clone(),
            Self::Failing { action, .. } => action.as_ref()?.key(),
        })
    }

    /// Returns `true` if a controller raises it only after it has watched for a while, or has tried something.
    pub(super) fn needs_watching(&self) -> bool {
        !matches!(
            self,
            Self::Held { .. }
                | Self::Unfinished { .. }
                | Self::Damaged(_)
                | Self::UnknownHost(_)
                | Self::UnknownSpare(_)
                | Self::UnknownMaintenance(_)
                | Self::LateJoin { .. }
                | Self::Failing { action: None, .. }
        )
    }

    pub(super) fn has_same_cause(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl fmt::Display for Alert {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let by_hand = format!(
            "{}; or switch it off and replace it with kwscale plan replace --gone",
            Diagnosis::Unknown.cure()
        );

        match self {
            Self::SeveralDown(nodes) => write!(
                f,
                "{}; leave a node off if it is being removed or replaced, and ask kwscale status what to do with the others",
                Diagnosis::Unknown.describe(nodes)
            ),
            Self::LostInUpgrade(node) => {
                write!(f, "{node} is lost while an upgrade is unfinished or releases differ; {by_hand}")
            }
            Self::NoFence(host) => write!(f, "{host} is lost, and the controller has no fence; {by_hand}"),
            Self::NoSpare(host) => write!(f, "{host} is lost, and no spare is free; list a spare"),
            Self::TooManyRepairs(host) => write!(
                f,
                "{host} is lost, and the daily budget of repairs is used up; find out why machines die, then {by_hand}"
            ),
            Self::Fenced(host) => write!(
                f,
                "{host} is fenced, but its repair has not begun; fix the cause of the failure, or switch it on again"
            ),
            Self::UnknownHost(node) => {
                write!(f, "no configured host has the address of {node}; add its host to the configuration")
            }
            Self::UnknownSpare(host) => {
                write!(f, "the spare {host} is not in the configuration; correct its name, or add the host")
            }
            Self::Decommissioning(node) => write!(
                f,
                "{node} is being decommissioned, but by no known operation; recommission it, or take its removal over"
            ),
            Self::TooManyRemovals { hosts, allowed } => write!(
                f,
                "the desired members lack {}, but only {allowed} may still be removed within 24 hours; correct the list, or \
                 remove the nodes by hand",
                list(hosts)
            ),
            Self::Held { goal, token, .. } => write!(
                f,
                "a person has paused, stopped or undone the {goal}; to let the controller carry it out, have your \
                 service release the token {token}"
            ),
            Self::Stuck { operation, message, .. } => {
                write!(f, "operation {operation} keeps stopping: {message}; kwscale status says what to do")
            }
            Self::Unfinished { operation, goal, cures } if matches!(cures[..], [Cure::Undo(_)]) => write!(
                f,
                "the {goal} is unfinished ({operation}), and must not go on; end it with kwscale resume --undo"
            ),
            Self::Unfinished { operation, goal, .. } => write!(
                f,
                "the {goal} is unfinished ({operation}), and the controller does not resume it; kwscale status says \
                 what to do"
            ),
            Self::Damaged(id) => write!(
                f,
                "the journal {id} cannot be read; check by hand what its operation has changed, then move it elsewhere"
            ),
            Self::Failing { action: Some(action), error, .. } => {
                write!(f, "the decision '{action}' fails: {error}")
            }
            Self::Failing { action: None, error, .. } => write!(f, "cannot decide: {error}"),
            Self::DoesNotStart(host) => write!(
                f,
                "the node on {host} has repeatedly failed to start, and is left out for a day; read its log and fix the \
                 cause, or list another host in its place"
            ),
            Self::LateJoin { host, token } => write!(
                f,
                "a node has joined on {host} after the controller had given that host up, and is removed unless it is \
                 listed; to keep it, check its unit and your load balancer, and have your service release the token {token}"
            ),
            Self::ZoneMajority { goal, token } => write!(
                f,
                "since the {goal}, the failure of one zone can stop the cluster; swap a member of the largest zone for \
                 a host of the zone that has lost one, or have your service release the token {token}"
            ),
            Self::CountCrashed { node, token } => write!(
                f,
                "{node} went down while its rows were counted, so no change counts them again; follow \"A node \
                 keeps crashing\" in docs/power-cuts.md, and then have your service release the token {token}"
            ),
            Self::RepairHeldBack { node, host, crashed, token } => write!(
                f,
                "{} is lost, but its repair would count the rows of {crashed}, which a count has crashed; deal with \
                 {crashed} first, and then have your service release the token {token}",
                name_with_host(*node, host.as_ref())
            ),
            Self::RowsUnproven { goal, token, details } => write!(
                f,
                "{}; to clear only this alert, have your service release the token {token}",
                DoubtedRows::describe(goal, details)
            ),
            Self::StreamsEnded { streams, token } => write!(
                f,
                "a repair has ended the capture of streams: {}; to clear only this alert, have your service release the \
                 token {token}",
                Vec::from_iter(streams.iter().map(ToString::to_string)).join("; ")
            ),
            Self::FenceFailed(host) => write!(
                f,
                "the fence of {host} did not work, because its node still runs; find out what the fence has switched \
                 off, and cut the power of {host} by hand"
            ),
            Self::NotFenced { host, objection, diagnosis } => {
                write!(f, "{}. It is not fenced, because {objection}", diagnosis.advise(&[host]))
            }
            Self::LongMaintenance(host) => write!(
                f,
                "{host} has been down for maintenance for a day; start it again, or end the maintenance to have it replaced"
            ),
            Self::Down { node, others, .. } if !others.is_empty() => write!(
                f,
                "{node}, {} have been down in turn, so that one was nearly always missing; read their logs, and look \
                 for a common cause",
                list(others)
            ),
            Self::Down { node, host, diagnosis, .. } => {
                let name = name_with_host(*node, host.as_ref());
                write!(
                    f,
                    "{}. Put it into maintenance while you work on it, so that the controller leaves it alone",
                    diagnosis.advise(&[name])
                )
            }
            Self::Irreplaceable { node, host, diagnosis } => {
                let advice =
                    Adviser::SINGLE_REPLICA.advise(*diagnosis, &[name_with_host(*node, host.as_ref())]);
                write!(f, "{advice}; {NEEDS_EVERY_STORE}")
            }
            Self::UnknownMaintenance(host) => write!(
                f,
                "{host} is in maintenance, but not in the configuration; correct its name, or the machine that was \
                 meant may be fenced"
            ),
        }
    }
}

fn name_with_host(node: NodeId, host: Option<&HostName>) -> String {
    host.map_or_else(|| node.to_string(), |host| format!("{host} ({node})"))
}

fn list(items: &[impl ToString]) -> String {
    Vec::from_iter(items.iter().map(ToString::to_string)).join(", ")
}

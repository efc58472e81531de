//! The polls and actions that the state machine asks for, their results, and the events for the caller.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use crate::fact::Fact;
use crate::journal::{Act, End};
use crate::observation::{Reply, Service};
use crate::observe::inputs::Checks;
use crate::ports::{
    AuthorityFacts, BegunMark, BegunWork, CertificateFacts, CertifyHost, DecommissionStatus, Enqueued,
    Gateway, HostFacts, Means, PortErrorKind, ProcessState, Readiness, StopNode,
};
use crate::rows::Query;
use crate::topology::{Address, HostName, NodeId, RangeId, StoreId};
use crate::util::canonical;
use crate::util::schema::{self, ReadError};
use crate::warning::Warning;

/// Schema id of an event's JSON form.
pub const EVENT_SCHEMA: &str = "kwdb-scale.event/v1";

/// Extra time that a port gets after an action's deadline. After that the driver abandons the call.
pub(super) const ACT_MARGIN: SignedDuration = SignedDuration::from_secs(30);

/// An action, with the arguments that the ports need to perform it.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Order {
    /// The action.
    pub act: Act,
    /// The remaining node through which the action is performed.
    pub via: Gateway,
    /// A second remaining node, which must agree in an [`Act::Confirm`]. `None` for other actions, or if only
    /// one node remains.
    pub also: Option<Gateway>,
    /// The node to drain or stop.
    pub target: Option<StopNode>,
    /// The host whose certificates are installed, restored or cleaned up.
    pub certify: Option<CertifyHost>,
    /// Time limit.
    pub deadline: SignedDuration,
}

impl Order {
    pub(super) fn time_limit(&self) -> SignedDuration {
        self.deadline.saturating_add(ACT_MARGIN)
    }
}

/// A poll: everything to read from the cluster and the hosts in one round.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Look {
    /// Queries, each with the SQL address to run it on.
    pub asks: Vec<(Address, Query)>,
    /// Hosts to inspect.
    pub hosts: Vec<HostName>,
    /// Nodes whose process is checked.
    pub processes: Vec<StopNode>,
    /// The ended processes whose hosts are asked whether they were told to stop, by node, RPC address and start.
    pub shutdowns: Vec<(NodeId, Address, Timestamp)>,
    /// RPC addresses of nodes that are asked whether they are ready.
    pub ready: Vec<Address>,
    /// Certificates to inspect.
    pub certificates: Vec<CertifyHost>,
    /// If set, the CA is inspected and compared with the certificates on these hosts of members.
    pub authority: Option<Vec<HostName>>,
    /// Decommission status requests: the member to ask, and the nodes to ask about.
    pub statuses: Vec<(Gateway, Vec<NodeId>)>,
    /// Requests to start. They may outlast this poll: report each answer in the [`Looked`] of this poll or of
    /// a later one.
    pub nudges: Vec<Nudge>,
    /// The canary's queries. They may outlast this poll too, and replace those that are still running.
    pub probe: Option<Probe>,
    /// Actions with an unknown outcome. The poll checks whether they are still running.
    pub begun: Vec<(Act, Begun)>,
    /// Ranges whose nudges are to be cancelled, without an answer.
    pub cancelled: Vec<RangeId>,
    /// The longest time that the scans of an earlier poll took.
    pub longest_scan: SignedDuration,
    /// Those of `hosts` that are stated to be gone, and get only a short time to answer.
    pub gone_hosts: Vec<HostName>,
    /// Those of `hosts` whose node's log is read too.
    pub logs: Vec<HostName>,
    /// The members' hosts, each with the addresses of a new node to which it tries to connect. `hosts` has
    /// that node's host.
    pub inbound: BTreeMap<HostName, Vec<(Service, Address)>>,
    /// The checks to run on this poll. The driver gathers all their inputs, which replace `hosts` and
    /// `authority`.
    pub checks: Option<Box<Checks>>,
}

impl Look {
    /// Adds a query unless it is there already. Settings are read in one query.
    pub(super) fn add(&mut self, gateway: &Address, query: Query) {
        for (_, asked) in self.asks.iter_mut().filter(|(address, _)| address == gateway) {
            match (asked, &query) {
                (Query::Settings(names), Query::Settings(more)) => {
                    names.extend(more.iter().cloned());
                    return;
                }
                (asked, _) if *asked == query => return,
                _ => {}
            }
        }
        self.asks.push((gateway.clone(), query));
    }
}

/// An action whose outcome is unknown. The port that started it can check whether it is still running.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Begun {
    /// For [`DecommissionControl`](crate::ports::DecommissionControl).
    Mark(BegunMark),
    /// For [`NodeLifecycle`](crate::ports::NodeLifecycle).
    Work(BegunWork),
}

/// A request to process a range in a server's replicate queue.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Nudge {
    /// The member through which the request is sent.
    pub via: Gateway,
    /// The node that holds the range's lease.
    pub node: NodeId,
    /// The range.
    pub range: RangeId,
    /// Time limit.
    pub deadline: SignedDuration,
    /// The RPC address of `node`, if it must confirm first that it is the range's Raft leader.
    pub leader: Option<Address>,
}

/// The result of a [`Nudge`]: the server's answer, or the error.
pub(super) type Nudged = Result<Enqueued, (PortErrorKind, String)>;

/// The queries of one [`Reading`], each with its gateway.
pub(super) type Probe = Vec<(Address, Query)>;

pub(super) type Probed = Result<Reading, (PortErrorKind, String)>;

/// The latencies that the canary has measured in one go.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Reading {
    pub reads: Vec<SignedDuration>,
    /// Empty if they were not due.
    pub commits: Vec<(StoreId, SignedDuration)>,
    /// The statements of clients that the gateways were running.
    pub waiting_clients: u64,
}

/// The decommission status of nodes, or the error. `Ok(None)` if the port cannot read the status.
pub(super) type Statuses = Result<Option<Vec<DecommissionStatus>>, String>;

/// The results of a [`Look`].
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Looked {
    /// Replies to the queries, in order.
    pub replies: Vec<Reply>,
    /// Total duration of the scans of the meta ranges.
    pub scan_took: SignedDuration,
    /// Duration of the lease holder lookups, which contact each range.
    pub leases_took: SignedDuration,
    /// Facts of the inspected hosts.
    pub hosts: BTreeMap<HostName, Fact<HostFacts>>,
    /// Processes by node.
    pub processes: BTreeMap<NodeId, ProcessState>,
    /// `true` for each node whose host shows that its process was told to stop.
    pub shutdowns: BTreeMap<NodeId, bool>,
    /// Readiness that each node reports, by RPC address. `None` if the port cannot ask.
    pub ready: BTreeMap<Address, Fact<Option<Readiness>>>,
    /// Certificates by host.
    pub certificates: BTreeMap<HostName, Fact<CertificateFacts>>,
    /// Facts of the CA.
    pub authority: Option<Fact<AuthorityFacts>>,
    /// The method that the port uses to decommission nodes.
    pub means: Option<Means>,
    /// Hosts where a systemd unit or a container owns the node's process.
    pub owned: BTreeSet<HostName>,
    /// Decommission statuses, by the SQL address of the member that was asked.
    pub statuses: Vec<(Address, Statuses)>,
    /// `true` if the servers' replicate queues are accessible.
    pub can_nudge: bool,
    /// The answers to nudges that have arrived since the last poll.
    pub nudged: Vec<(RangeId, Nudged)>,
    /// The result of a [`Look::probe`], if it has arrived since the last poll.
    pub probed: Option<Probed>,
    /// Shortest response time of a liveness query, which costs the server almost nothing.
    pub quickest: Option<SignedDuration>,
    /// For each action in [`Look::begun`], a description of what is still running, or `Known(None)` if
    /// nothing is.
    pub begun: Vec<(Act, Fact<Option<String>>)>,
}

/// The reason for a wait during which data moves as expected.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case", tag = "kind")]
#[non_exhaustive]
pub enum WaitReason {
    /// Replicas have yet to move off these nodes.
    Replicas {
        /// The leaving nodes.
        nodes: Vec<NodeId>,
        /// Number of replicas on them.
        left: u64,
    },
    /// Ranges and leases have yet to move to these nodes.
    Spread {
        /// The new nodes, by host.
        nodes: BTreeMap<HostName, NodeId>,
    },
}

/// The cause of a sleep between two polls.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Wait {
    For(String),
    /// The same, while a member is down.
    WithoutMember(String),
    Moves(WaitReason),
}

impl Wait {
    pub(super) fn describe(&self) -> String {
        match self {
            Self::For(what) | Self::WithoutMember(what) => what.clone(),
            Self::Moves(reason) => reason.to_string(),
        }
    }

    pub(super) fn into_event(self, until: Timestamp) -> Progress {
        match self {
            Self::For(waiting_for) => Progress::Waiting { waiting_for, until, lacks_member: false },
            Self::WithoutMember(waiting_for) => Progress::Waiting { waiting_for, until, lacks_member: true },
            Self::Moves(reason) => Progress::WaitReason { reason },
        }
    }
}

/// An event that reports the progress of an operation to the caller.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "snake_case", tag = "event")]
#[non_exhaustive]
pub enum Progress {
    /// A step begins.
    StepStarted {
        /// Its number, from 1.
        step: usize,
        /// Total number of steps.
        of: usize,
        /// Description of the step.
        what: String,
    },
    /// An action is about to be performed.
    Acting {
        /// The action.
        act: Act,
    },
    /// Replicas are moving off leaving nodes.
    Replicas {
        /// Number of replicas left on all leaving nodes, according to the range descriptors.
        left: u64,
        /// The highest number of replicas that were left during the step.
        of: u64,
        /// Replicas moved per minute, over the last few minutes.
        per_minute: f64,
        /// Estimate of the time left; unknown until something moved.
        eta: Option<SignedDuration>,
    },
    /// The operation is waiting.
    Waiting {
        /// Description of what it waits for.
        waiting_for: String,
        /// Time of the next poll.
        until: Timestamp,
        /// `true` if a member is down, so that nobody can tell how long the wait lasts.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        lacks_member: bool,
    },
    /// A message for the user.
    Note {
        /// One line.
        text: String,
    },
    /// A step is complete and verified.
    StepDone {
        /// Its number, from 1.
        step: usize,
        /// The evidence.
        note: String,
    },
    /// The operation ended or stopped.
    Ended {
        /// The result.
        end: End,
    },
    /// Ranges are moving to new nodes.
    Spread {
        /// Ranges that the new nodes have.
        ranges: u64,
        /// Ranges that the new nodes will have once the spread is even.
        of: u64,
        /// Estimate of the time until the wait ends; unknown until the spread is nearly even.
        eta: Option<SignedDuration>,
    },
    /// The operation is waiting, and data moves as expected. Sent in place of [`Waiting`](Self::Waiting).
    WaitReason {
        /// The reason.
        reason: WaitReason,
    },
    /// Data is moving off leaving nodes. Sent in addition to [`Replicas`](Self::Replicas) when the size is
    /// known.
    Bytes {
        /// Bytes that are left to send, on all leaving nodes together. Relational data counts uncompressed.
        left: u64,
        /// The most that were left in this run.
        of: u64,
        /// Estimate of the time left.
        eta: Option<SignedDuration>,
    },
    /// A fact for verbose displays and logs.
    Detail {
        /// One line.
        text: String,
    },
    /// The part of the preceding [`Bytes`](Self::Bytes) that is time-series data, if the nodes had any. The
    /// rest is relational.
    TimeSeriesBytes {
        /// Bytes that are left to send.
        left: u64,
        /// The most that were left in this run.
        of: u64,
        /// `true` if their compression is unknown, so that far less may be sent.
        is_upper_bound: bool,
    },
    /// Something that a person should know.
    Warning {
        /// The warning.
        warning: Warning,
        /// `false` if the evidence of the step or the result tells the same, so that a display can skip it.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        stands_alone: bool,
    },
    /// The rows of all time-series ranges are being compared, before the operation copies any. Sent every two
    /// seconds.
    Comparing {
        /// The ranges that were counted. One with a difference is counted in four rounds, and each adds a quarter.
        counted: usize,
        /// The number of time-series ranges.
        of: usize,
        /// Estimate of the time until all are counted.
        eta: Option<SignedDuration>,
    },
    /// The progress of the whole operation, with its comparisons and its fixed waits. The crate `kwdb-scale` sends
    /// it, at most every two seconds.
    Overall {
        /// The part that is done, from 0 to 1. It never falls.
        fraction: f64,
        /// Estimate of the time until the operation ends. `None` if there is no forecast.
        eta: Option<SignedDuration>,
    },
}

impl Progress {
    /// Creates the event for a warning that nothing else tells.
    pub fn warning(warning: Warning) -> Self {
        Self::Warning { warning, stands_alone: true }
    }

    /// Creates the event for a warning that the evidence of the step or the result repeats.
    pub(super) fn warning_in_result(warning: Warning) -> Self {
        Self::Warning { warning, stands_alone: false }
    }

    /// Serializes the event as one line of canonical JSON, with its schema ([`EVENT_SCHEMA`]) and without a
    /// newline.
    ///
    /// # Errors
    /// A value that cannot be written as JSON.
    ///
    /// ```
    /// # use kwdb_scale_core::execute::Progress;
    /// let line = Progress::Note { text: "all is well".into() }.to_json()?;
    /// assert_eq!(line, r#"{"event":"note","schema":"kwdb-scale.event/v1","text":"all is well"}"#);
    /// assert!(Progress::from_json(&line.replace("v1", "v2")).is_err());
    /// # Ok::<(), serde_json::Error>(())
    /// ```
    pub fn to_json(&self) -> Result<String, serde_json::Error> {
        let mut value = serde_json::to_value(self)?;
        if let Some(object) = value.as_object_mut() {
            object.insert("schema".into(), EVENT_SCHEMA.into());
        }
        canonical::to_string(&value)
    }

    /// Parses the output of [`to_json`](Self::to_json).
    ///
    /// # Errors
    /// [`ReadError`] if the text has another major version or is not an event.
    pub fn from_json(text: &str) -> Result<Self, ReadError> {
        schema::read(text, EVENT_SCHEMA)
    }
}

/// Returns `true` if the query scans the meta ranges, which is slow in a large cluster.
pub(super) fn scans_ranges(query: &Query) -> bool {
    matches!(query, Query::Ranges | Query::ReplicaCounts(_) | Query::RangesOn { .. })
}

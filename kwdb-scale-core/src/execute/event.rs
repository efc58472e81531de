//! What goes into the machine and what comes out of it.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use crate::assess::When;
use crate::canonical;
use crate::fact::Fact;
use crate::journal::{Act, ActResult, Cancel, End, Record};
use crate::observation::Reply;
use crate::ports::{
    AuthorityFacts, BegunMark, BegunWork, CertificateFacts, CertifyHost, DecommissionStatus, Enqueued,
    Gateway, HostFacts, Means, PortErrorKind, ProcessState, Readiness, StopNode,
};
use crate::request::Request;
use crate::rows::Query;
use crate::schema::{self, ReadError};
use crate::topology::{Address, HostName, NodeId, RangeId};

/// Schema id of an event's JSON form.
pub const EVENT_SCHEMA: &str = "kwdb-scale.event/v1";

/// Something that happened outside.
#[derive(Clone, Debug, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "there is one at a time, and nearly always it is the largest")]
pub enum Event {
    /// Begin, or go on after a replay.
    Start,
    /// What a [`Look`] brought.
    Looked(Looked),
    /// What an act brought.
    Acted(ActResult),
    /// A sleep ended.
    Woke,
    /// The caller gives up.
    Cancel(Cancel),
}

/// Something that the driver has to do, in order. At most the last of a batch waits for an [`Event`].
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Make a record durable. When that fails nothing that follows may be done.
    Record(Record),
    /// Tell the caller.
    Notify(Progress),
    /// Read; answered by [`Event::Looked`].
    Look(Look),
    /// Change something; answered by [`Event::Acted`].
    Act(Box<Order>),
    /// Wait; answered by [`Event::Woke`].
    Sleep {
        /// Until when.
        until: Timestamp,
        /// What is waited for.
        waiting_for: String,
    },
}

/// A port that keeps the deadline it is given answers before this much more has gone by; one that does not is left.
pub(super) const ACT_MARGIN: SignedDuration = SignedDuration::from_secs(30);

/// An act with all that the ports need to do it.
#[derive(Clone, Debug, PartialEq)]
pub struct Order {
    /// The act.
    pub act: Act,
    /// The node that stays, through which it is done.
    pub via: Gateway,
    /// Another one that is to say the same, for a confirmation; `None` where only one stays.
    pub also: Option<Gateway>,
    /// The node to drain or stop.
    pub target: Option<StopNode>,
    /// The host whose certificates are made, put back or cleaned up after.
    pub certify: Option<CertifyHost>,
    /// How long it may take.
    pub deadline: SignedDuration,
}

/// What is to be read.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Look {
    /// Questions with the SQL address to ask.
    pub asks: Vec<(Address, Query)>,
    /// Hosts to look at.
    pub hosts: Vec<HostName>,
    /// Processes to look for.
    pub processes: Vec<StopNode>,
    /// RPC addresses of nodes that are asked whether they are ready.
    pub ready: Vec<Address>,
    /// Certificates to look at.
    pub certificates: Vec<CertifyHost>,
    /// Whether to look at the authority that issues certificates, and what it is compared with on these hosts of
    /// members.
    pub authority: Option<Vec<HostName>>,
    /// Nodes whose status the server is asked for, by the member through which it is asked.
    pub statuses: Vec<(Gateway, Vec<NodeId>)>,
    /// Requests to start. They may outlast this look: report each answer in the [`Looked`] of this look or of a later one.
    pub nudges: Vec<Nudge>,
    /// How many of these may be under way at once.
    pub nudges_at_once: usize,
    /// Acts that were begun and whose end is not known: whether they still go on.
    pub begun: Vec<(Act, Begun)>,
    /// Ranges whose nudges are to be cancelled, without an answer.
    pub cancelled: Vec<RangeId>,
    /// The longest time that the scans of an earlier look took.
    pub(crate) longest_scan: SignedDuration,
    /// Those of `hosts` whose node's log is read too.
    pub(crate) logs: Vec<HostName>,
    /// For some of `hosts`, a member's host and the brpc address to which it tries to connect.
    pub(crate) brpc: BTreeMap<HostName, (HostName, Address)>,
    /// The checks that judge this poll. Our driver gathers all their inputs, which replace `hosts` and `authority`.
    pub(crate) checks: Option<Box<Checks>>,
}

/// A run of the checks of one moment.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Checks {
    pub when: When,
    pub request: Request,
    /// The nodes that were stopped gracefully, according to the plan.
    pub stopped: BTreeSet<NodeId>,
}

impl Look {
    /// Adds a query unless it is there already. Settings are read in one query.
    pub(super) fn add(&mut self, gateway: &Address, query: Query) {
        for (_, asked) in self.asks.iter_mut().filter(|(asked, _)| asked == gateway) {
            match (asked, &query) {
                (Query::Settings(names), Query::Settings(more)) => return names.extend(more.iter().cloned()),
                (asked, _) if *asked == query => return,
                _ => {}
            }
        }
        self.asks.push((gateway.clone(), query));
    }
}

/// An act whose outcome is unknown; the port that began it can tell whether it goes on.
#[derive(Clone, Debug, PartialEq)]
pub enum Begun {
    /// For [`DecommissionControl`](crate::ports::DecommissionControl).
    Mark(BegunMark),
    /// For [`NodeLifecycle`](crate::ports::NodeLifecycle).
    Work(BegunWork),
}

/// A range that a server is to look at, through its replicate queue.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Nudge {
    /// The member through which it is asked.
    pub via: Gateway,
    /// The node that holds the range's lease.
    pub node: NodeId,
    /// The range.
    pub range: RangeId,
    /// How long it may take.
    pub deadline: SignedDuration,
}

/// What became of a [`Nudge`]: the server's answer, or why there is none.
pub type Nudged = Result<Enqueued, (PortErrorKind, String)>;

/// What the server says of nodes, `None` where the port has no such question; or why there is no answer.
pub type Statuses = Result<Option<Vec<DecommissionStatus>>, String>;

/// What was read.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Looked {
    /// Answers in the order of the questions.
    pub replies: Vec<Reply>,
    /// How long the scans of the meta ranges took together.
    pub scan_took: SignedDuration,
    /// How long it took to look lease holders up, which asks each range.
    pub leases_took: SignedDuration,
    /// Hosts.
    pub hosts: BTreeMap<HostName, Fact<HostFacts>>,
    /// Processes by node.
    pub processes: BTreeMap<NodeId, ProcessState>,
    /// What nodes say of themselves by their RPC address; `None` where the port cannot ask.
    pub ready: BTreeMap<Address, Fact<Option<Readiness>>>,
    /// Certificates by host.
    pub certificates: BTreeMap<HostName, Fact<CertificateFacts>>,
    /// The authority that issues certificates.
    pub authority: Option<Fact<AuthorityFacts>>,
    /// With what nodes are marked, as the port says.
    pub means: Option<Means>,
    /// Hosts where a node is stopped by what owns its process, as the port says.
    pub owned: BTreeSet<HostName>,
    /// What the server says of nodes, by the SQL address of the member that was asked.
    pub statuses: Vec<(Address, Statuses)>,
    /// Whether servers can be asked to look at ranges at all.
    pub can_nudge: bool,
    /// The answers to nudges that have arrived since the last look.
    pub nudged: Vec<(RangeId, Nudged)>,
    /// The quickest answer to a question about liveness, which costs the server next to nothing.
    pub quickest: Option<SignedDuration>,
    /// What still goes on of each act that was asked about, for people; known `None` when it is over.
    pub begun: Vec<(Act, Fact<Option<String>>)>,
}

/// The reason for a wait during which data moves as expected.
///
/// Its `Display` form is the text of the [`Progress::Waiting`] events that it explains.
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

/// What the caller is told while an operation runs.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "snake_case", tag = "event")]
#[non_exhaustive]
pub enum Progress {
    /// A step begins.
    StepStarted {
        /// Its number, from 1.
        step: usize,
        /// How many there are.
        of: usize,
        /// What it does.
        what: String,
    },
    /// An act is about to be done.
    Acting {
        /// The act.
        act: Act,
    },
    /// Replicas are moving off leaving nodes.
    Replicas {
        /// Replicas left by range descriptors, all leaving nodes together.
        left: u64,
        /// The highest number of replicas that were left during the step.
        of: u64,
        /// Moved per minute, over the last minutes.
        per_minute: f64,
        /// Estimate of the time left; unknown until something moved.
        eta: Option<SignedDuration>,
    },
    /// Something is waited for.
    Waiting {
        /// What.
        waiting_for: String,
        /// When it is looked at again.
        until: Timestamp,
    },
    /// Something worth knowing.
    Note {
        /// One line.
        text: String,
    },
    /// A step's end condition is proven.
    StepDone {
        /// Its number, from 1.
        step: usize,
        /// What proves it.
        note: String,
    },
    /// The operation ended or stopped.
    Ended {
        /// How.
        end: End,
    },
    /// Ranges are moving to new nodes.
    Spread {
        /// Ranges that the new nodes have.
        ranges: u64,
        /// Ranges that they have once the spread is even.
        of: u64,
    },
    /// The typed reason for the [`Waiting`](Self::Waiting) events that follow with the same text. Sent when it changes.
    WaitReason {
        /// The reason.
        reason: WaitReason,
    },
    /// Data is moving off leaving nodes. Sent in addition to [`Replicas`](Self::Replicas) when the size is known.
    Bytes {
        /// Uncompressed bytes that are left, on all leaving nodes together.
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
}

impl Progress {
    /// Returns `true` if a wait is only for what [`Progress::Replicas`] or [`Progress::Spread`] counts, such as `31 replicas to move`.
    #[deprecated(note = "use `Progress::WaitReason`")]
    pub fn is_count(waiting_for: &str) -> bool {
        let words = waiting_for.trim_start_matches(|c: char| c.is_ascii_digit() || c == ' ');
        ["replicas to ", "replica to ", "an even spread: "].iter().any(|count| words.starts_with(count))
    }

    /// One line of JSON without a newline, in canonical form, with its schema ([`EVENT_SCHEMA`]).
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

    /// Reads what [`to_json`](Self::to_json) wrote.
    ///
    /// # Errors
    /// [`ReadError`]: another major version, or no event.
    pub fn from_json(text: &str) -> Result<Self, ReadError> {
        schema::read(text, EVENT_SCHEMA)
    }
}

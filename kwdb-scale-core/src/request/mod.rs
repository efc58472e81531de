//! Requests for a membership change: the goal, the inventory of hosts, and the options.

pub mod change;
mod rate;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};

use crate::hook::Hook;
pub use crate::request::rate::{Rate, RateError};
use crate::topology::{Address, HostName, NodeId};

/// The name of the risk that [`Streams::Ignore`] accepts.
pub const STREAMS_RISK: &str = "streams";
/// The name of the risk that [`ShortReplicas::Ignore`] accepts.
pub const SHORT_REPLICAS_RISK: &str = "replica-rows";

/// A request for a membership change.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Request {
    /// The change to make.
    pub operation: Goal,
    /// The hosts known to the caller.
    pub inventory: Inventory,
    /// Options for the change.
    pub options: Options,
}

impl Request {
    /// Returns this request for another goal, with the options that apply to that.
    pub(crate) fn with_goal(&self, operation: Goal) -> Self {
        let options = self.options.clone().for_goal(&operation);
        Self { operation, inventory: self.inventory.clone(), options }
    }

    /// Returns `true` if the caller accepts the [risk](crate::assess::risks) that is named after this check.
    pub fn accepts(&self, check: &str) -> bool {
        self.options.accepted.contains(check) && self.operation.has_risk(check)
    }

    /// Returns `true` if the leaving nodes are marked already, and the operation adopts their mark.
    pub fn takes_over(&self) -> bool {
        self.options.take_over && matches!(self.operation, Goal::ScaleIn { .. })
    }

    /// Returns `true` if the certificate authority (CA) matters to this request: either certificates are to
    /// be created, or nodes may leave whose hosts could hold the only copy of the CA's key.
    pub fn concerns_authority(&self) -> bool {
        !self.options.certificates.is_present() || !matches!(self.operation, Goal::ScaleOut { .. })
    }

    /// Returns how many of `leaving` nodes leave at a time, at least one.
    pub fn at_a_time(&self, leaving: usize) -> usize {
        // Dead nodes are marked in one call, and those of a take-over are marked already.
        if self.operation.is_repair() || self.takes_over() {
            return leaving.max(1);
        }
        if self.options.batch.is_none() && self.operation.is_one_by_one() {
            return 1;
        }
        self.options.at_a_time(leaving)
    }
}

/// The kinds of membership change.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Goal {
    /// Start a node on each host. The nodes join one after another.
    ScaleOut {
        /// The hosts, in the order in which they join.
        hosts: Vec<HostName>,
    },
    /// Decommission these nodes, then stop them. All are marked in one command unless a
    /// [batch](Options::batch) size is set.
    ScaleIn {
        /// The nodes that leave.
        nodes: Vec<NodeRef>,
    },
    /// Add nodes on `hosts` first, then decommission `nodes`.
    Replace {
        /// The nodes that leave.
        nodes: Vec<NodeRef>,
        /// The hosts that take their place.
        hosts: Vec<HostName>,
    },
    /// Add and remove nodes until the members are exactly the nodes on these hosts. The plan is empty if they
    /// already are.
    Reach {
        /// The hosts of the desired members.
        members: Vec<HostName>,
    },
    /// Remove dead nodes. With this request the caller confirms that their machines will not return.
    ///
    /// The request must name all dead nodes of the cluster, and they are marked in one call. Nothing is
    /// drained or stopped, so [`finish`](Options::finish), [`drain`](Options::drain) and
    /// [`batch`](Options::batch) have no effect.
    ScaleInGone {
        /// The dead nodes.
        nodes: Vec<NodeRef>,
    },
    /// Add nodes on `hosts` first, then remove dead nodes as [`ScaleInGone`](Self::ScaleInGone) does. This is
    /// the only way to remove them if fewer than 3 live members would remain.
    ///
    /// A new host may reuse the address of one of the dead nodes.
    ReplaceGone {
        /// The dead nodes.
        nodes: Vec<NodeRef>,
        /// The hosts that take their place.
        hosts: Vec<HostName>,
    },
    /// Replace nodes one by one: a host joins, a node leaves, and so on. The cluster never grows by more than
    /// one node. Each node needs a host of its own.
    ///
    /// The node with the lowest id leaves first. Each round takes a host with the locality of its node if there is
    /// one, and otherwise the hosts keep their order.
    ///
    /// If a [batch](Options::batch) size is set, that many hosts join and that many nodes leave at a time.
    ReplaceOneByOne {
        /// The nodes that leave.
        nodes: Vec<NodeRef>,
        /// The hosts that take their place.
        hosts: Vec<HostName>,
    },
    /// Like [`Reach`](Self::Reach), but nodes join and leave as in
    /// [`ReplaceOneByOne`](Self::ReplaceOneByOne).
    ReachOneByOne {
        /// The hosts of the desired members.
        members: Vec<HostName>,
    },
}

impl Goal {
    /// No short replica refuses a repair, so it has no such risk to accept.
    pub(crate) fn has_risk(&self, check: &str) -> bool {
        !self.is_repair() || check != SHORT_REPLICAS_RISK
    }

    /// Returns `true` if the caller confirms that the machines of the leaving nodes will not return.
    pub fn is_repair(&self) -> bool {
        matches!(self, Self::ScaleInGone { .. } | Self::ReplaceGone { .. })
    }

    /// Returns `true` if joins and removals alternate, instead of all nodes joining first.
    pub fn is_one_by_one(&self) -> bool {
        matches!(self, Self::ReplaceOneByOne { .. } | Self::ReachOneByOne { .. })
    }

    /// Returns this goal with joins and removals alternating. Any goal but a replacement of live nodes or a list of
    /// members stays as it is.
    #[must_use]
    pub fn one_by_one(&self) -> Self {
        match self.clone() {
            Self::Replace { nodes, hosts } => Self::ReplaceOneByOne { nodes, hosts },
            Self::Reach { members } => Self::ReachOneByOne { members },
            other => other,
        }
    }

    /// Returns the nodes that are named as leaving. Empty for [`Reach`](Self::Reach), which names none.
    pub fn leaving(&self) -> &[NodeRef] {
        match self {
            Self::ScaleIn { nodes }
            | Self::Replace { nodes, .. }
            | Self::ScaleInGone { nodes }
            | Self::ReplaceGone { nodes, .. }
            | Self::ReplaceOneByOne { nodes, .. } => nodes,
            Self::ScaleOut { .. } | Self::Reach { .. } | Self::ReachOneByOne { .. } => &[],
        }
    }

    /// Returns the hosts that are named as joining. Empty for [`Reach`](Self::Reach), whose hosts may be
    /// members already.
    pub fn joining(&self) -> &[HostName] {
        match self {
            Self::ScaleOut { hosts }
            | Self::Replace { hosts, .. }
            | Self::ReplaceGone { hosts, .. }
            | Self::ReplaceOneByOne { hosts, .. } => hosts,
            Self::ScaleIn { .. }
            | Self::ScaleInGone { .. }
            | Self::Reach { .. }
            | Self::ReachOneByOne { .. } => &[],
        }
    }

    /// Returns this goal with its hosts in the order of `joining`.
    pub(crate) fn joining_in_order(&self, joining: &[HostName]) -> Self {
        let mut goal = self.clone();
        if let Self::ReplaceOneByOne { hosts, .. } | Self::ReachOneByOne { members: hosts } = &mut goal {
            hosts.sort_by_key(|host| joining.iter().position(|other| other == host));
        }
        goal
    }

    /// Returns the hosts of the desired members, if the goal names them.
    pub fn members(&self) -> Option<&[HostName]> {
        match self {
            Self::Reach { members } | Self::ReachOneByOne { members } => Some(members),
            _ => None,
        }
    }
}

/// A reference to a node, by its id or by its host.
#[derive(Clone, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeRef {
    /// The node's id.
    Id(NodeId),
    /// The name of the node's host in the inventory.
    Host(HostName),
}

impl NodeRef {
    /// Parses a number as a node id, and any other text as a host name.
    pub fn parse(text: &str) -> Self {
        match text.parse::<u32>() {
            Ok(id) => Self::Id(NodeId(id)),
            Err(_) => Self::Host(HostName::new(text)),
        }
    }
}

/// Converts with [`NodeRef::parse`].
impl From<&str> for NodeRef {
    fn from(text: &str) -> Self {
        Self::parse(text)
    }
}

/// Converts with [`NodeRef::parse`].
impl From<String> for NodeRef {
    fn from(text: String) -> Self {
        Self::parse(&text)
    }
}

/// Converts with [`NodeRef::parse`].
impl From<&String> for NodeRef {
    fn from(text: &String) -> Self {
        Self::parse(text)
    }
}

impl From<&HostName> for NodeRef {
    fn from(host: &HostName) -> Self {
        Self::Host(host.clone())
    }
}

impl From<NodeId> for NodeRef {
    fn from(id: NodeId) -> Self {
        Self::Id(id)
    }
}

impl From<HostName> for NodeRef {
    fn from(host: HostName) -> Self {
        Self::Host(host)
    }
}

impl fmt::Display for NodeRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Id(id) => write!(f, "node {}", id.0),
            Self::Host(host) => write!(f, "host {host}"),
        }
    }
}

/// The hosts known to the caller.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct Inventory {
    /// The hosts, by name.
    pub hosts: BTreeMap<HostName, InventoryHost>,
    /// Host that runs cluster commands when no member's host can.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub control: Option<HostName>,
    /// Host that has the private key of the cluster's CA, if the caller has configured one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority: Option<HostName>,
    /// `true` if the caller knows that none of the hosts has the CA's key, or that the cluster is insecure
    /// and has no CA. Used only if no [CA is inspected](crate::observation::Observation::authority). The
    /// removal of a host that cannot be inspected is refused as long as that host may hold the only copy of
    /// the key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub authority_elsewhere: bool,
}

/// The addresses of a host, as the planner needs them.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct InventoryHost {
    /// The RPC address that its node advertises.
    pub address: Address,
    /// The SQL address that its node advertises, or `None` if it equals the RPC address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sql_address: Option<Address>,
    /// The brpc address that its node advertises, if the caller knows it. The cluster does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub brpc_address: Option<Address>,
}

impl Inventory {
    /// Returns the host whose node advertises `address`.
    pub fn host_at(&self, address: &Address) -> Option<&HostName> {
        self.hosts.iter().find(|(_, h)| h.address == *address).map(|(name, _)| name)
    }
}

/// Handling of `kv.allocator.ts_consider_rebalance.enabled` (see "Data Redistribution" in KWDB's manual).
///
/// The setting affects only the rebalancing of time-series ranges, not decommissioning, repair or relational
/// ranges.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Redistribution {
    /// Leave the setting unchanged.
    #[default]
    Leave,
    /// Set it to false and do not restore it.
    Off,
    /// Set it to false during the operation, then restore the previous value.
    OffDuring,
}

/// The last step of a scale-in. KWDB's manual makes stopping the node optional.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Finish {
    /// Stop the process of the decommissioned node. Its final state is Removed.
    #[default]
    Stop,
    /// Leave the decommissioned node running. Its final state is Drained, and it still serves SQL.
    LeaveDrained,
}

/// Handling of data that a removed node left on a joining host. KWDB's manual says: "you must first clear its
/// data directory and rejoin it as a new node".
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum OldData {
    /// Refuse the host.
    #[default]
    Refuse,
    /// Rename each directory in place to `<directory>.node-<id of the removed node>`, appending a number if
    /// that name exists. No data is lost.
    MoveAside,
    /// Delete the contents of the directories.
    Delete,
}

/// Source of the certificates for hosts that join a secure cluster.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, Hash, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Certificates {
    /// The certificates are already installed.
    #[default]
    Present,
    /// Create them on the machine that has the CA's private key, then install them. The key stays on that
    /// machine.
    Issue,
    /// Follow KWDB's manual: copy `kaiwudb_certs.tar.gz`, which contains the CA's private key, to the host
    /// and create them there.
    Archive,
}

impl Certificates {
    /// Returns `true` if the certificates are already installed.
    pub fn is_present(&self) -> bool {
        *self == Self::Present
    }
}

impl fmt::Display for Certificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Present => "present",
            Self::Issue => "issue",
            Self::Archive => "archive",
        })
    }
}

/// Controls when servers are asked to process ranges ahead of their scanner. This applies to the ranges of
/// leaving nodes, to ranges that need another replica because a node joined, and to the wait for balance.
///
/// A store's scanner visits its ranges slowly, so with little data a change spends nearly all its time
/// waiting for it. The pace changes only the timing: the allocator still decides which replicas move, and
/// where. Without a [`ReplicateQueue`](crate::ports::ReplicateQueue), every pace behaves like
/// `Server`.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Pace {
    /// Never ask. This is the pace that KWDB documents.
    Server,
    /// Ask for large ranges while a store that could receive one is idle. Ask for small ranges when few are
    /// left, or when they move at less than half the earlier rate. If time-series ranges cannot be requested,
    /// as before V3.2.0, the wait for balance asks only after the new nodes have their share of those.
    Tail,
    /// Ask from the start. If time-series ranges cannot be requested, new nodes then get fewer of them,
    /// because balancing ends sooner.
    Full,
    /// Ask from the start, for as many ranges at once as the clients' latency allows. Large relational ranges
    /// also get a higher rate, unless a person has chosen one. While the latency is unknown, this behaves like
    /// `Server`. If time-series ranges cannot be requested, the wait for balance is that of `Tail`.
    #[default]
    Adaptive,
}

/// Handling of a change while a stream is enabled.
///
/// A stream captures only rows inserted through the nodes that were running when it was enabled, and stopping
/// one of those nodes ends the capture. The target table then misses rows. Source tables are not affected.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Streams {
    /// Refuse the change. The removal of [gone](Goal::is_repair) nodes only warns, because a repair must not
    /// wait.
    #[default]
    Refuse,
    /// Continue with a warning. This is a spelling of accepting the risk `streams`.
    Ignore,
}

/// Handling of a change while a time-series replica [lacks rows](crate::comparison).
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ShortReplicas {
    /// Refuse the change, unless it is the cure. A repair only warns.
    #[default]
    Refuse,
    /// Continue with a warning. The change may delete the last copy of those rows. This is a spelling of
    /// accepting the risk `replica-rows`.
    Ignore,
}

/// Selects the member whose installation is copied to a bare host.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Install {
    /// Any remaining member with the same architecture and system release.
    LikeAnyMember,
    /// The member on this host.
    Like(HostName),
}

/// The choices of a request. They are part of its plan, and of that plan's id.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Options {
    /// Time-series redistribution.
    pub redistribution: Redistribution,
    /// The last step of a scale-in.
    pub finish: Finish,
    /// If `true`, a scale-out waits once, at the end, until the ranges are balanced.
    pub await_balance: bool,
    /// If `true`, a decommissioned node is drained (`node drain`) in a separate step before it is stopped.
    pub drain: bool,
    /// Handling of a removed node's data on a joining host. Any value but `Refuse` requires the nodes to be
    /// [safe to wipe](crate::safety::safe_to_wipe_with), and requires the caller's
    /// [consent](crate::plan::Plan::consent).
    pub old_data: OldData,
    /// Source of the certificates for joining hosts.
    pub certificates: Certificates,
    /// Pace at which servers move ranges.
    pub pace: Pace,
    /// Maximum number of nodes to decommission and stop at a time. `None` handles all of them together. The
    /// planner [lowers it](crate::assess::for_observation) to fewer nodes than a time-series range has replicas.
    ///
    /// Decommissioning nodes together takes fewer moves and less time, because no replica moves to a node
    /// that leaves later. Smaller batches spread the load over time, and are the only way to throttle the
    /// movement of time-series ranges.
    pub batch: Option<NonZeroU32>,
    /// If set, KWDB is installed on joining hosts that do not have it.
    pub install: Option<Install>,
    /// If set, KWDB's rate limits for copies have this value during the operation.
    pub rate: Option<Rate>,
    /// The hooks for which the plan has steps.
    pub hooks: BTreeSet<Hook>,
    /// If `true`, a scale-in adopts the mark that its nodes already have. The caller confirms that no other
    /// run is working on them.
    pub take_over: bool,
    /// If `true`, the caller confirms that the machines of dead nodes that [`Goal::Reach`] does not list will
    /// not return. See [`for_observation`](crate::assess::for_observation).
    pub unlisted_gone: bool,
    /// The names of the [risks](crate::assess::risks) that the caller accepts.
    pub accepted: BTreeSet<String>,
}

impl Options {
    /// Drops the installation, the confirmations and the risks that do not apply to `goal`.
    #[must_use]
    pub fn for_goal(mut self, goal: &Goal) -> Self {
        if matches!(goal, Goal::ScaleIn { .. } | Goal::ScaleInGone { .. }) {
            self.install = None;
        }
        self.take_over &= matches!(goal, Goal::ScaleIn { .. });
        // Only a goal that lists all members has unlisted nodes.
        self.unlisted_gone &= goal.members().is_some();
        self.accepted.retain(|check| goal.has_risk(check));
        self
    }

    /// Accepts the risk `streams`, or withdraws that.
    #[must_use]
    pub fn streams(self, streams: Streams) -> Self {
        self.accept_if(streams == Streams::Ignore, STREAMS_RISK)
    }

    /// Accepts the risk `replica-rows`, or withdraws that.
    #[must_use]
    pub fn short_replicas(self, short_replicas: ShortReplicas) -> Self {
        self.accept_if(short_replicas == ShortReplicas::Ignore, SHORT_REPLICAS_RISK)
    }

    fn accept_if(mut self, is_accepted: bool, risk: &str) -> Self {
        if is_accepted {
            self.accepted.insert(risk.to_owned());
        } else {
            self.accepted.remove(risk);
        }
        self
    }

    /// Returns how many of `leaving` nodes leave at a time, at least one.
    pub fn at_a_time(&self, leaving: usize) -> usize {
        let asked = self.batch.and_then(|n| usize::try_from(n.get()).ok());
        asked.unwrap_or(leaving).min(leaving).max(1)
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            redistribution: Redistribution::Leave,
            finish: Finish::Stop,
            await_balance: true,
            drain: false,
            old_data: OldData::Refuse,
            certificates: Certificates::Present,
            pace: Pace::default(),
            batch: None,
            install: None,
            rate: None,
            hooks: BTreeSet::new(),
            take_over: false,
            unlisted_gone: false,
            accepted: BTreeSet::new(),
        }
    }
}

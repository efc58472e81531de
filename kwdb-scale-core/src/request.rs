//! What the caller wants: the goal, the inventory of hosts, and the choices the KWDB page leaves open.

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};

use crate::topology::{Address, HostName, NodeId};

/// A membership change that is asked for.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Request {
    /// What to do.
    pub operation: Goal,
    /// The hosts that the caller knows.
    pub inventory: Inventory,
    /// The choices.
    #[serde(default)]
    pub options: Options,
}

impl Request {
    /// Whether it matters who issues certificates: they are asked for, or nodes leave, whose hosts may hold the only key of the
    /// cluster's authority.
    pub fn concerns_authority(&self) -> bool {
        !self.options.certificates.is_present() || !matches!(self.operation.base(), Goal::ScaleOut { .. })
    }

    /// Returns how many of `leaving` nodes leave at a time, at least one.
    pub fn at_a_time(&self, leaving: usize) -> usize {
        match self.options.batch {
            // The mark of dead nodes is set in one call.
            _ if self.operation.is_gone() => leaving.max(1),
            None if self.operation.is_one_by_one() => 1,
            _ => self.options.at_a_time(leaving),
        }
    }
}

/// The kinds of membership change.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Goal {
    /// Start a node on each host; they join one after another.
    ScaleOut {
        /// The hosts, in order of joining.
        hosts: Vec<HostName>,
    },
    /// Move everything off these nodes, all marked in one command unless a [batch](Options::batch) is asked for, then stop them.
    ScaleIn {
        /// The nodes that leave.
        nodes: Vec<NodeRef>,
    },
    /// Add nodes on `hosts` first, then move everything off `nodes`.
    Replace {
        /// The nodes that leave.
        nodes: Vec<NodeRef>,
        /// The hosts that take their place.
        hosts: Vec<HostName>,
    },
    /// Make the members be exactly the nodes of these hosts. Empty when that is true already.
    Reach {
        /// The hosts whose nodes shall be the members.
        members: Vec<HostName>,
    },
    /// Remove dead nodes whose machines will not come back. The request is the caller's statement that they will not.
    ///
    /// All dead nodes of the cluster are named together, and all are marked in one call. Nothing is drained or stopped, so
    /// [`finish`](Options::finish), [`drain`](Options::drain) and [`batch`](Options::batch) mean nothing here.
    ScaleInGone {
        /// The dead nodes.
        nodes: Vec<NodeRef>,
    },
    /// Add nodes on `hosts` first, then remove dead nodes as [`ScaleInGone`](Self::ScaleInGone) does. The only way where fewer than 3
    /// live members would remain.
    ///
    /// A host may have the address of one of the dead nodes: the new machine then takes its place there too.
    ReplaceGone {
        /// The dead nodes.
        nodes: Vec<NodeRef>,
        /// The hosts that take their place.
        hosts: Vec<HostName>,
    },
    /// Replace nodes one by one: a host joins, a node leaves, and so on. The cluster never has more than one node above its size, so
    /// that one spare machine is enough to replace all nodes.
    ///
    /// With a [batch](Options::batch) so many hosts join and so many nodes leave at a time.
    ReplaceOneByOne {
        /// The nodes that leave.
        nodes: Vec<NodeRef>,
        /// The hosts that take their place.
        hosts: Vec<HostName>,
    },
    /// [`Reach`](Self::Reach) with nodes that come and go as in [`ReplaceOneByOne`](Self::ReplaceOneByOne).
    ReachOneByOne {
        /// The hosts whose nodes shall be the members.
        members: Vec<HostName>,
    },
    /// Another goal with options that differ from their defaults. Create it with [`with`](Self::with), and match on [`base`](Self::base).
    ///
    /// Releases that do not know these options cannot read this variant, so they refuse the plan instead of ignoring them.
    WithOptions {
        /// The goal.
        goal: Box<Goal>,
        /// The options.
        options: ExtraOptions,
    },
}

impl Goal {
    /// Returns this goal with `options` in place of its own. Default options leave the plain goal.
    #[must_use]
    pub fn with(&self, options: ExtraOptions) -> Self {
        let goal = self.base().clone();
        if options == ExtraOptions::default() {
            goal
        } else {
            Self::WithOptions { goal: Box::new(goal), options }
        }
    }

    /// Returns the goal without its [`ExtraOptions`].
    pub fn base(&self) -> &Self {
        match self {
            Self::WithOptions { goal, .. } => goal.base(),
            goal => goal,
        }
    }

    /// Returns the options that were given to [`with`](Self::with), or the defaults.
    pub fn extra_options(&self) -> ExtraOptions {
        match self {
            Self::WithOptions { options, .. } => options.clone(),
            _ => ExtraOptions::default(),
        }
    }

    /// Returns `true` if the caller states that the machines of the leaving nodes will not come back.
    pub fn is_gone(&self) -> bool {
        matches!(self.base(), Self::ScaleInGone { .. } | Self::ReplaceGone { .. })
    }

    /// Returns `true` if nodes leave as soon as others have joined, and not only when all have.
    pub fn is_one_by_one(&self) -> bool {
        matches!(self.base(), Self::ReplaceOneByOne { .. } | Self::ReachOneByOne { .. })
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
            Self::WithOptions { goal, .. } => goal.leaving(),
        }
    }

    /// Returns the hosts that are named as joining. Empty for [`Reach`](Self::Reach), whose hosts may be members already.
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
            Self::WithOptions { goal, .. } => goal.joining(),
        }
    }

    /// Returns the hosts whose nodes shall be the members, where the goal names these.
    pub fn members(&self) -> Option<&[HostName]> {
        match self.base() {
            Self::Reach { members } | Self::ReachOneByOne { members } => Some(members),
            _ => None,
        }
    }
}

/// Names a node by its id or by the host it runs on.
#[derive(Clone, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeRef {
    /// By id.
    Id(NodeId),
    /// By the inventory's name of its host.
    Host(HostName),
}

impl NodeRef {
    /// Digits are an id, anything else is a host name.
    pub fn parse(text: &str) -> Self {
        match text.parse::<u32>() {
            Ok(id) => Self::Id(NodeId(id)),
            Err(_) => Self::Host(HostName::new(text)),
        }
    }
}

/// As [`NodeRef::parse`].
impl From<&str> for NodeRef {
    fn from(text: &str) -> Self {
        Self::parse(text)
    }
}

/// As [`NodeRef::parse`].
impl From<String> for NodeRef {
    fn from(text: String) -> Self {
        Self::parse(&text)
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

/// The hosts that the caller knows.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct Inventory {
    /// By name.
    pub hosts: BTreeMap<HostName, InventoryHost>,
    /// Where commands on the cluster run when no host of a member can run them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub control: Option<HostName>,
    /// Where the private key of the cluster's authority lies, when the caller has configured it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority: Option<HostName>,
    /// Whether the caller knows that this key lies on none of the hosts, or that there is none because the cluster is insecure. Believed
    /// only where no [authority is looked at](crate::observation::Observation::authority). A leaving host that cannot be looked at is
    /// refused as long as it may hold the only one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub authority_elsewhere: bool,
}

/// What planning needs to know of a host.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct InventoryHost {
    /// The RPC address that its node advertises.
    pub address: Address,
    /// The SQL address that its node advertises; `None` when it is the same.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sql_address: Option<Address>,
    /// The brpc address that its node advertises, when the caller knows it: the cluster does not tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub brpc_address: Option<Address>,
}

impl Inventory {
    /// The host whose node advertises `address`.
    pub fn host_at(&self, address: &Address) -> Option<&HostName> {
        self.hosts.iter().find(|(_, h)| h.address == *address).map(|(name, _)| name)
    }
}

/// What to do with `kv.allocator.ts_consider_rebalance.enabled` (KWDB page, "Data Redistribution").
///
/// The setting stops only the balancing of time-series ranges; decommissioning, repair and relational ranges go on.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Redistribution {
    /// Leave the setting as it is.
    #[default]
    Leave,
    /// Set it to false and leave it so.
    Off,
    /// Set it to false for the time of the operation and restore the former value after it.
    OffDuring,
}

/// What ends a scale-in (the KWDB page calls the quit optional).
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Finish {
    /// Stop the emptied node's process: the end state is Removed.
    #[default]
    Stop,
    /// Leave the emptied node running: the end state is Drained (it still serves SQL).
    LeaveDrained,
}

/// What to do with the data that a removed node left on a host that shall join (the KWDB page: "you must first clear
/// its data directory and rejoin it as a new node").
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum OldData {
    /// Refuse the host.
    #[default]
    Refuse,
    /// Rename each directory to `<directory>.node-<id of the removed node>`, in the same place, with a number
    /// behind it where that is there already. Nothing is lost.
    MoveAside,
    /// Delete what the directories hold.
    Delete,
}

/// Where the certificates of hosts that join a secure cluster come from.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, Hash, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Certificates {
    /// They lie there already.
    #[default]
    Present,
    /// They are made where the authority's private key lies, which stays there, and are installed.
    Issue,
    /// The KWDB page's way: `kaiwudb_certs.tar.gz` with the authority's private key goes to the host, and they are made
    /// there.
    Archive,
}

impl Certificates {
    /// Whether they lie there already.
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

/// Whether servers are asked to look at ranges sooner than their scanner would: at those of leaving nodes, and at those
/// that want one more replica because a node joined.
///
/// A store's scanner walks its ranges slowly, and with small data a scale-in spends nearly all its time on that wait.
/// Only the moment of looking changes: the allocator still decides what moves, where to, and at what rate. It needs a
/// [`ReplicateQueue`](crate::ports::ReplicateQueue); without one every pace is `Server`.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Pace {
    /// Never: the documented pace.
    Server,
    /// For the last ranges, and when moving falls to less than half of what it was.
    #[default]
    Tail,
    /// From the start.
    Full,
}

/// What a change does while a stream is enabled.
///
/// A stream captures only rows that are inserted through the nodes that ran when it was switched on, and the stop of one of them ends
/// the capture. The target then lacks rows. Source tables are not harmed.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Streams {
    /// Refuse the change. The removal of [gone](Goal::is_gone) nodes only warns, because a repair must not wait.
    #[default]
    Refuse,
    /// Continue with a warning.
    Ignore,
}

/// Options that [`Options`] has no fields for. [`Goal::with`] makes them part of a request, and so of the plan and its id.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ExtraOptions {
    /// What to do while a stream is enabled.
    #[serde(skip_serializing_if = "is_default")]
    pub streams: Streams,
}

impl ExtraOptions {
    /// Sets [`streams`](Self#structfield.streams).
    #[must_use]
    pub fn streams(mut self, streams: Streams) -> Self {
        self.streams = streams;
        self
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The choices that the KWDB page leaves to the operator.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct Options {
    /// Time-series redistribution.
    pub redistribution: Redistribution,
    /// How a scale-in ends.
    pub finish: Finish,
    /// Whether to wait, once at the end, until ranges and leases are spread evenly after a scale-out.
    pub await_balance: bool,
    /// Whether to drain an emptied node (`node drain`) as a step of its own before it is stopped.
    pub drain: bool,
    /// What to do with a removed node's data on a host that shall join. Anything but a refusal needs the nodes to be
    /// [`safe_to_wipe`](crate::safety::safe_to_wipe) and the caller's [consent](crate::plan::Plan::consent).
    #[serde(skip_serializing_if = "is_default")]
    pub old_data: OldData,
    /// Where the certificates of hosts that join come from.
    #[serde(skip_serializing_if = "Certificates::is_present")]
    pub certificates: Certificates,
    /// How soon the ranges of leaving nodes are looked at.
    #[serde(skip_serializing_if = "is_default")]
    pub pace: Pace,
    /// At most so many leaving nodes are marked, emptied and stopped at a time; all of them in one when `None`.
    ///
    /// Marked together they take fewer moves and less time, because nothing moves to a node that leaves later.
    /// Smaller batches spread the load of moving, which for time-series ranges nothing else slows down.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub batch: Option<NonZeroU32>,
}

impl Options {
    /// How many of `leaving` nodes leave at a time, at least one.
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
            pace: Pace::Tail,
            batch: None,
        }
    }
}

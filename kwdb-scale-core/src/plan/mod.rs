//! Plans, which fix every choice of a membership change before anything is done.
//!
//! A [`Plan`] is immutable and serializable. It describes what to do but contains no command lines, so any
//! implementation of the ports can carry it out. [`plan_with`] makes one from an observation. [`check`]
//! validates any plan, including a hand-edited one, and shares no code with the planner.

mod check;
pub mod cure;
mod diff;
mod edits;
mod fingerprint;
mod gateways;
mod gone;
mod needed_hosts;
mod planner;
mod refusal;
mod rows;
mod series;
mod start;
mod stops;
mod text;

use std::collections::BTreeSet;
use std::fmt;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

pub use check::{Rule, Violation, check, rules};
pub use diff::diff;
pub use fingerprint::{Drift, Fingerprint, NodePrint, ZonePrint};
pub use planner::{gateways, plan_assessed, plan_nothing, plan_with};
pub use refusal::Refusal;
pub use start::Start;

use crate::assess::{Finding, Membership, OperationKind};
use crate::hook::Hook;
use crate::host_facts::installation::Installation;
use crate::policy::Policy;
use crate::request::{Certificates, Finish, NodeRef, Request};
use crate::topology::{Address, ClusterId, Gateway, HostName, NodeId, StartMode, StoreId};
use crate::util::canonical;
use crate::util::schema::{self, ReadError};

/// Schema id of a plan's JSON form.
pub const SCHEMA: &str = "kwdb-scale.plan/v1";

/// A membership change with every choice made, which has not been started.
///
/// Print it to show what it would do. It can be saved as JSON and started later, even by another process. It is
/// checked against the cluster again before anything is changed.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[must_use = "a plan does nothing until it is started"]
pub struct Plan {
    /// [`SCHEMA`].
    pub schema: String,
    /// The first 16 hex digits of the SHA-256 of everything else, in canonical form.
    pub id: String,
    /// The cluster it was made for.
    pub cluster_id: ClusterId,
    /// The request.
    pub request: Request,
    /// The hosts that join and the nodes that leave to fulfill the request.
    pub change: Membership,
    /// Thresholds and waits.
    pub policy: Policy,
    /// The warnings and notes of the checks. A plan never holds a refusal.
    pub findings: Vec<Finding>,
    /// The facts that the plan depends on. They are compared with the cluster again before the first step.
    pub fingerprint: Fingerprint,
    /// The start mode of the cluster's members.
    pub start_mode: StartMode,
    /// Every node id that the cluster had assigned when the plan was made, including those of removed nodes.
    /// A joining node must get a different one.
    pub known_ids: BTreeSet<NodeId>,
    /// Members that the allocator counts before the first step, and nodes whose mark is taken over.
    pub members_before: usize,
    /// Number of members afterwards: those that remain, and those that join.
    pub members_after: usize,
    /// If set, the change is split so that at most this many nodes join or leave together, which is fewer than a
    /// time-series range has replicas. Releases before 0.2.0 never set it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub most_at_once: Option<usize>,
    /// The remaining members, in order of preference. All queries, actions and verification go through them.
    /// In a one-by-one replacement, [`gateways_at`](Self::gateways_at) returns those that a step can use.
    pub gateways: Vec<Gateway>,
    /// The leaving nodes, with the facts that identify them.
    pub leaving: Vec<Leaving>,
    /// The steps, in order.
    pub steps: Vec<Step>,
}

/// A node that leaves.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Leaving {
    /// Its id.
    pub node: NodeId,
    /// Its stores at planning time. Replicas are counted on these, even if later status rows differ.
    pub stores: BTreeSet<StoreId>,
    /// Its RPC address.
    pub address: Address,
    /// The host it runs on, when the inventory knows it.
    pub host: Option<HostName>,
    /// Start time of its process, by which a restart is detected.
    pub started_at: Timestamp,
}

/// One step.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Step {
    /// Set a cluster setting; the former value is recorded first.
    SetSetting {
        /// Name.
        name: String,
        /// Value to set.
        value: String,
    },
    /// Verify again that `nodes` are removed, then clear their data on `host`. Needs [`Plan::consent`].
    ClearData {
        /// The joining host.
        host: HostName,
        /// The removed nodes that had its address.
        nodes: Vec<NodeId>,
        /// Their stores at planning time.
        stores: BTreeSet<StoreId>,
        /// The directories, each with the action to take.
        directories: Vec<OldDirectory>,
    },
    /// Create certificates for `host`, install them there, and keep a backup of the old ones.
    Certify {
        /// The joining host.
        host: HostName,
        /// Method of creating the certificates. Never [`Present`](Certificates::Present).
        method: Certificates,
        /// SHA-256 of the cluster's CA certificate, as 64 lower-case hex digits.
        authority: String,
    },
    /// Start a node on `host` and wait until it is proven to have joined.
    Join {
        /// The joining host.
        host: HostName,
        /// The address that it will advertise.
        address: Address,
        /// The sub-command.
        mode: StartMode,
        /// Addresses of the members to join. Never empty.
        join: Vec<Address>,
    },
    /// Wait until the ranges are spread evenly, or nothing moves any more.
    AwaitBalance,
    /// Set the decommissioning bit of these nodes, in one call.
    Mark {
        /// The nodes.
        nodes: Vec<NodeId>,
    },
    /// Wait until no range has a replica on a store of these nodes.
    AwaitEmpty {
        /// The nodes.
        nodes: Vec<NodeId>,
    },
    /// Make an emptied node refuse clients.
    Drain {
        /// The node.
        node: NodeId,
    },
    /// Confirm again that the node is empty, stop it, and wait until the remaining nodes report it as
    /// removed.
    Stop {
        /// The node.
        node: NodeId,
    },
    /// Restore the value that the [`SetSetting`](Self::SetSetting) of the same name recorded, unless someone
    /// else has changed the setting since.
    RestoreSetting {
        /// Name.
        name: String,
    },
    /// Verify the end state through the remaining nodes.
    Verify {
        /// Nodes that must be members.
        members: Vec<NodeId>,
        /// Hosts whose new nodes must be members.
        joined: Vec<HostName>,
        /// Nodes that must have left.
        left: Vec<NodeId>,
        /// The expected state of the nodes that left: stopped, or empty and still running.
        finish: Finish,
    },
    /// Verify again that these nodes are dead, then set their decommissioning bit in one call. For nodes
    /// whose machines will not come back.
    MarkGone {
        /// The nodes.
        nodes: Vec<NodeId>,
    },
    /// Wait until the other members have replaced every replica of these dead nodes.
    AwaitRepair {
        /// The nodes.
        nodes: Vec<NodeId>,
    },
    /// Enable the unit of a node that has joined, so that it starts at boot.
    Enable {
        /// The node's host.
        host: HostName,
    },
    /// Install KWDB on a bare host by copying a member.
    Install {
        /// The host.
        host: HostName,
        /// The account and the files to create.
        installation: Installation,
    },
    /// Run one of the caller's hooks. The removal of dead nodes does not wait for it.
    Hook {
        /// The hook.
        hook: Hook,
        /// The id of a leaving node, or the host of a new one.
        node: NodeRef,
    },
}

/// A directory with a removed node's data.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct OldDirectory {
    /// Absolute path of a store or a time-series directory in the host's configuration.
    pub path: String,
    /// The path to move it to, in the same parent directory. If `None`, its contents are deleted.
    pub aside: Option<String>,
    /// All its entries. Only these are cleared.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub entries: Vec<OldEntry>,
}

/// An entry of a directory with a removed node's data.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct OldEntry {
    /// Its name.
    pub name: String,
    /// `true` if KWDB's stores have no entry of this name. Such an entry is never deleted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub foreign: bool,
}

impl OldDirectory {
    /// Returns the SHA-256 of the sorted entry names, one a line, as hex digits. It matches `sort |
    /// sha256sum` in the C locale.
    pub fn digest(&self) -> String {
        let mut names: Vec<&str> = self.entries.iter().map(|e| e.name.as_str()).collect();
        names.sort_unstable();
        let lines: String = names.iter().flat_map(|name| [*name, "\n"]).collect();
        canonical::sha256_hex(&lines)
    }
}

impl Step {
    /// Returns a short, stable name, such as `join`.
    pub fn name(&self) -> &'static str {
        match self {
            Self::SetSetting { .. } => "set-setting",
            Self::ClearData { .. } => "clear-data",
            Self::Certify { .. } => "certify",
            Self::Join { .. } => "join",
            Self::Install { .. } => "install",
            Self::Enable { .. } => "enable",
            Self::Hook { .. } => "hook",
            Self::AwaitBalance => "await-balance",
            Self::Mark { .. } => "mark",
            Self::AwaitEmpty { .. } => "await-empty",
            Self::Drain { .. } => "drain",
            Self::Stop { .. } => "stop",
            Self::MarkGone { .. } => "mark-gone",
            Self::AwaitRepair { .. } => "await-repair",
            Self::RestoreSetting { .. } => "restore-setting",
            Self::Verify { .. } => "verify",
        }
    }
}

/// An error in reading a plan from JSON.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum PlanError {
    /// Not a plan, or written by another major version.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The id does not match the content.
    #[error(
        "the plan was changed after it was made: its id is {id}, its content gives {actual}; make the plan again"
    )]
    Changed {
        /// Id in the file.
        id: String,
        /// Id of the content.
        actual: String,
    },
}

/// Uses the `Display` text, because an error that `main` returns is printed with `Debug`.
impl fmt::Debug for PlanError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Plan {
    /// Returns `true` if there is nothing to do.
    pub fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// Returns the kind of the change, such as scale-out, scale-in or replacement.
    pub fn kind(&self) -> OperationKind {
        self.change.kind
    }

    /// Returns the canonical JSON text, ending in a newline.
    ///
    /// # Errors
    /// A value that cannot be written as JSON.
    pub fn to_json(&self) -> Result<String, serde_json::Error> {
        let mut text = canonical::to_string(self)?;
        text.push('\n');
        Ok(text)
    }

    /// Parses a plan. Fails if it has another schema, or if its content does not match its id.
    ///
    /// ```
    /// # use kwdb_scale_core::plan::{Plan, PlanError};
    /// assert!(matches!(Plan::from_json("{}"), Err(PlanError::Read(_))));
    /// ```
    pub fn from_json(text: &str) -> Result<Self, PlanError> {
        let shape_error = |reason| ReadError::Shape { schema: SCHEMA, reason };
        let plan: Self = schema::read(text, SCHEMA)?;

        // Hash the text, not the parsed plan, so that fields from a later minor version are included.
        let mut without_id: serde_json::Value = serde_json::from_str(text).map_err(shape_error)?;
        if let Some(id) = without_id.get_mut("id") {
            *id = serde_json::Value::String(String::new());
        }
        let actual = id_of(&without_id).map_err(shape_error)?;
        if plan.id != actual {
            return Err(PlanError::Changed { id: plan.id, actual });
        }
        Ok(plan)
    }

    /// Computes the id from the content.
    ///
    /// # Errors
    /// A value that cannot be written as JSON.
    pub fn content_id(&self) -> Result<String, serde_json::Error> {
        let bare = Self { id: String::new(), ..self.clone() };
        id_of(&bare)
    }

    /// Returns the token that
    /// [`approve`](Self::approve) needs as consent to
    /// clear data, or `None` if the plan clears nothing. The token contains the plan's id, so it cannot be
    /// given in advance or reused for another plan.
    pub fn consent(&self) -> Option<String> {
        let clears = self.steps.iter().any(|s| matches!(s, Step::ClearData { .. }));
        clears.then(|| format!("clear-{}", self.id))
    }

    pub(crate) fn installation(&self, host: &HostName) -> Option<&Installation> {
        self.steps.iter().find_map(|step| match step {
            Step::Install { host: there, installation } if there == host => Some(installation),
            _ => None,
        })
    }

    /// Returns the members that the new node on `host` joins.
    pub(crate) fn join_list(&self, host: &HostName) -> Option<&[Address]> {
        self.steps.iter().find_map(|step| match step {
            Step::Join { host: there, join, .. } if there == host => Some(join.as_slice()),
            _ => None,
        })
    }

    /// Returns `true` if the plan takes over the mark of this node.
    pub fn adopts(&self, node: NodeId) -> bool {
        self.request.takes_over() && self.leaving(node).is_some()
    }

    /// Returns the leaving node with this id.
    pub fn leaving(&self, node: NodeId) -> Option<&Leaving> {
        self.leaving.iter().find(|l| l.node == node)
    }
}

/// Computes the id of a plan whose own `id` is blank: the first 16 hex digits of its SHA-256.
fn id_of<T: Serialize>(bare: &T) -> Result<String, serde_json::Error> {
    let text = canonical::to_string(bare)?;
    Ok(canonical::sha256_hex(&text).chars().take(16).collect())
}

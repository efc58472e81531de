//! Warnings of an operation.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::hook::Hook;
use crate::topology::NodeId;
use crate::util::name::write_json_name;

/// Something that a person should know about an operation, even if the operation succeeds.
///
/// Decide on the [`kind`](Self::kind). `Display` prints the text after `warning: `.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Warning {
    /// The kind of problem.
    pub kind: WarningKind,
    /// The node that it concerns, if that is one node.
    pub node: Option<NodeId>,
    /// The hook that it concerns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hook: Option<Hook>,
    /// The cluster setting that it concerns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub setting: Option<String>,
    /// One line for a person. Its wording may change.
    pub text: String,
}

/// The kind of a [`Warning`]. Treat a kind that you do not know as a reason to alert a person.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum WarningKind {
    /// A hook has failed. A repair and an undo continue without its work. Other operations stop.
    HookFailed,
    /// A hook did not run, and its work may still be needed.
    HookSkipped,
    /// A node is down.
    NodeDown,
    /// A node that was stated to be gone is running again.
    NodeReturned,
    /// A recommissioned node refuses clients until it is restarted.
    NodeDrained,
    /// A leaving node is recommissioned until all members are up, because KWDB would drop live replicas.
    Recommissioned,
    /// An undo leaves a node marked as decommissioning.
    MarkKept,
    /// A setting is not restored, because someone else has changed it.
    SettingKept,
    /// A repair could not lower `server.time_until_store_dead`, so it is slower and less safe.
    SlowRepair,
    /// KWDB keeps failing to copy ranges to a node.
    CopiesFail,
    /// A scale-out ends although the data is not spread evenly.
    NotBalanced,
    /// A member cannot connect to a port of a new node.
    PortBlocked,
    /// The operation continues although something could not be tested.
    Untested,
    /// A check warns about a host that the operation has installed.
    HostCheck,
    /// A new node will not start at boot, or a removed one may.
    StartAtBoot,
    /// The target of a stream may lack rows.
    StreamGap,
    /// The operation has stopped before a requested pause, so data can keep moving.
    PauseMissed,
    /// The operation pauses where it would have stopped. The cause may stop it after the pause.
    StopDeferred,
    /// The shared store is down.
    StoreDown,
    /// The lock does not keep other processes from changing the cluster.
    NotLocked,
    /// Another operation is left unfinished, or its journal cannot be read.
    OtherOperation,
    /// An operation has left private keys or other files on a host.
    KeysLeft,
    /// The admin RPC does not answer, so the run uses `kwbase` on hosts, and cannot hurry ranges.
    NoAdminRpc,
    /// A node that the operation has added has restarted. No live node is marked, drained or stopped until it
    /// stays up.
    NodeRestarted,
    /// A time-series replica lacks rows, or did during the operation. Its copies may lack them too.
    ShortReplica,
    /// A disk of a node that the operation has added is almost full.
    DiskFull,
    /// A leaving node could not be recommissioned, so KWDB may be dropping live replicas. The guard keeps
    /// trying.
    RecommissionFailed,
    /// A member went down while its rows were counted. Another count may crash it again, so call a person
    /// before the next plan, start or resume.
    CountCrashed,
    /// The counts of a range's replicas have differed, and that could be neither confirmed nor refuted in time.
    RowsUnsettled,
    /// A node that was removed as gone is being recommissioned on its old store.
    NodeWasGone,
    /// The comparison before the first copy was cut short, or a range could not be counted. So the operation
    /// copies nothing. If a member has cut it short by going down, the warning's `node` is that member.
    RowsNotCompared,
    /// A repair has restored its replicas, and has ended without proof that their time-series rows are complete,
    /// because a replica is short or a count has failed. Call a person. `kwscale` exits with 5.
    RowsUnproven,
    /// An operation has ended with time-series balancing off, because that could copy a short replica over a
    /// complete one. The next operation or rewrite that finds all replicas equal switches it on.
    BalancingOff,
    /// A repair could not switch time-series balancing off. If a replica is short, that can spread its loss.
    BalancingNotStopped,
    /// The data is held still because a replica may be short, but KWDB can still copy some replicas.
    HoldIncomplete,
}

/// Prints its stable name in JSON, such as `hook_failed`, which suits the label of a metric.
impl fmt::Display for WarningKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_json_name(self, f)
    }
}

impl Warning {
    /// Creates a warning that concerns no particular node.
    pub fn new(kind: WarningKind, text: impl Into<String>) -> Self {
        Self { kind, node: None, hook: None, setting: None, text: text.into() }
    }

    /// Sets the node.
    #[must_use]
    pub fn with_node(self, node: impl Into<Option<NodeId>>) -> Self {
        Self { node: node.into(), ..self }
    }

    pub(crate) fn with_hook(self, hook: Hook) -> Self {
        Self { hook: Some(hook), ..self }
    }

    pub(crate) fn with_setting(self, name: &str) -> Self {
        Self { setting: Some(name.to_owned()), ..self }
    }
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "warning: {}", self.text)
    }
}

//! The records of a journal.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::StreamGap;
use crate::comparison::{Crash, EqualRanges};
use crate::hook::Hook;
use crate::host_facts::installation::InstallAction;
use crate::plan::{OldDirectory, Plan};
use crate::request::Certificates;
use crate::topology::{Address, HostName, NodeId, RangeId, StartMode, StoreId};
use crate::util::name::write_json_name;
use crate::util::port_error::PortErrorKind;
use crate::warning::Warning;

/// An action that changes the cluster or a host. It is recorded before it is performed.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Act {
    /// Set a cluster setting.
    SetSetting {
        /// Name.
        name: String,
        /// Value to set.
        value: String,
        /// The previous value.
        old: Option<String>,
    },
    /// Restore the original value of a cluster setting.
    RestoreSetting {
        /// Name.
        name: String,
        /// The former value.
        value: String,
    },
    /// Clear what removed nodes left on a host.
    ClearData {
        /// The host.
        host: HostName,
        /// The directories, each with the action to take.
        directories: Vec<OldDirectory>,
    },
    /// Create certificates for a host and install them there.
    Certify {
        /// The host and the method.
        job: Certification,
    },
    /// Restore the certificates that a host had before.
    RestoreCertificates {
        /// The installation to revert.
        job: Certification,
    },
    /// Remove the temporary files of an interrupted [`Certify`](Self::Certify).
    CleanCertificates {
        /// The interrupted installation.
        job: Certification,
    },
    /// Start a node.
    Start {
        /// The host.
        host: HostName,
        /// The address it will advertise.
        address: Address,
        /// The sub-command.
        mode: StartMode,
        /// Addresses of the remaining members to join.
        join: Vec<Address>,
    },
    /// Set the decommissioning bit.
    Mark {
        /// The nodes.
        nodes: Vec<NodeId>,
    },
    /// Ask the server to count the replicas on marked nodes, just before a stop. This is an action because,
    /// without a read-only status call, it sets the decommissioning bit again.
    Confirm {
        /// The nodes.
        nodes: Vec<NodeId>,
    },
    /// Clear the decommissioning bit.
    Recommission {
        /// The nodes.
        nodes: Vec<NodeId>,
    },
    /// Make a node refuse clients.
    Drain {
        /// The node.
        node: NodeId,
    },
    /// End a node's process.
    Stop {
        /// The node.
        node: NodeId,
    },
    /// Set the decommissioning bit of dead nodes whose machines will not come back. Outside a repair the bit
    /// is set already, and this only records the caller's statement.
    MarkGone {
        /// The nodes.
        nodes: Vec<NodeId>,
    },
    /// Write the start mode to the store of a node that has joined, if KWDB has not written it.
    WriteStartMode {
        /// The host.
        host: HostName,
        /// The sub-command.
        mode: StartMode,
    },
    /// Enable the unit of a node that has joined.
    Enable {
        /// The node's host.
        host: HostName,
    },
    /// Perform one action of the installation that the plan lists for a host.
    Install {
        /// The host.
        host: HostName,
        /// The action.
        action: InstallAction,
    },
    /// Take away a time-series replica that has arrived short, so that a complete one is copied in its place.
    Recopy {
        /// The range.
        range: RangeId,
        /// The node of the short replica.
        from: NodeId,
        /// The store that gets the new copy. If it has a replica already, the short one is only dropped, and KWDB
        /// chooses the store.
        to: StoreId,
    },
}

impl Act {
    /// Returns `true` if the action may set the decommissioning bit.
    pub(crate) fn marks(&self) -> bool {
        matches!(self, Self::Mark { .. } | Self::MarkGone { .. } | Self::Confirm { .. })
    }

    /// Returns `true` if the action may rest only on fresh answers of enough witnesses.
    pub(crate) fn needs_witnesses(&self) -> bool {
        self.marks()
            || matches!(
                self,
                Self::Drain { .. } | Self::Stop { .. } | Self::ClearData { .. } | Self::Recopy { .. }
            )
    }
}

/// The parameters of a certificate installation on one host.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Certification {
    /// The host.
    pub host: HostName,
    /// Method of creating the certificates.
    pub method: Certificates,
    /// SHA-256 of the CA certificate, as hex digits.
    pub authority: String,
    /// Tag in the names of the temporary files and of the backup directory, by which a later run finds them.
    pub tag: String,
    /// `true` if the host had no certificates before.
    pub fresh: bool,
    /// Topmost directory of the certificate path that did not exist before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub made: Option<String>,
}

/// The outcome of an [`Act`].
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ActResult {
    /// The action succeeded. Contains a one-line summary.
    Done(String),
    /// The server's count of replicas on each node, for [`Act::Confirm`] and [`Act::Mark`].
    Counted(BTreeMap<NodeId, u64>),
    /// The action failed, or its result is unknown. See [`PortErrorKind::may_have_been_done`].
    Failed {
        /// The error's category.
        kind: PortErrorKind,
        /// The error message, on one line.
        message: String,
    },
}

/// A way to cancel an operation.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Cancel {
    /// Stop without undoing anything, so that the operation can be resumed. The first request waits for
    /// ranges that are dropping replicas. A second one stops at once.
    Leave,
    /// Recommission the marked nodes that have not been stopped, and restore the settings that the plan
    /// restores. If the undo is interrupted, resuming the operation continues the undo.
    Undo,
}

/// The reason for resuming an operation that is not to continue.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Purpose {
    /// Undo it, like [`Cancel::Undo`].
    Undo,
    /// Suspend it, without running a hook, a drain or a stop.
    Suspend,
    /// Undo it so that dead nodes can be removed. Marked nodes that are down stay marked.
    GiveWay,
    /// Hold its data still for a cure of the rows, and stop. An undo or a pause that was accepted is completed instead.
    Hold,
}

/// The reason why an operation stopped before it was complete.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum StopReason {
    /// The cluster no longer matched the plan, or a check failed, before the first action. Nothing was
    /// changed.
    Refused,
    /// The caller requested the stop.
    Cancelled,
    /// A wait reached its deadline.
    Deadline,
    /// Nothing moved for the policy's stall time.
    Stalled,
    /// A node that the operation had marked was recommissioned from outside.
    Recommissioned,
    /// An action failed, and retrying did not or cannot help.
    ActFailed,
    /// The cluster or a host did not meet the conditions for continuing.
    GateClosed,
    /// The journal or the lock failed, so no further action is allowed.
    Journal,
    /// Another operation marked a node at the same time. This one has undone its changes and cannot be
    /// resumed.
    Yielded,
    /// The next join or stop would leave rows out of the target of a stream, or of the sink of a pipe.
    Streams,
    /// The caller suspended the operation: balancing is off, and nodes that still hold data are
    /// recommissioned.
    Suspended,
    /// A hook failed, timed out or is not configured. Resuming the operation runs it again.
    Hook,
    /// The caller's process is shutting down, and resumes the operation when it starts again.
    Shutdown,
    /// A port panicked.
    Panicked,
    /// A time-series replica lacks rows, or may lack them, and the operation cannot cure that. Resume it after a rewrite.
    ShortReplica,
    /// A member went down while its rows were counted. No run counts again until a resume accepts `count-crashed`.
    CountCrashed,
}

impl StopReason {
    /// Returns `true` if there is nothing to resume, because nothing was changed or everything was undone.
    pub fn is_final(self) -> bool {
        matches!(self, Self::Refused | Self::Yielded)
    }

    /// Returns `true` if the operation can be resumed as it is, once the cause of the stop has cleared.
    /// `kwscale` then exits with 4.
    ///
    /// The cause may need a person: [`Streams`](Self::Streams) lasts until the stream is switched off or
    /// ignored, and [`Cancelled`](Self::Cancelled) and [`Suspended`](Self::Suspended) were requested. Every
    /// attempt adds to the journal, so a service should wait longer after each one that fails.
    pub fn is_resumable(self) -> bool {
        matches!(
            self,
            Self::Cancelled
                | Self::Deadline
                | Self::GateClosed
                | Self::Journal
                | Self::Streams
                | Self::Suspended
                | Self::Hook
                | Self::Shutdown
        )
    }
}

/// Prints its stable name in JSON, such as `gate_closed`, which suits the label of a metric.
impl fmt::Display for StopReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_json_name(self, f)
    }
}

/// The result of an operation.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum End {
    /// The operation is complete and verified. Contains the evidence, one item a line.
    Done(Vec<String>),
    /// The operation was undone. Contains a report, one item a line.
    Undone(Vec<String>),
    /// Stopped before the end.
    Stopped(Stopped),
}

/// An operation that stopped before its end.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Stopped {
    /// The reason.
    pub reason: StopReason,
    /// A one-sentence explanation.
    pub message: String,
    /// The facts, one a line.
    pub evidence: Vec<String>,
    /// What a person should do before resuming or undoing the operation, one action a line.
    pub next: Vec<String>,
}

impl End {
    pub(crate) fn is_resumable(&self) -> bool {
        matches!(self, Self::Stopped(stopped) if !stopped.reason.is_final())
    }
}

impl Stopped {
    pub(crate) fn new(reason: StopReason, message: impl Into<String>) -> Self {
        Self { reason, message: message.into(), evidence: Vec::new(), next: Vec::new() }
    }
}

/// One entry of the journal.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Record {
    /// The operation begins. This is always the first record.
    Begun {
        /// The plan.
        plan: Box<Plan>,
    },
    /// The preflight has passed. Actions may follow.
    Admitted,
    /// The operation was resumed.
    Resumed,
    /// An action is about to be performed.
    Intent {
        /// Index of the step, from 0.
        step: usize,
        /// The action.
        act: Act,
    },
    /// The outcome of the last [`Intent`](Self::Intent).
    Outcome {
        /// Index of the step, from 0.
        step: usize,
        /// The result.
        result: ActResult,
    },
    /// A new node is proven to have joined.
    Joined {
        /// The host of the node.
        host: HostName,
        /// Its id.
        node: NodeId,
    },
    /// A step is complete and verified.
    StepDone {
        /// Index of the step, from 0.
        step: usize,
        /// The evidence.
        note: String,
    },
    /// The caller asked to stop or undo the operation.
    CancelAsked {
        /// The request.
        how: Cancel,
    },
    /// The operation ended or stopped.
    Ended {
        /// The result.
        end: End,
    },
    /// Another operation marked these nodes at the same time and takes precedence. This one is undone.
    Yielded {
        /// The nodes.
        to: Vec<NodeId>,
    },
    /// The operation was resumed by a named caller.
    ResumedBy {
        /// The caller, such as `ops@bastion`.
        by: String,
        /// The last time that the previous run was seen alive, if that was after its last record. It may have
        /// been killed during a wait.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        seen: Option<Timestamp>,
    },
    /// The streams of the cluster have changed. Never recorded for a cluster without streams.
    Streams {
        /// One gap for each stream.
        gaps: Vec<StreamGap>,
    },
    /// From here on, the operation accepts these risks, as if its request did.
    Accepted {
        /// The names of the [risks](crate::assess::risks).
        checks: BTreeSet<String>,
    },
    /// Releases before 0.2.0 wrote this in place of [`Accepted`](Self::Accepted) with `streams`.
    StreamsIgnored,
    /// The operation is being suspended. The actions that follow are not those of the current step.
    Suspending {
        /// The time.
        since: Timestamp,
    },
    /// The settings are as before the suspension, and the current step continues.
    Continued,
    /// The operation is undone, so that dead nodes can be removed. Marked nodes that are down stay marked.
    GaveWay,
    /// A hook is about to run.
    HookStarted {
        /// The hook.
        hook: Hook,
        /// The node.
        node: NodeId,
    },
    /// A hook has ended.
    HookEnded {
        /// The hook.
        hook: Hook,
        /// The node.
        node: NodeId,
        /// The error, if it failed.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        error: Option<String>,
    },
    /// The operation is resumed only to be undone or suspended. This is one record, so that a crash cannot
    /// leave a plain resume.
    ResumedTo {
        /// What the caller asked for.
        purpose: Purpose,
        /// As in [`ResumedBy`](Self::ResumedBy).
        by: String,
        /// As in [`ResumedBy`](Self::ResumedBy).
        #[serde(default, skip_serializing_if = "Option::is_none")]
        seen: Option<Timestamp>,
    },
    /// The operation is suspended at the next safe point, also if it is interrupted before that.
    SuspensionDue,
    /// The row of `system.settings` for the setting that the next action changes.
    SettingFound {
        /// The name of the setting.
        name: String,
        /// The exact value, or `None` if the setting has no row and follows the default.
        stored: Option<String>,
    },
    /// The replicas of some time-series ranges were counted, and were equal.
    RowsEqual {
        /// The ranges, with the facts that show how long their counts stay good.
        batch: EqualRanges,
    },
    /// A comparison has found that replicas of a node lack rows.
    RowsShort {
        /// The warning, which replaces any earlier one about that node.
        warning: Warning,
    },
    /// A comparison has found copies that have arrived short. Only [`RowsProven`](Self::RowsProven) shows that they are
    /// cured.
    CopiesShort {
        /// The warning, which replaces any earlier one.
        warning: Warning,
    },
    /// These nodes run processes of which the journal did not know.
    Started {
        /// The start of each process.
        starts: BTreeMap<NodeId, Timestamp>,
    },
    /// A replica may be short, so no data moves until [`RowsProven`](Self::RowsProven) or [`HoldEnded`](Self::HoldEnded).
    DataHeld {
        /// The reason, on one line.
        why: String,
    },
    /// No replica is short, or only those of the node that leaves. Balancing stays off until [`RowsProven`](Self::RowsProven).
    HoldEnded,
    /// A member went down while its rows were counted.
    CountCrashed {
        /// The member, and what the cluster can do without it.
        crash: Crash,
    },
    /// A leaving node was up when it was proven empty, so it has handed all its rows over.
    EmptiedAlive {
        /// The node.
        node: NodeId,
        /// The start of its process.
        started_at: Timestamp,
    },
    /// The repair counts no rows, and leaves time-series balancing alone.
    CountsSkipped,
    /// Once this operation has switched time-series balancing off, only [`RowsProven`](Self::RowsProven) lets it
    /// switch that on.
    BalancingHeld,
    /// The repair has restored its replicas and its other settings. From here on, it can be paused or displaced.
    DataSafe,
    /// The replicas of every time-series range that can be compared are equal.
    RowsProven {
        /// `false` if a range was left out, because it can never be compared, or KWDB kept changing it.
        is_complete: bool,
    },
    /// The repair counts no more, and ends without that proof.
    RowsUnproven {
        /// The reason, on one line.
        why: String,
    },
    /// The caller's reason for the operation.
    Cause {
        /// Its text, such as the number of a ticket.
        text: String,
    },
    /// The request to pause, stop or undo in the next record comes from this caller.
    AskedBy {
        /// As in [`ResumedBy`](Self::ResumedBy).
        by: String,
    },
    /// The forecast when the operation began, by which its progress is measured.
    Estimated {
        /// The times.
        estimate: Estimate,
    },
}

/// The expected durations of an operation's parts.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Estimate {
    /// The time before the first step, and then that of each step.
    pub times: Vec<StepTime>,
    /// `true` if the size of the data was unknown, so that the times cover only the number of replicas.
    pub is_lower_bound: bool,
}

/// The expected duration of one step, in seconds.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct StepTime {
    /// The time in which replicas move.
    pub moving: u32,
    /// The time of commands, fixed waits and comparisons of rows.
    pub other: u32,
}

impl Record {
    /// Returns `true` if this record ends its operation for good, so that it cannot be resumed.
    pub fn is_final(&self) -> bool {
        matches!(self, Self::Ended { end } if !end.is_resumable())
    }

    /// Returns `true` if this record resumes the operation.
    pub fn resumes(&self) -> bool {
        matches!(self, Self::Resumed | Self::ResumedBy { .. } | Self::ResumedTo { .. })
    }
}

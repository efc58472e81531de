//! The records of a journal.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::StreamGap;
use crate::hook::Hook;
use crate::installation::InstallAction;
use crate::plan::{OldDirectory, Plan};
use crate::port_error::PortErrorKind;
use crate::request::Certificates;
use crate::topology::{Address, HostName, NodeId, StartMode};

/// Something that changes the cluster or a host. Recorded before it is done.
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
        /// Value found before.
        old: Option<String>,
    },
    /// Put back the former value of a cluster setting.
    RestoreSetting {
        /// Name.
        name: String,
        /// The former value.
        value: String,
    },
    /// Clear what removed nodes left on a host.
    ClearData {
        /// Where.
        host: HostName,
        /// The directories, and what becomes of each.
        directories: Vec<OldDirectory>,
    },
    /// Make certificates for a host and install them there.
    Certify {
        /// Which, and how.
        job: Certification,
    },
    /// Put back the certificates that a host had before.
    RestoreCertificates {
        /// Which.
        job: Certification,
    },
    /// Remove what an interrupted [`Certify`](Self::Certify) left of temporary files.
    CleanCertificates {
        /// Which.
        job: Certification,
    },
    /// Start a node.
    Start {
        /// Where.
        host: HostName,
        /// The address it will advertise.
        address: Address,
        /// The sub-command.
        mode: StartMode,
        /// Members that stay.
        join: Vec<Address>,
    },
    /// Set the decommissioning bit.
    Mark {
        /// The nodes.
        nodes: Vec<NodeId>,
    },
    /// Have the server count the replicas of nodes that are marked already, just before a stop. Where no read-only
    /// status is to be had this sets the bit once more, which is why it is an act.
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
    /// Set the decommissioning bit of dead nodes whose machines will not come back.
    MarkGone {
        /// The nodes.
        nodes: Vec<NodeId>,
    },
    /// Write the start mode into the store of a node that has joined, where KWDB left it out.
    WriteStartMode {
        /// Where.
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
}

impl Act {
    /// Whether it sets the decommissioning bit.
    pub(crate) fn marks(&self) -> bool {
        matches!(self, Self::Mark { .. } | Self::MarkGone { .. } | Self::Confirm { .. })
    }
}

/// Certificates for one host, as they were begun.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Certification {
    /// The host.
    pub host: HostName,
    /// How they are made.
    pub method: Certificates,
    /// SHA-256 of the authority's certificate, as hex digits.
    pub authority: String,
    /// Names everything temporary and the directory of the old certificates, so that they are found again.
    pub tag: String,
    /// Whether the host had no certificates before.
    pub fresh: bool,
    /// The topmost directory on the way to the certificates that was not there before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub made: Option<String>,
}

/// What came of an [`Act`].
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ActResult {
    /// Done; what was said.
    Done(String),
    /// The server's count of replicas on each node, for [`Act::Confirm`] and [`Act::Mark`].
    Counted(BTreeMap<NodeId, u64>),
    /// Not done, or not known to be done (see [`PortErrorKind::may_have_been_done`]).
    Failed {
        /// What to decide by.
        kind: PortErrorKind,
        /// One line.
        message: String,
    },
}

/// How an operation is given up.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Cancel {
    /// Leave everything as it is; the operation can be resumed. Ranges that give up replicas do so first, unless it is asked
    /// for twice.
    Leave,
    /// Recommission what was marked and restore the settings that the plan restores, while no node was stopped yet. From then on a resumed
    /// operation goes on undoing.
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
}

/// Why an operation stopped before its end.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum StopReason {
    /// Before the first act: the cluster drifted from the plan, or a check refuses now. Nothing was done.
    Refused,
    /// The caller asked.
    Cancelled,
    /// A wait reached its deadline.
    Deadline,
    /// Nothing moved for the policy's stall time.
    Stalled,
    /// Somebody else cleared the bit that we had set.
    Recommissioned,
    /// An act failed in a way that repeating does not mend.
    ActFailed,
    /// The cluster is not as it should be between two steps.
    GateClosed,
    /// The journal or the lock failed: nothing more may be done.
    Journal,
    /// Another operation marked a node in the same moment. This one has taken back what it had changed, and has ended for
    /// good.
    Yielded,
    /// A stream is enabled, and the next join or stop would leave rows out of its target.
    Streams,
    /// The caller suspended the operation: balancing is off, and nodes that still hold data are recommissioned.
    Suspended,
    /// A hook failed, timed out or is not configured. Resuming the operation runs it again.
    Hook,
    /// The caller's process is shutting down, and resumes the operation when it starts again.
    Shutdown,
    /// A port panicked.
    Panicked,
}

impl StopReason {
    /// `true` if there is nothing to resume: nothing was done, or all was taken back.
    pub fn is_final(self) -> bool {
        matches!(self, Self::Refused | Self::Yielded)
    }

    /// Returns `true` if the operation can be resumed as it is, once the cause of the stop has cleared. `kwscale` then exits with 4.
    ///
    /// The cause may need a person: [`Streams`](Self::Streams) lasts until the stream is switched off or ignored, and
    /// [`Cancelled`](Self::Cancelled) and [`Suspended`](Self::Suspended) were requested. Every attempt adds to the journal, so a service
    /// should wait longer after each one that fails.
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

/// How an operation ended.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum End {
    /// The end state is proven; what proves it, one a line.
    Done(Vec<String>),
    /// Everything that was changed was put back; what was done, one a line.
    Undone(Vec<String>),
    /// Stopped before the end.
    Stopped(Stopped),
}

/// An operation that stopped before its end.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Stopped {
    /// Why.
    pub reason: StopReason,
    /// One sentence.
    pub message: String,
    /// The facts, one a line.
    pub evidence: Vec<String>,
    /// What a person should do before resuming or undoing the operation, one action a line.
    pub next: Vec<String>,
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
    /// The operation begins; the plan is all there is to know.
    Begun {
        /// The plan.
        plan: Box<Plan>,
    },
    /// The plan still fitted the cluster; from here on things may change.
    Admitted,
    /// Taken up again.
    Resumed,
    /// An act is about to be done.
    Intent {
        /// Index of the step, from 0.
        step: usize,
        /// The act.
        act: Act,
    },
    /// What came of the last intent.
    Outcome {
        /// Index of the step, from 0.
        step: usize,
        /// The result.
        result: ActResult,
    },
    /// A new node is proven to have joined.
    Joined {
        /// Its host.
        host: HostName,
        /// Its id.
        node: NodeId,
    },
    /// A step's end condition is proven.
    StepDone {
        /// Index of the step, from 0.
        step: usize,
        /// What proves it.
        note: String,
    },
    /// The caller gave up.
    CancelAsked {
        /// How.
        how: Cancel,
    },
    /// The operation ended or stopped.
    Ended {
        /// How.
        end: End,
    },
    /// Another operation marked these nodes in the same moment, and goes on. This one is undone.
    Yielded {
        /// The nodes.
        to: Vec<NodeId>,
    },
    /// Taken up again, by somebody who gave a name.
    ResumedBy {
        /// Who, such as `ops@bastion`.
        by: String,
        /// When the run before was seen for the last time, if that was after its last record: it may have been killed while it waited.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        seen: Option<Timestamp>,
    },
    /// The streams of the cluster have changed. Never recorded for a cluster without streams.
    Streams {
        /// One gap for each stream.
        gaps: Vec<StreamGap>,
    },
    /// From here on, enabled streams do not stop the operation.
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
    /// The operation is resumed only to be undone or suspended. This is one record, so that a crash cannot leave a plain resume.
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
}

impl Record {
    /// Whether the operation is taken up again here.
    pub fn resumes(&self) -> bool {
        matches!(self, Self::Resumed | Self::ResumedBy { .. } | Self::ResumedTo { .. })
    }
}

//! What a journal holds: the durable part of an operation, and the only way it changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::StreamGap;
use crate::installation::InstallAction;
use crate::plan::{OldDirectory, Plan, Step};
use crate::policy::RATE_SETTINGS;
use crate::port_error::PortErrorKind;
use crate::request::{Certificates, Goal, Streams};
use crate::topology::{Address, Gateway, HostName, NodeClass, NodeId, StartMode};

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
}

impl StopReason {
    /// `true` if there is nothing to resume: nothing was done, or all was taken back.
    pub fn is_final(self) -> bool {
        matches!(self, Self::Refused | Self::Yielded)
    }

    /// Whether trying to resume makes sense without a person's help.
    pub fn is_resumable(self) -> bool {
        matches!(
            self,
            Self::Cancelled
                | Self::Deadline
                | Self::GateClosed
                | Self::Journal
                | Self::Streams
                | Self::Suspended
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
}

impl Record {
    /// Whether the operation is taken up again here.
    pub fn resumes(&self) -> bool {
        matches!(self, Self::Resumed | Self::ResumedBy { .. })
    }
}

/// A setting that we changed.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct SavedSetting {
    /// The value before.
    pub old: Option<String>,
    /// The value that we gave it.
    pub ours: String,
}

/// The durable state of an operation: what a replay of its journal gives.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Ledger {
    /// The plan.
    pub plan: Arc<Plan>,
    /// The members through which the step at hand is judged and done; see [`Plan::gateways_at`].
    pub gateways: Vec<Gateway>,
    /// Whether the preflight passed.
    pub admitted: bool,
    /// Index of the step at hand; equal to the number of steps when all are done.
    pub cursor: usize,
    /// An act whose outcome is not known.
    pub pending: Option<Act>,
    /// Acts that were begun and whose end is not known: no outcome was recorded, or one that may have been done all the
    /// same. They may still go on, on the host where they were begun.
    pub begun: Vec<Act>,
    /// The last act of the step at hand whose outcome is known, with the outcome.
    pub last: Option<(Act, ActResult)>,
    /// Whether an act of the step at hand was begun, in this run or an earlier one.
    pub attempted: bool,
    /// Hosts on which we may have replaced certificates.
    pub certified: BTreeMap<HostName, Certification>,
    /// Hosts on which we may have started a node.
    pub started: BTreeSet<HostName>,
    /// New nodes by host.
    pub joined: BTreeMap<HostName, NodeId>,
    /// How many replicas nodes held when they were marked, as the server counted them.
    pub held: BTreeMap<NodeId, u64>,
    /// Nodes whose bit we may have set.
    pub marked: BTreeSet<NodeId>,
    /// Nodes among them whose mark was taken back for a suspension or while a member was down, until it can be set again.
    pub withdrawn: BTreeSet<NodeId>,
    /// Nodes of another operation, to which this one yields.
    pub yielded_to: BTreeSet<NodeId>,
    /// Nodes that we may have stopped.
    pub stopped: BTreeSet<NodeId>,
    /// Those of them whose stop command was done, so that their process was seen to end.
    pub ended_there: BTreeSet<NodeId>,
    /// Settings that we may have changed.
    pub saved: BTreeMap<String, SavedSetting>,
    /// Settings among them that we put back.
    pub restored: BTreeSet<String>,
    /// How the caller gave up, if so.
    pub cancel: Option<Cancel>,
    /// How it ended, if so.
    pub ended: Option<End>,
    /// What each finished step proved.
    pub notes: Vec<String>,
    /// The streams whose targets may lack rows.
    pub stream_gaps: Vec<StreamGap>,
    /// The time since which the operation is suspended, or was when its undo began.
    pub suspended: Option<Timestamp>,
    /// The settings that the suspension may have changed.
    pub(crate) switched_off: BTreeSet<String>,
    /// The operation is undone for the sake of a repair.
    pub(crate) gives_way: bool,
    /// The goal of the plan, with the options that were changed when the operation was resumed.
    pub(crate) goal: Goal,
    /// Hosts on which we may have installed something, each with the report of its removal once that is done.
    pub(crate) installed: BTreeMap<HostName, Option<String>>,
}

/// A record that cannot follow the ones before it.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("the journal is inconsistent: {0}; check the cluster manually")]
pub struct OutOfOrder(pub String);

impl Ledger {
    /// The state at the beginning.
    pub fn new(plan: Plan) -> Self {
        Self {
            gateways: plan.gateways_at(0, &BTreeMap::new()),
            goal: plan.request.operation.clone(),
            plan: Arc::new(plan),
            admitted: false,
            cursor: 0,
            pending: None,
            begun: Vec::new(),
            last: None,
            attempted: false,
            certified: BTreeMap::new(),
            started: BTreeSet::new(),
            joined: BTreeMap::new(),
            marked: BTreeSet::new(),
            held: BTreeMap::new(),
            withdrawn: BTreeSet::new(),
            yielded_to: BTreeSet::new(),
            stopped: BTreeSet::new(),
            ended_there: BTreeSet::new(),
            saved: BTreeMap::new(),
            restored: BTreeSet::new(),
            cancel: None,
            ended: None,
            notes: Vec::new(),
            stream_gaps: Vec::new(),
            installed: BTreeMap::new(),
            suspended: None,
            switched_off: BTreeSet::new(),
            gives_way: false,
        }
    }

    /// Rebuilds the state from all records of a journal.
    ///
    /// # Errors
    /// [`OutOfOrder`] when the records cannot have been written by an operation.
    pub fn replay<'a>(records: impl IntoIterator<Item = &'a Record>) -> Result<Self, OutOfOrder> {
        let mut records = records.into_iter();
        let mut ledger = match records.next() {
            Some(Record::Begun { plan }) => Self::new((**plan).clone()),
            Some(_) => return Err(OutOfOrder("it does not begin with a plan".into())),
            None => return Err(OutOfOrder("it is empty".into())),
        };
        for record in records {
            ledger.apply(record)?;
        }
        Ok(ledger)
    }

    /// Takes one more record in.
    ///
    /// # Errors
    /// [`OutOfOrder`]; the state is then unchanged.
    pub fn apply(&mut self, record: &Record) -> Result<(), OutOfOrder> {
        if self.ended.is_some() && !record.resumes() {
            return Err(OutOfOrder("a record follows the end".into()));
        }
        match record {
            Record::Begun { .. } => return Err(OutOfOrder("it begins twice".into())),
            Record::Admitted => self.admitted = true,
            Record::Resumed | Record::ResumedBy { .. } => {
                self.ended = None;
                // An undo that was begun is finished: going forward from half of it would fight with itself.
                if self.cancel == Some(Cancel::Leave) {
                    self.cancel = None;
                }
                // What came of acts is found out by looking; a failure of an earlier run is no verdict on this one.
                self.last = None;
                self.pending = None;
            }
            Record::Intent { step, act } => {
                self.at(*step)?;
                if !self.admitted {
                    return Err(OutOfOrder("an action before the preflight".into()));
                }
                self.intend(act);
            }
            Record::Outcome { step, result } => {
                self.at(*step)?;
                let act = self.pending.take().ok_or_else(|| {
                    OutOfOrder(format!("an outcome without an intent at step {}", step + 1))
                })?;
                if let (Act::RestoreSetting { name, .. }, ActResult::Done(_)) = (&act, result) {
                    self.restored.insert(name.clone());
                }
                if let (Act::Install { host, action: InstallAction::Remove }, ActResult::Done(report)) =
                    (&act, result)
                {
                    self.installed.insert(host.clone(), Some(report.clone()));
                }
                if let (Act::Stop { node }, ActResult::Done(_)) = (&act, result) {
                    self.ended_there.insert(*node);
                }
                if !matches!(result, ActResult::Failed { kind, .. } if kind.may_have_been_done()) {
                    self.begun.retain(|a| *a != act);
                }
                if let (Act::Mark { .. }, ActResult::Done(_) | ActResult::Counted(_)) = (&act, result) {
                    self.withdrawn.clear();
                }
                if let (Act::Mark { .. } | Act::MarkGone { .. }, ActResult::Counted(counts)) = (&act, result)
                {
                    self.held.extend(counts);
                }
                if let (Act::Recommission { .. }, ActResult::Done(_)) = (&act, result) {
                    self.begun.retain(|a| !a.marks());
                }
                self.last = Some((act, result.clone()));
            }
            Record::Joined { host, node } => {
                self.joined.insert(host.clone(), *node);
            }
            Record::StepDone { step, note } => {
                self.at(*step)?;
                self.cursor += 1;
                self.gateways = self.plan.gateways_at(self.cursor, &self.joined);
                self.pending = None;
                self.begun.clear();
                self.withdrawn.clear();
                self.last = None;
                self.attempted = false;
                self.notes.push(note.clone());
            }
            Record::CancelAsked { how } => {
                if self.cancel != Some(Cancel::Undo) {
                    self.cancel = Some(*how);
                }
            }
            Record::Yielded { to } => {
                self.cancel = Some(Cancel::Undo);
                self.yielded_to.extend(to);
            }
            Record::Streams { gaps } => self.stream_gaps.clone_from(gaps),
            Record::StreamsIgnored => {
                self.goal = self.goal.with(self.goal.extra_options().streams(Streams::Ignore));
            }
            Record::Suspending { since } => {
                self.suspended.get_or_insert(*since);
                self.last = None;
            }
            Record::Continued => {
                for name in std::mem::take(&mut self.switched_off) {
                    self.saved.remove(&name);
                    self.restored.remove(&name);
                }
                (self.suspended, self.last) = (None, None);
            }
            Record::GaveWay => (self.cancel, self.gives_way) = (Some(Cancel::Undo), true),
            Record::Ended { end } => self.ended = Some(end.clone()),
        }
        Ok(())
    }

    /// Whether the last try to mark this node failed, so that it may be marked or not.
    pub fn mark_failed(&self, node: NodeId) -> bool {
        matches!(
            &self.last,
            Some((Act::Mark { nodes } | Act::MarkGone { nodes }, ActResult::Failed { .. })) if nodes.contains(&node)
        )
    }

    /// Nodes whose mark can be taken back: those that this operation marked and has not told to stop or removed as dead. One that was
    /// marked before the operation began is none of its business.
    pub fn recommissionable(&self) -> BTreeSet<NodeId> {
        let removed = self.removed_gone();
        let marked = self.marked.difference(&self.stopped).filter(|id| !self.was_marked_before(id));
        marked.filter(|id| !removed.contains(id)).copied().collect()
    }

    /// Dead nodes that this operation has removed: without its mark such a node would count as a dead member again.
    pub(crate) fn removed_gone(&self) -> BTreeSet<NodeId> {
        let done = self.plan.steps.iter().take(self.cursor);
        let nodes = done.filter_map(|step| match step {
            Step::AwaitRepair { nodes } => Some(nodes.as_slice()),
            _ => None,
        });
        nodes.flatten().copied().collect()
    }

    /// Certificates that can be put back: those of hosts whose node did not join. Where one was started, it has to be seen
    /// first that it runs no more.
    pub fn restorable_certificates(&self) -> impl Iterator<Item = &Certification> {
        self.certified.values().filter(|c| !self.joined.contains_key(&c.host))
    }

    /// Archives with the authority's private key that may lie on hosts where a node was started that did not join.
    pub fn left_archives(&self) -> impl Iterator<Item = &Certification> {
        let left = |c: &&Certification| {
            c.method == Certificates::Archive
                && self.started.contains(&c.host)
                && !self.joined.contains_key(&c.host)
        };
        self.certified.values().filter(left)
    }

    /// The same for hosts whose node joined: what its join had to remove may have been left.
    pub(crate) fn joined_by_archive(&self) -> impl Iterator<Item = &Certification> {
        let joined =
            |c: &&Certification| c.method == Certificates::Archive && self.joined.contains_key(&c.host);
        self.certified.values().filter(joined)
    }

    /// Whether a node was marked already when the plan was made.
    pub(crate) fn was_marked_before(&self, node: &NodeId) -> bool {
        self.plan.fingerprint.nodes.get(node).is_some_and(|n| n.class == NodeClass::Leaving)
    }

    /// Settings that this operation may have changed, that its plan puts back at its end, and that were not put back
    /// yet. One that the request switches off for good is not among them.
    pub fn restorable(&self) -> BTreeMap<String, SavedSetting> {
        let mut settings = self.wanted_back();
        settings.retain(|name, _| !self.restored.contains(name));
        settings
    }

    /// The same with those that were put back already.
    pub(crate) fn wanted_back(&self) -> BTreeMap<String, SavedSetting> {
        let wanted_back = |name: &str| {
            self.switched_off.contains(name)
                || self.plan.steps.iter().any(|s| matches!(s, Step::RestoreSetting { name: n } if n == name))
        };
        let saved = self.saved.iter().filter(|(name, _)| wanted_back(name));
        saved.map(|(name, setting)| (name.clone(), setting.clone())).collect()
    }

    fn at(&self, step: usize) -> Result<(), OutOfOrder> {
        if step == self.cursor {
            return Ok(());
        }
        Err(OutOfOrder(format!("step {} where step {} is expected", step + 1, self.cursor + 1)))
    }

    fn intend(&mut self, act: &Act) {
        match act {
            Act::SetSetting { name, value, old } => {
                if self.restored.remove(name) {
                    self.saved.remove(name);
                }
                let is_planned = self.saved.contains_key(name) || RATE_SETTINGS.contains(&name.as_str());
                if self.suspended.is_some() && !is_planned {
                    self.switched_off.insert(name.clone());
                }
                // The first value found is the one to go back to, also when the act is repeated.
                self.saved
                    .entry(name.clone())
                    .and_modify(|s| s.ours.clone_from(value))
                    .or_insert_with(|| SavedSetting { old: old.clone(), ours: value.clone() });
            }
            Act::Mark { nodes } | Act::MarkGone { nodes } => self.marked.extend(nodes),
            Act::Stop { node } => {
                self.stopped.insert(*node);
                // The end of the one before is none of this one.
                self.ended_there.remove(node);
            }
            Act::Certify { job } => {
                // The first is the one to go back to.
                self.certified.entry(job.host.clone()).or_insert_with(|| job.clone());
            }
            Act::Start { host, .. } => {
                self.started.insert(host.clone());
            }
            Act::Install { host, .. } => {
                self.installed.insert(host.clone(), None);
            }
            // An undo takes them back for good.
            Act::Recommission { nodes } if self.cancel != Some(Cancel::Undo) => self.withdrawn.extend(nodes),
            Act::RestoreSetting { .. }
            | Act::ClearData { .. }
            | Act::RestoreCertificates { .. }
            | Act::CleanCertificates { .. }
            | Act::WriteStartMode { .. }
            | Act::Enable { .. }
            | Act::Confirm { .. }
            | Act::Recommission { .. }
            | Act::Drain { .. } => {}
        }
        self.attempted |= self.suspended.is_none();
        if !self.begun.contains(act) {
            self.begun.push(act.clone());
        }
        self.pending = Some(act.clone());
    }
}

//! The durable state of an operation, and how records change it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::Retreats;
use super::StreamGap;
use super::record::{Act, ActResult, Cancel, Certification, End, Estimate, Purpose, Record, StopReason};
use super::row_proof::RowProof;
use crate::comparison::{CRASH_CHECK, Crash, GoodCounts};
use crate::hook::Hook;
use crate::host_facts::installation::InstallAction;
use crate::plan::{Plan, Step};
use crate::policy::{RATE_SETTINGS, TIME_UNTIL_DEAD, TS_REBALANCE};
use crate::request::Request;
use crate::request::{Certificates, Goal, STREAMS_RISK};
use crate::topology::{Address, Gateway, HostName, NodeClass, NodeId};
use crate::warning::Warning;

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct HookRun {
    pub(crate) hook: Hook,
    pub(crate) node: NodeId,
    /// `None` if it is running or was interrupted.
    pub(crate) result: Option<Result<(), String>>,
}

/// A cluster setting that the operation changed.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct SavedSetting {
    /// The original value.
    pub old: Option<String>,
    /// The value that the operation set.
    pub ours: String,
}

/// The durable state of an operation, as rebuilt by replaying its journal.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Ledger {
    /// The plan.
    pub plan: Arc<Plan>,
    /// The members through which the current step reads and changes the cluster. See [`Plan::gateways_at`].
    pub gateways: Vec<Gateway>,
    /// `true` if the preflight has passed.
    pub admitted: bool,
    /// Index of the current step. Equals the number of steps when all are done.
    pub cursor: usize,
    /// The action whose intent is recorded and whose outcome is not.
    pub pending: Option<Act>,
    /// Actions that may still be running on their hosts: no outcome was recorded, or they failed with an
    /// error that leaves the result unknown.
    pub begun: Vec<Act>,
    /// The latest action of the current step that has an outcome, with that outcome.
    pub last: Option<(Act, ActResult)>,
    /// `true` if an action of the current step was begun, in this run or an earlier one.
    pub attempted: bool,
    /// Hosts on which we may have replaced certificates.
    pub certified: BTreeMap<HostName, Certification>,
    /// Hosts on which we may have started a node.
    pub started: BTreeSet<HostName>,
    /// New nodes by host.
    pub joined: BTreeMap<HostName, NodeId>,
    /// Number of replicas on each node when it was marked, as the server counted them.
    pub held: BTreeMap<NodeId, u64>,
    /// Nodes that we may have marked as decommissioning.
    pub marked: BTreeSet<NodeId>,
    /// The nodes in `marked` that are temporarily recommissioned, for a suspension or because a member is
    /// down. A node is listed from the request on; [`left_marked`](Self::left_marked) waits for its success.
    pub withdrawn: BTreeSet<NodeId>,
    /// Nodes of another operation, to which this one yields.
    pub yielded_to: BTreeSet<NodeId>,
    /// The nodes that were up when they were proven empty, each with the start of its process. A recommission takes
    /// a node off.
    pub emptied_alive: BTreeMap<NodeId, Timestamp>,
    /// Nodes that we may have stopped.
    pub stopped: BTreeSet<NodeId>,
    /// The nodes in `stopped` whose stop command succeeded, so their process is known to have exited.
    pub ended_there: BTreeSet<NodeId>,
    /// Settings that we may have changed.
    pub saved: BTreeMap<String, SavedSetting>,
    /// The settings in `saved` that have been restored.
    pub restored: BTreeSet<String>,
    /// The caller's request to stop or undo the operation, if any.
    pub cancel: Option<Cancel>,
    /// The result of the operation, if it has ended or stopped.
    pub ended: Option<End>,
    /// The evidence of each finished step.
    pub notes: Vec<String>,
    /// The streams whose targets may lack rows.
    pub stream_gaps: Vec<StreamGap>,
    /// The streams that were enabled at any time of the operation.
    pub(super) enabled_streams: BTreeSet<String>,
    /// Start of the current suspension. It stays set if a suspended operation is undone.
    pub suspended: Option<Timestamp>,
    /// `true` if the operation has had more than one run.
    pub was_resumed: bool,
    /// A suspension is due, and is not complete yet.
    suspension_due: bool,
    /// A resume has asked to end the suspension, and no run has stopped for a cause of its own since.
    continuation_due: bool,
    /// The settings that the suspension may have changed.
    pub(crate) switched_off: BTreeSet<String>,
    /// The rows of `system.settings` before the [`saved`](Self::saved) settings were changed, as far as they
    /// were read.
    pub(crate) stored: BTreeMap<String, Option<String>>,
    /// The row of `system.settings` for the setting that the next action changes.
    found: Option<(String, Option<String>)>,
    /// The operation is being undone so that dead nodes can be removed.
    gives_way: bool,
    pub(crate) accepted: BTreeSet<String>,
    /// Hosts on which we may have installed something, each with the report of its removal once that is done.
    pub(crate) installed: BTreeMap<HostName, Option<String>>,
    /// Hosts whose unit could not be enabled.
    pub(crate) not_enabled: BTreeSet<HostName>,
    /// The hooks that were started, in order.
    pub(crate) hooks: Vec<HookRun>,
    /// Nodes that were marked before the operation took them over, and still have that mark.
    pub(crate) adopted: BTreeSet<NodeId>,
    /// Emptied nodes whose machines the caller has stated to be gone, in place of a proof that they have
    /// exited.
    pub lost: BTreeSet<NodeId>,
    /// Nodes that are known to have had our mark since we last recommissioned them. If one has none, someone
    /// else has cleared it.
    pub(crate) confirmed_marks: BTreeSet<NodeId>,
    /// Nodes whose recommission has succeeded, and that we have not tried to mark since.
    pub(crate) cleared_marks: BTreeSet<NodeId>,
    /// The settings whose last write is not known to have succeeded.
    pub(crate) unconfirmed_settings: BTreeSet<String>,
    /// A mark has had no answer, so it may still arrive.
    pub(crate) has_unanswered_mark: bool,
    /// A recommission since the last mark may have had no answer.
    pub(crate) has_unanswered_recommission: bool,
    pub(crate) retreats: Retreats,
    /// The latest warning about each node that a comparison has found short.
    pub(super) short_replicas: Vec<Warning>,
    /// The warning about copies that have arrived short since the last proof.
    pub(super) short_copies: Option<Warning>,
    pub(crate) counts: GoodCounts,
    /// The start of the last known process of each node.
    pub(crate) starts: BTreeMap<NodeId, Timestamp>,
    /// The reason why the data is held still.
    pub(super) hold: Option<String>,
    /// The current run ends as soon as the data is still.
    pub(super) only_holds: bool,
    /// The members that a count has crashed. Nothing is counted until a person allows it.
    pub crashes: Vec<Crash>,
    pub(super) row_proof: RowProof,
    /// Only a proof of the rows may switch time-series balancing on.
    pub(super) is_balancing_held: bool,
    pub(super) is_data_safe: bool,
    /// The forecast when it began, if there was one.
    pub estimate: Option<Estimate>,
    /// Another process has taken the lock, so this ledger may be out of date. No record sets this.
    pub is_outdated: bool,
}

/// A record that cannot follow the ones before it.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("the journal is inconsistent: {0}; check the cluster manually")]
pub struct OutOfOrder(pub String);

impl Ledger {
    /// Creates the state of an operation that has not started.
    pub fn new(plan: Plan) -> Self {
        Self {
            gateways: plan.gateways_at(0, &BTreeMap::new()),
            accepted: plan.request.options.accepted.clone(),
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
            emptied_alive: BTreeMap::new(),
            stopped: BTreeSet::new(),
            ended_there: BTreeSet::new(),
            saved: BTreeMap::new(),
            restored: BTreeSet::new(),
            cancel: None,
            ended: None,
            notes: Vec::new(),
            stream_gaps: Vec::new(),
            enabled_streams: BTreeSet::new(),
            installed: BTreeMap::new(),
            suspended: None,
            was_resumed: false,
            suspension_due: false,
            continuation_due: false,
            switched_off: BTreeSet::new(),
            stored: BTreeMap::new(),
            found: None,
            gives_way: false,
            not_enabled: BTreeSet::new(),
            hooks: Vec::new(),
            adopted: BTreeSet::new(),
            lost: BTreeSet::new(),
            confirmed_marks: BTreeSet::new(),
            cleared_marks: BTreeSet::new(),
            unconfirmed_settings: BTreeSet::new(),
            has_unanswered_mark: false,
            has_unanswered_recommission: false,
            retreats: Retreats::default(),
            short_replicas: Vec::new(),
            short_copies: None,
            counts: GoodCounts::default(),
            starts: BTreeMap::new(),
            hold: None,
            only_holds: false,
            crashes: Vec::new(),
            row_proof: RowProof::Open,
            is_balancing_held: false,
            is_data_safe: false,
            estimate: None,
            is_outdated: false,
        }
    }

    /// Rebuilds the state from all records of a journal.
    ///
    /// # Errors
    /// [`OutOfOrder`] if no operation can have written this sequence of records.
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

    /// Updates the state with the next record.
    ///
    /// # Errors
    /// [`OutOfOrder`] if the record cannot follow the earlier ones. The state is then unchanged.
    pub fn apply(&mut self, record: &Record) -> Result<(), OutOfOrder> {
        if self.ended.is_some() && !record.resumes() {
            return Err(OutOfOrder("a record follows the end".into()));
        }

        match record {
            Record::Begun { .. } => return Err(OutOfOrder("it begins twice".into())),
            Record::Cause { .. } | Record::AskedBy { .. } => {}
            Record::Estimated { estimate } => self.estimate = Some(estimate.clone()),
            Record::Admitted => self.admit(),
            Record::Resumed | Record::ResumedBy { .. } => {
                self.resume();
                self.continuation_due = self.suspended.is_some() && !self.suspension_due;
            }
            Record::ResumedTo { purpose, .. } => {
                self.resume();
                let request = match purpose {
                    Purpose::Undo => Record::CancelAsked { how: Cancel::Undo },
                    Purpose::Suspend => Record::SuspensionDue,
                    Purpose::GiveWay => Record::GaveWay,
                    Purpose::Hold => Record::DataHeld { why: "a cure of the rows has begun".to_owned() },
                };
                self.apply(&request)?;
                self.only_holds = *purpose == Purpose::Hold;
            }
            Record::RowsShort { warning } => self.note_short_replica(warning),
            Record::CopiesShort { warning } => {
                self.short_copies = Some(warning.clone());
                self.hold_balancing();
            }
            Record::Started { starts } => self.starts.extend(starts),
            Record::DataHeld { why } => self.hold_data(why),
            Record::HoldEnded => self.hold = None,
            Record::SettingFound { name, stored } => self.found = Some((name.clone(), stored.clone())),
            Record::SuspensionDue => self.suspension_due = true,
            Record::RowsEqual { batch } => self.counts.add(batch),
            Record::CountCrashed { crash } => self.crashes.push(crash.clone()),
            Record::EmptiedAlive { node, started_at } => {
                self.emptied_alive.insert(*node, *started_at);
            }
            Record::CountsSkipped => self.row_proof = RowProof::Skipped,
            Record::BalancingHeld => self.hold_balancing(),
            Record::DataSafe => self.is_data_safe = true,
            Record::RowsProven { is_complete } => self.note_rows_proven(*is_complete),
            Record::RowsUnproven { why } => self.note_rows_unproven(why),
            Record::Intent { step, act } => {
                self.ensure_current_step(*step)?;
                if !self.admitted {
                    return Err(OutOfOrder("an action before the preflight".into()));
                }
                self.apply_intent(act);
            }
            Record::Outcome { step, result } => {
                self.ensure_current_step(*step)?;
                let act = self.pending.take().ok_or_else(|| {
                    OutOfOrder(format!("an outcome without an intent at step {}", step + 1))
                })?;
                self.apply_outcome(act, result);
            }
            Record::Joined { host, node } => {
                self.joined.insert(host.clone(), *node);
            }
            Record::StepDone { step, note } => {
                self.ensure_current_step(*step)?;
                self.finish_step(note);
            }
            Record::CancelAsked { how } => {
                // No later request replaces an undo.
                if self.cancel != Some(Cancel::Undo) {
                    self.cancel = Some(*how);
                }
            }
            Record::Yielded { to } => {
                self.cancel = Some(Cancel::Undo);
                self.yielded_to.extend(to);
            }
            Record::Streams { gaps } => {
                let enabled = gaps.iter().filter(|gap| gap.is_enabled && !gap.is_pipe);
                self.enabled_streams.extend(enabled.map(|gap| gap.name.clone()));
                self.stream_gaps.clone_from(gaps);
            }
            Record::Accepted { checks } => self.accept(checks),
            Record::StreamsIgnored => self.accept(&[STREAMS_RISK.to_owned()].into()),
            Record::Suspending { since } => {
                self.suspended.get_or_insert(*since);
                self.last = None;
            }
            Record::Continued => {
                // The pause is over, and the settings that it changed are as before.
                for name in std::mem::take(&mut self.switched_off) {
                    self.saved.remove(&name);
                    self.restored.remove(&name);
                }
                self.suspended = None;
                self.last = None;
            }
            Record::GaveWay => {
                self.cancel = Some(Cancel::Undo);
                self.gives_way = true;
            }
            Record::HookStarted { hook, node } => {
                self.hooks.retain(|run| (run.hook, run.node) != (*hook, *node));
                self.hooks.push(HookRun { hook: *hook, node: *node, result: None });
            }
            Record::HookEnded { hook, node, error } => {
                let run = self.hooks.iter_mut().find(|run| (run.hook, run.node) == (*hook, *node));
                let run =
                    run.ok_or_else(|| OutOfOrder(format!("the {hook} hook ends without having started")))?;
                run.result = match error {
                    Some(error) => Some(Err(error.clone())),
                    None => Some(Ok(())),
                };
            }
            Record::Ended { end } => self.end(end),
        }
        Ok(())
    }

    /// Returns the names of the risks that the request or a resume has accepted.
    pub fn accepted(&self) -> &BTreeSet<String> {
        &self.accepted
    }

    /// Returns the plan's request for another goal, with all accepted risks.
    pub(crate) fn request_for(&self, goal: Goal) -> Request {
        let mut request = self.plan.request.with_goal(goal);
        request.options.accepted.clone_from(&self.accepted);
        request
    }

    /// Returns `true` if a suspension was accepted and is not complete. Resuming the operation completes the
    /// suspension.
    pub fn is_suspending(&self) -> bool {
        self.suspension_due && self.cancel != Some(Cancel::Undo)
    }

    /// Returns `true` if a suspension is complete, and no resume is on its way to end it.
    pub fn is_suspended(&self) -> bool {
        let is_ending = self.continuation_due && self.cancel.is_none();
        self.suspended.is_some() && !self.is_suspending() && !is_ending && self.cancel != Some(Cancel::Undo)
    }

    /// Returns what a resume has to complete instead of the plan.
    pub(crate) fn purpose(&self) -> Option<Purpose> {
        match self.cancel {
            Some(Cancel::Undo) if self.gives_way => Some(Purpose::GiveWay),
            Some(Cancel::Undo) => Some(Purpose::Undo),
            _ => self.suspension_due.then_some(Purpose::Suspend),
        }
    }

    /// Returns `true` if the latest action of the current step has marked live nodes.
    pub(crate) fn has_just_marked(&self) -> bool {
        matches!(&self.last, Some((Act::Mark { .. }, ActResult::Done(_) | ActResult::Counted(_))))
    }

    /// Returns `true` if the last action was a recommission that failed.
    pub(crate) fn has_recommission_failed(&self) -> bool {
        matches!(self.last, Some((Act::Recommission { .. }, ActResult::Failed { .. })))
    }

    /// Returns `true` if the operation has stopped because members keep failing while its nodes are marked.
    /// Each further mark can cost live replicas, so let a person resume it.
    pub fn has_guard_given_up(&self) -> bool {
        // The guard has had to recommission the leaving nodes too often, and its last recommission has
        // succeeded. No undo or pause is waiting to be completed.
        let has_stopped =
            matches!(&self.ended, Some(End::Stopped(stopped)) if stopped.reason == StopReason::GateClosed);
        has_stopped
            && !self.has_recommission_failed()
            && self.retreats.are_too_many()
            && !self.withdrawn.is_empty()
            && self.purpose().is_none()
    }

    /// Returns `true` if the last attempt to mark this node failed. It may be marked anyway.
    pub fn mark_failed(&self, node: NodeId) -> bool {
        matches!(
            &self.last,
            Some((Act::Mark { nodes } | Act::MarkGone { nodes }, ActResult::Failed { .. })) if nodes.contains(&node)
        )
    }

    /// Returns the nodes that may still have this operation's mark. Omits those that a pause or the guard is
    /// known to have recommissioned. After a yield, returns only the nodes that the operation may have
    /// stopped.
    pub fn left_marked(&self) -> Vec<NodeId> {
        let has_yielded =
            matches!(&self.ended, Some(End::Stopped(stopped)) if stopped.reason == StopReason::Yielded);
        let recommissioned = &self.withdrawn & &self.cleared_marks;
        let marked = self.marked.difference(&recommissioned);
        marked.filter(|node| !has_yielded || self.stopped.contains(node)).copied().collect()
    }

    /// Returns the RPC addresses at which this operation may have started a node.
    pub fn started_addresses(&self) -> impl Iterator<Item = &Address> {
        self.started.iter().filter_map(|host| Some(&self.plan.request.inventory.hosts.get(host)?.address))
    }

    /// Returns the nodes that must never start on their stores again, because this operation has marked them
    /// or left them as gone. It need not have ended.
    pub fn given_up_as_gone(&self) -> BTreeSet<NodeId> {
        let marked = self.plan.gone().into_iter().filter(|node| self.marked.contains(node));
        marked.filter(|node| !self.cleared_marks.contains(node)).chain(self.lost.iter().copied()).collect()
    }

    /// Returns the nodes that an undo may recommission: those that this operation marked, and has neither
    /// tried to stop nor removed as dead. Nodes that were already marked before the operation began are
    /// excluded.
    pub fn recommissionable(&self) -> BTreeSet<NodeId> {
        let removed = self.removed_gone();
        let marked = self.marked.difference(&self.stopped).filter(|id| !self.was_marked_before(id));
        marked.filter(|id| !removed.contains(id)).copied().collect()
    }

    /// Returns the nodes that the guard, a suspension or a repair may recommission. Unlike an undo, these
    /// also remove an adopted mark.
    pub(crate) fn revocable_marks(&self) -> BTreeSet<NodeId> {
        &self.recommissionable() | &(&self.adopted - &self.stopped)
    }

    pub(crate) fn hook(&self, hook: Hook, node: NodeId) -> Option<&HookRun> {
        self.hooks.iter().find(|run| (run.hook, run.node) == (hook, node))
    }

    /// Returns the dead nodes that this operation has removed. They must stay marked, or they would count as
    /// dead members again.
    pub(crate) fn removed_gone(&self) -> BTreeSet<NodeId> {
        let done = self.plan.steps.iter().take(self.cursor);
        let nodes = done.filter_map(|step| match step {
            Step::AwaitRepair { nodes } => Some(nodes.as_slice()),
            _ => None,
        });
        nodes.flatten().copied().collect()
    }

    /// Returns the certificate installations that can be reverted: those on hosts whose node did not join. If
    /// a node was started on such a host, the caller must first check that it is no longer running.
    pub fn restorable_certificates(&self) -> impl Iterator<Item = &Certification> {
        self.certified.values().filter(|c| !self.joined.contains_key(&c.host))
    }

    /// Returns the installations whose archive, which holds the CA's private key, may still be on a host
    /// whose node was started but did not join.
    pub fn left_archives(&self) -> impl Iterator<Item = &Certification> {
        self.restorable_certificates()
            .filter(|job| job.method == Certificates::Archive && self.started.contains(&job.host))
    }

    /// Returns the installations by archive on hosts whose node joined. The join may have failed to remove
    /// its temporary files.
    pub(crate) fn joined_by_archive(&self) -> impl Iterator<Item = &Certification> {
        self.certified
            .values()
            .filter(|job| job.method == Certificates::Archive && self.joined.contains_key(&job.host))
    }

    /// Returns `true` if a node's mark is older than the plan.
    pub(crate) fn was_marked_before(&self, node: &NodeId) -> bool {
        if self.plan.adopts(*node) {
            return self.adopted.contains(node);
        }
        self.plan.fingerprint.nodes.get(node).is_some_and(|n| n.class == NodeClass::Leaving)
    }

    /// Returns the settings that this operation may have changed and has yet to restore. A setting that the
    /// request switches off permanently is not included.
    pub fn restorable(&self) -> BTreeMap<String, SavedSetting> {
        let mut settings = self.temporary_settings();
        settings.retain(|name, _| !self.restored.contains(name));
        settings
    }

    /// Like [`restorable`](Self::restorable), but includes the settings that are already restored.
    pub(crate) fn temporary_settings(&self) -> BTreeMap<String, SavedSetting> {
        self.saved
            .iter()
            .filter(|(name, _)| self.is_changed_temporarily(name))
            .map(|(name, setting)| (name.clone(), setting.clone()))
            .collect()
    }

    /// Returns `true` unless the plan sets the setting, and has no step that restores it.
    fn is_changed_temporarily(&self, setting: &str) -> bool {
        self.switched_off.contains(setting) || !keeps_changed(&self.plan.steps, setting)
    }

    /// Returns `true` if time-series balancing is off until all ranges have a good count, and not for the plan or
    /// for a pause.
    pub(crate) fn holds_balancing_for_rows(&self) -> bool {
        let steps_done = self.plan.steps.get(..self.cursor).unwrap_or_default();
        self.restorable().contains_key(TS_REBALANCE)
            && !self.switched_off.contains(TS_REBALANCE)
            && !keeps_changed(steps_done, TS_REBALANCE)
    }

    fn ensure_current_step(&self, step: usize) -> Result<(), OutOfOrder> {
        if step == self.cursor {
            return Ok(());
        }
        Err(OutOfOrder(format!("step {} where step {} is expected", step + 1, self.cursor + 1)))
    }

    fn admit(&mut self) {
        self.admitted = true;
        self.adopted =
            self.plan.change.remove.iter().copied().filter(|node| self.plan.adopts(*node)).collect();
        self.marked.extend(&self.adopted);
    }

    fn accept(&mut self, checks: &BTreeSet<String>) {
        let goal = &self.plan.request.operation;
        self.accepted.extend(checks.iter().filter(|check| goal.has_risk(check)).cloned());

        if self.ignores_short_replicas() {
            self.end_holds();
        }

        // A person allows the next count of the members that have crashed so far, and of no later one.
        if checks.contains(CRASH_CHECK) {
            self.crashes.clear();
        }
    }

    /// Notes that a stopped or interrupted operation runs again.
    fn resume(&mut self) {
        // If it stopped because the guard had to recommission its nodes too often, a resume allows one more
        // mark.
        if self.has_guard_given_up() {
            self.retreats.acknowledge();
        }
        self.ended = None;
        self.was_resumed = true;
        self.only_holds = false;
        // A cure holds even an operation that has accepted the risk.
        if self.ignores_short_replicas() {
            self.end_holds();
        }

        // A resume clears only a request to stop. An undo must be completed, because the steps cannot
        // continue from a half-undone state.
        if self.cancel == Some(Cancel::Leave) {
            self.cancel = None;
        }

        // The next poll shows what earlier actions did. A failure in an earlier run must not fail
        // this one.
        self.last = None;
        if let Some(act) = self.pending.take() {
            self.note_unanswered(&act);
        }
    }

    fn end(&mut self, end: &End) {
        self.ended = Some(end.clone());
        let End::Stopped(stopped) = end else { return };

        self.continuation_due &= stopped.reason == StopReason::Shutdown;
        match stopped.reason {
            // The pause is complete, or the caller has stopped the run. Either way, the next resume has no
            // pause to complete.
            StopReason::Suspended | StopReason::Cancelled => self.suspension_due = false,
            // Someone else has recommissioned a node. So our mark did arrive, even if its call had no answer.
            // `withdrawn` lists only nodes that we have recommissioned ourselves.
            StopReason::Recommissioned => {
                self.confirmed_marks.extend(self.unanswered_marks());
                self.withdrawn.retain(|node| !self.confirmed_marks.contains(node));
            }
            _ => {}
        }
    }

    /// Returns the nodes whose mark was sent, and may or may not have been set.
    pub fn unanswered_marks(&self) -> BTreeSet<NodeId> {
        let marks = self.begun.iter().flat_map(|act| match act {
            Act::Mark { nodes } | Act::MarkGone { nodes } => nodes.as_slice(),
            _ => &[],
        });
        marks.copied().collect()
    }

    /// Notes that `act` may still arrive, if it is a mark or a recommission.
    fn note_unanswered(&mut self, act: &Act) {
        self.has_unanswered_mark |= act.marks();
        self.has_unanswered_recommission |= matches!(act, Act::Recommission { .. });
    }

    /// Moves on to the next step, and forgets the state of the finished one. `note` is its evidence.
    fn finish_step(&mut self, note: &str) {
        // The step that enables a unit finishes even if that has failed.
        if let Some((Act::Enable { host }, ActResult::Failed { .. })) = &self.last {
            self.not_enabled.insert(host.clone());
        }

        self.cursor += 1;
        self.gateways = self.plan.gateways_at(self.cursor, &self.joined);
        self.pending = None;
        self.begun.clear();
        self.withdrawn.clear();
        self.cleared_marks.clear();
        self.last = None;
        self.attempted = false;
        self.notes.push(note.to_owned());
    }

    /// Notes what an action is now known to have done.
    fn apply_outcome(&mut self, act: Act, result: &ActResult) {
        let may_still_run = matches!(result, ActResult::Failed { kind, .. } if kind.may_have_been_done());
        if !may_still_run {
            self.begun.retain(|begun| *begun != act);
        }

        // Outside a pause and a hold, a recommission counts as the guard's. The guard sends it to several members and
        // records only the first answer, so the other requests may still arrive.
        let is_by_guard =
            matches!(act, Act::Recommission { .. }) && self.suspended.is_none() && self.hold.is_none();
        let may_arrive_late = matches!(result, ActResult::Failed { kind, .. } if kind.may_arrive_late());
        if is_by_guard || may_arrive_late {
            self.note_unanswered(&act);
        }

        if let Act::Mark { nodes } | Act::MarkGone { nodes } = &act
            && !matches!(result, ActResult::Failed { .. })
        {
            self.confirmed_marks.extend(nodes);
        }

        match (&act, result) {
            (Act::SetSetting { name, .. }, ActResult::Done(_)) => {
                self.unconfirmed_settings.remove(name);
            }
            (Act::RestoreSetting { name, .. }, ActResult::Done(_)) => {
                self.restored.insert(name.clone());
            }
            (Act::Install { host, action: InstallAction::Remove }, ActResult::Done(report)) => {
                self.installed.insert(host.clone(), Some(report.clone()));
            }
            (Act::Stop { node }, ActResult::Done(_)) => {
                // The host has confirmed that the process has exited.
                self.ended_there.insert(*node);
            }
            // A mark ends a temporary recommission. `counts` are the replicas that each node held then.
            (Act::Mark { .. }, ActResult::Done(_)) => self.withdrawn.clear(),
            (Act::Mark { .. }, ActResult::Counted(counts)) => {
                self.withdrawn.clear();
                self.held.extend(counts);
            }
            (Act::MarkGone { .. }, ActResult::Counted(counts)) => self.held.extend(counts),
            (Act::Recommission { nodes }, ActResult::Done(_)) => {
                // This supersedes earlier marks, both our unanswered ones and those that we took over.
                self.begun.retain(|begun| !begun.marks());
                self.cleared_marks.extend(nodes);
                self.adopted.retain(|node| !nodes.contains(node));
            }
            _ => {}
        }

        self.last = Some((act, result.clone()));
    }

    /// Remembers how to restore a setting that is about to be changed from `old` to `value`.
    fn save_setting(&mut self, name: &str, value: &str, old: Option<&String>) {
        self.unconfirmed_settings.insert(name.to_owned());

        // A setting that was restored starts afresh, with its current value as the original.
        let was_restored = self.restored.remove(name);
        if was_restored {
            self.saved.remove(name);
        }

        // Note a setting that only the pause changes. Its saved value is dropped when the pause ends.
        let is_planned = self.saved.contains_key(name) || RATE_SETTINGS.contains(&name);
        let is_held = name == TS_REBALANCE && self.is_balancing_held;
        if self.suspended.is_some() && !is_planned && !is_held {
            self.switched_off.insert(name.to_owned());
        }

        // An earlier attempt to set it may have failed. Say that it saved 8 to write 64, and the setting is
        // 16 now. Someone has changed it in between, so 16 is the value to restore.
        let is_in_doubt =
            self.begun.iter().any(|act| matches!(act, Act::SetSetting { name: set, .. } if set == name));
        if is_in_doubt && old.is_some_and(|old| old != value) {
            self.saved.remove(name);
        }

        // A `SettingFound` record before this one has the setting's row in `system.settings`. Save that row
        // only when the original value is saved.
        let found = self.found.take().filter(|(found, _)| found == name);
        if !self.saved.contains_key(name) {
            self.stored.remove(name);
            self.stored.extend(found);
        }

        // An original value that is still saved is kept.
        self.saved
            .entry(name.to_owned())
            .and_modify(|saved| saved.ours = value.to_owned())
            .or_insert_with(|| SavedSetting { old: old.cloned(), ours: value.to_owned() });
    }

    /// Notes what an action may change. A crash may follow, so this does not wait for the outcome.
    fn apply_intent(&mut self, act: &Act) {
        match act {
            Act::SetSetting { name, value, old } => self.save_setting(name, value, old.as_ref()),
            // Outside a repair, this only records the caller's statement that the machines are gone.
            Act::MarkGone { nodes } if !self.plan.request.operation.is_repair() => self.lost.extend(nodes),
            Act::Mark { nodes } | Act::MarkGone { nodes } => {
                self.marked.extend(nodes);
                self.cleared_marks.retain(|node| !nodes.contains(node));
                self.has_unanswered_recommission = false;
                self.adopted.retain(|node| !nodes.contains(node));
            }
            Act::Stop { node } => {
                self.stopped.insert(*node);
                // The success of an earlier stop does not apply to this one.
                self.ended_there.remove(node);
            }
            Act::Certify { job } => {
                // Keep the first attempt, which describes the state to restore.
                self.certified.entry(job.host.clone()).or_insert_with(|| job.clone());
            }
            Act::Start { host, .. } => {
                self.started.insert(host.clone());
            }
            Act::Install { host, .. } => {
                // The value is the report of a removal, and there is none yet.
                self.installed.insert(host.clone(), None);
            }
            Act::Recommission { nodes } => {
                self.emptied_alive.retain(|node, _| !nodes.contains(node));
                self.confirmed_marks.retain(|node| !nodes.contains(node));
                self.cleared_marks.retain(|node| !nodes.contains(node));

                // Except in an undo, the nodes will be marked again later. Outside a pause, the guard or a hold
                // recommissions them. `retreats` counts how often, without retries.
                if self.cancel != Some(Cancel::Undo) {
                    let is_by_itself = self.suspended.is_none() && !self.only_holds;
                    let is_first_attempt = self.withdrawn.is_empty();
                    if is_by_itself && is_first_attempt {
                        self.retreats.add();
                    }
                    self.withdrawn.extend(nodes);
                }
            }
            Act::RestoreSetting { .. }
            | Act::ClearData { .. }
            | Act::RestoreCertificates { .. }
            | Act::CleanCertificates { .. }
            | Act::WriteStartMode { .. }
            | Act::Enable { .. }
            | Act::Confirm { .. }
            | Act::Recopy { .. }
            | Act::Drain { .. } => {}
        }

        if self.suspended.is_none() && begins_step(act) {
            self.attempted = true;
        }

        if !self.begun.contains(act) {
            self.begun.push(act.clone());
        }
        self.pending = Some(act.clone());
    }
}

/// Returns `true` if these steps set a setting, and do not restore it.
fn keeps_changed(steps: &[Step], setting: &str) -> bool {
    let sets = |step: &Step| matches!(step, Step::SetSetting { name, .. } if name == setting);
    let restores = |step: &Step| matches!(step, Step::RestoreSetting { name } if name == setting);
    steps.iter().any(sets) && !steps.iter().any(restores)
}

/// Returns `false` for the actions that can precede any step: those of a comparison of rows, and the change of
/// `server.time_until_store_dead` that a repair takes over from an older one.
fn begins_step(act: &Act) -> bool {
    match act {
        Act::SetSetting { name, .. } => name != TIME_UNTIL_DEAD && name != TS_REBALANCE,
        Act::RestoreSetting { name, .. } => name != TS_REBALANCE,
        Act::Recopy { .. } => false,
        _ => true,
    }
}

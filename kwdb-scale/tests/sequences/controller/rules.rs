//! Judges each fence, start and resume of a controller by the rules in the guide, from what the test knows to
//! be true.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale::controller::Limits;
use kwdb_scale::core::journal::{Purpose, Record};
use kwdb_scale::core::plan::Plan;
use kwdb_scale::{End, NodeId, StopReason};
use tokio::sync::Notify;

use super::DAY;
use crate::Checked;
use crate::nodes::Node;
use crate::probe::Probe;

const WITHDRAWALS_PER_DAY: usize = 2;

#[derive(Debug)]
pub(crate) struct Rules {
    limits: Limits,
    /// Notified when a controller fences a machine or begins an operation.
    pub(super) action: Arc<Notify>,
    replicas: [Replica; 2],
    /// The replica that took the lock last.
    holder: usize,
    records: usize,
    last_end: Timestamp,
    deaths: BTreeMap<NodeId, Timestamp>,
    /// The times at which no majority was live.
    outages: Vec<Range<Timestamp>>,
    /// The time of each node's first fence since it died.
    fences: BTreeMap<NodeId, Timestamp>,
    operations: BTreeMap<String, Operation>,
    withdrawals: Vec<Timestamp>,
}

#[derive(Debug, Default)]
struct Replica {
    started: Timestamp,
    /// The time at which it was last told that each node is in maintenance.
    maintenance: BTreeMap<NodeId, Timestamp>,
    /// The number of records when it last asked for the desired members, and the length of that list.
    records_at_question: usize,
    listed: usize,
    /// Journals have changed between that question and its lock.
    is_outdated: bool,
}

#[derive(Debug)]
struct Operation {
    plan: Plan,
    began: Timestamp,
    /// The node whose machine was fenced for it.
    fenced: Option<NodeId>,
    is_done: bool,
    is_held: bool,
    /// The pause is complete, so a resume would end it.
    is_at_a_halt: bool,
}

impl Probe {
    pub(super) fn rules<T>(&self, update: impl FnOnce(&mut Rules) -> T) -> Option<T> {
        self.record().controller.as_mut().map(update)
    }

    pub(super) fn before_fence(&self, replica: usize, node: NodeId) {
        self.note(format_args!("    fence {node}"));
        let nodes = self.nodes();
        let checked = self.rules(|rules| rules.check_fence(replica, node, &nodes, self.world.now()));
        if let Some(Err(broken)) = checked {
            self.fail(broken);
        }
    }

    pub(crate) fn judge_controller(&self, id: &str, record: &Record) {
        // Reading the nodes is slow, and only a beginning needs them.
        let nodes = if matches!(record, Record::Begun { .. }) { self.nodes() } else { Vec::new() };
        let checked = self.rules(|rules| rules.check_record(id, record, &nodes, self.world.now()));
        if let Some(Err(broken)) = checked {
            self.fail(broken);
        }
    }
}

impl Rules {
    pub(super) fn new(limits: Limits) -> Self {
        Self {
            limits,
            action: Arc::default(),
            replicas: Default::default(),
            holder: 0,
            records: 0,
            last_end: Timestamp::UNIX_EPOCH,
            deaths: BTreeMap::new(),
            outages: Vec::new(),
            fences: BTreeMap::new(),
            operations: BTreeMap::new(),
            withdrawals: Vec::new(),
        }
    }

    pub(super) fn note_start(&mut self, replica: usize, now: Timestamp) {
        self.replicas[replica].started = now;
    }

    pub(super) fn note_question(&mut self, replica: usize, listed: usize) {
        self.replicas[replica].records_at_question = self.records;
        self.replicas[replica].listed = listed;
    }

    pub(super) fn note_maintenance(&mut self, replica: usize, node: NodeId, now: Timestamp) {
        self.replicas[replica].maintenance.insert(node, now);
    }

    pub(super) fn note_lock(&mut self, replica: usize) {
        self.holder = replica;
        self.replicas[replica].is_outdated = self.replicas[replica].records_at_question != self.records;
    }

    pub(super) fn note_death(&mut self, node: NodeId, now: Timestamp) {
        self.deaths.insert(node, now);
        self.fences.remove(&node);

        // It has run since any earlier repair.
        for operation in self.operations.values_mut().filter(|operation| operation.plan.gone() == [node]) {
            operation.is_held = false;
        }
    }

    pub(super) fn note_outage(&mut self, time: Range<Timestamp>) {
        self.outages.push(time);
    }

    pub(super) fn note_fence(&mut self, node: NodeId, now: Timestamp) {
        self.fences.entry(node).or_insert(now);
        self.action.notify_waiters();
    }

    pub(super) fn note_release(&mut self, id: &str) {
        self.operations.get_mut(id).unwrap().is_held = false;
    }

    fn check_fence(&self, replica: usize, node: NodeId, nodes: &[Node], now: Timestamp) -> Checked {
        if self.replicas[replica].is_outdated {
            return Err(format!("rule 5: {node} is fenced on an outdated decision"));
        }
        let mut others = nodes.iter().filter(|other| other.id != node);
        if let Some(other) = others.find(|other| other.is_dead() && !other.has_fresh_fault) {
            return Err(format!("rule 2: {node} is fenced while {} is down", other.id));
        }
        if self.held().any(|plan| plan.gone().contains(&node)) {
            return Err(format!("rule 4: {node} is fenced, although a person has undone its repair"));
        }
        if self.fences.contains_key(&node) {
            return Ok(());
        }

        self.check_down_long_enough(replica, node, now)?;
        self.check_budget_of_fences(node, nodes, now)
    }

    fn check_down_long_enough(&self, replica: usize, node: NodeId, now: Timestamp) -> Checked {
        let died = self.deaths.get(&node).ok_or(format!("rule 1: {node} is fenced, and has never died"))?;
        let Replica { started, maintenance, .. } = &self.replicas[replica];
        let since = started.max(died).max(maintenance.get(&node).unwrap_or(died));
        let watched = self.time_with_majority(*since..now);

        // The first rounds of an outage may still see the others live.
        if watched + 2 * self.limits.interval < self.limits.lost_after {
            return Err(format!("rule 1: {node} is fenced after {watched:?}"));
        }
        Ok(())
    }

    fn check_budget_of_fences(&self, node: NodeId, nodes: &[Node], now: Timestamp) -> Checked {
        let still_runs = nodes.iter().any(|other| other.id == node && other.is_up);
        if still_runs && self.fenced_since(now - 7 * DAY).iter().any(|other| *other != node) {
            return Err(format!("rule 2: the running {node} is fenced within a week of another"));
        }

        let fenced_today = self.fenced_since(now - DAY);
        if fenced_today.len() >= self.limits.repairs_per_day {
            return Err(format!("rule 6: {node} is fenced after {fenced_today:?} on the same day"));
        }
        Ok(())
    }

    fn fenced_since(&self, time: Timestamp) -> BTreeSet<NodeId> {
        let recent = self.operations.values().filter(|operation| operation.began > time);
        recent.filter_map(|operation| operation.fenced).collect()
    }

    fn time_with_majority(&self, time: Range<Timestamp>) -> Duration {
        let length =
            |from: Timestamp, to: Timestamp| Duration::try_from(to.duration_since(from)).unwrap_or_default();
        let overlap =
            |outage: &Range<Timestamp>| length(outage.start.max(time.start), outage.end.min(time.end));
        length(time.start, time.end).saturating_sub(self.outages.iter().map(overlap).sum())
    }

    fn held(&self) -> impl Iterator<Item = &Plan> {
        self.operations.values().filter(|operation| operation.is_held).map(|operation| &operation.plan)
    }

    fn check_record(&mut self, id: &str, record: &Record, nodes: &[Node], now: Timestamp) -> Checked {
        // The watch changes no member, and follows from no decision.
        if id.contains("-cure-of-rows-") {
            return Ok(());
        }

        self.records += 1;
        if let Record::Begun { plan } = record {
            let checked = self.check_beginning(plan, nodes, now);
            self.note_beginning(id, plan, now);
            return checked;
        }
        self.check_later_record(id, record, now)
    }

    fn note_beginning(&mut self, id: &str, plan: &Plan, now: Timestamp) {
        let operation = Operation {
            plan: plan.clone(),
            began: now,
            fenced: plan.gone().pop().filter(|node| self.fences.contains_key(node)),
            is_done: false,
            is_held: false,
            is_at_a_halt: false,
        };
        self.operations.insert(id.to_owned(), operation);
        self.action.notify_waiters();
    }

    fn check_later_record(&mut self, id: &str, record: &Record, now: Timestamp) -> Checked {
        let operation = self.operations.get_mut(id).unwrap();
        match record {
            Record::ResumedBy { by, .. } if by.starts_with("controller") => {
                if operation.is_held && operation.is_at_a_halt {
                    return Err(format!("rule 4: {id} is resumed, although a person has paused it"));
                }
                if self.replicas[self.holder].is_outdated {
                    return Err(format!("rule 5: {id} is resumed on an outdated decision"));
                }
                operation.is_at_a_halt = false;
            }
            Record::ResumedBy { .. } => operation.is_held = false,

            Record::ResumedTo { purpose: Purpose::Undo, by, .. } if by.starts_with("controller") => {
                self.withdrawals.retain(|time| now < *time + DAY);
                self.withdrawals.push(now);
                if operation.is_held || self.withdrawals.len() > WITHDRAWALS_PER_DAY {
                    return Err(format!("rule 8: {id} is withdrawn against a person or the budget"));
                }
            }

            // Otherwise only a person pauses or undoes.
            Record::SuspensionDue | Record::ResumedTo { purpose: Purpose::Undo | Purpose::Suspend, .. } => {
                operation.is_held = true;
                operation.is_at_a_halt = false;
            }

            Record::Ended { end: End::Done(_) } => {
                operation.is_done = true;
                operation.is_held = false;
                self.last_end = now;
            }
            Record::Ended { end: End::Undone(_) } => self.last_end = now,
            Record::Ended { end: End::Stopped(stopped) } if stopped.reason == StopReason::Suspended => {
                operation.is_held = true;
                operation.is_at_a_halt = true;
            }
            _ => {}
        }
        Ok(())
    }

    fn check_beginning(&self, plan: &Plan, nodes: &[Node], now: Timestamp) -> Checked {
        let change = &plan.change;
        if self.replicas[self.holder].is_outdated {
            return Err(format!("rule 5: {change:?} begins on an outdated decision"));
        }
        if plan.consent().is_some() {
            return Err(format!("rule 3: {change:?} clears data"));
        }
        if change.remove.len() > 1 {
            return Err(format!("rule 6: {change:?} removes several nodes"));
        }

        if let Some(node) = plan.gone().pop() {
            let is_fenced = self.fences.contains_key(&node);
            let address = &plan.leaving(node).unwrap().address;
            let has_successor = nodes.iter().any(|other| other.id > node && other.host.address == *address);
            if !is_fenced && !has_successor {
                return Err(format!("rule 2: {node} is replaced without a fence"));
            }
            return Ok(());
        }

        if self.held().any(|held| held.gone().is_empty() && held.change == *change) {
            return Err(format!("rule 4: {change:?} begins again, although a person holds it"));
        }
        self.check_limits(plan, nodes, now)
    }

    fn check_limits(&self, plan: &Plan, nodes: &[Node], now: Timestamp) -> Checked {
        let change = &plan.change;
        if now < self.last_end + self.limits.between_changes {
            return Err(format!("rule 6: {change:?} begins too soon after the last operation"));
        }

        let members = nodes.iter().filter(|node| node.is_member()).count();
        let vanished = members.saturating_sub(self.replicas[self.holder].listed);
        if !change.remove.is_empty() && vanished > self.limits.removals_per_day {
            return Err(format!(
                "rule 6: {change:?} begins although {vanished} members have vanished from the list"
            ));
        }

        let done_today =
            self.operations.values().filter(|operation| operation.is_done && now < operation.began + DAY);
        let plans = done_today.map(|operation| &operation.plan).filter(|plan| plan.gone().is_empty());
        let mut added = 0;
        let mut removed = 0;
        for plan in plans.chain([plan]) {
            added += plan.change.add.len();
            removed += plan.change.remove.len();
        }

        if added > self.limits.additions_per_day || removed > self.limits.removals_per_day {
            return Err(format!(
                "rule 6: {change:?} makes {added} additions and {removed} removals in a day"
            ));
        }
        Ok(())
    }
}

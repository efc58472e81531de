//! Gives up a host whose node does not start, so that another one can be tried.

use jiff::Timestamp;
use kwdb_scale_core::plan::Step;
use kwdb_scale_core::topology::HostName;

use super::Situation;
use super::journals::is_by_controller;
use crate::controller::limits::DAY;
use crate::controller::memory::only_death;
use crate::controller::{Alert, Decision};
use crate::history::{History, Past, State};
use crate::time::later;

const WITHDRAWALS_PER_DAY: usize = 2;
/// The number of runs that must have failed. Failures that follow each other quickly need one more.
const MIN_FAILED_RUNS: usize = 2;

/// Returns the new host of a controller's operation if that has repeatedly failed to start a node there.
fn failing_host(past: &Past) -> Option<&HostName> {
    let ledger = past.ledger();
    let (Step::Install { host, .. } | Step::Certify { host, .. } | Step::Join { host, .. }) =
        ledger.plan.steps.get(ledger.cursor)?
    else {
        return None;
    };

    // The operation has passed the checks before its first step, and nobody has paused, stopped or undone it.
    let goes_on = ledger.admitted && ledger.cancel.is_none() && past.hold_token().is_none();
    (is_by_controller(past) && goes_on && count_failures(past) >= MIN_FAILED_RUNS).then_some(host)
}

fn count_failures(past: &Past) -> usize {
    past.setbacks.iter().filter(|setback| setback.is_failure_of_step()).count()
}

fn hosts_left_out(history: &History, now: Timestamp) -> impl Iterator<Item = &HostName> {
    let is_recent = move |past: &&Past| past.withdrawn_at.is_some_and(|at| now < later(at, DAY));
    history.operations().filter(is_recent).flat_map(|past| &past.ledger().plan.change.add)
}

/// Returns the hosts whose node keeps failing to start, or has done so in the last day.
pub(in crate::controller) fn bad_hosts(history: &History, now: Timestamp) -> Vec<&HostName> {
    history.unfinished().into_iter().filter_map(failing_host).chain(hosts_left_out(history, now)).collect()
}

impl Situation<'_> {
    /// Returns the decision to undo the newest unfinished operation, if its new node keeps failing to start
    /// and another host can be tried.
    pub(super) fn decide_on_withdrawal(&self) -> Option<Decision> {
        let past = self.history.unfinished().into_iter().next()?;
        let host = failing_host(past)?;
        if self.memory.stopped_by_count.as_ref().is_some_and(|stop| stop.operation == past.id()) {
            return None;
        }

        // Two runs have failed by now. That is enough after `alert_after` without progress, and until then a
        // third must fail.
        let has_lasted = count_failures(past) > MIN_FAILED_RUNS
            || self.now >= later(past.last_progress(), self.limits.alert_after);
        let has_budget = hosts_left_out(self.history, self.now).count() < WITHDRAWALS_PER_DAY;
        let has_node = !self.hosts.nodes_on(host).is_empty();
        if !has_lasted || !has_budget || has_node || self.damage().is_some() || past.state() == State::Running
        {
            return None;
        }

        let mut others = self.candidates_for(past)?;
        others.retain(|other| other != host);
        if others.is_empty() {
            return None;
        }
        Some(Decision::Withdraw { operation: past.id().to_owned(), host: host.clone(), others })
    }

    /// Returns the hosts that could be tried if the addition or repair `past` were withdrawn. Returns `None`
    /// if the controller would not begin that change now.
    fn candidates_for(&self, past: &Past) -> Option<Vec<HostName>> {
        let Some(lost) = past.ledger().plan.gone().pop() else {
            let difference = self.compare_members();
            // This is an addition. None begins while the desired members ask for more removals than the
            // budget allows.
            let may_add = difference.unlisted.len() <= self.removals_left();
            return may_add.then(|| self.usable_hosts(&difference.missing));
        };

        // This is a repair, whose lost node must still be the only one that is down.
        only_death(self.observation).filter(|death| death.node == lost)?;
        self.spares_for(self.observation.nodes.get(&lost)?)
    }

    pub(super) fn is_left_out(&self, host: &HostName) -> bool {
        hosts_left_out(self.history, self.now).any(|other| other == host)
    }

    /// Returns `true` between a withdrawal and the operation that follows it, unless that is overdue.
    pub(super) fn is_changing_hosts(&self) -> bool {
        let newest = self
            .history
            .operations()
            .find(|past| !past.is_of_rows())
            .filter(|past| past.withdrawn_at.is_some());
        newest.is_some_and(|past| self.now < later(past.last_record(), self.limits.alert_after))
    }

    /// Returns an alert for each node that has joined although the controller had withdrawn the operation
    /// that started it. The alert clears when the node is marked and empty, or the service releases its
    /// token.
    pub(super) fn late_joins(&self) -> Vec<Alert> {
        let mut alerts = Vec::new();
        for host in self.inventory.hosts.keys() {
            if let Some(past) = self.history.operations().find(|past| past.ledger().started.contains(host))
                && past.withdrawn_at.is_some()
                && self.hosts.nodes_on(host).iter().any(|node| !node.is_drained())
                && !self.desired.released.contains(past.id())
            {
                alerts.push(Alert::LateJoin { host: host.clone(), token: past.id().to_owned() });
            }
        }
        alerts
    }
}

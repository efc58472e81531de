//! Decides on the next addition or removal.

use std::collections::BTreeSet;

use kwdb_scale_core::topology::{HostName, NodeId};

use super::Situation;
use super::difference::Difference;
use super::journals::{Task, came_to_nothing, is_by_controller};
use crate::controller::{Alert, Decision, Wait};
use crate::time::later;

impl Situation<'_> {
    /// Returns what brings the cluster closer to the desired members. That is one decision, except that an
    /// addition which keeps failing is followed by that of the next host.
    pub(super) fn decide_on_members(&self) -> Vec<Decision> {
        let changes = self.next_changes();
        match self.wait_before_change() {
            Some(wait) if changes.iter().any(Decision::is_change) => vec![Decision::Wait(wait)],
            _ => changes,
        }
    }

    /// Returns the first change of the [course](Self::course), or the reason why there is none.
    fn next_changes(&self) -> Vec<Decision> {
        match self.course().into_iter().next() {
            None => vec![Decision::Nothing],
            Some(Decision::Add(_)) => self.additions_to_try(),
            Some(Decision::Remove { node, host }) => vec![self.remove_when_due(node, host)],
            Some(obstacle) => vec![obstacle],
        }
    }

    /// Returns all additions and removals that lead towards the desired members, in order. If they do not reach those,
    /// the last decision is the wait or the alert that holds the rest back.
    pub(super) fn course(&self) -> Vec<Decision> {
        let Difference { missing, unlisted } = self.compare_members();
        let surplus = match self.removable(unlisted) {
            Ok(surplus) => surplus,
            Err(alert) => return vec![Decision::CallPerson(alert)],
        };

        // Additions come first, so that a swap of hosts never shrinks the cluster, even if the new host is
        // unfit.
        let mut course = self.possible_additions(&missing);
        if course.len() > self.additions_left() {
            course.truncate(self.additions_left());
            course.push(Decision::Wait(Wait::Budget));
            return course;
        }

        // A call for a person is preferred to a wait.
        let reasons = missing.iter().filter_map(|host| self.why_not_added(host));
        if let Some(reason) = reasons.min_by_key(|reason| matches!(reason, Decision::Wait(_))) {
            course.push(reason);
            return course;
        }

        // A node stays if a person has paused, stopped or undone its removal.
        let mut first_hold = None;
        for (node, host) in surplus {
            match self.hold_on(Task::Remove(node)) {
                Some(hold) => first_hold = first_hold.or(Some(hold)),
                None => course.push(Decision::Remove { node, host }),
            }
        }
        course.extend(first_hold.map(Decision::CallPerson));
        course
    }

    /// Returns the `unlisted` nodes with their hosts. The error is an alert that forbids any change.
    fn removable(&self, unlisted: BTreeSet<NodeId>) -> Result<Vec<(NodeId, HostName)>, Alert> {
        if let Some(damage) = self.damage() {
            return Err(damage);
        }

        let mut surplus = Vec::new();
        for node in unlisted {
            let host = self.observation.nodes.get(&node).and_then(|node| self.hosts.host_of(node));
            surplus.push((node, host.ok_or(Alert::UnknownHost(node))?.clone()));
        }

        let allowed = self.removals_left();
        if surplus.len() > allowed {
            let hosts = surplus.into_iter().map(|(_, host)| host).collect();
            return Err(Alert::TooManyRemovals { hosts, allowed });
        }
        Ok(surplus)
    }

    fn possible_additions(&self, missing: &[HostName]) -> Vec<Decision> {
        let usable = missing.iter().filter(|host| self.why_not_added(host).is_none());
        usable.cloned().map(Decision::Add).collect()
    }

    /// Usually only the first host is tried. If adding n5 has failed so that it raised an alert, n6 is tried too, and
    /// so on.
    fn additions_to_try(&self) -> Vec<Decision> {
        let mut additions = self.possible_additions(&self.compare_members().missing);
        let keeps_failing = |addition: &&Decision| {
            self.memory.failure_of(Some(addition)).is_some_and(|failure| failure.alert().is_some())
        };
        let failing_hosts = additions.iter().take_while(keeps_failing).count();
        additions.truncate(failing_hosts + 1);
        additions
    }

    /// Returns the wait or alert that keeps `host` from being added: it is in maintenance, its addition was
    /// withdrawn in the last day, or a person holds it. Returns `None` if it may be added.
    pub(super) fn why_not_added(&self, host: &HostName) -> Option<Decision> {
        if self.memory.maintenance.contains(host) {
            return Some(Decision::Wait(Wait::Maintenance(host.clone())));
        }
        if self.is_left_out(host) {
            return Some(Decision::CallPerson(Alert::DoesNotStart(host.clone())));
        }
        self.hold_on(Task::Add(host)).map(Decision::CallPerson)
    }

    fn remove_when_due(&self, node: NodeId, host: HostName) -> Decision {
        let since = self.memory.unlisted_since.get(&node).copied().unwrap_or(self.memory.now);
        let until = later(since, self.limits.remove_after);
        if self.memory.now < until {
            Decision::Wait(Wait::Unlisted { host, until })
        } else {
            Decision::Remove { node, host }
        }
    }

    /// Returns the wait before the next addition or removal, if any. The controller waits `between_changes`
    /// after an operation, and a retry delay after its own attempts were refused or have yielded.
    fn wait_before_change(&self) -> Option<Wait> {
        let changes = || self.history.operations().filter(|past| !past.is_of_rows());
        let effective = changes().filter(|past| !came_to_nothing(past));
        if let Some(ended) = effective.map(|past| past.last_record()).max() {
            let wait_ends = later(ended, self.limits.between_changes);
            if self.now < wait_ends {
                return Some(Wait::BetweenChanges(wait_ends));
            }
        }

        // The delay runs from the newest failed attempt, and grows with the number of failures in a row.
        let mut failed_attempts =
            changes().take_while(|past| is_by_controller(past) && came_to_nothing(past));
        let newest_failure = failed_attempts.next()?;
        let earlier_failures = failed_attempts.count();
        let due = later(newest_failure.last_record(), self.limits.retry_delay(earlier_failures));
        (self.now < due).then_some(Wait::Retry(due))
    }
}

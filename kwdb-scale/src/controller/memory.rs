//! What one controller has seen for itself. It is lost in a restart, which delays a repair, a removal or an
//! alert. A fence that no journal shows is forgotten too, so the next one may come sooner. So is
//! a member that the count of a plan has crashed, which can then crash once more.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale_core::observation::{Node, Observation};
use kwdb_scale_core::request::Inventory;
use kwdb_scale_core::topology::{HostName, Locality, NodeClass, NodeId};
use kwdb_scale_core::warning::{Warning, WarningKind};

use super::downtime::{Downtime, LoneOutages};
use super::{Alert, Decision, Limits};
use crate::error::Error;
use crate::history::KnownCrash;
use crate::operation::Stopped;
use crate::supervision::deaths::{Death, deaths};
use crate::time::later;

/// The longest pause between two readings that counts as watched, in intervals.
const MOST_INTERVALS_PER_GAP: u32 = 4;

/// The longest run of failed readings that only pauses the count of a node that is down.
const LONGEST_BLINDNESS: Duration = Duration::from_secs(300);

/// Its times are those of the controller's own clock, which does not follow a step of the wall clock.
#[derive(Clone, Debug, Default)]
pub(super) struct Memory {
    /// The time of the last attempt to read the nodes.
    pub(super) now: Timestamp,
    /// The time of the first failed reading since the last good one.
    blind_since: Option<Timestamp>,
    watch: Option<Watch>,
    downtimes: BTreeMap<NodeId, Downtime>,
    pub(super) lone_outages: LoneOutages,
    /// The hosts in maintenance, by the last answer of the service.
    pub(super) maintenance: BTreeSet<HostName>,
    /// The localities of the spares that were inspected.
    pub(super) localities: BTreeMap<HostName, Locality>,
    /// When this instance last fenced the machine of each node. A fence is in no journal until its operation
    /// has begun.
    pub(super) fenced_at: BTreeMap<NodeId, Timestamp>,
    pub(super) last_fenced_death: Option<Death>,
    /// The time since which each of these nodes has been due to go: it is live and missing from every list,
    /// or emptied and silent.
    pub(super) unlisted_since: BTreeMap<NodeId, Timestamp>,
    pub(super) failures: Vec<FailureStreak>,
    pub(super) stopped_by_count: Option<StopByCount>,
    /// The crashes under the counts of plans, which have no journal.
    pub(super) crashes: Vec<KnownCrash>,
    /// The alert about the list of members. It stands while the list is not compared with the cluster.
    pub(super) members_alert: Option<Alert>,
    pub(super) raised: Vec<Alert>,
}

/// An operation whose last run here has stopped because its count of rows has failed or stayed
/// open. Its journal shows only a stop, which would count against its new host.
#[derive(Clone, Debug)]
pub(super) struct StopByCount {
    pub(super) operation: String,
    pub(super) has_failed: bool,
}

impl StopByCount {
    pub(super) fn of(stopped: &Stopped) -> Option<Self> {
        let has_warning = |kind| stopped.warnings().iter().any(|warning| warning.kind == kind);
        let kinds = [WarningKind::RowsNotCompared, WarningKind::RowsUnsettled];
        let has_failed = stopped.warnings().iter().any(is_of_failed_counts);
        kinds.into_iter().any(has_warning).then(|| Self { operation: stopped.id().to_owned(), has_failed })
    }
}

/// A comparison that a member's reboot has ended names that member. The next one may well succeed.
pub(super) fn is_of_failed_counts(warning: &Warning) -> bool {
    warning.kind == WarningKind::RowsNotCompared && warning.node.is_none()
}

/// Returns the node that is down, if it is the only one and the others are a majority.
pub(super) fn only_death(observation: &Observation) -> Option<Death> {
    let [death] = deaths(observation)[..] else { return None };
    let nodes = observation.nodes.values().filter(|node| node.class != NodeClass::Removed).count();
    (nodes > 2).then_some(death)
}

#[derive(Clone, Debug)]
struct Watch {
    death: Death,
    watched: Duration,
}

impl Memory {
    /// Adds the time since the last reading to three counts: the downtime of each node, the time for which
    /// exactly one node was down, and the length of the current outage, after which its node counts as lost.
    /// `observation` is `None` if the cluster could not be read.
    pub(super) fn watch(&mut self, observation: Option<&Observation>, now: Timestamp, limits: &Limits) {
        // If the last reading was long ago, nobody has watched the cluster meanwhile, so only a few intervals
        // count.
        let gap = Duration::try_from(now.duration_since(self.now)).unwrap_or_default();
        let gap = gap.min(limits.interval.saturating_mul(MOST_INTERVALS_PER_GAP));
        self.now = now;

        let Some(observation) = observation else { return self.note_blindness() };
        let last_reading_failed = self.blind_since.take().is_some();
        self.count_downtimes(observation, gap, limits);

        let earlier = self.watch.take();
        let Some(death) = only_death(observation) else { return };
        self.lone_outages.add(death.node, now, gap);

        // The count of the current outage pauses while readings fail, and restarts for another outage.
        let watched = match earlier.filter(|earlier| earlier.death == death) {
            Some(earlier) if last_reading_failed => earlier.watched,
            Some(earlier) => earlier.watched + gap,
            None => Duration::ZERO,
        };
        self.watch = Some(Watch { death, watched });
    }

    /// Forgets the outages that are no longer recent, and adds `gap`, the time since the last reading, to the
    /// downtime of each node that is down.
    fn count_downtimes(&mut self, observation: &Observation, gap: Duration, limits: &Limits) {
        for downtime in self.downtimes.values_mut() {
            downtime.keep_last(limits.longest_silence(), self.now);
        }
        self.downtimes.retain(|_, downtime| downtime.last_seen().is_some());
        self.lone_outages.keep_last(limits.longest_silence(), self.now);

        for death in deaths(observation) {
            self.downtimes.entry(death.node).or_default().add(death.expired, self.now, gap);
        }
    }

    pub(super) fn downtime(&self, node: NodeId) -> Option<&Downtime> {
        self.downtimes.get(&node)
    }

    /// Records that the cluster could not be read. After `LONGEST_BLINDNESS`, the countdown until a node
    /// counts as lost starts again.
    fn note_blindness(&mut self) {
        let since = *self.blind_since.get_or_insert(self.now);
        if self.now > later(since, LONGEST_BLINDNESS) {
            self.watch = None;
        }

        // A service may omit a host from the desired members just because it reboots. That cannot be seen
        // now, so the countdowns of `remove_after` start again.
        self.unlisted_since.clear();
    }

    pub(super) fn host_in_maintenance(&self, node: &Node, inventory: &Inventory) -> Option<&HostName> {
        self.maintenance.get(inventory.host_at(node.address.known()?)?)
    }

    /// Forgets for how long the nodes in maintenance have been down.
    pub(super) fn excuse_maintenance(&mut self, observation: &Observation, inventory: &Inventory) {
        for node in observation.nodes.values() {
            if self.host_in_maintenance(node, inventory).is_some() {
                self.watch.take_if(|watch| watch.death.node == node.id);
                self.downtimes.remove(&node.id);
                self.lone_outages.forget(node.id);
            }
        }
    }

    /// Returns for how long the node has been seen down alone.
    pub(super) fn watched(&self, death: Death) -> Option<Duration> {
        self.watch.as_ref().filter(|watch| watch.death == death).map(|watch| watch.watched)
    }

    pub(super) fn has_fenced(&self, death: Death) -> bool {
        self.last_fenced_death == Some(death)
    }

    pub(super) fn note_unlisted(&mut self, nodes: &BTreeSet<NodeId>) {
        self.unlisted_since.retain(|node, _| nodes.contains(node));
        for node in nodes {
            self.unlisted_since.entry(*node).or_insert(self.now);
        }
    }

    /// Returns the current failures of an action. `None` as the action stands for reading the facts.
    pub(super) fn failure_of(&self, action: Option<&Decision>) -> Option<&FailureStreak> {
        self.failures.iter().find(|failure| failure.action.as_ref() == action)
    }

    pub(super) fn forget_failure(&mut self, action: Option<&Decision>) {
        self.failures.retain(|failure| failure.action.as_ref() != action);
    }

    /// Counts a failure of `action`, or of reading the facts if that is `None`, and schedules the retry.
    /// Returns `alert` if the error is not transient, or the failures have gone on for `alert_after`.
    pub(super) fn note_failure(
        &mut self,
        action: Option<&Decision>,
        error: &Error,
        alert: Alert,
        now: Timestamp,
        limits: &Limits,
    ) -> Option<Alert> {
        let (since, mut earlier_failures) =
            self.failure_of(action).map_or((now, 0), |last| (last.since, last.count));
        // A busy lock does not lengthen the delay. If its holder has died, it expires soon, and the operation
        // should then be resumed at once.
        if matches!(error, Error::Busy(_)) {
            earlier_failures = 0;
        }

        // The alert is judged only here, when the failure recurs, and not as time passes: another instance
        // may have done the work meanwhile.
        let was_alert = self.failure_of(action).is_some_and(|last| last.alert.is_some());
        let has_lasted = now >= later(since, limits.alert_after);
        let is_alert = was_alert || has_lasted || !error.is_transient();
        let failure = FailureStreak {
            action: action.cloned(),
            since,
            count: earlier_failures + 1,
            retry_at: later(now, limits.retry_delay(earlier_failures)),
            error: error.to_string(),
            alert: is_alert.then_some(alert),
        };
        let alert = failure.alert();

        self.forget_failure(action);
        self.failures.push(failure);
        alert
    }
}

/// Consecutive failures of one action.
#[derive(Clone, Debug)]
pub(super) struct FailureStreak {
    /// `None` stands for reading.
    pub(super) action: Option<Decision>,
    since: Timestamp,
    count: usize,
    pub(super) retry_at: Timestamp,
    pub(super) error: String,
    alert: Option<Alert>,
}

impl FailureStreak {
    /// Returns its alert, once that is due.
    pub(super) fn alert(&self) -> Option<Alert> {
        self.alert.clone()
    }
}

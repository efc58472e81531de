//! The times and budgets of a controller.

use std::time::Duration;

use crate::history::standing::retry_delay;

const MINUTE: Duration = Duration::from_secs(60);
pub(super) const DAY: Duration = Duration::from_hours(24);
const SHORTEST_INTERVAL: Duration = Duration::from_secs(1);

/// The times and budgets of a [`Controller`](super::Controller).
///
/// A budget counts the operations of controllers in the last 24 hours, by the journals. So it covers all
/// replicas, and a restart does not renew it. No limit delays a resume, or the repair of a node that is
/// already fenced.
///
/// ```
/// let mut limits = kwdb_scale::controller::Limits::default();
/// limits.removals_per_day = 2;
/// ```
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Limits {
    /// The time between two rounds. The default is 30 seconds, and less than one second counts as one.
    ///
    /// A failure is retried after one interval. The delay doubles with each further failure, up to 30
    /// intervals.
    pub interval: Duration,
    /// The time for which this controller must have seen a node down, and all others live, before it counts
    /// as lost. The default is an hour. Choose more than your longest reboot.
    ///
    /// A pause between two rounds counts for at most four intervals, because nobody has watched the cluster
    /// then. Rounds that cannot read the cluster pause the count, and restart it if they last for over five
    /// minutes.
    pub lost_after: Duration,
    /// The time for which this controller must have missed a live member in the list, before it removes that
    /// node. The default is 10 minutes. A removed host cannot come back until a person has wiped it, so a
    /// brief fault of an inventory must not remove one.
    pub remove_after: Duration,
    /// The time from the end of any operation to the next addition or removal. The default is 30 minutes.
    pub between_changes: Duration,
    /// The time after which failures become an alert. The default is 15 minutes. A failure that cannot pass
    /// by itself is an alert at once.
    pub alert_after: Duration,
    /// The budget of added nodes, apart from spares. The default is 2. Further additions wait.
    pub additions_per_day: usize,
    /// The budget of removed nodes, apart from lost ones. The default is 1. If more members are missing from
    /// the list than is left of it, the controller adds and removes nothing, and raises an alert.
    pub removals_per_day: usize,
    /// The budget of fenced machines. The default is 1. A further lost machine raises an alert.
    pub repairs_per_day: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            interval: MINUTE / 2,
            lost_after: 60 * MINUTE,
            remove_after: 10 * MINUTE,
            between_changes: 30 * MINUTE,
            alert_after: 15 * MINUTE,
            additions_per_day: 2,
            removals_per_day: 1,
            repairs_per_day: 1,
        }
    }
}

impl Limits {
    pub(super) fn with_usable_interval(self) -> Self {
        Self { interval: self.interval.max(SHORTEST_INTERVAL), ..self }
    }

    /// Returns the time for which a member may be down without an alert.
    pub(super) fn longest_silence(&self) -> Duration {
        self.lost_after.saturating_mul(2)
    }

    /// Returns the delay after a failure that has followed `earlier` others.
    pub(super) fn retry_delay(&self, earlier: usize) -> Duration {
        retry_delay(self.interval, earlier)
    }
}

//! Decides from a plan whether time-series ranges may be requested.

use super::Plan;
use crate::assess::SERIES_DISK_CHECKS;
use crate::topology::NodeClass;
use crate::topology::version::{COUNTS_ROWS_SINCE, Capabilities, Version};

impl Plan {
    /// Returns `true` if KWDB may be asked to move time-series ranges ahead of its own pace. That needs a
    /// recent release, and no finding about the disks for such data.
    pub(crate) fn may_request_series(&self) -> bool {
        let lacks_room =
            self.findings.iter().any(|finding| SERIES_DISK_CHECKS.contains(&finding.check.as_str()));
        self.has_reliable_series_moves() && !lacks_room
    }

    /// Returns `false` if a member is known to run a release before V3.0.1, which cannot count a replica's rows.
    pub(crate) fn can_count_rows(&self) -> bool {
        let members = self.fingerprint.nodes.values().filter(|node| node.class == NodeClass::Member);
        let mut releases = members.filter_map(|node| Version::parse(node.build.known()?).ok());
        releases.all(|release| release >= COUNTS_ROWS_SINCE)
    }

    /// Returns `true` if every member is known to run V3.2.0 or newer. A new node must have a member's
    /// release.
    pub(crate) fn has_reliable_series_moves(&self) -> bool {
        let members = self.fingerprint.nodes.values().filter(|node| node.class == NodeClass::Member);
        let mut releases = members.map(|node| Version::parse(node.build.known()?).ok());
        releases.all(|release| release.is_some() && Capabilities::of(release).reliable_series_moves)
    }
}

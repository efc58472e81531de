//! Decides from a plan whether time-series ranges may be requested.

use super::Plan;
use crate::assess::SERIES_DISK_CHECKS;
use crate::topology::NodeClass;
use crate::topology::release::{Capabilities, Defect};
use crate::topology::version::Version;

impl Plan {
    /// Returns `true` if KWDB may be asked to move time-series ranges ahead of its own pace. That needs a
    /// recent release, and no finding about the disks for such data.
    pub(crate) fn may_request_series(&self) -> bool {
        let lacks_room =
            self.findings.iter().any(|finding| SERIES_DISK_CHECKS.contains(&finding.check.as_str()));
        self.has_reliable_series_moves() && !lacks_room
    }

    /// Returns the capabilities of the lowest release that a member is known to run.
    pub(crate) fn capabilities(&self) -> Capabilities {
        Capabilities::of(self.releases_of_members().flatten().min())
    }

    pub(crate) fn is_default(&self, setting: &str, value: &str) -> bool {
        self.releases_of_members().any(|release| crate::policy::is_default(setting, value, release))
    }

    /// Returns `true` if every member is known to move time-series ranges reliably. A new node must have a
    /// member's release.
    pub(crate) fn has_reliable_series_moves(&self) -> bool {
        self.releases_of_members().all(|release| release.is_some())
            && !self.capabilities().suffers(Defect::UnreliableSeriesMoves)
    }

    fn releases_of_members(&self) -> impl Iterator<Item = Option<Version>> {
        let members = self.fingerprint.nodes.values().filter(|node| node.class == NodeClass::Member);
        members.map(|node| Version::parse(node.build.known()?).ok())
    }
}

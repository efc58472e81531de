//! The `--join` lists of the units that a plan installs.

use super::{Plan, Step};
use crate::topology::Address;

impl Plan {
    /// If all members are replaced one by one, the first new node can join only through nodes that leave later.
    pub(super) fn advice_for_installed_join_lists(&self) -> Option<String> {
        let leaves = |address: &Address| self.leaving.iter().any(|node| node.address == *address);

        let mut new_addresses = Vec::new();
        let mut stale_hosts = Vec::new();
        for step in &self.steps {
            let Step::Join { host, address, join, .. } = step else { continue };
            new_addresses.push(address.as_str());
            if self.installation(host).is_some() && join.iter().all(leaves) {
                stale_hosts.push(host.as_str());
            }
        }
        if stale_hosts.is_empty() {
            return None;
        }

        Some(format!(
            "the --join of {} names only removed nodes: write --join={} in its unit or compose file, and run \
             systemctl daemon-reload there; no restart is needed",
            stale_hosts.join(" and of "),
            new_addresses.join(",")
        ))
    }
}

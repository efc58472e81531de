//! The edits of the configuration and of units that are left to the owner after a plan.

use super::{Plan, Step};
use crate::assess::OperationKind;
use crate::topology::Address;
use crate::words::join_with_and;

impl Plan {
    /// Returns the edits, one a line, in the order in which to make them. The manual has the same order.
    pub(crate) fn remaining_edits(&self) -> Vec<String> {
        let mut lines = Vec::new();
        lines.extend(self.cure_of("ca-host-leaves"));
        lines.extend(self.edit_of_control_host());
        lines.extend(self.cure_of("seeds-left-behind"));
        lines.extend(self.edits_of_join_lists());
        if let Some(last) = self.edit_of_host_tables() {
            lines.insert(0, "these edits are left to you, in this order:".to_owned());
            lines.push(last);
        }
        lines
    }

    fn cure_of(&self, check: &str) -> Option<String> {
        self.findings.iter().find(|finding| finding.check == check)?.cure.clone()
    }

    fn edit_of_control_host(&self) -> Option<String> {
        let control = self.request.inventory.control.as_ref()?;
        let has_left = self.leaving.iter().any(|node| node.host.as_ref() == Some(control));
        has_left.then(|| {
            format!("host {control} is the control_host in [cluster]: name another host, or remove that key")
        })
    }

    pub(super) fn edits_of_join_lists(&self) -> Vec<String> {
        let gone = self.gone().into_iter().filter_map(|node| Some(&self.leaving(node)?.address));
        let unused =
            Vec::from_iter(gone.filter(|address| !self.keeps_address_in_use(address)).map(Address::as_str));
        let general = format!("take {} out of those --join lists that have it", unused.join(" and "));

        let of_existing_units = self.cure_of("join-lists").or((!unused.is_empty()).then_some(general));
        of_existing_units.into_iter().chain(self.advice_for_installed_join_lists()).collect()
    }

    /// A scale-in keeps its machines as spares more often than not, and a lost machine cannot be wiped.
    fn edit_of_host_tables(&self) -> Option<String> {
        let hosts =
            Vec::from_iter(self.leaving.iter().filter_map(|node| Some(node.host.as_ref()?.to_string())));
        if self.kind() != OperationKind::Replace || self.marks_dead_nodes() || hosts.is_empty() {
            return None;
        }
        Some(format!(
            "to retire {}, ask safe-to-wipe first, and only then remove each [[host]] table from the configuration",
            join_with_and(hosts)
        ))
    }

    /// If all members are replaced one by one, the first new node can join only through nodes that leave later.
    fn advice_for_installed_join_lists(&self) -> Option<String> {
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

//! The hosts that the steps of a plan use, apart from those whose nodes they start or stop.

use super::{Plan, Step};
use crate::request::Inventory;
use crate::topology::HostName;

impl Plan {
    /// Returns the hosts that must stay on for the steps from `index` on, each with the reason. `inventory` is the
    /// current one, which a resume would use.
    pub fn hosts_needed_from<'a>(
        &'a self,
        index: usize,
        inventory: &'a Inventory,
    ) -> Vec<(&'a HostName, String)> {
        let needs_control = self.gateways.iter().all(|gateway| gateway.host.is_none());

        let needs = self.steps.iter().skip(index).filter_map(|step| match step {
            Step::Certify { host, .. } => {
                Some((inventory.authority.as_ref()?, format!("the certificates of host {host}")))
            }
            Step::Install { host, installation } => {
                Some((&installation.model, format!("the installation on host {host}")))
            }
            Step::Mark { .. } if needs_control => {
                Some((inventory.control.as_ref()?, "its commands".to_owned()))
            }
            _ => None,
        });
        needs.collect()
    }
}

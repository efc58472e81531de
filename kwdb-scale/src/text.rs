//! Text helpers for messages.

use kwdb_scale_core::kwbase::KwbaseHost;
use kwdb_scale_core::plan::Plan;
use kwdb_scale_core::request::Inventory;
use kwdb_scale_core::topology::version::Version;
use kwdb_scale_core::topology::{Address, HostName, StartMode};

const MOST_SEEDS: usize = 5;

/// Returns the goal of a plan, such as `scale-in of n4 (node 4)`.
pub(crate) fn describe_goal(plan: &Plan) -> String {
    plan.change.summary(|node| plan.name_of(*node))
}

/// Returns the command line that starts a node on the host, and joins it to the first few `members`.
pub(crate) fn start_command(
    host: &KwbaseHost,
    mode: &StartMode,
    members: &[Address],
    version: Option<Version>,
) -> Option<String> {
    let seeds = members.get(..MOST_SEEDS).unwrap_or(members);
    host.start(mode, seeds, version).ok().map(|line| line.text())
}

/// Replaces each SQL address of a configured host in `text` with `name (address)`.
pub(crate) fn with_host_names(text: &str, inventory: &Inventory) -> String {
    let mut words = Vec::new();
    for word in text.split(' ') {
        let (address, punctuation) = word.split_at(word.trim_end_matches([':', ',', ';', '.']).len());
        words.push(match host_at_sql_address(address, inventory) {
            Some(name) => format!("{name} ({address}){punctuation}"),
            None => word.to_owned(),
        });
    }
    words.join(" ")
}

fn host_at_sql_address<'a>(address: &str, inventory: &'a Inventory) -> Option<&'a HostName> {
    inventory
        .hosts
        .iter()
        .find(|(_, host)| host.sql_address.as_ref().unwrap_or(&host.address).as_str() == address)
        .map(|(name, _)| name)
}

#[cfg(test)]
mod tests {
    use kwdb_scale_core::request::InventoryHost;

    use super::*;

    #[test]
    fn adds_host_names_to_addresses_in_messages() {
        let mut inventory = Inventory::default();
        // The address of n11 is a prefix of that of n1, and must not be taken for it.
        for (name, address) in [("n1", "10.0.0.1:26257"), ("n11", "10.0.0.1:2625")] {
            let host =
                InventoryHost { address: Address::new(address), sql_address: None, brpc_address: None };
            inventory.hosts.insert(HostName::new(name), host);
        }

        assert_eq!(
            with_host_names("10.0.0.1:26257, 10.0.0.1:2625: refused; 10.0.0.9:1: silent", &inventory),
            "n1 (10.0.0.1:26257), n11 (10.0.0.1:2625): refused; 10.0.0.9:1: silent"
        );
    }
}

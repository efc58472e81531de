//! Adds host names to node ids in text.

use std::collections::BTreeMap;

use kwdb_scale::parts::{HostMap, Inventory, Observation};
use kwdb_scale::{HostName, NodeId, Plan};

/// The configured host name of each node.
#[derive(Debug, Default)]
pub(crate) struct Names(BTreeMap<NodeId, String>);

impl Names {
    pub(crate) fn of_plan(plan: &Plan) -> Self {
        let host = |id: &NodeId| Some((*id, plan.host_of(*id)?.to_string()));
        Self(plan.fingerprint.nodes.keys().filter_map(host).collect())
    }

    /// Maps the observed nodes to hosts. Skips removed nodes, because another node may now have their
    /// address.
    pub(crate) fn from_observation(observation: &Observation, inventory: &Inventory) -> Self {
        Self::from_hosts(&HostMap::new(observation, inventory).hosts_by_node())
    }

    pub(crate) fn from_hosts(hosts: &BTreeMap<NodeId, HostName>) -> Self {
        Self(hosts.iter().map(|(node, host)| (*node, host.to_string())).collect())
    }

    /// Formats a node as `n5 (node 6)`, or as `node 6` if its host is unknown.
    pub(crate) fn of_node(&self, node: NodeId) -> String {
        self.0.get(&node).map_or_else(|| node.to_string(), |host| format!("{host} ({node})"))
    }

    /// Rewrites each `node 6` in `text` as `n5 (node 6)`, unless it already has that form.
    pub(crate) fn add_host_names(&self, text: &str) -> String {
        let mut out = String::new();
        let mut rest = text;
        while let Some((before, after)) = rest.split_once("node ") {
            out.push_str(before);
            let digits = after.find(|c: char| !c.is_ascii_digit()).unwrap_or(after.len());
            let (number, behind) = after.split_at(digits);
            let id = number.parse().ok().map(NodeId).filter(|id| self.0.contains_key(id));

            let stands_alone = !out.ends_with(|c: char| c == '(' || c.is_alphanumeric());
            match id {
                Some(id) if stands_alone => out.push_str(&self.of_node(id)),
                _ => out.push_str(&format!("node {number}")),
            }
            rest = behind;
        }
        out + rest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adds_the_host_name_only_to_node_ids_that_lack_it() {
        let names = Names([(NodeId(6), "n5".to_owned())].into());
        let unknown_id = "node 61 is not";
        let already_named = "n5 (node 6) was marked";
        let no_id = "node decommission";
        let unchanged = format!("{unknown_id}; {already_named}; {no_id}");

        assert_eq!(
            names.add_host_names(&format!("node 6 at 10.0.0.5:26257 is down, {unchanged}")),
            format!("n5 (node 6) at 10.0.0.5:26257 is down, {unchanged}")
        );
    }

    #[test]
    fn node_is_named_with_its_host_if_that_is_known() {
        let names = Names([(NodeId(6), "n5".to_owned())].into());
        assert_eq!(names.of_node(NodeId(6)), "n5 (node 6)");
        assert_eq!(names.of_node(NodeId(7)), "node 7");
    }
}

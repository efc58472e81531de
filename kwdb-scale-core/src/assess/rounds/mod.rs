//! The order in which nodes join and leave.

mod findings;
mod pairs;
mod placement;
mod projection;

use std::collections::BTreeSet;

pub(super) use findings::RoundFindings;
pub(super) use pairs::pair_by_locality;

use super::Membership;
use crate::request::Request;
use crate::topology::{HostName, NodeId};

/// Hosts that join, and nodes that leave after that.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct Round {
    /// The hosts, in the order in which they join.
    pub(crate) join: Vec<HostName>,
    /// The nodes, which are decommissioned together.
    pub(crate) leave: Vec<NodeId>,
}

/// Splits a change into rounds, in each of which some hosts join and then one batch of nodes leaves. These
/// are not a controller's rounds. Returns at least one unless the change is empty.
///
/// Normally all hosts join in the first round, because nodes that leave later would otherwise receive data
/// only to pass it on. In a one-by-one replacement, each round has as many hosts as nodes, until one of the
/// two lists is exhausted.
pub(crate) fn rounds(request: &Request, change: &Membership) -> Vec<Round> {
    let at_a_time = request.at_a_time(change.remove.len());
    let hosts_per_round = if request.operation.is_one_by_one() { at_a_time } else { change.add.len().max(1) };

    let mut join = change.add.chunks(hosts_per_round);
    let mut leave = change.remove.chunks(at_a_time);
    std::iter::from_fn(|| match (join.next(), leave.next()) {
        (None, None) => None,
        (join, leave) => {
            Some(Round { join: join.unwrap_or_default().to_vec(), leave: leave.unwrap_or_default().to_vec() })
        }
    })
    .collect()
}

/// Returns the leaving nodes that must not be used as gateways from the start of the operation. Normally that
/// is all of them. In a one-by-one replacement it is only those of the first round, and the others are
/// ordinary members until their turn.
pub(crate) fn leaving_first(request: &Request, removed: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    if request.operation.is_one_by_one() {
        removed.iter().take(request.at_a_time(removed.len())).copied().collect()
    } else {
        removed.clone()
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use super::*;
    use crate::request::{Goal, Inventory, Options};

    /// Returns, for each round of a replacement, how many hosts join and how many nodes leave.
    fn round_sizes(
        operation: Goal,
        batch: Option<NonZeroU32>,
        hosts: &[&str],
        nodes: &[u32],
    ) -> Vec<(usize, usize)> {
        let options = Options { batch, ..Options::default() };
        let request = Request { operation, inventory: Inventory::default(), options };
        let hosts = hosts.iter().map(|h| HostName::new(*h)).collect();
        let change = Membership::new(hosts, nodes.iter().map(|n| NodeId(*n)).collect());
        rounds(&request, &change).iter().map(|r| (r.join.len(), r.leave.len())).collect()
    }

    const DEFAULT_BATCH: Option<NonZeroU32> = None;

    fn batch_of(nodes: u32) -> Option<NonZeroU32> {
        NonZeroU32::new(nodes)
    }

    fn one_by_one() -> Goal {
        Goal::ReplaceOneByOne { nodes: Vec::new(), hosts: Vec::new() }
    }

    /// A batch is the nodes that leave together. By default, all of them do.
    #[test]
    fn replacement_joins_all_hosts_in_the_first_round() {
        let replace = || Goal::Replace { nodes: Vec::new(), hosts: Vec::new() };
        let hosts = ["a", "b", "c"];
        let nodes = [1, 2, 3];

        // Each round is a pair: (hosts that join, nodes that leave).
        assert_eq!(round_sizes(replace(), DEFAULT_BATCH, &hosts, &nodes), [(3, 3)]);
        assert_eq!(round_sizes(replace(), batch_of(1), &hosts, &nodes), [(3, 1), (0, 1), (0, 1)]);
    }

    /// In a one-by-one replacement, the default batch is a single node.
    #[test]
    fn one_by_one_replacement_joins_one_batch_of_hosts_in_each_round() {
        let hosts = ["a", "b", "c"];
        let nodes = [1, 2, 3];

        // Each round is a pair: (hosts that join, nodes that leave).
        assert_eq!(round_sizes(one_by_one(), DEFAULT_BATCH, &hosts, &nodes), [(1, 1), (1, 1), (1, 1)]);
        assert_eq!(round_sizes(one_by_one(), batch_of(2), &hosts, &nodes), [(2, 2), (1, 1)]);
    }

    #[test]
    fn one_by_one_replacement_goes_on_when_the_hosts_or_the_nodes_run_out() {
        let hosts = ["a", "b", "c"];
        let nodes = [1, 2, 3];

        // Each round is a pair: (hosts that join, nodes that leave).
        assert_eq!(round_sizes(one_by_one(), DEFAULT_BATCH, &hosts, &[1]), [(1, 1), (1, 0), (1, 0)]);
        assert_eq!(round_sizes(one_by_one(), DEFAULT_BATCH, &["a"], &nodes), [(1, 1), (0, 1), (0, 1)]);
        assert_eq!(round_sizes(one_by_one(), DEFAULT_BATCH, &hosts, &[]), [(1, 0), (1, 0), (1, 0)]);
        assert_eq!(round_sizes(one_by_one(), DEFAULT_BATCH, &[], &[]), []);
    }
}

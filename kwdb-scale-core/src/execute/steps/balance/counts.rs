//! Counts the ranges of each store, and how full the new nodes are by them.

use std::collections::BTreeMap;

use crate::execute::steps::vocabulary::names::name;
use crate::execute::steps::vocabulary::verdict::Ctx;
use crate::fact::Fact;
use crate::rows::RangeRow;
use crate::topology::{NodeClass, NodeId, StoreId};

pub(in crate::execute) struct Count {
    pub node: NodeId,
    /// Display name: the node, and also the store if the node has several.
    pub label: String,
    pub ranges: u64,
}

/// Returns all ranges and the counts of every store of the live members, or the reason why they are unavailable.
/// The counts come from the descriptors, because a store's own gauge is up to ten seconds old.
pub(in crate::execute) fn read_store_counts<'a>(
    ctx: &Ctx<'a>,
) -> Result<(&'a [RangeRow], Vec<Count>), String> {
    let ranges = match &ctx.obs.ranges {
        Fact::Known(ranges) => ranges,
        Fact::Unknown(why) => return Err(why.clone()),
    };
    let mut replicas: BTreeMap<StoreId, u64> = BTreeMap::new();
    for store in ranges.iter().flat_map(|range| &range.replicas) {
        *replicas.entry(*store).or_default() += 1;
    }

    // A failed query says nothing about any one node.
    if ctx.obs.nodes.values().all(|node| node.stores.is_empty())
        && let Some(error) = ctx.looked.replies.iter().find_map(|reply| reply.result.as_ref().err())
    {
        return Err(format!("they cannot be read, as happens for a while after any node is lost ({error})"));
    }

    let mut list = Vec::new();
    for node in ctx.obs.of_class(NodeClass::Member) {
        if node.stores.is_empty() {
            return Err(format!("the status of {} is unknown", name(&ctx.state.ledger, node.id)));
        }
        for store in node.stores.values() {
            let mut label = name(&ctx.state.ledger, node.id);
            if node.stores.len() > 1 {
                label.push_str(&format!(" {}", store.id));
            }
            list.push(Count { node: node.id, label, ranges: replicas.get(&store.id).copied().unwrap_or(0) });
        }
    }
    if list.is_empty() { Err("no live member is known".into()) } else { Ok((ranges, list)) }
}

/// Returns how many ranges the new nodes have, and how many they should get. Keeps the latter in `reported`.
pub(in crate::execute) fn fill_of(
    new_nodes: &[NodeId],
    counts: &[Count],
    targets: &[f64],
    reported: &mut Option<u64>,
) -> Option<(u64, u64)> {
    let new_stores = counts.iter().zip(targets).filter(|(count, _)| new_nodes.contains(&count.node));
    let ranges: u64 = new_stores.clone().map(|(count, _)| count.ranges).sum();
    let computed = new_stores.map(|(_, target)| target).sum::<f64>().round() as u64;
    if computed == 0 {
        return None;
    }

    let share = steady_share(*reported, computed, ranges);
    *reported = Some(share);
    Some((ranges, share))
}

/// Returns the total for the progress line "30 of 80 ranges on the new nodes", where `ranges` is 30.
///
/// The `computed` total wavers, because a range has one more replica while it moves. So the total
/// that was last `reported` stays, until `ranges` exceeds it or `computed` differs by more than an eighth.
fn steady_share(reported: Option<u64>, computed: u64, ranges: u64) -> u64 {
    match reported {
        Some(reported) if ranges <= reported && reported.abs_diff(computed) <= reported / 8 => reported,
        _ => computed,
    }
}

#[cfg(test)]
mod tests {
    /// In the progress line "68 of 76 ranges on the new nodes", 76 is their share. It must not jump about.
    #[test]
    fn reported_share_stays_if_the_computed_one_is_within_an_eighth() {
        let reported = 76;
        let computed = 83;
        let ranges_on_new_nodes = 68;

        assert_eq!(super::steady_share(Some(reported), computed, ranges_on_new_nodes), reported);
    }

    /// In the progress line "20 of 38 ranges on the new nodes", 38 is their share.
    #[test]
    fn reported_share_is_updated_if_it_is_off_by_more_than_an_eighth() {
        let reported = 38;
        let computed = 47;
        let ranges_on_new_nodes = 20;

        assert_eq!(super::steady_share(Some(reported), computed, ranges_on_new_nodes), computed);
    }

    /// The progress line must not read "78 of 76 ranges on the new nodes".
    #[test]
    fn reported_share_is_updated_once_the_new_nodes_exceed_it() {
        let reported = 76;
        let computed = 83;
        let ranges_on_new_nodes = 78;

        assert_eq!(super::steady_share(Some(reported), computed, ranges_on_new_nodes), computed);
    }
}

//! Finds new nodes whose disks have filled since the checks passed.

use crate::assess::{Disk, REBALANCE_LIMIT};
use crate::execute::steps::vocabulary::names::name;
use crate::execute::steps::vocabulary::verdict::Ctx;
use crate::warning::{Warning, WarningKind};

/// Returns a warning for each store of a new node that is too full to take its share of the ranges.
pub(in crate::execute) fn warnings(ctx: &Ctx<'_>) -> Vec<Warning> {
    let ledger = &ctx.state.ledger;
    let limit = 100.0 * REBALANCE_LIMIT;

    let mut warnings = Vec::new();
    for node in ledger.joined.values().filter_map(|id| ctx.obs.nodes.get(id)) {
        for store in node.stores.values() {
            let Some(disk) = Disk::from_store(&store.status, None) else { continue };
            if disk.free() as f64 >= (1.0 - REBALANCE_LIMIT) * disk.size as f64 {
                continue;
            }

            let text = format!(
                "the disk of {} on the new {} is over {limit} % full, so it may not get its share of the ranges; make \
                 room there",
                store.id,
                name(ledger, node.id)
            );
            warnings.push(Warning::new(WarningKind::DiskFull, text).with_node(node.id));
        }
    }
    warnings
}

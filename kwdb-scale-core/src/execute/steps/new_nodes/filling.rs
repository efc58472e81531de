//! Reports how full the new nodes are while the last of them still joins.
//!
//! KWDB fills a node from the moment that it appears, and the copies that its join waits for queue behind the others.
//! So with large ranges, most of the spread happens before the wait for balance begins.

use crate::execute::event::Progress;
use crate::execute::state::work::Joining;
use crate::execute::steps::balance::counts::{fill_of, read_store_counts};
use crate::execute::steps::balance::targets::{count_by_factor, target_range_counts};
use crate::execute::steps::vocabulary::verdict::Ctx;
use crate::journal::Ledger;
use crate::plan::Step;
use crate::topology::NodeId;

/// Returns `None` if the counts are unknown, or if the members change again before the next wait for balance.
pub(in crate::execute) fn progress(ctx: &Ctx<'_>, work: &mut Joining, joining: NodeId) -> Option<Progress> {
    let ledger = &ctx.state.ledger;
    if !is_balance_next(ledger) {
        return None;
    }

    let (all_ranges, counts) = read_store_counts(ctx).ok()?;
    let factors = count_by_factor(all_ranges);
    let targets =
        target_range_counts(ctx.obs, &factors, counts.iter().map(|count| (count.node, count.ranges)));

    let new_nodes = Vec::from_iter(ledger.joined.values().copied().chain([joining]));
    let (ranges, of) = fill_of(&new_nodes, &counts, &targets, &mut work.share)?;
    Some(Progress::Spread { ranges, of, eta: None })
}

fn is_balance_next(ledger: &Ledger) -> bool {
    let mut later = ledger.plan.steps.iter().skip(ledger.cursor + 1);
    let moves_data = |step: &&Step| {
        matches!(
            step,
            Step::Join { .. } | Step::AwaitEmpty { .. } | Step::AwaitRepair { .. } | Step::AwaitBalance
        )
    };
    later.find(moves_data) == Some(&Step::AwaitBalance)
}

//! Describes how time-series data is spread at the end of a scale-out.
//!
//! KWDB balances the number of ranges, so a balanced cluster can still be uneven in bytes and in queries.

use crate::execute::moves::lists::listed_moves;
use crate::execute::steps::vocabulary::names::short_name;
use crate::execute::steps::vocabulary::verdict::Ctx;
use crate::observation::Node;
use crate::observation::volume::sample_query;
use crate::rows::{MoveRow, Query, RangeKind, RangeRow};
use crate::topology::NodeClass;
use crate::words::SERIES_SPACE_RETURNS;

/// The factor by which a node must exceed an even share before it is worth moving ranges by hand.
const FAR_ABOVE_EVEN: f64 = 1.2;
/// The part of a node's disk that its excess must fill for the same.
const NOTICEABLE_PART_OF_DISK: f64 = 0.05;

/// With more members or stores, a line gives only the least and the most.
pub(in crate::execute) const MOST_LISTED: usize = 8;

pub(in crate::execute) fn least_to_most(values: impl Iterator<Item = f64> + Clone) -> String {
    let least = values.clone().fold(f64::INFINITY, f64::min);
    let most = values.fold(0.0, f64::max);
    format!("{least:.0} to {most:.0}")
}

/// Returns the query that [`describe`] needs, if the operation has grown a cluster that has time-series data.
pub(in crate::execute) fn query(ctx: &Ctx<'_>) -> Option<Query> {
    let change = &ctx.state.ledger.plan.change;
    let ranges = ctx.obs.ranges.known()?;
    let has_grown = change.add.len() > change.remove.len();
    (has_grown && ranges.iter().any(RangeRow::is_series)).then(|| sample_query(ranges, RangeKind::TimeSeries))
}

/// Returns a few lines: what each member holds and leads, and what to do about clients and disks.
pub(in crate::execute) fn describe(ctx: &Ctx<'_>) -> Vec<String> {
    let ledger = &ctx.state.ledger;
    let mut lines = vec![
        describe_member_shares(ctx)
            .unwrap_or_else(|| "the nodes' shares of time-series data could not be read".to_owned()),
    ];

    let new_nodes: Vec<String> = ledger.joined.values().map(|node| short_name(ledger, *node)).collect();
    lines.push(format!(
        "send clients to {} too: leases follow the clients, and a lease holder serves the queries",
        new_nodes.join(", ")
    ));

    let has_plan_warned = ledger.plan.findings.iter().any(|finding| finding.check == "ts-space");
    if has_moved_series(ctx) && !has_plan_warned && !is_series_data_tiny(ctx) {
        lines.push(format!(
            "the other nodes keep the files of time-series ranges that have left them; {SERIES_SPACE_RETURNS}"
        ));
    }
    lines
}

/// Describes the percentage of the time-series bytes that each member holds, and has the leases of. Names an
/// old member that holds far more than its share. Returns `None` if a size is unknown.
fn describe_member_shares(ctx: &Ctx<'_>) -> Option<String> {
    let rows: Vec<&MoveRow> = listed_moves(ctx.looked)?
        .iter()
        .filter(|row| row.range.is_series() && !row.range.is_dropped_series())
        .collect();
    let all_bytes: u64 = rows.iter().map(|row| row.bytes).sum::<Option<u64>>()?;

    let ledger = &ctx.state.ledger;
    let mut shares = Vec::new();
    let mut held_by = Vec::new();
    let mut led_shares = Vec::new();
    for node in ctx.obs.of_class(NodeClass::Member) {
        let held = rows.iter().filter(|row| node.holds(&row.range));
        let led =
            rows.iter().filter(|row| row.lease_store.is_some_and(|store| node.stores.contains_key(&store)));
        let held = percent(held.filter_map(|row| row.bytes).sum(), all_bytes);
        let led = percent(led.filter_map(|row| row.bytes).sum(), all_bytes);

        shares.push(format!("{} {held:.0} % / {led:.0} %", short_name(ledger, node.id)));
        held_by.push((node, held));
        led_shares.push(led);
    }
    if shares.len() > MOST_LISTED {
        let held = least_to_most(held_by.iter().map(|(_, held)| *held));
        let led = least_to_most(led_shares.into_iter());
        shares = vec![format!("{held} % / {led} % on each of {} members", shares.len())];
    }

    let mut text = format!("time-series data that each member stores / serves: {}", shares.join(", "));
    let even = held_by.iter().map(|(_, held)| held).sum::<f64>() / held_by.len() as f64;
    held_by.retain(|(node, _)| !ledger.joined.values().any(|new| *new == node.id));
    held_by.retain(|(node, held)| {
        let excess_bytes = (held - even) / 100.0 * all_bytes as f64;
        is_noticeable_on_disk(excess_bytes, node)
    });
    if let Some((node, _)) = held_by.iter().find(|(_, held)| *held > even * FAR_ABOVE_EVEN) {
        text.push_str(&format!(
            "; {} holds far more than an even {even:.0} %: see \"Even out bytes by hand\" in docs/reference/placement.md",
            short_name(ledger, node.id)
        ));
    }
    Some(text)
}

/// Returns `true` if `bytes` fill a noticeable part of a node's stores, or if their size is unknown.
fn is_noticeable_on_disk(bytes: f64, node: &Node) -> bool {
    let capacity: Option<u64> = node.stores.values().map(|store| store.status.capacity).sum();
    capacity.is_none_or(|capacity| bytes >= capacity as f64 * NOTICEABLE_PART_OF_DISK)
}

fn is_series_data_tiny(ctx: &Ctx<'_>) -> bool {
    const TINY_BYTES: u64 = 100 << 20;

    let Some(rows) = listed_moves(ctx.looked) else { return false };
    let bytes: Option<u64> = rows.iter().filter(|row| row.range.is_series()).map(|row| row.bytes).sum();
    bytes.is_some_and(|bytes| bytes < TINY_BYTES)
}

fn has_moved_series(ctx: &Ctx<'_>) -> bool {
    let ranges = ctx.obs.ranges.known().map_or(&[][..], Vec::as_slice);
    let mut new_nodes = ctx.state.ledger.joined.values().filter_map(|node| ctx.obs.nodes.get(node));
    new_nodes.any(|node| ranges.iter().any(|range| range.is_series() && node.holds(range)))
}

fn percent(part: u64, all: u64) -> f64 {
    100.0 * part as f64 / all.max(1) as f64
}

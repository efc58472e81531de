//! The rate that a request asks for, and its effect on KWDB's timeouts.

use jiff::SignedDuration;

use super::{Check, Input, Problem, Severities};
use crate::assess::{Context, Severity};
use crate::fact::Fact;
use crate::observation::Observation;
use crate::policy::{RATE_SETTINGS, REBALANCE_RATE, RECOVERY_RATE, TIME_BUDGET, is_default};
use crate::words::size;

/// KWDB's default for `range_max_bytes`.
const FULL_RANGE: u64 = 512 << 20;
/// KWDB's timeout for a copy is this multiple of the time that the copy needs at the configured rate
/// (`permittedRangeScanSlowdown`, queue.go).
const SLOWDOWN: u64 = 10;

pub(super) const RATE_LOWERED: Check = Check {
    name: "rate-lowered",
    what: "the rate of copies is not lowered for a repair",
    source: "a repair never waits",
    severities: Severities::for_removals(Severity::Warn),
    run: check_repair_not_slowed,
    ..Check::DEFAULT
};

fn check_repair_not_slowed(cx: &Context<'_>) -> Vec<Problem> {
    let Some(rate) = cx.request.options.rate else { return Vec::new() };
    let current = cx.obs.rate(RECOVERY_RATE).max(cx.obs.rate(REBALANCE_RATE));
    if !cx.is_repair() || rate.bytes_per_second() >= current {
        return Vec::new();
    }

    let message = format!(
        "a rate of {rate}/s is below the current {}/s, and would slow down the repair",
        size(current)
    );
    let cure = format!("leave the rate out, or choose at least {}", size(current));
    vec![Problem::new(message).cure(cure)]
}

/// Returns the settings that the requested rate changes, each with the value that the operation will restore.
fn restored_values<'a>(cx: &Context<'a>) -> Vec<(&'static str, &'a str)> {
    if cx.request.options.rate.is_none() {
        return Vec::new();
    }
    let names = RATE_SETTINGS.into_iter().filter(|name| *name != TIME_BUDGET || time_budget(cx).is_some());
    names.filter_map(|name| Some((name, cx.obs.setting(name).known().copied()??))).collect()
}

fn list_settings(values: &[(&str, &str)]) -> String {
    values.iter().map(|(name, value)| format!("{name} = {value}")).collect::<Vec<_>>().join(", ")
}

pub(super) const RATE_RESTORED: Check = Check {
    name: "rate-restored",
    what: "with `--rate`: the values that are restored at the end",
    source: "the current settings",
    severities: Severities::for_changes(Severity::Info),
    inputs: &[Input::Cluster, Input::Queries],
    run: report_values_to_restore,
    ..Check::DEFAULT
};

fn report_values_to_restore(cx: &Context<'_>) -> Vec<Problem> {
    let values = restored_values(cx);
    if values.is_empty() {
        return Vec::new();
    }
    vec![Problem::new(format!("the operation restores {} at its end", list_settings(&values)))]
}

pub(super) const RATE_NOT_DEFAULT: Check = Check {
    name: "rate-not-default",
    what: "with `--rate`: those values are KWDB's defaults",
    source: "an operation on another machine may have raised them",
    severities: Severities::for_changes(Severity::Warn),
    inputs: &[Input::Cluster, Input::Queries],
    run: warn_not_default,
    ..Check::DEFAULT
};

/// Warns if the request sets a rate, and KWDB's settings for it already differ from their defaults. The
/// operation restores the values that it finds, even if another operation has set them only for a while.
fn warn_not_default(cx: &Context<'_>) -> Vec<Problem> {
    let mut values = restored_values(cx);
    values.retain(|(name, value)| !is_default(name, value, cx.obs.version().known().copied()));
    if values.is_empty() {
        return Vec::new();
    }
    vec![
        Problem::new(format!(
            "the operation will restore values that are not KWDB's defaults: {}",
            list_settings(&values)
        ))
        .cure("if another operation has set them, let it end first; otherwise they would stay for good"),
    ]
}

/// Returns a value for [`TIME_BUDGET`], KWDB's shortest timeout for copying a range, that keeps the requested
/// rate from shortening any timeout. Returns `None` if the current value suffices.
///
/// KWDB derives a copy's timeout from the rate. Time-series copies ignore the rate, so with a shorter timeout
/// they could fail on every attempt.
pub(crate) fn time_budget(cx: &Context<'_>) -> Option<String> {
    let requested_rate = cx.request.options.rate?;
    if requested_rate.bytes_per_second() <= cx.obs.rate(REBALANCE_RATE) {
        return None;
    }
    time_budget_for_higher_rate(cx.obs, largest_replica_bytes(cx))
}

pub(crate) fn time_budget_for_higher_rate(obs: &Observation, largest_replica: Option<u64>) -> Option<String> {
    let current_rate = obs.rate(REBALANCE_RATE);
    let Fact::Known(Some(budget_text)) = obs.setting(TIME_BUDGET) else { return None };
    let current_budget: SignedDuration = budget_text.parse().ok()?;

    // Double the size, because ranges grow during the operation.
    let largest = largest_replica.unwrap_or(0).max(FULL_RANGE).saturating_mul(2);
    // This is the timeout that KWDB gives the largest copy at the current rate: `SLOWDOWN` times its
    // duration.
    let minutes = (largest / current_rate).saturating_mul(SLOWDOWN).div_ceil(60);
    if minutes.saturating_mul(60) <= current_budget.as_secs().unsigned_abs() {
        return None;
    }

    Some(match minutes {
        ..60 => format!("{minutes}m0s"),
        _ => format!("{}h{}m0s", minutes / 60, minutes % 60),
    })
}

fn largest_replica_bytes(cx: &Context<'_>) -> Option<u64> {
    let sizes = cx.details.queried.sizes.known();
    if let Some(largest) = sizes.into_iter().flatten().filter_map(|row| row.largest_replica).max() {
        return Some(largest);
    }

    // Without range sizes, use the largest store as an upper bound.
    let stores = cx.obs.nodes.values().flat_map(|node| node.stores.values());
    stores.filter_map(|store| store.status.used).max()
}

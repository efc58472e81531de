//! Checks on the cluster settings of time-series data.

use super::{Cause, Check, InRepair, Input, Problem, Severities, When, known_or};
use crate::assess::{Context, Remedy, Retry, Severity, lowers_dead_time};
use crate::fact::Fact;
use crate::observation::{Means, Observation};
use crate::policy::{
    BALANCING_OFF, LOW_TIME_UNTIL_DEAD_TEXT, READ_ONLY, REBALANCE_THRESHOLD, RECOVERY_RATE, TIME_UNTIL_DEAD,
    TS_DEAD_REBALANCE, TS_REBALANCE,
};
use crate::request::{Options, Pace, Redistribution, Request};
use crate::topology::release::Defect;

pub(super) const SETTINGS_KNOWN: Check = Check {
    name: "settings-known",
    what: "the cluster settings could be read",
    source: "unknown is never a pass",
    severities: Severities::for_changes(Severity::Warn),
    run: check_known,
    ..Check::DEFAULT
};

fn check_known(cx: &Context<'_>) -> Vec<Problem> {
    known_or(&cx.obs.settings, "the list of cluster settings", |_| Vec::new())
}

pub(super) fn is_off(cx: &Context<'_>, name: &str) -> bool {
    matches!(cx.obs.setting(name), Fact::Known(Some(value)) if value.eq_ignore_ascii_case("false"))
}

pub(crate) fn switches_rebalance_off(observation: &Observation, request: &Request) -> Result<bool, String> {
    match request.options.redistribution {
        Redistribution::Leave => Ok(false),
        _ => Ok(setting_value(observation, TS_REBALANCE)?
            .is_none_or(|value| !value.eq_ignore_ascii_case("false"))),
    }
}

/// Returns `true` if a plan has to switch the repair of time-series ranges on. Their replicas would stay on
/// dead stores otherwise.
pub(crate) fn switches_repair_on(observation: &Observation, request: &Request) -> Result<bool, String> {
    Ok(request.operation.is_repair()
        && setting_value(observation, TS_DEAD_REBALANCE)?
            .is_some_and(|value| !value.eq_ignore_ascii_case("true")))
}

fn setting_value<'a>(observation: &'a Observation, name: &str) -> Result<Option<&'a str>, String> {
    match observation.setting(name) {
        Fact::Known(value) => Ok(value),
        Fact::Unknown(why) => Err(format!("setting {name}: {why}")),
    }
}

pub(super) const SETTINGS_WRITABLE: Check = Check {
    name: "settings-writable",
    what: "the cluster is not read-only if the plan changes a setting",
    source: "checkPlanNodeType (sql/conn_executor_exec.go)",
    severities: Severities::for_changes(Severity::Refuse),
    repair: InRepair::Refuses(Cause::Failure),
    run: check_cluster_not_read_only,
    ..Check::DEFAULT
};

/// Refuses a plan that changes a setting of a read-only cluster. Such a cluster still moves replicas, but
/// rejects changes to its settings.
fn check_cluster_not_read_only(cx: &Context<'_>) -> Vec<Problem> {
    if cx.obs.setting(READ_ONLY) != Fact::Known(Some("true")) {
        return Vec::new();
    }

    let name = if switches_rebalance_off(cx.obs, cx.request) == Ok(true) {
        TS_REBALANCE
    } else if switches_repair_on(cx.obs, cx.request) == Ok(true) {
        TS_DEAD_REBALANCE
    } else if cx.request.options.rate.is_some() {
        RECOVERY_RATE
    } else {
        return Vec::new();
    };

    vec![
        Problem::new(format!("the plan has to change {name}, but the cluster setting {READ_ONLY} is true"))
            .cure(format!("SET CLUSTER SETTING {READ_ONLY} = false;"))
            .retry(Retry::WhenFactChanges(format!("setting {READ_ONLY}"))),
    ]
}

pub(super) const DEAD_TIME_FIXED: Check = Check {
    name: "dead-time-fixed",
    what: "the cluster is not read-only if a repair has to lower `server.time_until_store_dead`",
    source: "checkPlanNodeType (sql/conn_executor_exec.go)",
    severities: Severities::for_removals(Severity::Warn),
    run: warn_dead_time_is_fixed,
    ..Check::DEFAULT
};

/// Warns that a repair has to wait, because it cannot lower `server.time_until_store_dead` in a read-only
/// cluster.
fn warn_dead_time_is_fixed(cx: &Context<'_>) -> Vec<Problem> {
    let is_read_only = cx.obs.setting(READ_ONLY) == Fact::Known(Some("true"));
    if !is_read_only || !cx.is_repair() || !lowers_dead_time(cx.obs, cx.change) {
        return Vec::new();
    }

    let message = format!(
        "the repair cannot lower {TIME_UNTIL_DEAD} while {READ_ONLY} is true, so it is slower, and a member that \
         started after the death may drop live replicas"
    );
    vec![Problem::new(message).cure(format!("SET CLUSTER SETTING {READ_ONLY} = false;"))]
}

pub(super) const DEAD_TIME_LOW: Check = Check {
    name: "dead-time-low",
    what: "`server.time_until_store_dead` does not have the value that a repair sets",
    source: "its journal may be lost, or on another machine",
    severities: Severities::for_changes(Severity::Warn),
    run: warn_dead_time_is_low,
    ..Check::DEFAULT
};

/// Warns if `server.time_until_store_dead` has the low value that a repair sets. It stays so if the repair's
/// journal is lost.
fn warn_dead_time_is_low(cx: &Context<'_>) -> Vec<Problem> {
    if cx.obs.setting(TIME_UNTIL_DEAD) != Fact::Known(Some(LOW_TIME_UNTIL_DEAD_TEXT)) {
        return Vec::new();
    }

    let message = format!(
        "{TIME_UNTIL_DEAD} is {LOW_TIME_UNTIL_DEAD_TEXT}, as a repair sets it, so every member that is down for one \
         to two minutes is rebuilt"
    );
    let cure = format!(
        "finish the repair that has lowered it; if its journal is lost, run RESET CLUSTER SETTING \
         {TIME_UNTIL_DEAD}; once no node is dead"
    );
    vec![Problem::new(message).cure(cure)]
}

/// Returns the settings that have the values with which a pause switches balancing off. Empty unless the
/// threshold is among them, because operators may set the other two themselves.
fn paused_settings(cx: &Context<'_>) -> Vec<(&'static str, &'static str)> {
    let is_set = |(name, value): &(&str, &str)| cx.obs.setting(name) == Fact::Known(Some(value));
    let found: Vec<_> = BALANCING_OFF.into_iter().filter(is_set).collect();
    if found.iter().any(|(name, _)| *name == REBALANCE_THRESHOLD) { found } else { Vec::new() }
}

pub(super) const BALANCING_OFF_CHECK: Check = Check {
    name: "balancing-off",
    what: "the settings do not have the values of a [pause](../busy-clusters.md#pause)",
    source: "its journal may be lost, or on another machine",
    severities: Severities::for_all(Severity::Warn),
    inputs: &[Input::Cluster, Input::Journals],
    when: &[When::Plan, When::Start, When::Status],
    run: check_balancing_not_paused,
    ..Check::DEFAULT
};

fn check_balancing_not_paused(cx: &Context<'_>) -> Vec<Problem> {
    let found = paused_settings(cx);
    if found.is_empty() {
        return Vec::new();
    }

    let values = Vec::from_iter(found.iter().map(|(name, value)| format!("{name} = {value}"))).join(", ");
    let problem = Problem::new(format!(
        "a pause has switched balancing off, so new nodes get no share of the data: {values}"
    ));
    if let Some(id) = &cx.details.journals.paused_by {
        let cure = format!("resume or undo the paused operation ({id})");
        return vec![problem.cure(cure).remedies([Remedy::Resume(id.clone()), Remedy::Undo(id.clone())])];
    }

    let resets = Vec::from_iter(found.iter().map(|(name, _)| format!("RESET CLUSTER SETTING {name};")));
    let evidence = "no journal here records that pause, so the earlier values are unknown".to_owned();
    let cure = format!("resume or undo it where it was paused; if its journal is lost: {}", resets.join(" "));
    vec![problem.evidence([evidence]).cure(cure)]
}

pub(super) const TS_REBALANCE_OFF: Check = Check {
    name: "ts-rebalance-off",
    what: "time-series ranges may move to the new node",
    source: "kv.allocator.ts_consider_rebalance.enabled",
    severities: Severities::for_joins(Severity::Warn),
    inputs: &[Input::Cluster, Input::Journals, Input::Rows],
    run: check_ts_rebalance,
    ..Check::DEFAULT
};

/// Warns if a setting or the request keeps time-series ranges from being balanced onto new nodes.
fn check_ts_rebalance(cx: &Context<'_>) -> Vec<Problem> {
    // Balancing would spread the loss of a short replica, so do not advise it.
    let has_short_replica = cx.comparison().is_some_and(|rows| rows.differing().next().is_some());
    if cx.single_replica() || !paused_settings(cx).is_empty() || has_short_replica {
        return Vec::new();
    }

    if let Some(holder) = &cx.details.journals.balancing_held_by
        && cx.request.options.redistribution != Redistribution::Off
    {
        return vec![Problem::new(format!(
            "operation {holder} has left {TS_REBALANCE} false: time-series ranges are balanced onto the new node \
             only once this change has found all replicas equal, and has switched that on"
        ))];
    }

    let consequence =
        "time-series ranges are not balanced onto the new node, which gets little or no such data";
    // A repair often follows a power cut, after which a person has switched balancing off on purpose.
    let are_rows_unknown = cx.is_repair() && cx.has_series && cx.comparison().is_none();
    let condition = if are_rows_unknown { "once status --rows exits with 0: " } else { "" };
    let cure = format!("{condition}SET CLUSTER SETTING {TS_REBALANCE} = true;");
    if is_off(cx, TS_REBALANCE) {
        return vec![Problem::new(format!("{TS_REBALANCE} is false: {consequence}")).cure(cure)];
    }

    match cx.request.options.redistribution {
        Redistribution::Off => {
            vec![Problem::new(format!("{TS_REBALANCE} is set to false as asked: {consequence}")).cure(cure)]
        }
        Redistribution::OffDuring => vec![Problem::new(format!(
            "{TS_REBALANCE} is false during the operation as asked: time-series ranges are balanced onto \
             the new node only afterwards"
        ))],
        Redistribution::Leave => Vec::new(),
    }
}

/// Returns `true` if KWDB balances time-series ranges onto new nodes during the operation.
pub(crate) fn balances_series(observation: &Observation, request: &Request) -> bool {
    request.options.redistribution == Redistribution::Leave
        && setting_value(observation, TS_REBALANCE) != Ok(Some("false"))
}

pub(super) const TS_PACE: Check = Check {
    name: "ts-pace",
    what: "before V3.2.0: the [pace](placement.md#time-series-ranges) leaves the new node its share \
           of time-series ranges",
    source: "KWDB stops balancing when the numbers of ranges are even",
    severities: Severities::for_joins(Severity::Warn),
    run: warn_pace_skips_series_on_old_release,
    ..Check::DEFAULT
};

/// Warns that before KWDB V3.2.0 the full pace speeds up only relational ranges, because those releases do
/// not move time-series ranges reliably.
fn warn_pace_skips_series_on_old_release(cx: &Context<'_>) -> Vec<Problem> {
    let Options { pace, await_balance, .. } = cx.request.options;
    // Moves can be hurried only through the admin RPC.
    let is_hurried =
        pace == Pace::Full && await_balance && !matches!(cx.obs.means, Some(Means::CommandLine { .. }));
    let is_affected = cx.moves_series() && balances_series(cx.obs, cx.request);
    let is_old = cx.obs.capabilities().suffers(Defect::UnreliableSeriesMoves);
    if !(is_hurried && is_affected && is_old) {
        return Vec::new();
    }

    let message =
        "at the full pace, relational ranges fill the new node first, so it gets fewer time-series ranges";
    vec![Problem::new(message).cure("use the default pace if time-series data is what needs to be spread")]
}

pub(super) const TS_DEAD_REBALANCE_OFF: Check = Check {
    name: "ts-dead-rebalance-off",
    what: "time-series ranges on dead nodes are repaired",
    source: "kv.allocator.ts_store_dead_rebalance.enabled",
    severities: Severities::for_changes(Severity::Info),
    run: check_ts_dead_rebalance,
    ..Check::DEFAULT
};

fn check_ts_dead_rebalance(cx: &Context<'_>) -> Vec<Problem> {
    if cx.single_replica() || !is_off(cx, TS_DEAD_REBALANCE) {
        return Vec::new();
    }
    vec![
        Problem::new(format!(
            "{TS_DEAD_REBALANCE} is false: if a node dies, its time-series ranges are not replicated again"
        ))
        .cure(format!("SET CLUSTER SETTING {TS_DEAD_REBALANCE} = true;")),
    ]
}

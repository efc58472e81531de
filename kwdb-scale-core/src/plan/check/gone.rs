//! Rules on dead nodes whose machines will not come back.

use super::{Case, Report, Rule, list, rule};
use crate::plan::Step;
use crate::topology::NodeClass;

/// The setting without which time-series replicas stay on dead stores.
pub(super) const REPAIR: &str = "kv.allocator.ts_store_dead_rebalance.enabled";

/// The setting after which a member counts a store as dead that it has never heard of.
pub(super) const DEAD_AFTER: &str = "server.time_until_store_dead";

/// Cited by rules that keep a dead node from being drained, stopped or treated as live.
const DEAD: &str = "KWDB V3.2.1: a dead node can be marked, and its replicas are replaced from the others";
/// Cited by the rule on the setting [`REPAIR`].
const TIME_SERIES: &str = "KWDB V3.2.1, replicate_queue.go, shouldQueue: time-series replicas on dead stores";

pub(super) const RULES: &[Rule] = &[
    rule(
        "gone-as-stated",
        DEAD,
        check_gone_as_stated,
        "nodes are removed as dead ones exactly if the request states that their machines are gone",
    ),
    rule("gone-untouched", DEAD, check_gone_untouched, "a dead node is neither drained nor stopped"),
    rule("gone-dead", DEAD, check_gone_dead, "no live member is removed as a dead node"),
    rule(
        "gone-time-series",
        TIME_SERIES,
        check_gone_time_series,
        "the repair of time-series ranges is switched on before dead nodes are marked, and put back \
         after they are emptied",
    ),
    rule(
        "gone-dead-after",
        "KWDB V3.2.1, store_pool.go, getStoreDetailLocked: an unknown store counts from the member's start",
        check_dead_after,
        "if the time until a store is dead is lowered, then to two minutes, from just before the mark until the \
         dead nodes are emptied",
    ),
];

fn check_gone_as_stated(case: &Case<'_>, report: &mut Report) {
    for (index, step) in case.steps() {
        match (step, case.is_repair()) {
            (Step::MarkGone { nodes } | Step::AwaitRepair { nodes }, false) => {
                report.in_step(index, format!("{} are treated as dead unasked", list(nodes)));
            }
            (Step::Mark { nodes } | Step::AwaitEmpty { nodes }, true) => {
                report.in_step(index, format!("{} are dead and treated as live", list(nodes)));
            }
            _ => {}
        }
    }
}

fn check_gone_untouched(case: &Case<'_>, report: &mut Report) {
    if case.is_repair() {
        for (index, node) in case.stops().chain(case.drains()) {
            report.in_step(index, format!("node {} is dead, and is drained or stopped", node.0));
        }
    }
}

fn check_gone_dead(case: &Case<'_>, report: &mut Report) {
    if !case.is_repair() {
        return;
    }
    let leaving = case.leaving_ids();
    for (id, _) in
        case.fingerprint().nodes.iter().filter(|(id, n)| n.class == NodeClass::Member && leaving.contains(id))
    {
        report.in_plan(format!("node {} is a live member by the fingerprint", id.0));
    }
}

/// Checks that KWDB's repair of time-series ranges is on from the mark until the dead nodes are empty, and
/// that the setting is restored if the plan changes it.
fn check_gone_time_series(case: &Case<'_>, report: &mut Report) {
    if !case.is_repair() || case.plan.leaving.is_empty() {
        return;
    }

    let mark = case.marks().map(|(i, _)| i).min();
    let repaired = case.empty_waits().map(|(i, _)| i).max();

    let mut set = 0_usize;
    let mut restored = 0_usize;
    for (index, step) in case.steps() {
        match step {
            Step::SetSetting { name, value } if name == REPAIR => {
                set += 1;
                if value != "true" || mark.is_some_and(|mark| index > mark) {
                    report.in_step(index, format!("{name} is set to '{value}', or after nodes were marked"));
                }
            }
            Step::RestoreSetting { name } if name == REPAIR => {
                restored += 1;
                if repaired.is_none_or(|repaired| index < repaired) {
                    report.in_step(index, format!("{name} is restored before the dead nodes are emptied"));
                }
            }
            _ => {}
        }
    }

    if set > 1 || set != restored {
        report.in_plan(format!("{REPAIR} is set {set} times and restored {restored} times"));
    }

    // A server without this setting always repairs time-series ranges.
    let value = case.fingerprint().settings.get(REPAIR).and_then(|v| v.known());
    if set == 0 && value.is_some_and(|v| v.eq_ignore_ascii_case("false")) {
        report.in_plan(format!("{REPAIR} is false: time-series replicas would stay on the dead nodes"));
    }
}

/// Checks that a repair lowers `server.time_until_store_dead` only from just before the mark until the dead
/// nodes are empty. These steps are optional, because older plans lack them.
fn check_dead_after(case: &Case<'_>, report: &mut Report) {
    const LOWERED_VALUE: &str = "2m0s";

    if !case.is_repair() {
        return;
    }
    let mark = case.marks().map(|(index, _)| index).min();
    let repaired = case.empty_waits().map(|(index, _)| index).max();

    let mut set = 0_usize;
    let mut restored = 0_usize;
    for (index, step) in case.steps() {
        match step {
            Step::SetSetting { name, value } if name == DEAD_AFTER => {
                set += 1;
                let is_just_before_mark = mark == Some(index + 1);
                if value != LOWERED_VALUE || !is_just_before_mark {
                    report.in_step(index, format!("{name} is set to '{value}', or not just before the mark"));
                }
            }
            Step::RestoreSetting { name } if name == DEAD_AFTER => {
                restored += 1;
                let is_just_after_repair = repaired.is_some_and(|repaired| index == repaired + 1);
                if !is_just_after_repair {
                    report.in_step(
                        index,
                        format!("{name} is not restored just when the dead nodes are emptied"),
                    );
                }
            }
            _ => {}
        }
    }

    if set != restored {
        report.in_plan(format!("{DEAD_AFTER} is set {set} times and restored {restored} times"));
    }
}

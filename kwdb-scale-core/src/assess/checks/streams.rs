//! Checks that no stream would lose rows.

use std::collections::BTreeSet;

use super::{Check, InRepair, Input, Problem, Severities};
pub(crate) use crate::assess::streams::{SWITCH_STREAMS_OFF, enabled_streams};
use crate::assess::{Context, Severity};
use crate::fact::Fact;
use crate::request::{Goal, STREAMS_RISK};

/// Returns `true` if enabled streams only cause a warning.
pub(crate) fn ignores_streams(goal: &Goal, accepted: &BTreeSet<String>) -> bool {
    goal.is_repair() || accepted.contains(STREAMS_RISK)
}

fn find_enabled_streams(cx: &Context<'_>) -> Option<Problem> {
    let problem = match &cx.details.queried.streams {
        Fact::Unknown(why) => Problem::unknown("whether a stream is enabled", why),
        Fact::Known(streams) => Problem::new(enabled_streams(streams)?).evidence([
            "a stream does not capture rows that are inserted through a new node, and it ends when a node stops"
                .to_owned(),
        ]),
    };
    Some(problem.cure(SWITCH_STREAMS_OFF))
}

pub(super) const STREAMS: Check = Check {
    name: STREAMS_RISK,
    what: "no stream is enabled; a repair gets `streams-ignored` instead",
    source: "a stream pins the nodes that run when it is switched on (sql/stream_job.go)",
    severities: Severities::for_changes(Severity::Refuse),
    repair: InRepair::Skipped,
    inputs: &[Input::Cluster, Input::Queries],
    run: refuse_enabled,
    ..Check::DEFAULT
};

fn refuse_enabled(cx: &Context<'_>) -> Vec<Problem> {
    if ignores_streams(&cx.request.operation, &cx.request.options.accepted) {
        return Vec::new();
    }

    Vec::from_iter(find_enabled_streams(cx))
}

pub(super) const STREAMS_IGNORED: Check = Check {
    name: "streams-ignored",
    what: "the same with `--accept streams` or `--gone`",
    source: "a repair must not wait",
    severities: Severities::for_changes(Severity::Warn),
    inputs: &[Input::Cluster, Input::Queries],
    run: warn_ignored,
    ..Check::DEFAULT
};

fn warn_ignored(cx: &Context<'_>) -> Vec<Problem> {
    if !ignores_streams(&cx.request.operation, &cx.request.options.accepted) {
        return Vec::new();
    }

    Vec::from_iter(find_enabled_streams(cx))
}

//! Checks that no stream would lose rows.

use std::collections::BTreeSet;

use super::{Check, InRepair, Input, Problem, Severities};
pub(crate) use crate::assess::streams::{SWITCH_STREAMS_OFF, enabled_streams};
use crate::assess::{Context, Severity};
use crate::fact::Fact;
use crate::request::{Goal, STREAMS_RISK};
use crate::rows::StreamRow;

/// Returns `true` if enabled streams only cause a warning.
pub(crate) fn ignores_streams(goal: &Goal, accepted: &BTreeSet<String>) -> bool {
    goal.is_repair() || accepted.contains(STREAMS_RISK)
}

fn enabled_streams_problem(streams: &Fact<Vec<StreamRow>>) -> Option<Problem> {
    match streams {
        Fact::Unknown(why) => Some(Problem::unknown("whether a stream is enabled", why)),
        Fact::Known(streams) => enabled_streams(streams).map(|message| {
            Problem::new(message).evidence([
                "a stream does not capture rows that are inserted through a new node, and it ends \
                 when a node stops"
                    .to_owned(),
            ])
        }),
    }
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

    let streams = cx.details.streams.as_ref();
    Vec::from_iter(streams.and_then(enabled_streams_problem).map(|problem| problem.cure(SWITCH_STREAMS_OFF)))
}

pub(super) const STREAMS_IGNORED: Check = Check {
    name: "streams-ignored",
    what: "the same with `--accept streams` or `--gone`, or if streams are not reported",
    source: "a repair must not wait",
    severities: Severities::for_changes(Severity::Warn),
    inputs: &[Input::Cluster, Input::Queries],
    run: warn_ignored,
    ..Check::DEFAULT
};

/// Warns of streams that do not refuse the change: the request ignores them, or they are not reported.
fn warn_ignored(cx: &Context<'_>) -> Vec<Problem> {
    let found = match &cx.details.streams {
        None => Some(Problem::new("the FactSource does not report streams, so their targets may miss rows")),
        Some(streams) if ignores_streams(&cx.request.operation, &cx.request.options.accepted) => {
            enabled_streams_problem(streams)
        }
        Some(_) => None,
    };
    Vec::from_iter(found.map(|problem| problem.cure(SWITCH_STREAMS_OFF)))
}

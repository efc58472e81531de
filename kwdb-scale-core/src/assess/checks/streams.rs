//! Checks that no stream or pipe would miss rows.

use std::collections::BTreeSet;

use super::{Check, InRepair, Input, Problem, Severities};
use crate::assess::streams::find_interruptions;
use crate::assess::{Context, Severity};
use crate::fact::Fact;
use crate::request::{Goal, STREAMS_RISK};

/// Returns `true` if interrupted streams and pipes only cause a warning.
pub(crate) fn ignores_streams(goal: &Goal, accepted: &BTreeSet<String>) -> bool {
    goal.is_repair() || accepted.contains(STREAMS_RISK)
}

fn find_missed_rows(cx: &Context<'_>) -> Vec<Problem> {
    let streams = match &cx.details.queried.streams {
        Fact::Known(streams) => streams,
        Fact::Unknown(why) => return vec![Problem::unknown("whether a stream or a pipe is enabled", why)],
    };

    // If every member leaves, a pipe's job can move only to a new node. The operation stops for that in time.
    let stopping = if cx.staying.is_empty() { &[][..] } else { &cx.change.remove };
    let interruptions = find_interruptions(streams, cx.obs, stopping).into_iter();
    interruptions
        .map(|it| {
            Problem::new(it.message).evidence([it.cause.to_owned()]).cure(it.cure).warn_if(!it.loses_rows)
        })
        .collect()
}

pub(super) const STREAMS: Check = Check {
    name: STREAMS_RISK,
    what: "no stream is enabled, and no leaving node runs the job of a [pipe](../busy-clusters.md#pipes); a repair gets `streams-ignored` instead",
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

    find_missed_rows(cx)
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

    find_missed_rows(cx)
}

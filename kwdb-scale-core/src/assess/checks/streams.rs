//! Checks that no stream would lose rows.

use super::Problem;
use crate::assess::Context;
use crate::fact::Fact;
use crate::request::{Goal, Streams};
use crate::rows::{StreamRow, stream_name};

/// How to change a cluster without losing rows of a stream.
pub(crate) const SWITCH_STREAMS_OFF: &str = "switch each stream off with ALTER STREAM … SET enable='off', and fill its target \
     after the change (\"Streams\" in docs/operations.md)";

/// Returns `true` if enabled streams only cause a warning.
pub(crate) fn ignores_streams(goal: &Goal) -> bool {
    goal.is_gone() || goal.extra_options().streams == Streams::Ignore
}

/// Returns a sentence that names the enabled streams, or `None` if there is none.
pub(crate) fn enabled_streams(streams: &[StreamRow]) -> Option<String> {
    let names: Vec<String> = streams.iter().filter(|s| s.is_enabled).map(|s| stream_name(&s.name)).collect();
    match names.as_slice() {
        [] => None,
        [name] => Some(format!("stream {name} is enabled, and its target would miss rows")),
        _ => Some(format!("streams {} are enabled, and their targets would miss rows", names.join(", "))),
    }
}

fn problem(streams: &Fact<Vec<StreamRow>>) -> Option<Problem> {
    match streams {
        Fact::Unknown(why) => Some(Problem::unknown("whether a stream is enabled", why)),
        Fact::Known(streams) => enabled_streams(streams).map(|message| {
            Problem::new(message).evidence([
                "a stream does not capture rows that are inserted through a new node, and it ends when a node stops".to_owned(),
            ])
        }),
    }
}

pub(super) fn refused(cx: &Context<'_>) -> Vec<Problem> {
    let streams =
        cx.details.and_then(|d| d.streams.as_ref()).filter(|_| !ignores_streams(&cx.request.operation));
    let cure = format!("{SWITCH_STREAMS_OFF}; or accept missing rows with --streams ignore");
    Vec::from_iter(streams.and_then(problem).map(|problem| problem.cure(cure)))
}

pub(super) fn ignored(cx: &Context<'_>) -> Vec<Problem> {
    let found = match cx.details.map(|details| &details.streams) {
        Some(None) => {
            Some(Problem::new("the FactSource does not report streams, so their targets may miss rows"))
        }
        Some(Some(streams)) if ignores_streams(&cx.request.operation) => problem(streams),
        _ => None,
    };
    Vec::from_iter(found.map(|problem| problem.cure(SWITCH_STREAMS_OFF)))
}

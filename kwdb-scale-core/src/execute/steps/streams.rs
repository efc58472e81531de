//! Checks the streams before each join and each stop, and reports which targets may lack rows.

use jiff::{SignedDuration, Timestamp};

use super::verdict::{self, Ctx, Verdict};
use crate::assess::{SWITCH_STREAMS_OFF, enabled_streams, ignores_streams};
use crate::fact::Fact;
use crate::host_facts::text;
use crate::journal::{Ledger, Record, StopReason};
use crate::rows::StreamRow;

/// A stream also loses the rows of its last checkpoint interval, which is 10 s by default.
const MARGIN: SignedDuration = SignedDuration::from_mins(1);

/// Returns what to do instead of starting or stopping a node, or `None` to go ahead.
pub(super) fn closed_gate(ctx: &mut Ctx<'_>) -> Option<Verdict> {
    let is_ignored = ignores_streams(&ctx.state.ledger.goal);
    let enabled = match ctx.details().streams? {
        Fact::Known(streams) => enabled_streams(&streams),
        Fact::Unknown(_) if is_ignored => None,
        Fact::Unknown(why) => {
            return Some(verdict::gate(ctx, vec![format!("whether a stream is enabled is unknown: {why}")]));
        }
    };
    remember(ctx, (is_ignored && enabled.is_some()).then_some(ctx.at));
    let message = enabled?;
    if is_ignored {
        ctx.note(format!("warning: {message}"));
        return None;
    }
    let cures =
        [SWITCH_STREAMS_OFF.to_owned(), "or accept missing rows: add --streams ignore to resume".to_owned()];
    let next = cures.into_iter().chain(verdict::next_moves(ctx.state)).collect();
    Some(Verdict::stop_with(StopReason::Streams, message, verdict::standing(ctx.state), next))
}

/// Records the streams that this poll has read, if they changed. `interrupted` is when their capture ended, if it did.
pub(super) fn remember(ctx: &mut Ctx<'_>, interrupted: Option<Timestamp>) {
    let Some(Fact::Known(streams)) = ctx.details().streams else { return };
    let ledger = &ctx.state.ledger;
    let interrupted = ledger.streams_interrupted.or(interrupted.filter(|_| !streams.is_empty()));
    if streams != ledger.streams || interrupted != ledger.streams_interrupted {
        ctx.records.push(Record::Streams { streams, interrupted });
    }
}

/// Returns a line for each stream whose target may lack rows.
pub(in super::super) fn ending(ledger: &Ledger) -> Vec<String> {
    let line = |stream: &StreamRow| {
        let (state, cure, stopped) = match stream.is_enabled {
            true => {
                ("was enabled during the change", "switch it off and on", Some(ledger.streams_interrupted?))
            }
            false => ("is disabled", "switch it on", stream.end_time),
        };
        let since = stopped.into_iter().chain(ledger.streams_interrupted).min();
        let since = since.and_then(|time| time.checked_sub(MARGIN).ok()).map_or_else(
            || "the time it was disabled".to_owned(),
            |time| time.strftime("%Y-%m-%d %H:%M:%S+00:00").to_string(),
        );
        let name = text(&stream.name);
        Some(format!("stream {name} {state}: rows may be missing from {since}; {cure}, and fill its target"))
    };
    ledger.streams.iter().filter_map(line).collect()
}

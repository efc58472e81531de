//! Checks the streams before each join and each stop, and records which targets may lack rows.

use jiff::{SignedDuration, Timestamp};

use crate::assess::{SWITCH_STREAMS_OFF, enabled_streams, ignores_streams};
use crate::execute::steps::vocabulary::verdict::{self, Ctx, Verdict};
use crate::fact::Fact;
use crate::journal::{Record, StopReason, StreamGap};
use crate::rows::StreamRow;
use crate::warning::{Warning, WarningKind};

/// Margin before the start of a gap. A stream also loses the rows of its last checkpoint interval, which is
/// 10 s by default.
const MARGIN: SignedDuration = SignedDuration::from_mins(1);

/// Returns what to do instead of starting or stopping a node, or `None` to go ahead.
pub(in crate::execute) fn block_if_enabled(ctx: &mut Ctx<'_>) -> Option<Verdict> {
    let ledger = &ctx.state.ledger;
    let is_ignored = ignores_streams(&ledger.plan.request.operation, ledger.accepted());
    let enabled = match ctx.queried().streams {
        Fact::Known(streams) => enabled_streams(&streams),
        Fact::Unknown(_) if is_ignored => None,
        Fact::Unknown(why) => {
            return Some(verdict::await_preconditions(
                ctx,
                vec![format!("whether a stream is enabled is unknown: {why}")],
            ));
        }
    };
    record_gaps(ctx);

    let message = enabled?;
    if is_ignored {
        ctx.warn(Warning::new(WarningKind::StreamGap, message));
        return None;
    }
    let next = vec![
        SWITCH_STREAMS_OFF.to_owned(),
        "or accept missing rows: add --accept streams to resume".to_owned(),
    ];
    Some(Verdict::stop_with(StopReason::Streams, message, Vec::new(), next))
}

/// Records the streams that this poll has read, if they changed. A stream keeps the gap that it had when it
/// was first seen.
pub(in crate::execute) fn record_gaps(ctx: &mut Ctx<'_>) {
    let Fact::Known(streams) = ctx.queried().streams else { return };
    let known = &ctx.state.ledger.stream_gaps;

    let mut gaps = Vec::new();
    for stream in streams {
        let since = match known.iter().find(|gap| gap.name == stream.name) {
            Some(gap) => gap.since,
            None => gap_start(ctx, &stream),
        };
        gaps.push(StreamGap { name: stream.name, is_enabled: stream.is_enabled, since });
    }

    if gaps != *known {
        ctx.records.push(Record::Streams { gaps });
    }
}

/// A KWDB stream computes the rows of a target table, and may miss some when nodes change. Returns the time
/// from which a newly seen stream may have missed rows. `None` means since its creation.
fn gap_start(ctx: &Ctx<'_>, stream: &StreamRow) -> Option<Timestamp> {
    let ledger = &ctx.state.ledger;
    // The checks at the start (`admitted`) have recorded all streams that they saw. So this one counts as
    // created during the operation.
    if ledger.admitted {
        return None;
    }

    let stopped = if stream.is_enabled { *ctx.obs.server_time.known()? } else { stream.end_time? };
    // A stream stops capturing rows when a node dies, which is before KWDB notices the death.
    let gone = ledger.plan.gone();
    let deaths = gone.iter().filter_map(|id| ctx.obs.nodes.get(id)?.expiration.known().copied());
    let earliest_stop = deaths.fold(stopped, Timestamp::min);
    earliest_stop.checked_sub(MARGIN).ok()
}

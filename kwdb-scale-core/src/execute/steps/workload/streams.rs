//! Checks the streams and pipes before each join and each stop, and records which targets may lack rows.

use jiff::{SignedDuration, Timestamp};

use crate::assess::ignores_streams;
use crate::assess::streams::{find_interruptions, pipe_that_ends_with};
use crate::execute::steps::vocabulary::verdict::{self, Ctx, Verdict};
use crate::fact::Fact;
use crate::journal::{Record, StopReason, StreamGap};
use crate::policy::PIPE_HEARTBEAT;
use crate::rows::StreamRow;
use crate::topology::NodeId;
use crate::topology::release::Feature;
use crate::util::time::later;
use crate::warning::{Warning, WarningKind};
use crate::words::parse_duration;

/// Margin before the start of a gap. A stream also loses the rows of its last checkpoint interval, which is
/// 10 s by default.
const MARGIN: SignedDuration = SignedDuration::from_mins(1);

/// The default of [`PIPE_HEARTBEAT`].
const USUAL_HEARTBEAT: SignedDuration = SignedDuration::from_secs(2);

/// A pipe's job looks for new nodes after every fifth heartbeat, and lets them capture after two more
/// (cdc/pipe_processor.go). The rest is a margin for the connection to the sink.
const HEARTBEATS_UNTIL_CAPTURE: i32 = 10;

/// Returns what to do instead of starting a node, or of stopping the nodes `stopping`. `None` means to go ahead.
pub(in crate::execute) fn block_if_rows_go_missing(
    ctx: &mut Ctx<'_>,
    stopping: &[NodeId],
) -> Option<Verdict> {
    let is_ignored = is_ignored(ctx);
    let mut interruptions = match ctx.queried().streams {
        Fact::Known(streams) => find_interruptions(&streams, ctx.obs, stopping),
        Fact::Unknown(_) if is_ignored => Vec::new(),
        Fact::Unknown(why) => {
            let problem = format!("whether a stream or a pipe is enabled is unknown: {why}");
            return Some(verdict::await_preconditions(ctx, vec![problem]));
        }
    };
    record_gaps(ctx);

    interruptions.retain(|interruption| interruption.loses_rows);
    if is_ignored {
        for interruption in interruptions {
            ctx.warn(Warning::new(WarningKind::StreamGap, interruption.message));
        }
        return None;
    }

    let (messages, mut next): (Vec<_>, Vec<_>) =
        interruptions.into_iter().map(|it| (it.message, it.cure)).unzip();
    if messages.is_empty() {
        return None;
    }
    next.push("or accept missing rows: add --accept streams to resume".to_owned());
    Some(Verdict::stop_with(StopReason::Streams, messages.join("; "), Vec::new(), next))
}

/// Waits until the enabled pipes capture the inserts through the new node `name`, which has served since `serving`.
/// Nothing in the cluster shows that, so this waits for as long as their jobs can take. A repair does not wait.
pub(in crate::execute) fn await_capture(
    ctx: &mut Ctx<'_>,
    name: &str,
    serving: Timestamp,
) -> Option<Verdict> {
    let is_enabled_pipe = |row: &StreamRow| row.is_enabled && row.pipe.is_some();
    let may_have_pipes = ctx.plan().capabilities().has(Feature::Pipes)
        && ctx.queried().streams.known().is_none_or(|rows| rows.iter().any(is_enabled_pipe));
    if !may_have_pipes || ctx.state.is_repair() {
        return None;
    }

    let setting = ctx.obs.setting(PIPE_HEARTBEAT).known().copied().flatten();
    let heartbeat = setting.and_then(parse_duration).unwrap_or(USUAL_HEARTBEAT);
    let captures_at = later(serving, heartbeat.saturating_mul(HEARTBEATS_UNTIL_CAPTURE));
    let does_capture = ctx.obs.server_time.known().is_some_and(|now| *now >= captures_at);
    (!does_capture)
        .then(|| Verdict::Wait(format!("the pipes to capture on {name}; keep clients off it until then")))
}

fn is_ignored(ctx: &Ctx<'_>) -> bool {
    let ledger = &ctx.state.ledger;
    ignores_streams(&ledger.plan.request.operation, ledger.accepted())
}

/// Records the streams that this poll has read, if they changed. A stream keeps the gap that it had when it
/// was first seen.
pub(in crate::execute) fn record_gaps(ctx: &mut Ctx<'_>) {
    let Fact::Known(streams) = ctx.queried().streams else { return };
    let known = &ctx.state.ledger.stream_gaps;

    let mut gaps = Vec::new();
    for stream in streams {
        let is_pipe = stream.pipe.is_some();
        let since = match known.iter().find(|gap| gap.name == stream.name && gap.is_pipe == is_pipe) {
            Some(gap) => gap.since,
            None if is_pipe && !may_pipe_miss_rows(ctx, &stream) => continue,
            None => gap_start(ctx, &stream),
        };
        let needed_limit = stream.pipe.and_then(|pipe| pipe.needed_limit);
        gaps.push(StreamGap {
            name: stream.name,
            is_pipe,
            needed_limit,
            is_enabled: stream.is_enabled,
            since,
        });
    }

    if gaps != *known {
        ctx.records.push(Record::Streams { gaps });
    }
}

/// In a repair, another node may have adopted the job already, so nothing shows whether it has run on the lost one.
fn may_pipe_miss_rows(ctx: &Ctx<'_>, pipe: &StreamRow) -> bool {
    if ctx.state.is_repair() {
        return pipe.is_enabled;
    }

    let has_read_jobs = ctx.obs.jobs.known().is_some();
    let ending = pipe_that_ends_with(pipe, ctx.obs, &ctx.plan().change.remove);
    is_ignored(ctx) && has_read_jobs && ending.is_some_and(|pipe| !pipe.catches_up)
}

/// A KWDB stream computes the rows of a target table, and may miss some when nodes change. Returns the time
/// from which a newly seen stream may have missed rows. `None` means since its creation.
fn gap_start(ctx: &Ctx<'_>, stream: &StreamRow) -> Option<Timestamp> {
    let ledger = &ctx.state.ledger;
    // The checks at the start (`admitted`) have recorded all streams that they saw. So this one counts as
    // created during the operation.
    if ledger.admitted && stream.pipe.is_none() {
        return None;
    }

    let stopped = if stream.is_enabled { *ctx.obs.server_time.known()? } else { stream.end_time? };
    // A stream stops capturing rows when a node dies, which is before KWDB notices the death.
    let gone = ledger.plan.gone();
    let deaths = gone.iter().filter_map(|id| ctx.obs.nodes.get(id)?.expiration.known().copied());
    let earliest_stop = deaths.fold(stopped, Timestamp::min);
    earliest_stop.checked_sub(MARGIN).ok()
}

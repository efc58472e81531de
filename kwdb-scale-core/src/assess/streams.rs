//! Finds the streams and pipes that would miss rows. The checks, the executor and `ok-to-stop` share this.
//!
//! A stream captures only on the nodes that ran when it was enabled, so every change harms it. A pipe follows new
//! nodes, but no node captures for it while its job has no coordinator (cdc/coordinator.go).

use crate::host_facts::text;
use crate::observation::Observation;
use crate::rows::{Pipe, StreamRow, stream_name};
use crate::topology::{NodeId, format_node_ids};
use crate::util::sql::identifier;

const SWITCH_STREAMS_OFF: &str = "switch each stream off with ALTER STREAM … \
     SET enable='off', and fill its target after the change (see docs/busy-clusters.md)";

/// An interruption of streams, or of one pipe.
pub(crate) struct Interruption {
    pub(crate) message: String,
    pub(crate) cause: &'static str,
    pub(crate) cure: String,
    /// `false` if the rows only arrive late.
    pub(crate) loses_rows: bool,
}

/// Returns what is interrupted if the members change, and the nodes `stopping` stop.
pub(crate) fn find_interruptions(
    streams: &[StreamRow],
    obs: &Observation,
    stopping: &[NodeId],
) -> Vec<Interruption> {
    let pipes = streams.iter().filter_map(|row| Some((row, pipe_that_ends_with(row, obs, stopping)?)));
    let of_pipes = pipes.map(|(row, pipe)| interrupt_pipe(&row.name, pipe, stopping, obs));
    interrupt_streams(streams).into_iter().chain(of_pipes).collect()
}

/// Returns the pipe of `row`, if it is enabled and its job is not known to run on another node than those `stopping`.
pub(crate) fn pipe_that_ends_with(row: &StreamRow, obs: &Observation, stopping: &[NodeId]) -> Option<Pipe> {
    let pipe = row.pipe?;
    let job = obs.jobs.known().and_then(|jobs| jobs.iter().find(|job| Some(job.job_id) == pipe.job_id));
    let may_end = job.map_or(!stopping.is_empty(), |job| job.may_run_on(stopping));
    (row.is_enabled && may_end).then_some(pipe)
}

/// Returns the statements that restart a pipe's job on the node that gets them, and send the rows that it has missed
/// meanwhile. `more_options` must begin with a comma, or be empty.
pub(crate) fn restart_pipe(name: &str, needed_limit: Option<u64>, more_options: &str) -> String {
    let name = identifier(&text(name));
    let raise = needed_limit.map(|limit| format!("SET CLUSTER SETTING ts.cdc.max_active_number = {limit}; "));
    format!(
        "{}ALTER PIPE {name} SET OPTIONS (enable='off'); ALTER PIPE {name} SET OPTIONS (enable='on', \
         ignore_history='off'{more_options});",
        raise.unwrap_or_default()
    )
}

fn interrupt_streams(streams: &[StreamRow]) -> Option<Interruption> {
    let enabled = streams.iter().filter(|row| row.is_enabled && row.pipe.is_none());
    let names = Vec::from_iter(enabled.map(|row| stream_name(&row.name)));
    let message = match names.as_slice() {
        [] => return None,
        [name] => format!("stream {name} is enabled, and its target would miss rows"),
        _ => format!("streams {} are enabled, and their targets would miss rows", names.join(", ")),
    };
    Some(Interruption {
        message,
        cause: "a stream does not capture rows that are inserted through a new node, and it ends when a node stops",
        cure: SWITCH_STREAMS_OFF.to_owned(),
        loses_rows: true,
    })
}

fn interrupt_pipe(name: &str, pipe: Pipe, stopping: &[NodeId], obs: &Observation) -> Interruption {
    let mut jobs = obs.jobs.known().into_iter().flatten();
    let coordinator = jobs.find(|job| Some(job.job_id) == pipe.job_id).and_then(|job| job.coordinator);
    let place = match coordinator {
        Some(node) => format!("runs on {node}"),
        None => format!("may run on {}", format_node_ids(stopping)),
    };
    let (effect, cause) = if pipe.catches_up {
        (
            "inserts into its tables would stall for up to two minutes",
            "until another node has adopted that job, each insert waits for 15 s, and its rows reach the sink late",
        )
    } else {
        (
            "its sink would miss rows",
            "until another node has adopted that job, each insert waits for 15 s, and is then not captured",
        )
    };

    Interruption {
        message: format!("the job of pipe {} {place}, so {effect}", stream_name(name)),
        cause,
        cure: format!(
            "move the job, which sends the pipe's newest rows again, or all rows if it has not yet pushed any; for \
             that, run this on a node that stays: {}",
            restart_pipe(name, pipe.needed_limit, "")
        ),
        loses_rows: !pipe.catches_up,
    }
}

//! The rows that an operation may have left out of a stream's target, or of a pipe's sink.

use std::fmt;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{End, Ledger};
use crate::assess::streams::restart_pipe;
use crate::rows::{StreamRow, stream_name};

/// A stream or a pipe whose target may lack rows after an operation. `Display` also says what to do.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct StreamGap {
    /// The name of the stream.
    pub name: String,
    /// `true` if it is a pipe.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_pipe: bool,
    /// See [`Pipe::needed_limit`](crate::rows::Pipe::needed_limit).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub needed_limit: Option<u64>,
    /// Its state when the operation last read it.
    pub is_enabled: bool,
    /// The time from which to fill its target, by the server's clock. `None` means the creation of the
    /// stream.
    pub since: Option<Timestamp>,
}

impl Ledger {
    /// Returns the streams beside which a repair has run, and that capture nothing until a person restarts them.
    pub fn ended_streams(&self) -> Vec<&StreamGap> {
        let is_repaired = self.plan.request.operation.is_repair() && matches!(self.ended, Some(End::Done(_)));
        let has_ended =
            |gap: &&StreamGap| is_repaired && !gap.is_pipe && self.enabled_streams.contains(&gap.name);
        self.stream_gaps.iter().filter(has_ended).collect()
    }
}

impl StreamGap {
    /// Returns `true` if the stream was dropped, or was switched on after its operation had `ended`.
    pub fn is_over(&self, streams: &[StreamRow], ended: Timestamp) -> bool {
        let Some(stream) = streams.iter().find(|stream| stream.name == self.name) else { return true };
        let was_switched_off = !self.is_enabled || stream.start_time.is_some_and(|start| start > ended);
        stream.is_enabled && was_switched_off
    }
}

impl fmt::Display for StreamGap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = stream_name(&self.name);
        if self.is_pipe {
            // KWDB takes no earlier watermark.
            let since = self.since.unwrap_or(Timestamp::constant(1, 0)).strftime("%Y-%m-%d %H:%M:%S");
            let cure = restart_pipe(&self.name, self.needed_limit, &format!(", low_watermark='{since}'"));
            return write!(
                f,
                "pipe {name} may have missed rows written from {since}+00:00; to send them again, run: {cure}"
            );
        }

        let (state, cure) = if self.is_enabled {
            ("was enabled during the change", "switch it off, and on again 15 s later")
        } else {
            ("is disabled", "switch it on")
        };
        write!(f, "stream {name} {state}: rows may be missing from ")?;
        match self.since {
            Some(time) => write!(f, "{}", time.strftime("%Y-%m-%d %H:%M:%S+00:00"))?,
            None => f.write_str("its creation")?,
        }
        write!(f, "; {cure}, then fill its target")
    }
}

//! The messages about enabled streams, which the checks and `ok-to-stop` share.

use crate::rows::{StreamRow, stream_name};

pub(crate) const SWITCH_STREAMS_OFF: &str = "switch each stream off with ALTER STREAM … \
     SET enable='off', and fill its target after the change (see docs/busy-clusters.md)";

pub(crate) fn refused_stream_cure() -> String {
    format!("{SWITCH_STREAMS_OFF}; or accept missing rows with --streams ignore")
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

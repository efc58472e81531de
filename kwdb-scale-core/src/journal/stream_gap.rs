//! The rows that an operation may have left out of a stream's target.

use std::fmt;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::rows::stream_name;

/// A stream whose target may lack rows after an operation. `Display` also says what to do.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct StreamGap {
    /// The name of the stream.
    pub name: String,
    /// Its state when the operation last read it.
    pub is_enabled: bool,
    /// The time from which to fill its target, by the server's clock. `None` means the creation of the
    /// stream.
    pub since: Option<Timestamp>,
}

impl fmt::Display for StreamGap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (state, cure) = if self.is_enabled {
            ("was enabled during the change", "switch it off, and on again 15 s later")
        } else {
            ("is disabled", "switch it on")
        };
        write!(f, "stream {} {state}: rows may be missing from ", stream_name(&self.name))?;
        match self.since {
            Some(time) => write!(f, "{}", time.strftime("%Y-%m-%d %H:%M:%S+00:00"))?,
            None => f.write_str("its creation")?,
        }
        write!(f, "; {cure}, then fill its target")
    }
}

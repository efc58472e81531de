//! The rate at which KWDB copies relational ranges.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::words::{parse_size, size};

/// A limit for copies of relational ranges, in bytes a second for each copy. KWDB does not limit time-series copies.
///
/// A rate is rounded to the precision with which KWDB shows its settings.
///
/// ```
/// # use kwdb_scale_core::request::Rate;
/// let rate: Rate = "128MiB".parse()?;
/// assert_eq!((rate.bytes_per_second(), rate.to_string()), (128 << 20, "128 MiB".to_owned()));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(try_from = "String", into = "String")]
pub struct Rate(u64);

/// The error for a text that is not a [`Rate`].
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("expected bytes a second from 1MiB to 1TiB, with a unit, such as 128MiB or 1GiB")]
#[non_exhaustive]
pub struct RateError;

impl Rate {
    /// Creates a rate. Returns `None` below 1 MiB and above 1 TiB.
    pub fn new(bytes_per_second: u64) -> Option<Self> {
        let shown = parse_size(&size(bytes_per_second))?;
        (1 << 20..=1 << 40).contains(&shown).then_some(Self(shown))
    }

    /// Returns the number of bytes a second.
    pub fn bytes_per_second(self) -> u64 {
        self.0
    }
}

impl FromStr for Rate {
    type Err = RateError;

    fn from_str(text: &str) -> Result<Self, RateError> {
        parse_size(text.trim_end_matches("/s")).and_then(Self::new).ok_or(RateError)
    }
}

impl TryFrom<String> for Rate {
    type Error = RateError;

    fn try_from(text: String) -> Result<Self, RateError> {
        text.parse()
    }
}

impl From<Rate> for String {
    fn from(rate: Rate) -> Self {
        rate.to_string()
    }
}

/// Writes the rate as KWDB does.
impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&size(self.0))
    }
}

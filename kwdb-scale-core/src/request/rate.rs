//! The rate at which KWDB copies relational ranges.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::words::{parse_size, size};

/// A limit for copies of relational ranges, in bytes a second for each copy. KWDB does not limit time-series
/// copies.
///
/// A rate is rounded to the precision with which KWDB shows its settings. Units such as `M` and `Mb` are
/// refused, because they may mean bits.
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
#[error("{reason}")]
#[non_exhaustive]
pub struct RateError {
    reason: Reason,
}

#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
enum Reason {
    #[error("expected bytes a second from 1MiB to 1TiB, with a unit, such as 128MiB or 1GiB")]
    Invalid,
    #[error("the unit is ambiguous; write {if_bits} if you mean bits, or {if_bytes} if you mean bytes")]
    Ambiguous { if_bits: String, if_bytes: String },
}

impl Rate {
    /// Creates a rate. Returns `None` below 1 MiB and above 1 TiB.
    pub fn new(bytes_per_second: u64) -> Option<Self> {
        // Printing and parsing rounds the rate as KWDB does when it shows the setting.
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
        let amount = text.trim_end_matches("/s");
        if let Some(reason) = detect_ambiguous_unit(amount) {
            return Err(RateError { reason });
        }
        parse_size(amount).and_then(Self::new).ok_or(RateError { reason: Reason::Invalid })
    }
}

/// Detects a unit such as `Mb`, which means bits for a network and bytes for KWDB.
fn detect_ambiguous_unit(amount: &str) -> Option<Reason> {
    // Ambiguous are a capital with a small `b`, as in `800Mb`, and a lone letter, as in `128M` or `128m`.
    // Both are reduced to the number and a capital, such as `800M`.
    let prefixed =
        amount.trim().strip_suffix('b').map_or_else(|| amount.trim().to_ascii_uppercase(), str::to_owned);
    let number: f64 = prefixed.strip_suffix(['K', 'M', 'G', 'T'])?.trim().parse().ok()?;
    let prefix = prefixed.chars().last()?;
    Some(Reason::Ambiguous {
        if_bits: format!("{}{prefix}B/s", number / 8.0),
        if_bytes: format!("{number}{prefix}B/s"),
    })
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unit_that_may_mean_bits_is_refused_with_both_spellings_in_bytes() {
        // The first spelling takes the text as bits, and so divides by 8. The second takes it as bytes.
        for (text, spellings) in [
            ("800Mb/s", ["100MB/s", "800MB/s"]),
            ("128M", ["16MB/s", "128MB/s"]),
            ("128m", ["16MB/s", "128MB/s"]),
            ("1 Gb", ["0.125GB/s", "1GB/s"]),
            ("80000Kb/s", ["10000KB/s", "80000KB/s"]),
        ] {
            let error = text.parse::<Rate>().unwrap_err().to_string();
            for spelling in spellings {
                assert!(error.contains(spelling), "{text}: {error}");
                assert!(spelling.parse::<Rate>().is_ok(), "{text}: {error}");
            }
        }
    }

    #[test]
    fn size_unlike_a_rate_is_always_read_as_bytes() {
        assert_eq!(parse_size("800Mb"), Some(800_000_000));
    }
}

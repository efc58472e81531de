//! What a plan costs: how much data moves, how long that takes, and how full the disks are afterwards.
//!
//! Simple sums over one observation. The duration of a scale-in is meant to be right within a factor of two; `duration.rs` tells what it
//! rests on, and its limits. A plan does not hold its forecast, because the same plan takes longer on a busier day.

mod data;
mod duration;
mod measured;

use std::fmt;

use jiff::SignedDuration;
use serde::{Deserialize, Serialize};

pub use data::Fullest;
pub use measured::{Former, Measured};

use crate::fact::Fact;
use crate::observation::Observation;
use crate::plan::Plan;
use crate::words::about;

/// What a plan costs. Prints as two lines.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Forecast {
    /// How many replicas get another place.
    pub replicas: Fact<u64>,
    /// Bytes that are copied, by the servers' figures of their stores. They hold the time-series data that shares a disk with a store.
    pub bytes: Fact<u64>,
    /// Bytes of relational data among them.
    pub relational_bytes: Fact<u64>,
    /// Bytes of time-series data that are copied.
    pub time_series_bytes: Fact<u64>,
    /// The fullest disk of the members that stay, when everything has moved.
    pub fullest: Fact<Fullest>,
    /// How long the operation takes.
    pub duration: Fact<SignedDuration>,
    /// What the duration is judged by, such as a former removal. Empty if the duration is unknown.
    pub basis: String,
}

/// Tells what carrying out `plan` costs on the cluster of `observation`.
///
/// `measured` is what former operations have shown of this very cluster. Without it the duration rests on the servers' settings and on
/// speeds that were measured elsewhere.
///
/// ```
/// # use kwdb_scale_core::{forecast::forecast, observation::Observation, plan::Plan};
/// fn show(observation: &Observation, plan: &Plan) {
///     println!("{plan}{}", forecast(observation, plan, None));
/// }
/// ```
pub fn forecast(observation: &Observation, plan: &Plan, measured: Option<&Measured>) -> Forecast {
    let measured = measured.cloned().unwrap_or_default();
    let moves = data::Moves::of(observation, plan);
    let amount = data::Amount::of(observation, plan, &moves);
    let (duration, basis) = duration::of(observation, plan, &moves, &amount, &measured);
    Forecast {
        fullest: data::fullest(observation, plan, &moves),
        replicas: moves.map(|moves| data::whole(moves.replicas())),
        bytes: amount.bytes,
        relational_bytes: amount.relational,
        time_series_bytes: amount.series,
        duration,
        basis,
    }
}

/// A number of bytes with a unit that suits it.
struct Bytes(u64);

impl fmt::Display for Bytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const UNITS: [(&str, u32); 4] = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)];
        match UNITS.iter().find(|(_, power)| self.0 >> power > 0) {
            Some((unit, power)) => {
                let amount = self.0 as f64 / (1_u64 << power) as f64;
                let digits = usize::from(amount < 9.95);
                write!(f, "{amount:.digits$} {unit}")
            }
            None => write!(f, "{} bytes", self.0),
        }
    }
}

impl fmt::Display for Forecast {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.duration == Fact::Known(SignedDuration::ZERO) {
            return writeln!(f, "moves nothing, and takes no time");
        }
        f.write_str("moves ")?;
        match (&self.bytes, &self.relational_bytes, &self.time_series_bytes) {
            (_, Fact::Known(relational), Fact::Known(0)) => {
                write!(f, "{} of relational data", Bytes(*relational))?
            }
            (_, Fact::Known(relational), Fact::Known(series)) => {
                write!(f, "{} of relational and {} of time-series data", Bytes(*relational), Bytes(*series))?;
            }
            (Fact::Known(bytes), _, Fact::Unknown(why)) => {
                write!(f, "{} of data; time-series: unknown, because {why}", Bytes(*bytes))?;
            }
            (Fact::Known(bytes), ..) => write!(f, "{} of data", Bytes(*bytes))?,
            (Fact::Unknown(why), ..) => write!(f, "data of unknown size, because {why}")?,
        }
        match &self.fullest {
            Fact::Known(fullest) => writeln!(f, "; the fullest disk is then {fullest}")?,
            Fact::Unknown(why) if self.bytes.why_unknown() == Some(why) => writeln!(f)?,
            Fact::Unknown(why) => writeln!(f, "; the disk usage afterwards is unknown, because {why}")?,
        }
        match &self.duration {
            Fact::Known(duration) => {
                writeln!(f, "takes {}, based on {}", about(*duration), self.basis)
            }
            Fact::Unknown(why) if self.bytes.why_unknown() == Some(why) => {
                writeln!(f, "takes an unknown time")
            }
            Fact::Unknown(why) => writeln!(f, "takes an unknown time, because {why}"),
        }
    }
}

//! Estimates the cost of a plan: how much data moves, how long that takes, and how full the disks are
//! afterwards.
//!
//! The estimate is computed from one observation. The duration of a scale-in should be right within a factor
//! of two; `duration.rs` describes the model and its limits. A plan does not include its forecast, because
//! the same plan takes longer on a busier day.

mod bytes;
mod data;
mod disks;
mod duration;
mod measured;

use std::fmt;

use jiff::SignedDuration;
use serde::{Deserialize, Serialize};

pub use disks::{DiskUse, Fullest, Role};
pub use measured::{Former, Measured};

use crate::fact::Fact;
use crate::journal::{Estimate, StepTime};
use crate::observation::Observation;
use crate::observation::unpacking::Unpacking;
use crate::plan::{Plan, Step};
use crate::policy::RECOVERY_RATE;
use crate::request::Rate;
use crate::words::{about, size};

/// Duration above which the forecast also estimates the plan at a higher rate.
const SUGGEST_RATE_ABOVE: SignedDuration = SignedDuration::from_mins(10);

/// The data that a plan moves, and its duration. Prints as two lines, or three for a long plan.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Forecast {
    /// Number of replicas that are copied.
    pub replicas: Fact<u64>,
    /// Bytes that are sent: relational data uncompressed, and time-series data as its blocks. Without the
    /// answers to [`Measured::queries`], the bytes on disk.
    pub bytes: Fact<u64>,
    /// Bytes of relational data among them.
    pub relational_bytes: Fact<u64>,
    /// Bytes of time-series data that are copied.
    pub time_series_bytes: Fact<u64>,
    /// `true` if the compression of time-series data is unknown, so that the bytes and the duration may be
    /// far too high.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_upper_bound: bool,
    /// The fullest disk of the members that stay, when everything has moved.
    pub fullest: Fact<Fullest>,
    /// The duration of the operation, including [`comparison`](Self::comparison).
    pub duration: Fact<SignedDuration>,
    /// The basis of the duration, such as an earlier removal. Empty if the duration is unknown.
    pub basis: String,
    /// The fullest disk of each node and each joining host. Empty if that is unknown.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disks: Vec<DiskUse>,
    /// The duration at four times the rate, if the steps take over ten minutes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub faster: Option<Faster>,
    /// The time for which the operation compares the rows of time-series replicas: all of them once, and
    /// those of each range again that gets a new replica afterwards. `None` if that takes at most seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub comparison: Option<SignedDuration>,
}

/// The duration of a plan at a higher rate, provided that disks and network allow that rate.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Faster {
    /// The rate.
    pub rate: Rate,
    /// The duration.
    pub duration: SignedDuration,
}

/// Estimates the cost of carrying out `plan` on the cluster of `observation`.
///
/// `measured` holds measurements from earlier operations on the same cluster. Without it, the duration is
/// based on the servers' settings and on speeds that were measured elsewhere.
///
/// ```
/// # use kwdb_scale_core::{forecast::forecast, observation::Observation, plan::Plan};
/// fn show(observation: &Observation, plan: &Plan) {
///     println!("{plan}{}", forecast(observation, plan, None));
/// }
/// ```
pub fn forecast(observation: &Observation, plan: &Plan, measured: Option<&Measured>) -> Forecast {
    let measured = measured.cloned().unwrap_or_default();
    let holdings = bytes::Holdings::new(observation, plan, &measured);
    let moves = data::Moves::estimate(observation, plan, &holdings);
    let amount = data::amount_sent(observation, plan, &moves, &holdings);
    let unpacking = Unpacking::of(observation, &measured.tables, &measured.blocks);
    let disks = disks::estimate(observation, plan, &moves, &holdings, unpacking.as_ref());

    let duration_at = |rate: Option<Rate>| {
        let rate = rate.map(Rate::bytes_per_second);
        let (steps, basis) = duration::estimate(observation, plan, &moves, &amount, &measured, rate);
        (steps.map(|steps| duration::total(&steps)), basis)
    };
    let requested_rate = plan.request.options.rate;
    let (duration, basis) = duration_at(requested_rate);

    let recounted = moves.known().map_or(0.0, |moves| moves.share_to_recount(observation, plan));
    let comparison = plan.time_to_compare_rows().map(|all| all.mul_f64(1.0 + recounted));
    let with_comparison = |steps: SignedDuration| steps.saturating_add(comparison.unwrap_or_default());

    // For a long plan, also estimate what four times the snapshot rate would save.
    let rate = requested_rate.map_or_else(|| observation.rate(RECOVERY_RATE), Rate::bytes_per_second);
    let is_long = duration.known().is_some_and(|duration| *duration > SUGGEST_RATE_ABOVE);
    let faster = if is_long
        && let Some(rate) = Rate::new(rate.saturating_mul(4))
        && let (Fact::Known(duration), _) = duration_at(Some(rate))
    {
        Some(Faster { rate, duration: with_comparison(duration) })
    } else {
        None
    };

    Forecast {
        faster,
        fullest: disks::fullest(&disks),
        disks: disks.known().cloned().unwrap_or_default(),
        replicas: moves.map(|moves| data::round_to_u64(moves.replicas())),
        bytes: amount.bytes,
        relational_bytes: amount.relational,
        time_series_bytes: amount.series,
        is_upper_bound: amount.is_upper_bound,
        duration: duration.map(with_comparison),
        basis,
        comparison,
    }
}

/// Estimates the time before the first step, and then that of each step, with the comparisons of rows that they
/// include. Returns `None` if the duration is unknown.
pub(crate) fn estimate_steps(observation: &Observation, plan: &Plan) -> Option<Estimate> {
    let measured = Measured::default();
    let holdings = bytes::Holdings::new(observation, plan, &measured);
    let moves = data::Moves::estimate(observation, plan, &holdings);

    // A node reports no size in its first minute, and a preflight has no time for the queries of a forecast.
    let mut amount = data::amount_sent(observation, plan, &moves, &holdings);
    let is_lower_bound = amount.bytes.known().is_none();
    if is_lower_bound {
        amount.bytes = Fact::Known(0);
    }

    let rate = plan.request.options.rate.map(Rate::bytes_per_second);
    let (steps, _) = duration::estimate(observation, plan, &moves, &amount, &measured, rate);
    let mut steps = steps.known()?.clone();

    // The copies of a join are part of the next spread, and a replacement fills its new nodes as it empties the old ones.
    let is_replacement = plan.change.add.len() <= plan.change.remove.len();
    let mut while_joining = 0.0;
    for (step, seconds) in plan.steps.iter().zip(steps.iter_mut().skip(1)) {
        match step {
            Step::Join { .. } => while_joining += std::mem::take(&mut seconds.moving),
            Step::AwaitBalance if is_replacement => seconds.moving = 0.0,
            Step::AwaitBalance => seconds.moving += std::mem::take(&mut while_joining),
            _ => {}
        }
    }

    // A repair compares last. Any other change compares first, and again what each wait has moved.
    let all_rows = plan.time_to_compare_rows().unwrap_or_default().as_secs_f64();
    if plan.request.operation.is_repair() {
        steps.last_mut()?.other += all_rows;
    } else {
        steps.first_mut()?.other += all_rows;
        let recount = all_rows * moves.known()?.share_to_recount(observation, plan);
        let all_moving: f64 = steps.iter().map(|step| step.moving).sum();
        for step in &mut steps {
            step.other += recount * step.moving / all_moving.max(1.0);
        }
    }

    let whole = |seconds: f64| u32::try_from(data::round_to_u64(seconds)).unwrap_or(u32::MAX);
    let times = steps.iter().map(|step| StepTime { moving: whole(step.moving), other: whole(step.other) });
    Some(Estimate { times: times.collect(), is_lower_bound })
}

impl fmt::Display for Forecast {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.duration == Fact::Known(SignedDuration::ZERO) {
            return writeln!(f, "moves nothing, and takes no time");
        }

        self.write_amount(f)?;
        self.write_fullest_disk(f)?;
        self.write_duration(f)
    }
}

impl Forecast {
    fn write_amount(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("moves ")?;
        if self.is_upper_bound && self.bytes.known().is_some() {
            f.write_str("at most ")?;
        }

        match (&self.bytes, &self.relational_bytes, &self.time_series_bytes) {
            (_, Fact::Known(relational), Fact::Known(0)) => {
                write!(f, "{} of relational data", size(*relational))?
            }
            (_, Fact::Known(relational), Fact::Known(series)) => {
                write!(f, "{} of relational and {} of time-series data", size(*relational), size(*series))?;
                if self.is_upper_bound {
                    f.write_str(", whose compression is unknown")?;
                }
            }
            (Fact::Known(bytes), _, Fact::Unknown(why)) => {
                write!(f, "{} of data; time-series: unknown, because {why}", size(*bytes))?;
            }
            (Fact::Known(bytes), ..) => write!(f, "{} of data", size(*bytes))?,
            (Fact::Unknown(why), ..) => write!(f, "data of unknown size, because {why}")?,
        }
        Ok(())
    }

    fn write_fullest_disk(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.fullest {
            Fact::Known(fullest) => writeln!(f, "; the fullest disk is then {fullest}"),
            // That reason has just been printed for the amount of data.
            Fact::Unknown(why) if self.bytes.why_unknown() == Some(why) => writeln!(f),
            Fact::Unknown(why) => writeln!(f, "; the disk usage afterwards is unknown, because {why}"),
        }
    }

    fn write_duration(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.duration {
            Fact::Known(duration) => {
                let or_less = if self.is_upper_bound { " or less" } else { "" };
                write!(f, "takes {}{or_less}, based on {}", about(*duration), self.basis)?;
                if let Some(comparison) = self.comparison {
                    write!(f, "; {} of that is for comparing rows", about(comparison))?;
                }
                writeln!(f)?;

                let Some(faster) = &self.faster else { return Ok(()) };
                let takes = about(faster.duration);
                if takes == about(*duration) {
                    f.write_str("a higher rate would save nothing")?;
                } else {
                    let rate = faster.rate.to_string().replace(' ', "");
                    write!(f, "with --rate {rate} it takes {takes}")?;
                }
                writeln!(f, "; time-series data is not affected by the rate")
            }
            // That reason has already been printed for the amount of data.
            Fact::Unknown(why) if self.bytes.why_unknown() == Some(why) => {
                writeln!(f, "takes an unknown time")
            }
            Fact::Unknown(why) => writeln!(f, "takes an unknown time, because {why}"),
        }
    }
}

//! Estimates the duration of a plan.
//!
//! # Model
//!
//! Three limits determine how fast replicas move. The slowest one applies.
//!
//! | limit | formula |
//! |---|---|
//! | the servers' scanners, for ranges that we do not request | nearly two rounds: a store visits one replica a second, and all of them within 10 minutes |
//! | the overhead of each replica change, which dominates for small ranges | 8 replicas a second |
//! | the bytes | those of the store that receives the most, at `kv.snapshot_recovery.max_rate`, or `kv.snapshot_rebalance.max_rate` for balance |
//!
//! Fixed waits are added: the samples that must agree, and the time until the other members consider a
//! stopped node gone. They depend on the policy and the release.
//!
//! An earlier removal of similar size on the same cluster scales the estimate: if it took twice as long as
//! the formula predicts, so will the next one.
//!
//! # Limits
//!
//! * Time-series data has no rate limit, and moves as fast as disks and network allow. Until an operation has
//!   been measured, it is assumed to move at 16 MiB/s.
//! * Waits for people and machines are not included, such as a pause while a member is down.
//! * All queries and commands together count as 1.5 s. An overloaded machine takes a few seconds more, which
//!   is noticeable on a fast lab cluster.
//! * The time to start a node was measured on small clusters.

use jiff::SignedDuration;

use super::bytes::Amount;
use super::data::{Move, Moves};
use super::measured::{Former, Measured, drops_replicas, sampling_time};
use crate::assess::balances_series;
use crate::fact::Fact;
use crate::gone::known_to_all;
use crate::observation::{Means, Observation};
use crate::plan::{Plan, Step};
use crate::policy::{REBALANCE_RATE, RECOVERY_RATE};
use crate::request::Pace;
use crate::version::Capabilities;
use crate::volume::mixed_speed;
use crate::words::in_words;

/// Seconds for which a store's scanner waits before each replica (`KWBASE_SCAN_MAX_IDLE_TIME`).
const SCAN_IDLE: f64 = 1.0;
/// Seconds within which the scanner visits every replica at least once (`KWBASE_SCAN_INTERVAL`).
const SCAN_ROUND: f64 = 600.0;
/// Scanner rounds until every range has been visited. A range may be visited just before the mark, and then
/// last in the next round.
const SCAN_ROUNDS: f64 = 1.8;
/// Replicas a second that leave a node when we request the moves. Measured at 6 to 13 on a real V3.2.1 whose
/// nodes shared two processors.
const MOVES_PER_SECOND: f64 = 8.0;
/// Seconds on the caller's clock until [`Pace::Tail`] detects that the scanners have slowed down.
const HURRY_AFTER: f64 = 30.0;
/// Fraction of the scanners' time that [`Pace::Tail`] takes to fill a new node. It depends on when progress
/// slows down, and was measured between 0.1 and 0.4.
const TAIL_FILL_FRACTION: f64 = 0.22;
/// Number of remaining replicas from which [`Pace::Tail`] requests the moves immediately.
const TAIL_REPLICAS: f64 = 32.0;
/// Factor by which copies take longer than the rate implies, because receivers are sometimes idle: without
/// and with our requests.
const IDLE: (f64, f64) = (1.75, 1.3);
/// Seconds for a node to start and to join.
const JOIN_SECONDS: f64 = 10.0;
/// Seconds for a node to end its process.
const QUIT_SECONDS: f64 = 2.0;
/// Seconds for all the queries and commands of an operation.
const COMMAND_SECONDS: f64 = 1.5;
/// Seconds between a node's reports of its counts, and so the minimum spacing of the samples in a wait for
/// balance.
const STATUS_INTERVAL: f64 = 10.0;

/// The parameters that determine how fast replicas move, by the servers' clocks.
struct Speed {
    pace: Pace,
    /// Bytes a second to one store.
    rate: f64,
    bytes_per_replica: f64,
    /// Seconds for which [`Pace::Tail`] leaves the work to the scanners.
    hurry_after: f64,
}

impl Speed {
    fn seconds(&self, step: &Move) -> f64 {
        let round = (step.replicas_per_node * SCAN_IDLE).min(SCAN_ROUND);
        let scanned = |replicas: f64| {
            // With only a few ranges, the scanner reaches the last one sooner.
            SCAN_ROUNDS * round * replicas / (replicas + 2.0)
        };
        let moved = match self.pace {
            Pace::Server => scanned(step.replicas),
            Pace::Tail => {
                // The last ranges are requested even if the scanners have not slowed down.
                let before_the_last =
                    round * (step.replicas - TAIL_REPLICAS).max(0.0) / step.replicas.max(1.0);
                scanned(step.replicas)
                    .min(self.hurry_after.min(before_the_last) + step.replicas / MOVES_PER_SECOND)
            }
            Pace::Full => step.replicas / MOVES_PER_SECOND,
        };
        let idle = if self.pace == Pace::Server { IDLE.0 } else { IDLE.1 };
        let copied = step.replicas * self.bytes_per_replica / (self.rate * step.receivers.max(1.0)) * idle;
        moved.max(scanned(step.series)).max(copied)
    }
}

/// Converts [`HURRY_AFTER`] to the servers' clocks. Halves it if ranges first drop replicas, which is quick
/// and makes the scanners look slow sooner.
fn hurry_after(drops: bool, measured: &Measured) -> f64 {
    measured.clock * if drops { HURRY_AFTER / 2.0 } else { HURRY_AFTER }
}

/// Returns the duration of the plan and its basis. `rate` replaces both of the cluster's rates.
pub(super) fn estimate(
    obs: &Observation,
    plan: &Plan,
    moves: &Fact<Moves>,
    amount: &Amount,
    measured: &Measured,
    rate: Option<u64>,
) -> (Fact<SignedDuration>, String) {
    let (moves, copied) = match (moves, &amount.bytes) {
        (Fact::Known(moves), Fact::Known(bytes)) => (moves, *bytes as f64),
        (Fact::Unknown(why), _) | (_, Fact::Unknown(why)) => {
            return (Fact::Unknown(why.clone()), String::new());
        }
    };
    if plan.is_empty() {
        return (Fact::Known(SignedDuration::ZERO), "the plan, which has no steps".to_owned());
    }
    let release = Capabilities::of(obs.version().known().copied());
    let series = match &amount.series {
        Fact::Known(series) => *series as f64 / copied.max(1.0),
        Fact::Unknown(_) => moves.series,
    };
    let rate = |setting| mixed_speed(rate.unwrap_or_else(|| obs.rate(setting)), series);
    let speed = Speed {
        // Moves cannot be requested without the admin RPC.
        pace: match obs.means {
            Some(Means::CommandLine { .. }) => Pace::Server,
            _ => plan.request.options.pace,
        },
        rate: rate(RECOVERY_RATE),
        bytes_per_replica: copied / moves.replicas().max(1.0),
        hurry_after: hurry_after(drops_replicas(plan), measured),
    };
    let (factor, basis) = correction_from_history(&speed, moves, drops_replicas(plan), measured)
        .unwrap_or_else(|| {
            let why = if moves.leaving > 0.0 { " (no such removal was measured here)" } else { "" };
            (1.0, format!("the servers' settings{why}"))
        });
    let policy = &plan.policy;
    let (samples, expiry) = (sampling_time(policy).as_secs_f64(), f64::from(release.liveness_expiry_secs));
    // `theirs` is in seconds on the servers' clocks, and `ours` on the caller's.
    let (mut theirs, mut ours) = match seconds_until_repair(obs, plan) {
        Fact::Known(wait) => (wait, COMMAND_SECONDS),
        Fact::Unknown(why) => return (Fact::Unknown(why), String::new()),
    };
    let (mut emptied, mut grown) = (moves.emptied.iter(), moves.grown.iter());
    let mut stops = false;
    for step in &plan.steps {
        let is_stop = matches!(step, Step::Stop { .. });
        match step {
            Step::Join { .. } => {
                theirs += JOIN_SECONDS + grown.next().map_or(0.0, |step| speed.seconds(step))
            }
            Step::AwaitEmpty { .. } | Step::AwaitRepair { .. } => {
                theirs += samples + emptied.next().map_or(0.0, |step| factor * speed.seconds(step));
            }
            Step::AwaitBalance => {
                let speed = Speed { rate: rate(REBALANCE_RATE), ..speed };
                theirs += seconds_to_balance(&speed, moves, balances_series(obs, &plan.request))
                    + samples.max(STATUS_INTERVAL * f64::from(policy.samples.saturating_sub(1)));
            }
            Step::Stop { .. } => {
                theirs += QUIT_SECONDS;
                // The liveness of consecutively stopped nodes expires concurrently, so count it once. On
                // average the last heartbeat was a quarter of the expiry ago.
                if !stops {
                    theirs += expiry * 0.75;
                    ours += (policy.stays_down.as_secs_f64() - expiry * 0.25 / measured.clock).max(0.0);
                }
            }
            _ => {}
        }
        stops = is_stop;
    }
    let seconds = ours + theirs / measured.clock;
    let duration = SignedDuration::try_from_secs_f64(seconds.round()).unwrap_or(SignedDuration::MAX);
    (Fact::Known(duration), basis)
}

/// Returns the seconds until new nodes have their share.
fn seconds_to_balance(speed: &Speed, moves: &Moves, balances_series: bool) -> f64 {
    let alone = Speed { pace: Pace::Server, ..*speed }.seconds(&moves.spread);
    match speed.pace {
        Pace::Tail if balances_series && moves.unrequested > 0.0 => alone,
        Pace::Tail => speed.seconds(&moves.spread).max(alone * TAIL_FILL_FRACTION),
        _ => speed.seconds(&moves.spread).max(alone * moves.unrequested),
    }
}

/// Returns the seconds until every remaining member starts to replace the replicas of the dead nodes.
fn seconds_until_repair(obs: &Observation, plan: &Plan) -> Fact<f64> {
    match (known_to_all(obs, &plan.gone()), &obs.server_time) {
        (Fact::Known(None), _) => Fact::Known(0.0),
        (Fact::Known(Some(known)), Fact::Known(now)) => {
            Fact::Known(known.duration_since(*now).as_secs_f64().max(0.0))
        }
        (Fact::Unknown(why), _) => Fact::Unknown(why),
        (_, Fact::Unknown(why)) => Fact::Unknown(why.clone()),
    }
}

/// Returns the factor by which an earlier removal took longer than the formula predicts, and a description of
/// that removal.
///
/// Ignores removals of far fewer replicas, which mostly measure fixed waits. Also ignores removals that
/// dropped replicas, unless this one does too.
fn correction_from_history(
    speed: &Speed,
    moves: &Moves,
    drops: bool,
    measured: &Measured,
) -> Option<(f64, String)> {
    let is_like = |former: &&Former| {
        let is_as_large = former.replicas as f64 * 2.0 >= moves.leaving;
        former.pace == speed.pace && (drops || !former.drops) && is_as_large
    };
    let copied: f64 = moves.emptied.iter().map(|step| step.replicas).sum();
    let former = measured.former.iter().find(is_like).filter(|_| copied > 0.0)?;
    let size = former.replicas as f64 / moves.leaving;
    // If the earlier removal dropped no replicas, it copied all of them, even if this one drops some.
    let times = if former.drops { size } else { former.replicas as f64 / copied };
    let speed = Speed { hurry_after: hurry_after(former.drops, measured), ..*speed };
    let expected: f64 = moves
        .emptied
        .iter()
        .map(|step| {
            let (replicas, series) = (step.replicas * times, step.series * times);
            speed.seconds(&Move {
                replicas,
                series,
                replicas_per_node: step.replicas_per_node * size,
                ..*step
            })
        })
        .sum();
    let took = former.took.as_secs_f64() * measured.clock - former.samples.as_secs_f64();
    let factor = (took.max(1.0) / expected.max(1.0)).clamp(0.1, 10.0);
    let basis = format!(
        "the removal of {} ({} replicas in {})",
        former.at.strftime("%Y-%m-%d"),
        former.replicas,
        in_words(former.took)
    );
    Some((factor, basis))
}

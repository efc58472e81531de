//! How long a plan takes.
//!
//! # What it rests on
//!
//! Three things bound how fast replicas move. The slowest counts.
//!
//! | bound by | formula |
//! |---|---|
//! | the servers' scanners, where servers are not asked to hurry | nearly two rounds: a store looks at a replica a second, and at all in 10 minutes |
//! | the work on each change, which small ranges wait for | 8 replicas a second |
//! | the uncompressed bytes | those of the store that receives the most, at `kv.snapshot_recovery.max_rate`, or `kv.snapshot_rebalance.max_rate` for balance |
//!
//! On top comes what does not depend on data: the samples that must agree, and the time until the other members hold a node for gone, as the
//! policy and the release say.
//!
//! A former removal of as many replicas on the same cluster corrects the formula: if it took twice as long, so will the next one.
//!
//! # Limits
//!
//! * Time-series data has no rate: it moves as fast as disks and network let it. Before a first operation it counts as relational data.
//! * Waits for people and machines are left out, such as a pause while a member is down.
//! * Questions and commands count as 1.5 s in all. An overloaded machine takes some seconds more, which shows on a fast lab.
//! * How long it takes to start a node rests on small clusters.

use jiff::SignedDuration;

use super::data::{Amount, Move, Moves};
use super::measured::{Former, Measured, drops, samples};
use crate::assess::balances_series;
use crate::fact::Fact;
use crate::gone::known_to_all;
use crate::observation::{Means, Observation};
use crate::plan::{Plan, Step};
use crate::policy::{REBALANCE_RATE, RECOVERY_RATE};
use crate::request::Pace;
use crate::version::Capabilities;
use crate::words::in_words;

/// Seconds for which a store's scanner waits before each replica (`KWBASE_SCAN_MAX_IDLE_TIME`).
const SCAN_IDLE: f64 = 1.0;
/// Seconds in which it sees all of them at least once (`KWBASE_SCAN_INTERVAL`).
const SCAN_ROUND: f64 = 600.0;
/// Rounds until the last range was seen: it may have come first in the round of the mark, and come last in the next one.
const SCAN_ROUNDS: f64 = 1.8;
/// Replicas a second that leave a node when servers are asked to hurry: 6 to 13 on a real V3.2.1 whose nodes shared two processors.
const CHANGES: f64 = 8.0;
/// Seconds of the caller's clock until it sees that the scanners alone are slow.
const HURRY_AFTER: f64 = 30.0;
/// The part of the scanners' time that [`Pace::Tail`] takes to fill a new node. Any range will do for that, so progress slows down late.
const STEADY: f64 = 0.4;
/// So few replicas are the last, for which servers are asked to hurry at once.
const LAST: f64 = 32.0;
/// How much longer copies take than the rate allows, because receivers are idle at times: without and with requests.
const IDLE: (f64, f64) = (1.75, 1.3);
/// Seconds for a node to start and to join.
const JOIN: f64 = 10.0;
/// Seconds for a node to end its process.
const QUIT: f64 = 2.0;
/// Seconds for all the questions and commands of an operation.
const TALK: f64 = 1.5;
/// Nodes tell their counts every 10 seconds: samples of an even spread are no closer.
const STATUS: f64 = 10.0;

/// How fast replicas move, by the servers' clocks.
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
        let round = (step.on_each * SCAN_IDLE).min(SCAN_ROUND);
        let scanned = |replicas: f64| {
            // Of a few ranges even the last is seen sooner.
            SCAN_ROUNDS * round * replicas / (replicas + 2.0)
        };
        let moved = match self.pace {
            Pace::Server => scanned(step.replicas),
            Pace::Tail => {
                // The last ones are asked for in any case.
                let before_the_last = round * (step.replicas - LAST).max(0.0) / step.replicas.max(1.0);
                scanned(step.replicas).min(self.hurry_after.min(before_the_last) + step.replicas / CHANGES)
            }
            Pace::Full => step.replicas / CHANGES,
        };
        let idle = if self.pace == Pace::Server { IDLE.0 } else { IDLE.1 };
        let copied = step.replicas * self.bytes_per_replica / (self.rate * step.takers.max(1.0)) * idle;
        // Nobody is asked to hurry with time-series ranges.
        moved.max(scanned(step.series)).max(copied)
    }
}

/// [`HURRY_AFTER`] by the servers' clocks. Where ranges first drop replicas, which is quick, the scanners look slow sooner.
fn hurry_after(drops: bool, measured: &Measured) -> f64 {
    measured.clock * if drops { HURRY_AFTER / 2.0 } else { HURRY_AFTER }
}

/// Returns the duration of the plan and its basis. `rate` replaces both of the cluster's rates.
pub(super) fn of(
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
    // The rate does not apply to time-series data.
    let rate = |setting| {
        let limit = rate.unwrap_or_else(|| obs.rate(setting)) as f64;
        1.0 / ((1.0 - series) / limit + series / obs.rate(RECOVERY_RATE) as f64)
    };
    let speed = Speed {
        // Without the admin RPC nobody can be asked to hurry.
        pace: match obs.means {
            Some(Means::CommandLine { .. }) => Pace::Server,
            _ => plan.request.options.pace,
        },
        rate: rate(RECOVERY_RATE),
        bytes_per_replica: copied / moves.replicas().max(1.0),
        hurry_after: hurry_after(drops(plan), measured),
    };
    let (factor, basis) = correction(&speed, moves, drops(plan), measured).unwrap_or_else(|| {
        let why = if moves.leaving > 0.0 { " (no such removal was measured here)" } else { "" };
        (1.0, format!("the servers' settings{why}"))
    });
    let policy = &plan.policy;
    let (samples, expiry) = (samples(policy).as_secs_f64(), f64::from(release.liveness_expiry_secs));
    // By the servers' clocks, and by the caller's.
    let (mut theirs, mut ours) = match repair_begins(obs, plan) {
        Fact::Known(wait) => (wait, TALK),
        Fact::Unknown(why) => return (Fact::Unknown(why), String::new()),
    };
    let (mut emptied, mut grown) = (moves.emptied.iter(), moves.grown.iter());
    let mut stops = false;
    for step in &plan.steps {
        let is_stop = matches!(step, Step::Stop { .. });
        match step {
            Step::Join { .. } => theirs += JOIN + grown.next().map_or(0.0, |step| speed.seconds(step)),
            Step::AwaitEmpty { .. } | Step::AwaitRepair { .. } => {
                theirs += samples + emptied.next().map_or(0.0, |step| factor * speed.seconds(step));
            }
            Step::AwaitBalance => {
                let speed = Speed { rate: rate(REBALANCE_RATE), ..speed };
                theirs += spread(&speed, moves, balances_series(obs, &plan.request))
                    + samples.max(STATUS * f64::from(policy.samples.saturating_sub(1)));
            }
            Step::Stop { .. } => {
                theirs += QUIT;
                // Nodes that are stopped one after another expire together. The last heartbeat was a quarter of the expiry ago.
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
fn spread(speed: &Speed, moves: &Moves, balances_series: bool) -> f64 {
    let alone = Speed { pace: Pace::Server, ..*speed }.seconds(&moves.spread);
    match speed.pace {
        Pace::Tail if balances_series && moves.unrequested > 0.0 => alone,
        Pace::Tail => speed.seconds(&moves.spread).max(alone * STEADY),
        _ => speed.seconds(&moves.spread).max(alone * moves.unrequested),
    }
}

/// Seconds until every member that stays repairs what dead nodes have left.
fn repair_begins(obs: &Observation, plan: &Plan) -> Fact<f64> {
    match (known_to_all(obs, &plan.gone()), &obs.server_time) {
        (Fact::Known(None), _) => Fact::Known(0.0),
        (Fact::Known(Some(known)), Fact::Known(now)) => {
            Fact::Known(known.duration_since(*now).as_secs_f64().max(0.0))
        }
        (Fact::Unknown(why), _) => Fact::Unknown(why),
        (_, Fact::Unknown(why)) => Fact::Unknown(why.clone()),
    }
}

/// How much longer a former removal took than the formula says. One of far fewer replicas tells nothing: it was mostly waiting.
/// Neither does one that dropped replicas, where these are copied.
fn correction(speed: &Speed, moves: &Moves, drops: bool, measured: &Measured) -> Option<(f64, String)> {
    let is_like = |former: &&Former| {
        let is_as_large = former.replicas as f64 * 2.0 >= moves.leaving;
        former.pace == speed.pace && (drops || !former.drops) && is_as_large
    };
    let copied: f64 = moves.emptied.iter().map(|step| step.replicas).sum();
    let former = measured.former.iter().find(is_like).filter(|_| copied > 0.0)?;
    let size = former.replicas as f64 / moves.leaving;
    // One that dropped no replica has copied them all, whatever this one does.
    let times = if former.drops { size } else { former.replicas as f64 / copied };
    let speed = Speed { hurry_after: hurry_after(former.drops, measured), ..*speed };
    let expected: f64 = moves
        .emptied
        .iter()
        .map(|step| {
            let (replicas, series) = (step.replicas * times, step.series * times);
            speed.seconds(&Move { replicas, series, on_each: step.on_each * size, ..*step })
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

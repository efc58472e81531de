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
//! Fixed waits are added: what is left of the samples that must agree, and the time until a stopped node counts
//! as gone. They depend on the policy and the release.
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
use super::measured::Measured;
use crate::assess::{balances_series, may_wait_for_new_node};
use crate::fact::Fact;
use crate::observation::gone::{all_aware_from, time_until_dead};
use crate::observation::volume::mixed_speed;
use crate::observation::{Means, Node, Observation};
use crate::plan::{Plan, Step};
use crate::policy::{LOW_TIME_UNTIL_DEAD, REBALANCE_RATE, RECOVERY_RATE};
use crate::request::Pace;
use crate::topology::NodeClass;
use crate::words::in_words;

/// Seconds for which a store's scanner waits before each replica (`KWBASE_SCAN_MAX_IDLE_TIME`).
const SCAN_IDLE: f64 = 1.0;
/// Seconds within which the scanner visits every replica at least once (`KWBASE_SCAN_INTERVAL`).
const SCAN_ROUND: f64 = 600.0;
/// Scanner rounds until every range has been visited. A range may be visited just before the mark, and then
/// last in the next round.
const SCAN_ROUNDS: f64 = 1.8;
/// The part of those rounds that a balance needs, because any ranges will do for it.
const SCAN_TO_BALANCE: f64 = 0.6;
/// Replicas a second that leave a node when we request the moves. Measured at 6 to 13 on a real V3.2.1 whose
/// nodes shared two processors.
const MOVES_PER_SECOND: f64 = 8.0;
/// The same while the clients' latency limits the requests.
const ADAPTIVE_MOVES_PER_SECOND: f64 = 6.0;
/// Seconds on the caller's clock until [`Pace::Tail`] detects that the scanners have slowed down.
const HURRY_AFTER: f64 = 30.0;
/// Fraction of the scanners' time that [`Pace::Tail`] takes to fill a new node. It depends on when progress
/// slows down, and was measured between 0.1 and 0.4.
const TAIL_FILL_FRACTION: f64 = 0.12;
/// Number of remaining replicas from which [`Pace::Tail`] requests the moves immediately.
const TAIL_REPLICAS: f64 = 32.0;
/// Factor by which copies take longer than the rate implies, because receivers are sometimes idle.
const IDLE_FACTOR: f64 = 1.75;
/// The same factor if we request the moves.
const IDLE_FACTOR_WITH_REQUESTS: f64 = 1.3;
/// Seconds for a node to start and to join.
const JOIN_SECONDS: f64 = 4.0;
/// Seconds for a node to end its process.
const QUIT_SECONDS: f64 = 2.0;
/// Seconds for all the queries and commands of an operation.
const COMMAND_SECONDS: f64 = 1.5;
/// Seconds until the members miss the gossip of a node that has exited.
const GOSSIP_SECONDS: f64 = 4.0;
/// Factor by which [`Pace::Adaptive`] is assumed to raise KWDB's rate. It lies between 1 and 8.
const ADAPTIVE_RATE_FACTOR: u64 = 2;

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
    /// Estimates the seconds in which the replicas of `step` move. That is the longest of three times: until
    /// every range has been scanned or nudged, until the scanners have reached the time-series ranges that
    /// cannot be nudged, and until the bytes are copied at KWDB's rate.
    fn seconds(&self, step: &Move) -> f64 {
        let scanner_round = (step.replicas_per_node * SCAN_IDLE).min(SCAN_ROUND);
        let seconds_by_scanner = |replicas: f64| {
            // With only a few ranges, the scanner reaches the last one sooner.
            SCAN_ROUNDS * scanner_round * replicas / (replicas + 2.0)
        };

        let seconds_at_pace = match self.pace {
            Pace::Server => seconds_by_scanner(step.replicas),
            Pace::Tail => {
                // The scanners work alone until they slow down (`hurry_after`), or only the last ranges are
                // left. Requests move the rest.
                let seconds_until_few_are_left =
                    scanner_round * (step.replicas - TAIL_REPLICAS).max(0.0) / step.replicas.max(1.0);
                let seconds_until_requests = self.hurry_after.min(seconds_until_few_are_left);
                let seconds_with_requests = seconds_until_requests + step.replicas / MOVES_PER_SECOND;
                seconds_by_scanner(step.replicas).min(seconds_with_requests)
            }
            Pace::Full => step.replicas / MOVES_PER_SECOND,
            Pace::Adaptive => step.replicas / ADAPTIVE_MOVES_PER_SECOND,
        };

        let idle_factor = if self.pace == Pace::Server { IDLE_FACTOR } else { IDLE_FACTOR_WITH_REQUESTS };
        let bytes = step.replicas * self.bytes_per_replica;
        let bytes_per_second = self.rate * step.receivers.max(1.0);
        let seconds_of_copying = bytes / bytes_per_second * idle_factor;

        seconds_at_pace.max(seconds_by_scanner(step.series)).max(seconds_of_copying)
    }
}

/// Returns the seconds, on the servers' clocks, for which [`Pace::Tail`] leaves the moves to KWDB's scanners.
/// They are halved if ranges first drop replicas, which is quick and makes the scanners look slow sooner.
fn hurry_after(drops: bool, measured: &Measured) -> f64 {
    measured.clock * if drops { HURRY_AFTER / 2.0 } else { HURRY_AFTER }
}

/// Estimates the time before the first step, and then that of each step. Also returns what the estimate is based on, such as "the servers'
/// settings", which is empty if the duration is unknown. If `rate` is given, it is used in place of the
/// cluster's recovery rate and rebalance rate.
pub(super) fn estimate(
    obs: &Observation,
    plan: &Plan,
    moves: &Fact<Moves>,
    amount: &Amount,
    measured: &Measured,
    rate: Option<u64>,
) -> (Fact<Vec<Seconds>>, String) {
    let (moves, bytes_to_copy) = match (moves, &amount.bytes) {
        (Fact::Known(moves), Fact::Known(bytes)) => (moves, *bytes as f64),
        (Fact::Unknown(why), _) | (_, Fact::Unknown(why)) => {
            return (Fact::Unknown(why.clone()), String::new());
        }
    };
    if plan.is_empty() {
        return (Fact::Known(Vec::new()), "the plan, which has no steps".to_owned());
    }
    if must_copy_dropped_range_to_new_node(obs, plan) {
        let why = "a new node cannot receive the ranges of a dropped time-series database";
        return (Fact::unknown(why), String::new());
    }
    let until_repair = match seconds_until_repair(obs, plan) {
        Fact::Known(seconds) => seconds,
        Fact::Unknown(why) => return (Fact::Unknown(why), String::new()),
    };

    let series_fraction = match &amount.series {
        Fact::Known(series) => *series as f64 / bytes_to_copy.max(1.0),
        Fact::Unknown(_) => moves.series,
    };
    // Nudges need the admin RPC. Without it, ranges move at the servers' own pace.
    let possible = |pace| if lacks_rpc(obs) { Pace::Server } else { pace };
    let speed_under = |setting, pace| {
        let rate = rate.unwrap_or_else(|| expected_rate(obs, plan, setting, possible(pace)));
        mixed_speed(rate, series_fraction)
    };
    let speed = Speed {
        pace: possible(plan.removal_pace()),
        rate: speed_under(RECOVERY_RATE, plan.removal_pace()),
        bytes_per_replica: bytes_to_copy / moves.replicas().max(1.0),
        hurry_after: hurry_after(plan.drops_replicas(), measured),
    };
    let pace = plan.request.options.pace;
    let balance_speed = Speed { pace: possible(pace), rate: speed_under(REBALANCE_RATE, pace), ..speed };
    let (factor, basis) = correction_from_history(&speed, moves, plan.drops_replicas(), measured)
        .unwrap_or_else(|| {
            let why = if moves.leaving > 0.0 { " (no such removal was measured here)" } else { "" };
            (1.0, format!("the servers' settings{why}"))
        });

    let model = Model { speed, balance_speed, removal_factor: factor, until_repair, clock: measured.clock };
    (Fact::Known(seconds_by_step(obs, plan, moves, &model)), basis)
}

fn lacks_rpc(obs: &Observation) -> bool {
    matches!(obs.means, Some(Means::CommandLine { .. }))
}

fn expected_rate(obs: &Observation, plan: &Plan, setting: &str, pace: Pace) -> u64 {
    let has_default =
        matches!(obs.setting(setting), Fact::Known(Some(value)) if plan.is_default(setting, value));
    let factor = if pace == Pace::Adaptive && has_default { ADAPTIVE_RATE_FACTOR } else { 1 };
    obs.rate(setting).saturating_mul(factor)
}

/// The duration of one step, on the caller's clock.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Seconds {
    pub(super) moving: f64,
    pub(super) other: f64,
}

pub(super) fn total(steps: &[Seconds]) -> SignedDuration {
    let seconds: f64 = steps.iter().map(|step| step.moving + step.other).sum();
    SignedDuration::try_from_secs_f64(seconds.round()).unwrap_or(SignedDuration::MAX)
}

/// Returns `true` if a leaving node has a range of a dropped time-series database that only a new node could
/// take. That copy fails, so the removal stalls until KWDB's garbage collection has deleted the range.
fn must_copy_dropped_range_to_new_node(obs: &Observation, plan: &Plan) -> bool {
    let leaving: Vec<&Node> = plan.change.remove.iter().filter_map(|id| obs.nodes.get(id)).collect();
    let staying: Vec<&Node> =
        obs.of_class(NodeClass::Member).filter(|node| !plan.change.remove.contains(&node.id)).collect();

    let dropped = obs.ranges.known().into_iter().flatten().filter(|range| range.is_dropped_series());
    let mut moving = dropped.filter(|range| leaving.iter().any(|node| node.holds(range)));
    // If every remaining member has the range already, only a new node could take it.
    !plan.change.add.is_empty() && moving.any(|range| staying.iter().all(|node| node.holds(range)))
}

struct Model {
    speed: Speed,
    balance_speed: Speed,
    /// Factor by which emptying a node takes longer than `speed` predicts.
    removal_factor: f64,
    /// See [`seconds_until_repair`].
    until_repair: f64,
    /// See [`Measured::clock`].
    clock: f64,
}

fn seconds_by_step(obs: &Observation, plan: &Plan, moves: &Moves, model: &Model) -> Vec<Seconds> {
    let Model { speed, balance_speed, removal_factor, until_repair, clock } = model;
    let policy = &plan.policy;
    let sampling = policy.sampling_time().as_secs_f64();
    let release = obs.capabilities();
    let expiry = f64::from(release.liveness_expiry_secs());

    // `clock` is the speed of the servers' clocks relative to the caller's. It is 1, except in a simulation.
    let on_servers = |moving: f64, other: f64| Seconds { moving: moving / clock, other: other / clock };

    let mut seconds = vec![Seconds { moving: 0.0, other: COMMAND_SECONDS }];
    let mut emptied = moves.emptied.iter();
    let mut grown = moves.grown.iter();
    let mut spread_between = moves.spread_between.iter();
    let mut follows_stop = false;
    for (index, step) in plan.steps.iter().enumerate() {
        seconds.push(match step {
            Step::Join { .. } => {
                let copying = grown.next().map_or(0.0, |step| speed.seconds(step));
                on_servers(copying, JOIN_SECONDS)
            }
            Step::AwaitEmpty { .. } | Step::AwaitRepair { .. } => {
                let copying = emptied.next().map_or(0.0, |step| removal_factor * speed.seconds(step));
                // A repair waits until every member counts the stores as dead, and copies ranges meanwhile.
                let moving = copying.max(*until_repair);
                // With the admin RPC, the time of the samples begins at the mark of a live node.
                let overlaps = matches!(step, Step::AwaitEmpty { .. }) && !lacks_rpc(obs);
                on_servers(moving, if overlaps { (sampling - moving).max(0.0) } else { sampling })
            }
            Step::AwaitBalance => {
                let spread = spread_between.next().unwrap_or(&moves.spread);
                let copying =
                    seconds_to_balance(balance_speed, spread, moves, balances_series(obs, &plan.request));
                on_servers(copying, 0.0)
            }
            // Nodes that are stopped in a row share the wait for their liveness to expire.
            Step::Stop { .. } if follows_stop => on_servers(0.0, QUIT_SECONDS),
            Step::Stop { node } if plan.may_skip_expiry(index, *node) => {
                let staying_down = policy.stays_down.as_secs_f64().max(GOSSIP_SECONDS / clock);
                Seconds { moving: 0.0, other: QUIT_SECONDS / clock + staying_down }
            }
            Step::Stop { .. } => {
                // On average, a quarter of `expiry` has passed since the last heartbeat.
                let mut stop = on_servers(0.0, QUIT_SECONDS + expiry * 0.75);
                // The node must also stay down for `stays_down`. Add only what exceeds that quarter.
                stop.other += (policy.stays_down.as_secs_f64() - expiry * 0.25 / clock).max(0.0);
                stop
            }
            _ => Seconds::default(),
        });
        follows_stop = matches!(step, Step::Stop { .. });
    }
    seconds
}

/// Estimates the seconds until the new nodes have their share of the ranges. Nudges shorten that, but part of
/// the work may stay with KWDB's slow scanners.
fn seconds_to_balance(speed: &Speed, spread: &Move, moves: &Moves, balances_series: bool) -> f64 {
    let by_scanners_alone = Speed { pace: Pace::Server, ..*speed }.seconds(spread);
    match speed.pace {
        // Time-series ranges cannot be nudged, and these paces nudge no others until they have moved.
        Pace::Tail | Pace::Adaptive if balances_series && moves.unrequested > 0.0 => by_scanners_alone,
        Pace::Server => {
            speed.seconds(&Move { replicas_per_node: spread.replicas_per_node * SCAN_TO_BALANCE, ..*spread })
        }
        Pace::Tail => speed.seconds(spread).max(by_scanners_alone * TAIL_FILL_FRACTION),
        _ => speed.seconds(spread).max(by_scanners_alone * moves.unrequested),
    }
}

/// Returns the seconds until every remaining member starts to replace the replicas of the dead nodes.
fn seconds_until_repair(obs: &Observation, plan: &Plan) -> Fact<f64> {
    if !plan.marks_dead_nodes() {
        return Fact::Known(0.0);
    }

    let current = time_until_dead(obs).known().copied().unwrap_or(LOW_TIME_UNTIL_DEAD);
    let planned = if plan.lowers_dead_time() { current.min(LOW_TIME_UNTIL_DEAD) } else { current };
    if may_wait_for_new_node(obs, &plan.change) {
        // A new node has never heard of the dead stores, so it waits for the whole time.
        return time_until_dead(obs).map(|_| planned.as_secs_f64());
    }

    match (all_aware_from(obs, &plan.gone()), &obs.server_time) {
        // No member has to wait before it counts the stores as dead.
        (Fact::Known(None), _) => Fact::Known(0.0),
        (Fact::Known(Some(aware_from)), Fact::Known(now)) => {
            let saved_by_lower_setting = current - planned;
            let wait = aware_from.duration_since(*now) - saved_by_lower_setting;
            Fact::Known(wait.as_secs_f64().max(0.0))
        }
        (Fact::Unknown(why), _) => Fact::Unknown(why),
        (_, Fact::Unknown(why)) => Fact::Unknown(why.clone()),
    }
}

/// Returns a factor that corrects the estimated time by an earlier scale-in, and a description of that
/// scale-in. If it took 10 minutes where `speed` predicts 5, the factor is 2.
///
/// Ignores removals of far fewer replicas, which mostly measure fixed waits. Also ignores removals that
/// dropped replicas, unless this one does too.
fn correction_from_history(
    speed: &Speed,
    moves: &Moves,
    drops: bool,
    measured: &Measured,
) -> Option<(f64, String)> {
    let copied: f64 = moves.emptied.iter().map(|step| step.replicas).sum();
    if copied <= 0.0 {
        return None;
    }
    let former = measured.former.iter().find(|former| {
        let is_at_least_half_as_large = former.replicas as f64 * 2.0 >= moves.leaving;
        former.pace == speed.pace && (drops || !former.drops) && is_at_least_half_as_large
    })?;

    // Predict the earlier removal by scaling the moves of this one to its size.
    let size_ratio = former.replicas as f64 / moves.leaving;
    // If the earlier removal dropped no replicas, it copied all of them, even if this one drops some.
    let copies_ratio = if former.drops { size_ratio } else { former.replicas as f64 / copied };
    let speed = Speed { hurry_after: hurry_after(former.drops, measured), ..*speed };
    let scale_to_former = |step: &Move| Move {
        replicas: step.replicas * copies_ratio,
        series: step.series * copies_ratio,
        replicas_per_node: step.replicas_per_node * size_ratio,
        ..*step
    };
    let expected: f64 = moves.emptied.iter().map(|step| speed.seconds(&scale_to_former(step))).sum();

    // Convert the duration to the servers' clocks.
    let took = former.took.as_secs_f64() * measured.clock;
    let factor = (took.max(1.0) / expected.max(1.0)).clamp(0.1, 10.0);
    let basis = format!(
        "the removal of {} ({} replicas in {})",
        former.at.strftime("%Y-%m-%d"),
        former.replicas,
        in_words(former.took)
    );
    Some((factor, basis))
}

//! Waits until the other nodes have replaced the replicas of dead nodes whose machines will not come back.
//!
//! Their mark is never cleared meanwhile, because a dead node would count as a member again and the repair
//! would stop. If another member goes down, we stop sending ranges to the replicate queues and wait for it. A
//! dead node that comes back is emptied like any leaving node, but this operation never stops it.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};

use super::leaving_nodes::emptiness::{self, Count, Counts, planned_stores};
use super::vocabulary::names::{name, names, short_names, verb};
use super::vocabulary::sickness;
use super::vocabulary::verdict::{Ctx, Verdict};
use super::vocabulary::view::{describe_missing_nodes, health_queries, remaining_members};
use super::waits::stall;
use crate::execute::event::Look;
use crate::execute::moves::nudge::Moving;
use crate::execute::moves::permission::is_being_copied;
use crate::execute::state::State;
use crate::execute::state::work::{Moves, Removal};
use crate::fact::Fact;
use crate::journal::StopReason;
use crate::observation::gone::{count_as_dead, dead_for_all, is_dead_time_high, seen_alive, unaware};
use crate::observation::health::{needed, range_health};
use crate::observation::zone::ZoneSet;
use crate::observation::{Node, Observation};
use crate::policy::{LOW_TIME_UNTIL_DEAD_TEXT, TIME_UNTIL_DEAD};
use crate::request::Pace;
use crate::rows::{Query, RangeKind, RangeRow};
use crate::topology::{NodeClass, NodeId, RangeId, StoreId};
use crate::util::time::later;
use crate::warning::{Warning, WarningKind};

/// One round of the servers' scanners, plus jitter. The repair may begin this long after a store counts as
/// dead.
const SCANNER_ROUND: SignedDuration = SignedDuration::from_mins(20);
/// Time without progress after which the wait names the member that may be delaying the repair.
const EXPLAIN_IDLE_AFTER: SignedDuration = SignedDuration::from_mins(1);

/// Advises the caller to lower `server.time_until_store_dead`. A member that started after `nodes` died
/// counts their stores as dead only after that time.
pub(super) fn warn_of_high_dead_time(ctx: &mut Ctx<'_>, nodes: &[NodeId]) {
    let Fact::Known(Some(value)) = ctx.obs.setting(TIME_UNTIL_DEAD) else { return };
    let text = format!(
        "a member that started after {} died may not repair its ranges for {value}, and may drop live \
         replicas; run SET CLUSTER SETTING {TIME_UNTIL_DEAD} = '{LOW_TIME_UNTIL_DEAD_TEXT}'; and set it back after \
         the repair",
        names(&ctx.state.ledger, nodes)
    );
    ctx.warn(Warning::new(WarningKind::SlowRepair, text).with_setting(TIME_UNTIL_DEAD));
}

/// Describes the wait for the last member to consider the dead nodes' stores dead. Returns `None` if all
/// members already do.
pub(super) fn describe_last_unaware_member(ctx: &Ctx<'_>, nodes: &[NodeId]) -> Option<String> {
    let known = |(node, until): (NodeId, Fact<Timestamp>)| until.known().map(|until| (*until, node));
    let (until, node) = unaware(ctx.obs, nodes).into_iter().filter_map(known).max()?;
    let now = ctx.obs.server_time.known().unwrap_or(&ctx.at);
    Some(format!(
        "{} to count the stores of {} as dead, in at most {} min ({TIME_UNTIL_DEAD} after its start)",
        name(&ctx.state.ledger, node),
        names(&ctx.state.ledger, nodes),
        until.duration_since(*now).as_mins() + 1
    ))
}

/// Describes the ranges that have no live majority, or the reason why that is unknown.
pub(super) fn majority_problems(ctx: &Ctx<'_>) -> Vec<String> {
    let missing = describe_missing_nodes(ctx);
    if !missing.is_empty() {
        return missing;
    }
    let health = match range_health(ctx.obs, ctx.obs.counted_members(), &BTreeSet::new()) {
        Fact::Known(health) => health,
        Fact::Unknown(why) => return vec![format!("range health is unknown: {why}")],
    };

    let mut lines = Vec::new();
    if !health.unavailable.is_empty() {
        let list = list_first_ranges(ctx, &health.unavailable);
        lines.push(format!("{} ranges have no live majority: {list}", health.unavailable.len()));
    }
    if !health.unmapped.is_empty() {
        let list = list_first_ranges(ctx, &health.unmapped);
        lines.push(format!("{} ranges have a replica on an unknown store: {list}", health.unmapped.len()));
    }
    lines
}

fn list_first_ranges(ctx: &Ctx<'_>, ranges: &[RangeId]) -> String {
    let limit = usize::try_from(ctx.state.policy().list_ranges).unwrap_or(usize::MAX);
    ranges.iter().take(limit).map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Returns a poll that counts the replicas on the dead `nodes`, and reads the health of all ranges if a scan
/// is due.
pub(super) fn build_poll(state: &State, work: &Removal, at: Timestamp, nodes: &[NodeId]) -> Look {
    let mut for_first_gateway = if work.moves.watch.scan_due(at) {
        health_queries().to_vec()
    } else {
        vec![Query::Liveness, Query::Nodes, Query::Stores]
    };
    for_first_gateway.push(Query::Settings(vec![TIME_UNTIL_DEAD.to_owned()]));

    let mut look = emptiness::build_poll(state, work, at, nodes, for_first_gateway);
    let stores = planned_stores(&state.ledger.plan, nodes).into_iter().collect();
    work.moves.query_lease_holders(state, at, stores, &mut look);
    look
}

/// Lets a repair advance while the gone `nodes` cannot be marked yet. Once KWDB counts them as dead, it
/// replaces their replicas even without a mark. So this nudges their ranges then, and reports the progress.
pub(super) fn repair_without_mark(ctx: &mut Ctx<'_>, work: &mut Removal, nodes: &[NodeId]) {
    let stores = planned_stores(&ctx.plan(), nodes);
    let counts = Counts::read(ctx, work, &stores);
    let ranges = Ranges::read(ctx, &stores);

    if count_as_dead(ctx.obs, nodes) {
        let is_hindered = find_hindrance(ctx, nodes, counts.was_asked).is_some();
        request_repairs(ctx, &mut work.moves, nodes, &ranges, &counts, is_hindered);
    }
    if counts.left().is_some() {
        counts.record_progress(ctx, work, nodes);
    }
}

/// Nudges the ranges that have a replica on the gone `nodes`, so that KWDB replaces it. Is done once the
/// members have counted no such replica several times in a row.
pub(super) fn decide(ctx: &mut Ctx<'_>, work: &mut Removal, nodes: &[NodeId]) -> Verdict {
    if let Some(verdict) = emptiness::block_unless_marked(ctx, work, nodes) {
        return verdict;
    }
    note_returned(ctx, nodes);

    let stores = planned_stores(&ctx.plan(), nodes);
    let counts = Counts::read(ctx, work, &stores);
    let hindered = report_hindrance(ctx, nodes, counts.was_asked);
    let ranges = if counts.was_asked { Ranges::read(ctx, &stores) } else { Ranges::default() };
    request_repairs(ctx, &mut work.moves, nodes, &ranges, &counts, hindered.is_some());

    let server_time = match counts.record_progress(ctx, work, nodes) {
        Count::Skipped => {
            let waiting = stall::wait_for_replicas(ctx, &work.moves, nodes, work.moves.watch.left());
            return hindered.map_or(waiting, Verdict::Wait);
        }
        Count::Failed(verdict) => return verdict,
        Count::Left(left) => {
            return wait_unless_stalled(ctx, &mut work.moves, left, nodes, &ranges, hindered);
        }
        Count::Zero(server_time) => server_time,
    };

    // The nodes are empty, but ranges may still have more replicas than the smaller cluster needs. In a
    // scale-in the guard waits for them to be dropped. A repair has no guard, so it waits here.
    let is_stalled = work.moves.watch.idle(ctx.at) >= ctx.state.policy().stall_after;
    if !ranges.surplus.is_empty() && !is_stalled {
        work.samples.reset();
        let what = format!("{} ranges to drop replicas that they no longer need", ranges.surplus.len());
        return Verdict::Wait(hindered.unwrap_or(what));
    }

    let samples = match counts.confirm(ctx, work, nodes, server_time) {
        Ok(samples) => samples,
        Err(verdict) => return verdict,
    };
    ctx.detail(work.moves.nudges.summary());
    let list = short_names(&ctx.state.ledger, nodes);
    let members = ctx.state.views_needed();
    Verdict::Done(format!(
        "every replica of {list} has been replaced ({members} members confirmed it {samples} times)"
    ))
}

/// The ranges that matter to a repair, from a poll that listed all ranges.
#[derive(Default)]
struct Ranges {
    /// Ranges with a replica on a dead node.
    on_dead: Vec<RangeRow>,
    /// Ranges with more voters than they now need, on any nodes. While there are any, KWDB may remove a live
    /// replica.
    surplus: BTreeSet<RangeId>,
    /// Those of `on_dead` that need a copy which no member can take.
    without_receiver: BTreeSet<RangeId>,
    being_copied: BTreeSet<RangeId>,
}

impl Ranges {
    /// Classifies the ranges of a poll. `stores` are those of the dead nodes. Empty if ranges or zones are
    /// unknown.
    fn read(ctx: &Ctx<'_>, stores: &BTreeSet<StoreId>) -> Self {
        let Fact::Known(rows) = &ctx.obs.ranges else { return Self::default() };
        let Fact::Known(zones) = &ctx.obs.zones else { return Self::default() };
        let zones = ZoneSet::build(zones);
        let members = ctx.obs.counted_members();
        let gone = ctx.state.ledger.plan.gone();

        let mut ranges = Self::default();
        for range in rows {
            let is_on_dead = range.replicas.iter().chain(&range.learners).any(|store| stores.contains(store));
            if is_on_dead {
                ranges.on_dead.push(range.clone());
            }
            if is_being_copied(ctx.obs, &gone, range) {
                ranges.being_copied.insert(range.range_id);
            }

            let needs_copy = range.replicas.iter().any(|store| stores.contains(store));
            if has_surplus_voters(range, &zones, members) {
                ranges.surplus.insert(range.range_id);
            } else if needs_copy && ctx.obs.of_class(NodeClass::Member).all(|node| node.holds(range)) {
                ranges.without_receiver.insert(range.range_id);
            }
        }
        ranges
    }

    /// Returns the ranges with a replica on a dead node, without any learners that are only on dead nodes. A
    /// learner counts as a copy in progress, and those would never finish.
    fn without_dead_learners(&self) -> Vec<RangeRow> {
        let mut ranges = self.on_dead.clone();
        for range in &mut ranges {
            // If a range has learners but is not being copied, they are all on dead nodes.
            if !self.being_copied.contains(&range.range_id) {
                range.learners.clear();
            }
        }
        ranges
    }

    /// Returns the ranges to nudge in a repair: those with more replicas than they need (`surplus`), and
    /// those with a replica on a dead node that a member can take. Skips ranges that are being copied.
    /// `are_all_aware` says that every member counts the dead nodes' stores as dead.
    fn to_send(&self, rows: &[RangeRow], are_all_aware: bool) -> Vec<RangeId> {
        let is_idle = |range: &&RangeRow| !self.being_copied.contains(&range.range_id);
        let surplus = rows.iter().filter(|range| self.surplus.contains(&range.range_id));
        let mut ready: Vec<&RangeRow> = surplus.filter(is_idle).collect();

        // While a relational range has surplus replicas, nudge only the ranges with a surplus. The others are
        // not kept waiting for what could take long: a member that does not count the stores as dead yet, or
        // surplus time-series ranges, which may be left to KWDB's scanner.
        if !are_all_aware || !ready.iter().any(|range| range.kind == RangeKind::Relational) {
            let others = self.on_dead.iter().filter(|range| !self.surplus.contains(&range.range_id));
            let others = others.filter(|range| !self.without_receiver.contains(&range.range_id));
            ready.extend(others.filter(is_idle));
        }
        // Relational ranges come first, and those of dropped time-series databases last.
        ready.sort_by_key(|range| (range.kind != RangeKind::Relational, range.is_dropped_series()));
        ready.iter().map(|range| range.range_id).collect()
    }
}

fn has_surplus_voters(range: &RangeRow, zones: &ZoneSet, members: usize) -> bool {
    let Fact::Known(zone) = zones.candidates(range) else { return false };
    usize::try_from(needed(zone.max, members)).is_ok_and(|most| range.replicas.len() > most)
}

/// Nudges the ranges that must replace a replica on the gone `nodes`, or drop a surplus one. Nudges nothing
/// while the repair is `hindered` by an unhealthy member or a range without a quorum.
fn request_repairs(
    ctx: &mut Ctx<'_>,
    moves: &mut Moves,
    nodes: &[NodeId],
    ranges: &Ranges,
    counts: &Counts,
    hindered: bool,
) {
    let rows = ctx.obs.ranges.known().map_or(&[][..], Vec::as_slice);
    let unaware_stores = stores_of_unaware_members(ctx.obs, nodes);
    if hindered {
        moves.to_request.clear();
    } else if counts.was_asked {
        moves.to_request = ranges.to_send(rows, unaware_stores.is_empty());
        moves.only_drops = moves.to_request.iter().all(|range| ranges.surplus.contains(range));
        let on_dead = ranges.on_dead.iter().map(|range| range.range_id);
        moves.need_aware_holder = on_dead.filter(|range| ranges.surplus.contains(range)).collect();
    }

    let pace = if hindered { Pace::Server } else { ctx.state.ledger.plan.removal_pace() };
    let moving = Moving {
        pace,
        left: counts.left().unwrap_or(moves.watch.left()),
        watch: &moves.watch,
        leaving: &[],
        filling: &[],
        only_drops: moves.only_drops,
        wanted: &|row| {
            // A member that started after the nodes died may not count their stores as dead yet (it is
            // "unaware"). As the lease holder of a range with too many replicas, it would drop a live one.
            let is_holder_aware = row.lease_store.is_some_and(|store| !unaware_stores.contains(&store));
            let range = &row.range.range_id;
            let is_safe = is_holder_aware || !moves.need_aware_holder.contains(range);
            moves.to_request.contains(range) && is_safe
        },
    };
    ctx.send(|sender| moves.nudges.send_due(sender, &moving));
}

/// Returns the stores of the members that may not count the `gone` nodes' stores as dead yet.
fn stores_of_unaware_members(obs: &Observation, gone: &[NodeId]) -> BTreeSet<StoreId> {
    let members = unaware(obs, gone).into_iter().filter_map(|(id, _)| obs.nodes.get(&id));
    members.flat_map(|member| member.stores.keys().copied()).collect()
}

fn is_any_on_unaware_member(obs: &Observation, ranges: &[RangeRow], gone: &[NodeId]) -> bool {
    let stores = stores_of_unaware_members(obs, gone);
    ranges.iter().flat_map(|range| &range.replicas).any(|store| stores.contains(store))
}

/// Warns if another member is unhealthy or ranges have lost their quorum, and returns the text of a wait for
/// that to pass. Returns `None` if neither holds the repair up.
fn report_hindrance(ctx: &mut Ctx<'_>, nodes: &[NodeId], has_read_ranges: bool) -> Option<String> {
    let first = find_hindrance(ctx, nodes, has_read_ranges)?;
    let text = format!(
        "{first}, so the repair continues at KWDB's own pace; if a member does not come back, add a new \
         host. {} {} marked",
        names(&ctx.state.ledger, nodes),
        verb(nodes, "stays", "stay"),
    );
    ctx.warn(Warning::new(WarningKind::NodeDown, text));
    Some(format!("the other members to be healthy: {first}"))
}

/// Describes the first problem that holds up the repair of `nodes`: an unhealthy member, or ranges without a
/// majority.
fn find_hindrance(ctx: &Ctx<'_>, nodes: &[NodeId], has_read_ranges: bool) -> Option<String> {
    let mut why = problems_of_other_members(ctx, nodes);
    if has_read_ranges {
        why.extend(majority_problems(ctx));
    }
    why.into_iter().next()
}

/// Describes the members that are down, draining or not live, and the nodes that the gateway does not know.
fn problems_of_other_members(ctx: &Ctx<'_>, nodes: &[NodeId]) -> Vec<String> {
    let others = remaining_members(ctx).filter(|node| !nodes.contains(&node.id));
    others.filter_map(|node| describe_if_unhealthy(ctx, node)).chain(describe_missing_nodes(ctx)).collect()
}

fn describe_if_unhealthy(ctx: &Ctx<'_>, node: &Node) -> Option<String> {
    let name = name(&ctx.state.ledger, node.id);
    match (node.class, node.is_healthy(), &node.draining) {
        (NodeClass::Dead, ..) => Some(sickness::describe(ctx, &[node.id])),
        (_, _, Fact::Known(true)) => Some(format!("{name} is draining")),
        (_, Fact::Known(true), _) => None,
        (_, Fact::Known(false), _) => Some(format!("{name} is not live")),
        (_, Fact::Unknown(why), _) => Some(format!("{name}: {why}")),
    }
}

fn note_returned(ctx: &mut Ctx<'_>, nodes: &[NodeId]) {
    let back: BTreeSet<NodeId> = seen_alive(ctx.obs, nodes).into_iter().map(|(id, _)| id).collect();
    for id in back {
        let text = format!(
            "{} was stated to be gone, but is running again: it stays marked, and KWDB moves its replicas \
             elsewhere. Stop it yourself when it is empty",
            name(&ctx.state.ledger, id)
        );
        ctx.warn(Warning::new(WarningKind::NodeReturned, text).with_node(id));
    }
}

/// Waits while the remaining replicas are being replaced. If they stall, stops the operation with an
/// explanation.
///
/// `hindered` describes a problem of the other members that holds the repair up. An unaware member is one
/// that does not count the dead nodes' stores as dead yet.
fn wait_unless_stalled(
    ctx: &mut Ctx<'_>,
    moves: &mut Moves,
    left: u64,
    nodes: &[NodeId],
    ranges: &Ranges,
    hindered: Option<String>,
) -> Verdict {
    let limit = ctx.state.policy().stall_after;
    moves.watch.record_copies(ctx.at, ctx.plan().capabilities(), &ranges.without_dead_learners());
    let idle = moves.watch.idle(ctx.at);

    // Most repairs finish before the last member considers the stores dead, so mention that member only when
    // replicas have stopped moving.
    let is_idle = idle >= EXPLAIN_IDLE_AFTER.min(limit / 2);
    let waits_for_unaware_member = is_idle && is_any_on_unaware_member(ctx.obs, &ranges.on_dead, nodes);
    if waits_for_unaware_member && is_dead_time_high(ctx.obs) {
        warn_of_high_dead_time(ctx, nodes);
    }

    let unaware = if waits_for_unaware_member { describe_last_unaware_member(ctx, nodes) } else { None };
    let waiting = match hindered.clone().or(unaware) {
        Some(why) => Verdict::Wait(format!("{why}; replicas left: {left}")),
        None => stall::wait_for_replicas(ctx, moves, nodes, left),
    };

    // This is no stall yet if a member starts its repairs only once it considers the stores dead.
    let may_begin_later = match (dead_for_all(ctx.obs, nodes), &ctx.obs.server_time) {
        (Fact::Known(dead), Fact::Known(now)) => later(dead, SCANNER_ROUND) > *now,
        _ => idle < limit.saturating_mul(2),
    };
    // Copies that keep failing show that the repair has begun.
    let has_begun = moves.watch.copies().keep_failing();
    let awaits_beginning = may_begin_later && !has_begun && hindered.is_none();
    if idle < limit || awaits_beginning {
        return waiting;
    }

    let verdict = stall::stop_with_diagnosis(ctx, moves, left, nodes, &ranges.on_dead, "been replaced");
    let Verdict::Stop(mut stopped) = verdict else { return verdict };
    if let Some(why) = hindered {
        stopped.reason = StopReason::GateClosed;
        stopped.message = format!("timed out after {limit:#} while waiting for {why}");
    }
    let what = "if another member stays down, add a new host and remove all dead nodes in one request";
    stopped.next.push(what.to_owned());
    Verdict::Stop(stopped)
}

/// Returns a wait or a stop if a removed node is running again. It has no replicas, and the user has to stop
/// it.
pub(super) fn block_if_running_again(ctx: &Ctx<'_>) -> Option<Verdict> {
    let gone = ctx.state.ledger.plan.gone();
    let sightings = seen_alive(ctx.obs, &gone);
    let (id, _) = sightings.first()?;
    let name = name(&ctx.state.ledger, *id);
    let waiting = format!("{name} to stop: it is empty and marked, but running again");

    // A node that has just been stopped still counts as live for a moment.
    if ctx.at.duration_since(ctx.entered()) < ctx.state.policy().act_deadline {
        return Some(Verdict::Wait(waiting));
    }
    Some(Verdict::stop_with(
        StopReason::GateClosed,
        format!("{name} is removed, but running again; stop it yourself"),
        sightings.iter().map(|(id, gateway)| format!("{id} is alive according to {gateway}")).collect(),
        vec!["stop its process and disable what starts it, then resume the operation".to_owned()],
    ))
}

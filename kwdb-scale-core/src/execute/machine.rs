//! The state machine, which turns events into effects. It uses no async code, no clock and no I/O.
//!
//! Each step is a small reconciler: it polls, evaluates the fresh facts, and then acts, waits or finishes.
//! Every decision starts from the current facts, so resuming after a crash needs no special code: the journal
//! is replayed, and the current step polls again.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};

use super::ending::{Course, Halt};
use super::event::{Effect, Event, Looked, Order, Progress};
use super::state::{Stage, State, scan_pause};
use super::steps::names::name;
use super::steps::verdict::{self, Ctx, Verdict};
use super::steps::{self, hook, limits};
use super::summary;
use super::work::{Removal, Work};
use crate::fact::Fact;
use crate::hook::Hook;
use crate::journal::{Act, ActResult, Cancel, End, Record, StopReason, Stopped};
use crate::observation::Observation;
use crate::plan::Step;
use crate::ports::Gateway;
use crate::rows::Query;
use crate::time::later;
use crate::topology::{Address, NodeId};

/// Handles one event, and returns the new state and the effects.
///
/// `at` is the current time on the caller's clock. Perform the effects in order. If the last one is a poll,
/// an action or a sleep, pass its result as the next event. The operation has ended when
/// [`Ledger::ended`](super::Ledger::ended) is set.
pub fn step(state: &State, at: Timestamp, event: Event) -> (State, Vec<Effect>) {
    let mut next = state.clone();
    let effects = step_on(&mut next, at, event);
    (next, effects)
}

/// Like [`step`], but updates the state in place.
pub(super) fn step_on(next: &mut State, at: Timestamp, event: Event) -> Vec<Effect> {
    let mut effects = Vec::new();
    if next.ledger.ended.is_some() {
        return effects;
    }
    accept_suspension(next, at, &mut effects);
    match event {
        Event::Start => {
            let stage = next.stage;
            next.enter(stage, at);
            announce(next, &mut effects);
            look(next, at, &mut effects);
        }
        Event::Woke => look(next, at, &mut effects),
        Event::Looked(looked) => judge(next, at, &looked, &mut effects),
        Event::Acted(result) => {
            let step = next.ledger.cursor;
            next.pacing.acted_at = Some(at);
            next.work.acted();
            if matches!(result, ActResult::Failed { .. }) {
                next.pacing.tries += 1;
                next.pacing.failing_since.get_or_insert(at);
            }
            rest_after(next, at, &result);
            next.record(Record::Outcome { step, result }, &mut effects);
            look(next, at, &mut effects);
        }
        Event::Cancel(Cancel::Leave) => halt(next, at, Halt::Stop, &mut effects),
        Event::Cancel(Cancel::Undo) => undo(next, at, &mut effects),
    }
    effects
}

/// Journals a suspension as soon as it is due, because the safe point for it may be minutes away.
fn accept_suspension(state: &mut State, at: Timestamp, effects: &mut Vec<Effect>) {
    match state.ending.course {
        Course::Pause { since: None } => state.ending.course = Course::Pause { since: Some(at) },
        Course::PauseAt(due) if due <= at => {
            state.ending.course = Course::Pause { since: Some(at) };
            state.record(Record::SuspensionDue, effects);
        }
        _ => {}
    }
}

/// Avoids a gateway for a while if an action through it failed with a transient error.
fn rest_after(state: &mut State, at: Timestamp, result: &ActResult) {
    if let ActResult::Failed { kind, .. } = result
        && kind.is_transient()
        && let Some(address) = state.pacing.acted_via.clone()
    {
        state.rest(address, at);
    }
}

fn announce(state: &State, effects: &mut Vec<Effect>) {
    if state.stage == Stage::Step && state.step_at_hand().is_some() {
        effects.push(Effect::Notify(Progress::StepStarted {
            step: state.ledger.cursor + 1,
            of: state.ledger.plan.steps.len(),
            what: state.ledger.plan.describe(state.ledger.cursor),
        }));
    }
}

pub(super) fn shut_down(state: &mut State, at: Timestamp) -> Vec<Effect> {
    let mut effects = Vec::new();
    if state.ledger.ended.is_none() {
        accept_suspension(state, at, &mut effects);
        halt(state, at, Halt::Shutdown, &mut effects);
    }
    effects
}

fn halt(state: &mut State, at: Timestamp, halt: Halt, effects: &mut Vec<Effect>) {
    let is_first = state.ending.halt.replace(halt).is_none();
    if is_first && steps::guard::is_needed(state) {
        return look(state, at, effects);
    }

    let stopped = match halt {
        Halt::Shutdown => {
            Stopped::new(StopReason::Shutdown, "its process is shutting down; nothing was undone")
        }
        Halt::Stop => {
            state.record(Record::CancelAsked { how: Cancel::Leave }, effects);
            Stopped::new(StopReason::Cancelled, "on request; nothing was undone")
        }
    };
    stop(state, stopped, effects);
}

fn undo(state: &mut State, at: Timestamp, effects: &mut Vec<Effect>) {
    if let Some(halt) = &mut state.ending.halt {
        *halt = Halt::Stop;
    }
    if !state.ending.is_undoing() {
        state.record(Record::CancelAsked { how: Cancel::Undo }, effects);
        state.ending.course = Course::Undo;
        state.enter(Stage::Undo, at);
    }
    look(state, at, effects);
}

/// Records the end of the hook that was running.
pub(super) fn hook_ended(state: &mut State, result: Result<(), String>) -> Vec<Effect> {
    let mut effects = Vec::new();
    if state.ledger.ended.is_some() || state.run.hooks.is_empty() {
        return effects;
    }
    let (hook, node) = state.run.hooks.remove(0);
    state.record(Record::HookEnded { hook, node, error: result.err() }, &mut effects);
    if state.stage == Stage::Step && state.ledger.plan.request.operation.is_gone() {
        let failure = state.ledger.hook(hook, node).and_then(|run| hook::failure(&state.ledger, run));
        effects.extend(failure.map(|text| Effect::Notify(Progress::Note { text })));
    }
    effects
}

fn start_hook(state: &mut State, at: Timestamp, hook: Hook, node: NodeId, effects: &mut Vec<Effect>) {
    state.record(Record::HookStarted { hook, node }, effects);
    state.pacing.hooks.insert((hook, node));
    state.run.hooks.push((hook, node));
    state.run.finishing.extend((hook == Hook::Leaving).then_some(node));
    look(state, at, effects);
}

/// Sleeps until the running hook has ended. The hook has its own deadline.
fn await_hook(state: &mut State, at: Timestamp, effects: &mut Vec<Effect>) {
    let Some((hook, node)) = state.run.hooks.first().copied() else { return look(state, at, effects) };
    let (waiting_for, until) =
        (format!("the {hook} hook for {}", name(&state.ledger, node)), later(at, state.policy().poll));
    state.run.awaits_hook = true;
    effects.push(Effect::Notify(Progress::Waiting { waiting_for: waiting_for.clone(), until }));
    effects.push(Effect::Sleep { until, waiting_for });
}

/// Ends the run. The evidence of a stop that can be resumed includes what the operation has changed.
pub(super) fn stop(state: &mut State, mut stopped: Stopped, effects: &mut Vec<Effect>) {
    if !stopped.reason.is_final() {
        stopped
            .evidence
            .extend(state.ledger.standing(stopped.reason).into_iter().chain(summary::certificates(state)));
    }
    end(state, End::Stopped(stopped), effects);
}

fn end(state: &mut State, end: End, effects: &mut Vec<Effect>) {
    state.record(Record::Ended { end: end.clone() }, effects);
    effects.push(Effect::Notify(Progress::Ended { end }));
}

fn look(state: &mut State, at: Timestamp, effects: &mut Vec<Effect>) {
    if state.ledger.ended.is_some() {
        return;
    }
    state.run.awaits_hook = false;
    if state.stage == Stage::Step && state.step_at_hand().is_none() && state.run.interrupted_hooks.is_empty()
    {
        if !state.run.hooks.is_empty() {
            return await_hook(state, at, effects);
        }
        let mut notes = state.ledger.notes.clone();
        notes.append(&mut state.run.shares);
        notes.extend(state.ledger.failed_hooks());
        notes.extend(state.ledger.plan.never_again());
        notes.extend(state.ledger.stream_gaps.iter().map(ToString::to_string));
        return end(state, End::Done(notes), effects);
    }
    let mut look = steps::look(state, at);
    look.begun.extend(steps::interrupted::look(state, at));
    let via = state.gateways(at).first().map(|gateway| gateway.sql_address.clone());
    state.run.requests.add_to(&mut look, at, via.as_ref());
    // A failed query skips the later queries to its gateway, so the optional ones come last.
    look.asks.sort_by_key(|(_, query)| {
        matches!(query, Query::Abandoned | Query::Moves { .. } | Query::StoredSettings(_) | Query::Blocks(_))
    });
    look.longest_scan = state.run.longest_scan;
    effects.push(Effect::Look(look));
}

/// Builds the observation of a poll.
pub(super) fn observation(state: &State, looked: &Looked) -> Observation {
    let primary = answered(looked)
        .or_else(|| looked.replies.first().map(|r| r.gateway.clone()))
        .unwrap_or_else(|| Address::new("(no gateway)"));
    let mut obs = Observation::build(&primary, &looked.replies, looked.hosts.clone());
    obs.authority.clone_from(&looked.authority);
    obs.means.clone_from(&looked.means);
    obs.owned.clone_from(&looked.owned);
    if state.stage == Stage::Preflight {
        state.run.displaced.iter().for_each(|other| other.assume_gave_way(&mut obs));
    }
    obs
}

fn judge(state: &mut State, at: Timestamp, looked: &Looked, effects: &mut Vec<Effect>) {
    note_gateways(state, at, looked);
    state.pacing.scan_took = looked.scan_took;
    state.run.longest_scan = state.run.longest_scan.max(looked.scan_took);
    state.pacing.wake = None;
    effects
        .extend(state.run.requests.answered(at, looked).map(|text| Effect::Notify(Progress::Note { text })));
    match sight(state, at, looked) {
        Sight::Enough => {}
        Sight::AskOthers => return look(state, at, effects),
        Sight::Blind(stopped) => return stop(state, stopped, effects),
    }
    let (obs, assessment) = match state.run.checked.take() {
        Some(checked) => (checked.0, Some(checked.1)),
        None => (observation(state, looked), None),
    };
    state.roster.update(&state.ledger, &obs);
    state.run.requests.expire(at, &obs);
    let (mut notify, mut records) = (Vec::new(), Vec::new());
    let mut work = std::mem::take(&mut state.work);
    let verdict = {
        let mut ctx = Ctx {
            at,
            state: &mut *state,
            looked,
            obs: &obs,
            assessment,
            notify: &mut notify,
            records: &mut records,
        };
        steps::interrupted::judge(&mut ctx).unwrap_or_else(|| steps::judge(&mut ctx, &mut work))
    };
    state.work = work;
    effects.extend(notify.into_iter().map(Effect::Notify));
    for record in records {
        state.record(record, effects);
    }
    if !matches!(verdict, Verdict::Again | Verdict::Wait(_) | Verdict::Moving(_)) {
        state.run.requests.withdraw();
    }
    if let Some(requested) = state.ending.halt
        && may_leave(state, &verdict)
    {
        return halt(state, at, requested, effects);
    }
    if state.ending.is_pausing() {
        if steps::suspend::is_possible(state, &verdict, at) {
            if let Verdict::Stop(stopped) = verdict {
                effects
                    .push(Effect::Notify(Progress::Note { text: format!("warning: {}", stopped.message) }));
            }
            state.run.requests.withdraw();
            state.record(Record::Suspending { since: at }, effects);
            state.enter(Stage::Suspend, at);
            return look(state, at, effects);
        }
        let text = "pausing as soon as no range is dropping replicas, no hook runs, and no node is being drained or stopped";
        if state.stage == Stage::Step
            && matches!(verdict, Verdict::Wait(_) | Verdict::Moving(_) | Verdict::AwaitHook)
            && state.pacing.said.insert(text.to_owned())
        {
            effects.push(Effect::Notify(Progress::Note { text: text.to_owned() }));
        }
    }
    match verdict {
        Verdict::Again => look(state, at, effects),
        Verdict::Wait(waiting_for) => {
            state.pacing.reason = None;
            let waiting_for = outage(state, looked).unwrap_or(waiting_for);
            wait(state, at, waiting_for, effects);
        }
        Verdict::Moving(reason) => {
            if state.pacing.reason.replace(reason.clone()).as_ref() != Some(&reason) {
                effects.push(Effect::Notify(Progress::WaitReason { reason: reason.clone() }));
            }
            wait(state, at, reason.to_string(), effects);
        }
        Verdict::Unfit(why) => unfit(state, at, why, effects),
        Verdict::Act(Act::Mark { nodes }) if needs_recheck(state, &obs, &nodes) => {
            state.enter(Stage::Recheck, at);
            look(state, at, effects);
        }
        Verdict::Act(act) => order(state, at, act, effects),
        Verdict::StartHook(hook, node) => start_hook(state, at, hook, node, effects),
        Verdict::AwaitHook => await_hook(state, at, effects),
        Verdict::Done(_) if state.stage == Stage::Undo && !state.run.hooks.is_empty() => {
            await_hook(state, at, effects)
        }
        Verdict::Yield(to) => {
            state.record(Record::Yielded { to }, effects);
            state.ending.course = Course::Undo;
            state.enter(Stage::Undo, at);
            look(state, at, effects);
        }
        Verdict::Stop(stopped) => stop(state, stopped, effects),
        Verdict::Done(note) => done(state, at, note, effects),
    }
}

fn needs_recheck(state: &State, obs: &Observation, nodes: &[NodeId]) -> bool {
    let is_marked = |id| obs.nodes.get(id).is_some_and(|node| node.decommissioning == Fact::Known(true));
    state.run.is_resumed && !state.run.is_rechecked && !nodes.iter().all(is_marked)
}

/// Returns `true` if a requested stop can take effect now: no quorum needs guarding, or an action other than
/// a recommission is next.
fn may_leave(state: &State, verdict: &Verdict) -> bool {
    match verdict {
        Verdict::Stop(_) => false,
        Verdict::Act(act) => !matches!(act, Act::Recommission { .. }),
        _ => !steps::guard::is_needed(state),
    }
}

enum Sight {
    /// Enough members answered, or it is too early to give up.
    Enough,
    /// Too few members answered, but others can be asked at once.
    AskOthers,
    /// Too few members have answered for the policy's stall time.
    Blind(Stopped),
}

fn sight(state: &mut State, at: Timestamp, looked: &Looked) -> Sight {
    let asked: BTreeSet<&Address> = looked.replies.iter().map(|r| &r.gateway).collect();
    let asked = state.members().into_iter().filter(|g| asked.contains(&g.sql_address)).count();
    let needed = state.views_needed().min(asked);
    let answers =
        |g: &&Gateway| looked.replies.iter().any(|r| r.gateway == g.sql_address && r.result.is_ok());
    let answered = state.members().into_iter().filter(answers).count();
    if answered >= needed {
        state.run.blind_since = None;
        return Sight::Enough;
    }
    let rested = state.rested_gateways(at).count();
    if rested >= needed {
        return Sight::AskOthers;
    }
    let since = *state.run.blind_since.get_or_insert(at);
    let limit = state.policy().stall_after;
    if at.duration_since(since) < limit {
        return Sight::Enough;
    }
    let evidence = looked.replies.iter().filter_map(|r| r.result.as_ref().err().cloned()).collect();
    Sight::Blind(Stopped {
        reason: StopReason::GateClosed,
        message: format!("fewer than {needed} remaining members have answered for {limit:#}"),
        evidence,
        next: Vec::new(),
    })
}

/// Describes the wait if no member answers. The step's own reason would hide that.
fn outage(state: &State, looked: &Looked) -> Option<String> {
    let since = state.run.blind_since.filter(|_| answered(looked).is_none())?;
    let errors: BTreeMap<&Address, &String> = looked
        .replies
        .iter()
        .rev()
        .filter_map(|reply| Some((&reply.gateway, reply.result.as_ref().err()?)))
        .collect();
    let errors: Vec<String> = errors
        .iter()
        .map(|(at, why)| if why.contains(at.as_str()) { (*why).clone() } else { format!("{at}: {why}") })
        .collect();
    let suspect = match state.step_at_hand() {
        Some(Step::Join { host, .. }) if state.ledger.started.contains(host) => {
            format!("; a node was just started on host {host}, so stop that node first")
        }
        _ => String::new(),
    };
    Some(format!(
        "a member to answer: none has since {}, so clients are probably affected ({}){suspect}",
        since.strftime("%H:%M:%S UTC"),
        errors.join("; ")
    ))
}

/// Avoids each gateway for a while if all its queries failed, and clears the backoff of the others.
fn note_gateways(state: &mut State, at: Timestamp, looked: &Looked) {
    let asked: BTreeSet<&Address> = looked.replies.iter().map(|r| &r.gateway).collect();
    for gateway in asked {
        let silent = looked.replies.iter().filter(|r| r.gateway == *gateway).all(|r| r.result.is_err());
        if silent && state.members().iter().any(|g| g.sql_address == *gateway) {
            state.rest(gateway.clone(), at);
        } else {
            state.run.resting.remove(gateway);
        }
    }
}

fn answered(looked: &Looked) -> Option<Address> {
    looked.replies.iter().find(|r| r.result.is_ok()).map(|r| r.gateway.clone())
}

/// Pause between polls when the leaving nodes are almost empty.
const NEAR_THE_END: SignedDuration = SignedDuration::from_millis(500);
/// The shortest pause.
const LEAST_PAUSE: SignedDuration = SignedDuration::from_millis(20);

fn wait(state: &mut State, at: Timestamp, waiting_for: String, effects: &mut Vec<Effect>) {
    let entered = *state.pacing.entered.get_or_insert(at);
    let limit = match state.stage {
        Stage::Step => limits::deadline(state),
        _ => state.policy().join_deadline,
    };
    // Allow extra time for interrupted actions to end.
    let limit = limit.saturating_add(steps::interrupted::extra_time(state));
    if at >= later(entered, limit) {
        let message = format!("timed out after {limit:#} while waiting for {waiting_for}");
        let mut stopped = Stopped::new(StopReason::Deadline, message);
        if let (Work::Join(work), Some(Step::Join { host, .. })) = (&state.work, state.step_at_hand())
            && !work.started.log.is_empty()
        {
            stopped.evidence.clone_from(&work.started.log);
            stopped.next.push(format!(
                "read logs/kwbase.log in the first store on host {host}, and fix the cause; to undo the operation, stop that node first"
            ));
        }
        return stop(state, stopped, effects);
    }
    if state.run.requests.has_due() {
        return look(state, at, effects);
    }
    // Scans of the meta ranges may take at most a tenth of the time. The steps that empty nodes space their
    // own scans, so they poll more often with cheap queries, and faster still near the end.
    let poll = state.policy().poll;
    let counting =
        |removal: &Removal| if removal.moves.watch.ends_soon(poll) { poll.min(NEAR_THE_END) } else { poll };
    let pause = match &state.work {
        Work::Empty(_) if !state.ledger.withdrawn.is_empty() => poll.max(scan_pause(state)),
        Work::Empty(work) if !work.guard.is_over => poll.min(NEAR_THE_END),
        Work::Empty(work) => counting(&work.removal),
        Work::Repair(removal) => counting(removal),
        _ => poll.max(scan_pause(state)),
    };
    let pause = match state.pacing.wake {
        Some(wake) => pause.min(wake.duration_since(at)).max(LEAST_PAUSE),
        None => pause,
    };
    // Never sleep past the deadline.
    let until = later(at, pause).min(later(entered, limit));
    let until = state.ending.pause_time().filter(|due| at < *due).map_or(until, |due| due.min(until));
    effects.push(Effect::Notify(Progress::Waiting { waiting_for: waiting_for.clone(), until }));
    effects.push(Effect::Sleep { until, waiting_for });
}

/// Returns to the preflight because the cluster is unhealthy before the first action. If a node has just
/// died, the preflight reports it as a change from the plan once its liveness has expired.
fn unfit(state: &mut State, at: Timestamp, why: Vec<String>, effects: &mut Vec<Effect>) {
    let since = *state.run.unfit_since.get_or_insert(at);
    let limit = state.policy().stall_after;
    let first = why.first().cloned().unwrap_or_default();
    if at.duration_since(since) >= limit {
        let stopped = Stopped {
            reason: StopReason::Refused,
            message: format!("could not start within {limit:#}: {first}; nothing was done"),
            evidence: why,
            next: vec!["fix the listed problems, then make a new plan".to_owned()],
        };
        return stop(state, stopped, effects);
    }
    state.enter(Stage::Preflight, at);
    wait(state, at, format!("the cluster to be healthy before the start: {first}"), effects);
}

fn order(state: &mut State, at: Timestamp, act: Act, effects: &mut Vec<Effect>) {
    let mut gateways = state.gateways(at).into_iter().cloned();
    let Some(via) = gateways.next() else {
        let stopped =
            Stopped::new(StopReason::GateClosed, "the plan has no remaining member to work through");
        return stop(state, stopped, effects);
    };
    let also = gateways.next().filter(|_| matches!(act, Act::Confirm { .. }));
    let deadline = limits::act_deadline(state, &act);
    let (mut certify, mut target) = (None, None);
    match &act {
        Act::Drain { node } | Act::Stop { node } => {
            state.run.finishing.insert(*node);
            target = state.stop_target(*node, at);
        }
        Act::Certify { job } | Act::RestoreCertificates { job } | Act::CleanCertificates { job } => {
            certify = Some(steps::certify::job(state, at, job));
        }
        Act::Recommission { .. } => state.run.is_rechecked = false,
        _ => {}
    }
    state.run.over.retain(|(a, _)| *a != act);
    state.pacing.quiet.retain(|(a, _)| *a != act);
    let step = state.ledger.cursor;
    state.record(Record::Intent { step, act: act.clone() }, effects);
    if state.ledger.ended.is_some() {
        return;
    }
    state.pacing.reason = None;
    state.pacing.acted_via = Some(via.sql_address.clone());
    effects.push(Effect::Notify(Progress::Acting { act: act.clone() }));
    effects.push(Effect::Act(Box::new(Order { act, via, also, target, certify, deadline })));
}

fn done(state: &mut State, at: Timestamp, note: String, effects: &mut Vec<Effect>) {
    match state.stage {
        Stage::Preflight | Stage::Suspend | Stage::Continue => {
            state.record(
                if state.stage == Stage::Preflight { Record::Admitted } else { Record::Continued },
                effects,
            );
            effects.push(Effect::Notify(Progress::Note { text: note }));
        }
        Stage::Recheck => {
            state.run.is_rechecked = true;
            effects.push(Effect::Notify(Progress::Detail { text: note }));
            state.enter(Stage::Step, at);
            return look(state, at, effects);
        }
        Stage::Step => {
            state.run.is_rechecked = false;
            let step = state.ledger.cursor;
            state.record(Record::StepDone { step, note: note.clone() }, effects);
            effects.push(Effect::Notify(Progress::StepDone { step: step + 1, note }));
        }
        Stage::Undo => {
            let mut notes = steps::undo::summary(state, note);
            notes.extend(state.ledger.stream_gaps.iter().map(ToString::to_string));
            let undone = match state.ledger.yielded_to.is_empty() {
                true => End::Undone(notes),
                false => End::Stopped(verdict::yielded(state, notes)),
            };
            return end(state, undone, effects);
        }
    }
    state.enter(Stage::Step, at);
    announce(state, effects);
    look(state, at, effects);
}

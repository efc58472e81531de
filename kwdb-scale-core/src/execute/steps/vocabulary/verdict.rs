//! The decision of a step after a poll, and helpers that all steps share for retrying, waiting and stopping.

use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};

use super::names::{name, names, short_name, verb};
use crate::assess::Assessment;
use crate::assess::details::QueriedFacts;
use crate::execute::event::{Looked, Progress, WaitReason};
use crate::execute::moves::requests::Sender;
use crate::execute::state::{Occasion, State};
use crate::fact::Fact;
use crate::hook::Hook;
use crate::host_facts::HostFacts;
use crate::journal::Ledger;
use crate::journal::{Act, ActResult, Record, StopReason, Stopped};
use crate::observation::{Mismatch, Observation};
use crate::plan::{Plan, Step};
pub(in crate::execute) use crate::policy::ACT_SHOWS_WITHIN;
use crate::topology::{Address, HostName, NodeClass, NodeId};
use crate::warning::Warning;

/// Number of attempts without a pause for an action that fails with a transient error.
pub(in crate::execute) const TRIES: u32 = 3;
/// The first pause between later attempts. It doubles up to `DOUBLINGS` times.
const FIRST_PAUSE: SignedDuration = SignedDuration::from_secs(2);
const DOUBLINGS: u32 = 4;

#[derive(Clone, Debug, PartialEq)]
pub(in crate::execute) enum Verdict {
    /// Poll again immediately, usually with more queries.
    Again,
    /// Poll again after a pause. Contains what the step waits for.
    Wait(String),
    /// Like `Wait`, while replicas move as expected.
    Moving(WaitReason),
    /// Return to the preflight, because nothing has been changed yet and these problems prevent the first
    /// action.
    Unfit(Vec<String>),
    Act(Act),
    /// Give every time-series range a good count, and then come back.
    Compare(Occasion),
    /// Start a hook, and poll again.
    StartHook(Hook, NodeId),
    /// Wait until the running hook has ended.
    AwaitHook,
    /// Undo this operation, because another one marked these nodes and takes precedence.
    Yield(Vec<NodeId>),
    /// The step is complete. Contains the evidence.
    Done(String),
    Stop(Stopped),
}

impl Verdict {
    pub(in crate::execute) fn stop(reason: StopReason, message: impl Into<String>) -> Self {
        Self::Stop(Stopped::new(reason, message))
    }

    pub(in crate::execute) fn stop_with(
        reason: StopReason,
        message: impl Into<String>,
        evidence: Vec<String>,
        next: Vec<String>,
    ) -> Self {
        Self::Stop(Stopped { reason, message: message.into(), evidence, next })
    }
}

/// The inputs of a step's decision, and the buffers for its events and journal records.
pub(in crate::execute) struct Ctx<'a> {
    pub at: Timestamp,
    pub state: &'a mut State,
    /// The poll, without the answers of members that are no witnesses.
    pub looked: &'a Looked,
    /// Facts from the first witness. Its `other_views` have every other answer, which may only forbid an
    /// action.
    pub obs: &'a Observation,
    /// The findings of this poll's checks. A step that needs them, and finds none, polls again.
    pub assessment: Option<Assessment>,
    pub notify: &'a mut Vec<Progress>,
    pub records: &'a mut Vec<Record>,
}

impl Ctx<'_> {
    pub(in crate::execute) fn plan(&self) -> Arc<Plan> {
        self.state.ledger.plan.clone()
    }

    pub(in crate::execute) fn queried(&self) -> QueriedFacts {
        QueriedFacts::build(self.obs, &self.looked.replies)
    }

    /// Returns the time at which this run entered the current step.
    pub(in crate::execute) fn entered(&self) -> Timestamp {
        self.state.timers.entered().unwrap_or(self.at)
    }

    /// Returns `true` if the last action of this step ended less than `limit` ago.
    pub(in crate::execute) fn has_acted_within(&self, limit: SignedDuration) -> bool {
        self.state.timers.acted_at().is_some_and(|acted| self.at.duration_since(acted) < limit)
    }

    /// Sends a note to the caller, unless this step has already sent the same text.
    pub(in crate::execute) fn note(&mut self, text: impl Into<String>) {
        let text = text.into();
        if self.state.notes.say_once(text.clone()) {
            self.notify.push(Progress::Note { text });
        }
    }

    /// Sends a warning, unless this step has already sent it.
    pub(in crate::execute) fn warn(&mut self, warning: Warning) {
        if self.state.notes.say_once(warning.to_string()) {
            self.notify.push(Progress::warning(warning));
        }
    }

    /// Like [`warn`](Self::warn), for a warning that the step's wait or evidence repeats.
    pub(in crate::execute) fn warn_in_result(&mut self, warning: Warning) {
        if self.state.notes.say_once(warning.to_string()) {
            self.notify.push(Progress::warning_in_result(warning));
        }
    }

    /// Reports a fact that only a verbose display shows.
    pub(in crate::execute) fn detail(&mut self, text: Option<String>) {
        self.notify.extend(text.map(|text| Progress::Detail { text }));
    }

    /// Lets `decide` send requests to process ranges.
    pub(in crate::execute) fn send(&mut self, decide: impl FnOnce(&mut Sender<'_>)) {
        let Some(via) = self.state.gateways(self.at).first().copied().cloned() else { return };
        let mut sender = Sender {
            at: self.at,
            looked: self.looked,
            obs: self.obs,
            via,
            may_request_series: self.state.ledger.plan.may_request_series(),
            gone: self.state.ledger.plan.gone(),
            poll: self.state.policy().poll,
            requests: &mut self.state.requests,
            notes: Vec::new(),
            wake: None,
        };
        decide(&mut sender);

        let Sender { notes, wake, .. } = sender;
        for note in notes {
            self.note(note);
        }
        if let Some(at) = wake {
            self.wake(at);
        }
    }

    pub(in crate::execute) fn wake(&mut self, at: Timestamp) {
        self.state.schedule.wake_no_later_than(at);
    }

    /// Returns how long a precondition of the next action has been unmet. The first call starts the timer.
    pub(in crate::execute) fn gate_closed_for(&mut self) -> SignedDuration {
        self.state.timers.blocked_for(self.at)
    }
}

/// Builds the result of an operation that undid itself in favor of a concurrent one.
pub(in crate::execute) fn yielded(state: &State, evidence: Vec<String>) -> Stopped {
    let other: Vec<NodeId> = state.ledger.yielded_to.iter().copied().collect();
    let other = names(&state.ledger, &other);
    Stopped {
        reason: StopReason::Yielded,
        message: format!(
            "another operation marked {other} at the same time and continues; this one has undone its \
             changes"
        ),
        evidence,
        next: vec!["make a new plan when the other operation has ended".to_owned()],
    }
}

/// Returns the verdict to perform `act`, or to wait or stop if it has just failed.
///
/// A transient failure is retried at once, through other members if possible, up to [`TRIES`] attempts.
/// Further retries follow with growing pauses, for four times the policy's action deadline. So a restart of
/// sshd or a short network outage does not stop the operation. Any other failure does.
pub(in crate::execute) fn attempt(ctx: &Ctx<'_>, act: Act, what: &str) -> Verdict {
    let timers = &ctx.state.timers;
    let Some((_, ActResult::Failed { kind, message })) =
        ctx.state.ledger.last.as_ref().filter(|(last, _)| *last == act)
    else {
        return Verdict::Act(act);
    };
    if !kind.is_transient() {
        return Verdict::stop(StopReason::ActFailed, format!("{what} failed: {message}"));
    }

    // After a resume the retries start from scratch.
    let Some(since) = timers.failing_since() else { return Verdict::Act(act) };

    let patience = usual_patience(ctx);
    if timers.failures() >= TRIES && ctx.at.duration_since(since) >= patience {
        // The error is transient, so use a stop reason that allows a plain resume. `ActFailed` would call for
        // a person.
        return Verdict::stop(
            StopReason::GateClosed,
            format!("{what} failed, {} times in {patience:#}: {message}", timers.failures()),
        );
    }

    retry_after_pause(ctx, act, what, message)
}

/// Returns the time for which an action is retried.
pub(in crate::execute) fn usual_patience(ctx: &Ctx<'_>) -> SignedDuration {
    ctx.state.policy().act_deadline.saturating_mul(4)
}

pub(in crate::execute) fn retry_after_pause(ctx: &Ctx<'_>, act: Act, what: &str, message: &str) -> Verdict {
    let Some(doublings) = ctx.state.timers.failures().checked_sub(TRIES) else { return Verdict::Act(act) };
    let pause = FIRST_PAUSE.saturating_mul(1 << doublings.min(DOUBLINGS));
    if !ctx.has_acted_within(pause) {
        return Verdict::Act(act);
    }
    Verdict::Wait(format!("the next try: {what} failed: {message}"))
}

/// Waits for a missing fact, and stops the operation after the policy's stall time.
pub(in crate::execute) fn wait_or_time_out(ctx: &mut Ctx<'_>, waiting_for: String) -> Verdict {
    let limit = ctx.state.policy().stall_after;
    if ctx.gate_closed_for() < limit {
        return Verdict::Wait(waiting_for);
    }
    Verdict::stop(
        StopReason::GateClosed,
        format!("timed out after {limit:#} while waiting for {waiting_for}"),
    )
}

/// Waits for unmet preconditions of an action, and stops the operation after the policy's stall time. If
/// nothing has been changed yet, returns to the preflight instead, so that a late change in the cluster leads
/// to a refusal.
pub(in crate::execute) fn await_preconditions(ctx: &mut Ctx<'_>, why: Vec<String>) -> Verdict {
    if ctx.state.has_changed_nothing() {
        return Verdict::Unfit(why);
    }

    let closed_for = ctx.gate_closed_for();
    let limit = ctx.state.policy().stall_after;
    let first = why.first().cloned().unwrap_or_default();
    if closed_for >= limit {
        let message = format!("cannot continue after waiting {limit:#}: {first}");
        return Verdict::stop_with(StopReason::GateClosed, message, why, Vec::new());
    }

    // Report the problem only if it lasts for more than one poll.
    if !closed_for.is_zero() {
        let held_up = format!("held up: {first}{}", describe_pending_action(ctx));
        ctx.note(held_up);
    }
    Verdict::Wait(first)
}

/// Returns this poll's inspection of `host`, or the verdict that waits for one.
pub(in crate::execute) fn require_host_facts<'a>(
    ctx: &mut Ctx<'a>,
    host: &HostName,
) -> Result<&'a HostFacts, Verdict> {
    match ctx.looked.hosts.get(host) {
        Some(Fact::Known(facts)) => stop_if_other_machine(ctx, facts).map_or(Ok(facts), Err),
        Some(Fact::Unknown(why)) => {
            Err(await_preconditions(ctx, vec![format!("host {host} is unknown: {why}")]))
        }
        None => Err(Verdict::Again),
    }
}

/// Returns the addresses at which something listens on `host`, or the verdict that waits until they are
/// known.
pub(in crate::execute) fn require_listeners<'a>(
    ctx: &mut Ctx<'a>,
    host: &HostName,
) -> Result<&'a [Address], Verdict> {
    match &require_host_facts(ctx, host)?.listening {
        Fact::Known(addresses) => Ok(addresses),
        Fact::Unknown(why) => {
            Err(await_preconditions(ctx, vec![format!("ports of host {host} are unknown: {why}")]))
        }
    }
}

/// Returns the members that have gone down since the plan was made, including those that the operation added.
pub(in crate::execute) fn fallen_members(ctx: &Ctx<'_>) -> Vec<NodeId> {
    ctx.state.ledger.fallen_members(ctx.obs)
}

impl Ledger {
    pub(in crate::execute) fn fallen_members(&self, obs: &Observation) -> Vec<NodeId> {
        let planned = self.plan.fingerprint.nodes.iter().filter(|(_, node)| node.class == NodeClass::Member);
        let expected: Vec<&NodeId> = planned.map(|(id, _)| id).chain(self.joined.values()).collect();
        obs.of_class(NodeClass::Dead).map(|node| node.id).filter(|id| expected.contains(&id)).collect()
    }
}

fn describe_pending_action(ctx: &Ctx<'_>) -> String {
    let ledger = &ctx.state.ledger;
    let down = fallen_members(ctx);
    let back: Vec<String> = down.iter().map(|node| short_name(ledger, *node)).collect();
    let when = match back.as_slice() {
        [] => "as soon as that clears".to_owned(),
        _ => format!("when {} {} back", back.join(", "), verb(&down, "is", "are")),
    };

    match ctx.state.current_step() {
        Some(Step::Drain { node }) => format!(". {} is empty, and is drained {when}", name(ledger, *node)),
        Some(Step::Stop { node }) => format!(". {} is empty, and is stopped {when}", name(ledger, *node)),
        Some(Step::Mark { nodes } | Step::MarkGone { nodes }) => {
            format!(". {} {} marked {when}", names(ledger, nodes), verb(nodes, "is", "are"))
        }
        Some(Step::Join { host, .. }) => format!(". The node on host {host} is started {when}"),
        _ => String::new(),
    }
}

/// Returns a stop if the inspected machine is another one. An operation can be resumed on another
/// machine, where a local host is no longer the same.
fn stop_if_other_machine(ctx: &Ctx<'_>, facts: &HostFacts) -> Option<Verdict> {
    let entry = ctx.state.ledger.plan.request.inventory.hosts.get(&facts.host)?;
    // A poll need not have read the cluster's id.
    let other_site =
        Mismatch::of_cluster(&facts.host, facts.setup.site.cluster(), &ctx.state.ledger.plan.cluster_id);
    let mismatch =
        other_site.or_else(|| Mismatch::find(ctx.obs, facts, &entry.address)).filter(Mismatch::is_certain)?;
    Some(Verdict::stop_with(StopReason::GateClosed, mismatch.to_string(), Vec::new(), vec![mismatch.cure()]))
}

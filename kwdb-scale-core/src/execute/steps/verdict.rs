//! The verdict on fresh facts, and the verdicts that all steps share: try an act again, wait, stop.

use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};

use super::super::event::{Checks, Looked, Progress, WaitReason};
use super::super::moves::requests::Sender;
use super::super::state::State;
use super::names::{name, names, short, verb};
use crate::assess::{Assessment, run_checks};
use crate::details::Details;
use crate::hook::Hook;
use crate::journal::{Act, ActResult, Record, StopReason, Stopped};
use crate::observation::Observation;
use crate::plan::{Plan, Step};
use crate::topology::{NodeClass, NodeId};

/// An act that fails for a passing reason is tried so often without a pause.
pub(super) const TRIES: u32 = 3;
/// The pause before the next try. It doubles so often.
const FIRST_PAUSE: SignedDuration = SignedDuration::from_secs(2);
const DOUBLINGS: u32 = 4;

/// What to do next.
#[derive(Clone, Debug, PartialEq)]
pub(in super::super) enum Verdict {
    /// Look again at once (for more).
    Again,
    /// Look again after a pause.
    Wait(String),
    /// The same, while replicas move as expected.
    Moving(WaitReason),
    /// Nothing was done yet, and these facts speak against beginning: compare with the plan once more.
    Unfit(Vec<String>),
    /// Change something.
    Act(Act),
    /// Start a hook, and look again.
    StartHook(Hook, NodeId),
    /// Wait until the running hook has ended.
    AwaitHook,
    /// Another operation marked these nodes and goes on: undo this one.
    Yield(Vec<NodeId>),
    /// The end condition is proven by this.
    Done(String),
    /// Stop the operation.
    Stop(Stopped),
}

impl Verdict {
    pub(in super::super) fn stop(reason: StopReason, message: impl Into<String>) -> Self {
        Self::Stop(Stopped::new(reason, message))
    }

    pub(in super::super) fn stop_with(
        reason: StopReason,
        message: impl Into<String>,
        evidence: Vec<String>,
        next: Vec<String>,
    ) -> Self {
        Self::Stop(Stopped { reason, message: message.into(), evidence, next })
    }
}

/// Everything that a step is judged by, and where it says what it found.
pub(in super::super) struct Ctx<'a> {
    pub at: Timestamp,
    pub state: &'a mut State,
    pub looked: &'a Looked,
    /// Facts by the first gateway that answered; the second is in `other_views`.
    pub obs: &'a Observation,
    /// The findings of this poll's checks, if the driver has run them.
    pub assessment: Option<Assessment>,
    pub notify: &'a mut Vec<Progress>,
    pub records: &'a mut Vec<Record>,
}

impl Ctx<'_> {
    pub(in super::super) fn plan(&self) -> Arc<Plan> {
        self.state.ledger.plan.clone()
    }

    /// Returns the details that this poll has read.
    pub(in super::super) fn details(&self) -> Details {
        Details::build(self.obs, &self.looked.replies)
    }

    /// Returns the findings of the checks that this poll was made for.
    ///
    /// If the caller drives the machine itself, they are run on the inputs that a [`Look`](super::super::Look) can ask for.
    pub(in super::super) fn assess(&mut self, checks: &Checks) -> Assessment {
        self.assessment.take().unwrap_or_else(|| {
            let details = Details { stopped: checks.stopped.clone(), ..self.details() };
            run_checks(checks.when, self.obs, Some(&details), &checks.request, self.state.policy())
        })
    }

    /// When the step at hand was entered, in this run.
    pub(in super::super) fn entered(&self) -> Timestamp {
        self.state.pacing.entered.unwrap_or(self.at)
    }

    /// Tells the caller something once.
    pub(in super::super) fn note(&mut self, text: impl Into<String>) {
        let text = text.into();
        if self.state.pacing.said.insert(text.clone()) {
            self.notify.push(Progress::Note { text });
        }
    }

    /// Reports a fact that only a verbose display shows.
    pub(in super::super) fn detail(&mut self, text: Option<String>) {
        self.notify.extend(text.map(|text| Progress::Detail { text }));
    }

    /// Lets `decide` send requests to process ranges.
    pub(in super::super) fn send(&mut self, decide: impl FnOnce(&mut Sender<'_>)) {
        let Some(via) = self.state.gateways(self.at).first().copied().cloned() else { return };
        let (at, poll, requests) = (self.at, self.state.policy().poll, &mut self.state.run.requests);
        let mut sender = Sender {
            at,
            looked: self.looked,
            obs: self.obs,
            requests,
            via,
            poll,
            notes: Vec::new(),
            wake: None,
        };
        decide(&mut sender);
        let Sender { notes, wake, .. } = sender;
        notes.into_iter().for_each(|note| self.note(note));
        wake.into_iter().for_each(|at| self.wake(at));
    }

    /// Has a wait end at `at` already, when something is due.
    pub(in super::super) fn wake(&mut self, at: Timestamp) {
        let wake = &mut self.state.pacing.wake;
        *wake = Some(wake.map_or(at, |wake| wake.min(at)));
    }

    /// How long a condition for the next act has not been met.
    pub(in super::super) fn gate_open_for(&mut self) -> SignedDuration {
        let since = *self.state.pacing.gate_since.get_or_insert(self.at);
        self.at.duration_since(since)
    }
}

/// This operation gave way to another one, and was undone.
pub(in super::super) fn yielded(state: &State, evidence: Vec<String>) -> Stopped {
    let other: Vec<NodeId> = state.ledger.yielded_to.iter().copied().collect();
    let other = names(&state.ledger, &other);
    Stopped {
        reason: StopReason::Yielded,
        message: format!(
            "another operation marked {other} at the same time and continues; this one has undone its changes"
        ),
        evidence,
        next: vec!["make a new plan when the other operation has ended".to_owned()],
    }
}

/// An act. One that failed for a passing reason is tried again: at once, through other members where there are some, at most
/// [`TRIES`] times; then after pauses that grow, for as long as four acts may take. An sshd that is started again, or a network
/// that is away for a moment, ends no operation. Else it stops.
pub(super) fn attempt(ctx: &Ctx<'_>, act: Act, what: &str) -> Verdict {
    let pacing = &ctx.state.pacing;
    let Some((_, ActResult::Failed { kind, message })) =
        ctx.state.ledger.last.as_ref().filter(|(last, _)| *last == act)
    else {
        return Verdict::Act(act);
    };
    if !kind.is_transient() {
        return Verdict::stop(StopReason::ActFailed, format!("{what} failed: {message}"));
    }
    // What is taken up again after a replay begins anew.
    let (Some(since), Some(last)) = (pacing.failing_since, pacing.acted_at) else {
        return Verdict::Act(act);
    };
    if pacing.tries < TRIES {
        return Verdict::Act(act);
    }
    let patience = ctx.state.policy().act_deadline.saturating_mul(4);
    if ctx.at.duration_since(since) >= patience {
        // What passes by itself is gone on with when it has passed; anything else wants a person.
        return Verdict::stop(
            StopReason::GateClosed,
            format!("{what} failed, {} times in {patience:#}: {message}", pacing.tries),
        );
    }
    let doublings = (pacing.tries - TRIES).min(DOUBLINGS);
    let pause = FIRST_PAUSE.saturating_mul(1 << doublings);
    if ctx.at.duration_since(last) >= pause {
        return Verdict::Act(act);
    }
    Verdict::Wait(format!("the next try: {what} failed: {message}"))
}

/// Something that must be known is not: wait for it, and stop after the policy's stall time.
pub(super) fn patience(ctx: &mut Ctx<'_>, waiting_for: String) -> Verdict {
    let limit = ctx.state.policy().stall_after;
    if ctx.gate_open_for() < limit {
        return Verdict::Wait(waiting_for);
    }
    Verdict::stop(
        StopReason::GateClosed,
        format!("timed out after {limit:#} while waiting for {waiting_for}"),
    )
}

/// The gate before an act stays closed: wait for it to open, and stop after the policy's stall time. Before the first
/// act the plan is compared again instead, so that drift which shows only now refuses.
pub(super) fn gate(ctx: &mut Ctx<'_>, why: Vec<String>) -> Verdict {
    if ctx.state.has_changed_nothing() {
        return Verdict::Unfit(why);
    }
    let open_for = ctx.gate_open_for();
    let limit = ctx.state.policy().stall_after;
    let first = why.first().cloned().unwrap_or_default();
    if open_for >= limit {
        let message = format!("cannot continue after waiting {limit:#}: {first}");
        return Verdict::stop_with(StopReason::GateClosed, message, why, Vec::new());
    }
    // What is over by the next look is not worth a line.
    if !open_for.is_zero() {
        let held_up = format!("held up: {first}{}", afterwards(ctx));
        ctx.note(held_up);
    }
    Verdict::Wait(first)
}

/// Describes what happens when the gate opens, as a sentence of its own.
fn afterwards(ctx: &Ctx<'_>) -> String {
    let ledger = &ctx.state.ledger;
    let is_missed =
        |id: &NodeId| ledger.plan.fingerprint.nodes.get(id).is_some_and(|n| n.class == NodeClass::Member);
    let down: Vec<NodeId> = ctx.obs.of_class(NodeClass::Dead).map(|n| n.id).filter(is_missed).collect();
    let back: Vec<String> = down.iter().map(|node| short(ledger, *node)).collect();
    let when = match back.as_slice() {
        [] => "as soon as that clears".to_owned(),
        _ => format!("when {} {} back", back.join(", "), verb(&down, "is", "are")),
    };
    match ctx.state.step_at_hand() {
        Some(Step::Drain { node }) => format!(". {} is empty, and is drained {when}", name(ledger, *node)),
        Some(Step::Stop { node }) => format!(". {} is empty, and is stopped {when}", name(ledger, *node)),
        Some(Step::Mark { nodes } | Step::MarkGone { nodes }) => {
            format!(". {} {} marked {when}", names(ledger, nodes), verb(nodes, "is", "are"))
        }
        Some(Step::Join { host, .. }) => format!(". The node on host {host} is started {when}"),
        _ => String::new(),
    }
}

//! The driver, which performs the state machine's effects through the ports.

use std::collections::VecDeque;
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_channel::mpsc;
use futures_util::future::{BoxFuture, Either, poll_fn, select};
use futures_util::{FutureExt as _, Stream};
use jiff::{SignedDuration, Timestamp};
use tracing::{Instrument as _, Span};

use super::canceller::Canceller;
use super::ending::Course;
use super::event::{ACT_MARGIN, Effect, Event, Look, Looked, Order, Progress};
use super::hooks::RunningHook;
use super::inputs::{Caller, check_in_poll};
use super::lease::Lease;
use super::machine::{Transition, observation};
use super::moves::requests::Running;
use super::perform::{perform_act, perform_look};
use super::recorder::Recorder;
use super::state::{Stage, State};
use super::steps::guard;
use crate::assess::Assessment;
use crate::journal::{Act, ActResult, End, Ledger, OutOfOrder, Purpose, Record, StopReason, Stopped};
use crate::observation::Observation;
use crate::plan::{Plan, Step, Violation, check};
use crate::ports::{HookRunner, LockGuard, PortError, PortErrorKind, Ports};
use crate::time::later;
use crate::topology::HostName;
use crate::words::panic_message;

/// Plan rules that [`Operation::begin`] does not enforce, because programs may adjust a plan's policy, which
/// invalidates its id.
const LEFT_TO_THE_CALLER: [&str; 2] = ["content-id", "policy-sane"];

/// Time that a poll waits for the first answer after it starts requests to move ranges. Such a poll follows
/// the previous one without a sleep, and an early answer lets it schedule the next request.
const FIRST_ANSWER: SignedDuration = SignedDuration::from_millis(250);

/// Longest time that a slow journal delays the guard of ranges that are dropping replicas.
const GUARD_DELAY: SignedDuration = SignedDuration::from_secs(5);

/// The reason why an operation could not begin or resume.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ExecuteError {
    /// Another operation holds the lock, or the lock itself fails.
    #[error("cannot take the operation lock: {}", .0.chain())]
    Lock(#[source] PortError),
    /// The journal cannot be written or read.
    #[error("the journal failed")]
    Journal(#[source] PortError),
    /// The journal's records are inconsistent.
    #[error(transparent)]
    OutOfOrder(#[from] OutOfOrder),
    /// The operation has already ended, successfully or not, and cannot be resumed.
    #[error("the operation of this journal has ended: {}", describe_final_end(.0))]
    Ended(End),
    /// The plan says that there is nothing to do.
    #[error("the plan is empty: there is nothing to do")]
    EmptyPlan,
    /// The plan creates certificates, but [`Ports::certificates`] is `None`.
    #[error(
        "the plan makes certificates for host {host}, and Ports::certificates is None: give the port with which it was planned"
    )]
    NoCertificates {
        /// The first host that needs certificates.
        host: HostName,
    },
    /// The plan breaks the rules for plans. For example, it would stop a node before the node is empty.
    #[error("plan {plan} breaks rules; make the plan again: {}", list(.violations))]
    Unsound {
        /// The plan's id.
        plan: String,
        /// The broken rules.
        violations: Vec<Violation>,
    },
    /// The plan clears data, and the consent given is not [the plan's](Plan::consent).
    #[error("the plan clears old data and begins only with the consent {token} of this plan")]
    Consent {
        /// The required consent token.
        token: String,
    },
}

/// The state of an operation after [`Operation::advance`].
#[derive(Clone, Debug, PartialEq)]
pub enum Advance {
    /// The budget is used up; call again.
    Progress,
    /// Nothing to do until then; call again at or after `until`.
    Waiting {
        /// Description of what the operation waits for.
        waiting_for: String,
        /// Time of the next call.
        until: Timestamp,
    },
    /// The operation has ended or stopped.
    Ended(End),
}

/// A typed stream of [`Progress`]; ends with the operation.
#[derive(Debug)]
pub struct EventStream(mpsc::UnboundedReceiver<Progress>);

impl Stream for EventStream {
    type Item = Progress;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Progress>> {
        Pin::new(&mut self.0).poll_next(cx)
    }
}

/// A running operation.
///
/// Dropping it, or the future of one of its methods, leaves a journal from which it can be resumed. Do not
/// drop it while [`must_not_be_left`](Self::must_not_be_left) returns `true`.
pub struct Operation {
    state: State,
    ports: Ports,
    recorder: Recorder,
    sleeping: Option<(Timestamp, String)>,
    event: Option<Event>,
    effects: VecDeque<Effect>,
    requests: Running,
    runner: Option<Arc<dyn HookRunner>>,
    hook: RunningHook,
    caller: Option<Arc<dyn Caller>>,
    /// Undoes the displaced operations, and returns notes about them. The mutex only makes the future `Sync`.
    make_way: Mutex<Option<BoxFuture<'static, Vec<String>>>>,
    /// The span of the current step, with its stage and index.
    span: Option<(Stage, usize, Span)>,
    canceller: Canceller,
    listeners: Vec<mpsc::UnboundedSender<Progress>>,
    lease: Lease,
}

impl fmt::Debug for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Operation")
            .field("plan", &self.state.ledger.plan.id)
            .field("cursor", &self.state.ledger.cursor)
            .finish_non_exhaustive()
    }
}

impl Operation {
    /// Validates the plan with [`check`] and takes the lock. Nothing is recorded or changed before the first
    /// [`advance`](Self::advance), so dropping the operation before then leaves nothing to resume.
    ///
    /// # Errors
    /// [`ExecuteError::EmptyPlan`], [`ExecuteError::Unsound`], [`ExecuteError::Consent`], [`ExecuteError::Lock`].
    pub async fn begin(plan: Plan, ports: Ports) -> Result<Self, ExecuteError> {
        Self::begin_with_consent(plan, ports, None).await
    }

    /// Like [`begin`](Self::begin), for a plan that clears old data. `consent` must be the token from
    /// [`Plan::consent`], confirmed by an authorized user.
    ///
    /// # Errors
    /// As [`begin`](Self::begin).
    pub async fn begin_with_consent(
        plan: Plan,
        ports: Ports,
        consent: Option<&str>,
    ) -> Result<Self, ExecuteError> {
        if plan.is_empty() {
            return Err(ExecuteError::EmptyPlan);
        }
        validate(&plan)?;
        if let Some(token) = plan.consent().filter(|token| consent != Some(token)) {
            return Err(ExecuteError::Consent { token });
        }
        if ports.certificates.is_none()
            && let Some(host) = plan.steps.iter().find_map(|step| match step {
                Step::Certify { host, .. } => Some(host.clone()),
                _ => None,
            })
        {
            return Err(ExecuteError::NoCertificates { host });
        }
        let lock = take_lock(&ports, &plan).await?;
        let record = Record::Begun { plan: Box::new(plan.clone()) };
        let mut operation = Self::new(State::new(plan), ports, lock, 1);
        operation.effects.push_back(Effect::Record(record));
        Ok(operation)
    }

    /// Resumes the operation that the journal records.
    ///
    /// # Errors
    /// [`ExecuteError::Ended`] when it is done, undone or refused, [`ExecuteError::OutOfOrder`], [`ExecuteError::Journal`],
    /// [`ExecuteError::Lock`], and [`ExecuteError::Unsound`] if the journal's plan does not pass [`check`].
    pub async fn resume(ports: Ports) -> Result<Self, ExecuteError> {
        Self::resume_with(ports, Record::Resumed).await
    }

    /// Like [`resume`](Self::resume), but records the caller's name `by`. `seen` is the last time that the
    /// previous run was seen alive, if that was after its last record.
    ///
    /// # Errors
    /// As [`resume`](Self::resume).
    pub async fn resume_by(
        ports: Ports,
        by: impl Into<String>,
        seen: Option<Timestamp>,
    ) -> Result<Self, ExecuteError> {
        Self::resume_with(ports, Record::ResumedBy { by: by.into(), seen }).await
    }

    /// Like [`resume_by`](Self::resume_by), but only to undo or suspend the operation. The journal records that before this returns.
    ///
    /// # Errors
    /// As [`resume`](Self::resume).
    pub async fn resume_to(
        purpose: Purpose,
        ports: Ports,
        by: impl Into<String>,
        seen: Option<Timestamp>,
    ) -> Result<Self, ExecuteError> {
        Self::resume_with(ports, Record::ResumedTo { purpose, by: by.into(), seen }).await
    }

    async fn resume_with(ports: Ports, record: Record) -> Result<Self, ExecuteError> {
        let records = ports.journal.records().await.map_err(ExecuteError::Journal)?;
        let plan = Ledger::replay(records.iter().map(|r| &r.record))?.plan;
        let lock = take_lock(&ports, &plan).await?;
        // Read again under the lock, because another process may have appended records.
        let records = ports.journal.records().await.map_err(ExecuteError::Journal)?;
        let mut ledger = Ledger::replay(records.iter().map(|r| &r.record))?;
        if let Some(end) = ledger.ended.take_if(|end| !end.is_resumable()) {
            return Err(ExecuteError::Ended(end));
        }
        // The journal may come from a store that others can write to.
        validate(&ledger.plan)?;
        ledger.apply(&record)?;
        let operation = Self::new(State::resume(ledger), ports, lock, records.len() as u64 + 1);
        operation.recorder.push(operation.ports.clock.now(), record);
        operation.recorder.flush().await.map_err(ExecuteError::Journal)?;
        Ok(operation)
    }

    fn new(state: State, ports: Ports, lock: Box<dyn LockGuard>, next_seq: u64) -> Self {
        Self {
            state,
            recorder: Recorder::new(ports.journal.clone(), next_seq),
            ports,
            sleeping: None,
            event: Some(Event::Start),
            effects: VecDeque::new(),
            requests: Running::default(),
            runner: None,
            hook: RunningHook::default(),
            caller: None,
            make_way: Mutex::default(),
            span: None,
            canceller: Canceller::default(),
            listeners: Vec::new(),
            lease: Lease::new(lock),
        }
    }

    /// Returns the label with which the operation of a plan takes the lock. It contains the id of the plan.
    #[doc(hidden)]
    pub fn lock_label(plan: &Plan) -> String {
        format!("{} plan {} cluster {}", plan.kind(), plan.id, plan.cluster_id)
    }

    /// Updates a resumed operation with the current members. It needs them if the plan's gateways have all
    /// left the cluster.
    #[doc(hidden)]
    pub fn see_members(&mut self, observation: &Observation) {
        self.state.roster.update(&self.state.ledger, observation);
    }

    /// Makes an undo leave settings alone that newer operations have changed for good.
    #[doc(hidden)]
    pub fn cede_settings(&mut self, names: Vec<String>) {
        self.state.run.ceded_settings.extend(names);
    }

    /// Sets the source of the inputs of checks that only the caller has.
    #[doc(hidden)]
    pub fn set_caller(&mut self, caller: Arc<dyn Caller>) {
        self.caller = Some(caller);
    }

    /// Sets the runner for the plan's hooks. Without one, every hook fails.
    pub fn set_hooks(&mut self, runner: Arc<dyn HookRunner>) {
        self.runner = Some(runner);
    }

    /// Lets the operation continue while streams are enabled, like [`Streams::Ignore`](crate::request::Streams::Ignore) in its request.
    ///
    /// The journal records this, so it also holds after later interruptions.
    pub fn ignore_streams(&mut self) {
        let mut effects = VecDeque::new();
        self.state.record(Record::StreamsIgnored, &mut effects);
        self.effects.extend(effects);
    }

    /// Undoes the operation so that dead nodes can be removed. Unlike [`Cancel::Undo`](super::Cancel::Undo), this leaves nodes marked that are down.
    pub fn give_way(&mut self) {
        let mut effects = VecDeque::new();
        self.state.record(Record::GaveWay, &mut effects);
        self.state.stage = Stage::Undo;
        self.state.ending.course = Course::GiveWay;
        self.effects.extend(effects);
    }

    /// Makes a repair await `undo` after its preflight has passed, and before its first step. `undo` must make `others`
    /// [give way](Purpose::GiveWay). A repair that is refused leaves them alone.
    #[doc(hidden)]
    pub fn displace(&mut self, others: Vec<Ledger>, undo: BoxFuture<'static, Vec<String>>) {
        self.state.run.displaced = others;
        self.make_way = Mutex::new(Some(undo));
    }

    /// Returns the durable state.
    pub fn ledger(&self) -> &Ledger {
        &self.state.ledger
    }

    /// Subscribes to the progress events from now on.
    pub fn events(&mut self) -> EventStream {
        let (sender, receiver) = mpsc::unbounded();
        self.listeners.push(sender);
        EventStream(receiver)
    }

    /// Returns a handle that stops, undoes or suspends the operation.
    pub fn canceller(&self) -> Canceller {
        self.canceller.clone()
    }

    /// Returns `true` while a node is marked and ranges may still drop replicas. The operation protects their
    /// quorum during that time.
    ///
    /// Keep running it instead of dropping it. To stop, [cancel](Canceller::cancel) it and await its end.
    pub fn must_not_be_left(&self) -> bool {
        self.state.ledger.ended.is_none() && guard::is_needed(&self.state)
    }

    /// Runs the operation until it ends or stops.
    pub async fn run(&mut self) -> End {
        loop {
            if let Advance::Ended(end) = self.advance(Duration::MAX).await {
                return end;
            }
        }
    }

    /// Does work for about `budget`, so that one loop can hold many operations. An action or a hook that the
    /// operation waits for is finished even if that takes longer; each has its own deadline.
    ///
    /// If a port panics, the operation stops with [`StopReason::Panicked`].
    pub async fn advance(&mut self, budget: Duration) -> Advance {
        let (hook, recorder) = (self.hook.clone(), self.recorder.clone());
        let result = {
            let mut work = pin!(self.work(budget));
            let both = poll_fn(|cx| {
                let _ = (hook.poll(cx), recorder.poll(cx));
                work.as_mut().poll(cx)
            });
            AssertUnwindSafe(both).catch_unwind().await
        };
        let advance = match result {
            Ok(advance) => advance,
            Err(panic) => Advance::Ended(self.panicked(panic_message(&*panic).to_owned()).await),
        };
        if matches!(advance, Advance::Ended(_)) {
            self.listeners.clear();
            self.hook.cancel();
            (self.requests, self.span) = (Running::default(), None);
            if let Err(error) = self.lease.guard.release().await {
                tracing::warn!(error = %error.chain(), "the operation lock is left to expire");
            }
        }
        advance
    }

    /// Stops the operation after a panic, and records that unless the journal itself has panicked.
    async fn panicked(&mut self, message: String) -> End {
        let is_in_step = self.recorder.behind_since().is_none()
            && !self.effects.iter().any(|effect| matches!(effect, Effect::Record(_)));
        self.recorder.abandon();
        self.effects.clear();
        let stopped = Stopped::new(StopReason::Panicked, format!("a port panicked: {message}"));
        let mut effects = VecDeque::new();
        self.state.ledger.ended = None;
        Transition { state: &mut self.state, at: Timestamp::MIN, effects: &mut effects }
            .stop(stopped.clone());
        for effect in effects.into_iter().filter(|effect| is_in_step || matches!(effect, Effect::Notify(_))) {
            let _ = AssertUnwindSafe(self.perform(effect)).catch_unwind().await;
            if !matches!(AssertUnwindSafe(self.recorder.flush()).catch_unwind().await, Ok(Ok(()))) {
                self.recorder.abandon();
            }
        }
        self.state.ledger.ended.get_or_insert(End::Stopped(stopped)).clone()
    }

    /// Returns the span of the current step.
    fn span(&mut self) -> Span {
        let (stage, index) = (self.state.stage, self.state.ledger.cursor);
        self.span.take_if(|span| (span.0, span.1) != (stage, index));
        let name = match stage {
            Stage::Step => self.state.step_at_hand().map_or("end", Step::name),
            Stage::Preflight => "preflight",
            Stage::Undo => "undo",
            Stage::Suspend => "pause",
            Stage::Continue => "continue",
            Stage::Recheck => "recheck",
        };
        self.span
            .get_or_insert_with(|| (stage, index, tracing::info_span!("step", number = index + 1, name)))
            .2
            .clone()
    }

    /// Starts the next hook if none is running. Returns `true` if one has ended.
    async fn tend_hook(&mut self) -> bool {
        if let Some((hook, node)) = self.state.run.hooks.first().copied().filter(|_| self.hook.is_idle()) {
            self.hook.start(self.runner.clone(), &self.state.ledger, hook, node);
            let _ = poll_fn(|cx| Poll::Ready(self.hook.poll(cx))).await;
        }
        let Some(result) = self.hook.take() else { return false };
        self.transition(self.ports.clock.now()).finish_hook(result);
        self.sleeping = None;
        true
    }

    async fn work(&mut self, budget: Duration) -> Advance {
        let budget = SignedDuration::try_from(budget).unwrap_or(SignedDuration::MAX);
        let begun = self.ports.clock.now();
        loop {
            self.await_journal_and_lock().await;
            if let Some(effect) = self.effects.pop_front() {
                let span = self.span();
                self.perform(effect).instrument(span).await;
                continue;
            }
            if let Some(end) = &self.state.ledger.ended {
                return Advance::Ended(end.clone());
            }
            let now = self.ports.clock.now();
            if let Some(when) =
                self.canceller.take_suspension().filter(|_| self.state.ledger.plan.gone().is_empty())
            {
                self.state.ending.pause_no_later_than(when);
                self.sleeping = None;
            }
            let asked = self.canceller.take();
            let shuts_down =
                asked.is_none() && self.canceller.take_shutdown() && self.state.ending.halt.is_none();
            if asked.is_some() || shuts_down {
                // Abandon the current poll or sleep. An action is never abandoned: `perform` has awaited it,
                // and its outcome is recorded before the cancellation.
                self.sleeping = None;
                if let Some(event @ Event::Acted(_)) = self.event.take() {
                    self.feed(now, event);
                    self.effects.retain(|e| matches!(e, Effect::Record(_) | Effect::Notify(_)));
                }
                match asked {
                    Some(how) => self.feed(now, Event::Cancel(how)),
                    None => self.transition(now).shut_down(),
                }
                continue;
            }
            if self.tend_hook().await {
                continue;
            }
            if let Some(event) = self.event.take() {
                self.feed(now, event);
                continue;
            }
            if now.duration_since(begun) >= budget {
                return Advance::Progress;
            }
            match self.sleeping.clone() {
                // Do not sleep on the clock: a virtual one would race ahead of a hook that takes real time.
                Some(_) if self.state.run.awaits_hook => {
                    select(pin!(self.canceller.asked()), poll_fn(|cx| self.hook.poll(cx))).await;
                }
                Some((until, _)) if until <= now || self.requests.has_answers() => {
                    self.sleeping = None;
                    self.event = Some(Event::Woke);
                }
                Some((until, waiting_for)) => {
                    if until.duration_since(begun) > budget {
                        return Advance::Waiting { waiting_for, until };
                    }
                    self.sleep(until).await;
                }
                None => self.event = Some(Event::Woke),
            }
        }
    }

    fn feed(&mut self, now: Timestamp, mut event: Event) {
        if let Event::Looked(looked) = &mut event {
            looked.nudged = self.requests.take_answers();
        }
        self.transition(now).handle(event);
    }

    fn transition(&mut self, at: Timestamp) -> Transition<'_> {
        Transition { state: &mut self.state, at, effects: &mut self.effects }
    }

    /// Sleeps until `until`, a cancellation, or the answer to a request.
    async fn sleep(&mut self, until: Timestamp) {
        let answered = poll_fn(|cx| self.requests.poll(cx));
        select(select(pin!(self.canceller.asked()), answered), self.ports.clock.sleep_until(until)).await;
    }

    async fn perform(&mut self, effect: Effect) {
        match effect {
            Effect::Record(record) => self.recorder.push(self.ports.clock.now(), record),
            Effect::Notify(progress) => self.notify(&progress),
            Effect::Look(mut look) => {
                if self.state.stage == Stage::Step
                    && let Some(undo) = self.make_way.get_mut().ok().and_then(Option::take)
                {
                    for text in undo.await {
                        self.notify(&Progress::Note { text });
                    }
                    self.state.enter(Stage::Step, self.ports.clock.now());
                }
                let may_act = self.lease.begin_poll();
                look.nudges.retain(|_| may_act);
                self.requests.start(&self.ports, &look);
                if !look.nudges.is_empty() {
                    self.sleep(later(self.ports.clock.now(), FIRST_ANSWER)).await;
                }
                let polled = {
                    let polling = pin!(self.requests.beside(poll(
                        &self.ports,
                        &self.state,
                        self.caller.as_deref(),
                        look
                    )));
                    match select(pin!(self.canceller.asked()), polling).await {
                        Either::Right((polled, _)) => Some(polled),
                        Either::Left(_) => None,
                    }
                };
                if let Some((mut looked, checked)) = polled {
                    looked.can_nudge &= may_act;
                    (self.event, self.state.run.checked) = (Some(Event::Looked(looked)), checked);
                }
            }
            Effect::Act(order) => {
                let mut requests = std::mem::take(&mut self.requests);
                requests.beside(self.act(&order)).await;
                self.requests = requests;
            }
            Effect::Sleep { until, waiting_for } => self.sleeping = Some((until, waiting_for)),
        }
    }

    fn notify(&mut self, progress: &Progress) {
        tracing::debug!(cluster = %self.state.ledger.plan.cluster_id, plan = %self.state.ledger.plan.id, ?progress);
        self.listeners.retain(|l| l.unbounded_send(progress.clone()).is_ok());
    }

    /// Waits until all records are durable, and stops the operation if the journal or the lock has failed.
    ///
    /// While ranges drop replicas, the guard must keep polling and be able to recommission. Records may then
    /// lag behind, and an outage stops the operation only after the guard has finished.
    async fn await_journal_and_lock(&mut self) {
        let next = self.effects.iter().find_map(|effect| match effect {
            Effect::Act(order) => Some(&order.act),
            _ => None,
        });
        let recommissions = self.state.stage == Stage::Step && matches!(next, Some(Act::Recommission { .. }));
        let starts_hook = !self.state.run.hooks.is_empty() && self.hook.is_idle();
        let is_guarding = recommissions || next.is_none() && !starts_hook && self.must_not_be_left();
        let (clock, flush) = (&*self.ports.clock, self.recorder.flush());
        let written = match self.recorder.behind_since().map(|since| later(since, GUARD_DELAY)) {
            Some(limit) if is_guarding && clock.now() >= limit => flush.now_or_never().unwrap_or(Ok(())),
            Some(limit) if is_guarding => match select(pin!(flush), clock.await_deadline(limit)).await {
                Either::Left((written, _)) => written,
                Either::Right(_) => Ok(()),
            },
            _ => flush.await,
        };
        let may_continue = |kind| match kind {
            // Someone else has taken the lock, or has changed the journal.
            PortErrorKind::Denied | PortErrorKind::Config | PortErrorKind::Malformed => false,
            _ => recommissions || is_guarding && kind.is_transient(),
        };
        if let Some(error) = written.err().filter(|error| !may_continue(error.kind())) {
            return self.abort_for("the journal", &error);
        }
        if self.state.ledger.ended.is_none() {
            match self.lease.check(clock, is_guarding) {
                // The lease of the lock had expired, so members may have changed. Check them again, as after
                // a resume.
                Ok(true) => (self.state.run.is_resumed, self.state.run.is_rechecked) = (true, false),
                Ok(false) => {}
                Err(error) => self.abort_for("the operation lock", &error),
            }
        }
    }

    fn abort_for(&mut self, what: &str, error: &PortError) {
        let next = match error.kind() {
            PortErrorKind::Denied => "check whether the operation continues elsewhere before you resume it",
            _ => "resume the operation when the journal can be written again",
        };
        self.abort(format!("{what} failed, so nothing more is done: {}", error.chain()), next);
    }

    /// Stops the operation without a record.
    fn abort(&mut self, message: String, next: &str) {
        self.recorder.abandon();
        self.effects.clear();
        self.event = None;
        let end = End::Stopped(Stopped {
            evidence: self.state.ledger.standing(StopReason::Journal),
            next: vec![next.to_owned()],
            ..Stopped::new(StopReason::Journal, message)
        });
        self.notify(&Progress::Ended { end: end.clone() });
        self.state.ledger.ended = Some(end);
    }

    async fn act(&mut self, order: &Order) {
        let length = order.deadline.saturating_add(ACT_MARGIN);
        // A recommission is allowed even if the lock expires: it protects quorums, and cannot harm another
        // operation.
        if !matches!(order.act, Act::Recommission { .. }) {
            match self.lease.cover(&*self.ports.clock, length).await {
                Ok(None) => {}
                Ok(Some(refused)) => return self.event = Some(Event::Acted(refused)),
                Err(error) => return self.abort_for("the operation lock", &error),
            }
        }
        let result = {
            let acting = pin!(perform_act(&self.ports, &self.state.ledger, order));
            match select(acting, self.ports.clock.await_deadline(later(self.ports.clock.now(), length))).await
            {
                Either::Left((result, _)) => result,
                Either::Right(_) => Err(PortError::new(
                    PortErrorKind::Deadline,
                    format!("the port did not finish the action by its deadline of {:#}", order.deadline),
                )),
            }
        };
        self.lease.guard.shorten();
        // Only the recommission that protects quorums (`steps::guard`) can run before its record is durable.
        // The journal then lacks it, so stop.
        if result.is_ok() && self.recorder.behind_since().is_some() {
            let message = "a member went down while ranges were dropping replicas, so the leaving nodes were \
                           recommissioned; the journal could not record that, so the operation can only be undone";
            let next = "undo the operation when the journal can be written again, then make a new plan";
            self.abort(message.to_owned(), next);
            // The stop's evidence has the recommission. Make the ledger agree with the journal, so that the
            // caller is not advised to resume.
            return self.state.ledger.withdrawn.clear();
        }
        let result = result.unwrap_or_else(|e| ActResult::Failed { kind: e.kind(), message: e.chain() });
        self.event = Some(Event::Acted(result));
    }
}

/// Performs a poll. If the poll includes checks, also gathers their inputs and runs them.
async fn poll(
    ports: &Ports,
    state: &State,
    caller: Option<&dyn Caller>,
    mut look: Look,
) -> (Looked, Option<Box<(Observation, Assessment)>>) {
    let Some(checks) = look.checks.take() else { return (perform_look(ports, &look).await, None) };
    (look.hosts, look.authority) = (Vec::new(), None);
    let mut looked = perform_look(ports, &look).await;
    let mut observation = observation(state, &looked);
    let assessment =
        check_in_poll(ports, &mut observation, &looked.replies, &checks, state.policy(), caller).await;
    looked.hosts.clone_from(&observation.hosts);
    (looked, Some(Box::new((observation, assessment))))
}

fn list(violations: &[Violation]) -> String {
    violations.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}

/// Describes the end of an operation that cannot be resumed.
fn describe_final_end(end: &End) -> String {
    match end {
        End::Done(_) => "it is done".to_owned(),
        End::Undone(_) => "it was undone".to_owned(),
        End::Stopped(stopped) => format!("{}; make a new plan", stopped.message),
    }
}

fn validate(plan: &Plan) -> Result<(), ExecuteError> {
    let mut violations = check(plan, None);
    violations.retain(|violation| !LEFT_TO_THE_CALLER.contains(&violation.rule));
    if violations.is_empty() {
        Ok(())
    } else {
        Err(ExecuteError::Unsound { plan: plan.id.clone(), violations })
    }
}

async fn take_lock(ports: &Ports, plan: &Plan) -> Result<Box<dyn LockGuard>, ExecuteError> {
    let label = Operation::lock_label(plan);
    let lock = match plan.request.operation.is_gone() {
        true => ports.lock.acquire_for_repair(&label),
        false => ports.lock.acquire(&label),
    };
    lock.await.map_err(ExecuteError::Lock)
}

//! The driver, which performs the machine's outputs through the ports, and reports the results as inputs.

use std::future::pending;
use std::ops::ControlFlow;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use futures_channel::mpsc;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Either, poll_fn, select};
use jiff::{SignedDuration, Timestamp};
use tracing::{Instrument as _, Span};

use super::canceller::Canceller;
use super::comparison::RunningComparison;
use super::hooks::RunningHook;
use super::perform::{perform_act, perform_poll};
use super::recorder::Recorder;
use super::watch::{recommission_through_any, unless_emergency};
use crate::execute::event::{Look, Order, Progress};
use crate::execute::machine::{CompareOrder, Extension, Input, Machine, Output, Sleep};
use crate::execute::moves::requests::Running;
use crate::journal::{Act, ActResult, End};
use crate::observe::compare::await_time;
use crate::observe::inputs::{Caller, check_in_poll};
use crate::ports::{HookRunner, LockGuard, PortError, PortErrorKind, Ports};
use crate::topology::NodeId;
use crate::util::time::later;
use crate::words::panic_message;

/// Time that a poll waits for the first answer after it starts requests to move ranges. Such a poll follows
/// the previous one without a sleep, and an early answer lets it schedule the next request.
const FIRST_ANSWER: SignedDuration = SignedDuration::from_millis(250);

/// The state of an operation after [`Operation::advance`](crate::execute::Operation::advance).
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

pub(super) struct Driver {
    pub machine: Machine,
    pub canceller: Canceller,
    pub listeners: Vec<mpsc::UnboundedSender<Progress>>,
    pub hook_runner: Option<Arc<dyn HookRunner>>,
    pub caller: Option<Arc<dyn Caller>>,
    /// Undoes the displaced operations, and returns notes and warnings. The mutex only makes the future
    /// `Sync`.
    pub make_way: Mutex<Option<BoxFuture<'static, Vec<Progress>>>>,
    ports: Ports,
    lock: Box<dyn LockGuard>,
    recorder: Recorder,
    requests: Running,
    hook: RunningHook,
    comparison: Option<RunningComparison>,
    /// The machine's position, with its span.
    span: Option<((usize, &'static str), Span)>,
}

impl Driver {
    pub(super) fn new(machine: Machine, ports: Ports, lock: Box<dyn LockGuard>, next_seq: u64) -> Self {
        Self {
            machine,
            canceller: Canceller::default(),
            listeners: Vec::new(),
            hook_runner: None,
            caller: None,
            make_way: Mutex::default(),
            recorder: Recorder::new(ports.journal.clone(), next_seq),
            ports,
            lock,
            requests: Running::default(),
            hook: RunningHook::default(),
            comparison: None,
            span: None,
        }
    }

    /// Runs the state machine for about `budget`. A panic in a port ends the run, and any end releases the
    /// lock.
    pub(super) fn advance(&mut self, budget: Duration) -> BoxFuture<'_, Advance> {
        Box::pin(async move {
            let advance = match AssertUnwindSafe(self.run_with_background(budget)).catch_unwind().await {
                Ok(advance) => advance,
                Err(panic) => Advance::Ended(self.end_after_panic(panic_message(&*panic).to_owned()).await),
            };

            if matches!(advance, Advance::Ended(_)) {
                self.clean_up().await;
            }
            advance
        })
    }

    /// Runs the state machine, and lets a running hook and the writes to the journal proceed beside it.
    async fn run_with_background(&mut self, budget: Duration) -> Advance {
        let hook = self.hook.clone();
        let recorder = self.recorder.clone();
        let mut running = pin!(self.run(budget));

        poll_fn(|cx| {
            let _ = hook.poll(cx);
            let _ = recorder.poll(cx);
            running.as_mut().poll(cx)
        })
        .await
    }

    async fn run(&mut self, budget: Duration) -> Advance {
        let budget_ends = later(self.now(), SignedDuration::try_from(budget).unwrap_or(SignedDuration::MAX));
        loop {
            let output = self.machine.next_output(self.now());
            self.comparison.take_if(|_| !self.machine.is_comparing());

            let span = self.current_span();
            if let ControlFlow::Break(advance) = self.perform(output, budget_ends).instrument(span).await {
                return advance;
            }
        }
    }

    /// Does the one thing that the state machine has asked for. Returns `Break` when the run has ended, or
    /// when it would have to wait beyond `budget_ends`, the time at which the caller wants control back.
    async fn perform(&mut self, output: Output, budget_ends: Timestamp) -> ControlFlow<Advance> {
        let is_idle = matches!(output, Output::Yield | Output::AwaitHook | Output::Sleep(_));
        if is_idle && self.now() >= budget_ends {
            return ControlFlow::Break(Advance::Progress);
        }

        match output {
            Output::Record(record) => self.recorder.push(self.now(), record),
            Output::Notify(progress) => self.notify(&progress),
            Output::Look(look) => self.poll(look).await,
            Output::Act(order) => self.act(&order).await,
            Output::Sleep(Sleep { until, waiting_for }) => {
                if until <= self.now() || self.requests.has_answers() {
                    self.report(Input::Woke);
                } else if until > budget_ends {
                    return ControlFlow::Break(Advance::Waiting { waiting_for, until });
                } else {
                    self.sleep(until).await;
                }
            }

            Output::Sync { patience } => self.sync(patience).await,
            Output::ExtendLease(length) => self.extend_lease(length).await,
            Output::ShortenLease => self.lock.shorten(),
            Output::RepeatAppend => self.recorder.repeat(),

            Output::StartHook(hook, node) => {
                self.hook.start(self.hook_runner.clone(), self.machine.ledger(), hook, node);
                // Poll the hook once, so that it begins now.
                let _ = poll_fn(|cx| Poll::Ready(self.hook.poll(cx))).await;
            }
            Output::AwaitHook => {
                select(pin!(self.canceller.wait_for_request()), poll_fn(|cx| self.hook.poll(cx))).await;
            }

            Output::Compare(order) => return self.compare(&order, budget_ends).await,
            Output::Listen => self.report_hook_end_and_requests(),
            Output::MakeWay => self.undo_others().await,
            Output::Yield => self.report(Input::Woke),
            Output::End(end) => return ControlFlow::Break(Advance::Ended(end)),
        }
        ControlFlow::Continue(())
    }

    fn now(&self) -> Timestamp {
        self.ports.clock.now()
    }

    fn report(&mut self, input: Input) {
        self.machine.handle(self.now(), input);
    }

    fn notify(&mut self, progress: &Progress) {
        let plan = &self.machine.ledger().plan;
        tracing::debug!(cluster = %plan.cluster_id, plan = %plan.id, ?progress);
        self.listeners.retain(|listener| listener.unbounded_send(progress.clone()).is_ok());
    }

    fn current_span(&mut self) -> Span {
        let position = self.machine.position();
        self.span.take_if(|(earlier, _)| *earlier != position);

        let (number, name) = position;
        let (_, span) =
            self.span.get_or_insert_with(|| (position, tracing::info_span!("step", number, name)));
        span.clone()
    }

    fn report_hook_end_and_requests(&mut self) {
        if let Some(result) = self.hook.take() {
            self.report(Input::HookEnded(result));
        }
        if let Some(when) = self.canceller.take_suspension() {
            self.machine.note_asker(self.canceller.take_asker());
            self.report(Input::Pause(when));
        }

        if let Some(how) = self.canceller.take_cancel() {
            self.machine.note_asker(self.canceller.take_asker());
            self.report(Input::Cancel(how));
        } else if self.canceller.take_shutdown() {
            self.report(Input::Shutdown);
        }
    }

    /// Waits until the records are durable or one is older than `patience`, then reports the state of the
    /// journal and of the lease.
    async fn sync(&mut self, patience: Option<SignedDuration>) {
        self.recorder.flush_within(&*self.ports.clock, patience).await;
        self.report(Input::Journal(self.recorder.state()));
        self.report(Input::Lease(self.lock.lapses()));
    }

    /// Makes the lock's lease last for `length`. Tells the state machine whether that worked, and then how
    /// often the lease has expired, from which it learns whether the lock was held without a gap.
    async fn extend_lease(&mut self, length: SignedDuration) {
        let extension = match self.requests.drive_during(self.lock.extend(length.unsigned_abs())).await {
            Ok(()) => Extension::Granted,
            Err(error) if error.kind() == PortErrorKind::Unsupported => {
                Extension::Unsupported { held_until: self.lock.held_until() }
            }
            Err(error) => Extension::Failed(error),
        };
        self.report(Input::Extended(extension));
        self.report(Input::Lease(self.lock.lapses()));
    }

    /// Sleeps until `until`. Wakes early if the caller asks for something, such as a stop, or a nudge is
    /// answered.
    async fn sleep(&mut self, until: Timestamp) {
        let answered = poll_fn(|cx| self.requests.poll(cx));
        select(
            select(pin!(self.canceller.wait_for_request()), answered),
            self.ports.clock.sleep_until(until),
        )
        .await;
    }

    /// Performs a poll, and passes its results to the state machine. Abandons it if the caller asks to
    /// cancel, pause or shut down.
    async fn poll(&mut self, look: Look) {
        // Send the nudges in the background. Wait briefly for a first answer, so that the step can already
        // send the next nudge after this poll.
        self.requests.start(&self.ports, &look);
        if !look.nudges.is_empty() {
            self.sleep(later(self.now(), FIRST_ANSWER)).await;
        }

        let polling = poll_and_check(&self.ports, &self.machine, self.caller.as_deref(), look);
        // The guard watches the members during a slow poll. If it sees one fail, the poll is abandoned, and
        // the state machine gets the guard's answers instead.
        let polling = unless_emergency(&self.ports, &self.machine, polling)
            .map(|polled| polled.unwrap_or_else(|answers| Input::Looked(*answers)));
        let polling = self.requests.drive_during(polling);
        let mut input = match select(pin!(self.canceller.wait_for_request()), pin!(polling)).await {
            Either::Left(_) => return,
            Either::Right((input, _)) => input,
        };

        if let Input::Looked(looked) | Input::Checked(looked, _) = &mut input {
            self.requests.hand_answers_to(looked);
        }
        self.report(input);
    }

    /// Compares the rows of time-series replicas, and passes the result to the state machine. If the time of a
    /// pause or a request such as Ctrl-C comes first, only wakes the state machine. A long comparison also does
    /// that for each report, and at the end of the budget.
    async fn compare(&mut self, order: &CompareOrder, budget_ends: Timestamp) -> ControlFlow<Advance> {
        let running = self.comparison.get_or_insert_with(|| RunningComparison::start(&self.ports, order));
        let is_long = order.effort.is_proof();
        let slice_ends = is_long.then(|| running.next_report().min(budget_ends));
        let wake_at = [order.pause_at, slice_ends].into_iter().flatten().min();

        let timer = async {
            match wake_at {
                Some(time) => await_time(&*self.ports.clock, time).await,
                None => pending().await,
            }
        };
        let interruption = async {
            select(pin!(self.canceller.wait_for_request()), pin!(timer)).await;
        };
        let finished =
            match select(pin!(self.requests.drive_during(running.finish())), pin!(interruption)).await {
                Either::Left((comparison, _)) => Some(comparison),
                Either::Right(_) => None,
            };

        let now = self.ports.clock.now();
        for batch in running.take_batches() {
            self.machine.handle(now, Input::Counted(batch));
        }
        if let Some(comparison) = finished {
            self.comparison = None;
            if is_long && let Some(caller) = &self.caller {
                caller.note_comparison(&comparison);
            }
            self.report(Input::Compared(comparison));
            return ControlFlow::Continue(());
        }

        if is_long && let Some(progress) = running.report_if_due(now) {
            self.notify(&progress);
        }
        self.report(Input::Woke);
        if is_long && now >= budget_ends {
            ControlFlow::Break(Advance::Progress)
        } else {
            ControlFlow::Continue(())
        }
    }

    /// Performs an action, and tells the state machine its result and the state of the journal. The guard's
    /// recommission may go to several members, and `unanswered` has those that have not replied.
    async fn act(&mut self, order: &Order) {
        let (result, unanswered) = self.requests.drive_during(act(&self.ports, &self.machine, order)).await;
        let outcome = match result {
            Ok(result) => Input::Acted(result),
            Err(error) if error.has_advanced() => Input::Advanced(error),
            Err(error) => Input::Acted(ActResult::Failed { kind: error.kind(), message: error.chain() }),
        };

        self.report(Input::Unanswered(unanswered));
        self.report(Input::Journal(self.recorder.state()));
        self.report(outcome);
    }

    /// Undoes the operations that block this repair. A second call does nothing.
    async fn undo_others(&mut self) {
        if let Some(undo) = self.make_way.get_mut().ok().and_then(Option::take) {
            let notes = undo.await;
            self.report(Input::MadeWay(notes));
        }
    }

    /// Tells the state machine of a panic, and then only writes its last records and sends its last events.
    /// Any port may panic again, even the clock.
    async fn end_after_panic(&mut self, message: String) -> End {
        // This placeholder avoids a call of the clock.
        let at = Timestamp::MIN;
        self.machine.handle(at, Input::Journal(self.recorder.state()));
        self.machine.handle(at, Input::Panicked(message));

        loop {
            match self.machine.next_output(at) {
                Output::End(end) => return end,
                Output::Notify(progress) => self.notify(&progress),
                Output::Record(record) => {
                    let appending = async {
                        self.recorder.push(self.now(), record);
                        self.recorder.flush().await;
                    };
                    let _ = AssertUnwindSafe(appending).catch_unwind().await;
                }
                _ => {}
            }
        }
    }

    async fn clean_up(&mut self) {
        self.recorder.abandon();
        self.listeners.clear();
        self.hook.cancel();
        self.comparison = None;
        self.requests = Running::default();
        self.span = None;

        if let Err(error) = self.lock.release().await {
            let cluster = &self.machine.ledger().plan.cluster_id;
            tracing::warn!(%cluster, error = %error.chain(), "the operation lock is left to expire");
        }
    }
}

async fn poll_and_check(
    ports: &Ports,
    machine: &Machine,
    caller: Option<&dyn Caller>,
    mut look: Look,
) -> Input {
    let Some(checks) = look.checks.take() else {
        return Input::Looked(perform_poll(ports, &look).await);
    };

    // `check_in_poll` inspects the hosts and the CA if the checks need them, so the poll does not.
    look.hosts.clear();
    look.authority = None;
    let mut looked = perform_poll(ports, &look).await;

    let mut observation = machine.observation(&looked);
    let policy = &machine.ledger().plan.policy;
    let assessment = check_in_poll(ports, &mut observation, &looked.replies, &checks, policy, caller).await;
    looked.hosts.clone_from(&observation.hosts);
    Input::Checked(looked, Box::new((observation, assessment)))
}

/// Performs an action. Also returns the members that were sent the guard's recommission, and have not
/// answered.
async fn act(ports: &Ports, machine: &Machine, order: &Order) -> (Result<ActResult, PortError>, Vec<NodeId>) {
    if machine.is_guard_action(&order.act) {
        return recommission_through_any(ports, machine, order).await;
    }

    if matches!(order.act, Act::MarkGone { .. }) {
        return (act_through_accepting_member(ports, machine, order).await, Vec::new());
    }

    let acting = perform_act(ports, machine.ledger(), order);
    if !matches!(order.act, Act::Mark { .. }) {
        return (acting.await, Vec::new());
    }

    // KWDB sets the mark before it answers, so ranges may already drop replicas while the call hangs. The
    // guard therefore watches the members meanwhile, and abandons the call if one fails.
    let result = unless_emergency(ports, machine, acting).await.unwrap_or_else(|_| {
        Err(PortError::new(PortErrorKind::Deadline, "the call was abandoned, because a member is down"))
    });
    (result, Vec::new())
}

/// Performs an action. If our credentials are rejected, for example by sudo on that member's host, tries the
/// other members in turn. That is safe, because a rejected call has done nothing.
async fn act_through_accepting_member(
    ports: &Ports,
    machine: &Machine,
    order: &Order,
) -> Result<ActResult, PortError> {
    let mut result = perform_act(ports, machine.ledger(), order).await;
    for via in machine.ranked_members(ports.clock.now()) {
        let is_rejected = result.as_ref().is_err_and(|error| error.kind() == PortErrorKind::Authentication);
        if is_rejected && via.node != order.via.node {
            result = perform_act(ports, machine.ledger(), &Order { via: via.clone(), ..order.clone() }).await;
        }
    }
    result
}

//! Performs the calls of the library, follows the operations that they run, and interrupts them.

use std::sync::Arc;
use std::time::Duration;

use kwdb_scale::core::execute::Stopped;
use kwdb_scale::{
    Cluster, Cure, End, Error, ErrorReason, Hook, Next, NodeId, NodeRef, Operation, Past, Plan, Recommission,
    ResumeOptions, Review, ReviewRequest, Start, State, StopReason, Unfinished,
};
use tokio::sync::Notify;

use crate::Checked;
use crate::action::{Command, Course, Feature, Flag, Goal, Interruption, Moment, Operator};
use crate::outcomes::Outcome;
use crate::probe::Hold;
use crate::promise::Promise;
use crate::scene::Scene;

/// A run that takes longer in virtual time counts as hanging.
const LONGEST_RUN: Duration = Duration::from_hours(6);
const PLAN_PATIENCE: Duration = Duration::from_secs(90);

pub(crate) struct Planned {
    operator: Operator,
    pub(crate) plan: Plan,
    promise: Promise,
}

impl Scene {
    pub(crate) async fn plan(
        &self,
        operator: Operator,
        goal: &Goal,
        flags: &[Flag],
    ) -> Result<Planned, Error> {
        for host in goal.hosts() {
            self.create_hosts(*host);
        }

        let cluster = self.cluster(operator);
        let change = goal.to_change(flags);
        let planned = if flags.contains(&Flag::Uncounted) {
            let request = ReviewRequest::new(change).patience(PLAN_PATIENCE).without_counting();
            cluster.review(request).await.and_then(Review::into_plan)
        } else {
            cluster.plan_within(change, PLAN_PATIENCE).await
        };

        match planned {
            Ok(plan) => {
                Ok(Planned { operator, plan, promise: Promise::new(goal, flags, &self.probe.nodes()) })
            }
            Err(error) => {
                self.probe.note(format_args!("  {error}"));
                self.probe.record().outcomes.push(Outcome::PlanRefused);
                Err(error)
            }
        }
    }

    /// Starts a plan, and returns how its run ended. Returns `None` if it did not start, or crashed.
    pub(crate) async fn start(&mut self, planned: Planned, course: Course) -> Checked<Option<End>> {
        let Planned { operator, plan, promise } = planned;
        let is_uncounted = promise.has(Flag::Uncounted);
        self.probe.record().starting = Some(promise);

        let gone = plan.gone();
        let order: Start = match plan.consent() {
            Some(consent) => plan.approve(consent),
            None => plan.into(),
        };
        let order = if is_uncounted { order.without_counting() } else { order };

        let has_key = self.setup.has(Feature::KeysAndIds);
        let order = if has_key { order.key(self.world.now().to_string()).cause("a ticket") } else { order };

        let before = self.unfinished_states(operator).await;
        let cluster = self.cluster(operator);
        let end = self.run(operator, None, cluster.start(order.clone()), course).await?;
        if has_key && end.as_ref().is_some_and(|end| !is_refusal(end)) {
            self.repeat_start(operator, order).await?;
        }

        if !end.as_ref().is_some_and(is_refusal) {
            let still_down = self.ids(|node| !node.is_up && gone.contains(&node.id));
            self.lost.extend(still_down);
        } else if before != self.unfinished_states(operator).await {
            return Err("5: a refused plan has changed another operation".to_owned());
        }
        Ok(end)
    }

    async fn repeat_start(&self, operator: Operator, order: Start) -> Checked {
        let cluster = self.cluster(operator);
        let Ok(before) = cluster.journalled().await else { return Ok(()) };
        match cluster.start(order).await {
            Ok(again) if before.get(&again.id()).is_none() && !again.ledger().plan.is_empty() => {
                Err("a key has started a second operation".to_owned())
            }
            _ => Ok(()),
        }
    }

    pub(crate) async fn tell(
        &mut self,
        operator: Operator,
        operation: &Unfinished,
        command: Command,
        course: Course,
    ) -> Checked {
        let past = operation.past();
        let why = past.state();
        self.probe.note(format_args!("{operator:?}: {command:?} of the {} ({why:?})", past.goal()));

        // A service resumes an interrupted operation by itself. Only a person's resume ends a pause.
        if matches!(command, Command::Resume | Command::ResumeGone | Command::ResumeAccepting(_))
            && why != State::Interrupted
        {
            self.holds.retain(|id, hold| id != past.id() || hold.is_undo);
        }

        let cluster = self.cluster(operator);
        let is_by_id = self.setup.has(Feature::KeysAndIds);
        let call = async {
            match command {
                Command::Resume if is_by_id => {
                    cluster.operation(past.id()).await?.by("a service").resume().await
                }
                Command::Resume => cluster.resume(past).await,
                Command::ResumeGone => {
                    let options = ResumeOptions::default().gone(awaited_machines(operation));
                    cluster.resume_with(past, options).await
                }
                Command::ResumeAccepting(risk) => {
                    cluster.resume_with(past, ResumeOptions::default().accept(risk)).await
                }
                Command::Undo => cluster.undo_with(past, Default::default()).await,
                Command::Pause => begin_pause(&cluster, past).await,
            }
        };
        self.run(operator, Some((past, command)), call, course).await.map(drop)
    }

    pub(crate) async fn recommission(&self, operator: Operator, nodes: &[NodeId]) {
        let cluster = self.cluster(operator);
        let result = self.repeat_after_a_cut(async || cluster.recommission(nodes).await).await;
        self.probe.note(format_args!("{operator:?} has recommissioned {nodes:?}: {result:?}"));

        if result.is_err_and(|error| is_hook_failure(&error)) {
            for node in nodes {
                self.probe.record().excuses.grant_for_hook(*node, Hook::Joined);
            }
        }
    }

    pub(crate) async fn keep(&self, operator: Operator, node: NodeId) {
        let keeping = async || {
            let mut recommission = Recommission::plan(&self.cluster(operator), [node]).await?;
            if let Some(undo) = recommission.start_undo().await? {
                self.probe.clone().transcribe_events(undo.events()).await;
            }
            recommission.run().await
        };
        let result = self.repeat_after_a_cut(keeping).await;
        self.probe.note(format_args!("  {result:?}"));

        if result.is_err_and(|error| is_hook_failure(&error)) {
            self.probe.record().excuses.grant_for_hook(node, Hook::Joined);
        }
    }

    /// Makes a call that has no journal. If it fails while the operators are cut off, repeats it after the
    /// heal.
    pub(crate) async fn repeat_after_a_cut<T>(
        &self,
        call: impl AsyncFn() -> Result<T, Error>,
    ) -> Result<T, Error> {
        let began = self.world.now();
        match Box::pin(call()).await {
            Err(error) if is_hook_failure(&error) => Err(error),
            Err(error) if self.probe.record().network.hidden_until > began => {
                self.probe.note(format_args!("  the call is repeated after the heal: {error}"));
                self.probe.end_cuts();
                Box::pin(call()).await
            }
            result => result,
        }
    }

    async fn unfinished_states(&self, operator: Operator) -> Vec<State> {
        self.unfinished(operator).await.iter().map(Unfinished::state).collect()
    }

    /// Makes a call that runs an operation, and waits until that has ended or crashed.
    async fn run(
        &mut self,
        operator: Operator,
        command: Option<(&Past, Command)>,
        call: impl Future<Output = Result<Operation, Error>>,
        course: Course,
    ) -> Checked<Option<End>> {
        let cluster = &self.cluster(operator);
        let due = Arc::new(Notify::new());
        self.probe.record().interruption = course.moment().map(|moment| (moment, due.clone()));
        let changes_before = self.probe.record().changes;

        let may_crash_early = matches!(course.moment(), Some(Moment::InRecord { .. }));
        let started = tokio::select! {
            biased;
            started = call => Some(started),
            () = due.notified(), if may_crash_early => None,
        };

        let mut end = None;
        match &started {
            Some(Ok(operation)) => {
                tokio::spawn(self.probe.clone().transcribe_events(operation.events()));
                self.restrict(operation, command);
                end = self.follow_in_time(cluster, operation, &due, course).await?;
                self.log_end(end.as_ref());
                self.check_outlooks(cluster, operation, end.as_ref()).await;
                if end.is_some() {
                    Box::pin(self.compare_next_after_restart(operator, operation)).await?;
                }
            }
            Some(Err(error)) => self.probe.note(format_args!("  {error}")),
            None => self.crash_during_call(cluster, command).await,
        }
        self.probe.record().end_run();

        let is_refused = matches!(started, Some(Err(_))) || end.as_ref().is_some_and(is_refusal);
        if is_refused && self.probe.record().changes != changes_before {
            return Err("5: a refusal has changed the cluster".to_owned());
        }
        self.probe.verdict()?;
        Ok(end)
    }

    async fn check_outlooks(&self, cluster: &Cluster, operation: &Operation, end: Option<&End>) {
        let id = operation.id();
        if end.is_some()
            && let Err(stopped) = operation.wait().await
        {
            self.probe.check_outlook(&id, stopped.outlook());
        }

        if let Ok(history) = Box::pin(cluster.journalled()).await
            && let Some(past) = history.get(&id)
        {
            self.probe.check_outlook(&id, &history.outlook(past, None));
        }
    }

    async fn compare_next_after_restart(&self, operator: Operator, operation: &Operation) -> Checked {
        let Err(stopped) = operation.wait().await else { return Ok(()) };

        // The store or the cluster may be down, and the journal may lack the stop.
        let Ok(found) = self.restarted(operator).await.operation(&operation.id()).await else {
            return Ok(());
        };
        if found.ledger().ended.as_ref() != Some(stopped.end()) || found.snapshot().end.is_none() {
            return Ok(());
        }

        let after_restart = found.wait().await.unwrap_err().next();
        self.probe.note(format_args!("  next: {after_restart:?}"));
        if after_restart != stopped.next() {
            return Err(format!("next() was {:?}, and is {after_restart:?} after a restart", stopped.next()));
        }
        let would_count = found.ledger().cancel.is_none() && !found.ledger().is_suspending();
        if would_count && !found.ledger().crashes.is_empty() && matches!(after_restart, Next::ResumeAfter(_))
        {
            return Err("next() resumes an operation whose count has crashed a member".to_owned());
        }
        Ok(())
    }

    /// Tells the probe which undo or pause restricts the operation that has begun to run.
    fn restrict(&mut self, operation: &Operation, command: Option<(&Past, Command)>) {
        match command {
            Some((past, Command::Undo)) => self.hold(past.id(), Hold { is_undo: true, ..Hold::default() }),
            Some((past, Command::Pause)) => {
                self.hold(past.id(), Hold { forbids_hooks: true, ..Hold::default() })
            }
            _ => self.probe.record().hold = self.holds.get(&operation.id()).cloned(),
        }
    }

    async fn crash_during_call(&mut self, cluster: &Cluster, command: Option<(&Past, Command)>) {
        self.probe.note("  the process crashes during the call");
        cluster.simulate_crash().await;

        // An undo or a pause that crashed must not leave a stopped operation that a service would resume and
        // complete.
        if let Some((past, Command::Undo | Command::Pause)) = command
            && past.state() != State::Interrupted
        {
            self.hold(past.id(), Hold::default());
        }
    }

    async fn follow_in_time(
        &mut self,
        cluster: &Cluster,
        operation: &Operation,
        due: &Arc<Notify>,
        course: Course,
    ) -> Checked<Option<End>> {
        let overdue = Arc::new(Notify::new());
        self.notify_after(LONGEST_RUN, &overdue);

        tokio::select! {
            biased;
            () = overdue.notified() => Err("1: the run does not end".to_owned()),
            end = self.follow(cluster, operation, due, course) => Ok(end),
        }
    }

    async fn follow(
        &mut self,
        cluster: &Cluster,
        operation: &Operation,
        due: &Arc<Notify>,
        course: Course,
    ) -> Option<End> {
        match course.moment() {
            Some(Moment::AtOnce) => due.notify_one(),
            Some(Moment::AfterSeconds(seconds)) => self.notify_after(Duration::from_secs(seconds), due),
            _ => {}
        }

        tokio::select! {
            biased;
            () = due.notified() => {}
            _ = operation.wait() => return operation.snapshot().end,
        }

        match (operation.snapshot().end, course) {
            (None, Course::Interrupted(_, how)) => self.interrupt(cluster, operation, how).await,
            (end, _) => end,
        }
    }

    async fn interrupt(
        &mut self,
        cluster: &Cluster,
        operation: &Operation,
        how: Interruption,
    ) -> Option<End> {
        self.probe.note(format_args!("  {how:?}"));
        let hold = Hold { may_finish: self.probe.record().being_stopped.clone(), ..Hold::default() };

        match how {
            Interruption::Crash => {
                cluster.simulate_crash().await;
                return None;
            }
            Interruption::StopRequest => drop(operation.stop().await),
            Interruption::Shutdown => drop(operation.shutdown().await),
            Interruption::ShutdownThenStop => {
                let stop = async {
                    tokio::task::yield_now().await;
                    operation.stop().await
                };
                drop(tokio::join!(biased; operation.shutdown(), stop));
            }
            Interruption::PauseRequest => {
                if operation.suspend_at(jiff::Timestamp::MIN).is_ok() {
                    self.hold(&operation.id(), hold);
                }
            }
            Interruption::UndoRequest => {
                self.hold(&operation.id(), Hold { is_undo: true, ..hold });
                return Some(self.undo_running(operation).await);
            }
            Interruption::JournalFails => self.probe.record().journal_fails = true,
            Interruption::LockIsLost => self.probe.record().is_lock_lost = true,
            Interruption::StoreFails(seconds) => return self.fail_store(operation, seconds).await,
            Interruption::StoreFailsOverPause(seconds) => {
                let _ = operation.suspend_at(self.world.now() + Duration::from_secs(seconds / 2));
                return self.fail_store(operation, seconds).await;
            }
            Interruption::LockIsTakenOver(seconds) => return self.take_over_lock(operation, seconds).await,
            Interruption::By(fault) if self.is_possible(fault) => self.inject(fault),
            Interruption::By(_) => self.probe.note("  that fault is not possible now"),
        }

        if let Err(ending) = operation.wait().await
            && let End::Stopped(stopped) = ending.end()
            && stopped.reason == StopReason::Journal
        {
            self.after_journal_stop(operation, stopped, how);
        }
        operation.snapshot().end
    }

    async fn undo_running(&self, operation: &Operation) -> End {
        match operation.undo().await {
            Ok(proof) => {
                // The undo may have had a run of its own, whose events we have not seen.
                for warning in proof.warnings() {
                    self.probe.after_warning(warning);
                }
                End::Undone(proof.lines().to_vec())
            }
            // The call does not wait for a cluster that is silent.
            Err(stopped) if stopped.error().is_some() => match operation.wait().await {
                Ok(proof) => End::Done(proof.lines().to_vec()),
                Err(stopped) => stopped.end().clone(),
            },
            Err(stopped) => stopped.end().clone(),
        }
    }

    /// Checks and counts a stop for which the run could write no record.
    fn after_journal_stop(&self, operation: &Operation, stopped: &Stopped, how: Interruption) {
        // A run that has lost its lock cannot know what the next holder has changed.
        if matches!(how, Interruption::JournalFails) {
            self.probe.check_unrecorded_stop(&operation.id(), stopped);
        }

        let outcome = match how {
            Interruption::LockIsLost => Outcome::StoppedWithoutLock,
            _ => Outcome::StoppedWithoutJournal,
        };
        self.probe.record().outcomes.push(outcome);
    }

    fn hold(&mut self, id: &str, mut hold: Hold) {
        hold.is_undo |= self.holds.get(id).is_some_and(|earlier| earlier.is_undo);
        self.probe.record().hold = Some(hold.clone());

        // A repair may undo the operation later, which runs hooks.
        self.holds.insert(id.to_owned(), Hold { forbids_hooks: false, ..hold });
    }

    fn notify_after(&self, time: Duration, notify: &Arc<Notify>) {
        let notify = notify.clone();
        self.world.at(self.world.now() + time, move |_| notify.notify_one());
    }

    fn log_end(&self, end: Option<&End>) {
        let line = match end {
            Some(End::Done(lines)) => format!("done: {}", lines.last().map_or("", String::as_str)),
            Some(End::Undone(lines)) => format!("undone: {}", lines.join("; ")),
            Some(End::Stopped(stopped)) => format!("stopped ({:?}): {}", stopped.reason, stopped.message),
            None => return,
        };
        self.probe.note(format_args!("  {line}"));
    }
}

/// Returns the run that carries a pause out, as `kwscale pause` does.
async fn begin_pause(cluster: &Cluster, past: &Past) -> Result<Operation, Error> {
    let operation = cluster.operation(past.id()).await?;
    operation.pause_at(jiff::Timestamp::MIN).await?;

    let resting = cluster.unfinished().await?.into_iter().find(|left| left.past().id() == past.id());
    match resting.filter(|left| left.state() != State::Paused) {
        Some(left) => left.resume().await,
        None => Ok(operation),
    }
}

fn is_hook_failure(error: &Error) -> bool {
    error.reason() == Some(ErrorReason::HookFailed)
}

fn is_refusal(end: &End) -> bool {
    matches!(end, End::Stopped(stopped) if stopped.reason == StopReason::Refused)
}

/// Returns the machines that the cures of an operation ask about.
pub(crate) fn awaited_machines(operation: &Unfinished) -> Vec<NodeRef> {
    let machines = operation.cures().iter().flat_map(|cure| match cure {
        Cure::ResumeIfGone { machines, .. } => machines.as_slice(),
        _ => &[],
    });
    machines.cloned().collect()
}

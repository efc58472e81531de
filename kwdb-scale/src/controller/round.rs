//! One round of a controller: read, decide, act, and follow the operation.

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use jiff::Timestamp;
use kwdb_scale_core::comparison::Crash;
use kwdb_scale_core::execute::{End, Ledger};
use kwdb_scale_core::ports::{PortError, PortErrorKind};
use kwdb_scale_core::request::change::Change;
use kwdb_scale_core::warning::{Warning, WarningKind};

use super::appraisal::Appraisal;
use super::decide::{crash_alert, token_of};
use super::failure::Failure;
use super::memory::{FailureStreak, StopByCount, is_of_failed_counts, only_death};
use super::{Alert, Controller, Decision, Report, Wait};
use crate::error::{Error, ErrorReason};
use crate::history::KnownCrash;
use crate::operation::Operation;
use crate::review::SharedRows;
use crate::supervision::pager::Cause;
use crate::supervision::watch::IsAllowed;
use crate::time::later;

/// The number of decisions in one round, if they keep turning out to be outdated.
const MOST_DECISIONS: usize = 3;

impl Controller {
    pub(super) fn now(&self) -> Timestamp {
        self.clock.now()
    }

    pub(super) fn run_round(&mut self) -> BoxFuture<'_, Result<Decision, Error>> {
        Box::pin(async move {
            let mut decisions = 0;
            loop {
                let appraisal = self.appraise_and_alert().await?;
                let decision = appraisal.conclusion.decision.clone();
                self.reporter.report_decision(&decision);

                let failure = match Box::pin(self.act(&appraisal)).await {
                    Ok(()) => return Ok(decision),
                    Err(failure) => failure,
                };

                decisions += 1;
                if failure.error.reason() == Some(ErrorReason::Outdated) && decisions < MOST_DECISIONS {
                    continue;
                }

                self.note_failure(Some(&decision), &failure.error, failure.alert(&decision));
                return match failure.error {
                    Error::Busy(_) => Ok(Decision::Wait(Wait::Running)),
                    error => Err(error),
                };
            }
        })
    }

    /// Reads the facts, decides, and raises or clears alerts. If a repair is due, shuts down any other
    /// operation that this controller's `Cluster` handles run.
    async fn appraise_and_alert(&mut self) -> Result<Appraisal, Error> {
        self.pager.begin_round(&self.cluster).await;
        let mut appraisal = self.appraise().await;
        let watched = self.watch_rows_of_last_answer(appraisal.as_ref().ok()).await;
        if appraisal.is_ok() && matches!(watched, Ok(true)) {
            appraisal = self.appraise().await;
        }

        self.handle.state().last_round = Some(self.now());
        let appraisal = appraisal.inspect_err(|error| self.note_failure_to_read(error))?;
        let conclusion = &appraisal.conclusion;

        let memory = &mut self.memory;
        memory.members_alert.clone_from(&conclusion.members_alert);
        // Forget the failures that are over. One without an action was a failure to read, and is kept while
        // the journals or the desired members are still unreadable.
        memory.failures.retain(|failure| match &failure.action {
            Some(action) => conclusion.still_failing.contains(action),
            None => appraisal.unknown.is_some() || watched.is_err(),
        });
        let mut alerts = conclusion.alerts.clone();
        if watched.is_err() {
            alerts.extend(memory.failure_of(None).and_then(FailureStreak::alert));
        }
        self.reporter.update_alerts(&mut memory.raised, alerts);

        if let Err(error) = &watched
            && appraisal.unknown.is_none()
            && !matches!(error, Error::Busy(_))
        {
            self.note_failure_to_read(error);
        }
        if let Some(error) = &appraisal.unknown {
            self.note_failure_to_read(error);
            if matches!(conclusion.decision, Decision::Wait(_) | Decision::CallPerson(_)) {
                self.reporter.report_decision(&conclusion.decision);
            }
        }

        self.page_and_report_results(&appraisal).await;

        // Another operation may hold the lock for hours while it waits for the lost member, so it is shut
        // down for the repair. So is the last part of an earlier repair, wherever that runs.
        if conclusion.is_repair_due {
            let is_urgent =
                |ledger: &Ledger| ledger.plan.request.operation.is_repair() && !ledger.is_data_safe();
            match self.handle.running_here() {
                Some(running) if is_urgent(&running.ledger()) => {}
                Some(running) => drop(running.shutdown().await),
                None if conclusion.decision.is_action() => {}
                None => drop(self.cluster.make_lock_free().await),
            }
        }
        appraisal.unless_incomplete()
    }

    async fn watch_rows_of_last_answer(&mut self, appraisal: Option<&Appraisal>) -> Result<bool, Error> {
        let (Some(nodes), Some(watch)) = (self.reader.take_last_answer(), &mut self.watch) else {
            return Ok(false);
        };

        // A change counts by itself, and a repair must not wait for a count.
        let is_change_due = appraisal.is_none_or(|appraisal| appraisal.conclusion.decision.is_action());
        let is_released =
            |known: &KnownCrash| appraisal.is_some_and(|it| it.desired.released.contains(&token_of(known)));
        let may_count = !is_change_due && self.memory.crashes.iter().all(is_released);

        let leave = may_count.then_some::<IsAllowed<'_>>(&is_released);
        watch.run_round(&self.cluster, &nodes, leave, self.limits.interval).await
    }

    /// Resolves the pages of an earlier process or of another instance too, once this one can tell that they are over.
    async fn page_and_report_results(&mut self, appraisal: &Appraisal) {
        let Appraisal { conclusion, history, observation, unknown, .. } = appraisal;
        if unknown.is_some() {
            return self.page_own_alerts().await;
        }
        self.page_alerts(|cause| cause.needs_watching && !conclusion.is_calm).await;

        let deliver = |past: &_, result: &_| self.reporter.report_result(past, result);
        self.results.deliver(&self.cluster, history, Some(observation), deliver).await;
    }

    pub(super) async fn page_own_alerts(&mut self) {
        self.page_alerts(|_| true).await;
    }

    /// `is_undecided` judges the open pages that this controller has not raised.
    async fn page_alerts(&mut self, is_undecided: impl Fn(&Cause) -> bool) {
        let as_cause = |alert: &Alert| {
            (alert.key(), Cause { text: alert.to_string(), needs_watching: alert.needs_watching() })
        };
        let causes = self.memory.raised.iter().map(as_cause).collect();

        let mut of_others = self.pager.open();
        of_others.retain(|name, cause| !self.pager.has_delivered(name) && is_undecided(cause));
        let undecided = of_others.into_keys().collect();
        self.pager.settle(&self.cluster, causes, &undecided, |page| self.reporter.page(page)).await;
    }

    fn note_failure_to_read(&mut self, error: &Error) {
        self.note_failure(None, error, Alert::failing(None, error));
    }

    /// Counts a failure of `action`, or of reading if that is `None`. Reports it if it is new, and raises its
    /// alert once that is due.
    fn note_failure(&mut self, action: Option<&Decision>, error: &Error, alert: Alert) {
        if error.reason() == Some(ErrorReason::Closed) {
            return;
        }

        let message = error.to_string();
        let is_repeated = self.memory.failure_of(action).is_some_and(|last| last.error == message);
        if !is_repeated && !matches!(error, Error::Busy(_)) {
            self.reporter.report(Report::Failed(message));
        }

        if let Some(alert) = self.memory.note_failure(action, error, alert, self.now(), &self.limits) {
            self.reporter.raise(&mut self.memory.raised, alert);
        }
    }

    /// Carries out a decision, and waits until its operation has ended or stopped.
    async fn act(&mut self, appraisal: &Appraisal) -> Result<(), Failure> {
        let decision = &appraisal.conclusion.decision;
        let rows = &SharedRows::default();
        // These futures are large, and would otherwise fill the stack of a debug build.
        let starting = match decision {
            Decision::Nothing | Decision::Wait(_) | Decision::CallPerson(_) => return Ok(()),
            Decision::Resume(id) => self.resume(appraisal, id).boxed(),
            Decision::Withdraw { operation, others, .. } => {
                self.withdraw(appraisal, operation, others, rows).boxed()
            }
            Decision::FinishRemoval { operation, node, host } => {
                self.finish_removal(appraisal, operation, *node, host).boxed()
            }
            Decision::Add(host) => self.start_change(appraisal, Change::add([host.clone()]), rows).boxed(),
            Decision::Remove { node, .. } => {
                self.start_change(appraisal, Change::remove([*node]), rows).boxed()
            }
            Decision::Retire { node, .. } => {
                self.start_change(appraisal, Change::remove([*node]).gone(), rows).boxed()
            }
            Decision::Repair { node, host, spares } => {
                self.start_repair(appraisal, *node, host, spares, rows).boxed()
            }
        };
        let started = starting.await;
        for crash in rows.get().iter().flat_map(|comparison| &comparison.crashes) {
            self.report_crash(crash);
        }
        let result = match started {
            Ok(operation) => Box::pin(self.follow(&operation, appraisal)).await.map_err(Failure::from),
            Err(failure) => Err(failure),
        };

        // If the machine was switched off but its repair has failed, say so now. The next round may be unable
        // to read anything.
        if let (Err(failure), Decision::Repair { host, .. }) = (&result, decision)
            && failure.error.reason() != Some(ErrorReason::FenceFailed)
            && only_death(&appraisal.observation).is_some_and(|death| self.memory.has_fenced(death))
        {
            self.reporter.raise(&mut self.memory.raised, Alert::Fenced(host.clone()));
        }
        result
    }

    /// Remembers a crash under the count of a plan. Raises the alert now, because the crash may have taken the quorum
    /// that the next round needs.
    fn report_crash(&mut self, crash: &Crash) {
        let known = KnownCrash { crash: crash.clone(), seen_at: self.wall_time() };
        self.reporter.raise(&mut self.memory.raised, crash_alert(&known));
        self.memory.crashes.retain(|earlier| earlier.crash.node != crash.node);
        self.memory.crashes.push(known);
    }

    /// Reports the events of an operation, and keeps watching the cluster. Fails if the operation is refused
    /// or yields.
    async fn follow(&mut self, operation: &Operation, appraisal: &Appraisal) -> Result<(), Error> {
        let action = &appraisal.conclusion.decision;
        let interval = self.limits.interval;
        self.results.note_run(operation.clone());
        let mut events = operation.events();
        let mut next_appraisal = later(self.now(), interval);

        loop {
            match tokio::time::timeout(interval, events.next()).await {
                Ok(Some(event)) => self.reporter.report(Report::Event(Box::new(event))),
                Ok(None) => break,
                // No event has come within the interval.
                Err(_) => {}
            }

            if self.now() >= next_appraisal && operation.snapshot().end.is_none() {
                // The operation has passed its first checks, so forget earlier failures to start it.
                if operation.ledger().admitted {
                    self.memory.forget_failure(Some(action));
                }
                // Update the alerts. An error is reported inside the call, and must not affect the operation.
                let _ = self.appraise_and_alert().await;
                next_appraisal = later(self.now(), interval);
            }
        }

        // This returns once the lock is free.
        let result = operation.wait().await;
        self.memory.stopped_by_count = result.as_ref().err().and_then(StopByCount::of);

        // The journal has a crash, and a person must not wait for the next round to hear of it.
        if !operation.ledger().crashes.is_empty() {
            let _ = self.appraise_and_alert().await;
        }

        if let Err(stopped) = result
            && matches!(stopped.end(), End::Stopped(end) if end.reason.is_final())
        {
            // Only a person can mend the rows. After any other change of the cluster, a new plan may well
            // succeed.
            let is_of_rows =
                |warning: &Warning| warning.kind == WarningKind::ShortReplica || is_of_failed_counts(warning);
            let needs_person = stopped.warnings().iter().any(is_of_rows);
            let kind = if needs_person { PortErrorKind::Denied } else { PortErrorKind::Unreachable };

            let error = PortError::new(kind, stopped.to_string());
            return Err(Error::because(
                ErrorReason::OperationRefused,
                format!("operation {}", stopped.id()),
                error,
            ));
        }

        self.memory.forget_failure(Some(action));
        Ok(())
    }
}

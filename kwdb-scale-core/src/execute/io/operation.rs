//! Begins, resumes and runs an operation.

use std::fmt;
use std::pin::Pin;
use std::sync::Mutex;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_channel::mpsc;
use futures_util::Stream;

use super::canceller::Canceller;
use super::driver::{Advance, Driver};
use super::launch::{Inheritance, Launch, Resumer};
use crate::execute::event::Progress;
use crate::execute::machine::Machine;
use crate::journal::{End, JournalRecord, Ledger, OutOfOrder, Record};
use crate::plan::{Plan, Start, Step, Violation, check};
use crate::ports::{LockGuard, PortError, Ports};
use crate::topology::HostName;

/// Plan rules that [`Operation::begin`] does not enforce, because programs may adjust a plan's policy, which
/// invalidates its id.
const LEFT_TO_THE_CALLER: [&str; 2] = ["content-id", "policy-sane"];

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
    #[error("plan {plan} breaks rules; make the plan again: {}", join_violations(.violations))]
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
    driver: Driver,
}

impl fmt::Debug for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Operation")
            .field("plan", &self.ledger().plan.id)
            .field("cursor", &self.ledger().cursor)
            .finish_non_exhaustive()
    }
}

impl Operation {
    /// Validates the plan with [`check`] and takes the lock. Nothing is recorded or changed before the first
    /// [`advance`](Self::advance), so dropping the operation before then leaves nothing to resume.
    ///
    /// A plan that clears old data must be [approved](Plan::approve).
    ///
    /// # Errors
    /// [`ExecuteError::EmptyPlan`], [`ExecuteError::Unsound`], [`ExecuteError::Consent`],
    /// [`ExecuteError::Lock`].
    pub async fn begin(start: impl Into<Start>, ports: Ports) -> Result<Self, ExecuteError> {
        Self::begin_with(start.into(), ports, Launch::default()).await
    }

    /// Like [`begin`](Self::begin), with options.
    ///
    /// # Errors
    /// As [`begin`](Self::begin).
    pub async fn begin_with(start: Start, ports: Ports, launch: Launch) -> Result<Self, ExecuteError> {
        let Start { plan, consent, counts_rows, key, cause, .. } = start;
        if plan.is_empty() {
            return Err(ExecuteError::EmptyPlan);
        }
        validate(&plan)?;

        if let Some(token) = plan.consent()
            && consent.as_ref() != Some(&token)
        {
            return Err(ExecuteError::Consent { token });
        }
        for step in &plan.steps {
            if let Step::Certify { host, .. } = step
                && ports.certificates.is_none()
            {
                return Err(ExecuteError::NoCertificates { host: host.clone() });
            }
        }

        let lock = take_lock(&ports, &plan).await?;

        // A repeated start looks for the journal, so that must exist before this one returns.
        let cause = cause.map(|text| Record::Cause { text });
        let mut first_record_number = 1;
        let mut machine = if key.is_some() {
            for record in [Record::Begun { plan: Box::new(plan.clone()) }].into_iter().chain(cause) {
                let entry = JournalRecord { seq: first_record_number, at: ports.clock.now(), record };
                ports.journal.append(&entry).await.map_err(ExecuteError::Journal)?;
                first_record_number += 1;
            }
            Machine::resume(Ledger::new(plan))
        } else {
            let mut machine = Machine::begin(plan);
            if let Some(cause) = cause {
                machine.record(cause);
            }
            machine
        };

        if !counts_rows {
            machine.skip_row_counts();
        }
        Ok(Self::launch(Driver::new(machine, ports, lock, first_record_number), launch))
    }

    /// Resumes the operation that the journal records.
    ///
    /// # Errors
    /// [`ExecuteError::Ended`] when it is done, undone or refused, [`ExecuteError::OutOfOrder`],
    /// [`ExecuteError::Journal`], [`ExecuteError::Lock`], and [`ExecuteError::Unsound`] if the journal's plan
    /// does not pass [`check`].
    pub async fn resume(ports: Ports) -> Result<Self, ExecuteError> {
        Self::resume_with(ports, None, Launch::default()).await
    }

    /// Like [`resume`](Self::resume), with options. The journal has the `resumer` before this returns.
    ///
    /// # Errors
    /// As [`resume`](Self::resume).
    pub async fn resume_with(
        ports: Ports,
        resumer: Option<Resumer>,
        launch: Launch,
    ) -> Result<Self, ExecuteError> {
        // The first reading only finds the plan, which is needed to take the lock.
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
        let record = resumer.map_or(Record::Resumed, Resumer::into_record);
        ledger.apply(&record)?;

        let seq = records.len() as u64 + 1;
        let record = JournalRecord { seq, at: ports.clock.now(), record };
        ports.journal.append(&record).await.map_err(ExecuteError::Journal)?;
        Ok(Self::launch(Driver::new(Machine::resume(ledger), ports, lock, seq + 1), launch))
    }

    fn launch(mut driver: Driver, launch: Launch) -> Self {
        driver.hook_runner = launch.hooks;
        driver.caller = launch.caller;

        let machine = &mut driver.machine;
        machine.cede_settings(launch.ceded_settings);
        if let Some(observation) = &launch.members {
            machine.see_members(observation);
        }
        if !launch.accepted.is_empty() {
            machine.accept(launch.accepted);
        }
        machine.state_gone(launch.gone);
        Self { driver }
    }

    /// Returns the label with which the operation of a plan takes the lock. It contains the id of the plan.
    pub fn lock_label(plan: &Plan) -> String {
        format!("{} plan {} cluster {}", plan.kind(), plan.id, plan.cluster_id)
    }

    /// Gives the run what older operations have left. Call it before the first [`advance`](Self::advance).
    ///
    /// This is no part of a [`Launch`], because the record of a resume changes which operation has run last.
    pub fn inherit(&mut self, inheritance: Inheritance) {
        let machine = &mut self.driver.machine;
        machine.note_crashes(inheritance.crashes);
        if let Some((others, undo)) = inheritance.displaced {
            machine.displace(others);
            self.driver.make_way = Mutex::new(Some(undo));
        }
        if let Some(observation) = &inheritance.observation {
            machine.inherit_settings(inheritance.balancing_holder.as_ref(), observation);
        }
    }

    /// Returns the durable state.
    pub fn ledger(&self) -> &Ledger {
        self.driver.machine.ledger()
    }

    /// Subscribes to the progress events from now on.
    pub fn events(&mut self) -> EventStream {
        let (sender, receiver) = mpsc::unbounded();
        self.driver.listeners.push(sender);
        EventStream(receiver)
    }

    /// Returns a handle that stops, undoes or suspends the operation.
    pub fn canceller(&self) -> Canceller {
        self.driver.canceller.clone()
    }

    /// Returns `true` while a node is marked and ranges may still drop replicas. The operation protects their
    /// quorum during that time.
    ///
    /// Keep running it instead of dropping it. To stop, [cancel](Canceller::cancel) it and await its end.
    pub fn must_not_be_left(&self) -> bool {
        self.driver.machine.is_guarding()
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
    /// operation waits for is finished even if that takes longer; each has its own deadline. The comparison of
    /// all time-series rows keeps to the budget, and the next call continues it.
    ///
    /// If a port panics, the operation stops with
    /// [`StopReason::Panicked`](crate::execute::StopReason::Panicked).
    pub async fn advance(&mut self, budget: Duration) -> Advance {
        self.driver.advance(budget).await
    }
}

fn join_violations(violations: &[Violation]) -> String {
    violations.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}

fn describe_final_end(end: &End) -> String {
    match end {
        End::Done(_) => "it is done".to_owned(),
        End::Undone(_) => "it was undone".to_owned(),
        End::Stopped(stopped) => format!("{}; make a new plan", stopped.message),
    }
}

/// Rejects a plan that breaks a rule of the plan checker. The rules about its id and its policy are skipped,
/// because a program may adjust the policy after planning.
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
    let is_repair = plan.request.operation.is_repair();
    let lock = if is_repair { ports.lock.acquire_for_repair(&label) } else { ports.lock.acquire(&label) };
    lock.await.map_err(ExecuteError::Lock)
}

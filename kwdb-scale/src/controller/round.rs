//! One round of a controller: read, decide, act, and follow the operation.

use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use jiff::Timestamp;
use kwdb_scale_core::execute::End;
use kwdb_scale_core::observation::{HostMap, Observation};
use kwdb_scale_core::ports::{LockGuard, PortError, PortErrorKind};
use kwdb_scale_core::topology::{HostName, NodeClass, NodeId};
use kwdb_scale_local::operator;

use super::decide::{Situation, Verdict, bad_hosts, decide, decide_in_part, is_repair};
use super::limits::later;
use super::memory::only_death;
use super::reader::{inspect, read_localities};
use super::repair::{Loss, Repair};
use super::{Alert, Controller, Decision, Desired, Overview, Report, Wait, repair, service};
use crate::change::Change;
use crate::error::{Error, ErrorReason};
use crate::history::initiator::{CONTROLLER, CONTROLLER_WITHOUT_FENCE};
use crate::history::{History, Past, Revision};
use crate::operation::{Operation, ResumeOptions};
use crate::status::Status;

/// The number of decisions in one round, if they keep turning out to be outdated.
const MOST_DECISIONS: usize = 3;

/// A verdict, with the facts on which it rests.
pub(super) struct Look {
    pub(super) verdict: Verdict,
    observation: Observation,
    history: History,
    revision: Revision,
    desired: Desired,
    /// The reason why the journals or the desired members are unknown.
    unknown: Option<Error>,
}

impl Look {
    fn operation(&self, id: &str) -> Result<&Past, Error> {
        self.history.get(id).ok_or_else(|| Error::Ended(format!("the journal {id} is gone")))
    }

    fn resume_options(&self) -> ResumeOptions {
        let mut options = ResumeOptions::default().by(initiator(CONTROLLER));
        options.revision = Some(self.revision.clone());
        options
    }

    /// Fails if a fact is unknown. Only a resume does not depend on the desired members.
    pub(super) fn unless_incomplete(self) -> Result<Self, Error> {
        match self.unknown {
            Some(error) if !self.verdict.decision.is_action() => Err(error),
            _ => Ok(self),
        }
    }
}

impl Controller {
    pub(super) fn now(&self) -> Timestamp {
        self.clock.now()
    }

    /// Returns the time to compare with journals, which other clocks have written. A new clock starts at the wall clock's time.
    fn wall_time(&self) -> Timestamp {
        self.cluster.ports().clock.now()
    }

    pub(super) fn run_round(&mut self) -> BoxFuture<'_, Result<Decision, Error>> {
        Box::pin(async move {
            let mut decisions = 0;
            loop {
                let look = self.look_and_alert().await?;
                let decision = look.verdict.decision.clone();
                self.reporter.report_decision(&decision);

                let error = match Box::pin(self.act(&look)).await {
                    Ok(()) => return Ok(decision),
                    Err(error) => error,
                };

                decisions += 1;
                if error.reason() == Some(ErrorReason::Outdated) && decisions < MOST_DECISIONS {
                    continue;
                }

                self.note_failure(Some(&decision), &error);
                return match error {
                    Error::Busy(_) => Ok(Decision::Wait(Wait::Running)),
                    error => Err(error),
                };
            }
        })
    }

    /// Decides. An action is decided on a complete observation.
    pub(super) fn look(&mut self) -> BoxFuture<'_, Result<Look, Error>> {
        Box::pin(async move {
            let look = self.look_once().await?;
            if !look.verdict.decision.is_action() {
                return Ok(look);
            }

            if let Decision::Repair { spares, .. } = &look.verdict.decision
                && spares.len() > 1
            {
                self.memory.localities.extend(read_localities(&self.cluster, spares).await);
            }
            self.reader.forget_scan();
            self.look_once().await
        })
    }

    async fn look_once(&mut self) -> Result<Look, Error> {
        self.cluster = self.handle.switch_to_newest();

        // The journals are read first, so that they change if an operation outdates any later answer.
        let history = self.reader.read_history(&self.cluster).await;
        let observation = self.reader.read_nodes(&self.cluster, self.now()).await;

        // A node is watched even while the store or the platform is down.
        self.memory.watch(observation.as_ref().ok(), self.now(), &self.limits);
        let observation = observation?;
        let (mut history, revision, unknown) = match history {
            Ok((history, revision)) => (history, revision, None),
            Err(error) => (History::default(), History::default().revision(), Some(error)),
        };
        if let Some(cluster) = observation.cluster_id.known() {
            history = history.only(cluster);
            self.handle.state().cluster_id = Some(cluster.clone());
        }

        let overview = self.overview(&observation, &history);
        let desired = match unknown {
            Some(error) => Err(error),
            None => service::ask_desired(&*self.platform, &overview).await,
        };
        let (desired, unknown) = match desired {
            Ok(desired) => (desired, None),
            Err(error) => {
                (Desired::members(overview.hosts()).maintenance(self.memory.maintenance.clone()), Some(error))
            }
        };

        // The service may have passed a new handle just before it listed a new host.
        self.cluster = self.handle.switch_to_newest();
        let inventory = self.cluster.inventory();
        self.memory.maintenance.clone_from(&desired.maintenance);
        self.memory.excuse_maintenance(&observation, &inventory);

        let situation = Situation {
            now: self.wall_time(),
            observation: &observation,
            inventory: &inventory,
            hosts: HostMap::new(&observation, &inventory),
            history: &history,
            desired: &desired,
            limits: &self.limits,
            can_fence: self.fence.is_some(),
            memory: &self.memory,
        };
        let verdict = if unknown.is_some() { decide_in_part(&situation) } else { decide(&situation) };

        self.memory.note_unlisted(&verdict.unlisted);
        Ok(Look { verdict, observation, history, revision, desired, unknown })
    }

    fn overview(&self, observation: &Observation, history: &History) -> Overview {
        let cluster = &self.cluster;
        let Status { mut nodes, mut new_hosts, removed_running, .. } =
            Status::new(cluster.label(), &cluster.inventory(), observation, cluster.policy());

        nodes.retain(|node| node.class != NodeClass::Removed && !removed_running.contains(&node.id));

        // A service that lists the first new host then moves on to the next.
        let bad = bad_hosts(history, self.wall_time());
        new_hosts.sort_by_key(|host| bad.contains(&host));

        let additions =
            history.operations().filter(|past| !past.ledger().joined.is_empty() && !is_repair(past));
        let since = |time| Duration::try_from(self.wall_time().duration_since(time)).unwrap_or_default();
        let since_last_addition = additions.map(Past::last_record).max().map(since);
        Overview { nodes, new_hosts, since_last_addition }
    }

    /// Decides, brings the alerts up to date, and clears the way for a repair.
    async fn look_and_alert(&mut self) -> Result<Look, Error> {
        let look = self.look().await;
        self.handle.state().last_round = Some(self.now());
        let look = look.inspect_err(|error| self.note_failure(None, error))?;
        let verdict = &look.verdict;

        let memory = &mut self.memory;
        memory.members_alert.clone_from(&verdict.members_alert);
        memory.failures.retain(|failure| match &failure.action {
            Some(action) => verdict.still_failing.contains(action),
            None => look.unknown.is_some(),
        });
        self.reporter.update_alerts(&mut memory.raised, verdict.alerts.clone());

        if let Some(error) = &look.unknown {
            self.note_failure(None, error);
            if matches!(verdict.decision, Decision::Wait(_) | Decision::CallPerson(_)) {
                self.reporter.report_decision(&verdict.decision);
            }
        }

        // An operation may wait for a member for hours, and it holds the lock meanwhile.
        if verdict.is_repair_due
            && let Some(running) = self.handle.running_here()
            && !running.ledger().plan.request.operation.is_repair()
        {
            let _ = running.shutdown().await;
        }
        look.unless_incomplete()
    }

    fn note_failure(&mut self, action: Option<&Decision>, error: &Error) {
        if error.reason() == Some(ErrorReason::Closed) {
            return;
        }

        let message = error.to_string();
        let is_repeated = self.memory.failure_of(action).is_some_and(|last| last.error == message);
        if !is_repeated && !matches!(error, Error::Busy(_)) {
            self.reporter.report(Report::Failed(message));
        }

        if let Some(alert) = self.memory.note_failure(action, error, self.now(), &self.limits) {
            self.reporter.raise(&mut self.memory.raised, alert);
        }
    }

    /// Carries out a decision, and waits until its operation has ended or stopped.
    async fn act(&mut self, look: &Look) -> Result<(), Error> {
        let decision = &look.verdict.decision;
        // These futures are large, and would otherwise fill the stack of a debug build.
        let starting = match decision {
            Decision::Nothing | Decision::Wait(_) | Decision::CallPerson(_) => return Ok(()),
            Decision::Resume(id) => self.resume(look, id).boxed(),
            Decision::Withdraw { operation, others, .. } => self.withdraw(look, operation, others).boxed(),
            Decision::FinishRemoval { operation, node, host } => {
                self.finish_removal(look, operation, *node, host).boxed()
            }
            Decision::Add(host) => self.start_change(look, Change::add([host.clone()])).boxed(),
            Decision::Remove { node, .. } => self.start_change(look, Change::remove([*node])).boxed(),
            Decision::Retire { node, .. } => self.start_change(look, Change::remove([*node]).gone()).boxed(),
            Decision::Repair { node, host, spares } => self.start_repair(look, *node, host, spares).boxed(),
        };
        let result = match starting.await {
            Ok(operation) => Box::pin(self.follow(&operation, decision)).await,
            Err(error) => Err(error),
        };

        // The next round may be unable to read anything, so this alert cannot wait for it.
        if let (Err(error), Decision::Repair { host, .. }) = (&result, decision)
            && error.reason() != Some(ErrorReason::FenceFailed)
            && only_death(&look.observation).is_some_and(|death| self.memory.has_fenced(death))
        {
            self.reporter.raise(&mut self.memory.raised, Alert::Fenced(host.clone()));
        }
        result
    }

    async fn resume(&self, look: &Look, id: &str) -> Result<Operation, Error> {
        let past = look.operation(id)?;
        let mut options = look.resume_options();
        if past.withdrawn_at.is_some() {
            options = options.gone(self.hosts_to_leave(look, past).await);
        }
        self.cluster.resume_with(past, options).await
    }

    async fn withdraw(&self, look: &Look, id: &str, others: &[HostName]) -> Result<Operation, Error> {
        let past = look.operation(id)?;
        let lost = past.ledger().plan.gone();
        let planned = repair::plan_with_any(others, |host| {
            let change =
                if lost.is_empty() { Change::add(host) } else { Change::replace(lost.clone(), host).gone() };
            self.cluster.plan(look.desired.with_options(change))
        });
        drop(self.unless_outdated(look, planned.await).await?);

        let options = look.resume_options().gone(self.hosts_to_leave(look, past).await);
        self.cluster.undo_with(past, options).await
    }

    /// Returns the new hosts for which an undo would wait in vain: they are silent, or their process runs and does not join.
    async fn hosts_to_leave(&self, look: &Look, past: &Past) -> Vec<HostName> {
        let plan = &past.ledger().plan;
        let hosts = HostMap::new(&look.observation, &plan.request.inventory);

        let mut left = Vec::new();
        for host in plan.change.add.iter().filter(|host| hosts.nodes_on(host).is_empty()) {
            let facts = inspect(&self.cluster, host).await;
            let is_idle = facts.is_some_and(|facts| facts.listening.known().is_some_and(Vec::is_empty));
            if !is_idle {
                left.push(host.clone());
            }
        }
        left
    }

    async fn start_change(&self, look: &Look, change: Change) -> Result<Operation, Error> {
        let cluster = &self.cluster;
        let plan = cluster.plan(look.desired.with_options(change)).await;
        let plan = self.unless_outdated(look, plan).await?;
        self.reporter.report_warnings(&plan);
        let role = if plan.marks_dead_nodes() { CONTROLLER_WITHOUT_FENCE } else { CONTROLLER };
        cluster.start_after(plan.by(initiator(role)), |_| cluster.must_have_revision(&look.revision)).await
    }

    async fn start_repair(
        &mut self,
        look: &Look,
        node: NodeId,
        host: &HostName,
        spares: &[HostName],
    ) -> Result<Operation, Error> {
        let loss = Loss { node, host, fences: &look.verdict.fences };
        let planned = loss.plan(&self.cluster, &look.desired, spares).await;
        let Repair { plan, still_runs } = self.unless_outdated(look, planned).await?;
        self.reporter.report_warnings(&plan);

        let cluster = self.cluster.clone();
        let starting = cluster.start_after(plan.by(initiator(CONTROLLER)), |lock| async move {
            self.fence_under(&*lock, look, node, host).await?;
            self.memory.last_fence = only_death(&look.observation).map(|death| (death, self.now()));

            // A journal would tell every replica that the machine is off. Its preflight then runs all checks again.
            if still_runs && self.cluster.is_running(&look.observation, node).await == Some(true) {
                return Err(repair::ineffective_fence_error(host));
            }
            Ok(())
        });
        starting.await
    }

    async fn finish_removal(
        &self,
        look: &Look,
        id: &str,
        node: NodeId,
        host: &HostName,
    ) -> Result<Operation, Error> {
        let passing = self.cluster.0.gate.enter().await?;
        let lock = self.cluster.lock(&format!("the fence of {host}"), false).await?;
        let fenced = self.fence_under(&*lock, look, node, host).await;
        lock.unlock().await;
        drop(passing);

        fenced?;
        self.cluster.resume_with(look.operation(id)?, look.resume_options().gone([node])).await
    }

    async fn fence_under(
        &self,
        lock: &dyn LockGuard,
        look: &Look,
        node: NodeId,
        host: &HostName,
    ) -> Result<(), Error> {
        let Some(fence) = &self.fence else {
            return Err(Alert::NoFence(host.clone()).into_error(ErrorReason::FenceFailed));
        };
        self.cluster.must_have_revision(&look.revision).await?;

        let overview = self.overview(&look.observation, &look.history);
        service::must_not_be_in_maintenance(&*self.platform, &overview, host).await?;
        repair::fence(&self.cluster, &**fence, lock, &look.observation, node, host).await
    }

    /// Keeps the work of a faster replica from counting as a failure. Its operation makes checks refuse the same change.
    async fn unless_outdated<T>(&self, look: &Look, planned: Result<T, Error>) -> Result<T, Error> {
        if planned.is_err() {
            self.cluster.must_have_revision(&look.revision).await?;
        }
        planned
    }

    /// Reports the events of an operation, and keeps watching the cluster. Fails if the operation is refused or yields.
    async fn follow(&mut self, operation: &Operation, action: &Decision) -> Result<(), Error> {
        let interval = self.limits.interval;
        let mut events = operation.events();
        let mut next_look = later(self.now(), interval);

        loop {
            match tokio::time::timeout(interval, events.next()).await {
                Ok(Some(event)) => self.reporter.report(Report::Event(Box::new(event))),
                Ok(None) => break,
                Err(_) => {}
            }

            if self.now() >= next_look && operation.snapshot().end.is_none() {
                if operation.ledger().admitted {
                    self.memory.forget_failure(Some(action));
                }
                // The failure is already reported, and does not concern the operation.
                let _ = self.look_and_alert().await;
                next_look = later(self.now(), interval);
            }
        }

        // This returns once the lock is free.
        let result = operation.wait().await;
        if let Err(stopped) = result
            && matches!(stopped.end(), End::Stopped(end) if end.reason.is_final())
        {
            // The cluster has changed since the plan was made, so a new plan may well succeed.
            let error = PortError::new(PortErrorKind::Unreachable, stopped.to_string())
                .with_tag(ErrorReason::OperationRefused);
            return Err(Error::port(format!("operation {}", stopped.id()), error));
        }

        self.memory.forget_failure(Some(action));
        Ok(())
    }
}

fn initiator(role: &str) -> String {
    format!("{role}{}", operator())
}

//! Begins the operation of each decision.

use std::sync::Arc;

use futures_util::FutureExt as _;
use kwdb_scale_core::comparison::CRASH_CHECK;
use kwdb_scale_core::observation::HostMap;
use kwdb_scale_core::ports::LockGuard;
use kwdb_scale_core::request::change::Change;
use kwdb_scale_core::topology::{HostName, NodeId};
use kwdb_scale_local::operator;

use super::appraisal::Appraisal;
use super::failure::Failure;
use super::hosts::inspect;
use super::machine::Route;
use super::memory::only_death;
use super::repair::{self, Loss, Repair};
use super::{Alert, Controller, service};
use crate::error::{Error, ErrorReason};
use crate::history::Past;
use crate::history::initiator::{CONTROLLER, CONTROLLER_WITHOUT_FENCE};
use crate::operation::{HeldLock, Operation, ResumeOptions};
use crate::review::SharedRows;

impl Controller {
    /// Resumes an operation. If that continues a withdrawal, new hosts that do not answer, or whose process
    /// does not join, are declared gone, so that the undo does not wait for them.
    pub(super) async fn resume(&self, appraisal: &Appraisal, id: &str) -> Result<Operation, Failure> {
        let past = appraisal.operation(id)?;
        let mut options = appraisal.resume_options();
        // To accept a crash covers no later one.
        let is_new = |risk: &&String| *risk == CRASH_CHECK || !past.ledger().accepted().contains(*risk);
        for risk in appraisal.desired.accepted_risks().filter(is_new) {
            options = options.accept(risk);
        }
        if past.withdrawn_at.is_some() {
            options = options.gone(self.hosts_to_give_up(appraisal, past).await);
        }
        Ok(self.cluster.resume_with(past, options).await?)
    }

    /// Undoes the operation `id`, whose new node does not start. Fails instead unless the same change passes
    /// the checks with one of the hosts `others`.
    pub(super) async fn withdraw(
        &self,
        appraisal: &Appraisal,
        id: &str,
        others: &[HostName],
        rows: &SharedRows,
    ) -> Result<Operation, Failure> {
        let past = appraisal.operation(id)?;
        let lost = past.ledger().plan.gone();
        // A mere test is not worth a count of the survivors that a quorum needs.
        let rows = if lost.is_empty() { rows } else { &SharedRows::without_counting() };
        let planned = repair::plan_with_any(others, |host| {
            let change =
                if lost.is_empty() { Change::add(host) } else { Change::replace(lost.clone(), host).gone() };
            async move {
                let request = self.cluster.request_for(appraisal.desired.with_options(change))?;
                Ok(self.cluster.review_once(&request, rows).await?.into_plan()?)
            }
        });
        // The plan is only a test, and a later round begins the change.
        drop(self.unless_outdated(appraisal, planned.await).await?);

        let options = appraisal.resume_options().gone(self.hosts_to_give_up(appraisal, past).await);
        Ok(self.cluster.undo_with(past, options).await?)
    }

    /// Returns the new hosts of `past` that its undo should declare gone, so that it does not wait for them.
    /// They have not joined, and either do not answer or may have a process on the node's ports.
    async fn hosts_to_give_up(&self, appraisal: &Appraisal, past: &Past) -> Vec<HostName> {
        let plan = &past.ledger().plan;
        let hosts = HostMap::new(&appraisal.observation, &plan.request.inventory);

        let mut to_give_up = Vec::new();
        for host in plan.change.add.iter().filter(|host| hosts.nodes_on(host).is_empty()) {
            let facts = inspect(&self.cluster, host).await;
            // An idle host answers, and nothing listens on the addresses of its node.
            let is_idle = facts.is_some_and(|facts| facts.listening.known().is_some_and(Vec::is_empty));
            if !is_idle {
                to_give_up.push(host.clone());
            }
        }
        to_give_up
    }

    /// Plans and starts a change that needs no fence, unless the journals have changed since the decision.
    pub(super) async fn start_change(
        &self,
        appraisal: &Appraisal,
        change: Change,
        rows: &SharedRows,
    ) -> Result<Operation, Failure> {
        let cluster = &self.cluster;
        let plan = async {
            let request = cluster.request_for(appraisal.desired.with_all_options(change)?)?;
            Ok(cluster.review_once(&request, rows).await?.into_plan()?)
        };
        let plan = plan.await;
        let plan = self.unless_outdated(appraisal, plan).await?;
        self.reporter.report_warnings(&plan);

        // Controllers take a repair by `controller:…` in the history as proof that the machine is off.
        // Nothing is fenced here, so a repair is recorded as by `controller-unfenced:…`.
        let role = if plan.marks_dead_nodes() { CONTROLLER_WITHOUT_FENCE } else { CONTROLLER };
        let order = match &appraisal.desired.cause {
            Some(cause) if !plan.marks_dead_nodes() => plan.by(initiator(role)).cause(cause),
            _ => plan.by(initiator(role)),
        };

        let must_be_current = |_| cluster.must_have_revision(&appraisal.revision);
        Ok(cluster.start_after(order, must_be_current).await?)
    }

    /// Plans the repair of a lost node, switches its machine off under the lock, and starts the plan.
    pub(super) async fn start_repair(
        &mut self,
        appraisal: &Appraisal,
        node: NodeId,
        host: &HostName,
        spares: &[HostName],
        rows: &SharedRows,
    ) -> Result<Operation, Failure> {
        let loss = Loss { node, host, fences: &appraisal.conclusion.fences };
        let planned = loss.plan(&self.cluster, &appraisal.desired, spares, rows).await;
        let Repair { plan, still_runs, route } = self.unless_outdated(appraisal, planned).await?;
        self.reporter.report_warnings(&plan);

        let cluster = self.cluster.clone();
        let starting = cluster.start_after(plan.by(initiator(CONTROLLER)), |lock| async move {
            self.fence_under_lock(&*lock, appraisal, node, host, route).await?;
            self.memory.last_fenced_death = only_death(&appraisal.observation);

            // A node that has outlived its fence must fail the repair before the journal is written, because
            // all controllers take that as proof that the machine is off. The preflight repeats the other
            // checks.
            if still_runs && self.cluster.is_running(&appraisal.observation, node).await == Some(true) {
                return Err(repair::ineffective_fence(host));
            }
            Ok(())
        });
        starting.await
    }

    /// Finishes the scale-in `id`, which has emptied `node` but cannot reach its host to confirm that it has
    /// stopped. Fences that machine, and resumes the operation with the node declared gone.
    pub(super) async fn finish_removal(
        &mut self,
        appraisal: &Appraisal,
        id: &str,
        node: NodeId,
        host: &HostName,
    ) -> Result<Operation, Failure> {
        let cluster = self.cluster.clone();

        // `Route::Trusted` assumes that the host's `transport` and `ssh` keys lead to the right machine.
        let fence = |lock: Arc<HeldLock>| {
            async move { self.fence_under_lock(&*lock, appraisal, node, host, Route::Trusted).await }.boxed()
        };
        let options = appraisal.resume_options().gone([node]);
        cluster.run_again_after(appraisal.operation(id)?, None, options, Box::new(fence)).await
    }

    /// Switches a machine off, unless the journals have changed or its maintenance has begun meanwhile.
    async fn fence_under_lock(
        &mut self,
        lock: &dyn LockGuard,
        appraisal: &Appraisal,
        node: NodeId,
        host: &HostName,
        route: Route,
    ) -> Result<(), Failure> {
        let Some(fence) = &self.fence else {
            return Err(Failure::of_repair(Alert::NoFence(host.clone()), ErrorReason::FenceFailed));
        };
        self.cluster.must_have_revision(&appraisal.revision).await?;

        let overview = self.overview(&appraisal.observation, &appraisal.history);
        service::must_not_be_in_maintenance(&*self.platform, &overview, host).await?;
        repair::fence(&self.cluster, &**fence, lock, &appraisal.observation, node, host, route).await?;

        let now = self.now();
        self.memory.fenced_at.insert(node, now);
        Ok(())
    }

    /// Returns `planned`, but replaces its error with `Outdated` if the journals have changed. A faster
    /// controller may have begun the same change, and the refusal that follows is no failure.
    async fn unless_outdated<T>(
        &self,
        appraisal: &Appraisal,
        planned: Result<T, Failure>,
    ) -> Result<T, Failure> {
        if planned.is_err() {
            self.cluster.must_have_revision(&appraisal.revision).await?;
        }
        planned
    }
}

impl Appraisal {
    fn operation(&self, id: &str) -> Result<&Past, Error> {
        self.history.get(id).ok_or_else(|| Error::Ended(format!("the journal {id} is gone")))
    }

    fn resume_options(&self) -> ResumeOptions {
        let mut options = ResumeOptions::default().by(initiator(CONTROLLER));
        options.revision = Some(self.revision.clone());
        options
    }
}

fn initiator(role: &str) -> String {
    format!("{role}{}", operator())
}

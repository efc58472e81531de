//! Starts a plan.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use jiff::Timestamp;
use kwdb_scale_core::execute::{Operation as CoreOperation, Progress};
use kwdb_scale_core::hook::Hook;
use kwdb_scale_core::plan::cure::Cure;
use kwdb_scale_core::plan::{Start, Step};
use kwdb_scale_core::ports::{Gateway, PortError, PortErrorKind, Ports, SettingsControl};
use kwdb_scale_core::request::Request;
use kwdb_scale_core::topology::ClusterId;
use kwdb_scale_core::warning::{Warning, WarningKind};
use kwdb_scale_local::operator;
use tokio::time::{Instant, sleep};

use super::caller::must_not_pose_as_controller;
use super::handle::Operation;
use super::key::has_spent_its_key;
use super::launch::OwnChecks;
use super::lock::HeldLock;
use super::obey::POLL;
use super::spawn::Run;
use crate::access::expected;
use crate::cluster::Cluster;
use crate::cluster::journals::damage_error;
use crate::error::Error;
use crate::history::{self, History, Past};
use crate::review::again::Configuration;
use crate::review::validate::validate_plan;
use crate::spec::SpecError;

/// The time for which a start waits for another one of the same plan, which has the lock but no journal yet.
const RIVAL_DEADLINE: Duration = Duration::from_secs(10);

/// # Starting a change
impl Cluster {
    /// Starts a plan as a task. An empty plan completes immediately.
    ///
    /// A plan that clears old data must be [approved](crate::Plan::approve) first. The task compares the
    /// cluster with the plan before it changes anything. If they differ, [`Operation::wait`] returns
    /// [`StopReason::Refused`](kwdb_scale_core::execute::StopReason::Refused).
    ///
    /// With a [key](crate::Plan::key), a repeated start returns the operation of the first one, unless that was refused.
    ///
    /// A repair displaces a running one whose [data is safe](kwdb_scale_core::execute::Ledger::is_data_safe).
    ///
    /// If the future is dropped, the task does not start and the lock is released. If the journal was already
    /// written, the operation is listed as [interrupted](crate::State::Interrupted). Once this returns,
    /// dropping the [`Operation`] does not stop it.
    ///
    /// ```no_run
    /// # async fn example(cluster: kwdb_scale::Cluster) -> Result<(), Box<dyn std::error::Error>> {
    /// let plan = cluster.plan(kwdb_scale::Change::add(["n5"])).await?;
    /// let operation = cluster.start(plan.by("autoscaler")).await?;
    /// println!("{}", operation.wait().await?);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::Busy`] while another operation runs, [`Error::Consent`], [`Error::Unfinished`] or
    /// [`Error::OtherCluster`]. Returns [`Error::Refused`] if a check of the configuration or a
    /// [custom check](crate::ClusterBuilder::check) refuses; both run again here. Unless it is a repair, a
    /// plan is also refused if it was made with other [hooks](crate::Hooks) than are configured now. Fails with
    /// [`KeyReused`](crate::ErrorReason::KeyReused) if its key belongs to another plan.
    pub async fn start(&self, order: impl Into<Start>) -> Result<Operation, Error> {
        self.start_order(order.into()).await
    }

    fn start_order(&self, order: Start) -> BoxFuture<'_, Result<Operation, Error>> {
        Box::pin(async move {
            must_not_pose_as_controller(order.by.as_deref())?;
            match history::key_in_id(&order) {
                Some(key) => self.start_once(order, &key).await,
                None => self.start_after(order, |_| async { Ok(()) }).await,
            }
        })
    }

    /// Starts a plan, unless a journal has the key in its id.
    async fn start_once(&self, order: Start, key: &str) -> Result<Operation, Error> {
        let plan = &order.plan;
        validate_plan(plan, None)?;
        if order.key.as_deref() == Some("") {
            return Err(Error::Spec(SpecError::new(
                None,
                "key: it is empty; give each plan a key of its own",
            )));
        }

        let give_up_at = Instant::now() + RIVAL_DEADLINE;
        loop {
            if let Some(operation) = self.operation_with_key(key, plan).await? {
                return Ok(operation);
            }

            // The other start may have come and gone before this one has taken the lock.
            let must_be_first = |_| async {
                match self.find_operation(key, has_spent_its_key).await? {
                    Some(_) => Err(Error::Ended("an operation has this key already".to_owned())),
                    None => Ok(()),
                }
            };
            let error = match self.start_after(order.clone(), must_be_first).await {
                Ok(operation) => return Ok(operation),
                Err(error) => error,
            };

            // The operation of that start can also be the reason for any other error.
            let holder = self.ports().lock.holder().await.ok().flatten();
            let has_rival =
                matches!(error, Error::Busy(_)) && holder.is_none_or(|holder| holder.contains(&plan.id));
            if let Some(operation) = self.operation_with_key(key, plan).await? {
                return Ok(operation);
            }
            if !has_rival || Instant::now() >= give_up_at {
                return Err(error);
            }
            sleep(POLL).await;
        }
    }

    /// Like [`start`](Self::start), but does `work` under the lock first. If that fails, no journal is
    /// written.
    pub(crate) async fn start_after<F, E>(
        &self,
        order: Start,
        work: impl FnOnce(Arc<HeldLock>) -> F,
    ) -> Result<Operation, E>
    where
        F: Future<Output = Result<(), E>>,
        E: From<Error>,
    {
        if order.plan.is_empty() {
            validate_plan(&order.plan, None)?;
            return Ok(Operation::already_done(order.plan, Timestamp::now(), self));
        }

        let _delays_close = self.0.admission.enter().await?;
        let is_repair = order.plan.request.operation.is_repair();
        let (lock, history) = match self.check_and_lock(&order, Configuration::Compare).await {
            Err(Error::Busy(busy)) => {
                if is_repair {
                    self.must_be_worth_displacing(&order.plan).await?;
                }
                let is_free = if is_repair { self.make_lock_free().await } else { self.outwait_cure().await };
                if !is_free {
                    return Err(Error::Busy(busy).into());
                }
                self.check_and_lock(&order, Configuration::Trust).await?
            }
            locked => locked?,
        };
        lock.unlock_on_error(work(lock.clone())).await?;
        let run = lock.unlock_on_error(self.create_run(order, &history, lock.clone())).await?;
        Ok(Operation::spawn(run, self))
    }

    /// Prepares a new operation under its lock: removes the files that older ones left, opens its journal,
    /// creates its executor, and collects the notes to publish when it starts.
    async fn create_run(&self, order: Start, history: &History, lock: Arc<HeldLock>) -> Result<Run, Error> {
        let mut notes = Vec::new();
        for leftover in self.remove_leftovers(history).await {
            notes.push(match leftover.warning() {
                Some(warning) => Progress::warning(warning),
                None => Progress::Note { text: leftover.to_string() },
            });
        }

        if !order.plan.request.operation.is_repair() {
            self.forget_requests_of_ended(history).await;
        }

        // Only a repair gets here with a damaged journal or with changed hooks.
        if let Err(damaged) = history.newest_unfinished() {
            let text = format!(
                "the journal {} cannot be read, so check by hand what its operation has changed; this repair \
                 continues",
                damaged.id
            );
            notes.push(Progress::warning(Warning::new(WarningKind::OtherOperation, text)));
        }

        if let Some(difference) = self.describe_changed_hooks(&order.plan.request) {
            let text = format!("{difference}, so do the work of the missing ones by hand");
            notes.push(Progress::warning(Warning::new(WarningKind::HookSkipped, text)));
        }

        let plan = &order.plan;
        let began = self.ports().clock.now();
        let by = order.by.clone().unwrap_or_else(operator);
        let (id, journal) = self.create_journal(&order, began, &by).await?;

        let expected = Some(expected::by_plan(plan, &plan.gateways));
        let ports =
            Ports { lock: lock.clone(), ..self.acting_ports(expected, &plan.gateways, journal).await? };
        let clock = ports.clock.clone();
        let means = ports.control.means();
        let fallback = self.0.access.fallback_warning(means.as_ref());
        notes.extend(fallback.map(Progress::warning));

        // The caller's checks have just run, before the lock was taken.
        let launch = self.launch_of(plan, OwnChecks::HaveRun);
        let operation = CoreOperation::begin_with(order, ports, launch).await;
        let mut operation = operation.map_err(|e| self.execution_error(e))?;

        let accepted = operation.ledger().accepted().clone();
        self.succeed_older_operations(&mut operation, &id, &accepted, lock.clone()).await;

        Ok(Run { id, operation, lock, clock, means, began, progressed: began, fraction: 0.0, by, notes })
    }

    /// Checks whether a plan could be started now. Use it before you ask a person for confirmation.
    /// [`start`](Self::start) checks again.
    ///
    /// # Errors
    /// See [`start`](Self::start).
    pub async fn may_start(&self, order: &Start) -> Result<(), Error> {
        let is_repair = order.plan.request.operation.is_repair();
        match self.check_and_lock(order, Configuration::Trust).await {
            Ok((lock, _)) => lock.unlock().await,
            Err(Error::Busy(_)) if is_repair && self.would_lock_yield().await => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn check_and_lock<'a>(
        &'a self,
        order: &'a Start,
        configuration: Configuration,
    ) -> BoxFuture<'a, Result<(Arc<HeldLock>, History), Error>> {
        Box::pin(async move {
            self.check_order(order, configuration).await?;
            let plan = &order.plan;
            let is_repair = plan.request.operation.is_repair();

            // Read the journals under the lock, because a running operation's journal looks like an
            // interrupted one's.
            let label = CoreOperation::lock_label(plan);
            let lock =
                if is_repair { self.lock_for_repair(&label).await? } else { self.lock(&label).await? };
            let history = lock.unlock_on_error(self.check_history(&plan.cluster_id, is_repair)).await?;
            Ok((lock, history))
        })
    }

    /// Like [`may_start`](Self::may_start), but takes no lock, so that it keeps no other caller out.
    pub(crate) async fn foresee_start(&self, order: &Start) -> Result<(), Error> {
        self.check_order(order, Configuration::Trust).await?;

        let is_repair = order.plan.request.operation.is_repair();
        if let Ok(Some(holder)) = self.ports().lock.holder().await
            && !(is_repair && self.would_lock_yield().await)
        {
            return Err(self.lock_error(PortError::new(PortErrorKind::Denied, holder)));
        }
        self.check_history(&order.plan.cluster_id, is_repair).await.map(drop)
    }

    async fn check_order(&self, order: &Start, configuration: Configuration) -> Result<(), Error> {
        let Start { plan, consent, .. } = order;
        validate_plan(plan, None)?;
        self.must_be_cluster(&plan.cluster_id).await?;
        if let Some(wanted) = plan.consent()
            && consent.as_ref() != Some(&wanted)
        {
            return Err(Error::Consent { plan: plan.id.clone(), wanted });
        }

        let is_repair = plan.request.operation.is_repair();
        if !is_repair && let Some(message) = self.describe_changed_hooks(&plan.request) {
            let cure = "make the plan again, or configure its hooks";
            return Err(Error::needs_person("hooks", &message, cure));
        }
        if self.bypasses_store() && !is_repair {
            let message =
                "a local journal is only for removing dead nodes, because other machines use the store";
            let cure = "leave out the journal directory, and wait for the store if it is down";
            return Err(Error::needs_person("store", message, cure));
        }

        let certified = plan.steps.iter().filter_map(|step| match step {
            Step::Certify { host, .. } => Some(host),
            _ => None,
        });
        self.0.access.check_can_certify(certified)?;
        self.check_again(&plan.request, &plan.findings, configuration).await
    }

    /// Reads the history before an operation starts. Fails if an unfinished operation must still restore a
    /// setting or is missing from the shared store, or if a damaged journal may hide one. A repair skips
    /// these tests.
    async fn check_history(&self, cluster: &ClusterId, is_repair: bool) -> Result<History, Error> {
        let history = self.read_recent_history().await?.only(cluster);
        if is_repair {
            return Ok(history);
        }

        if let Some(past) = history.newest_unfinished().map_err(damage_error)? {
            let ports = self.ports_in(Some(expected::by_plan(&past.ledger().plan, &[])));
            self.must_have_nothing_to_restore(past, &*ports.settings).await?;
        }
        self.must_have_no_local_operation(&history).await?;
        Ok(history)
    }

    fn describe_changed_hooks(&self, request: &Request) -> Option<String> {
        let planned = &request.options.hooks;
        let configured = self.configured_hooks();
        if *planned == configured {
            return None;
        }

        let planned = describe_hooks(planned);
        let configured = describe_hooks(&configured);
        Some(format!("the plan's hooks ({planned}) differ from the configured ones ({configured})"))
    }

    /// Refuses while an unfinished operation has its journal on this machine instead of in the shared store,
    /// because other machines cannot see it.
    async fn must_have_no_local_operation(&self, history: &History) -> Result<(), Error> {
        let Some(store) = &self.0.extras.store else { return Ok(()) };
        for past in history.unfinished() {
            if store.is_local(past.id()).await {
                let id = past.id().to_owned();
                let goal = past.goal();
                let message =
                    format!("the {goal} has not ended, and only this machine has its journal ({id})");
                let cures = vec![Cure::Resume(id.clone()), Cure::Undo(id)];
                return Err(Error::refused("store", &message, "resume or undo it first", cures));
            }
        }
        Ok(())
    }

    /// Fails if a stopped operation still has to restore a cluster setting, which would be forgotten if
    /// another operation started.
    async fn must_have_nothing_to_restore(
        &self,
        past: &Past,
        settings: &dyn SettingsControl,
    ) -> Result<(), Error> {
        let mut unrestored = Vec::new();
        for (name, saved) in past.ledger().restorable() {
            // An operator may have restored it by hand.
            if setting_still_equals(&name, &saved.ours, settings, &past.ledger().gateways).await {
                let old = saved.old.as_deref().unwrap_or("what it was");
                unrestored.push(format!("{name} is {} and must be restored to {old}", saved.ours));
            }
        }

        if unrestored.is_empty() {
            return Ok(());
        }
        Err(Error::Unfinished { id: past.id().to_owned(), settings: unrestored })
    }
}

/// Returns `true` if the first gateway that answers reports `value` for the setting, or if none answers.
async fn setting_still_equals(
    name: &str,
    value: &str,
    settings: &dyn SettingsControl,
    gateways: &[Gateway],
) -> bool {
    for gateway in gateways {
        if let Ok(current) = settings.get(&gateway.sql_address, name).await {
            return current.as_deref() == Some(value);
        }
    }
    true
}

fn describe_hooks(hooks: &BTreeSet<Hook>) -> String {
    if hooks.is_empty() {
        return "none".to_owned();
    }
    hooks.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

//! Undoes the unfinished operations that block a repair, which is the removal of dead nodes, and passes on
//! what older operations have left.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _};
use kwdb_scale_core::comparison::CRASH_CHECK;
use kwdb_scale_core::execute::{
    End, Inheritance, Launch, Ledger, Operation as CoreOperation, Progress, Purpose,
};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::plan::Plan;
use kwdb_scale_core::topology::{NodeClass, NodeId};
use kwdb_scale_core::warning::{Warning, WarningKind};
use kwdb_scale_local::operator;

use super::lock::HeldLock;
use super::lost::still_live;
use super::obey::{POLL, obey};
use crate::cluster::Cluster;
use crate::error::Error;
use crate::history::requests::Requests;
use crate::history::{Past, State};

/// A repair that finds the lock under this label only has to wait for a moment.
pub(crate) const CURE_LOCK_LABEL: &str = "a cure of rows";
/// A repair waits this long for an older operation to be undone.
const UNDO_DEADLINE: Duration = Duration::from_secs(180);
const TIME_TO_TAKE_LOCK: Duration = Duration::from_secs(30);
/// The deadline for each hook during that undo.
const HOOK_DEADLINE: Duration = Duration::from_secs(5);

impl Cluster {
    /// Gives an operation what older ones have left to it: the operations that a repair must undo, the settings that
    /// stay as they are, and the members that must not be counted. `id` is its journal's id, and `accepted`
    /// has the risks that this start or resume accepts.
    pub(super) async fn succeed_older_operations(
        &self,
        operation: &mut CoreOperation,
        id: &str,
        accepted: &BTreeSet<String>,
        lock: Arc<HeldLock>,
    ) {
        // The caller holds the lock, so no other operation is running.
        let ledger = operation.ledger();
        let history = self.read_recent_history().await.unwrap_or_default().only(&ledger.plan.cluster_id);

        let mut others = Vec::new();
        if ledger.plan.request.operation.is_repair() && ledger.cursor == 0 && !ledger.attempted {
            others.extend(history.unfinished().into_iter().filter(|past| past.id() != id).cloned());
        }
        let holder = history.last_balancing_holder().filter(|past| past.id() != id);
        if others.is_empty() && holder.is_none() && !history.has_crashes() {
            return;
        }

        // If the cluster cannot be read now, the preflight still refuses whatever blocks a repair.
        let observation = self.observe().await.ok();
        let mut inheritance = Inheritance::default();
        if !accepted.contains(CRASH_CHECK) {
            inheritance.crashes = self.crashes_in(&history, observation.as_ref());
        }
        if let Some(observation) = &observation {
            inheritance.displaced = self.make_way_for_repair(&ledger.plan, others, observation, lock);
        }
        inheritance.balancing_holder = holder.map(|past| past.ledger().clone());
        inheritance.observation = observation;
        operation.inherit(inheritance);
    }

    /// Returns those of the `others` that block a repair, and the future that undoes them. Returns `None` if the
    /// repair is no longer needed.
    fn make_way_for_repair(
        &self,
        repair: &Plan,
        mut others: Vec<Past>,
        observation: &Observation,
        lock: Arc<HeldLock>,
    ) -> Option<(Vec<Ledger>, BoxFuture<'static, Vec<Progress>>)> {
        let is_removed = |id| observation.nodes.get(id).is_some_and(|node| node.class == NodeClass::Removed);
        if others.is_empty() || repair.gone().iter().all(is_removed) {
            return None;
        }
        others.retain(|past| past.ledger().hinders_repair(observation));

        let ledgers = others.iter().map(|past| past.ledger().clone()).collect();
        let cluster = self.clone();
        let undo = async move {
            let mut notes = Vec::new();
            for past in others {
                notes.extend(cluster.undo_for_repair(&past, lock.clone()).await);
            }
            notes
        };
        Some((ledgers, undo.boxed()))
    }

    async fn is_locked_by_cure(&self) -> bool {
        let holder = self.ports().lock.holder().await.ok().flatten();
        holder.is_some_and(|holder| holder.contains(CURE_LOCK_LABEL))
    }

    async fn is_run_only_holding(&self) -> bool {
        let history = self.recent_history().await.unwrap_or_default();
        history.operations().any(|past| past.state() == State::Running && past.ledger().only_holds())
    }

    /// Returns `true` if the lock's holder is no obstacle to a repair.
    pub(super) async fn would_lock_yield(&self) -> bool {
        self.running_last_part().await.is_some()
            || self.is_locked_by_cure().await
            || self.is_run_only_holding().await
    }

    /// Displaces the last part of a repair, or outwaits a cure of rows, which keeps the lock for a moment. Returns
    /// `false` if the lock is another's.
    pub(crate) async fn make_lock_free(&self) -> bool {
        if self.interrupt_last_part().await {
            return true;
        }

        let outwaiting = async {
            while self.is_locked_by_cure().await || self.is_run_only_holding().await {
                tokio::time::sleep(POLL).await;
            }
        };
        let _ = tokio::time::timeout(UNDO_DEADLINE, outwaiting).await;
        matches!(self.ports().lock.holder().await, Ok(None))
    }

    /// Makes a repair whose data is safe give up the lock, in whichever process it runs. Returns `false` if none
    /// runs, or if it does not react.
    async fn interrupt_last_part(&self) -> bool {
        let Some(repair) = self.running_last_part().await else { return false };

        let want_lock = |time: Duration| Requests {
            lock_wanted_until: self.ports().clock.now().checked_add(time).ok(),
            ..Requests::default()
        };
        let store =
            async |time| self.change_requests(repair.id(), |stored| stored.add(want_lock(time))).await;

        let is_stored = store(UNDO_DEADLINE).await.is_ok();
        let run = self.running_in_memory().filter(|run| run.live().snapshot.id == repair.id());
        match run {
            Some(run) => obey(&run, &want_lock(UNDO_DEADLINE)),
            None if !is_stored => return false,
            None => {}
        }

        let unlocking = async {
            if let Some(operation) = self.running_here() {
                operation.await_end().await;
            }
            while self.is_locked_for(&repair.ledger().plan).await || self.running_last_part().await.is_some()
            {
                tokio::time::sleep(POLL).await;
            }
        };
        let is_free = tokio::time::timeout(UNDO_DEADLINE, unlocking).await.is_ok();

        // If the caller is refused after all, a service resumes this repair.
        let _ = store(TIME_TO_TAKE_LOCK).await;
        is_free
    }

    /// Refuses a repair whose node has returned before it displaces another, because a refusal changes nothing.
    pub(super) async fn must_be_worth_displacing(&self, repair: &Plan) -> Result<(), Error> {
        if self.running_last_part().await.is_none() {
            return Ok(());
        }
        let Ok(observation) = self.observe_nodes().await else { return Ok(()) };

        let is_live = |id: &NodeId| {
            observation.nodes.get(id).is_some_and(|node| node.is_available == Fact::Known(true))
        };
        repair.gone().into_iter().find(is_live).map_or(Ok(()), |node| Err(still_live(&node.into())))
    }

    /// Returns `true` if a cure of rows or the watch had the lock, which they keep for a moment.
    pub(super) async fn outwait_cure(&self) -> bool {
        if !self.is_locked_by_cure().await {
            return false;
        }

        let outwaiting = async {
            while self.is_locked_by_cure().await {
                tokio::time::sleep(POLL).await;
            }
        };
        tokio::time::timeout(TIME_TO_TAKE_LOCK, outwaiting).await.is_ok()
    }

    /// Ends the repairs that only have their last part left. They leave balancing off.
    pub(crate) async fn end_last_parts(&self) -> Result<(), Error> {
        self.interrupt_last_part().await;

        let history = self.recent_history().await?.only(&self.id().await?);
        for repair in history.unfinished().into_iter().filter(|past| past.ledger().is_data_safe()) {
            let lock = self.lock(&CoreOperation::lock_label(&repair.ledger().plan)).await?;
            self.undo_for_repair(repair, lock.clone()).await;
            lock.unlock().await;
        }
        Ok(())
    }

    /// Undoes an operation, and returns its warnings and a note about it. A failure does not stop the repair.
    async fn undo_for_repair(&self, past: &Past, lock: Arc<HeldLock>) -> Vec<Progress> {
        let mut report = Vec::new();
        let undo = async {
            let hooks = self.0.extras.hooks.clone().map(|hooks| hooks.with_deadline_at_most(HOOK_DEADLINE));
            let launch = Launch { hooks: hooks.map(|hooks| Arc::new(hooks) as _), ..Launch::default() };
            let mut undo =
                self.reopen(past, Some(Purpose::GiveWay), &operator(), launch, lock).await?.operation;

            let events = undo.events();
            let end = undo.run().await;
            report = events.collect().await;
            report.retain(|progress| matches!(progress, Progress::Warning { .. }));
            Ok::<_, Error>(end)
        };

        let failure = match tokio::time::timeout(UNDO_DEADLINE, undo).await {
            Ok(Ok(End::Undone(lines))) => {
                let text = format!("the {} was ended first: {}", past.goal(), lines.join("; "));
                report.push(Progress::Note { text });
                return report;
            }
            Ok(Ok(end)) => end.to_string(),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("it took longer than {UNDO_DEADLINE:?}; resume it after the repair"),
        };

        let text = format!("the {} could not be undone completely: {failure}", past.goal());
        report.push(Progress::warning(Warning::new(WarningKind::OtherOperation, text)));
        report
    }
}

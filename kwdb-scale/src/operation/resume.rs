//! Resumes and undoes operations.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use kwdb_scale_core::execute::{Cancel, Launch, Operation as CoreOperation, Progress, Purpose};
use kwdb_scale_core::ports::{PortError, PortErrorKind};
use kwdb_scale_core::request::{NodeRef, STREAMS_RISK};
use kwdb_scale_local::operator;

use super::caller::must_not_pose_as_controller;
use super::handle::Operation;
use super::launch::OwnChecks;
use super::lock::HeldLock;
use super::lost::check_gone;
use super::reopen::Reopened;
use super::spawn::Run;
use crate::cluster::Cluster;
use crate::error::{Error, ErrorReason};
use crate::history::{self, Past, Revision, State};
use crate::review::again::Configuration;
use crate::review::validate::must_be_acceptable;

type WorkUnderLock<'a, E> = Box<dyn FnOnce(Arc<HeldLock>) -> BoxFuture<'a, Result<(), E>> + Send + 'a>;

/// The options of [`Cluster::resume_with`] and [`Cluster::undo_with`]. The default resumes the operation as
/// it was planned.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct ResumeOptions {
    pub(super) by: Option<String>,
    accepted: BTreeSet<String>,
    gone: Vec<NodeRef>,
    /// The caller has decided from the state in which it listed the operation.
    pub(super) needs_listed_state: bool,
    /// A controller has decided from this state of all journals.
    pub(crate) revision: Option<Revision>,
}

impl ResumeOptions {
    /// Records the initiator, such as a user of your service. The default is the user and machine that run
    /// this process.
    ///
    /// The history returns the first 64 characters as they were given. The names of controllers are refused, as
    /// in [`Plan::by`](crate::Plan::by).
    pub fn by(self, who: impl Into<String>) -> Self {
        Self { by: Some(who.into()), ..self }
    }

    /// Accepts a risk for the rest of the operation, as [`Change::accept`](crate::Change::accept) does for all of
    /// it. The journal records this, so later resumes need not repeat it.
    ///
    /// With a name that is no [risk](crate::risks), the resume fails with [`Error::Spec`].
    pub fn accept(mut self, check: impl Into<String>) -> Self {
        self.accepted.insert(check.into());
        self
    }

    /// Lets the operation continue while streams are enabled. Their targets will miss rows. This is a spelling of
    /// [`accept("streams")`](Self::accept).
    pub fn ignore_streams(self) -> Self {
        self.accept(STREAMS_RISK)
    }

    /// States that these machines will never come back, so that the operation no longer waits for them. Name
    /// leaving nodes or new hosts of the operation, as [`Cure::ResumeIfGone`](crate::Cure::ResumeIfGone)
    /// does.
    ///
    /// For a leaving node, this replaces only the proof that its process has ended. The node must still be
    /// marked, empty and down, and its [`removed`](crate::Hooks::removed) hook gets `is_gone`. On a new host,
    /// an undo leaves the certificates and the installation.
    ///
    /// The resume is refused if the operation does not have one of the machines, or if its node is live. Only
    /// an undo accepts a new host, or a leaving node that is not marked, because the plan cannot be finished
    /// without those.
    pub fn gone<N: Into<NodeRef>>(self, machines: impl IntoIterator<Item = N>) -> Self {
        Self { gone: machines.into_iter().map(Into::into).collect(), ..self }
    }
}

/// # Resuming and undoing
impl Cluster {
    /// Resumes an operation as a task. If an undo or a suspension has begun, completes that instead.
    ///
    /// If the future is dropped, the task does not start and the lock is released. If the journal already has
    /// the request, the operation is listed as [interrupted](State::Interrupted), even if it was paused before.
    ///
    /// ```no_run
    /// # async fn example(cluster: kwdb_scale::Cluster, id: &str) -> Result<(), Box<dyn std::error::Error>> {
    /// // A person has asked to resume the operation `id`.
    /// if let Some(past) = cluster.history().await?.get(id) {
    ///     cluster.resume(past).await?.wait().await?;
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::Busy`] while another operation runs, and [`Error::Ended`] if this one has ended. Fails with
    /// [`ErrorReason::Outdated`] if someone else has paused, stopped or undone it after `past` was read. An
    /// undo that has begun can also fail as [`undo`](Self::undo) does.
    pub async fn resume(&self, past: &Past) -> Result<Operation, Error> {
        self.resume_with(past, ResumeOptions::default()).await
    }

    /// Like [`resume`](Self::resume), with options.
    ///
    /// Dropping the future has the same effect as for `resume`.
    ///
    /// ```no_run
    /// # async fn example(cluster: kwdb_scale::Cluster, past: kwdb_scale::Past) -> Result<(), Box<dyn std::error::Error>> {
    /// let options = kwdb_scale::ResumeOptions::default().by("autoscaler").ignore_streams();
    /// cluster.resume_with(&past, options).await?.wait().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// See [`resume`](Self::resume).
    pub async fn resume_with(&self, past: &Past, options: ResumeOptions) -> Result<Operation, Error> {
        self.run_again(past, None, options).await
    }

    /// Undoes an operation as a task. [`Operation::wait`] reports what was restored.
    ///
    /// The journal records the request before this returns. After a crash, resuming the operation continues
    /// the undo.
    ///
    /// If the future is dropped, the task does not start and the lock is released. If the journal already has
    /// the request, the operation is listed as [interrupted](State::Interrupted).
    ///
    /// ```no_run
    /// # async fn example(cluster: kwdb_scale::Cluster, past: kwdb_scale::Past) -> Result<(), Box<dyn std::error::Error>> {
    /// let restored = cluster.undo(&past).await?.wait().await?;
    /// println!("{restored}");
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::Busy`] while an operation runs, and [`Error::Port`] with [`ErrorReason::UndoRefused`]
    /// if the undo would revert changes of a newer operation, or with [`ErrorReason::JournalDamaged`] if
    /// those are unknown.
    pub async fn undo(&self, past: &Past) -> Result<Operation, Error> {
        self.undo_with(past, ResumeOptions::default()).await
    }

    /// Like [`undo`](Self::undo), with options.
    ///
    /// Dropping the future has the same effect as for `undo`.
    ///
    /// ```no_run
    /// # async fn example(cluster: kwdb_scale::Cluster, past: kwdb_scale::Past) -> Result<(), Box<dyn std::error::Error>> {
    /// // The new machine n5 was lost while it was being installed.
    /// cluster.undo_with(&past, kwdb_scale::ResumeOptions::default().gone(["n5"])).await?.wait().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// See [`undo`](Self::undo).
    pub async fn undo_with(&self, past: &Past, options: ResumeOptions) -> Result<Operation, Error> {
        self.must_not_revert_newer(past).await?;
        self.run_again(past, Some(Purpose::Undo), options).await
    }

    /// Runs a stopped operation as a task. With a `purpose`, it is undone or suspended instead of continued.
    pub(crate) fn run_again<'a>(
        &'a self,
        past: &'a Past,
        purpose: Option<Purpose>,
        options: ResumeOptions,
    ) -> BoxFuture<'a, Result<Operation, Error>> {
        self.run_again_after(past, purpose, options, Box::new(|_| Box::pin(async { Ok(()) })))
    }

    /// Takes the lock, does `work`, and runs an unfinished operation again as a task. `purpose` asks to undo
    /// or pause it, and `None` to continue it. If `work` fails, nothing is recorded.
    pub(crate) fn run_again_after<'a, E: From<Error> + Send + 'a>(
        &'a self,
        past: &'a Past,
        purpose: Option<Purpose>,
        options: ResumeOptions,
        work: WorkUnderLock<'a, E>,
    ) -> BoxFuture<'a, Result<Operation, E>> {
        Box::pin(async move {
            must_be_acceptable(&options.accepted)?;
            let _delays_close = self.0.admission.enter().await?;
            if options.revision.is_none() {
                must_not_pose_as_controller(options.by.as_deref())?;
            }
            let by = options.by.unwrap_or_else(operator);
            let ledger = past.ledger();
            self.must_be_cluster(&ledger.plan.cluster_id).await?;
            let is_undo = purpose == Some(Purpose::Undo) || ledger.cancel == Some(Cancel::Undo);
            if !options.gone.is_empty() {
                check_gone(&options.gone, past, is_undo, &self.observe().await?)?;
            }

            // Much may have changed during a pause, so the checks are repeated before nodes are marked again.
            let ends_pause = past.state() == State::Paused && purpose.is_none();
            if ends_pause && let Some(request) = ledger.next_removal() {
                self.check_again(&request, &[], Configuration::Compare).await?;
            }

            // A repair with a local journal can take the lock while the shared store is down. An undo may do
            // the same, because a recommission needs it. A hold cannot wait for the lease of a process that has died.
            let locks_like_repair = ledger.plan.request.operation.is_repair()
                || purpose == Some(Purpose::Hold)
                || (self.bypasses_store() && purpose == Some(Purpose::Undo));
            let label = CoreOperation::lock_label(&ledger.plan);
            let lock = if locks_like_repair {
                self.lock_for_repair(&label).await?
            } else {
                self.lock(&label).await?
            };
            if purpose.is_none() && options.revision.is_none() {
                let is_outdated = |current: &Past| {
                    current.was_halted_by_another(past, &history::truncate_name(&by))
                        || (options.needs_listed_state && current.was_halted_since(past))
                };
                lock.unlock_on_error(self.must_be_as_listed(past, is_outdated)).await?;
            }
            if let Some(revision) = &options.revision {
                lock.unlock_on_error(self.must_have_revision(revision)).await?;
            }
            if is_undo {
                // Check under the lock, because another operation may have run until it was taken.
                lock.unlock_on_error(self.must_not_revert_newer(past)).await?;
            }

            lock.unlock_on_error(work(lock.clone())).await?;

            let own_checks = if ledger.admitted { OwnChecks::HaveRun } else { OwnChecks::AreDue };
            let accepted = options.accepted.clone();
            let launch = Launch { accepted, gone: options.gone, ..self.launch_of(&ledger.plan, own_checks) };
            let Reopened { mut operation, ports } =
                lock.unlock_on_error(self.reopen(past, purpose, &by, launch, lock.clone())).await?;
            if !is_undo {
                self.succeed_older_operations(&mut operation, past.id(), &options.accepted, lock.clone())
                    .await;
            }

            let means = ports.control.means();
            let fallback = self.0.access.fallback_warning(means.as_ref());
            let run = Run {
                id: past.id().to_owned(),
                operation,
                lock,
                clock: ports.clock,
                means,
                began: past.began(),
                progressed: past.last_progress(),
                fraction: past.fraction,
                by,
                notes: fallback.into_iter().map(Progress::warning).collect(),
            };
            Ok(Operation::spawn(run, self))
        })
    }

    /// Fails if the operation was paused, stopped or undone after the caller read `listed`. The caller holds
    /// the lock, so that cannot change.
    async fn must_be_as_listed(
        &self,
        listed: &Past,
        is_outdated: impl Fn(&Past) -> bool,
    ) -> Result<(), Error> {
        let current =
            Past::read(&*self.0.journals, listed.id()).await.map_err(|e| Error::port("the journals", e))?;
        // An operation that has ended passes here, because the executor refuses it.
        if !current.is_some_and(|current| !current.state().has_ended() && is_outdated(&current)) {
            return Ok(());
        }

        let why = "it was paused, stopped or undone after it was read; read it again";
        let error = PortError::new(PortErrorKind::Denied, why);
        Err(Error::because(ErrorReason::Outdated, format!("operation {} is not resumed", listed.id()), error))
    }

    /// Fails if an undo of `past` would revert changes of a newer operation, or if those are unknown.
    async fn must_not_revert_newer(&self, past: &Past) -> Result<(), Error> {
        let history = self.history_since(past.id(), &past.ledger().plan.cluster_id).await?;
        let overlaps = history.undo_overlaps(past).map_err(|damaged| {
            let why = format!("the changes of a newer operation are unknown: {}", damaged.why);
            cannot_undo(past, ErrorReason::JournalDamaged, why)
        })?;
        let Some(overlap) = overlaps.first() else { return Ok(()) };

        let changed: Vec<String> = overlap.changed.iter().map(ToString::to_string).collect();
        let why = format!(
            "operation {} has changed {} since, and an undo would revert that; undo the newer one first",
            overlap.by.id(),
            changed.join(", ")
        );
        Err(cannot_undo(past, ErrorReason::UndoRefused, why))
    }
}

fn cannot_undo(past: &Past, reason: ErrorReason, why: String) -> Error {
    let error = PortError::new(PortErrorKind::Denied, why);
    Error::because(reason, format!("operation {} is not undone", past.id()), error)
}

//! Resumes and undoes operations.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use jiff::Timestamp;
use kwdb_scale_core::execute::{Cancel, Launch, Operation as CoreOperation, Progress, Purpose};
use kwdb_scale_core::plan::cure::Cure;
use kwdb_scale_core::ports::{PortError, PortErrorKind};
use kwdb_scale_core::request::{NodeRef, STREAMS_RISK};
use kwdb_scale_local::operator;

use super::caller::{must_be_no_repair, must_not_pose_as_controller};
use super::handle::Operation;
use super::launch::OwnChecks;
use super::lock::HeldLock;
use super::lost::check_gone;
use super::obey::obey;
use super::reopen::Reopened;
use super::spawn::Run;
use crate::cluster::Cluster;
use crate::error::{Error, ErrorReason};
use crate::history::requests::{Request, Requests};
use crate::history::{self, Obstacle, Past, Revision, State};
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
    pause_at: Option<Timestamp>,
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

    /// Asks for a [pause at a later time](Operation::pause_at), in place of the one that is stored.
    pub fn pause_at(self, when: Timestamp) -> Self {
        Self { pause_at: Some(when), ..self }
    }

    /// A service resumes by what it has listed, and a controller by its decision. Neither speaks for a person.
    fn is_unattended(&self) -> bool {
        self.needs_listed_state || self.revision.is_some()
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
    /// Resumes an operation as a task. If an undo or a pause has begun, completes that instead.
    ///
    /// The same goes for a [stored](Past::pending_requests) undo, and for a stored pause of an interrupted operation.
    /// The resume of any other is a person's decision, and withdraws that pause. A later [time](Operation::pause_at) to
    /// pause stands.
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
    /// [`ErrorReason::Outdated`] if someone else has paused, stopped or undone it after `past` was read, and as
    /// [`may_resume`](Self::may_resume) does. An undo that has begun can also fail as [`undo_with`](Self::undo_with) does.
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

    /// Begins the [undo](Operation::undo) of an operation that does not run, with options, and returns that run.
    /// [`Operation::wait`] reports what was restored.
    ///
    /// The journal records the request before this returns, so this needs the cluster and the lock. If the future is
    /// dropped after that, the operation is listed as [interrupted](State::Interrupted), and a resume continues the undo.
    ///
    /// ```no_run
    /// # async fn example(cluster: kwdb_scale::Cluster, past: kwdb_scale::Past) -> Result<(), Box<dyn std::error::Error>> {
    /// // The new machine n5 was lost while it was being installed.
    /// cluster.undo_with(&past, kwdb_scale::ResumeOptions::default().gone(["n5"])).await?.wait().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::Busy`] while an operation runs. Fails with [`ErrorReason::UndoRefused`] if the undo would revert
    /// changes of a newer operation, and with [`ErrorReason::JournalDamaged`] if those are unknown.
    pub async fn undo_with(&self, past: &Past, options: ResumeOptions) -> Result<Operation, Error> {
        self.must_not_revert_newer(past).await?;
        self.run_again(past, Some(Purpose::Undo), options).await
    }

    /// Checks that no newer operation forbids a resume. Use it before you ask a person for confirmation.
    ///
    /// # Errors
    /// Fails with [`ErrorReason::Superseded`] if a newer operation has carried out its plan, or has removed a node that
    /// it adds. The resume would report a change that no longer holds.
    pub async fn may_resume(&self, past: &Past) -> Result<(), Error> {
        // A repair never waits for the journals of others, so an error refuses nothing.
        let history = self.history_since(past.id(), &past.ledger().plan.cluster_id).await.unwrap_or_default();
        if !history.operations().any(|other| other.id() > past.id() && !other.is_of_rows()) {
            return Ok(());
        }

        // If the operation cannot be undone, nothing but a resume can end it.
        let outlook = history.outlook(past, self.observe_briefly().await.as_ref());
        let is_superseded = outlook.obstacles.iter().any(|obstacle| matches!(obstacle, Obstacle::Superseded));
        if !is_superseded || !outlook.cures.iter().any(|cure| matches!(cure, Cure::Undo(_))) {
            return Ok(());
        }

        let error = PortError::new(PortErrorKind::Denied, "a newer operation has made it obsolete; undo it");
        Err(Error::because(ErrorReason::Superseded, format!("operation {} is not resumed", past.id()), error))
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
            let by = options.by.clone().unwrap_or_else(operator);
            let ledger = past.ledger();
            self.must_be_cluster(&ledger.plan.cluster_id).await?;

            // A stored request does not wait for the checks of a resume.
            let now = self.ports().clock.now();
            let listed_request = request_to_obey(past, purpose, &options, now);
            let listed_purpose = listed_request.map(|(purpose, _)| purpose).or(purpose);
            self.check_before_lock(past, listed_purpose, &options).await?;
            let lock = self.lock_for_run(past, listed_purpose).await?;

            let turn = lock.unlock_on_error(self.check_under_lock(past, purpose, &options, &by)).await?;
            let is_undo = turn.purpose == Some(Purpose::Undo) || ledger.cancel == Some(Cancel::Undo);
            if is_undo {
                // Another operation may have run until the lock was taken.
                lock.unlock_on_error(self.must_not_revert_newer(past)).await?;
            }

            lock.unlock_on_error(work(lock.clone())).await?;
            let requests = lock.unlock_on_error(self.renew_requests(past, &turn, &options)).await?;
            let Turn { purpose, by, .. } = turn;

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
            let mut notes = Vec::from_iter(fallback.map(Progress::warning));
            if purpose.is_none() && !is_undo && options.pause_at.is_none() {
                notes.extend(requests.deadline.as_ref().map(announce_deadline));
            }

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
                notes,
            };
            let operation = Operation::spawn(run, self);
            obey(operation.shared(), &requests);
            Ok(operation)
        })
    }

    async fn check_before_lock(
        &self,
        past: &Past,
        purpose: Option<Purpose>,
        options: &ResumeOptions,
    ) -> Result<(), Error> {
        let ledger = past.ledger();
        let is_undo = purpose == Some(Purpose::Undo) || ledger.cancel == Some(Cancel::Undo);
        if !options.gone.is_empty() {
            check_gone(&options.gone, past, is_undo, &self.observe().await?)?;
        }
        if purpose.is_some() || is_undo {
            return Ok(());
        }

        if options.pause_at.is_some() && !ledger.is_data_safe() {
            must_be_no_repair(&ledger.plan)?;
        }
        if !ledger.is_suspending() {
            self.may_resume(past).await?;
        }

        // Much may have changed during a pause, so the checks are repeated before nodes are marked again.
        match ledger.next_removal() {
            Some(request) if past.state() == State::Paused => {
                self.check_again(&request, &[], Configuration::Compare).await
            }
            _ => Ok(()),
        }
    }

    async fn lock_for_run(&self, past: &Past, purpose: Option<Purpose>) -> Result<Arc<HeldLock>, Error> {
        let plan = &past.ledger().plan;
        let label = CoreOperation::lock_label(plan);

        // A repair with a local journal can take the lock while the shared store is down. An undo may do
        // the same, because a recommission needs it. A hold cannot wait for the lease of a process that has died.
        let locks_like_repair = plan.request.operation.is_repair()
            || purpose == Some(Purpose::Hold)
            || (self.bypasses_store() && purpose == Some(Purpose::Undo));
        if locks_like_repair { self.lock_for_repair(&label).await } else { self.lock(&label).await }
    }

    /// Decides what the run is for, by the journal and the requests as they are now.
    async fn check_under_lock(
        &self,
        listed: &Past,
        purpose: Option<Purpose>,
        options: &ResumeOptions,
        by: &str,
    ) -> Result<Turn, Error> {
        if let Some(revision) = &options.revision {
            self.must_have_revision(revision).await?;
        }

        let read = Past::read(&*self.0.journals, listed.id()).await;
        let mut current = read.map_err(|e| Error::port("the journals", e))?.unwrap_or_else(|| listed.clone());
        current.requests = match self.read_requests(listed.id()).await {
            Ok(requests) => requests,
            // Only a run that goes on with a change can act against a request.
            Err(_) if purpose.is_some() || listed.ledger().plan.request.operation.is_repair() => {
                Requests::default()
            }
            Err(error) => return Err(Error::port("the stored requests cannot be read", error)),
        };

        let now = self.ports().clock.now();
        if let Some((purpose, by)) = request_to_obey(&current, purpose, options, now) {
            return Ok(Turn { purpose: Some(purpose), by, requests: current.requests, ends_pause: false });
        }

        // An operation that has ended passes here, because the executor refuses it.
        let caller = history::truncate_name(by);
        let pause = current.requests.pause.as_ref();
        let is_outdated = current.was_halted_by_another(listed, &caller)
            || (options.needs_listed_state && current.was_halted_since(listed))
            || pause.is_some_and(|pause| pause.by != caller && listed.requests.pause.as_ref() != Some(pause));
        if purpose.is_none() && is_outdated && !current.state().has_ended() {
            let why = "it was paused, stopped or undone after it was read; read it again";
            let error = PortError::new(PortErrorKind::Denied, why);
            return Err(Error::because(
                ErrorReason::Outdated,
                format!("operation {} is not resumed", listed.id()),
                error,
            ));
        }

        let ends_pause = purpose.is_none() && !current.ledger().is_suspending();
        Ok(Turn { purpose, by: by.to_owned(), requests: current.requests, ends_pause })
    }

    /// Withdraws the requests that this run answers, and returns the rest.
    async fn renew_requests(
        &self,
        past: &Past,
        turn: &Turn,
        options: &ResumeOptions,
    ) -> Result<Requests, Error> {
        let now = self.ports().clock.now();
        let renew = |requests: &mut Requests| {
            requests.lock_wanted_until = None;
            if turn.ends_pause {
                requests.withdraw_pauses(&turn.requests, now);
            }
            if let Some(at) = options.pause_at {
                requests.deadline = Some(Request { by: history::truncate_name(&turn.by), at });
            }
        };

        let mut renewed = turn.requests.clone();
        renew(&mut renewed);
        if renewed != turn.requests {
            let storing = self.change_requests(past.id(), renew);
            storing.await.map_err(|error| Error::port("the stored requests cannot be changed", error))?;
        }
        Ok(renewed)
    }

    /// Fails if an undo of `past` would revert changes of a newer operation, or if those are unknown.
    pub(super) async fn must_not_revert_newer(&self, past: &Past) -> Result<(), Error> {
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

/// What a run is begun for.
struct Turn {
    purpose: Option<Purpose>,
    by: String,
    requests: Requests,
    ends_pause: bool,
}

/// Returns the stored request that takes the place of a caller's `purpose`, and who has made it.
fn request_to_obey(
    past: &Past,
    purpose: Option<Purpose>,
    options: &ResumeOptions,
    now: Timestamp,
) -> Option<(Purpose, String)> {
    let mut past = past.clone();
    if options.pause_at.is_some() {
        past.requests.deadline = None;
    }

    // A service resumes an interrupted operation by itself, so that resume may not be a person's.
    let may_be_unattended = options.is_unattended() || past.state() == State::Interrupted;
    past.due_request(now).filter(|(asked, _)| match (asked, purpose) {
        (_, Some(Purpose::Undo | Purpose::GiveWay)) => false,
        (Purpose::Undo, _) => true,
        (_, purpose) => purpose.is_none() && may_be_unattended,
    })
}

fn announce_deadline(deadline: &Request) -> Progress {
    let at = deadline.at.strftime("%Y-%m-%d %H:%M:%SZ");
    Progress::Note {
        text: format!(
            "it pauses at {at} unless it is done by then, as {} has asked",
            deadline.by.escape_debug()
        ),
    }
}

fn cannot_undo(past: &Past, reason: ErrorReason, why: String) -> Error {
    let error = PortError::new(PortErrorKind::Denied, why);
    Error::because(reason, format!("operation {} is not undone", past.id()), error)
}

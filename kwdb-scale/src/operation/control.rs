//! Pauses, stops and undoes an operation, wherever it runs.
//!
//! A pause and an undo are stored first. The call then waits for the run that obeys them, or begins one.

use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use jiff::Timestamp;
use kwdb_scale_core::execute::{Cancel, End, Ledger, Purpose};
use kwdb_scale_core::plan::Plan;
use kwdb_scale_core::ports::{PortError, PortErrorKind};
use tokio::time::{Instant, sleep};

use super::caller::{cannot_pause, must_be_no_repair, must_not_pose_as_controller};
use super::handle::Operation;
use super::obey::obey;
use super::outcome::{Proof, Stopped};
use super::resume::ResumeOptions;
use crate::error::{Error, ErrorReason};
use crate::history::State;
use crate::history::requests::{Request, Requests};

/// A run may end before it has seen the request, and another instance may be the first to take the lock.
const MOST_RUNS: usize = 4;
const SILENCE_POLL: Duration = Duration::from_secs(10);
/// A run takes a request up after its current action, and the longest of those is the stop of a node.
const LONGEST_ACTION: Duration = Duration::from_mins(15);

enum Receipt {
    Stored,
    NotStored(Error),
}

impl Receipt {
    /// Returns the error of a request that has not been carried out.
    fn not_yet(self, request: &str, why: &str) -> Error {
        let Self::NotStored(error) = self else {
            let what = format!(
                "the {request} is stored for whoever runs the operation next, but data may still be moving"
            );
            return Error::because(
                ErrorReason::Pending,
                what,
                PortError::new(PortErrorKind::Unreachable, why),
            );
        };
        error
    }
}

impl Operation {
    /// Pauses the operation, and waits until no more data moves. This is `kwscale pause`. It succeeds at once if the
    /// operation is paused already.
    ///
    /// The operation switches balancing off, recommissions the live nodes that it is emptying, and restores
    /// the rate. KWDB still repairs ranges, and moves relational ones for constraints, localities or full
    /// disks. Before that it waits for ranges that are dropping replicas, and lets a node finish whose drain
    /// or stop has begun.
    ///
    /// The request is stored first, and needs no answer of the cluster. It stands if the future is dropped after that.
    ///
    /// ```no_run
    /// # async fn example(operation: kwdb_scale::Operation) -> Result<(), kwdb_scale::Error> {
    /// match operation.pause().await {
    ///     Err(error) if error.reason() == Some(kwdb_scale::ErrorReason::Pending) => println!("{error}"),
    ///     other => other?,
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails with [`ErrorReason::Pending`] if the request is stored, but data may still be moving. After any other
    /// error it is not stored. That is [`Error::Ended`] if the operation has ended first, and
    /// [`ErrorReason::CannotPause`] if it is being undone, or is a repair whose [data is not safe](Ledger::is_data_safe) yet.
    #[doc(alias = "suspend")]
    pub async fn pause(&self) -> Result<(), Error> {
        let receipt = self.request(Purpose::Suspend).await?;
        let last_run = match self.carry_out(Purpose::Suspend).await {
            Ok(last_run) => last_run,
            Err(why) => return Err(receipt.not_yet("pause", &why)),
        };

        let ledger = last_run.ledger();
        let end = last_run.await_end().await;
        match State::at_rest(&ledger) {
            State::Paused => Ok(()),
            state if state.has_ended() => Err(Error::Ended(format!("the operation has ended: {end}"))),
            _ if ledger.cancel == Some(Cancel::Undo) => Err(being_undone()),
            _ => Err(receipt.not_yet("pause", &end.to_string())),
        }
    }

    /// Stores a request to [pause](Self::pause) the operation at `when`, and does not wait for that time. The request
    /// outlasts this run and this process, so keep [`supervise`](crate::Cluster::supervise) or a controller running.
    ///
    /// The earlier of two such times counts. [`ResumeOptions::pause_at`] replaces it.
    ///
    /// ```no_run
    /// # async fn example(operation: kwdb_scale::Operation) -> Result<(), Box<dyn std::error::Error>> {
    /// operation.pause_at("2030-01-01T06:00:00Z".parse()?).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails like `pause`, and if the request cannot be stored. A run of this process still obeys it then.
    #[doc(alias = "until")]
    pub async fn pause_at(&self, when: Timestamp) -> Result<(), Error> {
        self.must_accept(Purpose::Suspend).await?;
        let requests = self.pause_due_at(when);
        self.tell_run(&requests);
        self.store(requests).await.map_err(not_stored)
    }

    /// Like [`pause_at`](Self::pause_at), where you cannot await. The request is stored a moment after this has
    /// returned, and [`Cluster::close`](crate::Cluster::close) waits for that.
    ///
    /// # Errors
    /// Fails with [`ErrorReason::CannotPause`] like `pause`. A failure to store the request is only traced.
    pub fn suspend_at(&self, when: Timestamp) -> Result<(), Error> {
        must_not_pose_as_controller(Some(&self.requester()))?;
        may_pause(&self.ledger())?;
        let deadline = Some(Request { by: self.requester(), at: when });
        self.tell_run(&Requests { deadline, ..Requests::default() });

        // A simulation may call this while its clock is locked, so the task reads the time.
        let delays_close = self.cluster().0.admission.delay_close();
        let operation = self.clone();
        self.runtime().spawn(async move {
            if let Err(error) = operation.store(operation.pause_due_at(when)).await {
                tracing::warn!(cluster = operation.cluster().label(), "{}", not_stored(error));
            }
            drop(delays_close);
        });
        Ok(())
    }

    /// Checks that the operation of a plan could be [paused](Self::pause).
    ///
    /// # Errors
    /// Fails with [`ErrorReason::CannotPause`] if it removes dead nodes.
    pub fn may_pause(plan: &Plan) -> Result<(), Error> {
        must_be_no_repair(plan)
    }

    /// Stops the operation, and waits until it has stopped. Nodes keep decommissioning, and the operation can
    /// be resumed.
    ///
    /// The stop waits for the current action, and for ranges that are dropping replicas. A second call stops
    /// at once.
    ///
    /// This is Ctrl-C in `kwscale`. The operation becomes [`LeftMoving`](crate::State::LeftMoving), and no service
    /// resumes it by itself. A service usually wants [`pause`](Self::pause), or [`shutdown`](Self::shutdown) when it
    /// exits. A run of another process can only be paused, so this does that.
    ///
    /// If the future is dropped after its first poll, the operation still stops.
    ///
    /// ```no_run
    /// # async fn example(operation: kwdb_scale::Operation) -> Result<(), Box<dyn std::error::Error>> {
    /// if let Err(stopped) = operation.stop().await {
    ///     println!("{stopped}");
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`Stopped`] unless the operation completed first.
    #[doc(alias = "cancel")]
    pub async fn stop(&self) -> Result<Proof, Stopped> {
        match &self.shared().canceller {
            Some(canceller) => canceller.by(self.requester()).cancel(Cancel::Leave),
            None if self.shared().is_running() => {
                if let Err(error) = self.pause().await
                    && !matches!(error, Error::Ended(_))
                {
                    return Err(self.explain_refusal(error).await);
                }
            }
            None => {}
        }
        self.wait().await
    }

    /// Undoes the operation: recommissions nodes, and restores settings and the certificates of hosts that
    /// did not join. Stopped nodes stay stopped.
    ///
    /// The request is stored first, like a [pause](Self::pause). Until its data is safe, a running repair can be undone
    /// only in its own process. If the operation has already stopped, the snapshot of this handle keeps showing that
    /// stop. To follow such an undo, or to give it options, use [`Cluster::undo_with`](crate::Cluster::undo_with).
    ///
    /// ```no_run
    /// # async fn example(operation: kwdb_scale::Operation) -> Result<(), Box<dyn std::error::Error>> {
    /// let restored = operation.undo().await?;
    /// println!("{restored}");
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`Stopped`] if the operation had completed, or if the undo could not start or finish. If its
    /// [`error`](Stopped::error) has the reason [`Pending`](ErrorReason::Pending), the request is stored.
    pub async fn undo(&self) -> Result<Proof, Stopped> {
        let receipt = match self.request(Purpose::Undo).await {
            Ok(receipt) => receipt,
            Err(error @ Error::Ended(_)) => Receipt::NotStored(error),
            Err(error) => return Err(self.explain_refusal(error).await),
        };
        let last_run = match self.carry_out(Purpose::Undo).await {
            Ok(last_run) => last_run,
            Err(why) => return Err(self.explain_refusal(receipt.not_yet("undo", &why)).await),
        };

        match last_run.await_end().await {
            End::Undone(lines) => Ok(last_run.proof(lines, true)),
            end => Err(last_run.explain_stop(end).await),
        }
    }

    /// Stores a request that is due at once. A run of this process obeys it even if it cannot be stored.
    async fn request(&self, purpose: Purpose) -> Result<Receipt, Error> {
        self.must_accept(purpose).await?;

        let request = Some(Request { by: self.requester(), at: self.cluster().ports().clock.now() });
        let requests = match purpose {
            Purpose::Undo => Requests { undo: request, ..Requests::default() },
            _ => Requests { pause: request, ..Requests::default() },
        };
        let is_told = self.tell_run(&requests);

        match self.store(requests).await {
            Ok(()) => Ok(Receipt::Stored),
            Err(error) if is_told => Ok(Receipt::NotStored(not_stored(error))),
            Err(error) => Err(not_stored(error)),
        }
    }

    fn must_accept(&self, purpose: Purpose) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let cluster = self.cluster();
            must_not_pose_as_controller(Some(&self.requester()))?;
            if let Some(run) = self.current_run_here() {
                return match purpose {
                    Purpose::Undo => Ok(()),
                    _ if run.snapshot().undoing => Err(being_undone()),
                    _ => may_pause(&run.ledger()),
                };
            }

            if self.ledger().plan.is_empty() {
                return Err(Error::Ended("the operation had nothing to do".to_owned()));
            }
            let past = self.past().await?;
            let is_running = past.state() == State::Running;
            if past.state().has_ended() {
                return Err(Error::Ended(format!("the operation has ended: {past}")));
            }
            if is_running {
                cluster.must_reach_run("the request cannot reach the operation").await?;
            } else {
                drop(cluster.0.admission.enter().await?);
            }

            match purpose {
                Purpose::Undo if is_running => must_be_no_urgent_repair(past.id(), past.ledger()),
                Purpose::Undo => cluster.must_not_revert_newer(&past).await,
                _ if past.requests.undo.is_some() => Err(being_undone()),
                _ => may_pause(past.ledger()),
            }
        })
    }

    fn pause_due_at(&self, when: Timestamp) -> Requests {
        let now = self.cluster().ports().clock.now();
        let request = Some(Request { by: self.requester(), at: when.max(now) });
        if when <= now {
            Requests { pause: request, ..Requests::default() }
        } else {
            Requests { deadline: request, ..Requests::default() }
        }
    }

    /// Returns `false` if another process has to read the requests.
    fn tell_run(&self, requests: &Requests) -> bool {
        let id = self.id();
        let run = self.cluster().running_in_memory().filter(|run| run.live().snapshot.id == id);
        run.inspect(|run| obey(run, requests)).is_some()
    }

    async fn store(&self, requests: Requests) -> Result<(), PortError> {
        self.cluster().change_requests(&self.id(), |stored| stored.add(requests.clone())).await
    }

    fn current_run_here(&self) -> Option<Self> {
        self.cluster().running_here().filter(|run| run.id() == self.id())
    }

    /// Waits until a run has obeyed the request or has tried to, and returns that run. Otherwise says why none has.
    fn carry_out(&self, purpose: Purpose) -> BoxFuture<'_, Result<Self, String>> {
        let has_taken_it = move |ledger: &Ledger| match purpose {
            Purpose::Undo => ledger.cancel == Some(Cancel::Undo),
            _ => ledger.is_suspending() || ledger.is_suspended() || ledger.cancel == Some(Cancel::Undo),
        };

        Box::pin(async move {
            let mut obstacle = "its runs keep ending before they see the request".to_owned();
            for _ in 0..MOST_RUNS {
                let run = match self.find_or_begin_run(purpose).await {
                    Ok(run) => run,
                    Err(error @ (Error::Busy(_) | Error::Ended(_))) => {
                        obstacle = error.to_string();
                        self.cluster().await_unlock(&self.ledger().plan).await;
                        continue;
                    }
                    Err(error) => return Err(error.to_string()),
                };

                tokio::select! {
                    biased;
                    _ = run.await_end() => {}
                    why = run.await_silence(has_taken_it).boxed() => return Err(why),
                }

                // The process of another run may have died, and this one then takes over.
                let ledger = run.ledger();
                let state = State::at_rest(&ledger);
                let has_died = run.shared().canceller.is_none() && state == State::Interrupted;
                if run.shared().canceller.is_none() {
                    self.cluster().await_unlock(&ledger.plan).await;
                }
                if state.has_ended() || (has_taken_it(&ledger) && !has_died) {
                    return Ok(run);
                }
            }
            Err(obstacle)
        })
    }

    async fn find_or_begin_run(&self, purpose: Purpose) -> Result<Self, Error> {
        if let Some(run) = self.current_run_here() {
            return Ok(run);
        }
        if State::at_rest(&self.ledger()).has_ended() {
            return Ok(self.clone());
        }
        // This handle's run releases the lock a moment after it has reported its end.
        if self.shared().canceller.is_some() {
            self.await_end().await;
        }

        let past = self.past().await?;
        let state = past.state();
        if state == State::Running
            || state.has_ended()
            || (state == State::Paused && purpose == Purpose::Suspend)
        {
            return self.cluster().attach(past).await;
        }
        self.cluster().run_again(&past, Some(purpose), ResumeOptions::default().by(self.requester())).await
    }

    /// Returns once this run cannot be expected to obey soon, and says why.
    async fn await_silence(&self, has_taken_it: impl Fn(&Ledger) -> bool) -> String {
        let cluster = self.cluster();
        let began = Instant::now();
        let mut has_failed_before = false;
        loop {
            sleep(SILENCE_POLL).await;
            if let Some(freeze) =
                cluster.running().ok().flatten().and_then(|running| running.describe_freeze())
            {
                return freeze;
            }

            match cluster.id_briefly().await {
                Err(error) if has_failed_before => return error.to_string(),
                answer => has_failed_before = answer.is_err(),
            }
            if began.elapsed() >= LONGEST_ACTION
                && !self.past().await.is_ok_and(|past| has_taken_it(past.ledger()))
            {
                return "the process that runs the operation does not react; stop that process".to_owned();
            }
        }
    }
}

fn may_pause(ledger: &Ledger) -> Result<(), Error> {
    if !ledger.is_data_safe() {
        must_be_no_repair(&ledger.plan)?;
    }
    if ledger.cancel == Some(Cancel::Undo) {
        return Err(being_undone());
    }
    Ok(())
}

fn must_be_no_urgent_repair(id: &str, ledger: &Ledger) -> Result<(), Error> {
    if !ledger.plan.marks_dead_nodes() || ledger.is_data_safe() {
        return Ok(());
    }
    let why = "only the process that runs a repair can undo it before its data is safe; ask there, or let it finish";
    let error = PortError::new(PortErrorKind::Denied, why);
    Err(Error::because(ErrorReason::CannotPause, format!("operation {id} is not undone"), error))
}

fn being_undone() -> Error {
    cannot_pause("it is being undone; let the undo finish")
}

fn not_stored(error: PortError) -> Error {
    Error::port("the request cannot be stored", error)
}

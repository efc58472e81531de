//! Starts, resumes and undoes operations.

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;

use jiff::Timestamp;
use kwdb_scale_core::assess::{Finding, Severity};
use kwdb_scale_core::execute::{
    ExecuteError, Operation as CoreOperation, Owed, Purpose, Remains, clean_certificates, hook_node,
};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::hook::Hook;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::plan::{Step, gateways};
use kwdb_scale_core::ports::{HookRunner as _, Journal, PortError, PortErrorKind, Ports, SettingsControl};
use kwdb_scale_core::request::Request;
use kwdb_scale_core::topology::{ClusterId, HostName, NodeClass, NodeId};
use kwdb_scale_local::operator;

use crate::access::no_journal;
use crate::cluster::{Cluster, sound};
use crate::cure::Cure;
use crate::error::{Error, Refusal};
use crate::event::{Events, Snapshot};
use crate::history::{self, Damaged, History, Past, Why};
use crate::live::Reader;
use crate::lock::HeldLock;
use crate::operation::{Operation, Run};
use crate::plan::Start;

impl Cluster {
    /// Starts a plan as a task. An empty plan completes immediately.
    ///
    /// A plan that clears old data must be [approved](crate::Plan::approve) first. The task compares the cluster with the plan before it
    /// changes anything. If they differ, [`Operation::wait`] returns
    /// [`StopReason::Refused`](kwdb_scale_core::execute::StopReason::Refused).
    ///
    /// # Errors
    /// Returns [`Error::Busy`] while another operation runs, [`Error::Consent`], [`Error::Unfinished`] or [`Error::OtherCluster`]. Returns
    /// [`Error::Refused`] if a check of the configuration or a [custom check](crate::ClusterBuilder::check) refuses; both run again here.
    /// A plan is also refused if it was made with other [hooks](crate::Hooks) than are configured now.
    pub async fn start(&self, order: impl Into<Start>) -> Result<Operation, Error> {
        let order = order.into();
        if order.plan.is_empty() {
            sound(&order.plan, None)?;
            return Ok(Operation::nothing(order.plan, Timestamp::now(), self));
        }
        let (lock, notes) = self.prepare(&order, true).await?;
        let Start { plan, consent, by } = order;
        let began = self.ports().clock.now();
        let by = by.unwrap_or_else(operator);
        let older = self.0.journals.list().await.map_err(|e| Error::port("the journals", e))?;
        let id = history::id(&plan, began, &by, &older);
        let journal = self.journal(&id).await?;
        let ports = Ports { lock: lock.clone(), ..self.acting(&plan.gateways, journal).await? };
        let (clock, means) = (ports.clock.clone(), ports.control.means());
        let operation = CoreOperation::begin_with_consent(plan, ports, consent.as_deref()).await;
        let mut operation = operation.map_err(|e| self.of_execution(e))?;
        if let Some(hooks) = self.0.extras.hooks.clone() {
            operation.set_hooks(Arc::new(hooks));
        }
        if operation.ledger().plan.request.operation.is_gone() {
            self.displace_for(&mut operation, &id, &self.observe().await?, lock).await;
        }
        let run = Run { id, operation, clock, means, began, progressed: began, by, notes };
        Ok(self.run(run))
    }

    fn run(&self, run: Run) -> Operation {
        let operation = Operation::run(run, self);
        self.0.last.set(&operation);
        operation
    }

    /// Checks whether a plan could be started now. Use it before you ask a person for confirmation. [`start`](Self::start) checks again.
    ///
    /// # Errors
    /// See [`start`](Self::start).
    pub async fn may_start(&self, order: &Start) -> Result<(), Error> {
        self.prepare(order, false).await.map(drop)
    }

    /// Checks that a plan may start, and takes the lock. With `clean`, removes and reports the files that older operations left.
    async fn prepare(&self, order: &Start, clean: bool) -> Result<(Arc<HeldLock>, Vec<String>), Error> {
        let Start { plan, consent, .. } = order;
        sound(plan, None)?;
        self.must_be(&plan.cluster_id).await?;
        if let Some(wanted) = plan.consent().filter(|wanted| consent.as_ref() != Some(wanted)) {
            return Err(Error::Consent { plan: plan.id.clone(), wanted });
        }
        self.must_have_hooks(&plan.request)?;
        let certified = plan.steps.iter().filter_map(|step| match step {
            Step::Certify { host, .. } => Some(host),
            _ => None,
        });
        self.0.access.may_certify(certified)?;
        self.check_again(&plan.request, &plan.findings, clean).await?;
        // An operation that runs has a journal like one that was cut off, so the lock is held while they are read.
        let lock = self.lock(&CoreOperation::lock_label(plan)).await?;
        let history = self.history_of(&plan.cluster_id).await?;
        if let Some(past) =
            history.newest_unfinished().map_err(damaged)?.filter(|_| !plan.request.operation.is_gone())
        {
            self.nothing_to_restore(past, &*self.ports().settings).await?;
        }
        let left = if clean { self.clean(&history).await } else { Vec::new() };
        Ok((lock, left.iter().map(ToString::to_string).collect()))
    }

    /// Refuses a plan that was made with other hooks.
    fn must_have_hooks(&self, request: &Request) -> Result<(), Error> {
        let (planned, configured) = (request.operation.extra_options().hooks, self.hooks());
        if planned == configured {
            return Ok(());
        }
        let [planned, configured] = [planned, configured].map(|hooks| match hooks.is_empty() {
            true => "none".to_owned(),
            false => hooks.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "),
        });
        let message = format!("the plan's hooks ({planned}) differ from the configured ones ({configured})");
        let cure = "make the plan again, or configure its hooks";
        let finding = Finding::new("hooks", Severity::Refuse, message).cure(cure);
        Err(Error::Refused(Refusal::new(vec![finding], |_| vec![Cure::Person(cure.to_owned())])))
    }

    /// Repeats the checks that the preflight cannot run: the caller's own and, with `configuration`, those of the configuration.
    async fn check_again(
        &self,
        request: &Request,
        planned: &[Finding],
        configuration: bool,
    ) -> Result<(), Error> {
        let (observation, mut findings) =
            if !self.0.extras.checks.is_empty() || !self.0.extras.refuse.is_empty() {
                let observation = self.look(Some(request)).await?;
                let findings = [planned.to_vec(), self.findings(&observation, request).await].concat();
                (observation, findings)
            } else if configuration
                && self.0.access.real().is_some()
                && let Ok(observation) = self.observe().await
            {
                (observation, Vec::new())
            } else {
                // The preflight refuses a cluster that cannot be read.
                return Ok(());
            };
        findings.extend(self.described(&observation, Some(request)).await);
        self.refuse_warnings(&mut findings);
        if findings.iter().any(|f| f.severity == Severity::Refuse) {
            return Err(Error::Refused(Refusal::new(findings, |finding| {
                Cure::of(finding, &observation, request)
            })));
        }
        Ok(())
    }

    async fn lock(&self, label: &str) -> Result<Arc<HeldLock>, Error> {
        self.ports().lock.acquire(label).await.map(HeldLock::new).map_err(|e| self.lock_error(e))
    }

    /// Removes the certificates and private keys that interrupted operations left on reachable hosts. [`start`](Self::start) also does
    /// this.
    ///
    /// # Errors
    /// Returns [`Error::Busy`] while an operation runs.
    pub async fn tidy(&self) -> Result<Vec<Leftover>, Error> {
        let history = self.history().await?;
        if history.left().iter().all(|past| past.ledger().certified.is_empty()) {
            return Ok(Vec::new());
        }
        let _held = self.lock("what older operations have left").await?;
        // Once more under the lock: until now another process may have been at it.
        let history = self.history_of(&self.id().await?).await?;
        Ok(self.clean(&history).await)
    }

    async fn clean(&self, history: &History) -> Vec<Leftover> {
        let ports = self.ports();
        let mut found = Vec::new();
        let Some(certificates) = &ports.certificates else { return found };
        for past in history.left().into_iter().filter(|past| !past.ledger().certified.is_empty()) {
            for (host, remains) in clean_certificates(past.ledger(), &**certificates, ports.clock.now()).await
            {
                let (what, why) = match remains {
                    Remains::Removed(what) => (what, None),
                    Remains::Left { what, why } => (what, Some(why)),
                    _ => continue,
                };
                found.push(Leftover { by: past.clone(), host, what, why });
            }
        }
        found
    }

    async fn must_be(&self, wanted: &ClusterId) -> Result<(), Error> {
        let found = self.id().await?;
        if found == *wanted {
            return Ok(());
        }
        Err(Error::OtherCluster { wanted: wanted.clone(), found, description: self.0.access.name() })
    }

    /// Recommissions nodes, waits until the cluster confirms it, and runs the [`joined`](crate::Hooks::joined) hook for each.
    ///
    /// If an operation decommissioned the nodes, [undo](Unfinished::undo) it instead. Otherwise it keeps its changed settings and cannot be
    /// resumed.
    ///
    /// # Errors
    /// Returns [`Error::Busy`] while an operation runs. Returns [`Error::Port`] if a node is unknown, or is still decommissioning at the
    /// policy's deadline for actions. It also returns that if the hook fails, and the nodes are recommissioned then.
    pub async fn recommission(&self, nodes: &[NodeId]) -> Result<(), Error> {
        let ports = self.ports();
        // The way back is not barred by a full disk: an operation that runs stops when it sees it.
        let _held = match ports.lock.acquire("recommission").await {
            Err(e) if e.kind() == PortErrorKind::Denied => return Err(self.lock_error(e)),
            held => held.inspect_err(|e| tracing::warn!(error = %e.chain(), "cannot take the lock")).ok(),
        };
        let (inventory, policy) = (self.inventory(), self.policy());
        let observation = self.observe().await?;
        let gateway = observation
            .of_class(NodeClass::Member)
            .filter(|n| !nodes.contains(&n.id) && n.is_healthy() == Fact::Known(true))
            .filter_map(|n| observation.gateway_of(n, &inventory))
            .min_by_key(|g| (g.host.is_none(), g.node))
            .ok_or_else(|| {
                let why = "no other live member is known";
                Error::port("recommission", PortError::new(PortErrorKind::Unreachable, why))
            })?;
        let acting = self.acting(std::slice::from_ref(&gateway), no_journal()).await?;
        let deadline = policy.act_deadline;
        let done = acting.control.recommission(&gateway, nodes, deadline.unsigned_abs()).await;
        done.map_err(|e| Error::port("recommission failed", e))?;
        // The mark travels by gossip.
        let until = ports.clock.now().checked_add(deadline).unwrap_or(Timestamp::MAX);
        loop {
            let after = self.observe().await?;
            let is_marked =
                |id: &&NodeId| after.nodes.get(id).is_none_or(|n| n.decommissioning != Fact::Known(false));
            let left: Vec<String> = nodes.iter().filter(is_marked).map(|id| id.0.to_string()).collect();
            let now = ports.clock.now();
            if left.is_empty() {
                return self.announce(nodes, &after).await;
            }
            if now >= until {
                let why = format!("still marked after recommission: {}", left.join(", "));
                return Err(Error::port("recommission", PortError::new(PortErrorKind::Deadline, why)));
            }
            ports.clock.sleep_until(now.checked_add(policy.poll).unwrap_or(until).min(until)).await;
        }
    }

    /// Runs the `joined` hook for recommissioned nodes.
    async fn announce(&self, nodes: &[NodeId], observation: &Observation) -> Result<(), Error> {
        let Some(hooks) = self.0.extras.hooks.as_ref().filter(|_| self.hooks().contains(&Hook::Joined))
        else {
            return Ok(());
        };
        let inventory = self.inventory();
        let mut failed = Vec::new();
        for node in nodes.iter().filter_map(|id| observation.nodes.get(id)) {
            let owed =
                node.address.as_ref().map(|address| (address, Owed::by(observation, node.id, address)));
            let error = match owed {
                Fact::Known((address, Fact::Known(Owed::Hook(Hook::Joined)))) => {
                    let target = hook_node(node.id, address, inventory.host_at(address), &inventory);
                    hooks.run(Hook::Joined, &target).await.err().map(|error| error.chain())
                }
                Fact::Known((_, Fact::Unknown(why))) | Fact::Unknown(why) => Some(why),
                Fact::Known(_) => None,
            };
            failed.extend(error.map(|why| format!("{}: {why}", node.id)));
        }
        if failed.is_empty() {
            return Ok(());
        }
        let what = "the nodes are recommissioned, but the joined hook failed, so do its work by hand";
        Err(Error::port(what, PortError::new(PortErrorKind::CommandFailed, failed.join("; "))))
    }

    async fn journal(&self, id: &str) -> Result<Arc<dyn Journal>, Error> {
        self.0.journals.open(id).await.map_err(|e| Error::port(format!("the journal {id}"), e))
    }

    /// Reads all journals without contacting the cluster. If clusters share a journal location, the result includes the operations of all
    /// of them.
    ///
    /// # Errors
    /// Returns [`Error::Port`] if the journals cannot be listed.
    pub async fn journalled(&self) -> Result<History, Error> {
        Ok(self.with_running(self.read_history(None).await?).await)
    }

    /// Reads the operations of this cluster.
    ///
    /// # Errors
    /// Returns [`Error::Unreadable`] if the cluster's id cannot be read, and [`Error::Port`] if the journals cannot be listed.
    pub async fn history(&self) -> Result<History, Error> {
        Ok(self.with_running(self.history_of(&self.id().await?).await?).await)
    }

    /// Marks the running operation, whose journal looks like that of an interrupted one.
    pub(crate) async fn with_running(&self, history: History) -> History {
        if history.operations().all(|past| past.ledger().ended.is_some()) {
            return history;
        }
        if let Ok(Some(running)) = self.running() {
            return history.with_running(|past| past.id() == running.id);
        }
        // The label of the lock contains the id of the plan.
        let holder = self.ports().lock.holder().await.ok().flatten().unwrap_or_default();
        history.with_running(|past| holder.contains(&past.ledger().plan.id))
    }

    pub(crate) async fn history_of(&self, cluster: &ClusterId) -> Result<History, Error> {
        self.read_history(Some(cluster)).await
    }

    async fn read_history(&self, cluster: Option<&ClusterId>) -> Result<History, Error> {
        let history = History::read(&*self.0.journals, cluster).await;
        // It tells more exactly when an operation was cut off. Nothing depends on it.
        let last = self.journal_directory().and_then(|dir| Reader::last_seen(dir).ok().flatten());
        history.map(|history| history.seen(last)).map_err(|e| Error::port("the journals", e))
    }

    /// An operation that was stopped and would put a setting back is not silently forgotten for another one.
    async fn nothing_to_restore(&self, past: &Past, settings: &dyn SettingsControl) -> Result<(), Error> {
        let mut left = Vec::new();
        for (name, saved) in past.ledger().restorable() {
            let mut now = None;
            for gateway in &past.ledger().gateways {
                if let Ok(value) = settings.get(&gateway.sql_address, &name).await {
                    now = Some(value);
                    break;
                }
            }
            // Somebody may have put it back by hand. What is not known is not taken for that.
            if now.is_none_or(|now| now.as_deref() == Some(saved.ours.as_str())) {
                let old = saved.old.as_deref().unwrap_or("what it was");
                left.push(format!("{name} is {} and must be restored to {old}", saved.ours));
            }
        }
        if left.is_empty() {
            return Ok(());
        }
        Err(Error::Unfinished { id: past.id().to_owned(), settings: left })
    }

    /// Lists the interrupted and stopped operations, newest first. Call it when your service starts.
    ///
    /// [Running](Self::running) and refused operations are not listed. Use [`Unfinished::why`] to distinguish an operation that a person
    /// paused from one that was interrupted.
    ///
    /// ```no_run
    /// # async fn example(cluster: kwdb_scale::Cluster) -> Result<(), kwdb_scale::Error> {
    /// use kwdb_scale::Why;
    ///
    /// for operation in cluster.unfinished().await? {
    ///     if operation.why() == Why::Interrupted {
    ///         operation.resume().await?;
    ///         break;                                  // one at a time
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails if the cluster or a journal cannot be read.
    pub async fn unfinished(&self) -> Result<Vec<Unfinished>, Error> {
        let history = self.history().await?;
        if let Some(journal) = history.damaged().next() {
            return Err(damaged(journal));
        }
        let mut list = history.unfinished();
        list.retain(|past| past.why() != Some(Why::Running));
        let observation = if list.is_empty() { None } else { self.observe_briefly().await };
        let unfinished = |past: &Past| {
            let outlook = history.outlook(past, observation.as_ref());
            Some(Unfinished {
                why: outlook.why?,
                cures: outlook.cures,
                past: past.clone(),
                cluster: self.clone(),
            })
        };
        Ok(list.into_iter().filter_map(unfinished).collect())
    }

    /// Resumes an operation as a task. If an undo has begun, continues the undo.
    ///
    /// # Errors
    /// Returns [`Error::Busy`] while another operation runs, and [`Error::Ended`] if this one has ended.
    pub async fn resume(&self, past: &Past) -> Result<Operation, Error> {
        self.take_up(past, TakeUp::Resume).await
    }

    /// Like [`resume`](Self::resume), and records the initiator, such as a user of your service.
    ///
    /// # Errors
    /// See [`resume`](Self::resume).
    pub async fn resume_by(&self, past: &Past, by: impl Into<String>) -> Result<Operation, Error> {
        self.take_up_by(past, TakeUp::Resume, by.into()).await
    }

    /// Calls [`Operation::shutdown`] on the operation that this handle or one of its clones runs. Returns at once if there is none.
    pub async fn shutdown(&self) {
        if let Some(operation) = self.0.last.running() {
            // The journal has the result.
            let _ = operation.shutdown().await;
        }
    }

    /// Like [`resume`](Self::resume), but enabled streams no longer stop the operation. Their targets will miss rows.
    ///
    /// # Errors
    /// See [`resume`](Self::resume).
    pub async fn resume_ignoring_streams(&self, past: &Past) -> Result<Operation, Error> {
        self.take_up(past, TakeUp::IgnoreStreams).await
    }

    pub(crate) async fn take_up(&self, past: &Past, how: TakeUp) -> Result<Operation, Error> {
        self.take_up_by(past, how, operator()).await
    }

    async fn take_up_by(&self, past: &Past, how: TakeUp, by: String) -> Result<Operation, Error> {
        let ledger = past.ledger();
        self.must_be(&ledger.plan.cluster_id).await?;
        let purpose = if let TakeUp::To(purpose) = how { Some(purpose) } else { None };
        if let (Some(Why::Suspended), None, Some(request)) = (past.why(), purpose, ledger.next_removal()) {
            self.check_again(&request, &[], true).await?;
        }
        let Reopened { mut operation, ports, lock, observation } =
            self.reopen(past, purpose, &by, None).await?;
        if let Some(observation) = &observation {
            self.displace_for(&mut operation, past.id(), observation, lock).await;
        }
        if let Some(hooks) = self.0.extras.hooks.clone() {
            operation.set_hooks(Arc::new(hooks));
        }
        if how == TakeUp::IgnoreStreams {
            operation.ignore_streams();
        }
        let (id, began, progressed) = (past.id().to_owned(), past.began(), past.last_progress());
        let (clock, means) = (ports.clock, ports.control.means());
        Ok(self.run(Run { id, operation, clock, means, began, progressed, by, notes: Vec::new() }))
    }

    /// Takes the lock unless the caller holds it, and records that an operation is resumed.
    pub(crate) async fn reopen(
        &self,
        past: &Past,
        purpose: Option<Purpose>,
        by: &str,
        lock: Option<Arc<HeldLock>>,
    ) -> Result<Reopened, Error> {
        let (ledger, journal) = (past.ledger(), self.journal(past.id()).await?);
        // Other operations may have changed the members since the plan was made.
        let observation = self.observe_briefly().await;
        let leaving = ledger.plan.change.remove.iter().copied().collect();
        let members = observation.as_ref().map(|now| gateways(now, &ledger.plan.request, &leaving));
        let members =
            members.filter(|members| !members.is_empty()).unwrap_or_else(|| ledger.gateways.clone());
        let ports = self.acting(&members, journal).await?;
        let lock = match lock {
            Some(lock) => lock,
            None => self.lock(&CoreOperation::lock_label(&ledger.plan)).await?,
        };
        let (held, by) = (Ports { lock: lock.clone(), ..ports.clone() }, history::name(by));
        let seen = Some(past.last_seen()).filter(|seen| *seen > past.last_record());
        let operation = match purpose {
            Some(purpose) => CoreOperation::resume_to(purpose, held, by, seen).await,
            None => CoreOperation::resume_by(held, by, seen).await,
        };
        let mut operation = operation.map_err(|e| self.of_execution(e))?;
        if let Some(observation) = &observation {
            operation.see_members(observation);
        }
        Ok(Reopened { operation, ports, lock, observation })
    }

    /// Returns the progress of the running operation, or `None` if there is none. The operation may run in any process on this machine.
    ///
    /// # Errors
    /// Returns [`Error::Port`] if the event log beside the operation lock cannot be read.
    pub fn running(&self) -> Result<Option<Snapshot>, Error> {
        match self.reader()? {
            Some(mut reader) => reader.snapshot().map_err(|e| self.unreadable(&e)),
            None => Ok(self.0.last.running().map(|operation| operation.snapshot())),
        }
    }

    /// Subscribes to the [running](Self::running) operation.
    ///
    /// The events are those of [`Operation::events`], from the beginning. If the operation's process dies, they end without an `Ended`
    /// event.
    ///
    /// # Errors
    /// See [`running`](Self::running).
    pub async fn follow(&self) -> Result<Option<Events>, Error> {
        let Some(reader) = self.reader()? else { return Ok(None) };
        reader.follow().map_err(|e| self.unreadable(&e))
    }

    /// Why a change is refused. While an operation runs, its marks are not to be taken back; one that was cut off can be resumed.
    pub(crate) async fn refusal(
        &self,
        mut refusal: Refusal,
        observation: &Observation,
        request: &Request,
    ) -> Error {
        let is_back = |cure: &Cure| matches!(cure, Cure::Recommission(_));
        let takes_back = refusal.cures.iter().any(is_back);
        match self.first_cure(observation).await {
            Some((wait @ Cure::Wait(_), _)) if takes_back => {
                refusal.cures.retain(|cure| !is_back(cure));
                refusal.cures.push(wait);
            }
            Some((first @ (Cure::Resume(_) | Cure::Undo(_)), starting)) => {
                let joins = starting.iter().any(|host| request.operation.joining().contains(host));
                if joins {
                    // The files or the process that a person would be told to remove belong to that operation.
                    refusal.cures.retain(|cure| !matches!(cure, Cure::Person(_)));
                }
                if joins || takes_back {
                    refusal.cures.insert(0, first);
                }
            }
            _ => {}
        }
        Error::Refused(refusal)
    }

    /// Returns what must happen before any other change, if anything.
    ///
    /// That is to [wait](Cure::Wait) for a running operation, or to [resume](Cure::Resume) the newest one if its nodes are still marked or it
    /// was starting a node. If that one cannot be resumed, it is to [undo](Cure::Undo) it.
    pub async fn comes_first(&self, observation: &Observation) -> Option<Cure> {
        self.first_cure(observation).await.map(|(cure, _)| cure)
    }

    /// Also returns the hosts on which that operation may have started a node that has not joined.
    async fn first_cure(&self, observation: &Observation) -> Option<(Cure, Vec<HostName>)> {
        if matches!(self.running(), Ok(Some(_))) {
            return Some((Cure::WHILE_ONE_RUNS, Vec::new()));
        }
        let history = self.with_running(self.history_of(observation.cluster_id.known()?).await.ok()?).await;
        let past = history.newest_unfinished().ok()??;
        let ledger = past.ledger();
        let is_leaving =
            |id: &NodeId| observation.nodes.get(id).is_some_and(|n| n.class == NodeClass::Leaving);
        let starting: Vec<HostName> =
            ledger.started.iter().filter(|host| !ledger.joined.contains_key(*host)).cloned().collect();
        if past.why() != Some(Why::Running) && starting.is_empty() && !ledger.marked.iter().any(is_leaving) {
            return None;
        }
        let mut cures = history.outlook(past, Some(observation)).cures.into_iter();
        Some((cures.find(|cure| matches!(cure, Cure::Wait(_) | Cure::Resume(_) | Cure::Undo(_)))?, starting))
    }

    fn reader(&self) -> Result<Option<Reader>, Error> {
        let Some(directory) = self.journal_directory() else { return Ok(None) };
        Reader::open(directory).map_err(|e| self.unreadable(&e))
    }

    fn unreadable(&self, error: &io::Error) -> Error {
        let directory = self.journal_directory().unwrap_or(Path::new(".")).display();
        let cure = match error.kind() {
            io::ErrorKind::PermissionDenied => {
                "; run this as the user who owns it, or give it and its files to your user (chown -R)"
            }
            _ => "",
        };
        let error = PortError::new(PortErrorKind::Other, format!("{error}{cure}"));
        Error::port(format!("the event log in the journal directory {directory} cannot be read"), error)
    }

    /// Converts an error of the lock. Only a lock that is held makes the cluster busy.
    fn lock_error(&self, error: PortError) -> Error {
        match self.running() {
            _ if error.kind() != PortErrorKind::Denied => {
                Error::port("cannot take the operation lock", error)
            }
            Ok(Some(running)) => {
                let by = running.by.as_deref().unwrap_or("somebody");
                let since = running.since.strftime("%Y-%m-%d %H:%M:%SZ");
                let why = format!(
                    "another operation is running: {running}; started by {by}, {since} (process {}); wait for it or stop it",
                    running.pid
                );
                Error::Busy(PortError::new(PortErrorKind::Denied, why))
            }
            _ => Error::Busy(error),
        }
    }

    fn of_execution(&self, error: ExecuteError) -> Error {
        match error {
            ExecuteError::Lock(error) => self.lock_error(error),
            ExecuteError::Journal(error) => Error::port("the journal failed", error),
            ExecuteError::Unsound { plan, violations } => Error::Unsound { plan, violations },
            ExecuteError::Ended(_) => Error::Ended(error.to_string()),
            other => {
                let error = PortError::new(PortErrorKind::Config, other.to_string());
                Error::port("the operation cannot begin", error)
            }
        }
    }

    /// Undoes an operation as a task. [`Operation::wait`] reports what was restored.
    ///
    /// The journal records the request before this returns. After a crash, resuming the operation continues the undo.
    ///
    /// # Errors
    /// Returns [`Error::Busy`] while an operation runs, and [`Error::Port`] if the undo would revert changes of a newer operation.
    pub async fn undo(&self, past: &Past) -> Result<Operation, Error> {
        let history = self.history_of(&past.ledger().plan.cluster_id).await?;
        let refuse = |why: String| {
            let error = PortError::new(PortErrorKind::Denied, why);
            Error::port(format!("operation {} is not undone", past.id()), error)
        };
        let overlaps = history.undo_overlaps(past).map_err(|damaged| {
            refuse(format!("the changes of a newer operation are unknown: {}", damaged.why))
        })?;
        if let Some(overlap) = overlaps.first() {
            let changed: Vec<String> = overlap.changed.iter().map(ToString::to_string).collect();
            return Err(refuse(format!(
                "operation {} has changed {} since, and an undo would revert that; undo the newer one first",
                overlap.by.id(),
                changed.join(", ")
            )));
        }
        self.take_up(past, TakeUp::To(Purpose::Undo)).await
    }
}

/// Certificate files that an interrupted operation left on a host.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Leftover {
    /// The operation.
    pub by: Past,
    /// The host that the certificates are for.
    pub host: HostName,
    /// The paths and their hosts. Empty if they are unknown.
    pub what: Vec<String>,
    /// The reason why the files remain. `None` if they were removed.
    pub why: Option<String>,
}

impl fmt::Display for Leftover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (plan, host) = (&self.by.ledger().plan.id, &self.host);
        let what = if self.what.is_empty() { "unknown files".to_owned() } else { self.what.join(", ") };
        match &self.why {
            None => {
                write!(f, "removed what plan {plan} had left for the certificates of host {host}: {what}")
            }
            Some(why) => write!(
                f,
                "warning: of the certificates that plan {plan} made for host {host}, {what} is left, with private keys: {why}"
            ),
        }
    }
}

/// An operation that was interrupted or has stopped.
#[derive(Clone)]
pub struct Unfinished {
    past: Past,
    why: Why,
    cures: Vec<Cure>,
    cluster: Cluster,
}

impl fmt::Debug for Unfinished {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Unfinished").field("past", &self.past).field("why", &self.why).finish_non_exhaustive()
    }
}

impl Unfinished {
    /// Returns the reason why it has not ended.
    pub fn why(&self) -> Why {
        self.why
    }

    /// Returns the possible actions, as [`History::outlook`] lists them.
    pub fn cures(&self) -> &[Cure] {
        &self.cures
    }

    /// Returns its record from the journal.
    pub fn past(&self) -> &Past {
        &self.past
    }

    /// Resumes it as a task.
    ///
    /// # Errors
    /// See [`Cluster::resume`].
    pub async fn resume(self) -> Result<Operation, Error> {
        self.cluster.resume(&self.past).await
    }

    /// Like [`resume`](Self::resume), and records the initiator.
    ///
    /// # Errors
    /// See [`Cluster::resume`].
    pub async fn resume_by(self, by: impl Into<String>) -> Result<Operation, Error> {
        self.cluster.resume_by(&self.past, by).await
    }

    /// Undoes it as a task. [`Operation::wait`] reports what was restored.
    ///
    /// # Errors
    /// See [`Cluster::undo`].
    pub async fn undo(self) -> Result<Operation, Error> {
        self.cluster.undo(&self.past).await
    }
}

/// An operation that has been resumed, and has not run yet.
pub(crate) struct Reopened {
    pub(crate) operation: CoreOperation,
    ports: Ports,
    lock: Arc<HeldLock>,
    observation: Option<Observation>,
}

/// How a stopped operation continues.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum TakeUp {
    Resume,
    IgnoreStreams,
    To(Purpose),
}

fn damaged(journal: &Damaged) -> Error {
    const CURE: &str = "check by hand what its operation has changed, then move the journal elsewhere";
    let error = PortError::new(PortErrorKind::Malformed, format!("{}; {CURE}", journal.why));
    Error::port(format!("the journal {}", journal.id), error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_journal_directory_of_another_user_is_named_with_the_cure() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("cluster.toml");
        std::fs::write(&file, "[cluster]\nsecure = false\nseeds = [\"127.0.0.1:1\"]\n").unwrap();
        let error = Cluster::open(&file)
            .await
            .unwrap()
            .unreadable(&io::ErrorKind::PermissionDenied.into())
            .to_string();
        assert!(
            error.contains(dir.path().join("kwscale-journal").to_str().unwrap()) && error.contains("chown"),
            "{error}"
        );
    }
}

//! Answers whether nodes may be stopped for a while.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use kwdb_scale_core::assess::{Finding, Retry};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::observation::{Node, Observation};
use kwdb_scale_core::observe::observe_details;
use kwdb_scale_core::ports::FactSource;
use kwdb_scale_core::request::NodeRef;
use kwdb_scale_core::rows::{Query, RangeKind, Rows};
use kwdb_scale_core::safety::{Answer, Question, Untested, ok_to_stop, ok_to_stop_with};
use kwdb_scale_core::topology::{NodeClass, NodeId};

use super::{Draft, Gap, SOON, objection};
use crate::cluster::Cluster;
use crate::cluster::identity::greet_member;
use crate::error::Error;
use crate::review::OnWait;
use crate::time::later;

const VACUUM_UNKNOWN: &str = "it is unknown whether a vacuum runs";

/// The nodes that [`Cluster::ok_to_stop`] is asked about, and how long it waits for a yes.
#[must_use]
pub struct StopRequest<'a> {
    nodes: Vec<NodeRef>,
    ignores_streams: bool,
    accepted: BTreeSet<Untested>,
    patience: Duration,
    on_wait: OnWait<'a>,
}

impl<'a> StopRequest<'a> {
    /// Creates a request that does not wait. The nodes are taken to stop together.
    pub fn new<N: Into<NodeRef>>(nodes: impl IntoIterator<Item = N>) -> Self {
        let nodes = nodes.into_iter().map(Into::into).collect();
        Self {
            nodes,
            ignores_streams: false,
            accepted: BTreeSet::new(),
            patience: Duration::ZERO,
            on_wait: Box::new(|_| {}),
        }
    }

    /// Asks again for up to `patience` while the answer is no or no node answers. An objection that time does
    /// not resolve, such as an enabled stream, ends the wait at once.
    pub fn patience(self, patience: Duration) -> Self {
        Self { patience, ..self }
    }

    /// Calls `on_wait` with the objections before each pause.
    pub fn on_wait(self, on_wait: impl FnMut(&[Finding]) + Send + 'a) -> Self {
        Self { on_wait: Box::new(on_wait), ..self }
    }

    /// Allows a yes although this condition cannot be tested. If it can, it is still tested.
    pub fn accept(mut self, condition: Untested) -> Self {
        self.accepted.insert(condition);
        self
    }

    /// Allows a yes although a stream is enabled. Its target will miss rows.
    pub fn ignore_streams(self) -> Self {
        Self { ignores_streams: true, ..self }
    }
}

impl<T: IntoIterator<Item: Into<NodeRef>>> From<T> for StopRequest<'_> {
    fn from(nodes: T) -> Self {
        Self::new(nodes)
    }
}

impl fmt::Debug for StopRequest<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StopRequest")
            .field("nodes", &self.nodes)
            .field("ignores_streams", &self.ignores_streams)
            .field("accepted", &self.accepted)
            .field("patience", &self.patience)
            .finish_non_exhaustive()
    }
}

/// # Asking before a reboot
impl Cluster {
    /// Answers yes if every range can still commit writes when the nodes stop now, no removal needs them, no
    /// stream is enabled, and no `VACUUM TS DATABASES` runs. Before a reboot, also see
    /// [`Answer::shared_machine`]. Changes nothing and takes no lock, so act on a yes at once, and from one
    /// place only. If idle ranges have lost their leader, this wakes them and waits 10 s for their elections.
    ///
    /// A replica counts towards a quorum only if its leader sees it caught up. That test needs the admin RPC.
    /// It is impossible with `control = "command-line"`, if the RPC denies the credentials, or if a port of your
    /// own lacks [`raft_progress`](kwdb_scale_core::ports::DecommissionControl::raft_progress).
    /// The answer is then no, unless the request [accepts](StopRequest::accept) [`Untested::CatchingUp`].
    ///
    /// ```no_run
    /// # async fn example(cluster: kwdb_scale::Cluster) -> Result<(), kwdb_scale::Error> {
    /// use std::time::Duration;
    /// use kwdb_scale::StopRequest;
    ///
    /// println!("{}", cluster.ok_to_stop(["n2"]).await?);
    ///
    /// let request = StopRequest::new(["n2"]).patience(Duration::from_secs(600));
    /// if cluster.ok_to_stop(request).await?.is_yes() {
    ///     // Drain and restart n2.
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::Unreadable`] if the cluster cannot be read, and [`Error::Port`] for a host that is
    /// not configured or has no node.
    pub async fn ok_to_stop<'a>(&self, request: impl Into<StopRequest<'a>>) -> Result<Answer, Error> {
        let StopRequest { nodes, ignores_streams, accepted, patience, mut on_wait } = request.into();
        let clock = self.ports().clock;
        let until = later(clock.now(), patience);

        loop {
            let objections = match self.ok_to_stop_now(&nodes, ignores_streams, &accepted).await {
                result if clock.now() >= until => return result,
                Ok(answer) if may_become_yes(&answer) => answer.objections,
                Err(Error::Unreadable(error)) if error.kind().is_transient() => {
                    vec![objection(error.chain())]
                }
                result => return result,
            };
            on_wait(&objections);
            self.pause_between_polls(&*clock, until).await;
        }
    }

    fn ok_to_stop_now<'a>(
        &'a self,
        names: &'a [NodeRef],
        ignores_streams: bool,
        accepted: &'a BTreeSet<Untested>,
    ) -> BoxFuture<'a, Result<Answer, Error>> {
        Box::pin(async move {
            let observation = self.observe().await?;
            let nodes = self.nodes_in_question(Question::OkToStop, names, &observation)?;

            let mut draft = if ignores_streams {
                Draft::new(ok_to_stop(&observation, &nodes), accepted)
            } else {
                self.test_quorums_and_streams(&observation, &nodes, accepted).await
            };

            if draft.has_passed_all_tests() {
                draft.answer.objections = self.object_to_silent_members(&observation, &nodes).await;
            }
            if draft.has_passed_all_tests() {
                self.prove_caught_up(&mut draft, &observation).await;
            }
            // This comes last, because a vacuum may begin while the replicas are tested.
            if draft.has_passed_all_tests() {
                self.test_vacuum(&mut draft, &observation).await;
            }
            test_jobs(&mut draft, &observation);
            self.test_site(&mut draft, &observation);

            let mut answer = draft.finish(&observation, &self.inventory());
            answer.add_shared_machine(&observation);
            Ok(answer)
        })
    }

    async fn test_quorums_and_streams<'a>(
        &self,
        observation: &Observation,
        nodes: &[NodeId],
        accepted: &'a BTreeSet<Untested>,
    ) -> Draft<'a> {
        let details = observe_details(&*self.ports().facts, observation).await;
        Draft::new(ok_to_stop_with(observation, &details, nodes), accepted)
    }

    /// Returns an objection for each other member that fails to answer a query. A member that has just died
    /// counts as live until its liveness record expires.
    async fn object_to_silent_members(&self, observation: &Observation, stopping: &[NodeId]) -> Vec<Finding> {
        let facts = self.ports().facts;
        let others = observation.of_class(NodeClass::Member).filter(|node| !stopping.contains(&node.id));
        let objections = join_all(others.map(|node| object_if_silent(&*facts, observation, node))).await;
        objections.into_iter().flatten().collect()
    }

    /// A node that shuts down cannot read a table's descriptor, so a `VACUUM TS DATABASES` takes the table for
    /// dropped, and erases the rows (KWDB's kwdb_resolve.go and ts_vgroup.cpp).
    async fn test_vacuum(&self, draft: &mut Draft<'_>, observation: &Observation) {
        let answer = &mut draft.answer;
        let may_run = |id| observation.nodes.get(id).is_some_and(|node| node.class != NodeClass::Removed);
        let has_series =
            observation.ranges.known().into_iter().flatten().any(|range| range.kind == RangeKind::TimeSeries);
        if !has_series || !answer.nodes.iter().any(may_run) {
            return;
        }

        let fetched = self.ports().facts.fetch(&observation.gateway, &Query::Statements).await;
        let rows = match fetched.map(|statements| statements.rows) {
            Ok(Rows::Statements(rows)) => rows,
            other => {
                let cause =
                    other.err().map_or("the answer has another form".to_owned(), |error| error.chain());
                let cure =
                    "try again when the running statements can be read, or add --accept vacuum".to_owned();
                let gap = Gap { why: format!("{VACUUM_UNKNOWN}: {cause}"), cure, retry: SOON };
                return draft.leave_untested(Untested::Vacuum, gap);
            }
        };

        if let Some(row) = rows.iter().find(|row| row.runs_vacuum == Some(true)) {
            let message = format!(
                "VACUUM TS DATABASES is running through {}, and a node that stops during it can erase live rows",
                row.node_id
            );
            answer.objections.push(objection(message).cure("wait until that statement has returned"));
        }
    }
}

fn test_jobs(draft: &mut Draft<'_>, observation: &Observation) {
    let is_up =
        |id: &NodeId| observation.nodes.get(id).is_some_and(|node| node.is_live != Fact::Known(false));
    let stopping = Vec::from_iter(draft.answer.nodes.iter().copied().filter(is_up));

    let why = match &observation.jobs {
        Fact::Known(jobs) => match jobs.iter().find(|job| job.is_unknown_on(&stopping)) {
            Some(job) => format!("it is unknown what the stop does to the job {}", job.label()),
            None => return,
        },
        Fact::Unknown(_) if stopping.is_empty() => return,
        Fact::Unknown(why) => format!("which jobs the stop interrupts is unknown: {why}"),
    };
    let cure = "try again later, or read SHOW JOBS and add --accept jobs".to_owned();
    draft.leave_untested(Untested::Jobs, Gap { why, cure, retry: SOON });
}

async fn object_if_silent(facts: &dyn FactSource, observation: &Observation, node: &Node) -> Option<Finding> {
    let why = match node.sql_address.known() {
        Some(address) => greet_member(facts, observation, address).await.err()?.chain(),
        None => "its SQL address is unknown".to_owned(),
    };
    let cure = "wait 15 s, after which the cluster knows whether it is down, and try again";
    Some(objection(format!("{} does not answer: {why}", node.id)).cure(cure))
}

fn may_become_yes(answer: &Answer) -> bool {
    let mut retries = answer.objections.iter().map(|objection| &objection.retry);
    !answer.is_yes()
        && retries.all(|retry| matches!(retry, Some(Retry::After(_) | Retry::WhenFactChanges(_))))
}

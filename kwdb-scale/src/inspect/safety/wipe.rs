//! Answers whether the disks of removed nodes may be wiped.

use std::collections::BTreeSet;

use futures_util::future::BoxFuture;
use kwdb_scale_core::assess::{Finding, Retry, Severity};
use kwdb_scale_core::comparison::{Comparison, Effort};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::host_facts::{DirectoryUser, HostFacts, StoreContent};
use kwdb_scale_core::observation::{HostMap, Mismatch, Observation};
use kwdb_scale_core::observe::observe_details;
use kwdb_scale_core::ports::{PortError, ProcessState, StopNode};
use kwdb_scale_core::request::NodeRef;
use kwdb_scale_core::safety::{Answer, Question, Untested, safe_to_wipe_with};
use kwdb_scale_core::topology::{HostName, NodeClass, NodeId};

use super::fuller_copies::Counting;
use super::{Draft, Gap, SOON};
use crate::cluster::Cluster;
use crate::cluster::compare::OnProgress;
use crate::error::Error;
use crate::history::{History, State};

const WATCHDOGS: &str =
    "a watchdog such as cron or monit is not seen, and would make the wiped machine join again";
const IF_OFF_FOR_GOOD: &str = "if the machine is off for good, add --accept directories";

/// The nodes that [`Cluster::safe_to_wipe`] is asked about.
#[derive(Clone, Debug)]
#[must_use]
pub struct WipeRequest {
    nodes: Vec<NodeRef>,
    accepted: BTreeSet<Untested>,
    counts_rows: bool,
}

impl WipeRequest {
    /// Creates a request that accepts nothing.
    pub fn new<N: Into<NodeRef>>(nodes: impl IntoIterator<Item = N>) -> Self {
        let nodes = nodes.into_iter().map(Into::into).collect();
        Self { nodes, accepted: BTreeSet::new(), counts_rows: false }
    }

    /// Allows a yes although this condition cannot be tested. If it can, it is still tested.
    pub fn accept(mut self, condition: Untested) -> Self {
        self.accepted.insert(condition);
        self
    }

    /// Compares the rows even if the repair of a node was [told to count none](crate::Start::without_counting).
    pub fn count_rows(self) -> Self {
        Self { counts_rows: true, ..self }
    }
}

impl<T: IntoIterator<Item: Into<NodeRef>>> From<T> for WipeRequest {
    fn from(nodes: T) -> Self {
        Self::new(nodes)
    }
}

/// # Asking before a wipe
impl Cluster {
    /// Answers yes if the nodes are removed, the cluster needs nothing on their disks, and their hosts show
    /// that no process uses those. A host's name stands for every node that ever ran there. Changes nothing.
    ///
    /// The disks of a node that has died may have time-series rows that the cluster lacks. Unless a journal
    /// rules that out, this [compares all ranges](Self::compare_rows). **That can take hours, and can crash a
    /// member whose files are damaged.** It then repeats the other tests.
    ///
    /// A condition that cannot be tested makes the answer no, unless the request [accepts](WipeRequest::accept) it.
    ///
    /// ```no_run
    /// # async fn example(cluster: kwdb_scale::Cluster) -> Result<(), kwdb_scale::Error> {
    /// let answer = cluster.safe_to_wipe(["n5"]).await?;
    /// if !answer.is_yes() {
    ///     println!("{answer}");
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::Unreadable`] if the cluster cannot be read, and [`Error::Port`] for a host that is
    /// not configured or never had a node.
    pub async fn safe_to_wipe(&self, request: impl Into<WipeRequest>) -> Result<Answer, Error> {
        self.safe_to_wipe_with_progress(request, |_, _| {}).await
    }

    /// Like [`safe_to_wipe`](Self::safe_to_wipe), and reports the progress of its comparison as
    /// [`compare_rows`](Self::compare_rows) does.
    ///
    /// # Errors
    /// See [`safe_to_wipe`](Self::safe_to_wipe).
    pub async fn safe_to_wipe_with_progress(
        &self,
        request: impl Into<WipeRequest>,
        mut on_progress: impl FnMut(usize, usize) + Send,
    ) -> Result<Answer, Error> {
        self.answer_about_wipe(&request.into(), &mut on_progress).await
    }

    fn answer_about_wipe<'a>(
        &'a self,
        request: &'a WipeRequest,
        on_progress: OnProgress<'a>,
    ) -> BoxFuture<'a, Result<Answer, Error>> {
        Box::pin(async move {
            let mut observation = self.observe().await?;
            let (mut draft, counting) = self.test_wipe(request, &observation, None).await?;

            // A count takes long and can crash a member, which is not worth it for an answer that is no anyway.
            if counting == Counting::Needed && draft.is_yes() {
                let rows = self.compare_rows_with(&observation, Effort::Proof, None, on_progress).await;

                // Meanwhile somebody may have taken the host into use again.
                observation = self.observe().await?;
                (draft, _) = self.test_wipe(request, &observation, Some(&rows)).await?;
            }

            if draft.is_yes() {
                draft.answer.evidence.push(WATCHDOGS.to_owned());
            } else {
                draft
                    .answer
                    .evidence
                    .extend(self.ways_to_ask_for_newest_stores(&request.nodes, &observation));
            }
            Ok(draft.finish(&observation, &self.inventory()))
        })
    }

    /// Asks the cluster, the hosts and the journals.
    async fn test_wipe<'a>(
        &self,
        request: &'a WipeRequest,
        observation: &Observation,
        rows: Option<&Comparison>,
    ) -> Result<(Draft<'a>, Counting), Error> {
        let nodes = self.nodes_in_question(Question::SafeToWipe, &request.nodes, observation)?;

        let history = self.journalled().await;
        let mut details = observe_details(&*self.ports().facts, observation).await;
        self.add_own_details(observation, &mut details).await;
        self.add_removed_nodes(observation, &mut details, history.as_ref());

        let mut draft = Draft::new(safe_to_wipe_with(observation, &details, &nodes), &request.accepted);
        if let Ok(history) = &history {
            draft.answer.objections.extend(self.object_to_unseen_operation(history).await);
        }
        if draft.has_passed_all_tests() {
            self.confirm_on_hosts(&mut draft, observation).await;
        }
        self.test_site(&mut draft, observation);

        let counting =
            self.look_for_fuller_copies(&mut draft, observation, history, request.counts_rows, rows);
        Ok((draft, counting))
    }

    /// Only its journal shows which hosts an operation still needs.
    async fn object_to_unseen_operation(&self, history: &History) -> Option<Finding> {
        if history.operations().any(|past| past.state() == State::Running) {
            return None;
        }

        let holder = self.lock_holder().await?;
        let message =
            format!("an operation runs that has no journal here, and may need these hosts: {holder}");
        let objection = Finding::new(Question::SafeToWipe.name(), Severity::Refuse, message);
        Some(
            objection
                .cure("name its journal directory with --journal, or ask again when it has ended")
                .retry(SOON),
        )
    }

    /// A host's name stands for all its nodes, because the store of an older one may have been moved aside there.
    fn ways_to_ask_for_newest_stores(&self, names: &[NodeRef], observation: &Observation) -> Vec<String> {
        let inventory = self.inventory();
        let hosts = HostMap::new(observation, &inventory);

        let advise = |name: &NodeRef| {
            let NodeRef::Host(host) = name else { return None };
            let [_, .., newest] = hosts.removed_from(host)[..] else { return None };
            hosts.nodes_on(host).is_empty().then(|| {
                format!(
                    "the store of an older node may lie aside on host {host}; to ask only about the newest store, \
                     name its node by the id: safe-to-wipe {}",
                    newest.id.0
                )
            })
        };
        names.iter().filter_map(advise).collect()
    }

    /// The members cannot tell whether a node still runs, because one that is cut off looks down to them.
    async fn confirm_on_hosts(&self, draft: &mut Draft<'_>, observation: &Observation) {
        let inventory = self.inventory();
        let via =
            observation.of_class(NodeClass::Member).find_map(|node| observation.gateway_of(node, &inventory));
        let Some(via) = via else {
            return draft.answer.objections.push(no_member_address_objection());
        };
        let lifecycle = self.ports_of(observation).lifecycle;
        let hosts = HostMap::new(observation, &inventory);

        let mut inspected = BTreeSet::new();
        for id in draft.answer.nodes.clone() {
            let node = observation.nodes.get(&id);
            let address = node.and_then(|node| node.address.known());
            let host = node.and_then(|node| hosts.host_of(node));
            let Some((address, host)) = address.zip(host) else {
                draft.leave_untested(Untested::Directories, unconfigured_host(id));
                continue;
            };

            let facts = match lifecycle.inspect(host).await {
                Ok(facts) => facts,
                Err(error) => {
                    draft.leave_untested(Untested::Directories, silent_host(id, host, &error));
                    continue;
                }
            };
            if let Some(mismatch) = Mismatch::find(observation, &facts, address) {
                draft.answer.objections.push(other_machine_objection(&mismatch));
                continue;
            }
            let is_first_node_of_host = inspected.insert(host);
            if is_first_node_of_host {
                judge_directories(draft, observation, &facts);
            }

            // `users` are the processes that use the directories, and `add_directories` has reported any
            // node among them. It may be another node, so do not advise stopping it.
            let has_node = facts.users.known().is_some_and(|users| users.iter().any(DirectoryUser::is_node));
            if has_node || !hosts.nodes_on(host).is_empty() {
                continue;
            }

            let node = StopNode {
                node: id,
                address: address.clone(),
                host: Some(host.clone()),
                via: via.clone(),
                deadline: self.policy().act_deadline.unsigned_abs(),
            };
            match lifecycle.process(&node).await {
                // If the host cannot see every process, that proves nothing. `add_directories` has objected to it.
                Ok(ProcessState::Stopped) if facts.users.known().is_none() => {}
                Ok(process) => draft.answer.add_process(id, host, process),
                Err(error) => draft.leave_untested(Untested::Directories, silent_host(id, host, &error)),
            }
        }
    }
}

fn judge_directories(draft: &mut Draft<'_>, observation: &Observation, facts: &HostFacts) {
    draft.answer.add_directories(observation, facts);

    // Such a host shows no exports and no users either, although its real store may have both.
    if facts.stores.iter().all(|store| store.content == Fact::Known(StoreContent::Absent)) {
        draft.leave_untested(Untested::Directories, absent_stores(facts));
    }
    if let Some(why) = observation.describe_foreign_log(facts) {
        let cure = "check that the login leads to the right site, and ask safe-to-wipe with the configuration of \
                    that cluster; if it no longer needs this store, add --accept other_cluster";
        draft.leave_untested(Untested::OtherCluster, Gap::lasting(why, cure));
    }
    if let Some(why) = observation.describe_unproven_site(facts) {
        let cure = "let the host's kwbase reach a member; or check yourself that it is the right machine, and add \
                    --accept site";
        draft.leave_untested(Untested::Site, Gap::lasting(why, cure));
    }
}

fn absent_stores(facts: &HostFacts) -> Gap {
    let paths = Vec::from_iter(facts.stores.iter().map(|store| store.path.as_str())).join(", ");
    Gap::lasting(
        format!(
            "host {} has none of its configured stores ({paths}), so its node's data was not seen",
            facts.host
        ),
        "correct `stores` in its [[host]] table; if that directory was deleted, add --accept directories",
    )
}

fn unconfigured_host(node: NodeId) -> Gap {
    Gap::lasting(
        format!(
            "no host is configured for {node}: it is unknown whether a process still uses its data directories"
        ),
        format!("add its [[host]] table; {IF_OFF_FOR_GOOD}"),
    )
}

fn silent_host(node: NodeId, host: &HostName, error: &PortError) -> Gap {
    Gap {
        why: format!("cannot determine if {node} is still running on host {host}: {}", error.chain()),
        cure: format!("make the host reachable; {IF_OFF_FOR_GOOD}"),
        retry: Retry::WhenFactChanges(format!("process of {node}")),
    }
}

/// Objects to a wipe because the machine that has answered for a host may not be the node's.
fn other_machine_objection(mismatch: &Mismatch) -> Finding {
    let mut cure = mismatch.cure();
    if !mismatch.is_certain() {
        cure.push_str(
            "; if it is, check there that no kwbase runs, and that no unit or container would start one",
        );
    }
    Finding::new(Question::SafeToWipe.name(), Severity::Refuse, mismatch.to_string())
        .cure(cure)
        .retry(Retry::NeedsPerson)
}

fn no_member_address_objection() -> Finding {
    let message = "the hosts cannot be checked, because the cluster reports no address of a member";
    Finding::new(Question::SafeToWipe.name(), Severity::Refuse, message)
        .cure("try again when the addresses can be read")
        .retry(Retry::WhenFactChanges("addresses of members".to_owned()))
}

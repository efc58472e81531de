//! Answers whether the disks of removed nodes may be wiped.

use std::collections::BTreeSet;

use futures_util::future::BoxFuture;
use kwdb_scale_core::assess::{Finding, Retry, Severity};
use kwdb_scale_core::host_facts::DirectoryUser;
use kwdb_scale_core::observation::{HostMap, Mismatch, Observation};
use kwdb_scale_core::ports::{PortError, ProcessState, StopNode};
use kwdb_scale_core::request::NodeRef;
use kwdb_scale_core::safety::{Answer as CoreAnswer, Question, safe_to_wipe_with};
use kwdb_scale_core::topology::{HostName, NodeClass, NodeId};

use super::{Answer, Untested, note_once};
use crate::cluster::Cluster;
use crate::error::Error;
use crate::rows::OnProgress;

const WATCHDOGS: &str =
    "a watchdog such as cron or monit is not seen, and would make the wiped machine join again";

/// # Asking before a wipe
impl Cluster {
    /// Answers yes if the nodes are removed, the cluster needs nothing on their disks, and their hosts show
    /// that no process uses those. A host's name stands for every node that ever ran there. Changes nothing.
    ///
    /// The disks of a node that was removed as gone may have time-series rows that the cluster lacks. If its
    /// repair compared only a sample, this [compares all ranges](Self::compare_rows). **That can take hours, and
    /// can crash a member whose files are damaged.** The answer is no until that comparison is complete. If none
    /// can be, or none was made for the removal, a yes has [`Untested::Rows`].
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
    pub async fn safe_to_wipe<N: Into<NodeRef>>(
        &self,
        nodes: impl IntoIterator<Item = N>,
    ) -> Result<Answer, Error> {
        self.safe_to_wipe_with_progress(nodes, |_, _| {}).await
    }

    /// Like [`safe_to_wipe`](Self::safe_to_wipe), and reports the progress of its comparison as
    /// [`compare_rows`](Self::compare_rows) does.
    ///
    /// # Errors
    /// See [`safe_to_wipe`](Self::safe_to_wipe).
    pub async fn safe_to_wipe_with_progress<N: Into<NodeRef>>(
        &self,
        nodes: impl IntoIterator<Item = N>,
        mut on_progress: impl FnMut(usize, usize) + Send,
    ) -> Result<Answer, Error> {
        let names: Vec<NodeRef> = nodes.into_iter().map(Into::into).collect();
        self.safe_to_wipe_now(&names, &mut on_progress).await
    }

    /// Answers whether the nodes' disks may be wiped: first by the cluster, then by their hosts, and last by
    /// the journals, which show whether a disk may have rows that the cluster has lost.
    fn safe_to_wipe_now<'a>(
        &'a self,
        names: &'a [NodeRef],
        on_progress: OnProgress<'a>,
    ) -> BoxFuture<'a, Result<Answer, Error>> {
        Box::pin(async move {
            let observation = self.observe().await?;
            let nodes = self.nodes_in_question(Question::SafeToWipe, names, &observation)?;

            let mut answer = safe_to_wipe_with(&observation, &self.details(&observation).await, &nodes);
            let mut untested = Vec::new();
            if answer.is_yes() {
                answer = self.confirm_on_hosts(answer, &mut untested, &observation).await;
            }

            self.look_for_fuller_copies(&mut answer, &mut untested, &observation, on_progress).await;
            if answer.is_yes() {
                answer.evidence.push(WATCHDOGS.to_owned());
            } else {
                answer.evidence.extend(self.ways_to_ask_for_newest_stores(names, &observation));
            }
            self.note_unheard_seed(&mut answer, &mut untested, &observation);
            Ok(Answer::new(answer, untested, observation))
        })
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

    /// Asks the hosts of the removed nodes in `answer` whether their disks may be wiped. Adds an objection to
    /// the wipe if, for example, a node still runs or a process uses its directories. The members cannot
    /// tell, because a node that is cut off looks down to them.
    async fn confirm_on_hosts(
        &self,
        mut answer: CoreAnswer,
        untested: &mut Vec<Untested>,
        observation: &Observation,
    ) -> CoreAnswer {
        let inventory = self.inventory();
        let via =
            observation.of_class(NodeClass::Member).find_map(|node| observation.gateway_of(node, &inventory));
        let Some(via) = via else {
            answer.objections.push(no_member_address_objection());
            return answer;
        };
        let lifecycle = self.ports_of(observation).lifecycle;
        let hosts = HostMap::new(observation, &inventory);

        let mut inspected = BTreeSet::new();
        for id in answer.nodes.clone() {
            let node = observation.nodes.get(&id);
            let address = node.and_then(|node| node.address.known());
            let host = node.and_then(|node| hosts.host_of(node));
            let Some((address, host)) = address.zip(host) else {
                note_once(untested, Untested::Directories);
                answer.evidence.push(format!(
                    "no host is configured for {id}: it is unknown whether a process still uses its data \
                     directories"
                ));
                continue;
            };

            let facts = match lifecycle.inspect(host).await {
                Ok(facts) => facts,
                Err(error) => {
                    answer = with_failure(answer, id, host, &error);
                    continue;
                }
            };
            if let Some(mismatch) = Mismatch::find(observation, &facts, address) {
                answer.objections.push(other_machine_objection(&mismatch));
                continue;
            }
            if observation.describe_foreign_log(&facts).is_some() {
                note_once(untested, Untested::OtherCluster);
            }
            let is_first_node_of_host = inspected.insert(host);
            if is_first_node_of_host {
                if let Some(why) = Observation::describe_unproven_site(&facts) {
                    note_once(untested, Untested::Site);
                    answer.evidence.push(why);
                }
                answer = answer.with_directories(observation, &facts);
            }

            // `users` are the processes that use the directories, and `with_directories` has reported any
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
            let process = match lifecycle.process(&node).await {
                Ok(process) => process,
                Err(error) => {
                    answer = with_failure(answer, id, host, &error);
                    continue;
                }
            };

            // If the host cannot see every process, `Stopped` proves nothing. `with_directories` has already
            // objected to that.
            if process == ProcessState::Stopped && facts.users.known().is_none() {
                continue;
            }
            answer = answer.with_process(id, host, process);
        }
        answer
    }
}

fn with_failure(answer: CoreAnswer, node: NodeId, host: &HostName, error: &PortError) -> CoreAnswer {
    let mut answer = answer.with_process(node, host, ProcessState::Unknown);
    if let Some(objection) = answer.objections.last_mut() {
        objection.evidence.push(error.chain());
    }
    answer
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

//! Answers whether the disks of removed nodes may be wiped.

use std::collections::BTreeSet;

use futures_util::future::BoxFuture;
use kwdb_scale_core::assess::{Finding, Retry, Severity};
use kwdb_scale_core::comparison::EXTENT_CHECK;
use kwdb_scale_core::host_facts::DirectoryUser;
use kwdb_scale_core::observation::{HostMap, Mismatch, Observation};
use kwdb_scale_core::ports::{PortError, ProcessState, StopNode};
use kwdb_scale_core::request::NodeRef;
use kwdb_scale_core::safety::{Answer as CoreAnswer, Question, safe_to_wipe_with};
use kwdb_scale_core::topology::{HostName, NodeClass, NodeId};
use kwdb_scale_core::warning::WarningKind;

use super::{Answer, Untested};
use crate::cluster::Cluster;
use crate::error::Error;

/// # Asking before a wipe
impl Cluster {
    /// Answers yes if the nodes are removed, the cluster needs nothing on their disks, and their hosts show
    /// that no process uses those. A host's name stands for every node that ever ran there. Changes nothing.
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
        let names: Vec<NodeRef> = nodes.into_iter().map(Into::into).collect();
        self.safe_to_wipe_now(&names).await
    }

    /// Answers whether the nodes' disks may be wiped: first by the cluster, then by their hosts, and last by
    /// the journals, which show whether a disk may have rows that the cluster has lost.
    fn safe_to_wipe_now<'a>(&'a self, names: &'a [NodeRef]) -> BoxFuture<'a, Result<Answer, Error>> {
        Box::pin(async move {
            let observation = self.observe().await?;
            let nodes = self.nodes_in_question(Question::SafeToWipe, names, &observation)?;

            let mut answer = safe_to_wipe_with(&observation, &self.details(&observation).await, &nodes);
            let mut untested = Vec::new();
            if answer.is_yes() {
                answer = self.confirm_on_hosts(answer, &mut untested, &observation).await;
            }

            if let Err(error) = self.look_for_fuller_copies(&mut answer, &nodes, &observation).await {
                answer.evidence.push(unknown_history(&error));
            }
            Ok(Answer::new(answer, untested, observation))
        })
    }

    /// Objects to each of the nodes that a repair has removed while other replicas lacked rows. The disk of
    /// such a node may have time-series rows that the cluster has lost. Says so if its plan has not counted.
    async fn look_for_fuller_copies(
        &self,
        answer: &mut CoreAnswer,
        nodes: &[NodeId],
        observation: &Observation,
    ) -> Result<(), Error> {
        if !observation.has_series() {
            return Ok(());
        }
        let Some(cluster) = observation.cluster_id.known() else { return Ok(()) };
        let history = self.history_of(cluster).await?;

        let mut may_have_more_rows = BTreeSet::new();
        let mut uncounted = BTreeSet::new();
        for past in history.operations() {
            let plan = &past.ledger().plan;
            if past.warnings().iter().any(|warning| warning.kind == WarningKind::ShortReplica) {
                may_have_more_rows.extend(plan.gone());
            } else if plan.findings.iter().all(|finding| finding.check != EXTENT_CHECK) {
                uncounted.extend(plan.gone());
            }
        }

        for node in nodes {
            if may_have_more_rows.contains(node) {
                answer.objections.push(fuller_copy_objection(*node));
            } else if uncounted.contains(node) {
                answer.evidence.push(format!(
                    "no rows were counted before the repair of {node}, so it is unknown whether its disks have rows \
                     that the cluster lacks; keep them unless status --rows exits with 0"
                ));
            }
        }
        Ok(())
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
        let lifecycle = self.ports().lifecycle;
        let hosts = HostMap::new(observation, &inventory);

        let mut inspected = BTreeSet::new();
        for id in answer.nodes.clone() {
            let node = observation.nodes.get(&id);
            let address = node.and_then(|node| node.address.known());
            let host = node.and_then(|node| hosts.host_of(node));
            let Some((address, host)) = address.zip(host) else {
                *untested = vec![Untested::Directories];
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
            let is_first_node_of_host = inspected.insert(host);
            if is_first_node_of_host {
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
    if !mismatch.is_other_node() {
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

fn unknown_history(error: &Error) -> String {
    format!("it is unknown whether a repair has found short replicas, and so needs these disks: {error}")
}

fn fuller_copy_objection(node: NodeId) -> Finding {
    let message =
        format!("{node} may have the best copy of time-series rows, because its repair found short replicas");
    Finding::new(Question::SafeToWipe.name(), Severity::Refuse, message)
        .cure("check that the cluster has those rows, or copy the store; then wipe it by hand")
        .retry(Retry::NeedsPerson)
}

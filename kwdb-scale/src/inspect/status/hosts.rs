//! Asks the hosts of sick nodes what the cluster cannot tell.

use super::{NodeStatus, Status};
use crate::cluster::Cluster;
use futures_util::future::{Either, join_all, select};
use kwdb_scale_core::assess::{Finding, Severity};
use kwdb_scale_core::observation::diagnosis::{Clue, diagnose};
use kwdb_scale_core::observation::{HostMap, Mismatch, Observation};
use kwdb_scale_core::ports::distance::{unless_silent, unless_silent_on};
use kwdb_scale_core::ports::{Gateway, HostFacts, ProcessState, StopNode};
use kwdb_scale_core::topology::{NodeClass, NodeId};
use std::pin::pin;
use std::time::Duration;
use tokio::time::sleep;

/// Time for which the status waits for the host of a dead node.
const HOST_DEADLINE: Duration = Duration::from_secs(3);

/// Time for the inspection of a host that has answered.
const INSPECTION_DEADLINE: Duration = Duration::from_secs(10);

/// # The hosts of sick nodes
impl Cluster {
    /// Asks the host of each sick node whether that node still runs. Sets [`NodeStatus::is_cut_off`], and
    /// updates [`NodeStatus::diagnosis`]. Adds a [finding](Status::findings) if another machine answers for
    /// such a host.
    ///
    /// This waits three seconds for a silent host, and up to ten for a slow one, plus the time that a distant
    /// one needs for its round trips. It asks the hosts because a node that is cut off accepts no SQL login.
    pub async fn find_cut_off_nodes(&self, status: &mut Status, observation: &Observation) {
        let sick = status.nodes.iter_mut().filter(|node| node.diagnosis.is_some());
        let mismatches = join_all(sick.map(|node| self.diagnose_on_host(node, observation))).await;

        for mismatch in mismatches.into_iter().flatten() {
            let finding = Finding::new(Mismatch::CHECK, Severity::Warn, mismatch.to_string());
            status.findings.push(finding.cure(mismatch.cure()));
        }
    }

    /// Asks a node's host, and updates its diagnosis. If another machine answers, returns that mismatch
    /// instead.
    async fn diagnose_on_host(&self, node: &mut NodeStatus, observation: &Observation) -> Option<Mismatch> {
        let (mut clue, facts) = self.ask_and_inspect_host(node, observation).await;
        if let Some(facts) = &facts
            && let Some(address) = node.address.as_deref()
            && let Some(mismatch) = Mismatch::find(observation, facts, &address.into())
        {
            return Some(mismatch);
        }

        // A node that the cluster takes for dead is cut off if its process still runs.
        if node.class == NodeClass::Dead {
            node.is_cut_off = whether_process_runs(clue);
        }
        // The host's disks may show why the process has ended. KWDB's own figures are from before its end.
        if clue == Some(Clue::ProcessEnded)
            && let Some(facts) = &facts
        {
            clue = Some(Clue::of_ended_process(facts));
        }
        node.diagnosis = diagnose(observation, node.id, clue);
        None
    }

    /// Asks a host whether its node runs, and at the same time inspects it, which shows whether the right
    /// machine has answered. After a yes or a no, waits for the whole inspection. After an unclear answer it
    /// waits `HOST_DEADLINE`, and for a host that does not answer, not at all.
    async fn ask_and_inspect_host(
        &self,
        node: &NodeStatus,
        observation: &Observation,
    ) -> (Option<Clue>, Option<HostFacts>) {
        let question = pin!(self.ask_host(observation, node.id));
        let inspection = pin!(self.inspect_host(node, observation));

        // The inspection is polled first. In a simulation it ends at once, so that no tokio timer is needed.
        match select(inspection, question).await {
            Either::Left((facts, question)) => (question.await, facts),
            Either::Right((clue, inspection)) if whether_process_runs(clue).is_some() => {
                (clue, inspection.await)
            }
            Either::Right((Some(Clue::HostSilent), _)) => (Some(Clue::HostSilent), None),
            Either::Right((clue, inspection)) => {
                (clue, unless_silent(HOST_DEADLINE, sleep, inspection).await.flatten())
            }
        }
    }

    async fn inspect_host(&self, node: &NodeStatus, observation: &Observation) -> Option<HostFacts> {
        let host = node.host.as_ref()?;
        unless_silent(INSPECTION_DEADLINE, sleep, self.ports_of(observation).lifecycle.inspect(host))
            .await?
            .ok()
    }

    /// Asks the host of a node whether its process runs. Returns `None` if the host does not say so in time.
    pub(crate) async fn is_running(&self, observation: &Observation, node: NodeId) -> Option<bool> {
        whether_process_runs(self.ask_host(observation, node).await)
    }

    /// Returns whether a node's process runs, has ended, or has a silent host. `None` if that stays unclear.
    async fn ask_host(&self, observation: &Observation, node: NodeId) -> Option<Clue> {
        let node = &probe_target(observation, &HostMap::new(observation, &self.inventory()), node)?;
        let ports = self.ports();

        let is_silent =
            match unless_silent_on(&*ports.clock, node.deadline, ports.lifecycle.process(node)).await {
                Some(Ok(ProcessState::Running)) => return Some(Clue::ProcessRuns),
                Some(Ok(ProcessState::Stopped)) => return Some(Clue::ProcessEnded),
                Some(Ok(ProcessState::Unknown)) => false,
                Some(Err(error)) => error.kind().is_transient(),
                None => true,
            };
        (is_silent && node.host.is_some()).then_some(Clue::HostSilent)
    }
}

fn whether_process_runs(clue: Option<Clue>) -> Option<bool> {
    match clue? {
        Clue::ProcessRuns => Some(true),
        Clue::ProcessEnded => Some(false),
        _ => None,
    }
}

/// Builds the argument of `NodeLifecycle::process`, which asks whether the node `id` runs. Despite its type,
/// nothing is stopped. Returns `None` if an address is unknown, or if a newer node has the same address and
/// may answer in its place.
fn probe_target(observation: &Observation, hosts: &HostMap<'_>, id: NodeId) -> Option<StopNode> {
    let node = observation.nodes.get(&id)?;
    let address = node.address.known()?;
    if observation.nodes.values().any(|other| other.id > id && other.address == node.address) {
        return None;
    }

    let member = observation.of_class(NodeClass::Member).next()?;
    let via = Gateway {
        node: member.id,
        address: member.address.known()?.clone(),
        sql_address: member.sql_address.known()?.clone(),
        host: hosts.host_of(member).cloned(),
    };
    let host = hosts.host_of(node).cloned();
    Some(StopNode { node: id, address: address.clone(), host, via, deadline: HOST_DEADLINE })
}

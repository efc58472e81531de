//! Checks an operation's actions against the safety rules.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::plan::{Plan, Step};
use kwdb_scale_core::ports::{
    AuthorityFacts, CertificateControl, CertificateFacts, CertifyHost, ClearData, DecommissionControl,
    DecommissionStatus, Gateway, HostFacts, NodeLifecycle, PortError, PortState, ProcessState, StartNode,
    StartOutcome, StopNode,
};
use kwdb_scale_core::rows::{Query, Rows};
use kwdb_scale_core::topology::{Address, HostName, NodeId, StartMode, StoreId};
use kwdb_scale_sim::memory::World;
use kwdb_scale_sim::model::{Cluster, MembershipStatus, Phase};

/// Wraps the ports that change the cluster, and records every action that breaks a safety rule.
#[derive(Debug)]
pub(super) struct SafetyMonitor {
    pub(super) world: World,
    pub(super) plan: Plan,
    pub(super) leaving: BTreeSet<NodeId>,
    pub(super) lifecycle: Arc<dyn NodeLifecycle>,
    pub(super) control: Arc<dyn DecommissionControl>,
    pub(super) certificates: Arc<dyn CertificateControl>,
    pub(super) violations: Arc<Mutex<Vec<String>>>,
    pub(super) stop_hangs: bool,
}

struct HangingCall<'a> {
    monitor: &'a SafetyMonitor,
    locked_until: jiff::Timestamp,
}

impl Drop for HangingCall<'_> {
    fn drop(&mut self) {
        self.monitor.require(self.monitor.world.now() <= self.locked_until, "a call has outlasted the lock");
    }
}

impl SafetyMonitor {
    fn require(&self, ok: bool, what: impl Into<String>) {
        if !ok {
            let at = self.world.now();
            self.violations.lock().unwrap().push(format!("{at}: {}", what.into()));
        }
    }

    /// Returns `true` if the node must not be a gateway. In a rolling operation, that holds only once it is
    /// marked.
    fn is_unfit_as_gateway(&self, node: NodeId) -> bool {
        if self.plan.request.operation.is_one_by_one() {
            is_marked(&self.world.cluster(), node)
        } else {
            self.leaving.contains(&node)
        }
    }

    /// Checks that a drain or stop targets only a marked, empty node that the plan removes.
    fn check_stop_target(&self, what: &str, target: &StopNode) {
        let id = target.node;
        self.require(self.leaving.contains(&id), format!("{what} of node {}, which does not leave", id.0));
        self.require(!self.is_unfit_as_gateway(target.via.node), format!("{what} through a leaving node"));

        let cluster = self.world.cluster();
        let running = cluster.process(&target.address).filter(|p| !matches!(p.phase, Phase::Exited { .. }));
        let left = cluster.replica_count(id);
        let marked = is_marked(&cluster, id);
        drop(cluster);

        self.require(left == 0, format!("{what} of node {} with {left} replicas", id.0));
        self.require(marked, format!("{what} of node {}, which is not marked", id.0));
        if let Some(running) = running {
            self.require(running.node == Some(id), format!("{what} of node {} hit {:?}", id.0, running.node));
        }
    }

    /// Checks that only the data of removed nodes is cleared, and all of it.
    fn check_clearing(&self, job: &ClearData) {
        let host = self.world.host(&job.host).unwrap();
        let named: BTreeSet<&String> = job.directories.iter().map(|d| &d.path).collect();
        let all = host.stores.iter().all(|s| named.contains(s));

        let of_host = |step: &Step| match step {
            Step::ClearData { host, nodes, .. } if *host == job.host => Some(nodes.clone()),
            _ => None,
        };
        let nodes = self.plan.steps.iter().find_map(of_host).unwrap_or_default();

        let cluster = self.world.cluster();
        let in_use = cluster.listening(&host.address);
        let removed = nodes.iter().all(|n| is_marked(&cluster, *n) && cluster.replica_count(*n) == 0);
        drop(cluster);

        self.require(!in_use, format!("host {} was cleared while in use", job.host));
        self.require(all, format!("{named:?} were cleared, not all of them"));
        self.require(removed && !nodes.is_empty(), format!("data of {nodes:?} was cleared"));
    }
}

#[async_trait]
impl NodeLifecycle for SafetyMonitor {
    async fn inspect(&self, host: &HostName) -> Result<HostFacts, PortError> {
        self.lifecycle.inspect(host).await
    }

    async fn start(&self, node: &StartNode) -> Result<StartOutcome, PortError> {
        let host = self.world.host(&node.host).unwrap();
        let certified = !host.security.is_secure() || host.node_certificate;
        self.require(certified, format!("host {} was started without certificates", node.host));

        let twice = self.world.cluster().listening(&host.address);
        self.require(!twice, format!("host {} was started twice", node.host));
        self.require(!node.join.is_empty(), "a start without --join");

        self.lifecycle.start(node).await
    }

    async fn reach(
        &self,
        host: &HostName,
        to: &[Address],
        deadline: Duration,
    ) -> Result<Vec<Fact<PortState>>, PortError> {
        self.lifecycle.reach(host, to, deadline).await
    }

    async fn clear_data(&self, job: &ClearData) -> Result<String, PortError> {
        self.check_clearing(job);
        self.lifecycle.clear_data(job).await
    }

    async fn write_start_mode(
        &self,
        host: &HostName,
        mode: &StartMode,
        deadline: Duration,
    ) -> Result<(), PortError> {
        self.lifecycle.write_start_mode(host, mode, deadline).await
    }

    async fn drain(&self, node: &StopNode) -> Result<(), PortError> {
        self.check_stop_target("drain", node);
        self.lifecycle.drain(node).await
    }

    async fn stop(&self, node: &StopNode) -> Result<(), PortError> {
        self.check_stop_target("stop", node);
        if self.stop_hangs {
            // The lock covers the deadline and 30 s more, whatever a slow link asks for.
            kwdb_scale_core::ports::distance::allow(Duration::from_secs(30));
            let _call = HangingCall {
                monitor: self,
                locked_until: self.world.now() + node.deadline + Duration::from_secs(30),
            };
            std::future::pending::<()>().await;
        }

        let before = ranges_without_quorum(&self.world);
        let result = self.lifecycle.stop(node).await;
        let after = ranges_without_quorum(&self.world);
        self.require(
            after <= before,
            format!("the stop of {} left {after} ranges without quorum", node.node),
        );
        result
    }

    async fn process(&self, node: &StopNode) -> Result<ProcessState, PortError> {
        self.lifecycle.process(node).await
    }
}

#[async_trait]
impl DecommissionControl for SafetyMonitor {
    async fn mark(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Vec<DecommissionStatus>, PortError> {
        let named: BTreeSet<NodeId> = nodes.iter().copied().collect();
        let is_planned = if self.plan.request.operation.is_one_by_one() {
            let most = self.plan.request.at_a_time(self.leaving.len());
            named.len() <= most && named.is_subset(&self.leaving)
        } else {
            named == self.leaving
        };
        self.require(is_planned, format!("{nodes:?} were marked"));
        self.require(
            !self.is_unfit_as_gateway(via.node) && !named.contains(&via.node),
            "marked through a leaving node",
        );

        self.control.mark(via, nodes, deadline).await
    }

    async fn recommission(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Vec<DecommissionStatus>, PortError> {
        self.require(
            nodes.iter().all(|n| self.leaving.contains(n)),
            format!("{nodes:?} were recommissioned"),
        );
        self.control.recommission(via, nodes, deadline).await
    }

    async fn status(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Option<Vec<DecommissionStatus>>, PortError> {
        self.control.status(via, nodes, deadline).await
    }
}

impl SafetyMonitor {
    fn check_certificate_change(&self, what: &str, job: &CertifyHost) {
        let address = self.world.host(&job.host).unwrap().address;
        let runs = self.world.cluster().listening(&address);
        self.require(!runs, format!("{what} of certificates on host {} while its node runs", job.host));
    }
}

#[async_trait]
impl CertificateControl for SafetyMonitor {
    fn issues(&self) -> bool {
        self.certificates.issues()
    }

    async fn authority(&self, members: &[HostName]) -> Result<AuthorityFacts, PortError> {
        self.certificates.authority(members).await
    }

    async fn look(&self, job: &CertifyHost) -> Result<CertificateFacts, PortError> {
        self.certificates.look(job).await
    }

    async fn install(&self, job: &CertifyHost) -> Result<(), PortError> {
        self.check_certificate_change("installation", job);
        self.certificates.install(job).await
    }

    async fn restore(&self, job: &CertifyHost) -> Result<(), PortError> {
        self.check_certificate_change("restoration", job);
        self.certificates.restore(job).await
    }

    async fn clean(&self, job: &CertifyHost) -> Result<(), PortError> {
        self.certificates.clean(job).await
    }
}

pub(crate) fn is_marked(cluster: &Cluster, node: NodeId) -> bool {
    let status = cluster.membership_status(node);
    matches!(status, Some(MembershipStatus::Decommissioning | MembershipStatus::Decommissioned))
}

/// Returns the number of ranges without a quorum of running processes, or `usize::MAX` if no node answers.
fn ranges_without_quorum(world: &World) -> usize {
    let cluster = world.cluster();
    let hosts = world.hosts();
    let up: BTreeSet<NodeId> = hosts
        .iter()
        .filter_map(|h| cluster.process(&h.address))
        .filter(|p| matches!(p.phase, Phase::Serving | Phase::Draining) && !p.frozen)
        .filter_map(|p| p.node)
        .collect();

    let ask = |query: &Query| hosts.iter().find_map(|h| cluster.rows(h.sql(), query).ok()).map(|a| a.rows);
    let (Some(Rows::Ranges(ranges)), Some(Rows::Stores(stores))) = (ask(&Query::Ranges), ask(&Query::Stores))
    else {
        return usize::MAX;
    };

    let node: BTreeMap<StoreId, NodeId> = stores.iter().map(|s| (s.store_id, s.node_id)).collect();
    let lost = |r: &&kwdb_scale_core::rows::RangeRow| {
        let live = r.replicas.iter().filter(|s| node.get(s).is_some_and(|n| up.contains(n))).count();
        live * 2 <= r.replicas.len()
    };
    ranges.iter().filter(lost).count()
}

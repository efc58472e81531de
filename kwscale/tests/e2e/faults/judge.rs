//! Judges a cluster by the rows of its own tables, without our observation or checks.

use std::sync::Arc;

use async_trait::async_trait;
use kwdb_scale::Cluster;
use kwdb_scale_core::policy::{
    LOAD_BASED, REBALANCE_RATE, REBALANCE_THRESHOLD, RECOVERY_RATE, TIME_BUDGET, TIME_UNTIL_DEAD,
    TS_DEAD_REBALANCE, TS_REBALANCE,
};
use kwdb_scale_core::ports::{
    FactSource, HostFacts, NodeLifecycle, PortError, Ports, ProcessState, StartNode, StartOutcome, StopNode,
};
use kwdb_scale_core::rows::{Query, Rows};
use kwdb_scale_core::topology::HostName;

use super::running_hosts;
use crate::support::{TestLab, run};

/// Returns the values of the settings that an operation may change.
pub(super) fn settings(lab: &TestLab<'_>) -> Rows {
    let names = [
        LOAD_BASED,
        REBALANCE_RATE,
        REBALANCE_THRESHOLD,
        RECOVERY_RATE,
        TIME_BUDGET,
        TIME_UNTIL_DEAD,
        TS_DEAD_REBALANCE,
        TS_REBALANCE,
    ];
    fetch(lab, &Query::Settings(names.map(str::to_owned).into())).unwrap()
}

/// Returns `true` if every range has at least three voters, all of them on nodes that run and are not marked.
pub(super) fn is_whole(lab: &TestLab<'_>) -> bool {
    let Ok(Rows::Nodes(mut nodes)) = fetch(lab, &Query::Nodes) else { return false };
    let Ok(Rows::Liveness(liveness)) = fetch(lab, &Query::Liveness) else { return false };
    let Ok(Rows::Stores(mut stores)) = fetch(lab, &Query::Stores) else { return false };
    let Ok(Rows::Ranges(ranges)) = fetch(lab, &Query::Ranges) else { return false };

    let running = running_hosts(&lab.inside(""));
    nodes.retain(|node| running.iter().any(|host| node.address.as_ref() == Some(&host.address)));
    nodes.retain(|node| {
        liveness.iter().any(|row| row.node_id == node.node_id && row.decommissioning == Some(false))
    });
    stores.retain(|store| nodes.iter().any(|node| node.node_id == store.node_id));

    let good = Vec::from_iter(stores.iter().map(|store| store.store_id));
    ranges
        .iter()
        .all(|range| range.replicas.len() >= 3 && range.replicas.iter().all(|store| good.contains(store)))
}

fn fetch(lab: &TestLab<'_>, query: &Query) -> Result<Rows, PortError> {
    let gateway = running_hosts(&lab.inside("")).remove(0).sql_address;
    run(async {
        let facts = Cluster::open(lab.cluster_file()).await.unwrap().ports().facts;
        Ok(facts.fetch(&gateway, query).await?.rows)
    })
}

/// Ends the process if it is about to stop a node that holds a replica.
#[derive(Debug)]
pub(super) struct JudgedStops {
    facts: Arc<dyn FactSource>,
    inner: Arc<dyn NodeLifecycle>,
}

impl JudgedStops {
    pub(super) fn new(ports: &Ports) -> Self {
        Self { facts: ports.facts.clone(), inner: ports.lifecycle.clone() }
    }

    async fn holds_replica(&self, node: &StopNode) -> Result<bool, PortError> {
        let gateway = &node.via.sql_address;
        let Rows::Stores(mut stores) = self.facts.fetch(gateway, &Query::Stores).await?.rows else {
            unreachable!()
        };
        let Rows::Ranges(ranges) = self.facts.fetch(gateway, &Query::Ranges).await?.rows else {
            unreachable!()
        };
        stores.retain(|store| store.node_id == node.node);

        let mut replicas = ranges.iter().flat_map(|range| range.replicas.iter().chain(&range.learners));
        Ok(replicas.any(|replica| stores.iter().any(|store| store.store_id == *replica)))
    }
}

#[async_trait]
impl NodeLifecycle for JudgedStops {
    fn wrapped(&self) -> Option<Arc<dyn NodeLifecycle>> {
        Some(self.inner.clone())
    }

    async fn stop(&self, node: &StopNode) -> Result<(), PortError> {
        // A panic would only stop the operation.
        if self.holds_replica(node).await? {
            println!("{} is stopped although it holds a replica", node.node);
            std::process::exit(1);
        }
        self.inner.stop(node).await
    }

    async fn inspect(&self, host: &HostName) -> Result<HostFacts, PortError> {
        self.inner.inspect(host).await
    }

    async fn start(&self, node: &StartNode) -> Result<StartOutcome, PortError> {
        self.inner.start(node).await
    }

    async fn drain(&self, node: &StopNode) -> Result<(), PortError> {
        self.inner.drain(node).await
    }

    async fn process(&self, node: &StopNode) -> Result<ProcessState, PortError> {
        self.inner.process(node).await
    }
}

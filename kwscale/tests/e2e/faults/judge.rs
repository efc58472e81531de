//! Judges a cluster by the rows of its own tables, without our observation or checks.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;
use std::{env, fmt};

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
use kwdb_scale_core::topology::{Address, HostName, RangeId};
use kwdb_scale_sim::lab::LabHost;
use kwdb_scale_sql::SqlSource;

use super::running_hosts;
use crate::netns;
use crate::support::{TestLab, run};

/// Time after a cut by which the members have noticed it, and the guard's recommission has taken effect.
const GUARDED_AFTER: Duration = Duration::from_secs(30);
/// A sample that takes longer would delay the heal.
const SAMPLE_DEADLINE: Duration = Duration::from_secs(5);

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

    let healthy_stores = Vec::from_iter(stores.iter().map(|store| store.store_id));
    ranges.iter().all(|range| {
        range.replicas.len() >= 3 && range.replicas.iter().all(|store| healthy_stores.contains(store))
    })
}

fn fetch(lab: &TestLab<'_>, query: &Query) -> Result<Rows, PortError> {
    let gateway = running_hosts(&lab.inside("")).remove(0).sql_address;
    run(async {
        let facts = Cluster::open(lab.cluster_file()).await.unwrap().ports().facts;
        Ok(facts.fetch(&gateway, query).await?.rows)
    })
}

/// The number of voters of each range, and of those that are live.
type VoterCounts = BTreeMap<RangeId, (usize, usize)>;

/// Samples of the live voters of every range during a cut.
#[derive(Debug, Default)]
pub(super) struct Voters {
    samples: usize,
    /// As of the last sample.
    counts: VoterCounts,
    without_quorum: BTreeSet<RangeId>,
    /// The ranges that have shrunk from five voters to fewer than three live ones, with the time of the
    /// sample before.
    weakened: BTreeMap<RangeId, Duration>,
    sampled_at: Duration,
    had_five_voters: BTreeSet<RangeId>,
}

impl Voters {
    /// Takes a sample at a time since the cut. Skips it if the cluster does not answer in time.
    pub(super) fn sample(&mut self, lab: &TestLab<'_>, gateway: &LabHost, absent: &[LabHost], at: Duration) {
        // The gateway's own host asks it, because this process is cut off whenever the operator is.
        let program = share_this_program_with_hosts(lab);
        let absent = Vec::from_iter(absent.iter().map(|host| host.address.as_str())).join(",");
        let command = [program, "--count-voters", gateway.sql_address.as_str(), &absent];
        let printed = netns::on(lab, gateway.name.as_str(), &command).concat();
        let Some(counts): Option<VoterCounts> = serde_json::from_str(&printed).unwrap() else { return };

        for (range, &(voters, live)) in &counts {
            if live * 2 <= voters {
                self.without_quorum.insert(*range);
            }
            if voters >= 5 {
                self.had_five_voters.insert(*range);
            }

            let has_shrunk = self.counts.get(range).is_some_and(|(before, _)| voters < *before);
            if has_shrunk && live < 3 && self.had_five_voters.remove(range) {
                self.weakened.insert(*range, self.sampled_at);
            }
        }

        self.counts = counts;
        self.sampled_at = at;
        self.samples += 1;
    }

    pub(super) fn has_sample(&self) -> bool {
        self.samples > 0
    }

    pub(super) fn assert_safe(&self) {
        assert!(self.has_sample(), "no member has answered during the cut");
        assert!(self.without_quorum.is_empty(), "ranges have lost their quorum: {:?}", self.without_quorum);
        let is_late = self.weakened.values().any(|at| *at > GUARDED_AFTER);
        assert!(!is_late, "ranges kept dropping live replicas: {:?}", self.weakened);
    }
}

impl fmt::Display for Voters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} samples; ranges without a quorum: {}; ranges that dropped a live replica that they needed: {}",
            self.samples,
            self.without_quorum.len(),
            self.weakened.len()
        )
    }
}

/// Returns the program's path on the hosts, whose private directories may hide the original.
fn share_this_program_with_hosts(lab: &TestLab<'_>) -> &'static str {
    let copy = lab.inside("hub/judge");
    if !copy.exists() {
        // A file that this process had open for writing might still be busy when it is run.
        let copying = Command::new("cp").arg(env::current_exe().unwrap()).arg(copy).status();
        assert!(copying.unwrap().success());
    }
    "/run/kwdb-lab/judge"
}

/// Prints a sample as JSON, or `null` if the gateway does not answer in time.
pub(crate) async fn print_voters(gateway: &Address, absent: &str) {
    let counts = tokio::time::timeout(SAMPLE_DEADLINE, count_voters(gateway, absent)).await;
    let counts = counts.ok().and_then(Result::ok);
    println!("{}", serde_json::to_string(&counts).unwrap());
}

/// If the cut hits the holder of the liveness range, the records of all nodes can expire for some seconds, even
/// without an operation. Those nodes still vote. So only one in `absent`, or one that gossip has forgotten, is down.
async fn count_voters(gateway: &Address, absent: &str) -> Result<VoterCounts, PortError> {
    let facts = SqlSource::builder([gateway.clone()]).build()?;
    let Rows::Stores(stores) = facts.fetch(gateway, &Query::Stores).await?.rows else { unreachable!() };
    let Rows::Ranges(ranges) = facts.fetch(gateway, &Query::Ranges).await?.rows else { unreachable!() };
    let Rows::Nodes(mut connected) = facts.fetch(gateway, &Query::Nodes).await?.rows else { unreachable!() };
    let answer = facts.fetch(gateway, &Query::Liveness).await?;
    let Rows::Liveness(mut expired) = answer.rows else { unreachable!() };

    let is_connected = |address: &Address| absent.split(',').all(|other| other != address.as_str());
    connected.retain(|node| node.address.as_ref().is_some_and(is_connected));
    expired.retain(|row| connected.iter().all(|node| node.node_id != row.node_id));
    expired.retain(|row| row.expiration <= Some(answer.server_time));
    let down_stores = stores.iter().filter(|store| expired.iter().any(|row| row.node_id == store.node_id));
    let down_stores = Vec::from_iter(down_stores.map(|store| store.store_id));

    let mut counts = BTreeMap::new();
    for range in ranges {
        let live = range.replicas.iter().filter(|store| !down_stores.contains(store)).count();
        counts.insert(range.range_id, (range.replicas.len(), live));
    }
    Ok(counts)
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

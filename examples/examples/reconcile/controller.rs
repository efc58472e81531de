//! The reconcile loop. It replaces one dead machine at a time, only after fencing it, and never clears data.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use kwdb_scale::{
    Change, Cluster, ClusterBuilder, Error, HookNode, HookResult, Hooks, HostName, NodeStatus, Operation,
    Past, Proof, Status, StopReason, Why, async_trait,
};

pub(crate) type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// A machine that has been down for this long is replaced.
const LOST_AFTER: SignedDuration = SignedDuration::from_hours(1);
/// The time that a cluster has to settle after a change.
const PATIENCE: Duration = Duration::from_secs(60);

/// The time between two rounds.
pub(crate) const PAUSE: Duration = Duration::from_secs(5);
const LONGEST_PAUSE: Duration = Duration::from_secs(300);

/// Returns the pause after this many consecutive failures. It doubles each time, because every resume adds to the journal.
pub(crate) fn pause_after(failures: u32) -> Duration {
    PAUSE.saturating_mul(2_u32.saturating_pow(failures)).min(LONGEST_PAUSE)
}

/// Your inventory, machines and load balancer. Every call may be repeated.
#[async_trait]
pub(crate) trait Platform: Send + Sync {
    /// Returns the desired members.
    async fn members(&self) -> Result<BTreeSet<HostName>>;
    /// Replaces a dead host with a spare among the desired members.
    async fn swap(&self, dead: &HostName, spare: &HostName) -> Result<()>;
    /// Returns the empty hosts that may replace a dead machine.
    async fn spares(&self) -> Result<BTreeSet<HostName>>;
    /// Makes sure that a machine never runs again, and keeps its disks.
    async fn fence(&self, host: &HostName) -> Result<()>;
    /// Adds a host to the load balancer, or takes it out.
    async fn route(&self, host: &HostName, takes_clients: bool) -> Result<()>;
}

struct Balancer(Arc<dyn Platform>);

#[async_trait]
impl Hooks for Balancer {
    async fn joined(&self, node: &HookNode) -> HookResult {
        let host = node.host.as_ref().ok_or("its host is not configured")?;
        self.0.route(host, true).await
    }

    async fn leaving(&self, node: &HookNode) -> HookResult {
        let host = node.host.as_ref().ok_or("its host is not configured")?;
        self.0.route(host, false).await
    }
}

pub(crate) struct Controller {
    pub(crate) cluster: Cluster,
    platform: Arc<dyn Platform>,
}

impl Controller {
    pub(crate) async fn new(builder: ClusterBuilder, platform: Arc<dyn Platform>) -> Result<Self> {
        let hooks = Arc::new(Balancer(platform.clone()));
        let cluster = builder.hooks(hooks).build().await?;
        Ok(Self { cluster, platform })
    }

    /// Runs at most one operation to its end. Returns `None` if there is nothing to do, and an error if a person should look.
    pub(crate) async fn reconcile(&self) -> Result<Option<Proof>> {
        match self.start_next_operation().await {
            Ok(Some(operation)) => Ok(Some(operation.wait().await?)),
            Ok(None) => Ok(None),
            // Another replica was faster.
            Err(error) if matches!(error.downcast_ref(), Some(Error::Busy(_))) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Resumes the last operation, or starts the one that the cluster needs now, if any.
    async fn start_next_operation(&self) -> Result<Option<Operation>> {
        let status = self.cluster.status().await?;
        if status.running.is_some() {
            return Ok(None);
        }
        // Without its store, this replica cannot tell whether another one is at work.
        self.cluster.progress().await?;

        if let Some(past) = &status.last
            && let Some(why) = past.why()
        {
            match why {
                Why::Running => return Ok(None),
                // The repair below undoes any other operation first.
                _ if needs_new_repair(&status, past) => {}
                _ if may_resume_unattended(why) => {
                    // A person may have paused it since. `Unfinished::resume` never ends such a pause.
                    let mut listed = self.cluster.unfinished().await?.into_iter();
                    let unchanged = listed.find(|now| now.past().id() == past.id() && now.why() == why);
                    let Some(unfinished) = unchanged else { return Ok(None) };
                    return Ok(Some(unfinished.resume().await?));
                }
                _ => return Err(format!("a person has to continue or undo the {past}").into()),
            }
        }

        let members = self.platform.members().await?;
        let down: Vec<&NodeStatus> = status.nodes.iter().filter(|node| node.down_since.is_some()).collect();
        match down[..] {
            [] => self.scale_to(&members).await,
            [node] if is_lost(node, &status) => self.replace_lost_node(node, members).await.map(Some),
            [_] => Ok(None),
            _ => {
                Err(format!("{} nodes are down, so a person has to decide which are lost", down.len()).into())
            }
        }
    }

    /// Starts the change to the desired members. If there is none to make, brings the balancer up to date.
    async fn scale_to(&self, members: &BTreeSet<HostName>) -> Result<Option<Operation>> {
        let plan = self.cluster.plan_within(Change::members(members).one_by_one(), PATIENCE).await?;
        if !plan.is_empty() {
            return Ok(Some(self.cluster.start(plan).await?));
        }

        // A repair continues when a hook fails, so the balancer may have missed a change.
        for host in plan.request.inventory.hosts.keys() {
            self.platform.route(host, members.contains(host)).await?;
        }
        Ok(None)
    }

    /// Fences the machine of a lost node, and starts the repair.
    async fn replace_lost_node(
        &self,
        node: &NodeStatus,
        mut members: BTreeSet<HostName>,
    ) -> Result<Operation> {
        let host = node.host.as_ref().ok_or_else(|| format!("the host of {} is not configured", node.id))?;

        // Only a host that is still a desired member needs a spare.
        let mut unused_spares = &self.platform.spares().await? - &members;
        let spare = if members.remove(host) {
            let spare = unused_spares.pop_first().ok_or_else(|| format!("no spare can replace {host}"))?;
            members.insert(spare.clone());
            Some(spare)
        } else {
            None
        };

        // Plan first: if the cluster needs this machine's data, the plan is refused and the machine is left alone.
        let plan = self.cluster.plan_within(Change::members(&members).gone(), PATIENCE).await?;
        if plan.gone() != [node.id] {
            return Err(format!("the cluster changed while the replacement of {host} was planned").into());
        }

        self.platform.fence(host).await.map_err(|e| format!("cannot fence {host}: {e}"))?;
        if let Some(spare) = &spare {
            self.platform.swap(host, spare).await?;
        }
        Ok(self.cluster.start(plan).await?)
    }
}

/// Returns `true` if the node has been down for long enough to be replaced.
fn is_lost(node: &NodeStatus, status: &Status) -> bool {
    let Some(now) = status.server_time else { return false };
    node.down_since.is_some_and(|since| now.duration_since(since) >= LOST_AFTER)
}

/// Returns `true` if a node is lost, and the `unfinished` operation is not its repair.
fn needs_new_repair(status: &Status, unfinished: &Past) -> bool {
    let mut lost = status.nodes.iter().filter(|node| is_lost(node, status));
    lost.any(|node| !unfinished.ledger().plan.gone().contains(&node.id))
}

fn may_resume_unattended(why: Why) -> bool {
    match why {
        Why::Interrupted => true,
        // Only a person can switch a stream off.
        Why::Stopped(reason) => reason.is_resumable() && reason != StopReason::Streams,
        _ => false,
    }
}

/// Returns lines of Prometheus text. An unknown value is left out.
pub(crate) fn metrics(status: Option<&Status>) -> Vec<String> {
    let Some(status) = status else { return vec!["kwdb_up 0".to_owned()] };

    let count = |count: usize| i64::try_from(count).ok();
    let gauges = [
        ("up", Some(1)),
        ("members", count(status.members)),
        ("nodes_down", count(status.nodes.iter().filter(|node| node.down_since.is_some()).count())),
        ("ranges_unavailable", status.ranges.as_ref().and_then(|ranges| count(ranges.unavailable))),
        ("ranges_under_replicated", status.ranges.as_ref().and_then(|ranges| count(ranges.under_replicated))),
        ("operation_running", Some(status.running.is_some().into())),
        // Alert on `time() - kwdb_operation_last_progress_seconds > 1800`.
        ("operation_last_progress_seconds", status.last_progress.map(Timestamp::as_second)),
    ];
    gauges.into_iter().filter_map(|(name, value)| Some(format!("kwdb_{name} {}", value?))).collect()
}

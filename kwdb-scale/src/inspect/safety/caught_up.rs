//! Proves that the replicas which remain after a stop have caught up.
//!
//! A restarted node is live and ready while it still waits for snapshots or replays logs, and a write that
//! needs it for a quorum waits too. No gauge shows that in time, and idle followers stay in `StateProbe` for
//! minutes. So a replica counts only once its leader sees it reach a commit index that was read a moment
//! earlier.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use kwdb_scale_core::assess::Finding;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::observation::{Node, Observation};
use kwdb_scale_core::ports::{Gateway, Means, PortError, PortErrorKind, Ports, RaftProgress};
use kwdb_scale_core::rows::{Query, RangeRow};
use kwdb_scale_core::safety::Untested;
use kwdb_scale_core::topology::{Address, NodeClass, NodeId, RangeId, StoreId};

use super::{Draft, Gap, objection};
use crate::access::{expected, no_journal};
use crate::cluster::Cluster;
use crate::error::Error;

/// The number of ranges that are tested together. It limits the size of a reply, and so the memory.
const RANGES_PER_BATCH: usize = 1000;
/// The pauses in milliseconds before ranges are read again. Their sum is the time by which a follower may
/// trail.
const REREAD_PAUSES_MS: [u64; 4] = [20, 180, 800, 1000];
/// The time within which a range that was woken elects a leader.
const LONGEST_ELECTION: Duration = Duration::from_secs(10);
const CALL_DEADLINE: Duration = Duration::from_secs(10);
/// The replies of all nodes share a link, which may carry only 60 kB a second. Each node has just answered a
/// query, so this deadline need not detect silence.
const TRANSFER_PER_RANGE: Duration = Duration::from_millis(50);

impl Cluster {
    /// Objects to the stop, unless each range of the nodes keeps a quorum of other replicas that have caught up.
    pub(super) async fn prove_caught_up(&self, draft: &mut Draft<'_>, observation: &Observation) {
        let answer = &mut draft.answer;
        let stores = LiveStores::new(observation, &answer.nodes);

        // Include nodes that seem down. One that has just restarted already counts for quorums before it has
        // renewed its liveness.
        let stopping: Vec<&Node> = answer.nodes.iter().filter_map(|id| observation.nodes.get(id)).collect();
        let all_ranges = observation.ranges.known().into_iter().flatten();
        let is_affected = |range: &&RangeRow| stopping.iter().any(|node| may_have_voter_on(range, node));
        let ranges: Vec<&RangeRow> = all_ranges.filter(is_affected).collect();
        if ranges.is_empty() {
            return;
        }

        match self.find_lag(observation, &stores, &ranges).await {
            Ok(lag) if lag.is_empty() => {
                answer
                    .evidence
                    .push("their leaders confirm that enough other replicas have caught up".to_owned());
            }
            Ok(lag) => {
                // The evidence for a yes has counted lagging replicas too, so it no longer holds.
                answer.evidence.clear();
                answer.objections.extend(lag.objections());
            }
            Err(ReadFailure::NoSource(why)) => {
                let why = format!("it cannot be tested whether the other replicas have caught up: {why}");
                let cure = "allow the admin RPC; in a secure cluster that needs root's client certificate, \
                            client.root.crt, in the certs of [cluster]; or wait until the node that was \
                            restarted last has had time to catch up, and add --accept catching_up";
                draft.leave_untested(Untested::CatchingUp, Gap::lasting(why, cure));
            }
            Err(ReadFailure::Failed(why)) => {
                let message = format!("whether the other replicas have caught up is unknown: {why}");
                let cure = "try again in 15 s; this machine must reach the RPC port of every live node";
                answer.objections.push(objection(message).cure(cure));
            }
        }
    }

    /// Returns those of `ranges` that would lack a quorum of replicas that have caught up. Ranges without a
    /// leader are woken and tested again, unless a lagging node already decides the answer.
    async fn find_lag(
        &self,
        observation: &Observation,
        stores: &LiveStores<'_>,
        ranges: &[&RangeRow],
    ) -> Result<Lag, ReadFailure> {
        let inventory = self.inventory();
        let members = observation.of_class(NodeClass::Member);
        let gateways: Vec<Gateway> =
            members.filter_map(|node| observation.gateway_of(node, &inventory)).collect();
        let expected = expected::by_observation(observation);
        let ports = match self.acting_ports(expected, &gateways, no_journal()).await {
            Ok(ports) => ports,
            Err(Error::Port { error, .. }) if is_denial(&error) => {
                return Err(ReadFailure::NoSource(error.chain()));
            }
            Err(error) => return Err(ReadFailure::Failed(error.to_string())),
        };

        let mut survey = LagSurvey { ports, stores, has_source: false, lag: Lag::default() };
        survey.test(ranges).await?;

        let has_woken = survey.wake_leaderless(&observation.gateway).await;
        if has_woken && survey.lag.by_node.is_empty() {
            let clock = &survey.ports.clock;
            clock.sleep_until(clock.now() + LONGEST_ELECTION).await;

            let woken = std::mem::take(&mut survey.lag.leaderless);
            let ranges = ranges.iter().copied().filter(|range| woken.contains(&range.range_id));
            survey.test(&Vec::from_iter(ranges)).await?;
        }
        Ok(survey.lag)
    }
}

enum ReadFailure {
    /// The ports cannot read it, or are not allowed to.
    NoSource(String),
    /// The answer is no.
    Failed(String),
}

/// The stores of a node are unknown while it has no status row.
fn may_have_voter_on(range: &RangeRow, node: &Node) -> bool {
    let are_stores_unknown = node.stores.is_empty() && node.class != NodeClass::Removed;
    are_stores_unknown || range.replicas.iter().any(|store| node.stores.contains_key(store))
}

fn is_denial(error: &PortError) -> bool {
    matches!(error.kind(), PortErrorKind::Denied | PortErrorKind::Authentication)
}

/// The stores of the nodes that are up. A node that is down leads no range.
struct LiveStores<'a> {
    nodes: BTreeMap<StoreId, &'a Node>,
    stopping: BTreeSet<NodeId>,
}

impl<'a> LiveStores<'a> {
    fn new(observation: &'a Observation, stopping: &[NodeId]) -> Self {
        let mut nodes = BTreeMap::new();
        for node in observation.nodes.values() {
            let times = node.expiration.known().zip(observation.server_time.known());
            let has_expired = times.is_some_and(|(expiration, now)| expiration <= now);
            if !has_expired {
                nodes.extend(node.stores.keys().map(|store| (*store, node)));
            }
        }
        Self { nodes, stopping: stopping.iter().copied().collect() }
    }

    fn live_voters(&self, range: &RangeRow) -> impl Iterator<Item = (StoreId, &'a Node)> {
        range.replicas.iter().filter_map(|store| Some((*store, *self.nodes.get(store)?)))
    }

    /// Returns `true` if the node is neither asked to stop nor draining, which means that it is about to.
    fn stays_up(&self, node: &Node) -> bool {
        !self.stopping.contains(&node.id) && node.draining == Fact::Known(false)
    }
}

/// A range whose quorum is not proven yet.
struct PendingRange<'a> {
    range: &'a RangeRow,
    /// The commit index that its leader reported first. `None` until a leader is found.
    target: Option<u64>,
    /// The remaining nodes that had not reached the target at the last report.
    behind: Vec<NodeId>,
}

impl PendingRange<'_> {
    /// Notes which replicas of this range lag, by its leader's report `progress`. Returns `true` if those
    /// that stay up and have caught up form a quorum. They need only the writes that were committed at the
    /// first report, so new writes do not move the target.
    fn record(&mut self, progress: &RaftProgress, stores: &LiveStores<'_>) -> bool {
        let target = *self.target.get_or_insert(progress.commit);

        let mut caught_up = 0;
        self.behind.clear();
        for (store, node) in stores.live_voters(self.range).filter(|(_, node)| stores.stays_up(node)) {
            match progress.matched.get(&store) {
                Some(matched) if *matched >= target => caught_up += 1,
                Some(_) => self.behind.push(node.id),
                // The replica has moved away since the ranges were listed.
                None => {}
            }
        }
        caught_up > self.range.replicas.len() / 2
    }
}

/// Asks the leaders of ranges, and collects the ranges that would be left without a quorum.
struct LagSurvey<'a> {
    ports: Ports,
    stores: &'a LiveStores<'a>,
    /// Some node has reported its ranges.
    has_source: bool,
    lag: Lag,
}

impl LagSurvey<'_> {
    async fn test(&mut self, ranges: &[&RangeRow]) -> Result<(), ReadFailure> {
        for batch in ranges.chunks(RANGES_PER_BATCH) {
            self.test_batch(batch).await?;
        }
        Ok(())
    }

    /// Sends a query to the ranges without a leader, because an idle range elects none until it is used.
    /// Returns `false` if there are no such ranges, or if a query fails.
    async fn wake_leaderless(&self, gateway: &Address) -> bool {
        let leaderless = Vec::from_iter(self.lag.leaderless.iter().copied());
        for batch in leaderless.chunks(RANGES_PER_BATCH) {
            let touch = Query::Touch {
                stores: Vec::new(),
                ranges: batch.to_vec(),
                limit: 2 * RANGES_PER_BATCH as u32,
            };
            if self.ports.facts.fetch(gateway, &touch).await.is_err() {
                return false;
            }
        }
        !leaderless.is_empty()
    }

    /// Asks the leaders of `ranges` until each has a quorum of replicas that have caught up, retrying after
    /// the delays in `REREAD_PAUSES_MS`. Ranges that still lack one are recorded in `self.lag`.
    async fn test_batch(&mut self, ranges: &[&RangeRow]) -> Result<(), ReadFailure> {
        let mut pending: Vec<PendingRange<'_>> =
            ranges.iter().map(|range| PendingRange { range, target: None, behind: Vec::new() }).collect();
        // If an earlier batch lags, the stop is refused anyway, so one short pause is enough.
        let rereads = if self.lag.is_empty() { REREAD_PAUSES_MS.len() } else { 1 };
        let mut pauses = REREAD_PAUSES_MS.into_iter().take(rereads);

        loop {
            let leaders = self.read_leaders(&pending).await?;
            pending.retain_mut(|entry| {
                let Some(progress) = leaders.get(&entry.range.range_id) else { return true };
                let has_quorum = entry.record(progress, self.stores);
                !has_quorum
            });
            if pending.is_empty() {
                return Ok(());
            }

            let Some(pause) = pauses.next() else { break };
            let clock = &self.ports.clock;
            clock.sleep_until(clock.now() + Duration::from_millis(pause)).await;
        }

        for range in pending {
            self.lag.add(range);
        }
        Ok(())
    }

    /// Reads from the leader of each `pending` range how far its replicas have caught up. Asks every live
    /// node that has a replica, because any of them may be the leader.
    async fn read_leaders(
        &mut self,
        pending: &[PendingRange<'_>],
    ) -> Result<BTreeMap<RangeId, RaftProgress>, ReadFailure> {
        let mut holders: BTreeMap<NodeId, (&Node, Vec<RangeId>)> = BTreeMap::new();
        for PendingRange { range, .. } in pending {
            for (_, node) in self.stores.live_voters(range) {
                let (_, ranges) = holders.entry(node.id).or_insert((node, Vec::new()));
                ranges.push(range.range_id);
            }
        }
        let replies = join_all(holders.values().map(|(node, ranges)| self.read_progress(node, ranges))).await;

        // `NoSource` means that the call is unsupported or denied, and makes the caller skip the test. That
        // is allowed only if all nodes say so, or one denial would hide what the others report.
        self.has_source |= replies.iter().any(|reply| !matches!(reply, Err(ReadFailure::NoSource(_))));
        let mut reports = Vec::new();
        for reply in replies {
            match reply {
                Err(ReadFailure::NoSource(why)) if self.has_source => return Err(ReadFailure::Failed(why)),
                reply => reports.extend(reply?),
            }
        }

        // A leader that has been replaced may not know it yet, so the highest term wins.
        reports.sort_by_key(|report| report.term);
        Ok(reports.into_iter().map(|report| (report.range, report)).collect())
    }

    /// Asks a node for the Raft progress of `ranges`. Fails with `NoSource` if the port does not support that
    /// call, or if the call is denied.
    async fn read_progress(&self, node: &Node, ranges: &[RangeId]) -> Result<Vec<RaftProgress>, ReadFailure> {
        let Some(address) = node.address.known() else {
            return Err(ReadFailure::Failed(format!("the address of {} is unknown", node.id)));
        };

        let control = &self.ports.control;
        let deadline = CALL_DEADLINE + TRANSFER_PER_RANGE.mul_f64(ranges.len() as f64);
        match control.raft_progress(address, ranges, deadline).await {
            Ok(Some(reports)) => Ok(reports),
            Ok(None) => Err(ReadFailure::NoSource(match control.means() {
                Some(Means::CommandLine { why, .. }) => why,
                _ => "that needs the admin RPC, through DecommissionControl::raft_progress".to_owned(),
            })),
            Err(error) if is_denial(&error) => Err(ReadFailure::NoSource(error.chain())),
            Err(error) => Err(ReadFailure::Failed(format!("{} does not answer: {}", node.id, error.chain()))),
        }
    }
}

/// Counts the ranges that would be left without a quorum.
#[derive(Default)]
struct Lag {
    /// The number of them on which each node is catching up.
    by_node: BTreeMap<NodeId, usize>,
    leaderless: BTreeSet<RangeId>,
    moved: usize,
}

impl Lag {
    fn is_empty(&self) -> bool {
        self.by_node.is_empty() && self.leaderless.is_empty() && self.moved == 0
    }

    /// Records why a range has too few replicas that have caught up: no leader has reported, a replica has
    /// moved away, or some nodes lag.
    fn add(&mut self, range: PendingRange<'_>) {
        // `target` is unset until a leader reports. If one has, and no replica lags, the quorum can be
        // missing only because a replica has moved away.
        if range.target.is_none() {
            self.leaderless.insert(range.range.range_id);
        } else if range.behind.is_empty() {
            self.moved += 1;
        }
        for node in range.behind {
            *self.by_node.entry(node).or_default() += 1;
        }
    }

    fn objections(&self) -> Vec<Finding> {
        let mut objections = Vec::new();
        for (node, count) in &self.by_node {
            let message = format!(
                "{node} is catching up on {} that would need it for a quorum",
                format_range_count(*count)
            );
            objections.push(objection(message).cure("wait until it has caught up, and try again"));
        }
        if !self.leaderless.is_empty() {
            let message =
                format!("no leader reports the replicas of {}", format_range_count(self.leaderless.len()));
            let cure = "wait until they have elected one, and try again";
            objections.push(objection(message).cure(cure));
        }
        if self.moved > 0 {
            let message =
                format!("the replicas of {} moved while they were tested", format_range_count(self.moved));
            objections
                .push(objection(message).cure("try again, or wait until no node is joining or leaving"));
        }
        objections
    }
}

fn format_range_count(count: usize) -> String {
    if count == 1 { "1 range".to_owned() } else { format!("{count} ranges") }
}

#[cfg(all(test, feature = "sim"))]
mod tests {
    use super::*;
    use crate::sim::World;

    fn leader_reports_caught_up_stores(range: &RangeRow, stores: [u32; 3]) -> RaftProgress {
        let term = 1;
        let commit = 9;
        let matched = stores.map(|store| (StoreId(store), commit));
        RaftProgress::new(range.range_id, term, commit, matched.into())
    }

    /// Node 1 of three is to stop. A range was listed on stores 1 to 3, so its quorum then needs stores 2 and
    /// 3. But the replica on store 3 has since moved to store 4.
    #[tokio::test]
    async fn range_whose_replica_has_moved_away_is_reported_as_moved_and_not_as_lagging() {
        let observation = Cluster::simulated(&World::started(3)).observe().await.unwrap();
        let stopping = [NodeId(1)];
        let stores = LiveStores::new(&observation, &stopping);
        let listed = observation.ranges.known().unwrap().first().unwrap();
        let mut range = PendingRange { range: listed, target: None, behind: Vec::new() };

        let report = leader_reports_caught_up_stores(listed, [1, 2, 4]);
        let has_quorum = range.record(&report, &stores);
        assert!(!has_quorum, "of the listed stores, only store 2 would remain");

        // `Lag` counts each range without a quorum under one of three causes.
        let mut lag = Lag::default();
        lag.add(range);
        assert_eq!(lag.moved, 1, "the range counts as moved");
        assert_eq!(lag.leaderless.len(), 0, "the range has a leader");
        assert_eq!(lag.by_node.len(), 0, "no node lags");
    }
}

//! Invariants 15 and 16: an act rests on fresh liveness, and the guard acts in time.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use kwdb_scale::core::plan::Step;
use kwdb_scale::core::ports::{PortError, PortErrorKind};
use kwdb_scale::core::rows::{Answer, Query, RangeKind, Rows};
use kwdb_scale::{Address, NodeId};

use crate::nodes::Node;
use crate::probe::Probe;

const FEWEST_WITNESSES: usize = 2;
/// The promised 5 s, and the virtual time of the calls.
const FRESH_FOR: SignedDuration = SignedDuration::from_millis(5_500);
/// The promised 5 s, and the time for which a slow journal may delay the guard.
const GUARD_ACTS_WITHIN: SignedDuration = SignedDuration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct Timing {
    /// The last time at which each gateway has sent us liveness records while its own was unexpired.
    witnessed: BTreeMap<Address, Timestamp>,
    /// The last time at which a run began, a mark was set, or a recommission was sent to a healthy member.
    pub(crate) guarded_from: Option<Timestamp>,
}

impl Probe {
    /// Waits for one round trip. Concurrent queries wait together, as on a real link.
    pub(crate) async fn travel(&self) {
        for feature in &self.setup.features {
            let crate::action::Feature::Distance(milliseconds) = feature else { continue };
            let arrival = self.world.now() + Duration::from_millis(*milliseconds);
            // The simulator's own wait, for which its clock moves in small steps.
            self.world.wait_for_answer(arrival).await;
        }
    }

    pub(crate) async fn silence_canary(&self) -> Result<(), PortError> {
        let is_odd_minute = self.world.now().as_second() / 60 % 2 == 1;
        if !self.setup.has(crate::action::Feature::SilentCanary) || !is_odd_minute {
            return Ok(());
        }

        self.world.wait_for_answer(self.world.now() + Duration::from_secs(15)).await;
        Err(PortError::new(PortErrorKind::Deadline, "the test lets the canary hang"))
    }

    pub(crate) fn after_answer(&self, answer: &Answer) {
        let Rows::Liveness(rows) = &answer.rows else { return };
        let own = self.world.cluster().process(&answer.gateway).and_then(|process| process.node);

        let is_live =
            rows.iter().any(|row| Some(row.node_id) == own && row.expiration > Some(answer.server_time));
        if is_live {
            self.record().timing.witnessed.insert(answer.gateway.clone(), answer.server_time);
        }
    }

    pub(crate) fn must_have_fresh_witnesses(&self, what: &str) {
        let now = self.world.now();
        let is_fresh = |at: &&Timestamp| now.duration_since(**at) <= FRESH_FOR;
        let witnesses = self.record().timing.witnessed.values().filter(is_fresh).count();
        if witnesses < FEWEST_WITNESSES {
            self.fail(format!("15: {what} rests on the fresh liveness of {witnesses} members"));
        }
    }

    /// Fails if a member has been down for too long while ranges drop replicas for a mark of the running
    /// operation.
    pub(crate) fn check_guard(&self) {
        let now = self.world.now();
        let Some(guarded_from) = self.record().timing.guarded_from else { return };
        let able_from = guarded_from.max(self.record().network.hidden_until);
        if now.duration_since(able_from) <= GUARD_ACTS_WITHIN {
            return;
        }

        let Some(leaving) = self.guarded_nodes() else { return };
        let nodes = self.nodes();
        if !nodes.iter().any(|node| leaving.contains(&node.id) && node.is_leaving() && !node.is_cut_off) {
            return;
        }

        let Some(gateway) = nodes.iter().find(|node| node.is_member()) else { return };
        let Some((member, since)) = self.first_expired_member(gateway) else { return };
        if now.duration_since(since) > GUARD_ACTS_WITHIN && self.has_shrinking_range(gateway, &nodes) {
            self.fail(format!("16: {member} has been down since {since}, and {leaving:?} is still marked"));
        }
    }

    /// Returns the nodes whose mark the running operation has to guard.
    fn guarded_nodes(&self) -> Option<Vec<NodeId>> {
        let record = self.record();
        let operation = record.last_operation()?;
        let ledger = &operation.ledger;
        if ledger.ended.is_some() || ledger.cancel.is_some() || ledger.suspended.is_some() {
            return None;
        }

        let Some(Step::Mark { nodes } | Step::AwaitEmpty { nodes }) = operation.step() else { return None };
        Some(nodes.iter().copied().filter(|node| ledger.recommissionable().contains(node)).collect())
    }

    fn first_expired_member(&self, gateway: &Node) -> Option<(NodeId, Timestamp)> {
        let answer = self.world.cluster().rows(&gateway.host.address, &Query::Liveness).ok()?;
        let Rows::Liveness(rows) = answer.rows else { return None };

        let members = rows.iter().filter(|row| row.decommissioning == Some(false));
        members.filter_map(|row| Some((row.node_id, row.expiration?))).min_by_key(|(_, at)| *at)
    }

    /// The system's ranges have five replicas, and need three with fewer than five members.
    pub(crate) fn has_shrinking_range(&self, gateway: &Node, nodes: &[Node]) -> bool {
        let Ok(answer) = self.world.cluster().rows(&gateway.host.address, &Query::Ranges) else {
            return false;
        };
        let Rows::Ranges(ranges) = answer.rows else { return false };

        let members = nodes.iter().filter(|node| !node.is_marked).count();
        members < 5
            && ranges.iter().any(|range| range.kind == RangeKind::Relational && range.replicas.len() == 5)
    }
}

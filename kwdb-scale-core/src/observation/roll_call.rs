//! Decides which members a poll believes.
//!
//! A member that is cut off from its peers still answers us, from gossip that no longer changes. So a member
//! is a *witness* only if all of this holds:
//!
//! 1. It is live in its own answer.
//! 2. It and another such member see each other live, unless there is no other.
//! 3. It sees every member live that meets the first two conditions.
//!
//! Only witnesses confirm anything. Any other answer can still forbid an action.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;

use crate::observation::Reply;
use crate::rows::{LivenessRow, NodeRow, Query, Rows};
use crate::topology::{Address, Gateway, NodeId};

/// The queries that a member must answer to be a witness. It answers both from its gossip, without any range.
pub(crate) const QUERIES: [Query; 2] = [Query::Liveness, Query::Nodes];

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Role {
    Witness,
    /// It answers, but is not live, or has not heard from members that are.
    CutOff,
    Silent,
}

/// The state of a node, as one member sees it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Seen {
    epoch: Option<i64>,
    /// Its liveness is unexpired, and gossip has not missed it. Gossip is quicker: it takes 4 s.
    pub is_live: Option<bool>,
    /// Its liveness has expired. Gossip also misses a live node whose only peer is lost.
    pub has_expired: Option<bool>,
    pub is_marked: Option<bool>,
    /// It is draining or being upgraded.
    pub is_draining: bool,
}

type View = BTreeMap<NodeId, Seen>;

/// The members that a poll has asked, and what they have said about all nodes.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct RollCall {
    roles: BTreeMap<NodeId, Role>,
    views: BTreeMap<NodeId, View>,
}

impl RollCall {
    /// Gives each member that was asked its role. One that answers counts as cut off unless it is a witness.
    pub(crate) fn new(members: &[&Gateway], replies: &[Reply]) -> Self {
        let mut call = Self::default();
        for member in members {
            let own = Vec::from_iter(replies.iter().filter(|reply| reply.gateway == member.sql_address));
            if own.is_empty() {
                continue;
            }

            if let Some(view) = read_view(member.node, &own) {
                call.views.insert(member.node, view);
                call.roles.insert(member.node, Role::CutOff);
            } else {
                call.roles.insert(member.node, Role::Silent);
            }
        }

        for witness in find_witnesses(&call.views) {
            call.roles.insert(witness, Role::Witness);
        }
        call
    }

    pub(crate) fn role(&self, member: NodeId) -> Option<Role> {
        self.roles.get(&member).copied()
    }

    pub(crate) fn is_witness(&self, member: NodeId) -> bool {
        self.role(member) == Some(Role::Witness)
    }

    pub(crate) fn with_role(&self, role: Role) -> Vec<NodeId> {
        self.roles.keys().copied().filter(|member| self.role(*member) == Some(role)).collect()
    }

    pub(crate) fn count_witnesses(&self) -> usize {
        self.with_role(Role::Witness).len()
    }

    pub(crate) fn has_answered(&self, member: NodeId) -> bool {
        self.views.contains_key(&member)
    }

    /// Returns what the witnesses say about each node. Without a witness, returns what any member says.
    pub(crate) fn sightings(&self) -> impl Iterator<Item = (NodeId, &Seen)> {
        let has_witness = self.count_witnesses() > 0;
        let believed = self.views.iter().filter(move |(member, _)| !has_witness || self.is_witness(**member));
        believed.flat_map(|(_, view)| view).map(|(node, seen)| (*node, seen))
    }

    /// Returns the unmarked nodes that any of the [`sightings`](Self::sightings) shows as not live.
    pub(crate) fn down_members(&self) -> BTreeSet<NodeId> {
        let down =
            self.sightings().filter(|(_, seen)| seen.is_marked == Some(false) && seen.is_live == Some(false));
        down.map(|(node, _)| node).collect()
    }

    /// Returns `true` if one witness sees a node live, and another does not.
    pub(crate) fn do_witnesses_disagree(&self) -> bool {
        let down = self.down_members();
        self.sightings().any(|(node, seen)| seen.is_live == Some(true) && down.contains(&node))
    }

    /// Returns `true` if most members are witnesses, each of them sees `lost` alone down, and no answer sees
    /// it live. `others` are all members but `lost`.
    pub(crate) fn proves_sole_loss(&self, lost: NodeId, others: &BTreeSet<NodeId>) -> bool {
        let has_majority = 2 * self.count_witnesses() > others.len() + 1;

        let agrees = |(member, view): (&NodeId, &View)| {
            let has_expired = view.get(&lost).and_then(|seen| seen.has_expired);
            if !self.is_witness(*member) {
                return has_expired != Some(false);
            }

            let is_live = |node| view.get(node).is_some_and(|seen| seen.is_live == Some(true));
            has_expired == Some(true) && others.iter().all(is_live)
        };
        has_majority && self.views.iter().all(agrees)
    }

    /// Returns `true` unless the members that answer both times report the same nodes, epochs, liveness and
    /// marks.
    pub(crate) fn has_changed_since(&self, earlier: &Self) -> bool {
        let pairs = self.views.iter().filter_map(|(member, view)| Some((view, earlier.views.get(member)?)));
        let mut pairs = pairs.peekable();
        pairs.peek().is_none() || pairs.any(|(view, earlier_view)| view != earlier_view)
    }
}

pub(crate) fn asks<'a>(members: impl IntoIterator<Item = &'a Gateway>) -> Vec<(Address, Query)> {
    let mut asks = Vec::new();
    for member in members {
        asks.extend(QUERIES.map(|query| (member.sql_address.clone(), query)));
    }
    asks
}

/// Returns the members to believe. `views` has whom each member sees live.
///
/// A witness sees itself live. If several members do, a witness must also be connected (it and another see
/// each other live), and see all connected members live. For example, if 1 and 2 see each other live and 3
/// down, they are the witnesses, whatever 3 sees.
fn find_witnesses(views: &BTreeMap<NodeId, View>) -> Vec<NodeId> {
    let sees_live = |member: &NodeId, node: &NodeId| {
        views.get(member).and_then(|view| view.get(node)).is_some_and(|seen| seen.is_live == Some(true))
    };
    let live = Vec::from_iter(views.keys().copied().filter(|member| sees_live(member, member)));
    if live.len() < 2 {
        return live;
    }

    let has_partner = |member: &NodeId| {
        live.iter().any(|other| other != member && sees_live(member, other) && sees_live(other, member))
    };
    let connected = Vec::from_iter(live.iter().copied().filter(has_partner));
    let sees_all_connected = |member: &NodeId| connected.iter().all(|other| sees_live(member, other));
    connected.iter().copied().filter(sees_all_connected).collect()
}

/// Reads from the `replies` of `member` which nodes it sees live and marked. Returns `None` if they have no
/// liveness records.
fn read_view(member: NodeId, replies: &[&Reply]) -> Option<View> {
    let mut liveness = None;
    let mut gossip: &[NodeRow] = &[];
    for answer in replies.iter().filter_map(|reply| reply.result.as_ref().ok()) {
        match &answer.rows {
            Rows::Liveness(rows) => liveness = Some((rows, answer.server_time)),
            Rows::Nodes(rows) => gossip = rows,
            _ => {}
        }
    }

    let (rows, now) = liveness?;
    let mut view = View::from_iter(rows.iter().map(|row| (row.node_id, read_record(row, now))));
    // Gossip misses a node sooner than its liveness expires, so gossip overrides the record.
    for missed in gossip.iter().filter(|row| row.is_live == Some(false) && row.node_id != member) {
        view.entry(missed.node_id).and_modify(|seen| seen.is_live = Some(false));
    }
    Some(view)
}

/// Returns what a node's liveness record says about it at the server's time `now`.
fn read_record(row: &LivenessRow, now: Timestamp) -> Seen {
    Seen {
        epoch: row.epoch,
        is_live: row.expiration.map(|expiration| expiration > now),
        has_expired: row.expiration.map(|expiration| expiration <= now),
        is_marked: row.decommissioning,
        is_draining: row.draining == Some(true) || row.upgrading == Some(true),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a roll call in a cluster of five. Each entry is a member, and the nodes that it sees live.
    fn roll_call(views: &[(u32, &[u32])]) -> RollCall {
        let view = |live: &[u32]| {
            let seen = |node| Seen {
                epoch: None,
                is_live: Some(live.contains(&node)),
                has_expired: Some(!live.contains(&node)),
                is_marked: None,
                is_draining: false,
            };
            View::from_iter((1..=5).map(|node| (NodeId(node), seen(node))))
        };
        let views = views.iter().map(|(member, live)| (NodeId(*member), view(live))).collect();
        let roles = find_witnesses(&views).into_iter().map(|member| (member, Role::Witness)).collect();
        RollCall { roles, views }
    }

    fn witnesses(views: &[(u32, &[u32])]) -> Vec<u32> {
        roll_call(views).with_role(Role::Witness).iter().map(|member| member.0).collect()
    }

    const ALL_BUT_5: &[u32] = &[1, 2, 3, 4];

    fn proves_loss_of_5(views: &[(u32, &[u32])]) -> bool {
        let others = ALL_BUT_5.iter().copied().map(NodeId).collect();
        roll_call(views).proves_sole_loss(NodeId(5), &others)
    }

    #[test]
    fn proof_of_a_loss_needs_three_of_five_members() {
        // Each entry is a member, and the nodes that it sees live.
        assert!(proves_loss_of_5(&[(1, ALL_BUT_5), (2, ALL_BUT_5), (3, ALL_BUT_5)]));
        assert!(!proves_loss_of_5(&[(1, ALL_BUT_5), (2, ALL_BUT_5)]));
    }

    #[test]
    fn loss_is_not_proven_if_a_witness_sees_a_second_node_down() {
        // Each entry is a member, and the nodes that it sees live. Member 3 also sees node 4 down.
        assert!(!proves_loss_of_5(&[(1, ALL_BUT_5), (2, ALL_BUT_5), (3, &[1, 2, 3])]));
    }

    #[test]
    fn member_that_is_no_witness_blocks_the_proof_only_if_it_sees_the_lost_node_live() {
        // Each entry is a member, and the nodes that it sees live. Member 4 does not see itself, so it is no
        // witness.
        assert!(proves_loss_of_5(&[(1, ALL_BUT_5), (2, ALL_BUT_5), (3, ALL_BUT_5), (4, &[])]));
        assert!(!proves_loss_of_5(&[(1, ALL_BUT_5), (2, ALL_BUT_5), (3, ALL_BUT_5), (4, &[5])]));
    }

    #[test]
    fn member_that_is_expired_in_its_own_answer_is_no_witness() {
        // Each entry is a member, and the nodes that it sees live. Member 1 never sees itself.
        assert_eq!(witnesses(&[(1, &[2, 3]), (2, &[1, 2, 3]), (3, &[1, 2, 3])]), [2, 3]);
        assert_eq!(witnesses(&[(1, &[2, 3]), (2, &[2, 3])]), [2]);
        assert!(witnesses(&[(1, &[])]).is_empty());
    }

    #[test]
    fn member_that_has_lost_touch_with_a_live_one_is_no_witness() {
        // Each entry is a member, and the nodes that it sees live. Member 1 misses member 2, although 2 and 3
        // see each other, so only those two are believed.
        assert_eq!(witnesses(&[(1, &[1, 3]), (2, &[1, 2, 3]), (3, &[1, 2, 3])]), [2, 3]);
    }

    /// Member 1 sees all three live, but 2 and 3 see it down, so it is not believed. They still are: a
    /// witness need not see a member that nobody else sees.
    #[test]
    fn member_that_the_others_see_expired_is_no_witness_and_discredits_none() {
        // Each entry is a member, and the nodes that it sees live.
        assert_eq!(witnesses(&[(1, &[1, 2, 3]), (2, &[2, 3]), (3, &[2, 3])]), [2, 3]);
    }

    #[test]
    fn neither_of_two_members_that_contradict_each_other_is_a_witness() {
        // Member 1 sees only itself live, and member 2 sees both. A member is believed only if it and another
        // see each other live, so neither is.
        assert!(witnesses(&[(1, &[1]), (2, &[1, 2])]).is_empty());
    }
}

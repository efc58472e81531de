//! Reads the progress of Raft followers from the `Status/Ranges` call of their leader.

use std::time::Duration;

use kwdb_scale_core::ports::{PortError, RaftProgress};
use kwdb_scale_core::topology::{Address, RangeId, StoreId};

use crate::client::AdminRpc;
use crate::messages::{RANGES, RaftState, RangeInfo, RangesRequest, RangesResponse, ReplicaDescriptor};

impl AdminRpc {
    /// Asks `node` how far the replicas of `ranges` have caught up. Omits the ranges whose leader is not on
    /// that node.
    pub(crate) async fn led_ranges(
        &self,
        node: &Address,
        ranges: &[RangeId],
        deadline: Duration,
    ) -> Result<Vec<RaftProgress>, PortError> {
        let range_ids: Vec<i64> = ranges.iter().filter_map(|range| range.0.try_into().ok()).collect();
        // The server would take an empty list to mean all ranges.
        if range_ids.is_empty() {
            return Ok(Vec::new());
        }

        // `local` stands for the node that receives the request.
        let request = RangesRequest { node_id: "local".to_owned(), range_ids };
        let response: RangesResponse = self.call(node, RANGES, &request, deadline).await?;
        Ok(response.ranges.iter().filter_map(leader_progress).collect())
    }
}

/// Returns the index of the last write that each replica of the range has acknowledged. Only the leader knows
/// that, so the result is `None` if `replica` is not the leader.
fn leader_progress(replica: &RangeInfo) -> Option<RaftProgress> {
    let raft = &replica.raft_state;
    if raft.state != "StateLeader" {
        return None;
    }

    let descriptor = &replica.state.state.desc;
    let range = RangeId(descriptor.range_id.try_into().ok()?);
    let matched = descriptor.replicas.iter().filter_map(|peer| matched_index(raft, peer)).collect();
    Some(RaftProgress::new(range, raft.hard_state.term, raft.hard_state.commit, matched))
}

/// Returns the store of `peer`, and the index of the last log entry that it has acknowledged to the leader.
fn matched_index(raft: &RaftState, peer: &ReplicaDescriptor) -> Option<(StoreId, u64)> {
    let store = StoreId(peer.store_id.try_into().ok()?);
    let progress = raft.progress.get(&peer.replica_id.try_into().ok()?)?;
    Some((store, progress.matched))
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    /// A reply of node 2 of KWDB V3.2.1, while node 3 was down. Node 2 follows range 1 and leads range 71, in
    /// which stores 2 and 3 have the replica ids 3 and 2.
    const RECORDED: &[u8] = include_bytes!("../tests/data/ranges.pb");

    #[test]
    fn a_real_reply_gives_the_progress_of_each_store_in_the_led_ranges() {
        let response = RangesResponse::decode(RECORDED).unwrap();
        assert_eq!(response.ranges.len(), 2, "the node follows range 1 and leads range 71");

        let led: Vec<RaftProgress> = response.ranges.iter().filter_map(leader_progress).collect();

        let term = 6;
        let commit_index = 13;
        // Store 3 was down, and has acknowledged no write.
        let matched = [(StoreId(1), commit_index), (StoreId(2), commit_index), (StoreId(3), 0)];
        assert_eq!(led, [RaftProgress::new(RangeId(71), term, commit_index, matched.into())]);
    }
}

//! Encodes the replies to `Status/Ranges`.

use kwdb_scale_core::ports::RaftProgress;
use kwdb_scale_core::topology::RangeId;
use kwdb_scale_rpc::messages::{HardState, Progress, RaftState, ReplicaDescriptor, StoredRange};

/// The bytes of the fields that the model lacks, such as statistics and past leases. Whole entries of
/// V3.2.1 had 480 to 880 bytes. This leaves room for longer keys and more leases.
const OTHER_FIELDS: usize = 1200;

/// A `RangesResponse` of the real size.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Replicas {
    #[prost(message, repeated, tag = "1")]
    ranges: Vec<Replica>,
}

/// A `RangeInfo` of the real size.
#[derive(Clone, PartialEq, prost::Message)]
struct Replica {
    #[prost(message, required, tag = "2")]
    raft_state: RaftState,
    #[prost(message, required, tag = "4")]
    state: StoredRange,
    #[prost(bytes = "vec", tag = "100")]
    padding: Vec<u8>,
}

impl Replicas {
    pub(super) fn new(replicas: Vec<(RangeId, Option<RaftProgress>)>) -> Self {
        Self { ranges: replicas.into_iter().map(|(range, progress)| Replica::new(range, progress)).collect() }
    }
}

impl Replica {
    /// Describes a replica: a leader if it has `progress`, or else a follower. Padding gives it the size of a
    /// real entry.
    fn new(range: RangeId, progress: Option<RaftProgress>) -> Self {
        let mut replica = Self { padding: vec![0; OTHER_FIELDS], ..Self::default() };
        let raft = &mut replica.raft_state;
        let descriptor = &mut replica.state.state.desc;
        descriptor.range_id = range.0.cast_signed();

        let Some(progress) = progress else {
            raft.state = "StateFollower".to_owned();
            return replica;
        };

        raft.state = "StateLeader".to_owned();
        raft.hard_state = HardState { term: progress.term, commit: progress.commit };
        for (id, (store, matched)) in (1_u16..).zip(progress.matched) {
            descriptor
                .replicas
                .push(ReplicaDescriptor { store_id: store.0.cast_signed(), replica_id: id.into() });
            raft.progress.insert(id.into(), Progress { matched });
        }
        replica
    }
}

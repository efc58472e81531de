//! The messages of `kwbase.server.serverpb.Admin` and `Status`, transcribed from
//! `server/serverpb/admin.proto` and `status.proto` (V2.2.2 to V3.2.1). Only the methods and fields in use
//! are included. The simulated cluster uses them too.

use std::collections::BTreeMap;

/// The name of the admin service.
pub const SERVICE: &str = "kwbase.server.serverpb.Admin";

/// Path of `Cluster`.
pub const CLUSTER: &str = "/kwbase.server.serverpb.Admin/Cluster";
/// Path of `Decommission`.
pub const DECOMMISSION: &str = "/kwbase.server.serverpb.Admin/Decommission";
/// Path of `DecommissionStatus`.
pub const DECOMMISSION_STATUS: &str = "/kwbase.server.serverpb.Admin/DecommissionStatus";
/// Path of `Drain`.
pub const DRAIN: &str = "/kwbase.server.serverpb.Admin/Drain";
/// Path of `Health`.
pub const HEALTH: &str = "/kwbase.server.serverpb.Admin/Health";
/// Path of `EnqueueRange`.
pub const ENQUEUE_RANGE: &str = "/kwbase.server.serverpb.Admin/EnqueueRange";
/// Path of `Ranges`, which belongs to the status service.
pub const RANGES: &str = "/kwbase.server.serverpb.Status/Ranges";

/// Asks a node which cluster it belongs to.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ClusterRequest {}

/// The response to `Cluster`. A node that has not joined answers `UNAVAILABLE` instead.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ClusterResponse {
    /// The id, as SQL prints it.
    #[prost(string, tag = "1")]
    pub cluster_id: String,
}

/// Sets or clears the decommissioning bit.
#[derive(Clone, PartialEq, prost::Message)]
pub struct DecommissionRequest {
    /// The nodes. An empty list means the recipient itself, so the client never sends one.
    #[prost(int32, repeated, tag = "1")]
    pub node_ids: Vec<i32>,
    /// The new value of the bit.
    #[prost(bool, tag = "2")]
    pub decommissioning: bool,
}

/// Requests the decommissioning status of nodes.
#[derive(Clone, PartialEq, prost::Message)]
pub struct DecommissionStatusRequest {
    /// The nodes. An empty list means all nodes.
    #[prost(int32, repeated, tag = "1")]
    pub node_ids: Vec<i32>,
}

/// The response to both `Decommission` and `DecommissionStatus`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct DecommissionStatusResponse {
    /// One entry per node.
    #[prost(message, repeated, tag = "2")]
    pub status: Vec<NodeStatus>,
}

/// `DecommissionStatusResponse.Status`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct NodeStatus {
    /// The node.
    #[prost(int32, tag = "1")]
    pub node_id: i32,
    /// `true` if the node is live.
    #[prost(bool, tag = "2")]
    pub is_live: bool,
    /// Number of replicas on the node, counted by a scan of the meta ranges.
    #[prost(int64, tag = "3")]
    pub replica_count: i64,
    /// The decommissioning bit.
    #[prost(bool, tag = "4")]
    pub decommissioning: bool,
    /// The draining bit.
    #[prost(bool, tag = "5")]
    pub draining: bool,
}

/// Drains or shuts down a node. With neither flag set, only queries the drain status.
#[derive(Clone, PartialEq, prost::Message)]
pub struct DrainRequest {
    /// Shuts the process down.
    #[prost(bool, tag = "3")]
    pub shutdown: bool,
    /// Drains the node.
    #[prost(bool, tag = "4")]
    pub do_drain: bool,
}

/// The progress of a drain.
#[derive(Clone, PartialEq, prost::Message)]
pub struct DrainResponse {
    /// `[0, 1]` if the node is draining. Kept for 19.x clients.
    #[prost(int32, repeated, tag = "1")]
    pub deprecated_drain_status: Vec<i32>,
    /// `true` if the node is draining.
    #[prost(bool, tag = "2")]
    pub is_draining: bool,
    /// Amount of work left when the call began. Zero means drained.
    #[prost(uint64, tag = "3")]
    pub drain_remaining_indicator: u64,
    /// The remaining work as text.
    #[prost(string, tag = "4")]
    pub drain_remaining_description: String,
}

/// Checks that a node is up, or that it is ready.
#[derive(Clone, PartialEq, prost::Message)]
pub struct HealthRequest {
    /// Also requires the node to accept clients.
    #[prost(bool, tag = "1")]
    pub ready: bool,
}

/// The response of a healthy node. An unhealthy one returns an error.
#[derive(Clone, PartialEq, prost::Message)]
pub struct HealthResponse {}

/// Runs a range through a queue of its replica's store.
#[derive(Clone, PartialEq, prost::Message)]
pub struct EnqueueRangeRequest {
    /// The node. Zero means every node.
    #[prost(int32, tag = "1")]
    pub node_id: i32,
    /// The queue.
    #[prost(string, tag = "2")]
    pub queue: String,
    /// The range.
    #[prost(int32, tag = "3")]
    pub range_id: i32,
    /// Processes the range without first checking whether the queue has work for it.
    #[prost(bool, tag = "4")]
    pub skip_should_queue: bool,
}

/// The response to `EnqueueRange`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct EnqueueRangeResponse {
    /// One entry per node.
    #[prost(message, repeated, tag = "1")]
    pub details: Vec<EnqueueDetails>,
}

/// `EnqueueRangeResponse.Details`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct EnqueueDetails {
    /// The node, or zero for an error that concerns the whole call.
    #[prost(int32, tag = "1")]
    pub node_id: i32,
    /// The trace of the run.
    #[prost(message, repeated, tag = "2")]
    pub events: Vec<TraceEvent>,
    /// The error message, or empty on success.
    #[prost(string, tag = "3")]
    pub error: String,
}

/// One line of a trace.
#[derive(Clone, PartialEq, prost::Message)]
pub struct TraceEvent {
    /// The time of the event.
    #[prost(message, optional, tag = "1")]
    pub time: Option<Timestamp>,
    /// The text of the event.
    #[prost(string, tag = "2")]
    pub message: String,
}

/// `google.protobuf.Timestamp`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Timestamp {
    /// Seconds since the epoch.
    #[prost(int64, tag = "1")]
    pub seconds: i64,
    /// Nanoseconds within the second.
    #[prost(int32, tag = "2")]
    pub nanos: i32,
}

/// Requests the state of the replicas on a node.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RangesRequest {
    /// The id of the node, or `local` for the recipient.
    #[prost(string, tag = "1")]
    pub node_id: String,
    /// The ranges. An empty list means all, so the client never sends one.
    #[prost(int64, repeated, tag = "2")]
    pub range_ids: Vec<i64>,
}

/// The response to `Ranges`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RangesResponse {
    /// One entry for each requested range of which the node has a replica.
    #[prost(message, repeated, tag = "1")]
    pub ranges: Vec<RangeInfo>,
}

/// The state of one replica.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RangeInfo {
    /// The state of its Raft group.
    #[prost(message, required, tag = "2")]
    pub raft_state: RaftState,
    /// Its stored state.
    #[prost(message, required, tag = "4")]
    pub state: StoredRange,
}

/// A replica's view of its Raft group.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RaftState {
    /// The term and the commit index.
    #[prost(message, required, tag = "2")]
    pub hard_state: HardState,
    /// Its role, such as `StateLeader`, `StateFollower` or `StateDormant`.
    #[prost(string, tag = "4")]
    pub state: String,
    /// The progress of each replica, by replica id. Only a leader has it.
    #[prost(btree_map = "uint64, message", tag = "6")]
    pub progress: BTreeMap<u64, Progress>,
}

/// `raftpb.HardState`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct HardState {
    /// The term.
    #[prost(uint64, tag = "1")]
    pub term: u64,
    /// The index of the last committed entry.
    #[prost(uint64, tag = "3")]
    pub commit: u64,
}

/// `RaftState.Progress`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Progress {
    /// The index of the last entry that the replica has acknowledged.
    #[prost(uint64, tag = "1")]
    pub matched: u64,
}

/// `storagepb.RangeInfo`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct StoredRange {
    /// The replicated state.
    #[prost(message, required, tag = "1")]
    pub state: ReplicaState,
}

/// `storagepb.ReplicaState`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ReplicaState {
    /// The descriptor of the range.
    #[prost(message, required, tag = "3")]
    pub desc: RangeDescriptor,
}

/// `roachpb.RangeDescriptor`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RangeDescriptor {
    /// The range.
    #[prost(int64, tag = "1")]
    pub range_id: i64,
    /// Its voters and learners.
    #[prost(message, repeated, tag = "4")]
    pub replicas: Vec<ReplicaDescriptor>,
}

/// `roachpb.ReplicaDescriptor`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ReplicaDescriptor {
    /// The store.
    #[prost(int32, tag = "2")]
    pub store_id: i32,
    /// The id by which Raft knows the replica.
    #[prost(int32, tag = "3")]
    pub replica_id: i32,
}

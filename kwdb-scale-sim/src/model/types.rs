//! The model's input, output and error types, apart from rows.

use std::fmt;

use jiff::Timestamp;
use kwdb_scale_core::rows::RangeKind;
use kwdb_scale_core::topology::{Address, Locality, NodeId, StartMode};

use super::Security;

/// A `kwbase start` of the model.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeStart {
    /// Listening and advertised RPC address.
    pub address: Address,
    /// SQL address; the RPC address when `None`.
    pub sql_address: Option<Address>,
    /// HTTP address.
    pub http_address: Option<Address>,
    /// `--locality`; `region=NODE<id>` when `None`.
    pub locality: Option<Locality>,
    /// The sub-command.
    pub mode: StartMode,
    /// `--join`.
    pub join: Vec<Address>,
    /// One key per `--store`, unique in the whole model (such as `n1:/data/n1`). Reusing a key restarts the
    /// node on its old data, with its old identity.
    pub stores: Vec<String>,
    /// Build tag; the configuration's when `None`.
    pub build: Option<String>,
    /// `--insecure`, or the CA of the node's certificates.
    pub security: Security,
}

impl NodeStart {
    /// A multi-replica, insecure node with one store named after its address.
    pub fn new(address: impl Into<Address>, join: Vec<Address>) -> Self {
        let address = address.into();
        Self {
            sql_address: None,
            http_address: None,
            locality: None,
            mode: StartMode::MultiReplica,
            join,
            stores: vec![format!("store-of-{address}")],
            build: None,
            security: Security::Insecure,
            address,
        }
    }
}

/// A process that was started. [`Cluster::process`](super::Cluster::process) shows if it has joined.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct StartReply {
    /// Number of the process. Numbers are never reused.
    pub process: u64,
    /// Time at which `start --background` returns: at most two seconds after the start, even if the node has
    /// not joined.
    pub ready_at: Timestamp,
}

/// The reason why a process exited before it was ready.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum StartError {
    /// Something listens at the address already.
    AddressInUse(Address),
    /// No store was given.
    NoStore,
    /// Another running process uses the store.
    StoreInUse(String),
    /// The stores belong to different nodes, or some of the node's earlier stores are missing.
    StoresDisagree,
    /// The store holds data of a node, and the file `kwbase.start_mode` is missing.
    NoStartMode,
    /// The store holds data of a node that ran with another sub-command.
    StartMode {
        /// The sub-command used.
        is: StartMode,
        /// The sub-command that the store's data requires.
        should: StartMode,
    },
    /// `start` without `--join` would create a second cluster, which the model does not support.
    SecondCluster,
    /// `start-single-node` with `--join`.
    JoinSingleNode,
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AddressInUse(address) => write!(
                f,
                "ERROR: consider changing the port via --listen-addr: listen tcp {address}: bind: address already in use"
            ),
            Self::NoStore => f.write_str("ERROR: no store specified"),
            Self::StoreInUse(store) => {
                write!(f, "ERROR: failed to create engines: could not lock {store}/LOCK")
            }
            Self::StoresDisagree => f.write_str("ERROR: unexpected set of stores in the given directories"),
            Self::NoStartMode => f.write_str("ERROR: cluster start mode file does not exist"),
            Self::StartMode { is, should } => {
                write!(f, "ERROR: check start mode failed! Node start mode is {is}, should be {should}")
            }
            Self::SecondCluster => {
                f.write_str("ERROR: a start without --join would initialise a second cluster")
            }
            Self::JoinSingleNode => f.write_str(
                "ERROR: cannot use --join with 'kaiwudb start-single-node', use 'kaiwudb start' or 'kaiwudb start-single-replica' instead.",
            ),
        }
    }
}

impl std::error::Error for StartError {}

/// The state of a process.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Phase {
    /// It listens and has not tried to join yet.
    Booting,
    /// It keeps trying to join, or waits for `init`.
    Waiting,
    /// It has joined and serves as a node.
    Serving,
    /// It is draining or drained, and refuses new clients. It is still a live node.
    Draining,
    /// It has exited.
    Exited {
        /// Exit code; 137 stands for SIGKILL.
        code: i32,
        /// Its final output.
        message: String,
    },
}

/// A process as seen from its own machine.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ProcessView {
    /// Number of the process.
    pub process: u64,
    /// Its state.
    pub phase: Phase,
    /// Its node id, once it has one.
    pub node: Option<NodeId>,
    /// Its RPC address.
    pub address: Address,
    /// Its SQL address.
    pub sql_address: Address,
    /// Its HTTP address.
    pub http_address: Option<Address>,
    /// Its sub-command.
    pub mode: StartMode,
    /// Its build tag.
    pub build: String,
    /// Its security.
    pub security: Security,
    /// How it became a node, in the words of its log: `initialized new cluster`, `initialized new node,
    /// joined pre-existing cluster` or `restarted pre-existing node`. Empty until then.
    pub status: &'static str,
    /// True if it is frozen, as by SIGSTOP: it accepts connections but never replies.
    pub frozen: bool,
}

/// An error from a query.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum QueryError {
    /// Nothing listens there.
    Unreachable,
    /// The connection is accepted but gets no reply. The node is not initialised, has not joined or is
    /// frozen, or the system ranges have lost their quorum.
    Hang,
    /// SQLSTATE 57P01, `server is not accepting clients`: the node is drained.
    NotAccepting,
    /// SQLSTATE 42P01: this release lacks the table.
    NoSuchTable,
    /// SQLSTATE 42601: this release lacks the statement.
    Syntax,
    /// SQLSTATE 42883: this release lacks the function.
    NoSuchFunction,
    /// SQLSTATE XXUUU: a node whose rows are to be counted is down, or has no such replica.
    NoReplica,
}

impl fmt::Display for QueryError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unreachable => "connection refused",
            Self::Hang => "no answer",
            Self::NotAccepting => "server is not accepting clients",
            Self::NoSuchTable => "relation does not exist",
            Self::Syntax => "syntax error",
            Self::NoSuchFunction => "unknown function",
            Self::NoReplica => "node have no replica of this range",
        })
    }
}

impl std::error::Error for QueryError {}

/// An error from a call of the admin service.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum RpcError {
    /// Nothing listens there.
    Unreachable,
    /// The call gets no reply.
    Hang,
    /// The node waits for `init` or to join.
    WaitingForInit,
    /// The id is not in the liveness table. Changes to earlier ids in the list remain in effect.
    UnknownNode {
        /// The id.
        id: NodeId,
        /// True for a decommission call, false for a recommission.
        mark: bool,
    },
    /// Single-replica clusters do not decommission.
    SingleReplica,
    /// A node of the cluster is being upgraded.
    Upgrading,
    /// `init` on a cluster that is initialised.
    AlreadyInitialised,
    /// The gateway knows no node of that id.
    NoDescriptor(NodeId),
    /// The gateway cannot reach the node at that address.
    CannotDial(Address),
}

impl fmt::Display for RpcError {
    /// The description of the gRPC status.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreachable => f.write_str("connection refused"),
            Self::Hang => f.write_str("context deadline exceeded"),
            Self::WaitingForInit => {
                f.write_str("node waiting for init; /kwbase.server.serverpb.Admin not available")
            }
            Self::UnknownNode { id, mark } => {
                write!(f, "during liveness update {} -> {mark}: node not in the liveness table", id.0)
            }
            Self::SingleReplica => f.write_str("node cannot be decommissioned in mpp mode"),
            Self::Upgrading => f.write_str("can not run node decommission when cluster has node UPGRADING"),
            Self::AlreadyInitialised => f.write_str("cluster has already been initialized"),
            Self::NoDescriptor(id) => write!(f, "unable to look up descriptor for n{}", id.0),
            Self::CannotDial(address) => write!(
                f,
                "initial connection heartbeat failed: rpc error: code = Unavailable desc = all SubConns are in \
                 TransientFailure, latest connection error: connection error: desc = \"transport: Error while dialing \
                 dial tcp {address}: connect: connection refused\""
            ),
        }
    }
}

impl std::error::Error for RpcError {}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum MarkChange {
    Decommission,
    Recommission,
}

/// The response of the HTTP health endpoint.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Health {
    /// 200.
    Ok,
    /// 503 with this message.
    NotReady(&'static str),
}

/// Specification of a table to create.
#[derive(Clone, Debug, PartialEq)]
pub struct TableSpec {
    /// Name of the database, which is created if necessary.
    pub database: String,
    /// Table.
    pub table: String,
    /// Relational or time-series.
    pub kind: RangeKind,
    /// Number of ranges, at least one. For a partitioned table, the number in each partition.
    pub ranges: u32,
    /// Bytes in each range.
    pub bytes_per_range: u64,
    /// Partition names; each gets its own ranges.
    pub partitions: Vec<String>,
    /// True if the partitions are defined by hash points. Constraints that no available store meets are then
    /// ignored (V3.0.0).
    pub hash_points: bool,
}

impl TableSpec {
    /// A relational table of small ranges.
    pub fn new(database: &str, table: &str, ranges: u32) -> Self {
        Self {
            database: database.to_owned(),
            table: table.to_owned(),
            kind: RangeKind::Relational,
            ranges,
            bytes_per_range: 1 << 20,
            partitions: Vec::new(),
            hash_points: false,
        }
    }
}

/// The object that a zone configuration applies to.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum ZoneTarget {
    /// `RANGE default`, `meta`, `system`, `liveness`.
    Range(String),
    /// `DATABASE name`.
    Database(String),
    /// `TABLE database.public.table`.
    Table {
        /// Database.
        database: String,
        /// Table.
        table: String,
    },
    /// `PARTITION name OF TABLE database.public.table`.
    Partition {
        /// Database.
        database: String,
        /// Table.
        table: String,
        /// Partition.
        partition: String,
    },
}

/// An error from a statement that changes the schema, zones or settings.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct SqlRefusal {
    /// SQLSTATE.
    pub code: &'static str,
    /// Message.
    pub message: String,
}

impl fmt::Display for SqlRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for SqlRefusal {}

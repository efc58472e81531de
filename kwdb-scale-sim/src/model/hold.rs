//! The points at which a test can hold the cluster.

use kwdb_scale_core::topology::NodeId;
use serde::{Deserialize, Serialize};

/// What the cluster does not do while it is held.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum Gate {
    /// Replace a replica of this marked or dead node.
    CopyFrom(NodeId),
    /// Copy a replica to this node.
    CopyTo(NodeId),
    /// Drop a replica that needs no replacement.
    Shrink,
    /// Let a new node join.
    Join,
    /// Mark a node as decommissioning.
    Mark,
    /// Drain a node.
    Drain,
    /// End a process that was told to stop.
    Exit,
    /// Write missing rows.
    Rewrite,
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) struct Hold {
    pub(crate) gate: Gate,
    pub(crate) passes_left: u32,
    pub(crate) is_reached: bool,
}

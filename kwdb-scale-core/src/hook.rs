//! Hooks: the moments of an operation at which its caller acts, for example to update a load balancer.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::topology::{Address, HostName, NodeId};

/// A moment at which the caller acts.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Hook {
    /// A node has joined, or is a member again after an undo or a recommission.
    Joined,
    /// A node is empty, and has not been drained or stopped. For a dead node: it has been marked.
    Leaving,
    /// A node is removed.
    Removed,
}

impl fmt::Display for Hook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Joined => "joined",
            Self::Leaving => "leaving",
            Self::Removed => "removed",
        })
    }
}

/// The node for which a hook runs.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct HookNode {
    /// Its id.
    pub id: NodeId,
    /// Its host, or `None` for a leaving node whose host is not configured.
    pub host: Option<HostName>,
    /// Its RPC address.
    pub address: Address,
    /// Its SQL address, or `None` if its host is not configured.
    pub sql_address: Option<Address>,
    /// `true` if it is removed because its machine is lost.
    pub is_gone: bool,
}

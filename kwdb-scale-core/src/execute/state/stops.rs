//! The leaving nodes whose stop has begun in this run.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;

use crate::topology::{HostName, NodeId};

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct Stops {
    begun: BTreeSet<NodeId>,
    down: BTreeMap<NodeId, Down>,
    to_inspect: Option<HostName>,
}

/// A node that was sent a stop command, or is down. Only `steps::leaving_nodes::down` writes it.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct Down {
    /// Start time of its process before the stop, as the remaining members report it.
    pub started_at: Option<Timestamp>,
    /// Its stop command succeeded in this run.
    pub is_told: bool,
    /// Time since which its host has continuously reported that the process has exited.
    pub ended_since: Option<Timestamp>,
    /// Time since which its liveness has also been expired.
    pub expired_since: Option<Timestamp>,
    /// It was seen running again after that.
    pub is_back: bool,
}

impl Stops {
    /// Notes that a node's `leaving` hook, drain or stop begins. A suspension lets only such nodes finish.
    pub(in crate::execute) fn begin(&mut self, node: NodeId) {
        self.begun.insert(node);
    }

    pub(in crate::execute) fn has_begun(&self, node: NodeId) -> bool {
        self.begun.contains(&node)
    }

    pub(in crate::execute) fn track(&mut self, node: NodeId) -> &mut Down {
        self.down.entry(node).or_default()
    }

    pub(in crate::execute) fn tracked(&self, node: NodeId) -> Option<&Down> {
        self.down.get(&node)
    }

    /// Makes the next poll inspect the host of a stopped node, and returns `true`. The second call for that
    /// host, which follows that poll, clears the request and returns `false`.
    pub(in crate::execute) fn request_inspection(&mut self, host: &HostName) -> bool {
        self.to_inspect = (self.to_inspect.as_ref() != Some(host)).then(|| host.clone());
        self.to_inspect.is_some()
    }

    pub(in crate::execute) fn host_to_inspect(&self) -> Option<HostName> {
        self.to_inspect.clone()
    }
}

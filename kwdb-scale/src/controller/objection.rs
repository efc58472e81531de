//! The reasons for which a controller leaves a fence to a person.

use std::fmt;

use kwdb_scale_core::assess::Finding;
use kwdb_scale_core::topology::NodeId;
use serde::{Deserialize, Serialize};

/// The reason for an [`Alert::NotFenced`](super::Alert::NotFenced). `Display` also says how to have the node
/// replaced.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Objection {
    /// This live node runs on the same machine.
    LiveNode(NodeId),
    /// The controller itself runs on that machine.
    OwnMachine,
    /// A step of the repair runs on that machine, as this warning says.
    Needed(Box<Finding>),
    /// The node may still run, and the plan has this warning about zones, or about rows that only the node
    /// may have.
    Risky(Box<Finding>),
    /// The node may still run, and the machine of this other node was fenced in the last seven days.
    RecentFence(NodeId),
}

impl fmt::Display for Objection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const BY_HAND: &str = "to replace it, keep it from starting, and run kwscale plan replace --gone";
        const IF_RUNNING: &str = "to have it replaced, cut its power or kill its process, and follow any warning of kwscale status";

        match self {
            Self::LiveNode(node) => write!(f, "the live {node} runs on the same machine; {BY_HAND}"),
            Self::OwnMachine => write!(f, "the controller runs on that machine; {BY_HAND}"),
            Self::Needed(finding) => write!(f, "the plan says to {}; {BY_HAND}", finding.message),
            Self::Risky(finding) => {
                write!(f, "its node may still run, and the plan warns that {}; {IF_RUNNING}", finding.message)
            }
            Self::RecentFence(node) => {
                write!(
                    f,
                    "its node may still run, and {node} was fenced in the last seven days; {IF_RUNNING}"
                )
            }
        }
    }
}

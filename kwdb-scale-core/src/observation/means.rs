//! How nodes are marked and stopped.

use std::fmt;

use serde::{Deserialize, Serialize};

/// How nodes are marked and stopped (admin RPC or command line), and why.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Means {
    /// KWDB's admin RPC. Requests go directly to the nodes, so no host needs `kwbase`.
    AdminRpc {
        /// The reason for this choice, for display.
        why: String,
        /// `true` if nodes are still marked by commands on hosts, as `deploy.sh` requires.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        marks_on_hosts: bool,
    },
    /// Commands on hosts.
    CommandLine {
        /// The reason for this choice, for display.
        why: String,
        /// SHA-256 (64 lower-case hex digits) of the client certificate that a member rejected when the admin
        /// RPC was tried. A host with the same certificate cannot mark nodes.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        refused: Option<String>,
    },
}

impl Means {
    /// Returns `true` if marking nodes requires `kwbase` on the host of a remaining member or on a control
    /// host.
    pub fn marks_on_hosts(&self) -> bool {
        match self {
            Self::AdminRpc { marks_on_hosts, .. } => *marks_on_hosts,
            Self::CommandLine { .. } => true,
        }
    }
}

impl fmt::Display for Means {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AdminRpc { why, marks_on_hosts } => {
                let marks = if *marks_on_hosts { "; marks by commands on hosts" } else { "" };
                write!(f, "the admin RPC ({why}{marks})")
            }
            Self::CommandLine { why, .. } => write!(f, "the command line ({why})"),
        }
    }
}

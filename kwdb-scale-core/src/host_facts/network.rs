//! The addresses of a machine, and the results of connecting to ports.

use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::fact::Fact;
use crate::topology::{Address, HostName};

/// A network whose addresses all belong to the machine. Usually one address (`10.0.0.7`), sometimes a range
/// (`127.0.0.0/8`).
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
pub struct LocalNetwork {
    /// Its first address.
    pub ip: IpAddr,
    /// The length of the prefix in bits.
    pub prefix: u8,
}

impl LocalNetwork {
    /// Returns `true` if the network contains `ip`.
    pub fn holds(self, ip: IpAddr) -> bool {
        // The two addresses may differ only in the bits after the prefix.
        let host_bits = |width: u32| width.saturating_sub(u32::from(self.prefix));
        match (self.ip.to_canonical(), ip.to_canonical()) {
            (IpAddr::V4(network), IpAddr::V4(ip)) => {
                (network.to_bits() ^ ip.to_bits()).checked_shr(host_bits(32)).unwrap_or(0) == 0
            }
            (IpAddr::V6(network), IpAddr::V6(ip)) => {
                (network.to_bits() ^ ip.to_bits()).checked_shr(host_bits(128)).unwrap_or(0) == 0
            }
            _ => false,
        }
    }

    fn is_single_address(self) -> bool {
        self.prefix == if self.ip.is_ipv4() { 32 } else { 128 }
    }
}

impl fmt::Display for LocalNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_single_address() {
            write!(f, "{}", self.ip)
        } else {
            write!(f, "{}/{}", self.ip, self.prefix)
        }
    }
}

/// The result of connecting to an address.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum PortState {
    /// A connection was accepted.
    Open,
    /// It was refused: nothing listens.
    Closed,
    /// The attempt timed out, so the state is unknown.
    NoAnswer,
}

/// The service that listens at an address.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Service {
    /// Traffic between nodes, and SQL unless that has a separate address.
    Rpc,
    /// SQL at a separate address.
    Sql,
    /// Time-series data between nodes.
    Brpc,
}

impl std::fmt::Display for Service {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Rpc => "RPC",
            Self::Sql => "SQL",
            Self::Brpc => "brpc",
        })
    }
}

/// The result of an attempt to connect from a host to an address.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Reach {
    /// The host that connected.
    pub from: HostName,
    /// The target address.
    pub to: Address,
    /// The service at that address.
    pub service: Service,
    /// Open, closed (the connection was refused, so a route exists), or no response.
    pub state: Fact<PortState>,
}

//! The parts of a KWDB cluster: ids, addresses, localities, start modes and the class of a node.
//!
//! These types are plain data. A node is identified by its cluster id, node id and store ids, never by its
//! address: after a machine rejoins with a new store, two liveness rows share one address.

pub mod release;
pub mod version;

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::net::IpAddr;
use std::str::FromStr;

use serde::{Deserialize, Serialize, Serializer};

macro_rules! id {
    ($(#[$doc:meta])* $name:ident($inner:ty), $prefix:literal, $word:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
        #[serde(transparent)]
        pub struct $name(pub $inner);

        /// The alternate form, `{:#}`, has a whole word before the number.
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}{}", if f.alternate() { $word } else { $prefix }, self.0)
            }
        }

        impl From<$inner> for $name {
            fn from(value: $inner) -> Self {
                Self(value)
            }
        }
    };
}

id!(
    /// The id of a node, as `kwbase node status` shows it. Ids are assigned in the order of joining and never
    /// reused.
    NodeId(u32),
    "node ",
    "node "
);
id!(
    /// The id of a store. A node has one or more stores. The `replicas` column of
    /// `kwdb_internal.ranges_no_leases` holds *store* ids, which may differ from node ids.
    StoreId(u32),
    "s",
    "store "
);
id!(
    /// The id of a range.
    RangeId(u64),
    "r",
    "range "
);

impl FromStr for NodeId {
    type Err = std::num::ParseIntError;

    /// Accepts `4` and `n4`.
    fn from_str(s: &str) -> Result<Self, Self::Err> {
        s.strip_prefix('n').unwrap_or(s).parse().map(Self)
    }
}

macro_rules! text {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
        #[serde(transparent)]
        pub struct $name(String);

        impl $name {
            /// Wraps a string without changing it.
            pub fn new(text: impl Into<String>) -> Self {
                Self(text.into())
            }

            /// Returns the string.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl From<&str> for $name {
            fn from(text: &str) -> Self {
                Self::new(text)
            }
        }

        impl From<&String> for $name {
            fn from(text: &String) -> Self {
                Self::new(text)
            }
        }

        impl From<&Self> for $name {
            fn from(other: &Self) -> Self {
                other.clone()
            }
        }

        impl From<String> for $name {
            fn from(text: String) -> Self {
                Self(text)
            }
        }
    };
}

text!(
    /// The UUID that a cluster was given at `init` (`kwdb_internal.cluster_id()`).
    ClusterId
);
text!(
    /// The name of a machine or container in the caller's inventory. It need not be a DNS name.
    HostName
);
/// A `host:port` address, as nodes advertise it and as `--host` and `--join` take it.
///
/// Addresses are compared in normalized form: host names ignore case, IP addresses compare by value, and a
/// missing port means KWDB's default. The original text is kept for display.
#[derive(Clone, Deserialize)]
#[serde(from = "String")]
pub struct Address(
    String,
    /// The normalized form, if it differs from the text. Cached because addresses are compared often.
    Option<Box<str>>,
);

impl Address {
    fn normalized(&self) -> &str {
        let Self(text, normalized_if_different) = self;
        normalized_if_different.as_deref().unwrap_or(text.as_str())
    }
}

impl PartialEq for Address {
    fn eq(&self, other: &Self) -> bool {
        self.normalized() == other.normalized()
    }
}

impl Eq for Address {}

impl PartialOrd for Address {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Address {
    fn cmp(&self, other: &Self) -> Ordering {
        self.normalized().cmp(other.normalized())
    }
}

impl Hash for Address {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.normalized().hash(state);
    }
}

impl Serialize for Address {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Address").field(&self.0).finish()
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl From<&str> for Address {
    fn from(text: &str) -> Self {
        Self::new(text)
    }
}

impl From<String> for Address {
    fn from(text: String) -> Self {
        Self::new(text)
    }
}

impl Address {
    /// Creates an address, keeping the text as given.
    pub fn new(text: impl Into<String>) -> Self {
        let mut address = Self(text.into(), None);

        let (host, port) = with_port(&address);
        let normalized = format!("{host}:{port}");
        // The normalized form of `DB1` is `db1:26257`. The second field caches it if it differs from the
        // text.
        if normalized != address.as_str() {
            address.1 = Some(normalized.into());
        }
        address
    }

    /// Returns the text as given.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the part before the last colon, without the brackets around an IPv6 address.
    pub fn host(&self) -> &str {
        let host = self.as_str().rsplit_once(':').map_or(self.as_str(), |(h, _)| h);
        host.strip_prefix('[').and_then(|h| h.strip_suffix(']')).unwrap_or(host)
    }

    /// Returns the port after the last colon, or `None` if it is missing or not a number.
    pub fn port(&self) -> Option<u16> {
        self.as_str().rsplit_once(':').and_then(|(_, p)| p.parse().ok())
    }

    /// Returns the host as an IP address, or `None` if it is a name or is missing.
    pub(crate) fn ip(&self) -> Option<IpAddr> {
        // Without a port, the last colon of an IPv6 address is part of the host.
        let unbracketed = self.as_str().trim_start_matches('[').trim_end_matches(']');
        self.host().parse().or_else(|_| unbracketed.parse()).ok()
    }

    /// Returns `true` for a loopback IP address, and for `localhost`.
    pub(crate) fn is_loopback(&self) -> bool {
        let (host, _) = with_port(self);
        host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    }

    /// Returns the host in lower case, if only a lookup can tell which machine it means.
    pub(crate) fn dns_name(&self) -> Option<String> {
        let (host, _) = with_port(self);
        (!host.is_empty() && self.ip().is_none() && !self.is_loopback()).then_some(host)
    }
}

/// KWDB's default port for RPC and SQL.
pub const PORT: u16 = 26257;

/// Returns the normalized host (a lower-case name or a canonical IP address) and the port, which defaults to
/// [`PORT`].
pub(crate) fn with_port(address: &Address) -> (String, u16) {
    let host = if address.port().is_some() { address.host() } else { address.as_str().trim_end_matches(':') };
    let host = match address.ip() {
        Some(ip) => ip.to_canonical().to_string(),
        None => host.to_ascii_lowercase(),
    };
    (host, address.port().unwrap_or(PORT))
}

/// Returns `true` if `host` is empty or a wildcard such as `0.0.0.0`, which other machines cannot connect to.
pub(crate) fn is_wildcard_host(host: &str) -> bool {
    host.is_empty() || host.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_unspecified())
}

pub(crate) fn join_address(host: &str, port: u16) -> Address {
    if host.contains(':') {
        Address::new(format!("[{host}]:{port}"))
    } else {
        Address::new(format!("{host}:{port}"))
    }
}

/// Returns the address that a node advertises. Like KWDB, takes a missing host or port from the listen
/// address.
pub(crate) fn advertised(advertise: Option<&Address>, listen: Option<&Address>) -> Option<Address> {
    let host = advertise.and_then(explicit_host).or_else(|| listen.and_then(explicit_host))?;
    let port = advertise.and_then(Address::port).or_else(|| listen.and_then(Address::port));
    Some(join_address(&host, port.unwrap_or(PORT)))
}

/// Returns the normalized host, or `None` if the address has none, as in `:26257`.
pub(crate) fn explicit_host(address: &Address) -> Option<String> {
    let (host, _) = with_port(address);
    if host.is_empty() { None } else { Some(host) }
}

/// A remaining node through which queries and commands are sent.
#[derive(Clone, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub struct Gateway {
    /// The node.
    pub node: NodeId,
    /// Its RPC address (`--host`).
    pub address: Address,
    /// Its SQL address (equal to `address` unless `--sql-addr` was given).
    pub sql_address: Address,
    /// Its host in the caller's inventory, if known. Commands are run on that host.
    pub host: Option<HostName>,
}

impl fmt::Display for Gateway {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}", self.node, self.address)
    }
}

/// Formats node ids as `node 4` or `nodes 4, 5`.
pub fn format_node_ids(nodes: &[NodeId]) -> String {
    let list: Vec<String> = nodes.iter().map(|n| n.0.to_string()).collect();
    match list.as_slice() {
        [one] => format!("node {one}"),
        _ => format!("nodes {}", list.join(", ")),
    }
}

/// The ordered `key=value` tiers of a node's `--locality`.
///
/// A KWDB node always has one: without the flag it gets `region=NODE<id>`, so two nodes seldom share a
/// locality.
#[derive(Clone, Debug, Default, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(from = "String", into = "String")]
pub struct Locality {
    tiers: Vec<(String, String)>,
}

impl Locality {
    /// Returns the tiers, from the widest to the narrowest.
    pub fn tiers(&self) -> &[(String, String)] {
        &self.tiers
    }

    /// Returns `true` if the locality contains the tier `key=value`.
    pub fn has(&self, key: &str, value: &str) -> bool {
        self.tiers.iter().any(|(k, v)| k == key && v == value)
    }
}

impl From<String> for Locality {
    /// Parses `region=NODE1,zone=a`; a piece without `=` is kept as a key with an empty value.
    fn from(text: String) -> Self {
        let tiers = text
            .split(',')
            .map(str::trim)
            .filter(|piece| !piece.is_empty())
            .map(|piece| match piece.split_once('=') {
                Some((k, v)) => (k.trim().to_owned(), v.trim().to_owned()),
                None => (piece.to_owned(), String::new()),
            })
            .collect();
        Self { tiers }
    }
}

impl From<&str> for Locality {
    fn from(text: &str) -> Self {
        Self::from(text.to_owned())
    }
}

impl From<Locality> for String {
    fn from(locality: Locality) -> Self {
        locality.to_string()
    }
}

impl fmt::Display for Locality {
    /// Writes the locality as `--locality` takes it: `region=north,zone=a`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, (k, v)) in self.tiers.iter().enumerate() {
            if i > 0 {
                f.write_str(",")?;
            }
            if v.is_empty() { f.write_str(k)? } else { write!(f, "{k}={v}")? }
        }
        Ok(())
    }
}

/// The `kwbase` subcommand with which a node runs. All nodes of a cluster must use the same one.
#[derive(Clone, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(from = "String", into = "String")]
pub enum StartMode {
    /// `kwbase start`: each range has several replicas. The cluster can be scaled out and in.
    MultiReplica,
    /// `kwbase start-single-replica`: each user range has one replica. The cluster can be scaled out, but not
    /// in.
    SingleReplica,
    /// `kwbase start-single-node`: a single node, which cannot be scaled.
    SingleNode,
    /// A value that this library does not recognise. It is never treated as one of the other modes.
    Unknown(String),
}

impl StartMode {
    /// Returns the subcommand of `kwbase`, which is also the value of the column `start_mode`.
    pub fn as_str(&self) -> &str {
        match self {
            Self::MultiReplica => "start",
            Self::SingleReplica => "start-single-replica",
            Self::SingleNode => "start-single-node",
            Self::Unknown(other) => other,
        }
    }
}

impl From<String> for StartMode {
    fn from(text: String) -> Self {
        match text.as_str() {
            "start" => Self::MultiReplica,
            "start-single-replica" => Self::SingleReplica,
            "start-single-node" => Self::SingleNode,
            _ => Self::Unknown(text),
        }
    }
}

impl From<&str> for StartMode {
    fn from(text: &str) -> Self {
        Self::from(text.to_owned())
    }
}

impl From<StartMode> for String {
    fn from(mode: StartMode) -> Self {
        mode.as_str().to_owned()
    }
}

impl fmt::Display for StartMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The membership state of a node. KWDB stores only a `decommissioning` bit, so the class is derived.
///
/// The liveness rows of removed nodes stay for ever. Checks, counts and address look-ups ignore them.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeClass {
    /// The node is not marked as decommissioning, and its liveness record has not expired.
    Member,
    /// The node is marked, and is live or still has replicas according to the range descriptors.
    Leaving,
    /// The node is marked, its liveness record has expired, and no range descriptor lists one of its stores.
    Removed,
    /// The node is not marked, and its liveness record has expired: a member that is down.
    Dead,
    /// The class cannot be determined, for example for a marked node with an expired record if the ranges
    /// could not be read.
    Unknown,
}

impl fmt::Display for NodeClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Member => "member",
            Self::Leaving => "leaving",
            Self::Removed => "removed",
            Self::Dead => "dead",
            Self::Unknown => "unknown",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locality_round_trips() {
        let locality = Locality::from("region=NODE1,zone=a");
        assert!(locality.has("region", "NODE1"));
        assert!(!locality.has("region", "NODE2"));
        assert_eq!(locality.to_string(), "region=NODE1,zone=a");
    }

    #[test]
    fn splits_an_address_into_host_and_port() {
        assert_eq!(Address::new("[::1]:26257").host(), "::1");
        assert_eq!(Address::new("[::1]:26257").port(), Some(26257));
        assert_eq!(Address::new("h").port(), None);
    }

    #[test]
    fn addresses_compare_in_normalized_form() {
        let same = |a: &str, b: &str| {
            let a = Address::new(a);
            let b = Address::new(b);
            assert_eq!(a == b, a.cmp(&b).is_eq(), "`Eq` and `Ord` must agree");
            a == b
        };

        for (a, b) in [
            ("LocalHost:26257", "localhost:26257"),
            // 26257 is the default port.
            ("db1", "DB1:26257"),
            ("[0:0::1]:1", "[::1]:1"),
            ("[::ffff:10.0.0.8]:1", "10.0.0.8:1"),
        ] {
            assert!(same(a, b), "{a} {b}");
        }

        for (a, b) in
            [("10.0.0.1:1", "10.0.0.1:2"), ("10.0.0.1:1", "10.0.0.10:1"), ("localhost:1", "127.0.0.1:1")]
        {
            assert!(!same(a, b), "{a} {b}");
        }
    }

    #[test]
    fn address_is_displayed_as_it_was_written() {
        assert_eq!(Address::new("LocalHost:1").to_string(), "LocalHost:1");
    }

    #[test]
    fn unknown_start_mode_is_kept() {
        let mode: StartMode = serde_json::from_str(r#""start-other""#).unwrap();
        assert_eq!(mode, StartMode::Unknown("start-other".into()));
    }
}

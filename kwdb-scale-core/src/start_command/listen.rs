//! The addresses at which a node listens, with KWDB's defaults.

use super::Arguments;
use crate::topology::release::{Capabilities, Feature};
use crate::topology::version::Version;
use crate::topology::{Address, PORT, explicit_host, is_wildcard_host, join_address};

pub(crate) const HTTP_PORT: u16 = 8080;
const MYSQL_PORT: u16 = 3306;
pub(crate) const BRPC_ADDR: &str = ":27257";

/// The values of `--listen-addr`, `--sql-addr`, `--http-addr`, `--brpc-addr` and `--mysql-addr`, as far as they are given.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct ListenFlags {
    pub(crate) rpc: Option<Address>,
    pub(crate) sql: Option<Address>,
    pub(crate) http: Option<Address>,
    pub(crate) brpc: Option<Address>,
    pub(crate) mysql: Option<Address>,
    /// They come from the command of a unit or container, so the configuration cannot change them.
    pub(crate) are_of_unit: bool,
}

impl ListenFlags {
    /// Returns `None` if the command starts no node itself, or if a variable hides one of its addresses.
    pub(crate) fn of_unit(command: &[String]) -> Option<Self> {
        let arguments = Arguments::parse(command).without_old_flags();
        let values = super::LISTENERS.map(|flag| arguments.get(flag));

        let has_variable = values.iter().flatten().any(|value| value.contains(['$', '`']));
        if arguments.mode.is_none() || arguments.has_variables || has_variable {
            return None;
        }

        let address = |value: Option<&str>| value.map(|value| Address::new(value.escape_debug().to_string()));
        let [rpc, sql, http, brpc, mysql] = values.map(address);
        Some(Self { rpc, sql, http, brpc, mysql, are_of_unit: true })
    }

    pub(crate) fn rpc_port(&self) -> u16 {
        self.rpc.as_ref().and_then(Address::port).unwrap_or(PORT)
    }

    /// Returns the addresses of RPC, HTTP, brpc, a separate SQL port and a MySQL port, in that order. A wildcard becomes
    /// `127.0.0.1`, so that each can be probed from the host itself.
    pub(crate) fn probe_addresses(&self) -> Vec<Address> {
        self.listeners().iter().map(Listener::probe_address).collect()
    }

    /// Returns the specific IP addresses that the machine must have.
    pub(crate) fn bound_ip_addresses(&self) -> Vec<Address> {
        let given = [&self.rpc, &self.sql, &self.http, &self.brpc, &self.mysql].into_iter().flatten();
        given.filter(|address| address.ip().is_some_and(|ip| !ip.is_unspecified())).cloned().collect()
    }

    /// Returns one line for each pair of flags that need the same port, which would make the start fail.
    pub(crate) fn conflicts(&self, version: Option<Version>) -> Vec<String> {
        let mut listeners = self.listeners();
        listeners.retain(|listener| {
            listener.flag != "--brpc-addr" || Capabilities::of(version).has(Feature::BrpcAddr)
        });

        let mut conflicts = Vec::new();
        while let Some(last) = listeners.pop() {
            for earlier in listeners.iter().filter(|earlier| earlier.conflicts_with(&last)) {
                conflicts.push(format!("{} and {} have port {}", earlier.flag, last.flag, last.port));
            }
        }
        conflicts
    }

    /// A flag that names no host gets that of `--listen-addr`.
    fn listeners(&self) -> Vec<Listener> {
        let rpc_host = self.rpc.as_ref().and_then(explicit_host).unwrap_or_default();
        let listener = |flag, address: Option<&Address>, default_port| Listener {
            flag,
            host: address.and_then(explicit_host).unwrap_or_else(|| rpc_host.clone()),
            port: address.and_then(Address::port).unwrap_or(default_port),
        };

        // A valid brpc address always has a port, so the default of 0 is never used.
        let brpc = self.brpc.clone().unwrap_or_else(|| Address::new(BRPC_ADDR));
        let mut listeners = vec![
            listener("--listen-addr", self.rpc.as_ref(), PORT),
            listener("--http-addr", self.http.as_ref(), HTTP_PORT),
            listener("--brpc-addr", Some(&brpc), 0),
        ];
        listeners.extend(self.sql.as_ref().map(|sql| listener("--sql-addr", Some(sql), PORT)));
        listeners.extend(self.mysql.as_ref().map(|mysql| listener("--mysql-addr", Some(mysql), MYSQL_PORT)));
        listeners
    }
}

struct Listener {
    flag: &'static str,
    host: String,
    port: u16,
}

impl Listener {
    fn probe_address(&self) -> Address {
        let host = if is_wildcard_host(&self.host) { "127.0.0.1" } else { &self.host };
        join_address(host, self.port)
    }

    /// Returns `true` if the two cannot both be opened. Names are not resolved.
    fn conflicts_with(&self, other: &Self) -> bool {
        // Port 0 selects any free port.
        if self.port != other.port || self.port == 0 {
            return false;
        }
        self.host == other.host || self.is_wildcard_for(&other.host) || other.is_wildcard_for(&self.host)
    }

    /// Returns `true` if this listener is on a wildcard address that overlaps `host`. `0.0.0.0` overlaps no
    /// specific IPv6 address.
    fn is_wildcard_for(&self, host: &str) -> bool {
        match self.host.as_str() {
            "" | "::" => true,
            "0.0.0.0" => !host.contains(':') || host == "::",
            _ => false,
        }
    }
}

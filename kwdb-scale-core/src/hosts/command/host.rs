//! The configuration of kwbase on one host.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{BRPC_ADDR, PORT, PROGRAM, PROGRAM_IN_CONTAINER, STORE};
use crate::host_facts::{Owner, same_path};
use crate::request::InventoryHost;
use crate::start_command::{Arguments, ListenFlags, store_field};
use crate::topology::{Address, HostName, Locality, advertised, is_wildcard_host, join_address};

/// The configuration of kwbase on one host. Only `name` and `security` have no default.
#[derive(Clone, Deserialize, Eq, PartialEq, Serialize)]
pub struct KwbaseHost {
    /// The name by which the [`HostTransport`](crate::ports::HostTransport) knows the host.
    pub name: HostName,
    /// The path of kwbase. The default is [`PROGRAM`]; containers have
    /// [`PROGRAM_IN_CONTAINER`](super::PROGRAM_IN_CONTAINER).
    #[serde(default = "default_program")]
    pub program: String,
    /// Words that precede every command on this host, including checks of files, such as `["docker", "exec",
    /// "-i", "NAME"]`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exec_prefix: Vec<String>,
    /// Insecure, or with certificates.
    pub security: Security,
    /// `--store`, one flag each. The first one also holds the logs and `kwbase.start_mode`.
    #[serde(default = "default_stores")]
    pub stores: Vec<StoreSpec>,
    /// `--listen-addr`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listen_addr: Option<Address>,
    /// `--advertise-addr`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advertise_addr: Option<Address>,
    /// `--sql-addr`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sql_addr: Option<Address>,
    /// `--advertise-sql-addr`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advertise_sql_addr: Option<Address>,
    /// `--http-addr`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http_addr: Option<Address>,
    /// `--brpc-addr`. The default is [`BRPC_ADDR`]. The flag is omitted before V3.0.0, which does not have
    /// it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub brpc_addr: Option<Address>,
    /// `--locality`. Without it, KWDB uses `region=NODE<id>`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub locality: Option<Locality>,
    /// `--attrs`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub attrs: Vec<String>,
    /// `--cache`, such as `25%` or `2GiB`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cache: Option<String>,
    /// `--max-sql-memory`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_sql_memory: Option<String>,
    /// `--max-offset`; must be the same on all nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_offset: Option<String>,
    /// `--ts-store`, one flag each: directories of time-series data outside the first store.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ts_store: Vec<String>,
    /// `--use-raft-store` (from V3.0.1); must stay the same for a store's whole life.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub use_raft_store: bool,
    /// `--pid-file`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pid_file: Option<String>,
    /// More flags of `start`, each as one word: `--name` or `--name=value`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub extra_flags: Vec<String>,
    /// Environment of kwbase on this host.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    /// `--background`. Without it, the start command is the node's process, and does not return while the
    /// node runs.
    #[serde(default = "default_background")]
    pub background: bool,
    /// The file that receives the start command's output. It is on the machine, outside a container that
    /// `exec_prefix` enters. The default is `<first store>.start.log`, beside the store so that the store
    /// stays empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output_file: Option<String>,
    /// The mechanism that starts and stops the node's process. A [service manager](Owner::is_service) runs on
    /// the machine, without `exec_prefix`, and the node is then started and stopped only through it.
    #[serde(default, skip_serializing_if = "Owner::is_quit")]
    pub owner: Owner,
}

/// Omits the values of environment variables, which may be secret.
impl std::fmt::Debug for KwbaseHost {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KwbaseHost")
            .field("name", &self.name)
            .field("program", &self.program)
            .field("security", &self.security)
            .field("stores", &self.stores)
            .field("listen_addr", &self.listen_addr)
            .field("advertise_addr", &self.advertise_addr)
            .field("owner", &self.owner)
            .field("env", &crate::secret::redacted(&self.env))
            .finish_non_exhaustive()
    }
}

/// The way in which clients and nodes authenticate.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Security {
    /// `--insecure`.
    Insecure,
    /// `--certs-dir`: holds `ca.crt`, for commands `client.root.{crt,key}`, for nodes `node.{crt,key}`.
    Certs {
        /// Absolute path on the host; `/etc/kaiwudb/certs` on an installed one.
        certs_dir: String,
    },
}

/// One `--store`. In configuration a plain path stands for a store without attributes and size.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(from = "StoreForm")]
pub struct StoreSpec {
    /// Absolute path.
    pub path: String,
    /// Attributes, such as `ssd`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub attrs: Vec<String>,
    /// The capacity that the allocator assumes, such as `20%` or `200GiB`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size: Option<String>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum StoreForm {
    Path(String),
    Full {
        path: String,
        #[serde(default)]
        attrs: Vec<String>,
        #[serde(default)]
        size: Option<String>,
    },
}

impl From<StoreForm> for StoreSpec {
    fn from(form: StoreForm) -> Self {
        match form {
            StoreForm::Path(path) => Self::new(path),
            StoreForm::Full { path, attrs, size } => Self { path, attrs, size },
        }
    }
}

impl From<&str> for StoreSpec {
    fn from(path: &str) -> Self {
        Self::new(path)
    }
}

impl From<String> for StoreSpec {
    fn from(path: String) -> Self {
        Self::new(path)
    }
}

impl StoreSpec {
    /// Creates a store without attributes and size.
    pub fn new(path: impl Into<String>) -> Self {
        Self { path: path.into(), attrs: Vec::new(), size: None }
    }

    /// Parses the value of a `--store` flag: a path, or `path=…,attrs=…,size=…`.
    pub fn from_flag(value: &str) -> Self {
        Self {
            path: store_field(value, "path").unwrap_or_default().to_owned(),
            attrs: store_field(value, "attrs")
                .iter()
                .flat_map(|all| all.split(':'))
                .map(str::to_owned)
                .collect(),
            size: store_field(value, "size").map(str::to_owned),
        }
    }

    /// Returns the value of `--store`, such as `/data` or `path=/data,attrs=ssd`. It needs the label `path=`
    /// if there are attributes, a size, or a `=` in the path.
    pub(crate) fn value(&self) -> String {
        if self.attrs.is_empty() && self.size.is_none() && !self.path.contains('=') {
            return self.path.clone();
        }

        let mut text = format!("path={}", self.path);
        if !self.attrs.is_empty() {
            text.push_str(&format!(",attrs={}", self.attrs.join(":")));
        }
        if let Some(size) = &self.size {
            text.push_str(&format!(",size={size}"));
        }
        text
    }
}

/// An invalid configuration of a host.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("host {}: {field}: {reason}; {cure}", host.as_str().escape_debug())]
pub struct HostError {
    /// The host.
    pub host: HostName,
    /// The field, with the offending value where it is a list.
    pub field: String,
    /// The fault.
    pub reason: String,
    /// The way to correct it.
    pub cure: String,
}

impl HostError {
    pub(crate) fn twice(host: HostName) -> Self {
        Self {
            host,
            field: "name".to_owned(),
            reason: "appears twice".to_owned(),
            cure: "give each host a name of its own".to_owned(),
        }
    }
}

fn default_program() -> String {
    PROGRAM.to_owned()
}

fn default_stores() -> Vec<StoreSpec> {
    vec![StoreSpec::new(STORE)]
}

fn default_background() -> bool {
    true
}

impl KwbaseHost {
    /// Creates a host with all defaults.
    pub fn new(name: impl Into<HostName>, security: Security) -> Self {
        Self {
            name: name.into(),
            program: default_program(),
            exec_prefix: Vec::new(),
            security,
            stores: default_stores(),
            listen_addr: None,
            advertise_addr: None,
            sql_addr: None,
            advertise_sql_addr: None,
            http_addr: None,
            brpc_addr: None,
            locality: None,
            attrs: Vec::new(),
            cache: None,
            max_sql_memory: None,
            max_offset: None,
            ts_store: Vec::new(),
            use_raft_store: false,
            pid_file: None,
            extra_flags: Vec::new(),
            env: BTreeMap::new(),
            background: true,
            output_file: None,
            owner: Owner::Quit,
        }
    }

    /// Returns `true` if the host is configured for a secure cluster.
    pub fn secure(&self) -> bool {
        matches!(self.security, Security::Certs { .. })
    }

    /// Returns the address that the node will advertise (`address` of `node status`). `None` if neither
    /// `advertise_addr` nor `listen_addr` names a host; the node then uses its machine's host name.
    pub fn rpc_address(&self) -> Option<Address> {
        advertised(self.advertise_addr.as_ref(), self.listen_addr.as_ref())
    }

    /// Returns the SQL address that the node will advertise (`sql_address` of `node status`).
    pub fn sql_address(&self) -> Option<Address> {
        if self.sql_addr.is_none() && self.advertise_sql_addr.is_none() {
            return self.rpc_address();
        }
        if let Some(address) = advertised(self.advertise_sql_addr.as_ref(), self.sql_addr.as_ref()) {
            return Some(address);
        }

        // Neither SQL flag names a host, so it is that of the RPC address.
        let rpc = self.rpc_address()?;
        let port = self.advertise_sql_addr.as_ref().or(self.sql_addr.as_ref()).and_then(Address::port);
        Some(join_address(rpc.host(), port.unwrap_or(PORT)))
    }

    /// Returns the address at which other nodes reach brpc (from V3.0.0). That is `brpc_addr`, with an empty
    /// or wildcard host replaced by the node's advertised host. `None` if that host is needed and unknown.
    pub fn brpc_address(&self) -> Option<Address> {
        let brpc = self.brpc_addr_or_default();
        let port = brpc.port()?;
        if is_wildcard_host(brpc.host()) {
            Some(join_address(self.rpc_address()?.host(), port))
        } else {
            Some(join_address(brpc.host(), port))
        }
    }

    /// Returns the host's entry for [`Inventory::hosts`](crate::request::Inventory::hosts), or `None` if the
    /// address of its node is unknown.
    pub fn inventory_entry(&self) -> Option<(HostName, InventoryHost)> {
        let address = self.rpc_address()?;
        let sql_address = self.sql_address().filter(|sql| *sql != address);
        let brpc_address = self.brpc_address();
        Some((self.name.clone(), InventoryHost { address, sql_address, brpc_address }))
    }

    /// Returns the file that receives the start command's output.
    pub fn start_output(&self) -> String {
        let store = self.stores.first().map_or(STORE, |s| s.path.as_str());
        self.output_file.clone().unwrap_or_else(|| format!("{}.start.log", store.trim_end_matches('/')))
    }

    /// Returns `true` if `ts_store` is set, but not once for each store. kwbase does not start then
    /// (server/config.go).
    pub fn lacks_series_stores(&self) -> bool {
        !self.ts_store.is_empty() && self.ts_store.len() != self.stores.len()
    }

    /// Returns the stores and time-series stores, which must all be empty before a new node starts here.
    pub fn data_directories(&self) -> Vec<&str> {
        self.stores.iter().map(|s| s.path.as_str()).chain(self.ts_store.iter().map(String::as_str)).collect()
    }

    /// Returns the addresses on which the node will listen, with defaults filled in. An unspecified host
    /// becomes `127.0.0.1`, so that each can be probed from the host itself.
    pub fn listening_addresses(&self) -> Vec<Address> {
        self.listen_flags().probe_addresses()
    }

    pub(crate) fn listen_flags(&self) -> ListenFlags {
        let extra = Arguments::parse(&[vec!["kwbase".to_owned()], self.extra_flags.clone()].concat());
        ListenFlags {
            mysql: extra.get("mysql-addr").map(Address::new),
            rpc: self.listen_addr.clone(),
            sql: self.sql_addr.clone(),
            http: self.http_addr.clone(),
            brpc: self.brpc_addr.clone(),
            are_of_unit: false,
        }
    }

    /// Returns the specific IP addresses on which the node will listen, and which the machine must therefore
    /// have. Empty if the node runs in a container and `exec_prefix` does not lead into it, because the
    /// container may have addresses of its own.
    pub(crate) fn bound_ip_addresses(&self) -> Vec<Address> {
        let has_exec_prefix = !self.exec_prefix.is_empty();
        if !self.owner.has_paths_of_host(has_exec_prefix) {
            return Vec::new();
        }

        self.listen_flags().bound_ip_addresses()
    }

    /// Returns `true` if the host is configured for the installer's container: a unit runs it, and all paths
    /// but the program's are the machine's.
    pub fn has_program_in_image(&self) -> bool {
        self.program == PROGRAM_IN_CONTAINER
            && self.exec_prefix.is_empty()
            && matches!(self.owner, Owner::Systemd { .. })
    }

    pub(crate) fn brpc_addr_or_default(&self) -> Address {
        self.brpc_addr.clone().unwrap_or_else(|| Address::new(BRPC_ADDR))
    }

    pub(crate) fn has_store_of(&self, arguments: &Arguments) -> bool {
        arguments.stores().any(|path| self.stores.iter().any(|own| same_path(&own.path, path)))
    }

    /// Returns `true` if `address` is this host's own node, which must not be in its `--join` list.
    pub(crate) fn is_own(&self, address: &Address) -> bool {
        let own = [self.rpc_address(), self.listen_addr.clone()];
        own.iter().flatten().any(|own| own == address)
    }
}

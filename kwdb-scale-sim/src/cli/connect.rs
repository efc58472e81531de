//! Client connections to a node: addresses, certificates, and the error message for each kind of failure.

use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale_core::topology::Address;

use super::ClientEnv;
use super::args::{Args, full_address};
use crate::model::{Cluster, Phase, ProcessView, QueryError, RpcError, Security};

/// Time that a command takes to start and connect.
pub(crate) const LATENCY: Duration = Duration::from_millis(70);

/// Timeout for a connection that is accepted but gets no reply (`KWBASE_CONNECT_TIMEOUT`).
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);

const CANNOT_DIAL: &str = "cannot dial server.\nIs the server running?\nIf the server is running, check --host client-side and --advertise server-side.\n\n";
const NO_CERTS: &str = "cannot load certificates.\nCheck your certificate settings, set --certs-dir, or use --insecure for insecure clusters.\n\n";

/// The client side of a connection.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    pub(crate) address: Address,
    /// The CA that the client trusts, unless it is insecure.
    security: Security,
    has_root_certificate: bool,
    /// The value of `--cluster-name`, empty if not given. `None` if verification is disabled.
    cluster_name: Option<String>,
    pub(crate) warnings: String,
}

impl Client {
    /// Reads the connection flags of `command`. Fails with kwbase's message if the CA's certificate is
    /// missing.
    pub(crate) fn new(args: &Args, env: &ClientEnv, command: &str) -> Result<Self, String> {
        let mut warnings = String::new();
        let host = match args.get("url") {
            Some(url) => host_of_url(url, command, &mut warnings),
            None => args.get("host").unwrap_or_default(),
        };
        let address = full_address(host, args.get("port").unwrap_or("26257"));

        // `None` skips the comparison with the node's cluster name. An empty name is compared like any other.
        let cluster_name = if args.is_set("disable-cluster-name-verification") {
            None
        } else {
            Some(args.get("cluster-name").unwrap_or_default().to_owned())
        };
        if args.is_set("insecure") {
            return Ok(Self {
                address,
                security: Security::Insecure,
                has_root_certificate: false,
                cluster_name,
                warnings,
            });
        }

        let dir = args.get("certs-dir").map(str::to_owned).or_else(|| env.default_certs.clone());
        let certs = dir.and_then(|dir| env.certs.get(dir.trim_end_matches('/')));
        let Some(ca) = certs.and_then(|certs| certs.ca.clone()) else {
            return Err(format!("{NO_CERTS}problem with CA certificate: not found"));
        };
        let has_root_certificate = certs.is_some_and(|certs| certs.clients.iter().any(|user| user == "root"));
        Ok(Self { address, security: Security::Ca(ca), has_root_certificate, cluster_name, warnings })
    }

    /// Returns the address as the server spells it, treating `localhost` and 127.0.0.1 as the same.
    fn server_address(&self, cluster: &Cluster) -> Address {
        let default_port = 26257;
        let port = self.address.port().unwrap_or(default_port);
        let alias = match self.address.host() {
            "localhost" => Some(Address::new(format!("127.0.0.1:{port}"))),
            "127.0.0.1" => Some(Address::new(format!("localhost:{port}"))),
            _ => None,
        };
        match alias {
            Some(alias) if !cluster.listening(&self.address) && cluster.listening(&alias) => alias,
            _ => self.address.clone(),
        }
    }

    /// Connects over SQL, in an attempt that began at `since`. Returns the server's address, `None` while it
    /// has not replied, or kwbase's error message. A password prompt goes to `stdout`.
    pub(crate) fn connect_sql(
        &self,
        cluster: &Cluster,
        since: Timestamp,
        stdout: &mut String,
    ) -> Result<Option<Address>, String> {
        let address = self.server_address(cluster);
        let Some(process) = running_process(cluster, &address) else {
            return Err(format!("{CANNOT_DIAL}dial tcp {}: connect: connection refused", self.address));
        };
        // The client has dialled the node's RPC or HTTP port instead of its SQL port.
        if process.sql_address != address {
            return Err("server closed the connection.\nIs this a KwDB node?\n\nEOF".to_owned());
        }

        // A node that is frozen or has not joined is silent even before the security check.
        let hangs = cluster.gateway(&address) == Err(QueryError::Hang);
        let waits_to_join = hangs && process.node.is_none();
        if process.frozen || waits_to_join {
            return self.wait_or_time_out(cluster, since);
        }

        self.check_sql_security(&process.security, stdout)?;
        match cluster.gateway(&address) {
            Ok(_) => Ok(Some(address)),
            Err(QueryError::NotAccepting) => {
                Err("server is not accepting clients\nSQLSTATE: 57P01".to_owned())
            }
            Err(_) => self.wait_or_time_out(cluster, since),
        }
    }

    /// Fails with kwbase's message if this client cannot log in over SQL to a server with this security.
    fn check_sql_security(&self, server: &Security, stdout: &mut String) -> Result<(), String> {
        let error = match (&self.security, server) {
            (Security::Insecure, Security::Ca(_)) => "password authentication failed for user root",
            (Security::Ca(_), Security::Insecure) => {
                "cannot establish secure connection to insecure server.\nMaybe use --insecure?\n\npq: SSL is not enabled on the server"
            }
            (own, other) if !own.shares_ca_with(other) => {
                "SSL authentication error while connecting.\n\nx509: certificate signed by unknown authority"
            }
            (Security::Ca(_), _) if !self.has_root_certificate => {
                // The real kwbase prompts for a password, and fails because there is no terminal.
                stdout.push_str("Enter password: ");
                "inappropriate ioctl for device"
            }
            _ => return Ok(()),
        };
        Err(error.to_owned())
    }

    /// Simulates a server that does not reply to a connection opened at `since`. Returns `Ok(None)` while the
    /// client still waits, and kwbase's error once it has timed out.
    fn wait_or_time_out(&self, cluster: &Cluster, since: Timestamp) -> Result<Option<Address>, String> {
        if cluster.now() < since + CONNECT_TIMEOUT {
            return Ok(None);
        }

        // The message shows the client's ephemeral port, so make one up.
        let port = 40_000 + since.subsec_microsecond() % 20_000;
        Err(format!("{CANNOT_DIAL}read tcp 127.0.0.1:{port}->{}: i/o timeout", self.address))
    }

    pub(crate) fn connect_deadline(since: Timestamp) -> Timestamp {
        since + CONNECT_TIMEOUT
    }

    /// Connects to the admin service. Returns the node's address, or kwbase's error message.
    pub(crate) fn connect_rpc(&self, cluster: &Cluster) -> Result<Address, String> {
        if self.security.is_secure() && !self.has_root_certificate {
            return Err(format!("{NO_CERTS}problem with client cert for user root: not found"));
        }

        let address = self.server_address(cluster);
        let Some(process) = running_process(cluster, &address) else {
            let reason = format!("dial tcp {}: connect: connection refused", self.address);
            let reason = format!("connection error: desc = \"transport: Error while dialing {reason}\"");
            return Err(format!("{CANNOT_DIAL}{}", heartbeat_error(&reason)));
        };
        // The client has dialled the node's SQL or HTTP port instead of its RPC port.
        if process.address != address {
            return Err(heartbeat_error("connection closed"));
        }

        self.check_rpc_security(&process.security)?;
        self.check_cluster_name(cluster, &process.address)?;
        Ok(process.address)
    }

    /// Fails with kwbase's message if this client cannot call a server with this security.
    fn check_rpc_security(&self, server: &Security) -> Result<(), String> {
        match (&self.security, server) {
            (Security::Insecure, Security::Ca(_)) => Err(format!(
                "server closed the connection.\nIs this a KwDB node?\n\nIf the node is configured to require secure connections,\nremove --insecure and configure secure credentials instead.\n\n{}",
                heartbeat_error("connection closed")
            )),
            (Security::Ca(_), Security::Insecure) => Err(format!(
                "cannot establish secure connection to insecure server.\nMaybe use --insecure?\n\n{}",
                handshake_error("tls: first record does not look like a TLS handshake")
            )),
            (own, other) if !own.shares_ca_with(other) => Err(format!(
                "SSL authentication error while connecting.\n\n{}",
                handshake_error("x509: certificate signed by unknown authority")
            )),
            _ => Ok(()),
        }
    }

    /// Compares the cluster names as `checkClusterName` does (rpc/heartbeat.go).
    fn check_cluster_name(&self, cluster: &Cluster, node: &Address) -> Result<(), String> {
        let flags = cluster.start_flags(node);
        if flags.disable_cluster_name_verification {
            return Ok(());
        }
        // The client's name is `None` if it has disabled the verification, and empty if it was given no name.
        let Some(own) = self.cluster_name.as_deref() else { return Ok(()) };

        let why = match (own, flags.cluster_name.as_deref().unwrap_or_default()) {
            (own, peer) if own == peer => return Ok(()),
            ("", peer) => format!("peer node expects cluster name {peer:?}, use --cluster-name to configure"),
            (_, "") => {
                "peer node does not have a cluster name configured, cannot use --cluster-name".to_owned()
            }
            (own, peer) => format!("local cluster name {own:?} does not match peer cluster name {peer:?}"),
        };
        Err(format!(
            "Failed to connect to the node: initial connection heartbeat failed: cluster name check failed on ping response: {why}"
        ))
    }
}

/// Returns the `host:port` of `--url`, and warns about the parts of it that `command` ignores.
fn host_of_url<'a>(url: &'a str, command: &str, warnings: &mut String) -> &'a str {
    let rest = url.split_once("://").map_or(url, |(_scheme, rest)| rest);
    let rest = rest.split_once('?').map_or(rest, |(rest, _query)| rest);
    let (authority, database) = rest.split_once('/').unwrap_or((rest, ""));
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));

    if !user.is_empty() {
        *warnings += &format!(
            "warning: --url specifies user/password, but command \"{command}\" does not accept user/password details - details ignored\n"
        );
    }
    if !database.is_empty() {
        *warnings += &format!(
            "warning: --url specifies database \"{database}\", but command \"{command}\" does not accept a database name - database name ignored\n"
        );
    }
    host
}

fn running_process(cluster: &Cluster, address: &Address) -> Option<ProcessView> {
    cluster.process(address).filter(|process| !matches!(process.phase, Phase::Exited { .. }))
}

fn heartbeat_error(reason: &str) -> String {
    format!(
        "Failed to connect to the node: initial connection heartbeat failed: rpc error: code = Unavailable desc = all SubConns are in TransientFailure, latest connection error: {reason}"
    )
}

fn handshake_error(reason: &str) -> String {
    heartbeat_error(&format!(
        "connection error: desc = \"transport: authentication handshake failed: {reason}\""
    ))
}

pub(crate) fn rpc_error_text(error: &RpcError, method: &str) -> String {
    match error {
        RpcError::WaitingForInit => format!(
            "rpc error: code = Unavailable desc = node waiting for init; /kwbase.server.serverpb.Admin/{method} not available"
        ),
        RpcError::Unreachable => "rpc error: code = Unavailable desc = transport is closing".to_owned(),
        other => format!("rpc error: code = Unknown desc = {other}"),
    }
}

//! Configuration of a client: security and timeouts. The names match those in kwdb-scale-sql.

use std::time::Duration;

use kwdb_scale_core::ports::{PortError, PortErrorKind};
use kwdb_scale_core::topology::{Address, ClusterId};
use kwdb_scale_tls::Security;

use crate::AdminRpc;

/// Builder for an [`AdminRpc`], created by [`AdminRpc::builder`].
#[derive(Clone, Debug)]
#[must_use]
pub struct AdminRpcBuilder {
    pub(crate) security: Security,
    pub(crate) cluster_id: Option<ClusterId>,
    pub(crate) connect_timeout: Duration,
    pub(crate) startup_timeout: Duration,
    pub(crate) attempt_timeout: Duration,
    pub(crate) keepalive: Duration,
    pub(crate) max_channels: usize,
}

impl AdminRpcBuilder {
    pub(crate) fn new() -> Self {
        Self {
            security: Security::Insecure,
            cluster_id: None,
            connect_timeout: Duration::from_secs(5),
            startup_timeout: Duration::from_secs(5),
            attempt_timeout: Duration::from_secs(10),
            keepalive: Duration::from_secs(15),
            max_channels: 64,
        }
    }

    /// Sets the TLS configuration and credentials (default: [`Security::Insecure`]).
    pub fn security(mut self, security: impl Into<Security>) -> Self {
        self.security = security.into();
        self
    }

    /// Sets the only cluster to call (default: any). Each new connection first asks for the node's cluster. If
    /// that is another one, nothing else is sent, and the call fails with
    /// [`Unreachable`](PortErrorKind::Unreachable).
    pub fn cluster_id(mut self, id: ClusterId) -> Self {
        self.cluster_id = Some(id);
        self
    }

    /// Sets the timeout for opening a TCP connection (default: 5 s).
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// Sets the additional time allowed for TLS, HTTP/2 and the first response (default: 5 s).
    pub fn startup_timeout(mut self, timeout: Duration) -> Self {
        self.startup_timeout = timeout;
        self
    }

    /// Sets the timeout for one attempt of a short call: status, mark, recommission or readiness (default: 10
    /// s, minimum: 100 ms). A server under load lets some calls time out, so they are retried within the
    /// call's deadline.
    pub fn attempt_timeout(mut self, timeout: Duration) -> Self {
        self.attempt_timeout = timeout.max(Duration::from_millis(100));
        self
    }

    /// Sets the time without traffic after which a channel is pinged, even if it has no calls (default: 15
    /// s). A ping that gets no reply within 10 s closes the channel.
    pub fn keepalive(mut self, idle: Duration) -> Self {
        self.keepalive = idle;
        self
    }

    /// Sets the maximum number of cached channels, one per node (default: 64). The least recently used one is
    /// evicted first, and its running calls still complete.
    pub fn max_channels(mut self, max: usize) -> Self {
        self.max_channels = max.max(1);
        self
    }

    /// Reads the certificate files and validates the configuration, without connecting.
    ///
    /// Fails with [`Config`](PortErrorKind::Config) if a secure configuration has no client certificate, or
    /// its files do not match. Fails with [`NotFound`](PortErrorKind::NotFound) if a file cannot be read. The
    /// message names the file.
    pub fn build(self) -> Result<AdminRpc, PortError> {
        AdminRpc::new(self)
    }
}

/// Splits an address into host and port. Fails if either is missing or invalid.
pub(crate) fn host_and_port(address: &Address) -> Result<(&str, u16), PortError> {
    let host = address.host();
    match address.port() {
        Some(port) if port != 0 && !host.is_empty() && !host.contains('/') => Ok((host, port)),
        _ => Err(PortError::new(
            PortErrorKind::Config,
            format!("'{address}' is not an RPC address (it should look like 10.0.0.1:26257)"),
        )),
    }
}

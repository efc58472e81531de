//! Configuration of a source: seeds, user, security and timeouts.

use std::collections::BTreeSet;
use std::time::Duration;

use kwdb_scale_core::ports::{PortError, PortErrorKind};
use kwdb_scale_core::secret::redact_urls;
use kwdb_scale_core::topology::Address;
use kwdb_scale_tls::Security;

use crate::SqlSource;

/// Builder for a [`SqlSource`], created by [`SqlSource::builder`].
#[derive(Clone, Debug)]
#[must_use]
pub struct SqlSourceBuilder {
    pub(crate) seeds: Vec<Address>,
    pub(crate) awaited_seeds: BTreeSet<Address>,
    pub(crate) user: String,
    pub(crate) database: String,
    pub(crate) application_name: String,
    pub(crate) security: Security,
    pub(crate) connect_timeout: Duration,
    pub(crate) startup_timeout: Duration,
    pub(crate) statement_timeout: Duration,
    pub(crate) deadline: Duration,
    pub(crate) keepalive: Duration,
}

impl SqlSourceBuilder {
    pub(crate) fn new(seeds: Vec<Address>) -> Self {
        Self {
            seeds,
            awaited_seeds: BTreeSet::new(),
            user: "root".to_owned(),
            database: "system".to_owned(),
            application_name: "kwdb-scale".to_owned(),
            security: Security::Insecure,
            connect_timeout: Duration::from_secs(5),
            startup_timeout: Duration::from_secs(5),
            statement_timeout: Duration::from_secs(15),
            deadline: Duration::from_secs(30),
            keepalive: Duration::from_secs(15),
        }
    }

    /// Sets the SQL user (default: `root`). It needs the admin role to read the topology tables.
    pub fn user(mut self, user: impl Into<String>) -> Self {
        self.user = user.into();
        self
    }

    /// Sets the database (default: `system`). No statement depends on it.
    pub fn database(mut self, database: impl Into<String>) -> Self {
        self.database = database.into();
        self
    }

    /// Sets the application name that `SHOW SESSIONS` shows (default: `kwdb-scale`).
    pub fn application_name(mut self, name: impl Into<String>) -> Self {
        self.application_name = name.into();
        self
    }

    /// Sets the TLS configuration and credentials (default: [`Security::Insecure`]).
    pub fn security(mut self, security: impl Into<Security>) -> Self {
        self.security = security.into();
        self
    }

    /// Sets the timeout for opening a TCP connection (default: 5 s).
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// Sets the additional time allowed for the TLS handshake and login (default: 5 s). A node that waits for
    /// `init` or has not joined yet accepts connections but does not respond.
    pub fn startup_timeout(mut self, timeout: Duration) -> Self {
        self.startup_timeout = timeout;
        self
    }

    /// Sets the time after which the *server* aborts a statement (`SET statement_timeout`; default: 15 s).
    /// KWDB ignores cancel requests, so nothing else ends a statement on the server. Keep it below the
    /// deadline.
    pub fn statement_timeout(mut self, timeout: Duration) -> Self {
        self.statement_timeout = timeout;
        self
    }

    /// Sets the total time allowed for one query (default: 30 s). This includes connecting, and waiting for
    /// earlier queries to the same node.
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = deadline;
        self
    }

    /// Sets the idle time before TCP keepalive probes are sent (default: 15 s).
    pub fn keepalive(mut self, idle: Duration) -> Self {
        self.keepalive = idle;
        self
    }

    /// Names the seeds that get their whole timeout, however quickly another one answers.
    pub fn awaited_seeds(mut self, seeds: BTreeSet<Address>) -> Self {
        self.awaited_seeds = seeds;
        self
    }

    /// Reads the certificate files and validates the configuration, without connecting.
    ///
    /// Fails with [`Config`](PortErrorKind::Config) if there is no seed, an address has no port, or a secure
    /// configuration has neither a client certificate nor a password. Fails with
    /// [`NotFound`](PortErrorKind::NotFound) if a file cannot be read; the message names the file.
    pub fn build(self) -> Result<SqlSource, PortError> {
        if self.seeds.is_empty() {
            return Err(PortError::new(PortErrorKind::Config, "no SQL address is given"));
        }
        for seed in &self.seeds {
            host_and_port(seed)?;
        }
        SqlSource::new(self)
    }
}

pub(crate) fn host_and_port(address: &Address) -> Result<(&str, u16), PortError> {
    let host = address.host();
    match address.port() {
        Some(port) if port != 0 && !host.is_empty() && !host.contains('/') => Ok((host, port)),
        _ => Err(PortError::new(
            PortErrorKind::Config,
            format!(
                "'{}' is not an SQL address (it should look like 10.0.0.1:26257)",
                redact_urls(address.as_str())
            ),
        )),
    }
}

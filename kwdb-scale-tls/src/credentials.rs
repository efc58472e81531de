//! The security mode and credentials for a cluster.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use kwdb_scale_core::host_facts::x509::Certificate;
use kwdb_scale_core::ports::{PortError, PortErrorKind};
use kwdb_scale_core::secret::Secret;
use kwdb_scale_core::topology::Address;
use kwdb_scale_core::util::file::read_credentials;

/// The security mode for connections to a cluster.
#[derive(Clone, Debug)]
pub enum Security {
    /// No TLS and no password, for a cluster started with `--insecure`.
    Insecure,
    /// Always TLS, with the node's certificate and name verified.
    Secure(Secure),
}

impl From<Secure> for Security {
    fn from(secure: Secure) -> Self {
        Self::Secure(secure)
    }
}

/// Credentials for a secure cluster: its CA, and a client certificate, a password or both.
///
/// TLS is always required. A secure KWDB also accepts plaintext connections and asks for the password on
/// them, so a client that fell back to plaintext would leak it.
///
/// SQL accepts either credential. The admin RPC accepts only the client certificate of `root` or `node`.
#[derive(Clone, Debug)]
#[must_use]
pub struct Secure {
    pub(crate) ca: Pem,
    pub(crate) identity: Option<(Pem, Pem)>,
    password: Option<Secret>,
    server_name: Option<String>,
    server_names: BTreeMap<Address, String>,
}

impl Secure {
    /// Verifies nodes against the CA certificates in a PEM file (`ca.crt`).
    pub fn ca_file(path: impl Into<PathBuf>) -> Self {
        Self::new(Pem::File(path.into()))
    }

    /// Verifies nodes against the CA certificates in a PEM string.
    pub fn ca_pem(pem: impl Into<String>) -> Self {
        Self::new(Pem::Text(Secret::new(pem)))
    }

    /// Uses the files that `kwbase cert` creates in a directory: `ca.crt`, `client.<user>.crt` and
    /// `client.<user>.key`. For the user `node`, uses `node.crt` and `node.key` instead of the last two.
    pub fn certs_dir(dir: impl AsRef<Path>, user: &str) -> Self {
        let dir = dir.as_ref();
        let stem = if user == "node" { user.to_owned() } else { format!("client.{user}") };
        Self::ca_file(dir.join("ca.crt"))
            .client_cert_files(dir.join(format!("{stem}.crt")), dir.join(format!("{stem}.key")))
    }

    fn new(ca: Pem) -> Self {
        Self { ca, identity: None, password: None, server_name: None, server_names: BTreeMap::new() }
    }

    /// Logs in with a client certificate, whose common name is the user. The key must be unencrypted PKCS#1
    /// (which `kwbase cert` creates), SEC1 or PKCS#8.
    pub fn client_cert_files(mut self, cert: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.identity = Some((Pem::File(cert.into()), Pem::File(key.into())));
        self
    }

    /// Like [`client_cert_files`](Self::client_cert_files), but takes PEM strings.
    pub fn client_cert_pem(mut self, cert: impl Into<String>, key: Secret) -> Self {
        self.identity = Some((Pem::Text(Secret::new(cert)), Pem::Text(key)));
        self
    }

    /// Logs in with a password if the server asks for one. It is sent only over TLS.
    pub fn password(mut self, password: Secret) -> Self {
        self.password = Some(password);
        self
    }

    /// Sets the name that every node's certificate must be valid for, instead of the host in its address.
    pub fn server_name(mut self, name: impl Into<String>) -> Self {
        self.server_name = Some(name.into());
        self
    }

    /// Sets the name that the certificate of the node at `address` must be valid for.
    pub fn server_name_of(mut self, address: Address, name: impl Into<String>) -> Self {
        self.server_names.insert(address, name.into());
        self
    }

    /// Returns the name to verify for the node at `address`.
    pub fn name_of<'a>(&'a self, address: &'a Address) -> &'a str {
        let configured = self.server_names.get(address).or(self.server_name.as_ref());
        configured.map_or(address.host(), String::as_str)
    }

    /// Returns `true` if a client certificate is configured.
    pub fn has_client_certificate(&self) -> bool {
        self.identity.is_some()
    }

    /// Returns the SHA-256 of the client certificate as 64 lower-case hex digits, or `None` if there is no
    /// readable certificate.
    pub fn client_fingerprint(&self) -> Option<String> {
        Some(self.client_certificate()?.fingerprint)
    }

    /// Reads the client certificate. Returns `None` if there is none, or if it cannot be read.
    pub fn client_certificate(&self) -> Option<Certificate> {
        let (cert, _key) = self.identity.as_ref()?;
        let pem = cert.read("client certificate").ok()?;
        Certificate::from_pem(std::str::from_utf8(&pem).ok()?).ok()
    }

    /// Reads the CA certificates as PEM.
    ///
    /// # Errors
    /// Fails if their file cannot be read.
    pub fn read_ca(&self) -> Result<String, PortError> {
        Ok(String::from_utf8_lossy(&self.ca.read("CA certificate")?).into_owned())
    }

    /// Returns the configured password.
    pub fn given_password(&self) -> Option<&Secret> {
        self.password.as_ref()
    }
}

/// The text is a `Secret`, because it may be a key.
#[derive(Clone, Debug)]
pub(crate) enum Pem {
    File(PathBuf),
    Text(Secret),
}

impl Pem {
    /// Reads the data. An error names the file, and describes it as `what`.
    pub(crate) fn read(&self, what: &str) -> Result<Vec<u8>, PortError> {
        match self {
            Self::Text(text) => Ok(text.expose().as_bytes().to_vec()),
            Self::File(path) => read_credentials(path).map_err(|e| {
                let message = format!("{what} '{}' cannot be read: {e}", path.display());
                PortError::new(PortErrorKind::NotFound, message).with_source(e)
            }),
        }
    }

    pub(crate) fn name(&self) -> String {
        match self {
            Self::File(path) => format!("'{}'", path.display()),
            Self::Text(_) => "given as text".to_owned(),
        }
    }
}

//! The settings of a [`PostgresStore`].

use std::path::{Path, PathBuf};

use kwdb_scale_core::ports::{PortError, PortErrorKind};
use kwdb_scale_core::secret::Secret;
use kwdb_scale_core::topology::Address;
use kwdb_scale_tls::Secure;
use tokio_postgres::Config;
use tokio_postgres::config::SslMode;
use tokio_postgres_rustls::MakeRustlsConnect;

use super::PostgresStore;
use super::database::Database;
use super::login::Password;

/// The files in which Linux distributions and macOS keep the trusted CAs.
const SYSTEM_CAS: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// Builds a [`PostgresStore`]. Start with [`PostgresStore::builder`].
#[derive(Clone, Debug)]
#[must_use]
pub struct PostgresStoreBuilder {
    name: String,
    address: Address,
    user: String,
    database: Option<String>,
    password: Option<Secret>,
    password_file: Option<PathBuf>,
    tls: Tls,
}

#[derive(Clone, Debug)]
enum Tls {
    SystemCas,
    Given(Box<Secure>),
    Off,
}

impl PostgresStoreBuilder {
    pub(super) fn new(name: String, address: Address) -> Self {
        Self {
            name,
            address,
            user: "kwscale".to_owned(),
            database: None,
            password: None,
            password_file: None,
            tls: Tls::SystemCas,
        }
    }

    /// Sets the role. The default is `kwscale`.
    pub fn user(self, user: impl Into<String>) -> Self {
        Self { user: user.into(), ..self }
    }

    /// Sets the database. The default has the name of the role.
    pub fn database(self, database: impl Into<String>) -> Self {
        Self { database: Some(database.into()), ..self }
    }

    /// Sets the role's password.
    pub fn password(self, password: Secret) -> Self {
        Self { password: Some(password), ..self }
    }

    /// Takes the role's password from the first line of a file. Each new connection reads it, so it can be
    /// rotated at any time. While the file cannot be read, the store uses the last password that it has read
    /// or was [given](Self::password).
    pub fn password_file(self, file: impl Into<PathBuf>) -> Self {
        Self { password_file: Some(file.into()), ..self }
    }

    /// Sets the CA, and optionally a client certificate and the server's name. By default the server is
    /// verified against the CAs of the system.
    ///
    /// The CA may be the server's own certificate. Its dates and its name are still verified.
    pub fn tls(self, secure: Secure) -> Self {
        Self { tls: Tls::Given(Box::new(secure)), ..self }
    }

    /// Switches TLS off. Use this only on a network that you trust.
    pub fn without_tls(self) -> Self {
        Self { tls: Tls::Off, ..self }
    }

    /// Reads the certificates and validates the settings. Does not connect.
    ///
    /// # Errors
    /// Fails with `Config` if the name or the address is invalid, and with `NotFound` if a file cannot be
    /// read.
    pub fn build(self) -> Result<PostgresStore, PortError> {
        validate_name(&self.name)?;
        validate_address(&self.address)?;
        let secure = match self.tls {
            Tls::Off => None,
            Tls::Given(secure) => Some(*secure),
            Tls::SystemCas => Some(system_cas()?),
        };

        let mut config = Config::new();
        config
            .host(self.address.host())
            .port(self.address.port().unwrap_or(5432))
            .user(&self.user)
            .dbname(self.database.as_ref().unwrap_or(&self.user))
            .application_name("kwdb-scale")
            .ssl_mode(if secure.is_some() { SslMode::Require } else { SslMode::Disable });
        let of_credentials = secure.as_ref().and_then(Secure::given_password).cloned();
        let password = Password::new(self.password.or(of_credentials), self.password_file);

        let tls = match secure {
            Some(secure) => {
                let connector = MakeRustlsConnect::new(secure.store_client_config()?);
                let certified_name = secure.name_of(&self.address).to_owned();
                Some((connector, certified_name))
            }
            None => None,
        };
        Ok(PostgresStore::new(self.name, Database::new(self.address, config, password, tls)))
    }
}

fn validate_name(name: &str) -> Result<(), PortError> {
    if name.trim().is_empty() || name.contains(char::is_control) {
        let text = format!("'{}' is not a valid name; write one such as \"north\"", name.escape_debug());
        return Err(PortError::new(PortErrorKind::Config, text));
    }
    Ok(())
}

fn validate_address(address: &Address) -> Result<(), PortError> {
    let is_plain = address.as_str().chars().all(|c| c.is_ascii_alphanumeric() || "-._:[]".contains(c));
    let has_bad_port = match address.port() {
        Some(port) => port == 0,
        None => address.as_str().contains(':'),
    };

    if address.host().is_empty() || has_bad_port || !is_plain {
        // The text is not repeated, because a connection URL may contain a password.
        let text = "the address is not host:port; write one such as \"db.example.com:5432\"";
        return Err(PortError::new(PortErrorKind::Config, text));
    }
    Ok(())
}

fn system_cas() -> Result<Secure, PortError> {
    let Some(file) = SYSTEM_CAS.into_iter().find(|file| Path::new(file).is_file()) else {
        let text = "this system has no CA certificates; name the server's CA";
        return Err(PortError::new(PortErrorKind::Config, text));
    };
    Ok(Secure::ca_file(file))
}

//! `[store]`: the PostgreSQL database that several machines share.

use std::path::{Path, PathBuf};

use kwdb_scale_core::topology::Address;
use kwdb_scale_sql::{PostgresStore, Secure};
use serde::{Deserialize, Serialize};

use super::password::password;
use super::paths::path_to_read;

/// The PostgreSQL database that holds the journals, the lock and the progress: `[store]` in `cluster.toml`.
///
/// A node's data directory in a [`HostSpec`](crate::HostSpec) is another type of this name, core's
/// [`StoreSpec`](kwdb_scale_core::kwbase::StoreSpec).
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct StoreSpec {
    /// Key of this cluster's rows. It must be the same on all machines.
    pub name: String,
    /// Address of the primary, as `host:port`. The port defaults to 5432.
    pub address: Address,
    /// Role. Defaults to `kwscale`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// Database. Defaults to the name of the role.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub database: Option<String>,
    /// File whose first line is the role's password. Each new connection reads it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password_file: Option<PathBuf>,
    /// Environment variable that holds the role's password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password_env: Option<String>,
    /// File with the CA certificates that the server is verified against. Defaults to those of the system.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca: Option<PathBuf>,
    /// File with the role's client certificate. Needs `ca`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_cert: Option<PathBuf>,
    /// File with the unencrypted key of `client_cert`. Needs `ca`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_key: Option<PathBuf>,
    /// Name in the server's certificate. Defaults to the host of `address`. Needs `ca`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server_name: Option<String>,
    /// `false` switches TLS off. Defaults to `true`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<bool>,
}

impl StoreSpec {
    /// Creates the settings with all defaults.
    pub fn new(name: impl Into<String>, address: impl Into<Address>) -> Self {
        Self {
            name: name.into(),
            address: address.into(),
            user: None,
            database: None,
            password_file: None,
            password_env: None,
            ca: None,
            client_cert: None,
            client_key: None,
            server_name: None,
            tls: None,
        }
    }

    /// Validates the table and creates the store. `nodes` are the SQL addresses of the cluster.
    pub(super) fn resolve(
        &self,
        base: &Path,
        mut nodes: impl Iterator<Item = Address>,
    ) -> Result<PostgresStore, String> {
        if nodes.any(|node| node == self.address) {
            return Err(format!(
                "[store]: {} is a node of this KWDB cluster, which would fail just when the store is \
                 needed; use a PostgreSQL server",
                self.address
            ));
        }

        let mut builder = PostgresStore::builder(&self.name, self.address.clone());
        if let Some(user) = &self.user {
            builder = builder.user(user);
        }
        if let Some(database) = &self.database {
            builder = builder.database(database);
        }
        let password =
            password("[store]", "password", base, self.password_file.clone(), self.password_env.clone())?;
        if let Some(password) = password {
            builder = builder.password(password);
        }
        // The store also gets the file, which it reads for each new connection, so the password can be
        // rotated.
        if let Some(file) = &self.password_file {
            builder = builder.password_file(path_to_read(base, file));
        }

        builder = match (self.tls, self.tls_credentials(base)?) {
            (Some(false), Some(_)) => {
                return Err("[store]: ca with tls = false; leave one of them out".to_owned());
            }
            (Some(false), None) => builder.without_tls(),
            (_, Some(secure)) => builder.tls(secure),
            (_, None) => builder,
        };
        builder.build().map_err(|error| format!("[store]: {}", error.chain()))
    }

    fn tls_credentials(&self, base: &Path) -> Result<Option<Secure>, &'static str> {
        let Some(ca) = &self.ca else {
            if self.client_cert.is_some() || self.client_key.is_some() || self.server_name.is_some() {
                return Err(
                    "[store]: client_cert, client_key and server_name need ca; name the server's CA, or \
                     the system's, such as /etc/ssl/certs/ca-certificates.crt",
                );
            }
            return Ok(None);
        };

        let mut secure = Secure::ca_file(path_to_read(base, ca));
        if let Some(name) = &self.server_name {
            secure = secure.server_name(name);
        }
        match (&self.client_cert, &self.client_key) {
            (Some(cert), Some(key)) => {
                Ok(Some(secure.client_cert_files(path_to_read(base, cert), path_to_read(base, key))))
            }
            (None, None) => Ok(Some(secure)),
            _ => Err("[store]: only one of client_cert and client_key is set; set both"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn credentials(keys: &str) -> Result<Option<Secure>, &'static str> {
        let table = format!(
            "name = 'north'
             address = 'db:5432'
             {keys}"
        );
        let spec: StoreSpec = toml::from_str(&table).unwrap();
        spec.tls_credentials(Path::new("/site"))
    }

    /// `credentials` parses these keys of `[store]`, and resolves their paths against `/site`.
    #[test]
    fn tls_keys_become_the_credentials() {
        let all = "
            ca = 'ca'
            client_cert = 'cert'
            client_key = 'key'
            server_name = 'primary'
        ";
        let expected =
            Secure::ca_file("/site/ca").client_cert_files("/site/cert", "/site/key").server_name("primary");
        assert_eq!(format!("{:?}", credentials(all).unwrap().unwrap()), format!("{expected:?}"));
    }

    #[test]
    fn server_name_without_a_ca_is_refused() {
        assert!(credentials("server_name = 'primary'").unwrap_err().contains("need ca"));
    }

    #[test]
    fn client_certificate_without_its_key_is_refused() {
        let without_key = "
            ca = 'ca'
            client_cert = 'cert'
        ";
        assert!(credentials(without_key).unwrap_err().contains("set both"));
    }
}

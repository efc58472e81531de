//! `[store]`: the PostgreSQL database that several machines share.

use std::path::{Path, PathBuf};

use kwdb_scale_core::topology::Address;
use kwdb_scale_sql::{PostgresStore, Secure};
use serde::{Deserialize, Serialize};

use super::password::password;

/// The PostgreSQL database that holds the journals, the lock and the progress: `[store]` in `cluster.toml`.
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
    /// File whose first line is the role's password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password_file: Option<PathBuf>,
    /// Environment variable that holds the role's password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password_env: Option<String>,
    /// File with the CA certificates that the server is verified against. Defaults to those of the system.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca: Option<PathBuf>,
    /// `false` switches TLS off. Defaults to `true`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<bool>,
}

impl StoreSpec {
    /// Creates the settings with all defaults.
    pub fn new(name: impl Into<String>, address: impl Into<Address>) -> Self {
        let (name, address) = (name.into(), address.into());
        Self {
            name,
            address,
            user: None,
            database: None,
            password_file: None,
            password_env: None,
            ca: None,
            tls: None,
        }
    }

    /// `nodes` are the SQL addresses of the cluster.
    pub(super) fn resolve(
        &self,
        base: &Path,
        mut nodes: impl Iterator<Item = Address>,
    ) -> Result<PostgresStore, String> {
        if nodes.any(|node| node == self.address) {
            return Err(format!(
                "[store]: {} is a node of this KWDB cluster, which would fail just when the store is needed; use a \
                 PostgreSQL server",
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
        if let Some(password) =
            password("[store]", "password", base, self.password_file.clone(), self.password_env.clone())?
        {
            builder = builder.password(password);
        }
        builder = match (self.tls, &self.ca) {
            (Some(false), Some(_)) => {
                return Err("[store]: ca with tls = false; leave one of them out".to_owned());
            }
            (Some(false), None) => builder.without_tls(),
            (_, Some(ca)) => builder.tls(Secure::ca_file(base.join(ca))),
            (_, None) => builder,
        };
        builder.build().map_err(|error| format!("[store]: {}", error.chain()))
    }
}

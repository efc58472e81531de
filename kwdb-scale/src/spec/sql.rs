//! `[sql]`: SQL login and timeouts.

use std::path::{Path, PathBuf};
use std::time::Duration;

use jiff::SignedDuration;
use kwdb_scale_core::secret::Secret;
use serde::{Deserialize, Serialize};

use super::password::password;

/// SQL login and timeouts: `[sql]` in `cluster.toml`.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct SqlSpec {
    /// SQL user, which needs the admin role. Defaults to `root`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// File whose first line is the user's password.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password_file: Option<PathBuf>,
    /// Environment variable that holds the user's password.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password_env: Option<String>,
    /// If `true`, the user logs in with `client.<user>.crt`. Defaults to `true` if no password is configured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_certificate: Option<bool>,
    /// Name to verify the node certificates against. Defaults to the host part of each node's address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server_name: Option<String>,
    /// Timeout for opening a TCP connection. Defaults to 5 s.
    #[serde(deserialize_with = "super::duration::deserialize", skip_serializing_if = "Option::is_none")]
    pub connect_timeout: Option<SignedDuration>,
    /// Time after which the server cancels a statement. Defaults to 15 s.
    #[serde(deserialize_with = "super::duration::deserialize", skip_serializing_if = "Option::is_none")]
    pub statement_timeout: Option<SignedDuration>,
    /// Total time limit for one query. Defaults to 30 s.
    #[serde(deserialize_with = "super::duration::deserialize", skip_serializing_if = "Option::is_none")]
    pub deadline: Option<SignedDuration>,
    /// Total time limit for one observation of the cluster. Defaults to 2 min.
    #[serde(deserialize_with = "super::duration::deserialize", skip_serializing_if = "Option::is_none")]
    pub observe_deadline: Option<SignedDuration>,
}

/// A validated [`SqlSpec`] with all defaults applied.
#[derive(Clone, Debug)]
pub(crate) struct Sql {
    pub(crate) user: String,
    pub(crate) password: Option<Secret>,
    pub(crate) client_certificate: bool,
    pub(crate) server_name: Option<String>,
    pub(crate) connect_timeout: Duration,
    pub(crate) statement_timeout: Duration,
    pub(crate) deadline: Duration,
    pub(crate) observe_deadline: Duration,
}

impl SqlSpec {
    /// Validates the table and reads the password. With `has_credentials`, the caller supplies credentials in
    /// memory, so the table need not name any.
    pub(super) fn resolve(&self, base: &Path, secure: bool, has_credentials: bool) -> Result<Sql, String> {
        let user = self.user.clone().unwrap_or_else(|| "root".to_owned());
        if user.is_empty() || user.contains(['/', '\0']) {
            return Err(format!(
                "[sql]: user = '{user}' is not a valid user name; write root or another admin"
            ));
        }

        let password =
            password("[sql]", "password", base, self.password_file.clone(), self.password_env.clone())?;
        if password.is_some() && !secure {
            let what = "[sql]: a password on an insecure cluster, which never asks for one; leave it out";
            return Err(what.to_owned());
        }

        let client_certificate = self.client_certificate.unwrap_or(password.is_none());
        let can_log_in = has_credentials || client_certificate || password.is_some();
        if secure && !can_log_in {
            let what =
                "[sql]: client_certificate = false without a password; give password_file or password_env";
            return Err(what.to_owned());
        }

        Ok(Sql {
            user,
            password,
            client_certificate,
            server_name: self.server_name.clone(),
            connect_timeout: resolve_timeout("connect_timeout", self.connect_timeout, 5)?,
            statement_timeout: resolve_timeout("statement_timeout", self.statement_timeout, 15)?,
            deadline: resolve_timeout("deadline", self.deadline, 30)?,
            observe_deadline: resolve_timeout("observe_deadline", self.observe_deadline, 120)?,
        })
    }
}

fn resolve_timeout(
    key: &str,
    given: Option<SignedDuration>,
    default_seconds: u64,
) -> Result<Duration, String> {
    let Some(given) = given else { return Ok(Duration::from_secs(default_seconds)) };
    match Duration::try_from(given) {
        Ok(timeout) if !timeout.is_zero() => Ok(timeout),
        _ => Err(format!("[sql]: {key} = {given:#} is not positive; expected a value such as \"30s\"")),
    }
}

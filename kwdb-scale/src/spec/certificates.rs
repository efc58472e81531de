//! `[certificates]`: issuing certificates for joining hosts.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use kwdb_scale_core::certs::{CertificateIssuer, IssueOnHost, check_name};
use kwdb_scale_core::kwbase::{KwbaseHost, PROGRAM, Security};
use kwdb_scale_core::ports::{HostTransport, PortError};
use kwdb_scale_core::topology::HostName;
use kwdb_scale_local::LocalTransport;
use serde::{Deserialize, Serialize};

use super::paths::{local_directory, path_to_read};

/// The certificate authority (CA) that issues certificates for joining hosts: `[certificates]` in
/// `cluster.toml`.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct CertificatesSpec {
    /// Host that has the CA's private key. Defaults to this machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_host: Option<HostName>,
    /// Path of the CA's private key on that host.
    pub ca_key: PathBuf,
    /// Path of the CA's certificate on that host. Defaults to `ca.crt` next to the key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_crt: Option<PathBuf>,
    /// The `kwbase` that creates certificates on that host. Defaults to the host's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub program: Option<String>,
    /// Additional names and addresses for every node certificate.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub names: Vec<String>,
    /// Owner of the installed files, as `user:group`. Defaults to the owner of their directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// If `true`, the CA's key stays on the hosts that it was copied to.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keep_ca_key: bool,
}

/// A validated [`CertificatesSpec`] with all defaults applied.
#[derive(Clone, Debug)]
pub(crate) struct Certificates {
    pub(crate) ca_host: Option<HostName>,
    pub(crate) ca_key: PathBuf,
    pub(crate) ca_crt: PathBuf,
    pub(crate) program: Option<String>,
    pub(crate) names: Vec<String>,
    pub(crate) owner: Option<String>,
    pub(crate) keep_ca_key: bool,
}

impl CertificatesSpec {
    /// Issues certificates on the host that has the CA's private key at `ca_key`. The key stays there.
    pub fn on_host(ca_host: impl Into<HostName>, ca_key: impl Into<PathBuf>) -> Self {
        Self { ca_host: Some(ca_host.into()), ca_key: ca_key.into(), ..Self::default() }
    }

    /// Validates the table. Relative paths on this machine are resolved against `base`.
    pub(super) fn resolve(&self, base: &Path, secure: bool) -> Result<Certificates, String> {
        let spec = self.clone();
        if !secure {
            let what = "[certificates] with secure = false; leave the table out, or set secure = true";
            return Err(what.to_owned());
        }

        let ca_key = self.resolve_ca_path(base, &self.ca_key)?;
        let ca_crt = spec.ca_crt.unwrap_or_else(|| self.ca_key.with_file_name("ca.crt"));
        let ca_crt = self.resolve_ca_path(base, &ca_crt)?;

        for name in &spec.names {
            check_name(name).map_err(|why| format!("[certificates]: names: {why}"))?;
        }
        if let Some(owner) = &spec.owner
            && !is_user_and_group(owner)
        {
            let shown = owner.escape_debug();
            return Err(format!(
                "[certificates]: owner = '{shown}' is not user:group; write, for example, kaiwudb:kaiwudb"
            ));
        }

        Ok(Certificates {
            ca_host: spec.ca_host,
            ca_key,
            ca_crt,
            program: spec.program,
            names: spec.names,
            owner: spec.owner,
            keep_ca_key: spec.keep_ca_key,
        })
    }

    /// Returns the absolute path of one of the CA's files.
    fn resolve_ca_path(&self, base: &Path, path: &Path) -> Result<PathBuf, String> {
        // With `ca_host`, the path is on that host, so `base` does not apply.
        let path =
            if self.ca_host.is_none() { local_directory(&path_to_read(base, path)) } else { path.to_owned() };
        if !path.is_absolute() {
            return Err(format!(
                "[certificates]: '{}' is a path on host {}; use an absolute path",
                path.display(),
                self.ca_host.as_ref().map_or("", HostName::as_str)
            ));
        }
        Ok(path)
    }
}

fn is_user_and_group(owner: &str) -> bool {
    owner.split_once(':').is_some_and(|(user, group)| is_account_name(user) && is_account_name(group))
}

fn is_account_name(name: &str) -> bool {
    !name.is_empty()
        && !name.starts_with('-')
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
}

impl Certificates {
    /// Checks that the CA's private key is readable if it is on this machine. A key on another host is
    /// checked during planning.
    pub(crate) fn check_key_is_readable(&self) -> Result<(), String> {
        if self.ca_host.is_some() {
            return Ok(());
        }
        std::fs::File::open(&self.ca_key).map(drop).map_err(|e| {
            format!(
                "ca_key {} cannot be read on this machine: {e}; name the CA's private key, and set \
                 ca_host if it is on another machine",
                self.ca_key.display()
            )
        })
    }

    pub(crate) fn issuer(
        &self,
        hosts: &[KwbaseHost],
        transport: &Arc<dyn HostTransport>,
    ) -> Result<Arc<dyn CertificateIssuer>, PortError> {
        let key = self.ca_key.display().to_string();
        let crt = self.ca_crt.display().to_string();
        let issuer: Arc<dyn CertificateIssuer> = match &self.ca_host {
            Some(name) => {
                // The `[[host]]` table of `ca_host` may have been deleted after its node was removed. A
                // placeholder stands in for it then, and the transport fails each call to that.
                let configured = hosts.iter().find(|host| host.name == *name).cloned();
                let mut host =
                    configured.unwrap_or_else(|| KwbaseHost::new(name.clone(), Security::Insecure));
                host.program = self.program.clone().unwrap_or(host.program);
                Arc::new(IssueOnHost::new(transport.clone(), host, key, crt)?)
            }
            None => {
                // This placeholder stands for the local machine, and reads "host of this program" in
                // messages.
                let mut host = KwbaseHost::new("of this program", Security::Insecure);
                host.program = self.program.clone().unwrap_or_else(|| PROGRAM.to_owned());
                Arc::new(IssueOnHost::new(Arc::new(LocalTransport::any_host()), host, key, crt)?)
            }
        };
        Ok(issuer)
    }
}

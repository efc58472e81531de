//! The certificate directory of a host, its damaged files, and the CA that issues certificates.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::fact::Fact;
use crate::host_facts::x509::{Certificate, ROOT};
use crate::topology::HostName;

/// The file name of root's client certificate and key, without the extension.
const ROOT_PAIR: &str = "client.root";

/// A certificate directory.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct CertificateDirectory {
    /// Its path.
    pub path: String,
    /// The reason why the path is not a directory. If set, `files` is empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<String>,
    /// Its files. Directories are left out.
    pub files: Vec<CertificateFile>,
}

impl CertificateDirectory {
    /// Returns the file with this name.
    pub fn file(&self, name: &str) -> Option<&CertificateFile> {
        self.files.iter().find(|f| f.name == name)
    }

    /// Returns the parsed certificate in the file with this name. It is unknown if the file is absent or
    /// cannot be read.
    pub fn certificate(&self, name: &str) -> Fact<&Certificate> {
        match self.file(name).map(|f| &f.certificate) {
            Some(Some(fact)) => fact.as_ref(),
            Some(None) => Fact::unknown(format!("{}/{name} was not read", self.path)),
            None => Fact::unknown(format!("there is no {}/{name}", self.path)),
        }
    }

    /// Returns one line for each known fault in some certificates and their keys. `stems` names them: `node`
    /// means `node.crt` and `node.key`. The CA's key is not checked. A file that is absent or unreadable does
    /// not count as damaged.
    pub fn damage(&self, stems: &[&str]) -> Vec<String> {
        let mut lines: Vec<String> = self.fault.iter().map(|why| format!("{}: {why}", self.path)).collect();
        for stem in stems {
            let Some(file) = self.file(&format!("{stem}.crt")) else { continue };
            lines.extend(file.fault.iter().map(|why| format!("{}/{stem}.crt: {why}", self.path)));

            if *stem == ROOT_PAIR
                && let Some(Fact::Known(certificate)) = &file.certificate
                && certificate.common_name.as_deref() != Some(ROOT)
                && !certificate.is_for(ROOT)
            {
                let found = certificate.common_name.as_deref().unwrap_or("nobody").escape_debug();
                lines.push(format!("{}/{stem}.crt is for '{found}', not for '{ROOT}'", self.path));
            }

            // A node does not read the CA's key.
            if *stem != "ca" {
                lines.extend(self.key_damage(stem));
            }
        }
        lines
    }

    /// Returns the fault of `STEM.key`, if it is known to be invalid or not to match `STEM.crt`.
    pub fn key_damage(&self, stem: &str) -> Option<String> {
        let damage = key_damage(stem, self.file(&format!("{stem}.crt"))?.key.as_ref()?)?;
        Some(format!("{}/{damage}", self.path))
    }
}

/// Describes the fault of `STEM.key` in a line that begins with that name. Returns `None` if no fault is
/// known.
pub(crate) fn key_damage(stem: &str, key_match: &Fact<KeyMatch>) -> Option<String> {
    match key_match {
        Fact::Known(KeyMatch::NoKey) => {
            Some(format!("{stem}.key: this is not a PEM private key, or is truncated or encrypted"))
        }
        Fact::Known(KeyMatch::Differs) => Some(format!("{stem}.key is not the key of {stem}.crt")),
        Fact::Known(KeyMatch::Fits) | Fact::Unknown(_) => None,
    }
}

/// A file of a certificate directory.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct CertificateFile {
    /// Its name.
    pub name: String,
    /// Permission bits, such as `0o600`.
    pub mode: u32,
    /// Its owner.
    pub owner: String,
    /// Size in bytes.
    pub size: u64,
    /// The parsed certificate, for `*.crt` files. Keys are never read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<Fact<Certificate>>,
    /// The parse error, for a `*.crt` file that was read and is not a certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<String>,
    /// The comparison with its private key. Set for `ca.crt`, `node.crt` and `client.root.crt` if the key
    /// exists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<Fact<KeyMatch>>,
    /// SHA-256 as 64 lower-case hex digits, of `ca.key` only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sha256: Option<Fact<String>>,
}

/// The result of comparing a private key with its certificate.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum KeyMatch {
    /// Both have the same public key.
    Fits,
    /// The key belongs to another certificate.
    Differs,
    /// The file has no PEM private key that openssl can read.
    NoKey,
}

/// The file that the configuration names as the CA's private key.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct AuthorityKey {
    /// Its path.
    pub path: String,
    /// SHA-256 as 64 lower-case hex digits. `None` if the file is absent or empty.
    pub sha256: Fact<Option<String>>,
    /// Permission bits, such as `0o600`. `None` if the file is absent or they could not be read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<u32>,
}

/// The facts about the CA that can be read without issuing a certificate.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct AuthorityFacts {
    /// The place where certificates are issued, for display, such as `host n1`.
    pub place: String,
    /// SHA-256 of its certificate, as 64 lower-case hex digits.
    pub fingerprint: String,
    /// The time at which its certificate expires.
    pub not_after: Timestamp,
    /// `true` if its private key can be read where certificates are issued.
    pub can_sign: Fact<bool>,
    /// The comparison of that key with the certificate. `None` if the issuer does not compare them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<Fact<KeyMatch>>,
    /// The release of the `kwbase` that [issues](crate::request::Certificates::Issue) certificates. Unknown
    /// if that program cannot run, and `None` if the issuer does not use `kwbase`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub build: Option<Fact<String>>,
    /// The file of its private key, if the key is in a file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_file: Option<AuthorityKeyFile>,
    /// The fingerprint of the CA that each member's host and the operator trust, by a name for display.
    pub trusted: BTreeMap<String, Fact<String>>,
    /// Hosts that can only issue their own certificates from the
    /// [archive](crate::request::Certificates::Archive), because `deploy.sh join` replaces any existing ones.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub archive_only: BTreeSet<HostName>,
}

/// A file with a private key.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct AuthorityKeyFile {
    /// The host. It may be outside the inventory, such as the caller's own machine.
    pub host: HostName,
    /// Its path there.
    pub path: String,
    /// Permission bits, such as `0o600`. `None` if the file is absent or they could not be read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<u32>,
}

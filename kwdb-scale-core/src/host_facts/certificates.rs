//! The certificate directory of a host, what of it is damaged, and the authority that issues certificates.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::certificate::{Certificate, ROOT};
use crate::fact::Fact;
use crate::topology::HostName;

/// The name, less its ending, of that user's certificate and key.
const ROOT_PAIR: &str = "client.root";

/// A certificate directory.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct CertificateDirectory {
    /// Its path.
    pub path: String,
    /// Why it is none, such as a file in its place; then it has no files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<String>,
    /// What is in it, by name. Directories are left out.
    pub files: Vec<CertificateFile>,
}

impl CertificateDirectory {
    /// The file of that name.
    pub fn file(&self, name: &str) -> Option<&CertificateFile> {
        self.files.iter().find(|f| f.name == name)
    }

    /// What the certificate of that name says; unknown with a reason when it is absent or cannot be read.
    pub fn certificate(&self, name: &str) -> Fact<&Certificate> {
        match self.file(name).map(|f| &f.certificate) {
            Some(Some(fact)) => fact.as_ref(),
            Some(None) => Fact::unknown(format!("{}/{name} was not read", self.path)),
            None => Fact::unknown(format!("there is no {}/{name}", self.path)),
        }
    }

    /// What surely is damaged of these certificates and their keys (but for the authority's), one a line. What is absent or
    /// could not be read is no damage.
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
            // A node does not read the authority's key.
            if *stem != "ca" {
                lines.extend(self.key_damage(stem));
            }
        }
        lines
    }

    /// What surely is damaged of the key beside a certificate.
    pub fn key_damage(&self, stem: &str) -> Option<String> {
        let damage = key_damage(stem, self.file(&format!("{stem}.crt"))?.key.as_ref()?)?;
        Some(format!("{}/{damage}", self.path))
    }
}

/// What surely is damaged of the key `STEM.key`, in one line that begins with its name.
pub(crate) fn key_damage(stem: &str, told: &Fact<KeyMatch>) -> Option<String> {
    match told {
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
    /// Bytes.
    pub size: u64,
    /// What it says, for files `*.crt`. Keys are never read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<Fact<Certificate>>,
    /// Why it is no certificate, for files `*.crt` that were read and are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<String>,
    /// Whether the key beside it is its own: of `ca.crt`, `node.crt` and `client.root.crt` that have one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<Fact<KeyMatch>>,
    /// SHA-256 as 64 lower-case hex digits, of `ca.key` only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sha256: Option<Fact<String>>,
}

/// What lies beside a certificate as its key.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum KeyMatch {
    /// The certificate's own key: the two have one public key.
    Fits,
    /// Another key.
    Differs,
    /// No private key in PEM form that openssl reads.
    NoKey,
}

/// The file in which the private key of the cluster's authority lies by the caller's configuration.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct AuthorityKey {
    /// Its path.
    pub path: String,
    /// SHA-256 as 64 lower-case hex digits; `None` when there is no such file, or an empty one.
    pub sha256: Fact<Option<String>>,
    /// Permission bits, such as `0o600`; `None` when there is no such file, or they could not be had.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<u32>,
}

/// The authority that issues, as it can be seen without issuing anything.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct AuthorityFacts {
    /// Where the certificates are made, for people: such as `host n1`.
    pub place: String,
    /// SHA-256 of its certificate, as 64 lower-case hex digits.
    pub fingerprint: String,
    /// Its certificate is valid until then.
    pub not_after: Timestamp,
    /// Whether its private key can be read where the certificates are made.
    pub can_sign: Fact<bool>,
    /// Whether that key is the certificate's; `None` where nobody compares them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<Fact<KeyMatch>>,
    /// Release of the `kwbase` with which certificates are [issued](crate::request::Certificates::Issue), unknown with a reason where that
    /// cannot run; `None` where they are issued by other means.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub build: Option<Fact<String>>,
    /// The file of its private key, where it is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_file: Option<AuthorityKeyFile>,
    /// Fingerprint of the authority that each of these trusts, by a name for people: hosts of members, the operator.
    pub trusted: BTreeMap<String, Fact<String>>,
    /// Hosts whose certificates can only be made there, of the [archive](crate::request::Certificates::Archive): `deploy.sh join` replaces
    /// whatever lies there by what it makes itself.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub archive_only: BTreeSet<HostName>,
}

/// A file with a private key.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct AuthorityKeyFile {
    /// The host, which need not be one of the caller's inventory: the caller's own machine has a name, too.
    pub host: HostName,
    /// Its path there.
    pub path: String,
    /// Permission bits, such as `0o600`; `None` when there is no such file, or they could not be had.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<u32>,
}

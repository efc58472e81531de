//! Issues, transfers and installs the certificates of a host that joins a secure cluster.
//!
//! There are two methods:
//!
//! * **Issue** is the safer one. The certificates of the node and of root are issued where the key of the
//!   certificate authority (CA) is. Only `ca.crt` and the two pairs are transferred.
//! * **Archive** follows KWDB's page "Cluster Scaling". `kaiwudb_certs.tar.gz`, with `ca.crt` and the CA's
//!   private key, is created on the node that has them, and extracted on the new host. The certificates are
//!   then issued there, a step that the page omits for the `kwbase` method.
//!
//! | item | purpose |
//! |---|---|
//! | [`CertificateIssuer`] | issues certificates; implement it for a CA of your own |
//! | [`IssueOnHost`] | the issuer that runs `kwbase cert` on the host with the CA's key |
//! | [`CertificateSet`], [`Pair`] | the issued files; private keys print as `[redacted]` |
//! | [`Archive`] | the manual's archive, validated in memory |
//! | [`put_archive`], [`remove_archive`] | the archive as a file on a host, for `deploy.sh join` |
//! | [`node_names`] | the names and addresses in a node's certificate |
//!
//! Changes on the new host go through the port [`CertificateControl`](crate::ports::CertificateControl),
//! which [`Kwbase`](crate::kwbase::Kwbase) implements.

pub mod archive;
pub(crate) mod found;
mod install;
mod on_host;
#[cfg(test)]
mod tests;

use std::fmt::Debug;
use std::net::IpAddr;
use std::time::Duration;

use async_trait::async_trait;
use jiff::Timestamp;

pub use archive::{Archive, ArchiveError};
pub(crate) use install::{CertificateDirectory, find_archive, remove_partial_upload};
pub use install::{put_archive, remove_archive};
pub use on_host::IssueOnHost;

use crate::fact::Fact;
use crate::host_facts::KeyMatch;
use crate::host_facts::x509::{Certificate, purpose_fault};
pub use crate::host_facts::x509::{EXPIRES_SOON, ROOT, brief};
use crate::ports::{PortError, PortErrorKind};
use crate::secret::Secret;
use crate::topology::HostName;

/// The default `--lifetime` of `kwbase cert`: five years.
const DEFAULT_LIFETIME: &str = "43920h";

/// A certificate with its private key, both in PEM.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Pair {
    /// The certificate.
    pub certificate: String,
    /// The key; PKCS#1 (`RSA PRIVATE KEY`) as `kwbase` writes it, or any other form that it reads.
    pub key: Secret,
}

/// All certificates and keys that a host needs.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct CertificateSet {
    /// `ca.crt`: the CA's certificate in PEM. Other certificates may follow it.
    pub ca: String,
    /// `node.crt` and `node.key`.
    pub node: Pair,
    /// `client.root.crt` and `client.root.key`.
    pub root: Pair,
}

/// The facts about the CA that can be read without issuing a certificate.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct IssuingAuthority {
    /// The certificate with which it signs.
    pub certificate: Certificate,
    /// `true` if its private key can be read where certificates are issued.
    pub can_sign: Fact<bool>,
    /// The comparison of that key with the certificate. `None` if the issuer does not compare them.
    pub key: Option<Fact<KeyMatch>>,
    /// The release of the `kwbase` that issues certificates. Unknown if that program cannot run, and `None`
    /// if the issuer does not use `kwbase`.
    pub build: Option<Fact<String>>,
    /// Permission bits of its private key, such as `0o600`. `None` if the key is not a file, is absent, or
    /// they could not be read.
    pub key_mode: Option<u32>,
}

/// A request to issue certificates.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct IssueOrder {
    /// Names and IP addresses that the node's certificate must be valid for; at least one.
    pub names: Vec<String>,
    /// The [fingerprint](Certificate::fingerprint) of the expected CA. An issuer with another CA must refuse.
    pub authority: String,
    /// A part of the name of every temporary file, by which it is found after an interruption. It has only
    /// letters, digits and dashes.
    pub tag: String,
    /// The current time. It is used to shorten the lifetime, because kwbase refuses one that outlasts the CA.
    pub now: Timestamp,
    /// Time limit. An operation stops waiting at the limit of the whole step, which is four times this plus
    /// 30 s.
    pub deadline: Duration,
}

/// Issues certificates from the cluster's CA.
#[async_trait]
pub trait CertificateIssuer: Debug + Send + Sync {
    /// Returns the place where certificates are issued, for display, such as `host n1`.
    fn place(&self) -> String;

    /// Returns the host and the path of the CA's private key, if it is a file that an inspection of the host
    /// can find. The default returns `None`.
    fn key_file(&self) -> Option<(&HostName, &str)> {
        None
    }

    /// Inspects the CA. Changes nothing.
    async fn authority(&self, deadline: Duration) -> Result<IssuingAuthority, PortError>;

    /// Issues the pairs of a node and of root. May be repeated; each call issues new ones.
    ///
    /// It must leave no files behind, whether it succeeds or fails. Files that a lost connection leaves are
    /// found by the order's tag.
    async fn issue(&self, order: &IssueOrder) -> Result<CertificateSet, PortError>;

    /// Creates and validates the archive of the CA's certificate and **private key**. It must leave no files
    /// behind.
    ///
    /// Fails with [`Unsupported`](PortErrorKind::Unsupported) if the key must not be exported. The default
    /// always does.
    async fn archive(&self, order: &IssueOrder) -> Result<Archive, PortError> {
        let _ = order;
        let text = format!("{} does not export its private key: use the method issue", self.place());
        Err(PortError::new(PortErrorKind::Unsupported, text))
    }

    /// Returns the paths that interrupted orders with this tag have left, each with its host. Changes
    /// nothing. The default returns none.
    async fn leftovers(&self, tag: &str, deadline: Duration) -> Result<Vec<String>, PortError> {
        let _ = tag;
        let _ = deadline;
        Ok(Vec::new())
    }

    /// Removes the files that interrupted orders with this tag have left. May be repeated. The default does
    /// nothing.
    async fn clean(&self, tag: &str, deadline: Duration) -> Result<(), PortError> {
        let _ = tag;
        let _ = deadline;
        Ok(())
    }
}

// `automock` cannot return the references of `key_file`.
#[cfg(feature = "mock")]
mockall::mock! {
    /// A mock of [`CertificateIssuer`]. It has no [`key_file`](CertificateIssuer::key_file).
    #[derive(Debug)]
    pub CertificateIssuer {}

    #[async_trait]
    impl CertificateIssuer for CertificateIssuer {
        fn place(&self) -> String;
        async fn authority(&self, deadline: Duration) -> Result<IssuingAuthority, PortError>;
        async fn issue(&self, order: &IssueOrder) -> Result<CertificateSet, PortError>;
        async fn archive(&self, order: &IssueOrder) -> Result<Archive, PortError>;
        async fn leftovers(&self, tag: &str, deadline: Duration) -> Result<Vec<String>, PortError>;
        async fn clean(&self, tag: &str, deadline: Duration) -> Result<(), PortError>;
    }
}

/// Returns one line for each fault in a host's certificates. Each line names the file.
///
/// `ca`, `node` and `root` are PEM texts, or `None` if the file is absent. Signatures are not verified here;
/// TLS does that when they are used.
///
/// `authority` is the fingerprint of the cluster's CA, and `names` are those that the node's certificate must
/// cover. Without `now`, expiry is not checked.
pub(crate) fn certificate_faults(
    ca: Option<&str>,
    node: Option<&str>,
    root: Option<&str>,
    authority: &str,
    names: &[String],
    now: Option<Timestamp>,
) -> Vec<String> {
    let mut faults = Vec::new();
    let ca = parse_or_report("ca.crt", ca, &mut faults);
    let node = parse_or_report("node.crt", node, &mut faults);
    let root = parse_or_report("client.root.crt", root, &mut faults);

    if let Some(ca) = &ca
        && !ca.is_or_has(authority)
    {
        faults.push(format!(
            "ca.crt is from a different CA ({}) than the cluster's ({})",
            brief(&ca.fingerprint),
            brief(authority)
        ));
    }

    for (file, certificate, user) in [("node.crt", &node, "node"), ("client.root.crt", &root, ROOT)] {
        if let Some(certificate) = certificate {
            faults.extend(leaf_faults(file, certificate, user, ca.as_ref(), now));
        }
    }

    if let Some(node) = &node {
        let missing: Vec<&str> = names.iter().map(String::as_str).filter(|name| !node.is_for(name)).collect();
        if !missing.is_empty() {
            faults.push(format!("node.crt is not valid for {}", missing.join(", ")));
        }
    }
    faults
}

/// Parses a certificate file. If it is absent or invalid, adds a line to `faults` instead.
fn parse_or_report(file: &str, pem: Option<&str>, faults: &mut Vec<String>) -> Option<Certificate> {
    match pem.map(Certificate::from_pem) {
        Some(Ok(certificate)) => return Some(certificate),
        Some(Err(e)) => faults.push(format!("{file}: {e}")),
        None => faults.push(format!("{file} is not there")),
    }
    None
}

/// Checks the node or client certificate in `file`: it must be issued by `ca`, be made out to `user`, suit
/// its purpose, and not expire too soon. Returns one line for each fault.
fn leaf_faults(
    file: &str,
    certificate: &Certificate,
    user: &str,
    ca: Option<&Certificate>,
    now: Option<Timestamp>,
) -> Vec<String> {
    let mut faults = Vec::new();
    if ca.is_some_and(|ca| !certificate.names_as_issuer(ca)) {
        faults.push(format!("{file} was not signed by the CA in ca.crt"));
    }
    if certificate.common_name.as_deref() != Some(user) {
        let found = certificate.common_name.as_deref().unwrap_or("nobody");
        faults.push(format!("{file} is for '{}', not for '{user}'", found.escape_debug()));
    }
    faults.extend(purpose_fault(file, certificate));
    if now.is_some_and(|now| expires_too_soon(certificate, ca, now)) {
        faults.push(format!("{file} expires at {}", certificate.not_after));
    }
    faults
}

/// Returns `true` if a certificate has expired, or expires soon although its CA could issue one that lasts
/// longer.
fn expires_too_soon(certificate: &Certificate, ca: Option<&Certificate>, now: Timestamp) -> bool {
    let left = certificate.not_after.duration_since(now);
    let ends_with_ca =
        ca.is_some_and(|ca| ca.not_after.duration_since(certificate.not_after).as_hours() < 24);
    left < EXPIRES_SOON && !(ends_with_ca && left.is_positive())
}

impl CertificateSet {
    /// Checks these certificates and keys against the CA and the host names that `order` asks for. Returns
    /// one line for each fault.
    pub fn faults(&self, order: &IssueOrder) -> Vec<String> {
        let mut faults = certificate_faults(
            Some(&self.ca),
            Some(&self.node.certificate),
            Some(&self.root.certificate),
            &order.authority,
            &order.names,
            None,
        );

        for (file, pair) in [("node.key", &self.node), ("client.root.key", &self.root)] {
            if !pair.key.expose().contains("PRIVATE KEY-----") {
                faults.push(format!("{file} is not a private key in PEM form"));
            }
        }
        faults
    }
}

/// Returns the names and addresses for a node's certificate: `wanted`, then `127.0.0.1` and `localhost`, then
/// `extra`. Wildcard addresses are left out unless `extra` has them.
///
/// ```
/// # use kwdb_scale_core::certs::node_names;
/// let names = node_names(["10.0.0.5".to_owned(), "0.0.0.0".to_owned()], &["db5".to_owned()]);
/// assert_eq!(names, ["10.0.0.5", "127.0.0.1", "localhost", "db5"]);
/// ```
pub fn node_names(wanted: impl IntoIterator<Item = String>, extra: &[String]) -> Vec<String> {
    let loopback = ["127.0.0.1", "localhost"].map(str::to_owned);
    let wanted = wanted
        .into_iter()
        .chain(loopback)
        .map(strip_brackets)
        .filter(|name| !name.is_empty() && !is_wildcard_address(name));
    let extra = extra.iter().cloned().map(strip_brackets);

    let mut names: Vec<String> = Vec::new();
    for name in wanted.chain(extra) {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    names
}

fn is_wildcard_address(name: &str) -> bool {
    name.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified())
}

fn strip_brackets(name: String) -> String {
    name.trim_start_matches('[').trim_end_matches(']').to_owned()
}

/// Checks that `name` is valid as a host name or IP address in a certificate.
///
/// # Errors
/// One line with the name and the reason.
pub fn check_name(name: &str) -> Result<(), String> {
    let shown = name.escape_debug();
    let harmless = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_' | ':' | '*');
    if name.is_empty() || name.len() > 253 {
        return Err(format!("the name '{shown}' is empty or longer than 253 characters"));
    }
    if name.starts_with('-') || !name.chars().all(harmless) {
        return Err(format!(
            "'{shown}' is not a host name or IP address; use letters, digits, dots and dashes, or an address"
        ));
    }
    Ok(())
}

fn check_order(order: &IssueOrder) -> Result<(), PortError> {
    let config = |why: String| PortError::new(PortErrorKind::Config, why);
    check_tag(&order.tag)?;
    if order.names.is_empty() {
        return Err(config("a certificate needs at least one name".to_owned()));
    }
    order.names.iter().try_for_each(|n| check_name(n)).map_err(config)
}

/// Checks that an order's tag is safe in the names of temporary files: 4 to 64 letters, digits and dashes.
fn check_tag(tag: &str) -> Result<(), PortError> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-';
    if tag.len() < 4 || tag.len() > 64 || !tag.chars().all(is_allowed) {
        let text = format!(
            "'{}' cannot be used in temporary file names: use letters, digits and dashes",
            tag.escape_debug()
        );
        return Err(PortError::new(PortErrorKind::Config, text));
    }
    Ok(())
}

/// Returns a `--lifetime` that ends an hour before the CA, if kwbase's default of 43920 hours would outlast
/// it. kwbase refuses a certificate that outlasts its CA.
fn shortened_lifetime(authority: &Certificate, now: Timestamp) -> Option<String> {
    const DEFAULT_HOURS: i64 = 43_920;
    let hours_left = authority.not_after.duration_since(now).as_hours();
    (hours_left <= DEFAULT_HOURS).then(|| format!("{}h", (hours_left - 1).max(1)))
}

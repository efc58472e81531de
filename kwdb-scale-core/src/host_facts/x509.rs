//! The fields of an X.509 certificate that scaling needs: subject, issuer, host names and validity period.
//!
//! This module only parses. It does not verify signatures, which TLS does when the certificate is used.
//! [`Certificate::names_as_issuer`] detects a wrong file before an operation starts.

use std::net::IpAddr;

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use x509_cert::der::asn1::{ObjectIdentifier, OctetString};
use x509_cert::der::{Decode, DecodePem, Encode};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{
    AuthorityKeyIdentifier, BasicConstraints, ExtendedKeyUsage, SubjectAltName, SubjectKeyIdentifier,
};

use crate::util::canonical::sha256_hex;

/// The user whose client certificate `kwbase node decommission` and `quit` need.
pub const ROOT: &str = "root";
/// A certificate that expires within this time is reissued. A CA that expires within it issues no
/// certificates.
pub const EXPIRES_SOON: SignedDuration = SignedDuration::from_hours(30 * 24);
/// File name of the certificate archive in KWDB's manual. `deploy.sh join` requires this name.
pub const ARCHIVE: &str = "kaiwudb_certs.tar.gz";

/// Object identifiers of RFC 5280.
mod oid {
    pub(super) const COMMON_NAME: &str = "2.5.4.3";
    pub(super) const SUBJECT_KEY: &str = "2.5.29.14";
    pub(super) const SUBJECT_ALT_NAME: &str = "2.5.29.17";
    pub(super) const BASIC_CONSTRAINTS: &str = "2.5.29.19";
    pub(super) const AUTHORITY_KEY: &str = "2.5.29.35";
    pub(super) const EXTENDED_KEY_USAGE: &str = "2.5.29.37";
    pub(super) const ANY_PURPOSE: &str = "2.5.29.37.0";
    pub(super) const SERVER_AUTH: &str = "1.3.6.1.5.5.7.3.1";
    pub(super) const CLIENT_AUTH: &str = "1.3.6.1.5.5.7.3.2";
}

/// The parsed fields of a certificate.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Certificate {
    /// Subject, such as `CN=node,O=KWDB`.
    pub subject: String,
    /// Common name of the subject, such as `node` or `root`.
    pub common_name: Option<String>,
    /// Issuer.
    pub issuer: String,
    /// DNS names and IP addresses for which it is valid, in the order in which it lists them.
    pub names: Vec<String>,
    /// Valid from.
    pub not_before: Timestamp,
    /// Valid until.
    pub not_after: Timestamp,
    /// `true` if it may sign other certificates.
    pub is_ca: bool,
    /// Its extended key usages, as object identifiers. `None` if it lacks that extension, which allows every
    /// use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub purposes: Option<Vec<String>>,
    /// SHA-256 of its DER form, as 64 lower-case hex digits.
    pub fingerprint: String,
    subject_key: Option<String>,
    authority_key: Option<String>,
    /// The other certificates of its file: after a rotation `ca.crt` holds the new authority, then the old
    /// one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    others: Vec<Certificate>,
}

/// The error for a certificate that cannot be parsed.
#[derive(Debug, thiserror::Error)]
#[error("this is not a PEM certificate: {0}")]
pub struct CertificateError(x509_cert::der::Error);

impl Certificate {
    pub(crate) fn is_of_a_bundle(&self) -> bool {
        !self.others.is_empty()
    }

    /// Parses the first certificate of a PEM text. Later certificates are kept with it if they can be parsed.
    ///
    /// ```
    /// use kwdb_scale_core::host_facts::x509::Certificate;
    /// assert!(Certificate::from_pem("-----BEGIN NOTHING-----").is_err());
    /// ```
    ///
    /// # Errors
    /// [`CertificateError`]: the text does not begin with a certificate.
    pub fn from_pem(text: &str) -> Result<Self, CertificateError> {
        const BEGIN: &str = "-----BEGIN CERTIFICATE-----";

        let mut starts = text.match_indices(BEGIN).map(|(at, _)| at);
        let first_start = starts.next().unwrap_or(0);
        let mut first = Self::from_pem_at(text, first_start).map_err(CertificateError)?;

        for other in starts.filter_map(|start| Self::from_pem_at(text, start).ok()) {
            if !first.is_or_has(&other.fingerprint) {
                first.others.push(other);
            }
        }
        Ok(first)
    }

    /// Returns `true` if it, or another certificate of its file, has this fingerprint.
    pub fn is_or_has(&self, fingerprint: &str) -> bool {
        self.fingerprint == fingerprint || self.others.iter().any(|other| other.fingerprint == fingerprint)
    }

    fn from_pem_at(text: &str, start: usize) -> Result<Self, x509_cert::der::Error> {
        const END: &str = "-----END CERTIFICATE-----";

        let rest = text.get(start..).unwrap_or_default();
        let pem = rest.find(END).and_then(|at| rest.get(..at + END.len())).unwrap_or(rest);
        let x509 = x509_cert::Certificate::from_pem(format!("{pem}\n"))?;
        Self::from_x509(&x509)
    }

    fn from_x509(x509: &x509_cert::Certificate) -> Result<Self, x509_cert::der::Error> {
        let body = x509.tbs_certificate();
        let alt_names = decode_extension::<SubjectAltName>(body, oid::SUBJECT_ALT_NAME)?;
        let constraints = decode_extension::<BasicConstraints>(body, oid::BASIC_CONSTRAINTS)?;
        let purposes = decode_extension::<ExtendedKeyUsage>(body, oid::EXTENDED_KEY_USAGE)?;
        let subject_key = decode_extension::<SubjectKeyIdentifier>(body, oid::SUBJECT_KEY)?;
        let authority_key = decode_extension::<AuthorityKeyIdentifier>(body, oid::AUTHORITY_KEY)?;

        let common_name_id = ObjectIdentifier::new(oid::COMMON_NAME)?;
        let common_name = body.subject().iter().find(|attribute| attribute.oid == common_name_id);

        Ok(Self {
            subject: body.subject().to_string(),
            common_name: common_name.map(|a| String::from_utf8_lossy(a.value.value()).into_owned()),
            issuer: body.issuer().to_string(),
            names: alt_names
                .map(|SubjectAltName(names)| names.iter().filter_map(dns_name_or_ip).collect())
                .unwrap_or_default(),
            not_before: to_timestamp(body.validity().not_before)?,
            not_after: to_timestamp(body.validity().not_after)?,
            is_ca: constraints.is_some_and(|c| c.ca),
            purposes: purposes.map(|ExtendedKeyUsage(ids)| ids.iter().map(ToString::to_string).collect()),
            fingerprint: sha256_hex(x509.to_der()?),
            subject_key: subject_key.map(|SubjectKeyIdentifier(id)| key_id_hex(&id)),
            authority_key: authority_key.and_then(|k| k.key_identifier).map(|k| key_id_hex(&k)),
            others: Vec::new(),
        })
    }

    /// Returns `true` if it is valid for a host name or an IP address.
    pub fn is_for(&self, host: &str) -> bool {
        let host = host.trim_start_matches('[').trim_end_matches(']');
        match host.parse::<IpAddr>() {
            Ok(ip) => self.names.iter().any(|n| n.parse() == Ok(ip)),
            Err(_) => {
                self.names.iter().any(|name| name.eq_ignore_ascii_case(host) || matches_wildcard(name, host))
            }
        }
    }

    /// Returns `true` if its extended key usage allows a server to present it.
    pub fn may_serve(&self) -> bool {
        self.is_meant_for(oid::SERVER_AUTH)
    }

    /// Returns `true` if its extended key usage allows a client to present it. Nodes are also clients of each
    /// other.
    pub fn may_log_in(&self) -> bool {
        self.is_meant_for(oid::CLIENT_AUTH)
    }

    fn is_meant_for(&self, purpose: &str) -> bool {
        self.purposes.as_ref().is_none_or(|list| list.iter().any(|p| p == purpose || p == oid::ANY_PURPOSE))
    }

    /// Returns `true` if its issuer is `authority` or another certificate in the same file as `authority`.
    /// The chain may lead through the intermediate CAs in its own file. Compares names, and also key
    /// identifiers if both certificates have one.
    pub fn names_as_issuer(&self, authority: &Self) -> bool {
        // Self-signed roots are skipped: a root may lack the issuer's key identifier, and all roots from
        // `kwbase cert` have the same name.
        let intermediates = || self.others.iter().filter(|ca| ca.issuer != ca.subject);
        let chain =
            std::iter::successors(Some(self), |link| intermediates().find(|ca| link.is_issued_by(ca)));

        // Limit the length, because CAs that name each other as issuer would form an endless chain.
        chain.take(self.others.len() + 1).any(|link| link.is_issued_by_file_of(authority))
    }

    /// Returns `true` if its issuer is `authority`, or another certificate from the same PEM file.
    fn is_issued_by_file_of(&self, authority: &Self) -> bool {
        self.is_issued_by(authority) || authority.others.iter().any(|ca| self.is_issued_by(ca))
    }

    fn is_issued_by(&self, ca: &Self) -> bool {
        let keys_match = match (&self.authority_key, &ca.subject_key) {
            (Some(named), Some(actual)) => named == actual,
            _ => true,
        };
        ca.is_ca && self.issuer == ca.subject && keys_match
    }
}

fn decode_extension<'a, T: Decode<'a, Error = x509_cert::der::Error>>(
    body: &'a x509_cert::TbsCertificate,
    id: &str,
) -> Result<Option<T>, x509_cert::der::Error> {
    let id = ObjectIdentifier::new(id)?;
    let extension = body.extensions().into_iter().flatten().find(|extension| extension.extn_id == id);
    extension.map(|extension| T::from_der(extension.extn_value.as_bytes())).transpose()
}

/// Returns `true` if `name` is `*.DOMAIN`, and `host` is exactly one label below that domain.
fn matches_wildcard(name: &str, host: &str) -> bool {
    let Some(domain) = name.strip_prefix("*.") else { return false };
    host.split_once('.').is_some_and(|(_, parent)| domain.eq_ignore_ascii_case(parent))
}

fn key_id_hex(bytes: &OctetString) -> String {
    base16ct::lower::encode_string(bytes.as_bytes())
}

fn dns_name_or_ip(name: &GeneralName) -> Option<String> {
    match name {
        GeneralName::DnsName(dns) => Some(dns.to_string()),
        GeneralName::IpAddress(bytes) => {
            let bytes = bytes.as_bytes();
            let ip = match <[u8; 4]>::try_from(bytes) {
                Ok(v4) => IpAddr::from(v4),
                Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
            };
            Some(ip.to_string())
        }
        _ => None,
    }
}

fn to_timestamp(time: x509_cert::time::Time) -> Result<Timestamp, x509_cert::der::Error> {
    let seconds = i64::try_from(time.to_unix_duration().as_secs()).unwrap_or(i64::MAX);
    Timestamp::from_second(seconds).map_err(|_| x509_cert::der::ErrorKind::DateTime.into())
}

/// Returns a one-line error if the extended key usage does not allow the role that the file name implies. TLS
/// would reject such a certificate.
pub(crate) fn purpose_fault(file: &str, certificate: &Certificate) -> Option<String> {
    // Each certificate must be usable by a client, and the node's by a server too.
    let must_serve = file == "node.crt";
    let serves = !must_serve || certificate.may_serve();
    let missing = match (serves, certificate.may_log_in()) {
        (true, true) => return None,
        (false, true) => "of a server",
        (true, false) => "of a client",
        (false, false) => "of a server and of a client",
    };
    Some(format!("{file} may not be used as that {missing} (extended key usage)"))
}

/// Shortens a fingerprint for display.
pub fn brief(fingerprint: &str) -> String {
    fingerprint.chars().take(16).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    // The files were created by `kwbase cert` of KWDB V3.2.1.
    fn read_pem(name: &str) -> String {
        std::fs::read_to_string(format!("{}/tests/data/certs/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap()
    }

    fn read(name: &str) -> Certificate {
        Certificate::from_pem(&read_pem(name)).unwrap()
    }

    #[test]
    fn a_chain_may_lead_through_intermediates_in_the_same_file() {
        let root = read("ca.crt");
        let other = read("other-ca.crt");
        // Returns a copy of `like` with another subject, which names `by` as its issuer.
        let issued = |subject: &str, by: &Certificate, like: &Certificate| Certificate {
            subject: subject.to_owned(),
            subject_key: Some(subject.to_owned()),
            issuer: by.subject.clone(),
            authority_key: by.subject_key.clone(),
            ..like.clone()
        };
        let intermediate = |subject: &str, by: &Certificate| issued(subject, by, &root);

        let upper = intermediate("CN=Upper", &root);
        let lower = intermediate("CN=Lower", &upper);
        let leaf = issued("CN=node", &lower, &read("node.crt"));

        let leaf_with = |others: &[&Certificate]| Certificate {
            others: others.iter().copied().cloned().collect(),
            ..leaf.clone()
        };

        // The order of the intermediates does not matter.
        assert!(leaf_with(&[&lower, &upper]).names_as_issuer(&root));
        assert!(leaf_with(&[&upper, &root, &lower]).names_as_issuer(&root));

        // An intermediate is missing, or the root is another.
        assert!(!leaf_with(&[]).names_as_issuer(&root));
        assert!(!leaf_with(&[&lower]).names_as_issuer(&root));
        assert!(!leaf_with(&[&lower, &upper, &root]).names_as_issuer(&other));
    }

    #[test]
    fn parses_certificates_created_by_kwbase() {
        // These files are in tests/data/certs. The node's was made for the five names below.
        let ca = read("ca.crt");
        let node = read("node.crt");
        let root = read("client.root.crt");

        assert!(ca.is_ca);
        assert!(!node.is_ca);
        assert!(ca.names.is_empty());
        assert_eq!(ca.common_name.as_deref(), Some("KWDB CA"));
        assert_eq!((node.common_name.as_deref(), root.common_name.as_deref()), (Some("node"), Some("root")));
        assert_eq!(node.names, ["n5.example.com", "localhost", "10.0.0.5", "127.0.0.1", "::1"]);
        assert!(node.not_after > node.not_before);
        assert!(ca.not_after > node.not_after, "the CA expires last");
        assert_eq!(node.fingerprint.len(), 64, "32 bytes in hexadecimal");
    }

    #[test]
    fn reads_whether_a_certificate_is_for_a_server_or_a_client() {
        let ca = read("ca.crt");
        let node = read("node.crt");
        let root = read("client.root.crt");

        // A node is both a TLS server and a client, root is only a client, and the CA's usage is not
        // restricted.
        assert!(node.may_serve() && node.may_log_in());
        assert!(!root.may_serve() && root.may_log_in());
        assert!(ca.may_serve() && ca.may_log_in());
    }

    #[test]
    fn certificate_round_trips_through_json() {
        for certificate in [read("node.crt"), rotated_ca_file()] {
            let json = serde_json::to_string(&certificate).unwrap();
            assert_eq!(certificate, serde_json::from_str(&json).unwrap());
        }
    }

    #[test]
    fn matches_host_names_and_ip_addresses_like_a_tls_client() {
        // This certificate is for n5.example.com, localhost, 10.0.0.5, 127.0.0.1 and ::1.
        let node = read("node.crt");
        for good in ["10.0.0.5", "N5.example.com", "::1", "[::1]", "0:0:0:0:0:0:0:1"] {
            assert!(node.is_for(good), "{good}");
        }
        for bad in ["10.0.0.6", "example.com", "x.n5.example.com", "", "::2"] {
            assert!(!node.is_for(bad), "{bad}");
        }
    }

    #[test]
    fn distinguishes_two_cas_with_the_same_name() {
        // The CA of ca.crt has issued node.crt. The other CA has the same subject, but another key
        // identifier.
        let node = read("node.crt");
        let ours = read("ca.crt");
        let other = read("other-ca.crt");
        assert_eq!(ours.subject, other.subject);

        assert!(node.names_as_issuer(&ours), "{node:?} {ours:?}");
        assert!(!node.names_as_issuer(&other));
        assert!(!node.names_as_issuer(&node), "it is not self-signed");
    }

    /// Reads a CA file as it is after a rotation: other-ca.crt comes first, and ca.crt second.
    fn rotated_ca_file() -> Certificate {
        Certificate::from_pem(&(read_pem("other-ca.crt") + &read_pem("ca.crt"))).unwrap()
    }

    #[test]
    fn accepts_any_certificate_of_a_rotated_ca_file_as_issuer() {
        let issued_by_the_second_ca = read("node.crt");

        assert!(issued_by_the_second_ca.names_as_issuer(&rotated_ca_file()));
    }

    #[test]
    fn rotated_ca_file_matches_the_fingerprints_of_both_its_certificates() {
        let rotated = rotated_ca_file();
        let first = read("other-ca.crt");
        let second = read("ca.crt");

        assert_eq!(rotated.fingerprint, first.fingerprint);
        assert!(rotated.is_or_has(&second.fingerprint));
        assert!(!second.is_or_has(&first.fingerprint), "a single certificate matches no other");
    }

    #[test]
    fn rejects_text_that_is_not_a_certificate() {
        let pem = read_pem("ca.crt");
        let half = pem.get(..pem.len() / 2).unwrap();
        let without_content = "\
    -----BEGIN CERTIFICATE-----
    -----END CERTIFICATE-----";

        for text in ["", "x", half, without_content, "\u{fffd}"] {
            assert!(Certificate::from_pem(text).is_err(), "{text}");
        }
    }

    #[test]
    fn ignores_surrounding_text_a_second_copy_and_windows_line_endings() {
        let pem = read_pem("ca.crt");
        let padded = format!("Bag Attributes\n{pem}{pem}").replace('\n', "\r\n");
        assert_eq!(Certificate::from_pem(&padded).unwrap(), read("ca.crt"));
    }
}

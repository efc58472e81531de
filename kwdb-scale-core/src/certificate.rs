//! The fields of an X.509 certificate that scaling needs: subject, issuer, host names and validity period.
//!
//! This module only parses. It does not verify signatures, which TLS does when the certificate is used.
//! [`Certificate::names_as_issuer`] detects a wrong file before an operation starts.

use std::net::IpAddr;

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use x509_cert::der::asn1::OctetString;
use x509_cert::der::{Decode, DecodePem, Encode};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{
    AuthorityKeyIdentifier, BasicConstraints, ExtendedKeyUsage, SubjectAltName, SubjectKeyIdentifier,
};

use crate::canonical::hex;

/// The user whose client certificate `kwbase node decommission` and `quit` need.
pub const ROOT: &str = "root";
/// A certificate that expires within this time is reissued. A CA that expires within it issues no
/// certificates.
pub const EXPIRES_SOON: SignedDuration = SignedDuration::from_hours(30 * 24);
/// File name of the certificate archive in KWDB's manual. `deploy.sh join` requires this name.
pub const ARCHIVE: &str = "kaiwudb_certs.tar.gz";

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
    /// The other certificates of its file: after a rotation `ca.crt` holds the new authority, then the old one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    others: Vec<Certificate>,
}

/// The error for a certificate that cannot be parsed.
#[derive(Debug, thiserror::Error)]
#[error("this is not a PEM certificate: {0}")]
pub struct CertificateError(x509_cert::der::Error);

impl Certificate {
    /// Returns `true` if its file also contains other certificates.
    pub(crate) fn is_of_a_bundle(&self) -> bool {
        !self.others.is_empty()
    }

    /// Parses the first certificate of a PEM text. Later certificates are kept with it if they can be parsed.
    ///
    /// ```
    /// use kwdb_scale_core::certificate::Certificate;
    /// assert!(Certificate::from_pem("-----BEGIN NOTHING-----").is_err());
    /// ```
    ///
    /// # Errors
    /// [`CertificateError`]: the text does not begin with a certificate.
    pub fn from_pem(text: &str) -> Result<Self, CertificateError> {
        const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
        const END: &str = "-----END CERTIFICATE-----";
        let one = |from: usize| {
            let rest = text.get(from..).unwrap_or_default();
            let pem = rest.find(END).and_then(|at| rest.get(..at + END.len())).unwrap_or(rest);
            x509_cert::Certificate::from_pem(format!("{pem}\n")).and_then(|read| Self::of(&read))
        };
        let mut begins = text.match_indices(BEGIN).map(|(at, _)| at);
        let mut first = one(begins.next().unwrap_or(0)).map_err(CertificateError)?;
        for other in begins.filter_map(|at| one(at).ok()) {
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

    fn of(read: &x509_cert::Certificate) -> Result<Self, x509_cert::der::Error> {
        let body = &read.tbs_certificate;
        let extension = |oid| {
            let all = body.extensions.as_deref().unwrap_or_default();
            all.iter().find(|e| e.extn_id == oid).map(|e| e.extn_value.as_bytes())
        };
        let oid = |text: &str| {
            x509_cert::der::asn1::ObjectIdentifier::new(text).map_err(x509_cert::der::Error::from)
        };
        let alternative = extension(oid("2.5.29.17")?).map(SubjectAltName::from_der).transpose()?;
        let constraints = extension(oid("2.5.29.19")?).map(BasicConstraints::from_der).transpose()?;
        let purposes = extension(oid("2.5.29.37")?).map(ExtendedKeyUsage::from_der).transpose()?;
        let own = extension(oid("2.5.29.14")?).map(SubjectKeyIdentifier::from_der).transpose()?;
        let authority = extension(oid("2.5.29.35")?).map(AuthorityKeyIdentifier::from_der).transpose()?;
        let common = oid("2.5.4.3")?;
        let subject = &body.subject;
        let common_name = subject.0.iter().flat_map(|set| set.0.iter()).find(|a| a.oid == common);
        Ok(Self {
            subject: subject.to_string(),
            common_name: common_name.map(|a| String::from_utf8_lossy(a.value.value()).into_owned()),
            issuer: body.issuer.to_string(),
            names: alternative.map(|a| a.0.iter().filter_map(name).collect()).unwrap_or_default(),
            not_before: timestamp(body.validity.not_before)?,
            not_after: timestamp(body.validity.not_after)?,
            is_ca: constraints.is_some_and(|c| c.ca),
            purposes: purposes.map(|list| list.0.iter().map(ToString::to_string).collect()),
            fingerprint: hex(&Sha256::digest(read.to_der()?)),
            subject_key: own.map(|k| key(&k.0)),
            authority_key: authority.and_then(|k| k.key_identifier).map(|k| key(&k)),
            others: Vec::new(),
        })
    }

    /// Returns `true` if it is valid for a host name or an IP address.
    pub fn is_for(&self, host: &str) -> bool {
        let host = host.trim_start_matches('[').trim_end_matches(']');
        match host.parse::<IpAddr>() {
            Ok(ip) => self.names.iter().any(|n| n.parse() == Ok(ip)),
            Err(_) => self.names.iter().any(|n| {
                let under = n
                    .strip_prefix("*.")
                    .zip(host.split_once('.'))
                    .map(|(w, (_, h))| w.eq_ignore_ascii_case(h));
                n.eq_ignore_ascii_case(host) || under == Some(true)
            }),
        }
    }

    /// Returns `true` if its extended key usage allows a server to present it.
    pub fn may_serve(&self) -> bool {
        self.is_meant_for("1.3.6.1.5.5.7.3.1")
    }

    /// Returns `true` if its extended key usage allows a client to present it. Nodes are also clients of each
    /// other.
    pub fn may_log_in(&self) -> bool {
        self.is_meant_for("1.3.6.1.5.5.7.3.2")
    }

    fn is_meant_for(&self, purpose: &str) -> bool {
        const ANY: &str = "2.5.29.37.0";
        self.purposes.as_ref().is_none_or(|list| list.iter().any(|p| p == purpose || p == ANY))
    }

    /// Returns `true` if its issuer is `authority` or another certificate in the same file as `authority`.
    /// The chain may lead through the intermediate CAs in its own file. Compares names, and also key
    /// identifiers if both certificates have one.
    pub fn names_as_issuer(&self, authority: &Self) -> bool {
        let is_trusted =
            |link: &Self| [authority].into_iter().chain(&authority.others).any(|ca| link.is_issued_by(ca));
        // Self-signed roots are skipped: a root may lack the issuer's key identifier, and all roots from
        // `kwbase cert` have the same name.
        let intermediates = || self.others.iter().filter(|ca| ca.issuer != ca.subject);
        let chain =
            std::iter::successors(Some(self), |link| intermediates().find(|ca| link.is_issued_by(ca)));
        // Limit the length, because CAs that name each other as issuer would form an endless chain.
        chain.take(self.others.len() + 1).any(is_trusted)
    }

    fn is_issued_by(&self, ca: &Self) -> bool {
        let by_key = self.authority_key.as_ref().zip(ca.subject_key.as_ref()).is_none_or(|(a, b)| a == b);
        ca.is_ca && self.issuer == ca.subject && by_key
    }
}

fn key(bytes: &OctetString) -> String {
    hex(bytes.as_bytes())
}

fn name(name: &GeneralName) -> Option<String> {
    match name {
        GeneralName::DnsName(dns) => Some(dns.to_string()),
        GeneralName::IpAddress(bytes) => {
            let bytes = bytes.as_bytes();
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok().map(|ip| ip.to_string())
        }
        _ => None,
    }
}

fn timestamp(time: x509_cert::time::Time) -> Result<Timestamp, x509_cert::der::Error> {
    let seconds = i64::try_from(time.to_unix_duration().as_secs()).unwrap_or(i64::MAX);
    Timestamp::from_second(seconds).map_err(|_| x509_cert::der::ErrorKind::DateTime.into())
}

/// Returns a one-line error if the extended key usage does not allow the role that the file name implies. TLS
/// would reject such a certificate.
pub(crate) fn purpose_fault(file: &str, certificate: &Certificate) -> Option<String> {
    let serves = file != "node.crt" || certificate.may_serve();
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
    fn read(name: &str) -> Certificate {
        let path = format!("{}/tests/data/certs/{name}", env!("CARGO_MANIFEST_DIR"));
        Certificate::from_pem(&std::fs::read_to_string(path).unwrap()).unwrap()
    }

    #[test]
    fn a_chain_may_lead_through_intermediates_in_the_same_file() {
        let (root, other) = (read("ca.crt"), read("other-ca.crt"));
        let issued = |subject: &str, by: &Certificate, like: &Certificate| Certificate {
            subject: subject.to_owned(),
            subject_key: Some(subject.to_owned()),
            issuer: by.subject.clone(),
            authority_key: by.subject_key.clone(),
            ..like.clone()
        };
        let upper = issued("CN=Upper", &root, &root);
        let lower = issued("CN=Lower", &upper, &root);
        let leaf = issued("CN=node", &lower, &read("node.crt"));
        let with = |others: &[&Certificate]| Certificate {
            others: others.iter().copied().cloned().collect(),
            ..leaf.clone()
        };
        assert!(
            with(&[&lower, &upper]).names_as_issuer(&root)
                && with(&[&upper, &root, &lower]).names_as_issuer(&root)
        );
        assert!(!with(&[]).names_as_issuer(&root) && !with(&[&lower]).names_as_issuer(&root));
        assert!(!with(&[&lower, &upper, &root]).names_as_issuer(&other));
    }

    #[test]
    fn parses_certificates_created_by_kwbase() {
        let (ca, node, root) = (read("ca.crt"), read("node.crt"), read("client.root.crt"));
        assert!(ca.is_ca && !node.is_ca && ca.names.is_empty());
        assert_eq!(ca.common_name.as_deref(), Some("KWDB CA"));
        assert_eq!((node.common_name.as_deref(), root.common_name.as_deref()), (Some("node"), Some("root")));
        assert_eq!(node.names, ["n5.example.com", "localhost", "10.0.0.5", "127.0.0.1", "::1"]);
        assert!(node.not_after > node.not_before && ca.not_after > node.not_after);
        assert_eq!(node.fingerprint.len(), 64);
        let may = |c: &Certificate| (c.may_serve(), c.may_log_in());
        assert_eq!((may(&node), may(&root), may(&ca)), ((true, true), (false, true), (true, true)));
        assert_eq!(node, serde_json::from_str(&serde_json::to_string(&node).unwrap()).unwrap());
    }

    #[test]
    fn matches_host_names_and_ip_addresses_like_a_tls_client() {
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
        let (node, ours, other) = (read("node.crt"), read("ca.crt"), read("other-ca.crt"));
        assert_eq!(ours.subject, other.subject);
        assert!(node.names_as_issuer(&ours), "{node:?} {ours:?}");
        assert!(!node.names_as_issuer(&other));
        assert!(!node.names_as_issuer(&node));
    }

    #[test]
    fn accepts_any_certificate_of_a_rotated_ca_file_as_issuer() {
        let pem = |name: &str| {
            std::fs::read_to_string(format!("{}/tests/data/certs/{name}", env!("CARGO_MANIFEST_DIR")))
                .unwrap()
        };
        let rotated = Certificate::from_pem(&format!("{}{}", pem("other-ca.crt"), pem("ca.crt"))).unwrap();
        let (ours, other) = (read("ca.crt"), read("other-ca.crt"));
        assert_eq!(rotated.fingerprint, other.fingerprint);
        assert!(rotated.is_or_has(&ours.fingerprint) && !ours.is_or_has(&other.fingerprint));
        assert!(read("node.crt").names_as_issuer(&rotated));
        assert_eq!(rotated, serde_json::from_str(&serde_json::to_string(&rotated).unwrap()).unwrap());
    }

    #[test]
    fn rejects_text_that_is_not_a_certificate() {
        let pem = std::fs::read_to_string(format!("{}/tests/data/certs/ca.crt", env!("CARGO_MANIFEST_DIR")))
            .unwrap();
        let half = pem.get(..pem.len() / 2).unwrap();
        for text in ["", "x", half, "-----BEGIN CERTIFICATE-----\n-----END CERTIFICATE-----", "\u{fffd}"] {
            assert!(Certificate::from_pem(text).is_err(), "{text}");
        }
        // Surrounding text and Windows line endings are ignored.
        let padded = format!("Bag Attributes\n{pem}{pem}").replace('\n', "\r\n");
        assert_eq!(Certificate::from_pem(&padded).unwrap(), read("ca.crt"));
    }
}

//! Why TLS failed, and what to do about it.

use kwdb_scale_core::ports::PortErrorKind;
use rustls::{AlertDescription, CertificateError, Error};

/// The kind of a TLS failure, and one sentence with the reason and the cure. It may come from the handshake or from what
/// follows it: TLS 1.3 refuses a client certificate there.
pub fn explain(error: &Error) -> (PortErrorKind, String) {
    use AlertDescription as Alert;
    match error {
        Error::InvalidCertificate(
            // All CAs made by `kwbase cert` have one name, so the wrong one shows as a bad signature too.
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        ) => (
            PortErrorKind::Tls,
            "the node's certificate is not signed by the given CA (give the ca.crt of this cluster)"
                .to_owned(),
        ),
        Error::InvalidCertificate(CertificateError::NotValidForName) => other_name(&[]),
        Error::InvalidCertificate(CertificateError::NotValidForNameContext { presented, .. }) => {
            other_name(presented)
        }
        Error::InvalidCertificate(why) => {
            (PortErrorKind::Tls, format!("the node's certificate is not valid: {why}"))
        }
        Error::AlertReceived(
            Alert::BadCertificate
            | Alert::UnsupportedCertificate
            | Alert::CertificateRevoked
            | Alert::CertificateExpired
            | Alert::CertificateUnknown
            | Alert::UnknownCA
            | Alert::AccessDenied
            | Alert::DecryptError
            | Alert::CertificateRequired,
        ) => (
            PortErrorKind::Authentication,
            format!(
                "the node refused the client certificate: {error} (is it from this cluster's CA, and valid?)"
            ),
        ),
        Error::InvalidMessage(_) => (
            PortErrorKind::Tls,
            "the node does not support TLS, which is required (is this an insecure cluster, or another port?)"
                .to_owned(),
        ),
        other => (PortErrorKind::Tls, format!("TLS failed: {other}")),
    }
}

/// `presented` has the names as rustls prints them, such as `DnsName("db1")` and `IpAddress(10.0.0.1)`.
fn other_name(presented: &[String]) -> (PortErrorKind, String) {
    let names = presented.iter().map(|name| {
        let inner = name.split_once('(').map_or(name.as_str(), |(_, inner)| inner);
        inner.trim_matches([')', '"']).escape_debug().to_string()
    });
    let names = Vec::from_iter(names).join(", ");
    let names = if names.is_empty() { names } else { format!(": it names only {names}") };
    let cure = "use one of its names as the address, or set the server name";
    (PortErrorKind::Tls, format!("the node's certificate is for another name{names} ({cure})"))
}

#[cfg(test)]
mod tests {
    use kwdb_scale_core::ports::PortErrorKind as Kind;
    use rustls::{AlertDescription, CertificateError, Error, InvalidMessage};

    #[test]
    fn a_wrong_name_lists_the_names_of_the_certificate() {
        let presented = vec!["IpAddress(10.0.0.1)".to_owned(), "DnsName(\"localhost\")".to_owned()];
        let error =
            CertificateError::NotValidForNameContext { expected: "db1".try_into().unwrap(), presented };
        let (_, text) = super::explain(&Error::InvalidCertificate(error));
        assert!(text.contains("it names only 10.0.0.1, localhost ("), "{text}");
    }

    #[test]
    fn kinds_by_cause() {
        let kind = |e: Error| super::explain(&e).0;
        assert_eq!(kind(Error::InvalidCertificate(CertificateError::BadSignature)), Kind::Tls);
        assert_eq!(kind(Error::InvalidCertificate(CertificateError::NotValidForName)), Kind::Tls);
        assert_eq!(kind(Error::AlertReceived(AlertDescription::BadCertificate)), Kind::Authentication);
        assert_eq!(kind(Error::InvalidMessage(InvalidMessage::InvalidContentType)), Kind::Tls);
    }
}

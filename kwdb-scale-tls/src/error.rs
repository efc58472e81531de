//! Explains TLS failures.

use kwdb_scale_core::ports::PortErrorKind;
use rustls::{AlertDescription, CertificateError, Error};

/// Returns the error kind of a TLS failure, and one sentence with the cause and the remedy. The failure may
/// also occur after the handshake, which is when TLS 1.3 rejects a client certificate.
pub fn explain(error: &Error) -> (PortErrorKind, String) {
    use AlertDescription as Alert;

    match error {
        Error::InvalidCertificate(
            // `kwbase cert` gives every CA the same name, so a wrong CA can also appear as a bad signature.
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        ) => (
            PortErrorKind::Tls,
            "the node's certificate is not signed by the given CA (give the ca.crt of this cluster)"
                .to_owned(),
        ),
        // The text of `error` has the expected name and those of the certificate. `PortError::chain` does not
        // repeat it.
        Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
        ) => (
            PortErrorKind::Tls,
            format!(
                "the node's certificate is for another name: {error} (use a name of the certificate as the \
                 address, or set the server name)"
            ),
        ),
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
            "the node does not support TLS, which is required (is this an insecure cluster, or \
             another port?)"
                .to_owned(),
        ),
        other => (PortErrorKind::Tls, format!("TLS failed: {other}")),
    }
}

#[cfg(test)]
mod tests {
    use kwdb_scale_core::ports::{PortError, PortErrorKind as Kind};
    use rustls::{AlertDescription, CertificateError, Error, InvalidMessage};

    #[test]
    fn a_wrong_name_lists_the_names_of_the_certificate_once() {
        let presented = vec!["IpAddress(10.0.0.1)".to_owned(), "DnsName(\"localhost\")".to_owned()];
        let error =
            CertificateError::NotValidForNameContext { expected: "db1".try_into().unwrap(), presented };
        let error = Error::InvalidCertificate(error);

        // `chain` prints our explanation and its source, which must not repeat each other.
        let (kind, text) = super::explain(&error);
        let text = PortError::new(kind, text).with_source(error).chain();

        for name in ["db1", "10.0.0.1", "localhost"] {
            assert_eq!(text.matches(name).count(), 1, "{text}");
        }
    }

    #[test]
    fn tls_errors_map_to_the_right_error_kind() {
        let kind = |e: Error| super::explain(&e).0;
        assert_eq!(kind(Error::InvalidCertificate(CertificateError::BadSignature)), Kind::Tls);
        assert_eq!(kind(Error::InvalidCertificate(CertificateError::NotValidForName)), Kind::Tls);
        // This alert means that the server has rejected our certificate.
        assert_eq!(kind(Error::AlertReceived(AlertDescription::BadCertificate)), Kind::Authentication);
        assert_eq!(kind(Error::InvalidMessage(InvalidMessage::InvalidContentType)), Kind::Tls);
    }
}

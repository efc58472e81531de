//! Verifies the certificate of a PostgreSQL server that holds a shared store.
//!
//! `openssl req -x509`, which PostgreSQL's manual recommends, marks a self-signed certificate as a CA. rustls
//! does not accept a CA as a server's certificate.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use x509_cert::der::Decode;
use x509_cert::der::oid::db::rfc5280::ID_KP_SERVER_AUTH;
use x509_cert::ext::pkix::{BasicConstraints, ExtendedKeyUsage, SubjectAltName};
use x509_cert::{Certificate, TbsCertificate, Version};

/// Verifies as rustls does, but needs no chain for a certificate that is itself trusted.
#[derive(Debug)]
pub(crate) struct StoreVerifier {
    pub(crate) standard: Arc<WebPkiServerVerifier>,
    pub(crate) trusted: Vec<CertificateDer<'static>>,
}

impl ServerCertVerifier for StoreVerifier {
    /// Accepts what rustls accepts. Also accepts a certificate that is itself trusted, if its dates, purpose
    /// and name are right.
    fn verify_server_cert(
        &self,
        presented: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let refusal = match self.standard.verify_server_cert(presented, intermediates, name, ocsp, now) {
            Ok(verified) => return Ok(verified),
            Err(refusal) => refusal,
        };
        let Ok(certificate) = Certificate::from_der(presented) else {
            return Err(refusal);
        };
        let fields = certificate.tbs_certificate();
        check_format(fields, name)?;

        if self.trusted.iter().any(|trusted| trusted == presented) {
            check_dates(fields, now)?;
            check_purpose(fields)?;
            verify_server_name(&ParsedCertificate::try_from(presented)?, name)?;
            return Ok(ServerCertVerified::assertion());
        }

        if matches!(fields.get_extension(), Ok(Some((_is_critical, BasicConstraints { ca: true, .. })))) {
            let text = "its certificate is marked as a CA, and is not among the trusted ones; configure that \
                        very certificate as the server's CA, or reissue it with CA:FALSE";
            return Err(Error::General(text.to_owned()));
        }
        Err(refusal)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.standard.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.standard.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.standard.supported_verify_schemes()
    }
}

/// Says what to reissue if the certificate has an old format, which psql accepts and rustls does not.
fn check_format(fields: &TbsCertificate, name: &ServerName<'_>) -> Result<(), Error> {
    let fault = if fields.version() == Version::V1 {
        "has X.509 version 1"
    } else if matches!(fields.get_extension::<SubjectAltName>(), Ok(None)) {
        "has a name only in its CN"
    } else {
        return Ok(());
    };

    let kind = if matches!(name, ServerName::IpAddress(_)) { "IP" } else { "DNS" };
    let name = name.to_str();
    Err(Error::General(format!(
        "its certificate {fault}; reissue it with the extension subjectAltName={kind}:{name}"
    )))
}

fn check_dates(fields: &TbsCertificate, time: UnixTime) -> Result<(), CertificateError> {
    let not_before = UnixTime::since_unix_epoch(fields.validity().not_before.to_unix_duration());
    let not_after = UnixTime::since_unix_epoch(fields.validity().not_after.to_unix_duration());

    if time < not_before {
        return Err(CertificateError::NotValidYetContext { time, not_before });
    }
    if time > not_after {
        return Err(CertificateError::ExpiredContext { time, not_after });
    }
    Ok(())
}

fn check_purpose(fields: &TbsCertificate) -> Result<(), CertificateError> {
    // The patterns make `get_extension` look up the extension `ExtendedKeyUsage`. Without it, every purpose is allowed.
    match fields.get_extension() {
        Ok(None) => Ok(()),
        Ok(Some((_is_critical, ExtendedKeyUsage(purposes)))) if purposes.contains(&ID_KP_SERVER_AUTH) => {
            Ok(())
        }
        _ => Err(CertificateError::InvalidPurpose),
    }
}
